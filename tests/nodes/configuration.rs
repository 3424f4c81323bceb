//! Configuration in keys: JSON types, directories in and out, `edit`, and what a rollback leaves out.

use std::fs;

use serde_json::json;

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT, eventually};

pub const JSON: &str = "application/json";
const UNTYPED: &str = "application/octet-stream";

/// The value and the content type of a key.
pub fn read(node: &Node, key: &str) -> [String; 2] {
    let response = node.send(&get(format!("/v1/kv/{key}"))).expect_status(200);
    [
        response.text(),
        response.header("content-type").unwrap().to_owned(),
    ]
}

/// Runs a script that must end with `code`. Returns stdout and stderr together.
#[track_caller]
pub fn run(node: &Node, script: &str, code: i32) -> String {
    let (out, err) = node.shell(&format!("set -e; export TMPDIR=$PWD; {script}"), code);
    out + &err
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[test]
fn a_json_key_stays_json_unless_a_write_names_another_type() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let txn = |op| {
        post(
            "/v1/txn",
            json!({"then": [{"key": "other", "value": "x"}, op]}).to_string(),
        )
    };
    let typed = |value| put("/v1/kv/k", value).header("Content-Type", JSON);
    let etcd_put = |base64| {
        post(
            "/v3/kv/put",
            json!({"key": "aw==", "value": base64}).to_string(),
        )
    };
    for (write, expected) in [
        (put("/v1/kv/k", "false"), ["false", JSON]),
        (txn(json!({"key": "k", "value": "1"})), ["1", JSON]),
        (
            txn(json!({"op": "update", "key": "k", "value": [2]})),
            ["[2]", JSON],
        ),
        (etcd_put("Mw=="), ["3", JSON]),
        (post("/write", r#"{"k":"4"}"#), ["4", UNTYPED]),
        (
            put("/v1/kv/k", "x").header("Content-Type", "text/plain"),
            ["x", "text/plain"],
        ),
        (put("/v1/kv/k?exact=true", "5"), ["5", UNTYPED]),
        (
            txn(json!({"key": "k", "value": "x", "content_type": JSON, "exact": true})),
            ["x", JSON],
        ),
    ] {
        node.send(&typed("true")).expect_status(200);
        node.send(&write).expect_status(200);
        assert_eq!(read(node, "k"), expected);
    }

    run(node, "bitacora put k true; bitacora put other before", 0);
    for write in [
        put("/v1/kv/k", "[\nFalse]"),
        typed("[\nFalse]"),
        txn(json!({"key": "k", "value": "[\nFalse]"})),
    ] {
        let refused = node.send(&write).expect_status(400);
        assert_eq!(refused.code(), "not_json");
        assert_contains(&refused.text(), &["line 2 column 1", "--content-type"]);
    }
    let refused = node.send(&etcd_put("RmFsc2U=")).expect_status(400);
    assert_contains(&refused.text(), &["must be JSON"]);
    assert_eq!(read(node, "k"), ["true", JSON]);
    assert_eq!(read(node, "other")[0], "before");
}

#[test]
fn undo_rollback_and_import_restore_the_exact_bytes_and_type() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for (option, old) in [
        ("", ["1", UNTYPED]),
        ("--content-type application/json", ["{,}", JSON]),
    ] {
        let before = format!(
            "index=$(bitacora put k '{}' --exact {option} | tr -d , | cut -d' ' -f2)
             bitacora export k > old.ndjson; bitacora put k 2 --content-type {JSON}",
            old[0]
        );
        for restore in [
            "undo --key k",
            "rollback k --to $index --yes",
            "import old.ndjson",
        ] {
            run(node, &format!("{before}; bitacora {restore}"), 0);
            assert_eq!(read(node, "k"), old, "{restore}");
        }
    }
}

#[test]
fn the_type_of_a_large_value_is_kept_after_a_restart() {
    let mut cluster = Cluster::start(1, &["--snapshot-log-bytes=1MiB"]);
    let large = |digit: &str| digit.repeat(600_000);
    for key in ["a", "b", "c", "d"] {
        let write = put(format!("/v1/kv/{key}"), large("1")).header("Content-Type", JSON);
        cluster.nodes[0].send(&write).expect_status(200);
    }
    eventually("the values are in a table", WAIT_TIMEOUT, || {
        let bytes = cluster.nodes[0].metric("bitacora_storage_size_bytes", "values");
        (bytes > 0.0).then_some(())
    });
    for digit in ["2", "3"] {
        cluster.nodes[0].kill();
        cluster.nodes[0].start();
        cluster.wait_until_ready();
        let node = &cluster.nodes[0];
        node.send(&put("/v1/kv/a", "x")).expect_status(400);
        node.send(&put("/v1/kv/a", large(digit))).expect_status(200);
        assert!(read(node, "a") == [&large(digit), JSON]);
    }
}

#[test]
fn the_log_shows_a_change_of_type_lease_or_ttl() {
    let cluster = Cluster::start(1, &[]);
    let script = "bitacora put k 1; bitacora put k 1 --content-type application/json
        bitacora put k 1 --ttl 1h; bitacora put k 1 --lease $(bitacora lease grant 1h)
        bitacora put k 1; bitacora log k";
    assert_contains(
        &run(&cluster.nodes[0], script, 0),
        &[
            "(was 1), content type: (none) → application/json\n",
            "(was 1), expires in 1h\n",
            "(was 1), expires with lease ",
            "(was 1), no longer expires\n",
        ],
    );
}

#[test]
fn a_directory_is_one_record_and_only_its_own_valid_files_are_read() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let import = "bitacora import in --prefix app/ --prune";
    // The links are those of a mounted ConfigMap.
    let files = r#"mkdir -p in/..v1 in/sub empty; echo 'a: 1' > in/..v1/a.yaml; ln -s ..v1 in/..data
        ln -s ..data/a.yaml in/a.yaml; printf '\377' > in/sub/bytes; printf true > in/f.json
        echo secret > outside; ln -s ../outside in/out; ln -s .. in/sub/loop; mkfifo in/pipe
        echo secret > in/.env; ln -s .env in/env
        bitacora write '{"app/out":"kept","app/sub/loop/x":"kept","app/old":"x"}'"#;
    let first = run(node, &format!("{files}; {import}"), 6);
    let import = format!("{import} --exclude 'app/{{out,env,pipe,sub/loop}}'");
    assert_contains(&first, &["+a: 1", "3 written, 1 deleted", "to undo:"]);
    assert_contains(
        &first,
        &[
            "in/out: skipped",
            "in/sub/loop: skipped",
            "in/pipe: skipped",
        ],
    );
    assert_eq!(read(node, "app/a.yaml"), ["a: 1\n", "application/yaml"]);
    assert_eq!(read(node, "app/out")[0], "kept");
    assert_eq!(read(node, "app/sub/loop/x")[0], "kept");
    let last_record = || run(node, "bitacora log -n 1", 0);
    let imported = last_record();

    run(
        node,
        &format!("{import}; {import} --dry-run --exit-code"),
        0,
    );
    run(node, "bitacora import empty --prefix app/ --prune", 1);
    run(node, "bitacora import in --prefix app", 64);
    let broken = "echo 1 > in/new; echo '{{ x }}' > in/t.json; echo 'a =' > in/t.toml";
    let refused = run(node, &format!("{broken}; {import}"), 1);
    assert_contains(
        &refused,
        &["in/t.json: not valid JSON", "in/t.toml: not valid TOML"],
    );
    run(
        node,
        &format!("{import} --no-check --dry-run --exit-code"),
        7,
    );
    assert_eq!(last_record(), imported);

    let refused = run(node, "bitacora undo --key app/f.json", 5);
    assert_contains(
        &refused,
        &["3 other keys", "bitacora undo ", "bitacora rollback "],
    );
    run(node, &format!("{import} --no-check --exclude '*.toml'"), 0);
    assert_eq!(read(node, "app/t.json"), ["{{ x }}\n", UNTYPED]);
    node.send(&get("/v1/kv/app/t.toml")).expect_status(404);
}

