//! Checks the lineage of backups. Several clusters use one store: restored ones, copies, older disks
//! and empty ones, with wrong clocks. A restore that succeeds has every write that was reported as
//! saved, up to its target, unless somebody has chosen another head.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use bitacora_backups::{BackupStatus, Error, Keys, Target};
use bitacora_config::{Location, RestorePoint};
use bitacora_os::clock::Clock;
use bitacora_os::fake::{MemDisk, TearPolicy};
use bitacora_state::StateView;
use bitacora_types::Index;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::backup_store::{BackupStore, FOLDER, KEY_FILE};
use crate::backups::Operator;
use crate::gray_failures::{Checked, ensure};
use crate::host::derive_seed;
use crate::net::Net;
use crate::plan::Plan;
use crate::run::Simulation;

const STEPS: usize = 30;
const RUNNING_MAX: usize = 3;
const TICK: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(15);
const FINDING_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between full backups grows with the time for which they were repeated.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(15);
/// More than the clocks drift apart, and than a write takes.
const TIME_TOLERANCE_MS: u64 = 1000;
const HOUR_MS: i64 = 3_600_000;
const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// Each write has a key of its own.
type Writes = BTreeSet<String>;

/// The disk of a cluster of one node.
#[derive(Clone)]
struct Volume {
    disk: MemDisk,
    /// Whether somebody has chosen another cluster since this one has begun.
    is_abandoned: bool,
}

struct Cluster {
    run: Simulation,
    is_abandoned: bool,
    /// The writes whose report as saved is no news.
    reported: Writes,
}

impl Cluster {
    fn status(&self) -> BackupStatus {
        self.run.backup_status(0).unwrap_or_default()
    }

    fn writes(&self) -> Writes {
        self.writes_up_to(Index::new(u64::MAX))
    }

    fn saved(&self) -> Writes {
        self.writes_up_to(self.status().saved.unwrap_or_default())
    }

    fn has_saved_all(&self) -> bool {
        self.status().saved.is_some() && self.saved() == self.writes()
    }

    fn has_saved_every_entry(&self) -> bool {
        let applied = self.run.views(&[0])[0].applied();
        self.status().saved == applied.map(|position| position.index)
    }

    fn writes_up_to(&self, last: Index) -> Writes {
        let consensus = self.run.consensus(0);
        consensus
            .map(|consensus| writes_of(&consensus.raft.view(), last))
            .unwrap_or_default()
    }

    fn copy_volume(&self) -> Volume {
        Volume {
            disk: self.run.hosts[0]
                .disk
                .after_crash(TearPolicy::Everything, 0),
            is_abandoned: self.is_abandoned,
        }
    }
}

fn writes_of(view: &StateView, last: Index) -> Writes {
    let keys = view
        .iter()
        .filter(|(_, entry)| entry.metadata().modify_index <= last);
    keys.map(|(key, _)| key.to_string_lossy().to_string())
        .collect()
}

/// How a cluster gets its data.
enum Start {
    Empty,
    Volume(Volume),
    Restore(Option<RestorePoint>),
}

#[derive(Debug, Clone, Copy)]
enum Action {
    StartEmpty,
    Restore,
    RestoreToPoint,
    StartOldVolume,
    StartCopy,
    Restart,
    LoseDisk,
    RollBackDisk,
    Discard,
    Choose,
}

impl Action {
    /// Those that need no running cluster.
    const STARTS: &[Self] = &[
        Self::StartEmpty,
        Self::Restore,
        Self::Restore,
        Self::RestoreToPoint,
        Self::StartOldVolume,
    ];
    /// Choices are frequent, because most other actions make restores refuse.
    const OTHERS: &[Self] = &[
        Self::StartCopy,
        Self::Restart,
        Self::Restart,
        Self::LoseDisk,
        Self::RollBackDisk,
        Self::Discard,
        Self::Choose,
        Self::Choose,
        Self::Choose,
    ];
}

struct World {
    plan: Plan,
    /// Of the main run, for its counters and its digest.
    net: Net,
    /// The right time.
    clock: Arc<dyn Clock>,
    random: StdRng,
    store: BackupStore,
    running: Vec<Cluster>,
    volumes: Vec<Volume>,
    /// The right time of each write.
    times_unix_ms: BTreeMap<String, u64>,
    /// What a restore must have.
    owed: Writes,
}

