//! Large values: the index has only references to them. They are in memory until they are flushed,
//! and then in tables.

use std::io;
use std::sync::Arc;

use bitacora_types::{
    Content, Index, IndexEntry, Key, KeyEntry, KeyMetadata, Value, ValueRef, narrow,
};
use imbl::Vector;
use xxhash_rust::xxh3::xxh3_64;

use crate::erasures::Erasures;
use crate::record::{HistoryItem, KeyChange};
use crate::tables::{ReadError, Tables};

/// The maximum length of a value in the index, not counting its content type. For a longer value,
/// the index has a reference. This limit is a part of the format.
pub const INLINE_VALUE_MAX_BYTES: usize = 256;
/// Memory of a large value, besides its bytes.
const VALUE_OVERHEAD_BYTES: u64 = 192;

/// A value that is not in the index, with the hash that it had when it was written.
#[derive(Debug, Clone)]
pub struct LargeValue {
    pub hash: u64,
    pub entry: KeyEntry,
}

impl LargeValue {
    /// Whether the value still matches its hash.
    pub fn is_intact(&self) -> bool {
        xxh3_64(self.entry.value().stored_bytes()) == self.hash
    }

    /// Estimated memory usage.
    pub fn estimated_bytes(&self) -> u64 {
        VALUE_OVERHEAD_BYTES + self.entry.value().stored_bytes().len() as u64
    }
}

/// The reference to a large value that has this id. `None` for a value that stays in the index.
pub(crate) fn reference(id: u64, value: &Value) -> Option<ValueRef> {
    let length = value.as_bytes().len();
    let stored = value.stored_bytes();
    // The limits of values and content types are below the maximum of these fields.
    (length > INLINE_VALUE_MAX_BYTES).then(|| ValueRef {
        id,
        hash: xxh3_64(stored),
        value_len: narrow(length),
        content_type_len: narrow(stored.len() - length),
    })
}

/// Stores the large values of a state that is imported. Their ids count from 0.
pub trait ValueSink {
    /// Stores a value, and returns its id. Blocks.
    ///
    /// # Errors
    /// The value cannot be written.
    fn store(&mut self, value: &Value) -> io::Result<u64>;

    /// The index entry for a value. Stores the value if it is large.
    ///
    /// # Errors
    /// Those of [`Self::store`].
    fn index_entry(&mut self, value: Value, metadata: KeyMetadata) -> io::Result<IndexEntry> {
        let Some(mut reference) = reference(0, &value) else {
            return Ok(IndexEntry::inline(value, metadata));
        };
        reference.id = self.store(&value)?;
        Ok(IndexEntry::referring_to(reference, metadata))
    }
}

/// A sink that assigns ids but stores nothing, for a file that is only verified.
#[derive(Default)]
pub struct DiscardValues {
    next_id: u64,
}

impl ValueSink for DiscardValues {
    fn store(&mut self, _: &Value) -> io::Result<u64> {
        let id = self.next_id;
        self.next_id += 1;
        Ok(id)
    }
}

/// The large values of a view. While it exists, their tables are not removed from the disk.
#[derive(Debug, Clone, Default)]
pub struct Values {
    pub(crate) tables: Option<Arc<dyn Tables>>,
    pub(crate) may_block: bool,
    /// The id of the first unflushed value.
    pub(crate) first_id: u64,
    unflushed: Vector<LargeValue>,
    pub(crate) unflushed_bytes: u64,
    pub(crate) erasures: Erasures,
}

