//! etcd's API as JSON: `POST /v3/…`. `self::proto` has the messages and translates them.

mod call;
mod cluster;
mod elections;
mod errors;
mod form;
mod grpc;
mod kv;
mod leases;
mod locks;
pub mod proto;
mod room;
mod schemas;
mod watch;

use axum::extract::{Request, State};
use axum::http::uri::PathAndQuery;
use axum::response::Response;
use futures_util::future::{BoxFuture, FutureExt, ready};
use percent_encoding::percent_decode_str;

use self::proto::messages::HeaderResponse;
use super::App;
use super::common::error::ApiError;
use super::common::names::ETCD;
use crate::store::ErrorCode;

use self::call::Call;
pub(super) use self::call::PARAMS;
pub(super) use self::cluster::{authenticate, health, version};
use self::errors::Document;
pub(super) use self::errors::in_their_words;
pub(super) use self::grpc::{enter, leave};
pub(super) use self::schemas::schemas;

/// The calls that change something.
const WRITES: [&str; 6] =
    ["kv/put", "kv/deleterange", "kv/txn", "kv/compaction", "lease/grant", "lease/revoke"];
/// The calls that may have a long body.
const WITH_VALUES: [&str; 4] = ["kv/put", "kv/txn", "election/campaign", "election/proclaim"];
/// What bitacora does in its own way: words in the names of calls, and what to use instead.
const INSTEAD: [(&str, &str); 4] = [
    ("auth/", "`bitacora token` manages who may do what"),
    ("member", "`bitacora cluster` changes the members"),
    ("snapshot", "`bitacora backup` saves all data"),
    ("leader", "`bitacora cluster transfer` changes the leader"),
];

/// etcd also answers at `/v3beta/`, the name that its older releases had.
pub(super) fn rename(request: &mut Request) {
    let path = request.uri().path_and_query().map(PathAndQuery::as_str);
    if let Some(call) = path.and_then(|path| path.strip_prefix("/v3beta/")) {
        *request.uri_mut() = format!("{ETCD}{call}").parse().unwrap_or_default();
    }
}

/// `POST /v3/{call}`.
pub(super) async fn call(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let uri = request.uri().clone();
    let path = percent_decode_str(uri.path()).decode_utf8_lossy();
    let name = path.strip_prefix(ETCD).unwrap_or_default();
    // etcd has both names for some calls.
    let name = name.strip_prefix("kv/").filter(|rest| rest.starts_with("lease/")).unwrap_or(name);
    let answer = match name {
        "watch" => Box::pin(watch::watch(app, request)).await,
        "lease/keepalive" if grpc::is_stream(&request) => leases::keep_alive_each(app, request),
        _ => match Call::read(app, request, WITH_VALUES.contains(&name)).await {
            // The most frequent call needs no box.
            Ok(call) if name == "kv/put" => kv::put(&call).await,
            Ok(call) => answer(name, call).await,
            Err(error) => Err(error),
        },
    };
    if WRITES.contains(&name) { answer.map_err(ApiError::of_write) } else { answer }
}

/// Boxed: otherwise each call would have room for the largest handler.
fn answer(name: &str, call: Call) -> BoxFuture<'static, Result<Response, ApiError>> {
    let of_line = |answer: Result<Response, Document>| Ok(answer.unwrap_or_else(Document::of_line));
    match name {
        "kv/range" => kv::range(call).boxed(),
        "kv/deleterange" => kv::delete_range(call).boxed(),
        "kv/txn" => kv::txn(call).boxed(),
        "kv/compaction" => kv::compact(call).boxed(),
        "lease/grant" => leases::grant(call).boxed(),
        "lease/revoke" => leases::revoke(call).boxed(),
        "lease/keepalive" => leases::keep_alive(call).boxed(),
        "lease/timetolive" => leases::time_to_live(call).boxed(),
        "lease/leases" => leases::list(call).boxed(),
        "lock/lock" => locks::lock(call).map(of_line).boxed(),
        "lock/unlock" => locks::unlock(call).map(of_line).boxed(),
        "election/campaign" => elections::campaign(call).map(of_line).boxed(),
        "election/proclaim" => elections::proclaim(call).map(of_line).boxed(),
        "election/resign" => elections::resign(call).map(of_line).boxed(),
        "election/leader" => elections::leader(call).boxed(),
        "election/observe" => elections::observe(call).map(of_line).boxed(),
        "maintenance/hashkv" | "maintenance/hash" => cluster::hash_kv(call).boxed(),
        _ => ready(answer_now(name, &call)).boxed(),
    }
}

fn answer_now(name: &str, call: &Call) -> Result<Response, ApiError> {
    match name {
        "cluster/member/list" => Ok(cluster::members(call)),
        "maintenance/status" => Ok(cluster::status(call)),
        "maintenance/alarm" => cluster::alarm(call),
        "maintenance/defragment" => Ok(call.form.answer(&HeaderResponse::default())),
        "auth/status" => Ok(cluster::auth_status(call)),
        _ => Err(unknown(name)),
    }
}

fn unknown(name: &str) -> ApiError {
    let lower = name.to_ascii_lowercase();
    let instead =
        INSTEAD.iter().find(|(word, _)| lower.contains(word)).map(|(_, instead)| *instead);
    let instead = instead.unwrap_or("EtcdCall in GET /openapi.json lists all calls");
    ApiError::new(ErrorCode::NoSuchRoute, format!("there is no call {name:?}; {instead}"))
}
