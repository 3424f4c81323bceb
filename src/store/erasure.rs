//! Says when no file of this node has an erased value any more, and finds the copies of such values
//! in other keys.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_admission::Budget;
use bitacora_api_types::{ErasurePlan, ErasureProgress};
use bitacora_os::disk::{Disk, EntryKind};
use bitacora_os::lock;
use bitacora_state::{ReadError, StateView};
use bitacora_tasks::{OnError, TaskFailure, Tasks};
use bitacora_types::{Index, IndexEntry, Key, RaftId};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_128;

use super::{Store, StoreError};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A plan names at most this many keys.
const EQUAL_KEYS_MAX: usize = 20;

/// How far the journal follows the erasures.
#[derive(Debug, Clone, Default)]
pub(super) struct JournalErasures {
    /// It has followed those before this index.
    pub(super) end: Index,
    /// The names of the files that may have erased values all the same.
    pub(super) unerased_files: Vec<String>,
}

impl Store {
    /// Starts to report erasures. Call it after [`Self::spawn_journal_task`], if there is a journal.
    pub fn spawn_erasure_task(&self, quarantine_dir: PathBuf, tasks: &Tasks) {
        let report = self.clone().report_erasures(quarantine_dir);
        tasks.spawn_until_stopped("erasures", OnError::Log, report);
    }

    /// What a member has reported. Only the leader knows that of the others.
    pub fn erasure_progress(&self, node: RaftId) -> Option<ErasureProgress> {
        self.inner.consensus.poller.erasure_progress(node)
    }

    /// On a leader with backups: how many generations in its folder may have an erased value.
    pub fn generations_before_erasure(&self) -> Option<usize> {
        self.inner.backups.as_ref()?.generations_before_erasure()
    }

    /// Cancel-safe: it only reads.
    async fn report_erasures(self, quarantine_dir: PathBuf) -> Result<(), TaskFailure> {
        let mut applied = self.watch_applied();
        let mut reported_end = Index::default();
        loop {
            let is_reported = self.with_state(StateView::erasures_end) <= reported_end;
            if is_reported && applied.changed().await.is_err() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
            if self.with_state(StateView::erasures_end) <= reported_end {
                continue;
            }
            let Some(end) = self.inner.consensus.log_cleaning.erased_end() else {
                continue;
            };
            let journal = lock(&self.inner.journal_erasures).clone();
            if journal.as_ref().is_some_and(|journal| journal.end < end) {
                continue;
            }

            let disk = self.inner.os.disk.clone();
            let dir = quarantine_dir.clone();
            let list = move || quarantined(&*disk, &dir);
            let mut files = self.inner.tasks.spawn_blocking("erasures", list).await?;
            files.extend(journal.unwrap_or_default().unerased_files);
            reported_end = end;
            self.publish_erasure(ErasureProgress {
                index: end.previous().unwrap_or_default().get(),
                unerased_files: files,
            });
        }
    }

    fn publish_erasure(&self, progress: ErasureProgress) {
        if !progress.unerased_files.is_empty() {
            tracing::warn!(
                event = "values_not_erased",
                files = progress.unerased_files.join(", "),
                "these files may have erased values, and the node does not change them: delete them"
            );
        }
        tracing::info!(
            event = "values_erased",
            index = progress.index,
            "no file that this node uses has a value that was erased up to this index"
        );
        self.inner.consensus.poller.set_erasure_progress(progress);
    }

    /// Finds the keys whose current value equals one that an erasure of `key` would remove now.
    ///
    /// # Errors
    /// The history or a value cannot be read in time, and those of [`Store::run_blocking`].
    pub async fn plan_erasure(
        &self,
        budget: &Budget,
        deadline: Instant,
        key: Key,
    ) -> Result<ErasurePlan, StoreError> {
        let plan = move |store: &Self| {
            let search = Search {
                view: store.view(),
                deadline,
            };
            search.equal_keys(&search.former_values(&key)?)
        };
        self.run_blocking(budget, deadline, plan).await?
    }
}

/// The directories with quarantined data, relative to the data directory. Blocks.
fn quarantined(disk: &dyn Disk, dir: &Path) -> Vec<String> {
    let name = dir.file_name().unwrap_or_default().display();
    match disk.read_dir(dir) {
        Ok(entries) => entries
            .into_iter()
            .filter(|entry| entry.kind == EntryKind::Directory)
            .map(|entry| format!("{name}/{}", entry.name))
            .collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(_) => vec![name.to_string()],
    }
}

/// The length and the hash of a value, without its type.
type Fingerprint = (usize, u128);

struct Search {
    view: StateView,
    deadline: Instant,
}

impl Search {
    /// `None` if the value is empty, or erased already.
    fn fingerprint(
        &self,
        key: &Key,
        entry: &IndexEntry,
    ) -> Result<Option<Fingerprint>, StoreError> {
        if Instant::now() >= self.deadline {
            let reason = "there are too many values to compare".to_owned();
            return Err(StoreError::ReadTimeout { reason });
        }
        let loaded = match self.view.values().load(key, entry) {
            Err(ReadError::Erased { .. }) => return Ok(None),
            loaded => loaded?,
        };
        let bytes = loaded.value().as_bytes();
        Ok((!bytes.is_empty()).then(|| (bytes.len(), xxh3_128(bytes))))
    }

    fn former_values(&self, key: &Key) -> Result<BTreeSet<Fingerprint>, StoreError> {
        let mut found = BTreeSet::new();
        for change in self.view.key_history(key, self.view.next_index()) {
            if let Some(replaced) = change?.before {
                found.extend(self.fingerprint(key, &replaced)?);
            }
        }
        Ok(found)
    }

    fn equal_keys(&self, values: &BTreeSet<Fingerprint>) -> Result<ErasurePlan, StoreError> {
        let lengths: BTreeSet<usize> = values.iter().map(|(length, _)| *length).collect();
        let mut plan = ErasurePlan::default();
        for (key, entry) in self.view.iter() {
            if !lengths.contains(&entry.value_len()) {
                continue;
            }
            let value = self.fingerprint(key, entry)?;
            if !value.is_some_and(|value| values.contains(&value)) {
                continue;
            }
            if plan.equal_keys.len() < EQUAL_KEYS_MAX {
                plan.equal_keys.push(key.to_string_lossy().into_owned());
            } else {
                plan.more_equal_keys += 1;
            }
        }
        Ok(plan)
    }
}
