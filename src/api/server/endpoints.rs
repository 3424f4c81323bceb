//! The table of all endpoints for clients. The router, metrics, traces, `GET /` and
//! `GET /openapi.json` are built from it.

use std::sync::LazyLock;

use axum::extract::State;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::on;
use bitacora_peer::Rpc;
use bitacora_telemetry::endpoints::Observed;
use serde_json::Value as Json;

use super::endpoint::{EVENTS, Endpoint, JSON, LINES, ResponseRow, delete, get, post, put};
use super::openapi;
use crate::api::common::auth::access::Access;
use crate::api::common::auth::access::Permission::{Admin, AllKeys, Metrics, Nothing, Token};
use crate::api::common::feed;
use crate::api::common::names::REPLICAR;
use crate::api::common::params::{self, CONDITIONS, IDEMPOTENCY_KEY, WRITE};
use crate::api::http::admin::{activity, backup, cluster, doctor, faults, health, members, tokens};
use crate::api::http::data::{
    batch, get, history, leases, locks, log, put, txn, watch, write_status, write_stream,
};
use crate::api::http::{legacy, web_ui};
use crate::api::{App, etcd};
use crate::store::ErrorCode::{
    self, BadAcks, BadFault, BadJson, BadKey, BadParameter, BadRequest, BodyTimeout, BodyTooLarge,
    ChangeInProgress, ChangeRefused, ChangesForgotten, DiskFull, FaultsDisabled, Internal,
    KeyNotFound, KeyTooLarge, LeaseNotFound, LockTaken, LogTrimmed, NoLeader, NoQuorum,
    NoSuchMember, NotAnObject, NotLeader, NotReady, NotUpgraded, OtherWrite, PreconditionFailed,
    ShuttingDown, StateFull, Timeout, TokenExists, TokenNotFound, TxnFailed, ValueTooLarge,
    WriteCancelled, WriteNotFound, WrongNode,
};

const BYTES: &str = "application/octet-stream";
/// The media type that the client gave when it stored the value.
const ANY: &str = "*/*";
const TEXT: &str = "text/plain";

/// Errors of everything that only a leader with a majority can serve.
const LEADER: &[ErrorCode] =
    &[BadParameter, NotLeader, NoLeader, NoQuorum, NotReady, NotUpgraded, Timeout, Internal];
/// Errors of all writes, besides those of [`LEADER`].
const WRITES: &[ErrorCode] = &[
    BadAcks,
    BadRequest,
    BodyTimeout,
    BodyTooLarge,
    DiskFull,
    OtherWrite,
    ShuttingDown,
    StateFull,
    WriteCancelled,
];
/// Errors of all changes of members, besides those of [`LEADER`].
const CHANGES: &[ErrorCode] =
    &[BadRequest, BodyTimeout, BodyTooLarge, ChangeInProgress, ChangeRefused, NoSuchMember];
/// Errors of all fault injection requests.
const LAB: &[ErrorCode] = &[
    BadParameter,
    BadRequest,
    BodyTimeout,
    BodyTooLarge,
    FaultsDisabled,
    NoSuchMember,
    NotReady,
    Timeout,
    WrongNode,
];
const KEY: &[ErrorCode] = &[BadKey, KeyTooLarge];
const OBJECT: &[ErrorCode] = &[BadJson, NotAnObject];
const TXN: &[ErrorCode] = &[KeyNotFound, LeaseNotFound, TxnFailed, ValueTooLarge];

const PLAN: &[ResponseRow] = &[(200, JSON, "Plan")];
const RECEIPT: &[ResponseRow] = &[(200, JSON, "Receipt")];

/// All responses of etcd's API.
const ETCD: &[ResponseRow] = &[
    (200, JSON, "EtcdAnswer"),
    (400, JSON, "EtcdError"),
    (401, JSON, "EtcdError"),
    (403, JSON, "EtcdError"),
    (404, JSON, "EtcdError"),
    (408, JSON, "EtcdError"),
    (415, JSON, "EtcdError"),
    (421, JSON, "EtcdError"),
    (429, JSON, "EtcdError"),
    (500, JSON, "EtcdError"),
    (503, JSON, "EtcdError"),
];

/// Response headers of reads.
const STATE: &[&str] = &["Bitacora-Index", "Bitacora-Consistency", "Bitacora-Staleness-Ms", "ETag"];

