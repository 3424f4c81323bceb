//! Chooses the format in which a client expects errors.

use axum::extract::Request;
use axum::response::Response;

use crate::api::common::paths::{ETCD_BETA_PREFIX, ETCD_PREFIX};
use crate::api::etcd;
use crate::api::http::legacy;

/// The format of errors in one of the APIs.
#[derive(Clone, Copy)]
pub(super) enum ErrorFormat {
    /// A problem document, which is what an `ApiError` becomes by default.
    Problem,
    Etcd(etcd::Encoding),
    /// That of the Spanish routes.
    Legacy,
}

impl ErrorFormat {
    /// The format of the API that a request is for.
    pub(super) fn of(request: &Request) -> Self {
        let path = request.uri().path();
        if etcd::grpc::is_call(request) {
            Self::Etcd(etcd::Encoding::Grpc)
        } else if path.starts_with(ETCD_PREFIX) || path.starts_with(ETCD_BETA_PREFIX) {
            Self::Etcd(etcd::Encoding::from_headers(request.headers()))
        } else if legacy::PATHS.contains(&path) {
            Self::Legacy
        } else {
            Self::Problem
        }
    }

    /// Converts the problem document of a response, if it has one, to this format.
    pub(super) fn apply(self, response: Response) -> Response {
        match self {
            Self::Problem => response,
            Self::Etcd(encoding) => etcd::to_etcd_error(response, encoding),
            Self::Legacy => legacy::to_legacy_error(response),
        }
    }
}
