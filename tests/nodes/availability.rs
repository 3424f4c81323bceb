//! Tests the responses that clients get while nodes are down, and that the cluster recovers afterwards.

use crate::support;

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use support::cluster::{CALM, Cluster, Node};
use support::disk::DISK_FAILED;
use support::http::{Next, Response, Tail, delete, get, post, put};
use support::load::Load;
use support::process::{Process, command};
use support::{BITACORA, SOON, eventually};

/// The longest wait for the response to a request with a timeout of one second, on a busy machine.
/// Shorter than the default timeout of five seconds.
const A_SECOND_AND_SOME: Duration = Duration::from_millis(4500);

fn states(response: &Response) -> Vec<(String, String)> {
    let receipt = match response.member("receipt") {
        Json::Null => response.json(),
        receipt => receipt,
    };
    let text = |value: &Json| value.as_str().unwrap().to_owned();
    let acks = receipt["acks"].as_array().unwrap_or_else(|| panic!("no receipt: {response}"));
    acks.iter().map(|ack| (text(&ack["node"]), text(&ack["state"]))).collect()
}

fn durable(response: &Response) -> usize {
    states(response).iter().filter(|(_, state)| state == "durable").count()
}

/// Checks a node without a majority: it refuses writes and fresh reads in time, and serves stale
/// reads.
fn lonely(node: &Node, key: &str, value: &str) {
    let started = Instant::now();
    let write = node.ask(&put(format!("/v1/kv/{key}?timeout=1s"), "lost")).expect(503);
    assert!(started.elapsed() < A_SECOND_AND_SOME, "{:?}", started.elapsed());
    assert_eq!(write.outcome(), "not_applied", "{write}");
    assert!(matches!(write.code().as_str(), "no_quorum" | "no_leader"), "{write}");
    assert!(write.number("retry-after").is_some_and(|after| after >= 1), "{write}");
    assert!(write.member("retry_after_ms").is_u64(), "{write}");

    assert_eq!((write.header("bitacora-leader"), write.member("leader")), (None, Json::Null));
    let ready = node.ask(&get("/readyz")).expect(503);
    assert_eq!((ready.header("bitacora-leader"), ready.member("leader")), (None, Json::Null));
    let members = node.ask(&get("/v1/cluster/members?timeout=10ms")).expect(200).json();
    assert_eq!((&members["leader"], &members["view"]), (&Json::Null, &"own".into()), "{members}");

    let started = Instant::now();
    let read = node.ask(&get(format!("/v1/kv/{key}?timeout=1s")));
    assert!(started.elapsed() < A_SECOND_AND_SOME, "{:?}", started.elapsed());
    assert!(matches!(read.status, 503 | 504), "{read}");
    assert_eq!(read.outcome(), "", "a read has no outcome: {read}");

    let stale = || node.ask(&get(format!("/v1/kv/{key}?consistency=stale"))).expect(200);
    let first = stale();
    assert_eq!(first.text(), value);
    assert_eq!(first.header("bitacora-consistency"), Some("stale"));
    let staleness = |response: &Response| response.number("bitacora-staleness-ms").unwrap();
    eventually("the staleness grows", SOON, || {
        (staleness(&stale()) >= staleness(&first) + 100).then_some(())
    });
    node.ask(&get("/v1/kv?consistency=stale")).expect(200);
    node.ask(&get("/v1/log")).expect(200);
    node.ask(&get("/v1/cluster")).expect(200);
    node.ask(&get("/livez")).expect(200);
    let ready = node.ask(&get("/readyz")).expect(503);
    assert_eq!(ready.code(), "not_ready");
    assert!(ready.number("retry-after").is_some(), "{ready}");
}

#[test]
fn a_node_without_a_majority_says_so_in_time_and_serves_again_when_the_others_return() {
    for leader_stays in [true, false] {
        let mut cluster = Cluster::brisk();
        let leader = cluster.leader();
        let stays = if leader_stays { leader } else { cluster.followers()[0] };
        cluster.nodes[stays].ask(&put("/v1/kv/k?acks=all", "before")).expect(200);
        cluster.wait_all_caught_up();
        let gone: Vec<usize> = (0..3).filter(|place| *place != stays).collect();
        for place in &gone {
            cluster.nodes[*place].kill();
        }
        let node = &cluster.nodes[stays];
        eventually("the node notices", SOON, || (!node.is_ready()).then_some(()));
        lonely(node, "k", "before");
        for place in &gone {
            cluster.nodes[*place].start();
        }
        cluster.wait_until_ready();
        for node in &cluster.nodes {
            assert_eq!(node.ask(&get("/v1/kv/k")).expect(200).text(), "before");
        }
        cluster.nodes[stays].ask(&put("/v1/kv/k?acks=all", "after")).expect(200);
        cluster.wait_all_caught_up();
    }
}

