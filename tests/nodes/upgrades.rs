//! Tests an upgrade from an older program, node by node. `.ci/upgrade` builds that program and
//! names it in `BITACORA_OLD_PROGRAM`.

use crate::support;

use serde_json::json;
use support::cluster::{CALM, Cluster, Node};
use support::http::{Response, get, post, put};
use support::load::Load;
use support::process::command;
use support::{BITACORA, SOON, eventually};

/// Starts a stopped node with the old program.
fn start_old(node: &mut Node) {
    let old = std::env::var("BITACORA_OLD_PROGRAM").unwrap();
    // The first argument is the new program.
    node.start_by(&["sh", "-c", "shift; exec \"$0\" \"$@\"", &old]);
}

fn txn(node: &Node) -> Response {
    let body = json!({"then": [{"op": "add", "key": "txns"}]}).to_string();
    node.ask(&post("/v1/txn", body).within(SOON))
}

/// Checks that the answer names a node that must be upgraded first.
#[track_caller]
fn names_one_of(old: &[Node], refused: &Response) {
    assert_eq!((refused.status, refused.code().as_str()), (503, "not_upgraded"), "{refused}");
    let detail = refused.member("detail").to_string();
    assert!(old.iter().any(|node| detail.contains(&node.name)), "{refused}");
}

/// Old nodes would stop at an entry with a content type, or with a key that is not UTF-8.
fn write_what_old_nodes_cannot_read(node: &Node) {
    let typed = put("/v1/kv/typed", "1").header("Content-Type", "text/plain");
    node.ask(&typed.within(SOON)).expect(200);
    let line = r#"{"key":"line","value":"1","content_type":"text/plain"}"#;
    node.ask(&post("/v1/stream", line).within(SOON)).expect(200);
    // The answer is that of a new leader, or that of an old one.
    let binary = node.ask(&put("/v1/kv/%ff", "1").within(SOON));
    assert!(matches!(binary.status, 400 | 503), "{binary}");
    let put = command(BITACORA).args(["put", "a", "b", "--url", &node.url()]).output().unwrap();
    assert!(put.status.success(), "{put:?}");
}

#[test]
#[ignore = "needs an old program: run .ci/upgrade"]
fn a_cluster_is_upgraded_node_by_node_under_load_and_back_until_the_first_transaction() {
    let mut cluster = Cluster::planned(3, &CALM);
    cluster.nodes.iter_mut().for_each(start_old);
    cluster.wait_until_ready();
    cluster.nodes[0].ask(&put("/v1/kv/colour", "blue")).expect(200);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = Load::start("upgrade", &ports, 4);
    // All but the last node, back again, and then all of them.
    for (node, is_new) in [(0, true), (1, true), (0, false), (1, false), (0, true), (1, true)] {
        cluster.nodes[node].stop();
        if is_new {
            cluster.nodes[node].start_by(&[])
        } else {
            start_old(&mut cluster.nodes[node])
        }
        cluster.wait_until_ready();
        load.wait_for_more(50, "after a restart");
        if is_new {
            // They are upgraded in their order.
            let old = &cluster.nodes[node + 1..];
            names_one_of(old, &txn(&cluster.nodes[node]));
            // An old leader would ignore the id, and do the write again when it is sent again.
            let once = put("/v1/kv/once", "1").header("Idempotency-Key", "an-upgrade").within(SOON);
            names_one_of(old, &cluster.nodes[node].ask(&once));
            write_what_old_nodes_cannot_read(&cluster.nodes[node]);
        }
    }
    cluster.nodes[2].stop();
    cluster.nodes[2].start_by(&[]);
    cluster.wait_until_ready();
    eventually("transactions are done", SOON, || {
        (txn(&cluster.nodes[0]).status == 200).then_some(())
    });
    load.finish();
    for node in &cluster.nodes {
        assert_eq!(node.ask(&get("/v1/kv/colour")).expect(200).text(), "blue");
    }
    // There is no way back now: the old program says why it ends.
    cluster.nodes[0].stop();
    start_old(&mut cluster.nodes[0]);
    cluster.nodes[0].wait_for_end(SOON);
    let said = cluster.nodes[0].log_text();
    assert!(said.contains("a newer release may have written it"), "{said}");
}
