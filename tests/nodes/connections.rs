//! Tests slow, idle and numerous clients, and in-flight requests during shutdown.

use std::time::{Duration, Instant};

use bitacora_os::process::raise_open_files;
use bitacora_verify::Outcome;

use crate::support;
use support::cluster::Cluster;
use support::http::{Connection, Tail, get, post, put};
use support::load::Load;
use support::process::Signal;
use support::{SOON, eventually, throughout};

/// Far longer than any election timeout.
const A_WHILE: Duration = Duration::from_secs(2);

#[test]
fn a_client_that_sends_its_head_slowly_is_cut_off() {
    let cluster = Cluster::start(1, &["--header-timeout-ms", "400"]);
    let node = &cluster.nodes[0];
    for begun in ["", "GET /heart", "GET /heartbeat HTTP/1.1\r\nHost: x\r\nX-Slow: "] {
        let mut slow = Connection::open(node.port).unwrap();
        let opened = Instant::now();
        slow.send(begun.as_bytes()).unwrap();
        assert!(slow.is_closed_within(SOON), "{begun:?} was never cut off");
        let after = opened.elapsed();
        assert!(after >= Duration::from_millis(300), "{begun:?} was cut off after {after:?}");
        assert!(after < Duration::from_secs(5), "{begun:?} was cut off after {after:?}");
    }
    // The whole head has one deadline. A byte now and then does not extend it.
    let mut drip = Connection::open(node.port).unwrap();
    let opened = Instant::now();
    eventually("the slow client is disconnected", SOON, || drip.send(b"G").is_err().then_some(()));
    assert!(opened.elapsed() < Duration::from_secs(5));
    node.ask(&get("/heartbeat")).expect(200);
}

#[test]
fn a_connection_that_is_used_now_and_then_outlives_the_header_timeout() {
    let cluster = Cluster::start(1, &["--header-timeout-ms", "1500"]);
    let node = &cluster.nodes[0];
    let mut kept = Connection::open(node.port).unwrap();
    // The connection is used for three times the timeout. Each request comes well within the
    // timeout after the previous one.
    throughout("the connection is kept", Duration::from_millis(4500), || {
        kept.exchange(&get("/livez")).unwrap().status == 200
    });
}

#[test]
fn a_body_that_comes_slowly_gets_408_and_writes_nothing() {
    let cluster = Cluster::three();
    for node in &cluster.nodes {
        let mut slow = Connection::open(node.port).unwrap();
        let head =
            "PUT /v1/kv/slow?timeout=300ms HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nsl";
        let sent = Instant::now();
        slow.send(head.as_bytes()).unwrap();
        slow.patience(SOON);
        let answer = slow.read_response("PUT").unwrap().expect(408);
        let took = sent.elapsed();
        assert!((Duration::from_millis(250)..Duration::from_secs(5)).contains(&took), "{took:?}");
        assert_eq!(
            (answer.code(), answer.outcome()),
            ("body_timeout".into(), "not_applied".into())
        );
        node.ask(&get("/v1/kv/slow")).expect(404);
    }
}

#[test]
fn a_body_that_breaks_off_writes_nothing() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let open = || node.metric("bitacora_http_connections", "");
    // The request for the metrics uses one connection itself.
    let before = eventually("no other client is left", SOON, || {
        let open = open();
        (open <= 1.0).then_some(open)
    });
    for (key, body) in [
        ("length", "Content-Length: 10\r\n\r\nhello"),
        ("chunked", "Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"),
    ] {
        let target = format!("/v1/kv/{key}");
        let mut client = Connection::open(node.port).unwrap();
        let request = format!("PUT {target} HTTP/1.1\r\nHost: x\r\n{body}");
        client.send(request.as_bytes()).unwrap();
        eventually("the node has the connection", SOON, || (open() > before).then_some(()));
        drop(client);
        eventually("the node is done with it", SOON, || (open() <= before).then_some(()));
        node.ask(&get(target)).expect(404);
    }
}

