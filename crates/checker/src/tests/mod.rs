//! Tests the checks with histories that hold and histories that do not.

mod anomalies;
mod brute_force;
mod model;
mod random;

use super::history::{
    Action, Change, Condition, Consistency, Entry, Event, History, NodeLog, Operation, Outcome,
    ParseError, RunInfo, Scan, ScannedKey, VERSION, VersionedValue,
};
use super::linearizability::{self, SearchResult};
use super::verdict::check_with_step_limit;
use super::write_map::WriteMap;
use super::{Rule, Verdict, check_history, order};

/// An operation from its parts. The times may have any unit.
fn operation(client: u64, times: (u64, u64), action: Action, outcome: Outcome) -> Operation {
    Operation {
        client,
        node: None,
        call_ns: times.0,
        return_ns: times.1,
        action,
        outcome,
    }
}

fn put_if(value: &str, condition: Condition) -> Action {
    Action::Change(Change::Put {
        key: "k".into(),
        value: value.into(),
        condition,
    })
}

fn put(value: &str) -> Action {
    put_if(value, Condition::None)
}

fn delete() -> Action {
    Action::Change(Change::Delete {
        key: "k".into(),
        condition: Condition::None,
    })
}

fn get() -> Action {
    Action::Get {
        key: "k".into(),
        consistency: Consistency::Linearizable,
    }
}

fn stale_get() -> Action {
    Action::Get {
        key: "k".into(),
        consistency: Consistency::Stale,
    }
}

fn acked(index: u64) -> Outcome {
    Outcome::Changed {
        index,
        term: 1,
        existed: None,
    }
}

fn read_value(index: u64, value: &str, modify_index: u64) -> Outcome {
    Outcome::Read {
        index,
        found: Some(VersionedValue {
            value: value.into(),
            modify_index,
        }),
    }
}

fn read_absent(index: u64) -> Outcome {
    Outcome::Read { index, found: None }
}

/// A history in which no operations overlap: each takes 10, with 10 between them.
fn sequential(steps: &[(Action, Outcome)]) -> History {
    let mut history = History::default();
    for (at, (action, outcome)) in (0_u64..).zip(steps) {
        let times = (at * 20, at * 20 + 10);
        history
            .operations
            .push(operation(at, times, action.clone(), outcome.clone()));
    }
    history
}

fn verdict(history: &History) -> Verdict {
    check_history(history)
}

#[track_caller]
fn assert_holds(history: &History) {
    let verdict = verdict(history);
    assert!(verdict.holds(), "{verdict}");
}

#[track_caller]
fn assert_violates(history: &History, rule: Rule) -> Verdict {
    let verdict = verdict(history);
    let broken: Vec<Rule> = verdict
        .violations
        .iter()
        .map(|violation| violation.rule)
        .collect();
    assert!(
        broken.contains(&rule),
        "{rule:?} is not among {broken:?}\n{verdict}"
    );
    assert!(!verdict.holds());
    verdict
}

/// Whether the search finds an order. The other checks are not used.
fn is_linearizable(history: &History) -> bool {
    let (writes, _) = WriteMap::build(&history.operations);
    let findings = linearizability::check(&writes, 1_000_000);
    findings.iter().all(|(key, finding)| match finding {
        SearchResult::Linearizable => true,
        SearchResult::Violated(_) => false,
        SearchResult::Inconclusive => panic!("gave up on {key}"),
    })
}

