//! The commands for keys: `put`, `get`, `write`, `txn` and `list`.

use std::io::IsTerminal;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api_types::{AckState, Effect, Item, PAGE_MAX, Page, Receipt, Token, TokenPrefix};
use bitacora_client::tools::key_path;
use bitacora_client::{Client, Error, Method, Request};
use bitacora_types::{BODY_MAX_BYTES, Key, LeaseId, VALUE_FILE_MAX_BYTES, parse_index};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::json;

use super::curl::{BodySource, curl_command_with_body};
use super::error::{CliError, is_denied};
use super::exit::Exit;
use super::options::{ClientArgs, MessageArgs, PrefixArgs, parse_acks};
use super::output::{self, OutputFormat, escape_and_truncate, or_dash};
use super::token::whoami_request;

/// The help of `--at`.
pub(super) const AT_HELP: &str = "Read an earlier state: after a log index, this long ago (10m), \
                                  or at the beginning of a date in UTC or of a time (2026-12-31T23:59Z)";
/// The value of options like `--at`.
pub(super) const MOMENT: &str = "INDEX|AGE|TIME";
/// A list or a watch shows this many characters of each value.
pub(super) const VALUE_CHARS_SHOWN: usize = 60;
/// The most keys in a transaction on a node with the default options, with a condition for each.
pub(super) const ATOMIC_KEYS_MAX: usize = 2048;

/// The body of a write. It has no default, so a variable that is not set overwrites nothing.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct BodyArgs {
    /// The value, or - to read it from stdin
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl From<BodyArgs> for BodySource {
    fn from(BodyArgs { value, file }: BodyArgs) -> Self {
        match (file, value.unwrap_or_default()) {
            (Some(file), _) => Self::File(file),
            (None, value) if value == "-" => Self::Stdin,
            (None, value) => Self::Inline(value.into()),
        }
    }
}

/// `bitacora put`.
#[derive(Debug, clap::Args)]
#[command(override_usage = "bitacora put [OPTIONS] <KEY> <VALUE|-|--file FILE>")]
pub struct PutArgs {
    /// The key. It may contain slashes
    key: Key,
    #[command(flatten)]
    body: BodyArgs,
    /// Media type of the value, e.g. application/json [default: a JSON, YAML or TOML key keeps its
    /// type; others have none]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Store exactly these bytes and this type, or none. Nothing is kept, checked or converted
    #[arg(long)]
    exact: bool,
    /// Set the key only if its modify index matches (see `bitacora list`)
    #[arg(long, value_name = "INDEX", value_parser = parse_index, conflicts_with = "if_absent")]
    if_match: Option<u64>,
    /// Set the key only if it does not exist
    #[arg(long)]
    if_absent: bool,
    /// Expire the key after this time unless it is set again: 1s to 365 days
    #[arg(long, value_name = "DURATION", conflicts_with = "lease")]
    ttl: Option<String>,
    /// Attach the key to this lease (see `bitacora lease grant`)
    #[arg(long, value_name = "LEASE")]
    lease: Option<LeaseId>,
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let reason = "the empty prefix matches all keys; use --all if you mean that";
    if text.is_empty() {
        Err(reason)
    } else {
        Ok(text.to_owned())
    }
}

/// `bitacora write` and `bitacora txn`.
#[derive(Debug, clap::Args)]
pub struct JsonWriteArgs {
    #[command(flatten)]
    body: BodyArgs,
    #[command(flatten)]
    write: WriteArgs,
}

/// The options of all writes.
#[derive(Debug, clap::Args)]
pub struct WriteArgs {
    /// Number of nodes that must persist the write: quorum (a majority), all, or a number of at
    /// least a majority [default: quorum]
    #[arg(long, value_parser = parse_acks)]
    acks: Option<String>,
    /// Show which nodes have the write on disk, and how long each took
    #[arg(long)]
    receipt: bool,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// `bitacora get`.
#[derive(Debug, clap::Args)]
pub struct GetArgs {
    /// The key
    key: Key,
    #[command(flatten)]
    pub(super) read: ReadArgs,
}

/// `bitacora list`.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Start of the key range (inclusive)
    #[arg(long)]
    start: Option<String>,
    /// End of the key range (exclusive)
    #[arg(long)]
    end: Option<String>,
    /// Maximum number of keys to list [default: all]
    #[arg(long)]
    limit: Option<u64>,
    /// Print the keys without their values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    read: ReadArgs,
}

