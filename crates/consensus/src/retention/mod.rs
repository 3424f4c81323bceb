//! Retention: the leader proposes to remove the history that is beyond the limits of a majority
//! (`docs/adr/0043-only-an-entry-removes-history.md`).
//!
//! # Invariants
//! - Free disk space has no influence on the cutoff.
//! - Records of retention cause no further retention.

mod clock;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bitacora_state::command::{
    Annotation, Command, Cutoff, Format, HistoryLimit, Proposal, Retention,
};
use bitacora_state::{CLOCK_SKEW_MAX_MS, StateView};
use bitacora_storage::Storage;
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
/// A member that has not reported its format to a new leader for this long is down.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The file in the data directory that has the time of the retention clock.
const CLOCK_FILE: &str = "clock";
const CLOCK_SAVE_INTERVAL_MS: u64 = 60_000;
/// By default, the history takes this part of the volume, but at most these bytes. Garbage may
/// double that, and three nodes may share a laptop.
const VOLUME_DIVISOR: u64 = 5;
const DEFAULT_MAX_BYTES: u64 = 4 << 30;
/// For this long, the largest record does not count towards the size.
const LARGEST_RECORD_GRACE_MS: u64 = 24 * 3_600_000;
/// Records expire in steps of this part of `history_max_age`, because each step adds a record.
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

/// What this node has done in one term.
struct Leading {
    term: Term,
    /// The monotonic time of its beginning.
    since: Duration,
    /// The highest cutoff that may be in the log.
    proposed: Index,
    /// The records before this time were searched.
    expired_unix_ms: u64,
}

/// What a search for a cutoff needs. Times are milliseconds since 1970.
struct Search {
    limits: HistoryLimits,
    /// A later time is from a wrong clock. `u64::MAX` if the leader cannot tell.
    now_unix_ms: u64,
    is_age_due: bool,
}

