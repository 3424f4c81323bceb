//! The files of the state: large values and the history in tables, and the index in a checkpoint.
//! `docs/adr/0039-values-and-history-on-disk.md` has the design.
//!
//! This crate starts no task. Its caller flushes, writes checkpoints, and runs
//! [`Storage::maintain`], [`Storage::scrub`] and repairs, each on a thread that may block. An error
//! for which `disk::is_full` holds has changed nothing. Any other error of a write is final.
//!
//! # Invariants
//! - Replacing the manifest is the only commit. Each file that it names is durable before.
//! - A file is removed only after a manifest without it is durable.
//! - A value is kept while the durable checkpoint, a later state or the history has its id.
//! - An item is removed only if a committed state hides it, with the cutoffs of
//!   [`Storage::raise_cutoffs`].
//! - No table has records from both sides of a checkpoint.
//! - No read returns bytes that differ from those written.
//! - Readers take no lock that is held during I/O.

mod block;
mod cache;
mod collector;
mod directory;
mod flush;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzzing;
mod history;
mod history_repair;
mod history_size;
mod import;
mod maintenance;
mod manifest;
mod records;
mod repair;
mod reuse;
mod snapshot;
mod span;
mod spared_size;
mod sweep;
mod table;
#[cfg(test)]
mod tests;
mod transfer;
mod version;
mod weight;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::slice;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bitacora_os::clock::Clock;
use bitacora_os::{Os, lock};
use bitacora_state::command::Cutoffs;
use bitacora_state::snapshot::{Form, encoded_len};
use bitacora_state::{State, StateView};
use bitacora_types::Index;
use bytes::Bytes;
use roaring::RoaringTreemap;

pub use self::directory::FileKind;
pub use self::import::Import;
pub use self::maintenance::Goals;
pub use self::repair::{RecordsRequest, RecordsResponse, Repair, ScrubbedFile};
pub use self::snapshot::{Progress, Snapshot, TableReport};
pub use self::spared_size::SparedStep;
pub use self::transfer::{IncomingSnapshot, OwnTables};

use self::cache::Cache;
use self::collector::Collector;
use self::directory::{Directory, Retirement};
use self::manifest::TableMeta;
use self::snapshot::Checkpoint;
use self::table::Table;
use self::version::{TableSet, Version};

/// The directory of these files in a data directory.
pub const STATE_DIR: &str = "state";

/// The files of one node.
pub struct Storage {
    dir: Arc<Directory>,
    clock: Arc<dyn Clock>,
    table_bytes: u64,
    /// Held during a flush. Taken before `writer`.
    flushing: Mutex<()>,
    /// Held during a commit, and while a table is rewritten.
    writer: Mutex<Collector>,
    current: Mutex<Current>,
}

/// The state that readers share. Its lock is never held during I/O.
struct Current {
    /// All tables, including those that were flushed after the last checkpoint.
    version: Arc<Version>,
    /// What the manifest on the disk names; `None` before the first checkpoint.
    durable: Option<Arc<Snapshot>>,
    /// The last flush, if it did not fit.
    failed_flush: Option<flush::Attempt>,
    /// The tables from before the node rejoined its cluster. See the module `reuse`.
    reusable: Option<TableSet>,
    /// The state of the next checkpoint, until it is flushed.
    next_checkpoint: Option<StateView>,
    /// The last snapshot of another node, if it did not fit.
    refused_snapshot: Option<RefusedSnapshot>,
    /// See [`Storage::set_disk_reserve`].
    disk_reserve_bytes: u64,
    /// See [`Storage::raise_cutoffs`].
    cutoffs: Cutoffs,
}

/// A snapshot of another node for which the disk had no room.
#[derive(Clone, Copy)]
struct RefusedSnapshot {
    /// The free space that its files need.
    needed_bytes: u64,
    /// The index after its last entry.
    next_index: u64,
}

/// Sizes and counts for operators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The length of all value tables.
    pub value_table_bytes: u64,
    /// The length of all history tables.
    pub history_table_bytes: u64,
    /// The length of the checkpoint.
    pub checkpoint_bytes: u64,
    /// The history tables plus an estimate of the large values that only the history needs.
    pub history_bytes: u64,
    pub damaged_tables: u64,
    pub cache_bytes: u64,
    /// How many values were read from tables since the start.
    pub value_reads: u64,
}

impl Usage {
    /// The length of the tables and the checkpoint.
    pub const fn total_bytes(&self) -> u64 {
        self.value_table_bytes + self.history_table_bytes + self.checkpoint_bytes
    }
}

