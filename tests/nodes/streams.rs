//! Tests many writes at once: `POST /v1/batch` applies all or none, `POST /v1/stream` responds line
//! by line.

use crate::support;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value as Json, json};
use support::cluster::{BRISK, Cluster, Node};
use support::http::{Connection, get, post, put};
use support::{SOON, eventually, throughout};

/// An open stream: the client sends lines and reads responses.
struct Stream {
    connection: Connection,
    unread: Vec<u8>,
    /// The response ended normally.
    is_over: bool,
}

impl Stream {
    fn open(node: &Node, query: &str) -> Self {
        let mut connection = Connection::open(node.port).unwrap();
        let head = format!(
            "POST /v1/stream{query} HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n"
        );
        connection.send(head.as_bytes()).unwrap();
        let head = connection.read_head().unwrap().expect(200);
        assert_eq!(head.header("content-type"), Some("application/x-ndjson"), "{head}");
        Self { connection, unread: Vec::new(), is_over: false }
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
    fn answer(&mut self) -> Option<Json> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let rest = self.unread.split_off(end + 1);
                let line = std::mem::replace(&mut self.unread, rest);
                return Some(serde_json::from_slice(&line).unwrap());
            }
            self.connection.patience(SOON);
            match self.connection.chunk() {
                Ok(Some(chunk)) => self.unread.extend(chunk),
                Ok(None) => {
                    self.is_over = true;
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
fn a_batch_does_all_or_nothing_whichever_node_is_asked() {
    let cluster = Cluster::three();
    let leader = cluster.leader();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let (a, b, c) = (format!("a{number}"), format!("b{number}"), format!("c{number}"));
        node.ask(&put(format!("/v1/kv/{b}"), "old")).expect(200);
        let batch = json!([
            {"key": a, "value": "1", "if_none_match": "*"},
            {"op": "delete", "key": b, "if_match": "*"},
            {"key": c, "value_base64": "/w=="},
        ]);
        let done = node.ask(&post("/v1/batch", batch.to_string())).expect(200);
        assert_eq!(done.member("acks").as_array().map(Vec::len), Some(3), "{done}");
        let index = done.member("index").as_u64();
        assert_eq!(done.number("bitacora-index"), index);

        // The second time, the condition of the first operation fails. The last operation is not
        // applied either.
        let again = batch.to_string().replace("/w==", "AAAA");
        let refused = node.ask(&post("/v1/batch", again)).expect(412);
        assert_eq!((refused.code(), refused.outcome()), pair("precondition_failed", "not_applied"));
        assert_eq!(
            (refused.member("operation"), refused.member("actual")),
            (json!(1), json!(index))
        );
        assert_eq!(node.ask(&get(format!("/v1/kv/{a}"))).expect(200).text(), "1");
        node.ask(&get(format!("/v1/kv/{b}"))).expect(404);
        let last = node.ask(&get(format!("/v1/kv/{c}"))).expect(200);
        assert_eq!(
            (last.body.as_slice(), last.number("bitacora-index") > index),
            (&b"\xff"[..], true)
        );

        let log = cluster.nodes[leader].whole_log(index.unwrap());
        assert_eq!(
            (&log[0]["kind"], &log[0]["operations"]),
            (&json!("batch"), &spelled_out(&batch))
        );
    }
}

fn pair(code: &str, outcome: &str) -> (String, String) {
    (code.to_owned(), outcome.to_owned())
}

/// Adds `"op":"put"` where the client omitted it, as the log does.
fn spelled_out(batch: &Json) -> Json {
    let mut batch = batch.clone();
    for operation in batch.as_array_mut().unwrap() {
        operation.as_object_mut().unwrap().entry("op").or_insert(json!("put"));
    }
    batch
}

#[test]
fn a_stream_answers_each_line_while_the_next_ones_are_not_written_yet() {
    let cluster = Cluster::three();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let mut stream = Stream::open(node, "?first_line=10");
        let key = format!("k{number}");
        let mut last = 0;
        for round in 10..14 {
            stream.send(&line(&key, &round.to_string())).unwrap();
            let answer = stream.answer().unwrap();
            assert_eq!(answer["line"], round, "{answer}");
            assert!(answer["index"].as_u64() > Some(last) && answer["term"].is_u64(), "{answer}");
            last = answer["index"].as_u64().unwrap();
        }
        // An invalid line affects no other line. The last line needs no line end.
        let absent = json!({"key": key, "value": "no", "if_none_match": "*"});
        stream.send(&format!("{absent}\n\n{{\"key\"\n")).unwrap();
        stream
            .send(&format!("{{\"op\":\"delete\",\"key\":\"{key}\",\"if_match\":{last}}}"))
            .unwrap();
        stream.finish();
        let answers: Vec<Json> = std::iter::from_fn(|| stream.answer()).collect();
        let said = |answer: &Json| (answer["line"].clone(), answer["error"].clone());
        let expected = [
            (json!(14), json!("precondition_failed")),
            (json!(16), json!("bad_json")),
            (json!(17), Json::Null),
        ];
        assert_eq!(answers.iter().map(said).collect::<Vec<_>>(), expected);
        assert_eq!(answers[0]["actual"], last);
        assert!(answers[..2].iter().all(|answer| answer["outcome"] == "not_applied"));
        assert!(stream.is_over, "the stream ends cleanly");
        node.ask(&get(format!("/v1/kv/{key}"))).expect(404);
    }
}

#[test]
fn many_lines_are_done_in_their_order_each_as_an_entry_of_its_own() {
    let cluster = Cluster::three();
    let node = &cluster.nodes[cluster.followers()[0]];
    let lines: String = (0..20_000)
        .map(|number| line(&format!("k{}", number % 100), &number.to_string()))
        .collect();
    let body = post("/v1/stream", lines).within(SOON);
    let answers = node.ask(&body).expect(200).text();
    let answers: Vec<Json> =
        answers.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(answers.len(), 20_000);
    let indexes: Vec<u64> =
        answers.iter().map(|answer| answer["index"].as_u64().unwrap()).collect();
    assert!(indexes.is_sorted_by(|one, next| one < next));
    assert!(answers.iter().zip(1_u64..).all(|(answer, number)| answer["line"] == number));
    let log = node.whole_log(indexes[0]);
    let at: BTreeMap<u64, &Json> =
        log.iter().map(|entry| (entry["index"].as_u64().unwrap(), entry)).collect();
    for (number, index) in indexes.iter().enumerate() {
        assert_eq!(at[index]["value"], number.to_string(), "{}", at[index]);
    }
}

#[test]
fn a_stream_that_sends_all_it_can_keeps_no_other_write_out_and_is_not_kept_out_by_them() {
    const LINES: usize = 40_000;
    let cluster = Cluster::three();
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
                        connection.exchange(&write).unwrap().expect(200);
                        written += 1;
                    }
                    written
                })
            })
            .collect();
        // Short lines: as many as may be in flight arrive at once.
        let lines = "{\"key\":\"k\",\"value\":\"\"}\n".repeat(LINES);
        let answers = node.try_ask(&post("/v1/stream", lines).within(SOON * 4));
        // Also if that has failed: the writers would never end.
        done.store(true, Ordering::Relaxed);
        let answers = answers.unwrap().expect(200).text();
        assert_eq!(answers.lines().filter(|answer| answer.contains("\"index\"")).count(), LINES);
        for writer in writers {
            assert!(writer.join().unwrap() > 0);
        }
    });
}

