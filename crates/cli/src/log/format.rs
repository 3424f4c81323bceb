//! Records as text.

use bitacora_api_types::{Record, RecordKind};

use crate::diff::{format_change, format_diff};
use crate::kv::format_key;
use crate::output::{self, escape, escape_and_truncate, or_dash};
use crate::token::describe_rights;

/// A line names this many keys.
const KEYS_SHOWN: usize = 3;
/// A line shows this many characters of the author, and of the reason for a rejection.
const AUTHOR_CHARS_SHOWN: usize = 80;
const REASON_CHARS_SHOWN: usize = 60;

/// How the changes of a record are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeFormat {
    /// In short, on the line of the record.
    Inline,
    /// As a diff, on the following lines.
    Diff,
}

/// A record as one line, which a diff may follow. If that line is longer than `width`, the changes
/// and the message get lines of their own, which are cut to it.
pub(crate) fn format_record(record: &Record, format: ChangeFormat, width: Option<usize>) -> String {
    let mut columns = Vec::new();
    let description = describe_record(record, format);
    if !description.is_empty() {
        columns.push(description);
    }
    match record.other_keys {
        None => {}
        Some(1) => columns.push("(with 1 other key)".to_owned()),
        Some(count) => columns.push(format!("(with {count} other keys)")),
    }
    if record.partial == Some(true) {
        columns.push("(its other changes are no longer kept)".to_owned());
    }
    if !record.makers.is_empty() {
        let makers = escape(&record.makers.join(", then "));
        columns.push(format!("(its token goes back to {makers})"));
    }
    if let Some(message) = &record.message {
        columns.push(format!("# {}", escape(message)));
    }

    let index = record.index;
    let time = output::format_utc(record.time_ms);
    let author = escape_and_truncate(&record.author, AUTHOR_CHARS_SHOWN);
    let head = format!("{index:>8}  {time}  {author:<16}");
    let mut line = format!("{head}  {}", columns.join("  "));
    if width.is_some_and(|width| console::measure_text_width(&line) > width) {
        columns.insert(0, head.trim_end().to_owned());
        line = output::fit(&columns.join("\n          "), width);
    }
    if format == ChangeFormat::Diff && !record.changes.is_empty() {
        return format!("{}\n{}", line.trim_end(), format_diff(&record.changes));
    }
    line
}

/// What has happened: the outcome, the action, the keys and the changes, as far as there are any.
fn describe_record(record: &Record, format: ChangeFormat) -> String {
    let omitted = record.omitted.unwrap_or_default();
    let changes = match format {
        ChangeFormat::Inline => list(&record.changes, omitted, format_change),
        ChangeFormat::Diff => String::new(),
    };
    let keys = list(&record.keys, omitted, format_key);
    let mut parts = vec![format_outcome(record), format_action(record), keys, changes];
    parts.retain(|part| !part.is_empty());
    parts.join(": ")
}

fn format_outcome(record: &Record) -> String {
    match (record.duplicate_of, &record.reason) {
        (Some(first), _) => format!("duplicate of {first}"),
        (None, Some(reason)) => format!(
            "rejected ({})",
            escape_and_truncate(reason, REASON_CHARS_SHOWN)
        ),
        (None, None) if record.kind == RecordKind::Write && record.changes.is_empty() => {
            "no change".into()
        }
        (None, None) => String::new(),
    }
}

