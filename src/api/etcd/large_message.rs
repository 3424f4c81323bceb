//! Encodes a message with a long list while the client reads it.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::encoding::{Encoding, Message, frame_prefix};
use super::proto::{Event, KeyValue, RangeResponse, WatchResponse};

/// A message with a list.
pub(super) trait ListMessage: Message {
    type Item: Serialize;
    /// The name of the list in JSON.
    const FIELD: &str;
    /// The text before the message in JSON.
    const JSON_PREFIX: &str;
    /// The text after the message in JSON.
    const JSON_SUFFIX: &str;

    /// A message with only this item. Protobuf merges concatenated messages, and appends to their
    /// lists.
    fn with_item(item: Self::Item) -> Self;
}

impl ListMessage for RangeResponse {
    type Item = KeyValue;
    const FIELD: &str = "kvs";
    const JSON_PREFIX: &str = "";
    const JSON_SUFFIX: &str = "";

    fn with_item(item: KeyValue) -> Self {
        Self {
            kvs: vec![item],
            ..Self::default()
        }
    }
}

impl ListMessage for WatchResponse {
    type Item = Event;
    const FIELD: &str = "events";
    const JSON_PREFIX: &str = "{\"result\":";
    const JSON_SUFFIX: &str = "}\n";

    fn with_item(item: Event) -> Self {
        Self {
            events: vec![item],
            ..Self::default()
        }
    }
}

/// The encoding of `head`, which must have a header, with a list of at least one item.
/// `items_len` is their length in protobuf. Each batch becomes a chunk.
pub(super) fn chunks<M: ListMessage, E, S: Stream<Item = Result<Vec<M::Item>, E>>>(
    encoding: Encoding,
    head: &M,
    batches: S,
    items_len: usize,
) -> impl Stream<Item = Result<Bytes, E>> + use<M, E, S> {
    let mut opening = encode_opening(encoding, head, items_len);
    let mut is_first_item = true;
    let chunks = batches.map_ok(move |batch| {
        // The first chunk begins with the opening.
        let mut chunk = std::mem::take(&mut opening);
        for item in batch {
            // A vector grows, so neither encoder can fail.
            match encoding {
                Encoding::Grpc => {
                    let _ = M::with_item(item).encode(&mut chunk);
                }
                Encoding::Json => {
                    if !is_first_item {
                        chunk.push(b',');
                    }
                    let _ = serde_json::to_writer(&mut chunk, &item);
                }
            }
            is_first_item = false;
        }
        chunk.into()
    });
    let closing = match encoding {
        Encoding::Grpc => None,
        Encoding::Json => Some(Ok([b"]}", M::JSON_SUFFIX.as_bytes()].concat().into())),
    };
    chunks.chain(stream::iter(closing))
}

/// Encodes all that precedes the first item of the list.
fn encode_opening<M: ListMessage>(encoding: Encoding, head: &M, items_len: usize) -> Vec<u8> {
    match encoding {
        Encoding::Grpc => {
            let prefix = frame_prefix(head.encoded_len() + items_len);
            [&prefix[..], &head.encode_to_vec()].concat()
        }
        Encoding::Json => {
            let head = encoding.encode(head);
            let fields = head.strip_suffix(b"}").unwrap_or_default();
            let prefix = M::JSON_PREFIX.as_bytes();
            [prefix, fields, b",\"", M::FIELD.as_bytes(), b"\":["].concat()
        }
    }
}
