//! The result of a scan in a transaction: a range of keys that is read after the entry is applied.

use std::fmt;

use bitacora_types::{IndexEntry, Key};
use imbl::OrdMap;

use crate::key_range::KeyRange;
use crate::values::Values;

/// The keys of a range at one point of a transaction. It keeps the index of that state in memory.
#[derive(Clone)]
pub struct KeySnapshot {
    pub(crate) map: OrdMap<Key, IndexEntry>,
    /// Loads the values of these keys.
    pub values: Values,
    pub(crate) keys: KeyRange,
}

impl KeySnapshot {
    /// The keys in order. They are looked up while the iterator runs.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &IndexEntry)> {
        self.map.range::<_, [u8]>(self.keys.bounds())
    }
}

impl PartialEq for KeySnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for KeySnapshot {}

impl fmt::Debug for KeySnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
