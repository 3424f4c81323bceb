//! Tests of the state: against a simple model, its hash against one computed from all entries, and
//! corrupt snapshots.

#![expect(
    clippy::unnecessary_wraps,
    reason = "a history is a list of optional proposals"
)]

use std::collections::{BTreeMap, BTreeSet};

use bitacora_types::{
    Index, IndexEntry, Key, KeyEntry, KeyMetadata, LeaseId, Position, Prefix, Removals, Right,
    Rights, Term, TokenId, TokenName, Value, WriteId,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index as Any, select};

use super::*;
use crate::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, Operand, Relation, Txn, TxnError, TxnKind, TxnOp,
    TxnOpResult, TxnResult,
};
use crate::command::{
    Annotation, Command, Denied, Expiry, Format, Maker, NewToken, Outcome, Precondition, Principal,
    Proposal, PutValue, Timing, TokenChange, TokenExpiry, TokenOutcome, Typing, UnsupportedFormat,
    decode_proposal, encode_proposal,
};
use crate::snapshot::{Form, encoded_len, in_turn};

fn key(text: &str) -> Key {
    text.parse().unwrap()
}

fn value(text: &str) -> Value {
    Value::new(text).unwrap()
}

fn at(index: u64) -> Position {
    Position {
        term: Term::new(1 + index / 7),
        index: Index::new(index),
    }
}

fn proposal(command: Command) -> Proposal {
    Proposal {
        wall_unix_ms: 0,
        origin: "node1".parse().unwrap(),
        principal: None,
        annotation: Annotation::default(),
        command,
    }
}

fn put(name: &str, text: &str, precondition: Precondition) -> Option<Proposal> {
    Some(proposal(Command::Put {
        key: key(name),
        value: value(text),
        typing: Typing::Exact,
        precondition,
        expiry: Expiry::Never,
    }))
}

fn delete(name: &str, precondition: Precondition) -> Option<Proposal> {
    Some(proposal(Command::Delete {
        key: key(name),
        precondition,
    }))
}

fn write(pairs: &[(&str, &str)]) -> Option<Proposal> {
    let pairs = pairs
        .iter()
        .map(|(name, text)| (key(name), value(text)))
        .collect();
    Some(proposal(Command::put_all(pairs)))
}

/// Applies a history from index 0 and returns every outcome.
fn run(history: &[Option<Proposal>]) -> (State, Vec<Outcome>) {
    let mut state = State::new();
    let positions = (0..).map(at);
    let outcomes = history
        .iter()
        .zip(positions)
        .map(|(entry, at)| state.apply(at, entry.clone()).unwrap())
        .collect();
    (state, outcomes)
}

fn snapshot_bytes(view: &StateView, extra: &[u8]) -> Vec<u8> {
    snapshot::encode(view, extra, Form::Checkpoint)
        .flat_map(Result::unwrap)
        .collect()
}

fn load(view: &StateView, key: &Key) -> KeyEntry {
    view.values().load(key, view.get(key).unwrap()).unwrap()
}

fn rejected(actual: Option<u64>) -> Outcome {
    Outcome::Rejected {
        operation: 0,
        actual: actual.map(Index::new),
    }
}

#[test]
fn an_entry_without_a_command_advances_applied_and_changes_nothing_s2() {
    let (state, outcomes) = run(&[None, None]);
    assert_eq!(outcomes, [Outcome::Noop, Outcome::Noop]);
    assert_eq!(state.current().applied(), Some(at(1)));
    assert!(state.current().is_empty());
}

#[test]
fn a_write_with_a_key_given_twice_keeps_the_last_value_and_counts_one_change() {
    let (state, outcomes) = run(&[
        write(&[("a", "1"), ("b", "2"), ("a", "3")]),
        write(&[("a", "4")]),
    ]);
    assert_eq!(outcomes, [Outcome::Applied, Outcome::Applied]);
    let entry = state.current().get(&key("a")).unwrap();
    let create_index = Index::new(0);
    let modify_index = Index::new(1);
    let numbers = KeyMetadata {
        create_index,
        modify_index,
        version: 2,
        lease: None,
    };
    assert_eq!(*entry, IndexEntry::inline(value("4"), numbers));
}

#[test]
fn a_put_keeps_yaml_only_from_format_16_on() {
    let yaml = Value::with_content_type("a: 1", "application/yaml").unwrap();
    let (state, _) = run(&[Some(proposal(Command::put_all(vec![(key("k"), yaml)])))]);
    let mut view = state.view();
    for (format, expected) in [
        (Format::JSON_KEYS, ""),
        (Format::DOCUMENT_KEYS, "application/yaml"),
    ] {
        view.upgrade_format(format);
        let put = PutValue {
            key: &key("k"),
            value: &value("a: 2"),
            typing: Typing::RefuseIfJson,
        };
        assert_eq!(view.value_to_store(put).unwrap().content_type(), expected);
    }
}

#[test]
fn a_failed_precondition_changes_nothing_and_names_the_last_change() {
    let (state, outcomes) = run(&[
        put("a", "1", Precondition::Present),
        put("a", "1", Precondition::Absent),
        put("a", "2", Precondition::Absent),
        put("a", "2", Precondition::ModifiedAt(Index::new(7))),
        delete("a", Precondition::ModifiedAt(Index::new(0))),
        put("a", "2", Precondition::ModifiedAt(Index::new(1))),
        delete("a", Precondition::Present),
        delete("a", Precondition::None),
        delete("a", Precondition::Present),
    ]);
    let index = |index| Some(Index::new(index));
    let expected = [
        rejected(None),
        Outcome::Put { previous: None },
        rejected(Some(1)),
        rejected(Some(1)),
        rejected(Some(1)),
        Outcome::Put { previous: index(1) },
        Outcome::Deleted { previous: index(5) },
        Outcome::Deleted { previous: None },
        rejected(None),
    ];
    assert_eq!(outcomes, expected);
    assert_eq!(state.current().applied(), Some(at(8)));
    assert_eq!(
        (state.current().key_bytes(), state.current().value_bytes()),
        (0, 0)
    );
}

#[test]
fn a_batch_of_an_old_log_has_its_old_outcome() {
    let set = |name| TxnOp::Put {
        key: key(name),
        value: value("1"),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    };
    let absent = |name| Condition {
        keys: (&key(name)).into(),
        relation: Relation::Equal,
        operand: Operand::Number(Field::Version, 0),
    };
    let batch = |names: [_; 2]| {
        let conditions = names.map(absent).into();
        let then = names.map(set).into();
        Some(proposal(Command::Txn(Txn {
            kind: TxnKind::Batch,
            conditions,
            then,
            ..Txn::default()
        })))
    };
    let (state, outcomes) = run(&[None, batch(["a", "b"]), batch(["c", "b"])]);
    let rejected = Outcome::Rejected {
        operation: 1,
        actual: Some(Index::new(1)),
    };
    assert_eq!(outcomes, [Outcome::Noop, Outcome::Applied, rejected]);
    assert!(state.current().get(&key("c")).is_none());
}

#[test]
#[should_panic(expected = "S1")]
#[cfg(debug_assertions)]
fn applying_an_entry_twice_panics_in_a_debug_build_s1() {
    let mut state = State::new();
    state.apply(at(1), None).unwrap();
    state.apply(at(1), None).unwrap();
}

#[test]
fn a_view_is_unaffected_by_later_entries_s7() {
    let (mut state, _) = run(&[write(&[("a", "1")])]);
    let view = state.view();
    let before = snapshot_bytes(&view, b"");
    state
        .apply(at(1), write(&[("a", "2"), ("b", "3")]))
        .unwrap();
    assert_eq!(snapshot_bytes(&view, b""), before);
    assert_eq!(view.get(&key("b")), None);
    assert_eq!(view.applied(), Some(at(0)));
}

#[test]
fn a_value_that_is_read_and_written_again_changes_no_older_view_s7() {
    let (mut state, _) = run(&[write(&[("a", "1")])]);
    let view = state.view();
    // Shares its buffer with the entry in the state.
    let read = load(&view, &key("a")).value().clone();
    let pairs = vec![(key("a"), read.clone()), (key("b"), read.clone())];
    state
        .apply(at(1), Some(proposal(Command::put_all(pairs))))
        .unwrap();
    let numbers = |view: &StateView, name| {
        let entry = view.get(&key(name)).unwrap();
        let KeyMetadata {
            create_index,
            modify_index,
            version,
            ..
        } = entry.metadata();
        (create_index.get(), modify_index.get(), version)
    };
    assert_eq!((numbers(&view, "a"), read), ((0, 0, 1), value("1")));
    assert_eq!(numbers(state.current(), "a"), (0, 1, 2));
    assert_eq!(numbers(state.current(), "b"), (1, 1, 1));
}

#[test]
fn the_hash_covers_the_log_position() {
    let hashes = [run(&[]), run(&[None]), run(&[None, None])].map(|(state, _)| state.view().hash());
    assert_ne!(hashes[0], hashes[1]);
    assert_ne!(hashes[1], hashes[2]);
}

#[test]
fn a_range_is_bounded_by_start_end_and_prefix_at_once() {
    let (state, _) = run(&[write(&[
        ("a", ""),
        ("b/1", ""),
        ("b/2", ""),
        ("b/3", ""),
        ("c", ""),
    ])]);
    let names = |start: &str, end: Option<&str>, prefix: &str| {
        let keys = KeyRange::prefix(prefix.into()).intersect(start.into(), end.map(Vec::from));
        let keys = state
            .current()
            .range(&keys)
            .map(|(key, _)| key.to_string_lossy().into_owned());
        keys.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names("", None, ""), "a b/1 b/2 b/3 c");
    assert_eq!(names("", None, "b/"), "b/1 b/2 b/3");
    assert_eq!(names("b/2", None, "b/"), "b/2 b/3");
    assert_eq!(names("", Some("b/3"), "b/"), "b/1 b/2");
    assert_eq!(names("c", Some("a"), ""), "");
    assert_eq!(names("a", Some("a"), ""), "");
    assert_eq!(names("c", None, "b/"), "");
}

