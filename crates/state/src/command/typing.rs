//! How a put treats the type of its key (`docs/adr/0051-a-json-key-stays-json.md`).

use bitacora_types::{Key, Value, is_json};

/// What a put does to a key whose content type is JSON. A YAML or TOML key keeps its type unless the
/// put is exact. Other keys get the type of the new value.
///
/// The node that receives the request parses the value. The state machine does not, so an update of
/// the parser cannot change what an entry does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Typing {
    /// The key gets the type of the new value, or none.
    #[default]
    Exact,
    /// The value is JSON, so the key keeps its type.
    KeepJson,
    /// The value is not JSON, so the put fails with [`super::txn::TxnError::NotJson`].
    RefuseIfJson,
}

impl Typing {
    /// For a value without a type, which a JSON key accepts only if it parses.
    pub fn keep_or_refuse(value: &Value) -> Self {
        if is_json(value.as_bytes()) {
            Self::KeepJson
        } else {
            Self::RefuseIfJson
        }
    }
}

/// A value that a command may store.
#[derive(Debug, Clone, Copy)]
pub struct PutValue<'a> {
    pub key: &'a Key,
    pub value: &'a Value,
    pub typing: Typing,
}