#[test]
fn a_leader_that_hangs_takes_the_lines_of_a_few_streams_with_it_and_the_others_go_on() {
    const STREAMS: usize = 16;
    const AT_THE_LEADER: usize = 4;
    let mut cluster = Cluster::start(3, &[&["--connections-max", "64"], &BRISK[..]].concat());
    let leader = cluster.leader();
    // One follower becomes the leader, the other forwards to it.
    let followers = cluster.followers();
    let mut streams: Vec<Vec<Stream>> = followers
        .iter()
        .map(|node| {
            let open = |_| Stream::open(&cluster.nodes[*node], "?timeout=10s");
            (0..STREAMS).map(open).collect()
        })
        .collect();
    for stream in streams.iter_mut().flatten() {
        stream.send(&line("before", "x")).unwrap();
        assert!(stream.answer().unwrap()["index"].is_u64());
    }
    cluster.nodes[leader].pause();
    for stream in streams.iter_mut().flatten() {
        stream.send(&line("after", "x")).unwrap();
    }
    for of_node in &mut streams {
        let answers: Vec<Json> = of_node.iter_mut().map(|it| it.answer().unwrap()).collect();
        let unknown = answers.iter().filter(|answer| answer["outcome"] == "unknown").count();
        let done = answers.iter().filter(|answer| answer["index"].is_u64()).count();
        assert!(unknown <= AT_THE_LEADER, "{answers:?}");
        assert_eq!(done + unknown, STREAMS, "{answers:?}");
    }
    cluster.nodes[leader].resume();
}

