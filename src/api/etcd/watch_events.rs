//! Turns the changes of one watch into its responses.
//!
//! # Invariants
//! - All changes of a revision that a watch sees come in one response, unless its client
//!   accepts fragments.

use std::collections::VecDeque;

use bitacora_admission::Budget;
use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, IndexEntry, KeyEntry, KeyMetadata};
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
use crate::api::common::feed::{self, Chunks};
use crate::store::{KeyChange, into_batches};

/// Maximum size of a fragment with several events. gRPC's clients accept 4 MiB by default. A
/// larger response is encoded while the client reads it.
const FRAGMENT_BYTES: usize = 2 << 20;

/// The options of a watch that shape its responses.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "all combinations are possible")]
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
        let flags =
            [self.has_puts, self.has_deletes, self.has_previous, self.has_fragments].map(u8::from);
        let id = (self.encoding == Encoding::Json).then_some(self.watch_id);
        let (start, end) =
            (keys.start.escape_ascii(), keys.end.as_deref().unwrap_or_default().escape_ascii());
        format!("etcd {flags:?} {id:?} {start}\n{end}")
    }

    /// One response for each revision, or with `batch_revision` one for all of them. Each is built
    /// when the client reads it.
    pub(super) fn responses(
        self,
        app: App,
        budget: Budget,
        mut changes: Vec<KeyChange>,
        batch_revision: Option<Index>,
    ) -> Chunks {
        changes.retain(|it| if it.after.is_some() { self.has_puts } else { self.has_deletes });
        changes.iter_mut().filter(|_| !self.has_previous).for_each(|change| change.before = None);
        let hold = feed::hold_changes(&budget, &changes);
        let mut rest = VecDeque::from(changes);
        let next_response = move || {
            let first = rest.front()?;
            let (revision, mut bytes, mut count) = (first.index, event_len(first), 1);
            let belongs = |it: &KeyChange| batch_revision.is_some() || it.index == revision;
            let fits = |bytes| !self.has_fragments || bytes <= FRAGMENT_BYTES;
            while let Some(change) =
                rest.get(count).filter(|it| belongs(it) && fits(bytes + event_len(it)))
            {
                bytes += event_len(change);
                count += 1;
            }
            // A large entry comes last, and a copy of its changes would not be charged.
            let part = if count == rest.len() {
                std::mem::take(&mut rest).into()
            } else {
                rest.drain(..count).collect()
            };
            let head = WatchResponse {
                header: Some(header(&app, batch_revision.unwrap_or(revision))),
                watch_id: self.watch_id,
                fragment: rest.front().is_some_and(belongs),
                ..WatchResponse::default()
            };
            Some(self.encode((&app, &budget), head, part, bytes))
        };
        hold(stream::iter(std::iter::from_fn(next_response)).flatten().boxed())
    }

    /// `events_len` is the length of these changes in protobuf.
    fn encode(
        self,
        (app, budget): (&App, &Budget),
        head: WatchResponse,
        changes: Vec<KeyChange>,
        events_len: usize,
    ) -> Chunks {
        let to_events = |batch: Vec<_>| batch.iter().map(event).collect();
        // In one chunk: some clients of the JSON gateway take each chunk for a response.
        if events_len <= FRAGMENT_BYTES || changes.len() == 1 {
            let encode = move |events| {
                self.encoding.encode_stream_item(&WatchResponse { events, ..head.clone() })
            };
            return app
                .store
                .load_batches(budget, [changes])
                .map_ok(to_events)
                .map_ok(encode)
                .boxed();
        }
        let batches = app.store.load_batches(budget, into_batches(changes)).map_ok(to_events);
        large_message::chunks(self.encoding, &head, batches, events_len).boxed()
    }
}

/// A deleted key has only the revision.
fn deleted_at(modify_index: Index) -> KeyMetadata {
    KeyMetadata { modify_index, ..KeyMetadata::default() }
}

/// The length of the field with [`event`] in protobuf.
fn event_len(KeyChange { index, key, before, after, .. }: &KeyChange) -> usize {
    let length = |entry: &IndexEntry| key_value_len(key, entry.metadata(), entry.value_len());
    // The type takes two bytes, unless it is a put.
    let deletion = || 2 + key_value_len(key, deleted_at(*index), 0);
    field_len(after.as_ref().map_or_else(deletion, length) + before.as_ref().map_or(0, length))
}

fn event(KeyChange { index, key, before, after, .. }: &KeyChange<KeyEntry>) -> Event {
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
    [&[0], &length.to_be_bytes()[..], message, &field].concat().into()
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
            assert_eq!(Encoding::Grpc.decode::<WatchResponse>(&frame).unwrap(), response(second));
        }
    }
}
