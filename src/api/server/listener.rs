//! The accept loop: accepts connections, limits them, and drains them when the node stops.
//!
//! `axum::serve` has neither a timeout for request heads nor a limit on connections. At the limit,
//! the connection that has been idle longest is closed, so that idle or slow clients cannot lock
//! out others. Connections with messages of other nodes are never closed for this. If all
//! connections are busy, other nodes can still connect, and clients get an error.
//!
//! # Invariants
//! - SV1 At most `connections_max` connections are open, and 64 more of other nodes.
//! - SV2 The head of a request must arrive within `header_timeout` after its first byte. On a new
//!   connection the time begins with the connection.
//! - A drain ends. A busy connection ends after its response or at the deadline, an idle one
//!   after a short time, so that a request that is already on its way is still served.
//! - SV4 A connection ends if its client reads nothing of a response for 10 s (`timeouts`).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;
use std::time::Duration;

use axum::Error;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, header};
use bitacora_config::LimitsConfig;
use bitacora_os::clock::Clock;
use bitacora_os::lock;
use bitacora_security::accept;
use bitacora_security::keyring::Keyring;
use bitacora_security::secret::KeyId;
use bitacora_tasks::{OnError, StopToken, Tasks};
use bitacora_telemetry::{GaugeGuard, Metrics};
use bitacora_types::whole_ms;
use bytes::Bytes;
use futures_util::future::{FutureExt, poll_immediate, ready};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior, timeout};

use super::routes::{Routes, is_peer_message, is_probe, overloaded_response};
use super::threads::{self, Preface, Threads};
use super::timeouts::{CHECKS_PER_TIMEOUT, ConnectionProgress, Socket, TimeoutStream};
use crate::api::common::auth::policy::ConnectionTrust;
use crate::api::common::names::FORWARDED_BY;
use crate::api::common::on_drop::OnDrop;

/// Maximum headers of a request.
const HEADERS_MAX: usize = 64;
/// Maximum size of a request's head.
pub(super) const HEAD_MAX_BYTES: usize = 64 << 10;
/// Additional connections for other nodes when clients use all the others. Elections must not
/// depend on clients.
const PEER_RESERVED_CONNECTIONS: u64 = 64;
/// Idle timeout of connections from other nodes. `header_timeout_ms` does not change it. The other
/// node reuses a connection only for half of this time, so that it never sends a request over a
/// connection that is closing.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an idle connection stays open in a drain, because a request may be on its way. This
/// is longer than writes pause when the leader changes: after the pause, all clients send their
/// next request at once.
pub(super) const LINGER: Duration = Duration::from_secs(1);
const CLOSE: HeaderValue = HeaderValue::from_static("close");
/// Pause after `accept` has failed, for example because there are no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The HTTP server. Its routes may be replaced while it runs.
#[derive(Clone)]
pub struct Server {
    pub(super) routes: watch::Receiver<Routes>,
    pub(super) limits: LimitsConfig,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    pub(super) tasks: Tasks,
    open: Arc<Mutex<BTreeMap<u64, Arc<Connection>>>>,
    /// Set in a drain: each response to a client is the last one on its connection.
    draining: Arc<AtomicBool>,
    /// Counts connections with messages of other nodes that have ended.
    peer_disconnects: Arc<watch::Sender<u64>>,
    threads: Threads,
    /// `None`: this node speaks no TLS.
    keyring: Option<Keyring>,
    /// Serializes the CPU-heavy part of client handshakes. Nodes do not wait.
    handshakes: Arc<Semaphore>,
    /// For requests over HTTP/2, of which a connection may have many at a time.
    pub(super) streams: Arc<Semaphore>,
}

/// Who may use a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionClass {
    General,
    PeersOnly,
}

/// The state of an open connection.
#[derive(Default)]
pub(super) struct Connection {
    /// Responses in progress.
    in_flight: AtomicU32,
    /// End of the last response, by the node's clock.
    idle_since_ms: AtomicU64,
    is_peer: AtomicBool,
    /// Another node forwards requests of its clients over it.
    is_forwarding: AtomicBool,
    /// Accepted when clients used all connections, so only other nodes may use it.
    pub(super) is_peers_only: bool,
    /// Must end: another connection needs its slot, or its client is too slow.
    pub(super) evicted: AtomicBool,
    pub(super) progress: Arc<ConnectionProgress>,
    pub(super) close: Notify,
    trust: OnceLock<ConnectionTrust>,
}

