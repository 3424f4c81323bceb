//! The demo scenario: a write; a leader that is partitioned, replaced and reconnected; a leader
//! that is killed and restarted. Each step checks what it reports.

use std::time::Duration;

use bitacora_api_types::{AckState, Heartbeat, NodeRole, Outcome, Receipt};
use bitacora_cli::error::CliError;
use bitacora_cli::fault;
use bitacora_cli::output;
use bitacora_client::{Method, Request, RequestKind};
use bitacora_types::ShellCommand;
use serde_json::json;
use tokio::time::Instant;

use super::cluster::{
    DemoCluster, Heartbeats, expectation_failed, format_duration, print_command, print_heading,
};

const KEY: &str = "/v1/kv/captain";
/// How long the old leader may look for a majority.
const ISOLATED_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than the step takes: the demo clears the fault itself.
const PARTITION_DURATION: &str = "2m";

/// Runs all steps.
pub(super) async fn run(cluster: &mut DemoCluster) -> Result<(), CliError> {
    let leader = start(cluster).await?;
    write_via_follower(cluster, &leader).await?;
    let LeaderChange { old, new } = partition_leader(cluster).await?;
    show_old_leader_refuses(cluster, &old).await?;
    let index = write_to_majority(cluster, &old, &new).await?;
    heal_partition(cluster, &old, index).await?;
    kill_leader(cluster).await?;
    compare_replicas(cluster).await
}

async fn start(cluster: &mut DemoCluster) -> Result<Heartbeat, CliError> {
    let dir = cluster.plan.dir.display();
    let nodes = &cluster.plan.nodes;
    let port = nodes.first().map_or(0, |node| node.listen.port());
    let urls = nodes
        .iter()
        .map(|node| node.url.as_str())
        .collect::<Vec<_>>()
        .join("  ");
    print_heading("Three nodes start");
    let up = ShellCommand::new("bitacora up").option("--data-dir", dir.to_string());
    print_command(&format!("{up} --base-port {port} -- --enable-faults"));
    let (leader, elapsed) = cluster
        .wait_until("a leader of all three", cluster.started, agreed_leader)
        .await?;
    let name = &leader.node;
    let term = leader.term;
    let after = format_duration(elapsed);
    cluster.print_timestamped(&format!(
        "{name} leads in term {term}, {after} after the start: {urls}"
    ));
    cluster.record_timing(
        "from the start until all three nodes follow a leader",
        elapsed,
    );
    Ok(leader)
}

async fn write_via_follower(cluster: &mut DemoCluster, leader: &Heartbeat) -> Result<(), CliError> {
    cluster.start_step("A write and its receipt").await;
    let (follower, other) = followers(cluster, &leader.node)?;
    cluster.print_timestamped(&format!(
        "{follower} is not the leader, but every node accepts every request:"
    ));
    let (receipt, elapsed) = put(cluster, &follower, "Ahab").await?;
    let durable_nodes = durable_nodes(&receipt)?;
    let within = format_duration(elapsed);
    let Receipt { quorum, voters, .. } = receipt;
    cluster.print_timestamped(&format!(
        "acknowledged in {within}: {durable_nodes} have it on disk, and {quorum} of {voters} nodes \
         are a majority"
    ));
    cluster.record_timing("a write through a follower", elapsed);
    cluster.print_timestamped(&format!("{other} returns the value:"));
    read(cluster, &other, "Ahab").await
}

/// The leaders before and after an election.
struct LeaderChange {
    old: Heartbeat,
    new: Heartbeat,
}

async fn partition_leader(cluster: &mut DemoCluster) -> Result<LeaderChange, CliError> {
    cluster.start_step("The leader is cut off").await;
    let old = wait_for_leader(cluster).await?;
    let name = &old.node;
    cluster.print_timestamped(&format!(
        "{name} and the other nodes cannot reach each other; clients still reach all of them"
    ));
    let url = &cluster.node(name)?.url;
    print_command(&format!(
        "bitacora fault disconnect leader --for {PARTITION_DURATION} --url {url}"
    ));
    let cut = fault::inject_request(json!({"kind": "disconnect", "for": PARTITION_DURATION}));
    cluster.send_and_print(name, &cut).await?;

    let (new, elapsed) = wait_for_new_leader(cluster, &old, Instant::now()).await?;
    let name = &new.node;
    let term = new.term;
    cluster.print_timestamped(&format!(
        "the other nodes elected {name}, which leads in term {term}"
    ));
    cluster.print_timestamped(&format!(
        "this took {} from the cut",
        format_duration(elapsed)
    ));
    cluster.record_timing("from the cut until another node leads", elapsed);
    Ok(LeaderChange { old, new })
}