impl Storage {
    /// Reads the manifest. Nothing on the disk changes before [`Self::recover`]. A table should
    /// have about `table_bytes`. Blocks.
    ///
    /// # Errors
    /// `InvalidData` if the manifest and its copy are corrupt, or are missing beside other files.
    pub fn open(os: &Os, data_dir: &Path, table_bytes: u64) -> io::Result<Self> {
        let cache = Cache::new(table_bytes)?;
        let dir = Arc::new(Directory::new(
            os.disk.clone(),
            data_dir.join(STATE_DIR),
            cache,
        ));
        let manifest = dir.read_manifest()?;
        let durable = Snapshot::open(&dir, &manifest).map(Arc::new);
        let reusable = reuse::open_reusable(&dir, &manifest);
        let tables = match &durable {
            Some(snapshot) => snapshot.tables.clone(),
            None => TableSet::default(),
        };
        let current = Current {
            version: Version::new(&dir, tables),
            durable,
            reusable,
            failed_flush: None,
            next_checkpoint: None,
            refused_snapshot: None,
            disk_reserve_bytes: 0,
            cutoffs: Cutoffs::default(),
        };
        Ok(Self {
            dir,
            clock: os.clock.clone(),
            table_bytes,
            flushing: Mutex::default(),
            writer: Mutex::default(),
            current: Mutex::new(current),
        })
    }

    /// The state of the checkpoint, or an empty one. Blocks.
    ///
    /// # Errors
    /// Those of [`Snapshot::decode`].
    pub fn load(&self) -> io::Result<State> {
        let mut state = match self.snapshot() {
            Some(snapshot) => snapshot.decode(&|_| Ok(()))?,
            None => State::default(),
        };
        lock(&self.writer).live = Some(live_ids(state.current()));
        self.attach(&mut state);
        Ok(state)
    }

    /// Removes the files that the manifest does not name, reports missing tables, and allows
    /// writes. Blocks.
    ///
    /// # Errors
    /// The directory cannot be created, listed or synced, a file cannot be removed, or the manifest
    /// cannot be written. A missing table is not an error.
    pub fn recover(&self) -> io::Result<()> {
        for table in self.version().tables.iter() {
            if let Err(error) = self.dir.open(&table.file) {
                table.report(&error);
            }
        }
        self.dir.recover()
    }

    /// From now on, writes fail with `WouldBlock`: the next run of the node owns the files.
    pub fn close(&self) {
        self.dir.close();
        self.dir.cache.clear();
    }

    /// Lets a state read from the current tables, and free the memory of what they contain.
    pub fn attach(&self, state: &mut State) {
        state.attach(self.version(), 2 * self.table_bytes);
    }

    /// The durable snapshot; `None` before the first checkpoint.
    pub fn snapshot(&self) -> Option<Arc<Snapshot>> {
        lock(&self.current).durable.clone()
    }

    /// Allows removing what these cutoffs hide. An entry that sets them must be committed, but need
    /// not be applied.
    pub fn raise_cutoffs(&self, cutoffs: Cutoffs) {
        let mut current = lock(&self.current);
        current.cutoffs = current.cutoffs.max(cutoffs);
    }

    /// The latest ones that were passed to [`Self::raise_cutoffs`].
    pub fn cutoffs(&self) -> Cutoffs {
        lock(&self.current).cutoffs
    }

    /// Sets the free space that a snapshot of another node must leave if it adds to the data.
    pub fn set_disk_reserve(&self, bytes: u64) {
        lock(&self.current).disk_reserve_bytes = bytes;
    }

    /// Limits the memory of the cache. Takes time for each evicted value.
    pub fn set_cache_bytes(&self, bytes: u64) {
        self.dir.cache.set_capacity(bytes);
    }

    /// The free space that a flush, a rewrite and a checkpoint of this state need.
    pub fn reserve_bytes(&self, view: &StateView) -> u64 {
        let checkpoint_bytes = encoded_len(view, &[], Form::Checkpoint);
        let version = self.version();
        // A history table is longer than usual only with a large delete, of which nothing is spared.
        let history = version.tables.history.iter();
        let history_sizes = history.map(|table| table.meta.file.bytes.min(self.table_bytes));
        let values = version.tables.values.iter();
        let table_sizes = values
            .map(|table| table.meta.file.bytes)
            .chain(history_sizes);
        let rewrite_bytes = table_sizes.max().unwrap_or_default();
        checkpoint_bytes + view.unflushed_bytes() + rewrite_bytes
    }

    /// The free space for a snapshot that did not fit, unless the state has caught up without it.
    pub fn wanted_bytes(&self, next: Index) -> Option<u64> {
        let refused = lock(&self.current).refused_snapshot?;
        (next.get() < refused.next_index).then_some(refused.needed_bytes)
    }

    /// The current sizes and counts. Takes time for each table.
    pub fn usage(&self) -> Usage {
        let tables = &self.version().tables;
        Usage {
            value_table_bytes: tables
                .values
                .iter()
                .map(|table| table.meta.file.bytes)
                .sum(),
            history_table_bytes: tables
                .history
                .iter()
                .map(|table| table.meta.file.bytes)
                .sum(),
            checkpoint_bytes: self
                .snapshot()
                .map_or(0, |snapshot| snapshot.checkpoint.meta.file.bytes),
            history_bytes: tables.history_bytes(),
            damaged_tables: tables.iter().filter(|table| table.is_damaged()).count() as u64,
            cache_bytes: self.dir.cache.used_bytes(),
            value_reads: self.dir.value_reads.load(Ordering::Relaxed),
        }
    }

