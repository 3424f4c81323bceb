//! Says how far back the table of write ids is complete (`docs/adr/0055-the-age-of-a-write.md`).
//!
//! Wall clocks differ and jump, so the state has a clock of its own. It adds up how long each
//! leader has led, by the monotonic clock of that leader.
//!
//! # Invariants
//! - WR4 Between two writes, the clock advances by at most the time that has really passed. So an
//!   evicted write never seems older than it is.

use bitacora_types::Term;
use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_128;

use crate::command::Timing;
use crate::owner::Owner;

/// The clock, and its times of the newest evicted writes.
#[derive(Debug, Clone, Default)]
pub(super) struct WriteClock {
    /// The last term that has advanced the clock.
    term: Term,
    /// The time at which that term has begun.
    term_start_ms: u64,
    now_ms: u64,
    /// Of the owners that still have writes.
    evicted_ms: OrdMap<Owner, u64>,
    /// Holds for all owners, because those without writes cannot be kept for ever.
    common_evicted_ms: u64,
    /// Wrapping sum of the digests of `evicted_ms`.
    digest_sum: u128,
}

impl WriteClock {
    pub(super) const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time of a timing. All entries of earlier terms must have been applied.
    fn time_ms(&self, timing: Timing) -> u64 {
        self.start_ms(timing.term).saturating_add(timing.term_ms)
    }

    fn start_ms(&self, term: Term) -> u64 {
        if term == self.term {
            self.term_start_ms
        } else {
            self.now_ms
        }
    }

    /// Advances to the timing of an entry, which must be from the term of that entry.
    pub(super) fn advance(&mut self, timing: Timing) {
        self.term_start_ms = self.start_ms(timing.term);
        self.term = timing.term;
        self.now_ms = self.now_ms.max(self.time_ms(timing));
    }

    /// How long before `timing`, or before the last write, the owner's evicted writes end.
    pub(super) fn since_eviction_ms(&self, owner: Owner, timing: Option<Timing>) -> u64 {
        let now_ms = timing.map_or(self.now_ms, |timing| self.time_ms(timing));
        let own_ms = self.evicted_ms.get(&owner).copied().unwrap_or_default();
        now_ms.saturating_sub(own_ms.max(self.common_evicted_ms))
    }

    /// Notes that the oldest write of an owner is evicted. Also used to load a snapshot.
    pub(super) fn note_eviction(&mut self, owner: Owner, clock_ms: u64) {
        self.remove(owner);
        // The writes of older formats have no time, and their snapshots have no place for one.
        if clock_ms > 0 {
            self.evicted_ms.insert(owner, clock_ms);
            self.digest_sum = self
                .digest_sum
                .wrapping_add(eviction_digest(owner, clock_ms));
        }
    }

    /// Notes that the only write of an owner is evicted.
    pub(super) fn note_last_eviction(&mut self, owner: Owner, clock_ms: u64) {
        self.remove(owner);
        self.common_evicted_ms = self.common_evicted_ms.max(clock_ms);
    }

    fn remove(&mut self, owner: Owner) {
        if let Some(clock_ms) = self.evicted_ms.remove(&owner) {
            self.digest_sum = self
                .digest_sum
                .wrapping_sub(eviction_digest(owner, clock_ms));
        }
    }

    /// A restored cluster counts its terms anew.
    pub(super) fn note_restore(&mut self) {
        self.term_start_ms = self.now_ms;
        self.term = Term::default();
    }

    /// All but [`Self::evictions`], as in a snapshot.
    pub(super) const fn numbers(&self) -> [u64; 4] {
        [
            self.term.get(),
            self.term_start_ms,
            self.now_ms,
            self.common_evicted_ms,
        ]
    }

    pub(super) fn from_numbers([term, term_start_ms, now_ms, common_evicted_ms]: [u64; 4]) -> Self {
        Self {
            term: Term::new(term),
            term_start_ms,
            now_ms,
            common_evicted_ms,
            ..Self::default()
        }
    }

    pub(super) const fn evictions(&self) -> &OrdMap<Owner, u64> {
        &self.evicted_ms
    }

    /// Its part of the state hash.
    pub(super) fn digest(&self) -> u128 {
        let numbers = self.numbers().map(u64::to_le_bytes);
        xxh3_128(numbers.as_flattened()).wrapping_add(self.digest_sum)
    }
}

fn eviction_digest(owner: Owner, clock_ms: u64) -> u128 {
    xxh3_128([owner.0, clock_ms].map(u64::to_le_bytes).as_flattened())
}
