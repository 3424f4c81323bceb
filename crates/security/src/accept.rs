//! The server side of the TLS handshake, for clients and for other nodes.

use std::io;
use std::net::IpAddr;

use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::client_certificate::{ClientCertificate, Verification};
use super::keyring::Keyring;
use super::secret::KeyId;
use super::tls::{ALPN_HTTP2, ALPN_PEER};

/// The first byte of each TLS connection, and of no HTTP request: the type `handshake` (RFC 8446).
pub const TLS_HANDSHAKE_BYTE: u8 = 22;

/// An encrypted connection.
pub type ServerTlsStream<S> = TlsStream<S>;

/// Whether ALPN selected HTTP/2.
pub fn negotiated_http2<S>(connection: &ServerTlsStream<S>) -> bool {
    let (_, session) = connection.get_ref();
    session.alpn_protocol() == Some(ALPN_HTTP2)
}

/// What the other side has proved in the handshake.
pub enum TlsIdentity {
    /// A client without a certificate.
    Unknown,
    /// A client with a certificate from `client_ca`.
    Client(ClientCertificate),
    /// A node that knows this key.
    Node(KeyId),
}

/// The protocol that is selected if a client offers both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreferredProtocol {
    Http1,
    Http2,
}

/// A connection whose `ClientHello` has arrived.
pub struct PendingHandshake<S>(StartHandshake<S>);

/// Reads the `ClientHello`. That is cheap, unlike the rest of the handshake.
///
/// # Errors
/// The other side does not speak TLS, or has disconnected.
pub async fn read_client_hello<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
) -> io::Result<PendingHandshake<S>> {
    LazyConfigAcceptor::new(Acceptor::default(), stream)
        .await
        .map(PendingHandshake)
}

impl<S: AsyncRead + AsyncWrite + Unpin> PendingHandshake<S> {
    /// Whether the other side claims to be a node. It must prove that in the handshake.
    pub fn claims_to_be_peer(&self) -> bool {
        let hello = self.0.client_hello();
        hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ALPN_PEER))
    }

    /// Finishes the handshake. `local` is the address to which a client has connected.
    ///
    /// # Errors
    /// The other side does not trust this node, or this node does not trust its certificate.
    pub async fn finish(
        self,
        keyring: &Keyring,
        local: IpAddr,
        preferred: PreferredProtocol,
    ) -> io::Result<(ServerTlsStream<S>, TlsIdentity)> {
        let tls = keyring.current_tls();
        let is_node = self.claims_to_be_peer();
        let now = keyring.now();
        let config = if is_node {
            tls.peer_server_config()
        } else {
            let config = tls.api_server_config(&self.0.client_hello(), local, now);
            let mut config = config.map_err(io::Error::other)?;
            if preferred == PreferredProtocol::Http1 {
                // The list is in order of preference, and has HTTP/2 before HTTP/1.1.
                config.alpn_protocols.reverse();
            }
            config.into()
        };
        let stream = self.0.into_stream(config).await.map_err(|error| {
            // Only the text of a node's error is kept. Otherwise `refusal_reason` would report it
            // as a problem with the certificate of a client.
            if is_node {
                io::Error::other(error.to_string())
            } else {
                error
            }
        })?;

        let (_, session) = stream.get_ref();
        let chain = session.peer_certificates().unwrap_or_default();
        let identity = if is_node {
            let key = chain
                .first()
                .and_then(|certificate| tls.find_signer(certificate));
            let unknown = || io::Error::other("the certificate of a node has no known key");
            TlsIdentity::Node(key.ok_or_else(unknown)?)
        } else {
            let verified = Verification {
                keys_version: tls.keys_version(),
                at: now,
            };
            let certificate = ClientCertificate::new(chain, verified);
            certificate.map_or(TlsIdentity::Unknown, TlsIdentity::Client)
        };
        Ok((stream, identity))
    }
}
