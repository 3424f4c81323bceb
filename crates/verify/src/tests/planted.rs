//! Each test plants one anomaly, and also checks a similar history that is correct.

use super::*;

fn with_log(mut history: History, entries: &[(u64, Option<Action>)]) -> History {
    let entry = |(index, action): &(u64, Option<Action>)| {
        let change = action.clone().map(|action| match action {
            Action::Change(change) => change,
            Action::Get { .. } => panic!("a log has no reads"),
        });
        Entry { index: *index, term: 1, change }
    };
    let entries: Vec<Entry> = entries.iter().map(entry).collect();
    history.head.log_from = Some(0);
    history.logs.push(NodeLog { node: "node1".into(), entries: entries.clone() });
    history.logs.push(NodeLog { node: "node2".into(), entries });
    history
}

#[test]
fn a_stale_read_breaks_even_if_the_store_lies_about_its_index() {
    let honest =
        |read: Outcome| in_turn(&[(put("a"), done(1)), (put("b"), done(2)), (get(), read)]);
    holds(&honest(saw(2, "b", 2)));
    breaks(&honest(saw(1, "a", 1)), Rule::RealTime);
    breaks(&honest(saw(2, "a", 1)), Rule::ReadAtIndex);
    // All indexes fit, but the times do not.
    let mut liar = honest(saw(3, "a", 3));
    liar.operations[0].outcome = done(3);
    assert!(!ordered(&liar));
    breaks(&liar, Rule::RealTime);
    // If the client asks for a stale read, it is allowed.
    let stale = (stale_get(), saw(1, "a", 1));
    holds(&in_turn(&[(put("a"), done(1)), (put("b"), done(2)), stale]));
}

#[test]
fn operations_that_overlap_may_come_in_either_order() {
    let mut history = in_turn(&[(put("a"), done(2)), (put("b"), done(1)), (get(), saw(2, "a", 2))]);
    breaks(&history, Rule::RealTime);
    history.operations[1].call_ns = 5;
    holds(&history);
}

#[test]
fn reads_do_not_go_back_whoever_reads() {
    let mut history = in_turn(&[
        (put("a"), done(1)),
        (put("b"), done(2)),
        (get(), saw(2, "b", 2)),
        (get(), saw(1, "a", 1)),
    ]);
    // The second write is still in progress during both reads.
    history.operations[1].return_ns = 100;
    assert!(!ordered(&history));
    breaks(&history, Rule::RealTime);
    history.operations.swap(2, 3);
    let times = |at: u64| (at * 20, at * 20 + 10);
    for (at, operation) in (0..).zip(&mut history.operations).skip(2) {
        (operation.call_ns, operation.return_ns) = times(at);
    }
    holds(&history);
}

#[test]
fn an_unknown_write_may_land_late_or_never_but_not_twice() {
    let lost = |reads: [Outcome; 3]| {
        let mut steps = vec![(put("a"), done(1)), (put("u"), Outcome::Unknown)];
        steps.extend(reads.map(|read| (get(), read)));
        in_turn(&steps)
    };
    holds(&lost([saw(1, "a", 1), saw(1, "a", 1), saw(2, "u", 2)]));
    holds(&lost([saw(1, "a", 1), saw(1, "a", 1), saw(1, "a", 1)]));
    // The value was there, then not, then there again.
    let back = lost([saw(2, "u", 2), saw(2, "a", 1), saw(3, "u", 3)]);
    assert!(!ordered(&back));
    breaks(&back, Rule::Duplicate);
    // The write happened, was overwritten, and happened again.
    let twice = in_turn(&[
        (put("u"), Outcome::Unknown),
        (get(), saw(1, "u", 1)),
        (put("b"), done(2)),
        (get(), saw(3, "u", 3)),
    ]);
    assert!(!ordered(&twice));
    breaks(&twice, Rule::Duplicate);
}

