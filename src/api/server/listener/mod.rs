//! The accept loop: accepts connections, limits them, and drains them when the node stops.
//!
//! `axum::serve` has neither a timeout for request heads nor a limit on connections. Here each
//! connection has an account with admission control, which evicts it if others need its socket or
//! its memory more.
//!
//! # Invariants
//! - Each connection holds a socket permit, and ends at once when it is evicted.
//! - The head of a request must arrive within `header_timeout` after its first byte. On a new
//!   connection the time begins with the connection.
//! - A drain ends. A busy connection ends after its response or at the deadline, an idle one
//!   after a short time, so that a request that is already on its way is still served.
//! - A connection ends if its client reads nothing of a response for 10 s (`timeouts`), or
//!   nothing of one HTTP/2 stream for a minute (`http2`).

mod accepted;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;
use std::time::Duration;

use axum::Error;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, StatusCode, header};
use bitacora_admission::{Account, Admission, Exhausted, OnShortage, Permit, Tenant};
use bitacora_config::LimitsConfig;
use bitacora_os::clock::Clock;
use bitacora_os::lock;
use bitacora_security::client_certificate::ClientCertificate;
use bitacora_security::keyring::Keyring;
use bitacora_tasks::{OnError, StopToken, Tasks};
use bitacora_telemetry::Metrics;
use bitacora_types::{PrincipalName, whole_ms};
use bytes::Bytes;
use futures_util::future::{FutureExt, ready};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior};

use self::accepted::ConnectionGuard;
use super::peer_stream::AcceptedStream;
use super::routes::{Routes, is_peer_message, overloaded_response};
use super::threads::Threads;
use super::timeouts::{CHECKS_PER_TIMEOUT, ConnectionProgress, Socket};
use super::unread_body::{self, UnreadBody};
use crate::api::app::audit_log::AuditLog;
use crate::api::app::auth_policy::{AuthPolicy, ConnectionTrust};
use crate::api::auth::caller::ConnectionInfo;
use crate::api::common::headers::FORWARDED_BY;
use crate::api::common::on_drop::OnDrop;
use crate::api::service::transfer::SlowReader;

/// Maximum headers of a request.
const HEADERS_MAX: usize = 64;
/// Maximum size of a request's head.
pub(super) const HEAD_MAX_BYTES: usize = 64 << 10;
/// A body of this size usually arrives with its head, and hyper skips it if the handler does not
/// read it.
const SMALL_BODY_BYTES: u64 = 4 << 10;
/// Memory of the buffers of a connection.
const CONNECTION_BYTES: usize = 40 << 10;
/// Memory of a request's task, besides its head.
const REQUEST_BYTES: usize = 8 << 10;
/// Memory of a header, besides its name and value.
const HEADER_BYTES: usize = 128;
/// Idle timeout of connections from other nodes. `header_timeout` does not change it. The other
/// node reuses a connection only for half of this time, so that it never sends a request over a
/// connection that is closing.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an idle connection stays open in a drain, because a request may be on its way. This
/// is longer than writes pause when the leader changes: after the pause, all clients send their
/// next request at once.
pub(super) const LINGER: Duration = Duration::from_secs(1);
/// How often a drain checks whether its connections have ended.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const CLOSE: HeaderValue = HeaderValue::from_static("close");
/// How many connections are accepted before heartbeats and requests get a turn.
const ACCEPT_BATCH: u64 = 16;
/// Pause after `accept` has failed, for example because there are no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The HTTP server. Its routes may be replaced while it runs.
#[derive(Clone)]
pub struct Server {
    pub(super) routes: watch::Receiver<Routes>,
    limits: LimitsConfig,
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
    admission: Admission,
    /// Whether clients need a token.
    requires_auth: bool,
    audit: Arc<AuditLog>,
}

/// The state of an open connection.
pub(super) struct Connection {
    /// Responses in progress.
    pub(super) in_flight: AtomicU32,
    /// End of the last response, by the node's clock.
    idle_since_ms: AtomicU64,
    is_peer: AtomicBool,
    /// Another node forwards requests of its clients over it.
    is_forwarding: AtomicBool,
    /// Must end, because its client is too slow.
    pub(super) is_overdue: AtomicBool,
    pub(super) account: Account,
    address: IpAddr,
    pub(super) progress: Arc<ConnectionProgress>,
    pub(super) close: Notify,
    /// Set before the first request, when the handshake has shown who the client is.
    info: OnceLock<Arc<ConnectionInfo>>,
    certificate: OnceLock<ClientCertificate>,
    /// The stream that follows the last response.
    upgrade: Mutex<Option<AcceptedStream>>,
}

