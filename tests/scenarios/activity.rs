//! The endpoints that the web UI depends on. `web/tests` tests the UI itself, in a browser.

use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, Node, SLOW_ELECTIONS};
use support::http::{Request, delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually};

/// The members with their activity, as a node reports them.
fn member_activity(node: &Node) -> Vec<Json> {
    let all = node
        .send(&get("/v1/cluster/activity"))
        .expect_status(200)
        .field("nodes");
    all.as_array().unwrap().clone()
}

fn array_items(array: &Json) -> impl Iterator<Item = &Json> {
    array.as_array().into_iter().flatten()
}

#[test]
fn activity_reports_write_timings_and_election_votes() {
    let mut cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let receipt = cluster.nodes[leader]
        .send(&put("/v1/kv/a?acks=all", "1"))
        .expect_status(200)
        .json();
    let (write, nodes) = eventually("the follower shows the write", WAIT_TIMEOUT, || {
        let nodes = member_activity(&cluster.nodes[follower]);
        let is_match = |write: &&Json| write["index"] == receipt["index"];
        let write = array_items(&nodes[leader]["activity"]["writes"])
            .find(is_match)?
            .clone();
        nodes
            .iter()
            .all(|node| node["error"].is_null())
            .then_some((write, nodes))
    });
    for (at, node) in nodes.iter().enumerate() {
        let ack = &write["acks"][at];
        assert_eq!(ack["ms"], receipt["acks"][at]["ms"], "{write} {receipt}");
        assert!(
            ack["sent_ms"].as_f64().unwrap() <= ack["ms"].as_f64().unwrap(),
            "{write}"
        );
        let has_entry = |sync: &Json| sync["last_index"].as_u64() >= receipt["index"].as_u64();
        assert!(
            array_items(&node["activity"]["syncs"]).any(has_entry),
            "{node}"
        );
    }

    let view = &nodes[leader]["activity"]["view"];
    assert_eq!(view["writable"], true, "{view}");
    assert!(
        array_items(&view["members"]).all(|member| member["healthy"] == true),
        "{view}"
    );

    cluster.nodes[leader].kill();
    eventually(
        "a new leader shows the vote that it got",
        WAIT_TIMEOUT,
        || {
            let nodes = member_activity(&cluster.nodes[follower]);
            let mut all = nodes.iter().map(|node| &node["activity"]);
            let new = all.find(|activity| activity["report"]["role"] == "leader")?;
            let is_won = |vote: &&Json| vote["granted"] == true && vote["pre_vote"] == false;
            let is_new = |vote: &&Json| vote["term"].as_u64() > receipt["term"].as_u64();
            let vote = array_items(&new["votes"]).filter(is_new).find(is_won)?;
            assert_ne!(
                vote["voter"], nodes[leader]["name"],
                "a dead node has voted"
            );
            nodes[leader]["error"].is_string().then_some(())
        },
    );
}

#[test]
fn a_node_injects_lists_and_clears_a_fault_on_a_disconnected_peer() {
    let cluster = Cluster::start(3, &[&SLOW_ELECTIONS[..], &["--enable-faults"]].concat());
    let gateway = &cluster.nodes[0];
    let other = &cluster.nodes[2];
    let fault = json!({"kind": "disconnect", "for": "10m"}).to_string();
    let injected = gateway
        .send(&post("/v1/faults?node=node3&timeout=30s", fault.clone()))
        .expect_status(200);
    assert_eq!(injected.field("node"), "node3");
    assert_eq!(gateway.heartbeat()["faults"], json!([]));
    for node in [gateway, other] {
        eventually(
            "both sides show all members, and the fault",
            WAIT_TIMEOUT,
            || {
                let nodes = member_activity(node);
                let fault = nodes[2]["activity"]["report"]["faults"][0].as_str()?;
                (fault.starts_with("disconnect") && nodes[0]["activity"].is_object()).then_some(())
            },
        );
    }
    gateway
        .send(&delete("/v1/faults?node=node3&timeout=30s"))
        .expect_status(200);
    assert_eq!(other.heartbeat()["faults"], json!([]));
    assert_eq!(
        gateway.send(&post("/v1/faults?node=node9", fault)).code(),
        "member_not_found"
    );
}

#[test]
fn only_the_pages_of_members_may_use_another_node() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let member = &cluster.nodes[cluster.leader()];
    let page = node.send(&get("/").header("Accept", "text/html"));
    assert!(
        page.header("content-security-policy")
            .unwrap()
            .contains(&member.url()),
        "{page}"
    );
    let send = |origin: &str| {
        let preflight = Request::new("OPTIONS", "/v1/kv/a").header("Origin", origin);
        let preflight = preflight.header("Access-Control-Request-Method", "PUT");
        [preflight, put("/v1/kv/a", "1").header("Origin", origin)].map(|request| {
            let response = node.send(&request);
            (
                response.status,
                response.header("access-control-allow-origin") == Some(origin),
            )
        })
    };
    for origin in [member.url(), format!("http://localhost:{}", member.port)] {
        assert_eq!(send(&origin), [(200, true); 2], "{origin}");
    }
    let preflight = Request::new("OPTIONS", "/v1/kv/a")
        .header("Origin", member.url())
        .header("Access-Control-Request-Method", "PUT")
        .header("Access-Control-Request-Headers", "authorization");
    let allowed = node.send(&preflight);
    let headers = allowed.header("access-control-allow-headers");
    assert_eq!(headers, Some("authorization"));
    let other_scheme = member.url().replace("http", "https");
    for origin in [
        "http://127.0.0.1:1",
        "http://evil.example",
        "null",
        &other_scheme,
    ] {
        assert_eq!(send(origin), [(403, false); 2], "{origin}");
    }
}
