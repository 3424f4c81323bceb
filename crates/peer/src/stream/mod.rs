//! Long-lived streams for the frequent messages between nodes: requests and responses in frames, on
//! an upgraded HTTP/1.1 connection (RFC 9110, section 7.8).
//!
//! A stream carries one kind of request, which the path of its opening request names. The ids, the
//! interleaving of frames and `GoAway` follow HTTP/2 (RFC 9113, sections 5 and 6.8).
//! `docs/adr/0053-streams-between-nodes.md` has the reasons.
//!
//! # Invariants
//! - A request is sent at most once, and only a request that has arrived in full is handled.
//! - A response counts only for the request with its id.
//! - No request waits behind a large one, or behind the response to a [`Sharing::Exclusive`] one.

mod client;
mod frame;
mod server;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::client::{Connection, Connector, Generation, Streams};
pub use self::server::{IncomingBody, Service, serve};

/// The value of the header `Upgrade` that opens a stream.
pub const PROTOCOL: &str = "bitacora-stream";
/// The path of the stream of forwarded writes. The other paths are those of [`crate::Rpc`].
pub const PROPOSE_PATH: &str = "/propose";

/// The connection below a stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A request on a stream.
#[derive(Debug, Clone)]
pub struct Request {
    /// What the receiver needs before it admits the body. At most 1 KiB.
    pub head: Bytes,
    pub body: Bytes,
    pub sharing: Sharing,
}

/// Whether other requests may use the stream of a request while it is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    Shared,
    /// For a request whose response may be large. On a slow link, the sockets' buffers would make
    /// others wait behind it, also after it was cancelled.
    Exclusive,
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// An HTTP status. The body of an error is a problem document.
    pub status: u16,
    pub body: Bytes,
}

impl Response {
    /// A successful response.
    pub const fn ok(body: Bytes) -> Self {
        Self { status: 200, body }
    }

    /// Whether the receiver has accepted the request.
    pub const fn is_ok(&self) -> bool {
        self.status == 200
    }
}
