//! The HTTP client. No other file of this package uses `reqwest`.
//!
//! If a node does not respond, the client also tries the next one ([`race`]). Key writes carry an
//! `Idempotency-Key`, so the cluster applies them only once. A membership change has none: it goes
//! to a node that has just responded, and is never retried once it may have been sent.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
pub use reqwest::Method;
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, HeaderMap, HeaderValue};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout, timeout_at};

use crate::access::{Access, tls_failure, variable};
use crate::answers::{Cluster, Heartbeat, ListedMember, Outcome, Problem};
use crate::error::{Asked, Error, NoReply, is_decided, is_denied, outcome_of};
use crate::race;
use crate::request::Request;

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
/// How much longer than the node's own timeout `exchange` waits, so that the node can still report
/// the outcome.
const GRACE: Duration = Duration::from_secs(1);
/// Upper bound on the connect timeout. It can be short: without a connection, nothing was sent.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Delay before a write is retried on all nodes.
const WRITE_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Timeout for the heartbeat request that identifies a node.
const NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// A node adds headers with this prefix to each of its responses. A response without such a header
/// comes from another program that listens at the URL.
const OURS: &str = "bitacora-";
/// The URL prefix of a node with TLS.
const HTTPS: &str = "https://";
/// At these paths, the response has no such header if the node belongs to no cluster yet, or if the
/// client sends no token.
const BEFORE_CLUSTER: [&str; 3] = ["/livez", "/readyz", "/heartbeat"];

/// A cluster client that fails over to the next node if one does not respond. Clones share
/// connections.
#[derive(Debug, Clone)]
pub struct Client {
    http: reqwest::Client,
    pub(crate) urls: Vec<String>,
    pub(crate) timeout: Duration,
    pub(crate) notes: fn(&str),
    access: Access,
}

/// A successful response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The node that responded.
    pub url: String,
    /// The body.
    pub body: Bytes,
    /// How old the data may be, in milliseconds, if the node reports it.
    pub staleness_ms: Option<u64>,
}

/// A response, successful or not.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Reply {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The outcome of a write, if this is an error.
    fn outcome(&self) -> Outcome {
        let problem = serde_json::from_slice::<Problem>(&self.body).unwrap_or_default();
        outcome_of(&Problem { status: self.status, ..problem })
    }
}

impl NoReply {
    fn of(error: &reqwest::Error) -> Self {
        let why = if error.is_timeout() {
            "no response in time".to_owned()
        } else {
            tls_failure(error).unwrap_or_else(|| root(error))
        };
        // A request with an invalid header is never sent.
        Self { sent: !error.is_connect() && !error.is_builder(), why }
    }
}

impl Answer {
    /// Parses the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body)
            .map_err(|error| Error::BadAnswer { url: self.url.clone(), why: error.to_string() })
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The lines of the body.
    pub fn lines(&self) -> impl Iterator<Item = &[u8]> {
        self.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
    }
}

impl Client {
    /// A client for the nodes in the variable `BITACORA_URL`, separated by commas; without it, for
    /// those that `bitacora up` starts. [`Access::from_environment`] supplies the credentials.
    /// Each request takes at most 10 seconds.
    pub fn connect() -> Result<Self, Error> {
        let urls = variable("BITACORA_URL");
        let urls = urls.as_deref().unwrap_or(LOCAL_NODES).split(',');
        Self::with_access(urls, TIMEOUT, Access::from_environment()?)
    }

    /// A client for the nodes at `urls`, like `host1:5000`. Name them all. Each request takes at
    /// most `timeout`, and never more than a minute.
    pub fn new(
        urls: impl IntoIterator<Item = impl ToString>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        Self::with_access(urls, timeout, Access::default())
    }

