//! The two encodings of a message: protobuf's JSON mapping, and protobuf in a gRPC frame.

use std::any::TypeId;
use std::fmt::Display;
use std::io::Read;

use axum::http::{HeaderMap, HeaderValue};
use bitacora_types::JsonError;
use bytes::{BufMut, Bytes, BytesMut};
use flate2::bufread::GzDecoder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use super::proto::TxnRequest;
use crate::api::common::error::ApiError;
use crate::api::common::headers::GRPC_CONTENT_TYPE;
use crate::api::common::params;
use crate::api::service::body::json_text;
use crate::store::ErrorCode;

/// Maximum number of fields and list elements in a request. A decoded element may take a hundred
/// times the memory of its encoding.
const FIELDS_MAX: usize = 1 << 16;
/// The length of a gRPC frame header: the compression flag and the message length.
pub(super) const PREFIX_BYTES: usize = 1 + 4;
/// The values of the compression flag.
const UNCOMPRESSED: u8 = 0;
const COMPRESSED: u8 = 1;

/// The numbers of the fields through which transactions nest.
const TXN_REQUEST_SUCCESS: usize = 2;
const TXN_REQUEST_FAILURE: usize = 3;
const REQUEST_OP_TXN: usize = 4;

/// A request or a response.
pub(super) trait Message:
    prost::Message + Default + Serialize + DeserializeOwned + 'static
{
}

impl<T: prost::Message + Default + Serialize + DeserializeOwned + 'static> Message for T {}

/// The encoding of the messages of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Json,
    Grpc,
}

impl Encoding {
    /// The encoding of a request or a response with these headers.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        if params::is_grpc(headers) {
            Self::Grpc
        } else {
            Self::Json
        }
    }

    /// Decompresses the frame of a request, if it is compressed. Refuses a frame that would be
    /// longer than `max_bytes`.
    pub(super) fn decompress(self, body: Bytes, max_bytes: u64) -> Result<Bytes, ApiError> {
        if self == Self::Json {
            return Ok(body);
        }
        let [COMPRESSED, _, _, _, _, compressed @ ..] = &*body else {
            return Ok(body);
        };
        let mut message = Vec::new();
        GzDecoder::new(compressed)
            .take(max_bytes)
            .read_to_end(&mut message)
            .map_err(|error| {
                let detail = format!("this node decompresses only gzip: {error}");
                ApiError::new(ErrorCode::UnsupportedEncoding, detail)
            })?;
        let fits = (PREFIX_BYTES + message.len()) as u64 <= max_bytes;
        if !fits || u32::try_from(message.len()).is_err() {
            let detail = "the decompressed message is too large";
            return Err(ApiError::new(ErrorCode::BodyTooLarge, detail));
        }
        Ok([&frame_prefix(message.len())[..], &message].concat().into())
    }

    /// Decodes a message, and ignores unknown fields.
    pub(super) fn decode<T: Message>(self, body: &[u8]) -> Result<T, ApiError> {
        match self {
            Self::Json => from_json(body),
            Self::Grpc => from_frame(body),
        }
    }

    /// A message as a whole body.
    pub(super) fn encode<T: Message>(self, message: &T) -> Bytes {
        if self == Self::Json {
            // Cannot fail: all map keys are strings.
            return serde_json::to_vec(message).unwrap_or_default().into();
        }
        let length = message.encoded_len();
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES.saturating_add(length));
        frame.put_slice(&frame_prefix(length));
        // The buffer grows, so this cannot fail.
        let _ = message.encode(&mut frame);
        frame.freeze()
    }

    /// A message as one item of a stream: a line of JSON, or a gRPC frame.
    pub(super) fn encode_stream_item<T: Message>(self, message: &T) -> Bytes {
        match self {
            Self::Json => {
                // Cannot fail: all map keys are strings.
                let message = serde_json::to_string(message).unwrap_or_default();
                format!("{{\"result\":{message}}}\n").into()
            }
            Self::Grpc => self.encode(message),
        }
    }

    pub(super) fn content_type(self) -> HeaderValue {
        match self {
            Self::Json => HeaderValue::from_static("application/json"),
            Self::Grpc => HeaderValue::from_static(GRPC_CONTENT_TYPE),
        }
    }
}

/// The header of a gRPC frame with an uncompressed message of this length.
pub(super) fn frame_prefix(message_len: usize) -> [u8; PREFIX_BYTES] {
    let mut prefix = [UNCOMPRESSED; PREFIX_BYTES];
    let [_, length @ ..] = &mut prefix;
    *length = u32::try_from(message_len).unwrap_or(u32::MAX).to_be_bytes();
    prefix
}

fn invalid(reason: impl Display) -> ApiError {
    ApiError::new(
        ErrorCode::BadJson,
        format!("the body is not a valid request for this call: {reason}"),
    )
}

/// Decodes a body that is exactly one uncompressed gRPC frame.
fn from_frame<T: Message>(body: &[u8]) -> Result<T, ApiError> {
    let Some(([UNCOMPRESSED, length @ ..], message)) = body.split_first_chunk::<PREFIX_BYTES>()
    else {
        return Err(invalid("expected one frame"));
    };
    if usize::try_from(u32::from_be_bytes(*length)) != Ok(message.len()) {
        return Err(invalid("expected one frame"));
    }
    // No other request has a list of messages.
    if TypeId::of::<T>() == TypeId::of::<TxnRequest>() {
        check_txn_field_count(message)?;
    }
    T::decode(message).map_err(invalid)
}

