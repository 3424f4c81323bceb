//! Each key keeps its own past, and an administrator can erase the former values of one key.

use std::path::Path;

use bitacora_etcd_api::proto::watch_request::Request::CreateRequest;
use bitacora_etcd_api::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use rand::distr::{Alphanumeric, SampleString};
use serde_json::{Value as Json, json};

use crate::fixtures::logbook::{records, write};
use crate::support::cluster::{Cluster, Node, SHORT_HISTORY, random_bytes};
use crate::support::grpc::Client;
use crate::support::http::{Request, Response, delete, get, post, put};
use crate::support::secret::{self, create_token};
use crate::support::{WAIT_TIMEOUT, eventually};

fn undo(index: u64) -> Request {
    post(format!("/v1/log/{index}/undo"), "")
}

/// Writes heartbeats until the complete history begins after `index`. Ten of them are far less than
/// the share of the spared changes.
fn turn_history_over(node: &Node, index: u64) {
    let write_heartbeats = |count: usize| {
        for _ in 0..count {
            write(node, &put("/v1/kv/heartbeat", random_bytes(20_000)));
        }
    };
    // Twice the limit. On a slow disk, that takes longer than the wait.
    write_heartbeats(210);
    eventually("the history is cut", WAIT_TIMEOUT, || {
        write_heartbeats(1);
        let history = node.send(&get("/v1/history/none"));
        (history.field("complete_from").as_u64()? > index).then_some(())
    });
}

fn expect_compacted(response: Response, text: &str) {
    let detail = response.expect_status(410).field("detail");
    assert!(detail.as_str().unwrap().contains(text), "{detail}");
}

/// Whether a table or a checkpoint has these bytes, which LZ4 must not be able to compress.
fn has_in_state_files(data_dir: &Path, bytes: &[u8]) -> bool {
    let files = std::fs::read_dir(data_dir.join("state")).unwrap().flatten();
    let mut contents = files.filter_map(|file| std::fs::read(file.path()).ok());
    contents.any(|content| contains(&content, bytes))
}

fn contains(content: &[u8], bytes: &[u8]) -> bool {
    let middle = &bytes[16..48];
    content.windows(middle.len()).any(|window| window == middle)
}

fn read_key_in_txn(key: &str) -> Request {
    let txn = json!({"then": [{"op": "get", "key": key}, {"key": "reads", "value": "1"}]});
    post("/v1/txn", txn.to_string()).header("Idempotency-Key", format!("read-{key}"))
}

fn first_result(node: &Node, request: &Request) -> Json {
    node.send(request).expect_status(200).field("results")[0].clone()
}