impl RetentionTask {
    async fn start(consensus: Consensus, data_dir: PathBuf) -> io::Result<Self> {
        let context = consensus.raft.context();
        let disk = context.os.disk.clone();
        let dir = data_dir.clone();
        let load = move || {
            load_checksummed_line(&*disk, &dir, CLOCK_FILE)
                .ok()??
                .parse()
                .ok()
        };
        let saved_unix_ms: Option<u64> = context
            .tasks
            .spawn_blocking("retention", load)
            .await
            .map_err(io::Error::other)?;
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

    async fn poll(&mut self) -> io::Result<()> {
        self.clock.advance(read_clocks(&self.consensus));
        self.save_clock().await?;
        self.warn_if_late();
        let own = self.own_limits();
        self.consensus.disks.set_history_limits(own);
        let status = self.consensus.raft.status();
        if status.role != Role::Leader || self.consensus.raft.divergence().is_suspect() {
            self.leading = None;
            return Ok(());
        }
        let mut leading = self
            .leading
            .take()
            .filter(|it| it.term == status.term)
            .unwrap_or(Leading {
                term: status.term,
                since: self.consensus.raft.now(),
                proposed: Index::default(),
                expired_unix_ms: 0,
            });
        let raft = &self.consensus.raft;
        if matches!(raft.blocked_apply(), Some(BlockedApply::Flush(_))) {
            raft.storage().raise_cutoff(raft.unapplied_cutoff().await);
        }
        if !self.may_stop_a_member(&status, &leading) {
            self.cut(&mut leading, self.majority_limits(&status, own))
                .await;
        }
        self.leading = Some(leading);
        Ok(())
    }

    /// Whether a member may run 0.2.0, which cannot decode the first retention.
    fn may_stop_a_member(&self, status: &Status, leading: &Leading) -> bool {
        let raft = &self.consensus.raft;
        let is_new_leader = raft.now() < leading.since + FIRST_REPORT_TIMEOUT;
        let may_be_outdated = |node| {
            raft.followers()
                .last_format(node)
                .map_or(is_new_leader, |it| it < Format::RETENTION)
        };
        let mut others = status
            .members
            .iter()
            .filter(|it| it.node != raft.context().me.node);
        raft.with_state(StateView::format) < Format::RETENTION
            && others.any(|member| may_be_outdated(member.node))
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
        let save = move |_: &Storage| {
            save_checksummed_line(&*disk, &dir, CLOCK_FILE, &unix_ms.to_string()).map_err(|error| {
                if let IdentityError::Io(error) = error {
                    error
                } else {
                    io::Error::other(error)
                }
            })
        };
        // On a full disk the older time stays, which only delays retention after a restart.
        self.consensus.raft.write_storage("retention", save).await?;
        self.saved_unix_ms = Some(unix_ms);
        Ok(())
    }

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

    fn majority_limits(&self, status: &Status, own: HistoryLimits) -> HistoryLimits {
        let raft = &self.consensus.raft;
        let limits = |node| {
            let reported = || {
                raft.followers()
                    .history_limits(node)
                    .unwrap_or(HistoryLimits::NONE)
            };
            if node == raft.context().me.node {
                own
            } else {
                reported()
            }
        };
        let voters = status.members.iter().filter(|member| member.is_voter);
        let voters: Vec<_> = voters.map(|voter| limits(voter.node)).collect();
        HistoryLimits::of_majority(&voters, voters.len() / 2 + 1)
    }

    /// Proposes a retention if the history is beyond these limits.
    async fn cut(&self, leading: &mut Leading, limits: HistoryLimits) {
        let max_age_ms = limits.now_unix_ms.saturating_sub(limits.expired_unix_ms);
        let step_ms = (max_age_ms / STEPS_PER_MAX_AGE).clamp(STEP_MIN_MS, STEP_MAX_MS);
        let is_age_due = limits.expired_unix_ms >= leading.expired_unix_ms.saturating_add(step_ms)
            && !self.clock.is_wall_behind();
        let now_unix_ms = if self.clock.is_wall_behind() {
            u64::MAX
        } else {
            self.clock.wall_unix_ms().max(limits.now_unix_ms)
        };
        let search = Search {
            limits,
            now_unix_ms,
            is_age_due,
        };
        let raft = self.consensus.raft.clone();
        let find = move || find_retention(&raft.view().blocking(), raft.storage(), &search);
        let tasks = &self.consensus.raft.context().tasks;
        let Ok(found) = tasks.spawn_blocking("retention", find).await else {
            return;
        };
        if let Some(retention) = found.filter(|it| it.cutoff.index > leading.proposed) {
            if !self.propose(retention).await {
                return;
            }
            leading.proposed = retention.cutoff.index;
        }
        if is_age_due {
            leading.expired_unix_ms = limits.expired_unix_ms;
        }
    }

    /// False if it is not in the log. It is not repeated otherwise: a full disk would not refuse that.
    async fn propose(&self, retention: Retention) -> bool {
        let context = self.consensus.raft.context();
        let was_full = self.consensus.raft.with_state(StateView::is_history_full);
        let proposal = Proposal {
            wall_unix_ms: context.os.clock.wall_unix_ms(),
            origin: context.name.clone(),
            principal: None,
            annotation: Annotation::default(),
            command: Command::Retention(retention),
        };
        let proposed = timeout(PROPOSE_TIMEOUT, self.consensus.propose(&proposal, None)).await;
        if matches!(proposed, Ok(Ok(_))) && !was_full && retention.limit == HistoryLimit::Size {
            tracing::info!(
                event = "history_full",
                first_index = retention.cutoff.index.get(),
                "the history has reached history_max_bytes: new records now replace the oldest ones"
            );
        }
        !matches!(
            proposed,
            Ok(Err(
                ProposeError::NotProposed(_) | ProposeError::DiskFull(..)
            ))
        )
    }
}

fn read_clocks(consensus: &Consensus) -> Reading {
    let clock = &consensus.raft.context().os.clock;
    Reading {
        monotonic: clock.monotonic(),
        wall_unix_ms: clock.wall_unix_ms(),
    }
}

/// The retention that removes more, if a limit is reached. Blocks.
fn find_retention(view: &StateView, storage: &Storage, search: &Search) -> Option<Retention> {
    let size = cutoff_for_size(view, storage, search).map(|it| (it, HistoryLimit::Size));
    let age = cutoff_for_age(view, search).map(|it| (it, HistoryLimit::Age));
    let (cutoff, limit) = size
        .into_iter()
        .chain(age)
        .max_by_key(|(cutoff, _)| cutoff.index)?;
    (cutoff.index > view.cutoff().index).then(|| view.retention(cutoff, limit))
}

fn cutoff_for_size(view: &StateView, storage: &Storage, search: &Search) -> Option<Cutoff> {
    let limits = search.limits;
    let recent_unix_ms = limits.now_unix_ms.saturating_sub(LARGEST_RECORD_GRACE_MS);
    let future_unix_ms = search.now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS);
    let mut cutoff =
        storage.cutoff_for_size(limits.max_bytes, &(recent_unix_ms..future_unix_ms))?;
    let earlier_unix_ms = view.cutoff().unix_ms;
    if earlier_unix_ms < future_unix_ms {
        cutoff.unix_ms = cutoff.unix_ms.max(earlier_unix_ms);
    }
    let newest = view.next_index().previous()?..view.next_index();
    (!view.has_only_retention(newest)).then_some(cutoff)
}

fn cutoff_for_age(view: &StateView, search: &Search) -> Option<Cutoff> {
    if !search.is_age_due {
        return None;
    }
    let unix_ms = search.limits.expired_unix_ms;
    // A damaged table is reported elsewhere. It goes when all its records have expired.
    let index = view.expired_end(unix_ms, search.now_unix_ms).ok()??;
    Some(Cutoff { index, unix_ms })
}
