//! Checks continuous backup: a restore at any moment gives the state and the records of a committed
//! index, which is at least the highest one that a leader has reported as saved.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bitacora_backups::{
    Access, Archive, BackupStatus, Error, Folder, HashCheck, Keys, Loaded, Loader, RunName,
    Selection, Source, Target,
};
use bitacora_config::{Location, MEMORY_MIN_BYTES};
use bitacora_consensus::Consensus;
use bitacora_consensus::archive::trusted_hash;
use bitacora_os::Os;
use bitacora_os::clock::Clock;
use bitacora_os::disk::Disk;
use bitacora_os::fake::MemDisk;
use bitacora_os::random::Random;
use bitacora_state::StateHash;
use bitacora_tasks::Tasks;
use bitacora_types::Index;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::backup_store::{BackupStore, FOLDER, MountedDisk};
use crate::gray_failures::{Checked, ensure};
use crate::history::read_records;
use crate::history_model::HistoryModel;
use crate::run::Simulation;

/// The pause between full backups grows with the time for which they were repeated.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(15);

/// What the nodes have committed and reported.
pub struct BackupChecker {
    pub store: BackupStore,
    random: StdRng,
    hashes: BTreeMap<Index, StateHash>,
    saved: Option<Index>,
    /// The full backups at the last restore.
    full_backups: Vec<String>,
    next_restore: Instant,
    /// `None` after the faults.
    next_fault: Option<Instant>,
}

impl BackupChecker {
    pub fn new(seed: u64) -> Self {
        Self {
            store: BackupStore::new(seed),
            random: StdRng::seed_from_u64(seed),
            hashes: BTreeMap::new(),
            saved: None,
            full_backups: Vec::new(),
            next_restore: Instant::now(),
            next_fault: Some(Instant::now()),
        }
    }

    pub fn heal(&mut self) {
        self.next_fault = None;
        self.store.set_errors(0);
        self.store.set_slow_full_backups(false);
    }

    fn after_seconds(&mut self, max: u64) -> Instant {
        Instant::now() + Duration::from_millis(self.random.random_range(0..max * 1000))
    }

    fn observe(&mut self, consensus: &Consensus) {
        let view = consensus.raft.view();
        let next = self
            .hashes
            .last_key_value()
            .map_or(Index::default(), |(last, _)| last.next());
        for index in (next.get()..view.next_index().get()).map(Index::new) {
            self.hashes
                .extend(trusted_hash(&consensus.raft, index).map(|hash| (index, hash)));
        }
    }

    /// Returns whether the nodes were seen at the index of the restore.
    fn compare(&self, restored: &Loaded, model: &HistoryModel) -> Result<bool, String> {
        let view = restored.state.view().blocking();
        let last = restored.last().index;
        let hash = self.hashes.get(&last);
        ensure(
            hash.is_none_or(|hash| *hash == view.hash()),
            &format!("another state at {last}"),
        )?;
        let Archive::Backup(backup) = &restored.archive else {
            unreachable!()
        };
        let start = view.records_start();
        let is_complete = start == view.cutoff().index || backup.history.unwrap().is_damaged;
        ensure(
            is_complete,
            &format!("the records before {start} are missing"),
        )?;
        let page = read_records(&view, start).map_err(|error| error.to_string())?;
        let records = page.items.chunk_by(|one, next| one.index() == next.index());
        ensure(
            records.count() as u64 == last.next().get() - start.get(),
            "a record is missing",
        )?;
        // Damage costs a backup the older items.
        let is_damaged = backup.history.unwrap().is_damaged;
        model.compare(&view, if is_damaged { start } else { Index::default() })?;
        Ok(hash.is_some())
    }
}

/// A restore to an earlier point repeats the erasures that the latest one has.
fn check_later_erasures(earlier: &Loaded, latest: &Loaded) -> Checked {
    for (key, erasure) in latest.state.current().erasures() {
        let mut repeated = earlier.removals.erased.iter();
        ensure(
            erasure.index <= earlier.last().index
                || repeated.any(|one| one.key == *key && one.values_end >= erasure.values_end),
            &format!("it lacks the erasure at {}", erasure.index),
        )?;
    }
    Ok(())
}

/// The machine of an operator, which reaches the store without faults.
pub struct Operator {
    pub folder: Folder,
    _tasks: Tasks,
}

impl Operator {
    pub fn new(store: &BackupStore, clock: Arc<dyn Clock>, keys: Keys) -> Self {
        let disk = MountedDisk {
            local: MemDisk::new(),
            store: store.reliable(),
        };
        let tasks = Tasks::new();
        let access = Access {
            os: Os {
                random: Random::from_seed(clock.wall_unix_ms()),
                clock,
                disk: Arc::new(disk),
            },
            stop: tasks.stop_token(),
            keys: Arc::new(keys),
            memory_max_bytes: MEMORY_MIN_BYTES,
        };
        Self {
            folder: Folder::open(&Location::Local(FOLDER.into()), &access).unwrap(),
            _tasks: tasks,
        }
    }