impl Server {
    /// Creates a server. The routes may be replaced while it runs.
    pub fn new(
        routes: watch::Receiver<Routes>,
        limits: LimitsConfig,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        tasks: Tasks,
    ) -> Self {
        let (draining, peer_disconnects) = (Arc::default(), Arc::new(watch::Sender::new(0)));
        let (open, threads) = (Arc::default(), Threads::default());
        let streams = usize::try_from(limits.connections_max).unwrap_or(usize::MAX);
        Self {
            routes,
            limits,
            clock,
            metrics,
            tasks,
            open,
            draining,
            peer_disconnects,
            threads,
            keyring: None,
            handshakes: Arc::new(Semaphore::new(1)),
            streams: Arc::new(Semaphore::new(streams.min(Semaphore::MAX_PERMITS))),
        }
    }

    /// Serves clients on these threads, and speaks TLS with these keys.
    #[must_use]
    pub fn with_threads_and_tls(self, threads: Threads, keyring: Option<Keyring>) -> Self {
        Self { threads, keyring, ..self }
    }

    /// Changes whenever a connection with messages of another node ends.
    pub fn peer_disconnects(&self) -> watch::Receiver<u64> {
        self.peer_disconnects.subscribe()
    }

    /// Accepts connections until the node stops, then waits for running requests. Other nodes can
    /// connect during this time, because running requests may depend on their messages.
    pub async fn run(self, listeners: Vec<TcpListener>, stop: StopToken) -> io::Result<()> {
        let mut next_id = 0_u64;
        let drained = async {
            stop.wait_until_requested().await;
            self.drain().await;
        };
        let mut drained = pin!(drained);
        let mut ticker =
            tokio::time::interval(self.limits.header_timeout / u32::from(CHECKS_PER_TIMEOUT));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // All branches are cancel-safe.
            let accepted = tokio::select! {
                accepted = accept(&listeners) => accepted,
                _ = ticker.tick() => {
                    self.close_slow();
                    continue;
                }
                () = drained.as_mut() => break,
            };
            match accepted {
                Ok((stream, _)) => {
                    next_id = next_id.wrapping_add(1);
                    self.admit(next_id, stream);
                }
                Err(error) => {
                    tracing::warn!(event = "accept_failed", %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        // The kernel may already have connected clients that were not accepted yet. They would lose
        // what they have sent. Uses the socket itself, because the runtime may not know of these
        // connections yet.
        for listener in listeners {
            let listener = listener.into_std()?;
            while let Ok((stream, _)) = listener.accept() {
                stream.set_nonblocking(true)?;
                next_id = next_id.wrapping_add(1);
                self.admit(next_id, TcpStream::from_std(stream)?);
            }
        }
        self.close_matching(|_| true);
        Ok(())
    }

    fn admit(&self, id: u64, stream: TcpStream) {
        // The slots for other nodes are used up too, so the new connection is closed.
        let Some(class) = self.acquire_slot() else { return };
        let connection = Arc::new(Connection {
            idle_since_ms: AtomicU64::new(self.now_ms()),
            is_peers_only: class == ConnectionClass::PeersOnly,
            ..Connection::default()
        });
        lock(&self.open).insert(id, connection.clone());
        let gauge = self.metrics.api.http_connections.increment_scoped();
        let open = ConnectionGuard { id, connection, server: self.clone(), _gauge: gauge };
        self.tasks.spawn("http-connection", OnError::Log, log_connection_error(open.run(stream)));
    }

    /// Finds a slot for a new connection, evicting an idle one if needed. `None` if all connections
    /// are busy.
    fn acquire_slot(&self) -> Option<ConnectionClass> {
        let mut open = lock(&self.open);
        let (count, max) = (open.len() as u64, self.limits.connections_max);
        if count < max {
            return Some(ConnectionClass::General);
        }
        let has_spare = count < max.saturating_add(PEER_RESERVED_CONNECTIONS);
        // A follower may soon send a request here. The next connection can take a free slot.
        let is_spared = |it: &Connection| it.is_peers_only && count > max && has_spare;
        let idle = open.iter().filter(|(_, it)| it.is_evictable() && !is_spared(it));
        let since = |it: &Connection| it.idle_since_ms.load(Ordering::Relaxed);
        let Some(id) = idle.min_by_key(|(_, it)| since(it)).map(|(id, _)| *id) else {
            return has_spare.then_some(ConnectionClass::PeersOnly);
        };
        let closed = open.remove(&id)?;
        closed.evicted.store(true, Ordering::Relaxed);
        closed.close.notify_one();
        // If the limit is still reached, the new connection gets the same kind of slot.
        Some(if closed.is_peers_only && count > max {
            ConnectionClass::PeersOnly
        } else {
            ConnectionClass::General
        })
    }

    pub(super) fn now_ms(&self) -> u64 {
        whole_ms(self.clock.monotonic())
    }

    /// Serves a request, which holds its permit until the whole response is consumed.
    ///
    /// The future is small: hyper keeps memory for it as long as a connection is open.
    pub(super) fn respond(
        &self,
        state: &Arc<Connection>,
        mut request: Request<Body>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> impl Future<Output = Response<impl HttpBody<Data = Bytes, Error = Error> + use<>>> + use<>
    {
        state.in_flight.fetch_add(1, Ordering::Relaxed);
        state.progress.on_request_head();
        let (connection, clock) = (state.clone(), self.clock.clone());
        let busy_guard = OnDrop::new(move || {
            let _permit = permit;
            let now = whole_ms(clock.monotonic());
            connection.idle_since_ms.store(now, Ordering::Relaxed);
            connection.progress.on_response_done();
            connection.in_flight.fetch_sub(1, Ordering::Relaxed);
        });
        let trust = self
            .keyring
            .as_ref()
            .zip(state.trust.get())
            .map(|(keyring, trust)| trust.revalidate(keyring));
        let may_be_node = self.keyring.as_ref().is_none_or(Keyring::allows_plaintext)
            || matches!(trust, Some(ConnectionTrust::Node(_)));
        let from_peer = may_be_node && is_peer_message(&request);
        let is_forwarded = may_be_node && request.headers().contains_key(FORWARDED_BY);
        if is_forwarded {
            state.is_forwarding.store(true, Ordering::Relaxed);
        }
        let is_admitted = !state.is_peers_only || from_peer || is_forwarded || is_probe(&request);
        if let Some(trust) = trust {
            request.extensions_mut().insert(trust);
        }
        let pending = if is_admitted {
            self.routes.borrow().serve(request)
        } else {
            Box::pin(ready(overloaded_response(&request)))
        };
        let (state, draining) = (state.clone(), self.draining.clone());
        pending.map(move |mut response| {
            if from_peer && response.status().is_success() {
                state.is_peer.store(true, Ordering::Relaxed);
            }
            if state.is_client() && draining.load(Ordering::Relaxed) {
                response.headers_mut().insert(header::CONNECTION, CLOSE);
            }
            // The connection is busy until hyper has taken the whole response and drops its body.
            let keep = move |error| {
                let _busy_guard = &busy_guard;
                error
            };
            response.map(|body| body.map_err(keep))
        })
    }

    async fn serve(&self, socket: Socket, state: &Arc<Connection>) -> hyper::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            self.respond(state, request.map(Body::new), None).never_error()
        });
        let connection = http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEAD_MAX_BYTES)
            .serve_connection(TokioIo::new(socket), service);
        let mut connection = pin!(connection);
        // Both branches are cancel-safe: the connection is polled again below. The connection comes
        // first. If both are ready because the process had no CPU for a moment, a request that has
        // arrived is still served.
        tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            () = state.close.notified() => {}
        }
        let is_evicted = state.evicted.load(Ordering::Relaxed);
        if is_evicted && state.is_idle() {
            // This loses at most the first bytes of a request's head, which had no effect yet. A
            // graceful shutdown would wait for the rest of the head.
            return Ok(());
        }
        // From now on each response says that it is the last one. An earlier response may still be
        // on its way, and its client may send one more request.
        while state.is_client() && !is_evicted {
            // Cancel-safe, and in the same order as above.
            tokio::select! {
                biased;
                result = connection.as_mut() => return result,
                () = linger() => {}
            }
            if state.is_idle() && state.idle_for(self.now_ms()) >= LINGER {
                break;
            }
        }
        if state.progress.is_closing() {
            // The client has its response. A node that stops does not wait for the rest of a body.
            return Ok(());
        }
        if state.is_idle() {
            state.progress.announce_close();
        }
        connection.as_mut().graceful_shutdown();
        loop {
            // As above. A client that has begun a request may still be too slow, and the accept
            // loop, which ends slow connections, may have stopped.
            let is_late = tokio::select! {
                biased;
                result = connection.as_mut() => return result,
                () = state.close.notified() => state.evicted.load(Ordering::Relaxed),
                () = tokio::time::sleep(self.limits.header_timeout) => true,
            };
            if is_late && state.is_idle() {
                return Ok(());
            }
        }
    }

    /// Ends the connections of clients that are too slow with a request's head (SV2). Also ends
    /// connections of other nodes that have been idle for long: such a node may have lost power,
    /// and its connections are never closed to free a slot.
    fn close_slow(&self) {
        let now_ms = self.now_ms();
        let is_abandoned = |it: &Connection| {
            let is_peer = it.is_peer.load(Ordering::Relaxed);
            is_peer && it.is_idle() && it.idle_for(now_ms) > PEER_IDLE_TIMEOUT
        };
        for it in
            lock(&self.open).values().filter(|it| it.progress.is_head_overdue() || is_abandoned(it))
        {
            it.evicted.store(true, Ordering::Relaxed);
            it.close.notify_one();
        }
    }

    /// Ends the connections that clients have now. Later connections are served until these have
    /// ended.
    async fn drain(&self) {
        // Then there is time to end the connections that are left, before all tasks are aborted.
        let deadline = Instant::now() + self.limits.drain_timeout * 9 / 10;
        self.draining.store(true, Ordering::Relaxed);
        let clients: Vec<u64> =
            lock(&self.open).iter().filter(|(_, it)| it.is_client()).map(|(id, _)| *id).collect();
        self.close_matching(Connection::is_client);
        let left = || clients.iter().filter(|id| lock(&self.open).contains_key(id)).count();
        while left() > 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let left = left();
        if left > 0 {
            tracing::warn!(
                event = "drain_timeout",
                left,
                "connections were still busy at the end of drain_timeout_ms"
            );
        }
    }

    /// Ends connections; a busy one ends after its response.
    fn close_matching(&self, which: impl Fn(&Connection) -> bool) {
        lock(&self.open).values().filter(|it| which(it)).for_each(|it| it.close.notify_one());
    }
}

