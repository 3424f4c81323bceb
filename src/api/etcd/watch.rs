//! `POST /v3/watch`: the changes of keys. Over gRPC, a client may watch many ranges in one stream.
//!
//! # Invariants
//! - A response without changes has a revision up to which no more changes come.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::{Budget, Exhausted, Permit, Resource};
use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, Key};
use bytes::Bytes;
use http_body::Frame;

use super::call::{self, Call, header};
use super::encoding::Encoding;
use super::errors::{
    COMPACTED, DUPLICATE_WATCH, EMPTY_RANGE, EtcdError, NO_LEADER, UNKNOWN_OPTION,
};
use super::grpc::MessageStream;
use super::proto::watch_create_request::Filter;
use super::proto::watch_request::Request::{CancelRequest, CreateRequest, ProgressRequest};
use super::proto::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use super::status::Status;
use super::translate::range::{self, to_i64};
use super::watch_events::{EventFormat, Events, with_watch_id};
use crate::api::app::App;
use crate::api::auth::access::{Access, RequestedKeys};
use crate::api::common::error::ApiError;
use crate::api::service::feed::{self, Chunks, Feed, MAX_STALENESS_DEFAULT, Replay};
use crate::store::{ErrorCode, StateHead, StateView, StoreError, Subscriber, SubscriptionId};

/// Memory of a watch and its subscription, besides the bounds of its range.
const WATCH_BYTES: usize = 1 << 10;
/// The id in responses that are about no single watch.
const NO_WATCH: i64 = -1;
/// The id with which a client lets the node choose one.
const AUTO_WATCH_ID: i64 = 0;

pub(super) async fn watch(mut call: Call, body: Body) -> Result<Response, Status> {
    let Call {
        app,
        access,
        budget,
        encoding,
        ..
    } = call.clone();
    app.store.check_has_data()?;
    let needs_leader = call::requires_leader(&call.head.headers);
    let mut subscriber = app.store.subscriber();
    let (mut watches, first) = if call.is_grpc_client {
        let messages = Some(MessageStream::new(body, &budget)?);
        let watches = WatchStream::new(app.clone(), access, budget.clone(), encoding, messages);
        (watches, None)
    } else {
        let WatchRequest { request } = call.read_message(body).await?;
        let Some(CreateRequest(request)) = request else {
            let detail = "a watch begins with create_request; to end it, close the connection";
            return Err(ApiError::new(ErrorCode::BadRequest, detail).into());
        };
        let mut watches = WatchStream::new(app.clone(), access, budget.clone(), encoding, None);
        let created = watches.create(request, &mut subscriber)?;
        (watches, Some(encoding.encode_stream_item(&created)))
    };
    watches.needs_leader = needs_leader;

    let max_staleness = if needs_leader {
        call::leaderless_max(&app)
    } else {
        MAX_STALENESS_DEFAULT
    };
    let access = watches.access.clone();
    Ok(feed::stream_response(
        &app,
        budget,
        watches,
        first,
        subscriber,
        max_staleness,
        access,
    ))
}

/// The watches of a stream.
struct WatchStream {
    app: App,
    access: Access,
    budget: Budget,
    encoding: Encoding,
    /// What the client sends; `None` after its last message.
    messages: Option<MessageStream>,
    /// The message that was not served yet.
    request: Option<Result<WatchRequest, Status>>,
    watches: BTreeMap<i64, Watch>,
    /// The ids that the node chooses are not used again: a client may still cancel an old watch.
    next_id: i64,
    /// The client wants to know up to which revision it has all changes.
    wants_progress: bool,
    /// The client wants to know if the node has no leader.
    needs_leader: bool,
    /// The client has sent something that cannot be read.
    is_broken: bool,
    /// The last read, if its watch was behind.
    last_batch: Option<Batch>,
    /// The watch and the first index of the last read, if a replay would give other bytes.
    last_unrepeatable: Option<(i64, Index)>,
}

/// What shapes the response of a watch that is behind.
#[derive(Clone, Copy)]
struct Batch {
    watch_id: i64,
    from: Index,
    /// See [`Events::batch_revision`].
    revision: Index,
    /// See [`Events::compacted`].
    compacted: Option<Index>,
}

struct Watch {
    keys: KeyRange,
    format: EventFormat,
    cache_key: String,
    start_revision: i64,
    wants_bookmarks: bool,
    /// The watch began in the past. Until it has caught up, a response has many revisions.
    is_behind: bool,
    _permit: Permit,
}

