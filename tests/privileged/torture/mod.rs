//! Tests real nodes under real faults while clients write and read: power loss of all disks at
//! once, kills, hung processes, network cuts, and failing, slow and full disks. At the end every
//! response is checked against the logs and the keys of all nodes.
//!
//! `just torture` prints the seed that decides the order of the faults. `BITACORA_TORTURE_SEED`
//! repeats that order. A failed run keeps its history, and the nodes' diagnostics and data.
//!
//! # What makes a run fail
//! - A violated guarantee, or a check that did not finish.
//! - A fault that did not occur, or a recovery that took too long.
//! - Fewer than [`SERVED_PER_SECOND_MIN`] requests served in the second before a fault, or too few
//!   of any kind of response in the whole run. Such a run proves nothing.

mod clients;
mod injector;
mod logs;
mod plan;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bitacora_checker::{
    Action, Change, Condition, Consistency, Event, History, Outcome, Rule, RunInfo, Verdict,
    check_history,
};

use crate::support;
use clients::Clients;
use injector::{Injector, RecoveryTimes, SHORT_LOGS};
use logs::LogReader;
use plan::Fault;
use support::disk::{self, PowerLoss};
use support::history::{now_ns, read_node_log, scan_keys};
use support::{WAIT_TIMEOUT, eventually, median};

/// The minimum number of writes and linearizable reads served in the second before each fault.
const SERVED_PER_SECOND_MIN: usize = 100;

/// A run in progress. Its records are kept if the run fails.
struct Run {
    seed: u64,
    clients: Clients,
    reader: LogReader,
    history: History,
    recoveries: BTreeMap<&'static str, Vec<RecoveryTimes>>,
    injector: Injector,
}

impl Run {
    fn start(seed: u64, flags: &[&str]) -> Self {
        let injector = Injector::start(flags);
        let clients = Clients::start(seed, &injector.cluster.nodes);
        let reader = LogReader::start(&injector.cluster.nodes);
        let head = RunInfo {
            run: format!("torture-{seed}"),
            log_from: Some(0),
            ..RunInfo::default()
        };
        let history = History {
            head,
            ..History::default()
        };
        Self {
            seed,
            clients,
            reader,
            history,
            recoveries: BTreeMap::new(),
            injector,
        }
    }

    fn wait_for_traffic(&self) {
        eventually(
            "there is enough traffic for a fault to mean anything",
            WAIT_TIMEOUT,
            || (self.clients.shared.served_last_second() >= SERVED_PER_SECOND_MIN).then_some(()),
        );
    }

    fn inject(&mut self, fault: Fault) {
        self.wait_for_traffic();
        let at_ns = now_ns();
        self.history.events.push(Event {
            at_ns,
            what: format!("{fault:?}"),
        });
        let recoveries = self.injector.inject(fault, &self.clients);
        eprintln!(
            "{:>4} s  {fault:?}: next acknowledgement after {:.2?}, recovered after {:.2?}",
            at_ns / 1_000_000_000,
            recoveries.next_ack,
            recoveries.recovered
        );
        self.recoveries
            .entry(fault.kind())
            .or_default()
            .push(recoveries);
    }

    /// Makes the last requests: every node accepts a write, and the other nodes return it.
    fn send_final_requests(&mut self) {
        let mut client = self.clients.manual_client();
        for node in 0..3 {
            let key = format!("last/{node}");
            let value = client.fresh_value();
            let change = Change::Put {
                key: key.clone(),
                value,
                condition: Condition::None,
            };
            let written = client.execute(node, Action::Change(change));
            assert!(
                matches!(written, Outcome::Changed { .. }),
                "the last write: {written:?}"
            );
            let read = Action::Get {
                key,
                consistency: Consistency::Linearizable,
            };
            let read = client.execute((node + 1) % 3, read);
            assert!(
                matches!(read, Outcome::Read { found: Some(_), .. }),
                "the last read: {read:?}"
            );
        }
        self.history.operations.append(&mut client.operations);
    }

    /// Collects the records of clients and nodes, and checks them.
    fn check(&mut self) -> Verdict {
        let (mut operations, violations) = self.clients.finish();
        self.history.operations.append(&mut operations);
        assert!(
            violations.is_empty(),
            "{} responses break the contract: {violations:#?}",
            violations.len()
        );
        self.send_final_requests();
        let nodes = &self.injector.cluster.nodes;
        // Writes that clients gave up may still arrive.
        let (scans, index) = eventually("no late write arrives any more", WAIT_TIMEOUT, || {
            let before = self.injector.cluster.wait_all_caught_up();
            let scans: Vec<_> = nodes.iter().map(|node| scan_keys(node, before.0)).collect();
            (self.injector.cluster.wait_all_caught_up() == before).then_some((scans, before.0))
        });
        self.reader.wait_for(index);
        self.history.scans = scans;
        self.history.logs = nodes.iter().map(read_node_log).collect();
        self.history.logs.push(self.reader.finish());
        check_history(&self.history)
    }

