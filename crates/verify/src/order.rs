//! Checks by index: does the order that the store reports agree with time, with the values, and
//! with itself?
//!
//! Takes as long as a sort. Each index must belong to one write. An operation that was called after
//! another one had returned must come after it. A read must show what the key had at the read's
//! index. Terms must not decrease. These checks trust the indexes; [`super::linearizability`] does
//! not need them.

use std::cmp::Ordering;
use std::collections::HashMap;

use super::history::{Change, Condition, Consistency, Operation, Outcome};
use super::violation::{Rule, Violation, printable};
use super::write_map::WriteMap;

/// Finds all contradictions between operations that their indexes show.
pub(super) fn check(writes: &WriteMap<'_>, out: &mut Vec<Violation>) {
    check_terms(writes, out);
    check_real_time(writes, out);
    let keys = changes_by_key(writes);
    let unchanged = KeyChanges::default();
    for (number, operation) in writes.operations.iter().enumerate() {
        let Some(key) = operation.keys().next() else {
            continue;
        };
        let key_changes = keys.get(key).unwrap_or(&unchanged);
        let (rule, mismatch) = match operation.change() {
            None => (Rule::ReadAtIndex, check_read(key_changes, operation)),
            Some(change) => (
                Rule::Precondition,
                check_precondition(key_changes, operation, change.condition()),
            ),
        };
        if let Some((message, with)) = mismatch {
            let involved = with.map(|known| known.writer).into_iter().chain([number]);
            out.push(Violation::new(rule, involved, message).with_key(key));
        }
    }
}

fn check_terms(writes: &WriteMap<'_>, out: &mut Vec<Violation>) {
    let with_term = |number| {
        let position = writes.position(number)?;
        Some((position.index, position.term?, number))
    };
    let mut positions: Vec<_> = (0..writes.operations.len()).filter_map(with_term).collect();
    positions.sort_unstable();
    for [(before, older, one), (index, term, other)] in positions.array_windows::<2>() {
        if term < older {
            let reason = format!(
                "index {index} has term {term}, but index {before} before it has term {older}"
            );
            out.push(Violation::new(Rule::Term, [*one, *other], reason));
        }
    }
}

/// An operation that was called after another one had returned must come after it.
fn check_real_time(writes: &WriteMap<'_>, out: &mut Vec<Violation>) {
    // At the same time, calls come before returns. The operations then overlap, and any order is
    // right.
    let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(writes.operations.len() * 2);
    for (number, operation) in writes.operations.iter().enumerate() {
        events.push((operation.call_ns, false, number));
        events.push((operation.return_ns, true, number));
    }
    events.sort_unstable();
    // The highest index that was seen so far, and the operation that saw it.
    let mut newest: Option<(u64, usize)> = None;
    for (_, is_return, number) in events {
        let Some(operation) = writes.operations.get(number) else {
            continue;
        };
        if is_return {
            if let Outcome::Changed { index, .. } | Outcome::Read { index, .. } = operation.outcome
                && newest.is_none_or(|(newest, _)| newest < index)
            {
                newest = Some((index, number));
            }
        } else if let Some((newest, observer)) = newest
            && let Some(message) = real_time_mismatch(writes, number, operation, newest)
        {
            let violation = Violation::new(Rule::RealTime, [observer, number], message);
            out.push(violation.with_key(operation.keys().next()));
        }
    }
}

/// Explains how an operation comes before an index that was seen when the operation was called.
fn real_time_mismatch(
    writes: &WriteMap<'_>,
    number: usize,
    operation: &Operation,
    newest: u64,
) -> Option<String> {
    let message = match (&operation.outcome, operation.read_key()) {
        (Outcome::Read { index, .. }, Some((_, Consistency::Linearizable))) if *index < newest => {
            format!("a linearizable read at index {index} was called after index {newest} was seen")
        }
        (_, None) => {
            let index = writes
                .position(number)
                .filter(|position| position.index <= newest)?
                .index;
            format!("a write was called after index {newest} was seen, but got index {index}")
        }
        _ => return None,
    };
    Some(message)
}

/// A change of a key, with a known index.
#[derive(Clone, Copy)]
struct KnownChange {
    index: u64,
    /// Whether the key exists after the change.
    exists: bool,
    writer: usize,
}

/// A change of a key that may have happened, at an unknown index.
struct PossibleChange {
    call_ns: u64,
    exists: bool,
}

/// The changes of a key.
#[derive(Default)]
struct KeyChanges {
    /// Ordered by index.
    known: Vec<KnownChange>,
    possible: Vec<PossibleChange>,
}

impl KeyChanges {
    /// The last known change at or before an index.
    fn last_at(&self, index: u64) -> Option<KnownChange> {
        let end = self.known.partition_point(|known| known.index <= index);
        self.known.get(end.checked_sub(1)?).copied()
    }

    /// Whether a change at an unknown index may have made the key exist, or not exist, by then.
    fn may_have_presence(&self, exists: bool, until_ns: u64) -> bool {
        self.possible
            .iter()
            .any(|one| one.exists == exists && one.call_ns <= until_ns)
    }
}

