//! Maps each value and each log index to the operation that wrote it.
//!
//! All checks use this map. Building it already reveals some violations.

use std::collections::HashMap;

use super::history::{Action, Change, Consistency, Operation, Outcome, VersionedValue};
use super::violation::{Rule, Violation, printable};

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
pub(super) struct WriteMap<'a> {
    pub operations: &'a [Operation],
    /// For each value: the operation that wrote it, and the key.
    writers: HashMap<&'a str, (usize, &'a str)>,
    /// For each operation that is known to have changed something: its position.
    positions: HashMap<usize, LogPosition>,
    operation_at: HashMap<u64, usize>,
}

impl<'a> WriteMap<'a> {
    /// Builds the map, and returns the violations found on the way.
    pub(super) fn build(operations: &'a [Operation]) -> (Self, Vec<Violation>) {
        let mut violations = Vec::new();
        let writers = HashMap::new();
        let positions = HashMap::new();
        let operation_at = HashMap::new();
        let mut writes = Self {
            operations,
            writers,
            positions,
            operation_at,
        };
        for (number, operation) in operations.iter().enumerate() {
            writes.record_values(number, operation, &mut violations);
            if let Outcome::Changed { index, term, .. } = operation.outcome {
                let position = LogPosition {
                    index,
                    term: Some(term),
                    seen_by: None,
                };
                writes.record_position(number, position, &mut violations);
            }
        }
        for (number, operation) in operations.iter().enumerate() {
            writes.record_read(number, operation, &mut violations);
        }
        (writes, violations)
    }

    /// The operation that wrote this value, and the key.
    pub(super) fn writer(&self, value: &str) -> Option<(usize, &'a str)> {
        self.writers.get(value).copied()
    }

    /// The operation with this index.
    pub(super) fn operation_at(&self, index: u64) -> Option<usize> {
        self.operation_at.get(&index).copied()
    }

    /// The log position of an operation, if it is known.
    pub(super) fn position(&self, number: usize) -> Option<LogPosition> {
        self.positions.get(&number).copied()
    }

    fn record_values(&mut self, number: usize, operation: &'a Operation, out: &mut Vec<Violation>) {
        if operation.return_ns < operation.call_ns {
            let message = "the operation returned before it was called";
            out.push(Violation::new(Rule::Flaw, [number], message));
        }
        if !operation.is_well_formed() {
            out.push(Violation::new(
                Rule::Flaw,
                [number],
                "the response does not match the request",
            ));
        }
        for (key, value) in operation.change().into_iter().flat_map(Change::effects) {
            let Some(value) = value else { continue };
            if let Some((other, _)) = self.writer(value) {
                let value = printable(value);
                let message =
                    format!("{value} is written twice, but each value must identify its write");
                out.push(Violation::new(Rule::Flaw, [other, number], message));
            } else {
                self.writers.insert(value, (number, key));
            }
        }
    }

    fn record_position(&mut self, number: usize, position: LogPosition, out: &mut Vec<Violation>) {
        self.positions.insert(number, position);
        let other = *self.operation_at.entry(position.index).or_insert(number);
        if other != number {
            let message = format!("two writes have index {}", position.index);
            let involved = [other, number].into_iter().chain(position.seen_by);
            out.push(Violation::new(Rule::Duplicate, involved, message));
        }
    }

    /// Compares a value that was read with its write, and learns the write's position.
    fn record_read(&mut self, number: usize, read: &Operation, out: &mut Vec<Violation>) {
        let (Some((key, _)), Some(seen)) = (read.read_key(), read.found_value()) else {
            return;
        };
        let value = printable(&seen.value);
        let Some((writer, written_key)) = self.writer(&seen.value) else {
            let message = format!("{value} was read, but no client wrote it");
            out.push(Violation::new(Rule::Phantom, [number], message).with_key(key));
            return;
        };
        let Some(write) = self.operations.get(writer) else {
            return;
        };
        let mut report = |rule: Rule, message: String| {
            out.push(Violation::new(rule, [writer, number], message).with_key(key));
        };
        if written_key != key {
            let written_key = printable(written_key);
            report(
                Rule::Phantom,
                format!("{value} was read, but it was written to {written_key}"),
            );
            return;
        }
        if write.call_ns > read.return_ns {
            report(
                Rule::Future,
                format!("{value} was read before its write was sent"),
            );
        }
        if matches!(
            write.outcome,
            Outcome::NotApplied | Outcome::PreconditionFailed { .. }
        ) {
            let message = format!("{value} was read, but its write was reported as not applied");
            report(Rule::NotApplied, message);
            return;
        }
        let index = seen.modify_index;
        match self.position(writer) {
            None => {
                self.record_position(
                    writer,
                    LogPosition {
                        index,
                        term: None,
                        seen_by: Some(number),
                    },
                    out,
                );
            }
            Some(position) if position.index != index => {
                let message = format!(
                    "{value} was read with index {index}, but its write has index {}: it happened \
                     twice",
                    position.index
                );
                let involved = [Some(writer), position.seen_by, Some(number)]
                    .into_iter()
                    .flatten();
                out.push(Violation::new(Rule::Duplicate, involved, message).with_key(key));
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
    pub(super) fn found_value(&self) -> Option<&VersionedValue> {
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
    fn is_well_formed(&self) -> bool {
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
