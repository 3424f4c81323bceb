//! A client of `POST /v1/stream`: sends lines while the responses to earlier lines come in.
//!
//! A limited number of lines (`--window`) may be in flight. All lines that are due are sent
//! together, and all responses that have come are read together. This keeps the cost of a line low.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bitacora_client::responses::Problem;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::Response;
use hyper::body::{Frame, Incoming};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::BenchContext;
use super::connection::{BufferedResponse, ConnectionError};
use super::reconnect::{ConnectionState, ReconnectingConnection};
use crate::error::CliError;

/// A part of the response.
enum ResponsePart {
    Data(Bytes),
    Refused(BufferedResponse),
}

type ResponseParts = BoxStream<'static, Result<ResponsePart, ConnectionError>>;

/// The response to a line.
#[derive(Deserialize)]
struct LineResponse {
    error: Option<String>,
}

/// A line without a response.
struct InFlightLine {
    /// The start of its latency.
    due_at: Instant,
    /// When it was written.
    sent_at: Instant,
}

/// One stream.
struct StreamClient<'a> {
    shared: &'a BenchContext,
    /// The body of the request; `None` after its end. The window bounds this queue.
    body: Option<mpsc::UnboundedSender<Bytes>>,
    response: ResponseParts,
    /// Lines for the next chunk.
    chunk: Vec<u8>,
    sent: VecDeque<InFlightLine>,
    /// The incomplete last line of the response.
    received: Vec<u8>,
}

/// Sends lines until the run is over.
pub async fn run_client(shared: Arc<BenchContext>, number: usize) -> Result<(), CliError> {
    let mut link = ReconnectingConnection::new(&shared, number).await;
    while let Some((mut connection, host)) = link.take_connection().await {
        let (body, mut chunks) = mpsc::unbounded_channel();
        let frames = stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(Frame::data).map(Ok);
        let request =
            shared.workload.build_stream_request(host, StreamBody::new(frames).boxed_unsync())?;
        let response = connection
            .send(request)
            .err_into()
            .and_then(response_events)
            .try_flatten_stream()
            .boxed();
        let (chunk, sent, received) = Default::default();
        let mut stream =
            StreamClient { shared: &shared, body: Some(body), response, chunk, sent, received };
        link.reroute(stream.run().await?).await;
    }
    Ok(())
}

async fn response_events(response: Response<Incoming>) -> Result<ResponseParts, ConnectionError> {
    if !response.status().is_success() {
        return Ok(stream::iter([Ok(ResponsePart::Refused(
            BufferedResponse::read(response).await?,
        ))])
        .boxed());
    }
    Ok(response.into_body().into_data_stream().map_ok(ResponsePart::Data).err_into().boxed())
}

impl StreamClient<'_> {
    /// Sends lines until the run is over or the stream ends.
    async fn run(&mut self) -> Result<ConnectionState, CliError> {
        let failed = |error: ConnectionError| CliError::Other(error.to_string());
        loop {
            self.fill_window();
            let may_send = !self.is_full() && !self.shared.pacer.is_finished();
            // All branches are cancel-safe.
            let event = tokio::select! {
                biased;
                event = timeout_at(self.deadline(), self.response.next()) => event,
                // Sends only after all responses that have arrived are read. One of them may be the
                // end of the stream, which hyper would drop after a failed write.
                () = tokio::task::yield_now(), if !self.chunk.is_empty() => {
                    self.flush();
                    continue;
                }
                due = self.shared.pacer.next_due(), if may_send => {
                    if let Some(due) = due {
                        self.enqueue_line(due);
                    }
                    continue;
                }
            };
            match event {
                Ok(Some(Ok(ResponsePart::Data(data)))) => {
                    self.read_responses(&data).map_err(failed)?;
                }
                Ok(Some(Ok(ResponsePart::Refused(reply)))) => return self.handle_refusal(&reply),
                Ok(Some(Err(ConnectionError::Io(error)))) => {
                    return Ok(self.handle_connection_loss(&error));
                }
                Ok(Some(Err(error))) => return Err(failed(error)),
                Ok(None) => {
                    self.fail_in_flight("stream ended");
                    return Ok(if self.body.is_none() {
                        ConnectionState::Good
                    } else {
                        ConnectionState::Busy
                    });
                }
                // No line was due for a long time.
                Err(_) if self.sent.is_empty() && self.body.is_some() => {}
                Err(_) => return Ok(self.handle_connection_loss(&io::ErrorKind::TimedOut.into())),
            }
        }
    }

    fn handle_refusal(
        &mut self,
        BufferedResponse { status, body }: &BufferedResponse,
    ) -> Result<ConnectionState, CliError> {
        let Problem { code, detail, .. } = serde_json::from_slice(body).unwrap_or_default();
        if (400..500).contains(status) {
            return Err(CliError::Other(format!(
                "the node refuses POST /v1/stream: {status} {code} {detail}"
            )));
        }
        self.fail_in_flight(&format!("{status} {code}"));
        Ok(ConnectionState::Busy)
    }

    fn flush(&mut self) {
        let chunk = std::mem::take(&mut self.chunk);
        if let Some(body) = &self.body {
            // If the connection is lost, the response reports it.
            let _ = body.send(chunk.into());
        }
    }

    fn is_full(&self) -> bool {
        self.sent.len() >= usize::from(self.shared.workload.args.window)
    }

    /// Takes the lines that are due, up to the window. At the end of the run, closes the stream
    /// when all lines have a response.
    fn fill_window(&mut self) {
        while !self.is_full()
            && let Some(due) = self.shared.pacer.try_next_due()
        {
            self.enqueue_line(due);
        }
        if self.sent.is_empty() && self.shared.pacer.is_finished() {
            self.body = None;
        }
    }

    fn enqueue_line(&mut self, due: Instant) {
        let BenchContext { workload: load, random, .. } = self.shared;
        load.append_put_json_line(&mut self.chunk, load.random_spec(random).key);
        self.sent.push_back(InFlightLine { due_at: due, sent_at: Instant::now() });
    }

    /// The deadline for the response to the oldest line.
    fn deadline(&self) -> Instant {
        let oldest = self.sent.front().map_or_else(Instant::now, |sent| sent.sent_at);
        oldest + self.shared.workload.args.timeout
    }

    fn read_responses(&mut self, data: &[u8]) -> Result<(), ConnectionError> {
        use ConnectionError::Protocol;
        self.received.extend_from_slice(data);
        let end = memchr::memrchr(b'\n', &self.received).map_or(0, |at| at + 1);
        let lines: Vec<u8> = self.received.drain(..end).collect();
        let finished = Instant::now();
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let response: LineResponse = serde_json::from_slice(line)
                .map_err(|_| Protocol("a line of the stream is not a response"))?;
            let sent = self.sent.pop_front();
            let sent = sent.ok_or(Protocol("there are more responses than lines"))?;
            match response.error {
                None => self.shared.record_success(true, sent.due_at, finished),
                Some(code) => self.shared.record_failure(&format!("line {code}"), finished),
            }
        }
        Ok(())
    }

    /// The connection is lost, and with it all outstanding responses.
    fn handle_connection_loss(&mut self, error: &io::Error) -> ConnectionState {
        if self.body.is_none() {
            return ConnectionState::Good;
        }
        self.shared.counters().record_connection_lost(error.to_string());
        self.fail_in_flight("no response");
        ConnectionState::Lost
    }

    /// Counts all lines without a response as failed.
    fn fail_in_flight(&mut self, label: &str) {
        let now = Instant::now();
        self.sent.drain(..).for_each(|_| self.shared.record_failure(label, now));
    }
}
