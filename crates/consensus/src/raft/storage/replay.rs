//! Rebuilds the state from the files of a stopped node, without changing them.
//!
//! All entries of the log are applied. The node does not know whether the last ones were committed,
//! but clients may have their receipts.

use std::io;
use std::path::Path;

use bitacora_os::disk::Disk;
use bitacora_state::command::decode_proposal;
use bitacora_state::{HistoryLimit, State};
use bitacora_types::Index;
use bitacora_wal::ReadOnlyLog;
use openraft::EntryPayload;

use crate::raft::codec;
use crate::raft::error::StartError;
use crate::raft::snapshot::files;
use crate::raft::types::{Entry, SnapshotMeta, StoredMembership, position};

const READ_BYTES: u64 = 4 << 20;

/// The newest snapshot, and the entries that follow it.
pub(crate) fn replay_files(
    disk: &dyn Disk,
    data_dir: &Path,
    log_dir: &Path,
) -> Result<(SnapshotMeta, State), StartError> {
    let (mut meta, mut state) = match files::newest(disk, data_dir, 0)? {
        None => Default::default(),
        Some((name, file)) => {
            files::decode(&file).map_err(|error| StartError::from_snapshot_error(name, &error))?
        }
    };
    state.set_history_limit(HistoryLimit::of_bytes(0));
    let log = ReadOnlyLog::open(disk, log_dir, state.current().applied().map(|at| at.index))?;
    let next = state.current().next_index();
    if let Some(purged) = log.report.purged.filter(|purged| *purged >= next) {
        return Err(StartError::NoSnapshot(purged));
    }
    if !continues_snapshot(&log, &meta)? {
        return Ok((meta, state));
    }
    loop {
        let entries = read(&log, state.current().next_index(), READ_BYTES)?;
        if entries.is_empty() {
            return Ok((meta, state));
        }
        for Entry { log_id, payload } in entries {
            meta.last_log_id = Some(log_id);
            let proposal = match payload {
                EntryPayload::Normal(it) => Some(decode_proposal(&it.bytes).map_err(invalid)?),
                EntryPayload::Membership(membership) => {
                    meta.last_membership = StoredMembership::new(Some(log_id), membership);
                    None
                }
                EntryPayload::Blank => None,
            };
            state.apply(position(log_id), proposal);
        }
    }
}

/// False if the node has stopped after it installed a snapshot, and before it removed the entries
/// of a deposed leader.
fn continues_snapshot(log: &ReadOnlyLog, meta: &SnapshotMeta) -> Result<bool, StartError> {
    let is_kept = |index: u64| log.report.purged < Some(Index::new(index));
    let Some(last) = meta.last_log_id.filter(|last| is_kept(last.index)) else { return Ok(true) };
    Ok(read(log, Index::new(last.index), 1)?.first().is_none_or(|entry| entry.log_id == last))
}

fn read(log: &ReadOnlyLog, from: Index, max_bytes: u64) -> Result<Vec<Entry>, StartError> {
    let entries = log.read(from, max_bytes)?.into_iter().map(codec::decode_entry);
    Ok(entries.collect::<Result<_, _>>().map_err(invalid)?)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
