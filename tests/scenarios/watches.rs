//! Tests watches, histories, reads at an old index and long polls.

use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::fixtures::watches::{changes, next_event};
use crate::support;
use support::cluster::Cluster;
use support::http::{DEFAULT_TIMEOUT, JsonStream, StreamItem, delete, get, post, put};

#[test]
#[ignore = "slow"]
fn an_idle_watch_sends_bookmarks() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for events in [false, true] {
        let mut tail = JsonStream::get(node.port, "/v1/watch?key=a", events).unwrap();
        let index = node
            .send(&put("/v1/kv/b", "1"))
            .expect_status(200)
            .field("index")
            .as_u64();
        let bookmark = |tail: &mut JsonStream| match tail.next(DEFAULT_TIMEOUT).unwrap() {
            StreamItem::Entry(bookmark) => bookmark,
            StreamItem::End => panic!("the watch has ended"),
        };
        while bookmark(&mut tail)["index"].as_u64() < index {}
        let bookmark = bookmark(&mut tail);
        assert!(
            bookmark["staleness_ms"]
                .as_u64()
                .is_some_and(|old| old < 1_000),
            "{bookmark}"
        );
    }
}

#[test]
fn compacted_history_returns_410_with_the_first_available_index() {
    let cluster = Cluster::start(1, &support::cluster::SHORT_HISTORY);
    let node = &cluster.nodes[0];
    let written = node.send(&put("/v1/kv/a", "1")).expect_status(200);
    let index = written.field("index").as_u64().unwrap();
    node.prune_history(index);
    let gone = node
        .send(&get(format!("/v1/watch?from={index}")))
        .expect_status(410);
    assert_eq!(gone.code(), "compacted");
    let first = gone.field("first_index").as_u64().unwrap();
    node.send(&get(format!("/v1/kv?prefix=a&at={}", first - 2)))
        .expect_status(410);
    let oldest = node.send(&get(format!("/v1/kv/a?at={}", first - 1)));
    // The node may have pruned more since.
    assert!(
        oldest.text() == "1" || oldest.field("first_index").as_u64() > Some(first),
        "{oldest}"
    );
    let history = node.send(&get("/v1/history/a")).expect_status(200);
    assert_eq!(history.field("changes")[0]["index"], index, "it is spared");
    assert!(history.field("complete_from").as_u64() >= Some(first));
}

#[test]
fn a_first_state_of_several_pages_is_sent_once() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let pairs = Json::Object(
        (0..1500)
            .map(|number| (format!("k{number}"), json!("")))
            .collect(),
    );
    node.send(&post("/write", pairs.to_string()))
        .expect_status(200);
    let mut tails = [(); 2].map(|()| JsonStream::get(node.port, "/v1/watch?state=true", false));
    for tail in tails.iter_mut().flatten() {
        let pages = [(); 2].map(|()| next_event(tail)["state"].as_array().unwrap().len());
        assert_eq!(pages, [1000, 500]);
    }
    node.send(&put("/v1/kv/a", "1")).expect_status(200);
    for tail in tails {
        assert_eq!(changes(&next_event(&mut tail.unwrap())), [("a", "1")]);
    }
}

#[test]
fn a_long_poll_returns_on_change_or_timeout() {
    let cluster = Cluster::start_three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let poll = |tag: &str, wait: &str| {
        let request = get(format!("/v1/kv/a?wait={wait}"));
        if tag.is_empty() {
            request
        } else {
            request.header("If-None-Match", tag)
        }
    };
    leader.send(&poll("", "100ms")).expect_status(404);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| follower.send(&poll("", "15s")));
        leader.send(&put("/v1/kv/a", "1")).expect_status(200);
        let created = waiting.join().unwrap().expect_status(200);
        let tag = created.header("etag").unwrap().to_owned();
        let same = follower
            .send(&get("/v1/kv/a").header("If-None-Match", &tag))
            .expect_status(304);
        assert_eq!(
            (same.header("etag"), same.body.len()),
            (Some(tag.as_str()), 0)
        );
        follower.send(&poll(&tag, "100ms")).expect_status(304);
        let waiting = scope.spawn({
            let tag = tag.clone();
            move || follower.send(&poll(&tag, "15s"))
        });
        leader.send(&delete("/v1/kv/a")).expect_status(200);
        waiting.join().unwrap().expect_status(404);
    });
    leader.send(&poll("", "61s")).expect_status(400);
}

#[test]
#[ignore = "slow"]
fn watches_and_long_polls_on_a_partitioned_node_get_an_error() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let node = &cluster.nodes[cluster.followers()[0]];
    let mut watch = JsonStream::get(node.port, "/v1/watch?max_staleness=2s", false).unwrap();
    node.send(&post("/v1/faults", r#"{"kind":"disconnect","for":"5m"}"#))
        .expect_status(200);
    // Long before the minute is over.
    let poll = get("/v1/kv/missing?wait=60s&timeout=1s").timeout(Duration::from_secs(50));
    assert!(node.send(&poll).status >= 500);
    let last = next_event(&mut watch);
    assert_eq!(last["error"], "not_ready", "{last}");
    assert!(
        last["detail"]
            .as_str()
            .unwrap()
            .contains("the node is cut off"),
        "{last}"
    );
    assert_eq!(watch.next(DEFAULT_TIMEOUT).unwrap(), StreamItem::End);
}

#[test]
fn watches_with_different_options_do_not_share_encoded_events() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let first = node
        .send(&put("/v1/kv/a", "1"))
        .expect_status(200)
        .field("index")
        .as_u64()
        .unwrap();
    let open = |query: &str, events| {
        JsonStream::get(
            node.port,
            &format!("/v1/watch?from={}{query}", first + 1),
            events,
        )
        .unwrap()
    };
    let queries = ["", "", "&prev=true", "&key=a", "&key=b"];
    let mut tails: Vec<_> = queries.iter().map(|query| open(query, false)).collect();
    tails.push(open("", true));
    for round in 0..20 {
        let both = format!("{{\"a\":\"{round}\",\"b\":\"{round}\"}}");
        let index = node
            .send(&post("/write", both))
            .expect_status(200)
            .field("index");
        let lines: Vec<_> = tails.iter_mut().map(next_event).collect();
        assert!(lines.iter().all(|line| line["index"] == index), "{lines:?}");
        let keys: Vec<_> = lines.iter().map(|line| changes(line).len()).collect();
        assert_eq!(keys, [2, 2, 2, 1, 1, 2]);
        assert_eq!(
            (changes(&lines[3])[0].0, changes(&lines[4])[0].0),
            ("a", "b")
        );
        let has_prev = |line: &Json| line["changes"][0].get("prev").is_some();
        assert_eq!(
            lines.iter().map(has_prev).filter(|has| *has).count(),
            1,
            "{lines:?}"
        );
    }
}

#[test]
fn a_bad_watch_is_refused_with_the_reason() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let refused = |target: &str, reason: &str| {
        let response = node
            .send(&get(target).timeout(Duration::from_secs(5)))
            .expect_status(400);
        assert!(response.text().contains(reason), "{target}: {response}");
    };
    refused("/v1/watch?from=x", "from: must be an index");
    refused("/v1/watch?from=1&state=true", "needs no from=");
    refused("/v1/watch?key=", "at least one byte");
    refused(
        "/v1/watch?key=a&prefix=b",
        "prefix: use key for one key, or prefix",
    );
    refused("/v1/kv/a?at=-1", "at: must be an index");
    refused("/v1/history/a?limit=0", "from 1 to 1000");
    node.send(&get("/v1/kv/a?at=99999&timeout=50ms"))
        .expect_status(504);
}
