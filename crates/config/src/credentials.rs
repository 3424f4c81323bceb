//! The syntax of `credentials_file`, which `docs/security.md` describes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bitacora_types::{PrincipalName, Rights, TokenName};
use serde::Deserialize;

/// A table `[tokens.NAME]` or `[certificates.COMMON_NAME]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declaration {
    pub name: PrincipalName,
    /// The file with the token, relative to the credentials file. `None` for a certificate.
    pub token_file: Option<PathBuf>,
    pub rights: Rights,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    tokens: BTreeMap<String, Table>,
    certificates: BTreeMap<String, Table>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table with rights")]
struct Table {
    token_file: Option<PathBuf>,
    read: Vec<String>,
    write: Vec<String>,
    metrics: bool,
    admin: bool,
}

/// Parses a credentials file. The certificates are first, and all names differ.
///
/// # Errors
/// The first mistake, with its line or its table.
pub fn parse(text: &str) -> Result<Vec<Declaration>, String> {
    let File {
        tokens,
        certificates,
    } = toml::from_str(text).map_err(|error| describe_syntax_error(text, &error))?;
    let has_rule_for_others = certificates.is_empty() || certificates.contains_key("*");
    let certificates = certificates.into_iter().map(|(name, table)| {
        certificate(&name, table).map_err(|why| format!("[certificates.{name:?}]: {why}"))
    });
    let tokens = tokens.into_iter().map(|(name, table)| {
        token(&name, table).map_err(|why| format!("[tokens.{name:?}]: {why}"))
    });
    let declarations = certificates.chain(tokens).collect::<Result<_, _>>()?;
    if !has_rule_for_others {
        return Err(
            "a file with certificates must say what all others may do, and a name is no pattern. \
             To refuse them, add an empty table [certificates.\"*\"]. To allow them all keys, give \
             that table read = [\"\"], write = [\"\"] and metrics = true"
                .to_owned(),
        );
    }
    Ok(declarations)
}

fn describe_syntax_error(text: &str, error: &toml::de::Error) -> String {
    let offset = error.span().map_or(0, |span| span.start);
    let line = crate::load::line_number(text, offset);
    let is_dotted = text
        .get(..offset)
        .is_some_and(|before| before.ends_with('.'));
    let advice = if is_dotted {
        "; a name with dots needs quotes"
    } else {
        ""
    };
    format!("line {line}: {}{advice}", error.message())
}

fn token(name: &str, table: Table) -> Result<Declaration, String> {
    let name = name
        .parse::<TokenName>()
        .map_err(|error| error.to_string())?;
    // A token named `.` or `..` could not be revoked, because no URL path can contain its name.
    if name == TokenName::admin() || matches!(name.as_str(), "." | "..") {
        return Err("this name is reserved; use another one".to_owned());
    }
    if table.token_file.is_none() {
        return Err("expected token_file, with the output of `bitacora token generate`".to_owned());
    }
    table.declare(name.into())
}

fn certificate(common_name: &str, table: Table) -> Result<Declaration, String> {
    let name = PrincipalName::for_certificate(common_name.as_bytes());
    if table.admin || table.token_file.is_some() {
        return Err("a certificate can only have read, write and metrics".to_owned());
    }
    // A name with a prefix or an escape matches no certificate. The certificate that the operator
    // meant to limit would silently keep its access to all keys.
    let has_prefix = ["cert:", "CN=", "/CN="]
        .iter()
        .any(|prefix| common_name.starts_with(prefix));
    if has_prefix || common_name.contains('%') {
        return Err(
            "expected only the common name, without cert:, CN= or escapes like %20".to_owned(),
        );
    }
    if name.as_str().len() >= PrincipalName::MAX_BYTES {
        return Err("the common name is too long".to_owned());
    }
    table.declare(name)
}

impl Table {
    fn declare(self, name: PrincipalName) -> Result<Declaration, String> {
        let Self {
            token_file,
            read,
            write,
            metrics,
            admin,
        } = self;
        let prefixes = |texts: Vec<String>| {
            texts
                .into_iter()
                .map(|text| text.into_bytes().into())
                .collect()
        };
        let rights = Rights {
            read: prefixes(read),
            write: prefixes(write),
            metrics,
            admin,
        };
        let rights = rights.validated().map_err(|error| error.to_string())?;
        Ok(Declaration {
            name,
            token_file,
            rights,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_refused_with_its_place() {
        for (text, expected) in [
            ("[token.a]", "line 1: unknown field `token`"),
            (
                "[certificates.a]\nraed = []",
                "line 2: unknown field `raed`",
            ),
            ("[certificates.example.com]", "needs quotes"),
            ("[certificates.'my%20app']", "only the common name"),
            ("[certificates.a]\nread = 'app/'", "line 2: invalid type"),
            ("[certificates.a]\nadmin = true", "can only have"),
            ("[certificates.'cert:a']", "only the common name"),
            (
                "[tokens.a]\nadmin = true",
                "[tokens.\"a\"]: expected token_file",
            ),
            ("[certificates.'*.com']", "a name is no pattern"),
            ("[certificates.a]", "must say what all others may do"),
            ("[tokens.admin]\ntoken_file = 'a'", "reserved"),
            ("[tokens.'cert:a']\ntoken_file = 'a'", "[tokens.\"cert:a\"]"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
