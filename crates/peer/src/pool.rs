//! A pool of HTTP/1.1 connections to other nodes: one reqwest client, over TLS if this node has the
//! secret of its cluster.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_security::keyring::Keyring;
use bitacora_types::NodeUrl;
use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use reqwest::{Client, Method, Response, StatusCode};

use super::resolver::Resolver;
use super::scheme::{Scheme, SchemeSelector, connect_error, request_error};
use super::stream::{self, Connection, Connector, Generation};
use super::{BoxFuture, PeerError, Rpc, envelope};

/// The idle connections of one pool to one node get one of so many shares. Requests of clients can
/// fill two pools, that for control requests and that of the proxy, so this suffices for nine members.
const IDLE_SHARES: u64 = 16;

/// A request to another node.
#[derive(Debug, Clone)]
pub struct HttpRequest {
    pub method: Method,
    /// Starts with a slash.
    pub path_and_query: String,
    /// The headers, without `Host` and `Content-Length`.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

impl HttpRequest {
    /// The request that opens a [`stream`]. Its body is the version of the protocol.
    pub fn upgrade(path: &str) -> Self {
        let headers = [
            (CONNECTION, HeaderValue::from_static("upgrade")),
            (UPGRADE, HeaderValue::from_static(stream::PROTOCOL)),
        ];
        Self {
            method: Method::POST,
            path_and_query: path.to_owned(),
            headers: headers.into_iter().collect(),
            body: Bytes::from_static(envelope::MAGIC),
        }
    }
}

/// The response of another node.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// HTTP status.
    pub status: u16,
    /// All headers.
    pub headers: HeaderMap,
    /// The whole body.
    pub body: Bytes,
}

/// What differs between pools.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Includes the TLS handshake. A machine that is down does not refuse a connection. Without
    /// this limit, a call would wait until its deadline, and could not report that nothing was
    /// sent.
    pub(super) connect_timeout: Duration,
    /// A longer body is an error.
    pub(super) response_max_bytes: usize,
    /// The kernel closes a connection if the other machine does not acknowledge data for this long.
    #[cfg_attr(
        not(target_os = "linux"),
        expect(dead_code, reason = "only Linux has this option")
    )]
    pub(super) tcp_user_timeout: Duration,
}

/// Connections that no other pool uses.
pub(super) struct Pool {
    limits: Limits,
    schemes: SchemeSelector,
    resolver: Resolver,
    client: Mutex<Option<CachedClient>>,
}

/// A client, which is replaced when the keys or the addresses of other nodes change.
struct CachedClient {
    client: Client,
    generation: Generation,
}

impl Pool {
    pub(super) fn new(keyring: Option<&Keyring>, resolver: Resolver, limits: Limits) -> Self {
        Self {
            limits,
            schemes: SchemeSelector::new(keyring),
            resolver,
            client: Mutex::default(),
        }
    }

    /// Sends a request and reads the whole response. The caller sets the deadline.
    ///
    /// # Errors
    /// Only [`PeerError::Unreachable`] proves that the node has not received the request.
    pub(super) async fn send(
        &self,
        to: &NodeUrl,
        request: &HttpRequest,
    ) -> Result<HttpResponse, PeerError> {
        let response = self.send_head(to, request).await?;
        // Any other node would have refused this request, so its success proves that the address is
        // right. The resolver then keeps it, even if DNS returns another one.
        if response.status().is_success()
            && names_receiver(&request.path_and_query)
            && let Some(address) = response.remote_addr()
        {
            self.resolver.confirm(to.host(), address.ip());
        }
        self.read_body(response).await
    }

    /// Sends a request, and waits for the head of its response.
    async fn send_head(&self, to: &NodeUrl, request: &HttpRequest) -> Result<Response, PeerError> {
        let send = |scheme| self.send_once(to, scheme, request.clone());
        self.schemes.send_with_fallback(to, send, error_code).await
    }

