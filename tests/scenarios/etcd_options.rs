//! Tests the options, limits and streams that etcd's clients rely on.

use bitacora_etcd_api::proto::compare::CompareTarget;
use bitacora_etcd_api::proto::range_request::{SortOrder, SortTarget};
use bitacora_etcd_api::proto::request_op::Request::{
    self as Op, RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use bitacora_etcd_api::proto::response_op::Response::ResponseRange;
use bitacora_etcd_api::proto::{
    CampaignRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, HealthCheckRequest,
    HealthCheckResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRequest, LockResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchResponse,
};
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, LEAST_MEMORY, Node};
use support::grpc::Client;
use support::http::{DEFAULT_TIMEOUT, JsonStream, StreamItem, get, post};
use support::{WAIT_TIMEOUT, eventually};

fn txn(operations: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = operations
        .into_iter()
        .map(|op| RequestOp { request: Some(op) })
        .collect();
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

fn put(key: &str, value: &[u8]) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

/// The keys below `q/`.
fn queue() -> RangeRequest {
    RangeRequest {
        key: b"q/".into(),
        range_end: b"q0".into(),
        ..RangeRequest::default()
    }
}

fn fill_queue(node: &Node, batches: usize, value: &str) {
    for batch in 0..batches {
        let pair = |number| (format!("q/{batch:02}{number:03}"), json!(value));
        let pairs = Json::Object((0..1000).map(pair).collect());
        node.send(&post("/write", pairs.to_string()))
            .expect_status(200);
    }
}

fn last_range(mut response: TxnResponse) -> RangeResponse {
    let Some(ResponseRange(range)) = response.responses.pop().unwrap().response else {
        panic!()
    };
    range
}

#[test]
#[ignore = "slow"]
fn a_write_is_limited_by_what_it_returns_and_not_by_what_it_scans() {
    let cluster = Cluster::start_three();
    let follower = &cluster.nodes[cluster.followers()[0]];
    fill_queue(follower, 11, &"v".repeat(400));
    let mut client = Client::connect(follower.port);
    let mut write_and_read = |key, range| {
        let request = txn([RequestPut(put(key, b"")), RequestRange(range)]);
        last_range(client.call("KV/Txn", &request).unwrap())
    };
    assert_eq!(
        write_and_read(
            "q/a",
            RangeRequest {
                count_only: true,
                ..queue()
            }
        )
        .count,
        11_001
    );
    let sort_target = SortTarget::Create.into();
    let sort_order = SortOrder::Descend.into();
    let newest = write_and_read(
        "q/b",
        RangeRequest {
            sort_target,
            sort_order,
            limit: 1,
            ..queue()
        },
    );
    assert_eq!((&*newest.kvs[0].key, newest.more), (&b"q/b"[..], true));

    let large = vec![1; 1_400_000];
    client
        .call::<PutResponse>("KV/Put", &put("large", &large))
        .unwrap();
    let key = b"large".to_vec();
    let target = CompareTarget::Value.into();
    let is_unchanged = Compare {
        key: key.clone(),
        target,
        value: large,
        ..Compare::default()
    };
    let get = RequestRange(RangeRequest {
        key,
        ..RangeRequest::default()
    });
    let swap = txn([get.clone(), get, RequestPut(put("large", b""))]);
    let swap = TxnRequest {
        compare: vec![is_unchanged],
        ..swap
    };
    assert!(
        client
            .call::<TxnResponse>("KV/Txn", &swap)
            .unwrap()
            .succeeded
    );

    let RangeRequest { key, range_end, .. } = queue();
    let delete = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: true,
    };
    let deleted: DeleteRangeResponse = client.call("KV/DeleteRange", &delete).unwrap();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (11_002, 11_002));
}

#[test]
fn a_write_whose_response_cannot_fit_is_refused_before_it_is_applied() {
    let cluster = Cluster::start(1, &LEAST_MEMORY);
    fill_queue(&cluster.nodes[0], 8, &"v".repeat(1000));
    let mut client = Client::connect(cluster.nodes[0].port);
    let RangeRequest { key, range_end, .. } = queue();
    let delete = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: true,
    };
    let (_, reason) = client
        .call::<DeleteRangeResponse>("KV/DeleteRange", &delete)
        .unwrap_err();
    assert!(
        reason.contains("the response would need more than"),
        "{reason}"
    );
    let get = RequestRange(RangeRequest {
        key: b"q/own".into(),
        ..RangeRequest::default()
    });
    let own = [RequestPut(put("q/own", &vec![1; 100_000]))]
        .into_iter()
        .chain(vec![get; 100]);
    let (_, reason) = client.call::<TxnResponse>("KV/Txn", &txn(own)).unwrap_err();
    assert!(
        reason.starts_with("the response would need more than"),
        "{reason}"
    );
    let count = RangeRequest {
        count_only: true,
        ..queue()
    };
    assert_eq!(
        client
            .call::<RangeResponse>("KV/Range", &count)
            .unwrap()
            .count,
        8000
    );
}

