//! Simulates a whole cluster in one thread. Every node runs the production code, from its HTTP
//! routes to its log. Network, disks and clocks are simulated, and one seed determines the whole
//! run.
//!
//! `just sim` runs many seeds, `just sim seed=7` runs one of them again.

#![allow(
    clippy::pedantic,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unreachable_pub,
    reason = "a test stops at the first surprise"
)]

#[cfg(not(tokio_unstable))]
compile_error!("the simulator needs tokio's seeded scheduler: run it with `just sim`");

mod backup_store;
mod backups;
mod bank;
mod client;
mod clocks;
mod copies;
mod counter;
mod credentials;
mod deletes;
mod disk_faults;
mod disk_rollback;
mod documents;
mod etcd;
mod founder;
mod gray_failures;
mod history;
mod history_model;
mod host;
mod illness;
mod invariants;
mod large_messages;
mod lease_client;
mod lease_handover;
mod legacy_mode;
mod lineage;
mod lock_client;
mod log_reader;
mod net;
mod operator;
mod plan;
mod quota_client;
mod replicate;
mod restore;
mod run;
mod secret_rotation;
mod secrets;
mod self_reports;
mod spared_model;
mod stream;
mod tables;
mod token_client;
mod unmounted;
mod wal_driver;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bitacora_os::process;

use plan::{Fault, FaultWeights, Plan};
use run::Report;

/// The same allocator as in the binary.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Counters that must not be zero if `floors` is set, besides those of the faults. Otherwise the
/// faults had no effect.
const REQUIRED_COUNTERS: [&str; 85] = [
    "backups_restored",
    "backups_restored_to_an_index",
    "backup_files_late",
    "backups_refused_at_a_gap",
    "ages",
    "logbooks_compared",
    "retentions_by_size",
    "retentions_by_age",
    "large messages",
    "discards",
    "erasures",
    "erased_values_compared",
    "spared_items_compared",
    "spared_deletes_compared",
    "deletes_undone",
    "overtaking_writes_refused",
    "files_searched_for_secrets",
    "writes_undone",
    "undos_stepped_back",
    "value_cache_misses",
    "damaged_tables_replaced",
    "old_documents_read",
    "liveness: slow disks",
    "liveness: thin link",
    "liveness: one way links",
    "liveness: loss by size",
    "liveness: corrupt state",
    "overlapping reads",
    "accounts_reset",
    "changes_waited_for",
    "compactions",
    "disks_replaced",
    "etcd_audits",
    "etcd_elections",
    "etcd_watches",
    "disk_rollbacks_detected",
    "forwarded",
    "streams_broken",
    "histories_read",
    "journal_gaps_reported",
    "journal_lines_checked",
    "replicate_checked",
    "leadership_reclaimed",
    "keys_expired",
    "leases_expired",
    "leases_handed_over",
    "leases_kept_alive",
    "leases_kept_alive_in_streams",
    "locks_shared",
    "locks_taken",
    "log_entries_read",
    "log_trimmed",
    "logs_replayed",
    "past_reads",
    "restores",
    "restore_from",
    "lineage",
    "lineage_restores",
    "lineage_restores_to_a_time",
    "lineage_refusals",
    "lineage_choices",
    "lineage_restore_points",
    "copies",
    "founders",
    "stale_ages_checked",
    "tolerances_tried",
    "tolerances_denied",
    "unmounted shares",
    "declared tokens",
    "secrets_changed",
    "tokens_revoked",
    "tokens_rotated",
    "transfers",
    "waits_timed_out",
    "watch_lines",
    "bookmark_ages",
    "watches_compacted",
    "writes_cancelled",
    "writes_refused",
    "writes_retried",
    "operator_requests_done",
    "refused_by_full_disk",
    "refused_by_full_state",
    "removed_nodes_exited",
    "corruption_detected",
];

/// The command line arguments.
struct Args {
    first: u64,
    count: u64,
    fault_duration: Duration,
    /// No further seed starts after this much real time.
    time_budget: Duration,
    jobs: usize,
    /// Number of seeds that are run twice and compared.
    determinism_seeds: u64,
    verbose: bool,
    /// Whether to fail also if too little happened.
    checks_coverage: bool,
    /// Whether to stop at the first seed that fails.
    fail_fast: bool,
    /// Only these faults. If empty, the seed chooses.
    faults: Vec<Fault>,
}

