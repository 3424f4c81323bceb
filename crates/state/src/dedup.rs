//! Deduplicates retried writes: stores their ids and outcomes.
//!
//! A client that gets no response retries its write with the same id. The write is applied once,
//! and each retry gets the outcome of the first attempt.
//!
//! # Invariants
//! - WR1 Each id has at most one write. The limits depend only on the entries before, so all nodes
//!   remember the same writes.
//! - WR2 The record of an applied write is evicted only by newer writes with an id, never because
//!   of the size of their results.

use bitacora_types::{Index, Position, WriteId};
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_128;

use super::kv::StateView;
use crate::command::txn::{TxnOpResult, TxnResult};
use crate::command::{Outcome, decode_outcome, encode_outcome};

/// Maximum number of recorded writes. Beyond it, the oldest one is evicted.
pub const DEDUP_WRITES_MAX: usize = 100_000;
/// Maximum bytes of their ids and outcomes. Then the oldest results of transactions are evicted.
const DEDUP_MAX_BYTES: u64 = 64 << 20;
/// Only transactions have longer outcomes: they return values, or name a key. Even the largest
/// number of shorter ones stays below the limit.
const SHORT_OUTCOME_BYTES: usize = 32;

/// A write that was applied, or cancelled before it arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRecord {
    /// Its entry.
    pub position: Position,
    /// The hash of its command. Another write must not use the same id.
    pub command_hash: u128,
    /// The outcome, encoded.
    pub outcome: Box<[u8]>,
}

impl WriteRecord {
    /// The decoded outcome.
    pub fn outcome(&self) -> Outcome {
        // Only valid outcomes are stored.
        decode_outcome(&self.outcome).unwrap_or(Outcome::Noop)
    }
}

/// The recent writes that have an id.
#[derive(Debug, Clone, Default)]
pub(super) struct DedupTable {
    by_id: OrdMap<WriteId, WriteRecord>,
    /// The oldest one is first.
    ids: OrdMap<Index, WriteId>,
    /// Those with a long outcome.
    long_outcomes: OrdSet<Index>,
    /// Sum of the lengths of all ids and outcomes.
    content_bytes: u64,
    /// Wrapping sum of the hashes of all writes.
    digest_sum: u128,
}

impl DedupTable {
    pub(super) fn get(&self, id: &WriteId) -> Option<&WriteRecord> {
        self.by_id.get(id)
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// In the order in which they were applied.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&WriteId, &WriteRecord)> {
        self.ids.values().filter_map(|id| Some((id, self.by_id.get(id)?)))
    }

    /// Sum of the lengths of all ids and outcomes.
    pub(super) fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    pub(super) fn digest_sum(&self) -> u128 {
        self.digest_sum
    }

    /// The outcome for a retry of a write; `None` if the write is new.
    pub(super) fn duplicate_outcome(&self, id: &WriteId, command_hash: u128) -> Option<Outcome> {
        let record = self.get(id)?;
        Some(match record.outcome() {
            Outcome::Cancelled => Outcome::Cancelled,
            _ if record.command_hash != command_hash => Outcome::WriteIdConflict,
            outcome => Outcome::Duplicate { position: record.position, outcome: Box::new(outcome) },
        })
    }

    /// Records a write, and evicts old ones if there are too many.
    pub(super) fn insert_and_evict(
        &mut self,
        id: &WriteId,
        position: Position,
        command_hash: u128,
        outcome: &Outcome,
    ) {
        let outcome = encode_outcome(outcome).into();
        self.insert(id.clone(), WriteRecord { position, command_hash, outcome });
        while self.len() > DEDUP_WRITES_MAX
            && let Some((oldest, _)) = self.ids.get_min().cloned()
        {
            self.remove(oldest);
        }
        while self.content_bytes > DEDUP_MAX_BYTES
            && let Some(oldest) = self.long_outcomes.get_min().copied()
        {
            self.evict_results(oldest);
        }
    }

    /// Evicts the results of a transaction. If it changed nothing, evicts its whole record.
    fn evict_results(&mut self, index: Index) {
        let Some((id, record)) = self.remove(index) else { return };
        if let Outcome::Txn(TxnResult { succeeded, .. }) = record.outcome() {
            let result = TxnResult { succeeded, results: vec![TxnOpResult::Evicted] };
            let outcome = encode_outcome(&Outcome::Txn(result)).into();
            self.insert(id, WriteRecord { outcome, ..record });
        }
    }

    fn remove(&mut self, index: Index) -> Option<(WriteId, WriteRecord)> {
        let id = self.ids.remove(&index)?;
        self.long_outcomes.remove(&index);
        let record = self.by_id.remove(&id)?;
        self.content_bytes = self.content_bytes.saturating_sub(record_bytes(&id, &record));
        self.digest_sum = self.digest_sum.wrapping_sub(record_digest(&id, &record));
        Some((id, record))
    }

    /// Also used to load a snapshot.
    pub(super) fn insert(&mut self, id: WriteId, record: WriteRecord) {
        self.content_bytes = self.content_bytes.saturating_add(record_bytes(&id, &record));
        self.digest_sum = self.digest_sum.wrapping_add(record_digest(&id, &record));
        self.ids.insert(record.position.index, id.clone());
        if record.outcome.len() > SHORT_OUTCOME_BYTES {
            self.long_outcomes.insert(record.position.index);
        }
        self.by_id.insert(id, record);
    }
}

fn record_bytes(id: &WriteId, record: &WriteRecord) -> u64 {
    (id.as_str().len() as u64).saturating_add(record.outcome.len() as u64)
}

fn record_digest(id: &WriteId, record: &WriteRecord) -> u128 {
    let Position { term, index } = record.position;
    let numbers = [term.get(), index.get()].map(u64::to_le_bytes);
    let hash = record.command_hash.to_le_bytes();
    xxh3_128(&[numbers.as_flattened(), &hash, id.as_str().as_bytes()].concat())
}

impl StateView {
    /// The write with this id, if it was applied or cancelled and is not evicted.
    pub fn find_write(&self, id: &WriteId) -> Option<&WriteRecord> {
        self.writes.get(id)
    }

    pub(super) fn record_write(&mut self, id: &WriteId, command_hash: u128, outcome: &Outcome) {
        let Some(position) = self.applied() else { return };
        if self.find_write(id).is_none() {
            self.writes.insert_and_evict(id, position, command_hash, outcome);
        }
    }
}
