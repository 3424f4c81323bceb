//! `POST /v1/stream`: each line of the request is an operation and gets one line of the response,
//! in the same order, while more lines arrive.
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
use axum::http::{HeaderValue, Version, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::{Budget, Exhausted, Permit};
use bitacora_state::command::Command;
use bitacora_tasks::StopToken;
use bitacora_telemetry::metrics::{WriteOp, WriteResult};
use bitacora_types::Position;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body_util::BodyExt;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;

use super::batch::parse_operation;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::body;
use crate::api::common::budget::request_budget;
use crate::api::common::error::{ApiError, InlineError};
use crate::api::common::fields::to_json;
use crate::api::common::params::{self, Param, ParamKind, Params};
use crate::api::common::route::{self, Routing};
use crate::api::common::write::{self, result_label};
use crate::store::{ErrorCode, StoreError, WriteOptions, WriteOutcome};

/// Maximum lines in a group.
const GROUP_LINES_MAX: usize = 1024;
/// Maximum bytes that are read while earlier lines are not decided.
const READ_AHEAD_MAX_BYTES: usize = 256 << 10;

/// Parameters of `POST /v1/stream`.
pub(crate) const STREAM_PARAMS: &[Param] = &[
    params::TIMEOUT,
    params::FORWARD,
    Param::new(
        "first_line",
        ParamKind::Number(1, u64::MAX, Some(1)),
        "The number of the first line.",
    ),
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
    if request.version() < Version::HTTP_11 {
        let detail = "a stream needs HTTP/1.1: with HTTP/1.0, a client cannot tell whether the \
                      response is complete. In nginx, set proxy_http_version 1.1";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    }
    let mut params = Params::parse(request.uri())?;
    let timeout = params.timeout(app.config.limits.request_timeout)?;
    let may_forward = params.flag("forward", true)?;
    let first = params.number("first_line", 1, u64::MAX)?.unwrap_or(1);
    params.refuse_unknown(STREAM_PARAMS)?;
    params::refuse_precondition(request.headers())?;
    params::refuse_idempotency_key(request.headers(), "not possible for a stream")?;
    let (head, body) = request.into_parts();
    if !may_forward {
        route::require_leader(&app, &head.uri, Instant::now() + timeout).await?;
    }
    let line_max_bytes = usize::try_from(app.config.limits.body_max_bytes).unwrap_or(usize::MAX);
    let reader = LineReader {
        body,
        buffer: BytesMut::new(),
        searched: 0,
        end_of_input: None,
        line_max_bytes,
        permit: request_budget(&head.extensions).acquire(0)?,
    };
    let stop = app.tasks.stop_token();
    let (access, budget) =
        (Access::from_extensions(&app, &head.extensions), request_budget(&head.extensions));
    let write_stream = WriteStream { app, access, budget, reader, next: first, timeout, stop };
    let responses = stream::unfold(Some(write_stream), |write_stream| async move {
        let (responses, write_stream) = Box::pin(write_stream?.next_responses()).await?;
        Some((Ok::<_, Infallible>(responses), write_stream))
    });
    let media = HeaderValue::from_static("application/x-ndjson");
    Ok(([(header::CONTENT_TYPE, media)], Body::from_stream(responses)).into_response())
}

/// Why there are no more lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EndOfInput {
    /// The client has sent everything.
    Complete,
    /// The client has disconnected.
    Disconnected,
    /// A line is longer than `line_max_bytes`.
    TooLong,
    /// There is no memory for more input.
    Exhausted(Exhausted),
}

/// Splits the body of the request into lines.
struct LineReader {
    body: Body,
    buffer: BytesMut,
    /// This many bytes at the start of `buffer` contain no line end.
    searched: usize,
    end_of_input: Option<EndOfInput>,
    line_max_bytes: usize,
    /// For the buffer, and the groups that are split off from it.
    permit: Permit,
}

impl LineReader {
    /// Waits for the next part of the body and adds it to the buffer. Cancel-safe.
    async fn fill_buffer(&mut self) {
        match self.body.frame().await {
            None => self.end_of_input = Some(EndOfInput::Complete),
            Some(Err(_)) => self.end_of_input = Some(EndOfInput::Disconnected),
            Some(Ok(frame)) => {
                let data = frame.into_data().unwrap_or_default();
                // The buffer keeps its capacity.
                let needed = body::charged_bytes(self.buffer.len() + data.len());
                match self.permit.resize(needed.max(self.permit.bytes())) {
                    Ok(()) => self.buffer.extend_from_slice(&data),
                    Err(exhausted) => self.end_of_input = Some(EndOfInput::Exhausted(exhausted)),
                }
            }
        }
    }

