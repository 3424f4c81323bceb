//! The leases and their keys. When a lease ends, its keys are removed in one entry.
//!
//! There is no clock here: the leader decides when a lease expires, and proposes a `Revoke`
//! (`store/leases.rs`).
//!
//! # Invariants
//! - KL1 Each key with a lease has one that exists.
//! - KL2 An implicit lease has exactly one key, and is removed with it. The entry that grants it
//!   attaches the key, and its id has the index of that entry, unless clients have taken all such ids.

use bitacora_types::{Index, Key, LeaseId, Rights};
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::changes::ChangeSource;
use crate::command::Expiry;
use crate::command::txn::{KeyRange, TxnError};
use crate::owner::Owner;

/// Maximum keys of a lease. They are removed in one entry, and other writes wait meanwhile.
const KEYS_MAX: u32 = 250_000;
/// The state can choose the ids of up to 2^12 new leases in one log entry.
const ID_SEQUENCE_BITS: u32 = 12;

/// A lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// How long it lasts without a keep-alive, in milliseconds.
    pub ttl_ms: u64,
    /// The index of the entry that granted it.
    pub granted: Index,
    /// `PUT …?ttl=` created it for a single key.
    pub is_implicit: bool,
    /// How many keys it has.
    pub key_count: u32,
    /// Who has granted it. While the lease has no keys, nobody else may use it.
    pub owner: Owner,
}

impl Lease {
    pub(super) fn new(source: ChangeSource, ttl_ms: u64) -> Self {
        let ChangeSource {
            index: granted,
            owner,
            ..
        } = source;
        Self {
            ttl_ms,
            granted,
            is_implicit: false,
            key_count: 0,
            owner,
        }
    }
}

/// All leases.
#[derive(Debug, Clone, Default)]
pub(super) struct Leases {
    pub(super) by_id: OrdMap<LeaseId, Lease>,
    /// In the order in which they were granted, so that a leader finds the new ones.
    pub(super) granted: OrdSet<(Index, LeaseId)>,
    keys: OrdSet<(LeaseId, Key)>,
    /// Wrapping sum of the hashes of all leases.
    digest_sum: u128,
}

impl Leases {
    pub(super) fn digest_sum(&self) -> u128 {
        self.digest_sum
    }

    /// An id that no lease has.
    pub(super) fn next_free_id(&self, at: Index) -> LeaseId {
        let mut candidate = self.next_sequential_id(at);
        // Clients may choose ids, and have taken those of this entry. The seed changes with each
        // lease, so they cannot take these in advance.
        let mut number = xxh3_64(&(self.digest_sum ^ u128::from(at.get())).to_le_bytes());
        loop {
            if let Some(id) = candidate.filter(|id| !self.by_id.contains_key(id)) {
                return id;
            }
            number = number.wrapping_add(2);
            candidate = LeaseId::new(number >> 1);
        }
    }

    fn next_sequential_id(&self, at: Index) -> Option<LeaseId> {
        let first = at.get().max(1) << ID_SEQUENCE_BITS;
        let end = LeaseId::new(first.checked_add(1 << ID_SEQUENCE_BITS)?)?;
        let first = LeaseId::new(first)?;
        let Some((last, _)) = self.by_id.range(first..end).next_back() else {
            return Some(first);
        };
        LeaseId::new(last.get().saturating_add(1)).filter(|next| *next < end)
    }

    /// Also used to load a snapshot, after the keys. False if the id is taken.
    pub(super) fn grant(&mut self, id: LeaseId, lease: Lease) -> bool {
        if self.by_id.contains_key(&id) {
            return false;
        }
        let keys = u32::try_from(self.lease_keys(id).count()).unwrap_or(u32::MAX);
        self.by_id.insert(
            id,
            Lease {
                key_count: keys,
                ..lease
            },
        );
        self.granted.insert((lease.granted, id));
        self.digest_sum = self.digest_sum.wrapping_add(lease_digest(id, lease));
        true
    }

    /// Whether KL1 and KL2 hold.
    pub(super) fn is_consistent(&self) -> bool {
        self.keys
            .iter()
            .all(|(lease, _)| self.by_id.contains_key(lease))
            && self
                .by_id
                .values()
                .all(|lease| !lease.is_implicit || lease.key_count == 1)
    }

