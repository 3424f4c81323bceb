//! Files and text as people bring them: encodings, typed values, links, and printed commands.

use std::fs;

use serde_json::json;

use crate::configuration::{JSON, assert_contains, read, run};
use crate::support;
use support::cluster::Cluster;
use support::http::{get, post, put};

const YAML: &str = "application/yaml";

fn utf16(text: &str) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn marked_forms(text: &str) -> [Vec<u8>; 2] {
    [format!("\u{feff}{text}").into(), utf16(text)]
}

#[test]
fn each_route_that_takes_json_reads_a_mark_and_utf16_and_refuses_latin1() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for (path, body, expected) in [
        ("/write", r#"{"k":"ñ"}"#, "ñ"),
        ("/escribir", r#"{"k":"ñ"}"#, "ñ"),
        (
            "/v1/txn",
            r#"{"then":[{"op":"PUT","key":"k","value":"ñ"}]}"#,
            "ñ",
        ),
        ("/v3/kv/put", r#"{"key":"aw==","value":"w7E="}"#, "ñ"),
        ("/v1/kv/k?op=ADD", "5\r\n", "6"),
        ("/v1/leases", r#"{"ttl":"1H30M"}"#, "1"),
    ] {
        for bytes in marked_forms(body) {
            node.send(&put("/v1/kv/k", "1")).expect_status(200);
            node.send(&post(path, bytes)).expect_status(200);
            assert_eq!(read(node, "k")[0], expected, "{path}");
        }
    }
    for path in ["/write", "/escribir", "/v1/txn", "/v3/kv/put", "/v1/leases"] {
        let refused = node.send(&post(path, &b"{\"k\":\"\xf1\"}"[..]));
        assert_contains(&refused.expect_status(400).text(), &["UTF-8"]);
        let refused = node.send(&post(path, "{\n// why\n}"));
        assert_contains(
            &refused.expect_status(400).text(),
            &[if path == "/escribir" {
                "comentarios"
            } else {
                "comments"
            }],
        );
    }
}

#[test]
fn only_a_document_is_stored_in_its_clean_form() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let [marked, wide] = marked_forms("1");
    for (query, content_type, bytes, expected) in [
        ("", JSON, &marked, &b"1"[..]),
        ("", "application/json; charset=utf-16", &wide, b"1"),
        ("", YAML, &wide, b"1"),
        ("", YAML, &marked, &marked),
        ("", "text/plain", &wide, &wide),
        ("?exact", JSON, &wide, &wide),
    ] {
        let write = put(format!("/v1/kv/k{query}"), bytes.clone());
        node.send(&write.header("Content-Type", content_type))
            .expect_status(200);
        let stored = node.send(&get("/v1/kv/k"));
        assert_eq!(stored.body, expected, "{content_type}{query}");
        assert!(!stored.header("content-type").unwrap().contains("utf-16"));
    }
}

#[test]
fn files_from_windows_are_imported_and_are_no_drift() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let directory = node.log_file.with_file_name("in");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("a.json"), "\u{feff}[1]").unwrap();
    fs::write(directory.join("b.yaml"), utf16("b: ñ\r\n")).unwrap();
    let import = "bitacora import in --prefix app/";
    run(
        node,
        &format!("{import}; {import} --dry-run --exit-code"),
        0,
    );
    assert_eq!(read(node, "app/a.json"), ["[1]", JSON]);
    assert_eq!(read(node, "app/b.yaml"), ["b: ñ\r\n", YAML]);
    let put = "bitacora put app/b.yaml --file in/b.yaml";
    run(node, &format!("{put}; {import} --dry-run --exit-code"), 0);

    let (export, _) = node.shell("bitacora export app/", 0);
    fs::write(directory.with_extension("ndjson"), utf16(&export)).unwrap();
    run(node, "bitacora del --all", 0);
    let imported = run(node, "bitacora import in.ndjson", 0);
    assert_contains(&imported, &["2 written", "to undo: bitacora undo "]);
}

#[test]
fn null_is_no_number_and_no_bound() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for (field, op) in [
        ("amount", json!({"op": "add", "key": "k", "amount": null})),
        ("ttl", json!({"key": "k", "value": "1", "ttl": null})),
        ("end", json!({"op": "delete", "start": "a", "end": null})),
    ] {
        let refused = node.send(&post("/v1/txn", json!({"then": [op]}).to_string()));
        assert_contains(
            &refused.expect_status(400).text(),
            &[&format!("then[0].{field}: null")],
        );
    }
}

