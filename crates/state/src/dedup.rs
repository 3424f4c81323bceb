//! Deduplicates retried writes: stores their ids and outcomes.
//!
//! A client that gets no response retries its write with the same id. The write is applied once,
//! and each retry gets the outcome of the first attempt.
//!
//! # Invariants
//! - WR1 Each owner has at most one write for each id. The limits depend only on the entries
//!   before, so all nodes remember the same writes.
//! - WR2 The record of a write is evicted only by newer writes with an id, never because of the
//!   size of their results.
//! - WR3 For an hour, a record is evicted only if no other owner has more records than its own.

use bitacora_types::{Index, Position, WriteId, subtract};
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_128;

use crate::command::txn::{TxnError, TxnOpResult, TxnResult};
use crate::command::{Outcome, decode_outcome, encode_outcome};
use crate::owner::Owner;
use crate::write_clock::WriteClock;

/// Maximum number of recorded writes of all owners together.
pub const DEDUP_WRITES_MAX: usize = 100_000;
/// Maximum bytes of all long outcomes. Beyond that, the owner with the most bytes loses its oldest
/// ones.
const LONG_OUTCOMES_MAX_BYTES: u64 = 16 << 20;
/// Memory of a record in both maps, besides its id and its outcome.
const RECORD_OVERHEAD_BYTES: u64 = 384;
/// An encoded outcome above this length is long. Only transactions have such outcomes: they return
/// values, or name a key.
const SHORT_OUTCOME_BYTES: usize = 32;
/// How long WR3 protects a record. Without this limit, owners that no longer write would keep their
/// share of the table for ever.
const PROTECTED_MS: u64 = 3_600_000;

/// A write that was applied, or cancelled before it arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRecord {
    /// Its entry.
    pub position: Position,
    /// The wall clock in that entry, in milliseconds since 1970.
    pub wall_unix_ms: u64,
    /// The time of that entry by the clock of the state, or 0 before format 16.
    pub clock_ms: u64,
    /// The hash of its command. Another write must not use the same id.
    pub command_hash: u128,
    /// The outcome, encoded.
    pub outcome: Box<[u8]>,
}

impl WriteRecord {
    /// The decoded outcome.
    pub fn outcome(&self) -> Outcome {
        let outcome = decode_outcome(&self.outcome);
        debug_assert!(outcome.is_ok(), "only valid outcomes are stored");
        outcome.unwrap_or(Outcome::Noop)
    }
}

/// The recent writes that have an id.
#[derive(Debug, Clone, Default)]
pub(super) struct DedupTable {
    namespaces: OrdMap<Owner, Namespace>,
    rankings: Rankings,
    len: usize,
    long_bytes: u64,
    /// Sum of the lengths of all ids and outcomes.
    content_bytes: u64,
    /// Wrapping sum of the hashes of all writes.
    digest_sum: u128,
}

/// The writes of one owner.
#[derive(Debug, Clone, Default)]
struct Namespace {
    by_id: OrdMap<WriteId, WriteRecord>,
    /// The ids by the index of their entry.
    ids: OrdMap<Index, WriteId>,
    /// The indexes of the writes that have a long outcome.
    long_outcomes: OrdSet<Index>,
    long_bytes: u64,
}

/// The owners that have writes, in the three orders that eviction needs.
#[derive(Debug, Clone, Default)]
struct Rankings {
    /// By the number of their records.
    record_count: OrdSet<(usize, Owner)>,
    /// By the bytes of their long outcomes.
    long_bytes: OrdSet<(u64, Owner)>,
    /// By the index of their oldest write.
    oldest_write: OrdSet<(Index, Owner)>,
}

impl Rankings {
    fn all_have_len(&self, len: usize) -> bool {
        self.record_count.len() == len
            && self.long_bytes.len() == len
            && self.oldest_write.len() == len
    }

    fn insert(&mut self, owner: Owner, writes: &Namespace) {
        if let Some((oldest, _)) = writes.ids.get_min() {
            self.record_count.insert((writes.ids.len(), owner));
            self.long_bytes.insert((writes.long_bytes, owner));
            self.oldest_write.insert((*oldest, owner));
        }
    }

