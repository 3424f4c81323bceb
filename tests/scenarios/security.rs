//! Tests what each token allows on every endpoint, which messages a node accepts from other nodes,
//! and what a web page can do.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bitacora::api;
use bitacora_os::Os;
use bitacora_peer::Rpc;
use bitacora_security::keyring::{KeyFiles, Keyring, PlaintextPeers};
use bitacora_security::token::TokenText;
use serde_json::{Value as Json, json};

use crate::fixtures::client_certificates::Setup;
use crate::support;
use support::cluster::{Cluster, Node, SLOW_ELECTIONS};
use support::http::{
    self, Connection, DEFAULT_TIMEOUT, JsonStream, Request, Response, StreamItem, delete, get,
    post, put,
};
use support::peer_stream::PeerStream;
use support::secret::create_token;
use support::{WAIT_TIMEOUT, eventually, grpc, secret};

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
const ALLOWED_TOKENS: [(&str, &[&str]); 10] = [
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
            "POST /replicar",
            "POST /replicate",
        ],
    ),
    (
        "both",
        &["POST /v1/kv/{key}", "POST /v1/txn", "POST /v1/locks/{key}"],
    ),
    // Leases and ids belong to no key. The token must be able to write any.
    (
        "other writer both",
        &[
            "POST /v1/leases",
            "DELETE /v1/leases/{lease}",
            "POST /v1/leases/{lease}/keepalive",
            "POST /v1/writes/{id}/cancel",
        ],
    ),
    ("all", &["GET /v1/leases", "GET /v1/backup"]),
    // Each token sees its own part of the log.
    ("other reader writer both all", &["GET /v1/log"]),
    ("other writer both", &["POST /v1/log/{index}/undo"]),
    // Each token has its own write ids, and may see its own leases.
    (
        "other reader writer both all",
        &["GET /v1/writes/{id}", "GET /v1/leases/{lease}"],
    ),
    (
        "metrics",
        &[
            "GET /metrics",
            "GET /heartbeat",
            "GET /v1/node",
            "GET /v1/node/activity",
            "GET /v1/cluster/activity",
            "GET /v1/cluster",
            "GET /v1/cluster/ok-to-stop",
            "GET /v1/cluster/doctor",
        ],
    ),
    ("other reader writer both all metrics", &["GET /v1/token"]),
];
/// The query and the body of requests for which the description has no example.
const EXAMPLES: [(&str, &str, &str); 7] = [
    ("DELETE /v1/log", "until=0", ""),
    ("GET /v1/kv", "prefix=a", ""),
    ("POST /v1/kv/{key}", "op=add", "1"),
    // The stream ends at once, because the data is always older.
    ("GET /v1/watch", "prefix=a&max_staleness=1ms", ""),
    ("POST /v1/locks/{key}", "ttl=1s&timeout=1s", ""),
    (
        "POST /v1/cluster/members/{name}/replace",
        "",
        r#"{"with":"nobody"}"#,
    ),
    (
        "POST /v1/faults",
        "",
        r#"{"kind":"slow-disk","for":"100ms","delay":"1ms"}"#,
    ),
];

