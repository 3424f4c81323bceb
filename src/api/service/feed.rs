//! Unbounded streams of the log or of key changes.
//!
//! A stream periodically reports its staleness, and ends with an error when its node has been
//! partitioned for too long. Otherwise a client would assume that there is nothing new.

use std::ops::Range;
use std::pin::{Pin, pin};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::{Budget, Permit};
use bitacora_os::lock;
use bitacora_state::HistoryItem;
use bitacora_tasks::StopToken;
use bitacora_types::{Index, IndexEntry, whole_ms};
use bytes::Bytes;
use futures_util::future::poll_immediate;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::time::{Instant, Sleep, timeout};

pub(crate) use super::replay::{Chunks, Replay};
use super::replay::{SLICE_BYTES, release_while_unread};
use crate::api::app::App;
use crate::api::app::{CachedChunk, FeedCache};
use crate::api::auth::access::Access;
use crate::store::{KeyChange, StateView, StoreError, Subscriber, SubscriptionId};

pub(crate) const MAX_STALENESS_DEFAULT: Duration = Duration::from_secs(10);
/// How often a stream checks the age of the node's data.
const STALENESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often a stream reports its staleness.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(5);
/// A node caches the newest chunk of at most this many feeds.
const CACHED_FEEDS_MAX: usize = 16;
const CACHED_CHUNK_MAX_BYTES: usize = 512 << 10;

/// A stream loads at most this many bytes of values at a time.
const LOADED_MAX_BYTES: usize = 4 << 20;

/// Chunks, or what they are built from.
pub(crate) type Output<T> = BoxStream<'static, Result<T, StoreError>>;

/// Produces the output for the subscriptions of a stream.
pub(crate) trait Feed: Send + 'static {
    /// The content type of the stream.
    fn content_type(&self) -> HeaderValue;

    /// Subscriptions with the same key produce the same output from the same index. `None` if the
    /// output cannot currently be shared.
    fn cache_key(&self, id: SubscriptionId) -> Option<&str>;

    /// Adapts the cached chunk of a subscription with another id.
    fn with_id(&self, chunk: Bytes, _id: SubscriptionId) -> Bytes {
        chunk
    }

    /// Whether the stream sends less often when many streams follow the same keys.
    fn is_paced(&self) -> bool {
        true
    }

    /// Waits for the client's next request, and stores it in the feed for `respond`. Cancel-safe.
    fn receive_request(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Whether `respond` has something to do.
    fn has_request(&self, _subscriber: &Subscriber) -> bool {
        false
    }

    /// Produces output that the client has requested. It comes before further changes.
    ///
    /// # Errors
    /// The request cannot be served. The stream then ends with [`Self::error_frame`].
    fn respond(
        &mut self,
        _subscriber: &mut Subscriber,
    ) -> impl Future<Output = Result<Option<Bytes>, StoreError>> + Send {
        std::future::ready(Ok(None))
    }

    /// Whether the output of `respond` is always small.
    fn has_small_responses(&self) -> bool {
        false
    }

    /// Builds the output that `respond` has just returned again; `None` if that is not possible.
    fn replay_response(&self) -> Option<Replay> {
        None
    }

    /// Whether nothing more can come.
    fn is_finished(&self) -> bool {
        false
    }

    /// Reads for a subscription from `from` on. Returns the chunks and the index to continue at;
    /// `None` ends the subscription.
    ///
    /// # Errors
    /// The feed cannot continue, for example because the history was discarded. The stream then
    /// ends with [`Self::error_frame`].
    fn read(
        &mut self,
        id: SubscriptionId,
        from: Index,
    ) -> impl Future<Output = Result<(Chunks, Option<Index>), StoreError>> + Send;

    /// Whether the output of `read` would be so small that it need not wait for memory.
    fn is_small_read(&self, _id: SubscriptionId, _from: Index) -> bool {
        false
    }

    /// Builds the output that a subscription has just got for these entries again; `None` if that is
    /// not possible.
    fn replay_read(&self, _id: SubscriptionId, _indexes: Range<Index>) -> Option<Replay> {
        None
    }

    /// Reports up to which index nothing is missing, and how old that may be. The age is `None` if
    /// there is already more to read.
    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes>;

    /// Whether staleness counts only from the start of the stream, even if the node is already
    /// partitioned. Such a stream also delays its first bookmark.
    fn has_grace_period(&self) -> bool {
        false
    }

    /// The last frame of a stream that fails.
    fn error_frame(&self, error: StoreError) -> Frame<Bytes>;
}

