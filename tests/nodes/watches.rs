//! Tests watches, histories, reads at an old index and long polls.

use std::time::Duration;

use crate::support;

use serde_json::{Value as Json, json};
use support::cluster::Cluster;
use support::eventually;
use support::http::{Next, PATIENCE, Tail, delete, get, post, put};

/// The next line that is not a bookmark.
fn next(tail: &mut Tail) -> Json {
    loop {
        match tail.next(PATIENCE).unwrap() {
            Next::Entry(line) if line.get("staleness_ms").is_some() => {}
            Next::Entry(line) => return line,
            Next::End => panic!("the watch has ended"),
        }
    }
}

/// The keys and values of a line.
fn changes(line: &Json) -> Vec<(&str, &str)> {
    let of =
        |change: &'_ Json, name| change[name].as_str().unwrap_or("-").to_owned().leak() as &str;
    line["changes"].as_array().unwrap().iter().map(|it| (of(it, "key"), of(it, "value"))).collect()
}

#[test]
fn a_watch_gives_the_state_then_each_change_and_goes_on_at_another_node() {
    let mut cluster = Cluster::brisk();
    let [leader, follower] = [cluster.leader(), cluster.followers()[0]];
    let ask = |cluster: &Cluster, request| cluster.nodes[follower].ask(&request).expect(200);
    ask(&cluster, put("/v1/kv/app/a", "1"));
    let other = ask(&cluster, put("/v1/kv/other", "1")).member("index").as_u64().unwrap();
    eventually("the leader has applied it", PATIENCE, || {
        (cluster.nodes[leader].beat()["applied_index"].as_u64() >= Some(other)).then_some(())
    });
    let port = cluster.nodes[leader].port;
    let mut tail = Tail::of(port, "/v1/watch?prefix=app/&state=true&prev=true", false).unwrap();
    let state = next(&mut tail);
    assert_eq!(
        (&state["state"][0]["key"], &state["state"][0]["value"]),
        (&json!("app/a"), &json!("1"))
    );
    assert_eq!(state["state"].as_array().unwrap().len(), 1, "{state}");
    ask(&cluster, put("/v1/kv/other", "2"));
    ask(&cluster, post("/write", r#"{"app/c":"3","app/b":"2","app/c":"4","other":"3"}"#));
    let line = next(&mut tail);
    assert_eq!(changes(&line), [("app/b", "2"), ("app/c", "4")], "one line, ordered, joined");
    let deleted = ask(&cluster, delete("/v1/kv/app/a"));
    let line = next(&mut tail);
    assert_eq!(line["index"], deleted.member("index"));
    let change = &line["changes"][0];
    assert_eq!((&change["op"], &change["prev"]["value"]), (&json!("delete"), &json!("1")));

    cluster.nodes[leader].kill();
    assert_eq!(tail.next(PATIENCE).unwrap(), Next::End);
    let from = line["index"].as_u64().unwrap() + 1;
    eventually("another node leads", PATIENCE, || {
        (cluster.find_leader().is_some_and(|now| now != leader)).then_some(())
    });
    ask(&cluster, put("/v1/kv/app/a", "5"));
    let target = format!("/v1/watch?prefix=app/&from={from}");
    let mut tail = Tail::of(cluster.nodes[follower].port, &target, true).unwrap();
    assert_eq!(changes(&next(&mut tail)), [("app/a", "5")]);
    // A browser reconnects with the same URL and sends the last event id.
    let again = get("/v1/watch?prefix=app/&state=true");
    let again = again.header("Last-Event-ID", line["index"].to_string());
    let mut tail = Tail::answering(cluster.nodes[follower].port, again, true).unwrap();
    assert_eq!(changes(&next(&mut tail)), [("app/a", "5")]);
}

#[test]
fn an_idle_watch_says_up_to_which_index_nothing_is_missing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for events in [false, true] {
        let mut tail = Tail::of(node.port, "/v1/watch?key=a", events).unwrap();
        let index = node.ask(&put("/v1/kv/b", "1")).expect(200).member("index").as_u64();
        let mark = |tail: &mut Tail| match tail.next(PATIENCE).unwrap() {
            Next::Entry(mark) => mark,
            Next::End => panic!("the watch has ended"),
        };
        while mark(&mut tail)["index"].as_u64() < index {}
        let mark = mark(&mut tail);
        assert!(mark["staleness_ms"].as_u64().is_some_and(|old| old < 1_000), "{mark}");
    }
}

#[test]
fn the_past_can_be_read_at_every_node_also_after_a_restart_and_a_snapshot() {
    let mut cluster = Cluster::start(3, &["--snapshot-entries", "5", "--log-keep-entries", "0"]);
    let node = |cluster: &Cluster, request| cluster.nodes[0].ask(&request).expect(200);
    let first = node(&cluster, put("/v1/kv/a", "1")).member("index").as_u64().unwrap();
    for value in 2..20 {
        node(&cluster, put("/v1/kv/a", value.to_string()));
    }
    node(&cluster, delete("/v1/kv/a"));
    node(&cluster, put("/v1/kv/b", "1"));
    cluster.wait_all_caught_up();
    eventually("node 2 has a snapshot", PATIENCE, || {
        (cluster.nodes[1].metric("bitacora_snapshots_total", "create") >= 1.0).then_some(())
    });
    assert_eq!(cluster.nodes[1].stop(), 0);
    cluster.nodes[1].start();
    cluster.wait_all_caught_up();
    for node in &cluster.nodes {
        let read = |index: u64| node.ask(&get(format!("/v1/kv/a?at={index}")));
        assert_eq!(read(first).expect(200).text(), "1");
        assert_eq!(read(first + 18).expect(200).text(), "19");
        read(first + 19).expect(404);
        let list = node.ask(&get(format!("/v1/kv?at={}", first + 1))).expect(200);
        assert_eq!(list.number("bitacora-index"), Some(first + 1));
        let items = list.member("items");
        assert_eq!((items[0]["value"].as_str(), items[1].is_null()), (Some("2"), true), "{list}");

        let history = node.ask(&get("/v1/history/a?limit=2")).expect(200);
        let newest = &history.member("changes")[0];
        assert_eq!((&newest["op"], &newest["prev"]["value"]), (&json!("delete"), &json!("19")));
        assert_eq!(newest["index"], json!(first + 19));
        assert!(newest["time_ms"].as_u64() > Some(0), "{history}");
        let older = node.ask(&get(format!("/v1/history/a?before={}", first + 1))).expect(200);
        assert_eq!(older.member("changes").as_array().unwrap().len(), 1, "{older}");
    }
}

#[test]
fn what_is_no_longer_kept_is_410_with_the_index_to_start_from() {
    let cluster = Cluster::start(1, &["--changes-max-bytes", "0"]);
    let node = &cluster.nodes[0];
    let index = node.ask(&put("/v1/kv/a", "1")).expect(200).member("index").as_u64().unwrap();
    let gone = node.ask(&get(format!("/v1/watch?from={index}"))).expect(410);
    assert_eq!(
        (gone.code().as_str(), gone.member("first_index")),
        ("changes_forgotten", json!(index + 1))
    );
    node.ask(&get(format!("/v1/kv/a?at={}", index - 1))).expect(410);
    assert_eq!(node.ask(&get(format!("/v1/kv/a?at={index}"))).expect(200).text(), "1");
    let history = node.ask(&get("/v1/history/a")).expect(200);
    assert_eq!(history.member("changes"), json!([]));
    assert_eq!(history.member("complete_from"), json!(index + 1));
}

#[test]
fn a_long_poll_answers_when_the_key_changes_or_after_its_time() {
    let cluster = Cluster::three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let poll = |tag: &str, wait: &str| {
        let request = get(format!("/v1/kv/a?wait={wait}"));
        if tag.is_empty() { request } else { request.header("If-None-Match", tag) }
    };
    leader.ask(&poll("", "100ms")).expect(404);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| follower.ask(&poll("", "15s")));
        leader.ask(&put("/v1/kv/a", "1")).expect(200);
        let created = waiting.join().unwrap().expect(200);
        let tag = created.header("etag").unwrap().to_owned();
        let same = follower.ask(&get("/v1/kv/a").header("If-None-Match", &tag)).expect(304);
        assert_eq!((same.header("etag"), same.body.len()), (Some(tag.as_str()), 0));
        follower.ask(&poll(&tag, "100ms")).expect(304);
        let waiting = scope.spawn({
            let tag = tag.clone();
            move || follower.ask(&poll(&tag, "15s"))
        });
        leader.ask(&delete("/v1/kv/a")).expect(200);
        waiting.join().unwrap().expect(404);
    });
    leader.ask(&poll("", "61s")).expect(400);
}

