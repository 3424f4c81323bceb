//! Tests etcd's API over gRPC.

use std::io::{Read, Write};
use std::net::TcpStream;

use bitacora_etcd_api::proto::alarm_member::AlarmType;
use bitacora_etcd_api::proto::alarm_request::AlarmAction;
use bitacora_etcd_api::proto::request_op::Request::{RequestPut, RequestRange, RequestTxn};
use bitacora_etcd_api::proto::response_op::Response::{ResponseRange, ResponseTxn};
use bitacora_etcd_api::proto::watch_request::Request::CreateRequest;
use bitacora_etcd_api::proto::{
    AlarmRequest, AlarmResponse, CampaignRequest, CampaignResponse, CompactionRequest, Compare,
    Empty, HeaderResponse, LeaderRequest, LeaderResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRequest, LockResponse, ProclaimRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, TxnResponse, UnlockRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};

use crate::fixtures::grpc::{put, range, set, watch};
use crate::support;
use support::cluster::{Cluster, LEAST_MEMORY, Node, SLOW_ELECTIONS};
use support::grpc::{Client, Stream};
use support::http::{Connection, DEFAULT_TIMEOUT, delete, get, post};
use support::process::Signal;
use support::{WAIT_TIMEOUT, eventually, secret};

#[test]
fn a_watch_from_a_compacted_revision_is_canceled_and_the_others_continue() {
    let cluster = Cluster::start_three();
    let mut client = Client::connect(cluster.nodes[cluster.followers()[0]].port);
    let revisions = ["1", "2", "3"].map(|value| set(&mut client, "a", value));
    let compact = |revision| CompactionRequest {
        revision,
        physical: true,
    };
    client
        .call::<HeaderResponse>("KV/Compact", &compact(revisions[1]))
        .unwrap();
    let again = client
        .call::<HeaderResponse>("KV/Compact", &compact(revisions[1]))
        .unwrap_err();
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(again, (11, compacted.to_owned()));
    let mut stream = client.start_call("Watch/Watch");
    assert!(watch(&mut stream, "a", revisions[0]).created);
    let canceled: WatchResponse = stream.next().unwrap();
    assert_eq!(
        (canceled.canceled, canceled.compact_revision),
        (true, revisions[1])
    );
    assert!(watch(&mut stream, "a", revisions[1]).created);
    assert_eq!(stream.next::<WatchResponse>().unwrap().events.len(), 2);
    // A watch that has caught up survives compaction.
    for value in ["4", "5"] {
        let newest = set(&mut client, "a", value);
        client
            .call::<HeaderResponse>("KV/Compact", &compact(newest))
            .unwrap();
    }
    for value in [b"4", b"5"] {
        let change: WatchResponse = stream.next().unwrap();
        assert_eq!(change.events[0].kv.as_ref().unwrap().value, value);
    }
}

#[test]
fn the_etcd_port_serves_the_same_apis_as_the_main_port() {
    let mut cluster = Cluster::unstarted(1, &[]);
    let port = cluster.ports.at(1);
    cluster.nodes[0].set_flag("--etcd-listen", &format!("127.0.0.1:{port}"));
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    set(&mut Client::connect(port), "a", "1");
    for port in [port, cluster.nodes[0].port] {
        let found: RangeResponse = Client::connect(port).call("KV/Range", &range("a")).unwrap();
        assert_eq!(found.count, 1);
        let mut connection = Connection::open(port).unwrap();
        assert_eq!(
            connection
                .exchange(&get("/v1/kv/a"))
                .unwrap()
                .expect_status(200)
                .text(),
            "1"
        );
    }
}

