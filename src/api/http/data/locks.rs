//! Locks: `POST /v1/locks/{name}` waits in the queue, and `GET` lists the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Json;
use axum::http::HeaderMap;
use bitacora_api_types::{LockClient, LockQueue};
use bitacora_state::command::txn::{Condition, Field, KeyRange, Operand, Relation, Txn, TxnOp};
use bitacora_state::command::{Command, LOCK_VALUE_MAX_BYTES, Outcome, Typing};
use bitacora_tasks::OnError;
use bitacora_types::{Index, IndexEntry, Key, KeyEntry, LeaseId, Right, Value};
use tokio::time::{sleep, timeout_at};

use super::leases;
use super::put::content_type;
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::common::fields::item;
use crate::api::common::on_drop::OnDrop;
use crate::api::forward::route;
use crate::api::http::extract::{Context, WithBody};
use crate::api::http::params::{self, Param, ParamKind, Params};
use crate::api::service::lock::{LockRequest, Waiter};
use crate::api::service::read;
use crate::store::{Consistency, ErrorCode, StoreError, WriteOutcome, lock_key_range};

const SLOTS_MAX: u64 = 1000;
const TTL_DEFAULT_MS: u64 = 10_000;
/// The listing of a queue ends after this many bytes of values.
const LISTED_MAX_BYTES: usize = 1 << 20;
/// `/` and the id of a lease, which follow the name.
const SUFFIX_BYTES: usize = 17;
const KEEP_ALIVE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Parameters of `POST /v1/locks/{name}`.
pub(crate) const ACQUIRE_PARAMS: &[Param] = &[
    Param::new(
        "lease",
        ParamKind::Text("LeaseId", None),
        "The client's lease. A request with the same lease keeps its position in the queue.",
    ),
    Param::new(
        "ttl",
        ParamKind::Text("Duration", Some("10s")),
        "Without `lease`: the TTL of a new one. It is revoked if the client does not get the lock.",
    ),
    Param::new(
        "slots",
        ParamKind::Number {
            min: 1,
            max: SLOTS_MAX,
            default: Some(1),
        },
        "How many clients may have the lock at the same time.",
    ),
    params::TIMEOUT,
    params::FORWARD,
];

/// The lease of a client's key.
#[derive(Clone, Copy)]
enum LeaseSource {
    /// The client has brought it, and stays in the queue after an error.
    Client,
    /// This node grants it, and revokes it unless the client gets the lock.
    Node { ttl_ms: u64 },
}

/// The parameters of a request for a lock.
struct AcquireParams {
    lease: LeaseId,
    source: LeaseSource,
    slots: usize,
}

impl AcquireParams {
    /// `new_lease` is for a client that names none.
    fn take(
        params: &mut Params,
        headers: &HeaderMap,
        new_lease: LeaseId,
    ) -> Result<Self, ApiError> {
        params::refuse_precondition(headers)?;
        let lease = params
            .text("lease")?
            .map(|lease| lease.parse())
            .transpose()?;
        if lease.is_none() {
            let why = "possible only with lease=, a lease of your own from POST /v1/leases: then \
                       the same request keeps its position in the queue";
            params::refuse_idempotency_key(headers, why)?;
        }
        let ttl_ms = params.duration("ttl")?.map(params::check_ttl).transpose()?;
        let slots = params.number("slots", 1, SLOTS_MAX)?.unwrap_or(1);
        let source = match (lease, ttl_ms) {
            (Some(_), Some(_)) => {
                return Err(params::bad_parameter("ttl", "use lease or ttl, not both"));
            }
            (Some(_), None) => LeaseSource::Client,
            (None, _) => LeaseSource::Node {
                ttl_ms: ttl_ms.unwrap_or(TTL_DEFAULT_MS),
            },
        };
        Ok(Self {
            lease: lease.unwrap_or(new_lease),
            source,
            slots: usize::try_from(slots).unwrap_or(usize::MAX),
        })
    }
}

