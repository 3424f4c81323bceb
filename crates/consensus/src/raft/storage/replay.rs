//! Rebuilds the state from the files of a stopped node, without changing them.
//!
//! All entries of the log are applied. The node does not know whether the last ones were committed,
//! but clients may have their receipts.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bitacora_os::Os;
use bitacora_state::{EntryContent, ReadError, State};
use bitacora_storage::Usage;
use bitacora_types::{Index, Key, Position};
use bitacora_wal::ReadOnlyLog;
use openraft::EntryPayload;

use crate::raft::codec;
use crate::raft::error::StartError;
use crate::raft::snapshot::files;
use crate::raft::types::{Entry, SnapshotMeta, StoredMembership, position};

const READ_BYTES: u64 = 4 << 20;

/// The cache of values.
const CACHE_BYTES: u64 = 8 << 20;

/// What a backup has skipped because of damaged values.
#[derive(Debug, Default)]
pub struct Salvage {
    /// The keys that it lacks.
    pub lost_keys: BTreeSet<Key>,
    /// The first entry that has read a damaged value, as if it were empty. From it on, transactions
    /// that compare such a value may have taken the other branch.
    pub first_uncertain: Option<Index>,
}

impl Salvage {
    /// Keys that were overwritten since their value was cleared are not lost.
    fn remove_lost_keys(&mut self, state: &mut State) {
        let view = state.view().blocking();
        self.lost_keys
            .retain(|key| view.get(key).is_some_and(|entry| entry.stored_len() == 0));
        let unreadable = view
            .iter()
            .filter(|(key, entry)| view.values().load(key, entry).is_err());
        self.lost_keys
            .extend(unreadable.map(|(key, _)| key.clone()));
        for key in &self.lost_keys {
            state.remove_damaged_key(key);
        }
    }
}

pub(crate) struct ReplayedFiles {
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: State,
    pub(crate) usage: Usage,
}

/// The newest snapshot, and the entries that follow it. With `salvage`, damaged values are no error.
pub(crate) fn replay_files(
    os: &Os,
    (data_dir, log_dir): (&Path, &Path),
    mut salvage: Option<&mut Salvage>,
) -> Result<ReplayedFiles, StartError> {
    let (storage, mut meta) = files::open(os, data_dir, CACHE_BYTES)?;
    let mut state = storage
        .load()
        .map_err(|error| files::checkpoint_error(&storage, &error))?;
    let log = ReadOnlyLog::open(
        &*os.disk,
        log_dir,
        state.current().applied().map(|at| at.index),
    )?;
    let next = state.current().next_index();
    if let Some(purged) = log.report.purged.filter(|purged| *purged >= next) {
        return Err(StartError::NoSnapshot(purged));
    }
    let has_entries = continues_snapshot(&log, &meta)?;
    while has_entries
        && let entries = read(&log, state.current().next_index(), READ_BYTES)?
        && !entries.is_empty()
    {
        for entry in entries {
            let log_id = entry.log_id;
            let content = entry.content().map_err(invalid)?;
            meta.last_log_id = Some(log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                meta.last_membership = StoredMembership::new(Some(log_id), membership);
            }
            apply(
                &mut state,
                position(log_id),
                &content,
                salvage.as_deref_mut(),
            )
            .map_err(invalid)?;
        }
    }
    if let Some(salvage) = salvage {
        salvage.remove_lost_keys(&mut state);
    }
    Ok(ReplayedFiles {
        meta,
        state,
        usage: storage.usage(),
    })
}

fn apply(
    state: &mut State,
    at: Position,
    content: &EntryContent,
    mut salvage: Option<&mut Salvage>,
) -> Result<(), ReadError> {
    loop {
        match (state.apply_blocking(at, content.clone()), &mut salvage) {
            (Err(ReadError::Damaged(Some(key))), Some(salvage))
                if !salvage.lost_keys.contains(&key) =>
            {
                salvage.first_uncertain.get_or_insert(at.index);
                state.clear_damaged_value(&key);
                salvage.lost_keys.insert(key);
            }
            (applied, _) => return applied.map(drop),
        }
    }
}

/// False if the node has stopped after it installed a snapshot, and before it removed the entries
/// of a deposed leader.
fn continues_snapshot(log: &ReadOnlyLog, meta: &SnapshotMeta) -> Result<bool, StartError> {
    let is_kept = |index: u64| log.report.purged < Some(Index::new(index));
    let Some(last) = meta.last_log_id.filter(|last| is_kept(last.index)) else {
        return Ok(true);
    };
    Ok(read(log, Index::new(last.index), 1)?
        .first()
        .is_none_or(|entry| entry.log_id == last))
}

fn read(log: &ReadOnlyLog, from: Index, max_bytes: u64) -> Result<Vec<Entry>, StartError> {
    let entries = log
        .read(from, max_bytes)?
        .into_iter()
        .map(codec::decode_entry);
    Ok(entries.collect::<Result<_, _>>().map_err(invalid)?)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
