//! Records which connection holds how much memory and how many sockets, and decides who gives way.
//!
//! # Invariants
//! - The totals are the sums of all accounts that are not evicted. An evicted account no longer
//!   counts, because its connection ends at the next poll.
//! - A tenant is evicted by another one only if it holds clearly more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{Capacity, Class, Resource, Tenant};

/// What anonymous clients hold is multiplied by this weight, which makes their fair share smaller.
const ANONYMOUS_WEIGHT: u64 = 16;
/// Streams leave at most this fraction of the memory free. It is half the difference between the
/// limits of regular and of long-lived requests.
const HEADROOM_DIVISOR: u64 = 16;
/// A tenant counts as active for one or two of these windows after a request.
const ACTIVITY_WINDOW: Duration = Duration::from_secs(1);

/// A resource that is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pool {
    Memory,
    Sockets,
}

impl From<Pool> for Resource {
    fn from(pool: Pool) -> Self {
        match pool {
            Pool::Memory => Self::Memory,
            Pool::Sockets => Self::Sockets,
        }
    }
}

/// An amount in each pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Amounts {
    memory: u64,
    sockets: u64,
}

impl Amounts {
    const fn get(self, pool: Pool) -> u64 {
        match pool {
            Pool::Memory => self.memory,
            Pool::Sockets => self.sockets,
        }
    }

    const fn of(pool: Pool, amount: u64) -> Self {
        match pool {
            Pool::Memory => Self {
                memory: amount,
                sockets: 0,
            },
            Pool::Sockets => Self {
                memory: 0,
                sockets: amount,
            },
        }
    }

    fn add(&mut self, other: Self) {
        self.memory = self.memory.saturating_add(other.memory);
        self.sockets = self.sockets.saturating_add(other.sockets);
    }

    fn subtract(&mut self, other: Self) {
        self.memory = self.memory.saturating_sub(other.memory);
        self.sockets = self.sockets.saturating_sub(other.sockets);
    }

    /// Updates a sum, one of whose terms has changed from `before` to `after`.
    fn replace(&mut self, before: Self, after: Self) {
        self.subtract(before);
        self.add(after);
    }
}

/// The state of an account.
pub(crate) struct Entry {
    pub(crate) tenant: Tenant,
    held: Amounts,
    /// Requests in progress.
    requests: u32,
    /// The value of [`Ledger::clock`] when the last request ended.
    idle_since: u64,
    pub(crate) is_evicted: bool,
    on_evicted: Arc<Notify>,
}

impl Entry {
    pub(crate) const fn held(&self, pool: Pool) -> u64 {
        self.held.get(pool)
    }

    fn standing(&self) -> Standing {
        let holds_any = self.held != Amounts::default();
        Standing {
            held: self.held,
            idle_since: (holds_any && self.requests == 0).then_some(self.idle_since),
            size: holds_any.then(|| Reverse(self.held.memory.max(1).ilog2())),
        }
    }
}

/// What an account contributes to the [`Holdings`] of its tenant.
#[derive(Clone, Copy, Default)]
struct Standing {
    held: Amounts,
    /// `None` if the account is busy, or holds nothing.
    idle_since: Option<u64>,
    /// The logarithm of its memory, which changes less often than the memory. `None` if the account
    /// holds nothing.
    size: Option<Reverse<u32>>,
}

/// The accounts of a tenant that hold something, in the orders of their eviction.
#[derive(Default)]
struct Holdings {
    held: Amounts,
    /// The idle accounts, with the one that has been idle longest first.
    idle: Ranking<u64>,
    /// All accounts, with the largest one first.
    by_size: Ranking<Reverse<u32>>,
}

impl Holdings {
    fn replace(&mut self, id: u64, before: Standing, after: Standing) {
        self.held.replace(before.held, after.held);
        self.idle.update(id, before.idle_since, after.idle_since);
        self.by_size.update(id, before.size, after.size);
    }
}

/// The ids of accounts, ordered by a rank and then by id.
#[derive(Default)]
struct Ranking<R>(BTreeSet<(R, u64)>);