fn changes_by_key<'a>(writes: &WriteMap<'a>) -> HashMap<&'a str, KeyChanges> {
    let mut keys: HashMap<&'a str, KeyChanges> = HashMap::new();
    for (writer, operation) in writes.operations.iter().enumerate() {
        for (key, value) in operation.change().into_iter().flat_map(Change::effects) {
            let key_changes = keys.entry(key).or_default();
            let exists = value.is_some();
            if let Some(position) = writes.position(writer) {
                key_changes.known.push(KnownChange {
                    index: position.index,
                    exists,
                    writer,
                });
            } else if operation.outcome == Outcome::Unknown {
                key_changes.possible.push(PossibleChange {
                    call_ns: operation.call_ns,
                    exists,
                });
            }
        }
    }
    for key_changes in keys.values_mut() {
        key_changes.known.sort_unstable_by_key(|known| known.index);
    }
    keys
}

/// What is wrong with a response, and the change that contradicts it.
type Mismatch = Option<(String, Option<KnownChange>)>;

/// A read must show what the key had at the index of the read.
fn check_read(key_changes: &KeyChanges, operation: &Operation) -> Mismatch {
    let Outcome::Read { index, found } = &operation.outcome else {
        return None;
    };
    let last = key_changes.last_at(*index);
    match (found, last) {
        (Some(found), _) if found.modify_index > *index => {
            let changed = found.modify_index;
            Some((
                format!("the read at index {index} shows a change at index {changed}"),
                None,
            ))
        }
        (Some(found), Some(known)) if known.index > found.modify_index => {
            let what = if known.exists { "changed" } else { "deleted" };
            let value = printable(&found.value);
            let at = known.index;
            let message =
                format!("{value} was read at index {index}, but the key was {what} at {at}");
            Some((message, last))
        }
        (None, Some(known))
            if known.exists && !key_changes.may_have_presence(false, operation.return_ns) =>
        {
            let at = known.index;
            Some((
                format!("the key was not found at index {index}, but was set at {at}"),
                last,
            ))
        }
        _ => None,
    }
}

/// What a response says about the key before the change must agree with the earlier changes.
fn check_precondition(
    key_changes: &KeyChanges,
    operation: &Operation,
    condition: Condition,
) -> Mismatch {
    match operation.outcome {
        Outcome::Changed { index, existed, .. } => {
            let before = index
                .checked_sub(1)
                .and_then(|index| key_changes.last_at(index));
            check_condition(key_changes, operation, before, condition)
                .or_else(|| check_presence(key_changes, operation, before, existed?))
        }
        Outcome::PreconditionFailed { actual } if condition.holds(actual) => {
            let message = "the response says that the precondition failed, but also that it held";
            Some((message.to_owned(), None))
        }
        Outcome::PreconditionFailed {
            actual: Some(actual),
        } => {
            let last = key_changes.last_at(actual);
            let deleted = last.filter(|known| known.index == actual && !known.exists)?;
            let message =
                format!("the response names {actual} as last change, but that is a delete");
            Some((message, Some(deleted)))
        }
        _ => None,
    }
}

/// If a change happened, its condition must have held.
fn check_condition(
    key_changes: &KeyChanges,
    operation: &Operation,
    before: Option<KnownChange>,
    condition: Condition,
) -> Mismatch {
    match condition {
        Condition::None => None,
        Condition::Absent => check_presence(key_changes, operation, before, false),
        Condition::Present => check_presence(key_changes, operation, before, true),
        Condition::ModifiedAt(expected) => {
            let last = before?;
            let reason = match last.index.cmp(&expected) {
                Ordering::Greater => format!("index {} changed it later", last.index),
                Ordering::Equal if !last.exists => format!("index {expected} is a delete"),
                Ordering::Equal | Ordering::Less => return None,
            };
            let message =
                format!("the change needed {expected} as the key's last change, but {reason}");
            Some((message, before))
        }
    }
}

/// Checks whether the key can have existed, or not, as the response claims.
fn check_presence(
    key_changes: &KeyChanges,
    operation: &Operation,
    before: Option<KnownChange>,
    existed: bool,
) -> Mismatch {
    let known = before.is_some_and(|known| known.exists);
    if known == existed || key_changes.may_have_presence(existed, operation.return_ns) {
        return None;
    }
    let message = match before {
        Some(last) if existed => {
            format!(
                "the response says that the key existed, but index {} deleted it",
                last.index
            )
        }
        Some(last) => {
            format!(
                "the response says that the key did not exist, but index {} set it",
                last.index
            )
        }
        None => "the response says that the key existed, but no write had set it".to_owned(),
    };
    Some((message, before))
}

impl Operation {
    /// The keys that it reads or changes.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        let read_key = self.read_key().map(|(key, _)| key);
        let changed = self.change().into_iter().flat_map(Change::effects);
        read_key.into_iter().chain(changed.map(|(key, _)| key))
    }
}
