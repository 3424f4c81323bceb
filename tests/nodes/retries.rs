//! Tests writes that a client sends again with the same `Idempotency-Key`.

use crate::support;

use serde_json::{Value as Json, json};
use support::cluster::{CALM, Cluster, Node};
use support::http::{PATIENCE, Request, get, post, put};
use support::process::command;
use support::{BITACORA, eventually};

fn with_id(request: Request, id: &str) -> Request {
    request.header("Idempotency-Key", id)
}

#[test]
fn a_write_that_comes_again_is_done_once_and_answered_as_the_first_time_by_every_node() {
    let mut cluster = Cluster::start(3, &["--snapshot-entries", "5", "--log-keep-entries", "0"]);
    let add = || with_id(post("/v1/kv/count?op=add", "5"), "pay-1");
    let create = || with_id(put("/v1/kv/a", "1").header("If-None-Match", "*"), "create-1");
    let leader = cluster.leader();
    let first = cluster.nodes[leader].ask(&add()).expect(200);
    assert_eq!((first.member("value"), first.member("repeated")), (json!(5), json!(null)));
    let created = cluster.nodes[leader].ask(&create()).expect(200);
    for value in 0..10 {
        cluster.nodes[leader].ask(&put("/v1/kv/b", value.to_string())).expect(200);
    }
    cluster.wait_all_caught_up();
    cluster.nodes[leader].kill();
    eventually("another node leads", PATIENCE, || {
        cluster.find_leader().filter(|now| *now != leader)
    });
    cluster.nodes[leader].start();
    cluster.wait_all_caught_up();
    for node in &cluster.nodes {
        let again = node.ask(&add()).expect(200);
        assert_eq!(
            (again.member("index"), again.member("value")),
            (first.member("index"), json!(5))
        );
        assert_eq!(again.member("repeated"), json!(true));
        let again = node.ask(&create()).expect(200);
        assert_eq!(again.member("index"), created.member("index"));
        assert_eq!(again.member("created"), json!(true), "it did not fail because of itself");

        let other = node.ask(&with_id(post("/v1/kv/count?op=add", "6"), "pay-1")).expect(422);
        assert_eq!(
            (other.code().as_str(), other.outcome().as_str()),
            ("other_write", "not_applied")
        );
        let known = node.ask(&get("/v1/writes/pay-1")).expect(200);
        assert_eq!(
            (known.member("state"), known.member("index")),
            (json!("applied"), first.member("index"))
        );
    }
    assert_eq!(cluster.nodes[0].ask(&get("/v1/kv/count")).expect(200).text(), "5");
}

/// Waits until the leader reports that these nodes have the write `w` on disk, and no others.
fn wait_until_durable_on(cluster: &Cluster, leader: usize, durable: &[usize]) {
    let ack = |(at, node): (usize, &Node)| {
        json!({
            "node": node.name,
            "role": if at == leader { "leader" } else { "follower" },
            "state": if durable.contains(&at) { "durable" } else { "pending" },
        })
    };
    let acks: Json = cluster.nodes.iter().enumerate().map(ack).collect();
    eventually(&format!("the response has {acks}"), PATIENCE, || {
        let found = cluster.nodes[leader].try_ask(&get("/v1/writes/w")).ok()?;
        (found.member("acks") == acks).then_some(())
    });
}

#[test]
fn a_write_that_is_looked_up_shows_which_nodes_have_it_on_disk_also_after_an_election() {
    let mut cluster = Cluster::three();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let (awake, frozen) = (followers[0], followers[1]);
    cluster.nodes[frozen].pause();
    let done = cluster.nodes[leader].ask(&with_id(put("/v1/kv/a", "1"), "w")).expect(200);
    wait_until_durable_on(&cluster, leader, &[leader, awake]);
    cluster.nodes[frozen].resume();
    wait_until_durable_on(&cluster, leader, &[0, 1, 2]);

    let follower = &cluster.nodes[awake];
    let found = follower.ask(&get("/v1/writes/w")).expect(200);
    assert_eq!((found.member("quorum"), found.member("voters")), (json!(2), json!(3)));
    let too_late = follower.ask(&post("/v1/writes/w/cancel", "")).expect(200);
    assert_eq!(too_late.json(), found.json());
    let stale = format!("/v1/writes/w?consistency=stale&min_index={}", done.member("index"));
    let stale = follower.ask(&get(stale)).expect(200);
    assert_eq!((stale.member("state"), stale.member("acks")), (json!("applied"), json!(null)));

    // The old leader has the write, but has not acknowledged it to the new one.
    cluster.nodes[leader].kill();
    let next = cluster.leader();
    wait_until_durable_on(&cluster, next, &followers);
    cluster.nodes[leader].start();
    wait_until_durable_on(&cluster, next, &[0, 1, 2]);
}

