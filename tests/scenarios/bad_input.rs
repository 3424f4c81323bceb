//! Tests bad input: each case has its status and code, changes nothing, and the node keeps running.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bitacora_peer::envelope::{self, NodeIdentity};
use bitacora_types::{ClusterId, RaftId};
use serde_json::{Value as Json, json};

use crate::support::{self, peer_messages};
use support::cluster::{Cluster, Node};
use support::http::{Connection, Request, Response, delete, get, post, put};
use support::peer_stream::send_message;
use support::{WAIT_TIMEOUT, consistently, eventually};

const PEER_ROUTES: [&str; 8] = [
    "/append",
    "/heartbeat",
    "/vote",
    "/pre-vote",
    "/snapshot",
    "/transfer-leader",
    "/read-index",
    "/records",
];
const LIMIT_KEY: usize = 4096;
const LIMIT_VALUE: usize = 3 << 19;
const LIMIT_BODY: usize = 3 << 20;

/// The cluster that all tests in this file share. The tests run one at a time, because each test
/// checks that nothing changed.
struct SharedCluster {
    cluster: Arc<Cluster>,
    _guard: MutexGuard<'static, ()>,
}

fn shared() -> SharedCluster {
    static CLUSTER: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
    static TEST_LOCK: Mutex<()> = Mutex::new(());
    let mut kept = CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = kept
        .upgrade()
        .unwrap_or_else(|| Arc::new(Cluster::start_three()));
    *kept = Arc::downgrade(&cluster);
    drop(kept);
    let guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    SharedCluster {
        cluster,
        _guard: guard,
    }
}

/// The state that bad input must not change.
#[derive(Debug, PartialEq)]
struct ClusterState {
    state: (u64, String),
    term: Json,
    leader: Json,
    pids: Vec<Json>,
}

impl SharedCluster {
    fn capture_state(&self) -> ClusterState {
        let state = self.cluster.wait_all_caught_up();
        let beats: Vec<Json> = self.cluster.nodes.iter().map(Node::heartbeat).collect();
        ClusterState {
            state,
            term: beats[0]["term"].clone(),
            leader: beats[0]["leader"].clone(),
            pids: beats.iter().map(|beat| beat["pid"].clone()).collect(),
        }
    }

    /// Checks that the cases change nothing, then that a valid write works.
    fn assert_unchanged(&self, cases: impl FnOnce(&Cluster)) {
        let before = self.capture_state();
        cases(&self.cluster);
        assert_eq!(self.capture_state(), before);
        for node in &self.cluster.nodes {
            let good = node.send(&put("/v1/kv/good", "good")).expect_status(200);
            assert!(
                good.field("index").as_u64() > Some(before.state.0),
                "{good}"
            );
        }
    }

    fn leader(&self) -> &Node {
        &self.cluster.nodes[self.cluster.leader()]
    }
}

#[track_caller]
fn assert_problem(response: &Response, status: u16, code: &str) {
    assert_eq!(
        (response.status, response.code().as_str()),
        (status, code),
        "{response}"
    );
    assert_eq!(
        response.header("content-type"),
        Some("application/problem+json"),
        "{response}"
    );
    assert_eq!(response.field("status"), Json::from(status), "{response}");
    for name in ["type", "title", "detail"] {
        let member = response.field(name);
        assert!(
            member.as_str().is_some_and(|text| !text.is_empty()),
            "{name} in {response}"
        );
    }
}

/// Checks that every node, leader or follower, refuses the request in the same way.
#[track_caller]
fn assert_write_refused(cluster: &Cluster, request: &Request, status: u16, code: &str) {
    for node in &cluster.nodes {
        let response = node.send(request);
        assert_problem(&response, status, code);
        assert_eq!(response.outcome(), "not_applied", "{response}");
    }
}

#[track_caller]
fn assert_read_refused(cluster: &Cluster, request: &Request, status: u16, code: &str) {
    for node in &cluster.nodes {
        let response = node.send(request);
        assert_problem(&response, status, code);
        assert_eq!(response.outcome(), "", "a read has no outcome: {response}");
    }
}