impl Simulation {
    pub async fn check_lineage(&mut self) {
        let seed = derive_seed(self.plan.seed, 0x11ea);
        let plan = Plan {
            initial_members: 1,
            has_backups: true,
            has_backup_key: seed.is_multiple_of(2),
            history_max_age: Some(Duration::from_secs(20)),
            ..self.plan.without_faults()
        };
        let mut world = World {
            clock: Self::new(Arc::new(plan.clone())).hosts[0].clock(),
            plan,
            net: self.net.clone(),
            random: StdRng::seed_from_u64(seed),
            store: BackupStore::new(seed),
            running: Vec::new(),
            volumes: Vec::new(),
            times_unix_ms: BTreeMap::new(),
            owed: Writes::new(),
        };
        if let Err(message) = world.run().await {
            self.report_violation(format!("lineage: {message}"));
        }
        world.kill_all().await;
        self.net.count("lineage");
    }
}

impl World {
    async fn run(&mut self) -> Checked {
        self.start(Start::Empty).await;
        self.wait_until(CATCH_UP_TIMEOUT, |world| world.running[0].has_saved_all())
            .await;
        for _ in 0..STEPS {
            self.step().await?;
            for _ in 0..3 {
                self.write().await;
                let pause_ms = *[0, 300, 1500, 6000].choose(&mut self.random).unwrap();
                self.wait_until(Duration::from_millis(pause_ms), |_| false)
                    .await;
                self.check_restores()?;
            }
        }
        self.store.set_errors(0);
        self.check_findings().await?;
        self.check_recovery().await
    }

    async fn step(&mut self) -> Checked {
        let errors_per_mille = *[0, 0, 0, 0, 30, 1000].choose(&mut self.random).unwrap();
        self.store.set_errors(errors_per_mille);
        let at = self.random.random_range(0..self.running.len().max(1));
        let actions = if self.running.is_empty() || self.random.random_ratio(1, 3) {
            Action::STARTS
        } else {
            Action::OTHERS
        };
        let action = *actions.choose(&mut self.random).unwrap();
        self.net
            .record_event(&format!("lineage: {action:?} on cluster {at}"));
        match action {
            Action::StartEmpty => self.start_empty().await?,
            Action::Restore => drop(self.start(Start::Restore(None)).await),
            Action::RestoreToPoint => self.restore_to_point().await,
            Action::StartOldVolume => {
                if let Some(volume) = self.volumes.choose(&mut self.random).cloned() {
                    self.start(Start::Volume(volume)).await;
                }
            }
            Action::StartCopy => drop(
                self.start(Start::Volume(self.running[at].copy_volume()))
                    .await,
            ),
            Action::Restart => {
                let volume = self.stop(at).await;
                self.start(Start::Volume(volume)).await;
            }
            Action::LoseDisk => {
                self.stop(at).await;
                self.start(Start::Restore(None)).await;
            }
            Action::RollBackDisk => {
                self.stop(at).await;
                if let Some(older) = self.volumes.iter().rev().nth(1).cloned() {
                    self.start(Start::Volume(older)).await;
                }
            }
            Action::Discard => self.discard(at).await,
            Action::Choose => drop(self.choose(at)),
        }
        Ok(())
    }

    /// An empty node waits beside a head. So the cluster begins without backups, and then gets them.
    async fn start_empty(&mut self) -> Checked {
        let has_started = self.start(Start::Empty).await;
        ensure(!has_started, "an empty node starts beside the backups")?;
        let mut run = Simulation::new(Arc::new(Plan {
            seed: self.random.random(),
            has_backups: false,
            has_backup_key: false,
            ..self.plan.clone()
        }));
        let host = &mut run.hosts[0];
        host.jump_clock(self.clock.wall_unix_ms() as i64 - host.clock().wall_unix_ms() as i64);
        host.start(false, &self.store);
        self.wait_until(START_TIMEOUT, |_| run.leader().is_some())
            .await;
        run.hosts[0].kill(TearPolicy::Everything).await;
        let volume = Volume {
            disk: run.hosts[0].disk.clone(),
            is_abandoned: false,
        };
        self.start(Start::Volume(volume)).await;
        Ok(())
    }

