//! `bitacora log`: prints the committed entries of the log; with `--follow` also new ones.
//!
//! With `--follow` the command survives the loss of the node that it reads from: it continues at
//! the next index on another node. It shows no entry twice and leaves out none. If the next entry
//! has been trimmed, it prints an error and exits.

use bitacora_api::{LogEntry, PAGE_MAX};
use bitacora_client::tools::StreamEvent;
use bitacora_client::{Error, Method, Request};

use super::error::CliError;
use super::exit::Exit;
use super::kv::{format_key, format_value};
use super::options::ClientArgs;
use super::output::{self, OutputFormat, escape_and_truncate, or_dash};

/// A warning is printed if the node's data may be staler than this.
const STALENESS_WARNING_MS: u64 = 2_000;

/// `bitacora log`.
#[derive(Debug, clap::Args)]
pub struct LogArgs {
    /// First index to show [default: the newest entries]
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Maximum number of entries to show; with --follow, of those that exist already
    #[arg(long, default_value = "100")]
    limit: u64,
    /// Stream new entries as they are committed
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Prints the log.
pub async fn print_log(args: LogArgs) -> Result<Exit, CliError> {
    if args.follow {
        let request = Request::new(Method::GET, "/v1/log").query("follow", Some(true));
        let request = request.query("last", args.from.is_none().then_some(args.limit));
        let mut next = args.from;
        let print_entry =
            |line: StreamEvent| print_entry(&mut next, &line.text, args.client.output, &line.url);
        return args.client.follow_stream(request, args.from, print_entry).await;
    }
    if let Some(exit) = args.client.print_curl_if_requested(&tail_request(args.from, args.limit))? {
        return Ok(exit);
    }
    print_pages(&args).await
}

/// The request for one page, with at most `limit` entries.
pub(super) fn page_request(from: Option<u64>, limit: u64) -> Request {
    Request::new(Method::GET, "/v1/log")
        .query("from", from)
        .query("limit", Some(limit.min(PAGE_MAX)))
        .header("Accept", Some("application/x-ndjson"))
}

/// Like [`page_request`]. Without `from`, the page is the first of the newest `limit` entries.
fn tail_request(from: Option<u64>, limit: u64) -> Request {
    page_request(from, limit).query("last", from.is_none().then_some(limit))
}

async fn print_pages(args: &LogArgs) -> Result<Exit, CliError> {
    let mut client = args.client.client()?;
    let mut next = args.from;
    let mut left = args.limit;
    while left > 0 {
        let response = client.send(&tail_request(next, left)).await?;
        // Stays at this node: another node may have fewer entries, which would look like the end.
        if client.urls().len() > 1 {
            client = client.with_urls([&response.url], args.client.timeout)?;
        }
        let before = left;
        for line in response.lines() {
            left = left.saturating_sub(1);
            if !print_entry(&mut next, line, args.client.output, &response.url)? {
                return Ok(Exit::Ok);
            }
        }
        // A page may be short because its entries are large. Only an empty page is the end.
        if left == before || (left == 0 && args.from.is_none()) {
            let url = &response.url;
            match response.staleness_ms {
                Some(old) if old <= STALENESS_WARNING_MS => {}
                Some(old) => {
                    output::print_stderr(&format!(
                        "bitacora: the data of {url} may be {old} ms old: entries may be missing"
                    ));
                }
                None => output::print_stderr(&format!(
                    "bitacora: {url} has not caught up yet: entries may be missing"
                )),
            }
            return Ok(Exit::Ok);
        }
    }
    if let Some(next) = next {
        let urls = args.client.url_option();
        output::print_stderr(&format!("there may be more: bitacora log --from {next}{urls}"));
    }
    Ok(Exit::Ok)
}

/// Prints one entry. `next`: the index that must come next, if known. Returns `false` if stdout
/// accepts no more output.
fn print_entry(
    next: &mut Option<u64>,
    line: &[u8],
    format: OutputFormat,
    url: &str,
) -> Result<bool, Error> {
    let bad = |reason| Error::InvalidResponse { url: url.to_owned(), reason };
    let entry: LogEntry = serde_json::from_slice(line).map_err(|error| bad(error.to_string()))?;
    advance_cursor(next, entry.index).map_err(bad)?;
    Ok(match format {
        OutputFormat::Json => output::print_bytes(&[line, b"\n"].concat()),
        OutputFormat::Table => output::print_line(&format_entry(&entry)),
    })
}

/// Advances past an entry. An out-of-order index violates a log guarantee, so it is an error.
fn advance_cursor(next: &mut Option<u64>, index: u64) -> Result<(), String> {
    if let Some(next) = next.filter(|next| *next != index) {
        return Err(format!("expected index {next}, found index {index}"));
    }
    *next = Some(index.saturating_add(1));
    Ok(())
}

/// One entry as a line of text.
fn format_entry(entry: &LogEntry) -> String {
    let [voters, learners] =
        [&entry.voters, &entry.learners].map(|it| it.as_deref().unwrap_or_default());
    let what = match entry.kind.as_str() {
        "put" => {
            let value =
                format_value(entry.item.value.as_deref(), entry.item.value_base64.as_deref(), 60);
            format!("{} = {value}", format_key(&entry.item, 60))
        }
        "delete" => format_key(&entry.item, 60),
        "write" => {
            let pairs = entry.pairs.iter().map(|pair| {
                let key = format_key(pair, 40);
                let value = format_value(pair.value.as_deref(), pair.value_base64.as_deref(), 40);
                format!("{key} = {value}")
            });
            pairs.collect::<Vec<_>>().join(", ")
        }
        "txn" => {
            let txn = serde_json::json!(entry.txn);
            let parts = txn.as_object().into_iter().flatten().map(|(name, list)| {
                let list: Vec<_> =
                    list.as_array().into_iter().flatten().map(ToString::to_string).collect();
                format!("{name} {}", escape_and_truncate(&list.join(", "), 80))
            });
            parts.collect::<Vec<_>>().join(" ")
        }
        "cancel" => or_dash(entry.idempotency_key.as_deref()),
        "upgrade" => format!("to format {}", or_dash(entry.format)),
        "token" => {
            let token = entry.name.as_ref().or(entry.id.as_ref());
            format!("{} {}", or_dash(entry.action.as_ref()), or_dash(token))
        }
        "membership" if learners.is_empty() => format!("voters {}", names(voters)),
        "membership" => {
            format!("voters {}; learners {}", names(voters), names(learners))
        }
        _ => String::new(),
    };
    let principal = entry.token.as_ref().map(|token| format!("  (token {token})"));
    let line = format!(
        "{:>8}  term {:<3} {}  {:<8} {:<10} {what}{}",
        entry.index,
        entry.term,
        or_dash(entry.time_ms.map(output::format_utc)),
        entry.node.as_deref().unwrap_or("-"),
        entry.kind,
        principal.unwrap_or_default(),
    );
    line.trim_end().to_owned()
}

fn names(names: &[String]) -> String {
    names.iter().map(|name| escape_and_truncate(name, 60)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_has_no_gap_and_no_duplicate() {
        let mut next = None;
        advance_cursor(&mut next, 7).unwrap();
        assert_eq!(next, Some(8));
        assert!(advance_cursor(&mut next, 7).unwrap_err().contains("expected index 8"));
        assert!(advance_cursor(&mut next, 9).is_err());
        advance_cursor(&mut next, 8).unwrap();
    }

    #[test]
    fn each_kind_of_entry_has_its_line() {
        let line = |json: serde_json::Value| format_entry(&serde_json::from_value(json).unwrap());
        let base = r"      42  term 3   1970-01-01 00:00:01Z  node1    ";
        let put = serde_json::json!({"index": 42, "term": 3, "time_ms": 1000, "node": "node1",
            "kind": "put", "key": "colour", "value": "blue\n"});
        assert_eq!(line(put), format!("{base}put        colour = blue\\n"));
        let write = serde_json::json!({"index": 42, "term": 3, "time_ms": 1000, "node": "node1",
            "kind": "write", "pairs": [{"key": "a", "value": "1"}, {"key": "b", "value": "2"}]});
        assert_eq!(line(write), format!("{base}write      a = 1, b = 2"));
        let leader = serde_json::json!({"index": 42, "term": 3, "time_ms": 1000, "node": "node1",
            "kind": "leader"});
        assert_eq!(line(leader), format!("{base}leader"));
        let token = |what: serde_json::Value| {
            let mut json = serde_json::json!({"index": 42, "term": 3, "time_ms": 1000,
                "node": "node1", "kind": "token", "token": "admin"});
            json.as_object_mut().unwrap().extend(what.as_object().unwrap().clone());
            line(json)
        };
        let created =
            serde_json::json!({"action": "create", "name": "ci", "id": "00000000000000ab"});
        assert_eq!(token(created), format!("{base}token      create ci  (token admin)"));
        let ended = serde_json::json!({"action": "expire", "id": "00000000000000ab"});
        let expected = "expire 00000000000000ab  (token admin)";
        assert_eq!(token(ended), format!("{base}token      {expected}"));
        let members = |learners: &[&str]| {
            line(serde_json::json!({"index": 42, "term": 3, "kind": "membership",
                "voters": ["a", "b"], "learners": learners}))
        };
        assert!(members(&[]).ends_with("  membership voters a, b"), "{}", members(&[]));
        assert!(members(&["c"]).ends_with("  membership voters a, b; learners c"));
    }
}
