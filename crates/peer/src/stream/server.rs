//! The end of a stream that handles requests.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, Abortable, BoxFuture, try_join};
use futures_util::stream::FuturesUnordered;
use tokio::io::AsyncRead;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::io::InspectReader;

use super::frame::{
    Frame, FrameReader, Kind, Outbox, PartialBody, RequestStart, ResponseStart, invalid,
};
use super::{Io, Response};

const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A stream ends after so many checks without a byte: its client may have lost power. A client
/// closes an idle stream much earlier.
const IDLE_CHECKS_MAX: u32 = 10;

/// Handles the requests of one stream.
pub trait Service: Sync {
    /// Whether the client may still send requests. If not, the stream ends.
    fn is_trusted(&self) -> bool;

    /// Admits a request whose first frame has arrived, and returns its handler. Until then the
    /// stream stands still. To refuse the request, drop `body` here: otherwise it is allocated.
    fn admit(
        &self,
        head: Bytes,
        body: IncomingBody,
    ) -> impl Future<Output = BoxFuture<'_, Response>> + Send;

    /// Called whenever further bytes of a request have arrived. One that arrives at once shows no
    /// progress: its sender may wait for another transfer, which is stuck.
    fn record_progress(&self);
}

/// The body of a request, which may still be arriving.
pub struct IncomingBody {
    length: usize,
    receiver: oneshot::Receiver<Bytes>,
}

impl IncomingBody {
    /// The length in bytes that the client has announced.
    pub const fn length(&self) -> usize {
        self.length
    }

    /// Waits for the whole body. `None` if the stream is closing before it has arrived.
    pub async fn read(self) -> Option<Bytes> {
        self.receiver.await.ok()
    }
}

/// Serves a stream until its client closes it. When `closing` completes, or the client is silent
/// or no longer trusted, it finishes the requests that have arrived in full, and ends the stream.
///
/// # Errors
/// The connection fails, or the client sends bytes that are not valid. The handlers are dropped.
pub async fn serve(
    io: impl Io,
    service: &impl Service,
    closing: impl Future<Output = ()>,
) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(io);
    let outbox = Outbox::default();
    let requests = Requests {
        service,
        outbox: &outbox,
        next_id: 0,
        handlers: FuturesUnordered::new(),
        in_flight: BTreeMap::new(),
        is_closing: false,
    };
    try_join(requests.run(reader, closing), outbox.write_to(writer)).await?;
    Ok(())
}

/// The requests of one stream.
struct Requests<'a, S> {
    service: &'a S,
    outbox: &'a Outbox,
    /// No request with this id or a later one was admitted.
    next_id: u64,
    handlers: FuturesUnordered<Abortable<BoxFuture<'a, Handled>>>,
    in_flight: BTreeMap<u64, InFlight>,
    is_closing: bool,
}

struct Handled {
    id: u64,
    response: Response,
}

struct InFlight {
    handler: AbortHandle,
    /// `None` if the body is complete or was refused.
    arriving: Option<ArrivingBody>,
}

struct ArrivingBody {
    body: PartialBody,
    handler: oneshot::Sender<Bytes>,
}

impl<S: Service> Requests<'_, S> {
    async fn run(
        mut self,
        reader: impl AsyncRead + Unpin,
        closing: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let service = self.service;
        let outbox = self.outbox;
        let idle_checks = AtomicU32::new(0);
        let is_receiving = AtomicBool::new(false);
        let mut frames = FrameReader::new(InspectReader::new(reader, |_| {
            idle_checks.store(0, Ordering::Relaxed);
            if is_receiving.swap(true, Ordering::Relaxed) {
                service.record_progress();
            }
        }));
        let mut idle_timer = interval_at(Instant::now() + IDLE_CHECK_INTERVAL, IDLE_CHECK_INTERVAL);
        idle_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut closing = pin!(closing);

        while !(self.is_closing && self.in_flight.is_empty()) {
            let next_frame = async {
                outbox.wait_for_room().await;
                frames.next().await
            };
            // All branches are cancel-safe.
            tokio::select! {
                biased;
                Some(handled) = self.handlers.next() => {
                    is_receiving.store(false, Ordering::Relaxed);
                    if let Ok(handled) = handled {
                        self.respond(handled);
                    }
                }
                () = &mut closing, if !self.is_closing => self.go_away(),
                frame = next_frame => match frame? {
                    Some(frame) => self.receive(frame).await?,
                    None => break,
                },
                _ = idle_timer.tick() => {
                    let is_idle = idle_checks.fetch_add(1, Ordering::Relaxed) >= IDLE_CHECKS_MAX;
                    if is_idle || !service.is_trusted() {
                        self.go_away();
                    }
                }
            }
        }
        outbox.finish();
        Ok(())
    }

    async fn receive(&mut self, frame: Frame) -> io::Result<()> {
        if !self.service.is_trusted() {
            self.go_away();
        }
        match frame.kind {
            Some(Kind::Request(start)) => self.begin(frame.id, start).await?,
            None => {}
            Some(Kind::Cancel(())) => {
                if let Some(request) = self.in_flight.remove(&frame.id) {
                    request.handler.abort();
                }
                self.outbox.withdraw(frame.id);
            }
            Some(Kind::Response(_) | Kind::GoAway(())) => {
                return Err(invalid("the client has sent a frame of a server"));
            }
        }
        self.extend_body(frame.id, &frame.data)
    }

    async fn begin(&mut self, id: u64, start: RequestStart) -> io::Result<()> {
        if self.is_closing {
            return Ok(());
        }
        let next_id = id.checked_add(1).filter(|next_id| *next_id > self.next_id);
        self.next_id = next_id.ok_or_else(|| invalid("the ids of requests must rise"))?;

        let length = usize::try_from(start.body_bytes).unwrap_or(usize::MAX);
        let (sender, receiver) = oneshot::channel();
        let body = IncomingBody { length, receiver };
        let handling = self.service.admit(start.head, body).await;
        let arriving = (!sender.is_closed()).then(|| ArrivingBody {
            body: PartialBody::new(length),
            handler: sender,
        });

        let handling = async move {
            let response = handling.await;
            Handled { id, response }
        };
        let (handler, registration) = AbortHandle::new_pair();
        self.handlers
            .push(Abortable::new(Box::pin(handling), registration));
        self.in_flight.insert(id, InFlight { handler, arriving });
        Ok(())
    }

    /// Drops the data if the request was refused or has ended.
    fn extend_body(&mut self, id: u64, data: &[u8]) -> io::Result<()> {
        let Some(request) = self.in_flight.get_mut(&id) else {
            return Ok(());
        };
        let Some(mut arriving) = request.arriving.take() else {
            return Ok(());
        };
        match arriving.body.extend(data)? {
            // Fails if the handler has given up on the body.
            Some(body) => drop(arriving.handler.send(body)),
            None => request.arriving = Some(arriving),
        }
        Ok(())
    }

    fn respond(&mut self, Handled { id, response }: Handled) {
        self.in_flight.remove(&id);
        let start = Kind::Response(ResponseStart {
            body_bytes: response.body.len() as u64,
            status: response.status.into(),
        });
        self.outbox.push(Frame::new(id, start, response.body));
    }

    /// Tells the client which requests will not be handled, and gives up on incomplete bodies.
    fn go_away(&mut self) {
        if self.is_closing {
            return;
        }
        self.is_closing = true;
        let frame = Frame::new(self.next_id, Kind::GoAway(()), Bytes::new());
        self.outbox.push(frame);
        for request in self.in_flight.values_mut() {
            request.arriving = None;
        }
    }
}
