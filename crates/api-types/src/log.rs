//! The records of the logbook.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::keys::{Item, KeyChange};
use crate::string_enum::string_enum;
use crate::tokens::Token;

string_enum! {
    /// What an entry is for.
    RecordKind {
        Write = "write",
        Undo = "undo",
        Expiry = "expiry",
        Lease = "lease",
        Compaction = "compaction",
        Discard = "discard",
        Erase = "erase",
        Retention = "retention",
        Read = "read",
        Cancel = "cancel",
        Upgrade = "upgrade",
        Token = "token",
        Leader = "leader",
        Membership = "membership",
        Restore = "restore",
        Withheld = "withheld",
    }
}

string_enum! {
    /// Whether an entry has taken effect.
    RecordOutcome {
        Applied = "applied",
        Rejected = "rejected",
        Duplicate = "duplicate",
    }
}

/// What a committed entry did. It is the same on every node.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Record {
    pub index: u64,
    pub term: u64,
    /// Milliseconds since 1970, by the leader's clock.
    pub time_ms: u64,
    /// The name of a token, `cert:NAME`, `system:anonymous` or `system:cluster`.
    pub author: String,
    /// Of a `discard` or an `erase`: the names that have led to the author's token by creating or rotating one,
    /// the first one first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub makers: Vec<String>,
    /// The reason that the author has given.
    pub message: Option<String>,
    pub kind: RecordKind,
    pub outcome: RecordOutcome,
    /// Why it was rejected, for example `precondition_failed`.
    pub reason: Option<String>,
    /// The index of the first attempt.
    pub duplicate_of: Option<u64>,
    /// The index that an `undo` reverts.
    pub undoes: Option<u64>,
    /// The index of the last record that a `discard` or a `retention` removes, or that a `restore`
    /// has brought back.
    pub until: Option<u64>,
    /// Why a `retention` removes them: `history_max_bytes` or `history_max_age`.
    pub limit: Option<String>,
    /// Of a `retention` that spares changes: the last one of each key stays if it is not before this index.
    pub last_changes_from: Option<u64>,
    /// The same for the nine changes before the last one.
    pub earlier_changes_from: Option<u64>,
    pub idempotency_key: Option<String>,
    /// The new `leader`.
    pub node: Option<String>,
    pub voters: Option<Vec<String>>,
    pub learners: Option<Vec<String>>,
    /// Of an `upgrade`.
    pub format: Option<u8>,
    /// Of a `token`: `create`, `declare`, `renew`, `rotate`, `keep`, `revoke` or `expire`.
    pub action: Option<String>,
    /// Of a `token`.
    pub name: Option<String>,
    /// Of a `token`: its rights, if the record has them.
    pub token: Option<Token>,
    /// How many more keys it has that the client may read, but the filters have left out.
    pub other_keys: Option<u64>,
    /// Only before the complete history: some of its changes were removed.
    pub partial: Option<bool>,
    /// In a summary: how many more `keys` or `changes` it has.
    pub omitted: Option<u64>,
    /// If it has no changes: the keys that it would have written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Item>,
    /// Each with its key before and after.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<KeyChange>,
}

/// No record is missing up to this index.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Bookmark {
    pub index: u64,
    /// The age of the node's state, or null if more records follow at once.
    #[serde(deserialize_with = "Option::deserialize")]
    pub staleness_ms: Option<u64>,
}

/// A line of a stream of records.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum LogEvent {
    Bookmark(Bookmark),
    Record(Box<Record>),
}

impl LogEvent {
    /// A consumer that has handled this event continues after this index.
    pub fn index(&self) -> u64 {
        match self {
            Self::Bookmark(bookmark) => bookmark.index,
            Self::Record(record) => record.index,
        }
    }
}

/// What an undo would do.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UndoPlan {
    /// The index that it reverts.
    pub undoes: u64,
    /// `prev` is the key as it is now.
    pub changes: Vec<KeyChange>,
}
