//! An endpoint for clients: a row of the table in `endpoints`.

use axum::routing::{MethodFilter, MethodRouter};
use bitacora_telemetry::endpoints::Observed;

use crate::api::App;
use crate::api::common::auth::access::Permission;
use crate::api::common::params::{IDEMPOTENCY_KEY, PREFER, Param, WRITE};
use crate::store::ErrorCode;

pub(super) const JSON: &str = "application/json";
/// One JSON document per line. The schema is that of a line.
pub(super) const LINES: &str = "application/x-ndjson";
/// Server-sent events. The schema is that of their data.
pub(super) const EVENTS: &str = "text/event-stream";

/// An endpoint: what serves it, and what `GET /openapi.json` says about it.
pub(super) struct Endpoint {
    pub method: MethodFilter,
    pub path: Str,
    /// The permission that the client needs.
    pub needs: Permission,
    pub make_route: MakeRoute,
    pub summary: Str,
    pub query: &'static [Param],
    /// Request headers.
    pub headers: &'static [Param],
    pub body: &'static [Content],
    pub needs_body: bool,
    pub answers: &'static [ResponseRow],
    /// Response headers that not all endpoints have.
    pub sends: &'static [Str],
    /// `openapi` adds those that every endpoint has.
    pub errors: &'static [&'static [ErrorCode]],
    pub observed: Observed,
}

type Str = &'static str;
/// Builds the route from its method.
type MakeRoute = fn(MethodFilter) -> MethodRouter<App>;
/// The media type of a request's body, and the name of its schema.
pub(super) type Content = (Str, Str);
/// A response that is no problem document: its status, its media type, and the name of its schema.
/// Without a body, the texts are empty.
pub(super) type ResponseRow = (u16, Str, Str);

pub(super) const fn get(
    path: Str,
    needs: Permission,
    make_route: MakeRoute,
    summary: Str,
) -> Endpoint {
    Endpoint::new(("GET", MethodFilter::GET), (path, needs), make_route, summary)
}

pub(super) const fn put(
    path: Str,
    needs: Permission,
    make_route: MakeRoute,
    summary: Str,
) -> Endpoint {
    Endpoint::new(("PUT", MethodFilter::PUT), (path, needs), make_route, summary)
}

pub(super) const fn post(
    path: Str,
    needs: Permission,
    make_route: MakeRoute,
    summary: Str,
) -> Endpoint {
    Endpoint::new(("POST", MethodFilter::POST), (path, needs), make_route, summary)
}

pub(super) const fn delete(
    path: Str,
    needs: Permission,
    make_route: MakeRoute,
    summary: Str,
) -> Endpoint {
    Endpoint::new(("DELETE", MethodFilter::DELETE), (path, needs), make_route, summary)
}

/// The columns of the table.
impl Endpoint {
    const fn new(
        (name, method): (Str, MethodFilter),
        (path, needs): (Str, Permission),
        make_route: MakeRoute,
        summary: Str,
    ) -> Self {
        let observed = Observed { method: name, route: path, is_traced: false };
        Self {
            method,
            path,
            needs,
            make_route,
            summary,
            query: &[],
            headers: &[],
            body: &[],
            needs_body: false,
            answers: &[],
            sends: &[],
            errors: &[&[ErrorCode::NotReady]],
            observed,
        }
    }

    /// What all writes with a receipt have in common, except their errors.
    pub(super) const fn write(self) -> Self {
        self.query(WRITE)
            .headers(&[PREFER, IDEMPOTENCY_KEY])
            .answers(&[(200, JSON, "Receipt"), (204, "", "")])
            .sends(&["Bitacora-Index", "ETag", "Preference-Applied"])
            .traced()
    }

    pub(super) const fn query(self, query: &'static [Param]) -> Self {
        Self { query, ..self }
    }

    pub(super) const fn headers(self, headers: &'static [Param]) -> Self {
        Self { headers, ..self }
    }

    /// The request has a body.
    pub(super) const fn takes(self, body: &'static [Content]) -> Self {
        Self { body, needs_body: true, ..self }
    }

    /// The request may have a body.
    pub(super) const fn may_take(self, body: &'static [Content]) -> Self {
        Self { body, ..self }
    }

    pub(super) const fn answers(self, answers: &'static [ResponseRow]) -> Self {
        Self { answers, ..self }
    }

    pub(super) const fn sends(self, sends: &'static [Str]) -> Self {
        Self { sends, ..self }
    }

    pub(super) const fn errors(self, errors: &'static [&'static [ErrorCode]]) -> Self {
        Self { errors, ..self }
    }

    /// Lets a trace begin at the endpoint.
    pub(super) const fn traced(self) -> Self {
        Self { observed: Observed { is_traced: true, ..self.observed }, ..self }
    }
}
