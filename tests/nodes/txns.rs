//! Tests transactions: conditions, the operations of both branches, and counters, on every node.

use crate::support;

use serde_json::{Value as Json, json};
use support::cluster::Cluster;
use support::http::{Response, get, post, put};

fn results(response: &Response) -> Json {
    response.field("results")
}

#[test]
fn a_transaction_runs_one_branch_and_reports_which_on_every_node() {
    let cluster = Cluster::start_three();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let from = format!("bank/{number}/ana");
        let to = format!("bank/{number}/luis");
        node.send(&put(format!("/v1/kv/{from}"), "100"))
            .expect_status(200);
        let transfer = json!({
            "if": [{"key": from, "value": "100"}, {"key": to, "exists": false}],
            "then": [
                {"op": "add", "key": from, "amount": -30},
                {"op": "add", "key": to, "amount": 30},
                {"op": "get", "key": to},
                {"op": "list", "prefix": format!("bank/{number}/"), "limit": 1},
            ],
            "else": [{"op": "get", "key": from}],
        });
        let done = node
            .send(&post("/v1/txn", transfer.to_string()))
            .expect_status(200);
        let index = done.field("index");
        assert_eq!(done.field("succeeded"), json!(true));
        assert_eq!(
            done.field("acks").as_array().map(Vec::len),
            Some(3),
            "{done}"
        );
        let returned = results(&done);
        assert_eq!(
            (&returned[0], &returned[1]),
            (&json!({"value": 70}), &json!({"value": 30}))
        );
        let item = json!({"key": to, "value": "30", "create_index": index, "modify_index": index,
            "version": 1});
        assert_eq!(returned[2], json!({"item": item}));
        assert_eq!(returned[3]["items"][0]["value"], "70");
        assert_eq!(returned[3]["next_cursor"], json!(to));

        // An unmet condition is a response, not an error.
        let again = node
            .send(&post("/v1/txn", transfer.to_string()))
            .expect_status(200);
        assert_eq!(again.field("succeeded"), json!(false));
        assert_eq!(results(&again)[0]["item"]["value"], "70");

        let entry = &cluster.nodes[cluster.leader()].read_log(index.as_u64().unwrap())[0];
        assert_eq!(entry["changes"][0]["prev"]["value"], "100");
    }
}

#[test]
fn a_transaction_that_fails_in_the_middle_changes_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.send(&put("/v1/kv/name", "Ana")).expect_status(200);
    let txn = json!({"then": [
        {"key": "new", "value": "1"}, {"op": "delete", "prefix": ""}, {"key": "name", "value": "x"},
        {"op": "add", "key": "name"},
    ]});
    let failed = node
        .send(&post("/v1/txn", txn.to_string()))
        .expect_status(409);
    assert_eq!(
        (failed.code().as_str(), failed.outcome().as_str()),
        ("txn_failed", "not_applied")
    );
    let detail = failed.field("detail");
    let expected = "the value of \"name\" is not a whole number";
    assert!(detail.as_str().unwrap().starts_with(expected), "{failed}");
    node.send(&get("/v1/kv/new")).expect_status(404);
    assert_eq!(
        node.send(&get("/v1/kv/name")).expect_status(200).text(),
        "Ana"
    );
}

#[test]
fn a_range_may_begin_and_end_with_any_bytes() {
    let cluster = Cluster::start_three();
    for node in &cluster.nodes {
        for key in ["z", "%FE", "%FF%01", "%FF%02", "%FF%03"] {
            node.send(&put(format!("/v1/kv/{key}"), "v"))
                .expect_status(200);
        }
        let txn = json!({
            "if": [{"prefix_base64": "/w==", "value": "v"}],
            "then": [
                {"op": "delete", "start_base64": "/wE=", "end_base64": "/wM="},
                {"op": "delete", "start": "z", "end_base64": "/w=="},
                {"op": "list", "prefix_base64": "/w==", "limit": 9},
            ],
        });
        let done = node
            .send(&post("/v1/txn", txn.to_string()))
            .expect_status(200);
        let returned = results(&done);
        assert_eq!(
            (&returned[0], &returned[1]),
            (&json!({"deleted": 2}), &json!({"deleted": 2}))
        );
        let left = returned[2]["items"].as_array().unwrap();
        assert_eq!(
            (left.len(), &left[0]["key_base64"]),
            (1, &json!("/wM=")),
            "{done}"
        );
    }
}

#[test]
fn a_counter_counts_every_request_once() {
    let cluster = Cluster::start_three();
    let add = &|at: usize| {
        let node = &cluster.nodes[at % 3];
        node.send(&post("/v1/kv/visits?op=add", ""))
            .expect_status(200)
            .field("value")
            .as_i64()
            .unwrap()
    };
    let mut returned: Vec<i64> = std::thread::scope(|scope| {
        let client = |at| scope.spawn(move || (0..10).map(|_| add(at)).collect::<Vec<_>>());
        let clients: Vec<_> = (0..6).map(client).collect();
        clients
            .into_iter()
            .flat_map(|client| client.join().unwrap())
            .collect()
    });
    returned.sort_unstable();
    assert_eq!(returned, (1..=60).collect::<Vec<_>>());
    let less = cluster.nodes[0]
        .send(&post("/v1/kv/visits?op=add", "-10"))
        .expect_status(200);
    assert_eq!(less.field("value"), json!(50));
}