#[test]
fn shutdown_ends_streams_with_unavailable() {
    let mut cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    let grant = LeaseGrantRequest { ttl: 60, id: 7 };
    client
        .call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant)
        .unwrap();
    let mut watches = client.start_call("Watch/Watch");
    let mut leases = client.start_call("Lease/LeaseKeepAlive");
    assert!(watch(&mut watches, "a", 0).created);
    for (id, ttl) in [(7, 60), (8, 0), (7, 60)] {
        leases.send(&LeaseRequest { id, keys: false }, false);
        let kept: LeaseGrantResponse = leases.next().unwrap();
        assert_eq!((kept.id, kept.ttl), (id, ttl));
    }
    cluster.nodes[0]
        .process
        .as_ref()
        .unwrap()
        .signal(Signal::TERM);
    // Clients continue at another node after this code only.
    let stopped = (14, "etcdserver: server stopped".to_owned());
    assert_eq!(watches.next::<WatchResponse>().unwrap_err(), stopped);
    assert_eq!(leases.next::<LeaseGrantResponse>().unwrap_err(), stopped);
    assert_eq!(cluster.nodes[0].wait_for_exit(WAIT_TIMEOUT), 0);
}

#[test]
fn a_grpc_client_needs_tls_and_a_token() {
    let secret = secret::new();
    let cluster = Cluster::start_secured(1, &SLOW_ELECTIONS, &secret);
    let port = cluster.nodes[0].port;
    let trust = secret::tls_client_config(&secret);
    let rights = r#"{"name":"app","read":["app/"],"write":["app/"]}"#;
    let token = cluster.nodes[0]
        .send(&post("/v1/tokens", rights))
        .expect_status(200)
        .field("token");
    let mut client = Client::connect_tls(port, &trust, token.as_str().unwrap());
    set(&mut client, "app/a", "1");
    let denied = client
        .call::<RangeResponse>("KV/Range", &range("other"))
        .unwrap_err();
    assert_eq!(denied, (7, "etcdserver: permission denied".to_owned()));
    let wrong =
        Client::connect_tls(port, &trust, "wrong").call::<RangeResponse>("KV/Range", &range("a"));
    let invalid = (16, "etcdserver: invalid auth token".to_owned());
    assert_eq!(wrong.unwrap_err(), invalid);
    let denied = client
        .call::<LockResponse>("Lock/Lock", &candidate("other", 0, ""))
        .unwrap_err();
    assert_eq!(denied.0, 7);

    // These calls begin while the token is valid.
    let mut late = client.start_call("KV/Range");
    let mut leases = client.start_call("Lease/LeaseKeepAlive");
    leases.send(&LeaseRequest::default(), false);
    leases.next::<LeaseGrantResponse>().unwrap();
    cluster.nodes[0]
        .send(&delete("/v1/tokens/app"))
        .expect_status(200);
    late.send(
        &RangeRequest {
            serializable: true,
            ..range("app/a")
        },
        true,
    );
    assert_eq!(late.next::<RangeResponse>().unwrap_err(), invalid);
    assert_eq!(leases.next::<LeaseGrantResponse>().unwrap_err(), invalid);
}