/// Every endpoint for clients.
pub(super) const ENDPOINTS: &[Endpoint] = &[
    get("/", Nothing, |m| on(m, root), "This node's role and links; for a browser, the web UI")
        .answers(&[(200, JSON, "Root"), (200, "text/html", "Text")])
        .sends(&["Vary"]),
    get("/openapi.json", Nothing, |m| on(m, describe), "This document")
        .answers(&[(200, JSON, "Document")]),
    // Keys.
    get("/v1/kv/{key}", Token, |m| on(m, get::get), "The value of a key")
        .query(get::READ)
        .headers(get::KNOWN)
        .answers(&[(200, ANY, "Bytes"), (304, "", "")])
        .sends(STATE)
        .errors(&[LEADER, KEY, &[ChangesForgotten, KeyNotFound]])
        .traced(),
    put("/v1/kv/{key}", Token, |m| on(m, put::put), "Sets a key")
        .write()
        .query(params::PUT)
        .headers(CONDITIONS)
        .may_take(&[(BYTES, "Bytes")])
        .errors(&[LEADER, WRITES, KEY, TXN, &[PreconditionFailed]]),
    delete("/v1/kv/{key}", Token, |m| on(m, put::delete), "Deletes a key, if it exists")
        .write()
        .headers(CONDITIONS)
        .errors(&[LEADER, WRITES, KEY, &[PreconditionFailed]]),
    post("/v1/kv/{key}", Token, |m| on(m, txn::add), "Increments a number: adds the body, or 1")
        .write()
        .query(txn::ADD)
        .may_take(&[(TEXT, "Number")])
        .errors(&[LEADER, WRITES, KEY, &[TxnFailed]]),
    get("/v1/kv", Token, |m| on(m, get::list), "Lists keys in order")
        .query(get::LIST)
        .headers(get::KNOWN)
        .answers(&[(200, JSON, "Page"), (200, LINES, "Item"), (304, "", "")])
        .sends(&[
            "ETag",
            "Vary",
            "Bitacora-Index",
            "Bitacora-Consistency",
            "Bitacora-Staleness-Ms",
            "Bitacora-Next-Cursor",
        ])
        .errors(&[LEADER, KEY, &[ChangesForgotten]])
        .traced(),
    get("/v1/watch", Token, |m| on(m, watch::watch), "The changes of keys, as they happen")
        .query(watch::WATCH)
        .headers(feed::RESUME)
        .answers(&[(200, LINES, "Changes"), (200, EVENTS, "Changes")])
        .sends(&["Bitacora-Staleness-Ms", "Cache-Control", "X-Accel-Buffering"])
        .errors(&[KEY, &[BadParameter, ChangesForgotten, NotReady, ShuttingDown, Internal]]),
    get(
        "/v1/history/{key}",
        Token,
        |m| on(m, history::history),
        "The changes of a key, the newest first",
    )
    .query(history::CHANGES)
    .answers(&[(200, JSON, "History")])
    .errors(&[LEADER, KEY])
    .traced(),
    get("/v1/writes/{id}", Token, |m| on(m, write_status::find), "The outcome of a write")
        .query(write_status::FIND)
        .answers(&[(200, JSON, "WriteStatus")])
        .errors(&[LEADER, &[WriteNotFound]]),
    post(
        "/v1/writes/{id}/cancel",
        Token,
        |m| on(m, write_status::cancel),
        "Cancels a write, if not yet applied",
    )
    .query(WRITE)
    .answers(&[(200, JSON, "WriteStatus")])
    .errors(&[LEADER, WRITES]),
    post(
        "/write",
        Token,
        |m| on(m, put::write),
        "Sets each field of an object as a key, all or none",
    )
    .write()
    .takes(&[(JSON, "Pairs")])
    .errors(&[LEADER, WRITES, KEY, OBJECT, &[ValueTooLarge]]),
    post("/v1/batch", Token, |m| on(m, batch::batch), "Sets and deletes keys, all or none")
        .write()
        .takes(&[(JSON, "Batch"), (LINES, "Operation")])
        .errors(&[LEADER, WRITES, KEY, &[BadJson, PreconditionFailed, ValueTooLarge]]),
    post("/v1/txn", Token, |m| on(m, txn::txn), "Checks conditions, and runs `then` or `else`")
        .write()
        .takes(&[(JSON, "Txn")])
        .errors(&[LEADER, WRITES, KEY, TXN, &[BadJson]]),
    post(
        "/v1/stream",
        Token,
        |m| on(m, write_stream::stream),
        "Applies and acknowledges each line separately",
    )
    .query(write_stream::STREAM)
    .may_take(&[(LINES, "Operation")])
    .answers(&[(200, LINES, "StreamLine")])
    .errors(&[&[BadRequest, BadParameter, NotLeader, NoLeader, NoQuorum, NotReady]])
    .traced(),
    get("/v1/log", AllKeys, |m| on(m, log::log), "The entries of the log in order")
        .query(log::LOG)
        .headers(feed::RESUME)
        .answers(&[(200, LINES, "LogLine"), (200, EVENTS, "LogLine")])
        .sends(&[
            "Bitacora-Staleness-Ms",
            "Bitacora-Next-Index",
            "Cache-Control",
            "X-Accel-Buffering",
        ])
        .errors(&[&[BadParameter, LogTrimmed, NotReady, ShuttingDown, Internal]])
        .traced(),
    get("/v1/backup", Admin, |m| on(m, backup::backup), "The state of this node, as a file")
        .query(backup::BACKUP)
        .answers(&[(200, BYTES, "Bytes")])
        .sends(&["Bitacora-Index", "Bitacora-Current", "Cache-Control", "Content-Disposition"])
        .errors(&[&[BadParameter, NoLeader, NoQuorum, NotReady, ShuttingDown, Timeout, Internal]]),
    // Leases.
    post("/v1/leases", Token, |m| on(m, leases::grant), "Grants a lease")
        .write()
        .headers(&[IDEMPOTENCY_KEY])
        .takes(&[(JSON, "NewLease")])
        .answers(RECEIPT)
        .errors(&[LEADER, WRITES, OBJECT, &[LeaseNotFound, TxnFailed]]),
    get(
        "/v1/leases",
        AllKeys,
        |m| on(m, leases::list),
        "The leases, and how much time they have left",
    )
    .query(leases::LIST)
    .answers(&[(200, JSON, "Leases")])
    .errors(&[LEADER]),
    get("/v1/leases/{lease}", AllKeys, |m| on(m, leases::show), "A lease with its keys")
        .query(leases::ONE)
        .answers(&[(200, JSON, "Lease")])
        .errors(&[LEADER, &[LeaseNotFound]]),
    delete(
        "/v1/leases/{lease}",
        Token,
        |m| on(m, leases::revoke),
        "Revokes a lease and removes its keys",
    )
    .write()
    .headers(&[IDEMPOTENCY_KEY])
    .answers(RECEIPT)
    .errors(&[LEADER, WRITES, &[LeaseNotFound]]),
    post(
        "/v1/leases/{lease}/keepalive",
        Token,
        |m| on(m, leases::keep_alive),
        "Keeps a lease alive",
    )
    .query(leases::ONE)
    .answers(&[(200, JSON, "Lease")])
    .errors(&[LEADER, &[LeaseNotFound]]),
    post("/v1/locks/{key}", Token, |m| on(m, locks::take), "Waits for a lock and acquires it")
        .query(locks::LOCK)
        .may_take(&[(BYTES, "Bytes")])
        .answers(&[(200, JSON, "LockClient")])
        .errors(&[LEADER, WRITES, KEY, &[LeaseNotFound, LockTaken, TxnFailed, ValueTooLarge]])
        .traced(),
    get(
        "/v1/locks/{key}",
        Token,
        |m| on(m, locks::line),
        "The clients that hold a lock or wait for it",
    )
    .query(leases::ONE)
    .answers(&[(200, JSON, "LockQueue")])
    .errors(&[LEADER, KEY, &[TxnFailed]]),
    // The cluster.
    get(
        "/v1/cluster",
        Metrics,
        |m| on(m, cluster::cluster),
        "The members, as the leader sees them",
    )
    .query(cluster::VIEW)
    .answers(&[(200, JSON, "Cluster")])
    .errors(&[&[BadParameter, NotReady]]),
    get(
        "/v1/cluster/doctor",
        Metrics,
        |m| on(m, doctor::doctor),
        "What is wrong, and what to do next",
    )
    .query(doctor::EXAMINATION)
    .answers(&[(200, JSON, "Diagnosis")])
    .errors(&[&[BadParameter, NotReady]]),
    get("/v1/node", Metrics, |m| on(m, doctor::node), "The report of this node about itself")
        .answers(&[(200, JSON, "Report")]),
    get(activity::OF_NODE, Metrics, |m| on(m, activity::node), "The recent activity of this node")
        .answers(&[(200, JSON, "Activity")]),
    get("/v1/cluster/activity", Metrics, |m| on(m, activity::cluster), "The recent activity of all members")
        .answers(&[(200, JSON, "Activities")]),
    get(
        "/v1/cluster/members",
        Metrics,
        |m| on(m, cluster::cluster),
        "The same as `GET /v1/cluster`",
    )
    .query(cluster::VIEW)
    .answers(&[(200, JSON, "Cluster")])
    .errors(&[&[BadParameter, NotReady]]),
    post("/v1/cluster/members", Admin, |m| on(m, members::add), "Adds a node that is waiting to join")
        .query(members::CHANGE)
        .takes(&[(JSON, "Newcomer")])
        .answers(PLAN)
        .errors(&[LEADER, CHANGES, OBJECT]),
    delete("/v1/cluster/members/{name}", Admin, |m| on(m, members::remove), "Removes a member")
        .query(members::CHANGE)
        .answers(PLAN)
        .errors(&[LEADER, CHANGES]),
    post(
        "/v1/cluster/members/{name}/promote",
        Admin,
        |m| on(m, members::promote),
        "Promotes a learner to voter",
    )
    .query(members::CHANGE)
    .answers(PLAN)
    .errors(&[LEADER, CHANGES]),
    post(
        "/v1/cluster/members/{name}/replace",
        Admin,
        |m| on(m, members::replace),
        "Replaces a voter with a learner, in one step",
    )
    .query(members::CHANGE)
    .takes(&[(JSON, "Replacement")])
    .answers(PLAN)
    .errors(&[LEADER, CHANGES, OBJECT]),
    post(
        "/v1/cluster/transfer",
        Admin,
        |m| on(m, members::transfer),
        "Transfers leadership to another voter",
    )
    .query(members::CHANGE)
    .may_take(&[(JSON, "Heir")])
    .answers(&[(200, JSON, "PlanOrHandOver")])
    .errors(&[LEADER, CHANGES, OBJECT]),
    // Tokens.
    get("/v1/token", Token, |m| on(m, tokens::own), "The token of this request, and its rights")
        .answers(&[(200, JSON, "Token")]),
    get("/v1/tokens", Admin, |m| on(m, tokens::list), "The tokens")
        .query(leases::ONE)
        .answers(&[(200, JSON, "Tokens")])
        .errors(&[LEADER]),
    post("/v1/tokens", Admin, |m| on(m, tokens::create), "Creates a token, and shows it once")
        .query(WRITE)
        .takes(&[(JSON, "NewToken")])
        .answers(&[(200, JSON, "CreatedToken")])
        .errors(&[LEADER, WRITES, OBJECT, &[ChangeRefused, TokenExists]]),
    delete("/v1/tokens/{name}", Admin, |m| on(m, tokens::revoke), "Revokes a token immediately")
        .query(leases::ONE)
        .answers(&[(200, JSON, "RevokedToken")])
        .errors(&[LEADER, WRITES, &[TokenNotFound]]),
    // Fault injection.
    get("/v1/faults", Admin, |m| on(m, faults::list), "The active faults")
        .query(faults::WHERE)
        .answers(&[(200, JSON, "FaultList")])
        .errors(&[LAB]),
    post("/v1/faults", Admin, |m| on(m, faults::begin), "Injects a fault")
        .query(faults::WHERE)
        .takes(&[(JSON, "NewFault")])
        .answers(&[(200, JSON, "FaultList")])
        .errors(&[LAB, OBJECT, &[BadFault]]),
    delete("/v1/faults", Admin, |m| on(m, faults::end), "Heals all faults")
        .query(faults::WHERE)
        .answers(&[(200, JSON, "FaultList")])
        .errors(&[LAB]),
    // Health.
    get("/heartbeat", Metrics, |m| on(m, cluster::heartbeat), "The status of this node")
        .answers(&[(200, JSON, "Heartbeat")])
        .errors(&[]),
    get("/livez", Nothing, |m| on(m, health::livez), "Whether the process serves requests")
        .answers(&[(200, TEXT, "Text")])
        .errors(&[]),
    get("/readyz", Nothing, |m| on(m, health::readyz), "Whether this node can serve clients")
        .answers(&[(200, TEXT, "Text")])
        .errors(&[&[NotReady, ShuttingDown]]),
    get("/metrics", Metrics, |m| on(m, health::metrics), "Metrics for Prometheus")
        .answers(&[(200, TEXT, "Text"), (200, "application/openmetrics-text", "Text")])
        .errors(&[]),
    // For clients of etcd.
    post("/v3/auth/authenticate", Nothing, |m| on(m, etcd::handle), "Checks a token")
        .may_take(&[(JSON, "EtcdRequest")])
        .answers(ETCD),
    post("/v3/{call}", Token, |m| on(m, etcd::handle), "etcd's API as JSON: docs/etcd.md")
        .query(etcd::PARAMS)
        .may_take(&[(JSON, "EtcdRequest")])
        .answers(ETCD)
        .sends(STATE)
        .traced(),
    get("/version", Nothing, |m| on(m, etcd::version), "The release of etcd with this API")
        .answers(&[(200, JSON, "EtcdVersion")]),
    get("/health", Nothing, |m| on(m, etcd::health), "`GET /readyz` with etcd's responses")
        .answers(&[(200, JSON, "EtcdHealth"), (503, JSON, "EtcdHealth")]),
    // `POST /write` for legacy clients.
    post(
        "/escribir",
        Token,
        |m| on(m, legacy::write),
        "`POST /write` with the legacy API's responses",
    )
    .query(WRITE)
    .takes(&[(JSON, "Pairs")])
    .answers(&[
        (200, JSON, "LegacySuccess"),
        (400, JSON, "LegacyError"),
        (403, JSON, "LegacyError"),
        (408, JSON, "LegacyError"),
        (413, JSON, "LegacyError"),
        (500, JSON, "LegacyError"),
        (503, JSON, "LegacyError"),
        (507, JSON, "LegacyError"),
    ])
    .traced(),
];