impl Server {
    /// Creates a server. The routes may be replaced while it runs.
    pub fn new(
        routes: watch::Receiver<Routes>,
        limits: LimitsConfig,
        admission: Admission,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        tasks: Tasks,
    ) -> Self {
        Self {
            routes,
            limits,
            clock,
            metrics,
            tasks,
            open: Arc::default(),
            draining: Arc::default(),
            peer_disconnects: Arc::new(watch::Sender::new(0)),
            threads: Threads::default(),
            keyring: None,
            handshakes: Arc::new(Semaphore::new(1)),
            admission,
            requires_auth: false,
            audit: Arc::default(),
        }
    }

    /// Serves clients on these threads, and speaks TLS if the policy has keys.
    #[must_use]
    pub fn with_threads_and_auth(self, threads: Threads, auth: &AuthPolicy) -> Self {
        let keyring = auth.keyring().cloned();
        let requires_auth = auth.requires_auth();
        Self {
            threads,
            keyring,
            requires_auth,
            ..self
        }
    }

    /// Changes whenever a connection with messages of another node ends.
    pub fn peer_disconnects(&self) -> watch::Receiver<u64> {
        self.peer_disconnects.subscribe()
    }

    /// Accepts connections until the node stops, then waits for running requests. Other nodes can
    /// connect during this time, because running requests may depend on their messages.
    ///
    /// # Errors
    /// When the node stops, the connections that the kernel has queued cannot be taken over: a
    /// socket cannot be removed from the runtime, made non-blocking or added to it. A failed
    /// `accept` is only logged.
    pub async fn run(self, listeners: Vec<TcpListener>, stop: StopToken) -> io::Result<()> {
        let mut last_id = 0_u64;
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
                    last_id = last_id.wrapping_add(1);
                    self.admit(last_id, stream);
                    if last_id.is_multiple_of(ACCEPT_BATCH) {
                        tokio::task::yield_now().await;
                    }
                }
                Err(error) => {
                    tracing::warn!(event = "accept_failed", %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }

        self.admit_backlog(listeners, last_id)?;
        self.close_matching(|_| true);
        Ok(())
    }

    /// Admits the clients that the kernel has already connected, and closes the listeners. These
    /// clients would otherwise lose what they have sent.
    fn admit_backlog(&self, listeners: Vec<TcpListener>, mut last_id: u64) -> io::Result<()> {
        for listener in listeners {
            // Uses the socket itself, because the runtime may not know of these connections yet.
            let listener = listener.into_std()?;
            // The usual error is `WouldBlock`: the backlog is empty.
            while let Ok((stream, _)) = listener.accept() {
                stream.set_nonblocking(true)?;
                last_id = last_id.wrapping_add(1);
                self.admit(last_id, TcpStream::from_std(stream)?);
            }
        }
        Ok(())
    }

    /// Starts the task of a connection, or closes the connection if there is no permit for it.
    fn admit(&self, id: u64, stream: TcpStream) {
        // Fails if the client has already disconnected.
        let Ok(address) = stream.peer_addr().map(|address| address.ip()) else {
            return;
        };
        // No token has been seen yet. A node without tokens tells its tenants apart by address.
        let tenant = if self.requires_auth {
            Tenant::Anonymous
        } else {
            address.into()
        };
        let account = self.admission.open_account(tenant);
        let Ok(permits) = account.admit_connection(CONNECTION_BYTES) else {
            return;
        };

        let connection = Arc::new(Connection::new(account, address, self.now_ms()));
        lock(&self.open).insert(id, connection.clone());
        let guard = ConnectionGuard {
            id,
            connection,
            server: self.clone(),
            _permits: permits,
            _gauge: self.metrics.api.http_connections.increment_scoped(),
        };
        self.tasks.spawn(
            "http-connection",
            OnError::Log,
            log_connection_error(guard.run(stream)),
        );
    }

    pub(super) fn now_ms(&self) -> u64 {
        whole_ms(self.clock.monotonic())
    }

    /// Whether another node may be at the other end of a connection.
    fn may_be_node(&self, state: &Connection) -> bool {
        let Some(keyring) = &self.keyring else {
            return true;
        };
        keyring.allows_plaintext()
            || matches!(state.info().trust, Some(ConnectionTrust::Node(key)) if keyring.current_tls().trusts(key))
    }

    /// Charges a request whose head has arrived. Messages of other nodes are never refused.
    pub(super) fn charge_request(
        &self,
        state: &Connection,
        request: &Request<Body>,
    ) -> Result<Permit, Exhausted> {
        let is_exempt = is_peer_message(request) && self.may_be_node(state);
        let on_shortage = if is_exempt {
            OnShortage::Overdraw
        } else {
            OnShortage::Refuse
        };
        state
            .account
            .begin_request(request_bytes(request), on_shortage)
    }

