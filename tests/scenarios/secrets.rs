//! Rotating, adding and removing the cluster secret while a client writes.

use crate::support;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, SLOW_ELECTIONS};
use support::http::{self, TransportError, get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

/// The number of writes after each step.
const WRITES_PER_STEP: u64 = 20;
/// Pause before a write is sent to the next node.
const PAUSE: Duration = Duration::from_millis(10);

/// A client that writes all the time. A write that gets no response, or a 503, goes to the next
/// node with the same id.
struct Writer {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    sends_token: Arc<AtomicBool>,
    thread: Option<JoinHandle<WriteErrors>>,
}

/// The errors that a client saw.
#[derive(Debug, Default, PartialEq, Eq)]
struct WriteErrors {
    /// Number of retries, by reason.
    retries: BTreeMap<String, u64>,
    /// The writes that have failed.
    failed: Vec<String>,
}

impl Writer {
    fn start(cluster: &Cluster, token: &str, sends_token: bool) -> Self {
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        let stop = Arc::<AtomicBool>::default();
        let done = Arc::<AtomicU64>::default();
        let stopped = stop.clone();
        let counted = done.clone();
        let token = token.to_owned();
        let sends_token = Arc::new(AtomicBool::new(sends_token));
        let has_token = sends_token.clone();
        let run = move || {
            let mut errors = WriteErrors::default();
            while !stopped.load(Ordering::Relaxed) {
                let token = has_token.load(Ordering::Relaxed).then_some(token.as_str());
                write(&ports, token, counted.load(Ordering::Relaxed), &mut errors);
                counted.fetch_add(1, Ordering::Relaxed);
            }
            errors
        };
        let thread = std::thread::Builder::new()
            .name("writer".to_owned())
            .spawn(run)
            .unwrap();
        Self {
            stop,
            done,
            sends_token,
            thread: Some(thread),
        }
    }

    /// Waits until more writes are done.
    fn wait_for_writes(&self) {
        let done = || self.done.load(Ordering::Relaxed);
        let goal = done() + WRITES_PER_STEP;
        eventually("writes continue", WAIT_TIMEOUT, || {
            (done() >= goal).then_some(())
        });
    }

    fn finish(mut self) -> WriteErrors {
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
fn write(ports: &[u16], token: Option<&str>, number: u64, errors: &mut WriteErrors) {
    let write = put(
        format!("/v1/kv/load-{}?timeout=10s", number % 100),
        number.to_string(),
    );
    let write = write.header("Idempotency-Key", format!("load-{number}"));
    let mut write = write.timeout(WAIT_TIMEOUT);
    if let Some(token) = token {
        write = write.token(token);
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let first = usize::try_from(number).unwrap() % ports.len();
    for port in ports.iter().cycle().skip(first) {
        let reason = match http::send_request(*port, &write) {
            Ok(response) if response.status == 200 => return,
            Ok(response) if response.status == 503 => response.code(),
            Ok(response) => return errors.failed.push(response.to_string()),
            Err(TransportError::NotSent(_)) => "no connection".to_owned(),
            Err(TransportError::Lost(_)) => "no response".to_owned(),
        };
        *errors.retries.entry(reason).or_default() += 1;
        if Instant::now() > deadline {
            return errors.failed.push(format!(
                "write {number} was not done within {WAIT_TIMEOUT:?}"
            ));
        }
        std::thread::sleep(PAUSE);
    }
}

#[test]
#[ignore = "slow"]
fn a_secret_is_rotated_in_three_passes_and_no_request_fails() {
    let old = secret::new();
    let new = secret::new();
    let mut cluster = Cluster::start_secured(3, &SLOW_ELECTIONS, &old);
    // The admin token changes with the secret, so this client has a token of its own.
    let token = cluster.nodes[0].send(&post("/v1/tokens", r#"{"name":"load","write":["load"]}"#));
    let token = token
        .expect_status(200)
        .field("token")
        .as_str()
        .unwrap()
        .to_owned();
    let writer = Writer::start(&cluster, &token, true);
    let passes = [format!("{old}{new}"), format!("{new}{old}"), new.clone()];
    for (pass, text) in passes.iter().enumerate() {
        for node in &cluster.nodes {
            node.write_secret(text);
            writer.wait_for_writes();
        }
        for node in &cluster.nodes {
            eventually("the node has read its file", WAIT_TIMEOUT, || {
                let times = node.log_text().matches(r#""event":"new_keys""#).count();
                (times > pass).then_some(())
            });
        }
        writer.wait_for_writes();
    }
    assert_eq!(writer.finish(), WriteErrors::default());

    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.token = Some(secret::admin_token(&new)));
    let leader = cluster.leader();
    let out = cluster.followers()[0];
    let wait_for = |what: &str, status: u16| {
        let ready = || http::send_request(cluster.nodes[out].port, &get("/readyz")).unwrap();
        eventually(what, WAIT_TIMEOUT, || {
            (ready().status == status).then_some(())
        });
    };
    cluster.nodes[out].write_secret(&old);
    wait_for("a node with only the old secret is shut out", 503);
    cluster.nodes[leader]
        .send(&put("/v1/kv/a?timeout=20s", "1").timeout(WAIT_TIMEOUT))
        .expect_status(200);
    cluster.nodes[out].write_secret(&new);
    wait_for("it is back", 200);
}

#[test]
#[ignore = "slow"]
fn a_secret_is_added_and_removed_by_rolling_restarts_and_no_request_fails() {
    let mut cluster = Cluster::start_three();
    let secret = secret::new();
    let writer = Writer::start(&cluster, &secret::admin_token(&secret), false);
    // A node without the secret refuses a write with its token.
    for (has_secret, insecure, sends_token) in [
        (true, "all", false),
        (true, "", true),
        (true, "all", true),
        (false, "all", false),
    ] {
        writer.sends_token.store(sends_token, Ordering::Relaxed);
        writer.wait_for_writes();
        for at in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[at];
            assert_eq!(node.stop(), 0);
            if has_secret {
                node.enable_security(&secret);
            } else {
                node.set_flag("--cluster-secret-file", "");
            }
            node.set_flag("--insecure", insecure);
            node.start();
            cluster.wait_until_ready();
            writer.wait_for_writes();
        }
        let requires_token = has_secret && insecure.is_empty();
        for node in &cluster.nodes {
            let anonymous = http::send_request(node.port, &get("/v1/kv/a")).unwrap();
            assert_eq!(
                anonymous.status,
                if requires_token { 401 } else { 404 },
                "{anonymous}"
            );
        }
    }
    let errors = writer.finish();
    eprintln!("retries: {:?}", errors.retries);
    assert!(errors.failed.is_empty(), "{errors:?}");
}