#[test]
fn the_very_first_write_after_the_majority_died_gets_an_honest_answer_in_time() {
    let mut cluster = Cluster::three();
    let leader = cluster.leader();
    for place in cluster.followers() {
        cluster.nodes[place].kill();
    }
    let started = Instant::now();
    let write = cluster.nodes[leader].ask(&put("/v1/kv/k?timeout=1s", "v"));
    assert!(started.elapsed() < A_SECOND_AND_SOME, "{:?}", started.elapsed());
    // The outcome is unknown if the leader proposed the write before it noticed the lost majority.
    // Otherwise the write is refused.
    let said = (write.status, write.outcome());
    let honest = [(503, "not_applied".to_owned()), (504, "unknown".to_owned())];
    assert!(honest.contains(&said), "{write}");
}

#[test]
fn a_paused_follower_is_pending_and_only_a_write_that_wants_it_waits() {
    let mut cluster = Cluster::three();
    let leader = cluster.leader();
    let everywhere = cluster.nodes[leader].ask(&put("/v1/kv/k?acks=all", "1")).expect(200);
    let names: Vec<String> = states(&everywhere).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["node1", "node2", "node3"]);
    assert_eq!(durable(&everywhere), 3);
    let receipt = everywhere.json();
    assert_eq!((&receipt["quorum"], &receipt["voters"]), (&json!(2), &json!(3)));
    for ack in receipt["acks"].as_array().unwrap() {
        let role =
            if ack["node"] == cluster.nodes[leader].name.as_str() { "leader" } else { "follower" };
        assert_eq!(ack["role"], role);
        let ms = ack["ms"].as_f64().unwrap();
        assert!((0.0..20_000.0).contains(&ms), "{ack}");
    }

    let paused = cluster.followers()[0];
    cluster.nodes[paused].pause();
    let started = Instant::now();
    let all = cluster.nodes[leader].ask(&put("/v1/kv/k?acks=all&timeout=1s", "2")).expect(504);
    let took = started.elapsed();
    assert!(took >= Duration::from_millis(900) && took < A_SECOND_AND_SOME, "{took:?}");
    assert_eq!((all.code(), all.outcome()), ("timeout".into(), "applied".into()), "{all}");
    let pending: Vec<_> =
        states(&all).into_iter().filter(|(_, state)| state == "pending").collect();
    assert_eq!(pending, [(cluster.nodes[paused].name.clone(), "pending".to_owned())]);
    assert_eq!(durable(&all), 2);
    // The applied write is readable at the index in the receipt.
    let read = cluster.nodes[leader].ask(&get("/v1/kv/k")).expect(200);
    assert_eq!(read.text(), "2");
    let index = all.member("receipt")["index"].clone();
    assert_eq!(read.header("etag"), Some(format!("\"{index}\"").as_str()));

    let two = cluster.nodes[leader].ask(&put("/v1/kv/k?acks=2", "3")).expect(200);
    assert_eq!(durable(&two), 2);
    cluster.nodes[leader].ask(&put("/v1/kv/k", "4")).expect(200);
    cluster.nodes[paused].resume();
    let back = cluster.leader();
    let all = cluster.nodes[back].ask(&put("/v1/kv/k?acks=all&timeout=20s", "5")).expect(200);
    assert_eq!(durable(&all), 3);
    cluster.wait_all_caught_up();
}

