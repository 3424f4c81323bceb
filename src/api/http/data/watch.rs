//! `GET /v1/watch`: the changes of keys, as they are applied.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_api_types::WatchEvent;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{ChangePage, Coverage, HistoryItem, KeyChange};
use bitacora_types::{Index, Key, whole_ms};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http_body::Frame;
use tokio::time::Instant;

use super::framing::{self, Framing};
use super::moment::Moment;
use super::records::{Encoder, View};
use crate::api::app::App;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{item, json_len};
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::service::feed::{self, Chunks, Feed, Replay};
use crate::api::service::read;
use crate::store::{
    Consistency, ListQuery, STREAM_READ_TIMEOUT, Store, StoreError, Subscriber, SubscriptionId,
};

/// Keys in one line of the current state.
const STATE_LINE_KEYS: usize = 1000;

/// Parameters of `GET /v1/watch`.
pub(crate) const WATCH_PARAMS: &[Param] = &[
    params::KEY,
    params::PREFIX,
    params::START,
    params::END,
    Param::new(
        "from",
        ParamKind::Text("At", None),
        "The first index, or its time; default: the next one.",
    ),
    Param::new(
        "state",
        ParamKind::Flag(false),
        "Sends the current keys first; not with `from`.",
    ),
    Param::new(
        "prev",
        ParamKind::Flag(false),
        "Adds what the key was before each change.",
    ),
    framing::MAX_STALENESS,
    framing::HISTORY_ID,
];

/// `GET /v1/watch`.
pub(crate) async fn watch(mut context: Context) -> Result<Response, ApiError> {
    let keys = context
        .params
        .key_range()?
        .authorize_read(&context.access)?;
    let from = Moment::take_past(&mut context, "from")?;
    let params = &mut context.params;
    let with_state = params.flag("state", false)?;
    let with_prev = params.flag("prev", false)?;
    let max_staleness = framing::take_max_staleness(params)?;
    if with_state && from.is_some() {
        return Err(params::bad_parameter(
            "state",
            "gives the current keys, so it needs no from=",
        ));
    }
    context.app.store.wait_for_known_staleness().await;
    context.app.store.check_has_data()?;
    let history_id = framing::check_history_id(&mut context.params, &context.app.store)?;
    // A browser reconnects with the same URL, and sends its last event id.
    let resumed = framing::resume_index(&context.head.headers)?.map(Moment::Index);
    let from = match resumed.or(from) {
        Some(from) => Some(from.first_index(&context).await?),
        None => None,
    };

    let Context {
        app,
        head,
        access,
        budget,
        ..
    } = context;
    if with_state {
        app.caches.audit.log_read("watch", &access, &keys);
    } else {
        app.caches.audit.log_changes_read("watch", &access, &keys);
    }
    let framing = Framing::from_accept(&head.headers);
    let staleness = app.store.staleness();
    let cache_key = format!("{keys:?} {with_prev} {framing:?}");
    let next = from.unwrap_or_else(|| app.store.next_index());
    // With `state=true`, `from` is set only if the client resumes, and it then has the state.
    let unsent_state = (with_state && from.is_none()).then(|| keys.clone());
    if unsent_state.is_some() && staleness.is_none_or(|age| age > max_staleness) {
        return Err(StoreError::Stale { age: staleness }.into());
    }
    let feed = WatchFeed {
        app: app.clone(),
        budget: budget.clone(),
        cache_key,
        keys,
        with_prev,
        framing,
        unsent_state,
        last_state_page: None,
        last_large: None,
        start: next,
    };
    app.store
        .with_state(|state| state.check_retained(next))
        .map_err(StoreError::from)?;
    let subscriber = app.store.subscribe(feed.keys.clone(), next);
    let mut response =
        feed::stream_response(&app, budget, feed, None, subscriber, max_staleness, access);
    read::set_staleness_header(response.headers_mut(), staleness);
    framing::set_history_id_header(response.headers_mut(), history_id);
    Ok(response)
}

#[derive(Clone)]
struct WatchFeed {
    app: App,
    budget: Budget,
    cache_key: String,
    keys: KeyRange,
    with_prev: bool,
    framing: Framing,
    /// The keys of the first state that were not sent yet. It is the state just before `start`.
    unsent_state: Option<KeyRange>,
    /// The first index that the client asked for.
    start: Index,
    /// The keys from which the last page of the first state was read.
    last_state_page: Option<KeyRange>,
    /// The last record that was too large for a page. Its changes have another order.
    last_large: Option<Index>,
}

/// A line of the first state, and the key at which the next one begins.
struct StatePage {
    line: Bytes,
    next: Option<Key>,
}

impl WatchFeed {
    /// Reads a page of the first state. It comes from the history: a view would keep all old values
    /// for as long as the client reads. `None` if other streams have taken the memory meanwhile.
    async fn state_page(&self, keys: &KeyRange) -> Result<Option<StatePage>, StoreError> {
        let at = self.start.previous().unwrap_or_default();
        let deadline = Instant::now() + STREAM_READ_TIMEOUT;
        let query = ListQuery {
            keys: keys.clone(),
            limit: STATE_LINE_KEYS,
            folders_after: None,
            search: None,
            at: Some(at),
        };
        let budget = self.budget.clone();
        let framing = self.framing;
        let read = move |store: &Store| {
            let page = store.list(&query, Consistency::Stale)?.value;
            let items = store.try_load(&page.items)?;
            if !budget.has_memory() {
                return Ok::<_, StoreError>(None);
            }
            let values = items.iter().map(|(_, entry)| entry.value().as_bytes());
            let permit = budget.overdraw(values.map(json_len).sum());
            let state = WatchEvent {
                state: Some(items.iter().map(|(key, entry)| item(key, entry)).collect()),
                ..WatchEvent::default()
            };
            let line = framing.event_frame("state", None, &state).into();
            Ok(Some((
                StatePage {
                    line,
                    next: page.next,
                },
                permit,
            )))
        };
        let found = self
            .app
            .store
            .run_blocking(&self.budget, deadline, read)
            .await??;
        Ok(found.map(|(page, _permit)| page))
    }

