//! Describes a command by its keys, never by its values.

use bitacora_config::LogLanguage;
use bitacora_state::command::Command;
use bitacora_state::command::txn::{Txn, TxnKind, TxnOp};

/// A line names at most this many keys.
const KEYS_MAX: usize = 3;
/// A longer key is shortened.
const KEY_MAX_BYTES: usize = 64;

/// For example `set "a", "b", "c" (+2)`. `None` is an entry without a command.
pub(super) fn describe_command(command: Option<&Command>, language: LogLanguage) -> String {
    let translate = |english, spanish| match language {
        LogLanguage::English => english,
        LogLanguage::Spanish => spanish,
    };
    let (verb, keys) = match command.map(Command::without_write_id) {
        Some(Command::Put { key, .. }) => (translate("set", "guardar"), vec![key.as_bytes()]),
        Some(Command::Delete { key, .. }) => (translate("delete", "borrar"), vec![key.as_bytes()]),
        Some(Command::Txn(txn)) => {
            let verb = match txn.kind {
                TxnKind::Write => translate("set", "guardar"),
                TxnKind::Undo(_) => translate("undo", "deshacer"),
                TxnKind::General | TxnKind::Tagged(_) | TxnKind::Batch => {
                    translate("transaction", "transacción")
                }
            };
            (verb, written_keys(txn))
        }
        Some(_) => (
            translate("internal command", "operación interna"),
            Vec::new(),
        ),
        None => (translate("new term", "nuevo término"), Vec::new()),
    };
    let named: Vec<_> = keys.iter().take(KEYS_MAX).map(|key| quoted(key)).collect();
    match keys.len().saturating_sub(KEYS_MAX) {
        0 => format!("{verb} {}", named.join(", ")).trim_end().to_owned(),
        more => format!("{verb} {} (+{more})", named.join(", ")),
    }
}

/// The keys that a transaction may change. For a range, its first key.
fn written_keys(txn: &Txn) -> Vec<&[u8]> {
    let mut written = Vec::new();
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Add { key, .. } => {
                written.push(key.as_bytes());
            }
            TxnOp::Delete { keys } => written.push(&keys.start),
            TxnOp::Txn(txn) | TxnOp::Branch(txn) => written.extend(written_keys(txn)),
            TxnOp::Get { .. }
            | TxnOp::List { .. }
            | TxnOp::Scan { .. }
            | TxnOp::Grant { .. }
            | TxnOp::Revoke { .. }
            | TxnOp::Compact { .. } => {}
        }
    }
    written
}

/// Escapes control characters: a key must not forge a line or control the terminal.
fn quoted(key: &[u8]) -> String {
    let shown = String::from_utf8_lossy(key.get(..KEY_MAX_BYTES).unwrap_or(key));
    let ellipsis = if key.len() > KEY_MAX_BYTES { "…" } else { "" };
    format!("{shown:?}{ellipsis}")
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Key, Value};

    use super::*;

    #[test]
    fn a_description_has_a_few_escaped_keys_and_no_value() {
        let long = "k".repeat(100);
        let pair = |key: &str| (Key::new(key).unwrap(), Value::new(b"secret").unwrap());
        let pairs = ["año", "a\n\x1b[2J", &long, "d", "e"].map(pair).into();
        let text = describe_command(Some(&Command::put_all(pairs)), LogLanguage::Spanish);
        assert_eq!(
            text,
            format!(
                r#"guardar "año", "a\n\u{{1b}}[2J", "{}"… (+2)"#,
                &long[..64]
            )
        );
    }
}
