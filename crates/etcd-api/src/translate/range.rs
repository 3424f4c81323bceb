//! Key ranges, and the filtering, sorting and limiting of range requests.

use std::borrow::Cow;
use std::cmp::Ordering;

use bitacora_state::command::txn::KeyRange;
use bitacora_state::{RangeItem, ReadError, Values};
use bitacora_types::{Index, IndexEntry, Key, KeyEntry, KeyMetadata, LeaseId};
use prost::Message;

use crate::errors::{EMPTY_KEY, EtcdError, UNKNOWN_OPTION};
use crate::proto::range_request::{SortOrder, SortTarget};
use crate::proto::{KeyValue, RangeRequest, RangeResponse};

/// The memory that each key in a response is estimated to take, besides its key and its value.
const ITEM_BYTES: usize = 160;
/// How many keys are scanned between two checks.
const CHECK_INTERVAL_KEYS: u64 = if cfg!(test) { 2 } else { 1024 };
/// A list of candidates may take this multiple of its length in memory: the vector doubles when it
/// grows, and sorting needs a buffer.
const LIST_MEMORY_FACTOR: usize = 3;

/// The range of a request. Without `end` it has one key, and the end `"\0"` stands for no end.
///
/// # Errors
/// The key is empty.
pub fn key_range(key: &[u8], end: &[u8]) -> Result<KeyRange, EtcdError> {
    if key.is_empty() {
        return Err(EMPTY_KEY);
    }
    Ok(match end {
        [] => KeyRange::single(key.to_vec()),
        [0] => KeyRange {
            start: key.to_vec(),
            end: None,
        },
        end => KeyRange {
            start: key.to_vec(),
            end: Some(end.to_vec()),
        },
    })
}

/// Converts a number for a message. It saturates, but indexes and sizes never come near 2^63.
pub fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The index of a revision in a request; `None` for 0 or less, which stands for now.
pub fn revision_index(revision: i64) -> Option<Index> {
    (revision > 0).then(|| Index::new(revision.cast_unsigned()))
}

/// A key with its metadata and its value.
pub fn to_key_value(key: &Key, entry: &KeyEntry) -> KeyValue {
    KeyValue {
        value: entry.value().as_bytes().to_vec(),
        ..without_value(key, entry.metadata())
    }
}

/// The length of a field with so many bytes in protobuf, if its number is below 16.
pub fn field_len(bytes: usize) -> usize {
    1 + prost::length_delimiter_len(bytes) + bytes
}

/// The length of a field with this key and a value of this length in protobuf.
pub fn key_value_len(key: &Key, metadata: KeyMetadata, value_len: usize) -> usize {
    let mut message_len = without_value(key, metadata).encoded_len();
    // Protobuf omits an empty value.
    if value_len > 0 {
        message_len += field_len(value_len);
    }
    field_len(message_len)
}

/// A key with its metadata.
pub fn without_value(key: &Key, metadata: KeyMetadata) -> KeyValue {
    KeyValue {
        key: key.as_bytes().to_vec(),
        create_revision: to_i64(metadata.create_index.get()),
        mod_revision: to_i64(metadata.modify_index.get()),
        version: to_i64(metadata.version),
        value: Vec::new(),
        lease: metadata.lease.map_or(0, lease_number),
    }
}

/// The keys that a request selects from a range. No value is loaded yet.
#[derive(Default)]
pub struct Selection {
    pub items: Vec<(Key, IndexEntry)>,
    /// How many more keys follow `items`, which were only measured.
    pub rest_count: usize,
    /// Their length in protobuf.
    pub rest_len: usize,
    /// The memory that a response with `items` takes, roughly.
    pub estimated_bytes: usize,
    keys_only: bool,
    more: bool,
    count: i64,
}

impl Selection {
    /// The response without its header and its keys.
    pub fn head(&self) -> RangeResponse {
        RangeResponse {
            more: self.more,
            count: self.count,
            ..RangeResponse::default()
        }
    }

    /// Loads the values of `items`, and returns the response without its header.
    ///
    /// # Errors
    /// A value cannot be read from `values`.
    pub fn response(&self, values: &Values) -> Result<RangeResponse, ReadError> {
        let kvs = self.items.iter().map(|(key, entry)| {
            if self.keys_only {
                return Ok(without_value(key, entry.metadata()));
            }
            Ok(to_key_value(key, &values.load(key, entry)?))
        });
        Ok(RangeResponse {
            kvs: kvs.collect::<Result<_, ReadError>>()?,
            ..self.head()
        })
    }
}

