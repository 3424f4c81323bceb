//! Creates a new cluster of one node from a backup or a snapshot of etcd.
//!
//! The new cluster has an id of its own, so its node and the nodes of the old cluster refuse each
//! other's messages. Keys and records keep their indexes, and new entries continue far above them.
//!
//! # Invariants
//! - No index of the lost cluster, or of an earlier restore, is used again. Revisions, fencing
//!   tokens and lease ids derive from indexes. `clock` has the assumptions.

mod clock;
mod erase;
mod look_ahead;
mod plan;
mod replay;
mod source;
mod time;

use std::io;
use std::path::Path;

use bitacora_consensus::archive::{self, RestoreTarget};
use bitacora_consensus::error::StartError;
use bitacora_consensus::identity::Identity;
use bitacora_etcd_snapshot::Import;
use bitacora_os::Os;
use bitacora_state::{DiscardValues, State};
use bitacora_tables::Storage;
use bitacora_types::{
    Index, Key, Position, Removals, RestoreRecord, Term, Timeline, TimelineId, TimelineOrigin,
};

pub(crate) use self::clock::CLOCK_SKEW_MAX_MS;
pub use self::clock::WrongClock;
pub use self::erase::{ErasedGenerations, LostSpan};
pub use self::look_ahead::{Scratch, Unread};
pub use self::plan::{Selection, Target};
pub use self::replay::Replayed;
pub use self::source::{HashCheck, Source};

use self::clock::Sample;
use self::look_ahead::Later;
use self::plan::{Plan, Succession};
use self::source::Opened;
use crate::Error;
use crate::format::{self, BackupHeader, BackupSummary, REMOVALS_MAX_BYTES};

/// A file that was read and verified.
pub enum Archive {
    Backup(Box<BackupSummary>),
    Etcd(Box<Import>),
}

/// What a restore is doing.
#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// It is about to load the keys of this backup.
    Loading(&'a BackupHeader),
    /// It has applied another segment.
    Replayed(&'a Replayed),
}

impl Source {
    /// Whether segments follow the file. Only [`Loader::load`] checks them.
    pub const fn has_segments(&self) -> bool {
        self.plan.is_some()
    }

    /// Checks the file, without the memory for its state. A snapshot of etcd that is not a regular
    /// file is copied to `temp_dir`.
    ///
    /// # Errors
    /// [`Error::Io`] if a file cannot be read or copied, [`Error::Corrupt`] if the backup is
    /// damaged, [`Error::Unsupported`] if this release cannot use it, and [`Error::Clock`] if a
    /// restore would refuse the clock.
    pub fn verify(self, temp_dir: &Path) -> Result<Archive, Error> {
        let name = self.name.clone();
        let clock = self.access.os.clock.clone();
        let sink = &mut DiscardValues::default();
        match self.identify(HashCheck::Required, sink, temp_dir)? {
            Opened::Etcd(import) => Ok(Archive::Etcd(import)),
            Opened::Backup(reader) => {
                let summary =
                    format::verify(reader).map_err(|error| Error::decoding(name, error))?;
                clock::restored_index(sample_of(&summary.header), &[], clock.wall_unix_ms())?;
                Ok(Archive::Backup(Box::new(summary)))
            }
        }
    }
}

const fn sample_of(backup: &BackupHeader) -> Sample {
    Sample {
        index: Index::new(backup.index),
        unix_ms: backup.created_unix_ms,
    }
}

/// Prepares an empty data directory for tables of about `table_bytes`.
///
/// # Errors
/// The directory for the tables cannot be created, listed or cleaned up.
pub fn create_storage(os: &Os, data_dir: &Path, table_bytes: u64) -> io::Result<Storage> {
    let storage = Storage::open(os, data_dir, table_bytes)?;
    storage.recover()?;
    Ok(storage)
}

/// Loads a [`Source`] into an empty data directory.
pub struct Loader<'a> {
    pub data_dir: &'a Path,
    /// The approximate size of a table. Records and values take a few times this much memory.
    pub table_bytes: u64,
    pub hash_check: HashCheck,
    pub progress: &'a mut dyn FnMut(Progress<'_>),
}

