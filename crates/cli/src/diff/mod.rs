//! The change of a key as text: one line, or a diff. All that a client has written is escaped.

mod json;

use std::time::Duration;

use bitacora_api_types::{ChangeOp, Item, KeyChange};
use bitacora_types::format_duration;
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::{DiffOp, group_diff_ops};
use tokio::time::Instant;

use self::json::{FieldChange, FieldChanges, changed_fields};
use crate::kv::{format_key, format_value};
use crate::output::{count, escape, escape_and_truncate};

/// A line shows this many fields of a key, and this many characters of each value.
const FIELDS_SHOWN: usize = 3;
const CHARS_SHOWN: usize = 40;
/// Characters before the first difference of two long values.
const CONTEXT_CHARS: usize = 16;
/// Unchanged lines before and after each difference.
const CONTEXT_LINES: usize = 3;
/// After this time a diff is still correct, but may be longer than necessary.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);
const NONE: &str = "(none)";

/// One line, like `price = 12 (was 10)` or `flag: rollout: 10 → 100`. It also says if the content
/// type, the lease or the TTL changes.
pub(crate) fn format_change(change: &KeyChange) -> String {
    let mut parts = vec![format_value_change(change)];
    if let (Some(prev), ChangeOp::Put) = (&change.prev, change.op) {
        parts.extend(describe_type_change(prev, &change.item));
    }
    parts.extend(describe_expiry_change(change));
    parts.join(", ")
}

fn describe_type_change(old: &Item, new: &Item) -> Option<String> {
    // The type is stored with the value.
    let is_known = [old, new]
        .iter()
        .all(|item| item.damaged.or(item.erased) != Some(true));
    let [old, new] = [old, new].map(|item| escape(item.content_type.as_deref().unwrap_or(NONE)));
    (is_known && old != new).then(|| format!("content type: {old} → {new}"))
}

fn describe_expiry_change(change: &KeyChange) -> Option<String> {
    if let Some(ttl_ms) = change.ttl_ms {
        let ttl = format_duration(Duration::from_millis(ttl_ms));
        return Some(format!("expires in {ttl}"));
    }
    let old_lease = change.prev.as_ref().and_then(|prev| prev.lease.as_ref());
    let new_lease = change.item.lease.as_ref();
    if change.op == ChangeOp::Delete || new_lease == old_lease {
        return None;
    }
    Some(match new_lease {
        Some(lease) => format!("expires with lease {lease}"),
        None => "no longer expires".to_owned(),
    })
}

fn format_value_change(change: &KeyChange) -> String {
    let KeyChange { item, op, prev, .. } = change;
    let key = format_key(item);
    let Some(prev) = prev else {
        return format!("{key} = {} (new)", format_value(item, CHARS_SHOWN));
    };
    let was = format_value(prev, CHARS_SHOWN);
    if *op == ChangeOp::Delete {
        return format!("{key} deleted (was {was})");
    }
    let (Some(old), Some(new)) = (&prev.value, &item.value) else {
        return format!("{key} = {} (was {was})", format_value(item, CHARS_SHOWN));
    };
    let fields = changed_fields(old, new);
    if fields.count > 0 {
        return format!("{key}: {}", summarize_fields(&fields));
    }
    if let (Some(old_bytes), Some(new_bytes)) = (prev.value_bytes, item.value_bytes) {
        return format!("{key} = ({new_bytes} bytes) (was {old_bytes} bytes; see --diff)");
    }
    // The end of a value that is cut would look like a change.
    let is_whole = prev.value_bytes.is_none() && item.value_bytes.is_none();
    if is_whole && let Some(lines) = summarize_lines(old, new) {
        return format!("{key}: {lines}");
    }
    let [old, new] = excerpts(old, new);
    format!("{key} = {new} (was {old})")
}

/// The first line that differs, like `line 8: pool: 10 → pool: 20`. `None` for values of one line,
/// and if only the newline at the end differs.
fn summarize_lines(old: &str, new: &str) -> Option<String> {
    let old_lines: Vec<_> = old.split_terminator('\n').collect();
    let new_lines: Vec<_> = new.split_terminator('\n').collect();
    if old_lines.len().max(new_lines.len()) < 2 {
        return None;
    }
    let mut edits = compare(&old_lines, &new_lines);
    edits.retain(|op| !matches!(op, DiffOp::Equal { .. }));
    let first = edits.first()?;
    let removed = first
        .old_range()
        .next()
        .and_then(|at| old_lines.get(at).copied());
    let added = first
        .new_range()
        .next()
        .and_then(|at| new_lines.get(at).copied());
    let trimmed = [removed, added].map(|line| line.map(str::trim_start));
    // The indentation is shown only if nothing else differs.
    let [removed, added] = match trimmed {
        [old, new] if old == new => [removed, added],
        trimmed => trimmed,
    };
    let [removed, added] = excerpts(removed.unwrap_or(NONE), added.unwrap_or(NONE));
    let line = format!("line {}: {removed} → {added}", first.old_range().start + 1);

    let length = |op: &DiffOp| op.old_range().len().max(op.new_range().len());
    Some(match edits.iter().map(length).sum::<usize>() - 1 {
        0 => line,
        more => format!("{line} (and {})", count(more, "more line")),
    })
}

