//! The endpoints that the web UI depends on. `web/tests` tests the UI itself, in a browser.

use crate::support;

use serde_json::{Value as Json, json};
use support::cluster::{CALM, Cluster, Node};
use support::http::{delete, get, post, put};
use support::{SOON, eventually};

/// The members with their activity, as a node reports them.
fn members(node: &Node) -> Vec<Json> {
    let all = node.ask(&get("/v1/cluster/activity")).expect(200).member("nodes");
    all.as_array().unwrap().clone()
}

fn list(of: &Json) -> impl Iterator<Item = &Json> {
    of.as_array().into_iter().flatten()
}

#[test]
fn a_browser_gets_the_page_also_from_a_node_that_waits_and_curl_gets_json() {
    let (member, mut waiting) = (Cluster::start(1, &[]), Cluster::planned(3, &[]));
    waiting.nodes[0].start();
    eventually("the node listens", SOON, || waiting.nodes[0].is_live().then_some(()));
    for node in [&member.nodes[0], &waiting.nodes[0]] {
        let page = node.ask(&get("/").header("Accept", "text/html,*/*;q=0.8")).expect(200);
        assert!(page.text().starts_with("<!doctype html>"), "{page}");
        let policy = page.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    }
    let of_curl = get("/").header("Accept", "*/*");
    assert_eq!(member.nodes[0].ask(&of_curl).expect(200).member("name"), "bitacora");
    assert_eq!(waiting.nodes[0].ask(&of_curl).expect(503).code(), "not_ready");
}

#[test]
fn a_write_has_the_times_of_its_receipt_and_an_election_has_its_votes() {
    let mut cluster = Cluster::start(3, &CALM);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let receipt = cluster.nodes[leader].ask(&put("/v1/kv/a?acks=all", "1")).expect(200).json();
    let (write, nodes) = eventually("the follower shows the write", SOON, || {
        let nodes = members(&cluster.nodes[follower]);
        let is_it = |write: &&Json| write["index"] == receipt["index"];
        let write = list(&nodes[leader]["activity"]["writes"]).find(is_it)?.clone();
        nodes.iter().all(|node| node["why_not"].is_null()).then_some((write, nodes))
    });
    for (at, node) in nodes.iter().enumerate() {
        let ack = &write["acks"][at];
        assert_eq!(ack["ms"], receipt["acks"][at]["ms"], "{write} {receipt}");
        assert!(ack["sent_ms"].as_f64().unwrap() <= ack["ms"].as_f64().unwrap(), "{write}");
        let has_it = |sync: &Json| sync["last_index"].as_u64() >= receipt["index"].as_u64();
        assert!(list(&node["activity"]["syncs"]).any(has_it), "{node}");
    }

    let view = &nodes[leader]["activity"]["view"];
    assert_eq!(view["takes_writes"], true, "{view}");
    assert!(list(&view["members"]).all(|member| member["counts"] == true), "{view}");

    cluster.nodes[leader].kill();
    eventually("a new leader shows the vote that it got", SOON, || {
        let nodes = members(&cluster.nodes[follower]);
        let mut all = nodes.iter().map(|node| &node["activity"]);
        let new = all.find(|activity| activity["report"]["role"] == "leader")?;
        let is_won = |vote: &&Json| vote["granted"] == true && vote["pre_vote"] == false;
        let is_new = |vote: &&Json| vote["term"].as_u64() > receipt["term"].as_u64();
        let vote = list(&new["votes"]).filter(is_new).find(is_won)?;
        assert_ne!(vote["voter"], nodes[leader]["name"], "a dead node has voted");
        nodes[leader]["why_not"].is_string().then_some(())
    });
}

#[test]
fn a_node_begins_shows_and_ends_the_fault_of_another_one_although_that_is_cut_off() {
    let cluster = Cluster::start(3, &[&CALM[..], &["--enable-faults"]].concat());
    let (asked, other) = (&cluster.nodes[0], &cluster.nodes[2]);
    let fault = json!({"kind": "disconnect", "for": "10m"}).to_string();
    let began = asked.ask(&post("/v1/faults?node=node3&timeout=30s", fault.clone())).expect(200);
    assert_eq!(began.member("node"), "node3");
    assert_eq!(asked.beat()["faults"], json!([]));
    for node in [asked, other] {
        eventually("both sides show all members, and the fault", SOON, || {
            let nodes = members(node);
            let fault = nodes[2]["activity"]["report"]["faults"][0].as_str()?;
            (fault.starts_with("disconnect") && nodes[0]["activity"].is_object()).then_some(())
        });
    }
    asked.ask(&delete("/v1/faults?node=node3&timeout=30s")).expect(200);
    assert_eq!(other.beat()["faults"], json!([]));
    assert_eq!(asked.ask(&post("/v1/faults?node=node9", fault)).code(), "no_such_member");
}