    async fn send_once(
        &self,
        to: &NodeUrl,
        scheme: Scheme,
        request: HttpRequest,
    ) -> Result<Response, PeerError> {
        let HttpRequest {
            method,
            path_and_query,
            mut headers,
            body,
        } = request;
        if self.schemes.keyring.is_some() && scheme == Scheme::Http {
            // A node that speaks no TLS yet needs no token, and others could read it.
            headers.remove(AUTHORIZATION);
        }
        let client = self.client().map_err(|error| connect_error(&error))?;
        let url = if scheme == Scheme::Https {
            to.with_tls()
        } else {
            to.to_string()
        };
        let request = client
            .request(method, url + &path_and_query)
            .headers(headers)
            .body(body);
        request.send().await.map_err(|error| peer_error(&error))
    }

    async fn read_body(&self, mut response: Response) -> Result<HttpResponse, PeerError> {
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| peer_error(&error))? {
            if body.len().saturating_add(chunk.len()) > self.limits.response_max_bytes {
                return Err(PeerError::Broken("the response is too large".to_owned()));
            }
            body.extend_from_slice(&chunk);
        }
        let headers = std::mem::take(response.headers_mut());
        Ok(HttpResponse {
            status: response.status().as_u16(),
            headers,
            body: body.into(),
        })
    }

    /// The client for the current keys and addresses.
    fn client(&self) -> reqwest::Result<Client> {
        let generation = self.generation();
        let mut cached = lock(&self.client);
        if let Some(cached) = &*cached
            && cached.generation == generation
        {
            return Ok(cached.client.clone());
        }
        let client = self.build()?;
        *cached = Some(CachedClient {
            client: client.clone(),
            generation,
        });
        Ok(client)
    }

    fn build(&self) -> reqwest::Result<Client> {
        // Idle connections need their own limit: admission control counts only those in use, and
        // leaves an eighth of the files for the others.
        let idle_max = bitacora_os::process::open_files_limit() / 8 / IDLE_SHARES;
        let builder = Client::builder()
            .http1_only()
            .no_proxy()
            .dns_resolver(self.resolver.clone())
            .tcp_nodelay(true)
            // A redirect could send data to an unknown machine, and a retry could repeat a write.
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .pool_idle_timeout(crate::IDLE_TIMEOUT)
            .pool_max_idle_per_host(usize::try_from(idle_max).unwrap_or(usize::MAX))
            .connect_timeout(self.limits.connect_timeout);
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(self.limits.tcp_user_timeout);
        let Some(keyring) = &self.schemes.keyring else {
            bitacora_security::install_crypto_provider();
            // The machine may have no CA certificates, and none are needed here.
            return builder.tls_certs_only([]).build();
        };
        builder
            .tls_backend_preconfigured(keyring.current_tls().peer_client_config())
            .build()
    }
}

impl Connector for Pool {
    fn open(
        self: Arc<Self>,
        to: NodeUrl,
        path: &'static str,
    ) -> BoxFuture<Result<Connection, PeerError>> {
        Box::pin(async move {
            let response = self.send_head(&to, &HttpRequest::upgrade(path)).await?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                let refusal = self.read_body(response).await?;
                return Err(PeerError::from_problem(refusal.status, &refusal.body));
            }
            let address = response.remote_addr();
            let io = response
                .upgrade()
                .await
                .map_err(|error| peer_error(&error))?;
            let confirm_address = move || {
                if let Some(address) = address {
                    self.resolver.confirm(to.host(), address.ip());
                }
            };
            Ok(Connection {
                io: Box::new(io),
                on_accepted: Box::new(confirm_address),
            })
        })
    }

    fn generation(&self) -> Generation {
        Generation {
            keys: self.schemes.keys_version(),
            addresses: self.resolver.version(),
        }
    }
}

fn peer_error(error: &reqwest::Error) -> PeerError {
    if error.is_connect() {
        connect_error(error)
    } else {
        request_error(error)
    }
}

/// Whether a request has an envelope, so that any other node would refuse it.
fn names_receiver(path: &str) -> bool {
    Rpc::ALL
        .iter()
        .any(|rpc| *rpc != Rpc::Control && rpc.path() == path)
}

fn error_code(response: &Result<Response, PeerError>) -> Option<&str> {
    response
        .as_ref()
        .ok()?
        .headers()
        .get("bitacora-error-code")?
        .to_str()
        .ok()
}
