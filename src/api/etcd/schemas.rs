//! The OpenAPI schemas of etcd's API. etcd's own documentation describes the fields of its
//! messages.

use schemars::SchemaGenerator;
use serde_json::{Value as Json, json};

use super::maintenance::{EtcdHealth, EtcdVersion};
use super::method::Method;
use super::status::StatusJson;
use crate::api::common::json_schema::string_enum;

/// Adds the typed responses to `generator`, and returns the other schemas by name.
pub(in crate::api) fn schemas(generator: &mut SchemaGenerator) -> Json {
    generator.subschema_for::<(StatusJson<'_>, EtcdVersion, EtcdHealth<'_>)>();
    let any = |description: &str| json!({"type": "object", "description": description});
    // `Authenticate` is an endpoint of its own.
    let calls = Method::ALL
        .iter()
        .filter(|method| **method != Method::Authenticate)
        .map(|method| method.spec().path);
    json!({
        "EtcdCall": string_enum(&calls.collect::<Vec<_>>()),
        "EtcdRequest": {
            "type": "object", "description": "The request of the call. Bytes are in base64.",
            "examples": [{"key": "YQ=="}],
        },
        "EtcdResponse": any("The response of the call, or one for each line."),
    })
}
