//! Damages tables, and checks that the tables on disk have all that their checkpoint needs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::Os;
use bitacora_os::disk::Disk;
use bitacora_os::random::Random;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{ReadError, StateView};
use bitacora_tables::Storage;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use crate::history::read_logbook;
use crate::run::{Simulation, TICK};

const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

fn read_values(view: &StateView) -> Result<(), ReadError> {
    view.iter()
        .try_for_each(|(key, entry)| view.values().load(key, entry).map(drop))
}

/// Garbage collection is most likely to be wrong about the oldest changes.
fn read_oldest_changes(view: &StateView) -> Result<(), ReadError> {
    let page = view.change_page(
        view.history_start(),
        &KeyRange::all(),
        usize::MAX,
        usize::MAX,
    )?;
    let mut changes = page.changes.iter();
    changes.try_for_each(|change| change.salvage(view.values()).map(drop))
}

impl Simulation {
    /// Flips a bit in one of the newest tables. Only one is damaged at a time, so that a copy remains.
    pub fn damage_table(&mut self, at: usize) -> bool {
        if self
            .damaged_table
            .take_if(|(at, path)| self.hosts[*at].disk.metadata(path).is_err())
            .is_some()
        {
            self.net.count("damaged_tables_replaced");
        }
        if self.damaged_table.is_some()
            || self.lost_disk.is_some()
            || self.stable_voters().len() < 3
        {
            return false;
        }
        let kind = ["values", "values", "history"]
            .choose(&mut self.random)
            .unwrap();
        let mut files = self.hosts[at].disk.file_lengths();
        files.retain(|(path, length)| {
            *length > 0
                && path.starts_with("/data/state")
                && path.extension().is_some_and(|extension| extension == *kind)
        });
        let Some((path, length)) = files[files.len().saturating_sub(5)..].choose(&mut self.random)
        else {
            return false;
        };
        self.hosts[at]
            .disk
            .flip_bits(path, self.random.random_range(0..*length), 1)
            .unwrap();
        self.net.record_event(&format!("{at} damaged: {path:?}"));
        self.damaged_table = Some((at, path.clone()));
        self.record_damage();
        true
    }

    /// Records the nodes that have a damaged table, which may last until the next tick.
    pub fn record_damage(&self) {
        let mut damaged_until = self.damaged_until.lock().unwrap();
        for at in (0..self.hosts.len()).filter(|at| self.has_damaged_table(*at)) {
            damaged_until.insert(at, Instant::now() + TICK);
        }
    }

    /// A node may not have found its flipped bit yet, or may have received one in a snapshot.
    fn has_damaged_table(&self, at: usize) -> bool {
        let has_flipped_bit = self
            .damaged_table
            .as_ref()
            .is_some_and(|(host, path)| *host == at && self.hosts[at].disk.metadata(path).is_ok());
        let reports_damage = self
            .consensus(at)
            .is_some_and(|consensus| !consensus.raft.storage().damaged_tables().is_empty());
        has_flipped_bit || reports_damage
    }

    /// Runs before a start, because a repair would hide a missing file afterwards.
    pub fn check_durable_tables(&mut self, at: usize) {
        let host = &self.hosts[at];
        let dir = Path::new("/data");
        let os = Os {
            clock: host.clock(),
            disk: Arc::new(host.disk.clone()),
            random: Random::from_seed(0),
        };
        let is_quarantining = os.disk.metadata(&dir.join("return")).is_ok();
        // The start itself reports a corrupt manifest or checkpoint.
        let Ok(storage) = Storage::open(&os, dir, 0) else {
            return;
        };
        if is_quarantining {
            return;
        }
        let (Ok(state), Some(snapshot)) = (storage.load(), storage.snapshot()) else {
            return;
        };
        if let Some(path) = snapshot
            .verify_tables()
            .map(|table| table.path)
            .find(|path| os.disk.metadata(path).is_err())
        {
            self.report_violation(format!(
                "the manifest of {at} names a removed file: {path:?}"
            ));
        }
        let view = state.view().blocking();
        if read_values(&view).and_then(|()| read_oldest_changes(&view)) == Err(ReadError::Removed) {
            self.report_violation(format!("{at} has collected a value that it needs"));
        }
    }

    /// Reads all values and records on all members, until none is damaged.
    pub async fn wait_for_repairs(&mut self) {
        let deadline = Instant::now() + REPAIR_TIMEOUT;
        loop {
            let members = self.converged_members().unwrap_or_default();
            let views = self.views(&members);
            for consensus in members.iter().filter_map(|at| self.consensus(*at)) {
                // The cache would hide damage.
                consensus.raft.storage().set_cache_bytes(0);
            }
            let read = views
                .iter()
                .try_for_each(|view| read_values(view).and_then(|()| read_logbook(view).map(drop)));
            if !views.is_empty() && read.is_ok() {
                return;
            }
            if Instant::now() > deadline {
                return self
                    .report_violation(format!("a value or a record is not readable: {read:?}"));
            }
            self.tick().await;
        }
    }
}
