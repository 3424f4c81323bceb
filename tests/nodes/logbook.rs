//! The logbook: records, undo and discard.

use serde_json::{Value as Json, json};

use crate::fixtures::logbook::{assert_refused, records, undo, write};
use crate::support;
use crate::support::secret::create_token;
use support::cluster::{Cluster, Node};
use support::http::{delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

#[test]
fn a_write_that_changed_nothing_says_so_and_an_expiry_is_by_the_cluster() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let first = write(node, &put("/v1/kv/price", "10"));
    node.send(&put("/v1/kv/price", "11").header("If-Match", "\"1\""))
        .expect_status(412);
    let pay = post("/v1/kv/balance?op=add", "30").header("Idempotency-Key", "pay-1");
    assert_eq!([write(node, &pay), write(node, &pay)], [first + 2; 2]);
    write(
        node,
        &post(
            "/v1/txn",
            r#"{"if":[{"key":"a","exists":true}],"then":[{"key":"b","value":""}]}"#,
        ),
    );
    write(node, &put("/v1/kv/session?ttl=1s", "open"));
    let log = eventually("the key expires", WAIT_TIMEOUT, || {
        Some(node.read_log(first)).filter(|log| log.len() == 7)
    });
    let summary = |record: &Json| {
        json!([
            record["outcome"],
            record["reason"],
            record["keys"],
            record["changes"][0]["op"]
        ])
    };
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
    assert_eq!(
        authors,
        json!(["system:anonymous", "system:cluster", "expiry"])
    );
    assert_eq!(node.read_log(1)[0]["node"], "node1", "the leader");
}

#[test]
fn an_undo_reverts_one_write_as_a_whole_and_only_once() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let large = "x".repeat(5000);
    write(
        node,
        &put("/v1/kv/a", large.clone()).header("Content-Type", "text/x"),
    );
    write(node, &put("/v1/kv/b", "kept"));
    let ops = json!([{"key": "a", "value": "2"}, {"op": "delete", "key": "b"}, {"key": "c", "value": ""}]);
    let wrong = write(node, &post("/v1/txn", json!({"then": ops}).to_string()));
    let later = write(node, &put("/v1/kv/d", "later"));

    let (diff, _) = node.shell(&format!("bitacora undo {wrong} --dry-run"), 0);
    assert!(
        diff.contains("--- (none)\n+++ b\n+kept\n--- c\n+++ (none)"),
        "{diff}"
    );
    let request = undo(wrong).header("Idempotency-Key", "undo-1");
    assert_eq!(
        [write(node, &request), write(node, &request)],
        [later + 1; 2]
    );
    let a = node.send(&get("/v1/kv/a"));
    assert_eq!(
        (a.text(), a.header("content-type")),
        (large, Some("text/x"))
    );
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
fn discarded_records_are_gone_on_all_nodes_also_after_a_restart() {
    let mut cluster = Cluster::start_secured(3, &["--snapshot-entries=10"], &secret::new());
    let away = cluster.followers()[0];
    let asked = cluster.followers()[1];
    let node = &cluster.nodes[asked];
    let token = create_token(node, "ana", r#""read":[""],"write":[""]"#);
    let kept = write(node, &put("/v1/kv/kept", "1"));
    let leaked = write(node, &put("/v1/kv/password", "hunter2".repeat(100)));
    let copy = r#"{"then":[{"op":"get","key":"password"},{"key":"other","value":""}]}"#;
    write(
        node,
        &post("/v1/txn", copy).header("Idempotency-Key", "read"),
    );
    assert!(
        node.send(&get("/v1/writes/read"))
            .text()
            .contains("hunter2")
    );
    let deleted = write(node, &delete("/v1/kv/password"));
    let restored = undo(deleted).header("Idempotency-Key", "once");
    let undone = write(node, &restored);
    let deleted = write(node, &delete("/v1/kv/password"));
    let later = write(node, &put("/v1/kv/kept", "2"));
    cluster.wait_all_caught_up();
    cluster.nodes[away].kill();

    let node = &cluster.nodes[asked];
    node.send(&delete(format!("/v1/log?until={deleted}")).token(&token))
        .expect_status(403);
    node.send(&delete("/v1/log")).expect_status(400);
    node.send(&delete(format!("/v1/log?until={}", later + 1)))
        .expect_status(404);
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
        assert_eq!(
            node.send(&get("/v1/history/password")).field("changes"),
            json!([])
        );
        let at = format!("/v1/kv/password?at={leaked}");
        let watch = format!("/v1/watch?from={deleted}");
        for request in [get(at), get(watch), get("/v1/log?since=1h"), undo(deleted)] {
            let gone = node.send(&request).expect_status(410);
            assert_eq!(
                json!([gone.field("first_index"), gone.field("first_time_ms")]),
                json!([later, log[0]["time_ms"]])
            );
        }
        assert!(
            !node
                .send(&get("/v1/writes/read"))
                .expect_status(200)
                .text()
                .contains("hunter2")
        );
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
    eventually("the tables are counted", WAIT_TIMEOUT, || {
        write(
            node,
            &put("/v1/kv/other", rand::random::<[u8; 2000]>().to_vec()),
        );
        (history_bytes() > 1400.0).then_some(())
    });
    let last = write(node, &put("/v1/kv/other", ""));
    write(node, &delete(format!("/v1/log?until={last}")));
    eventually("the tables are removed", WAIT_TIMEOUT, || {
        (history_bytes() < 1400.0).then_some(())
    });
}

#[test]
fn records_expire_on_all_nodes_of_an_idle_cluster() {
    let cluster = Cluster::start(3, &["--history-max-age=1s"]);
    let node = &cluster.nodes[0];
    let secret = write(node, &put("/v1/kv/password", "hunter2"));
    let last = write(node, &put("/v1/kv/password", "changed"));
    for node in cluster.running() {
        let log = eventually("only retention is left", WAIT_TIMEOUT, || {
            let log = node.read_retained_log();
            (log.first()?["index"].as_u64()? > last).then_some(log)
        });
        let cut = log
            .iter()
            .find(|record| record["until"].as_u64() >= Some(last))
            .unwrap();
        assert_eq!(
            json!([cut["kind"], cut["limit"], cut["author"]]),
            json!(["retention", "history_max_age", "system:cluster"])
        );
        node.send(&get(format!("/v1/kv/password?at={secret}")))
            .expect_status(410);
    }
    assert_eq!(node.send(&get("/v1/kv/password")).text(), "changed");
}

#[test]
fn a_transaction_that_can_only_read_adds_no_record() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let written = write(node, &put("/v1/kv/price", "10"));
    let read = r#"{"if":[{"key":"price","value":"9"}],"else":[{"op":"get","key":"price"}]}"#;
    let receipt = node.send(&post("/v1/txn", read)).expect_status(200).json();
    assert_eq!(
        json!([
            receipt["index"],
            receipt["succeeded"],
            receipt["results"][0]["item"]["value"]
        ]),
        json!([written, false, "10"])
    );
    assert_eq!(write(node, &put("/v1/kv/price", "11")), written + 1);
}

