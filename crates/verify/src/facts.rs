//! Maps each value and each log index to the operation that wrote it.
//!
//! All checks use this map. Building it already reveals some violations.

use std::collections::HashMap;

use super::history::{Action, Change, Consistency, Found, Operation, Outcome};
use super::violation::{Rule, Violation, shown};

/// The position of a write in the log, and how it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub index: u64,
    /// Known for acknowledged writes only.
    pub term: Option<u64>,
    /// The read that showed the write, if there was no acknowledgement.
    pub seen_by: Option<usize>,
}

/// The writer of each value, and the log position of each write.
pub(super) struct Facts<'a> {
    pub operations: &'a [Operation],
    /// For each value: the operation that wrote it, and the key.
    writers: HashMap<&'a str, (usize, &'a str)>,
    /// For each operation that is known to have changed something: its position.
    places: HashMap<usize, LogPosition>,
    at: HashMap<u64, usize>,
}

impl<'a> Facts<'a> {
    /// Builds the map, and returns the violations found on the way.
    pub(super) fn gather(operations: &'a [Operation]) -> (Self, Vec<Violation>) {
        let mut found = Vec::new();
        let (writers, places, at) = (HashMap::new(), HashMap::new(), HashMap::new());
        let mut facts = Self { operations, writers, places, at };
        for (number, operation) in operations.iter().enumerate() {
            facts.take_values(number, operation, &mut found);
            if let Outcome::Changed { index, term, .. } = operation.outcome {
                let place = LogPosition { index, term: Some(term), seen_by: None };
                facts.put_at(number, place, &mut found);
            }
        }
        for (number, operation) in operations.iter().enumerate() {
            facts.take_read(number, operation, &mut found);
        }
        (facts, found)
    }

    /// The operation that wrote this value, and the key.
    pub(super) fn writer(&self, value: &str) -> Option<(usize, &'a str)> {
        self.writers.get(value).copied()
    }

    /// The operation with this index.
    pub(super) fn at(&self, index: u64) -> Option<usize> {
        self.at.get(&index).copied()
    }

    /// The log position of an operation, if it is known.
    pub(super) fn place(&self, number: usize) -> Option<LogPosition> {
        self.places.get(&number).copied()
    }

    fn take_values(&mut self, number: usize, operation: &'a Operation, out: &mut Vec<Violation>) {
        if operation.return_ns < operation.call_ns {
            let why = "the operation returned before it was called";
            out.push(Violation::new(Rule::Flaw, [number], why));
        }
        if !operation.is_sound() {
            out.push(Violation::new(Rule::Flaw, [number], "the response does not match the request"));
        }
        for (key, value) in operation.change().into_iter().flat_map(Change::effects) {
            let Some(value) = value else { continue };
            if let Some((other, _)) = self.writer(value) {
                let value = shown(value);
                let why =
                    format!("{value} is written twice, but each value must identify its write");
                out.push(Violation::new(Rule::Flaw, [other, number], why));
            } else {
                self.writers.insert(value, (number, key));
            }
        }
    }

    fn put_at(&mut self, number: usize, place: LogPosition, out: &mut Vec<Violation>) {
        self.places.insert(number, place);
        let other = *self.at.entry(place.index).or_insert(number);
        if other != number {
            let why = format!("two writes have index {}", place.index);
            let involved = [other, number].into_iter().chain(place.seen_by);
            out.push(Violation::new(Rule::Duplicate, involved, why));
        }
    }

    /// Compares a value that was read with its write, and learns the write's position.
    fn take_read(&mut self, number: usize, read: &Operation, out: &mut Vec<Violation>) {
        let (Some((key, _)), Some(seen)) = (read.read_key(), read.found()) else { return };
        let value = shown(&seen.value);
        let Some((writer, of)) = self.writer(&seen.value) else {
            let why = format!("{value} was read, but no client wrote it");
            out.push(Violation::new(Rule::Phantom, [number], why).of_key(key));
            return;
        };
        let Some(write) = self.operations.get(writer) else { return };
        let mut wrong = |rule: Rule, why: String| {
            out.push(Violation::new(rule, [writer, number], why).of_key(key));
        };
        if of != key {
            let of = shown(of);
            wrong(Rule::Phantom, format!("{value} was read, but it was written to {of}"));
            return;
        }
        if write.call_ns > read.return_ns {
            wrong(Rule::Future, format!("{value} was read before its write was sent"));
        }
        if matches!(write.outcome, Outcome::NotApplied | Outcome::PreconditionFailed { .. }) {
            let why = format!("{value} was read, but its write was reported as not applied");
            wrong(Rule::NotApplied, why);
            return;
        }
        let index = seen.modify_index;
        match self.place(writer) {
            None => {
                self.put_at(writer, LogPosition { index, term: None, seen_by: Some(number) }, out);
            }
            Some(place) if place.index != index => {
                let why = format!(
                    "{value} was read with index {index}, but its write has index {}: it happened \
                     twice",
                    place.index
                );
                let involved = [Some(writer), place.seen_by, Some(number)].into_iter().flatten();
                out.push(Violation::new(Rule::Duplicate, involved, why).of_key(key));
            }
            Some(_) => {}
        }
    }
}

impl Operation {
    /// The key of a read, and its consistency.
    pub(super) fn read_key(&self) -> Option<(&str, Consistency)> {
        match &self.action {
            Action::Get { key, consistency } => Some((key, *consistency)),
            Action::Change(_) => None,
        }
    }

    /// The key that a read has found.
    pub(super) fn found(&self) -> Option<&Found> {
        match &self.outcome {
            Outcome::Read { found, .. } => found.as_ref(),
            _ => None,
        }
    }

    /// The change, if the operation is one.
    pub(super) fn change(&self) -> Option<&Change> {
        match &self.action {
            Action::Change(change) => Some(change),
            Action::Get { .. } => None,
        }
    }

    /// Whether the response matches the request.
    fn is_sound(&self) -> bool {
        match (&self.action, &self.outcome) {
            (_, Outcome::Unknown | Outcome::NotApplied)
            | (Action::Get { .. }, Outcome::Read { .. })
            | (Action::Change(_), Outcome::Changed { .. }) => true,
            (Action::Change(change), Outcome::PreconditionFailed { .. }) => {
                !change.condition().is_none()
            }
            _ => false,
        }
    }
}
