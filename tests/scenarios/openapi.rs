//! Tests that `GET /openapi.json` is accurate: the parameters that endpoints take.
//! `support::contract` checks the responses of all tests, and `test_openapi.py` sends requests that
//! it generates from the document.

use crate::support;

use serde_json::Value as Json;
use support::cluster::{Cluster, Node};
use support::http::{Request, get, post};

/// An endpoint of the document.
struct Operation<'a> {
    method: String,
    path: String,
    parameters: Vec<&'a str>,
    body: String,
}

fn operations(document: &Json) -> Vec<Operation<'_>> {
    let mut operations = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, spec) in methods.as_object().unwrap() {
            let in_query = spec["parameters"].as_array().unwrap().iter();
            let in_query = in_query.filter(|parameter| parameter["in"] == "query");
            let schema = &spec["requestBody"]["content"]["application/json"]["schema"]["$ref"];
            let schema = schema
                .as_str()
                .and_then(|reference| reference.split('/').next_back());
            let example =
                &document["components"]["schemas"][schema.unwrap_or_default()]["examples"];
            operations.push(Operation {
                method: method.to_uppercase(),
                path: path
                    .replace("{key}", "k")
                    .replace("{name}", "node1")
                    .replace("{id}", "w1")
                    .replace("{lease}", "1")
                    .replace("{call}", "kv/range"),
                parameters: in_query
                    .map(|parameter| parameter["name"].as_str().unwrap())
                    .collect(),
                body: example.get(0).map(Json::to_string).unwrap_or_default(),
            });
        }
    }
    operations
}

fn detail(node: &Node, operation: &Operation<'_>, query: &str) -> String {
    let target = format!("{}?{query}", operation.path);
    let request = Request::new(&operation.method, target).body(operation.body.clone());
    let response = node.send(&request);
    // The errors of etcd's API have only `error`.
    let detail = ["detail", "error"].map(|name| response.field(name));
    detail
        .iter()
        .find_map(Json::as_str)
        .unwrap_or_default()
        .to_owned()
}

#[test]
fn endpoints_take_the_parameters_that_the_document_describes_and_no_others() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let node = &cluster.nodes[cluster.leader()];
    let document = node.send(&get("/openapi.json")).expect_status(200).json();
    let operations = operations(&document);
    assert!(operations.len() > 20, "{document}");
    for operation in operations
        .iter()
        .filter(|operation| !operation.parameters.is_empty())
    {
        let method = &operation.method;
        let path = &operation.path;
        let node = match path.as_str() {
            // Their errors have no details.
            "/escribir" | "/replicar" => continue,
            "/replicate" => &cluster.nodes[cluster.followers()[0]],
            _ => node,
        };
        for name in &operation.parameters {
            // The second parameter ends requests that would return a stream.
            let detail = detail(node, operation, &format!("{name}=%ff&nonsense=1"));
            let refused = format!("{name}: unknown parameter");
            assert!(!detail.contains(&refused), "{method} {path}: {detail}");
        }
        let is_add = operation.parameters.contains(&"op");
        let query = if is_add {
            "op=add&nonsense=1"
        } else {
            "nonsense=1"
        };
        let detail = detail(node, operation, query);
        let accepted = detail.split_once("unknown parameter; this route takes ");
        let (_, accepted) = accepted.unwrap_or_else(|| panic!("{method} {path}: {detail}"));
        let is_described = |name: &str| operation.parameters.contains(&name);
        assert!(
            accepted.split(", ").all(is_described),
            "{method} {path} takes {accepted}"
        );
    }
}

#[test]
fn no_write_whose_response_is_lost_lacks_an_outcome_or_denies_its_entry() {
    // The follower must keep its leader, although it hears nothing.
    let timers = [
        "--election-timeout-min",
        "9s",
        "--election-timeout-max",
        "10s",
    ];
    let cluster = Cluster::start(3, &[&timers[..], &["--enable-faults"]].concat());
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    let document = leader.send(&get("/openapi.json")).json();
    let writes = operations(&document).into_iter().filter(|operation| {
        // The legacy API has no outcomes.
        operation.method != "GET"
            && !["/v1/faults", "/escribir", "/replicar"].contains(&&*operation.path)
    });
    let mut requests: Vec<_> = writes
        .filter(|operation| !operation.path.starts_with("/v3/"))
        .map(|operation| {
            Request::new(&operation.method, operation.path.replace("node1", "other"))
                .body(operation.body)
        })
        .collect();
    let leader_key = r#"{"leader":{"key":"aw==","rev":1}}"#;
    requests.extend([
        post("/v3/kv/put", r#"{"key":"aw=="}"#),
        post("/v3/kv/deleterange", r#"{"key":"aw=="}"#),
        post(
            "/v3/kv/txn",
            r#"{"success":[{"request_put":{"key":"aw=="}}]}"#,
        ),
        post("/v3/lease/grant", r#"{"TTL":60}"#),
        post("/v3/lease/revoke", r#"{"ID":1}"#),
        post("/v3/lock/lock", r#"{"name":"aw=="}"#),
        post("/v3/lock/unlock", r#"{"key":"aw=="}"#),
        post("/v3/election/campaign", r#"{"name":"aw=="}"#),
        post("/v3/election/proclaim", leader_key),
        post("/v3/election/resign", leader_key),
    ]);
    let fault = r#"{"kind":"disconnect","direction":"in","for":"5m"}"#;
    follower.send(&post("/v1/faults", fault)).expect_status(200);
    let check = |request: &Request| {
        let error = follower.send(request);
        // Only an invalid or forbidden request was not sent to the leader.
        let outcome = if matches!(error.status, 400 | 403) {
            "not_applied"
        } else {
            "unknown"
        };
        let has_outcome = error.text().contains(&format!(r#""outcome":"{outcome}""#));
        assert!(
            has_outcome,
            "{} {}: {error}",
            request.method, request.target
        );
    };
    std::thread::scope(|scope| {
        requests
            .iter()
            .for_each(|request| drop(scope.spawn(|| check(request))))
    });
}

#[test]
fn sse_events_and_ndjson_lines_have_the_same_documented_data() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let document = node.send(&get("/openapi.json")).expect_status(200).json();
    for path in ["/v1/log", "/v1/watch"] {
        let spec = &document["paths"][path]["get"]["responses"]["200"]["content"];
        let data = |media: &str| &spec[media]["schema"]["contentSchema"];
        assert!(data("text/event-stream").is_object(), "{spec}");
        assert_eq!(data("text/event-stream"), data("application/x-ndjson"));
    }
    let entry = get("/v1/log?limit=1");
    let line = node.send(&entry).expect_status(200).text();
    let event = node
        .send(&entry.header("Accept", "text/event-stream"))
        .expect_status(200)
        .text();
    assert!(event.ends_with(&format!("\ndata: {line}\n")), "{event}");
}
