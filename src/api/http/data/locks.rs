//! Locks: `POST /v1/locks/{name}` waits in the queue, and `GET` lists the queue.

use std::convert::Infallible;

use axum::extract::{Request, State};
use axum::http::{Method, Uri, request::Parts};
use axum::response::Response;
use bitacora_state::command::LOCK_VALUE_MAX_BYTES;
use bitacora_state::command::txn::KeyRange;
use bitacora_tasks::{OnError, Stop};
use bitacora_types::{Key, KeyEntry, LeaseId, Right, Value};
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::leases;
use super::put::content_type;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{Item, item, to_json};
use crate::api::common::forward::{self, Served};
use crate::api::common::lock::{SHUTDOWN_GRACE, acquire_waiter_permit};
use crate::api::common::names::{HOP, LEASES, LOCKS};
use crate::api::common::on_drop::OnDrop;
use crate::api::common::params::{self, Kind, Param, Params};
use crate::api::common::traced::trace_of;
use crate::api::common::{body, receipt};
use crate::store::{ErrorCode, LockRequest, StoreError, WriteOptions, below};

const SLOTS_MAX: u64 = 1000;
const TTL_DEFAULT_MS: u64 = 10_000;
/// The listing of a queue ends after this many bytes of values.
const SHOWN_MAX_BYTES: usize = 1 << 20;
/// `/` and the id of a lease, which follow the name.
const SUFFIX_BYTES: usize = 17;

/// Parameters of `POST /v1/locks/{name}`.
pub(crate) const LOCK: &[Param] = &[
    Param::new(
        "lease",
        Kind::Text("LeaseId", None),
        "The client's lease. A request with the same lease keeps its position in the queue.",
    ),
    Param::new(
        "ttl",
        Kind::Text("Duration", Some("10s")),
        "Without `lease`: the TTL of a new one. It is revoked if the client does not get the lock.",
    ),
    Param::new(
        "slots",
        Kind::Number(1, SLOTS_MAX, Some(1)),
        "How many clients may have the lock at the same time.",
    ),
    params::TIMEOUT,
    params::FORWARD,
];

/// A client that holds a lock or waits for it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LockClient {
    #[serde(flatten)]
    item: Item,
    /// The fencing token.
    token: u64,
}

/// The holder of a lock, and then the clients that wait for it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LockQueue {
    line: Vec<LockClient>,
}

/// `POST /v1/locks/{name}`.
pub(crate) async fn take(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let (head, incoming) = request.into_parts();
    let (name, access) = (name_of(&head.uri)?, Access::of(&app, &head.extensions));
    // The responses reveal the other clients in the queue.
    [Right::Write, Right::Read].iter().try_for_each(|right| access.check_keys(*right, &name.1))?;
    let name = name.0;
    params::no_precondition(&head.headers)?;
    let mut params = Params::parse(&head.uri)?;
    let lease = params.text("lease")?.map(|lease| lease.parse()).transpose()?;
    if lease.is_none() {
        let why = "possible only with lease=, a lease of your own from POST /v1/leases: then the \
                   same request keeps its position in the queue";
        params::no_write_id(&head.headers, why)?;
    }
    let ttl_ms = params.duration("ttl")?.map(params::check_ttl).transpose()?;
    let slots = params.number("slots", 1, SLOTS_MAX)?.unwrap_or(1);
    let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    params.finish(LOCK)?;
    if lease.is_some() && ttl_ms.is_some() && !head.headers.contains_key(HOP) {
        return Err(params::bad("ttl", "use lease or ttl, not both"));
    }
    let body = body::read(incoming, &head, &app, deadline).await?;
    if body.len() > LOCK_VALUE_MAX_BYTES {
        let detail = format!("the body of a lock may have at most {LOCK_VALUE_MAX_BYTES} bytes");
        return Err(ApiError::new(ErrorCode::ValueTooLarge, detail));
    }
    let ttl_ms = ttl_ms.or(lease.is_none().then_some(TTL_DEFAULT_MS));
    let wish = LockRequest {
        name,
        value: Value::typed(&body, content_type(&head.headers)?)?,
        lease: lease.unwrap_or_else(|| app.store.new_lease_id()),
        ttl_ms,
        slots: usize::try_from(slots).unwrap_or(usize::MAX),
    };
    let place = acquire_waiter_permit(&app)?;
    let how = WriteOptions { by: access.by(), acks: None, trace: trace_of(&head), deadline };
    // With the same lease, the next leader finds the client in the queue.
    let with_lease = lease.is_none() && may_forward;
    let uri = if with_lease { uri_of(&wish) } else { head.uri.clone() };
    let routed = forward::Request::new(&head, body, deadline, may_forward);
    let routed = forward::Request { uri: &uri, is_repeatable: true, ..routed };
    // A client that disconnects or does not get the lock leaves the queue, unless it has a lease of
    // its own. The leader leaves this to the node that has chosen the lease: a late copy of the
    // request must not release a lock that the client has acquired since.
    let leave = OnDrop::new(|| {
        if lease.is_none() {
            let leave = leave_line(app.clone(), wish.lease, head.clone(), place);
            app.tasks.spawn("leave-line", OnError::Log, leave);
        }
    });
    let stand_and_wait = async || {
        stand_in_line(&app, wish.clone(), how.clone()).await?;
        app.store.wait_in_line(&wish, deadline).await
    };
    // Cancel-safe: the client leaves the queue.
    let response = tokio::select! {
        served = forward::on_leader(&app, &routed, stand_and_wait) => match served? {
            Served::Elsewhere(response) => response,
            Served::Here(client) => receipt::json(to_json(&lock_client(&client))),
        },
        () = must_end(app.tasks.stop()) => return Err(StoreError::ShuttingDown.into()),
    };
    if response.status().is_success() {
        leave.disarm();
    }
    Ok(response)
}