/// The options of all reads.
#[derive(Debug, clap::Args)]
pub struct ReadArgs {
    /// Consistency level [default: linearizable]
    #[arg(long, value_enum)]
    consistency: Option<Consistency>,
    /// With --consistency stale: maximum staleness, e.g. 500ms. If the node may exceed it, the
    /// read becomes linearizable
    #[arg(long, value_name = "DURATION")]
    max_staleness: Option<String>,
    /// Wait until the node has applied this index. Pass the index of a write to read that write on
    /// any node
    #[arg(long, value_name = "INDEX", value_parser = parse_index)]
    min_index: Option<u64>,
    #[arg(long, value_name = MOMENT, help = AT_HELP)]
    at: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

impl ReadArgs {
    fn add_to(&self, request: Request, at: Option<&String>) -> Request {
        request
            .query("consistency", self.consistency.map(Consistency::as_str))
            .query("max_staleness", self.max_staleness.as_ref())
            .query("min_index", self.min_index)
            .query("at", at)
            .timeout(self.client.timeout)
    }
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Consistency {
    /// Every write that was acknowledged before the request is visible
    Linearizable,
    /// Read from the contacted node. May be stale
    Stale,
}

impl Consistency {
    /// The name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Stale => "stale",
        }
    }
}

/// Sets a key.
///
/// # Errors
/// Fails if the key cannot be in a URL, if the value cannot be read, or if the write fails.
pub async fn put(args: PutArgs) -> Result<Exit, CliError> {
    let request = Request::new(Method::PUT, checked_key_path(&args.key)?)
        .header("If-Match", args.if_match.map(etag))
        .header("If-None-Match", args.if_absent.then_some("*"))
        .header("Content-Type", args.content_type)
        .query("ttl", args.ttl)
        .query("lease", args.lease)
        .query("exact", args.exact.then_some(true));
    args.write
        .send(request, Some(args.body.into()), describe_receipt)
        .await
        .map_err(|error| error.about_key(&args.key))?;
    Ok(Exit::Ok)
}

/// Sends a JSON object that changes several keys in one entry of the log.
///
/// # Errors
/// Fails if the body cannot be read, or if the write fails. A condition that does not hold only
/// changes the exit code.
pub async fn send_json_write(path: &str, args: JsonWriteArgs) -> Result<Exit, CliError> {
    let JsonWriteArgs { body, write } = args;
    let receipt = write
        .send(json_request(path), Some(body.into()), describe_receipt)
        .await?;
    let Some(Receipt { effect, .. }) = receipt else {
        return Ok(Exit::Ok);
    };
    if write.client.output == OutputFormat::Table {
        for result in effect.results.iter().flatten() {
            let text = output::escape(&json!(result).to_string());
            output::print_line(&format!("  {text}"));
        }
    }
    Ok(if effect.succeeded == Some(false) {
        Exit::ConditionFailed
    } else {
        Exit::Ok
    })
}

pub(super) fn json_request(path: &str) -> Request {
    Request::new(Method::POST, path).header("Content-Type", Some("application/json"))
}

impl WriteArgs {
    /// Sends a write and prints its receipt, with its effect in words. `None` with `--curl`.
    pub(super) async fn send(
        &self,
        request: Request,
        body: Option<BodySource>,
        effect: impl FnOnce(&Receipt) -> Option<String>,
    ) -> Result<Option<Receipt>, CliError> {
        let client = &self.client;
        let mut request = self
            .message
            .add_to(request)
            .query("acks", self.acks.as_ref())
            .timeout(client.timeout);
        if client.curl {
            let command = curl_command_with_body(&request, body.as_ref(), &client.client()?)?;
            output::print_line(&command);
            return Ok(None);
        }
        if let Some(body) = body {
            let max_bytes = match request.method {
                Method::PUT => VALUE_FILE_MAX_BYTES,
                _ => BODY_MAX_BYTES,
            };
            request = request.body(body.read(max_bytes)?);
        }

        let detail = if self.receipt {
            ReceiptDetail::Voters
        } else {
            ReceiptDetail::Summary
        };
        let format = |receipt: &Receipt| format_receipt(receipt, effect(receipt), detail);
        client.send_and_print(&request, format).await
    }
}