    /// Returns whether the cluster has started. It is then the last of `running`.
    async fn start(&mut self, start: Start) -> bool {
        if self.running.len() == RUNNING_MAX {
            self.stop(0).await;
        }
        let seed: u64 = self.random.random();
        let mut plan = Plan {
            seed,
            ..self.plan.clone()
        };
        // One cluster in seven keeps the limit by age.
        if !seed.is_multiple_of(7) {
            plan.history_max_age = None;
        }
        if let Start::Restore(point) = start {
            plan.restore_from = Some(Location::Local(FOLDER.into()));
            plan.restore_to = point;
        }
        let mut cluster = Cluster {
            run: Simulation::new(Arc::new(plan)),
            is_abandoned: false,
            reported: Writes::new(),
        };
        let host = &mut cluster.run.hosts[0];
        if let Start::Volume(volume) = start {
            host.disk = volume.disk.after_crash(TearPolicy::Everything, 0);
            cluster.is_abandoned = volume.is_abandoned;
        }
        host.disk.put(Path::new(KEY_FILE), KEY.as_bytes());
        host.jump_clock(self.clock.wall_unix_ms() as i64 - host.clock().wall_unix_ms() as i64);
        host.start(false, &self.store);

        let has_started = self
            .wait_until(START_TIMEOUT, |_| cluster.status().timeline.is_some())
            .await;
        if has_started {
            self.running.push(cluster);
        } else {
            cluster.run.hosts[0].kill(TearPolicy::Everything).await;
        }
        has_started
    }

    /// Stops or kills a cluster.
    async fn stop(&mut self, at: usize) -> Volume {
        let mut cluster = self.running.remove(at);
        let host = &mut cluster.run.hosts[0];
        if self.random.random() {
            let process = host.process.as_mut().unwrap();
            process.request_stop();
            self.wait_until(START_TIMEOUT, |_| process.exit().is_some())
                .await;
        }
        host.kill(TearPolicy::Everything).await;
        self.volumes.push(cluster.copy_volume());
        cluster.copy_volume()
    }

    async fn kill_all(&mut self) {
        for mut cluster in self.running.drain(..) {
            cluster.run.hosts[0].kill(TearPolicy::Everything).await;
        }
    }

    async fn write(&mut self) {
        let Some(cluster) = self.running.choose(&mut self.random) else {
            return;
        };
        if self.random.random_ratio(1, 8) {
            self.volumes.push(cluster.copy_volume());
        }
        let mut error_ms = 0;
        if self.random.random_ratio(1, 25) {
            error_ms = *[-HOUR_MS, HOUR_MS].choose(&mut self.random).unwrap();
        }
        let key = format!("w{}", self.times_unix_ms.len());
        self.times_unix_ms
            .insert(key.clone(), self.clock.wall_unix_ms());
        cluster.run.hosts[0].jump_clock(error_ms);
        cluster
            .run
            .send(Request::put(format!("/v1/kv/{key}")))
            .await;
        cluster.run.hosts[0].jump_clock(-error_ms);
    }

    /// Begins a generation, so that older ones are pruned.
    async fn discard(&self, at: usize) {
        let run = &self.running[at].run;
        let last = run.views(&[0])[0].applied().unwrap().index;
        run.send(Request::delete(format!("/v1/log?until={last}")))
            .await;
    }

    /// `bitacora backup choose`. Returns whether the folder knows the cluster as a tip.
    fn choose(&mut self, at: usize) -> bool {
        let Some(timeline) = self.running[at].status().timeline else {
            return false;
        };
        let operator = self.operator();
        let catalog = operator.folder.catalog().unwrap();
        let is_listed = catalog
            .branches()
            .unwrap()
            .iter()
            .any(|branch| branch.id == timeline);
        if !is_listed || catalog.choose(&timeline.to_string()).is_err() {
            return false;
        }
        self.net.count("lineage_choices");
        for volume in &mut self.volumes {
            volume.is_abandoned = true;
        }
        for (other, cluster) in self.running.iter_mut().enumerate() {
            cluster.is_abandoned = other != at;
        }
        self.owed = self.running[at].saved();
        self.running[at].reported = self.owed.clone();
        true
    }

    /// Starts a cluster with `restore_to`, at or shortly before the end of any branch.
    async fn restore_to_point(&mut self) {
        let operator = self.operator();
        let branches = operator.folder.catalog().unwrap().branches().unwrap();
        let branch = branches.choose(&mut self.random).unwrap();
        let point = RestorePoint {
            index: branch
                .end
                .get()
                .saturating_sub(self.random.random_range(0..3)),
            check: branch.check,
        };
        if !self.start(Start::Restore(Some(point))).await {
            return;
        }
        self.net.count("lineage_restore_points");
        let (restored, others) = self.running.split_last_mut().unwrap();
        self.owed = &self.owed & &restored.writes();
        for other in others {
            other.reported = other.writes();
        }
    }

