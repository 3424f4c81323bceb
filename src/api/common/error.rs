//! Errors as clients see them: problem documents of RFC 9457.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use super::fields::given;
use super::names::WRITES;
use crate::peer::{Refusal, RefusalReason};
use crate::store::{DiskSpace, ErrorCode, READ_FIRST, StoreError, WriteOutcome};
use crate::types::{Invalid, NodeName, WriteId, whole_ms};

/// The error answer to a request.
#[derive(Debug, Clone)]
pub(crate) struct ApiError(Box<Problem>);

#[derive(Debug, Clone)]
struct Problem {
    code: ErrorCode,
    detail: String,
    outcome: Option<WriteOutcome>,
    retry_after: Option<Duration>,
    /// Additional members of the document.
    more: Map<String, Value>,
    headers: HeaderMap,
}

/// The HTTP status of an error code.
pub(crate) fn status(code: ErrorCode) -> StatusCode {
    StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

impl ApiError {
    /// Creates an error. `detail` says what happened and what to do next.
    pub(crate) fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self(Box::new(Problem {
            code,
            detail: detail.into(),
            outcome: None,
            retry_after: None,
            more: Map::new(),
            headers: HeaderMap::new(),
        }))
    }

    /// Adds the outcome of the write.
    #[must_use]
    pub(crate) fn outcome(mut self, outcome: WriteOutcome) -> Self {
        self.0.outcome = Some(outcome);
        self
    }

    /// Marks the error as one of a write. If no outcome is set, it becomes `not_applied`, or
    /// `unknown` for an internal error.
    #[must_use]
    pub(crate) fn of_write(mut self) -> Self {
        let otherwise = match self.0.code {
            ErrorCode::Internal => WriteOutcome::Unknown,
            _ => WriteOutcome::NotApplied,
        };
        self.0.outcome.get_or_insert(otherwise);
        self
    }

    /// Adds the time after which the client may try again.
    #[must_use]
    pub(crate) fn retry_after(mut self, after: Duration) -> Self {
        self.0.retry_after = Some(after);
        self
    }

    /// Adds a member to the problem document.
    #[must_use]
    pub(crate) fn with(mut self, name: &str, value: Value) -> Self {
        self.0.more.insert(name.to_owned(), value);
        self
    }

    /// Adds a response header.
    #[must_use]
    pub(crate) fn header(mut self, name: header::HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.0.headers.insert(name, value);
        }
        self
    }

    /// Adds the place in the body, like `line 3`.
    #[must_use]
    pub(crate) fn at(mut self, place: &str) -> Self {
        self.0.detail = format!("{place}: {}", self.0.detail);
        self
    }

    /// The members of an answer to a single line: `error`, `outcome`, `detail` and the additional
    /// ones.
    pub(crate) fn members(&self) -> Map<String, Value> {
        let mut members = given(json!({
            "error": self.0.code.as_str(),
            "outcome": self.0.outcome.map(WriteOutcome::as_str),
            "detail": self.0.detail,
        }));
        members.extend(self.0.more.clone());
        members
    }

    /// Adds how to find out what became of a write, if that is not known.
    #[must_use]
    pub(crate) fn with_link(mut self, id: Option<&WriteId>) -> Self {
        let is_unknown = self.write_outcome() == Some(WriteOutcome::Unknown);
        let Some(id) = id.filter(|_| is_unknown) else { return self };
        let path = format!("{WRITES}{id}");
        let advice = format!(
            "Send the same request again with the same Idempotency-Key: it is done only once. Or \
             ask GET {path} what became of it"
        );
        self.0.detail = self.0.detail.replace(READ_FIRST, &advice);
        self.with("write", json!(path))
    }

    /// The problem document, as JSON.
    pub(crate) fn document(&self) -> String {
        let error = &self.0;
        let mut problem = given(json!({
            "type": format!("urn:bitacora:error:{}", error.code.as_str()),
            "title": error.code.title(),
            "status": error.code.status(),
            "detail": error.detail,
            "code": error.code.as_str(),
            "outcome": error.outcome.map(WriteOutcome::as_str),
            "retry_after_ms": error.retry_after.map(whole_ms),
        }));
        problem.extend(error.more.clone());
        Value::Object(problem).to_string()
    }

    /// The response headers, without the content type.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = self.0.headers.clone();
        headers.insert(super::names::CODE, HeaderValue::from_static(self.0.code.as_str()));
        if let Some(after) = self.0.retry_after {
            // The header has whole seconds; `retry_after_ms` is exact.
            headers.insert(header::RETRY_AFTER, after.as_secs().max(1).into());
        }
        headers
    }

    /// The error code.
    pub(crate) fn code(&self) -> ErrorCode {
        self.0.code
    }

    /// The explanation.
    pub(crate) fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The outcome of the write, if the request was one.
    pub(crate) fn write_outcome(&self) -> Option<WriteOutcome> {
        self.0.outcome
    }
}

