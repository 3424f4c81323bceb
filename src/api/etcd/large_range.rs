//! The body of the response to a large range.

use std::convert::Infallible;

use axum::body::Body;
use bitacora_types::{Key, KeyEntry};
use futures_util::stream;
use http_body::Frame;
use http_body_util::StreamBody;

use super::budget::ResponseBudget;
use super::encoding::Encoding;
use super::grpc::ok_trailers;
use super::large_message;
use super::proto::RangeResponse;
use super::translate::range::to_key_value;

/// The keys of a response that are not encoded yet.
pub(super) struct LargeRange {
    items: Vec<(Key, KeyEntry)>,
    /// Their length in protobuf.
    encoded_len: usize,
}

impl LargeRange {
    /// Takes time for each key.
    pub(super) fn new(items: Vec<(Key, KeyEntry)>) -> Self {
        let kvs = items.iter().map(|(key, entry)| to_key_value(key, entry, false));
        Self { encoded_len: large_message::encoded_len::<RangeResponse>(kvs), items }
    }

    /// The body of `head` with these keys. Holds `budget` meanwhile, because the keys keep their
    /// values in memory.
    pub(super) fn into_body(
        self,
        head: &RangeResponse,
        encoding: Encoding,
        budget: ResponseBudget,
    ) -> Body {
        let kvs = self.items.into_iter().map(move |(key, entry)| {
            let _budget = &budget;
            to_key_value(&key, &entry, false)
        });
        let chunks = large_message::chunks(encoding, head, kvs, self.encoded_len).map(Frame::data);
        let end = (encoding == Encoding::Grpc).then(|| Frame::trailers(ok_trailers()));
        Body::new(StreamBody::new(stream::iter(chunks.chain(end).map(Ok::<_, Infallible>))))
    }
}