#[test]
fn a_snapshot_is_cut_into_chunks_and_read_again_from_a_stream() {
    let big = "x".repeat(400_000);
    let pairs: Vec<_> = ["a", "b", "c", "d", "e", "f", "g"]
        .map(|name| (name, &*big))
        .to_vec();
    let (state, _) = run(&[write(&pairs)]);
    let chunks: Vec<Bytes> = snapshot::encode(state.current(), b"who is a member", Form::Backup)
        .map(Result::unwrap)
        .collect();
    assert_eq!(chunks.len(), 3);
    assert!(
        chunks[..2]
            .iter()
            .all(|chunk| chunk.len() == snapshot::CHUNK_BYTES)
    );
    let bytes = chunks.concat();
    assert_eq!(
        bytes.len() as u64,
        encoded_len(state.current(), b"who is a member", Form::Backup)
    );
    let (decoded, extra) =
        snapshot::import(&*bytes, &mut DiscardValues::default(), in_turn).unwrap();
    assert_eq!(extra, b"who is a member");
    assert_eq!(decoded.current(), state.current());
}

#[test]
fn a_snapshot_of_many_keys_is_read_as_the_same_state() {
    let names: Vec<_> = (0..1_001).map(|number| format!("k{number:04}")).collect();
    let pairs: Vec<_> = names.iter().map(|name| (&**name, "v")).collect();
    let (state, _) = run(&[write(&pairs)]);
    let bytes = snapshot_bytes(state.current(), b"");
    let (decoded, _) = snapshot::decode(&*bytes, in_turn).unwrap();
    assert_eq!(decoded.current(), state.current());
}

#[test]
fn a_snapshot_with_any_byte_flipped_or_missing_or_added_is_refused_sn2() {
    let (state, _) = run(&[
        write(&[("a", "1"), ("b", "")]),
        put("a", "2", Precondition::None),
    ]);
    let bytes = snapshot_bytes(state.current(), b"extra");
    for place in 0..bytes.len() {
        for bit in [0x01, 0x80, 0xff] {
            let mut corrupt = bytes.clone();
            corrupt[place] ^= bit;
            assert!(
                snapshot::decode(&*corrupt, in_turn).is_err(),
                "byte {place} xor {bit:#x}"
            );
        }
        assert!(
            snapshot::decode(&bytes[..place], in_turn).is_err(),
            "cut at {place}"
        );
    }
    let mut newer = bytes.clone();
    newer[8] = 200;
    let result = snapshot::decode(&*newer, in_turn);
    assert!(matches!(result, Err(snapshot::SnapshotError::Corrupt(_))));
    let end = newer.len() - 4;
    let checksum = crc32c::crc32c(&newer[..end]).to_le_bytes();
    newer[end..].copy_from_slice(&checksum);
    let result = snapshot::decode(&*newer, in_turn);
    assert!(matches!(
        result,
        Err(snapshot::SnapshotError::Format(UnsupportedFormat::TooNew(
            200
        )))
    ));
    let longer = [&*bytes, b"\0"].concat();
    assert!(matches!(
        snapshot::decode(&*longer, in_turn),
        Err(snapshot::SnapshotError::TrailingBytes)
    ));
}

#[test]
fn a_branch_checks_the_state_before_its_entry() {
    let keys = KeyRange::from(&key("a"));
    let operand = Operand::Number(Field::Version, 0);
    let conditions = vec![Condition {
        keys,
        relation: Relation::Equal,
        operand,
    }];
    let if_missing = Txn {
        conditions,
        ..Txn::default()
    };
    let put = TxnOp::Put {
        key: key("a"),
        value: value("1"),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    };
    let ops = vec![
        put,
        TxnOp::Branch(if_missing.clone()),
        TxnOp::Txn(if_missing),
    ];
    let (_, outcomes) = run(&[Some(proposal(Command::Txn(ops.into())))]);
    let did = |succeeded| {
        TxnOpResult::Txn(TxnResult {
            succeeded,
            results: Vec::new(),
        })
    };
    let results = vec![TxnOpResult::Put { created: true }, did(true), did(false)];
    assert_eq!(
        outcomes,
        [Outcome::Txn(TxnResult {
            succeeded: true,
            results
        })]
    );
}

#[test]
fn a_scan_has_the_keys_at_its_point_of_the_transaction() {
    let scan = || TxnOp::Scan {
        keys: KeyRange::prefix("a".into()),
    };
    let put = |name| TxnOp::Put {
        key: key(name),
        value: value(""),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    };
    let delete = TxnOp::Delete {
        keys: KeyRange::all(),
    };
    let ops = vec![
        put("a1"),
        scan(),
        put("a2"),
        put("b"),
        scan(),
        delete,
        scan(),
    ];
    let (_, outcomes) = run(&[Some(proposal(Command::Txn(ops.into())))]);
    let [Outcome::Txn(result)] = &outcomes[..] else {
        unreachable!()
    };
    assert!(
        result
            .snapshots()
            .into_iter()
            .map(|keys| keys.iter().count())
            .eq([1, 2, 0])
    );
}

#[test]
fn revoked_keys_count_as_deleted_ones() {
    let leases = [1, 2].map(LeaseId::new);
    let fill = |lease: Option<LeaseId>| {
        let put = |number| TxnOp::Put {
            key: key(&format!("{lease:?}{number}")),
            value: value(""),
            typing: Typing::Exact,
            expiry: lease.into(),
        };
        let ops = [TxnOp::Grant { lease, ttl_ms: 1 }]
            .into_iter()
            .chain((0..7000).map(put));
        ops.collect::<Vec<_>>()
    };
    let revoke = leases.into_iter().flatten().map(|lease| TxnOp::Revoke {
        lease,
        granted: None,
    });
    let txns = [fill(leases[0]), fill(leases[1]), revoke.collect()];
    let (state, outcomes) = run(&txns.map(|ops| Some(proposal(Command::Txn(ops.into())))));
    assert_eq!(
        outcomes[2],
        Outcome::TxnFailed(TxnError::TooManyKeys(12_000))
    );
    assert_eq!(state.current().len(), 14_000);
}

#[test]
fn a_transaction_scans_a_limited_number_of_keys_and_bytes() {
    let keys: Vec<_> = (0..10_001).map(|number| format!("k{number:05}")).collect();
    let pairs: Vec<_> = keys.iter().map(|key| (&**key, "v")).collect();
    let delete = |start: &str| TxnOp::Delete {
        keys: KeyRange {
            start: start.into(),
            end: None,
        },
    };
    let then = |op| {
        Some(proposal(Command::Txn(Txn {
            then: vec![op],
            ..Txn::default()
        })))
    };
    let list = |start: &str| TxnOp::List {
        keys: KeyRange {
            start: start.into(),
            end: None,
        },
        limit: u32::MAX,
    };
    let (state, outcomes) = run(&[
        write(&pairs),
        then(list("k")),
        then(list("k00001")),
        then(delete("k")),
    ]);
    assert_eq!(
        outcomes[1],
        Outcome::TxnFailed(TxnError::TooManyKeys(10_000))
    );
    assert!(matches!(&outcomes[2], Outcome::Txn(_)));
    assert!(matches!(&outcomes[3], Outcome::Txn(done)
        if done.results == [TxnOpResult::Deleted { count: 10_001 }]));
    assert!(state.current().is_empty());

    let long = "x".repeat(800_000);
    let list = |limit| {
        then(TxnOp::List {
            keys: KeyRange::prefix(Vec::new()),
            limit,
        })
    };
    let (_, outcomes) = run(&[
        write(&[("a", &long), ("b", &long), ("c", &long)]),
        list(2),
        list(3),
    ]);
    assert!(matches!(&outcomes[1], Outcome::Txn(_)));
    assert_eq!(
        outcomes[2],
        Outcome::TxnFailed(TxnError::TooManyBytes(2 << 20))
    );

    let update = |key: &str| TxnOp::Update {
        key: key.parse().unwrap(),
        value: None,
        typing: Typing::Exact,
        lease: LeaseUpdate::Keep,
    };
    let all = |keys: &[&str]| {
        let then: Vec<_> = keys.iter().map(|key| update(key)).collect();
        Some(proposal(Command::Txn(then.into())))
    };
    let (_, outcomes) = run(&[
        write(&[("a", &long)]),
        all(&["a", "a"]),
        all(&["a", "a", "a"]),
    ]);
    assert!(matches!(&outcomes[1], Outcome::Txn(_)));
    assert_eq!(
        outcomes[2],
        Outcome::TxnFailed(TxnError::TooManyBytes(2 << 20))
    );
}

#[test]
fn a_compaction_hides_only_the_history_before_it() {
    let compact = |before| {
        let op = TxnOp::Compact {
            before: Index::new(before),
        };
        Some(proposal(Command::Txn(vec![op].into())))
    };
    let put = |value| write(&[("a", value)]);
    let history = [
        put("0"),
        put("1"),
        put("2"),
        put("3"),
        compact(2),
        compact(2),
        compact(9),
    ];
    let (mut state, outcomes) = run(&history);
    let refused = |index| Outcome::TxnFailed(TxnError::InvalidCompactionIndex(Index::new(index)));

    assert!(matches!(&outcomes[4], Outcome::Txn(done) if done.results == [TxnOpResult::Compacted]));
    assert_eq!(outcomes[5..], [refused(2), refused(9)]);
    for again in [false, true] {
        let now = state.current();
        let readable = [0, 1, 2, 3].map(|index| now.check_not_compacted(Index::new(index)).is_ok());
        assert_eq!(
            (readable, now.revision()),
            ([false, false, true, true], Index::new(3)),
            "after a snapshot: {again}"
        );
        state = snapshot::decode(&*snapshot_bytes(now, b""), in_turn)
            .unwrap()
            .0;
    }
}

#[test]
fn a_condition_is_charged_for_the_large_values_that_it_reads() {
    let names: Vec<_> = (0..200).map(|number| number.to_string()).collect();
    let long = "x".repeat(300);
    let compare = |relation| {
        let conditions = vec![Condition {
            keys: KeyRange::all(),
            relation,
            operand: Operand::Value(value("y")),
        }];
        Some(proposal(Command::Txn(Txn {
            conditions,
            ..Txn::default()
        })))
    };
    let fill = write(
        &names
            .iter()
            .map(|name| (&**name, &*long))
            .collect::<Vec<_>>(),
    );
    let (_, outcomes) = run(&[fill, compare(Relation::NotEqual), compare(Relation::Less)]);
    assert!(
        matches!(&outcomes[1], Outcome::Txn(result) if result.succeeded),
        "the lengths decide"
    );
    assert_eq!(
        outcomes[2],
        Outcome::TxnFailed(TxnError::TooManyKeys(12_000))
    );
}

/// A simple model of the state.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    keys: BTreeMap<Key, KeyEntry>,
    /// Whether each belongs to a single key.
    leases: BTreeMap<LeaseId, bool>,
}

