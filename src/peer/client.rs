//! Sends messages to other nodes over HTTP/1.1, with connections of their own for each [`Lane`].
//!
//! A connection belongs to the thread that opens it. So one thread sends all messages, whichever
//! thread calls: otherwise a heartbeat could wait for a thread that serves clients.
//!
//! # Invariants
//! - PC1 A connection is used again only after the whole answer to its last message was read. So a
//!   late answer never counts for another message.

use std::fmt::Write as _;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use super::connection::{Connection, Reply};
use super::scheme::{Scheme, Schemes, unanswered, unconnected};
use super::{
    BoxFuture, CONNECT_TIMEOUT, IDLE_TIMEOUT, Lane, Message, PeerError, Rpc, Transport, within,
};
use crate::os::{lock, socket};
use crate::security::connect::{Connector, Wire};
use crate::security::keyring::Keyring;
use crate::tasks::Worker;
use crate::telemetry::traces::TRACEPARENT;
use crate::types::{LOCALHOST, NodeUrl};

/// Maximum size of an answer. Nodes do not send larger ones.
const ANSWER_MAX_BYTES: usize = 1 << 20;
/// Maximum number of idle connections. A node usually has two or three to each member.
const IDLE_MAX: usize = 256;
/// The system forgets a message that the other machine has not acknowledged for this long.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(30);
/// Enough for the head of most messages.
const HEAD_BYTES: usize = 128;

/// Sends messages over HTTP.
pub struct HttpTransport {
    pool: Arc<Pool>,
    thread: Worker,
}

impl HttpTransport {
    /// Messages are sent from `thread`, over TLS if there is a `keyring`.
    pub fn new(thread: Worker, keyring: Option<&Keyring>) -> Self {
        let pool = Pool { schemes: Schemes::new(keyring), idle: Mutex::default() };
        Self { pool: Arc::new(pool), thread }
    }
}

impl Transport for HttpTransport {
    fn call(
        &self,
        to: &NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> BoxFuture<Result<Bytes, PeerError>> {
        let (thread, pool, to) = (self.thread.clone(), self.pool.clone(), to.clone());
        let call = async move {
            let send = |scheme| pool.send(&to, scheme, &message);
            within(timeout, pool.schemes.exchange(&to, send, code_of)).await
        };
        let ended = || PeerError::Broken("this node is stopping".to_owned());
        Box::pin(async move { thread.run(call).await.unwrap_or_else(|| Err(ended())) })
    }

    fn is_refused(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool> {
        let to = to.clone();
        Box::pin(
            async move { tokio::time::timeout(timeout, is_refused(&to)).await.unwrap_or(false) },
        )
    }
}

/// Whether every address of the URL refuses connections.
async fn is_refused(to: &NodeUrl) -> bool {
    let Ok(addresses) = addresses(to).await else { return false };
    let mut refused = 0;
    for address in addresses {
        match TcpStream::connect(address).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => refused += 1,
            // This machine has no IPv6.
            Err(_) if address.ip() == Ipv6Addr::LOCALHOST => {}
            Ok(_) | Err(_) => return false,
        }
    }
    refused > 0
}

/// The connections to all other nodes.
struct Pool {
    schemes: Schemes,
    /// The oldest comes first.
    idle: Mutex<Vec<Idle>>,
}

/// What a connection may be used for.
#[derive(PartialEq, Eq)]
struct Purpose {
    lane: Lane,
    scheme: Scheme,
    /// See [`Schemes::version`].
    version: u64,
    to: NodeUrl,
}

struct Idle {
    purpose: Purpose,
    connection: Connection,
    since: Instant,
}

impl Pool {
    /// Sends a message once. If the future is dropped, the connection is closed (PC1).
    async fn send(
        &self,
        to: &NodeUrl,
        scheme: Scheme,
        message: &Message,
    ) -> Result<Bytes, PeerError> {
        let (lane, version) = (message.rpc.lane(), self.schemes.version());
        let purpose = Purpose { lane, scheme, version, to: to.clone() };
        let mut connection = match self.take(&purpose) {
            Some(connection) => connection,
            // Boxed: a handshake needs much memory, and is rare.
            None => Box::pin(self.open(to, scheme)).await?,
        };
        let head = head(to, message);
        let reply = connection.exchange(head.as_bytes().chain(&*message.body)).await;
        let answer = read(reply.map_err(|error| unanswered(&error))?)?;
        // The other node closes an idle connection only after it has accepted a member's message.
        let may_stay = message.rpc != Rpc::Found && !connection.closes;
        let mut idle = lock(&self.idle);
        if may_stay && idle.len() < IDLE_MAX {
            idle.push(Idle { purpose, connection, since: Instant::now() });
        }
        Ok(answer)
    }

    /// The newest idle connection that is still open. Closes those that were idle for too long.
    fn take(&self, purpose: &Purpose) -> Option<Connection> {
        let (mut idle, now) = (lock(&self.idle), Instant::now());
        idle.retain(|it| now.saturating_duration_since(it.since) < IDLE_TIMEOUT);
        loop {
            let place = idle.iter().rposition(|it| it.purpose == *purpose)?;
            let mut connection = idle.remove(place).connection;
            if !connection.has_ended() {
                return Some(connection);
            }
        }
    }

