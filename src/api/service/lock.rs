//! How a client of either API waits for a lock (`docs/adr/0023-locks.md`): the node that has its
//! request enqueues its key, and watches its own state until it is the client's turn.

use std::time::Duration;

use bitacora_admission::{Class, Permit};
use bitacora_state::command::{Annotation, Command, Principal};
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::{Index, IndexEntry, Key, TokenId, WriteId};
use tokio::time::Instant;

use super::write;
use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::auth::annotation::author_only;
use crate::api::common::error::ApiError;
use crate::api::forward::route::{Retry, Routing};
use crate::store::{Consistency, Receipt, StoreError, WriteOptions};

/// Memory of the task of a waiter.
const WAITER_BYTES: usize = 8 << 10;
/// How long a client may take to leave the queue when its node stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// How long a node tries to remove a waiter, while it cannot write.
const CLEANUP_TIMEOUT: Duration = Duration::from_hours(1);
const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a client asks for.
pub(crate) struct LockRequest {
    pub name: Vec<u8>,
    /// The client's key in the queue: `NAME/LEASE`.
    pub key: Key,
    /// How many clients may have the lock at the same time.
    pub slots: usize,
    /// The length of the key's value.
    pub value_bytes: usize,
}

/// One request that waits for a lock. It may outlive that request, to leave the queue.
pub(crate) struct Waiter {
    pub app: App,
    pub request: LockRequest,
    access: Access,
    /// For the write that enqueues the key.
    options: WriteOptions,
    /// The id of that write. If its response is lost, the id tells it from the writes of other
    /// requests.
    write_id: WriteId,
    /// The client is the author of the writes that remove it.
    cleanup_annotation: Annotation,
    _permit: Permit,
}

impl Waiter {
    /// Charges a waiter, and the copies of its name and value, to the budget of `options`.
    ///
    /// # Errors
    /// The tenant has no memory left.
    pub(crate) fn new(
        app: &App,
        access: &Access,
        optional_token: Option<&Principal>,
        options: WriteOptions,
        request: LockRequest,
    ) -> Result<Self, ApiError> {
        let bytes = request.name.len() + request.value_bytes;
        let permit = options.budget.acquire(WAITER_BYTES + 4 * bytes)?;
        Ok(Self {
            app: app.clone(),
            request,
            access: access.clone(),
            options,
            write_id: format!("lock-{}", app.store.new_lease_id()).parse()?,
            cleanup_annotation: author_only(optional_token),
            _permit: permit,
        })
    }

    /// Proposes the command that sets the key.
    ///
    /// # Errors
    /// Those of [`write::propose`].
    pub(crate) async fn enqueue(&self, command: Command) -> Result<Receipt, ApiError> {
        let command = command.with_write_id(Some(self.write_id.clone()));
        let options = &self.options;
        let routing = Routing {
            retry: Retry::IdempotentWrite,
            ..Routing::new(options.deadline, &options.budget, 0)
        };
        let mut meter = write::WriteMeter::start(&self.app, WriteOp::Write, options.trace);
        meter.set_submitted();
        let written = Box::pin(write::propose(&self.app, &command, options, &routing)).await;
        meter.set_result(&written);
        written
    }

    /// Waits until the key that was in the queue at `queued_at` holds the lock, and returns its
    /// entry. `None` if the key has left the queue. The caller limits the time. Cancel-safe.
    ///
    /// # Errors
    /// The token is no longer valid, this node stops, or no leader confirms the client's turn.
    pub(crate) async fn wait(&self, queued_at: Index) -> Result<Option<IndexEntry>, StoreError> {
        let stop = self.app.tasks.stop_token();
        // All branches are cancel-safe.
        tokio::select! {
            biased;
            held = self.wait_until_held(queued_at) => held,
            error = self.access.wait_until_invalid(&self.app) => Err(error),
            () = stop.wait_until_requested() => Err(StoreError::ShuttingDown),
        }
    }

