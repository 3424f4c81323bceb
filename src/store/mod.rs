//! The operations of a node: write, read, list, read the log, show and change the cluster.
//! Independent of HTTP.
//!
//! # Invariants
//! - If an error occurs before [`Consensus::propose`], the outcome is `not_applied`. If it
//!   occurs later, the outcome is `unknown`, unless consensus has reported one.
//! - No call outlives its deadline.
//! - A linearizable read waits for a barrier that is taken after the request has arrived, and
//!   returns everything up to it.

mod admission;
mod blocking;
mod credentials;
pub mod erasure;
mod error;
mod journal;
mod leases;
mod locks;
mod members;
pub(crate) mod moment;
mod read;
mod receipt;
mod retained;
mod subscriptions;
mod suspension;
mod tokens;
mod undo;
pub(crate) mod valid_json;
mod write;
mod write_age;
mod writers;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_api_types::{HealthProblem, NodeHealth};
use bitacora_backups::Schedule;
use bitacora_config::{Config, TimingConfig};
use bitacora_consensus::archive::StateCopy;
use bitacora_consensus::identity::Identity;
use bitacora_consensus::{Consensus, Divergence};
use bitacora_os::{Os, lock};
use bitacora_tasks::Tasks;
use bitacora_telemetry::Metrics;
use bitacora_types::{NodeName, RaftId, Term};
use tokio::time::Instant;

pub use self::blocking::{STREAM_READ_TIMEOUT, into_batches};
pub use self::credentials::{Credentials, TokenLookup};
pub use self::error::{
    DiskShortage, ErrorCode, LeaseConflict, StoreError, UNKNOWN_OUTCOME_ADVICE, UndoError,
    WriteOutcome,
};
pub use self::leases::LeaseReport;
pub use self::locks::lock_key_range;
pub use self::members::{
    ChangeError, ChangePlan, ClusterHealth, Force, Liveness, MemberStatus, MembershipChange,
    TransferError,
};
pub use self::read::{Consistency, KeySearch, ListPage, ListQuery, ReadOutput, StateHead};
pub use self::receipt::{Receipt, VoterAck};
pub use self::retained::RetainedValues;
pub use self::subscriptions::{Subscriber, SubscriptionId, Topic};
pub use self::tokens::GRACE_DEFAULT;
pub use self::undo::{Revert, Undo};
pub use self::write::{Acks, WriteOptions, rejection_error};
pub use self::write_age::FirstAttempt;
pub use bitacora_backups::{Backup, BackupStatus, CORRUPT_BACKUP_ADVICE, Content, verify_chunks};
pub use bitacora_consensus::followers::{
    CatchUp, DiskSpace, LogSync, SnapshotProgress, SpaceLevel, VoteRecord,
};
pub use bitacora_consensus::members::addresses::configured_peer_urls;
pub use bitacora_consensus::members::bootstrap::new_cluster::StartupProgress;
pub use bitacora_consensus::raft::{
    Ack, Activity, BlockedApply, OutcomeCapture, TimelineAck, WriteTimeline,
};
pub use bitacora_consensus::transcript::Event;
pub use bitacora_consensus::{Member, Members, Role, Status};
pub use bitacora_state::{KeyChange, Load, ReadError, StateView, Token};

use self::erasure::JournalErasures;
use self::leases::LeaseDeadlines;
use self::subscriptions::Registry;
use self::writers::Writers;

/// What a node offers to clients. Clones share one store.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
    /// See [`Store::blocking`].
    may_block: bool,
}

struct Inner {
    consensus: Consensus,
    tasks: Tasks,
    /// Whether the disk had a state from the time since this node is a member.
    has_started_with_data: bool,
    refuses_writes: AtomicBool,
    backups: Option<Schedule>,
    credentials: Mutex<Arc<Credentials>>,
    backlog_max_bytes: u64,
    state_max_bytes: u64,
    os: Os,
    metrics: Arc<Metrics>,
    me: NodeName,
    leases: Arc<Mutex<LeaseDeadlines>>,
    subscriptions: Mutex<Registry>,
    /// `None` without a journal.
    journal_erasures: Mutex<Option<JournalErasures>>,
    writers: Mutex<Writers>,
    /// Lets only one large preload run at a time. Its memory is not known in advance, because it
    /// may delete the whole index from a copy of the state.
    large_preload: Mutex<()>,
}

/// Whether the state is from the time since this node is a member.
fn has_applied_own_membership(consensus: &Consensus) -> bool {
    let joined = consensus.cluster.identity().joined;
    let first_own = joined.map(|joined| joined.at).unwrap_or_default();
    consensus.raft.with_state(StateView::next_index) > first_own
}

