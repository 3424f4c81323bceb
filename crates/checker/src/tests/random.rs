//! Random histories of a correct store are accepted. With one visible error they are rejected.

use proptest::prelude::*;

use super::model::{Step, generate_history};
use super::*;

fn step() -> impl Strategy<Value = Step> {
    let target = (0..4_u8, 0..3_u8);
    let when = (0..40_u8, 0..120_u8, any::<u8>());
    (target, any::<u8>(), 0..30_u8, when, any::<u8>()).prop_map(
        |((client, key), kind, outcome, (gap, duration, point), pick)| Step {
            client,
            key,
            kind,
            outcome,
            gap,
            duration,
            point,
            pick,
        },
    )
}

fn valid_history() -> impl Strategy<Value = History> {
    prop::collection::vec(step(), 1..160).prop_map(|steps| generate_history(&steps))
}

/// The acknowledged changes: their numbers and indexes.
fn acknowledged(history: &History) -> Vec<(usize, u64)> {
    let index = |(number, operation): (usize, &Operation)| match operation.outcome {
        Outcome::Changed { index, .. } => Some((number, index)),
        _ => None,
    };
    history
        .operations
        .iter()
        .enumerate()
        .filter_map(index)
        .collect()
}

/// If `mutate` can put its error into the history, the verdict must not hold.
fn assert_rejected(history: &History, mutate: impl FnOnce(&mut History) -> Option<()>) {
    let mut broken = history.clone();
    if mutate(&mut broken).is_some() {
        assert!(!verdict(&broken).holds(), "{:#?}", broken.operations);
    }
}

/// A linearizable read shows a value that was overwritten before the read was called. Its indexes
/// fit the old value.
fn stale_read(history: &mut History) -> Option<()> {
    let operations = &history.operations;
    let key_of = |number: usize| operations[number].keys().next().unwrap().to_owned();
    let sets = |number: usize| {
        matches!(
            operations[number].action,
            Action::Change(Change::Put { .. })
        )
        .then(|| {
            operations[number]
                .change()
                .unwrap()
                .effects()
                .next()
                .unwrap()
                .1
                .unwrap()
        })
    };
    let acknowledged = acknowledged(history);
    let (read, old, old_index) = (0..operations.len()).find_map(|read| {
        let (key, consistency) = operations[read].read_key()?;
        let has_response = matches!(operations[read].outcome, Outcome::Read { .. });
        if consistency == Consistency::Stale || !has_response {
            return None;
        }
        let over = acknowledged.iter().filter(|(number, _)| {
            key_of(*number) == key && operations[*number].return_ns < operations[read].call_ns
        });
        over.into_iter().find_map(|(over, _)| {
            let mut olds = acknowledged.iter().filter(|(number, _)| {
                let before = operations[*number].return_ns < operations[*over].call_ns;
                key_of(*number) == key && before && sets(*number).is_some()
            });
            let (old, index) = olds.next_back()?;
            Some((read, *old, *index))
        })
    })?;
    let value = sets(old).unwrap().to_owned();
    let found = Some(VersionedValue {
        value,
        modify_index: old_index,
    });
    history.operations[read].outcome = Outcome::Read {
        index: old_index,
        found,
    };
    assert!(
        !is_linearizable(history),
        "the search alone must find it: {read} reads {old}"
    );
    Some(())
}

fn unwritten_value(history: &mut History) -> Option<()> {
    let reads = history
        .operations
        .iter_mut()
        .find_map(|one| match &mut one.outcome {
            Outcome::Read { found, .. } => found.as_mut(),
            _ => None,
        });
    reads?.value.push('x');
    assert!(!has_no_phantom(history));
    Some(())
}

/// The search does not order stale reads, so this looks for a violation of another check.
fn has_no_phantom(history: &History) -> bool {
    !verdict(history)
        .violations
        .iter()
        .any(|violation| violation.rule == Rule::Phantom)
}

fn lost_write(history: &mut History) -> Option<()> {
    let (number, index) = *acknowledged(history).first()?;
    // A delete of a missing key has no change in its record either.
    let operation = &history.operations[number];
    let is_delete = matches!(operation.change(), Some(Change::Delete { .. }));
    if is_delete
        && !matches!(
            operation.outcome,
            Outcome::Changed {
                existed: Some(true),
                ..
            }
        )
    {
        return None;
    }
    for log in &mut history.logs {
        log.entries
            .iter_mut()
            .filter(|entry| entry.index == index)
            .for_each(|e| e.change = None);
    }
    Some(())
}

