//! The threads of a node for its connections.
//!
//! The main thread puts the writes of all clients in order, so it is the bottleneck of a leader. On
//! a machine with spare cores, other threads do the rest: some read the requests of clients, check
//! them, call the store and send the responses; one sends messages to other nodes. With one or two
//! cores, the main thread does all this, because a change of threads costs more than it gains.
//!
//! # Invariants
//! - Messages between nodes do not pass through the threads for clients: an election must not
//!   wait for clients.
//! - The main thread performs no TLS handshake for a client: each one takes about a
//!   millisecond, and after a change of leader all clients connect at once.

use std::io;
use std::sync::Arc;

use bitacora_config::Config;
use bitacora_os::process;
use bitacora_peer::Rpc;
use bitacora_security::accept::TLS_HANDSHAKE_BYTE;
use bitacora_tasks::Worker;
use tokio::net::TcpStream;

/// Cores for the main thread and for the log.
const RESERVED_CORES: u64 = 2;
/// Maximum of `http_threads`.
const CLIENT_THREADS_MAX: u64 = 64;
/// Each thread may build one large response before admission control learns its size. The largest
/// ones, for an entry that changes 250,000 keys, take tens of megabytes.
const MEMORY_PER_THREAD_BYTES: u64 = 256 << 20;

/// One thread for each spare core, as far as the memory allows.
fn default_count(cores: u64, memory_max_bytes: u64) -> u64 {
    let affordable = (memory_max_bytes / MEMORY_PER_THREAD_BYTES).clamp(1, CLIENT_THREADS_MAX);
    cores.saturating_sub(RESERVED_CORES).min(affordable)
}

/// The threads of one node. Without spare cores, there is at most the one for handshakes.
#[derive(Clone, Default)]
pub struct Threads {
    clients: Arc<[Worker]>,
    peers: Option<Worker>,
    /// For TLS handshakes.
    handshakes: Option<Worker>,
}

impl Threads {
    /// Starts the threads. `has_tls`: connections may begin with a handshake.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn start(config: &Config, has_tls: bool) -> io::Result<Self> {
        let count = match config.http_threads {
            0 => default_count(process::cores(), config.limits.memory_max_bytes),
            count => count,
        };
        let handshakes = has_tls
            .then(|| Worker::start("handshakes".to_owned()))
            .transpose()?;
        if count == 0 {
            return Ok(Self {
                handshakes,
                ..Self::default()
            });
        }
        let start = |number| Worker::start(format!("http-{number}"));
        let clients = (1..=count).map(start).collect::<io::Result<_>>()?;
        let peers = Some(Worker::start("peers".to_owned())?);
        Ok(Self {
            clients,
            peers,
            handshakes,
        })
    }

    /// The threads that serve clients.
    pub fn for_clients(&self) -> &[Worker] {
        &self.clients
    }

    /// The thread that sends messages to other nodes.
    pub fn for_peers(&self) -> Worker {
        self.peers.clone().unwrap_or_else(Worker::current)
    }

    /// The thread for handshakes.
    pub(super) fn for_handshakes(&self) -> Option<Worker> {
        self.handshakes.clone()
    }

    /// The thread for the connection of a client; `None` for the main thread.
    pub(crate) fn for_connection(&self, connection: u64) -> Option<Worker> {
        let index = connection.checked_rem(self.clients.len() as u64)?;
        self.clients.get(usize::try_from(index).ok()?).cloned()
    }
}

/// What a new connection begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preface {
    /// A TLS handshake.
    Tls,
    /// Perhaps a message of another node.
    PeerMessage,
    /// A request of a client.
    Http1,
    /// The same over HTTP/2.
    Http2,
}

/// Waits for the first bytes of a connection and leaves them in the socket.
pub(crate) async fn peek_preface(stream: &TcpStream) -> io::Result<Preface> {
    let mut head = [0; 32];
    let length = stream.peek(&mut head).await?;
    let head = head.get(..length).unwrap_or_default();
    Ok(match head.first() {
        // Thousands of unused connections may close at once, so this must be cheap.
        None => return Err(io::ErrorKind::UnexpectedEof.into()),
        Some(&TLS_HANDSHAKE_BYTE) => Preface::Tls,
        // The client sends its preface at once. No method of HTTP/1 begins like it.
        _ if head.starts_with(b"PRI") => Preface::Http2,
        _ if may_be_peer_message(head) => Preface::PeerMessage,
        _ => Preface::Http1,
    })
}

/// Whether a connection begins like a message of another node. Also true if there are too few bytes
/// to decide.
fn may_be_peer_message(head: &[u8]) -> bool {
    Rpc::ALL.iter().any(|rpc| {
        let known = b"POST ".iter().chain(rpc.path().as_bytes());
        head.iter().zip(known).all(|(found, known)| found == known)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_container_on_a_large_machine_has_few_threads() {
        let cases = [(2, 8192), (16, 64), (16, 256), (16, 1024), (16, 8192)];
        assert_eq!(
            cases.map(|(cores, mib)| default_count(cores, mib << 20)),
            [0, 1, 1, 4, 14]
        );
    }

    #[test]
    fn only_rpc_prefixes_count_as_peer_messages() {
        for head in [
            "",
            "PO",
            "POST /app",
            "POST /append HTTP/1.1",
            "POST /vote HTTP/1.1\r\n",
        ] {
            assert!(may_be_peer_message(head.as_bytes()), "{head}");
        }
        for head in [
            "PUT /v1/kv/a",
            "GET /heartbeat HTTP/1.1",
            "POST /v1/txn",
            "POST /write",
        ] {
            assert!(!may_be_peer_message(head.as_bytes()), "{head}");
        }
    }
}
