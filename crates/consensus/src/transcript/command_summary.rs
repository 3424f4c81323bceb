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
    let (english, spanish, keys): (_, _, Vec<&[u8]>) = match command.map(Command::without_write_id)
    {
        Some(Command::Put { key, .. }) => ("set", "guardar", vec![key.as_bytes()]),
        Some(Command::Delete { key, .. }) => ("delete", "borrar", vec![key.as_bytes()]),
        Some(Command::Txn(txn)) => match txn.kind {
            TxnKind::Write => ("set", "guardar", written_keys(txn)),
            TxnKind::Undo(_) => ("undo", "deshacer", written_keys(txn)),
            TxnKind::General | TxnKind::Tagged(_) | TxnKind::Batch => {
                ("transaction", "transacción", written_keys(txn))
            }
        },
        Some(_) => ("internal command", "operación interna", Vec::new()),
        None => ("new term", "nuevo término", Vec::new()),
    };
    let verb = if language == LogLanguage::Spanish {
        spanish
    } else {
        english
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
    format!(
        "{shown:?}{}",
        if key.len() > KEY_MAX_BYTES { "…" } else { "" }
    )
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
