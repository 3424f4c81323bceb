//! `bitacora rollback`: an export of some keys at an earlier index, and its import.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bitacora_api_types::Page;
use bitacora_client::{Client, Method, Request};
use bitacora_types::{Key, ShellCommand};
use globset::Glob;

use super::confirm::confirm;
use super::error::CliError;
use super::exit::Exit;
use super::export::{END_LINE, Header, KeyLine, KeyReader, to_line};
use super::kv::{MOMENT, parse_prefix};
use super::log::print_last_record;
use super::options::{ClientArgs, MessageArgs};
use super::output;
use super::progress::Progress;
use super::reconcile::{
    BATCHES_WARNING, ExtraKeys, Filter, LeasedKeys, Plan, Policy, Preview, Summary, UntypedValues,
    Writer, parse_glob,
};
use super::spool::{self, Spool};

/// `bitacora rollback`.
#[derive(Debug, clap::Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    range: RangeArgs,
    /// The state to return to: after a log index, this long ago (10m), or at the beginning of a
    /// date in UTC or of a time (2026-12-31T23:59Z)
    #[arg(long, value_name = MOMENT)]
    to: String,
    /// Only keys that match one of these patterns. * also matches slashes, and a pattern that ends
    /// with a slash matches all keys below it
    #[arg(long, value_name = "GLOB", value_parser = parse_glob)]
    include: Vec<Glob>,
    /// No keys that match one of these patterns
    #[arg(long, value_name = "GLOB", value_parser = parse_glob)]
    exclude: Vec<Glob>,
    /// Also delete the keys that were created since
    #[arg(long)]
    prune: bool,
    /// Do not ask. Required without a terminal
    #[arg(long, short)]
    yes: bool,
    /// Show all that would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct RangeArgs {
    /// The keys
    #[arg(value_name = "KEY")]
    keys: Vec<Key>,
    /// All keys with this prefix
    #[arg(long, value_parser = parse_prefix)]
    prefix: Option<String>,
    /// All keys of the cluster
    #[arg(long)]
    all: bool,
}

/// The selected keys as they were at one index.
struct OldKeys {
    header: Header,
    /// They follow all erasures up to this entry.
    read_at: u64,
    lines: Spool<KeyLine>,
}

/// Puts keys back as they were.
///
/// # Errors
/// Fails if it cannot ask for confirmation or the user declines, if the keys cannot be read or
/// written, or if a temporary file cannot be used. Returns [`CliError::Conflict`] if a key changes
/// between the diff and a single transaction.
pub async fn rollback(args: RollbackArgs) -> Result<Exit, CliError> {
    args.check()?;
    let client = args.message.add_to_client(args.client.client()?);
    let filter = Rc::new(Filter::new(&args.include, &args.exclude)?);
    let mut old = args.read_old_keys(&client, &filter).await?;
    let index = old.header.index;
    let repeat = args.command(index);
    output::print_stderr(&format!("to repeat this: {repeat}"));
    // The record may be gone, or hidden from this client, and the rollback does not depend on it.
    let _ = print_last_record(&client, index).await;

    let current = filtered_reader(&client, args.lists(), &filter, None);
    let policy = args.policy();
    let mut plan = Plan::compare(
        &old.header.cluster_id,
        old.lines.elements(),
        current,
        policy,
    )
    .await?;
    plan.read_at = old.read_at;
    filter.warn_of_unused_excludes();

    let summary = plan.summary;
    let matched_keys = plan.len() + summary.unchanged + summary.skipped + summary.kept;
    if matched_keys == 0 {
        output::print_stderr(&format!(
            "no key matches, now or at index {index}{}",
            args.hint()
        ));
        return Ok(Exit::NotFound);
    }
    if !plan.is_atomic() {
        output::print_stderr(BATCHES_WARNING);
    }
    if args.dry_run || plan.len() == 0 {
        let label = if args.dry_run {
            "dry run: "
        } else if summary.skipped > 0 {
            "nothing was changed: "
        } else {
            "nothing to change: "
        };
        summary.print(args.client.output, label);
        summary.print_lease_advice(&args.client);
        return Ok(summary.exit());
    }

    let Summary {
        written, deleted, ..
    } = summary;
    args.confirm(&format!(
        "Return to index {index}: write {written} and delete {deleted} keys?"
    ))?;
    args.apply(&client, &mut plan, &mut old).await
}

