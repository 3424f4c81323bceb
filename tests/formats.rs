//! The data format: golden files and round trips.
//!
//! If the encoding differs from a golden file, the change breaks all existing logs
//! and snapshots, and needs a new `Format` (docs/internals/formats.md).
//! `UPDATE_GENERATED=1 cargo test --test formats` writes golden files that do not exist yet.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test stops at the first surprise"
)]

use std::path::PathBuf;

use bitacora_state::command::txn::{
    Condition, Field, KeyRange, LeaseUpdate, Operand, Relation, Txn, TxnKind, TxnOp,
};
use bitacora_state::command::{
    Annotation, Command, Cutoff, DecodeError, Expiry, Forget, Format, HistoryLimit, KeyGroup,
    Maker, NewToken, Precondition, Principal, Proposal, Retention, SparedCutoffs, Timing,
    TokenChange, TokenExpiry, Typing, UnsupportedFormat, decode_proposal, encode_proposal,
};
use bitacora_state::{Action, EntryContent, HistoryItem, State, snapshot};
use bitacora_types::{Index, Key, LeaseId, NodeName, Position, Rights, Term, TokenId, Value};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = PathBuf::from("tests/data/formats").join(name);
    if !path.exists() && std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(&path, bytes).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn key(text: &str) -> Key {
    text.parse().unwrap()
}

fn value(bytes: &'static [u8]) -> Value {
    Value::new(bytes).unwrap()
}

fn proposal(command: Command) -> Proposal {
    let origin = "node_1".parse().unwrap();
    Proposal {
        wall_unix_ms: 1_766_000_000_123,
        origin,
        principal: None,
        annotation: Annotation::default(),
        command,
    }
}

fn put(precondition: Precondition) -> Proposal {
    proposal(Command::Put {
        key: key("ruta/día"),
        value: value(b"\x00\xff text"),
        typing: Typing::Exact,
        precondition,
        expiry: Expiry::Never,
    })
}

fn delete(precondition: Precondition) -> Proposal {
    proposal(Command::Delete {
        key: key("clave"),
        precondition,
    })
}

fn golden_proposals() -> Vec<(&'static str, Proposal)> {
    let pairs = vec![(key("clave"), value(b"valor")), (key("vacía"), value(b""))];
    vec![
        ("proposal-write.bin", proposal(Command::put_all(pairs))),
        (
            "proposal-write-empty.bin",
            proposal(Command::put_all(Vec::new())),
        ),
        ("proposal-put.bin", put(Precondition::None)),
        ("proposal-put-absent.bin", put(Precondition::Absent)),
        ("proposal-put-present.bin", put(Precondition::Present)),
        (
            "proposal-put-modified-at.bin",
            put(Precondition::ModifiedAt(Index::new(42))),
        ),
        ("proposal-delete.bin", delete(Precondition::None)),
        (
            "proposal-delete-modified-at.bin",
            delete(Precondition::ModifiedAt(Index::new(42))),
        ),
    ]
}

fn golden_batches() -> Vec<(&'static str, Proposal)> {
    let equals = |name, field, number| Condition {
        keys: (&key(name)).into(),
        relation: Relation::Equal,
        operand: Operand::Number(field, number),
    };
    let batch = Txn {
        kind: TxnKind::Batch,
        conditions: vec![
            equals("clave", Field::Version, 0),
            equals("vieja", Field::ModifyIndex, 42),
        ],
        then: vec![
            TxnOp::Put {
                key: key("clave"),
                value: value(b"valor"),
                typing: Typing::Exact,
                expiry: Expiry::Never,
            },
            TxnOp::Delete {
                keys: (&key("vieja")).into(),
            },
        ],
        ..Txn::default()
    };
    vec![("proposal-batch.bin", proposal(Command::Txn(batch)))]
}

