//! Socket options.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// Enables TCP keepalive: the kernel closes a connection whose peer is unresponsive for two
/// minutes. Accepted connections inherit this. Without it, a client that has lost its network would
/// keep a stream open forever.
///
/// # Errors
/// The system refuses the option, for example because this is not a TCP socket.
pub fn enable_keepalive(socket: impl AsFd) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_mins(1))
        .with_interval(Duration::from_secs(15))
        .with_retries(4);
    SockRef::from(&socket).set_tcp_keepalive(&keepalive)
}

/// Limits what the kernel queues for a peer that does not read, which is 4 MiB by default and
/// counts against the cgroup. Bytes in flight are not limited. Accepted connections inherit this.
///
/// # Errors
/// The system refuses the option, for example because this is not a TCP socket.
#[cfg(target_os = "linux")]
pub fn limit_unsent_bytes(socket: impl AsFd) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_notsent_lowat(64 << 10)
}

/// Sends as many bytes as fit into the send buffer. tokio tries this only after the peer has
/// drained about a third of that buffer, which is megabytes.
///
/// # Errors
/// `WouldBlock` if the buffer of a nonblocking socket is full. Also fails if the connection is
/// broken, or no file descriptor is left.
pub fn send_nonblocking(socket: impl AsFd, bytes: &[u8]) -> io::Result<usize> {
    TcpStream::from(socket.as_fd().try_clone_to_owned()?).write(bytes)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn accepted_connections_inherit_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        enable_keepalive(&listener).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        assert!(SockRef::from(&accepted).keepalive().unwrap());
        assert_eq!(
            SockRef::from(&accepted).tcp_keepalive_time().unwrap(),
            Duration::from_mins(1)
        );
    }
}
