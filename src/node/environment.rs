//! What a node needs besides [`bitacora_os`]: the network and the driver of the log.
//!
//! A real node uses sockets and threads ([`SystemEnvironment`]). A simulation replaces them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bitacora_consensus::Consensus;
use bitacora_os::socket::notice_dead_clients;
use bitacora_peer::client::HttpTransport;
use bitacora_peer::proxy::{Forwarder, HttpForwarder};
use bitacora_peer::{BoxFuture, Transport};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_wal::thread;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;

use crate::api::Routes;

/// How many clients may wait to be accepted, if the system allows so many (`somaxconn`). The kernel
/// drops packets of further clients, and they try again only after a second.
const WAITING_MAX: u32 = 4096;

/// Receives the routes of a node, which may change. Returns a receiver that changes when a
/// connection of another node ends.
pub type Serve = Box<dyn FnOnce(watch::Receiver<Routes>) -> watch::Receiver<u64> + Send>;

/// Where requests come from.
pub enum Listener {
    /// Over HTTP.
    Socket(TcpListener),
    /// From a simulation, which calls the routes itself.
    Simulated(Serve),
}

/// The environment of one node.
pub trait Environment: Send + Sync + 'static {
    /// Creates the transport for messages to other nodes. They are sent from `thread`, over TLS if
    /// there are keys.
    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport>;

    /// Creates the client that forwards requests to the leader, over TLS if there are keys.
    fn passage(&self, keyring: Option<&Keyring>) -> Arc<dyn Forwarder>;

    /// Listens on an address.
    fn listen(&self, at: SocketAddr) -> BoxFuture<io::Result<Listener>>;

    /// Starts to write a log that was opened.
    ///
    /// # Errors
    /// The system cannot start a thread.
    fn drive_log(
        &self,
        opened: bitacora_wal::Opened,
    ) -> io::Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>)>;

    /// Receives the node's consensus before it starts. A simulation uses it.
    fn show(&self, _consensus: &Consensus) {}
}

/// The environment of a real node.
pub struct SystemEnvironment;

impl Environment for SystemEnvironment {
    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        Arc::new(HttpTransport::new(thread, keyring))
    }

    fn passage(&self, keyring: Option<&Keyring>) -> Arc<dyn Forwarder> {
        Arc::new(HttpForwarder::new(keyring))
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<io::Result<Listener>> {
        Box::pin(async move { Ok(Listener::Socket(bind(at)?)) })
    }

    fn drive_log(
        &self,
        opened: bitacora_wal::Opened,
    ) -> io::Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>)> {
        let (handle, threads) = thread::spawn(opened, thread::Limits::default())?;
        Ok((handle, Box::new(threads)))
    }
}

/// Like `TcpListener::bind`, which lets only 128 clients wait.
fn bind(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = if at.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    notice_dead_clients(&socket)?;
    socket.bind(at)?;
    socket.listen(WAITING_MAX)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn many_clients_can_connect_before_the_first_is_taken_in() {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let at = listener.local_addr().unwrap();
        let connect = |_| TcpStream::connect_timeout(&at, Duration::from_secs(10)).unwrap();
        assert_eq!((0..300).map(connect).collect::<Vec<_>>().len(), 300);
    }
}
