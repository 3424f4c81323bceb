//! HTTP/2 connections, which clients of gRPC need. Each request is a task of its own.

use std::cell::Cell;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, Request, Response, header};
use bitacora_admission::Account;
use bitacora_tasks::{OnError, Tasks, Worker};
use bytes::Bytes;
use futures_util::future::{TryFutureExt, poll_immediate};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::{sleep, timeout};

use super::listener::{Connection, HEAD_MAX_BYTES, LINGER, Server};
use super::routes::Routes;
use super::timeouts::{CHECKS_PER_TIMEOUT, Socket};
use super::unread_body;
use super::unread_input::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES, UnreadInput};
use super::write_coalescing::CoalescingWriter;
use crate::api::etcd::grpc;

/// How often to ping an idle client. It may have lost power.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a client may leave one response unread. A paused client has as long to answer a ping.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// A response is sent in chunks of this size. The connection keeps a chunk that it cannot send yet.
const CHUNK_BYTES: usize = 64 << 10;
/// How many requests may be canceled before the connection has accepted them. After a short pause
/// of the node, many waiting calls may be canceled already.
const PENDING_RESETS_MAX: usize = 2048;

thread_local! {
    /// What the client has read of the response that [`send_with_timeout`] is polling.
    /// [`ChunkedBody`] updates it. hyper calls the body, so no argument can pass between the two.
    static SEND_PROGRESS: Cell<SendProgress> = Cell::default();
}

impl Server {
    /// Serves a connection until it ends.
    pub(super) async fn serve_http2(
        &self,
        socket: Socket,
        state: &Arc<Connection>,
    ) -> io::Result<()> {
        // A gRPC client uses every node that completes the handshake, and does not repeat a refused
        // write. So the node completes the handshake only after it has started, as etcd does.
        let mut routes = self.routes.clone();
        // Both branches are cancel-safe.
        tokio::select! {
            biased;
            _ = routes.wait_for(Routes::is_member) => {}
            () = state.close.notified() => return Ok(()),
        }

        let account = &state.account;
        let input = Arc::new(UnreadInput::default());
        let socket = CoalescingWriter::new(socket, input.clone());
        let streams = self.serve_streams(socket.clone(), state, &input);
        let mut serve = pin!(socket.drive(streams.map_err(io::Error::other)));
        let mut scheduled = None;
        let mut buffers = account.empty_permit();
        std::future::poll_fn(|cx| {
            // The tenant of the connection may change with each request.
            let turn = scheduled.get_or_insert_with(|| account.scheduled());
            let served = ready!(turn.poll(cx, |cx| Poll::Ready(serve.as_mut().poll(cx))));
            scheduled = None;
            // h2 never frees the memory of its queues, so the permit only grows.
            let peak = input.buffered_bytes(state.in_flight.load(Ordering::Relaxed));
            buffers
                .resize(peak.max(buffers.bytes()))
                .map_err(io::Error::other)?;
            served
        })
        .await
    }

    fn http2_builder(&self, state: &Connection) -> http2::Builder<LocalExecutor> {
        let executor = LocalExecutor {
            tasks: self.tasks.clone(),
            account: state.account.clone(),
        };
        let mut builder = http2::Builder::new(executor);
        builder
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(STALL_TIMEOUT)
            // Only memory limits the streams. A call that had to wait for a stream could be the
            // unlock that all others wait for.
            .max_concurrent_streams(None)
            .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(u32::try_from(HEAD_MAX_BYTES).unwrap_or(u32::MAX));
        builder
    }

    /// Serves the requests of a connection, and shuts it down gracefully when it must close.
    async fn serve_streams(
        &self,
        socket: CoalescingWriter,
        state: &Arc<Connection>,
        input: &Arc<UnreadInput>,
    ) -> hyper::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            let input = input.clone();
            let count = move |frame: Frame<Bytes>| {
                input.consume(frame.data_ref().map_or(0, Bytes::len));
                frame
            };
            self.serve_http2_request(state, request.map(|body| Body::new(body.map_frame(count))))
        });
        let connection = self
            .http2_builder(state)
            .serve_connection(TokioIo::new(socket), service);
        let mut connection = pin!(connection);
        // Both branches are cancel-safe: the connection is polled again.
        tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            () = state.close.notified() => {}
        }

        // The client sends its next requests over another connection.
        connection.as_mut().graceful_shutdown();
        if state.is_overdue.load(Ordering::Relaxed) && state.is_idle() {
            // Does not wait for a client that is too slow. One poll gives hyper the chance to send
            // `GOAWAY`, and then the connection is dropped.
            return poll_immediate(connection).await.unwrap_or(Ok(()));
        }
        loop {
            match timeout(LINGER, connection.as_mut()).await {
                Ok(result) => return result,
                // A client that has lost power never confirms the end of the connection.
                Err(_) if state.is_idle() && state.idle_for(self.now_ms()) >= LINGER => {
                    return Ok(());
                }
                Err(_) => {}
            }
        }
    }

    /// Serves a request, or refuses its stream. A refusal holds no response, and a client may
    /// repeat any request after it (RFC 9113, section 8.7).
    fn serve_http2_request(
        &self,
        state: &Arc<Connection>,
        mut request: Request<Body>,
    ) -> impl Future<Output = Result<Response<ChunkedBody>, h2::Error>> + use<> {
        // Only the first request must come in time.
        state.progress.set_multiplexed();
        copy_authority_to_host(&mut request);
        let is_grpc = grpc::is_call(&request);
        if is_grpc {
            grpc::adopt_token(request.headers_mut());
        }
        // After an error, the rest of the body is read before the response is sent, because some
        // HTTP clients would otherwise drop the response. See `unread_body`.
        let unread = (!is_grpc).then(|| unread_body::intercept(request.body_mut()));
        let permit = self.charge_request(state, &request);
        let pending = permit.map(|permit| self.respond(state, request, Ok(permit)));
        async move {
            let pending = pending.map_err(|_| h2::Reason::REFUSED_STREAM)?;
            let response = pending.await.map(Body::new);
            if let Some(unread) = unread
                && !response.status().is_success()
            {
                unread.discard().await;
            }
            let response = if is_grpc {
                grpc::finish_response(response)
            } else {
                response
            };
            Ok(response.map(ChunkedBody::new))
        }
    }
}