    fn operator(&self) -> Operator {
        let keys = if self.plan.has_backup_key {
            KEY.parse().unwrap()
        } else {
            Keys::default()
        };
        Operator::new(&self.store, self.clock.clone(), keys)
    }

    async fn wait_until(&mut self, timeout: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            sleep(TICK).await;
            self.store.deliver_late_files();
            for cluster in self
                .running
                .iter_mut()
                .filter(|cluster| !cluster.is_abandoned)
            {
                let news = &cluster.saved() - &cluster.reported;
                self.owed.extend(news.clone());
                cluster.reported.extend(news);
            }
            if is_done(self) {
                return true;
            }
            if Instant::now() >= deadline {
                return false;
            }
        }
    }

    fn restore(&self, target: Target) -> Result<Writes, Error> {
        let restored = self.operator().restore(target)?;
        Ok(writes_of(restored.state.current(), restored.last().index))
    }

    fn check_restores(&mut self) -> Checked {
        match self.restore(Target::Latest) {
            Ok(restored) => {
                self.net.count("lineage_restores");
                let lost = &self.owed - &restored;
                ensure(
                    lost.is_empty(),
                    &format!("a restore succeeds without the saved writes {lost:?}"),
                )?;
            }
            Err(error) => {
                self.net.count("lineage_refusals");
                ensure(
                    !error.to_string().contains("the state differs"),
                    &error.to_string(),
                )?;
            }
        }

        let unix_ms = self.clock.wall_unix_ms() - self.random.random_range(0..60_000);
        let Ok(restored) = self.restore(Target::Time { unix_ms }) else {
            return Ok(());
        };
        self.net.count("lineage_restores_to_a_time");
        for (key, &written) in &self.times_unix_ms {
            let is_right = if restored.contains(key) {
                written < unix_ms + TIME_TOLERANCE_MS
            } else {
                written + TIME_TOLERANCE_MS > unix_ms || !self.owed.contains(key)
            };
            ensure(
                is_right,
                &format!("a restore to {unix_ms} is wrong about {key}, of {written}"),
            )?;
        }
        Ok(())
    }

    /// Each cluster goes on saving, and only one that a restore would take has no finding.
    async fn check_findings(&mut self) -> Checked {
        self.wait_until(FINDING_TIMEOUT, |_| false).await;
        let is_refused = matches!(self.restore(Target::Latest), Err(Error::Undecided { .. }));
        let silent = self
            .running
            .iter()
            .filter(|cluster| cluster.status().conflict.is_none());
        ensure(
            silent.count() <= usize::from(!is_refused),
            "a cluster does not report the other heads",
        )?;
        let have_saved = |world: &Self| world.running.iter().all(Cluster::has_saved_all);
        ensure(
            self.wait_until(CATCH_UP_TIMEOUT, have_saved).await,
            "a cluster does not save",
        )
    }

    /// One choice settles the folder, and then the loss of all disks heals by itself, repeatedly.
    async fn check_recovery(&mut self) -> Checked {
        let Some(chosen) = self.running.first() else {
            return Ok(());
        };
        let writes = chosen.writes();
        ensure(self.choose(0), "a running cluster cannot be chosen")?;
        let is_settled = |world: &Self| {
            world.running[0].status().conflict.is_none() && world.running[0].has_saved_all()
        };
        ensure(
            self.wait_until(FINDING_TIMEOUT, is_settled).await,
            "a choice leaves the finding",
        )?;

        // A retention by age causes a snapshot. If the log keeps nothing before it, the backups have
        // a gap, and a restore rightly refuses until the next full backup is complete.
        self.plan.history_max_age = None;
        let has_no_gap = |world: &Self| world.running[0].has_saved_every_entry();
        ensure(
            self.wait_until(CATCH_UP_TIMEOUT, has_no_gap).await,
            "a cluster does not save its last entries",
        )?;
        for _ in 0..3 {
            self.kill_all().await;
            if !self.start(Start::Restore(None)).await {
                return Err(format!(
                    "the cluster does not return: {:?}",
                    self.restore(Target::Latest)
                ));
            }
            ensure(
                self.running[0].writes() == writes,
                "the cluster returns with other writes",
            )?;
            // Often before the first full backup of the new cluster.
            let pause = Duration::from_millis(self.random.random_range(0..4000));
            self.wait_until(pause, |_| false).await;
            ensure(
                self.running[0].status().conflict.is_none(),
                "a restore has begun a second head",
            )?;
        }
        Ok(())
    }
}
