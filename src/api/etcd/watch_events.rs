//! Turns the changes of one watch into its responses.
//!
//! # Invariants
//! - All changes of a revision that a watch sees come in one response, unless its client
//!   accepts fragments.

use std::collections::{BTreeSet, VecDeque};

use bitacora_admission::Budget;
use bitacora_state::HistoryItem;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, IndexEntry, Key, KeyEntry, KeyMetadata};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::call::header;
use super::encoding::{Encoding, PREFIX_BYTES};
use super::large_message;
use super::proto::event::EventType;
use super::proto::watch_create_request::Filter;
use super::proto::{Event, WatchCreateRequest, WatchResponse};
use super::translate::range::{field_len, key_value_len, to_key_value, without_value};
use crate::api::App;
use crate::api::common::feed::{self, Chunks, Output};
use crate::store::{KeyChange, StoreError, into_batches};

/// Maximum size of a fragment with several events. gRPC's clients accept 4 MiB by default. A
/// larger response is encoded while the client reads it.
const FRAGMENT_BYTES: usize = 2 << 20;
/// About what the names and numbers of an event take in JSON.
const JSON_EVENT_BYTES: usize = 128;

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
    /// The state before this compaction is gone, and Kubernetes expects that in `prev_kv` too.
    pub(super) compacted: Option<Index>,
    /// With it, all changes are in one response, instead of one for each revision.
    pub(super) batch_revision: Option<Index>,
}

/// What the first pass over a large record has found.
struct LargeRecord {
    index: Index,
    keys: KeyRange,
    /// The keys whose previous value cannot be read.
    damaged: BTreeSet<Key>,
    /// The length of the events in protobuf.
    events_len: usize,
}

impl Events {
    pub(super) async fn of_changes(self, changes: Vec<KeyChange>) -> Chunks {
        let mut changes = self.select(changes);
        for change in &mut changes {
            if self.is_previous_damaged(change).await {
                change.before = None;
            }
        }
        self.responses(changes, false)
    }

    /// Reads the record twice, because a gRPC message begins with its length.
    pub(super) async fn of_large_record(
        self,
        index: Index,
        keys: KeyRange,
    ) -> Result<Chunks, StoreError> {
        let mut damaged = BTreeSet::new();
        let mut count = 0;
        let mut events_len = 0;
        let mut pieces = self.pieces(index, keys.clone());
        while let Some(changes) = pieces.try_next().await? {
            for mut change in changes {
                if self.is_previous_damaged(&change).await {
                    damaged.insert(change.key.clone());
                    change.before = None;
                }
                count += 1;
                events_len += event_len(&change);
            }
        }
        if count == 0 {
            return Ok(feed::no_chunks());
        }
        let is_small = events_len <= FRAGMENT_BYTES;
        let record = LargeRecord {
            index,
            keys,
            damaged,
            events_len,
        };
        if self.format.has_fragments && !is_small {
            let fragments = self.readable_pieces(record).map_ok(move |changes| {
                count -= changes.len();
                self.clone().responses(changes, count > 0)
            });
            return Ok(fragments.try_flatten().boxed());
        }
        if self.format.encoding == Encoding::Json && is_small {
            return self.in_one_chunk(record, count).await;
        }
        Ok(self.in_one_response(record))
    }

    /// For the clients of the JSON gateway: see [`Self::encode`].
    async fn in_one_chunk(self, record: LargeRecord, count: usize) -> Result<Chunks, StoreError> {
        self.budget.wait_for_memory().await?;
        let json_len = record.events_len / 3 * 4 + count * JSON_EVENT_BYTES;
        let _permit = self.budget.overdraw(json_len);
        // Streams that waited for their pieces while they hold this memory could all wait for ever.
        let mut chunks = Self {
            budget: Budget::default(),
            ..self
        }
        .in_one_response(record);
        let mut json = Vec::with_capacity(json_len);
        while let Some(chunk) = chunks.try_next().await? {
            json.extend_from_slice(&chunk);
        }
        json.shrink_to_fit();
        Ok(feed::single_chunk(json))
    }

    fn in_one_response(self, record: LargeRecord) -> Chunks {
        let head = self.head(record.index, false);
        let encoding = self.format.encoding;
        let events_len = record.events_len;
        let batches = self.readable_pieces(record).map_ok(move |changes| {
            let hold = feed::hold_changes(&self.budget, &changes);
            hold(
                self.app
                    .store
                    .load_batches(&self.budget, into_batches(changes))
                    .boxed(),
            )
        });
        let batches = batches
            .try_flatten()
            .map_ok(|batch| batch.iter().map(event).collect());
        large_message::chunks(encoding, &head, batches, events_len).boxed()
    }