/// A key that may be selected.
struct Candidate {
    key: Key,
    entry: IndexEntry,
    /// The entry with its value, if the keys are sorted by value.
    loaded: Option<KeyEntry>,
}

impl Candidate {
    fn value(&self) -> Option<&[u8]> {
        Some(self.loaded.as_ref()?.value().as_bytes())
    }

    /// The memory of the loaded value. A value that is stored in the index takes no more.
    fn loaded_bytes(&self) -> usize {
        if self.loaded.is_some() && self.entry.reference().is_some() {
            self.entry.stored_len()
        } else {
            0
        }
    }
}

/// The candidates of a selection, and the memory that they take.
#[derive(Default)]
struct Candidates {
    list: Vec<Candidate>,
    /// The memory of the keys and entries that the scan has decoded instead of sharing them with
    /// the index. It includes those that were dropped from the list.
    decoded_bytes: usize,
    /// The memory of the values that were loaded for sorting.
    loaded_bytes: usize,
}

impl Candidates {
    fn push(&mut self, key: Cow<'_, Key>, entry: Cow<'_, IndexEntry>, loaded: Option<KeyEntry>) {
        if matches!(entry, Cow::Owned(_)) {
            self.decoded_bytes += key.as_bytes().len() + entry.memory_len();
        }
        let candidate = Candidate {
            key: key.into_owned(),
            entry: entry.into_owned(),
            loaded,
        };
        self.loaded_bytes += candidate.loaded_bytes();
        self.list.push(candidate);
    }

    fn memory_bytes(&self) -> usize {
        let list_bytes = LIST_MEMORY_FACTOR * size_of_val(self.list.as_slice());
        list_bytes + self.decoded_bytes + self.loaded_bytes
    }
}

impl RangeRequest {
    /// The keys that the request asks for.
    ///
    /// # Errors
    /// The key is empty, or a sort option is unknown.
    pub fn key_range(&self) -> Result<KeyRange, EtcdError> {
        SortOrder::try_from(self.sort_order).map_err(|_| UNKNOWN_OPTION)?;
        SortTarget::try_from(self.sort_target).map_err(|_| UNKNOWN_OPTION)?;
        key_range(&self.key, &self.range_end)
    }

    /// The index at which to read; `None` for the current state.
    pub fn revision_index(&self) -> Option<Index> {
        revision_index(self.revision)
    }

    /// The length of a key of the response in protobuf.
    pub fn item_len(&self, key: &Key, entry: &IndexEntry) -> usize {
        key_value_len(key, entry.metadata(), self.value_len(entry))
    }

    fn value_len(&self, entry: &IndexEntry) -> usize {
        if self.keys_only { 0 } else { entry.value_len() }
    }

    fn item_bytes(&self, key: &Key, entry: &IndexEntry) -> usize {
        key.as_bytes().len() + self.value_len(entry) + ITEM_BYTES
    }

    /// Filters, sorts and limits the keys in `found`, which must be in ascending order.
    ///
    /// If they need no sorting, the keys beyond `keep_bytes` are only measured, and not kept.
    /// `check` is called regularly with the memory that the selection takes so far.
    ///
    /// # Errors
    /// Those of `check`, `found` and `values`.
    pub fn select<'a, E: From<ReadError>>(
        &self,
        found: impl Iterator<Item = Result<RangeItem<'a>, ReadError>>,
        values: &Values,
        keep_bytes: usize,
        mut check: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<Selection, E> {
        let limit = self.key_limit();
        let is_in_order =
            self.sort_target() == SortTarget::Key && self.sort_order() != SortOrder::Descend;
        let mut selection = Selection {
            keys_only: self.keys_only,
            ..Selection::default()
        };
        let mut candidates = Candidates::default();
        let mut scanned = 0_u64;
        let mut matched = 0;
        let mut kept_bytes = 0;
        for item in found {
            let (key, entry) = item?;
            scanned += 1;
            // Loaded values may be large, so with them each key is followed by a check.
            if scanned.is_multiple_of(CHECK_INTERVAL_KEYS) || candidates.loaded_bytes > 0 {
                check(candidates.memory_bytes())?;
            }
            // One match beyond the limit shows that there are more.
            let has_enough = is_in_order && matched > limit;
            if self.count_only || has_enough || !self.matches_filters(&entry) {
                continue;
            }

            matched += 1;
            if !is_in_order || kept_bytes <= keep_bytes {
                let loaded = if self.sort_target() == SortTarget::Value {
                    Some(values.load(&key, &entry)?)
                } else {
                    None
                };
                kept_bytes += self.item_bytes(&key, &entry);
                candidates.push(key, entry, loaded);
            } else if matched <= limit {
                self.check_not_erased(values, &key, &entry)?;
                selection.rest_count += 1;
                selection.rest_len += self.item_len(&key, &entry);
            }
            // Sorting only at twice the limit bounds the memory without a sort for each key.
            if candidates.list.len() / 2 > limit {
                self.keep_first(&mut candidates.list, limit);
                candidates.loaded_bytes = candidates.list.iter().map(Candidate::loaded_bytes).sum();
            }
        }

        self.keep_first(&mut candidates.list, limit);
        for Candidate { key, entry, .. } in &candidates.list {
            self.check_not_erased(values, key, entry)?;
        }
        selection.items = candidates
            .list
            .into_iter()
            .map(|candidate| (candidate.key, candidate.entry))
            .collect();
        selection.estimated_bytes = selection
            .items
            .iter()
            .map(|(key, entry)| self.item_bytes(key, entry))
            .sum();
        selection.more = matched > limit;
        // The count is that of all keys in the range, regardless of the filters and the limit.
        selection.count = to_i64(scanned);
        Ok(selection)
    }