#[test]
fn an_unknown_delete_explains_that_a_key_is_gone_but_only_once() {
    let steps = vec![
        (put("a"), done(1)),
        (delete(), Outcome::Unknown),
        (get(), saw(1, "a", 1)),
        (get(), saw_nothing(2)),
        (put("b"), Outcome::Changed { index: 3, term: 1, existed: Some(false) }),
    ];
    holds(&in_turn(&steps));
    let mut without = steps.clone();
    without[1].1 = Outcome::NotApplied;
    breaks(&in_turn(&without), Rule::ReadAtIndex);
    assert!(!ordered(&in_turn(&without)));
    let mut again = steps;
    again.push((get(), saw_nothing(4)));
    assert!(!ordered(&in_turn(&again)), "one delete, two disappearances");
}

#[test]
fn an_unknown_write_that_nobody_saw_can_explain_an_answer() {
    let existed = |existed| Outcome::Changed { index: 2, term: 1, existed: Some(existed) };
    let history = in_turn(&[(put("u"), Outcome::Unknown), (put("b"), existed(true))]);
    holds(&history);
    let never = in_turn(&[(put("u"), Outcome::NotApplied), (put("b"), existed(true))]);
    assert!(!ordered(&never));
    breaks(&never, Rule::Precondition);
    // An index that no other response names belongs to the unknown write.
    let failed = Outcome::PreconditionFailed { actual: Some(7) };
    let guess = put_if("c", Condition::ModifiedAt(1));
    let history = in_turn(&[
        (put("a"), done(1)),
        (put("u"), Outcome::Unknown),
        (guess.clone(), failed.clone()),
        (get(), saw(8, "u", 7)),
    ]);
    holds(&history);
    let never = in_turn(&[(put("a"), done(1)), (guess, failed)]);
    assert!(!ordered(&never));
}

#[test]
fn a_value_that_nobody_wrote_is_a_phantom() {
    breaks(&in_turn(&[(put("a"), done(1)), (get(), saw(1, "x", 1))]), Rule::Phantom);
    let mut elsewhere = in_turn(&[(put("a"), done(1)), (get(), saw(1, "a", 1))]);
    elsewhere.operations[1].action =
        Action::Get { key: "other".into(), consistency: Consistency::Stale };
    breaks(&elsewhere, Rule::Phantom);
}

#[test]
fn what_was_said_not_to_have_happened_is_never_seen() {
    let seen = (get(), saw(1, "a", 1));
    breaks(&in_turn(&[(put("a"), Outcome::NotApplied), seen.clone()]), Rule::NotApplied);
    let failed = Outcome::PreconditionFailed { actual: Some(0) };
    let history = in_turn(&[(put_if("a", Condition::Absent), failed), seen]);
    breaks(&history, Rule::NotApplied);
    let logged = in_turn(&[(put("a"), Outcome::NotApplied)]);
    breaks(&with_log(logged, &[(0, Some(put("a")))]), Rule::NotApplied);
}

#[test]
fn a_read_of_what_is_written_later_breaks_also_if_it_is_stale() {
    let mut history = in_turn(&[(stale_get(), saw(1, "a", 1)), (put("a"), done(1))]);
    breaks(&history, Rule::Future);
    history.operations[1].call_ns = 5;
    holds(&history);
}

#[test]
fn a_stale_read_has_what_its_index_had() {
    let steps =
        |read: Outcome| in_turn(&[(put("a"), done(1)), (put("b"), done(3)), (stale_get(), read)]);
    holds(&steps(saw(2, "a", 1)));
    breaks(&steps(saw(3, "a", 1)), Rule::ReadAtIndex);
    breaks(&steps(saw(2, "b", 3)), Rule::ReadAtIndex);
    breaks(&steps(saw_nothing(2)), Rule::ReadAtIndex);
    holds(&steps(saw_nothing(0)));
}

#[test]
fn one_index_belongs_to_one_write_and_terms_grow() {
    let mut history = in_turn(&[(put("a"), done(1)), (put("b"), done(1))]);
    history.operations[1].call_ns = 5;
    breaks(&history, Rule::Duplicate);
    history.operations[1].outcome = done(2);
    holds(&history);
    history.operations[0].outcome = Outcome::Changed { index: 1, term: 2, existed: None };
    breaks(&history, Rule::Term);
}

