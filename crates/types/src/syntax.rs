//! The formats of configuration files, whose content types a key keeps.

use std::borrow::Cow;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

use crate::text::{TextError, decode_text};

/// A format of configuration files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Json,
    Yaml,
    Toml,
}

impl Syntax {
    /// The format that the extension of a file or a key names.
    pub fn from_name(name: &str) -> Option<Self> {
        let extension = Path::new(name).extension()?.to_str()?;
        match extension.to_ascii_lowercase().as_str() {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            _ => None,
        }
    }

    /// The format of a content type, with the suffixes and the aliases of RFC 6839 and RFC 9512.
    ///
    /// The state machine uses this rule, so it is a part of the data format.
    pub fn from_content_type(content_type: &str) -> Option<Self> {
        let essence = content_type.split(';').next().unwrap_or_default();
        match essence.trim().to_ascii_lowercase().as_str() {
            "application/json" => Some(Self::Json),
            "application/yaml" | "application/x-yaml" | "text/yaml" | "text/x-yaml" => {
                Some(Self::Yaml)
            }
            "application/toml" => Some(Self::Toml),
            other if other.ends_with("+json") => Some(Self::Json),
            other if other.ends_with("+yaml") => Some(Self::Yaml),
            _ => None,
        }
    }

    /// The content type that the extension of a file names. Empty if it names none.
    pub fn content_type_of_name(name: &str) -> &'static str {
        Self::from_name(name).map_or("", Self::content_type)
    }

    /// As registered with IANA.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Toml => "application/toml",
        }
    }

    pub const fn extension(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Yaml => "yaml",
            Self::Toml => "toml",
        }
    }

    /// What is stored for a document: UTF-8. Only JSON forbids a byte order mark there.
    ///
    /// # Errors
    /// The document must be decoded, and is not valid in its encoding.
    pub fn clean(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
        let is_utf8 = Encoding::for_bom(bytes).is_none_or(|(encoding, _)| encoding == UTF_8);
        if is_utf8 && self != Self::Json {
            return Ok(bytes.into());
        }
        Ok(match decode_text(bytes)? {
            Cow::Borrowed(text) => text.as_bytes().into(),
            Cow::Owned(text) => text.into_bytes().into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_case_and_suffixes_do_not_hide_the_type() {
        for (content_type, expected) in [
            ("Application/JSON ; charset=utf-8", Some(Syntax::Json)),
            ("application/ld+json", Some(Syntax::Json)),
            ("text/x-yaml", Some(Syntax::Yaml)),
            ("", None),
            ("application/x-ndjson", None),
            ("text/plain; a=b+json", None),
        ] {
            assert_eq!(Syntax::from_content_type(content_type), expected);
        }
        assert_eq!(Syntax::from_name("a.YML"), Some(Syntax::Yaml));
        assert_eq!(Syntax::from_name("json"), None);
    }

    #[test]
    fn only_json_loses_the_mark_of_utf8() {
        let marked = b"\xef\xbb\xbf1";
        assert_eq!(*Syntax::Json.clean(marked).unwrap(), *b"1");
        assert_eq!(*Syntax::Yaml.clean(marked).unwrap(), *marked);
        assert_eq!(*Syntax::Toml.clean(b"\xff\xfe1\0").unwrap(), *b"1");
    }
}
