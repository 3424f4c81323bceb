//! The logbook: who changed what and when, what a token may see of that, and undo.

use bitacora_os::clock::rfc3339;
use serde_json::{Value as Json, json};

use crate::fixtures::logbook::{assert_refused, records, undo, write};
use crate::support;
use crate::support::secret::create_token;
use support::cluster::{Cluster, Node, SHORT_HISTORY};
use support::http::{JsonStream, StreamItem, delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

fn indexes(node: &Node, query: &str) -> Vec<u64> {
    let found = records(node, &get(format!("/v1/log?{query}")));
    found.iter().map(|record| record["index"].as_u64().unwrap()).collect()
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

#[test]
fn a_large_record_has_a_summary_and_each_reader_gets_all_its_changes() {
    const KEYS: usize = 600;
    let dir = tempfile::tempdir().unwrap();
    let journal = dir.path().join("journal");
    let mut cluster = Cluster::unstarted(1, &["--snapshot-entries=1"]);
    cluster.set_environment(&[("ARCHIVO_LOG", journal.to_str().unwrap())]);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let key = |number: usize| format!("{:x<3900}", format!("jobs/{number:04}"));
    for numbers in [0..KEYS / 3, KEYS / 3..2 * KEYS / 3, 2 * KEYS / 3..KEYS] {
        let pairs: Json = numbers.map(|number| (key(number), "é".repeat(200))).collect();
        write(&cluster.nodes[0], &post("/write", pairs.to_string()));
    }
    let delete_all = post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"jobs/"}]}"#);
    let index = write(&cluster.nodes[0], &delete_all);
    let all_keys: Vec<_> = (0..KEYS).map(key).collect();
    let keys_of = |line: &Json| -> Vec<String> {
        let changes = line["changes"].as_array().unwrap();
        changes.iter().map(|change| change["key"].as_str().unwrap().to_owned()).collect()
    };
    let check = |node: &Node| {
        let summary =
            records(node, &get(format!("/v1/log?summary=true&reverse=true&from={index}&limit=1")));
        let previous = &summary[0]["changes"][0]["prev"];
        assert_eq!(keys_of(&summary[0]), all_keys[..5]);
        assert_eq!(
            json!([summary[0]["omitted"], previous["value"], previous["value_bytes"]]),
            json!([KEYS - 5, "é".repeat(128), 400])
        );
        node.shell(&format!("bitacora log --since {index} | grep 'and {} more'", KEYS - 3), 0);
        for query in ["", "&reverse=true"] {
            let page = records(node, &get(format!("/v1/log?from={index}&limit=1{query}")));
            assert!(keys_of(&page[0]) == all_keys);
        }
        let watch = get(format!("/v1/watch?from={index}"));
        let mut watch = JsonStream::from_request(node.port, watch, false).unwrap();
        let mut lines = std::iter::from_fn(|| Some(next_line(&mut watch)));
        assert!(keys_of(&lines.find(|line| line["changes"].is_array()).unwrap()) == all_keys);
        for is_fragmented in [false, true] {
            let create = json!({"key": "AA==", "range_end": "AA==", "start_revision": index, "prev_kv": true, "fragment": is_fragmented});
            let create = post("/v3/watch", json!({"create_request": create}).to_string());
            let mut watch = JsonStream::from_request(node.port, create, false).unwrap();
            next_line(&mut watch);
            let mut counts = Vec::new();
            loop {
                let response = next_line(&mut watch)["result"].take();
                counts.push(response["events"].as_array().unwrap().len());
                if response["fragment"] != true {
                    break;
                }
            }
            assert_eq!((counts.iter().sum::<usize>(), counts.len() > 1), (KEYS, is_fragmented));
        }
    };
    check(&cluster.nodes[0]);
    let line: Json = eventually("the journal has it", WAIT_TIMEOUT, || {
        let text = std::fs::read_to_string(&journal).ok()?;
        serde_json::from_str(text.lines().nth(3)?).ok()
    });
    assert!(line["index"] == index && line["deleted"] == json!(all_keys));
    // Afterwards the record is only in a table.
    eventually("a checkpoint has it", WAIT_TIMEOUT, || {
        (cluster.nodes[0].metric("bitacora_raft_snapshot_index", "") >= index as f64).then_some(())
    });
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    check(&cluster.nodes[0]);
}

fn next_line(stream: &mut JsonStream) -> Json {
    match stream.next(WAIT_TIMEOUT).unwrap() {
        StreamItem::Entry(line) => line,
        StreamItem::End => panic!("the stream has ended"),
    }
}
