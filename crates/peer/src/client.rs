//! Sends messages to other nodes over HTTP/1.1, with connections of their own for each
//! [`TrafficClass`].
//!
//! A connection belongs to the thread that opens it. So one thread sends all messages, whichever
//! thread calls: otherwise a heartbeat could wait for a thread that serves clients.
//!
//! # Invariants
//! - A connection is used again only after the whole response to its last message was read. So
//!   a late response never counts for another message.

use std::io;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_types::NodeUrl;
use bytes::Bytes;
use reqwest::Method;
use reqwest::header::HeaderMap;
use tokio::net::TcpStream;

use super::pool::{Limits, Pool};
use super::resolver::{Resolver, is_unknown_name};
use super::stream::{Connector as _, Streams};
use super::{
    BoxFuture, HttpRequest, HttpResponse, Message, PeerError, RESPONSE_MAX_BYTES, Rpc,
    TrafficClass, Transport, with_timeout,
};

const LIMITS: Limits = Limits {
    connect_timeout: Duration::from_millis(1500),
    response_max_bytes: RESPONSE_MAX_BYTES,
    tcp_user_timeout: Duration::from_secs(30),
};

/// Sends messages over HTTP.
pub struct HttpTransport {
    streams: Arc<Streams>,
    /// Opens the connections of `streams`.
    connector: Arc<Pool>,
    control: Arc<Pool>,
    snapshot: Arc<Pool>,
    thread: Worker,
    resolver: Resolver,
}

impl HttpTransport {
    /// Messages are sent from `thread`, over TLS if there is a `keyring`.
    pub fn new(thread: Worker, keyring: Option<&Keyring>, resolver: Resolver) -> Self {
        let pool = || Arc::new(Pool::new(keyring, resolver.clone(), LIMITS));
        let connector = pool();
        let streams = Streams::new(connector.clone(), thread.clone(), RESPONSE_MAX_BYTES);
        Self {
            streams: Arc::new(streams),
            connector,
            control: pool(),
            snapshot: pool(),
            thread,
            resolver,
        }
    }