/// Which of the tokens may call which of etcd's methods: its name in gRPC, and its path in JSON. The
/// handlers check the keys. `anybody` needs no token.
const ETCD_METHODS: [(&str, &[(&str, &str)]); 6] = [
    (
        "anybody",
        &[
            ("Health/Check", "health"),
            ("Auth/Authenticate", "auth/authenticate"),
        ],
    ),
    (
        "other reader writer both all metrics",
        &[
            ("Cluster/MemberList", "cluster/member/list"),
            ("Maintenance/Alarm", "maintenance/alarm"),
            ("Maintenance/Status", "maintenance/status"),
            ("Maintenance/Defragment", "maintenance/defragment"),
            ("Auth/AuthStatus", "auth/status"),
        ],
    ),
    (
        "other reader writer both all",
        &[
            ("KV/Range", "kv/range"),
            ("KV/Txn", "kv/txn"),
            ("Watch/Watch", "watch"),
            ("Lease/LeaseTimeToLive", "lease/timetolive"),
            ("Lease/LeaseTimeToLive", "kv/lease/timetolive"),
            ("Election/Leader", "election/leader"),
            ("Election/Observe", "election/observe"),
        ],
    ),
    (
        "other writer both",
        &[
            ("KV/Put", "kv/put"),
            ("KV/Put", "kv%2Fput"),
            ("KV/DeleteRange", "kv/deleterange"),
            ("KV/Compact", "kv/compaction"),
            ("Lease/LeaseGrant", "lease/grant"),
            ("Lease/LeaseRevoke", "lease/revoke"),
            ("Lease/LeaseKeepAlive", "lease/keepalive"),
            ("Lease/KeepAliveBatch", "lease/keepalivebatch"),
            ("Lock/Lock", "lock/lock"),
            ("Lock/Unlock", "lock/unlock"),
            ("Election/Campaign", "election/campaign"),
            ("Election/Proclaim", "election/proclaim"),
            ("Election/Resign", "election/resign"),
        ],
    ),
    (
        "all",
        &[
            ("Lease/LeaseLeases", "lease/leases"),
            ("Maintenance/Snapshot", "maintenance/snapshot"),
            ("Maintenance/HashKV", "maintenance/hashkv"),
            ("Maintenance/Hash", "maintenance/hash"),
        ],
    ),
    (
        "",
        &[
            ("Cluster/MemberRemove", "cluster/member/remove"),
            ("Maintenance/MoveLeader", "maintenance/transfer-leadership"),
        ],
    ),
];

/// An endpoint, with an example of a request that changes no member.
struct Endpoint {
    name: String,
    request: Request,
    is_public: bool,
}

/// All endpoints of the description.
fn endpoints() -> Vec<Endpoint> {
    let document = api::openapi_document();
    let mut endpoints = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, spec) in methods.as_object().unwrap() {
            let method = method.to_uppercase();
            let name = format!("{method} {path}");
            let example = EXAMPLES.iter().find(|(known, ..)| *known == name);
            let (_, query, body) = example.copied().unwrap_or_default();
            let parameters = spec["parameters"].as_array().unwrap();
            let takes = |name: &str| parameters.iter().any(|parameter| parameter["name"] == name);
            let more = [("timeout", "20s"), ("dry_run", "true")].into_iter();
            let more = more.filter(|(name, _)| takes(name) && !query.contains(name));
            let more: String = more
                .map(|(name, value)| format!("&{name}={value}"))
                .collect();
            let path = path.replace("{key}", "a").replace("{name}", "nobody");
            let path = path.replace("{id}", "w1").replace("{lease}", "1");
            let path = path.replace("{call}", "kv/range").replace("{index}", "0");
            let schema = &spec["requestBody"]["content"]["application/json"]["schema"]["$ref"];
            let schema = schema
                .as_str()
                .and_then(|reference| reference.rsplit('/').next());
            let schema = &document["components"]["schemas"][schema.unwrap_or_default()];
            let given = schema["examples"]
                .get(0)
                .map(Json::to_string)
                .unwrap_or_default();
            let body = if body.is_empty() {
                given
            } else {
                body.to_owned()
            };
            let request = Request::new(&method, format!("{path}?{query}{more}"));
            let request = request.body(body).timeout(WAIT_TIMEOUT);
            endpoints.push(Endpoint {
                name,
                request,
                is_public: spec["security"] == json!([]),
            });
        }
    }
    endpoints
}

impl Endpoint {
    /// The tokens that it accepts, as in [`ALLOWED_TOKENS`].
    fn allowed(&self) -> &'static str {
        let is_listed = |(_, endpoints): &&(_, &[&str])| endpoints.contains(&self.name.as_str());
        match ALLOWED_TOKENS.iter().find(is_listed) {
            _ if self.is_public => "anybody",
            Some((tokens, _)) => tokens,
            None => "",
        }
    }
}

/// How a client proves who it is.
struct Credential {
    /// That of the token with the same rights, if there is one.
    name: &'static str,
    token: Option<String>,
    tls: Arc<rustls::ClientConfig>,
}

impl Credential {
    /// The status with which it must be refused where the tokens in `allowed` are accepted.
    fn expected_refusal(&self, allowed: &str) -> Option<u16> {
        let is_allowed = allowed
            .split(' ')
            .any(|name| name == self.name || name == "anybody");
        match self.name {
            _ if is_allowed => None,
            "of the secret" | "administrator" => None,
            "undeclared certificate" if !allowed.is_empty() => None,
            "none" | "wrong" | "expired" | "revoked" => Some(401),
            _ => Some(403),
        }
    }