impl<R: Ord + Copy> Ranking<R> {
    /// Changes the rank of an account. An account without a rank is not in the ranking.
    fn update(&mut self, id: u64, before: Option<R>, after: Option<R>) {
        if before == after {
            return;
        }
        if let Some(rank) = before {
            self.0.remove(&(rank, id));
        }
        if let Some(rank) = after {
            self.0.insert((rank, id));
        }
    }

    fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|(_, id)| *id)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What must be evicted to make room for a request.
struct Eviction {
    /// The tenant that loses connections.
    victim: Tenant,
    /// How much these connections must hold together.
    needed: u64,
    evictable: Evictable,
}

/// Which accounts of a tenant may be evicted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evictable {
    All,
    /// Only those without a request in progress.
    Idle,
}

/// An account that may be evicted, and what that would free.
struct Candidate {
    id: u64,
    held: u64,
}

/// The tenants that have recently sent a request, in windows of [`ACTIVITY_WINDOW`].
struct Activity {
    /// The tenants with a request in the current window.
    tenants: BTreeSet<Tenant>,
    window_start: Instant,
    /// The number of tenants in the previous window.
    previous_count: usize,
}

impl Activity {
    /// Starts a new window if the current one has ended.
    fn rotate(&mut self) {
        let elapsed = self.window_start.elapsed();
        if elapsed < ACTIVITY_WINDOW {
            return;
        }
        self.previous_count = if elapsed < 2 * ACTIVITY_WINDOW {
            self.tenants.len()
        } else {
            0
        };
        self.window_start += elapsed;
        self.tenants.clear();
    }
}

/// The outcome of [`Ledger::make_room`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Room {
    Available,
    /// Connections of this tenant were evicted.
    Evicted(Tenant),
    Unavailable,
}

pub(crate) struct Ledger {
    capacity: Amounts,
    /// The memory of all permits that were not checked against a limit.
    pub(crate) overdrawn_bytes: u64,
    total: Amounts,
    tenants: BTreeMap<Tenant, Holdings>,
    accounts: BTreeMap<u64, Entry>,
    /// A logical clock, which also numbers the accounts.
    clock: u64,
    activity: Activity,
}

impl Ledger {
    pub(crate) fn new(capacity: Capacity) -> Self {
        Self {
            capacity: Amounts {
                memory: capacity.memory_bytes,
                sockets: capacity.sockets,
            },
            overdrawn_bytes: 0,
            total: Amounts::default(),
            tenants: BTreeMap::new(),
            accounts: BTreeMap::new(),
            clock: 0,
            activity: Activity {
                tenants: BTreeSet::new(),
                window_start: Instant::now(),
                previous_count: 0,
            },
        }
    }

    pub(crate) const fn used(&self, pool: Pool) -> u64 {
        self.total.get(pool)
    }

    pub(crate) const fn limit(&self, pool: Pool, class: Class) -> u64 {
        class.limit(self.capacity.get(pool))
    }

    pub(crate) fn entry(&self, id: u64) -> Option<&Entry> {
        self.accounts.get(&id)
    }

    /// Adds an account that holds nothing, and returns its id.
    pub(crate) fn open(&mut self, tenant: Tenant, on_evicted: Arc<Notify>) -> u64 {
        self.clock += 1;
        let entry = Entry {
            tenant,
            held: Amounts::default(),
            requests: 0,
            idle_since: self.clock,
            is_evicted: false,
            on_evicted,
        };
        self.accounts.insert(self.clock, entry);
        self.clock
    }

    /// Removes an account. All its permits must have been released.
    pub(crate) fn close(&mut self, id: u64) {
        self.accounts.remove(&id);
    }

    pub(crate) fn begin_request(&mut self, id: u64) {
        self.update(id, |entry| {
            entry.requests = entry.requests.saturating_add(1);
        });
    }

