//! A snapshot: a checkpoint, and the tables up to it.

use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bitacora_os::disk::FileReader;
use bitacora_os::process;
use bitacora_state::snapshot::{self, Form, SnapshotError};
use bitacora_state::{State, StateView};
use bytes::Bytes;

use crate::directory::{Directory, File, FileKind};
use crate::manifest::{CheckpointMeta, FileMeta, Manifest, TableMeta, invalid};
use crate::table::Table;
use crate::version::TableSet;

const READ_BYTES: usize = 1 << 20;

/// Gets the number of bytes that were read so far. Its error ends the read.
pub type Progress<'a> = &'a dyn Fn(u64) -> io::Result<()>;

pub(crate) struct Checkpoint {
    pub(crate) file: Arc<File>,
    pub(crate) meta: CheckpointMeta,
    pub(crate) is_damaged: AtomicBool,
}

impl Checkpoint {
    pub(crate) fn new(file: Arc<File>, meta: CheckpointMeta) -> Arc<Self> {
        debug_assert_eq!(file.kind, FileKind::Checkpoint, "the file is a checkpoint");
        debug_assert_eq!(file.number, meta.file.number, "`meta` describes this file");
        Arc::new(Self {
            file,
            meta,
            is_damaged: false.into(),
        })
    }

    pub(crate) fn write(dir: &Directory, view: &StateView, extra: Bytes) -> io::Result<Arc<Self>> {
        let expected_bytes = snapshot::encoded_len(view, &extra, Form::Checkpoint);
        let mut out = dir.create(FileKind::Checkpoint, expected_bytes)?;
        for chunk in snapshot::encode(view, &extra, Form::Checkpoint) {
            out.append(&chunk.map_err(io::Error::other)?)?;
        }
        let (file, meta) = out.finish()?;
        Ok(Self::new(file, describe(view, meta, extra)))
    }

    /// Marks the checkpoint as damaged, so that a new one is written. Logs the first error.
    pub(crate) fn report(&self, error: &io::Error) {
        if !self.file.is_removed() && !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                event = "snapshot_corrupt",
                file = %self.file.path.display(),
                %error,
                "the disk has corrupted a snapshot; a new one will be created"
            );
        }
    }
}

fn describe(view: &StateView, file: FileMeta, extra: Bytes) -> CheckpointMeta {
    let end = view.frontier();
    CheckpointMeta {
        file,
        extra,
        state_bytes: view.estimated_bytes(),
        sequence: end.sequence,
        value_id: end.value_id,
        index: end.index.get(),
        next_index: view.next_index().get(),
    }
}

/// A checkpoint and its tables. It keeps their files on disk, unless the disk is full.
pub struct Snapshot {
    pub(crate) dir: Arc<Directory>,
    pub(crate) checkpoint: Arc<Checkpoint>,
    pub(crate) tables: TableSet,
    /// The encoded manifest that names these files.
    pub(crate) manifest: Bytes,
    /// Which tables it was received without.
    pub(crate) skipped: Skipped,
}

/// The result of [`Snapshot::verify_tables`] for one table.
#[derive(Debug, Clone, Copy)]
pub struct TableReport<'a> {
    pub path: &'a Path,
    /// The length of the file according to the manifest.
    pub bytes: u64,
    pub is_intact: bool,
}

/// The tables that the receiver of a snapshot already has.
#[derive(Clone)]
pub(crate) enum Skipped {
    None,
    /// The tables of its current state.
    Own,
    /// The tables from before it rejoined its cluster.
    Reused(TableSet),
}

impl Snapshot {
    pub(crate) fn new(dir: &Arc<Directory>, checkpoint: Arc<Checkpoint>, tables: TableSet) -> Self {
        debug_assert_eq!(
            tables.end,
            checkpoint.meta.frontier(),
            "the tables of a snapshot end at its checkpoint"
        );
        let meta = |table: &Arc<Table>| TableMeta {
            is_damaged: table.is_damaged(),
            ..table.meta
        };
        let manifest = Manifest {
            checkpoint: Some(checkpoint.meta.clone()),
            values: tables.values.iter().map(meta).collect(),
            history: tables.history.iter().map(meta).collect(),
            reusable: Bytes::new(),
        };
        Self {
            dir: dir.clone(),
            checkpoint,
            tables,
            manifest: manifest.to_bytes(),
            skipped: Skipped::None,
        }
    }

