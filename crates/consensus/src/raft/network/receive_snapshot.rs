//! A snapshot that a leader is sending to this node: the received chunks, and the progress of its
//! installation.
//!
//! # Invariants
//! - Received chunks are not sent again while the leader sends the same snapshot. The response
//!   says where to continue. It also skips the tables that this node has.
//! - There is one incoming snapshot at a time. When another one starts, the decoding of the
//!   previous one soon ends, and its files are removed.
//! - Every message gets a response within [`INSTALL_WAIT_MAX`] plus the time that the disk
//!   needs.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_peer::Refusal;
use bitacora_tables::{IncomingSnapshot, OwnTables, Storage};
use bitacora_types::Index;
use tokio::sync::watch;

use super::messages::{ChunkResponse, SnapshotChunk};
use crate::followers::SnapshotProgress;
use crate::raft::snapshot::files::SnapshotFiles;
use crate::raft::types::{SnapshotMeta, Vote};

/// How long a response waits for the end of an installation. Most installations end sooner, and
/// every sender waits longer than this.
const INSTALL_WAIT_MAX: Duration = Duration::from_millis(250);

/// Identifies the stream of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotId {
    pub(crate) meta: SnapshotMeta,
    pub(crate) total: u64,
    fingerprint: u32,
}

impl SnapshotId {
    /// The last index that the snapshot covers.
    fn last_index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |last| last.index)
    }

    fn initial_progress(&self) -> SnapshotProgress {
        SnapshotProgress::new(self.last_index(), self.total)
    }
}

/// The snapshot that this node is receiving, if any.
pub(crate) struct SnapshotReceiver {
    /// Held while a chunk is written to disk.
    receiving: Mutex<ReceiverState>,
    progress: Arc<watch::Sender<Option<SnapshotProgress>>>,
}

struct ReceiverState {
    storage: Arc<Storage>,
    stage: Stage,
}

enum Stage {
    Idle,
    /// Its chunks are arriving.
    Partial(SnapshotId, Box<IncomingSnapshot>),
    /// All chunks have arrived.
    Complete(Arc<Installation>),
}

/// The result of receiving a chunk.
pub(crate) enum ChunkOutcome {
    /// There is more to come: the sender continues at this offset.
    ContinueAt(u64),
    /// This was the last chunk. The caller must decode and install the snapshot.
    Complete(SnapshotFiles, Arc<Installation>),
    /// All chunks had arrived before.
    AlreadyComplete(Arc<Installation>),
}

impl SnapshotReceiver {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        let receiving = Mutex::new(ReceiverState {
            storage,
            stage: Stage::Idle,
        });
        Self {
            receiving,
            progress: Arc::new(watch::Sender::new(None)),
        }
    }

    /// The progress; `None` if no snapshot is arriving.
    pub(crate) fn progress(&self) -> Option<SnapshotProgress> {
        *self.progress.borrow()
    }

    /// Stores a chunk. With an empty one, the sender only asks for the progress. If the chunk is
    /// not the next one, the result has the offset at which to continue. Blocks.
    ///
    /// # Errors
    /// Fails if the bytes are not valid or cannot be written. The received chunks are removed then:
    /// an incomplete snapshot must not use the space of a full disk, and after a failed sync it is
    /// not known which bytes are on the disk.
    pub(crate) fn receive_chunk(
        &self,
        chunk: &SnapshotChunk,
        own_tables: OwnTables,
    ) -> io::Result<ChunkOutcome> {
        let mut receiving = lock(&self.receiving);
        let outcome = receiving.add(chunk, own_tables, &self.progress);
        if outcome.is_err() {
            self.progress.send_replace(None);
        }
        outcome
    }

    /// Removes the received chunks if this node has applied everything that they cover. Blocks.
    pub(crate) fn discard_if_applied(&self, applied: Option<Index>) {
        let mut receiving = lock(&self.receiving);
        let is_covered = |id: &SnapshotId| Some(Index::new(id.last_index())) <= applied;
        if matches!(&receiving.stage, Stage::Partial(id, _) if is_covered(id)) {
            receiving.stage = Stage::Idle;
            self.progress.send_replace(None);
        }
    }
}