#[test]
fn every_node_takes_writes_and_reads_and_says_where_the_leader_is_when_it_may_not_forward() {
    let cluster = Cluster::three();
    let leader = cluster.leader();
    let leader_name = cluster.nodes[leader].name.clone();
    for node in &cluster.nodes {
        let name = &node.name;
        let put_it = node.ask(&put(format!("/v1/kv/by/{name}"), name.as_str())).expect(200);
        assert_eq!(put_it.member("created"), json!(true));
        assert_eq!(put_it.header("bitacora-leader"), Some(leader_name.as_str()));
        assert_eq!(put_it.number("bitacora-index"), put_it.member("index").as_u64());
        assert_eq!(put_it.number("bitacora-term"), put_it.member("term").as_u64());
        // A fresh read on any node sees an acknowledged write at once.
        for other in &cluster.nodes {
            let read = other.ask(&get(format!("/v1/kv/by/{name}"))).expect(200);
            assert_eq!(read.text(), *name);
            assert_eq!(read.header("etag"), put_it.header("etag"));
            assert_eq!(read.header("bitacora-consistency"), Some("linearizable"));
            assert_eq!(read.header("content-type"), Some("application/octet-stream"));
        }
        let gone = node.ask(&delete(format!("/v1/kv/by/{name}"))).expect(200);
        assert_eq!(gone.member("deleted"), json!(true));
        let again = node.ask(&delete(format!("/v1/kv/by/{name}"))).expect(200);
        assert_eq!(again.member("deleted"), json!(false));
        node.ask(&get(format!("/v1/kv/by/{name}"))).expect(404);
    }
    let url = format!("http://127.0.0.1:{}", cluster.nodes[leader].port);
    for place in cluster.followers() {
        let node = &cluster.nodes[place];
        for request in [
            put("/v1/kv/k?forward=false&acks=2", "v"),
            post("/write?forward=false&acks=2", "{\"a\":1}"),
            delete("/v1/kv/k?forward=false&acks=2"),
            get("/v1/kv/k?forward=false&timeout=2s"),
        ] {
            let elsewhere = node.ask(&request).expect(307);
            assert_eq!(elsewhere.code(), "not_leader");
            let target = format!("{url}{}", request.target);
            assert_eq!(elsewhere.header("location"), Some(target.as_str()));
        }
    }
    let here = cluster.nodes[leader].ask(&put("/v1/kv/k?forward=false", "v")).expect(200);
    assert_eq!(durable(&here).max(2), durable(&here));
}

#[test]
fn preconditions_hold_or_nothing_happens_on_every_node() {
    let cluster = Cluster::three();
    for node in &cluster.nodes {
        let key = format!("/v1/kv/guarded/{}", node.name);
        let absent = |value: &str| node.ask(&put(&key, value).header("If-None-Match", "*"));
        let first = absent("1").expect(200);
        let etag = first.header("etag").unwrap().to_owned();
        let index = first.member("index");
        let second = absent("2").expect(412);
        assert_eq!(second.code(), "precondition_failed");
        assert_eq!(second.outcome(), "not_applied");
        assert_eq!(second.member("actual"), index);
        let matched = node.ask(&put(&key, "3").header("If-Match", &etag)).expect(200);
        node.ask(&put(&key, "4").header("If-Match", &etag)).expect(412);
        node.ask(&delete(&key).header("If-Match", &etag)).expect(412);
        assert_eq!(node.ask(&get(&key)).expect(200).text(), "3");
        let etag = matched.header("etag").unwrap().to_owned();
        node.ask(&put(&key, "5").header("If-Match", "*")).expect(200);
        node.ask(&delete(&key).header("If-Match", &etag)).expect(412);
        node.ask(&delete(&key).header("If-Match", "*")).expect(200);
        let missing = node.ask(&put(&key, "6").header("If-Match", "*")).expect(412);
        assert_eq!(missing.member("actual"), Json::Null);
        node.ask(&get(&key)).expect(404);
        absent("7").expect(200);
    }
}

#[test]
fn a_client_that_wants_no_receipt_gets_headers_only() {
    let cluster = Cluster::three();
    for node in &cluster.nodes {
        let minimal = |request: support::http::Request| request.header("Prefer", "return=minimal");
        let answer = node.ask(&minimal(put("/v1/kv/k", "v"))).expect(204);
        assert!(answer.body.is_empty());
        assert_eq!(answer.header("preference-applied"), Some("return=minimal"));
        let index = answer.number("bitacora-index").unwrap();
        assert_eq!(answer.header("etag"), Some(format!("\"{index}\"").as_str()));
        node.ask(&minimal(post("/write", "{\"a\":\"1\"}"))).expect(204);
        node.ask(&minimal(delete("/v1/kv/k"))).expect(204);
    }
}