#[test]
fn a_quiet_key_keeps_its_last_changes_beside_a_busy_one() {
    let mut cluster = Cluster::start(3, &[&SHORT_HISTORY[..], &["--log-keep-bytes=0"]].concat());
    let absent = cluster.followers()[0];
    cluster.nodes[absent].stop();
    let node = &cluster.nodes[cluster.leader()];
    let set_price = |price: u64| {
        let request = put("/v1/kv/price", price.to_string());
        write(
            node,
            &request.header("Bitacora-Message", format!("list {price}")),
        )
    };
    let prices: Vec<_> = (0..12).map(set_price).collect();
    let mixed = write(node, &post("/write", r#"{"heartbeat":"1","city":"Quito"}"#));
    write(node, &put("/v1/kv/gone", "1"));
    let deleted = write(node, &delete("/v1/kv/gone"));
    turn_history_over(node, deleted);

    // This node gets the history with a snapshot.
    cluster.nodes[absent].start();
    cluster.wait_all_caught_up();
    for node in cluster.running() {
        let log = records(node, &get("/v1/log?key=price&partial=true"));
        let messages: Vec<_> = log.iter().map(|record| record["message"].clone()).collect();
        assert_eq!(
            messages,
            Vec::from_iter((2..12).map(|price| format!("list {price}")))
        );
        let history = node.send(&get("/v1/history/price")).json();
        assert_eq!(history["changes"].as_array().unwrap().len(), 10);

        let page = get("/v1/log?key=city&partial=true");
        assert_eq!(records(node, &page)[0]["partial"], true);
        assert!(node.send(&page).header_u64("bitacora-complete-from") > Some(deleted));
        assert_eq!(
            records(node, &get("/v1/log?key=gone&partial=true")).len(),
            2
        );

        let at = |index: u64| node.send(&get(format!("/v1/kv/price?at={index}")));
        assert_eq!(
            [1, 5, 11].map(|price| at(prices[price]).text()),
            ["1", "5", "11"]
        );
        for refused in [
            at(prices[0]),
            node.send(&get(format!("/v1/kv?prefix=p&at={}", prices[5]))),
            node.send(&get(format!("/v1/log?key=price&from={}", prices[5]))),
            node.send(&get(format!("/v1/watch?key=price&from={}", prices[5]))),
            node.send(&undo(mixed)),
        ] {
            expect_compacted(refused, "the complete history begins");
        }
    }

    let node = &cluster.nodes[absent];
    let (log, notes) = node.shell("bitacora log price", 0);
    assert!(log.contains("price = 11 (was 10)  # list 11"), "{log}");
    assert!(
        notes.contains("the history is complete from index"),
        "{notes}"
    );
    assert_eq!(node.shell("bitacora log price --since 1d", 0).0, log);
    assert_eq!(node.shell("bitacora log price --until 1d", 0).0, "");
    let (_, notes) = node.shell("bitacora log --limit 1", 0);
    assert!(!notes.contains("the history is complete"), "{notes}");
    node.shell(&format!("bitacora log --from {}", prices[5]), 1);
    node.shell("bitacora undo --key price", 0);
    assert_eq!(node.send(&get("/v1/kv/price")).text(), "10");
    node.shell(
        &format!("bitacora rollback price --to {} --yes", prices[5]),
        0,
    );
    assert_eq!(node.send(&get("/v1/kv/price")).text(), "5");

    let last = write(node, &put("/v1/kv/other", "1"));
    write(node, &delete(format!("/v1/log?until={last}")));
    eventually("the discard is applied", WAIT_TIMEOUT, || {
        let log = records(node, &get("/v1/log?key=price&partial=true"));
        log.is_empty().then_some(())
    });
}

#[test]
fn a_deleted_key_keeps_its_past_and_continues_it_when_it_returns() {
    let cluster = Cluster::start(1, &SHORT_HISTORY);
    let node = &cluster.nodes[0];
    let first = write(node, &put("/v1/kv/app/port", "80"));
    write(node, &put("/v1/kv/app/port", "81"));
    node.shell("bitacora del app/port -m tidy", 0);
    let deleted = write(node, &put("/v1/kv/other", "1")) - 1;
    turn_history_over(node, deleted);

    let (log, _) = node.shell("bitacora log --prefix app/", 0);
    assert!(log.contains("# tidy") && log.lines().count() == 3, "{log}");
    let returned = write(node, &undo(deleted));
    let entry = node.send(&get("/v1/kv?key=app/port")).field("items")[0].clone();
    assert_eq!(entry["value"], "81");
    assert_eq!(entry["version"], 1);
    assert_eq!(entry["create_index"], returned);

    turn_history_over(node, returned);
    node.shell(&format!("bitacora rollback app/port --to {first} --yes"), 0);
    assert_eq!(node.send(&get("/v1/kv/app/port")).text(), "80");
    let (log, _) = node.shell("bitacora log app/port", 0);
    assert_eq!(log.lines().count(), 5, "{log}");
}

#[test]
fn no_write_overtakes_a_life_or_an_erasure_that_it_has_not_seen() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let put_and_delete = |key: &str| {
        write(node, &put(format!("/v1/kv/{key}"), "1"));
        write(node, &delete(format!("/v1/kv/{key}")))
    };
    let put_if_unchanged = |modify_index: u64, read_at: u64| {
        let txn = json!({
            "if": [{"key": "k", "modify_index": modify_index, "read_at": read_at}],
            "then": [{"key": "k", "value": "2"}],
        });
        let answer = node.send(&post("/v1/txn", txn.to_string()));
        answer.expect_status(200).json()
    };
    let [first, second] = ["k", "k"].map(put_and_delete);
    put_and_delete("other");
    node.send(&undo(first)).expect_status(409);
    assert_eq!(put_if_unchanged(0, first)["succeeded"], false);
    let written = put_if_unchanged(0, second);
    assert_eq!(written["succeeded"], true);

    let index = written["index"].as_u64().unwrap();
    let erased = write(node, &delete("/v1/history/k"));
    assert_eq!(put_if_unchanged(index, index)["succeeded"], false);
    assert_eq!(put_if_unchanged(index, erased)["succeeded"], true);
}

#[test]
fn spared_changes_shrink_to_their_share_without_further_writes() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries=1", "--memory-max-bytes=256MiB"]);
    let node = &mut cluster.nodes[0];
    let history_bytes = |node: &Node| node.metric("bitacora_history_size_bytes", "");
    for _ in 0..16 {
        // Random keys take space in the history, unlike values that are still current.
        let key = |_| (Alphanumeric.sample_string(&mut rand::rng(), 3900), "");
        let keys: Json = (0..64).map(key).collect();
        let index = write(node, &post("/write", keys.to_string()));
        // Retention cuts only between tables, and each snapshot ends one.
        eventually("a snapshot has the write", WAIT_TIMEOUT, || {
            (node.metric("bitacora_raft_snapshot_index", "") >= index as f64).then_some(())
        });
    }
    let unlimited_bytes = history_bytes(node);

    // The first retention spares all that it passes, so it frees nothing.
    assert_eq!(node.stop(), 0);
    let limit_bytes = unlimited_bytes as u64 / 4;
    node.set_flag("--history-max-bytes", &limit_bytes.to_string());
    node.start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    eventually("the history is near its limit", WAIT_TIMEOUT, || {
        (1.0..unlimited_bytes / 2.0)
            .contains(&history_bytes(node))
            .then_some(())
    });
}

