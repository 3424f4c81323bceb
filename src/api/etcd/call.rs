//! The context of one call: its client, its deadline, and forwarding to the leader.

use std::time::Duration;

use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{self, HeaderMap, HeaderValue, Uri};
use bitacora_admission::Budget;
use bitacora_os::lock;
use bitacora_state::command::txn::{TxnOpResult, TxnResult};
use bitacora_state::command::{Command, Outcome};
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::Index;
use bytes::Bytes;
use tokio::time::Instant;

use super::budget::ResponseBudget;
use super::encoding::{Encoding, Message};
use super::method::{BodyLimit, Method};
use super::proto::ResponseHeader;
use super::reply::Reply;
use super::status::Status;
use super::translate::range::to_i64;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::common::names::{ETCD_PREFIX, FORWARDED_BY, INDEX, TERM};
use crate::api::common::params::{self, Param, Params};
use crate::api::common::request_trace::trace_context;
use crate::api::common::{body, read, write};
use crate::store::{Receipt, StoreError};

/// The query parameters of all methods.
pub(crate) const PARAMS: &[Param] = &[params::TIMEOUT];
/// [`BodyLimit::Small`].
const SMALL_MAX_BYTES: u64 = 64 << 10;

/// A write that was applied.
pub(super) struct Written {
    pub result: TxnResult,
    /// With the revision after the write.
    pub header: ResponseHeader,
    /// Whether that revision is its own.
    pub has_changed: bool,
}

#[derive(Clone)]
pub(super) struct Call {
    pub app: App,
    pub access: Access,
    pub budget: Budget,
    pub deadline: Instant,
    pub trace: Option<TraceContext>,
    pub encoding: Encoding,
    /// The encoded request. If another node leads, it gets these three fields.
    pub body: Bytes,
    uri: Uri,
    headers: HeaderMap,
}

impl Call {
    /// A call with the default deadline, and without a request.
    pub(super) fn new(app: App, head: Parts) -> Self {
        Self {
            access: Access::from_extensions(&app, &head.extensions),
            budget: request_budget(&head.extensions),
            deadline: Instant::now() + app.config.limits.request_timeout,
            trace: trace_context(&head),
            encoding: Encoding::from_headers(&head.headers),
            body: Bytes::new(),
            uri: head.uri,
            headers: head.headers,
            app,
        }
    }

    /// Reads and decodes the only message of a request.
    pub(super) async fn read_request<T: Message>(
        app: App,
        limit: BodyLimit,
        request: Request,
    ) -> Result<(Self, T), ApiError> {
        let (head, body) = request.into_parts();
        params::refuse_idempotency_key(&head.headers, "not possible here; use it with /v1/txn")?;
        let mut params = Params::parse(&head.uri)?;
        let deadline = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
        params.refuse_unknown(PARAMS)?;
        let (body, max_bytes) = match limit {
            BodyLimit::Large => {
                (body::read(body, &head, &app, deadline).await?, app.config.limits.body_max_bytes)
            }
            BodyLimit::Small => {
                (body::read_up_to(body, &head, SMALL_MAX_BYTES, deadline).await?, SMALL_MAX_BYTES)
            }
        };
        let call = Self::new(app, head);
        let length = body.len();
        let mut body = call.encoding.decompress(body, max_bytes)?;
        if body.len() != length {
            body = call.budget.acquire(body::charged_bytes(body.len()))?.attach(body);
        }
        let message = call.encoding.decode(&body)?;
        Ok((Self { deadline, body, ..call }, message))
    }

