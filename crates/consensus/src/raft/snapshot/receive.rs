//! A snapshot that a leader is sending to this node: the received chunks, and the progress of its
//! installation.
//!
//! # Invariants
//! - Received chunks are not sent again while the leader sends the same snapshot. The response
//!   says where to continue. This is so for a new leader too, if its snapshot has the same
//!   bytes. If not, the checksum is wrong, and the snapshot is sent again.
//! - There is one incoming snapshot at a time. When another one starts, the decoding of the
//!   previous one soon ends, and its file is removed.
//! - Every message gets a response within [`INSTALL_WAIT_MAX`] plus the time that the disk
//!   needs.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_peer::Refusal;
use bitacora_types::Index;
use tokio::sync::watch;

use super::files::{PartialSnapshot, SnapshotFile, SnapshotStore};
use crate::followers::SnapshotProgress;
use crate::raft::network::messages::{ChunkResponse, SnapshotChunk};
use crate::raft::types::{SnapshotMeta, Vote};

/// How long a response waits for the end of an installation. Most installations end sooner, and
/// every sender waits longer than this.
const INSTALL_WAIT_MAX: Duration = Duration::from_millis(250);

/// Identifies a snapshot. It has the same bytes on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SnapshotId {
    pub(crate) meta: SnapshotMeta,
    total: u64,
}

impl SnapshotId {
    fn initial_progress(&self) -> SnapshotProgress {
        SnapshotProgress::new(self.meta.last_log_id.map_or(0, |last| last.index), self.total)
    }
}

/// The snapshot that this node is receiving, if any.
pub(crate) struct SnapshotReceiver {
    /// Held while a chunk is written to disk.
    receiving: Mutex<ReceiverState>,
    progress: Arc<watch::Sender<Option<SnapshotProgress>>>,
}

struct ReceiverState {
    snapshots: SnapshotStore,
    stage: Stage,
    /// Makes the name of each file unique.
    file_number: u64,
}

enum Stage {
    Idle,
    /// Its chunks are arriving.
    Partial(SnapshotId, PartialSnapshot),
    /// All chunks have arrived.
    Complete(Arc<Installation>),
}

/// The result of receiving a chunk.
pub(crate) enum ChunkOutcome {
    /// There is more to come: the sender continues at this offset.
    ContinueAt(u64),
    /// This was the last chunk. The caller must decode and install the snapshot.
    Complete(SnapshotFile, Arc<Installation>),
    /// All chunks had arrived before.
    AlreadyComplete(Arc<Installation>),
}

impl SnapshotReceiver {
    /// Stores incoming snapshots in the directory of `snapshots`. `now` is the monotonic clock.
    pub(crate) fn new(snapshots: SnapshotStore, now: Duration) -> Self {
        // After a restart within the process, a request may still hold the previous receiver, which
        // removes its file when it is dropped.
        let file_number = u64::try_from(now.as_nanos()).unwrap_or_default();
        let receiving = Mutex::new(ReceiverState { snapshots, stage: Stage::Idle, file_number });
        Self { receiving, progress: Arc::new(watch::Sender::new(None)) }
    }

    /// The progress; `None` if no snapshot is arriving.
    pub(crate) fn progress(&self) -> Option<SnapshotProgress> {
        *self.progress.borrow()
    }

    /// Stores a chunk. With an empty one, the sender only asks for the progress. If a chunk does
    /// not fit, the result has the offset that does. Blocks.
    /// After an error the received chunks are removed: an incomplete snapshot must not use the
    /// space of a full disk, and after a failed sync it is not known which bytes are on the disk.
    pub(crate) fn receive_chunk(&self, chunk: &SnapshotChunk) -> io::Result<ChunkOutcome> {
        let mut receiving = lock(&self.receiving);
        receiving.add(chunk, &self.progress).inspect_err(|_| {
            self.progress.send_replace(None);
        })
    }

