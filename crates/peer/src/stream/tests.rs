//! Both ends of a stream, connected in memory.

use std::future::{pending, ready};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::Worker;
use bitacora_types::NodeUrl;
use bytes::BufMut;
use futures_util::FutureExt;
use futures_util::future::{self, poll_immediate};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::client::{LASTING_STREAMS_MAX, SHARED_MAX_BYTES, SILENCE_MAX, SURPLUS_IDLE_TIMEOUT};
use super::frame::{DATA_MAX_BYTES, Frame, Kind, Outbox, RequestStart, ResponseStart};
use super::*;
use crate::{BoxFuture, PeerError};

const RESPONSE_MAX_BYTES: usize = 1 << 20;
const PIPE_BYTES: usize = 64;

/// Hands the other end of each connection to the test.
struct Pipes {
    accepted: mpsc::UnboundedSender<DuplexStream>,
    keys: AtomicU64,
}

impl Connector for Pipes {
    fn open(self: Arc<Self>, _: NodeUrl, _: &str) -> BoxFuture<Result<Connection, PeerError>> {
        let (client, server) = duplex(PIPE_BYTES);
        self.accepted.send(server).unwrap();
        Box::pin(ready(Ok(Connection {
            io: Box::new(client),
            on_accepted: Box::new(|| {}),
        })))
    }

    fn generation(&self) -> Generation {
        Generation {
            keys: self.keys.load(Ordering::Relaxed),
            addresses: 0,
        }
    }
}

/// Returns each body. The head `wait` makes it wait for `release`, and `refuse` refuses the body.
#[derive(Default)]
struct Echo {
    handled: Mutex<Vec<Bytes>>,
    release: Notify,
    /// Has a clone for each running handler.
    running: Arc<()>,
    is_distrusted: AtomicBool,
    progress: AtomicU64,
    closing: Notify,
}

const REFUSAL: Response = Response {
    status: 503,
    body: Bytes::new(),
};

impl Service for Echo {
    fn is_trusted(&self) -> bool {
        !self.is_distrusted.load(Ordering::Relaxed)
    }

    fn admit(
        &self,
        head: Bytes,
        body: IncomingBody,
    ) -> impl Future<Output = future::BoxFuture<'_, Response>> {
        let running = self.running.clone();
        let body = (head != "refuse" && body.length() <= 2 * RESPONSE_MAX_BYTES).then_some(body);
        let handling = async move {
            let Some(body) = body else { return REFUSAL };
            let Some(body) = body.read().await else {
                return REFUSAL;
            };
            lock(&self.handled).push(body.clone());
            if head == "wait" {
                self.release.notified().await;
            }
            Response::ok(body)
        };
        ready(handling.inspect(move |_| drop(running)).boxed())
    }

    fn record_progress(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }
}

struct Rig {
    pipes: Arc<Pipes>,
    streams: Arc<Streams>,
    accepted: mpsc::UnboundedReceiver<DuplexStream>,
    echo: Arc<Echo>,
}

impl Rig {
    fn new() -> Self {
        let (sender, accepted) = mpsc::unbounded_channel();
        let pipes = Arc::new(Pipes {
            accepted: sender,
            keys: AtomicU64::new(0),
        });
        let streams = Streams::new(pipes.clone(), Worker::current(), RESPONSE_MAX_BYTES);
        Self {
            pipes,
            streams: Arc::new(streams),
            accepted,
            echo: Arc::default(),
        }
    }

    /// Queues a request at once.
    fn call(
        &self,
        head: &'static str,
        body: impl Into<Bytes>,
    ) -> BoxFuture<Result<Response, PeerError>> {
        self.call_with(Sharing::Shared, head, body)
    }

    fn call_with(
        &self,
        sharing: Sharing,
        head: &'static str,
        body: impl Into<Bytes>,
    ) -> BoxFuture<Result<Response, PeerError>> {
        let streams = self.streams.clone();
        let request = Request {
            head: head.into(),
            body: body.into(),
            sharing,
        };
        let to = "http://node2:5000".parse().unwrap();
        let mut call = async move { streams.call(&to, "/test", request).await }.boxed();
        assert!((&mut call).now_or_never().is_none());
        call
    }