#[test]
fn a_body_that_is_not_a_json_object_is_refused() {
    let deep =
        |open: &str, close: &str| format!("{{\"a\":{}1{}}}", open.repeat(200), close.repeat(200));
    let key_too_long = format!("{{\"{}\":1}}", "k".repeat(LIMIT_KEY + 1));
    let value_too_long = format!("{{\"a\":\"{}\"}}", "v".repeat(LIMIT_VALUE + 1));
    let cases: Vec<(Vec<u8>, u16, &str)> = vec![
        (b"clave=valor".to_vec(), 400, "bad_json"),
        (b"".to_vec(), 400, "bad_json"),
        (b"{".to_vec(), 400, "bad_json"),
        (b"{\"a\":1} {\"b\":2}".to_vec(), 400, "bad_json"),
        (b"{\"a\":1e400}".to_vec(), 400, "bad_json"),
        (b"{\"a\":NaN}".to_vec(), 400, "bad_json"),
        (b"{\"a\":Infinity}".to_vec(), 400, "bad_json"),
        (b"{\"a\":\"\xff\"}".to_vec(), 400, "bad_json"),
        (b"{\"a\":\"\\ud800\"}".to_vec(), 400, "bad_json"),
        (b"{\"a\":\xef\xbb\xbf1}".to_vec(), 400, "bad_json"),
        (deep("[", "]").into_bytes(), 400, "bad_json"),
        (deep("{\"a\":", "}").into_bytes(), 400, "bad_json"),
        (b"[1]".to_vec(), 400, "not_an_object"),
        (b"\"text\"".to_vec(), 400, "not_an_object"),
        (b"null".to_vec(), 400, "not_an_object"),
        (b"7".to_vec(), 400, "not_an_object"),
        (b"{}".to_vec(), 400, "not_an_object"),
        (b"{\"\":1}".to_vec(), 400, "bad_key"),
        (key_too_long.into_bytes(), 413, "key_too_large"),
        (value_too_long.into_bytes(), 413, "value_too_large"),
        (b"{\"good\":1,\"\":2}".to_vec(), 400, "bad_key"),
    ];
    shared().assert_unchanged(|cluster| {
        for (body, status, code) in cases {
            assert_write_refused(cluster, &post("/write", body), status, code);
        }
    });
}

#[test]
fn an_invalid_key_is_refused() {
    let long = "k".repeat(LIMIT_KEY + 1);
    let cases = [
        ("%fg", 400, "bad_key"),
        ("a%c", 400, "bad_key"),
        ("", 400, "bad_key"),
        (long.as_str(), 413, "key_too_large"),
    ];
    shared().assert_unchanged(|cluster| {
        for (key, status, code) in cases {
            let target = format!("/v1/kv/{key}");
            assert_write_refused(cluster, &put(&target, "v"), status, code);
            assert_write_refused(cluster, &delete(&target), status, code);
            // Without a key, this request lists all keys.
            if !key.is_empty() {
                assert_read_refused(cluster, &get(&target), status, code);
            }
        }
    });
}

#[test]
fn the_list_route_accepts_a_trailing_slash() {
    let shared = shared();
    shared
        .leader()
        .send(&post("/write", r#"{"slash/a":"1","slash/b":"2"}"#))
        .expect_status(200);
    shared.cluster.wait_all_caught_up();
    for node in &shared.cluster.nodes {
        for query in ["?prefix=slash/&limit=1", "?consistency=stale&keys_only"] {
            let list = node.send(&get(format!("/v1/kv{query}"))).expect_status(200);
            let slashed = node
                .send(&get(format!("/v1/kv/{query}")))
                .expect_status(200);
            assert_eq!(slashed.json(), list.json());
        }
    }
}

#[test]
fn a_key_and_a_value_of_exactly_their_limits_are_accepted() {
    let shared = shared();
    let key = "k".repeat(LIMIT_KEY);
    let value = vec![b'v'; LIMIT_VALUE];
    for node in &shared.cluster.nodes {
        node.send(&put(format!("/v1/kv/{key}"), value.clone()))
            .expect_status(200);
        let read = node.send(&get(format!("/v1/kv/{key}"))).expect_status(200);
        assert!(read.body == value);
    }
    shared
        .leader()
        .send(&delete(format!("/v1/kv/{key}")))
        .expect_status(200);
}

#[test]
fn a_value_or_body_over_its_limit_is_refused() {
    shared().assert_unchanged(|cluster| {
        let value = vec![b'v'; LIMIT_VALUE + 1];
        assert_write_refused(cluster, &put("/v1/kv/big", value), 413, "value_too_large");
        let body = vec![b' '; LIMIT_BODY + 1];
        assert_write_refused(
            cluster,
            &post("/write", body.clone()),
            413,
            "body_too_large",
        );
        let many: Vec<_> = (0..=4096).map(|key| format!("\"{key}\":0")).collect();
        let many = format!("{{{}}}", many.join(","));
        assert_write_refused(cluster, &post("/write", many), 413, "body_too_large");
        assert_write_refused(cluster, &put("/v1/kv/big", body), 413, "body_too_large");
        for node in &cluster.nodes {
            let response = send_chunked(node.port, LIMIT_BODY + 1);
            assert_problem(&response, 413, "body_too_large");
            assert_eq!(response.outcome(), "not_applied", "{response}");
            let response = send_head_only(node.port, "99999999999");
            assert_problem(&response, 413, "body_too_large");
        }
    });
}

/// Sends a chunked `POST /write`, which does not announce its length.
fn send_chunked(port: u16, size: usize) -> Response {
    let mut connection = Connection::open(port).unwrap();
    let head = "POST /write HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
    connection.send(head.as_bytes()).unwrap();
    let part = 64 << 10;
    for sent in (0..size).step_by(part) {
        let length = part.min(size - sent);
        let mut chunk = format!("{length:x}\r\n").into_bytes();
        chunk.extend(std::iter::repeat_n(b' ', length));
        chunk.extend(b"\r\n");
        // The node may respond and close the connection before all data is sent.
        if connection.send(&chunk).is_err() {
            break;
        }
    }
    let _ = connection.send(b"0\r\n\r\n");
    connection.set_timeout(WAIT_TIMEOUT);
    connection.read_response("POST").unwrap()
}

/// Sends only a head that announces a large body. The response must come before any of the body.
fn send_head_only(port: u16, length: &str) -> Response {
    let mut connection = Connection::open(port).unwrap();
    let head = format!("POST /write HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
    connection.send(head.as_bytes()).unwrap();
    connection.set_timeout(WAIT_TIMEOUT);
    connection.read_response("POST").unwrap()
}

#[test]
fn a_slow_upload_of_a_refused_body_gets_a_response_and_does_not_delay_shutdown() {
    let mut cluster = Cluster::start(1, &["--drain-timeout", "8s"]);
    let node = &mut cluster.nodes[0];
    let upload = |port| {
        let mut connection = Connection::open(port).unwrap();
        let head = "PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 9000000\r\n\r\n";
        connection
            .send(&[head.as_bytes(), &vec![b'v'; LIMIT_BODY]].concat())
            .unwrap();
        connection
    };
    let mut slow = upload(node.port);
    consistently("the node drains the body", Duration::from_secs(2), || {
        slow.send(b"v").is_ok()
    });
    slow.set_timeout(WAIT_TIMEOUT);
    assert_problem(&slow.read_response("PUT").unwrap(), 413, "body_too_large");

    let mut endless = upload(node.port);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually("the connection ends", WAIT_TIMEOUT, || {
                endless.send(b"v").err()
            })
        });
        assert_eq!(node.stop(), 0);
    });
    assert!(
        !node.log_text().contains(r#""event":"drain_timeout""#),
        "{}",
        node.log_text()
    );
}

