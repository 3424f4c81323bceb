//! Unbounded streams of the log or of key changes, as NDJSON or server-sent events.
//!
//! A stream periodically reports its staleness, and ends with an error when its node has been
//! partitioned for too long. Otherwise a client would assume that there is nothing new.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::Budget;
use bitacora_os::lock;
use bitacora_tasks::StopToken;
use bitacora_types::{Index, whole_ms};
use bytes::Bytes;
use futures_util::future::poll_immediate;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::Instant;

use super::app::{CachedChunk, FeedCache};
use super::auth::access::Access;
use super::error::ApiError;
use super::fields::to_json;
use super::params::{self, Param, ParamKind, Params};
use crate::api::App;
use crate::store::{ErrorCode, KeyChange, Store, StoreError};

/// `max_staleness=` of a stream. A node that is cut off gets no new entries.
pub(crate) const MAX_STALENESS: Param = Param::new(
    "max_staleness",
    ParamKind::Text("Duration", Some("10s")),
    "A stream ends when the data of the node is older than this.",
);
pub(crate) const MAX_STALENESS_DEFAULT: Duration = Duration::from_secs(10);
/// Header of a stream.
pub(crate) const RESUME_HEADERS: &[Param] = &[Param::new(
    "Last-Event-ID",
    ParamKind::Number(0, u64::MAX, None),
    "The response starts after this index. Overrides `from`.",
)];
/// How often a stream checks the age of the node's data.
const STALENESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often a stream reports its staleness.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(5);
/// How many chunks all streams of a node together may send in a millisecond. This leaves time for
/// other requests: a chunk takes some 10 µs.
const CHUNKS_PER_MS: usize = 10;
/// A node caches the newest chunk of at most this many feeds.
const CACHED_FEEDS_MAX: usize = 16;
const CACHED_CHUNK_MAX_BYTES: usize = 512 << 10;

/// The format of the lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Ndjson,
    ServerSentEvents,
}

impl Framing {
    /// The format that the client accepts.
    pub(crate) fn from_accept(headers: &HeaderMap) -> Self {
        if params::accepts(headers, "text/event-stream") {
            Self::ServerSentEvents
        } else {
            Self::Ndjson
        }
    }

    /// A line that is no entry of the log. `id` is the index after which a browser continues.
    pub(crate) fn event_frame(
        self,
        name: &str,
        id: Option<Index>,
        data: &impl Serialize,
    ) -> String {
        let data = to_json(data);
        match (self, id) {
            (Self::Ndjson, _) => format!("{data}\n"),
            (Self::ServerSentEvents, None) => format!("event: {name}\ndata: {data}\n\n"),
            (Self::ServerSentEvents, Some(id)) => {
                format!("event: {name}\nid: {id}\ndata: {data}\n\n")
            }
        }
    }

    pub(crate) fn error_frame(self, error: StoreError) -> Frame<Bytes> {
        Frame::data(self.event_frame("error", None, &ApiError::from(error).into_inline()).into())
    }

    pub(crate) const fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Ndjson => "application/x-ndjson",
            Self::ServerSentEvents => "text/event-stream",
        })
    }
}

/// Output that is produced lazily as the client reads it.
pub(crate) type Chunks = Box<dyn Iterator<Item = Bytes> + Send>;

/// What a stream follows.
pub(crate) trait Feed: Send + 'static {
    /// The content type of the stream.
    fn content_type(&self) -> HeaderValue;

    /// Feeds with the same key produce the same output from the same index. `None` if the output
    /// cannot currently be shared.
    fn cache_key(&self) -> Option<&str>;

    /// Whether the stream sends less often when the node has many streams.
    fn is_paced(&self) -> bool {
        true
    }

    /// Waits for the client's next request, which `read` then handles. Cancel-safe.
    fn wait_for_request(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Whether nothing more can come.
    fn is_finished(&self) -> bool {
        false
    }

    /// Whether there is something to read from `next` on.
    fn has_pending(&self, next: Index, applied: Option<Index>) -> bool {
        applied >= Some(next)
    }

    /// Reads from `next` on. Returns the chunks and the index to continue at.
    fn read(
        &mut self,
        next: Index,
    ) -> impl Future<Output = Result<(Chunks, Index), StoreError>> + Send;

    /// Reports that nothing is missing up to the index `upto`, and how old that may be. The age is
    /// `None` if there is already more to read.
    fn bookmark(&self, upto: Option<Index>, age: Option<Duration>) -> Option<Bytes>;

    /// Whether staleness counts only from the start of the stream, even if the node is already
    /// partitioned. Such a stream also delays its first bookmark.
    fn has_grace_period(&self) -> bool {
        false
    }

    /// The last frame of a stream that fails.
    fn error_frame(&self, error: StoreError) -> Frame<Bytes>;
}

