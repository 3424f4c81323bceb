//! The HTTP client. No other file of this package uses `reqwest`.
//!
//! If a node does not respond, the client also tries the next one ([`hedge`]). Key writes carry an
//! `Idempotency-Key`, so the cluster applies them only once. A membership change has none: it goes
//! to a node that has just responded, and is never retried once it may have been sent.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
pub use reqwest::Method;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderMap, HeaderValue};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout, timeout_at};

use crate::credentials::{Credentials, classify_tls_error, describe_tls_error, env_var};
use crate::error::{Error, RequestKind, TransportError, is_denied};
use crate::hedge;
use crate::node_url::{HTTPS, normalize_url, normalize_urls, split_url};
use crate::request::Request;
use bitacora_api_types::{
    Cluster, ClusterMember, ClusterView, ErrorCode, Heartbeat, Outcome, Problem, settles_write,
};

/// The nodes that `bitacora up` starts by default.
pub const LOCAL_NODES: &str = "127.0.0.1:5000,127.0.0.1:5001,127.0.0.1:5002";
/// The addresses that the name `localhost` resolves to, in order. 127.0.0.1 comes first, because a
/// node listens there by default. Most systems resolve it to `::1` first, where another program may
/// use the port (on macOS one uses port 5000).
const LOCALHOST: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), 0),
];
/// The timeout of [`Client::connect`].
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest timeout that nodes accept.
const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// How much longer than the node's own timeout `send_once` waits, so that the node can still report
/// the outcome.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);
/// Upper bound on the connect timeout. It can be short: without a connection, nothing was sent.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// Delay before a write is retried on all nodes.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for the heartbeat request that identifies a node.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
/// A node adds headers with this prefix to each of its responses. A response without such a header
/// comes from another program that listens at the URL.
const NODE_HEADER_PREFIX: &str = "bitacora-";
/// At these paths, the response has no such header if the node belongs to no cluster yet, or if the
/// client sends no token.
const PATHS_WITHOUT_NODE_HEADER: [&str; 3] = ["/livez", "/readyz", "/heartbeat"];
/// An error quotes this many characters of a body that is not a problem document.
const EXCERPT_CHARS: usize = 200;

/// A cluster client that fails over to the next node if one does not respond. Clones share
/// connections.
#[derive(Debug, Clone)]
pub struct Client {
    http: reqwest::Client,
    pub(crate) urls: Vec<String>,
    pub(crate) timeout: Duration,
    pub(crate) on_warning: fn(&str),
    credentials: Credentials,
    message: Option<String>,
}

/// A successful response.
#[derive(Debug, Clone)]
pub struct Response {
    /// The node that responded.
    pub url: String,
    /// The body.
    pub body: Bytes,
    headers: HeaderMap,
}

/// A response, successful or not.
#[derive(Debug, Clone)]
pub struct RawResponse {
    /// The HTTP status.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl RawResponse {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The problem document. Without one, it has only the status.
    fn problem(&self) -> Problem {
        Problem {
            status: self.status,
            ..serde_json::from_slice(&self.body).unwrap_or_default()
        }
    }

    /// The outcome of a write, if this is an error.
    fn outcome(&self) -> Outcome {
        self.problem().attempt_outcome()
    }

    /// Whether this response to a write holds for all attempts with the same `Idempotency-Key`.
    fn is_conclusive(&self) -> bool {
        (200..300).contains(&self.status) || settles_write(self.status, self.problem().outcome)
    }

    /// Whether a later attempt of the write would get this error too.
    fn is_permanent(&self) -> bool {
        is_denied(self.status) || self.problem().code == ErrorCode::IdempotencyKeyEvicted
    }
}

impl TransportError {
    fn from_reqwest(error: &reqwest::Error) -> Self {
        Self {
            // A request with an invalid header is never sent.
            sent: !error.is_connect() && !error.is_builder(),
            tls_failure: classify_tls_error(error),
            reason: match describe_tls_error(error) {
                Some(reason) => reason,
                None if error.is_timeout() => "no response in time".to_owned(),
                None => root_cause(error),
            },
        }
    }
}

impl Response {
    /// The value of a header, such as `bitacora-staleness-ms`.
    pub fn header<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.headers.get(name)?.to_str().ok()?.parse().ok()
    }

    /// Parses the body as JSON.
    ///
    /// # Errors
    /// Returns [`Error::InvalidResponse`] if the body is not the JSON of a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| Error::InvalidResponse {
            url: self.url.clone(),
            reason: error.to_string(),
        })
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The lines of the body.
    pub fn lines(&self) -> impl Iterator<Item = &[u8]> {
        self.body
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
    }
}

impl Client {
    /// A client for the nodes in the variable `BITACORA_URL`, separated by commas; without it, for
    /// those that `bitacora up` starts. A token needs that variable.
    /// [`Credentials::from_env`] supplies the credentials.
    /// Each request takes at most 10 seconds.
    ///
    /// # Errors
    /// Fails like [`Credentials::from_env`] and [`Client::with_credentials`], and if there is a token
    /// but no URL.
    pub fn connect() -> Result<Self, Error> {
        let credentials = Credentials::from_env()?;
        match env_var("BITACORA_URL") {
            Some(urls) => Self::with_credentials(urls.split(','), TIMEOUT, credentials),
            None => Self::with_credentials(default_urls(&credentials)?, TIMEOUT, credentials),
        }
    }

