//! The error of a method, with etcd's code and message. It is encoded once, as JSON or as trailers.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bitacora_admission::Exhausted;
use bytes::Bytes;
use http_body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use super::encoding::Encoding;
use super::errors::{
    BAD_TOKEN, COMPACTED, EtcdError, LEASE_NOT_FOUND, NO_LEADER, NO_SPACE, NO_SUCH_KEY,
    PERMISSION_DENIED, STOPPED, TIMED_OUT, TOO_LARGE,
};
use super::method::{Method, ResultKind};
use super::proto::rpc::{self, Code, ErrorInfo};
use super::translate::txn::InvalidRequest;
use crate::api::auth::audit::EncodedError;
use crate::api::common::error::{self, ApiError};
use crate::api::common::headers::{GRPC_DETAILS, GRPC_MESSAGE, GRPC_STATUS};
use crate::store::{ErrorCode, ReadError, StoreError, WriteOutcome};

const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";
/// The characters that `grpc-message` cannot contain.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

#[derive(Debug)]
pub(super) struct Status {
    code: Code,
    pub message: String,
    /// Sent with JSON. With gRPC, only metrics and a forwarding node see it.
    http_code: StatusCode,
    /// The same error in bitacora's own API. It has the outcome of a write.
    pub cause: ApiError,
    /// Whether the read must be repeated on a thread that may block.
    pub is_cache_miss: bool,
}

impl Status {
    fn new(code: Code, message: String, cause: ApiError) -> Self {
        let http_code = http_status(code, cause.code());
        Self {
            code,
            message,
            http_code,
            cause,
            is_cache_miss: false,
        }
    }

    /// Applies the rules for the errors of this kind of method.
    pub(super) fn for_method(self, method: Method) -> Self {
        let code = match (method.spec().kind, self.code) {
            // etcd's lock and election services have one code for all invalid requests.
            (ResultKind::Recipe, Code::InvalidArgument | Code::NotFound) => Code::Unknown,
            (ResultKind::Recipe | ResultKind::Write, code) => code,
            // `etcdctl snapshot save` asks only one node, and would retry there for minutes.
            (_, Code::Unavailable)
                if method == Method::Snapshot && self.cause.code() != ErrorCode::Overloaded =>
            {
                let code = Code::FailedPrecondition;
                return Self { code, ..self };
            }
            (ResultKind::Read | ResultKind::Stream, _) => return self,
        };
        Self {
            code,
            cause: self.cause.with_default_outcome(),
            ..self
        }
    }

    pub(super) fn with_outcome(self, outcome: WriteOutcome) -> Self {
        Self {
            cause: self.cause.with_outcome(outcome),
            ..self
        }
    }

    /// Marks an error that occurs after the write was applied. Clients do not retry this code,
    /// which gRPC also uses for a response that is too large.
    pub(super) fn after_write(self) -> Self {
        let message = format!(
            "the write was applied, but has no response: {}",
            self.message
        );
        Self::new(
            Code::ResourceExhausted,
            message,
            self.cause.with_outcome(WriteOutcome::Applied),
        )
    }

    /// The response of a method that fails before its first message.
    pub(super) fn into_response(self, encoding: Encoding) -> Response {
        let mut response = match encoding {
            Encoding::Grpc => self.to_trailers().into_response(),
            Encoding::Json => Json(self.to_json()).into_response(),
        };
        *response.status_mut() = self.http_code;
        let headers = response.headers_mut();
        headers.extend(self.cause.headers());
        headers.insert(header::CONTENT_TYPE, encoding.content_type());
        response.extensions_mut().insert(EncodedError(self.cause));
        response
    }