fn filtered_reader<'a>(
    client: &'a Client,
    lists: impl Iterator<Item = Request>,
    filter: &Rc<Filter>,
    at: Option<String>,
) -> KeyReader<'a> {
    let filter = filter.clone();
    KeyReader::new(client, lists.collect(), at).with_filter(move |key| filter.selects(key))
}

impl RollbackArgs {
    /// The likely reason why no key matches.
    const fn hint(&self) -> &'static str {
        if !self.include.is_empty() {
            "; a pattern must match the whole key"
        } else if !self.range.keys.is_empty() {
            "; for several keys, use --prefix"
        } else {
            ""
        }
    }

    fn check(&self) -> Result<(), CliError> {
        self.client.refuse_curl("a rollback")?;
        if !self.yes && !self.dry_run && !io::stdin().is_terminal() {
            let reason = "there is no terminal to ask on: look at --dry-run, then pass --yes";
            return Err(CliError::Usage(reason.to_owned()));
        }
        Ok(())
    }

    fn confirm(&self, question: &str) -> Result<(), CliError> {
        if self.yes { Ok(()) } else { confirm(question) }
    }

    const fn policy(&self) -> Policy {
        Policy {
            untyped_values: UntypedValues::Exact,
            extra_keys: if self.prune {
                ExtraKeys::Delete
            } else {
                ExtraKeys::List
            },
            leased_keys: LeasedKeys::Skip,
            preview: if self.dry_run {
                Preview::All
            } else {
                Preview::First
            },
            output: self.client.output,
        }
    }

    fn lists(&self) -> impl Iterator<Item = Request> {
        let lists = self.range.requests().into_iter();
        lists.map(|list| list.timeout(self.client.timeout))
    }

    /// The index of a linearizable read. `None` if there is no key to read.
    async fn current_index(&self, client: &Client) -> Result<Option<u64>, CliError> {
        let Some(list) = self.lists().next() else {
            return Ok(None);
        };
        let probe = list.query("keys_only", Some(true)).query("limit", Some(1));
        let page: Page = client.send(&probe).await?.json()?;
        Ok(page.index)
    }

    async fn read_old_keys(
        &self,
        client: &Client,
        filter: &Rc<Filter>,
    ) -> Result<OldKeys, CliError> {
        // A read at an index needs no leader, so a node that is behind would return erased values.
        let min_index = self.current_index(client).await?;
        let lists = self.lists().map(|list| list.query("min_index", min_index));
        let mut reader = filtered_reader(client, lists, filter, Some(self.to.clone()));
        let mut progress = Progress::keys("reading", None);
        let mut lines = Spool::new();
        while let Some(line) = reader.next().await? {
            lines.push(&line)?;
            progress.advance(1);
        }
        let is_partial =
            !self.range.keys.is_empty() || !self.include.is_empty() || !self.exclude.is_empty();
        let header = Header {
            is_partial,
            ..reader.header(self.range.common_prefix())
        };
        Ok(OldKeys {
            header,
            read_at: min_index.unwrap_or_default(),
            lines,
        })
    }

    /// Writes the plan, in one transaction if possible and otherwise in batches, and prints the
    /// summary.
    async fn apply(
        &self,
        client: &Client,
        plan: &mut Plan,
        old: &mut OldKeys,
    ) -> Result<Exit, CliError> {
        let mut writer = Writer::new(client, self.client.timeout, plan);
        let is_written = plan.is_atomic() && self.try_atomically(&mut writer, plan).await?;
        if !is_written {
            // The first batches can push the old values out of the history.
            let copy = old.save().map_err(spool::failed)?;
            self.apply_in_batches(&mut writer, plan, &copy).await?;
        }

        let summary = writer.summary;
        let record = writer.only_record();
        drop(writer);
        summary.print(
            self.client.output,
            &format!("rollback to index {}: ", old.header.index),
        );
        if let Some(index) = record {
            self.client.print_undo_hint(index);
        }
        summary.print_lease_advice(&self.client);
        Ok(summary.exit())
    }

    /// Writes the plan in one transaction. Returns `false` if that exceeds a limit of the node, and
    /// the user agrees to batches.
    async fn try_atomically(
        &self,
        writer: &mut Writer<'_>,
        plan: &mut Plan,
    ) -> Result<bool, CliError> {
        let is_written = writer.write_atomically(plan).await?;
        if !is_written {
            self.confirm("Write it in batches?")?;
        }
        Ok(is_written)
    }

    /// Writes the plan in batches. The `copy` of the old values is removed only if all succeed.
    async fn apply_in_batches(
        &self,
        writer: &mut Writer<'_>,
        plan: &mut Plan,
        copy: &Path,
    ) -> Result<(), CliError> {
        let import = self
            .client
            .command("import")
            .path(copy.as_os_str().as_encoded_bytes());
        output::print_stderr(&format!(
            "the old values are in a private file until all are written. If this stops and the \
             history no longer has them, run: {import}"
        ));
        let written = writer.write_in_batches(plan).await;
        if written.is_ok() && matches!(writer.summary.exit(), Exit::Ok | Exit::Skipped) {
            remove_copy(copy);
        } else {
            output::print_stderr(&format!(
                "bitacora: the rollback may be incomplete (confirmed: {}). Repeat it: it skips the \
                 keys that are equal. Then delete {}",
                writer.summary.describe(),
                copy.display()
            ));
        }
        written
    }

    /// This command, with an index instead of a time.
    fn command(&self, index: u64) -> ShellCommand {
        let rollback = self.client.command(&format!("rollback --to {index}"));
        let mut command = self.message.add_to_command(rollback);
        if let Some(prefix) = &self.range.prefix {
            command = command.option("--prefix", prefix);
        }
        if self.range.all {
            command = command.words("--all");
        }
        for glob in &self.include {
            command = command.option("--include", glob.glob());
        }
        for glob in &self.exclude {
            command = command.option("--exclude", glob.glob());
        }
        if self.prune {
            command = command.words("--prune");
        }
        let keys: Vec<_> = self.range.keys.iter().map(Key::as_bytes).collect();
        command.operands(&keys)
    }
}