#[test]
fn two_thousand_idle_connections_keep_neither_clients_nor_peers_out() {
    const IDLE: usize = 2000;
    let files = raise_open_files();
    assert!(files > IDLE as u64 + 200, "this test needs more open files than {files}");
    let cluster = Cluster::start(3, &["--connections-max", "1024"]);
    let leader = cluster.leader();
    let term = cluster.nodes[leader].beat()["term"].clone();
    for attacked in [leader, cluster.followers()[0]] {
        let node = &cluster.nodes[attacked];
        let mut idle = Vec::new();
        for number in 0..IDLE {
            let connection = Connection::open(node.port);
            idle.push(connection.unwrap_or_else(|error| panic!("connection {number}: {error}")));
        }
        let open = || node.metric("bitacora_http_connections", "");
        eventually("the node is at its limit", SOON, || (open() >= 1000.0).then_some(()));
        assert!(open() <= 1024.0, "{} connections are open", open());
        // The node serves new clients, and writes reach the followers.
        throughout("clients are served", A_WHILE, || {
            node.ask(&put("/v1/kv/crowd", "here")).status == 200
        });
        node.ask(&put("/v1/kv/crowd?acks=all", "everywhere")).expect(200);
        // The node has closed the connections that were idle longest.
        assert!(idle[0].is_closed_within(SOON), "the first connection is still open");
        assert!(!idle[IDLE - 1].is_closed_within(Duration::from_millis(50)));
    }
    for node in &cluster.nodes {
        let beat = node.beat();
        assert_eq!(beat["term"], term, "there was an election");
    }
}

#[test]
fn busy_clients_keep_other_nodes_not_out_and_are_told_when_there_is_no_place() {
    const MAX: usize = 24;
    let cluster = Cluster::start(3, &["--connections-max", &MAX.to_string()]);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let node = &cluster.nodes[leader];
    // Each client waits a minute for an entry that does not come. Until the node has read the head
    // of the request, the node may still close the connection.
    let waits = get("/v1/kv/k?consistency=stale&min_index=1000000&timeout=1m").bytes();
    let mut busy = Vec::new();
    eventually("the connection limit is reached", SOON, || {
        let mut connection = Connection::open(node.port).unwrap();
        connection.send(&waits).unwrap();
        busy.push(connection);
        let answer = node.try_ask(&get("/v1/kv/k?consistency=stale")).ok()?;
        (answer.status == 503).then_some(())
    });
    let mut early = Connection::open(node.port).unwrap();
    let refused = node.ask(&put("/v1/kv/k", "v")).expect(503);
    // The leader has accepted one more connection, and has kept `early` open.
    early.send(&get("/livez").bytes()).unwrap();
    assert_eq!(early.read_head().unwrap().status, 200);
    assert!(busy.len() >= MAX / 2, "{} were enough", busy.len());
    assert_eq!((refused.code(), refused.outcome()), ("overloaded".into(), "not_applied".into()));
    assert_eq!(refused.header("connection"), Some("close"), "{refused}");
    // This is the first request that the follower forwards to the leader.
    cluster.nodes[follower].ask(&put("/v1/kv/k", "through another node")).expect(200);
}

#[test]
fn a_new_client_replaces_an_idle_one_also_while_a_place_for_other_nodes_is_used() {
    const MAX: usize = 24;
    let cluster = Cluster::start(1, &["--connections-max", &MAX.to_string()]);
    let node = &cluster.nodes[0];
    let head = "PUT /v1/kv/k?timeout=1m HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\
                Expect: 100-continue\r\n\r\n";
    let mut clients = [(); MAX].map(|()| {
        let mut busy = Connection::open(node.port).unwrap();
        busy.send(head.as_bytes()).unwrap();
        assert_eq!(busy.read_head().unwrap().status, 100);
        busy
    });
    let mut monitor = Connection::open(node.port).unwrap();
    assert_eq!(monitor.exchange(&get("/livez")).unwrap().status, 200);
    for client in &mut clients {
        client.send(b"v").unwrap();
        assert_eq!(client.read_head().unwrap().status, 200);
    }
    node.ask(&get("/v1/kv/k")).expect(200);
}