#[test]
fn an_export_changes_only_its_own_files_and_runs_its_command_until_that_succeeds() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let export = "bitacora export app/ --dir out";
    let keys = json!({
        "app/a": "1", "app/a/b": "", "app/d/e": "2", "app/../up": "", "app/.hidden": "",
        "app/link/x": "", "app/file-link": "", "app/theirs": "ours",
    });
    let setup =
        "mkdir out elsewhere; ln -s ../elsewhere out/link; ln -s ../elsewhere/y out/file-link
        printf theirs > out/theirs";
    let first = run(
        node,
        &format!("{setup}; bitacora write '{keys}'; {export}"),
        6,
    );
    assert_contains(
        &first,
        &[
            "2 written, 0 deleted, 0 unchanged, 6 skipped",
            "app/../up: skipped",
        ],
    );
    let tree = || {
        run(
            node,
            "find out elsewhere -type f ! -name .bitacora-export.json | sort | xargs grep ''",
            0,
        )
    };
    assert_eq!(tree(), "out/a:1\nout/d/e:2\nout/theirs:theirs\n");

    // A file becomes a directory, and a directory a file.
    let swap = r#"bitacora del --prefix app/; bitacora write '{"app/a/b":"3","app/d":"4"}'"#;
    run(node, &format!("{swap}; {export} -- sh -c 'exit 9'"), 9);
    assert_eq!(tree(), "out/a/b:3\nout/d:4\nout/theirs:theirs\n");
    let reload = format!("{export} -- echo reloaded");
    assert!(run(node, &reload, 0).contains("reloaded"));
    assert!(!run(node, &reload, 0).contains("reloaded"));

    let changed = run(
        node,
        &format!("chmod 640 out/d; bitacora put app/d 5; {reload}; ls -l out/d"),
        0,
    );
    assert_contains(&changed, &["1 written", "reloaded", "-rw-r-----"]);
    let replace =
        r#"bitacora txn '{"then":[{"op":"delete","key":"app/a/b"},{"key":"app/a/c","value":""}]}'"#;
    let listed = run(
        node,
        &format!("chmod 700 out/a; {replace}; {export}; ls -ld out/a"),
        0,
    );
    assert_contains(&listed, &["drwx------"]);
    run(node, "bitacora export other/ --dir out", 1);
}

