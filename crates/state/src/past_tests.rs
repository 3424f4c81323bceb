//! Tests of keys with several lives: what the history shows, and the condition that knows of them.

use bitacora_types::{Index, Key, Position, Term, Value};
use itertools::Itertools;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::State;
use crate::command::txn::{Condition, Operand, Relation, Txn, TxnOp};
use crate::command::{
    Annotation, Command, Cutoff, Expiry, Format, HistoryLimit, Outcome, Proposal, SparedCutoffs,
    Typing,
};
use crate::owner::Owner;
use crate::pasts::DELETED_KEYS_MAX_BYTES;

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

fn put(name: &str) -> TxnOp {
    TxnOp::Put {
        key: key(name),
        value: Value::new("secret").unwrap(),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    }
}

fn delete(name: &str) -> TxnOp {
    TxnOp::Delete {
        keys: (&key(name)).into(),
    }
}

fn put_if_unchanged(name: &str, modify_index: u64, read_at: Index) -> Command {
    let condition = Condition {
        keys: (&key(name)).into(),
        relation: Relation::Equal,
        operand: Operand::Unchanged {
            modify_index,
            read_at,
        },
    };
    Command::Txn(Txn {
        conditions: vec![condition],
        ..vec![put(name)].into()
    })
}

struct Cluster {
    state: State,
    unix_ms: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            state: State::new(),
            unix_ms: 0,
        };
        let format = Format::PASTS;
        cluster.apply(Command::Upgrade { format });
        cluster
    }

    fn last(&self) -> Index {
        self.state.current().applied().unwrap().index
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let position = Position {
            term: Term::new(1),
            index: self.state.current().next_index(),
        };
        let proposal = Proposal {
            wall_unix_ms: self.unix_ms,
            origin: "a".parse().unwrap(),
            principal: None,
            annotation: Annotation::default(),
            command,
        };
        self.state.apply(position, Some(proposal)).unwrap()
    }

    fn write(&mut self, ops: Vec<TxnOp>) -> Index {
        self.apply(Command::Txn(ops.into()));
        self.last()
    }

    fn put_and_delete(&mut self, name: &str) -> Index {
        self.write(vec![put(name)]);
        self.write(vec![delete(name)])
    }

    fn succeeds(&mut self, command: Command) -> bool {
        matches!(self.apply(command), Outcome::Txn(result) if result.succeeded)
    }

    fn renewed(&self, mut command: Command) -> Command {
        let view = self.state.current();
        view.renew_reads(Owner::default(), &mut command).unwrap();
        command
    }

    /// Ends the complete history, and spares the changes from `spared_from` on.
    fn cut(&mut self, spared_from: Index) {
        let view = self.state.current();
        let cutoff = Cutoff {
            index: view.next_index(),
            unix_ms: self.unix_ms,
        };
        let spared = SparedCutoffs {
            earlier_changes: spared_from,
            last_changes: spared_from,
        };
        let retention = view.retention(cutoff, HistoryLimit::Size, Some(spared));
        self.apply(Command::Retention(retention));
    }

    /// The newest first.
    fn shown(&self, name: &str) -> Vec<Index> {
        let view = self.state.current();
        let key = key(name);
        let changes = view.key_history(&key, view.next_index());
        changes.map(|change| change.unwrap().index).collect()
    }
}

fn any_write() -> impl Strategy<Value = Vec<TxnOp>> {
    let leased = TxnOp::Put {
        key: key("a"),
        value: Value::default(),
        typing: Typing::Exact,
        expiry: Expiry::After { ttl_ms: 1000 },
    };
    prop_oneof![
        4 => Just(vec![put("a")]),
        3 => Just(vec![delete("a")]),
        1 => Just(vec![delete("a"), put("a")]),
        1 => Just(vec![put("a"), delete("a")]),
        1 => Just(vec![leased]),
    ]
}

proptest! {
    #[test]
    fn a_key_shows_its_last_ten_changes_across_its_lives(writes in vec(any_write(), 0..40)) {
        let mut cluster = Cluster::new();
        let mut changes = vec![cluster.write(vec![put("a")]), cluster.write(vec![delete("a")])];
        for ops in writes {
            let entry = |cluster: &Cluster| cluster.state.current().get(&key("a")).cloned();
            let before = entry(&cluster);
            let index = cluster.write(ops);
            if entry(&cluster) != before {
                changes.push(index);
            }
            cluster.cut(Index::default());
            let expected = changes.iter().rev().take(10).copied().collect_vec();
            prop_assert_eq!(cluster.shown("a"), expected);
        }
    }
}

#[test]
fn a_past_ends_when_the_retention_passes_it_and_does_not_return() {
    let mut cluster = Cluster::new();
    let deleted = cluster.put_and_delete("a");
    cluster.cut(deleted);
    assert_eq!(cluster.shown("a"), [deleted]);
    cluster.cut(deleted.next());
    assert_eq!(cluster.state.current().deleted_keys().count(), 0);
    let returned = cluster.write(vec![put("a")]);
    assert_eq!(cluster.shown("a"), [returned]);
}

#[test]
fn at_the_bound_of_the_deleted_keys_the_shortest_lived_go_first() {
    let mut cluster = Cluster::new();
    cluster.write(vec![put("config")]);
    cluster.unix_ms += 3_600_000;
    cluster.write(vec![delete("config")]);
    // They live for more entries than the configuration, but for less time.
    let jobs = (0..100).map(|number| format!("job{number}")).collect_vec();
    for op in [put, delete] {
        for job in &jobs {
            cluster.write(vec![op(job)]);
        }
    }
    cluster.cut(Index::default());
    assert_eq!(cluster.shown("config").len(), 2);
    assert!(cluster.state.current().pasts.deleted_bytes() <= DELETED_KEYS_MAX_BYTES);
    let kept = jobs.iter().filter(|job| !cluster.shown(job).is_empty());
    assert!((1..10).contains(&kept.count()));
}

#[test]
fn a_write_fails_if_its_missing_key_has_lived_since_the_read() {
    let mut cluster = Cluster::new();
    let first = cluster.put_and_delete("a");
    let second = cluster.put_and_delete("a");
    cluster.put_and_delete("b");
    assert!(!cluster.succeeds(cluster.renewed(put_if_unchanged("a", 0, first))));
    assert!(cluster.succeeds(put_if_unchanged("a", 0, second)));
}

#[test]
fn deletes_of_other_keys_do_not_refuse_a_write() {
    let mut cluster = Cluster::new();
    let write = put_if_unchanged("a", 0, cluster.put_and_delete("a"));
    for number in 0..100 {
        cluster.put_and_delete(&format!("job{number}"));
    }
    assert!(cluster.succeeds(cluster.renewed(write)));
}

#[test]
fn a_value_that_is_erased_meanwhile_reaches_no_log_or_is_erased_again() {
    let mut cluster = Cluster::new();
    let written = cluster.write(vec![put("a")]);
    let write = put_if_unchanged("a", written.get(), written);
    cluster.apply(Command::Erase(key("a")));
    let erasures_end = cluster.state.current().erasures_end();

    let renewed = cluster.renewed(write.clone());
    renewed.for_each_value(|put| assert!(put.value.as_bytes().is_empty()));
    assert!(!cluster.succeeds(renewed));
    assert_eq!(cluster.state.current().erasures_end(), erasures_end);

    assert!(!cluster.succeeds(write));
    assert!(cluster.state.current().erasures_end() > cluster.last());
}