async fn show_old_leader_refuses(
    cluster: &mut DemoCluster,
    old: &Heartbeat,
) -> Result<(), CliError> {
    cluster.start_step("The old leader refuses to serve").await;
    let name = &old.node;
    cluster.print_timestamped(&format!(
        "{name} cannot reach a majority. A write to this node:"
    ));
    let request = Request::new(Method::PUT, KEY)
        .timeout(ISOLATED_REQUEST_TIMEOUT)
        .body("Starbuck");
    let problem = cluster.expect_refusal(name, &request).await?;
    if problem.outcome != Some(Outcome::NotApplied) {
        return Err(expectation_failed(
            "the outcome not_applied",
            &format!("{:?}", problem.outcome),
        ));
    }
    cluster.print_timestamped("refused: `not_applied` promises that this write never happens");

    cluster.print_timestamped("a linearizable read from this node:");
    let request = Request::new(Method::GET, KEY).timeout(ISOLATED_REQUEST_TIMEOUT);
    let problem = cluster.expect_refusal(name, &request).await?;
    cluster.print_timestamped(&format!(
        "refused ({}): its data may be stale",
        problem.code
    ));

    cluster.print_timestamped("a read that accepts stale data:");
    let request = Request::new(Method::GET, KEY).query("consistency", Some("stale"));
    let (response, _) = cluster.send_and_print(name, &request).await?;
    expect_equal(
        "the value as it was before the cut",
        "Ahab",
        &response.text(),
    )?;
    cluster.print_timestamped("served: clients get stale data only if they request it");
    Ok(())
}

async fn write_to_majority(
    cluster: &mut DemoCluster,
    old: &Heartbeat,
    new: &Heartbeat,
) -> Result<u64, CliError> {
    cluster.start_step("The majority continues").await;
    let (receipt, elapsed) = put(cluster, &new.node, "Ishmael").await?;
    let durable_nodes = durable_nodes(&receipt)?;
    let within = format_duration(elapsed);
    let old = &old.node;
    if durable_nodes.contains(old) {
        return Err(expectation_failed(
            "the write on disk on the other two nodes",
            &durable_nodes,
        ));
    }
    cluster.print_timestamped(&format!(
        "written in {within}: {durable_nodes} have it on disk, without {old}"
    ));
    Ok(receipt.index)
}

async fn heal_partition(
    cluster: &mut DemoCluster,
    old: &Heartbeat,
    majority_write_index: u64,
) -> Result<(), CliError> {
    cluster.start_step("The old leader is reconnected").await;
    let name = &old.node;
    print_command(&format!(
        "bitacora fault heal {name} --url {}",
        cluster.node(name)?.url
    ));
    cluster.send_and_print(name, &fault::heal_request()).await?;

    let expected = "three nodes with the same data, one of them the leader";
    let condition =
        |heartbeats: &Heartbeats<'_>| leader_if_converged(heartbeats, majority_write_index);
    let (leader, elapsed) = cluster
        .wait_until(expected, Instant::now(), condition)
        .await?;
    if leader.term <= old.term {
        return Err(expectation_failed("a newer term", &leader.term.to_string()));
    }
    cluster.print_timestamped(&format!(
        "{name} has caught up after {}; {} leads",
        format_duration(elapsed),
        leader.node
    ));
    cluster.record_timing(
        "from the reconnection until all nodes have the same data",
        elapsed,
    );
    read(cluster, name, "Ishmael").await?;
    cluster.print_timestamped(
        "the refused write never happened, and the write of the majority is there",
    );
    Ok(())
}