/// Decodes a JSON body. An empty body is the default message.
fn from_json<T: Message>(body: &[u8]) -> Result<T, ApiError> {
    let text = json_text(body)?;
    let body = text.as_bytes();
    if body.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    if memchr::memchr3_iter(b',', b'[', b'{', body).count() > FIELDS_MAX {
        return Err(invalid("it has too many parts"));
    }
    let mut json =
        serde_json::from_slice(body).map_err(|error| invalid(JsonError::new(&error, body)))?;
    remove_nulls(&mut json);
    serde_json::from_value(json).map_err(|error| {
        invalid(format_args!(
            "{error}; see docs/reference/etcd.md, and send bytes as base64"
        ))
    })
}

/// In protobuf's JSON mapping, `null` is the default value. pbjson refuses it.
fn remove_nulls(json: &mut Json) {
    match json {
        Json::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Json::Array(elements) => elements.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Refuses an encoded `TxnRequest` that has more than [`FIELDS_MAX`] fields, including those of the
/// transactions inside it.
fn check_txn_field_count(message: &[u8]) -> Result<(), ApiError> {
    enum MessageKind {
        TxnRequest,
        RequestOp,
    }
    let mut pending = vec![(MessageKind::TxnRequest, message)];
    let mut field_count = 0;
    while let Some((outer, mut input)) = pending.pop() {
        while !input.is_empty() {
            let (number, inner) =
                next_field(&mut input).ok_or_else(|| invalid("a field is malformed"))?;
            match (&outer, number) {
                (MessageKind::TxnRequest, TXN_REQUEST_SUCCESS | TXN_REQUEST_FAILURE) => {
                    pending.push((MessageKind::RequestOp, inner));
                }
                (MessageKind::RequestOp, REQUEST_OP_TXN) => {
                    pending.push((MessageKind::TxnRequest, inner));
                }
                _ => {}
            }
            field_count += 1;
            if field_count > FIELDS_MAX {
                return Err(invalid("it has too many parts"));
            }
        }
    }
    Ok(())
}

/// Takes the next field from `input`, and returns its number and its payload. `None` if it is
/// malformed. See <https://protobuf.dev/programming-guides/encoding/>.
fn next_field<'a>(input: &mut &'a [u8]) -> Option<(usize, &'a [u8])> {
    // The wire types.
    const VARINT: usize = 0;
    const I64: usize = 1;
    const LEN: usize = 2;
    const I32: usize = 5;

    let mut read_varint = || prost::decode_length_delimiter(&mut *input).ok();
    let tag = read_varint()?;
    let number = tag >> 3;
    let wire_type = tag & 0b111;
    let payload_len = match wire_type {
        VARINT => {
            read_varint()?;
            0
        }
        I64 => 8,
        LEN => read_varint()?,
        I32 => 4,
        _ => return None,
    };
    Some((number, input.split_off(..payload_len)?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::etcd::proto::range_request::SortOrder;
    use crate::api::etcd::proto::request_op::Request;
    use crate::api::etcd::proto::{RangeRequest, RequestOp};

    #[test]
    fn accepts_every_form_of_the_protobuf_json_mapping() {
        let expected = RangeRequest {
            key: b"\xfb\xff".to_vec(),
            range_end: b"b".to_vec(),
            limit: 7,
            sort_order: SortOrder::Descend.into(),
            ..RangeRequest::default()
        };
        for form in [
            json!({"key": "+/8=", "range_end": "Yg==", "limit": "7", "sort_order": "DESCEND"}),
            json!({"key": "-_8", "rangeEnd": "Yg", "limit": 7, "sortOrder": 2, "new": [1]}),
        ] {
            let parsed: RangeRequest = from_json(form.to_string().as_bytes()).unwrap();
            assert_eq!(parsed, expected);
        }
        assert_eq!(
            from_json::<RangeRequest>(b" ").unwrap(),
            RangeRequest::default()
        );
        assert_eq!(
            from_json::<RangeRequest>(b"{\"key\":null}").unwrap(),
            RangeRequest::default()
        );
        let many = format!("{{\"x\":[0{}]}}", ",0".repeat(FIELDS_MAX + 1));
        for malformed in [
            &many,
            r#"{"limit":"x"}"#,
            r#"{"limit":1.5}"#,
            r#"{"key":"%"}"#,
            "[]",
            "{",
        ] {
            assert!(
                from_json::<RangeRequest>(malformed.as_bytes()).is_err(),
                "{malformed}"
            );
        }
    }

    #[test]
    fn nested_txn_fields_are_limited_before_decoding() {
        let decode = |count| {
            let inner = TxnRequest {
                failure: vec![RequestOp::default(); count],
                ..Default::default()
            };
            let success = vec![
                RequestOp {
                    request: Some(Request::RequestTxn(inner))
                };
                2
            ];
            let frame = Encoding::Grpc.encode(&TxnRequest {
                success,
                ..Default::default()
            });
            Encoding::Grpc.decode::<TxnRequest>(&frame).map(drop)
        };
        decode(FIELDS_MAX / 2 - 2).unwrap();
        assert!(
            decode(FIELDS_MAX / 2 - 1)
                .unwrap_err()
                .detail()
                .contains("too many parts")
        );
    }
}
