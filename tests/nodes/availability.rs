//! Requests on every node, and the log.

use serde_json::json;

use crate::fixtures::availability::durable_count;
use crate::support;
use support::WAIT_TIMEOUT;
use support::cluster::Cluster;
use support::http::{JsonStream, StreamItem, delete, get, post, put};

#[test]
fn every_node_serves_requests_and_redirects_to_the_leader_if_forwarding_is_off() {
    let cluster = Cluster::start_three();
    let leader = cluster.leader();
    let leader_name = cluster.nodes[leader].name.clone();
    for node in &cluster.nodes {
        let name = &node.name;
        let written = node
            .send(&put(format!("/v1/kv/by/{name}"), name.as_str()))
            .expect_status(200);
        assert_eq!(written.field("created"), json!(true));
        assert_eq!(
            written.header("bitacora-leader"),
            Some(leader_name.as_str())
        );
        assert_eq!(
            written.header_u64("bitacora-index"),
            written.field("index").as_u64()
        );
        assert_eq!(
            written.header_u64("bitacora-term"),
            written.field("term").as_u64()
        );
        // A fresh read on any node sees an acknowledged write at once.
        for other in &cluster.nodes {
            let read = other
                .send(&get(format!("/v1/kv/by/{name}")))
                .expect_status(200);
            assert_eq!(read.text(), *name);
            assert_eq!(read.header("etag"), written.header("etag"));
            assert_eq!(read.header("bitacora-consistency"), Some("linearizable"));
            assert_eq!(
                read.header("content-type"),
                Some("application/octet-stream")
            );
        }
        let gone = node
            .send(&delete(format!("/v1/kv/by/{name}")))
            .expect_status(200);
        assert_eq!(gone.field("deleted"), json!(true));
        let again = node
            .send(&delete(format!("/v1/kv/by/{name}")))
            .expect_status(200);
        assert_eq!(again.field("deleted"), json!(false));
        node.send(&get(format!("/v1/kv/by/{name}")))
            .expect_status(404);
    }
    let url = format!("http://127.0.0.1:{}", cluster.nodes[leader].port);
    for position in cluster.followers() {
        let node = &cluster.nodes[position];
        for request in [
            put("/v1/kv/k?forward=false&acks=2", "v"),
            post("/write?forward=false&acks=2", "{\"a\":1}"),
            delete("/v1/kv/k?forward=false&acks=2"),
            get("/v1/kv/k?forward=false&timeout=2s"),
        ] {
            let elsewhere = node.send(&request).expect_status(307);
            assert_eq!(elsewhere.code(), "not_leader");
            let target = format!("{url}{}", request.target);
            assert_eq!(elsewhere.header("location"), Some(target.as_str()));
        }
    }
    let here = cluster.nodes[leader]
        .send(&put("/v1/kv/k?forward=false", "v"))
        .expect_status(200);
    assert_eq!(durable_count(&here).max(2), durable_count(&here));
}

#[test]
fn the_log_has_every_entry_in_order_in_pages_and_tails() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let mut tails =
        [false, true].map(|events| JsonStream::follow_log(node.port, 0, events).unwrap());
    node.send(&put("/v1/kv/a", "1")).expect_status(200);
    node.send(&put("/v1/kv/b", vec![0xff, 0xfe]))
        .expect_status(200);
    node.send(&post("/write", "{\"c\":\"3\",\"d\":4}"))
        .expect_status(200);
    let last = node
        .send(&delete("/v1/kv/a?acks=all"))
        .expect_status(200)
        .field("index")
        .as_u64()
        .unwrap();
    cluster.wait_all_caught_up();
    let whole = node.read_log(0);
    let indexes: Vec<u64> = whole
        .iter()
        .map(|entry| entry["index"].as_u64().unwrap())
        .collect();
    assert_eq!(indexes, (0..=last).collect::<Vec<_>>());
    for other in &cluster.nodes {
        assert_eq!(other.read_log(0), whole, "{} has another log", other.name);
    }
    let kinds: Vec<&str> = whole
        .iter()
        .map(|entry| entry["kind"].as_str().unwrap())
        .collect();
    assert_eq!(kinds[0], "membership");
    assert_eq!(kinds[kinds.len() - 4..], ["write"; 4]);
    let [put_a, put_b, write, delete_a] = &whole[whole.len() - 4..] else {
        panic!()
    };
    assert_eq!(put_a["changes"][0]["value"], "1");
    assert_eq!(put_b["changes"][0]["value_base64"], "//4=");
    assert_eq!(write["changes"][1]["content_type"], "application/json");
    assert_eq!(delete_a["changes"][0]["prev"]["value"], "1");
    assert!(
        whole
            .iter()
            .all(|record| record["time_ms"].as_u64() > Some(0))
    );
    // `from` and `limit` set the bounds of a page.
    let page = node.send(&get("/v1/log?from=1&limit=2")).expect_status(200);
    assert_eq!(page.header("content-type"), Some("application/x-ndjson"));
    assert_eq!(page.text().lines().count(), 2);
    assert!(page.text().starts_with("{\"index\":1,") || page.text().contains("\"index\":1,"));
    let beyond = node
        .send(&get(format!("/v1/log?from={}", last + 1)))
        .expect_status(200);
    assert!(beyond.body.is_empty());
    let of_a = |more: &str| {
        node.send(&get(format!("/v1/log?prefix=a{more}")))
            .expect_status(200)
            .text()
    };
    let texts = [put_a, delete_a].map(|entry| format!("{entry}\n"));
    assert_eq!(
        (of_a(""), of_a("&limit=1")),
        (texts.concat(), texts[0].clone())
    );
    let next = |target: &str| {
        node.send(&get(target))
            .expect_status(200)
            .header_u64("Bitacora-Next-Index")
    };
    let put_a = put_a["index"].as_u64().unwrap();
    assert_eq!(next("/v1/log?prefix=a&limit=1"), Some(put_a + 1));
    assert_eq!(
        next("/v1/log?prefix=other"),
        Some(last + 1),
        "nothing before it is requested again"
    );
    assert_eq!(
        next(&format!("/v1/log?from={put_a}&limit=1")),
        Some(put_a + 1)
    );
    let events = get("/v1/log?limit=1").header("Accept", "text/event-stream");
    assert!(
        node.send(&events)
            .expect_status(200)
            .text()
            .starts_with("id: 0\ndata: {")
    );
    let resumed = get("/v1/log?limit=1").header("Last-Event-ID", "1");
    assert!(
        node.send(&resumed)
            .expect_status(200)
            .text()
            .contains("\"index\":2,")
    );
    for tail in &mut tails {
        for expected in &whole {
            assert_eq!(
                tail.next(WAIT_TIMEOUT).unwrap(),
                StreamItem::Entry(expected.clone())
            );
        }
    }
    // New entries follow.
    node.send(&put("/v1/kv/later", "5")).expect_status(200);
    for tail in &mut tails {
        let StreamItem::Entry(entry) = tail.next(WAIT_TIMEOUT).unwrap() else {
            panic!("the tail ended")
        };
        assert_eq!(
            (&entry["index"], &entry["changes"][0]["key"]),
            (&json!(last + 1), &json!("later"))
        );
    }
}