/// Prints the bytes of a value.
///
/// # Errors
/// Fails if the key cannot be in a URL, or if the read fails. A missing key is an error too, except
/// with `-o json`, where it only changes the exit code.
pub async fn get(GetArgs { key, read }: GetArgs) -> Result<Exit, CliError> {
    let request = match read.client.output {
        OutputFormat::Table => Request::new(Method::GET, checked_key_path(&key)?),
        // The list returns the whole item, also if the value is not text.
        OutputFormat::Json => {
            Request::new(Method::GET, "/v1/kv").query("key", Some(key.to_string_lossy()))
        }
    };
    let request = read.add_to(request, read.at.as_ref());
    if let Some(exit) = read.client.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let response = read.client.client()?.send(&request).await;
    let response = response.map_err(|error| CliError::from(error).about_key(&key))?;
    if read.client.output == OutputFormat::Table {
        output::print_bytes(&response.body);
        // The prompt needs a line of its own.
        if std::io::stdout().is_terminal() && !response.body.ends_with(b"\n") {
            output::print_line("");
        }
        return Ok(Exit::Ok);
    }
    let page: Page = response.json()?;
    let Some(item) = page.items.first() else {
        let reason = format!("there is no such key: {:?}", key.to_string_lossy());
        output::print_line(&json!({"code": "key_not_found", "detail": reason}).to_string());
        output::print_stderr_verbatim(&reason);
        return Ok(Exit::NotFound);
    };
    output::print_line(&json!(item).to_string());
    Ok(Exit::Ok)
}

/// Lists keys, one page after another.
///
/// # Errors
/// Fails if a page cannot be read. Without a prefix, a token that may read only some prefixes gets
/// their keys instead of an error.
pub async fn list(args: ListArgs) -> Result<Exit, CliError> {
    let limit = args.limit.unwrap_or(u64::MAX);
    let first = args.request(args.prefix.get(), limit, args.read.at.as_ref());
    if let Some(exit) = args.read.client.print_curl_if_requested(&first)? {
        return Ok(exit);
    }
    let client = args.read.client.client()?;
    let mut lister = Lister {
        args: &args,
        client,
        left: limit,
        at: args.read.at.clone(),
        heading: Heading::Shown,
    };
    let denied = match lister.print(args.prefix.get()).await {
        Err(error) if is_denied(&error) && args.prefix.get().is_none() && lister.is_at_start() => {
            error
        }
        listed => return Ok(listed.map(|()| Exit::Ok)?),
    };
    let prefixes = readable_prefixes(&lister.client).await?;
    if prefixes.is_empty() {
        return Err(denied.into());
    }
    output::print_stderr("the token may read only some keys, so these may not be all");
    for prefix in &prefixes {
        lister.print(Some(prefix)).await?;
    }
    Ok(Exit::Ok)
}

/// The prefixes that the token may read, in order. None includes another.
async fn readable_prefixes(client: &Client) -> Result<Vec<String>, Error> {
    let token: Token = client.send(&whoami_request()).await?.json()?;
    let mut prefixes = Vec::new();
    for prefix in token.read.into_iter().flatten() {
        if let TokenPrefix::Text(text) = prefix {
            prefixes.push(text);
        }
    }
    prefixes.sort();
    prefixes.dedup_by(|next, kept| next.starts_with(kept.as_str()));
    Ok(prefixes)
}

impl ListArgs {
    const fn format(&self) -> ListFormat {
        match self.read.client.output {
            OutputFormat::Json => ListFormat::Json,
            OutputFormat::Table if self.keys_only => ListFormat::Keys,
            OutputFormat::Table => ListFormat::Table,
        }
    }

    fn request(&self, prefix: Option<&str>, limit: u64, at: Option<&String>) -> Request {
        let request = Request::new(Method::GET, "/v1/kv")
            .query("prefix", prefix)
            .query("start", self.start.as_ref())
            .query("end", self.end.as_ref())
            .query("limit", Some(limit.min(PAGE_MAX)))
            .query("keys_only", self.keys_only.then_some(true));
        self.read.add_to(request, at)
    }
}

/// Prints the pages of one or more lists as a single list.
struct Lister<'a> {
    args: &'a ListArgs,
    client: Client,
    /// How many more keys to print.
    left: u64,
    at: Option<String>,
    /// Only the first page has a heading.
    heading: Heading,
}

/// How a list shows its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListFormat {
    /// One JSON object for each key.
    Json,
    /// One key on each line.
    Keys,
    /// A table of the keys with their values.
    Table,
}

