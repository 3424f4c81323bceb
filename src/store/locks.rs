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

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, Operand, Relation, Txn, TxnError, TxnOp,
};
use bitacora_state::command::{Command, Principal, Typing};
use bitacora_state::{ChangePage, KeyChange};
use bitacora_types::{Index, IndexEntry, Key, LeaseId, Value};
use tokio::time::{Instant, sleep, timeout};

use super::{Consistency, Store, StoreError, WriteOptions};

/// Time that is left at the end for the response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);
/// Pause before the queue is read again, if the changes of its keys are no longer in memory.
const COMPACTED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The queue is read again after this time. The owner may have taken its key out of its lease, and
/// then the end of the lease changes no key.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a client without a lease of its own stays in the queue after its node has died.
const WAITER_TTL: Duration = Duration::from_secs(10);
/// Maximum keys below the name of a lock. Other requests wait while the leader reads these keys.
const KEYS_MAX: usize = 10_000;

/// A request for a lock.
#[derive(Debug, Clone)]
pub struct LockRequest {
    /// The name of the lock.
    pub name: Key,
    /// What others see of the client.
    pub value: Value,
    /// The client's lease.
    pub lease: LeaseId,
    /// If the client has no lease of its own: the duration of the new lease.
    pub ttl_ms: Option<u64>,
    /// How many clients may have the lock at the same time.
    pub slots: usize,
    /// The client's token.
    pub principal: Option<Principal>,
}

impl LockRequest {
    /// Whether the client has brought a lease. Otherwise joining the queue grants one.
    const fn has_own_lease(&self) -> bool {
        self.ttl_ms.is_none()
    }

