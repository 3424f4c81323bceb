//! Runs all checks on a history, and prints the result.
//!
//! A verdict does not say whether there was enough traffic to prove anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::history::{Action, Change, Consistency, History, Outcome};
use super::linearizability::{self, SearchResult};
pub use super::log::LogCoverage;
use super::violation::{Violation, describe_operation, format_seconds, printable};
use super::write_map::WriteMap;
use super::{log, order};

/// Maximum violations of each rule that are printed. The others are only counted.
const REPORTED_MAX: usize = 5;

/// Maximum steps of the search for an order, for each key.
const STEPS_MAX: u64 = 2_000_000;

/// The numbers of requests and responses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct OperationCounts {
    pub operations: usize,
    pub clients: usize,
    pub keys: usize,
    pub puts: usize,
    pub conditional_puts: usize,
    pub deletes: usize,
    pub writes: usize,
    pub gets: usize,
    pub stale_gets: usize,
    /// Changes that were acknowledged.
    pub acknowledged: usize,
    /// Reads that were served.
    pub read: usize,
    pub precondition_failed: usize,
    /// Refused: nothing happened.
    pub not_applied: usize,
    /// Changes without a response.
    pub unknown: usize,
    /// Reads without a response.
    pub unanswered: usize,
    /// The longest time without an acknowledged change, from the first call to the last return.
    pub longest_pause_ns: u64,
    /// From the first call to the last return.
    pub lasted_ns: u64,
}

/// The result of all checks.
#[derive(Debug, Clone, Serialize)]
pub struct Verdict {
    /// The numbers of requests and responses.
    pub counts: OperationCounts,
    /// How much of the log was seen.
    pub log: LogCoverage,
    /// Keys for which an order was found.
    pub keys_ordered: usize,
    /// Keys for which the search gave up. Nothing is proven for them, so the verdict does not hold.
    pub keys_given_up: Vec<String>,
    /// The violations that were found.
    pub violations: Vec<Violation>,
    /// Descriptions of the operations that the violations name.
    pub involved: BTreeMap<usize, String>,
}

impl Verdict {
    /// Whether all checks were completed and found nothing.
    pub fn holds(&self) -> bool {
        self.violations.is_empty() && self.keys_given_up.is_empty()
    }
}

/// Runs all checks on a history.
pub fn check_history(history: &History) -> Verdict {
    check_with_step_limit(history, STEPS_MAX)
}

pub(super) fn check_with_step_limit(history: &History, steps_max: u64) -> Verdict {
    let (writes, mut violations) = WriteMap::build(&history.operations);
    order::check(&writes, &mut violations);
    let log = log::check(history, &writes, &mut violations);
    let mut keys_ordered: usize = 0;
    let mut keys_given_up = Vec::new();
    for (key, finding) in linearizability::check(&writes, steps_max) {
        match finding {
            SearchResult::Linearizable => keys_ordered += 1,
            SearchResult::Inconclusive => keys_given_up.push(key.to_owned()),
            SearchResult::Violated(violation) => violations.push(violation),
        }
    }
    violations.sort_by_key(|violation| violation.rule);
    let involved = involved(history, &violations);
    let counts = count(history);
    Verdict {
        counts,
        log,
        keys_ordered,
        keys_given_up,
        violations,
        involved,
    }
}

/// The operations of the violations that are printed.
fn involved(history: &History, violations: &[Violation]) -> BTreeMap<usize, String> {
    let mut descriptions = BTreeMap::new();
    let reported = by_rule(violations).flat_map(|group| group.iter().take(REPORTED_MAX));
    for violation in reported {
        for &number in &violation.operations {
            if let Some(operation) = history.operations.get(number) {
                descriptions.insert(number, describe_operation(number, operation));
            }
        }
    }
    descriptions
}

/// Groups the violations of each rule. They must be sorted by rule.
fn by_rule(violations: &[Violation]) -> impl Iterator<Item = &[Violation]> {
    violations.chunk_by(|one, other| one.rule == other.rule)
}

