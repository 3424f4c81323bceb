//! Verifies the newest snapshot of a stopped node.

use std::path::Path;

use bitacora_os::disk::Disk;
use bitacora_types::Index;

use super::files;
use crate::raft::error::StartError;

/// What a snapshot contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotReport {
    /// The name of its file.
    pub file: String,
    /// Its length in bytes.
    pub bytes: u64,
    /// Number of its keys.
    pub keys: usize,
    /// The last index it covers.
    pub last: Index,
}

/// The last index of the newest snapshot in a data directory, according to the name of its file.
/// `None` if there is none, or if it cannot be opened.
pub fn newest_snapshot_index(disk: &dyn Disk, data_dir: &Path) -> Option<Index> {
    let (name, _) = files::newest(disk, data_dir, 0).ok()??;
    name.split_once('-')?.0.parse().ok().map(Index::new)
}

/// Verifies the newest snapshot in a data directory. `None` if there is none.
///
/// # Errors
/// Returns an error if the snapshot is unreadable, corrupt or in an unsupported format.
pub fn verify_newest_snapshot(
    disk: &dyn Disk,
    data_dir: &Path,
) -> Result<Option<SnapshotReport>, StartError> {
    let Some((name, file)) = files::newest(disk, data_dir, 0)? else { return Ok(None) };
    let (meta, state) = files::decode(&file)
        .map_err(|error| StartError::from_snapshot_error(name.clone(), &error))?;
    Ok(Some(SnapshotReport {
        file: name,
        bytes: file.length(),
        keys: state.current().len(),
        last: Index::new(meta.last_log_id.map_or(0, |id| id.index)),
    }))
}