    async fn open(&self, to: &NodeUrl, scheme: Scheme) -> Result<Connection, PeerError> {
        let keyring = self.schemes.keyring.as_ref().filter(|_| scheme == Scheme::Https);
        let open = async {
            let stream = connect(addresses(to).await?).await?;
            stream.set_nodelay(true)?;
            socket::give_up_after(&stream, UNACKNOWLEDGED_MAX)?;
            match keyring.map(|keyring| Connector::new(keyring.current().to_nodes())) {
                Some(connector) => connector.encrypt(to.host(), stream).await,
                None => Ok(Box::new(stream) as Box<dyn Wire>),
            }
        };
        let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "connecting timed out"));
        let opened = timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(late);
        Ok(Connection::new(opened.map_err(|error| unconnected(&error))?, ANSWER_MAX_BYTES))
    }
}

/// The addresses of a node, in the order in which they are tried.
async fn addresses(node: &NodeUrl) -> io::Result<Vec<SocketAddr>> {
    Ok(match node.authority().strip_prefix("localhost:").map(str::parse) {
        Some(Ok(port)) => LOCALHOST.map(|it| SocketAddr::new(it.ip(), port)).into(),
        _ => lookup_host(node.authority()).await?.collect(),
    })
}

/// Tries the addresses of a node in turn. The next attempt begins when one has failed, or has taken
/// its share of the time; a slow attempt goes on (RFC 8305).
async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let share = CONNECT_TIMEOUT / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX);
    let (mut left, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut first_error = None;
    loop {
        attempts.extend(left.next().map(TcpStream::connect));
        match timeout(share, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => first_error = first_error.or(Some(error)),
            Ok(None) => return Err(first_error.unwrap_or(io::ErrorKind::NotFound.into())),
            Err(_) => {}
        }
    }
}

/// The head of the request for a message.
fn head(to: &NodeUrl, Message { rpc, body, trace }: &Message) -> String {
    let mut head = String::with_capacity(HEAD_BYTES);
    head.extend(["POST ", rpc.path(), " HTTP/1.1\r\nhost: ", to.authority(), "\r\n"]);
    // Writing to a string cannot fail.
    if let Some(trace) = trace {
        let _ = write!(head, "{TRACEPARENT}: {}\r\n", trace.header());
    }
    let _ = write!(head, "content-length: {}\r\n\r\n", body.len());
    head
}

fn read(Reply { status, body }: Reply<'_>) -> Result<Bytes, PeerError> {
    if (200..300).contains(&status) {
        return Ok(Bytes::copy_from_slice(body));
    }
    let problem: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |name: &str| problem.get(name).and_then(|v| v.as_str()).unwrap_or("").to_owned();
    Err(PeerError::Refused { status, code: text("code"), detail: text("detail") })
}

