//! Reads the `OTEL_*` variables by the rules that the specification gives for all of them:
//! <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>.
//!
//! An empty variable counts as unset. An invalid value is reported and counts as unset too, so that
//! a node always starts. A variable is removed when it is read, so those that remain have no effect.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

/// The variables that were not read yet, and what is wrong with the others.
pub(super) struct Variables {
    unread: BTreeMap<String, String>,
    warnings: Vec<String>,
}

/// A variable that is set.
#[derive(Debug, Clone)]
pub(super) struct Variable {
    pub name: String,
    pub value: String,
}

impl Variables {
    pub(super) fn new(environment: &BTreeMap<String, String>) -> Self {
        let unread = environment
            .iter()
            .filter(|(name, value)| name.starts_with("OTEL_") && !value.trim().is_empty())
            .map(|(name, value)| (name.clone(), value.trim().to_owned()))
            .collect();
        Self {
            unread,
            warnings: Vec::new(),
        }
    }

    /// The first of these variables that is set. It overrides the others.
    pub(super) fn text(&mut self, names: &[&str]) -> Option<Variable> {
        self.take_all(names).into_iter().next()
    }

    /// The first of these variables that has one of the `choices`, in any letter case.
    pub(super) fn choice(
        &mut self,
        names: &[&str],
        choices: &[&'static str],
    ) -> Option<&'static str> {
        let expected = format!("one of {}", choices.join(", "));
        self.first_valid(names, &expected, |value| find_choice(choices, value))
    }

    /// The `choices` that a variable lists, with commas between them.
    pub(super) fn choices(&mut self, name: &str, choices: &[&'static str]) -> Vec<&'static str> {
        let list = self.unread.remove(name).unwrap_or_default();
        let mut found = Vec::new();
        for item in list_items(&list) {
            match find_choice(choices, item) {
                Some(choice) => found.push(choice),
                None => self.warn(format!(
                    "{item:?} in {name} has no effect: bitacora supports only {}",
                    choices.join(", ")
                )),
            }
        }
        found
    }

    /// The first of these variables that has a number in `range`.
    pub(super) fn number<T>(&mut self, names: &[&str], range: RangeInclusive<T>) -> Option<T>
    where
        T: FromStr + PartialOrd + Display,
    {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        self.first_valid(names, &expected, |value| {
            value.parse().ok().filter(|number| range.contains(number))
        })
    }

    /// The valid pairs of a list like `a=1,b=two%20words`, in the first of these variables that is
    /// set. A warning names only the position of an invalid pair, which may be a password.
    pub(super) fn pairs(
        &mut self,
        names: &[&str],
        is_valid: impl Fn(&str, &str) -> bool,
    ) -> Vec<(String, String)> {
        let Some(Variable { name, value: list }) = self.text(names) else {
            return Vec::new();
        };
        let mut pairs = Vec::new();
        for (position, item) in (1_usize..).zip(list_items(&list)) {
            match parse_pair(item) {
                Some((key, value)) if is_valid(&key, &value) => pairs.push((key, value)),
                _ => self.warn(format!(
                    "item {position} of {name} has no effect: expected NAME=VALUE"
                )),
            }
        }
        pairs
    }

    /// Whether one of these variables is set, and was not read yet.
    pub(super) fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.unread.contains_key(*name))
    }

    pub(super) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Names the variables that were not read, with the reason why they have no effect.
    pub(super) fn warn_of_unread(&mut self, reason: &str) {
        let names: Vec<_> = std::mem::take(&mut self.unread).into_keys().collect();
        let verb = match names.len() {
            0 => return,
            1 => "has",
            _ => "have",
        };
        self.warn(format!("{} {verb} no effect: {reason}", names.join(", ")));
    }

    pub(super) fn into_warnings(self) -> Vec<String> {
        self.warnings
    }

    fn take_all(&mut self, names: &[&str]) -> Vec<Variable> {
        names
            .iter()
            .filter_map(|name| self.unread.remove_entry(*name))
            .map(|(name, value)| Variable { name, value })
            .collect()
    }

    fn first_valid<T>(
        &mut self,
        names: &[&str],
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        for Variable { name, value } in self.take_all(names) {
            if let Some(parsed) = parse(&value) {
                return Some(parsed);
            }
            self.warn(format!(
                "{name} has no effect: expected {expected}, found {value:?}"
            ));
        }
        None
    }
}

fn find_choice(choices: &[&'static str], value: &str) -> Option<&'static str> {
    let mut choices = choices.iter().copied();
    choices.find(|choice| choice.eq_ignore_ascii_case(value))
}

fn list_items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

fn parse_pair(item: &str) -> Option<(String, String)> {
    let (key, value) = item.split_once('=')?;
    let key = percent_decode_str(key.trim()).decode_utf8().ok()?;
    let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
    if key.is_empty() {
        return None;
    }
    Some((key.into_owned(), value.into_owned()))
}
