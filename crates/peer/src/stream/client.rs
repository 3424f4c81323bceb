//! The end of a stream that opens it and sends requests.
//!
//! # Invariants
//! - A request fails as [`PeerError::Unreachable`] only if its last frame was never written, or the
//!   server has said that it does not handle it.
//! - A stream is opened only if all suitable ones have a request in flight. So a caller that pays
//!   for one connection while its request waits limits their number.
//! - A stream that owes a response and is silent gets no further request. After a network failure,
//!   TCP may take many seconds to retransmit, and a new connection works at once.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::Worker;
use bitacora_types::NodeUrl;
use bytes::Bytes;
use tokio::io::AsyncRead;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::frame::{
    Frame, FrameReader, Kind, Outbox, PartialBody, RequestStart, ResponseStart, invalid,
};
use super::{Io, Request, Response, Sharing};
use crate::{BoxFuture, IDLE_TIMEOUT, Message, PeerError};

/// How long a stream that owes a response may be silent, before requests go to another one.
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(250);

/// A request joins others on a stream only if all their bodies have at most so many bytes. On a slow
/// link, it waits behind them in the sockets' buffers.
pub(super) const SHARED_MAX_BYTES: usize = 16 << 10;
/// Only so many streams stay open for long while they are idle: no tenant pays for their sockets.
pub(super) const LASTING_STREAMS_MAX: usize = 32;
/// The idle timeout of the others.
pub(super) const SURPLUS_IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// Opens the connections of streams.
pub trait Connector: Send + Sync + 'static {
    /// Connects, and upgrades the connection with a request to `path`.
    ///
    /// # Errors
    /// There is no connection, or the node does not accept the upgrade.
    fn open(
        self: Arc<Self>,
        to: NodeUrl,
        path: &'static str,
    ) -> BoxFuture<Result<Connection, PeerError>>;

    /// When this changes, the open streams get no further requests.
    fn generation(&self) -> Generation {
        Generation::default()
    }
}

/// The versions of what a connection depends on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Generation {
    pub(crate) keys: u64,
    pub(crate) addresses: u64,
}

/// An upgraded connection.
pub struct Connection {
    pub io: Box<dyn Io>,
    /// Called for each successful response. It proves that the intended node is at the other end.
    pub on_accepted: Box<dyn Fn() + Send + Sync>,
}

/// The open streams to other nodes: one for each node and path, and more while large requests or
/// responses are in flight.
pub struct Streams {
    connector: Arc<dyn Connector>,
    thread: Worker,
    response_max_bytes: usize,
    open: Mutex<Vec<Arc<Stream>>>,
}

impl Streams {
    /// The connections belong to `thread`. A longer response than `response_max_bytes` is an error.
    pub fn new(connector: Arc<dyn Connector>, thread: Worker, response_max_bytes: usize) -> Self {
        Self {
            connector,
            thread,
            response_max_bytes,
            open: Mutex::default(),
        }
    }

    /// Sends a request, and waits for its response. The caller sets the deadline. Dropping the
    /// future cancels the request, which may have been handled by then.
    ///
    /// # Errors
    /// After [`PeerError::Unreachable`], and [`PeerError::Refused`] for a stream that the node did
    /// not accept, the request was not handled. After [`PeerError::Broken`] it may have been.
    pub async fn call(
        &self,
        to: &NodeUrl,
        path: &'static str,
        request: Request,
    ) -> Result<Response, PeerError> {
        let mut call = self.submit(to, path, request);
        let response = (&mut call.response).await;
        response.unwrap_or_else(|_| Err(PeerError::Broken("this node is stopping".to_owned())))
    }

    /// Like [`Self::call`], for a message of [`crate::TrafficClass::Stream`].
    ///
    /// # Errors
    /// Those of [`crate::Transport::call`].
    pub async fn call_rpc(&self, to: &NodeUrl, message: Message) -> Result<Bytes, PeerError> {
        let Message { rpc, body, trace } = message;
        let head = trace.map(|trace| trace.header().into()).unwrap_or_default();
        let request = Request {
            head,
            body,
            sharing: Sharing::Shared,
        };
        let response = self.call(to, rpc.path(), request).await?;
        if !response.is_ok() {
            return Err(PeerError::from_problem(response.status, &response.body));
        }
        Ok(response.body)
    }

