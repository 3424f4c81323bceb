//! The demo scenario: a write; a leader that is partitioned, replaced and reconnected; a leader
//! that is killed and restarted. Each step checks what it reports.

use std::time::Duration;

use bitacora_cli::failure::Failure;
use bitacora_cli::fault;
use bitacora_cli::output;
use bitacora_client::answers::{Heartbeat, Outcome, Receipt};
use bitacora_client::{Asked, Method, Request};
use serde_json::json;
use tokio::time::Instant;

use super::stage::{DemoCluster, Heartbeats, heading, ms, not_as_told, show};

const KEY: &str = "/v1/kv/captain";
/// How long the old leader may look for a majority.
const SOON: Duration = Duration::from_millis(500);
/// Longer than the step takes: the demo clears the fault itself.
const CUT_FOR: &str = "2m";

/// Runs all steps.
pub(super) async fn play(stage: &mut DemoCluster) -> Result<(), Failure> {
    let first = start(stage).await?;
    write(stage, &first).await?;
    let (old, new) = cut_off(stage).await?;
    refuse(stage, &old).await?;
    let index = write_on(stage, &old, &new).await?;
    heal(stage, &old, index).await?;
    kill(stage).await?;
    compare(stage).await
}

async fn start(stage: &mut DemoCluster) -> Result<Heartbeat, Failure> {
    let (dir, nodes) = (stage.plan.dir.display(), &stage.plan.nodes);
    let port = nodes.first().map_or(0, |node| node.listen.port());
    let urls = nodes.iter().map(|node| node.url.as_str()).collect::<Vec<_>>().join("  ");
    heading("Three nodes start");
    show(&format!("bitacora up --data-dir {dir} --base-port {port} -- --enable-faults"));
    let (lead, took) = stage.wait("a leader of all three", stage.began, leader_of_all).await?;
    let (name, term, after) = (&lead.node, lead.term, ms(took));
    stage.say(&format!("{name} leads in term {term}, {after} after the start: {urls}"));
    stage.measured("from the start until all three nodes follow a leader", took);
    Ok(lead)
}

async fn write(stage: &mut DemoCluster, lead: &Heartbeat) -> Result<(), Failure> {
    stage.scene("A write and its receipt").await;
    let (asked, other) = others(stage, &lead.node)?;
    stage.say(&format!("{asked} is not the leader, but every node accepts every request:"));
    let (receipt, took) = put(stage, &asked, "Ahab").await?;
    let (durable, within) = (durable(&receipt)?, ms(took));
    let Receipt { quorum, voters, .. } = receipt;
    stage.say(&format!(
        "acknowledged in {within}: {durable} have it on disk, and {quorum} of {voters} nodes are a \
         majority"
    ));
    stage.measured("a write through a follower", took);
    stage.say(&format!("{other} returns the value:"));
    read(stage, &other, "Ahab").await
}

/// Returns the old leader and the new one.
async fn cut_off(stage: &mut DemoCluster) -> Result<(Heartbeat, Heartbeat), Failure> {
    stage.scene("The leader is cut off").await;
    let old = leads_now(stage).await?;
    let name = &old.node;
    stage.say(&format!(
        "{name} and the other nodes cannot reach each other; clients still reach all of them"
    ));
    let url = &stage.node(name)?.url;
    show(&format!("bitacora fault disconnect leader --for {CUT_FOR} --url {url}"));
    let cut = fault::begin(json!({"kind": "disconnect", "for": CUT_FOR}));
    stage.ask(name, &cut).await?;
    let (new, took) = next_leader(stage, &old, Instant::now()).await?;
    let (name, term) = (&new.node, new.term);
    stage.say(&format!("the other nodes elected {name}, which leads in term {term}"));
    stage.say(&format!("this took {} from the cut", ms(took)));
    stage.measured("from the cut until another node leads", took);
    Ok((old, new))
}

async fn refuse(stage: &mut DemoCluster, old: &Heartbeat) -> Result<(), Failure> {
    stage.scene("The old leader refuses to serve").await;
    let name = &old.node;
    stage.say(&format!("{name} cannot reach a majority. A write to this node:"));
    let request = Request::new(Method::PUT, KEY).timeout(SOON).body("Starbuck");
    let problem = stage.ask_in_vain(name, &request).await?;
    if problem.outcome != Some(Outcome::NotApplied) {
        return Err(not_as_told("the outcome not_applied", &format!("{:?}", problem.outcome)));
    }
    stage.say("refused: `not_applied` promises that this write never happens");
    stage.say("a linearizable read from this node:");
    let request = Request::new(Method::GET, KEY).timeout(SOON);
    let problem = stage.ask_in_vain(name, &request).await?;
    stage.say(&format!("refused ({}): its data may be stale", problem.code));
    stage.say("a read that accepts stale data:");
    let request = Request::new(Method::GET, KEY).query("consistency", Some("stale"));
    let (answer, _) = stage.ask(name, &request).await?;
    equal("the value as it was before the cut", "Ahab", &answer.text())?;
    stage.say("served: clients get stale data only if they request it");
    Ok(())
}

