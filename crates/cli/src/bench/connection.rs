//! One HTTP/1.1 connection. The bench uses no pool, because each client must have exactly one.

use std::io;

use bitacora_security::connect::ByteStream;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

/// More than the largest value, and than the receipt of any transaction.
const RESPONSE_MAX_BYTES: usize = 32 << 20;

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The connection failed or was closed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The response is not one that this client can read.
    #[error("the response cannot be read: {0}")]
    Protocol(&'static str),
}

impl From<hyper::Error> for ConnectionError {
    fn from(error: hyper::Error) -> Self {
        if error.is_parse() {
            Self::Protocol("it is not HTTP")
        } else {
            io::Error::other(error).into()
        }
    }
}

/// A complete response.
#[derive(Debug)]
pub struct BufferedResponse {
    /// The HTTP status.
    pub status: u16,
    pub body: Bytes,
}

/// A connection to one node. Dropping it closes the socket.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _driver: JoinSet<hyper::Result<()>>,
}

impl Connection {
    /// Starts HTTP on a connected socket.
    ///
    /// # Errors
    /// Fails if hyper cannot set up the connection.
    pub async fn new(stream: Box<dyn ByteStream>) -> io::Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        Ok(Self {
            sender,
            _driver: JoinSet::from_iter([connection]),
        })
    }

    /// Waits until a request can be sent. False if the server has closed the connection.
    pub async fn wait_until_ready(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// Returns [`ConnectionError::Protocol`] if the response is not HTTP, and
    /// [`ConnectionError::Io`] if the connection fails or the body is too large.
    pub async fn round_trip(
        &mut self,
        request: Request<Vec<u8>>,
    ) -> Result<BufferedResponse, ConnectionError> {
        let response = self.sender.send_request(request.map(Full::from)).await?;
        let status = response.status().as_u16();
        let body = Limited::new(response.into_body(), RESPONSE_MAX_BYTES)
            .collect()
            .await;
        Ok(BufferedResponse {
            status,
            body: body.map_err(io::Error::other)?.to_bytes(),
        })
    }
}