    /// Like [`Client::new`], for nodes that have a cluster secret. A client with a token or a CA
    /// uses TLS for remote hosts, even if a URL starts with `http://`.
    pub fn with_access(
        urls: impl IntoIterator<Item = impl ToString>,
        timeout: Duration,
        access: Access,
    ) -> Result<Self, Error> {
        let urls = complete_all(urls, &access)?;
        let timeout = timeout.min(TIMEOUT_MAX);
        let speaks_tls = urls.iter().any(|url| url.starts_with(HTTPS));
        let http = reqwest::Client::builder()
            .no_proxy()
            .resolve_to_addrs("localhost", &LOCALHOST)
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout((timeout * 3 / 4).min(CONNECT_MAX))
            .tcp_keepalive(Duration::from_secs(5))
            .user_agent(concat!("bitacora/", env!("CARGO_PKG_VERSION")))
            .default_headers(shown(&access)?)
            .tls_backend_preconfigured(access.tls(speaks_tls)?)
            .build()
            .map_err(|error| Error::NotSent(format!("HTTP client error: {}", root(&error))))?;
        Ok(Self { http, urls, timeout, notes: |_| (), access })
    }

    /// The same client for other nodes of the cluster, with another timeout.
    pub fn at(
        &self,
        urls: impl IntoIterator<Item = impl ToString>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let timeout = timeout.min(TIMEOUT_MAX);
        Ok(Self { urls: complete_all(urls, &self.access)?, timeout, ..self.clone() })
    }

    /// Sets a callback that receives a human-readable warning when a watch, a log stream or a lock
    /// continues after a failure.
    #[must_use]
    pub fn with_notes(self, notes: fn(&str)) -> Self {
        Self { notes, ..self }
    }

    /// The same client with another timeout for each request.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// The URLs of the nodes.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// The credentials of this client.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// The URL at which this client reaches a member. Advertised URLs always start with `http://`.
    pub fn url_of(&self, member: &ListedMember) -> Result<String, Error> {
        let speaks_tls = self.urls.iter().any(|url| url.starts_with(HTTPS));
        let url = &member.url;
        let url = if speaks_tls { url.replacen("http://", HTTPS, 1) } else { url.clone() };
        complete(&url, &self.access)
    }

    /// Sends a request to a node that can serve it. A response that is not a success is an error.
    pub async fn send(&self, request: &Request) -> Result<Answer, Error> {
        // A node without a leader describes the cluster as it last knew it.
        let is_about_cluster = request.path.starts_with("/v1/cluster");
        let is_old = |reply: &Reply| {
            is_about_cluster
                && serde_json::from_slice::<Cluster>(&reply.body).is_ok_and(|it| it.view == "own")
        };
        self.send_to(request, |reply| reply.status < 500 && !is_old(reply)).await
    }

    /// Like `send`, but accepts the first response, even if that node cannot serve.
    pub async fn probe(&self, request: &Request) -> Result<Answer, Error> {
        self.send_to(request, |_| true).await
    }

    async fn send_to(
        &self,
        request: &Request,
        serves: impl Fn(&Reply) -> bool,
    ) -> Result<Answer, Error> {
        let until = Instant::now() + self.timeout;
        let (url, reply) = match request.asked {
            Asked::Write | Asked::KeepAlive => self.send_write(request, until).await?,
            _ if request.method != Method::GET => self.change(request, until).await?,
            _ => {
                let ask = |url| self.reply(request, url, until);
                let first = race::first(&self.urls, until, ask, serves).await;
                first.map_err(|tries| Error::Unreachable { tries, asked: request.asked })?
            }
        };
        if (200..300).contains(&reply.status) {
            let staleness_ms = reply.header("bitacora-staleness-ms");
            let staleness_ms = staleness_ms.and_then(|ms| ms.parse().ok());
            return Ok(Answer { url, body: reply.body, staleness_ms });
        }
        Err(refused(url, &reply, request.asked))
    }