/// Whether a table begins with the names of its columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Heading {
    Shown,
    Omitted,
}

impl Lister<'_> {
    /// Whether no page has been printed yet.
    fn is_at_start(&self) -> bool {
        self.heading == Heading::Shown
    }

    /// Prints the keys with a prefix, until the limit is reached or stdout accepts no more.
    async fn print(&mut self, prefix: Option<&str>) -> Result<(), Error> {
        let args = self.args;
        let mut cursor = None;
        while self.left > 0 {
            let request = args
                .request(prefix, self.left, self.at.as_ref())
                .query("cursor", cursor);
            let page: Page = self.client.send(&request).await?.json()?;
            self.left = self.left.saturating_sub(page.items.len() as u64);
            let text = format_page(&page, args.format(), self.heading, output::terminal_width());
            self.heading = Heading::Omitted;
            if !text.is_empty() && !output::print_line(&text) {
                self.left = 0;
            }
            // The present, or an age, would mean another index for each page.
            self.at = page.index.map(|index| index.to_string());
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }
        Ok(())
    }
}

fn format_page(page: &Page, format: ListFormat, heading: Heading, width: Option<usize>) -> String {
    let items = page.items.iter();
    let lines: Vec<String> = match format {
        ListFormat::Json => items.map(|item| json!(item).to_string()).collect(),
        ListFormat::Keys => items.map(format_key).collect(),
        ListFormat::Table => return format_items_table(&page.items, heading, width),
    };
    lines.join("\n")
}

fn format_items_table(items: &[Item], heading: Heading, width: Option<usize>) -> String {
    let rows: Vec<_> = items.iter().map(|item| item_row(item, width)).collect();
    let table = output::format_table(&["KEY", "INDEX", "VERSION", "VALUE"], &rows);
    let table = output::fit(&table, width);
    match heading {
        Heading::Shown => table,
        Heading::Omitted => table
            .split_once('\n')
            .map_or("", |(_, rows)| rows)
            .to_owned(),
    }
}

fn item_row(item: &Item, width: Option<usize>) -> Vec<String> {
    vec![
        // One long key would push all values out of the terminal.
        output::fit(&format_key(item), width.map(|width| width / 2)),
        or_dash(item.modify_index),
        or_dash(item.version),
        format_value(item, VALUE_CHARS_SHOWN),
    ]
}

/// A key as text. A binary key is shown as in a URL, with which curl can read it.
pub fn format_key(item: &Item) -> String {
    match item.key_base64.as_ref().map(|text| BASE64.decode(text)) {
        Some(Ok(bytes)) => percent_encode(&bytes, NON_ALPHANUMERIC).to_string(),
        _ => output::escape(&item.key),
    }
}

/// Stands for a value that the node cannot read.
pub const DAMAGED: &str = "<damaged on this node>";

/// A value as text. Binary values are shown as their size.
pub fn format_value(item: &Item, max: usize) -> String {
    match (&item.value, &item.value_base64) {
        (Some(text), _) => escape_and_truncate(text, max),
        (None, Some(base64)) => {
            output::describe_binary(item.value_bytes.unwrap_or_else(|| decoded_length(base64)))
        }
        (None, None) if item.damaged == Some(true) => DAMAGED.to_owned(),
        (None, None) if item.erased == Some(true) => "<erased>".to_owned(),
        (None, None) => "-".to_owned(),
    }
}

fn decoded_length(base64: &str) -> usize {
    let digits = base64.trim_end_matches('=').len();
    digits.saturating_mul(3) / 4
}

/// The effect of a write, if its receipt has one.
pub(super) fn describe_receipt(receipt: &Receipt) -> Option<String> {
    let effect = match receipt.effect {
        Effect {
            created: Some(true),
            ..
        } => "new key",
        Effect {
            deleted: Some(false),
            ..
        } => "the key did not exist",
        Effect {
            succeeded: Some(true),
            ..
        } => "all conditions hold",
        Effect {
            succeeded: Some(false),
            ..
        } => "a condition does not hold",
        _ => return None,
    };
    Some(effect.to_owned())
}

/// How much of a receipt is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReceiptDetail {
    /// One line.
    Summary,
    /// That line, and a table with the acknowledgement of each voter.
    Voters,
}

