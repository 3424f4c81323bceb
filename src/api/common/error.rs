//! Errors as clients see them: problem documents of RFC 9457.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bitacora_admission::Exhausted;
use bitacora_api_types::{Extensions, InlineError, Problem, Receipt, Shortage};
use bitacora_peer::{PeerError, Refusal, RefusalReason};
use bitacora_telemetry::Span;
use bitacora_types::{NodeName, ValidationError, WriteId, whole_ms};

use super::fields::to_json;
use super::paths::WRITES_PREFIX;
use crate::store::{DiskSpace, ErrorCode, StoreError, UNKNOWN_OUTCOME_ADVICE, WriteOutcome};

/// An explanation may quote the request, and is also logged. It is shortened to about this length.
const DETAIL_MAX_BYTES: usize = 2 << 10;

/// The error response to a request.
#[derive(Debug, Clone)]
pub(crate) struct ApiError(Box<Inner>);

#[derive(Debug, Clone)]
struct Inner {
    code: ErrorCode,
    detail: String,
    outcome: Option<WriteOutcome>,
    retry_after: Option<Duration>,
    more: Box<Extensions>,
    headers: HeaderMap,
}

pub(crate) fn http_status(code: ErrorCode) -> StatusCode {
    StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Cuts out the middle of a long explanation. Its end is kept, because it says what to do next.
fn shorten(mut detail: String) -> String {
    if detail.len() > DETAIL_MAX_BYTES {
        let cut_start = detail.floor_char_boundary(DETAIL_MAX_BYTES / 2);
        let cut_end = detail.floor_char_boundary(detail.len() - DETAIL_MAX_BYTES / 2);
        detail.replace_range(cut_start..cut_end, "…");
        detail.shrink_to_fit();
    }
    detail
}

impl ApiError {
    /// Creates an error. `detail` says what happened and what to do next.
    pub(crate) fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            code,
            detail: shorten(detail.into()),
            outcome: None,
            retry_after: None,
            more: Box::default(),
            headers: HeaderMap::new(),
        }))
    }

    /// Adds the outcome of the write.
    #[must_use]
    pub(crate) fn with_outcome(mut self, outcome: WriteOutcome) -> Self {
        self.0.outcome = Some(outcome);
        self
    }

    /// Marks the error as one of a write. If no outcome is set, it becomes `not_applied`, or
    /// `unknown` for an internal error.
    #[must_use]
    pub(crate) fn with_default_outcome(mut self) -> Self {
        let fallback = match self.0.code {
            ErrorCode::Internal => WriteOutcome::Unknown,
            _ => WriteOutcome::NotApplied,
        };
        self.0.outcome.get_or_insert(fallback);
        self
    }

    /// Adds the time after which the client may try again.
    #[must_use]
    pub(crate) fn with_retry_after(mut self, after: Duration) -> Self {
        self.0.retry_after = Some(after);
        self
    }

    /// Sets optional fields of the problem document.
    #[must_use]
    pub(crate) fn with_extensions(mut self, set: impl FnOnce(&mut Extensions)) -> Self {
        set(&mut self.0.more);
        self
    }

    /// Adds a response header, unless `value` has characters that a header cannot hold.
    #[must_use]
    pub(crate) fn with_header(mut self, name: header::HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.0.headers.insert(name, value);
        }
        self
    }

    /// Adds the location in the body, like `line 3`.
    #[must_use]
    pub(crate) fn with_body_location(mut self, location: &str) -> Self {
        self.0.detail = format!("{location}: {}", self.0.detail);
        self
    }

    /// The form of this error inside a successful response.
    pub(crate) fn into_inline(self) -> InlineError {
        let Inner {
            code,
            outcome,
            detail,
            more,
            ..
        } = *self.0;
        InlineError {
            error: code,
            outcome,
            detail,
            more,
        }
    }

    /// If the outcome is unknown, adds the path at which to query it.
    #[must_use]
    pub(crate) fn with_status_link(mut self, id: Option<&WriteId>) -> Self {
        let Some(id) = id else {
            return self;
        };
        if self.write_outcome() != Some(WriteOutcome::Unknown) {
            return self;
        }
        let path = format!("{WRITES_PREFIX}{id}");
        let advice = format!(
            "Send the same request again with the same Idempotency-Key: it is applied only once. \
             Or query GET {path} for its outcome"
        );
        self.0.detail = self.0.detail.replace(UNKNOWN_OUTCOME_ADVICE, &advice);
        self.with_extensions(|fields| fields.write = Some(path))
    }

    /// The problem document, as JSON.
    pub(crate) fn to_problem_json(&self) -> String {
        let error = &self.0;
        to_json(&Problem {
            r#type: format!("urn:bitacora:error:{}", error.code.as_str()),
            title: error.code.title().to_owned(),
            status: error.code.status(),
            detail: error.detail.clone(),
            code: error.code,
            outcome: error.outcome,
            retry_after_ms: error.retry_after.map(whole_ms),
            more: error.more.clone(),
        })
    }

    /// The error in another node's problem document, without the fields that name that node. `None`
    /// if the document is not valid.
    pub(crate) fn from_problem_json(json: &[u8]) -> Option<Self> {
        let problem: Problem = serde_json::from_slice(json).ok()?;
        if problem.code == ErrorCode::Unknown {
            return None;
        }
        let mut error = Self::new(problem.code, problem.detail);
        error.0.outcome = problem.outcome;
        error.0.retry_after = problem.retry_after_ms.map(Duration::from_millis);
        *error.0.more = Extensions {
            node: None,
            leader: None,
            trace_id: None,
            ..*problem.more
        };
        Some(error)
    }

    /// The response headers, without the content type.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = self.0.headers.clone();
        headers.insert(
            super::headers::ERROR_CODE,
            HeaderValue::from_static(self.0.code.as_str()),
        );
        if let Some(after) = self.0.retry_after {
            // The header has whole seconds; `retry_after_ms` is exact.
            headers.insert(header::RETRY_AFTER, after.as_secs().max(1).into());
        }
        headers
    }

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

