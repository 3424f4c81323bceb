//! `POST /v3/watch`: the changes of keys. Over gRPC, a client may watch many ranges in one stream.
//!
//! # Invariants
//! - A response without changes has a revision up to which no more changes come.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::{Budget, Exhausted, Permit, Resource};
use bitacora_state::command::txn::KeyRange;
use bitacora_types::Index;
use bytes::Bytes;
use http_body::Frame;

use super::call::{self, Call, header};
use super::encoding::Encoding;
use super::errors::{
    COMPACTED, DUPLICATE_WATCH, EMPTY_RANGE, EtcdError, NO_LEADER, UNKNOWN_OPTION,
};
use super::grpc::{self, MessageStream};
use super::method::Method;
use super::proto::watch_create_request::Filter;
use super::proto::watch_request::Request::{CancelRequest, CreateRequest, ProgressRequest};
use super::proto::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use super::status::Status;
use super::translate::range::{self, to_i64};
use super::watch_events::{EventFormat, Events, with_watch_id};
use crate::api::App;
use crate::api::common::auth::access::{Access, RequestedKeys};
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{self, Chunks, Feed, MAX_STALENESS_DEFAULT};
use crate::store::{ErrorCode, StateHead, StateView, StoreError, Subscriber, SubscriptionId};

/// Memory of a watch and its subscription, besides the bounds of its range.
const WATCH_BYTES: usize = 1 << 10;
/// The id in responses that are about no single watch.
const NO_WATCH: i64 = -1;

