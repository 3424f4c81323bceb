//! Forwards a client's request to the leader and returns the response.
//!
//! [`Forwarder`] can be replaced: real nodes use HTTP ([`HttpForwarder`]), a simulation uses its
//! own network.

use std::sync::Arc;
use std::time::Duration;

use bitacora_faults::{MessageDirection, PeerRef};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_types::NodeUrl;
use bytes::Bytes;

use super::fault_injection::LinkFaults;
use super::pool::{Limits, Pool};
use super::resolver::Resolver;
use super::stream::{self, PROPOSE_PATH, Sharing, Streams};
use super::{
    BoxFuture, FORWARDED_RESPONSE_MAX_BYTES, HttpRequest, HttpResponse, PeerError, with_timeout,
};

const LIMITS: Limits = Limits {
    connect_timeout: Duration::from_millis(500),
    response_max_bytes: FORWARDED_RESPONSE_MAX_BYTES,
    // Without this limit, the client gives up, but the kernel keeps the request and delivers it
    // when the network works again. The limit does not help if the leader's process is suspended:
    // the leader's kernel accepts the request, and the leader processes it later.
    tcp_user_timeout: Duration::from_secs(5),
};

/// Sends a request to the leader and returns the whole response.
pub trait Forwarder: Send + Sync + 'static {
    /// Sends the request and waits for the response without a time limit.
    ///
    /// # Errors
    /// Only [`PeerError::Unreachable`] proves that the leader has not received the request.
    fn forward(
        &self,
        leader: &NodeUrl,
        request: HttpRequest,
    ) -> BoxFuture<Result<HttpResponse, PeerError>>;

    /// The streams for forwarded writes.
    fn streams(&self) -> &Streams;
}

/// Forwards over HTTP. Uses other connections than the messages between nodes.
pub struct HttpForwarder {
    requests: Arc<Pool>,
    streams: Streams,
}

impl HttpForwarder {
    /// The streams belong to `thread`. Uses TLS if there is a `keyring`. A connection may take
    /// `election_timeout`, which operators raise on slow networks.
    pub fn new(
        thread: Worker,
        keyring: Option<&Keyring>,
        resolver: &Resolver,
        election_timeout: Duration,
    ) -> Self {
        let limits = Limits {
            connect_timeout: election_timeout.max(LIMITS.connect_timeout),
            ..LIMITS
        };
        let pool = || Arc::new(Pool::new(keyring, resolver.clone(), limits));
        Self {
            requests: pool(),
            streams: Streams::new(pool(), thread, limits.response_max_bytes),
        }
    }
}

impl Forwarder for HttpForwarder {
    fn forward(
        &self,
        leader: &NodeUrl,
        request: HttpRequest,
    ) -> BoxFuture<Result<HttpResponse, PeerError>> {
        let pool = self.requests.clone();
        let leader = leader.clone();
        Box::pin(async move { pool.send(&leader, &request).await })
    }

    fn streams(&self) -> &Streams {
        &self.streams
    }
}

/// Forwards requests to the leader, with a timeout.
#[derive(Clone)]
pub struct Proxy {
    forwarder: Arc<dyn Forwarder>,
    link_faults: LinkFaults,
}

impl Proxy {
    /// Creates a proxy that is subject to the given injected faults.
    pub fn new(forwarder: Arc<dyn Forwarder>, link_faults: LinkFaults) -> Self {
        Self {
            forwarder,
            link_faults,
        }
    }

    /// Sends the request and waits for the whole response, at most `timeout`.
    ///
    /// # Errors
    /// Only [`PeerError::Unreachable`] proves that the leader has not received the request.
    pub async fn send(
        &self,
        leader: &NodeUrl,
        request: HttpRequest,
        timeout: Duration,
    ) -> Result<HttpResponse, PeerError> {
        let forwarding = self.forwarder.forward(leader, request);
        self.exchange(leader, forwarding, timeout).await
    }

    /// Sends a batch of writes on a stream, and waits for the response, at most `timeout`.
    ///
    /// # Errors
    /// Only [`PeerError::Unreachable`] proves that the leader has not received the batch.
    pub async fn propose(
        &self,
        leader: &NodeUrl,
        batch: stream::Request,
        timeout: Duration,
    ) -> Result<stream::Response, PeerError> {
        let call = self.forwarder.streams().call(leader, PROPOSE_PATH, batch);
        match self.exchange(leader, call, timeout).await {
            // It has refused the stream.
            Err(error @ PeerError::Refused { .. }) => {
                Err(PeerError::unreachable(error.to_string()))
            }
            result => result,
        }
    }

    async fn exchange<T>(
        &self,
        leader: &NodeUrl,
        call: impl Future<Output = Result<T, PeerError>>,
        timeout: Duration,
    ) -> Result<T, PeerError> {
        let leader = PeerRef::Url(leader);
        let exchange = self
            .link_faults
            .exchange_with_faults(MessageDirection::Out, leader, call);
        with_timeout(timeout, exchange).await
    }

    /// Sends a request without a head on a stream for writes. It changes nothing, and is padded to
    /// `bytes`, which must fit into one frame.
    ///
    /// # Errors
    /// There was no response at all.
    pub async fn probe(
        &self,
        node: &NodeUrl,
        bytes: usize,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let probe = stream::Request {
            head: Bytes::new(),
            body: vec![0; bytes].into(),
            sharing: Sharing::Exclusive,
        };
        self.propose(node, probe, timeout).await.map(drop)
    }

    /// Like [`Proxy::send`], but bypasses fault injection.
    ///
    /// # Errors
    /// Those of [`Proxy::send`].
    pub async fn send_bypassing_faults(
        &self,
        node: &NodeUrl,
        request: HttpRequest,
        timeout: Duration,
    ) -> Result<HttpResponse, PeerError> {
        with_timeout(timeout, self.forwarder.forward(node, request)).await
    }
}