    /// A client for the nodes at `urls`, like `host1:5000`. Name them all. Each request takes at
    /// most `timeout`, and never more than a minute.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] if a URL is invalid, or if TLS cannot be set up.
    pub fn new(
        urls: impl IntoIterator<Item = impl ToString>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        Self::with_credentials(urls, timeout, Credentials::default())
    }

    /// Like [`Client::new`], for nodes that have a cluster secret. A client with a token or a CA
    /// uses TLS for remote hosts, even if a URL starts with `http://`.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] if a URL, the token or the CA is invalid, or if TLS cannot be set
    /// up.
    pub fn with_credentials(
        urls: impl IntoIterator<Item = impl ToString>,
        timeout: Duration,
        credentials: Credentials,
    ) -> Result<Self, Error> {
        let urls = normalize_urls(urls, &credentials)?;
        let timeout = timeout.min(TIMEOUT_MAX);
        let uses_tls = urls.iter().any(|url| url.starts_with(HTTPS));
        let http = reqwest::Client::builder()
            .http1_only()
            .no_proxy()
            .resolve_to_addrs("localhost", &LOCALHOST)
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout((timeout * 3 / 4).min(CONNECT_TIMEOUT_MAX))
            .tcp_keepalive(Duration::from_secs(5))
            .user_agent(concat!("bitacora/", env!("CARGO_PKG_VERSION")))
            .default_headers(auth_headers(&credentials)?)
            .tls_backend_preconfigured(credentials.tls_config(uses_tls)?)
            .build()
            .map_err(|error| {
                Error::NotSent(format!("HTTP client error: {}", root_cause(&error)))
            })?;
        Ok(Self {
            http,
            urls,
            timeout,
            on_warning: |_| (),
            credentials,
            message: None,
        })
    }

    /// The same client for other nodes of the cluster, with another timeout.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] if a URL is invalid.
    pub fn with_urls(
        &self,
        urls: impl IntoIterator<Item = impl ToString>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let timeout = timeout.min(TIMEOUT_MAX);
        Ok(Self {
            urls: normalize_urls(urls, &self.credentials)?,
            timeout,
            ..self.clone()
        })
    }

    /// Sets a callback that receives a human-readable warning when a watch, a log stream or a lock
    /// continues after a failure.
    #[must_use]
    pub fn with_warning_handler(self, on_warning: fn(&str)) -> Self {
        Self { on_warning, ..self }
    }

    /// The same client, whose writes have this message in their records. A message is one line of
    /// at most 255 bytes; a write with any other fails, and changes nothing.
    #[must_use]
    pub fn with_message(&self, message: impl Into<String>) -> Self {
        Self {
            message: Some(message.into()),
            ..self.clone()
        }
    }

    /// The same client with another timeout for each request.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// The URLs of the nodes.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// The credentials of this client.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The URL at which this client reaches a member. It uses TLS if this client does.
    ///
    /// # Errors
    /// Returns [`Error::NotSent`] if the member advertises an invalid URL.
    pub fn member_url(&self, member: &ClusterMember) -> Result<String, Error> {
        let uses_tls = self.urls.iter().any(|url| url.starts_with(HTTPS));
        let url = &member.url;
        let url = if uses_tls {
            url.replacen("http://", HTTPS, 1)
        } else {
            url.clone()
        };
        normalize_url(&url, &self.credentials)
    }

    /// Sends a request to a node that can serve it.
    ///
    /// # Errors
    /// - [`Error::Refused`] if the response is not a success.
    /// - [`Error::Unreachable`] if no node responds in time, and none can have applied a change.
    /// - [`Error::ConnectionLost`] if a node may have applied a change, but no response confirms
    ///   it.
    /// - [`Error::NotSent`] if the system has no random numbers for the `Idempotency-Key`.
    pub async fn send(&self, request: &Request) -> Result<Response, Error> {
        // A node without a leader describes the cluster as it last knew it.
        let is_about_cluster = request.path.starts_with("/v1/cluster");
        let is_stale = |reply: &RawResponse| {
            is_about_cluster
                && serde_json::from_slice::<Cluster>(&reply.body)
                    .is_ok_and(|cluster| cluster.view == ClusterView::Own)
        };
        self.send_with_failover(request, |reply| reply.status < 500 && !is_stale(reply))
            .await
    }

    /// Like `send`, but accepts the first response, even if that node cannot serve.
    ///
    /// # Errors
    /// Fails like [`Client::send`].
    pub async fn send_to_any(&self, request: &Request) -> Result<Response, Error> {
        self.send_with_failover(request, |_| true).await
    }

