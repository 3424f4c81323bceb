//! Undoing a mistake: reads at a time, `rollback`, `export` and `import`.

use bitacora_os::clock::rfc3339;
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, LEAST_MEMORY, Node, index_filler};
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

fn write(node: &Node, request: &support::http::Request) -> Json {
    node.send(request).expect_status(200).json()
}

/// The keys with a prefix, without what depends on the cluster or the time.
fn contents(node: &Node, prefix: &str) -> Vec<Json> {
    let (export, _) = node.shell(&format!("bitacora export {prefix}"), 0);
    let parse = |line| {
        let mut line: Json = serde_json::from_str(line).unwrap();
        line.as_object_mut().unwrap().remove("lease");
        line
    };
    export.lines().skip(1).map(parse).collect()
}

/// A time after all writes so far, and before all later ones.
fn now(node: &Node) -> String {
    let clock = || {
        node.send(&get("/v1/node"))
            .field("clock_unix_ms")
            .as_u64()
            .unwrap()
    };
    let now = clock();
    eventually("the clock advances", WAIT_TIMEOUT, || {
        (clock() > now).then_some(())
    });
    rfc3339(now)
}

#[test]
#[ignore = "slow"]
fn a_prefix_is_put_back_as_it_was_with_its_bytes_types_and_expiry() {
    let cluster = Cluster::start(1, &[]);
    let other = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let many: Json = (0..2500)
        .map(|n| (format!("app/many/{n}"), json!(n)))
        .collect();
    write(node, &post("/write", many.to_string()));
    write(
        node,
        &put("/v1/kv/app/%ff", b"\xff\0".to_vec()).header("Content-Type", "image/png"),
    );
    write(node, &put("/v1/kv/app/large", vec![1; 3 << 19]));
    write(node, &put("/v1/kv/app/session?ttl=1h", "open"));
    let lease = write(node, &post("/v1/leases", r#"{"ttl":"2h"}"#))["lease"].clone();
    write(
        node,
        &put(
            format!("/v1/kv/app/worker?lease={}", lease.as_str().unwrap()),
            "busy",
        ),
    );
    let before = contents(node, "app/");
    let time = now(node);
    assert!(before.contains(
        &json!({"key": "app/session", "value": "open", "ttl_ms": 3_600_000, "implicit": true})
    ));

    node.shell("bitacora del --prefix ''", 64);
    assert!(
        node.shell("bitacora put app/a --file /dev/zero", 1)
            .1
            .contains("too large")
    );
    let (_, advice) = node.shell("bitacora del --prefix app/", 0);
    let rollback = advice.strip_prefix("to undo: ").unwrap().trim_end();
    let (shown, _) = node.shell(&format!("{rollback} --yes"), 6);
    assert!(shown.contains("app/worker: skipped"), "{shown}");
    node.shell(
        &format!("bitacora export app/ --at {time} | bitacora import - --include-leased"),
        0,
    );
    assert_eq!(contents(node, "app/"), before);
    assert_eq!(
        node.send(&get("/v1/kv?key=app/worker")).field("items")[0]["lease"],
        lease
    );

    node.shell(
        "bitacora put app/new 1 && bitacora put app/many/7 x --exact && bitacora put apple 1",
        0,
    );
    let undo = format!("bitacora rollback --prefix app/ --to {time} --prune -o json");
    let (_, planned) = node.shell(&format!("{undo} --dry-run"), 0);
    assert!(
        planned.contains("--- app/new\n+++ (none)\n-1\n"),
        "{planned}"
    );
    let summary: Json = serde_json::from_str(&node.shell(&format!("{undo} --yes"), 0).0).unwrap();
    assert_eq!(
        (&summary["written"], &summary["deleted"]),
        (&json!(1), &json!(1)),
        "{summary}"
    );
    assert_eq!(contents(node, "app/"), before);
    node.send(&get("/v1/kv/apple")).expect_status(200);

    let url = other.nodes[0].url();
    node.shell(
        &format!("bitacora export app/ | bitacora import - --include-leased --url {url}"),
        0,
    );
    assert_eq!(contents(&other.nodes[0], "app/"), before);
}

#[test]
#[ignore = "slow"]
fn undo_works_when_new_keys_or_longer_values_have_filled_the_state() {
    for folder in ["new", "old"] {
        let cluster = Cluster::start(1, &LEAST_MEMORY);
        let node = &cluster.nodes[0];
        // Leaves less than 1 MiB of the index.
        (0..15).for_each(|n| drop(write(node, &index_filler(n))));
        let hundred = |folder, first, value: &str| {
            let pairs: Json = (0..100)
                .map(|n| (format!("app/{folder}/{first}/{n}"), value))
                .collect();
            post("/write", pairs.to_string())
        };
        (0..40).for_each(|n| drop(write(node, &hundred("old", n, "v"))));
        let index = write(node, &put("/v1/kv/app/config", "good"))["index"].clone();
        let before = contents(node, "app/");
        write(node, &put("/v1/kv/app/config", "bad"));
        let fill = |n| node.send(&hundred(folder, n, &"x".repeat(256)));
        assert_eq!(
            (0..40)
                .map(fill)
                .find(|response| response.status != 200)
                .unwrap()
                .code(),
            "state_full"
        );
        let rollback = format!("bitacora rollback --prefix app/ --to {index} --prune --yes");
        let full = contents(node, "app/");
        node.shell(&rollback, 1);
        assert_eq!(contents(node, "app/"), full);
        // Without the one key that grows, the rollback only frees space.
        node.shell(&format!("{rollback} --exclude app/config && {rollback}"), 0);
        assert_eq!(contents(node, "app/"), before);
    }
}

#[test]
fn a_failed_export_deletes_nothing_and_a_refused_line_fails_the_import() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    node.shell(
        r#"bitacora write '{"app/a/1":1,"app/b/1":1,"app/c/1":1}'"#,
        0,
    );
    let (_, error) = node.shell(
        "bitacora export app/ --at soon | bitacora import - --prune",
        1,
    );
    assert!(error.contains("Nothing was imported"), "{error}");
    node.shell(
        "bitacora export app/ >all && head -n 2 all | bitacora import - --prune",
        1,
    );
    node.shell(
        "bitacora export app/ --at 1h | bitacora import - --prune",
        1,
    );
    node.shell("bitacora del --prefix app/ | grep '3 keys deleted'", 0);
    let token = "bitacora token create a --read app/ --write app/a/ --write app/c/";
    let (summary, error) = node.shell(&format!("BITACORA_TOKEN=$({token}) bitacora import all"), 1);
    assert!(
        summary.starts_with("2 written") && summary.contains("1 failed"),
        "{summary}"
    );
    assert!(error.contains("cannot write app/b/1"), "{error}");
}

#[test]
fn the_hint_after_a_delete_reverts_only_that_delete_on_the_same_nodes() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    write(node, &put("/v1/kv/app/old", "1"));
    let (shown, advice) = node.shell("bitacora del --prefix app/", 0);
    assert!(shown.contains(" 1 key deleted"), "{shown}");
    write(node, &put("/v1/kv/app/new", "2"));

    let undo = advice.strip_prefix("to undo: ").unwrap();
    // `BITACORA_URL` may have been set only for the delete.
    node.shell(&format!("BITACORA_URL=127.0.0.1:1 {undo}"), 0);
    node.shell("bitacora get app/old && bitacora get app/new", 0);
}