/// Which node serves a request that needs the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// This node.
    Local,
    /// This other node.
    Forward(Arc<Member>),
}

/// The leader and the term, as this node knows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    term: Term,
    leader: Option<RaftId>,
}

impl Leadership {
    fn from_status(status: &Status) -> Self {
        Self {
            term: status.term,
            leader: status.leader,
        }
    }
}

impl Store {
    /// Creates a store on top of a running consensus, and starts its scheduled backups.
    pub fn new(
        consensus: Consensus,
        os: Os,
        config: &Config,
        metrics: &Arc<Metrics>,
        tasks: Tasks,
    ) -> Self {
        let me = consensus.cluster.identity().name.clone();
        let limits = &config.limits;
        let inner = Inner {
            has_started_with_data: has_applied_own_membership(&consensus),
            backups: Schedule::start(config, &consensus, &os, &tasks, metrics),
            consensus,
            tasks,
            credentials: Mutex::default(),
            large_preload: Mutex::default(),
            refuses_writes: AtomicBool::new(false),
            backlog_max_bytes: limits.backlog_max_bytes,
            state_max_bytes: limits.state_max_bytes,
            writers: Mutex::new(Writers::new(metrics)),
            os,
            metrics: metrics.clone(),
            me,
            leases: Arc::default(),
            subscriptions: Mutex::default(),
            journal_erasures: Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
            may_block: false,
        }
    }

    /// Updates the metrics that must be current at a scrape.
    pub fn update_metrics(&self) {
        self.inner.consensus.update_metrics_for_scrape();
    }

    /// Waits until this node knows a leader. If this node leads, waits until a majority responds.
    ///
    /// # Errors
    /// [`StoreError::NoLeader`] or [`StoreError::NoQuorum`] at the deadline.
    pub async fn route(&self, deadline: Instant) -> Result<Route, StoreError> {
        let is_decided = |status: &Status| self.route_for(status).is_some();
        let status = self
            .inner
            .consensus
            .raft
            .wait_for_status(deadline, is_decided)
            .await;
        match self.route_for(&status) {
            Some(route) => Ok(route),
            None if status.role == Role::Leader => Err(StoreError::NoQuorum),
            None => Err(StoreError::NoLeader),
        }
    }

    /// Like [`Store::route`], but without waiting.
    pub fn try_route(&self) -> Option<Route> {
        self.route_for(&self.inner.consensus.raft.status())
    }

    /// The route according to `status`; `None` if no node can serve the request now.
    fn route_for(&self, status: &Status) -> Option<Route> {
        let me = self.identity().node;
        // A leader that is transferring its leadership forwards to its successor.
        let target = if status.role == Role::Leader {
            status.successor
        } else {
            status.leader
        };
        if let Some(target) = target
            && target != me
        {
            let member = status.member(target)?;
            return Some(Route::Forward(member.clone()));
        }

        // A leader that cannot apply still gets requests: a discard may be what frees its disk.
        let may_propose = self.inner.consensus.trusts_own_data();
        let can_serve = may_propose && status.is_leader_with_quorum(self.leader_lease());
        can_serve.then_some(Route::Local)
    }

    /// This node's monotonic clock.
    pub fn monotonic_now(&self) -> Duration {
        self.inner.os.clock.monotonic()
    }

    /// This node's wall clock, in milliseconds since 1970.
    pub fn wall_unix_ms(&self) -> u64 {
        self.inner.os.clock.wall_unix_ms()
    }

