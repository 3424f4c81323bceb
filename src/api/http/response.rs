//! The responses that several endpoints have.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bitacora_state::command::Outcome;
use bitacora_types::LeaseId;

use crate::api::common::fields::to_json;
use crate::api::common::headers::{INDEX, TERM};
use crate::api::forward::Served;
use crate::store::Receipt;

/// Maximum headers of a response about a key, if the connection stays open. With room for one more,
/// the table would be twice as large, and hyper keeps it for the next request.
const HEADERS_CAPACITY: usize = 12;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A 200 response. Reserves memory for all its headers, because it is expensive to grow the map
/// later.
pub(crate) fn ok_response(body: impl Into<Body>, content_type: HeaderValue) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().reserve(HEADERS_CAPACITY);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

/// 200 with a JSON document.
pub(crate) fn json_response(body: impl Into<Body>) -> Response {
    ok_response(body, JSON)
}

/// Sets `ETag` to the index of the key's last change.
pub(crate) fn set_etag(headers: &mut HeaderMap, index: u64) {
    // `format!` takes more than twice as long.
    let tag = ["\"", &index.to_string(), "\""].concat();
    if let Ok(tag) = HeaderValue::try_from(tag) {
        headers.insert(header::ETAG, tag);
    }
}

/// The response to a write that was applied.
pub(crate) struct Written {
    pub receipt: Receipt,
    /// 204 with only the headers, instead of 200 with the receipt.
    pub is_minimal: bool,
    /// The lease that the request has granted.
    pub lease: Option<LeaseId>,
}

impl IntoResponse for Written {
    fn into_response(self) -> Response {
        let Self {
            receipt,
            is_minimal,
            lease,
        } = &self;
        let mut response = if *is_minimal {
            let headers = [("preference-applied", "return=minimal")];
            (StatusCode::NO_CONTENT, headers).into_response()
        } else {
            let lease = lease.map(|lease| lease.to_string());
            json_response(to_json(&bitacora_api_types::Receipt {
                lease,
                ..receipt.into()
            }))
        };
        let headers = response.headers_mut();
        headers.insert(INDEX, receipt.position.index.get().into());
        headers.insert(TERM, receipt.position.term.get().into());
        if matches!(receipt.outcome, Outcome::Put { .. }) {
            set_etag(headers, receipt.position.index.get());
        }
        response
    }
}

impl<T: IntoResponse> IntoResponse for Served<T> {
    fn into_response(self) -> Response {
        match self {
            Self::Local(own) => own.into_response(),
            Self::Forwarded(response) => response,
        }
    }
}
