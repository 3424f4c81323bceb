//! `POST /replicate` and `POST /replicar`: writes of clients that reach the disk of a follower.

use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::http::{get, post};

#[test]
fn a_follower_stores_json_and_the_leader_refuses_it() {
    let cluster = Cluster::start(3, &[]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    let form =
        |path, body| post(path, body).header("Content-Type", "application/x-www-form-urlencoded");
    let stored = follower
        .send(&form("/replicar", r#"{"a":"1"}"#))
        .expect_status(200);
    assert_eq!(
        stored.text(),
        r#"{"success":"Datos replicados exitosamente."}"#
    );
    follower
        .send(&form("/replicate", r#"{"b":"2"}"#))
        .expect_status(200);
    follower
        .send(&get("/v1/kv/b?consistency=stale"))
        .expect_status(200);

    let refused = leader
        .send(&form("/replicate", r#"{"c":"3"}"#))
        .expect_status(403);
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("not_follower".into(), "not_applied".into())
    );
    let refused = follower
        .send(&form("/append", r#"{"c":"3"}"#))
        .expect_status(400);
    assert_eq!(refused.code(), "bad_peer_message");
    let refused = follower
        .send(&form("/escribir", r#"{"c":"3"}"#))
        .expect_status(403);
    assert_eq!(refused.field("lider"), leader.url());

    let items = leader.send(&get("/v1/kv")).field("items");
    let values: Vec<_> = items
        .as_array()
        .unwrap()
        .iter()
        .map(|item| &item["value"])
        .collect();
    assert_eq!(values, ["1", "2"]);
}

#[test]
fn the_response_waits_for_the_disk_of_that_follower() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let slow = &cluster.nodes[cluster.followers()[0]];
    let fault = json!({"kind": "slow-disk", "delay": "200ms", "for": "5m"});
    slow.send(&post("/v1/faults", fault.to_string()))
        .expect_status(200);
    let receipt = slow
        .send(&post("/replicate?timeout=15s", r#"{"k":"v"}"#))
        .expect_status(200);
    let acks = receipt.field("acks");
    let own = acks
        .as_array()
        .unwrap()
        .iter()
        .find(|ack| ack["node"] == slow.name)
        .unwrap();
    assert_eq!(own["state"], "durable", "{receipt}");
}
