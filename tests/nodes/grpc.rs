//! etcd's API over gRPC.

use bitacora_etcd_api::proto::event::EventType;
use bitacora_etcd_api::proto::watch_request::Request::{CancelRequest, ProgressRequest};
use bitacora_etcd_api::proto::{
    DeleteRangeRequest, DeleteRangeResponse, Empty, MemberListResponse, PutRequest, PutResponse,
    RangeResponse, WatchCancelRequest, WatchRequest, WatchResponse,
};

use crate::fixtures::grpc::{put, range, set, watch};
use crate::support;
use support::cluster::Cluster;
use support::grpc::Client;
use support::http::get;

#[test]
fn a_call_over_grpc_does_the_same_as_in_json_on_every_node() {
    let cluster = Cluster::start_three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let [mut at_leader, mut at_follower] =
        [leader, follower].map(|node| Client::connect(node.port));
    let first = set(&mut at_follower, "a", "1");
    assert_eq!(leader.send(&get("/v1/kv/a")).expect_status(200).text(), "1");
    for client in [&mut at_leader, &mut at_follower] {
        let found: RangeResponse = client.call("KV/Range", &range("a")).unwrap();
        assert_eq!((found.kvs[0].create_revision, found.count), (first, 1));
        let refused = client
            .call::<RangeResponse>("KV/Range", &range(""))
            .unwrap_err();
        assert_eq!(refused, (3, "etcdserver: key is not provided".to_owned()));
        let unknown = client
            .call::<RangeResponse>("Auth/UserAdd", &range(""))
            .unwrap_err();
        assert!(
            unknown.0 == 12 && unknown.1.contains("bitacora token"),
            "{unknown:?}"
        );
        // An update keeps the fields that the client omits.
        let update = PutRequest {
            ignore_value: true,
            prev_kv: true,
            ..put("a", "")
        };
        let updated: PutResponse = client.call("KV/Put", &update).unwrap();
        assert_eq!(updated.prev_kv.unwrap().value, b"1");
        let missing = PutRequest {
            ignore_lease: true,
            ..put("b", "1")
        };
        let missing = client.call::<PutResponse>("KV/Put", &missing).unwrap_err();
        assert_eq!(missing, (3, "etcdserver: key not found".to_owned()));
    }
    let members: MemberListResponse = at_follower.call("Cluster/MemberList", &Empty {}).unwrap();
    let is_leader = |url: &String| url.ends_with(&format!(":{}", leader.port));
    assert_eq!(
        members
            .members
            .iter()
            .filter(|one| one.client_ur_ls.iter().any(is_leader))
            .count(),
        1
    );
}

#[test]
fn a_stream_multiplexes_watches_and_reports_progress() {
    let cluster = Cluster::start(1, &[]);
    let mut client = Client::connect(cluster.nodes[0].port);
    let old = set(&mut client, "a", "1");
    set(&mut client, "a", "2");
    let mut stream = client.start_call("Watch/Watch");
    // Only the second watch begins in the past.
    let created = [watch(&mut stream, "b", 0), watch(&mut stream, "a", old)];
    assert!(created.iter().all(|one| one.created) && [0, 1] == created.map(|one| one.watch_id));
    let past: WatchResponse = stream.next().unwrap();
    let values: Vec<_> = past
        .events
        .iter()
        .map(|event| event.kv.clone().unwrap().value)
        .collect();
    assert_eq!(
        (past.watch_id, values),
        (1, vec![b"1".to_vec(), b"2".to_vec()])
    );

    let newest = set(&mut client, "b", "1");
    let now: WatchResponse = stream.next().unwrap();
    assert_eq!(
        (now.watch_id, now.header.unwrap().revision, now.events.len()),
        (0, newest, 1)
    );
    let progress = WatchRequest {
        request: Some(ProgressRequest(Empty {})),
    };
    stream.send(&progress, false);
    let notification: WatchResponse = stream.next().unwrap();
    assert_eq!(
        (notification.watch_id, notification.header.unwrap().revision),
        (-1, newest)
    );

    let cancel = WatchRequest {
        request: Some(CancelRequest(WatchCancelRequest { watch_id: 0 })),
    };
    stream.send(&cancel, true);
    let canceled: WatchResponse = stream.next().unwrap();
    assert!(canceled.canceled && canceled.watch_id == 0);
    // A client that has sent its last message still listens.
    set(&mut client, "b", "2");
    let delete = DeleteRangeRequest {
        key: b"a".to_vec(),
        ..DeleteRangeRequest::default()
    };
    client
        .call::<DeleteRangeResponse>("KV/DeleteRange", &delete)
        .unwrap();
    let deleted: WatchResponse = stream.next().unwrap();
    let event = &deleted.events[0];
    assert_eq!(
        (event.r#type(), &*event.prev_kv.as_ref().unwrap().value),
        (EventType::Delete, &b"2"[..])
    );
}
