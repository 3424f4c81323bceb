//! `POST /v1/stream`: each line of the request is an operation and gets one line of the response, in
//! the same order, while more lines arrive.
//!
//! All lines that have arrived are processed together, as a group. Each line becomes its own log
//! entry, but the whole group is written and synced together. The next lines arrive meanwhile. They
//! are proposed only when the group is decided, so that the order is kept when leadership changes.
//!
//! # Invariants
//! - Each accepted line gets one response, in order. If the response ends normally, a line without
//!   a response was not accepted and had no effect.
//! - A stream buffers at most two times 256 KiB, or two lines if these are longer. Then it
//!   stops reading, and the client has to wait.

use std::convert::Infallible;
use std::fmt::Write;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Version, header, request::Parts};
use axum::response::{IntoResponse, Response};
use bitacora_state::command::Operation;
use bitacora_tasks::Stop;
use bitacora_telemetry::metrics::{WriteOp, WriteResult};
use bitacora_types::Position;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body_util::{BodyExt, Collected};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value as Json;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::batch::operation;
use crate::api::App;
use crate::api::common::app::STREAMS_MAX;
use crate::api::common::auth::access::Access;
use crate::api::common::body;
use crate::api::common::error::{ApiError, Extensions, InlineError};
use crate::api::common::fields::to_json;
use crate::api::common::forward::{self, Served};
use crate::api::common::names::HOP;
use crate::api::common::params::{self, Kind, Param, Params};
use crate::api::common::write::write_result;
use crate::store::{AdmissionPermit, ErrorCode, StoreError, WriteOutcome};

/// Maximum lines in a group.
const TOGETHER_MAX: usize = 1024;
/// Maximum bytes that are read while earlier lines are not decided.
const AHEAD_MAX_BYTES: usize = 256 << 10;
/// Header of the leader's response to a forwarded group: the stream ends after this response.
const LAST: HeaderName = HeaderName::from_static("bitacora-stream-ends");

/// Parameters of `POST /v1/stream`.
pub(crate) const STREAM: &[Param] = &[
    params::TIMEOUT,
    params::FORWARD,
    Param::new("first_line", Kind::Number(1, u64::MAX, Some(1)), "The number of the first line."),
];

/// The result of one line of the request.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum StreamLine<'a> {
    Applied {
        line: u64,
        index: u64,
        term: u64,
    },
    Failed {
        line: u64,
        #[serde(flatten)]
        error: &'a InlineError,
    },
}

/// `POST /v1/stream`.
pub(crate) async fn stream(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    begin(app, request).await.map_err(ApiError::of_write)
}

async fn begin(app: App, request: Request) -> Result<Response, ApiError> {
    if request.version() < Version::HTTP_11 {
        let detail = "a stream needs HTTP/1.1: with HTTP/1.0, a client cannot tell whether the response is complete. In nginx, set proxy_http_version 1.1";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    }
    let mut params = Params::parse(request.uri())?;
    let timeout = params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    let first = params.number("first_line", 1, u64::MAX)?.unwrap_or(1);
    params.finish(STREAM)?;
    params::no_precondition(request.headers())?;
    params::no_write_id(request.headers(), "not possible for a stream")?;
    let (head, body) = request.into_parts();
    let deadline = Instant::now() + timeout;
    if head.headers.contains_key(HOP) {
        let lines = body::read(body, &head, &app, deadline).await?;
        let group = Group { app: &app, head: &head, lines, first, deadline };
        return Ok(match group.done().await {
            Ok(answers) => answers.into_response(),
            Err(refused) => refused.into_response(),
        });
    }
    if !may_forward {
        let here = forward::Request::new(&head, Bytes::new(), deadline, may_forward);
        forward::route(&app, &here).await?;
    }
    let place = app.limits.streams.clone().try_acquire_owned().map_err(|_| {
        let detail = format!(
            "all streams of this node are in use (at most {STREAMS_MAX}); use another node"
        );
        ApiError::new(ErrorCode::Overloaded, detail).retry_after(Duration::from_secs(1))
    })?;
    let line_max_bytes = usize::try_from(app.config.limits.body_max_bytes).unwrap_or(usize::MAX);
    let feed =
        LineReader { body, buffer: BytesMut::new(), searched: 0, ends: None, line_max_bytes };
    let stop = app.tasks.stop();
    let client = forward::head(Method::POST, "", &head);
    let talk = WriteStream { app, client, feed, next: first, timeout, stop, _place: place };
    let answers = stream::unfold(Some(talk), |talk| async move {
        let (answers, talk) = Box::pin(talk?.go_on()).await?;
        Some((Ok::<_, Infallible>(answers), talk))
    });
    Ok(ndjson(Body::from_stream(answers)))
}