    /// A large response begins with its length, so an erased value must be found before it.
    fn check_not_erased(
        &self,
        values: &Values,
        key: &Key,
        entry: &IndexEntry,
    ) -> Result<(), ReadError> {
        if self.keys_only {
            return Ok(());
        }
        values.check_not_erased(key, entry)
    }

    /// The most keys that the response may have. A `limit` of 0 or less stands for none.
    fn key_limit(&self) -> usize {
        match usize::try_from(self.limit) {
            Ok(limit) if limit > 0 => limit,
            _ => usize::MAX,
        }
    }

    /// Sorts `candidates` as the request asks, and keeps the first `limit`.
    fn keep_first(&self, candidates: &mut Vec<Candidate>, limit: usize) {
        let descends = self.sort_order() == SortOrder::Descend;
        candidates.sort_by(|one, other| {
            if descends {
                self.compare(other, one)
            } else {
                self.compare(one, other)
            }
        });
        candidates.truncate(limit);
    }

    /// Whether a key is within the bounds on revisions.
    pub fn matches_filters(&self, entry: &IndexEntry) -> bool {
        let metadata = entry.metadata();
        let is_within = |index: Index, min: i64, max: i64| {
            let index = to_i64(index.get());
            index >= min && (max == 0 || index <= max)
        };
        let modified = metadata.modify_index;
        let created = metadata.create_index;
        is_within(modified, self.min_mod_revision, self.max_mod_revision)
            && is_within(created, self.min_create_revision, self.max_create_revision)
    }

    /// The ascending order by the sort target.
    fn compare(&self, one: &Candidate, other: &Candidate) -> Ordering {
        let first = one.entry.metadata();
        let second = other.entry.metadata();
        match self.sort_target() {
            SortTarget::Key => one.key.cmp(&other.key),
            SortTarget::Version => first.version.cmp(&second.version),
            SortTarget::Create => first.create_index.cmp(&second.create_index),
            SortTarget::Mod => first.modify_index.cmp(&second.modify_index),
            SortTarget::Value => one.value().cmp(&other.value()),
        }
    }
}

/// The lease with this number; `None` for 0, which stands for none.
pub fn to_lease_id(number: i64) -> Option<LeaseId> {
    LeaseId::new(number.cast_unsigned())
}

/// The number of a lease in a message. Only a client chooses a negative one.
pub const fn lease_number(lease: LeaseId) -> i64 {
    lease.get().cast_signed()
}

#[cfg(test)]
mod tests {
    use bitacora_state::borrowed;
    use bitacora_types::Value;

    use super::*;

    fn entry(value: &str, [create, modify, version]: [u64; 3]) -> IndexEntry {
        let create_index = Index::new(create);
        let modify_index = Index::new(modify);
        let metadata = KeyMetadata {
            create_index,
            modify_index,
            version,
            lease: None,
        };
        IndexEntry::inline(Value::new(value).unwrap(), metadata)
    }

    /// Fails if the choice takes 2000 bytes.
    fn select(
        request: &RangeRequest,
        all: &[(Key, IndexEntry)],
        keep_bytes: usize,
    ) -> Result<Selection, ReadError> {
        let check = |bytes| {
            if bytes < 2000 {
                Ok(())
            } else {
                Err(ReadError::Removed)
            }
        };
        request.select(
            all.iter().map(|(key, entry)| Ok(borrowed((key, entry)))),
            &Values::default(),
            keep_bytes,
            check,
        )
    }

