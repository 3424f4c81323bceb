//! Tests that no client can hurt another one. `tests/e2e/test_abuse.py` attacks every endpoint.

use std::io::Write as _;
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_etcd_api::proto::request_op::Request::{RequestRange, RequestTxn};
use bitacora_etcd_api::proto::{
    CampaignRequest, Empty, HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LockResponse,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, UnlockRequest,
};
use serde_json::{Value as Json, json};

use crate::support;
use crate::support::secret::create_token;
use support::cluster::{Cluster, LEAST_MEMORY, Node};
use support::grpc::Client;
use support::http::{self, Connection, delete, get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

/// A node, and the tokens `app` and `evil` for the keys below their names.
fn start(flags: &[&str]) -> (Cluster, String, String) {
    let cluster = Cluster::start_secured(1, flags, &secret::new());
    let [app, evil] = ["app", "evil"].map(|name| token_for(&cluster.nodes[0], name));
    (cluster, app, evil)
}

fn token_for(node: &Node, name: &str) -> String {
    create_token(
        node,
        name,
        &format!(r#""read":["{name}/"],"write":["{name}/"]"#),
    )
}

/// Opens requests over HTTP/2, without a body and without a window for their responses.
pub fn open_streams(node: &Node, count: u32, method: &str, path: &str, token: &str) -> TcpStream {
    open_streams_with_body(node, count, (method, path, ""), token)
}

/// Like [`open_streams`]. A body that is not empty ends each request.
pub fn open_streams_with_body(
    node: &Node,
    count: u32,
    (method, path, body): (&str, &str, &str),
    token: &str,
) -> TcpStream {
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let fields = [(":method", method), (":scheme", "http"), (":path", path)];
    let mut head = Vec::new();
    for (name, value) in fields.into_iter().chain([("authorization", token)]) {
        let [name_len, value_len] = [name, value].map(|text| [u8::try_from(text.len()).unwrap()]);
        head.extend(
            [
                &[0],
                &name_len[..],
                name.as_bytes(),
                &value_len,
                value.as_bytes(),
            ]
            .concat(),
        );
    }
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]));
    for stream in (0..count).map(|number| 2 * number + 1) {
        bytes.extend(frame(1, 4, stream, &head));
        if !body.is_empty() {
            bytes.extend(frame(0, 1, stream, body.as_bytes()));
        }
    }
    let mut connection = http::connect(node.port).unwrap();
    // The node may close the connection.
    let _ = connection.write_all(&bytes);
    connection
}