#[test]
fn an_export_that_has_failed_claims_only_the_files_that_it_has_written() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let keys = json!({"app/a": "1", "app/d/large": "x".repeat(20_000), "app/z": "1"});
    node.send(&post("/write", keys.to_string()))
        .expect_status(200);
    let failed = run(node, "ulimit -f 8; bitacora export app/ --dir out", 75);
    assert_contains(&failed, &["the export is incomplete"]);

    let script =
        "printf 1 > out/z; printf edited > out/a; bitacora del --prefix app/; bitacora put app/d 2
        bitacora export app/ --dir out; ls out; cat out/d out/z";
    assert_contains(&run(node, script, 0), &["\nd\nz\n21", "1 deleted"]);
}

#[test]
fn a_file_without_an_extension_keeps_its_key_json() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let import = "bitacora import out --prefix app/";
    let export = "bitacora put app/flag true --content-type application/json
        bitacora put app/text x --content-type text/plain; bitacora export app/ --dir out";
    run(
        node,
        &format!("{export}; {import} --dry-run --exit-code"),
        0,
    );
    run(node, &format!("printf False > out/flag; {import}"), 1);
    run(node, &format!("printf false > out/flag; {import}"), 0);
    assert_eq!(read(node, "app/flag"), ["false", JSON]);
}

#[test]
fn a_followed_export_keeps_its_files_while_the_cluster_is_away_or_another_one() {
    let mut cluster = Cluster::start(1, &[]);
    let directory = cluster.path().join("out");
    let log = cluster.path().join("export.log");
    let mut export = command(BITACORA);
    export.args([
        "export",
        "app/",
        "--follow",
        "--url",
        &cluster.nodes[0].url(),
        "--dir",
    ]);
    export
        .arg(&directory)
        .args(["--", "cat"])
        .arg(directory.join("a"));
    let wait_for = |text: &str| {
        eventually(text, WAIT_TIMEOUT, || {
            fs::read_to_string(&log)
                .unwrap()
                .contains(text)
                .then_some(())
        });
    };
    run(&cluster.nodes[0], "bitacora put app/a first", 0);
    let _export = Process::start(export, &log);
    wait_for("first");
    run(&cluster.nodes[0], "bitacora put app/a second", 0);
    wait_for("second");
    let refused = run(
        &cluster.nodes[0],
        &format!("bitacora export app/ --dir {directory:?}"),
        1,
    );
    assert_contains(&refused, &["another export"]);

    cluster.nodes[0].kill();
    wait_for("the files stay as they are");
    cluster.nodes[0].wipe();
    cluster.nodes[0].start();
    wait_for("are from another cluster");
    assert_eq!(fs::read_to_string(directory.join("a")).unwrap(), "second");
}

