//! `POST /v3/watch`: the changes of keys. Over gRPC, a client may watch many ranges in one stream.
//!
//! # Invariants
//! - EW1 All changes of a revision that a watch sees come in one response, unless its client
//!   accepts fragments.
//! - EW2 A response without changes has a revision up to which no more changes come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::{Budget, Permit};
use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, KeyEntry};
use bytes::Bytes;
use http_body::Frame;

use super::call::{Call, header};
use super::encoding::Encoding;
use super::errors::{
    COMPACTED, DUPLICATE_WATCH, EMPTY_RANGE, EtcdError, NO_LEADER, TOO_MANY_WATCHES, UNKNOWN_OPTION,
};
use super::grpc::{self, MessageStream};
use super::method::Method;
use super::proto::event::EventType;
use super::proto::watch_create_request::Filter;
use super::proto::watch_request::Request::{CancelRequest, CreateRequest, ProgressRequest};
use super::proto::{
    Event, KeyValue, ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use super::status::Status;
use super::translate::range::{self, to_i64, to_key_value};
use crate::api::App;
use crate::api::common::auth::access::{Access, RequestedKeys};
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{self, Chunks, Feed, MAX_STALENESS_DEFAULT};
use crate::store::{ErrorCode, KeyChange, StoreError, UNSORTED_MAX};

/// Maximum bytes of values in a response. It may take several times as much memory.
const RESPONSE_MAX_BYTES: usize = 8 << 20;
/// A fragment ends after this many bytes of values.
const FRAGMENT_BYTES: usize = 2 << 20;
/// Memory of a watch, besides the bounds of its range.
const WATCH_BYTES: usize = 512;
/// The id in responses that are about no single watch.
const NO_WATCH: i64 = -1;

pub(super) async fn watch(app: App, request: Request) -> Result<Response, Status> {
    let encoding = Encoding::from_headers(request.headers());
    let needs_leader = request.headers().get("hasleader").is_some_and(|value| value == "true");
    let budget = request_budget(request.extensions());
    let (mut watches, first) = if grpc::is_stream(&request) {
        let (head, body) = request.into_parts();
        let access = Access::from_extensions(&app, &head.extensions);
        let messages = Some(MessageStream::new(body, &budget)?);
        (WatchStream::new(app.clone(), (access, budget.clone()), encoding, messages), None)
    } else {
        let (call, WatchRequest { request }) =
            Call::read_request(app.clone(), Method::Watch.spec().body, request).await?;
        let Some(CreateRequest(request)) = request else {
            let detail = "a watch begins with create_request; to end it, close the connection";
            return Err(ApiError::new(ErrorCode::BadRequest, detail).into());
        };
        let mut watches = WatchStream::new(app.clone(), (call.access, call.budget), encoding, None);
        let created = watches.create(request)?;
        (watches, Some(encoding.encode_stream_item(&created)))
    };
    watches.needs_leader = needs_leader;
    let initial: Chunks = Box::new(first.into_iter());
    let initial = (initial, watches.next());
    let limits = (MAX_STALENESS_DEFAULT, watches.access.clone());
    Ok(feed::stream_response(&app, budget, watches, initial, limits))
}

/// The watches of a stream.
#[expect(clippy::struct_excessive_bools, reason = "all combinations are possible")]
struct WatchStream {
    app: App,
    access: Access,
    budget: Budget,
    encoding: Encoding,
    /// What the client sends; `None` after its last message.
    messages: Option<MessageStream>,
    /// The message that was not served yet.
    asked: Option<Result<WatchRequest, Status>>,
    watches: BTreeMap<i64, Watch>,
    /// Ids are not used again: a client may still cancel an old watch.
    next_id: i64,
    /// Identifies the only watch.
    name: Option<String>,
    /// The last chunk has more than new changes, so it must not be shared with other streams.
    is_uncacheable: bool,
    /// The client wants to know up to which revision it has all changes.
    wants_progress: bool,
    /// The client wants to know if the node has no leader.
    needs_leader: bool,
    /// The client has sent something that cannot be read.
    is_broken: bool,
}

struct Watch {
    spec: Arc<WatchSpec>,
    /// Changes from here on were not sent yet.
    next: Index,
    /// The watch began in the past. Until it has caught up, a response has many revisions.
    is_behind: bool,
}

/// The range and options of a watch.
struct WatchSpec {
    keys: KeyRange,
    /// Without its filters.
    request: WatchCreateRequest,
    has_puts: bool,
    has_deletes: bool,
    _permit: Permit,
}

impl WatchStream {
    fn new(
        app: App,
        (access, budget): (Access, Budget),
        encoding: Encoding,
        messages: Option<MessageStream>,
    ) -> Self {
        Self {
            app,
            access,
            budget,
            encoding,
            messages,
            asked: None,
            watches: BTreeMap::new(),
            next_id: 0,
            name: None,
            is_uncacheable: true,
            wants_progress: false,
            needs_leader: false,
            is_broken: false,
        }
    }

    /// The index from which changes are missing.
    fn next(&self) -> Index {
        let next = self.watches.values().map(|watch| watch.next).min();
        next.unwrap_or_else(|| self.app.store.next_index())
    }

    fn response(&self, watch_id: i64, revision: Index) -> WatchResponse {
        let header = Some(header(&self.app, revision));
        WatchResponse { header, watch_id, ..WatchResponse::default() }
    }

    fn canceled(&self, watch_id: i64, reason: String) -> WatchResponse {
        let response = self.response(watch_id, self.app.store.revision().0);
        WatchResponse { canceled: true, cancel_reason: reason, ..response }
    }

    /// The response to a watch that does not begin.
    fn refused(&self, reason: String) -> WatchResponse {
        WatchResponse { created: true, ..self.canceled(NO_WATCH, reason) }
    }

    /// Handles a message.
    fn serve(&mut self, request: Result<WatchRequest, Status>) -> Option<WatchResponse> {
        match request.map(|message| message.request) {
            Ok(Some(CreateRequest(request))) => {
                let created = self.create(request);
                Some(created.unwrap_or_else(|error| self.refused(error.message)))
            }
            Ok(Some(CancelRequest(WatchCancelRequest { watch_id }))) => {
                self.watches.remove(&watch_id)?;
                Some(self.canceled(watch_id, String::new()))
            }
            Ok(None) => None,
            Ok(Some(ProgressRequest(_))) => {
                self.wants_progress = true;
                None
            }
            Err(error) => Some(self.refused(error.message)),
        }
    }

    fn create(&mut self, mut request: WatchCreateRequest) -> Result<WatchResponse, Status> {
        // Without a key, a range begins at the first one.
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        let keys =
            range::key_range(key, &request.range_end)?.validated().map_err(ApiError::from)?;
        let keys = RequestedKeys(keys).authorize_read(&self.access)?;
        let (revision, now) = self.app.store.revision();
        let refuse = |error: EtcdError| Ok(self.refused(error.to_string()));
        if request.filters.iter().any(|filter| Filter::try_from(*filter).is_err()) {
            return refuse(UNKNOWN_OPTION);
        }
        if keys.end.as_ref().is_some_and(|end| *end <= keys.start) {
            return refuse(EMPTY_RANGE);
        }
        let is_free = |id: &i64| !self.watches.contains_key(id);
        if request.watch_id == 0 {
            request.watch_id = (self.next_id..i64::MAX).find(is_free).unwrap_or(i64::MAX);
        } else if !is_free(&request.watch_id) {
            return refuse(DUPLICATE_WATCH);
        }
        // The request, the range and the name each have the bounds.
        let bounds = keys.start.len() + keys.end.as_ref().map_or(0, Vec::len);
        let Ok(permit) = self.budget.acquire(WATCH_BYTES + 3 * bounds) else {
            return refuse(TOO_MANY_WATCHES);
        };
        self.next_id = self.next_id.max(request.watch_id.saturating_add(1));
        let (id, next) =
            (request.watch_id, range::revision_index(request.start_revision).unwrap_or(now));
        let filters = std::mem::take(&mut request.filters);
        let has = |filter: Filter| !filters.contains(&filter.into());
        let (has_puts, has_deletes) = (has(Filter::Noput), has(Filter::Nodelete));
        // Without the filters, of which a short compressed message can have thousands.
        let name = || format!("etcd {:?} {request:?} {has_puts} {has_deletes}", self.encoding);
        self.name = self.watches.is_empty().then(name);
        let spec = Arc::new(WatchSpec { keys, request, has_puts, has_deletes, _permit: permit });
        self.watches.insert(id, Watch { spec, next, is_behind: next < now });
        Ok(WatchResponse { created: true, ..self.response(id, revision) })
    }

    /// Finds the next changes. A watch that is behind catches up separately, and the others need
    /// not wait for it.
    fn poll_changes(&mut self) -> Result<Chunks, StoreError> {
        let behind = self.watches.iter().find(|(_, watch)| watch.is_behind);
        let behind = behind.map(|(id, watch)| (vec![*id], watch.next));
        let live = || self.watches.iter().filter(|(_, watch)| !watch.is_behind);
        let next = live().map(|(_, watch)| watch.next).min();
        let live = next.map(|next| {
            let ids = live().filter(|(_, watch)| watch.next == next).map(|(id, _)| *id);
            (ids.collect(), next)
        });
        let mut responses = feed::no_chunks();
        for (ids, next) in behind.into_iter().chain(live) {
            responses = Box::new(responses.chain(self.poll_changes_for(ids, next)?));
        }
        Ok(responses)
    }

    /// Finds changes for watches that have seen all before `next`.
    fn poll_changes_for(&mut self, ids: Vec<i64>, next: Index) -> Result<Chunks, StoreError> {
        let spec = |id: i64| Some((id, self.watches.get(&id)?.spec.clone()));
        let mut specs: Vec<_> = ids.into_iter().filter_map(spec).collect();
        let Some(keys) = specs.iter().map(|(_, spec)| spec.keys.clone()).reduce(covering_range)
        else {
            return Ok(feed::no_chunks());
        };
        // A compaction stops only watches that begin before it.
        let is_behind =
            |(id, _): &(i64, Arc<WatchSpec>)| self.watches.get(id).is_some_and(|it| it.is_behind);
        let compacted = self.app.store.compacted_index();
        let found = match compacted.filter(|first| next < *first && specs.iter().any(is_behind)) {
            Some(first) => Err(StoreError::ChangesForgotten { first }),
            None => self.app.store.changes(next, &keys),
        };
        let (mut changes, next_index, forgotten) = match found {
            Ok((changes, next_index)) => (changes, next_index, None),
            Err(StoreError::ChangesForgotten { first }) => (Vec::new(), next, Some(first)),
            Err(error) => return Err(error),
        };
        let hold = feed::hold_changes(&self.budget, &changes);
        let is_large = |revision: &&[KeyChange]| {
            revision.iter().map(KeyChange::value_bytes).sum::<usize>() > RESPONSE_MAX_BYTES
        };
        let large: Vec<_> = changes.chunk_by(is_same_revision).filter(is_large).collect();
        // The node cancels these watches. Then their clients read all keys again.
        let mut canceled = Vec::new();
        specs.retain(|(id, spec)| {
            let exceeds_response_limit = || large.iter().any(|it| spec.exceeds_response_limit(it));
            let first = forgotten.or_else(|| exceeds_response_limit().then_some(next_index));
            canceled.extend(first.map(|first| (*id, first)));
            first.is_none()
        });
        let (revision, now) = self.app.store.revision();
        let mut is_batched = false;
        for (id, _) in &specs {
            self.watches.entry(*id).and_modify(|watch| {
                is_batched = watch.is_behind;
                (watch.next, watch.is_behind) = (next_index, watch.is_behind && next_index < now);
            });
        }
        let canceled: Vec<_> =
            canceled.into_iter().map(|(id, first)| self.cancel_compacted(id, first)).collect();
        let parts: Vec<_> = if is_batched {
            // The state before a compaction is gone, and Kubernetes expects that here too.
            let oldest = changes.iter_mut().take_while(|change| Some(change.index) <= compacted);
            oldest.for_each(|change| change.before = None);
            vec![(revision, changes)]
        } else {
            let parts = changes.chunk_by(is_same_revision);
            parts.filter_map(|part| Some((part.first()?.index, part.to_vec()))).collect()
        };
        // Each response is built when the client reads it: all together could fill the memory.
        let (app, encoding, specs) = (self.app.clone(), self.encoding, Arc::new(specs));
        let responses = parts.into_iter().flat_map(move |(revision, changes)| {
            let (app, specs, changes) = (app.clone(), specs.clone(), Arc::new(changes));
            let responses = move |position: usize| {
                let (_, spec) = specs.get(position)?;
                Some(spec.clone().responses((app.clone(), encoding), revision, changes.clone()))
            };
            (0..).map_while(responses).flatten()
        });
        Ok(hold(Box::new(canceled.into_iter().chain(responses))))
    }

    /// Cancels a watch, because this node has forgotten the changes before `first`. The response
    /// has no revision. The client gets a new revision when it reads the keys again.
    fn cancel_compacted(&mut self, id: i64, first: Index) -> Bytes {
        self.watches.remove(&id);
        let header = Some(ResponseHeader { revision: 0, ..header(&self.app, first) });
        self.encoding.encode_stream_item(&WatchResponse {
            header,
            watch_id: id,
            canceled: true,
            cancel_reason: COMPACTED.to_string(),
            compact_revision: to_i64(first.get()),
            ..WatchResponse::default()
        })
    }

    /// The progress notification, if the client has requested one and all watches are at the same
    /// index (EW2).
    fn progress(&mut self) -> Option<Bytes> {
        let next = self.next();
        let is_seen = |watch: &Watch| watch.next == next;
        if !self.wants_progress || !self.watches.values().all(is_seen) {
            return None;
        }
        self.wants_progress = false;
        let revision = self.app.store.revision_at(next.previous()?);
        let has_started =
            |watch: &Watch| watch.spec.request.start_revision <= to_i64(revision.get());
        let has_started = !self.watches.is_empty() && self.watches.values().all(has_started);
        has_started.then(|| self.encoding.encode_stream_item(&self.response(NO_WATCH, revision)))
    }
}

/// The smallest range that has both.
fn covering_range(one: KeyRange, other: KeyRange) -> KeyRange {
    let end = one.end.zip(other.end).map(|(one, other)| one.max(other));
    KeyRange { start: one.start.min(other.start), end }
}

fn is_same_revision(one: &KeyChange, other: &KeyChange) -> bool {
    one.index == other.index
}

impl WatchSpec {
    fn matches(&self, change: &KeyChange) -> bool {
        let is_wanted = if change.after.is_some() { self.has_puts } else { self.has_deletes };
        is_wanted && self.keys.contains(&change.key)
    }

    /// Leaves out most changes of other keys. Many of one revision are sorted by key.
    fn narrow<'a>(&self, changes: &'a [KeyChange]) -> &'a [KeyChange] {
        let [first, last] = [changes.first(), changes.last()].map(|it| Some(it?.index));
        if changes.len() <= UNSORTED_MAX || first != last {
            return changes;
        }
        let KeyRange { start, end } = &self.keys;
        let is_before = |change: &KeyChange| change.key.as_bytes() < start.as_slice();
        let (_, changes) = changes.split_at(changes.partition_point(is_before));
        let is_within = |change: &KeyChange| {
            end.as_ref().is_none_or(|end| change.key.as_bytes() < end.as_slice())
        };
        changes.split_at(changes.partition_point(is_within)).0
    }

    fn event_bytes(&self, change: &KeyChange) -> usize {
        let value_len = |entry: &KeyEntry| entry.value().as_bytes().len();
        let before = change.before.as_ref().filter(|_| self.request.prev_kv);
        let both = [change.after.as_ref(), before];
        both.into_iter().flatten().map(value_len).sum()
    }

    /// Whether a revision has more than fits into a response (EW1).
    fn exceeds_response_limit(&self, revision: &[KeyChange]) -> bool {
        let matching = self.narrow(revision).iter().filter(|change| self.matches(change));
        !self.request.fragment
            && matching.map(|it| self.event_bytes(it)).sum::<usize>() > RESPONSE_MAX_BYTES
    }

    /// The response with changes up to a revision, in fragments if the client accepts them.
    fn responses(
        self: Arc<Self>,
        (app, encoding): (App, Encoding),
        revision: Index,
        changes: Arc<Vec<KeyChange>>,
    ) -> impl Iterator<Item = Bytes> {
        let mut sent = 0;
        std::iter::from_fn(move || {
            let rest = self.narrow(&changes).iter().enumerate().skip(sent);
            let mut rest = rest.filter(|(_, change)| self.matches(change)).peekable();
            rest.peek()?;
            let (mut events, mut bytes) = (Vec::new(), 0_usize);
            let has_capacity = |bytes| !self.request.fragment || bytes < FRAGMENT_BYTES;
            while has_capacity(bytes)
                && let Some((_, change)) = rest.next()
            {
                bytes = bytes.saturating_add(self.event_bytes(change));
                events.push(self.event(change));
            }
            sent = rest.peek().map_or(usize::MAX, |(position, _)| *position);
            Some(encoding.encode_stream_item(&WatchResponse {
                header: Some(header(&app, revision)),
                watch_id: self.request.watch_id,
                fragment: rest.peek().is_some(),
                events,
                ..WatchResponse::default()
            }))
        })
    }

    fn event(&self, change: &KeyChange) -> Event {
        let to_key_value = |entry| to_key_value(&change.key, entry, false);
        let (kind, kv) = if let Some(entry) = &change.after {
            (EventType::Put, to_key_value(entry))
        } else {
            let (key, revision) = (change.key.as_bytes().to_vec(), to_i64(change.index.get()));
            (EventType::Delete, KeyValue { key, mod_revision: revision, ..KeyValue::default() })
        };
        let before = change.before.as_ref().filter(|_| self.request.prev_kv);
        Event { r#type: kind.into(), kv: Some(kv), prev_kv: before.map(to_key_value) }
    }
}