/// Streams the first chunk, then what `feed` makes of the subscriptions. Ends when the node's
/// data is too stale or the token becomes invalid.
pub(crate) fn stream_response(
    app: &App,
    budget: Budget,
    feed: impl Feed,
    first: Option<Bytes>,
    subscriber: Subscriber,
    max_staleness: Duration,
    access: Access,
) -> Response {
    let content_type = feed.content_type();
    let stop = app.tasks.stop_token();
    let started = Instant::now();
    let last_bookmark = feed.has_grace_period().then_some(started);
    let gauge = app.metrics.api.log_tails.increment_scoped();
    // Charged at once, because the client may never read it.
    let first = stream::iter(first.map(|chunk| Ok(Frame::data(budget.hold(chunk)))));
    let tail = FeedStream {
        feed,
        app: app.clone(),
        stop,
        budget,
        subscriber,
        max_staleness,
        access,
        started,
        last_bookmark,
        pause: Duration::ZERO,
        next_check: Box::pin(tokio::time::sleep_until(started)),
    };
    let rest = stream::unfold(Some(Box::new(tail)), async |tail| tail?.next_frames().await);
    let frames = first.chain(rest.flatten()).map(move |frame| {
        // Counts the stream until the client disconnects.
        let _gauge = &gauge;
        frame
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

/// Charges changes until the chunks that are built from them have been sent.
pub(crate) fn hold_changes<T: 'static>(
    budget: &Budget,
    changes: &[KeyChange],
) -> impl FnOnce(Output<T>) -> Output<T> + use<T> {
    let bytes: usize = changes.iter().map(KeyChange::memory_len).sum();
    hold(budget.overdraw(bytes + loaded_bytes(changes.iter())))
}

/// Like [`hold_changes`], for records.
pub(crate) fn hold_items<T: 'static>(
    budget: &Budget,
    items: &[HistoryItem],
) -> impl FnOnce(Output<T>) -> Output<T> + use<T> {
    let bytes: usize = items.iter().map(HistoryItem::memory_len).sum();
    hold(budget.overdraw(bytes + loaded_bytes(items.iter().filter_map(HistoryItem::as_change))))
}

/// The most memory that values from disk take at a time.
fn loaded_bytes<'a>(changes: impl Iterator<Item = &'a KeyChange>) -> usize {
    let values = changes
        .flat_map(KeyChange::entries)
        .filter(|entry| entry.reference().is_some());
    values
        .map(IndexEntry::stored_len)
        .sum::<usize>()
        .min(LOADED_MAX_BYTES)
}

/// Returns a function that makes an output keep `permit` until the output is dropped.
fn hold<T: 'static>(permit: Permit) -> impl FnOnce(Output<T>) -> Output<T> {
    move |chunks| {
        Box::pin(chunks.inspect(move |_| {
            let _permit = &permit;
        }))
    }
}

/// Waits until this node's data is older than `max`, for a client that waits for changes.
pub(crate) async fn wait_until_stale(app: &App, max: Duration) {
    let started = Instant::now();
    while app.store.staleness().unwrap_or_else(|| started.elapsed()) <= max {
        tokio::time::sleep(STALENESS_CHECK_INTERVAL).await;
    }
}