/// `POST /v1/locks/{name}`.
pub(crate) async fn acquire(
    name: RequestedKeys<Key>,
    WithBody { mut context, body }: WithBody,
) -> Result<Json<LockClient>, ApiError> {
    let (name, queue) = parse_name(name)?;
    let options = context.write_options()?;

    // The responses reveal the other clients in the queue.
    for right in [Right::Write, Right::Read] {
        context.access.check_keys(right, &queue)?;
    }
    let new_lease = context.app.store.new_lease_id();
    let AcquireParams {
        lease,
        source,
        slots,
    } = AcquireParams::take(&mut context.params, &context.head.headers, new_lease)?;
    check_value_len(&body)?;
    let value = Value::with_content_type(&body, content_type(&context.head.headers)?)?;
    if !context.may_forward {
        route::require_leader(&context.app, &context.head.uri, context.deadline).await?;
    }

    let request = LockRequest {
        name: name.as_bytes().to_vec(),
        key: Key::new([name.as_bytes(), format!("/{lease}").as_bytes()].concat())?,
        slots,
        value_bytes: body.len(),
    };
    let optional_token = context.optional_token.as_ref();
    let waiter = Waiter::new(
        &context.app,
        &context.access,
        optional_token,
        options,
        request,
    )?;
    let acquisition = Acquisition {
        context: &context,
        waiter: Arc::new(waiter),
        lease,
        source,
    };
    Box::pin(acquisition.run(value)).await.map(Json)
}

/// What the HTTP API adds to a [`Waiter`]: a deadline, and the keep-alives of the client's lease.
struct Acquisition<'a> {
    context: &'a Context,
    waiter: Arc<Waiter>,
    lease: LeaseId,
    source: LeaseSource,
}