    async fn accept(&mut self) -> DuplexStream {
        self.accepted.recv().await.unwrap()
    }

    fn serve(&self, io: DuplexStream) {
        let echo = self.echo.clone();
        let serving = async move { drop(serve(io, &*echo, echo.closing.notified()).await) };
        Worker::current().spawn_detached(serving.boxed());
    }

    async fn accept_and_serve(&mut self) {
        let io = self.accept().await;
        self.serve(io);
    }

    fn running_handlers(&self) -> usize {
        Arc::strong_count(&self.echo.running) - 1
    }
}

/// Time is paused, so this returns when all other tasks wait.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

#[expect(clippy::unnecessary_wraps, reason = "it is compared with results")]
fn echoed(body: impl Into<Bytes>) -> Result<Response, PeerError> {
    Ok(Response::ok(body.into()))
}

fn encode(id: u64, kind: Option<Kind>, data: &str) -> Vec<u8> {
    let data = data.to_owned().into();
    let frame = Frame { id, kind, data }.encode_to_vec();
    let mut encoded = Vec::new();
    encoded.put_u32(frame.len().try_into().unwrap());
    encoded.extend(frame);
    encoded
}

fn request_start(body_bytes: u64) -> Kind {
    let head = Bytes::new();
    Kind::Request(RequestStart { body_bytes, head })
}

#[tokio::test]
async fn frames_are_the_golden_bytes() {
    let request = Kind::Request(RequestStart {
        body_bytes: 4,
        head: "head".into(),
    });
    let continuation = Frame {
        id: 1,
        kind: None,
        data: "dy".into(),
    };
    let response = Kind::Response(ResponseStart {
        body_bytes: 2,
        status: 200,
    });
    let outbox = Outbox::default();
    outbox.push(Frame::new(1, request, "bo".into()));
    outbox.push(continuation);
    outbox.push(Frame::new(1, response, "ok".into()));
    outbox.push(Frame::new(2, Kind::Cancel(()), Bytes::new()));
    outbox.push(Frame::new(3, Kind::GoAway(()), Bytes::new()));
    outbox.finish();
    let mut written = Vec::new();
    outbox.write_to(&mut written).await.unwrap();
    let golden = include_bytes!("../../../../tests/data/formats/stream-frames.bin");
    assert_eq!(written, golden);
}

