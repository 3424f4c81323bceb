//! Replays the log: applies the entries in order, as a node does, and compares the results.

use std::collections::HashMap;

use super::{LogCoverage, MergedLog};
use crate::history::{Change, History, Operation, Outcome, Scan, VersionedValue};
use crate::violation::{Rule, Violation, printable};

/// A key after the entries that were applied so far, or as a node showed it.
#[derive(Clone, Copy, Default, PartialEq)]
struct KeyState<'a> {
    value: &'a str,
    modified: u64,
    created: u64,
    /// 0 if it is not known.
    version: u64,
}

#[derive(Default)]
struct State<'a> {
    keys: HashMap<&'a str, KeyState<'a>>,
}

impl<'a> State<'a> {
    fn modified(&self, key: &str) -> Option<u64> {
        self.keys.get(key).map(|stored| stored.modified)
    }

    fn apply(&mut self, index: u64, change: &'a Change) {
        for (key, value) in change.effects() {
            let before = self.keys.remove(key);
            if let Some(value) = value {
                let created = before.map_or(index, |before| before.created);
                let version = before.map_or(0, |before| before.version).saturating_add(1);
                let after = KeyState {
                    value,
                    modified: index,
                    created,
                    version,
                };
                self.keys.insert(key, after);
            }
        }
    }
}

/// What must be compared after an index was applied.
enum Checkpoint<'a> {
    Read {
        /// The number of the operation.
        number: usize,
        key: &'a str,
        found: Option<&'a VersionedValue>,
    },
    Scan(&'a Scan),
}

/// Whether the replay has applied the change of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replayed {
    Applied,
    /// The entry belongs to a delete, but has no change, although the key existed.
    Skipped,
}

/// Compares every read and every scan with the result of the log.
pub(super) fn check(
    history: &History,
    merged: &MergedLog<'_>,
    by_index: &HashMap<u64, usize>,
    coverage: &mut LogCoverage,
    out: &mut Vec<Violation>,
) {
    let mut checkpoints = checkpoints(history).into_iter().peekable();
    let mut state = State::default();
    for (index, entry) in merged {
        // Reads and scans at earlier indexes must see the state before this entry.
        while let Some((_, checkpoint)) = checkpoints.next_if(|(at, _)| at < index) {
            compare(&state, &checkpoint, coverage, out);
        }
        let number = by_index.get(index);
        let operation = number.and_then(|number| history.operations.get(*number));
        // An entry that belongs to an operation, but has no change, is a delete of a missing key.
        // If the key does exist, the entry is skipped, and `outcome_mismatch` reports it.
        let Some(change) = entry.change.as_ref().or_else(|| operation?.change()) else {
            continue;
        };
        let key = change.effects().next().map_or("", |(key, _)| key);
        let before = state.modified(key);
        let replayed = if entry.change.is_some() || before.is_none() {
            state.apply(*index, change);
            Replayed::Applied
        } else {
            Replayed::Skipped
        };
        if let Some((number, operation)) = number.zip(operation)
            && let Some(message) = outcome_mismatch(operation, replayed, before)
        {
            let message = format!("{message} at index {index}");
            out.push(Violation::new(Rule::Replay, [*number], message).with_key(key));
        }
    }

    let last = merged.keys().next_back().copied().unwrap_or(0);
    for (index, checkpoint) in checkpoints {
        if index <= last {
            compare(&state, &checkpoint, coverage, out);
            continue;
        }
        let message = format!("data was read at index {index}, but the log ends at {last}");
        let read = match checkpoint {
            Checkpoint::Read { number, .. } => Some(number),
            Checkpoint::Scan(_) => None,
        };
        out.push(Violation::new(Rule::Replay, read, message));
    }
}

