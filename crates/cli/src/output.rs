//! Printing to stdout and stderr, and formatting of tables, times and values.
//!
//! It is not an error if the reader closes the pipe (`bitacora list | head`): the rest of the
//! output is dropped. Any other error of stdout is kept until the process ends ([`stdout_error`]),
//! so no command has to handle it.

use std::fmt::Display;
use std::io::{self, BufRead, ErrorKind, IsTerminal, Read, Write};
use std::sync::OnceLock;

use bitacora_types::{ShellCommand, escape_hidden, is_hidden};
use console::{Style, Term};

use crate::error::CliError;

const ANSWER_MAX_BYTES: u64 = 4096;

static IS_COMMAND: OnceLock<fn(&str) -> bool> = OnceLock::new();

/// Sets how to recognise a subcommand. In messages, `bitacora COMMAND` then gets the path with
/// which the binary was started.
pub fn set_subcommand_matcher(is_command: fn(&str) -> bool) {
    IS_COMMAND.get_or_init(|| is_command);
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text
    Table,
    /// JSON: one document, or one line per item
    Json,
}

/// The first error of stdout, closed pipes aside.
static STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Prints a line to stdout. Returns `false` if stdout accepts no more output.
pub fn print_line(text: &str) -> bool {
    print_bytes(format!("{text}\n").as_bytes())
}

/// Writes bytes to stdout: unchanged, unless it is a terminal. Returns `false` if stdout accepts no
/// more output.
pub fn print_bytes(bytes: &[u8]) -> bool {
    if io::stdout().is_terminal() {
        return write_stdout(for_terminal(bytes).as_bytes());
    }
    write_stdout(bytes)
}

fn write_stdout(bytes: &[u8]) -> bool {
    let mut stdout = io::stdout().lock();
    record_stdout_result(stdout.write_all(bytes).and_then(|()| stdout.flush()))
}

/// Where text goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    /// For what precedes the result of a command. With JSON, stdout has only that result.
    pub const fn for_details(format: OutputFormat) -> Self {
        match format {
            OutputFormat::Table => Self::Stdout,
            OutputFormat::Json => Self::Stderr,
        }
    }

    /// Prints a line that may have keys and values. Returns `false` if stdout accepts no more.
    pub fn print(self, text: &str) -> bool {
        if self == Self::Stdout {
            return print_line(text);
        }
        print_stderr_verbatim(text);
        true
    }

    /// Whether it is a terminal with colours, and `NO_COLOR` is empty (<https://no-color.org>).
    fn has_colour(self) -> bool {
        let is_terminal = match self {
            Self::Stdout => io::stdout().is_terminal(),
            Self::Stderr => io::stderr().is_terminal(),
        };
        is_terminal
            && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
    }

    /// Like [`Self::print`]. On a terminal, `paint` adds colours to each line after it is escaped.
    fn print_painted(self, text: &str, paint: fn(&str) -> String) -> bool {
        if !self.has_colour() {
            return self.print(text);
        }
        let mut painted = String::new();
        for line in for_terminal(text.as_bytes()).split('\n') {
            painted.push_str(&paint(line));
            painted.push('\n');
        }
        if self == Self::Stdout {
            return write_stdout(painted.as_bytes());
        }
        let _ = io::stderr().write_all(painted.as_bytes());
        true
    }
}

fn styled(style: Style, text: &str) -> String {
    style.force_styling(true).apply_to(text).to_string()
}

/// Prints a diff, in the colours of git. Returns `false` if stdout accepts no more output.
pub fn print_diff(stream: Stream, diff: &str) -> bool {
    stream.print_painted(diff, |line| {
        let style = match line.chars().next() {
            Some('-') => Style::new().red(),
            Some('+') => Style::new().green(),
            Some('@') => Style::new().cyan(),
            Some('\\' | '~') => Style::new().yellow(),
            _ => Style::new(),
        };
        styled(style, line)
    })
}