async fn kill_leader(cluster: &mut DemoCluster) -> Result<(), CliError> {
    cluster.start_step("The leader is killed").await;
    let killed = wait_for_leader(cluster).await?;
    let name = &killed.node;
    let pid = killed.pid;
    print_command(&format!("kill -9 {pid}    # this request does the same:"));
    cluster
        .send_and_print(name, &fault::inject_request(json!({"kind": "crash"})))
        .await?;
    let since = Instant::now();
    let (next, elapsed) = wait_for_new_leader(cluster, &killed, since).await?;
    let new = &next.node;
    let term = next.term;
    let after = format_duration(elapsed);
    cluster.print_timestamped(&format!(
        "{new} leads in term {term}, {after} after the request"
    ));
    cluster.record_timing(
        "from the request until another node leads; the leader died 100 ms after it",
        elapsed,
    );

    let (receipt, elapsed) = put(cluster, new, "Queequeg").await?;
    cluster.print_timestamped(&format!(
        "written in {}: {} have it on disk",
        format_duration(elapsed),
        durable_nodes(&receipt)?
    ));

    let is_back = |heartbeats: &Heartbeats<'_>| {
        let (_, heartbeat) = heartbeats.iter().find(|(other, _)| other == name)?;
        if heartbeat.as_ref()?.pid == pid {
            return None;
        }
        leader_if_converged(heartbeats, receipt.index)
    };
    let expected = format!("{name} in a new process with the same data");
    let (_, elapsed) = cluster.wait_until(&expected, since, is_back).await?;
    cluster.print_timestamped(&format!(
        "{name} is back with every entry, {} after the request",
        format_duration(elapsed)
    ));
    cluster.record_timing(
        "until the killed node is back with every entry; it was restarted after 3 s",
        elapsed,
    );
    Ok(())
}

async fn compare_replicas(cluster: &mut DemoCluster) -> Result<(), CliError> {
    cluster
        .start_step("All three nodes have the same value")
        .await;
    let request = Request::new(Method::GET, KEY).query("consistency", Some("stale"));
    for node in &cluster.plan.nodes {
        let (response, _) = cluster.send_and_print(&node.name, &request).await?;
        expect_equal("the last acknowledged value", "Queequeg", &response.text())?;
    }
    cluster.print_timestamped("done: every acknowledged write is there, and no refused write is");
    output::print_line(&format!(
        "\nMeasured on this machine:\n{}",
        cluster.format_timings()
    ));
    output::print_message(
        "\n`bitacora up -- --enable-faults` starts a cluster that keeps running. Then \
         `bitacora fault disconnect leader` cuts off its leader for 10 s",
    );
    Ok(())
}

async fn put(
    cluster: &DemoCluster,
    name: &str,
    value: &str,
) -> Result<(Receipt, Duration), CliError> {
    let request = Request::new(Method::PUT, KEY)
        .with_kind(RequestKind::Read)
        .body(value.to_owned());
    let (response, elapsed) = cluster.send_and_print(name, &request).await?;
    Ok((response.json()?, elapsed))
}

async fn read(cluster: &DemoCluster, name: &str, expected: &str) -> Result<(), CliError> {
    let (response, _) = cluster
        .send_and_print(name, &Request::new(Method::GET, KEY))
        .await?;
    expect_equal(
        "the last value that was written",
        expected,
        &response.text(),
    )
}

fn expect_equal(what: &str, expected: &str, found: &str) -> Result<(), CliError> {
    if found == expected {
        Ok(())
    } else {
        Err(expectation_failed(&format!("{what}, {expected}"), found))
    }
}

/// The names of two nodes that are not the leader.
fn followers(cluster: &DemoCluster, leader: &str) -> Result<(String, String), CliError> {
    let mut names = cluster
        .plan
        .nodes
        .iter()
        .map(|node| &node.name)
        .filter(|name| *name != leader);
    match (names.next(), names.next()) {
        (Some(one), Some(other)) => Ok((one.clone(), other.clone())),
        _ => Err(CliError::Other("the demo needs three nodes".to_owned())),
    }
}

/// The names of the nodes that have a write on disk. An error if they are no majority.
fn durable_nodes(receipt: &Receipt) -> Result<String, CliError> {
    let durable_nodes = receipt
        .acks
        .iter()
        .filter(|ack| ack.state == AckState::Durable);
    let names: Vec<&str> = durable_nodes.map(|ack| ack.node.as_str()).collect();
    if names.len() < receipt.quorum {
        let expected = format!("{} nodes with the write on disk", receipt.quorum);
        return Err(expectation_failed(&expected, &names.join(", ")));
    }
    Ok(names.join(" and "))
}

