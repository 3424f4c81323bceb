//! The extractors of the handlers. Each rejects a request with a problem document.

use std::str::FromStr;
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::Method;
use axum::http::request::Parts;
use bitacora_admission::Budget;
use bitacora_state::command::txn::Txn;
use bitacora_state::command::{Command, Principal};
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::WriteOp;
use bitacora_types::{Key, RaftId, ValidationError, check_json};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::params::{self, Params};
use super::response::Written;
use crate::api::app::App;
use crate::api::auth::access::{Access, RequestedKeys};
use crate::api::auth::annotation::annotation;
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::common::paths::KV_PREFIX;
use crate::api::forward::{self, Served};
use crate::api::service::write::{self, WriteMeter};
use crate::api::service::{body, read};
use crate::store::{
    Consistency, ErrorCode, FirstAttempt, Role, Store, StoreError, WriteOptions, WriteOutcome,
};

/// Parsing this much JSON takes a few milliseconds at most.
const INLINE_PARSE_MAX_BYTES: usize = 256 << 10;

/// The client of a request, its deadline, and the parameters that the handler has not taken yet.
pub(crate) struct Context {
    pub app: App,
    pub head: Box<Parts>,
    pub access: Access,
    pub optional_token: Option<Principal>,
    pub budget: Budget,
    pub trace: Option<TraceContext>,
    pub params: Params,
    pub deadline: Instant,
    /// If false, a follower redirects a request that needs the leader.
    pub may_forward: bool,
    /// Of the write that the request repeats, looks up or cancels.
    pub first_attempt: Option<FirstAttempt>,
}

impl Context {
    /// `timeout` applies unless the request has `timeout=`.
    pub(crate) fn new(caller: &Caller, head: Parts, timeout: Duration) -> Result<Self, ApiError> {
        let mut params = Params::parse(&head.uri)?;
        params.refuse_unknown(caller.known_params)?;
        let first_attempt = params::write_age(&head.headers)?.map(|age| FirstAttempt {
            age,
            received_at: caller.app.store.monotonic_now(),
        });
        Ok(Self {
            app: caller.app.clone(),
            access: caller.access.clone(),
            optional_token: caller.optional_token.clone(),
            budget: caller.budget.clone(),
            trace: caller.trace,
            deadline: Instant::now() + params.timeout(timeout)?,
            may_forward: params.flag("forward", true)?,
            first_attempt,
            params,
            head: Box::new(head),
        })
    }

    pub(crate) fn to_forward(&self, body: Bytes) -> forward::Request<'_> {
        forward::Request {
            method: &self.head.method,
            uri: self.head.uri.clone(),
            headers: &self.head.headers,
            body,
            trace: self.trace,
            deadline: self.deadline,
            may_forward: self.may_forward,
            is_idempotent: false,
            first_attempt: self.first_attempt,
            budget: self.budget.clone(),
        }
    }

    /// The options for a write of this client. Takes `acks=`.
    pub(crate) fn write_options(&mut self) -> Result<WriteOptions, ApiError> {
        Ok(WriteOptions {
            budget: self.budget.clone(),
            principal: self.access.principal(),
            annotation: annotation(&self.head.headers, self.optional_token.as_ref())?,
            acks: self.params.acks()?,
            durable_on: None,
            first_attempt: None,
            trace: self.trace,
            deadline: self.deadline,
        })
    }

    /// Calls `read` after a majority has confirmed that this node leads, or forwards the request.
    pub(crate) async fn read_on_leader<T>(
        &self,
        read: impl Fn(&Store) -> Result<T, StoreError>,
    ) -> Result<Served<Json<T>>, ApiError> {
        // Reads may be repeated, and so may keep-alives, which take this path too.
        let request = forward::Request {
            is_idempotent: true,
            ..self.to_forward(Bytes::new())
        };
        read::read_or_forward(&self.app, &request, &self.access, || {
            read(&self.app.store).map(Json)
        })
        .await
    }
}

impl FromRequest<Caller> for Context {
    type Rejection = ApiError;