#[test]
fn an_erasure_takes_the_former_values_of_one_key_from_every_api_and_file() {
    let cluster = Cluster::start(3, &["--snapshot-entries=5"]);
    let node = &cluster.nodes[cluster.leader()];
    let [small, large] = [100, 2000].map(random_bytes);
    let price = write(node, &put("/v1/kv/price", random_bytes(100_000)));
    let first = write(node, &put("/v1/kv/password", small.clone()));
    let reads = ["password", "price"].map(read_key_in_txn);
    assert!(
        reads
            .iter()
            .all(|read| first_result(node, read)["evicted"].is_null())
    );
    write(node, &put("/v1/kv/password", large.clone()));
    let last = write(
        node,
        &put("/v1/kv/password", "current").header("Bitacora-Message", "rotated"),
    );
    eventually("the files have both values", WAIT_TIMEOUT, || {
        write(node, &put("/v1/kv/other", "1"));
        let has_both = |node: &Node| {
            [&small, &large]
                .iter()
                .all(|it| has_in_state_files(&node.data_dir, it))
        };
        cluster.running().all(has_both).then_some(())
    });

    node.shell("bitacora erase password", 64);
    let (_, notes) = node.shell("bitacora erase password --yes -m leaked", 0);
    assert!(
        notes.contains("the current value stays") && notes.contains("backups from before"),
        "{notes}"
    );
    cluster.wait_all_caught_up();
    for node in cluster.running() {
        let (log, _) = node.shell("bitacora log password", 0);
        assert!(
            log.contains("password = current (was <erased>)  # rotated"),
            "{log}"
        );
        assert!(
            log.contains("erase the former values: password  # leaked"),
            "{log}"
        );
        let history = node.send(&get("/v1/history/password")).json();
        assert_eq!(history["changes"][2]["erased"], true);

        expect_compacted(
            node.send(&get(format!("/v1/kv/password?at={first}"))),
            "password",
        );
        expect_compacted(
            node.send(&get(format!("/v1/kv?prefix=p&at={first}"))),
            "password",
        );
        expect_compacted(node.send(&undo(last)), "password");
        let watch = node
            .send(&get(format!("/v1/watch?prefix=p&from={price}")))
            .text();
        assert!(
            watch.contains("compacted") && watch.contains("has erased"),
            "{watch}"
        );
        let cancelled = watch_with_etcd(node, first);
        assert!(cancelled.canceled && cancelled.cancel_reason.contains("password"));
        assert!(cancelled.compact_revision > first as i64);

        for (method, request) in [
            ("maintenance/hashkv", json!({"revision": first})),
            (
                "kv/range",
                json!({"key": "cGFzc3dvcmQ=", "revision": first}),
            ),
        ] {
            let refused = node.send(&post(format!("/v3/{method}"), request.to_string()));
            assert!(refused.text().contains("has been compacted"), "{refused}");
        }

        let backup = node.send(&get("/v1/backup")).expect_status(200).body;
        assert!(!contains(&backup, &small) && !contains(&backup, &large));
        eventually("the files follow the erasure", WAIT_TIMEOUT, || {
            node.log_text().contains("values_erased").then_some(())
        });
        assert!(
            ![&small, &large]
                .iter()
                .any(|it| has_in_state_files(&node.data_dir, it))
        );
    }

    assert_eq!(first_result(node, &reads[0])["evicted"], true);
    assert!(first_result(node, &reads[1])["evicted"].is_null());
    assert_eq!(node.send(&get("/v1/kv/password")).text(), "current");
    write(node, &undo(price));
    // This is an erasure too, with a `values_erased` of its own. So it comes last.
    let (printed, _) = node.shell("bitacora erase pass --yes", 3);
    assert!(!printed.contains("are erased"), "{printed}");
}