    fn to_json(&self) -> StatusJson<'_> {
        let info = self.info();
        let detail = EtcdErrorDetail {
            type_url: ERROR_INFO,
            domain: info.domain,
            reason: info.reason,
            metadata: info.metadata,
        };
        StatusJson {
            error: &self.message,
            code: self.code as i32,
            message: &self.message,
            details: vec![detail],
        }
    }

    /// The last frame of a stream that fails.
    pub(super) fn into_frame(self, encoding: Encoding) -> Frame<Bytes> {
        if encoding == Encoding::Grpc {
            return Frame::trailers(self.to_trailers());
        }
        let line = json!({"error": {
            "grpc_code": self.code as i32, "http_code": self.http_code.as_u16(),
            "message": self.message, "http_status": self.http_code.canonical_reason(),
        }});
        Frame::data(format!("{line}\n").into())
    }

    pub(super) fn to_trailers(&self) -> HeaderMap {
        let is_unknown_method = self.cause.code() == ErrorCode::RouteNotFound;
        let code = i32::from(if is_unknown_method {
            Code::Unimplemented
        } else {
            self.code
        });
        let details = vec![rpc::Any {
            type_url: ERROR_INFO.to_owned(),
            value: Some(self.info()),
        }];
        let status = rpc::Status {
            code,
            message: self.message.clone(),
            details,
        };
        let trailers = [
            (GRPC_STATUS, code.to_string()),
            (
                GRPC_MESSAGE,
                utf8_percent_encode(&self.message, ESCAPED).to_string(),
            ),
            (GRPC_DETAILS, STANDARD_NO_PAD.encode(status.encode_to_vec())),
        ];
        // All three texts are printable ASCII, so none is left out.
        let header = |(name, text)| Some((name, HeaderValue::try_from(text).ok()?));
        trailers.into_iter().filter_map(header).collect()
    }

    /// Decodes the status that the leader has sent. An invalid one becomes an internal error.
    pub(super) fn from_trailers(trailers: &HeaderMap) -> Self {
        Self::decode_details(trailers).unwrap_or_else(|| {
            ApiError::new(ErrorCode::Internal, "the response has no valid status").into()
        })
    }

    /// The inverse of [`Self::to_trailers`]. `None` if a part is missing or malformed.
    fn decode_details(trailers: &HeaderMap) -> Option<Self> {
        let bytes = STANDARD_NO_PAD.decode(trailers.get(GRPC_DETAILS)?).ok()?;
        let mut status = rpc::Status::decode(&*bytes).ok()?;
        let ErrorInfo {
            reason, metadata, ..
        } = status.details.pop()?.value?;
        let code = ErrorCode::from_name(&reason)?;
        let mut cause = ApiError::new(code, metadata.get("detail")?);
        if let Some(outcome) = metadata.get("outcome") {
            cause = cause.with_outcome(serde_json::from_value(outcome.as_str().into()).ok()?);
        }
        Some(Self::new(status.code(), status.message, cause))
    }

    /// The cause of the error, as the details of a gRPC status.
    fn info(&self) -> ErrorInfo {
        let mut metadata = BTreeMap::new();
        metadata.insert("detail".to_owned(), self.cause.detail().to_owned());
        if let Some(outcome) = self.cause.write_outcome() {
            metadata.insert("outcome".to_owned(), outcome.as_str().to_owned());
        }
        ErrorInfo {
            reason: self.cause.code().as_str().to_owned(),
            domain: "bitacora".to_owned(),
            metadata,
        }
    }
}

/// An error of etcd's API.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "EtcdError")]
pub(crate) struct StatusJson<'a> {
    /// The same as `message`, for old clients.
    error: &'a str,
    /// The gRPC status code.
    code: i32,
    message: &'a str,
    details: Vec<EtcdErrorDetail>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct EtcdErrorDetail {
    #[serde(rename = "@type")]
    type_url: &'static str,
    domain: String,
    reason: String,
    metadata: BTreeMap<String, String>,
}

/// Converts an error that the server has returned before it reached a handler of etcd's API.
pub(crate) fn to_etcd_error(mut response: Response, encoding: Encoding) -> Response {
    let Some(error) = response.extensions_mut().remove::<ApiError>() else {
        return response;
    };
    let mut converted = Status::from(error).into_response(encoding);
    response.headers_mut().remove(header::CONTENT_TYPE);
    response.headers_mut().remove(header::CONTENT_LENGTH);
    let (head, _) = response.into_parts();
    converted.headers_mut().extend(head.headers);
    converted
}