#[test]
fn a_leader_that_dies_leaves_no_doubt_which_lines_of_a_stream_are_done() {
    let mut cluster = Cluster::three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    // The leader's own connection breaks. A follower ends its response normally.
    for asked in [follower, leader] {
        let mut stream = Stream::open(&cluster.nodes[asked], "?timeout=20s");
        let name = |number: u64| format!("{asked}-{number}");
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
            let answers: Vec<Json> = std::iter::from_fn(|| stream.answer()).take(50).collect();
            let is_end = answers.len() < 50;
            for answer in answers {
                let number = answer["line"].as_u64().unwrap() - 1;
                assert_eq!(number, (done.len() + unknown.len()) as u64, "{answer}");
                match answer["outcome"].as_str() {
                    None => done.push((number, answer["index"].as_u64().unwrap())),
                    Some("unknown") => unknown.push(number),
                    Some(_) => panic!("a new leader was there in time: {answer}"),
                }
            }
            if is_end || sent >= 1_000 {
                break;
            }
        }
        assert!(done.len() >= 400, "{} of {sent}", done.len());
        let survivor = &cluster.nodes[follower];
        let find = |number| survivor.ask(&get(format!("/v1/kv/{}?timeout=20s", name(number))));
        for (number, index) in &done {
            let read = find(*number).expect(200);
            assert_eq!(read.header("etag"), Some(&*format!("\"{index}\"")), "{read}");
        }
        if stream.is_over {
            for number in (done.len() + unknown.len()) as u64..sent {
                find(number).expect(404);
            }
        }
        assert!(
            asked == leader || stream.is_over || sent >= 1_000,
            "a follower ends the stream cleanly"
        );
        cluster.nodes[leader].start();
        cluster.wait_until_ready();
        if cluster.leader() != leader {
            let to = json!({"to": cluster.nodes[leader].name}).to_string();
            eventually("the first leader leads again", SOON, || {
                let asked = cluster.nodes[follower].ask(&post("/v1/cluster/transfer", to.clone()));
                (asked.status == 200 && cluster.find_leader() == Some(leader)).then_some(())
            });
        }
    }
}

#[test]
fn a_node_that_is_asked_to_stop_says_which_lines_it_takes_no_more() {
    let mut cluster = Cluster::three();
    let leader = cluster.leader();
    let mut stream = Stream::open(&cluster.nodes[leader], "");
    let (tell, told) = std::sync::mpsc::channel();
    let client = std::thread::spawn(move || {
        let mut answers = Vec::new();
        while !stream.is_over {
            // An error means that the node has closed the connection. Its responses can still be
            // read.
            let _ = stream.send(&line("busy", "x").repeat(50));
            let some = std::iter::from_fn(|| stream.answer()).take(50);
            answers.extend(some);
            let _ = tell.send(());
        }
        answers
    });
    (0..20).for_each(|_| told.recv().unwrap());
    assert_eq!(cluster.nodes[leader].stop(), 0);
    let answers = client.join().unwrap();
    let (last, done) = answers.split_last().unwrap();
    assert_eq!(
        (&last["error"], &last["outcome"]),
        (&json!("shutting_down"), &json!("not_applied"))
    );
    assert_eq!(last["line"], done.len() + 1);
    assert!(done.len() >= 1000 && done.iter().all(|answer| answer["index"].is_u64()));
}

#[test]
fn numbers_of_lines_have_an_end_and_nodes_survive_it() {
    let cluster = Cluster::three();
    for node in &cluster.nodes {
        let path = format!("/v1/stream?first_line={}", u64::MAX);
        let answers = node.ask(&post(path, line("a", "1") + &line("b", "2"))).expect(200).text();
        assert_eq!(
            answers.matches(&format!("{{\"line\":{},\"index\":", u64::MAX)).count(),
            2,
            "{answers}"
        );
    }
}

#[test]
fn half_a_line_is_no_line() {
    let cluster = Cluster::three();
    let node = &cluster.nodes[cluster.leader()];
    let mut stream = Stream::open(node, "");
    stream.send(&line("whole", "1")).unwrap();
    stream.send(r#"{"key":"half","value":"1"}"#).unwrap();
    assert_eq!(stream.answer().unwrap()["line"], 1);
    drop(stream);
    throughout("half a line does nothing", Duration::from_millis(300), || {
        node.ask(&get("/v1/kv/whole")).status == 200 && node.ask(&get("/v1/kv/half")).status == 404
    });
}
