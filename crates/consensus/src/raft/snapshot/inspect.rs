//! Verifies the newest snapshot of a stopped node.

use std::path::Path;

use bitacora_os::Os;
use bitacora_types::Index;

use super::files;
use crate::raft::error::StartError;

/// What a snapshot contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotReport {
    /// The name of its checkpoint.
    pub file: String,
    /// Its length in bytes.
    pub bytes: u64,
    /// Number of its keys.
    pub keys: u64,
    /// The last index it covers.
    pub last: Index,
    /// Number of its tables.
    pub tables: u64,
    /// Their length in bytes.
    pub table_bytes: u64,
    /// The names of those that are damaged or missing.
    pub damaged: Vec<String>,
}

/// The last index of the newest snapshot in a data directory, according to its manifest.
/// `None` if there is none, or if it cannot be opened.
pub fn newest_snapshot_index(os: &Os, data_dir: &Path) -> Option<Index> {
    let (_, meta) = files::open(os, data_dir, 0).ok()?;
    meta.last_log_id.map(|id| Index::new(id.index))
}

/// Verifies the newest snapshot in a data directory. `None` if there is none. `progress` gets the
/// length of each table that was read.
///
/// # Errors
/// Returns an error if the manifest or the checkpoint is unreadable, corrupt or unsupported.
pub fn verify_newest_snapshot(
    os: &Os,
    data_dir: &Path,
    mut progress: impl FnMut(u64),
) -> Result<Option<SnapshotReport>, StartError> {
    let (storage, meta) = files::open(os, data_dir, 0)?;
    let Some(snapshot) = storage.snapshot() else {
        return Ok(None);
    };
    let keys = snapshot
        .verify_checkpoint(&|_| Ok(()))
        .map_err(|error| files::checkpoint_error(&storage, &error))?;

    let mut tables = 0;
    let mut table_bytes = 0;
    let mut damaged = Vec::new();
    for table in snapshot.verify_tables() {
        tables += 1;
        table_bytes += table.bytes;
        if !table.is_intact {
            damaged.push(file_name(table.path));
        }
        progress(table.bytes);
    }

    let (path, bytes) = snapshot.checkpoint_file();
    let last = Index::new(meta.last_log_id.map_or(0, |id| id.index));
    Ok(Some(SnapshotReport {
        file: file_name(path),
        bytes,
        keys,
        last,
        tables,
        table_bytes,
        damaged,
    }))
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}
