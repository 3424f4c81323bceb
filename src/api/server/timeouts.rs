//! Ends the connections of clients that make no progress: they do not read a response, or do not
//! finish the head of a request.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bitacora_os::socket;
use bitacora_security::accept::{self, ServerTlsStream};
use bitacora_telemetry::Metrics;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// How long a client may read nothing of its response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a backup. One request to an object store, with its retries, may take 75 seconds.
const SLOW_READER_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the node reads and drops what a client still sends after the last response: as long as
/// a body may take.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// The node stops reading earlier if nothing at all arrives for this time after the response.
const DISCARD_FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(250);
/// The same after something has arrived.
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many of these bytes the node reads at a time.
const DISCARD_BUFFER_BYTES: usize = 16 << 10;
/// The response to a client that sends a request while the node closes the client's idle
/// connection. It says that the node did not apply the request. RFC 9110 lets a server send this
/// status without a request, and its client may repeat the request.
const IDLE_CLOSE_RESPONSE: &str = "HTTP/1.1 408 Request Timeout\r\n\
    connection: close\r\n\
    bitacora-error-code: shutting_down\r\n\
    content-type: application/problem+json\r\n\
    content-length: 204\r\n\r\n\
    {\"type\":\"urn:bitacora:error:shutting_down\",\"status\":408,\"code\":\"shutting_down\",\
    \"outcome\":\"not_applied\",\"detail\":\"this connection was idle, and the node closes it; \
    send the request again, over a new one\"}\n";
/// Responses of up to this size are copied into one buffer, because the kernel sends one buffer
/// faster than two.
const COALESCE_MAX_BYTES: usize = 1024;
/// A request's head may take this many calls of [`ConnectionProgress::tick_head_timer`].
pub(super) const CHECKS_PER_TIMEOUT: u8 = 8;

/// What the client of a connection is doing; shared by its socket and the server. The time for
/// the first head begins at once.
#[derive(Default)]
pub(super) struct ConnectionProgress {
    /// The client has not read all that was sent.
    unsent: AtomicBool,
    /// The current response has [`SLOW_READER_TIMEOUT`].
    is_slow_reader: AtomicBool,
    /// The connection ends while it is idle, and the node has not notified its client.
    announce_close: AtomicBool,
    /// Calls of [`Self::tick_head_timer`] since the next request's head began, or one of the values
    /// below.
    head: AtomicU8,
}

/// No byte of the head has arrived.
const HEAD_NOT_STARTED: u8 = u8::MAX;
/// The head is complete: the request is being served.
const HEAD_COMPLETE: u8 = u8::MAX - 1;
/// The connection has many requests at a time.
const MULTIPLEXED: u8 = u8::MAX - 2;
/// The last response was sent, and no more heads are read.
const CLOSING: u8 = u8::MAX - 3;

impl ConnectionProgress {
    /// Whether the client has not read all that was sent.
    pub(super) fn has_unsent(&self) -> bool {
        self.unsent.load(Ordering::Relaxed)
    }

    /// Whether the last response was sent, and the node only drops what the client still sends.
    pub(super) fn is_closing(&self) -> bool {
        self.head.load(Ordering::Relaxed) == CLOSING
    }

    /// The idle connection ends now.
    pub(super) fn announce_close(&self) {
        self.announce_close.store(true, Ordering::Relaxed);
    }

    /// From now on, no head has a time limit: the connection may have many requests at a time.
    pub(super) fn set_multiplexed(&self) {
        self.head.store(MULTIPLEXED, Ordering::Relaxed);
    }

    /// Ends the time limit for the head, which is complete. The connection is no longer idle, so a
    /// pending announcement of its end is cancelled.
    pub(super) fn on_request_head(&self) {
        self.announce_close.store(false, Ordering::Relaxed);
        self.set_head(HEAD_COMPLETE);
    }

    /// Sets whether the response that begins has [`SLOW_READER_TIMEOUT`].
    pub(super) fn set_slow_reader(&self, is_slow: bool) {
        self.is_slow_reader.store(is_slow, Ordering::Relaxed);
    }

    /// Marks the connection as waiting for the next head. No time limit runs until its first byte.
    pub(super) fn on_response_done(&self) {
        self.set_head(HEAD_NOT_STARTED);
    }

    fn set_head(&self, to: u8) {
        if self.head.load(Ordering::Relaxed) != MULTIPLEXED {
            self.head.store(to, Ordering::Relaxed);
        }
    }

    /// Starts the time limit for the next head, if the connection was idle. In rare cases the bytes
    /// are the rest of an unread body; then the idle connection ends early.
    fn on_bytes_received(&self) {
        if self.head.load(Ordering::Relaxed) == HEAD_NOT_STARTED {
            self.head.store(0, Ordering::Relaxed);
        }
    }