fn ndjson(body: Body) -> Response {
    let media = HeaderValue::from_static("application/x-ndjson");
    ([(header::CONTENT_TYPE, media)], body).into_response()
}

/// Why there are no more lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The client has sent everything.
    Complete,
    /// The client has disconnected.
    Broken,
    /// A line is longer than `line_max_bytes`.
    TooLong,
}

/// Splits the body of the request into lines.
struct LineReader {
    body: Body,
    buffer: BytesMut,
    /// This many bytes at the start of `buffer` contain no line end.
    searched: usize,
    ends: Option<End>,
    line_max_bytes: usize,
}

impl LineReader {
    /// Waits for the next part of the body and adds it to the buffer. Cancel-safe.
    async fn take_in(&mut self) {
        match self.body.frame().await {
            None => self.ends = Some(End::Complete),
            Some(Err(_)) => self.ends = Some(End::Broken),
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data() {
                    self.buffer.extend_from_slice(&data);
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        self.ends.is_none() && self.buffer.len() < AHEAD_MAX_BYTES
    }

    /// The length of the complete lines in the buffer that fit into one group. A group must fit
    /// into one body, because this node may have to forward it.
    fn whole(&mut self) -> Option<usize> {
        let new = self.buffer.get(self.searched..).unwrap_or_default();
        if memchr::memchr(b'\n', new).is_none() {
            self.searched = self.buffer.len();
            return None;
        }
        let ends = memchr::memchr_iter(b'\n', &self.buffer).map(|end| end.saturating_add(1));
        ends.take(TOGETHER_MAX).take_while(|end| *end <= self.line_max_bytes).last()
    }

    /// Returns the next complete lines, as a group; waits for the first one. Cancel-safe.
    async fn lines(&mut self) -> Result<Bytes, End> {
        loop {
            if let Some(length) = self.whole() {
                self.searched = 0;
                return Ok(self.buffer.split_to(length).freeze());
            }
            match self.ends {
                _ if self.buffer.len() > self.line_max_bytes => return Err(End::TooLong),
                // The last line may have no line end.
                Some(End::Complete) if !self.buffer.is_empty() => {
                    return Ok(self.buffer.split().freeze());
                }
                Some(end) => return Err(end),
                None => self.take_in().await,
            }
        }
    }
}

/// The state of a stream between two responses.
struct WriteStream {
    app: App,
    /// The token of the client.
    client: Parts,
    feed: LineReader,
    /// The number of the next line.
    next: u64,
    timeout: Duration,
    stop: Stop,
    _place: OwnedSemaphorePermit,
}

impl WriteStream {
    /// Processes the next group and returns its responses; `None` at the end.
    async fn go_on(mut self) -> Option<(Bytes, Option<Self>)> {
        let lines = match self.lines().await {
            Ok(lines) => lines,
            Err(None) => return None,
            Err(Some(why)) => {
                // This line and all after it were not accepted.
                let mut answers = ResponseLines::default();
                answers.refused(self.next, &why.of_write().inline());
                return Some((answers.text.into(), None));
            }
        };
        let answers = self.answer(lines).await;
        let goes_on = !answers.is_last && self.feed.ends != Some(End::Broken);
        Some((answers.text.into(), goes_on.then_some(self)))
    }

    /// The next group, or the reason why there is none. `Err(None)`: the client has sent everything
    /// or has disconnected.
    async fn lines(&mut self) -> Result<Bytes, Option<ApiError>> {
        let stops = || Some(ApiError::from(StoreError::ShuttingDown));
        // A client that always has lines to send would never notice the shutdown below.
        if self.stop.is_requested() && self.feed.ends.is_none() {
            return Err(stops());
        }
        // Both branches are cancel-safe. Lines come first: a client that has sent everything gets
        // no error because of the shutdown.
        let lines = tokio::select! {
            biased;
            lines = self.feed.lines() => lines,
            () = self.stop.requested() => return Err(stops()),
        };
        lines.map_err(|end| match end {
            End::Complete | End::Broken => None,
            End::TooLong => {
                let max = self.feed.line_max_bytes;
                let detail = format!(
                    "the line is too long: at most {max} bytes are accepted (body_max_bytes)"
                );
                Some(ApiError::new(ErrorCode::BodyTooLarge, detail))
            }
        })
    }

    /// Processes a group and reads more lines meanwhile.
    async fn answer(&mut self, lines: Bytes) -> ResponseLines {
        let first = self.next;
        self.next = first.saturating_add(count(&lines));
        let deadline = Instant::now() + self.timeout;
        let head =
            forward::head(Method::POST, &format!("/v1/stream?first_line={first}"), &self.client);
        let group = Group { app: &self.app, head: &head, lines, first, deadline };
        let mut answered = pin!(group.answered());
        loop {
            // Both branches are cancel-safe: the group's future is polled again, and input stays in the
            // buffer.
            tokio::select! {
                answers = answered.as_mut() => return answers,
                () = self.feed.take_in(), if self.feed.has_room() => {}
            }
        }
    }
}

fn count(lines: &Bytes) -> u64 {
    let ends = memchr::memchr_iter(b'\n', lines).count() as u64;
    ends.saturating_add(u64::from(lines.last() != Some(&b'\n')))
}

/// Lines that are processed together.
struct Group<'a> {
    app: &'a App,
    head: &'a Parts,
    lines: Bytes,
    /// The number of the first line.
    first: u64,
    deadline: Instant,
}

impl Group<'_> {
    /// Processes the group. If all of it fails, each line gets the same error.
    async fn answered(&self) -> ResponseLines {
        let refused = match self.done().await {
            Ok(answers) => return answers,
            Err(refused) => refused,
        };
        let result = refused.result();
        let error = refused.inline().await;
        let mut answers = ResponseLines { is_last: true, ..ResponseLines::default() };
        for (number, _) in self.numbered() {
            answers.refused(number, &error);
            // The leader has counted what it refused.
            if let Some(result) = result {
                self.app.metrics.api.writes.increment(WriteOp::Put, result);
            }
        }
        answers
    }