    /// Queues a request on the oldest stream that takes it, so that further ones become idle.
    fn submit(&self, to: &NodeUrl, path: &'static str, request: Request) -> Call {
        let generation = self.connector.generation();
        let now = Instant::now();
        let mut open = lock(&self.open);
        let is_suitable = |stream: &&Arc<Stream>| {
            stream.path == path && stream.to == *to && stream.generation == generation
        };
        for stream in open.iter().filter(is_suitable) {
            let mut state = lock(&stream.state);
            if state.takes_request(&request, now) {
                return stream.enqueue(&mut state, request, now);
            }
        }

        open.retain(|stream| !lock(&stream.state).is_closing);
        let idle_timeout = if open.len() < LASTING_STREAMS_MAX {
            IDLE_TIMEOUT
        } else {
            SURPLUS_IDLE_TIMEOUT
        };
        let stream = Arc::new(Stream {
            to: to.clone(),
            path,
            generation,
            response_max_bytes: self.response_max_bytes,
            idle_timeout,
            state: Mutex::new(State::new(now)),
            outbox: Outbox::default(),
            unused: Notify::new(),
        });
        let call = stream.enqueue(&mut lock(&stream.state), request, now);

        open.push(stream.clone());
        drop(open);
        let connector = self.connector.clone();
        self.thread.spawn_detached(Box::pin(stream.run(connector)));
        call
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        for stream in lock(&self.open).iter() {
            stream.close_if_unused(&mut lock(&stream.state));
        }
    }
}

struct Stream {
    to: NodeUrl,
    path: &'static str,
    generation: Generation,
    response_max_bytes: usize,
    idle_timeout: Duration,
    state: Mutex<State>,
    outbox: Outbox,
    /// Notified when the stream is closing and no request waits.
    unused: Notify,
}

struct State {
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The sum of their bodies, until the stream is closing.
    waiting_bytes: usize,
    /// The sum of the bodies of all cancelled requests, which may still be in the sockets' buffers.
    cancelled_bytes: usize,
    /// That of the waiting requests.
    sharing: Sharing,
    /// When the last frame has arrived, or a request has ended an idle time.
    active_at: Instant,
    /// The stream takes no further requests, and ends after its last response.
    is_closing: bool,
}

/// A request that waits for its response.
struct Waiting {
    caller: oneshot::Sender<Result<Response, PeerError>>,
    body_bytes: usize,
    response: Option<PartialResponse>,
}

struct PartialResponse {
    status: u16,
    body: PartialBody,
}

/// The caller's side of a request. Dropping it cancels the request.
struct Call {
    stream: Arc<Stream>,
    id: u64,
    response: oneshot::Receiver<Result<Response, PeerError>>,
}

impl Drop for Call {
    fn drop(&mut self) {
        self.stream.cancel(self.id);
    }
}

impl State {
    const fn new(now: Instant) -> Self {
        Self {
            next_id: 0,
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            cancelled_bytes: 0,
            sharing: Sharing::Shared,
            active_at: now,
            is_closing: false,
        }
    }

    fn takes_request(&self, request: &Request, now: Instant) -> bool {
        let may_join = request.sharing == Sharing::Shared
            && self.sharing == Sharing::Shared
            && self.waiting_bytes + request.body.len() <= SHARED_MAX_BYTES
            && now <= self.active_at + SILENCE_MAX;
        !self.is_closing && (self.waiting.is_empty() || may_join)
    }

    fn remove(&mut self, id: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&id)?;
        self.waiting_bytes -= waiting.body_bytes;
        Some(waiting)
    }
}

impl Waiting {
    fn complete(self, result: Result<Response, PeerError>) {
        // Fails if the caller is just cancelling the request.
        let _ = self.caller.send(result);
    }
}

impl Stream {
    fn enqueue(self: &Arc<Self>, state: &mut State, request: Request, now: Instant) -> Call {
        let id = state.next_id;
        state.next_id += 1;
        if state.waiting.is_empty() {
            state.active_at = now;
            state.sharing = request.sharing;
        }
        let (caller, response) = oneshot::channel();
        let waiting = Waiting {
            caller,
            body_bytes: request.body.len(),
            response: None,
        };
        state.waiting_bytes += waiting.body_bytes;
        state.waiting.insert(id, waiting);

        let Request { head, body, .. } = request;
        let body_bytes = body.len() as u64;
        let start = Kind::Request(RequestStart { body_bytes, head });
        self.outbox.push(Frame::new(id, start, body));
        Call {
            stream: self.clone(),
            id,
            response,
        }
    }

    /// The last caller that gives up closes the stream, which may be the reason why it got no
    /// response.
    fn cancel(&self, id: u64) {
        let mut state = lock(&self.state);
        let Some(cancelled) = state.remove(id) else {
            return;
        };
        state.cancelled_bytes += cancelled.body_bytes;
        state.is_closing |= state.cancelled_bytes > SHARED_MAX_BYTES;
        self.outbox.withdraw(id);
        self.outbox
            .push(Frame::new(id, Kind::Cancel(()), Bytes::new()));
        self.close_if_unused(&mut state);
    }

    fn close_if_unused(&self, state: &mut State) {
        if state.waiting.is_empty() {
            state.is_closing = true;
            self.unused.notify_one();
        }
    }

