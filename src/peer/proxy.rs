//! Forwards a client's request to the leader and returns the answer.
//!
//! [`Passage`] can be replaced: real nodes use HTTP ([`HttpPassage`]), a simulation uses its own
//! network.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Client, Method};

use super::faulty::Wire;
use super::scheme::{Scheme, Schemes, unanswered, unconnected};
use super::{BoxFuture, CONNECT_TIMEOUT, IDLE_TIMEOUT, PeerError, within};
use crate::faults::{Other, Way};
use crate::os::lock;
use crate::security::keyring::Keyring;
use crate::types::{LOCALHOST, NodeUrl};

/// Maximum size of an answer. A change can have two values of 1.5 MiB, and JSON needs up to six
/// bytes for each of theirs.
const ANSWER_MAX_BYTES: u64 = 32 << 20;
/// A connection is closed if the leader's machine does not acknowledge data for this long. Without
/// this limit, the client gives up, but the kernel keeps the request and delivers it when the
/// network works again. The limit does not help if the leader's process is suspended: the leader's
/// kernel accepts the request, and the leader processes it later.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);

/// The HTTP client cannot be created.
#[derive(Debug, thiserror::Error)]
#[error("cannot create the HTTP client")]
pub struct ClientError(#[from] reqwest::Error);

/// The answer of another node.
#[derive(Debug, Clone)]
pub struct HttpAnswer {
    /// HTTP status.
    pub status: u16,
    /// All headers.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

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
pub struct HttpPassage(Arc<Connections>);

struct Connections {
    schemes: Schemes,
    /// With the version of the keys for which it was made.
    client: Mutex<(u64, Client)>,
}

impl HttpPassage {
    /// Creates the connections, over TLS if there is a `keyring`.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(keyring: Option<&Keyring>) -> Result<Self, ClientError> {
        let client = Mutex::new(make(keyring)?);
        Ok(Self(Arc::new(Connections { schemes: Schemes::new(keyring), client })))
    }
}

impl Passage for HttpPassage {
    fn pass(
        &self,
        leader: &NodeUrl,
        request: Forwarded,
    ) -> BoxFuture<Result<HttpAnswer, PeerError>> {
        let (connections, leader) = (self.0.clone(), leader.clone());
        Box::pin(async move {
            let send = |scheme| connections.send(&leader, scheme, request.clone());
            connections.schemes.exchange(&leader, send, code_of).await
        })
    }
}

impl Connections {
    /// The client for the current keys.
    fn client(&self) -> Client {
        let mut known = lock(&self.client);
        if known.0 != self.schemes.version()
            && let Ok(made) = make(self.schemes.keyring.as_ref())
        {
            *known = made;
        }
        known.1.clone()
    }

    /// Sends a request once, and reads the whole answer.
    async fn send(
        &self,
        to: &NodeUrl,
        scheme: Scheme,
        Forwarded { method, path_and_query, mut headers, body }: Forwarded,
    ) -> Result<HttpAnswer, PeerError> {
        if self.schemes.keyring.is_some() && scheme == Scheme::Http {
            // A node that speaks no TLS yet needs no token, and others could read it.
            headers.remove(AUTHORIZATION);
        }
        let url = if scheme == Scheme::Https { to.with_tls() } else { to.to_string() };
        let request = self.client().request(method, url + &path_and_query);
        let failed = |error: reqwest::Error| {
            if error.is_connect() { unconnected(&error) } else { unanswered(&error) }
        };
        let mut response = request.headers(headers).body(body).send().await.map_err(failed)?;
        if response.content_length().is_some_and(|length| length > ANSWER_MAX_BYTES) {
            return Err(PeerError::Broken("the answer is too large".to_owned()));
        }
        let status = response.status().as_u16();
        let headers = std::mem::take(response.headers_mut());
        Ok(HttpAnswer { status, headers, body: response.bytes().await.map_err(failed)? })
    }
}

fn make(keyring: Option<&Keyring>) -> Result<(u64, Client), ClientError> {
    let client = Client::builder()
        .http1_only()
        .no_proxy()
        .resolve_to_addrs("localhost", &LOCALHOST)
        .tcp_nodelay(true)
        // A redirect could send a client's data to an unknown machine.
        .redirect(reqwest::redirect::Policy::none())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .connect_timeout(CONNECT_TIMEOUT);
    #[cfg(target_os = "linux")]
    let client = client.tcp_user_timeout(UNACKNOWLEDGED_MAX);
    let Some(tls) = keyring.map(Keyring::current) else {
        crate::security::install_provider();
        // The machine may have no CA certificates, and none are needed here.
        return Ok((0, client.tls_certs_only([]).build()?));
    };
    Ok((tls.version(), client.tls_backend_preconfigured(tls.to_nodes()).build()?))
}

fn code_of(answer: &Result<HttpAnswer, PeerError>) -> Option<&str> {
    answer.as_ref().ok()?.headers.get("bitacora-error-code")?.to_str().ok()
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