    fn readable_pieces(&self, record: LargeRecord) -> Output<Vec<KeyChange>> {
        let LargeRecord {
            index,
            keys,
            damaged,
            ..
        } = record;
        let pieces = self.pieces(index, keys).map_ok(move |mut changes| {
            let unreadable = changes
                .iter_mut()
                .filter(|change| damaged.contains(&change.key));
            unreadable.for_each(|change| change.before = None);
            changes
        });
        pieces.boxed()
    }

    fn pieces(&self, index: Index, keys: KeyRange) -> Output<Vec<KeyChange>> {
        let is_wanted = move |item: &HistoryItem| item.is_within(&keys);
        let events = self.clone();
        let select = move |items: Vec<HistoryItem>| {
            events.select(
                items
                    .into_iter()
                    .filter_map(HistoryItem::into_change)
                    .collect(),
            )
        };
        self.app
            .store
            .record_pieces(&self.budget, index, is_wanted)
            .map_ok(select)
            .boxed()
    }

    /// What the options of the watch leave of these changes.
    fn select(&self, mut changes: Vec<KeyChange>) -> Vec<KeyChange> {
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
        changes
    }

    /// `prev_kv` is optional. After an error, clients would resume at the same event for ever.
    async fn is_previous_damaged(&self, change: &KeyChange) -> bool {
        let Some(before) = &change.before else {
            return false;
        };
        self.app
            .store
            .is_damaged(&self.budget, &change.key, before)
            .await
    }

    fn head(&self, revision: Index, is_fragment: bool) -> WatchResponse {
        WatchResponse {
            header: Some(header(&self.app, self.batch_revision.unwrap_or(revision))),
            watch_id: self.format.watch_id,
            fragment: is_fragment,
            ..WatchResponse::default()
        }
    }

    /// With `is_continued`, more changes of the last revision follow these.
    fn responses(self, changes: Vec<KeyChange>, is_continued: bool) -> Chunks {
        let hold = feed::hold_changes(&self.budget, &changes);
        let mut rest = VecDeque::from(changes);
        let next_response = move || {
            let first = rest.front()?;
            let revision = first.index;
            let mut bytes = event_len(first);
            let mut count = 1;
            let belongs = |it: &KeyChange| self.batch_revision.is_some() || it.index == revision;
            let fits = |bytes| !self.format.has_fragments || bytes <= FRAGMENT_BYTES;
            while let Some(change) = rest
                .get(count)
                .filter(|it| belongs(it) && fits(bytes + event_len(it)))
            {
                bytes += event_len(change);
                count += 1;
            }
            let part = rest.drain(..count).collect();
            let head = self.head(revision, rest.front().map_or(is_continued, belongs));
            Some(self.encode(head, part, bytes))
        };
        hold(
            stream::iter(std::iter::from_fn(next_response))
                .flatten()
                .boxed(),
        )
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

/// A deleted key has only the revision.
fn deleted_at(modify_index: Index) -> KeyMetadata {
    KeyMetadata {
        modify_index,
        ..KeyMetadata::default()
    }
}

/// The length of the field with [`event`] in protobuf.
fn event_len(
    KeyChange {
        index,
        key,
        before,
        after,
        ..
    }: &KeyChange,
) -> usize {
    let length = |entry: &IndexEntry| key_value_len(key, entry.metadata(), entry.value_len());
    // The type takes two bytes, unless it is a put.
    let deletion = || 2 + key_value_len(key, deleted_at(*index), 0);
    field_len(after.as_ref().map_or_else(deletion, length) + before.as_ref().map_or(0, length))
}

fn event(
    KeyChange {
        index,
        key,
        before,
        after,
        ..
    }: &KeyChange<KeyEntry>,
) -> Event {
    let (kind, kv) = match after {
        Some(entry) => (EventType::Put, to_key_value(key, entry)),
        None => (EventType::Delete, without_value(key, deleted_at(*index))),
    };
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: before.as_ref().map(|it| to_key_value(key, it)),
    }
}

/// The gRPC frame of a response, for another watch. In protobuf, the last value of a field counts.
pub(super) fn with_watch_id(frame: &[u8], watch_id: i64) -> Bytes {
    let mut field = Vec::new();
    prost::encoding::int64::encode(2, &watch_id, &mut field);
    let message = frame.get(PREFIX_BYTES..).unwrap_or_default();
    let length = u32::try_from(message.len() + field.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], message, &field]
        .concat()
        .into()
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
