//! The operations on one key as steps of a register: what each step needs, and what it changes.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};

use crate::history::{Change, Condition, Consistency, Operation, Outcome, VersionedValue};
use crate::write_map::WriteMap;

/// What the register holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum State {
    /// Nothing: the key does not exist.
    #[default]
    Absent,
    /// The value of the write with this number.
    WrittenBy(usize),
    /// The value of an unknown write that no operation saw.
    Unobserved,
}

/// What the register must hold, so that the response of a step is right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Constraint {
    Anything,
    Exactly(State),
    Present,
    /// No register can hold this, for example a value that no client wrote.
    Impossible,
}

impl Constraint {
    pub(super) fn holds(self, state: State) -> bool {
        match self {
            Self::Anything => true,
            Self::Exactly(expected) => expected == state,
            Self::Present => state != State::Absent,
            Self::Impossible => false,
        }
    }
}

/// An operation that must appear in the order. Ordered by the time of the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    pub call: u64,
    /// The time by which it had taken effect: when it returned, or when another operation saw it.
    pub due: u64,
    /// Its number in the history.
    pub number: usize,
    pub constraint: Constraint,
    /// What the register holds after the step; `None` if the step changes nothing.
    pub effect: Option<State>,
}

/// Unknown writes that no operation saw, and that differ only in the time of their call.
#[derive(Debug)]
pub(super) struct UnobservedWrites {
    /// Identifies this group within its register.
    pub id: usize,
    pub constraint: Constraint,
    pub effect: State,
    /// The times of the calls, in order.
    pub calls: Vec<u64>,
    /// How many of these writes the search uses at the moment.
    pub used: Cell<usize>,
}

/// The operations on one key.
pub(super) struct Register<'a> {
    pub writes: &'a WriteMap<'a>,
    pub key: &'a str,
    pub steps: Vec<Step>,
    pub unobserved: Vec<UnobservedWrites>,
}

impl<'a> Register<'a> {
    /// `numbers` are the operations on the key.
    pub(super) fn new(writes: &'a WriteMap<'a>, key: &'a str, numbers: &BTreeSet<usize>) -> Self {
        let mut register = Self {
            writes,
            key,
            steps: Vec::new(),
            unobserved: Vec::new(),
        };
        let first_observed = register.first_observed(numbers);
        for number in numbers {
            register.add_operation(*number, first_observed.get(number).copied());
        }
        for group in &mut register.unobserved {
            group.calls.sort_unstable();
        }
        register.remove_useless_unobserved();
        register
    }

    /// Removes the unknown writes that cannot explain any response.
    fn remove_useless_unobserved(&mut self) {
        let of_steps = self.steps.iter().map(|step| step.constraint);
        let of_unobserved = self.unobserved.iter().map(|group| group.constraint);
        let constraints: Vec<Constraint> = of_steps
            .chain(of_unobserved)
            .filter(|constraint| *constraint != Constraint::Anything)
            .collect();
        self.unobserved.retain(|group| {
            constraints
                .iter()
                .any(|constraint| constraint.holds(group.effect))
        });
    }

    /// For each write that other operations saw, the time when the first of them returned.
    fn first_observed(&self, numbers: &BTreeSet<usize>) -> HashMap<usize, u64> {
        let mut first_observed = HashMap::new();
        for number in numbers {
            if let Some(operation) = self.writes.operations.get(*number)
                && let Some(write) = self.observed_write(operation)
            {
                let first = first_observed.entry(write).or_insert(u64::MAX);
                *first = operation.return_ns.min(*first);
            }
        }
        first_observed
    }

    /// The write that `operation` saw: it has read the value, or its response confirms the index.
    fn observed_write(&self, operation: &Operation) -> Option<usize> {
        let condition = operation.change().map(Change::condition);
        match (&operation.outcome, condition) {
            (Outcome::Read { found, .. }, _) => self.writer_of(&found.as_ref()?.value),
            (Outcome::PreconditionFailed { actual }, _) => self.writes.operation_at((*actual)?),
            (Outcome::Changed { .. }, Some(Condition::ModifiedAt(index))) => {
                self.writes.operation_at(index)
            }
            _ => None,
        }
    }

    /// The operation that wrote `value` to the key of this register.
    fn writer_of(&self, value: &str) -> Option<usize> {
        let writer = self.writes.writer(value)?;
        (writer.key == self.key).then_some(writer.number)
    }

