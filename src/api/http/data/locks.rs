//! Locks: `POST /v1/locks/{name}` waits in the queue, and `GET` lists the queue.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::http::{HeaderMap, Uri};
use bitacora_admission::{Budget, Permit};
use bitacora_api_types::{LockClient, LockQueue};
use bitacora_state::command::txn::{KeyRange, TxnOp};
use bitacora_state::command::{Command, LOCK_VALUE_MAX_BYTES};
use bitacora_tasks::{OnError, StopToken};
use bitacora_types::{IndexEntry, Key, KeyEntry, LeaseId, Right, Value};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::put::content_type;
use crate::api::App;
use crate::api::common::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::common::fields::item;
use crate::api::common::forward::{self, Served};
use crate::api::common::headers::FORWARDED_BY;
use crate::api::common::lock::{
    CleanupAuthor, SHUTDOWN_GRACE, acquire_waiter_permit, cleanup_deadline, propose_cleanup,
    retry_cleanup,
};
use crate::api::common::on_drop::OnDrop;
use crate::api::common::paths::LOCKS_PREFIX;
use crate::api::common::{read, route};
use crate::api::http::extract::{Context, WithBody};
use crate::api::http::params::{self, Param, ParamKind, Params};
use crate::store::{
    Consistency, ErrorCode, LockRequest, StoreError, WriteOptions, WriteOutcome, lock_key_range,
};

const SLOTS_MAX: u64 = 1000;
const TTL_DEFAULT_MS: u64 = 10_000;
/// The listing of a queue ends after this many bytes of values.
const LISTED_MAX_BYTES: usize = 1 << 20;
/// `/` and the id of a lease, which follow the name.
const SUFFIX_BYTES: usize = 17;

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

/// The parameters of a request for a lock.
struct AcquireParams {
    /// The client's own lease. Without it, this node chooses one.
    lease: Option<LeaseId>,
    /// The TTL of the lease, if it must be granted.
    ttl_ms: Option<u64>,
    slots: usize,
}

impl AcquireParams {
    fn take(params: &mut Params, headers: &HeaderMap) -> Result<Self, ApiError> {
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
        let mut ttl_ms = params.duration("ttl")?.map(params::check_ttl).transpose()?;
        let slots = params.number("slots", 1, SLOTS_MAX)?.unwrap_or(1);
        // A forwarded request has both if the follower has chosen the lease.
        if lease.is_some() && ttl_ms.is_some() && !headers.contains_key(FORWARDED_BY) {
            return Err(params::bad_parameter("ttl", "use lease or ttl, not both"));
        }
        if lease.is_none() && ttl_ms.is_none() {
            ttl_ms = Some(TTL_DEFAULT_MS);
        }
        Ok(Self {
            lease,
            ttl_ms,
            slots: usize::try_from(slots).unwrap_or(usize::MAX),
        })
    }
}

/// `POST /v1/locks/{name}`.
pub(crate) async fn acquire(
    name: RequestedKeys<Key>,
    WithBody { mut context, body }: WithBody,
) -> Result<Served<Json<LockClient>>, ApiError> {
    let (name, queue) = parse_name(name)?;
    let options = context.write_options()?;

    // The responses reveal the other clients in the queue.
    for right in [Right::Write, Right::Read] {
        context.access.check_keys(right, &queue)?;
    }
    let AcquireParams {
        lease,
        ttl_ms,
        slots,
    } = AcquireParams::take(&mut context.params, &context.head.headers)?;
    let Context {
        app,
        head,
        access,
        may_forward,
        ..
    } = &context;
    check_value_len(&body)?;
    let lock_request = LockRequest {
        name,
        value: Value::with_content_type(&body, content_type(&head.headers)?)?,
        lease: lease.unwrap_or_else(|| app.store.new_lease_id()),
        ttl_ms,
        slots,
        principal: access.principal(),
    };
    let permit = acquire_waiter_permit(&options.budget, body.len())?;

    // A forwarded request names the lease that this node has chosen. If it is sent again to the
    // next leader, that leader then finds the client in the queue, and does not add it twice.
    let uri = if lease.is_none() && *may_forward {
        uri_with_lease(&lock_request)
    } else {
        head.uri.clone()
    };
    let routed = forward::Request {
        uri,
        is_idempotent: true,
        is_lock_wait: true,
        ..context.to_forward(body)
    };
    // A client that disconnects or does not get the lock leaves the queue, unless it has a lease of
    // its own. The leader leaves this to the node that has chosen the lease: a late copy of the
    // request must not release a lock that the client has acquired since.
    let cleanup = OnDrop::new(|| {
        if lease.is_none() {
            let author = CleanupAuthor::new(access, context.optional_token.as_ref());
            let cleanup = dequeue(
                app.clone(),
                lock_request.lease,
                options.budget.clone(),
                author,
                permit,
            );
            app.tasks.spawn("lock-dequeue", OnError::Log, cleanup);
        }
    });
    let response = wait(app, &routed, &lock_request, &options).await?;
    let is_acquired = match &response {
        Served::Local(_) => true,
        Served::Forwarded(forwarded) => forwarded.status().is_success(),
    };
    if is_acquired {
        cleanup.disarm();
    }
    Ok(response)
}