#[test]
fn a_write_in_the_log_that_no_majority_has_is_under_way() {
    let mut cluster = Cluster::start(3, &CALM);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    followers.iter().for_each(|at| cluster.nodes[*at].pause());
    let late = with_id(put("/v1/kv/a?timeout=300ms", "1"), "late");
    assert_eq!(cluster.nodes[leader].ask(&late).expect(504).outcome(), "unknown");
    // The leader knows that it has no majority, so only a stale read is served.
    let found = get("/v1/writes/late?consistency=stale");
    let found = cluster.nodes[leader].ask(&found).expect(200);
    assert_eq!(found.json(), json!({"state": "under_way"}));
    // `bitacora put` names the command that shows this.
    let url = cluster.nodes[leader].url();
    let mut verb = command(BITACORA);
    let output = verb.args(["put", "b", "1", "--timeout", "1s", "--url", &url]).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let said = String::from_utf8(output.stderr).unwrap();
    let shows = format!("{}?consistency=stale", said.rsplit('`').nth(1).unwrap());
    let shown = command("sh").args(["-c", &shows]).output().unwrap();
    assert!(String::from_utf8_lossy(&shown.stdout).contains("under_way"), "{said}{shown:?}");
    followers.iter().for_each(|at| cluster.nodes[*at].resume());
    eventually("its outcome is known", PATIENCE, || {
        let found = cluster.nodes[leader].try_ask(&get("/v1/writes/late")).ok()?;
        (found.status != 200 || found.member("state") == "applied").then_some(())
    });
}

#[test]
fn a_cancelled_write_never_happens_and_one_that_has_happened_says_so() {
    let cluster = Cluster::three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let unknown = leader.ask(&get("/v1/writes/late")).expect(404);
    assert!(unknown.text().contains("/v1/writes/late/cancel"), "{unknown}");
    let cancelled = follower.ask(&with_id(post("/v1/writes/late/cancel", ""), "x")).expect(200);
    assert_eq!(cancelled.member("state"), json!("cancelled"));
    let late = follower.ask(&with_id(put("/v1/kv/a", "1"), "late")).expect(409);
    assert_eq!((late.code().as_str(), late.outcome().as_str()), ("write_cancelled", "not_applied"));
    leader.ask(&get("/v1/kv/a")).expect(404);

    let done = leader.ask(&with_id(put("/v1/kv/a", "1"), "early")).expect(200);
    leader.ask(&get("/v1/writes/%65arly")).expect(200);
    let too_late = follower.ask(&post("/v1/writes/early/cancel", "")).expect(200);
    assert_eq!(
        (too_late.member("state"), too_late.member("index")),
        (json!("applied"), done.member("index"))
    );
    leader.ask(&with_id(put("/v1/kv/a", "2").header("If-Match", "\"0\""), "no")).expect(412);
    leader.ask(&with_id(put("/v1/kv/a", "2").header("If-Match", "\"0\""), "no")).expect(412);
    let rejected = follower.ask(&get("/v1/writes/no")).expect(200);
    assert_eq!(
        (rejected.member("state"), rejected.member("error")),
        (json!("rejected"), json!("precondition_failed"))
    );

    let log = leader.whole_log(done.member("index").as_u64().unwrap());
    assert_eq!((&log[0]["kind"], &log[0]["idempotency_key"]), (&json!("put"), &json!("early")));
    leader.ask(&with_id(post("/v1/stream", "{}"), "x")).expect(400);
    leader.ask(&get("/v1/writes/early?at=1")).expect(400);
    for wrong in ["", "a b", "a/b", "é", "..", &"x".repeat(129)] {
        leader.ask(&with_id(put("/v1/kv/a", "1"), wrong)).expect(400);
    }
}