#[test]
fn a_client_that_sends_all_of_a_refused_body_still_gets_the_response() {
    let body = vec![b'v'; 16 * LIMIT_BODY];
    let announced = format!("Content-Length: {}\r\n\r\n", body.len());
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n", body.len());
    let cases = [
        ("k", &announced, 413, "body_too_large"),
        ("k", &chunked, 413, "body_too_large"),
        ("k?timeout=soon", &announced, 400, "bad_parameter"),
    ];
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            for (key, framing, status, code) in cases {
                let mut connection = Connection::open(node.port).unwrap();
                let head = format!("PUT /v1/kv/{key} HTTP/1.1\r\nHost: x\r\n{framing}");
                connection.send(head.as_bytes()).unwrap();
                connection.send(&body).unwrap();
                connection.set_timeout(WAIT_TIMEOUT);
                assert_problem(&connection.read_response("PUT").unwrap(), status, code);
            }
        }
    });
}

#[test]
fn a_put_without_a_body_is_refused_and_one_with_an_empty_body_sets_an_empty_value() {
    let shared = shared();
    let put = |node: &Node, rest: &str| {
        let mut connection = Connection::open(node.port).unwrap();
        let request = format!("PUT /v1/kv/bare HTTP/1.1\r\nHost: x\r\n{rest}\r\n");
        connection.send(request.as_bytes()).unwrap();
        connection.set_timeout(WAIT_TIMEOUT);
        connection.read_response("PUT").unwrap()
    };
    shared.assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let refused = put(node, "");
            assert_problem(&refused, 400, "bad_request");
            assert_eq!(refused.outcome(), "not_applied", "{refused}");
            assert!(refused.text().contains("curl --data ''"), "{refused}");
        }
    });
    for node in &shared.cluster.nodes {
        for empty in [
            "Content-Length: 0\r\n",
            "Transfer-Encoding: chunked\r\n\r\n0\r\n",
        ] {
            put(node, empty).expect_status(200);
            assert_eq!(node.send(&get("/v1/kv/bare")).expect_status(200).body, b"");
        }
    }
}