/// The next connection that any of the listeners has. Cancel-safe.
async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    std::future::poll_fn(|cx| {
        let mut accepted = listeners.iter().map(|listener| listener.poll_accept(cx));
        accepted.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// A connection in the list of open ones, until this is dropped.
struct ConnectionGuard {
    id: u64,
    connection: Arc<Connection>,
    server: Server,
    _gauge: GaugeGuard,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        lock(&self.server.open).remove(&self.id);
        if self.connection.is_peer.load(Ordering::Relaxed) {
            self.server.peer_disconnects.send_modify(|count| *count = count.wrapping_add(1));
        }
    }
}

impl ConnectionGuard {
    /// Serves the connection until it ends, on another thread if there is one for it.
    async fn run(self, stream: TcpStream) -> io::Result<()> {
        // Small responses must not wait in the kernel.
        let _ = stream.set_nodelay(true);
        let thread = self.server.threads.for_connection(self.id);
        let preface = self.peek_preface(&stream).await?;
        if self.server.keyring.is_some() && preface == Preface::Tls {
            return self.spawn_tls(stream);
        }
        if self.server.keyring.is_some() {
            let _ = self.connection.trust.set(ConnectionTrust::from_plain_stream(&stream)?);
        }
        let mut socket = Socket::Plain(self.with_timeouts(stream));
        let is_http2 = preface == Preface::Http2;
        let Some(thread) = thread.filter(|_| preface != Preface::PeerMessage) else {
            return self.serve(socket, is_http2).await;
        };
        let tasks = self.server.tasks.clone();
        let serve = async move {
            socket.move_to_current_runtime()?;
            self.serve(socket, is_http2).await
        };
        tasks.spawn_on(&thread, "http-connection", OnError::Log, log_connection_error(serve));
        Ok(())
    }

    fn with_timeouts(&self, stream: TcpStream) -> TimeoutStream {
        TimeoutStream::new(stream, self.connection.progress.clone(), self.server.metrics.clone())
    }

    /// What the connection begins with (TH1).
    async fn peek_preface(&self, stream: &TcpStream) -> io::Result<Preface> {
        // All branches are cancel-safe: nothing is read yet.
        tokio::select! {
            preface = threads::peek_preface(stream) => preface,
            // SV2, for a client that sends nothing at all.
            () = tokio::time::sleep(self.server.limits.header_timeout) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "no request arrived"))
            }
            () = self.connection.close.notified() => {
                // Another connection has its slot now (SV1).
                if self.connection.evicted.load(Ordering::Relaxed) {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                // Notifies again, because `serve` waits for this too.
                self.connection.close.notify_one();
                // A client that has just connected may be about to send a request.
                let preface = timeout(LINGER, threads::peek_preface(stream)).await;
                preface.unwrap_or(Ok(Preface::PeerMessage))
            }
        }
    }

    /// Performs the handshake on another thread (TH2). The messages of other nodes, and on a small
    /// machine also the requests of clients, continue on the main thread.
    fn spawn_tls(self, stream: TcpStream) -> io::Result<()> {
        let (threads, tasks) = (self.server.threads.clone(), self.server.tasks.clone());
        let Some(thread) = threads.for_handshakes() else {
            return Err(io::Error::other("there is no thread for handshakes"));
        };
        let mut stream = self.with_timeouts(stream);
        let home = tasks.clone();
        let handshake = async move {
            stream.move_to_current_runtime()?;
            let (mut socket, key) = self.await_handshake(stream).await?;
            let _ = self
                .connection
                .trust
                .set(key.map_or(ConnectionTrust::Private, ConnectionTrust::Node));
            let thread = threads.for_connection(self.id).filter(|_| key.is_none());
            let serve = async move {
                socket.move_to_current_runtime()?;
                let is_http2 = socket.negotiated_http2();
                self.serve(socket, is_http2).await
            };
            match thread {
                Some(thread) => {
                    home.spawn_on(
                        &thread,
                        "http-connection",
                        OnError::Log,
                        log_connection_error(serve),
                    );
                }
                None => home.spawn("http-connection", OnError::Log, log_connection_error(serve)),
            }
            Ok(())
        };
        tasks.spawn_on(&thread, "http-connection", OnError::Log, log_connection_error(handshake));
        Ok(())
    }

    /// Performs the handshake. If the connection must end, it does so at once only to free a slot.
    async fn await_handshake(&self, stream: TimeoutStream) -> io::Result<(Socket, Option<KeyId>)> {
        let mut handshake = pin!(self.tls_handshake(stream));
        let deadline = Instant::now() + self.server.limits.header_timeout;
        let mut must_close = false;
        let result = loop {
            // All branches are cancel-safe: `handshake` is polled again.
            tokio::select! {
                result = handshake.as_mut() => break result,
                () = tokio::time::sleep_until(deadline) => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                () = self.connection.close.notified() => {
                    if self.connection.evicted.load(Ordering::Relaxed) {
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                    must_close = true;
                }
            }
        };
        if must_close {
            // `serve` waits for this too.
            self.connection.close.notify_one();
        }
        result
    }

    async fn tls_handshake(&self, stream: TimeoutStream) -> io::Result<(Socket, Option<KeyId>)> {
        let Some(keyring) = &self.server.keyring else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let local = stream.local_ip()?;
        let hello = accept::read_client_hello(stream).await?;
        let is_node = hello.claims_to_be_peer();
        let mut finishing = pin!(hello.finish(keyring, local));
        let permit = if is_node { None } else { self.server.handshakes.acquire().await.ok() };
        // The first poll creates the certificate and the keys. Then the client has to respond.
        let first_poll = poll_immediate(finishing.as_mut()).await;
        // Other handshakes progress before the next client's turn.
        tokio::task::yield_now().await;
        drop(permit);
        let (stream, key) = match first_poll {
            Some(finished) => finished?,
            None => finishing.await?,
        };
        Ok((Socket::Encrypted(Box::new(stream)), key))
    }

    async fn serve(&self, socket: Socket, is_http2: bool) -> io::Result<()> {
        let (server, connection) = (&self.server, &self.connection);
        if is_http2 {
            return Box::pin(server.serve_http2(socket, connection)).await;
        }
        server.serve(socket, connection).await.map_err(io::Error::other)
    }
}

