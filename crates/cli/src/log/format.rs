//! Records as text.

use std::time::Duration;

use bitacora_api::{Item, KeyChange, Record};
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::{DiffOp, group_diff_ops};
use tokio::time::Instant;

use crate::kv::{DAMAGED, format_key, format_value};
use crate::output::{self, escape_and_truncate, or_dash};

/// A line names this many keys, each with values of this many characters.
const KEYS_SHOWN: usize = 3;
const CHARS_SHOWN: usize = 40;
/// Unchanged lines before and after each difference.
const CONTEXT_LINES: usize = 3;
/// After this time a diff is still correct, but may be longer than necessary.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

/// One line. With `has_diff`, the changes follow on their own lines.
pub(super) fn format_record(record: &Record, has_diff: bool) -> String {
    let omitted = record.omitted.unwrap_or_default();
    let changes =
        if has_diff { String::new() } else { list(&record.changes, omitted, format_change) };
    let keys = list(&record.keys, omitted, |item| format_key(item, CHARS_SHOWN));
    let parts = [format_outcome(record), format_action(record), keys, changes];
    let what: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let (time, author) =
        (output::format_utc(record.time_ms), escape_and_truncate(&record.author, 80));
    let line = format!("{:>8}  {time}  {author:<16}  {}", record.index, what.join(": "));
    if has_diff && !record.changes.is_empty() {
        return format!("{}\n{}", line.trim_end(), format_diff(&record.changes));
    }
    line
}

fn format_outcome(record: &Record) -> String {
    match (record.duplicate_of, &record.reason) {
        (Some(first), _) => format!("duplicate of {first}"),
        (None, Some(reason)) => format!("rejected ({})", escape_and_truncate(reason, 60)),
        (None, None) if record.kind == "write" && record.changes.is_empty() => "no change".into(),
        (None, None) => String::new(),
    }
}

fn format_action(record: &Record) -> String {
    let names = |names: &Option<Vec<String>>| names.as_deref().unwrap_or_default().join(", ");
    let text = match record.kind.as_str() {
        "write" => String::new(),
        "undo" => format!("undo of {}", or_dash(record.undoes)),
        "discard" => format!("discard all records up to {}", or_dash(record.until)),
        "retention" => format!(
            "{} removes all records up to {}",
            or_dash(record.limit.as_ref()),
            or_dash(record.until)
        ),
        "leader" => format!("{} leads in term {}", or_dash(record.node.as_ref()), record.term),
        "membership" => match (names(&record.voters), names(&record.learners)) {
            (voters, learners) if learners.is_empty() => format!("voters {voters}"),
            (voters, learners) => format!("voters {voters}; learners {learners}"),
        },
        "token" => {
            format!("{} token {}", or_dash(record.action.as_ref()), or_dash(record.name.as_ref()))
        }
        "cancel" => format!("cancel {}", or_dash(record.idempotency_key.as_ref())),
        "upgrade" => format!("upgrade to format {}", or_dash(record.format)),
        kind => kind.to_owned(),
    };
    escape_and_truncate(&text, usize::MAX)
}

/// `omitted` more follow the items, if there are any.
fn list<T>(items: &[T], omitted: u64, format: impl Fn(&T) -> String) -> String {
    let shown = items.iter().take(KEYS_SHOWN).map(format).collect::<Vec<_>>().join(", ");
    match items.len().saturating_sub(KEYS_SHOWN) {
        0 => shown,
        more => format!("{shown}, and {} more", more as u64 + omitted),
    }
}

fn format_change(KeyChange { item, op, prev, .. }: &KeyChange) -> String {
    let value = |item| format_value(item, CHARS_SHOWN);
    let key = format_key(item, CHARS_SHOWN);
    let was = prev.as_ref().map_or_else(|| "new".to_owned(), |prev| format!("was {}", value(prev)));
    match op.as_str() {
        "delete" => format!("{key} deleted ({was})"),
        _ => format!("{key} = {} ({was})", value(item)),
    }
}

/// Like a unified diff. Control characters are escaped, so it is no input for `patch`.
pub(super) fn format_diff(changes: &[KeyChange]) -> String {
    changes.iter().flat_map(diff_lines).collect::<Vec<_>>().join("\n")
}