impl Model {
    /// If an entry sets a key twice, that counts as one change.
    fn set(&mut self, index: Index, key: &Key, value: &Value, lease: Option<LeaseId>) {
        let before = self.keys.remove(key);
        let before = before.map(|before| before.metadata());
        let old = before
            .and_then(|old| old.lease)
            .filter(|old| Some(*old) != lease);
        self.remove_implicit_lease(old);
        let (create_index, changed, version) = before.map_or((index, None, 0), |old| {
            (old.create_index, Some(old.modify_index), old.version)
        });
        let version = version + u64::from(changed != Some(index));
        let numbers = KeyMetadata {
            create_index,
            modify_index: index,
            version,
            lease,
        };
        self.keys
            .insert(key.clone(), KeyEntry::new(value.clone(), numbers));
    }

    /// A lease of a single key ends with the key.
    fn typed(&self, key: &Key, value: &Value, typing: Typing) -> Result<Value, TxnError> {
        let old_type = self
            .keys
            .get(key)
            .map_or("", |old| old.value().content_type());
        match typing {
            Typing::KeepJson if old_type == "a/b+json" => {
                Ok(Value::with_content_type(value, old_type).unwrap())
            }
            Typing::RefuseIfJson if old_type == "a/b+json" => Err(TxnError::NotJson(key.clone())),
            _ => Ok(value.clone()),
        }
    }

    fn remove(&mut self, key: &Key) -> Option<KeyEntry> {
        let entry = self.keys.remove(key)?;
        self.remove_implicit_lease(entry.metadata().lease);
        Some(entry)
    }

    fn remove_implicit_lease(&mut self, lease: Option<LeaseId>) {
        if let Some(lease) = lease.filter(|lease| self.leases[lease]) {
            self.leases.remove(&lease);
        }
    }

    fn resolve_lease(&mut self, index: Index, expiry: Expiry) -> Result<Option<LeaseId>, TxnError> {
        match expiry {
            Expiry::Never => Ok(None),
            Expiry::WithLease(lease) if self.leases.get(&lease) == Some(&false) => Ok(Some(lease)),
            Expiry::WithLease(lease) => Err(TxnError::NoSuchLease(lease)),
            Expiry::After { .. } => {
                let own = self.free_id(index);
                self.leases.insert(own, true);
                Ok(Some(own))
            }
        }
    }

    /// The ids of an entry are used one after the other.
    fn free_id(&self, index: Index) -> LeaseId {
        let first = index.get().max(1) << 12;
        let used = self
            .leases
            .keys()
            .filter(|id| id.get() >> 12 == first >> 12)
            .max();
        LeaseId::new(used.map_or(first, |id| id.get() + 1)).unwrap()
    }

    fn remove_all(&mut self, is_removed: impl Fn(&Key, &KeyEntry) -> bool) -> u64 {
        let found = self
            .keys
            .iter()
            .filter(|(key, entry)| is_removed(key, entry));
        let found: Vec<_> = found.map(|(key, _)| key.clone()).collect();
        for key in &found {
            self.remove(key);
        }
        found.len() as u64
    }
}

fn model_holds(model: &Model, condition: &Condition) -> bool {
    let in_range = |key: &[u8]| {
        key >= &*condition.keys.start && condition.keys.end.as_ref().is_none_or(|end| key < &**end)
    };
    let holds = |entry: Option<&KeyEntry>| {
        let order = match &condition.operand {
            Operand::Unchanged { .. } => unreachable!("the model has no lives"),
            Operand::Integer(wanted) => {
                let number = |entry: &KeyEntry| {
                    std::str::from_utf8(entry.value().as_bytes())
                        .ok()?
                        .parse()
                        .ok()
                };
                let found: Option<i64> = entry.map_or(Some(0), number);
                let Some(found) = found else { return false };
                found.cmp(wanted)
            }
            Operand::Value(wanted) => match entry {
                None => return false,
                Some(entry) => entry.value().as_bytes().cmp(wanted.as_bytes()),
            },
            Operand::Number(field, wanted) => entry
                .map(KeyEntry::metadata)
                .map_or(0, |numbers| match field {
                    Field::Version => numbers.version,
                    Field::CreateIndex => numbers.create_index.get(),
                    Field::ModifyIndex => numbers.modify_index.get(),
                    Field::Lease => numbers.lease.map_or(0, LeaseId::get),
                })
                .cmp(wanted),
        };
        match condition.relation {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Less => order.is_lt(),
            Relation::Greater => order.is_gt(),
        }
    };
    let found: Vec<_> = model
        .keys
        .iter()
        .filter(|(key, _)| in_range(key.as_bytes()))
        .collect();
    if found.is_empty() {
        holds(None)
    } else {
        found.iter().all(|(_, entry)| holds(Some(entry)))
    }
}

fn model_lease(model: &mut Model, index: Index, op: &TxnOp) -> Result<TxnOpResult, TxnError> {
    match op {
        TxnOp::Grant { lease, .. } => {
            let lease = lease.unwrap_or_else(|| model.free_id(index));
            if model.leases.insert(lease, false).is_some() {
                return Err(TxnError::LeaseExists(lease));
            }
            Ok(TxnOpResult::Granted { lease })
        }
        TxnOp::Revoke {
            lease,
            granted: None,
        } => {
            let exists = model.leases.contains_key(lease);
            let count = model.remove_all(|_, entry| entry.metadata().lease == Some(*lease));
            model.leases.remove(lease);
            Ok(TxnOpResult::Revoked {
                keys: exists.then_some(count),
            })
        }
        _ => unreachable!("only leaders know by which entry a lease was granted"),
    }
}

fn in_range(keys: &KeyRange, key: &Key) -> bool {
    let bytes = key.as_bytes();
    bytes >= &*keys.start && keys.end.as_ref().is_none_or(|end| bytes < &**end)
}

fn model_read(model: &Model, op: &TxnOp) -> TxnOpResult {
    match op {
        TxnOp::Get { key } => TxnOpResult::Got(
            model
                .keys
                .get(key)
                .map(|found| (key.clone(), found.clone())),
        ),
        TxnOp::List { keys, limit } => {
            let found = model.keys.iter().filter(|(key, _)| in_range(keys, key));
            let mut items: Vec<_> = found
                .map(|(key, found)| (key.clone(), found.clone()))
                .collect();
            let limit = usize::try_from(*limit).unwrap();
            let next = items.get(limit).map(|(key, _)| key.clone());
            items.truncate(limit);
            TxnOpResult::Listed { items, next }
        }
        TxnOp::Scan { keys } => {
            let map = model
                .keys
                .iter()
                .map(|(key, entry)| {
                    (
                        key.clone(),
                        IndexEntry::inline(entry.value().clone(), entry.metadata()),
                    )
                })
                .collect();
            TxnOpResult::Scanned(command::txn::KeySnapshot {
                map,
                keys: keys.clone(),
                values: Values::default(),
            })
        }
        _ => unreachable!("the others change something"),
    }
}

/// `seen` is what the conditions look at, and `first` the model before the entry.
fn model_txn(
    model: &mut Model,
    [first, seen]: [&Model; 2],
    index: Index,
    txn: &Txn,
) -> Result<TxnResult, TxnError> {
    let succeeded = txn
        .conditions
        .iter()
        .all(|condition| model_holds(seen, condition));
    let ops = if succeeded { &txn.then } else { &txn.otherwise };
    let mut results = Vec::new();
    for op in ops {
        results.push(match op {
            TxnOp::Put {
                key,
                value,
                typing,
                expiry,
            } => {
                let value = &model.typed(key, value, *typing)?;
                let lease = &match *expiry {
                    Expiry::Never => None,
                    Expiry::WithLease(lease) => Some(lease),
                    Expiry::After { .. } => unreachable!("the model has no TTL in a transaction"),
                };
                if let Some(lease) = lease.filter(|lease| model.leases.get(lease) != Some(&false)) {
                    return Err(TxnError::NoSuchLease(lease));
                }
                let created = !model.keys.contains_key(key);
                model.set(index, key, value, *lease);
                TxnOpResult::Put { created }
            }
            TxnOp::Grant { .. } | TxnOp::Revoke { .. } => model_lease(model, index, op)?,
            TxnOp::Add { key, amount } => {
                let found = model.keys.get(key);
                let lease = found.and_then(|found| found.metadata().lease);
                let text = found.map_or("0".into(), |found| {
                    String::from_utf8_lossy(found.value().as_bytes()).into_owned()
                });
                let before: i64 = text
                    .trim_ascii()
                    .parse()
                    .map_err(|_| TxnError::NotANumber(key.clone()))?;
                let sum = before
                    .checked_add(*amount)
                    .ok_or(TxnError::Overflow(key.clone()))?;
                let content_type = found.map_or("", |found| found.value().content_type());
                let stored = Value::with_content_type(sum.to_string(), content_type).unwrap();
                model.set(index, key, &stored, lease);
                TxnOpResult::Added { value: sum }
            }
            TxnOp::Delete { keys } => TxnOpResult::Deleted {
                count: model.remove_all(|key, _| in_range(keys, key)),
            },
            TxnOp::Get { .. } | TxnOp::List { .. } | TxnOp::Scan { .. } => model_read(model, op),
            TxnOp::Update {
                key,
                value,
                typing,
                lease,
            } => {
                let Some(found) = model.keys.get(key).cloned() else {
                    return Err(TxnError::NoSuchKey(key.clone()));
                };
                let is_free = |lease: &LeaseId| model.leases.get(lease) != Some(&false);
                let lease = match lease {
                    LeaseUpdate::Keep => found.metadata().lease,
                    LeaseUpdate::Attach(lease) if is_free(lease) => {
                        return Err(TxnError::NoSuchLease(*lease));
                    }
                    LeaseUpdate::Attach(lease) => Some(*lease),
                    LeaseUpdate::Detach => None,
                };
                let value = model.typed(key, value.as_ref().unwrap_or(found.value()), *typing)?;
                model.set(index, key, &value, lease);
                TxnOpResult::Put { created: false }
            }
            TxnOp::Compact { .. } => unreachable!("the model has no history"),
            TxnOp::Txn(txn) => {
                TxnOpResult::Txn(model_txn(model, [first, &model.clone()], index, txn)?)
            }
            TxnOp::Branch(txn) => TxnOpResult::Txn(model_txn(model, [first; 2], index, txn)?),
        });
    }
    Ok(TxnResult { succeeded, results })
}