/// Covers all kinds of conditions and operations.
fn golden_txns() -> Vec<(&'static str, Proposal)> {
    let one = || KeyRange::from(&key("clave"));
    let condition = |keys, relation, operand| Condition {
        keys,
        relation,
        operand,
    };
    let inner = Txn {
        then: vec![TxnOp::Get { key: key("clave") }],
        ..Txn::default()
    };
    let txn = Txn {
        conditions: vec![
            condition(one(), Relation::Equal, Operand::Value(value(b"valor"))),
            condition(
                one(),
                Relation::NotEqual,
                Operand::Number(Field::Version, 1),
            ),
            condition(
                KeyRange::prefix(b"a/".to_vec()),
                Relation::Less,
                Operand::Number(Field::CreateIndex, 42),
            ),
            condition(
                KeyRange::prefix(Vec::new()),
                Relation::Greater,
                Operand::Number(Field::ModifyIndex, 7),
            ),
            condition(one(), Relation::Greater, Operand::Integer(-5)),
        ],
        then: vec![
            TxnOp::Put {
                key: key("clave"),
                value: value(b"nuevo"),
                typing: Typing::Exact,
                expiry: LeaseId::new(7).into(),
            },
            TxnOp::Put {
                key: key("otra"),
                value: value(b""),
                typing: Typing::Exact,
                expiry: Expiry::Never,
            },
            TxnOp::Grant {
                lease: LeaseId::new(7),
                ttl_ms: 10_000,
            },
            TxnOp::Revoke {
                lease: LeaseId::new(7).unwrap(),
                granted: Some(Index::new(42)),
            },
            TxnOp::Add {
                key: key("cuenta"),
                amount: -5,
            },
            TxnOp::Delete {
                keys: KeyRange::prefix(b"viejo/".to_vec()),
            },
            TxnOp::List {
                keys: one(),
                limit: 10,
            },
        ],
        otherwise: vec![TxnOp::Txn(inner)],
        ..Txn::default()
    };
    vec![("proposal-txn.bin", proposal(Command::Txn(txn)))]
}

/// Covers the options of a put, and the commands without keys.
fn golden_commands() -> Vec<(&'static str, Proposal)> {
    let command = Box::new(put(Precondition::Absent).command);
    let put_with_ttl = Command::Put {
        key: key("sesión"),
        value: value(b"abierta"),
        typing: Typing::Exact,
        precondition: Precondition::Absent,
        expiry: Expiry::After { ttl_ms: 30_000 },
    };
    let page = Value::with_content_type(b"<p>hola", "text/html").unwrap();
    let put_page = Command::Put {
        key: Key::new(b"\xff\x00").unwrap(),
        value: page,
        typing: Typing::Exact,
        precondition: Precondition::None,
        expiry: Expiry::Never,
    };
    let once = Command::Idempotent {
        id: "pago-1".parse().unwrap(),
        command,
        timing: None,
    };
    vec![
        ("proposal-put-ttl.bin", proposal(put_with_ttl)),
        ("proposal-put-page.bin", proposal(put_page)),
        (
            "proposal-upgrade.bin",
            proposal(Command::Upgrade {
                format: Format::OLDEST,
            }),
        ),
        ("proposal-once.bin", proposal(once)),
        (
            "proposal-cancel.bin",
            proposal(Command::Cancel {
                id: "pago-2".parse().unwrap(),
                timing: None,
            }),
        ),
    ]
}

