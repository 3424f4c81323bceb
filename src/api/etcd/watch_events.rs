//! Turns the changes of one watch into its responses.
//!
//! # Invariants
//! - All changes of a revision that a watch sees come in one response, unless its client
//!   accepts fragments.

use std::collections::VecDeque;

use bitacora_state::command::txn::KeyRange;
use bitacora_types::{Index, KeyEntry};
use bytes::Bytes;
use itertools::Either;

use super::call::header;
use super::encoding::{Encoding, PREFIX_BYTES};
use super::large_message;
use super::proto::event::EventType;
use super::proto::watch_create_request::Filter;
use super::proto::{Event, KeyValue, WatchCreateRequest, WatchResponse};
use super::translate::range::{to_i64, to_key_value};
use crate::api::App;
use crate::store::KeyChange;

/// Maximum size of a fragment with several events. gRPC's clients accept 4 MiB by default. A
/// larger response is encoded while the client reads it.
const FRAGMENT_BYTES: usize = 2 << 20;
/// Maximum size of the numbers and tags around a key and its value.
const FRAMING_BYTES: usize = 64;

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
        mut changes: Vec<KeyChange>,
        batch_revision: Option<Index>,
    ) -> impl Iterator<Item = Bytes> {
        changes.retain(|it| if it.after.is_some() { self.has_puts } else { self.has_deletes });
        let mut rest = VecDeque::from(changes);
        let next_response = move || {
            let first = rest.front()?;
            let (revision, mut bytes, mut count) = (first.index, self.event_bytes(first), 1);
            let belongs = |it: &KeyChange| batch_revision.is_some() || it.index == revision;
            let fits = |bytes| !self.has_fragments || bytes <= FRAGMENT_BYTES;
            while let Some(change) =
                rest.get(count).filter(|it| belongs(it) && fits(bytes + self.event_bytes(it)))
            {
                bytes += self.event_bytes(change);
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
            Some(self.encode(head, part, bytes))
        };
        std::iter::from_fn(next_response).flatten()
    }

    fn encode(
        self,
        head: WatchResponse,
        changes: Vec<KeyChange>,
        bytes: usize,
    ) -> impl Iterator<Item = Bytes> {
        let events = changes.iter().map(|change| self.event(change));
        // In one chunk: some clients of the JSON gateway take each chunk for a response.
        if bytes <= FRAGMENT_BYTES || changes.len() == 1 {
            let response = WatchResponse { events: events.collect(), ..head };
            return Either::Left(std::iter::once(self.encoding.encode_stream_item(&response)));
        }
        let encoded_len = large_message::encoded_len::<WatchResponse>(events);
        let events = changes.into_iter().map(move |change| self.event(&change));
        Either::Right(large_message::chunks(self.encoding, &head, events, encoded_len))
    }

    /// The maximum size of an event in protobuf.
    fn event_bytes(self, change: &KeyChange) -> usize {
        let size = |entry: Option<&KeyEntry>| {
            let value = entry.map_or(0, |entry| entry.value().as_bytes().len());
            FRAMING_BYTES + change.key.as_bytes().len() + value
        };
        size(change.after.as_ref()) + self.previous(change).map_or(0, |entry| size(Some(entry)))
    }

    fn previous(self, change: &KeyChange) -> Option<&KeyEntry> {
        change.before.as_ref().filter(|_| self.has_previous)
    }

    fn event(self, change: &KeyChange) -> Event {
        let to_key_value = |entry| to_key_value(&change.key, entry, false);
        let (kind, kv) = if let Some(entry) = &change.after {
            (EventType::Put, to_key_value(entry))
        } else {
            let (key, revision) = (change.key.as_bytes().to_vec(), to_i64(change.index.get()));
            (EventType::Delete, KeyValue { key, mod_revision: revision, ..KeyValue::default() })
        };
        Event {
            r#type: kind.into(),
            kv: Some(kv),
            prev_kv: self.previous(change).map(to_key_value),
        }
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