/// The error for a request whose handler has panicked.
pub(crate) fn panic_error() -> ApiError {
    let detail = "this request has hit a bug in bitacora, and the node continues; please report \
                  the panic that the node has logged";
    ApiError::new(ErrorCode::Internal, detail)
}

fn disk_shortage((node, disk): &(NodeName, DiskSpace)) -> Shortage {
    Shortage {
        node: node.to_string(),
        free_bytes: disk.free,
        reserve_bytes: disk.reserve,
        missing_bytes: disk.bytes_to_free(),
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        // A redirect needs the leader's address, which only `route` knows.
        let error = match error {
            StoreError::NotLeader => StoreError::NoLeader,
            error => error,
        };
        let mut converted = Self::new(error.code(), error.to_string());
        converted.0.retry_after = error.retry_after();
        match &error {
            StoreError::PreconditionFailed { actual } => {
                let actual = actual.map(bitacora_types::Index::get);
                converted
                    .with_extensions(|fields| fields.actual = Some(actual))
                    .with_outcome(error.outcome())
            }
            StoreError::Compacted {
                first,
                first_unix_ms,
            } => converted.with_extensions(|fields| {
                fields.first_index = Some(first.get());
                fields.first_time_ms = *first_unix_ms;
            }),
            StoreError::Lost { restore: first, .. } | StoreError::Erased { first, .. } => {
                converted.with_extensions(|fields| fields.first_index = Some(first.get()))
            }
            StoreError::AcksMissing { receipt } => {
                let receipt = Receipt::from(&**receipt);
                converted
                    .with_extensions(|fields| fields.receipt = Some(receipt))
                    .with_outcome(error.outcome())
            }
            StoreError::DiskFull { shortage } => {
                let low_space: Vec<_> = shortage.0.iter().map(disk_shortage).collect();
                converted
                    .with_extensions(|fields| fields.low_space = Some(low_space))
                    .with_outcome(error.outcome())
            }
            StoreError::OutcomeUnknown { .. }
            | StoreError::WriteIdConflict
            | StoreError::WriteIdEvicted
            | StoreError::WriteCancelled
            | StoreError::TxnFailed(_)
            | StoreError::PermissionDenied(_)
            | StoreError::NoSuchToken(_)
            | StoreError::DeclaredToken(_)
            | StoreError::RotatedToken(_)
            | StoreError::RecordNotFound(_)
            | StoreError::RecordPartlyHidden(_)
            | StoreError::Undo(..)
            | StoreError::NoSuchLease(_) => converted.with_outcome(error.outcome()),
            StoreError::NoLeader
            | StoreError::NoQuorum
            | StoreError::NotLeader
            | StoreError::Overloaded { .. }
            | StoreError::Exhausted(_)
            | StoreError::ShuttingDown
            | StoreError::BadAcks { .. }
            | StoreError::ReadTimeout { .. }
            | StoreError::Behind { .. }
            | StoreError::Lagging { .. }
            | StoreError::NoData
            | StoreError::Diverged
            | StoreError::Disputed
            | StoreError::Damaged(_)
            | StoreError::Stale { .. }
            | StoreError::KeyNotFound
            | StoreError::StateFull { .. }
            | StoreError::LockHeld { .. }
            | StoreError::AmbiguousTime { .. }
            | StoreError::AmbiguousAge(_)
            | StoreError::NotJson { .. }
            | StoreError::Internal { .. } => converted,
        }
    }
}