fn txn_request(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

fn put_op(key: &str, value: &str) -> RequestOp {
    RequestOp {
        request: Some(RequestPut(put(key, value))),
    }
}

fn range_op(range: RangeRequest) -> RequestOp {
    RequestOp {
        request: Some(RequestRange(range)),
    }
}

#[test]
fn a_transaction_checks_all_its_conditions_first_and_its_events_keep_their_order() {
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    let old = set(&mut client, "old", "1");
    set(&mut client, "old", "2");
    let is_missing = Compare {
        key: b"z".to_vec(),
        ..Compare::default()
    };
    let inner = TxnRequest {
        compare: vec![is_missing],
        ..txn_request(vec![put_op("a", "1")])
    };
    let inner = RequestOp {
        request: Some(RequestTxn(inner)),
    };
    let past = range_op(RangeRequest {
        revision: old,
        ..range("old")
    });
    let done: TxnResponse = client
        .call("KV/Txn", &txn_request(vec![put_op("z", "1"), inner, past]))
        .unwrap();
    assert!(matches!(&done.responses[1].response, Some(ResponseTxn(txn)) if txn.succeeded));
    assert!(
        matches!(&done.responses[2].response, Some(ResponseRange(range))
            if range.kvs[0].value == b"1")
    );

    let start_revision = done.header.unwrap().revision;
    let all = WatchCreateRequest {
        range_end: vec![0],
        start_revision,
        ..Default::default()
    };
    let mut stream = client.start_call("Watch/Watch");
    stream.send_compressed(&WatchRequest {
        request: Some(CreateRequest(all)),
    });
    assert!(stream.next::<WatchResponse>().unwrap().created);
    let events = stream.next::<WatchResponse>().unwrap().events;
    assert_eq!(
        events
            .into_iter()
            .map(|event| event.kv.unwrap().key)
            .collect::<Vec<_>>(),
        [b"z", b"a"]
    );
}

#[test]
#[ignore = "slow"]
fn every_node_serves_a_response_that_is_too_large_to_forward() {
    let cluster = Cluster::start_three();
    let mut client = Client::connect(cluster.nodes[cluster.followers()[0]].port);
    for key in ["a", "b", "c", "d", "e"] {
        let mut call = client.start_call("KV/Put");
        call.send_compressed(&put(key, &key.repeat(1 << 20)));
        call.next::<PutResponse>().unwrap();
    }
    let all = RangeRequest {
        range_end: vec![0],
        limit: 100,
        ..range("a")
    };
    for node in &cluster.nodes {
        let mut client = Client::connect(node.port);
        let found: RangeResponse = client.call("KV/Range", &all).unwrap();
        assert_eq!(
            (found.kvs.len(), found.more, found.kvs[4].value.len()),
            (5, false, 1 << 20)
        );
        let done: TxnResponse = client
            .call("KV/Txn", &txn_request(vec![range_op(all.clone())]))
            .unwrap();
        assert!(
            matches!(&done.responses[0].response, Some(ResponseRange(range))
            if range.kvs == found.kvs)
        );
    }
    let mut bomb = client.start_call("KV/Put");
    bomb.send_compressed(&put("f", &"f".repeat(20 << 20)));
    assert_eq!(
        bomb.next::<PutResponse>().unwrap_err().1,
        "etcdserver: request is too large"
    );
}

#[test]
fn a_full_node_raises_an_alarm_and_refuses_an_oversized_response() {
    let cluster = Cluster::start(1, &LEAST_MEMORY);
    let mut client = Client::connect(cluster.nodes[0].port);
    let alarms = |client: &mut Client, action| {
        let response = client.call::<AlarmResponse>(
            "Maintenance/Alarm",
            &AlarmRequest {
                action: i32::from(action),
                ..AlarmRequest::default()
            },
        );
        response.map(|response| {
            response
                .alarms
                .iter()
                .map(|member| member.alarm)
                .collect::<Vec<_>>()
        })
    };
    assert_eq!(alarms(&mut client, AlarmAction::Get), Ok(Vec::new()));
    assert_eq!(
        alarms(&mut client, AlarmAction::Activate).unwrap_err().0,
        12
    );
    set(&mut client, "a", &"x".repeat(1 << 20));
    for prefix in 0..16 {
        cluster.nodes[0]
            .send(&support::cluster::index_filler(prefix))
            .expect_status(200);
    }
    assert_eq!(
        alarms(&mut client, AlarmAction::Get),
        Ok(vec![AlarmType::Nospace.into()])
    );
    assert_eq!(
        cluster.nodes[0].send(&get("/health")).field("reason"),
        "ALARM NOSPACE"
    );
    cluster.nodes[0]
        .send(&get("/health?exclude=NOSPACE"))
        .expect_status(200);
    let often = txn_request(vec![range_op(range("a")); 100]);
    let refused = client.call::<TxnResponse>("KV/Txn", &often).unwrap_err();
    assert!(refused.1.contains("more than 9 MiB"), "{refused:?}");
    assert_eq!(
        client
            .call::<RangeResponse>("KV/Range", &range("a"))
            .unwrap()
            .count,
        1
    );
}

fn candidate(name: &str, lease: i64, value: &str) -> CampaignRequest {
    CampaignRequest {
        name: name.into(),
        lease,
        value: value.into(),
    }
}

fn grant(client: &mut Client, id: i64) {
    let grant = LeaseGrantRequest { ttl: 600, id };
    client
        .call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant)
        .unwrap();
}

