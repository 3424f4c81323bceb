//! Rotating, adding and removing the cluster secret while a client writes.

use crate::support;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use support::cluster::{CALM, Cluster};
use support::http::{self, NoAnswer, get, post, put};
use support::{SOON, eventually, secret};

/// The number of writes after each step.
const TRAFFIC: u64 = 20;
/// Pause before a write is sent to the next node.
const PAUSE: Duration = Duration::from_millis(10);

/// A client that writes all the time. A write that gets no response, or a 503, goes to the next node
/// with the same id.
struct Writer {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    thread: Option<JoinHandle<Trouble>>,
}

/// The errors that a client saw.
#[derive(Debug, Default, PartialEq, Eq)]
struct Trouble {
    /// Number of retries, by reason.
    again: BTreeMap<String, u64>,
    /// The writes that have failed.
    failed: Vec<String>,
}

impl Writer {
    fn start(cluster: &Cluster, token: &str) -> Self {
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (stopped, counted, token) = (stop.clone(), done.clone(), token.to_owned());
        let run = move || {
            let mut trouble = Trouble::default();
            while !stopped.load(Ordering::Relaxed) {
                write(&ports, &token, counted.load(Ordering::Relaxed), &mut trouble);
                counted.fetch_add(1, Ordering::Relaxed);
            }
            trouble
        };
        let thread = std::thread::Builder::new().name("writer".to_owned()).spawn(run).unwrap();
        Self { stop, done, thread: Some(thread) }
    }

    /// Waits until more writes are done.
    fn goes_on(&self) {
        let done = || self.done.load(Ordering::Relaxed);
        let goal = done() + TRAFFIC;
        eventually("writes continue", SOON, || (done() >= goal).then_some(()));
    }

    fn finish(mut self) -> Trouble {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

/// Stops the client also when a test fails.
impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Sends a write until it is done.
fn write(ports: &[u16], token: &str, number: u64, trouble: &mut Trouble) {
    let write = put(format!("/v1/kv/load-{}?timeout=10s", number % 100), number.to_string());
    let write = write.header("Idempotency-Key", format!("load-{number}"));
    let (write, deadline) = (write.token(token).within(SOON), Instant::now() + SOON);
    let first = usize::try_from(number).unwrap() % ports.len();
    for port in ports.iter().cycle().skip(first) {
        let why = match http::ask(*port, &write) {
            Ok(answer) if answer.status == 200 => return,
            Ok(answer) if answer.status == 503 => answer.code(),
            Ok(answer) => return trouble.failed.push(answer.to_string()),
            Err(NoAnswer::NotSent(_)) => "no connection".to_owned(),
            Err(NoAnswer::Lost(_)) => "no response".to_owned(),
        };
        *trouble.again.entry(why).or_default() += 1;
        if Instant::now() > deadline {
            return trouble.failed.push(format!("write {number} was not done within {SOON:?}"));
        }
        std::thread::sleep(PAUSE);
    }
}

#[test]
fn a_secret_is_replaced_in_three_passes_and_no_request_fails() {
    let (old, new) = (secret::new(), secret::new());
    let mut cluster = Cluster::secured(3, &CALM, &old);
    // The admin token changes with the secret, so this client has a token of its own.
    let token = cluster.nodes[0].ask(&post("/v1/tokens", r#"{"name":"load","write":["load"]}"#));
    let token = token.expect(200).member("token").as_str().unwrap().to_owned();
    let writer = Writer::start(&cluster, &token);
    let passes = [format!("{old}{new}"), format!("{new}{old}"), new.clone()];
    for (pass, text) in passes.iter().enumerate() {
        for node in &cluster.nodes {
            node.write_secret(text);
            writer.goes_on();
        }
        for node in &cluster.nodes {
            eventually("the node has read its file", SOON, || {
                let times = node.log_text().matches(r#""event":"new_keys""#).count();
                (times > pass).then_some(())
            });
        }
        writer.goes_on();
    }
    assert_eq!(writer.finish(), Trouble::default());

    cluster.nodes.iter_mut().for_each(|node| node.token = Some(secret::admin_token(&new)));
    let (leader, out) = (cluster.leader(), cluster.followers()[0]);
    let wait_for = |what: &str, status: u16| {
        let ready = || http::ask(cluster.nodes[out].port, &get("/readyz")).unwrap();
        eventually(what, SOON, || (ready().status == status).then_some(()));
    };
    cluster.nodes[out].write_secret(&old);
    wait_for("a node with only the old secret is shut out", 503);
    cluster.nodes[leader].ask(&put("/v1/kv/a?timeout=20s", "1").within(SOON)).expect(200);
    cluster.nodes[out].write_secret(&new);
    wait_for("it is back", 200);
}

#[test]
fn a_running_cluster_gets_a_secret_and_gives_it_up_and_no_request_fails() {
    let mut cluster = Cluster::three();
    let secret = secret::new();
    let writer = Writer::start(&cluster, &secret::admin_token(&secret));
    for (has_secret, insecure) in [(true, "all"), (true, ""), (true, "all"), (false, "")] {
        for at in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[at];
            assert_eq!(node.stop(), 0);
            if has_secret {
                node.protect(&secret);
            } else {
                node.set("--cluster-secret-file", "");
            }
            node.set("--insecure", insecure);
            node.start();
            cluster.wait_until_ready();
            writer.goes_on();
        }
        let is_closed = has_secret && insecure.is_empty();
        for node in &cluster.nodes {
            let stranger = http::ask(node.port, &get("/v1/kv/a")).unwrap();
            assert_eq!(stranger.status, if is_closed { 401 } else { 404 }, "{stranger}");
        }
    }
    let trouble = writer.finish();
    eprintln!("retries: {:?}", trouble.again);
    assert!(trouble.failed.is_empty(), "{trouble:?}");
}
