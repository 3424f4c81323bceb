//! `bitacora bench`: measures the throughput and the latency of a cluster.
//!
//! In a closed loop, each client waits for the response before it sends its next request. In an
//! open loop, requests are sent on a schedule, and latency counts from the scheduled time
//! ([`pacer`]).

pub mod client;
pub mod connection;
pub mod counters;
pub mod cpu;
pub mod options;
pub mod pacer;
pub mod reconnect;
pub mod report;
pub mod router;
#[cfg(test)]
mod tests;
pub mod workload;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_client::{Client, Method, Request};
use bitacora_os::process::raise_open_files_limit;
use bitacora_os::random::Random;
use bitacora_os::signal::wait_for_stop_signal;
use bitacora_os::{LockGuard, lock};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::error::CliError;
use super::exit::Exit;
use super::output::{self, OutputFormat};
use counters::Counters;
use cpu::CpuUsage;
pub use options::BenchArgs;
use options::Op;
use pacer::Pacer;
use report::Report;
use router::NodeRouter;
use workload::{Access, Workload};

/// What `bench` and `up` say about nodes that run a debug build.
pub const UNOPTIMISED_NOTE: &str =
    "not optimised (a debug build); to measure or deploy, build with `cargo build --release`";
/// Open files that the process needs in addition to the connections of the clients.
const RESERVED_FILE_DESCRIPTORS: u64 = 32;
/// How long one of the writes before the measurement may take.
const PREFILL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What all clients of a run share.
pub struct BenchContext {
    /// What they send.
    pub workload: Workload,
    /// When they send it.
    pub pacer: Arc<Pacer>,
    /// Where they send it.
    pub router: NodeRouter,
    /// Chooses the keys.
    pub random: Random,
    counters: Mutex<Counters>,
}

impl BenchContext {
    pub fn counters(&self) -> LockGuard<'_, Counters> {
        lock(&self.counters)
    }

    /// Counts a successful request. `from`: when it was sent or, in an open loop, when it was due.
    pub fn record_success(&self, access: Access, from: Instant, finished: Instant) {
        let latency = finished.saturating_duration_since(from);
        self.counters()
            .record_success(access, latency, self.pacer.phase(finished));
    }

    /// Counts a failed request under the name `label`.
    pub fn record_failure(&self, label: &str, finished: Instant) {
        self.counters()
            .record_error(label, self.pacer.phase(finished));
    }
}

/// Measures a cluster and prints the report.
///
/// # Errors
/// Fails like [`measure`].
pub async fn bench(args: BenchArgs) -> Result<Exit, CliError> {
    let report = measure(&args, output::print_stderr).await?;
    if args.output == OutputFormat::Json {
        let json = serde_json::to_string(&report)
            .map_err(|error| CliError::Other(format!("no JSON: {error}")))?;
        output::print_line(&json);
    } else {
        output::print_line(&report.to_text(&args.title()));
    }
    // A slow response may come after the end. It has a latency, but adds no throughput.
    if report.all.latency_ms.is_none() {
        output::print_stderr(
            "no request has succeeded; see the errors, or try a longer --duration",
        );
        return Ok(Exit::Error);
    }
    Ok(Exit::Ok)
}

/// Measures a cluster.
///
/// # Errors
/// Fails if the options are inconsistent or need too many open files, if no leader is found, if the
/// keys cannot be written before the run, or if a client fails ([`client::run_client`]).
pub async fn measure(args: &BenchArgs, progress: impl Fn(&str)) -> Result<Report, CliError> {
    check_open_file_limit(args.clients)?;
    let mut workload = Workload::new(args)?;
    let router = NodeRouter::discover(args).await?;
    workload.credentials = router.client.credentials().clone();
    let unoptimised = unoptimised_nodes(&router).await;
    if !unoptimised.is_empty() {
        progress(&format!("{}: {UNOPTIMISED_NOTE}", unoptimised.join(", ")));
    }
    if args.needs_prefill() {
        progress(&format!("writing {} keys first", args.keys));
        prefill(&router.client, &workload).await?;
    }

    let pacer = Arc::new(Pacer::new(args));
    pacer.spawn_scheduler();
    let random = Random::from_system();
    let counters = Mutex::default();
    let shared = Arc::new(BenchContext {
        workload,
        pacer,
        router,
        random,
        counters,
    });
    let mut clients = JoinSet::new();
    for number in 0..usize::from(args.clients) {
        clients.spawn(client::run_client(Arc::clone(&shared), number));
    }
    let (end, cpu) = monitor_clients(&shared, &mut clients, progress).await?;
    Ok(build_report(args, &shared, end, cpu))
}

