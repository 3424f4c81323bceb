//! Each test plants one anomaly, and also checks a similar history that is correct.

use super::*;

fn with_log(mut history: History, entries: &[(u64, Option<Action>)]) -> History {
    let entry = |(index, action): &(u64, Option<Action>)| {
        let change = action.clone().map(|action| match action {
            Action::Change(change) => change,
            Action::Get { .. } => panic!("a log has no reads"),
        });
        Entry {
            index: *index,
            term: 1,
            change,
        }
    };
    let entries: Vec<Entry> = entries.iter().map(entry).collect();
    history.head.log_from = Some(0);
    history.logs.push(NodeLog {
        node: "node1".into(),
        entries: entries.clone(),
    });
    history.logs.push(NodeLog {
        node: "node2".into(),
        entries,
    });
    history
}

#[test]
fn a_stale_read_breaks_even_if_the_store_lies_about_its_index() {
    let honest =
        |read: Outcome| sequential(&[(put("a"), acked(1)), (put("b"), acked(2)), (get(), read)]);
    assert_holds(&honest(read_value(2, "b", 2)));
    assert_violates(&honest(read_value(1, "a", 1)), Rule::RealTime);
    assert_violates(&honest(read_value(2, "a", 1)), Rule::ReadAtIndex);
    // All indexes fit, but the times do not.
    let mut liar = honest(read_value(3, "a", 3));
    liar.operations[0].outcome = acked(3);
    assert!(!is_linearizable(&liar));
    assert_violates(&liar, Rule::RealTime);
    // If the client asks for a stale read, it is allowed.
    let stale = (stale_get(), read_value(1, "a", 1));
    assert_holds(&sequential(&[
        (put("a"), acked(1)),
        (put("b"), acked(2)),
        stale,
    ]));
}

#[test]
fn operations_that_overlap_may_come_in_either_order() {
    let mut history = sequential(&[
        (put("a"), acked(2)),
        (put("b"), acked(1)),
        (get(), read_value(2, "a", 2)),
    ]);
    assert_violates(&history, Rule::RealTime);
    history.operations[1].call_ns = 5;
    assert_holds(&history);
}

#[test]
fn reads_are_monotonic_across_clients() {
    let mut history = sequential(&[
        (put("a"), acked(1)),
        (put("b"), acked(2)),
        (get(), read_value(2, "b", 2)),
        (get(), read_value(1, "a", 1)),
    ]);
    // The second write is still in progress during both reads.
    history.operations[1].return_ns = 100;
    assert!(!is_linearizable(&history));
    assert_violates(&history, Rule::RealTime);
    history.operations.swap(2, 3);
    for (at, operation) in (0..).zip(&mut history.operations).skip(2) {
        operation.call_ns = at * 20;
        operation.return_ns = at * 20 + 10;
    }
    assert_holds(&history);
}

#[test]
fn an_unknown_write_may_land_late_or_never_but_not_twice() {
    let lost = |reads: [Outcome; 3]| {
        let mut steps = vec![(put("a"), acked(1)), (put("u"), Outcome::Unknown)];
        steps.extend(reads.map(|read| (get(), read)));
        sequential(&steps)
    };
    assert_holds(&lost([
        read_value(1, "a", 1),
        read_value(1, "a", 1),
        read_value(2, "u", 2),
    ]));
    assert_holds(&lost([
        read_value(1, "a", 1),
        read_value(1, "a", 1),
        read_value(1, "a", 1),
    ]));
    // The value was there, then not, then there again.
    let back = lost([
        read_value(2, "u", 2),
        read_value(2, "a", 1),
        read_value(3, "u", 3),
    ]);
    assert!(!is_linearizable(&back));
    assert_violates(&back, Rule::Duplicate);
    // The write happened, was overwritten, and happened again.
    let twice = sequential(&[
        (put("u"), Outcome::Unknown),
        (get(), read_value(1, "u", 1)),
        (put("b"), acked(2)),
        (get(), read_value(3, "u", 3)),
    ]);
    assert!(!is_linearizable(&twice));
    assert_violates(&twice, Rule::Duplicate);
}

