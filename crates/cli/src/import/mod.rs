//! `bitacora import`: makes keys equal to the files of a directory, or to the keys of an export.
//!
//! Nothing is written unless the whole source is valid and complete. So a failed `export` in a
//! pipeline deletes nothing.

mod directory;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bitacora_client::{Client, Method, Request};
use bitacora_types::Key;
use globset::Glob;

use self::directory::{InvalidSyntax, SkippedKeys};
use super::error::CliError;
use super::exit::Exit;
use super::export::{END_LINE, FORMAT, Header, KeyLine, KeyReader, VERSION};
use super::options::{ClientArgs, MessageArgs};
use super::output;
use super::progress::Progress;
use super::reconcile::{
    BATCHES_WARNING, ExtraKeys, Filter, LeasedKeys, Plan, Policy, Preview, Summary, UntypedValues,
    Writer, parse_glob,
};
use super::spool::{Offset, Spool};

/// `bitacora import`.
#[derive(Debug, clap::Args)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a flag of the command line"
)]
pub struct ImportArgs {
    /// A directory, a file from `bitacora export`, or - for such a file on stdin
    #[arg(value_name = "DIRECTORY|FILE")]
    path: PathBuf,
    /// For a directory: what precedes the path of each file in its key. It ends with a slash
    #[arg(long, value_parser = parse_directory_prefix)]
    prefix: Option<String>,
    /// For a directory: store JSON, YAML and TOML files that do not parse, such as templates. They
    /// get no content type
    #[arg(long, requires = "prefix")]
    no_check: bool,
    /// Also delete the other keys of the prefix
    #[arg(long)]
    prune: bool,
    /// Neither write nor delete keys that match one of these patterns, as in `bitacora rollback`
    #[arg(long, value_name = "GLOB", value_parser = parse_glob)]
    exclude: Vec<Glob>,
    /// Also write and delete keys that have or had a client's lease. This can give a lock or a
    /// leadership back to its former holder
    #[arg(long)]
    include_leased: bool,
    /// Print what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: exit with 7 if anything would change
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    client: ClientArgs,
}

fn parse_directory_prefix(text: &str) -> Result<String, &'static str> {
    if text.ends_with('/') {
        return Ok(text.to_owned());
    }
    Err("it must end with a slash, like config/")
}

/// The valid keys of a directory or an export.
struct Source {
    prefix: String,
    /// The cluster to which its leases belong. Empty for a directory.
    cluster_id: String,
    /// Whether it has only some of the keys of its prefix.
    is_partial: bool,
    lines: Spool<KeyLine>,
    /// Where each key is in `lines`. People edit exports, so the lines may be in any order.
    offsets: BTreeMap<Key, Offset>,
    skipped: SkippedKeys,
}

/// Imports a directory or an export.
///
/// # Errors
/// Fails before any write if the source cannot be read, is invalid or incomplete, or does not allow
/// `--prune`. If a batch or a temporary file fails later, some keys may have been written.
pub async fn import(args: ImportArgs) -> Result<Exit, CliError> {
    args.client.refuse_curl("an import")?;
    let filter = Rc::new(Filter::new(&[], &args.exclude)?);
    let mut source = args.read_source(&filter)?;
    source
        .offsets
        .retain(|key, _| filter.selects(key.as_bytes()));
    if args.prune {
        source.check_may_prune()?;
    }

    let client = args.message.add_to_client(args.client.client()?);
    let mut plan = args.compare(&client, source, filter.clone()).await?;
    filter.warn_of_unused_excludes();
    if args.is_directory() && !plan.is_atomic() {
        output::print_stderr(BATCHES_WARNING);
    }
    let summary = if args.dry_run {
        plan.summary.print(args.client.output, "dry run: ");
        plan.summary
    } else {
        args.write(&client, &mut plan).await?
    };
    summary.print_lease_advice(&args.client);
    if summary.skipped > 0 {
        output::print_stderr("bitacora: --include-leased would also import the skipped keys");
    }
    Ok(match summary.exit() {
        Exit::Ok if args.exit_code && plan.len() > 0 => Exit::Drift,
        exit => exit,
    })
}

impl ImportArgs {
    const fn is_directory(&self) -> bool {
        self.prefix.is_some()
    }