impl ReceiverState {
    /// Stores a chunk and advances the stage. A chunk of another snapshot replaces the current
    /// snapshot only if it is the first chunk; otherwise its sender is told to start again.
    fn add(
        &mut self,
        chunk: &SnapshotChunk,
        own_tables: OwnTables,
        progress: &Arc<watch::Sender<Option<SnapshotProgress>>>,
    ) -> io::Result<ChunkOutcome> {
        let id = SnapshotId {
            meta: chunk.meta.clone(),
            total: chunk.total,
            fingerprint: chunk.fingerprint,
        };
        let is_first = chunk.offset == 0;
        // The stage stays `Idle` if an error ends this function, which drops the received chunks.
        let mut incoming = match std::mem::replace(&mut self.stage, Stage::Idle) {
            // After a failure, a sender that starts at the beginning gets another attempt.
            Stage::Complete(known) if known.id == id && !(is_first && known.has_failed()) => {
                *known.vote() = chunk.vote;
                self.stage = Stage::Complete(known.clone());
                return Ok(ChunkOutcome::AlreadyComplete(known));
            }
            Stage::Partial(current, incoming) if current == id => incoming,
            previous if is_first => {
                // The new snapshot needs the space of the previous one.
                abandon(previous);
                let storage = self.storage.clone();
                Box::new(IncomingSnapshot::new(storage, id.total, own_tables))
            }
            other => {
                self.stage = other;
                return Ok(ChunkOutcome::ContinueAt(0));
            }
        };

        // A chunk at another offset is ignored. The response tells the sender where to continue.
        let complete = if incoming.position() == chunk.offset {
            incoming.append(&chunk.bytes)?
        } else {
            None
        };
        let received = incoming.position();
        progress.send_replace(Some(SnapshotProgress {
            received,
            ..id.initial_progress()
        }));
        let Some(snapshot) = complete else {
            self.stage = Stage::Partial(id, incoming);
            return Ok(ChunkOutcome::ContinueAt(received));
        };

        let installation = Arc::new(Installation::new(id, chunk.vote, progress.clone()));
        self.stage = Stage::Complete(installation.clone());
        Ok(ChunkOutcome::Complete(
            Arc::new(snapshot).into(),
            installation,
        ))
    }
}

/// Gives up a snapshot. Its files are unused from now on, or as soon as its decoding has stopped.
fn abandon(stage: Stage) {
    if let Stage::Complete(installation) = stage {
        installation.supersede();
    }
}