#[test]
fn an_unknown_delete_explains_that_a_key_is_gone_but_only_once() {
    let steps = vec![
        (put("a"), acked(1)),
        (delete(), Outcome::Unknown),
        (get(), read_value(1, "a", 1)),
        (get(), read_absent(2)),
        (
            put("b"),
            Outcome::Changed {
                index: 3,
                term: 1,
                existed: Some(false),
            },
        ),
    ];
    assert_holds(&sequential(&steps));
    let mut without = steps.clone();
    without[1].1 = Outcome::NotApplied;
    assert_violates(&sequential(&without), Rule::ReadAtIndex);
    assert!(!is_linearizable(&sequential(&without)));
    let mut again = steps;
    again.push((get(), read_absent(4)));
    assert!(
        !is_linearizable(&sequential(&again)),
        "one delete, two disappearances"
    );
}

#[test]
fn an_unobserved_write_can_explain_a_response() {
    let existed = |existed| Outcome::Changed {
        index: 2,
        term: 1,
        existed: Some(existed),
    };
    let history = sequential(&[(put("u"), Outcome::Unknown), (put("b"), existed(true))]);
    assert_holds(&history);
    let never = sequential(&[(put("u"), Outcome::NotApplied), (put("b"), existed(true))]);
    assert!(!is_linearizable(&never));
    assert_violates(&never, Rule::Precondition);
    // An index that no other response names belongs to the unknown write.
    let failed = Outcome::PreconditionFailed { actual: Some(7) };
    let guess = put_if("c", Condition::ModifiedAt(1));
    let history = sequential(&[
        (put("a"), acked(1)),
        (put("u"), Outcome::Unknown),
        (guess.clone(), failed.clone()),
        (get(), read_value(8, "u", 7)),
    ]);
    assert_holds(&history);
    let never = sequential(&[(put("a"), acked(1)), (guess, failed)]);
    assert!(!is_linearizable(&never));
}

#[test]
fn a_value_that_nobody_wrote_is_a_phantom() {
    assert_violates(
        &sequential(&[(put("a"), acked(1)), (get(), read_value(1, "x", 1))]),
        Rule::Phantom,
    );
    let mut elsewhere = sequential(&[(put("a"), acked(1)), (get(), read_value(1, "a", 1))]);
    elsewhere.operations[1].action = Action::Get {
        key: "other".into(),
        consistency: Consistency::Stale,
    };
    assert_violates(&elsewhere, Rule::Phantom);
}

#[test]
fn a_write_reported_as_not_applied_is_never_visible() {
    let seen = (get(), read_value(1, "a", 1));
    assert_violates(
        &sequential(&[(put("a"), Outcome::NotApplied), seen.clone()]),
        Rule::NotApplied,
    );
    let failed = Outcome::PreconditionFailed { actual: Some(0) };
    let history = sequential(&[(put_if("a", Condition::Absent), failed), seen]);
    assert_violates(&history, Rule::NotApplied);
    let logged = sequential(&[(put("a"), Outcome::NotApplied)]);
    assert_violates(&with_log(logged, &[(0, Some(put("a")))]), Rule::NotApplied);
}

#[test]
fn even_a_stale_read_cannot_see_a_future_write() {
    let mut history = sequential(&[(stale_get(), read_value(1, "a", 1)), (put("a"), acked(1))]);
    assert_violates(&history, Rule::Future);
    history.operations[1].call_ns = 5;
    assert_holds(&history);
}

#[test]
fn a_stale_read_matches_the_state_at_its_index() {
    let steps = |read: Outcome| {
        sequential(&[
            (put("a"), acked(1)),
            (put("b"), acked(3)),
            (stale_get(), read),
        ])
    };
    assert_holds(&steps(read_value(2, "a", 1)));
    assert_violates(&steps(read_value(3, "a", 1)), Rule::ReadAtIndex);
    assert_violates(&steps(read_value(2, "b", 3)), Rule::ReadAtIndex);
    assert_violates(&steps(read_absent(2)), Rule::ReadAtIndex);
    assert_holds(&steps(read_absent(0)));
}

