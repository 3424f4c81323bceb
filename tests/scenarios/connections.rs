//! Tests slow, idle and numerous clients, and in-flight requests during shutdown.

use std::time::{Duration, Instant};

use bitacora_checker::Outcome;
use bitacora_os::process::raise_open_files_limit;

use crate::support;
use support::cluster::Cluster;
use support::http::{Connection, JsonStream, get, post, put};
use support::load::WriteLoad;
use support::process::Signal;
use support::{WAIT_TIMEOUT, assert_when_timed, consistently, eventually};

/// Far longer than any election timeout.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

#[test]
fn a_client_that_sends_headers_slowly_is_disconnected() {
    let cluster = Cluster::start(1, &["--header-timeout", "400ms"]);
    let node = &cluster.nodes[0];
    for partial_head in [
        "",
        "GET /heart",
        "GET /heartbeat HTTP/1.1\r\nHost: x\r\nX-Slow: ",
    ] {
        let mut slow = Connection::open(node.port).unwrap();
        let opened = Instant::now();
        slow.send(partial_head.as_bytes()).unwrap();
        assert!(
            slow.is_closed_within(WAIT_TIMEOUT),
            "{partial_head:?} was never cut off"
        );
        let after = opened.elapsed();
        assert!(
            after >= Duration::from_millis(300),
            "{partial_head:?} was cut off after {after:?}"
        );
        assert_when_timed!(
            after < Duration::from_secs(5),
            "{partial_head:?} was cut off after {after:?}"
        );
    }
    // The whole head has one deadline. A byte now and then does not extend it.
    let mut drip = Connection::open(node.port).unwrap();
    let opened = Instant::now();
    eventually("the slow client is disconnected", WAIT_TIMEOUT, || {
        drip.send(b"G").is_err().then_some(())
    });
    assert_when_timed!(opened.elapsed() < Duration::from_secs(5));
    node.send(&get("/heartbeat")).expect_status(200);
}

#[test]
fn an_active_keep_alive_connection_outlives_the_header_timeout() {
    let cluster = Cluster::start(1, &["--header-timeout", "1500ms"]);
    let node = &cluster.nodes[0];
    let mut kept = Connection::open(node.port).unwrap();
    // The connection is used for three times the timeout. Each request comes well within the
    // timeout after the previous one.
    consistently(
        "the connection is kept",
        Duration::from_millis(4500),
        || kept.exchange(&get("/livez")).unwrap().status == 200,
    );
}

#[test]
fn a_slow_body_gets_408_and_writes_nothing() {
    let cluster = Cluster::start_three();
    for node in &cluster.nodes {
        let mut slow = Connection::open(node.port).unwrap();
        let head =
            "PUT /v1/kv/slow?timeout=300ms HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nsl";
        let sent = Instant::now();
        slow.send(head.as_bytes()).unwrap();
        slow.set_timeout(WAIT_TIMEOUT);
        let response = slow.read_response("PUT").unwrap().expect_status(408);
        let elapsed = sent.elapsed();
        assert!(elapsed >= Duration::from_millis(250), "{elapsed:?}");
        assert_when_timed!(elapsed < Duration::from_secs(5), "{elapsed:?}");
        assert_eq!(
            (response.code(), response.outcome()),
            ("body_timeout".into(), "not_applied".into())
        );
        node.send(&get("/v1/kv/slow")).expect_status(404);
    }
}

#[test]
fn a_truncated_body_writes_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let open = || node.metric("bitacora_http_connections", "");
    // The request for the metrics uses one connection itself.
    let before = eventually("no other client is left", WAIT_TIMEOUT, || {
        let open = open();
        (open <= 1.0).then_some(open)
    });
    for (key, body) in [
        ("length", "Content-Length: 10\r\n\r\nhello"),
        (
            "chunked",
            "Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
        ),
    ] {
        let target = format!("/v1/kv/{key}");
        let mut client = Connection::open(node.port).unwrap();
        let request = format!("PUT {target} HTTP/1.1\r\nHost: x\r\n{body}");
        client.send(request.as_bytes()).unwrap();
        eventually("the node has the connection", WAIT_TIMEOUT, || {
            (open() > before).then_some(())
        });
        drop(client);
        eventually("the node is done with it", WAIT_TIMEOUT, || {
            (open() <= before).then_some(())
        });
        node.send(&get(target)).expect_status(404);
    }
}