    fn remove(&mut self, owner: Owner, writes: &Namespace) {
        if let Some((oldest, _)) = writes.ids.get_min() {
            self.record_count.remove(&(writes.ids.len(), owner));
            self.long_bytes.remove(&(writes.long_bytes, owner));
            self.oldest_write.remove(&(*oldest, owner));
        }
    }
}

impl DedupTable {
    pub(super) fn get(&self, owner: Owner, id: &WriteId) -> Option<&WriteRecord> {
        self.namespaces.get(&owner)?.by_id.get(id)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether writes may have been evicted. A table that is full stays full.
    pub(super) fn is_full(&self) -> bool {
        self.len >= DEDUP_WRITES_MAX
    }

    /// By owner, and then in the order in which they were applied.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Owner, &WriteId, &WriteRecord)> {
        self.namespaces.iter().flat_map(|(owner, writes)| {
            writes
                .ids
                .values()
                .filter_map(|id| Some((*owner, id, writes.by_id.get(id)?)))
        })
    }

    /// Sum of the lengths of all ids and outcomes.
    pub(super) fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    /// Estimated memory usage.
    pub(super) fn estimated_bytes(&self) -> u64 {
        (self.len as u64) * RECORD_OVERHEAD_BYTES + self.content_bytes
    }

    pub(super) fn digest_sum(&self) -> u128 {
        self.digest_sum
    }

    /// The outcome for a retry of a write; `None` if the write is new.
    pub(super) fn duplicate_outcome(
        &self,
        owner: Owner,
        id: &WriteId,
        command_hash: u128,
    ) -> Option<Outcome> {
        let record = self.get(owner, id)?;
        Some(match record.outcome() {
            Outcome::Cancelled => Outcome::Cancelled,
            _ if record.command_hash != command_hash => Outcome::WriteIdConflict,
            outcome => Outcome::Duplicate {
                position: record.position,
                outcome: Box::new(outcome),
            },
        })
    }

    /// Enforces the limits, and tells `clock` which writes are gone.
    pub(super) fn evict(&mut self, now_unix_ms: u64, clock: &mut WriteClock) {
        while self.len > DEDUP_WRITES_MAX
            && let Some((owner, index)) = self.next_to_evict(now_unix_ms)
            && let Some((_, record)) = self.remove(owner, index)
        {
            if self.namespaces.contains_key(&owner) {
                clock.note_eviction(owner, record.clock_ms);
            } else {
                clock.note_last_eviction(owner, record.clock_ms);
            }
        }
        while self.long_bytes > LONG_OUTCOMES_MAX_BYTES
            && let Some((owner, index)) = self.next_long_outcome_to_evict()
        {
            self.evict_details(owner, index);
        }
    }

    /// Evicts the long outcomes of the writes before the entry `end`. Short outcomes stay: they
    /// contain no value, except for the sum of a single `add`, which a retry needs.
    pub(super) fn evict_results_before(&mut self, end: Index) {
        for (owner, writes) in self.namespaces.clone() {
            for index in writes.long_outcomes.range(..end) {
                self.evict_details(owner, *index);
            }
        }
    }

    /// Evicts the long outcomes that `is_evicted` selects.
    pub(super) fn evict_results_if(&mut self, is_evicted: impl Fn(&Outcome) -> bool) {
        let long = self.iter().filter(|(_, _, record)| long_bytes(record) > 0);
        let evicted: Vec<_> = long
            .filter(|(_, _, record)| is_evicted(&record.outcome()))
            .map(|(owner, _, record)| (owner, record.position.index))
            .collect();
        for (owner, index) in evicted {
            self.evict_details(owner, index);
        }
    }

    /// The oldest write of all if it is no longer protected, or else the oldest write of the owner
    /// with the most records (WR3).
    fn next_to_evict(&self, now_unix_ms: u64) -> Option<(Owner, Index)> {
        if let Some(&(_, owner)) = self.rankings.oldest_write.get_min()
            && let Some(record) = self.oldest_record(owner)
            && now_unix_ms.saturating_sub(record.wall_unix_ms) >= PROTECTED_MS
        {
            return Some((owner, record.position.index));
        }
        let &(_, owner) = self.rankings.record_count.get_max()?;
        Some((owner, self.oldest_record(owner)?.position.index))
    }

    /// The oldest long outcome of the owner that has the most bytes of them.
    fn next_long_outcome_to_evict(&self) -> Option<(Owner, Index)> {
        let &(_, owner) = self.rankings.long_bytes.get_max()?;
        let index = self.namespaces.get(&owner)?.long_outcomes.get_min()?;
        Some((owner, *index))
    }