    /// Counts one check against the head that is arriving, and returns whether the client takes too
    /// long with it. To be called [`CHECKS_PER_TIMEOUT`] times within the time for a head. A timer
    /// for each request would cost more than everything else here.
    pub(super) fn tick_head_timer(&self) -> bool {
        let checks = self.head.load(Ordering::Relaxed);
        if checks < CHECKS_PER_TIMEOUT {
            // The exchange fails if another thread has received the rest of the head meanwhile.
            // Then there is nothing to count.
            let one_more = checks.saturating_add(1);
            let order = Ordering::Relaxed;
            let _ = self.head.compare_exchange(checks, one_more, order, order);
        }
        checks == CHECKS_PER_TIMEOUT
    }
}

/// A connection with a timeout for writes.
pub(super) struct TimeoutStream {
    inner: TcpStream,
    /// Runs while the client reads nothing, and at the end while it sends nothing.
    timer: Option<Pin<Box<Sleep>>>,
    /// The last response was sent. After this time the socket is closed, even if the client still
    /// sends.
    close_deadline: Option<Instant>,
    progress: Arc<ConnectionProgress>,
    /// Counts the bytes.
    metrics: Arc<Metrics>,
}

impl TimeoutStream {
    pub(super) fn new(
        inner: TcpStream,
        progress: Arc<ConnectionProgress>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            inner,
            timer: None,
            close_deadline: None,
            progress,
            metrics,
        }
    }

    /// Records the result of a write that began with `first`. Fails if the client has read nothing
    /// for too long.
    fn track_write(
        &mut self,
        cx: &mut Context<'_>,
        first: &[u8],
        mut written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_pending() && self.poll_write_timeout(cx).is_ready() {
            written = Poll::Ready(self.write_or_time_out(first));
        }
        self.progress
            .unsent
            .store(written.is_pending(), Ordering::Relaxed);
        if let Poll::Ready(Ok(bytes)) = &written {
            self.metrics.api.http_sent.add(*bytes as u64);
        }
        if written.is_ready() {
            self.timer = None;
        }
        written
    }

    /// Ready when the client has read nothing for too long. The first call starts the timer.
    fn poll_write_timeout(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_slow_reader = self.progress.is_slow_reader.load(Ordering::Relaxed);
        let timeout = if is_slow_reader {
            SLOW_READER_TIMEOUT
        } else {
            WRITE_TIMEOUT
        };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(timeout)));
        timer.as_mut().poll(cx)
    }

    /// The last attempt to write. It bypasses tokio, which notices a slow reader's progress only
    /// when much of the socket's buffer is free.
    fn write_or_time_out(&self, bytes: &[u8]) -> io::Result<usize> {
        match socket::send_nonblocking(&self.inner, bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let why = "the client did not read its response in time";
                Err(io::Error::new(io::ErrorKind::TimedOut, why))
            }
            sent => sent,
        }
    }

    /// The address of this node to which the client has connected.
    pub(super) fn local_ip(&self) -> io::Result<IpAddr> {
        Ok(self.inner.local_addr()?.ip().to_canonical())
    }

    /// Moves the socket to the runtime of the caller: a socket belongs to the runtime that has
    /// created it.
    pub(super) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let socket = std::net::TcpStream::from(self.inner.as_fd().try_clone_to_owned()?);
        self.inner = TcpStream::from_std(socket)?;
        self.timer = None;
        Ok(())
    }
}

/// The connection of a client or of another node.
pub(super) enum Socket {
    Plain(TimeoutStream),
    Encrypted(Box<ServerTlsStream<TimeoutStream>>),
}

impl Socket {
    fn progress(&self) -> &ConnectionProgress {
        match self {
            Self::Plain(stream) => &stream.progress,
            Self::Encrypted(stream) => &stream.get_ref().0.progress,
        }
    }

    /// Whether the client has chosen HTTP/2 in the TLS handshake.
    pub(super) fn negotiated_http2(&self) -> bool {
        matches!(self, Self::Encrypted(stream) if accept::negotiated_http2(stream))
    }

    /// Moves the socket to the runtime of the caller.
    pub(super) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.move_to_current_runtime(),
            Self::Encrypted(stream) => stream.get_mut().0.move_to_current_runtime(),
        }
    }
}

/// Passes a call on to the connection inside.
macro_rules! delegate {
    ($self:ident, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            Socket::Plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            Socket::Encrypted($stream) => {
                let $stream = Pin::new(&mut **$stream);
                $call
            }
        }
    };
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self, stream => stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, stream => stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, stream => stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Encrypted(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, stream => stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self
            .progress()
            .announce_close
            .swap(false, Ordering::Relaxed)
        {
            // Nothing else is in the socket's buffer, so this fits. It fails only if the client is
            // gone, and then needs no notice.
            let _ = self.as_mut().poll_write(cx, IDLE_CLOSE_RESPONSE.as_bytes());
        }
        delegate!(self, stream => stream.poll_shutdown(cx))
    }
}

