//! The context of one call: its client, its deadline, and its ways to the store.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{self, HeaderMap, HeaderName, HeaderValue, Version};
use bitacora_admission::Budget;
use bitacora_state::command::txn::{TxnOpResult, TxnResult};
use bitacora_state::command::{Command, Outcome, Principal};
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::{Index, Position};
use bytes::Bytes;
use tokio::time::Instant;

use super::encoding::{Encoding, Message};
use super::grpc;
use super::method::{BodyLimit, Method};
use super::proto::ResponseHeader;
use super::reply::Reply;
use super::status::Status;
use super::translate::range::to_i64;
use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::auth::annotation::annotation;
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::common::headers::{FORWARDED_BY, INDEX, TERM};
use crate::api::common::params::{self, Param, Params};
use crate::api::forward::{self, Served};
use crate::api::service::{body, read, write};
use crate::store::{Consistency, Receipt, StoreError, WriteOptions};

/// The query parameters of all methods.
pub(crate) const PARAMS: &[Param] = &[params::TIMEOUT];
/// The size limit of a request with [`BodyLimit::Small`].
pub(super) const SMALL_MAX_BYTES: u64 = 64 << 10;

/// A write that was applied.
pub(super) struct Written {
    pub result: TxnResult,
    /// The header for the response, with the revision after the write.
    pub header: ResponseHeader,
    /// The revision before a transaction.
    pub previous_revision: i64,
}

#[derive(Clone)]
pub(super) struct Call {
    pub app: App,
    pub access: Access,
    pub optional_token: Option<Principal>,
    pub budget: Budget,
    pub deadline: Instant,
    pub trace: Option<TraceContext>,
    pub method: Method,
    pub encoding: Encoding,
    /// It has not come as JSON, or from another node: see [`grpc::is_call`].
    pub is_grpc_client: bool,
    /// The encoded request. A call that only the leader serves is forwarded with these fields.
    pub body: Bytes,
    pub head: Arc<Parts>,
}

impl Call {
    /// A call with the default deadline, and without a request.
    pub(super) fn new(caller: Caller, method: Method, head: Parts) -> Self {
        let Caller {
            app,
            access,
            optional_token,
            budget,
            trace,
            ..
        } = caller;
        let encoding = Encoding::from_headers(&head.headers);
        Self {
            access,
            optional_token,
            budget,
            deadline: Instant::now() + app.config.limits.request_timeout,
            trace,
            method,
            encoding,
            is_grpc_client: encoding == Encoding::Grpc && head.version == Version::HTTP_2,
            body: Bytes::new(),
            head: Arc::new(head),
            app,
        }
    }

    /// The timeout that the client asks for, or the default one.
    fn timeout(&self) -> Result<Duration, ApiError> {
        let default = self.app.config.limits.request_timeout;
        if self.is_grpc_client {
            return Ok(grpc::timeout(&self.head.headers).unwrap_or(default));
        }
        let mut params = Params::parse(&self.head.uri)?;
        let timeout = params.timeout(default)?;
        params.refuse_unknown(PARAMS)?;
        Ok(timeout)
    }

    /// Reads and decodes the only message of the request, and adopts the deadline that it asks for.
    pub(super) async fn read_message<T: Message>(&mut self, body: Body) -> Result<T, ApiError> {
        let Self { app, budget, .. } = &*self;
        let headers = &self.head.headers;
        params::refuse_idempotency_key(headers, "not possible here; use it with /v1/txn")?;
        let deadline = Instant::now() + self.timeout()?;
        let (body, max_bytes) = match self.method.spec().body {
            BodyLimit::Large => (
                body::read(body, headers, budget, app, deadline).await?,
                app.config.limits.body_max_bytes,
            ),
            BodyLimit::Small => (
                body::read_up_to(body, headers, budget, SMALL_MAX_BYTES, deadline).await?,
                SMALL_MAX_BYTES,
            ),
        };
        let received_len = body.len();
        let mut body = self.encoding.decompress(body, max_bytes)?;
        if body.len() != received_len {
            // Only the compressed body has been charged so far.
            let permit = self.budget.acquire(body::charged_bytes(body.len()))?;
            body = permit.attach(body);
        }

        self.deadline = deadline;
        self.body = body;
        self.encoding.decode(&self.body)
    }

    /// Calls the handler of another method for the same client, with a new deadline.
    pub(super) async fn invoke_handler<Q, R: Message, F>(
        &self,
        method: Method,
        handler: impl FnOnce(Self, Q) -> F,
        request: Q,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<Reply<R>, Status>>,
    {
        let deadline = Instant::now() + self.app.config.limits.request_timeout;
        let call = Self {
            deadline,
            encoding: Encoding::Grpc,
            ..self.clone()
        };
        let response = async { Box::pin(handler(call, request)).await?.into_message().await };
        response.await.map_err(|status| status.for_method(method))
    }

    /// Makes this a call of another method, in case it is forwarded.
    pub(super) fn with_request(&self, method: Method, request: &impl Message) -> Self {
        Self {
            method,
            body: self.encoding.encode(request),
            ..self.clone()
        }
    }

    /// The id of the member that the client has called. For a forwarded call, that is the follower.
    pub(super) fn member_id(&self) -> u64 {
        let store = &self.app.store;
        let follower = self.head.headers.get(FORWARDED_BY).and_then(|name| {
            let members = store.status().members;
            let member = members.iter().find(|member| name == member.name.as_str())?;
            Some(member.node)
        });
        follower.unwrap_or(store.identity().node).get()
    }

    pub(super) fn header_at(&self, revision: Index) -> ResponseHeader {
        ResponseHeader {
            member_id: self.member_id(),
            ..header(&self.app, revision)
        }
    }

    /// The header with this node's current revision.
    pub(super) fn header(&self) -> ResponseHeader {
        self.header_at(self.app.store.revision())
    }

    /// Waits until this node has all that was acknowledged before the call.
    pub(super) async fn read_barrier(&self) -> Result<(), StoreError> {
        read::barrier(
            &self.app,
            &self.access,
            Consistency::Linearizable,
            self.deadline,
        )
        .await
    }

    /// Calls `read` after a read barrier if this node leads. Otherwise forwards the call.
    pub(super) async fn read_on_leader<T>(
        &self,
        read: impl Fn() -> Result<T, StoreError>,
    ) -> Result<Served<T>, ApiError> {
        let request = forward::Request {
            is_idempotent: true,
            ..self.to_forward()
        };
        read::read_or_forward(&self.app, &request, &self.access, read).await
    }

    /// This call as a request for the leader, which must not be sent twice.
    pub(super) fn to_forward(&self) -> forward::Request<'_> {
        forward::Request {
            method: &http::Method::POST,
            uri: self.method.uri(),
            headers: &self.head.headers,
            body: self.body.clone(),
            trace: self.trace,
            deadline: self.deadline,
            may_forward: true,
            is_idempotent: false,
            first_attempt: None,
            budget: self.budget.clone(),
        }
    }