#[test]
fn a_rollback_puts_keys_back_in_one_write_that_can_be_undone() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let set_flag = |json: &str| {
        write(
            node,
            &put("/v1/kv/flag", json.to_owned()).header("Content-Type", "text/x"),
        )
    };
    write(node, &put("/v1/kv/offer?ttl=1h", "2 for 1"));
    let good = set_flag(r#"{"rollout":10}"#);
    set_flag(r#"{"rollout":1000}"#);
    node.shell(
        r#"bitacora put flag '{"rollout":100}' && bitacora del offer && bitacora put flags 1"#,
        0,
    );

    let rollback = format!("bitacora rollback offer flag --to {good}");
    node.shell(&rollback, 64);
    let (diff, _) = node.shell(&format!("{rollback} --dry-run"), 0);
    assert!(
        diff.contains("~rollout: 100 → 10\n") && diff.contains("never → ttl 1h"),
        "{diff}"
    );
    node.send(&get("/v1/kv/offer")).expect_status(404);
    let (_, advice) = node.shell(&format!("{rollback} --yes"), 0);
    let flag = node.send(&get("/v1/kv/flag"));
    assert_eq!(
        (&*flag.text(), flag.header("content-type")),
        (r#"{"rollout":10}"#, Some("text/x"))
    );
    node.shell("bitacora get offer && bitacora get flags", 0);
    assert!(
        node.shell(&format!("{rollback} --yes"), 0)
            .0
            .starts_with("nothing to change")
    );

    node.shell(advice.rsplit_once("to undo: ").unwrap().1, 0);
    node.shell("bitacora log flag -n 1 | grep 'rollout: 10 → 100'", 0);
    node.send(&get("/v1/kv/offer")).expect_status(404);
}
