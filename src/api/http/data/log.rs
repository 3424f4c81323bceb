//! `GET /v1/log`: a page of committed entries, or an unbounded stream, as NDJSON or server-sent
//! events.

use std::fmt::Write;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::response::Response;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::Index;
use bytes::Bytes;
use http_body::Frame;

use super::log_entry::LogEntryJson;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::feed::{self, Chunks, Feed, Framing};
use crate::api::common::fields::to_json;
use crate::api::common::params::{self, Kind, Param, Params};
use crate::api::common::read;
use crate::store::{EntryKind, LogEntry, LogPage, Store, StoreError};

/// Entries in one page of a stream.
const FOLLOW_PAGE: usize = 256;
/// A page with `prefix=` ends after this many bytes, or after reading this many entries.
const TEXT_BYTES: usize = 256 << 10;
const READ_MAX: usize = 50_000;
/// Header of a page: the index at which the next page begins.
const NEXT_INDEX: &str = "bitacora-next-index";
/// Parameters of `GET /v1/log`.
pub(crate) const LOG: &[Param] = &[
    Param::new("from", Kind::Number(0, u64::MAX, None), "The first index; default: the oldest."),
    params::LIMIT,
    Param::new("follow", Kind::Flag(false), "Whether new entries follow; `limit` is ignored."),
    Param::new("prefix", Kind::Text("Text", None), "Only writes of keys that begin with this."),
    feed::MAX_STALENESS,
];

/// `GET /v1/log`.
pub(crate) async fn log(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    let mut params = Params::parse(request.uri())?;
    let from = params.number("from", 0, u64::MAX)?.map(Index::new);
    let limit = params.limit()?;
    let follow = params.flag("follow", false)?;
    let keys = params.bytes("prefix").map(KeyRange::prefix);
    let max_staleness = feed::max_staleness(&mut params)?;
    params.finish(LOG)?;
    let access = Access::of(&app, request.extensions());
    let framing = Framing::of(request.headers());
    let from = feed::resume_after(request.headers())?.or(from);
    let place = if follow { Some(feed::acquire_permit(&app)?) } else { None };
    let staleness = app.store.staleness();
    let name = format!("log {keys:?} {framing:?}");
    let entries = LogFeed { store: app.store.clone(), name, keys, framing };
    let (first, next) = entries.page(from, if follow { FOLLOW_PAGE } else { limit }).await?;
    let mut response = match place {
        None => {
            let mut page = feed::with_headers(first.into(), framing.media());
            page.headers_mut().insert(NEXT_INDEX, next.get().into());
            page
        }
        Some(place) => {
            let limits = (max_staleness, access);
            feed::respond(&app, place, entries, (feed::one(first), next), limits)
        }
    };
    read::staleness_header(response.headers_mut(), staleness);
    Ok(response)
}

struct LogFeed {
    store: Store,
    name: String,
    /// Only entries that write one of these keys.
    keys: Option<KeyRange>,
    framing: Framing,
}

impl LogFeed {
    /// Encodes at most `limit` entries. Also returns the index to continue at.
    async fn page(
        &self,
        mut from: Option<Index>,
        limit: usize,
    ) -> Result<(String, Index), StoreError> {
        let Some(keys) = &self.keys else {
            let LogPage { entries, next } = self.store.log(from, limit as u64).await?;
            return Ok((frame(&entries, self.framing), next));
        };
        let (mut text, mut left, mut read) = (String::new(), limit, 0);
        loop {
            let page = match (self.store.log(from, FOLLOW_PAGE as u64).await, from) {
                // The log was trimmed while it was read.
                (Err(StoreError::LogTrimmed { .. }), Some(next)) if read > 0 => {
                    return Ok((text, next));
                }
                (page, _) => page?,
            };
            let LogPage { mut entries, mut next } = page;
            read += entries.len();
            let is_end = entries.is_empty() || read >= READ_MAX;
            entries.retain(|entry| writes(entry, keys));
            if let Some(beyond) = entries.get(left) {
                next = beyond.position.index;
                entries.truncate(left);
            }
            left = left.saturating_sub(entries.len());
            text.push_str(&frame(&entries, self.framing));
            if is_end || left == 0 || text.len() >= TEXT_BYTES {
                return Ok((text, next));
            }
            from = Some(next);
            // The entries may all be in memory, and other requests must not be starved.
            tokio::task::yield_now().await;
        }
    }
}

fn writes(entry: &LogEntry, keys: &KeyRange) -> bool {
    match &entry.kind {
        EntryKind::Proposal(proposal) => proposal.command.writes(keys),
        EntryKind::Leader | EntryKind::Membership { .. } => false,
    }
}

impl Feed for LogFeed {
    fn media(&self) -> HeaderValue {
        self.framing.media()
    }

    fn error_frame(&self, error: StoreError) -> Frame<Bytes> {
        self.framing.error_frame(error)
    }

    fn name(&self) -> Option<&str> {
        Some(&self.name)
    }

    async fn read(&mut self, next: Index) -> Result<(Chunks, Index), StoreError> {
        let (text, next) = self.page(Some(next), FOLLOW_PAGE).await?;
        Ok((feed::one(text), next))
    }

    fn bookmark(&self, upto: Option<Index>, age: Option<Duration>) -> Option<Bytes> {
        let age = age.filter(|_| self.framing == Framing::Events)?.as_millis();
        // With `prefix=`, the last entry that was sent may be old. A client that connects again
        // must not ask for what is no longer in the log.
        let id = upto.filter(|_| self.keys.is_some()).map(|upto| format!("id: {upto}\n"));
        Some(format!("{}: {age} ms old\n\n", id.unwrap_or_default()).into())
    }
}

fn frame(entries: &[LogEntry], framing: Framing) -> String {
    let mut text = String::new();
    for entry in entries {
        let document = to_json(&LogEntryJson::from(entry));
        // Writing to a String cannot fail.
        let _ = match framing {
            Framing::Ndjson => writeln!(text, "{document}"),
            Framing::Events => {
                writeln!(text, "id: {}\ndata: {document}\n", entry.position.index)
            }
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use bitacora_state::command::{Command, EndReason, NewToken, Principal, Proposal, TokenChange};
    use bitacora_types::{Position, Rights, Term, TokenId, TokenName};
    use serde_json::{Value as Json, json};

    use super::*;

    #[test]
    fn an_entry_names_its_token_and_a_new_token_shows_no_hash() {
        let line = |change| {
            let by = Some(Principal { token: TokenId::ADMIN, name: TokenName::admin() });
            let (origin, command) = ("node1".parse().unwrap(), Command::Token(change));
            let proposal = Proposal { wall_unix_ms: 1, origin, by, command };
            let position = Position { term: Term::new(1), index: Index::new(2) };
            json!(LogEntryJson::from(&LogEntry { position, kind: EntryKind::Proposal(proposal) }))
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
        let new = NewToken { id, name, hash: [7; 32], rights, expires_unix_ms: 3 };
        let created = json!({"create": "ci", "id": "00000000000000ab"});
        assert_eq!(line(TokenChange::Create(new)), head(created));
        let ended = json!({"end": "00000000000000ab", "why": "revoked"});
        assert_eq!(line(TokenChange::End { id, why: EndReason::Revoked }), head(ended));
    }
}
