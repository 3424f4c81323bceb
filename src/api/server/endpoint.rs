//! An endpoint for clients: a row of the table in `endpoints`.

use axum::extract::Request;
use axum::response::Response;
use axum::routing::MethodFilter;
use bitacora_admission::Class;
use bitacora_telemetry::endpoints::EndpointInfo;
use futures_util::future::BoxFuture;

use crate::api::auth::access::Permission;
use crate::api::auth::caller::Caller;
use crate::api::http::params::{IDEMPOTENCY_KEY, MESSAGE, PREFER, Param, WRITE, WRITE_AGE};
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
    pub body: &'static [Content],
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
pub(super) type HttpHandler = fn(Request, Caller) -> BoxFuture<'static, Response>;

/// What serves an endpoint.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    Http(HttpHandler),
    /// The method of etcd that the path names.
    Etcd,
}

/// A format of the body of a request or a response.
#[derive(Clone, Copy)]
pub(super) struct Content {
    pub media_type: Str,
    /// The name of a schema in `schemas`.
    pub schema: Str,
}

/// A response that is no problem document.
pub(super) struct ResponseSpec {
    pub status: u16,
    /// `None` if it has no body.
    pub content: Option<Content>,
}

pub(super) const fn content(media_type: Str, schema: Str) -> Content {
    Content { media_type, schema }
}

pub(super) const fn response(status: u16, media_type: Str, schema: Str) -> ResponseSpec {
    ResponseSpec {
        status,
        content: Some(content(media_type, schema)),
    }
}

pub(super) const fn empty_response(status: u16) -> ResponseSpec {
    ResponseSpec {
        status,
        content: None,
    }
}

const WRITE_RESPONSES: &[ResponseSpec] = &[response(200, JSON, "Receipt"), empty_response(204)];
const LEGACY_BODY: &[Content] = &[content(JSON, "AnyJson")];
const LEGACY_RESPONSES: &[ResponseSpec] = &[
    response(200, JSON, "LegacySuccess"),
    response(400, JSON, "LegacyError"),
    response(401, JSON, "LegacyError"),
    response(403, JSON, "LegacyError"),
    response(408, JSON, "LegacyError"),
    response(409, JSON, "LegacyError"),
    response(413, JSON, "LegacyError"),
    response(415, JSON, "LegacyError"),
    response(421, JSON, "LegacyError"),
    response(422, JSON, "LegacyError"),
    response(500, JSON, "LegacyError"),
    response(503, JSON, "LegacyError"),
    response(507, JSON, "LegacyError"),
];

/// Converts an axum handler to a [`Handler`].
macro_rules! handler {
    ($function:path) => {
        $crate::api::server::endpoint::Handler::Http(|request, caller| {
            axum::handler::Handler::call($function, request, caller)
        })
    };
}
pub(super) use handler;

pub(super) const fn get(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new("GET", MethodFilter::GET, path, permission, handler, summary)
}

pub(super) const fn put(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new("PUT", MethodFilter::PUT, path, permission, handler, summary)
}

pub(super) const fn post(
    path: Str,
    permission: Permission,
    handler: Handler,
    summary: Str,
) -> Endpoint {
    Endpoint::new(
        "POST",
        MethodFilter::POST,
        path,
        permission,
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
        "DELETE",
        MethodFilter::DELETE,
        path,
        permission,
        handler,
        summary,
    )
    .class(Class::Critical)
}

/// The columns of the table.
impl Endpoint {
    const fn new(
        method_name: Str,
        method: MethodFilter,
        path: Str,
        permission: Permission,
        handler: Handler,
        summary: Str,
    ) -> Self {
        let observed = EndpointInfo {
            method: method_name,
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
            .headers(&[PREFER, IDEMPOTENCY_KEY, WRITE_AGE, MESSAGE])
            .responses(WRITE_RESPONSES)
            .response_headers(&["Bitacora-Index", "ETag", "Preference-Applied"])
            .traced()
    }

    /// What the Spanish routes have in common.
    pub(super) const fn with_legacy_defaults(self) -> Self {
        self.query(WRITE)
            .required_body(LEGACY_BODY)
            .responses(LEGACY_RESPONSES)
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
    pub(super) const fn required_body(self, body: &'static [Content]) -> Self {
        Self {
            body,
            is_body_required: true,
            ..self
        }
    }

    /// The request may have a body.
    pub(super) const fn optional_body(self, body: &'static [Content]) -> Self {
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