impl WatchStream {
    fn new(
        app: App,
        access: Access,
        budget: Budget,
        encoding: Encoding,
        messages: Option<MessageStream>,
    ) -> Self {
        Self {
            app,
            access,
            budget,
            encoding,
            messages,
            request: None,
            watches: BTreeMap::new(),
            next_id: 0,
            wants_progress: false,
            needs_leader: false,
            is_broken: false,
            last_batch: None,
            last_unrepeatable: None,
        }
    }

    fn response(&self, watch_id: i64, revision: Index) -> WatchResponse {
        let header = Some(header(&self.app, revision));
        WatchResponse {
            header,
            watch_id,
            ..WatchResponse::default()
        }
    }

    fn canceled(&self, watch_id: i64, reason: String) -> WatchResponse {
        let response = self.response(watch_id, self.app.store.revision());
        WatchResponse {
            canceled: true,
            cancel_reason: reason,
            ..response
        }
    }

    /// The response to a watch that does not begin.
    fn refused(&self, reason: String) -> WatchResponse {
        WatchResponse {
            created: true,
            ..self.canceled(NO_WATCH, reason)
        }
    }

    /// Handles a message of the client, and returns the response if one is due now.
    fn serve(
        &mut self,
        request: Result<WatchRequest, Status>,
        subscriber: &mut Subscriber,
    ) -> Result<Option<WatchResponse>, Status> {
        match request?.request {
            Some(CreateRequest(request)) => self.create(request, subscriber).map(Some),
            Some(CancelRequest(WatchCancelRequest { watch_id })) => {
                subscriber.unsubscribe(watch_id);
                if self.watches.remove(&watch_id).is_none() {
                    return Ok(None);
                }
                Ok(Some(self.canceled(watch_id, String::new())))
            }
            Some(ProgressRequest(_)) => {
                self.wants_progress = true;
                Ok(None)
            }
            None => Ok(None),
        }
    }

    /// Starts a watch. Returns the response that says whether it was created or refused.
    fn create(
        &mut self,
        mut request: WatchCreateRequest,
        subscriber: &mut Subscriber,
    ) -> Result<WatchResponse, Status> {
        let keys = self.readable_keys(&request)?;
        let StateHead {
            revision,
            next_index,
        } = self.app.store.state_head();
        let id = check_options(&request, &keys).and_then(|()| self.assign_id(request.watch_id));
        let id = match id {
            Ok(id) => id,
            Err(error) => return Ok(self.refused(error.to_string())),
        };
        request.watch_id = id;

        let from = range::revision_index(request.start_revision).unwrap_or(next_index);
        let format = EventFormat::new(&request, self.encoding);
        let cache_key = format.cache_key(&keys);
        // The bounds of the range are stored three times: in the watch, in its topic, and in the
        // tree of idle subscriptions.
        let bounds_len = keys.start.len() + keys.end.as_ref().map_or(0, Vec::len);
        let permit = self
            .budget
            .acquire(WATCH_BYTES + 3 * bounds_len + cache_key.capacity())?;

        subscriber.subscribe(id, keys.clone(), from);
        let watch = Watch {
            keys,
            format,
            cache_key,
            start_revision: request.start_revision,
            wants_bookmarks: request.progress_notify,
            is_behind: from < next_index,
            _permit: permit,
        };
        self.watches.insert(id, watch);
        Ok(WatchResponse {
            created: true,
            ..self.response(id, revision)
        })
    }

    /// The keys to watch, if the client may read them.
    fn readable_keys(&self, request: &WatchCreateRequest) -> Result<KeyRange, Status> {
        // Without a key, a range begins at the first one.
        let key = if request.key.is_empty() {
            &[0][..]
        } else {
            &request.key
        };
        let keys = range::key_range(key, &request.range_end)?
            .validated()
            .map_err(ApiError::from)?;
        let authorized = RequestedKeys(keys).authorize_read(&self.access);
        let audit = &self.app.caches.audit;
        match &authorized {
            Ok(keys) => audit.log_changes_read("watch", &self.access, keys),
            Err(error) => {
                audit.log_if_denied(&axum::http::Method::POST, "/v3/watch", &self.access, error);
            }
        }
        Ok(authorized?)
    }

    /// The id of a new watch: the one that the client has requested, or else the next free one.
    fn assign_id(&mut self, requested: i64) -> Result<i64, EtcdError> {
        let is_free = |id: &i64| !self.watches.contains_key(id);
        if requested == AUTO_WATCH_ID {
            let id = (self.next_id..i64::MAX).find(is_free).unwrap_or(i64::MAX);
            self.next_id = id.saturating_add(1);
            Ok(id)
        } else if is_free(&requested) {
            Ok(requested)
        } else {
            Err(DUPLICATE_WATCH)
        }
    }

