//! The handles through which connections and requests take resources.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::ledger::{Ledger, Pool, Room};
use crate::queue::{QueueKind, SCANS_MAX};
use crate::{Admission, Class, Exhausted, Resource, Scheduled, Tenant, WorkPermit};

/// The memory that a connection without valid credentials may hold.
const ANONYMOUS_ALLOWANCE_BYTES: u64 = 1 << 20;
/// Smaller buffers are covered by the fixed charge of their request.
const SMALL_BYTES: usize = 4 << 10;
/// How often a stream checks whether there is memory for its next chunk.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a stream waits while the process is near its memory limit.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// What happens to a new request if there is no memory for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnShortage {
    /// The request is refused.
    Refuse,
    /// The request gets its memory anyway, beyond the limit.
    Overdraw,
}

/// What one connection holds. It belongs to the tenant of the connection's last request. Clones
/// share it.
#[derive(Clone)]
pub struct Account(Arc<AccountInner>);

struct AccountInner {
    admission: Admission,
    id: u64,
    on_evicted: Arc<Notify>,
}

impl Drop for AccountInner {
    fn drop(&mut self) {
        lock(&self.admission.0.ledger).close(self.id);
    }
}

impl Account {
    pub(crate) fn open(admission: Admission, tenant: Tenant) -> Self {
        let on_evicted = Arc::new(Notify::new());
        let id = lock(&admission.0.ledger).open(tenant, on_evicted.clone());
        Self(Arc::new(AccountInner {
            admission,
            id,
            on_evicted,
        }))
    }

    /// Takes the socket of a new connection, and memory for its buffers, and returns a permit for
    /// each. The class of its requests is not known yet, so it may use the reserves.
    ///
    /// # Errors
    /// All sockets are busy, and no tenant has more of them than this one.
    pub fn admit_connection(&self, bytes: usize) -> Result<[Permit; 2], Exhausted> {
        let socket = self.acquire(Pool::Sockets, 1, Class::Critical)?;
        // The connection may come from another node, so it is admitted even without memory. If it
        // comes from a client, its first request will be refused.
        let memory = self.acquire(Pool::Memory, bytes as u64, Class::Critical);
        Ok([socket, memory.unwrap_or_else(|_| self.overdraw(bytes))])
    }

    /// Takes memory for a request that is not routed yet. While the permit exists, the connection
    /// is not idle.
    ///
    /// # Errors
    /// There is no memory, and `on_shortage` is [`OnShortage::Refuse`].
    pub fn begin_request(
        &self,
        bytes: usize,
        on_shortage: OnShortage,
    ) -> Result<Permit, Exhausted> {
        let mut permit = match self.acquire(Pool::Memory, bytes as u64, Class::Critical) {
            Err(_) if on_shortage == OnShortage::Overdraw => self.overdraw(bytes),
            acquired => acquired?,
        };
        self.ledger().begin_request(self.0.id);
        permit.is_request = true;
        Ok(permit)
    }

    /// A permit for memory of the connection itself. It is empty, until it is resized.
    pub fn empty_permit(&self) -> Permit {
        self.permit(Pool::Memory, 0, Class::Critical)
    }

    /// Assigns the connection to a tenant.
    pub fn identify(&self, tenant: &Tenant) {
        self.ledger().transfer(self.0.id, tenant);
    }

    /// Returns the budget of a request whose tenant is known. Unless the request is anonymous, the
    /// connection and all that it holds now count against this tenant. Evicts a connection that
    /// exceeds its allowance without ever having shown valid credentials.
    pub fn budget(&self, tenant: Tenant, class: Class) -> Budget {
        let mut ledger = self.ledger();
        let id = self.0.id;
        if tenant != Tenant::Anonymous {
            ledger.transfer(id, &tenant);
        }
        let is_client = !matches!(tenant, Tenant::Anonymous | Tenant::Node);
        // While a tenant counts as active, the others get smaller queues and time slices.
        if is_client && class != Class::Critical {
            ledger.mark_active(&tenant);
        }

        let exceeds_allowance = ledger.entry(id).is_some_and(|entry| {
            entry.tenant == Tenant::Anonymous
                && entry.held(Pool::Memory) > ANONYMOUS_ALLOWANCE_BYTES
        });
        if exceeds_allowance {
            ledger.evict(id);
            drop(ledger);
            self.0.admission.record_shortage(Resource::Memory, &tenant);
        }
        Budget(Some(Arc::new(BudgetInner {
            account: self.clone(),
            tenant,
            class,
        })))
    }

