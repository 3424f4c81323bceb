//! Messages between nodes: their kinds, their envelope, and the transport.
//!
//! `consensus` encodes and decodes the bodies. [`Transport`] can be replaced: real nodes use HTTP
//! ([`client`] sends, `api::peers` receives), a simulation uses its own network. In both, the
//! frequent messages travel on a [`stream`].
//!
//! # Invariants
//! - A message for another cluster or another node is refused before its body is read.
//! - Every call has a deadline.

pub mod client;
pub mod envelope;
pub mod fault_injection;
pub mod inbox;
mod pool;
pub mod proxy;
pub mod resolver;
mod scheme;
pub mod stream;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bitacora_telemetry::TraceContext;
use bitacora_types::{NodeUrl, RaftId, VALUE_MAX_BYTES};
use bytes::Bytes;

pub use self::pool::{HttpRequest, HttpResponse};

/// The largest message. Not an option: followers must accept everything that their leader has
/// accepted.
pub const MESSAGE_MAX_BYTES: u64 = 128 << 20;
/// The largest response to a message. The response to [`Rpc::Records`] may end with a value of any
/// allowed length.
pub const RESPONSE_MAX_BYTES: usize = VALUE_MAX_BYTES + (1 << 20);
/// The largest response to a forwarded request. A change can have two values of 1.5 MiB, and JSON
/// needs up to six bytes for each of theirs.
pub const FORWARDED_RESPONSE_MAX_BYTES: usize = 32 << 20;

/// How much of a peer's error is kept. Nodes that wait for each other quote each other's errors,
/// which would otherwise grow with every attempt.
const QUOTE_MAX_CHARS: usize = 1000;
/// How long an idle connection is used again: longer than any heartbeat interval, but shorter than
/// the time after which the other node closes it. No request is sent over a connection that is
/// closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A future that may move between threads.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The kinds of messages between nodes. Each has its own path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rpc {
    /// Entries for the receiver's log.
    Append,
    /// Tells the receiver that the leader is alive. Also confirms the leader before a linearizable
    /// read.
    Heartbeat,
    /// A candidate asks for a vote.
    Vote,
    /// A node asks whether it would get votes, before it starts an election.
    PreVote,
    /// A part of a snapshot.
    Snapshot,
    /// The leader asks the receiver to take over.
    TransferLeader,
    /// A follower or a learner asks the leader for a read index.
    ReadIndex,
    /// A node asks for values or changes that are damaged on its disk.
    Records,
    /// A control request (bootstrap, membership, disk space): the only message without an envelope.
    Control,
}

impl Rpc {
    /// Every kind.
    pub const ALL: [Self; 9] = [
        Self::Append,
        Self::Heartbeat,
        Self::Vote,
        Self::PreVote,
        Self::Snapshot,
        Self::TransferLeader,
        Self::ReadIndex,
        Self::Records,
        Self::Control,
    ];

    /// The path of the request.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Append => "/append",
            Self::Heartbeat => "/heartbeat",
            Self::Vote => "/vote",
            Self::PreVote => "/pre-vote",
            Self::Snapshot => "/snapshot",
            Self::TransferLeader => "/transfer-leader",
            Self::ReadIndex => "/read-index",
            Self::Records => "/records",
            Self::Control => "/control",
        }
    }

    /// The connections that carry it. A heartbeat never waits behind entries or a snapshot.
    pub const fn traffic_class(self) -> TrafficClass {
        match self {
            Self::Append | Self::Heartbeat | Self::ReadIndex => TrafficClass::Stream,
            Self::Vote | Self::PreVote | Self::TransferLeader | Self::Control => {
                TrafficClass::Control
            }
            Self::Snapshot | Self::Records => TrafficClass::Snapshot,
        }
    }
}

/// Connections for some kinds of messages, which other kinds do not use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrafficClass {
    /// A [`stream`] for each kind.
    Stream,
    /// A request for each message, which is small.
    Control,
    /// A request for each message, which may be large.
    Snapshot,
}

/// A message to or from another node.
#[derive(Debug, Clone)]
pub struct Message {
    /// Its kind.
    pub rpc: Rpc,
    /// The encoded content.
    pub body: Bytes,
    /// The trace context, if the message is traced. Only a [`stream`] carries it.
    pub trace: Option<TraceContext>,
}

impl Message {
    /// A message that is not traced.
    pub const fn new(rpc: Rpc, body: Bytes) -> Self {
        Self {
            rpc,
            body,
            trace: None,
        }
    }
}