    pub(crate) fn end_request(&mut self, id: u64) {
        self.clock += 1;
        let now = self.clock;
        self.update(id, |entry| {
            entry.requests = entry.requests.saturating_sub(1);
            entry.idle_since = now;
        });
    }

    pub(crate) fn add(&mut self, id: u64, pool: Pool, amount: u64) {
        self.update(id, |entry| entry.held.add(Amounts::of(pool, amount)));
    }

    pub(crate) fn subtract(&mut self, id: u64, pool: Pool, amount: u64) {
        self.update(id, |entry| entry.held.subtract(Amounts::of(pool, amount)));
    }

    /// Changes an account that is not evicted, and keeps the totals current.
    fn update(&mut self, id: u64, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.accounts.get_mut(&id).filter(|entry| !entry.is_evicted) else {
            return;
        };
        let before = entry.standing();
        change(entry);
        self.total.replace(before.held, entry.held);
        let holdings = self.tenants.entry(entry.tenant.clone()).or_default();
        holdings.replace(id, before, entry.standing());
        if holdings.by_size.is_empty() {
            self.tenants.remove(&entry.tenant);
        }
    }

    /// Moves an account, with all that it holds, to another tenant.
    pub(crate) fn transfer(&mut self, id: u64, tenant: &Tenant) {
        let Some(entry) = self.entry(id).filter(|entry| entry.tenant != *tenant) else {
            return;
        };
        let held = entry.held;
        self.update(id, |entry| entry.held = Amounts::default());
        if let Some(entry) = self.accounts.get_mut(&id) {
            entry.tenant = tenant.clone();
        }
        self.update(id, |entry| entry.held = held);
    }

    /// Releases all that an account holds, and tells its connection to end.
    pub(crate) fn evict(&mut self, id: u64) {
        self.update(id, |entry| {
            entry.held = Amounts::default();
            entry.is_evicted = true;
            entry.on_evicted.notify_waiters();
        });
    }

    /// Decides whether an account may take `amount` more, and evicts others for it if necessary.
    pub(crate) fn make_room(&mut self, id: u64, pool: Pool, amount: u64, class: Class) -> Room {
        let Some(entry) = self.entry(id) else {
            return Room::Unavailable;
        };
        if entry.is_evicted {
            // A request on an evicted connection may still have to leave the queue of a lock.
            return if class == Class::Critical {
                Room::Available
            } else {
                Room::Unavailable
            };
        }
        let excess = self
            .used(pool)
            .saturating_add(amount)
            .saturating_sub(self.limit(pool, class));
        // The nodes of the cluster are never refused, even above the limit.
        if excess == 0 || entry.tenant == Tenant::Node {
            return Room::Available;
        }

        let eviction = self.choose_victim(&entry.tenant, pool, amount, class, excess);
        let candidates = self
            .candidates(&eviction.victim, pool, eviction.evictable)
            .filter(|candidate| candidate.id != id);
        let Some(plan) = take_until(eviction.needed, candidates) else {
            return Room::Unavailable;
        };
        for id in plan {
            self.evict(id);
        }
        Room::Evicted(eviction.victim)
    }

    /// Decides who gives way to a request of `tenant` for `amount`, which would exceed the limit of
    /// its class by `excess`.
    fn choose_victim(
        &self,
        tenant: &Tenant,
        pool: Pool,
        amount: u64,
        class: Class,
        excess: u64,
    ) -> Eviction {
        // A higher class or a larger tenant may have caused most of the excess. This request is
        // responsible only for what it adds.
        let own_part = excess.min(amount).max(1);
        if let Some(larger) = self.larger_tenant(tenant, pool, amount) {
            return Eviction {
                victim: larger.clone(),
                needed: own_part,
                evictable: Evictable::All,
            };
        }
        // New connections are anonymous, so other anonymous ones must not keep them out.
        if *tenant == Tenant::Anonymous {
            return Eviction {
                victim: Tenant::Anonymous,
                needed: own_part,
                evictable: Evictable::All,
            };
        }
        Eviction {
            victim: tenant.clone(),
            needed: if class == Class::Critical {
                own_part
            } else {
                excess
            },
            evictable: Evictable::Idle,
        }
    }