    /// Counts a request as in flight on its connection, and keeps its permit, until the result is
    /// dropped.
    fn mark_busy(
        &self,
        state: &Arc<Connection>,
        permit: Option<Permit>,
    ) -> OnDrop<impl FnOnce() + use<>> {
        state.in_flight.fetch_add(1, Ordering::Relaxed);
        state.progress.on_request_head();
        let connection = state.clone();
        let clock = self.clock.clone();
        OnDrop::new(move || {
            let _permit = permit;
            let now_ms = whole_ms(clock.monotonic());
            connection.idle_since_ms.store(now_ms, Ordering::Relaxed);
            connection.progress.on_response_done();
            connection.in_flight.fetch_sub(1, Ordering::Relaxed);
        })
    }

    /// Serves a request, which holds its permit until the whole response is consumed.
    ///
    /// The future is small: hyper keeps memory for it as long as a connection is open.
    pub(super) fn respond(
        &self,
        state: &Arc<Connection>,
        request: Request<Body>,
        permit: Result<Permit, Exhausted>,
    ) -> impl Future<Output = Response<impl HttpBody<Data = Bytes, Error = Error> + use<>>> + use<>
    {
        let refused = permit.as_ref().err().copied();
        let busy_guard = self.mark_busy(state, permit.ok());

        let may_be_node = self.may_be_node(state);
        let from_peer = may_be_node && is_peer_message(&request);
        let is_forwarded = may_be_node && request.headers().contains_key(FORWARDED_BY);
        if is_forwarded {
            state.is_forwarding.store(true, Ordering::Relaxed);
        }

        let pending = match refused {
            None => self.routes.borrow().serve(state.info().clone(), request),
            Some(exhausted) => Box::pin(ready(overloaded_response(&request, exhausted))),
        };
        let state = state.clone();
        let draining = self.draining.clone();
        pending.map(move |mut response| {
            if from_peer && response.status().is_success() {
                state.set_peer();
            }
            if let Some(stream) = response.extensions_mut().remove() {
                *lock(&state.upgrade) = Some(stream);
            }
            let is_slow_reader = response.extensions().get::<SlowReader>().is_some();
            state.progress.set_slow_reader(is_slow_reader);
            let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
            if state.is_client() && !is_upgrade && draining.load(Ordering::Relaxed) {
                response.headers_mut().insert(header::CONNECTION, CLOSE);
            }
            // The connection is busy until hyper has taken the whole response and drops its body.
            // `map_err` changes nothing: it only makes the body own the guard.
            let keep_guard = move |error| {
                let _busy_guard = &busy_guard;
                error
            };
            response.map(|body| body.map_err(keep_guard))
        })
    }

    /// Serves an HTTP/1 connection until it ends: its requests, and then the stream to which the
    /// last one may have upgraded it.
    async fn serve_http1(&self, mut socket: Socket, state: &Arc<Connection>) -> io::Result<()> {
        self.serve_requests(&mut socket, state)
            .await
            .map_err(io::Error::other)?;
        let Some(stream) = lock(&state.upgrade).take() else {
            return Ok(());
        };
        // A stream has timeouts of its own, so it never counts as idle.
        let _busy_guard = self.mark_busy(state, None);
        let closing = state.close.notified();
        Box::pin(stream.serve(socket, closing, || state.set_peer())).await
    }