    fn has_capacity(&self) -> bool {
        self.end_of_input.is_none() && self.buffer.len() < READ_AHEAD_MAX_BYTES
    }

    /// The length of the complete lines in the buffer that fit into one group.
    fn complete_lines_len(&mut self) -> Option<usize> {
        let new = self.buffer.get(self.searched..).unwrap_or_default();
        if memchr::memchr(b'\n', new).is_none() {
            self.searched = self.buffer.len();
            return None;
        }
        let ends = memchr::memchr_iter(b'\n', &self.buffer).map(|end| end.saturating_add(1));
        ends.take(GROUP_LINES_MAX).take_while(|end| *end <= self.line_max_bytes).last()
    }

    /// Returns the next complete lines, as a group; waits for the first one. Cancel-safe.
    async fn next_group(&mut self) -> Result<Bytes, EndOfInput> {
        loop {
            if let Some(length) = self.complete_lines_len() {
                self.searched = 0;
                return Ok(self.buffer.split_to(length).freeze());
            }
            match self.end_of_input {
                _ if self.buffer.len() > self.line_max_bytes => return Err(EndOfInput::TooLong),
                // The last line may have no line end.
                Some(EndOfInput::Complete) if !self.buffer.is_empty() => {
                    return Ok(self.buffer.split().freeze());
                }
                Some(end) => return Err(end),
                None => self.fill_buffer().await,
            }
        }
    }
}

/// The state of a stream between two responses.
struct WriteStream {
    app: App,
    access: Access,
    budget: Budget,
    reader: LineReader,
    /// The number of the next line.
    next: u64,
    timeout: Duration,
    stop: StopToken,
}

impl WriteStream {
    /// Processes the next group and returns its responses; `None` at the end.
    async fn next_responses(mut self) -> Option<(Bytes, Option<Self>)> {
        let lines = match self.next_group().await {
            Ok(lines) => lines,
            Err(None) => return None,
            Err(Some(why)) => {
                // This line and all after it were not accepted.
                let mut responses = ResponseLines::default();
                responses.push_failed(self.next, &why.with_default_outcome().into_inline());
                return Some((responses.text.into(), None));
            }
        };
        let responses = self.process_group(lines).await;
        let continues =
            !responses.is_last && self.reader.end_of_input != Some(EndOfInput::Disconnected);
        Some((responses.text.into(), continues.then_some(self)))
    }

    /// The next group, or the reason why there is none. `Err(None)`: the client has sent everything
    /// or has disconnected.
    async fn next_group(&mut self) -> Result<Bytes, Option<ApiError>> {
        let shutdown_error = || Some(ApiError::from(StoreError::ShuttingDown));
        // A client that always has lines to send would never notice the shutdown below.
        if self.stop.is_requested() && self.reader.end_of_input.is_none() {
            return Err(shutdown_error());
        }
        // All branches are cancel-safe. Lines come first: a client that has sent everything gets
        // no error because of the shutdown.
        let lines = tokio::select! {
            biased;
            lines = self.reader.next_group() => lines,
            () = self.stop.wait_until_requested() => return Err(shutdown_error()),
            error = self.access.wait_until_revoked(&self.app) => return Err(Some(error.into())),
        };
        lines.map_err(|end| match end {
            EndOfInput::Complete | EndOfInput::Disconnected => None,
            EndOfInput::Exhausted(exhausted) => Some(exhausted.into()),
            EndOfInput::TooLong => {
                let max = self.reader.line_max_bytes;
                let detail = format!(
                    "the line is too long: at most {max} bytes are accepted (body_max_bytes)"
                );
                Some(ApiError::new(ErrorCode::BodyTooLarge, detail))
            }
        })
    }

    /// Processes a group and reads more lines meanwhile.
    async fn process_group(&mut self, lines: Bytes) -> ResponseLines {
        let first = self.next;
        self.next = first.saturating_add(count(&lines));
        let deadline = Instant::now() + self.timeout;
        let (app, access, budget) = (&self.app, &self.access, &self.budget);
        let group = LineGroup { app, access, budget, lines, first, deadline };
        let mut processing = pin!(group.process());
        loop {
            // Both branches are cancel-safe: the group's future is polled again, and input stays in
            // the buffer.
            tokio::select! {
                responses = processing.as_mut() => return responses,
                () = self.reader.fill_buffer(), if self.reader.has_capacity() => {}
            }
        }
    }
}