impl Connection {
    fn is_evictable(&self) -> bool {
        self.is_idle() && !self.is_peer.load(Ordering::Relaxed)
    }

    pub(super) fn idle_for(&self, now_ms: u64) -> Duration {
        let since = self.idle_since_ms.load(Ordering::Relaxed);
        Duration::from_millis(now_ms.saturating_sub(since))
    }

    /// Whether a client opened this connection. Connections of other nodes carry their messages, or
    /// requests that they forward. Other nodes learn by themselves which node leads, and are served
    /// until then.
    fn is_client(&self) -> bool {
        !self.is_peer.load(Ordering::Relaxed) && !self.is_forwarding.load(Ordering::Relaxed)
    }

    /// No response is being made or sent.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0 && !self.progress.has_unsent()
    }
}

/// Waits for a request that may be on its way, for a part of [`LINGER`]. Then the caller rechecks
/// how long the connection has been idle.
async fn linger() {
    tokio::time::sleep(LINGER / 4).await;
    // The runtime polls all sockets before this task continues.
    tokio::task::yield_now().await;
}

/// A client that disconnects in the middle of a request is not an error of this node.
async fn log_connection_error(
    connection: impl Future<Output = io::Result<()>>,
) -> Result<(), Infallible> {
    if let Err(error) = connection.await {
        tracing::debug!(event = "connection_ended", %error, "a connection ended early");
    }
    Ok(())
}
