//! What the web UI needs from a node, and the rules that its rollback shares with the command.

use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually};

/// `web/tests/rollback.spec.ts` runs the same table.
#[derive(Deserialize)]
struct RollbackTable {
    cases: Vec<Case>,
    limits: Vec<Limit>,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    prefix: String,
    prune: bool,
    before: Json,
    after: Json,
    summary: serde_json::Map<String, Json>,
    result: Vec<Json>,
}

#[derive(Deserialize)]
struct Limit {
    prefix: String,
    keys: usize,
    value_bytes: usize,
    atomic: bool,
}

fn rollback_table() -> RollbackTable {
    serde_json::from_str(include_str!("../data/rollback-cases.json")).unwrap()
}

/// Returns the index of the transaction.
fn apply(node: &Node, operations: &Json) -> Json {
    let request = post("/v1/txn", json!({"then": operations}).to_string());
    node.send(&request).expect_status(200).field("index")
}

/// The keys of a prefix, in the form of [`Case::result`].
fn read_keys(node: &Node, prefix: &str) -> Vec<Json> {
    let page = node.send(&get(format!("/v1/kv?prefix={prefix}"))).json();
    let implicit_leases = page["implicit_leases"].as_array().cloned();
    let mut items = page["items"].as_array().unwrap().clone();
    for item in &mut items {
        let has_ttl = implicit_leases
            .iter()
            .flatten()
            .any(|it| *it == item["lease"]);
        let item = item.as_object_mut().unwrap();
        item.retain(|name, _| name != "version" && !name.ends_with("_index"));
        if has_ttl {
            let lease = item.remove("lease").unwrap();
            let ttl_ms = &page["lease_ttls_ms"][lease.as_str().unwrap()];
            item.insert("ttl_ms".to_owned(), ttl_ms.clone());
        }
    }
    items
}

#[test]
fn the_command_follows_the_table_of_rollbacks() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for case in rollback_table().cases {
        let Case { name, prefix, .. } = &case;
        let index = apply(node, &case.before);
        apply(node, &case.after);
        let prune = if case.prune { "--prune" } else { "" };
        let script = format!("bitacora rollback --prefix {prefix} --to {index} {prune} -y -o json");
        let code = if case.summary["skipped"] == 0 { 0 } else { 6 };
        let summary: Json = serde_json::from_str(&node.shell(&script, code).0).unwrap();
        for (count, expected) in &case.summary {
            assert_eq!(summary[count], *expected, "{name}: {count}");
        }
        assert_eq!(read_keys(node, prefix), case.result, "{name}");
    }
}

#[test]
fn the_command_has_the_limits_of_the_table_of_rollbacks() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for limit in rollback_table().limits {
        let prefix = &limit.prefix;
        let value = "v".repeat(limit.value_bytes);
        let puts =
            (0..limit.keys).map(|key| json!({"key": format!("{prefix}{key}"), "value": value}));
        let index = apply(node, &puts.collect());
        apply(node, &json!([{"op": "delete", "prefix": prefix}]));
        let script = format!("TMPDIR=$PWD bitacora rollback --prefix {prefix} --to {index} -y");
        let (_, notes) = node.shell(&script, 0);
        assert_eq!(notes.contains("batches"), !limit.atomic, "{prefix}");
    }
}

#[test]
fn a_search_finds_a_text_after_the_prefix_in_either_case() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let keys = [
        "app/a/Checkout",
        "app/b",
        "app/check",
        "app/recheck",
        "check",
    ];
    let index = apply(
        node,
        &keys.map(|key| json!({"key": key, "value": ""})).into(),
    );
    node.send(&put("/v1/kv/app/later-check", ""))
        .expect_status(200);
    let search = |query: &str| {
        let target = format!("/v1/kv?prefix=app/&{query}");
        let page = node.send(&get(target)).expect_status(200).json();
        let items = page["items"].as_array().unwrap();
        let keys: Json = items.iter().map(|item| item["key"].clone()).collect();
        (keys, page["next_cursor"].as_str().map(str::to_owned))
    };

    let (first, cursor) = search("search=cHeck&limit=2");
    assert_eq!(first, json!(["app/a/Checkout", "app/check"]));
    let cursor = cursor.unwrap();
    let rest = search(&format!("search=cHeck&limit=2&cursor={cursor}"));
    assert_eq!(rest, (json!(["app/later-check", "app/recheck"]), None));
    assert_eq!(search("search=app"), (json!([]), None));
    assert_eq!(search("search=recheck").0, json!(["app/recheck"]));
    assert_eq!(search(&format!("search=later&at={index}")).0, json!([]));

    node.send(&get("/v1/kv?search=/")).expect_status(200);
    eventually("the search is in the audit log", WAIT_TIMEOUT, || {
        let event = r#""event":"download","request":"search""#;
        node.log_text().contains(event).then_some(())
    });
}

#[test]
fn a_node_that_requires_no_token_names_the_author_of_a_valid_one() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let (token, _) = node.shell("bitacora token create ana --read app/", 0);
    let describe = |token: &str| {
        let request = get("/v1/token").token(token);
        node.send(&request).expect_status(200).json()
    };
    let anonymous = json!({"name": null, "admin": true});
    assert_eq!(describe("wrong"), anonymous);
    let expected = json!({"name": null, "author": "ana", "admin": true});
    assert_eq!(describe(token.trim()), expected);
    node.shell("bitacora token revoke ana", 0);
    assert_eq!(describe(token.trim()), anonymous);
}