#[test]
fn one_index_belongs_to_one_write_and_terms_grow() {
    let mut history = sequential(&[(put("a"), acked(1)), (put("b"), acked(1))]);
    history.operations[1].call_ns = 5;
    assert_violates(&history, Rule::Duplicate);
    history.operations[1].outcome = acked(2);
    assert_holds(&history);
    history.operations[0].outcome = Outcome::Changed {
        index: 1,
        term: 2,
        existed: None,
    };
    assert_violates(&history, Rule::Term);
}

#[test]
fn two_conditional_writes_do_not_both_replace_the_same_version() {
    let swap = |value, index| (put_if(value, Condition::ModifiedAt(1)), acked(index));
    let mut history = sequential(&[(put("a"), acked(1)), swap("b", 2), swap("c", 3)]);
    history.operations[2].call_ns = 25;
    assert!(!is_linearizable(&history));
    assert_violates(&history, Rule::Precondition);
    history.operations[2].outcome = Outcome::PreconditionFailed { actual: Some(2) };
    assert_holds(&history);
    history.operations[2].outcome = Outcome::PreconditionFailed { actual: Some(1) };
    assert_violates(&history, Rule::Precondition);
}

#[test]
fn preconditions_must_match_the_prior_state() {
    let absent = |index| (put_if("b", Condition::Absent), acked(index));
    assert_violates(
        &sequential(&[(put("a"), acked(1)), absent(2)]),
        Rule::Precondition,
    );
    assert_holds(&sequential(&[
        (put("a"), acked(1)),
        (delete(), acked(2)),
        absent(3),
    ]));
    let present = (put_if("b", Condition::Present), acked(2));
    assert_violates(
        &sequential(&[(put("a"), acked(0)), (delete(), acked(1)), present]),
        Rule::Precondition,
    );
    let deleted = Outcome::Changed {
        index: 2,
        term: 1,
        existed: Some(false),
    };
    assert_violates(
        &sequential(&[(put("a"), acked(1)), (delete(), deleted)]),
        Rule::Precondition,
    );
}

#[test]
fn a_malformed_history_is_rejected() {
    assert_violates(
        &sequential(&[(put("a"), acked(1)), (put("a"), acked(2))]),
        Rule::Flaw,
    );
    let mut history = sequential(&[(put("a"), acked(1))]);
    history.operations[0].call_ns = 11;
    assert_violates(&history, Rule::Flaw);
    assert_violates(&sequential(&[(get(), acked(1))]), Rule::Flaw);
    assert_violates(
        &sequential(&[(put("a"), Outcome::PreconditionFailed { actual: None })]),
        Rule::Flaw,
    );
}

#[test]
fn an_inconclusive_search_does_not_pass() {
    let mut history = History::default();
    for client in 0..30 {
        let value = client.to_string();
        history
            .operations
            .push(operation(client, (0, 1_000), put(&value), acked(client)));
    }
    // Thirty writes at the same time, and then a response that none of them explains.
    history
        .operations
        .push(operation(99, (2_000, 2_001), get(), read_absent(40)));
    let verdict = check_with_step_limit(&history, 1_000);
    assert_eq!(verdict.keys_given_up, ["k"]);
    assert!(verdict.to_string().contains("NOT PROVEN"), "{verdict}");
    history.operations.pop();
    assert_holds(&history);
    let undecided = Verdict {
        violations: Vec::new(),
        ..verdict
    };
    assert!(!undecided.holds());
}

