//! Locks: clients queue with keys under the name of the lock.
//!
//! The key of a client is `NAME/LEASE` and is attached to this lease, so a client that dies leaves
//! the queue. The clients with the oldest keys have the lock. etcd's clients do the same.
//!
//! # Invariants
//! - A client that has the lock keeps it until its key is gone: new keys are always younger.
//! - The index at which a key was created grows from one owner to the next. Other systems can
//!   refuse an index that is smaller than one they have already seen.

use std::time::Duration;

use bitacora_state::command::txn::{KeyRange, TxnError};
use bitacora_state::{ChangePage, KeyChange, StateView};
use bitacora_types::{Index, IndexEntry, Key, LeaseId};
use tokio::time::{sleep, timeout};

use super::{Store, StoreError};

/// Pause before the queue is read again, if the changes of its keys are no longer in memory.
const COMPACTED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The queue is read again after this time. The owner may have taken its key out of its lease, and
/// then the end of the lease changes no key.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum keys below the name of a lock. Other requests wait while a node reads these keys.
const KEYS_MAX: usize = 10_000;

impl Store {
    /// An id for a new lease.
    pub fn new_lease_id(&self) -> LeaseId {
        loop {
            // etcd's clients treat the id as a signed number, so the highest bit stays clear.
            if let Some(id) = LeaseId::new(self.inner.os.random.next_u64() >> 1) {
                return id;
            }
        }
    }

    /// The clients that have a lock or wait for it, the oldest first. Other keys below the name do
    /// not count.
    ///
    /// # Errors
    /// [`StoreError::TxnFailed`] if there are too many keys.
    pub fn lock_queue(&self, name: &[u8]) -> Result<Vec<(Key, IndexEntry)>, StoreError> {
        let keys = lock_key_range(name);
        let view = self.inner.consensus.raft.view();
        let mut lock_queue = Vec::new();
        for (scanned, (key, entry)) in view.range(&keys).enumerate() {
            if scanned >= KEYS_MAX {
                return Err(StoreError::TxnFailed(TxnError::TooManyKeys(KEYS_MAX)));
            }
            if is_client(&view, &keys, key, entry) {
                lock_queue.push((key.clone(), entry.clone()));
            }
        }
        lock_queue.sort_by_key(create_index);
        Ok(lock_queue)
    }

    /// Waits until the client whose `key` was created at `created` is among the first `slots` of
    /// the queue. False if it has left the queue. Any node may wait that has applied `created`:
    /// keys before it never come back.
    ///
    /// # Errors
    /// As [`Store::lock_queue`].
    pub async fn wait_for_turn(
        &self,
        name: &[u8],
        key: &Key,
        created: Index,
        slots: usize,
    ) -> Result<bool, StoreError> {
        let is_own =
            |client: &(Key, IndexEntry)| client.0 == *key && create_index(client) == created;
        loop {
            let next = self.next_index();
            let Some(position) = self.lock_queue(name)?.iter().position(is_own) else {
                return Ok(false);
            };
            if position < slots {
                return Ok(true);
            }
            let left = self.wait_for_predecessors(name, created, position - slots + 1, next);
            // After a timeout, the queue is read again too.
            let _ = timeout(POLL_INTERVAL, left).await;
        }
    }

    /// Waits until `to_leave` clients whose keys were created before the index `own` have left the
    /// queue, or until the client whose key was created at `own` has left it. Reads the changes
    /// from `next` on. May return earlier, so the caller must read the queue again.
    async fn wait_for_predecessors(
        &self,
        name: &[u8],
        own: Index,
        mut to_leave: usize,
        next: Index,
    ) {
        let keys = lock_key_range(name);
        let mut subscriber = self.subscribe(keys.clone(), next);
        while to_leave > 0 {
            subscriber.wait_until_ready().await;
            let Some((id, from)) = subscriber.take_ready() else {
                continue;
            };
            sleep(subscriber.read_interval(id)).await;
            let Ok(ChangePage {
                changes,
                large: None,
                next,
            }) = self.changes(from, &keys)
            else {
                // The changes cannot be read from memory, or one entry has too many for a page. So
                // the caller must read the queue again.
                sleep(COMPACTED_RETRY_DELAY).await;
                return;
            };
            for change in changes {
                match departed_client(&change) {
                    Some(at) if at == own => return,
                    Some(at) if at < own => to_leave = to_leave.saturating_sub(1),
                    _ => {}
                }
            }
            subscriber.resume(id, next);
        }
    }
}

/// Whether this key below the name of a lock belongs to a client in its queue. A key that was taken
/// out of its lease by mistake counts until the lease ends.
fn is_client(view: &StateView, lock_keys: &KeyRange, key: &Key, entry: &IndexEntry) -> bool {
    let lease = parse_lease_id(lock_keys, key).and_then(|lease| view.lease(lease));
    lease.is_some_and(|lease| lease.granted <= entry.metadata().create_index)
}

/// The index at which a client has joined the queue.
fn create_index((_, entry): &(Key, IndexEntry)) -> Index {
    entry.metadata().create_index
}

/// If the change has deleted a key, or has replaced it with a new one, the index at which the old
/// key was created.
fn departed_client(change: &KeyChange) -> Option<Index> {
    let created = change.before.as_ref()?.metadata().create_index;
    match &change.after {
        Some(after) if after.metadata().create_index == created => None,
        _ => Some(created),
    }
}

/// The keys of the clients in the queue of a lock: `NAME/…`.
pub fn lock_key_range(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// The id of a lease at the end of this key.
fn parse_lease_id(lock_key_range: &KeyRange, key: &Key) -> Option<LeaseId> {
    let id = key
        .as_bytes()
        .strip_prefix(lock_key_range.start.as_slice())?;
    let id = std::str::from_utf8(id).ok()?;
    // etcd's clients write the id as a signed number.
    let Some(negative) = id.strip_prefix('-') else {
        return id.parse().ok();
    };
    LeaseId::new(negative.parse::<LeaseId>().ok()?.get().wrapping_neg())
}