#[test]
fn a_prefix_is_rolled_back_past_an_erasure_if_the_erased_key_is_excluded() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    // The erased key is on the first of two pages.
    let write_all = |value: &str| {
        let key = |number| (format!("shop/{number:04}"), value);
        let keys: Json = (0..1010).map(key).collect();
        write(node, &post("/write", keys.to_string()))
    };
    let not_utf8 = "/v1/kv/shop/0001%FF";
    write(node, &put(not_utf8, "good"));
    let good = write_all("good");
    write(node, &put(not_utf8, "bad"));
    write_all("bad");
    node.shell("bitacora erase shop/0500 --yes", 0);

    let rollback = format!("bitacora rollback --prefix shop/ --to {good} --prune --yes");
    let (_, refusal) = node.shell(&rollback, 1);
    assert!(refusal.contains("\"shop/0500\""), "{refusal}");
    assert_eq!(node.send(&get("/v1/kv/shop/0000")).text(), "bad");

    node.shell(&format!("{rollback} --exclude shop/0500"), 0);
    let (exported, _) = node.shell("bitacora export shop/", 0);
    assert_eq!(exported.matches(r#""value":"good""#).count(), 1010);
    assert_eq!(node.send(&get("/v1/kv/shop/0500")).text(), "bad");
}

#[test]
fn a_rollback_does_not_take_an_erased_value_from_a_follower_that_is_cut_off() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    let leaked = write(leader, &put("/v1/kv/password", "leaked"));
    write(leader, &put("/v1/kv/password", "rotated"));
    assert_eq!(follower.send(&get("/v1/kv/password")).text(), "rotated");
    let fault = r#"{"kind":"disconnect","for":"5m"}"#;
    follower.send(&post("/v1/faults", fault)).expect_status(200);
    write(leader, &delete("/v1/history/password"));
    let old_read = get(format!("/v1/kv/password?at={leaked}"));
    assert_eq!(follower.send(&old_read).text(), "leaked");

    let urls = format!("{},{}", follower.url(), leader.url());
    let rollback = format!("bitacora rollback password --to {leaked} --yes --url {urls}");
    let (_, refusal) = leader.shell(&rollback, 1);
    assert!(refusal.contains("erased"), "{refusal}");
    assert_eq!(leader.send(&get("/v1/kv/password")).text(), "rotated");
}

