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

use axum::extract::Request;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use axum::response::Response;
use bitacora_admission::Class;
use bitacora_etcd_api::{errors, proto, translate};
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};

use self::call::Call;
pub(super) use self::call::PARAMS;
pub(super) use self::encoding::Encoding;
use self::encoding::Message;
pub(super) use self::maintenance::{health, version};
use self::method::{BodyLimit, Method};
use self::reply::Reply;
pub(super) use self::schemas::schemas;
use self::status::Status;
pub(super) use self::status::to_etcd_error;
use super::App;
use super::common::auth::access::Permission;
use super::common::error::ApiError;
use super::common::params;
use super::common::paths::ETCD_PREFIX;
use crate::store::StoreError;

/// Replaces `/v3beta/`, the prefix of older etcd releases, with `/v3/`.
pub(super) fn rewrite_beta_path(request: &mut Request) {
    let path = request.uri().path_and_query().map(PathAndQuery::as_str);
    if let Some(call) = path.and_then(|path| path.strip_prefix("/v3beta/")) {
        // The rest comes from a valid URI, so the result is valid too.
        *request.uri_mut() = format!("{ETCD_PREFIX}{call}").parse().unwrap_or_default();
    }
}

/// The permission that the method at this path requires, and its priority. `None` if there is no
/// such method, which [`handle`] reports.
pub(super) fn method_rules(uri: &Uri) -> Option<(Permission, Class)> {
    let spec = find_method(uri).ok()?.spec();
    Some((spec.permission, spec.class))
}

fn find_method(uri: &Uri) -> Result<Method, ApiError> {
    Method::from_path(&params::path_suffix(uri, ETCD_PREFIX))
}

/// `POST /v3/{call}`. Each method has a future of its own size.
pub(super) fn handle(request: Request, app: App) -> BoxFuture<'static, Response> {
    let method = match find_method(request.uri()) {
        Ok(method) => method,
        Err(error) => return refuse(app, request, error.into()).boxed(),
    };
    let is_leaderless = call::requires_leader(request.headers()) && !app.store.has_leader();
    let rpc = Incoming {
        app,
        method,
        request,
    };
    if is_leaderless {
        return rpc.serve_raw(|_, _| ready(Err(StoreError::NoLeader.into())));
    }
    dispatch(rpc)
}

async fn refuse(app: App, request: Request, status: Status) -> Response {
    let encoding = Encoding::from_headers(request.headers());
    // With an unread body, HTTP/2 resets the stream, and the client may lose the error. The request
    // is refused anyway, so it does not matter whether the body is valid.
    let _ = Call::read_request::<proto::Empty>(app, BodyLimit::Small, request).await;
    status.into_response(encoding)
}

fn dispatch(rpc: Incoming) -> BoxFuture<'static, Response> {
    match rpc.method {
        Method::Range => rpc.serve(kv::range),
        Method::Put => rpc.serve(kv::put),
        Method::DeleteRange => rpc.serve(kv::delete_range),
        Method::Txn => rpc.serve(kv::txn),
        Method::Compact => rpc.serve(kv::compact),
        Method::Watch => rpc.serve_raw(watch::watch),
        Method::LeaseGrant => rpc.serve(leases::grant),
        Method::LeaseRevoke => rpc.serve(leases::revoke),
        Method::LeaseKeepAlive if grpc::is_stream(&rpc.request) => {
            rpc.serve_raw(|app, request| ready(leases::keep_alive_stream(app, request)))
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

/// A request whose body is not read yet.
struct Incoming {
    app: App,
    method: Method,
    request: Request,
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
        let Self {
            app,
            method,
            request,
        } = self;
        let (head, body) = request.into_parts();
        let mut call = Call::new(app.clone(), head);
        let encoding = call.encoding;
        let respond = Box::pin(async move {
            let request = call.read_message(method.spec().body, body).await?;
            let reply = handler(call, request).await?;
            reply.into_response(&app, method, encoding).await
        });
        respond
            .unwrap_or_else(move |status| status.for_method(method).into_response(encoding))
            .boxed()
    }

    /// Serves a method whose handler reads the body.
    fn serve_raw<F>(self, handler: fn(App, Request) -> F) -> BoxFuture<'static, Response>
    where
        F: Future<Output = Result<Response, Status>> + Send + 'static,
    {
        let Self {
            app,
            method,
            request,
        } = self;
        let encoding = Encoding::from_headers(request.headers());
        Box::pin(async move {
            let result = handler(app, request).await;
            result.unwrap_or_else(|status| status.for_method(method).into_response(encoding))
        })
    }
}
