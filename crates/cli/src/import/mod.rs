//! `bitacora import`: makes keys equal to the files of a directory, or to the keys of an export.
//!
//! Nothing is written unless the whole source is valid and complete. So a failed `export` in a
//! pipeline deletes nothing.

mod directory;
mod export_file;
mod manifests;
mod walk;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use bitacora_client::{Client, Method, Request};
use bitacora_types::Key;
use globset::Glob;

use self::directory::{InvalidSyntax, SkippedKeys};
use super::error::CliError;
use super::exit::Exit;
use super::export::{KeyLine, KeyReader};
use super::options::{ClientArgs, MessageArgs};
use super::output;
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
    /// How many files are skipped, although they are neither hidden nor excluded.
    skipped_files: usize,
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
    let skipped_files = source.skipped_files;
    let mut plan = args.compare(&client, source, filter.clone()).await?;
    plan.summary.skipped_files = skipped_files;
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
    if skipped_files > 0 {
        output::print_stderr(&format!(
            "bitacora: {} could not be compared with the keys. --exclude leaves a key out on purpose",
            output::count(skipped_files, "skipped file")
        ));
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
            None => export_file::read(&self.path),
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
        let mut is_written = false;
        if self.is_directory() && plan.is_atomic() && plan.len() > 0 {
            is_written = writer.write_atomically(plan).await?;
            if !is_written {
                output::print_stderr(BATCHES_WARNING);
            }
        }
        let written = if is_written {
            Ok(())
        } else {
            writer.write_in_batches(plan).await
        };
        let summary = writer.summary;
        let record = writer.only_record();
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
        if let Some(index) = record {
            self.client.print_undo_hint(index);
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
}
