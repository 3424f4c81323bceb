//! The variables and routes of the legacy Python program.

use crate::fixtures::legacy::{
    NOT_A_LEADER, assert_legacy_contract, legacy_cluster, start_in_order,
};
use crate::support;
use support::http::{get, post};

const A_LEADER: &str = r#"{"error":"Este nodo es el líder y no puede replicarse."}"#;

#[test]
fn the_legacy_curl_command_writes_on_the_leader() {
    let mut cluster = legacy_cluster(&[]);
    start_in_order([0, 1, 2], &mut cluster);
    assert_legacy_contract(&cluster);
}

#[test]
fn legacy_error_responses_are_preserved() {
    let mut cluster = legacy_cluster(&[]);
    start_in_order([0, 1, 2], &mut cluster);
    let leader = &cluster.nodes[cluster.leader()];
    let refused = leader
        .send(&post("/replicar", r#"{"clave":"valor"}"#))
        .expect_status(403);
    assert_eq!(refused.text(), A_LEADER);
    assert_eq!(refused.header("content-type"), Some("application/json"));
    for position in cluster.followers() {
        let node = &cluster.nodes[position];
        for body in ["clave=valor", "[1", r#"1,"a":2"#, ""] {
            let refused = node.send(&post("/replicar", body)).expect_status(400);
            assert_eq!(
                refused.field("error"),
                "El cuerpo no es JSON válido: usa UTF-8, sin comentarios ni comas finales."
            );
        }
        let foreign = post("/replicar", r#"{"k":"v"}"#).header("Origin", "http://evil.example");
        node.send(&foreign).expect_status(403);
        let refused = node
            .send(&post("/escribir", r#"{"clave":"valor"}"#))
            .expect_status(403);
        assert_eq!(refused.text(), NOT_A_LEADER);
        assert_eq!(refused.header("content-type"), Some("application/json"));
    }
    let bad = leader
        .send(&post("/escribir", "clave=valor"))
        .expect_status(400);
    assert_eq!(
        bad.field("error"),
        "El cuerpo no es JSON válido: usa UTF-8, sin comentarios ni comas finales."
    );
    let foreign = post("/escribir", r#"{"k":"v"}"#).header("Origin", "http://evil.example");
    leader.send(&foreign).expect_status(403);
    let keys = leader
        .send(&get("/v1/kv"))
        .expect_status(200)
        .field("items");
    assert_eq!(
        keys.as_array().unwrap().len(),
        0,
        "something was written: {keys}"
    );
}
