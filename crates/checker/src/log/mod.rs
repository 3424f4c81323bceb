//! Checks the logs of the nodes against the responses that clients got, and against the keys.
//!
//! The logs must be read after the last response, each to the end of what its node had applied. At
//! least one of them must be from a node that had caught up.
//!
//! The entries must be in order, without gaps or duplicates, and equal on all nodes. Each
//! acknowledged write must be in the log once, at its index. The log must not have a write that was
//! reported as not applied, or one that no client requested. If the log is complete from the first
//! entry of the run, it is replayed: every read and every scan must show the result of the entries
//! up to its index.

mod replay;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::history::{Change, Entry, History, NodeLog, Operation, Outcome};
use super::violation::{Rule, Violation, describe_change, printable};
use super::write_map::WriteMap;

/// The entries of all nodes, by index.
type MergedLog<'a> = BTreeMap<u64, &'a Entry>;

/// Checks the logs and scans of a history against its operations. Without logs, nothing is checked
/// and [`LogCoverage::nodes`] is 0.
pub(super) fn check(
    history: &History,
    writes: &WriteMap<'_>,
    out: &mut Vec<Violation>,
) -> LogCoverage {
    if history.logs.is_empty() {
        return LogCoverage::default();
    }
    let violations_before = out.len();
    let merged = merge(&history.logs, out);
    let logs_agree = out.len() == violations_before;
    let owners = EntryOwners::build(writes, &merged, out);

    let first = merged.keys().next().copied();
    let last = merged.keys().next_back().copied();
    let is_complete = |log: &&NodeLog| {
        log.entries.first().map(|entry| entry.index) <= history.head.log_from
            && log.entries.last().map(|entry| entry.index) == last
    };
    let covers_start = match (first, history.head.log_from) {
        (Some(first), Some(run_start)) => first <= run_start,
        _ => false,
    };
    let mut coverage = LogCoverage {
        nodes: history.logs.len(),
        complete: history.logs.iter().filter(is_complete).count(),
        first,
        last,
        entries: merged
            .values()
            .filter(|entry| entry.change.is_some())
            .count(),
        trimmed: check_acknowledged(writes, &merged, &owners, out),
        replayed: logs_agree && covers_start,
        ..LogCoverage::default()
    };
    if coverage.replayed {
        replay::check(history, &merged, &owners.by_index, &mut coverage, out);
    }
    coverage
}

/// Merges the logs into one, and reports where they differ.
fn merge<'a>(logs: &'a [NodeLog], out: &mut Vec<Violation>) -> MergedLog<'a> {
    // Each entry, with the name of the first node that has shown it.
    let mut merged: BTreeMap<u64, (&'a Entry, &'a str)> = BTreeMap::new();
    for log in logs {
        check_contiguous(log, out);
        for entry in &log.entries {
            let (known, node) = *merged.entry(entry.index).or_insert((entry, &log.node));
            if known != entry {
                let message = format!(
                    "index {} is {} on {}, but {} on {}",
                    entry.index,
                    describe_entry(known),
                    printable(node),
                    describe_entry(entry),
                    printable(&log.node)
                );
                out.push(Violation::new(Rule::LogsDiffer, [], message));
            }
        }
    }
    let indexes: Vec<u64> = merged.keys().copied().collect();
    for [one, other] in indexes.array_windows::<2>() {
        if one.checked_add(1) != Some(*other) {
            let message = format!("no node shows the entries between index {one} and {other}");
            out.push(Violation::new(Rule::LogShape, [], message));
        }
    }
    merged
        .into_iter()
        .map(|(index, (entry, _))| (index, entry))
        .collect()
}