fn code_of(answer: &Result<Bytes, PeerError>) -> Option<&str> {
    match answer {
        Err(PeerError::Refused { code, .. }) => Some(code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    /// A transport, and the node that it calls.
    struct Pair {
        transport: HttpTransport,
        listener: TcpListener,
        url: NodeUrl,
    }

    impl Pair {
        async fn new() -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
            let transport = HttpTransport::new(Worker::here(), None);
            Self { transport, listener, url: url.parse().unwrap() }
        }

        fn call(&self, rpc: Rpc) -> BoxFuture<Result<Bytes, PeerError>> {
            self.transport.call(&self.url, Message::new(rpc, "message.".into()), PATIENCE)
        }

        /// Accepts a connection and reads its first message.
        async fn accept(&self) -> TcpStream {
            let (mut stream, _) = timeout(PATIENCE, self.listener.accept()).await.unwrap().unwrap();
            hear(&mut stream).await;
            stream
        }

        /// Sends a message, which must come over a new connection, and answers it with `raw`.
        async fn answer(&self, rpc: Rpc, raw: &str) -> (Result<Bytes, PeerError>, TcpStream) {
            let node = async {
                let mut stream = self.accept().await;
                // The client may close the connection before the end.
                let _ = stream.write_all(raw.as_bytes()).await;
                stream
            };
            tokio::join!(self.call(rpc), node)
        }
    }

    async fn hear(stream: &mut TcpStream) {
        let mut request = Vec::new();
        while !request.ends_with(b"content-length: 8\r\n\r\nmessage.") {
            assert!(timeout(PATIENCE, stream.read_buf(&mut request)).await.unwrap().unwrap() > 0);
        }
    }

    fn ok(body: &str) -> String {
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    #[tokio::test]
    async fn messages_of_one_lane_share_a_connection_and_other_lanes_have_their_own() {
        let pair = Pair::new().await;
        let (first, mut stream) = pair.answer(Rpc::Replicate, &ok("one")).await;
        assert_eq!(first.unwrap(), "one");
        assert_eq!(pair.answer(Rpc::Heartbeat, &ok("two")).await.0.unwrap(), "two");
        let node = async {
            hear(&mut stream).await;
            stream.write_all(ok("three").as_bytes()).await.unwrap();
        };
        assert_eq!(tokio::join!(pair.call(Rpc::Replicate), node).0.unwrap(), "three");
    }

    #[tokio::test]
    async fn a_late_answer_never_counts_for_the_next_message_pc1() {
        let pair = Pair::new().await;
        let mut slow = tokio::select! {
            answer = pair.call(Rpc::Replicate) => panic!("nobody has answered: {answer:?}"),
            stream = pair.accept() => stream,
        };
        assert_eq!(timeout(PATIENCE, slow.read(&mut [0])).await.unwrap().unwrap(), 0, "closed");
        let (twice, _open) = pair.answer(Rpc::Replicate, &(ok("one") + &ok("one more"))).await;
        assert_eq!(twice.unwrap(), "one");
        assert_eq!(pair.answer(Rpc::Replicate, &ok("two")).await.0.unwrap(), "two");
    }

    #[tokio::test]
    async fn a_connection_that_the_other_node_has_closed_is_replaced_without_an_error() {
        let pair = Pair::new().await;
        drop(pair.answer(Rpc::Vote, &ok("one")).await);
        let is_noticed = || lock(&pair.transport.pool.idle)[0].connection.has_ended();
        let until = Instant::now() + PATIENCE;
        while !is_noticed() {
            assert!(Instant::now() < until);
            tokio::task::yield_now().await;
        }
        assert_eq!(pair.answer(Rpc::Vote, &ok("two")).await.0.unwrap(), "two");
    }

    #[tokio::test]
    async fn the_first_address_that_accepts_a_connection_is_used() {
        let (first, second) = (Pair::new().await, Pair::new().await);
        let [first, second] = [&first, &second].map(|it| it.listener.local_addr().unwrap());
        let closed = "127.0.0.1:1".parse().unwrap();
        let stream = connect(vec![closed, first, second]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), first);
        let refused = connect(vec![closed, closed]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_node_at_the_other_localhost_is_not_taken_for_dead() {
        let listener = TcpListener::bind("[::1]:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        assert!(!is_refused(&url.parse().unwrap()).await);
        assert!(is_refused(&"http://localhost:1".parse().unwrap()).await);
    }

    #[tokio::test]
    async fn only_a_message_that_was_never_sent_counts_as_unreachable() {
        let pair = Pair::new().await;
        let (lost, ()) = tokio::join!(pair.call(Rpc::Vote), async { drop(pair.accept().await) });
        assert!(matches!(lost, Err(PeerError::Broken(_))), "{lost:?}");
        // Nothing listens on this port, which no program gets by chance.
        let pair = Pair { url: "http://127.0.0.1:1".parse().unwrap(), ..pair };
        let refused = pair.call(Rpc::Vote).await;
        assert!(matches!(refused, Err(PeerError::Unreachable(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn a_refusal_counts_although_the_rest_of_the_message_cannot_be_sent() {
        let pair = Pair::new().await;
        let large = Message::new(Rpc::Snapshot, vec![0; 32 << 20].into());
        let node = async {
            let (mut stream, _) = pair.listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        };
        let (answer, ()) = tokio::join!(pair.transport.call(&pair.url, large, PATIENCE), node);
        assert!(matches!(answer, Err(PeerError::Refused { status: 503, .. })), "{answer:?}");
    }

    #[tokio::test]
    async fn no_connection_is_kept_that_the_other_node_closes_or_takes_for_a_clients() {
        let pair = Pair::new().await;
        for (rpc, raw) in [
            (Rpc::Found, ok("yes")),
            (Rpc::Vote, ok("yes").replace("200", "503")),
            (Rpc::Vote, ok("yes").replace("OK", "OK\r\nconnection: close")),
        ] {
            let (_, mut stream) = pair.answer(rpc, &raw).await;
            assert_eq!(timeout(PATIENCE, stream.read(&mut [0])).await.unwrap().unwrap(), 0);
        }
    }

    #[tokio::test]
    async fn the_answers_of_other_servers_are_errors_and_fill_no_memory() {
        let pair = Pair::new().await;
        let chunks = "transfer-encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n";
        let (page, _open) = pair.answer(Rpc::Found, &format!("HTTP/1.1 404 No\r\n{chunks}")).await;
        assert!(matches!(page, Err(PeerError::Refused { status: 404, .. })), "{page:?}");
        for (raw, why) in [
            (format!("HTTP/1.1 200 OK\r\n{chunks}"), "no length"),
            ("HTTP/1.1 200 OK\r\ncontent-length: 9000000000\r\n\r\n".to_owned(), "too large"),
            (format!("HTTP/1.1 200 OK\r\nserver: {}", "x".repeat(70_000)), "too long"),
            ("SSH-2.0\r\n".to_owned(), "not HTTP"),
        ] {
            let (answer, _) = pair.answer(Rpc::Found, &raw).await;
            assert!(
                matches!(&answer, Err(PeerError::Broken(it)) if it.contains(why)),
                "{answer:?}"
            );
        }
    }
}
