//! An endpoint for clients: a row of the table in `endpoints`.

use axum::extract::Request;
use axum::response::Response;
use axum::routing::MethodFilter;
use bitacora_admission::Class;
use bitacora_telemetry::endpoints::EndpointInfo;
use futures_util::future::BoxFuture;

use crate::api::App;
use crate::api::common::auth::access::Permission;
use crate::api::http::params::{IDEMPOTENCY_KEY, MESSAGE, PREFER, Param, WRITE};
use crate::store::ErrorCode;

pub(super) const JSON: &str = "application/json";
/// One JSON document per line. The schema is that of a line.
pub(super) const NDJSON: &str = "application/x-ndjson";
/// Server-sent events. The schema is that of their data.
pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// An endpoint: what serves it, and what `GET /openapi.json` says about it.
pub(super) struct Endpoint {
    pub method: MethodFilter,
    pub path: Str,
    /// The permission that the client needs.
    pub permission: Permission,
    /// Its priority when resources are scarce.
    pub class: Class,
    pub handler: Handler,
    pub summary: Str,
    pub query: &'static [Param],
    /// Request headers.
    pub headers: &'static [Param],
    pub body: &'static [RequestBodySpec],
    pub is_body_required: bool,
    pub responses: &'static [ResponseSpec],
    /// Response headers that not all endpoints have.
    pub response_headers: &'static [Str],
    /// `openapi` adds those that every endpoint has.
    pub errors: &'static [&'static [ErrorCode]],
    pub observed: EndpointInfo,
}

type Str = &'static str;
/// An axum handler as a function pointer, so that a constant table can hold it.
pub(super) type Handler = fn(Request, App) -> BoxFuture<'static, Response>;
/// The media type of a request's body, and the name of its schema.
pub(super) type RequestBodySpec = (Str, Str);
/// A response that is no problem document: its status, its media type, and the name of its schema.
/// Without a body, the texts are empty.
pub(super) type ResponseSpec = (u16, Str, Str);

/// Converts an axum handler to a [`Handler`].
macro_rules! handler {
    ($function:path) => {
        |request, app| axum::handler::Handler::call($function, request, app)
    };
}
pub(super) use handler;

pub(super) const fn get(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new(
        ("GET", MethodFilter::GET),
        (path, permission),
        handler,
        summary,
    )
}

pub(super) const fn put(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new(
        ("PUT", MethodFilter::PUT),
        (path, permission),
        handler,
        summary,
    )
}

pub(super) const fn post(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new(
        ("POST", MethodFilter::POST),
        (path, permission),
        handler,
        summary,
    )
}

pub(super) const fn delete(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new(
        ("DELETE", MethodFilter::DELETE),
        (path, permission),
        handler,
        summary,
    )
    .class(Class::Critical)
}

/// The columns of the table.
impl Endpoint {
    const fn new(
        (name, method): (Str, MethodFilter),
        (path, permission): (Str, Permission),
        handler: Handler,
        summary: Str,
    ) -> Self {
        let observed = EndpointInfo {
            method: name,
            route: path,
            is_traced: false,
            is_internal: false,
        };
        Self {
            method,
            path,
            permission,
            // Monitoring must reach a busy node too, or it reports the node as dead.
            class: match permission {
                Permission::Public | Permission::Metrics => Class::Critical,
                _ => Class::Regular,
            },
            handler,
            summary,
            query: &[],
            headers: &[],
            body: &[],
            is_body_required: false,
            responses: &[],
            response_headers: &[],
            errors: &[&[ErrorCode::NotReady]],
            observed,
        }
    }

    /// What all writes with a receipt have in common, except their errors.
    pub(super) const fn with_write_defaults(self) -> Self {
        self.query(WRITE)
            .headers(&[PREFER, IDEMPOTENCY_KEY, MESSAGE])
            .responses(&[(200, JSON, "Receipt"), (204, "", "")])
            .response_headers(&["Bitacora-Index", "ETag", "Preference-Applied"])
            .traced()
    }

    /// What the Spanish routes have in common.
    pub(super) const fn with_legacy_defaults(self) -> Self {
        self.query(WRITE)
            .required_body(&[(JSON, "AnyJson")])
            .responses(&[
                (200, JSON, "LegacySuccess"),
                (400, JSON, "LegacyError"),
                (401, JSON, "LegacyError"),
                (403, JSON, "LegacyError"),
                (408, JSON, "LegacyError"),
                (409, JSON, "LegacyError"),
                (413, JSON, "LegacyError"),
                (415, JSON, "LegacyError"),
                (421, JSON, "LegacyError"),
                (422, JSON, "LegacyError"),
                (500, JSON, "LegacyError"),
                (503, JSON, "LegacyError"),
                (507, JSON, "LegacyError"),
            ])
            .traced()
    }

    pub(super) const fn class(self, class: Class) -> Self {
        Self { class, ..self }
    }

    pub(super) const fn query(self, query: &'static [Param]) -> Self {
        Self { query, ..self }
    }

    pub(super) const fn headers(self, headers: &'static [Param]) -> Self {
        Self { headers, ..self }
    }

    /// The request has a body.
    pub(super) const fn required_body(self, body: &'static [RequestBodySpec]) -> Self {
        Self {
            body,
            is_body_required: true,
            ..self
        }
    }

    /// The request may have a body.
    pub(super) const fn optional_body(self, body: &'static [RequestBodySpec]) -> Self {
        Self { body, ..self }
    }

    pub(super) const fn responses(self, responses: &'static [ResponseSpec]) -> Self {
        Self { responses, ..self }
    }

    pub(super) const fn response_headers(self, response_headers: &'static [Str]) -> Self {
        Self {
            response_headers,
            ..self
        }
    }

    pub(super) const fn errors(self, errors: &'static [&'static [ErrorCode]]) -> Self {
        Self { errors, ..self }
    }

    /// Lets a trace begin at the endpoint.
    pub(super) const fn traced(self) -> Self {
        Self {
            observed: EndpointInfo {
                is_traced: true,
                ..self.observed
            },
            ..self
        }
    }
}
