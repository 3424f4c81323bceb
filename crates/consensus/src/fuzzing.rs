//! The fuzzer's checks of messages between nodes, of proposals, and of the files beside the log.
//!
//! Used only by [`bitacora::fuzzing`]; not part of the product. A fuzzer cannot guess a checksum.
//! So data with a checksum is tested twice: as the input has it, and with a correct checksum.
//!
//! # Invariants
//! - No input causes a panic. An accepted value that is encoded and decoded again stays the
//!   same. If a format has only one way to encode a value, the bytes stay the same too.
//! - If one bit of data with a checksum is flipped, the data is refused.
//! - Equal histories give equal states and hashes, also if a node starts from a snapshot in
//!   between.

use std::path::Path;

use bitacora_os::fake::MemDisk;
use bitacora_peer::envelope::{NodeIdentity, open, seal};
use bitacora_state::command::txn::TxnOp;
use bitacora_state::command::{
    Annotation, Command, NewToken, Precondition, Proposal, TokenChange, TokenExpiry, Typing,
    decode_proposal, encode_proposal,
};
use bitacora_state::{State, snapshot};
use bitacora_types::{ClusterId, Index, Key, Position, RaftId, Rights, Term, TokenId, Value};
use bytes::{Buf, Bytes};

use super::raft::fuzzing::{self as raft, Encodings, check_round_trip, take_length_prefixed};
use super::raft::{SnapshotMeta, StoredMembership, encode_snapshot_meta, log_id};
use super::{control, identity};

/// Takes the next byte of the input, or 0 at its end.
fn take_byte(input: &mut &[u8]) -> u8 {
    input.try_get_u8().unwrap_or_default()
}

/// Target `peer_messages`: the first byte selects the kind of message, the rest is the message.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_messages(bytes: &[u8]) {
    let mut input = bytes;
    let kind = take_byte(&mut input);
    let body = Bytes::copy_from_slice(input);
    match kind % 16 {
        kind @ (0..11 | 15) => raft::check_message(kind, &body),
        11 => {
            let json = |request: &control::ControlRequest| serde_json::to_vec(request);
            check_round_trip(
                &body,
                Encodings::Many,
                |body| control::decode_request(&body),
                |request| json(request).unwrap_or_default().into(),
            );
        }
        12 => check_control_responses(&body),
        13 => raft::check_snapshot_receive(input),
        _ => check_envelope(&body),
    }
}

fn check_control_responses(body: &Bytes) {
    fn check<R: control::Request>(body: &Bytes) {
        let decode = |body: Bytes| serde_json::from_slice::<control::Response<R::Response>>(&body);
        check_round_trip(body, Encodings::Many, decode, |response| {
            serde_json::to_vec(response).unwrap_or_default().into()
        });
    }

    check::<control::Hello>(body);
    check::<control::Admit>(body);
    check::<control::Promote>(body);
    check::<control::CheckMembership>(body);
    check::<control::Poll>(body);
    check::<control::RemainingLeases>(body);
    check::<control::ExchangeDurability>(body);
    check::<control::StateHash>(body);
    check::<control::ReserveRejoin>(body);
    check::<control::CheckRejoin>(body);
}

fn check_envelope(body: &Bytes) {
    let address = |node| NodeIdentity {
        cluster: ClusterId::from_bytes([7; 16]),
        node,
    };
    let me = address(RaftId::new(1));
    let other = address(RaftId::new(2));
    if let Ok((from, inside)) = open(me, body) {
        let sealed = seal(NodeIdentity { node: from, ..me }, me.node, &inside);
        assert_eq!(sealed, *body, "an envelope");
    }
    let sealed = seal(other, me.node, body);
    let opened = open(me, &sealed).ok();
    assert_eq!(
        opened,
        Some((other.node, body.clone())),
        "an envelope of this program"
    );
    assert!(open(other, &sealed).is_err(), "a message for another node");
    let foreign = NodeIdentity {
        cluster: ClusterId::from_bytes([8; 16]),
        ..me
    };
    assert!(
        open(foreign, &sealed).is_err(),
        "a message for another cluster"
    );
}