    /// Announces a checkpoint. Call this before a later view is taken for [`Self::flush`].
    pub fn begin_checkpoint(&self, view: &StateView) {
        lock(&self.current).next_checkpoint = Some(view.clone());
    }

    /// Flushes the view of [`Self::begin_checkpoint`], and commits it with the caller's `extra`
    /// bytes, unless a later snapshot was installed meanwhile. Returns the durable snapshot.
    /// Blocks.
    ///
    /// # Errors
    /// Those of [`Self::flush`], or the checkpoint or the manifest cannot be written.
    pub fn checkpoint(&self, view: &StateView, extra: Bytes) -> io::Result<Arc<Snapshot>> {
        self.flush(view)?;
        self.with_sweep(|| {
            let checkpoint = Checkpoint::write(&self.dir, view, extra)?;
            let live = live_ids(view);
            let mut writer = lock(&self.writer);
            if let Some(installed) = self.snapshot()
                && installed.checkpoint.meta.next_index > checkpoint.meta.next_index
            {
                return Ok(installed);
            }
            let snapshot = self.commit(&mut writer, checkpoint, |_| {})?;
            writer.live = Some(live);
            lock(&self.current).refused_snapshot = None;
            Ok(snapshot)
        })
    }

    fn version(&self) -> Arc<Version> {
        lock(&self.current).version.clone()
    }

    /// Changes the tables in memory.
    fn edit(&self, edit: impl FnOnce(&mut TableSet)) {
        let mut current = lock(&self.current);
        let mut tables = current.version.tables.clone();
        edit(&mut tables);
        current.version = Version::new(&self.dir, tables);
    }

    /// Writes a manifest with this checkpoint and the edited tables up to it. Then applies `edit`
    /// again to the tables in memory, to which a flush may have added some meanwhile.
    fn commit(
        &self,
        writer: &mut Collector,
        checkpoint: Arc<Checkpoint>,
        edit: impl Fn(&mut TableSet),
    ) -> io::Result<Arc<Snapshot>> {
        let mut tables = self.version().tables.clone();
        let end = checkpoint.meta.frontier();
        edit(&mut tables);
        let snapshot = Arc::new(Snapshot::new(&self.dir, checkpoint, tables.up_to(end)));
        // A manifest that the next start would refuse must not replace a good one.
        manifest::Manifest::from_bytes(&snapshot.manifest)?;
        self.dir.write_manifest(&snapshot.manifest)?;

        self.edit(edit);
        let previous = lock(&self.current).durable.replace(snapshot.clone());
        lock(&self.current).reusable = None;
        if let Some(previous) = &previous {
            self.retire_replaced_files(previous, &snapshot);
        }
        writer.has_changed = true;
        writer.is_idle = false;
        Ok(snapshot)
    }

    /// Records that these durable tables follow the purges before the entry `end`.
    fn mark_purged(
        &self,
        writer: &mut Collector,
        durable: &Snapshot,
        tables: &[Arc<Table>],
        end: Index,
    ) -> io::Result<()> {
        if tables.is_empty() {
            return Ok(());
        }
        let mark = |table: &Arc<Table>| {
            table.with_meta(&TableMeta {
                purged_before: end.get(),
                ..table.meta
            })
        };
        let marked: Vec<_> = tables.iter().map(mark).collect();
        self.commit(writer, durable.checkpoint.clone(), |tables| {
            for table in &marked {
                tables.replace(table.file.kind, &table.meta.span(), slice::from_ref(table));
            }
        })?;
        Ok(())
    }

    /// Marks the files of `previous` that `next` no longer names.
    fn retire_replaced_files(&self, previous: &Snapshot, next: &Snapshot) {
        let kept: BTreeSet<_> = next.files().map(|(file, _)| file.number).collect();
        for (file, bytes) in previous.files() {
            if !kept.contains(&file.number) {
                file.retired.get_or_init(|| Retirement {
                    at: self.clock.monotonic(),
                    bytes,
                });
            }
        }
    }

    /// Runs `write`, then removes the files that it has replaced, or has left incomplete on a full
    /// disk. An error of `write` takes precedence.
    fn with_sweep<T>(&self, write: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let result = write();
        let swept = self.dir.sweep();
        let written = result?;
        swept?;
        Ok(written)
    }
}

/// The ids of the large values in the index.
fn live_ids(view: &StateView) -> RoaringTreemap {
    view.iter()
        .filter_map(|(_, entry)| Some(entry.reference()?.id))
        .collect()
}