impl From<Exhausted> for ApiError {
    fn from(exhausted: Exhausted) -> Self {
        StoreError::from(exhausted).into()
    }
}

impl From<ValidationError> for ApiError {
    fn from(invalid: ValidationError) -> Self {
        let code = match invalid {
            ValidationError::KeyTooLong(_) => ErrorCode::KeyTooLarge,
            ValidationError::ValueTooLong(_) => ErrorCode::ValueTooLarge,
            ValidationError::KeyEmpty => ErrorCode::BadKey,
            ValidationError::ContentType => ErrorCode::BadRequest,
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

/// Why sending a request to the leader has failed.
#[derive(Debug, Clone)]
pub(crate) enum SendError {
    /// There is no response.
    Peer(PeerError),
    /// The error of the leader, or of this node before it has sent anything.
    Api(ApiError),
}

impl SendError {
    /// Marks the current span as failed if the leader has not responded.
    pub(crate) fn annotate_span(&self) {
        if let Self::Peer(error) = self {
            Span::current().set_error(error.to_string());
        }
    }
}

impl<T: Into<ApiError>> From<T> for SendError {
    fn from(error: T) -> Self {
        Self::Api(error.into())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = http_status(self.code());
        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response =
            (status, self.headers(), content_type, self.to_problem_json()).into_response();
        // `routes` adds the names of the node and the leader, or converts it for etcd's clients.
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_leader_without_address_becomes_no_leader() {
        let error = ApiError::from(StoreError::NotLeader);
        assert_eq!(error.code(), ErrorCode::NoLeader);
        assert_eq!(http_status(error.code()), StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn retry_is_advised_only_with_idempotency_key() {
        let unknown = || {
            ApiError::from(StoreError::OutcomeUnknown {
                reason: "x".to_owned(),
            })
        };
        assert!(
            unknown()
                .detail()
                .contains("The write may still be applied later")
        );
        // A key that only the second request has does not protect from the first one.
        assert!(
            unknown()
                .detail()
                .contains("Only a write that already had an Idempotency-Key")
        );
        let id: WriteId = "payment-71".parse().unwrap();
        let error = unknown().with_status_link(Some(&id));
        assert!(
            error
                .detail()
                .contains("it is applied only once. Or query GET /v1/writes/payment-71")
        );
        assert!(!error.detail().contains("later"), "{}", error.detail());
    }
}
