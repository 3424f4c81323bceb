//! `GET /openapi.json`: describes the HTTP API as an OpenAPI 3.1 document, built from the table of
//! endpoints.
//!
//! utoipa and aide derive such a document from the types of handlers. Here the table also drives
//! permissions and admission, so it is needed anyway.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json, json};

use super::endpoint::{Content, EVENT_STREAM, Endpoint, NDJSON};
use super::schemas;
use crate::api::auth::access::Permission;
use crate::api::common::json_schema::ref_to;
use crate::api::http::legacy;
use crate::api::http::params::{Param, ParamKind, TRACEPARENT};
use crate::store::ErrorCode;

const PROBLEM_JSON: &str = "application/problem+json";
const API_DESCRIPTION: &str = "A replicated key-value store and log. \
    docs/reference/api.md explains the API. \
    `HEAD` is served like `GET`, without a body. Invalid HTTP gets \
    status 400, 414 or 431 without a body.";

/// Whether the node that the document describes requires tokens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Authentication {
    Required,
    Optional,
}

struct ResponseHeader {
    name: &'static str,
    /// The name of a schema in `schemas`.
    schema: &'static str,
    description: &'static str,
}

impl ResponseHeader {
    const fn new(name: &'static str, schema: &'static str, description: &'static str) -> Self {
        Self {
            name,
            schema,
            description,
        }
    }
}

/// All response headers. An endpoint lists by name those that not every endpoint has.
const RESPONSE_HEADERS: &[ResponseHeader] = &[
    ResponseHeader::new("Bitacora-Node", "Name", "The node that served the request."),
    ResponseHeader::new("Bitacora-Leader", "Name", "The leader, if known."),
    ResponseHeader::new(
        "Bitacora-Term",
        "Unsigned",
        "The term of the written entry, else of the node.",
    ),
    ResponseHeader::new("Trace-Id", "Text", "The trace of the request."),
    ResponseHeader::new(
        "Bitacora-Index",
        "Unsigned",
        "The index of the write, or of the state that was read.",
    ),
    ResponseHeader::new(
        "Bitacora-Consistency",
        "Consistency",
        "The consistency of the read.",
    ),
    ResponseHeader::new(
        "Bitacora-Staleness-Ms",
        "Unsigned",
        "An upper bound on the age of the state.",
    ),
    ResponseHeader::new(
        "Bitacora-History-Id",
        "Text",
        "The history to which the indexes belong. A restore keeps it.",
    ),
    ResponseHeader::new(
        "Bitacora-Next-Index",
        "Unsigned",
        "The `from` of the next page.",
    ),
    ResponseHeader::new(
        "Bitacora-Has-More",
        "Boolean",
        "Whether the next page may have records.",
    ),
    ResponseHeader::new(
        "Bitacora-Complete-From",
        "Unsigned",
        "The index from which no record is missing, if the page reaches before it.",
    ),
    ResponseHeader::new(
        "Bitacora-Next-Cursor",
        "Text",
        "The `cursor` of the next page, percent-encoded.",
    ),
    ResponseHeader::new(
        "Bitacora-Current",
        "Boolean",
        "Whether the node was in contact with a majority.",
    ),
    ResponseHeader::new(
        "Bitacora-History",
        "Boolean",
        "Whether the backup has the history, which needs `admin`.",
    ),
    ResponseHeader::new("Bitacora-Error-Code", "Text", "The `code` of the error."),
    ResponseHeader::new(
        "ETag",
        "Text",
        "The index of the key's last change, in quotes. Of a list: of any key.",
    ),
    ResponseHeader::new(
        "Retry-After",
        "Unsigned",
        "Seconds to wait before the next try.",
    ),
    ResponseHeader::new("Location", "Text", "The same request at the leader."),
    ResponseHeader::new(
        "Vary",
        "Text",
        "`accept`: the format of the response depends on this header.",
    ),
    ResponseHeader::new(
        "Preference-Applied",
        "Text",
        "`return=minimal`, if the request asked for it.",
    ),
    ResponseHeader::new("Cache-Control", "Text", "`no-store`."),
    ResponseHeader::new(
        "X-Accel-Buffering",
        "Text",
        "`no`: nginx must not buffer lines.",
    ),
    ResponseHeader::new("Content-Disposition", "Text", "A name for the file."),
];
const ALWAYS_SENT: &[&str] = &[
    "Bitacora-Node",
    "Bitacora-Leader",
    "Bitacora-Term",
    "Trace-Id",
];

