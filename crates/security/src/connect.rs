//! TCP and TLS connections to a node, for a client without an HTTP library.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The bytes of a connection, encrypted or not.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// Opens connections.
#[derive(Clone)]
pub struct Connector(TlsConnector);

impl Connector {
    /// `tls` defines which certificates are trusted.
    pub fn new(tls: ClientConfig) -> Self {
        Self(Arc::new(tls).into())
    }

    /// Connects to the node at `url`, like `https://host1:5000`.
    ///
    /// # Errors
    /// The node cannot be reached, or its certificate is not trusted.
    pub async fn connect(&self, url: &str) -> io::Result<Box<dyn ByteStream>> {
        let (scheme, authority) = url.split_once("://").unwrap_or(("http", url));
        let uses_tls = scheme == "https";
        let (host, port) = match authority.rsplit_once(':') {
            // Otherwise the last colon belongs to an IPv6 address.
            Some((host, port)) if !port.ends_with(']') => {
                (host, port.parse().map_err(io::Error::other)?)
            }
            _ => (authority, if uses_tls { 443 } else { 80 }),
        };
        let host = host.trim_matches(['[', ']']);
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        if !uses_tls {
            return Ok(Box::new(stream));
        }
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(self.0.connect(name, stream).await?))
    }
}