    async fn replay_state_page(self, keys: KeyRange) -> Result<Chunks, StoreError> {
        loop {
            self.budget.wait_for_memory().await?;
            if let Some(page) = self.state_page(&keys).await? {
                return Ok(feed::single_chunk(page.line));
            }
        }
    }

    async fn replay_changes(self, indexes: Range<Index>) -> Result<Chunks, StoreError> {
        if let Some(index) = self.last_large.filter(|index| indexes.contains(index)) {
            return Ok(self.encode_large(index));
        }
        let page = self
            .app
            .store
            .reread_changes(&self.budget, indexes, &self.keys)
            .await?;
        Ok(self.encode(page))
    }

    fn encoder(&self) -> Encoder {
        Encoder {
            store: self.app.store.clone(),
            budget: self.budget.clone(),
            framing: self.framing,
            view: View::Watch,
        }
    }

    fn encode(&self, page: ChangePage) -> Chunks {
        if let Some(index) = page.large {
            return self.encode_large(index);
        }
        let mut changes = page.changes;
        changes
            .sort_unstable_by(|one, other| (one.index, &one.key).cmp(&(other.index, &other.key)));
        let items = changes
            .into_iter()
            .map(|change| to_item(change, self.with_prev));
        self.encoder().lines(items.collect(), BTreeMap::new())
    }

    fn encode_large(&self, index: Index) -> Chunks {
        let keys = self.keys.clone();
        let with_prev = self.with_prev;
        let is_wanted = move |item: &HistoryItem| item.is_within(&keys);
        let pieces =
            self.app
                .store
                .record_pieces(&self.budget, index, Coverage::Complete, is_wanted);
        let pieces = pieces.map_ok(move |items| {
            items
                .into_iter()
                .filter_map(HistoryItem::into_change)
                .map(|change| to_item(change, with_prev))
                .collect()
        });
        self.encoder().large_line(pieces.boxed(), BTreeMap::new())
    }
}

fn to_item(mut change: KeyChange, with_prev: bool) -> HistoryItem {
    if !with_prev {
        change.before = None;
    }
    HistoryItem::Change(change)
}

impl Feed for WatchFeed {
    fn content_type(&self) -> HeaderValue {
        self.framing.content_type()
    }

    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        self.framing.error_frame(error)
    }

    fn cache_key(&self, _: SubscriptionId) -> Option<&str> {
        Some(&self.cache_key)
    }

    fn has_request(&self, _: &Subscriber) -> bool {
        self.unsent_state.is_some()
    }

    /// Sends a page of the first state.
    async fn respond(&mut self, _: &mut Subscriber) -> Result<Option<Bytes>, StoreError> {
        let Some(keys) = self.unsent_state.clone() else {
            return Ok(None);
        };
        let Some(StatePage { line, next }) = self.state_page(&keys).await? else {
            return Ok(None);
        };
        self.last_state_page = Some(keys.clone());
        self.unsent_state = next.map(|next| keys.intersect(next.as_bytes().to_vec(), None));
        Ok(Some(line))
    }

    fn replay_response(&self) -> Option<Replay> {
        let feed = self.clone();
        let keys = self.last_state_page.clone()?;
        Some(feed::replay_with(move || {
            feed.clone().replay_state_page(keys.clone())
        }))
    }

    async fn read(
        &mut self,
        _: SubscriptionId,
        from: Index,
    ) -> Result<(Chunks, Option<Index>), StoreError> {
        let store = &self.app.store;
        let (page, _permit) = store.read_changes(&self.budget, from, &self.keys).await?;
        let next = page.next;
        self.last_large = page.large;
        Ok((self.encode(page), Some(next)))
    }

    fn is_small_read(&self, _: SubscriptionId, from: Index) -> bool {
        self.app.store.has_small_changes(from, &self.keys)
    }

    fn replay_read(&self, _: SubscriptionId, indexes: Range<Index>) -> Option<Replay> {
        let feed = self.clone();
        Some(feed::replay_with(move || {
            feed.clone().replay_changes(indexes.clone())
        }))
    }

    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes> {
        // Until the current state is sent, a client cannot continue at an index.
        if self.unsent_state.is_some() {
            return None;
        }
        let upto = framing::read_upto(&self.app.store, subscriber)?;
        if upto < self.start && subscriber.caught_up_to().is_none() {
            // The first bookmark follows the first read, so that a short connection makes progress.
            return None;
        }
        let index = Some(upto.get());
        let staleness_ms = Some(age.map(whole_ms));
        let mark = WatchEvent {
            index,
            staleness_ms,
            ..WatchEvent::default()
        };
        let frame = self.framing.event_frame("bookmark", Some(upto), &mark);
        Some(frame.into())
    }
}