#[test]
fn an_invalid_transaction_is_refused_with_the_error_location() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let nested = (0..12).fold(
        json!({"then": [{"op": "get", "key": "a"}]}),
        |txn, _| json!({"then": [{"op": "txn", "txn": txn}]}),
    );
    let cases = [
        ("", "not a transaction"),
        ("[]", "not a transaction"),
        ("{}", "no operation"),
        (r#"{"them":[]}"#, "unknown field `them`"),
        (
            r#"{"then":[{"key":"a","value":"1"},{"op":"get"}]}"#,
            "then[1]: this op needs a \\\"key\\\"",
        ),
        (
            r#"{"then":[{"op":"get","key":"a","value":1}]}"#,
            "then[0]: this op has no \\\"value\\\"",
        ),
        (
            r#"{"then":[{"op":"grant","ttl":"9s","key":"a"}]}"#,
            "then[0]: this op has no \\\"key",
        ),
        (
            r#"{"then":[{"op":"list","prefix":"a","limit":0}]}"#,
            "limit must be from 1 to 1000",
        ),
        (
            r#"{"then":[{"op":"delete"}]}"#,
            "give key, or prefix, or start",
        ),
        (
            r#"{"else":[{"op":"delete","key":"a","prefix":"b"}]}"#,
            "else[0]: give key",
        ),
        (
            r#"{"then":[{"op":"delete","prefix":"a","prefix_base64":"YQ=="}]}"#,
            "then[0]: use either \\\"prefix\\\" or \\\"prefix_base64\\\"",
        ),
        (
            r#"{"if":[{"end":"a","end_base64":"YQ==","exists":true}]}"#,
            "if[0]: use either \\\"end\\\"",
        ),
        (
            r#"{"then":[{"op":"list","start_base64":"?"}]}"#,
            "then[0]: start_base64: ",
        ),
        (
            r#"{"then":[{"op":"get","prefix_base64":"YQ=="}]}"#,
            "this op has no \\\"prefix_base64",
        ),
        (
            r#"{"if":[{"key":"a"}],"then":[{"op":"get","key":"a"}]}"#,
            "if[0]: a condition has one",
        ),
        (
            r#"{"if":[{"key":"a","number":1,"version":1}],"then":[{"op":"get","key":"a"}]}"#,
            "if[0]: a condition has one",
        ),
        (
            r#"{"if":[{"key":"a","op":">=","version":1}],"then":[{"op":"get","key":"a"}]}"#,
            "op must be",
        ),
        (
            r#"{"if":[{"key":"a","op":"<","exists":true}],"then":[{"op":"get","key":"a"}]}"#,
            "all but exists",
        ),
        (
            r#"{"then":[{"op":"add","key":"a","amount":1.5}]}"#,
            "invalid type",
        ),
        (&nested.to_string(), "inside each other"),
    ];
    let keys = || node.send(&get("/v1/kv")).expect_status(200).field("items");
    let before = keys();
    for (body, expected) in cases {
        let refused = node.send(&post("/v1/txn", body)).expect_status(400);
        assert_eq!(refused.outcome(), "not_applied", "{body}");
        assert!(refused.text().contains(expected), "{body}: {refused}");
    }
    assert_eq!(keys(), before);
    for (path, body, expected) in [
        ("/v1/kv/n", "1", "needs op=add"),
        ("/v1/kv/n?op=sub", "1", "needs op=add"),
        ("/v1/kv/n?op=add", "many", "must be a whole number"),
        ("/v1/kv/n?op=add&by=1", "1", "unknown parameter"),
    ] {
        let refused = node.send(&post(path, body)).expect_status(400);
        assert!(refused.text().contains(expected), "{path}: {refused}");
    }
    node.send(&get("/v1/kv/n")).expect_status(404);
}

#[test]
fn a_number_condition_compares_numerically_and_prevents_an_overdraft() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let spend = json!({
        "if": [{"key": "ana", "op": ">", "number": 29}],
        "then": [{"op": "add", "key": "ana", "amount": -30}],
    });
    let mut spent = |has: &str| {
        node.send(&put("/v1/kv/ana", has)).expect_status(200);
        let done = node
            .send(&post("/v1/txn", spend.to_string()))
            .expect_status(200);
        done.field("succeeded") == json!(true)
    };
    assert_eq!(
        ["9", "29", "30", "100", "-5", "much"].map(&mut spent),
        [false, false, true, true, false, false]
    );
}