#[test]
fn a_compressed_body_is_refused_on_every_route_that_reads_one() {
    let requests = [
        put("/v1/kv/k", "v"),
        post("/v1/kv/k?op=add", "1"),
        post("/write", r#"{"k":"v"}"#),
        post("/replicate", r#"{"k":"v"}"#),
        post("/v1/txn", r#"{"then":[{"key":"k","value":"v"}]}"#),
        post("/v1/cluster/transfer", "{}"),
        post("/v1/faults", "{}"),
    ];
    let shared = shared();
    shared.assert_unchanged(|cluster| {
        for request in requests {
            for coding in ["gzip", "br", "identity, gzip"] {
                let request = request.clone().header("Content-Encoding", coding);
                assert_write_refused(cluster, &request, 415, "unsupported_encoding");
            }
        }
    });
    let plain = put("/v1/kv/k", "v").header("Content-Encoding", "Identity");
    shared.leader().send(&plain).expect_status(200);
}

#[test]
fn parameters_that_are_unknown_or_have_unknown_values_are_refused() {
    let write_cases = [
        ("typo=1", "bad_parameter"),
        ("acks=", "bad_parameter"),
        ("acks=most", "bad_parameter"),
        ("acks=-1", "bad_parameter"),
        ("acks=2.0", "bad_parameter"),
        ("acks=18446744073709551616", "bad_parameter"),
        ("acks=0", "bad_acks"),
        ("acks=1", "bad_acks"),
        ("acks=4", "bad_acks"),
        ("acks=18446744073709551615", "bad_acks"),
        ("acks=2&acks=3", "bad_parameter"),
        ("timeout=", "bad_parameter"),
        ("timeout=soon", "bad_parameter"),
        ("timeout=5", "bad_parameter"),
        ("timeout=0ms", "bad_parameter"),
        ("timeout=61s", "bad_parameter"),
        ("timeout=-1s", "bad_parameter"),
        ("timeout=%ff", "bad_parameter"),
        ("forward=perhaps", "bad_parameter"),
        ("consistency=stale", "bad_parameter"),
    ];
    let read_cases = [
        "typo=1",
        "acks=2",
        "consistency=",
        "consistency=eventual",
        "consistency=%ff",
        "consistency=stale&consistency=stale",
        "timeout=soon",
        "timeout=0s",
        "forward=1",
    ];
    let list_cases = [
        "limit=0",
        "limit=1001",
        "limit=ten",
        "limit=-1",
        "keys_only=2",
        "from=1",
    ];
    let log_cases = [
        "from=-1",
        "since=x",
        "author=a+b",
        "follow&reverse",
        "limit=0",
        "limit=1001",
        "follow=yes",
        "consistency=eventual",
        "a",
    ];
    shared().assert_unchanged(|cluster| {
        for (query, code) in write_cases {
            assert_write_refused(cluster, &put(format!("/v1/kv/k?{query}"), "v"), 400, code);
            assert_write_refused(cluster, &delete(format!("/v1/kv/k?{query}")), 400, code);
            assert_write_refused(
                cluster,
                &post(format!("/write?{query}"), "{\"a\":1}"),
                400,
                code,
            );
        }
        for query in read_cases {
            assert_read_refused(
                cluster,
                &get(format!("/v1/kv/k?{query}")),
                400,
                "bad_parameter",
            );
            assert_read_refused(
                cluster,
                &get(format!("/v1/kv?{query}")),
                400,
                "bad_parameter",
            );
        }
        for query in list_cases {
            assert_read_refused(
                cluster,
                &get(format!("/v1/kv?{query}")),
                400,
                "bad_parameter",
            );
        }
        for query in log_cases {
            assert_read_refused(
                cluster,
                &get(format!("/v1/log?{query}")),
                400,
                "bad_parameter",
            );
        }
        assert_read_refused(cluster, &get("/v1/cluster?typo=1"), 400, "bad_parameter");
    });
}

#[test]
fn invalid_header_values_are_refused() {
    let preconditions = [
        ("If-Match", "+42"),
        ("If-Match", "\"\""),
        ("If-Match", "\"x\""),
        ("If-Match", "\"1\", \"2\""),
        ("If-Match", "W/\"1\""),
        ("If-Match", "\"18446744073709551616\""),
        ("If-None-Match", "\"42\""),
        ("If-None-Match", ""),
    ];
    shared().assert_unchanged(|cluster| {
        for (name, value) in preconditions {
            let put = put("/v1/kv/k", "v").header(name, value);
            assert_write_refused(cluster, &put, 400, "bad_parameter");
            let delete = delete("/v1/kv/k").header(name, value);
            assert_write_refused(cluster, &delete, 400, "bad_parameter");
        }
        let both = put("/v1/kv/k", "v")
            .header("If-Match", "*")
            .header("If-None-Match", "*");
        assert_write_refused(cluster, &both, 400, "bad_parameter");
        let resumed = get("/v1/log").header("Last-Event-ID", "x");
        assert_read_refused(cluster, &resumed, 400, "bad_parameter");
    });
}

#[test]
fn an_idempotency_key_is_refused_where_it_would_not_make_a_retry_safe() {
    let shows = "GET /v1/cluster shows";
    let cases = [
        (post("/v1/locks/deploy", "ana"), "possible only with lease="),
        (delete("/v1/cluster/members/node9"), shows),
        (post("/v1/cluster/members/node9/promote", ""), shows),
        (
            post("/v1/cluster/members/node9/replace", r#"{"with":"node8"}"#),
            shows,
        ),
        (post("/v1/cluster/transfer", r#"{"to":"node9"}"#), shows),
    ];
    shared().assert_unchanged(|cluster| {
        for (request, expected) in cases {
            let request = request.header("Idempotency-Key", "again");
            for node in &cluster.nodes {
                let refused = node.send(&request);
                assert_problem(&refused, 400, "bad_parameter");
                assert!(refused.text().contains(expected), "{refused}");
            }
        }
    });
}

#[test]
fn a_bad_request_neither_queues_for_a_lock_nor_cancels_a_write() {
    let lock = |name: &str| post(format!("/v1/locks/{name}"), "ana");
    let locks = [
        (lock("deploy?slots=0"), 400, "bad_parameter"),
        (lock("deploy?slots=1001"), 400, "bad_parameter"),
        (lock("deploy?ttl=10ms"), 400, "bad_parameter"),
        (lock("deploy?lease=0"), 400, "bad_parameter"),
        (lock("deploy?lease=7&ttl=1s"), 400, "bad_parameter"),
        (lock("deploy?acks=all"), 400, "bad_parameter"),
        (
            lock("deploy").header("If-None-Match", "*"),
            400,
            "bad_parameter",
        ),
        (
            lock("deploy").body("x".repeat(4097)),
            413,
            "value_too_large",
        ),
        (lock(&"k".repeat(LIMIT_KEY)), 413, "key_too_large"),
    ];
    let cancel = |id: &str, query: &str| post(format!("/v1/writes/{id}/cancel{query}"), "");
    let cancels = [
        (cancel("a%20b", ""), "bad_parameter"),
        (cancel(&"x".repeat(129), ""), "bad_parameter"),
        (cancel("w", "?typo=1"), "bad_parameter"),
        (cancel("w", "?timeout=soon"), "bad_parameter"),
        (cancel("w", "?acks=0"), "bad_acks"),
        (cancel("w", "").header("If-Match", "*"), "bad_parameter"),
    ];
    shared().assert_unchanged(|cluster| {
        for (request, status, code) in locks {
            for node in &cluster.nodes {
                assert_problem(&node.send(&request), status, code);
            }
        }
        for (request, code) in cancels {
            assert_write_refused(cluster, &request, 400, code);
        }
    });
}

#[test]
fn if_match_takes_an_index_with_or_without_quotes() {
    let spellings: [fn(u64) -> String; 3] = [
        |index| index.to_string(),
        |index| format!("\"{index}\""),
        |_| "*".to_owned(),
    ];
    for node in &shared().cluster.nodes {
        let write = |request: Request| {
            let response = node.send(&request).expect_status(200);
            response
                .field("index")
                .as_u64()
                .unwrap_or_else(|| panic!("{response}"))
        };
        let mut index = write(put("/v1/kv/k", "v"));
        for spelled in spellings {
            index = write(put("/v1/kv/k", "v").header("If-Match", spelled(index)));
        }
    }
}

#[test]
fn stored_html_cannot_run_scripts_in_a_browser() {
    let shared = shared();
    shared
        .leader()
        .send(&put("/v1/kv/page", "<script>alert(1)</script>"))
        .expect_status(200);
    shared.cluster.wait_all_caught_up();
    for node in &shared.cluster.nodes {
        for (method, query) in [("GET", ""), ("GET", "?consistency=stale"), ("HEAD", "")] {
            let request = Request::new(method, format!("/v1/kv/page{query}"));
            let page = node.send(&request).expect_status(200);
            assert_eq!(
                page.header("x-content-type-options"),
                Some("nosniff"),
                "{page}"
            );
            assert_eq!(
                page.header("content-security-policy"),
                Some("sandbox"),
                "{page}"
            );
        }
    }
}

#[test]
fn a_wrong_method_gets_405_with_allow_and_an_unknown_route_gets_404() {
    let wrong = [
        ("PATCH", "/v1/kv/k", "GET,HEAD,PUT,DELETE,POST"),
        ("GET", "/write", "POST"),
        ("PUT", "/v1/kv", "GET,HEAD"),
        ("PUT", "/v1/log", "GET,HEAD,DELETE"),
        ("PUT", "/heartbeat", "GET,HEAD,POST"),
        ("GET", "/append", "POST"),
        ("GET", "/vote", "POST"),
        ("GET", "/replicate", "POST"),
        ("POST", "/readyz", "GET,HEAD"),
        ("BREW", "/", "GET,HEAD"),
    ];
    let unknown = [
        "/v1",
        "/v2/kv/k",
        "/v1/kvs",
        "/favicon.ico",
        "/write/",
        "//",
        "/%2e%2e/etc",
    ];
    shared().assert_unchanged(|cluster| {
        for (method, path, allowed) in wrong {
            for node in &cluster.nodes {
                let response = node.send(&Request::new(method, path));
                assert_problem(&response, 405, "method_not_allowed");
                let sorted = |list: &str| {
                    let mut list: Vec<_> =
                        list.split(',').map(|name| name.trim().to_owned()).collect();
                    list.sort();
                    list
                };
                let allow = response.header("allow").unwrap_or_default();
                assert_eq!(sorted(allow), sorted(allowed), "{method} {path}");
            }
        }
        for path in unknown {
            for node in &cluster.nodes {
                assert_problem(&node.send(&get(path)), 404, "route_not_found");
                assert_problem(&node.send(&post(path, "{}")), 404, "route_not_found");
            }
        }
    });
}

#[test]
fn a_posted_heartbeat_points_to_get() {
    let secured = Cluster::start_secured(1, &[], &support::secret::new());
    let open = Cluster::start(1, &[]);
    for (cluster, status) in [(&secured, 404), (&open, 400)] {
        let response = cluster.nodes[0].send(&post("/heartbeat", ""));
        let problem = response.expect_status(status).text();
        assert!(problem.contains("use GET /heartbeat"), "{problem}");
    }
}

struct FakePeer {
    cluster: ClusterId,
    to: RaftId,
    from: RaftId,
}

impl FakePeer {
    /// Returns a peer that talks to `node` as another member of its cluster.
    fn new(cluster: &Cluster, node: &Node) -> Self {
        let id = node.heartbeat()["cluster_id"].as_str().unwrap().to_owned();
        // A new cluster assigns ids in the order of node names.
        let position = cluster
            .nodes
            .iter()
            .position(|other| other.name == node.name)
            .unwrap() as u64;
        Self {
            cluster: id.parse().unwrap(),
            to: RaftId::new(position + 1),
            from: RaftId::new((position + 1) % 3 + 1),
        }
    }

    fn seal(&self, body: &[u8]) -> Vec<u8> {
        let from = NodeIdentity {
            cluster: self.cluster,
            node: self.from,
        };
        envelope::seal(from, self.to, body).to_vec()
    }
}

#[test]
fn messages_for_another_cluster_or_node_or_of_another_version_are_refused() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let right = FakePeer::new(cluster, node);
            let foreign = FakePeer {
                cluster: ClusterId::from_bytes([7; 16]),
                ..right
            };
            let misaddressed = FakePeer {
                to: RaftId::new(9),
                ..right
            };
            let refused = || node.metric("bitacora_peer_messages_refused_total", "");
            let before = refused();
            for route in PEER_ROUTES {
                for (peer, code) in [(&foreign, "wrong_cluster"), (&misaddressed, "wrong_node")] {
                    let response = send_message(node.port, route, &peer.seal(b"")).unwrap();
                    assert_eq!(response.expect_status(421).code(), code);
                }
                for version in [0, 4, 6, 255] {
                    let mut old = right.seal(b"");
                    old[3] = version;
                    assert_bad_message(node, route, &old);
                }
            }
            let counted = refused() - before;
            assert_eq!(
                counted,
                6.0 * PEER_ROUTES.len() as f64,
                "each refusal is counted"
            );
        }
    });
}

#[test]
fn a_request_that_was_forwarded_to_another_node_or_cluster_is_refused() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let right = FakePeer::new(cluster, node);
            let me = format!("{}/{}", right.cluster, right.to.get());
            let misaddressed = format!("{}/9", right.cluster);
            let foreign = format!("{}/1", ClusterId::from_bytes([7; 16]));
            for addressee in [misaddressed.as_str(), &foreign, "", "nonsense"] {
                for request in [put("/v1/kv/k", "v"), get("/v1/kv/k"), delete("/v1/kv/k")] {
                    let forwarded = request
                        .header("Bitacora-Forwarded", "node9")
                        .header("Bitacora-Addressee", addressee);
                    let response = node.send(&forwarded);
                    assert_problem(&response, 421, "wrong_node");
                }
            }
            let meant = get("/v1/kv/missing?consistency=stale").header("Bitacora-Addressee", &me);
            assert_problem(&node.send(&meant), 404, "key_not_found");
        }
    });
}

