//! Tests many writes at once: `POST /v1/batch` applies all or none, `POST /v1/stream` responds line
//! by line.

use crate::support;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value as Json, json};
use support::cluster::{Cluster, FAST_ELECTIONS, Node};
use support::http::{Connection, get, post, put};
use support::{WAIT_TIMEOUT, consistently, eventually};

/// An open stream: the client sends lines and reads responses.
struct WriteStream {
    connection: Connection,
    unread: Vec<u8>,
    /// The response ended normally.
    is_finished: bool,
}

impl WriteStream {
    fn open(node: &Node, query: &str) -> Self {
        let mut connection = Connection::open(node.port).unwrap();
        let head = format!(
            "POST /v1/stream{query} HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n"
        );
        connection.send(head.as_bytes()).unwrap();
        let head = connection.read_head().unwrap().expect_status(200);
        assert_eq!(head.header("content-type"), Some("application/x-ndjson"), "{head}");
        Self { connection, unread: Vec::new(), is_finished: false }
    }

    /// Returns an error if the node has closed the connection.
    fn send(&mut self, text: &str) -> std::io::Result<()> {
        let chunk = format!("{:x}\r\n{text}\r\n", text.len());
        self.connection.send(chunk.as_bytes())
    }

    fn finish(&mut self) {
        self.connection.send(b"0\r\n\r\n").unwrap();
    }

    /// Returns the next response, or `None` at the end, normal or not.
    fn next_response(&mut self) -> Option<Json> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let rest = self.unread.split_off(end + 1);
                let line = std::mem::replace(&mut self.unread, rest);
                return Some(serde_json::from_slice(&line).unwrap());
            }
            self.connection.set_timeout(WAIT_TIMEOUT);
            match self.connection.read_chunk() {
                Ok(Some(chunk)) => self.unread.extend(chunk),
                Ok(None) => {
                    self.is_finished = true;
                    return None;
                }
                Err(error) if error.kind() == std::io::ErrorKind::TimedOut => panic!("no response"),
                Err(_) => return None,
            }
        }
    }
}

fn line(key: &str, value: &str) -> String {
    format!("{}\n", json!({"key": key, "value": value}))
}

#[test]
fn a_batch_is_atomic_on_every_node() {
    let cluster = Cluster::start_three();
    let leader = cluster.leader();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let (a, b, c) = (format!("a{number}"), format!("b{number}"), format!("c{number}"));
        node.send(&put(format!("/v1/kv/{b}"), "old")).expect_status(200);
        let batch = json!([
            {"key": a, "value": "1", "if_none_match": "*"},
            {"op": "delete", "key": b, "if_match": "*"},
            {"key": c, "value_base64": "/w=="},
        ]);
        let done = node.send(&post("/v1/batch", batch.to_string())).expect_status(200);
        assert_eq!(done.field("acks").as_array().map(Vec::len), Some(3), "{done}");
        let index = done.field("index").as_u64();
        assert_eq!(done.header_u64("bitacora-index"), index);

        // The second time, the condition of the first operation fails. The last operation is not
        // applied either.
        let again = batch.to_string().replace("/w==", "AAAA");
        let refused = node.send(&post("/v1/batch", again)).expect_status(412);
        assert_eq!((refused.code(), refused.outcome()), pair("precondition_failed", "not_applied"));
        assert_eq!((refused.field("operation"), refused.field("actual")), (json!(1), json!(index)));
        assert_eq!(node.send(&get(format!("/v1/kv/{a}"))).expect_status(200).text(), "1");
        node.send(&get(format!("/v1/kv/{b}"))).expect_status(404);
        let last = node.send(&get(format!("/v1/kv/{c}"))).expect_status(200);
        assert_eq!(
            (last.body.as_slice(), last.header_u64("bitacora-index") > index),
            (&b"\xff"[..], true)
        );

        let log = cluster.nodes[leader].read_log(index.unwrap());
        assert_eq!(
            (&log[0]["kind"], &log[0]["operations"]),
            (&json!("batch"), &with_explicit_ops(&batch))
        );
    }
}

fn pair(code: &str, outcome: &str) -> (String, String) {
    (code.to_owned(), outcome.to_owned())
}

/// Adds `"op":"put"` where the client omitted it, as the log does.
fn with_explicit_ops(batch: &Json) -> Json {
    let mut batch = batch.clone();
    for operation in batch.as_array_mut().unwrap() {
        operation.as_object_mut().unwrap().entry("op").or_insert(json!("put"));
    }
    batch
}

