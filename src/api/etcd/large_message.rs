//! Encodes a message with a long list while the client reads it.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::encoding::{Encoding, Message};
use super::proto::{Event, KeyValue, RangeResponse, WatchResponse};

/// A message with a list.
pub(super) trait ListMessage: Message {
    type Item: Serialize;
    /// The name of the list in JSON.
    const FIELD: &str;
    /// What encloses the message in JSON.
    const ENVELOPE: [&str; 2];

    /// A message with only this item. Protobuf merges concatenated messages, and appends to their
    /// lists.
    fn of(item: Self::Item) -> Self;
}

impl ListMessage for RangeResponse {
    type Item = KeyValue;
    const FIELD: &str = "kvs";
    const ENVELOPE: [&str; 2] = ["", ""];

    fn of(item: KeyValue) -> Self {
        Self {
            kvs: vec![item],
            ..Self::default()
        }
    }
}

impl ListMessage for WatchResponse {
    type Item = Event;
    const FIELD: &str = "events";
    const ENVELOPE: [&str; 2] = ["{\"result\":", "}\n"];

    fn of(item: Event) -> Self {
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
    let [open, close] = M::ENVELOPE.map(str::as_bytes);
    let mut prefix = match encoding {
        Encoding::Grpc => {
            let length = u32::try_from(head.encoded_len() + items_len).unwrap_or(u32::MAX);
            [&[0][..], &length.to_be_bytes(), &head.encode_to_vec()].concat()
        }
        Encoding::Json => {
            let head = encoding.encode(head);
            let fields = head.strip_suffix(b"}").unwrap_or_default();
            [open, fields, b",\"", M::FIELD.as_bytes(), b"\":["].concat()
        }
    };
    let mut separator = None;
    let chunks = batches.map_ok(move |batch| {
        let mut chunk = std::mem::take(&mut prefix);
        for item in batch {
            // A vector grows, so neither encoder can fail.
            if encoding == Encoding::Grpc {
                let _ = M::of(item).encode(&mut chunk);
                continue;
            }
            chunk.extend(separator.replace(b','));
            let _ = serde_json::to_writer(&mut chunk, &item);
        }
        chunk.into()
    });
    chunks.chain(stream::iter(
        (encoding == Encoding::Json).then(|| Ok([b"]}", close].concat().into())),
    ))
}