fn duplicate_entry(history: &mut History) -> Option<()> {
    let mut entry = history.logs[0]
        .entries
        .iter()
        .find(|entry| entry.change.is_some())?
        .clone();
    entry.index = history.logs[0].entries.len() as u64;
    entry.term = u64::MAX;
    let is_delete = matches!(entry.change, Some(Change::Delete { .. }));
    history.logs[0].entries.push(entry);
    // One more delete may belong to an operation with an unknown outcome.
    (!is_delete).then_some(())
}

fn swapped_indexes(history: &mut History) -> Option<()> {
    let acknowledged = acknowledged(history);
    let (one, other) = acknowledged.iter().find_map(|(one, _)| {
        let later = acknowledged.iter().find(|(other, _)| {
            history.operations[*one].return_ns < history.operations[*other].call_ns
        })?;
        Some((*one, later.0))
    })?;
    let outcome = history.operations[one].outcome.clone();
    history.operations[one].outcome = history.operations[other].outcome.clone();
    history.operations[other].outcome = outcome;
    Some(())
}

fn denied_write(history: &mut History) -> Option<()> {
    let (number, _) = *acknowledged(history).last()?;
    history.operations[number].outcome = Outcome::NotApplied;
    let is_delete = matches!(
        history.operations[number].change(),
        Some(Change::Delete { .. })
    );
    (!is_delete).then_some(())
}

fn scan_without_a_key(history: &mut History) -> Option<()> {
    history.scans[0].items.pop().map(|_| ())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn histories_of_a_correct_store_pass(history in valid_history()) {
        let verdict = verdict(&history);
        prop_assert!(verdict.holds(), "{}\n{:#?}", verdict, history.operations);
        prop_assert!(verdict.log.replayed);
        let lines: Vec<String> = history.to_lines().map(Result::unwrap).collect();
        let again = History::parse(&(lines.join("\n") + "\n")).unwrap();
        prop_assert_eq!(again, history);
    }

    #[test]
    fn one_visible_anomaly_is_detected(history in valid_history()) {
        assert_rejected(&history, stale_read);
        assert_rejected(&history, unwritten_value);
        assert_rejected(&history, lost_write);
        assert_rejected(&history, duplicate_entry);
        assert_rejected(&history, swapped_indexes);
        assert_rejected(&history, denied_write);
        assert_rejected(&history, scan_without_a_key);
    }
}

/// A history of `clients` clients on one key. `unknown` is the percentage of changes without a
/// response.
fn contended_key_history(clients: u8, operations: usize, unknown: u64, seed: u64) -> History {
    let mut state = seed;
    let mut draw = |below: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        u8::try_from((state >> 33) % below).unwrap()
    };
    let mut steps = Vec::new();
    for _ in 0..operations {
        let is_unknown = u64::from(draw(100)) < unknown;
        let outcome = if is_unknown { draw(2) } else { 29 };
        let client = draw(u64::from(clients));
        let kind = draw(12);
        let gap = draw(50);
        let duration = 5 + draw(200);
        let kind = if kind == 7 { 0 } else { kind };
        steps.push(Step {
            client,
            key: 0,
            kind,
            outcome,
            gap,
            duration,
            point: draw(256),
            pick: draw(250),
        });
    }
    generate_history(&steps)
}

#[test]
fn a_thousand_operations_of_five_clients_on_a_key_are_ordered_in_few_steps() {
    for (clients, operations, unknown) in [(5, 1_000, 2), (5, 1_000, 5), (10, 1_000, 2)] {
        for seed in 0..5 {
            let history = contended_key_history(clients, operations, unknown, seed);
            let (writes, _) = WriteMap::build(&history.operations);
            let findings = linearizability::check(&writes, 20_000);
            let is_ordered = findings
                .values()
                .all(|finding| *finding == SearchResult::Linearizable);
            assert!(
                is_ordered,
                "{clients} clients, {unknown} % unknown, seed {seed}"
            );
        }
    }
}
