//! The operations on one key as steps of a register: what each step needs, and what it changes.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};

use crate::facts::Facts;
use crate::history::{Change, Condition, Consistency, Operation, Outcome};

/// What the register holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum State {
    /// Nothing: the key does not exist.
    #[default]
    Absent,
    /// The value of the write with this number.
    Of(usize),
    /// The value of an unknown write that no operation saw.
    Unseen,
}

/// What the register must hold, so that the response of a step is right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Constraint {
    Anything,
    Exactly(State),
    There,
    /// No register can hold this, for example a value that no client wrote.
    Impossible,
}

impl Constraint {
    pub(super) fn holds(self, state: State) -> bool {
        match self {
            Self::Anything => true,
            Self::Exactly(wanted) => wanted == state,
            Self::There => state != State::Absent,
            Self::Impossible => false,
        }
    }
}

/// An operation that must appear in the order. Ordered by the time of the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    pub call: u64,
    /// It took effect before this time: it returned, or another operation saw it.
    pub due: u64,
    /// Its number in the history.
    pub number: usize,
    pub demand: Constraint,
    /// What the register holds after the step; `None` if the step changes nothing.
    pub effect: Option<State>,
}

/// Unknown writes that no operation saw, and that differ only in the time of their call.
#[derive(Debug)]
pub(super) struct Spare {
    /// Identifies this group within its register.
    pub sort: usize,
    pub demand: Constraint,
    pub effect: State,
    /// The times of the calls, in order.
    pub calls: Vec<u64>,
    /// How many of these writes the search uses at the moment.
    pub used: Cell<usize>,
}

/// The operations on one key.
pub(super) struct Register<'a> {
    pub facts: &'a Facts<'a>,
    pub key: &'a str,
    pub steps: Vec<Step>,
    pub spares: Vec<Spare>,
}

impl<'a> Register<'a> {
    /// `numbers` are the operations on the key.
    pub(super) fn of(facts: &'a Facts<'a>, key: &'a str, numbers: &BTreeSet<usize>) -> Self {
        let mut register = Self { facts, key, steps: Vec::new(), spares: Vec::new() };
        let seen = register.seen(numbers);
        for number in numbers {
            register.take(*number, seen.get(number).copied());
        }
        for spare in &mut register.spares {
            spare.calls.sort_unstable();
        }
        // Removes unknown writes that cannot explain any response.
        let demands = register.steps.iter().map(|step| step.demand);
        let demands = demands.chain(register.spares.iter().map(|spare| spare.demand));
        let demands: Vec<Constraint> =
            demands.filter(|demand| *demand != Constraint::Anything).collect();
        register.spares.retain(|spare| demands.iter().any(|demand| demand.holds(spare.effect)));
        register
    }

    /// The writes that other operations saw, and when the first of these returned.
    fn seen(&self, numbers: &BTreeSet<usize>) -> HashMap<usize, u64> {
        let mut seen = HashMap::new();
        for operation in numbers.iter().filter_map(|number| self.facts.operations.get(*number)) {
            let by_value = operation.found().and_then(|found| self.facts.writer(&found.value));
            let by_value = by_value.filter(|(_, key)| *key == self.key).map(|(number, _)| number);
            let named = match (&operation.outcome, operation.change().map(Change::condition)) {
                (Outcome::PreconditionFailed { actual }, _) => *actual,
                (Outcome::Changed { .. }, Some(Condition::ModifiedAt(index))) => Some(index),
                _ => None,
            };
            if let Some(number) = by_value.or_else(|| self.facts.at(named?)) {
                let first = seen.entry(number).or_insert(u64::MAX);
                *first = operation.return_ns.min(*first);
            }
        }
        seen
    }

    /// Adds an operation. `observed_ns` is the time by which another operation had seen it.
    fn take(&mut self, number: usize, seen_ns: Option<u64>) {
        let Some(operation) = self.facts.operations.get(number) else { return };
        let Some(demand) = self.demand(operation) else { return };
        let call = operation.call_ns;
        let due = match operation.outcome {
            Outcome::Unknown => seen_ns,
            _ => Some(operation.return_ns),
        };
        match (due, self.effect(number)) {
            (Some(due), effect) => {
                // A delete of a key that does not exist changes nothing, so it is treated like a
                // read.
                let effect = effect.filter(|effect| demand != Constraint::Exactly(*effect));
                self.steps.push(Step { number, call, due: due.max(call), demand, effect });
            }
            (None, Some(effect)) => {
                // Its index may be known, because an operation saw another key that it has set.
                let is_named = self.facts.place(number).is_some();
                let effect =
                    if effect == State::Absent || is_named { effect } else { State::Unseen };
                let alike = |spare: &&mut Spare| (spare.demand, spare.effect) == (demand, effect);
                if let Some(spare) = self.spares.iter_mut().find(alike) {
                    spare.calls.push(call);
                } else {
                    let (sort, used) = (self.spares.len(), Cell::default());
                    self.spares.push(Spare { sort, demand, effect, calls: vec![call], used });
                }
            }
            (None, None) => {}
        }
    }

    /// `None` if the operation says nothing about the register.
    fn demand(&self, operation: &Operation) -> Option<Constraint> {
        let condition = || operation.change().map(Change::condition);
        Some(match &operation.outcome {
            Outcome::NotApplied => return None,
            Outcome::Unknown => self.of_condition(condition()?),
            Outcome::Changed { existed, .. } => match (self.of_condition(condition()?), existed) {
                (Constraint::Anything, Some(true)) => Constraint::There,
                (Constraint::Anything, Some(false)) => Constraint::Exactly(State::Absent),
                (demand, _) => demand,
            },
            Outcome::PreconditionFailed { actual: None } => Constraint::Exactly(State::Absent),
            Outcome::PreconditionFailed { actual: Some(index) } => self.of_index(*index),
            Outcome::Read { found, .. } => match (operation.read_key()?, found) {
                ((_, Consistency::Stale), _) => return None,
                (_, None) => Constraint::Exactly(State::Absent),
                (_, Some(found)) => match self.facts.writer(&found.value) {
                    Some((number, key)) if key == self.key => self.of_write(number),
                    _ => Constraint::Impossible,
                },
            },
        })
    }

    fn of_condition(&self, condition: Condition) -> Constraint {
        match condition {
            Condition::None => Constraint::Anything,
            Condition::Absent => Constraint::Exactly(State::Absent),
            Condition::Present => Constraint::There,
            Condition::ModifiedAt(index) => self.of_index(index),
        }
    }

    /// The write at an index. If no operation is known to have this index, it is an unknown write
    /// that no operation saw.
    fn of_index(&self, index: u64) -> Constraint {
        let number = self.facts.at(index);
        number.map_or(Constraint::Exactly(State::Unseen), |number| self.of_write(number))
    }

    fn of_write(&self, number: usize) -> Constraint {
        match self.effect(number) {
            Some(written @ State::Of(_)) => Constraint::Exactly(written),
            _ => Constraint::Impossible,
        }
    }

    /// What the register holds after the operation, if the operation happened or may have happened.
    fn effect(&self, number: usize) -> Option<State> {
        let operation = self.facts.operations.get(number)?;
        if !matches!(operation.outcome, Outcome::Changed { .. } | Outcome::Unknown) {
            return None;
        }
        let (_, value) = operation.change()?.effects().find(|(key, _)| *key == self.key)?;
        Some(value.map_or(State::Absent, |_| State::Of(number)))
    }
}
