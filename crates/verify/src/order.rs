//! Checks by index: does the order that the store reports agree with time, with the values, and
//! with itself?
//!
//! Takes as long as a sort. Each index must belong to one write. An operation that was called after
//! another one had returned must come after it. A read must show what the key had at the read's
//! index. Terms must not decrease. These checks trust the indexes; [`super::linear`] does not
//! need them.

use std::cmp::Ordering;
use std::collections::HashMap;

use super::facts::Facts;
use super::history::{Change, Condition, Consistency, Operation, Outcome};
use super::violation::{Rule, Violation, shown};

/// Finds all contradictions between operations that their indexes show.
pub(super) fn check(facts: &Facts<'_>, out: &mut Vec<Violation>) {
    terms(facts, out);
    real_time(facts, out);
    let keys = changes(facts);
    let unchanged = OfKey::default();
    for (number, operation) in facts.operations.iter().enumerate() {
        let Some(key) = operation.keys().next() else { continue };
        let of_key = keys.get(key).unwrap_or(&unchanged);
        let (rule, wrong) = match operation.change() {
            None => (Rule::ReadAtIndex, read(of_key, operation)),
            Some(change) => {
                (Rule::Precondition, precondition(of_key, operation, change.condition()))
            }
        };
        if let Some((says, with)) = wrong {
            let involved = with.map(|known| known.by).into_iter().chain([number]);
            out.push(Violation::new(rule, involved, says).of_key(key));
        }
    }
}

fn terms(facts: &Facts<'_>, out: &mut Vec<Violation>) {
    let with_term = |number| {
        let place = facts.place(number)?;
        Some((place.index, place.term?, number))
    };
    let mut placed: Vec<_> = (0..facts.operations.len()).filter_map(with_term).collect();
    placed.sort_unstable();
    for [(before, older, one), (index, term, other)] in placed.array_windows::<2>() {
        if term < older {
            let why = format!(
                "index {index} has term {term}, but index {before} before it has term {older}"
            );
            out.push(Violation::new(Rule::Term, [*one, *other], why));
        }
    }
}

/// An operation that was called after another one had returned must come after it.
fn real_time(facts: &Facts<'_>, out: &mut Vec<Violation>) {
    // At the same time, calls come before returns. The operations then overlap, and any order is
    // right.
    let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(facts.operations.len() * 2);
    for (number, operation) in facts.operations.iter().enumerate() {
        events.push((operation.call_ns, false, number));
        events.push((operation.return_ns, true, number));
    }
    events.sort_unstable();
    // The highest index that was seen so far, and the operation that saw it.
    let mut newest: Option<(u64, usize)> = None;
    for (_, is_return, number) in events {
        let Some(operation) = facts.operations.get(number) else { continue };
        if is_return {
            if let Outcome::Changed { index, .. } | Outcome::Read { index, .. } = operation.outcome
                && newest.is_none_or(|(newest, _)| newest < index)
            {
                newest = Some((index, number));
            }
        } else if let Some((newest, by)) = newest
            && let Some(says) = behind(facts, number, operation, newest)
        {
            let violation = Violation::new(Rule::RealTime, [by, number], says);
            out.push(violation.of_key(operation.keys().next()));
        }
    }
}

/// Explains how an operation comes before an index that was seen when the operation was called.
fn behind(facts: &Facts<'_>, number: usize, operation: &Operation, newest: u64) -> Option<String> {
    let says = match (&operation.outcome, operation.read_key()) {
        (Outcome::Read { index, .. }, Some((_, Consistency::Linearizable))) if *index < newest => {
            format!("a linearizable read at index {index} was called after index {newest} was seen")
        }
        (_, None) => {
            let index = facts.place(number).filter(|place| place.index <= newest)?.index;
            format!("a write was called after index {newest} was seen, but got index {index}")
        }
        _ => return None,
    };
    Some(says)
}

/// A change of a key, with a known index.
#[derive(Clone, Copy)]
struct Known {
    index: u64,
    /// Whether the key exists after the change.
    is_there: bool,
    by: usize,
}

/// A change of a key that may have happened, at an unknown index.
struct Possible {
    call_ns: u64,
    is_there: bool,
}

/// The changes of a key.
#[derive(Default)]
struct OfKey {
    /// Ordered by index.
    known: Vec<Known>,
    possible: Vec<Possible>,
}

impl OfKey {
    /// The last known change at or before an index.
    fn last_at(&self, index: u64) -> Option<Known> {
        let behind = self.known.partition_point(|known| known.index <= index);
        self.known.get(behind.checked_sub(1)?).copied()
    }

