//! `bitacora doctor`: shows what is wrong with a cluster, and what to do next.
//!
//! The nodes make the diagnosis (`GET /v1/cluster/doctor`). `status` shows it as a table.

use std::collections::BTreeMap;
use std::time::Duration;

use bitacora_api_types::{Diagnosis, Finding, Severity};
use bitacora_client::tools::{group_by_cause, is_explicit_node_list};
use bitacora_client::{Client, Error, Method, Request, Response};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::error::{CliError, is_denied};
use super::exit::Exit;
use super::options::ClientArgs;
use super::output::{self, OutputFormat};

/// How long the other nodes may still take after one has named a leader.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

/// The footer of the help text.
pub const EXIT_CODES_HELP: &str = "\
Exit codes of this command:
  0   ok
  1   warning: the cluster works, but the next failure may stop it
  2   critical: the cluster does not work, or no node responds";

/// Lowers the default of `--timeout`. A node uses most of it to wait for a leader that hangs.
pub fn short_default_timeout(timeout: clap::Arg) -> clap::Arg {
    timeout.default_value("3s")
}

/// Prints the diagnosis with the next step for each problem.
///
/// # Errors
/// Fails like [`run_diagnosis`].
pub async fn doctor(args: ClientArgs) -> Result<Exit, CliError> {
    run_diagnosis(
        &args,
        |diagnosis, _| format_diagnosis(diagnosis),
        |diagnosis| exit_code(diagnosis.status),
    )
    .await
}

/// Queries all nodes and prints the best-informed diagnosis. The formatter also receives the
/// queried URLs. Reports nodes that did not respond or belong to another cluster.
///
/// # Errors
/// Fails if the URLs or the credentials are invalid, or if a node denies access and none returns a
/// diagnosis. If no node responds, that is reported through the exit code instead.
pub async fn run_diagnosis(
    args: &ClientArgs,
    render: impl Fn(&Diagnosis, &[String]) -> String,
    exit_code: fn(&Diagnosis) -> Exit,
) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/cluster/doctor");
    let request = request.timeout(args.timeout);
    if let Some(exit_code) = args.print_curl_if_requested(&request)? {
        return Ok(exit_code);
    }
    let client = args.client()?;
    let QueryResults {
        mut views,
        unresponsive,
    } = query_all_nodes(&client, &request, args.timeout).await?;
    let Some(NodeView { diagnosis, json }) = take_best_diagnosis(&mut views) else {
        report_no_diagnosis(&unresponsive.join("\n  "), args.output);
        return Ok(exit_code(&Diagnosis::default()));
    };

    // Silent URLs are reported only if the user listed them, because a default URL may have no
    // node. The diagnosis has a finding for each silent member anyway.
    if is_explicit_node_list(client.urls()) {
        for nodes in &unresponsive {
            output::print_stderr(&format!("no diagnosis from {nodes}"));
        }
    }
    let mut has_other_cluster = false;
    for view in &views {
        if view.diagnosis.cluster_id != diagnosis.cluster_id {
            warn_of_other_cluster(&view.diagnosis);
            has_other_cluster = true;
        }
    }

    match args.output {
        OutputFormat::Json => output::print_line(&json),
        OutputFormat::Table => output::print_findings(&render(&diagnosis, client.urls())),
    };
    Ok(match exit_code(&diagnosis) {
        Exit::Ok if has_other_cluster => Exit::Error,
        exit_code => exit_code,
    })
}

fn warn_of_other_cluster(diagnosis: &Diagnosis) {
    let Diagnosis {
        served_by,
        cluster_id,
        status,
        ..
    } = diagnosis;
    let cluster = if cluster_id.is_empty() {
        "none"
    } else {
        cluster_id
    };
    output::print_stderr(&format!(
        "bitacora: warning: {served_by} belongs to another cluster, {cluster}, whose status is \
         {status}. This report does not cover it: query it separately"
    ));
}

/// The diagnosis of one node.
struct NodeView {
    diagnosis: Diagnosis,
    /// The document as the node has sent it.
    json: String,
}

impl NodeView {
    fn parse(response: &Response) -> Result<Self, Error> {
        Ok(Self {
            diagnosis: response.json()?,
            json: response.text().trim_end().to_owned(),
        })
    }
}

/// The result of asking all nodes for their diagnosis.
struct QueryResults {
    views: Vec<NodeView>,
    /// The nodes that sent no diagnosis: one line for each cause, with their URLs.
    unresponsive: Vec<String>,
}

