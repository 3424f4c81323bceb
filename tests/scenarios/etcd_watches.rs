//! Tests etcd's watches with large revisions, many watches and a long history.

use std::time::Duration;

use bitacora_etcd_api::proto::watch_request::Request::{CreateRequest, ProgressRequest};
use bitacora_etcd_api::proto::{
    Empty, PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use prost::Message as _;
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, Node, SHORT_HISTORY, SLOW_ELECTIONS};
use support::grpc::{Client, Stream};
use support::http::{DEFAULT_TIMEOUT, JsonStream, StreamItem, get, post, put};
use support::{WAIT_TIMEOUT, consistently, eventually};

/// gRPC's default limit for a message.
const MESSAGE_MAX_BYTES: usize = 4 << 20;

fn prefix(name: &str) -> WatchCreateRequest {
    let key = format!("{name}/").into();
    let range_end = format!("{name}0").into();
    WatchCreateRequest {
        key,
        range_end,
        prev_kv: true,
        ..WatchCreateRequest::default()
    }
}

fn create(stream: &mut Stream, request: WatchCreateRequest) {
    stream.send(
        &WatchRequest {
            request: Some(CreateRequest(request)),
        },
        false,
    );
}

fn watch(node: &Node, request: WatchCreateRequest) -> Stream {
    let mut stream = Client::connect(node.port).start_call("Watch/Watch");
    create(&mut stream, request);
    assert!(stream.next::<WatchResponse>().unwrap().created);
    stream
}

fn write(node: &Node, key: &str, value: impl Into<Vec<u8>>) -> i64 {
    let written = node
        .send(&put(format!("/v1/kv/{key}"), value.into()))
        .expect_status(200);
    written.field("index").as_i64().unwrap()
}

#[test]
#[ignore = "slow"]
fn a_revision_of_any_size_comes_in_one_response_or_in_fragments() {
    let cluster = Cluster::start(1, &["--memory-max-bytes", "536870912"]);
    let node = &cluster.nodes[0];
    // The keys alone exceed a message, and so do the values.
    for batch in 0..3 {
        let pair = |number| (format!("k/{batch}{number:03000}"), json!(""));
        let pairs = Json::Object((0..500).map(pair).collect());
        node.send(&post("/write", pairs.to_string()))
            .expect_status(200);
    }
    for (number, length) in [1_400_000, 600_000, 1_500_000, 1_500_000]
        .into_iter()
        .enumerate()
    {
        write(node, &format!("k/v{number}"), vec![1; length]);
    }
    let mut whole = watch(node, prefix("k"));
    let mut fragments = watch(
        node,
        WatchCreateRequest {
            fragment: true,
            ..prefix("k")
        },
    );
    let request = post(
        "/v3/watch",
        json!({"create_request": prefix("k")}).to_string(),
    );
    let mut as_json = JsonStream::from_request(node.port, request, false).unwrap();
    as_json.next(DEFAULT_TIMEOUT).unwrap();
    let delete = json!({"then": [{"op": "delete", "prefix": "k/"}]});
    node.send(&post("/v1/txn", delete.to_string()))
        .expect_status(200);

    // First, because the node closes a connection whose client does not read.
    let StreamItem::Entry(line) = as_json.next(DEFAULT_TIMEOUT).unwrap() else {
        panic!()
    };
    let mut events = Vec::new();
    loop {
        let response: WatchResponse = fragments.next().unwrap();
        assert!(
            response.encoded_len() <= MESSAGE_MAX_BYTES,
            "{}",
            response.encoded_len()
        );
        events.extend(response.events);
        if !response.fragment {
            break;
        }
    }
    let response: WatchResponse = whole.next().unwrap();
    assert!(events.len() == 1504 && response.events == events);

    assert!(line["result"] == serde_json::to_value(&response).unwrap());
}

#[test]
fn thousands_of_watches_in_one_stream_catch_up_and_then_report_progress() {
    const WATCHES: usize = 3000;
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let start_revision = write(node, "k/a", "1");
    let mut stream = Client::connect(node.port).start_call("Watch/Watch");
    for _ in 0..WATCHES {
        create(
            &mut stream,
            WatchCreateRequest {
                start_revision,
                ..prefix("k")
            },
        );
    }
    stream.send(
        &WatchRequest {
            request: Some(ProgressRequest(Empty {})),
        },
        false,
    );
    let responses = std::iter::repeat_with(|| stream.next::<WatchResponse>().unwrap());
    let responses = responses.take_while(|response| response.watch_id >= 0);
    let mut ids: Vec<_> = responses
        .filter(|response| !response.created)
        .map(|response| response.watch_id)
        .collect();
    ids.sort();
    assert!(
        ids.into_iter().eq(0..WATCHES as i64),
        "each watch gets the change once"
    );

    // The watched key is the last of many, and all watches are idle.
    let keys = (0..2000)
        .map(|number| format!("a/{number}"))
        .chain(["k/b".to_owned()]);
    let pairs = Json::Object(keys.map(|key| (key, json!(""))).collect());
    node.send(&post("/write", pairs.to_string()))
        .expect_status(200);
    stream.send(
        &WatchRequest {
            request: Some(ProgressRequest(Empty {})),
        },
        false,
    );
    let responses = std::iter::repeat_with(|| stream.next::<WatchResponse>().unwrap());
    assert_eq!(
        responses
            .take_while(|response| response.watch_id >= 0)
            .count(),
        WATCHES
    );
}