    /// Removes the received chunks if this node has applied everything that they cover. Blocks.
    pub(super) fn discard_if_applied(&self, applied: Option<Index>) {
        let mut receiving = lock(&self.receiving);
        let is_covered = |id: &SnapshotId| Some(Index::new(id.initial_progress().upto)) <= applied;
        if matches!(&receiving.stage, Stage::Partial(id, _) if is_covered(id)) {
            receiving.stage = Stage::Idle;
            self.progress.send_replace(None);
        }
    }
}

impl ReceiverState {
    fn add(
        &mut self,
        chunk: &SnapshotChunk,
        progress: &Arc<watch::Sender<Option<SnapshotProgress>>>,
    ) -> io::Result<ChunkOutcome> {
        let id = SnapshotId { meta: chunk.meta.clone(), total: chunk.total };
        let is_first = chunk.offset == 0;
        let mut file = match std::mem::replace(&mut self.stage, Stage::Idle) {
            // After a failure, a sender that starts at the beginning gets another attempt.
            Stage::Complete(known) if known.id == id && !(is_first && known.has_failed()) => {
                *known.vote() = chunk.vote;
                self.stage = Stage::Complete(known.clone());
                return Ok(ChunkOutcome::AlreadyComplete(known));
            }
            Stage::Partial(current, file) if current == id => file,
            other if is_first => {
                // First, because the next snapshot needs the space.
                abandon(other);
                self.file_number = self.file_number.wrapping_add(1);
                self.snapshots.create_partial(self.file_number, id.total)?
            }
            other => {
                self.stage = other;
                return Ok(ChunkOutcome::ContinueAt(0));
            }
        };
        if file.length() == chunk.offset {
            file.append(&chunk.bytes)?;
        }
        let received = file.length();
        progress.send_replace(Some(SnapshotProgress { received, ..id.initial_progress() }));
        if received < id.total {
            self.stage = Stage::Partial(id, file);
            return Ok(ChunkOutcome::ContinueAt(received));
        }
        let file = file.finish()?;
        let installation = Installation::new(id, chunk.vote, progress.clone());
        let installation = Arc::new(installation);
        self.stage = Stage::Complete(installation.clone());
        Ok(ChunkOutcome::Complete(file, installation))
    }
}

/// Its file is removed now, or when its decoding ends, which is soon.
fn abandon(stage: Stage) {
    if let Stage::Complete(installation) = stage {
        installation.supersede();
    }
}

/// A complete snapshot, until it is installed or its installation has failed.
pub(crate) struct Installation {
    pub(super) id: SnapshotId,
    /// The vote of the leader that sent the last message. The snapshot is installed with it.
    vote: Mutex<Vote>,
    decoded: AtomicU64,
    /// Whether this snapshot is no longer needed.
    is_superseded: AtomicBool,
    outcome: watch::Sender<Option<Result<(), Refusal>>>,
    progress: Arc<watch::Sender<Option<SnapshotProgress>>>,
}

impl Installation {
    fn new(
        id: SnapshotId,
        vote: Vote,
        progress: Arc<watch::Sender<Option<SnapshotProgress>>>,
    ) -> Self {
        let (decoded, is_superseded) = (AtomicU64::new(0), AtomicBool::new(false));
        let (vote, outcome) = (Mutex::new(vote), watch::Sender::new(None));
        Self { id, vote, decoded, is_superseded, outcome, progress }
    }