    /// The next responses of a watch, and the index to continue at.
    async fn read_events(&mut self, id: i64, from: Index) -> Result<(Chunks, Index), StoreError> {
        let store = &self.app.store;
        let Some(watch) = self.watches.get_mut(&id) else {
            return Ok((feed::no_chunks(), from));
        };
        // A compaction stops only watches that begin before it.
        let compacted = if watch.is_behind {
            store.compacted_index()
        } else {
            None
        };
        if let Some(first) = compacted
            && from < first
        {
            let first = first.max(store.with_state(StateView::history_start));
            return Err(StoreError::Compacted {
                first,
                first_unix_ms: None,
            });
        }
        let (page, _permit) = store.read_changes(&self.budget, from, &watch.keys).await?;
        let StateHead {
            revision,
            next_index,
        } = store.state_head();
        self.last_batch = watch.is_behind.then_some(Batch {
            watch_id: id,
            from,
            revision,
            compacted,
        });
        // Once a watch has caught up, it never counts as behind again.
        watch.is_behind &= page.next < next_index;
        let next = page.next;
        let events = Self::events(&self.app, &self.budget, watch.format, self.last_batch);
        let responses = events.of_page(page, &watch.keys).await?;
        self.last_unrepeatable = (!responses.is_repeatable).then_some((id, from));
        Ok((responses.chunks, next))
    }

    fn events(app: &App, budget: &Budget, format: EventFormat, batch: Option<Batch>) -> Events {
        Events {
            app: app.clone(),
            budget: budget.clone(),
            format,
            header: header(app, Index::default()),
            compacted: batch.and_then(|batch| batch.compacted),
            batch_revision: batch.map(|batch| batch.revision),
        }
    }

    /// Cancels a watch, because this node has forgotten the changes before `first`. The response
    /// has no revision. The client gets a new revision when it reads the keys again.
    fn cancel_compacted(&mut self, id: i64, first: Index, erased: Option<&Key>) -> Bytes {
        self.watches.remove(&id);
        let cancel_reason = match erased {
            Some(key) => format!(
                "{COMPACTED}: values of {:?} were erased",
                key.to_string_lossy()
            ),
            None => COMPACTED.to_string(),
        };
        let header = Some(ResponseHeader {
            revision: 0,
            ..header(&self.app, first)
        });
        self.encoding.encode_stream_item(&WatchResponse {
            header,
            watch_id: id,
            canceled: true,
            cancel_reason,
            compact_revision: to_i64(first.get()),
            ..WatchResponse::default()
        })
    }

    /// The revision up to which all watches have sent their changes, if none has more.
    fn sent_revision(&self, subscriber: &Subscriber) -> Option<Index> {
        let last_read = subscriber.caught_up_to()?.previous().unwrap_or_default();
        Some(self.app.store.revision_at(last_read))
    }

    /// The progress notification that the client has requested.
    fn progress(&mut self, subscriber: &Subscriber) -> Option<WatchResponse> {
        let revision = self.sent_revision(subscriber)?;
        self.wants_progress = false;
        let have_started = self
            .watches
            .values()
            .all(|watch| watch.has_started(revision));
        (have_started && !self.watches.is_empty()).then(|| self.response(NO_WATCH, revision))
    }
}

/// Refuses a watch whose start, filters or range are invalid.
fn check_options(request: &WatchCreateRequest, keys: &KeyRange) -> Result<(), EtcdError> {
    if request.start_revision < 0 {
        return Err(COMPACTED);
    }
    let is_unknown = |filter: &i32| Filter::try_from(*filter).is_err();
    if request.filters.iter().any(is_unknown) {
        return Err(UNKNOWN_OPTION);
    }
    if keys.end.as_ref().is_some_and(|end| *end <= keys.start) {
        return Err(EMPTY_RANGE);
    }
    Ok(())
}

impl Watch {
    fn has_started(&self, revision: Index) -> bool {
        self.start_revision <= to_i64(revision.get())
    }
}

impl Feed for WatchStream {
    fn content_type(&self) -> HeaderValue {
        self.encoding.content_type()
    }

    fn cache_key(&self, id: SubscriptionId) -> Option<&str> {
        self.watches
            .get(&id)
            .filter(|watch| !watch.is_behind)
            .map(|watch| watch.cache_key.as_str())
    }

