//! Compares the search for an order with one that tries everything, on small histories that are
//! mostly wrong. The shortcuts of the search must neither miss an order nor invent one.

use std::collections::{HashMap, HashSet};

use proptest::prelude::*;

use super::model::{Step, generate_history};
use super::*;

/// Tries every order of every subset of the unknown writes.
struct BruteForce<'a> {
    operations: &'a [Operation],
    /// The operation that each index belongs to.
    by_index: HashMap<u64, usize>,
    writers: HashMap<&'a str, usize>,
    visited: HashSet<(u32, Option<usize>)>,
}

impl<'a> BruteForce<'a> {
    fn new(history: &'a History) -> Self {
        let operations = &history.operations[..];
        let mut writers = HashMap::new();
        let mut by_index = HashMap::new();
        for (number, operation) in operations.iter().enumerate() {
            if let Some(Change::Put { value, .. }) = operation.change() {
                writers.insert(value.as_str(), number);
            }
            if let Outcome::Changed { index, .. } = operation.outcome {
                by_index.insert(index, number);
            }
        }
        for operation in operations {
            if let Some(found) = operation.found_value() {
                by_index
                    .entry(found.modify_index)
                    .or_insert(writers[found.value.as_str()]);
            }
        }
        Self {
            operations,
            by_index,
            writers,
            visited: HashSet::new(),
        }
    }

    fn is_version(&self, index: u64, state: Option<usize>) -> bool {
        match (self.by_index.get(&index), state) {
            (_, None) => false,
            (Some(named), Some(state)) => *named == state,
            (None, Some(state)) => self.by_index.values().all(|named| *named != state),
        }
    }

    fn holds(&self, condition: Condition, state: Option<usize>) -> bool {
        match condition {
            Condition::None => true,
            Condition::Absent => state.is_none(),
            Condition::Present => state.is_some(),
            Condition::ModifiedAt(index) => self.is_version(index, state),
        }
    }

    /// Whether the operation can come next, and the state after it.
    fn after(&self, number: usize, state: Option<usize>) -> (bool, Option<usize>) {
        let operation = &self.operations[number];
        let changed = || match operation.change().unwrap() {
            Change::Delete { .. } => None,
            _ => Some(number),
        };
        let condition = operation
            .change()
            .map_or(Condition::None, Change::condition);
        let fits = match &operation.outcome {
            Outcome::Read {
                found: Some(found), ..
            } => state == Some(self.writers[found.value.as_str()]),
            Outcome::Read { found: None, .. } | Outcome::PreconditionFailed { actual: None } => {
                state.is_none()
            }
            Outcome::PreconditionFailed {
                actual: Some(index),
            } => self.is_version(*index, state),
            Outcome::Changed { existed, .. } => {
                let existed = if condition.is_none() { *existed } else { None };
                self.holds(condition, state) && existed.is_none_or(|was| was == state.is_some())
            }
            Outcome::Unknown => self.holds(condition, state),
            Outcome::NotApplied => false,
        };
        let changes = matches!(
            operation.outcome,
            Outcome::Changed { .. } | Outcome::Unknown
        );
        (fits, if changes { changed() } else { state })
    }

    fn is_required(&self, number: usize) -> bool {
        let operation = &self.operations[number];
        let is_stale = operation
            .read_key()
            .is_some_and(|(_, consistency)| consistency == Consistency::Stale);
        !is_stale && !matches!(operation.outcome, Outcome::NotApplied | Outcome::Unknown)
    }

    fn search(&mut self, done: u32, state: Option<usize>) -> bool {
        if !self.visited.insert((done, state)) {
            return false;
        }
        let is_left = |number: &usize| done & (1 << number) == 0;
        let left: Vec<usize> = (0..self.operations.len()).filter(is_left).collect();
        let required: Vec<usize> = left
            .iter()
            .copied()
            .filter(|number| self.is_required(*number))
            .collect();
        if required.is_empty() {
            return true;
        }
        let deadline = required
            .iter()
            .map(|number| self.operations[*number].return_ns)
            .min()
            .unwrap();
        for number in left {
            let operation = &self.operations[number];
            let is_unknown = operation.outcome == Outcome::Unknown && operation.change().is_some();
            if !(self.is_required(number) || is_unknown) || operation.call_ns > deadline {
                continue;
            }
            let (fits, after) = self.after(number, state);
            if fits && self.search(done | (1 << number), after) {
                return true;
            }
        }
        false
    }
}

/// Replaces a response by another one that a store could give.
fn falsify(history: &mut History, number: usize, choice: usize) {
    let puts: Vec<(String, u64)> = history
        .operations
        .iter()
        .enumerate()
        .filter_map(|(at, operation)| {
            let Some(Change::Put { value, .. }) = operation.change() else {
                return None;
            };
            match operation.outcome {
                Outcome::Changed { index, .. } => Some((value.clone(), index)),
                Outcome::Unknown => Some((value.clone(), 1_000 + at as u64)),
                _ => None,
            }
        })
        .collect();
    let pick = puts.get(choice % (puts.len() + 1)).cloned();
    match &mut history.operations[number].outcome {
        Outcome::Read { found, .. } => {
            *found = pick.map(|(value, modify_index)| VersionedValue {
                value,
                modify_index,
            });
        }
        Outcome::PreconditionFailed { actual } => *actual = pick.map(|(_, index)| index),
        Outcome::Changed { existed, .. } => *existed = [None, Some(true), Some(false)][choice % 3],
        Outcome::NotApplied | Outcome::Unknown => {}
    }
}

fn step() -> impl Strategy<Value = Step> {
    let when = (0..20_u8, 0..60_u8, any::<u8>());
    (0..3_u8, any::<u8>(), 0..8_u8, when, any::<u8>()).prop_map(
        |(client, kind, outcome, (gap, duration, point), pick)| {
            // One register, and no stale reads: the search learns from them which writes happened.
            let kind = if [7, 8].contains(&(kind % 12)) {
                9
            } else {
                kind
            };
            Step {
                client,
                key: 0,
                kind,
                outcome,
                gap,
                duration,
                point,
                pick,
            }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn the_search_finds_an_order_exactly_when_there_is_one(
        steps in prop::collection::vec(step(), 1..11),
        mutations in prop::collection::vec((any::<usize>(), any::<usize>()), 0..4),
    ) {
        let mut history = generate_history(&steps);
        for (number, choice) in mutations {
            let number = number % history.operations.len();
            falsify(&mut history, number, choice);
        }
        // Another check finds writes with two indexes. It is open which of the two identifies the
        // write.
        let (writes, mut found) = WriteMap::build(&history.operations);
        order::check(&writes, &mut found);
        prop_assume!(found.iter().all(|violation| violation.rule != Rule::Duplicate));
        let expected = BruteForce::new(&history).search(0, None);
        prop_assert_eq!(is_linearizable(&history), expected, "{:#?}", history.operations);
    }
}