async fn root(State(app): State<App>, head: Parts) -> Response {
    web_ui::for_browser(&head.headers).unwrap_or_else(|| {
        let is_unauthenticated = matches!(Access::of(&app, &head.extensions), Access::None);
        let root = cluster::root((!is_unauthenticated).then_some(&app), &paths());
        ([(header::VARY, "accept")], root).into_response()
    })
}

/// A function of its own, because the table names the handler.
fn paths() -> Vec<&'static str> {
    ENDPOINTS.iter().map(|endpoint| endpoint.path).collect()
}

async fn describe(State(app): State<App>) -> Response {
    static CLOSED: LazyLock<String> = LazyLock::new(|| description().to_string());
    static OPEN: LazyLock<String> =
        LazyLock::new(|| openapi::document(ENDPOINTS, true).to_string());
    let text = if app.guard.is_closed() { &CLOSED } else { &OPEN };
    ([(header::CONTENT_TYPE, JSON)], text.as_str()).into_response()
}

/// The OpenAPI document of a node that requires tokens.
pub fn description() -> Json {
    openapi::document(ENDPOINTS, false)
}

/// All endpoints for metrics and traces, with those for messages between nodes.
pub fn observed() -> impl Iterator<Item = Observed> {
    let message = |route| Observed { method: "POST", route, is_traced: false };
    let messages = Rpc::ALL.into_iter().map(Rpc::path).chain([REPLICAR]).map(message);
    ENDPOINTS.iter().map(|endpoint| endpoint.observed).chain(messages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::common::names::BEFORE_KEY;

    #[test]
    fn what_stands_before_a_key_is_known_to_forwarding_nodes() {
        let paths = ENDPOINTS.iter().map(|endpoint| endpoint.path);
        for before in paths.filter_map(|path| path.strip_suffix("{key}")) {
            assert!(BEFORE_KEY.contains(&before), "{before}");
        }
    }
}