/// Like [`print_message`], with a colour for the severity with which a line begins.
pub fn print_findings(text: &str) -> bool {
    Stream::Stdout.print_painted(&with_invocation_path(text), |line| {
        let word = line
            .trim_start()
            .split([' ', ':'])
            .next()
            .unwrap_or_default();
        let style = match word {
            "ok" => Style::new().green(),
            "warning" => Style::new().yellow(),
            "critical" => Style::new().red(),
            _ => return line.to_owned(),
        };
        line.replacen(word, &styled(style, word), 1)
    })
}

/// The number of columns of stdout; `None` unless it is a terminal.
pub fn terminal_width() -> Option<usize> {
    let (_, columns) = Term::stdout().size_checked()?;
    Some(columns.into())
}

/// Cuts each line to `width` columns. Without a width, the text stays as it is.
pub fn fit(text: &str, width: Option<usize>) -> String {
    let Some(width) = width else {
        return text.to_owned();
    };
    let lines = text
        .split('\n')
        .map(|line| console::truncate_str(line, width, "…"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Asks a question on stderr. Only `y` or `yes` on stdin agrees.
///
/// # Errors
/// Fails if stdin cannot be read.
pub fn ask(question: &str) -> Result<bool, CliError> {
    print_stderr_verbatim(&format!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin()
        .lock()
        .take(ANSWER_MAX_BYTES)
        .read_line(&mut answer)
        .map_err(|error| CliError::io("cannot read stdin", error))?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Makes bytes safe to show on a terminal.
fn for_terminal(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| describe_binary(bytes.len()), escape_hidden)
}

/// Keeps an error of stdout for [`stdout_error`], unless the reader has closed the pipe. Returns
/// `false` for any error.
pub fn record_stdout_result(result: io::Result<()>) -> bool {
    let Err(error) = result else { return true };
    if error.kind() != ErrorKind::BrokenPipe {
        STDOUT_ERROR.get_or_init(|| error);
    }
    false
}

/// The first error of stdout, if there was one.
pub fn stdout_error() -> Option<&'static io::Error> {
    STDOUT_ERROR.get()
}

/// Prints a human-readable message to stdout. Its commands work as printed
/// ([`with_invocation_path`]).
pub fn print_message(text: &str) -> bool {
    print_line(&with_invocation_path(text))
}

/// Prints a line to stderr: progress, warnings and errors. Its commands work as printed
/// ([`with_invocation_path`]).
pub fn print_stderr(text: &str) {
    print_stderr_verbatim(&with_invocation_path(text));
}

/// Prints a line to stderr that has no commands, but may have keys and values.
pub fn print_stderr_verbatim(text: &str) {
    // If stderr fails, there is nowhere left to report it.
    let _ = writeln!(io::stderr().lock(), "{}", for_terminal(text.as_bytes()));
}

/// Makes the commands in a text work as printed: `bitacora status` becomes
/// `target/release/bitacora status` if the binary was started as `target/release/bitacora`.
pub fn with_invocation_path(text: &str) -> String {
    let program = std::env::args_os().next().unwrap_or_default();
    replace_binary_name(text, &program.to_string_lossy())
}

fn replace_binary_name(text: &str, program: &str) -> String {
    if program.is_empty() {
        return text.to_owned();
    }
    let quoted = ShellCommand::new("").arg(program);
    let program = quoted.line().map_or("bitacora", str::trim_start);
    let mut parts = text.split("bitacora ");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let word = part
            .split(|c: char| !c.is_ascii_lowercase())
            .next()
            .unwrap_or_default();
        let is_in_path = out.ends_with(|c: char| c.is_alphanumeric() || "/-_.".contains(c));
        let is_command = !is_in_path && IS_COMMAND.get().is_some_and(|is_command| is_command(word));
        out.push_str(if is_command { program } else { "bitacora" });
        out.push(' ');
        out.push_str(part);
    }
    out
}

/// Aligns columns under their headings. The last line has no line end.
pub fn format_table(head: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = head.iter().map(|name| name.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let mut lines = vec![table_line(head.iter().copied(), &widths)];
    lines.extend(
        rows.iter()
            .map(|row| table_line(row.iter().map(String::as_str), &widths)),
    );
    lines.join("\n")
}

fn table_line<'a>(cells: impl Iterator<Item = &'a str>, widths: &[usize]) -> String {
    let padded: Vec<String> = cells
        .zip(widths)
        .map(|(cell, width)| format!("{cell:<width$}"))
        .collect();
    padded.join("  ").trim_end().to_owned()
}

/// What is shown instead of a value that is not UTF-8.
pub fn describe_binary(bytes: usize) -> String {
    format!("({bytes} bytes, not text)")
}

/// Escapes control characters and invisible ones.
pub fn escape(text: &str) -> String {
    escape_and_truncate(text, usize::MAX)
}

/// Like [`escape`], and cuts the text after `max` characters.
pub fn escape_and_truncate(text: &str, max: usize) -> String {
    let mut out = String::new();
    for (count, c) in text.chars().enumerate() {
        if count == max {
            out.push('…');
            break;
        }
        if is_hidden(c) {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// The value, or `-` if there is none.
pub fn or_dash<T: Display>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A number and a noun whose plural ends with `s`: `1 key`, `2 keys`.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let suffix = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{suffix}")
}

/// Formats a time as `2026-01-31 23:59:59Z`. `unix_ms`: milliseconds since 1970.
pub fn format_utc(unix_ms: u64) -> String {
    let time = bitacora_os::clock::utc_from_millis(unix_ms);
    let (hour, minute, second) = time.as_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}Z", time.date())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_lines_up_its_columns_and_has_no_trailing_spaces() {
        let rows = [
            vec!["node1".into(), "leader".into()],
            vec!["n".into(), "follower".into()],
        ];
        let expected = "NODE   ROLE\nnode1  leader\nn      follower";
        assert_eq!(format_table(&["NODE", "ROLE"], &rows), expected);
    }

    #[test]
    fn commands_in_messages_use_invocation_path() {
        set_subcommand_matcher(|word| ["status", "up"].contains(&word));
        let text = |text: &str| replace_binary_name(text, "target/release/bitacora");
        assert_eq!(
            text("see `bitacora status`"),
            "see `target/release/bitacora status`"
        );
        assert_eq!(
            text("bitacora up\nbitacora up --nodes 5")
                .matches("release")
                .count(),
            2
        );
        for other in [
            "bitacora: no",
            "this bitacora reads it",
            "bitacora upper",
            "./bitacora up",
        ] {
            assert_eq!(text(other), other);
        }
        assert_eq!(
            replace_binary_name("bitacora up", "my dir/bitacora"),
            "'my dir/bitacora' up"
        );
        assert_eq!(replace_binary_name("bitacora up", ""), "bitacora up");
    }

    #[test]
    fn text_is_escaped_and_truncation_is_marked() {
        assert_eq!(escape_and_truncate("a\x1b[2Jb\n", 20), "a\\u{1b}[2Jb\\n");
        assert_eq!(escape_and_truncate("ñandú", 3), "ñan…");
        assert_eq!(escape_and_truncate("ñan", 3), "ñan");
        assert_eq!(
            for_terminal("a\x1b\u{9b}\u{202e}\n".as_bytes()),
            "a\\u001b\\u009b\\u202e\n"
        );
    }

    #[test]
    fn only_one_has_the_singular() {
        let counts = [0, 1, 11].map(|number| count(number, "key"));
        assert_eq!(counts, ["0 keys", "1 key", "11 keys"]);
    }

    #[test]
    fn timestamps_are_formatted_in_utc() {
        assert_eq!(format_utc(0), "1970-01-01 00:00:00Z");
        assert_eq!(format_utc(951_782_400_000), "2000-02-29 00:00:00Z");
        assert_eq!(format_utc(1_767_225_599_999), "2025-12-31 23:59:59Z");
        assert_eq!(format_utc(4_107_542_400_000), "2100-03-01 00:00:00Z");
    }
}
