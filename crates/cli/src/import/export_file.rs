//! Reads the output of `bitacora export`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use bitacora_types::{JsonError, decode_stream};

use super::Source;
use super::directory::SkippedKeys;
use crate::error::CliError;
use crate::export::{END_LINE, FORMAT, Header, KeyLine, VERSION};
use crate::progress::Progress;
use crate::spool::Spool;

/// More than the largest key and value need, even if each byte is escaped.
const LINE_MAX_BYTES: u64 = 16 << 20;

impl Source {
    /// Adds a line of an export.
    fn add(&mut self, text: &str) -> Result<(), String> {
        let line: KeyLine = serde_json::from_str(text)
            .map_err(|error| JsonError::new(&error, text.as_bytes()).to_string())?;
        let offset = self.lines.push(&line).map_err(|error| error.to_string())?;
        let key = line.decode()?.key;
        if !key.as_bytes().starts_with(self.prefix.as_bytes()) {
            return Err("the key lacks the prefix of line 1; change one of them".to_owned());
        }
        match self.offsets.insert(key, offset) {
            None => Ok(()),
            Some(_) => Err("an earlier line has the same key".to_owned()),
        }
    }
}

pub(super) fn read(file: &Path) -> Result<Source, CliError> {
    let is_stdin = file.as_os_str() == "-";
    let name = if is_stdin {
        "stdin".to_owned()
    } else {
        file.display().to_string()
    };
    let parsed = if is_stdin {
        parse_export(io::stdin().lock())
    } else {
        let failed = |error| CliError::io(format!("cannot read {name}"), error);
        let file = File::open(file).map_err(failed)?;
        // The length is only for the progress bar, which also works without it.
        let length = file.metadata().ok().map(|metadata| metadata.len());
        let reader = Progress::bytes("reading", length).wrap_read(file);
        parse_export(BufReader::new(reader))
    };
    parsed.map_err(|reason| CliError::Other(format!("{name}: {reason}. Nothing was imported")))
}

/// The lines that are not blank, with their numbers.
fn read_lines(input: impl BufRead) -> impl Iterator<Item = Result<(String, u64), String>> {
    let mut text = decode_stream(input);
    let lines = (1..).map_while(move |number| {
        let mut line = String::new();
        match text.by_ref().take(LINE_MAX_BYTES).read_line(&mut line) {
            Ok(0) => None,
            Ok(length) if (length as u64) < LINE_MAX_BYTES => Some(Ok((line, number))),
            Ok(_) => Some(Err(format!(
                "line {number}: it is too long: the limit is {LINE_MAX_BYTES} bytes"
            ))),
            Err(error) => Some(Err(format!("line {number}: {error}"))),
        }
    });
    lines.filter(|line| !line.as_ref().is_ok_and(|(line, _)| line.trim().is_empty()))
}

fn parse_export(reader: impl BufRead) -> Result<Source, String> {
    const FOREIGN: &str = "this is not the output of `bitacora export`";
    let mut lines = read_lines(reader);
    let (first, number) = lines
        .next()
        .ok_or_else(|| format!("it is empty, so {FOREIGN}"))??;
    let header = match serde_json::from_str::<Header>(&first) {
        Ok(header) if header.format == FORMAT => header,
        Ok(_) => return Err(FOREIGN.to_owned()),
        Err(error) => {
            let reason = JsonError::new(&error, first.as_bytes());
            return Err(format!(
                "{FOREIGN}: line {number} is not its header ({reason})"
            ));
        }
    };
    if header.version != VERSION {
        return Err(format!(
            "the export has version {}: use a newer release",
            header.version
        ));
    }

    let mut export = Source {
        prefix: header.prefix,
        cluster_id: header.cluster_id,
        is_partial: header.is_partial,
        lines: Spool::new(),
        offsets: BTreeMap::new(),
        skipped: SkippedKeys::default(),
        skipped_files: 0,
    };
    let mut has_ended = false;
    for line in lines {
        let (line, number) = line?;
        let invalid = |reason: &dyn std::fmt::Display| format!("line {number}: {reason}");
        match line.trim() {
            _ if has_ended => return Err(invalid(&"the export has already ended")),
            END_LINE => has_ended = true,
            line => export.add(line).map_err(|reason| invalid(&reason))?,
        }
    }
    if !has_ended {
        return Err(format!(
            "the export is incomplete: its last line must be {END_LINE}"
        ));
    }
    Ok(export)
}

#[cfg(test)]
mod tests {
    use bitacora_types::Key;

    use super::*;

    const GOLDEN: &str = include_str!("../../../../tests/data/formats/export.ndjson");

    #[test]
    fn an_export_of_0_1_0_is_read_and_every_truncation_is_refused() {
        let mut export = parse_export(GOLDEN.as_bytes()).unwrap();
        assert_eq!((export.prefix.as_str(), export.offsets.len()), ("app/", 3));
        let offset = export.offsets[&Key::new(b"app/\xff").unwrap()];
        let binary = export.lines.get(offset).unwrap().decode().unwrap().value;
        assert_eq!(
            (binary.as_bytes(), binary.content_type()),
            (&b"\xff\0"[..], "image/png")
        );
        for length in 0..GOLDEN.trim_end().len() {
            assert!(
                parse_export(&GOLDEN.as_bytes()[..length]).is_err(),
                "cut at {length}"
            );
        }
    }

    #[test]
    fn an_invalid_line_is_named() {
        for (old, new, expected) in [
            (
                "\"value\":\"blue\"",
                "\"valeu\":\"blue\"",
                "line 2: unknown field",
            ),
            (
                "app/session",
                "app/colour",
                "line 3: an earlier line has the same key",
            ),
            (",\"ttl_ms\":30000", "", "line 3: expected both"),
            ("app/colour", "colour", "line 2: the key lacks the prefix"),
            ("/wA=", "?", "line 4: value_base64"),
            ("\"version\":1", "\"version\":2", "use a newer release"),
        ] {
            let error = parse_export(GOLDEN.replace(old, new).as_bytes())
                .err()
                .unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_read_error_in_the_first_line_is_not_blamed_on_the_content() {
        let dir = tempfile::tempdir().unwrap();
        let unreadable = BufReader::new(File::open(dir.path()).unwrap());
        let error = parse_export(unreadable).err().unwrap();
        assert!(error.starts_with("line 1: "), "{error}");
        let error = parse_export(&b"\xff\n"[..]).err().unwrap();
        assert!(error.contains("not valid UTF-8"), "{error}");
    }

    #[test]
    fn blank_lines_are_ignored_and_an_endless_line_is_refused() {
        let saved = format!("\u{feff}\r\n{}", GOLDEN.replace('\n', "\r\n"));
        assert_eq!(parse_export(saved.as_bytes()).unwrap().offsets.len(), 3);
        let error = parse_export(BufReader::new(io::repeat(b'a')))
            .err()
            .unwrap();
        assert!(error.contains("too long"), "{error}");
    }
}