    fn numbered(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let lines = self.lines.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let numbers = std::iter::successors(Some(self.first), |last| Some(last.saturating_add(1)));
        numbers.zip(lines).filter(|(_, line)| !line.is_empty())
    }

    /// Processes the group on this node or on the leader.
    async fn done(&self) -> Result<ResponseLines, GroupError> {
        Access::of(self.app, &self.head.extensions).check_again(self.app)?;
        let request = forward::Request::new(self.head, self.lines.clone(), self.deadline, true);
        let request = forward::Request { is_of_stream: true, ..request };
        match forward::on_leader(self.app, &request, || self.done_here()).await? {
            Served::Here(answers) => Ok(answers),
            Served::Elsewhere(response) => ResponseLines::of_leader(response).await,
        }
    }

    /// Waits for permission to write: a stream is slowed down, not refused. Only the node that
    /// writes does this. If forwarding nodes held permits too, two nodes could wait for each other forever.
    async fn admitted(&self) -> Result<AdmissionPermit<'_>, StoreError> {
        let count = usize::try_from(count(&self.lines)).unwrap_or(usize::MAX);
        self.app.store.admit_in_turn(count, self.lines.len(), self.deadline).await
    }

    async fn decided(
        &self,
        admitted: &AdmissionPermit<'_>,
        operations: Vec<Operation>,
    ) -> Result<Vec<Result<Position, StoreError>>, StoreError> {
        if operations.is_empty() {
            return Ok(Vec::new());
        }
        let by = Access::of(self.app, &self.head.extensions).by();
        self.app.store.write_each(admitted, operations, by, self.deadline).await
    }

    async fn done_here(&self) -> Result<ResponseLines, StoreError> {
        let admitted = self.admitted().await?;
        let began = Instant::now();
        let mut operations = Vec::new();
        let by = Access::of(self.app, &self.head.extensions).by();
        let allowed = |operation: Operation| {
            self.app.store.check_operation(by.as_ref(), &operation).map(|()| operation)
        };
        let allowed = |line| operation(line).and_then(|operation| Ok(allowed(operation)?));
        let take = |(number, line)| match allowed(line) {
            Ok(operation) => {
                let op = if operation.value.is_some() { WriteOp::Put } else { WriteOp::Delete };
                operations.push(operation);
                (number, Ok(op))
            }
            Err(error) => (number, Err(error)),
        };
        let lines: Vec<(u64, Result<WriteOp, ApiError>)> = self.numbered().map(take).collect();
        let mut decided = self.decided(&admitted, operations).await?.into_iter();
        let mut answers = ResponseLines::with_room_for(lines.len());
        let metrics = &self.app.metrics;
        for (number, line) in lines {
            let (op, answer) = match line {
                Ok(op) => (op, decided.next().unwrap_or_else(|| Err(forgotten()))),
                Err(error) => {
                    metrics.api.writes.increment(WriteOp::Put, WriteResult::Invalid);
                    answers.refused(number, &error.of_write().inline());
                    continue;
                }
            };
            let result = match answer {
                Ok(position) => {
                    answers.done(number, position);
                    WriteResult::Ok
                }
                Err(error) => {
                    let error = ApiError::from(error).of_write();
                    answers.is_last |= error.write_outcome() == Some(WriteOutcome::Unknown);
                    answers.refused(number, &error.clone().inline());
                    write_result(&error)
                }
            };
            metrics.api.writes.increment(op, result);
            metrics.api.write_duration.observe(op, began.elapsed());
        }
        metrics.api.write_bytes.add(self.lines.len() as u64);
        Ok(answers)
    }
}