impl Acquisition<'_> {
    /// The outcome of an error is about the client's key in the queue, which may become the holder.
    async fn run(&self, value: Value) -> Result<LockClient, ApiError> {
        if self.waiter.entry().is_some() {
            let resumed = self.until_deadline(self.resume(&value)).await?;
            if let Some(client) = resumed {
                return Ok(client);
            }
        }

        let is_enqueued = AtomicBool::new(false);
        // It also runs if the client disconnects.
        let cleanup = OnDrop::new(|| self.spawn_revocation(is_enqueued.load(Ordering::Relaxed)));
        let enqueue = Command::Txn(self.enqueue_txn(value));
        let queued_at = match self.waiter.enqueue(enqueue).await {
            Ok(receipt) => receipt.position.index,
            Err(error) => {
                if error.write_outcome() == Some(WriteOutcome::NotApplied) {
                    cleanup.disarm();
                }
                return Err(error);
            }
        };
        is_enqueued.store(true, Ordering::Relaxed);

        let acquire = async { self.take_lock(self.wait_for_turn(queued_at).await?).await };
        let client = self.until_deadline(acquire).await?;
        cleanup.disarm();
        Ok(client)
    }

    /// Puts the key at the end of the queue. A key that is there already keeps its position.
    fn enqueue_txn(&self, value: Value) -> Txn {
        let lease = Some(self.lease);
        let mut ops = Vec::new();
        if let LeaseSource::Node { ttl_ms } = self.source {
            ops.push(TxnOp::Grant { lease, ttl_ms });
        }
        ops.push(TxnOp::Put {
            key: self.waiter.request.key.clone(),
            value,
            typing: Typing::Exact,
            expiry: lease.into(),
        });
        ops.into()
    }

    /// Waits with the key that an earlier request has set. `None` if that key has left the queue
    /// before this request. Cancel-safe.
    async fn resume(&self, value: &Value) -> Result<Option<LockClient>, ApiError> {
        self.with_keep_alives(self.waiter.catch_up()).await?;
        let Some(entry) = self.waiter.entry() else {
            return Ok(None);
        };
        let created = entry.metadata().create_index;
        // Nothing is written before the turn, because clients repeat their requests every few
        // seconds.
        let mut entry = self.wait_for_turn(created).await?;
        if self.needs_rewrite(&entry, value).await? {
            self.rewrite_key(created, value.clone()).await?;
            entry = self.wait_for_turn(created).await?;
        }
        self.take_lock(entry).await.map(Some)
    }

    /// Whether the key differs from what this request would set, or an etcd call may have set it.
    /// Such a call removes the key when it fails, unless the key was set again.
    async fn needs_rewrite(&self, entry: &IndexEntry, value: &Value) -> Result<bool, ApiError> {
        if shares_keys_with_etcd(self.lease) || entry.metadata().lease != Some(self.lease) {
            return Ok(true);
        }
        let (_, entry) = self.load(entry.clone()).await?;
        Ok(entry.value() != value)
    }

    /// Sets the key again, unless it has left the queue.
    async fn rewrite_key(&self, created: Index, value: Value) -> Result<(), ApiError> {
        let is_queued = Condition {
            keys: KeyRange::from(&self.waiter.request.key),
            relation: Relation::Equal,
            operand: Operand::Number(Field::CreateIndex, created.get()),
        };
        let rewrite = Txn {
            conditions: vec![is_queued],
            ..self.enqueue_txn(value)
        };
        self.waiter.enqueue(Command::Txn(rewrite)).await?;
        Ok(())
    }

    /// Gives the lease its full TTL, when it is the turn of the client's `entry`. Cancel-safe.
    async fn take_lock(&self, entry: IndexEntry) -> Result<LockClient, ApiError> {
        // The key could expire while the client keeps its own lease alive.
        if entry.metadata().lease != Some(self.lease) {
            let detail = format!(
                "another write has taken the client's key out of its lease {}; repeat the request",
                self.lease
            );
            return Err(ApiError::new(ErrorCode::TxnFailed, detail));
        }
        leases::renew(self.context, self.lease).await?;
        Ok(lock_client(&self.load(entry).await?))
    }

    async fn load(&self, entry: IndexEntry) -> Result<(Key, KeyEntry), StoreError> {
        let Context {
            app,
            budget,
            deadline,
            ..
        } = self.context;
        let client = (self.waiter.request.key.clone(), entry);
        app.store.load(budget, *deadline, client).await
    }

    async fn wait_for_turn(&self, queued_at: Index) -> Result<IndexEntry, ApiError> {
        let held = self.with_keep_alives(self.waiter.wait(queued_at)).await?;
        held.ok_or_else(|| {
            let detail = format!(
                "the client has left the queue: its key was deleted, or its lease {} has expired \
                 or was revoked",
                self.lease
            );
            ApiError::new(ErrorCode::LeaseNotFound, detail)
        })
    }

    /// Runs a step of a client that is in the queue. `step` must be cancel-safe.
    async fn until_deadline<T>(
        &self,
        step: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        timeout_at(self.context.deadline, step)
            .await
            .unwrap_or_else(|_| Err(self.timeout_error()))
            .map_err(|error| self.with_outcome(error))
    }

    /// `wait` must be cancel-safe.
    async fn with_keep_alives<T>(
        &self,
        wait: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            result = wait => Ok(result?),
            error = self.keep_alive() => Err(error),
        }
    }

    /// Keeps the lease alive while the client waits. Returns when the leader refuses that.
    async fn keep_alive(&self) -> ApiError {
        loop {
            let pause = match leases::renew(self.context, self.lease).await {
                Ok(remaining) => remaining / 3,
                Err(error) if is_refusal(error.code()) => return error,
                Err(_) => KEEP_ALIVE_RETRY_DELAY,
            };
            sleep(pause).await;
        }
    }

    /// Why the client does not have the lock at its deadline.
    fn timeout_error(&self) -> ApiError {
        let store = &self.context.app.store;
        if let Err(reason) = store.check_in_sync() {
            return ApiError::new(ErrorCode::NotReady, reason);
        }
        let LockRequest {
            name, key, slots, ..
        } = &self.waiter.request;
        let queue = match store.lock_queue(name) {
            Ok(queue) => queue,
            Err(error) => return error.into(),
        };
        let is_waiting = queue.iter().skip(*slots).any(|(queued, _)| queued == key);
        match queue.into_iter().next() {
            Some((holder, _)) if is_waiting => StoreError::LockHeld { holder }.into(),
            _ => {
                let detail = "the client has joined the queue, but its turn was not confirmed in \
                              time; use a longer timeout=";
                ApiError::new(ErrorCode::Timeout, detail)
            }
        }
    }

    /// Adds the outcome to the error of a client that has been in the queue.
    fn with_outcome(&self, error: ApiError) -> ApiError {
        let outcome = match (error.code(), self.source) {
            (ErrorCode::LockHeld, LeaseSource::Client) => WriteOutcome::Applied,
            (ErrorCode::LockHeld | ErrorCode::LeaseNotFound, _) => WriteOutcome::NotApplied,
            _ => WriteOutcome::Unknown,
        };
        error.with_outcome(outcome)
    }

    /// Takes the client out of the queue, unless it has a lease of its own. The task keeps the
    /// waiter's permit, which bounds the number of these tasks.
    fn spawn_revocation(&self, is_enqueued: bool) {
        if matches!(self.source, LeaseSource::Client) {
            return;
        }
        let waiter = self.waiter.clone();
        let lease = self.lease;
        let task = async move {
            let attempt = || revoke(&waiter, lease, is_enqueued);
            if attempt().await.is_err() {
                waiter.retry_cleanup(attempt).await;
            }
        };
        let tasks = &self.context.app.tasks;
        tasks.spawn("lock-dequeue", OnError::Log, task);
    }
}