#[test]
fn a_reader_of_the_log_and_a_watcher_that_have_stalled_hold_up_nobody() {
    let cluster = Cluster::three();
    let node = &cluster.nodes[cluster.leader()];
    let streams = ["/v1/log?follow=true&from=0", "/v1/watch?from=0"];
    let mut stalled = streams.map(|target| {
        let mut stalled = Connection::open(node.port).unwrap();
        stalled.send(&get(target).bytes()).unwrap();
        stalled.patience(10 * SOON);
        assert_eq!(stalled.read_head().unwrap().status, 200);
        (stalled, 0)
    });
    let read = |(stalled, bytes): &mut (Connection, usize)| {
        *bytes += stalled.chunk().unwrap().expect("the stream continues").len();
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
    let mut reading = Tail::open(node.port, 0, false).unwrap();
    // Far more data than the buffers of a connection hold.
    let value = vec![b'v'; 400 << 10];
    for number in 0..40 {
        let target = format!("/v1/kv/large/{}", number % 4);
        let receipt = node.ask(&put(target, value.clone())).expect(200);
        let last = receipt.member("index").as_u64().unwrap();
        eventually("the other reader sees the write", SOON, || match reading.next(SOON).unwrap() {
            support::http::Next::Entry(entry) => (entry["index"] == last).then_some(()),
            support::http::Next::End => panic!("the log ended"),
        });
        stay_connected();
    }
    node.ask(&get("/v1/kv/large/0")).expect(200);
    // The stalled clients have missed nothing, and continue where they stopped.
    for one in &mut stalled {
        while read(one) < 40 * value.len() {}
    }
}

#[test]
fn a_node_that_is_asked_to_stop_answers_what_is_under_way_and_ends_in_time() {
    let mut cluster = Cluster::three();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    // On a busy machine, a write may need more than the usual 2 s.
    let load = Load::with_timeout("10s", "drain", &ports, 16);
    for round in 0..3 {
        load.wait_for_all_nodes();
        let leader = cluster.leader();
        let term = load.newest_term();
        let newest = cluster.nodes[leader].beat()["commit_index"].as_u64().unwrap();
        let tail = Tail::open(cluster.nodes[leader].port, newest, false).unwrap();
        let node = &mut cluster.nodes[leader];
        let asked = Instant::now();
        node.process.as_mut().unwrap().signal(Signal::TERM);
        let code = node.wait_for_end(SOON);
        let took = asked.elapsed();
        assert_eq!(code, 0, "round {round}: {}", node.log_text());
        assert!(took < Duration::from_secs(10), "round {round}: shutdown took {took:?}");
        let said = node.log_text();
        assert!(said.contains("\"event\":\"hand_over\"") && !said.contains("hand_over_failed"));
        let next =
            eventually("another node accepts writes", SOON, || load.first_ack_after_term(term));
        println!(
            "SIGTERM: exited after {took:.2?}, the next write was acknowledged {:.0?} after it",
            next.saturating_duration_since(asked)
        );
        drop(tail);
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
    }
    let (why, refused) = (load.why_unknown(), load.why_refused());
    assert!(!refused.contains_key("no_leader"), "{refused:?}");
    // `finish` checks every response: a refused client was told that its write was not applied.
    let writes = load.finish();
    let lost = writes.iter().filter(|write| write.outcome == Outcome::Unknown).count();
    let hung: Vec<_> = why.keys().filter(|why| why.contains("in time")).collect();
    assert!(hung.is_empty(), "writes hung until their timeout: {hung:?}");
    println!("{lost} of {} got no response: {why:#?}", writes.len());
    assert!(lost <= 3 * 16, "{lost} of {} got no response: {why:#?}", writes.len());
}

#[test]
fn a_request_that_waits_when_the_node_is_asked_to_stop_gets_an_answer() {
    let mut cluster = Cluster::brisk();
    let leader = cluster.leader();
    for follower in cluster.followers() {
        cluster.nodes[follower].pause();
    }
    let mut waiting = Connection::open(cluster.nodes[leader].port).unwrap();
    let request = post("/write?timeout=3s", "{\"a\":\"1\"}");
    waiting.send(&request.bytes()).unwrap();
    eventually("the write is in flight", SOON, || {
        let node = &cluster.nodes[leader];
        (node.metric("bitacora_http_requests_in_flight", "") >= 2.0).then_some(())
    });
    let node = &mut cluster.nodes[leader];
    let asked = Instant::now();
    node.process.as_mut().unwrap().signal(Signal::TERM);
    waiting.patience(SOON);
    let answer = waiting.read_response("POST").unwrap();
    assert!(matches!(answer.status, 503 | 504), "{answer}");
    assert!(matches!(answer.outcome().as_str(), "unknown" | "not_applied"), "{answer}");
    assert_eq!(node.wait_for_end(SOON), 0);
    assert!(asked.elapsed() < Duration::from_secs(10), "{:?}", asked.elapsed());
    for node in &mut cluster.nodes {
        if node.process.is_some() {
            node.resume();
        }
    }
}
