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
        if let Some(Mismatch { message, change }) = mismatch {
            let involved = change.map(|known| known.writer).into_iter().chain([number]);
            out.push(Violation::new(rule, involved, message).with_key(key));
        }
    }
}

/// A write that was acknowledged. Writes are ordered by their indexes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AcknowledgedWrite {
    index: u64,
    term: u64,
    number: usize,
}

/// A write with a higher index must not have a lower term.
fn check_terms(writes: &WriteMap<'_>, out: &mut Vec<Violation>) {
    let mut acknowledged = Vec::new();
    for number in 0..writes.operations.len() {
        if let Some(position) = writes.position(number)
            && let Some(term) = position.term
        {
            acknowledged.push(AcknowledgedWrite {
                index: position.index,
                term,
                number,
            });
        }
    }
    acknowledged.sort_unstable();
    for [earlier, later] in acknowledged.array_windows::<2>() {
        if later.term < earlier.term {
            let message = format!(
                "index {} has term {}, but index {} before it has term {}",
                later.index, later.term, earlier.index, earlier.term
            );
            let involved = [earlier.number, later.number];
            out.push(Violation::new(Rule::Term, involved, message));
        }
    }
}

/// At equal times, calls sort before returns. The operations then overlap, and any order is right.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Call,
    Return,
}

/// The call or the return of an operation. Moments are ordered by their times.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    at_ns: u64,
    phase: Phase,
    number: usize,
}

/// An index in a response.
#[derive(Clone, Copy)]
struct SeenIndex {
    index: u64,
    /// The number of the operation that got the response.
    observer: usize,
}

/// The calls and returns of all operations, in order.
fn moments(operations: &[Operation]) -> Vec<Moment> {
    let mut moments = Vec::with_capacity(operations.len() * 2);
    for (number, operation) in operations.iter().enumerate() {
        moments.push(Moment {
            at_ns: operation.call_ns,
            phase: Phase::Call,
            number,
        });
        moments.push(Moment {
            at_ns: operation.return_ns,
            phase: Phase::Return,
            number,
        });
    }
    moments.sort_unstable();
    moments
}

/// An operation that was called after another one had returned must come after it.
fn check_real_time(writes: &WriteMap<'_>, out: &mut Vec<Violation>) {
    // The highest index in any response so far.
    let mut newest: Option<SeenIndex> = None;
    for Moment { phase, number, .. } in moments(writes.operations) {
        let Some(operation) = writes.operations.get(number) else {
            continue;
        };
        match phase {
            Phase::Call => {
                if let Some(SeenIndex { index, observer }) = newest
                    && let Some(message) = real_time_mismatch(writes, number, operation, index)
                {
                    let violation = Violation::new(Rule::RealTime, [observer, number], message);
                    out.push(violation.with_key(operation.keys().next()));
                }
            }
            Phase::Return => {
                if let Outcome::Changed { index, .. } | Outcome::Read { index, .. } =
                    operation.outcome
                    && newest.is_none_or(|newest| newest.index < index)
                {
                    newest = Some(SeenIndex {
                        index,
                        observer: number,
                    });
                }
            }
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
    match (&operation.outcome, operation.read_key()) {
        (Outcome::Read { index, .. }, Some((_, Consistency::Linearizable))) if *index < newest => {
            Some(format!(
                "a linearizable read at index {index} was called after index {newest} was seen"
            ))
        }
        (_, Some(_)) => None,
        (_, None) => {
            let index = writes.position(number)?.index;
            (index <= newest).then(|| {
                format!("a write was called after index {newest} was seen, but got index {index}")
            })
        }
    }
}

/// Whether a key exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Present,
    Absent,
}

impl Presence {
    const fn from_exists(exists: bool) -> Self {
        if exists { Self::Present } else { Self::Absent }
    }
}

/// A change of a key, with a known index.
#[derive(Clone, Copy)]
struct KnownChange {
    index: u64,
    after: Presence,
    /// The number of its operation.
    writer: usize,
}

/// A change of a key that may have happened, at an unknown index.
struct PossibleChange {
    call_ns: u64,
    after: Presence,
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

    /// Whether a change at an unknown index may have given the key this presence by `until_ns`.
    fn may_have_presence(&self, presence: Presence, until_ns: u64) -> bool {
        self.possible
            .iter()
            .any(|change| change.after == presence && change.call_ns <= until_ns)
    }
}

fn changes_by_key<'a>(writes: &WriteMap<'a>) -> HashMap<&'a str, KeyChanges> {
    let mut keys: HashMap<&'a str, KeyChanges> = HashMap::new();
    for (writer, operation) in writes.operations.iter().enumerate() {
        for (key, value) in operation.change().into_iter().flat_map(Change::effects) {
            let key_changes = keys.entry(key).or_default();
            let after = Presence::from_exists(value.is_some());
            if let Some(position) = writes.position(writer) {
                key_changes.known.push(KnownChange {
                    index: position.index,
                    after,
                    writer,
                });
            } else if operation.outcome == Outcome::Unknown {
                key_changes.possible.push(PossibleChange {
                    call_ns: operation.call_ns,
                    after,
                });
            }
        }
    }
    for key_changes in keys.values_mut() {
        key_changes.known.sort_unstable_by_key(|known| known.index);
    }
    keys
}