/// Enqueues the client at the leader, and waits for its turn. The outcome of an error is about its
/// key in the queue, which may become the holder.
async fn wait(
    app: &App,
    routed: &forward::Request<'_>,
    lock_request: &LockRequest,
    options: &WriteOptions,
) -> Result<Served<Json<LockClient>>, ApiError> {
    let is_enqueued = AtomicBool::new(false);
    let enqueue_and_wait = async || {
        enqueue(app, lock_request.clone(), options.clone()).await?;
        is_enqueued.store(true, Ordering::Relaxed);
        let client = app
            .store
            .wait_for_lock(lock_request, options.deadline)
            .await?;
        app.store
            .load(&options.budget, options.deadline, client)
            .await
    };
    // Cancel-safe: the client leaves the queue.
    let served = tokio::select! {
        biased;
        () = shutdown_grace_elapsed(app.tasks.stop_token()) => {
            Err(ApiError::from(StoreError::ShuttingDown).with_outcome(WriteOutcome::Unknown))
        }
        served = forward::serve_or_forward(app, routed, enqueue_and_wait) => served,
    };
    // A TTL is given only for a lease that a node has chosen for the client.
    let has_own_lease = lock_request.ttl_ms.is_none();
    match served {
        Ok(served) => served.try_map(|client| Ok(Json(lock_client(&client)))),
        Err(error) => Err(match error.code() {
            // A client with its own lease stays in the queue.
            ErrorCode::LockHeld if has_own_lease => error.with_outcome(WriteOutcome::Applied),
            ErrorCode::LockHeld | ErrorCode::LeaseNotFound => error,
            _ if is_enqueued.load(Ordering::Relaxed) => error.with_outcome(WriteOutcome::Unknown),
            _ => error,
        }),
    }
}

fn check_value_len(body: &[u8]) -> Result<(), ApiError> {
    if body.len() > LOCK_VALUE_MAX_BYTES {
        let detail = format!("the body of a lock may have at most {LOCK_VALUE_MAX_BYTES} bytes");
        return Err(ApiError::new(ErrorCode::ValueTooLarge, detail));
    }
    Ok(())
}

/// Waits until a request for a lock must end because this node stops. If the node led, it has
/// transferred leadership by then, and the new leader has the request.
async fn shutdown_grace_elapsed(stop: StopToken) {
    stop.wait_until_requested().await;
    tokio::time::sleep(SHUTDOWN_GRACE).await;
}

/// Enqueues the client, even if its request is cancelled meanwhile.
async fn enqueue(
    app: &App,
    lock_request: LockRequest,
    options: WriteOptions,
) -> Result<(), StoreError> {
    let store = app.store.clone();
    let stop = app.tasks.stop_token();
    let (sender, receiver) = oneshot::channel();
    let task = async move {
        // Cancel-safe: the caller ends at the same time.
        tokio::select! {
            result = store.join_lock_queue(&lock_request, options) => drop(sender.send(result)),
            () = shutdown_grace_elapsed(stop) => {}
        }
    };
    app.tasks
        .spawn("lock-enqueue", OnError::Log, task.in_current_span());
    let stopping = || StoreError::OutcomeUnknown {
        reason: "this node is stopping".to_owned(),
    };
    receiver.await.unwrap_or_else(|_| Err(stopping()))
}

/// Revokes a lease that this node has chosen. Holds the client's permit meanwhile, which bounds the
/// number of these tasks.
async fn dequeue(app: App, lease: LeaseId, budget: Budget, author: CleanupAuthor, _permit: Permit) {
    let revoke = TxnOp::Revoke {
        lease,
        granted: None,
    };
    let revoke = Command::Txn(vec![revoke].into());
    let attempt = || {
        propose_cleanup(
            &app,
            &budget,
            &revoke,
            author.clone(),
            cleanup_deadline(&app),
        )
    };
    if attempt().await.is_err() {
        retry_cleanup(&app, attempt).await;
    }
}

/// The request with the lease that this node has chosen.
fn uri_with_lease(lock_request: &LockRequest) -> Uri {
    let LockRequest {
        name,
        lease,
        ttl_ms,
        slots,
        ..
    } = lock_request;
    let name = percent_encode(name.as_bytes(), NON_ALPHANUMERIC);
    let ttl_ms = ttl_ms.unwrap_or(TTL_DEFAULT_MS);
    let uri = format!("{LOCKS_PREFIX}{name}?lease={lease}&ttl={ttl_ms}ms&slots={slots}");
    // The name is percent-encoded, so the URI is valid.
    uri.parse().unwrap_or_default()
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