    fn send(&self, node: &Node, request: Request) -> Response {
        let request = self
            .token
            .iter()
            .fold(request, |request, text| request.token(text));
        let mut connection = Connection::open_tls(node.port, &self.tls).unwrap();
        connection.exchange(&request).unwrap()
    }
}

/// Every kind of token and of certificate.
fn credentials(setup: &Setup) -> Vec<Credential> {
    let rights = "certificates = { app = { read = ['a', 'clave'], write = ['a', 'clave'] }, '*' = { read = [''], write = [''], metrics = true } }";
    setup.write("credentials.toml", rights);
    let certificate = |name, common_name| Credential {
        name,
        token: None,
        tls: setup.client(common_name),
    };
    let declared = certificate("both", "app");
    for node in &setup.cluster.nodes {
        eventually("the rights are applied", WAIT_TIMEOUT, || {
            (declared.send(node, get("/v1/kv/secret")).status == 403).then_some(())
        });
    }

    let tls = setup.tls(&rustls::version::TLS13, None);
    let leader = &setup.cluster.nodes[setup.cluster.leader()];
    let tokens = tokens(leader, &setup.secret).into_iter();
    let tokens = tokens.map(|(name, token)| Credential {
        name,
        token,
        tls: tls.clone(),
    });
    tokens
        .chain([declared, certificate("undeclared certificate", "stranger")])
        .collect()
}

fn revoke(node: &Node, name: &str) -> Response {
    node.send(&delete(format!("/v1/tokens/{name}")))
        .expect_status(200)
}