/// Reads and scans, ordered by their index.
fn checkpoints(history: &History) -> Vec<(u64, Checkpoint<'_>)> {
    let mut checkpoints = Vec::new();
    for (number, operation) in history.operations.iter().enumerate() {
        if let Some((key, _)) = operation.read_key()
            && let Outcome::Read { index, found } = &operation.outcome
        {
            let found = found.as_ref();
            checkpoints.push((*index, Checkpoint::Read { number, key, found }));
        }
    }
    for scan in &history.scans {
        checkpoints.push((scan.index, Checkpoint::Scan(scan)));
    }
    checkpoints.sort_by_key(|(index, _)| *index);
    checkpoints
}

/// Explains how a response contradicts the replay of its entry. `before` is the index of the key's
/// last change before that entry, if the key existed.
fn outcome_mismatch(
    operation: &Operation,
    replayed: Replayed,
    before: Option<u64>,
) -> Option<String> {
    if let Outcome::Changed { existed, .. } = operation.outcome {
        if replayed == Replayed::Skipped {
            return Some("the delete was acknowledged, but its record has no change".to_owned());
        }
        if let Some(existed) = existed
            && existed != before.is_some()
        {
            let was = if existed { "existed" } else { "did not exist" };
            return Some(format!(
                "the response says that the key {was}, but the log says otherwise"
            ));
        }
    }
    let condition = operation.change()?.condition();
    if replayed == Replayed::Applied && !condition.holds(before) {
        return Some("the change was applied, but its condition did not hold".to_owned());
    }
    None
}

/// Reports where a read or a scan differs from `state`, and counts it in `coverage`.
fn compare(
    state: &State<'_>,
    checkpoint: &Checkpoint<'_>,
    coverage: &mut LogCoverage,
    out: &mut Vec<Violation>,
) {
    match checkpoint {
        Checkpoint::Read { number, key, found } => {
            coverage.reads += 1;
            let stored = state.keys.get(key);
            // A read shows neither the creation nor the version, so the log supplies them.
            let read = found.map(|found| KeyState {
                value: &found.value,
                modified: found.modify_index,
                ..stored.copied().unwrap_or_default()
            });
            if read.as_ref() != stored {
                let read = describe_key(read.as_ref());
                let stored = describe_key(stored);
                let message = format!("the read shows {read}, but the log says {stored}");
                out.push(Violation::new(Rule::Replay, [*number], message).with_key(*key));
            }
        }
        Checkpoint::Scan(scan) => {
            coverage.scans += 1;
            out.extend(scan_mismatch(state, scan));
        }
    }
}

fn describe_key(stored: Option<&KeyState<'_>>) -> String {
    match stored {
        None => "nothing".to_owned(),
        Some(KeyState {
            value,
            modified,
            version: 0,
            ..
        }) => {
            format!("{}, changed at {modified}", printable(value))
        }
        Some(KeyState {
            value,
            modified,
            created,
            version,
        }) => {
            let value = printable(value);
            format!("{value}, changed at {modified}, created at {created}, version {version}")
        }
    }
}

/// The first key of a scan that differs from the log.
fn scan_mismatch(state: &State<'_>, scan: &Scan) -> Option<Violation> {
    let mut scanned: HashMap<&str, KeyState<'_>> = HashMap::new();
    for item in &scan.items {
        // The log supplies the fields that are not to be checked.
        let logged = state
            .keys
            .get(item.key.as_str())
            .copied()
            .unwrap_or_default();
        let shown = KeyState {
            value: &item.value,
            modified: item.modify_index,
            created: item.create_index.unwrap_or(logged.created),
            version: item.version.unwrap_or(logged.version),
        };
        scanned.insert(&item.key, shown);
    }
    let mut keys: Vec<&str> = scanned.keys().chain(state.keys.keys()).copied().collect();
    keys.sort_unstable();
    let key = keys
        .into_iter()
        .find(|key| scanned.get(key) != state.keys.get(key))?;
    let message = format!(
        "at index {} {} has {}, but the log says {}",
        scan.index,
        printable(&scan.node),
        describe_key(scanned.get(key)),
        describe_key(state.keys.get(key))
    );
    Some(Violation::new(Rule::Replay, [], message).with_key(key))
}
