//! `bitacora cluster ok-to-stop` and `ok-to-scale`: checks whose exit code guards a deployment step.

use std::time::Duration;

use bitacora_api::{Cluster, ClusterMember, ClusterView, MemberRole, NodeHealth};
use bitacora_client::{Method, Request};
use bitacora_types::{NodeName, whole_ms};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use crate::error::{CliError, is_denied};
use crate::exit::Exit;
use crate::options::ClientArgs;
use crate::output::{self, OutputFormat};

/// The least time to wait for the reports of the members. The leader polls them once a second, or
/// every two seconds if one hangs.
const REPORTS_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// The pause between two requests for the leader's view.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why the step is safe, or why not.
type Verdict = Result<String, String>;

/// Checks that a majority of the voters works without the node `name`, or without any one node.
pub(super) async fn ok_to_stop(
    name: Option<NodeName>,
    args: &ClientArgs,
) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/cluster").timeout(args.timeout);
    if let Some(exit) = args.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let client = args.client()?;
    let name = name.as_ref().map(NodeName::as_str);
    let started = Instant::now();
    let verdict = loop {
        let elapsed = started.elapsed();
        let mut cluster: Cluster = client.send(&request).await?.json()?;
        if let Err(reason) = check_stop(&cluster, name) {
            break Err(reason);
        }
        // The leader counts a node for an election timeout after it has stopped, which a script
        // may have done a moment ago. So each voter must respond once more, and report its health.
        forget_voters_silent_for(&mut cluster, elapsed);
        let verdict = check_stop(&cluster, name);
        if verdict.is_ok() || elapsed >= args.timeout.max(REPORTS_TIMEOUT_MIN) {
            break verdict;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    Ok(report(verdict, args.output))
}

/// Marks a member as unreachable unless, within `duration`, the leader has sent it a message that
/// it has acknowledged, and a poll to which it has responded.
fn forget_voters_silent_for(cluster: &mut Cluster, duration: Duration) {
    let is_recent = |age_ms: Option<u64>| age_ms.is_some_and(|ms| ms < whole_ms(duration));
    for member in &mut cluster.members {
        // A leader of 0.2.0 shows no problems at all.
        let has_reported = member.problems.is_none() || is_recent(member.problems_age_ms);
        if !is_recent(member.last_ack_ms) || !has_reported {
            member.reachable = Some(false);
            member.healthy = Some(false);
        }
    }
}

/// Checks that `names` includes every voter.
///
/// Asks all nodes, because one without a leader may not know the newest members.
pub(super) async fn ok_to_scale(names: &[NodeName], args: &ClientArgs) -> Result<Exit, CliError> {
    let request = Request::new(Method::GET, "/v1/cluster");
    if let Some(exit) = args.print_curl_if_requested(&request)? {
        return Ok(exit);
    }
    let client = args.client()?;
    let query = async |url: &String| {
        client
            .with_urls([url], args.timeout)?
            .send(&request)
            .await?
            .json::<Cluster>()
    };
    let responses = join_all(client.urls().iter().map(query)).await;

    let mut views = Vec::new();
    for (url, response) in client.urls().iter().zip(responses) {
        match response {
            Ok(view) => views.push(view),
            // A node runs there, but this client has the wrong credentials.
            Err(error) if is_denied(&error) || error.is_untrusted_certificate() => {
                return Err(error.into());
            }
            Err(error) => output::print_stderr(&format!("{url}: {}", error.summary())),
        }
    }

    // Prefer the view of a leader, then that of the newest term, then that with the most members.
    let best = views.iter().max_by_key(|cluster| {
        let is_from_leader = cluster.view == ClusterView::Leader;
        (is_from_leader, cluster.term, cluster.members.len())
    });
    Ok(report(check_scale(best, names), args.output))
}

fn voters(cluster: &Cluster) -> impl Iterator<Item = &ClusterMember> {
    cluster
        .members
        .iter()
        .filter(|member| member.role == MemberRole::Voter)
}

fn quorum(cluster: &Cluster) -> usize {
    voters(cluster).count() / 2 + 1
}

/// Checks that a majority of the voters still works without the node `name`, or without any one
/// node if there is no name.
fn check_stop(cluster: &Cluster, name: Option<&str>) -> Verdict {
    if cluster.view != ClusterView::Leader {
        return Err("no leader with a majority has responded".to_owned());
    }
    if let Some(name) = name
        && !cluster.members.iter().any(|member| member.name == name)
    {
        return Err(format!("{name} is not a member"));
    }

    let working = voters(cluster).filter(|voter| is_working(cluster, voter));
    let left = match name {
        Some(name) => working.filter(|voter| voter.name != name).count(),
        // In the worst case, the node that stops is one that works.
        None => working.count().saturating_sub(1),
    };
    let all = voters(cluster).count();
    let node = name.unwrap_or("one node");
    let quorum = quorum(cluster);
    let work = if has_stopped_for_space(cluster) {
        "respond (writes have stopped already)"
    } else {
        "work"
    };
    let reason =
        format!("without {node}, {left} of {all} voters {work}, and a majority is {quorum}");
    if left >= quorum {
        Ok(reason)
    } else {
        Err(reason)
    }
}

/// Whether writes have stopped, and would not continue even if all voters responded.
fn has_stopped_for_space(cluster: &Cluster) -> bool {
    let with_space = voters(cluster)
        .filter_map(|voter| voter.problems.as_ref())
        .filter(|problems| problems.has_space_for_writes())
        .count();
    cluster.writable != Some(true) && with_space < quorum(cluster)
}

/// Whether `voter` counts towards the majority that must remain.
fn is_working(cluster: &Cluster, voter: &ClusterMember) -> bool {
    if voter.catch_up.is_some() {
        return false;
    }
    if !has_stopped_for_space(cluster) {
        return voter.healthy == Some(true);
    }
    // If full disks have stopped the writes already, only the majority is left to protect.
    let can_lead = voter.problems.as_ref().is_none_or(NodeHealth::can_lead);
    voter.reachable == Some(true) && can_lead
}

fn check_scale(cluster: Option<&Cluster>, names: &[NodeName]) -> Verdict {
    let Some(cluster) = cluster else {
        return Ok("no member has responded, so nothing was checked".to_owned());
    };
    let is_left_out = |voter: &&str| !names.iter().any(|name| name.as_str() == *voter);
    let left_out: Vec<_> = voters(cluster)
        .map(|voter| voter.name.as_str())
        .filter(is_left_out)
        .collect();
    if left_out.is_empty() {
        return Ok("all voters remain".to_owned());
    }
    Err(format!(
        "these voters would be missing: {}. First remove each with `bitacora cluster remove NAME`",
        left_out.join(", ")
    ))
}

/// Prints the verdict, and returns its exit code.
fn report(verdict: Verdict, format: OutputFormat) -> Exit {
    let is_ok = verdict.is_ok();
    let (Ok(reason) | Err(reason)) = verdict;
    let line = match format {
        OutputFormat::Json => json!({"ok": is_ok, "reason": reason}).to_string(),
        OutputFormat::Table if is_ok => format!("ok: {reason}"),
        OutputFormat::Table => format!("not ok: {reason}"),
    };
    output::print_line(&line);
    if is_ok { Exit::Ok } else { Exit::Error }
}

#[cfg(test)]
mod tests {
    use bitacora_api::HealthProblem;

    use super::*;

    /// Of each voter, whether it is reachable and whether it is healthy.
    fn cluster(writable: bool, voters: &[(bool, bool)]) -> Cluster {
        let member = |(number, (reachable, healthy)): (usize, &(bool, bool))| ClusterMember {
            name: format!("n{number}"),
            role: "voter".into(),
            reachable: Some(*reachable),
            healthy: Some(*healthy),
            ..ClusterMember::default()
        };
        let members = voters.iter().enumerate().map(member).collect();
        Cluster {
            view: "leader".into(),
            writable: Some(writable),
            members,
            ..Cluster::default()
        }
    }

    #[test]
    fn a_node_may_stop_if_a_majority_remains_also_while_the_store_is_full() {
        let up = (true, true);
        let full = (true, false);
        let down = (false, false);
        let may_stop = |cluster: Cluster| {
            [None, Some("n0"), Some("n2"), Some("n9")]
                .map(|name| check_stop(&cluster, name).is_ok())
        };
        assert_eq!(may_stop(cluster(true, &[up; 3])), [true, true, true, false]);
        assert_eq!(
            may_stop(cluster(false, &[full; 3])),
            [true, true, true, false]
        );
        assert_eq!(
            may_stop(cluster(true, &[up, up, down])),
            [false, false, true, false]
        );
        assert_eq!(
            may_stop(cluster(true, &[up, up, full])),
            [false, false, true, false]
        );
        assert_eq!(
            may_stop(cluster(true, &[up, up, up, down, down])),
            [false; 4]
        );
        assert_eq!(
            may_stop(Cluster {
                view: "own".into(),
                ..cluster(true, &[up; 3])
            }),
            [false; 4]
        );
    }

    #[test]
    fn a_voter_that_cannot_lead_does_not_count_while_the_store_is_full() {
        let mut cluster = cluster(false, &[(true, false); 3]);
        let blocked = NodeHealth::from_iter([HealthProblem::ApplyNeedsRepair]);
        cluster.members[2].problems = Some(blocked);
        assert!(check_stop(&cluster, Some("n0")).is_err());
        assert!(check_stop(&cluster, Some("n2")).is_ok());
    }

    #[test]
    fn a_full_voter_does_not_count_while_writes_only_wait_for_the_next_leader() {
        let mut cluster = cluster(false, &[(true, true); 5]);
        for member in &mut cluster.members {
            member.problems = Some(NodeHealth::default());
        }
        for (at, problem) in [(0, HealthProblem::Stopping), (1, HealthProblem::DiskFull)] {
            cluster.members[at].healthy = Some(false);
            cluster.members[at].problems = Some(NodeHealth::from_iter([problem]));
        }
        assert!(check_stop(&cluster, Some("n2")).is_err());
        assert!(check_stop(&cluster, Some("n1")).is_ok());
    }

    /// A node acknowledges heartbeats while it drains, and may exit before the next poll.
    #[test]
    fn a_voter_counts_only_with_a_report_from_after_the_start_of_the_check() {
        let mut cluster = cluster(true, &[(true, true); 3]);
        for member in &mut cluster.members {
            member.last_ack_ms = Some(400);
            member.problems = Some(NodeHealth::default());
            member.problems_age_ms = Some(0);
        }
        cluster.members[2].problems_age_ms = Some(1_300);
        forget_voters_silent_for(&mut cluster, Duration::from_millis(1_200));
        assert!(check_stop(&cluster, Some("n1")).is_err());
        assert!(check_stop(&cluster, Some("n2")).is_ok());
    }

    #[test]
    fn scaling_down_names_the_voters_to_remove() {
        let names = ["n0", "n1", "n2"].map(|name| name.parse().unwrap());
        let refusal = check_scale(Some(&cluster(true, &[(true, true); 5])), &names).unwrap_err();
        assert!(refusal.contains("missing: n3, n4."), "{refusal}");
        assert!(check_scale(Some(&cluster(true, &[(true, true)])), &names).is_ok());
    }
}