#[test]
fn history_round_trips_and_a_truncated_line_is_ignored() {
    let mut history = sequential(&[
        (put_if("a", Condition::ModifiedAt(3)), acked(4)),
        (delete(), Outcome::Unknown),
        (stale_get(), read_value(5, "a", 4)),
        (
            put_if("b", Condition::Absent),
            Outcome::PreconditionFailed { actual: Some(4) },
        ),
        (get(), read_absent(9)),
    ]);
    history.head = RunInfo {
        version: VERSION,
        run: "r".into(),
        log_from: Some(3),
    };
    history.operations[0].node = Some("node1".into());
    let change = Some(Change::Write {
        pairs: vec![("k".into(), "v".into())],
    });
    let entries = vec![
        Entry {
            index: 3,
            term: 1,
            change,
        },
        Entry {
            index: 4,
            term: 1,
            change: None,
        },
    ];
    history.logs.push(NodeLog {
        node: "node1".into(),
        entries: entries.clone(),
    });
    history.logs.push(NodeLog {
        node: "node2".into(),
        entries,
    });
    let item = ScannedKey {
        key: "k".into(),
        value: "v".into(),
        modify_index: 3,
        ..ScannedKey::default()
    };
    history.scans.push(Scan {
        node: "node1".into(),
        index: 4,
        items: vec![item],
    });
    history.events.push(Event {
        at_ns: 5,
        what: "node2 was cut off".into(),
    });
    let lines: Vec<String> = history.to_lines().map(Result::unwrap).collect();
    assert_eq!(lines.len(), 1 + 5 + 4 + 1 + 1);
    let text = lines.join("\n") + "\n";
    assert_eq!(History::parse(&text).unwrap(), history);
    let cut = History::parse(&text[..text.len() - 3]).unwrap();
    assert_eq!(
        (cut.operations.len(), cut.events.len()),
        (5, 0),
        "its last line was cut off"
    );
}

#[test]
fn the_text_form_is_a_contract() {
    let history = sequential(&[(put_if("a", Condition::ModifiedAt(3)), acked(4))]);
    let lines: Vec<String> = history.to_lines().map(Result::unwrap).collect();
    assert_eq!(
        lines[0],
        r#"{"head":{"version":1,"run":"","log_from":null}}"#
    );
    let expected = concat!(
        r#"{"operation":{"client":0,"call_ns":0,"return_ns":10,"action":{"change":{"put":"#,
        r#"{"key":"k","value":"a","condition":{"modified_at":3}}}},"#,
        r#""outcome":{"changed":{"index":4,"term":1}}}}"#
    );
    assert_eq!(lines[1], expected);
}

#[test]
fn parse_errors_name_the_line() {
    assert!(matches!(History::parse(""), Err(ParseError::MissingHead)));
    let newer = "{\"head\":{\"version\":2}}\n";
    assert!(matches!(History::parse(newer), Err(ParseError::Version(2))));
    let headless = "{\"event\":{\"at_ns\":1,\"what\":\"x\"}}\n";
    assert!(matches!(
        History::parse(headless),
        Err(ParseError::MissingHead)
    ));
    let corrupt = "{\"head\":{\"version\":1}}\n{\"operation\":{}}\n";
    let error = History::parse(corrupt).unwrap_err().to_string();
    assert!(error.starts_with("line 2: "), "{error}");
}

#[test]
fn verdict_prints_counts_and_violations() {
    let mut history = sequential(&[
        (put("old"), acked(1)),
        (put("new"), acked(2)),
        (get(), read_value(2, "old", 1)),
    ]);
    history.operations[2].node = Some("node3".into());
    let text = assert_violates(&history, Rule::Linearizability).to_string();
    for part in [
        "3 operations, 3 clients, 1 keys",
        "2 puts, 1 linearizable gets",
        "VIOLATION: no order of the operations explains their responses (1 found)",
        "k: 1 of 3 operations fit into an order; after them the key had the value old",
        "can come next: #1 would change this, but #2 saw it later",
        "#2 client 2 on node3, 0.000000 to 0.000000 s: get k -> old, changed at 1, read at index 2",
    ] {
        assert!(text.contains(part), "{part:?} is not in\n{text}");
    }
}

#[test]
fn the_longest_pause_is_between_acknowledgements_and_the_ends() {
    let mut history = sequential(&[
        (put("a"), acked(1)),
        (get(), read_value(1, "a", 1)),
        (put("b"), acked(2)),
    ]);
    history
        .operations
        .push(operation(9, (55, 500), put("c"), Outcome::Unknown));
    let counts = verdict(&history).counts;
    assert_eq!(
        (counts.lasted_ns, counts.longest_pause_ns, counts.unknown),
        (500, 450, 1)
    );
}