#[test]
fn an_acknowledged_write_is_in_the_log_once_where_it_was_acknowledged() {
    let history = || {
        sequential(&[
            (put("a"), acked(0)),
            (put("b"), acked(2)),
            (delete(), acked(3)),
        ])
    };
    let a = Some(put("a"));
    let b = Some(put("b"));
    let d = Some(delete());
    let log = |entries: &[Option<Action>]| {
        let entries: Vec<_> = (0..).zip(entries.iter().cloned()).collect();
        with_log(history(), &entries)
    };
    assert_holds(&log(&[a.clone(), None, b.clone(), d.clone()]));
    assert_violates(&log(&[a.clone(), None, None, d.clone()]), Rule::Lost);
    assert_violates(&log(&[a.clone(), None, b.clone()]), Rule::Lost);
    assert_violates(&log(&[a.clone(), b.clone(), None, d.clone()]), Rule::Lost);
    assert_violates(
        &log(&[a.clone(), None, b.clone(), d.clone(), b.clone()]),
        Rule::Duplicate,
    );
    assert_violates(
        &log(&[a.clone(), None, b.clone(), d.clone(), d.clone()]),
        Rule::Duplicate,
    );
    let phantom = Some(put("x"));
    assert_violates(
        &log(&[a.clone(), None, b.clone(), d.clone(), phantom]),
        Rule::Phantom,
    );
    let key = "other".into();
    let value = "b".into();
    let condition = Condition::None;
    let elsewhere = Some(Action::Change(Change::Put {
        key,
        value,
        condition,
    }));
    assert_violates(
        &log(&[a.clone(), None, elsewhere, d.clone()]),
        Rule::Phantom,
    );
    let mut in_another_term = log(&[a, None, b, d]);
    for log in &mut in_another_term.logs {
        log.entries[2].term = 2;
    }
    assert_violates(&in_another_term, Rule::Lost);
}

#[test]
fn an_unknown_write_is_in_the_log_once_or_not_at_all() {
    let unknown = |action: Action, entries: &[Option<Action>]| {
        let entries: Vec<_> = (0..).zip(entries.iter().cloned()).collect();
        with_log(sequential(&[(action, Outcome::Unknown)]), &entries)
    };
    for action in [put("u"), delete()] {
        let there = Some(action.clone());
        assert_holds(&unknown(action.clone(), &[None, None]));
        assert_holds(&unknown(action.clone(), &[None, there.clone()]));
        assert_violates(&unknown(action, &[there.clone(), there]), Rule::Duplicate);
    }
}

#[test]
fn logs_have_no_gap_and_are_equal_where_they_overlap() {
    let log = |two: &[(u64, u64)]| {
        let entry = |(index, term): &(u64, u64)| Entry {
            index: *index,
            term: *term,
            change: None,
        };
        let node = |node: &str, entries: &[(u64, u64)]| NodeLog {
            node: node.into(),
            entries: entries.iter().map(entry).collect(),
        };
        let logs = vec![node("node1", &[(0, 1), (1, 1), (2, 2)]), node("node2", two)];
        History {
            logs,
            ..History::default()
        }
    };
    assert_holds(&log(&[(1, 1), (2, 2), (3, 2)]));
    assert_violates(&log(&[(0, 1), (2, 2)]), Rule::LogShape);
    assert_violates(&log(&[(1, 1), (1, 1)]), Rule::LogShape);
    assert_violates(&log(&[(1, 2), (2, 2)]), Rule::LogsDiffer);
    assert_violates(&log(&[(2, 2), (3, 1)]), Rule::Term);
    assert_violates(&log(&[(4, 2), (5, 2)]), Rule::LogShape);
}

#[test]
fn a_log_is_complete_from_the_first_entry_of_the_run_to_the_last_one() {
    let complete = |mutate: fn(&mut Vec<Entry>)| {
        let mut history = with_log(sequential(&[]), &[(0, None), (1, None), (2, None)]);
        mutate(&mut history.logs[1].entries);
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
        with_log(
            sequential(&steps),
            &[(0, None), (1, Some(put("u"))), (2, Some(put("v")))],
        )
    };
    assert_holds(&history(&[
        read_value(1, "u", 1),
        read_value(2, "v", 2),
        read_absent(0),
    ]));
    assert_violates(&history(&[read_value(2, "u", 1)]), Rule::Replay);
    assert_violates(&history(&[read_absent(2)]), Rule::Replay);
    assert_violates(&history(&[read_absent(3)]), Rule::Replay);
    let scanned = |value: &str, create_index, version| {
        let mut history = history(&[]);
        let key = "k".into();
        let value = value.into();
        let item = ScannedKey {
            key,
            value,
            modify_index: 2,
            create_index,
            version,
        };
        history.scans.push(Scan {
            node: "node2".into(),
            index: 2,
            items: vec![item],
        });
        history
    };
    assert_holds(&scanned("v", None, None));
    assert_holds(&scanned("v", Some(1), Some(2)));
    assert_violates(&scanned("u", None, None), Rule::Replay);
    assert_violates(&scanned("v", Some(2), None), Rule::Replay);
    assert_violates(&scanned("v", None, Some(1)), Rule::Replay);
}