impl Args {
    fn parse() -> Result<Self, String> {
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        let mut args = Self {
            first: 1,
            count: 24,
            fault_duration: Duration::from_secs(300),
            time_budget: Duration::MAX,
            jobs,
            determinism_seeds: 0,
            verbose: false,
            checks_coverage: false,
            fail_fast: false,
            faults: Vec::new(),
        };
        for argument in std::env::args().skip(1) {
            let Some((name, value)) = argument.split_once('=') else {
                return Err(format!("{argument}: expected name=value"));
            };
            if name == "faults" {
                args.faults = value
                    .split(',')
                    .map(Fault::from_name)
                    .collect::<Result<_, _>>()?;
                continue;
            }
            let number: u64 = value
                .parse()
                .map_err(|_| format!("{argument}: not a number"))?;
            match name {
                "seed" => {
                    args.first = number;
                    args.count = 1;
                    args.verbose = true;
                }
                "first" => args.first = number,
                "seeds" => args.count = number,
                "seconds" => args.fault_duration = Duration::from_secs(number),
                "minutes" => args.time_budget = Duration::from_secs(number.saturating_mul(60)),
                "jobs" => args.jobs = usize::try_from(number).unwrap_or(1).max(1),
                "gate" => args.determinism_seeds = number,
                "floors" => args.checks_coverage = number > 0,
                "stop" => args.fail_fast = number > 0,
                _ => {
                    let known =
                        "seed, first, seeds, seconds, minutes, jobs, gate, floors, stop, faults";
                    return Err(format!("{name}: not one of {known}"));
                }
            }
        }
        Ok(args)
    }

    fn plan(&self, seed: u64) -> Plan {
        let mut plan = Plan::from_seed(seed, self.fault_duration);
        if !self.faults.is_empty() {
            plan.faults = FaultWeights(self.faults.iter().map(|fault| (*fault, 1)).collect());
        }
        plan
    }
}

thread_local! {
    /// The first panic of the run on this thread.
    static PANIC: std::cell::RefCell<Option<String>> = const { std::cell::RefCell::new(None) };
}

fn record_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        PANIC.with_borrow_mut(|first| _ = first.get_or_insert_with(|| info.to_string()));
        print(info);
    }));
}

/// Runs one seed on this thread.
fn simulate(plan: Plan) -> Report {
    let seed = plan.seed;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .unwrap();
    let mut report = runtime.block_on(run::run(plan));
    // A node turns some panics into errors, which the checks might accept.
    report.violations.extend(PANIC.take());
    report
}

fn main() -> ExitCode {
    record_panics();
    let args = match Args::parse() {
        Ok(args) => args,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(64);
        }
    };
    if args.verbose {
        println!("{:#?}", args.plan(args.first));
    }
    let started = Instant::now();
    let total = Mutex::new(Totals::default());
    let next = AtomicU64::new(args.first);
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= args.first + args.count || started.elapsed() > args.time_budget {
                        return;
                    }
                    // Each run has its own thread, so that it leaves no state for the next run.
                    let twice = seed < args.first + args.determinism_seeds;
                    run_seed(seed, &args, twice, &total);
                    if args.fail_fast && !total.lock().unwrap().failed.is_empty() {
                        std::process::exit(1);
                    }
                }
            });
        }
    });
    total
        .into_inner()
        .unwrap()
        .print_summary(started.elapsed(), &args)
}

fn run_seed(seed: u64, args: &Args, twice: bool, total: &Mutex<Totals>) {
    let started = Instant::now();
    let run = || std::thread::scope(|scope| scope.spawn(|| simulate(args.plan(seed))).join());
    let Ok(report) = run() else {
        total.lock().unwrap().failed.insert(seed);
        println!("seed {seed}: the run panicked; again: just sim seed={seed}");
        return;
    };
    let mut total = {
        let again = twice.then(|| run().ok().map(|again| (again.digest, again.trace)));
        let mut total = total.lock().unwrap();
        if let Some(again) = again {
            total.compared += 1;
            total.rerun_simulated += report.simulated;
            if again.as_ref().map(|again| again.0) != Some(report.digest) {
                println!(
                    "seed {seed}: two runs of this seed differ: the simulator is not deterministic"
                );
                if let (Some(first_run), Some(Some(other))) = (&report.trace, again.map(|a| a.1)) {
                    let differs = first_run
                        .iter()
                        .zip(&other)
                        .position(|(first_run, other)| first_run != other);
                    if let Some(at) = differs {
                        for line in &first_run[at.saturating_sub(10)..at] {
                            println!("        {line}");
                        }
                        println!("   one: {}\n other: {}", first_run[at], other[at]);
                    }
                }
                total.failed.insert(seed);
            }
        }
        total
    };
    total.add(seed, &report);
    let count = |name: &str| report.counts.get(name).copied().unwrap_or(0);
    println!(
        "seed {seed}: {:.0} s in {:.1} s, {} acknowledged, {} read, {} unknown, {} faults, {} \
         crashes, {} changes of voters, {} installs, {:016x}{}",
        report.simulated.as_secs_f64(),
        started.elapsed().as_secs_f64(),
        count("acknowledged"),
        count("read"),
        count("unknown"),
        count("faults"),
        count("crashes"),
        count("membership_changes"),
        count("snapshot_installs"),
        report.digest,
        if report.violations.is_empty() {
            ""
        } else {
            "  RED"
        },
    );
    for violation in &report.violations {
        println!("  {violation}");
    }
    if args.verbose {
        for (name, count) in &report.counts {
            println!("  {count:>9} {name}");
        }
        if let Some(trace) = &report.trace {
            std::fs::write(format!("sim-{seed}.trace"), trace.join("\n")).unwrap();
        }
        if !report.violations.is_empty() {
            let lines: Result<Vec<_>, _> = report.history.to_lines().collect();
            std::fs::write(format!("sim-{seed}.jsonl"), lines.unwrap().join("\n")).unwrap();
        }
    }
}

