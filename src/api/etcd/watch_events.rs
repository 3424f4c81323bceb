//! Turns the changes of one watch into its responses.
//!
//! # Invariants
//! - All changes of a revision that a watch sees come in one response, unless its client
//!   accepts fragments.

use std::collections::{BTreeSet, VecDeque};
use std::future::ready;

use bitacora_admission::Budget;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{ChangePage, Coverage, HistoryItem};
use bitacora_types::{Index, IndexEntry, Key, KeyEntry, KeyMetadata};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::encoding::{Encoding, PREFIX_BYTES, frame_prefix};
use super::large_message;
use super::proto::event::EventType;
use super::proto::watch_create_request::Filter;
use super::proto::{Event, ResponseHeader, WatchCreateRequest, WatchResponse};
use super::translate::range::{field_len, key_value_len, to_i64, to_key_value, without_value};
use crate::api::app::App;
use crate::api::service::feed::{self, Chunks, Output};
use crate::store::{KeyChange, StoreError, into_batches};

/// Maximum size of a fragment with several events. gRPC's clients accept 4 MiB by default. A
/// larger response is encoded while the client reads it.
const FRAGMENT_BYTES: usize = 2 << 20;
/// About what the names and numbers of an event take in JSON.
const JSON_EVENT_BYTES: usize = 128;
/// The number of the field `watch_id` of a `WatchResponse`.
const WATCH_ID_FIELD: u32 = 2;

/// Whether more events of the same response follow in another fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Continuation {
    Last,
    MoreFollow,
}

/// The options of a watch that shape its responses.
#[derive(Debug, Clone, Copy)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "all combinations are possible"
)]
pub(super) struct EventFormat {
    encoding: Encoding,
    watch_id: i64,
    has_puts: bool,
    has_deletes: bool,
    has_previous: bool,
    has_fragments: bool,
}

impl EventFormat {
    pub(super) fn new(request: &WatchCreateRequest, encoding: Encoding) -> Self {
        let has = |filter: Filter| !request.filters.contains(&filter.into());
        Self {
            encoding,
            watch_id: request.watch_id,
            has_puts: has(Filter::Noput),
            has_deletes: has(Filter::Nodelete),
            has_previous: request.prev_kv,
            has_fragments: request.fragment,
        }
    }

    /// Watches with the same key have the same responses, except for [`with_watch_id`].
    pub(super) fn cache_key(self, keys: &KeyRange) -> String {
        let flags = [
            self.has_puts,
            self.has_deletes,
            self.has_previous,
            self.has_fragments,
        ]
        .map(u8::from);
        let id = (self.encoding == Encoding::Json).then_some(self.watch_id);
        let start = keys.start.escape_ascii();
        let end = keys.end.as_deref().unwrap_or_default().escape_ascii();
        format!("etcd {flags:?} {id:?} {start}\n{end}")
    }
}

/// Builds the responses to one read of a watch. Each is built when the client reads it.
#[derive(Clone)]
pub(super) struct Events {
    pub(super) app: App,
    pub(super) budget: Budget,
    pub(super) format: EventFormat,
    /// The header of each response, apart from its revision.
    pub(super) header: ResponseHeader,
    /// The state before this compaction is gone, and Kubernetes expects that in `prev_kv` too.
    pub(super) compacted: Option<Index>,
    /// If set, all changes are in one response with this revision, instead of one response for each
    /// revision.
    pub(super) batch_revision: Option<Index>,
}

/// The responses to one read of a watch.
pub(super) struct Responses {
    pub(super) chunks: Chunks,
    /// Whether another read gives the same bytes. The fragments of a large record depend on which
    /// of its values are in memory.
    pub(super) is_repeatable: bool,
}

/// What the first pass over a large record has found.
struct LargeRecord {
    index: Index,
    keys: KeyRange,
    /// The keys whose previous value cannot be read.
    damaged: BTreeSet<Key>,
    event_count: usize,
    /// The length of the events in protobuf.
    events_len: usize,
}