/// The state of a stream. The client pulls one chunk at a time.
struct FeedStream<F> {
    feed: F,
    app: App,
    stop: StopToken,
    budget: Budget,
    subscriber: Subscriber,
    max_staleness: Duration,
    access: Access,
    started: Instant,
    /// When the stream last reported its staleness.
    last_bookmark: Option<Instant>,
    /// The interval between reads if the last one went up to the newest entry, and otherwise zero.
    pause: Duration,
    /// When the age of the data is checked next. A timer for each event would cost more than the
    /// event.
    next_check: Pin<Box<Sleep>>,
}

impl<F: Feed> FeedStream<F> {
    /// Waits for the next output; `None` when the node stops or the feed is finished. If no
    /// `FeedStream` comes with the output, the stream ends after it.
    async fn next_frames(mut self: Box<Self>) -> Option<(Frames, Option<Box<Self>>)> {
        if let Some(pause) = self.take_pause() {
            self.stop.sleep(pause).await;
        }
        loop {
            // Stores a request that has already arrived, without waiting. The `select!` below does
            // so too, but is never reached while there are always changes to read.
            poll_immediate(pin!(self.feed.receive_request())).await;
            if let Err(error) = self.check_may_continue() {
                return Some((self.error_frames(error), None));
            }
            match self.run_staleness_check() {
                Ok(None) => {}
                Ok(Some(bookmark)) => {
                    return Some((into_frames(single_chunk(bookmark)), Some(self)));
                }
                Err(error) => return Some((self.error_frames(error), None)),
            }
            if self.has_pending() {
                return Some(match self.produce().await {
                    Ok(chunks) => (into_frames(chunks), Some(self)),
                    Err(error) => (self.error_frames(error), None),
                });
            }
            if self.feed.is_finished() {
                return None;
            }
            // All branches are cancel-safe.
            tokio::select! {
                biased;
                () = self.stop.wait_until_requested() => return None,
                () = self.subscriber.wait_until_ready() => {}
                () = self.feed.receive_request() => {}
                () = &mut self.next_check => {}
            }
        }
    }

    /// How long a paced stream waits before its next read: until the end of the current period.
    fn take_pause(&mut self) -> Option<Duration> {
        let period_ms = whole_ms(std::mem::take(&mut self.pause));
        if period_ms == 0 || !self.feed.is_paced() {
            return None;
        }
        // Periods count from the start of each stream, so that streams do not all read at once.
        let elapsed_ms = whole_ms(self.started.elapsed()) % period_ms;
        Some(Duration::from_millis(period_ms - elapsed_ms))
    }

    /// Checks that this node may still use its state, and that the token is still valid.
    fn check_may_continue(&self) -> Result<(), StoreError> {
        let fence = self.app.store.check_not_fenced();
        let access = self.access.revalidate(&self.app);
        fence.and(access)
    }

    /// Whether there are changes to read, or a request of the client to serve.
    fn has_pending(&self) -> bool {
        self.subscriber.caught_up_to().is_none() || self.feed.has_request(&self.subscriber)
    }

    /// If it is time, checks the age of the node's data and schedules the next check. Returns a
    /// bookmark if one is due. While output is pending, the check stays due.
    fn run_staleness_check(&mut self) -> Result<Option<Bytes>, StoreError> {
        let now = Instant::now();
        if now < self.next_check.deadline() {
            return Ok(None);
        }
        // The age is read first: entries that are applied afterwards only make the state newer.
        let age = self.app.store.staleness();
        // What is already here is sent even if the node's data is too old.
        if self.has_pending() {
            return Ok(self.take_due_bookmark(None));
        }
        let is_fresh = age.is_some_and(|age| age <= self.max_staleness);
        let is_in_grace = self.feed.has_grace_period() && now - self.started <= self.max_staleness;
        if !is_fresh && !is_in_grace {
            return Err(StoreError::Stale { age });
        }
        self.next_check
            .as_mut()
            .reset(now + STALENESS_CHECK_INTERVAL);
        Ok(age.and_then(|age| self.take_due_bookmark(Some(age))))
    }

    fn error_frames(&self, error: StoreError) -> Frames {
        stream::iter([Ok(self.feed.error_frame(error))]).boxed()
    }

