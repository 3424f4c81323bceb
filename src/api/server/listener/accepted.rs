//! Starts an accepted connection: detects its protocol, performs its TLS handshake, and moves it to
//! the thread that serves it.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bitacora_admission::{Permit, Tenant};
use bitacora_os::lock;
use bitacora_security::accept::{self, PreferredProtocol, TlsIdentity};
use bitacora_security::client_certificate::refusal_reason;
use bitacora_tasks::OnError;
use bitacora_telemetry::GaugeGuard;
use bitacora_types::PrincipalName;
use futures_util::future::poll_immediate;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::{Connection, LINGER, Server, log_connection_error};
use crate::api::app::auth_policy::ConnectionTrust;
use crate::api::server::threads::{self, Preface};
use crate::api::server::timeouts::{Socket, TimeoutStream};

/// The version of HTTP that a connection speaks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http1,
    Http2,
}

/// A connection in the list of open ones, until this is dropped.
pub(super) struct ConnectionGuard {
    pub id: u64,
    pub connection: Arc<Connection>,
    pub server: Server,
    /// For the socket, and for the memory of its buffers.
    pub _permits: [Permit; 2],
    pub _gauge: GaugeGuard,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        lock(&self.server.open).remove(&self.id);
        if self.connection.is_peer.load(Ordering::Relaxed) {
            self.server
                .peer_disconnects
                .send_modify(|count| *count = count.wrapping_add(1));
        }
    }
}

impl ConnectionGuard {
    /// Serves the connection until it ends, on another thread if there is one for it.
    pub(super) async fn run(self, stream: TcpStream) -> io::Result<()> {
        // Small responses must not wait in the kernel. Without the option, they are only slower.
        let _ = stream.set_nodelay(true);
        let preface = self.peek_preface(&stream).await?;
        if self.server.keyring.is_some() {
            if preface == Preface::Tls {
                return self.spawn_tls(stream);
            }
            let trust = ConnectionTrust::from_plain_stream(&stream)?;
            self.connection.identify(Some(trust), None);
        }

        let mut socket = Socket::Plain(self.with_timeouts(stream));
        let protocol = if preface == Preface::Http2 {
            Protocol::Http2
        } else {
            Protocol::Http1
        };
        // Messages of other nodes stay on the main thread: an election must not wait for clients.
        let thread = if preface == Preface::PeerMessage {
            None
        } else {
            self.server.threads.for_connection(self.id)
        };
        let Some(thread) = thread else {
            return self.serve(socket, protocol).await;
        };
        let tasks = self.server.tasks.clone();
        let serve = async move {
            socket.move_to_current_runtime()?;
            self.serve(socket, protocol).await
        };
        tasks.spawn_on(
            &thread,
            "http-connection",
            OnError::Log,
            log_connection_error(serve),
        );
        Ok(())
    }

    fn with_timeouts(&self, stream: TcpStream) -> TimeoutStream {
        TimeoutStream::new(
            stream,
            self.connection.progress.clone(),
            self.server.metrics.clone(),
        )
    }