    /// The key of the client in the queue: `NAME/LEASE`.
    fn key(&self) -> Result<Key, StoreError> {
        let key = [
            self.name.as_bytes(),
            b"/",
            self.lease.to_string().as_bytes(),
        ]
        .concat();
        Key::new(key).map_err(|why| StoreError::Internal {
            reason: why.to_string(),
        })
    }
}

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
            // A key that was taken out of its lease by mistake counts until the lease ends.
            let lease = parse_lease_id(&keys, key).and_then(|lease| view.lease(lease));
            if lease.is_some_and(|lease| lease.granted <= entry.metadata().create_index) {
                lock_queue.push((key.clone(), entry.clone()));
            }
        }
        lock_queue.sort_by_key(create_index);
        Ok(lock_queue)
    }

    /// Puts a client at the end of the queue, unless it is there already. Call this on the leader,
    /// in a task of its own: if the request is cancelled, the lease must still get its short TTL.
    ///
    /// # Errors
    /// Those of [`Store::confirm_leadership`] and [`Store::write`].
    pub async fn join_lock_queue(
        &self,
        request: &LockRequest,
        options: WriteOptions,
    ) -> Result<(), StoreError> {
        let key = request.key()?;
        let lease = Some(request.lease);
        // A client that repeats its request is in the queue already, and needs no write.
        if request.has_own_lease() {
            self.confirm_leadership(options.deadline).await?;
            if self.get(&key, Consistency::Linearizable).value.is_some() {
                return Ok(());
            }
        }

        let is_new = Condition {
            keys: KeyRange::from(&key),
            relation: Relation::Equal,
            operand: Operand::Number(Field::Version, 0),
        };
        let grant = request.ttl_ms.map(|ttl_ms| TxnOp::Grant { lease, ttl_ms });
        let put = TxnOp::Put {
            key: key.clone(),
            value: request.value.clone(),
            typing: Typing::Exact,
            expiry: lease.into(),
        };
        let then = grant.into_iter().chain([put]).collect();
        let txn = Txn {
            conditions: vec![is_new],
            then,
            ..Txn::default()
        };
        self.write(&Command::Txn(txn), &options).await?;

        // A client that must wait gets the short TTL at once: if its node has died meanwhile,
        // nobody calls `wait_for_lock`. Errors are ignored here, because they must not hide that
        // the write has succeeded. `wait_for_lock` repeats these steps and reports them.
        if !request.has_own_lease()
            && let Ok(lock_queue) = self.lock_queue(request.name.as_bytes())
            && let Some(position) = queue_position(&lock_queue, &key)
            && position >= request.slots
        {
            let _ = self.keep_alive_at_most(request.principal.as_ref(), request.lease, WAITER_TTL);
        }
        Ok(())
    }

    /// Waits until a client in the queue holds the lock, and returns its key. Call this on the
    /// leader.
    ///
    /// Keeps the lease alive meanwhile. A lease that was granted for this request gets at most
    /// `WAITER_TTL` at a time, so that the client soon leaves the queue if its node dies. It gets
    /// its full TTL with the lock.
    ///
    /// # Errors
    /// [`StoreError::LockHeld`] if others had the lock when the queue was last read, and
    /// [`StoreError::NoSuchLease`] if the client is no longer in the queue. Also those of
    /// [`Store::confirm_leadership`], [`Store::lock_queue`] and [`Store::keep_alive`].
    pub async fn wait_for_lock(
        &self,
        request: &LockRequest,
        deadline: Instant,
    ) -> Result<(Key, IndexEntry), StoreError> {
        let own_key = request.key()?;
        let name = request.name.as_bytes();
        let lease = request.lease;
        let principal = request.principal.as_ref();
        loop {
            let leadership = self.leadership();
            if let Err(error) = self.confirm_leadership(deadline).await {
                return Err(self.explain_failed_barrier(request, &own_key, error));
            }

            let changes_from = self.next_index();
            let mut queue = self.lock_queue(name)?;
            let position =
                queue_position(&queue, &own_key).ok_or(StoreError::NoSuchLease(lease))?;
            if position < request.slots {
                self.keep_alive(principal, lease)?;
                return Ok(queue.swap_remove(position));
            }

            let ttl_max = if request.has_own_lease() {
                Duration::MAX
            } else {
                WAITER_TTL
            };
            let remaining = self
                .keep_alive_at_most(principal, lease, ttl_max)?
                .remaining;
            let to_leave = position.saturating_sub(request.slots).saturating_add(1);
            let own_index = create_index(&queue.swap_remove(position));
            let (holder, _) = queue.swap_remove(0);

            let now = Instant::now();
            if now + RESPONSE_MARGIN >= deadline {
                return Err(StoreError::LockHeld { holder });
            }
            let next_poll = (deadline - RESPONSE_MARGIN).min(now + POLL_INTERVAL);
            // All branches are cancel-safe. A new leader must learn that this client still waits.
            tokio::select! {
                () = self.wait_for_predecessors(name, own_index, to_leave, changes_from) => {}
                () = self.keep_waiter_alive(request, ttl_max, remaining) => {}
                _ = self.wait_for_leader_change(&leadership, next_poll) => {}
            }
        }
    }

    /// The error for a waiting client whose read barrier has failed with `error`. A leader that is
    /// only busy still knows who has the lock, and reports that instead of a timeout.
    fn explain_failed_barrier(
        &self,
        request: &LockRequest,
        own_key: &Key,
        error: StoreError,
    ) -> StoreError {
        let is_busy = matches!(error, StoreError::ReadTimeout { .. })
            && self.is_fresh(Some(self.leader_lease()));
        if !is_busy {
            return error;
        }
        let mut queue = match self.lock_queue(request.name.as_bytes()) {
            Ok(queue) => queue,
            Err(queue_error) => return queue_error,
        };
        if queue_position(&queue, own_key).is_some_and(|position| position >= request.slots) {
            let (holder, _) = queue.swap_remove(0);
            return StoreError::LockHeld { holder };
        }
        error
    }

    /// Waits until the key that was created at `own` is the first in the queue. False if the key is
    /// gone. Any node may wait that has applied `own`: keys before it never come back.
    ///
    /// # Errors
    /// As [`Store::lock_queue`].
    pub async fn wait_until_first_in_queue(
        &self,
        name: &[u8],
        own: Index,
    ) -> Result<bool, StoreError> {
        loop {
            let next = self.next_index();
            let position = self
                .lock_queue(name)?
                .iter()
                .position(|client| create_index(client) == own);
            match position {
                None => return Ok(false),
                Some(0) => return Ok(true),
                Some(predecessors) => {
                    let left = self.wait_for_predecessors(name, own, predecessors, next);
                    // After a timeout, the queue is read again too.
                    let _ = timeout(POLL_INTERVAL, left).await;
                }
            }
        }
    }

    /// Keeps the lease of a waiting client alive until that fails.
    async fn keep_waiter_alive(
        &self,
        request: &LockRequest,
        ttl_max: Duration,
        mut remaining: Duration,
    ) {
        let principal = request.principal.as_ref();
        let lease = request.lease;
        loop {
            sleep(remaining / 3).await;
            let Ok(kept) = self.keep_alive_at_most(principal, lease, ttl_max) else {
                return;
            };
            remaining = kept.remaining;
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

/// How many clients are in the queue before this key.
fn queue_position(lock_queue: &[(Key, IndexEntry)], own: &Key) -> Option<usize> {
    lock_queue.iter().position(|(key, _)| key == own)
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
