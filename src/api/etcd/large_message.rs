//! Encodes a message with a long list while the client reads it.

use bytes::Bytes;
use serde::Serialize;

use super::encoding::{Encoding, Message};
use super::proto::{Event, KeyValue, RangeResponse, WatchResponse};

/// A chunk ends after this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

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
        Self { kvs: vec![item], ..Self::default() }
    }
}

impl ListMessage for WatchResponse {
    type Item = Event;
    const FIELD: &str = "events";
    const ENVELOPE: [&str; 2] = ["{\"result\":", "}\n"];

    fn of(item: Event) -> Self {
        Self { events: vec![item], ..Self::default() }
    }
}

/// The length of these items in protobuf. Takes time for each of them.
pub(super) fn encoded_len<M: ListMessage>(items: impl Iterator<Item = M::Item>) -> usize {
    items.map(|item| M::of(item).encoded_len()).sum()
}

/// The encoding of `head`, which must have a header, with a list of at least one item.
/// `items_len` is their [`encoded_len`].
pub(super) fn chunks<M: ListMessage, I: Iterator<Item = M::Item>>(
    encoding: Encoding,
    head: &M,
    items: I,
    items_len: usize,
) -> impl Iterator<Item = Bytes> + use<M, I> {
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
    let mut items = items.peekable();
    std::iter::from_fn(move || {
        let mut chunk = std::mem::take(&mut prefix);
        while chunk.len() < CHUNK_BYTES
            && let Some(item) = items.next()
        {
            // A vector grows, so neither encoder can fail.
            if encoding == Encoding::Grpc {
                let _ = M::of(item).encode(&mut chunk);
                continue;
            }
            let _ = serde_json::to_writer(&mut chunk, &item);
            match items.peek() {
                Some(_) => chunk.push(b','),
                None => chunk.extend([b"]}", close].concat()),
            }
        }
        (!chunk.is_empty()).then(|| chunk.into())
    })
}