    /// Sends a write until a node knows its outcome.
    async fn send_write(
        &self,
        request: &Request,
        until: Instant,
    ) -> Result<(String, Reply), Error> {
        let mut id = [0_u8; 16];
        getrandom::fill(&mut id)
            .map_err(|error| Error::NotSent(format!("no random numbers: {error}")))?;
        let id = u128::from_be_bytes(id);
        let asked = match request.asked {
            Asked::Write => Asked::WriteWithId(id),
            other => other,
        };
        let request = &request.clone().header("Idempotency-Key", Some(format!("{id:032x}")));
        // One URL and reason for each attempt that may still apply the write. A response proves
        // nothing about other attempts, unless it comes from the log.
        let open = Mutex::new(Vec::new());
        let ask = async |url: String| {
            lock(&open).push((url.clone(), "deadline exceeded".to_owned()));
            let reply = self.reply(request, url.clone(), until).await;
            let doubt = match &reply {
                Ok(reply) if reply.outcome() == Outcome::Unknown => {
                    Some(format!("HTTP {}", reply.status))
                }
                Err(lost) if lost.sent => Some(lost.why.clone()),
                Ok(_) | Err(_) => None,
            };
            let mut open = lock(&open);
            if let Some(place) = open.iter().rposition(|(other, _)| *other == url) {
                open.swap_remove(place);
            }
            open.extend(doubt.map(|why| (url, why)));
            reply
        };
        loop {
            let settles =
                |reply: &Reply| is_decided(reply.status) || reply.outcome() == Outcome::Applied;
            let ends = |reply: &Reply| settles(reply) || is_denied(reply.status);
            let first = race::first(&self.urls, until, ask, ends).await;
            let is_last = first.as_ref().is_ok_and(|(_, reply)| is_denied(reply.status))
                || Instant::now() + WRITE_AGAIN_AFTER >= until;
            let may_do_it = lock(&open).first().cloned();
            match (first, may_do_it) {
                (Ok(first), _) if settles(&first.1) => return Ok(first),
                (first, None) => {
                    return first.map_err(|tries| Error::Unreachable { tries, asked });
                }
                (Ok((url, reply)), _) if is_last && reply.outcome() == Outcome::Unknown => {
                    return Err(refused(url, &reply, asked));
                }
                (_, Some((url, why))) if is_last => return Err(Error::Lost { url, why, asked }),
                _ => {}
            }
            tokio::time::sleep(WRITE_AGAIN_AFTER).await;
        }
    }

    /// Sends a change to one node. Tries the next node only if nothing was sent.
    async fn change(&self, request: &Request, until: Instant) -> Result<(String, Reply), Error> {
        let asked = request.asked;
        let mut urls = self.urls.clone();
        if urls.len() > 1 {
            // A node that hangs accepts a request and never responds. So a node that is ready goes
            // first.
            let ready = Request::new(Method::GET, "/readyz");
            let ready_until = Instant::now() + self.timeout / 2;
            let ask = |url| self.reply(&ready, url, until);
            let first = race::first(&urls, ready_until, ask, |reply| reply.status == 200).await;
            let (ready, _) = first.map_err(|tries| Error::Unreachable { tries, asked })?;
            urls.sort_by_key(|url| *url != ready);
        }
        let mut tries = Vec::new();
        for url in urls {
            match self.reply(request, url.clone(), until).await {
                Ok(reply) => return Ok((url, reply)),
                Err(lost) if lost.sent => return Err(Error::Lost { url, why: lost.why, asked }),
                Err(unsent) => tries.push((url, unsent)),
            }
        }
        Err(Error::Unreachable { tries, asked })
    }

    /// The response of one node, if it comes before `until`.
    async fn reply(
        &self,
        request: &Request,
        url: String,
        until: Instant,
    ) -> Result<Reply, NoReply> {
        let left = until.saturating_duration_since(Instant::now());
        let response = self.attempt(&request.within(left), &url, Some(left)).await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = response.bytes().await;
        let body = body.map_err(|error| NoReply { sent: true, ..NoReply::of(&error) })?;
        Ok(Reply { status, headers, body })
    }

    /// Sends a request to one node, once, and returns any response.
    pub async fn exchange(&self, url: impl Display, request: &Request) -> Result<Reply, NoReply> {
        let until = Instant::now() + self.timeout.saturating_add(GRACE);
        self.reply(request, url.to_string(), until).await
    }

