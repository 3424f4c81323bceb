//! Timelines, which tell the log of a cluster from that of its copy
//! (`docs/adr/0048-backup-lineage.md`). Their JSON form is a part of the format of backups.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Index, Key, TokenId};

/// The identity of a [`Timeline`]: 128 random bits. Its text has 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct TimelineId([u8; 16]);

impl TimelineId {
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// The inverse of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        let id = Self(u128::from_str_radix(text, 16).ok()?.to_be_bytes());
        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TimelineId({self})")
    }
}

impl From<TimelineId> for String {
    fn from(id: TimelineId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for TimelineId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("the id of a timeline has 32 hexadecimal digits")
    }
}

/// The entries of one leader in one term, or the single entry of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    pub id: TimelineId,
    /// The index of its first entry.
    pub first: Index,
    /// The timeline from which it has the earlier entries.
    pub parent: Option<TimelineId>,
    pub origin: TimelineOrigin,
    /// The heads that it replaces, as long as they do not grow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<TimelineEnd>,
}

impl Timeline {
    /// The last entry that it has of its parent.
    pub fn inherited(&self) -> Index {
        match self.restore() {
            Some(restore) => restore.last,
            None => self.first.previous().unwrap_or_default(),
        }
    }

    /// Whether it is a restore that has repeated erasures or revocations.
    pub fn has_removals(&self) -> bool {
        self.restore()
            .is_some_and(|restore| !restore.later.is_empty())
    }

    pub const fn restore(&self) -> Option<&RestoreRecord> {
        match &self.origin {
            TimelineOrigin::Restore(restore) => Some(restore),
            _ => None,
        }
    }
}

/// Why a timeline has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TimelineOrigin {
    /// The first election of a cluster that has started empty.
    Bootstrap,
    Election,
    /// The first election after an upgrade from a release without timelines.
    Upgrade,
    Restore(RestoreRecord),
    /// It stands for backups of such a release.
    Legacy,
}

/// All that is needed to repeat a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// The last entry that it has kept.
    pub last: Index,
    pub unix_ms: u64,
    pub drops_tokens: bool,
    /// The part `CHECK` of the option `restore_to`, if that has applied.
    pub check: Option<u64>,
    /// What the old cluster has removed after `last`, and the restore has removed too.
    #[serde(default, skip_serializing_if = "Removals::is_empty")]
    pub later: Removals,
}

/// Erasures and revocations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals {
    pub erased: Vec<ErasedKey>,
    pub revoked: Vec<TokenId>,
}

impl Removals {
    pub const fn is_empty(&self) -> bool {
        self.erased.is_empty() && self.revoked.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedKey {
    #[serde(with = "key_base64", rename = "key_base64")]
    pub key: Key,
    /// The values that were written before this index are erased.
    pub values_end: Index,
}

mod key_base64 {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::Key;

    pub(super) fn serialize<S: Serializer>(key: &Key, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&BASE64.encode(key.as_bytes()))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Key, D::Error> {
        let bytes = BASE64.decode(String::deserialize(input)?);
        Key::new(bytes.map_err(D::Error::custom)?).map_err(D::Error::custom)
    }
}

/// The highest index that a folder has shown of a timeline, at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEnd {
    pub id: TimelineId,
    pub end: Index,
}