#[test]
fn a_stream_responds_to_each_line_before_the_next_is_sent() {
    let cluster = Cluster::start_three();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let mut stream = WriteStream::open(node, "?first_line=10");
        let key = format!("k{number}");
        let mut last = 0;
        for round in 10..14 {
            stream.send(&line(&key, &round.to_string())).unwrap();
            let response = stream.next_response().unwrap();
            assert_eq!(response["line"], round, "{response}");
            assert!(
                response["index"].as_u64() > Some(last) && response["term"].is_u64(),
                "{response}"
            );
            last = response["index"].as_u64().unwrap();
        }
        // An invalid line affects no other line. The last line needs no line end.
        let absent = json!({"key": key, "value": "no", "if_none_match": "*"});
        stream.send(&format!("{absent}\n\n{{\"key\"\n")).unwrap();
        stream
            .send(&format!("{{\"op\":\"delete\",\"key\":\"{key}\",\"if_match\":{last}}}"))
            .unwrap();
        stream.finish();
        let responses: Vec<Json> = std::iter::from_fn(|| stream.next_response()).collect();
        let summary = |response: &Json| (response["line"].clone(), response["error"].clone());
        let expected = [
            (json!(14), json!("precondition_failed")),
            (json!(16), json!("bad_json")),
            (json!(17), Json::Null),
        ];
        assert_eq!(responses.iter().map(summary).collect::<Vec<_>>(), expected);
        assert_eq!(responses[0]["actual"], last);
        assert!(responses[..2].iter().all(|response| response["outcome"] == "not_applied"));
        assert!(stream.is_finished, "the stream ends cleanly");
        node.send(&get(format!("/v1/kv/{key}"))).expect_status(404);
    }
}

#[test]
#[ignore = "slow: run .ci/night slow"]
fn lines_are_applied_in_order_as_separate_entries() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let lines: String = (0..20_000)
        .map(|number| line(&format!("k{}", number % 100), &number.to_string()))
        .collect();
    let body = post("/v1/stream", lines).timeout(WAIT_TIMEOUT);
    let responses = node.send(&body).expect_status(200).text();
    let responses: Vec<Json> =
        responses.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(responses.len(), 20_000);
    let indexes: Vec<u64> =
        responses.iter().map(|response| response["index"].as_u64().unwrap()).collect();
    assert!(indexes.is_sorted_by(|one, next| one < next));
    assert!(responses.iter().zip(1_u64..).all(|(response, number)| response["line"] == number));
    let log = node.read_log(indexes[0]);
    let at: BTreeMap<u64, &Json> =
        log.iter().map(|entry| (entry["index"].as_u64().unwrap(), entry)).collect();
    for (number, index) in indexes.iter().enumerate() {
        assert_eq!(at[index]["value"], number.to_string(), "{}", at[index]);
    }
}

#[test]
#[ignore = "slow: run .ci/night slow"]
fn a_saturating_stream_and_other_writes_do_not_starve_each_other() {
    const LINES: usize = 40_000;
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.leader()];
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..8)
            .map(|writer| {
                let done = &done;
                scope.spawn(move || {
                    let mut connection = Connection::open(node.port).unwrap();
                    let mut written = 0;
                    while !done.load(Ordering::Relaxed) {
                        let write = put(format!("/v1/kv/w{writer}"), "x");
                        connection.exchange(&write).unwrap().expect_status(200);
                        written += 1;
                    }
                    written
                })
            })
            .collect();
        // Short lines: as many as may be in flight arrive at once.
        let lines = "{\"key\":\"k\",\"value\":\"\"}\n".repeat(LINES);
        let responses = node.try_send(&post("/v1/stream", lines).timeout(WAIT_TIMEOUT * 4));
        // Also if that has failed: the writers would never end.
        done.store(true, Ordering::Relaxed);
        let responses = responses.unwrap().expect_status(200).text();
        assert_eq!(
            responses.lines().filter(|response| response.contains("\"index\"")).count(),
            LINES
        );
        for writer in writers {
            assert!(writer.join().unwrap() > 0);
        }
    });
}

#[test]
fn a_hung_leader_leaves_only_a_few_streams_with_unknown_outcomes() {
    const STREAMS: usize = 16;
    // A client has 16 MiB of requests in flight.
    const AT_THE_LEADER: usize = 11;
    let mut cluster = Cluster::start(3, &FAST_ELECTIONS);
    let leader = cluster.leader();
    // One follower becomes the leader, the other forwards to it.
    let followers = cluster.followers();
    let mut streams: Vec<Vec<WriteStream>> = followers
        .iter()
        .map(|node| {
            let open = |_| WriteStream::open(&cluster.nodes[*node], "?timeout=20s");
            (0..STREAMS).map(open).collect()
        })
        .collect();
    for stream in streams.iter_mut().flatten() {
        stream.send(&line("before", "x")).unwrap();
        assert!(stream.next_response().unwrap()["index"].is_u64());
    }
    cluster.nodes[leader].pause();
    for stream in streams.iter_mut().flatten() {
        stream.send(&line("after", &"x".repeat(1_500_000))).unwrap();
    }
    for node_streams in &mut streams {
        let responses: Vec<Json> =
            node_streams.iter_mut().map(|it| it.next_response().unwrap()).collect();
        let unknown = responses.iter().filter(|response| response["outcome"] == "unknown").count();
        let done = responses.iter().filter(|response| response["index"].is_u64()).count();
        assert!(unknown <= AT_THE_LEADER, "{responses:?}");
        assert_eq!(done + unknown, STREAMS, "{responses:?}");
    }
    cluster.nodes[leader].resume();
}