#[tokio::test(start_paused = true)]
async fn bodies_of_any_length_share_one_connection() {
    let mut rig = Rig::new();
    let lengths = [0, 1, DATA_MAX_BYTES, DATA_MAX_BYTES + 1, RESPONSE_MAX_BYTES];
    let bodies = lengths.map(|length| (0..=250).cycle().take(length).collect::<Bytes>());
    let first = rig.call("", "first");
    rig.accept_and_serve().await;
    first.await.unwrap();
    for body in bodies {
        assert_eq!(rig.call("", body.clone()).await, echoed(body));
    }
    assert!(rig.accepted.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_neither_for_a_slow_one_nor_for_a_large_one() {
    let mut rig = Rig::new();
    let mut slow = rig.call("wait", "slow");
    let _large = rig.call("", vec![0; SHARED_MAX_BYTES]);
    let small = rig.call("", "small");
    rig.accept_and_serve().await;
    assert_eq!(small.await, echoed("small"));
    assert_eq!(*lock(&rig.echo.handled), ["slow", "small"]);
    assert_eq!(rig.accepted.len(), 1, "the stream of the large one");
    assert!(poll_immediate(&mut slow).await.is_none());
    rig.echo.release.notify_one();
    assert_eq!(slow.await, echoed("slow"));
}

#[tokio::test(start_paused = true)]
async fn a_refused_or_cancelled_request_does_not_disturb_the_others() {
    let mut rig = Rig::new();
    let other = rig.call("wait", "other");
    let cancelled = rig.call("wait", "cancelled");
    let refused = rig.call("refuse", "refused");
    rig.accept_and_serve().await;
    assert_eq!(refused.await, Ok(REFUSAL));
    assert_eq!(rig.running_handlers(), 2);
    drop(cancelled);
    settle().await;
    assert_eq!(rig.running_handlers(), 1);
    rig.echo.release.notify_waiters();
    assert_eq!(other.await, echoed("other"));
    assert!(rig.accepted.is_empty());
}

#[tokio::test(start_paused = true)]
async fn no_request_follows_the_rest_of_a_large_one_that_was_refused() {
    let mut rig = Rig::new();
    let refused = rig.call("refuse", vec![0; 10 * DATA_MAX_BYTES]);
    rig.accept_and_serve().await;
    assert_eq!(refused.await, Ok(REFUSAL));
    let next = rig.call("", "next");
    settle().await;
    assert_eq!(rig.accepted.len(), 1);
    rig.accept_and_serve().await;
    assert_eq!(next.await, echoed("next"));
}

#[tokio::test(start_paused = true)]
async fn a_stream_with_many_cancelled_bytes_takes_no_request_and_ends_after_its_last_response() {
    let mut rig = Rig::new();
    let waiting = rig.call("wait", "waiting");
    let server = rig.accept().await;
    for _ in 0..3 {
        let _cancelled = rig.call("wait", vec![0; SHARED_MAX_BYTES / 3 + 1]);
        settle().await;
    }
    assert!(rig.accepted.is_empty());
    let _next = rig.call("", "next");
    settle().await;
    assert_eq!(rig.accepted.len(), 1);

    rig.echo.release.notify_one();
    let started = tokio::time::Instant::now();
    // The server fails if the stream ends within a cancelled request.
    let (_, response) = tokio::join!(serve(server, &*rig.echo, pending()), waiting);
    assert_eq!(response, echoed("waiting"));
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_counts_as_unsent_was_not_handled_wherever_the_stream_breaks() {
    let body = Bytes::from(vec![7; 5 * DATA_MAX_BYTES]);
    let mut results = Vec::new();
    for cut in (0..100).chain((100..6 * DATA_MAX_BYTES).step_by(4999)) {
        let mut rig = Rig::new();
        let call = rig.call("wait", body.clone());
        let (mut relay, server) = duplex(PIPE_BYTES);
        rig.serve(server);
        let mut passing = rig.accept().await.take(cut as u64);
        let copy = tokio::io::copy(&mut passing, &mut relay);
        let _ = tokio::time::timeout(Duration::from_millis(1), copy).await;
        settle().await;
        drop((passing, relay));

        let is_unsent = matches!(call.await.unwrap_err(), PeerError::Unreachable(_));
        let is_handled = lock(&rig.echo.handled).contains(&body);
        assert!(!(is_unsent && is_handled), "cut at {cut}");
        results.push([is_unsent, is_handled]);
        settle().await;
        assert_eq!(rig.running_handlers(), 0);
        assert!(rig.accepted.is_empty(), "nothing is sent again");
    }
    for expected in [[true, false], [false, false], [false, true]] {
        assert!(results.contains(&expected), "{expected:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closing_server_finishes_its_requests_and_declares_later_ones_unhandled() {
    for is_distrusted in [false, true] {
        let mut rig = Rig::new();
        let early = rig.call("wait", "early");
        rig.accept_and_serve().await;
        settle().await;
        if is_distrusted {
            rig.echo.is_distrusted.store(true, Ordering::Relaxed);
        } else {
            rig.echo.closing.notify_one();
        }
        let late = rig.call("", "late").await;
        assert!(matches!(late, Err(PeerError::Unreachable(_))), "{late:?}");
        rig.echo.release.notify_one();
        assert_eq!(early.await, echoed("early"));
        assert_eq!(*lock(&rig.echo.handled), ["early"]);
        assert!(rig.accepted.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_stream_is_bypassed_and_its_late_response_still_counts() {
    let mut rig = Rig::new();
    let late = rig.call("", "late");
    let stuck = rig.accept().await;
    sleep(SILENCE_MAX * 2).await;
    let next = rig.call("", "next");
    rig.accept_and_serve().await;
    assert_eq!(next.await, echoed("next"));
    rig.serve(stuck);
    assert_eq!(late.await, echoed("late"));
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_request_has_a_connection_to_itself_which_the_next_one_reuses() {
    let mut rig = Rig::new();
    let mixed = [Sharing::Exclusive, Sharing::Shared].repeat(2);
    for (sharing, new_connections) in [(mixed, 3), (vec![Sharing::Exclusive; 4], 1)] {
        let calls: Vec<_> = sharing
            .into_iter()
            .map(|sharing| rig.call_with(sharing, "", "hello"))
            .collect();
        settle().await;
        assert_eq!(rig.accepted.len(), new_connections);
        for _ in 0..new_connections {
            rig.accept_and_serve().await;
        }
        assert_eq!(future::join_all(calls).await, vec![echoed("hello"); 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_a_cancelled_response_is_not_sent() {
    const LENGTH: usize = 20 * DATA_MAX_BYTES;
    let echo = Echo::default();
    let (mut client, server) = duplex(1024);
    let cancel = async {
        client
            .write_all(&encode(0, Some(request_start(LENGTH as u64)), ""))
            .await
            .unwrap();
        let part = encode(0, None, &"x".repeat(DATA_MAX_BYTES));
        client
            .write_all(&part.repeat(LENGTH / DATA_MAX_BYTES))
            .await
            .unwrap();
        settle().await;
        client
            .write_all(&encode(0, Some(Kind::Cancel(())), ""))
            .await
            .unwrap();
        settle().await;
        client.read_to_end(&mut Vec::new()).await.unwrap()
    };
    let (_, received_bytes) = tokio::join!(serve(server, &echo, pending()), cancel);
    assert!((DATA_MAX_BYTES..LENGTH / 2).contains(&received_bytes));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_small_frames_lets_other_tasks_run() {
    const FRAMES: usize = 10_000;
    let echo = Echo::default();
    let flood = encode(7, None, "x").repeat(FRAMES);
    let (mut client, server) = duplex(flood.len());
    client.write_all(&flood).await.unwrap();
    client.shutdown().await.unwrap();
    let mut serving = std::pin::pin!(serve(server, &echo, pending()));
    let mut turns = 0;
    let count_turns = future::poll_fn(|cx| {
        turns += 1;
        serving.as_mut().poll(cx)
    });
    count_turns.await.unwrap();
    assert!(turns > FRAMES / 200, "{turns}");
}

#[tokio::test(start_paused = true)]
async fn few_streams_stay_open_after_a_burst() {
    let mut rig = Rig::new();
    for new_connections in [100, 100 - LASTING_STREAMS_MAX] {
        let calls: Vec<_> = (0..100)
            .map(|_| rig.call_with(Sharing::Exclusive, "", "hello"))
            .collect();
        settle().await;
        assert_eq!(rig.accepted.len(), new_connections);
        for _ in 0..new_connections {
            rig.accept_and_serve().await;
        }
        future::try_join_all(calls).await.unwrap();
        sleep(SURPLUS_IDLE_TIMEOUT * 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_no_longer_trusted_cannot_keep_its_stream_by_trickling_a_frame() {
    let echo = Echo::default();
    echo.is_distrusted.store(true, Ordering::Relaxed);
    let (mut client, server) = duplex(1024);
    let trickle = async {
        for byte in encode(0, None, &"x".repeat(100)) {
            client.write_u8(byte).await.unwrap();
            sleep(Duration::from_millis(400)).await;
        }
    };
    let started = tokio::time::Instant::now();
    tokio::select! {
        biased;
        served = serve(server, &echo, pending()) => served.unwrap(),
        () = trickle => {}
    }
    assert_eq!(started.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_a_request_that_arrives_in_pieces_shows_progress() {
    let mut rig = Rig::new();
    let first = rig.call("", "small");
    rig.accept_and_serve().await;
    first.await.unwrap();
    rig.call("refuse", "small").await.unwrap();
    rig.call("", "small").await.unwrap();
    assert_eq!(rig.echo.progress.load(Ordering::Relaxed), 0);

    rig.call("", vec![0; 10 * PIPE_BYTES]).await.unwrap();
    assert!(rig.echo.progress.load(Ordering::Relaxed) >= 9);
}

#[tokio::test(start_paused = true)]
async fn new_keys_need_a_new_connection() {
    let mut rig = Rig::new();
    for keys in 0..2 {
        rig.pipes.keys.store(keys, Ordering::Relaxed);
        let call = rig.call("", "hello");
        settle().await;
        assert_eq!(rig.accepted.len(), 1);
        rig.accept_and_serve().await;
        assert_eq!(call.await, echoed("hello"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_closes_a_stream_that_is_idle_or_abandoned() {
    let mut rig = Rig::new();
    let abandoned = rig.call("", "hello");
    let mut server = rig.accept().await;
    drop(abandoned);
    server.read_to_end(&mut Vec::new()).await.unwrap();

    let call = rig.call("", "hello");
    let server = rig.accept().await;
    let started = tokio::time::Instant::now();
    let (served, response) = tokio::join!(serve(server, &*rig.echo, pending()), call);
    served.unwrap();
    assert_eq!(response, echoed("hello"));
    assert_eq!(started.elapsed().as_secs(), crate::IDLE_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_server_gives_up_on_a_client_that_stalls_within_a_body() {
    let echo = Echo::default();
    let (mut client, server) = duplex(1024);
    let half = encode(0, Some(request_start(8)), "half");
    client.write_all(&half).await.unwrap();
    serve(server, &echo, pending()).await.unwrap();
    assert!(lock(&echo.handled).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_server_stops_reading_from_a_client_that_reads_no_responses() {
    let echo = Echo::default();
    let (mut client, server) = duplex(1024);
    let flood = async {
        for id in 0..100_000 {
            let request = encode(id, Some(request_start(2)), "hi");
            client.write_all(&request).await.unwrap();
        }
    };
    tokio::select! {
        () = flood => panic!("the server has read everything"),
        served = serve(server, &echo, pending()) => panic!("{served:?}"),
        () = settle() => {}
    }
    assert!(lock(&echo.handled).len() < 10_000);
}

#[tokio::test(start_paused = true)]
async fn invalid_frames_end_a_stream_at_either_end() {
    let response = |body_bytes, status| Some(Kind::Response(ResponseStart { body_bytes, status }));
    let for_both = [vec![0; 4], vec![0xff; 8], vec![0, 0, 0, 2, 0xff, 0xff]];
    let for_server = [
        encode(0, Some(request_start(1)), "too long"),
        encode(u64::MAX, Some(request_start(0)), ""),
        encode(3, Some(request_start(9)), "").repeat(2),
        encode(0, response(0, 200), ""),
    ];
    for bytes in for_server.iter().chain(&for_both) {
        let (mut client, server) = duplex(1024);
        client.write_all(bytes).await.unwrap();
        let error = serve(server, &Echo::default(), pending())
            .await
            .unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "{bytes:?}");
    }

    let for_client = [
        encode(0, response(1, 200), "too long"),
        encode(0, response(u64::MAX, 200), ""),
        encode(0, response(0, 0x1_0000 + 200), ""),
        encode(0, None, "no start"),
        encode(0, Some(request_start(0)), ""),
    ];
    for bytes in for_client.iter().chain(&for_both) {
        let mut rig = Rig::new();
        let call = rig.call("", "hello");
        let mut server = rig.accept().await;
        server.read_u8().await.unwrap();
        server.write_all(bytes).await.unwrap();
        assert!(matches!(call.await, Err(PeerError::Broken(_))), "{bytes:?}");
    }
}