/// Every kind of token, with its text.
fn tokens(node: &Node, secret: &str) -> Vec<(&'static str, Option<String>)> {
    let scoped = TOKENS.map(|(name, rights)| (name, Some(create_token(node, name, rights))));
    let expired = create_token(node, "expired", r#""admin":true,"ttl":"1s""#);
    let revoked = create_token(node, "revoked", r#""admin":true"#);
    revoke(node, "revoked");
    eventually("a token expires", WAIT_TIMEOUT, || {
        let left = node.send(&get("/v1/tokens")).expect_status(200).text();
        (!left.contains(r#""expired""#)).then_some(())
    });
    let others = [
        ("none", None),
        (
            "wrong",
            Some(TokenText::generate(7).unwrap().as_str().to_owned()),
        ),
        ("expired", Some(expired)),
        ("revoked", Some(revoked)),
        ("of the secret", Some(secret::admin_token(secret))),
    ];
    scoped.into_iter().chain(others).collect()
}

#[test]
#[ignore = "slow"]
fn every_endpoint_refuses_every_credential_that_may_not_use_it_on_every_node() {
    let setup = Setup::start_with(3, &["--enable-faults"]);
    let cluster = &setup.cluster;
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let credentials = credentials(&setup);
    let endpoints = endpoints();
    let tried = AtomicUsize::new(0);
    let try_endpoints = |at: usize, credential: &Credential, is_refused: bool| {
        let name = &credential.name;
        for endpoint in &endpoints {
            let expected = credential.expected_refusal(endpoint.allowed());
            let has_wrong_role = match endpoint.name.as_str() {
                "POST /escribir" => at == follower,
                "POST /replicar" | "POST /replicate" => at == leader,
                _ => false,
            };
            // A public endpoint need not check the token.
            let is_moot = endpoint.is_public && ["wrong", "expired", "revoked"].contains(name);
            if expected.is_some() != is_refused || is_moot || (has_wrong_role && !is_refused) {
                continue;
            }
            let response = credential.send(&cluster.nodes[at], endpoint.request.clone());
            let refused = Some(response.status).filter(|status| [401, 403].contains(status));
            let what = format!("{} with {name:?} on node {at}", endpoint.name);
            assert_eq!(refused, expected, "{what}: {response}");
            tried.fetch_add(1, Ordering::Relaxed);
        }
    };
    let keys = || {
        cluster.wait_all_caught_up();
        cluster.nodes[follower].scan_keys()
    };
    let before = keys();
    // One at a time: a node that is saturated with TLS handshakes cannot confirm before its
    // deadline that a token is unknown.
    for at in [leader, follower] {
        for credential in &credentials {
            try_endpoints(at, credential, true);
        }
    }
    assert!(keys() == before, "a request was refused, and has written");
    // In parallel, because some allowed requests wait.
    std::thread::scope(|scope| {
        for at in [leader, follower] {
            for credential in &credentials {
                scope.spawn(move || try_endpoints(at, credential, false));
            }
        }
    });
    let tried = tried.into_inner();
    eprintln!("{tried} combinations of an endpoint, a credential and a node");
    assert!(tried > 2 * TOKENS.len() * endpoints.len(), "{tried}");
}

/// A request that is allowed fails later, because its body is not valid.
#[test]
fn every_method_of_etcd_refuses_every_credential_that_may_not_call_it_in_every_encoding() {
    let methods = || {
        ETCD_METHODS
            .iter()
            .flat_map(|(allowed, methods)| methods.iter().map(move |method| (allowed, method)))
    };
    let document = api::openapi_document();
    for path in document["components"]["schemas"]["EtcdCall"]["enum"]
        .as_array()
        .unwrap()
    {
        assert!(methods().any(|(_, (_, known))| path == known), "{path}");
    }

    let setup = Setup::start(2);
    for credential in credentials(&setup) {
        for node in &setup.cluster.nodes {
            let token = credential.token.as_deref();
            let mut client = grpc::Client::connect_as(node.port, &credential.tls, token);
            let mut connection = Connection::open_tls(node.port, &credential.tls).unwrap();
            for (allowed, (name, path)) in methods() {
                let expected = match credential.expected_refusal(allowed) {
                    None => "bad_json",
                    Some(401) => "unauthenticated",
                    Some(_) => "permission_denied",
                };
                let what = format!("{name} with {:?} on {}", credential.name, node.name);
                for prefix in ["/v3", "/v3beta"] {
                    let request = post(format!("{prefix}/{path}"), "no message");
                    let request = token
                        .iter()
                        .fold(request, |request, text| request.token(text));
                    connection.send(&request.encode()).unwrap();
                    connection.set_timeout(WAIT_TIMEOUT);
                    let response = connection.read_response("POST").unwrap();
                    assert_eq!(
                        response.header("bitacora-error-code"),
                        Some(expected),
                        "{prefix}: {what}: {response}"
                    );
                }

                let mut call = client.start_call(name);
                call.send_bytes(&[0, 0, 0, 0, 1, 0xff]);
                let found = match call.next::<()>() {
                    Err((7, _)) => "permission_denied",
                    Err((16, _)) => "unauthenticated",
                    Err((3, message)) if message.contains("user name is empty") => {
                        "unauthenticated"
                    }
                    Err((_, message)) if message.contains("not a valid request") => "bad_json",
                    // A watch reports this error in a message.
                    Ok(()) if *name == "Watch/Watch" => "bad_json",
                    response => panic!("{what}: {response:?}"),
                };
                assert_eq!(found, expected, "gRPC: {what}");
            }
        }
    }
}

#[test]
fn a_refusal_does_not_reveal_whether_a_key_exists() {
    let cluster = Cluster::start_secured(3, &SLOW_ELECTIONS, &secret::new());
    let node = &cluster.nodes[cluster.leader()];
    node.send(&put("/v1/kv/there", "1")).expect_status(200);
    // The second token may write the keys, but a condition reveals something about them.
    let other = create_token(node, "other", r#""read":["other/"],"write":["other/"]"#);
    let writer = create_token(node, "writer", r#""write":[""]"#);
    let requests = |key: &str| {
        let path = format!("/v1/kv/{key}");
        let line = json!({"key": key, "value": "2"});
        [
            (&other, get(&path)),
            (&other, get(format!("/v1/kv?prefix={key}"))),
            (&other, get(format!("/v1/history/{key}"))),
            (&other, put(&path, "2")),
            (&other, delete(&path)),
            (&other, post("/v1/txn", json!({"then": [line]}).to_string())),
            (&writer, get(&path)),
            (&writer, put(&path, "2").header("If-None-Match", "*")),
            (&writer, delete(&path).header("If-Match", "*")),
            (&writer, post(format!("{path}?op=add"), "1")),
            (
                &writer,
                post(
                    "/v1/txn",
                    json!({"then": [{"op": "get", "key": key}]}).to_string(),
                ),
            ),
        ]
    };
    for node in &cluster.nodes {
        let refused = |key: &str| {
            requests(key).map(|(token, request)| {
                let response = node.send(&request.token(token));
                assert_eq!(response.status, 403, "{response}");
                let response = response.json();
                assert_eq!(response["code"], "permission_denied", "{response}");
                response["detail"].as_str().unwrap().replace(key, "KEY")
            })
        };
        assert_eq!(refused("there"), refused("empty"));
    }
    assert_eq!(
        node.send(&get("/v1/kv/there")).expect_status(200).text(),
        "1"
    );
    node.send(&get("/v1/kv/empty")).expect_status(404);
}

#[test]
fn a_revoked_token_ends_its_streams_and_writes_nothing_more_on_any_node() {
    let cluster = Cluster::start_secured(3, &SLOW_ELECTIONS, &secret::new());
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let token = create_token(&cluster.nodes[leader], "ci", r#""read":[""],"write":["a"]"#);
    let write = put("/v1/kv/a", "1").token(&token);
    cluster.nodes[follower].send(&write).expect_status(200);
    let mut streams = Vec::new();
    for port in [leader, follower].map(|at| cluster.nodes[at].port) {
        for target in ["/v1/watch?from=0", "/v1/log?follow=true"] {
            let mut stream =
                JsonStream::from_request(port, get(target).token(&token), false).unwrap();
            assert!(
                matches!(stream.next(DEFAULT_TIMEOUT).unwrap(), StreamItem::Entry(_)),
                "{target}"
            );
            streams.push(stream);
        }
    }
    revoke(&cluster.nodes[follower], "ci");
    for node in &cluster.nodes {
        let refused = node.send(&write).expect_status(401);
        assert_eq!(refused.outcome(), "not_applied", "{refused}");
    }
    for stream in &mut streams {
        let last = eventually(
            "the stream reports why it ends",
            WAIT_TIMEOUT,
            || match stream.next(DEFAULT_TIMEOUT).unwrap() {
                StreamItem::Entry(line) => line["error"].is_string().then_some(line),
                StreamItem::End => panic!("the stream has ended without a reason"),
            },
        );
        assert_eq!(last["error"], "unauthenticated", "{last}");
        assert_eq!(stream.next(DEFAULT_TIMEOUT).unwrap(), StreamItem::End);
    }
}

#[test]
#[ignore = "slow"]
fn an_isolated_node_ends_authenticated_streams_regardless_of_max_staleness() {
    let mut cluster = Cluster::start_secured(3, &SLOW_ELECTIONS, &secret::new());
    let token = create_token(&cluster.nodes[0], "ci", r#""read":[""]"#);
    let watch = get("/v1/watch?from=0&max_staleness=1h").token(&token);
    let mut stream = JsonStream::from_request(cluster.nodes[0].port, watch, false).unwrap();
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let last = eventually("the stream reports why it ends", WAIT_TIMEOUT, || {
        let StreamItem::Entry(line) = stream.next(DEFAULT_TIMEOUT).unwrap() else {
            panic!("without a reason")
        };
        line["error"].is_string().then_some(line)
    });
    assert_eq!(last["error"], "not_ready", "{last}");
}

#[test]
fn a_new_token_is_valid_at_once_on_every_node() {
    let cluster = Cluster::start_secured(3, &SLOW_ELECTIONS, &secret::new());
    for round in 0..10 {
        let name = format!("ci-{round}");
        let issuer = &cluster.nodes[round % 3];
        let token = create_token(issuer, &name, r#""write":["a"]"#);
        for node in &cluster.nodes {
            node.send(&put("/v1/kv/a", "1").token(&token))
                .expect_status(200);
            let own = node
                .send(&get("/v1/token").token(&token))
                .expect_status(200);
            assert_eq!(own.field("name"), json!(name));
        }
    }
}

/// Connects like a node that has this secret.
fn peer_tls_config(cluster: &Cluster, secret: &str) -> Arc<rustls::ClientConfig> {
    let file = cluster.path().join("peer.secret");
    std::fs::write(&file, secret).unwrap();
    let files = KeyFiles {
        secret: file,
        custom_certificate: None,
        client_ca: None,
    };
    let keyring = Keyring::open(files, Vec::new(), PlaintextPeers::Refused, Os::system()).unwrap();
    Arc::new(keyring.current_tls().peer_client_config())
}

#[test]
fn only_nodes_with_the_secret_can_send_messages_to_nodes() {
    let ours = secret::new();
    let other = secret::new();
    let cluster = Cluster::start_secured(3, &SLOW_ELECTIONS, &ours);
    let client = secret::tls_client_config(&ours);
    let mut impostor = (*client).clone();
    impostor.alpn_protocols = vec![b"bitacora-node".to_vec()];
    // This node trusts both secrets, and presents the other one.
    let impostor = Arc::new(impostor);
    let foreign = peer_tls_config(&cluster, &format!("{other}{ours}"));
    let node = peer_tls_config(&cluster, &ours);
    let before = cluster.agreed_leadership();
    for receiver in &cluster.nodes {
        let routes = Rpc::ALL.map(|rpc| (rpc.path(), 404));
        // These are routes for clients.
        for (route, refused) in routes
            .into_iter()
            .chain([("/replicar", 401), ("/replicate", 401)])
        {
            let message = post(route, "no message");
            let encrypted = |config| {
                let connection = Connection::open_tls(receiver.port, config);
                connection.and_then(|mut connection| connection.exchange(&message))
            };
            http::send_request(receiver.port, &message)
                .unwrap()
                .expect_status(refused);
            encrypted(&client).unwrap().expect_status(refused);
            for config in [&impostor, &foreign] {
                let response = encrypted(config);
                assert!(response.is_err(), "{route}: {}", response.unwrap());
            }
        }
        // The messages of a real node are read.
        for rpc in Rpc::ALL {
            let mut connection = Connection::open_tls(receiver.port, &node).unwrap();
            let message = post(rpc.path(), "no message");
            connection.exchange(&message).unwrap().expect_status(400);
        }
    }
    for node in &cluster.nodes {
        node.send(&put("/v1/kv/a?acks=all&timeout=20s", "1").timeout(WAIT_TIMEOUT))
            .expect_status(200);
    }
    assert_eq!(
        cluster.agreed_leadership(),
        before,
        "the messages have disturbed the cluster"
    );
}

#[test]
fn an_open_stream_takes_no_message_after_its_key_was_removed() {
    let old = secret::new();
    let cluster = Cluster::start_secured(1, &[], &old);
    let node = &cluster.nodes[0];
    let tls = peer_tls_config(&cluster, &old);
    let open = |route| PeerStream::open(Connection::open_tls(node.port, &tls).unwrap(), route);
    let mut streams = ["/append", "/heartbeat", "/read-index", "/propose"].map(open);
    let mut send_on_all = || {
        streams
            .each_mut()
            .map(|stream| stream.call(b"?", b"no message"))
    };
    assert!(send_on_all().iter().all(Result::is_ok));

    node.write_secret(&secret::new());
    // The messages also keep the streams from becoming idle.
    eventually("the streams end", WAIT_TIMEOUT, || {
        let has_new_keys = node.log_text().contains(r#""event":"new_keys""#);
        let responses = send_on_all();
        has_new_keys.then(|| assert!(responses.iter().all(Result::is_err), "{responses:?}"))
    });
}

#[test]
fn an_unknown_host_is_refused_to_prevent_dns_rebinding() {
    let cluster = Cluster::start(1, &["--allowed-hosts", "store,store.lan"]);
    let node = &cluster.nodes[0];
    let requests = |host: &str| {
        let host = format!("{host}:{}", node.port);
        let write = put("/v1/kv/a", "1").header("Origin", format!("http://{host}"));
        [get("/v1/kv"), write].map(|request| request.header("Host", &host))
    };
    for request in ["evil.example", "evil.local", "evil"]
        .into_iter()
        .flat_map(requests)
    {
        assert_eq!(
            node.send(&request).expect_status(421).code(),
            "unknown_host"
        );
    }
    for request in ["localhost", "127.0.0.1", "store.lan"]
        .into_iter()
        .flat_map(requests)
    {
        node.send(&request).expect_status(200);
    }
}