    pub(crate) fn vote(&self) -> LockGuard<'_, Vote> {
        lock(&self.vote)
    }

    fn has_failed(&self) -> bool {
        matches!(&*self.outcome.borrow(), Some(Err(_)))
    }

    /// Reports that `decoded` bytes are decoded.
    ///
    /// # Errors
    /// If this snapshot is no longer needed.
    pub(super) fn report_decoded_bytes(&self, decoded: u64) -> io::Result<()> {
        if self.is_superseded.load(Ordering::Relaxed) {
            return Err(io::Error::other("the snapshot is no longer needed"));
        }
        self.decoded.store(decoded, Ordering::Relaxed);
        let received = self.id.total;
        self.progress.send_replace(Some(SnapshotProgress {
            received,
            decoded,
            ..self.id.initial_progress()
        }));
        Ok(())
    }

    pub(crate) fn finish(&self, result: Result<(), Refusal>) {
        if !self.is_superseded.load(Ordering::Relaxed) {
            self.progress.send_replace(None);
        }
        self.outcome.send_replace(Some(result));
    }

    /// Makes the decoding end soon: the snapshot is no longer needed.
    pub(super) fn supersede(&self) {
        self.is_superseded.store(true, Ordering::Relaxed);
    }

    /// The response to the sender: the snapshot is installed, its installation has failed, or it is
    /// still being decoded.
    pub(crate) async fn wait_for_response(&self) -> Result<ChunkResponse, Refusal> {
        let mut outcome = self.outcome.subscribe();
        let end = tokio::time::timeout(INSTALL_WAIT_MAX, outcome.wait_for(Option::is_some)).await;
        // The inner error cannot happen: the watch channel's sender is in `self`.
        match end.ok().and_then(|end| end.ok()?.clone()) {
            None => Ok(ChunkResponse::Decoding(self.decoded.load(Ordering::Relaxed))),
            Some(Ok(())) => Ok(ChunkResponse::Next(self.id.total)),
            Some(Err(refusal)) => Err(refusal),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bitacora_os::fake::MemDisk;
    use bytes::Bytes;

    use super::*;
    use crate::raft::network::inbound::{malformed_refusal, stopped_refusal};
    use crate::raft::types::log_id;

    const DIR: &str = "/data";

    fn incoming(disk: &MemDisk) -> SnapshotReceiver {
        incoming_since(disk, Duration::ZERO)
    }

    fn incoming_since(disk: &MemDisk, now: Duration) -> SnapshotReceiver {
        let opened = SnapshotStore::open(Arc::new(disk.clone()), Path::new(DIR), u64::MAX);
        SnapshotReceiver::new(opened.unwrap().0, now)
    }

    /// A chunk of a snapshot of ten bytes that covers the entries up to `last`.
    fn chunk(term: u64, last: u64, offset: u64, bytes: &'static [u8]) -> SnapshotChunk {
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, last)), ..SnapshotMeta::default() };
        let (vote, bytes) = (Vote::new_committed(term, 1), Bytes::from_static(bytes));
        SnapshotChunk { vote, meta, offset, total: 10, bytes }
    }

    fn next_offset(incoming: &SnapshotReceiver, chunk: &SnapshotChunk) -> Option<u64> {
        match incoming.receive_chunk(chunk).unwrap() {
            ChunkOutcome::ContinueAt(next) => Some(next),
            ChunkOutcome::Complete(..) | ChunkOutcome::AlreadyComplete(_) => None,
        }
    }

    fn files(disk: &MemDisk) -> usize {
        disk.file_lengths().len()
    }

    #[test]
    fn a_receiver_from_before_a_restart_does_not_remove_the_file_of_the_next_one() {
        let disk = MemDisk::new();
        let old = incoming(&disk);
        next_offset(&old, &chunk(1, 9, 0, b"0123"));
        let new = incoming_since(&disk, Duration::from_millis(1));
        next_offset(&new, &chunk(1, 9, 0, b"0123"));
        drop(old);
        assert_eq!(files(&disk), 1);
    }

    #[test]
    fn restarted_sender_learns_where_to_resume() {
        let disk = MemDisk::new();
        let incoming = incoming(&disk);
        assert_eq!(next_offset(&incoming, &chunk(1, 9, 0, b"0123")), Some(4));
        assert_eq!(next_offset(&incoming, &chunk(1, 9, 0, b"0123")), Some(4));
        assert_eq!(next_offset(&incoming, &chunk(2, 9, 0, b"0123")), Some(4));
        assert_eq!(next_offset(&incoming, &chunk(2, 9, 8, b"89")), Some(4), "a gap");
        assert_eq!(
            next_offset(&incoming, &chunk(2, 8, 4, b"4567")),
            Some(0),
            "a part of another snapshot"
        );
        assert_eq!(incoming.progress().unwrap().received, 4);
        let last = chunk(2, 9, 4, b"456789");
        let ChunkOutcome::Complete(file, installation) = incoming.receive_chunk(&last).unwrap()
        else {
            panic!("all parts have arrived")
        };
        assert_eq!(file.read(0, 100).unwrap(), b"0123456789"[..]);
        // The last chunk again, then a poll and a first chunk from the next leader.
        for again in [last, chunk(3, 9, 10, b""), chunk(3, 9, 0, b"0123")] {
            assert!(matches!(incoming.receive_chunk(&again), Ok(ChunkOutcome::AlreadyComplete(_))));
        }
        assert_eq!(
            *installation.vote(),
            Vote::new_committed(3, 1),
            "installed with the vote of the last sender"
        );
    }

    #[test]
    fn another_snapshot_ends_the_decoding_of_the_previous_one_and_removes_its_file() {
        let disk = MemDisk::new();
        let incoming = incoming(&disk);
        next_offset(&incoming, &chunk(1, 9, 0, b"0123"));
        next_offset(&incoming, &chunk(1, 10, 0, b"0123"));
        assert_eq!(files(&disk), 1);
        let last = incoming.receive_chunk(&chunk(1, 10, 4, b"456789")).unwrap();
        let ChunkOutcome::Complete(file, installation) = last else {
            panic!("all parts have arrived")
        };
        installation.report_decoded_bytes(5).unwrap();
        assert_eq!(incoming.progress().unwrap().decoded, 5);
        next_offset(&incoming, &chunk(1, 11, 0, b"0123"));
        assert!(installation.report_decoded_bytes(6).is_err(), "it is no longer needed");
        drop(file);
        assert_eq!(files(&disk), 1);
        installation.finish(Err(stopped_refusal("given up")));
        assert_eq!(incoming.progress().unwrap().received, 4, "the progress of the next snapshot");
    }

    #[test]
    fn after_a_failure_the_same_snapshot_can_be_sent_again() {
        let disk = MemDisk::new();
        let incoming = incoming(&disk);
        let all = chunk(1, 9, 0, b"0123456789");
        let Ok(ChunkOutcome::Complete(_, installation)) = incoming.receive_chunk(&all) else {
            panic!("all parts have arrived")
        };
        installation.finish(Err(malformed_refusal("a flipped bit")));
        let polled = incoming.receive_chunk(&chunk(1, 9, 10, b""));
        assert!(
            matches!(polled, Ok(ChunkOutcome::AlreadyComplete(_))),
            "the sender learns the reason"
        );
        assert!(matches!(incoming.receive_chunk(&all), Ok(ChunkOutcome::Complete(..))));
    }

    #[test]
    fn a_snapshot_that_does_not_fit_or_is_not_needed_uses_no_space() {
        let disk = MemDisk::new();
        let incoming = incoming(&disk);
        next_offset(&incoming, &chunk(1, 9, 0, b"0123"));
        disk.set_capacity(disk.used_bytes());
        assert!(incoming.receive_chunk(&chunk(1, 9, 4, b"4567")).is_err());
        assert_eq!((files(&disk), incoming.progress()), (0, None));
        disk.set_capacity(u64::MAX);
        assert_eq!(next_offset(&incoming, &chunk(1, 9, 4, b"4567")), Some(0), "from its beginning");
        next_offset(&incoming, &chunk(1, 9, 0, b"0123"));
        incoming.discard_if_applied(Some(Index::new(8)));
        assert_eq!(files(&disk), 1, "it is still needed");
        incoming.discard_if_applied(Some(Index::new(9)));
        assert_eq!((files(&disk), incoming.progress()), (0, None));
    }

    #[test]
    fn a_snapshot_whose_last_sync_failed_must_be_sent_again() {
        let disk = MemDisk::new();
        let incoming = incoming(&disk);
        // The file is created, written and synced. The sync fails.
        disk.fail_at_call(disk.mutating_call_count() + 2);
        assert!(incoming.receive_chunk(&chunk(1, 9, 0, b"0123456789")).is_err());
        assert!(disk.has_failed());
        assert_eq!(next_offset(&incoming, &chunk(1, 9, 10, b"")), Some(0), "it is not on the disk");
    }
}
