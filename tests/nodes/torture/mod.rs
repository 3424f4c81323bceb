//! Tests real nodes under real faults while clients write and read: power loss of all disks at
//! once, kills, hung processes, network cuts, and failing, slow and full disks. At the end every response is checked against the logs and the keys of all nodes.
//!
//! `just torture` prints the seed that decides the order of the faults. `BITACORA_TORTURE_SEED`
//! repeats that order. A failed run keeps its history, and the nodes' diagnostics and data.
//!
//! # What makes a run fail
//! - A violated guarantee, or a check that did not finish.
//! - A fault that did not occur, or a recovery that took too long.
//! - Fewer than [`SERVED_A_SECOND`] requests served in the second before a fault, or too few of any
//!   kind of response in the whole run. Such a run proves nothing.

mod clients;
mod logs;
mod plan;
mod rig;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bitacora_verify::{
    Action, Change, Condition, Consistency, Event, Head, History, Outcome, Rule, Verdict, judge,
};

use crate::support;
use clients::Clients;
use logs::Reader;
use plan::Fault;
use rig::{Felt, Rig, SHORT_LOGS};
use support::disk::{self, PowerLoss};
use support::history::{kept_log, keys, now_ns};
use support::{SOON, eventually, median};

/// The minimum number of writes and linearizable reads served in the second before each fault.
const SERVED_A_SECOND: usize = 100;

/// A run in progress. Its records are kept if the run fails.
struct Run {
    seed: u64,
    clients: Clients,
    reader: Reader,
    history: History,
    felt: BTreeMap<&'static str, Vec<Felt>>,
    rig: Rig,
}

impl Run {
    fn start(seed: u64, flags: &[&str]) -> Self {
        let rig = Rig::start(flags);
        let clients = Clients::start(seed, &rig.cluster.nodes);
        let reader = Reader::start(&rig.cluster.nodes);
        let head = Head { run: format!("torture-{seed}"), log_from: Some(0), ..Head::default() };
        let history = History { head, ..History::default() };
        Self { seed, clients, reader, history, felt: BTreeMap::new(), rig }
    }

    fn traffic(&self) {
        eventually("there is enough traffic for a fault to mean anything", SOON, || {
            (self.clients.shared.served_a_second() >= SERVED_A_SECOND).then_some(())
        });
    }

    fn play(&mut self, fault: Fault) {
        self.traffic();
        let at_ns = now_ns();
        self.history.events.push(Event { at_ns, what: format!("{fault:?}") });
        let felt = self.rig.play(fault, &self.clients);
        eprintln!(
            "{:>4} s  {fault:?}: next acknowledgement after {:.2?}, recovered after {:.2?}",
            at_ns / 1_000_000_000,
            felt.next_ack,
            felt.whole
        );
        self.felt.entry(fault.kind()).or_default().push(felt);
    }

    /// Makes the last requests: every node accepts a write, and the other nodes return it.
    fn last_words(&mut self) {
        let mut client = self.clients.guest();
        for node in 0..3 {
            let (key, value) = (format!("last/{node}"), client.fresh_value());
            let change = Change::Put { key: key.clone(), value, condition: Condition::None };
            let written = client.ask(node, Action::Change(change));
            assert!(matches!(written, Outcome::Changed { .. }), "the last write: {written:?}");
            let read = Action::Get { key, consistency: Consistency::Linearizable };
            let read = client.ask((node + 1) % 3, read);
            assert!(
                matches!(read, Outcome::Read { found: Some(_), .. }),
                "the last read: {read:?}"
            );
        }
        self.history.operations.append(&mut client.operations);
    }

