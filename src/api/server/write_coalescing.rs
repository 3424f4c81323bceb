//! Coalesces the pending writes of an HTTP/2 connection into one system call.
//!
//! The library flushes after each message of 256 bytes or more. With a thousand watches on a few
//! connections, these system calls took as long as all other work. What the client sends
//! passes through `h2_authority`.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bitacora_os::lock;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::h2_authority::AuthorityRewriter;
use super::timeouts::Socket;
use super::unread_input::UnreadInput;

/// With this many bytes buffered, a write waits until they are sent.
const BUFFER_MAX_BYTES: usize = 64 << 10;
/// Enough for some dozen short responses. A smaller buffer would grow several times.
const BUFFER_INITIAL_BYTES: usize = 4 << 10;

/// A connection that keeps its writes until [`CoalescingWriter::drive`] sends them. Clones share
/// it.
#[derive(Clone)]
pub(super) struct CoalescingWriter {
    buffer: Arc<Mutex<WriteBuffer>>,
}

struct WriteBuffer {
    socket: Socket,
    rewriter: AuthorityRewriter,
    unsent: BytesMut,
}

impl WriteBuffer {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.advance(sent),
            }
        }
        // An idle connection keeps no memory.
        self.unsent = BytesMut::new();
        Pin::new(&mut self.socket).poll_flush(cx)
    }
}

impl CoalescingWriter {
    pub(super) fn new(socket: Socket, input: Arc<UnreadInput>) -> Self {
        let buffer = WriteBuffer {
            socket,
            rewriter: AuthorityRewriter::new(input),
            unsent: BytesMut::new(),
        };
        Self {
            buffer: Arc::new(Mutex::new(buffer)),
        }
    }

    /// Runs the future that uses the connection, and sends its writes whenever it pauses.
    pub(super) async fn drive(
        &self,
        serve: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let mut serve = pin!(serve);
        std::future::poll_fn(|cx| {
            lock(&self.buffer).rewriter.reset_frame_budget();
            let served = serve.as_mut().poll(cx);
            match lock(&self.buffer).poll_send(cx) {
                Poll::Ready(Err(error)) if served.is_pending() => Poll::Ready(Err(error)),
                _ => served,
            }
        })
        .await
    }
}

impl AsyncRead for CoalescingWriter {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut connection = lock(&self.buffer);
        // h2 would queue the responses to a client that sends and does not read, without a limit.
        if connection.unsent.len() >= BUFFER_MAX_BYTES {
            ready!(connection.poll_send(cx))?;
        }
        let WriteBuffer {
            socket, rewriter, ..
        } = &mut *connection;
        rewriter.poll_read(socket, cx, buffer)
    }
}

impl AsyncWrite for CoalescingWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = lock(&self.buffer);
        if buffer.unsent.len() >= BUFFER_MAX_BYTES {
            ready!(buffer.poll_send(cx))?;
        }
        if buffer.unsent.capacity() == 0 {
            buffer.unsent.reserve(BUFFER_INITIAL_BYTES);
        }
        for slice in slices {
            buffer.unsent.extend_from_slice(slice);
        }
        Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = lock(&self.buffer);
        ready!(buffer.poll_send(cx))?;
        Pin::new(&mut buffer.socket).poll_shutdown(cx)
    }
}