async fn write_on(
    stage: &mut DemoCluster,
    old: &Heartbeat,
    new: &Heartbeat,
) -> Result<u64, Failure> {
    stage.scene("The majority continues").await;
    let (receipt, took) = put(stage, &new.node, "Ishmael").await?;
    let (durable, within, old) = (durable(&receipt)?, ms(took), &old.node);
    if durable.contains(old) {
        return Err(not_as_told("the write on disk on the other two nodes", &durable));
    }
    stage.say(&format!("written in {within}: {durable} have it on disk, without {old}"));
    Ok(receipt.index)
}

async fn heal(stage: &mut DemoCluster, old: &Heartbeat, index: u64) -> Result<(), Failure> {
    stage.scene("The old leader is reconnected").await;
    let name = &old.node;
    show(&format!("bitacora fault heal {name} --url {}", stage.node(name)?.url));
    stage.ask(name, &fault::heal()).await?;
    let expected = "three nodes with the same data, one of them the leader";
    let seen = |beats: &Heartbeats<'_>| same_state(beats, index);
    let (lead, took) = stage.wait(expected, Instant::now(), seen).await?;
    if lead.term <= old.term {
        return Err(not_as_told("a newer term", &lead.term.to_string()));
    }
    stage.say(&format!("{name} has caught up after {}; {} leads", ms(took), lead.node));
    stage.measured("from the reconnection until all nodes have the same data", took);
    read(stage, name, "Ishmael").await?;
    stage.say("the refused write never happened, and the write of the majority is there");
    Ok(())
}

async fn kill(stage: &mut DemoCluster) -> Result<(), Failure> {
    stage.scene("The leader is killed").await;
    let killed = leads_now(stage).await?;
    let (name, pid) = (&killed.node, killed.pid);
    show(&format!("kill -9 {}    # this request does the same:", output::or_dash(pid)));
    stage.ask(name, &fault::begin(json!({"kind": "crash"}))).await?;
    let since = Instant::now();
    let (next, took) = next_leader(stage, &killed, since).await?;
    let (new, term, after) = (&next.node, next.term, ms(took));
    stage.say(&format!("{new} leads in term {term}, {after} after the request"));
    stage.measured(
        "from the request until another node leads; the leader died 100 ms after it",
        took,
    );
    let (receipt, took) = put(stage, new, "Queequeg").await?;
    stage.say(&format!("written in {}: {} have it on disk", ms(took), durable(&receipt)?));
    let back = |beats: &Heartbeats<'_>| {
        let (_, beat) = beats.iter().find(|(other, _)| other == name)?;
        let is_new = beat.as_ref()?.pid != pid;
        same_state(beats, receipt.index).filter(|_| is_new)
    };
    let expected = format!("{name} in a new process with the same data");
    let (_, took) = stage.wait(&expected, since, back).await?;
    stage.say(&format!("{name} is back with every entry, {} after the request", ms(took)));
    stage.measured(
        "until the killed node is back with every entry; it was restarted after 3 s",
        took,
    );
    Ok(())
}

async fn compare(stage: &mut DemoCluster) -> Result<(), Failure> {
    stage.scene("All three nodes have the same value").await;
    let request = Request::new(Method::GET, KEY).query("consistency", Some("stale"));
    for node in &stage.plan.nodes {
        let (answer, _) = stage.ask(&node.name, &request).await?;
        equal("the last acknowledged value", "Queequeg", &answer.text())?;
    }
    stage.say("done: every acknowledged write is there, and no refused write is");
    output::line(&format!("\nMeasured on this machine:\n{}", stage.times()));
    output::say(
        "\n`bitacora up -- --enable-faults` starts a cluster that keeps running. Then \
         `bitacora fault disconnect leader` cuts off its leader for 10 s",
    );
    Ok(())
}

async fn put(stage: &DemoCluster, name: &str, value: &str) -> Result<(Receipt, Duration), Failure> {
    let request = Request::new(Method::PUT, KEY).asks(Asked::Read).body(value.to_owned());
    let (answer, took) = stage.ask(name, &request).await?;
    Ok((answer.json()?, took))
}

async fn read(stage: &DemoCluster, name: &str, expected: &str) -> Result<(), Failure> {
    let (answer, _) = stage.ask(name, &Request::new(Method::GET, KEY)).await?;
    equal("the last value that was written", expected, &answer.text())
}