    /// What the connection begins with.
    async fn peek_preface(&self, stream: &TcpStream) -> io::Result<Preface> {
        // All branches are cancel-safe: nothing is read yet.
        tokio::select! {
            preface = threads::peek_preface(stream) => preface,
            error = self.evicted() => Err(error),
            // The header timeout also applies to a client that sends nothing.
            () = tokio::time::sleep(self.server.limits.header_timeout) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "no request arrived"))
            }
            () = self.connection.close.notified() => {
                if self.connection.is_overdue.load(Ordering::Relaxed) {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                // Notifies again, because the code that serves the connection waits for this too.
                self.connection.close.notify_one();
                // A client that has just connected may be about to send a request.
                let preface = timeout(LINGER, threads::peek_preface(stream)).await;
                // A silent connection stays on the main thread, where it is closed.
                preface.unwrap_or(Ok(Preface::PeerMessage))
            }
        }
    }

    /// Performs the handshake on another thread. The messages of other nodes, and on a small
    /// machine also the requests of clients, continue on the main thread.
    fn spawn_tls(self, stream: TcpStream) -> io::Result<()> {
        let Some(thread) = self.server.threads.for_handshakes() else {
            return Err(io::Error::other("there is no thread for handshakes"));
        };
        let tasks = self.server.tasks.clone();
        let mut stream = self.with_timeouts(stream);
        let handshake = async move {
            stream.move_to_current_runtime()?;
            let handshake = self.await_handshake(stream).await;
            let (socket, identity) =
                handshake.inspect_err(|error| self.audit_certificate(error))?;
            self.spawn_encrypted(socket, identity);
            Ok(())
        };
        tasks.spawn_on(
            &thread,
            "http-connection",
            OnError::Log,
            log_connection_error(handshake),
        );
        Ok(())
    }

    /// Starts the task that serves a connection after its handshake.
    fn spawn_encrypted(self, mut socket: Socket, identity: TlsIdentity) {
        let thread = if matches!(identity, TlsIdentity::Node(_)) {
            None
        } else {
            self.server.threads.for_connection(self.id)
        };
        self.record_identity(identity);

        let tasks = self.server.tasks.clone();
        let serve = log_connection_error(async move {
            socket.move_to_current_runtime()?;
            let protocol = if socket.negotiated_http2() {
                Protocol::Http2
            } else {
                Protocol::Http1
            };
            self.serve(socket, protocol).await
        });
        match thread {
            Some(thread) => tasks.spawn_on(&thread, "http-connection", OnError::Log, serve),
            None => tasks.spawn("http-connection", OnError::Log, serve),
        }
    }

    fn record_identity(&self, identity: TlsIdentity) {
        let connection = &self.connection;
        match identity {
            TlsIdentity::Node(key) => {
                connection.account.identify(&Tenant::Node);
                connection.identify(Some(ConnectionTrust::Node(key)), None)
            }
            TlsIdentity::Client(certificate) => {
                let name = PrincipalName::for_certificate(&certificate.common_name());
                // Cannot fail: a connection has one handshake.
                let _ = connection.certificate.set(certificate);
                connection.identify(Some(ConnectionTrust::Private), Some(name))
            }
            TlsIdentity::Unknown => connection.identify(Some(ConnectionTrust::Private), None),
        };
    }

    /// Logs an error of the connection if the other side's certificate is its cause.
    fn audit_certificate(&self, error: &io::Error) {
        if let Some(why) = refusal_reason(error) {
            let info = self.connection.info.get();
            let name = info
                .and_then(|info| info.certificate.as_ref())
                .map(PrincipalName::as_str);
            self.server
                .audit
                .log_certificate_refusal(self.connection.address, name, &why);
        }
    }

    /// Waits until the client's certificate is no longer valid. Then the connection must end,
    /// because a client presents a renewed certificate only in a new one.
    async fn certificate_invalid(&self) -> io::Error {
        let (Some(keyring), Some(certificate)) =
            (&self.server.keyring, self.connection.certificate.get())
        else {
            return std::future::pending().await;
        };
        let error = Box::pin(certificate.wait_until_invalid(keyring)).await;
        self.audit_certificate(&error);
        error
    }

    /// Performs the handshake. A timeout, an eviction or an overdue connection aborts it. Any other
    /// request to close lets it finish, and is then passed on to `serve`.
    async fn await_handshake(&self, stream: TimeoutStream) -> io::Result<(Socket, TlsIdentity)> {
        let mut handshake = pin!(self.tls_handshake(stream));
        let deadline = Instant::now() + self.server.limits.header_timeout;
        let mut must_close = false;
        let result = loop {
            // All branches are cancel-safe: `handshake` is polled again.
            tokio::select! {
                result = handshake.as_mut() => break result,
                error = self.evicted() => return Err(error),
                () = tokio::time::sleep_until(deadline) => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                () = self.connection.close.notified() => {
                    if self.connection.is_overdue.load(Ordering::Relaxed) {
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                    must_close = true;
                }
            }
        };
        if must_close {
            // The loop has consumed the notification, so it is repeated for `serve`.
            self.connection.close.notify_one();
        }
        result
    }

    async fn tls_handshake(&self, stream: TimeoutStream) -> io::Result<(Socket, TlsIdentity)> {
        let Some(keyring) = &self.server.keyring else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let local = stream.local_ip()?;
        let hello = accept::read_client_hello(stream).await?;
        let is_node = hello.claims_to_be_peer();
        // `serve_http2` serves nothing until the node has started. Until then HTTP/1 is preferred,
        // so that the kubelet's probes get a response.
        let preferred = if self.server.routes.borrow().is_member() {
            PreferredProtocol::Http2
        } else {
            PreferredProtocol::Http1
        };
        let mut finishing = pin!(hello.finish(keyring, local, preferred));
        let permit = if is_node {
            None
        } else {
            // The semaphore is never closed.
            self.server.handshakes.acquire().await.ok()
        };
        // The first poll does the CPU-heavy part: it creates the certificate and the keys. Only
        // that needs the permit. The rest waits for the client, which must not delay other
        // handshakes.
        let first_poll = poll_immediate(finishing.as_mut()).await;
        // Other handshakes progress before the next client's turn.
        tokio::task::yield_now().await;
        drop(permit);
        let (stream, identity) = match first_poll {
            Some(finished) => finished?,
            None => finishing.await?,
        };
        Ok((Socket::Encrypted(Box::new(stream)), identity))
    }

    async fn serve(&self, socket: Socket, protocol: Protocol) -> io::Result<()> {
        let server = &self.server;
        let connection = &self.connection;
        let serve = async {
            if protocol == Protocol::Http2 {
                return Box::pin(server.serve_http2(socket, connection)).await;
            }
            server.serve_http1(socket, connection).await
        };
        // All branches are cancel-safe: the connection ends.
        tokio::select! {
            biased;
            error = self.certificate_invalid() => Err(error),
            error = self.evicted() => Err(error),
            result = serve => result,
        }
    }

    async fn evicted(&self) -> io::Error {
        self.connection.account.evicted().await;
        io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "other clients need its resources",
        )
    }
}