#[test]
fn garbage_and_truncated_envelopes_are_refused_on_every_peer_route() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let sealed = FakePeer::new(cluster, node).seal(b"");
            let mut connection = Connection::open(node.port).unwrap();
            for route in PEER_ROUTES {
                for cut in 0..sealed.len() {
                    assert_bad_message(node, route, &sealed[..cut]);
                }
                for garbage in garbage() {
                    assert_bad_message(node, route, &garbage);
                    let response = connection.exchange(&post(route, garbage)).unwrap();
                    assert_problem(&response, 400, "bad_peer_message");
                }
            }
            for garbage in garbage() {
                for route in ["/control", "/propose"] {
                    let response = connection.exchange(&post(route, garbage.clone())).unwrap();
                    assert_problem(&response, 400, "bad_peer_message");
                }
            }
        }
    });
}

#[track_caller]
fn assert_bad_message(node: &Node, route: &str, message: &[u8]) {
    let response = send_message(node.port, route, message).unwrap();
    let found = (response.status, response.code());
    let start = &message[..message.len().min(100)];
    assert_eq!(
        found,
        (400, "bad_peer_message".into()),
        "{route} {start:?}: {response}"
    );
}

fn garbage() -> Vec<Vec<u8>> {
    vec![
        b"{\"clave\":\"valor\"}".to_vec(),
        vec![0; 36],
        vec![0xff; 36],
        vec![0xff; 4096],
        b"BPM\x05".to_vec(),
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
    ]
}

