//! Values whose content type is JSON.

use serde::de::IgnoredAny;

/// Why bytes are not JSON, with the line and the column.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JsonError(String);

/// Whether a content type is `application/json`, or has the suffix `+json` (RFC 6839).
///
/// The state machine uses this rule, so it is a part of the data format.
pub fn is_json_type(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default();
    let essence = essence.trim().to_ascii_lowercase();
    essence == "application/json" || essence.ends_with("+json")
}

/// Checks the grammar of RFC 8259. Numbers and nesting have no limit.
///
/// # Errors
/// The bytes are not exactly one JSON value in UTF-8.
pub fn check_json(bytes: &[u8]) -> Result<(), JsonError> {
    serde_json::from_slice::<IgnoredAny>(bytes).map_err(|error| JsonError(error.to_string()))?;
    // The parser does not decode the strings that it skips.
    let Err(error) = str::from_utf8(bytes) else {
        return Ok(());
    };
    let valid = bytes.get(..error.valid_up_to()).unwrap_or_default();
    let mut lines = valid.rsplit(|byte| *byte == b'\n');
    let column = lines.next().unwrap_or_default().len() + 1;
    let line = lines.count() + 1;
    Err(JsonError(format!(
        "invalid UTF-8 at line {line} column {column}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_case_and_suffixes_do_not_hide_the_type() {
        for json in ["Application/JSON ; charset=utf-8", "application/ld+json"] {
            assert!(is_json_type(json), "{json}");
        }
        for other in ["", "application/x-ndjson", "text/plain; a=b+json"] {
            assert!(!is_json_type(other), "{other}");
        }
    }

    #[test]
    fn an_error_has_its_line_and_column() {
        let cases: [(&[u8], _); 4] = [
            (b"{\n\"a\": True}", "line 2 column 6"),
            (b"[\n\"\xff\"]", "line 2 column 2"),
            (b"1 2", "line 1 column 3"),
            (b"", "line 1 column 0"),
        ];
        for (bytes, place) in cases {
            let error = check_json(bytes).unwrap_err().to_string();
            assert!(error.ends_with(place), "{error}");
        }
        let deep = "[".repeat(100_000) + "1e999" + &"]".repeat(100_000);
        assert_eq!(check_json(deep.as_bytes()), Ok(()));
    }
}