impl Values {
    /// The entry with its value, which is verified. The entry may be from an older view, as long as
    /// the history has it.
    ///
    /// # Errors
    /// [`ReadError::NotCached`] if the value is only on disk and this view must not block,
    /// [`ReadError::Damaged`] if it is unreadable or does not match the entry, and
    /// [`ReadError::Removed`] if its table is gone. [`ReadError::Erased`] if it is erased.
    pub fn load(&self, key: &Key, entry: &IndexEntry) -> Result<KeyEntry, ReadError> {
        self.check_not_erased(key, entry)?;
        let value = match entry.content() {
            Content::Erased => return Err(self.erased(key, entry)),
            Content::Inline(entry) => return Ok(entry.clone()),
            Content::Reference(value) => value,
        };
        let metadata = entry.metadata();
        let damaged = || ReadError::Damaged(Some(key.clone()));
        let verified = |entry| {
            let found = LargeValue {
                hash: value.hash,
                entry,
            };
            (found.is_intact() && found.entry.metadata() == metadata).then_some(found.entry)
        };
        if let Some(found) = self.unflushed(value.id) {
            return verified(found.entry.clone()).ok_or_else(damaged);
        }
        let cached = self
            .tables
            .as_ref()
            .and_then(|tables| tables.cached_value(value.id));
        // A cached value that fails the check is not an error: the table may still be intact.
        if let Some(entry) = cached.and_then(verified) {
            return Ok(entry);
        }
        self.disk()?
            .read_value(value, metadata)
            .map_err(|error| match error {
                ReadError::Damaged(_) => damaged(),
                error => error,
            })
    }

    /// Refuses an entry whose value is erased.
    ///
    /// # Errors
    /// [`ReadError::Erased`].
    pub fn check_not_erased(&self, key: &Key, entry: &IndexEntry) -> Result<(), ReadError> {
        if matches!(entry.content(), Content::Erased) || self.erasures.covers(key, entry) {
            return Err(self.erased(key, entry));
        }
        Ok(())
    }

    fn erased(&self, key: &Key, entry: &IndexEntry) -> ReadError {
        // A table may follow an erasure that this state has not replayed yet.
        let values_end = self.erasures.get(key).map(|erasure| erasure.values_end);
        let after_entry = entry.metadata().modify_index.next();
        ReadError::Erased {
            key: key.clone(),
            values_end: values_end.unwrap_or_default().max(after_entry),
        }
    }

    /// The value with this id, if it is not in a table yet.
    pub fn unflushed(&self, id: u64) -> Option<&LargeValue> {
        let offset = id.checked_sub(self.first_id)?;
        self.unflushed.get(usize::try_from(offset).ok()?)
    }

    /// The memory of the values that are not in a table yet.
    pub const fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes
    }

    /// Whether the value of this entry is in a table that is known to be damaged.
    pub fn is_suspect(&self, entry: &IndexEntry) -> bool {
        match (entry.reference(), &self.tables) {
            (Some(value), Some(tables)) => tables.is_damaged(value.id..value.id + 1),
            _ => false,
        }
    }

    /// The same values. They read from disk only if `may_block`.
    #[must_use]
    pub fn with_blocking(self, may_block: bool) -> Self {
        Self { may_block, ..self }
    }

    /// The tables, for a read that blocks. Fails if there are none, or if this view must not block.
    pub(crate) fn disk(&self) -> Result<&dyn Tables, ReadError> {
        let tables = self.tables.as_deref().ok_or(ReadError::Removed)?;
        if self.may_block {
            Ok(tables)
        } else {
            Err(ReadError::NotCached)
        }
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.first_id.saturating_add(self.unflushed.len() as u64)
    }

    /// The index entry for a new value.
    pub(crate) fn insert(&mut self, value: Value, metadata: KeyMetadata) -> IndexEntry {
        let Some(reference) = reference(self.next_id(), &value) else {
            return IndexEntry::inline(value, metadata);
        };
        let value = LargeValue {
            hash: reference.hash,
            entry: KeyEntry::new(value, metadata),
        };
        self.unflushed_bytes += value.estimated_bytes();
        self.unflushed.push_back(value);
        IndexEntry::referring_to(reference, metadata)
    }

    /// Frees the values that `tables` have.
    pub(crate) fn attach(&mut self, tables: Arc<dyn Tables>) {
        let end = tables.frontier().value_id;
        while self.first_id < end
            && let Some(value) = self.unflushed.pop_front()
        {
            self.first_id += 1;
            self.unflushed_bytes -= value.estimated_bytes();
        }
        self.tables = Some(tables);
    }
}

/// Something with index entries, whose values can be loaded.
pub trait Load {
    /// The same with values.
    type Loaded;

    /// Sum of the lengths of the key and the values.
    fn content_bytes(&self) -> usize;