impl RangeArgs {
    /// The lists that have these keys, in order.
    fn requests(&self) -> Vec<Request> {
        let list = Request::new(Method::GET, "/v1/kv");
        if self.keys.is_empty() {
            return vec![list.query("prefix", self.prefix.as_ref())];
        }
        let keys: BTreeSet<_> = self.keys.iter().collect();
        keys.into_iter()
            .map(|key| list.clone().query_bytes("key", key.as_bytes()))
            .collect()
    }

    /// The longest prefix that all keys of this range have.
    fn common_prefix(&self) -> String {
        let keys = self
            .keys
            .iter()
            .map(|key| key.to_string_lossy().into_owned());
        let common = |one: String, other: String| {
            one.chars()
                .zip(other.chars())
                .take_while(|(one, other)| one == other)
                .map(|(one, _)| one)
                .collect()
        };
        keys.reduce(common)
            .or_else(|| self.prefix.clone())
            .unwrap_or_default()
    }
}

impl OldKeys {
    /// Writes an export that only this user can read. It survives the process.
    fn save(&mut self) -> io::Result<PathBuf> {
        let file = tempfile::Builder::new()
            .prefix("bitacora-rollback-")
            .suffix(".ndjson")
            .tempfile()?;
        let mut out = BufWriter::new(file);
        out.write_all(to_line(&self.header).as_bytes())?;
        for line in self.lines.elements() {
            out.write_all(to_line(&line.map_err(io::Error::other)?).as_bytes())?;
        }
        writeln!(out, "{END_LINE}")?;
        let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.as_file().sync_all()?;
        Ok(file.into_temp_path().keep()?)
    }
}

fn remove_copy(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        output::print_stderr(&format!(
            "bitacora: cannot delete {}: {error}",
            path.display()
        ));
    }
}