fn model_apply(model: &mut Model, index: Index, command: &Command) -> Outcome {
    let holds = |model: &Model, key, precondition| {
        let actual = model
            .keys
            .get(key)
            .map(|entry| entry.metadata().modify_index);
        let holds = match precondition {
            Precondition::None => true,
            Precondition::Absent => actual.is_none(),
            Precondition::Present => actual.is_some(),
            Precondition::ModifiedAt(index) => actual == Some(index),
        };
        (actual, holds)
    };
    match command {
        Command::Put {
            key,
            value,
            typing,
            precondition,
            expiry,
        } => match holds(model, key, *precondition) {
            (actual, false) => Outcome::Rejected {
                operation: 0,
                actual,
            },
            (previous, true) => {
                let value = &match model.typed(key, value, *typing) {
                    Ok(value) => value,
                    Err(error) => return Outcome::TxnFailed(error),
                };
                let lease = match model.resolve_lease(index, *expiry) {
                    Ok(lease) => lease,
                    Err(error) => return Outcome::TxnFailed(error),
                };
                model.set(index, key, value, lease);
                Outcome::Put { previous }
            }
        },
        Command::Delete { key, precondition } => match holds(model, key, *precondition) {
            (actual, false) => Outcome::Rejected {
                operation: 0,
                actual,
            },
            (previous, true) => {
                model.remove(key);
                Outcome::Deleted { previous }
            }
        },
        Command::Txn(txn) if txn.kind != TxnKind::General => {
            for op in &txn.then {
                let TxnOp::Put { key, value, .. } = op else {
                    unreachable!()
                };
                model.set(index, key, value, None);
            }
            Outcome::Applied
        }
        Command::Txn(txn) => {
            let before = model.clone();
            match model_txn(model, [&before; 2], index, txn) {
                Ok(done) => Outcome::Txn(done),
                Err(error) => {
                    *model = before;
                    Outcome::TxnFailed(error)
                }
            }
        }
        Command::Upgrade { .. } => Outcome::Noop,
        Command::Discard(_) | Command::Retention(_) | Command::Erase(_) | Command::Forget(_) => {
            Outcome::Applied
        }
        Command::Idempotent { .. } | Command::Cancel { .. } | Command::Token(_) => {
            unreachable!("the model has neither ids nor tokens")
        }
    }
}

#[test]
fn an_id_belongs_to_one_write_and_the_oldest_are_evicted_wr1() {
    let once = |id: &str, name: &str| {
        let command = Box::new(put(name, "1", Precondition::None).unwrap().command);
        proposal(Command::Idempotent {
            id: id.parse().unwrap(),
            command,
            timing: None,
        })
    };
    let cancel = |id: &str| {
        proposal(Command::Cancel {
            timing: None,
            id: id.parse().unwrap(),
        })
    };
    let mut state = State::new();
    let mut index = 0;
    let mut apply = |entry: &Proposal| {
        index += 1;
        state.apply(at(index), Some(entry.clone())).unwrap()
    };
    assert_eq!(apply(&once("a", "k")), Outcome::Put { previous: None });
    assert_eq!(apply(&once("a", "other")), Outcome::WriteIdConflict);
    let outcome = Box::new(Outcome::Put { previous: None });
    assert_eq!(
        apply(&cancel("a")),
        Outcome::Duplicate {
            position: at(1),
            outcome
        }
    );
    assert_eq!(apply(&cancel("b")), Outcome::Cancelled);
    assert_eq!(apply(&once("b", "k")), Outcome::Cancelled);
    for number in 0..DEDUP_WRITES_MAX {
        apply(&once(&format!("n{number}"), "k"));
    }
    let is_known = |id: &str| {
        state
            .current()
            .find_write(Owner::default(), &id.parse().unwrap())
            .is_some()
    };
    assert!(!is_known("a") && !is_known("b") && is_known("n0"));
}

