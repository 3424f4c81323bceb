//! The table of all endpoints for clients. The router, metrics, traces, `GET /` and
//! `GET /openapi.json` are built from it.

use std::sync::LazyLock;

use axum::extract::State;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bitacora_admission::Class::{Critical, LongLived};
use bitacora_peer::Rpc;
use bitacora_peer::stream::PROPOSE_PATH;
use bitacora_telemetry::endpoints::EndpointInfo;
use serde_json::Value as Json;

use super::endpoint::{
    EVENT_STREAM, Endpoint, Handler, JSON, NDJSON, ResponseSpec, content, delete, empty_response,
    get, handler, post, put, response,
};
use super::openapi::{self, Authentication};
use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::auth::access::Permission::{
    Admin, AnyKey, Authenticated, Metrics, Public, ReadAllKeys, WriteAnyKey,
};
use crate::api::common::paths::{ETCD_AUTHENTICATE_ROUTE, ETCD_ROUTE};
use crate::api::etcd;
use crate::api::http::admin::{activity, backup, cluster, doctor, faults, health, members, tokens};
use crate::api::http::data::{
    discard, erase, framing, get, history, leases, locks, log, put, txn, undo, watch, write_status,
};
use crate::api::http::params::{
    self, IDEMPOTENCY_KEY, KEY_WRITE_HEADERS, MESSAGE, WRITE, WRITE_AGE,
};
use crate::api::http::{legacy, web_ui};
use crate::store::ErrorCode::{
    self, BadAcks, BadFault, BadJson, BadKey, BadParameter, BadRequest, BodyTimeout, BodyTooLarge,
    ChangeInProgress, ChangeRefused, Compacted, DataDamaged, DiskFull, FaultsDisabled,
    IdempotencyKeyEvicted, IdempotencyKeyReused, Internal, KeyNotFound, KeyTooLarge, LeaseNotFound,
    LockHeld, MemberNotFound, NoLeader, NoQuorum, NotAnObject, NotFollower, NotJson, NotLeader,
    NotReady, OtherHistory, PreconditionFailed, RecordNotFound, ShuttingDown, StateFull, Timeout,
    TokenExists, TokenNotFound, TxnFailed, UndoRefused, ValueTooLarge, WriteCancelled,
    WriteNotFound, WrongNode,
};

const BYTES: &str = "application/octet-stream";
/// The media type that the client gave when it stored the value.
const ANY: &str = "*/*";
const TEXT: &str = "text/plain";

/// Scrapes and probes. Metrics count them as internal requests.
const MONITORING_PATHS: [&str; 4] = ["/metrics", "/livez", "/readyz", "/health"];

/// Errors of everything that only a leader with a majority can serve.
const LEADER_ERRORS: &[ErrorCode] = &[
    BadParameter,
    NotLeader,
    NoLeader,
    NoQuorum,
    NotReady,
    Timeout,
    DataDamaged,
    Internal,
];
/// Errors of all writes, besides those of [`LEADER_ERRORS`].
const WRITE_ERRORS: &[ErrorCode] = &[
    BadAcks,
    BadRequest,
    BodyTimeout,
    BodyTooLarge,
    DiskFull,
    IdempotencyKeyEvicted,
    IdempotencyKeyReused,
    ShuttingDown,
    StateFull,
    WriteCancelled,
];
/// Errors of all changes of members, besides those of [`LEADER_ERRORS`].
const MEMBERSHIP_ERRORS: &[ErrorCode] = &[
    BadRequest,
    BodyTimeout,
    BodyTooLarge,
    ChangeInProgress,
    ChangeRefused,
    MemberNotFound,
];
/// Errors of all fault injection requests.
const FAULT_ERRORS: &[ErrorCode] = &[
    BadParameter,
    BadRequest,
    BodyTimeout,
    BodyTooLarge,
    FaultsDisabled,
    MemberNotFound,
    NotReady,
    Timeout,
    WrongNode,
];
const KEY_ERRORS: &[ErrorCode] = &[BadKey, KeyTooLarge];
const JSON_ERRORS: &[ErrorCode] = &[BadJson, NotAnObject];
const TXN_ERRORS: &[ErrorCode] = &[KeyNotFound, LeaseNotFound, TxnFailed, ValueTooLarge];

