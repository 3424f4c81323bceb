//! Compares two JSON documents by field. Numbers keep their digits, because values stay text.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

/// Deeper fields are compared as a whole. Each level parses its text again.
const DEPTH_MAX: usize = 16;
/// Each change repeats its path, so further changes are only counted, and long names are cut.
const CHANGES_MAX: usize = 10_000;
const NAME_MAX_CHARS: usize = 100;

/// A field that differs. Its values are JSON, or `None` where it is missing.
pub(super) struct FieldChange<'a> {
    /// Like `limits.hosts[2]`.
    pub path: String,
    pub old: Option<&'a str>,
    pub new: Option<&'a str>,
}

/// The innermost fields that differ.
#[derive(Default)]
pub(super) struct FieldChanges<'a> {
    pub first: Vec<FieldChange<'a>>,
    /// Their number, with those that `first` lacks.
    pub count: usize,
}

/// The fields that differ. None unless both texts are objects, or both are arrays.
pub(super) fn changed_fields<'a>(old: &'a str, new: &'a str) -> FieldChanges<'a> {
    let mut changes = FieldChanges::default();
    changes.add_children("", old, new, DEPTH_MAX);
    changes
}

impl<'a> FieldChanges<'a> {
    /// Compares the members or the elements of two values. `None` unless both have the same kind.
    fn add_children(&mut self, path: &str, old: &'a str, new: &'a str, depth: usize) -> Option<()> {
        match [old, new].map(|json| json.trim_start().chars().next()) {
            [Some('{'), Some('{')] => self.add_members(path, old, new, depth),
            [Some('['), Some('[')] => self.add_elements(path, old, new, depth),
            _ => None,
        }
    }

    /// Matches members by name. `None` unless both values are objects.
    fn add_members(&mut self, path: &str, old: &'a str, new: &'a str, depth: usize) -> Option<()> {
        let old: BTreeMap<String, &'a RawValue> = serde_json::from_str(old).ok()?;
        let new: BTreeMap<String, &'a RawValue> = serde_json::from_str(new).ok()?;
        let names: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        for name in names {
            let values = [&old, &new].map(|members| members.get(name).copied());
            self.add(|| member_path(path, name), values, depth);
        }
        Some(())
    }

    /// Matches elements by position. `None` unless both values are arrays.
    ///
    /// Omits the common end, so that one inserted or removed element is one change.
    fn add_elements(&mut self, path: &str, old: &'a str, new: &'a str, depth: usize) -> Option<()> {
        let mut old: Vec<&'a RawValue> = serde_json::from_str(old).ok()?;
        let mut new: Vec<&'a RawValue> = serde_json::from_str(new).ok()?;
        while let (Some(old_last), Some(new_last)) = (old.last(), new.last())
            && old_last.get() == new_last.get()
        {
            old.pop();
            new.pop();
        }
        for position in 0..old.len().max(new.len()) {
            let values = [&old, &new].map(|elements| elements.get(position).copied());
            self.add(|| format!("{path}[{position}]"), values, depth);
        }
        Some(())
    }

    /// Compares one field, and descends at most `depth` levels.
    fn add(&mut self, path: impl Fn() -> String, values: [Option<&'a RawValue>; 2], depth: usize) {
        let [old, new] = values.map(|value| value.map(RawValue::get));
        if old == new {
            return;
        }
        let is_shown = self.count < CHANGES_MAX;
        let path = if is_shown { path() } else { String::new() };
        if let (Some(old), Some(new), Some(depth)) = (old, new, depth.checked_sub(1))
            && self.add_children(&path, old, new, depth).is_some()
        {
            return;
        }
        self.count += 1;
        if is_shown {
            self.first.push(FieldChange { path, old, new });
        }
    }
}

fn member_path(parent: &str, name: &str) -> String {
    let mut shown: String = name.chars().take(NAME_MAX_CHARS).collect();
    if shown.len() < name.len() {
        shown.push('…');
    }
    let is_word = |c: char| c.is_alphanumeric() || "_-".contains(c);
    if shown.is_empty() || !shown.chars().all(is_word) {
        return format!("{parent}[{shown:?}]");
    }
    let separator = if parent.is_empty() { "" } else { "." };
    format!("{parent}{separator}{shown}")
}
