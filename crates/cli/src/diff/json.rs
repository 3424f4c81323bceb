//! Compares two JSON documents by field. Numbers keep their digits, because values stay text.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

/// Deeper fields are compared as a whole. Each level parses its text again.
const DEPTH_MAX: usize = 16;

/// A field that differs. Its values are JSON, or `None` where it is missing.
pub(super) struct FieldChange<'a> {
    /// Like `limits.hosts[2]`.
    pub path: String,
    pub old: Option<&'a str>,
    pub new: Option<&'a str>,
}

/// The fields that differ. Empty unless both texts are objects, or both are arrays.
pub(super) fn changed_fields<'a>(old: &'a str, new: &'a str) -> Vec<FieldChange<'a>> {
    let whole = FieldChange {
        path: String::new(),
        old: Some(old),
        new: Some(new),
    };
    let mut changes = Vec::new();
    for field in whole.children().unwrap_or_default() {
        field.collect(DEPTH_MAX, &mut changes);
    }
    changes
}

impl<'a> FieldChange<'a> {
    /// Adds the innermost fields that differ to `changes`, descending at most `depth_left` levels.
    fn collect(self, depth_left: usize, changes: &mut Vec<Self>) {
        if self.old == self.new {
            return;
        }
        match self.children() {
            Some(children) if depth_left > 0 => {
                for child in children {
                    child.collect(depth_left - 1, changes);
                }
            }
            _ => changes.push(self),
        }
    }

    fn children(&self) -> Option<Vec<Self>> {
        self.members().or_else(|| self.elements())
    }

    /// The members of both values, matched by name. `None` unless both are objects.
    fn members(&self) -> Option<Vec<Self>> {
        let old: BTreeMap<String, &'a RawValue> = serde_json::from_str(self.old?).ok()?;
        let new: BTreeMap<String, &'a RawValue> = serde_json::from_str(self.new?).ok()?;
        let names: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let member = |name: &String| Self {
            path: self.member_path(name),
            old: old.get(name).copied().map(RawValue::get),
            new: new.get(name).copied().map(RawValue::get),
        };
        Some(names.into_iter().map(member).collect())
    }

    fn member_path(&self, name: &str) -> String {
        let is_word = |c: char| c.is_alphanumeric() || "_-".contains(c);
        if name.is_empty() || !name.chars().all(is_word) {
            return format!("{}[{name:?}]", self.path);
        }
        let separator = if self.path.is_empty() { "" } else { "." };
        format!("{}{separator}{name}", self.path)
    }

    /// The elements of both values, matched by position. `None` unless both are arrays.
    ///
    /// Omits the common end, so that one inserted or removed element is one change.
    fn elements(&self) -> Option<Vec<Self>> {
        let mut old: Vec<&'a RawValue> = serde_json::from_str(self.old?).ok()?;
        let mut new: Vec<&'a RawValue> = serde_json::from_str(self.new?).ok()?;
        while let (Some(old_last), Some(new_last)) = (old.last(), new.last())
            && old_last.get() == new_last.get()
        {
            old.pop();
            new.pop();
        }
        let element = |position: usize| Self {
            path: format!("{}[{position}]", self.path),
            old: old.get(position).copied().map(RawValue::get),
            new: new.get(position).copied().map(RawValue::get),
        };
        Some((0..old.len().max(new.len())).map(element).collect())
    }
}