    /// Opens a response that may be long or endless. It may take any time, but after `patience`
    /// without data it counts as lost.
    pub async fn download(&self, request: &Request, patience: Duration) -> Result<Download, Error> {
        let until = Instant::now() + self.timeout;
        let request = &request.within(self.timeout);
        let ask = async |url: String| {
            let begun = timeout_at(until, self.attempt(request, &url, None)).await;
            let late = |_| NoReply { sent: true, why: "no response in time".to_owned() };
            begun.map_err(late)?
        };
        let serves = |response: &reqwest::Response| response.status().as_u16() < 500;
        let first = race::first(&self.urls, until, ask, serves).await;
        let unreachable = |tries| Error::Unreachable { tries, asked: request.asked };
        let (url, response) = first.map_err(unreachable)?;
        if response.status().is_success() {
            let length = response.content_length();
            return Ok(Download { url, length, response, patience, rest: BytesMut::new() });
        }
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = timeout(self.timeout, response.bytes()).await;
        let body = body.ok().and_then(Result::ok).unwrap_or_default();
        Err(refused(url, &Reply { status, headers, body }, request.asked))
    }

    /// The heartbeat of the node at `url`, or why there is none. If nothing listens there, the
    /// request was not sent.
    pub async fn heartbeat(
        &self,
        url: impl Display,
        timeout: Duration,
    ) -> Result<Heartbeat, NoReply> {
        let lost = |error: reqwest::Error| {
            let sent = !error.is_connect() || error.is_timeout();
            NoReply { sent, ..NoReply::of(&error) }
        };
        let request = self.http.get(format!("{url}/heartbeat")).timeout(timeout);
        let response = request.send().await.map_err(lost)?;
        let status = response.status();
        let body = response.bytes().await.map_err(lost)?;
        if is_denied(status.as_u16()) {
            let Problem { code, detail, .. } = serde_json::from_slice(&body).unwrap_or_default();
            return Err(NoReply { sent: true, why: format!("{code}: {detail}") });
        }
        serde_json::from_slice(&body)
            .map_err(|error| NoReply { sent: true, why: format!("not a heartbeat: {error}") })
    }

    /// The heartbeat at each URL of this client, in their order.
    pub async fn heartbeats(&self) -> Vec<Result<Heartbeat, NoReply>> {
        join_all(self.urls.iter().map(|url| self.heartbeat(url, NAME_TIMEOUT))).await
    }

    /// The cluster as its leader describes it. Without a leader: as a node last knew it.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.send(&Request::new(Method::GET, "/v1/cluster")).await?.json()
    }

    /// Adds the other cluster members as failover targets, and removes the URLs of nodes of another
    /// cluster. Returns whether a node returned the member list.
    pub(crate) async fn add_members(&mut self) -> bool {
        let Ok(mut cluster) = self.cluster().await else { return false };
        let heartbeats = self.heartbeats().await;
        for (url, heartbeat) in std::mem::take(&mut self.urls).into_iter().zip(heartbeats) {
            let Heartbeat { node, cluster_id, .. } = heartbeat.unwrap_or_default();
            let is_member = cluster_id == cluster.cluster_id;
            // A node that is down, or belongs to no cluster yet, may be a member later.
            if is_member || cluster_id.is_none() {
                self.urls.push(url);
            }
            if is_member {
                // Outside of a container, the URL that the member advertises may not work.
                cluster.members.retain(|member| member.name != node);
            }
        }
        for member in cluster.members {
            if let Ok(url) = self.url_of(&member)
                && !self.urls.contains(&url)
            {
                self.urls.push(url);
            }
        }
        true
    }

    /// Sends a request once. A response that does not come from a node is an error.
    async fn attempt(
        &self,
        request: &Request,
        url: &str,
        timeout: Option<Duration>,
    ) -> Result<reqwest::Response, NoReply> {
        let url = format!("{url}{}", request.target());
        let mut builder = self.http.request(request.method.clone(), url);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        if let Some(bytes) = &request.body {
            // Without this header, the node would think that an empty value was forgotten.
            builder = builder.header(CONTENT_LENGTH, bytes.len()).body(bytes.clone());
        }
        if let Some(timeout) = timeout {
            builder = builder.timeout(timeout);
        }
        let response = builder.send().await.map_err(|error| NoReply::of(&error))?;
        let is_from_node = response.headers().keys().any(|name| name.as_str().starts_with(OURS));
        if is_from_node || BEFORE_CLUSTER.contains(&request.path.as_str()) {
            return Ok(response);
        }
        let status = response.status();
        let why = format!("another program seems to listen there (HTTP {})", status.as_u16());
        // A proxy may have sent the request to a node, unless it says that the request is wrong.
        Err(NoReply { sent: !status.is_client_error(), why })
    }
}

