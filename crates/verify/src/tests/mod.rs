//! Tests the checks with histories that hold and histories that do not.

mod brute;
mod planted;
mod random;
mod world;

use super::facts::Facts;
use super::history::{
    Action, Change, Condition, Consistency, Entry, Event, Found, Head, History, Item, NodeLog,
    Operation, Outcome, ParseError, Scan, VERSION,
};
use super::linear::{self, Finding};
use super::verdict::judge_within;
use super::{Rule, Verdict, judge, order};

/// An operation from its parts. The times may have any unit.
fn operation(client: u64, times: (u64, u64), action: Action, outcome: Outcome) -> Operation {
    Operation { client, node: None, call_ns: times.0, return_ns: times.1, action, outcome }
}

fn put_if(value: &str, condition: Condition) -> Action {
    Action::Change(Change::Put { key: "k".into(), value: value.into(), condition })
}

fn put(value: &str) -> Action {
    put_if(value, Condition::None)
}

fn delete() -> Action {
    Action::Change(Change::Delete { key: "k".into(), condition: Condition::None })
}

fn get() -> Action {
    Action::Get { key: "k".into(), consistency: Consistency::Linearizable }
}

fn stale_get() -> Action {
    Action::Get { key: "k".into(), consistency: Consistency::Stale }
}

fn done(index: u64) -> Outcome {
    Outcome::Changed { index, term: 1, existed: None }
}

fn saw(index: u64, value: &str, modify_index: u64) -> Outcome {
    Outcome::Read { index, found: Some(Found { value: value.into(), modify_index }) }
}

fn saw_nothing(index: u64) -> Outcome {
    Outcome::Read { index, found: None }
}

/// A history in which no operations overlap: each takes 10, with 10 between them.
fn in_turn(steps: &[(Action, Outcome)]) -> History {
    let mut history = History::default();
    for (at, (action, outcome)) in (0_u64..).zip(steps) {
        let times = (at * 20, at * 20 + 10);
        history.operations.push(operation(at, times, action.clone(), outcome.clone()));
    }
    history
}

fn verdict(history: &History) -> Verdict {
    judge(history)
}

#[track_caller]
fn holds(history: &History) {
    let verdict = verdict(history);
    assert!(verdict.holds(), "{verdict}");
}

#[track_caller]
fn breaks(history: &History, rule: Rule) -> Verdict {
    let verdict = verdict(history);
    let broken: Vec<Rule> = verdict.violations.iter().map(|violation| violation.rule).collect();
    assert!(broken.contains(&rule), "{rule:?} is not among {broken:?}\n{verdict}");
    assert!(!verdict.holds());
    verdict
}

/// Whether the search finds an order. The other checks are not used.
fn ordered(history: &History) -> bool {
    let (facts, _) = Facts::gather(&history.operations);
    let findings = linear::check(&facts, 1_000_000);
    findings.iter().all(|(key, finding)| match finding {
        Finding::Ordered => true,
        Finding::Violated(_) => false,
        Finding::GaveUp => panic!("gave up on {key}"),
    })
}

#[test]
fn a_history_survives_its_text_and_what_was_cut_off_is_left_out() {
    let mut history = in_turn(&[
        (put_if("a", Condition::ModifiedAt(3)), done(4)),
        (delete(), Outcome::Unknown),
        (stale_get(), saw(5, "a", 4)),
        (put_if("b", Condition::Absent), Outcome::PreconditionFailed { actual: Some(4) }),
        (get(), saw_nothing(9)),
    ]);
    history.head = Head { version: VERSION, run: "r".into(), log_from: Some(3) };
    history.operations[0].node = Some("node1".into());
    let change = Some(Change::Write { pairs: vec![("k".into(), "v".into())] });
    let entries =
        vec![Entry { index: 3, term: 1, change }, Entry { index: 4, term: 1, change: None }];
    history.logs.push(NodeLog { node: "node1".into(), entries: entries.clone() });
    history.logs.push(NodeLog { node: "node2".into(), entries });
    let item = Item { key: "k".into(), value: "v".into(), modify_index: 3, ..Item::default() };
    history.scans.push(Scan { node: "node1".into(), index: 4, items: vec![item] });
    history.events.push(Event { at_ns: 5, what: "node2 was cut off".into() });
    let lines: Vec<String> = history.to_lines().map(Result::unwrap).collect();
    assert_eq!(lines.len(), 1 + 5 + 4 + 1 + 1);
    let text = lines.join("\n") + "\n";
    assert_eq!(History::parse(&text).unwrap(), history);
    let cut = History::parse(&text[..text.len() - 3]).unwrap();
    assert_eq!((cut.operations.len(), cut.events.len()), (5, 0), "its last line was cut off");
}

#[test]
fn the_text_form_is_a_contract() {
    let history = in_turn(&[(put_if("a", Condition::ModifiedAt(3)), done(4))]);
    let lines: Vec<String> = history.to_lines().map(Result::unwrap).collect();
    assert_eq!(lines[0], r#"{"head":{"version":1,"run":"","log_from":null}}"#);
    let expected = concat!(
        r#"{"operation":{"client":0,"call_ns":0,"return_ns":10,"action":{"change":{"put":"#,
        r#"{"key":"k","value":"a","condition":{"modified_at":3}}}},"#,
        r#""outcome":{"changed":{"index":4,"term":1}}}}"#
    );
    assert_eq!(lines[1], expected);
}

#[test]
fn a_text_that_is_no_history_is_refused_with_its_line() {
    assert!(matches!(History::parse(""), Err(ParseError::NoHead)));
    let newer = "{\"head\":{\"version\":2}}\n";
    assert!(matches!(History::parse(newer), Err(ParseError::Version(2))));
    let headless = "{\"event\":{\"at_ns\":1,\"what\":\"x\"}}\n";
    assert!(matches!(History::parse(headless), Err(ParseError::NoHead)));
    let damaged = "{\"head\":{\"version\":1}}\n{\"operation\":{}}\n";
    let error = History::parse(damaged).unwrap_err().to_string();
    assert!(error.starts_with("line 2: "), "{error}");
}

#[test]
fn a_verdict_tells_what_was_asked_and_what_contradicts_what() {
    let mut history =
        in_turn(&[(put("old"), done(1)), (put("new"), done(2)), (get(), saw(2, "old", 1))]);
    history.operations[2].node = Some("node3".into());
    let text = breaks(&history, Rule::Linearizability).to_string();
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
    let mut history = in_turn(&[(put("a"), done(1)), (get(), saw(1, "a", 1)), (put("b"), done(2))]);
    history.operations.push(operation(9, (55, 500), put("c"), Outcome::Unknown));
    let counts = verdict(&history).counts;
    assert_eq!((counts.lasted_ns, counts.longest_pause_ns, counts.unknown), (500, 450, 1));
}