    /// Returns a bookmark if [`BOOKMARK_INTERVAL`] has passed since the last one, and restarts the
    /// interval. `age` is `None` while output is pending; if the feed has no bookmark then, it
    /// stays due.
    fn take_due_bookmark(&mut self, age: Option<Duration>) -> Option<Bytes> {
        if self
            .last_bookmark
            .is_some_and(|last| last.elapsed() < BOOKMARK_INTERVAL)
        {
            return None;
        }
        let text = self.feed.bookmark(&self.subscriber, age);
        if text.is_some() || age.is_some() {
            self.last_bookmark = Some(Instant::now());
        }
        text
    }

    /// Serves a request, or else one ready subscription.
    async fn produce(&mut self) -> Result<Chunks, StoreError> {
        let output = if self.feed.has_request(&self.subscriber) {
            self.respond().await?
        } else {
            self.read_ready().await?
        };
        if let Some(chunks) = output {
            return Ok(chunks);
        }
        // The caller asks again at once after an empty output. Without a yield, a stream that
        // skips many entries would keep other tasks from running.
        tokio::task::yield_now().await;
        Ok(no_chunks())
    }

    /// Waits for the memory of a large output. False if there is none yet, so that the stream goes
    /// on with its bookmarks, its checks and its other subscriptions.
    async fn wait_for_memory(&mut self) -> Result<bool, StoreError> {
        if let Ok(waited) = timeout(BOOKMARK_INTERVAL, self.budget.wait_for_memory()).await {
            waited?;
            return Ok(true);
        }
        self.budget.check_process_memory()?;
        Ok(false)
    }

    async fn respond(&mut self) -> Result<Option<Chunks>, StoreError> {
        if !self.feed.has_small_responses() && !self.wait_for_memory().await? {
            return Ok(None);
        }
        let Some(chunk) = self.feed.respond(&mut self.subscriber).await? else {
            return Ok(None);
        };
        Ok(Some(self.send(Begun::Whole(chunk), Feed::replay_response)))
    }

    async fn read_ready(&mut self) -> Result<Option<Chunks>, StoreError> {
        let Some((id, from)) = self.subscriber.take_ready() else {
            return Ok(None);
        };
        let may_read = self.budget.has_memory()
            || (self.budget.check_process_memory().is_ok() && self.feed.is_small_read(id, from))
            || self.wait_for_memory().await?;
        if !may_read {
            self.subscriber.resume(id, from);
            return Ok(None);
        }

        let end = self.app.store.next_index();
        let (output, next) = self.read(id, from, end).await?;
        match next {
            Some(next) => self.subscriber.resume(id, next),
            None => self.subscriber.unsubscribe(id),
        }
        let is_caught_up = next.is_some_and(|next| next >= end);
        if is_caught_up {
            self.pause = self.subscriber.read_interval(id);
        }
        Ok(output.map(|output| self.send(output, |feed| feed.replay_read(id, from..next?))))
    }

    /// The chunks for the client. Unless they are small, they are dropped while it does not read.
    fn send(&self, output: Begun, replay: impl FnOnce(&F) -> Option<Replay>) -> Chunks {
        let chunks = match output {
            Begun::Whole(chunk) if chunk.len() <= SLICE_BYTES => return single_chunk(chunk),
            Begun::Whole(chunk) => single_chunk(chunk),
            Begun::Partly(chunks) => chunks,
        };
        match replay(&self.feed) {
            Some(replay) => {
                release_while_unread(&self.app.tasks, self.budget.clone(), chunks, replay)
            }
            None => chunks,
        }
    }

