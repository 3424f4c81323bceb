//! etcd's v3 API, as gRPC and as JSON.
//!
//! `dispatch` decodes a request, calls the handler of its method, and encodes the reply or the
//! status. The handlers are grouped by service; `cluster` has most of Maintenance, and Auth.

mod budget;
mod call;
mod cluster;
mod elections;
mod encoding;
mod errors;
pub(super) mod grpc;
mod kv;
mod large_message;
mod large_range;
mod leases;
mod locks;
mod members;
mod method;
pub mod proto;
mod reply;
mod scan;
mod schemas;
mod snapshot;
mod status;
mod translate;
mod watch;
mod watch_events;
mod write_response;

use axum::extract::{Request, State};
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use axum::response::Response;
use bitacora_admission::Class;

use self::call::Call;
pub(super) use self::call::PARAMS;
pub(super) use self::cluster::{health, version};
pub(super) use self::encoding::Encoding;
use self::encoding::Message;
use self::method::{BodyLimit, Method};
use self::reply::Reply;
pub(super) use self::schemas::schemas;
use self::status::Status;
pub(super) use self::status::to_etcd_error;
use super::App;
use super::common::auth::access::Permission;
use super::common::error::ApiError;
use super::common::names::ETCD_PREFIX;
use super::common::params;
use crate::store::StoreError;

/// Replaces `/v3beta/`, the prefix of older etcd releases, with `/v3/`.
pub(super) fn rewrite_beta_path(request: &mut Request) {
    let path = request.uri().path_and_query().map(PathAndQuery::as_str);
    if let Some(call) = path.and_then(|path| path.strip_prefix("/v3beta/")) {
        *request.uri_mut() = format!("{ETCD_PREFIX}{call}").parse().unwrap_or_default();
    }
}

/// The permission that the method at this path requires, and its priority.
pub(super) fn method_rules(uri: &Uri) -> Option<(Permission, Class)> {
    find_method(uri).ok().map(Method::spec).map(|spec| (spec.permission, spec.class))
}

fn find_method(uri: &Uri) -> Result<Method, ApiError> {
    Method::from_path(&params::path_suffix(uri, ETCD_PREFIX))
}

/// `POST /v3/{call}`.
pub(super) async fn handle(State(app): State<App>, request: Request) -> Response {
    let encoding = Encoding::from_headers(request.headers());
    let result = match find_method(request.uri()) {
        Ok(method) => dispatch(app, method, request).await.map_err(|it| it.for_method(method)),
        Err(error) => {
            // With an unread body, HTTP/2 resets the stream, and the client may lose the error.
            let _ = Call::read_request::<proto::Empty>(app, BodyLimit::Small, request).await;
            Err(error.into())
        }
    };
    result.unwrap_or_else(|status| status.into_response(encoding))
}

async fn dispatch(app: App, method: Method, request: Request) -> Result<Response, Status> {
    if call::requires_leader(request.headers()) && !app.store.has_leader() {
        return Err(StoreError::NoLeader.into());
    }
    let rpc = Incoming { app, method, request };
    match method {
        Method::Range => rpc.serve(kv::range).await,
        Method::Put => rpc.serve(kv::put).await,
        Method::DeleteRange => rpc.serve(kv::delete_range).await,
        Method::Txn => rpc.serve(kv::txn).await,
        Method::Compact => rpc.serve(kv::compact).await,
        Method::Watch => Box::pin(watch::watch(rpc.app, rpc.request)).await,
        Method::LeaseGrant => rpc.serve(leases::grant).await,
        Method::LeaseRevoke => rpc.serve(leases::revoke).await,
        Method::LeaseKeepAlive if grpc::is_stream(&rpc.request) => {
            leases::keep_alive_stream(rpc.app, rpc.request)
        }
        Method::LeaseKeepAlive => rpc.serve(leases::keep_alive).await,
        Method::LeaseKeepAliveBatch => rpc.serve(leases::keep_alive_batch).await,
        Method::LeaseTimeToLive => rpc.serve(leases::time_to_live).await,
        Method::LeaseLeases => rpc.serve(leases::list).await,
        Method::MemberList => rpc.serve(members::list).await,
        Method::MemberRemove => rpc.serve(members::remove).await,
        Method::MoveLeader => rpc.serve(members::move_leader).await,
        Method::Snapshot => rpc.serve(snapshot::snapshot).await,
        Method::HealthCheck => rpc.serve(cluster::check_health).await,
        Method::Alarm => rpc.serve(cluster::alarm).await,
        Method::Status => rpc.serve(cluster::status).await,
        Method::Defragment => rpc.serve(cluster::defragment).await,
        Method::HashKv | Method::Hash => rpc.serve(cluster::hash_kv).await,
        Method::Authenticate => Box::pin(cluster::authenticate(rpc.app, rpc.request)).await,
        Method::AuthStatus => rpc.serve(cluster::auth_status).await,
        Method::Lock => rpc.serve(locks::lock).await,
        Method::Unlock => rpc.serve(locks::unlock).await,
        Method::Campaign => rpc.serve(elections::campaign).await,
        Method::Proclaim => rpc.serve(elections::proclaim).await,
        Method::Leader => rpc.serve(elections::leader).await,
        Method::Observe => Box::pin(elections::observe(rpc.app, rpc.request)).await,
        Method::Resign => rpc.serve(elections::resign).await,
    }
}

/// A request whose body is not read yet.
struct Incoming {
    app: App,
    method: Method,
    request: Request,
}

impl Incoming {
    /// Serves a method that has one request and one response.
    async fn serve<Q: Message, R: Message, F>(
        self,
        handler: impl FnOnce(Call, Q) -> F,
    ) -> Result<Response, Status>
    where
        F: Future<Output = Result<Reply<R>, Status>>,
    {
        let (call, request) =
            Call::read_request(self.app.clone(), self.method.spec().body, self.request).await?;
        let encoding = call.encoding;
        // Boxed: otherwise each request would allocate the size of the largest handler.
        let reply = Box::pin(handler(call, request)).await?;
        reply.into_response(&self.app, self.method, encoding).await
    }
}