/// The last proposal is authorized by the token that the first one creates.
fn golden_tokens() -> Vec<(&'static str, Proposal)> {
    let prefix = |text: &str| text.as_bytes().into();
    let id = TokenId::new(0x0123_4567_89ab_cdef);
    let name = "ci".parse().unwrap();
    let principal = Principal { token: id, name };
    let rights = Rights {
        read: vec![prefix("")],
        write: vec![prefix("ruta/"), prefix("otra")],
        metrics: true,
        admin: false,
    };
    let name = principal.name.as_str().parse().unwrap();
    let hash = [7; 32];
    let expiry = TokenExpiry {
        ttl_ms: 7_776_000_000,
        unix_ms: 1_773_776_000_123,
    };
    let new = NewToken {
        id,
        name,
        hash,
        rights,
        expiry,
        maker: None,
    };
    let successor = Box::new(NewToken {
        id: TokenId::new(2),
        ..new.clone()
    });
    let rotate = TokenChange::Rotate {
        old: id,
        old_expiry: expiry,
        new: successor,
    };
    let expire = TokenChange::Expire {
        id: TokenId::new(1),
        expires_unix_ms: expiry.unix_ms,
    };
    let change = |change| proposal(Command::Token(change));
    vec![
        (
            "proposal-create-token.bin",
            change(TokenChange::Create(new)),
        ),
        (
            "proposal-renew-token.bin",
            change(TokenChange::Renew { id, expiry }),
        ),
        ("proposal-rotate-token.bin", change(rotate)),
        (
            "proposal-revoke-token.bin",
            change(TokenChange::Revoke {
                name: "old".parse().unwrap(),
            }),
        ),
        ("proposal-expire-token.bin", change(expire)),
        (
            "proposal-by-token.bin",
            Proposal {
                principal: Some(principal),
                ..put(Precondition::None)
            },
        ),
    ]
}

fn golden_compaction() -> Vec<(&'static str, Proposal)> {
    let then = vec![
        TxnOp::Put {
            key: key("clave"),
            value: value(b"vieja"),
            typing: Typing::Exact,
            expiry: Expiry::Never,
        },
        TxnOp::Update {
            key: key("clave"),
            value: Some(value(b"nueva")),
            typing: Typing::Exact,
            lease: LeaseUpdate::Keep,
        },
        TxnOp::Update {
            key: key("clave"),
            value: None,
            typing: Typing::Exact,
            lease: LeaseUpdate::Detach,
        },
        TxnOp::Compact {
            before: Index::new(5),
        },
    ];
    let cutoff = Cutoff {
        index: Index::new(4),
        unix_ms: 1_766_000_000_000,
    };
    vec![
        ("proposal-compact.bin", proposal(Command::Txn(then.into()))),
        ("proposal-discard.bin", proposal(Command::Discard(cutoff))),
    ]
}

/// The changes are not in the order of their keys.
fn golden_branches() -> Vec<(&'static str, Proposal)> {
    let put = |name| TxnOp::Put {
        key: key(name),
        value: value(b"valor"),
        typing: Typing::Exact,
        expiry: Expiry::Never,
    };
    let then = vec![put("z"), TxnOp::Branch(vec![put("a")].into())];
    let undo = Txn {
        kind: TxnKind::Undo(Index::new(7)),
        ..Txn::default()
    };
    vec![
        ("proposal-branch.bin", proposal(Command::Txn(then.into()))),
        ("proposal-undo.bin", proposal(Command::Txn(undo))),
    ]
}

/// Format 13. The last one leaves a tombstone.
fn golden_declarations() -> Vec<(&'static str, Proposal)> {
    let certificate = NewToken::for_certificate("cert:ci".parse().unwrap(), Rights::default());
    let id = TokenId::declared(28);
    let name = "old".parse().unwrap();
    let token = NewToken {
        id,
        name,
        hash: [7; 32],
        rights: Rights::ADMIN,
        ..certificate.clone()
    };
    let old_expiry = TokenExpiry {
        ttl_ms: 86_400_000,
        unix_ms: 1_773_776_000_123,
    };
    let change = |change| proposal(Command::Token(change));
    let declare = |new| {
        change(TokenChange::Declare {
            old_expiry,
            new: Box::new(new),
        })
    };
    vec![
        ("proposal-declare-certificate.bin", declare(certificate)),
        ("proposal-declare-token.bin", declare(token)),
        (
            "proposal-revoke-token.bin",
            change(TokenChange::Revoke {
                name: "old".parse().unwrap(),
            }),
        ),
    ]
}

/// Format 14.
fn golden_retention() -> (&'static str, Proposal) {
    let cutoff = Cutoff {
        index: Index::new(1),
        unix_ms: 1_766_000_000_000,
    };
    let retention = Retention {
        cutoff,
        changes_end: Index::new(0),
        limit: HistoryLimit::Age,
        spared: None,
    };
    (
        "proposal-retention.bin",
        proposal(Command::Retention(retention)),
    )
}