/// Bodies that are not protobuf.
fn malformed_bodies() -> Vec<Vec<u8>> {
    let too_long = vec![0x2a, 0xff, 0xff, 0xff, 0xff, 0x0f];
    let nested_groups = vec![0x7b; 100_000];
    vec![
        too_long,
        nested_groups,
        vec![1, 1],
        vec![2; 64],
        vec![0xff; 64],
    ]
}

/// Forged bodies: no vote, and numbers, lengths and counts that are far too large.
fn forgeries() -> Vec<Vec<u8>> {
    let with = |field| [peer_messages::vote(0, 9, true), field].concat();
    // A membership entry that announces 255 configs of 65535 voters each, and has none.
    let voters = [&[21, 0, 0, 0, 1, 2][..], &[0; 16], &[0xff; 3]].concat();
    vec![
        Vec::new(),
        peer_messages::vote(u64::MAX, 1, true),
        with(peer_messages::log_id(2, (1, u64::MAX))),
        with(peer_messages::bytes(2, &[0xff; 64])),
        with(peer_messages::bytes(5, b"\xff\xff\xff\xffabcd")),
        with(peer_messages::bytes(5, &voters)),
    ]
}

#[test]
fn a_valid_envelope_with_a_forged_body_is_refused_and_leaves_the_term_unchanged() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let peer = FakePeer::new(cluster, node);
            for route in PEER_ROUTES {
                // These requests have no vote that could be forged.
                let forged = if ["/read-index", "/records"].contains(&route) {
                    Vec::new()
                } else {
                    forgeries()
                };
                for body in malformed_bodies().iter().chain(&forged) {
                    assert_bad_message(node, route, &peer.seal(body));
                }
            }
        }
    });
}