    /// Serves HTTP/1 requests, and shuts the connection down gracefully when it must close.
    async fn serve_requests(
        &self,
        socket: &mut Socket,
        state: &Arc<Connection>,
    ) -> hyper::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            let mut request = request.map(Body::new);
            let is_large = request
                .body()
                .size_hint()
                .upper()
                .is_none_or(|length| length > SMALL_BODY_BYTES);
            let mut unread = is_large.then(|| unread_body::intercept(request.body_mut()));
            let permit = self.charge_request(state, &request);
            self.respond(state, request, permit)
                .map(move |mut response| {
                    if unread.as_mut().is_some_and(UnreadBody::is_abandoned) {
                        response.headers_mut().insert(header::CONNECTION, CLOSE);
                    }
                    response
                })
                .never_error()
        });
        let connection = http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .max_header_size(HEAD_MAX_BYTES)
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

        // A stream may still follow, and must close too.
        let _notify_stream = OnDrop::new(|| state.close.notify_one());
        let is_overdue = state.is_overdue.load(Ordering::Relaxed);
        if is_overdue && state.is_idle() {
            // This loses at most the first bytes of a request's head, which had no effect yet. A
            // graceful shutdown would wait for the rest of the head.
            return Ok(());
        }

        // From now on each response says that it is the last one. An earlier response may still be
        // on its way, and its client may send one more request.
        while state.is_client() && !is_overdue {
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
        self.finish_last_request(connection, state).await
    }

    /// Serves an HTTP/1 connection that is shutting down. A client that has begun a request may
    /// still be too slow, and the accept loop, which ends slow connections, may have stopped.
    async fn finish_last_request(
        &self,
        mut connection: Pin<&mut impl Future<Output = hyper::Result<()>>>,
        state: &Connection,
    ) -> hyper::Result<()> {
        loop {
            // All branches are cancel-safe: the connection is polled again.
            let is_late = tokio::select! {
                biased;
                result = connection.as_mut() => return result,
                () = state.close.notified() => state.is_overdue.load(Ordering::Relaxed),
                () = tokio::time::sleep(self.limits.header_timeout) => true,
            };
            if is_late && state.is_idle() {
                return Ok(());
            }
        }
    }

    /// Ends the connections of clients that are too slow with a request's head. Also ends
    /// connections of other nodes that have been idle for long: such a node may have lost power,
    /// and its connections are never evicted.
    fn close_slow(&self) {
        let now_ms = self.now_ms();
        for connection in lock(&self.open).values() {
            if connection.progress.tick_head_timer() || connection.is_abandoned(now_ms) {
                connection.is_overdue.store(true, Ordering::Relaxed);
                connection.close.notify_one();
            }
        }
    }

    /// Ends the connections that clients have now. Later connections are served until these have
    /// ended.
    async fn drain(&self) {
        // Leaves a tenth of the time to end the remaining connections, before all tasks are
        // aborted.
        let deadline = Instant::now() + self.limits.drain_timeout * 9 / 10;
        self.draining.store(true, Ordering::Relaxed);
        let clients: Vec<u64> = lock(&self.open)
            .iter()
            .filter(|(_, connection)| connection.is_client())
            .map(|(id, _)| *id)
            .collect();
        self.close_matching(Connection::is_client);
        let count_open = || {
            clients
                .iter()
                .filter(|id| lock(&self.open).contains_key(id))
                .count()
        };
        while count_open() > 0 && Instant::now() < deadline {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
        let left = count_open();
        if left > 0 {
            tracing::warn!(
                event = "drain_timeout",
                left,
                "connections were still busy at the end of drain_timeout"
            );
        }
    }

    /// Ends connections; a busy one ends after its response.
    fn close_matching(&self, should_close: impl Fn(&Connection) -> bool) {
        for connection in lock(&self.open).values() {
            if should_close(connection) {
                connection.close.notify_one();
            }
        }
    }
}

/// Estimates the memory of a request without its body.
fn request_bytes(request: &Request<Body>) -> usize {
    let target_bytes = request
        .uri()
        .path_and_query()
        .map_or(0, |target| target.as_str().len());
    let header_bytes: usize = request
        .headers()
        .iter()
        .map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len())
        .sum();
    // A handler copies the parameters, and a forwarded request the headers.
    REQUEST_BYTES + 4 * target_bytes + 2 * header_bytes
}

/// The next connection that any of the listeners has. Cancel-safe.
async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    std::future::poll_fn(|cx| {
        let mut accepted = listeners.iter().map(|listener| listener.poll_accept(cx));
        accepted.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

impl Connection {
    fn new(account: Account, address: IpAddr, now_ms: u64) -> Self {
        Self {
            in_flight: AtomicU32::new(0),
            idle_since_ms: AtomicU64::new(now_ms),
            is_peer: AtomicBool::new(false),
            is_forwarding: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
            account,
            address,
            progress: Arc::default(),
            close: Notify::new(),
            info: OnceLock::new(),
            certificate: OnceLock::new(),
            upgrade: Mutex::default(),
        }
    }

    /// Records who the client is. Only the first call counts.
    fn identify(
        &self,
        trust: Option<ConnectionTrust>,
        certificate: Option<PrincipalName>,
    ) -> &Arc<ConnectionInfo> {
        self.info.get_or_init(|| {
            Arc::new(ConnectionInfo {
                account: Some(self.account.clone()),
                address: self.address,
                trust,
                certificate,
            })
        })
    }

    /// Without a cluster secret, nothing identifies a client.
    fn info(&self) -> &Arc<ConnectionInfo> {
        self.identify(None, None)
    }

    /// Called when a message was accepted, which shows that another node has this connection.
    fn set_peer(&self) {
        self.is_peer.store(true, Ordering::Relaxed);
        self.account.identify(&Tenant::Node);
    }

    /// Whether this is a connection of another node that has been idle for too long.
    fn is_abandoned(&self, now_ms: u64) -> bool {
        self.is_peer.load(Ordering::Relaxed)
            && self.is_idle()
            && self.idle_for(now_ms) > PEER_IDLE_TIMEOUT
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
async fn log_connection_error(connection: impl Future<Output = io::Result<()>>) {
    if let Err(error) = connection.await {
        tracing::debug!(event = "connection_ended", %error, "a connection ended early");
    }
}