/// Waits until a request for a lock must end because this node stops. If the node led, it has
/// transferred leadership by then, and the new leader has the request.
async fn must_end(stop: Stop) {
    stop.requested().await;
    tokio::time::sleep(SHUTDOWN_GRACE).await;
}

/// Enqueues the client, even if its request is cancelled meanwhile.
async fn stand_in_line(app: &App, wish: LockRequest, how: WriteOptions) -> Result<(), StoreError> {
    let (store, stop, (tell, told)) = (app.store.clone(), app.tasks.stop(), oneshot::channel());
    let stand = async move {
        // Cancel-safe: the caller ends at the same time.
        tokio::select! {
            stands = store.stand_in_line(&wish, how) => drop(tell.send(stands)),
            () = must_end(stop) => {}
        }
        Ok::<(), Infallible>(())
    };
    app.tasks.spawn("stand-in-line", OnError::Log, stand.in_current_span());
    told.await.unwrap_or(Err(StoreError::ShuttingDown))
}

/// Revokes a lease that this node has chosen. If this fails, the lease expires. Holds the client's
/// permit meanwhile, which bounds the number of these tasks.
async fn leave_line(
    app: App,
    lease: LeaseId,
    client: Parts,
    _place: OwnedSemaphorePermit,
) -> Result<(), Infallible> {
    let head = forward::head(Method::DELETE, &format!("{LEASES}{lease}"), &client);
    let is_stopping = app.tasks.stop().is_requested();
    let left = if is_stopping { SHUTDOWN_GRACE } else { app.config.limits.request_timeout };
    let deadline = Instant::now() + left;
    let by = Access::of(&app, &head.extensions).by();
    let how = WriteOptions { by, acks: None, trace: None, deadline };
    let routed = forward::Request::new(&head, Bytes::new(), deadline, true);
    let routed = forward::Request { is_repeatable: true, ..routed };
    let _ = forward::on_leader(&app, &routed, || app.store.leave_line(lease, how.clone())).await;
    Ok(())
}

/// The request with the lease that this node has chosen.
fn uri_of(wish: &LockRequest) -> Uri {
    let LockRequest { name, lease, ttl_ms, slots, .. } = wish;
    let name = percent_encode(name.as_bytes(), NON_ALPHANUMERIC);
    let ttl_ms = ttl_ms.unwrap_or(TTL_DEFAULT_MS);
    let uri = format!("{LOCKS}{name}?lease={lease}&ttl={ttl_ms}ms&slots={slots}");
    uri.parse().unwrap_or_default()
}

/// `GET /v1/locks/{name}`.
pub(crate) async fn line(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let (name, below) = name_of(&head.uri)?;
    Access::of(&app, &head.extensions).check_keys(Right::Read, &below)?;
    let find = |()| {
        let mut bytes = 0_usize;
        let fits = |(_, entry): &&(Key, KeyEntry)| {
            bytes = bytes.saturating_add(entry.value().stored().len());
            bytes <= SHOWN_MAX_BYTES
        };
        let line = app.store.line(name.as_bytes())?;
        let line: Vec<_> = line.iter().take_while(fits).map(lock_client).collect();
        Ok(LockQueue { line })
    };
    leases::lead(&app, &head, leases::ONE, |_| Ok(()), find).await
}

/// The name of a lock, and the keys of the clients in its queue.
fn name_of(uri: &Uri) -> Result<(Key, KeyRange), ApiError> {
    let name = params::key(uri, LOCKS)?.for_command();
    // Each client adds its lease.
    Key::new(vec![0; name.as_bytes().len().saturating_add(SUFFIX_BYTES).max(1)])?;
    let below = below(name.as_bytes());
    Ok((name, below))
}

fn lock_client((key, entry): &(Key, KeyEntry)) -> LockClient {
    LockClient { item: item(key, entry, false), token: entry.numbers().create_index.get() }
}
