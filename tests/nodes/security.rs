//! Tests what each token allows on every endpoint, which messages a node accepts from other nodes,
//! and what a web page can do.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bitacora::api;
use bitacora_os::Os;
use bitacora_peer::Rpc;
use bitacora_security::keyring::{Files, Keyring};
use bitacora_security::token::TokenText;
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{CALM, Cluster, Node};
use support::http::{
    self, Connection, Next, PATIENCE, Request, Response, Tail, delete, get, post, put,
};
use support::{SOON, eventually, secret};

/// The rights of some tokens. The examples of requests are about the keys `a` and `clave`.
const TOKENS: [(&str, &str); 7] = [
    ("other", r#""read":["other/"],"write":["other/"]"#),
    ("reader", r#""read":["a","clave"]"#),
    ("writer", r#""write":["a","clave"]"#),
    ("both", r#""read":["a","clave"],"write":["a","clave"]"#),
    ("all", r#""read":[""]"#),
    ("metrics", r#""metrics":true"#),
    ("administrator", r#""admin":true"#),
];
/// Which of these tokens an endpoint accepts. An endpoint that is not here is for administrators.
const LETS_IN: [(&str, &[&str]); 7] = [
    (
        "reader both all",
        &[
            "GET /v1/kv/{key}",
            "GET /v1/kv",
            "GET /v1/watch",
            "GET /v1/history/{key}",
            "GET /v1/locks/{key}",
            "POST /v3/{call}",
        ],
    ),
    (
        "writer both",
        &[
            "PUT /v1/kv/{key}",
            "DELETE /v1/kv/{key}",
            "POST /write",
            "POST /escribir",
            "POST /v1/batch",
        ],
    ),
    ("both", &["POST /v1/kv/{key}", "POST /v1/txn", "POST /v1/locks/{key}"]),
    // Leases and ids belong to no key. The token must be able to write any.
    (
        "other writer both",
        &["POST /v1/leases", "DELETE /v1/leases/{lease}", "POST /v1/writes/{id}/cancel"],
    ),
    ("all", &["GET /v1/log", "GET /v1/leases", "GET /v1/leases/{lease}"]),
    (
        "metrics",
        &[
            "GET /metrics",
            "GET /heartbeat",
            "GET /v1/node",
            "GET /v1/node/activity",
            "GET /v1/cluster/activity",
            "GET /v1/cluster",
            "GET /v1/cluster/members",
            "GET /v1/cluster/doctor",
        ],
    ),
    // Each line of a stream is allowed or refused by itself.
    (
        "other reader writer both all metrics",
        &[
            "GET /v1/token",
            "GET /v1/writes/{id}",
            "POST /v1/stream",
            "POST /v1/leases/{lease}/keepalive",
        ],
    ),
];
/// The query and the body of requests for which the description has no example.
const EXAMPLES: [(&str, &str, &str); 7] = [
    ("GET /v1/kv", "prefix=a", ""),
    ("POST /v1/kv/{key}", "op=add", "1"),
    // The stream ends at once, because the data is always older.
    ("GET /v1/watch", "prefix=a&max_staleness=1ms", ""),
    ("POST /v1/locks/{key}", "ttl=1s&timeout=1s", ""),
    ("POST /v1/cluster/members", "timeout=1s", r#"{"url":"http://127.0.0.1:1"}"#),
    ("POST /v1/cluster/members/{name}/replace", "", r#"{"with":"nobody"}"#),
    ("POST /v1/faults", "", r#"{"kind":"slow-disk","for":"100ms","delay":"1ms"}"#),
];

/// An endpoint, with an example of a request that changes no member.
struct Endpoint {
    name: String,
    request: Request,
    is_open: bool,
}

/// All endpoints of the description.
fn endpoints() -> Vec<Endpoint> {
    let document = api::description();
    let mut endpoints = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, told) in methods.as_object().unwrap() {
            let method = method.to_uppercase();
            let name = format!("{method} {path}");
            let example = EXAMPLES.iter().find(|(known, ..)| *known == name);
            let (_, query, body) = example.copied().unwrap_or_default();
            let parameters = told["parameters"].as_array().unwrap();
            let takes = |name: &str| parameters.iter().any(|parameter| parameter["name"] == name);
            let more = [("timeout", "20s"), ("dry_run", "true")].into_iter();
            let more = more.filter(|(name, _)| takes(name) && !query.contains(name));
            let more: String = more.map(|(name, value)| format!("&{name}={value}")).collect();
            let path = path.replace("{key}", "a").replace("{name}", "nobody");
            let path = path.replace("{id}", "w1").replace("{lease}", "1");
            let path = path.replace("{call}", "kv/range");
            let schema = &told["requestBody"]["content"]["application/json"]["schema"]["$ref"];
            let schema = schema.as_str().and_then(|place| place.rsplit('/').next());
            let schema = &document["components"]["schemas"][schema.unwrap_or_default()];
            let given = schema["examples"].get(0).map(Json::to_string).unwrap_or_default();
            let body = if body.is_empty() { given } else { body.to_owned() };
            let request = Request::new(&method, format!("{path}?{query}{more}"));
            let request = request.body(body).within(SOON);
            endpoints.push(Endpoint { name, request, is_open: told["security"] == json!([]) });
        }
    }
    endpoints
}

/// The status with which an endpoint must refuse a token. `None`: it must not refuse it.
fn refusal(endpoint: &Endpoint, token: &str) -> Option<u16> {
    let lets_in = LETS_IN.iter().any(|(tokens, endpoints)| {
        endpoints.contains(&endpoint.name.as_str()) && tokens.split(' ').any(|it| it == token)
    });
    match token {
        _ if endpoint.is_open || lets_in => None,
        "of the secret" | "administrator" => None,
        "none" | "wrong" | "expired" | "revoked" => Some(401),
        _ => Some(403),
    }
}

/// Creates a token, and returns its text.
fn create(node: &Node, name: &str, rights: &str) -> String {
    let created = node.ask(&post("/v1/tokens", format!(r#"{{"name":"{name}",{rights}}}"#)));
    created.expect(200).member("token").as_str().unwrap().to_owned()
}

fn revoke(node: &Node, name: &str) -> Response {
    node.ask(&delete(format!("/v1/tokens/{name}"))).expect(200)
}

/// Every kind of token, with its text.
fn tokens(node: &Node, secret: &str) -> Vec<(&'static str, Option<String>)> {
    let of_rights = TOKENS.map(|(name, rights)| (name, Some(create(node, name, rights))));
    let expired = create(node, "expired", r#""admin":true,"ttl":"1s""#);
    let revoked = create(node, "revoked", r#""admin":true"#);
    revoke(node, "revoked");
    eventually("a token expires", SOON, || {
        let left = node.ask(&get("/v1/tokens")).expect(200).text();
        (!left.contains(r#""expired""#)).then_some(())
    });
    let others = [
        ("none", None),
        ("wrong", Some(TokenText::generate(7).unwrap().as_str().to_owned())),
        ("expired", Some(expired)),
        ("revoked", Some(revoked)),
        ("of the secret", Some(secret::admin_token(secret))),
    ];
    of_rights.into_iter().chain(others).collect()
}

#[test]
fn every_endpoint_refuses_every_token_that_may_not_use_it_on_every_node() {
    let secret = secret::new();
    let flags = [&CALM[..], &["--enable-faults"]].concat();
    let cluster = Cluster::secured(3, &flags, &secret);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let (tokens, endpoints) = (tokens(&cluster.nodes[leader], &secret), endpoints());
    let (trust, tried) = (secret::trust(&secret), AtomicUsize::new(0));
    let ask = |at: usize, (name, text): &(&str, Option<String>), is_refused: bool| {
        for endpoint in &endpoints {
            let expected = refusal(endpoint, name);
            // In the legacy API, only the leader accepts writes.
            let is_seeds = endpoint.name == "POST /escribir" && at == follower;
            // A public endpoint need not check the token.
            let is_moot = endpoint.is_open && ["wrong", "expired", "revoked"].contains(name);
            if expected.is_some() != is_refused || is_moot || (is_seeds && !is_refused) {
                continue;
            }
            let request = endpoint.request.clone();
            let request = text.iter().fold(request, |request, text| request.token(text));
            let mut connection = Connection::encrypted(cluster.nodes[at].port, &trust).unwrap();
            let answer = connection.exchange(&request).unwrap();
            let refused = Some(answer.status).filter(|status| [401, 403].contains(status));
            let what = format!("{} with the token {name:?} on node {at}", endpoint.name);
            assert_eq!(refused, expected, "{what}: {answer}");
            tried.fetch_add(1, Ordering::Relaxed);
        }
    };
    let keys = || {
        cluster.wait_all_caught_up();
        cluster.nodes[follower].whole_kv()
    };
    let before = keys();
    // One at a time: a node that is saturated with TLS handshakes cannot confirm before its
    // deadline that a token is unknown.
    for at in [leader, follower] {
        for token in &tokens {
            ask(at, token, true);
        }
    }
    assert!(keys() == before, "a request was refused, and has written");
    // In parallel, because some allowed requests wait.
    std::thread::scope(|scope| {
        for at in [leader, follower] {
            for token in &tokens {
                scope.spawn(move || ask(at, token, false));
            }
        }
    });
    let tried = tried.into_inner();
    eprintln!("{tried} combinations of an endpoint, a token and a node");
    assert!(tried > 2 * TOKENS.len() * endpoints.len(), "{tried}");
}

#[test]
fn a_refusal_does_not_say_whether_a_key_exists() {
    let cluster = Cluster::secured(3, &CALM, &secret::new());
    let node = &cluster.nodes[cluster.leader()];
    node.ask(&put("/v1/kv/there", "1")).expect(200);
    // The second token may write the keys, but a condition reveals something about them.
    let other = create(node, "other", r#""read":["other/"],"write":["other/"]"#);
    let writer = create(node, "writer", r#""write":[""]"#);
    let requests = |key: &str| {
        let (path, line) = (format!("/v1/kv/{key}"), json!({"key": key, "value": "2"}));
        [
            (&other, get(&path)),
            (&other, get(format!("/v1/kv?prefix={key}"))),
            (&other, get(format!("/v1/history/{key}"))),
            (&other, put(&path, "2")),
            (&other, delete(&path)),
            (&other, post("/v1/batch", json!([line]).to_string())),
            (&other, post("/v1/stream", line.to_string())),
            (&writer, get(&path)),
            (&writer, put(&path, "2").header("If-None-Match", "*")),
            (&writer, delete(&path).header("If-Match", "*")),
            (&writer, post(format!("{path}?op=add"), "1")),
            (&writer, post("/v1/txn", json!({"then": [{"op": "get", "key": key}]}).to_string())),
        ]
    };
    for node in &cluster.nodes {
        let refused = |key: &str| {
            requests(key).map(|(token, request)| {
                let is_stream = request.target == "/v1/stream";
                let answer = node.ask(&request.token(token));
                assert_eq!(answer.status, if is_stream { 200 } else { 403 }, "{answer}");
                let (answer, code) = (answer.json(), if is_stream { "error" } else { "code" });
                assert_eq!(answer[code], "not_allowed", "{answer}");
                answer["detail"].as_str().unwrap().replace(key, "KEY")
            })
        };
        assert_eq!(refused("there"), refused("empty"));
    }
    assert_eq!(node.ask(&get("/v1/kv/there")).expect(200).text(), "1");
    node.ask(&get("/v1/kv/empty")).expect(404);
}

#[test]
fn a_revoked_token_ends_its_streams_and_writes_nothing_more_on_any_node() {
    let cluster = Cluster::secured(3, &CALM, &secret::new());
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let token = create(&cluster.nodes[leader], "ci", r#""read":[""],"write":["a"]"#);
    let write = put("/v1/kv/a", "1").token(&token);
    cluster.nodes[follower].ask(&write).expect(200);
    let mut streams = Vec::new();
    for port in [leader, follower].map(|at| cluster.nodes[at].port) {
        for target in ["/v1/watch?from=0", "/v1/log?follow=true"] {
            let mut stream = Tail::answering(port, get(target).token(&token), false).unwrap();
            assert!(matches!(stream.next(PATIENCE).unwrap(), Next::Entry(_)), "{target}");
            streams.push(stream);
        }
    }
    revoke(&cluster.nodes[follower], "ci");
    for node in &cluster.nodes {
        let refused = node.ask(&write).expect(401);
        assert_eq!(refused.outcome(), "not_applied", "{refused}");
    }
    for stream in &mut streams {
        let last = eventually("the stream reports why it ends", SOON, || {
            match stream.next(PATIENCE).unwrap() {
                Next::Entry(line) => line["error"].is_string().then_some(line),
                Next::End => panic!("the stream has ended without a reason"),
            }
        });
        assert_eq!(last["error"], "token_needed", "{last}");
        assert_eq!(stream.next(PATIENCE).unwrap(), Next::End);
    }
}

#[test]
fn a_node_that_is_cut_off_ends_the_streams_of_a_token_whatever_age_the_client_accepts() {
    let mut cluster = Cluster::secured(3, &CALM, &secret::new());
    let token = create(&cluster.nodes[0], "ci", r#""read":[""]"#);
    let watch = get("/v1/watch?from=0&max_staleness=1h").token(&token);
    let mut stream = Tail::answering(cluster.nodes[0].port, watch, false).unwrap();
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let last = eventually("the stream reports why it ends", SOON, || {
        let Next::Entry(line) = stream.next(PATIENCE).unwrap() else { panic!("without a reason") };
        line["error"].is_string().then_some(line)
    });
    assert_eq!(last["error"], "not_ready", "{last}");
}

#[test]
fn a_new_token_is_valid_at_once_on_every_node() {
    let cluster = Cluster::secured(3, &CALM, &secret::new());
    for round in 0..10 {
        let (name, maker) = (format!("ci-{round}"), &cluster.nodes[round % 3]);
        let token = create(maker, &name, r#""write":["a"]"#);
        for node in &cluster.nodes {
            node.ask(&put("/v1/kv/a", "1").token(&token)).expect(200);
            let own = node.ask(&get("/v1/token").token(&token)).expect(200);
            assert_eq!(own.member("name"), json!(name));
        }
    }
}

/// Connects like a node that has this secret.
fn of_node(cluster: &Cluster, secret: &str) -> Arc<rustls::ClientConfig> {
    let file = cluster.path().join("peer.secret");
    std::fs::write(&file, secret).unwrap();
    let files = Files { secret: file, own: None };
    let keyring = Keyring::open(files, Vec::new(), false, Os::system()).unwrap();
    Arc::new(keyring.current().to_nodes())
}

#[test]
fn only_nodes_with_the_secret_can_send_messages_to_nodes() {
    let (ours, other) = (secret::new(), secret::new());
    let cluster = Cluster::secured(3, &CALM, &ours);
    let client = secret::trust(&ours);
    let mut impostor = (*client).clone();
    impostor.alpn_protocols = vec![b"bitacora-node".to_vec()];
    // This node trusts both secrets, and presents the other one.
    let (impostor, stranger) = (Arc::new(impostor), of_node(&cluster, &format!("{other}{ours}")));
    let node = of_node(&cluster, &ours);
    let before = cluster.reign();
    for receiver in &cluster.nodes {
        let routes = Rpc::ALL.map(|rpc| (rpc.path(), 404));
        // A legacy route. It is no secret that this path exists, but it needs a token.
        for (route, refused) in routes.into_iter().chain([("/replicar", 401)]) {
            let message = post(route, "no message");
            let encrypted = |config| {
                let connection = Connection::encrypted(receiver.port, config);
                connection.and_then(|mut connection| connection.exchange(&message))
            };
            http::ask(receiver.port, &message).unwrap().expect(refused);
            encrypted(&client).unwrap().expect(refused);
            for config in [&impostor, &stranger] {
                let answer = encrypted(config);
                assert!(answer.is_err(), "{route}: {}", answer.unwrap());
            }
        }
        // The messages of a real node are read.
        for rpc in Rpc::ALL {
            let mut connection = Connection::encrypted(receiver.port, &node).unwrap();
            let message = post(rpc.path(), "no message");
            connection.exchange(&message).unwrap().expect(400);
        }
    }
    for node in &cluster.nodes {
        node.ask(&put("/v1/kv/a?acks=all&timeout=20s", "1").within(SOON)).expect(200);
    }
    assert_eq!(cluster.reign(), before, "the messages have disturbed the cluster");
}

#[test]
fn a_name_that_a_web_page_can_give_a_node_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let requests = |host: &str| {
        let host = format!("{host}:{}", node.port);
        let write = put("/v1/kv/a", "1").header("Origin", format!("http://{host}"));
        [get("/v1/kv"), write].map(|request| request.header("Host", &host))
    };
    for request in requests("evil.example") {
        assert_eq!(node.ask(&request).expect(421).code(), "unknown_host");
    }
    for request in ["localhost", "127.0.0.1"].into_iter().flat_map(requests) {
        node.ask(&request).expect(200);
    }
}