impl AsyncRead for TimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(cx, buffer);
        let received = buffer.filled().len().saturating_sub(before);
        if received > 0 {
            self.progress.on_bytes_received();
            self.metrics.api.http_received.add(received as u64);
        }
        read
    }
}

impl AsyncWrite for TimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.track_write(cx, bytes, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut all = [0; COALESCE_MAX_BYTES];
        let written = match coalesce(slices, &mut all) {
            Some(all) => Pin::new(&mut self.inner).poll_write(cx, all),
            None => Pin::new(&mut self.inner).poll_write_vectored(cx, slices),
        };
        let first = slices.iter().find(|slice| !slice.is_empty());
        self.track_write(cx, first.map_or(&[], |first| first), written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    /// Ends the responses, then throws away what the client still sends, such as a body that was
    /// refused. If the socket were closed meanwhile, the client would lose the last response.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.inner).poll_shutdown(cx))?;
        self.progress.set_head(CLOSING);
        let close_deadline = *self
            .close_deadline
            .get_or_insert_with(|| Instant::now() + DISCARD_TIMEOUT);
        let wait = |pause| Box::pin(sleep_until(close_deadline.min(Instant::now() + pause)));
        let mut space = [0; DISCARD_BUFFER_BYTES];
        let mut rest = ReadBuf::new(&mut space);
        if self.as_mut().poll_read(cx, &mut rest)?.is_ready() {
            if rest.filled().is_empty() || Instant::now() >= close_deadline {
                return Poll::Ready(Ok(()));
            }
            // One read in each turn, because no tenant pays for this.
            self.timer = Some(wait(DISCARD_IDLE_TIMEOUT));
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let timer = self
            .timer
            .get_or_insert_with(|| wait(DISCARD_FIRST_BYTE_TIMEOUT));
        timer.as_mut().poll(cx).map(Ok)
    }
}

/// Copies all slices into `all`, if they fit.
fn coalesce<'a>(slices: &[io::IoSlice<'_>], all: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut end = 0_usize;
    for slice in slices {
        let begin = end;
        end = begin.checked_add(slice.len())?;
        all.get_mut(begin..end)?.copy_from_slice(slice);
    }
    all.get(..end)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn head_timeout_runs_only_while_a_head_is_expected() {
        let progress = ConnectionProgress::default();
        let is_slow_after = || (0_u8..100).find(|_| progress.tick_head_timer());
        assert_eq!(
            is_slow_after(),
            Some(CHECKS_PER_TIMEOUT),
            "a new connection sends nothing"
        );
        progress.on_request_head();
        assert_eq!(is_slow_after(), None, "a response has no head timeout");
        progress.on_response_done();
        assert_eq!(
            is_slow_after(),
            None,
            "a client need not send another request"
        );
        progress.on_bytes_received();
        assert!(!progress.tick_head_timer());
        progress.on_bytes_received();
        assert_eq!(
            is_slow_after(),
            Some(CHECKS_PER_TIMEOUT - 1),
            "more bytes buy no more time"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn discarding_stops_at_the_close_deadline() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(b"rest").unwrap();
        let (socket, _) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        let socket = TcpStream::from_std(socket).unwrap();
        socket.readable().await.unwrap();
        let mut stream = TimeoutStream::new(socket, Arc::default(), Arc::new(Metrics::new()));
        let started = Instant::now();
        let left = DISCARD_IDLE_TIMEOUT / 5;
        stream.close_deadline = Some(started + left);
        stream.shutdown().await.unwrap();
        assert_eq!(started.elapsed(), left);
    }

    #[test]
    fn idle_close_response_is_well_formed() {
        let (head, body) = IDLE_CLOSE_RESPONSE.split_once("\r\n\r\n").unwrap();
        assert!(
            head.contains(&format!("content-length: {}", body.len())),
            "{}",
            body.len()
        );
        let problem: serde_json::Value = serde_json::from_str(body).unwrap();
        assert_eq!(problem["outcome"], "not_applied");
    }

    #[test]
    fn only_short_responses_are_coalesced() {
        let slices = [
            io::IoSlice::new(b"head"),
            io::IoSlice::new(b""),
            io::IoSlice::new(b"body"),
        ];
        assert_eq!(coalesce(&slices, &mut [0; 8]), Some(b"headbody".as_slice()));
        assert_eq!(coalesce(&slices, &mut [0; 7]), None);
    }
}