    async fn from_request(request: Request, caller: &Caller) -> Result<Self, ApiError> {
        let (head, _) = request.into_parts();
        Self::new(caller, head, caller.app.config.limits.request_timeout)
    }
}

/// A request and its whole body.
pub(crate) struct WithBody {
    pub context: Context,
    pub body: Bytes,
}

impl WithBody {
    pub(crate) async fn read(
        request: Request,
        caller: &Caller,
        timeout: Duration,
    ) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let context = Context::new(caller, head, timeout)?;
        let body = body::read(
            body,
            &context.head.headers,
            &caller.budget,
            &caller.app,
            context.deadline,
        )
        .await?;
        Ok(Self { context, body })
    }
}

impl FromRequest<Caller> for WithBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, caller: &Caller) -> Result<Self, ApiError> {
        Self::read(request, caller, caller.app.config.limits.request_timeout).await
    }
}

/// A request that the handler turns into a command.
pub(crate) struct WriteRequest {
    pub context: Context,
    pub body: Bytes,
    pub options: WriteOptions,
    meter: WriteMeter,
}

impl FromRequest<Caller> for WriteRequest {
    type Rejection = ApiError;

    async fn from_request(request: Request, caller: &Caller) -> Result<Self, ApiError> {
        let op = match *request.method() {
            Method::PUT => WriteOp::Put,
            Method::DELETE if request.uri().path().starts_with(KV_PREFIX) => WriteOp::Delete,
            _ => WriteOp::Write,
        };
        let mut meter = WriteMeter::start(&caller.app, op, caller.trace);
        let read = WithBody::read(request, caller, caller.app.config.limits.request_timeout).await;
        if read.is_err() {
            meter.set_result(&read);
        }
        let WithBody { mut context, body } = read?;
        Ok(Self {
            options: context.write_options()?,
            context,
            body,
            meter,
        })
    }
}

impl WriteRequest {
    /// Parses the body: a large one on another thread, so that heartbeats do not wait for it.
    pub(crate) async fn parse_body<T: Send + 'static>(
        &self,
        parse: fn(&[u8]) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        if self.body.len() <= INLINE_PARSE_MAX_BYTES {
            return parse(&self.body);
        }
        let Context {
            app,
            budget,
            deadline,
            ..
        } = &self.context;
        let body = self.body.clone();
        let parsing = app
            .store
            .run_blocking(budget, *deadline, move |_| parse(&body));
        // Boxed: keeps the future of a small request small.
        let parsed = Box::pin(parsing).await;
        parsed.map_err(|_| {
            let detail = "this node was too busy to parse the body in time; send it again";
            ApiError::new(ErrorCode::Overloaded, detail).with_outcome(WriteOutcome::NotApplied)
        })?
    }

    /// Performs the write, with the request's `Idempotency-Key`.
    pub(crate) async fn submit(&mut self, command: Command) -> Result<Written, ApiError> {
        self.submit_with_len(command, self.body.len()).await
    }

    /// Serves a transaction that can only read. It gets no entry, and so no record.
    pub(crate) async fn read(&mut self, txn: Txn) -> Result<Written, ApiError> {
        self.skip_metrics();
        let Context {
            app,
            head,
            access,
            budget,
            deadline,
            ..
        } = &self.context;
        params::refuse_precondition(&head.headers)?;
        budget.check_process_memory()?;
        let command = Command::Txn(txn.clone());
        let _elements_permit = write::charge_elements(budget, &command)?;
        read::barrier(app, access, Consistency::Linearizable, *deadline).await?;
        let principal = self.options.principal.as_ref();
        app.store.check_rights(principal, &command)?;
        let _results_permit =
            budget.acquire(app.store.expected_result_bytes(principal, &command))?;
        let receipt = app.store.read_txn(txn, &self.options).await?;
        Ok(Written {
            receipt,
            is_minimal: params::prefers_minimal(&head.headers),
            lease: None,
        })
    }

    /// Keeps the request out of the metrics of writes, because it turns out to write nothing.
    pub(crate) fn skip_metrics(&mut self) {
        self.meter.skip();
    }

    /// Like [`Self::submit`], for a command of about `bytes` bytes that is not from the body.
    pub(crate) async fn submit_with_len(
        &mut self,
        command: Command,
        bytes: usize,
    ) -> Result<Written, ApiError> {
        let Context {
            app,
            head,
            may_forward,
            first_attempt,
            ..
        } = &self.context;
        if !matches!(command, Command::Put { .. } | Command::Delete { .. }) {
            params::refuse_precondition(&head.headers)?;
        }
        let command = command.with_write_id(params::idempotency_key(&head.headers)?);
        if matches!(command, Command::Idempotent { .. }) {
            self.options.first_attempt = *first_attempt;
        } else if first_attempt.is_some() && !matches!(command, Command::Cancel { .. }) {
            let why = "needs the Idempotency-Key of the first attempt";
            return Err(params::bad_parameter(params::WRITE_AGE.name, why));
        }
        let redirect = (!*may_forward).then_some(&head.uri);
        let options = &self.options;
        let meter = &mut self.meter;
        let receipt = write::submit(app, &command, bytes, options, redirect, meter).await?;
        Ok(Written {
            receipt,
            is_minimal: params::prefers_minimal(&head.headers),
            lease: None,
        })
    }

    /// Like [`Self::submit`], but the write must also reach the disk of this follower.
    pub(crate) async fn replicate(
        &mut self,
        Follower(id): Follower,
        command: Command,
    ) -> Result<Written, ApiError> {
        self.options.durable_on = Some(id);
        self.context.may_forward = true;
        let written = self.submit(command).await?;
        let Context { app, deadline, .. } = &self.context;
        // Waits so that a stale read at this node shows the write. The write has succeeded even if
        // the wait times out.
        let index = written.receipt.position.index;
        let _ = app.store.wait_until_applied(index, *deadline).await;
        Ok(written)
    }
}

