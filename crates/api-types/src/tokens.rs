//! Tokens and their rights.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::patterns;

/// The body of `POST /v1/tokens`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("examples" = [{"name": "ci", "write": ["app/"], "read": ["shared/"]}]))]
pub struct NewToken {
    #[schemars(pattern(patterns::NAME))]
    pub name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<TokenPrefix>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub write: Vec<TokenPrefix>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metrics: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admin: bool,
    #[schemars(pattern(patterns::DURATION))]
    pub ttl: Option<String>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Renewal {
    #[schemars(pattern(patterns::DURATION))]
    pub ttl: Option<String>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    #[schemars(pattern(patterns::DURATION))]
    pub ttl: Option<String>,
    /// How long the old token stays valid.
    #[schemars(pattern(patterns::DURATION))]
    pub grace: Option<String>,
}

/// A key prefix: text if it is UTF-8, otherwise base64. The empty one means all keys.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum TokenPrefix {
    Text(String),
    Bytes {
        #[schemars(pattern(patterns::BASE64))]
        base64: String,
    },
}

/// A token and its rights, without its secret.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Token {
    /// Null if the client needs no token.
    #[serialize_always]
    pub name: Option<String>,
    /// Only if the client needs no token, but has sent a valid one: its name, which is the author of
    /// the client's writes.
    pub author: Option<String>,
    pub read: Option<Vec<TokenPrefix>>,
    pub write: Option<Vec<TokenPrefix>>,
    pub metrics: Option<bool>,
    pub admin: bool,
    /// Absent if it does not expire.
    pub expires_ms: Option<u64>,
    pub created_index: Option<u64>,
    /// The name of an administrator, or `system:anonymous`. Absent for a declared token, and for one
    /// of a release before 0.4.0.
    pub created_by: Option<String>,
    /// The administrator who has accepted a token of `system:anonymous`.
    pub kept_by: Option<String>,
    /// True while a declared token is refused, because the credentials files lack it.
    pub suspended: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CreatedToken {
    #[serde(flatten)]
    pub details: Token,
    /// The secret. No other response contains it.
    pub token: String,
    pub index: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RenewedToken {
    #[serde(flatten)]
    pub details: Token,
    pub index: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Tokens {
    pub tokens: Vec<Token>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RevokedToken {
    pub name: String,
    pub index: u64,
}