impl Events {
    /// The responses for a page of the changes of `keys`.
    pub(super) async fn of_page(
        self,
        page: ChangePage,
        keys: &KeyRange,
    ) -> Result<Responses, StoreError> {
        let Some(index) = page.large else {
            let chunks = self.of_changes(page.changes).await?;
            return Ok(Responses {
                chunks,
                is_repeatable: true,
            });
        };
        // Reads the record twice, because a gRPC message begins with its length.
        let record = Box::pin(self.measure(index, keys.clone())).await?;
        let is_repeatable = !self.format.has_fragments
            || record.event_count <= 1
            || record.events_len <= FRAGMENT_BYTES;
        let chunks = Box::pin(self.of_large_record(record)).await?;
        Ok(Responses {
            chunks,
            is_repeatable,
        })
    }

    async fn of_changes(self, changes: Vec<KeyChange>) -> Result<Chunks, StoreError> {
        let mut changes = self.select(changes)?;
        for change in &mut changes {
            if self.is_previous_damaged(change).await {
                change.before = None;
            }
        }
        Ok(self.responses(changes, Continuation::Last))
    }

    /// The responses for a record that is too large for a page.
    async fn of_large_record(self, record: LargeRecord) -> Result<Chunks, StoreError> {
        if record.event_count == 0 {
            return Ok(feed::no_chunks());
        }
        let is_small = record.events_len <= FRAGMENT_BYTES;
        if self.format.has_fragments && !is_small {
            return Ok(self.in_fragments(record));
        }
        if self.format.encoding == Encoding::Json && is_small {
            return self.in_one_chunk(record).await;
        }
        Ok(self.in_one_response(record))
    }

    /// The first pass over a large record.
    async fn measure(&self, index: Index, keys: KeyRange) -> Result<LargeRecord, StoreError> {
        let mut pieces = self.pieces(index, keys.clone());
        let mut record = LargeRecord {
            index,
            keys,
            damaged: BTreeSet::new(),
            event_count: 0,
            events_len: 0,
        };
        while let Some(changes) = pieces.try_next().await? {
            for mut change in changes {
                if self.is_previous_damaged(&change).await {
                    record.damaged.insert(change.key.clone());
                    change.before = None;
                }
                record.event_count += 1;
                record.events_len += event_len(&change);
            }
        }
        Ok(record)
    }

    fn in_fragments(self, record: LargeRecord) -> Chunks {
        let mut events_left = record.event_count;
        let fragments = self.readable_pieces(record).map_ok(move |changes| {
            events_left -= changes.len();
            let continuation = if events_left > 0 {
                Continuation::MoreFollow
            } else {
                Continuation::Last
            };
            self.clone().responses(changes, continuation)
        });
        fragments.try_flatten().boxed()
    }

    /// One response in one chunk: some clients of the JSON gateway take each chunk for a response.
    async fn in_one_chunk(self, record: LargeRecord) -> Result<Chunks, StoreError> {
        self.budget.wait_for_memory().await?;
        // Keys and values are in base64.
        let json_len = record.events_len / 3 * 4 + record.event_count * JSON_EVENT_BYTES;
        let _permit = self.budget.overdraw(json_len);
        // The pieces are read without a budget. If streams waited for memory while they hold this
        // permit, they could all wait for ever.
        let unlimited = Self {
            budget: Budget::default(),
            ..self
        };
        let mut chunks = unlimited.in_one_response(record);
        let mut json = Vec::with_capacity(json_len);
        while let Some(chunk) = chunks.try_next().await? {
            json.extend_from_slice(&chunk);
        }
        json.shrink_to_fit();
        Ok(feed::single_chunk(json))
    }

