//! `GET /v1/log`: a page of committed entries, or an unbounded stream, as NDJSON or server-sent
//! events.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::Index;
use bytes::Bytes;
use http_body::Frame;
use tokio::time::Instant;

use super::framing::{self, Framing};
use super::log_entry::entry_json;
use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{self, Chunks, Feed};
use crate::api::common::fields::to_json;
use crate::api::common::read;
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param, ParamKind, TIMEOUT_MAX};
use crate::store::{
    EntryKind, LogEntry, LogPage, Store, StoreError, Subscriber, SubscriptionId, Topic,
};

/// Entries in one page of a stream.
const FOLLOW_PAGE_LEN: usize = 256;
/// A page with `prefix=` ends after this many bytes, or after reading this many entries.
const PAGE_MAX_BYTES: usize = 256 << 10;
const SCANNED_ENTRIES_MAX: usize = 50_000;
/// Header of a page: the index at which the next page begins.
const NEXT_INDEX: &str = "bitacora-next-index";
/// Parameters of `GET /v1/log`.
pub(crate) const LOG_PARAMS: &[Param] = &[
    Param::new(
        "from",
        ParamKind::Number(0, u64::MAX, None),
        "The first index; default: the oldest.",
    ),
    Param::new(
        "last",
        ParamKind::Number(0, u64::MAX, None),
        "Without `from`: begins this many entries before the end of the log.",
    ),
    params::LIMIT,
    Param::new("follow", ParamKind::Flag(false), "Whether new entries follow; `limit` is ignored."),
    Param::new(
        "prefix",
        ParamKind::Text("Text", None),
        "Only writes of keys that begin with this.",
    ),
    framing::MAX_STALENESS,
];

/// `GET /v1/log`.
pub(crate) async fn log(context: Context) -> Result<Response, ApiError> {
    let Context { app, head, access, budget, mut params, .. } = context;
    let from = params.number("from", 0, u64::MAX)?.map(Index::new);
    let last = params.number("last", 0, u64::MAX)?;
    let limit = params.limit()?;
    let follow = params.flag("follow", false)?;
    let keys = params.bytes("prefix").map(KeyRange::prefix);
    let max_staleness = framing::take_max_staleness(&mut params)?;
    let framing = Framing::from_accept(&head.headers);
    let from = framing::resume_index(&head.headers)?.or(from);
    let from = from.or_else(|| app.store.log_tail_start(last?));
    let staleness = app.store.staleness();
    let name = format!("log {keys:?} {framing:?}");
    let encoder = Arc::new(PageEncoder { keys, framing });
    let entries = LogFeed { app: app.clone(), budget: budget.clone(), name, encoder };
    let (first, next) = entries.page(from, if follow { FOLLOW_PAGE_LEN } else { limit }).await?;
    let mut response = if follow {
        let start = (Some(first), app.store.subscribe(Topic::log(), next));
        feed::stream_response(&app, budget, entries, start, (max_staleness, access))
    } else {
        let mut page = feed::with_headers(first.into(), framing.content_type());
        page.headers_mut().insert(NEXT_INDEX, next.get().into());
        page
    };
    read::set_staleness_header(response.headers_mut(), staleness);
    Ok(response)
}

struct LogFeed {
    app: App,
    budget: Budget,
    name: String,
    encoder: Arc<PageEncoder>,
}

impl LogFeed {
    /// Encodes at most `limit` entries. Also returns the index to continue at.
    async fn page(&self, from: Option<Index>, limit: usize) -> Result<(Bytes, Index), StoreError> {
        self.budget.wait_for_memory().await?;
        let (store, encoder) = (&self.app.store, self.encoder.clone());
        let behind = store.next_index().get().saturating_sub(from.unwrap_or_default().get());
        let is_short = encoder.keys.is_none() || behind <= FOLLOW_PAGE_LEN as u64;
        if is_short && store.is_log_cached(from) {
            return encoder.encode(store, from, limit).map(|(text, next)| (text.into(), next));
        }
        let budget = self.budget.clone();
        let encode = move |store: &Store| {
            // Other pages may have taken the memory while this one has waited for its turn.
            budget.admit()?;
            let (text, next) = encoder.encode(store, from, limit)?;
            Ok((budget.hold(text.into()), next))
        };
        self.app.store.run_blocking(&self.budget, Instant::now() + TIMEOUT_MAX, encode).await?
    }
}

struct PageEncoder {
    /// Only entries that write one of these keys.
    keys: Option<KeyRange>,
    framing: Framing,
}