#[test]
fn non_contiguous_entries_are_refused() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let peer = FakePeer::new(cluster, node);
            // An old vote, no previous entry, and one blank entry at index 7.
            let vote = peer_messages::vote(0, peer.from.get(), true);
            let body = [vote, peer_messages::blank_entries(0, 7..8)].concat();
            for route in ["/append", "/heartbeat"] {
                assert_bad_message(node, route, &peer.seal(&body));
            }
        }
    });
}

#[test]
fn an_oversized_peer_message_is_refused_before_it_is_read() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            for route in PEER_ROUTES {
                let mut connection = Connection::open(node.port).unwrap();
                let head = format!(
                    "POST {route} HTTP/1.1\r\nHost: x\r\nContent-Length: 1099511627776\r\n\r\n"
                );
                connection.send(head.as_bytes()).unwrap();
                connection.set_timeout(WAIT_TIMEOUT);
                let response = connection.read_response("POST").unwrap();
                assert_problem(&response, 413, "body_too_large");
            }
        }
    });
}

#[test]
fn a_refusal_that_leaves_a_body_unread_says_that_the_connection_ends() {
    shared().assert_unchanged(|cluster| {
        let mut connection = Connection::open(cluster.nodes[0].port).unwrap();
        let invalid = post("/v1/txn", vec![b'x'; 100_000]);
        let response = connection.exchange(&invalid).unwrap().expect_status(400);
        assert_eq!(response.header("connection"), None);

        let too_large = put("/v1/kv/a", vec![b'x'; LIMIT_BODY + 1]).encode();
        connection.send(&too_large[..1000]).unwrap();
        let response = connection.read_response("PUT").unwrap().expect_status(413);
        assert_eq!(response.header("connection"), Some("close"));
    });
}

#[test]
fn malformed_http_only_closes_the_connection() {
    let mut cases: Vec<Vec<u8>> = vec![
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        b"\0\0\0\0\r\n\r\n".to_vec(),
        b"GET /\r\n\r\n".to_vec(),
        b"GET / HTTP/9.9\r\n\r\n".to_vec(),
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n".to_vec(),
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nv"
            .to_vec(),
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nZZ\r\n".to_vec(),
        b"PUT /v1/kv/a b HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv".to_vec(),
    ];
    let many_headers: String = (0..200)
        .map(|number| format!("X-{number}: 1\r\n"))
        .collect();
    cases.push(format!("GET / HTTP/1.1\r\nHost: x\r\n{many_headers}\r\n").into_bytes());
    cases.push(format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(1 << 20)).into_bytes());
    cases.push(format!("GET /{} HTTP/1.1\r\nHost: x\r\n\r\n", "x".repeat(100_000)).into_bytes());
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            for (number, bytes) in cases.iter().enumerate() {
                let mut connection = Connection::open(node.port).unwrap();
                // The node may close the connection before all data is sent.
                let _ = connection.send(bytes);
                connection.set_timeout(Duration::from_secs(15));
                if let Ok(head) = connection.read_head() {
                    assert!((400..500).contains(&head.status), "case {number}: {head}");
                }
                assert!(
                    connection.is_closed_within(WAIT_TIMEOUT),
                    "case {number} left open"
                );
            }
        }
    });
}