/// Waits until this many clients are queued for `jobs`.
fn wait_for_queue_length(client: &mut Client, length: i64) {
    let queue = RangeRequest {
        range_end: b"jobs0".to_vec(),
        ..range("jobs/")
    };
    eventually("the queue has the expected length", WAIT_TIMEOUT, || {
        (client.call::<RangeResponse>("KV/Range", &queue).ok()?.count == length).then_some(())
    });
}

/// Requests the lock `jobs`, which `before` clients hold or wait for.
fn enqueue_for_lock(client: &mut Client, lease: i64, before: i64) -> Stream {
    grant(client, lease);
    let mut call = client.start_call("Lock/Lock");
    call.send(&candidate("jobs", lease, ""), true);
    wait_for_queue_length(client, before + 1);
    call
}

fn acquire_native_lock(node: &Node) -> support::http::Response {
    node.send(&post("/v1/locks/jobs?ttl=10m&timeout=2s", ""))
}

#[test]
fn etcd_and_native_locks_exclude_each_other_across_a_failover() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let mut client = Client::connect(cluster.nodes[follower].port);
    let native = acquire_native_lock(&cluster.nodes[leader])
        .expect_status(200)
        .field("key");
    let gives_up = enqueue_for_lock(&mut client, 1, 1);
    let mut expires = enqueue_for_lock(&mut client, 2, 2);
    let mut waits = enqueue_for_lock(&mut client, 26, 3);
    drop(gives_up);
    wait_for_queue_length(&mut client, 3);
    let revoke = LeaseRequest { id: 2, keys: false };
    client
        .call::<HeaderResponse>("Lease/LeaseRevoke", &revoke)
        .unwrap();
    let expired = expires.next::<LockResponse>().unwrap_err();
    assert_eq!(expired, (2, "mutex: session is expired".to_owned()));

    cluster.nodes[leader].kill();
    cluster.wait_for_majority();
    let unlock = |key: &[u8]| UnlockRequest { key: key.to_vec() };
    let native = unlock(native.as_str().unwrap().as_bytes());
    let left = client
        .call::<HeaderResponse>("Lock/Unlock", &native)
        .unwrap()
        .header
        .unwrap();
    let got: LockResponse = waits.next().unwrap();
    assert_eq!(got.key, b"jobs/1a");
    assert!(got.header.unwrap().revision >= left.revision);
    assert_eq!(
        acquire_native_lock(&cluster.nodes[follower]).code(),
        "lock_held"
    );
    client
        .call::<HeaderResponse>("Lock/Unlock", &unlock(&got.key))
        .unwrap();
    wait_for_queue_length(&mut client, 0);
    let unknown = client
        .call::<LockResponse>("Lock/Lock", &candidate("jobs", 9, ""))
        .unwrap_err();
    assert_eq!(
        unknown,
        (2, "etcdserver: requested lease not found".to_owned())
    );
    client
        .call::<LockResponse>("Lock/Lock", &candidate("jobs", 0, ""))
        .unwrap();
}

#[test]
fn an_aborted_lock_call_keeps_the_queue_position_of_a_later_call() {
    let mut cluster = Cluster::start_three();
    let [first, second] = cluster.followers()[..] else {
        panic!("two followers")
    };
    let [mut one, mut other] = [first, second].map(|at| Client::connect(cluster.nodes[at].port));
    let mut owner = enqueue_for_lock(&mut one, 1, 0);
    let owner = UnlockRequest {
        key: owner.next::<LockResponse>().unwrap().key,
    };
    let mut earlier = enqueue_for_lock(&mut one, 2, 1);
    let mut later = other.start_call("Lock/Lock");
    later.send(&candidate("jobs", 2, ""), true);
    eventually("the later call has set the key", WAIT_TIMEOUT, || {
        let found: RangeResponse = other.call("KV/Range", &range("jobs/2")).unwrap();
        (found.kvs[0].version == 2).then_some(())
    });
    cluster.nodes[first]
        .process
        .as_ref()
        .unwrap()
        .signal(Signal::TERM);
    assert_eq!(earlier.next::<LockResponse>().unwrap_err().0, 14);
    assert_eq!(cluster.nodes[first].wait_for_exit(WAIT_TIMEOUT), 0);
    other.call::<HeaderResponse>("Lock/Unlock", &owner).unwrap();
    assert_eq!(later.next::<LockResponse>().unwrap().key, b"jobs/2");
}