    /// Collects the records of clients and nodes, and checks them.
    fn judge(&mut self) -> Verdict {
        let (mut operations, broken) = self.clients.finish();
        self.history.operations.append(&mut operations);
        assert!(broken.is_empty(), "{} responses break the contract: {broken:#?}", broken.len());
        self.last_words();
        let nodes = &self.rig.cluster.nodes;
        // Writes that clients gave up may still arrive.
        let (scans, index) = eventually("no late write arrives any more", SOON, || {
            let before = self.rig.cluster.wait_all_caught_up();
            let scans: Vec<_> = nodes.iter().map(|node| keys(node, before.0)).collect();
            (self.rig.cluster.wait_all_caught_up() == before).then_some((scans, before.0))
        });
        self.reader.wait_for(index);
        self.history.scans = scans;
        self.history.logs = nodes.iter().map(kept_log).collect();
        self.history.logs.push(self.reader.finish());
        judge(&self.history)
    }

    fn tell(&self, lasted: Duration) {
        eprintln!("                                  next write (s)     recovered (s)");
        eprintln!("fault                     times   median     max    median     max");
        for (kind, felt) in &self.felt {
            let figures = |of: fn(&Felt) -> Duration| {
                let mut times: Vec<Duration> = felt.iter().map(of).collect();
                let median = median(&mut times).as_secs_f64();
                format!("{median:>6.2}  {:>6.2}", times.last().unwrap().as_secs_f64())
            };
            let (next_ack, whole) = (figures(|felt| felt.next_ack), figures(|felt| felt.whole));
            eprintln!("{kind:<25} {:>5}   {next_ack}    {whole}", felt.len());
        }
        let reasons = self.clients.shared.reasons();
        eprintln!("no response or refused: {reasons:?}");
        eprintln!("seed {}, {lasted:.0?}", self.seed);
    }

    /// Keeps everything that is needed to investigate a failed run.
    fn keep(&mut self) -> PathBuf {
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
        for node in &mut self.rig.cluster.nodes {
            node.process = None;
            let to = dir.join(&node.name);
            std::fs::create_dir(&to).unwrap();
            let mut copy = Command::new("cp");
            copy.arg("-a").args([&node.log_file, &node.data_dir]).arg(to).status().unwrap();
        }
        dir
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let dir = self.keep();
            eprintln!("seed {}: history, diagnostics and data are in {}", self.seed, dir.display());
        }
    }
}

#[test]
#[ignore = "needs root, network namespaces, loop devices, strace and some minutes"]
fn what_was_promised_holds_on_a_machine_that_breaks() {
    if !disk::has_own_mounts() {
        return;
    }
    let seed = support::count_from_environment("BITACORA_TORTURE_SEED", 0) as u64;
    let seed = if seed == 0 { rand::random_range(1..1_000_000) } else { seed };
    eprintln!("seed {seed}; again: BITACORA_TORTURE_SEED={seed} just torture");
    let began = Instant::now();
    let mut run = Run::start(seed, &SHORT_LOGS);
    plan::of(seed).into_iter().for_each(|fault| run.play(fault));
    let verdict = run.judge();
    eprintln!("\n{verdict}");
    run.tell(began.elapsed());
    assert!(verdict.holds(), "a guarantee is violated, or not all was checked");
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
#[ignore = "needs root, network namespaces, loop devices and strace"]
fn a_power_loss_of_disks_that_lied_about_their_syncs_is_seen_as_lost_writes() {
    if !disk::has_own_mounts() {
        return;
    }
    // Make no snapshots: after such a lie a node may find an empty snapshot, and rightly refuse to
    // start.
    let mut run = Run::start(0, &[]);
    run.traffic();
    let lies = run.rig.let_disks_lie();
    let lying = Instant::now();
    eventually("writes are acknowledged all the same", SOON, || run.clients.shared.next_ack(lying));
    run.rig.play(Fault::PowerLoss(PowerLoss::Sudden), &run.clients);
    drop(lies);
    run.traffic();
    let verdict = run.judge();
    let lost = verdict.violations.iter().filter(|wrong| wrong.rule == Rule::Lost).count();
    assert!(lost > 0, "the checker found no lost write: {verdict}");
    eprintln!("{lost} acknowledged writes are lost, as expected");
}