/// A long or endless response, read in parts.
pub struct Download {
    /// The responding node.
    pub url: String,
    /// The length of the body in bytes, if known.
    pub length: Option<u64>,
    response: reqwest::Response,
    patience: Duration,
    /// Buffered start of the next line.
    rest: BytesMut,
}

impl Download {
    /// The next chunk; `None` at the end. A truncated response is an error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let lost = |why| Error::Lost { url: self.url.clone(), why, asked: Asked::Read };
        match timeout(self.patience, self.response.chunk()).await {
            Ok(Ok(chunk)) => Ok(chunk),
            Ok(Err(error)) => Err(lost(root(&error))),
            Err(_) => Err(lost(format!("no data for {:?}", self.patience))),
        }
    }

    /// The next complete line without its line end; `None` when the response has ended. An
    /// incomplete last line is dropped: the server sends it again when the reader resumes.
    pub async fn next_line(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(line) = take_line(&mut self.rest) {
                return Ok(Some(line));
            }
            let Some(chunk) = self.next().await? else { return Ok(None) };
            self.rest.extend_from_slice(&chunk);
        }
    }
}

fn take_line(buffer: &mut BytesMut) -> Option<Bytes> {
    let end = buffer.iter().position(|byte| *byte == b'\n')?;
    let line = buffer.split_to(end.saturating_add(1)).freeze();
    Some(line.slice(..end))
}

/// Whether the user listed the nodes explicitly. A single URL or the default is only used to
/// discover the members.
pub fn are_chosen(urls: &[impl AsRef<str>]) -> bool {
    urls.len() > 1 && !LOCAL_NODES.split(',').eq(urls.iter().map(|url| authority(url.as_ref())))
}

/// What follows the scheme of a URL, like `host1:5000`.
pub fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, authority)| authority)
}

fn complete_all(
    urls: impl IntoIterator<Item = impl ToString>,
    access: &Access,
) -> Result<Vec<String>, Error> {
    urls.into_iter().map(|url| complete(&url.to_string(), access)).collect()
}