    fn send_on_stream(
        &self,
        to: NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> BoxFuture<Result<Bytes, PeerError>> {
        let streams = self.streams.clone();
        Box::pin(async move { with_timeout(timeout, streams.call_rpc(&to, message)).await })
    }
}

impl Transport for HttpTransport {
    fn call(
        &self,
        to: &NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> BoxFuture<Result<Bytes, PeerError>> {
        let to = to.clone();
        let pool = match message.rpc.traffic_class() {
            TrafficClass::Stream => return self.send_on_stream(to, message, timeout),
            TrafficClass::Control => self.control.clone(),
            TrafficClass::Snapshot => self.snapshot.clone(),
        };
        let thread = self.thread.clone();
        let call = async move {
            with_timeout(timeout, pool.send(&to, &message.into()))
                .await?
                .into_body()
        };
        let ended = || PeerError::Broken("this node is stopping".to_owned());
        Box::pin(async move { thread.run(call).await.unwrap_or_else(|| Err(ended())) })
    }

    fn accepts_streams(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool> {
        let opening = self.connector.clone().open(to.clone(), Rpc::Append.path());
        let probe = async move { with_timeout(timeout, opening).await.is_ok() };
        let thread = self.thread.clone();
        Box::pin(async move { thread.run(probe).await.unwrap_or(false) })
    }

    fn refuses_connections(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool> {
        let resolver = self.resolver.clone();
        let to = to.clone();
        Box::pin(async move {
            tokio::time::timeout(timeout, refuses_connections(&resolver, &to))
                .await
                .unwrap_or(false)
        })
    }

    fn refresh_addresses(&self, nodes: &[NodeUrl]) {
        self.resolver.refresh(nodes);
    }
}

/// Whether every address of the URL refuses connections.
async fn refuses_connections(resolver: &Resolver, to: &NodeUrl) -> bool {
    let port = to
        .authority()
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    let Some(port) = port else { return false };
    let addresses = match resolver.addresses(to.host()).await {
        Ok(addresses) => addresses,
        Err(error) => return is_unknown_name(&error),
    };
    let mut refused = 0;
    for address in addresses {
        match TcpStream::connect((address, port)).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => refused += 1,
            // Any other error at `::1` means that this machine has no IPv6.
            Err(_) if address == Ipv6Addr::LOCALHOST => {}
            Ok(_) | Err(_) => return false,
        }
    }
    refused > 0
}

impl From<Message> for HttpRequest {
    fn from(message: Message) -> Self {
        let Message { rpc, body, .. } = message;
        Self {
            method: Method::POST,
            path_and_query: rpc.path().to_owned(),
            headers: HeaderMap::new(),
            body,
        }
    }
}

impl HttpResponse {
    /// The body of a successful response to a [`Message`].
    ///
    /// # Errors
    /// [`PeerError::Refused`], with the problem that the response describes.
    pub fn into_body(self) -> Result<Bytes, PeerError> {
        if (200..300).contains(&self.status) {
            return Ok(self.body);
        }
        Err(PeerError::from_problem(self.status, &self.body))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::QUOTE_MAX_CHARS;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn a_long_error_of_a_peer_is_truncated() {
        let problem = serde_json::json!({"code": "not_ready", "detail": "ñ".repeat(100_000)});
        let response = HttpResponse {
            status: 503,
            headers: HeaderMap::new(),
            body: problem.to_string().into(),
        };
        let Err(PeerError::Refused { detail, .. }) = response.into_body() else {
            panic!("not refused")
        };
        assert_eq!(detail, "ñ".repeat(QUOTE_MAX_CHARS));
    }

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
            let transport = HttpTransport::new(Worker::current(), None, Resolver::default());
            Self {
                transport,
                listener,
                url: url.parse().unwrap(),
            }
        }

        fn call(&self, rpc: Rpc) -> BoxFuture<Result<Bytes, PeerError>> {
            self.transport
                .call(&self.url, Message::new(rpc, "message.".into()), TIMEOUT)
        }

        /// Accepts a connection and reads its first message.
        async fn accept(&self) -> TcpStream {
            let (mut stream, _) = timeout(TIMEOUT, self.listener.accept())
                .await
                .unwrap()
                .unwrap();
            read_request(&mut stream).await;
            stream
        }

        /// Sends a message, which must come over a new connection, and responds to it with `raw`.
        async fn round_trip(&self, rpc: Rpc, raw: &str) -> (Result<Bytes, PeerError>, TcpStream) {
            let node = async {
                let mut stream = self.accept().await;
                // The client may close the connection before the end.
                let _ = stream.write_all(raw.as_bytes()).await;
                stream
            };
            tokio::join!(self.call(rpc), node)
        }
    }

    async fn read_request(stream: &mut TcpStream) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\nmessage.") {
            assert!(
                timeout(TIMEOUT, stream.read_buf(&mut request))
                    .await
                    .unwrap()
                    .unwrap()
                    > 0
            );
        }
    }

