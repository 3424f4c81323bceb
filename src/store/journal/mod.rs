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
//! - A file belongs to one node of one cluster.
//! - If the file cannot be written, the node warns, continues, and tries again.

mod file;
mod line;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::Disk;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{ChangePage, KeyChange, Load, ReadError, StateView};
use bitacora_tasks::{OnError, TaskFailure, Tasks};
use bitacora_types::{Index, KeyEntry};

use self::file::{JournalFile, Owner};
use super::Store;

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
        };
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
        let view = store
            .inner
            .consensus
            .raft
            .view()
            .blocking()
            .with_discarded();
        journal = tasks
            .spawn_blocking("journal-write", move || journal.update(&view))
            .await?;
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
        while file.next_index() < view.next_index() {
            append_batch(&mut file, view)?;
        }
        self.file = Some(file);
        Ok(())
    }
}

/// Appends the lines of the next entries, or one line for the entries that the history has lost.
fn append_batch(file: &mut JournalFile, view: &StateView) -> io::Result<()> {
    let from = file.next_index();
    match view.change_page(from, &KeyRange::all(), BATCH_CHANGES, BATCH_BYTES) {
        Ok(mut page) => {
            if let Some(index) = first_erased(view, &page)? {
                page.changes.retain(|change| change.index < index);
                let mut lines = line::encode_writes(&load_new_values(view, page.changes)?)?;
                lines.extend(line::encode_gap(index..index.next())?);
                return file.append(&lines, index.next());
            }
            let lines = match page.large {
                Some(index) => encode_large_record(view, index)?,
                None => line::encode_writes(&load_new_values(view, page.changes)?)?,
            };
            file.append(&lines, page.next)
        }
        Err(ReadError::Compacted { complete_from, .. }) => {
            file.append(&line::encode_gap(from..complete_from)?, complete_from)
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

/// The first entry of a page that has written a value which is erased now.
fn first_erased(view: &StateView, page: &ChangePage) -> io::Result<Option<Index>> {
    let large = page
        .large
        .into_iter()
        .flat_map(|index| view.record_changes(index));
    for change in page.changes.iter().cloned().map(Ok).chain(large) {
        let change = change.map_err(io::Error::other)?;
        if let Some(entry) = &change.after
            && view.values().check_not_erased(&change.key, entry).is_err()
        {
            return Ok(Some(change.index));
        }
    }
    Ok(None)
}

/// Encodes a record change by change. Only the line stays in memory, and that is far smaller than
/// the record of a large delete.
fn encode_large_record(view: &StateView, index: Index) -> io::Result<Vec<u8>> {
    let mut line = line::WriteLine::default();
    for change in view.record_changes(index) {
        let change = change.map_err(io::Error::other)?;
        line.extend(&load_new_values(view, vec![change])?);
    }
    let mut text = Vec::new();
    line.append_to(&mut text)?;
    Ok(text)
}

/// Loads the values after the changes. The journal does not need those before them.
fn load_new_values(
    view: &StateView,
    mut changes: Vec<KeyChange>,
) -> io::Result<Vec<KeyChange<KeyEntry>>> {
    for change in &mut changes {
        change.before = None;
    }
    changes.load(view.values()).map_err(io::Error::other)
}
