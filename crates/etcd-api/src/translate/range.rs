//! Key ranges, and the filtering, sorting and limiting of range requests.

use std::cmp::Ordering;

use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, Key, KeyEntry, LeaseId};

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
        [0] => KeyRange { start: key.to_vec(), end: None },
        end => KeyRange { start: key.to_vec(), end: Some(end.to_vec()) },
    })
}

/// A number in a message. Indexes and sizes never come near 2^63.
pub fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The index of a revision in a request; `None` for 0 or less, which stands for now.
pub fn revision_index(revision: i64) -> Option<Index> {
    u64::try_from(revision).ok().filter(|revision| *revision > 0).map(Index::new)
}

/// A key with its metadata.
pub fn to_key_value(key: &Key, entry: &KeyEntry, keys_only: bool) -> KeyValue {
    let metadata = entry.metadata();
    let value = if keys_only { Vec::new() } else { entry.value().as_bytes().to_vec() };
    KeyValue {
        key: key.as_bytes().to_vec(),
        create_revision: to_i64(metadata.create_index.get()),
        mod_revision: to_i64(metadata.modify_index.get()),
        version: to_i64(metadata.version),
        value,
        lease: metadata.lease.map_or(0, lease_number),
    }
}

/// The keys that a request selects from a range. Nothing is copied yet.
pub struct Selection<'a> {
    items: Vec<(&'a Key, &'a KeyEntry)>,
    keys_only: bool,
    more: bool,
    count: i64,
}

