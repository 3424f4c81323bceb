//! The streams between nodes.

use bitacora_peer::HttpRequest;
use bitacora_peer::stream::PROPOSE_PATH;
use bitacora_state::command::txn::{Txn, TxnOp};
use bitacora_state::command::{Annotation, Command, Proposal, encode_proposal};
use bitacora_types::Key;

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{Connection, get, post, put};
use crate::support::peer_messages;
use crate::support::peer_stream::PeerStream;
use crate::support::{WAIT_TIMEOUT, eventually};

/// How many messages, or requests to open a stream, have got this status.
fn responses(node: &Node, route: &str, status: u16) -> f64 {
    let labels = format!(r#"route="{route}",code="{status}""#);
    node.metric("bitacora_http_internal_requests_total", &labels)
}

/// The head of a batch of writes, for the member with this raft id in the cluster of `node`.
fn batch_head(node: &Node, raft_id: u64, tenant: &str) -> Vec<u8> {
    let cluster_id = node.heartbeat()["cluster_id"].as_str().unwrap().to_owned();
    let addressee = peer_messages::bytes(1, format!("{cluster_id}/{raft_id}").as_bytes());
    let tenant = peer_messages::bytes(3, tenant.as_bytes());
    let class = peer_messages::bytes(4, b"regular");
    [addressee, tenant, class, peer_messages::number(5, u64::MAX)].concat()
}

/// The body of a batch with one command.
fn batch_body(command: Command) -> Vec<u8> {
    let proposal = Proposal {
        wall_unix_ms: 0,
        origin: "node2".parse().unwrap(),
        principal: None,
        annotation: Annotation::default(),
        command,
    };
    let write = peer_messages::bytes(1, &encode_proposal(&proposal));
    let mut body = Vec::new();
    prost::encode_length_delimiter(write.len(), &mut body).unwrap();
    body.extend(write);
    body
}

#[test]
fn frequent_messages_share_a_stream_and_are_still_counted() {
    const REQUESTS: u32 = 100;
    let cluster = Cluster::start_three();
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    for _ in 0..REQUESTS {
        follower
            .send(&put("/v1/kv/a?acks=all", "1"))
            .expect_status(200);
        follower.send(&get("/v1/kv/a")).expect_status(200);
    }
    for (node, route) in [
        (leader, PROPOSE_PATH),
        (leader, "/read-index"),
        (follower, "/append"),
    ] {
        assert!(responses(node, route, 200) >= REQUESTS.into(), "{route}");
        let opened = responses(node, route, 101);
        assert!((1.0..10.0).contains(&opened), "{route}: {opened}");
    }
}

#[test]
fn a_forwarded_write_that_waits_delays_no_other_and_ends_with_its_client() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    cluster.nodes[followers[1]].pause();
    let leader = &cluster.nodes[leader];
    let follower = &cluster.nodes[followers[0]];
    let wait_for_pending = |count: f64| {
        eventually("the writes in flight", WAIT_TIMEOUT, || {
            let pending = leader.metric("bitacora_proposals_pending", "");
            ((pending - count).abs() < 0.5).then_some(())
        });
    };

    let mut clients: Vec<_> = (0..2)
        .map(|_| Connection::open(follower.port).unwrap())
        .collect();
    for client in &mut clients {
        let waiting = put("/v1/kv/waits?acks=all&timeout=60s", "1");
        client.send(&waiting.encode()).unwrap();
    }
    wait_for_pending(2.0);
    follower.send(&put("/v1/kv/other", "1")).expect_status(200);
    clients.pop();
    wait_for_pending(1.0);
    cluster.nodes[followers[1]].resume();
    clients[0].set_timeout(WAIT_TIMEOUT);
    clients[0].read_response("PUT").unwrap().expect_status(200);
}

#[test]
fn each_forwarded_write_that_waits_is_charged_a_socket_on_both_nodes() {
    const WRITES: u32 = 20;
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    cluster.nodes[followers[1]].pause();
    let leader = &cluster.nodes[leader];
    let follower = &cluster.nodes[followers[0]];

    // No two of these share a stream.
    let waiting = put("/v1/kv/waits?acks=all&timeout=60s", vec![b'v'; 10_000]).encode();
    let mut clients = Vec::new();
    for _ in 0..WRITES {
        let mut client = Connection::open(follower.port).unwrap();
        client.send(&waiting).unwrap();
        clients.push(client);
    }
    // Each write also has a connection that the node has accepted.
    for node in [follower, leader] {
        eventually("the sockets are charged", WAIT_TIMEOUT, || {
            let sockets = node.metric("bitacora_admission_sockets", "");
            (sockets >= f64::from(2 * WRITES)).then_some(())
        });
    }
}