    /// The lease that a put gives to its key. Grants an implicit one, which the caller must attach.
    pub(super) fn lease_for_put(
        &mut self,
        source: ChangeSource,
        key: &Key,
        expiry: Expiry,
    ) -> Result<Option<LeaseId>, TxnError> {
        match expiry {
            Expiry::Never => Ok(None),
            Expiry::WithLease(id) => self.check_attach(id, key).map(|()| Some(id)),
            Expiry::After { ttl_ms } => {
                let id = self.next_free_id(source.index);
                self.grant(
                    id,
                    Lease {
                        is_implicit: true,
                        ..Lease::new(source, ttl_ms)
                    },
                );
                Ok(Some(id))
            }
        }
    }

    /// Checks that a key can be attached to this lease.
    pub(super) fn check_attach(&self, id: LeaseId, key: &Key) -> Result<(), TxnError> {
        match self.by_id.get(&id) {
            Some(Lease {
                is_implicit: false, ..
            }) if self.keys.contains(&(id, key.clone())) => Ok(()),
            Some(Lease {
                is_implicit: false,
                key_count: ..KEYS_MAX,
                ..
            }) => Ok(()),
            Some(Lease {
                is_implicit: false, ..
            }) => Err(TxnError::LeaseFull(id)),
            Some(_) | None => Err(TxnError::NoSuchLease(id)),
        }
    }

    /// Removes a lease that has no keys.
    pub(super) fn remove(&mut self, id: LeaseId) {
        if let Some(lease) = self.by_id.remove(&id) {
            self.granted.remove(&(lease.granted, id));
            self.digest_sum = self.digest_sum.wrapping_sub(lease_digest(id, lease));
        }
    }

    /// Records that a key has lost one lease and got another one.
    pub(super) fn move_key(&mut self, key: &Key, from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            self.keys.remove(&(from, key.clone()));
            let lease = self.by_id.get_mut(&from);
            let should_remove = lease.is_some_and(|lease| {
                lease.key_count = lease.key_count.saturating_sub(1);
                lease.is_implicit
            });
            if should_remove {
                self.remove(from);
            }
        }
        if let Some(to) = to {
            self.keys.insert((to, key.clone()));
            if let Some(lease) = self.by_id.get_mut(&to) {
                lease.key_count = lease.key_count.saturating_add(1);
            }
        }
    }

    /// Whether `rights` allow to write all keys of a lease. Takes one lookup for each prefix in
    /// `rights`, however many keys there are.
    pub(super) fn may_write_all_keys(&self, lease: LeaseId, rights: &Rights) -> bool {
        let mut next = self.lease_keys(lease).next();
        while let Some(key) = next {
            let prefixes = rights
                .write
                .iter()
                .filter(|prefix| key.as_bytes().starts_with(prefix));
            let Some(prefix) = prefixes.min_by_key(|prefix| prefix.len()) else {
                return false;
            };
            // The end of a prefix is not longer than the prefix, so it is a valid key.
            let end = KeyRange::prefix(prefix.to_vec())
                .end
                .and_then(|end| Key::new(end).ok());
            let after = end.and_then(|end| self.keys.range((lease, end)..).next());
            next = after
                .filter(|(other, _)| *other == lease)
                .map(|(_, key)| key);
        }
        true
    }

    pub(super) fn lease_keys(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        // A key has at least one byte, so no pair is smaller than this one.
        let smallest = Key::new([0]).ok().map(|key| (lease, key));
        let range = smallest
            .into_iter()
            .flat_map(|first| self.keys.range(first..));
        range
            .take_while(move |(other, _)| *other == lease)
            .map(|(_, key)| key)
    }
}

/// The entry that has granted a lease, if the state has chosen its id.
pub(super) const fn granting_index(id: LeaseId) -> Index {
    Index::new(id.get() >> ID_SEQUENCE_BITS)
}

pub(super) fn lease_digest(
    id: LeaseId,
    Lease {
        ttl_ms,
        granted,
        is_implicit,
        owner,
        ..
    }: Lease,
) -> u128 {
    let numbers = [
        id.get(),
        ttl_ms,
        granted.get(),
        u64::from(is_implicit),
        owner.0,
    ];
    xxh3_128(numbers.map(u64::to_le_bytes).as_flattened())
}