/// What is wrong with a response.
struct Mismatch {
    message: String,
    /// The change that contradicts the response, unless the response contradicts itself or no
    /// change explains it.
    change: Option<KnownChange>,
}

impl Mismatch {
    const fn new(message: String, change: Option<KnownChange>) -> Self {
        Self { message, change }
    }
}

/// A read must show what the key had at the index of the read.
fn check_read(key_changes: &KeyChanges, operation: &Operation) -> Option<Mismatch> {
    let Outcome::Read { index, found } = &operation.outcome else {
        return None;
    };
    let last = key_changes.last_at(*index);
    match (found, last) {
        (Some(found), _) if found.modify_index > *index => {
            let changed = found.modify_index;
            let message = format!("the read at index {index} shows a change at index {changed}");
            Some(Mismatch::new(message, None))
        }
        (Some(found), Some(known)) if known.index > found.modify_index => {
            let what = match known.after {
                Presence::Present => "changed",
                Presence::Absent => "deleted",
            };
            let value = printable(&found.value);
            let at = known.index;
            let message =
                format!("{value} was read at index {index}, but the key was {what} at {at}");
            Some(Mismatch::new(message, last))
        }
        (None, Some(known)) if known.after == Presence::Present => {
            // A delete with an unknown outcome may have removed the key since.
            if key_changes.may_have_presence(Presence::Absent, operation.return_ns) {
                return None;
            }
            let at = known.index;
            let message = format!("the key was not found at index {index}, but was set at {at}");
            Some(Mismatch::new(message, last))
        }
        _ => None,
    }
}

/// What a response says about the key before the change must agree with the earlier changes.
fn check_precondition(
    key_changes: &KeyChanges,
    operation: &Operation,
    condition: Condition,
) -> Option<Mismatch> {
    match operation.outcome {
        Outcome::Changed { index, existed, .. } => {
            let before = index
                .checked_sub(1)
                .and_then(|index| key_changes.last_at(index));
            if let Some(mismatch) = check_condition(key_changes, operation, before, condition) {
                return Some(mismatch);
            }
            let claimed = Presence::from_exists(existed?);
            check_presence(key_changes, operation, before, claimed)
        }
        Outcome::PreconditionFailed { actual } if condition.holds(actual) => {
            let message = "the response says that the precondition failed, but also that it held";
            Some(Mismatch::new(message.to_owned(), None))
        }
        Outcome::PreconditionFailed {
            actual: Some(actual),
        } => {
            let last = key_changes.last_at(actual)?;
            if last.index != actual || last.after == Presence::Present {
                return None;
            }
            let message =
                format!("the response names {actual} as last change, but that is a delete");
            Some(Mismatch::new(message, Some(last)))
        }
        _ => None,
    }
}

/// If a change happened, its condition must have held. `before` is the key's last known change
/// before it.
fn check_condition(
    key_changes: &KeyChanges,
    operation: &Operation,
    before: Option<KnownChange>,
    condition: Condition,
) -> Option<Mismatch> {
    match condition {
        Condition::None => None,
        Condition::Absent => check_presence(key_changes, operation, before, Presence::Absent),
        Condition::Present => check_presence(key_changes, operation, before, Presence::Present),
        Condition::ModifiedAt(expected) => {
            let last = before?;
            let reason = match last.index.cmp(&expected) {
                Ordering::Greater => format!("index {} changed it later", last.index),
                Ordering::Equal if last.after == Presence::Absent => {
                    format!("index {expected} is a delete")
                }
                Ordering::Equal | Ordering::Less => return None,
            };
            let message =
                format!("the change needed {expected} as the key's last change, but {reason}");
            Some(Mismatch::new(message, before))
        }
    }
}

/// Checks whether the key can have existed, or not, as the response claims.
fn check_presence(
    key_changes: &KeyChanges,
    operation: &Operation,
    before: Option<KnownChange>,
    claimed: Presence,
) -> Option<Mismatch> {
    let known = before.map_or(Presence::Absent, |change| change.after);
    if known == claimed || key_changes.may_have_presence(claimed, operation.return_ns) {
        return None;
    }
    let message = match (before, claimed) {
        (Some(KnownChange { index, .. }), Presence::Present) => {
            format!("the response says that the key existed, but index {index} deleted it")
        }
        (Some(KnownChange { index, .. }), Presence::Absent) => {
            format!("the response says that the key did not exist, but index {index} set it")
        }
        (None, _) => "the response says that the key existed, but no write had set it".to_owned(),
    };
    Some(Mismatch::new(message, before))
}