    /// Calls the handler of another method for the same client, with a new deadline.
    pub(super) async fn invoke_handler<Q: Message, R: Message, F>(
        &self,
        method: Method,
        handler: impl FnOnce(Self, Q) -> F,
        request: Q,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<Reply<R>, Status>>,
    {
        let encoding = Encoding::Grpc;
        let mut call = Self {
            deadline: Instant::now() + self.app.config.limits.request_timeout,
            encoding,
            body: encoding.encode(&request),
            uri: [ETCD_PREFIX, method.spec().path].concat().parse().unwrap_or_default(),
            ..self.clone()
        };
        call.headers.insert(CONTENT_TYPE, encoding.content_type());
        let response = async { Box::pin(handler(call, request)).await?.into_message().await };
        response.await.map_err(|status| status.for_method(method))
    }

    /// The id of the member that the client has called. For a forwarded call, that is the follower.
    pub(super) fn member_id(&self) -> u64 {
        let store = &self.app.store;
        let follower = self.headers.get(FORWARDED_BY).and_then(|name| {
            let members = store.status().members;
            members.iter().find(|it| name == it.name.as_str()).map(|it| it.node)
        });
        follower.unwrap_or(store.identity().node).get()
    }

    pub(super) fn header_at(&self, revision: Index) -> ResponseHeader {
        ResponseHeader { member_id: self.member_id(), ..header(&self.app, revision) }
    }

    /// The header with this node's current revision.
    pub(super) fn header(&self) -> ResponseHeader {
        self.header_at(self.app.store.revision().0)
    }

    pub(super) fn response_budget(&self) -> ResponseBudget {
        ResponseBudget::new(self.budget.clone(), self.headers.contains_key(FORWARDED_BY))
    }

    /// Calls `read` after a read barrier if this node leads. Otherwise forwards the call.
    pub(super) async fn read_on_leader<T>(
        &self,
        read: impl Fn() -> Result<T, StoreError>,
    ) -> Result<Served<T>, ApiError> {
        let request = forward::Request { is_idempotent: true, ..self.forward_request() };
        read::read_or_forward(&self.app, &request, &self.access, read).await
    }

    /// Like [`Self::read_on_leader`], but never forwards twice, because the call also writes.
    pub(super) async fn read_before_write<T>(
        &self,
        read: impl Fn() -> Result<T, StoreError>,
    ) -> Result<Served<T>, ApiError> {
        let request = self.forward_request();
        let served = read::read_or_forward(&self.app, &request, &self.access, read).await?;
        Ok(self.record_if_forwarded(served))
    }

    /// Proposes `command` and formats its result if this node leads. Otherwise forwards the call.
    pub(super) async fn propose_or_forward<T>(
        &self,
        op: WriteOp,
        command: &Command,
        format: impl FnOnce(Written) -> Result<T, Status>,
    ) -> Result<Reply<T>, Status> {
        let count = write::start_outcome_recorder(&self.app, op, self.trace);
        let served =
            write::submit(&self.app, &self.forward_request(), &self.access, command, None).await;
        let Receipt { position, outcome, .. } = match self.record_if_forwarded(count(served)?) {
            Served::Forwarded(response) => return Ok(Reply::Encoded(response)),
            Served::Local(receipt) => receipt,
        };
        let index = position.index;
        // A transaction may have changed no key, or have undone its own change.
        let is_put = matches!(outcome, Outcome::Put { .. });
        let revision = if is_put { index } else { self.app.store.revision_at(index) };
        let (result, header) = (to_txn_result(outcome), self.header_at(revision));
        let message = format(Written { result, header, has_changed: revision == index })?;
        let mut index = HeaderValue::from(index.get());
        // So HTTP/2 keeps it out of its table of repeated headers, where it would replace others.
        index.set_sensitive(true);
        let headers = HeaderMap::from_iter([(INDEX, index), (TERM, position.term.get().into())]);
        Ok(Reply::Local { message, headers, budget: None })
    }

    /// For [`wait_for_forwarded_writes`].
    fn record_if_forwarded<T>(&self, served: Served<T>) -> Served<T> {
        if let Served::Forwarded(response) = &served {
            let mut newest = lock(&self.app.caches.forwarded_write);
            let index = forward::response_index(response);
            *newest = index.map(|index| (index, Instant::now())).max(*newest);
        }
        served
    }

    fn forward_request(&self) -> forward::Request<'_> {
        forward::Request {
            method: &http::Method::POST,
            uri: &self.uri,
            headers: &self.headers,
            body: self.body.clone(),
            trace: self.trace,
            deadline: self.deadline,
            may_forward: true,
            is_idempotent: false,
            is_lock_wait: false,
            budget: self.budget.clone(),
        }
    }
}

/// Waits until this node has applied the writes that it has acknowledged. An etcd member does that
/// before it responds, so clients expect their writes in its watches and serializable reads. A node
/// that lags or is partitioned gives up soon.
pub(super) async fn wait_for_forwarded_writes(app: &App) {
    let Some((index, acknowledged)) = *lock(&app.caches.forwarded_write) else { return };
    let deadline = acknowledged + app.store.timing().election_timeout_max;
    let _ = app.store.wait_until_applied(index, deadline).await;
}

/// Whether the client prefers an error to a node without a leader: Go's `WithRequireLeader`.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    let names = ["hasleader", "grpc-metadata-hasleader"];
    names.into_iter().any(|name| headers.get(name).is_some_and(|value| value == "true"))
}

/// How long a stream of such a client survives without a leader. An election takes less.
pub(super) fn leaderless_max(app: &App) -> Duration {
    3 * app.store.timing().election_timeout_max
}

/// What a command did, as if it were a transaction.
fn to_txn_result(outcome: Outcome) -> TxnResult {
    let result = match outcome {
        Outcome::Txn(done) => return done,
        Outcome::Put { previous } => TxnOpResult::Put { created: previous.is_none() },
        Outcome::Deleted { previous } => {
            TxnOpResult::Deleted { count: u64::from(previous.is_some()) }
        }
        // The commands of etcd's methods have no other outcome, and no response needs one.
        _ => TxnOpResult::Evicted,
    };
    TxnResult { succeeded: true, results: vec![result] }
}

/// The header of a response to a client of this node. etcd begins with revision 1.
pub(super) fn header(app: &App, revision: Index) -> ResponseHeader {
    let identity = app.store.identity();
    let [first @ .., _, _, _, _, _, _, _, _] = identity.cluster.to_bytes();
    ResponseHeader {
        cluster_id: u64::from_be_bytes(first).max(1),
        member_id: identity.node.get(),
        revision: to_i64(revision.get()).max(1),
        raft_term: app.store.term().get(),
    }
}