#[test]
fn two_conditional_writes_do_not_both_replace_the_same_version() {
    let swap = |value, index| (put_if(value, Condition::ModifiedAt(1)), done(index));
    let mut history = in_turn(&[(put("a"), done(1)), swap("b", 2), swap("c", 3)]);
    history.operations[2].call_ns = 25;
    assert!(!ordered(&history));
    breaks(&history, Rule::Precondition);
    history.operations[2].outcome = Outcome::PreconditionFailed { actual: Some(2) };
    holds(&history);
    history.operations[2].outcome = Outcome::PreconditionFailed { actual: Some(1) };
    breaks(&history, Rule::Precondition);
}

#[test]
fn what_a_precondition_says_must_have_been_so() {
    let absent = |index| (put_if("b", Condition::Absent), done(index));
    breaks(&in_turn(&[(put("a"), done(1)), absent(2)]), Rule::Precondition);
    holds(&in_turn(&[(put("a"), done(1)), (delete(), done(2)), absent(3)]));
    let present = (put_if("b", Condition::Present), done(2));
    breaks(&in_turn(&[(put("a"), done(0)), (delete(), done(1)), present]), Rule::Precondition);
    let deleted = Outcome::Changed { index: 2, term: 1, existed: Some(false) };
    breaks(&in_turn(&[(put("a"), done(1)), (delete(), deleted)]), Rule::Precondition);
}

#[test]
fn a_history_that_proves_nothing_is_not_taken_for_a_proof() {
    breaks(&in_turn(&[(put("a"), done(1)), (put("a"), done(2))]), Rule::Flaw);
    let mut history = in_turn(&[(put("a"), done(1))]);
    history.operations[0].call_ns = 11;
    breaks(&history, Rule::Flaw);
    breaks(&in_turn(&[(get(), done(1))]), Rule::Flaw);
    breaks(&in_turn(&[(put("a"), Outcome::PreconditionFailed { actual: None })]), Rule::Flaw);
}

#[test]
fn a_search_that_is_given_up_is_no_pass() {
    let mut history = History::default();
    for client in 0..30 {
        let value = client.to_string();
        history.operations.push(operation(client, (0, 1_000), put(&value), done(client)));
    }
    // Thirty writes at the same time, and then a response that none of them explains.
    history.operations.push(operation(99, (2_000, 2_001), get(), saw_nothing(40)));
    let verdict = judge_within(&history, 1_000);
    assert_eq!(verdict.keys_given_up, ["k"]);
    assert!(verdict.to_string().contains("NOT PROVEN"), "{verdict}");
    history.operations.pop();
    holds(&history);
    let undecided = Verdict { violations: Vec::new(), ..verdict };
    assert!(!undecided.holds());
}

#[test]
fn an_acknowledged_write_is_in_the_log_once_where_it_was_acknowledged() {
    let history = || in_turn(&[(put("a"), done(0)), (put("b"), done(2)), (delete(), done(3))]);
    let (a, b, d) = (Some(put("a")), Some(put("b")), Some(delete()));
    let log = |entries: &[Option<Action>]| {
        let entries: Vec<_> = (0..).zip(entries.iter().cloned()).collect();
        with_log(history(), &entries)
    };
    holds(&log(&[a.clone(), None, b.clone(), d.clone()]));
    breaks(&log(&[a.clone(), None, None, d.clone()]), Rule::Lost);
    breaks(&log(&[a.clone(), None, b.clone()]), Rule::Lost);
    breaks(&log(&[a.clone(), b.clone(), None, d.clone()]), Rule::Lost);
    breaks(&log(&[a.clone(), None, b.clone(), d.clone(), b.clone()]), Rule::Duplicate);
    breaks(&log(&[a.clone(), None, b.clone(), d.clone(), d.clone()]), Rule::Duplicate);
    let phantom = Some(put("x"));
    breaks(&log(&[a.clone(), None, b.clone(), d.clone(), phantom]), Rule::Phantom);
    let other = Some(put_if("b", Condition::Absent));
    breaks(&log(&[a.clone(), None, other, d.clone()]), Rule::Phantom);
    let (key, value, condition) = ("other".into(), "b".into(), Condition::None);
    let elsewhere = Some(Action::Change(Change::Put { key, value, condition }));
    breaks(&log(&[a.clone(), None, elsewhere, d.clone()]), Rule::Phantom);
    let mut in_another_term = log(&[a, None, b, d]);
    for log in &mut in_another_term.logs {
        log.entries[2].term = 2;
    }
    breaks(&in_another_term, Rule::Lost);
}

