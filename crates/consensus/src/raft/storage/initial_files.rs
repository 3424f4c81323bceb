//! Writes the log and the snapshot of a new cluster of one node, which starts with a given state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

use bitacora_config::LogConfig;
use bitacora_os::{Os, lock};
use bitacora_peer::envelope::NodeIdentity;
use bitacora_state::StateView;
use bitacora_tables::Storage;
use bitacora_types::Position;
use bitacora_wal::thread::{self, Limits};
use bitacora_wal::{CreatePolicy, Driver as _, NoopObserver, Slot, WalError};
use bytes::Bytes;

use crate::raft::codec;
use crate::raft::error::StartError;
use crate::raft::types::{MemberNode, Membership, SnapshotMeta, StoredMembership, Vote, log_id};

/// The only node of a new cluster.
pub(crate) struct FirstNode<'a> {
    pub(crate) log_dir: &'a Path,
    pub(crate) address: NodeIdentity,
    pub(crate) member: MemberNode,
}

/// Writes the files durably. The log continues after the last entry in `state`. The log is
/// written before the snapshot, because there may be too little space for it.
///
/// # Errors
/// Fails if `state` has applied no entry, or if the log or the snapshot cannot be written.
pub(crate) fn write_initial_files(
    os: &Os,
    node: FirstNode<'_>,
    storage: &Storage,
    state: &StateView,
) -> Result<(), StartError> {
    let last = state
        .applied()
        .ok_or_else(|| StartError::Raft("the state is empty".to_owned()))?;
    let id = node.address.node.get();
    let nodes = BTreeMap::from([(id, node.member)]);
    let membership = Membership::new(vec![BTreeSet::from([id])], nodes);
    let membership = membership.map_err(|error| StartError::Raft(error.to_string()))?;

    // A term never decreases, so the new cluster continues in the term of the state.
    let vote = Vote::new(last.term.get(), id);
    write_log(os, node.log_dir, node.address, &vote, last)?;

    let last_log_id = Some(log_id(last.term.get(), last.index.get()));
    let meta = SnapshotMeta {
        last_log_id,
        last_membership: StoredMembership::new(last_log_id, membership),
    };
    storage.checkpoint(state, codec::encode_snapshot_meta(&meta))?;
    Ok(())
}

/// Writes a log without entries that continues after `last`.
fn write_log(
    os: &Os,
    dir: &Path,
    node: NodeIdentity,
    vote: &Vote,
    last: Position,
) -> Result<(), StartError> {
    let log = LogConfig::default();
    let options = bitacora_wal::Options {
        segment_size_bytes: log.segment_size_bytes,
        cache_bytes: log.cache_bytes,
        cluster: node.cluster,
        node: node.node,
        salt_seed: os.random.next_u64(),
        create_policy: CreatePolicy::CreateIfMissing,
        covered: None,
    };
    let disk = os.disk.clone();
    let clock = os.clock.clone();
    let opened = bitacora_wal::open(disk, clock, dir, &options, Arc::new(NoopObserver))?;
    let (handle, threads) = thread::spawn(opened, Limits::default()).map_err(StartError::Io)?;
    // Nothing frees space here, so a full disk is an error.
    threads.stop_waiting_for_space();

    let first_error: Arc<Mutex<Option<WalError>>> = Arc::default();
    let done = || -> bitacora_wal::Callback {
        let first_error = first_error.clone();
        Box::new(move |result| {
            if let Err(error) = result {
                lock(&first_error).get_or_insert(error);
            }
        })
    };
    let last_purged_id: Bytes = codec::encode_log_id(log_id(last.term.get(), last.index.get()));
    handle.save_slot(Slot::Vote, codec::encode_vote(vote), done())?;
    handle.purge(last.index, last_purged_id, done())?;
    threads.close()?;
    match lock(&first_error).take() {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}