#[test]
fn a_transaction_that_undoes_its_own_change_returns_a_revision_that_exists() {
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    let before = client
        .call::<PutResponse>("KV/Put", &put("other", b""))
        .unwrap()
        .header
        .unwrap();
    let delete = DeleteRangeRequest {
        key: b"k".into(),
        ..DeleteRangeRequest::default()
    };
    let steps = [RequestPut(put("k", b"")), RequestDeleteRange(delete)];
    let request = txn(steps.map(|step| RequestTxn(txn([step]))));
    let after = client
        .call::<TxnResponse>("KV/Txn", &request)
        .unwrap()
        .header
        .unwrap();
    assert_eq!(after.revision, before.revision);
}

#[test]
fn the_keep_alives_of_a_stream_share_confirmations_of_leadership() {
    let cluster = Cluster::start_three();
    let barriers = || {
        cluster.nodes[cluster.leader()].metric("bitacora_read_barrier_duration_seconds_count", "")
    };
    let mut client = Client::connect(cluster.nodes[cluster.followers()[0]].port);
    let grant = LeaseGrantRequest { ttl: 600, id: -7 };
    client
        .call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant)
        .unwrap();
    let before = barriers();
    let mut stream = client.start_call("Lease/LeaseKeepAlive");
    (-1000..1000).for_each(|id| stream.send(&LeaseRequest { id, keys: false }, false));
    for id in -1000..1000 {
        let response: LeaseGrantResponse = stream.next().unwrap();
        assert_eq!(
            (response.id, response.ttl),
            (id, if id == -7 { 600 } else { 0 })
        );
    }
    assert!(
        barriers() - before < 200.0,
        "{} confirmations",
        barriers() - before
    );
    // Padding, which costs a client nothing if it is compressed, ends a batch too.
    let before = barriers();
    let padded = WatchResponse {
        cancel_reason: "x".repeat(40_000),
        ..Default::default()
    };
    (0..10).for_each(|_| stream.send(&padded, false));
    (0..10).for_each(|_| _ = stream.next::<LeaseGrantResponse>().unwrap());
    assert!(
        barriers() - before >= 5.0,
        "{} confirmations",
        barriers() - before
    );
    let lock = CampaignRequest {
        name: b"job".into(),
        lease: -7,
        value: Vec::new(),
    };
    assert_eq!(
        client.call::<LockResponse>("Lock/Lock", &lock).unwrap().key,
        b"job/-7"
    );
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_leader_says_so_to_clients_that_ask_and_stays_live() {
    let mut cluster = Cluster::start_three();
    let alone = cluster.followers()[0];
    let require_leader = |call: &str, body: Json| {
        post(format!("/v3/{call}"), body.to_string()).header("Grpc-Metadata-Hasleader", "true")
    };
    let watch = require_leader("watch", json!({"create_request": {"key": "YQ=="}}));
    let port = cluster.nodes[alone].port;
    let mut early = JsonStream::from_request(port, watch.clone(), false).unwrap();
    early.next(DEFAULT_TIMEOUT).unwrap();
    let mut client = Client::connect(port);
    let mut health = || {
        let request = HealthCheckRequest::default();
        client
            .call::<HealthCheckResponse>("Health/Check", &request)
            .unwrap()
            .status()
            .as_str_name()
    };
    assert_eq!(health(), "SERVING");
    (0..3)
        .filter(|at| *at != alone)
        .for_each(|at| cluster.nodes[at].pause());

    let StreamItem::Entry(last) = early.next(WAIT_TIMEOUT).unwrap() else {
        panic!()
    };
    assert_eq!(last["error"]["message"], "etcdserver: no leader");
    let node = &cluster.nodes[alone];
    eventually("the node has lost its leader", WAIT_TIMEOUT, || {
        (!node.is_ready()).then_some(())
    });
    // Without the header, the first would wait for a minute, and the others would succeed.
    let put = require_leader("kv/put?timeout=60s", json!({"key": "YQ=="}));
    let get_stale = require_leader("kv/range", json!({"key": "YQ==", "serializable": true}));
    for request in [put, get_stale, watch] {
        assert_eq!(
            node.send(&request).expect_status(503).field("message"),
            "etcdserver: no leader"
        );
    }
    assert_eq!(health(), "NOT_SERVING");
    node.send(&get("/health")).expect_status(503);
    node.send(&get("/health?exclude=NOSPACE&serializable=true"))
        .expect_status(200);
}
