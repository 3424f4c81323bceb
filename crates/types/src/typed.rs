//! Durations, sizes, indexes and paths, as people type them.

use std::path::PathBuf;
use std::time::Duration;

use crate::ValidationError;

/// The name of each unit that is printed, and its milliseconds.
const TIME_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];
const DURATION_MAX_BYTES: usize = 100;
const WEEK: (&str, u64) = ("w", 7 * 86_400_000);

/// Parses a sum of whole numbers with units, like `500ms`, `30d` or `1h30m`.
///
/// # Errors
/// The text is not such a sum, its milliseconds overflow a `u64`, or its `M` may mean months.
pub fn parse_duration(text: &str) -> Result<Duration, ValidationError> {
    let invalid = || ValidationError::Duration(text.chars().take(DURATION_MAX_BYTES).collect());
    if text.len() > DURATION_MAX_BYTES {
        return Err(invalid());
    }
    let mut rest = text.trim();
    let mut total_ms = 0_u64;
    let mut follows_hours = false;
    loop {
        let unit_at = rest.find(|c: char| !c.is_ascii_digit());
        let (number, tail) = rest.split_at(unit_at.ok_or_else(invalid)?);
        let next_at = tail.find(|c: char| c.is_ascii_digit());
        let (unit, next) = tail.split_at(next_at.unwrap_or(tail.len()));
        let unit = unit.trim();
        if unit == "M" && !follows_hours {
            return Err(ValidationError::MonthsOrMinutes(text.to_owned()));
        }
        let mut units = TIME_UNITS.into_iter().chain([WEEK]);
        let (name, unit_ms) = units
            .find(|(name, _)| name.eq_ignore_ascii_case(unit))
            .ok_or_else(invalid)?;
        let number: u64 = number.parse().map_err(|_| invalid())?;
        let sum = number
            .checked_mul(unit_ms)
            .and_then(|ms| total_ms.checked_add(ms));
        total_ms = sum.ok_or_else(invalid)?;
        if next.is_empty() {
            return Ok(Duration::from_millis(total_ms));
        }
        follows_hours = name == "h";
        rest = next;
    }
}

/// Whole milliseconds in the largest unit that is exact, as [`parse_duration`] reads them.
pub fn format_duration(duration: Duration) -> String {
    let ms = whole_ms(duration);
    let (unit, unit_ms) = TIME_UNITS
        .into_iter()
        .find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms))
        .unwrap_or(("ms", 1));
    format!("{}{unit}", ms / unit_ms)
}

/// A duration in whole milliseconds.
pub fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a number of bytes, or a size with a unit, like `4GiB` or `500MB`.
///
/// # Errors
/// The text is neither. The message says what was expected.
pub fn parse_size(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(bytesize::ByteSize(bytes)) => Ok(bytes),
        Err(_) => Err(format!("expected a size like 256 or 16KiB, found {text:?}")),
    }
}

/// Parses an index, also as it is copied: `42,` from a receipt, `#42` from the web UI, or `"42"`
/// from an `ETag`.
///
/// # Errors
/// The text is no index. The message says what was expected.
pub fn parse_index(text: &str) -> Result<u64, String> {
    let digits = text.trim().trim_start_matches(['#', '"']);
    let parsed = digits.trim_end_matches([',', ':', '"']).parse();
    parsed.map_err(|_| format!("expected an index like 42, found {text:?}"))
}

/// The path of a local file or directory.
///
/// # Errors
/// It has a zero byte, or is probably not the path that was meant. It is not corrected, because an
/// existing directory may have that very name.
pub fn parse_path(text: &str) -> Result<PathBuf, String> {
    if text.contains('\0') {
        return Err("expected a path, found a zero byte".to_owned());
    }
    if text.contains("://") {
        return Err("expected a local path, found a URL".to_owned());
    }
    let fault = if text.ends_with('\r') {
        "ends with a carriage return, as the lines of a file from Windows do"
    } else if text.trim() != text {
        "begins or ends with a space"
    } else if text.contains(char::is_control) {
        "has a control character, which a backslash in double quotes may have made"
    } else if is_quoted(text) {
        "has quotes around it"
    } else if text == "~" || text.starts_with("~/") {
        "begins with ~, which only a shell expands"
    } else {
        return Ok(text.into());
    };
    Err(format!(
        "the path {text:?} {fault}. If it really has this name, rename it"
    ))
}

/// Whether a value still has the quotes that a shell would have removed.
pub fn is_quoted(text: &str) -> bool {
    let encloses = |quote| {
        text.strip_prefix(quote)
            .is_some_and(|rest| rest.ends_with(quote))
    };
    ['"', '\''].into_iter().any(encloses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_a_sum_of_numbers_with_units() {
        for (text, ms) in [
            ("500ms", 500),
            ("1m", 60_000),
            ("30D", 30 * 86_400_000),
            ("1w5ms", 7 * 86_400_000 + 5),
            ("1H30M", 5_400_000),
            (" 1 h 30 m\r", 5_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)));
        }
        let too_long = "18446744073709551615m";
        for wrong in [
            "", "5", "s", "-1s", "+1s", "1.5s", "1h30", "1mw", "1é", "1 5s", too_long,
        ] {
            let expected = ValidationError::Duration(wrong.to_owned());
            assert_eq!(parse_duration(wrong), Err(expected));
        }
        assert!(parse_duration(&"1s".repeat(100)).is_err());
        assert!(
            parse_duration("6M")
                .unwrap_err()
                .to_string()
                .contains("months")
        );
    }

    #[test]
    fn an_index_is_understood_as_it_is_printed() {
        for text in ["42", " 42,", "#42", "\"42\"", "42:"] {
            assert_eq!(parse_index(text), Ok(42));
        }
        assert!(parse_index("4,2").is_err());
    }

    #[test]
    fn a_path_with_a_stray_character_is_refused() {
        for (text, cause) in [
            ("a\r", "carriage"),
            ("a ", "space"),
            ("'a'", "quotes"),
            ("~/a", "~"),
        ] {
            assert!(parse_path(text).unwrap_err().contains(cause), "{text}");
        }
        assert!(parse_path("it's my ~dir").is_ok());
    }
}