impl Loader<'_> {
    /// Loads the file of `source`, and applies the segments that follow it.
    ///
    /// # Errors
    /// Those of [`Source::verify`]. Also [`Error::Io`] if the data directory cannot be written,
    /// [`Error::Incomplete`] if the segments end early or lead to another state than the leader had,
    /// and [`Error::Undecided`] if the history shows that the time of the target is ambiguous.
    ///
    /// Tables are written before the source is known to be good. After an error, the caller must
    /// remove them.
    pub fn load(self, mut source: Source) -> Result<Loaded, Error> {
        let name = source.name.clone();
        let plan = source.plan.take();
        // First, so that only one state is in memory at a time.
        let mut later = match &plan {
            Some(plan) if source.repeats_removals => plan.look_ahead(Scratch {
                dir: self.data_dir,
                table_bytes: self.table_bytes,
            })?,
            _ => Later::default(),
        };
        later
            .unread
            .extend(plan.as_ref().and_then(Plan::unread_successor));
        let storage = create_storage(&source.access.os, self.data_dir, self.table_bytes)
            .map_err(Error::data_dir)?;
        let succession = std::mem::take(&mut source.succession);
        let held_max_bytes = source.access.expanded_max_bytes();

        let mut tables = storage.import();
        let opened = source.identify(self.hash_check, &mut tables, self.data_dir)?;
        let (archive, mut state) = match opened {
            Opened::Etcd(import) => {
                let state = import.state.clone();
                (Archive::Etcd(import), state)
            }
            Opened::Backup(reader) => {
                let on_header = |header: &BackupHeader| (self.progress)(Progress::Loading(header));
                let (summary, state) =
                    format::import(reader, &mut tables, held_max_bytes, on_header)
                        .map_err(|error| Error::decoding(name.clone(), error))?;
                (Archive::Backup(Box::new(summary)), state)
            }
        };
        tables.finish(&mut state).map_err(Error::data_dir)?;

        let mut replayed = None;
        let mut samples = Vec::new();
        if let Some(plan) = &plan {
            replayed = Some(plan.replay(&mut state, &storage, self.progress)?);
            samples = plan.samples()?;
        }
        let removals = later.removals(state.current());
        if serde_json::to_vec(&removals).is_ok_and(|json| json.len() > REMOVALS_MAX_BYTES) {
            let reason = format!(
                "{} keys were erased later, which is more than a restore can record. Restore a \
                 later point, or use --ignore-later-removals and erase them again",
                removals.erased.len()
            );
            return Err(Error::Unsupported { name, reason });
        }
        Ok(Loaded {
            removals,
            unread: later.unread,
            archive,
            replayed,
            state,
            storage,
            samples,
            succession,
            drops_tokens: plan.is_some_and(|plan| plan.drops_tokens()),
        })
    }
}

/// A state whose tables are in the new data directory.
pub struct Loaded {
    pub archive: Archive,
    /// The segments that were applied, if the source is a generation.
    pub replayed: Option<Replayed>,
    pub state: State,
    /// Whether the new cluster starts without the tokens of `state`.
    pub drops_tokens: bool,
    /// The later erasures and revocations. `state` does not follow them yet.
    pub removals: Removals,
    /// There may be more of them in these entries.
    pub unread: Vec<Unread>,
    pub(crate) storage: Storage,
    succession: Succession,
    samples: Vec<Sample>,
}

impl Loaded {
    /// The last entry of the old cluster that the state has.
    pub fn last(&self) -> Position {
        last_position(&self.state)
    }

    /// The keys that the new cluster lacks, because their values were erased later.
    pub fn left_out_keys(&self) -> impl Iterator<Item = &Key> {
        let erased = self.removals.erased.iter();
        let left_out = erased.filter(|erased| self.state.current().has_erased_value(erased));
        left_out.map(|erased| &erased.key)
    }

    /// The names of the tokens of `state` that were revoked or replaced later, or have expired.
    pub fn revoked_tokens(&self) -> impl Iterator<Item = &str> {
        let tokens = self.state.current().tokens();
        let revoked = tokens.filter(|(id, _)| self.removals.revoked.contains(id));
        revoked.map(|(_, token)| token.name.as_str())
    }

    /// The index at which the new cluster continues, if the restore happens now.
    ///
    /// # Errors
    /// `now_unix_ms` is more than a minute before the time of the backup, or decades ahead.
    pub fn restored_index(&self, now_unix_ms: u64) -> Result<Index, WrongClock> {
        let last = Sample {
            index: self.last().index,
            unix_ms: now_unix_ms,
        };
        let backup = match &self.archive {
            Archive::Backup(backup) => sample_of(&backup.header),
            // A snapshot of etcd has no date.
            Archive::Etcd(_) => last,
        };
        let mut others = self.samples.clone();
        others.push(last);
        clock::restored_index(backup, &others, now_unix_ms)
    }

    /// Adds the record of the restore at `index`, from [`Self::restored_index`], and calls
    /// [`archive::write_new_cluster`].
    ///
    /// # Errors
    /// The log or the checkpoint cannot be written.
    pub fn write_files(
        &self,
        os: &Os,
        index: Index,
        target: &RestoreTarget<'_>,
    ) -> Result<Identity, StartError> {
        let mut state = self.state.clone();
        apply_restore(&mut state, self.timeline(os, index));
        archive::write_new_cluster(os, &self.storage, state.current(), target)
    }

    /// The timeline of this restore, whose entry has this index.
    pub(crate) fn timeline(&self, os: &Os, index: Index) -> Timeline {
        let last_timeline = self.state.current().ancestry().last();
        Timeline {
            id: TimelineId::from_bytes(os.random.next_bytes16()),
            first: index,
            parent: self
                .succession
                .parent
                .or(last_timeline.map(|timeline| timeline.id)),
            origin: TimelineOrigin::Restore(RestoreRecord {
                last: self.last().index,
                unix_ms: os.clock.wall_unix_ms(),
                drops_tokens: self.drops_tokens,
                check: self.succession.check,
                later: self.removals.clone(),
            }),
            superseded: self.succession.superseded.clone(),
        }
    }
}

fn last_position(state: &State) -> Position {
    let first = Position {
        term: Term::new(1),
        index: Index::default(),
    };
    state.current().applied().unwrap_or(first)
}

/// Makes `state` the first one of a restored cluster. A replay repeats this with the same result.
pub(crate) fn apply_restore(state: &mut State, timeline: Timeline) {
    let Some(restore) = timeline.restore() else {
        return;
    };
    if restore.drops_tokens {
        state.drop_tokens();
    }
    // The new cluster keeps the term of the old one, because terms never decrease.
    let at = Position {
        term: last_position(state).term,
        index: timeline.first,
    };
    state.start_new_cluster(at, restore.unix_ms, &restore.later);
    state.begin_timeline(timeline);
}