#[test]
fn transaction_results_are_evicted_before_their_ids_wr2() {
    const VALUE_BYTES: usize = 1 << 20;
    let once = |id: &str, command| {
        proposal(Command::Idempotent {
            id: id.parse().unwrap(),
            command: Box::new(command),
            timing: None,
        })
    };
    let txn = |op| {
        Command::Txn(Txn {
            then: vec![op],
            ..Txn::default()
        })
    };
    let value = "x".repeat(VALUE_BYTES);
    let mut state = State::new();
    let mut apply = |index, entry: &Proposal| state.apply(at(index), Some(entry.clone())).unwrap();
    apply(1, &put("large", &value, Precondition::None).unwrap());
    apply(
        2,
        &once(
            "first",
            txn(TxnOp::Add {
                key: key("n"),
                amount: 1,
            }),
        ),
    );
    // Fails with a long outcome, and changes nothing.
    apply(
        3,
        &once(
            "failed",
            txn(TxnOp::Add {
                key: key("large"),
                amount: 1,
            }),
        ),
    );
    let get = || txn(TxnOp::Get { key: key("large") });
    for index in 4..104 {
        apply(index, &once(&format!("get{index}"), get()));
    }
    let repeated = |outcome| match outcome {
        Outcome::Duplicate { outcome, .. } => match *outcome {
            Outcome::Txn(TxnResult {
                succeeded: true,
                results,
            }) => results,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    let add = txn(TxnOp::Add {
        key: key("n"),
        amount: 1,
    });
    assert_eq!(
        repeated(apply(104, &once("first", add))),
        [TxnOpResult::Added { value: 1 }]
    );
    assert_eq!(
        repeated(apply(105, &once("get4", get()))),
        [TxnOpResult::Evicted]
    );
    let newest = repeated(apply(106, &once("get103", get())));
    assert!(matches!(&newest[..], [TxnOpResult::Got(Some(_))]));
    assert!(state.current().writes.content_bytes() <= 17 << 20);
}

fn owned_by(name: &str, wall_unix_ms: u64, id: &str, command: Command) -> Proposal {
    let principal = Some(Principal {
        token: TokenId::ADMIN,
        name: name.parse().unwrap(),
    });
    Proposal {
        wall_unix_ms,
        principal,
        ..proposal(command.with_write_id(id.parse().ok()))
    }
}

#[test]
fn a_rejection_stays_a_rejection_when_its_reason_is_evicted_wr2() {
    let name = "accounts/europe/customers/ana/balance";
    let txn = |op| Command::Txn(vec![op].into());
    let update = || {
        txn(TxnOp::Update {
            key: key(name),
            value: None,
            typing: Typing::Exact,
            lease: LeaseUpdate::Keep,
        })
    };
    let mut entries = vec![Some(owned_by("app", 0, "late", update()))];
    entries.push(put(name, &"x".repeat(1 << 20), Precondition::None));
    let get = |n| {
        Some(owned_by(
            "app",
            0,
            &format!("get{n}"),
            txn(TxnOp::Get { key: key(name) }),
        ))
    };
    entries.extend(
        (0..17)
            .map(get)
            .chain([Some(owned_by("app", 0, "late", update()))]),
    );
    let outcome = Box::new(Outcome::TxnFailed(TxnError::Evicted));
    let (_, outcomes) = run(&entries);
    assert_eq!(
        outcomes.last(),
        Some(&Outcome::Duplicate {
            position: at(0),
            outcome
        })
    );
}

#[test]
fn an_owner_evicts_only_its_own_write_ids_for_an_hour_wr3() {
    let mut state = State::new();
    let mut index = 0;
    let mut delete = |name: &str, wall_unix_ms, id: &str| {
        index += 1;
        let command = Command::Delete {
            key: key("k"),
            precondition: Precondition::None,
        };
        let outcome = state
            .apply(at(index), Some(owned_by(name, wall_unix_ms, id, command)))
            .unwrap();
        matches!(outcome, Outcome::Duplicate { .. })
    };
    assert!(!delete("bank", 0, "n0"));
    assert!((0..DEDUP_WRITES_MAX + 10).all(|number| !delete("evil", 1, &format!("n{number}"))));
    assert!(delete("bank", 2, "n0") && !delete("evil", 2, "n0"));
    assert!(!delete("evil", 3_600_000, "later") && !delete("bank", 3_600_000, "n0"));
}

/// A cluster whose writes have timings.
struct TimedLog {
    state: State,
    term: u64,
    term_ms: u64,
    wall_unix_ms: u64,
}

impl TimedLog {
    fn new() -> Self {
        Self {
            state: State::new(),
            term: 1,
            term_ms: 0,
            wall_unix_ms: 0,
        }
    }

    const fn timing(&self, age_ms: Option<u64>) -> Timing {
        Timing {
            term: Term::new(self.term),
            term_ms: self.term_ms,
            age_ms,
        }
    }

    fn apply(&mut self, owner: &str, command: Command) -> Outcome {
        let position = Position {
            term: Term::new(self.term),
            index: self.state.current().next_index(),
        };
        let proposal = owned_by(owner, self.wall_unix_ms, "", command);
        self.state.apply(position, Some(proposal)).unwrap()
    }

    fn write_with(&mut self, owner: &str, id: &str, timing: Option<Timing>) -> Outcome {
        let write = Command::Idempotent {
            id: id.parse().unwrap(),
            command: Box::new(delete("k", Precondition::None).unwrap().command),
            timing,
        };
        self.apply(owner, write)
    }

    fn write(&mut self, owner: &str, id: &str, age_ms: Option<u64>) -> Outcome {
        self.write_with(owner, id, Some(self.timing(age_ms)))
    }

    fn known_for_ms(&self, owner: &str) -> Option<u64> {
        let owner = Owner::from(&owner.parse::<bitacora_types::PrincipalName>().unwrap());
        let timing = Some(self.timing(None));
        self.state.current().writes_known_for_ms(owner, timing)
    }

    /// Continues from a snapshot, with a new leader.
    fn restart(&mut self) {
        let view = self.state.view();
        let bytes = snapshot_bytes(&view, b"");
        assert_eq!(
            bytes.len() as u64,
            encoded_len(&view, b"", Form::Checkpoint)
        );
        (self.state, _) = snapshot::decode(bytes.as_slice(), in_turn).unwrap();
        self.term += 1;
        self.term_ms = 0;
    }
}

const FIRST_DELETE: Outcome = Outcome::Deleted { previous: None };

#[test]
fn a_retry_whose_id_may_be_evicted_is_neither_applied_nor_denied_wr4() {
    let mut log = TimedLog::new();
    log.term_ms = 500;
    log.write("quiet", "only", None);
    log.term_ms = 1000;
    assert_eq!(log.write("app", "paid", Some(u64::MAX)), FIRST_DELETE);
    assert_eq!(log.known_for_ms("app"), None);

    log.term_ms = 2000;
    for number in 1..DEDUP_WRITES_MAX {
        log.write("app", &format!("n{number}"), None);
    }
    log.term_ms = 6000;
    assert_eq!(log.known_for_ms("app"), Some(5000));
    assert_eq!(log.known_for_ms("quiet"), Some(6000));
    assert_eq!(
        log.write("app", "paid", Some(5000)),
        Outcome::WriteIdEvicted
    );
    let kept = log.write("app", "n1", Some(u64::MAX));
    assert!(matches!(kept, Outcome::Duplicate { .. }), "{kept:?}");

    // The next leader has led for one second, and its wall clock is a day ahead.
    log.restart();
    log.term_ms = 1000;
    log.wall_unix_ms = 86_400_000;
    assert_eq!(
        log.write("app", "paid", Some(6000)),
        Outcome::WriteIdEvicted
    );
    assert_eq!(log.write("app", "young", Some(5999)), FIRST_DELETE);
    // That has evicted the only write of the other owner.
    assert_eq!(
        log.write("quiet", "only", Some(6500)),
        Outcome::WriteIdEvicted
    );
    assert_eq!(log.known_for_ms("quiet"), Some(6500));

    let cancel = Command::Cancel {
        id: "paid".parse().unwrap(),
        timing: Some(log.timing(None)),
    };
    assert_eq!(log.apply("app", cancel), Outcome::Cancelled);
    assert_eq!(
        log.write("app", "paid", Some(6000)),
        Outcome::WriteIdEvicted
    );
    assert_eq!(log.write("app", "paid", None), Outcome::Cancelled);

    // A timing from an earlier term is of unknown age, and does not advance the clock.
    log.term_ms = 1_000_000;
    let delayed = Some(log.timing(Some(1)));
    log.restart();
    assert_eq!(
        log.write_with("app", "late", delayed),
        Outcome::WriteIdEvicted
    );
    assert_eq!(log.known_for_ms("app"), Some(5000));
}

#[test]
fn the_ids_that_an_older_format_has_evicted_end_at_the_upgrade_wr4() {
    let mut log = TimedLog::new();
    for number in 0..=DEDUP_WRITES_MAX {
        log.write_with("app", &format!("n{number}"), None);
    }
    assert_eq!(log.state.current().format(), Format::OLDEST);
    log.restart();
    log.term_ms = 3000;
    assert_eq!(log.write("app", "n0", Some(3000)), Outcome::WriteIdEvicted);
    assert_eq!(log.write("app", "young", Some(2999)), FIRST_DELETE);
}

#[test]
fn a_write_that_a_restore_has_lost_is_applied_again() {
    let mut log = TimedLog::new();
    log.write("app", "saved", None);
    let restore = Position {
        term: Term::new(1),
        index: Index::new(1000),
    };
    log.state
        .start_new_cluster(restore, 0, &Removals::default());
    assert_eq!(log.write("app", "lost", Some(3000)), FIRST_DELETE);
    let saved = log.write("app", "saved", Some(3000));
    assert!(matches!(saved, Outcome::Duplicate { .. }), "{saved:?}");
}

#[test]
fn clients_cannot_use_up_the_ids_of_leases() {
    let grant = |lease| TxnOp::Grant { lease, ttl_ms: 1 };
    let last_id_of_next_entry = LeaseId::new((2 << 12) - 1);
    let grants = [vec![grant(last_id_of_next_entry)], vec![grant(None); 3]];
    let (state, _) = run(&grants.map(|ops| Some(proposal(Command::Txn(ops.into())))));
    assert_eq!(state.current().leases_len(), 4);
}

#[test]
fn a_lease_needs_the_right_to_write_all_its_keys_or_its_owner_tn4() {
    let lease = LeaseId::new(7).unwrap();
    let then = |op| Some(proposal(Command::Txn(vec![op].into())));
    let attach = |name| {
        then(TxnOp::Put {
            key: key(name),
            value: value(""),
            typing: Typing::Exact,
            expiry: Expiry::WithLease(lease),
        })
    };
    let rights = |prefixes: &[&str]| {
        let prefixes: Vec<_> = prefixes
            .iter()
            .map(|prefix| Prefix::from(prefix.as_bytes()))
            .collect();
        Rights {
            read: prefixes.clone(),
            write: prefixes,
            ..Rights::default()
        }
    };
    let (_, outcomes) = run(&[
        create(1, "app", rights(&["a/", "c/"])),
        create(2, "other", rights(&["a/", "b/"])),
        owned(
            1,
            "app",
            then(TxnOp::Grant {
                lease: Some(lease),
                ttl_ms: 1,
            }),
        ),
        owned(2, "other", attach("b/1")),
        end(1),
        create(3, "app", rights(&["a/", "c/"])),
        owned(3, "app", attach("a/1")),
        owned(2, "other", attach("a/2")),
        owned(3, "app", attach("c/1")),
        owned(2, "other", attach("b/1")),
        owned(
            2,
            "other",
            then(TxnOp::Revoke {
                lease,
                granted: None,
            }),
        ),
    ]);
    let denied = outcomes
        .iter()
        .enumerate()
        .filter(|(_, outcome)| matches!(outcome, Outcome::Denied(_)));
    assert_eq!(denied.map(|(at, _)| at).collect::<Vec<_>>(), [3, 9, 10]);
}

fn owned(token: u64, name: &str, entry: Option<Proposal>) -> Option<Proposal> {
    let principal = Some(Principal {
        token: TokenId::new(token),
        name: name.parse().unwrap(),
    });
    entry.map(|entry| Proposal { principal, ..entry })
}

const EXPIRY: TokenExpiry = TokenExpiry {
    ttl_ms: 1,
    unix_ms: 1,
};

fn new_token(id: u64, name: &str, rights: Rights) -> NewToken {
    let id = TokenId::new(id);
    let name = name.parse().unwrap();
    NewToken {
        id,
        name,
        hash: [7; 32],
        rights,
        expiry: EXPIRY,
        maker: None,
    }
}

fn create(id: u64, name: &str, rights: Rights) -> Option<Proposal> {
    Some(proposal(Command::Token(TokenChange::Create(new_token(
        id, name, rights,
    )))))
}

fn end(id: u64) -> Option<Proposal> {
    let change = TokenChange::Expire {
        id: TokenId::new(id),
        expires_unix_ms: EXPIRY.unix_ms,
    };
    Some(proposal(Command::Token(change)))
}

#[test]
fn a_renewed_token_does_not_expire_at_its_earlier_time() {
    let expiry = TokenExpiry {
        ttl_ms: 5,
        unix_ms: 9,
    };
    let renew = Command::Token(TokenChange::Renew {
        id: TokenId::new(1),
        expiry,
    });
    let (state, outcomes) = run(&[
        create(1, "ci", Rights::ADMIN),
        Some(proposal(renew)),
        end(1),
    ]);
    assert_eq!(outcomes[2], Outcome::Token(TokenOutcome::NotFound));
    assert_eq!(
        state.current().token(TokenId::new(1)).unwrap().expiry,
        expiry
    );
}

#[test]
fn a_rotation_keeps_the_old_token_and_a_revocation_removes_both_tn1() {
    let change = |change| Some(proposal(Command::Token(change)));
    let rotate = |old, new, name| {
        let old_expiry = TokenExpiry {
            ttl_ms: 5,
            unix_ms: 9,
        };
        let new = Box::new(new_token(new, name, Rights::ADMIN));
        change(TokenChange::Rotate {
            old: TokenId::new(old),
            old_expiry,
            new,
        })
    };
    let name: TokenName = "ci".parse().unwrap();
    let mut entries = vec![
        create(5, "ci", Rights::ADMIN),
        create(6, "ci-2", Rights::ADMIN),
    ];
    entries.extend([rotate(5, 2, "ci"), rotate(6, 3, "ci"), rotate(7, 3, "ci")]);
    let (state, outcomes) = run(&entries);
    assert_eq!(
        outcomes[3..],
        [TokenOutcome::NotFound; 2].map(Outcome::Token)
    );
    assert_eq!(
        state.current().newest_token(&name).unwrap().0,
        TokenId::new(2)
    );
    assert_eq!(
        state
            .current()
            .token(TokenId::new(5))
            .unwrap()
            .expiry
            .unix_ms,
        1,
        "not later"
    );
    let renew = change(TokenChange::Renew {
        id: TokenId::new(5),
        expiry: EXPIRY,
    });
    let (_, outcomes) = run(&[&entries[..], &[renew]].concat());
    assert_eq!(
        outcomes[5],
        Outcome::Token(TokenOutcome::NotFound),
        "it was replaced"
    );
    for last in [change(TokenChange::Revoke { name }), end(2)] {
        let (state, _) = run(&[&entries[..], &[last]].concat());
        assert_eq!(
            state
                .current()
                .tokens()
                .map(|(id, _)| id.get())
                .collect::<Vec<_>>(),
            [6]
        );
    }
}

#[test]
fn the_rights_of_tokens_count_against_the_size_of_a_page() {
    let mut state = State::new();
    let at = |index| Position {
        term: Term::new(1),
        index: Index::new(index),
    };
    state
        .apply(
            at(0),
            Some(proposal(Command::Upgrade {
                format: Format::ANNOTATIONS,
            })),
        )
        .unwrap();
    let read = (0..100_u8)
        .map(|number| vec![number; 4000].into())
        .collect();
    let rights = Rights {
        read,
        ..Rights::default()
    };
    for index in 1..4 {
        state
            .apply(
                at(index),
                create(index, &format!("app{index}"), rights.clone()),
            )
            .unwrap();
    }
    let indexes = Index::new(1)..Index::new(4);
    let scan = RecordScan {
        indexes,
        is_reverse: false,
        keys: None,
        limit: 9,
        detail: Detail::Summary,
        coverage: Coverage::Complete,
    };
    let page = state.current().records(&scan, |_| true).unwrap();
    assert_eq!((page.items.len(), page.rest.start), (1, Index::new(2)));
}

fn declared(number: u64, name: &str, rights: Rights) -> NewToken {
    let id = TokenId::declared(number << 2).get();
    NewToken {
        expiry: TokenExpiry::NEVER,
        ..new_token(id, name, rights)
    }
}

fn declare(new: &NewToken) -> Option<Proposal> {
    let change = TokenChange::Declare {
        old_expiry: EXPIRY,
        new: Box::new(new.clone()),
    };
    Some(proposal(Command::Token(change)))
}

#[test]
fn a_declared_token_that_was_revoked_or_has_expired_stays_removed_tn5() {
    let [first, second] = [1, 2].map(|number| declared(number, "ci", Rights::ADMIN));
    let revoke = Command::Token(TokenChange::Revoke {
        name: "ci".parse().unwrap(),
    });
    let renamed = declared(1, "other", Rights::ADMIN);
    for removal in [Some(proposal(revoke)), end(first.id.get())] {
        let entries = [
            declare(&first),
            declare(&second),
            removal,
            declare(&first),
            declare(&renamed),
        ];
        let (mut state, outcomes) = run(&entries);
        assert_eq!(
            outcomes[3..],
            [TokenOutcome::NotFound; 2].map(Outcome::Token)
        );
        state.drop_tokens();
        assert_eq!(
            state.current().declaration_status(&first),
            DeclarationStatus::Removed
        );
        state.current().check_all().unwrap();
    }
}

#[test]
fn a_replaced_token_only_loses_rights_and_can_be_declared_again_before_it_expires() {
    let read = |prefixes: &[&str]| Rights {
        read: prefixes
            .iter()
            .map(|prefix| prefix.as_bytes().into())
            .collect(),
        ..Rights::default()
    };
    let first = declared(1, "ci", read(&["a/", "b/"]));
    for (new, kept) in [
        (Rights::ADMIN, read(&["a/", "b/"])),
        (read(&["a/1"]), read(&["a/1"])),
        (read(&["a/1", "b", "c"]), read(&["a/1", "b/"])),
    ] {
        let entries = [
            declare(&first),
            declare(&declared(2, "ci", new)),
            declare(&first),
        ];
        for (count, expected) in [
            (2, (kept, EXPIRY)),
            (3, (first.rights.clone(), first.expiry)),
        ] {
            let token = run(&entries[..count])
                .0
                .current()
                .token(first.id)
                .unwrap()
                .clone();
            assert_eq!((token.rights.clone(), token.expiry), expected);
        }
    }
}

#[test]
fn declared_rights_limit_a_write_that_a_certificate_has_sent_before_tn6() {
    let limit = NewToken::for_certificate("cert:ci".parse().unwrap(), Rights::default());
    let write = |name: &str| {
        let principal = Principal {
            token: TokenId::CERTIFICATE,
            name: name.parse().unwrap(),
        };
        let delete = Command::Delete {
            key: "a".parse().unwrap(),
            precondition: Precondition::None,
        };
        Some(Proposal {
            principal: Some(principal),
            ..proposal(delete)
        })
    };
    let (mut state, outcomes) = run(&[
        write("cert:ci"),
        declare(&limit),
        write("cert:ci"),
        write("cert:other"),
    ]);
    let denied: Vec<_> = outcomes
        .iter()
        .map(|outcome| matches!(outcome, Outcome::Denied(_)))
        .collect();
    assert_eq!(denied, [false, false, true, false]);
    state.drop_tokens();
    assert_eq!(
        state.current().declaration_status(&limit),
        DeclarationStatus::Applied
    );
}

/// The same entry, requested with this token.
fn by(token: u64, entry: Option<Proposal>) -> Option<Proposal> {
    let by = Some(Principal {
        token: TokenId::new(token),
        name: "ci".parse().unwrap(),
    });
    entry.map(|entry| Proposal {
        principal: by,
        ..entry
    })
}

#[test]
fn the_ids_and_names_of_tokens_are_unique_tn1() {
    use TokenOutcome::{Applied, Exists, NotFound};
    let create = |id, name| create(id, name, Rights::default());
    let (state, outcomes) = run(&[
        create(1, "ci"),
        create(2, "ci"),
        create(1, "other"),
        create(0, "other"),
        create(3, "admin"),
        create(3, "backup"),
        end(2),
        end(1),
        create(4, "ci"),
        end(1),
    ]);
    let expected = [
        Applied, Exists, Exists, Exists, Exists, Applied, NotFound, Applied, Applied, NotFound,
    ];
    assert_eq!(outcomes, expected.map(Outcome::Token));
    let now = state.current();
    let tokens = now
        .tokens()
        .map(|(id, token)| (token.name.as_str(), id.get()));
    assert_eq!(tokens.collect::<Vec<_>>(), [("backup", 3), ("ci", 4)]);
    let token = now.token(TokenId::new(4)).unwrap();
    assert_eq!(
        (token.created, token.hash, token.expiry),
        (Index::new(8), [7; 32], EXPIRY)
    );
}

#[test]
fn there_are_at_most_10000_tokens_and_without_them_the_state_is_as_before() {
    let mut state = State::new();
    let mut apply = |index, entry| state.apply(at(index), entry).unwrap();
    for id in 1..=TOKENS_MAX as u64 {
        apply(id, create(id, &id.to_string(), Rights::default()));
    }
    let one_more = create(20_000, "more", Rights::default());
    assert_eq!(
        apply(20_000, one_more.clone()),
        Outcome::Token(TokenOutcome::TooMany)
    );
    apply(20_001, end(7));
    assert_eq!(
        apply(20_002, one_more),
        Outcome::Token(TokenOutcome::Applied)
    );
    let mut empty = State::new();
    empty.apply(at(20_002), None).unwrap();
    assert_ne!(state.current().hash(), empty.current().hash());
    state.drop_tokens();
    state.start_new_cluster(at(30_000), 0, &Removals::default());
    empty.start_new_cluster(at(30_000), 0, &Removals::default());
    assert_eq!(
        state.current().total_digest(),
        empty.current().total_digest()
    );
    assert_eq!(state.current().estimated_bytes(), 0);
}

#[test]
fn the_indexes_that_restores_have_skipped_are_not_counted_as_entries() {
    let mut state = State::new();
    for index in 0..5 {
        state.apply(at(index), None).unwrap();
    }
    state.start_new_cluster(at(1000), 0, &Removals::default());
    state.apply(at(1001), None).unwrap();
    state.start_new_cluster(at(2000), 0, &Removals::default());
    let count = |last| state.current().entry_count(Index::new(last));
    assert_eq!(
        [0, 4, 500, 1000, 1001, 2000, 2003].map(count),
        [1, 5, 5, 6, 7, 8, 11]
    );
}

#[test]
fn a_command_changes_nothing_if_its_token_lacks_a_right_or_is_revoked_tn3() {
    let put = |name: &str| put(name, "1", Precondition::None);
    let lease = LeaseId::new(7).unwrap();
    let then = |op| {
        Some(proposal(Command::Txn(Txn {
            then: vec![op],
            ..Txn::default()
        })))
    };
    let with_lease = |name: &str| {
        let key = key(name);
        let expiry = Expiry::WithLease(lease);
        let value = value("1");
        let precondition = Precondition::None;
        Some(proposal(Command::Put {
            key,
            value,
            typing: Typing::Exact,
            precondition,
            expiry,
        }))
    };
    let revoke = || {
        then(TxnOp::Revoke {
            lease,
            granted: None,
        })
    };
    let once = || {
        let command = put("a/2").unwrap().command.with_write_id("id".parse().ok());
        Some(proposal(command))
    };
    let rights = Rights {
        write: vec![Prefix::from(*b"a/")],
        ..Rights::default()
    };
    let (state, outcomes) = run(&[
        by(1, put("a/1")),
        create(1, "ci", rights),
        by(1, put("a/1")),
        by(1, put("b")),
        by(1, end(1)),
        by(
            1,
            then(TxnOp::Grant {
                lease: Some(lease),
                ttl_ms: 1,
            }),
        ),
        by(1, with_lease("a/1")),
        with_lease("b"),
        by(1, revoke()),
        by(1, once()),
        end(1),
        by(1, once()),
        by(1, put("a/1")),
        by(0, put("a/1")),
        revoke(),
    ]);
    let denied = Outcome::Denied;
    let keys = KeyRange::from(&key("b"));
    let done = |result| {
        Outcome::Txn(TxnResult {
            succeeded: true,
            results: vec![result],
        })
    };
    let expected = [
        denied(Denied::ExpiredOrRevoked),
        Outcome::Token(TokenOutcome::Applied),
        Outcome::Put { previous: None },
        denied(Denied::Keys {
            right: Right::Write,
            keys,
        }),
        denied(Denied::NotAdmin),
        done(TxnOpResult::Granted { lease }),
        Outcome::Put {
            previous: Some(Index::new(2)),
        },
        Outcome::Put { previous: None },
        denied(Denied::Lease(lease)),
        Outcome::Put { previous: None },
        Outcome::Token(TokenOutcome::Applied),
        denied(Denied::ExpiredOrRevoked),
        denied(Denied::ExpiredOrRevoked),
        Outcome::Put {
            previous: Some(Index::new(6)),
        },
        done(TxnOpResult::Revoked { keys: Some(1) }),
    ];
    assert_eq!(outcomes, expected);
    assert_eq!(state.current().revision(), Index::new(14));
}

#[test]
fn a_snapshot_with_a_write_of_an_earlier_term_and_a_later_index_is_refused() {
    let mut state = State::new();
    let id = "a".parse().unwrap();
    state
        .apply(at(5), Some(proposal(Command::Cancel { id, timing: None })))
        .unwrap();
    let mut decode_at = |index| {
        state.current.advance_applied(Position {
            term: Term::new(9),
            index: Index::new(index),
        });
        snapshot::decode(&*snapshot_bytes(state.current(), b""), in_turn)
    };
    decode_at(5).unwrap();
    let error = decode_at(4).unwrap_err().to_string();
    assert!(error.contains("a write with an id is not valid"), "{error}");
}

#[test]
fn a_snapshot_keeps_tokens_and_refuses_invalid_ones() {
    let admin = Rights {
        read: vec![Prefix::from(*b"a/")],
        ..Rights::ADMIN
    };
    let (state, _) = run(&[
        create(1, "ci", admin),
        create(2, "backup", Rights::default()),
        None,
    ]);
    let bytes = snapshot_bytes(state.current(), b"");
    assert_eq!(
        bytes.len() as u64,
        encoded_len(state.current(), b"", Form::Checkpoint)
    );
    let (decoded, _) = snapshot::decode(&*bytes, in_turn).unwrap();
    assert!(decoded.current().tokens().eq(state.current().tokens()));
    // Changes a byte, counted back from the first one of a name.
    let is_refused = |name: &str, back: usize, byte: u8| {
        let place = bytes
            .windows(name.len())
            .position(|part| part == name.as_bytes())
            .unwrap();
        let mut bytes = bytes.clone();
        bytes[place - back] = byte;
        let error = snapshot::decode(&*bytes, in_turn).err().unwrap();
        error.to_string().contains("a token is not valid")
    };
    assert!(
        is_refused("backup", 0, b'd'),
        "not in the order of their names"
    );
    assert!(is_refused("backup", 0, b' '), "not a name");
    assert!(is_refused("ci", 9, 0), "the id of the admin token");
    assert!(is_refused("ci", 9, 2), "the id of another token");
    assert!(is_refused("ci", 21, 3), "created by a later entry");
}

fn any_key() -> impl Strategy<Value = Key> {
    // Some keys are too long to be stored inside the map.
    let binary = Just(Key::new(b"a\xff").unwrap());
    prop_oneof![9 => "[ab]{1,3}|a{21,24}".prop_map(|text| key(&text)), 1 => binary]
}

fn any_value() -> impl Strategy<Value = Value> {
    let plain = vec(any::<u8>(), 0..20).prop_map(|bytes| Value::new(bytes).unwrap());
    (plain, r"|a/b\+json|text/plain")
        .prop_map(|(value, media)| Value::with_content_type(value, &media).unwrap())
}

fn any_typing() -> impl Strategy<Value = Typing> {
    select(&[Typing::Exact, Typing::KeepJson, Typing::RefuseIfJson])
}

fn any_precondition() -> impl Strategy<Value = Precondition> {
    prop_oneof![
        3 => Just(Precondition::None),
        1 => Just(Precondition::Absent),
        1 => Just(Precondition::Present),
        2 => (0..40_u64).prop_map(|index| Precondition::ModifiedAt(Index::new(index))),
    ]
}

fn any_range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        any_key().prop_map(|key| KeyRange::from(&key)),
        "[ab]{0,2}".prop_map(|prefix| KeyRange::prefix(prefix.into())),
        ("[ab]{0,2}", option::of("[ab]{0,2}")).prop_map(|(start, end)| {
            KeyRange::prefix(Vec::new()).intersect(start.into(), end.map(Vec::from))
        }),
    ]
}