#[test]
fn a_client_that_waits_at_a_node_that_is_cut_off_is_told() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let node = &cluster.nodes[cluster.followers()[0]];
    let mut watch = Tail::of(node.port, "/v1/watch?max_staleness=2s", false).unwrap();
    node.ask(&post("/v1/faults", r#"{"kind":"disconnect","for":"5m"}"#)).expect(200);
    // Long before the minute is over.
    let poll = get("/v1/kv/missing?wait=60s&timeout=1s").within(Duration::from_secs(50));
    assert!(node.ask(&poll).status >= 500);
    let last = next(&mut watch);
    assert_eq!(last["error"], "not_ready", "{last}");
    assert!(last["detail"].as_str().unwrap().contains("the node is cut off"), "{last}");
    assert_eq!(watch.next(PATIENCE).unwrap(), Next::End);
}

#[test]
fn watches_of_one_node_share_no_text_that_is_not_the_same() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let first = node.ask(&put("/v1/kv/a", "1")).expect(200).member("index").as_u64().unwrap();
    let open = |query: &str, events| {
        Tail::of(node.port, &format!("/v1/watch?from={}{query}", first + 1), events).unwrap()
    };
    let queries = ["", "", "&prev=true", "&key=a", "&key=b"];
    let mut tails: Vec<_> = queries.iter().map(|query| open(query, false)).collect();
    tails.push(open("", true));
    for round in 0..20 {
        let both = format!("{{\"a\":\"{round}\",\"b\":\"{round}\"}}");
        let index = node.ask(&post("/write", both)).expect(200).member("index");
        let lines: Vec<_> = tails.iter_mut().map(next).collect();
        assert!(lines.iter().all(|line| line["index"] == index), "{lines:?}");
        let keys: Vec<_> = lines.iter().map(|line| changes(line).len()).collect();
        assert_eq!(keys, [2, 2, 2, 1, 1, 2]);
        assert_eq!((changes(&lines[3])[0].0, changes(&lines[4])[0].0), ("a", "b"));
        let has_prev = |line: &Json| line["changes"][0].get("prev").is_some();
        assert_eq!(lines.iter().map(has_prev).filter(|has| *has).count(), 1, "{lines:?}");
    }
}

#[test]
fn a_bad_watch_is_refused_with_the_reason() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let refused = |target: &str, why: &str| {
        let answer = node.ask(&get(target).within(Duration::from_secs(5))).expect(400);
        assert!(answer.text().contains(why), "{target}: {answer}");
    };
    refused("/v1/watch?from=x", "from: must be a whole number");
    refused("/v1/watch?from=1&state=true", "needs no from=");
    refused("/v1/watch?key=", "at least one byte");
    refused("/v1/watch?key=a&prefix=b", "prefix: use key for one key, or prefix");
    refused("/v1/kv/a?at=-1", "at: must be a whole number");
    refused("/v1/history/a?limit=0", "from 1 to 1000");
    node.ask(&get("/v1/kv/a?at=99999&timeout=50ms")).expect(504);
}
