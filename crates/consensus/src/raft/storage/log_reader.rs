//! Reads the committed entries of the log.

use std::ops::Range;

use bitacora_state::Owner;
use bitacora_state::command::{self, Command, Proposal};
use bitacora_types::{Index, NodeName, Position, WriteId};
use bytes::Bytes;
use openraft::EntryPayload;

use super::log_storage::read_encoded;
use super::state_machine::StateMachine;
use crate::raft::codec;
use crate::raft::error::ReadLogError;
use crate::raft::node::Raft;
use crate::raft::types::position;
use crate::status::Role;

/// An entry of the log, decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    pub position: Position,
    /// Its content.
    pub kind: EntryKind,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryKind {
    /// A proposal of a client.
    Proposal(Proposal),
    /// The first entry of a new leader.
    Leader,
    /// A membership.
    Membership {
        /// Names of the voters.
        voters: Vec<NodeName>,
        /// Names of the learners.
        learners: Vec<NodeName>,
    },
}

impl Raft {
    /// The first index that can still be read. If the log is empty: the next index.
    pub fn log_start(&self) -> Index {
        self.wal().bounds().start().max(self.inner.machine.applied_log_range().start)
    }

    /// Whether [`Raft::read_log`] needs no disk for the entries from `from` on.
    pub fn is_log_cached(&self, from: Index) -> bool {
        self.wal().is_cached(from) || from >= self.inner.machine.applied_log_range().end
    }

    /// Applied entries from `from` on, at most `limit` entries and about `max_bytes` bytes. Empty
    /// if there is no applied entry at `from` yet. Blocks unless [`Raft::is_log_cached`].
    ///
    /// # Errors
    /// [`ReadLogError::Trimmed`] if `from` is no longer in the log.
    pub fn read_log(
        &self,
        from: Index,
        limit: u64,
        max_bytes: u64,
    ) -> Result<Vec<LogEntry>, ReadLogError> {
        let wal = self.wal();
        let range = readable_range(&self.inner.machine, wal, from)?;
        let end = range.end.min(Index::new(from.get().saturating_add(limit)));
        if from >= end {
            return Ok(Vec::new());
        }
        wal.read(from, end, max_bytes)?.into_iter().map(decode).collect()
    }
}

impl Raft {
    /// Whether this node lacks a committed entry: neither its log nor its state has it. False if
    /// the disk fails: that is reported elsewhere.
    pub(crate) async fn is_entry_missing(&self, upto: Position) -> bool {
        let is_applied = || self.view().applied().is_some_and(|at| at.index >= upto.index);
        // A follower has compared its log with the leader's log.
        if self.can_campaign() && self.status().role != Role::Leader && is_applied() {
            return false;
        }
        let range = upto.index..upto.index.next();
        let found = read_encoded(self.wal(), &self.inner.context.tasks, range, 1).await;
        match found.map(|found| found.into_iter().next().map(codec::decode_entry)) {
            Err(_) => false,
            Ok(Some(Ok(entry))) => position(entry.log_id) != upto,
            // The entry was purged, or was never in this log.
            Ok(Some(Err(_)) | None) => !is_applied(),
        }
    }

    /// Whether this node's log has a write with this id that is not applied yet. Scans up to
    /// `max_bytes` of the log.
    pub async fn is_write_pending(&self, owner: Owner, id: &WriteId, max_bytes: u64) -> bool {
        let next = self.view().applied().map_or(Index::default(), |at| at.index.next());
        let end = self.wal().bounds().last.map_or(next, Index::next);
        if end <= next {
            return false;
        }
        let entries = read_encoded(self.wal(), &self.inner.context.tasks, next..end, max_bytes);
        // An entry that cannot be read is reported elsewhere.
        let entries = entries.await.unwrap_or_default();
        entries.into_iter().filter_map(|entry| decode(entry).ok()).any(|entry| match entry.kind {
            EntryKind::Proposal(Proposal {
                command: Command::Idempotent { id: other, .. },
                principal,
                ..
            }) => other == *id && Owner::from(principal.as_ref()) == owner,
            _ => false,
        })
    }
}

/// The range that a reader may read from `from` on.
pub(super) fn readable_range(
    machine: &StateMachine,
    wal: &bitacora_wal::Handle,
    from: Index,
) -> Result<Range<Index>, ReadLogError> {
    // The log may grow between these two reads. That is safe, because an applied entry is never
    // overwritten.
    let (visible, bounds) = (machine.applied_log_range(), wal.bounds());
    let first = bounds.start().max(visible.start);
    if from < first {
        return Err(ReadLogError::Trimmed { first });
    }
    Ok(from..visible.end.min(bounds.last.map_or(first, Index::next)))
}

fn decode(bytes: Bytes) -> Result<LogEntry, ReadLogError> {
    let entry = codec::decode_entry(bytes)?;
    let kind = match entry.payload {
        EntryPayload::Blank => EntryKind::Leader,
        EntryPayload::Normal(payload) => {
            EntryKind::Proposal(command::decode_proposal(&payload.bytes)?)
        }
        EntryPayload::Membership(membership) => {
            let name = |id: u64| membership.get_node(&id).map(|node| node.name.clone());
            EntryKind::Membership {
                voters: membership.voter_ids().filter_map(name).collect(),
                learners: membership.non_write_voter_ids().filter_map(name).collect(),
            }
        }
    };
    Ok(LogEntry { position: position(entry.log_id), kind })
}
