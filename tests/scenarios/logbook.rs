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
    found
        .iter()
        .map(|record| record["index"].as_u64().unwrap())
        .collect()
}

#[test]
fn filters_and_pages_agree_in_memory_and_in_tables() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries=10"]);
    let put_key = |number: usize| {
        write(
            &cluster.nodes[0],
            &put(format!("/v1/kv/k{}", number % 3), "v"),
        )
    };
    let all: Vec<_> = (0..30).map(put_key).collect();
    let check = |node: &Node| {
        let of_k1: Vec<_> = all.iter().copied().skip(1).step_by(3).collect();
        assert_eq!(indexes(node, "key=k1"), of_k1);
        assert_eq!(
            indexes(node, "key=k1&reverse=true&limit=2"),
            [of_k1[9], of_k1[8]]
        );
        assert_eq!(
            indexes(node, &format!("prefix=k&since={}&until={}", all[3], all[5])),
            all[3..6]
        );
        assert_eq!(
            indexes(node, "author=system:anonymous&since=1h&until=2999-01-01"),
            all
        );
        let [first, last] =
            [all[0], all[29]].map(|index| node.read_log(index)[0]["time_ms"].as_u64().unwrap());
        let day = &rfc3339(first)[..10];
        let second = &rfc3339(last)[..19];
        assert_eq!(
            indexes(node, &format!("prefix=k&since={day}&until={second}Z")),
            all
        );
        assert_eq!(indexes(node, "until=2001-01-01"), [0; 0]);
        let time_ms = node.read_log(all[20])[0]["time_ms"].as_u64().unwrap();
        let is_late = |record: &&Json| record["time_ms"].as_u64() >= Some(time_ms);
        let first = node.read_log(0).iter().find(is_late).unwrap()["index"]
            .as_u64()
            .unwrap();
        assert_eq!(
            indexes(node, &format!("from={}&limit=1", rfc3339(time_ms))),
            [first]
        );
        let page = node.send(&get(format!(
            "/v1/log?reverse=true&from={}&limit=2",
            all[9]
        )));
        assert_eq!(page.header_u64("Bitacora-Next-Index"), Some(all[7]));
        let end = node.send(&get("/v1/log?reverse=true"));
        assert_eq!(
            (
                end.header("Bitacora-Next-Index"),
                end.header("Bitacora-Has-More")
            ),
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
    node.send(&post(
        "/v3/kv/compaction",
        json!({"revision": second}).to_string(),
    ))
    .expect_status(200);
    let old = json!({"key": "YQ==", "revision": first}).to_string();
    node.send(&post("/v3/kv/range", old)).expect_status(400);
    assert_eq!(indexes(node, "key=a"), [first, second]);
    assert_eq!(node.send(&get(format!("/v1/kv/a?at={first}"))).text(), "1");
    node.prune_history(second);
    for request in [
        get("/v1/log?from=0"),
        get("/v1/log?since=1d"),
        get("/v1/kv/a?at=1d"),
        get(format!("/v1/kv?prefix=a&at={first}")),
    ] {
        let gone = node.send(&request).expect_status(410);
        assert!(gone.field("first_index").as_u64() > Some(second), "{gone}");
    }
    write(node, &put("/v1/kv/a", "3"));
    eventually(
        "the time of the oldest record can be read",
        WAIT_TIMEOUT,
        || {
            let oldest = rfc3339(
                node.send(&get("/v1/log?from=0"))
                    .field("first_time_ms")
                    .as_u64()?,
            );
            (node
                .send(&get(format!("/v1/log?since={oldest}&limit=1")))
                .status
                == 200)
                .then_some(())
        },
    );
}

#[test]
fn a_token_sees_and_undoes_only_what_it_may() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let [ana, luis] =
        ["ana", "luis"].map(|name| create_token(node, name, r#""read":["app/"],"write":["app/"]"#));
    let reader = create_token(node, "reader", r#""read":["app/"],"write":["other/"]"#);
    let price = write(node, &put("/v1/kv/app/price", "9999").token(&luis));
    let mixed = write(
        node,
        &post("/write", r#"{"app/a":"1","secret/a":"hidden"}"#),
    );
    let hidden = write(node, &put("/v1/kv/secret/b", "hidden"));
    node.send(&put("/v1/kv/secret/b", "hidden").header("If-None-Match", "*"))
        .expect_status(412);
    write(node, &post("/v1/leases", r#"{"ttl":"1h"}"#));

    let seen = records(node, &get("/v1/log").token(&ana));
    let summary = |record: &Json| {
        json!([
            record["kind"],
            record["author"],
            record["changes"].as_array().map(Vec::len)
        ])
    };
    let expected = json!([
        ["leader", "system:cluster", null],
        ["write", "luis", 1],
        ["write", "admin", 1]
    ]);
    assert_eq!(seen.iter().map(summary).collect::<Json>(), expected);
    let history = node.send(&get("/v1/history/app/price").token(&ana));
    assert_eq!(history.field("changes")[0]["author"], "luis");
    node.send(&get("/v1/log?prefix=secret/").token(&ana))
        .expect_status(403);
    for (index, token, status) in [
        (mixed, &ana, 403),
        (hidden, &ana, 404),
        (price, &reader, 403),
    ] {
        let refused = node.send(&undo(index).token(token)).expect_status(status);
        assert!(!refused.text().contains("secret/"), "{refused}");
    }
    let undone = write(node, &undo(price).token(&ana));
    let record = &node.read_log(undone)[0];
    assert_eq!(
        json!([record["kind"], record["undoes"], record["author"]]),
        json!(["undo", price, "ana"])
    );
    assert_refused(
        node.send(&undo(price).token(&luis)),
        "ana has undone it already",
    );
    write(node, &put("/v1/kv/app/price", "1").token(&luis));
    assert_refused(
        node.send(&undo(undone).token(&ana)),
        "luis has changed \"app/price\" since",
    );
}

#[test]
fn an_undo_revives_neither_a_lock_nor_a_lease_and_refuses_a_large_write() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let lease = node
        .send(&post("/v1/leases", r#"{"ttl":"1h"}"#))
        .field("lease");
    let lease = lease.as_str().unwrap();
    write(node, &put(format!("/v1/kv/member?lease={lease}"), "v"));
    write(node, &undo(write(node, &delete("/v1/kv/member"))));
    let lock = node
        .send(&post(format!("/v1/locks/deploy?lease={lease}"), ""))
        .expect_status(200);
    assert_refused(
        node.send(&undo(lock.field("token").as_u64().unwrap())),
        "the queue of a lock",
    );
    let released = write(node, &delete(format!("/v1/kv/deploy/{lease}")));
    assert_refused(node.send(&undo(released)), "the queue of a lock");
    let revoked = write(node, &delete(format!("/v1/leases/{lease}")));
    assert_refused(node.send(&undo(revoked)), "\"member\" had lease");

    let pairs: Json = (0..3000)
        .map(|number| (format!("it's/{number}"), "v"))
        .collect();
    write(node, &post("/write", pairs.to_string()));
    let large = write(
        node,
        &post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"it"}]}"#),
    );
    let detail = node.send(&undo(large)).expect_status(409).field("detail");
    let (_, line) = detail.as_str().unwrap().split_once("writes: ").unwrap();
    node.shell(&format!("{line} --yes"), 0);
    assert_eq!(node.scan_keys().len(), 3000);

    write(node, &put("/v1/kv/session?ttl=1h", "old"));
    let update = post(
        "/v1/txn",
        r#"{"then":[{"op":"update","key":"session","value":"new"}]}"#,
    );
    write(node, &undo(write(node, &update)));
    assert_eq!(node.send(&get("/v1/kv/session")).text(), "old");
}

#[test]
fn a_summary_has_only_the_beginning_of_a_long_value() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    write(node, &put("/v1/kv/long", format!("a{}", "é".repeat(9000))));
    let change = &records(node, &get("/v1/log?summary=true&key=long"))[0]["changes"][0];
    assert!(change["value"] == format!("a{}", "é".repeat(8191)) && change["value_bytes"] == 18_001);
}

#[test]
fn filters_exclude_prefixes_and_select_kinds_and_outcomes() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let [config, status, _] = ["config", "status", "member"]
        .map(|key| write(node, &put(format!("/v1/kv/app/{key}"), "1")));
    node.send(&put("/v1/kv/app/config", "2").header("If-None-Match", "*"))
        .expect_status(412);
    let undone = write(node, &undo(status));
    assert_eq!(
        indexes(node, "prefix=app/&exclude=app/s&exclude=app/m"),
        [config, undone - 1]
    );
    assert_eq!(
        indexes(node, "kind=undo&kind=leader&since=1w1h"),
        [1, undone]
    );
    assert_eq!(
        indexes(node, "outcome=rejected&since=yesterday"),
        [undone - 1]
    );
    node.send(&get("/v1/log?kind=typo")).expect_status(400);
    let (shown, _) = node.shell(
        "bitacora log --exclude app/m --kind write --outcome applied -n 1",
        0,
    );
    assert!(shown.ends_with("app/status = 1 (new)\n"), "{shown}");

    write(node, &delete(format!("/v1/log?until={undone}")));
    let (_, error) = node.shell("bitacora log app/config", 0);
    assert!(error.contains(&format!("index {}", undone + 1)), "{error}");
}

#[test]
fn a_write_can_be_undone_when_all_later_changes_were_undone() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let set = |value: &str| write(node, &put("/v1/kv/config", value.to_owned()));
    let [good, wrong, worse] = ["good", "wrong", "worse"].map(set);
    let (_, error) = node.shell(&format!("bitacora undo {wrong}"), 5);
    assert!(
        error.contains(&format!("--url {} --to {good} config", node.url())),
        "{error}"
    );
    write(node, &undo(worse));
    let (printed, _) = node.shell(&format!("bitacora undo {wrong}"), 0);
    assert!(
        printed.ends_with("config = good (was wrong)\n"),
        "{printed}"
    );
    assert_refused(node.send(&undo(worse)), "has changed");

    set("other");
    set("good");
    assert_refused(node.send(&undo(good)), "has changed");

    let pairs: Json = ('a'..='z').map(|key| (key.to_string(), "")).collect();
    let scattered = write(node, &post("/write", pairs.to_string()));
    write(node, &put("/v1/kv/a", "later"));
    assert_refused(
        node.send(&undo(scattered)),
        &format!("--to {} --all --dry-run", scattered - 1),
    );
}

#[test]
fn an_undo_brings_back_a_ttl_but_moves_no_key_between_leases() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let lease = || {
        node.send(&post("/v1/leases", r#"{"ttl":"1h"}"#))
            .field("lease")
    };
    let [first, second] = [lease(), lease()];
    let elect = |lease: &Json| {
        write(
            node,
            &put(
                format!("/v1/kv/leader?lease={}", lease.as_str().unwrap()),
                "",
            ),
        )
    };
    elect(&first);
    assert_refused(node.send(&undo(elect(&second))), "would move");
    let released = write(node, &delete("/v1/kv/leader"));
    write(node, &undo(elect(&first)));
    assert_refused(node.send(&undo(released)), "would move");

    write(node, &put("/v1/kv/visits?ttl=2h", "1"));
    write(node, &post("/v1/kv/visits?op=add", ""));
    for _ in 0..2 {
        write(node, &undo(write(node, &delete("/v1/kv/visits"))));
        let page = node.send(&get("/v1/kv?key=visits")).json();
        let lease = page["items"][0]["lease"].as_str().unwrap();
        assert_eq!(
            json!([
                page["items"][0]["value"],
                page["lease_ttls_ms"][lease],
                page["implicit_leases"]
            ]),
            json!(["2", 7_200_000, [lease]])
        );
    }
}

#[test]
fn a_client_that_gives_up_a_lock_is_the_author_of_its_removal() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let token = create_token(node, "ana", r#""read":["app/"],"write":["app/"]"#);
    node.send(&post("/v1/locks/app/job?ttl=1h", ""))
        .expect_status(200);
    node.send(&post("/v1/locks/app/job?ttl=1h&timeout=2s", "").token(&token))
        .expect_status(409);
    let removal = eventually("the client leaves the queue", WAIT_TIMEOUT, || {
        records(node, &get("/v1/log?kind=lease")).pop()
    });
    assert_eq!(removal["author"], "ana");
}

#[test]
fn denied_access_and_downloads_are_in_the_log_of_the_node() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    for (number, (rights, request, status)) in [
        (r#""read":["app/"]"#, get("/v1/kv/payroll"), 403),
        (
            r#""write":["app/"]"#,
            post("/v3/kv/put", r#"{"key":"eA=="}"#),
            403,
        ),
        (r#""read":[""]"#, get("/v1/backup"), 200),
        (r#""read":[""]"#, get("/v1/kv"), 200),
        (
            r#""read":[""]"#,
            post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#),
            200,
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("suspect{number}");
        node.send(&request.token(&create_token(node, &name, rights)))
            .expect_status(status);
        let event = if status == 200 { "download" } else { "refused" };
        eventually(
            &format!("{event} by {name} is logged"),
            WAIT_TIMEOUT,
            || {
                node.log_text()
                    .lines()
                    .any(|line| line.contains(event) && line.contains(&name))
                    .then_some(())
            },
        );
    }
}

#[test]
fn each_way_to_read_several_values_leaves_a_line_with_the_name_of_the_token() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let two_gets = r#"{"then":[{"op":"get","key":"a"},{"op":"get","key":"b"}]}"#;
    for (number, request) in [
        get("/v1/kv?start=a"),
        get("/v1/kv?folders=true"),
        get("/v1/log"),
        post("/v1/txn", r#"{"then":[{"op":"list","prefix":"a"}]}"#),
        post("/v1/txn", two_gets),
        post("/v3/kv/range", r#"{"key":"YQ==","range_end":"Yg=="}"#),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("reader{number}");
        node.send(&request.token(&create_token(node, &name, r#""read":[""]"#)))
            .expect_status(200);
        let is_logged = |line: &str| line.contains("range_read") && line.contains(&name);
        eventually(
            &format!("the read of {name} is logged"),
            WAIT_TIMEOUT,
            || node.log_text().lines().any(is_logged).then_some(()),
        );
    }
}

#[test]
fn a_token_for_some_prefixes_lists_and_gets_its_keys() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    write(node, &post("/write", r#"{"a/x/1":"","b/1":"","c/1":""}"#));
    let token = create_token(node, "ana", r#""read":["c/","a/x/","a/"]"#);
    let run = |command: &str| {
        node.shell(&format!("BITACORA_TOKEN={token} bitacora {command}"), 0)
            .0
    };
    assert_eq!(run("list --keys-only"), "a/x/1\nc/1\n");
    assert!(run("get c/1 -o json").contains(r#""key":"c/1""#));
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
        cluster.nodes[0]
            .send(&page)
            .expect_status(200)
            .header_u64("Bitacora-Next-Index")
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
        write(
            node,
            &delete(format!(
                "/v1/log?until={}",
                write(node, &put("/v1/kv/b", ""))
            )),
        );
    }
    write(node, &put("/v1/kv/last", ""));
    let text = eventually("the last line", WAIT_TIMEOUT, || {
        std::fs::read_to_string(&path)
            .ok()
            .filter(|text| text.contains("last"))
    });
    assert_eq!(
        text.lines()
            .filter(|line| line.contains("\"data\""))
            .count(),
        41,
        "{text}"
    );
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
        let pairs: Json = numbers
            .map(|number| (key(number), "é".repeat(200)))
            .collect();
        write(&cluster.nodes[0], &post("/write", pairs.to_string()));
    }
    let delete_all = post("/v1/txn", r#"{"then":[{"op":"delete","prefix":"jobs/"}]}"#);
    let index = write(&cluster.nodes[0], &delete_all);
    let all_keys: Vec<_> = (0..KEYS).map(key).collect();
    let keys_of = |line: &Json| -> Vec<String> {
        let changes = line["changes"].as_array().unwrap();
        changes
            .iter()
            .map(|change| change["key"].as_str().unwrap().to_owned())
            .collect()
    };
    let check = |node: &Node| {
        let summary = records(
            node,
            &get(format!(
                "/v1/log?summary=true&reverse=true&from={index}&limit=1"
            )),
        );
        assert_eq!(keys_of(&summary[0]), all_keys[..5]);
        assert_eq!(summary[0]["omitted"], KEYS - 5);
        node.shell(
            &format!(
                "bitacora log --since {index} | grep 'and {} more'",
                KEYS - 3
            ),
            0,
        );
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
            assert_eq!(
                (counts.iter().sum::<usize>(), counts.len() > 1),
                (KEYS, is_fragmented)
            );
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