fn any_condition() -> impl Strategy<Value = Condition> {
    let any_field = select(Field::ALL);
    let operand = prop_oneof![
        any_number().prop_map(Operand::Value),
        (-2..10_i64).prop_map(Operand::Integer),
        (any_field, 0..9_u64).prop_map(|(field, number)| Operand::Number(field, number)),
    ];
    (any_range(), select(Relation::ALL), operand).prop_map(|(keys, relation, operand)| Condition {
        keys,
        relation,
        operand,
    })
}

/// Mostly numbers, which `TxnOp::Add` needs.
fn any_number() -> impl Strategy<Value = Value> {
    "[0-9]|-[1-9]|x|9223372036854775807".prop_map(|text| value(&text))
}

/// Some of them are those that the state chooses.
fn any_lease() -> impl Strategy<Value = LeaseId> {
    prop_oneof![1..4_u64, (1..9_u64).prop_map(|index| index << 12)]
        .prop_map(|number| LeaseId::new(number).unwrap())
}

fn any_lease_update() -> impl Strategy<Value = LeaseUpdate> {
    prop_oneof![
        2 => Just(LeaseUpdate::Keep),
        1 => Just(LeaseUpdate::Detach),
        1 => any_lease().prop_map(LeaseUpdate::Attach),
    ]
}