fn summarize_fields(fields: &FieldChanges<'_>) -> String {
    let summarize = |field: &FieldChange<'_>| {
        let [old, new] = excerpts(field.old.unwrap_or(NONE), field.new.unwrap_or(NONE));
        format!("{}: {old} → {new}", escape(&field.path))
    };
    let shown = fields
        .first
        .iter()
        .take(FIELDS_SHOWN)
        .map(summarize)
        .collect::<Vec<_>>()
        .join("; ");
    match fields.count.saturating_sub(FIELDS_SHOWN) {
        0 => shown,
        more => format!("{shown}; and {more} more"),
    }
}

/// Short parts of two texts that include their first difference.
fn excerpts(old: &str, new: &str) -> [String; 2] {
    let common = old
        .chars()
        .zip(new.chars())
        .take_while(|(old, new)| old == new)
        .count();
    let fits = [old, new]
        .iter()
        .all(|text| text.chars().nth(CHARS_SHOWN).is_none());
    let skipped = if fits || old == new {
        0
    } else {
        common.saturating_sub(CONTEXT_CHARS)
    };
    [old, new].map(|text| {
        let rest: String = text.chars().skip(skipped).take(CHARS_SHOWN + 1).collect();
        let ellipsis = if skipped > 0 { "…" } else { "" };
        format!("{ellipsis}{}", escape_and_truncate(&rest, CHARS_SHOWN))
    })
}

/// Like a unified diff, but for people: it is no input for `patch`.
pub(crate) fn format_diff(changes: &[KeyChange]) -> String {
    let diff = |change: &KeyChange| {
        let KeyChange { item, op, prev, .. } = change;
        let diff = diff_key(prev.as_ref(), (*op != ChangeOp::Delete).then_some(item));
        match describe_expiry_change(change) {
            Some(expiry) => format!("{diff}\n\\ {expiry}"),
            None => diff,
        }
    };
    changes.iter().map(diff).collect::<Vec<_>>().join("\n")
}

/// The diff of one key. `None` is a key that does not exist.
pub(crate) fn diff_key(old: Option<&Item>, new: Option<&Item>) -> String {
    let name = |item: Option<&Item>| item.map_or_else(|| NONE.to_owned(), format_key);
    let mut lines = vec![format!("--- {}", name(old)), format!("+++ {}", name(new))];
    match (old, new) {
        (Some(old), Some(new)) => lines.extend(diff_values(old, new)),
        (Some(old), None) => lines.extend(whole_value('-', old)),
        (None, Some(new)) => lines.extend(whole_value('+', new)),
        (None, None) => {}
    }
    lines.join("\n")
}

/// All lines of a value, each with `mark` before it.
fn whole_value(mark: char, item: &Item) -> Vec<String> {
    match &item.value {
        Some(text) => text
            .split_terminator('\n')
            .map(|line| format!("{mark}{}", escape(line)))
            .collect(),
        None => vec![format!("{mark}{}", format_value(item, usize::MAX))],
    }
}

fn diff_values(old: &Item, new: &Item) -> Vec<String> {
    let mut lines = match (&old.value, &new.value) {
        (Some(old), Some(new)) => diff_texts(old, new),
        (None, None) if old.value_base64.is_some() && old.value_base64 == new.value_base64 => {
            Vec::new()
        }
        _ => [whole_value('-', old), whole_value('+', new)].concat(),
    };
    lines.extend(describe_type_change(old, new).map(|change| format!(r"\ {change}")));
    lines
}

fn diff_texts(old: &str, new: &str) -> Vec<String> {
    let fields = changed_fields(old, new);
    if fields.count == 0 {
        return diff_lines(old, new);
    }
    let line = |FieldChange { path, old, new }| {
        escape(&format!(
            "~{path}: {} → {}",
            old.unwrap_or(NONE),
            new.unwrap_or(NONE)
        ))
    };
    let more = fields.count - fields.first.len();
    let omitted = (more > 0).then(|| format!("@@ and {}", count(more, "more field")));
    fields.first.into_iter().map(line).chain(omitted).collect()
}

fn diff_lines(old: &str, new: &str) -> Vec<String> {
    let old_lines: Vec<_> = old.split_inclusive('\n').collect();
    let new_lines: Vec<_> = new.split_inclusive('\n').collect();
    let mut lines = Vec::new();
    let mut shown_end = 0;
    let hunks = group_diff_ops(compare(&old_lines, &new_lines), CONTEXT_LINES);
    for op in hunks.iter().flatten() {
        lines.extend(fold(op.old_range().start.saturating_sub(shown_end)));
        shown_end = shown_end.max(op.old_range().end);
        for change in op.iter_changes(&old_lines, &new_lines) {
            let line = change.value().strip_suffix('\n').unwrap_or(change.value());
            lines.push(format!("{}{}", change.tag(), escape(line)));
        }
    }
    lines.extend(fold(old_lines.len().saturating_sub(shown_end)));
    if old.ends_with('\n') != new.ends_with('\n') {
        let which = if old.ends_with('\n') { "old" } else { "new" };
        lines.push(format!(r"\ only the {which} value ends with a newline"));
    }
    lines
}