#[test]
fn a_follower_probes_its_leader_on_the_stream_for_writes() {
    let cluster = Cluster::start_three();
    let leader = &cluster.nodes[cluster.leader()];
    eventually("a probe", WAIT_TIMEOUT, || {
        (responses(leader, PROPOSE_PATH, 204) > 0.0).then_some(())
    });
}

#[test]
fn a_request_that_a_proxy_has_stripped_of_its_upgrade_is_refused_with_the_reason() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let stripped = post("/heartbeat", HttpRequest::upgrade("/heartbeat").body);
    let detail = node.send(&stripped).expect_status(400).field("detail");
    assert!(
        detail.as_str().unwrap().starts_with("a stream needs"),
        "{detail}"
    );
    assert!(node.metric("bitacora_peer_messages_refused_total", "") > 0.0);
}

#[test]
fn a_refused_request_leaves_its_stream_usable() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let to_node = batch_head(node, 1, "");

    for route in ["/append", "/heartbeat", "/read-index", PROPOSE_PATH] {
        let mut stream = PeerStream::open(Connection::open(node.port).unwrap(), route);
        for body_bytes in [1 << 40, u64::MAX] {
            stream.begin(&to_node, body_bytes, b"");
            assert_eq!(stream.response().unwrap().code(), "body_too_large");
        }
        for head in [&to_node[..], &[0xff; 9]] {
            let response = stream.call(head, b"no message").unwrap();
            assert_eq!(response.code(), "bad_peer_message", "{route}");
        }
    }

    let mut stream = PeerStream::open(Connection::open(node.port).unwrap(), PROPOSE_PATH);
    let response = stream.call(&batch_head(node, 2, ""), b"");
    let response = response.unwrap();
    assert_eq!(response.code(), "wrong_node");
    assert_eq!(response.outcome(), "not_applied");
}

#[test]
fn the_unfinished_messages_of_a_stream_have_a_limit_in_bytes() {
    let cluster = Cluster::start(1, &[]);
    let connection = Connection::open(cluster.nodes[0].port).unwrap();
    let mut stream = PeerStream::open(connection, "/append");
    stream.begin(b"", 3 << 20, b"");
    stream.begin(b"", 3 << 20, b"");
    assert_eq!(stream.response().unwrap().code(), "not_ready");
}

#[test]
fn the_eviction_of_a_tenant_ends_the_stream_that_holds_its_unread_results() {
    const RESULTS: usize = 20;
    const GETS: usize = 2;
    const VALUE_BYTES: usize = 1_000_000;
    // Requests may hold 47 MB: the results fit, but not beside the bodies of another tenant.
    let cluster = Cluster::start(1, &["--memory-max-bytes", "256MiB"]);
    let node = &cluster.nodes[0];
    let written = node.send(&put("/v1/kv/large", vec![b'v'; VALUE_BYTES]));
    let written_at = written.expect_status(200).field("index").as_u64().unwrap();
    let key = Key::new("large").unwrap();
    let body = batch_body(Command::Txn(Txn {
        then: vec![TxnOp::Get { key }; GETS],
        ..Txn::default()
    }));

    let head = batch_head(node, 1, "token:reader");
    let mut unread = PeerStream::open(Connection::open(node.port).unwrap(), PROPOSE_PATH);
    for index in (written_at + 1..).take(RESULTS) {
        unread.begin(&head, body.len() as u64, &body);
        eventually("the transaction is done", WAIT_TIMEOUT, || {
            let is_applied = node.heartbeat()["applied_index"].as_u64() >= Some(index);
            (is_applied && node.metric("bitacora_proposals_pending", "") < 0.5).then_some(())
        });
    }

    let head = batch_head(node, 1, "token:writer");
    let mut other = PeerStream::open(Connection::open(node.port).unwrap(), PROPOSE_PATH);
    for _ in 0..5 {
        other.begin(&head, VALUE_BYTES as u64, b"");
    }
    eventually("the reader is evicted", WAIT_TIMEOUT, || {
        (node.metric("bitacora_admission_shed_total", "token:reader") > 0.0).then_some(())
    });
    let received_bytes = unread.read_until_closed();
    assert!(
        received_bytes < RESULTS * GETS * VALUE_BYTES,
        "all results have stayed in memory"
    );
}

#[test]
fn a_message_of_an_older_release_is_refused_with_the_reason() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let message = [&b"BPM\x03"[..], &[0; 100_000]].concat();
    let refused = node.send(&post("/append", message)).expect_status(400);
    assert!(refused.text().contains("the same release"), "{refused}");
    eventually("it is logged", WAIT_TIMEOUT, || {
        node.log_text().contains("release_mismatch").then_some(())
    });
}