impl Feed for WatchStream {
    fn content_type(&self) -> HeaderValue {
        self.encoding.content_type()
    }

    fn cache_key(&self) -> Option<&str> {
        let is_uncacheable = self.is_uncacheable || self.asked.is_some() || self.wants_progress;
        self.name.as_deref().filter(|_| self.watches.len() == 1 && !is_uncacheable)
    }

    /// gRPC streams share a connection, so their chunks are already sent together.
    fn is_paced(&self) -> bool {
        self.encoding == Encoding::Json
    }

    /// Clients watch again at once when a watch ends.
    fn has_grace_period(&self) -> bool {
        true
    }

    async fn wait_for_request(&mut self) {
        let Some(messages) = self.messages.as_mut().filter(|_| self.asked.is_none()) else {
            return std::future::pending().await;
        };
        match messages.next().await {
            Ok(Some(message)) => {
                self.asked = Some(self.encoding.decode(&message).map_err(Status::from));
            }
            // A client that has sent its last message still listens.
            Ok(None) => self.messages = None,
            Err(error) => {
                (self.messages, self.asked, self.is_broken) = (None, Some(Err(error)), true);
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.is_broken || (self.encoding == Encoding::Json && self.watches.is_empty())
    }

    fn has_pending(&self, next: Index, applied: Option<Index>) -> bool {
        self.asked.is_some() || applied >= Some(next)
    }

    /// Each response in a chunk of its own: some clients parse chunks.
    async fn read(&mut self, next: Index) -> Result<(Chunks, Index), StoreError> {
        // The only watch may have sent the cached chunk of another stream.
        if self.watches.len() == 1 {
            self.watches.values_mut().for_each(|watch| watch.next = watch.next.max(next));
        }
        self.is_uncacheable = self.asked.is_some()
            || self.wants_progress
            || self.watches.values().any(|watch| watch.is_behind);
        let responses: Chunks = match self.asked.take() {
            Some(request) => {
                let response = self.serve(request);
                let created = response.as_ref().and_then(|it| self.watches.get(&it.watch_id));
                // A lower bound, so that a request takes no time for each other watch.
                let next = created.map_or(next, |watch| watch.next.min(next));
                let response = response.map(|response| self.encoding.encode_stream_item(&response));
                if self.watches.len() > 1 && !self.wants_progress {
                    return Ok((Box::new(response.into_iter()), next));
                }
                if self.next() < self.app.store.next_index() {
                    // Progress comes after the changes that are already there.
                    return Ok((Box::new(response.into_iter()), self.next()));
                }
                Box::new(response.into_iter())
            }
            None => self.poll_changes()?,
        };
        let responses = responses.chain(self.progress());
        Ok((Box::new(responses), self.next()))
    }

    fn bookmark(&self, upto: Option<Index>, _: Option<Duration>) -> Option<Bytes> {
        let (upto, revision) = (upto?, self.app.store.revision_at(upto?));
        let seen = self.watches.values().filter(|watch| watch.next <= upto.next());
        let specs = seen.map(|watch| &watch.spec.request);
        let has_started = |it: &&WatchCreateRequest| it.start_revision <= to_i64(revision.get());
        let specs = specs.filter(|it| it.progress_notify).filter(has_started);
        let lines =
            specs.map(|it| self.encoding.encode_stream_item(&self.response(it.watch_id, revision)));
        Some(lines.collect::<Vec<_>>().concat().into()).filter(|lines: &Bytes| !lines.is_empty())
    }

    /// Some clients end all their watches after the error "no leader". So the node sends this error
    /// only to clients that have asked for it.
    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        let is_stale = matches!(error, StoreError::Stale { .. });
        let status: Status =
            if is_stale && self.needs_leader { NO_LEADER.into() } else { error.into() };
        status.into_frame(self.encoding)
    }
}
