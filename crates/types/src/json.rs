//! Checks JSON, and says why it is invalid.

use serde::de::IgnoredAny;

use crate::text::TextError;

/// Why bytes are not JSON, with the line and the column.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JsonError(String);

impl JsonError {
    /// The parser's error for `json`. It also names a habit that other formats allow.
    pub fn new(error: &serde_json::Error, json: &[u8]) -> Self {
        match habit(error, json) {
            Some(habit) => Self(format!("{error}: JSON allows no {habit}")),
            None => Self(error.to_string()),
        }
    }
}

impl From<TextError> for JsonError {
    fn from(error: TextError) -> Self {
        Self(error.to_string())
    }
}

/// What is at the place of an error.
fn habit(error: &serde_json::Error, json: &[u8]) -> Option<&'static str> {
    if !error.is_syntax() {
        return None;
    }
    let lines = json.split_inclusive(|byte| *byte == b'\n');
    let earlier = lines.take(error.line().checked_sub(1)?);
    let offset = earlier.map(<[u8]>::len).sum::<usize>() + error.column().checked_sub(1)?;
    let (before, rest) = json.split_at_checked(offset)?;
    Some(match rest {
        [b'/', b'/' | b'*', ..] | [b'#', ..] => "comments",
        [b'}' | b']', ..] if before.trim_ascii_end().ends_with(b",") => "trailing comma",
        [b'\'', ..] | [0xe2, 0x80, 0x98..=0x9d, ..] => "quotes other than \"",
        [0xc2, 0xa0, ..] => "no-break space",
        [0xef, 0xbb, 0xbf, ..] => "byte order mark",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "UTF-16",
        [0, ..] => "zero byte, as in UTF-16 without a byte order mark",
        _ => return None,
    })
}

/// Like [`check_json`], without the cost of an explanation.
pub fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(bytes).is_ok() && str::from_utf8(bytes).is_ok()
}

/// Checks the grammar of RFC 8259. Numbers and nesting have no limit.
///
/// # Errors
/// The bytes are not exactly one JSON value in UTF-8.
pub fn check_json(bytes: &[u8]) -> Result<(), JsonError> {
    serde_json::from_slice::<IgnoredAny>(bytes).map_err(|error| JsonError::new(&error, bytes))?;
    // The parser does not decode the strings that it skips.
    crate::decode_text(bytes)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_its_place_and_its_cause() {
        let cases: [(&[u8], _); 12] = [
            (b"{\n\"a\": True}", "line 2 column 6"),
            (b"[\n\"\xff\"]", "line 2 is not valid UTF-8"),
            (b"1 2", "line 1 column 3"),
            (b"", "line 1 column 0"),
            (b"{\r\n  // a\r\n}", "no comments"),
            (b"{\"a\": 1 /* a */}", "no comments"),
            (b"{\"a\": 1,\n}", "no trailing comma"),
            (b"[1, ]", "no trailing comma"),
            (b"{'a': 1}", "no quotes other than"),
            (b"\xef\xbb\xbf{}", "no byte order mark"),
            (b"\xff\xfe1\0", "no UTF-16"),
            (b"{\0}\0", "no zero byte"),
        ];
        for (bytes, expected) in cases {
            let error = check_json(bytes).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(!is_json(bytes));
        }
        let deep = "[".repeat(100_000) + "1e999" + &"]".repeat(100_000);
        assert_eq!(check_json(deep.as_bytes()), Ok(()));
    }
}