fn forgotten() -> StoreError {
    StoreError::Internal { why: "a line was proposed, but has no outcome".to_owned() }
}

/// The error of a whole group.
enum GroupError {
    /// From this node.
    Here(ApiError),
    /// From the leader.
    There(Response),
}

impl<T: Into<ApiError>> From<T> for GroupError {
    fn from(error: T) -> Self {
        Self::Here(error.into())
    }
}

impl GroupError {
    /// How to count it; `None` if the leader has counted it.
    fn result(&self) -> Option<WriteResult> {
        match self {
            Self::Here(error) => Some(write_result(error)),
            Self::There(_) => None,
        }
    }

    fn into_response(self) -> Response {
        match self {
            Self::Here(error) => error.of_write().into_response(),
            Self::There(response) => response,
        }
    }

    /// The error of the response to each line.
    async fn inline(self) -> InlineError {
        let response = match self {
            Self::Here(error) => return error.of_write().inline(),
            Self::There(response) => response,
        };
        let body = response.into_body().collect().await.map(Collected::to_bytes);
        let problem = body.ok().and_then(|body| serde_json::from_slice::<Json>(&body).ok());
        let problem = problem.unwrap_or_default();
        let of = |name: &str, otherwise: &str| {
            problem.get(name).and_then(Json::as_str).unwrap_or(otherwise).to_owned()
        };
        let outcome = WriteOutcome::ALL.iter().find(|it| it.as_str() == of("outcome", ""));
        InlineError {
            error: of("code", ErrorCode::Internal.as_str()),
            outcome: Some(*outcome.unwrap_or(&WriteOutcome::Unknown)),
            detail: of("detail", "the leader's response has no explanation"),
            more: Extensions::default(),
        }
    }
}

/// The responses to a group, one per line.
#[derive(Default)]
struct ResponseLines {
    text: String,
    /// The stream ends after these responses.
    is_last: bool,
}

impl ResponseLines {
    fn with_room_for(lines: usize) -> Self {
        Self { text: String::with_capacity(lines.saturating_mul(40)), is_last: false }
    }

    fn done(&mut self, line: u64, Position { index, term }: Position) {
        // Writing to a String cannot fail.
        let _ = writeln!(
            self.text,
            "{}",
            to_json(&StreamLine::Applied { line, index: index.get(), term: term.get() })
        );
    }

    fn refused(&mut self, line: u64, why: &InlineError) {
        let _ = writeln!(self.text, "{}", to_json(&StreamLine::Failed { line, error: why }));
    }

    /// Takes the leader's responses to the same lines.
    async fn of_leader(response: Response) -> Result<Self, GroupError> {
        if response.status() != StatusCode::OK {
            return Err(GroupError::There(response));
        }
        let is_last = response.headers().contains_key(LAST);
        let body = response.into_body().collect().await.map(|body| body.to_bytes().to_vec());
        let text = body.ok().and_then(|body| String::from_utf8(body).ok());
        let unreadable =
            || StoreError::Unknown { why: "the leader's response is not text".to_owned() };
        Ok(Self { text: text.ok_or_else(unreadable)?, is_last })
    }

    fn into_response(self) -> Response {
        let mut response = ndjson(self.text.into());
        if self.is_last {
            response.headers_mut().insert(LAST, HeaderValue::from_static("true"));
        }
        response
    }
}