#[test]
fn the_log_has_every_entry_in_order_in_pages_and_tails() {
    let cluster = Cluster::three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let mut tails = [false, true].map(|events| Tail::open(node.port, 0, events).unwrap());
    node.ask(&put("/v1/kv/a", "1")).expect(200);
    node.ask(&put("/v1/kv/b", vec![0xff, 0xfe])).expect(200);
    node.ask(&post("/write", "{\"c\":\"3\",\"d\":4}")).expect(200);
    let last = node.ask(&delete("/v1/kv/a?acks=all")).expect(200).member("index").as_u64().unwrap();
    cluster.wait_all_caught_up();
    let whole = node.whole_log(0);
    let indexes: Vec<u64> = whole.iter().map(|entry| entry["index"].as_u64().unwrap()).collect();
    assert_eq!(indexes, (0..=last).collect::<Vec<_>>());
    for other in &cluster.nodes {
        assert_eq!(other.whole_log(0), whole, "{} has another log", other.name);
    }
    let kinds: Vec<&str> = whole.iter().map(|entry| entry["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds[0], "membership");
    assert_eq!(kinds[kinds.len() - 4..], ["put", "put", "write", "delete"]);
    let [put_a, put_b, write, delete_a] = &whole[whole.len() - 4..] else { panic!() };
    assert_eq!((&put_a["key"], &put_a["value"]), (&json!("a"), &json!("1")));
    assert_eq!((&put_b["key"], &put_b["value_base64"]), (&json!("b"), &json!("//4=")));
    let pairs = json!([{"key": "c", "value": "3"}, {"key": "d", "value": "4"}]);
    assert_eq!(write["pairs"], pairs);
    assert_eq!(delete_a["key"], "a");
    assert!(whole[whole.len() - 1]["time_ms"].is_u64());
    // `from` and `limit` set the bounds of a page.
    let page = node.ask(&get("/v1/log?from=1&limit=2")).expect(200);
    assert_eq!(page.header("content-type"), Some("application/x-ndjson"));
    assert_eq!(page.text().lines().count(), 2);
    assert!(page.text().starts_with("{\"index\":1,") || page.text().contains("\"index\":1,"));
    let beyond = node.ask(&get(format!("/v1/log?from={}", last + 1))).expect(200);
    assert!(beyond.body.is_empty());
    let of_a = |more: &str| node.ask(&get(format!("/v1/log?prefix=a{more}"))).expect(200).text();
    let texts = [put_a, delete_a].map(|entry| format!("{entry}\n"));
    assert_eq!((of_a(""), of_a("&limit=1")), (texts.concat(), texts[0].clone()));
    let next = |target: &str| node.ask(&get(target)).expect(200).number("Bitacora-Next-Index");
    let put_a = put_a["index"].as_u64().unwrap();
    assert_eq!(next("/v1/log?prefix=a&limit=1"), delete_a["index"].as_u64());
    assert_eq!(next("/v1/log?prefix=other"), Some(last + 1), "nothing before it is requested again");
    assert_eq!(next(&format!("/v1/log?from={put_a}&limit=1")), Some(put_a + 1));
    let events = get("/v1/log?limit=1").header("Accept", "text/event-stream");
    assert!(node.ask(&events).expect(200).text().starts_with("id: 0\ndata: {"));
    let resumed = get("/v1/log?limit=1").header("Last-Event-ID", "1");
    assert!(node.ask(&resumed).expect(200).text().contains("\"index\":2,"));
    for tail in &mut tails {
        for expected in &whole {
            assert_eq!(tail.next(SOON).unwrap(), Next::Entry(expected.clone()));
        }
    }
    // New entries follow.
    node.ask(&put("/v1/kv/later", "5")).expect(200);
    for tail in &mut tails {
        let Next::Entry(entry) = tail.next(SOON).unwrap() else { panic!("the tail ended") };
        assert_eq!((&entry["index"], &entry["key"]), (&json!(last + 1), &json!("later")));
    }
}

#[test]
fn a_tail_goes_on_at_another_node_without_gap_or_duplicate_when_its_node_dies() {
    let mut cluster = Cluster::start(3, &["--log-keep-entries", "1000000"]);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = Load::start("tail", &ports, 8);
    let mut seen: Vec<Json> = Vec::new();
    for round in 0..2 {
        let leader = cluster.leader();
        let mut tail = Tail::open(ports[leader], seen.len() as u64, round == 0).unwrap();
        let goal = seen.len() + 300;
        while seen.len() < goal {
            let Next::Entry(entry) = tail.next(SOON).unwrap() else { panic!("the tail ended") };
            seen.push(entry);
        }
        cluster.nodes[leader].kill();
        while let Next::Entry(entry) = tail.next(SOON).unwrap() {
            seen.push(entry);
        }
        let elsewhere = cluster.leader();
        assert_ne!(elsewhere, leader);
        let mut tail = Tail::open(ports[elsewhere], seen.len() as u64, false).unwrap();
        let goal = seen.len() + 300;
        while seen.len() < goal {
            let Next::Entry(entry) = tail.next(SOON).unwrap() else { panic!("the tail ended") };
            seen.push(entry);
        }
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    load.finish();
    cluster.wait_all_caught_up();
    let whole = cluster.nodes[0].whole_log(0);
    assert!(seen.len() >= 1200 && whole.len() >= seen.len());
    assert!(whole[..seen.len()] == seen[..], "the tail is not the log");
}

/// Flags for short logs: a snapshot every 50 entries, with 10 entries kept.
const TRIMMED: [&str; 8] = [
    "--snapshot-entries",
    "50",
    "--log-keep-entries",
    "10",
    "--segment-size-bytes",
    "262144",
    "--body-max-bytes",
    "65536",
];

fn first_index_left(node: &Node) -> Option<u64> {
    let answer = node.ask(&get("/v1/log?from=0"));
    if answer.status == 200 {
        return None;
    }
    assert_eq!((answer.status, answer.code().as_str()), (410, "log_trimmed"), "{answer}");
    let first = answer.member("first_index");
    let first = first.as_u64();
    assert!(first.is_some(), "410 reports the first index: {answer}");
    first
}

#[test]
fn the_newest_entries_stay_readable_as_many_as_were_asked_for() {
    let flags = ["--snapshot-entries", "50", "--log-keep-entries", "200"];
    let cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    let write = |number: u64| {
        let answer = node.ask(&put("/v1/kv/k", number.to_string())).expect(200);
        answer.member("index").as_u64().unwrap()
    };
    let last = (0..600).map(write).max().unwrap();
    let mut first = 0;
    eventually("older entries are trimmed", SOON, || {
        first = first_index_left(node)?;
        // The node may trim its log between the two requests.
        let is_there = node.ask(&get(format!("/v1/log?from={first}"))).status == 200;
        (is_there && first > last - 200 - 2 * 50).then_some(())
    });
    assert!(first <= last - 199, "{first} is the first that is left, {last} the last");
}

#[test]
fn a_log_that_a_snapshot_has_emptied_is_empty_and_says_where_it_goes_on() {
    let flags = ["--snapshot-entries", "50", "--log-keep-entries", "0"];
    let cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    let at = |name| node.metric(name, "") as u64;
    let mut last = 0;
    eventually("a snapshot covers the last entry", SOON, || {
        let snapshot = at("bitacora_raft_snapshot_index");
        // Do not write while a snapshot is due.
        if last >= snapshot + 50 || (last > 0 && last == snapshot) {
            return (last == snapshot).then_some(());
        }
        last = node.ask(&put("/v1/kv/k", "v")).expect(200).member("index").as_u64()?;
        None
    });
    eventually("the log is empty", SOON, || {
        (at("bitacora_raft_first_log_index") == last + 1).then_some(())
    });
    assert_eq!(node.ask(&get("/v1/log")).expect(200).text(), "");
}

#[test]
fn a_follower_that_missed_what_was_trimmed_gets_a_snapshot_while_writes_go_on() {
    let mut cluster = Cluster::start(3, &TRIMMED);
    let away = cluster.followers()[0];
    cluster.nodes[away].ask(&put("/v1/kv/first?acks=all", "1")).expect(200);
    cluster.nodes[away].kill();
    let behind = {
        let leader = &cluster.nodes[cluster.leader()];
        leader.beat()["commit_index"].as_u64().unwrap()
    };
    let ports: Vec<u16> = cluster.running().map(|node| node.port).collect();
    let load = Load::start("trim", &ports, 4);
    let leader = cluster.leader();
    let first = eventually("the log is trimmed beyond the follower", SOON, || {
        first_index_left(&cluster.nodes[leader]).filter(|first| *first > behind + 1)
    });
    let page = cluster.nodes[leader].ask(&get("/v1/log"));
    let begins = page.expect(200).text();
    let begins: Json = serde_json::from_str(begins.lines().next().unwrap()).unwrap();
    assert!(begins["index"].as_u64() >= Some(first), "from= defaults to what is left");
    let before = load.acked();
    cluster.nodes[away].start();
    eventually("the follower caught up by a snapshot", SOON, || {
        let applied = cluster.nodes[away].heartbeat()?["applied_index"].as_u64()?;
        (applied > first && cluster.nodes[away].is_ready()).then_some(())
    });
    assert!(load.acked() > before, "writes continued");
    // The follower cannot have caught up from the log, which no longer has the missed entries.
    assert!(first_index_left(&cluster.nodes[away]).is_some_and(|left| left > behind + 1));
    eventually("writes continue", SOON, || (load.acked() > before + 200).then_some(()));
    assert_eq!(load.why_refused(), std::collections::BTreeMap::new());
    load.finish();
    cluster.wait_all_caught_up();
    assert_eq!(
        cluster.nodes[away].ask(&get("/v1/kv/first?consistency=stale")).expect(200).text(),
        "1"
    );
    // The follower can also restart from this snapshot.
    assert_eq!(cluster.nodes[away].stop(), 0);
    cluster.nodes[away].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
}

#[test]
fn a_follower_whose_disk_was_lost_votes_for_nobody_before_the_cluster_has_taken_it_in() {
    let mut cluster = Cluster::brisk();
    let (leader, wiped) = (cluster.leader(), cluster.followers()[0]);
    let survivor = (0..3).find(|place| *place != leader && *place != wiped).unwrap();
    cluster.nodes[leader].ask(&put("/v1/kv/k?acks=all", "v")).expect(200);
    cluster.nodes[wiped].kill();
    std::fs::remove_dir_all(&cluster.nodes[wiped].data_dir).unwrap();
    cluster.nodes[leader].kill();
    // One node runs with its disk and one with an empty disk. The empty one must not give the
    // second vote.
    let term = cluster.nodes[survivor].beat()["term"].as_u64();
    cluster.nodes[wiped].start();
    eventually("the node without its disk waits", SOON, || {
        cluster.nodes[wiped].heartbeat()?["waiting_for"].as_str().map(drop)
    });
    support::throughout("there is no leader", Duration::from_secs(2), || {
        let alone = cluster.nodes[survivor].beat();
        let waiting = cluster.nodes[wiped].beat();
        // Pre-vote keeps a candidate without a majority from raising its term.
        alone["role"] != "leader" && alone["term"].as_u64() == term && waiting["term"] == 0
    });
    cluster.nodes[leader].start();
    eventually("the wiped node rejoins", SOON, || {
        cluster.find_leader()?;
        cluster.nodes[wiped].is_ready().then_some(())
    });
    let read = cluster.nodes[wiped].ask(&get("/v1/kv/k")).expect(200);
    assert_eq!(read.text(), "v");
}

#[test]
fn a_second_process_on_a_data_directory_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let log = cluster.path().join("second.log");
    let mut second = command(BITACORA);
    second.args(["serve", "--listen", &format!("127.0.0.1:{}", cluster.ports.at(5))]);
    second.args(["--data-dir", node.data_dir.to_str().unwrap()]);
    let status = Process::start(second, &log).wait(SOON);
    assert_eq!(status.code(), Some(1));
    let said = std::fs::read_to_string(&log).unwrap();
    assert!(said.contains("another process is using the data directory"), "{said}");
    node.ask(&put("/v1/kv/k", "v")).expect(200);
    let (code, said) = check(&node.data_dir, cluster.path());
    assert_eq!(code, 1, "{said}");
    assert!(said.contains("a running node uses this directory"), "{said}");
}

/// Limits the size of the files that the node may write, as `ulimit -f` does. Only Linux can change
/// the limits of another process.
#[cfg(target_os = "linux")]
fn limit_files(node: &Node, bytes: Option<u64>) {
    use rustix::process::{Pid, Resource, Rlimit};
    let pid = Pid::from_raw(i32::try_from(node.pid()).unwrap());
    let limit = Rlimit { current: bytes, maximum: None };
    rustix::process::prlimit(pid, Resource::Fsize, limit).unwrap();
}

fn says(node: &Node, words: &str) {
    let said = || node.log_text().contains(words).then_some(());
    eventually(&format!("{} logs {words}", node.name), SOON, said);
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_that_may_not_be_so_long_is_an_error_of_the_disk_and_kills_nobody() {
    const MIB: u64 = 1 << 20;
    let segment = (4 * MIB).to_string();
    let flags = ["--segment-size-bytes", &segment, "--snapshot-entries", "20"];
    let mut cluster = Cluster::start(1, &flags);
    let node = &cluster.nodes[0];
    // The log files fit the limit, but a snapshot does not. The node continues without a snapshot.
    limit_files(node, Some(5 * MIB));
    for number in 0..30 {
        node.ask(&put(format!("/v1/kv/long/{number}"), "v".repeat(320 << 10))).expect(200);
    }
    says(node, "\"event\":\"snapshot_waits\"");
    node.ask(&put("/v1/kv/colour", "blue")).expect(200);
    limit_files(node, None);
    says(node, "\"event\":\"snapshot_created\"");

    // The third log file is already longer than this limit. The file of diagnostic lines is not.
    limit_files(node, Some(MIB));
    let answer = node.try_ask(&put("/v1/kv/colour", "red"));
    assert!(!answer.is_ok_and(|answer| answer.status == 200), "it is on no disk");
    assert_eq!(cluster.nodes[0].wait_for_end(SOON), DISK_FAILED);
    assert!(cluster.nodes[0].log_text().contains("ulimit -f"));

    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let colour = cluster.nodes[0].ask(&get("/v1/kv/colour")).expect(200).text();
    assert!(["blue", "red"].contains(&colour.as_str()), "{colour}");
}

#[test]
fn a_node_that_may_not_write_the_longest_entry_says_which_limit_to_raise() {
    let mut cluster = Cluster::planned(1, &["--segment-size-bytes", "65536"]);
    let node = &mut cluster.nodes[0];
    // The unit is 512 bytes.
    node.start_by(&["sh", "-c", "ulimit -f 2048; exec \"$@\"", "sh"]);
    assert_eq!(node.wait_for_end(SOON), DISK_FAILED);
    assert!(node.log_text().contains("ulimit -f"), "{}", node.log_text());
}

/// Runs `bitacora check`. Returns its exit code and output.
fn check(data_dir: &Path, scratch: &Path) -> (i32, String) {
    let log = scratch.join("check.out");
    let _ = std::fs::remove_file(&log);
    let mut check = command(BITACORA);
    check.arg("check").arg(data_dir);
    let status = Process::start(check, &log).wait(SOON);
    (status.code().unwrap(), std::fs::read_to_string(&log).unwrap())
}

/// Returns the segment that contains the marker, and the marker's position.
fn find(dir: &Path, marker: &[u8]) -> (PathBuf, u64) {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    for file in files.filter(|file| file.is_file()) {
        let bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(marker.len()).position(|window| window == marker) {
            return (file, at as u64);
        }
    }
    panic!("the marker is nowhere in {}", dir.display());
}

/// Changes one bit of the log entry that contains this text.
fn change_on_disk(data_dir: &Path, text: &str) {
    change_in(&data_dir.join("log"), text);
}

fn change_in(folder: &Path, text: &str) {
    let (file, at) = find(folder, text.as_bytes());
    let file = std::fs::File::options().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

#[test]
fn a_leader_that_needs_an_entry_that_has_rotted_ends_and_the_others_go_on() {
    let mut cluster = Cluster::start(3, &["--log-cache-bytes", "1000"]);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let marker = "a value that can be found again on disk";
    let put_marker = put("/v1/kv/marked", marker);
    let index = cluster.nodes[leader].ask(&put_marker).expect(200).member("index");
    for number in 0..50 {
        let more = put(format!("/v1/kv/after/{number}"), "more than the leader keeps in memory");
        cluster.nodes[leader].ask(&more).expect(200);
    }
    change_on_disk(&cluster.nodes[leader].data_dir, marker);
    // A client that reads the corrupt entry gets an error. The node keeps running.
    let read = cluster.nodes[leader].ask(&get(format!("/v1/log?from={index}")));
    assert_eq!((read.status, read.code().as_str()), (500, "internal"), "{read}");
    assert!(read.text().contains("damaged"), "{read}");
    cluster.nodes[leader].ask(&get("/v1/kv/marked")).expect(200);

    // A new node needs the whole log. A returning follower would not do: the leader may have read
    // the missing entries for it before the corruption.
    let newcomer = cluster.joining(&[follower], &[]);
    cluster.nodes[newcomer].start();
    assert_eq!(cluster.nodes[leader].wait_for_end(SOON), 74);
    let said = cluster.nodes[leader].log_text();
    assert!(said.contains("\"event\":\"damaged\""), "{said}");
    let next = cluster.leader();
    assert_eq!(cluster.nodes[next].ask(&get("/v1/kv/marked")).expect(200).text(), marker);
    cluster.nodes[next].ask(&put("/v1/kv/marked", "again")).expect(200);
    // The next start detects the corruption too. The node quarantines its data and rejoins.
    cluster.nodes[leader].start();
    eventually("the node has joined again", SOON, || {
        cluster.nodes[leader].log_text().contains("\"event\":\"promoted\"").then_some(())
    });
}

#[test]
fn a_leader_whose_snapshot_has_rotted_makes_a_new_one_for_who_needs_it() {
    let flags = [&["--snapshot-entries", "100", "--log-keep-entries", "0"], &CALM[..]].concat();
    let mut cluster = Cluster::start(3, &flags);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let marker = "a value that can be found again on disk";
    let marked = cluster.nodes[leader].ask(&put("/v1/kv/marked", marker)).expect(200);
    let marked = marked.member("index").as_u64().unwrap();
    // A snapshot covers the marked entry. The next one is then far away, and the log begins after
    // this one.
    let more = r#"{"key":"more","value":"so that there is a snapshot"}"#;
    let more = vec![more; 110].join("\n");
    cluster.nodes[leader].ask(&post("/v1/stream", more)).expect(200);
    eventually("the log is trimmed behind a snapshot", SOON, || {
        let at = |name| cluster.nodes[leader].metric(name, "") as u64;
        let snapshot = at("bitacora_raft_snapshot_index");
        (snapshot >= marked && at("bitacora_raft_first_log_index") > snapshot).then_some(())
    });
    change_in(&cluster.nodes[leader].data_dir.join("snapshots"), marker);

    let newcomer = cluster.joining(&[follower], &[]);
    cluster.nodes[newcomer].start();
    cluster.wait_all_caught_up();
    let read = cluster.nodes[newcomer].ask(&get("/v1/kv/marked?consistency=stale"));
    assert_eq!(read.expect(200).text(), marker);
    let said = cluster.nodes[leader].log_text();
    assert!(said.contains("\"event\":\"snapshot_rotten\""), "{said}");
}

#[test]
fn a_damaged_log_is_told_apart_from_a_whole_one_and_a_node_without_others_refuses_to_start() {
    let mut cluster = Cluster::start(1, &[]);
    let scratch = cluster.path().to_owned();
    let node = &mut cluster.nodes[0];
    let marker = "a value that can be found again on disk";
    node.ask(&put("/v1/kv/marked", marker)).expect(200);
    for number in 0..50 {
        node.ask(&put(format!("/v1/kv/after/{number}"), "more")).expect(200);
    }
    assert_eq!(node.stop(), 0);
    let (code, said) = check(&node.data_dir, &scratch);
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("ok"), "{said}");

    change_on_disk(&node.data_dir, marker);
    let (code, said) = check(&node.data_dir, &scratch);
    assert_eq!(code, 74, "{said}");
    assert!(said.contains("DAMAGED") && said.contains("doctor`"), "{said}");
    node.start();
    assert_eq!(node.wait_for_end(SOON), 74);
    let said = node.log_text();
    assert!(said.contains("\"event\":\"damaged\""), "{said}");
}