#[test]
fn duplicate_lock_calls_that_are_canceled_together_all_leave_the_queue() {
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    enqueue_for_lock(&mut client, 1, 0)
        .next::<LockResponse>()
        .unwrap();
    let mut calls: Vec<_> = (2..6)
        .map(|lease| enqueue_for_lock(&mut client, lease, lease - 1))
        .collect();
    for lease in 2..6 {
        let mut again = client.start_call("Lock/Lock");
        again.send(&candidate("jobs", lease, ""), true);
        calls.push(again);
        eventually("the second call has set the key", WAIT_TIMEOUT, || {
            let key = range(&format!("jobs/{lease}"));
            (client.call::<RangeResponse>("KV/Range", &key).ok()?.kvs[0].version == 2).then_some(())
        });
    }
    drop(calls);
    wait_for_queue_length(&mut client, 1);
}

#[test]
fn an_observer_of_an_election_gets_each_leader_and_each_of_its_values() {
    let cluster = Cluster::start_three();
    let mut client = Client::connect(cluster.nodes[cluster.followers()[0]].port);
    let name = LeaderRequest {
        name: b"jobs".to_vec(),
    };
    let no_leader = client
        .call::<LeaderResponse>("Election/Leader", &name)
        .unwrap_err();
    assert_eq!(no_leader, (2, "election: no leader".to_owned()));
    [1, 2]
        .into_iter()
        .for_each(|lease| grant(&mut client, lease));
    let won: CampaignResponse = client
        .call("Election/Campaign", &candidate("jobs", 1, "a"))
        .unwrap();
    let mut second = client.start_call("Election/Campaign");
    let mut seen = client.start_call("Election/Observe");
    second.send(&candidate("jobs", 2, "d"), true);
    seen.send(&name, true);
    let mut next = || seen.next::<LeaderResponse>().unwrap().kv.unwrap().value;
    assert_eq!(next(), b"a");
    let proclaim = |value: &str| ProclaimRequest {
        leader: won.leader.clone(),
        value: value.into(),
    };
    for value in ["b", "c"] {
        client
            .call::<HeaderResponse>("Election/Proclaim", &proclaim(value))
            .unwrap();
    }
    let leader: LeaderResponse = client.call("Election/Leader", &name).unwrap();
    assert_eq!(leader.kv.unwrap().value, b"c");
    client
        .call::<HeaderResponse>("Election/Resign", &proclaim(""))
        .unwrap();
    assert_eq!([next(), next(), next()], [b"b", b"c", b"d"]);
    assert_eq!(
        second
            .next::<CampaignResponse>()
            .unwrap()
            .leader
            .unwrap()
            .key,
        b"jobs/2"
    );
    let late = client
        .call::<HeaderResponse>("Election/Proclaim", &proclaim("e"))
        .unwrap_err();
    assert_eq!(late, (2, "election: not leader".to_owned()));
}

#[test]
fn a_stream_whose_watches_fill_the_memory_ends_with_a_status_that_clients_retry() {
    let cluster = Cluster::start(1, &LEAST_MEMORY);
    let mut stream = Client::connect(cluster.nodes[0].port).start_call("Watch/Watch");
    let create = WatchCreateRequest {
        key: vec![1; 4096],
        ..Default::default()
    };
    let create = WatchRequest {
        request: Some(CreateRequest(create)),
    };
    let status = (0..4000).find_map(|_| {
        stream.send(&create, false);
        stream
            .next::<WatchResponse>()
            .inspect(|response| assert!(!response.canceled))
            .err()
    });
    assert!(
        status
            .as_ref()
            .is_some_and(|error| error.0 == 14 && error.1.contains("memory")),
        "{status:?}"
    );
}