    /// The snapshot that the manifest of a directory names. Reads no other file.
    pub(crate) fn open(dir: &Arc<Directory>, manifest: &Manifest) -> Option<Self> {
        let meta = manifest.checkpoint.clone()?;
        let tables = TableSet::open(dir, manifest);
        let checkpoint =
            Checkpoint::new(dir.register(FileKind::Checkpoint, meta.file.number), meta);
        Some(Self::new(dir, checkpoint, tables))
    }

    /// The tables, then the checkpoint, each with its length in bytes.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&File, u64)> {
        let tables = self
            .tables
            .iter()
            .map(|table| (&*table.file, table.meta.file.bytes));
        tables.chain([(&*self.checkpoint.file, self.checkpoint.meta.file.bytes)])
    }

    /// The caller's bytes in the checkpoint.
    pub fn extra(&self) -> Bytes {
        self.checkpoint.meta.extra.clone()
    }

    /// The memory that its state takes.
    pub fn state_bytes(&self) -> u64 {
        self.checkpoint.meta.state_bytes
    }

    /// The path of the checkpoint, and its length in bytes.
    pub fn checkpoint_file(&self) -> (&Path, u64) {
        (&self.checkpoint.file.path, self.checkpoint.meta.file.bytes)
    }

    /// Decodes the checkpoint. Blocks.
    ///
    /// # Errors
    /// `InvalidData` if it is corrupt or missing, and `Unsupported` for another format.
    pub fn decode(&self, progress: Progress<'_>) -> io::Result<State> {
        let state = self.read_checkpoint(progress, |reader| {
            snapshot::decode(reader, process::run_in_parallel)
        })?;
        let view = state.current();
        let meta = &self.checkpoint.meta;
        if view.frontier() != meta.frontier() || view.next_index().get() != meta.next_index {
            return Err(invalid("the checkpoint does not match the manifest"));
        }
        Ok(state)
    }

    /// Like [`Self::decode`], without the memory for the state. Returns the number of keys.
    ///
    /// # Errors
    /// `InvalidData` if it is corrupt or missing, `Unsupported` for another format, and the errors
    /// of the disk and of `progress`.
    pub fn verify_checkpoint(&self, progress: Progress<'_>) -> io::Result<u64> {
        let summary = self.read_checkpoint(progress, |reader| {
            snapshot::verify(reader, Form::Checkpoint)
        })?;
        Ok(summary.keys)
    }

    fn read_checkpoint<T>(
        &self,
        progress: Progress<'_>,
        decode: impl FnOnce(BufReader<ProgressReader<'_>>) -> Result<(T, Vec<u8>), SnapshotError>,
    ) -> io::Result<T> {
        let file = self
            .dir
            .open(&self.checkpoint.file)
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => invalid("the checkpoint is missing"),
                _ => error,
            })?;
        let bytes = ProgressReader {
            file: FileReader::new(&*file),
            progress,
        };
        match decode(BufReader::with_capacity(READ_BYTES, bytes)) {
            Ok((decoded, extra)) if extra == self.checkpoint.meta.extra => Ok(decoded),
            Ok(_) => Err(invalid("the checkpoint does not match the manifest")),
            Err(SnapshotError::Read(error)) => Err(error),
            Err(error @ SnapshotError::Format(_)) => {
                Err(io::Error::new(io::ErrorKind::Unsupported, error))
            }
            Err(error) => Err(invalid(error)),
        }
    }

    /// Verifies the checksum of each table. The iterator reads the files, and blocks.
    pub fn verify_tables(&self) -> impl Iterator<Item = TableReport<'_>> {
        self.tables.iter().map(|table| TableReport {
            path: &table.file.path,
            bytes: table.meta.file.bytes,
            is_intact: table.verify().is_ok() && !table.is_damaged(),
        })
    }

    /// Verifies the checksums of the checkpoint and the manifest. If one is wrong, that file is
    /// written again later. Blocks.
    pub fn scrub_checkpoint(&self) {
        let Checkpoint { file, meta, .. } = &*self.checkpoint;
        if let Err(error) = self.dir.verify(file, &meta.file) {
            self.checkpoint.report(&error);
        }
        self.dir.scrub_manifest();
    }
}

struct ProgressReader<'a> {
    file: FileReader<'a>,
    progress: Progress<'a>,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buffer)?;
        (self.progress)(self.file.offset)?;
        Ok(read)
    }
}
