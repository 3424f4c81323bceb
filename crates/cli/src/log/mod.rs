//! `bitacora log` prints records, and `bitacora undo` reverts one.
//!
//! With `--follow` the command survives the loss of the node that it reads from: it continues at
//! the next index on another node. It shows no record twice and leaves out none.

mod format;

use bitacora_api_types::{History, LogEvent, PAGE_MAX, Receipt, Record, RecordOutcome, UndoPlan};
use bitacora_client::tools::{
    HISTORY_ID_HEADER, ResumableStream, StreamEvent, is_explicit_node_list,
};
use bitacora_client::{Client, Error, Method, Request, RequestKind, Response};
use bitacora_types::{Key, parse_index};

use self::format::{ChangeFormat, format_record};
use super::diff::{format_change, format_diff};
use super::error::CliError;
use super::exit::Exit;
use super::kv::{Consistency, MOMENT, WriteArgs, checked_key_path, parse_prefix};
use super::options::ClientArgs;
use super::output::{self, OutputFormat, Stream};

/// A warning is printed if the node's data may be staler than this.
const STALENESS_WARNING_MS: u64 = 2_000;

/// `bitacora log`.
#[derive(Debug, clap::Args)]
pub struct LogArgs {
    /// Show only this key
    #[arg(conflicts_with = "prefix")]
    key: Option<Key>,
    /// Show only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Hide keys with this prefix. May be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix)]
    exclude: Vec<String>,
    /// Show only records of these kinds, such as write,undo
    #[arg(long, value_delimiter = ',')]
    kind: Vec<String>,
    /// Show only records with these outcomes
    #[arg(long, value_delimiter = ',', value_parser = RecordOutcome::NAMES.to_vec())]
    outcome: Vec<String>,
    /// Show only records of this token, cert:NAME, system:anonymous or system:cluster
    #[arg(long, value_name = "NAME")]
    author: Option<String>,
    /// Show no older records: an index, an age (1h30m), a date in UTC (2026-12-31, yesterday), or a time
    /// (2026-12-31T23:59Z)
    #[arg(long, value_name = MOMENT)]
    since: Option<String>,
    /// Show no newer records. A date includes its whole day
    #[arg(long, value_name = MOMENT, conflicts_with = "follow")]
    until: Option<String>,
    /// Show the records from this point on, instead of the newest ones
    #[arg(long, value_name = MOMENT)]
    from: Option<String>,
    /// Show the newest record first
    #[arg(long, short, conflicts_with = "follow")]
    reverse: bool,
    /// Maximum number of records; with --follow, of the newest ones that exist already
    #[arg(long, short = 'n', default_value = "100")]
    limit: u64,
    /// Show each changed key with the fields or lines that differ
    #[arg(long)]
    diff: bool,
    /// Stream new records as they are committed
    #[arg(long, short)]
    follow: bool,
    /// Consistency level. During an outage, `stale` shows the records that one node has
    #[arg(long, value_enum, default_value = "linearizable")]
    consistency: Consistency,
    #[command(flatten)]
    client: ClientArgs,
}

/// `bitacora undo`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").required(true))]
pub struct UndoArgs {
    /// The index of the write (see `bitacora log`)
    #[arg(group = "target", value_parser = parse_index)]
    index: Option<u64>,
    /// Revert the last write that has changed this key, unless it has changed others too
    #[arg(long, group = "target")]
    key: Option<Key>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    write: WriteArgs,
}

/// Prints the log.
///
/// # Errors
/// Fails if a page of the log cannot be read or parsed. A stream that is followed fails only with
/// an error that is not transient.
pub async fn print_log(args: LogArgs) -> Result<Exit, CliError> {
    let mut client = args.client.client()?;
    // With `--from`, the stream itself begins with the earlier records, so no pages are read.
    if args.follow && (args.from.is_some() || args.client.curl) {
        let request = args
            .request(args.since.as_ref())
            .query("from", args.from.as_ref());
        return args.follow(client, request, Position::default()).await;
    }
    // Finds the other members now, because the only known node may be gone when the stream begins.
    if args.follow && !is_explicit_node_list(client.urls()) {
        client.discover_members().await;
    }

    let mut pages = Pages::new(&args, client.clone());
    let first_page = pages.request(args.limit);
    if let Some(exit) = args.client.print_curl_if_requested(&first_page)? {
        return Ok(exit);
    }
    let printed = pages
        .print()
        .await
        .inspect_err(|error| args.suggest_stale(error))?;
    if printed == Printed::StdoutClosed {
        return Ok(Exit::Ok);
    }
    if printed == Printed::Nothing && args.limit > 0 && !args.follow {
        let hint = if args.key.is_some() {
            "; for several keys, use --prefix"
        } else {
            ""
        };
        output::print_stderr(&format!("no record matches{hint}"));
    }
    if args.limit > 0 {
        pages.report_incomplete();
    }
    if args.follow {
        let from = Position {
            index: Some(pages.applied.map_or(0, |applied| applied + 1)),
            history_id: pages.history_id,
        };
        return args.follow(client, args.request(None), from).await;
    }

    if printed == Printed::Records {
        pages.report_continuation();
    }
    Ok(Exit::Ok)
}