/// The log of a node must have no gap, no entry twice, and no decreasing term.
fn check_contiguous(NodeLog { node, entries }: &NodeLog, out: &mut Vec<Violation>) {
    let node = printable(node);
    for [before, entry] in entries.array_windows::<2>() {
        let one = before.index;
        let other = entry.index;
        if one.checked_add(1) != Some(other) {
            let message = format!("on {node} index {one} is followed by index {other}");
            out.push(Violation::new(Rule::LogShape, [], message));
        }
        let older = before.term;
        let newer = entry.term;
        if newer < older {
            let message = format!("on {node} the term decreases at {other}: {older} to {newer}");
            out.push(Violation::new(Rule::Term, [], message));
        }
    }
}

fn describe_entry(entry: &Entry) -> String {
    let what = entry
        .change
        .as_ref()
        .map_or_else(|| "something else".to_owned(), describe_change);
    format!("{what} of term {}", entry.term)
}

/// Which entry belongs to which operation.
struct EntryOwners {
    /// The number of the operation that each index belongs to.
    by_index: HashMap<u64, usize>,
    /// The index of each operation. If an operation has several, that is reported as a violation.
    positions: HashMap<usize, u64>,
}

impl EntryOwners {
    fn build(writes: &WriteMap<'_>, merged: &MergedLog<'_>, out: &mut Vec<Violation>) -> Self {
        let mut owners = Self {
            by_index: HashMap::new(),
            positions: HashMap::new(),
        };
        let mut unmatched: HashMap<&Change, Vec<u64>> = HashMap::new();
        for (index, entry) in merged {
            let Some(change) = &entry.change else {
                if let Some(number) = writes.operation_at(*index)
                    && is_empty_delete(writes, number)
                {
                    owners.record(writes, *index, number, out);
                }
                continue;
            };
            if let Some(number) = find_operation(writes, *index, change, out) {
                owners.record(writes, *index, number, out);
            } else if matches!(change, Change::Delete { .. }) {
                unmatched.entry(change).or_default().push(*index);
            }
        }
        check_unmatched_deletes(writes, &unmatched, out);
        owners
    }

    fn record(
        &mut self,
        writes: &WriteMap<'_>,
        index: u64,
        number: usize,
        out: &mut Vec<Violation>,
    ) {
        self.by_index.insert(index, number);
        if let Some(other) = self.positions.insert(number, index) {
            let message =
                format!("the change is in the log twice, at index {other} and at index {index}");
            out.push(Violation::new(Rule::Duplicate, [number], message));
        }
        let operation = writes.operations.get(number);
        if operation.is_some_and(Operation::is_reported_as_not_applied) {
            let message = format!(
                "the change was reported as not applied, but is in the log at index {index}"
            );
            out.push(Violation::new(Rule::NotApplied, [number], message));
        }
    }
}

/// Whether an operation is a delete that may have found no key.
fn is_empty_delete(writes: &WriteMap<'_>, number: usize) -> bool {
    let Some(operation) = writes.operations.get(number) else {
        return false;
    };
    let Outcome::Changed { existed, .. } = operation.outcome else {
        return false;
    };
    matches!(operation.change(), Some(Change::Delete { .. })) && existed != Some(true)
}

/// Finds the operation of an entry: by its value, or by the index of an acknowledged delete.
/// Reports a violation if the entry sets a value that no client requested.
fn find_operation(
    writes: &WriteMap<'_>,
    index: u64,
    change: &Change,
    out: &mut Vec<Violation>,
) -> Option<usize> {
    let has_requested_change = |number: &usize| {
        let requested = writes.operations.get(*number).and_then(Operation::change);
        requested.is_some_and(|requested| is_same_change(requested, change))
    };
    if let Change::Delete { .. } = change {
        return writes.operation_at(index).filter(has_requested_change);
    }

    let (key, value) = change.effects().next()?;
    let writer = writes.writer(value?).map(|writer| writer.number);
    if let Some(number) = writer
        && has_requested_change(&number)
    {
        return Some(number);
    }
    let message = format!(
        "index {index} is {}, but no client requested it",
        describe_change(change)
    );
    out.push(Violation::new(Rule::Phantom, writer, message).with_key(key));
    None
}