#[test]
fn a_truncated_body_writes_nothing() {
    shared().assert_unchanged(|cluster| {
        for node in &cluster.nodes {
            let mut connection = Connection::open(node.port).unwrap();
            let head = "PUT /v1/kv/half HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nhalf";
            connection.send(head.as_bytes()).unwrap();
        }
        consistently(
            "the truncated write is absent",
            Duration::from_millis(300),
            || {
                cluster
                    .nodes
                    .iter()
                    .all(|node| node.send(&get("/v1/kv/half")).status == 404)
            },
        );
    });
}

#[test]
fn unusual_but_valid_input_is_accepted() {
    let shared = shared();
    let node = shared.leader();
    let set = |key: &str, value: &[u8]| {
        node.send(&put(format!("/v1/kv/{key}"), value))
            .expect_status(200)
    };
    let value = |key: &str| {
        node.send(&get(format!("/v1/kv/{key}")))
            .expect_status(200)
            .body
    };
    set("odd/empty", b"");
    assert_eq!(value("odd/empty"), b"");
    set("odd/bytes", &[0, 0xff, 0xfe]);
    assert_eq!(value("odd/bytes"), [0, 0xff, 0xfe]);
    set("odd/%00%0a%20", b"control");
    assert_eq!(value("odd/%00%0A%20"), b"control");
    set("odd/../..%2Fetc", b"no path");
    assert_eq!(value("odd%2F..%2F..%2Fetc"), b"no path");
    node.send(&post(
        "/write",
        r#"{"odd/n":1,"odd/t":"1","odd/o":{"a":[null,true]},"odd/e":""}"#,
    ))
    .expect_status(200);
    let read = ["odd/n", "odd/t", "odd/o", "odd/e"].map(value);
    assert_eq!(read, [&b"1"[..], b"1", br#"{"a":[null,true]}"#, b""]);
    // If an object has the same name twice, the last value counts, as in most JSON parsers.
    node.send(&post("/write", r#"{"odd/twice":1,"odd/twice":2}"#))
        .expect_status(200);
    assert_eq!(value("odd/twice"), b"2");
    let (index, _) = shared.cluster.wait_all_caught_up();
    let hashes = eventually("all nodes agree", WAIT_TIMEOUT, || {
        let beats: Option<Vec<Json>> = shared
            .cluster
            .nodes
            .iter()
            .map(Node::try_heartbeat)
            .collect();
        beats.map(|beats| {
            beats
                .iter()
                .map(|beat| beat["applied_index"].clone())
                .collect::<Vec<_>>()
        })
    });
    assert!(hashes.iter().all(|applied| applied.as_u64() >= Some(index)));
}

#[test]
fn cross_origin_writes_are_refused_on_every_route() {
    let shared = shared();
    let foreign = "http://evil.example";
    shared.assert_unchanged(|cluster| {
        let requests = [
            post("/write", r#"{"k":"v"}"#),
            post("/replicate", r#"{"k":"v"}"#),
            put("/v1/kv/k", "v"),
            delete("/v1/kv/k"),
            post("/v1/cluster/transfer", ""),
            delete("/v1/cluster/members/node1"),
            post("/v1/faults", r#"{"kind":"crash"}"#),
            post("/control", "{}"),
        ];
        for node in &cluster.nodes {
            for request in &requests {
                for origin in [foreign, "null", "http://127.0.0.1:1"] {
                    let refused = node
                        .send(&request.clone().header("Origin", origin))
                        .expect_status(403);
                    let actual = (refused.code(), refused.outcome());
                    assert_eq!(
                        actual,
                        ("cross_origin".into(), "not_applied".into()),
                        "{refused}"
                    );
                    assert_eq!(refused.header("bitacora-node"), Some(node.name.as_str()));
                }
            }
            node.send(&get("/v1/kv/good?consistency=stale").header("Origin", foreign));
        }
    });
    // A page from the node's own address may write. `Host` is 127.0.0.1 in these tests.
    let ours = put("/v1/kv/k", "v").header("Origin", "http://127.0.0.1");
    shared.cluster.nodes[0].send(&ours).expect_status(200);
}

#[test]
fn a_waiting_node_refuses_a_cross_origin_control_message() {
    let mut cluster = Cluster::unstarted(0, &[]);
    let at = cluster.add_joiner_with_urls("http://127.0.0.1:1", &[]);
    cluster.nodes[at].start();
    let node = &cluster.nodes[at];
    eventually("it waits", WAIT_TIMEOUT, || node.try_heartbeat());
    let page = post("/control", "{}").header("Origin", "http://evil.example");
    assert_eq!(node.send(&page).expect_status(403).code(), "cross_origin");
    let without_origin = node.send(&post("/control", "{}"));
    assert_ne!(without_origin.status, 403, "{without_origin}");
}

#[test]
fn a_token_cannot_have_the_name_of_a_dot_segment() {
    shared().assert_unchanged(|cluster| {
        for name in [".", ".."] {
            let request = post(
                "/v1/tokens",
                json!({"name": name, "admin": true}).to_string(),
            );
            assert_problem(&cluster.nodes[0].send(&request), 400, "bad_parameter");
        }
    });
}
