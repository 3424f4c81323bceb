//! Tests what keys and values can be: any bytes, and values with a content type.

use crate::support;

use serde_json::{Value as Json, json};
use support::cluster::Cluster;
use support::http::{delete, get, post, put};

#[test]
fn a_value_comes_back_with_the_content_type_that_it_was_stored_with() {
    let cluster = Cluster::start_three();
    let form = "application/x-www-form-urlencoded";
    let cases = [
        (
            "page",
            Some("text/html; charset=utf-8"),
            "text/html; charset=utf-8",
        ),
        ("form", Some(form), "application/octet-stream"),
        ("plain", None, "application/octet-stream"),
    ];
    for node in &cluster.nodes {
        for (key, sent, expected) in cases {
            let mut request = put(format!("/v1/kv/{key}"), "<script>alert(1)</script>");
            if let Some(sent) = sent {
                request = request.header("Content-Type", sent);
            }
            node.send(&request).expect_status(200);
            for other in &cluster.nodes {
                let read = other.send(&get(format!("/v1/kv/{key}"))).expect_status(200);
                assert_eq!(read.header("content-type"), Some(expected), "{key}");
                // A browser must not run a page that somebody has stored.
                assert_eq!(read.header("content-security-policy"), Some("sandbox"));
                assert_eq!(read.header("x-content-type-options"), Some("nosniff"));
            }
        }
        let wrong = put("/v1/kv/page", "x").header("Content-Type", "x".repeat(256));
        assert_eq!(node.send(&wrong).expect_status(400).code(), "bad_request");
    }
    let items = cluster.nodes[0]
        .send(&get("/v1/kv?prefix=page"))
        .expect_status(200)
        .field("items");
    assert_eq!(items[0]["content_type"], "text/html; charset=utf-8");
    let copy = json!({"key": "copy", "value": "x", "content_type": items[0]["content_type"]});
    cluster.nodes[1]
        .send(&post("/v1/txn", json!({"then": [copy]}).to_string()))
        .expect_status(200);
    let copy = cluster.nodes[2]
        .send(&get("/v1/kv/copy"))
        .expect_status(200);
    assert_eq!(
        copy.header("content-type"),
        Some("text/html; charset=utf-8")
    );
}

#[test]
fn keys_may_be_any_bytes_and_pagination_visits_all_of_them() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[0];
    let keys = ["a%00", "a%C3%B1", "a%FF", "a%FF%00", "a%FF%FE", "base64:a"];
    for key in keys {
        node.send(&put(format!("/v1/kv/{key}"), key))
            .expect_status(200);
        assert_eq!(
            node.send(&get(format!("/v1/kv/{key}")))
                .expect_status(200)
                .text(),
            key
        );
    }
    let mut seen = Vec::new();
    let mut cursor = String::new();
    while seen.len() <= keys.len() {
        let encoded: String = cursor.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let page = node
            .send(&get(format!("/v1/kv?limit=1&cursor={encoded}")))
            .expect_status(200);
        seen.push(page.field("items")[0]["value"].as_str().unwrap().to_owned());
        match page.field("next_cursor") {
            Json::String(next) => cursor = next,
            _ => break,
        }
    }
    assert_eq!(seen, keys);

    let txn = json!({
        "if": [{"key_base64": "Yf8=", "exists": true}],
        "then": [{"key_base64": "Yf8=", "value": "new"}, {"op": "get", "key_base64": "Yf8="}],
    });
    let done = node
        .send(&post("/v1/txn", txn.to_string()))
        .expect_status(200);
    assert_eq!(done.field("results")[1]["item"]["value"], "new", "{done}");
    let entry = &cluster.nodes[cluster.leader()].read_log(done.field("index").as_u64().unwrap());
    assert_eq!(entry[0]["changes"][0]["key_base64"], "Yf8=");
}

#[test]
fn a_conditional_list_returns_304_unless_a_key_has_changed() {
    let cluster = Cluster::start_three();
    for (node, value) in cluster.nodes.iter().zip(["1", "2", "3"]) {
        let index = node
            .send(&put("/v1/kv/a", value))
            .expect_status(200)
            .field("index");
        // Writes an entry that changes no key.
        node.send(&delete("/v1/kv/none")).expect_status(200);
        let tag = format!("W/\"{index}\"");
        for other in &cluster.nodes {
            let list = get("/v1/kv");
            let known = list.clone().header("If-None-Match", &tag);
            assert_eq!(
                other.send(&list).expect_status(200).header("etag"),
                Some(&*tag)
            );
            assert_eq!(
                other.send(&known).expect_status(304).header("etag"),
                Some(&*tag)
            );
        }
    }
}