/// Waits until all three nodes follow one leader, and returns it.
async fn wait_for_leader(cluster: &mut DemoCluster) -> Result<Heartbeat, CliError> {
    let expected = "three nodes that follow one leader";
    let (leader, _) = cluster
        .wait_until(expected, Instant::now(), agreed_leader)
        .await?;
    Ok(leader)
}

/// Waits until another node leads. Returns it, and the time since `since`.
async fn wait_for_new_leader(
    cluster: &mut DemoCluster,
    old: &Heartbeat,
    since: Instant,
) -> Result<(Heartbeat, Duration), CliError> {
    let condition = |heartbeats: &Heartbeats<'_>| leader_after_term(heartbeats, old.term);
    cluster
        .wait_until("another leader in a newer term", since, condition)
        .await
}

/// The leader, if all nodes follow it.
fn agreed_leader(heartbeats: &Heartbeats<'_>) -> Option<Heartbeat> {
    let leader = leader_after_term(heartbeats, 0)?;
    let follows = |heartbeat: &Heartbeat| heartbeat.leader.as_ref() == Some(&leader.node);
    let all_follow = heartbeats
        .iter()
        .all(|(_, heartbeat)| heartbeat.as_ref().is_some_and(follows));
    all_follow.then_some(leader)
}

/// A node that says that it leads, in a term after `term`.
fn leader_after_term(heartbeats: &Heartbeats<'_>, term: u64) -> Option<Heartbeat> {
    let leads =
        |heartbeat: &&Heartbeat| heartbeat.role == NodeRole::Leader && heartbeat.term > term;
    heartbeats
        .iter()
        .filter_map(|(_, heartbeat)| heartbeat.as_ref())
        .find(leads)
        .cloned()
}

/// The leader, once all nodes have applied the same entries, including `index`.
fn leader_if_converged(heartbeats: &Heartbeats<'_>, index: u64) -> Option<Heartbeat> {
    let received: Option<Vec<&Heartbeat>> = heartbeats
        .iter()
        .map(|(_, heartbeat)| heartbeat.as_ref())
        .collect();
    let received = received?;
    let first = received.first()?;
    let is_like_first = |other: &&Heartbeat| {
        other.applied_index == first.applied_index
            && other.state_hash == first.state_hash
            && other.term == first.term
    };
    let has_applied = first.applied_index.is_some_and(|applied| applied >= index);
    if has_applied && first.state_hash.is_some() && received.iter().all(is_like_first) {
        leader_after_term(heartbeats, 0)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat(name: &str, role: &str, term: u64, applied: u64) -> Heartbeat {
        Heartbeat {
            node: name.into(),
            role: NodeRole::from_name(role).unwrap(),
            term,
            applied_index: Some(applied),
            state_hash: Some(format!("hash at {applied}")),
            ..Heartbeat::default()
        }
    }

    #[test]
    fn leader_of_old_term_is_ignored() {
        let heartbeats = [("a", Some(heartbeat("a", "leader", 3, 9))), ("b", None)];
        assert_eq!(leader_after_term(&heartbeats, 2).unwrap().node, "a");
        assert_eq!(leader_after_term(&heartbeats, 3), None);
    }

    #[test]
    fn convergence_requires_all_three_nodes() {
        let all = |third: Option<Heartbeat>| {
            let leader = Some(heartbeat("a", "leader", 3, 9));
            leader_if_converged(
                &[
                    ("a", leader),
                    ("b", Some(heartbeat("b", "follower", 3, 9))),
                    ("c", third),
                ],
                9,
            )
        };
        assert!(all(Some(heartbeat("c", "follower", 3, 9))).is_some());
        assert_eq!(all(Some(heartbeat("c", "follower", 3, 8))), None);
        assert_eq!(all(Some(heartbeat("c", "candidate", 4, 9))), None);
        assert_eq!(all(None), None);
        let older = [("a", Some(heartbeat("a", "leader", 3, 8)))];
        assert_eq!(leader_if_converged(&older, 9), None);
    }
}