    fn ok(body: &str) -> String {
        format!(
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    #[tokio::test]
    async fn messages_of_one_lane_share_a_connection_and_other_lanes_have_their_own() {
        let pair = Pair::new().await;
        let (first, mut stream) = pair.round_trip(Rpc::Snapshot, &ok("one")).await;
        assert_eq!(first.unwrap(), "one");
        assert_eq!(
            pair.round_trip(Rpc::Vote, &ok("two")).await.0.unwrap(),
            "two"
        );
        let node = async {
            read_request(&mut stream).await;
            stream.write_all(ok("three").as_bytes()).await.unwrap();
        };
        assert_eq!(
            tokio::join!(pair.call(Rpc::Snapshot), node).0.unwrap(),
            "three"
        );
    }

    #[tokio::test]
    async fn late_response_never_counts_for_the_next_message() {
        let pair = Pair::new().await;
        let mut slow = tokio::select! {
            response = pair.call(Rpc::Snapshot) => panic!("nobody has answered: {response:?}"),
            stream = pair.accept() => stream,
        };
        assert_eq!(
            timeout(TIMEOUT, slow.read(&mut [0]))
                .await
                .unwrap()
                .unwrap(),
            0,
            "closed"
        );
        let (twice, _open) = pair
            .round_trip(Rpc::Snapshot, &(ok("one") + &ok("one more")))
            .await;
        assert_eq!(twice.unwrap(), "one");
        assert_eq!(
            pair.round_trip(Rpc::Snapshot, &ok("two")).await.0.unwrap(),
            "two"
        );
    }

    #[tokio::test]
    async fn a_connection_that_the_other_node_has_closed_is_replaced_without_an_error() {
        let pair = Pair::new().await;
        let (_, mut stream) = pair.round_trip(Rpc::Vote, &ok("one")).await;
        stream.shutdown().await.unwrap();
        assert_eq!(
            timeout(TIMEOUT, stream.read(&mut [0]))
                .await
                .unwrap()
                .unwrap(),
            0,
            "noticed"
        );
        assert_eq!(
            pair.round_trip(Rpc::Vote, &ok("two")).await.0.unwrap(),
            "two"
        );
    }

    #[tokio::test]
    async fn a_node_accepts_streams_only_if_it_upgrades_a_new_connection() {
        let pair = Pair::new().await;
        let (_, _open) = pair.round_trip(Rpc::Control, &ok("one")).await;
        for (status, is_accepted) in [("101 Switching Protocols", true), ("400 No", false)] {
            let node = async {
                let accepted = timeout(TIMEOUT, pair.listener.accept()).await;
                let (mut stream, _) = accepted.unwrap().unwrap();
                let mut request = Vec::new();
                while !request.ends_with(crate::envelope::MAGIC) {
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0);
                }
                let head = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(head.as_bytes()).await.unwrap();
                stream
            };
            let probe = pair.transport.accepts_streams(&pair.url, TIMEOUT);
            assert_eq!(tokio::join!(probe, node).0, is_accepted, "{status}");
        }
    }

    #[tokio::test]
    async fn a_node_at_the_other_localhost_is_not_taken_for_dead() {
        let listener = TcpListener::bind("[::1]:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        assert!(!refuses_connections(&Resolver::default(), &url.parse().unwrap()).await);
        assert!(
            refuses_connections(&Resolver::default(), &"http://localhost:1".parse().unwrap()).await
        );
    }

    #[tokio::test]
    async fn only_a_message_that_was_never_sent_counts_as_unreachable() {
        let pair = Pair::new().await;
        let (lost, ()) = tokio::join!(pair.call(Rpc::Vote), async { drop(pair.accept().await) });
        assert!(matches!(lost, Err(PeerError::Broken(_))), "{lost:?}");
        // Nothing listens on this port, which no program gets by chance.
        let pair = Pair {
            url: "http://127.0.0.1:1".parse().unwrap(),
            ..pair
        };
        let refused = pair.call(Rpc::Vote).await;
        assert!(
            matches!(refused, Err(PeerError::Unreachable(_))),
            "{refused:?}"
        );
    }

    #[tokio::test]
    async fn a_refusal_counts_although_the_rest_of_the_message_cannot_be_sent() {
        let pair = Pair::new().await;
        let large = Message::new(Rpc::Snapshot, vec![0; 32 << 20].into());
        let node = async {
            let (mut stream, _) = pair.listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream
                .write_all(b"HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n")
                .await
                .unwrap();
            stream
        };
        let (response, _open) = tokio::join!(pair.transport.call(&pair.url, large, TIMEOUT), node);
        assert!(
            matches!(response, Err(PeerError::Refused { status: 503, .. })),
            "{response:?}"
        );
    }

    #[tokio::test]
    async fn foreign_server_responses_are_errors_with_bounded_memory() {
        let pair = Pair::new().await;
        let chunks = "connection: close\r\ntransfer-encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n";
        let (page, _open) = pair
            .round_trip(Rpc::Control, &format!("HTTP/1.1 404 No\r\n{chunks}"))
            .await;
        assert!(
            matches!(page, Err(PeerError::Refused { status: 404, .. })),
            "{page:?}"
        );
        let large = "x".repeat(LIMITS.response_max_bytes + 1);
        for (raw, why) in [
            (format!("HTTP/1.1 200 OK\r\n\r\n{large}"), "too large"),
            (
                format!("HTTP/1.1 200 OK\r\ncontent-length: 9000000000\r\n\r\n{large}"),
                "too large",
            ),
            (format!("HTTP/1.1 200 OK\r\nserver: {large}"), "too large"),
            ("SSH-2.0\r\n".to_owned(), "invalid HTTP"),
        ] {
            let (response, _) = pair.round_trip(Rpc::Control, &raw).await;
            assert!(
                matches!(&response, Err(PeerError::Broken(reason)) if reason.contains(why)),
                "{response:?}"
            );
        }
    }
}