    /// The lane for the work of the connection itself.
    pub fn scheduled(&self) -> Scheduled {
        let tenant = self
            .ledger()
            .entry(self.0.id)
            .map(|entry| entry.tenant.clone());
        Scheduled::new(
            self.0.admission.clone(),
            &tenant.unwrap_or(Tenant::Anonymous),
            Class::Critical,
        )
    }

    /// While other tenants are active, waits for a turn in the lane of the connection. A new HTTP/2
    /// stream does so once, which keeps its tenant's connections from starting streams faster than
    /// their lanes serve them. Later polls must not wait here: a keep-alive would be behind all
    /// watches that an event has woken.
    pub async fn wait_for_turn(&self) {
        if !self.has_rivals() {
            return;
        }
        let mut turn = self.scheduled();
        std::future::poll_fn(|cx| turn.poll(cx, |_| Poll::Ready(()))).await;
    }

    /// Whether tenants other than that of the connection have recently sent a request.
    fn has_rivals(&self) -> bool {
        let mut ledger = self.ledger();
        let tenant = ledger.entry(self.0.id).map(|entry| entry.tenant.clone());
        tenant.is_some_and(|tenant| ledger.rivals(&tenant) > 0)
    }

    /// Releases all that the connection holds, and ends it.
    pub fn evict(&self) {
        self.ledger().evict(self.0.id);
    }

    /// Waits until the connection must end, because others need its resources. Cancel-safe.
    pub async fn evicted(&self) {
        let evicted = pin!(self.0.on_evicted.notified());
        let is_evicted = self
            .ledger()
            .entry(self.0.id)
            .is_some_and(|entry| entry.is_evicted);
        if !is_evicted {
            evicted.await;
        }
    }

    fn ledger(&self) -> LockGuard<'_, Ledger> {
        lock(&self.0.admission.0.ledger)
    }

    fn acquire(&self, pool: Pool, amount: u64, class: Class) -> Result<Permit, Exhausted> {
        self.take(pool, amount, class)?;
        Ok(self.permit(pool, amount, class))
    }

    /// Charges memory to the account without checking any limit.
    fn overdraw(&self, bytes: usize) -> Permit {
        let bytes = bytes as u64;
        let mut permit = self.permit(Pool::Memory, bytes, Class::Critical);
        permit.overdrawn_bytes = bytes;
        let mut ledger = self.ledger();
        ledger.add(self.0.id, Pool::Memory, bytes);
        ledger.overdrawn_bytes += bytes;
        permit
    }

    fn permit(&self, pool: Pool, amount: u64, class: Class) -> Permit {
        Permit {
            account: Some(self.clone()),
            pool,
            class,
            amount,
            overdrawn_bytes: 0,
            is_request: false,
        }
    }

    /// Charges `amount` to the account, after evicting other connections if that is necessary.
    fn take(&self, pool: Pool, amount: u64, class: Class) -> Result<(), Exhausted> {
        let mut ledger = self.ledger();
        let room = ledger.make_room(self.0.id, pool, amount, class);
        if amount > 0 && !matches!(room, Room::Unavailable) {
            ledger.add(self.0.id, pool, amount);
        }
        self.conclude(ledger, pool, room)
    }

    fn has_stream_room(&self, class: Class) -> bool {
        let mut ledger = self.ledger();
        let headroom = ledger.stream_headroom(self.0.id);
        let room = ledger.make_room(self.0.id, Pool::Memory, headroom, class);
        self.conclude(ledger, Pool::Memory, room).is_ok()
    }

    /// Unlocks the ledger, and then records an eviction or a refusal.
    fn conclude(
        &self,
        ledger: LockGuard<'_, Ledger>,
        pool: Pool,
        room: Room,
    ) -> Result<(), Exhausted> {
        let resource = Resource::from(pool);
        match room {
            Room::Available => Ok(()),
            Room::Evicted(victim) => {
                drop(ledger);
                self.0.admission.record_shortage(resource, &victim);
                Ok(())
            }
            Room::Unavailable => {
                let tenant = ledger.entry(self.0.id).map(|entry| entry.tenant.clone());
                drop(ledger);
                if let Some(tenant) = tenant {
                    self.0.admission.record_shortage(resource, &tenant);
                }
                Err(Exhausted(resource))
            }
        }
    }
}

/// Memory or a socket. Dropping the permit releases it.
#[must_use]
pub struct Permit {
    account: Option<Account>,
    pool: Pool,
    class: Class,
    amount: u64,
    /// Its part of [`Ledger::overdrawn_bytes`].
    overdrawn_bytes: u64,
    is_request: bool,
}

impl Permit {
    /// A permit that is charged to no account.
    const UNMETERED: Self = Self {
        account: None,
        pool: Pool::Memory,
        class: Class::Critical,
        amount: 0,
        overdrawn_bytes: 0,
        is_request: false,
    };