fn any_expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        2 => Just(Expiry::Never),
        1 => any_lease().prop_map(Expiry::WithLease),
        1 => Just(Expiry::After { ttl_ms: 1000 }),
    ]
}

fn any_txn() -> impl Strategy<Value = Txn> {
    let op = prop_oneof![
        (
            any_key(),
            any_number(),
            any_typing(),
            option::of(any_lease())
        )
            .prop_map(|(key, value, typing, lease)| TxnOp::Put {
                key,
                value,
                typing,
                expiry: lease.into(),
            }),
        (
            any_key(),
            option::of((any_number(), any_typing())),
            any_lease_update()
        )
            .prop_map(|(key, value, lease)| {
                let (value, typing) = value.unzip();
                TxnOp::Update {
                    key,
                    value,
                    typing: typing.unwrap_or_default(),
                    lease,
                }
            }),
        option::of(any_lease()).prop_map(|lease| TxnOp::Grant {
            lease,
            ttl_ms: 1000
        }),
        any_lease().prop_map(|lease| TxnOp::Revoke {
            lease,
            granted: None
        }),
        (any_key(), -2..3_i64).prop_map(|(key, amount)| TxnOp::Add { key, amount }),
        any_range().prop_map(|keys| TxnOp::Delete { keys }),
        any_key().prop_map(|key| TxnOp::Get { key }),
        (any_range(), 1..4_u32).prop_map(|(keys, limit)| TxnOp::List { keys, limit }),
    ];
    let txn = |op: BoxedStrategy<TxnOp>| {
        (
            vec(any_condition(), 0..3),
            vec(op.clone(), 0..4),
            vec(op, 0..4),
        )
            .prop_map(|(conditions, then, otherwise)| Txn {
                conditions,
                then,
                otherwise,
                ..Txn::default()
            })
    };
    let inner = txn(op.clone().boxed()).prop_map(TxnOp::Txn);
    let branch = txn(op.clone().boxed()).prop_map(TxnOp::Branch);
    txn(prop_oneof![8 => op, 1 => inner, 1 => branch].boxed())
}

fn any_entry() -> impl Strategy<Value = Option<Proposal>> {
    let command = prop_oneof![
        vec((any_key(), any_value()), 0..5).prop_map(Command::put_all),
        (
            any_key(),
            any_value(),
            any_typing(),
            any_precondition(),
            any_expiry()
        )
            .prop_map(|(key, value, typing, precondition, expiry)| Command::Put {
                key,
                value,
                typing,
                precondition,
                expiry
            }),
        (any_key(), any_precondition())
            .prop_map(|(key, precondition)| Command::Delete { key, precondition }),
        any_txn().prop_map(Command::Txn),
        any_txn().prop_map(Command::Txn),
        Just(Command::Upgrade {
            format: Format::NEWEST
        }),
    ];
    prop_oneof![9 => command.prop_map(|command| Some(proposal(command))), 1 => Just(None)]
}

/// The id of the admin token, or of one that may exist.
fn any_token() -> impl Strategy<Value = TokenId> {
    prop_oneof![3 => (0..4_u64).prop_map(TokenId::new), 1 => (0..8_u64).prop_map(TokenId::declared)]
}

fn any_token_change() -> impl Strategy<Value = TokenChange> {
    let prefixes = || {
        vec(
            "[ab]{0,2}".prop_map(|text| Prefix::from(text.into_bytes())),
            0..3,
        )
    };
    let rights = (prefixes(), prefixes(), any::<bool>(), any::<bool>()).prop_map(
        |(read, write, metrics, admin)| Rights {
            read,
            write,
            metrics,
            admin,
        },
    );
    let name = || "[ab]".prop_map(|name| name.parse::<TokenName>().unwrap());
    let expiry = || (1..3_u64).prop_map(|unix_ms| TokenExpiry { ttl_ms: 1, unix_ms });
    let maker = option::of(prop_oneof![
        Just(Maker::Anonymous),
        name().prop_map(|name| Maker::Admin(name.into())),
    ]);
    let new = (any_token(), name(), rights, maker)
        .prop_map(|(id, name, rights, maker)| NewToken {
            maker,
            ..new_token(id.get(), name.as_str(), rights)
        })
        .boxed();
    prop_oneof![
        4 => new.clone().prop_map(TokenChange::Create),
        3 => (expiry(), new.clone().prop_map(Box::new))
            .prop_map(|(old_expiry, new)| TokenChange::Declare { old_expiry, new }),
        1 => (any_token(), expiry()).prop_map(|(id, expiry)| TokenChange::Renew { id, expiry }),
        2 => (any_token(), expiry(), new.prop_map(Box::new))
            .prop_map(|(old, old_expiry, new)| TokenChange::Rotate { old, old_expiry, new }),
        1 => name().prop_map(|name| TokenChange::Revoke { name }),
        1 => (any_token(), name()).prop_map(|(id, by)| TokenChange::Keep { id, by: by.into() }),
        1 => any_token().prop_map(|id| TokenChange::Suspend { id }),
        1 => any_token().prop_map(|id| TokenChange::Resume { id }),
        1 => any_token().prop_map(|id| TokenChange::Expire { id, expires_unix_ms: 1 }),
    ]
}

fn any_timing() -> impl Strategy<Value = Option<Timing>> {
    let timing = (1..5_u64, any::<u64>(), any::<Option<u64>>());
    option::of(timing.prop_map(|(term, term_ms, age_ms)| Timing {
        term: Term::new(term),
        term_ms,
        age_ms,
    }))
}

/// Some writes have an id, and some of them are retried or cancelled. Some have a token.
fn any_history() -> impl Strategy<Value = Vec<Option<Proposal>>> {
    let id = || select(vec!["a", "b", "c"]).prop_map(|id| id.parse::<WriteId>().unwrap());
    let writes = (any_entry(), option::of(id()), any_timing());
    let once = writes.prop_map(|(entry, id, timing)| match (entry, id) {
        (Some(entry), Some(id)) if !matches!(entry.command, Command::Upgrade { .. }) => {
            Some(proposal(Command::Idempotent {
                id,
                command: Box::new(entry.command),
                timing,
            }))
        }
        (entry, _) => entry,
    });
    let cancel = (id(), any_timing())
        .prop_map(|(id, timing)| Some(proposal(Command::Cancel { id, timing })));
    let change = any_token_change().prop_map(|change| Some(proposal(Command::Token(change))));
    let compact = (0..40_u64).prop_map(|before| TxnOp::Compact {
        before: Index::new(before),
    });
    let compact = compact.prop_map(|op| Some(proposal(Command::Txn(vec![op].into()))));
    let entry = prop_oneof![9 => once, 1 => cancel, 1 => change, 1 => compact];
    let by = |(entry, token): (Option<Proposal>, Option<TokenId>)| match token {
        Some(token) => by(token.get(), entry),
        None => entry,
    };
    vec(
        (entry, option::weighted(0.2, any_token())).prop_map(by),
        0..40,
    )
}

/// Reads pages that scan `limit` changes each, and large entries in pieces.
fn changes_since(
    view: &StateView,
    mut from: Index,
    keys: &KeyRange,
    limit: usize,
) -> Vec<KeyChange> {
    let mut changes = Vec::new();
    while from < view.next_index() {
        let page = view.change_page(from, keys, limit, limit).unwrap();
        assert!(page.next > from);
        changes.extend(page.changes);
        if let Some(large) = page.large {
            let all = view.record_changes(large).map(Result::unwrap);
            changes.extend(all.filter(|change| keys.contains(&change.key)));
        }
        from = page.next;
    }
    changes
}

