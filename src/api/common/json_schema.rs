//! Builds the parts of JSON schemas, for `schemas`.

use serde_json::{Map, Value as Json, json};

/// A reference to a schema by its name.
pub(crate) fn ref_to(name: &str) -> Json {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// An object that may have other fields too.
pub(crate) fn object(fields: Json) -> Json {
    let Json::Object(fields) = fields else {
        return fields;
    };
    let required = fields
        .keys()
        .filter(|name| !name.ends_with('?'))
        .cloned()
        .collect::<Vec<_>>();
    let bare = |(name, schema): (String, Json)| (name.trim_end_matches('?').to_owned(), schema);
    let fields: Map<_, _> = fields.into_iter().map(bare).collect();
    json!({"type": "object", "required": required, "properties": fields})
}

/// An object in a request. Unknown fields are errors.
pub(crate) fn strict_object(fields: Json) -> Json {
    with_keywords(object(fields), json!({"additionalProperties": false}))
}

/// Adds keywords to a schema.
pub(crate) fn with_keywords(mut schema: Json, more: Json) -> Json {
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

pub(crate) fn array_of(items: Json) -> Json {
    [("type", json!("array")), ("items", items)]
        .into_iter()
        .collect()
}

pub(crate) fn string_enum(values: &[&str]) -> Json {
    json!({"type": "string", "enum": values})
}

pub(crate) fn string() -> Json {
    json!({"type": "string"})
}

pub(crate) fn boolean() -> Json {
    json!({"type": "boolean"})
}

pub(crate) fn unsigned() -> Json {
    json!({"type": "integer", "minimum": 0, "maximum": u64::MAX})
}
