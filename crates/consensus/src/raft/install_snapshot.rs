//! Installs snapshots that a leader sends.
//!
//! Decoding takes longer for a larger state. So it runs in a task of its own, and the sender asks
//! again until the snapshot is installed.
//!
//! # Invariants
//! - openraft gets a snapshot only after it was verified. If the installation failed in
//!   openraft, that would count as a failed disk and stop the node.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::process;
use bitacora_peer::Refusal;
use bitacora_tables::OwnTables;
use bitacora_tasks::OnError;
use bitacora_types::{Index, RaftId};
use bytes::Bytes;
use openraft::RaftState;
use openraft::raft::AppendEntriesRequest;
use tokio::time::timeout;

use super::inbound::{SenderRole, check_sender, malformed_refusal, stopped_refusal};
use super::network::messages::{self, ChunkResponse, SnapshotChunk};
use super::network::receive_snapshot::{ChunkOutcome, Installation};
use super::node::Raft;
use super::snapshot::files::SnapshotFiles;
use super::types::{LogId, SnapshotMeta, TypeConfig, Vote};
use crate::followers::SnapshotProgress;

/// An installation that takes this long may be queued behind an entry that cannot be applied.
const QUEUED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Raft {
    /// The progress of the snapshot that this node is receiving, if any.
    pub fn incoming_snapshot(&self) -> Option<SnapshotProgress> {
        self.inner.incoming.progress()
    }

    /// Handles a snapshot chunk, or a poll for the installation's progress.
    ///
    /// # Errors
    /// Refuses the chunk as malformed if it cannot be decoded, if its vote is not the sender's, or
    /// if the snapshot is corrupt or contradicts the committed entries. Refuses it as not ready if
    /// it cannot be stored, or if the installation fails for another reason.
    pub(crate) async fn handle_snapshot_chunk(
        &self,
        from: RaftId,
        body: Bytes,
    ) -> Result<Bytes, Refusal> {
        let chunk = messages::decode_chunk(body).map_err(malformed_refusal)?;
        check_sender(from, &chunk.vote, SenderRole::Leader)?;
        let vote = chunk.vote;
        let total = chunk.total;
        let own_vote = self.metrics().vote;
        if vote < own_vote {
            // The sender was deposed. It learns that from this response and stops.
            return Ok(messages::encode_chunk_response(
                &own_vote,
                ChunkResponse::Next(total),
            ));
        }

        let last = chunk.meta.last_log_id;
        // If this node has already committed all that the snapshot covers, it skips the transfer.
        let mut progress = if is_covered(vote, last, self.locally_committed())? {
            ChunkResponse::Next(total)
        } else {
            match self.write_chunk(chunk).await? {
                ChunkOutcome::ContinueAt(next) => ChunkResponse::Next(next),
                ChunkOutcome::Complete(_, installation)
                | ChunkOutcome::AlreadyComplete(installation) => {
                    installation.wait_for_response().await?
                }
            }
        };

        // The sender treats `Next(total)` as an acknowledgement. This node may have committed
        // entries in its log that are not on its disk yet: the sender then asks again.
        let is_on_disk = || self.wal().synced_index() >= last.map(|last| Index::new(last.index));
        let is_complete = matches!(progress, ChunkResponse::Next(next) if next >= total);
        if is_complete && !is_on_disk() {
            progress = ChunkResponse::Decoding(total);
        }
        Ok(messages::encode_chunk_response(&vote, progress))
    }

    fn locally_committed(&self) -> Option<LogId> {
        self.metrics().local_committed
    }

    /// Writes a chunk to disk on another thread. The lock is held only there, and never across an
    /// `await`. So if the sender disconnects, nothing stays locked and no chunk is lost.
    async fn write_chunk(&self, chunk: SnapshotChunk) -> Result<ChunkOutcome, Refusal> {
        let this = self.clone();
        let write = move || -> io::Result<ChunkOutcome> {
            let own_tables = if this.divergence().is_suspect() {
                OwnTables::Replace
            } else {
                OwnTables::Keep
            };
            let outcome = this.inner.incoming.receive_chunk(&chunk, own_tables)?;
            let ChunkOutcome::Complete(files, installation) = outcome else {
                return Ok(outcome);
            };
            // Started here, because the sender of the last chunk may be gone by now.
            this.spawn_install(files, installation.clone());
            Ok(ChunkOutcome::AlreadyComplete(installation))
        };
        let tasks = &self.inner.context.tasks;
        let written = tasks.spawn_blocking("snapshot-receive", write).await;
        written.map_err(stopped_refusal)?.map_err(io_refusal)
    }

    /// Installs the snapshot in a task, even if no sender asks for it any more.
    fn spawn_install(&self, received: SnapshotFiles, installation: Arc<Installation>) {
        let this = self.clone();
        self.inner
            .context
            .tasks
            .spawn("snapshot-arrival", OnError::Log, async move {
                let result = this.decode_and_install(received, &installation).await;
                installation.finish(result);
            });
    }

    async fn decode_and_install(
        &self,
        received: SnapshotFiles,
        installation: &Arc<Installation>,
    ) -> Result<(), Refusal> {
        let decoded = self.decode_received(received, installation).await?;
        let meta = installation.id.meta.clone();
        let vote = *installation.vote();
        // The node may have received these entries in another way.
        if is_covered(vote, meta.last_log_id, self.locally_committed())? {
            return Ok(());
        }
        self.truncate_uncommitted(vote, meta.last_log_id).await?;
        self.install_decoded(vote, meta, decoded).await
    }

    /// Decodes and verifies a snapshot on another thread.
    async fn decode_received(
        &self,
        received: SnapshotFiles,
        installation: &Arc<Installation>,
    ) -> Result<SnapshotFiles, Refusal> {
        let tasks = &self.inner.context.tasks;
        let stop = tasks.stop_token();
        let shared = installation.clone();
        let context = self.inner.context.clone();
        let decode = move || {
            process::run_at_low_priority(|| {
                context.report_if_oversized(received.files.state_bytes());
                // The tables need no decoding, so they count as done from the start.
                let (_, checkpoint_bytes) = received.files.checkpoint_file();
                let table_bytes = shared.id.total.saturating_sub(checkpoint_bytes);
                let progress = |decoded| shared.report_decoded_bytes(table_bytes + decoded);
                received.into_decoded(&shared.id.meta, &context.memory, &progress)
            })
        };
        let decoding = tasks.spawn_blocking("snapshot-decode", decode);

        // Cancel-safe: if the node stops, the decoding must end too.
        let decoded = tokio::select! {
            decoded = decoding => decoded.map_err(stopped_refusal)?,
            () = stop.wait_until_requested() => {
                installation.supersede();
                return Err(stopped_refusal("this node is stopping"));
            }
        };
        decoded.map_err(io_refusal)
    }

    /// Passes a verified snapshot to openraft, and waits until it is installed.
    async fn install_decoded(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        snapshot: SnapshotFiles,
    ) -> Result<(), Refusal> {
        let machine = &self.inner.machine;
        let files = snapshot.files.clone();
        let snapshot = openraft::Snapshot { meta, snapshot };
        let mut install = pin!(self.inner.openraft.install_full_snapshot(vote, snapshot));
        let installed = loop {
            if let Ok(installed) = timeout(QUEUED_CHECK_INTERVAL, &mut install).await {
                break installed;
            }
            // The installation may be queued behind a blocked entry. Offer the snapshot to the
            // state machine directly, but only after openraft has saved the sender's vote.
            let metrics = self.metrics();
            let is_vote_saved = metrics.vote >= vote;
            machine.set_queued_snapshot(is_vote_saved.then(|| files.clone().into()));
        };
        machine.set_queued_snapshot(None);

        let response = installed.map_err(stopped_refusal)?;
        if response.vote != vote {
            return Err(stopped_refusal("another leader was elected meanwhile"));
        }
        Ok(())
    }

    /// Removes entries that no leader will ever commit: those that are before the end of the
    /// snapshot and of a later term, and all after them. openraft would keep them
    /// (docs/internals/openraft.md).
    async fn truncate_uncommitted(
        &self,
        vote: Vote,
        covered: Option<LogId>,
    ) -> Result<(), Refusal> {
        let Some(covered) = covered else {
            return Ok(());
        };
        let index_after = |id: Option<&LogId>| id.map_or(0, |id| id.index.saturating_add(1));
        let find_first_of_later_term = move |state: &RaftState<TypeConfig>| {
            let start = index_after(state.local_committed());
            let end = index_after(state.log_ids.last()).min(covered.index);
            let is_later = |id: LogId| id.leader_id > covered.leader_id;
            (start..end).find(|index| state.log_ids.get(*index).is_some_and(is_later))
        };
        let openraft = &self.inner.openraft;
        let found = openraft.with_raft_state(find_first_of_later_term).await;
        let Some(index) = found.map_err(stopped_refusal)? else {
            return Ok(());
        };

        // A message that names an entry of another term at this index makes openraft truncate its
        // log. The response is then a conflict, which is of no interest.
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: Some(LogId { index, ..covered }),
            entries: Vec::new(),
            leader_commit: None,
        };
        let _response = openraft
            .append_entries(request)
            .await
            .map_err(stopped_refusal)?;
        Ok(())
    }

    /// Removes received chunks of a snapshot that this node no longer needs.
    pub(crate) async fn discard_obsolete_chunks(&self, applied: Option<Index>) {
        let Some(incoming) = self.incoming_snapshot() else {
            return;
        };
        if Some(Index::new(incoming.upto)) > applied {
            return;
        }

        let this = self.clone();
        let discard = move || this.inner.incoming.discard_if_applied(applied);
        let tasks = &self.inner.context.tasks;
        // A panic was already reported.
        let _ = tasks.spawn_blocking("snapshot-forget", discard).await;
    }
}