    /// Opens the connection, and uses it until it fails or is no longer needed.
    async fn run(self: Arc<Self>, connector: Arc<dyn Connector>) {
        let exchange = async {
            match connector.open(self.to.clone(), self.path).await {
                Ok(connection) => self.exchange(connection).await,
                // No request was sent, whatever became of the one that opens the stream.
                Err(PeerError::Broken(reason)) => PeerError::unreachable(reason),
                Err(error) => error,
            }
        };
        // Both branches are cancel-safe: the connection ends.
        tokio::select! {
            biased;
            error = exchange => self.fail_all(&error),
            () = self.wait_until_unused() => {}
        }
    }

    async fn wait_until_unused(&self) {
        loop {
            let mut deadline = lock(&self.state).active_at + self.idle_timeout;
            if deadline <= Instant::now() {
                self.close_if_unused(&mut lock(&self.state));
                deadline = Instant::now() + self.idle_timeout;
            }
            if timeout_at(deadline, self.unused.notified()).await.is_ok() {
                return;
            }
        }
    }

    /// Writes requests and reads responses. Returns why the stream has ended.
    async fn exchange(&self, connection: Connection) -> PeerError {
        let (reader, writer) = tokio::io::split(connection.io);
        // Both branches are cancel-safe: the connection ends. Reading is first, so that no request
        // is written to a connection that is known to be closed.
        let ended = tokio::select! {
            biased;
            ended = self.read_responses(reader, &connection.on_accepted) => ended,
            ended = self.outbox.write_to(writer) => ended,
        };
        PeerError::Broken(match ended {
            Ok(()) => "the other node has closed the stream".to_owned(),
            Err(error) => error.to_string(),
        })
    }

    async fn read_responses(
        &self,
        reader: impl AsyncRead + Unpin,
        on_accepted: &(impl Fn() + Sync),
    ) -> io::Result<()> {
        let mut frames = FrameReader::new(reader);
        while let Some(frame) = frames.next().await? {
            let id = frame.id;
            let mut state = lock(&self.state);
            state.active_at = Instant::now();
            let Some(response) = self.receive(&mut state, &frame)? else {
                continue;
            };
            let Some(waiting) = state.remove(id) else {
                continue;
            };
            if response.is_ok() {
                on_accepted();
            } else {
                // A refusal may come before the end of its request. The sockets' buffers may still
                // hold much of a large one, and the next request would wait behind that.
                self.outbox.withdraw(id);
                state.is_closing |= waiting.body_bytes > SHARED_MAX_BYTES;
            }
            if state.is_closing {
                self.close_if_unused(&mut state);
            }
            waiting.complete(Ok(response));
        }
        Ok(())
    }

    /// Returns the response that this frame completes, if a request waits for it.
    fn receive(&self, state: &mut State, frame: &Frame) -> io::Result<Option<Response>> {
        let start = match frame.kind {
            Some(Kind::Response(start)) => Some(start),
            None => None,
            Some(Kind::GoAway(())) => {
                self.fail_unhandled(state, frame.id);
                return Ok(None);
            }
            Some(Kind::Request(_) | Kind::Cancel(())) => {
                return Err(invalid("the server has sent a frame of a client"));
            }
        };
        // Otherwise the request was cancelled.
        let Some(waiting) = state.waiting.get_mut(&frame.id) else {
            return Ok(None);
        };
        if let Some(start) = start {
            waiting.response = Some(self.begin_response(start)?);
        }
        let Some(PartialResponse { status, body }) = &mut waiting.response else {
            return Err(invalid("a response has no first frame"));
        };
        let status = *status;
        let body = body.extend(&frame.data)?;
        Ok(body.map(|body| Response { status, body }))
    }

    fn begin_response(&self, start: ResponseStart) -> io::Result<PartialResponse> {
        let status = u16::try_from(start.status).map_err(|_| invalid("no such status"))?;
        let length = usize::try_from(start.body_bytes).unwrap_or(usize::MAX);
        if length > self.response_max_bytes {
            return Err(invalid("the response is too large"));
        }
        let body = PartialBody::new(length);
        Ok(PartialResponse { status, body })
    }

    /// Fails the requests from `first_id` on, which the server does not handle.
    fn fail_unhandled(&self, state: &mut State, first_id: u64) {
        state.is_closing = true;
        for (id, waiting) in state.waiting.split_off(&first_id) {
            self.outbox.withdraw(id);
            let error = PeerError::unreachable("the other node is closing the stream");
            waiting.complete(Err(error));
        }
    }

    /// Fails all requests of a stream to which nothing is written any more.
    fn fail_all(&self, error: &PeerError) {
        let mut state = lock(&self.state);
        state.is_closing = true;
        for (id, waiting) in std::mem::take(&mut state.waiting) {
            let is_unsent = self.outbox.withdraw(id);
            waiting.complete(Err(match error {
                PeerError::Broken(reason) if is_unsent => PeerError::unreachable(reason),
                error => error.clone(),
            }));
        }
    }
}
