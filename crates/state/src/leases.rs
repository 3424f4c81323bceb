//! The leases and their keys. When a lease ends, its keys are removed in one entry.
//!
//! There is no clock here: the leader decides when a lease expires, and proposes a `Revoke`
//! (`store/leases.rs`).
//!
//! # Invariants
//! - KL1 Each key with a lease has one that exists.
//! - KL2 An implicit lease has exactly one key, and is removed with it. The entry that grants it
//!   attaches the key, and its id has the index of that entry, unless clients have taken all such
//!   ids.

use bitacora_types::{Index, Key, LeaseId, Rights, narrow, subtract};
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
        Self {
            ttl_ms,
            granted: source.index,
            is_implicit: false,
            key_count: 0,
            owner: source.owner,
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

    /// Chooses an id that no lease has, for a lease that the entry `at` grants.
    pub(super) fn next_free_id(&self, at: Index) -> LeaseId {
        let mut candidate = self.next_sequential_id(at);
        // Clients may choose ids, so they can take the sequential ids of this entry. Then the
        // candidates come from a hash. Its input changes with each lease, so clients cannot take
        // these ids in advance.
        let mut number = xxh3_64(&(self.digest_sum ^ u128::from(at.get())).to_le_bytes());
        loop {
            if let Some(id) = candidate
                && !self.by_id.contains_key(&id)
            {
                return id;
            }
            number = number.wrapping_add(2);
            candidate = LeaseId::new(number >> 1);
        }
    }

    /// The id after the highest one in use among those of the entry `at`, if there is one.
    fn next_sequential_id(&self, at: Index) -> Option<LeaseId> {
        let first = at.get().max(1) << ID_SEQUENCE_BITS;
        let end = LeaseId::new(first.checked_add(1 << ID_SEQUENCE_BITS)?)?;
        let first = LeaseId::new(first)?;
        let Some((last, _)) = self.by_id.range(first..end).next_back() else {
            return Some(first);
        };
        LeaseId::new(last.get().saturating_add(1)).filter(|next| *next < end)
    }

    /// Adds a lease, or returns false if the id is taken. It counts the keys that already have this
    /// id, because a snapshot is loaded with the keys first.
    pub(super) fn grant(&mut self, id: LeaseId, lease: Lease) -> bool {
        if self.by_id.contains_key(&id) {
            return false;
        }
        let key_count = narrow(self.lease_keys(id).count());
        self.by_id.insert(id, Lease { key_count, ..lease });
        self.granted.insert((lease.granted, id));
        self.digest_sum = self.digest_sum.wrapping_add(lease_digest(id, lease));
        true
    }

    /// Whether KL1 and KL2 hold.
    pub(super) fn is_consistent(&self) -> bool {
        let exists = |id| self.by_id.contains_key(id);
        let has_valid_count = |lease: &Lease| !lease.is_implicit || lease.key_count == 1;
        self.keys.iter().all(|(id, _)| exists(id)) && self.by_id.values().all(has_valid_count)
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
            Expiry::WithLease(id) => {
                self.check_attach(id, key)?;
                Ok(Some(id))
            }
            Expiry::After { ttl_ms } => {
                let id = self.next_free_id(source.index);
                let lease = Lease {
                    is_implicit: true,
                    ..Lease::new(source, ttl_ms)
                };
                let is_new = self.grant(id, lease);
                debug_assert!(is_new, "the id {id} was not free");
                Ok(Some(id))
            }
        }
    }

    /// Checks that a key can be attached to this lease.
    pub(super) fn check_attach(&self, id: LeaseId, key: &Key) -> Result<(), TxnError> {
        // An implicit lease belongs to its only key, so clients cannot name it.
        let Some(lease) = self.by_id.get(&id).filter(|lease| !lease.is_implicit) else {
            return Err(TxnError::NoSuchLease(id));
        };
        if lease.key_count >= KEYS_MAX && !self.keys.contains(&(id, key.clone())) {
            return Err(TxnError::LeaseFull(id));
        }
        Ok(())
    }

    /// Removes a lease that has no keys.
    pub(super) fn remove(&mut self, id: LeaseId) {
        if let Some(lease) = self.by_id.remove(&id) {
            debug_assert_eq!(lease.key_count, 0, "KL1: lease {id} ends before its keys");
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
            self.detach(from, key);
        }
        if let Some(to) = to {
            self.attach(to, key);
        }
    }

    /// Adds a key to a lease. While a snapshot is loaded, the lease does not exist yet.
    fn attach(&mut self, id: LeaseId, key: &Key) {
        let replaced = self.keys.insert((id, key.clone()));
        debug_assert!(replaced.is_none(), "lease {id} already has the key");
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.key_count = lease.key_count.saturating_add(1);
            debug_assert!(
                !lease.is_implicit || lease.key_count == 1,
                "KL2: the implicit lease {id} gets a second key"
            );
        }
    }

    /// Takes a key from its lease. An implicit lease ends with that (KL2).
    fn detach(&mut self, id: LeaseId, key: &Key) {
        let removed = self.keys.remove(&(id, key.clone()));
        debug_assert!(removed.is_some(), "lease {id} does not have the key");
        debug_assert!(self.by_id.contains_key(&id), "KL1: there is no lease {id}");
        let Some(lease) = self.by_id.get_mut(&id) else {
            return;
        };
        subtract(&mut lease.key_count, 1);
        if lease.is_implicit {
            self.remove(id);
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
            next = self.first_key_after_prefix(lease, prefix);
        }
        true
    }

    /// The first key of a lease that is greater than all keys with this prefix.
    fn first_key_after_prefix(&self, lease: LeaseId, prefix: &[u8]) -> Option<&Key> {
        let end = KeyRange::prefix(prefix.to_vec()).end?;
        // The end of a prefix is not longer than the prefix, so it is a valid key.
        let end = Key::new(end).ok()?;
        let (other, key) = self.keys.range((lease, end)..).next()?;
        (*other == lease).then_some(key)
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

pub(super) fn lease_digest(id: LeaseId, lease: Lease) -> u128 {
    let numbers = [
        id.get(),
        lease.ttl_ms,
        lease.granted.get(),
        u64::from(lease.is_implicit),
        lease.owner.0,
    ];
    xxh3_128(numbers.map(u64::to_le_bytes).as_flattened())
}