    /// Whether a change at an unknown index may have made the key exist, or not exist, by then.
    fn may_be(&self, is_there: bool, until_ns: u64) -> bool {
        self.possible.iter().any(|one| one.is_there == is_there && one.call_ns <= until_ns)
    }
}

fn changes<'a>(facts: &Facts<'a>) -> HashMap<&'a str, OfKey> {
    let mut keys: HashMap<&'a str, OfKey> = HashMap::new();
    for (by, operation) in facts.operations.iter().enumerate() {
        for (key, value) in operation.change().into_iter().flat_map(Change::effects) {
            let of_key = keys.entry(key).or_default();
            let is_there = value.is_some();
            if let Some(place) = facts.place(by) {
                of_key.known.push(Known { index: place.index, is_there, by });
            } else if operation.outcome == Outcome::Unknown {
                of_key.possible.push(Possible { call_ns: operation.call_ns, is_there });
            }
        }
    }
    for of_key in keys.values_mut() {
        of_key.known.sort_unstable_by_key(|known| known.index);
    }
    keys
}

/// What is wrong with a response, and the change that contradicts it.
type Wrong = Option<(String, Option<Known>)>;

/// A read must show what the key had at the index of the read.
fn read(of_key: &OfKey, operation: &Operation) -> Wrong {
    let Outcome::Read { index, found } = &operation.outcome else { return None };
    let last = of_key.last_at(*index);
    match (found, last) {
        (Some(found), _) if found.modify_index > *index => {
            let changed = found.modify_index;
            Some((format!("the read at index {index} shows a change at index {changed}"), None))
        }
        (Some(found), Some(known)) if known.index > found.modify_index => {
            let what = if known.is_there { "changed" } else { "deleted" };
            let (value, at) = (shown(&found.value), known.index);
            let says = format!("{value} was read at index {index}, but the key was {what} at {at}");
            Some((says, last))
        }
        (None, Some(known)) if known.is_there && !of_key.may_be(false, operation.return_ns) => {
            let at = known.index;
            Some((format!("the key was not found at index {index}, but was set at {at}"), last))
        }
        _ => None,
    }
}

/// What a response says about the key before the change must agree with the earlier changes.
fn precondition(of_key: &OfKey, operation: &Operation, condition: Condition) -> Wrong {
    match operation.outcome {
        Outcome::Changed { index, existed, .. } => {
            let before = index.checked_sub(1).and_then(|index| of_key.last_at(index));
            held(of_key, operation, before, condition)
                .or_else(|| presence(of_key, operation, before, existed?))
        }
        Outcome::PreconditionFailed { actual } if condition.holds(actual) => {
            let says = "the response says that the precondition failed, but also that it held";
            Some((says.to_owned(), None))
        }
        Outcome::PreconditionFailed { actual: Some(actual) } => {
            let last = of_key.last_at(actual);
            let deleted = last.filter(|known| known.index == actual && !known.is_there)?;
            let says = format!("the response names {actual} as last change, but that is a delete");
            Some((says, Some(deleted)))
        }
        _ => None,
    }
}

/// If a change happened, its condition must have held.
fn held(
    of_key: &OfKey,
    operation: &Operation,
    before: Option<Known>,
    condition: Condition,
) -> Wrong {
    match condition {
        Condition::None => None,
        Condition::Absent => presence(of_key, operation, before, false),
        Condition::Present => presence(of_key, operation, before, true),
        Condition::ModifiedAt(wanted) => {
            let last = before?;
            let why = match last.index.cmp(&wanted) {
                Ordering::Greater => format!("index {} changed it later", last.index),
                Ordering::Equal if !last.is_there => format!("index {wanted} is a delete"),
                Ordering::Equal | Ordering::Less => return None,
            };
            let says = format!("the change needed {wanted} as the key's last change, but {why}");
            Some((says, before))
        }
    }
}

/// Checks whether the key can have existed, or not, as the response claims.
fn presence(
    of_key: &OfKey,
    operation: &Operation,
    before: Option<Known>,
    was_there: bool,
) -> Wrong {
    let known = before.is_some_and(|known| known.is_there);
    if known == was_there || of_key.may_be(was_there, operation.return_ns) {
        return None;
    }
    let says = match before {
        Some(last) if was_there => {
            format!("the response says that the key existed, but index {} deleted it", last.index)
        }
        Some(last) => {
            format!("the response says that the key did not exist, but index {} set it", last.index)
        }
        None => "the response says that the key existed, but no write had set it".to_owned(),
    };
    Some((says, before))
}

impl Operation {
    /// The keys that it reads or changes.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        let read = self.read_key().map(|(key, _)| key);
        let changed = self.change().into_iter().flat_map(Change::effects);
        read.into_iter().chain(changed.map(|(key, _)| key))
    }
}