    /// Loads all its values.
    ///
    /// # Errors
    /// Those of [`Values::load`].
    fn load(&self, values: &Values) -> Result<Self::Loaded, ReadError>;
}

/// An entry of the history whose value may be damaged or erased.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Salvaged {
    Intact(KeyEntry),
    Damaged(KeyMetadata),
    /// `values_end` is that of [`ReadError::Erased`].
    Erased {
        metadata: KeyMetadata,
        values_end: Index,
    },
}

/// Loads an item without failing at a damaged or an erased value.
#[derive(Debug, Clone)]
pub struct Salvage(pub HistoryItem);

impl KeyChange {
    /// Like [`Load::load`], but a damaged or an erased value is no error.
    ///
    /// # Errors
    /// Those of [`Values::load`], except for [`ReadError::Damaged`] and [`ReadError::Erased`].
    pub fn salvage(&self, values: &Values) -> Result<KeyChange<Salvaged>, ReadError> {
        self.try_map(|entry| match values.load(&self.key, entry) {
            Err(ReadError::Damaged(_)) => Ok(Salvaged::Damaged(entry.metadata())),
            Err(ReadError::Erased { values_end, .. }) => Ok(Salvaged::Erased {
                metadata: entry.metadata(),
                values_end,
            }),
            loaded => loaded.map(Salvaged::Intact),
        })
    }

    fn try_map<E>(
        &self,
        convert: impl Fn(&IndexEntry) -> Result<E, ReadError>,
    ) -> Result<KeyChange<E>, ReadError> {
        Ok(KeyChange {
            index: self.index,
            header: self.header.clone(),
            key: self.key.clone(),
            before: self.before.as_ref().map(&convert).transpose()?,
            before_ttl_ms: self.before_ttl_ms,
            new_ttl_ms: self.new_ttl_ms,
            after: self.after.as_ref().map(&convert).transpose()?,
        })
    }
}

impl Load for Salvage {
    type Loaded = HistoryItem<Salvaged>;

    fn content_bytes(&self) -> usize {
        self.0.content_bytes()
    }

    fn load(&self, values: &Values) -> Result<Self::Loaded, ReadError> {
        Ok(match &self.0 {
            HistoryItem::Change(change) => HistoryItem::Change(change.salvage(values)?),
            HistoryItem::Unchanged(header, key) => {
                HistoryItem::Unchanged(header.clone(), key.clone())
            }
        })
    }
}

impl Load for (Key, IndexEntry) {
    type Loaded = (Key, KeyEntry);

    fn content_bytes(&self) -> usize {
        let (key, entry) = self;
        key.as_bytes().len() + entry.stored_len()
    }

    fn load(&self, values: &Values) -> Result<Self::Loaded, ReadError> {
        let (key, entry) = self;
        Ok((key.clone(), values.load(key, entry)?))
    }
}

impl Load for KeyChange {
    type Loaded = KeyChange<KeyEntry>;

    fn content_bytes(&self) -> usize {
        self.key.as_bytes().len() + self.entries().map(IndexEntry::stored_len).sum::<usize>()
    }

    fn load(&self, values: &Values) -> Result<Self::Loaded, ReadError> {
        self.try_map(|entry| values.load(&self.key, entry))
    }
}

impl HistoryItem {
    /// Sum of the lengths of the key, the values, the message and the rights.
    pub fn content_bytes(&self) -> usize {
        let key_and_values = match self {
            Self::Change(change) => change.content_bytes(),
            Self::Unchanged(..) => self.key_len(),
        };
        key_and_values + self.header().optional_bytes()
    }
}

impl<T: Load> Load for Vec<T> {
    type Loaded = Vec<T::Loaded>;

    fn content_bytes(&self) -> usize {
        self.iter().map(T::content_bytes).sum()
    }

    fn load(&self, values: &Values) -> Result<Self::Loaded, ReadError> {
        // Collecting results would not know the length, and copy the items at each reallocation.
        let mut loaded = Vec::with_capacity(self.len());
        for item in self {
            loaded.push(item.load(values)?);
        }
        Ok(loaded)
    }
}