/// The first response after the watch of the key `password` was created.
fn watch_with_etcd(node: &Node, from: u64) -> WatchResponse {
    let mut client = Client::connect(node.port);
    let mut stream = client.start_call("Watch/Watch");
    let create = WatchCreateRequest {
        key: "password".into(),
        start_revision: from as i64,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request: Some(CreateRequest(create)),
    };
    stream.send(&request, false);
    assert!(stream.next::<WatchResponse>().unwrap().created);
    stream.next().unwrap()
}

#[test]
fn an_erasure_evicts_a_value_that_existed_only_within_a_transaction() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let steps = json!([
        {"key": "k", "value": "secret"},
        {"op": "get", "key": "k"},
        {"key": "k", "value": "clean"},
    ]);
    let txn = post("/v1/txn", json!({"then": steps}).to_string()).header("Idempotency-Key", "a");
    assert!(node.send(&txn).text().contains("secret"));

    write(node, &delete("/v1/history/k"));
    assert_eq!(first_result(node, &txn)["evicted"], true);
}

#[test]
fn an_expired_value_leaves_stored_results_and_tables_that_have_little_garbage() {
    let cluster = Cluster::start(1, &["--history-max-age=2s"]);
    let node = &cluster.nodes[0];
    let secret = random_bytes(2000);
    write(node, &put("/v1/kv/password", secret.clone()));
    write(node, &put("/v1/kv/certificate", random_bytes(200_000)));
    let read = read_key_in_txn("password");
    let applied = write(node, &read);
    eventually("a table has the value", WAIT_TIMEOUT, || {
        has_in_state_files(&node.data_dir, &secret).then_some(())
    });

    write(node, &delete("/v1/kv/password"));
    eventually("no file has the value", WAIT_TIMEOUT, || {
        (!has_in_state_files(&node.data_dir, &secret)).then_some(())
    });
    let retried = node.send(&read).expect_status(200).json();
    assert_eq!(retried["index"], applied);
    assert_eq!(retried["results"][0]["evicted"], true);
}

#[test]
fn an_administrator_cannot_remove_his_name_with_another_token() {
    let cluster = Cluster::start_secured(1, &SHORT_HISTORY, &secret::new());
    let node = &cluster.nodes[0];
    let text = |response: Response| response.field("token").as_str().unwrap().to_owned();
    let bob = create_token(node, "bob", r#""admin":true"#);
    create_token(node, "alice", r#""admin":true"#);
    let writer = create_token(node, "writer", r#""read":[""],"write":[""]"#);
    let mask = text(node.send(&post("/v1/tokens", r#"{"name":"mask","admin":true}"#).token(&bob)));
    let as_alice = text(node.send(&post("/v1/tokens/alice/rotate", "").token(&mask)));

    let last = write(node, &put("/v1/kv/account", "evil").token(&bob));
    let erase = delete("/v1/history/account");
    node.send(&erase.clone().token(&writer)).expect_status(403);
    write(
        node,
        &delete(format!("/v1/log?until={last}")).token(&as_alice),
    );
    let erased = write(node, &erase.token(&as_alice));
    turn_history_over(node, erased);

    let log = records(node, &get("/v1/log?partial=true&kind=discard&kind=erase"));
    assert_eq!(log.len(), 2);
    for record in log {
        assert_eq!(record["author"], "alice");
        assert_eq!(record["makers"], json!(["admin", "bob", "mask"]));
    }
    eventually("the node's log has the names too", WAIT_TIMEOUT, || {
        node.log_text().contains("admin,bob,mask").then_some(())
    });
}
