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
pub const WRITES_MAX: usize = 100_000;
/// Maximum bytes of their ids and outcomes. Then the oldest results of transactions are evicted.
const WRITES_MAX_BYTES: u64 = 64 << 20;
/// Only transactions have longer outcomes: they return values, or name a key. Even the largest
/// number of shorter ones stays below the limit.
const SHORT_BYTES: usize = 32;

/// A write that was applied, or cancelled before it arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownWrite {
    /// Its entry.
    pub position: Position,
    /// The hash of its command. Another write must not use the same id.
    pub command_hash: u128,
    /// The outcome, encoded.
    pub outcome: Box<[u8]>,
}

impl KnownWrite {
    /// The decoded outcome.
    pub fn outcome(&self) -> Outcome {
        // Only valid outcomes are stored.
        decode_outcome(&self.outcome).unwrap_or(Outcome::Nothing)
    }
}

/// The recent writes that have an id.
#[derive(Debug, Clone, Default)]
pub(super) struct Writes {
    by_id: OrdMap<WriteId, KnownWrite>,
    /// The oldest one is first.
    ids: OrdMap<Index, WriteId>,
    /// Those with a long outcome.
    long: OrdSet<Index>,
    /// Sum of the lengths of all ids and outcomes.
    bytes: u64,
    /// Wrapping sum of the hashes of all writes.
    digests: u128,
}

impl Writes {
    pub(super) fn get(&self, id: &WriteId) -> Option<&KnownWrite> {
        self.by_id.get(id)
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// In the order in which they were applied.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&WriteId, &KnownWrite)> {
        self.ids.values().filter_map(|id| Some((id, self.by_id.get(id)?)))
    }

    /// Sum of the lengths of all ids and outcomes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn digests(&self) -> u128 {
        self.digests
    }

    /// The outcome for a retry of a write; `None` if the write is new.
    pub(super) fn repeated(&self, id: &WriteId, command_hash: u128) -> Option<Outcome> {
        let known = self.get(id)?;
        Some(match known.outcome() {
            Outcome::Cancelled => Outcome::Cancelled,
            _ if known.command_hash != command_hash => Outcome::OtherWrite,
            outcome => Outcome::Repeated { position: known.position, outcome: Box::new(outcome) },
        })
    }

    /// Records a write, and evicts old ones if there are too many.
    pub(super) fn add(
        &mut self,
        id: &WriteId,
        position: Position,
        command_hash: u128,
        outcome: &Outcome,
    ) {
        let outcome = encode_outcome(outcome).into();
        self.insert(id.clone(), KnownWrite { position, command_hash, outcome });
        while self.len() > WRITES_MAX
            && let Some((oldest, _)) = self.ids.get_min().cloned()
        {
            self.remove(oldest);
        }
        while self.bytes > WRITES_MAX_BYTES
            && let Some(oldest) = self.long.get_min().copied()
        {
            self.shorten(oldest);
        }
    }

    /// Evicts the results of a transaction. If it changed nothing, evicts its whole record.
    fn shorten(&mut self, index: Index) {
        let Some((id, known)) = self.remove(index) else { return };
        if let Outcome::Txn(TxnResult { succeeded, .. }) = known.outcome() {
            let done = TxnResult { succeeded, results: vec![TxnOpResult::Forgotten] };
            let outcome = encode_outcome(&Outcome::Txn(done)).into();
            self.insert(id, KnownWrite { outcome, ..known });
        }
    }

    fn remove(&mut self, index: Index) -> Option<(WriteId, KnownWrite)> {
        let id = self.ids.remove(&index)?;
        self.long.remove(&index);
        let known = self.by_id.remove(&id)?;
        self.bytes = self.bytes.saturating_sub(bytes_of(&id, &known));
        self.digests = self.digests.wrapping_sub(digest_of(&id, &known));
        Some((id, known))
    }

    /// Also used to load a snapshot.
    pub(super) fn insert(&mut self, id: WriteId, known: KnownWrite) {
        self.bytes = self.bytes.saturating_add(bytes_of(&id, &known));
        self.digests = self.digests.wrapping_add(digest_of(&id, &known));
        self.ids.insert(known.position.index, id.clone());
        if known.outcome.len() > SHORT_BYTES {
            self.long.insert(known.position.index);
        }
        self.by_id.insert(id, known);
    }
}

fn bytes_of(id: &WriteId, known: &KnownWrite) -> u64 {
    (id.as_str().len() as u64).saturating_add(known.outcome.len() as u64)
}

fn digest_of(id: &WriteId, known: &KnownWrite) -> u128 {
    let Position { term, index } = known.position;
    let numbers = [term.get(), index.get()].map(u64::to_le_bytes);
    let hash = known.command_hash.to_le_bytes();
    xxh3_128(&[numbers.as_flattened(), &hash, id.as_str().as_bytes()].concat())
}

impl StateView {
    /// The write with this id, if it was applied or cancelled and is not evicted.
    pub fn write(&self, id: &WriteId) -> Option<&KnownWrite> {
        self.writes.get(id)
    }

    pub(super) fn remember(&mut self, id: &WriteId, command_hash: u128, outcome: &Outcome) {
        let Some(position) = self.applied() else { return };
        if self.write(id).is_none() {
            self.writes.add(id, position, command_hash, outcome);
        }
    }
}