/// Sends a message to a node and returns the response.
pub trait Transport: Send + Sync + 'static {
    /// Sends a message and waits for the response, at most `timeout`.
    ///
    /// # Errors
    /// After [`PeerError::Unreachable`] and [`PeerError::Refused`] the receiver has not acted.
    /// After other errors it may have acted.
    fn call(
        &self,
        to: &NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> BoxFuture<Result<Bytes, PeerError>>;

    /// Whether a new [`stream`] to the node at `to` opens within `timeout`. A call does not show
    /// that: a stateful firewall may drop only new connections, and a proxy only the upgrade. The
    /// default is for transports without streams.
    fn accepts_streams(&self, _to: &NodeUrl, _timeout: Duration) -> BoxFuture<bool> {
        Box::pin(std::future::ready(true))
    }

    /// Whether the machine at `to` refuses a connection within `timeout`, because no process
    /// listens there, or DNS says that there is no such machine. False in all other cases, also if
    /// the machine does not respond.
    fn refuses_connections(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool>;

    /// Keeps the addresses of these nodes up to date. Call it regularly; it does not wait.
    fn refresh_addresses(&self, _nodes: &[NodeUrl]) {}
}

/// Waits for a response, at most `timeout`.
async fn with_timeout<T>(
    timeout: Duration,
    response: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    tokio::time::timeout(timeout, response)
        .await
        .unwrap_or(Err(PeerError::Timeout(timeout)))
}

/// Handles messages from other nodes.
pub trait Handler: Send + Sync + 'static {
    /// Handles a message with a valid envelope. `from` is the sender that the envelope names. The
    /// body is without its envelope.
    ///
    /// # Errors
    /// The body is not valid, or this node cannot handle the message now.
    fn handle(&self, from: RaftId, message: Message) -> BoxFuture<Result<Bytes, Refusal>>;

    /// Called whenever more bytes of entries or of a snapshot have arrived.
    fn record_transfer_progress(&self) {}

    /// Handles an [`Rpc::Control`].
    ///
    /// # Errors
    /// The body is not valid, or this node refuses the request.
    fn handle_control(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>>;
}

/// Refuses all messages while a member is still reading its log.
pub struct NotReadyHandler;

impl NotReadyHandler {
    fn refuse() -> BoxFuture<Result<Bytes, Refusal>> {
        let refusal = Refusal::new(RefusalReason::NotReady, "this node is still starting");
        Box::pin(std::future::ready(Err(refusal)))
    }
}

impl Handler for NotReadyHandler {
    fn handle(&self, _: RaftId, _: Message) -> BoxFuture<Result<Bytes, Refusal>> {
        Self::refuse()
    }

    fn handle_control(&self, _: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
        Self::refuse()
    }
}

/// Why a message was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The kind of reason.
    pub reason: RefusalReason,
    /// An explanation for people, which the sender logs.
    pub detail: String,
}

impl Refusal {
    /// Creates a refusal with its explanation.
    pub fn new(reason: RefusalReason, detail: impl fmt::Display) -> Self {
        Self {
            reason,
            detail: detail.to_string(),
        }
    }
}

/// The kinds of refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalReason {
    /// The message is not valid, or is incomplete.
    Malformed,
    /// From or for another cluster.
    WrongCluster,
    /// For another node.
    WrongNode,
    /// This node cannot respond now.
    NotReady,
}

/// Why a call to another node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No connection. The other node has received nothing.
    #[error("cannot connect: {0}")]
    Unreachable(ConnectFailure),
    #[error("refused with {status} {code}: {detail}")]
    Refused {
        status: u16,
        code: String,
        detail: String,
    },
    #[error("no response within {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("the connection broke, or the response is not valid: {0}")]
    Broken(String),
}

impl PeerError {
    /// [`PeerError::Unreachable`], for a reason that has nothing to do with the cluster secret.
    pub fn unreachable(reason: impl Into<String>) -> Self {
        Self::Unreachable(ConnectFailure::Other(reason.into()))
    }

    /// [`PeerError::Refused`], with the problem that the body of a response describes.
    fn from_problem(status: u16, body: &[u8]) -> Self {
        let problem: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |name: &str| -> String {
            let text = problem
                .get(name)
                .and_then(serde_json::Value::as_str)
                .unwrap_or_default();
            text.chars().take(QUOTE_MAX_CHARS).collect()
        };
        let code = text("code");
        if code.is_empty() {
            return Self::from_other_server(status);
        }
        Self::Refused {
            status,
            code,
            detail: text("detail"),
        }
    }

    /// [`PeerError::Refused`], for a response without a problem document, which no node sends.
    fn from_other_server(status: u16) -> Self {
        let is_gateway_error = matches!(status, 502..=504);
        let detail = if is_gateway_error {
            "a proxy has responded that it cannot reach the node".to_owned()
        } else {
            format!(
                "another server has responded. A proxy between nodes must pass TCP through, or \
                 the upgrade {}",
                stream::PROTOCOL
            )
        };
        Self::Refused {
            status,
            code: "not_a_node".to_owned(),
            detail,
        }
    }

    /// Whether the two nodes cannot speak with each other until they have the same cluster secret.
    pub const fn is_secret_mismatch(&self) -> bool {
        matches!(
            self,
            Self::Unreachable(ConnectFailure::OtherSecret | ConnectFailure::NoTls)
        )
    }
}

/// Why there is no connection to another node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectFailure {
    /// One of the nodes does not trust the certificate of the other one.
    #[error("the two nodes have different cluster secrets; give both the same file")]
    OtherSecret,
    /// This node has a cluster secret, and the other one has none.
    #[error(
        "the other node speaks no TLS; give it the cluster secret too. A proxy between nodes must \
         pass TCP through"
    )]
    NoTls,
    /// The reason is only for people to read.
    #[error("{0}")]
    Other(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_not_blamed_for_a_node_that_is_down() {
        let message = |status| PeerError::from_problem(status, b"<html>").to_string();
        assert!(message(400).contains("must pass TCP through"));
        assert!(message(502).ends_with("it cannot reach the node"));
    }
}