/// A complete snapshot, until it is installed or its installation has failed.
pub(crate) struct Installation {
    pub(crate) id: SnapshotId,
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
        Self {
            id,
            vote: Mutex::new(vote),
            decoded: AtomicU64::new(0),
            is_superseded: AtomicBool::new(false),
            outcome: watch::Sender::new(None),
            progress,
        }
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
    pub(crate) fn report_decoded_bytes(&self, decoded: u64) -> io::Result<()> {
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
    pub(crate) fn supersede(&self) {
        self.is_superseded.store(true, Ordering::Relaxed);
    }

    /// Waits briefly for the end of the installation, and returns the response to the sender: the
    /// snapshot is installed, or it is still being decoded.
    ///
    /// # Errors
    /// Returns the refusal with which the installation has failed.
    pub(crate) async fn wait_for_response(&self) -> Result<ChunkResponse, Refusal> {
        let mut outcomes = self.outcome.subscribe();
        let finished = outcomes.wait_for(Option::is_some);
        let outcome = match tokio::time::timeout(INSTALL_WAIT_MAX, finished).await {
            Ok(Ok(outcome)) => outcome.clone(),
            // Only the timeout can happen: the channel stays open, because its sender is in `self`.
            Ok(Err(_)) | Err(_) => None,
        };
        match outcome {
            None => Ok(ChunkResponse::Decoding(
                self.decoded.load(Ordering::Relaxed),
            )),
            Some(Ok(())) => Ok(ChunkResponse::Next(self.id.total)),
            Some(Err(refusal)) => Err(refusal),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::path::Path;

    use bitacora_os::fake::MemDisk;
    use bitacora_peer::RefusalReason;
    use bitacora_state::State;
    use bitacora_tables::Goals;
    use bytes::Bytes;

    use super::*;
    use crate::raft::snapshot::files::recover_on;
    use crate::raft::types::log_id;

    const END: u64 = 1000;

    fn storage(disk: &MemDisk) -> Arc<Storage> {
        recover_on(Arc::new(disk.clone()), Path::new("/data"))
            .unwrap()
            .storage
    }

    /// Receives a part of a snapshot that covers the entries up to `last`.
    fn receive(
        to: &SnapshotReceiver,
        term: u64,
        last: u64,
        part: Range<u64>,
    ) -> io::Result<ChunkOutcome> {
        let files = storage(&MemDisk::new()).checkpoint(&State::new().view(), Bytes::new())?;
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(1, last)),
            ..SnapshotMeta::default()
        };
        let vote = Vote::new_committed(term, 1);
        let bytes = files.read_stream(part.start, part.end - part.start)?;
        to.receive_chunk(
            &SnapshotChunk {
                vote,
                meta,
                offset: part.start,
                total: files.stream_bytes(),
                fingerprint: 0,
                bytes,
            },
            OwnTables::Keep,
        )
    }

    fn next(outcome: io::Result<ChunkOutcome>) -> u64 {
        let ChunkOutcome::ContinueAt(next) = outcome.unwrap() else {
            panic!("it is complete")
        };
        next
    }

    fn complete(outcome: io::Result<ChunkOutcome>) -> Arc<Installation> {
        let ChunkOutcome::Complete(_, installation) = outcome.unwrap() else {
            panic!("it is not complete")
        };
        installation
    }

    /// Without the manifest and its copy.
    fn files(disk: &MemDisk, receiver: &SnapshotReceiver) -> usize {
        lock(&receiver.receiving)
            .storage
            .maintain(&Goals::default(), None)
            .unwrap();
        disk.file_lengths().len() - 2
    }

    #[test]
    fn restarted_sender_learns_where_to_resume() {
        let to = SnapshotReceiver::new(storage(&MemDisk::new()));
        for (term, part) in [(1, 0..60), (1, 0..60), (2, 0..60), (2, 80..90)] {
            assert_eq!(next(receive(&to, term, 9, part)), 60);
        }
        assert_eq!(
            next(receive(&to, 2, 8, 60..70)),
            0,
            "a part of another snapshot"
        );
        assert_eq!(to.progress().unwrap().received, 60);
        let installation = complete(receive(&to, 2, 9, 60..END));
        for again in [60..END, END..END, 0..60] {
            assert!(matches!(
                receive(&to, 3, 9, again),
                Ok(ChunkOutcome::AlreadyComplete(_))
            ));
        }
        assert_eq!(
            *installation.vote(),
            Vote::new_committed(3, 1),
            "the vote of the last sender"
        );
    }

    #[test]
    fn another_snapshot_ends_the_decoding_of_the_previous_one_and_removes_its_file() {
        let disk = MemDisk::new();
        let to = SnapshotReceiver::new(storage(&disk));
        next(receive(&to, 1, 9, 0..60));
        let installation = complete(receive(&to, 1, 10, 0..END));
        installation.report_decoded_bytes(5).unwrap();
        assert_eq!(to.progress().unwrap().decoded, 5);
        next(receive(&to, 1, 11, 0..60));
        assert!(
            installation.report_decoded_bytes(6).is_err(),
            "it is no longer needed"
        );
        installation.finish(Err(Refusal::new(RefusalReason::NotReady, "given up")));
        assert_eq!(
            (files(&disk, &to), to.progress().unwrap().received),
            (1, 60)
        );
    }

    #[test]
    fn after_a_failure_the_same_snapshot_can_be_sent_again() {
        let disk = MemDisk::new();
        let to = SnapshotReceiver::new(storage(&disk));
        // The file is created, written and synced. The sync fails.
        disk.fail_at_call(disk.mutating_call_count() + 2);
        assert!(receive(&to, 1, 9, 0..END).is_err());
        assert_eq!(
            next(receive(&to, 1, 9, END..END)),
            0,
            "it is not on the disk"
        );
        let refusal = Refusal::new(RefusalReason::Malformed, "a flipped bit");
        complete(receive(&to, 1, 9, 0..END)).finish(Err(refusal));
        assert!(
            matches!(
                receive(&to, 1, 9, END..END),
                Ok(ChunkOutcome::AlreadyComplete(_))
            ),
            "the sender learns why"
        );
        complete(receive(&to, 1, 9, 0..END));
    }

    #[test]
    fn a_snapshot_that_does_not_fit_or_is_not_needed_uses_no_space() {
        let disk = MemDisk::new();
        let to = SnapshotReceiver::new(storage(&disk));
        next(receive(&to, 1, 9, 0..60));
        disk.set_capacity(disk.used_bytes());
        assert!(receive(&to, 1, 9, 60..END).is_err());
        assert_eq!((files(&disk, &to), to.progress()), (0, None));
        disk.set_capacity(u64::MAX);
        next(receive(&to, 1, 9, 0..60));
        to.discard_if_applied(Some(Index::new(8)));
        assert_eq!(files(&disk, &to), 1, "it is still needed");
        to.discard_if_applied(Some(Index::new(9)));
        assert_eq!((files(&disk, &to), to.progress()), (0, None));
    }
}