proptest! {
    #[test]
    fn the_state_agrees_with_a_naive_model(history in vec(any_entry(), 0..40)) {
        let (state, outcomes) = run(&history);
        let mut model = Model::default();
        for (number, (entry, outcome)) in history.iter().zip(outcomes).enumerate() {
            let expected = entry.as_ref().map_or(Outcome::Noop, |proposal| {
                model_apply(&mut model, Index::new(number as u64), &proposal.command)
            });
            prop_assert_eq!(outcome, expected);
        }
        let now = state.current();
        let seen = Model {
            keys: now.iter().map(|(key, _)| (key.clone(), load(now, key))).collect(),
            leases: now.leases(None).map(|(id, lease)| (id, lease.is_implicit)).collect(),
        };
        let lengths = |length: fn(&Key, &Value) -> usize| {
            model.keys.iter().map(|(key, entry)| length(key, entry.value()) as u64).sum::<u64>()
        };
        prop_assert_eq!(now.key_bytes(), lengths(|key, _| key.as_bytes().len()));
        prop_assert_eq!(now.value_bytes(), lengths(|_, value| value.stored_bytes().len()));
        prop_assert_eq!(now.len(), model.keys.len());
        prop_assert_eq!(seen, model);
    }

    #[test]
    fn every_command_of_a_history_round_trips(history in any_history()) {
        for proposal in history.into_iter().flatten() {
            prop_assert_eq!(decode_proposal(&encode_proposal(&proposal)), Ok(proposal));
        }
    }

    #[test]
    fn the_same_history_twice_gives_equal_outcomes_hashes_and_snapshot_bytes_s3(
        history in any_history(), extra in vec(any::<u8>(), 0..30)
    ) {
        let (one, outcomes_one) = run(&history);
        let (two, outcomes_two) = run(&history);
        prop_assert_eq!(outcomes_one, outcomes_two);
        prop_assert_eq!(one.view().hash(), two.view().hash());
        let bytes = [one, two].map(|state| snapshot_bytes(state.current(), &extra));
        prop_assert_eq!(&bytes[0], &bytes[1]);
    }

    #[test]
    fn a_snapshot_round_trips_and_its_hash_is_recomputed_s4(
        history in any_history(), more in any_history(), extra in vec(any::<u8>(), 0..30)
    ) {
        let (mut state, _) = run(&history);
        let bytes = snapshot_bytes(state.current(), &extra);
        prop_assert_eq!(bytes.len() as u64, encoded_len(state.current(), &extra, Form::Checkpoint));
        let (mut decoded, decoded_extra) = snapshot::decode(&*bytes, in_turn).unwrap();
        prop_assert_eq!(decoded_extra, extra);
        prop_assert_eq!(decoded.current(), state.current());
        // Decoding adds the entries one by one to an empty state, so this hash is computed from all
        // entries.
        prop_assert_eq!(decoded.current().hash(), state.current().hash());
        for (entry, place) in more.iter().zip(history.len() as u64..) {
            let here = state.apply(at(place), entry.clone()).unwrap();
            prop_assert_eq!(decoded.apply(at(place), entry.clone()).unwrap(), here);
        }
        prop_assert_eq!(decoded.current().hash(), state.current().hash());
    }

    #[test]
    fn a_history_with_snapshots_anywhere_in_it_ends_in_the_same_state_s3_s4(
        history in vec((any_entry(), any::<bool>()), 0..40),
    ) {
        let mut whole = State::new();
        let mut pieces = State::new();
        for (index, (entry, is_cut)) in (0..).zip(&history) {
            let outcome = whole.apply(at(index), entry.clone()).unwrap();
            prop_assert_eq!(pieces.apply(at(index), entry.clone()).unwrap(), outcome);
            if *is_cut {
                let bytes = snapshot_bytes(pieces.current(), b"extra");
                pieces = snapshot::decode(&*bytes, in_turn).unwrap().0;
            }
            prop_assert_eq!(pieces.current().hash(), whole.current().hash());
        }
        prop_assert_eq!(pieces.current(), whole.current());
    }

    #[test]
    fn historical_reads_match_old_views_kc1_kc2(
        history in vec(any_entry(), 1..40), keys in any_range(),
    ) {
        let mut state = State::new();
        let mut seen = Vec::new();
        for (index, entry) in (0..).zip(&history) {
            state.apply(at(index), entry.clone()).unwrap();
            seen.push(state.view());
        }
        let now = state.current();
        let mut items = 0;
        let mut revision = Index::default();
        prop_assert_eq!(now.history_start(), Index::new(0));
        for ((index, then), place) in (0..).map(Index::new).zip(&seen).zip(0_usize..) {
            let range: Vec<_> = now.range_at(index, &keys).unwrap().flatten().collect();
            prop_assert_eq!(range, then.range(&keys).map(borrowed).collect::<Vec<_>>());
            let matching = now.recent_items(index, 0).unwrap().filter_map(HistoryItem::as_change);
            let matching = matching.filter(|change| keys.contains(&change.key));
            let indexed = changes_since(now, index, &keys, usize::MAX);
            prop_assert!(matching.eq(&indexed), "KC3");
            let before = place.checked_sub(1).map(|place| &seen[place]);
            let changes = changes_since(now, index, &KeyRange::all(), 1);
            let changes: Vec<_> = changes.iter().filter(|change| change.index == index).collect();
            let scan = RecordScan { indexes: index..index.next(), is_reverse: place % 2 == 0, keys: None, limit: 1, detail: Detail::Whole, coverage: Coverage::Complete };
            let record = now.records(&scan, |_| true).unwrap().items;
            prop_assert!(record.iter().filter_map(HistoryItem::as_change).eq(changes.iter().copied()));
            prop_assert!(!record.is_empty());
            items += record.len() as u64;
            prop_assert_eq!(now.revision_at(index), then.revision());
            revision = if changes.is_empty() { revision } else { index };
            prop_assert_eq!(then.revision(), revision);
            for change in &changes {
                let key = &change.key;
                prop_assert_eq!(change.before.as_ref(), before.and_then(|view| view.get(key)));
                prop_assert_eq!(change.after.as_ref(), then.get(key));
                let newest = now.key_history(key, index.next()).next();
                prop_assert_eq!(&newest.unwrap().unwrap(), *change);
            }
            let differ = |key: &&Key| before.and_then(|view| view.get(key)) != then.get(key);
            let old = before.into_iter().flat_map(StateView::iter).map(|(key, _)| key);
            let all: BTreeSet<_> = old.chain(then.iter().map(|(key, _)| key)).collect();
            prop_assert_eq!(all.into_iter().filter(differ).count(), changes.len());
        }
        prop_assert_eq!(now.frontier().sequence, items);
    }

    #[test]
    fn a_write_with_an_id_is_applied_once_and_always_has_the_same_outcome_wr1(
        commands in vec(any_entry(), 1..30), again in vec(any::<Any>(), 1..20),
    ) {
        let once = |(number, entry): (usize, Option<Proposal>)| match entry?.command {
            Command::Upgrade { .. } => None,
            command => {
                let id = number.to_string().parse().unwrap();
                Some(proposal(Command::Idempotent { id, command: Box::new(command), timing: None }))
            }
        };
        let history: Vec<_> = commands.into_iter().enumerate().map(once).collect();
        let (mut state, outcomes) = run(&history);
        let before: Vec<_> = state.current().iter().map(|(k, e)| (k.clone(), e.clone())).collect();
        for (index, number) in (history.len() as u64..).zip(&again) {
            let number = number.index(history.len());
            let Some(entry) = &history[number] else { continue };
            let repeated = state.apply(at(index), Some(entry.clone())).unwrap();
            let outcome = Box::new(outcomes[number].clone());
            prop_assert_eq!(repeated, Outcome::Duplicate { position: at(number as u64), outcome });
            state = snapshot::decode(&*snapshot_bytes(state.current(), b""), in_turn).unwrap().0;
        }
        let after: Vec<_> = state.current().iter().map(|(k, e)| (k.clone(), e.clone())).collect();
        prop_assert_eq!(after, before);
    }

    #[test]
    fn a_range_is_what_a_naive_filter_finds(
        history in any_history(),
        (start, end, prefix) in ("[ab]{0,3}", option::of("[ab]{0,3}"), "[ab]{0,2}"),
    ) {
        let (state, _) = run(&history);
        let view = state.current();
        let in_range = |key: &&Key| {
            let key = key.as_bytes();
            key >= start.as_bytes()
                && end.as_ref().is_none_or(|end| key < end.as_bytes())
                && key.starts_with(prefix.as_bytes())
        };
        let wanted: Vec<_> = view.iter().map(|(key, _)| key).filter(in_range).cloned().collect();
        let keys = KeyRange::prefix(prefix.into()).intersect(start.into(), end.map(Vec::from));
        let found: Vec<_> = view.range(&keys).map(|(key, _)| key.clone()).collect();
        prop_assert_eq!(found, wanted);
    }

    #[test]
    fn arbitrary_bytes_are_never_a_snapshot_and_never_panic(bytes in vec(any::<u8>(), 0..200)) {
        prop_assert!(snapshot::decode(&*bytes, in_turn).is_err());
        let with_head = [&b"BITACKPT\x0a\x00"[..], &bytes].concat();
        prop_assert!(snapshot::decode(&*with_head, in_turn).is_err());
    }
}

#[test]
fn written_bytes_count_operands_and_copies_but_not_reads() {
    let large = "x".repeat(100_000);
    let puts =
        (0..1000).map(|number| put(&format!("k{number}"), &large[..200], Precondition::None));
    let (state, _) = run(&puts
        .chain([put("large", &large, Precondition::None)])
        .collect::<Vec<_>>());
    let written = |txn| state.current().written_bytes(&Command::Txn(txn));
    let compare = |keys, text| {
        let operand = Operand::Value(value(text));
        let conditions = vec![Condition {
            keys,
            relation: Relation::Less,
            operand,
        }];
        Txn {
            conditions,
            ..Txn::default()
        }
    };
    assert!(written(compare(KeyRange::all(), "x")) < 100);
    assert!(
        written(
            vec![TxnOp::List {
                keys: KeyRange::all(),
                limit: 2000
            }]
            .into()
        ) < 100
    );
    assert!(written(compare(KeyRange::from(&key("k0")), &large)) > 100_000);
    let copy = |name| TxnOp::Update {
        key: key(name),
        value: None,
        typing: Typing::Exact,
        lease: LeaseUpdate::Keep,
    };
    assert!(written(vec![copy("large")].into()) > 100_000);
    assert!(
        written(vec![copy("large"); 4000].into()) < 3 << 20,
        "it fails after 2 MiB"
    );
    let new = TxnOp::Put {
        key: key("new"),
        value: value(&large),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    };
    assert!(written(vec![new, copy("new"), copy("new")].into()) > 300_000);
}