fn count(history: &History) -> OperationCounts {
    let mut counts = OperationCounts {
        operations: history.operations.len(),
        ..OperationCounts::default()
    };
    let mut clients = BTreeSet::new();
    let mut keys = BTreeSet::new();
    let mut ack_times_ns = Vec::new();
    for operation in &history.operations {
        clients.insert(operation.client);
        keys.extend(operation.keys());
        let is_change = operation.change().is_some();
        let request_counter = match &operation.action {
            Action::Get {
                consistency: Consistency::Stale,
                ..
            } => &mut counts.stale_gets,
            Action::Get { .. } => &mut counts.gets,
            Action::Change(Change::Delete { .. }) => &mut counts.deletes,
            Action::Change(Change::Write { .. }) => &mut counts.writes,
            Action::Change(Change::Put { condition, .. }) if condition.is_none() => {
                &mut counts.puts
            }
            Action::Change(Change::Put { .. }) => &mut counts.conditional_puts,
        };
        *request_counter += 1;
        let outcome_counter = match operation.outcome {
            Outcome::Changed { .. } => {
                ack_times_ns.push(operation.return_ns);
                &mut counts.acknowledged
            }
            Outcome::Read { .. } => &mut counts.read,
            Outcome::PreconditionFailed { .. } => &mut counts.precondition_failed,
            Outcome::NotApplied => &mut counts.not_applied,
            Outcome::Unknown if is_change => &mut counts.unknown,
            Outcome::Unknown => &mut counts.unanswered,
        };
        *outcome_counter += 1;
    }
    counts.clients = clients.len();
    counts.keys = keys.len();

    let operations = history.operations.iter();
    let calls = operations.clone().map(|operation| operation.call_ns);
    let returns = operations.map(|operation| operation.return_ns);
    let start_ns = calls.min().unwrap_or(0);
    let end_ns = returns.max().unwrap_or(0);
    counts.lasted_ns = end_ns.saturating_sub(start_ns);
    // The times before the first and after the last acknowledgement are pauses too.
    ack_times_ns.extend([start_ns, end_ns]);
    counts.longest_pause_ns = longest_gap(ack_times_ns);
    counts
}

/// The longest time between two consecutive ones of these times.
fn longest_gap(mut times_ns: Vec<u64>) -> u64 {
    times_ns.sort_unstable();
    times_ns
        .array_windows::<2>()
        .map(|[earlier, later]| later.saturating_sub(*earlier))
        .max()
        .unwrap_or(0)
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.counts.fmt(f)?;
        self.fmt_checks(f)?;
        for group in by_rule(&self.violations) {
            let Some(first) = group.first() else { continue };
            let count = group.len();
            writeln!(f, "\nVIOLATION: {} ({count} found)", first.rule.as_str())?;
            for violation in group.iter().take(REPORTED_MAX) {
                self.fmt_violation(violation, f)?;
            }
        }
        Ok(())
    }
}

impl Verdict {
    fn fmt_violation(&self, violation: &Violation, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &violation.key {
            Some(key) => writeln!(f, "  - {}: {}", printable(key), violation.says)?,
            None => writeln!(f, "  - {}", violation.says)?,
        }
        for number in &violation.operations {
            if let Some(line) = self.involved.get(number) {
                writeln!(f, "      {line}")?;
            }
        }
        Ok(())
    }

    fn fmt_checks(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogCoverage {
            nodes,
            first,
            last,
            entries,
            ..
        } = &self.log;
        match (nodes, first, last) {
            (0, ..) => writeln!(f, "log       none was seen")?,
            (_, Some(first), Some(last)) => {
                writeln!(
                    f,
                    "log       {first} to {last} of {nodes} nodes, {entries} of this run"
                )?;
            }
            _ => writeln!(f, "log       empty on {nodes} nodes")?,
        }
        if self.log.replayed {
            let LogCoverage { reads, scans, .. } = self.log;
            writeln!(
                f,
                "replayed  {reads} reads and {scans} scans compared with the log"
            )?;
        } else if *nodes > 0 {
            let trimmed = self.log.trimmed;
            writeln!(
                f,
                "replayed  not: the log does not begin with the run ({trimmed} acknowledged \
                 writes are before its first entry)"
            )?;
        }
        writeln!(
            f,
            "ordered   {} of {} keys",
            self.keys_ordered, self.counts.keys
        )?;
        if let Some(key) = self.keys_given_up.first() {
            let count = self.keys_given_up.len();
            let key = printable(key);
            writeln!(
                f,
                "\nNOT PROVEN: the search for an order gave up on {count} keys, the first of them \
                 {key}; use fewer clients, or fewer operations for each key"
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for OperationCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            operations,
            clients,
            keys,
            lasted_ns,
            ..
        } = self;
        let lasted = format_seconds(*lasted_ns);
        writeln!(
            f,
            "run       {operations} operations, {clients} clients, {keys} keys, {lasted} s"
        )?;
        let list = |parts: &[(usize, &str)]| {
            let parts = parts.iter().filter(|(count, _)| *count > 0);
            parts
                .map(|(count, what)| format!("{count} {what}"))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let requests = list(&[
            (self.puts, "puts"),
            (self.conditional_puts, "conditional puts"),
            (self.deletes, "deletes"),
            (self.writes, "writes of several keys"),
            (self.gets, "linearizable gets"),
            (self.stale_gets, "stale gets"),
        ]);
        writeln!(f, "requests  {requests}")?;
        let outcomes = list(&[
            (self.acknowledged, "changes acknowledged"),
            (self.read, "reads served"),
            (self.precondition_failed, "preconditions failed"),
            (self.not_applied, "not applied"),
            (self.unknown, "changes unknown"),
            (self.unanswered, "reads without a response"),
        ]);
        writeln!(f, "outcomes  {outcomes}")?;
        writeln!(
            f,
            "pause     {} s without an acknowledgement",
            format_seconds(self.longest_pause_ns)
        )
    }
}