impl PageEncoder {
    fn encode(
        &self,
        store: &Store,
        mut from: Option<Index>,
        limit: usize,
    ) -> Result<(String, Index), StoreError> {
        let Some(keys) = &self.keys else {
            let LogPage { entries, next } = store.read_log(from, limit as u64)?;
            return Ok((encode_entries(&entries, self.framing), next));
        };
        let (mut text, mut remaining, mut read) = (String::new(), limit, 0);
        loop {
            let page = match (store.read_log(from, FOLLOW_PAGE_LEN as u64), from) {
                // The log was trimmed while it was read.
                (Err(StoreError::LogTrimmed { .. }), Some(next)) if read > 0 => {
                    return Ok((text, next));
                }
                (page, _) => page?,
            };
            let LogPage { mut entries, mut next } = page;
            read += entries.len();
            let is_end = entries.is_empty() || read >= SCANNED_ENTRIES_MAX;
            entries.retain(|entry| writes_to(entry, keys));
            if let Some(beyond) = entries.get(remaining) {
                next = beyond.position.index;
                entries.truncate(remaining);
            }
            remaining = remaining.saturating_sub(entries.len());
            text.push_str(&encode_entries(&entries, self.framing));
            if is_end || remaining == 0 || text.len() >= PAGE_MAX_BYTES {
                return Ok((text, next));
            }
            from = Some(next);
        }
    }
}

fn writes_to(entry: &LogEntry, keys: &KeyRange) -> bool {
    match &entry.kind {
        EntryKind::Proposal(proposal) => proposal.command.writes_to(keys),
        EntryKind::Leader | EntryKind::Membership { .. } => false,
    }
}

impl Feed for LogFeed {
    fn content_type(&self) -> HeaderValue {
        self.encoder.framing.content_type()
    }

    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        self.encoder.framing.error_frame(error)
    }

    fn cache_key(&self, _: SubscriptionId) -> Option<&str> {
        Some(&self.name)
    }

    async fn read(
        &mut self,
        _: SubscriptionId,
        from: Index,
    ) -> Result<(Chunks, Option<Index>), StoreError> {
        let (text, next) = self.page(Some(from), FOLLOW_PAGE_LEN).await?;
        Ok((feed::single_chunk(text), Some(next)))
    }

    fn bookmark(&self, subscriber: &Subscriber, age: Option<Duration>) -> Option<Bytes> {
        let age = age.filter(|_| self.encoder.framing == Framing::ServerSentEvents)?.as_millis();
        let upto = framing::read_upto(&self.app.store, subscriber)?;
        // With `prefix=`, the last entry that was sent may be old. A client that connects again
        // must not ask for what is no longer in the log.
        let id = self.encoder.keys.is_some().then(|| format!("id: {upto}\n"));
        Some(format!("{}: {age} ms old\n\n", id.unwrap_or_default()).into())
    }
}

fn encode_entries(entries: &[LogEntry], framing: Framing) -> String {
    let mut text = String::new();
    for entry in entries {
        let document = to_json(&entry_json(entry));
        // Writing to a String cannot fail.
        let _ = match framing {
            Framing::Ndjson => writeln!(text, "{document}"),
            Framing::ServerSentEvents => {
                writeln!(text, "id: {}\ndata: {document}\n", entry.position.index)
            }
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use bitacora_state::command::{
        Command, NewToken, Principal, Proposal, TokenChange, TokenExpiry,
    };
    use bitacora_types::{Position, Rights, Term, TokenId, TokenName};
    use serde_json::{Value as Json, json};

    use super::*;

    #[test]
    fn an_entry_names_its_token_and_a_new_token_shows_no_hash() {
        let line = |change| {
            let by = Some(Principal { token: TokenId::ADMIN, name: TokenName::admin().into() });
            let (origin, command) = ("node1".parse().unwrap(), Command::Token(change));
            let proposal = Proposal { wall_unix_ms: 1, origin, principal: by, command };
            let position = Position { term: Term::new(1), index: Index::new(2) };
            json!(entry_json(&LogEntry { position, kind: EntryKind::Proposal(proposal) }))
        };
        let head = |more: Json| {
            let mut line = json!({
                "index": 2, "term": 1, "time_ms": 1, "node": "node1", "token": "admin",
                "token_id": "0000000000000000", "kind": "token",
            });
            line.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            line
        };
        let id = TokenId::new(0xab);
        let (name, rights) = ("ci".parse().unwrap(), Rights::default());
        let new = NewToken { id, name, hash: [7; 32], rights, expiry: TokenExpiry::default() };
        let created = json!({"action": "create", "name": "ci", "id": "00000000000000ab"});
        assert_eq!(line(TokenChange::Create(new)), head(created));
        let expired = json!({"action": "expire", "id": "00000000000000ab"});
        assert_eq!(line(TokenChange::Expire { id, expires_unix_ms: 0 }), head(expired));
    }
}