/// Target `commands`: proposals that are applied to a state, one after the other.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_state_machine(bytes: &[u8]) {
    let mut input = bytes;
    let mut state = State::new();
    let mut copy: Option<State> = None;
    let mut index = 0_u64;
    while !input.is_empty() {
        let at = Position {
            term: Term::new(1),
            index: Index::new(index),
        };
        let takes_snapshot = take_byte(&mut input) % 8 == 7;
        let encoded = Bytes::copy_from_slice(take_length_prefixed(&mut input));
        let read = decode_proposal(&encoded);
        if let Ok(proposal) = &read {
            assert_eq!(encode_proposal(proposal), encoded, "a proposal");
            assert!(
                key_and_value_bytes(&proposal.command) <= encoded.len(),
                "keys and values are no longer than the proposal"
            );
        }
        let entry = read.ok();
        let outcome = state.apply(at, entry.clone());
        if let Some(copy) = &mut copy {
            assert_eq!(copy.apply(at, entry), outcome, "an outcome");
        }
        // A copy has no tables for large values.
        if takes_snapshot && state.current().frontier().value_id == 0 {
            copy = Some(snapshot_round_trip(&state));
        }
        index = index.saturating_add(1);
    }
    let hash = |state: &State| state.current().hash().to_string();
    assert_eq!(
        hash(&snapshot_round_trip(&state)),
        hash(&state),
        "the incremental hash and a new one"
    );
    assert!(
        copy.is_none_or(|copy| hash(&copy) == hash(&state)),
        "the state after a snapshot"
    );
}

/// The bytes of the keys and values of a put, of a delete, or of the puts in a transaction's
/// `then` branch. 0 for other commands.
fn key_and_value_bytes(command: &Command) -> usize {
    let put_bytes = |op: &TxnOp| match op {
        TxnOp::Put { key, value, .. } => key.as_bytes().len() + value.as_bytes().len(),
        _ => 0,
    };
    match command.without_write_id() {
        Command::Put { key, value, .. } => key.as_bytes().len() + value.as_bytes().len(),
        Command::Delete { key, .. } => key.as_bytes().len(),
        Command::Txn(txn) => txn.then.iter().map(put_bytes).sum(),
        Command::Upgrade { .. }
        | Command::Idempotent { .. }
        | Command::Cancel { .. }
        | Command::Discard(_)
        | Command::Erase(_)
        | Command::Retention(_)
        | Command::Forget(_)
        | Command::Token(_) => 0,
    }
}

/// The state after it was written to a snapshot and read again.
fn snapshot_round_trip(state: &State) -> State {
    let bytes = encode_snapshot(state, b"");
    let read = snapshot::decode(&*bytes, snapshot::in_turn).map_err(|error| error.to_string());
    assert!(
        read.is_ok(),
        "a snapshot of this program is read: {:?}",
        read.err()
    );
    read.map(|(state, _)| state).unwrap_or_default()
}

/// Encodes a snapshot, and checks that it has the announced length.
fn encode_snapshot(state: &State, extra: &[u8]) -> Vec<u8> {
    let bytes: Vec<u8> = snapshot::encode(state.current(), extra, snapshot::Form::Checkpoint)
        .flatten()
        .flatten()
        .collect();
    let announced = snapshot::encoded_len(state.current(), extra, snapshot::Form::Checkpoint);
    assert_eq!(
        bytes.len() as u64,
        announced,
        "a snapshot's announced length"
    );
    bytes
}

/// Target `snapshots`: the first byte selects the kind of file, the rest is the file.
///
/// # Panics
/// If an invariant is broken.
pub fn fuzz_data_files(bytes: &[u8]) {
    let mut input = bytes;
    match take_byte(&mut input) % 6 {
        0 => check_snapshot(input),
        1 => check_snapshot(&with_checksum(input)),
        4 => check_identity(input),
        _ => check_generated_snapshot(input),
    }
}

/// Appends the checksum that a snapshot has at its end.
fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc32c::crc32c(bytes).to_le_bytes()].concat()
}

/// Makes the second line the checksum of the first, as in an identity.
fn with_checksum_line(bytes: &[u8]) -> Vec<u8> {
    let at = bytes
        .iter()
        .position(|byte| *byte == b'\n')
        .unwrap_or(bytes.len());
    let (line, rest) = bytes.split_at(at);
    let crc = format!("\n{:08x}\n", crc32c::crc32c(line));
    [line, crc.as_bytes(), rest.get(1..).unwrap_or_default()].concat()
}

fn check_snapshot(bytes: &[u8]) {
    if let Ok((state, extra)) = snapshot::decode(bytes, snapshot::in_turn) {
        assert_eq!(encode_snapshot(&state, &extra), bytes, "a snapshot");
    }
}

