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

use std::collections::{BTreeMap, HashMap};

use super::facts::Facts;
use super::history::{Change, Entry, History, NodeLog, Outcome};
use super::verdict::Coverage;
use super::violation::{Rule, Violation, change_text, shown};

/// The entries of all nodes, by index.
type Merged<'a> = BTreeMap<u64, &'a Entry>;

/// Checks the logs and scans of a history against its operations. Without logs, nothing is checked
/// and [`Coverage::nodes`] is 0.
pub(super) fn check(history: &History, facts: &Facts<'_>, out: &mut Vec<Violation>) -> Coverage {
    if history.logs.is_empty() {
        return Coverage::default();
    }
    let known = out.len();
    let merged = merge(&history.logs, out);
    let has_no_gap = out.len() == known;
    let first = merged.keys().next().copied();
    let last = merged.keys().next_back().copied();
    let is_complete = |log: &&NodeLog| {
        log.entries.first().map(|entry| entry.index) <= history.head.log_from
            && log.entries.last().map(|entry| entry.index) == last
    };
    let written = Written::of(facts, &merged, out);
    let begins = history.head.log_from.zip(first).is_some_and(|(from, first)| first <= from);
    let mut coverage = Coverage {
        nodes: history.logs.len(),
        complete: history.logs.iter().filter(is_complete).count(),
        first,
        last,
        entries: merged.values().filter(|entry| entry.change.is_some()).count(),
        trimmed: acknowledged(facts, &merged, &written, out),
        replayed: has_no_gap && begins,
        ..Coverage::default()
    };
    if coverage.replayed {
        replay::check(history, &merged, &written.by_index, &mut coverage, out);
    }
    coverage
}

/// Merges the logs into one, and reports where they differ.
fn merge<'a>(logs: &'a [NodeLog], out: &mut Vec<Violation>) -> Merged<'a> {
    let mut merged: BTreeMap<u64, (&'a Entry, &'a str)> = BTreeMap::new();
    for log in logs {
        shape(log, out);
        for entry in &log.entries {
            let (known, node) = *merged.entry(entry.index).or_insert((entry, &log.node));
            if known != entry {
                let says = format!(
                    "index {} is {} on {}, but {} on {}",
                    entry.index,
                    entry_text(known),
                    shown(node),
                    entry_text(entry),
                    shown(&log.node)
                );
                out.push(Violation::new(Rule::LogsDiffer, [], says));
            }
        }
    }
    let indexes: Vec<u64> = merged.keys().copied().collect();
    for [one, other] in indexes.array_windows::<2>() {
        if one.checked_add(1) != Some(*other) {
            let says = format!("no node shows the entries between index {one} and {other}");
            out.push(Violation::new(Rule::LogShape, [], says));
        }
    }
    merged.into_iter().map(|(index, (entry, _))| (index, entry)).collect()
}

/// The log of a node must have no gap, no entry twice, and no decreasing term.
fn shape(NodeLog { node, entries }: &NodeLog, out: &mut Vec<Violation>) {
    let node = shown(node);
    for [before, entry] in entries.array_windows::<2>() {
        let (one, other) = (before.index, entry.index);
        if one.checked_add(1) != Some(other) {
            let says = format!("on {node} index {one} is followed by index {other}");
            out.push(Violation::new(Rule::LogShape, [], says));
        }
        let (older, newer) = (before.term, entry.term);
        if newer < older {
            let says = format!("on {node} the term decreases at {other}: {older} to {newer}");
            out.push(Violation::new(Rule::Term, [], says));
        }
    }
}

fn entry_text(entry: &Entry) -> String {
    let what = entry.change.as_ref().map_or_else(|| "something else".to_owned(), change_text);
    format!("{what} of term {}", entry.term)
}

/// Which entry belongs to which operation.
struct Written {
    by_index: HashMap<u64, usize>,
    /// The index of each operation. If an operation has several, that is reported as a violation.
    places: HashMap<usize, u64>,
}

impl Written {
    fn of(facts: &Facts<'_>, merged: &Merged<'_>, out: &mut Vec<Violation>) -> Self {
        let mut written = Self { by_index: HashMap::new(), places: HashMap::new() };
        let mut nameless: HashMap<&Change, Vec<u64>> = HashMap::new();
        for (index, entry) in merged {
            let Some(change) = &entry.change else { continue };
            if let Some(number) = identify(facts, *index, change, out) {
                written.place(facts, *index, number, out);
            } else if matches!(change, Change::Delete { .. }) {
                nameless.entry(change).or_default().push(*index);
            }
        }
        nameless_deletes(facts, &nameless, out);
        written
    }