    fn in_one_response(self, record: LargeRecord) -> Chunks {
        let head = self.head(record.index, Continuation::Last);
        let encoding = self.format.encoding;
        let events_len = record.events_len;
        let batches = self.readable_pieces(record).map_ok(move |changes| {
            let hold = feed::hold_changes(&self.budget, &changes);
            let batches = self
                .app
                .store
                .load_batches(&self.budget, into_batches(changes));
            hold(batches.boxed())
        });
        let batches = batches
            .try_flatten()
            .map_ok(|batch| batch.iter().map(event).collect());
        large_message::chunks(encoding, &head, batches, events_len).boxed()
    }

    /// Like [`Self::pieces`], without the previous values that the first pass has found damaged.
    fn readable_pieces(&self, record: LargeRecord) -> Output<Vec<KeyChange>> {
        let LargeRecord {
            index,
            keys,
            damaged,
            ..
        } = record;
        let pieces = self.pieces(index, keys).map_ok(move |mut changes| {
            for change in &mut changes {
                if damaged.contains(&change.key) {
                    change.before = None;
                }
            }
            changes
        });
        pieces.boxed()
    }

    /// The changes of a large record that the watch sees, a few at a time.
    fn pieces(&self, index: Index, keys: KeyRange) -> Output<Vec<KeyChange>> {
        let is_wanted = move |item: &HistoryItem| item.is_within(&keys);
        let events = self.clone();
        let select = move |items: Vec<HistoryItem>| {
            let changes = items.into_iter().filter_map(HistoryItem::into_change);
            ready(events.select(changes.collect()))
        };
        self.app
            .store
            .record_pieces(&self.budget, index, Coverage::Complete, is_wanted)
            .and_then(select)
            .boxed()
    }

    /// Removes the changes that the watch filters out, and previous values that it must not get.
    /// Fails if it would need an erased value: an error within a response would end all watches of
    /// the stream.
    fn select(&self, mut changes: Vec<KeyChange>) -> Result<Vec<KeyChange>, StoreError> {
        let EventFormat {
            has_puts,
            has_deletes,
            has_previous,
            ..
        } = self.format;
        changes.retain(|change| {
            if change.after.is_some() {
                has_puts
            } else {
                has_deletes
            }
        });
        for change in &mut changes {
            if !has_previous || Some(change.index) <= self.compacted {
                change.before = None;
            }
        }
        self.app.store.check_not_erased(&changes)?;
        Ok(changes)
    }

    /// Whether the previous value cannot be read. The event then has no `prev_kv`, which is
    /// optional: after an error, clients would resume at the same event for ever.
    async fn is_previous_damaged(&self, change: &KeyChange) -> bool {
        let Some(before) = &change.before else {
            return false;
        };
        self.app
            .store
            .is_damaged(&self.budget, &change.key, before)
            .await
    }

    /// A response without its events.
    fn head(&self, revision: Index, continuation: Continuation) -> WatchResponse {
        let revision = self.batch_revision.unwrap_or(revision);
        WatchResponse {
            header: Some(ResponseHeader {
                revision: to_i64(revision.get()).max(1),
                ..self.header
            }),
            watch_id: self.format.watch_id,
            fragment: continuation == Continuation::MoreFollow,
            ..WatchResponse::default()
        }
    }

    /// Splits changes into responses. `after_last` says whether more changes of the last revision
    /// follow these.
    fn responses(self, changes: Vec<KeyChange>, after_last: Continuation) -> Chunks {
        let hold = feed::hold_changes(&self.budget, &changes);
        let mut rest = VecDeque::from(changes);
        let responses = std::iter::from_fn(move || self.next_response(&mut rest, after_last));
        hold(stream::iter(responses).flatten().boxed())
    }