#[test]
#[ignore = "slow"]
fn two_thousand_idle_connections_block_neither_clients_nor_peers() {
    const IDLE: usize = 2000;
    let files = raise_open_files_limit();
    assert!(
        files > IDLE as u64 + 200,
        "this test needs more open files than {files}"
    );
    let cluster = Cluster::start_with_sockets(3, 1025);
    let leader = cluster.leader();
    let term = cluster.nodes[leader].heartbeat()["term"].clone();
    for attacked in [leader, cluster.followers()[0]] {
        let node = &cluster.nodes[attacked];
        let mut idle = Vec::new();
        for number in 0..IDLE {
            let connection = Connection::open(node.port);
            idle.push(connection.unwrap_or_else(|error| panic!("connection {number}: {error}")));
        }
        let open = || node.metric("bitacora_http_connections", "");
        eventually("the node is at its limit", WAIT_TIMEOUT, || {
            (open() >= 1000.0).then_some(())
        });
        assert!(open() <= 1025.0, "{} connections are open", open());
        // The node serves new clients, and writes reach the followers.
        consistently("clients are served", OBSERVATION_PERIOD, || {
            node.send(&put("/v1/kv/crowd", "here")).status == 200
        });
        node.send(&put("/v1/kv/crowd?acks=all", "everywhere"))
            .expect_status(200);
        // The node has closed the connections that were idle longest.
        assert!(
            idle[0].is_closed_within(WAIT_TIMEOUT),
            "the first connection is still open"
        );
        assert!(!idle[IDLE - 1].is_closed_within(Duration::from_millis(50)));
    }
    for node in &cluster.nodes {
        let beat = node.heartbeat();
        assert_eq!(beat["term"], term, "there was an election");
    }
}

/// Opens a connection on which the node waits for a body of one byte. `None` if the node refuses
/// the request.
fn open_busy_connection(port: u16) -> Option<Connection> {
    let head = "PUT /v1/kv/k?timeout=1m HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\
                Expect: 100-continue\r\n\r\n";
    let mut connection = Connection::open(port).unwrap();
    connection.send(head.as_bytes()).unwrap();
    (connection.read_head().unwrap().status == 100).then_some(connection)
}

#[test]
fn at_the_connection_limit_clients_get_503_and_peers_still_connect() {
    // An eighth is reserved. That must be enough for all connections that the other nodes may open.
    const MAX: usize = 66;
    let cluster = Cluster::start_with_sockets(3, MAX);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let node = &cluster.nodes[leader];
    let mut busy = Vec::new();
    // A connection that another node has opened at its start may still free a socket.
    let (mut early, refused) = eventually("the leader is at its limit", WAIT_TIMEOUT, || {
        // One at a time: two requests that compete for the last socket may both be refused.
        busy.extend((0..MAX).map_while(|_| open_busy_connection(node.port)));
        let early = Connection::open(node.port).unwrap();
        let response = node.send(&put("/v1/kv/k", "v"));
        (response.status != 200).then_some((early, response))
    });
    let refused = refused.expect_status(503);
    // The leader has accepted one more connection, and has kept `early` open.
    early.send(&get("/livez").encode()).unwrap();
    assert_eq!(early.read_head().unwrap().status, 200);
    assert!(busy.len() >= MAX / 2, "{} were enough", busy.len());
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("overloaded".into(), "not_applied".into())
    );
    assert_eq!(refused.header("connection"), Some("close"), "{refused}");
    // A delete may release a lock. It is the first request that the follower forwards.
    let release = support::http::delete("/v1/kv/k?acks=all");
    cluster.nodes[follower].send(&release).expect_status(200);
}