#[test]
fn the_largest_value_needs_at_most_three_round_trips_for_flow_control() {
    let cluster = Cluster::start(1, &[]);
    let mut connection = open_raw_http2(cluster.nodes[0].port);
    let mut head = [0; 9];
    connection.read_exact(&mut head).unwrap();
    let mut settings = vec![0; head[2].into()];
    connection.read_exact(&mut settings).unwrap();
    let window = settings
        .chunks(6)
        .find(|setting| setting[..2] == [0, 4])
        .unwrap();
    let window = u32::from_be_bytes(window[2..].try_into().unwrap()) as usize;
    assert!(3 * window >= bitacora_types::VALUE_MAX_BYTES, "{window}");
}

/// A raw HTTP/2 connection. A library would refuse to send these requests.
fn open_raw_http2(port: u16) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .unwrap();
    stream
}

fn frame(kind: u8, flags: u8, id: u8, payload: &[u8]) -> Vec<u8> {
    [
        &[
            0,
            0,
            u8::try_from(payload.len()).unwrap(),
            kind,
            flags,
            0,
            0,
            0,
            id,
        ],
        payload,
    ]
    .concat()
}

/// The frames of a `MemberList` call.
fn members_call(id: u8, authority: &[u8]) -> Vec<u8> {
    let others = b"\x83\x86\x04\x20/etcdserverpb.Cluster/MemberList\x0f\x10\x10application/grpc";
    [
        frame(1, 4, id, &[authority, others].concat()),
        frame(0, 1, id, &[0; 5]),
    ]
    .concat()
}

/// Calls `MemberList`. Returns the message of the response, or the error.
fn request_members(stream: &mut TcpStream, id: u8, authority: &[u8]) -> String {
    stream.write_all(&members_call(id, authority)).unwrap();
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        stream.read_exact(&mut payload).unwrap();
        // DATA or RST_STREAM of this call, or GOAWAY.
        if [(0, id), (3, id), (7, 0)].contains(&(head[3], head[8])) {
            return String::from_utf8_lossy(&payload).into_owned();
        }
    }
}

#[test]
fn a_call_is_served_whatever_its_authority_header_is() {
    let cluster = Cluster::start(1, &[]);
    let mut stream = open_raw_http2(cluster.nodes[0].port);
    let go_client =
        b"\x41\x9b\xff\xa3\x54\x64\x98\x74\x51\xea\x0f\xfd\xce\x94\xd7\x71\x86\x02\x27\x57\
                  \x02\xe0\x5c\x37\x04\xcb\xaf\xff\xf3";
    let authorities: [(&str, &[u8]); 4] = [
        ("empty, as jetcd sends it", b"\x81"),
        (
            "#initially=[http://127.0.0.1:2379], as the Go client 3.5.0 sends it",
            go_client,
        ),
        ("the same again, by its index", b"\xbe"),
        (
            "a list of endpoints",
            b"\x40\x0a:authority\x0da:2379,b:2379",
        ),
    ];
    for (id, (what, authority)) in (1..).step_by(2).zip(authorities) {
        let response = request_members(&mut stream, id, authority);
        assert!(
            response.contains(&cluster.nodes[0].name),
            "{what}: {response:?}"
        );
    }
}

#[test]
fn a_put_that_its_client_resets_in_the_middle_stores_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let mut stream = open_raw_http2(node.port);
    let head = frame(1, 4, 1, b"\x02\x03PUT\x86\x04\x0a/v1/kv/cut\x0f\x0d\x019");
    stream
        .write_all(&[head, frame(0, 0, 1, b"half")].concat())
        .unwrap();
    request_members(&mut stream, 3, b"");
    // `RST_STREAM` with `NO_ERROR`.
    stream.write_all(&frame(3, 0, 1, &[0; 4])).unwrap();
    request_members(&mut stream, 5, b"");
    // The log has this write after the put, if the node has proposed the put.
    set(&mut Client::connect(node.port), "later", "1");
    node.send(&get("/v1/kv/cut")).expect_status(404);
}

