//! Builds the commands that are printed for people to paste into a POSIX shell.
//!
//! # Invariants
//! - Each argument arrives byte for byte, or no command is printed.
//! - The text has no control character and no invisible one: `printf` produces those.
//! - No argument has the text `bitacora `, which messages replace by the path of the program.

use std::fmt::{self, Write as _};

use crate::is_hidden;

const PROGRAM: &str = "bitacora";
const UNPRINTABLE: &str = "(no command is shown: a shell cannot pass one of its arguments, which \
                           ends with a line end or has a zero byte)";

/// A command line. It is displayed as that line, or as the reason why there is none.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct ShellCommand(Option<String>);

impl ShellCommand {
    /// Begins with words that need no quotes, like `bitacora undo 7`.
    pub fn new(words: impl Into<String>) -> Self {
        Self(Some(words.into()))
    }

    /// Appends words that need no quotes.
    pub fn words(self, words: &str) -> Self {
        Self(self.0.map(|line| format!("{line} {words}")))
    }

    /// Appends one argument.
    pub fn arg(self, argument: impl AsRef<[u8]>) -> Self {
        self.append(" ", argument.as_ref())
    }

    /// Appends an option of bitacora with its value.
    pub fn option(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        let separator = if value.starts_with(b"-") { "=" } else { " " };
        self.words(name).append(separator, value)
    }

    /// Appends a path that must not be taken for an option.
    pub fn path(self, path: impl AsRef<[u8]>) -> Self {
        let path = path.as_ref();
        self.append(if path.starts_with(b"-") { " ./" } else { " " }, path)
    }

    /// Appends the last arguments, which must not be taken for options.
    pub fn operands(mut self, operands: &[impl AsRef<[u8]>]) -> Self {
        if operands.iter().any(|word| word.as_ref().starts_with(b"-")) {
            self = self.words("--");
        }
        operands.iter().fold(self, Self::arg)
    }

    /// Sets a variable for this command to the line of another one.
    pub fn with_variable(self, name: &str, value: &Self) -> Self {
        let value = value.0.as_ref().and_then(|line| quote(line.as_bytes()));
        let parts = value.zip(self.0);
        Self(parts.map(|(value, line)| format!("{name}={value} {line}")))
    }

    /// Pipes any bytes into this command.
    pub fn with_stdin(self, bytes: &[u8]) -> Self {
        Self(self.0.map(|line| format!("{} | {line}", printf(bytes))))
    }

    /// Whether these bytes can stand in a command as they are, apart from quotes.
    pub fn is_visible(bytes: &[u8]) -> bool {
        str::from_utf8(bytes).is_ok_and(|text| text.chars().all(is_visible))
    }

    /// The line; `None` if an argument cannot be passed.
    pub fn line(&self) -> Option<&str> {
        self.0.as_deref()
    }

    fn append(self, separator: &str, word: &[u8]) -> Self {
        Self(self.0.zip(quote(word)).map(|(line, word)| {
            let could_be_command = line.ends_with(PROGRAM) && !word.starts_with(['-', '\'', '"']);
            let guard = if could_be_command { "''" } else { "" };
            format!("{line}{separator}{guard}{word}")
        }))
    }
}

impl fmt::Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.line().unwrap_or(UNPRINTABLE))
    }
}

/// It excludes Unicode's default ignorable code points, and what only looks like a space.
fn is_visible(c: char) -> bool {
    let is_ignorable = matches!(c,
        '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{200c}' | '\u{200d}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{ffa0}'
        | '\u{fff0}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}'
        | '\u{e0000}'..='\u{e0fff}');
    c == ' ' || !(is_hidden(c) || c.is_whitespace() || is_ignorable)
}

fn quote(word: &[u8]) -> Option<String> {
    // A command substitution drops these.
    if word.ends_with(b"\n") || word.contains(&0) {
        return None;
    }
    let is_in_address = |c: char| c.is_ascii_alphanumeric() || "-_./:,".contains(c);
    match str::from_utf8(word) {
        Ok("") => Some("''".to_owned()),
        // Lists of nodes, whose commas shlex would quote.
        Ok(text) if text.chars().all(is_in_address) => Some(text.to_owned()),
        Ok(text) if text.chars().all(is_visible) => text
            .replace("bitacora ", "bitacora\0 ")
            .split('\0')
            .map(|part| shlex::try_quote(part).ok())
            .collect(),
        _ => Some(format!("\"$({})\"", printf(word))),
    }
}

/// The command that prints these bytes. Its format has nothing that is special in single quotes.
fn printf(bytes: &[u8]) -> String {
    let mut format = String::new();
    let escape = |format: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing to a String cannot fail.
            let _ = write!(format, "\\{byte:03o}");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            let is_special = matches!(c, '%' | '\\' | '\'' | '!')
                || (c == '-' && format.is_empty())
                || (c == ' ' && format.ends_with(PROGRAM));
            match c {
                '\n' | '\r' | '\t' => format.extend(c.escape_default()),
                _ if is_visible(c) && !is_special => format.push(c),
                _ => escape(&mut format, c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        escape(&mut format, chunk.invalid());
    }
    format!("printf '{format}'")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_word() -> impl Strategy<Value = Vec<u8>> {
        let text = "[ -~]|[\n\r\t'\"\\\\%$`!;-]|bitacora ?|put|[ñ\u{9b}\u{a0}\u{200b}\u{202e}😀]";
        let part = prop_oneof![9 => text.prop_map(String::into_bytes), 1 => vec(any::<u8>(), 1)];
        vec(part, 0..8).prop_map(|parts| parts.concat())
    }

    fn assert_prints(command: &ShellCommand, expected: &[u8]) {
        let line = command.line().unwrap();
        assert!(ShellCommand::is_visible(line.as_bytes()), "{line}");
        let mut after_program = line.split("bitacora ").skip(1);
        assert!(!after_program.any(|rest| rest.starts_with("put")), "{line}");
        for shell in ["dash", "bash"] {
            let output = Command::new(shell).args(["-c", line]).output().unwrap();
            assert_eq!(output.stdout, expected, "{shell}: {line}");
        }
    }

    proptest! {
        #[test]
        fn each_argument_arrives_or_no_command_is_printed(words in vec(any_word(), 1..4)) {
            let command = words.iter().fold(ShellCommand::new(r"printf '%s\0'"), ShellCommand::arg);
            if words.iter().any(|word| word.ends_with(b"\n") || word.contains(&0)) {
                assert_eq!(command.to_string(), UNPRINTABLE);
            } else {
                let expected = [words.join(&0), vec![0]].concat();
                assert_prints(&command, &expected);
                let nested = ShellCommand::new(r#"sh -c 'eval "$V"'"#).with_variable("V", &command);
                assert_prints(&nested, &expected);
            }
        }

        #[test]
        fn stdin_takes_all_bytes(bytes in any_word()) {
            assert_prints(&ShellCommand::new("cat").with_stdin(&bytes), &bytes);
        }
    }

    #[test]
    fn no_argument_is_taken_for_an_option() {
        let command = ShellCommand::new("x").path("-a").option("--b", "-c");
        assert_eq!(
            command.operands(&["d", "-e"]).to_string(),
            "x ./-a --b=-c -- d -e"
        );
    }
}
