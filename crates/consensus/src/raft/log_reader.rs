//! Looks for single entries in the log.

use bitacora_state::command::Cutoffs;
use bitacora_state::command::{Command, Proposal};
use bitacora_state::{EntryContent, Owner, PendingCutoff};
use bitacora_types::{Index, Position, WriteId};
use bytes::Bytes;

use super::codec;
use super::node::Raft;
use super::storage::log_storage::read_encoded;
use super::types::position;
use crate::status::Role;

/// A scan of the log reads this many bytes at a time.
const SCAN_BYTES: u64 = 1 << 20;

impl Raft {
    /// The cutoffs that the committed entries after the applied ones are certain to set, or 0.
    pub(crate) async fn unapplied_cutoffs(&self) -> Cutoffs {
        let view = self.view();
        let end = self
            .status()
            .committed
            .map_or(Index::default(), Index::next);
        let mut next = view.next_index();
        let mut pending = PendingCutoff::default();
        while next < end {
            let read = read_encoded(self.wal(), &self.inner.context.tasks, next..end, SCAN_BYTES);
            // An entry that cannot be read or decoded is reported when it is applied.
            let Ok(entries) = read.await else {
                break;
            };
            if entries.is_empty() {
                break;
            }
            for entry in entries {
                match content_at(next, entry) {
                    Some(EntryContent::Proposal(proposal)) => pending.add(&view, next, &proposal),
                    Some(EntryContent::Event { .. }) => {}
                    None => return pending.cutoffs(),
                }
                next = next.next();
            }
            tokio::task::yield_now().await;
        }
        pending.cutoffs()
    }

    /// Whether this node lacks a committed entry: neither its log nor its state has it. False if
    /// the disk fails: that is reported elsewhere.
    pub(crate) async fn is_entry_missing(&self, upto: Position) -> bool {
        let is_applied = || {
            self.view()
                .applied()
                .is_some_and(|at| at.index >= upto.index)
        };
        // A follower has compared its log with the leader's log.
        if self.can_campaign() && self.status().role != Role::Leader && is_applied() {
            return false;
        }
        let range = upto.index..upto.index.next();
        let found = read_encoded(self.wal(), &self.inner.context.tasks, range, 1).await;
        let Ok(found) = found else {
            return false;
        };
        match found.into_iter().next().map(codec::decode_entry) {
            Some(Ok(entry)) => position(entry.log_id) != upto,
            // The entry is not valid, was purged, or was never in this log.
            Some(Err(_)) | None => !is_applied(),
        }
    }

    /// Whether this node's log has a write with this id that is not applied yet. Scans up to
    /// `max_bytes` of the log.
    pub async fn is_write_pending(&self, owner: Owner, id: &WriteId, max_bytes: u64) -> bool {
        let next = self
            .view()
            .applied()
            .map_or(Index::default(), |at| at.index.next());
        let end = self.wal().bounds().last.map_or(next, Index::next);
        if end <= next {
            return false;
        }
        let entries = read_encoded(self.wal(), &self.inner.context.tasks, next..end, max_bytes);
        // An entry that cannot be read or decoded is reported when it is applied.
        let entries = entries.await.unwrap_or_default();
        let content = |entry| codec::decode_entry(entry).ok()?.content().ok();
        entries
            .into_iter()
            .filter_map(content)
            .any(|content| match content {
                EntryContent::Proposal(Proposal {
                    command: Command::Idempotent { id: other, .. },
                    principal,
                    ..
                }) => other == *id && Owner::from(principal.as_ref()) == owner,
                _ => false,
            })
    }
}

/// The content of an encoded entry. `None` if it cannot be decoded, or is not the entry `index`.
fn content_at(index: Index, encoded: Bytes) -> Option<EntryContent> {
    let entry = codec::decode_entry(encoded).ok()?;
    if entry.log_id.index != index.get() {
        return None;
    }
    entry.content().ok()
}