    fn oldest_record(&self, owner: Owner) -> Option<&WriteRecord> {
        let writes = self.namespaces.get(&owner)?;
        let (_, id) = writes.ids.get_min()?;
        writes.by_id.get(id)
    }

    /// Keeps only whether a transaction was applied, and which branch it took (WR2).
    fn evict_details(&mut self, owner: Owner, index: Index) {
        let Some((id, mut record)) = self.remove(owner, index) else {
            return;
        };
        let outcome = match record.outcome() {
            Outcome::Txn(TxnResult { succeeded, .. }) => Outcome::Txn(TxnResult {
                succeeded,
                results: vec![TxnOpResult::Evicted],
            }),
            _ => Outcome::TxnFailed(TxnError::Evicted),
        };
        record.outcome = encode_outcome(&outcome).into();
        debug_assert_eq!(long_bytes(&record), 0, "an evicted outcome is still long");
        self.insert(owner, id, record);
    }

    fn remove(&mut self, owner: Owner, index: Index) -> Option<(WriteId, WriteRecord)> {
        let (id, record) = self.update(owner, |writes| {
            let id = writes.ids.remove(&index)?;
            let record = writes.by_id.remove(&id)?;
            writes.long_outcomes.remove(&index);
            subtract(&mut writes.long_bytes, long_bytes(&record));
            Some((id, record))
        })?;
        debug_assert!(
            self.len > 0 && self.long_bytes >= long_bytes(&record),
            "the totals lack a write"
        );
        subtract(&mut self.len, 1);
        subtract(&mut self.long_bytes, long_bytes(&record));
        subtract(&mut self.content_bytes, record_bytes(&id, &record));
        self.digest_sum = self
            .digest_sum
            .wrapping_sub(record_digest(owner, &id, &record));
        Some((id, record))
    }

    /// Also used to load a snapshot. The owner must not have this id yet.
    pub(super) fn insert(&mut self, owner: Owner, id: WriteId, record: WriteRecord) {
        let index = record.position.index;
        let long_bytes = long_bytes(&record);
        self.len += 1;
        self.long_bytes += long_bytes;
        self.content_bytes += record_bytes(&id, &record);
        self.digest_sum = self
            .digest_sum
            .wrapping_add(record_digest(owner, &id, &record));
        self.update(owner, |writes| {
            writes.ids.insert(index, id.clone());
            let replaced = writes.by_id.insert(id, record);
            debug_assert!(
                replaced.is_none(),
                "WR1: an owner has two writes with one id"
            );
            if long_bytes > 0 {
                writes.long_outcomes.insert(index);
                writes.long_bytes += long_bytes;
            }
        });
    }

    /// Changes a namespace, and keeps its rankings current.
    fn update<T>(&mut self, owner: Owner, change: impl FnOnce(&mut Namespace) -> T) -> T {
        let writes = self.namespaces.entry(owner).or_default();
        self.rankings.remove(owner, writes);
        let result = change(writes);
        self.rankings.insert(owner, writes);
        if writes.ids.is_empty() {
            self.namespaces.remove(&owner);
        }
        debug_assert!(
            self.rankings.all_have_len(self.namespaces.len()),
            "each owner must be in each ranking once"
        );
        result
    }
}

/// The length of the outcome if it is long, or else 0.
fn long_bytes(record: &WriteRecord) -> u64 {
    if record.outcome.len() > SHORT_OUTCOME_BYTES {
        record.outcome.len() as u64
    } else {
        0
    }
}

fn record_bytes(id: &WriteId, record: &WriteRecord) -> u64 {
    (id.as_str().len() as u64) + record.outcome.len() as u64
}

pub(super) fn record_digest(owner: Owner, id: &WriteId, record: &WriteRecord) -> u128 {
    let Position { term, index } = record.position;
    let numbers = [owner.0, term.get(), index.get(), record.wall_unix_ms].map(u64::to_le_bytes);
    let hash = record.command_hash.to_le_bytes();
    let digest = xxh3_128(&[numbers.as_flattened(), &hash, id.as_str().as_bytes()].concat());
    // Added, so that a write of an older format keeps its digest.
    digest.wrapping_add(record.clock_ms.into())
}