#[test]
fn an_unknown_write_is_in_the_log_once_or_not_at_all() {
    let unknown = |action: Action, entries: &[Option<Action>]| {
        let entries: Vec<_> = (0..).zip(entries.iter().cloned()).collect();
        with_log(in_turn(&[(action, Outcome::Unknown)]), &entries)
    };
    for action in [put("u"), delete()] {
        let there = Some(action.clone());
        holds(&unknown(action.clone(), &[None, None]));
        holds(&unknown(action.clone(), &[None, there.clone()]));
        breaks(&unknown(action, &[there.clone(), there]), Rule::Duplicate);
    }
}

#[test]
fn logs_have_no_gap_and_are_equal_where_they_overlap() {
    let log = |two: &[(u64, u64)]| {
        let entry = |(index, term): &(u64, u64)| Entry { index: *index, term: *term, change: None };
        let node = |node: &str, entries: &[(u64, u64)]| NodeLog {
            node: node.into(),
            entries: entries.iter().map(entry).collect(),
        };
        let logs = vec![node("node1", &[(0, 1), (1, 1), (2, 2)]), node("node2", two)];
        History { logs, ..History::default() }
    };
    holds(&log(&[(1, 1), (2, 2), (3, 2)]));
    breaks(&log(&[(0, 1), (2, 2)]), Rule::LogShape);
    breaks(&log(&[(1, 1), (1, 1)]), Rule::LogShape);
    breaks(&log(&[(1, 2), (2, 2)]), Rule::LogsDiffer);
    breaks(&log(&[(2, 2), (3, 1)]), Rule::Term);
    breaks(&log(&[(4, 2), (5, 2)]), Rule::LogShape);
}

#[test]
fn a_log_is_complete_from_the_first_entry_of_the_run_to_the_last_one() {
    let complete = |spoil: fn(&mut Vec<Entry>)| {
        let mut history = with_log(in_turn(&[]), &[(0, None), (1, None), (2, None)]);
        spoil(&mut history.logs[1].entries);
        verdict(&history).log.complete
    };
    assert_eq!(complete(|_| {}), 2);
    assert_eq!(complete(|entries| drop(entries.pop())), 1);
    assert_eq!(complete(|entries| drop(entries.remove(0))), 1);
}

#[test]
fn the_replay_decides_what_the_operations_leave_open() {
    // Two unknown writes. The log says that both happened, in this order.
    let history = |reads: &[Outcome]| {
        let mut steps = vec![(put("u"), Outcome::Unknown), (put("v"), Outcome::Unknown)];
        steps.extend(reads.iter().map(|read| (stale_get(), read.clone())));
        with_log(in_turn(&steps), &[(0, None), (1, Some(put("u"))), (2, Some(put("v")))])
    };
    holds(&history(&[saw(1, "u", 1), saw(2, "v", 2), saw_nothing(0)]));
    breaks(&history(&[saw(2, "u", 1)]), Rule::Replay);
    breaks(&history(&[saw_nothing(2)]), Rule::Replay);
    breaks(&history(&[saw_nothing(3)]), Rule::Replay);
    let scanned = |value: &str, create_index, version| {
        let mut history = history(&[]);
        let (key, value) = ("k".into(), value.into());
        let item = Item { key, value, modify_index: 2, create_index, version };
        history.scans.push(Scan { node: "node2".into(), index: 2, items: vec![item] });
        history
    };
    holds(&scanned("v", None, None));
    holds(&scanned("v", Some(1), Some(2)));
    breaks(&scanned("u", None, None), Rule::Replay);
    breaks(&scanned("v", Some(2), None), Rule::Replay);
    breaks(&scanned("v", None, Some(1)), Rule::Replay);
}

