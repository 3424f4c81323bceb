//! `bitacora watch` prints new changes of keys.

use bitacora_api_types::{Item, KeyChange, WatchEvent};
use bitacora_client::tools::{ResumableStream, StreamEvent};
use bitacora_client::{Error, Method, Request};
use bitacora_types::Key;

use super::diff;
use super::error::CliError;
use super::exit::Exit;
use super::kv::{MOMENT, VALUE_CHARS_SHOWN, format_key, format_value};
use super::options::{ClientArgs, PrefixArgs};
use super::output::{self, OutputFormat};

/// `bitacora watch`.
#[derive(Debug, clap::Args)]
pub struct WatchArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Watch only this key
    #[arg(long, conflicts_with = "PrefixArgs")]
    key: Option<Key>,
    /// Start at this index, this long ago (1h), or at this date or time [default: the next index]
    #[arg(long, value_name = MOMENT)]
    from: Option<String>,
    /// Print the current keys first
    #[arg(long, conflicts_with = "from")]
    state: bool,
    /// Also print what has changed: the previous value, the JSON fields or the line
    #[arg(long)]
    prev: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Prints changes as they are applied.
///
/// # Errors
/// Fails if the client cannot be built, if an event cannot be parsed, or with the first error of
/// the stream that is not transient.
pub async fn watch(args: WatchArgs) -> Result<Exit, CliError> {
    let lines = ResumableStream::new(args.client.client()?, args.request(), None);
    args.client
        .follow_stream(lines, |line| args.print_event(line))
        .await
}

impl WatchArgs {
    fn request(&self) -> Request {
        Request::new(Method::GET, "/v1/watch")
            .query("prefix", self.prefix.get())
            .query("key", self.key.as_ref().map(Key::to_string_lossy))
            .query("from", self.from.as_ref())
            .query("state", self.state.then_some(true))
            .query("prev", self.prev.then_some(true))
    }

    /// Prints the keys and changes of an event. Returns `false` if stdout accepts no more output.
    fn print_event(&self, StreamEvent { url, text }: StreamEvent) -> Result<bool, Error> {
        let line: WatchEvent =
            serde_json::from_slice(&text).map_err(|error| Error::InvalidResponse {
                url,
                reason: error.to_string(),
            })?;
        if line.state.as_ref().is_none_or(Vec::is_empty) && line.changes.is_empty() {
            return Ok(true);
        }
        if self.client.output == OutputFormat::Json {
            return Ok(output::print_bytes(&[&*text, b"\n"].concat()));
        }
        let state = line
            .state
            .iter()
            .flatten()
            .map(|item| format_item(item.modify_index.unwrap_or_default(), None, item, "is"));
        let changes = line
            .changes
            .iter()
            .map(|change| format_change(line.index.unwrap_or_default(), line.time_ms, change));
        let width = output::terminal_width();
        Ok(state
            .chain(changes)
            .all(|line| output::print_line(&output::fit(&line, width))))
    }
}

fn format_change(index: u64, time_ms: Option<u64>, change: &KeyChange) -> String {
    if change.prev.is_none() {
        return format_item(index, time_ms, &change.item, change.op.as_str());
    }
    format_row(index, time_ms, &diff::format_change(change))
}

fn format_row(index: u64, time_ms: Option<u64>, text: &str) -> String {
    let time = output::or_dash(time_ms.map(output::format_utc));
    format!("{index:>8}  {time:<20}  {text}")
}

fn format_item(index: u64, time_ms: Option<u64>, item: &Item, op: &str) -> String {
    let key = format_key(item);
    let what = if op == "delete" {
        "deleted".to_owned()
    } else {
        format!("= {}", format_value(item, VALUE_CHARS_SHOWN))
    };
    format_row(index, time_ms, &format!("{key} {what}"))
}
