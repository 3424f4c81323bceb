//! Checks the configuration files that `import` and `edit` store.

mod yaml;

use std::borrow::Cow;

use bitacora_types::{Syntax, VALUE_MAX_BYTES, ValidationError, check_json, decode_text};
use serde::de::IgnoredAny;

/// The parsers of YAML and TOML may take a KiB of memory for each of these.
const SEPARATORS_MAX: usize = 200_000;

/// Parses a document, and returns the bytes to store. The error begins like `not valid YAML:`, and
/// has the line.
pub(crate) fn check(syntax: Syntax, bytes: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let name = syntax.extension().to_ascii_uppercase();
    let invalid = |reason: &dyn std::fmt::Display| format!("not valid {name}: {reason}");
    let clean = syntax.clean(bytes).map_err(|error| invalid(&error))?;
    if clean.len() > VALUE_MAX_BYTES {
        let limit = ValidationError::ValueTooLong(clean.len());
        return Err(format!("too large: {limit}"));
    }
    let text = || decode_text(&clean).map_err(|error| invalid(&error));
    let checked = match syntax {
        Syntax::Json => check_json(&clean).map_err(|error| error.to_string()),
        Syntax::Yaml => {
            limit_separators(&clean, ",[{")?;
            yaml::check(&text()?)
        }
        Syntax::Toml => {
            limit_separators(&clean, ",[{.")?;
            check_toml(&text()?)
        }
    };
    checked.map_err(|reason| invalid(&reason))?;
    Ok(clean)
}

fn limit_separators(document: &[u8], separators: &str) -> Result<(), String> {
    let is_separator = |byte: &&u8| separators.as_bytes().contains(byte);
    if document.iter().filter(is_separator).count() > SEPARATORS_MAX {
        return Err(format!(
            "too large to check: it has more than {SEPARATORS_MAX} of the characters {separators}"
        ));
    }
    Ok(())
}

fn check_toml(text: &str) -> Result<(), String> {
    // The parser would skip it, as if it were the first.
    if text.starts_with('\u{feff}') {
        return Err("it begins with two byte order marks".to_owned());
    }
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
    fn a_document_with_too_many_parts_is_not_parsed() {
        let list = format!("[{}]", "a,".repeat(SEPARATORS_MAX));
        assert!(
            check(Syntax::Yaml, list.as_bytes())
                .unwrap_err()
                .contains("too large")
        );
    }

    #[test]
    fn each_format_accepts_a_document_and_locates_an_error() {
        for (syntax, good, bad) in [
            (Syntax::Json, "{\n\"a\": 1}", "{\n\"a\": 1,}"),
            (Syntax::Yaml, "a: !Ref x\n---\nb: 1\n", "a: 1\nb: c: d\n"),
            (Syntax::Toml, "a = 2027-01-01\n[b]\n", "a = 1\na = 2\n"),
        ] {
            let utf16: Vec<_> = good.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let marked = [&b"\xff\xfe"[..], &utf16].concat();
            for saved in [good.as_bytes(), &marked] {
                assert_eq!(check(syntax, saved).as_deref(), Ok(good.as_bytes()));
            }
            assert!(check(syntax, &utf16).unwrap_err().contains("UTF-16"));
            let error = check(syntax, bad.as_bytes()).unwrap_err();
            assert!(error.contains("at line 2 column "), "{error}");
        }
    }
}