/// HTTP/2 names the host in `:authority`, but the checks of a request read `Host`.
fn copy_authority_to_host(request: &mut Request<Body>) {
    if let Some(authority) = request.uri().authority()
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        request.headers_mut().entry(header::HOST).or_insert(host);
    }
}

/// What a client has read of a response.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct SendProgress {
    chunks: u64,
    /// The response has more chunks, but the client's flow-control window is full.
    is_blocked: bool,
}

/// A response in chunks. The connection takes a chunk when the client's window has capacity.
struct ChunkedBody {
    body: Body,
    rest: Bytes,
}

impl ChunkedBody {
    fn new(body: Body) -> Self {
        SEND_PROGRESS.set(SendProgress {
            chunks: 0,
            is_blocked: true,
        });
        Self {
            body,
            rest: Bytes::new(),
        }
    }
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let chunks = SEND_PROGRESS.get().chunks;
        SEND_PROGRESS.set(SendProgress {
            chunks,
            is_blocked: false,
        });
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        SEND_PROGRESS.set(SendProgress {
            chunks: chunks.wrapping_add(1),
            is_blocked: true,
        });
        let length = self.rest.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() {
            self.body.size_hint()
        } else {
            SizeHint::default()
        }
    }
}

/// Sends a response. False if its client reads nothing for [`STALL_TIMEOUT`].
async fn send_with_timeout(mut stream: Pin<&mut impl Future<Output = ()>>) -> bool {
    // The timeout is a series of short timers. If the process gets no CPU for a while, only one of
    // them expires, so the client is not blamed for that time.
    let check_interval = STALL_TIMEOUT / u32::from(CHECKS_PER_TIMEOUT);
    // Most responses never wait for their client, and need no timer.
    let mut timer = None;
    let mut stalled_checks = 0_u8;
    let mut progress = SendProgress::default();
    std::future::poll_fn(|cx| {
        SEND_PROGRESS.set(progress);
        if stream.as_mut().poll(cx).is_ready() {
            return Poll::Ready(true);
        }
        if SEND_PROGRESS.get() != progress {
            timer = None;
            stalled_checks = 0;
            progress = SEND_PROGRESS.get();
        }
        // The response waits for its own next chunk, not for the client, so no timer runs.
        if !progress.is_blocked {
            return Poll::Pending;
        }
        while stalled_checks < CHECKS_PER_TIMEOUT {
            let running = timer.get_or_insert_with(|| Box::pin(sleep(check_interval)));
            ready!(running.as_mut().poll(cx));
            timer = None;
            stalled_checks = stalled_checks.saturating_add(1);
        }
        Poll::Ready(false)
    })
    .await
}

/// Starts tasks on the thread of the connection.
#[derive(Clone)]
struct LocalExecutor {
    tasks: Tasks,
    account: Account,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for LocalExecutor {
    fn execute(&self, stream: F) {
        // Boxed: each future around it would reserve space for a copy.
        let mut stream = Box::pin(stream);
        let account = self.account.clone();
        let task = async move {
            account.wait_for_turn().await;
            if !send_with_timeout(stream.as_mut()).await {
                // gRPC's clients retry after a lost connection, but not after a reset stream.
                account.evict();
            }
        };
        self.tasks
            .spawn_on(&Worker::current(), "http-stream", OnError::Log, task);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{pending, poll_fn};

    use futures_util::{StreamExt, stream};

    use super::*;

    /// Reads one chunk of a response, and optionally tries to read another.
    async fn read(body: Body, reads_more: bool) {
        let mut chunks = pin!(ChunkedBody::new(body));
        poll_fn(|cx| chunks.as_mut().poll_frame(cx)).await;
        if reads_more {
            poll_fn(|cx| chunks.as_mut().poll_frame(cx)).await;
        }
        pending::<()>().await;
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_times_out_but_idle_stream_does_not() {
        let long = || Body::from(vec![0; 2 * CHUNK_BYTES]);
        let events = stream::iter([Ok::<_, Infallible>("news")]).chain(stream::pending());
        let ends = async |response| {
            timeout(10 * STALL_TIMEOUT, send_with_timeout(pin!(response)))
                .await
                .is_ok()
        };
        assert!(ends(read(long(), false)).await);
        assert!(!ends(read(Body::from_stream(events), true)).await);
    }
}