#[test]
fn a_starting_node_sends_no_http2_preface() {
    let mut cluster = Cluster::unstarted(2, &["--header-timeout", "300ms"]);
    cluster.nodes[1].start();
    eventually("the node listens", WAIT_TIMEOUT, || {
        cluster.nodes[1].is_live().then_some(())
    });
    // The node closes the connection without sending anything.
    let read = open_raw_http2(cluster.nodes[1].port)
        .read(&mut [0])
        .map_err(|error| error.kind());
    assert!(
        matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)),
        "{read:?}"
    );
}

#[test]
fn a_call_to_a_starting_node_is_served_once_it_has_started() {
    let mut cluster = Cluster::unstarted(2, &[]);
    cluster.nodes[1].start();
    eventually("the node listens", WAIT_TIMEOUT, || {
        cluster.nodes[1].is_live().then_some(())
    });
    let mut stream = open_raw_http2(cluster.nodes[1].port);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    assert!(request_members(&mut stream, 1, b"\x81").contains(&cluster.nodes[0].name));
}

#[test]
fn canceling_many_calls_at_once_does_not_close_the_connection() {
    let cluster = Cluster::start(1, &[]);
    let mut stream = open_raw_http2(cluster.nodes[0].port);
    let canceled = |id| {
        [
            members_call(id, b"\x01\x01a"),
            frame(3, 0, id, &[0, 0, 0, 8]),
        ]
        .concat()
    };
    stream
        .write_all(&(1..200).step_by(2).flat_map(canceled).collect::<Vec<_>>())
        .unwrap();
    let response = request_members(&mut stream, 201, b"\x01\x01a");
    assert!(response.contains(&cluster.nodes[0].name), "{response:?}");
}

#[test]
#[ignore = "slow"]
fn hundreds_of_large_calls_on_one_connection_do_not_block_each_other() {
    let cluster = Cluster::start(1, &["--memory-max-bytes", "1677721600"]);
    let mut client = Client::connect(cluster.nodes[0].port);
    let mut refusals = |bytes| -> Vec<_> {
        // The node reads a call to its end. Without a key, it need not write anything.
        let large = put("", &"x".repeat(bytes));
        let mut calls: Vec<_> = (0..300).map(|_| client.start_call("KV/Put")).collect();
        for call in &mut calls {
            call.send(&large, true);
        }
        calls
            .iter_mut()
            .map(|call| call.next::<PutResponse>().unwrap_err())
            .collect()
    };
    let read = (3, "etcdserver: key is not provided".to_owned());
    // Together they are more than the memory for requests.
    let too_many = refusals(400 << 10);
    assert!(too_many.contains(&read));
    for refusal in too_many {
        assert!(
            refusal == read || refusal.1.contains("memory for requests"),
            "{refusal:?}"
        );
    }
    assert_eq!(refusals(200 << 10), vec![read; 300]);
}

#[test]
fn a_client_may_send_thousands_of_keep_alives_at_once() {
    // More than the window of a stream holds.
    const COUNT: usize = 12_000;
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    grant(&mut client, 1);
    let mut leases = client.start_call("Lease/LeaseKeepAlive");
    (0..COUNT).for_each(|_| leases.send(&LeaseRequest { id: 1, keys: false }, false));
    (0..COUNT).for_each(|_| assert_eq!(leases.next::<LeaseGrantResponse>().unwrap().id, 1));
}

#[test]
fn an_unknown_method_is_unimplemented_also_if_its_message_comes_late() {
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    let mut stream = client.start_call("Auth/UserList");
    set(&mut client, "a", "1");
    stream.send(&Empty {}, true);
    assert_eq!(stream.next::<Empty>().unwrap_err().0, 12);
}