    /// The bytes that it stands for.
    pub fn bytes(&self) -> usize {
        usize::try_from(self.amount).unwrap_or(usize::MAX)
    }

    /// Makes the permit stand for more or fewer bytes.
    ///
    /// # Errors
    /// There is no more memory. The permit keeps its size.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let Some(account) = &self.account else {
            return Ok(());
        };
        let bytes = bytes as u64;
        if bytes > self.amount {
            account.take(self.pool, bytes - self.amount, self.class)?;
        } else if bytes < self.amount {
            account
                .ledger()
                .subtract(account.0.id, self.pool, self.amount - bytes);
        }
        self.amount = bytes;
        Ok(())
    }

    /// Keeps the permit until the last clone or slice of `bytes` is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        struct Charged {
            bytes: Bytes,
            _permit: Permit,
        }

        impl AsRef<[u8]> for Charged {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }

        if self.amount == 0 {
            bytes
        } else {
            Bytes::from_owner(Charged {
                bytes,
                _permit: self,
            })
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.amount == 0 && self.overdrawn_bytes == 0 {
            return;
        }
        let Some(account) = &self.account else { return };
        let mut ledger = account.ledger();
        ledger.overdrawn_bytes -= self.overdrawn_bytes;
        ledger.subtract(account.0.id, self.pool, self.amount);
        if self.is_request {
            ledger.end_request(account.0.id);
        }
    }
}

/// The access of one request to the share of its tenant. The default budget is for requests that a
/// node makes itself: it grants everything.
#[derive(Clone, Default)]
pub struct Budget(Option<Arc<BudgetInner>>);

struct BudgetInner {
    account: Account,
    tenant: Tenant,
    class: Class,
}

impl Budget {
    /// The tenant of the request.
    pub fn tenant(&self) -> &Tenant {
        self.0.as_ref().map_or(&Tenant::Node, |inner| &inner.tenant)
    }

    /// The class of the request.
    pub fn class(&self) -> Class {
        self.0.as_ref().map_or(Class::Critical, |inner| inner.class)
    }

    /// The same budget with another priority.
    #[must_use]
    pub fn with_class(&self, class: Class) -> Self {
        let Some(inner) = &self.0 else {
            return Self::default();
        };
        Self(Some(Arc::new(BudgetInner {
            account: inner.account.clone(),
            tenant: inner.tenant.clone(),
            class,
        })))
    }

    /// The most memory that a request of this class can ever get.
    pub fn memory_max_bytes(&self) -> u64 {
        match &self.0 {
            Some(inner) => inner.account.ledger().limit(Pool::Memory, inner.class),
            None => u64::MAX,
        }
    }

    /// Admits the request.
    ///
    /// # Errors
    /// Those of [`Self::check_process_memory`] and [`Self::check_share`].
    pub fn admit(&self) -> Result<(), Exhausted> {
        self.check_process_memory()?;
        self.check_share()
    }

    /// Checks the measured memory of the process. Critical requests always pass.
    ///
    /// # Errors
    /// The process is near its limit.
    pub fn check_process_memory(&self) -> Result<(), Exhausted> {
        let Some(inner) = &self.0 else {
            return Ok(());
        };
        let shared = &inner.account.0.admission.0;
        let is_exempt = inner.class == Class::Critical || inner.tenant == Tenant::Node;
        if is_exempt || !shared.memory.is_near_limit() {
            return Ok(());
        }
        shared
            .metrics
            .count_shed(Resource::ProcessMemory, &inner.tenant.to_string());
        Err(Exhausted(Resource::ProcessMemory))
    }

    /// Checks that the request does not take the reserve of a higher class.
    ///
    /// # Errors
    /// Memory or sockets are scarce, and no tenant has more than this one.
    pub fn check_share(&self) -> Result<(), Exhausted> {
        let Some(inner) = &self.0 else {
            return Ok(());
        };
        if inner.class == Class::Critical {
            return Ok(());
        }
        // An idle connection holds a socket too, so long-lived requests have no lower limit.
        inner.account.take(Pool::Sockets, 0, Class::Regular)?;
        inner.account.take(Pool::Memory, 0, inner.class)
    }

    /// Takes memory.
    ///
    /// # Errors
    /// Memory is scarce, and no tenant has more than this one.
    pub fn acquire(&self, bytes: usize) -> Result<Permit, Exhausted> {
        self.acquire_from(Pool::Memory, bytes as u64)
    }