    pub fn restore(self, target: Target) -> Result<Loaded, Error> {
        let source = Source::open_folder(&self.folder, &Selection::Only(target), &|_| {})?;
        let loader = Loader {
            data_dir: Path::new("/data"),
            table_bytes: 50_000,
            hash_check: HashCheck::Required,
            progress: &mut |_| {},
        };
        loader.load(source)
    }
}

impl Simulation {
    /// Runs with each tick.
    pub fn check_backups(&mut self) {
        if !self.plan.has_backups {
            return;
        }
        for at in 0..self.hosts.len() {
            if let Some(consensus) = self.consensus(at) {
                self.backups.observe(&consensus);
            }
            let saved = self.backup_status(at).and_then(|status| status.saved);
            self.backups.saved = self.backups.saved.max(saved);
        }
        for _ in 0..self.backups.store.deliver_late_files() {
            self.net.count("backup_files_late");
        }
        let backups = &mut self.backups;
        if backups
            .next_fault
            .is_some_and(|next| Instant::now() >= next)
        {
            backups.store.set_errors(
                *[0, 0, 0, 20, 100, 1000]
                    .choose(&mut backups.random)
                    .unwrap(),
            );
            backups.store.set_slow_full_backups(backups.saved.is_some());
            backups.next_fault = Some(backups.after_seconds(15));
        }
        // A full backup that appears or disappears changes the choice of a restore.
        let full_backups = backups.store.disk.list(Path::new(FOLDER)).unwrap();
        if full_backups != backups.full_backups || Instant::now() >= backups.next_restore {
            backups.full_backups = full_backups;
            backups.next_restore = backups.after_seconds(30);
            self.restore_and_report();
        }
    }

    pub fn backup_status(&self, at: usize) -> Option<BackupStatus> {
        let store = self.hosts[at]
            .process
            .as_ref()?
            .internals
            .lock()
            .unwrap()
            .store
            .clone();
        store?.backup_status()
    }

    fn restore_and_report(&mut self) {
        if let Err(message) = self.restore_now() {
            self.report_violation(format!(
                "a restore of the scheduled backups is wrong: {message}"
            ));
        }
    }

    fn restore_to(&self, target: Target) -> Result<Loaded, Error> {
        Operator::new(&self.backups.store, self.hosts[0].clock(), Keys::default()).restore(target)
    }

    fn restore_now(&mut self) -> Checked {
        let saved = self.backups.saved;
        let restored = match self.restore_to(Target::Latest) {
            Err(Error::Empty { .. } | Error::Corrupt { .. }) if saved.is_none() => return Ok(()),
            // The log has dropped entries before they were saved, and the next full backup is not
            // complete yet.
            Err(Error::Incomplete { last, .. }) if self.has_run_after_gap(last) => {
                self.net.count("backups_refused_at_a_gap");
                self.restore_to(Target::Index(last))
            }
            // A leader has failed to upload the entries that it has inherited.
            Err(Error::Incomplete { last, reason, .. }) if reason.contains("last leader began") => {
                self.restore_to(Target::Index(last))
            }
            restored => restored,
        };
        let restored = restored.map_err(|error| format!("{error}; saved is {saved:?}"))?;
        let last = restored.last().index;
        ensure(
            Some(last) >= saved,
            &format!("it ends at {last}, but {saved:?} was saved"),
        )?;
        ensure(
            last.get() <= self.checks.applied(),
            &format!("{last} is not committed"),
        )?;
        if self.backups.compare(&restored, &self.history_model)? {
            self.net.count("backups_restored");
        }
        let replayed = restored.replayed.unwrap();
        if replayed.entries > 1 && self.backups.random.random_range(0..4) == 0 {
            let index =
                Index::new(last.get() - self.backups.random.random_range(1..replayed.entries));
            let earlier = self.restore_to(Target::Index(index));
            let earlier = earlier.map_err(|error| format!("to {index}: {error}"))?;
            ensure(
                earlier.last().index == index,
                &format!("it does not stop at {index}"),
            )?;
            self.backups.compare(&earlier, &self.history_model)?;
            check_later_erasures(&earlier, &restored)?;
            self.net.count("backups_restored_to_an_index");
        }
        Ok(())
    }

    fn has_run_after_gap(&self, last: Index) -> bool {
        let entries = self.backups.store.disk.read_dir(Path::new(FOLDER)).unwrap();
        let mut runs = entries
            .iter()
            .filter_map(|entry| RunName::of_folder(&entry.name));
        runs.any(|run| run.index > last)
    }

    /// After the faults, all entries are saved.
    pub async fn check_backups_catch_up(&mut self) {
        if !self.plan.has_backups {
            return;
        }
        let applied = Some(Index::new(self.checks.applied()));
        if !self
            .wait_until(CATCH_UP_TIMEOUT, |run| run.backups.saved >= applied)
            .await
        {
            let saved = self.backups.saved;
            self.report_violation(format!("the backups stay at {saved:?}, before {applied:?}"));
        }
        self.restore_and_report();
    }
}