/// Streams the first chunks, then the rest of `feed` from `next` on. Ends when the node's data is
/// too stale or the token becomes invalid.
pub(crate) fn stream_response(
    app: &App,
    budget: Budget,
    feed: impl Feed,
    (mut first, next): (Chunks, Index),
    (max_staleness, access): (Duration, Access),
) -> Response {
    let content_type = feed.content_type();
    let (store, stop, started) = (app.store.clone(), app.tasks.stop_token(), Instant::now());
    let last_bookmark = feed.has_grace_period().then_some(started);
    let applied = store.watch_applied();
    let gauge = app.metrics.api.log_tails.increment_scoped();
    // The client may never read it.
    let first: Chunks = Box::new(first.next().map(|it| budget.hold(it)).into_iter().chain(first));
    let tail = FeedStream {
        feed,
        app: app.clone(),
        store,
        stop,
        cache: app.caches.feeds.clone(),
        budget,
        applied,
        next,
        max_staleness,
        access,
        started,
        last_bookmark,
        is_up_to_date: false,
    };
    let rest = stream::unfold(Some(tail), async |tail| tail?.next_frames().await);
    let first = stream::once(std::future::ready(into_frames(first)));
    let frames = first.chain(rest).flat_map(stream::iter).map(move |frame| {
        // Counts the stream until the client disconnects.
        let _gauge = &gauge;
        Ok::<_, Infallible>(frame)
    });
    with_headers(Body::new(StreamBody::new(frames)), content_type)
}