/// The path parameters. A key may contain slashes, so it is always the last part of a path.
pub(super) const PATH_PARAMS: &[Param] = &[
    Param::new(
        "index",
        ParamKind::Number {
            min: 0,
            max: u64::MAX,
            default: None,
        },
        "The index of a record.",
    ),
    Param::new(
        "key",
        ParamKind::Text("Key", None),
        "A key, percent-encoded.",
    ),
    Param::new(
        "lease",
        ParamKind::Text("LeaseId", None),
        "The id of a lease.",
    ),
    Param::new(
        "id",
        ParamKind::Text("WriteId", None),
        "The `Idempotency-Key` of a write.",
    ),
    Param::new(
        "name",
        ParamKind::Text("Name", None),
        "The name of a member.",
    ),
    Param::new(
        "call",
        ParamKind::Text("EtcdCall", None),
        "A call of etcd's API.",
    ),
];

/// The whole document.
pub(super) fn document(endpoints: &[Endpoint], authentication: Authentication) -> Json {
    let mut paths: Map<String, Json> = Map::new();
    for endpoint in endpoints {
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        if let Json::Object(path) = path {
            path.insert(
                endpoint.observed.method.to_lowercase(),
                operation(endpoint, authentication),
            );
        }
    }
    let mut headers = Map::new();
    for header in RESPONSE_HEADERS {
        let definition =
            json!({"description": header.description, "schema": ref_to(header.schema)});
        headers.insert(header.name.to_owned(), definition);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "bitacora", "version": env!("CARGO_PKG_VERSION"),
            "description": API_DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": {
            "schemas": schemas::all(),
            "headers": headers,
            "securitySchemes": {"token": {
                "type": "http", "scheme": "bearer",
                "description": "A token. Only nodes with a cluster secret need it.",
            }},
        },
    })
}

fn operation(endpoint: &Endpoint, authentication: Authentication) -> Json {
    let is_in_path = |param: &&Param| endpoint.path.contains(&format!("{{{}}}", param.name));
    let in_path = PATH_PARAMS
        .iter()
        .filter(is_in_path)
        .map(|param| parameter(param, "path"));
    let query = endpoint.query.iter().map(|param| parameter(param, "query"));
    let trace = endpoint.observed.is_traced.then_some(&TRACEPARENT);
    let headers = endpoint
        .headers
        .iter()
        .chain(trace)
        .map(|param| parameter(param, "header"));
    let security = match endpoint.permission {
        Permission::Public => json!([]),
        _ if authentication == Authentication::Optional => json!([{"token": []}, {}]),
        _ => json!([{"token": []}]),
    };
    let mut operation = json!({
        "summary": endpoint.summary,
        "parameters": in_path.chain(query).chain(headers).collect::<Vec<_>>(),
        "responses": responses(endpoint),
        "security": security,
    });
    if !endpoint.body.is_empty()
        && let Json::Object(operation) = &mut operation
    {
        let content: Map<_, _> = endpoint.body.iter().map(content_entry).collect();
        let body = json!({"required": endpoint.is_body_required, "content": content});
        operation.insert("requestBody".to_owned(), body);
    }
    operation
}

fn parameter(param: &Param, location: &str) -> Json {
    let (mut schema, default) = match param.kind {
        ParamKind::Flag(default) => (json!({"type": "boolean"}), json!(default)),
        ParamKind::Number { min, max, default } => (
            json!({"type": "integer", "minimum": min, "maximum": max}),
            json!(default),
        ),
        ParamKind::Text(schema, default) => (ref_to(schema), json!(default)),
        ParamKind::List(schema) => (
            json!({"type": "array", "items": ref_to(schema)}),
            Json::Null,
        ),
    };
    if !default.is_null()
        && let Json::Object(schema) = &mut schema
    {
        schema.insert("default".to_owned(), default);
    }
    json!({
        "name": param.name, "in": location, "description": param.description,
        "required": location == "path" || param.is_required, "schema": schema,
        // `?forward` means `forward=true`.
        "allowEmptyValue": matches!(param.kind, ParamKind::Flag(_)),
    })
}

/// A media type and its description, for a `content` object.
fn content_entry(content: &Content) -> (String, Json) {
    let documents = |description: &str| {
        json!({
            "type": "string", "description": description,
            "contentMediaType": "application/json", "contentSchema": ref_to(content.schema),
        })
    };
    let schema = match content.media_type {
        NDJSON => documents("One JSON document per line."),
        EVENT_STREAM => documents("Server-sent events. The `data` of each is one JSON document."),
        _ => ref_to(content.schema),
    };
    (content.media_type.to_owned(), json!({"schema": schema}))
}

/// The responses of an endpoint that have the same status.
#[derive(Default)]
struct StatusResponses {
    descriptions: Vec<String>,
    /// By media type.
    content: Map<String, Json>,
}

impl StatusResponses {
    fn add_response(&mut self, content: Option<&Content>) {
        let Some(content) = content else {
            self.descriptions.push("No body".to_owned());
            return;
        };
        self.descriptions.push(content.schema.to_owned());
        self.content.extend([content_entry(content)]);
    }

