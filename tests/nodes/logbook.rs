//! The logbook: who changed what and when, what a token may see of that, and undo.

use bitacora_os::clock::rfc3339;
use serde_json::{Value as Json, json};

use crate::security::create_token;
use crate::support;
use support::cluster::{Cluster, Node, SHORT_HISTORY};
use support::http::{Request, Response, delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

fn write(node: &Node, request: &Request) -> u64 {
    node.send(request).expect_status(200).field("index").as_u64().unwrap()
}

fn records(node: &Node, request: &Request) -> Vec<Json> {
    let text = node.send(request).expect_status(200).text();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn indexes(node: &Node, query: &str) -> Vec<u64> {
    let found = records(node, &get(format!("/v1/log?{query}")));
    found.iter().map(|record| record["index"].as_u64().unwrap()).collect()
}

fn undo(index: u64) -> Request {
    post(format!("/v1/log/{index}/undo"), "")
}

fn assert_refused(response: Response, reason: &str) {
    let response = response.expect_status(409);
    assert_eq!((&*response.code(), &*response.outcome()), ("undo_refused", "not_applied"));
    assert!(response.field("detail").as_str().unwrap().contains(reason), "{response}");
}

#[test]
fn a_write_that_changed_nothing_says_so_and_an_expiry_is_by_the_cluster() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let first = write(node, &put("/v1/kv/price", "10"));
    node.send(&put("/v1/kv/price", "11").header("If-Match", "\"1\"")).expect_status(412);
    let pay = post("/v1/kv/balance?op=add", "30").header("Idempotency-Key", "pay-1");
    assert_eq!([write(node, &pay), write(node, &pay)], [first + 2; 2]);
    write(
        node,
        &post("/v1/txn", r#"{"if":[{"key":"a","exists":true}],"then":[{"key":"b","value":""}]}"#),
    );
    write(node, &put("/v1/kv/session?ttl=1s", "open"));
    let log = eventually("the key expires", WAIT_TIMEOUT, || {
        Some(node.read_log(first)).filter(|log| log.len() == 7)
    });
    let summary =
        |it: &Json| json!([it["outcome"], it["reason"], it["keys"], it["changes"][0]["op"]]);
    let expected = json!([
        ["applied", null, null, "put"],
        ["rejected", "precondition_failed", [{"key": "price"}], null],
        ["applied", null, null, "put"],
        ["duplicate", null, [{"key": "balance"}], null],
        ["rejected", "precondition_failed", [{"key": "b"}], null],
        ["applied", null, null, "put"],
        ["applied", null, null, "delete"],
    ]);
    assert_eq!(log.iter().map(summary).collect::<Json>(), expected);
    assert_eq!(log[3]["duplicate_of"], first + 2);
    let authors = json!([log[0]["author"], log[6]["author"], log[6]["kind"]]);
    assert_eq!(authors, json!(["system:anonymous", "system:cluster", "expiry"]));
    assert_eq!(node.read_log(1)[0]["node"], "node1", "the leader");
}

#[test]
fn filters_and_pages_agree_in_memory_and_in_tables() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries=10"]);
    let put_key =
        |number: usize| write(&cluster.nodes[0], &put(format!("/v1/kv/k{}", number % 3), "v"));
    let all: Vec<_> = (0..30).map(put_key).collect();
    let check = |node: &Node| {
        let of_k1: Vec<_> = all.iter().copied().skip(1).step_by(3).collect();
        assert_eq!(indexes(node, "key=k1"), of_k1);
        assert_eq!(indexes(node, "key=k1&reverse=true&limit=2"), [of_k1[9], of_k1[8]]);
        assert_eq!(
            indexes(node, &format!("prefix=k&since={}&until={}", all[3], all[5])),
            all[3..6]
        );
        assert_eq!(indexes(node, "author=system:anonymous&since=1h&until=2999-01-01"), all);
        let [first, last] =
            [all[0], all[29]].map(|it| node.read_log(it)[0]["time_ms"].as_u64().unwrap());
        let (day, second) = (&rfc3339(first)[..10], &rfc3339(last)[..19]);
        assert_eq!(indexes(node, &format!("prefix=k&since={day}&until={second}Z")), all);
        assert_eq!(indexes(node, "until=2001-01-01"), [0; 0]);
        let time_ms = node.read_log(all[20])[0]["time_ms"].as_u64().unwrap();
        let is_late = |it: &&Json| it["time_ms"].as_u64() >= Some(time_ms);
        let first = node.read_log(0).iter().find(is_late).unwrap()["index"].as_u64().unwrap();
        assert_eq!(indexes(node, &format!("from={}&limit=1", rfc3339(time_ms))), [first]);
        let page = node.send(&get(format!("/v1/log?reverse=true&from={}&limit=2", all[9])));
        assert_eq!(page.header_u64("Bitacora-Next-Index"), Some(all[7]));
        let end = node.send(&get("/v1/log?reverse=true"));
        assert_eq!(
            (end.header("Bitacora-Next-Index"), end.header("Bitacora-Has-More")),
            (None, Some("false"))
        );
    };
    check(&cluster.nodes[0]);
    eventually("a checkpoint", WAIT_TIMEOUT, || {
        (cluster.nodes[0].metric("bitacora_raft_snapshot_index", "") > 0.0).then_some(())
    });
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    check(&cluster.nodes[0]);
}

#[test]
fn a_compaction_keeps_records_but_retention_does_not_and_the_error_names_the_oldest_one() {
    let cluster = Cluster::start(1, &SHORT_HISTORY);
    let node = &cluster.nodes[0];
    let [first, second] = ["1", "2"].map(|value| write(node, &put("/v1/kv/a", value)));
    node.send(&post("/v3/kv/compaction", json!({"revision": second}).to_string()))
        .expect_status(200);
    let old = json!({"key": "YQ==", "revision": first}).to_string();
    node.send(&post("/v3/kv/range", old)).expect_status(400);
    assert_eq!(indexes(node, "key=a"), [first, second]);
    assert_eq!(node.send(&get(format!("/v1/kv/a?at={first}"))).text(), "1");
    node.prune_history(second);
    for request in
        [get("/v1/log?from=0"), get("/v1/log?since=1d"), get("/v1/kv/a?at=1d"), undo(second)]
    {
        let gone = node.send(&request).expect_status(410);
        assert!(gone.field("first_index").as_u64() > Some(second), "{gone}");
    }
    write(node, &put("/v1/kv/a", "3"));
    eventually("the time of the oldest record can be read", WAIT_TIMEOUT, || {
        let oldest = rfc3339(node.send(&get("/v1/log?from=0")).field("first_time_ms").as_u64()?);
        (node.send(&get(format!("/v1/log?since={oldest}&limit=1"))).status == 200).then_some(())
    });
}

#[test]
fn a_token_sees_and_undoes_only_what_it_may() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let [ana, luis] =
        ["ana", "luis"].map(|it| create_token(node, it, r#""read":["app/"],"write":["app/"]"#));
    let reader = create_token(node, "reader", r#""read":["app/"],"write":["other/"]"#);
    let price = write(node, &put("/v1/kv/app/price", "9999").token(&luis));
    let mixed = write(node, &post("/write", r#"{"app/a":"1","secret/a":"hidden"}"#));
    let hidden = write(node, &put("/v1/kv/secret/b", "hidden"));
    node.send(&put("/v1/kv/secret/b", "hidden").header("If-None-Match", "*")).expect_status(412);
    write(node, &post("/v1/leases", r#"{"ttl":"1h"}"#));

    let seen = records(node, &get("/v1/log").token(&ana));
    let summary =
        |it: &Json| json!([it["kind"], it["author"], it["changes"].as_array().map(Vec::len)]);
    let expected =
        json!([["leader", "system:cluster", null], ["write", "luis", 1], ["write", "admin", 1]]);
    assert_eq!(seen.iter().map(summary).collect::<Json>(), expected);
    let history = node.send(&get("/v1/history/app/price").token(&ana));
    assert_eq!(history.field("changes")[0]["author"], "luis");
    node.send(&get("/v1/log?prefix=secret/").token(&ana)).expect_status(403);
    for (index, token, status) in [(mixed, &ana, 403), (hidden, &ana, 404), (price, &reader, 403)] {
        let refused = node.send(&undo(index).token(token)).expect_status(status);
        assert!(!refused.text().contains("secret/"), "{refused}");
    }
    let undone = write(node, &undo(price).token(&ana));
    let record = &node.read_log(undone)[0];
    assert_eq!(
        json!([record["kind"], record["undoes"], record["author"]]),
        json!(["undo", price, "ana"])
    );
    assert_refused(node.send(&undo(price).token(&luis)), "ana has undone it already");
    write(node, &put("/v1/kv/app/price", "1").token(&luis));
    assert_refused(node.send(&undo(undone).token(&ana)), "luis has changed \"app/price\" since");
}

#[test]
fn an_undo_reverts_one_write_as_a_whole_and_only_once() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let large = "x".repeat(5000);
    write(node, &put("/v1/kv/a", large.clone()).header("Content-Type", "text/x"));
    write(node, &put("/v1/kv/b", "kept"));
    let ops = json!([{"key": "a", "value": "2"}, {"op": "delete", "key": "b"}, {"key": "c", "value": ""}]);
    let wrong = write(node, &post("/v1/txn", json!({"then": ops}).to_string()));
    let later = write(node, &put("/v1/kv/d", "later"));

    let (diff, _) = node.shell(&format!("bitacora undo {wrong} --dry-run"), 0);
    assert!(diff.contains("--- (none)\n+++ b\n+kept\n--- c\n+++ (none)"), "{diff}");
    let request = undo(wrong).header("Idempotency-Key", "undo-1");
    assert_eq!([write(node, &request), write(node, &request)], [later + 1; 2]);
    let a = node.send(&get("/v1/kv/a"));
    assert_eq!((a.text(), a.header("content-type")), (large, Some("text/x")));
    let statuses = ["b", "c", "d"].map(|key| node.send(&get(format!("/v1/kv/{key}"))).status);
    assert_eq!(statuses, [200, 404, 200]);

    let (_, error) = node.shell(&format!("bitacora undo {wrong}"), 5);
    assert!(error.contains("has undone it already"), "{error}");
    let deleted = write(node, &delete("/v1/kv/d"));
    write(node, &put("/v1/kv/d", "again"));
    write(node, &delete("/v1/kv/d"));
    assert_refused(node.send(&undo(deleted)), "has changed \"d\" since");
    assert_refused(node.send(&undo(1)), "only changes of keys can be undone");
    node.send(&undo(1_000_000)).expect_status(404);
}

#[test]
fn an_undo_revives_neither_a_lock_nor_a_lease_and_refuses_a_large_write() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let lease = node.send(&post("/v1/leases", r#"{"ttl":"1h"}"#)).field("lease");
    let lease = lease.as_str().unwrap();
    write(node, &put(format!("/v1/kv/member?lease={lease}"), "v"));
    write(node, &undo(write(node, &delete("/v1/kv/member"))));
    let lock = node.send(&post(format!("/v1/locks/deploy?lease={lease}"), "")).expect_status(200);
    assert_refused(node.send(&undo(lock.field("token").as_u64().unwrap())), "the queue of a lock");
    let released = write(node, &delete(format!("/v1/kv/deploy/{lease}")));
    assert_refused(node.send(&undo(released)), "in the queue of a lock");
    let revoked = write(node, &delete(format!("/v1/leases/{lease}")));
    assert_refused(node.send(&undo(revoked)), "\"member\" had lease");

    let pairs: Json = (0..3000).map(|number| (format!("it's/{number}"), "v")).collect();
    write(node, &post("/write", pairs.to_string()));
    let large = write(node, &post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"it"}]}"#));
    let detail = node.send(&undo(large)).expect_status(409).field("detail");
    let (_, line) = detail.as_str().unwrap().split_once("writes: ").unwrap();
    node.shell(line, 0);
    assert_eq!(node.scan_keys().len(), 3000);

    write(node, &put("/v1/kv/session?ttl=1h", "old"));
    let update = post("/v1/txn", r#"{"then":[{"op":"update","key":"session","value":"new"}]}"#);
    write(node, &undo(write(node, &update)));
    assert_eq!(node.send(&get("/v1/kv/session")).text(), "old");
}

#[test]
fn the_cursor_of_a_page_does_not_depend_on_hidden_keys() {
    let mut cluster = Cluster::start_secured(1, &["--snapshot-entries=50"], &secret::new());
    let node = &cluster.nodes[0];
    let token = create_token(node, "ana", r#""read":["app/"]"#);
    let own = write(node, &put("/v1/kv/app/a", ""));
    let keys = ["z"; 20].into_iter().chain(["secret"]).chain(["z"; 40]);
    keys.for_each(|key| _ = write(node, &put(format!("/v1/kv/{key}"), "")));
    eventually("a checkpoint", WAIT_TIMEOUT, || {
        (node.metric("bitacora_raft_snapshot_index", "") > 0.0).then_some(())
    });
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let cursors = ["s", "t"].map(|end| {
        let page = get(format!("/v1/log?start=app/&end={end}&from={own}&limit=1")).token(&token);
        cluster.nodes[0].send(&page).expect_status(200).header_u64("Bitacora-Next-Index")
    });
    assert_eq!(cursors, [Some(own + 1); 2]);
}

#[test]
fn discarded_records_are_gone_on_all_nodes_also_after_a_restart() {
    let mut cluster = Cluster::start_secured(3, &["--snapshot-entries=10"], &secret::new());
    let (away, asked) = (cluster.followers()[0], cluster.followers()[1]);
    let node = &cluster.nodes[asked];
    let token = create_token(node, "ana", r#""read":[""],"write":[""]"#);
    let kept = write(node, &put("/v1/kv/kept", "1"));
    let leaked = write(node, &put("/v1/kv/password", "hunter2".repeat(100)));
    let copy = r#"{"then":[{"op":"get","key":"password"},{"key":"other","value":""}]}"#;
    write(node, &post("/v1/txn", copy).header("Idempotency-Key", "read"));
    assert!(node.send(&get("/v1/writes/read")).text().contains("hunter2"));
    let deleted = write(node, &delete("/v1/kv/password"));
    let restored = undo(deleted).header("Idempotency-Key", "once");
    let undone = write(node, &restored);
    let deleted = write(node, &delete("/v1/kv/password"));
    let later = write(node, &put("/v1/kv/kept", "2"));
    cluster.wait_all_caught_up();
    cluster.nodes[away].kill();

    let node = &cluster.nodes[asked];
    node.send(&delete(format!("/v1/log?until={deleted}")).token(&token)).expect_status(403);
    node.send(&delete("/v1/log")).expect_status(400);
    node.send(&delete(format!("/v1/log?until={}", later + 1))).expect_status(404);
    node.shell(&format!("bitacora discard --until {deleted}"), 0);
    write(node, &delete(format!("/v1/log?until={kept}")));
    assert_eq!(write(node, &restored), undone, "a retry needs no history");
    let check = |node: &Node| {
        let log = records(node, &get("/v1/log"));
        assert_eq!(
            json!([log[0]["index"], log[0]["changes"][0]["prev"]["value"]]),
            json!([later, "1"])
        );
        assert_eq!(
            json!([log[1]["kind"], log[1]["until"], log[1]["author"]]),
            json!(["discard", deleted, "admin"])
        );
        assert_eq!(node.send(&get("/v1/history/password")).field("changes"), json!([]));
        let (at, watch) =
            (format!("/v1/kv/password?at={leaked}"), format!("/v1/watch?from={deleted}"));
        for request in [get(at), get(watch), get("/v1/log?since=1h"), undo(deleted)] {
            let gone = node.send(&request).expect_status(410);
            assert_eq!(
                json!([gone.field("first_index"), gone.field("first_time_ms")]),
                json!([later, log[0]["time_ms"]])
            );
        }
        assert!(!node.send(&get("/v1/writes/read")).expect_status(200).text().contains("hunter2"));
        let old = json!({"key": "cGFzc3dvcmQ=", "revision": leaked}).to_string();
        node.send(&post("/v3/kv/range", old)).expect_status(400);
    };
    check(node);
    eventually("a checkpoint has the discard", WAIT_TIMEOUT, || {
        write(node, &put("/v1/kv/other", ""));
        (node.metric("bitacora_raft_snapshot_index", "") > (later + 2) as f64).then_some(())
    });
    cluster.nodes[away].start();
    cluster.nodes[asked].stop();
    cluster.nodes[asked].start();
    cluster.wait_all_caught_up();
    cluster.running().for_each(check);

    let node = &cluster.nodes[asked];
    let history_bytes = || node.metric("bitacora_history_size_bytes", "");
    eventually("the tables are counted", WAIT_TIMEOUT, || (history_bytes() > 1400.0).then_some(()));
    let last = write(node, &put("/v1/kv/other", ""));
    write(node, &delete(format!("/v1/log?until={last}")));
    eventually("the tables are removed", WAIT_TIMEOUT, || (history_bytes() < 1400.0).then_some(()));
}

#[test]
fn the_journal_has_the_writes_that_were_discarded_at_once() {
    let mut cluster = Cluster::unstarted(1, &[]);
    let path = cluster.path().join("journal");
    cluster.set_environment(&[("ARCHIVO_LOG", path.to_str().unwrap())]);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    for _ in 0..20 {
        write(node, &put("/v1/kv/a", ""));
        write(node, &delete(format!("/v1/log?until={}", write(node, &put("/v1/kv/b", "")))));
    }
    write(node, &put("/v1/kv/last", ""));
    let text = eventually("the last line", WAIT_TIMEOUT, || {
        std::fs::read_to_string(&path).ok().filter(|text| text.contains("last"))
    });
    assert_eq!(text.lines().filter(|line| line.contains("\"data\"")).count(), 41, "{text}");
}