    /// Sends a request in the way that is safe for its kind: a write is retried with an
    /// `Idempotency-Key`, a `GET` is hedged until a response `is_acceptable`, and anything else is
    /// sent at most once.
    async fn send_with_failover(
        &self,
        request: &Request,
        is_acceptable: impl Fn(&RawResponse) -> bool,
    ) -> Result<Response, Error> {
        let deadline = Instant::now() + self.timeout;
        let (url, reply) = match request.kind {
            RequestKind::Write | RequestKind::KeepAlive => {
                self.send_write(request, deadline).await?
            }
            _ if request.method != Method::GET => self.send_at_most_once(request, deadline).await?,
            _ => {
                let try_node = |url| self.fetch(request, url, deadline);
                let first =
                    hedge::first_good_response(&self.urls, deadline, try_node, is_acceptable).await;
                first.map_err(|attempts| Error::Unreachable {
                    attempts,
                    kind: request.kind,
                })?
            }
        };
        if (200..300).contains(&reply.status) {
            return Ok(Response {
                url,
                body: reply.body,
                headers: reply.headers,
            });
        }
        Err(error_from_response(url, &reply, request.kind))
    }

    /// Sends a write until a node knows its outcome.
    async fn send_write(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<(String, RawResponse), Error> {
        let id = random_write_id()?;
        let kind = match request.kind {
            RequestKind::Write => RequestKind::WriteWithId(id),
            other => other,
        };
        let request = &request
            .clone()
            .header("Idempotency-Key", Some(format!("{id:032x}")));

        let in_doubt = AttemptsInDoubt::default();
        let started = Stopwatch::start();
        let try_node = async |url: String| {
            let age_ms = in_doubt.first().map(|_| started.elapsed().as_millis());
            let request = request.clone().header("Bitacora-Write-Age-Ms", age_ms);
            in_doubt.start(&url);
            let result = self.fetch(&request, url.clone(), deadline).await;
            in_doubt.finish(url, &result);
            result
        };
        loop {
            let is_final = |reply: &RawResponse| reply.is_conclusive() || is_denied(reply.status);
            let result = hedge::first_good_response(&self.urls, deadline, try_node, is_final).await;
            let is_permanent = matches!(&result, Ok((_, reply)) if reply.is_permanent());
            let is_last_round = is_permanent || Instant::now() + WRITE_RETRY_DELAY >= deadline;

            match (result, in_doubt.first()) {
                (Ok((url, reply)), _) if reply.is_conclusive() => return Ok((url, reply)),
                // No attempt can still apply the write, so this failure is its outcome.
                (result, None) => {
                    return result.map_err(|attempts| Error::Unreachable { attempts, kind });
                }
                // An attempt may still apply the write, and there will be no retry to find out.
                (Ok((url, reply)), _) if is_last_round && reply.outcome() == Outcome::Unknown => {
                    return Err(error_from_response(url, &reply, kind));
                }
                (_, Some(Attempt { url, reason })) if is_last_round => {
                    return Err(Error::ConnectionLost { url, reason, kind });
                }
                _ => {}
            }
            tokio::time::sleep(WRITE_RETRY_DELAY).await;
        }
    }

    /// Sends a change to one node. Tries the next node only if nothing was sent.
    async fn send_at_most_once(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<(String, RawResponse), Error> {
        let kind = request.kind;
        let mut urls = self.urls.clone();
        if urls.len() > 1 {
            // A node that hangs accepts a request and never responds. So a node that is ready goes
            // first.
            let ready = Request::new(Method::GET, "/readyz");
            let ready_deadline = Instant::now() + self.timeout / 2;
            let try_node = |url| self.fetch(&ready, url, deadline);
            let is_ready = |reply: &RawResponse| reply.status == 200;
            let (ready_url, _) =
                hedge::first_good_response(&urls, ready_deadline, try_node, is_ready)
                    .await
                    .map_err(|attempts| Error::Unreachable { attempts, kind })?;
            urls.sort_by_key(|url| *url != ready_url);
        }
        let mut attempts = Vec::new();
        for url in urls {
            match self.fetch(request, url.clone(), deadline).await {
                Ok(reply) => return Ok((url, reply)),
                Err(lost) if lost.sent => {
                    return Err(Error::ConnectionLost {
                        url,
                        reason: lost.reason,
                        kind,
                    });
                }
                Err(unsent) => attempts.push((url, unsent)),
            }
        }
        Err(Error::Unreachable { attempts, kind })
    }

    /// The response of one node, if it comes before `deadline`.
    async fn fetch(
        &self,
        request: &Request,
        url: String,
        deadline: Instant,
    ) -> Result<RawResponse, TransportError> {
        let left = deadline.saturating_duration_since(Instant::now());
        let response = self
            .send_http(&request.with_remaining_time(left), &url, Some(left))
            .await?;
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = response.bytes().await;
        let body = body.map_err(|error| TransportError {
            sent: true,
            ..TransportError::from_reqwest(&error)
        })?;
        Ok(RawResponse {
            status,
            headers,
            body,
        })
    }

    /// Sends a request to one node, once, and returns any response.
    ///
    /// # Errors
    /// Fails if no complete response arrives in time, or if it does not come from a node.
    pub async fn send_once(
        &self,
        url: impl Display,
        request: &Request,
    ) -> Result<RawResponse, TransportError> {
        let deadline = Instant::now() + self.timeout.saturating_add(TIMEOUT_GRACE);
        self.fetch(request, url.to_string(), deadline).await
    }

    /// Opens a response that may be long or endless. It may take any time, but after `idle_timeout`
    /// without data it counts as lost.
    ///
    /// # Errors
    /// Returns [`Error::Unreachable`] if no node begins a response in time, and [`Error::Refused`]
    /// if the response is not a success.
    pub async fn download(
        &self,
        request: &Request,
        idle_timeout: Duration,
    ) -> Result<Download, Error> {
        let deadline = Instant::now() + self.timeout;
        let request = &request.with_remaining_time(self.timeout);
        let try_node = async |url: String| {
            let started = timeout_at(deadline, self.send_http(request, &url, None)).await;
            started.map_err(|_elapsed| TransportError::no_response("no response in time"))?
        };
        let is_acceptable = |response: &reqwest::Response| response.status().as_u16() < 500;
        let first = hedge::first_good_response(&self.urls, deadline, try_node, is_acceptable).await;
        let (url, response) = first.map_err(|attempts| Error::Unreachable {
            attempts,
            kind: request.kind,
        })?;

        if response.status().is_success() {
            let length = response.content_length();
            return Ok(Download {
                url,
                length,
                response,
                idle_timeout,
                buffer: BytesMut::new(),
            });
        }

        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = match timeout(self.timeout, response.bytes()).await {
            Ok(Ok(body)) => body,
            // The status already says that the request has failed. The body only adds details.
            Ok(Err(_)) | Err(_) => Bytes::new(),
        };
        let reply = RawResponse {
            status,
            headers,
            body,
        };
        Err(error_from_response(url, &reply, request.kind))
    }

    /// The heartbeat of the node at `url`.
    ///
    /// # Errors
    /// Fails if there is no response within `timeout`, if access is denied, or if the response is
    /// not a heartbeat. If nothing listens at `url`, [`TransportError::sent`] is false.
    pub async fn heartbeat(
        &self,
        url: impl Display,
        timeout: Duration,
    ) -> Result<Heartbeat, TransportError> {
        let lost = |error: reqwest::Error| {
            let sent = !error.is_connect() || error.is_timeout();
            TransportError {
                sent,
                ..TransportError::from_reqwest(&error)
            }
        };
        let request = self.http.get(format!("{url}/heartbeat")).timeout(timeout);
        let response = request.send().await.map_err(lost)?;
        let status = response.status();
        let body = response.bytes().await.map_err(lost)?;
        if is_denied(status.as_u16()) {
            // Access is denied even if the body is not a problem document.
            let Problem { code, detail, .. } = serde_json::from_slice(&body).unwrap_or_default();
            return Err(TransportError::no_response(format!("{code}: {detail}")));
        }
        serde_json::from_slice(&body)
            .map_err(|error| TransportError::no_response(format!("not a heartbeat: {error}")))
    }

    /// The heartbeat at each URL of this client, in their order.
    pub async fn heartbeats(&self) -> Vec<Result<Heartbeat, TransportError>> {
        let requests = self
            .urls
            .iter()
            .map(|url| self.heartbeat(url, HEARTBEAT_TIMEOUT));
        join_all(requests).await
    }

    /// The cluster as its leader describes it. Without a leader: as a node last knew it.
    ///
    /// # Errors
    /// Fails like [`Client::send`] and [`Response::json`].
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.send(&Request::new(Method::GET, "/v1/cluster"))
            .await?
            .json()
    }

    /// Adds the other cluster members as failover targets, and removes the URLs of nodes of another
    /// cluster. Returns whether a node returned the member list.
    pub async fn discover_members(&mut self) -> bool {
        let Ok(mut cluster) = self.cluster().await else {
            return false;
        };
        let heartbeats = self.heartbeats().await;
        for (url, heartbeat) in std::mem::take(&mut self.urls).into_iter().zip(heartbeats) {
            let Heartbeat {
                node, cluster_id, ..
            } = heartbeat.unwrap_or_default();
            let is_member = cluster_id.as_ref() == Some(&cluster.cluster_id);
            // A node that is down, or belongs to no cluster yet, may be a member later.
            if is_member || cluster_id.is_none() {
                self.urls.push(url);
            }
            if is_member {
                // This member already has a URL that works, so its advertised URL is not added
                // below. That one may not work outside of a container.
                cluster.members.retain(|member| member.name != node);
            }
        }
        for member in cluster.members {
            if let Ok(url) = self.member_url(&member)
                && !self.urls.contains(&url)
            {
                self.urls.push(url);
            }
        }
        true
    }

    /// Sends a request once. A response that does not come from a node is an error.
    async fn send_http(
        &self,
        request: &Request,
        url: &str,
        timeout: Option<Duration>,
    ) -> Result<reqwest::Response, TransportError> {
        let url = format!("{url}{}", request.target());
        let mut builder = self.http.request(request.method.clone(), url);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value.as_bytes());
        }
        if let Some(message) = &self.message
            && request.method != Method::GET
        {
            builder = builder.header("Bitacora-Message", message.as_bytes());
        }
        if let Some(bytes) = &request.body {
            // Without this header, the node would think that an empty value was forgotten.
            builder = builder
                .header(CONTENT_LENGTH, bytes.len())
                .body(bytes.clone());
        }
        if let Some(timeout) = timeout {
            builder = builder.timeout(timeout);
        }
        let response = builder
            .send()
            .await
            .map_err(|error| TransportError::from_reqwest(&error))?;
        let is_from_node = response
            .headers()
            .keys()
            .any(|name| name.as_str().starts_with(NODE_HEADER_PREFIX));
        if is_from_node || PATHS_WITHOUT_NODE_HEADER.contains(&request.path.as_str()) {
            return Ok(response);
        }
        let status = response.status();
        let reason = format!(
            "another program seems to listen there (HTTP {})",
            status.as_u16()
        );
        // A proxy may have sent the request to a node, unless it says that the request is wrong.
        Err(TransportError {
            sent: !status.is_client_error(),
            ..TransportError::not_sent(reason)
        })
    }
}