/// Whether two changes have the same effects, in any order. A record does not show the request.
fn is_same_change(one: &Change, other: &Change) -> bool {
    one.effects().collect::<BTreeSet<_>>() == other.effects().collect()
}

/// Deletes have no value that identifies them. Those without an acknowledgement must belong to
/// operations with an unknown outcome.
fn check_unmatched_deletes(
    writes: &WriteMap<'_>,
    unmatched: &HashMap<&Change, Vec<u64>>,
    out: &mut Vec<Violation>,
) {
    if unmatched.is_empty() {
        return;
    }
    // The changes with an unknown outcome, by their effects.
    let mut unknown: HashMap<Vec<_>, Vec<usize>> = HashMap::new();
    for (number, operation) in writes.operations.iter().enumerate() {
        if operation.outcome == Outcome::Unknown
            && let Some(change) = operation.change()
        {
            let effects = change.effects().collect();
            unknown.entry(effects).or_default().push(number);
        }
    }
    for (change, indexes) in unmatched {
        let effects: Vec<_> = change.effects().collect();
        let candidates = unknown.get(&effects).map(Vec::as_slice).unwrap_or_default();
        let logged = indexes.len();
        let requested = candidates.len();
        if logged > requested {
            let what = describe_change(change);
            let message = format!(
                "{what} is in the log {logged} times (at {indexes:?}), not counting the \
                 acknowledged ones, but only {requested} operations can explain this"
            );
            let involved = candidates.iter().copied();
            out.push(Violation::new(Rule::Duplicate, involved, message));
        }
    }
}

/// Each write that is known to have happened must be in the log, at its index. Returns how many are
/// before the first index.
fn check_acknowledged(
    writes: &WriteMap<'_>,
    merged: &MergedLog<'_>,
    owners: &EntryOwners,
    out: &mut Vec<Violation>,
) -> usize {
    let position = |number| Some((number, writes.position(number)?));
    let positions = (0..writes.operations.len()).filter_map(position);
    let (Some((first, _)), Some((last, _))) = (merged.first_key_value(), merged.last_key_value())
    else {
        return positions.count();
    };
    let mut trimmed = 0;
    for (number, position) in positions {
        if position.index < *first {
            trimmed += 1;
            continue;
        }
        let claim = match position.seen_by {
            None => format!("the write was acknowledged at index {}", position.index),
            Some(read) => format!("#{read} read the write with index {}", position.index),
        };
        let is_owner = owners.by_index.get(&position.index) == Some(&number);
        let found = match merged.get(&position.index) {
            None => format!("but the logs ({first} to {last}) do not have this index"),
            Some(entry) if is_owner => match position.term {
                Some(term) if term != entry.term => {
                    format!("in term {term}, but the log says term {}", entry.term)
                }
                _ => continue,
            },
            Some(entry) => match owners.positions.get(&number) {
                Some(other) => format!("but the log has it at index {other}"),
                None => format!("but the log has {} there", describe_entry(entry)),
            },
        };
        let involved = [number].into_iter().chain(position.seen_by);
        let message = format!("{claim}, {found}");
        out.push(Violation::new(Rule::Lost, involved, message));
    }
    trimmed
}

/// How much of the log was seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct LogCoverage {
    /// How many nodes showed their log.
    pub nodes: usize,
    /// How many of them showed every entry from the first one of the run to the last one.
    pub complete: usize,
    /// The first index that was seen.
    pub first: Option<u64>,
    /// The last index that was seen.
    pub last: Option<u64>,
    /// Entries of this run.
    pub entries: usize,
    /// Acknowledged writes before the first index. They were trimmed and are not checked.
    pub trimmed: usize,
    /// Whether the log was replayed.
    pub replayed: bool,
    /// Reads that the replay has checked.
    pub reads: usize,
    /// Scans that the replay has checked.
    pub scans: usize,
}