/// The id of this node. The leader refuses the request.
pub(crate) struct Follower(RaftId);

impl FromRequestParts<Caller> for Follower {
    type Rejection = ApiError;

    async fn from_request_parts(_: &mut Parts, caller: &Caller) -> Result<Self, ApiError> {
        let app = &caller.app;
        if app.store.status().role == Role::Leader {
            let detail =
                "this node is the leader; send the request to a follower, or use POST /write";
            return Err(ApiError::new(ErrorCode::NotFollower, detail));
        }
        Ok(Self(app.store.identity().node))
    }
}

/// The key in the path. axum's `Path` takes only UTF-8.
impl FromRequestParts<Caller> for RequestedKeys<Key> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, _: &Caller) -> Result<Self, ApiError> {
        params::path_key(&head.uri)
    }
}

/// The name or the id in the path.
pub(crate) struct PathParam<T>(pub T);

impl<T: FromStr<Err = ValidationError>> FromRequestParts<Caller> for PathParam<T> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, caller: &Caller) -> Result<Self, ApiError> {
        let text = Path::<String>::from_request_parts(head, caller)
            .await
            .map_err(|error| params::bad_parameter("path", error))?;
        Ok(Self(text.parse()?))
    }
}

/// Parses a JSON object. `shape` is an example of it.
pub(crate) fn parse_json_object<T: DeserializeOwned>(
    body: &Bytes,
    shape: &str,
) -> Result<T, ApiError> {
    let bad_json = |detail| ApiError::new(ErrorCode::BadJson, detail);
    let text = body::json_text(body)?;
    let body = text.as_bytes();
    check_json(body)
        .map_err(|error| bad_json(format!("the body is not JSON ({error}); send {shape}")))?;
    if !body.trim_ascii_start().starts_with(b"{") {
        let detail = format!("the body is JSON, but not an object; send {shape}");
        return Err(ApiError::new(ErrorCode::NotAnObject, detail));
    }
    serde_json::from_slice(body)
        .map_err(|error| bad_json(format!("the body must look like {shape}: {error}")))
}

/// Like [`parse_json_object`], but the body may be empty.
pub(crate) fn parse_optional_json<T: DeserializeOwned + Default>(
    body: &Bytes,
    shape: &str,
) -> Result<T, ApiError> {
    if body.is_empty() {
        Ok(T::default())
    } else {
        parse_json_object(body, shape)
    }
}