#[test]
fn a_request_that_calls_all_members_is_charged_for_those_connections() {
    const MAX: usize = 66;
    // Their own connections fit, but not with two more for each.
    const CLIENTS: usize = 30;
    let request = get("/v1/cluster/doctor");
    let mut cluster = Cluster::start_with_sockets(3, MAX);
    let port = cluster.nodes[cluster.leader()].port;
    // The requests wait for this node.
    let follower = cluster.followers()[1];
    cluster.nodes[follower].pause();

    let clients = [(); CLIENTS].map(|()| Connection::open(port).unwrap());
    let sent = clients.map(|mut client| client.send(&request.encode()).map(|()| client));
    // To make room, the node may close a connection whose request it has not read yet.
    let responses = sent
        .into_iter()
        .filter_map(|client| client.ok()?.read_response("GET").ok());
    let (served, refused): (Vec<_>, Vec<_>) =
        responses.partition(|response| response.status == 200);
    assert!((1..CLIENTS).contains(&served.len()), "{}", served.len());
    for response in refused {
        assert_eq!(response.expect_status(503).code(), "overloaded");
    }
}

#[test]
fn idle_connections_to_other_nodes_leave_enough_files_for_clients() {
    // A limit of 1024 files.
    const MAX: usize = 640;
    raise_open_files_limit();
    let mut cluster = Cluster::start_with_sockets(7, MAX);
    let leader = cluster.leader();
    let followers = cluster.followers();
    let port = cluster.nodes[leader].port;

    // While the followers do not respond, each request needs its own connections to them.
    for follower in &followers {
        cluster.nodes[*follower].pause();
    }
    let connect = |count| (0..count).map(|_| Connection::open(port).unwrap());
    let mut clients: Vec<_> = connect(70).collect();
    for client in &mut clients {
        client.send(&get("/v1/cluster/doctor").encode()).unwrap();
    }
    cluster.nodes[leader].send(&get("/livez"));
    for follower in &followers {
        cluster.nodes[*follower].resume();
    }
    for client in &mut clients {
        client.read_response("GET").unwrap();
    }

    let _crowd: Vec<_> = connect(MAX).collect();
    let node = &cluster.nodes[leader];
    node.send(&put("/v1/kv/k?timeout=30s", "v"))
        .expect_status(200);
    let log = node.log_text();
    assert!(!log.contains("Too many open files"), "{log}");
}

#[test]
fn a_new_client_evicts_an_idle_one_even_while_a_reserved_permit_is_in_use() {
    const MAX: usize = 24;
    let cluster = Cluster::start_with_sockets(1, MAX);
    let node = &cluster.nodes[0];
    // An eighth of the sockets is reserved.
    let mut clients = [(); MAX - MAX / 8].map(|()| open_busy_connection(node.port).unwrap());
    let mut monitor = Connection::open(node.port).unwrap();
    assert_eq!(monitor.exchange(&get("/livez")).unwrap().status, 200);
    for client in &mut clients {
        client.send(b"v").unwrap();
        assert_eq!(client.read_head().unwrap().status, 200);
    }
    node.send(&get("/v1/kv/k")).expect_status(200);
}

#[test]
#[ignore = "slow"]
fn stalled_log_readers_and_watchers_do_not_block_other_clients() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.leader()];
    let streams = ["/v1/log?follow=true&from=0", "/v1/watch?from=0"];
    let mut stalled = streams.map(|target| {
        let mut stalled = Connection::open(node.port).unwrap();
        stalled.send(&get(target).encode()).unwrap();
        stalled.set_timeout(10 * WAIT_TIMEOUT);
        assert_eq!(stalled.read_head().unwrap().status, 200);
        (stalled, 0)
    });
    let read = |(stalled, bytes): &mut (Connection, usize)| {
        *bytes += stalled
            .read_chunk()
            .unwrap()
            .expect("the stream continues")
            .len();
        *bytes
    };
    // The node closes the connection of a client that reads nothing for 10 s.
    let mut read_at = Instant::now();
    let mut stay_connected = || {
        if read_at.elapsed() > Duration::from_secs(2) {
            for one in &mut stalled {
                read(one);
            }
            read_at = Instant::now();
        }
    };
    let mut reading = JsonStream::follow_log(node.port, 0, false).unwrap();
    // Far more data than the buffers of a connection hold.
    let value = vec![b'v'; 400 << 10];
    for number in 0..40 {
        let target = format!("/v1/kv/large/{}", number % 4);
        let receipt = node.send(&put(target, value.clone())).expect_status(200);
        let last = receipt.field("index").as_u64().unwrap();
        eventually(
            "the other reader sees the write",
            WAIT_TIMEOUT,
            || match reading.next(WAIT_TIMEOUT).unwrap() {
                support::http::StreamItem::Entry(entry) => (entry["index"] == last).then_some(()),
                support::http::StreamItem::End => panic!("the log ended"),
            },
        );
        stay_connected();
    }
    node.send(&get("/v1/kv/large/0")).expect_status(200);
    // The stalled clients have missed nothing, and continue where they stopped.
    for one in &mut stalled {
        while read(one) < 40 * value.len() {}
    }
}

