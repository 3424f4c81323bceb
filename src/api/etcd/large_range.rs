//! Encodes the response to a large range while the client reads it.

use std::convert::Infallible;

use axum::body::Body;
use bitacora_types::{Key, KeyEntry};
use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;

use super::budget::ResponseBudget;
use super::encoding::Encoding;
use super::grpc::ok_trailers;
use super::proto::RangeResponse;
use super::translate::range::to_key_value;

/// A chunk ends after this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// The keys of a response that are not encoded yet.
pub(super) struct LargeRange {
    items: Vec<(Key, KeyEntry)>,
    /// Their length in protobuf.
    encoded_len: usize,
}

impl LargeRange {
    /// Takes time for each key.
    pub(super) fn new(items: Vec<(Key, KeyEntry)>) -> Self {
        let encoded_len = items.iter().map(|item| message(item).encoded_len()).sum();
        Self { items, encoded_len }
    }

    /// The body of `head` with these keys. Holds `budget` meanwhile, because the keys keep their
    /// values in memory.
    pub(super) fn into_body(
        self,
        head: &RangeResponse,
        encoding: Encoding,
        budget: ResponseBudget,
    ) -> Body {
        let (mut prefix, end) = match encoding {
            Encoding::Grpc => {
                let length =
                    u32::try_from(head.encoded_len() + self.encoded_len).unwrap_or(u32::MAX);
                let prefix = [&[0][..], &length.to_be_bytes(), &head.encode_to_vec()].concat();
                (prefix, Frame::trailers(ok_trailers()))
            }
            Encoding::Json => {
                let head = encoding.encode(head);
                let open = head.strip_suffix(b"}").unwrap_or_default();
                ([open, b",\"kvs\":["].concat(), Frame::data(Bytes::from_static(b"]}")))
            }
        };
        let mut items = self.items.into_iter().peekable();
        let chunks = std::iter::from_fn(move || {
            let (mut chunk, _budget) = (std::mem::take(&mut prefix), &budget);
            while chunk.len() < CHUNK_BYTES
                && let Some(item) = items.next()
            {
                append(&mut chunk, &message(&item), encoding);
                if encoding == Encoding::Json && items.peek().is_some() {
                    chunk.push(b',');
                }
            }
            (!chunk.is_empty()).then(|| Frame::data(chunk.into()))
        });
        Body::new(StreamBody::new(stream::iter(chunks.chain([end]).map(Ok::<_, Infallible>))))
    }
}

/// A response with one key. Protobuf merges concatenated messages, and appends to their lists.
fn message((key, entry): &(Key, KeyEntry)) -> RangeResponse {
    RangeResponse { kvs: vec![to_key_value(key, entry, false)], ..RangeResponse::default() }
}

fn append(chunk: &mut Vec<u8>, message: &RangeResponse, encoding: Encoding) {
    // A vector grows, so neither can fail.
    match (encoding, message.kvs.first()) {
        (Encoding::Json, Some(kv)) => drop(serde_json::to_writer(chunk, kv)),
        _ => drop(message.encode(chunk)),
    }
}