#[test]
fn the_replay_decides_preconditions_as_the_nodes_do() {
    let swap = put_if("b", Condition::ModifiedAt(0));
    let history = |outcome: Outcome, between: Option<Action>| {
        let steps = [(put("a"), done(0)), (put("u"), Outcome::Unknown), (swap.clone(), outcome)];
        with_log(in_turn(&steps), &[(0, Some(put("a"))), (1, between), (2, Some(swap.clone()))])
    };
    let failed = Outcome::PreconditionFailed { actual: Some(1) };
    holds(&history(done(2), None));
    holds(&history(failed.clone(), Some(put("u"))));
    breaks(&history(done(2), Some(put("u"))), Rule::Replay);
    breaks(&history(failed, None), Rule::Replay);
}

#[test]
fn a_log_that_was_trimmed_is_not_replayed_and_the_verdict_says_so() {
    let mut history = with_log(
        in_turn(&[(put("a"), done(0)), (put("b"), done(1)), (get(), saw(1, "b", 1))]),
        &[(0, Some(put("a"))), (1, Some(put("b")))],
    );
    // In the second round, nothing is left of the log.
    for trimmed in [1, 2] {
        for log in &mut history.logs {
            log.entries.remove(0);
        }
        holds(&history);
        let verdict = verdict(&history);
        assert_eq!((verdict.log.replayed, verdict.log.trimmed), (false, trimmed));
        assert!(verdict.to_string().contains("replayed  not"), "{verdict}");
    }
}

#[test]
fn an_unknown_write_of_several_keys_may_be_named_by_one_and_needed_by_another() {
    let pairs = vec![("k".to_owned(), "u1".to_owned()), ("m".to_owned(), "u2".to_owned())];
    let m = Action::Get { key: "m".into(), consistency: Consistency::Linearizable };
    let condition = Condition::ModifiedAt(5);
    let delete = Action::Change(Change::Delete { key: "k".into(), condition });
    let history = |deleted: Outcome| {
        in_turn(&[
            (put("a"), done(1)),
            (Action::Change(Change::Write { pairs: pairs.clone() }), Outcome::Unknown),
            (m.clone(), saw(5, "u2", 5)),
            (delete.clone(), deleted),
            (put("c"), Outcome::Changed { index: 7, term: 1, existed: Some(false) }),
        ])
    };
    holds(&history(Outcome::Unknown));
    assert!(!ordered(&history(Outcome::NotApplied)));
}

#[test]
fn several_keys_in_one_entry_are_judged_together_and_apart() {
    let pairs =
        |a: &str, b: &str| vec![("k".to_owned(), a.to_owned()), ("m".to_owned(), b.to_owned())];
    let write = |a, b| Action::Change(Change::Write { pairs: pairs(a, b) });
    let read_m = |outcome| {
        (Action::Get { key: "m".into(), consistency: Consistency::Linearizable }, outcome)
    };
    let steps = |last| in_turn(&[(write("a1", "b1"), done(0)), (write("a2", "b2"), done(1)), last]);
    holds(&steps((get(), saw(1, "a2", 1))));
    assert!(!ordered(&steps(read_m(saw(1, "b1", 0)))));
    // The second entry has values of both writes.
    let mixed = with_log(
        in_turn(&[(write("a1", "b1"), done(0)), (write("a2", "b2"), Outcome::Unknown)]),
        &[(0, Some(write("a1", "b1"))), (1, Some(write("a2", "b1")))],
    );
    breaks(&mixed, Rule::Phantom);
}
