//! Reuses the tables of a node that rejoins its cluster, so that it needs no room for a second
//! copy.
//!
//! A number means the same record on every node, so its tables are still right although its log or
//! its checkpoint is lost. Until the first snapshot arrives, the manifest has no checkpoint, and
//! names them as reusable.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bitacora_os::{Os, lock};
use bitacora_state::Frontier;
use bitacora_types::Index;

use crate::directory::Directory;
use crate::manifest::Manifest;
use crate::span::from_number;
use crate::table::Table;
use crate::version::TableSet;
use crate::{STATE_DIR, Storage};

impl Storage {
    /// Moves the tables of the data directory `old` into `new`, which must have no state yet. Does
    /// nothing if the old manifest is unreadable. Their state must not be suspect. Blocks.
    ///
    /// # Errors
    /// Those of the disk. The next start then removes the tables that were moved.
    pub fn move_tables(os: &Os, old: &Path, new: &Path) -> io::Result<()> {
        // Reuse only saves space: without these tables, the node receives all of them.
        let Some(snapshot) = Self::open(os, old, 0).ok().and_then(|old| old.snapshot()) else {
            return Ok(());
        };
        let target = Self::open(os, new, 0)?;
        target.recover()?;
        let manifest = Manifest {
            reusable: snapshot.manifest.clone(),
            ..Manifest::default()
        };
        target.dir.write_manifest(&manifest.to_bytes())?;
        for table in snapshot.tables.iter() {
            let name = table.file.path.file_name();
            debug_assert!(name.is_some(), "the path of a table ends with its name");
            let new_path = target.dir.path.join(name.unwrap_or_default());
            match os.disk.rename(&table.file.path, &new_path) {
                // `open_reusable` notices a missing table.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                moved => moved?,
            }
        }
        os.disk.sync_dir(&target.dir.path)?;
        os.disk.sync_dir(&old.join(STATE_DIR))
    }

    /// The reusable tables that fit a snapshot which ends at `end`.
    pub(crate) fn reusable_tables(&self, end: Frontier) -> Option<TableSet> {
        let mut tables = lock(&self.current).reusable.clone()?;
        if tables.end.sequence <= end.sequence && tables.end.value_id <= end.value_id {
            return Some(tables);
        }

        // The snapshot is older than the tables. Its values that were replaced since are still
        // there only if the history reaches back to it, with all its values.
        let oldest = tables.history.first().map(|table| table.meta)?;
        let lacks_values =
            |table: &Arc<Table>| table.meta.is_sparse() || table.meta.history.has_erased_values;
        let later = from_number(&tables.history, end.sequence);
        if oldest.start > end.sequence || later.iter().any(lacks_values) {
            return None;
        }
        tables.values.retain(|table| table.meta.end <= end.value_id);
        tables
            .history
            .retain(|table| table.meta.end <= end.sequence);
        let newest = tables.history.last().map(|table| table.meta);
        tables.end = Frontier {
            sequence: newest.map_or(oldest.start, |table| table.end),
            value_id: tables.values.last().map_or(0, |table| table.meta.end),
            index: Index::new(
                newest.map_or(oldest.history.start_index, |table| table.history.end_index),
            ),
        };
        Some(tables)
    }

    /// Frees the space of the reusable tables, when the state gets tables of its own.
    pub(crate) fn drop_reusable_tables(&self) -> io::Result<()> {
        if lock(&self.current).reusable.is_none() {
            return Ok(());
        }
        let _writer = lock(&self.writer);
        if self.snapshot().is_none() {
            self.dir.write_manifest(&Manifest::default().to_bytes())?;
        }
        lock(&self.current).reusable = None;
        self.dir.sweep()
    }
}

/// The tables that a manifest names as reusable, if all of them were moved.
pub(crate) fn open_reusable(dir: &Arc<Directory>, manifest: &Manifest) -> Option<TableSet> {
    // Most manifests have no such bytes. After any other failure, the node receives all tables.
    let old = Manifest::from_bytes(&manifest.reusable).ok()?;
    let numbers = dir.file_numbers().ok()?;
    let mut tables = old.values.iter().chain(&old.history);
    tables
        .all(|table| numbers.contains(&table.file.number))
        .then(|| TableSet::open(dir, &old))
}