    fn print_summary(&self, elapsed: Duration) {
        eprintln!("                                  next write (s)     recovered (s)");
        eprintln!("fault                     times   median     max    median     max");
        for (kind, recoveries) in &self.recoveries {
            let figures = |field: fn(&RecoveryTimes) -> Duration| {
                let mut times: Vec<Duration> = recoveries.iter().map(field).collect();
                let median = median(&mut times).as_secs_f64();
                format!(
                    "{median:>6.2}  {:>6.2}",
                    times.last().unwrap().as_secs_f64()
                )
            };
            let next_ack = figures(|recoveries| recoveries.next_ack);
            let recovered = figures(|recoveries| recoveries.recovered);
            eprintln!(
                "{kind:<25} {:>5}   {next_ack}    {recovered}",
                recoveries.len()
            );
        }
        let reasons = self.clients.shared.reasons();
        eprintln!("no response or refused: {reasons:?}");
        eprintln!("seed {}, {elapsed:.0?}", self.seed);
    }

    /// Keeps everything that is needed to investigate a failed run.
    fn save_artifacts(&mut self) -> PathBuf {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("torture-{}", self.seed));
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).unwrap();
        self.history.operations.append(&mut self.clients.finish().0);
        let entries = self.reader.finish();
        if !entries.entries.is_empty() {
            self.history.logs.push(entries);
        }
        let lines: Result<Vec<String>, _> = self.history.to_lines().collect();
        std::fs::write(dir.join("history.jsonl"), lines.unwrap().join("\n") + "\n").unwrap();
        for node in &mut self.injector.cluster.nodes {
            node.process = None;
            let to = dir.join(&node.name);
            std::fs::create_dir(&to).unwrap();
            let mut copy = Command::new("cp");
            copy.arg("-a")
                .args([&node.log_file, &node.data_dir])
                .arg(to)
                .status()
                .unwrap();
        }
        dir
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let dir = self.save_artifacts();
            eprintln!(
                "seed {}: history, diagnostics and data are in {}",
                self.seed,
                dir.display()
            );
        }
    }
}

#[test]
fn all_guarantees_hold_under_real_faults() {
    if !disk::rerun_in_mount_namespace() {
        return;
    }
    let seed = support::count_from_environment("BITACORA_TORTURE_SEED", 0) as u64;
    let seed = if seed == 0 {
        rand::random_range(1..1_000_000)
    } else {
        seed
    };
    eprintln!("seed {seed}; again: BITACORA_TORTURE_SEED={seed} just torture");
    let started = Instant::now();
    let mut run = Run::start(seed, &SHORT_LOGS);
    plan::generate(seed)
        .into_iter()
        .for_each(|fault| run.inject(fault));
    let verdict = run.check();
    eprintln!("\n{verdict}");
    run.print_summary(started.elapsed());
    assert!(
        verdict.holds(),
        "a guarantee is violated, or not all was checked"
    );
    let counts = &verdict.counts;
    assert!(verdict.log.replayed, "the log was not replayed");
    for (what, count) in [
        ("changes acknowledged", counts.acknowledged / 100),
        ("reads", counts.read / 100),
        ("writes of several keys", counts.writes / 100),
        ("preconditions that failed", counts.precondition_failed),
        ("changes that were refused", counts.not_applied),
        ("changes without a response", counts.unknown),
    ] {
        assert!(count >= 20, "too few {what}: {counts:?}");
    }
}

/// Shows that a run can fail: it detects a store that acknowledges writes before they are on disk.
#[test]
fn a_power_loss_after_faked_syncs_is_detected_as_lost_writes() {
    if !disk::rerun_in_mount_namespace() {
        return;
    }
    // Make no snapshots: after such a lie a node may find an empty snapshot, and rightly refuse to
    // start.
    let mut run = Run::start(0, &[]);
    run.wait_for_traffic();
    let faked_syncs = run.injector.fake_syncs();
    let lying = Instant::now();
    eventually("writes are acknowledged all the same", WAIT_TIMEOUT, || {
        run.clients.shared.next_ack(lying)
    });
    run.injector
        .inject(Fault::PowerLoss(PowerLoss::Sudden), &run.clients);
    drop(faked_syncs);
    run.wait_for_traffic();
    let verdict = run.check();
    let lost = verdict
        .violations
        .iter()
        .filter(|wrong| wrong.rule == Rule::Lost)
        .count();
    assert!(lost > 0, "the checker found no lost write: {verdict}");
    eprintln!("{lost} acknowledged writes are lost, as expected");
}