fn check_identity(bytes: &[u8]) {
    let disk = MemDisk::new();
    let dir = Path::new("data");
    for bytes in [bytes.to_vec(), with_checksum_line(bytes)] {
        disk.put(&dir.join(identity::FILE_NAME), &bytes);
        let Ok(read) = identity::load(&disk, dir) else {
            continue;
        };
        assert!(
            read.is_some(),
            "an existing file is an identity or an error"
        );
        let Some(read) = read else { continue };
        assert!(
            identity::save(&disk, dir, &read).is_ok(),
            "an identity can be saved"
        );
        assert_eq!(
            identity::load(&disk, dir).ok().flatten(),
            Some(read),
            "an identity"
        );
    }
}

/// Builds a state from the input and checks its snapshot: intact, and with a flipped bit.
fn check_generated_snapshot(bytes: &[u8]) {
    let mut input = bytes;
    let mut state = State::new();
    for index in 0..64 {
        if input.is_empty() {
            break;
        }
        let at = Position {
            term: Term::new(2),
            index: Index::new(index),
        };
        assert!(
            state.apply(at, take_proposal(&mut input)).is_ok(),
            "all values are in memory"
        );
    }
    let last = state
        .current()
        .applied()
        .map(|at| log_id(at.term.get(), at.index.get()));
    let meta = SnapshotMeta {
        last_log_id: last,
        last_membership: StoredMembership::default(),
    };
    let extra = encode_snapshot_meta(&meta);
    let intact = encode_snapshot(&state, &extra);
    let read = snapshot::decode(&*intact, snapshot::in_turn)
        .map(|(read, extra)| (encode_snapshot(&read, &extra), extra));
    assert!(
        read.is_ok_and(|(again, read)| again == intact && read == *extra),
        "a snapshot"
    );
    assert_bit_flip_refused(&intact, |flipped| {
        snapshot::decode(flipped, snapshot::in_turn).is_err()
    });
}

/// Builds a proposal from the next bytes of the input. `None` is an entry without a command.
fn take_proposal(input: &mut &[u8]) -> Option<Proposal> {
    let kind = take_byte(input);
    let key = Key::new(vec![b'a' + kind % 5; usize::from(kind % 3) + 1]).ok()?;
    let precondition = match kind >> 5 {
        0 => Precondition::Absent,
        1 => Precondition::Present,
        2 => Precondition::ModifiedAt(Index::new(u64::from(take_byte(input)))),
        _ => Precondition::None,
    };
    let length = usize::from(take_byte(input));
    let (value, rest) = input.split_at(length.min(input.len()));
    *input = rest;
    let value = Value::new(value).ok()?;
    let command = match kind % 7 {
        0 => return None,
        1 => Command::Delete { key, precondition },
        2 => Command::put_all(vec![(key.clone(), Value::default()), (key, value)]),
        3 => Command::Token(TokenChange::Create(NewToken {
            id: TokenId::new(u64::from(kind)),
            name: key.to_string_lossy().parse().ok()?,
            hash: [kind; 32],
            rights: Rights {
                read: vec![value.as_bytes().into()],
                ..Rights::default()
            },
            expiry: TokenExpiry::default(),
            maker: None,
        })),
        _ => Command::Put {
            key,
            value,
            typing: Typing::Exact,
            precondition,
            expiry: bitacora_state::command::Expiry::Never,
        },
    };
    Some(Proposal {
        wall_unix_ms: 0,
        origin: "fuzz".parse().ok()?,
        principal: None,
        annotation: Annotation::default(),
        command,
    })
}

/// Flips one bit, which the content selects. The result must be refused.
///
/// # Panics
/// If it is accepted.
pub fn assert_bit_flip_refused(bytes: &[u8], is_refused: impl Fn(&[u8]) -> bool) {
    let mut flipped = bytes.to_vec();
    let choice = usize::try_from(crc32c::crc32c(bytes).rotate_left(7)).unwrap_or_default();
    let at = (choice >> 3).checked_rem(bytes.len()).unwrap_or_default();
    if let Some(target) = flipped.get_mut(at) {
        *target ^= 1 << (choice & 7);
    }
    assert!(
        is_refused(&flipped),
        "bit {} of byte {at} flipped",
        choice & 7
    );
}
