//! No lock has two holders or a dead waiter, and no failed call hides a write.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value as Json, json};

use crate::fixtures::leases::lock_until_timed_out;
use crate::support::cluster::{Cluster, Node};
use crate::support::http::{Connection, Request, delete, get, post, put};
use crate::support::secret::create_token;
use crate::support::{WAIT_TIMEOUT, eventually, secret};

fn grant(lease: u64) -> Request {
    post(
        "/v3/lease/grant",
        json!({"ID": lease, "TTL": 600}).to_string(),
    )
}

fn etcd_lock(lease: u64) -> Request {
    post(
        "/v3/lock/lock",
        json!({"name": BASE64.encode("job"), "lease": lease}).to_string(),
    )
}

fn hold_lock(node: &Node) {
    node.send(&grant(1)).expect_status(200);
    node.send(&etcd_lock(1)).expect_status(200);
}

fn wait_for_queue_len(node: &Node, len: usize) {
    eventually(
        &format!("{len} clients are in the queue"),
        WAIT_TIMEOUT,
        || {
            (node
                .send(&get("/v1/locks/job"))
                .field("queue")
                .as_array()?
                .len()
                == len)
                .then_some(())
        },
    );
}

/// Sends a request without reading its response.
fn begin(node: &Node, request: &Request) -> Connection {
    let mut connection = Connection::open(node.port).unwrap();
    connection.set_timeout(WAIT_TIMEOUT);
    connection.send(&request.encode()).unwrap();
    connection
}

#[test]
fn a_lock_keeps_its_holder_when_an_etcd_snapshot_is_restored() {
    let mut cluster = Cluster::start(1, &[]);
    let file = cluster.path().join("saved");
    let node = &mut cluster.nodes[0];
    hold_lock(node);
    node.send(&put("/v1/kv/later", "")).expect_status(200);
    let blob = |line| {
        let line: Json = serde_json::from_str(line).unwrap();
        BASE64
            .decode(line["result"]["blob"].as_str().unwrap())
            .unwrap()
    };
    let lines = node.send(&post("/v3/maintenance/snapshot", "")).text();
    std::fs::write(file, lines.lines().flat_map(blob).collect::<Vec<_>>()).unwrap();
    node.kill();
    node.wipe();
    node.shell(
        &format!(
            "bitacora restore saved --data-dir node1 --advertise {}",
            node.url()
        ),
        0,
    );
    node.start();
    cluster.wait_until_ready();
    assert_eq!(
        cluster.nodes[0]
            .send(&post("/v1/locks/job?timeout=2s", ""))
            .code(),
        "lock_held"
    );
}