    fn selection(request: &RangeRequest) -> (String, i64, bool) {
        let all = [
            ("a", entry("3", [2, 9, 3])),
            ("b", entry("1", [3, 3, 1])),
            ("c", entry("2", [5, 6, 2])),
        ];
        let all = all.map(|(key, entry)| (Key::new(key).unwrap(), entry));
        let found = select(request, &all, usize::MAX)
            .unwrap()
            .response(&Values::default())
            .unwrap();
        let measured = select(request, &all, 0).unwrap();
        let kept: usize = measured
            .items
            .iter()
            .map(|(key, entry)| request.item_len(key, entry))
            .sum();
        assert_eq!(
            measured.head().encoded_len() + kept + measured.rest_len,
            found.encoded_len()
        );
        let keys = found
            .kvs
            .iter()
            .map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
        (keys.collect(), found.count, found.more)
    }

    #[test]
    fn range_is_sorted_and_counted_before_limit() {
        let all = RangeRequest::default();
        let expected = |(keys, count, more): (&str, i64, bool)| (keys.to_owned(), count, more);
        assert_eq!(selection(&all), expected(("abc", 3, false)));
        assert_eq!(
            selection(&RangeRequest {
                limit: 3,
                ..all.clone()
            }),
            expected(("abc", 3, false))
        );
        assert_eq!(
            selection(&RangeRequest {
                limit: 2,
                ..all.clone()
            }),
            expected(("ab", 3, true))
        );
        assert_eq!(
            selection(&RangeRequest {
                count_only: true,
                ..all.clone()
            }),
            expected(("", 3, false))
        );
        let descending = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            limit: 2,
            ..all.clone()
        };
        assert_eq!(selection(&descending), expected(("cb", 3, true)));
        for (sort_target, keys) in [
            (SortTarget::Value, "bca"),
            (SortTarget::Mod, "bca"),
            (SortTarget::Create, "abc"),
            (SortTarget::Version, "bca"),
        ] {
            assert_eq!(
                selection(&RangeRequest {
                    sort_target: sort_target.into(),
                    ..all.clone()
                }),
                expected((keys, 3, false))
            );
        }
        let between = RangeRequest {
            min_mod_revision: 4,
            max_mod_revision: 8,
            ..all.clone()
        };
        assert_eq!(selection(&between), expected(("c", 3, false)));
        let old = RangeRequest {
            max_create_revision: 3,
            limit: 1,
            ..all
        };
        assert_eq!(selection(&old), expected(("a", 3, true)));
    }

    #[test]
    fn a_sorted_range_with_a_limit_holds_few_keys_and_stops_at_an_error() {
        let key = |number: u64| Key::new(format!("{number:03}")).unwrap();
        let all: Vec<_> = (0..1000)
            .map(|number| (key(number), entry("", [1, number % 500, 1])))
            .collect();
        let sort_target = SortTarget::Mod.into();
        let sort_order = SortOrder::Descend.into();
        let newest = RangeRequest {
            sort_target,
            sort_order,
            limit: 3,
            ..Default::default()
        };
        let select = |request: &RangeRequest| {
            let found = select(request, &all, usize::MAX)?;
            Ok(found
                .items
                .into_iter()
                .map(|(key, _)| key.clone())
                .collect::<Vec<_>>())
        };
        assert_eq!(select(&newest), Ok([499, 999, 498].map(key).to_vec()));
        assert_eq!(
            select(&RangeRequest { limit: 0, ..newest }),
            Err(ReadError::Removed)
        );
    }

    #[test]
    fn range_end_can_select_one_key_or_be_unbounded() {
        assert_eq!(key_range(b"", b"x"), Err(EMPTY_KEY));
        let has = |key: &[u8], end: &[u8], one: &[u8]| {
            key_range(key, end)
                .unwrap()
                .contains(&Key::new(one).unwrap())
        };
        assert!(has(b"a", b"", b"a") && !has(b"a", b"", b"a\0"));
        assert!(has(b"a", b"\0", b"\xff") && !has(b"b", b"\0", b"a"));
        assert!(has(b"\0", b"\0", b"\0"));
        assert!(has(b"a", b"c", b"b") && !has(b"a", b"c", b"c") && !has(b"c", b"a", b"b"));
    }
}