/// Whether both APIs have the same keys for this lease. Only the HTTP API pads its id with zeros.
fn shares_keys_with_etcd(lease: LeaseId) -> bool {
    lease.to_string() == format!("{:x}", lease.get())
}

/// Whether a keep-alive with this error would fail again.
const fn is_refusal(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::LeaseNotFound | ErrorCode::PermissionDenied)
}

/// Revokes the lease that this node has granted for a waiter.
async fn revoke(waiter: &Waiter, lease: LeaseId, is_enqueued: bool) -> Result<(), ApiError> {
    let deadline = waiter.cleanup_deadline();
    // Otherwise the grant could be applied after the revocation.
    if !is_enqueued {
        let receipt = waiter.cancel_enqueue(deadline).await?;
        if !matches!(receipt.outcome, Outcome::Txn(_)) {
            return Ok(());
        }
    }
    let revoke = TxnOp::Revoke {
        lease,
        granted: None,
    };
    let revoke = Command::Txn(vec![revoke].into());
    waiter.propose_cleanup(&revoke, deadline).await?;
    Ok(())
}

fn check_value_len(body: &[u8]) -> Result<(), ApiError> {
    if body.len() > LOCK_VALUE_MAX_BYTES {
        let detail = format!("the body of a lock may have at most {LOCK_VALUE_MAX_BYTES} bytes");
        return Err(ApiError::new(ErrorCode::ValueTooLarge, detail));
    }
    Ok(())
}

/// `GET /v1/locks/{name}`.
pub(crate) async fn get_queue(
    name: RequestedKeys<Key>,
    context: Context,
) -> Result<Json<LockQueue>, ApiError> {
    let Context {
        app,
        head,
        access,
        budget,
        deadline,
        may_forward,
        ..
    } = context;
    let (name, queue_keys) = parse_name(name)?;
    access.check_keys(Right::Read, &queue_keys)?;
    if !may_forward {
        route::require_leader(&app, &head.uri, deadline).await?;
    }
    read::barrier(&app, &access, Consistency::Linearizable, deadline).await?;

    let mut bytes = 0_usize;
    let fits = |(_, entry): &(Key, IndexEntry)| {
        bytes = bytes.saturating_add(entry.stored_len());
        bytes <= LISTED_MAX_BYTES
    };
    let queue = app.store.lock_queue(name.as_bytes())?;
    let queue: Vec<_> = queue.into_iter().take_while(fits).collect();
    let loaded = app.store.load(&budget, deadline, queue).await?;
    let queue = loaded.iter().map(lock_client).collect();
    Ok(Json(LockQueue { queue }))
}

/// The name of a lock, and the keys of the clients in its queue.
fn parse_name(name: RequestedKeys<Key>) -> Result<(Key, KeyRange), ApiError> {
    let name = name.unchecked_for_command();
    // Each client appends its lease to the name, and the result must still be a valid key.
    let client_key_len = name.as_bytes().len().saturating_add(SUFFIX_BYTES);
    Key::new(vec![0; client_key_len])?;
    let queue_keys = lock_key_range(name.as_bytes());
    Ok((name, queue_keys))
}

fn lock_client((key, entry): &(Key, KeyEntry)) -> LockClient {
    LockClient {
        item: item(key, entry),
        token: entry.metadata().create_index.get(),
    }
}
