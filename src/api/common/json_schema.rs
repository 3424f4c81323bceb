//! Builds the parts of JSON schemas, for `schemas`.

use serde_json::{Map, Value as Json, json};

/// A reference to a schema by its name.
pub(crate) fn like(name: &str) -> Json {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// An object that may have other fields too.
pub(crate) fn object(members: Json) -> Json {
    let Json::Object(members) = members else { return members };
    let required = members.keys().filter(|name| !name.ends_with('?')).cloned().collect::<Vec<_>>();
    let bare = |(name, schema): (String, Json)| (name.trim_end_matches('?').to_owned(), schema);
    let members: Map<_, _> = members.into_iter().map(bare).collect();
    json!({"type": "object", "required": required, "properties": members})
}

/// An object in a request. Unknown fields are errors.
pub(crate) fn request(members: Json) -> Json {
    with(object(members), json!({"additionalProperties": false}))
}

/// Adds keywords to a schema.
pub(crate) fn with(mut schema: Json, more: Json) -> Json {
    if let (Json::Object(schema), Json::Object(more)) = (&mut schema, more) {
        schema.extend(more);
    }
    schema
}

/// An object has fields of exactly one of these groups.
pub(crate) fn one_of(groups: &[&[&str]]) -> Json {
    let has = |name: &&str| json!({"required": [name]});
    let group = |group: &&[&str]| json!({"anyOf": group.iter().map(has).collect::<Json>()});
    json!({"oneOf": groups.iter().map(group).collect::<Json>()})
}

pub(crate) fn list(of: Json) -> Json {
    [("type", json!("array")), ("items", of)].into_iter().collect()
}

pub(crate) fn or_null(schema: Json) -> Json {
    [("anyOf", Json::Array(vec![schema, json!({"type": "null"})]))].into_iter().collect()
}

pub(crate) fn one_word(words: &[&str]) -> Json {
    json!({"type": "string", "enum": words})
}

pub(crate) fn text() -> Json {
    json!({"type": "string"})
}

pub(crate) fn flag() -> Json {
    json!({"type": "boolean"})
}

pub(crate) fn whole() -> Json {
    json!({"type": "integer", "minimum": 0, "maximum": u64::MAX})
}