#[test]
#[ignore = "slow"]
fn graceful_shutdown_drains_in_flight_requests_and_exits_in_time() {
    let mut cluster = Cluster::start_three();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    // On a busy machine, a write may need more than the usual 2 s.
    let load = WriteLoad::with_timeout("10s", "drain", &ports, 16);
    for round in 0..3 {
        load.wait_for_all_nodes();
        let leader = cluster.leader();
        let term = load.newest_term();
        let newest = cluster.nodes[leader].heartbeat()["commit_index"]
            .as_u64()
            .unwrap();
        let tail = JsonStream::follow_log(cluster.nodes[leader].port, newest, false).unwrap();
        let node = &mut cluster.nodes[leader];
        let signalled = Instant::now();
        node.process.as_mut().unwrap().signal(Signal::TERM);
        let code = node.wait_for_exit(WAIT_TIMEOUT);
        let elapsed = signalled.elapsed();
        assert_eq!(code, 0, "round {round}: {}", node.log_text());
        assert!(
            elapsed < Duration::from_secs(10),
            "round {round}: shutdown took {elapsed:?}"
        );
        let log = node.log_text();
        assert!(
            log.contains("\"event\":\"leadership_transfer\"") && !log.contains("transfer_failed")
        );
        let next = eventually("another node accepts writes", WAIT_TIMEOUT, || {
            load.first_ack_after_term(term)
        });
        println!(
            "SIGTERM: exited after {elapsed:.2?}, the next write was acknowledged {:.0?} after it",
            next.saturating_duration_since(signalled)
        );
        drop(tail);
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    let reason = load.unknown_reasons();
    let refused = load.refusal_reasons();
    assert!(!refused.contains_key("no_leader"), "{refused:?}");
    // `finish` checks every response: a refused client was told that its write was not applied.
    let writes = load.finish();
    let lost = writes
        .iter()
        .filter(|write| write.outcome == Outcome::Unknown)
        .count();
    let hung: Vec<_> = reason
        .keys()
        .filter(|reason| reason.contains("in time"))
        .collect();
    assert!(hung.is_empty(), "writes hung until their timeout: {hung:?}");
    println!("{lost} of {} got no response: {reason:#?}", writes.len());
    assert!(
        lost <= 3 * 16,
        "{lost} of {} got no response: {reason:#?}",
        writes.len()
    );
}

#[test]
fn a_request_that_is_pending_at_shutdown_gets_a_response() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    for follower in cluster.followers() {
        cluster.nodes[follower].pause();
    }
    let mut waiting = Connection::open(cluster.nodes[leader].port).unwrap();
    let request = post("/write?timeout=3s", "{\"a\":\"1\"}");
    waiting.send(&request.encode()).unwrap();
    eventually("the write is in flight", WAIT_TIMEOUT, || {
        let node = &cluster.nodes[leader];
        (node.metric("bitacora_http_requests_in_flight", "") >= 2.0).then_some(())
    });
    let node = &mut cluster.nodes[leader];
    let signalled = Instant::now();
    node.process.as_mut().unwrap().signal(Signal::TERM);
    waiting.set_timeout(WAIT_TIMEOUT);
    let response = waiting.read_response("POST").unwrap();
    assert!(matches!(response.status, 503 | 504), "{response}");
    assert!(
        matches!(response.outcome().as_str(), "unknown" | "not_applied"),
        "{response}"
    );
    assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), 0);
    assert_when_timed!(
        signalled.elapsed() < Duration::from_secs(10),
        "{:?}",
        signalled.elapsed()
    );
    for node in &mut cluster.nodes {
        if node.process.is_some() {
            node.resume();
        }
    }
}