/// Adds the headers of a page or a stream.
pub(crate) fn with_headers(body: Body, content_type: HeaderValue) -> Response {
    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Charges changes until the chunks that are built from them have been sent. The history may evict
/// their values meanwhile.
pub(crate) fn hold_changes(
    budget: &Budget,
    changes: &[KeyChange],
) -> impl FnOnce(Chunks) -> Chunks + use<> {
    let bytes =
        |it: &KeyChange| size_of::<KeyChange>() + it.key.as_bytes().len() + it.value_bytes();
    let permit = budget.overdraw(changes.iter().map(bytes).sum());
    move |chunks| {
        Box::new(chunks.inspect(move |_| {
            let _permit = &permit;
        }))
    }
}

/// Takes [`MAX_STALENESS`].
pub(crate) fn take_max_staleness(params: &mut Params) -> Result<Duration, ApiError> {
    Ok(params.duration(MAX_STALENESS.name)?.unwrap_or(MAX_STALENESS_DEFAULT))
}

/// Waits until this node's data is too stale, for a client that waits for changes.
pub(crate) async fn wait_until_stale(app: &App) {
    let started = Instant::now();
    while app.store.staleness().unwrap_or_else(|| started.elapsed()) <= MAX_STALENESS_DEFAULT {
        tokio::time::sleep(STALENESS_CHECK_INTERVAL).await;
    }
}

/// The index after `Last-Event-ID`, which a client sends when it reconnects to an event stream.
pub(crate) fn resume_index(headers: &HeaderMap) -> Result<Option<Index>, ApiError> {
    let Some(last) = headers.get("last-event-id") else { return Ok(None) };
    let index = last.to_str().ok().and_then(|last| last.parse().ok());
    let invalid =
        || ApiError::new(ErrorCode::BadParameter, "Last-Event-ID must be the index of an entry");
    index.map(|index| Some(Index::new(index).next())).ok_or_else(invalid)
}

/// The client pulls one chunk at a time. A slow client holds the memory of one chunk.
struct FeedStream<F> {
    feed: F,
    app: App,
    store: Store,
    stop: StopToken,
    cache: Arc<FeedCache>,
    budget: Budget,
    applied: watch::Receiver<Option<Index>>,
    /// The next index to send.
    next: Index,
    max_staleness: Duration,
    access: Access,
    started: Instant,
    /// When the stream last reported its staleness.
    last_bookmark: Option<Instant>,
    /// Whether the last chunk went up to the newest entry.
    is_up_to_date: bool,
}

impl<F: Feed> FeedStream<F> {
    /// Waits for the next output; `None` when the node stops. If no `FeedStream` comes with the
    /// output, the stream ends after it.
    async fn next_frames(mut self) -> Option<(Frames, Option<Self>)> {
        let period_ms = (Arc::strong_count(&self.cache) / CHUNKS_PER_MS) as u64;
        if period_ms > 0 && self.is_up_to_date && self.feed.is_paced() {
            // Streams begin at different times. So their periods do not end all at once.
            let over_ms = whole_ms(self.started.elapsed()) % period_ms;
            self.stop.sleep(Duration::from_millis(period_ms - over_ms)).await;
        }
        loop {
            // Clients also get responses while there are always changes to read.
            poll_immediate(pin!(self.feed.wait_for_request())).await;
            // A node that was never up to date gets the same time to catch up. The age is read
            // first: entries that are applied afterwards only make the state newer.
            let age = self.store.staleness().unwrap_or_else(|| self.started.elapsed());
            let applied = *self.applied.borrow();
            let has_pending = self.feed.has_pending(self.next, applied);
            if let Err(error) = self.access.revalidate(&self.app) {
                return Some((self.error_frames(error), None));
            }
            let effective_age =
                if self.feed.has_grace_period() { age.min(self.started.elapsed()) } else { age };
            // What is already here is sent even if the node's data is too old.
            if effective_age > self.max_staleness && !has_pending {
                return Some((self.error_frames(StoreError::Stale { age }), None));
            }
            let upto = self.next.previous();
            // The client may have seen entries at another node that this node does not have yet.
            if applied >= upto
                && self
                    .last_bookmark
                    .is_none_or(|last_bookmark| last_bookmark.elapsed() >= BOOKMARK_INTERVAL)
                && let Some(text) = self.feed.bookmark(upto, (!has_pending).then_some(age))
            {
                self.last_bookmark = Some(Instant::now());
                return Some((into_frames(single_chunk(text)), Some(self)));
            }
            if has_pending {
                return Some(match self.read().await {
                    Ok(text) => (into_frames(text), Some(self)),
                    Err(error) => (self.error_frames(error), None),
                });
            }
            if self.feed.is_finished() {
                return None;
            }
            let next = self.next;
            // All branches are cancel-safe.
            tokio::select! {
                grown = self.applied.wait_for(|applied| *applied >= Some(next)) => {
                    grown.ok()?;
                }
                () = self.feed.wait_for_request() => {}
                () = tokio::time::sleep(STALENESS_CHECK_INTERVAL) => {}
                () = self.stop.wait_until_requested() => return None,
            }
        }
    }

    fn error_frames(&self, error: StoreError) -> Frames {
        Box::new(std::iter::once(self.feed.error_frame(error)))
    }

    /// Reads the next chunk, or takes it from the cache.
    async fn read(&mut self) -> Result<Chunks, StoreError> {
        // A read may find nothing to send, and then nothing else would yield.
        tokio::task::yield_now().await;
        self.budget.wait_for_memory().await;
        let end_index = self.applied.borrow().map(Index::next);
        // Whether another stream has cached the chunk that this stream needs.
        let is_match = |text: &&CachedChunk| {
            text.from == self.next && (text.is_full || Some(text.next) == end_index)
        };
        let cached = |name| lock(&self.cache).get(name).filter(is_match).cloned();
        if let Some(text) = self.feed.cache_key().and_then(cached) {
            (self.next, self.is_up_to_date) = (text.next, !text.is_full);
            return Ok(Box::new(std::iter::once(text.bytes)));
        }
        let (from, applied) = (self.next, *self.applied.borrow());
        let (mut chunks, next) = self.feed.read(from).await?;
        self.next = next;
        // Compared with what was applied before the read: more may be applied since.
        self.is_up_to_date = !self.feed.has_pending(next, applied);
        let first = chunks.next();
        let is_small = first.as_ref().is_some_and(|it| it.len() <= CACHED_CHUNK_MAX_BYTES);
        // A chunk without progress, such as the last page of a first state, would match for ever.
        let name = self.feed.cache_key().filter(|_| is_small && next > from);
        let second = name.and_then(|_| chunks.next()).map(|it| self.budget.hold(it));
        if let (Some(name), Some(first), None) = (name, &first, &second) {
            let mut newest = lock(&self.cache);
            if newest.len() >= CACHED_FEEDS_MAX {
                newest.clear();
            }
            let (is_full, bytes) = (!self.is_up_to_date, first.clone());
            newest.insert(name.to_owned(), CachedChunk { from, next, is_full, bytes });
        }
        Ok(Box::new(first.into_iter().chain(second).chain(chunks)))
    }
}

/// What a client gets: text, and perhaps a status at the end.
type Frames = Box<dyn Iterator<Item = Frame<Bytes>> + Send>;

fn into_frames(chunks: Chunks) -> Frames {
    Box::new(chunks.map(Frame::data))
}

/// No output.
pub(crate) fn no_chunks() -> Chunks {
    Box::new(std::iter::empty())
}

/// A text in one chunk.
pub(crate) fn single_chunk(text: impl Into<Bytes>) -> Chunks {
    Box::new(std::iter::once(text.into()))
}
