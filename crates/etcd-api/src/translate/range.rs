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

/// Counted for each key in a response, besides its key and its value.
const ITEM_BYTES: usize = 160;
/// How many keys are scanned between two checks.
const CHECK_INTERVAL_KEYS: u64 = if cfg!(test) { 2 } else { 1024 };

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

/// A number in a message. Indexes and sizes never come near 2^63.
pub fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The index of a revision in a request; `None` for 0 or less, which stands for now.
pub fn revision_index(revision: i64) -> Option<Index> {
    u64::try_from(revision)
        .ok()
        .filter(|revision| *revision > 0)
        .map(Index::new)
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
    field_len(
        without_value(key, metadata).encoded_len()
            + if value_len == 0 {
                0
            } else {
                field_len(value_len)
            },
    )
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

    /// The response without its header.
    pub fn response(&self, values: &Values) -> Result<RangeResponse, ReadError> {
        let kvs = self.items.iter().map(|(key, entry)| {
            Ok(if self.keys_only {
                without_value(key, entry.metadata())
            } else {
                to_key_value(key, &values.load(key, entry)?)
            })
        });
        Ok(RangeResponse {
            kvs: kvs.collect::<Result<_, _>>()?,
            ..self.head()
        })
    }
}

/// A key that may be selected, with its value if the keys are sorted by it.
type Candidate = (Key, IndexEntry, Option<KeyEntry>);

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

    /// Chooses and sorts some of the keys that were found, which come in order. If they need no sorting,
    /// those after `keep_bytes` are only measured. Regularly calls `check` with the bytes that the
    /// choice takes so far.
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
        let limit = usize::try_from(self.limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX);
        let is_sorted =
            self.sort_target() == SortTarget::Key && self.sort_order() != SortOrder::Descend;
        let mut selection = Selection {
            keys_only: self.keys_only,
            ..Selection::default()
        };
        let mut decoded_bytes = 0;
        let mut count = 0_u64;
        let mut matched = 0;
        let mut kept_bytes = 0;
        let mut loaded_bytes = 0;
        let mut items = Vec::new();
        for found in found {
            let (key, entry) = found?;
            count += 1;
            if count.is_multiple_of(CHECK_INTERVAL_KEYS) || loaded_bytes > 0 {
                // The vector doubles, and sorting needs a buffer.
                check(3 * size_of_val(items.as_slice()) + decoded_bytes + loaded_bytes)?;
            }
            if self.count_only || (is_sorted && matched > limit) || !self.matches_filters(&entry) {
                continue;
            }
            matched += 1;
            if !is_sorted || kept_bytes <= keep_bytes {
                let value =
                    (self.sort_target() == SortTarget::Value).then(|| values.load(&key, &entry));
                kept_bytes += self.item_bytes(&key, &entry);
                if matches!(entry, Cow::Owned(_)) {
                    decoded_bytes += key.as_bytes().len() + entry.memory_len();
                }
                items.push((key.into_owned(), entry.into_owned(), value.transpose()?));
                loaded_bytes += items.last().map_or(0, loaded_len);
            } else if matched <= limit {
                selection.rest_count += 1;
                selection.rest_len += self.item_len(&key, &entry);
            }
            if items.len() / 2 > limit {
                self.keep_first(&mut items, limit);
                loaded_bytes = items.iter().map(loaded_len).sum();
            }
        }
        self.keep_first(&mut items, limit);
        let estimated_bytes = items
            .iter()
            .map(|(key, entry, _)| self.item_bytes(key, entry))
            .sum();
        let items = items
            .into_iter()
            .map(|(key, entry, _)| (key, entry))
            .collect();
        Ok(Selection {
            items,
            estimated_bytes,
            more: matched > limit,
            count: to_i64(count),
            ..selection
        })
    }

    fn keep_first(&self, items: &mut Vec<Candidate>, limit: usize) {
        let descends = self.sort_order() == SortOrder::Descend;
        items.sort_by(|one, other| {
            if descends {
                self.compare(other, one)
            } else {
                self.compare(one, other)
            }
        });
        items.truncate(limit);
    }

    /// Whether a key is within the bounds on revisions.
    pub fn matches_filters(&self, entry: &IndexEntry) -> bool {
        let metadata = entry.metadata();
        let is_within = |index: Index, min: i64, max: i64| {
            let index = to_i64(index.get());
            index >= min && (max == 0 || index <= max)
        };
        is_within(
            metadata.modify_index,
            self.min_mod_revision,
            self.max_mod_revision,
        ) && is_within(
            metadata.create_index,
            self.min_create_revision,
            self.max_create_revision,
        )
    }

    fn compare(&self, one: &Candidate, other: &Candidate) -> Ordering {
        let [first, second] = [one, other].map(|(_, entry, _)| entry.metadata());
        match self.sort_target() {
            SortTarget::Key => one.0.cmp(&other.0),
            SortTarget::Version => first.version.cmp(&second.version),
            SortTarget::Create => first.create_index.cmp(&second.create_index),
            SortTarget::Mod => first.modify_index.cmp(&second.modify_index),
            SortTarget::Value => {
                let [first, second] =
                    [one, other].map(|it| Some(it.2.as_ref()?.value().as_bytes()));
                first.cmp(&second)
            }
        }
    }
}

/// The memory of its value, unless the index shares it.
fn loaded_len((_, entry, loaded): &Candidate) -> usize {
    loaded
        .as_ref()
        .and(entry.reference())
        .map_or(0, |_| entry.stored_len())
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
            all.iter().map(|(key, it)| Ok(borrowed((key, it)))),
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
            .map(|(key, it)| request.item_len(key, it))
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
            .map(|it| (key(it), entry("", [1, it % 500, 1])))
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