    /// Takes a socket, for a connection to another node.
    ///
    /// # Errors
    /// Sockets are scarce, and no tenant has more than this one.
    pub fn acquire_socket(&self) -> Result<Permit, Exhausted> {
        self.acquire_from(Pool::Sockets, 1)
    }

    /// Charges memory that is in use already. Call [`Self::wait_for_memory`] before allocating it.
    pub fn overdraw(&self, bytes: usize) -> Permit {
        match &self.0 {
            Some(inner) if bytes > SMALL_BYTES => inner.account.overdraw(bytes),
            _ => Permit::UNMETERED,
        }
    }

    /// Charges a buffer for as long as it exists, like [`Self::overdraw`].
    pub fn hold(&self, bytes: Bytes) -> Bytes {
        self.overdraw(bytes.len()).attach(bytes)
    }

    /// Whether a stream may produce its next chunk now.
    pub fn has_memory(&self) -> bool {
        let Some(inner) = &self.0 else {
            return true;
        };
        if inner.account.0.admission.0.memory.is_near_limit() {
            return false;
        }
        inner
            .account
            .has_stream_room(inner.class.max(Class::Regular))
    }

    /// Waits until [`Self::has_memory`].
    ///
    /// # Errors
    /// The process stays near its limit. The client should use another node.
    pub async fn wait_for_memory(&self) -> Result<(), Exhausted> {
        let mut waited = Duration::ZERO;
        while !self.has_memory() {
            if waited >= MEMORY_TIMEOUT {
                self.check_process_memory()?;
            }
            tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
            waited += MEMORY_POLL_INTERVAL;
        }
        Ok(())
    }

    /// Waits until the tenant may have this much more work in flight. One unit is one key.
    ///
    /// # Errors
    /// The tenant's earlier work was not done by the deadline.
    pub async fn acquire_work(
        &self,
        cost: u64,
        deadline: Instant,
    ) -> Result<WorkPermit, Exhausted> {
        self.wait_in_queue(QueueKind::Work, cost, deadline).await
    }

    /// Waits until the tenant may run one more long read on a thread of its own.
    ///
    /// # Errors
    /// The tenant's earlier reads were not done by the deadline.
    pub async fn acquire_scan(&self, deadline: Instant) -> Result<WorkPermit, Exhausted> {
        self.wait_in_queue(QueueKind::Scans, 1, deadline).await
    }

    /// The lane in which the request is polled; `None` for the default budget.
    pub fn scheduled(&self) -> Option<Scheduled> {
        let inner = self.0.as_deref()?;
        let admission = inner.account.0.admission.clone();
        Some(Scheduled::new(admission, &inner.tenant, inner.class))
    }

    /// Runs a future in the lane of the request.
    pub async fn schedule<F: Future>(&self, mut future: Pin<&mut F>) -> F::Output {
        let Some(mut scheduled) = self.scheduled() else {
            return future.await;
        };
        std::future::poll_fn(|cx| scheduled.poll(cx, |cx| future.as_mut().poll(cx))).await
    }

    fn acquire_from(&self, pool: Pool, amount: u64) -> Result<Permit, Exhausted> {
        let Some(inner) = &self.0 else {
            return Ok(Permit::UNMETERED);
        };
        match amount {
            0 => Ok(inner.account.permit(pool, 0, inner.class)),
            _ => inner.account.acquire(pool, amount, inner.class),
        }
    }

    async fn wait_in_queue(
        &self,
        kind: QueueKind,
        cost: u64,
        deadline: Instant,
    ) -> Result<WorkPermit, Exhausted> {
        let Some(inner) = &self.0 else {
            return Ok(WorkPermit::default());
        };
        let admission = &inner.account.0.admission;
        let rivals = inner.account.ledger().rivals(&inner.tenant);
        let permit = admission
            .0
            .queues
            .acquire(&inner.tenant, inner.class, kind, cost, rivals, deadline)
            .await;
        permit.ok_or_else(|| admission.record_shortage(kind.into(), &inner.tenant))
    }
}

impl Admission {
    /// Waits for one of the two permits that the whole node has in this class, for transfers that
    /// take too much memory to be shared: backups, and very large messages of other nodes.
    ///
    /// # Errors
    /// Both were still in use at the deadline.
    pub async fn acquire_bulk_transfer(
        &self,
        class: Class,
        deadline: Instant,
    ) -> Result<WorkPermit, Exhausted> {
        let cost = u64::from(SCANS_MAX / 2);
        let rivals = 0;
        let permit = self
            .0
            .queues
            .acquire(
                &Tenant::Node,
                class,
                QueueKind::Scans,
                cost,
                rivals,
                deadline,
            )
            .await;
        permit.ok_or(Exhausted(Resource::Scans))
    }
}
