//! Tests writes that a client sends again with the same `Idempotency-Key`.

use serde_json::{Value as Json, json};

use crate::fixtures::retries::with_id;
use crate::support;
use support::cluster::{Cluster, Node, SLOW_ELECTIONS};
use support::http::{Connection, DEFAULT_TIMEOUT, Request, get, post, put};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, eventually};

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
    eventually(&format!("the response has {acks}"), DEFAULT_TIMEOUT, || {
        let found = cluster.nodes[leader].try_send(&get("/v1/writes/w")).ok()?;
        (found.field("acks") == acks).then_some(())
    });
}

#[test]
fn a_write_that_is_looked_up_shows_which_nodes_have_it_on_disk_also_after_an_election() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let awake = followers[0];
    let frozen = followers[1];
    cluster.nodes[frozen].pause();
    let done = cluster.nodes[leader]
        .send(&with_id(put("/v1/kv/a", "1"), "w"))
        .expect_status(200);
    wait_until_durable_on(&cluster, leader, &[leader, awake]);
    cluster.nodes[frozen].resume();
    wait_until_durable_on(&cluster, leader, &[0, 1, 2]);

    let follower = &cluster.nodes[awake];
    let found = follower.send(&get("/v1/writes/w")).expect_status(200);
    assert_eq!(
        (found.field("quorum"), found.field("voters")),
        (json!(2), json!(3))
    );
    let too_late = follower
        .send(&post("/v1/writes/w/cancel", ""))
        .expect_status(200);
    assert_eq!(too_late.json(), found.json());
    let stale = format!(
        "/v1/writes/w?consistency=stale&min_index={}",
        done.field("index")
    );
    let stale = follower.send(&get(stale)).expect_status(200);
    assert_eq!(
        (stale.field("state"), stale.field("acks")),
        (json!("applied"), json!(null))
    );

    // The old leader has the write, but has not acknowledged it to the new one.
    cluster.nodes[leader].kill();
    let next = cluster.leader();
    wait_until_durable_on(&cluster, next, &followers);
    cluster.nodes[leader].start();
    wait_until_durable_on(&cluster, next, &[0, 1, 2]);
}

#[test]
fn an_uncommitted_write_is_reported_as_in_flight() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let leader = cluster.leader();
    let followers = cluster.followers();
    followers.iter().for_each(|at| cluster.nodes[*at].pause());
    let late = with_id(put("/v1/kv/a?timeout=300ms", "1"), "late");
    assert_eq!(
        cluster.nodes[leader]
            .send(&late)
            .expect_status(504)
            .outcome(),
        "unknown"
    );
    // The leader knows that it has no majority, so only a stale read is served.
    let found = get("/v1/writes/late?consistency=stale");
    let found = cluster.nodes[leader].send(&found).expect_status(200);
    assert_eq!(found.json(), json!({"state": "pending"}));
    // `bitacora put` names the command that shows this.
    let url = cluster.nodes[leader].url();
    let mut cli = command(BITACORA);
    let output = cli
        .args(["put", "b", "1", "--timeout", "1s", "--url", &url])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let stderr = String::from_utf8(output.stderr).unwrap();
    let lookup = format!("{}?consistency=stale", stderr.rsplit('`').nth(1).unwrap());
    let lookup_output = command("sh").args(["-c", &lookup]).output().unwrap();
    assert!(
        String::from_utf8_lossy(&lookup_output.stdout).contains("pending"),
        "{stderr}{lookup_output:?}"
    );
    followers.iter().for_each(|at| cluster.nodes[*at].resume());
    eventually("its outcome is known", DEFAULT_TIMEOUT, || {
        let found = cluster.nodes[leader]
            .try_send(&get("/v1/writes/late"))
            .ok()?;
        (found.status != 200 || found.field("state") == "applied").then_some(())
    });
}