/// An attempt to send a write, whose outcome is not known.
#[derive(Clone)]
struct Attempt {
    url: String,
    /// Why the outcome is not known.
    reason: String,
}

/// The attempts that may still apply a write.
///
/// They are tracked because a response proves nothing about other attempts, unless it comes from
/// the log.
#[derive(Default)]
struct AttemptsInDoubt(Mutex<Vec<Attempt>>);

impl AttemptsInDoubt {
    /// Records an attempt before it is sent, so that it stays in doubt if it is cancelled.
    fn start(&self, url: &str) {
        lock(&self.0).push(Attempt {
            url: url.to_owned(),
            reason: "deadline exceeded".to_owned(),
        });
    }

    /// Records the result of the latest attempt at `url`.
    fn finish(&self, url: String, result: &Result<RawResponse, TransportError>) {
        let doubt = match result {
            Ok(reply) if reply.outcome() == Outcome::Unknown => {
                Some(format!("HTTP {}", reply.status))
            }
            Err(error) if error.sent => Some(error.reason.clone()),
            Ok(_) | Err(_) => None,
        };
        let mut attempts = lock(&self.0);
        if let Some(position) = attempts.iter().rposition(|attempt| attempt.url == url) {
            attempts.swap_remove(position);
        }
        if let Some(reason) = doubt {
            attempts.push(Attempt { url, reason });
        }
    }

