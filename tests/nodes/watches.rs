//! Watches and reads at an old index.

use serde_json::json;

use crate::fixtures::watches::{changes, next_event};
use crate::support;
use support::cluster::Cluster;
use support::eventually;
use support::http::{DEFAULT_TIMEOUT, JsonStream, StreamItem, delete, get, post, put};

#[test]
fn a_watch_sends_the_state_then_each_change_and_resumes_on_another_node() {
    let mut cluster = Cluster::start_with_fast_elections();
    let [leader, follower] = [cluster.leader(), cluster.followers()[0]];
    let send =
        |cluster: &Cluster, request| cluster.nodes[follower].send(&request).expect_status(200);
    send(&cluster, put("/v1/kv/app/a", "1"));
    let other = send(&cluster, put("/v1/kv/other", "1"))
        .field("index")
        .as_u64()
        .unwrap();
    eventually("the leader has applied it", DEFAULT_TIMEOUT, || {
        (cluster.nodes[leader].heartbeat()["applied_index"].as_u64() >= Some(other)).then_some(())
    });
    let port = cluster.nodes[leader].port;
    let mut tail =
        JsonStream::get(port, "/v1/watch?prefix=app/&state=true&prev=true", false).unwrap();
    let state = next_event(&mut tail);
    assert_eq!(
        (&state["state"][0]["key"], &state["state"][0]["value"]),
        (&json!("app/a"), &json!("1"))
    );
    assert_eq!(state["state"].as_array().unwrap().len(), 1, "{state}");
    send(&cluster, put("/v1/kv/other", "2"));
    send(
        &cluster,
        post(
            "/write",
            r#"{"app/c":"3","app/b":"2","app/c":"4","other":"3"}"#,
        ),
    );
    let line = next_event(&mut tail);
    assert_eq!(
        changes(&line),
        [("app/b", "2"), ("app/c", "4")],
        "one line, ordered, joined"
    );
    let deleted = send(&cluster, delete("/v1/kv/app/a"));
    let line = next_event(&mut tail);
    assert_eq!(line["index"], deleted.field("index"));
    let change = &line["changes"][0];
    assert_eq!(
        (&change["op"], &change["prev"]["value"]),
        (&json!("delete"), &json!("1"))
    );

    cluster.nodes[leader].kill();
    assert_eq!(tail.next(DEFAULT_TIMEOUT).unwrap(), StreamItem::End);
    let from = line["index"].as_u64().unwrap() + 1;
    eventually("another node leads", DEFAULT_TIMEOUT, || {
        (cluster.find_leader().is_some_and(|now| now != leader)).then_some(())
    });
    send(&cluster, put("/v1/kv/app/a", "5"));
    let target = format!("/v1/watch?prefix=app/&from={from}");
    let mut tail = JsonStream::get(cluster.nodes[follower].port, &target, true).unwrap();
    assert_eq!(changes(&next_event(&mut tail)), [("app/a", "5")]);
    // A browser reconnects with the same URL and sends the last event id.
    let again = get("/v1/watch?prefix=app/&state=true");
    let again = again.header("Last-Event-ID", line["index"].to_string());
    let mut tail = JsonStream::from_request(cluster.nodes[follower].port, again, true).unwrap();
    assert_eq!(changes(&next_event(&mut tail)), [("app/a", "5")]);
}

#[test]
fn historical_reads_work_on_every_node_after_a_snapshot_and_restart() {
    let mut cluster = Cluster::start(3, &["--snapshot-entries", "5", "--log-keep-bytes", "0"]);
    let node = |cluster: &Cluster, request| cluster.nodes[0].send(&request).expect_status(200);
    let first = node(&cluster, put("/v1/kv/a", "1"))
        .field("index")
        .as_u64()
        .unwrap();
    for value in 2..20 {
        node(&cluster, put("/v1/kv/a", value.to_string()));
    }
    node(&cluster, delete("/v1/kv/a"));
    node(&cluster, put("/v1/kv/b", "1"));
    cluster.wait_all_caught_up();
    eventually("node 2 has a snapshot", DEFAULT_TIMEOUT, || {
        (cluster.nodes[1].metric("bitacora_snapshots_total", "create") >= 1.0).then_some(())
    });
    assert_eq!(cluster.nodes[1].stop(), 0);
    cluster.nodes[1].start();
    cluster.wait_all_caught_up();
    for node in &cluster.nodes {
        let read = |index: u64| node.send(&get(format!("/v1/kv/a?at={index}")));
        assert_eq!(read(first).expect_status(200).text(), "1");
        assert_eq!(read(first + 18).expect_status(200).text(), "19");
        read(first + 19).expect_status(404);
        let list = node
            .send(&get(format!("/v1/kv?at={}", first + 1)))
            .expect_status(200);
        assert_eq!(list.header_u64("bitacora-index"), Some(first + 1));
        let items = list.field("items");
        assert_eq!(
            (items[0]["value"].as_str(), items[1].is_null()),
            (Some("2"), true),
            "{list}"
        );

        let history = node.send(&get("/v1/history/a?limit=2")).expect_status(200);
        let newest = &history.field("changes")[0];
        assert_eq!(
            (&newest["op"], &newest["prev"]["value"]),
            (&json!("delete"), &json!("19"))
        );
        assert_eq!(newest["index"], json!(first + 19));
        assert!(newest["time_ms"].as_u64() > Some(0), "{history}");
        let older = node
            .send(&get(format!("/v1/history/a?before={}", first + 1)))
            .expect_status(200);
        assert_eq!(
            older.field("changes").as_array().unwrap().len(),
            1,
            "{older}"
        );
    }
}