impl Selection<'_> {
    /// The memory that the response takes, roughly.
    pub fn estimated_bytes(&self) -> usize {
        let size = |(key, entry): &(&Key, &KeyEntry)| {
            let value = if self.keys_only { 0 } else { entry.value().as_bytes().len() };
            key.as_bytes().len().saturating_add(value).saturating_add(ITEM_BYTES)
        };
        self.items.iter().map(size).sum()
    }

    /// The response without its header and its keys, and the keys, which share their values with
    /// the state.
    pub fn detach(self) -> (RangeResponse, Vec<(Key, KeyEntry)>) {
        let items = self.items.iter().map(|(key, entry)| ((*key).clone(), (*entry).clone()));
        let items = items.collect();
        (Self { items: Vec::new(), ..self }.response(), items)
    }

    /// The response without its header.
    pub fn response(self) -> RangeResponse {
        let Self { items, keys_only, more, count } = self;
        let kvs = items.into_iter().map(|(key, entry)| to_key_value(key, entry, keys_only));
        RangeResponse { header: None, kvs: kvs.collect(), more, count }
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

    /// Chooses and sorts some of the keys that were found, which come in order. Regularly calls
    /// `check` with the bytes that the choice takes so far.
    ///
    /// # Errors
    /// Those of `check`.
    pub fn select<'a, E>(
        &self,
        found: impl Iterator<Item = (&'a Key, &'a KeyEntry)>,
        mut check: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<Selection<'a>, E> {
        let limit = usize::try_from(self.limit).ok().filter(|limit| *limit > 0);
        let descends = self.sort_order() == SortOrder::Descend;
        let is_sorted = self.sort_target() == SortTarget::Key && !descends;
        // One more shows that there are more.
        let needed = limit.map_or(usize::MAX, |limit| limit.saturating_add(1));
        let keep_first = |items: &mut Vec<_>| {
            items.sort_by(|one, other| {
                let order = self.compare(*one, *other);
                if descends { order.reverse() } else { order }
            });
            items.truncate(needed);
        };
        let (mut count, mut items) = (0_u64, Vec::new());
        for (key, entry) in found {
            count = count.saturating_add(1);
            let is_complete = self.count_only || (is_sorted && items.len() >= needed);
            if !is_complete && self.matches_filters(entry) {
                items.push((key, entry));
            }
            if count.is_multiple_of(CHECK_INTERVAL_KEYS) {
                if items.len() / 2 >= needed {
                    keep_first(&mut items);
                }
                // The vector doubles, and sorting needs a buffer.
                check(3 * size_of_val(items.as_slice()))?;
            }
        }
        if !is_sorted {
            keep_first(&mut items);
        }
        let more = items.len() >= needed;
        items.truncate(limit.unwrap_or(usize::MAX));
        Ok(Selection { items, keys_only: self.keys_only, more, count: to_i64(count) })
    }

    fn matches_filters(&self, entry: &KeyEntry) -> bool {
        let metadata = entry.metadata();
        let is_within = |index: Index, min: i64, max: i64| {
            let index = to_i64(index.get());
            index >= min && (max == 0 || index <= max)
        };
        is_within(metadata.modify_index, self.min_mod_revision, self.max_mod_revision)
            && is_within(metadata.create_index, self.min_create_revision, self.max_create_revision)
    }

    fn compare(&self, one: (&Key, &KeyEntry), other: (&Key, &KeyEntry)) -> Ordering {
        let [first, second] = [one, other].map(|(_, entry)| entry.metadata());
        match self.sort_target() {
            SortTarget::Key => one.0.cmp(other.0),
            SortTarget::Version => first.version.cmp(&second.version),
            SortTarget::Create => first.create_index.cmp(&second.create_index),
            SortTarget::Mod => first.modify_index.cmp(&second.modify_index),
            SortTarget::Value => one.1.value().as_bytes().cmp(other.1.value().as_bytes()),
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
    use bitacora_types::{KeyMetadata, Value};

    use super::*;

    fn entry(value: &str, [create, modify, version]: [u64; 3]) -> KeyEntry {
        let (create_index, modify_index) = (Index::new(create), Index::new(modify));
        let metadata = KeyMetadata { create_index, modify_index, version, lease: None };
        KeyEntry::new(Value::new(value).unwrap(), metadata)
    }

    fn selection(request: &RangeRequest) -> (String, i64, bool) {
        let all = [
            ("a", entry("3", [2, 9, 3])),
            ("b", entry("1", [3, 3, 1])),
            ("c", entry("2", [5, 6, 2])),
        ];
        let all = all.map(|(key, entry)| (Key::new(key).unwrap(), entry));
        let found =
            request.select(all.iter().map(|(key, entry)| (key, entry)), |_| Ok::<_, ()>(()));
        let found = found.unwrap().response();
        let keys = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
        (keys.collect(), found.count, found.more)
    }

    #[test]
    fn range_is_sorted_and_counted_before_limit() {
        let all = RangeRequest::default();
        let expected = |(keys, count, more): (&str, i64, bool)| (keys.to_owned(), count, more);
        assert_eq!(selection(&all), expected(("abc", 3, false)));
        assert_eq!(
            selection(&RangeRequest { limit: 3, ..all.clone() }),
            expected(("abc", 3, false))
        );
        assert_eq!(selection(&RangeRequest { limit: 2, ..all.clone() }), expected(("ab", 3, true)));
        assert_eq!(
            selection(&RangeRequest { count_only: true, ..all.clone() }),
            expected(("", 3, false))
        );
        let descending =
            RangeRequest { sort_order: SortOrder::Descend.into(), limit: 2, ..all.clone() };
        assert_eq!(selection(&descending), expected(("cb", 3, true)));
        for (sort_target, keys) in [
            (SortTarget::Value, "bca"),
            (SortTarget::Mod, "bca"),
            (SortTarget::Create, "abc"),
            (SortTarget::Version, "bca"),
        ] {
            assert_eq!(
                selection(&RangeRequest { sort_target: sort_target.into(), ..all.clone() }),
                expected((keys, 3, false))
            );
        }
        let between = RangeRequest { min_mod_revision: 4, max_mod_revision: 8, ..all.clone() };
        assert_eq!(selection(&between), expected(("c", 3, false)));
        let old = RangeRequest { max_create_revision: 3, limit: 1, ..all };
        assert_eq!(selection(&old), expected(("a", 3, true)));
    }

    #[test]
    fn a_sorted_range_with_a_limit_holds_few_keys_and_stops_at_an_error() {
        let key = |number: u64| Key::new(format!("{number:03}")).unwrap();
        let all: Vec<_> = (0..1000).map(|it| (key(it), entry("", [1, it % 500, 1]))).collect();
        let (sort_target, sort_order) = (SortTarget::Mod.into(), SortOrder::Descend.into());
        let newest = RangeRequest { sort_target, sort_order, limit: 3, ..Default::default() };
        let select = |request: &RangeRequest| {
            let check = |bytes| if bytes < 1000 { Ok(()) } else { Err("too much") };
            let found = request.select(all.iter().map(|(key, entry)| (key, entry)), check)?;
            Ok(found.items.into_iter().map(|(key, _)| key.clone()).collect::<Vec<_>>())
        };
        assert_eq!(select(&newest), Ok([499, 999, 498].map(key).to_vec()));
        assert_eq!(select(&RangeRequest { limit: 0, ..newest }), Err("too much"));
    }

    #[test]
    fn range_end_can_select_one_key_or_be_unbounded() {
        assert_eq!(key_range(b"", b"x"), Err(EMPTY_KEY));
        let has = |key: &[u8], end: &[u8], one: &[u8]| {
            key_range(key, end).unwrap().contains(&Key::new(one).unwrap())
        };
        assert!(has(b"a", b"", b"a") && !has(b"a", b"", b"a\0"));
        assert!(has(b"a", b"\0", b"\xff") && !has(b"b", b"\0", b"a"));
        assert!(has(b"\0", b"\0", b"\0"));
        assert!(has(b"a", b"c", b"b") && !has(b"a", b"c", b"c") && !has(b"c", b"a", b"b"));
    }
}
