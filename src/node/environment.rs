//! What a node needs besides [`bitacora_os`]: the network and the driver of the log.
//!
//! A real node uses sockets and threads ([`SystemEnvironment`]). A simulation replaces them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bitacora_consensus::Consensus;
use bitacora_os::socket::enable_keepalive;
use bitacora_peer::client::HttpTransport;
use bitacora_peer::proxy::{Forwarder, HttpForwarder};
use bitacora_peer::resolver::Resolver;
use bitacora_peer::{BoxFuture, Transport};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_wal::thread;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;

use crate::api::Routes;
use crate::store::Store;

/// How many clients may wait to be accepted, if the system allows so many (`somaxconn`). The kernel
/// drops packets of further clients, and they try again only after a second.
const LISTEN_BACKLOG: u32 = 4096;

/// Receives the routes of a node, which may change. Returns a receiver that changes when a
/// connection of another node ends.
pub type ServeFn = Box<dyn FnOnce(watch::Receiver<Routes>) -> watch::Receiver<u64> + Send>;

/// Where requests come from.
pub enum Listener {
    /// Over HTTP.
    Socket(TcpListener),
    /// From a simulation, which calls the routes itself.
    Simulated(ServeFn),
}

/// The environment of one node.
pub trait Environment: Send + Sync + 'static {
    /// Creates the transport for messages to other nodes. They are sent from `thread`, over TLS if
    /// there are keys.
    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport>;

    /// Creates the client that forwards requests to the leader, over TLS if there are keys.
    /// Its streams belong to `thread`.
    fn forwarder(
        &self,
        thread: Worker,
        keyring: Option<&Keyring>,
        election_timeout: Duration,
    ) -> Arc<dyn Forwarder>;

    /// Listens on an address.
    ///
    /// # Errors
    /// The socket cannot be created or bound, for example because the address is in use.
    fn listen(&self, address: SocketAddr) -> BoxFuture<io::Result<Listener>>;

    /// Starts to write a log that was opened.
    ///
    /// # Errors
    /// The system cannot start a thread.
    fn start_log_writer(
        &self,
        opened: bitacora_wal::OpenedLog,
    ) -> io::Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>)>;

    /// The memory that the node uses, in bytes; `None` if that is not known.
    fn memory_bytes(&self) -> Option<u64>;

    /// Receives the node's consensus before it is initialized, so that a simulation can inspect it.
    fn observe_consensus(&self, _consensus: &Consensus) {}

    /// Receives the node's store before it serves requests, so that a simulation can inspect it.
    fn observe_store(&self, _store: &Store) {}

    /// Whether systemd expects notifications.
    fn is_supervised(&self) -> bool {
        false
    }
}

/// The service manager that expects notifications about the state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervisor {
    /// Nobody expects notifications.
    None,
    /// systemd, as `sd_notify(3)` describes.
    Systemd,
}

/// The environment of a real node.
pub struct SystemEnvironment {
    resolver: Resolver,
    supervisor: Supervisor,
}

impl SystemEnvironment {
    /// Creates the environment of a node that reports its state to `supervisor`.
    pub fn new(supervisor: Supervisor) -> Self {
        Self {
            resolver: Resolver::default(),
            supervisor,
        }
    }
}

impl Environment for SystemEnvironment {
    fn memory_bytes(&self) -> Option<u64> {
        bitacora_os::process::anonymous_memory_bytes()
    }

    fn is_supervised(&self) -> bool {
        self.supervisor == Supervisor::Systemd
    }

    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        Arc::new(HttpTransport::new(thread, keyring, self.resolver.clone()))
    }

    fn forwarder(
        &self,
        thread: Worker,
        keyring: Option<&Keyring>,
        election_timeout: Duration,
    ) -> Arc<dyn Forwarder> {
        Arc::new(HttpForwarder::new(
            thread,
            keyring,
            &self.resolver,
            election_timeout,
        ))
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<io::Result<Listener>> {
        Box::pin(async move { Ok(Listener::Socket(bind(address)?)) })
    }

    fn start_log_writer(
        &self,
        opened: bitacora_wal::OpenedLog,
    ) -> io::Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>)> {
        let (handle, threads) = thread::spawn(opened, thread::Limits::default())?;
        Ok((handle, Box::new(threads)))
    }
}

/// Listens on `address`. `TcpListener::bind` is not used, because its backlog is only 128.
fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_reuseaddr(true)?;
    enable_keepalive(&socket)?;
    #[cfg(target_os = "linux")]
    bitacora_os::socket::limit_unsent_bytes(&socket)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn many_clients_can_connect_before_the_first_is_accepted() {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(10)).unwrap();
        assert_eq!((0..300).map(connect).collect::<Vec<_>>().len(), 300);
    }
}
