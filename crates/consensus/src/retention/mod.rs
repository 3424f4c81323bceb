//! Retention: the leader proposes to remove the history that is beyond the limits of a majority
//! (`docs/adr/0043-only-an-entry-removes-history.md`).
//!
//! # Invariants
//! - Free disk space has no influence on the cutoff.
//! - No cut removes only records of retention, so an idle cluster comes to rest.

mod clock;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_os::disk::Disk;
use bitacora_state::command::{
    Annotation, Command, Cutoff, Cutoffs, Forget, HistoryLimit, Proposal, Retention, SparedCutoffs,
};
use bitacora_state::{CLOCK_SKEW_MAX_MS, StateView};
use bitacora_tables::{SparedStep, Storage};
use bitacora_tasks::OnError;
use bitacora_types::{Index, Term, whole_ms};
use tokio::time::timeout;

use self::clock::{Reading, RetentionClock};
use crate::Consensus;
use crate::error::ProposeError;
use crate::followers::HistoryLimits;
use crate::identity::{IdentityError, load_checksummed_line, save_checksummed_line};
use crate::raft::BlockedApply;
use crate::status::{Role, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The file in the data directory that has the time of the retention clock.
const CLOCK_FILE: &str = "clock";
const CLOCK_SAVE_INTERVAL_MS: u64 = 60_000;
/// By default, the history takes at most a fifth of the volume. Garbage may double that, and three
/// nodes may share a laptop.
const VOLUME_DIVISOR: u64 = 5;
/// The default limit on a large volume.
const DEFAULT_MAX_BYTES: u64 = 4 << 30;
/// For this long, the largest record does not count towards the size.
const LARGEST_RECORD_GRACE_MS: u64 = 24 * 3_600_000;
/// Records expire in this many steps per `history_max_age`. They do not expire one by one, because
/// each step adds a record.
const STEPS_PER_MAX_AGE: u64 = 30;
const STEP_MIN_MS: u64 = 1000;
const STEP_MAX_MS: u64 = 3_600_000;

impl Consensus {
    pub(super) fn spawn_retention_task(&self, data_dir: PathBuf) {
        let tasks = &self.raft.context().tasks;
        tasks.spawn(
            "retention",
            OnError::StopNode,
            self.clone().run_retention(data_dir),
        );
    }

    /// Finishes its round before it stops, because a round may save the clock or propose a cutoff.
    async fn run_retention(self, data_dir: PathBuf) -> io::Result<()> {
        let stop = self.raft.context().tasks.stop_token();
        let mut task = RetentionTask::start(self, data_dir).await?;
        while !stop.is_requested() {
            task.poll().await?;
            stop.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

struct RetentionTask {
    consensus: Consensus,
    data_dir: PathBuf,
    clock: RetentionClock,
    /// The time in [`CLOCK_FILE`].
    saved_unix_ms: Option<u64>,
    /// Whether the clock is far behind the wall clock.
    is_late: bool,
    /// `None` while this node does not lead.
    leading: Option<Leading>,
}

/// What retention has done in a term in which this node leads.
struct Leading {
    term: Term,
    /// The highest cutoffs that may be in the log.
    proposed: Cutoffs,
    /// The last [`Forget`] that it has proposed is before this index.
    forget_end: Index,
    /// The limit of the last completed search by age: earlier records had expired.
    expired_unix_ms: u64,
}

/// What a search for a cutoff needs. Times are milliseconds since 1970.
#[derive(Clone, Copy)]
struct Search {
    limits: HistoryLimits,
    /// A record with a later time was written with a wrong clock. `u64::MAX` if the leader cannot
    /// tell.
    now_unix_ms: u64,
    /// Whether the next step of the expiry by age is due.
    is_age_due: bool,
}

impl RetentionTask {
    async fn start(consensus: Consensus, data_dir: PathBuf) -> io::Result<Self> {
        let context = consensus.raft.context();
        let disk = context.os.disk.clone();
        let dir = data_dir.clone();
        let load = move || load_clock(&*disk, &dir);
        let saved_unix_ms = context
            .tasks
            .spawn_blocking("retention", load)
            .await
            .map_err(io::Error::other)?;

        // Without a saved time, the clock starts at the newest record, or at the wall clock if that
        // is earlier.
        let now = read_clocks(&consensus);
        let newest_unix_ms = consensus.raft.with_state(StateView::history_end_unix_ms);
        let first_unix_ms = now.wall_unix_ms.min(newest_unix_ms.unwrap_or(u64::MAX));
        let clock = RetentionClock::new(saved_unix_ms.unwrap_or(first_unix_ms), now);
        Ok(Self {
            consensus,
            data_dir,
            clock,
            saved_unix_ms,
            is_late: false,
            leading: None,
        })
    }

    /// One round. Every node advances and saves its clock, and publishes its limits. A leader whose
    /// state is not suspect also enforces the limits of a majority.
    async fn poll(&mut self) -> io::Result<()> {
        self.clock.advance(read_clocks(&self.consensus));
        self.save_clock().await?;
        self.warn_if_late();
        let own_limits = self.own_limits();
        self.consensus.poller.set_history_limits(own_limits);

        let raft = &self.consensus.raft;
        let status = raft.status();
        if status.role != Role::Leader || raft.divergence().is_suspect() {
            self.leading = None;
            return Ok(());
        }
        let mut leading = match self.leading.take() {
            Some(leading) if leading.term == status.term => leading,
            _ => Leading {
                term: status.term,
                proposed: Cutoffs::default(),
                forget_end: Index::default(),
                expired_unix_ms: 0,
            },
        };

        // If applying waits for disk space, it cannot reach a later committed entry that would free
        // space by raising the cutoff. So the storage gets that cutoff in advance.
        if matches!(raft.blocked_apply(), Some(BlockedApply::Flush(_))) {
            raft.storage().raise_cutoffs(raft.unapplied_cutoffs().await);
        }
        let limits = self.majority_limits(&status, own_limits);
        let spared = match self.spared_step(limits).await? {
            SparedStep::Raise(spared) => spared,
            SparedStep::Forget(forget) => {
                self.forget(&mut leading, forget).await;
                SparedCutoffs::default()
            }
        };
        self.enforce_limits(&mut leading, limits, spared).await;
        self.leading = Some(leading);
        Ok(())
    }

    /// Tells the operator once why records do not expire.
    fn warn_if_late(&mut self) {
        let late_ms = self
            .clock
            .wall_unix_ms()
            .saturating_sub(self.clock.now_unix_ms());
        let is_late =
            late_ms > STEP_MAX_MS && self.consensus.raft.context().log.history_max_age.is_some();
        if is_late && !self.is_late {
            tracing::warn!(
                event = "retention_late",
                late_ms,
                "the clock has jumped ahead, or the node was off: records expire late until it has \
                 run for a day. If the clock is right, you can discard them instead"
            );
        }
        self.is_late = is_late;
    }

    /// Saves the trusted time, if it has changed by [`CLOCK_SAVE_INTERVAL_MS`] since the last save.
    async fn save_clock(&mut self) -> io::Result<()> {
        let unix_ms = self.clock.trusted_unix_ms();
        if self
            .saved_unix_ms
            .is_some_and(|saved| saved.abs_diff(unix_ms) < CLOCK_SAVE_INTERVAL_MS)
        {
            return Ok(());
        }
        let disk = self.consensus.raft.context().os.disk.clone();
        let dir = self.data_dir.clone();
        let save = move |_: &Storage| store_clock(&*disk, &dir, unix_ms);
        // On a full disk the older time stays, which only delays retention after a restart.
        self.consensus.raft.write_storage("retention", save).await?;
        self.saved_unix_ms = Some(unix_ms);
        Ok(())
    }

    /// The limits that follow from this node's options, volume and clock.
    fn own_limits(&self) -> HistoryLimits {
        let config = &self.consensus.raft.context().log;
        let now_unix_ms = self.clock.now_unix_ms();
        let expired = |age| now_unix_ms.saturating_sub(whole_ms(age));
        HistoryLimits {
            max_bytes: match config.history_max_bytes {
                0 => DEFAULT_MAX_BYTES.min(self.consensus.disks.volume_bytes() / VOLUME_DIVISOR),
                bytes => bytes,
            },
            now_unix_ms,
            expired_unix_ms: config.history_max_age.map_or(0, expired),
        }
    }

    /// The strictest limits that a majority of the voters allows.
    fn majority_limits(&self, status: &Status, own: HistoryLimits) -> HistoryLimits {
        let raft = &self.consensus.raft;
        let limits_of = |node| {
            if node == raft.context().me.node {
                return own;
            }
            let reported = raft.followers().history_limits(node);
            reported.unwrap_or(HistoryLimits::NONE)
        };
        let voters: Vec<_> = status
            .members
            .iter()
            .filter(|member| member.is_voter)
            .map(|voter| limits_of(voter.node))
            .collect();
        HistoryLimits::of_majority(&voters, voters.len() / 2 + 1)
    }

    /// What the spared changes need next, to stay within these limits.
    async fn spared_step(&self, limits: HistoryLimits) -> io::Result<SparedStep> {
        let raft = &self.consensus.raft;
        let view = raft.view().without_files();
        let current = view.cutoffs().spared;
        let stop = raft.context().tasks.stop_token();
        let node = raft.clone();
        let should_stop = move || stop.is_requested() || node.divergence().is_suspect();
        let find = move |storage: &Storage| {
            storage.spared_step_for_size(limits.max_bytes, &view, &should_stop)
        };
        let found = raft.write_storage("retention", find).await?;
        Ok(found.unwrap_or(SparedStep::Raise(current)))
    }

    /// Proposes it, unless the last one may still wait in the log.
    async fn forget(&self, leading: &mut Leading, forget: Forget) {
        let raft = &self.consensus.raft;
        if raft.with_state(StateView::next_index) < leading.forget_end {
            return;
        }
        if self.propose(Command::Forget(forget)).await {
            leading.forget_end = raft.wal().bounds().last.unwrap_or_default().next();
        }
    }

    /// Proposes retentions if the history is beyond these limits, or `spared` has risen.
    async fn enforce_limits(
        &self,
        leading: &mut Leading,
        limits: HistoryLimits,
        spared: SparedCutoffs,
    ) {
        let search = self.plan_search(leading, limits);
        let raft = self.consensus.raft.clone();
        let find =
            move || find_retentions(&raft.view().blocking(), raft.storage(), &search, spared);
        let tasks = &self.consensus.raft.context().tasks;
        // The task fails only after a panic, or when the runtime shuts down.
        let Ok(found) = tasks.spawn_blocking("retention", find).await else {
            return;
        };

        for retention in found {
            let raised = leading.proposed.max(retention.cutoffs());
            if raised == leading.proposed {
                continue;
            }
            let may_be_in_log = self.propose(Command::Retention(retention)).await;
            if !may_be_in_log {
                return;
            }
            leading.proposed = raised;
        }
        if search.is_age_due {
            leading.expired_unix_ms = limits.expired_unix_ms;
        }
    }

    fn plan_search(&self, leading: &Leading, limits: HistoryLimits) -> Search {
        // A wall clock that was set back cannot tell which records have wrong times.
        if self.clock.is_wall_behind() {
            return Search {
                limits,
                now_unix_ms: u64::MAX,
                is_age_due: false,
            };
        }
        let max_age_ms = limits.now_unix_ms.saturating_sub(limits.expired_unix_ms);
        let step_ms = (max_age_ms / STEPS_PER_MAX_AGE).clamp(STEP_MIN_MS, STEP_MAX_MS);
        Search {
            limits,
            now_unix_ms: self.clock.wall_unix_ms().max(limits.now_unix_ms),
            is_age_due: limits.expired_unix_ms >= leading.expired_unix_ms.saturating_add(step_ms),
        }
    }

    /// Proposes a retention, and returns whether it may be in the log. If so, it must not be
    /// proposed again: a full disk does not refuse a retention, so repetitions would fill the log.
    async fn propose(&self, command: Command) -> bool {
        let context = self.consensus.raft.context();
        let was_full = self.consensus.raft.with_state(StateView::is_history_full);
        let proposal = Proposal {
            wall_unix_ms: context.os.clock.wall_unix_ms(),
            origin: context.name.clone(),
            principal: None,
            annotation: Annotation::default(),
            command,
        };
        let proposed = timeout(PROPOSE_TIMEOUT, self.consensus.propose(&proposal, None)).await;
        if let Command::Retention(retention) = proposal.command
            && matches!(proposed, Ok(Ok(_)))
            && !was_full
            && retention.limit == HistoryLimit::Size
        {
            tracing::info!(
                event = "history_full",
                first_index = retention.cutoff.index.get(),
                "the history has reached history_max_bytes: new records now replace the oldest ones, \
                 except for the last changes of each key"
            );
        }
        let is_refused = matches!(
            proposed,
            Ok(Err(
                ProposeError::NotProposed(_) | ProposeError::DiskFull(..)
            ))
        );
        !is_refused
    }
}

/// The time in [`CLOCK_FILE`]. Blocks.
fn load_clock(disk: &dyn Disk, data_dir: &Path) -> Option<u64> {
    // An unreadable or corrupt file counts as missing. The clock then starts from the history, and
    // the next save replaces the file.
    let line = load_checksummed_line(disk, data_dir, CLOCK_FILE).ok()??;
    line.parse().ok()
}

/// Durably writes [`CLOCK_FILE`]. Blocks.
fn store_clock(disk: &dyn Disk, data_dir: &Path, unix_ms: u64) -> io::Result<()> {
    save_checksummed_line(disk, data_dir, CLOCK_FILE, &unix_ms.to_string())
        .map_err(IdentityError::into_io)
}

fn read_clocks(consensus: &Consensus) -> Reading {
    let clock = &consensus.raft.context().os.clock;
    Reading {
        monotonic: clock.monotonic(),
        wall_unix_ms: clock.wall_unix_ms(),
    }
}

/// The retentions for the limits that are reached. Blocks.
fn find_retentions(
    view: &StateView,
    storage: &Storage,
    search: &Search,
    spared: SparedCutoffs,
) -> Vec<Retention> {
    let by_age =
        cutoff_for_age(view, search).map(|cutoff| view.retention(cutoff, HistoryLimit::Age, None));
    let by_size = retention_for_size(view, storage, search, spared);
    by_age.into_iter().chain(by_size).collect()
}

/// The retention that brings the history down to its maximum size, if it is larger.
fn retention_for_size(
    view: &StateView,
    storage: &Storage,
    search: &Search,
    spared: SparedCutoffs,
) -> Option<Retention> {
    let current = view.cutoff();
    let cutoff = cutoff_for_size(view, storage, search)
        .filter(|cutoff| cutoff.index > current.index)
        // Otherwise each retention could cause the next one, for ever.
        .filter(|cutoff| !view.has_only_retention(current.index..cutoff.index))
        .unwrap_or(current);
    let wanted = Cutoffs {
        records: cutoff.index,
        spared,
    };
    let raised = view.cutoffs().max(wanted);
    (raised != view.cutoffs())
        .then(|| view.retention(cutoff, HistoryLimit::Size, Some(raised.spared)))
}

fn cutoff_for_size(view: &StateView, storage: &Storage, search: &Search) -> Option<Cutoff> {
    let limits = search.limits;
    let recent_unix_ms = limits.now_unix_ms.saturating_sub(LARGEST_RECORD_GRACE_MS);
    let future_unix_ms = search.now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS);
    let mut cutoff =
        storage.cutoff_for_size(limits.max_bytes, &(recent_unix_ms..future_unix_ms))?;

    // The time of the cutoff does not go back, unless the previous one is in the future.
    let earlier_unix_ms = view.cutoff().unix_ms;
    if earlier_unix_ms < future_unix_ms {
        cutoff.unix_ms = cutoff.unix_ms.max(earlier_unix_ms);
    }
    Some(cutoff)
}

/// The cutoff after the expired records, if there are any and the next step is due.
fn cutoff_for_age(view: &StateView, search: &Search) -> Option<Cutoff> {
    if !search.is_age_due {
        return None;
    }
    let unix_ms = search.limits.expired_unix_ms;
    // A damaged table is reported elsewhere. It is removed when all its records have expired.
    let index = view.expired_end(unix_ms, search.now_unix_ms).ok()??;
    Some(Cutoff { index, unix_ms })
}