    fn read_source(&self, filter: &Filter) -> Result<Source, CliError> {
        let name = self.path.display();
        let invalid_syntax = if self.no_check {
            InvalidSyntax::StoreUntyped
        } else {
            InvalidSyntax::Refuse
        };
        match &self.prefix {
            None if self.path.is_dir() => Err(CliError::Usage(format!(
                "{name} is a directory, so its keys need a --prefix, like config/"
            ))),
            None => read_export(&self.path),
            Some(_) if self.path.is_file() || self.path.as_os_str() == "-" => {
                Err(CliError::Usage(format!(
                    "--prefix is for a directory, and {name} is none. An export has its own prefix, \
                 and `bitacora put KEY --file FILE` stores one file"
                )))
            }
            Some(prefix) => directory::read(&self.path, prefix, filter, invalid_syntax),
        }
    }

    async fn compare(
        &self,
        client: &Client,
        source: Source,
        filter: Rc<Filter>,
    ) -> Result<Plan, CliError> {
        let Source {
            prefix,
            cluster_id,
            mut lines,
            offsets,
            skipped,
            ..
        } = source;
        let list = Request::new(Method::GET, "/v1/kv")
            .query("prefix", Some(prefix))
            .timeout(self.client.timeout);
        let current = KeyReader::new(client, vec![list], None)
            .with_filter(move |key| filter.selects(key) && !skipped.contains(key));
        let wanted = offsets.into_values().map(|offset| lines.get(offset));
        Plan::compare(&cluster_id, wanted, current, self.policy()).await
    }

    /// Writes a directory in one transaction if it fits, and all else in batches. Prints the result.
    async fn write(&self, client: &Client, plan: &mut Plan) -> Result<Summary, CliError> {
        let mut writer = Writer::new(client, self.client.timeout, plan);
        let mut receipt = None;
        if self.is_directory() && plan.is_atomic() && plan.len() > 0 {
            receipt = writer.write_atomically(plan).await?;
            if receipt.is_none() {
                output::print_stderr(BATCHES_WARNING);
            }
        }
        let written = match receipt {
            Some(_) => Ok(()),
            None => writer.write_in_batches(plan).await,
        };
        let summary = writer.summary;
        drop(writer);
        if let Err(error) = written {
            output::print_stderr(&format!(
                "bitacora: the import may be incomplete (confirmed: {} written, {} deleted). Repeat \
                 it: it skips the keys that are equal",
                summary.written, summary.deleted
            ));
            return Err(error);
        }
        summary.print(self.client.output, "");
        if let Some(receipt) = receipt {
            self.client.print_undo_hint(receipt.index);
        }
        Ok(summary)
    }

    const fn policy(&self) -> Policy {
        Policy {
            untyped_values: if self.no_check {
                UntypedValues::KeepOrDrop
            } else if self.is_directory() {
                UntypedValues::KeepOrRefuse
            } else {
                UntypedValues::Exact
            },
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
            } else if self.is_directory() {
                Preview::First
            } else {
                Preview::None
            },
            output: self.client.output,
        }
    }
}

impl Source {
    fn check_may_prune(&self) -> Result<(), CliError> {
        let reason = if self.is_partial {
            "the export has only some keys of its prefix, so --prune would delete the others"
        } else if self.offsets.is_empty() {
            "there are no keys to import, so --prune would only delete. Check the directory or the \
             export, or use `bitacora del --prefix`"
        } else {
            return Ok(());
        };
        Err(CliError::Other(format!("{reason}. Nothing was changed")))
    }

    /// Adds a line of an export.
    fn add(&mut self, text: &str) -> Result<(), String> {
        let line: KeyLine = serde_json::from_str(text).map_err(|error| error.to_string())?;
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

fn read_export(file: &Path) -> Result<Source, CliError> {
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

fn parse_export(reader: impl BufRead) -> Result<Source, String> {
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

    let mut export = Source {
        prefix: header.prefix,
        cluster_id: header.cluster_id,
        is_partial: header.is_partial,
        lines: Spool::new(),
        offsets: BTreeMap::new(),
        skipped: SkippedKeys::default(),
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
        assert!(error.contains("not the output"), "{error}");
    }
}