    fn place(&mut self, facts: &Facts<'_>, index: u64, number: usize, out: &mut Vec<Violation>) {
        self.by_index.insert(index, number);
        if let Some(other) = self.places.insert(number, index) {
            let says =
                format!("the change is in the log twice, at index {other} and at index {index}");
            out.push(Violation::new(Rule::Duplicate, [number], says));
        }
        let outcome = facts.operations.get(number).map(|operation| &operation.outcome);
        if outcome == Some(&Outcome::NotApplied) {
            let says = format!(
                "the change was reported as not applied, but is in the log at index {index}"
            );
            out.push(Violation::new(Rule::NotApplied, [number], says));
        }
    }
}

/// Finds the operation of an entry: by its value, or by the index of an acknowledged delete.
fn identify(
    facts: &Facts<'_>,
    index: u64,
    change: &Change,
    out: &mut Vec<Violation>,
) -> Option<usize> {
    let asked = |number: usize| facts.operations.get(number).and_then(|one| one.change());
    if let Change::Delete { .. } = change {
        return facts.at(index).filter(|number| asked(*number) == Some(change));
    }
    let (key, value) = change.effects().next()?;
    let writer = facts.writer(value?);
    let Some((number, _)) =
        writer.filter(|(number, _)| asked(*number).is_some_and(|asked| same(asked, change)))
    else {
        let says = format!("index {index} is {}, but no client requested it", change_text(change));
        let involved = writer.map(|(number, _)| number);
        out.push(Violation::new(Rule::Phantom, involved, says).of_key(key));
        return None;
    };
    Some(number)
}

/// Whether two changes are the same. The order of pairs in one entry does not matter.
fn same(one: &Change, other: &Change) -> bool {
    match (one, other) {
        (Change::Write { pairs: one }, Change::Write { pairs: other }) => {
            let (mut one, mut other) = (one.clone(), other.clone());
            one.sort();
            other.sort();
            one == other
        }
        (one, other) => one == other,
    }
}

/// Deletes have no value that identifies them. Those without an acknowledgement must belong to
/// operations with an unknown outcome or a failed precondition.
fn nameless_deletes(
    facts: &Facts<'_>,
    nameless: &HashMap<&Change, Vec<u64>>,
    out: &mut Vec<Violation>,
) {
    if nameless.is_empty() {
        return;
    }
    let mut possible: HashMap<&Change, Vec<usize>> = HashMap::new();
    for (number, operation) in facts.operations.iter().enumerate() {
        let may =
            matches!(operation.outcome, Outcome::Unknown | Outcome::PreconditionFailed { .. });
        if let Some(change) = operation.change().filter(|_| may) {
            possible.entry(change).or_default().push(number);
        }
    }
    for (change, indexes) in nameless {
        let possible = possible.get(change).map_or(&[][..], Vec::as_slice);
        if indexes.len() > possible.len() {
            let (what, there, asked) = (change_text(change), indexes.len(), possible.len());
            let says = format!(
                "{what} is in the log {there} times (at {indexes:?}), not counting the \
                 acknowledged ones, but only {asked} operations can explain this"
            );
            out.push(Violation::new(Rule::Duplicate, possible.iter().copied(), says));
        }
    }
}

/// Each write that is known to have happened must be in the log, at its index. Returns how many are
/// before the first index.
fn acknowledged(
    facts: &Facts<'_>,
    merged: &Merged<'_>,
    written: &Written,
    out: &mut Vec<Violation>,
) -> usize {
    let place = |number| Some((number, facts.place(number)?));
    let places = (0..facts.operations.len()).filter_map(place);
    let (Some((first, _)), Some((last, _))) = (merged.first_key_value(), merged.last_key_value())
    else {
        return places.count();
    };
    let mut trimmed = 0;
    for (number, place) in places {
        if place.index < *first {
            trimmed += 1;
            continue;
        }
        let told = match place.seen_by {
            None => format!("the write was acknowledged at index {}", place.index),
            Some(read) => format!("#{read} read the write with index {}", place.index),
        };
        let found = match (written.by_index.get(&place.index), merged.get(&place.index)) {
            (Some(at), Some(entry)) if *at == number => match place.term {
                Some(term) if term != entry.term => {
                    format!("in term {term}, but the log says term {}", entry.term)
                }
                _ => continue,
            },
            (_, None) => format!("but the logs ({first} to {last}) do not have this index"),
            (_, Some(entry)) => match written.places.get(&number) {
                Some(other) => format!("but the log has it at index {other}"),
                None => format!("but the log has {} there", entry_text(entry)),
            },
        };
        let involved = [number].into_iter().chain(place.seen_by);
        out.push(Violation::new(Rule::Lost, involved, format!("{told}, {found}")));
    }
    trimmed
}