pub fn wait_until_shed(node: &Node, tenant: &str) {
    let series = format!(r#"resource="memory",tenant="{tenant}"}} "#);
    eventually("the tenant is refused", WAIT_TIMEOUT, || {
        let metrics = node.try_send(&get("/metrics")).ok()?.text();
        metrics
            .split_once(&series)
            .filter(|(_, count)| !count.starts_with('0'))
            .map(drop)
    });
}

#[test]
fn a_token_cannot_use_the_lease_of_another_one_by_any_route() {
    let (cluster, app, evil) = start(&[]);
    let node = &cluster.nodes[0];
    let granted = node.send(&post("/v1/leases", r#"{"ttl":"60s"}"#).token(&app));
    let lease = granted
        .expect_status(200)
        .field("lease")
        .as_str()
        .unwrap()
        .to_owned();
    let keep_alive = post(format!("/v1/leases/{lease}/keepalive"), "");
    let attacks = [
        put(format!("/v1/kv/evil/a?lease={lease}"), ""),
        post(format!("/v1/locks/evil/b?lease={lease}"), ""),
        keep_alive.clone(),
        get(format!("/v1/leases/{lease}")),
        delete(format!("/v1/leases/{lease}")),
    ];
    let attack = || {
        attacks
            .iter()
            .map(|request| node.send(&request.clone().token(&evil)).status)
            .collect()
    };
    let statuses: Vec<u16> = attack();
    assert_eq!(statuses, [403; 5], "the lease is empty");
    node.send(&delete("/v1/tokens/app")).expect_status(200);
    let app = token_for(node, "app");
    node.send(&put(format!("/v1/kv/app/a?lease={lease}"), "").token(&app))
        .expect_status(200);
    assert_eq!(attack(), statuses, "the lease has a key");
    node.send(&keep_alive.token(&app)).expect_status(200);
    let own = node
        .send(&get(format!("/v1/leases/{lease}")).token(&app))
        .expect_status(200);
    assert_eq!(own.field("keys"), json!([{"key": "app/a"}]));
}

#[test]
fn an_idempotency_key_belongs_to_the_name_of_its_token() {
    let (cluster, app, evil) = start(&[]);
    let node = &cluster.nodes[0];
    let pay = |token| {
        post("/v1/kv/app/n?op=add", "30")
            .header("Idempotency-Key", "p1")
            .token(token)
    };
    node.send(&post("/v1/writes/p1/cancel", "").token(&evil))
        .expect_status(200);
    assert_eq!(node.send(&pay(&app)).expect_status(200).field("value"), 30);
    assert_eq!(
        node.send(&get("/v1/writes/p1").token(&evil)).field("state"),
        "cancelled"
    );
    node.send(&delete("/v1/tokens/app")).expect_status(200);
    let app = token_for(node, "app");
    assert_eq!(
        node.send(&pay(&app)).expect_status(200).field("duplicate"),
        true
    );
    let monitor = create_token(node, "monitor", r#""metrics":true"#);
    let empty = json!({"then": [{"op": "txn", "txn": {}}]}).to_string();
    node.send(&post("/v1/txn", empty).token(&monitor))
        .expect_status(403);
}

#[test]
fn a_tenant_that_holds_all_memory_is_named_and_blocks_nobody() {
    let (cluster, app, evil) = start(&LEAST_MEMORY);
    let node = &cluster.nodes[0];
    node.send(&put("/v1/kv/evil/a", vec![1; 500_000]).token(&evil))
        .expect_status(200);
    let attacks = [
        ("GET", "/v1/kv?prefix=evil/"),
        ("GET", "/v1/watch?prefix=evil/"),
    ];
    let _held = attacks.map(|(method, path)| open_streams(node, 2000, method, path, &evil));
    wait_until_shed(node, "token:evil");
    node.send(&put("/v1/kv/app/a", vec![1; 500_000]).token(&app))
        .expect_status(200);
    node.send(&get("/v1/kv/app/a?wait=10ms").token(&app))
        .expect_status(200);
    let doctor = node
        .send(&get("/v1/cluster/doctor"))
        .expect_status(200)
        .text();
    assert!(doctor.contains("token:evil exceeds its share"), "{doctor}");
    assert!(node.log_text().contains(r#""event":"overloaded""#));
}

#[test]
fn a_connection_without_a_token_has_a_small_allowance() {
    let (cluster, ..) = start(&[]);
    let _held = open_streams(&cluster.nodes[0], 1000, "GET", "/", "none");
    wait_until_shed(&cluster.nodes[0], "anonymous");
}

#[test]
fn waits_and_streams_end_with_their_token() {
    let (cluster, _, evil) = start(&[]);
    let node = &cluster.nodes[0];
    let open = |line: &str| {
        let mut connection = Connection::open(node.port).unwrap();
        let head = format!("{line}\r\nHost: x\r\nAuthorization: Bearer {evil}\r\n\r\n");
        connection.send(head.as_bytes()).unwrap();
        connection
    };
    let mut poll = open("GET /v1/kv/evil/a?wait=60s HTTP/1.1");
    let mut stream = open("GET /v1/watch?prefix=evil/ HTTP/1.1");
    assert_eq!(stream.read_head().unwrap().status, 200);
    node.send(&delete("/v1/tokens/evil")).expect_status(200);
    assert_eq!(poll.read_head().unwrap().status, 401);
    let last = String::from_utf8(
        std::iter::from_fn(|| stream.read_chunk().unwrap())
            .last()
            .unwrap(),
    )
    .unwrap();
    assert!(last.contains("unauthenticated"), "{last}");
}

#[test]
fn input_of_any_size_gets_a_short_error() {
    let cluster = Cluster::start(1, &[]);
    let query: Vec<_> = (0..10_000).map(|number| format!("{number}")).collect();
    let refused = cluster.nodes[0].send(&get(format!("/v1/kv?{}", query.join("&"))));
    assert!(
        refused
            .expect_status(400)
            .text()
            .contains("more than 32 parameters")
    );
    let body = json!({"x".repeat(1_000_000): 1}).to_string();
    assert!(
        cluster.nodes[0]
            .send(&post("/v1/txn", body))
            .expect_status(400)
            .body
            .len()
            < 4096
    );
}

#[test]
fn waiters_that_fill_the_memory_do_not_block_the_unlock() {
    let cluster = Cluster::start(1, &LEAST_MEMORY);
    let node = &cluster.nodes[0];
    let mut client = Client::connect(cluster.nodes[0].port);
    let lock = |lease| CampaignRequest {
        name: b"job".to_vec(),
        lease,
        value: Vec::new(),
    };
    let grant = LeaseGrantRequest { ttl: 600, id: 1 };
    client
        .call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant)
        .unwrap();
    let key = client
        .call::<LockResponse>("Lock/Lock", &lock(1))
        .unwrap()
        .key;
    let mut waiters: Vec<_> = (0..1100).map(|_| client.start_call("Lock/Lock")).collect();
    waiters
        .iter_mut()
        .for_each(|waiter| waiter.send(&lock(0), true));
    // The client sends only while it waits for a response.
    client
        .call::<HeaderResponse>("Maintenance/Status", &Empty {})
        .unwrap();
    wait_until_shed(node, "address:127.0.0.1");
    client
        .call::<HeaderResponse>("Lock/Unlock", &UnlockRequest { key })
        .unwrap();
}

#[test]
fn a_large_range_is_complete_in_both_encodings_and_a_heavy_entry_is_applied() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for batch in 0..3 {
        let pair = |number| (format!("k/{batch}/{number}"), json!("v".repeat(400)));
        let pairs = Json::Object((0..3000).map(pair).collect());
        node.send(&post("/write", pairs.to_string()))
            .expect_status(200);
    }
    let all = RangeRequest {
        key: b"k/".to_vec(),
        range_end: b"k0".to_vec(),
        ..Default::default()
    };
    let found = Client::connect(node.port)
        .call::<RangeResponse>("KV/Range", &all)
        .unwrap();
    assert_eq!((found.count, found.kvs.len()), (9000, 9000));
    let all = json!({"key": BASE64.encode("k/"), "range_end": BASE64.encode("k0")}).to_string();
    let as_json = node
        .send(&post("/v3/kv/range", all.clone()))
        .expect_status(200)
        .json();
    assert_eq!(as_json, serde_json::to_value(&found).unwrap());
    let fails =
        json!({"then": [{"op": "delete", "prefix": "k/"}, {"op": "update", "key": "none"}]});
    node.send(&post("/v1/txn", fails.to_string()))
        .expect_status(404);
    assert_eq!(
        node.send(&post("/v3/kv/deleterange", all)).field("deleted"),
        "9000"
    );
    assert_eq!(node.send(&get("/v1/kv")).field("count"), 0);
}

#[test]
fn a_long_read_pays_for_the_old_keys_that_it_keeps() {
    let (cluster, app, evil) = start(&LEAST_MEMORY);
    let node = &cluster.nodes[0];
    for batch in 0..15 {
        let pair = |number| (format!("evil/{batch}/{number}"), json!(""));
        let pairs = Json::Object((0..4000).map(pair).collect());
        node.send(&post("/write", pairs.to_string()))
            .expect_status(200);
    }
    let key = b"evil/".to_vec();
    let range_end = b"evil0".to_vec();
    let count = RequestRange(RangeRequest {
        key,
        range_end,
        count_only: true,
        ..Default::default()
    });
    let repeat = |request, times| TxnRequest {
        success: vec![
            RequestOp {
                request: Some(request)
            };
            times
        ],
        ..Default::default()
    };
    let txn = serde_json::to_string(&repeat(RequestTxn(repeat(count, 60)), 60)).unwrap();
    let mut read = Connection::open(node.port).unwrap();
    read.send(&post("/v3/kv/txn?timeout=60s", txn).token(&evil).encode())
        .unwrap();
    let response = std::thread::scope(|scope| {
        let reader = scope.spawn(|| read.read_head().ok());
        while !reader.is_finished() {
            node.send(&support::cluster::index_filler("app").token(&app))
                .expect_status(200);
        }
        reader.join().unwrap()
    });
    // The node refuses the read, or closes its connection to make room for a put.
    assert!(response.is_none_or(|response| response.status == 503));
    wait_until_shed(node, "token:evil");
}