#[test]
fn a_waiter_whose_token_expires_leaves_the_queue() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let token = create_token(node, "web", r#""read":["job"],"write":["job"]"#);
    hold_lock(node);
    node.send(&grant(2).token(&token)).expect_status(200);
    let requests = [etcd_lock(2), post("/v1/locks/job?ttl=1h&timeout=60s", "")];
    let _waiters = requests.map(|request| begin(node, &request.token(&token)));
    wait_for_queue_len(node, 3);
    node.send(&post("/v1/tokens/web/rotate", r#"{"grace":"1s"}"#))
        .expect_status(200);
    wait_for_queue_len(node, 1);
}

#[test]
#[ignore = "slow"]
fn a_call_whose_responses_are_lost_has_an_unknown_outcome_and_leaves_the_queue_later() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    hold_lock(leader);
    leader.send(&grant(2)).expect_status(200);
    let fault = r#"{"kind":"disconnect","direction":"in","for":"5m"}"#;
    follower.send(&post("/v1/faults", fault)).expect_status(200);
    let requests = [etcd_lock(2), post("/v1/locks/other?lease=2", "")];
    let waiters = requests.map(|request| begin(follower, &request));
    for mut waiter in waiters {
        let error = waiter.read_response("POST").unwrap().text();
        assert!(error.contains(r#""outcome":"unknown""#), "{error}");
    }
    wait_for_queue_len(leader, 2);
    follower.send(&delete("/v1/faults")).expect_status(200);
    wait_for_queue_len(leader, 1);
}

#[test]
#[ignore = "slow"]
fn a_failed_etcd_call_does_not_release_the_lock_of_a_later_http_request() {
    // With 16 digits, both APIs use the same key.
    let lease = 0x1000_0000_0000_0002;
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    hold_lock(leader);
    leader.send(&grant(lease)).expect_status(200);
    let mut call = begin(follower, &etcd_lock(lease));
    wait_for_queue_len(follower, 2);
    let fault = r#"{"kind":"disconnect","for":"5m"}"#;
    follower.send(&post("/v1/faults", fault)).expect_status(200);
    assert_ne!(call.read_response("POST").unwrap().status, 200);

    leader.send(&delete("/v1/kv/job/1")).expect_status(200);
    let lock = post(format!("/v1/locks/job?lease={lease:x}"), "");
    let holder = leader.send(&lock).expect_status(200);
    let records = leader.read_log(0).len();
    follower.send(&delete("/v1/faults")).expect_status(200);
    eventually("the call has tried to leave", WAIT_TIMEOUT, || {
        (leader.read_log(0).len() > records).then_some(())
    });
    let queue = leader.send(&get("/v1/locks/job")).field("queue");
    assert_eq!(queue[0]["token"], holder.field("token"));
}

#[test]
#[ignore = "slow"]
fn a_repeated_request_writes_nothing_and_waits_for_a_follower_that_lags() {
    let flags = [
        "--election-timeout-min=2s",
        "--election-timeout-max=4s",
        "--enable-faults",
    ];
    let cluster = Cluster::start(3, &flags);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    hold_lock(leader);
    leader.send(&grant(2)).expect_status(200);
    let lock = |timeout: &str| post(format!("/v1/locks/job?lease=2&timeout={timeout}"), "");
    lock_until_timed_out(follower, &lock("1s"));
    let before = follower.send(&get("/v1/locks/job")).field("queue");

    // A read gives up after the longest election timeout, which is less than the delay.
    let fault = r#"{"kind":"slow-disk","delay":"5s","for":"5m"}"#;
    follower.send(&post("/v1/faults", fault)).expect_status(200);
    // The follower syncs this write before it applies the next.
    leader.send(&put("/v1/kv/earlier", "")).expect_status(200);
    leader.send(&delete("/v1/kv/job/1")).expect_status(200);
    let holder = follower.send(&lock("60s").timeout(WAIT_TIMEOUT));
    assert_eq!(holder.expect_status(200).json(), before[1]);
}

#[test]
fn a_repeated_request_gives_the_key_its_lease_and_its_body() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.send(&grant(2)).expect_status(200);
    let lock = |body: &str| {
        let holder = node.send(&post("/v1/locks/job?lease=2", body));
        holder.expect_status(200).json()
    };
    let first = lock("old");

    // With another lease, the key could expire while the client keeps its own lease alive.
    let overwrite = put("/v1/kv/job/0000000000000002?ttl=1h", "old");
    node.send(&overwrite).expect_status(200);
    assert_eq!(lock("old")["lease"], first["lease"]);

    let last = lock("new");
    assert_eq!(last["value"], "new");
    assert_eq!(last["token"], first["token"]);
}

#[test]
fn a_waiter_does_not_get_the_lock_with_a_key_that_has_another_lease() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    hold_lock(node);
    node.send(&grant(2)).expect_status(200);
    let lock = post("/v1/locks/job?lease=2&timeout=60s", "");
    let mut waiter = begin(node, &lock);
    wait_for_queue_len(node, 2);

    let overwrite = put("/v1/kv/job/0000000000000002?ttl=1h", "");
    node.send(&overwrite).expect_status(200);
    node.send(&delete("/v1/kv/job/1")).expect_status(200);
    let refused = waiter.read_response("POST").unwrap();
    assert_eq!(refused.code(), "txn_failed");
    assert_eq!(refused.outcome(), "unknown");

    let holder = node.send(&lock);
    assert_eq!(holder.expect_status(200).field("lease"), "0000000000000002");
}

#[test]
fn the_outcome_of_lock_taken_says_whether_the_client_stays_in_the_queue() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    hold_lock(node);
    node.send(&grant(2)).expect_status(200);
    for (query, outcome, len) in [("ttl=1h", "not_applied", 1), ("lease=2", "applied", 2)] {
        let refused = node.send(&post(format!("/v1/locks/job?timeout=2s&{query}"), ""));
        assert_eq!(
            (refused.code().as_str(), refused.outcome().as_str()),
            ("lock_held", outcome)
        );
        wait_for_queue_len(node, len);
    }
}
