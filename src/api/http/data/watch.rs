//! `GET /v1/watch`: the changes of keys, as they are applied.

use std::fmt::Write;
use std::iter::Peekable;
use std::time::Duration;
use std::vec;

use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_api::{self as api, WatchEvent};
use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, whole_ms};
use bytes::Bytes;
use http_body::Frame;
use tokio::time::Instant;

use super::framing::{self, Framing};
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{self, Chunks, Feed};
use crate::api::common::fields::{item, key_item, to_json};
use crate::api::common::read;
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param, ParamKind, TIMEOUT_MAX};
use crate::store::{
    Consistency, KeyChange, ListQuery, Store, StoreError, Subscriber, SubscriptionId,
};

/// Keys in one line of the current state.
const STATE_LINE_KEYS: usize = 1000;
/// A chunk ends after this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Parameters of `GET /v1/watch`.
pub(crate) const WATCH_PARAMS: &[Param] = &[
    params::KEY,
    params::PREFIX,
    params::START,
    params::END,
    Param::new(
        "from",
        ParamKind::Number(0, u64::MAX, None),
        "The first index; default: the next one.",
    ),
    Param::new("state", ParamKind::Flag(false), "Sends the current keys first; not with `from`."),
    Param::new("prev", ParamKind::Flag(false), "Adds what the key was before each change."),
    framing::MAX_STALENESS,
];

pub(super) fn change_json(
    KeyChange { key, before, after, .. }: &KeyChange,
    with_prev: bool,
) -> api::KeyChange {
    let item = |entry| item(key, entry, false);
    api::KeyChange {
        item: after.as_ref().map_or_else(|| key_item(key.as_bytes()), item),
        op: if after.is_some() { "put" } else { "delete" }.to_owned(),
        prev: before.as_ref().filter(|_| with_prev).map(item),
        ..api::KeyChange::default()
    }
}

/// `GET /v1/watch`.
pub(crate) async fn watch(context: Context) -> Result<Response, ApiError> {
    let Context { app, head, access, budget, mut params, .. } = context;
    let keys = params.key_range()?.authorize_read(&access)?;
    let from = params.number("from", 0, u64::MAX)?.map(Index::new);
    let with_state = params.flag("state", false)?;
    let with_prev = params.flag("prev", false)?;
    let max_staleness = framing::take_max_staleness(&mut params)?;
    if with_state && from.is_some() {
        return Err(params::bad_parameter("state", "gives the current keys, so it needs no from="));
    }
    // A browser reconnects with the same URL, and sends its last event id.
    let from = framing::resume_index(&head.headers)?.or(from);
    let framing = Framing::from_accept(&head.headers);
    let staleness = app.store.staleness();
    let name = format!("{keys:?} {with_prev} {framing:?}");
    let next = from.unwrap_or_else(|| app.store.next_index());
    let state = (with_state && from.is_none()).then(|| (keys.clone(), next));
    let feed = WatchFeed {
        app: app.clone(),
        budget: budget.clone(),
        name,
        keys,
        with_prev,
        framing,
        state,
    };
    let (first, next) = from.map_or(Ok((feed::no_chunks(), next)), |from| feed.lines(from))?;
    let start = (first, app.store.subscribe(feed.keys.clone(), next));
    let mut response = feed::stream_response(&app, budget, feed, start, (max_staleness, access));
    read::set_staleness_header(response.headers_mut(), staleness);
    Ok(response)
}

struct WatchFeed {
    app: App,
    budget: Budget,
    name: String,
    keys: KeyRange,
    with_prev: bool,
    framing: Framing,
    /// The keys of the first state that were not sent yet, and the entry after that state.
    state: Option<(KeyRange, Index)>,
}

