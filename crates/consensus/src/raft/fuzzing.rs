//! The fuzzer's checks of raft messages and of received snapshots.

use std::path::Path;
use std::sync::Arc;

use bitacora_os::fake::MemDisk;
use bitacora_tables::OwnTables;
use bytes::{Buf, Bytes};

use super::codec;
use super::network::messages;
use super::network::receive_snapshot::{ChunkOutcome, SnapshotReceiver};
use super::snapshot::files::{RestoredState, recover_on};

/// The next piece of the input: its length, then its bytes. If the input is too short: the rest.
pub(crate) fn take_length_prefixed<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let length = input.try_get_u16_le().map_or(usize::MAX, usize::from);
    let (taken, rest) = input.split_at(length.min(input.len()));
    *input = rest;
    taken
}

/// How many ways a format has to encode one value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encodings {
    One,
    Many,
}

/// If `bytes` can be decoded, checks that the value stays the same when it is encoded and decoded
/// again. With [`Encodings::One`], the bytes must stay the same too.
pub(crate) fn check_round_trip<T, E>(
    bytes: &Bytes,
    encodings: Encodings,
    decode: impl Fn(Bytes) -> Result<T, E>,
    encode: impl Fn(&T) -> Bytes,
) {
    let Ok(read) = decode(bytes.clone()) else {
        return;
    };
    let written = encode(&read);
    assert!(
        encodings == Encodings::Many || written == *bytes,
        "encoded in another way: {bytes:?}"
    );
    let again = decode(written.clone()).map(|again| encode(&again));
    assert!(
        again.is_ok_and(|again| again == written),
        "not decoded as it was encoded"
    );
}

/// Decodes and encodes a raft message. `kind`, from 0 to 10 or 15, selects the kind of message.
pub(crate) fn check_message(kind: u8, body: &Bytes) {
    match kind {
        0 => check_round_trip(body, Encodings::Many, messages::decode_append, |append| {
            messages::encode_append(&append.request, append.confirmation)
        }),
        1 => {
            check_round_trip(
                body,
                Encodings::Many,
                messages::decode_append_response,
                messages::encode_append_response,
            );
        }
        2 => check_round_trip(
            body,
            Encodings::Many,
            messages::decode_vote_request,
            messages::encode_vote_request,
        ),
        3 => check_round_trip(
            body,
            Encodings::Many,
            messages::decode_vote_response,
            messages::encode_vote_response,
        ),
        4 => check_round_trip(
            body,
            Encodings::Many,
            messages::decode_transfer_leader,
            messages::encode_transfer_leader,
        ),
        5 => check_round_trip(
            body,
            Encodings::Many,
            messages::decode_chunk,
            messages::encode_chunk,
        ),
        6 => check_round_trip(
            body,
            Encodings::Many,
            messages::decode_chunk_response,
            |(vote, progress)| messages::encode_chunk_response(vote, *progress),
        ),
        7 => check_round_trip(body, Encodings::One, codec::decode_log_id, |id| {
            codec::encode_log_id(*id)
        }),
        8 => check_round_trip(body, Encodings::One, codec::decode_vote, codec::encode_vote),
        9 => {
            check_round_trip(
                body,
                Encodings::Many,
                codec::decode_snapshot_meta,
                codec::encode_snapshot_meta,
            );
        }
        15 => check_round_trip(
            body,
            Encodings::Many,
            messages::decode_read_index_response,
            messages::encode_read_index_response,
        ),
        _ => check_round_trip(
            body,
            Encodings::Many,
            codec::decode_entry,
            codec::encode_entry,
        ),
    }
}

/// Takes chunks of snapshots, one after the other, as a follower does.
pub(crate) fn check_snapshot_receive(mut input: &[u8]) {
    let disk = MemDisk::new();
    let Ok(RestoredState { storage, .. }) = recover_on(Arc::new(disk.clone()), Path::new("data"))
    else {
        return;
    };
    let receiver = SnapshotReceiver::new(storage.clone());
    while !input.is_empty() {
        let message = Bytes::copy_from_slice(take_length_prefixed(&mut input));
        let Ok(chunk) = messages::decode_chunk(message) else {
            continue;
        };
        let Ok(ChunkOutcome::Complete(file, _)) = receiver.receive_chunk(&chunk, OwnTables::Keep)
        else {
            continue;
        };

        let unlimited = bitacora_admission::ProcessMemory::new(0, || None);
        let Ok(file) = file.into_decoded(&chunk.meta, &unlimited, &|_| Ok(())) else {
            continue;
        };
        assert!(
            file.install(&storage).is_ok(),
            "a decoded snapshot can be installed"
        );
    }
    drop(receiver);
    let again = recover_on(Arc::new(disk), Path::new("data"));
    assert!(
        again.is_ok(),
        "a node starts after it has received and installed snapshots"
    );
}