    fn first(&self) -> Option<Attempt> {
        lock(&self.0).first().cloned()
    }
}

/// Measures the age of a write, and errs towards the longer one: the monotonic clock may stop while
/// the machine is suspended, and the wall clock may be set back.
struct Stopwatch {
    monotonic: Instant,
    wall: SystemTime,
}

impl Stopwatch {
    #[expect(
        clippy::disallowed_methods,
        reason = "this package does not depend on `bitacora_os`"
    )]
    fn start() -> Self {
        Self {
            monotonic: Instant::now(),
            wall: SystemTime::now(),
        }
    }

    fn elapsed(&self) -> Duration {
        let by_wall = self.wall.elapsed().unwrap_or_default();
        self.monotonic.elapsed().max(by_wall)
    }
}

/// A new value for the `Idempotency-Key` of a write.
fn random_write_id() -> Result<u128, Error> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::NotSent(format!("no random numbers: {error}")))?;
    Ok(u128::from_be_bytes(bytes))
}

/// A long or endless response, read in parts.
pub struct Download {
    /// The responding node.
    pub url: String,
    /// The length of the body in bytes, if known.
    pub length: Option<u64>,
    response: reqwest::Response,
    idle_timeout: Duration,
    /// Buffered start of the next line.
    buffer: BytesMut,
}