/// Normalizes a node URL, whose scheme is optional. For remote hosts, `http://` becomes `https://`
/// to protect the token in transit.
fn complete(url: &str, access: &Access) -> Result<String, Error> {
    let url = url.trim().trim_end_matches('/');
    let wrong = || {
        let why = format!("{url:?} is not the URL of a node, like http://127.0.0.1:5000");
        Error::NotSent(why)
    };
    let (scheme, authority) = url.split_once("://").unwrap_or(("", url));
    let parsed = Url::parse(&format!("http://{authority}")).map_err(|_| wrong())?;
    let is_local = is_loopback(parsed.host_str().unwrap_or_default());
    let speaks_tls = match scheme.to_ascii_lowercase().as_str() {
        "https" => true,
        "http" => !is_local && !access.is_empty(),
        "" => access.ca.is_some() || (!is_local && access.token.is_some()),
        _ => return Err(wrong()),
    };
    Ok(format!("{}{authority}", if speaks_tls { HTTPS } else { "http://" }))
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// The headers that all requests have.
fn shown(access: &Access) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    if let Some(token) = &access.token {
        let value = HeaderValue::from_str(&format!("Bearer {}", token.trim()));
        let wrong = |_| Error::NotSent("the token contains an invalid character".to_owned());
        let mut value = value.map_err(wrong)?;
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
fn refused(url: String, reply: &Reply, asked: Asked) -> Error {
    let is_problem = reply
        .header("content-type")
        .is_some_and(|text| text.starts_with("application/problem+json"));
    let body = String::from_utf8_lossy(&reply.body).into_owned();
    let parsed = serde_json::from_str::<Problem>(&body).ok().filter(|_| is_problem);
    let beginning = || body.chars().take(200).collect::<String>();
    let mut problem = parsed.unwrap_or_else(|| Problem {
        title: "The response is an error that does not come from bitacora".to_owned(),
        // Quoted, because the body may have control characters.
        detail: format!("{:?}", beginning()),
        code: "no_problem_document".to_owned(),
        ..Problem::default()
    });
    problem.status = reply.status;
    Error::Refused { url, problem: Box::new(problem), body, asked }
}

/// The innermost cause. The outer errors only repeat "error sending request" and the URL.
fn root(error: &dyn std::error::Error) -> String {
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
    use axum::routing::get;
    use tokio::net::TcpListener;

    use super::*;

    fn url(listener: &TcpListener) -> String {
        format!("http://{}", listener.local_addr().unwrap())
    }

    /// A node that is the only member of its cluster. All its responses have the same text.
    fn only_member(cluster: &str) -> Router {
        let member = r#"{"name":"node1","url":"http://host1:5000"}"#;
        let text = format!(
            r#"{{"cluster_id":"{cluster}","node":"node1","view":"leader","members":[{member}]}}"#
        );
        Router::new().fallback(move || async move { ([("bitacora-node", "node1")], text) })
    }

    #[test]
    fn a_url_may_leave_out_its_scheme_and_a_wrong_one_is_refused_at_once() {
        let client = |urls: &'static str| Client::new(urls.split(','), Duration::from_secs(5));
        let both = client("host1:5000, http://host2:5000/").unwrap();
        assert_eq!(both.urls(), ["http://host1:5000", "http://host2:5000"]);
        for wrong in ["", "ftp://host1:5000", "host1:x"] {
            let error = client(wrong).err().unwrap();
            assert!(error.to_string().contains("is not the URL of a node"), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_token_goes_to_other_machines_only_over_tls() {
        let token = || Access { token: Some("bita_0".to_owned()), ca: None };
        let completed = |url: &str| complete(url, &token()).unwrap();
        for local in ["localhost:5000", "http://127.0.0.1:5000", "http://[::1]:5000"] {
            assert_eq!(completed(local), format!("http://{}", authority(local)));
        }
        for url in ["host1:5000", "http://host1:5000", "HTTPS://host1:5000"] {
            assert_eq!(completed(url), "https://host1:5000");
        }
        // A client with a CA also verifies local nodes.
        let ca = Access { ca: Some("-----BEGIN…".to_owned()), ..token() };
        assert_eq!(complete("127.0.0.1:5000", &ca).unwrap(), "https://127.0.0.1:5000");
        assert_eq!(complete("http://host1:5000", &Access::default()).unwrap(), "http://host1:5000");
    }

    #[test]
    fn a_client_that_speaks_tls_also_does_so_with_the_members_that_a_node_names() {
        let member =
            ListedMember { url: "http://127.0.0.1:5001".into(), ..ListedMember::default() };
        let url_of = |own: &str| {
            let client = Client::new(Vec::<String>::new(), TIMEOUT).unwrap();
            let client = client.at([own], TIMEOUT).unwrap();
            client.url_of(&member).unwrap()
        };
        assert_eq!(url_of("http://127.0.0.1:5000"), "http://127.0.0.1:5001");
        assert_eq!(url_of("https://127.0.0.1:5000"), "https://127.0.0.1:5001");
    }

    #[tokio::test]
    async fn each_request_shows_the_token_and_a_denied_write_is_not_sent_again() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let access = Access { token: Some("bita_0\n".to_owned()), ca: None };
        let urls = [url(&node), url(&node)];
        let client = Client::with_access(urls, Duration::from_secs(5), access).unwrap();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let seen = asked.clone();
        let answer = move |headers: HeaderMap| async move {
            lock(&seen).push(headers.get("authorization").cloned());
            (StatusCode::FORBIDDEN, [("bitacora-node", "node1")], "{}")
        };
        let node = axum::serve(node, Router::new().fallback(answer));
        let put = Request::new(Method::PUT, "/v1/kv/k");
        tokio::select! {
            put = client.send(&put) => assert!(matches!(put, Err(Error::Refused { .. }))),
            _ = async { node.await } => panic!("the node ended"),
        }
        assert_eq!(*lock(&asked), [Some(HeaderValue::from_static("Bearer bita_0"))]);
    }

    #[test]
    fn one_url_or_the_default_only_serves_to_find_the_members() {
        let local = Client::new(LOCAL_NODES.split(','), TIMEOUT).unwrap().urls;
        assert!(!are_chosen(&local) && !are_chosen(&local[..1]) && are_chosen(&local[..2]));
    }

    #[tokio::test]
    async fn another_program_at_a_default_url_does_not_answer_for_the_nodes() {
        let program = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [url(&program), url(&node)];
        let client = Client::new(&urls, Duration::from_secs(5)).unwrap();
        let asked = async {
            for method in [Method::GET, Method::PUT] {
                let answer = client.send(&Request::new(method, "/v1/kv/k")).await.unwrap();
                assert_eq!(answer.url, urls[1]);
            }
        };
        // The program answers everything with 404.
        let program = axum::serve(program, Router::new());
        let node = axum::serve(node, only_member("mine"));
        tokio::select! {
            () = asked => {}
            _ = async { program.await } => panic!("the program ended"),
            _ = async { node.await } => panic!("the node ended"),
        }
    }

    #[tokio::test]
    async fn the_page_of_another_program_is_no_value() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([url(&listener)], Duration::from_secs(2)).unwrap();
        let asked = async {
            let request = |method| Request::new(method, "/v1/kv/k");
            let stream = client.download(&request(Method::GET), Duration::from_secs(2)).await;
            assert!(stream.err().unwrap().to_string().contains("another program"));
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
            () = asked => {}
            _ = async { program.await } => panic!("the program ended"),
        }
    }

    #[tokio::test]
    async fn a_node_that_is_down_may_take_over_later_but_no_node_of_another_cluster() {
        let mine = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let down = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = [url(&mine), url(&other), url(&down)];
        let mut client = Client::new(&urls, Duration::from_secs(5)).unwrap();
        // Nothing listens on this port during the test.
        drop(down);
        let (mine, other) =
            (axum::serve(mine, only_member("mine")), axum::serve(other, only_member("other")));
        tokio::select! {
            are_known = client.add_members() => assert!(are_known),
            _ = async { mine.await } => panic!("the node ended"),
            _ = async { other.await } => panic!("the other node ended"),
        }
        assert_eq!(client.urls(), [&*urls[0], &*urls[2]]);
    }

    #[test]
    fn lines_are_taken_whole_and_a_cut_one_waits() {
        let mut buffer = BytesMut::from(&b"{\"a\":1}\n{\"b\""[..]);
        assert_eq!(take_line(&mut buffer).as_deref(), Some(&b"{\"a\":1}"[..]));
        assert_eq!(take_line(&mut buffer), None);
        buffer.extend_from_slice(b":2}\n");
        assert_eq!(take_line(&mut buffer).as_deref(), Some(&b"{\"b\":2}"[..]));
    }

    #[test]
    fn an_error_that_is_no_problem_document_leaves_a_write_unknown() {
        let body = Bytes::from_static(b"<html>bad gateway</html>");
        let reply = Reply { status: 502, headers: HeaderMap::new(), body };
        let error = refused("http://127.0.0.1:5000".to_owned(), &reply, Asked::Write);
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
    async fn nobody_listening_is_told_for_each_url_and_nothing_was_sent() {
        // The port was bound and released, so nothing listens on it during the test.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let urls = [port, port].map(|port| format!("http://127.0.0.1:{port}"));
        let client = Client::new(urls, Duration::from_secs(5)).unwrap();
        let error = client.send(&Request::new(Method::PUT, "/v1/kv/k")).await.err().unwrap();
        assert!(matches!(&error, Error::Unreachable { tries, .. } if tries.len() == 2));
        assert_eq!(error.outcome(), Outcome::NotApplied);
    }
}
