//! `bitacora status` and `bitacora probe`: the state of the cluster, and a health check.
//!
//! The nodes make the diagnosis that `status` shows ([`super::doctor`]).

use bitacora_api_types::{
    CatchUp, CatchUpPhase, DiagnosedMember, Diagnosis, MemberRole, NodeRole, Severity,
};
use bitacora_client::tools::is_explicit_node_list;
use bitacora_client::{Method, Request};
use bitacora_types::ShellCommand;

use super::doctor;
use super::error::CliError;
use super::exit::Exit;
use super::options::ClientArgs;
use super::output::{self, OutputFormat, or_dash};

/// `bitacora probe`.
#[derive(Debug, clap::Args)]
pub struct ProbeArgs {
    /// The check to run. live: the process responds. ready: it also knows a leader with a quorum
    /// and has caught up
    #[arg(value_enum, default_value = "ready")]
    what: Probe,
    #[command(flatten)]
    client: ClientArgs,
}

/// The kind of health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Probe {
    Live,
    Ready,
}

/// Checks the health of the first node that responds. The exit code is the result.
///
/// # Errors
/// Fails if no node responds, or if the node reports that the check has failed.
pub async fn probe(args: ProbeArgs) -> Result<Exit, CliError> {
    let path = match args.what {
        Probe::Live => "/livez",
        Probe::Ready => "/readyz",
    };
    let request = Request::new(Method::GET, path);
    if let Some(exit) = args.client.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let response = args
        .client
        .single_node_client()?
        .send_to_any(&request)
        .await?;
    let text = response.text();
    match args.client.output {
        OutputFormat::Table => output::print_message(text.trim_end()),
        OutputFormat::Json => {
            output::print_line(&serde_json::json!({"answer": text.trim_end()}).to_string())
        }
    };
    Ok(Exit::Ok)
}

/// Shows all nodes and the findings. The exit code is 0 if the cluster accepts writes, else 1.
///
/// # Errors
/// Fails like [`doctor::run_diagnosis`].
pub async fn status(args: ClientArgs) -> Result<Exit, CliError> {
    let exit = |diagnosis: &Diagnosis| {
        if diagnosis.writable {
            Exit::Ok
        } else {
            Exit::Error
        }
    };
    doctor::run_diagnosis(&args, format_status, exit).await
}

/// The table of the nodes, and the findings. `urls` are those of the queried nodes.
fn format_status(diagnosis: &Diagnosis, urls: &[String]) -> String {
    let mut lines = vec![
        table(diagnosis),
        String::new(),
        doctor::format_heading(diagnosis),
    ];
    lines.extend(diagnosis.findings.iter().map(doctor::format_finding));
    if diagnosis.status != Severity::Ok {
        let is_explicit = urls.len() == 1 || is_explicit_node_list(urls);
        let short = |url: &String| url.strip_prefix("http://").unwrap_or(url).to_owned();
        let urls = urls.iter().map(short).collect::<Vec<_>>().join(",");
        let mut doctor = ShellCommand::new("bitacora doctor");
        if is_explicit {
            doctor = doctor.option("--url", urls);
        }
        lines.push(format!("`{doctor}` says what to do next"));
    }
    lines.join("\n")
}

fn table(diagnosis: &Diagnosis) -> String {
    let head = [
        "NODE", "URL", "ROLE", "TERM", "COMMIT", "APPLIED", "LAG", "LAST ACK", "HISTORY", "UPTIME",
        "PID",
    ];
    let rows: Vec<Vec<String>> = diagnosis
        .nodes
        .iter()
        .map(|node| row(node, diagnosis))
        .collect();
    output::format_table(&head, &rows)
}

