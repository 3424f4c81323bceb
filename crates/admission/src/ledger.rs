//! Records which connection holds how much memory and how many sockets, and decides who gives way.
//!
//! # Invariants
//! - The totals are the sums of all accounts that are not evicted. An evicted account counts no
//!   more, because its connection ends at the next poll.
//! - A tenant is evicted by another one only if it holds clearly more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{Capacity, Class, Resource, Tenant};

/// What anonymous clients hold counts this many times, so their fair share is this much smaller.
const ANONYMOUS_WEIGHT: u64 = 16;
/// The headroom is half of what regular requests may take beyond long-lived ones.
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

    fn change(&mut self, by: Self, op: fn(u64, u64) -> u64) {
        *self = Self {
            memory: op(self.memory, by.memory),
            sockets: op(self.sockets, by.sockets),
        };
    }

    fn replace(&mut self, before: Self, after: Self) {
        self.change(before, u64::saturating_sub);
        self.change(after, u64::saturating_add);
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
    idle_since: Option<u64>,
    /// The logarithm of its memory, which changes less often than the memory.
    size: Option<Reverse<u32>>,
}

/// The accounts of a tenant that hold something, in the orders of their eviction.
#[derive(Default)]
struct Holdings {
    held: Amounts,
    idle: BTreeSet<(u64, u64)>,
    by_size: BTreeSet<(Reverse<u32>, u64)>,
}