/// Format 15.
fn golden_key_history() -> [(&'static str, Proposal); 2] {
    let retention = Retention {
        cutoff: Cutoff {
            index: Index::new(3),
            unix_ms: 1_766_000_000_000,
        },
        changes_end: Index::new(2),
        limit: HistoryLimit::Size,
        spared: Some(SparedCutoffs {
            earlier_changes: Index::new(2),
            last_changes: Index::new(1),
        }),
    };
    [
        ("proposal-erase.bin", proposal(Command::Erase(key("clave")))),
        (
            "proposal-sparing-retention.bin",
            proposal(Command::Retention(retention)),
        ),
    ]
}

/// Format 14.
fn golden_ttl_in_txn() -> (&'static str, Proposal) {
    let expiry = Expiry::After { ttl_ms: 30_000 };
    let put = TxnOp::Put {
        key: key("sesión"),
        value: value(b"abierta"),
        typing: Typing::Exact,
        expiry,
    };
    (
        "proposal-txn-ttl.bin",
        proposal(Command::Txn(vec![put].into())),
    )
}

/// Format 14.
fn golden_annotation() -> (&'static str, Proposal) {
    let annotation = Annotation {
        author: "ci".parse().ok(),
        message: "¿por qué?".parse().ok(),
    };
    (
        "proposal-annotated.bin",
        Proposal {
            annotation,
            ..put(Precondition::None)
        },
    )
}

fn golden_state() -> State {
    state_after(format_12_proposals())
}

fn state_after(proposals: impl Iterator<Item = (&'static str, Proposal)>) -> State {
    let mut state = State::new();
    let at = |index| Position {
        term: Term::new(3),
        index: Index::new(index),
    };
    state.apply(at(0), None).unwrap();
    for (index, (_, proposal)) in (1..).zip(proposals) {
        state.apply(at(index), Some(proposal)).unwrap();
    }
    state
}

fn golden_json_keys() -> (&'static str, Proposal) {
    let untyped = |bytes, typing| TxnOp::Put {
        key: key("flag"),
        value: value(bytes),
        typing,
        expiry: Expiry::Never,
    };
    let json_puts = vec![
        untyped(b"true", Typing::KeepJson),
        untyped(b"True", Typing::RefuseIfJson),
    ];
    (
        "proposal-json-keys.bin",
        proposal(Command::Txn(json_puts.into())),
    )
}

fn all_proposals() -> impl Iterator<Item = (&'static str, Proposal)> {
    format_12_proposals()
        .chain(golden_declarations())
        .chain([golden_retention(), golden_ttl_in_txn(), golden_annotation()])
        .chain(golden_makers())
        .chain([golden_json_keys()])
        .chain(golden_key_history())
        .chain(golden_suspensions())
        .chain(golden_timings())
        .chain(golden_pasts())
}

/// Format 15.
fn golden_makers() -> [(&'static str, Proposal); 2] {
    let by = || "ana".parse().unwrap();
    let token = NewToken {
        id: TokenId::new(29),
        maker: Some(Maker::Admin(by())),
        ..NewToken::for_certificate("ci".parse().unwrap(), Rights::ADMIN)
    };
    let keep = TokenChange::Keep {
        id: token.id,
        by: by(),
    };
    [
        (
            "proposal-create-token-with-maker.bin",
            proposal(Command::Token(TokenChange::Create(token))),
        ),
        ("proposal-keep-token.bin", proposal(Command::Token(keep))),
    ]
}

/// Format 16.
fn golden_suspensions() -> [(&'static str, Proposal); 2] {
    let id = TokenId::declared(29);
    [
        (
            "proposal-suspend-token.bin",
            proposal(Command::Token(TokenChange::Suspend { id })),
        ),
        (
            "proposal-resume-token.bin",
            proposal(Command::Token(TokenChange::Resume { id })),
        ),
    ]
}

/// Format 16.
fn golden_timings() -> [(&'static str, Proposal); 2] {
    let timing = Timing {
        term: Term::new(3),
        term_ms: 60_000,
        age_ms: None,
    };
    let retry = Command::Idempotent {
        id: "pago-3".parse().unwrap(),
        command: Box::new(put(Precondition::None).command),
        timing: Some(Timing {
            age_ms: Some(2500),
            ..timing
        }),
    };
    let cancel = Command::Cancel {
        id: "pago-4".parse().unwrap(),
        timing: Some(timing),
    };
    [
        ("proposal-timed-once.bin", proposal(retry)),
        ("proposal-timed-cancel.bin", proposal(cancel)),
    ]
}

/// Format 16.
fn golden_pasts() -> [(&'static str, Proposal); 2] {
    let forget = Command::Forget(Forget {
        group: KeyGroup::LargeEarlier,
        keys: vec![key("a"), key("b")],
    });
    let unchanged = Condition {
        keys: (&key("a")).into(),
        relation: Relation::Equal,
        operand: Operand::Unchanged {
            modify_index: 0,
            read_at: Index::new(1),
        },
    };
    let txn = Command::Txn(Txn {
        conditions: vec![unchanged],
        ..Vec::new().into()
    });
    [
        ("proposal-forget.bin", proposal(forget)),
        ("proposal-unchanged.bin", proposal(txn)),
    ]
}

fn format_12_proposals() -> impl Iterator<Item = (&'static str, Proposal)> {
    [
        golden_proposals(),
        golden_batches(),
        golden_txns(),
        golden_commands(),
        golden_tokens(),
        golden_compaction(),
        golden_branches(),
    ]
    .into_iter()
    .flatten()
}

fn encode_snapshot(state: &State, extra: &[u8]) -> Vec<u8> {
    snapshot::encode(state.current(), extra, snapshot::Form::Checkpoint)
        .flat_map(Result::unwrap)
        .collect()
}

#[test]
fn proposals_match_the_golden_files() {
    for (name, proposal) in all_proposals() {
        let encoded = encode_proposal(&proposal);
        let golden = golden(name, &encoded);
        assert_eq!(encoded, golden, "{name}: the bytes have changed");
        assert_eq!(decode_proposal(&golden), Ok(proposal), "{name}");
    }
}

#[test]
fn snapshots_match_the_golden_files() {
    let full = golden_state();
    let empty = State::new();
    let declared = state_after(golden_declarations().into_iter());
    let retained = state_after([golden_retention()].into_iter());
    let timed = state_after(golden_timings().into_iter());
    let life = [put, delete].map(|write| ("", write(Precondition::None)));
    let deleted = state_after(golden_pasts().into_iter().chain(life));
    let cases = [
        ("snapshot-deleted.bin", &deleted, &b""[..]),
        ("snapshot-timed.bin", &timed, &b""[..]),
        ("snapshot-retention.bin", &retained, &b""[..]),
        ("snapshot.bin", &full, b"extra"),
        ("snapshot-empty.bin", &empty, b""),
        ("snapshot-declared.bin", &declared, b""),
    ];
    for (name, state, extra) in cases {
        let encoded = encode_snapshot(state, extra);
        let golden = golden(name, &encoded);
        assert_eq!(encoded, golden, "{name}: the bytes have changed");
        let (decoded, decoded_extra) = snapshot::decode(&*golden, snapshot::in_turn).unwrap();
        assert_eq!(decoded.current(), state.current(), "{name}");
        assert_eq!(
            decoded.current().format(),
            state.current().format(),
            "{name}"
        );
        assert_eq!(decoded_extra, extra, "{name}");
    }
}

#[test]
fn history_items_match_the_golden_file() {
    let mut state = golden_state();
    let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
    for action in [
        Action::Leader("node2".parse().ok()),
        Action::Membership {
            voters: names(&["node1", "node2"]),
            learners: names(&["node3"]),
        },
    ] {
        let at = Position {
            term: Term::new(4),
            index: state.current().next_index(),
        };
        state
            .apply(
                at,
                EntryContent::Event {
                    wall_unix_ms: 9,
                    action,
                    format: Format::OLDEST,
                    timeline: None,
                },
            )
            .unwrap();
    }
    let mut all = Vec::new();
    for item in state.current().unflushed_items(0) {
        let mut bytes = Vec::new();
        item.encode(&mut bytes);
        assert_eq!(HistoryItem::decode(&bytes).as_ref(), Some(item));
        all.extend(
            u32::try_from(bytes.len())
                .unwrap()
                .to_le_bytes()
                .into_iter()
                .chain(bytes),
        );
    }
    assert_eq!(
        all,
        golden("history-items.bin", &all),
        "the bytes have changed"
    );
}

#[test]
fn spared_and_erased_items_match_their_golden_files() {
    let put = |number| {
        (
            "",
            proposal(Command::put_all(vec![(key("clave"), Value::from(number))])),
        )
    };
    let state = state_after([put(1), put(2)].into_iter().chain(golden_key_history()));
    let view = state.current();
    let mut bytes = Vec::new();
    for found in view
        .history_rule()
        .apply(view.items(0..view.frontier().sequence))
    {
        found.unwrap().item.encode(&mut bytes);
    }
    assert_eq!(bytes, golden("history-items-spared.bin", &bytes));

    let encoded = encode_snapshot(&state, b"");
    let golden = golden("snapshot-erasure.bin", &encoded);
    assert_eq!(encoded, golden);
    let (decoded, _) = snapshot::decode(&*golden, snapshot::in_turn).unwrap();
    assert_eq!(decoded.current().hash(), view.hash());
    assert_eq!(decoded.current().erasures().count(), 1);
}

#[test]
fn the_records_of_format_14_match_their_golden_files() {
    let create_token = golden_tokens().remove(0);
    let state = state_after([golden_retention(), golden_annotation(), create_token].into_iter());
    for (sequence, name) in (1..).zip(["retention", "message", "rights"]) {
        let item = state.current().history_item(sequence).unwrap();
        let mut bytes = Vec::new();
        item.encode(&mut bytes);
        let name = format!("history-item-{name}.bin");
        assert_eq!(
            bytes,
            golden(&name, &bytes),
            "{name}: the bytes have changed"
        );
        assert_eq!(HistoryItem::decode(&bytes), Some(item));
    }
}

#[test]
fn the_state_hash_does_not_change() {
    assert_eq!(
        State::new().current().hash().to_string(),
        "4fa5f40173c55821d1ead2293aa76c21"
    );
    assert_eq!(
        golden_state().current().hash().to_string(),
        "d6a02fdab585b2d63603f045a0749125"
    );
}

#[test]
fn decode_errors_identify_the_invalid_field() {
    let good = encode_proposal(&delete(Precondition::None)).to_vec();
    let decode = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        decode_proposal(&bytes).unwrap_err()
    };
    assert_eq!(
        decode(&|bytes| bytes[0] = 7),
        UnsupportedFormat::TooOld.into()
    );
    assert_eq!(decode(&|bytes| bytes[1] = 99), DecodeError::UnknownKind(99));
    assert_eq!(
        decode(&|bytes| bytes[17] = 4),
        DecodeError::UnknownPrecondition(4)
    );
    assert_eq!(
        decode(&|bytes| bytes.push(0)),
        DecodeError::TrailingBytes(1)
    );
    let newer = decode(&|bytes| bytes[0] = 17).to_string();
    assert_eq!(
        newer,
        "the log has format 17, but this release reads only formats up to 16. Use a newer release"
    );
}

#[test]
fn an_upgrade_raises_the_format_and_an_older_release_refuses_its_entry_and_later_snapshots() {
    let next = Format::new(Format::NEWEST.get() + 1);
    let too_new = UnsupportedFormat::TooNew(next.get().into());
    let upgrade = proposal(Command::Upgrade { format: next });
    assert_eq!(
        decode_proposal(&encode_proposal(&upgrade)),
        Err(too_new.into())
    );
    let mut state = State::new();
    state
        .apply(
            Position {
                term: Term::new(1),
                index: Index::new(0),
            },
            Some(upgrade),
        )
        .unwrap();
    assert_eq!(state.current().format(), next);
    let refused = snapshot::decode(&*encode_snapshot(&state, b""), snapshot::in_turn).unwrap_err();
    assert!(matches!(refused, snapshot::SnapshotError::Format(error) if error == too_new));
}

#[test]
fn an_operation_count_larger_than_the_input_is_refused() {
    let empty = encode_proposal(&proposal(Command::put_all(Vec::new())));
    let mut bytes = empty.to_vec();
    let offset = bytes.len() - 4;
    bytes[offset..].copy_from_slice(&u32::MAX.to_le_bytes());
    let refused = decode_proposal(&bytes);
    assert_eq!(
        refused,
        Err(DecodeError::TooMany {
            count: u32::MAX,
            found: 0
        })
    );
}

#[test]
fn every_truncation_of_a_proposal_is_refused() {
    for (name, proposal) in all_proposals() {
        let bytes = encode_proposal(&proposal);
        for length in 0..bytes.len() {
            assert!(
                decode_proposal(&bytes[..length]).is_err(),
                "{name} cut at {length}"
            );
        }
    }
}

fn any_key() -> impl Strategy<Value = Key> {
    prop_oneof![
        3 => "\\PC{1,40}".prop_map(|text| text.parse().unwrap()),
        1 => vec(any::<u8>(), 1..40).prop_map(|bytes| Key::new(bytes).unwrap()),
    ]
}

fn any_value() -> impl Strategy<Value = Value> {
    let plain = vec(any::<u8>(), 0..300).prop_map(|bytes| Value::new(bytes).unwrap());
    (plain, "|[a-z]{1,9}/[a-z]{1,9}")
        .prop_map(|(value, media)| Value::with_content_type(value, &media).unwrap())
}

fn any_precondition() -> impl Strategy<Value = Precondition> {
    prop_oneof![
        Just(Precondition::None),
        Just(Precondition::Absent),
        Just(Precondition::Present),
        any::<u64>().prop_map(|index| Precondition::ModifiedAt(Index::new(index))),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        vec((any_key(), any_value()), 0..8).prop_map(Command::put_all),
        (any_key(), any_value(), any_precondition()).prop_map(|(key, value, precondition)| {
            Command::Put {
                key,
                value,
                typing: Typing::Exact,
                precondition,
                expiry: Expiry::Never,
            }
        }),
        (any_key(), any_precondition())
            .prop_map(|(key, precondition)| Command::Delete { key, precondition }),
    ]
}

proptest! {
    #[test]
    fn a_proposal_round_trips(
        wall_unix_ms in any::<u64>(),
        origin in "[a-zA-Z0-9._-]{1,63}",
        token in option::of((any::<u64>(), "[a-zA-Z0-9._-]{1,63}")),
        author in option::of("[a-z]{1,63}"),
        message in option::of("[ -~é]{1,127}"),
        command in any_command(),
    ) {
        let annotation = Annotation {
            author: author.map(|name| name.parse().unwrap()),
            message: message.map(|text| text.parse().unwrap()),
        };
        let origin: NodeName = origin.parse().unwrap();
        let principal = |(id, name): (u64, String)| {
            Principal { token: TokenId::new(id), name: name.parse().unwrap() }
        };
        let principal = token.map(principal);
        let proposal = Proposal { wall_unix_ms, origin, principal, annotation, command };
        prop_assert_eq!(decode_proposal(&encode_proposal(&proposal)), Ok(proposal));
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in vec(any::<u8>(), 0..200), kind in 0_u8..17,
    ) {
        let _ = decode_proposal(&bytes);
        let version = Format::OLDEST.get();
        let with_head = [&[version, kind, 0, 0, 0, 0, 0, 0, 0, 0, 1, b'n'][..], &bytes].concat();
        if let Ok(proposal) = decode_proposal(&with_head) {
            prop_assert_eq!(&encode_proposal(&proposal)[..], &with_head[..]);
        }
    }
}