#[test]
#[ignore = "slow: run .ci/night slow"]
fn stream_responses_are_accurate_across_a_leader_crash() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    // The leader's own connection breaks. A follower ends its response normally.
    for target in [follower, leader] {
        let mut stream = WriteStream::open(&cluster.nodes[target], "?timeout=20s");
        let name = |number: u64| format!("{target}-{number}");
        let mut sent = 0_u64;
        let mut done = Vec::new();
        let mut unknown = Vec::new();
        loop {
            let some: String = (sent..sent + 50).map(|number| line(&name(number), "x")).collect();
            // The stream may have ended already. Its last responses can still be read.
            if stream.send(&some).is_ok() {
                sent += 50;
            }
            if sent == 500 {
                cluster.nodes[leader].kill();
            }
            let responses: Vec<Json> =
                std::iter::from_fn(|| stream.next_response()).take(50).collect();
            let is_end = responses.len() < 50;
            for response in responses {
                let number = response["line"].as_u64().unwrap() - 1;
                assert_eq!(number, (done.len() + unknown.len()) as u64, "{response}");
                match response["outcome"].as_str() {
                    None => done.push((number, response["index"].as_u64().unwrap())),
                    Some("unknown") => unknown.push(number),
                    Some(_) => panic!("a new leader was there in time: {response}"),
                }
            }
            if is_end || sent >= 1_000 {
                break;
            }
        }
        assert!(done.len() >= 400, "{} of {sent}", done.len());
        let survivor = &cluster.nodes[follower];
        let find = |number| survivor.send(&get(format!("/v1/kv/{}?timeout=20s", name(number))));
        for (number, index) in &done {
            let read = find(*number).expect_status(200);
            assert_eq!(read.header("etag"), Some(&*format!("\"{index}\"")), "{read}");
        }
        if stream.is_finished {
            for number in (done.len() + unknown.len()) as u64..sent {
                find(number).expect_status(404);
            }
        }
        assert!(
            target == leader || stream.is_finished || sent >= 1_000,
            "a follower ends the stream cleanly"
        );
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
        if cluster.leader() != leader {
            let to = json!({"to": cluster.nodes[leader].name}).to_string();
            eventually("the first leader leads again", WAIT_TIMEOUT, || {
                let target =
                    cluster.nodes[follower].send(&post("/v1/cluster/transfer", to.clone()));
                (target.status == 200 && cluster.find_leader() == Some(leader)).then_some(())
            });
        }
    }
}

#[test]
fn shutdown_reports_the_first_line_that_was_not_applied() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let mut stream = WriteStream::open(&cluster.nodes[leader], "");
    let (progress_tx, progress_rx) = std::sync::mpsc::channel();
    let client = std::thread::spawn(move || {
        let mut responses = Vec::new();
        while !stream.is_finished {
            // An error means that the node has closed the connection. Its responses can still be
            // read.
            let _ = stream.send(&line("busy", "x").repeat(50));
            let some = std::iter::from_fn(|| stream.next_response()).take(50);
            responses.extend(some);
            let _ = progress_tx.send(());
        }
        responses
    });
    (0..20).for_each(|_| progress_rx.recv().unwrap());
    assert_eq!(cluster.nodes[leader].stop(), 0);
    let responses = client.join().unwrap();
    let (last, done) = responses.split_last().unwrap();
    assert_eq!(
        (&last["error"], &last["outcome"]),
        (&json!("shutting_down"), &json!("not_applied"))
    );
    assert_eq!(last["line"], done.len() + 1);
    assert!(done.len() >= 1000 && done.iter().all(|response| response["index"].is_u64()));
}

#[test]
fn line_numbers_saturate_instead_of_overflowing() {
    let cluster = Cluster::start_three();
    for node in &cluster.nodes {
        let path = format!("/v1/stream?first_line={}", u64::MAX);
        let responses =
            node.send(&post(path, line("a", "1") + &line("b", "2"))).expect_status(200).text();
        assert_eq!(
            responses.matches(&format!("{{\"line\":{},\"index\":", u64::MAX)).count(),
            2,
            "{responses}"
        );
    }
}

#[test]
fn a_truncated_line_is_not_applied() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[cluster.leader()];
    let mut stream = WriteStream::open(node, "");
    stream.send(&line("whole", "1")).unwrap();
    stream.send(r#"{"key":"half","value":"1"}"#).unwrap();
    assert_eq!(stream.next_response().unwrap()["line"], 1);
    drop(stream);
    consistently("half a line does nothing", Duration::from_millis(300), || {
        node.send(&get("/v1/kv/whole")).status == 200
            && node.send(&get("/v1/kv/half")).status == 404
    });
}