fn format_action(record: &Record) -> String {
    let names = |names: &Option<Vec<String>>| names.as_deref().unwrap_or_default().join(", ");
    let text = match record.kind {
        RecordKind::Write => String::new(),
        RecordKind::Lease if record.changes.is_empty() => "grant or revoke a lease".to_owned(),
        RecordKind::Lease => "revoke a lease".to_owned(),
        RecordKind::Undo => format!("undo of {}", or_dash(record.undoes)),
        RecordKind::Discard => format!("discard all records up to {}", or_dash(record.until)),
        RecordKind::Restore => {
            format!("restore of a backup that ends at {}", or_dash(record.until))
        }
        RecordKind::Erase => "erase the former values".to_owned(),
        RecordKind::Retention => format_retention(record),
        RecordKind::Leader => format!(
            "{} leads in term {}",
            or_dash(record.node.as_ref()),
            record.term
        ),
        RecordKind::Membership => {
            let voters = names(&record.voters);
            let learners = names(&record.learners);
            if learners.is_empty() {
                format!("voters {voters}")
            } else {
                format!("voters {voters}; learners {learners}")
            }
        }
        RecordKind::Token => {
            let rights = record
                .token
                .as_ref()
                .map(|token| format!(" (may {})", describe_rights(token)));
            let action = or_dash(record.action.as_ref());
            format!(
                "{action} token {}{}",
                or_dash(record.name.as_ref()),
                rights.unwrap_or_default()
            )
        }
        RecordKind::Cancel => format!("cancel {}", or_dash(record.idempotency_key.as_ref())),
        RecordKind::Withheld => {
            "a record about tokens or members, which the token of the backup could not read"
                .to_owned()
        }
        RecordKind::Upgrade => format!("upgrade to format {}", or_dash(record.format)),
        RecordKind::Expiry | RecordKind::Compaction | RecordKind::Read | RecordKind::Unknown => {
            record.kind.to_string()
        }
    };
    escape(&text)
}

fn format_retention(record: &Record) -> String {
    let limit = or_dash(record.limit.as_ref());
    let until = or_dash(record.until);
    match (record.last_changes_from, record.earlier_changes_from) {
        (Some(0), Some(0)) => {
            format!("{limit} removes the records up to {until}, except each key's last ten changes")
        }
        (Some(last), Some(earlier)) => format!(
            "{limit} removes the records up to {until}, except each key's last change from {last} \
             on and nine more from {earlier} on"
        ),
        _ => format!("{limit} removes all records up to {until}"),
    }
}

/// Formats the first items, and counts the rest. That count includes `omitted`, the number of items
/// that the node has left out.
fn list<T>(items: &[T], omitted: u64, format: impl Fn(&T) -> String) -> String {
    let shown = items
        .iter()
        .take(KEYS_SHOWN)
        .map(format)
        .collect::<Vec<_>>()
        .join(", ");
    match items.len().saturating_sub(KEYS_SHOWN) {
        0 => shown,
        more => format!("{shown}, and {} more", more as u64 + omitted),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    fn text(mut fields: Json) -> String {
        let head = json!({"index": 42, "term": 3, "time_ms": 1000, "author": "ana"});
        fields
            .as_object_mut()
            .unwrap()
            .extend(head.as_object().unwrap().clone());
        let line = format_record(
            &serde_json::from_value(fields).unwrap(),
            ChangeFormat::Inline,
            None,
        );
        line.strip_prefix("      42  1970-01-01 00:00:01Z  ana")
            .unwrap()
            .trim_start()
            .to_owned()
    }

    #[test]
    fn each_record_says_what_has_happened() {
        let a = json!([{"key": "a"}]);
        let put = json!({"op": "put", "key": "a", "value": "2\n"});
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
            (
                json!({"kind": "write", "duplicate_of": 7, "keys": a}),
                "duplicate of 7: a",
            ),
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
            (
                json!({"kind": "write", "changes": [delete], "other_keys": 2, "message": "why\u{202e}"}),
                r"b deleted (was 1)  (with 2 other keys)  # why\u{202e}",
            ),
            (
                json!({"kind": "discard", "until": 7, "makers": ["admin", "bob"]}),
                "discard all records up to 7  (its token goes back to admin, then bob)",
            ),
            (
                json!({"kind": "leader", "node": "node2"}),
                "node2 leads in term 3",
            ),
            (
                json!({"kind": "token", "action": "create", "name": "ci"}),
                "create token ci",
            ),
            (
                json!({"kind": "membership", "voters": ["a"], "learners": ["c"]}),
                "voters a; learners c",
            ),
        ] {
            assert_eq!(text(record), expected);
        }
    }
}
