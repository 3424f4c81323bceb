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

/// The write of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Writer<'a> {
    /// The number of the operation.
    pub number: usize,
    /// The key to which it wrote the value.
    pub key: &'a str,
}

/// The writer of each value, and the log position of each write.
pub(super) struct WriteMap<'a> {
    pub operations: &'a [Operation],
    /// The write of each value.
    writers: HashMap<&'a str, Writer<'a>>,
    /// For each operation that is known to have changed something: its position.
    positions: HashMap<usize, LogPosition>,
    operation_at: HashMap<u64, usize>,
}

impl<'a> WriteMap<'a> {
    /// Builds the map, and returns the violations found on the way.
    pub(super) fn build(operations: &'a [Operation]) -> (Self, Vec<Violation>) {
        let mut violations = Vec::new();
        let mut writes = Self {
            operations,
            writers: HashMap::new(),
            positions: HashMap::new(),
            operation_at: HashMap::new(),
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
    pub(super) fn writer(&self, value: &str) -> Option<Writer<'a>> {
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
            let message = "the response does not match the request";
            out.push(Violation::new(Rule::Flaw, [number], message));
        }
        for (key, value) in operation.change().into_iter().flat_map(Change::effects) {
            let Some(value) = value else { continue };
            if let Some(other) = self.writer(value) {
                let value = printable(value);
                let message =
                    format!("{value} is written twice, but each value must identify its write");
                out.push(Violation::new(Rule::Flaw, [other.number, number], message));
            } else {
                self.writers.insert(value, Writer { number, key });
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
        let Some(writer) = self.writer(&seen.value) else {
            let message = format!("{value} was read, but no client wrote it");
            out.push(Violation::new(Rule::Phantom, [number], message).with_key(key));
            return;
        };
        let Some(write) = self.operations.get(writer.number) else {
            return;
        };

        let mut report = |rule: Rule, message: String| {
            out.push(Violation::new(rule, [writer.number, number], message).with_key(key));
        };
        if writer.key != key {
            let written_key = printable(writer.key);
            let message = format!("{value} was read, but it was written to {written_key}");
            report(Rule::Phantom, message);
            return;
        }
        if write.call_ns > read.return_ns {
            let message = format!("{value} was read before its write was sent");
            report(Rule::Future, message);
        }
        if write.is_reported_as_not_applied() {
            let message = format!("{value} was read, but its write was reported as not applied");
            report(Rule::NotApplied, message);
            return;
        }

        let index = seen.modify_index;
        match self.position(writer.number) {
            None => {
                let position = LogPosition {
                    index,
                    term: None,
                    seen_by: Some(number),
                };
                self.record_position(writer.number, position, out);
            }
            Some(position) if position.index != index => {
                let message = format!(
                    "{value} was read with index {index}, but its write has index {}: it happened \
                     twice",
                    position.index
                );
                let involved = [Some(writer.number), position.seen_by, Some(number)]
                    .into_iter()
                    .flatten();
                out.push(Violation::new(Rule::Duplicate, involved, message).with_key(key));
            }
            Some(_) => {}
        }
    }
}

impl Operation {
    /// The keys that it reads or changes.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        let read_key = self.read_key().map(|(key, _)| key);
        let changed = self.change().into_iter().flat_map(Change::effects);
        read_key.into_iter().chain(changed.map(|(key, _)| key))
    }

    /// Whether the response says that nothing has happened.
    pub(super) const fn is_reported_as_not_applied(&self) -> bool {
        matches!(
            self.outcome,
            Outcome::NotApplied | Outcome::PreconditionFailed { .. }
        )
    }

    /// The key of a read, and its consistency.
    pub(super) fn read_key(&self) -> Option<(&str, Consistency)> {
        match &self.action {
            Action::Get { key, consistency } => Some((key, *consistency)),
            Action::Change(_) => None,
        }
    }

    /// The value that a read has found.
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