/// A request for records. Unlike a read of keys, it would be stale by default.
pub(crate) fn log_request(consistency: Consistency) -> Request {
    Request::new(Method::GET, "/v1/log").query("consistency", Some(consistency.as_str()))
}

impl LogArgs {
    fn suggest_stale(&self, error: &Error) {
        let is_outage = matches!(error, Error::Refused { .. }) && error.is_transient();
        if is_outage
            && self.consistency == Consistency::Linearizable
            && self.client.output == OutputFormat::Table
        {
            output::print_stderr(
                "bitacora: with --consistency stale you get the records of one node, which may \
                 lack newer ones",
            );
        }
    }

    fn request(&self, since: Option<&String>) -> Request {
        let is_summary = !self.diff && self.client.output == OutputFormat::Table;
        let mut request = log_request(self.consistency).timeout(self.client.timeout);
        for (name, values) in [
            ("exclude", &self.exclude),
            ("kind", &self.kind),
            ("outcome", &self.outcome),
        ] {
            for value in values.iter().filter(|value| !value.is_empty()) {
                request = request.query(name, Some(value));
            }
        }
        request
            .query("key", self.key.as_ref().map(Key::to_string_lossy))
            .query("prefix", self.prefix.as_ref())
            .query("author", self.author.as_ref())
            .query("since", since)
            .query("until", self.until.as_ref())
            .query("summary", is_summary.then_some(true))
    }

    async fn follow(
        &self,
        client: Client,
        request: Request,
        from: Position,
    ) -> Result<Exit, CliError> {
        let print = |StreamEvent { url, text }| match self.format_line(&text, &url)? {
            Some(record) => Ok(output::print_diff(Stream::Stdout, &record)),
            None => Ok(true),
        };
        let lines = ResumableStream::new(client, request.query("follow", Some(true)), from.index)
            .with_history_id(from.history_id);
        self.client.follow_stream(lines, print).await
    }

    /// Formats a line of the log that `url` has sent. Returns `None` for a bookmark.
    fn format_line(&self, line: &[u8], url: &str) -> Result<Option<String>, Error> {
        let event = serde_json::from_slice(line).map_err(|error| Error::InvalidResponse {
            url: url.to_owned(),
            reason: error.to_string(),
        })?;
        let LogEvent::Record(record) = event else {
            return Ok(None);
        };
        Ok(Some(match self.client.output {
            OutputFormat::Json => String::from_utf8_lossy(line).into_owned(),
            OutputFormat::Table => {
                let format = if self.diff {
                    ChangeFormat::Diff
                } else {
                    ChangeFormat::Inline
                };
                format_record(&record, format, output::terminal_width())
            }
        }))
    }
}

/// Where a stream begins, unless its request says so.
#[derive(Default)]
struct Position {
    index: Option<u64>,
    history_id: Option<String>,
}

/// Reads up to `--limit` records.
struct Pages<'a> {
    args: &'a LogArgs,
    client: Client,
    /// Whether the records are read from the newest to the oldest.
    is_reverse: bool,
    /// Where the next page begins. `None` after the last one.
    from: Option<String>,
    /// The index that the node had applied at the first page. `--follow` continues after it.
    applied: Option<u64>,
    /// The history to which the pages belong.
    history_id: Option<String>,
    /// Where the complete history begins, if a page has reached before it.
    complete_from: Option<u64>,
}

/// The result of printing the pages of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Printed {
    Nothing,
    Records,
    /// Stdout has stopped accepting output.
    StdoutClosed,
}

impl<'a> Pages<'a> {
    fn new(args: &'a LogArgs, client: Client) -> Self {
        Self {
            args,
            client,
            // Without `--from`, the newest records are wanted, so reading begins at the end.
            is_reverse: args.reverse || args.from.is_none(),
            from: args.from.clone(),
            applied: None,
            history_id: None,
            complete_from: None,
        }
    }

    /// Whether the records are shown in the order in which they are read.
    const fn is_in_display_order(&self) -> bool {
        self.is_reverse == self.args.reverse
    }