    /// The current leader; `None` if it has been silent for longer than the longest election
    /// timeout.
    pub fn current_leader<'a>(&self, status: &'a Status) -> Option<&'a Arc<Member>> {
        self.inner.consensus.raft.active_leader(status)
    }

    /// Whether this node leads a majority, or has recently heard from a leader.
    pub fn has_leader(&self) -> bool {
        let status = self.status();
        self.current_leader(&status).is_some() && self.route_for(&status).is_some()
    }

    /// The leader and the term, as this node knows them.
    pub fn leadership(&self) -> Leadership {
        Leadership::from_status(&self.inner.consensus.raft.status())
    }

    /// Waits until a leader is known and it or the term differs from `before`, at most until
    /// `deadline`. Returns whether that happened: the new leader may serve what the old one
    /// refused.
    pub async fn wait_for_leader_change(&self, before: &Leadership, deadline: Instant) -> bool {
        let has_changed = |status: &Status| {
            let now = Leadership::from_status(status);
            now.leader.is_some() && now != *before
        };
        let raft = &self.inner.consensus.raft;
        let status = raft.wait_for_leader(deadline, has_changed).await;
        has_changed(&status)
    }

    /// The memory that the index of this node takes, roughly.
    pub fn state_bytes(&self) -> u64 {
        self.inner.consensus.raft.state_bytes()
    }

    /// Whether the index of this node has reached its limit.
    pub fn is_state_full(&self) -> bool {
        self.state_bytes() >= self.inner.state_max_bytes
    }

    /// The sizes and the damage of this node's tables.
    pub fn storage_usage(&self) -> bitacora_tables::Usage {
        self.inner.consensus.raft.storage().usage()
    }

    /// Why this node does not apply the next entry, if it cannot.
    pub fn blocked_apply(&self) -> Option<BlockedApply> {
        self.inner.consensus.raft.blocked_apply()
    }

    /// The free space that the leader's snapshot needs, if it has not fitted on this node's disk.
    pub fn snapshot_needed_bytes(&self) -> Option<u64> {
        let storage = self.inner.consensus.raft.storage();
        storage.wanted_bytes(self.next_index())
    }

    /// A sentence about the tenant that has recently written most; `None` unless this node leads.
    pub fn largest_writer(&self) -> Option<String> {
        if self.status().role != Role::Leader {
            return None;
        }
        lock(&self.inner.writers).describe_largest()
    }

    /// How much space this node's disk has.
    pub fn disk_space(&self) -> DiskSpace {
        self.inner.consensus.disks.local_space()
    }

    /// This node's state, as a backup. Needs no leader.
    ///
    /// # Errors
    /// [`StoreError::NoData`] if this node has not received the data of its cluster yet,
    /// [`StoreError::Diverged`] if it must not use its state, and [`StoreError::Internal`] if the
    /// header of the backup cannot be encoded.
    pub fn backup(&self, content: Content) -> Result<Backup, StoreError> {
        self.check_not_fenced()?;
        self.check_has_data()?;
        let copy = StateCopy::of_running(&self.inner.consensus.raft).ok_or(StoreError::NoData)?;
        Backup::new(copy, content, self.wall_unix_ms()).map_err(|error| StoreError::Internal {
            reason: error.to_string(),
        })
    }

    /// The state of the scheduled backups; `None` without `backup_dir`.
    pub fn backup_status(&self) -> Option<BackupStatus> {
        self.inner.backups.as_ref().map(Schedule::status)
    }

    /// See [`Schedule::save_last_entries`].
    pub async fn save_last_entries(&self) {
        if let Some(backups) = &self.inner.backups {
            backups.save_last_entries().await;
        }
    }

    /// The status of this node: role, term, members, progress.
    pub fn status(&self) -> Status {
        self.inner.consensus.raft.status()
    }

    /// The term in [`Store::status`].
    pub fn term(&self) -> Term {
        self.inner.consensus.raft.term()
    }

    /// What has just happened on this node.
    pub fn activity(&self) -> Activity {
        self.inner.consensus.raft.activity()
    }

    /// Adds an event to the transcript of this node.
    pub fn log_event(&self, event: &Event<'_>) {
        self.inner.consensus.raft.transcript().log(event);
    }

    /// The identity of this node in its cluster.
    pub fn identity(&self) -> &Identity {
        self.inner.consensus.cluster.identity()
    }

    /// The progress of the snapshot that this node is receiving, if any.
    pub fn incoming_snapshot(&self) -> Option<SnapshotProgress> {
        self.inner.consensus.raft.incoming_snapshot()
    }

    /// The progress of the snapshot that `member` is receiving, if any. The leader knows it for all
    /// members, any other node only for itself.
    pub fn snapshot_progress(&self, member: &Member) -> Option<SnapshotProgress> {
        if member.node == self.identity().node {
            return self.incoming_snapshot();
        }
        self.inner.consensus.raft.snapshot_progress(member.node)
    }

    /// The heartbeat interval and the election timeouts of this node.
    pub fn timing(&self) -> &TimingConfig {
        self.inner.consensus.raft.timing()
    }

    /// How long a silent member counts as reachable.
    pub fn leader_lease(&self) -> Duration {
        self.inner.consensus.raft.leader_lease()
    }

    /// The problems that this node has now.
    pub fn health(&self) -> NodeHealth {
        self.inner.consensus.health()
    }

    /// Whether this node can serve clients: its health allows that, it is in sync, and it has data.
    ///
    /// # Errors
    /// Returns the reason why the node is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        if let Some(problem) = self.health().serving_problem() {
            return Err(self.describe_problem(problem));
        }
        self.check_in_sync()?;
        self.check_has_data().map_err(|error| error.to_string())
    }

    /// A problem of this node as a sentence, with its details if it has any.
    fn describe_problem(&self, problem: HealthProblem) -> String {
        let details = match problem {
            HealthProblem::EntriesLost => self.describe_lost_entries(),
            HealthProblem::Rejoining | HealthProblem::StateDiverged => {
                Some(StoreError::Diverged.to_string())
            }
            HealthProblem::ApplyNeedsRepair | HealthProblem::ApplyNeedsSpace => self
                .blocked_apply()
                .map(|why| format!("{why}; run bitacora doctor")),
            HealthProblem::LeaderUnreachable => self.leader_call_error(),
            _ => None,
        };
        details.unwrap_or_else(|| format!("this node {problem}; run bitacora doctor"))
    }

    /// What is wrong with the state of this node.
    pub fn divergence(&self) -> &Divergence {
        self.inner.consensus.raft.divergence()
    }

    /// Checks that this node has caught up since its start, or has found the data of a member on its
    /// disk. Otherwise its state is empty, or arbitrarily old.
    ///
    /// # Errors
    /// [`StoreError::NoData`] if it has not.
    pub fn check_has_data(&self) -> Result<(), StoreError> {
        if self.inner.has_started_with_data {
            return Ok(());
        }
        if has_applied_own_membership(&self.inner.consensus) && self.staleness().is_some() {
            return Ok(());
        }
        Err(StoreError::NoData)
    }

    /// Checks that this node may use its state.
    ///
    /// # Errors
    /// [`StoreError::Diverged`] if the node is fenced.
    pub fn check_not_fenced(&self) -> Result<(), StoreError> {
        if self.divergence().is_fenced() {
            Err(StoreError::Diverged)
        } else {
            Ok(())
        }
    }

    /// Checks that this node may use its state, and that the state is not suspected to be wrong.
    ///
    /// # Errors
    /// [`StoreError::Diverged`] if the node is fenced, and otherwise [`StoreError::Disputed`] if
    /// its state is suspect.
    pub fn check_undisputed(&self) -> Result<(), StoreError> {
        self.check_not_fenced()?;
        if self.divergence().is_suspect() {
            Err(StoreError::Disputed)
        } else {
            Ok(())
        }
    }

    /// Why this node cannot call its leader, although heartbeats arrive.
    pub fn leader_call_error(&self) -> Option<String> {
        self.inner.consensus.raft.leader_call_error()
    }

    /// How long the oldest entry that is not on this node's disk has been waiting for it.
    pub fn sync_pending(&self) -> Option<Duration> {
        self.inner.consensus.raft.sync_pending()
    }

    /// Whether this node knows a leader with a majority, and has applied what is committed.
    ///
    /// # Errors
    /// Returns the reason why it does not.
    pub fn check_in_sync(&self) -> Result<(), String> {
        let status = self.status();
        let lease = self.leader_lease();
        let me = self.identity().node;
        if let Some(lost) = self.describe_lost_entries() {
            return Err(lost);
        }
        if !status.members.is_empty() && status.member(me).is_none() {
            let reason = "this node is not a member in the newest membership that it knows; if \
                          this does not change soon, check GET /v1/cluster of another node";
            return Err(reason.to_owned());
        }

        if status.role == Role::Leader {
            if status.is_leader_with_quorum(lease) {
                return Ok(());
            }
            let reason = "this node leads, but no majority of the voters responds; check the other \
                          nodes and the network";
            return Err(reason.to_owned());
        }
        self.check_follows_leader(&status, lease)
    }

    /// Checks that this node, which does not lead, has a leader and is at most two leases stale.
    fn check_follows_leader(&self, status: &Status, lease: Duration) -> Result<(), String> {
        if self.current_leader(status).is_none() {
            return Err(format!("no leader is known: {}", self.no_leader_reason()));
        }
        let Some(staleness) = self.inner.consensus.raft.staleness() else {
            let reason = "this node has not caught up with its leader yet; wait a moment";
            return Err(reason.to_owned());
        };
        if staleness <= lease.saturating_mul(2) {
            return Ok(());
        }

        let ms = staleness.as_millis();
        if status.applied < status.cluster_committed {
            Err(format!(
                "this node is {ms} ms behind its leader; wait a moment"
            ))
        } else {
            Err(format!(
                "no majority has responded to the leader for {ms} ms; check the other nodes and \
                 the network"
            ))
        }
    }

    /// What this node waits for while it knows no leader, as a sentence.
    pub fn no_leader_reason(&self) -> String {
        self.inner.consensus.cluster.leaderless_reason()
    }

    /// What this node's disk has lost, as a sentence.
    pub fn describe_lost_entries(&self) -> Option<String> {
        self.inner
            .consensus
            .cluster
            .lost_entries()
            .map(|lost| lost.to_string())
    }
}
