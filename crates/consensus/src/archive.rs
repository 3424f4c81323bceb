//! What backups need of consensus: copies of the state, committed entries, and the files of a new
//! cluster. The crate `bitacora_backups` has the formats.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bitacora_os::Os;
use bitacora_peer::envelope::NodeIdentity;
use bitacora_state::command::Format;
use bitacora_state::{EntryContent, StateHash, StateView};
use bitacora_tables::Storage;
use bitacora_types::{ClusterId, Index, NodeName, NodeUrl, Position, RaftId, Term};
use bytes::Bytes;

use crate::identity::{Identity, InitialMember};
use crate::raft::error::StartError;
use crate::raft::{
    self, FirstNode, MemberNode, Raft, Salvage, SnapshotMeta, decode_snapshot_meta,
    encode_snapshot_meta, position, replay_files, write_initial_files,
};
use crate::status::{Role, Status};

/// The id of a restored cluster's first node.
const FIRST_NODE_ID: RaftId = RaftId::new(1);

/// The state of a node after one entry.
pub struct StateCopy {
    pub cluster: ClusterId,
    pub node: NodeName,
    pub view: StateView,
    /// The last entry that `view` includes.
    pub applied: Position,
    /// The encoded snapshot meta.
    pub meta: Bytes,
    pub members: Vec<NodeName>,
    /// The approximate size of the history on disk.
    pub history_bytes: u64,
    /// Whether the node was in contact with a majority, itself or through its leader.
    pub is_current: bool,
    /// The maximum age of the state, if the node knew it.
    pub staleness: Option<Duration>,
}

impl StateCopy {
    /// The current state of a node. `None` before the first entry is applied.
    pub fn of_running(raft: &Raft) -> Option<Self> {
        // Read first, so that it is an upper bound for the view.
        let staleness = raft.staleness();
        let status = raft.status();
        let (view, meta) = raft.view_with_snapshot_meta();
        let applied = view.applied()?;
        let is_current = is_current(&status, applied.term, staleness, raft.leader_lease());
        Some(Self {
            cluster: raft.context().me.cluster,
            node: raft.context().name.clone(),
            applied,
            meta: encode_snapshot_meta(&meta),
            members: member_names(&meta),
            history_bytes: raft.storage().usage().history_bytes + view.unflushed_bytes(),
            is_current: is_current && !raft.divergence().is_suspect(),
            staleness,
            view,
        })
    }

    /// The state in the files of a stopped node, after all entries of its log. `None` if it has no
    /// entry. With `salvage`, it lacks the keys whose values are damaged.
    ///
    /// # Errors
    /// The files are unreadable, corrupt or in an unsupported format.
    pub fn of_files(
        os: &Os,
        identity: &Identity,
        data_dir: &Path,
        log_dir: &Path,
        salvage: Option<&mut Salvage>,
    ) -> Result<Option<Self>, StartError> {
        let replayed = replay_files(os, data_dir, log_dir, salvage)?;
        let view = replayed.state.view();
        let Some(applied) = view.applied() else {
            return Ok(None);
        };
        Ok(Some(Self {
            cluster: identity.cluster,
            node: identity.name.clone(),
            applied,
            meta: encode_snapshot_meta(&replayed.meta),
            members: member_names(&replayed.meta),
            history_bytes: replayed.usage.history_bytes + view.unflushed_bytes(),
            is_current: false,
            staleness: None,
            view,
        }))
    }
}

fn member_names(meta: &SnapshotMeta) -> Vec<NodeName> {
    meta.last_membership
        .nodes()
        .map(|(_, node)| node.name.clone())
        .collect()
}

/// Whether the state is as new as this node can know.
fn is_current(
    status: &Status,
    applied: Term,
    staleness: Option<Duration>,
    lease: Duration,
) -> bool {
    // The only voter leads at once after its start, before it has applied its whole log.
    let is_single_voter = status.role == Role::Leader && status.voter_count() == 1;
    (is_single_voter && applied == status.term)
        || staleness.is_some_and(|age| age <= lease.saturating_mul(2))
}

/// The last entry that a [`StateCopy::meta`] covers.
///
/// # Errors
/// `InvalidData` if the bytes are not valid.
pub fn decode_meta(meta: Bytes) -> io::Result<Option<Position>> {
    Ok(decode_snapshot_meta(meta)?.last_log_id.map(position))
}

/// Decodes an entry that [`read_entries`] has returned.
///
/// # Errors
/// `InvalidData` if the bytes are not valid, or are from a newer release.
pub fn decode_entry(bytes: Bytes) -> io::Result<(Position, EntryContent)> {
    let entry = raft::decode_entry(bytes)?;
    let content = entry.content();
    let content = content.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok((position(entry.log_id), content))
}

/// Reads the first entry of `indexes`, and further ones up to `max_bytes`. Their bytes are the same
/// on all nodes. Blocks.
///
/// # Errors
/// The log does not have the first one, or it is unreadable.
pub fn read_entries(raft: &Raft, indexes: Range<Index>, max_bytes: u64) -> io::Result<Vec<Bytes>> {
    let entries = raft.wal().read(indexes.start, indexes.end, max_bytes);
    let entries = entries.map_err(io::Error::other)?;
    if entries.is_empty() {
        return Err(io::Error::other(format!(
            "the log has no entry {}",
            indexes.start
        )));
    }
    Ok(entries)
}

/// Whether the entries after `index` take at least `bytes` in the log on disk.
pub fn has_entries_after(raft: &Raft, index: Index, bytes: u64) -> bool {
    let wal = raft.wal();
    let Some(last) = wal.synced_index() else {
        return false;
    };
    wal.entry_before(last, bytes) > Some(index)
}

/// The hash of the state after the entry `index`, if that is recent and the state is not suspect.
pub fn trusted_hash(raft: &Raft, index: Index) -> Option<StateHash> {
    let hash = raft.hash_at(index)?;
    if raft.divergence().is_suspect() {
        return None;
    }
    Some(hash)
}

/// The only node of a restored cluster.
#[derive(Debug, Clone)]
pub struct RestoreTarget<'a> {
    /// The directory of its log, which is empty.
    pub log_dir: &'a Path,
    pub name: NodeName,
    /// Its URL for other nodes.
    pub url: NodeUrl,
}

/// Durably writes the log and the checkpoint of a cluster with a new id, which continues after
/// `view`.
///
/// The caller saves the identity. No node starts from these files without it, so an incomplete
/// directory is never used.
///
/// # Errors
/// The log or the checkpoint cannot be written.
pub fn write_new_cluster(
    os: &Os,
    storage: &Storage,
    view: &StateView,
    target: &RestoreTarget<'_>,
) -> Result<Identity, StartError> {
    let identity = Identity {
        cluster: ClusterId::from_bytes(os.random.next_bytes16()),
        name: target.name.clone(),
        node: FIRST_NODE_ID,
        is_bootstrap_node: true,
        has_log: true,
        joined: None,
        members: vec![InitialMember {
            node: FIRST_NODE_ID,
            name: target.name.clone(),
            url: target.url.clone(),
        }],
        format: Format::NEWEST,
    };
    let node = FirstNode {
        log_dir: target.log_dir,
        address: NodeIdentity {
            cluster: identity.cluster,
            node: FIRST_NODE_ID,
        },
        member: MemberNode::new(target.name.clone(), target.url.clone()),
    };
    write_initial_files(os, node, storage, view)?;
    Ok(identity)
}