#[test]
fn a_type_survives_a_put_and_a_directory() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let script = "bitacora put a/flag true --content-type application/json
        bitacora put a/app 'a: 1' --content-type application/yaml; bitacora put a/app 'a: 2'
        bitacora put a/part/text.json 1; bitacora put a/part/on true --content-type application/json
        bitacora export a/ --dir out; printf false > out/flag; bitacora import out --prefix b/";
    run(node, script, 0);
    assert_eq!(read(node, "b/flag"), ["false", JSON]);
    assert_eq!(read(node, "b/app"), ["a: 2", YAML]);
    run(node, "bitacora import out/part --prefix c/", 0);
    assert_eq!(read(node, "c/on"), ["true", JSON]);
    assert_ne!(read(node, "c/text.json")[1], JSON);
    run(
        node,
        "echo '{' > out/part/text.json; bitacora import out --prefix b/",
        1,
    );
    let script = "echo 1 > out/part/text.json; echo '{' > out/.bitacora-export.json
        bitacora import out/part --prefix d/";
    assert_contains(&run(node, script, 1), &["cannot read the content types"]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_stopped_export_waits_for_the_children_of_its_command() {
    let cluster = Cluster::start(1, &[]);
    let script = r#"bitacora put app/a 1; mkfifo started
        echo 'trap "" TERM; echo > started; sleep 1; touch cleaned' > child
        bitacora export app/ --dir out --follow -- sh -c 'sh child >/dev/null 2>&1 & wait' &
        read line < started; kill $!; wait $! || true; test -f cleaned"#;
    run(&cluster.nodes[0], script, 0);
}

#[test]
fn a_followed_export_reads_a_named_pipe_only_once() {
    let cluster = Cluster::start(1, &[]);
    let script = "bitacora put app/a 1; mkfifo token done; echo > token &
        BITACORA_TOKEN_FILE=token bitacora export app/ --dir out --follow -- sh -c 'echo > done' &
        read line < done; bitacora put app/a 2; read line < done; kill $!; test $(cat out/a) = 2";
    run(&cluster.nodes[0], script, 0);
}

#[test]
fn a_delete_of_large_values_prints_a_command_that_brings_them_back() {
    let cluster = Cluster::start(1, &[]);
    let script = "head -c 1400000 /dev/zero > big
        for n in 1 2 3; do bitacora put app/$n --file big; done; bitacora del --prefix app/";
    assert_contains(&run(&cluster.nodes[0], script, 0), &[" rollback --to "]);
}

#[test]
fn links_that_multiply_are_refused_and_an_exclusion_accepts_a_skipped_file() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let import = "bitacora import in --prefix app/ --dry-run --exit-code";
    run(
        node,
        &format!("mkdir in; ln -s /dev/null in/.hidden; {import}"),
        0,
    );
    run(node, &format!("ln -s .. in/up; {import}"), 6);
    run(node, &format!("{import} --exclude app/up/"), 0);
    let chain = "head -c 1000000 /dev/zero > in/31; for n in $(seq 30); do mkdir in/$n
        ln -s ../$((n + 1)) in/$n/a; ln -s ../$((n + 1)) in/$n/b; done";
    let refused = run(node, &format!("{chain}; {import}"), 1);
    assert_contains(&refused, &["links lead to more than 256 MiB"]);
}

#[test]
fn an_empty_prefix_deletes_files_only_if_that_is_allowed() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let export = "bitacora export app/ --dir out";
    let script = format!("bitacora put app/a 1; {export}; bitacora del app/a; {export}");
    assert_contains(&run(node, &script, 1), &["--allow-empty"]);
    run(
        node,
        &format!("test -f out/a; {export} --allow-empty; test ! -f out/a"),
        0,
    );
}

#[test]
fn a_dry_run_names_what_would_go_and_removes_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let index = node.send(&put("/v1/kv/app/a", "1")).field("index");
    for keys in ["app/a", "--prefix app/", "--all"] {
        let printed = run(node, &format!("bitacora del {keys} --dry-run"), 0);
        assert_eq!(printed, "app/a\ndry run: 1 key would be deleted\n");
    }
    let printed = run(
        node,
        &format!("bitacora discard --until '#{index}' --dry-run"),
        0,
    );
    assert_contains(&printed, &["would be discarded", "app/a = 1"]);
    run(node, "bitacora discard --until 999 --dry-run", 3);
    assert_contains(
        &run(node, "bitacora log -o JSON --kind Write,", 0),
        &["app/a"],
    );
    assert_eq!(read(node, "app/a")[0], "1");
}

#[test]
fn a_printed_command_has_its_arguments_byte_for_byte() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let value = "-a=1%\r\n'\\\r\n";
    let key = "-\u{200b}';touch marker;# bitacora put";
    fs::write(node.log_file.with_file_name("value"), format!("{value}.")).unwrap();
    fs::write(node.log_file.with_file_name("key"), key).unwrap();
    let script = r#"value=$(cat value); key=$(cat key)
        bitacora put --curl --url "$BITACORA_URL/#keys, " -- "$key" "${value%.}" | sh > receipt
        bitacora get -- "$key""#;
    assert_eq!(node.shell(script, 0).0, value);
    let script = r#"$(command -v bitacora) erase --yes -- "$(cat key)" 2>&1 |
        sed -n 's/.*delete it first: //p' | sh; test ! -e marker"#;
    run(node, script, 0);
    assert_eq!(node.send(&get("/v1/kv")).field("count"), 0);
}
