//! A write that is sent again with the same `Idempotency-Key`.

use serde_json::json;

use crate::fixtures::retries::with_id;
use crate::support;
use support::cluster::Cluster;
use support::eventually;
use support::http::{DEFAULT_TIMEOUT, get, post, put};

#[test]
fn a_retried_write_is_applied_once_and_every_node_returns_the_original_response() {
    let mut cluster = Cluster::start(3, &["--snapshot-entries", "5", "--log-keep-bytes", "0"]);
    let add = || with_id(post("/v1/kv/count?op=add", "5"), "pay-1");
    let create = || {
        with_id(
            put("/v1/kv/a", "1").header("If-None-Match", "*"),
            "create-1",
        )
    };
    let leader = cluster.leader();
    let first = cluster.nodes[leader].send(&add()).expect_status(200);
    assert_eq!(
        (first.field("value"), first.field("duplicate")),
        (json!(5), json!(null))
    );
    let created = cluster.nodes[leader].send(&create()).expect_status(200);
    for value in 0..10 {
        cluster.nodes[leader]
            .send(&put("/v1/kv/b", value.to_string()))
            .expect_status(200);
    }
    cluster.wait_all_caught_up();
    cluster.nodes[leader].kill();
    eventually("another node leads", DEFAULT_TIMEOUT, || {
        cluster.find_leader().filter(|now| *now != leader)
    });
    cluster.nodes[leader].start();
    cluster.wait_all_caught_up();
    for node in &cluster.nodes {
        let again = node.send(&add()).expect_status(200);
        assert_eq!(
            (again.field("index"), again.field("value")),
            (first.field("index"), json!(5))
        );
        assert_eq!(again.field("duplicate"), json!(true));
        let again = node.send(&create()).expect_status(200);
        assert_eq!(again.field("index"), created.field("index"));
        assert_eq!(
            again.field("created"),
            json!(true),
            "it did not fail because of itself"
        );

        let other = node
            .send(&with_id(post("/v1/kv/count?op=add", "6"), "pay-1"))
            .expect_status(422);
        assert_eq!(
            (other.code().as_str(), other.outcome().as_str()),
            ("idempotency_key_reused", "not_applied")
        );
        let known = node.send(&get("/v1/writes/pay-1")).expect_status(200);
        assert_eq!(
            (known.field("state"), known.field("index")),
            (json!("applied"), first.field("index"))
        );
    }
    assert_eq!(
        cluster.nodes[0]
            .send(&get("/v1/kv/count"))
            .expect_status(200)
            .text(),
        "5"
    );
}