/// The names of the nodes whose metrics say that they run a debug build.
async fn unoptimised_nodes(router: &NodeRouter) -> Vec<&str> {
    let fetch = |url| cpu::fetch_metrics(&router.client, url);
    let responses = join_all(router.members.values().map(String::as_str).map(fetch)).await;
    let is_debug_build = |line: &str| {
        line.starts_with("bitacora_build_info{") && line.contains(r#"profile="debug""#)
    };
    let mut names = Vec::new();
    for (name, response) in router.members.keys().zip(responses) {
        // The report names a node whose metrics cannot be read.
        if response.is_ok_and(|text| text.lines().any(is_debug_build)) {
            names.push(name.as_str());
        }
    }
    names
}

/// Takes the counters of a run whose measurement ended at `end`, and summarizes them.
fn build_report(
    args: &BenchArgs,
    shared: &BenchContext,
    end: Instant,
    cpu: Option<CpuUsage>,
) -> Report {
    let counters = std::mem::take(&mut *shared.counters());
    let measured = end.saturating_duration_since(shared.pacer.measured_from);
    let keys = args.keys_per_request();
    let mut report = Report {
        parameters: args.parameters(),
        measured_s: measured.as_secs_f64(),
        all: counters.combined_summary(measured, keys),
        schedule: shared.pacer.schedule_stats(end),
        cpu,
        ..counters.report
    };
    if args.op == Op::Mixed {
        report.by_op = BTreeMap::from([
            ("get".to_owned(), counters.reads.summary(measured, keys)),
            ("put".to_owned(), counters.writes.summary(measured, keys)),
        ]);
    }
    let server_seconds = report.cpu.as_ref().and_then(CpuUsage::server_total_seconds);
    report.server_cpu_ms_per_1000_ops =
        server_seconds.and_then(|seconds| report.cpu_ms_per_1000_ops(seconds));
    report
}

/// Waits for all clients and prints the progress. Returns the end of the measurement and the CPU
/// time that it took. Ctrl-C ends the run early; then it is still reported.
async fn monitor_clients(
    shared: &BenchContext,
    clients: &mut JoinSet<Result<(), CliError>>,
    progress: impl Fn(&str),
) -> Result<(Instant, Option<CpuUsage>), CliError> {
    let BenchContext { pacer, router, .. } = shared;
    let mut ticks = tokio::time::interval_at(pacer.start + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    let mut stop = pin!(wait_for_stop_signal().fuse());
    let mut before = None;
    let mut after = None;
    loop {
        // All branches are cancel-safe.
        tokio::select! {
            () = sleep_until(pacer.measured_from), if before.is_none() => {
                before = Some(CpuUsage::read(&router.client, &router.members).await);
            }
            () = sleep_until(pacer.end), if before.is_some() && after.is_none() => {
                after = Some(CpuUsage::read(&router.client, &router.members).await);
            }
            ended = clients.join_next() => match ended {
                None => break,
                Some(Ok(outcome)) => outcome?,
                Some(Err(error)) if error.is_cancelled() => {}
                Some(Err(error)) => return Err(CliError::Other(format!("client failed: {error}"))),
            },
            now = ticks.tick() => {
                let line = shared.counters().take_progress_line(now - pacer.start);
                progress(&line);
            }
            Ok(_) = &mut stop => clients.abort_all(),
        }
    }
    let end = pacer.end.min(Instant::now());
    let Some(before) = before else {
        return Ok((end, None));
    };
    let after = match after {
        Some(after) => after,
        // The clients may end just before the timer.
        None => CpuUsage::read(&router.client, &router.members).await,
    };
    Ok((end, Some(after.since(&before))))
}

fn check_open_file_limit(clients: u16) -> Result<(), CliError> {
    let limit = raise_open_files_limit();
    if limit >= u64::from(clients) + RESERVED_FILE_DESCRIPTORS {
        return Ok(());
    }
    let reason = format!("{clients} clients need more open files than `ulimit -n` allows: {limit}");
    Err(CliError::Usage(reason))
}

async fn prefill(client: &Client, workload: &Workload) -> Result<(), CliError> {
    let client = client.with_urls(client.urls(), PREFILL_TIMEOUT)?;
    for body in workload.prefill_bodies() {
        let request = Request::new(Method::POST, "/write")
            .header("Content-Type", Some("application/json"))
            .body(body);
        client.send(&request).await?;
    }
    Ok(())
}
