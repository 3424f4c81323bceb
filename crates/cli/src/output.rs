//! Printing to stdout and stderr, and formatting of tables, times and values.
//!
//! It is not an error if the reader closes the pipe (`bitacora list | head`): the rest of the output is
//! dropped. Any other error of stdout is kept until the process ends ([`unwritten`]), so no command
//! has to handle it.

use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;

use super::curl::quoted;

static IS_COMMAND: OnceLock<fn(&str) -> bool> = OnceLock::new();

/// Sets how to recognise a subcommand. In messages, `bitacora COMMAND` then gets the path with
/// which the binary was started.
pub fn set_is_command(is_command: fn(&str) -> bool) {
    IS_COMMAND.get_or_init(|| is_command);
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text
    Table,
    /// JSON: one document, or one line per item
    Json,
}

/// The first error of stdout, closed pipes aside.
static UNWRITTEN: OnceLock<io::Error> = OnceLock::new();

/// Prints a line to stdout. Returns `false` if stdout accepts no more output.
pub fn line(text: &str) -> bool {
    raw(format!("{text}\n").as_bytes())
}

/// Writes bytes to stdout, unchanged. Returns `false` if stdout accepts no more output.
pub fn raw(bytes: &[u8]) -> bool {
    let mut stdout = io::stdout().lock();
    written(stdout.write_all(bytes).and_then(|()| stdout.flush()))
}

/// Keeps an error of stdout for [`unwritten`], unless the reader has closed the pipe. Returns
/// `false` for any error.
pub fn written(result: io::Result<()>) -> bool {
    let Err(error) = result else { return true };
    if error.kind() != ErrorKind::BrokenPipe {
        UNWRITTEN.get_or_init(|| error);
    }
    false
}

/// The first error of stdout, if there was one.
pub fn unwritten() -> Option<&'static io::Error> {
    UNWRITTEN.get()
}

/// Prints a human-readable message to stdout. Its commands work as printed ([`runnable`]).
pub fn say(text: &str) -> bool {
    line(&runnable(text))
}

/// Prints a line to stderr: progress, warnings and errors. Its commands work as printed
/// ([`runnable`]).
pub fn note(text: &str) {
    // If stderr fails, there is nowhere left to report it.
    let _ = writeln!(io::stderr().lock(), "{}", runnable(text));
}

/// Makes the commands in a text work as printed: `bitacora status` becomes
/// `target/release/bitacora status` if the binary was started as `target/release/bitacora`.
pub fn runnable(text: &str) -> String {
    let program = std::env::args_os().next().unwrap_or_default();
    with_program(text, &program.to_string_lossy())
}

fn with_program(text: &str, program: &str) -> String {
    let program = if program.is_empty() { "bitacora".to_owned() } else { quoted(program) };
    let mut parts = text.split("bitacora ");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let word = part.split(|c: char| !c.is_ascii_lowercase()).next().unwrap_or_default();
        let is_in_path = out.ends_with(|c: char| c.is_alphanumeric() || "/-_.".contains(c));
        let is_command = !is_in_path && IS_COMMAND.get().is_some_and(|is_command| is_command(word));
        out.push_str(if is_command { &program } else { "bitacora" });
        out.push(' ');
        out.push_str(part);
    }
    out
}

/// Aligns columns under their headings. The last line has no line end.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = head.iter().map(|name| name.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let mut lines = vec![table_line(head.iter().copied(), &widths)];
    lines.extend(rows.iter().map(|row| table_line(row.iter().map(String::as_str), &widths)));
    lines.join("\n")
}

fn table_line<'a>(cells: impl Iterator<Item = &'a str>, widths: &[usize]) -> String {
    let padded: Vec<String> =
        cells.zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
    padded.join("  ").trim_end().to_owned()
}

/// Escapes control characters and cuts the text after `max` characters.
pub fn shown(text: &str, max: usize) -> String {
    let mut out = String::new();
    for (count, c) in text.chars().enumerate() {
        if count == max {
            out.push('…');
            break;
        }
        if c.is_control() {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// The value, or `-` if there is none.
pub fn or_dash<T: std::fmt::Display>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a time as `2026-01-31 23:59:59Z`. `unix_ms`: milliseconds since 1970.
pub fn utc(unix_ms: u64) -> String {
    format!("{} {}Z", bitacora_os::clock::utc(unix_ms).date(), time_of_day(unix_ms))
}

/// Formats the time of day in UTC as `23:59:59`. `unix_ms`: milliseconds since 1970.
pub fn time_of_day(unix_ms: u64) -> String {
    let (hour, minute, second) = bitacora_os::clock::utc(unix_ms).as_hms();
    format!("{hour:02}:{minute:02}:{second:02}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_lines_up_its_columns_and_has_no_trailing_spaces() {
        let rows = [vec!["node1".into(), "leader".into()], vec!["n".into(), "follower".into()]];
        let expected = "NODE   ROLE\nnode1  leader\nn      follower";
        assert_eq!(table(&["NODE", "ROLE"], &rows), expected);
    }

    #[test]
    fn a_command_in_a_text_names_the_program_as_it_was_started() {
        set_is_command(|word| ["status", "up"].contains(&word));
        let text = |text: &str| with_program(text, "target/release/bitacora");
        assert_eq!(text("see `bitacora status`"), "see `target/release/bitacora status`");
        assert_eq!(text("bitacora up\nbitacora up --nodes 5").matches("release").count(), 2);
        for other in ["bitacora: no", "this bitacora reads it", "bitacora upper", "./bitacora up"] {
            assert_eq!(text(other), other);
        }
        assert_eq!(with_program("bitacora up", "my dir/bitacora"), "'my dir/bitacora' up");
        assert_eq!(with_program("bitacora up", ""), "bitacora up");
    }

    #[test]
    fn shown_text_moves_no_cursor_and_says_that_it_was_cut() {
        assert_eq!(shown("a\x1b[2Jb\n", 20), "a\\u{1b}[2Jb\\n");
        assert_eq!(shown("ñandú", 3), "ñan…");
        assert_eq!(shown("ñan", 3), "ñan");
    }

    #[test]
    fn moments_are_shown_in_utc() {
        assert_eq!(utc(0), "1970-01-01 00:00:00Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00Z");
        assert_eq!(utc(1_767_225_599_999), "2025-12-31 23:59:59Z");
        assert_eq!(utc(4_107_542_400_000), "2100-03-01 00:00:00Z");
    }
}
