//! The formats of configuration files that `import` and `edit` check.

use std::path::Path;

use bitacora_types::{check_json, is_json_type};
use serde::de::IgnoredAny;

/// A format with a parser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syntax {
    Json,
    Yaml,
    Toml,
}

impl Syntax {
    const ALL: [Self; 3] = [Self::Json, Self::Yaml, Self::Toml];

    /// The format that the extension of a file or a key names.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let extension = Path::new(name).extension()?.to_ascii_lowercase();
        if extension == "yml" {
            return Some(Self::Yaml);
        }
        Self::ALL
            .into_iter()
            .find(|syntax| extension == syntax.extension())
    }

    pub(crate) fn from_content_type(content_type: &str) -> Option<Self> {
        if is_json_type(content_type) {
            return Some(Self::Json);
        }
        let essence = content_type.split(';').next().unwrap_or_default().trim();
        Self::ALL
            .into_iter()
            .find(|syntax| essence.eq_ignore_ascii_case(syntax.content_type()))
    }

    /// As registered with IANA.
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Toml => "application/toml",
        }
    }

    pub(crate) const fn extension(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Yaml => "yaml",
            Self::Toml => "toml",
        }
    }

    /// Parses a document. The error begins like `not valid YAML:`, and has the line and the column.
    pub(crate) fn check(self, bytes: &[u8]) -> Result<(), String> {
        let text = || str::from_utf8(bytes).map_err(|error| error.to_string());
        let checked = match self {
            Self::Json => check_json(bytes).map_err(|error| error.to_string()),
            Self::Yaml => text().and_then(check_yaml),
            Self::Toml => text().and_then(check_toml),
        };
        let name = self.extension().to_ascii_uppercase();
        checked.map_err(|reason| format!("not valid {name}: {reason}"))
    }
}

fn check_yaml(text: &str) -> Result<(), String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    saphyr_parser::Parser::new_from_str(text)
        .try_for_each(|event| event.map(drop))
        .map_err(|error| {
            let line = error.marker().line();
            let column = error.marker().col() + 1;
            format!("{} at line {line} column {column}", error.info())
        })
}

fn check_toml(text: &str) -> Result<(), String> {
    let Err(error) = toml::from_str::<IgnoredAny>(text) else {
        return Ok(());
    };
    let before = error.span().and_then(|span| text.get(..span.start));
    let mut lines = before.unwrap_or_default().rsplit('\n');
    let column = lines.next().unwrap_or_default().chars().count() + 1;
    let line = lines.count() + 1;
    Err(format!(
        "{} at line {line} column {column}",
        error.message()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_accepts_a_document_and_locates_an_error() {
        for (name, good, bad) in [
            ("a.JSON", "{\n\"a\": 1}", "{\n\"a\": 1,}"),
            ("a.yml", "a: !Ref x\n---\nb: 1\n", "a: 1\nb: c: d\n"),
            ("a.toml", "a = 2027-01-01\n[b]\n", "a = 1\na = 2\n"),
        ] {
            let syntax = Syntax::from_name(name).unwrap();
            assert_eq!(
                Syntax::from_content_type(syntax.content_type()),
                Some(syntax)
            );
            assert_eq!(syntax.check(good.as_bytes()), Ok(()));
            let error = syntax.check(bad.as_bytes()).unwrap_err();
            assert!(error.contains("at line 2 column "), "{error}");
        }
        assert_eq!(Syntax::from_name("json"), None);
    }
}