pub(super) async fn watch(app: App, request: Request) -> Result<Response, Status> {
    let encoding = Encoding::from_headers(request.headers());
    let needs_leader = call::requires_leader(request.headers());
    let budget = request_budget(request.extensions());
    let mut subscriber = app.store.subscriber();
    let (mut watches, first) = if grpc::is_stream(&request) {
        let (head, body) = request.into_parts();
        let access = Access::from_extensions(&app, &head.extensions);
        let messages = Some(MessageStream::new(body, &budget)?);
        (
            WatchStream::new(app.clone(), (access, budget.clone()), encoding, messages),
            None,
        )
    } else {
        let (call, WatchRequest { request }) =
            Call::read_request(app.clone(), Method::Watch.spec().body, request).await?;
        let Some(CreateRequest(request)) = request else {
            let detail = "a watch begins with create_request; to end it, close the connection";
            return Err(ApiError::new(ErrorCode::BadRequest, detail).into());
        };
        let mut watches = WatchStream::new(app.clone(), (call.access, call.budget), encoding, None);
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
            request: None,
            watches: BTreeMap::new(),
            next_id: 0,
            wants_progress: false,
            needs_leader: false,
            is_broken: false,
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

    /// Handles a message.
    fn serve(
        &mut self,
        request: Result<WatchRequest, Status>,
        subscriber: &mut Subscriber,
    ) -> Result<Option<WatchResponse>, Status> {
        match request?.request {
            Some(CreateRequest(request)) => self.create(request, subscriber).map(Some),
            Some(CancelRequest(WatchCancelRequest { watch_id })) => {
                subscriber.unsubscribe(watch_id);
                Ok(self
                    .watches
                    .remove(&watch_id)
                    .map(|_| self.canceled(watch_id, String::new())))
            }
            Some(ProgressRequest(_)) => {
                self.wants_progress = true;
                Ok(None)
            }
            None => Ok(None),
        }
    }

    fn create(
        &mut self,
        mut request: WatchCreateRequest,
        subscriber: &mut Subscriber,
    ) -> Result<WatchResponse, Status> {
        // Without a key, a range begins at the first one.
        let key = if request.key.is_empty() {
            &[0][..]
        } else {
            &request.key
        };
        let keys = range::key_range(key, &request.range_end)?
            .validated()
            .map_err(ApiError::from)?;
        let keys = RequestedKeys(keys)
            .authorize_read(&self.access)
            .inspect_err(|error| {
                let audit = &self.app.caches.audit;
                audit.log_if_denied(&axum::http::Method::POST, "/v3/watch", &self.access, error);
            })?;
        let StateHead {
            revision,
            next_index: now,
        } = self.app.store.state_head();
        let refuse = |error: EtcdError| Ok(self.refused(error.to_string()));
        if request.start_revision < 0 {
            return refuse(COMPACTED);
        }
        if request
            .filters
            .iter()
            .any(|filter| Filter::try_from(*filter).is_err())
        {
            return refuse(UNKNOWN_OPTION);
        }
        if keys.end.as_ref().is_some_and(|end| *end <= keys.start) {
            return refuse(EMPTY_RANGE);
        }
        let is_free = |id: &i64| !self.watches.contains_key(id);
        if request.watch_id == 0 {
            request.watch_id = (self.next_id..i64::MAX).find(is_free).unwrap_or(i64::MAX);
            self.next_id = request.watch_id.saturating_add(1);
        } else if !is_free(&request.watch_id) {
            return refuse(DUPLICATE_WATCH);
        }
        // The watch, its topic and the tree of idle subscriptions each have the bounds.
        let bounds = keys.start.len() + keys.end.as_ref().map_or(0, Vec::len);
        let WatchCreateRequest {
            watch_id: id,
            start_revision,
            progress_notify,
            ..
        } = request;
        let from = range::revision_index(start_revision).unwrap_or(now);
        let format = EventFormat::new(&request, self.encoding);
        let cache_key = format.cache_key(&keys);
        let permit = self
            .budget
            .acquire(WATCH_BYTES + 3 * bounds + cache_key.capacity())?;
        subscriber.subscribe(id, keys.clone(), from);
        let wants_bookmarks = progress_notify;
        let is_behind = from < now;
        let watch = Watch {
            keys,
            format,
            cache_key,
            start_revision,
            wants_bookmarks,
            is_behind,
            _permit: permit,
        };
        self.watches.insert(id, watch);
        Ok(WatchResponse {
            created: true,
            ..self.response(id, revision)
        })
    }

    /// The next responses of a watch, and the index to continue at.
    async fn read_events(&mut self, id: i64, from: Index) -> Result<(Chunks, Index), StoreError> {
        let store = &self.app.store;
        let Some(watch) = self.watches.get_mut(&id) else {
            return Ok((feed::no_chunks(), from));
        };
        // A compaction stops only watches that begin before it.
        let compacted = store.compacted_index().filter(|_| watch.is_behind);
        if let Some(first) = compacted.filter(|first| from < *first) {
            let first = first.max(store.with_state(StateView::history_start));
            return Err(StoreError::Compacted {
                first,
                first_unix_ms: None,
            });
        }
        let (page, _permit) = store.read_changes(&self.budget, from, &watch.keys).await?;
        let StateHead {
            revision,
            next_index: now,
        } = store.state_head();
        let batch_revision = watch.is_behind.then_some(revision);
        watch.is_behind &= page.next < now;
        let events = Events {
            app: self.app.clone(),
            budget: self.budget.clone(),
            format: watch.format,
            compacted,
            batch_revision,
        };
        let responses = match page.large {
            Some(index) => Box::pin(events.of_large_record(index, watch.keys.clone())).await?,
            None => events.of_changes(page.changes).await,
        };
        Ok((responses, page.next))
    }

    /// Cancels a watch, because this node has forgotten the changes before `first`. The response
    /// has no revision. The client gets a new revision when it reads the keys again.
    fn cancel_compacted(&mut self, id: i64, first: Index) -> Bytes {
        self.watches.remove(&id);
        let header = Some(ResponseHeader {
            revision: 0,
            ..header(&self.app, first)
        });
        self.encoding.encode_stream_item(&WatchResponse {
            header,
            watch_id: id,
            canceled: true,
            cancel_reason: COMPACTED.to_string(),
            compact_revision: to_i64(first.get()),
            ..WatchResponse::default()
        })
    }

    /// The revision up to which all watches have sent their changes, if none has more.
    fn sent_revision(&self, subscriber: &Subscriber) -> Option<Index> {
        Some(
            self.app
                .store
                .revision_at(subscriber.caught_up_to()?.previous().unwrap_or_default()),
        )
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

    async fn wait_for_request(&mut self) {
        let Some(messages) = self.messages.as_mut().filter(|_| self.request.is_none()) else {
            return std::future::pending().await;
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

    async fn respond(&mut self, subscriber: &mut Subscriber) -> Result<Option<Bytes>, StoreError> {
        let response = match self.request.take() {
            Some(request) => match self.serve(request, subscriber) {
                // Clients give up a refused watch, but resume all watches of a stream that fails.
                Err(status) if status.cause.code() == ErrorCode::Overloaded => {
                    return Err(Exhausted(Resource::Memory).into());
                }
                served => served.unwrap_or_else(|status| Some(self.refused(status.message))),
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
            Err(StoreError::Compacted { first, .. }) => {
                Ok((feed::single_chunk(self.cancel_compacted(id, first)), None))
            }
            read => read.map(|(responses, next)| (responses, Some(next))),
        }
    }

    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes> {
        let revision = age.and_then(|_| self.sent_revision(subscriber))?;
        let watches = self.watches.iter();
        let watches = watches.filter(|(_, it)| it.wants_bookmarks && it.has_started(revision));
        let lines = watches.map(|(id, _)| {
            self.encoding
                .encode_stream_item(&self.response(*id, revision))
        });
        Some(lines.collect::<Vec<_>>().concat().into()).filter(|lines: &Bytes| !lines.is_empty())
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
