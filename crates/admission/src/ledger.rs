//! Records which connection holds how much memory and how many sockets, and decides who gives way.
//!
//! # Invariants
//! - LG1 The totals are the sums of all accounts that are not evicted. An evicted account counts no
//!   more, because its connection ends at the next poll.
//! - LG2 A tenant is evicted by another one only if it holds clearly more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{Capacity, Class, Resource, Tenant};

/// What anonymous clients hold counts this many times, so their fair share is this much smaller.
const ANONYMOUS_WEIGHT: u64 = 16;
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
            Pool::Memory => Self { memory: amount, sockets: 0 },
            Pool::Sockets => Self { memory: 0, sockets: amount },
        }
    }

    fn change(&mut self, by: Self, op: fn(u64, u64) -> u64) {
        *self = Self { memory: op(self.memory, by.memory), sockets: op(self.sockets, by.sockets) };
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
    total: Amounts,
    tenants: BTreeMap<Tenant, Amounts>,
    accounts: BTreeMap<u64, Entry>,
    /// A logical clock, which also numbers the accounts.
    clock: u64,
    /// The tenants with a request in this window, its start, and their number in the last one.
    active: (BTreeSet<Tenant>, Instant, usize),
}

impl Ledger {
    pub(crate) fn new(Capacity { memory_bytes: memory, sockets }: Capacity) -> Self {
        Self {
            capacity: Amounts { memory, sockets },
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
        let (held, idle_since) = (Amounts::default(), self.clock);
        let entry = Entry { tenant, held, requests: 0, idle_since, is_evicted: false, on_evicted };
        self.accounts.insert(self.clock, entry);
        self.clock
    }

    /// All permits of the account were released before.
    pub(crate) fn close(&mut self, id: u64) {
        self.accounts.remove(&id);
    }

    pub(crate) fn begin_request(&mut self, id: u64) {
        self.accounts.entry(id).and_modify(|it| it.requests = it.requests.saturating_add(1));
    }

    pub(crate) fn end_request(&mut self, id: u64) {
        self.clock += 1;
        let Some(entry) = self.accounts.get_mut(&id) else { return };
        (entry.requests, entry.idle_since) = (entry.requests.saturating_sub(1), self.clock);
    }

    pub(crate) fn add(&mut self, id: u64, pool: Pool, amount: u64) {
        self.change(id, Amounts::of(pool, amount), u64::saturating_add);
    }

    pub(crate) fn subtract(&mut self, id: u64, pool: Pool, amount: u64) {
        self.change(id, Amounts::of(pool, amount), u64::saturating_sub);
    }

    fn change(&mut self, id: u64, by: Amounts, op: fn(u64, u64) -> u64) {
        let Some(entry) = self.accounts.get_mut(&id).filter(|it| !it.is_evicted) else { return };
        entry.held.change(by, op);
        self.total.change(by, op);
        let held = self.tenants.entry(entry.tenant.clone()).or_default();
        held.change(by, op);
        if *held == Amounts::default() {
            self.tenants.remove(&entry.tenant);
        }
    }

    /// Moves an account, with all that it holds, to another tenant.
    pub(crate) fn transfer(&mut self, id: u64, tenant: &Tenant) {
        let Some(entry) = self.entry(id).filter(|entry| entry.tenant != *tenant) else { return };
        let held = entry.held;
        self.change(id, held, u64::saturating_sub);
        self.accounts.entry(id).and_modify(|entry| entry.tenant = tenant.clone());
        self.change(id, held, u64::saturating_add);
    }

    /// Releases all that an account holds, and tells its connection to end.
    pub(crate) fn evict(&mut self, id: u64) {
        let Some(held) = self.entry(id).map(|entry| entry.held) else { return };
        self.change(id, held, u64::saturating_sub);
        self.accounts.entry(id).and_modify(|entry| {
            entry.is_evicted = true;
            entry.on_evicted.notify_waiters();
        });
    }

    /// Decides whether an account may take `amount` more, and evicts others for it if necessary.
    pub(crate) fn make_room(&mut self, id: u64, pool: Pool, amount: u64, class: Class) -> Room {
        let Some(entry) = self.entry(id) else { return Room::Unavailable };
        if entry.is_evicted {
            // It may still have to leave the queue of a lock.
            return if class == Class::Critical { Room::Available } else { Room::Unavailable };
        }
        let excess = self.used(pool).saturating_add(amount).saturating_sub(self.limit(pool, class));
        if excess == 0 || entry.tenant == Tenant::Node {
            return Room::Available;
        }
        // A higher class or a larger tenant may have caused the excess. Its removal is not the
        // task of this request.
        let (tenant, own_part) = (entry.tenant.clone(), excess.min(amount).max(1));
        let (victim, plan) = match self.larger_tenant(&tenant, pool, amount) {
            Some(larger) => (larger.clone(), self.plan(larger, pool, own_part, |_, _| true)),
            // New connections are anonymous, so others of their kind must not keep them out.
            None if tenant == Tenant::Anonymous => {
                (tenant.clone(), self.plan(&tenant, pool, own_part, |other, _| other != id))
            }
            None => {
                let needed = if class == Class::Critical { own_part } else { excess };
                let is_idle = |other, entry: &Entry| other != id && entry.requests == 0;
                (tenant.clone(), self.plan(&tenant, pool, needed, is_idle))
            }
        };
        let Some(plan) = plan else { return Room::Unavailable };
        for id in plan {
            self.evict(id);
        }
        Room::Evicted(victim)
    }

    /// The largest tenant, if it holds a quarter more than `tenant` would with `amount` (LG2).
    fn larger_tenant(&self, tenant: &Tenant, pool: Pool, amount: u64) -> Option<&Tenant> {
        let weigh = |tenant: &Tenant, held: u64| {
            held.saturating_mul(if *tenant == Tenant::Anonymous { ANONYMOUS_WEIGHT } else { 1 })
        };
        let own = self.tenants.get(tenant).map_or(0, |held| held.get(pool));
        let own = weigh(tenant, own.saturating_add(amount));
        let clients = self.tenants.iter().filter(|(other, _)| **other != Tenant::Node);
        let (load, largest) = clients.map(|(it, held)| (weigh(it, held.get(pool)), it)).max()?;
        (load > own.saturating_add(own / 4)).then_some(largest)
    }

    /// Accounts of a tenant that together hold `needed`; `None` if they hold less. The largest
    /// come first, then idle ones, then those that were used least recently.
    fn plan(
        &self,
        tenant: &Tenant,
        pool: Pool,
        needed: u64,
        may_evict: impl Fn(u64, &Entry) -> bool,
    ) -> Option<Vec<u64>> {
        let candidates = self.accounts.iter().filter(|(id, entry)| {
            entry.held(pool) > 0 && may_evict(**id, entry) && entry.tenant == *tenant
        });
        let rank = |(id, entry): (&u64, &Entry)| {
            (entry.held(pool), entry.requests == 0, Reverse(entry.idle_since), *id)
        };
        let mut candidates: BinaryHeap<_> = candidates.map(rank).collect();
        let (mut plan, mut freed) = (Vec::new(), 0_u64);
        while freed < needed {
            let (held, _, _, id) = candidates.pop()?;
            freed = freed.saturating_add(held);
            plan.push(id);
        }
        Some(plan)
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
            *previous = if elapsed < 2 * ACTIVITY_WINDOW { current.len() } else { 0 };
            *since += elapsed;
            current.clear();
        }
    }
}