#[test]
fn a_time_outside_of_the_history_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    write(node, &put("/v1/kv/a", "1"));
    write(node, &put("/v1/kv/a", "2"));
    let read = |at: &str| node.send(&get(format!("/v1/kv/a?at={at}")));
    assert_eq!((read("0s").text().as_str(), read("1h").status), ("2", 404));
    assert_eq!(read("2999-01-01T00:00:00Z").code(), "bad_parameter");
    assert_eq!(read("2001-01-01").status, 404);
}

#[test]
fn folders_count_their_keys_on_each_page() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    write(
        node,
        &post(
            "/write",
            r#"{"a/b/1":1,"a/b/c/2":1,"a/b0":1,"a/c/":1,"a/d":1,"b":1}"#,
        ),
    );
    let page = write(node, &get("/v1/kv?prefix=a/&folders=true&limit=3"));
    let folders = json!([{"prefix": "a/b/", "count": 2}, {"prefix": "a/c/", "count": 1}]);
    assert_eq!(
        (&page["folders"], &page["items"][0]["key"]),
        (&folders, &json!("a/b0"))
    );
    assert_eq!(page["next_cursor"], "a/d");
}

#[test]
fn an_import_does_not_use_a_shorter_lease_that_has_the_old_id() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let call = |path: &str, body: &str| node.send(&post(path, body)).expect_status(200);
    call("/v3/lease/grant", r#"{"ID":5,"TTL":3600}"#);
    call("/v3/kv/put", r#"{"key":"aw==","lease":5}"#);
    node.shell("bitacora export k >saved", 0);
    call("/v3/lease/revoke", r#"{"ID":5}"#);
    call("/v3/lease/grant", r#"{"ID":5,"TTL":600}"#);
    node.shell("bitacora import saved --include-leased", 0);
    call("/v3/lease/revoke", r#"{"ID":5}"#);
    node.shell("bitacora get k", 0);
}

#[test]
fn a_rollback_and_an_import_leave_the_keys_of_leases_alone() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.shell(
        "bitacora put db/leader old --lease $(bitacora lease grant 1h)",
        0,
    );
    node.shell(
        "bitacora put db/left 1 --lease $(bitacora lease grant 1h)",
        0,
    );
    let index = &write(node, &put("/v1/kv/db/config", "good"))["index"];
    node.shell("bitacora export db/ >saved && bitacora del db/left", 0);
    node.shell(
        "bitacora put db/leader new --lease $(bitacora lease grant 1h)",
        0,
    );
    node.shell(
        "bitacora put db/joined 1 --lease $(bitacora lease grant 1h)",
        0,
    );
    let expected = contents(node, "db/");
    for command in [
        &format!("rollback --prefix db/ --to {index} --yes"),
        "import saved",
    ] {
        write(node, &put("/v1/kv/db/config", "wrong"));
        let (shown, _) = node.shell(&format!("bitacora {command} --prune 2>&1"), 6);
        for key in ["joined", "leader", "left"] {
            assert!(shown.contains(&format!("db/{key}: skipped")), "{shown}");
        }
        assert_eq!(contents(node, "db/"), expected);
    }
    node.shell(
        &format!("bitacora rollback db/leader --to {index} --yes"),
        6,
    );
}

#[test]
fn a_rollback_obeys_its_globs_and_needs_its_history() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let pairs = r#"{"r/pods/shop/a":"1","r/svc/specs/shop/b":"1","r/events/shop/c":"1","r/pods/other/d":"1"}"#;
    let index = &write(node, &post("/write", pairs))["index"];
    node.shell(
        "bitacora del --prefix r/ && bitacora put r/pods/shop/new 1 && bitacora put r/pods/new/e 1",
        0,
    );
    let rollback = format!(
        "bitacora rollback --prefix r/ --include 'r/*/shop/*' --exclude r/events/ --to {index} --yes"
    );
    let (shown, _) = node.shell(&rollback, 0);
    assert!(shown.contains("r/pods/shop/new: created since"), "{shown}");
    node.send(&get("/v1/kv/r/pods/shop/new")).expect_status(200);
    node.shell(&format!("{rollback} --prune"), 0);
    let keys = "r/pods/new/e\nr/pods/shop/a\nr/svc/specs/shop/b\n";
    assert_eq!(node.shell("bitacora list --keys-only", 0).0, keys);
    node.shell(&format!("bitacora rollback typo --to {index} --yes"), 3);
    node.shell(
        &format!("{rollback} --exclude typo 2>&1 | grep 'typo. matches no key'"),
        0,
    );

    let last = &write(node, &put("/v1/kv/x", ""))["index"];
    node.shell(&format!("bitacora discard --until {last}"), 0);
    node.shell(
        &format!("bitacora rollback --prefix r/ --to {index} --prune --yes"),
        1,
    );
    assert_eq!(node.shell("bitacora list r/ --keys-only", 0).0, keys);
}

/// Runs a command on a terminal. At its question, runs another command, and then says yes.
const ANSWER_LATE: &str = r#"
import os, pty, subprocess, sys
master, slave = pty.openpty()
asking = subprocess.Popen(sys.argv[1], shell=True, stdin=slave, stderr=subprocess.PIPE, text=True)
assert any("[y/N]" in line for line in asking.stderr)
subprocess.run(sys.argv[2], shell=True, check=True)
os.write(master, b"y\n")
sys.stderr.write(asking.stderr.read())
sys.exit(asking.wait())
"#;

#[test]
fn a_rollback_does_not_overwrite_a_write_that_its_diff_has_not_shown() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let pairs: Json = (0..2100).map(|n| (format!("app/{n}"), "old")).collect();
    let index = &write(node, &post("/write", pairs.to_string()))["index"];
    node.shell("bitacora del --prefix app/ && mkdir copies", 0);
    let rollback = |keys: &str, late: &str| {
        let rollback = format!("TMPDIR=copies bitacora rollback {keys} --to {index}");
        node.shell(
            &format!("python3 -c '{ANSWER_LATE}' '{rollback}' 'bitacora put {late} late'"),
            5,
        )
    };
    rollback("app/1 app/2", "app/2");
    assert_eq!(
        node.scan_keys().len(),
        1,
        "one transaction changes all keys or none"
    );
    assert_eq!(node.shell("ls copies", 0).0, "");

    let (_, error) = rollback("--prefix app/", "app/7");
    assert!(
        error.contains("cannot write app/7") && error.contains("2099 written"),
        "{error}"
    );
    assert_eq!(node.send(&get("/v1/kv/app/7")).text(), "late");
    node.shell(
        "ls -l copies | grep '^-rw-------' && bitacora import copies/*",
        0,
    );
    assert_eq!(node.send(&get("/v1/kv/app/7")).text(), "old");
}