impl Download {
    /// A header of the response, if it is text.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// The next chunk; `None` at the end.
    ///
    /// # Errors
    /// Returns [`Error::ConnectionLost`] if the response is truncated, or if no data arrives within
    /// the idle timeout.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let lost = |reason| Error::ConnectionLost {
            url: self.url.clone(),
            reason,
            kind: RequestKind::Read,
        };
        match timeout(self.idle_timeout, self.response.chunk()).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(error)) => Err(lost(root_cause(&error))),
            Err(_) => Err(lost(format!("no data for {:?}", self.idle_timeout))),
        }
    }

    /// The next complete line without its line end; `None` when the response has ended. An
    /// incomplete last line is dropped: the server sends it again when the reader resumes.
    ///
    /// # Errors
    /// Fails like [`Download::next_chunk`].
    pub async fn next_line(&mut self) -> Result<Option<Bytes>, Error> {
        let mut searched = 0;
        loop {
            if let Some(line) = take_line(&mut self.buffer, searched) {
                return Ok(Some(line));
            }
            searched = self.buffer.len();
            let Some(chunk) = self.next_chunk().await? else {
                return Ok(None);
            };
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

/// Removes the first line from `buffer`, and returns it without its line end.
///
/// The first `searched` bytes are known to have no line end. Searching them again for each chunk
/// would take quadratic time.
fn take_line(buffer: &mut BytesMut, searched: usize) -> Option<Bytes> {
    let unsearched = buffer.get(searched..)?;
    let end = searched + unsearched.iter().position(|byte| *byte == b'\n')?;
    let line = buffer.split_to(end.saturating_add(1)).freeze();
    Some(line.slice(..end))
}

/// Whether the user listed the nodes explicitly. A single URL or the default is only used to
/// discover the members.
pub fn is_explicit_node_list(urls: &[impl AsRef<str>]) -> bool {
    let authorities = urls.iter().map(|url| authority(url.as_ref()));
    urls.len() > 1 && !authorities.eq(LOCAL_NODES.split(','))
}

/// The nodes for a client that names none: those of `bitacora up`, or with a token the [`own_node`].
///
/// # Errors
/// [`Error::NotSent`] if there is a token, but no such node. Any user of this machine may listen on
/// a port that is only guessed.
pub fn default_urls(credentials: &Credentials) -> Result<Vec<String>, Error> {
    if credentials.token.is_none() {
        return Ok(LOCAL_NODES.split(',').map(str::to_owned).collect());
    }
    let reason = "there is a token, but no URL, and a token goes to no address that is only guessed. \
                  Name the nodes, as in BITACORA_URL=127.0.0.1:5000";
    let node = own_node().ok_or_else(|| Error::NotSent(reason.to_owned()))?;
    Ok(vec![node])
}

/// The node that the variable `BITACORA_LISTEN` names, as it does in the container of a node.
pub fn own_node() -> Option<String> {
    let mut address: SocketAddr = env_var("BITACORA_LISTEN")?.trim().parse().ok()?;
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    Some(address.to_string())
}

/// What follows the scheme of a URL, like `host1:5000`.
pub fn authority(url: &str) -> &str {
    split_url(url).1
}

/// The headers that all requests have.
fn auth_headers(credentials: &Credentials) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    if let Some(token) = &credentials.token {
        let token = token.trim_start_matches('\u{feff}').trim();
        if token.starts_with(['"', '\'']) {
            return Err(Error::NotSent(
                "the token has quotes; remove them".to_owned(),
            ));
        }
        let value = HeaderValue::from_str(&format!("Bearer {token}"));
        let reason = "the token contains an invalid character, a comment or a second line";
        let invalid = |_| Error::NotSent(reason.to_owned());
        let mut value = value.map_err(invalid)?;
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    Ok(headers)
}

/// Locks a mutex. No code here panics while it holds the lock.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Turns an unsuccessful response into an error, also if a proxy wrote it.
fn error_from_response(url: String, reply: &RawResponse, kind: RequestKind) -> Error {
    let is_problem = reply
        .header("content-type")
        .is_some_and(|text| text.starts_with("application/problem+json"));
    let body = String::from_utf8_lossy(&reply.body).into_owned();
    let mut problem = match serde_json::from_str::<Problem>(&body) {
        Ok(problem) if is_problem => problem,
        _ => {
            let excerpt: String = body.chars().take(EXCERPT_CHARS).collect();
            Problem {
                title: "The response is an error that does not come from bitacora".to_owned(),
                // Quoted, because the body may have control characters.
                detail: format!("{excerpt:?}"),
                ..Problem::default()
            }
        }
    };
    problem.status = reply.status;
    Error::Refused {
        url,
        problem: Box::new(problem),
        body,
        kind,
    }
}

/// The innermost cause. The outer errors only repeat "error sending request" and the URL.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::Router;
    use axum::http::StatusCode;
    use axum::response::IntoResponse;
    use axum::routing::get;
    use serde_json::Value as Json;
    use tokio::net::TcpListener;

    use super::*;

    fn url(listener: &TcpListener) -> String {
        format!("http://{}", listener.local_addr().unwrap())
    }

    /// A node that is the only member of its cluster. All its responses have the same text.
    fn single_member_node(cluster: &str) -> Router {
        let member = r#"{"name":"node1","url":"http://host1:5000"}"#;
        let text = format!(
            r#"{{"cluster_id":"{cluster}","node":"node1","view":"leader","members":[{member}]}}"#
        );
        Router::new().fallback(move || async move { ([("bitacora-node", "node1")], text) })
    }

    #[test]
    fn url_scheme_is_optional_and_invalid_url_is_refused() {
        let client = |urls: &'static str| Client::new(urls.split(','), Duration::from_secs(5));
        let both = client("host1:5000, http://host2:5000/").unwrap();
        assert_eq!(both.urls(), ["http://host1:5000", "http://host2:5000"]);
        for invalid in ["", "ftp://host1:5000", "host1:x"] {
            let error = client(invalid).err().unwrap();
            assert!(
                error.to_string().contains("is not the URL of a node"),
                "{invalid}: {error}"
            );
        }
    }

    #[test]
    fn a_token_goes_to_other_machines_only_over_tls() {
        let token = || Credentials {
            token: Some("bita_0".to_owned()),
            ca: None,
        };
        let normalize = |url: &str| normalize_url(url, &token()).unwrap();
        for local in [
            "localhost:5000",
            "http://127.0.0.1:5000",
            "http://[::1]:5000",
        ] {
            assert_eq!(normalize(local), format!("http://{}", authority(local)));
        }
        for url in ["host1:5000", "http://host1:5000", "HTTPS://host1:5000"] {
            assert_eq!(normalize(url), "https://host1:5000");
        }
        // A client with a CA also verifies local nodes.
        let ca = Credentials {
            ca: Some("-----BEGIN…".to_owned()),
            ..token()
        };
        assert_eq!(
            normalize_url("127.0.0.1:5000", &ca).unwrap(),
            "https://127.0.0.1:5000"
        );
        assert_eq!(
            normalize_url("http://host1:5000", &Credentials::default()).unwrap(),
            "http://host1:5000"
        );
    }

    #[test]
    fn tls_client_uses_tls_for_discovered_members() {
        let member = ClusterMember {
            url: "http://127.0.0.1:5001".into(),
            ..ClusterMember::default()
        };
        let member_url = |own: &str| {
            let client = Client::new(Vec::<String>::new(), TIMEOUT).unwrap();
            let client = client.with_urls([own], TIMEOUT).unwrap();
            client.member_url(&member).unwrap()
        };
        assert_eq!(member_url("http://127.0.0.1:5000"), "http://127.0.0.1:5001");
        assert_eq!(
            member_url("https://127.0.0.1:5000"),
            "https://127.0.0.1:5001"
        );
    }

    #[tokio::test]
    async fn requests_carry_token_and_denied_write_is_not_retried() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let credentials = Credentials {
            token: Some("bita_0\n".to_owned()),
            ca: None,
        };
        let urls = [url(&node), url(&node)];
        let client = Client::with_credentials(urls, Duration::from_secs(5), credentials).unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let response = move |headers: HeaderMap| async move {
            lock(&seen).push(headers.get("authorization").cloned());
            (StatusCode::FORBIDDEN, [("bitacora-node", "node1")], "{}")
        };
        let node = axum::serve(node, Router::new().fallback(response));
        let put = Request::new(Method::PUT, "/v1/kv/k");
        tokio::select! {
            put = client.send(&put) => assert!(matches!(put, Err(Error::Refused { .. }))),
            _ = async { node.await } => panic!("the node ended"),
        }
        assert_eq!(
            *lock(&requests),
            [Some(HeaderValue::from_static("Bearer bita_0"))]
        );
    }

    /// A response of the table of cases.
    fn table_response(response: &Json) -> axum::response::Response {
        let status = StatusCode::from_u16(response["status"].as_u64().unwrap().try_into().unwrap());
        let Some(body) = response.get("problem").or(response.get("receipt")) else {
            return (status.unwrap(), "<html>").into_response();
        };
        let headers = [
            ("bitacora-node", "node1"),
            ("content-type", "application/problem+json"),
        ];
        (status.unwrap(), headers, body.to_string()).into_response()
    }

    /// The outcome of a write whose attempts get these responses, and which of them named an age.
    async fn write_with_responses(responses: Vec<Json>) -> (Outcome, Vec<bool>) {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([url(&node)], TIMEOUT_MAX).unwrap();
        let have_ages = Arc::new(Mutex::new(Vec::new()));
        let seen = have_ages.clone();
        let respond = move |headers: HeaderMap| async move {
            let mut seen = lock(&seen);
            let response = table_response(&responses[seen.len()]);
            seen.push(headers.contains_key("bitacora-write-age-ms"));
            response
        };
        let node = axum::serve(node, Router::new().fallback(respond));
        let put = Request::new(Method::PUT, "/v1/kv/k");
        let result = tokio::select! {
            result = client.send(&put) => result,
            _ = async { node.await } => panic!("the node ended"),
        };
        let outcome = result.map_or_else(|error| error.outcome(), |_| Outcome::Applied);
        let have_ages = lock(&have_ages).clone();
        (outcome, have_ages)
    }

    #[tokio::test]
    async fn a_write_has_the_outcomes_of_the_shared_cases() {
        let table = include_str!("../../../tests/data/write-outcome-cases.json");
        let table: Json = serde_json::from_str(table).unwrap();
        for case in table["cases"].as_array().unwrap() {
            for (column, mut responses) in [
                ("alone", vec![]),
                ("after_doubt", vec![table["doubt"].clone()]),
            ] {
                responses.push(case["response"].clone());
                let attempts = responses.len();
                responses.push(table["end"].clone());
                let (outcome, have_ages) = write_with_responses(responses).await;
                assert_eq!(outcome.as_str(), case[column], "{column}: {case}");
                assert!(
                    !have_ages[0] && !have_ages[1..].contains(&false),
                    "{column}: {case}"
                );
                if case["ends_retries"] == true {
                    assert_eq!(have_ages.len(), attempts, "{column}: {case}");
                }
            }
        }
    }

    #[test]
    fn single_or_default_url_is_only_for_discovery() {
        let local = Client::new(LOCAL_NODES.split(','), TIMEOUT).unwrap().urls;
        assert!(
            !is_explicit_node_list(&local)
                && !is_explicit_node_list(&local[..1])
                && is_explicit_node_list(&local[..2])
        );
    }

    #[tokio::test]
    async fn foreign_server_at_default_url_is_skipped() {
        let program = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [url(&program), url(&node)];
        let client = Client::new(&urls, Duration::from_secs(5)).unwrap();
        let requests = async {
            for method in [Method::GET, Method::PUT] {
                let response = client
                    .send(&Request::new(method, "/v1/kv/k"))
                    .await
                    .unwrap();
                assert_eq!(response.url, urls[1]);
            }
        };
        // The program answers everything with 404.
        let program = axum::serve(program, Router::new());
        let node = axum::serve(node, single_member_node("mine"));
        tokio::select! {
            () = requests => {}
            _ = async { program.await } => panic!("the program ended"),
            _ = async { node.await } => panic!("the node ended"),
        }
    }

    #[tokio::test]
    async fn foreign_server_response_is_an_error() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([url(&listener)], Duration::from_secs(2)).unwrap();
        let requests = async {
            let request = |method| Request::new(method, "/v1/kv/k");
            let stream = client
                .download(&request(Method::GET), Duration::from_secs(2))
                .await;
            assert!(
                stream
                    .err()
                    .unwrap()
                    .to_string()
                    .contains("another program")
            );
            for (method, outcome) in [
                (Method::GET, Outcome::NotApplied),
                (Method::DELETE, Outcome::NotApplied),
                (Method::PUT, Outcome::Unknown),
            ] {
                let error = client.send(&request(method)).await.err().unwrap();
                assert!(error.to_string().contains("another program"), "{error}");
                assert_eq!(error.outcome(), outcome);
            }
        };
        // It answers a `DELETE` with 405.
        let page = get(|| async { "It works!" }).put(|| async { StatusCode::BAD_GATEWAY });
        let program = axum::serve(listener, Router::new().route("/v1/kv/k", page));
        tokio::select! {
            () = requests => {}
            _ = async { program.await } => panic!("the program ended"),
        }
    }

    #[tokio::test]
    async fn discovery_keeps_down_nodes_and_drops_other_clusters() {
        let mine = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let down = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [url(&mine), url(&other), url(&down)];
        let mut client = Client::new(&urls, Duration::from_secs(5)).unwrap();
        // Nothing listens on this port during the test.
        drop(down);
        let mine = axum::serve(mine, single_member_node("mine"));
        let other = axum::serve(other, single_member_node("other"));
        tokio::select! {
            are_known = client.discover_members() => assert!(are_known),
            _ = async { mine.await } => panic!("the node ended"),
            _ = async { other.await } => panic!("the other node ended"),
        }
        assert_eq!(client.urls(), [&*urls[0], &*urls[2]]);
    }

    #[test]
    fn partial_line_stays_buffered() {
        let mut buffer = BytesMut::from(&b"{\"a\":1}\n{\"b\""[..]);
        assert_eq!(
            take_line(&mut buffer, 0).as_deref(),
            Some(&b"{\"a\":1}"[..])
        );
        assert_eq!(take_line(&mut buffer, 0), None);
        buffer.extend_from_slice(b":2}\n");
        assert_eq!(
            take_line(&mut buffer, 4).as_deref(),
            Some(&b"{\"b\":2}"[..])
        );
    }

    #[test]
    fn non_problem_error_leaves_write_outcome_unknown() {
        let body = Bytes::from_static(b"<html>bad gateway</html>");
        let reply = RawResponse {
            status: 502,
            headers: HeaderMap::new(),
            body,
        };
        let error = error_from_response(
            "http://127.0.0.1:5000".to_owned(),
            &reply,
            RequestKind::Write,
        );
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert!(error.to_string().contains("bad gateway"));
    }

    #[tokio::test]
    async fn a_write_with_an_invalid_header_did_not_happen() {
        let client = Client::new(["127.0.0.1:5000"], Duration::from_secs(1)).unwrap();
        let request = Request::new(Method::PUT, "/v1/kv/k").header("Content-Type", Some("a\nb"));
        let error = client.send(&request).await.err().unwrap();
        assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    }

    #[tokio::test]
    async fn connection_refused_is_reported_per_url_as_not_applied() {
        // The port was bound and released, so nothing listens on it during the test.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let urls = [port, port].map(|port| format!("http://127.0.0.1:{port}"));
        let client = Client::new(urls, Duration::from_secs(5)).unwrap();
        let error = client
            .send(&Request::new(Method::PUT, "/v1/kv/k"))
            .await
            .err()
            .unwrap();
        assert!(matches!(&error, Error::Unreachable { attempts, .. } if attempts.len() == 2));
        assert_eq!(error.outcome(), Outcome::NotApplied);
    }
}
