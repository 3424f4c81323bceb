//! `bitacora bench`: measures the throughput and the latency of a cluster.
//!
//! In a closed loop, each client waits for the response before it sends its next request. In an
//! open loop, requests are sent on a schedule, and latency counts from the scheduled time
//! ([`pace`]).

pub mod client;
pub mod compare;
pub mod connection;
pub mod counters;
pub mod cpu;
pub mod link;
pub mod load;
pub mod options;
pub mod pace;
pub mod report;
pub mod route;
pub mod stream;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_client::{Client, Method, Request};
use bitacora_os::process::raise_open_files;
use bitacora_os::random::Random;
use bitacora_os::signal::stop_requested;
use bitacora_os::{LockGuard, lock};
use futures_util::FutureExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::exit::Exit;
use super::failure::Failure;
use super::output;
use counters::Counters;
use cpu::CpuUse;
use load::{Load, Op};
pub use options::BenchArgs;
use pace::Pacer;
use report::Report;
use route::Route;

/// Open files that the process needs in addition to the connections of the clients.
const OTHER_FILES: u64 = 32;
/// How long one of the writes before the measurement may take.
const FILL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between progress lines.
const PROGRESS: Duration = Duration::from_secs(1);

/// What all clients of a run share.
pub struct Shared {
    /// What they send.
    pub load: Load,
    /// When they send it.
    pub pace: Arc<Pacer>,
    /// Where they send it.
    pub route: Route,
    /// Chooses the keys.
    pub random: Random,
    tally: Mutex<Counters>,
}

impl Shared {
    /// The counters.
    pub fn tally(&self) -> LockGuard<'_, Counters> {
        lock(&self.tally)
    }

    /// Counts a successful request. `from`: when it was sent or, in an open loop, when it was due.
    pub fn succeeded(&self, is_write: bool, from: Instant, answered: Instant) {
        let latency = answered.saturating_duration_since(from);
        self.tally().success(is_write, latency, self.pace.phase(answered));
    }

    /// Counts a failed request under the name `what`.
    pub fn failed(&self, what: &str, answered: Instant) {
        self.tally().error(what, self.pace.phase(answered));
    }
}

/// Measures a cluster and prints the report.
pub async fn bench(args: BenchArgs) -> Result<Exit, Failure> {
    // First, so that a wrong file name is reported before the run.
    let old = args.compare.as_deref().map(compare::read).transpose()?;
    let report = measure(&args, output::note).await?;
    if args.json {
        let json = serde_json::to_string(&report);
        output::line(&json.map_err(|error| Failure::Failed(format!("no JSON: {error}")))?);
    } else {
        output::line(&report.text(&args.title()));
    }
    if let Some(old) = old {
        let comparison = compare::text(&old, &report);
        // With --json, stdout contains only the JSON.
        if args.json {
            output::note(&comparison);
        } else {
            output::line(&format!("\n{comparison}"));
        }
    }
    // A slow response may come after the end. It has a latency, but adds no throughput.
    if report.all.latency_ms.is_none() {
        output::note("no request has succeeded; see the errors, or try a longer --duration");
        return Ok(Exit::Error);
    }
    Ok(Exit::Ok)
}

/// Measures a cluster.
pub async fn measure(args: &BenchArgs, progress: impl Fn(&str)) -> Result<Report, Failure> {
    refuse_too_few_files(args.clients)?;
    let mut load = Load::new(args)?;
    let route = Route::find(args).await?;
    load.access = route.client.access().clone();
    if args.fills() {
        progress(&format!("writing {} keys first", args.keys));
        fill(&route.client, &load).await?;
    }
    let pace = Arc::new(Pacer::begin(args));
    pace.drive();
    let (random, tally) = (Random::from_system(), Mutex::default());
    let shared = Arc::new(Shared { load, pace, route, random, tally });
    let mut clients = JoinSet::new();
    for number in 0..usize::from(args.clients) {
        if args.op == Op::Stream {
            clients.spawn(stream::client(Arc::clone(&shared), number));
        } else {
            clients.spawn(client::client(Arc::clone(&shared), number));
        }
    }
    let (end, cpu) = watch(&shared, &mut clients, progress).await?;
    let tally = std::mem::take(&mut *shared.tally());
    let measured = end.saturating_duration_since(shared.pace.measured_from);
    let keys = args.keys_per_request();
    let mut report = Report {
        parameters: args.parameters(),
        measured_s: measured.as_secs_f64(),
        all: tally.all(measured, keys),
        schedule: shared.pace.kept(end),
        cpu,
        ..tally.report
    };
    if args.op == Op::Mixed {
        let both = [("get", tally.reads), ("put", tally.writes)];
        report.by_op = both.map(|(op, of)| (op.to_owned(), of.figures(measured, keys))).into();
    }
    let servers_s = report.cpu.as_ref().and_then(CpuUse::servers_s);
    report.server_cpu_ms_per_1000_ops = servers_s.and_then(|s| report.ms_per_1000_ops(s));
    Ok(report)
}

/// Waits for all clients and prints the progress. Returns the end of the measurement and the CPU
/// time that it took. Ctrl-C ends the run early; then it is still reported.
async fn watch(
    shared: &Shared,
    clients: &mut JoinSet<Result<(), Failure>>,
    progress: impl Fn(&str),
) -> Result<(Instant, Option<CpuUse>), Failure> {
    let Shared { pace, route, .. } = shared;
    let mut ticks = tokio::time::interval_at(pace.start + PROGRESS, PROGRESS);
    let mut stop = pin!(stop_requested().fuse());
    let (mut before, mut after) = (None, None);
    loop {
        // All branches are cancel-safe.
        tokio::select! {
            () = sleep_until(pace.measured_from), if before.is_none() => {
                before = Some(CpuUse::read(&route.client, &route.members).await);
            }
            () = sleep_until(pace.end), if before.is_some() && after.is_none() => {
                after = Some(CpuUse::read(&route.client, &route.members).await);
            }
            ended = clients.join_next() => match ended {
                None => break,
                Some(Ok(outcome)) => outcome?,
                Some(Err(error)) if error.is_cancelled() => {}
                Some(Err(error)) => return Err(Failure::Failed(format!("client failed: {error}"))),
            },
            now = ticks.tick() => {
                let line = shared.tally().progress(now - pace.start);
                progress(&line);
            }
            Ok(_) = &mut stop => clients.abort_all(),
        }
    }
    let end = pace.end.min(Instant::now());
    let Some(before) = before else { return Ok((end, None)) };
    let after = match after {
        Some(after) => after,
        // The clients may end just before the timer.
        None => CpuUse::read(&route.client, &route.members).await,
    };
    Ok((end, Some(after.since(&before))))
}

fn refuse_too_few_files(clients: u16) -> Result<(), Failure> {
    let open = raise_open_files();
    if open >= u64::from(clients) + OTHER_FILES {
        return Ok(());
    }
    let why = format!("{clients} clients need more open files than `ulimit -n` allows: {open}");
    Err(Failure::Usage(why))
}

async fn fill(client: &Client, load: &Load) -> Result<(), Failure> {
    let client = client.at(client.urls(), FILL_TIMEOUT)?;
    for body in load.fills() {
        let request = Request::new(Method::POST, "/write")
            .header("Content-Type", Some("application/json"))
            .body(body);
        client.send(&request).await?;
    }
    Ok(())
}