    /// Performs a write. Returns its result, and the headers for its response.
    pub(super) async fn write(
        &self,
        op: WriteOp,
        command: &Command,
    ) -> Result<(Written, HeaderMap), Status> {
        let Self {
            app,
            trace,
            deadline,
            ..
        } = self;
        let mut meter = write::WriteMeter::start(app, op, *trace);
        let options = WriteOptions {
            budget: self.budget.clone(),
            principal: self.access.principal(),
            annotation: annotation(&self.head.headers, self.optional_token.as_ref())?,
            acks: None,
            durable_on: None,
            first_attempt: None,
            trace: *trace,
            deadline: *deadline,
        };
        let Receipt {
            position,
            outcome,
            revision,
            previous_revision,
            ..
        } = write::submit(app, command, self.body.len(), &options, None, &mut meter).await?;
        drop(meter);

        if app.store.next_index() <= position.index {
            // An etcd member applies a write before it responds, so clients expect it in the
            // watches and serializable reads of this node. A node that lags gives up soon.
            let remaining = deadline.saturating_duration_since(Instant::now());
            let max_wait = app.store.timing().election_timeout_max.min(remaining / 2);
            let give_up_at = Instant::now() + max_wait;
            // The write has succeeded, whether or not this node applies it in time.
            let _ = app
                .store
                .wait_until_applied(position.index, give_up_at)
                .await;
        }

        let written = Written {
            result: to_txn_result(outcome),
            header: self.header_at(revision),
            // In etcd's API, revisions begin at 1.
            previous_revision: to_i64(previous_revision.get()).max(1),
        };
        Ok((written, position_headers(position)))
    }

    /// Performs a write whose response has no keys, and formats its result.
    pub(super) async fn propose<T>(
        &self,
        command: &Command,
        format: impl FnOnce(Written) -> Result<T, Status>,
    ) -> Result<Reply<T>, Status> {
        let (written, headers) = self.write(WriteOp::Write, command).await?;
        Ok(Reply::Local {
            message: format(written)?,
            headers,
            budget: None,
        })
    }
}

/// The headers that tell a client the position of its write in the log.
fn position_headers(position: Position) -> HeaderMap {
    let mut index = HeaderValue::from(position.index.get());
    // So HTTP/2 keeps it out of its table of repeated headers, where it would replace others.
    index.set_sensitive(true);
    HeaderMap::from_iter([(INDEX, index), (TERM, position.term.get().into())])
}

/// Whether the client prefers an error to a node without a leader: Go's `WithRequireLeader`.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    const NAMES: [HeaderName; 2] = [
        HeaderName::from_static("hasleader"),
        HeaderName::from_static("grpc-metadata-hasleader"),
    ];
    NAMES
        .iter()
        .any(|name| headers.get(name).is_some_and(|value| value == "true"))
}

/// How long the stream of a client that [requires a leader](requires_leader) survives without one.
/// An election takes less.
pub(super) fn leaderless_max(app: &App) -> Duration {
    3 * app.store.timing().election_timeout_max
}

/// What a command did, as if it were a transaction.
fn to_txn_result(outcome: Outcome) -> TxnResult {
    let result = match outcome {
        Outcome::Txn(done) => return done,
        Outcome::Put { previous } => TxnOpResult::Put {
            created: previous.is_none(),
        },
        Outcome::Deleted { previous } => TxnOpResult::Deleted {
            count: u64::from(previous.is_some()),
        },
        // The commands of etcd's methods have no other outcome, and no response needs one.
        _ => TxnOpResult::Evicted,
    };
    TxnResult {
        succeeded: true,
        results: vec![result],
    }
}

/// The header of a response to a client of this node, with the current revision.
pub(super) fn current_header(app: &App) -> ResponseHeader {
    header(app, app.store.revision())
}

/// The header of a response to a client of this node. etcd begins with revision 1.
pub(super) fn header(app: &App, revision: Index) -> ResponseHeader {
    let identity = app.store.identity();
    // etcd's cluster id has only 64 bits.
    let [first_half @ .., _, _, _, _, _, _, _, _] = identity.cluster.to_bytes();
    ResponseHeader {
        cluster_id: u64::from_be_bytes(first_half).max(1),
        member_id: identity.node.get(),
        revision: to_i64(revision.get()).max(1),
        raft_term: app.store.term().get(),
    }
}