#[test]
fn a_cancelled_write_is_never_applied_and_a_late_cancel_reports_the_outcome() {
    let cluster = Cluster::start_three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let unknown = leader.send(&get("/v1/writes/late")).expect_status(404);
    assert!(
        unknown.text().contains("/v1/writes/late/cancel"),
        "{unknown}"
    );
    let cancelled = follower
        .send(&with_id(post("/v1/writes/late/cancel", ""), "x"))
        .expect_status(200);
    assert_eq!(cancelled.field("state"), json!("cancelled"));
    let late = follower
        .send(&with_id(put("/v1/kv/a", "1"), "late"))
        .expect_status(409);
    assert_eq!(
        (late.code().as_str(), late.outcome().as_str()),
        ("write_cancelled", "not_applied")
    );
    leader.send(&get("/v1/kv/a")).expect_status(404);

    let done = leader
        .send(&with_id(put("/v1/kv/a", "1"), "early"))
        .expect_status(200);
    leader.send(&get("/v1/writes/%65arly")).expect_status(200);
    let too_late = follower
        .send(&post("/v1/writes/early/cancel", ""))
        .expect_status(200);
    assert_eq!(
        (too_late.field("state"), too_late.field("index")),
        (json!("applied"), done.field("index"))
    );
    leader
        .send(&with_id(
            put("/v1/kv/a", "2").header("If-Match", "\"0\""),
            "no",
        ))
        .expect_status(412);
    leader
        .send(&with_id(
            put("/v1/kv/a", "2").header("If-Match", "\"0\""),
            "no",
        ))
        .expect_status(412);
    let rejected = follower.send(&get("/v1/writes/no")).expect_status(200);
    assert_eq!(
        (rejected.field("state"), rejected.field("error")),
        (json!("rejected"), json!("precondition_failed"))
    );

    let log = leader.read_log(done.field("index").as_u64().unwrap());
    assert_eq!(
        (&log[0]["kind"], &log[0]["idempotency_key"]),
        (&json!("write"), &json!("early"))
    );
    leader
        .send(&get("/v1/writes/early?at=1"))
        .expect_status(400);
    for wrong in ["", "a b", "a/b", "é", "..", &"x".repeat(129)] {
        leader
            .send(&with_id(put("/v1/kv/a", "1"), wrong))
            .expect_status(400);
    }
}

fn with_age(request: Request, age_ms: u64) -> Request {
    request.header("Bitacora-Write-Age-Ms", age_ms.to_string())
}

/// Sends 100,000 writes with a key, which evict all earlier ones.
fn evict_idempotency_keys(node: &Node) {
    let mut connections = [(); 100].map(|()| Connection::open(node.port).unwrap());
    for round in 0..1000 {
        for (number, connection) in connections.iter_mut().enumerate() {
            let write = with_id(
                put("/v1/kv/k?timeout=60s", "v"),
                &format!("{round}-{number}"),
            );
            connection.set_timeout(WAIT_TIMEOUT);
            connection.send(&write.encode()).unwrap();
        }
        for connection in &mut connections {
            connection.read_response("PUT").unwrap().expect_status(200);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_write_that_the_cluster_may_have_forgotten_is_neither_applied_again_nor_denied() {
    const HOUR_MS: u64 = 3_600_000;
    let pay = |id: &str| with_id(post("/v1/kv/paid?op=add", "30"), id);
    let cancel = |id: &str| post(format!("/v1/writes/{id}/cancel"), "");
    let cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let node = &cluster.nodes[cluster.leader()];
    node.send(&with_age(pay("lost"), HOUR_MS))
        .expect_status(200);
    let certain = node.send(&cancel("unsent")).expect_status(200);
    assert_eq!(certain.field("certain_within_ms"), json!(null));
    node.send(&with_age(put("/v1/kv/a", "1"), 1))
        .expect_status(400);
    node.send(&pay("bad").header("Bitacora-Write-Age-Ms", "1s"))
        .expect_status(400);
    evict_idempotency_keys(node);
    node.send(&pay("saved")).expect_status(200);

    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    // The second round finds the cancellation of the first.
    for node in [follower, leader, follower] {
        for request in [pay("lost"), get("/v1/writes/lost"), cancel("lost")] {
            let unknown = node.send(&with_age(request, HOUR_MS)).expect_status(410);
            assert_eq!(unknown.code(), "idempotency_key_evicted");
            assert_eq!(unknown.outcome(), "unknown");
        }
        let saved = node
            .send(&with_age(pay("saved"), HOUR_MS))
            .expect_status(200);
        assert_eq!(saved.field("duplicate"), json!(true));
        node.send(&with_age(get("/v1/writes/saved"), HOUR_MS))
            .expect_status(200);
    }
    assert_eq!(follower.send(&pay("lost")).code(), "write_cancelled");
    assert_eq!(follower.send(&get("/v1/kv/paid")).text(), "60");

    let within_ms = eventually("a young write is certain", WAIT_TIMEOUT, || {
        let cancelled = follower.send(&cancel("lost")).expect_status(200);
        let within_ms = cancelled.field("certain_within_ms").as_u64().unwrap();
        assert!(within_ms < HOUR_MS, "{cancelled}");
        (within_ms > 3000).then_some(within_ms)
    });
    // A follower's clock of the writes stands still between them, so the leader must judge the age.
    eventually("an older write is certain too", WAIT_TIMEOUT, || {
        let unsent = follower.send(&with_age(get("/v1/writes/unknown"), within_ms));
        (unsent.code() == "write_not_found").then_some(())
    });
    eventually("its retry is applied", WAIT_TIMEOUT, || {
        (follower.send(&with_age(pay("young"), 0)).status == 200).then_some(())
    });
    assert_eq!(follower.send(&get("/v1/kv/paid")).text(), "90");
}
