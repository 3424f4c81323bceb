//! Replays the log: applies the entries in order, as a node does, and compares the results.

use std::collections::HashMap;

use super::MergedLog;
use crate::history::{Change, History, Operation, Outcome, Scan, ScannedKey, VersionedValue};
use crate::verdict::LogCoverage;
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
struct State<'a>(HashMap<&'a str, KeyState<'a>>);

impl<'a> State<'a> {
    fn modified(&self, key: &str) -> Option<u64> {
        self.0.get(key).map(|stored| stored.modified)
    }

    fn apply(&mut self, index: u64, change: &'a Change) {
        for (key, value) in change.effects() {
            let before = self.0.remove(key);
            if let Some(value) = value {
                let created = before.map_or(index, |before| before.created);
                let version = before.map_or(0, |before| before.version).saturating_add(1);
                self.0.insert(
                    key,
                    KeyState {
                        value,
                        modified: index,
                        created,
                        version,
                    },
                );
            }
        }
    }
}

/// What must be compared after an index was applied.
enum Checkpoint<'a> {
    Read(usize, &'a str, Option<&'a VersionedValue>),
    Scan(&'a Scan),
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
        while let Some((_, checkpoint)) = checkpoints.next_if(|(at, _)| at < index) {
            compare(&state, &checkpoint, coverage, out);
        }
        let number = by_index.get(index);
        let operation = number.and_then(|number| history.operations.get(*number));
        // An entry that belongs to an operation, but has no change, is a delete of a missing key.
        let Some(change) = entry.change.as_ref().or_else(|| operation?.change()) else {
            continue;
        };
        let key = change.effects().next().map_or("", |(key, _)| key);
        let before = state.modified(key);
        let changed = entry.change.is_some() || before.is_none();
        if changed {
            state.apply(*index, change);
        }
        if let Some((number, operation)) = number.zip(operation)
            && let Some(message) = outcome_mismatch(operation, changed, before)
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
        let read = if let Checkpoint::Read(number, ..) = checkpoint {
            Some(number)
        } else {
            None
        };
        out.push(Violation::new(Rule::Replay, read, message));
    }
}

/// Reads and scans, ordered by their index.
fn checkpoints(history: &History) -> Vec<(u64, Checkpoint<'_>)> {
    let reads = history
        .operations
        .iter()
        .enumerate()
        .filter_map(|(number, operation)| {
            let (key, _) = operation.read_key()?;
            match &operation.outcome {
                Outcome::Read { index, found } => {
                    Some((*index, Checkpoint::Read(number, key, found.as_ref())))
                }
                _ => None,
            }
        });
    let scans = history
        .scans
        .iter()
        .map(|scan| (scan.index, Checkpoint::Scan(scan)));
    let mut checkpoints: Vec<_> = reads.chain(scans).collect();
    checkpoints.sort_by_key(|(index, _)| *index);
    checkpoints
}

/// Explains how a response contradicts the replay of its entry.
fn outcome_mismatch(operation: &Operation, changed: bool, before: Option<u64>) -> Option<String> {
    match &operation.outcome {
        Outcome::Changed { .. } if !changed => {
            Some("the delete was acknowledged, but its record has no change".to_owned())
        }
        Outcome::Changed {
            existed: Some(existed),
            ..
        } if *existed != before.is_some() => {
            let was = if *existed { "existed" } else { "did not exist" };
            Some(format!(
                "the response says that the key {was}, but the log says otherwise"
            ))
        }
        _ if changed && !operation.change()?.condition().holds(before) => {
            Some("the change was applied, but its condition did not hold".to_owned())
        }
        _ => None,
    }
}

fn compare(
    state: &State<'_>,
    checkpoint: &Checkpoint<'_>,
    coverage: &mut LogCoverage,
    out: &mut Vec<Violation>,
) {
    match checkpoint {
        Checkpoint::Read(number, key, found) => {
            coverage.reads += 1;
            let stored = state.0.get(key);
            let read = found.map(
                |VersionedValue {
                     value,
                     modify_index,
                 }| KeyState {
                    value,
                    modified: *modify_index,
                    ..stored.copied().unwrap_or_default()
                },
            );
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
    for ScannedKey {
        key,
        value,
        modify_index,
        create_index,
        version,
    } in &scan.items
    {
        let log = state.0.get(key.as_str()).copied().unwrap_or_default();
        let stored = KeyState {
            value,
            modified: *modify_index,
            created: create_index.unwrap_or(log.created),
            version: version.unwrap_or(log.version),
        };
        scanned.insert(key, stored);
    }
    let mut keys: Vec<&str> = scanned.keys().chain(state.0.keys()).copied().collect();
    keys.sort_unstable();
    let key = keys
        .into_iter()
        .find(|key| scanned.get(key) != state.0.get(key))?;
    let message = format!(
        "at index {} {} has {}, but the log says {}",
        scan.index,
        printable(&scan.node),
        describe_key(scanned.get(key)),
        describe_key(state.0.get(key))
    );
    Some(Violation::new(Rule::Replay, [], message).with_key(key))
}