    fn request(&self, limit: u64) -> Request {
        self.args
            .request(self.args.since.as_ref())
            // A script that continues with `--from` must fail if records were removed.
            .query("partial", self.is_reverse.then_some(true))
            .query("reverse", self.is_reverse.then_some(true))
            .query("from", self.from.as_ref())
            .query("history_id", self.history_id.as_ref())
            .query("limit", Some(limit.clamp(1, PAGE_MAX)))
    }

    /// Reads and prints the records. If they are read in the opposite order, they are buffered.
    async fn print(&mut self) -> Result<Printed, Error> {
        let mut printed = Printed::Nothing;
        let mut newest_first = Vec::new();
        let mut left = self.args.limit;
        loop {
            let response = self.next_page(left).await?;
            let lines_max = usize::try_from(left).unwrap_or(usize::MAX);
            for line in response.lines().take(lines_max) {
                left -= 1;
                let Some(record) = self.args.format_line(line, &response.url)? else {
                    continue;
                };
                printed = Printed::Records;
                if !self.is_in_display_order() {
                    newest_first.push(record);
                } else if !output::print_diff(Stream::Stdout, &record) {
                    return Ok(Printed::StdoutClosed);
                }
            }
            if left == 0 || self.from.is_none() {
                if self.args.consistency == Consistency::Stale {
                    warn_if_stale(&response);
                }
                break;
            }
        }

        for record in newest_first.iter().rev() {
            if !output::print_diff(Stream::Stdout, record) {
                return Ok(Printed::StdoutClosed);
            }
        }
        Ok(printed)
    }

    /// Says so if records may be missing.
    fn report_incomplete(&self) {
        if let Some(index) = self.complete_from {
            output::print_stderr(&format!(
                "the history is complete from index {index}. Before it, at most the last ten \
                 changes of each key are left"
            ));
        }
    }

    /// Says how to see the next records, if there may be more.
    fn report_continuation(&self) {
        let Some(next) = &self.from else {
            return;
        };
        let option = if self.is_in_display_order() {
            "--from"
        } else {
            "--until"
        };
        output::print_stderr(&format!(
            "there may be more: repeat this with {option} {next}"
        ));
    }

    /// Reads one page, and moves `from` to the next one.
    async fn next_page(&mut self, limit: u64) -> Result<Response, Error> {
        let response = self.client.send(&self.request(limit)).await?;
        // Stays at this node: another node may have fewer records, which would look like the end.
        if self.args.consistency == Consistency::Stale && self.client.urls().len() > 1 {
            self.client = self
                .client
                .with_urls([&response.url], self.args.client.timeout)?;
        }
        let has_more = response.header("bitacora-has-more") == Some(true);
        self.from = if has_more {
            response.header("bitacora-next-index")
        } else {
            None
        };
        self.applied = self.applied.or_else(|| response.header("bitacora-index"));
        self.history_id = response.header(HISTORY_ID_HEADER);
        self.complete_from = response
            .header("bitacora-complete-from")
            .or(self.complete_from);
        Ok(response)
    }
}

fn warn_if_stale(response: &Response) {
    let url = &response.url;
    let reason = match response.header::<u64>("bitacora-staleness-ms") {
        Some(age_ms) if age_ms <= STALENESS_WARNING_MS => return,
        Some(age_ms) => format!("the data of {url} may be {age_ms} ms old"),
        None => format!("{url} has not caught up yet"),
    };
    output::print_stderr(&format!("bitacora: {reason}: records may be missing"));
}

/// Reverts a write, or shows what that would change.
///
/// # Errors
/// Fails if a request fails, for example because the record is gone or one of its keys has changed
/// since.
pub async fn undo(args: UndoArgs) -> Result<Exit, CliError> {
    let UndoArgs {
        index,
        key,
        dry_run,
        write,
    } = args;
    let index = match key {
        Some(key) => last_write(&key, &write.client).await?,
        // clap requires one of the two.
        None => index.unwrap_or_default(),
    };
    let request = undo_request(index);
    let plan_request = plan_request(index, &write.client);
    let with_urls = |error| add_url_option(error, &write.client);
    if dry_run {
        let printed = print_plan(&plan_request, &write.client).await;
        return printed.map_err(with_urls);
    }

    // The record determines the changes, so the undo makes exactly these, or none.
    let mut plan = UndoPlan::default();
    if write.client.output == OutputFormat::Table && !write.client.curl {
        let planned = write.client.client()?.send(&plan_request).await;
        plan = planned.map_err(|error| with_urls(error.into()))?.json()?;
    }
    let effect = |_: &Receipt| Some(format!("index {index} is undone"));
    write.send(request, None, effect).await.map_err(with_urls)?;
    for change in &plan.changes {
        output::print_line(&format!("  {}", format_change(change)));
    }
    Ok(Exit::Ok)
}

