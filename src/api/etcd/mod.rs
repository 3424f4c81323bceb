//! etcd's v3 API, as gRPC and as JSON.
//!
//! `dispatch` decodes a request, calls the handler of its method, and encodes the reply or the
//! status. The handlers are grouped by service.

mod budget;
mod call;
mod cluster;
mod elections;
mod encoding;
pub(super) mod grpc;
mod kv;
mod large_message;
mod large_range;
mod leases;
mod locks;
mod maintenance;
mod method;
mod reply;
mod scan;
mod schemas;
mod snapshot;
mod status;
mod watch;
mod watch_events;
mod write_response;

use std::future::ready;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bitacora_etcd_api::{errors, proto, translate};
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use self::call::Call;
pub(super) use self::call::PARAMS;
pub(super) use self::encoding::Encoding;
use self::encoding::Message;
pub(super) use self::maintenance::{health, version};
pub(super) use self::method::Method;
use self::reply::Reply;
pub(super) use self::schemas::schemas;
use self::status::Status;
pub(super) use self::status::to_etcd_error;
use crate::api::auth::caller::Caller;
use crate::api::service::body;
use crate::store::StoreError;

/// Serves a call in either encoding. Each method has a future of its own size.
pub(super) fn handle(
    method: Option<Method>,
    request: Request,
    caller: Caller,
) -> BoxFuture<'static, Response> {
    let Some(method) = method else {
        return refuse_unknown(request, caller).boxed();
    };
    let is_leaderless = call::requires_leader(request.headers()) && !caller.app.store.has_leader();
    let (head, body) = request.into_parts();
    let rpc = Incoming {
        call: Call::new(caller, method, head),
        body,
    };
    if is_leaderless {
        return rpc.serve_raw(|_, _| ready(Err(StoreError::NoLeader.into())));
    }
    dispatch(rpc)
}

async fn refuse_unknown(request: Request, caller: Caller) -> Response {
    let status = Status::from(method::unsupported(request.uri()));
    let (head, body) = request.into_parts();
    // With an unread body, HTTP/2 resets the stream, and the client may lose the error.
    let deadline = Instant::now() + caller.app.config.limits.request_timeout;
    let _ = body::read_up_to(
        body,
        &head.headers,
        &caller.budget,
        call::SMALL_MAX_BYTES,
        deadline,
    )
    .await;
    status.into_response(Encoding::from_headers(&head.headers))
}

fn dispatch(rpc: Incoming) -> BoxFuture<'static, Response> {
    match rpc.call.method {
        Method::Range => rpc.serve(kv::range),
        Method::Put => rpc.serve(kv::put),
        Method::DeleteRange => rpc.serve(kv::delete_range),
        Method::Txn => rpc.serve(kv::txn),
        Method::Compact => rpc.serve(kv::compact),
        Method::Watch => rpc.serve_raw(watch::watch),
        Method::LeaseGrant => rpc.serve(leases::grant),
        Method::LeaseRevoke => rpc.serve(leases::revoke),
        Method::LeaseKeepAlive if rpc.call.is_grpc_client => {
            rpc.serve_raw(|call, body| ready(leases::keep_alive_stream(call, body)))
        }
        Method::LeaseKeepAlive => rpc.serve(leases::keep_alive),
        Method::LeaseKeepAliveBatch => rpc.serve(leases::keep_alive_batch),
        Method::LeaseTimeToLive => rpc.serve(leases::time_to_live),
        Method::LeaseLeases => rpc.serve(leases::list),
        Method::MemberList => rpc.serve(cluster::list),
        Method::MemberRemove => rpc.serve(cluster::remove),
        Method::MoveLeader => rpc.serve(cluster::move_leader),
        Method::Snapshot => rpc.serve(snapshot::snapshot),
        Method::HealthCheck => rpc.serve(maintenance::check_health),
        Method::Alarm => rpc.serve(maintenance::alarm),
        Method::Status => rpc.serve(maintenance::status),
        Method::Defragment => rpc.serve(maintenance::defragment),
        Method::HashKv | Method::Hash => rpc.serve(maintenance::hash_kv),
        Method::Authenticate => rpc.serve_raw(maintenance::authenticate),
        Method::AuthStatus => rpc.serve(maintenance::auth_status),
        Method::Lock => rpc.serve(locks::lock),
        Method::Unlock => rpc.serve(locks::unlock),
        Method::Campaign => rpc.serve(elections::campaign),
        Method::Proclaim => rpc.serve(elections::proclaim),
        Method::Leader => rpc.serve(elections::leader),
        Method::Observe => rpc.serve_raw(elections::observe),
        Method::Resign => rpc.serve(elections::resign),
    }
}

/// A call whose body is not read yet.
struct Incoming {
    call: Call,
    body: Body,
}

impl Incoming {
    /// Serves a method that has one request and one response.
    fn serve<Q: Message, R: Message, F>(
        self,
        handler: fn(Call, Q) -> F,
    ) -> BoxFuture<'static, Response>
    where
        F: Future<Output = Result<Reply<R>, Status>> + Send + 'static,
    {
        self.serve_raw(move |mut call, body| async move {
            let Call {
                method, encoding, ..
            } = call;
            let app = call.app.clone();
            let request = call.read_message(body).await?;
            let reply = handler(call, request).await?;
            reply.into_response(&app, method, encoding).await
        })
    }

    /// Serves a method whose handler reads the body.
    fn serve_raw<F>(
        self,
        handler: impl FnOnce(Call, Body) -> F + Send + 'static,
    ) -> BoxFuture<'static, Response>
    where
        F: Future<Output = Result<Response, Status>> + Send + 'static,
    {
        let Self { call, body } = self;
        let Call {
            method, encoding, ..
        } = call;
        Box::pin(async move {
            let result = handler(call, body).await;
            result.unwrap_or_else(|status| status.for_method(method).into_response(encoding))
        })
    }
}