    fn add_problems(&mut self, codes: &[ErrorCode]) {
        for code in codes {
            self.descriptions
                .push(format!("`{}`: {}", code.as_str(), code.title()));
        }
        let names: Vec<_> = codes.iter().map(|code| code.as_str()).collect();
        let schema =
            json!({"allOf": [ref_to("Problem"), {"properties": {"code": {"enum": names}}}]});
        self.content
            .insert(PROBLEM_JSON.to_owned(), json!({"schema": schema}));
    }

    fn into_json(mut self, headers: &Json) -> Json {
        // Several media types may have the same schema.
        self.descriptions.dedup();
        let description = self.descriptions.join("; ");
        json!({"description": description, "headers": headers, "content": self.content})
    }
}

/// All responses by status.
fn responses(endpoint: &Endpoint) -> Json {
    let mut by_status: BTreeMap<u16, StatusResponses> = BTreeMap::new();
    for response in endpoint.responses {
        by_status
            .entry(response.status)
            .or_default()
            .add_response(response.content.as_ref());
    }
    // The Spanish routes have their own format of errors.
    if !legacy::PATHS.contains(&endpoint.path) {
        for (status, codes) in errors(endpoint) {
            by_status.entry(status).or_default().add_problems(&codes);
        }
    }

    let mut all = Map::new();
    for (status, responses) in by_status {
        all.insert(
            status.to_string(),
            responses.into_json(&headers(endpoint, status)),
        );
    }
    Json::Object(all)
}

/// The codes of all errors by status, with those that every endpoint has.
fn errors(endpoint: &Endpoint) -> BTreeMap<u16, Vec<ErrorCode>> {
    // Any request may be refused before it reaches its handler.
    let mut codes = vec![
        ErrorCode::Overloaded,
        ErrorCode::TlsRequired,
        ErrorCode::UnknownHost,
    ];
    if endpoint.permission != Permission::Public {
        codes.extend([ErrorCode::Unauthenticated, ErrorCode::PermissionDenied]);
    }
    if endpoint.observed.method != "GET" {
        codes.extend([ErrorCode::CrossOrigin, ErrorCode::UnsupportedEncoding]);
    }
    codes.extend(endpoint.errors.iter().copied().flatten());
    let mut by_status: BTreeMap<u16, Vec<ErrorCode>> = BTreeMap::new();
    for code in codes {
        by_status.entry(code.status()).or_default().push(code);
    }
    by_status
}

fn headers(endpoint: &Endpoint, status: u16) -> Json {
    // A read that finds no key says which state it has read.
    let specific = if matches!(status, 200..300 | 304 | 404) {
        endpoint.response_headers
    } else {
        &[]
    };
    let with_errors = match status {
        200..300 | 304 => [].as_slice(),
        307 => &["Bitacora-Error-Code", "Location"],
        _ => &["Bitacora-Error-Code", "Retry-After"],
    };

    let mut headers = Map::new();
    for name in ALWAYS_SENT.iter().chain(specific).chain(with_errors) {
        let reference = json!({"$ref": format!("#/components/headers/{name}")});
        headers.insert((*name).to_owned(), reference);
    }
    Json::Object(headers)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::api::server::endpoints::{ENDPOINTS, openapi_document};

    /// The targets of all references.
    fn references(json: &Json, found: &mut BTreeSet<String>) {
        match json {
            Json::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Json::as_str).map(str::to_owned));
                fields.values().for_each(|value| references(value, found));
            }
            Json::Array(elements) => elements.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn every_reference_has_its_target_and_every_schema_is_used() {
        let document = openapi_document();
        let mut referred = BTreeSet::new();
        references(&document, &mut referred);
        let mut defined = BTreeSet::new();
        for kind in ["schemas", "headers"] {
            let names = document["components"][kind].as_object().unwrap().keys();
            defined.extend(names.map(|name| format!("#/components/{kind}/{name}")));
        }
        assert_eq!(referred, defined);
    }

    #[test]
    fn every_parameter_in_a_path_is_described() {
        for endpoint in ENDPOINTS {
            let described = operation(endpoint, Authentication::Required)["parameters"]
                .as_array()
                .unwrap()
                .clone();
            let in_path = described
                .iter()
                .filter(|parameter| parameter["in"] == "path")
                .count();
            assert_eq!(
                in_path,
                endpoint.path.matches('{').count(),
                "{}",
                endpoint.path
            );
        }
    }

    #[test]
    fn a_method_and_a_path_have_one_row() {
        let rows: BTreeSet<_> = ENDPOINTS
            .iter()
            .map(|endpoint| (endpoint.observed.method, endpoint.path))
            .collect();
        assert_eq!(rows.len(), ENDPOINTS.len());
    }
}
