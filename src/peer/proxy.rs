//! Forwards a client's request to the leader and returns the answer.
//!
//! [`Passage`] can be replaced: real nodes use HTTP ([`HttpPassage`]), a simulation uses its own
//! network.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{ClientBuilder, Method};

use super::faulty::Wire;
pub use super::line::HttpAnswer;
use super::line::{ClientError, Line, Scheme};
use super::{BoxFuture, PeerError, within};
use crate::faults::{Other, Way};
use crate::security::keyring::Keyring;
use crate::types::NodeUrl;

/// Maximum size of an answer. A change can have two values of 1.5 MiB, and JSON needs up to six
/// bytes for each of theirs.
const ANSWER_MAX_BYTES: u64 = 32 << 20;
/// A connection is closed if the leader's machine does not acknowledge data for this long. Without
/// this limit, the client gives up, but the kernel keeps the request and delivers it when the
/// network works again. The limit does not help if the leader's process is suspended: the leader's
/// kernel accepts the request, and the leader processes it later.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);

/// A client's request that is forwarded to the leader.
#[derive(Debug, Clone)]
pub struct Forwarded {
    /// As the client sent it.
    pub method: Method,
    /// As the client sent it, but with the timeout that is left.
    pub path_and_query: String,
    /// The headers that the leader needs.
    pub headers: HeaderMap,
    /// As the client sent it.
    pub body: Bytes,
}

/// Sends a request to the leader and returns the whole answer.
pub trait Passage: Send + Sync + 'static {
    /// Sends the request and waits for the answer without a time limit.
    ///
    /// Only [`PeerError::Unreachable`] proves that the leader has not received the request.
    fn pass(
        &self,
        leader: &NodeUrl,
        request: Forwarded,
    ) -> BoxFuture<Result<HttpAnswer, PeerError>>;
}

/// Forwards over HTTP. Uses other connections than the messages between nodes.
pub struct HttpPassage(Arc<Line>);

impl HttpPassage {
    /// Creates the connections, over TLS if there is a `keyring`.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(keyring: Option<&Keyring>) -> Result<Self, ClientError> {
        #[cfg(target_os = "linux")]
        let settings = |client: ClientBuilder| client.tcp_user_timeout(UNACKNOWLEDGED_MAX);
        #[cfg(not(target_os = "linux"))]
        let settings = |client: ClientBuilder| client;
        Ok(Self(Line::new(keyring.cloned(), settings)?))
    }
}

impl Passage for HttpPassage {
    fn pass(
        &self,
        leader: &NodeUrl,
        request: Forwarded,
    ) -> BoxFuture<Result<HttpAnswer, PeerError>> {
        let (line, leader) = (self.0.clone(), leader.clone());
        Box::pin(async move {
            let Forwarded { method, path_and_query, headers, body } = request;
            let request = |client: &reqwest::Client, scheme: Scheme| {
                let url = format!("{}{path_and_query}", scheme.url(&leader));
                let mut headers = headers.clone();
                if line.has_keys() && scheme == Scheme::Http {
                    // A node that speaks no TLS yet needs no token, and others could read it.
                    headers.remove(AUTHORIZATION);
                }
                client.request(method.clone(), url).headers(headers).body(body.clone())
            };
            line.exchange(&leader, ANSWER_MAX_BYTES, request).await
        })
    }
}

/// Forwards requests to the leader, with a timeout.
#[derive(Clone)]
pub struct Proxy {
    passage: Arc<dyn Passage>,
    wire: Wire,
}

impl Proxy {
    /// Creates a proxy. `wire` adds the faults of the fault lab.
    pub fn new(passage: Arc<dyn Passage>, wire: Wire) -> Self {
        Self { passage, wire }
    }

    /// Sends the request and waits for the whole answer, at most `timeout`.
    ///
    /// # Errors
    /// Only [`PeerError::Unreachable`] proves that the leader has not received the request.
    pub async fn send(
        &self,
        leader: &NodeUrl,
        request: Forwarded,
        timeout: Duration,
    ) -> Result<HttpAnswer, PeerError> {
        let passing = self.passage.pass(leader, request);
        within(timeout, self.wire.exchange(Way::Out, Other::Url(leader), passing)).await
    }

    /// Like [`Proxy::send`], but the fault lab does not disturb the request.
    pub async fn send_past_faults(
        &self,
        node: &NodeUrl,
        request: Forwarded,
        timeout: Duration,
    ) -> Result<HttpAnswer, PeerError> {
        within(timeout, self.passage.pass(node, request)).await
    }
}