    /// Adds an operation. `observed_ns` is the time by which another operation had seen it.
    fn add_operation(&mut self, number: usize, observed_ns: Option<u64>) {
        let Some(operation) = self.writes.operations.get(number) else {
            return;
        };
        let Some(constraint) = self.constraint(operation) else {
            return;
        };
        let call = operation.call_ns;
        // An unknown write may take effect at any time after its call, unless an operation saw it.
        let due = match operation.outcome {
            Outcome::Unknown => observed_ns,
            _ => Some(operation.return_ns),
        };
        match (due, self.effect(number)) {
            (Some(due), effect) => {
                // A delete of a key that does not exist changes nothing, so it is treated like a
                // read.
                let effect = effect.filter(|effect| constraint != Constraint::Exactly(*effect));
                self.steps.push(Step {
                    number,
                    call,
                    due: due.max(call),
                    constraint,
                    effect,
                });
            }
            // No operation saw this write, so the search may use it, but does not have to.
            (None, Some(effect)) => {
                // Its index may be known, because an operation saw another key that it has set.
                let has_index = self.writes.position(number).is_some();
                let effect = if effect == State::Absent || has_index {
                    effect
                } else {
                    State::Unobserved
                };
                self.add_unobserved(call, constraint, effect);
            }
            (None, None) => {}
        }
    }

    /// Adds an unknown write that no operation saw to the group of those that are equivalent.
    fn add_unobserved(&mut self, call: u64, constraint: Constraint, effect: State) {
        for group in &mut self.unobserved {
            if group.constraint == constraint && group.effect == effect {
                group.calls.push(call);
                return;
            }
        }
        self.unobserved.push(UnobservedWrites {
            id: self.unobserved.len(),
            constraint,
            effect,
            calls: vec![call],
            used: Cell::default(),
        });
    }

    /// What the register must hold for the response to be right. `None` if the operation says
    /// nothing about the register.
    fn constraint(&self, operation: &Operation) -> Option<Constraint> {
        let condition = || operation.change().map(Change::condition);
        Some(match &operation.outcome {
            Outcome::NotApplied => return None,
            Outcome::Unknown => self.condition_constraint(condition()?),
            Outcome::Changed { existed, .. } => {
                match (self.condition_constraint(condition()?), existed) {
                    (Constraint::Anything, Some(true)) => Constraint::Present,
                    (Constraint::Anything, Some(false)) => Constraint::Exactly(State::Absent),
                    (constraint, _) => constraint,
                }
            }
            Outcome::PreconditionFailed { actual: None } => Constraint::Exactly(State::Absent),
            Outcome::PreconditionFailed {
                actual: Some(index),
            } => self.index_constraint(*index),
            Outcome::Read { found, .. } => {
                let (_, consistency) = operation.read_key()?;
                if consistency == Consistency::Stale {
                    return None;
                }
                self.read_constraint(found.as_ref())
            }
        })
    }

    fn read_constraint(&self, found: Option<&VersionedValue>) -> Constraint {
        let Some(found) = found else {
            return Constraint::Exactly(State::Absent);
        };
        match self.writer_of(&found.value) {
            Some(number) => self.write_constraint(number),
            None => Constraint::Impossible,
        }
    }

    fn condition_constraint(&self, condition: Condition) -> Constraint {
        match condition {
            Condition::None => Constraint::Anything,
            Condition::Absent => Constraint::Exactly(State::Absent),
            Condition::Present => Constraint::Present,
            Condition::ModifiedAt(index) => self.index_constraint(index),
        }
    }

    /// The constraint that the key was last changed at `index`. If no operation is known to have
    /// this index, it belongs to an unknown write that no operation saw.
    fn index_constraint(&self, index: u64) -> Constraint {
        match self.writes.operation_at(index) {
            Some(number) => self.write_constraint(number),
            None => Constraint::Exactly(State::Unobserved),
        }
    }

    fn write_constraint(&self, number: usize) -> Constraint {
        match self.effect(number) {
            Some(written @ State::WrittenBy(_)) => Constraint::Exactly(written),
            _ => Constraint::Impossible,
        }
    }

    /// What the register holds after the operation, if the operation happened or may have happened.
    fn effect(&self, number: usize) -> Option<State> {
        let operation = self.writes.operations.get(number)?;
        if !matches!(
            operation.outcome,
            Outcome::Changed { .. } | Outcome::Unknown
        ) {
            return None;
        }
        let (_, value) = operation
            .change()?
            .effects()
            .find(|(key, _)| *key == self.key)?;
        match value {
            Some(_) => Some(State::WrittenBy(number)),
            None => Some(State::Absent),
        }
    }
}
