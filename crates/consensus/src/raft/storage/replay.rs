//! Rebuilds the state from the files of a stopped node, without changing them.
//!
//! All entries of the log are applied. The node does not know whether the last ones were committed,
//! but clients may have their receipts.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bitacora_os::Os;
use bitacora_state::{EntryContent, ReadError, State};
use bitacora_tables::Usage;
use bitacora_types::{Index, Key, Position};
use bitacora_wal::ReadOnlyLog;
use openraft::EntryPayload;

use crate::raft::codec;
use crate::raft::error::StartError;
use crate::raft::snapshot::files;
use crate::raft::types::{Entry, SnapshotMeta, StoredMembership, position};

/// The log is read this many bytes at a time.
const READ_BYTES: u64 = 4 << 20;

/// The size of the cache of values.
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
    /// Removes the keys whose values are cleared or unreadable from `state`. A key that was
    /// overwritten since its value was cleared is not lost.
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

/// Loads the newest snapshot, and applies the entries that follow it. With `salvage`, damaged
/// values are no error.
///
/// # Errors
/// Fails if the snapshot or the log is unreadable, corrupt or in a newer format, if entries are
/// missing between them, or if an entry needs a damaged value that is not salvaged.
pub(crate) fn replay_files(
    os: &Os,
    data_dir: &Path,
    log_dir: &Path,
    mut salvage: Option<&mut Salvage>,
) -> Result<ReplayedFiles, StartError> {
    let (storage, mut meta) = files::open(os, data_dir, CACHE_BYTES)?;
    let mut state = storage
        .load()
        .map_err(|error| files::checkpoint_error(&storage, &error))?;
    let applied = state.current().applied().map(|at| at.index);
    let log = ReadOnlyLog::open(&*os.disk, log_dir, applied)?;
    let next = state.current().next_index();
    if let Some(purged) = log.report.purged.filter(|purged| *purged >= next) {
        return Err(StartError::NoSnapshot(purged));
    }

    if continues_snapshot(&log, &meta)? {
        apply_log(&log, &mut state, &mut meta, salvage.as_deref_mut())?;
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

/// Applies all entries of `log` that follow `state`, and keeps `meta` up to date.
fn apply_log(
    log: &ReadOnlyLog,
    state: &mut State,
    meta: &mut SnapshotMeta,
    mut salvage: Option<&mut Salvage>,
) -> Result<(), StartError> {
    loop {
        let entries = read(log, state.current().next_index(), READ_BYTES)?;
        if entries.is_empty() {
            return Ok(());
        }
        for entry in entries {
            let log_id = entry.log_id;
            let content = entry.content().map_err(invalid)?;
            meta.last_log_id = Some(log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                meta.last_membership = StoredMembership::new(Some(log_id), membership);
            }
            apply(state, position(log_id), &content, salvage.as_deref_mut()).map_err(invalid)?;
        }
    }
}

/// Applies one entry. With `salvage`, each damaged value that it reads is cleared, and the entry is
/// applied again.
fn apply(
    state: &mut State,
    at: Position,
    content: &EntryContent,
    mut salvage: Option<&mut Salvage>,
) -> Result<(), ReadError> {
    loop {
        let Err(error) = state.apply_blocking(at, content.clone()) else {
            return Ok(());
        };
        let Some(salvage) = &mut salvage else {
            return Err(error);
        };
        match error {
            ReadError::Damaged(Some(key)) if !salvage.lost_keys.contains(&key) => {
                salvage.first_uncertain.get_or_insert(at.index);
                state.clear_damaged_value(&key);
                salvage.lost_keys.insert(key);
            }
            error => return Err(error),
        }
    }
}

/// Whether the entries of the log belong after the snapshot. They do not if the node has stopped
/// after it installed a snapshot, and before it removed the entries of a deposed leader.
fn continues_snapshot(log: &ReadOnlyLog, meta: &SnapshotMeta) -> Result<bool, StartError> {
    let is_kept = |index: u64| log.report.purged < Some(Index::new(index));
    let Some(last) = meta.last_log_id.filter(|last| is_kept(last.index)) else {
        return Ok(true);
    };
    let entries = read(log, Index::new(last.index), 1)?;
    Ok(entries.first().is_none_or(|entry| entry.log_id == last))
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