/// Totals of all seeds.
#[derive(Default)]
struct Totals {
    runs: u64,
    compared: u64,
    simulated: Duration,
    /// Simulated time of the second runs of the same seeds.
    rerun_simulated: Duration,
    counts: BTreeMap<&'static str, u64>,
    failed: BTreeSet<u64>,
}

impl Totals {
    fn add(&mut self, seed: u64, report: &Report) {
        self.runs += 1;
        self.simulated += report.simulated;
        for (name, count) in &report.counts {
            *self.counts.entry(name).or_default() += count;
        }
        if !report.violations.is_empty() {
            self.failed.insert(seed);
        }
    }

    fn print_summary(&self, elapsed: Duration, args: &Args) -> ExitCode {
        println!();
        for (name, count) in &self.counts {
            println!("{count:>12} {name}");
        }
        let hours = self.simulated.as_secs_f64() / 3600.0;
        let cpu = process::usage().unwrap().cpu.as_secs_f64();
        println!(
            "{} seeds, {} of them twice; {hours:.2} cluster-hours in {:.0} s and {cpu:.0} s of \
             CPU: {:.1} in a minute of CPU",
            self.runs,
            self.compared,
            elapsed.as_secs_f64(),
            (self.simulated + self.rerun_simulated).as_secs_f64() / 60.0 / cpu,
        );
        let missing = if args.checks_coverage {
            self.coverage_gaps(hours)
        } else {
            Vec::new()
        };
        for missing in &missing {
            println!("RED: {missing}");
        }
        if !self.failed.is_empty() {
            println!("RED: {:?}; again: just sim seed=N", self.failed);
        }
        if self.failed.is_empty() && missing.is_empty() {
            return ExitCode::SUCCESS;
        }
        ExitCode::FAILURE
    }

    /// Lists what happened too rarely for a meaningful result.
    fn coverage_gaps(&self, hours: f64) -> Vec<String> {
        let count = |names: &[&str]| -> u64 {
            names
                .iter()
                .map(|name| self.counts.get(name).copied().unwrap_or(0))
                .sum()
        };
        let requests = [
            "acknowledged",
            "read",
            "precondition_failed",
            "not_applied",
            "unknown",
            "unanswered",
        ];
        let floors: [(&str, u64, u64); 9] = [
            ("cluster-hours", hours as u64, 20),
            ("seeds", self.runs, 240),
            ("seeds that were run twice", self.compared, 20),
            ("faults", count(&["faults"]), 20_000),
            ("crashes", count(&["crashes"]), 5_000),
            ("power losses", count(&["power_losses"]), 1_000),
            ("changes of voters", count(&["membership_changes"]), 500),
            ("snapshots installed", count(&["snapshot_installs"]), 500),
            ("requests", count(&requests), 1_000_000),
        ];
        let kinds = Fault::ALL.iter().filter(|fault| **fault != Fault::Heal);
        let kinds = kinds
            .map(|fault| fault.name())
            .chain(REQUIRED_COUNTERS)
            .chain(illness::CASES.map(|case| case.name));
        let never = kinds.filter(|name| count(&[name]) == 0);
        let never = never.map(|name| format!("{name}: never"));
        let low = floors.iter().filter(|(_, actual, floor)| actual < floor);
        low.map(|(what, actual, floor)| format!("{actual} {what}, expected at least {floor}"))
            .chain(never)
            .collect()
    }
}
