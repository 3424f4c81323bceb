//! The files of a snapshot (`crates/tables`), as openraft sees them.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bitacora_admission::ProcessMemory;
use bitacora_os::{Os, lock};
use bitacora_state::State;
use bitacora_tables::{Progress, STATE_DIR, Snapshot, Storage};

use crate::raft::codec;
use crate::raft::error::StartError;
use crate::raft::types::SnapshotMeta;

/// A complete snapshot on disk.
#[derive(Clone)]
pub(crate) struct SnapshotFiles {
    pub(crate) files: Arc<Snapshot>,
    /// Its decoded state, if it was decoded. Installing the snapshot takes it.
    state: Arc<Mutex<Option<State>>>,
    /// Whether it was only verified, because its state does not fit beside the current one.
    exceeds_memory: bool,
}

/// The files of a node's state, and the content of their newest snapshot.
pub(crate) struct RestoredState {
    pub(crate) storage: Arc<Storage>,
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: State,
}

impl From<Arc<Snapshot>> for SnapshotFiles {
    fn from(files: Arc<Snapshot>) -> Self {
        Self {
            files,
            state: Arc::default(),
            exceeds_memory: false,
        }
    }
}

impl SnapshotFiles {
    /// Decodes the snapshot and checks that it is the one that `meta` describes. Blocks. If the
    /// process gets near its memory limit, the snapshot is only verified.
    ///
    /// # Errors
    /// Fails if the snapshot is unreadable, corrupt or in a newer format, if it covers something
    /// other than `meta`, or if `progress` fails.
    pub(crate) fn into_decoded(
        self,
        meta: &SnapshotMeta,
        memory: &ProcessMemory,
        progress: Progress<'_>,
    ) -> io::Result<Self> {
        let progress_within_memory = |decoded_bytes| {
            if memory.is_near_limit() {
                Err(io::ErrorKind::OutOfMemory.into())
            } else {
                progress(decoded_bytes)
            }
        };
        let state = match self.files.decode(&progress_within_memory) {
            Ok(state) => Some(state),
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                self.files.verify_checkpoint(progress)?;
                None
            }
            Err(error) => return Err(error),
        };

        let found = snapshot_meta(&self.files)?;
        if found != *meta {
            let why = format!("the snapshot covers {found}, but its message says {meta}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(Self {
            exceeds_memory: state.is_none(),
            state: Arc::new(Mutex::new(state)),
            ..self
        })
    }

    /// Commits a received snapshot. Returns its state, unless it was only verified. Blocks.
    ///
    /// # Errors
    /// Fails if the snapshot still has to be decoded and cannot be, or if the storage cannot commit
    /// it.
    pub(crate) fn install(&self, storage: &Storage) -> io::Result<Option<State>> {
        let mut state = lock(&self.state);
        if state.is_none() && !self.exceeds_memory {
            *state = Some(self.files.decode(&|_| Ok(()))?);
        }
        storage.install(&self.files, state.as_mut())?;
        Ok(state.take())
    }
}

/// What a snapshot covers.
///
/// # Errors
/// Returns [`io::ErrorKind::InvalidData`] if the metadata cannot be decoded.
pub(crate) fn snapshot_meta(snapshot: &Snapshot) -> io::Result<SnapshotMeta> {
    codec::decode_snapshot_meta(snapshot.extra())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Reads the manifest of a data directory. Changes nothing on the disk.
///
/// # Errors
/// Fails if the manifest is unreadable, corrupt or in a newer format.
pub(crate) fn open(
    os: &Os,
    data_dir: &Path,
    table_bytes: u64,
) -> Result<(Storage, SnapshotMeta), StartError> {
    let failed = |error| {
        StartError::from_snapshot_error(data_dir.join(STATE_DIR).display().to_string(), &error)
    };
    let storage = Storage::open(os, data_dir, table_bytes).map_err(failed)?;
    let meta = match storage.snapshot() {
        Some(snapshot) => snapshot_meta(&snapshot).map_err(failed)?,
        None => SnapshotMeta::default(),
    };
    Ok((storage, meta))
}

/// The error for a checkpoint that cannot be read.
pub(crate) fn checkpoint_error(storage: &Storage, error: &io::Error) -> StartError {
    let file = storage.snapshot().map(|snapshot| {
        let (path, _) = snapshot.checkpoint_file();
        path.display().to_string()
    });
    StartError::from_snapshot_error(file.unwrap_or_default(), error)
}

/// An empty storage that accepts writes, or the one that `disk` has.
#[cfg(any(test, feature = "test-util"))]
pub(crate) fn recover_on(
    disk: Arc<dyn bitacora_os::disk::Disk>,
    data_dir: &Path,
) -> Result<RestoredState, StartError> {
    let os = Os {
        disk,
        ..Os::system()
    };
    let table_bytes = 1 << 20;
    let (storage, meta) = open(&os, data_dir, table_bytes)?;
    let state = storage.load()?;
    storage.recover()?;
    Ok(RestoredState {
        storage: Arc::new(storage),
        meta,
        state,
    })
}
