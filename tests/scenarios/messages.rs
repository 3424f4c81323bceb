//! Who has made a write and why: messages, authors on nodes without tokens, and the rights of tokens.

use serde_json::{Value as Json, json};

use crate::fixtures::logbook::{records, write};
use crate::support::cluster::{Cluster, Node};
use crate::support::http::{get, post, put};
use crate::support::secret::{self, create_token};

const MESSAGE: &str = "Bitacora-Message";

/// The newest record that a query selects, from a node that has all writes so far.
fn newest(node: &Node, query: &str) -> Json {
    node.send(&get("/v1/kv?limit=1")).expect_status(200);
    records(node, &get(format!("/v1/log?reverse=true&limit=1&{query}"))).remove(0)
}

#[test]
fn every_part_of_a_record_has_its_message_in_memory_and_in_tables() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries=10"]);
    let node = &cluster.nodes[0];
    let pairs = |prefix: &str, count: usize| {
        (0..count)
            .map(|number| (format!("{prefix}/{number:04}"), "v"))
            .collect::<Json>()
            .to_string()
    };
    let small = write(
        node,
        &post("/write", pairs("small", 3)).header(MESSAGE, "¿por qué?"),
    );
    let large = write(
        node,
        &post("/write", pairs("large", 4000)).header(MESSAGE, "many"),
    );
    for number in 0..40 {
        write(node, &put(format!("/v1/kv/other/{number}"), "v"));
    }
    let check = |node: &Node| {
        for (query, expected) in [
            ("key=small/0001", json!([small, "¿por qué?", 1, 2])),
            (
                "prefix=small/&exclude=small/0000",
                json!([small, "¿por qué?", 2, 1]),
            ),
            ("key=large/3999", json!([large, "many", 1, 3999])),
            (
                "prefix=large/&exclude=large/0000",
                json!([large, "many", 3999, 1]),
            ),
            (
                "prefix=large/&summary=true",
                json!([large, "many", 5, null]),
            ),
        ] {
            let forwards = records(node, &get(format!("/v1/log?{query}")));
            assert_eq!(forwards, [newest(node, query)]);
            let record = &forwards[0];
            let changes = record["changes"].as_array().unwrap().len();
            let found = json!([
                record["index"],
                record["message"],
                changes,
                record["other_keys"]
            ]);
            assert_eq!(found, expected, "{query}");
        }
    };
    check(node);
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    check(&cluster.nodes[0]);
}

#[test]
fn an_invalid_message_changes_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for message in ["x".repeat(256), "a\tb".to_owned(), "a\u{9b}b".to_owned()] {
        node.send(&put("/v1/kv/k", "v").header(MESSAGE, message))
            .expect_status(400);
    }
    node.send(
        &put("/v1/kv/k", "v")
            .header(MESSAGE, "a")
            .header(MESSAGE, "b"),
    )
    .expect_status(400);
    node.send(&get("/v1/kv/k")).expect_status(404);
}

#[test]
fn a_token_sees_the_message_and_the_count_of_only_its_keys() {
    let cluster = Cluster::start_secured(1, &[], &secret::new());
    let node = &cluster.nodes[0];
    let ana = create_token(node, "ana", r#""read":["shop/"],"metrics":true"#);
    let rights =
        json!({"name": "ana", "read": ["shop/"], "write": [], "metrics": true, "admin": false});
    assert_eq!(newest(node, "kind=token")["token"], rights);

    let pairs = r#"{"secret":"1","shop/tea":"2","shop/coffee":"3"}"#;
    write(node, &post("/write", pairs).header(MESSAGE, "prices"));
    write(node, &put("/v1/kv/secret", "2").header(MESSAGE, "hidden"));
    let seen = records(node, &get("/v1/log?key=shop/tea").token(&ana));
    assert_eq!(
        json!([seen[0]["message"], seen[0]["other_keys"]]),
        json!(["prices", 1])
    );
    assert!(
        !node
            .send(&get("/v1/log").token(&ana))
            .text()
            .contains("hidden")
    );
}

#[test]
fn a_valid_token_names_the_author_where_none_is_required() {
    let cluster = Cluster::start_three();
    let ana = create_token(
        &cluster.nodes[cluster.leader()],
        "ana",
        r#""write":["shop/"]"#,
    );
    let node = &cluster.nodes[cluster.followers()[0]];
    let first = put("/v1/kv/any", "1").header("Idempotency-Key", "once");
    let index = write(node, &first.clone().token(&ana).header(MESSAGE, "why"));
    let record = newest(node, "key=any");
    assert_eq!(
        json!([record["author"], record["message"]]),
        json!(["ana", "why"])
    );
    assert_eq!(
        write(node, &first),
        index,
        "the token has become the owner of the idempotency key"
    );

    node.shell("bitacora token revoke ana -m 'se marchó'", 0);
    assert_eq!(newest(node, "kind=token")["message"], "se marchó");
    node.send(&put("/v1/kv/any", "2").token(&ana))
        .expect_status(401);
}

#[test]
fn the_first_message_of_a_new_cluster_needs_only_a_majority() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.wait_for_majority();
    let node = &cluster.nodes[cluster.leader()];
    let before = write(node, &put("/v1/kv/k", "1"));
    write(node, &put("/v1/kv/k", "2"));
    node.shell(
        &format!("bitacora rollback k --to {before} --yes -m '¡too high!'"),
        0,
    );
    cluster.nodes[leader].start();
    cluster.wait_all_caught_up();
    let (log, _) = cluster.nodes[leader].shell("bitacora log k -n 1", 0);
    assert!(log.ends_with("k = 1 (was 2)  # ¡too high!\n"), "{log}");
}

#[test]
fn undo_says_how_it_changes_an_expiry() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    write(node, &put("/v1/kv/k", "1"));
    let limited = write(node, &put("/v1/kv/k?ttl=1h", "2"));
    let unlimited = write(node, &put("/v1/kv/k", "3"));
    for (index, expected) in [
        (unlimited, ", expires in 1h\n"),
        (limited, ", no longer expires\n"),
    ] {
        let (printed, _) = node.shell(&format!("bitacora undo {index}"), 0);
        assert!(printed.ends_with(expected), "{printed}");
    }
}