    /// The memory that the streams of this account must leave free. Without it, the streams of the
    /// largest tenant would fill the pool, and the next request of any other tenant would evict one
    /// of them. The headroom is at most the overdrawn memory, because a stream that waits frees
    /// nothing else.
    pub(crate) fn stream_headroom(&self, id: u64) -> u64 {
        let larger = self
            .entry(id)
            .and_then(|entry| self.larger_tenant(&entry.tenant, Pool::Memory, 0));
        let max_bytes = self.capacity.get(Pool::Memory) / HEADROOM_DIVISOR;
        if larger.is_some() {
            0
        } else {
            self.overdrawn_bytes.min(max_bytes)
        }
    }

    /// The largest tenant, if it holds a quarter more than `tenant` would with `amount`.
    fn larger_tenant(&self, tenant: &Tenant, pool: Pool, amount: u64) -> Option<&Tenant> {
        let held = self
            .tenants
            .get(tenant)
            .map_or(0, |holdings| holdings.held.get(pool));
        let own = weighted(tenant, held.saturating_add(amount));
        let (load, largest) = self
            .tenants
            .iter()
            .filter(|(other, _)| **other != Tenant::Node)
            .map(|(other, holdings)| (weighted(other, holdings.held.get(pool)), other))
            .max()?;
        (load > own.saturating_add(own / 4)).then_some(largest)
    }

    /// The accounts of a tenant in the order of their eviction, with what each holds. For a socket,
    /// those that were idle longest come first; for memory, the largest ones.
    fn candidates(
        &self,
        tenant: &Tenant,
        pool: Pool,
        evictable: Evictable,
    ) -> impl Iterator<Item = Candidate> {
        let holdings = self.tenants.get(tenant);
        let idle_first = evictable == Evictable::Idle || pool == Pool::Sockets;
        let mut idle = None;
        let mut by_size = None;
        if let Some(holdings) = holdings {
            if idle_first {
                idle = Some(holdings.idle.ids());
            }
            if evictable == Evictable::All {
                by_size = Some(holdings.by_size.ids());
            }
        }

        // Both rankings have the idle accounts, which must not be returned twice.
        let is_busy = |id: &u64| self.entry(*id).is_some_and(|entry| entry.requests > 0);
        let others = by_size
            .into_iter()
            .flatten()
            .filter(move |id| !idle_first || is_busy(id));
        idle.into_iter()
            .flatten()
            .chain(others)
            .filter_map(move |id| {
                let held = self.entry(id)?.held(pool);
                (held > 0).then_some(Candidate { id, held })
            })
    }

    /// Records a request of this tenant.
    pub(crate) fn mark_active(&mut self, tenant: &Tenant) {
        self.activity.rotate();
        if !self.activity.tenants.contains(tenant) {
            self.activity.tenants.insert(tenant.clone());
        }
    }

    /// How many tenants other than this one have recently sent a request.
    pub(crate) fn rivals(&mut self, tenant: &Tenant) -> usize {
        self.activity.rotate();
        let current = &self.activity.tenants;
        let others = current.len() - usize::from(current.contains(tenant));
        others.max(self.activity.previous_count.saturating_sub(1))
    }
}

/// What a tenant holds, as it counts in a comparison with other tenants.
fn weighted(tenant: &Tenant, held: u64) -> u64 {
    if *tenant == Tenant::Anonymous {
        held.saturating_mul(ANONYMOUS_WEIGHT)
    } else {
        held
    }
}

/// The first accounts that together hold `needed`; `None` if all of them hold less.
fn take_until(needed: u64, mut candidates: impl Iterator<Item = Candidate>) -> Option<Vec<u64>> {
    let mut plan = Vec::new();
    let mut freed = 0_u64;
    while freed < needed {
        let Candidate { id, held } = candidates.next()?;
        freed = freed.saturating_add(held);
        plan.push(id);
    }
    Some(plan)
}