fn short_of_space((node, disk): &(NodeName, DiskSpace)) -> Value {
    json!({
        "node": node.as_str(), "free_bytes": disk.free, "reserve_bytes": disk.reserve,
        "missing_bytes": disk.missing(),
    })
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        // A redirect needs the leader's address, which only `forward` knows.
        let error = match error {
            StoreError::NotLeader => StoreError::NoLeader,
            error => error,
        };
        let mut api = Self::new(error.code(), error.to_string());
        api.0.retry_after = error.retry_after();
        match &error {
            StoreError::PreconditionFailed { operation, actual } => {
                let actual = actual.map(crate::types::Index::get);
                let api = api.with("actual", json!(actual)).outcome(error.outcome());
                match operation {
                    Some(place) => api.with("operation", json!(place)),
                    None => api,
                }
            }
            StoreError::LogTrimmed { first } | StoreError::ChangesForgotten { first } => {
                api.with("first_index", json!(first.get()))
            }
            StoreError::AcksMissing { receipt } => {
                let receipt = super::receipt::Document::from(&**receipt);
                api.with("receipt", json!(receipt)).outcome(error.outcome())
            }
            StoreError::DiskFull { short } => {
                let short: Vec<_> = short.0.iter().map(short_of_space).collect();
                api.with("short", json!(short)).outcome(error.outcome())
            }
            StoreError::Unknown { .. }
            | StoreError::NotUpgraded { .. }
            | StoreError::OtherWrite
            | StoreError::WriteCancelled
            | StoreError::TxnFailed(_)
            | StoreError::NotAllowed(_)
            | StoreError::NoSuchToken(_)
            | StoreError::NoSuchLease(_) => api.outcome(error.outcome()),
            StoreError::NoLeader
            | StoreError::NoQuorum
            | StoreError::NotLeader
            | StoreError::Overloaded { .. }
            | StoreError::ShuttingDown
            | StoreError::BadAcks { .. }
            | StoreError::ReadTimeout { .. }
            | StoreError::Behind { .. }
            | StoreError::Stale { .. }
            | StoreError::KeyNotFound
            | StoreError::StateFull { .. }
            | StoreError::LockTaken { .. }
            | StoreError::Internal { .. } => api,
        }
    }
}

impl From<Invalid> for ApiError {
    fn from(invalid: Invalid) -> Self {
        let code = match invalid {
            Invalid::KeyTooLong(_) => ErrorCode::KeyTooLarge,
            Invalid::ValueTooLong(_) => ErrorCode::ValueTooLarge,
            Invalid::KeyEmpty => ErrorCode::BadKey,
            Invalid::ContentType => ErrorCode::BadRequest,
            _ => ErrorCode::BadParameter,
        };
        Self::new(code, invalid.to_string())
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal.reason {
            RefusalReason::Malformed => ErrorCode::BadPeerMessage,
            RefusalReason::WrongCluster => ErrorCode::WrongCluster,
            RefusalReason::WrongNode => ErrorCode::WrongNode,
            RefusalReason::NotReady => ErrorCode::NotReady,
        };
        Self::new(code, refusal.detail)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let media = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response =
            (status(self.code()), self.headers(), media, self.document()).into_response();
        // `routes` adds the names of the node and the leader, or converts it for etcd's clients.
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_sent_away_without_an_address() {
        let error = ApiError::from(StoreError::NotLeader);
        assert_eq!(error.code(), ErrorCode::NoLeader);
        assert_eq!(status(error.code()), StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn only_a_write_with_an_id_is_said_to_be_safe_to_send_again() {
        let unknown = || ApiError::from(StoreError::Unknown { why: "x".to_owned() });
        assert!(unknown().detail().contains("The write may still be applied later"));
        // A key that only the second request has does not protect from the first one.
        assert!(unknown().detail().contains("Only a write that already had an Idempotency-Key"));
        let id: WriteId = "payment-71".parse().unwrap();
        let error = unknown().with_link(Some(&id));
        assert!(error.detail().contains("it is done only once. Or ask GET /v1/writes/payment-71"));
        assert!(!error.detail().contains("later"), "{}", error.detail());
    }
}
