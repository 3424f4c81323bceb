//! The journal (`ARCHIVO_LOG`): a text file with one JSON line for each committed write that has
//! changed a key.
//!
//! The journal is a view of the state's history. No request waits for it, and the node never reads
//! data from it. After a start it continues after its own last line.
//!
//! # Invariants
//! - The lines have no gap and no duplicate, even after a crash. If the history no longer has
//!   some entries, one line says which.
//! - The line of an entry is the same on all nodes.
//! - Only an erasure changes a line, and only its values.
//! - A file belongs to one node of one cluster.
//! - If the file cannot be written, the node warns, continues, and tries again.

mod erase;
mod file;
mod line;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::Disk;
use bitacora_os::lock;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{ReadError, StateView};
use bitacora_tasks::{OnError, TaskFailure, Tasks};
use bitacora_types::Index;

use self::file::{JournalFile, Owner};
use super::Store;
use super::erasure::JournalErasures;

/// Pause after each round, in which the next writes gather.
const BATCH_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// One write to the file has about this many changes or bytes of values, at most.
const BATCH_CHANGES: usize = 4096;
const BATCH_BYTES: usize = 1 << 20;

impl Store {
    /// Starts to write the journal to `path`.
    pub fn spawn_journal_task(&self, path: PathBuf, tasks: &Tasks) {
        let identity = self.identity();
        let owner = Owner {
            node: identity.name.to_string(),
            cluster: identity.cluster.to_string(),
        };
        let disk = self.inner.os.disk.clone();
        let journal = Journal {
            disk,
            path,
            owner,
            file: None,
            has_failed: false,
            erasures: JournalErasures::default(),
        };
        *lock(&self.inner.journal_erasures) = Some(journal.erasures.clone());
        tasks.spawn(
            "journal",
            OnError::Log,
            run_journal(self.clone(), journal, tasks.clone()),
        );
    }
}

async fn run_journal(store: Store, mut journal: Journal, tasks: Tasks) -> Result<(), TaskFailure> {
    let mut applied = store.watch_applied();
    let stop = tasks.stop_token();
    loop {
        // After a stop request, one more round writes what has been applied until then.
        let is_last_round = stop.is_requested();
        applied.mark_unchanged();
        let view = store.inner.consensus.raft.view().blocking();
        journal = tasks
            .spawn_blocking("journal-write", move || journal.update(&view))
            .await?;
        *lock(&store.inner.journal_erasures) = Some(journal.erasures.clone());
        if is_last_round {
            return Ok(());
        }
        if journal.has_failed {
            stop.sleep(RETRY_DELAY).await;
            continue;
        }
        stop.sleep(BATCH_DELAY).await;
        // Both branches are cancel-safe.
        tokio::select! {
            _ = applied.changed() => {}
            () = stop.wait_until_requested() => {}
        }
    }
}

struct Journal {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    owner: Owner,
    file: Option<JournalFile>,
    has_failed: bool,
    erasures: JournalErasures,
}

impl Journal {
    /// Writes what `view` has and the file lacks, and logs the start and the end of a failure.
    /// Blocks.
    fn update(mut self, view: &StateView) -> Self {
        let result = self.catch_up(view);
        let file = self.path.display();
        match (&result, self.has_failed) {
            (Err(error), false) => tracing::warn!(
                event = "journal_failed",
                %file,
                %error,
                "cannot write ARCHIVO_LOG; the node continues, and completes the file when it can"
            ),
            (Ok(()), true) => {
                tracing::info!(event = "journal_resumed", %file, "ARCHIVO_LOG is written again");
            }
            _ => {}
        }
        self.has_failed = result.is_err();
        self
    }

    /// After an error the file is closed, so that the next call repairs its end.
    fn catch_up(&mut self, view: &StateView) -> io::Result<()> {
        let unchanged = self
            .file
            .take()
            .filter(|file| file.is_unchanged(&*self.disk));
        let mut file = match unchanged {
            Some(file) => file,
            None => JournalFile::open(&*self.disk, &self.path, &self.owner)?,
        };
        let disk = &*self.disk;
        file.erase(disk, view)?;
        // Records that are no longer shown may have values whose erasure the state has forgotten.
        let readable = if view.may_lack_erasures(file.next_index()) {
            view.clone()
        } else {
            view.clone().with_discarded()
        };
        while file.next_index() < view.next_index() {
            append_batch(&mut file, &readable)?;
        }
        if self.erasures.end < view.erasures_end() {
            self.erasures = file.finish_erasures(disk, view.erasures_end())?;
        }
        self.file = Some(file);
        Ok(())
    }
}

/// Appends the lines of the next entries, or one line for the entries that the history has lost.
fn append_batch(file: &mut JournalFile, view: &StateView) -> io::Result<()> {
    let from = file.next_index();
    match view.change_page(from, &KeyRange::all(), BATCH_CHANGES, BATCH_BYTES) {
        Ok(page) => {
            let lines = match page.large {
                Some(index) => encode_large_record(view, index)?,
                None => line::encode_writes(view, &page.changes)?,
            };
            file.append(&lines, page.next)
        }
        Err(ReadError::Compacted { complete_from, .. }) => {
            file.append(&line::encode_gap(from..complete_from)?, complete_from)
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Encodes a record change by change. Only the line stays in memory, and that is far smaller than
/// the record of a large delete.
fn encode_large_record(view: &StateView, index: Index) -> io::Result<Vec<u8>> {
    let mut line = line::WriteLine::default();
    for change in view.record_changes(index) {
        line.add(view, &change.map_err(io::Error::other)?)?;
    }
    let mut text = Vec::new();
    line.append_to(&mut text)?;
    Ok(text)
}