#[test]
fn an_idle_watch_outlives_the_history_and_a_resumed_one_does_not() {
    let cluster = Cluster::start(1, &SHORT_HISTORY);
    let node = &cluster.nodes[0];
    let start_revision = write(node, "quiet/a", "1");
    let mut idle = watch(node, prefix("quiet"));
    let resume = || {
        let mut stream = watch(
            node,
            WatchCreateRequest {
                start_revision,
                ..prefix("quiet")
            },
        );
        stream.next::<WatchResponse>().unwrap()
    };
    assert_eq!(resume().events.len(), 1);
    node.prune_history(start_revision.unsigned_abs());
    assert!(resume().compact_revision > start_revision);
    let doctor = node.send(&get("/v1/cluster/doctor")).text();
    assert!(
        doctor.contains("short_history")
            && doctor.contains("address:127.0.0.1 writes most (100 %)"),
        "{doctor}"
    );
    let revision = write(node, "quiet/a", "2");
    assert_eq!(
        idle.next::<WatchResponse>()
            .unwrap()
            .header
            .unwrap()
            .revision,
        revision
    );
}

#[test]
fn a_follower_has_a_write_that_it_has_acknowledged_in_watches_and_serializable_reads() {
    let cluster = Cluster::start(3, &SLOW_ELECTIONS);
    let mut client = Client::connect(cluster.nodes[cluster.followers()[0]].port);
    let mut stream = client.start_call("Watch/Watch");
    for round in 0..40 {
        let put = PutRequest {
            key: b"k".into(),
            ..PutRequest::default()
        };
        let written = client.call::<PutResponse>("KV/Put", &put).unwrap().header;
        let seen = if round % 2 == 0 {
            create(&mut stream, prefix("other"));
            stream.next::<WatchResponse>().unwrap().header
        } else {
            let get = RangeRequest {
                key: put.key,
                serializable: true,
                ..RangeRequest::default()
            };
            client
                .call::<RangeResponse>("KV/Range", &get)
                .unwrap()
                .header
        };
        assert_eq!(seen.unwrap().revision, written.unwrap().revision);
    }
}

#[test]
#[ignore = "slow"]
fn a_client_that_pauses_gets_all_events_afterwards() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    // The client reads only while it waits for a response.
    let mut paused = watch(node, prefix("k"));
    (0..300).for_each(|number| _ = write(node, &format!("k/{number}"), vec![1; 1000]));
    let is_open = || node.metric("bitacora_log_tails", "") == 1.0;
    consistently("the stream stays open", Duration::from_secs(15), is_open);
    assert!((0..300).all(|_| paused.next::<WatchResponse>().unwrap().events.len() == 1));
}

#[test]
fn paused_watches_release_their_memory_and_continue_within_their_messages() {
    let cluster = Cluster::start(1, &["--memory-max-bytes", "256MiB"]);
    let node = &cluster.nodes[0];
    let value = |number: usize| vec![u8::try_from(number).unwrap(); 900_000];
    let mut healthy = watch(node, prefix("flag"));
    // A client reads only while it waits for a response.
    let mut paused: Vec<_> = (0..3).map(|_| watch(node, prefix("big"))).collect();
    let first = write(node, "big/0", value(0));
    let behind = WatchCreateRequest {
        start_revision: first,
        fragment: true,
        ..prefix("big")
    };
    paused.extend((0..3).map(|_| watch(node, behind.clone())));
    // More than the window of a client, and than the values that stay in memory.
    for number in 1..12 {
        // A write is refused until memory is released. Its retry must not make a second event.
        let request = put(format!("/v1/kv/big/{number}"), value(number))
            .header("Idempotency-Key", number.to_string());
        eventually("a write", WAIT_TIMEOUT, || {
            (node.send(&request).status == 200).then_some(())
        });
    }

    let is_released = || node.metric("bitacora_admission_memory_bytes", "") < 2e6;
    eventually("the memory is released", WAIT_TIMEOUT, || {
        is_released().then_some(())
    });
    write(node, "flag/a", "1");
    assert_eq!(healthy.next::<WatchResponse>().unwrap().events.len(), 1);
    for stream in &mut paused {
        let mut number = 0;
        while number < 12 {
            for event in stream.next::<WatchResponse>().unwrap().events {
                assert!(event.kv.unwrap().value == value(number), "event {number}");
                number += 1;
            }
        }
    }
}