    /// Returns the next output of a subscription, from the cache if possible, and the index to
    /// continue at. `end` is the index after the last applied entry.
    async fn read(
        &mut self,
        id: SubscriptionId,
        from: Index,
        end: Index,
    ) -> Result<(Option<Begun>, Option<Index>), StoreError> {
        let cache = &self.app.caches.feeds;
        let key = self.feed.cache_key(id);
        let purges_end = self.app.store.with_state(StateView::purges_end);
        if let Some(cached) = key.and_then(|key| find_cached(cache, key, from, end))
            && cached.purges_end == purges_end
        {
            if cached.id == id {
                return Ok((Some(Begun::Whole(cached.bytes)), Some(cached.next)));
            }
            // A replay would not give the bytes of an adapted chunk, so a large one is built anew.
            if cached.bytes.len() <= SLICE_BYTES / 2 {
                let chunk = self.feed.with_id(cached.bytes, id);
                return Ok((Some(Begun::Whole(chunk)), Some(cached.next)));
            }
        }

        // The key is asked for again after the read, which may change it. An etcd watch, for
        // example, has one only after it has caught up, but the output of that read is still its
        // own.
        let was_shareable = key.is_some();
        let (chunks, next) = self.feed.read(id, from).await?;
        let output = Begun::new(chunks, &self.budget).await?;

        // The output must advance the index, or the subscription would find the same chunk in the
        // cache for ever.
        if was_shareable
            && let Some(key) = self.feed.cache_key(id)
            && let Some(Begun::Whole(bytes)) = &output
            && let Some(next) = next.filter(|next| *next > from)
        {
            let chunk = CachedChunk {
                id,
                from,
                next,
                is_full: next < end,
                purges_end,
                bytes: bytes.clone(),
            };
            insert_cached(cache, key, chunk);
        }
        Ok((output, next))
    }
}

/// An output whose first chunk is built, so that an error in it can still end the stream properly.
enum Begun {
    /// It has only this chunk.
    Whole(Bytes),
    /// It may have more.
    Partly(Chunks),
}

impl Begun {
    /// `None` if the output is empty.
    async fn new(mut chunks: Chunks, budget: &Budget) -> Result<Option<Self>, StoreError> {
        let Some(first) = chunks.try_next().await? else {
            return Ok(None);
        };
        // Only a small chunk is cached. Reading a second one shows whether there is more.
        let mut second = None;
        if first.len() <= CACHED_CHUNK_MAX_BYTES {
            let Some(chunk) = chunks.try_next().await? else {
                return Ok(Some(Self::Whole(first)));
            };
            second = Some(budget.hold(chunk));
        }
        let taken = ready_chunks([first].into_iter().chain(second));
        Ok(Some(Self::Partly(taken.chain(chunks).boxed())))
    }
}

/// A replay that gets its chunks from the future which `build` returns.
pub(crate) fn replay_with<B>(build: impl Fn() -> B + Send + Sync + 'static) -> Replay
where
    B: Future<Output = Result<Chunks, StoreError>> + Send + 'static,
{
    Box::new(move || stream::once(build()).try_flatten().boxed())
}

/// The chunk that another stream has built from the same index, unless a new read would add to it.
fn find_cached(cache: &FeedCache, key: &str, from: Index, end: Index) -> Option<CachedChunk> {
    lock(cache)
        .get(key)
        .filter(|chunk| chunk.from == from && (chunk.is_full || chunk.next == end))
        .cloned()
}

fn insert_cached(cache: &FeedCache, key: &str, chunk: CachedChunk) {
    let mut chunks = lock(cache);
    if chunks.len() >= CACHED_FEEDS_MAX {
        chunks.clear();
    }
    chunks.insert(key.to_owned(), chunk);
}

/// What a client gets: text, and perhaps a status at the end.
type Frames = BoxStream<'static, Result<Frame<Bytes>, StoreError>>;

fn into_frames(chunks: Chunks) -> Frames {
    chunks.map_ok(Frame::data).boxed()
}

fn ready_chunks(
    chunks: impl IntoIterator<Item = Bytes>,
) -> impl Stream<Item = Result<Bytes, StoreError>> {
    stream::iter(chunks).map(Ok)
}

/// No output.
pub(crate) fn no_chunks() -> Chunks {
    stream::empty().boxed()
}

/// A text in one chunk.
pub(crate) fn single_chunk(text: impl Into<Bytes>) -> Chunks {
    ready_chunks([text.into()]).boxed()
}