fn diff_lines(KeyChange { item, op, prev, .. }: &KeyChange) -> Vec<String> {
    let sides = [prev.as_ref(), Some(item).filter(|_| op != "delete")];
    let [old_name, new_name] =
        sides.map(|side| side.map_or_else(|| "(none)".to_owned(), |it| format_key(it, usize::MAX)));
    let [old, new] = sides.map(|side| side.map(text).unwrap_or_default());
    let mut lines = vec![format!("--- {old_name}"), format!("+++ {new_name}")];
    let old_lines: Vec<_> = old.split_inclusive('\n').collect();
    let new_lines: Vec<_> = new.split_inclusive('\n').collect();
    let hunks = group_diff_ops(compare(&old_lines, &new_lines), CONTEXT_LINES);
    for (number, hunk) in hunks.iter().enumerate() {
        lines.extend((number > 0).then(|| "@@".to_owned()));
        for change in hunk.iter().flat_map(|op| op.iter_changes(&old_lines, &new_lines)) {
            let line = change.value().strip_suffix('\n').unwrap_or(change.value());
            lines.push(format!("{}{}", change.tag(), escape_and_truncate(line, usize::MAX)));
        }
    }
    if sides.iter().all(Option::is_some) && old.ends_with('\n') != new.ends_with('\n') {
        lines.push(r"\ only one of the values ends with a newline".to_owned());
    }
    lines
}

/// Calls Myers' algorithm directly: `similar::TextDiff` would put all algorithms into the binary.
fn compare(old: &[&str], new: &[&str]) -> Vec<DiffOp> {
    let deadline = (Instant::now() + DIFF_TIMEOUT).into_std();
    let mut ops = Compact::new(Replace::new(Capture::new()), old, new);
    let Ok(()) =
        myers::diff_deadline(&mut ops, old, 0..old.len(), new, 0..new.len(), Some(deadline));
    ops.into_inner().into_inner().into_ops()
}

/// Two different values that are not text must differ here too.
fn text(item: &Item) -> String {
    if item.damaged == Some(true) {
        return DAMAGED.to_owned();
    }
    let binary = || format!("base64:{}", item.value_base64.as_deref().unwrap_or_default());
    item.value.clone().unwrap_or_else(binary)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    fn text(mut fields: Json, has_diff: bool) -> String {
        let head = json!({"index": 42, "term": 3, "time_ms": 1000, "author": "ana"});
        fields.as_object_mut().unwrap().extend(head.as_object().unwrap().clone());
        let line = format_record(&serde_json::from_value(fields).unwrap(), has_diff);
        line.strip_prefix("      42  1970-01-01 00:00:01Z  ana").unwrap().trim_start().to_owned()
    }

    #[test]
    fn each_record_says_what_has_happened() {
        let (a, put) = (json!([{"key": "a"}]), json!({"op": "put", "key": "a", "value": "2\n"}));
        let delete = json!({"op": "delete", "key": "b", "prev": {"key": "b", "value": "1"}});
        for (record, expected) in [
            (
                json!({"kind": "write", "changes": [put, delete]}),
                r"a = 2\n (new), b deleted (was 1)",
            ),
            (
                json!({"kind": "write", "reason": "txn_failed", "keys": a}),
                "rejected (txn_failed): a",
            ),
            (json!({"kind": "write", "duplicate_of": 7, "keys": a}), "duplicate of 7: a"),
            (json!({"kind": "write", "keys": a}), "no change: a"),
            (
                json!({"kind": "undo", "undoes": 7, "changes": [delete]}),
                "undo of 7: b deleted (was 1)",
            ),
            (
                json!({"kind": "retention", "limit": "history_max_age", "until": 7}),
                "history_max_age removes all records up to 7",
            ),
            (
                json!({"kind": "write", "changes": [{"op": "put", "key": "a", "damaged": true}]}),
                "a = <damaged on this node> (new)",
            ),
            (json!({"kind": "leader", "node": "node2"}), "node2 leads in term 3"),
            (json!({"kind": "token", "action": "create", "name": "ci"}), "create token ci"),
            (
                json!({"kind": "membership", "voters": ["a"], "learners": ["c"]}),
                "voters a; learners c",
            ),
        ] {
            assert_eq!(text(record, false), expected);
        }
    }

    #[test]
    fn a_diff_has_the_lines_that_differ_and_no_control_characters() {
        let prev = json!({"key": "k", "value": "1\n2\n3\n4\n5\n"});
        let change =
            json!({"op": "put", "key": "k", "value": "1\n2\n3\n4\n\u{1b}\n", "prev": prev});
        let expected = "--- k\n+++ k\n 2\n 3\n 4\n-5\n+\\u{1b}";
        assert_eq!(text(json!({"kind": "write", "changes": [change]}), true), expected);
    }
}