    /// Takes the changes of one response or fragment from the front of `rest`, and encodes them.
    fn next_response(
        &self,
        rest: &mut VecDeque<KeyChange>,
        after_last: Continuation,
    ) -> Option<Chunks> {
        let first = rest.front()?;
        let revision = first.index;
        let is_same_response =
            |change: &KeyChange| self.batch_revision.is_some() || change.index == revision;

        let mut events_len = event_len(first);
        let mut count = 1;
        while let Some(change) = rest.get(count)
            && is_same_response(change)
        {
            let extended_len = events_len + event_len(change);
            if self.format.has_fragments && extended_len > FRAGMENT_BYTES {
                break;
            }
            events_len = extended_len;
            count += 1;
        }

        let changes = rest.drain(..count).collect();
        let continuation = match rest.front() {
            None => after_last,
            Some(next) if is_same_response(next) => Continuation::MoreFollow,
            Some(_) => Continuation::Last,
        };
        Some(self.encode(self.head(revision, continuation), changes, events_len))
    }

    /// `events_len` is the length of these changes in protobuf.
    fn encode(&self, head: WatchResponse, changes: Vec<KeyChange>, events_len: usize) -> Chunks {
        let Self { app, budget, .. } = self;
        let encoding = self.format.encoding;
        let to_events = |batch: Vec<_>| batch.iter().map(event).collect();
        // In one chunk: some clients of the JSON gateway take each chunk for a response.
        if events_len <= FRAGMENT_BYTES || changes.len() == 1 {
            let encode = move |events| {
                encoding.encode_stream_item(&WatchResponse {
                    events,
                    ..head.clone()
                })
            };
            return app
                .store
                .load_batches(budget, [changes])
                .map_ok(to_events)
                .map_ok(encode)
                .boxed();
        }
        let batches = app
            .store
            .load_batches(budget, into_batches(changes))
            .map_ok(to_events);
        large_message::chunks(encoding, &head, batches, events_len).boxed()
    }
}

/// The metadata of a key in the event of its deletion, which has only the revision.
fn deleted_at(modify_index: Index) -> KeyMetadata {
    KeyMetadata {
        modify_index,
        ..KeyMetadata::default()
    }
}

/// The length of the field with [`event`] in protobuf.
fn event_len(change: &KeyChange) -> usize {
    let KeyChange {
        index,
        key,
        before,
        after,
        ..
    } = change;
    let length = |entry: &IndexEntry| key_value_len(key, entry.metadata(), entry.value_len());
    let current_len = match after {
        Some(entry) => length(entry),
        // The type takes two bytes, unless it is a put.
        None => 2 + key_value_len(key, deleted_at(*index), 0),
    };
    let previous_len = before.as_ref().map_or(0, length);
    field_len(current_len + previous_len)
}

fn event(change: &KeyChange<KeyEntry>) -> Event {
    let KeyChange {
        index,
        key,
        before,
        after,
        ..
    } = change;
    let (kind, kv) = match after {
        Some(entry) => (EventType::Put, to_key_value(key, entry)),
        None => (EventType::Delete, without_value(key, deleted_at(*index))),
    };
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: before.as_ref().map(|entry| to_key_value(key, entry)),
    }
}

/// Copies the gRPC frame of a response for another watch. This only appends the new id, because in
/// protobuf the last value of a field counts.
pub(super) fn with_watch_id(frame: &[u8], watch_id: i64) -> Bytes {
    let mut field = Vec::new();
    prost::encoding::int64::encode(WATCH_ID_FIELD, &watch_id, &mut field);
    let message = frame.get(PREFIX_BYTES..).unwrap_or_default();
    let prefix = frame_prefix(message.len() + field.len());
    [&prefix[..], message, &field].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoded_response_can_be_sent_to_another_watch() {
        let response = |watch_id| WatchResponse {
            watch_id,
            events: vec![Event::default()],
            ..WatchResponse::default()
        };
        for (first, second) in [(0, 300), (7, 0), (1, -5)] {
            let frame = with_watch_id(&Encoding::Grpc.encode_stream_item(&response(first)), second);
            assert_eq!(
                Encoding::Grpc.decode::<WatchResponse>(&frame).unwrap(),
                response(second)
            );
        }
    }
}