fn count(lines: &Bytes) -> u64 {
    let ends = memchr::memchr_iter(b'\n', lines).count() as u64;
    ends.saturating_add(u64::from(lines.last() != Some(&b'\n')))
}

/// Lines that are processed together.
struct LineGroup<'a> {
    app: &'a App,
    access: &'a Access,
    budget: &'a Budget,
    lines: Bytes,
    /// The number of the first line.
    first: u64,
    deadline: Instant,
}

impl LineGroup<'_> {
    /// Processes the group. If all of it fails, each line gets the same error.
    async fn process(&self) -> ResponseLines {
        let error = match self.try_process().await {
            Ok(responses) => return responses,
            Err(error) => error.with_default_outcome(),
        };
        let (result, error) = (result_label(&error), error.into_inline());
        let mut responses = ResponseLines { is_last: true, ..ResponseLines::default() };
        for (number, _) in self.numbered_lines() {
            responses.push_failed(number, &error);
            self.app.metrics.api.writes.increment(WriteOp::Put, result);
        }
        responses
    }

    fn numbered_lines(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let lines = self.lines.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let numbers = std::iter::successors(Some(self.first), |last| Some(last.saturating_add(1)));
        numbers.zip(lines).filter(|(_, line)| !line.is_empty())
    }

    async fn try_process(&self) -> Result<ResponseLines, ApiError> {
        let (started, store, deadline) = (Instant::now(), &self.app.store, self.deadline);
        self.access.revalidate(self.app)?;
        let (principal, mut commands) = (self.access.principal(), Vec::new());
        let mut accept = |line| {
            let operation = parse_operation(line)?;
            let op = if operation.value.is_some() { WriteOp::Put } else { WriteOp::Delete };
            let command = Command::from(operation);
            store.check_rights(principal.as_ref(), &command)?;
            commands.push(command);
            Ok::<_, ApiError>(op)
        };
        let lines: Vec<_> = self.numbered_lines().map(|(at, line)| (at, accept(line))).collect();
        let budget = self.budget.clone();
        let options =
            WriteOptions { budget, principal, acks: None, durable_on: None, trace: None, deadline };
        let routing = Routing::new(deadline, self.budget, self.lines.len());
        let mut outcomes = if commands.is_empty() {
            Vec::new().into_iter()
        } else {
            write::propose_each(self.app, &commands, &options, &routing).await?.into_iter()
        };
        let mut responses = ResponseLines::with_capacity(lines.len());
        let metrics = &self.app.metrics;
        for (number, line) in lines {
            let (op, response) = match line {
                Ok(op) => (op, outcomes.next().unwrap_or_else(|| Err(missing_outcome_error()))),
                Err(error) => {
                    metrics.api.writes.increment(WriteOp::Put, WriteResult::Invalid);
                    responses.push_failed(number, &error.with_default_outcome().into_inline());
                    continue;
                }
            };
            let result = match response {
                Ok(position) => {
                    responses.push_applied(number, position);
                    WriteResult::Ok
                }
                Err(error) => {
                    let error = error.with_default_outcome();
                    responses.is_last |= error.write_outcome() == Some(WriteOutcome::Unknown);
                    responses.push_failed(number, &error.clone().into_inline());
                    result_label(&error)
                }
            };
            metrics.api.writes.increment(op, result);
            metrics.api.write_duration.observe(op, started.elapsed());
        }
        Ok(responses)
    }
}

fn missing_outcome_error() -> ApiError {
    ApiError::new(ErrorCode::Internal, "a line was proposed, but has no outcome")
}

/// The responses to a group, one per line.
#[derive(Default)]
struct ResponseLines {
    text: String,
    /// The stream ends after these responses.
    is_last: bool,
}

impl ResponseLines {
    fn with_capacity(lines: usize) -> Self {
        Self { text: String::with_capacity(lines.saturating_mul(40)), is_last: false }
    }

    fn push_applied(&mut self, line: u64, Position { index, term }: Position) {
        // Writing to a String cannot fail.
        let _ = writeln!(
            self.text,
            "{}",
            to_json(&StreamLine::Applied { line, index: index.get(), term: term.get() })
        );
    }

    fn push_failed(&mut self, line: u64, why: &InlineError) {
        let _ = writeln!(self.text, "{}", to_json(&StreamLine::Failed { line, error: why }));
    }
}
