//! The steps around the traffic: a write before and after it, reading the keys and the log of each
//! node, and deleting the keys.

use std::ops::Range;
use std::time::Duration;

use bitacora_api_types::{ErrorCode, Heartbeat, PAGE_MAX, Page, Record};
use bitacora_checker::{Action, Change, Condition, Entry, NodeLog, Outcome, Scan};
use bitacora_cli::error::CliError;
use bitacora_cli::output;
use bitacora_client::tools::key_path;
use bitacora_client::{Client, Error, Method, Request};
use tokio::time::Instant;

use super::nodes::Node;
use super::run::VerifyRun;

/// How long the cluster may take to accept a write, and the nodes to catch up.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How many times the keys of a node are read if other writes interfere.
const SCANS_MAX: usize = 5;

/// Writes a key until it is acknowledged, and returns its index. A run begins and ends with this,
/// because a cluster that accepts no writes cannot be verified.
pub(super) async fn write_barrier(run: &VerifyRun<'_>) -> Result<u64, CliError> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        for node in run.nodes.all() {
            let key = format!("{}served", run.prefix);
            let value = run.unique_value();
            let condition = Condition::None;
            let put = Action::Change(Change::Put {
                key,
                value,
                condition,
            });
            // The clients of the traffic are numbered from 0, so none of them has this number.
            let client_number = run.args.clients;
            if let Outcome::Changed { index, .. } =
                run.send_and_record(client_number, node, put).await?
            {
                // An earlier attempt may have a lower index. The run still begins at this one.
                return Ok(index);
            }
        }
        if Instant::now() >= deadline {
            let reason = format!(
                "no node acknowledged a write within {} s",
                SETTLE_TIMEOUT.as_secs()
            );
            return Err(CliError::Other(reason));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Reads the keys and the log of every node that has caught up in time. Returns remarks about what
/// was not checked.
pub(super) async fn collect_node_state(run: &VerifyRun<'_>) -> Result<Vec<String>, CliError> {
    let target = highest_seen_index(run);
    let ready = wait_until_applied(run, target).await;
    if ready.is_empty() {
        return Err(CliError::Other(
            "no node has applied all acknowledged writes".to_owned(),
        ));
    }

    let mut notes = Vec::new();
    for Node { name, .. } in run.nodes.all() {
        if ready.iter().all(|(node, _)| node.name != *name) {
            notes.push(format!(
                "{name} did not catch up: its keys and its log were not checked"
            ));
        }
    }

    // The logs must reach the index of every scan, so that the replay can check it.
    let mut upto = target;
    for (node, _) in &ready {
        match scan(run, node).await? {
            Some(scan) => {
                upto = upto.max(scan.index);
                run.history.borrow_mut().scans.push(scan);
            }
            None => notes.push(format!(
                "the keys of {} were not checked: other clients wrote at the same time",
                node.name
            )),
        }
    }

    let from = run.history.borrow().head.log_from.unwrap_or(0);
    for (node, _) in ready {
        let node_client = run.client.with_urls([&node.url], run.args.timeout)?;
        let entries = read_log(&node_client, from, upto, &run.prefix).await?;
        run.history.borrow_mut().logs.push(NodeLog {
            node: node.name,
            entries,
        });
    }
    Ok(notes)
}

/// Waits until all nodes have applied `index`, or the time is up. Returns those that have.
async fn wait_until_applied(run: &VerifyRun<'_>, index: u64) -> Vec<(Node, Heartbeat)> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let mut ready = run.nodes.fetch_heartbeats(run.client).await;
        ready.retain(|(_, heartbeat)| heartbeat.applied_index >= Some(index));
        if ready.len() == run.nodes.all().len() || Instant::now() >= deadline {
            return ready;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The highest index in any response.
fn highest_seen_index(run: &VerifyRun<'_>) -> u64 {
    let history = run.history.borrow();
    let index = |outcome: &Outcome| match outcome {
        Outcome::Changed { index, .. } | Outcome::Read { index, .. } => Some(*index),
        _ => None,
    };
    history
        .operations
        .iter()
        .filter_map(|operation| index(&operation.outcome))
        .max()
        .unwrap_or(0)
}

/// The keys of a node, all read at the same index. `None` if other writes interfered each time.
async fn scan(run: &VerifyRun<'_>, node: &Node) -> Result<Option<Scan>, CliError> {
    let node_client = run.client.with_urls([&node.url], run.args.timeout)?;
    for _ in 0..SCANS_MAX {
        let mut scan = Scan {
            node: node.name.clone(),
            index: 0,
            items: Vec::new(),
        };
        let mut page_indexes = Vec::new();
        let mut cursor = None;
        loop {
            let request = Request::new(Method::GET, "/v1/kv")
                .query("prefix", Some(&run.prefix))
                .query("consistency", Some("stale"))
                .query("limit", Some(PAGE_MAX))
                .query("cursor", cursor);
            let page: Page = node_client.send(&request).await?.json()?;
            page_indexes.push(page.index.unwrap_or(0));
            scan.items.extend(page.items.into_iter().map(Into::into));
            cursor = page.next_cursor;
            if cursor.is_none() {
                break;
            }
        }
        page_indexes.dedup();
        if let [index] = page_indexes.as_slice() {
            scan.index = *index;
            return Ok(Some(scan));
        }
    }
    Ok(None)
}

/// The log of a node from one index to another. Begins later if the node has pruned its history.
async fn read_log(
    node_client: &Client,
    mut from: u64,
    upto: u64,
    prefix: &str,
) -> Result<Vec<Entry>, CliError> {
    let mut entries: Vec<Entry> = Vec::new();
    while from <= upto {
        let request = Request::new(Method::GET, "/v1/log")
            .query("from", Some(from))
            .query("limit", Some(PAGE_MAX));
        let response = match node_client.send(&request).await {
            Ok(response) => response,
            // The history was pruned after the run began. Starts again at its oldest record.
            Err(error) => {
                from = first_retained_index(&error)
                    .filter(|first| *first > from)
                    .ok_or(error)?;
                entries.clear();
                continue;
            }
        };
        let invalid = |reason| Error::InvalidResponse {
            url: response.url.clone(),
            reason,
        };
        let next = response
            .header("bitacora-next-index")
            .filter(|next| *next > from);
        // If the next index has not advanced, the node has no further records.
        let Some(next) = next else { break };
        for line in response.lines() {
            let record =
                serde_json::from_slice(line).map_err(|error| invalid(error.to_string()))?;
            let entry = entry(record, prefix);
            fill_gap(&mut entries, from..entry.index);
            from = entry.index.saturating_add(1);
            entries.push(entry);
        }
        fill_gap(&mut entries, from..next);
        from = next;
    }
    Ok(entries)
}

/// Adds entries without a change for `indexes`. Their records are hidden from the token, so they
/// have changed no key of this run.
fn fill_gap(entries: &mut Vec<Entry>, indexes: Range<u64>) {
    let term = entries.last().map_or(0, |last| last.term);
    entries.extend(indexes.map(|index| Entry {
        index,
        term,
        change: None,
    }));
}

/// The first entry that a node still has, if it refused a request for an older one.
fn first_retained_index(error: &Error) -> Option<u64> {
    match error {
        Error::Refused { problem, .. } if problem.code == ErrorCode::Compacted => {
            problem.more.first_index
        }
        _ => None,
    }
}

/// Converts an entry for the verdict. Entries of other clients keep only their index and term.
fn entry(mut record: Record, prefix: &str) -> Entry {
    record
        .changes
        .retain(|change| change.item.key.starts_with(prefix));
    record.into()
}

/// Deletes the keys of the run. An error is only printed: the verdict is valid anyway.
pub(super) async fn delete_run_keys(run: &VerifyRun<'_>) {
    if let Err(failure) = try_remove_keys(run).await {
        output::print_stderr(&format!("not all keys were deleted: {failure}"));
        output::print_stderr(&format!(
            "to see the remaining keys: bitacora list {}",
            run.prefix
        ));
    }
}

async fn try_remove_keys(run: &VerifyRun<'_>) -> Result<(), CliError> {
    let client = run
        .client
        .with_urls(run.nodes.all().iter().map(|node| &node.url), SETTLE_TIMEOUT)?;
    loop {
        let request = Request::new(Method::GET, "/v1/kv")
            .query("prefix", Some(&run.prefix))
            .query("limit", Some(PAGE_MAX))
            .query("keys_only", Some(true));
        let page: Page = client.send(&request).await?.json()?;
        if page.items.is_empty() {
            return Ok(());
        }
        for item in page.items {
            if let Some(path) = key_path(item.key) {
                client.send(&Request::new(Method::DELETE, path)).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::RawQuery;
    use axum::http::StatusCode;
    use axum::response::IntoResponse;
    use axum::routing::get;
    use tokio::net::TcpListener;

    use super::*;

    /// A log with two entries on each page. After the first page, its first five entries are gone.
    async fn serve_trimmed_log(RawQuery(query): RawQuery) -> impl IntoResponse {
        let query = query.unwrap_or_default();
        let from = query.split('&').find_map(|pair| pair.strip_prefix("from="));
        let from: u64 = from.unwrap().parse().unwrap();
        let (status, kind, text) = if (3..=5).contains(&from) {
            let gone = r#"{"code":"compacted","first_index":6}"#;
            (
                StatusCode::GONE,
                "application/problem+json",
                gone.to_owned(),
            )
        } else {
            let line = |index| format!("{{\"index\":{index},\"term\":1,\"kind\":\"leader\"}}\n");
            (
                StatusCode::OK,
                "application/x-ndjson",
                (from..=9).take(2).map(line).collect(),
            )
        };
        let next = [("bitacora-next-index", (from + 2).to_string())];
        (
            status,
            [("content-type", kind), ("bitacora-node", "node1")],
            next,
            text,
        )
    }

    #[tokio::test]
    async fn log_trimmed_during_read_returns_retained_entries() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let client = Client::new([url], SETTLE_TIMEOUT).unwrap();
        let server = axum::serve(
            listener,
            Router::new().route("/v1/log", get(serve_trimmed_log)),
        );
        let entries = tokio::select! {
            _ = async { server.await } => panic!("the server ended"),
            entries = read_log(&client, 1, 8, "run/") => entries.unwrap(),
        };
        let indexes: Vec<u64> = entries.iter().map(|entry| entry.index).collect();
        assert_eq!(indexes, [6, 7, 8, 9]);
    }

    #[test]
    fn foreign_and_rejected_records_keep_only_index_and_term() {
        let read = |rest: &str| {
            entry(
                serde_json::from_str(&format!(r#"{{"index":7,"term":2,{rest}}}"#)).unwrap(),
                "run/",
            )
        };
        let change = Change::Put {
            key: "run/k".into(),
            value: "v".into(),
            condition: Condition::None,
        };
        let put = read(r#""changes":[{"op":"put","key":"run/k","value":"v"}]"#);
        assert_eq!(
            put,
            Entry {
                index: 7,
                term: 2,
                change: Some(change)
            }
        );
        let delete = read(r#""changes":[{"op":"delete","key":"run/k"}]"#);
        assert!(matches!(delete.change, Some(Change::Delete { .. })));
        assert_eq!(
            read(r#""changes":[{"op":"put","key":"their/k","value":"v"}]"#).change,
            None
        );
        assert_eq!(
            read(r#""outcome":"rejected","keys":[{"key":"run/k"}]"#).change,
            None
        );
    }
}