fn equal(what: &str, expected: &str, found: &str) -> Result<(), Failure> {
    if found == expected { Ok(()) } else { Err(not_as_told(&format!("{what}, {expected}"), found)) }
}

/// The names of two nodes that are not the leader.
fn others(stage: &DemoCluster, lead: &str) -> Result<(String, String), Failure> {
    let mut names = stage.plan.nodes.iter().map(|node| &node.name).filter(|name| *name != lead);
    match (names.next(), names.next()) {
        (Some(one), Some(other)) => Ok((one.clone(), other.clone())),
        _ => Err(Failure::Failed("the demo needs three nodes".to_owned())),
    }
}

/// The names of the nodes that have a write on disk. An error if they are no majority.
fn durable(receipt: &Receipt) -> Result<String, Failure> {
    let durable = receipt.acks.iter().filter(|ack| ack.state == "durable");
    let names: Vec<&str> = durable.map(|ack| ack.node.as_str()).collect();
    if (names.len() as u64) < receipt.quorum {
        let expected = format!("{} nodes with the write on disk", receipt.quorum);
        return Err(not_as_told(&expected, &names.join(", ")));
    }
    Ok(names.join(" and "))
}

/// Waits until all three nodes follow one leader, and returns it.
async fn leads_now(stage: &mut DemoCluster) -> Result<Heartbeat, Failure> {
    let expected = "three nodes that follow one leader";
    Ok(stage.wait(expected, Instant::now(), leader_of_all).await?.0)
}

/// Waits until another node leads. Returns it, and the time since `since`.
async fn next_leader(
    stage: &mut DemoCluster,
    old: &Heartbeat,
    since: Instant,
) -> Result<(Heartbeat, Duration), Failure> {
    let seen = |beats: &Heartbeats<'_>| leader(beats, old.term);
    stage.wait("another leader in a newer term", since, seen).await
}

fn leader_of_all(beats: &Heartbeats<'_>) -> Option<Heartbeat> {
    let lead = leader(beats, 0)?;
    let follows = |beat: &Heartbeat| beat.leader.as_ref() == Some(&lead.node);
    let all = beats.iter().all(|(_, beat)| beat.as_ref().is_some_and(follows));
    all.then_some(lead)
}

/// The node that reports to lead, in a term after `after`.
fn leader(beats: &Heartbeats<'_>, after: u64) -> Option<Heartbeat> {
    let leads = |beat: &&Heartbeat| beat.role == "leader" && beat.term > after;
    beats.iter().filter_map(|(_, beat)| beat.as_ref()).find(leads).cloned()
}

/// The leader, once all nodes have applied the same entries, including `index`.
fn same_state(beats: &Heartbeats<'_>, index: u64) -> Option<Heartbeat> {
    let heard: Option<Vec<&Heartbeat>> = beats.iter().map(|(_, beat)| beat.as_ref()).collect();
    let heard = heard?;
    let first = heard.first()?;
    let same = |beat: &&Heartbeat| {
        let state = (beat.applied_index, &beat.state_hash);
        state == (first.applied_index, &first.state_hash) && beat.term == first.term
    };
    let all = heard.iter().all(same) && first.applied_index.is_some_and(|at| at >= index);
    leader(beats, 0).filter(|_| all && first.state_hash.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beat(name: &str, role: &str, term: u64, applied: u64) -> Heartbeat {
        Heartbeat {
            node: name.into(),
            role: role.into(),
            term,
            applied_index: Some(applied),
            state_hash: Some(format!("hash at {applied}")),
            ..Heartbeat::default()
        }
    }

    #[test]
    fn a_leader_of_an_old_term_is_none() {
        let beats = [("a", Some(beat("a", "leader", 3, 9))), ("b", None)];
        assert_eq!(leader(&beats, 2).unwrap().node, "a");
        assert_eq!(leader(&beats, 3), None);
    }

    #[test]
    fn the_state_is_the_same_only_when_all_three_say_so() {
        let all = |third: Option<Heartbeat>| {
            let lead = Some(beat("a", "leader", 3, 9));
            same_state(&[("a", lead), ("b", Some(beat("b", "follower", 3, 9))), ("c", third)], 9)
        };
        assert!(all(Some(beat("c", "follower", 3, 9))).is_some());
        assert_eq!(all(Some(beat("c", "follower", 3, 8))), None);
        assert_eq!(all(Some(beat("c", "candidate", 4, 9))), None);
        assert_eq!(all(None), None);
        let older = [("a", Some(beat("a", "leader", 3, 8)))];
        assert_eq!(same_state(&older, 9), None);
    }
}