#[test]
fn a_followed_export_with_one_url_fails_over_to_the_other_members() {
    let mut cluster = Cluster::start_three();
    let lost = cluster.followers()[0];
    let survivor = cluster.followers()[1];
    let directory = cluster.path().join("out");
    let mut export = command(BITACORA);
    export
        .args(["export", "app/", "--follow", "--url"])
        .arg(cluster.nodes[lost].url())
        .arg("--dir")
        .arg(&directory);
    let _export = Process::start(export, &cluster.path().join("export.log"));
    let put_and_wait = |node: &Node, value: &str| {
        run(node, &format!("bitacora put app/a {value}"), 0);
        eventually(value, WAIT_TIMEOUT, || {
            (fs::read_to_string(directory.join("a")).ok()? == value).then_some(())
        });
    };
    put_and_wait(&cluster.nodes[survivor], "first");
    // A second round follows a watch, which has discovered the members.
    put_and_wait(&cluster.nodes[survivor], "second");

    cluster.nodes[lost].kill();
    put_and_wait(&cluster.nodes[survivor], "third");
}

#[test]
fn an_edit_is_conditional_and_keeps_a_draft_that_it_has_not_written() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let edit = |editor: &str, code| {
        let script =
            format!(r#"VISUAL='edit() {{ {editor}; }}; edit' bitacora edit k < /dev/null"#);
        run(node, &script, code)
    };
    let take_draft = || run(node, "cat bitacora-edit-*; rm bitacora-edit-*", 0);
    run(
        node,
        "bitacora put k true --content-type application/json --ttl 1h",
        0,
    );

    assert_contains(&edit("echo False > $1", 1), &["line 1 column 1"]);
    assert_eq!(take_draft(), "False\n");
    edit("echo 1 > $1; false", 1);
    assert_eq!(take_draft(), "1\n");
    assert_contains(&edit("echo false > $1", 0), &["-true\n+false"]);
    assert_eq!(read(node, "k"), ["false", JSON]);
    assert!(!run(node, "bitacora log k -n 1", 0).contains("expires"));
    assert_contains(&edit(":", 0), &["no change"]);

    edit("echo 2 > $1; bitacora put k 3", 5);
    assert_eq!(take_draft(), "2\n");
    assert_eq!(read(node, "k")[0], "3");
}

#[test]
fn a_rollback_or_an_import_that_skips_a_leased_key_fails_and_names_the_lease() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let index = node.send(&put("/v1/kv/app/url", "good")).field("index");
    let lease = run(
        node,
        "bitacora export app/ > old.ndjson 2> /dev/null; bitacora lease grant 1h",
        0,
    );
    let lease = lease.split_whitespace().next().unwrap();
    run(
        node,
        &format!("bitacora put app/url evil --lease {lease}"),
        0,
    );
    // One transaction needs no temporary file.
    let rollback =
        format!("TMPDIR=/nonexistent bitacora rollback --prefix app/ --to {index} --yes");
    for command in [&rollback, "bitacora import old.ndjson"] {
        let parts = [lease, "system:anonymous", "--exclude", "takes a lock"];
        assert_contains(&run(node, command, 6), &parts);
    }
    run(node, "bitacora import old.ndjson --exclude app/url", 0);
    run(
        node,
        &format!("bitacora lease revoke {lease}; {rollback}"),
        0,
    );
    assert_eq!(read(node, "app/url")[0], "good");
}

#[test]
fn usual_names_work_and_errors_name_their_key() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let script = "bitacora set app/a 1; bitacora ls --prefix app/; bitacora export --prefix app/
        bitacora rm app/a; bitacora revert --key app/a; bitacora history app/a; bitacora version";
    assert_contains(
        &run(node, script, 0),
        &["undo of", env!("CARGO_PKG_VERSION")],
    );
    assert_contains(&run(node, "bitacora get app/b", 3), &["\"app/b\""]);
    assert_contains(
        &run(node, "bitacora put app/a 2 --if-absent", 5),
        &["\"app/a\""],
    );
    assert_contains(&run(node, "bitacora undo --key app/b", 3), &["\"app/b\""]);
}