    async fn wait_until_held(&self, queued_at: Index) -> Result<Option<IndexEntry>, StoreError> {
        let LockRequest {
            name, key, slots, ..
        } = &self.request;
        self.wait_until_applied(queued_at).await?;

        // A key that was created later belongs to another request.
        let own_entry = || {
            self.entry()
                .filter(|entry| entry.metadata().create_index <= queued_at)
        };
        let Some(entry) = own_entry() else {
            return Ok(None);
        };
        let created = entry.metadata().create_index;
        let store = &self.app.store;
        let has_turn = store.wait_for_turn(name, key, created, *slots).await?;
        if !has_turn {
            return Ok(None);
        }

        // This node may be behind, and the key may have expired since.
        self.catch_up().await?;
        Ok(own_entry())
    }

    /// A read barrier that also waits for a node that lags: at another node, the client could lose
    /// its position. The caller limits the time. Cancel-safe.
    ///
    /// # Errors
    /// No leader confirms the read, the token is no longer valid, or this node stops.
    pub(crate) async fn catch_up(&self) -> Result<(), StoreError> {
        let app = &self.app;
        let deadline = Instant::now() + app.config.limits.request_timeout;
        match app
            .store
            .read_barrier(Consistency::Linearizable, deadline)
            .await
        {
            Err(StoreError::Lagging { read_index, .. }) => {
                self.wait_until_applied(read_index).await?;
            }
            other => other?,
        }
        self.access.revalidate(app)
    }

    async fn wait_until_applied(&self, index: Index) -> Result<(), StoreError> {
        let mut applied = self.app.store.watch_applied();
        let waited = applied.wait_for(|applied| *applied >= Some(index)).await;
        waited.map(drop).map_err(|_| StoreError::ShuttingDown)
    }

    /// The key in this node's state.
    pub(crate) fn entry(&self) -> Option<IndexEntry> {
        let key = &self.request.key;
        self.app.store.with_state(|state| state.get(key).cloned())
    }

    /// The deadline of one attempt to leave the queue.
    pub(crate) fn cleanup_deadline(&self) -> Instant {
        let is_stopping = self.app.tasks.stop_token().is_requested();
        let timeout = if is_stopping {
            SHUTDOWN_GRACE
        } else {
            self.app.config.limits.request_timeout
        };
        Instant::now() + timeout
    }

    /// Prevents the write of [`Self::enqueue`], or returns its receipt if it has been applied.
    ///
    /// # Errors
    /// Those of [`write::propose`].
    pub(crate) async fn cancel_enqueue(&self, deadline: Instant) -> Result<Receipt, ApiError> {
        let id = self.write_id.clone();
        self.propose_cleanup(&Command::Cancel { id, timing: None }, deadline)
            .await
    }

    /// Proposes an idempotent command that removes the client. It needs none of the client's rights,
    /// because its token may have expired.
    ///
    /// # Errors
    /// Those of [`write::propose`].
    pub(crate) async fn propose_cleanup(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Receipt, ApiError> {
        let principal = self.access.principal().map(|principal| Principal {
            token: TokenId::ADMIN,
            ..principal
        });
        let options = WriteOptions {
            budget: self.options.budget.with_class(Class::Critical),
            principal,
            annotation: self.cleanup_annotation.clone(),
            acks: None,
            durable_on: None,
            first_attempt: None,
            trace: None,
            deadline,
        };
        let routing = Routing {
            retry: Retry::Idempotent,
            ..Routing::new(deadline, &options.budget, 0)
        };
        write::propose(&self.app, command, &options, &routing).await
    }

    /// Repeats a failed attempt to leave the queue, until it succeeds, the node stops or
    /// [`CLEANUP_TIMEOUT`] has passed. The key may not expire by itself, because its client may
    /// still renew its lease.
    pub(crate) async fn retry_cleanup<T, F>(&self, attempt: impl Fn() -> F)
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let stop = self.app.tasks.stop_token();
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        while Instant::now() < deadline && stop.sleep(CLEANUP_RETRY_DELAY).await {
            // Both branches are cancel-safe: the attempt is idempotent.
            tokio::select! {
                result = attempt() => if result.is_ok() { return },
                () = stop.wait_until_requested() => return,
            }
        }
    }
}
