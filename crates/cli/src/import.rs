//! `bitacora import`: makes keys equal to those of an export.
//!
//! Nothing is written unless the whole export is valid and complete. So a failed `export` in a
//! pipeline deletes nothing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use bitacora_client::{Method, Request};
use bitacora_types::Key;

use super::error::CliError;
use super::exit::Exit;
use super::export::{END_LINE, FORMAT, Header, KeyLine, KeyReader, VERSION};
use super::options::{ClientArgs, MessageArgs};
use super::output;
use super::progress::Progress;
use super::reconcile::{ExtraKeys, LeasedKeys, Plan, Policy, Preview, Writer};
use super::spool::{Offset, Spool};

/// `bitacora import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// A file from `bitacora export`, or - for stdin
    file: PathBuf,
    /// Also delete the keys that have the prefix of the export, but are not in it
    #[arg(long)]
    prune: bool,
    /// Also write and delete keys that have or had a client's lease. This can give a lock or a
    /// leadership back to its former holder
    #[arg(long)]
    include_leased: bool,
    /// Print what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// A valid export.
struct Export {
    header: Header,
    lines: Spool<KeyLine>,
    /// Where each key is in `lines`. People edit exports, so the lines may be in any order.
    offsets: BTreeMap<Key, Offset>,
}

/// Imports an export.
///
/// # Errors
/// Fails before any write if the export cannot be read, is invalid or incomplete, or does not allow
/// `--prune`. If a request or a temporary file fails later, some keys may have been written.
pub async fn import(args: ImportArgs) -> Result<Exit, CliError> {
    if args.client.curl {
        let reason = "an import takes many requests, so there is no curl command for it";
        return Err(CliError::Usage(reason.to_owned()));
    }
    let export = read_export(&args.file)?;
    if args.prune {
        export.check_may_prune()?;
    }
    let Export {
        header,
        mut lines,
        offsets,
    } = export;

    let client = args.message.add_to_client(args.client.client()?);
    let list = Request::new(Method::GET, "/v1/kv").query("prefix", Some(&header.prefix));
    let current = KeyReader::new(&client, vec![list.timeout(args.client.timeout)], None);
    let wanted = offsets.into_values().map(|offset| lines.get(offset));
    let mut plan = Plan::compare(&header.cluster_id, wanted, current, args.policy()).await?;
    if plan.summary.skipped > 0 {
        output::print_stderr("bitacora: --include-leased would also import the skipped keys");
    }
    if args.dry_run {
        plan.summary.print(args.client.output, "dry run: ");
        return Ok(Exit::Ok);
    }

    let mut writer = Writer::new(&client, args.client.timeout, &plan);
    let written = writer.write_in_batches(&mut plan).await;
    let summary = writer.summary;
    drop(writer);
    if let Err(error) = written {
        output::print_stderr(&format!(
            "bitacora: the import stops after {} keys written and {} deleted. Repeat it with the \
             same export: it skips the keys that are equal",
            summary.written, summary.deleted
        ));
        return Err(error);
    }
    summary.print(args.client.output, "");
    Ok(summary.exit())
}

impl ImportArgs {
    const fn policy(&self) -> Policy {
        Policy {
            extra_keys: if self.prune {
                ExtraKeys::Delete
            } else {
                ExtraKeys::Ignore
            },
            leased_keys: if self.include_leased {
                LeasedKeys::Include
            } else {
                LeasedKeys::Skip
            },
            preview: if self.dry_run {
                Preview::All
            } else {
                Preview::None
            },
            output: self.client.output,
        }
    }
}

impl Export {
    fn check_may_prune(&self) -> Result<(), CliError> {
        let reason = if self.header.is_partial {
            "the export has only some keys of its prefix, so --prune would delete the others"
        } else if self.offsets.is_empty() {
            "the export has no keys, so --prune would only delete. Check its prefix and --at, or \
             use `bitacora del --prefix`"
        } else {
            return Ok(());
        };
        Err(CliError::Other(format!("{reason}. Nothing was changed")))
    }

    fn add(&mut self, text: &str) -> Result<(), String> {
        let line: KeyLine = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let offset = self.lines.push(&line).map_err(|error| error.to_string())?;
        let key = line.decode()?.key;
        if !key.as_bytes().starts_with(self.header.prefix.as_bytes()) {
            return Err("the key lacks the prefix of line 1; change one of them".to_owned());
        }
        match self.offsets.insert(key, offset) {
            None => Ok(()),
            Some(_) => Err("an earlier line has the same key".to_owned()),
        }
    }
}

fn read_export(file: &Path) -> Result<Export, CliError> {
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

fn parse_export(reader: impl BufRead) -> Result<Export, String> {
    let mut lines = reader.lines().zip(1_u64..);
    let first = match lines.next() {
        Some((Ok(line), _)) => line,
        Some((Err(error), _)) if error.kind() != io::ErrorKind::InvalidData => {
            return Err(format!("line 1: {error}"));
        }
        // Input that is not text, or empty, is refused below.
        Some((Err(_), _)) | None => String::new(),
    };
    let header = match serde_json::from_str::<Header>(&first) {
        Ok(header) if header.format == FORMAT => header,
        _ => return Err("this is not the output of `bitacora export`".to_owned()),
    };
    if header.version != VERSION {
        return Err(format!(
            "the export has version {}: use a newer release",
            header.version
        ));
    }

    let mut export = Export {
        header,
        lines: Spool::new(),
        offsets: BTreeMap::new(),
    };
    let mut has_ended = false;
    for (line, number) in lines {
        let invalid = |reason: &dyn std::fmt::Display| format!("line {number}: {reason}");
        let line = line.map_err(|error| invalid(&error))?;
        match line.trim() {
            "" => {}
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
    use super::*;

    const GOLDEN: &str = include_str!("../../../tests/data/formats/export.ndjson");

    #[test]
    fn an_export_of_0_1_0_is_read_and_every_truncation_is_refused() {
        let mut export = parse_export(GOLDEN.as_bytes()).unwrap();
        assert_eq!(
            (export.header.prefix.as_str(), export.offsets.len()),
            ("app/", 3)
        );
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
        assert!(error.contains("not the output"), "{error}");
    }
}
