//! What all calls of etcd's API have in common.

use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use bytes::Bytes;
use tokio::time::Instant;

use super::form::Form;
use super::proto::messages::Header;
use super::proto::range::signed;
use super::proto::txn::{Wrong, has_changed};
use super::proto::{Part, Refusal};
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::body;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::common::names::{ETCD, HOP, INDEX, TERM};
use crate::api::common::params::{self, Param, Params};
use crate::api::http::data::put::{self, Submission};
use crate::command::txn::{Done, StepResult};
use crate::command::{Command, Outcome};
use crate::store::{Consistency, ErrorCode, Receipt, StoreError};
use crate::telemetry::metrics::WriteOp;
use crate::types::Index;

/// Parameters of all calls.
pub(in crate::api) const PARAMS: &[Param] = &[params::TIMEOUT];

/// Maximum body of a call that carries no values.
const SHORT_MAX_BYTES: u64 = 64 << 10;

/// A call with its body.
pub(super) struct Call {
    pub(super) app: App,
    pub(super) form: Form,
    pub(super) head: Parts,
    pub(super) body: Bytes,
    /// The deadline.
    pub(super) until: Instant,
}

impl Call {
    /// Reads a call. Only a few have a long body.
    pub(super) async fn read(app: App, request: Request, is_long: bool) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        params::no_write_id(&head.headers, "not possible here; use it with /v1/txn")?;
        let mut params = Params::parse(&head.uri)?;
        let until = Instant::now() + params.timeout(app.config.limits.request_timeout)?;
        params.finish(PARAMS)?;
        let (body, max_bytes) = if is_long {
            (body::read(body, &head, &app, until).await?, app.config.limits.body_max_bytes)
        } else {
            (body::read_up_to(body, &head.headers, SHORT_MAX_BYTES, until).await?, SHORT_MAX_BYTES)
        };
        let form = Form::of(&head.headers);
        Ok(Self { body: form.plain(body, max_bytes)?, app, form, head, until })
    }

    /// Another call for the same client, with a deadline of its own.
    pub(super) fn another(&self, name: &str, message: &impl Part) -> Self {
        let (app, form) = (self.app.clone(), Form::Grpc);
        let mut head = forward::head(Method::POST, &format!("{ETCD}{name}"), &self.head);
        head.headers.insert(CONTENT_TYPE, form.media());
        let until = Instant::now() + app.config.limits.request_timeout;
        Self { app, form, head, body: form.bytes(message), until }
    }

    pub(super) fn message<T: Part>(&self) -> Result<T, ApiError> {
        self.form.parse(&self.body)
    }

    pub(super) fn access(&self) -> Access {
        Access::of(&self.app, &self.head.extensions)
    }

    /// The id of the member that the client asked. For a forwarded call, this is the follower.
    pub(super) fn asked_member(&self) -> u64 {
        let store = &self.app.store;
        let follower = self.head.headers.get(HOP).and_then(|name| {
            let members = store.status().members;
            members.iter().find(|it| name == it.name.as_str()).map(|it| it.node)
        });
        follower.unwrap_or(store.identity().node).get()
    }

    /// The header of the answer.
    pub(super) fn header(&self, revision: Index) -> Header {
        Header { member_id: self.asked_member(), ..header(&self.app, revision) }
    }

    /// Answers a read on the leader, after a majority has confirmed that it still leads.
    pub(super) async fn lead<T>(
        &self,
        find: impl Fn() -> Result<T, StoreError>,
    ) -> Result<Served<T>, ApiError> {
        self.on_leader(true, find).await
    }

    /// Like [`Self::lead`]. The leader may get the call twice only if the call `is_repeatable`.
    pub(super) async fn on_leader<T>(
        &self,
        is_repeatable: bool,
        find: impl Fn() -> Result<T, StoreError>,
    ) -> Result<Served<T>, ApiError> {
        let routed = forward::Request::new(&self.head, self.body.clone(), self.until, true);
        let routed = forward::Request { is_repeatable, ..routed };
        let serve = async || {
            self.app.store.prepare(Consistency::Linearizable, self.until).await?;
            self.access().check_again(&self.app)?;
            find()
        };
        forward::on_leader(&self.app, &routed, serve).await
    }

    /// Does a write. `tell` makes the answer from what the write did, and from the header.
    pub(super) async fn write<T: Part>(
        &self,
        op: WriteOp,
        command: &Command,
        tell: impl FnOnce(&Done, Header) -> Result<T, ApiError>,
    ) -> Result<Response, ApiError> {
        let Self { app, form, head, body, until } = self;
        let how = Submission { acks: None, may_forward: true, until: *until };
        let count = put::counter(app, op, head);
        let served = count(put::submit(app, head, body, command, &how).await)?;
        let Receipt { position: at, outcome, .. } = match served {
            Served::Elsewhere(response) => return Ok(response),
            Served::Here(receipt) => receipt,
        };
        let done = done(outcome);
        let has_changed = has_changed(&done);
        let revision = if has_changed { at.index } else { app.store.revision_at(at.index) };
        let mut response = form.answer(&tell(&done, self.header(revision))?);
        let mut index = HeaderValue::from(at.index.get());
        // So HTTP/2 keeps it out of its table of repeated headers, where it would replace others.
        index.set_sensitive(true);
        response.headers_mut().insert(INDEX, index);
        response.headers_mut().insert(TERM, at.term.get().into());
        Ok(response)
    }
}

/// What a command did, as if it were a transaction.
fn done(outcome: Outcome) -> Done {
    let result = match outcome {
        Outcome::Txn(done) => return done,
        Outcome::Put { previous } => StepResult::Put { created: previous.is_none() },
        Outcome::Deleted { previous } => {
            StepResult::Deleted { count: u64::from(previous.is_some()) }
        }
        _ => StepResult::Forgotten,
    };
    Done { succeeded: true, results: vec![result] }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        Self::new(ErrorCode::BadRequest, refusal.to_string())
    }
}

impl From<Wrong> for ApiError {
    fn from(wrong: Wrong) -> Self {
        match wrong {
            Wrong::Refused(refusal) => refusal.into(),
            Wrong::Invalid(invalid) => invalid.into(),
            Wrong::NotYet(_) => Self::new(ErrorCode::BadRequest, wrong.to_string()),
        }
    }
}

/// The header of an answer to a client of this node. etcd begins with revision 1.
pub(super) fn header(app: &App, revision: Index) -> Header {
    let identity = app.store.identity();
    let [first @ .., _, _, _, _, _, _, _, _] = identity.cluster.to_bytes();
    Header {
        cluster_id: u64::from_be_bytes(first).max(1),
        member_id: identity.node.get(),
        revision: signed(revision.get()).max(1),
        raft_term: app.store.term().get(),
    }
}