    fn with_id(&self, chunk: Bytes, id: SubscriptionId) -> Bytes {
        with_watch_id(&chunk, id)
    }

    /// gRPC streams share a connection, so their chunks are already sent together.
    fn is_paced(&self) -> bool {
        self.encoding == Encoding::Json
    }

    /// Clients watch again at once when a watch ends.
    fn has_grace_period(&self) -> bool {
        true
    }

    async fn receive_request(&mut self) {
        let messages = match &mut self.messages {
            // The next message is read only after the previous one has been served.
            Some(messages) if self.request.is_none() => messages,
            _ => return std::future::pending().await,
        };
        match messages.next().await {
            Ok(Some(message)) => {
                self.request = Some(self.encoding.decode(&message).map_err(Status::from));
            }
            // A client that has sent its last message still listens.
            Ok(None) => self.messages = None,
            Err(error) => {
                self.messages = None;
                self.request = Some(Err(error));
                self.is_broken = true;
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.is_broken || (self.encoding == Encoding::Json && self.watches.is_empty())
    }

    fn has_request(&self, subscriber: &Subscriber) -> bool {
        self.request.is_some() || (self.wants_progress && subscriber.caught_up_to().is_some())
    }

    fn has_small_responses(&self) -> bool {
        true
    }

    async fn respond(&mut self, subscriber: &mut Subscriber) -> Result<Option<Bytes>, StoreError> {
        let response = match self.request.take() {
            Some(request) => match self.serve(request, subscriber) {
                // Clients give up a refused watch, but resume all watches of a stream that fails.
                Err(status) if status.cause.code() == ErrorCode::Overloaded => {
                    return Err(Exhausted(Resource::Memory).into());
                }
                Err(status) => Some(self.refused(status.message)),
                Ok(response) => response,
            },
            None => self.progress(subscriber),
        };
        Ok(response.map(|response| self.encoding.encode_stream_item(&response)))
    }

    async fn read(
        &mut self,
        id: SubscriptionId,
        from: Index,
    ) -> Result<(Chunks, Option<Index>), StoreError> {
        match self.read_events(id, from).await {
            Ok((responses, next)) => Ok((responses, Some(next))),
            Err(StoreError::Compacted { first, .. }) => Ok((
                feed::single_chunk(self.cancel_compacted(id, first, None)),
                None,
            )),
            Err(StoreError::Erased { key, first }) => Ok((
                feed::single_chunk(self.cancel_compacted(id, first, Some(&key))),
                None,
            )),
            Err(error) => Err(error),
        }
    }

    fn is_small_read(&self, id: SubscriptionId, from: Index) -> bool {
        let watch = self.watches.get(&id);
        watch.is_some_and(|watch| self.app.store.has_small_changes(from, &watch.keys))
    }

    fn replay_read(&self, id: SubscriptionId, indexes: Range<Index>) -> Option<Replay> {
        // Some clients of the JSON gateway need each line in one chunk.
        if self.encoding == Encoding::Json || self.last_unrepeatable == Some((id, indexes.start)) {
            return None;
        }
        let watch = self.watches.get(&id)?;
        let is_this_read = |batch: &Batch| batch.watch_id == id && batch.from == indexes.start;
        let batch = self.last_batch.filter(is_this_read);
        let events = Self::events(&self.app, &self.budget, watch.format, batch);
        let keys = watch.keys.clone();
        Some(feed::replay_with(move || {
            let events = events.clone();
            let keys = keys.clone();
            let indexes = indexes.clone();
            async move {
                let store = &events.app.store;
                let page = store.reread_changes(&events.budget, indexes, &keys).await?;
                Ok(events.of_page(page, &keys).await?.chunks)
            }
        }))
    }

    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes> {
        // Without an age, there is more to read.
        age?;
        let revision = self.sent_revision(subscriber)?;
        let mut responses = Vec::new();
        for (id, watch) in &self.watches {
            if watch.wants_bookmarks && watch.has_started(revision) {
                let response = self.response(*id, revision);
                responses.push(self.encoding.encode_stream_item(&response));
            }
        }
        if responses.is_empty() {
            return None;
        }
        Some(responses.concat().into())
    }

    /// Some clients end all their watches after the error "no leader". So the node sends this error
    /// only to clients that have asked for it.
    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        let is_stale = matches!(error, StoreError::Stale { .. });
        let status: Status = if is_stale && self.needs_leader {
            NO_LEADER.into()
        } else {
            error.into()
        };
        status.into_frame(self.encoding)
    }
}