/// A receipt as one line, and perhaps a table of the voters.
fn format_receipt(receipt: &Receipt, effect: Option<String>, detail: ReceiptDetail) -> String {
    let Receipt {
        index,
        term,
        voters,
        ..
    } = receipt;
    let effect = effect
        .map(|effect| format!(", {effect}"))
        .unwrap_or_default();
    // A transaction that only reads is not written to the log, so no node acknowledges it.
    if receipt.acks.is_empty() {
        return format!("read at index {index}, term {term}{effect}");
    }
    let durable = receipt
        .acks
        .iter()
        .filter(|ack| ack.state == AckState::Durable)
        .count();
    let line =
        format!("index {index}, term {term}{effect}, on disk on {durable} of {voters} voters");
    if detail == ReceiptDetail::Summary {
        return line;
    }
    let rows: Vec<Vec<String>> = receipt
        .acks
        .iter()
        .map(|ack| {
            let ms = or_dash(ack.ms.map(|ms| format!("{ms:.2}")));
            vec![
                ack.node.clone(),
                ack.role.to_string(),
                ack.state.to_string(),
                ms,
            ]
        })
        .collect();
    format!(
        "{line}\n{}",
        output::format_table(&["NODE", "ROLE", "STATE", "MS"], &rows)
    )
}

pub(super) fn etag(index: u64) -> String {
    format!("\"{index}\"")
}

pub(super) fn checked_key_path(key: &Key) -> Result<String, CliError> {
    key_path(key.as_bytes()).ok_or_else(|| {
        let reason = "the keys . and .. cannot be in a URL; `bitacora write` can set them";
        CliError::Usage(reason.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use bitacora_api_types::Ack;

    use super::*;

    fn ack(node: &str, role: &str, state: &str, ms: Option<f64>) -> Ack {
        Ack {
            node: node.into(),
            role: bitacora_api_types::NodeRole::from_name(role).unwrap(),
            state: AckState::from_name(state).unwrap(),
            ms,
            sent_ms: None,
        }
    }

    #[test]
    fn a_receipt_shows_who_has_the_write_on_disk() {
        let receipt = Receipt {
            index: 42,
            term: 3,
            acks: vec![
                ack("node1", "leader", "durable", Some(0.214)),
                ack("node2", "follower", "durable", Some(0.48)),
                ack("node3", "follower", "pending", None),
            ],
            quorum: 2,
            voters: 3,
            effect: Effect {
                created: Some(true),
                ..Effect::default()
            },
            ..Receipt::default()
        };
        let expected = "index 42, term 3, new key, on disk on 2 of 3 voters\n\
                        NODE   ROLE      STATE    MS\n\
                        node1  leader    durable  0.21\n\
                        node2  follower  durable  0.48\n\
                        node3  follower  pending  -";
        let format = |detail| format_receipt(&receipt, describe_receipt(&receipt), detail);
        assert_eq!(format(ReceiptDetail::Voters), expected);
        assert_eq!(
            Some(&*format(ReceiptDetail::Summary)),
            expected.lines().next()
        );
    }

    #[test]
    fn deleting_missing_key_is_reported() {
        let receipt = Receipt {
            effect: Effect {
                deleted: Some(false),
                ..Effect::default()
            },
            ..Receipt::default()
        };
        assert_eq!(describe_receipt(&receipt).unwrap(), "the key did not exist");
    }

    #[test]
    fn later_pages_omit_header_and_binary_data_is_escaped() {
        let items = serde_json::json!([
            {"key": "a", "value": "x\u{1b}", "modify_index": 4, "version": 1},
            {"key_base64": "Yv8=", "value_base64": "/w==", "modify_index": 5, "version": 2},
        ]);
        let page = Page {
            items: serde_json::from_value(items).unwrap(),
            ..Page::default()
        };
        let text = format_page(&page, ListFormat::Table, Heading::Omitted, None);
        assert_eq!(
            text,
            "a     4      1        x\\u{1b}\nb%FF  5      2        (1 bytes, not text)"
        );
        assert!(format_page(&page, ListFormat::Table, Heading::Shown, None).starts_with("KEY"));
        assert_eq!(
            format_page(&page, ListFormat::Keys, Heading::Shown, None),
            "a\nb%FF"
        );
        assert_eq!(
            format_page(&page, ListFormat::Json, Heading::Shown, None)
                .lines()
                .count(),
            2
        );
    }
}