/// Blames the sender for a snapshot that is not valid, and this node for any other error.
fn io_refusal(error: io::Error) -> Refusal {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::Unsupported => malformed_refusal(error),
        _ => stopped_refusal(error),
    }
}

/// Whether everything in a snapshot that ends at `last` is committed on this node.
///
/// openraft panics on a snapshot that no correct leader can send. Another node must not be able to
/// crash this node with one.
fn is_covered(vote: Vote, last: Option<LogId>, committed: Option<LogId>) -> Result<bool, Refusal> {
    let Some(last) = last else {
        return Err(malformed_refusal("the snapshot covers no entries"));
    };
    if last.leader_id.term > vote.leader_id.term {
        return Err(malformed_refusal(
            "the snapshot is from a later term than its sender",
        ));
    }
    let Some(committed) = committed else {
        return Ok(false);
    };

    // Log ids are ordered by term first. In one log, that is the same order as by index.
    let is_index_committed = last.index <= committed.index;
    if is_index_committed != (last <= committed) {
        return Err(malformed_refusal(
            "the snapshot contradicts the entries that are committed on this node",
        ));
    }
    Ok(is_index_committed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::log_id;

    #[test]
    fn a_snapshot_is_needed_unless_all_of_it_is_committed() {
        let vote = Vote::new_committed(5, 1);
        let covered = |committed| is_covered(vote, Some(log_id(1, 9)), committed);
        assert_eq!(covered(None), Ok(false));
        assert_eq!(covered(Some(log_id(1, 8))), Ok(false));
        assert_eq!(covered(Some(log_id(1, 9))), Ok(true));
        assert_eq!(covered(Some(log_id(3, 12))), Ok(true));
        assert!(
            covered(Some(log_id(2, 8))).is_err(),
            "a later term at an earlier index"
        );
        assert!(
            covered(Some(log_id(0, 9))).is_err(),
            "another entry at the same index"
        );
    }
}