#[test]
fn a_change_is_in_the_log_only_if_its_precondition_held() {
    let swap = put_if("b", Condition::ModifiedAt(0));
    let history = |outcome: Outcome, between: Option<Action>| {
        let steps = [
            (put("a"), acked(0)),
            (put("u"), Outcome::Unknown),
            (swap.clone(), outcome),
        ];
        with_log(
            sequential(&steps),
            &[(0, Some(put("a"))), (1, between), (2, Some(swap.clone()))],
        )
    };
    let failed = Outcome::PreconditionFailed { actual: Some(1) };
    assert_holds(&history(acked(2), None));
    assert_violates(&history(acked(2), Some(put("u"))), Rule::Replay);
    assert_violates(&history(failed, Some(put("u"))), Rule::NotApplied);
}

#[test]
fn a_log_that_was_trimmed_is_not_replayed_and_the_verdict_says_so() {
    let mut history = with_log(
        sequential(&[
            (put("a"), acked(0)),
            (put("b"), acked(1)),
            (get(), read_value(1, "b", 1)),
        ]),
        &[(0, Some(put("a"))), (1, Some(put("b")))],
    );
    // In the second round, nothing is left of the log.
    for trimmed in [1, 2] {
        for log in &mut history.logs {
            log.entries.remove(0);
        }
        assert_holds(&history);
        let verdict = verdict(&history);
        assert_eq!(
            (verdict.log.replayed, verdict.log.trimmed),
            (false, trimmed)
        );
        assert!(verdict.to_string().contains("replayed  not"), "{verdict}");
    }
}

#[test]
fn an_unknown_write_of_several_keys_may_be_named_by_one_and_needed_by_another() {
    let pairs = vec![
        ("k".to_owned(), "u1".to_owned()),
        ("m".to_owned(), "u2".to_owned()),
    ];
    let m = Action::Get {
        key: "m".into(),
        consistency: Consistency::Linearizable,
    };
    let condition = Condition::ModifiedAt(5);
    let delete = Action::Change(Change::Delete {
        key: "k".into(),
        condition,
    });
    let history = |deleted: Outcome| {
        sequential(&[
            (put("a"), acked(1)),
            (
                Action::Change(Change::Write {
                    pairs: pairs.clone(),
                }),
                Outcome::Unknown,
            ),
            (m.clone(), read_value(5, "u2", 5)),
            (delete.clone(), deleted),
            (
                put("c"),
                Outcome::Changed {
                    index: 7,
                    term: 1,
                    existed: Some(false),
                },
            ),
        ])
    };
    assert_holds(&history(Outcome::Unknown));
    assert!(!is_linearizable(&history(Outcome::NotApplied)));
}

#[test]
fn multi_key_writes_are_checked_per_key_and_for_atomicity() {
    let pairs = |a: &str, b: &str| {
        vec![
            ("k".to_owned(), a.to_owned()),
            ("m".to_owned(), b.to_owned()),
        ]
    };
    let write = |a, b| Action::Change(Change::Write { pairs: pairs(a, b) });
    let read_m = |outcome| {
        (
            Action::Get {
                key: "m".into(),
                consistency: Consistency::Linearizable,
            },
            outcome,
        )
    };
    let steps = |last| {
        sequential(&[
            (write("a1", "b1"), acked(0)),
            (write("a2", "b2"), acked(1)),
            last,
        ])
    };
    assert_holds(&steps((get(), read_value(1, "a2", 1))));
    assert!(!is_linearizable(&steps(read_m(read_value(1, "b1", 0)))));
    // The second entry has values of both writes.
    let mixed = with_log(
        sequential(&[
            (write("a1", "b1"), acked(0)),
            (write("a2", "b2"), Outcome::Unknown),
        ]),
        &[(0, Some(write("a1", "b1"))), (1, Some(write("a2", "b1")))],
    );
    assert_violates(&mixed, Rule::Phantom);
}