/// The HTTP status of an error in JSON. It follows from the gRPC code, except for errors of HTTP
/// itself.
fn http_status(code: Code, cause: ErrorCode) -> StatusCode {
    use ErrorCode::{BodyTimeout, CrossOrigin, MethodNotAllowed, UnknownHost, UnsupportedEncoding};
    if matches!(
        cause,
        UnsupportedEncoding | BodyTimeout | CrossOrigin | MethodNotAllowed | UnknownHost
    ) {
        return error::http_status(cause);
    }
    match code {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// etcd's code and message for an error. `None` if etcd has no such error.
fn etcd_equivalent(code: ErrorCode) -> Option<EtcdError> {
    use ErrorCode::{
        BodyTooLarge, Compacted, DiskFull, KeyNotFound, KeyTooLarge, LeaseNotFound, NoLeader,
        NoQuorum, NotLeader, NotReady, PermissionDenied, ShuttingDown, StateFull, Timeout,
        Unauthenticated, ValueTooLarge,
    };
    Some(match code {
        BodyTooLarge | KeyTooLarge | ValueTooLarge => TOO_LARGE,
        Compacted => COMPACTED,
        DiskFull | StateFull => NO_SPACE,
        KeyNotFound => NO_SUCH_KEY,
        LeaseNotFound => LEASE_NOT_FOUND,
        NoLeader | NotLeader => NO_LEADER,
        NoQuorum | Timeout => TIMED_OUT,
        PermissionDenied => PERMISSION_DENIED,
        NotReady | ShuttingDown => STOPPED,
        Unauthenticated => BAD_TOKEN,
        _ => return None,
    })
}

impl From<ApiError> for Status {
    fn from(cause: ApiError) -> Self {
        if let Some(EtcdError { code, message }) = etcd_equivalent(cause.code()) {
            return Self::new(code, message.to_owned(), cause);
        }
        let code = match cause.code() {
            ErrorCode::RouteNotFound => Code::NotFound,
            ErrorCode::UnsupportedEncoding => Code::Unimplemented,
            // Clients then try another node.
            ErrorCode::Overloaded | ErrorCode::DataDamaged => Code::Unavailable,
            code if error::http_status(code).is_server_error() => Code::Internal,
            _ => Code::InvalidArgument,
        };
        Self::new(code, cause.detail().to_owned(), cause)
    }
}

impl From<StoreError> for Status {
    fn from(error: StoreError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<ReadError> for Status {
    fn from(error: ReadError) -> Self {
        Self {
            is_cache_miss: error == ReadError::NotCached,
            ..StoreError::from(error).into()
        }
    }
}

impl From<Exhausted> for Status {
    fn from(error: Exhausted) -> Self {
        ApiError::from(error).into()
    }
}

impl From<EtcdError> for Status {
    fn from(EtcdError { code, message }: EtcdError) -> Self {
        Self::new(
            code,
            message.to_owned(),
            ApiError::new(ErrorCode::BadRequest, message),
        )
    }
}

impl From<InvalidRequest> for Status {
    fn from(error: InvalidRequest) -> Self {
        match error {
            InvalidRequest::Refused(error) => error.into(),
            InvalidRequest::Invalid(error) => ApiError::from(error).into(),
            InvalidRequest::Unsupported(detail) => {
                ApiError::new(ErrorCode::BadRequest, detail).into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_from_the_leader_keeps_its_code_and_its_outcome() {
        let sent = Status::from(StoreError::OutcomeUnknown {
            reason: "100 %\n".to_owned(),
        })
        .to_trailers();
        let received = Status::from_trailers(&sent).for_method(Method::Txn);
        assert_eq!(received.to_trailers(), sent);
        assert_eq!(received.cause.write_outcome(), Some(WriteOutcome::Unknown));
        let invalid = Status::from_trailers(&HeaderMap::new()).for_method(Method::Txn);
        assert_eq!(invalid.cause.write_outcome(), Some(WriteOutcome::Unknown));
    }
}