fn undo_request(index: u64) -> Request {
    Request::new(Method::POST, format!("/v1/log/{index}/undo"))
}

fn plan_request(index: u64, args: &ClientArgs) -> Request {
    undo_request(index)
        .query("dry_run", Some(true))
        .timeout(args.timeout)
        .with_kind(RequestKind::Read)
}

/// Prints what an undo would change, as a diff.
async fn print_plan(request: &Request, args: &ClientArgs) -> Result<Exit, CliError> {
    if let Some(exit) = args.print_curl_if_requested(request)? {
        return Ok(exit);
    }
    let response = args.client()?.send(request).await?;
    let plan: UndoPlan = response.json()?;
    match args.output {
        OutputFormat::Json => output::print_line(response.text().trim_end()),
        OutputFormat::Table => output::print_diff(Stream::Stdout, &format_diff(&plan.changes)),
    };
    output::print_stderr("this was a dry run: nothing was changed");
    Ok(Exit::Ok)
}

/// The index of the last write that has changed `key`. Fails if it has changed other keys too.
async fn last_write(key: &Key, args: &ClientArgs) -> Result<u64, CliError> {
    let client = args.client()?;
    let name = key.to_string_lossy();
    let record = match last_change(key, args).await? {
        Some(index) => find_record(&client, key, index).await?,
        None => None,
    };
    let Some(record) = record else {
        return Err(CliError::NotFound(format!(
            "the history has no change of {name:?}. Of a deleted key it keeps only recent changes"
        )));
    };
    let index = record.index;
    let others = record.other_keys.unwrap_or_default();
    if others == 0 {
        return Ok(index);
    }
    let undo = args.command(&format!("undo {index}"));
    let rollback = args
        .command(&format!(
            "rollback --prune --to {}",
            index.saturating_sub(1)
        ))
        .operands(&[key.as_bytes()]);
    Err(CliError::Conflict(format!(
        "the last write of {name:?} has also changed {}, so nothing was undone.\n  \
         To revert all of them: {undo}\n  \
         To put back only this one: {rollback}",
        output::count(others, "other key"),
    )))
}

/// The path of a key's history.
pub(crate) fn history_path(key: &Key) -> Result<String, CliError> {
    Ok(checked_key_path(key)?.replacen("/v1/kv/", "/v1/history/", 1))
}

/// The index of the newest change of `key` that the history has.
pub(crate) async fn last_change(key: &Key, args: &ClientArgs) -> Result<Option<u64>, CliError> {
    let request = Request::new(Method::GET, history_path(key)?)
        .query("limit", Some(1))
        .timeout(args.timeout);
    let history: History = args.client()?.send(&request).await?.json()?;
    Ok(history.changes.first().and_then(|change| change.index))
}

/// The summary of the record `index`, with its change of `key`; `None` if the history lacks it.
pub(crate) async fn find_record(
    client: &Client,
    key: &Key,
    index: u64,
) -> Result<Option<Record>, Error> {
    let request = log_request(Consistency::Linearizable)
        .query("key", Some(key.to_string_lossy()))
        .query("from", Some(index))
        .query("partial", Some(true))
        .query("summary", Some(true))
        .query("limit", Some(1));
    let response = client.send(&request).await?;
    Ok(response
        .json::<Record>()
        .ok()
        .filter(|record| record.index == index))
}

/// Makes the `rollback` command in a refusal use the same nodes.
fn add_url_option(mut error: CliError, client: &ClientArgs) -> CliError {
    const COMMAND: &str = "bitacora rollback";
    // The text before the command may quote any key.
    if let CliError::Request(Error::Refused { problem, .. }) = &mut error
        && let Some(start) = problem.detail.rfind(COMMAND)
    {
        let with_urls = client.command("rollback").to_string();
        problem
            .detail
            .replace_range(start..start + COMMAND.len(), &with_urls);
    }
    error
}

/// Shows the last record up to `index`, so that a wrong index is noticed. Returns the newest index
/// of the cluster.
pub(crate) async fn print_last_record(client: &Client, index: u64) -> Result<u64, Error> {
    let request = log_request(Consistency::Linearizable)
        .query("until", Some(index))
        .query("reverse", Some(true))
        .query("partial", Some(true))
        .query("summary", Some(true))
        .query("limit", Some(1));
    let response = client.send(&request).await?;
    if let Ok(record) = response.json::<Record>() {
        let line = format_record(&record, ChangeFormat::Inline, None);
        output::print_stderr_verbatim(&format!(
            "the last record until then: {}",
            line.trim_start()
        ));
    }
    Ok(response.header("bitacora-index").unwrap_or_default())
}
