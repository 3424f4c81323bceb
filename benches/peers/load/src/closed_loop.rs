//! Clients in a closed loop: each sends its next request when it has received a response. Measures
//! rates and latencies.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::usage::{Servers, Usage};

/// A prime larger than any number of keys in use. Its multiples visit each key once per round, in
/// an order that favours no kind of tree.
const STRIDE: u64 = 2_147_483_647;

/// A connection, or a share of one, with at most one request in progress.
pub(crate) trait Client {
    /// Sends one request. Anything but a success is an error.
    async fn ask(&mut self, key: &str) -> Result<()>;
}

pub(crate) struct Plan {
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    /// Ends after this many requests instead of after a time.
    pub(crate) requests: Option<u64>,
    pub(crate) keys: u64,
    pub(crate) timeout: Duration,
    pub(crate) servers: Servers,
}

/// State shared by the clients of a run, which all run on one thread.
struct Work {
    plan: Plan,
    begin: Instant,
    /// `None` if the number of requests decides when to end.
    end: Option<Instant>,
    asked: Cell<u64>,
    answered_in_time: Cell<u64>,
    latencies_us: RefCell<Vec<u32>>,
}

/// Runs the plan and returns the results as JSON.
pub(crate) async fn measure<C: Client + 'static>(clients: Vec<C>, plan: Plan) -> Result<Value> {
    let begin = Instant::now() + plan.warm_up;
    let work = Rc::new(Work {
        begin,
        end: plan.requests.is_none().then(|| begin + plan.measured),
        asked: Cell::new(0),
        answered_in_time: Cell::new(0),
        latencies_us: RefCell::new(Vec::with_capacity(1 << 20)),
        plan,
    });
    let mut running = JoinSet::new();
    for client in clients {
        running.spawn_local(keep_asking(client, Rc::clone(&work)));
    }
    // No client ends before the measurement begins, unless there is an error.
    if let Ok(Some(ended)) = timeout_at(begin, running.join_next()).await {
        ended??;
    }
    let before = Usage::of(&work.plan.servers)?;
    while let Some(ended) = running.join_next().await {
        ended??;
    }
    let measured = work.end.unwrap_or_else(Instant::now) - begin;
    report(&work, measured, &before, &Usage::of(&work.plan.servers)?)
}

async fn keep_asking<C: Client>(mut client: C, work: Rc<Work>) -> Result<()> {
    let limit = work.plan.timeout;
    while let Some(key) = work.next_key() {
        let asked = Instant::now();
        timeout(limit, client.ask(&key))
            .await
            .with_context(|| format!("no answer within {} ms", limit.as_millis()))??;
        work.count(asked, Instant::now());
    }
    Ok(())
}

impl Work {
    fn next_key(&self) -> Option<String> {
        let number = self.asked.get();
        let over = match self.end {
            Some(end) => Instant::now() >= end,
            None => self
                .plan
                .requests
                .is_some_and(|requests| number >= requests),
        };
        if over {
            return None;
        }
        self.asked.set(number + 1);
        Some(format!(
            "key-{:09}",
            number.wrapping_mul(STRIDE) % self.plan.keys
        ))
    }

    fn count(&self, asked: Instant, answered: Instant) {
        if answered < self.begin {
            return;
        }
        let latency_us = u32::try_from((answered - asked).as_micros()).unwrap_or(u32::MAX);
        self.latencies_us.borrow_mut().push(latency_us);
        if self.end.is_none_or(|end| answered <= end) {
            self.answered_in_time.set(self.answered_in_time.get() + 1);
        }
    }
}

/// The rate counts responses that arrived before the end. CPU time and written bytes are divided by
/// all responses since the beginning, including the last one of each client, because they were read
/// after those had arrived.
#[expect(
    clippy::cast_precision_loss,
    reason = "counts of some minutes are far below 2^52"
)]
fn report(work: &Work, measured: Duration, before: &Usage, after: &Usage) -> Result<Value> {
    let mut latencies_us = work.latencies_us.take();
    ensure!(
        !latencies_us.is_empty(),
        "nothing was answered while it was measured; measure longer"
    );
    latencies_us.sort_unstable();
    let requests = latencies_us.len() as f64;
    let quantile_ms = |per_mille: usize| {
        let rank = (latencies_us.len() * per_mille)
            .div_ceil(1000)
            .saturating_sub(1);
        latencies_us.get(rank).map(|&us| f64::from(us) / 1000.0)
    };
    let written_bytes = after
        .written_bytes
        .zip(before.written_bytes)
        .map(|(after, before)| after - before);
    Ok(json!({
        "requests": latencies_us.len(),
        "measured_s": measured.as_secs_f64(),
        "per_s": work.answered_in_time.get() as f64 / measured.as_secs_f64(),
        "p50_ms": quantile_ms(500),
        "p99_ms": quantile_ms(990),
        "p999_ms": quantile_ms(999),
        "max_ms": quantile_ms(1000),
        "load_cpu_s": after.load_cpu_s - before.load_cpu_s,
        "server_cpu_ms_per_1000": (after.servers_cpu_s - before.servers_cpu_s) * 1e6 / requests,
        "leader_cpu_us": (after.leader_cpu_s - before.leader_cpu_s) * 1e6 / requests,
        "disk_written_bytes_per_request": written_bytes.map(|bytes| bytes as f64 / requests),
    }))
}
