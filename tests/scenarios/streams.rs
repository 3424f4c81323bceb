//! The streams between nodes.

use bitacora_peer::HttpRequest;
use bitacora_peer::stream::PROPOSE_PATH;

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
    let cluster_id = node.heartbeat()["cluster_id"].as_str().unwrap().to_owned();
    let batch_head = |addressee: &str| {
        let addressee = peer_messages::bytes(1, addressee.as_bytes());
        let class = peer_messages::bytes(4, b"regular");
        [addressee, class, peer_messages::number(5, u64::MAX)].concat()
    };
    let to_node = batch_head(&format!("{cluster_id}/1"));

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
    let response = stream.call(&batch_head(&format!("{cluster_id}/2")), b"");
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