/// The diagnosis of each node, and why the other nodes sent none. Does not wait for a node that
/// hangs once another node has named a leader. It is an error if the token allows no diagnosis.
async fn query_all_nodes(
    client: &Client,
    request: &Request,
    timeout: Duration,
) -> Result<QueryResults, Error> {
    let query = async |url: String| {
        let client = client.with_urls([&url], timeout);
        let response = async { client?.send(request).await };
        (url, response.await)
    };
    let mut pending: FuturesUnordered<_> = client.urls().iter().cloned().map(query).collect();
    let mut unresponsive: BTreeMap<String, String> = client
        .urls()
        .iter()
        .map(|url| (url.clone(), "no response yet".to_owned()))
        .collect();
    let mut views = Vec::new();
    let mut denied = None;
    // Until a node names a leader, this is only an upper bound: each request has its own timeout.
    let mut deadline = Instant::now() + Duration::from_mins(1);
    while let Ok(Some((url, response))) = timeout_at(deadline, pending.next()).await {
        match response.and_then(|response| NodeView::parse(&response)) {
            Ok(view) => {
                unresponsive.remove(&url);
                if view.diagnosis.leader.is_some() {
                    deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
                }
                views.push(view);
            }
            Err(error) => {
                unresponsive.insert(url, error.summary());
                if denied.is_none() && is_denied(&error) {
                    denied = Some(error);
                }
            }
        }
    }

    if let Some(error) = denied
        && views.is_empty()
    {
        return Err(error);
    }
    let unresponsive = group_by_cause(unresponsive)
        .into_iter()
        .map(|(urls, reason)| format!("{urls}: {reason}"))
        .collect();
    Ok(QueryResults {
        views,
        unresponsive,
    })
}

/// The diagnosis of the leader in the newest term. A node that is cut off knows no leader, or one
/// of an older term.
fn take_best_diagnosis(views: &mut Vec<NodeView>) -> Option<NodeView> {
    views.sort_by_key(|view| (view.diagnosis.leader.is_some(), view.diagnosis.term));
    views.pop()
}

fn report_no_diagnosis(unresponsive: &str, format: OutputFormat) {
    let what = "no node returned a diagnosis";
    let next = "if a node above has sent an error, do what it says. Otherwise start the nodes. If \
                they ran on this machine, run `bitacora up` again in the same directory. If other \
                nodes run, name them with --url";
    output::print_stderr(&format!(
        "bitacora: critical: {what}\n  {unresponsive}\n  next: {next}"
    ));
    if format == OutputFormat::Json {
        let what = format!("{what}: {unresponsive}");
        let entry = json!({
            "severity": "critical", "code": "no_diagnosis", "node": null, "message": what,
            "action": next,
        });
        let document = json!({
            "status": "critical", "served_by": null, "cluster_id": null, "leader": null, "term": null,
            "writable": false, "fault_tolerance": null, "findings": [entry], "nodes": [],
        });
        output::print_line(&document.to_string());
    }
}

/// This command gives the exit codes 1 and 2 a meaning of their own, which its help explains.
fn exit_code(status: Severity) -> Exit {
    match status {
        Severity::Ok => Exit::Ok,
        Severity::Warning => Exit::Error,
        _ => Exit::Unknown,
    }
}

/// The first line: the status and the leader.
pub fn format_heading(diagnosis: &Diagnosis) -> String {
    let Diagnosis {
        status,
        served_by,
        leader,
        term,
        ..
    } = diagnosis;
    let leader = leader.as_deref().unwrap_or("no node");
    format!("{status}: {leader} leads in term {term}, according to {served_by}")
}

/// A finding, without the next step.
pub fn format_finding(finding: &Finding) -> String {
    let Finding {
        severity,
        node,
        message,
        ..
    } = finding;
    let node = node
        .as_ref()
        .map(|node| format!("{node}: "))
        .unwrap_or_default();
    format!("  {severity:<8}  {node}{message}")
}

fn format_diagnosis(diagnosis: &Diagnosis) -> String {
    let mut lines = vec![format_heading(diagnosis)];
    for finding in &diagnosis.findings {
        lines.push(format_finding(finding));
        if finding.severity != Severity::Ok {
            lines.push(format!("            next: {}", finding.action));
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnosis_has_next_step_and_exit_code() {
        let json = r#"{"status":"warning","served_by":"n1","leader":"n1","term":4,"findings":[
            {"severity":"warning","node":"n3","message":"it does not answer","action":"start it"},
            {"severity":"ok","node":null,"message":"1 may fail","action":"nothing"}]}"#;
        let diagnosis: Diagnosis = serde_json::from_str(json).unwrap();
        let text = format_diagnosis(&diagnosis);
        assert!(text.starts_with("warning: n1 leads in term 4, according to n1\n  warning "));
        assert!(
            text.contains("next: start it") && !text.contains("next: nothing"),
            "{text}"
        );
        let codes = [
            Severity::Ok,
            Severity::Warning,
            Severity::Critical,
            Severity::default(),
        ]
        .map(|status| exit_code(status).code());
        assert_eq!(codes, [0, 1, 2, 2]);
    }

    #[test]
    fn diagnosis_with_newest_leader_wins() {
        let view = |served_by: &str, leader: Option<&str>, term| {
            let served_by = served_by.to_owned();
            let leader = leader.map(str::to_owned);
            NodeView {
                diagnosis: Diagnosis {
                    served_by,
                    leader,
                    term,
                    ..Diagnosis::default()
                },
                json: String::new(),
            }
        };
        let chosen =
            |mut views| take_best_diagnosis(&mut views).map(|view| view.diagnosis.served_by);
        let cut_off = || view("n1", None, 9);
        let old = || view("n2", Some("n2"), 4);
        let new = || view("n3", Some("n3"), 5);
        assert_eq!(chosen(vec![cut_off(), old(), new()]).as_deref(), Some("n3"));
        assert_eq!(chosen(vec![cut_off(), old()]).as_deref(), Some("n2"));
        assert_eq!(chosen(vec![cut_off()]).as_deref(), Some("n1"));
        assert_eq!(chosen(Vec::new()), None);
    }
}
