//! How the messages of a call are written: as JSON, or in the frames of gRPC.

use std::fmt::Display;
use std::io::Read;

use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::{BufMut, Bytes, BytesMut};
use flate2::bufread::GzDecoder;

use super::proto::errors::TOO_LARGE;
use super::proto::{self, Part};
use crate::api::common::error::ApiError;
use crate::api::common::names::GRPC;
use crate::api::common::{params, receipt};
use crate::store::ErrorCode;

/// What precedes a message of gRPC: whether it is compressed, and its length.
pub(super) const FRAME_BYTES: usize = 1 + 4;

/// The form of the messages of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum Form {
    Json,
    Grpc,
}

impl Form {
    /// The form of a request or an answer with these headers.
    pub(in crate::api) fn of(headers: &HeaderMap) -> Self {
        if params::is_grpc(headers) { Self::Grpc } else { Self::Json }
    }

    /// Decompresses the frame of a request, if it is compressed. It may then have `max_bytes`.
    pub(super) fn plain(self, body: Bytes, max_bytes: u64) -> Result<Bytes, ApiError> {
        let (Self::Grpc, [1, _, _, _, _, compressed @ ..]) = (self, &*body) else {
            return Ok(body);
        };
        let mut message = Vec::new();
        GzDecoder::new(compressed).take(max_bytes).read_to_end(&mut message).map_err(|error| {
            let detail = format!("this node decompresses only gzip: {error}");
            ApiError::new(ErrorCode::BodyEncoded, detail)
        })?;
        let fits = (FRAME_BYTES + message.len()) as u64 <= max_bytes;
        let length = u32::try_from(message.len()).ok().filter(|_| fits).ok_or(TOO_LARGE)?;
        Ok([&[0][..], &length.to_be_bytes(), &message].concat().into())
    }

    pub(super) fn parse<T: Part>(self, body: &[u8]) -> Result<T, ApiError> {
        let wrong = |why: &dyn Display| {
            ApiError::new(
                ErrorCode::BadJson,
                format!("the body is not a valid request for this call: {why}"),
            )
        };
        if self == Self::Json {
            return proto::parse(body).map_err(|error| wrong(&error));
        }
        match body {
            [0, a, b, c, d, message @ ..]
                if usize::try_from(u32::from_be_bytes([*a, *b, *c, *d])) == Ok(message.len()) =>
            {
                proto::decode(message).map_err(|error| wrong(&error))
            }
            _ => Err(wrong(&"expected one frame")),
        }
    }

    /// A message as a whole body.
    pub(super) fn bytes<T: Part>(self, message: &T) -> Bytes {
        if self == Self::Json {
            // A message has no map with keys that are no text, so this cannot fail.
            return serde_json::to_vec(message).unwrap_or_default().into();
        }
        let length = message.encoded_len();
        let mut frame = BytesMut::with_capacity(FRAME_BYTES.saturating_add(length));
        frame.put_u8(0);
        frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
        // The buffer grows, so this cannot fail.
        let _ = message.encode(&mut frame);
        frame.freeze()
    }

    /// A message of a stream.
    pub(super) fn line<T: Part>(self, message: &T) -> Bytes {
        match self {
            Self::Json => {
                let message = serde_json::to_string(message).unwrap_or_default();
                format!("{{\"result\":{message}}}\n").into()
            }
            Self::Grpc => self.bytes(message),
        }
    }

    pub(super) fn media(self) -> HeaderValue {
        match self {
            Self::Json => HeaderValue::from_static("application/json"),
            Self::Grpc => HeaderValue::from_static(GRPC),
        }
    }

    /// 200 with a message.
    pub(super) fn answer<T: Part>(self, message: &T) -> Response {
        self.respond(self.bytes(message))
    }

    /// 200 with the bytes of a message.
    pub(super) fn respond(self, message: Bytes) -> Response {
        receipt::ok(message, self.media())
    }
}