/// The line that stands for this many unchanged lines; `None` if there are none.
fn fold(unchanged: usize) -> Option<String> {
    match unchanged {
        0 => None,
        1 => Some("@@ 1 unchanged line".to_owned()),
        _ => Some(format!("@@ {unchanged} unchanged lines")),
    }
}

/// The edits that turn `old` into `new`.
///
/// Calls Myers' algorithm directly: `similar::TextDiff` would put all algorithms into the binary.
fn compare(old: &[&str], new: &[&str]) -> Vec<DiffOp> {
    let deadline = (Instant::now() + DIFF_TIMEOUT).into_std();
    let mut ops = Compact::new(Replace::new(Capture::new()), old, new);
    let Ok(()) = myers::diff_deadline(
        &mut ops,
        old,
        0..old.len(),
        new,
        0..new.len(),
        Some(deadline),
    );
    ops.into_inner().into_inner().into_ops()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn change(old: &str, new: &str) -> KeyChange {
        let prev = json!({"key": "k", "value": old});
        serde_json::from_value(json!({"op": "put", "key": "k", "value": new, "prev": prev}))
            .unwrap()
    }

    #[test]
    fn json_is_compared_by_field() {
        for (old, new, expected) in [
            (
                r#"{"a":1,"rollout":10}"#,
                r#"{"rollout":100, "a":1}"#,
                "k: rollout: 10 → 100",
            ),
            (
                r#"{"a":{"b.c":"4MB"}}"#,
                r#"{"a":{"b.c":"4GB"}}"#,
                r#"k: a["b.c"]: "4MB" → "4GB""#,
            ),
            ("[1,2,3]", "[1,9,2,3]", "k: [1]: (none) → 9"),
            (
                "[9007199254740993.0]",
                "[9007199254740992.0]",
                "k: [0]: 9007199254740993.0 → 9007199254740992.0",
            ),
            (r#"{"a":1}"#, r#"{"a": 1}"#, r#"k = {"a": 1} (was {"a":1})"#),
            ("10", "100", "k = 100 (was 10)"),
        ] {
            assert_eq!(format_change(&change(old, new)), expected);
        }
        assert_eq!(
            format_diff(&[change(r#"{"a":1}"#, "{}")]),
            "--- k\n+++ k\n~a: 1 → (none)"
        );
    }

    #[test]
    fn a_diff_does_not_repeat_a_long_name_for_each_element() {
        let [old, new] = [0, 1].map(|n| json!({"n".repeat(100_000): vec![n; 10_005]}).to_string());
        let diff = format_diff(&[change(&old, &new)]);
        assert!(diff.len() < 2_000_000 && diff.ends_with("@@ and 5 more fields"));
    }

    #[test]
    fn a_line_shows_the_first_difference_of_long_values() {
        let [old, new] = ["4MB", "4GB"].map(|size| format!("{} work_mem={size}", "x".repeat(99)));
        let expected = "k = …xxxxx work_mem=4GB (was …xxxxx work_mem=4MB)";
        assert_eq!(format_change(&change(&old, &new)), expected);
    }

    #[test]
    fn a_text_shows_its_first_changed_line() {
        for (new, expected) in [
            ("a:\n  b: 2\nc:\n", "k: line 2: b: 1 → b: 2"),
            ("a:\nb: 1\nc:\n", "k: line 2:   b: 1 → b: 1"),
            (
                "a:\n  b: 1\nc:\nd:\ne:\n",
                "k: line 4: (none) → d: (and 1 more line)",
            ),
            (
                "a:\n  b: 1\nc:",
                r"k = a:\n  b: 1\nc: (was a:\n  b: 1\nc:\n)",
            ),
        ] {
            assert_eq!(format_change(&change("a:\n  b: 1\nc:\n", new)), expected);
        }
    }

    #[test]
    fn a_diff_folds_unchanged_lines_and_has_no_control_characters() {
        let diff = format_diff(&[change("1\n2\n3\n4\n5\n6\n", "1\n2\n3\n4\n5\n\u{1b}\n")]);
        assert_eq!(
            diff,
            "--- k\n+++ k\n@@ 2 unchanged lines\n 3\n 4\n 5\n-6\n+\\u{1b}"
        );
    }

    #[test]
    fn a_binary_value_shows_its_size() {
        let item = |base64: &str| Item {
            key: "k".into(),
            value_base64: Some(base64.into()),
            ..Item::default()
        };
        let diff = diff_key(Some(&item("/wA=")), Some(&item("/wE=")));
        assert_eq!(
            diff,
            "--- k\n+++ k\n-(2 bytes, not text)\n+(2 bytes, not text)"
        );
    }
}