impl Holdings {
    fn replace(&mut self, id: u64, before: Standing, after: Standing) {
        fn rekey<K: Ord + Copy>(set: &mut BTreeSet<(K, u64)>, id: u64, keys: [Option<K>; 2]) {
            let [before, after] = keys.map(|key| Some((key?, id)));
            if before != after {
                before.inspect(|key| _ = set.remove(key));
                set.extend(after);
            }
        }
        self.held.replace(before.held, after.held);
        rekey(&mut self.idle, id, [before.idle_since, after.idle_since]);
        rekey(&mut self.by_size, id, [before.size, after.size]);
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
    /// The tenants with a request in this window, its start, and their number in the last one.
    active: (BTreeSet<Tenant>, Instant, usize),
}

impl Ledger {
    pub(crate) fn new(
        Capacity {
            memory_bytes: memory,
            sockets,
        }: Capacity,
    ) -> Self {
        Self {
            capacity: Amounts { memory, sockets },
            overdrawn_bytes: 0,
            total: Amounts::default(),
            tenants: BTreeMap::new(),
            accounts: BTreeMap::new(),
            clock: 0,
            active: (BTreeSet::new(), Instant::now(), 0),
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

    pub(crate) fn open(&mut self, tenant: Tenant, on_evicted: Arc<Notify>) -> u64 {
        self.clock += 1;
        let held = Amounts::default();
        let idle_since = self.clock;
        let entry = Entry {
            tenant,
            held,
            requests: 0,
            idle_since,
            is_evicted: false,
            on_evicted,
        };
        self.accounts.insert(self.clock, entry);
        self.clock
    }

    /// All permits of the account were released before.
    pub(crate) fn close(&mut self, id: u64) {
        self.accounts.remove(&id);
    }

    pub(crate) fn begin_request(&mut self, id: u64) {
        self.update(id, |entry| {
            entry.requests = entry.requests.saturating_add(1)
        });
    }

    pub(crate) fn end_request(&mut self, id: u64) {
        self.clock += 1;
        let now = self.clock;
        self.update(id, |it| {
            (it.requests, it.idle_since) = (it.requests.saturating_sub(1), now)
        });
    }

    pub(crate) fn add(&mut self, id: u64, pool: Pool, amount: u64) {
        self.update(id, |it| {
            it.held
                .change(Amounts::of(pool, amount), u64::saturating_add)
        });
    }

    pub(crate) fn subtract(&mut self, id: u64, pool: Pool, amount: u64) {
        self.update(id, |it| {
            it.held
                .change(Amounts::of(pool, amount), u64::saturating_sub)
        });
    }

    /// Changes an account that is not evicted, and keeps the totals current.
    fn update(&mut self, id: u64, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.accounts.get_mut(&id).filter(|it| !it.is_evicted) else {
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
        self.accounts
            .entry(id)
            .and_modify(|entry| entry.tenant = tenant.clone());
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
            // It may still have to leave the queue of a lock.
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
        if excess == 0 || entry.tenant == Tenant::Node {
            return Room::Available;
        }
        // A higher class or a larger tenant may have caused the excess. Its removal is not the
        // task of this request.
        let tenant = entry.tenant.clone();
        let own_part = excess.min(amount).max(1);
        let (victim, needed, spares_busy) = match self.larger_tenant(&tenant, pool, amount) {
            Some(larger) => (larger.clone(), own_part, false),
            // New connections are anonymous, so others of their kind must not keep them out.
            None if tenant == Tenant::Anonymous => (tenant, own_part, false),
            None if class == Class::Critical => (tenant, own_part, true),
            None => (tenant, excess, true),
        };
        let candidates = self.candidates(&victim, pool, spares_busy);
        let plan = take_until(needed, candidates.filter(|(other, _)| *other != id));
        let Some(plan) = plan else {
            return Room::Unavailable;
        };
        for id in plan {
            self.evict(id);
        }
        Room::Evicted(victim)
    }

    /// The memory that the streams of this account leave free. Otherwise the streams of the largest
    /// tenant would fill the pool, and the next request of any other tenant would evict one. It is at
    /// most what is overdrawn, because waiting frees nothing else.
    pub(crate) fn stream_headroom(&self, id: u64) -> u64 {
        let larger = self
            .entry(id)
            .and_then(|it| self.larger_tenant(&it.tenant, Pool::Memory, 0));
        let max_bytes = self.capacity.get(Pool::Memory) / HEADROOM_DIVISOR;
        if larger.is_some() {
            0
        } else {
            self.overdrawn_bytes.min(max_bytes)
        }
    }

    /// The largest tenant, if it holds a quarter more than `tenant` would with `amount`.
    fn larger_tenant(&self, tenant: &Tenant, pool: Pool, amount: u64) -> Option<&Tenant> {
        let weigh = |tenant: &Tenant, held: u64| {
            held.saturating_mul(if *tenant == Tenant::Anonymous {
                ANONYMOUS_WEIGHT
            } else {
                1
            })
        };
        let own = self.tenants.get(tenant).map_or(0, |it| it.held.get(pool));
        let own = weigh(tenant, own.saturating_add(amount));
        let clients = self
            .tenants
            .iter()
            .filter(|(other, _)| **other != Tenant::Node);
        let (load, largest) = clients
            .map(|(it, all)| (weigh(it, all.held.get(pool)), it))
            .max()?;
        (load > own.saturating_add(own / 4)).then_some(largest)
    }

    /// The accounts of a tenant in the order of their eviction, with what each holds. For a socket,
    /// those that were idle longest come first; for memory, the largest ones.
    fn candidates(
        &self,
        tenant: &Tenant,
        pool: Pool,
        spares_busy: bool,
    ) -> impl Iterator<Item = (u64, u64)> {
        let holdings = self.tenants.get(tenant);
        let idle_first = spares_busy || pool == Pool::Sockets;
        let idle = holdings
            .filter(|_| idle_first)
            .into_iter()
            .flat_map(|it| &it.idle);
        let others = holdings
            .filter(|_| !spares_busy)
            .into_iter()
            .flat_map(|it| &it.by_size);
        let is_busy = |id: &u64| self.entry(*id).is_some_and(|entry| entry.requests > 0);
        let others = others
            .map(|(_, id)| *id)
            .filter(move |id| !idle_first || is_busy(id));
        let ids = idle.map(|(_, id)| *id).chain(others);
        ids.filter_map(move |id| Some((id, self.entry(id)?.held(pool))).filter(|it| it.1 > 0))
    }

    /// Records a request of this tenant.
    pub(crate) fn mark_active(&mut self, tenant: &Tenant) {
        self.rotate_activity();
        if !self.active.0.contains(tenant) {
            self.active.0.insert(tenant.clone());
        }
    }

    /// How many tenants other than this one have recently sent a request.
    pub(crate) fn rivals(&mut self, tenant: &Tenant) -> usize {
        self.rotate_activity();
        let (current, _, previous) = &self.active;
        let others = current.len() - usize::from(current.contains(tenant));
        others.max(previous.saturating_sub(1))
    }

    fn rotate_activity(&mut self) {
        let (current, since, previous) = &mut self.active;
        let elapsed = since.elapsed();
        if elapsed >= ACTIVITY_WINDOW {
            *previous = if elapsed < 2 * ACTIVITY_WINDOW {
                current.len()
            } else {
                0
            };
            *since += elapsed;
            current.clear();
        }
    }
}

/// The first accounts that together hold `needed`; `None` if all of them hold less.
fn take_until(needed: u64, mut accounts: impl Iterator<Item = (u64, u64)>) -> Option<Vec<u64>> {
    let mut plan = Vec::new();
    let mut freed = 0_u64;
    while freed < needed {
        let (id, held) = accounts.next()?;
        freed = freed.saturating_add(held);
        plan.push(id);
    }
    Some(plan)
}