impl WatchFeed {
    /// Some changes from the entry `from` on, and the index to continue at.
    fn lines(&self, from: Index) -> Result<(Chunks, Index), StoreError> {
        let (mut changes, next) = self.app.store.changes(from, &self.keys)?;
        changes.sort_by(|one, other| (one.index, &one.key).cmp(&(other.index, &other.key)));
        let hold = feed::hold_changes(&self.budget, &changes);
        let (with_prev, framing) = (self.with_prev, self.framing);
        let lines =
            Lines { changes: changes.into_iter().peekable(), with_prev, framing, is_open: false };
        Ok((hold(Box::new(lines)), next))
    }
}

impl Feed for WatchFeed {
    fn content_type(&self) -> HeaderValue {
        self.framing.content_type()
    }

    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        self.framing.error_frame(error)
    }

    fn cache_key(&self, _: SubscriptionId) -> Option<&str> {
        Some(&self.name)
    }

    fn has_request(&self, _: &Subscriber) -> bool {
        self.state.is_some()
    }

    /// Sends a page of the first state. It comes from the history: a view would keep all old values
    /// for as long as the client reads.
    async fn respond(&mut self, _: &mut Subscriber) -> Result<Option<Bytes>, StoreError> {
        let Some((keys, after)) = self.state.clone() else { return Ok(None) };
        let at = after.previous().unwrap_or_default();
        let (range, deadline) = (keys.clone(), Instant::now() + TIMEOUT_MAX);
        let query =
            ListQuery { keys: range, limit: STATE_LINE_KEYS, folders_after: None, at: Some(at) };
        let list = move |store: &Store| store.list(&query, Consistency::Stale).map(|it| it.value);
        let page = read::run_blocking(&self.app, &self.budget, deadline, list).await??;
        if !self.budget.has_memory() {
            // Other streams have taken it during the read. The page is read again later.
            return Ok(None);
        }
        self.state = page.next.map(|next| (keys.intersect(next.as_bytes().to_vec(), None), after));
        let items = page.items.iter().map(|(key, entry)| item(key, entry, false));
        let state = WatchEvent { state: Some(items.collect()), ..WatchEvent::default() };
        Ok(Some(self.framing.event_frame("state", None, &state).into()))
    }

    async fn read(
        &mut self,
        _: SubscriptionId,
        from: Index,
    ) -> Result<(Chunks, Option<Index>), StoreError> {
        self.lines(from).map(|(lines, next)| (lines, Some(next)))
    }

    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes> {
        // Until the current state is sent, a client cannot continue at an index.
        let upto =
            framing::read_upto(&self.app.store, subscriber).filter(|_| self.state.is_none())?;
        let (index, staleness_ms) = (Some(upto.get()), Some(age.map(whole_ms)));
        let mark = WatchEvent { index, staleness_ms, ..WatchEvent::default() };
        Some(self.framing.event_frame("bookmark", Some(upto), &mark).into())
    }
}

/// One line for each entry of the log, with all its changes.
struct Lines {
    changes: Peekable<vec::IntoIter<KeyChange>>,
    with_prev: bool,
    framing: Framing,
    /// The line of the current entry is not complete.
    is_open: bool,
}

impl Lines {
    fn write_change(&mut self, text: &mut String, change: &KeyChange) {
        let index = change.index;
        // Writing to a String cannot fail.
        if self.is_open {
            text.push(',');
        } else {
            if self.framing == Framing::ServerSentEvents {
                let _ = write!(text, "id: {index}\ndata: ");
            }
            let time = change.wall_unix_ms;
            let _ = write!(text, "{{\"index\":{index},\"time_ms\":{time},\"changes\":[");
        }
        text.push_str(&to_json(&change_json(change, self.with_prev)));
        self.is_open = self.changes.peek().is_some_and(|next| next.index == index);
        if !self.is_open {
            text.push_str(match self.framing {
                Framing::Ndjson => "]}\n",
                Framing::ServerSentEvents => "]}\n\n",
            });
        }
    }
}

impl Iterator for Lines {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut text = String::new();
        while text.len() < CHUNK_BYTES
            && let Some(change) = self.changes.next()
        {
            self.write_change(&mut text, &change);
        }
        (!text.is_empty()).then(|| text.into())
    }
}