const PLAN: &[ResponseSpec] = &[response(200, JSON, "Plan")];
const RECEIPT: &[ResponseSpec] = &[response(200, JSON, "Receipt")];

/// All responses of etcd's API.
const ETCD_RESPONSES: &[ResponseSpec] = &[
    response(200, JSON, "EtcdResponse"),
    response(400, JSON, "EtcdError"),
    response(401, JSON, "EtcdError"),
    response(403, JSON, "EtcdError"),
    response(404, JSON, "EtcdError"),
    response(408, JSON, "EtcdError"),
    response(415, JSON, "EtcdError"),
    response(421, JSON, "EtcdError"),
    response(429, JSON, "EtcdError"),
    response(500, JSON, "EtcdError"),
    response(503, JSON, "EtcdError"),
];

/// Response headers of reads.
const READ_HEADERS: &[&str] = &[
    "Bitacora-Index",
    "Bitacora-Consistency",
    "Bitacora-Staleness-Ms",
    "ETag",
];

/// Every endpoint for clients.
pub(super) const ENDPOINTS: &[Endpoint] = &[
    get(
        "/",
        Public,
        handler!(root),
        "This node's role and links; for a browser, the web UI",
    )
    .responses(&[
        response(200, JSON, "Root"),
        response(200, "text/html", "Text"),
    ])
    .response_headers(&["Vary"]),
    get(
        "/ui/editor.js",
        Public,
        handler!(web_ui::editor),
        "The editor of the web UI",
    )
    .responses(&[response(200, "text/javascript", "Text")]),
    get(
        "/openapi.json",
        Public,
        handler!(serve_openapi),
        "This document",
    )
    .responses(&[response(200, JSON, "Document")]),
    // Keys.
    get(
        "/v1/kv/{key}",
        AnyKey,
        handler!(get::get),
        "The value of a key",
    )
    .query(get::GET_PARAMS)
    .headers(get::CONDITIONAL_HEADERS)
    .responses(&[response(200, ANY, "Stored"), empty_response(304)])
    .response_headers(READ_HEADERS)
    .errors(&[LEADER_ERRORS, KEY_ERRORS, &[Compacted, KeyNotFound]])
    .traced(),
    put(
        "/v1/kv/{key}",
        WriteAnyKey,
        handler!(put::put),
        "Sets a key",
    )
    .with_write_defaults()
    .query(params::PUT)
    .headers(KEY_WRITE_HEADERS)
    .optional_body(&[content(BYTES, "Bytes")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        KEY_ERRORS,
        TXN_ERRORS,
        &[PreconditionFailed, NotJson],
    ]),
    delete(
        "/v1/kv/{key}",
        WriteAnyKey,
        handler!(put::delete),
        "Deletes a key, if it exists",
    )
    .with_write_defaults()
    .headers(KEY_WRITE_HEADERS)
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        KEY_ERRORS,
        &[PreconditionFailed],
    ]),
    post(
        "/v1/kv/{key}",
        WriteAnyKey,
        handler!(txn::increment),
        "Increments a number: adds the body, or 1",
    )
    .with_write_defaults()
    .query(txn::ADD_PARAMS)
    .optional_body(&[content(TEXT, "Number")])
    .errors(&[LEADER_ERRORS, WRITE_ERRORS, KEY_ERRORS, &[TxnFailed]]),
    get("/v1/kv", AnyKey, handler!(get::list), "Lists keys in order")
        .query(get::LIST_PARAMS)
        .headers(get::CONDITIONAL_HEADERS)
        .responses(&[
            response(200, JSON, "Page"),
            response(200, NDJSON, "Item"),
            empty_response(304),
        ])
        .response_headers(&[
            "ETag",
            "Vary",
            "Bitacora-Index",
            "Bitacora-Consistency",
            "Bitacora-Staleness-Ms",
            "Bitacora-Next-Cursor",
        ])
        .errors(&[LEADER_ERRORS, KEY_ERRORS, &[Compacted]])
        .traced(),
    get(
        "/v1/watch",
        AnyKey,
        handler!(watch::watch),
        "The changes of keys, as they happen",
    )
    .class(LongLived)
    .query(watch::WATCH_PARAMS)
    .headers(framing::RESUME_HEADERS)
    .responses(&[
        response(200, NDJSON, "Changes"),
        response(200, EVENT_STREAM, "Changes"),
    ])
    .response_headers(&[
        "Bitacora-Staleness-Ms",
        "Bitacora-History-Id",
        "Cache-Control",
        "X-Accel-Buffering",
    ])
    .errors(&[
        KEY_ERRORS,
        &[
            BadParameter,
            Compacted,
            DataDamaged,
            NotReady,
            OtherHistory,
            ShuttingDown,
            Timeout,
            Internal,
        ],
    ]),
    get(
        "/v1/history/{key}",
        AnyKey,
        handler!(history::history),
        "The changes of a key, the newest first",
    )
    .query(history::HISTORY_PARAMS)
    .responses(&[response(200, JSON, "History")])
    .errors(&[LEADER_ERRORS, KEY_ERRORS])
    .traced(),
    get(
        "/v1/writes/{id}",
        AnyKey,
        handler!(write_status::get_status),
        "The outcome of a write",
    )
    .query(write_status::STATUS_PARAMS)
    .headers(&[WRITE_AGE])
    .responses(&[response(200, JSON, "WriteStatus")])
    .errors(&[LEADER_ERRORS, &[IdempotencyKeyEvicted, WriteNotFound]]),
    post(
        "/v1/writes/{id}/cancel",
        WriteAnyKey,
        handler!(write_status::cancel),
        "Cancels a write, if not yet applied",
    )
    .class(Critical)
    .query(WRITE)
    .headers(&[WRITE_AGE])
    .responses(&[response(200, JSON, "WriteStatus")])
    .errors(&[LEADER_ERRORS, WRITE_ERRORS]),
    post(
        "/write",
        WriteAnyKey,
        handler!(put::put_json_fields),
        "Sets each field of an object as a key, all or none",
    )
    .with_write_defaults()
    .required_body(&[content(JSON, "Pairs")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        KEY_ERRORS,
        JSON_ERRORS,
        &[ValueTooLarge],
    ]),
    post(
        "/replicate",
        WriteAnyKey,
        handler!(put::replicate),
        "Writes through a follower's disk",
    )
    .with_write_defaults()
    .required_body(&[content(JSON, "Pairs")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        KEY_ERRORS,
        JSON_ERRORS,
        &[NotFollower, ValueTooLarge],
    ]),
    post(
        "/v1/txn",
        AnyKey,
        handler!(txn::txn),
        "Checks conditions, and runs `then` or `else`",
    )
    .with_write_defaults()
    .required_body(&[content(JSON, "Txn")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        KEY_ERRORS,
        TXN_ERRORS,
        &[BadJson, NotJson],
    ]),
    get(
        "/v1/log",
        AnyKey,
        handler!(log::log),
        "Who changed what, when, and what it was before",
    )
    .class(LongLived)
    .query(log::LOG_PARAMS)
    .headers(framing::RESUME_HEADERS)
    .responses(&[
        response(200, NDJSON, "LogLine"),
        response(200, EVENT_STREAM, "LogLine"),
    ])
    .response_headers(&[
        "Bitacora-Staleness-Ms",
        "Bitacora-Index",
        "Bitacora-Next-Index",
        "Bitacora-Has-More",
        "Bitacora-Complete-From",
        "Bitacora-History-Id",
        "Cache-Control",
        "X-Accel-Buffering",
    ])
    .errors(&[
        KEY_ERRORS,
        &[
            BadParameter,
            Compacted,
            DataDamaged,
            NoLeader,
            NoQuorum,
            NotReady,
            OtherHistory,
            ShuttingDown,
            Timeout,
            Internal,
        ],
    ])
    .traced(),
    delete(
        "/v1/log",
        Admin,
        handler!(discard::discard),
        "Discards the older records for ever",
    )
    .with_write_defaults()
    .query(discard::DISCARD_PARAMS)
    .errors(&[LEADER_ERRORS, WRITE_ERRORS, &[RecordNotFound]]),
    delete(
        "/v1/history/{key}",
        Admin,
        handler!(erase::erase),
        "Erases the former values of a key for ever",
    )
    .with_write_defaults()
    .query(erase::ERASE_PARAMS)
    .responses(&[
        response(200, JSON, "ReceiptOrErasurePlan"),
        empty_response(204),
    ])
    .errors(&[LEADER_ERRORS, WRITE_ERRORS, KEY_ERRORS]),
    post(
        "/v1/log/{index}/undo",
        WriteAnyKey,
        handler!(undo::undo),
        "Reverts one write",
    )
    .with_write_defaults()
    .query(undo::UNDO_PARAMS)
    .responses(&[
        response(200, JSON, "ReceiptOrUndoPlan"),
        empty_response(204),
    ])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        &[
            Compacted,
            LeaseNotFound,
            RecordNotFound,
            TxnFailed,
            UndoRefused,
        ],
    ]),
    get(
        "/v1/backup",
        ReadAllKeys,
        handler!(backup::backup),
        "The state of this node, as a file",
    )
    .class(LongLived)
    .query(backup::BACKUP_PARAMS)
    .responses(&[response(200, BYTES, "Bytes")])
    .response_headers(&[
        "Bitacora-Index",
        "Bitacora-Current",
        "Bitacora-History",
        "Cache-Control",
        "Content-Disposition",
    ])
    .errors(&[&[
        BadParameter,
        NoLeader,
        NoQuorum,
        NotReady,
        ShuttingDown,
        Timeout,
        Internal,
    ]]),
    // Leases.
    post(
        "/v1/leases",
        WriteAnyKey,
        handler!(leases::grant),
        "Grants a lease",
    )
    .with_write_defaults()
    .headers(&[IDEMPOTENCY_KEY, WRITE_AGE, MESSAGE])
    .required_body(&[content(JSON, "NewLease")])
    .responses(RECEIPT)
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        JSON_ERRORS,
        &[LeaseNotFound, TxnFailed],
    ]),
    get(
        "/v1/leases",
        ReadAllKeys,
        handler!(leases::list),
        "The leases, and how much time they have left",
    )
    .query(leases::LIST_PARAMS)
    .responses(&[response(200, JSON, "Leases")])
    .errors(&[LEADER_ERRORS]),
    get(
        "/v1/leases/{lease}",
        AnyKey,
        handler!(leases::get),
        "A lease with its keys",
    )
    .query(params::LEADER_READ)
    .responses(&[response(200, JSON, "Lease")])
    .errors(&[LEADER_ERRORS, &[LeaseNotFound]]),
    delete(
        "/v1/leases/{lease}",
        WriteAnyKey,
        handler!(leases::revoke),
        "Revokes a lease and removes its keys",
    )
    .with_write_defaults()
    .headers(&[IDEMPOTENCY_KEY, WRITE_AGE, MESSAGE])
    .responses(RECEIPT)
    .errors(&[LEADER_ERRORS, WRITE_ERRORS, &[LeaseNotFound]]),
    post(
        "/v1/leases/{lease}/keepalive",
        WriteAnyKey,
        handler!(leases::keep_alive),
        "Keeps a lease alive",
    )
    .class(Critical)
    .query(params::LEADER_READ)
    .responses(&[response(200, JSON, "Lease")])
    .errors(&[LEADER_ERRORS, &[LeaseNotFound]]),
    post(
        "/v1/locks/{key}",
        WriteAnyKey,
        handler!(locks::acquire),
        "Waits for a lock and acquires it",
    )
    .class(LongLived)
    .query(locks::ACQUIRE_PARAMS)
    .optional_body(&[content(BYTES, "Bytes")])
    .responses(&[response(200, JSON, "LockClient")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        KEY_ERRORS,
        &[LeaseNotFound, LockHeld, TxnFailed, ValueTooLarge],
    ])
    .traced(),
    get(
        "/v1/locks/{key}",
        AnyKey,
        handler!(locks::get_queue),
        "The clients that hold a lock or wait for it",
    )
    .query(params::LEADER_READ)
    .responses(&[response(200, JSON, "LockQueue")])
    .errors(&[LEADER_ERRORS, KEY_ERRORS, &[TxnFailed]]),
    // The cluster.
    get(
        "/v1/cluster",
        Metrics,
        handler!(cluster::cluster),
        "The members, as the leader sees them",
    )
    .query(cluster::CLUSTER_PARAMS)
    .responses(&[response(200, JSON, "Cluster")])
    .errors(&[&[BadParameter, NotReady]]),
    get(
        "/v1/cluster/doctor",
        Metrics,
        handler!(doctor::doctor),
        "What is wrong, and what to do next",
    )
    .query(doctor::DOCTOR_PARAMS)
    .responses(&[response(200, JSON, "Diagnosis")])
    .errors(&[&[BadParameter, NotReady]]),
    get(
        "/v1/cluster/ok-to-stop",
        Metrics,
        handler!(cluster::ok_to_stop),
        "Whether a majority remains when a node stops",
    )
    .query(cluster::OK_TO_STOP_PARAMS)
    .responses(&[response(200, JSON, "Verdict")])
    .errors(&[&[BadParameter, NotReady]]),
    get(
        "/v1/node",
        Metrics,
        handler!(doctor::node_report),
        "The report of this node about itself",
    )
    .responses(&[response(200, JSON, "Report")]),
    get(
        activity::NODE_ACTIVITY_PATH,
        Metrics,
        handler!(activity::node_activity),
        "The recent activity of this node",
    )
    .responses(&[response(200, JSON, "Activity")]),
    get(
        "/v1/cluster/activity",
        Metrics,
        handler!(activity::cluster_activity),
        "The recent activity of all members",
    )
    .responses(&[response(200, JSON, "Activities")]),
    delete(
        "/v1/cluster/members/{name}",
        Admin,
        handler!(members::remove),
        "Removes a member",
    )
    .query(members::CHANGE_PARAMS)
    .responses(PLAN)
    .errors(&[LEADER_ERRORS, MEMBERSHIP_ERRORS]),
    post(
        "/v1/cluster/members/{name}/promote",
        Admin,
        handler!(members::promote),
        "Promotes a learner to voter",
    )
    .query(members::CHANGE_PARAMS)
    .responses(PLAN)
    .errors(&[LEADER_ERRORS, MEMBERSHIP_ERRORS]),
    post(
        "/v1/cluster/members/{name}/replace",
        Admin,
        handler!(members::replace),
        "Replaces a voter with a learner, in one step",
    )
    .query(members::CHANGE_PARAMS)
    .required_body(&[content(JSON, "Replacement")])
    .responses(PLAN)
    .errors(&[LEADER_ERRORS, MEMBERSHIP_ERRORS, JSON_ERRORS]),
    post(
        "/v1/cluster/transfer",
        Admin,
        handler!(members::transfer_leadership),
        "Transfers leadership to another voter",
    )
    .query(members::CHANGE_PARAMS)
    .optional_body(&[content(JSON, "TransferRequest")])
    .responses(&[response(200, JSON, "PlanOrTransfer")])
    .errors(&[LEADER_ERRORS, MEMBERSHIP_ERRORS, JSON_ERRORS]),
    // Tokens.
    get(
        "/v1/token",
        Authenticated,
        handler!(tokens::current_token),
        "The token of this request, and its rights",
    )
    .responses(&[response(200, JSON, "Token")]),
    get("/v1/tokens", Admin, handler!(tokens::list), "The tokens")
        .query(params::LEADER_READ)
        .responses(&[response(200, JSON, "Tokens")])
        .errors(&[LEADER_ERRORS]),
    post(
        "/v1/tokens",
        Admin,
        handler!(tokens::create),
        "Creates a token, and shows it once",
    )
    .query(WRITE)
    .required_body(&[content(JSON, "NewToken")])
    .responses(&[response(200, JSON, "CreatedToken")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        JSON_ERRORS,
        &[ChangeRefused, TokenExists],
    ]),
    delete(
        "/v1/tokens/{name}",
        Admin,
        handler!(tokens::revoke),
        "Revokes a token immediately",
    )
    .query(params::LEADER_READ)
    .responses(&[response(200, JSON, "RevokedToken")])
    .errors(&[LEADER_ERRORS, WRITE_ERRORS, &[TokenNotFound]]),
    post(
        "/v1/tokens/{name}/keep",
        Admin,
        handler!(tokens::keep),
        "Accepts a token that was made anonymously",
    )
    .query(params::LEADER_READ)
    .responses(&[response(200, JSON, "RenewedToken")])
    .errors(&[LEADER_ERRORS, WRITE_ERRORS, &[ChangeRefused, TokenNotFound]]),
    post(
        "/v1/tokens/{name}/renew",
        Admin,
        handler!(tokens::renew),
        "Extends the life of a token",
    )
    .query(params::LEADER_READ)
    .optional_body(&[content(JSON, "Renewal")])
    .responses(&[response(200, JSON, "RenewedToken")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        JSON_ERRORS,
        &[ChangeRefused, TokenNotFound],
    ]),
    post(
        "/v1/tokens/{name}/rotate",
        Admin,
        handler!(tokens::rotate),
        "Replaces a token; the old one stays valid for a grace period",
    )
    .query(params::LEADER_READ)
    .optional_body(&[content(JSON, "Rotation")])
    .responses(&[response(200, JSON, "CreatedToken")])
    .errors(&[
        LEADER_ERRORS,
        WRITE_ERRORS,
        JSON_ERRORS,
        &[ChangeRefused, TokenNotFound],
    ]),
    // Fault injection.
    get(
        "/v1/faults",
        Admin,
        handler!(faults::list),
        "The active faults",
    )
    .query(faults::FAULT_PARAMS)
    .responses(&[response(200, JSON, "FaultList")])
    .errors(&[FAULT_ERRORS]),
    post(
        "/v1/faults",
        Admin,
        handler!(faults::inject),
        "Injects a fault",
    )
    .query(faults::FAULT_PARAMS)
    .required_body(&[content(JSON, "NewFault")])
    .responses(&[response(200, JSON, "FaultList")])
    .errors(&[FAULT_ERRORS, JSON_ERRORS, &[BadFault]]),
    delete(
        "/v1/faults",
        Admin,
        handler!(faults::heal),
        "Heals all faults",
    )
    .query(faults::FAULT_PARAMS)
    .responses(&[response(200, JSON, "FaultList")])
    .errors(&[FAULT_ERRORS]),
    // Health.
    get(
        "/heartbeat",
        Metrics,
        handler!(cluster::heartbeat),
        "The status of this node",
    )
    .responses(&[response(200, JSON, "Heartbeat")])
    .errors(&[]),
    get(
        "/livez",
        Public,
        handler!(health::livez),
        "Whether the process serves requests",
    )
    .responses(&[response(200, TEXT, "Text")])
    .errors(&[]),
    get(
        "/readyz",
        Public,
        handler!(health::readyz),
        "Whether this node can serve clients",
    )
    .responses(&[response(200, TEXT, "Text")])
    .errors(&[&[NotReady, ShuttingDown]]),
    get(
        "/metrics",
        Metrics,
        handler!(health::metrics),
        "Metrics for Prometheus",
    )
    .responses(&[
        response(200, TEXT, "Text"),
        response(200, "application/openmetrics-text", "Text"),
    ])
    .errors(&[]),
    // For clients of etcd.
    post(
        ETCD_AUTHENTICATE_ROUTE,
        Public,
        Handler::Etcd,
        "Checks a token",
    )
    .optional_body(&[content(JSON, "EtcdRequest")])
    .responses(ETCD_RESPONSES),
    post(
        ETCD_ROUTE,
        Authenticated,
        Handler::Etcd,
        "etcd's API as JSON: docs/reference/etcd.md",
    )
    .query(etcd::PARAMS)
    .optional_body(&[content(JSON, "EtcdRequest")])
    .responses(ETCD_RESPONSES)
    .response_headers(READ_HEADERS)
    .traced(),
    get(
        "/version",
        Public,
        handler!(etcd::version),
        "The release of etcd with this API",
    )
    .responses(&[response(200, JSON, "EtcdVersion")]),
    get(
        "/health",
        Public,
        handler!(etcd::health),
        "`GET /readyz` with etcd's responses",
    )
    .responses(&[
        response(200, JSON, "EtcdHealth"),
        response(503, JSON, "EtcdHealth"),
    ]),
    // For clients of the original program.
    post(
        "/escribir",
        WriteAnyKey,
        handler!(legacy::write),
        "`POST /write` in Spanish",
    )
    .with_legacy_defaults(),
    post(
        "/replicar",
        WriteAnyKey,
        handler!(legacy::replicate),
        "`POST /replicate` in Spanish",
    )
    .with_legacy_defaults(),
];

