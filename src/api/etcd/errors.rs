//! Errors as etcd's clients expect them: with its texts and codes.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::proto::errors::{
    BAD_TOKEN, COMPACTED, DENIED, NO_LEADER, NO_LEASE, NO_SPACE, NO_SUCH_KEY, STOPPED, TIMED_OUT,
    TOO_LARGE, code_of,
};
use crate::api::common::error::{ApiError, ProblemDocument, status};
use crate::store::{ErrorCode, WriteOutcome};

/// The code of gRPC for an error that has no better one.
const UNKNOWN: u8 = 2;

/// The text of etcd for an error; `None` if etcd has no such error.
fn text(code: ErrorCode) -> Option<&'static str> {
    use ErrorCode::{
        BodyTooLarge, ChangesForgotten, DiskFull, KeyNotFound, KeyTooLarge, LeaseNotFound,
        NoLeader, NoQuorum, NotAllowed, NotLeader, NotReady, NotUpgraded, ShuttingDown, StateFull,
        Timeout, TokenNeeded, ValueTooLarge,
    };
    let refusal = match code {
        BodyTooLarge | KeyTooLarge | ValueTooLarge => TOO_LARGE,
        ChangesForgotten => COMPACTED,
        DiskFull | StateFull => NO_SPACE,
        KeyNotFound => NO_SUCH_KEY,
        LeaseNotFound => NO_LEASE,
        NoLeader | NotLeader | NotUpgraded => NO_LEADER,
        NoQuorum | Timeout => TIMED_OUT,
        NotAllowed => DENIED,
        NotReady | ShuttingDown => STOPPED,
        TokenNeeded => BAD_TOKEN,
        _ => return None,
    };
    Some(refusal.0)
}

/// An error of HTTP itself keeps its status.
const fn is_of_http(code: ErrorCode) -> bool {
    use ErrorCode::{BodyEncoded, BodyTimeout, CrossOrigin, MethodNotAllowed, UnknownHost};
    matches!(code, BodyEncoded | BodyTimeout | CrossOrigin | MethodNotAllowed | UnknownHost)
}

/// The HTTP status that belongs to a code of gRPC.
fn http_status(code: u8) -> StatusCode {
    match code {
        5 => StatusCode::NOT_FOUND,
        7 => StatusCode::FORBIDDEN,
        8 => StatusCode::TOO_MANY_REQUESTS,
        13 => StatusCode::INTERNAL_SERVER_ERROR,
        14 => StatusCode::SERVICE_UNAVAILABLE,
        16 => StatusCode::UNAUTHORIZED,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// The code of gRPC and the text. `detail` is that of the problem document.
fn told(code: ErrorCode, detail: &str) -> (u8, String) {
    match text(code) {
        Some(text) => (code_of(text), text.to_owned()),
        None if code == ErrorCode::NoSuchRoute => (5, detail.to_owned()),
        None if code == ErrorCode::BodyEncoded => (12, detail.to_owned()),
        // Clients then ask another node.
        None if code == ErrorCode::Overloaded => (14, detail.to_owned()),
        None if status(code).is_server_error() => (13, detail.to_owned()),
        None => (code_of(detail), detail.to_owned()),
    }
}

/// Turns a problem document into an error of etcd. The document stays in its details.
pub(in crate::api) fn in_their_words(mut response: Response) -> Response {
    let Some(problem) = response.extensions_mut().remove::<ProblemDocument>() else {
        return response;
    };
    let body = Document::new(problem.code(), problem.members());
    if !is_of_http(problem.code()) {
        *response.status_mut() = http_status(body.code);
    }
    let (mut head, _) = response.into_parts();
    let (told, body) = Json(body).into_response().into_parts();
    head.headers.extend(told.headers);
    Response::from_parts(head, body)
}

/// An error in JSON.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Document {
    /// The same as `message`, for old clients.
    pub(super) error: String,
    /// The code of gRPC.
    pub(super) code: u8,
    pub(super) message: String,
    pub(super) details: Vec<Detail>,
}

/// `google.rpc.ErrorInfo` in JSON.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Detail {
    #[serde(rename = "@type")]
    pub(super) type_url: String,
    pub(super) domain: String,
    /// The code of our own error.
    pub(super) reason: String,
    /// What our problem document says.
    pub(super) metadata: BTreeMap<String, String>,
}

impl Document {
    /// `members` are those of the problem document.
    pub(super) fn new(error: ErrorCode, members: &Map<String, Value>) -> Self {
        let said = |name: &str| members.get(name)?.as_str().map(str::to_owned);
        let (code, message) = told(error, &said("detail").unwrap_or_default());
        let metadata = ["outcome", "detail"].map(|name| Some((name.to_owned(), said(name)?)));
        let detail = Detail {
            type_url: "type.googleapis.com/google.rpc.ErrorInfo".to_owned(),
            domain: "bitacora".to_owned(),
            reason: error.as_str().to_owned(),
            metadata: metadata.into_iter().flatten().collect(),
        };
        Self { error: message.clone(), code, message, details: vec![detail] }
    }

    /// The error in the body of an answer.
    pub(super) fn parse(body: &[u8]) -> Self {
        let message = "the answer was lost".to_owned();
        serde_json::from_slice(body).unwrap_or(Self { code: UNKNOWN, message, ..Self::default() })
    }

    /// Whether it is the error of a write that may have happened.
    pub(super) fn is_unknown(&self) -> bool {
        let mut outcomes = self.details.iter().filter_map(|detail| detail.metadata.get("outcome"));
        outcomes.any(|outcome| outcome == WriteOutcome::Unknown.as_str())
    }

    /// The answer of a call for a lock or an election. There, etcd has one code for all that is
    /// wrong with a request.
    pub(super) fn of_line(mut self) -> Response {
        let status = http_status(self.code);
        if matches!(self.code, 3 | 5) {
            self.code = UNKNOWN;
        }
        (status, Json(self)).into_response()
    }
}

impl<E: Into<ApiError>> From<E> for Document {
    fn from(error: E) -> Self {
        let error = error.into();
        Self::new(error.code(), &error.members())
    }
}

/// The text of an error.
pub(super) fn message(error: &ApiError) -> String {
    told(error.code(), error.detail()).1
}

/// The last line of a stream that ends with an error.
pub(super) fn last_words(error: &ApiError) -> String {
    let (code, message) = told(error.code(), error.detail());
    let http = http_status(code);
    let error = json!({
        "grpc_code": code, "http_code": http.as_u16(), "message": message,
        "http_status": http.canonical_reason(),
    });
    format!("{}\n", json!({"error": error}))
}
