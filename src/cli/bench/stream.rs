//! A client of `POST /v1/stream`: sends lines while the responses to earlier lines come in.
//!
//! A limited number of lines (`--window`) may be unanswered. All lines that are due are sent
//! together, and all responses that have come are read together. This keeps the cost of a line low.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, Write};
use std::sync::Arc;

use bitacora_client::answers::Problem;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, timeout_at};

use crate::cli::failure::Failure;
use crate::security::connect::Wire;

use super::Shared;
use super::connection::ConnectionError;
use super::lines::Lines;
use super::link::{Fate, Link};

/// The smallest buffer for a read.
const READ_MIN_BYTES: usize = 16 * 1024;

/// The response to a line.
#[derive(Deserialize)]
struct LineAnswer {
    error: Option<String>,
}

/// A line without a response.
struct Sent {
    /// The start of its latency.
    from: Instant,
    /// When it was written.
    at: Instant,
}

/// One stream.
struct Talk<'a> {
    shared: &'a Shared,
    reader: ReadHalf<Box<dyn Wire>>,
    writer: WriteHalf<Box<dyn Wire>>,
    /// Lines for the next chunk.
    chunk: Vec<u8>,
    /// Bytes that the connection has not accepted yet.
    out: Vec<u8>,
    /// Whether the end of the request was sent.
    is_closed: bool,
    sent: VecDeque<Sent>,
    lines: Lines,
}

/// Sends lines until the run is over.
pub async fn client(shared: Arc<Shared>, number: usize) -> Result<(), Failure> {
    let mut link = Link::new(&shared, number).await;
    while let Some((connection, host)) = link.take().await {
        let mut out = Vec::new();
        shared.load.stream_head(&mut out, host);
        let (reader, writer) = tokio::io::split(connection.stream);
        let mut talk = Talk {
            shared: &shared,
            reader,
            writer,
            chunk: Vec::new(),
            out,
            is_closed: false,
            sent: VecDeque::new(),
            lines: Lines::default(),
        };
        let fate = talk.go_on().await?;
        link.go_on(fate).await;
    }
    Ok(())
}

impl Talk<'_> {
    /// Sends lines until the run is over or the stream ends.
    async fn go_on(&mut self) -> Result<Fate, Failure> {
        loop {
            self.fill();
            match timeout_at(self.deadline(), self.exchange()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return Ok(self.lose(&error)),
                // No line was due for a long time.
                Err(_) if self.sent.is_empty() && !self.is_closed => {}
                Err(_) => return Ok(self.lose(&io::ErrorKind::TimedOut.into())),
            }
            self.read_answers().map_err(|error| Failure::Failed(error.to_string()))?;
            if let Some((status, body)) = self.lines.refusal() {
                let problem: Problem = serde_json::from_slice(body).unwrap_or_default();
                if (400..500).contains(&status) {
                    let Problem { code, detail, .. } = problem;
                    return Err(Failure::Failed(format!(
                        "the node refuses POST /v1/stream: {status} {code} {detail}; is it an \
                         older version?"
                    )));
                }
                self.give_up(&format!("{status} {}", problem.code));
                return Ok(Fate::Busy);
            }
            if self.lines.is_over {
                self.give_up("stream ended");
                return Ok(if self.is_closed { Fate::Good } else { Fate::Busy });
            }
        }
    }

    fn is_full(&self) -> bool {
        self.sent.len() >= usize::from(self.shared.load.args.window)
    }

    /// Takes the lines that are due, up to the window. At the end of the run, closes the stream
    /// when all lines are answered.
    fn fill(&mut self) {
        while !self.is_full()
            && let Some(due) = self.shared.pace.next_now()
        {
            self.ask(due);
        }
        if self.sent.is_empty() && !self.is_closed && self.shared.pace.is_over() {
            self.out.extend_from_slice(b"0\r\n\r\n");
            self.is_closed = true;
        }
    }

    fn ask(&mut self, due: Instant) {
        let Shared { load, random, .. } = self.shared;
        load.line(&mut self.chunk, load.ask(random).key);
        self.sent.push_back(Sent { from: due, at: Instant::now() });
    }

    /// The deadline for the response to the oldest line.
    fn deadline(&self) -> Instant {
        let oldest = self.sent.front().map_or_else(Instant::now, |sent| sent.at);
        oldest + self.shared.load.args.timeout
    }

    /// Sends, and waits until answers come or another line is due.
    async fn exchange(&mut self) -> io::Result<()> {
        if !self.chunk.is_empty() {
            write!(self.out, "{:x}\r\n", self.chunk.len())?;
            self.out.append(&mut self.chunk);
            self.out.extend_from_slice(b"\r\n");
        }
        let may_ask = !self.is_full() && !self.shared.pace.is_over();
        self.lines.raw.reserve(READ_MIN_BYTES);
        // All branches are cancel-safe.
        tokio::select! {
            biased;
            Err(error) = send(&mut self.writer, &mut self.out) => Err(error),
            read = self.reader.read_buf(&mut self.lines.raw) => match read? {
                0 => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(()),
            },
            due = self.shared.pace.next(), if may_ask => {
                // `None`: the run is over.
                if let Some(due) = due {
                    self.ask(due);
                }
                Ok(())
            }
        }
    }

    fn read_answers(&mut self) -> Result<(), ConnectionError> {
        use ConnectionError::Protocol;
        let lines = self.lines.take()?;
        let answered = Instant::now();
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let answer: LineAnswer = serde_json::from_slice(line)
                .map_err(|_| Protocol("a line of the stream is not a response"))?;
            let sent = self.sent.pop_front();
            let sent = sent.ok_or(Protocol("there are more responses than lines"))?;
            match answer.error {
                None => self.shared.succeeded(true, sent.from, answered),
                Some(code) => self.shared.failed(&format!("line {code}"), answered),
            }
        }
        Ok(())
    }

    /// The connection is lost, and with it all outstanding responses.
    fn lose(&mut self, error: &io::Error) -> Fate {
        if self.is_closed {
            return Fate::Good;
        }
        self.shared.tally().connection_lost(error.to_string());
        self.give_up("no answer");
        Fate::Lost
    }

    /// Counts all lines without a response as failed.
    fn give_up(&mut self, what: &str) {
        let now = Instant::now();
        self.sent.drain(..).for_each(|_| self.shared.failed(what, now));
    }
}

/// Sends the bytes in `out` and removes them. Ends only with an error.
async fn send(writer: &mut WriteHalf<Box<dyn Wire>>, out: &mut Vec<u8>) -> io::Result<Infallible> {
    while !out.is_empty() {
        match writer.write(out).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => drop(out.drain(..written)),
        }
    }
    writer.flush().await?;
    std::future::pending().await
}