async fn root(State(app): State<App>, State(access): State<Access>, head: Parts) -> Response {
    if let Some(page) = web_ui::serve_if_browser(&head.headers, &web_ui::member_origins(&app)) {
        return page;
    }
    let root = cluster::root((!access.is_anonymous()).then_some(&app));
    ([(header::VARY, "accept")], root).into_response()
}

async fn serve_openapi(State(app): State<App>) -> Response {
    static WITH_AUTH: LazyLock<String> = LazyLock::new(|| openapi_document().to_string());
    static WITHOUT_AUTH: LazyLock<String> =
        LazyLock::new(|| openapi::document(ENDPOINTS, Authentication::Optional).to_string());
    let text = if app.auth.requires_auth() {
        &WITH_AUTH
    } else {
        &WITHOUT_AUTH
    };
    ([(header::CONTENT_TYPE, JSON)], text.as_str()).into_response()
}

/// The OpenAPI document of a node that requires tokens.
pub fn openapi_document() -> Json {
    openapi::document(ENDPOINTS, Authentication::Required)
}

/// All endpoints for metrics and traces, with those for messages between nodes.
pub fn observed_endpoints() -> impl Iterator<Item = EndpointInfo> {
    let message = |route| EndpointInfo {
        method: "POST",
        route,
        is_traced: false,
        is_internal: true,
    };
    let messages = Rpc::ALL
        .into_iter()
        .map(Rpc::path)
        .chain([PROPOSE_PATH])
        .map(message);
    let client_endpoints = ENDPOINTS.iter().map(|endpoint| EndpointInfo {
        is_internal: MONITORING_PATHS.contains(&endpoint.path),
        ..endpoint.observed
    });
    client_endpoints.chain(messages)
}
