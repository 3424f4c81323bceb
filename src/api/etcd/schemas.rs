//! What `GET /openapi.json` says about etcd's API. etcd's own documentation has the members of its
//! messages.

use serde_json::{Value as Json, json};

use super::method::Method;
use crate::api::common::json_schema::{list, object, one_word, text, whole};

/// The schemas by name.
pub(in crate::api) fn schemas() -> Json {
    let any = |about: &str| json!({"type": "object", "description": about});
    // This one is an endpoint of its own.
    let calls =
        Method::ALL.iter().filter(|it| **it != Method::Authenticate).map(|it| it.spec().path);
    json!({
        "EtcdCall": one_word(&calls.collect::<Vec<_>>()),
        "EtcdRequest": {
            "type": "object", "description": "The request of the call. Bytes are in base64.",
            "examples": [{"key": "YQ=="}],
        },
        "EtcdAnswer": any("The response of the call, or one for each line."),
        "EtcdError": object(json!({
            "error": text(), "code": whole(), "message": text(),
            "details": list(any("What bitacora says about the error.")),
        })),
        "EtcdVersion": object(json!({"etcdserver": text(), "etcdcluster": text()})),
        "EtcdHealth": object(json!({"health": text(), "reason": text()})),
    })
}