fn row(node: &DiagnosedMember, diagnosis: &Diagnosis) -> Vec<String> {
    let report = if node.reachable {
        node.report.as_ref()
    } else {
        None
    };
    // For a node that does not respond, the column ROLE shows the code of its finding.
    let finding = diagnosis
        .findings
        .iter()
        .find(|finding| finding.node.as_ref() == Some(&node.name));
    let missing = finding.map_or("missing", |finding| &finding.code);
    let role = match report.map(|report| report.role) {
        None => missing,
        // A leader that has lost its majority keeps its role, but leads nobody.
        Some(NodeRole::Leader) if diagnosis.leader.as_ref() != Some(&node.name) => "no majority",
        // The findings count voters by the membership, which the node may not have received yet.
        Some(_) if node.role == MemberRole::Learner => "learner",
        Some(NodeRole::Learner) if node.role == MemberRole::Voter => "follower",
        Some(role) => role.as_str(),
    };
    vec![
        node.name.clone(),
        node.url.clone(),
        role.to_owned(),
        or_dash(report.map(|report| report.term)),
        or_dash(report.and_then(|report| report.commit_index)),
        or_dash(report.and_then(|report| report.applied_index)),
        format_lag(node.lag_entries, node.catch_up),
        or_dash(node.last_ack_ms.map(|ms| format!("{ms:.0} ms ago"))),
        or_dash(
            report
                .and_then(|report| report.history_age_ms)
                .map(format_age),
        ),
        or_dash(report.and_then(|report| report.uptime_ms).map(format_age)),
        or_dash(report.and_then(|report| report.pid)),
    ]
}

/// The entries that a member lacks, and its progress if it is catching up.
pub(crate) fn format_lag(entries: Option<u64>, catch_up: Option<CatchUp>) -> String {
    let entries = or_dash(entries);
    let Some(CatchUp {
        phase,
        percent,
        remaining_ms,
    }) = catch_up
    else {
        return entries;
    };
    let phase = if phase == CatchUpPhase::Snapshot {
        "snapshot"
    } else {
        "log"
    };
    let left = remaining_ms.map(|ms| format!(", {} left", format_age(ms.max(1000))));
    format!("{entries} ({phase} {percent}%{})", left.unwrap_or_default())
}

/// A duration in its largest unit.
fn format_age(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0 => format!("{ms}ms"),
        1..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_lists_nodes_and_findings() {
        let json = serde_json::json!({
            "status": "warning", "served_by": "a", "leader": "a", "term": 3, "writable": true,
            "findings": [
                {"severity": "warning", "code": "no_fault_tolerance", "message": "no node may fail"},
                {"severity": "warning", "code": "unreachable", "node": "b", "message": "it is gone"},
            ],
            "nodes": [
                {"name": "a", "url": "http://a:5000", "reachable": true, "lag_entries": 0,
                 "last_ack_ms": 0.0, "report": {"role": "leader", "term": 3, "commit_index": 9,
                 "applied_index": 9, "history_age_ms": 600_000, "uptime_ms": 61_000, "pid": 7}},
                {"name": "b", "url": "http://b:5000", "reachable": false, "lag_entries": 4},
            ],
        });
        let expected = "\
NODE  URL            ROLE         TERM  COMMIT  APPLIED  LAG  LAST ACK  HISTORY  UPTIME  PID
a     http://a:5000  leader       3     9       9        0    0 ms ago  10m      61s     7
b     http://b:5000  unreachable  -     -       -        4    -         -        -       -

warning: a leads in term 3, according to a
  warning   no node may fail
  warning   b: it is gone
`bitacora doctor --url a:5000,b:5000` says what to do next";
        let urls = ["http://a:5000", "http://b:5000"].map(str::to_owned);
        assert_eq!(
            format_status(&serde_json::from_value(json).unwrap(), &urls),
            expected
        );
    }

    #[test]
    fn a_node_is_shown_as_leader_only_if_it_leads_a_majority() {
        let json = serde_json::json!({
            "status": "critical", "served_by": "a", "leader": null, "term": 3,
            "nodes": [{"name": "a", "url": "u", "reachable": true, "report": {"role": "leader"}}],
        });
        let text = format_status(&serde_json::from_value(json).unwrap(), &[]);
        assert!(text.contains("\na     u    no majority  "), "{text}");
        assert!(
            text.contains("critical: no node leads in term 3, according to a"),
            "{text}"
        );
    }

    #[test]
    fn uptime_uses_one_unit() {
        assert_eq!(
            [format_age(7), format_age(61_000), format_age(600_000)],
            ["7ms", "61s", "10m"]
        );
        assert_eq!(
            [format_age(7_200_000), format_age(200_000_000)],
            ["2h", "2d"]
        );
    }
}
