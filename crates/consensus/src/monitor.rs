//! Updates metrics, logs changes of the leader, and starts a snapshot when it is due.
//!
//! The monitor handles each change of role, term or leader immediately, and polls everything else
//! every 200 ms.

use std::time::Duration;

use bitacora_tasks::OnError;
use bitacora_telemetry::metrics::{ElectionResult, MemberRole, RaftState};
use bitacora_types::{Index, RaftId, Term};

use super::Consensus;
use super::followers::{ClusterHealth, MemberStatus};
use super::status::{Role, Status};
use super::transcript::{Event, REMINDER_INTERVAL};

/// Maximum interval between two checks if no change is announced.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node that has known no leader since its start warns after this many election timeouts.
const STARTUP_GRACE_LEASES: u32 = 5;

impl Consensus {
    pub(super) fn spawn_monitor(&self) {
        let context = self.raft.context();
        context.metrics.follower.set_timing_options(&context.timing);
        context
            .metrics
            .set_cluster_info(context.me.cluster, &context.name);
        let monitor = Monitor::new(self.raft.now());
        let task = self.clone().run_monitor(monitor);
        context
            .tasks
            .spawn_until_stopped("consensus-watch", OnError::StopNode, task);
    }

    /// Cancel-safe: a snapshot and the removal of chunks continue by themselves.
    async fn run_monitor(self, mut monitor: Monitor) {
        let mut changes = self.raft.watch_leadership();
        // Between two checks, a leader's last contact with a majority must not get too old.
        let interval = POLL_INTERVAL.min(self.raft.leader_lease() / 5);
        loop {
            let status = self.raft.status();
            self.raft.record_acknowledged();
            monitor.poll(&self, &status);
            self.raft.discard_obsolete_chunks(status.applied).await;
            if self.raft.is_snapshot_due(self.disks.local_space()) {
                self.raft.trigger_snapshot().await;
            }
            // Both branches are cancel-safe, and after each of them it is time for the next
            // check. If no more changes are announced, only the interval counts.
            tokio::select! {
                true = changes.next() => {}
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    /// On a leader, updates the metrics that must not wait for the next check: the acks of a write
    /// that has its receipt, and the voters that have just responded to a new leader.
    pub fn update_metrics_for_scrape(&self) {
        let status = self.raft.status();
        if status.role == Role::Leader {
            self.raft.update_followers_from_metrics();
            self.export_voters_and_acks(&status);
        }
    }

    /// Exports the healthy voters, and how many committed entries each follower has acknowledged.
    /// All members share and save these acknowledgements, so the count does not depend on who has
    /// led. Returns the statuses of the members.
    fn export_voters_and_acks(&self, status: &Status) -> Vec<MemberStatus> {
        let metrics = &self.raft.context().metrics;
        let statuses = self
            .leadership
            .member_statuses(status, self.raft.leader_lease());
        let health = ClusterHealth::from_members(&statuses);
        let raft = &metrics.raft;
        raft.voters_healthy.set(health.writable_voters as u64);
        raft.fault_tolerance.set(health.failure_tolerance() as u64);
        for follower in statuses.iter().filter(|member| !member.is_leader) {
            let acked = self.raft.last_acked_index_of(follower.node);
            let peer = metrics.peer(&follower.name);
            peer.acked_entries.set(self.entry_count(acked));
        }
        statuses
    }

    /// The number of entries of a log that ends at `last`.
    fn entry_count(&self, last: Option<Index>) -> u64 {
        last.map_or(0, |last| {
            self.raft.with_state(|view| view.entry_count(last))
        })
    }

    /// Exports the role of this node, the bounds of its log, and the size of the cluster.
    fn update_raft_metrics(&self, status: &Status) {
        let raft = &self.raft.context().metrics.raft;
        raft.is_leader.set_bool(status.role == Role::Leader);
        raft.state.set_one_hot(match status.role {
            Role::Leader => RaftState::Leader,
            Role::Follower => RaftState::Follower,
            Role::Candidate => RaftState::Candidate,
            Role::Learner => RaftState::Learner,
        });
        raft.term.set(status.term.get());
        raft.commit_index.set(index_or_zero(status.committed));
        raft.applied_index.set(index_or_zero(status.applied));
        raft.first_log_index
            .set(self.raft.wal().bounds().start().get());
        raft.last_log_index.set(index_or_zero(status.last));
        raft.snapshot_index.set(index_or_zero(status.snapshot));

        let voters = status.voter_count();
        raft.members.set(MemberRole::Voter, voters as u64);
        raft.members.set(
            MemberRole::Learner,
            status.members.len().saturating_sub(voters) as u64,
        );
        raft.quorum_size
            .set(if voters == 0 { 0 } else { status.quorum as u64 });
    }

    fn update_state_metrics(&self) {
        let state = &self.raft.context().metrics.state;
        let view = self.raft.view();
        state.diverged.set_bool(self.raft.divergence().is_suspect());
        state.keys.set(view.len() as u64);
        state
            .key_value_bytes
            .set(view.key_bytes().saturating_add(view.value_bytes()));
        state
            .apply_blocked
            .set_bool(self.raft.blocked_apply().is_some());
        state
            .history_start
            .set(view.history_start_unix_ms().unwrap_or_default() / 1000);
        state.size.set(self.raft.state_bytes());
    }

    /// Exports what this leader knows about its followers. On any other node these series are
    /// removed.
    fn update_peer_metrics(
        &self,
        status: &Status,
        now: Duration,
        committed_at_election: Option<Index>,
    ) {
        let metrics = &self.raft.context().metrics;
        if status.role != Role::Leader {
            metrics.set_visible_peers(&[]);
            metrics.raft.voters_healthy.set(0);
            metrics.raft.fault_tolerance.set(0);
            return;
        }
        let statuses = self.export_voters_and_acks(status);
        let followers = statuses.iter().filter(|member| !member.is_leader);
        for follower in followers.clone() {
            // If a follower has not responded to this leader yet, it is assumed to have what was
            // committed when this leadership started.
            let assumed_match = follower.matched.or(committed_at_election);
            self.update_follower_metrics(follower, assumed_match, status, now);
        }
        let names: Vec<_> = followers.map(|follower| &follower.name).collect();
        metrics.set_visible_peers(&names);
    }

    /// Exports the lag of one follower, and its snapshot transfer. The lag in seconds is measured
    /// from `assumed_match`.
    fn update_follower_metrics(
        &self,
        follower: &MemberStatus,
        assumed_match: Option<Index>,
        status: &Status,
        now: Duration,
    ) {
        let progress = self.raft.followers();
        let peer = self.raft.context().metrics.peer(&follower.name);
        let backlog = progress.appended.backlog_after(assumed_match);
        let lag = backlog
            .since
            .map_or(Duration::ZERO, |since| now.saturating_sub(since));
        let acked = self.raft.last_acked_index_of(follower.node);
        let lag_entries = self
            .entry_count(status.last)
            .saturating_sub(self.entry_count(follower.matched.max(acked)));
        peer.match_index.set(index_or_zero(follower.matched));
        peer.lag_entries.set(lag_entries);
        peer.lag_seconds.set_duration(lag);

        let snapshot = progress
            .snapshot_progress(follower.node)
            .unwrap_or_default();
        peer.snapshot_size.set(snapshot.total);
        peer.snapshot_received.set(snapshot.received);
        peer.snapshot_decoded.set(snapshot.decoded);
    }
}

fn index_or_zero(index: Option<Index>) -> u64 {
    index.map_or(0, Index::get)
}

/// What the last check found.
struct Monitor {
    /// The last known leader and its term.
    leader: Option<(Term, RaftId)>,
    /// When the lack of a leader was last logged; `None` while there is one.
    warned_at: Option<Duration>,
    /// The term in which this node leads.
    leader_term: Option<Term>,
    /// The commit index when that leadership started.
    committed_at_election: Option<Index>,
    /// The term in which this node requests votes.
    candidate_term: Option<Term>,
    /// While there is no leader: when one was last heard.
    leaderless_since: Option<Duration>,
    /// When this monitor started.
    started_at: Duration,
}

impl Monitor {
    fn new(started_at: Duration) -> Self {
        Self {
            leader: None,
            warned_at: None,
            leader_term: None,
            committed_at_election: None,
            candidate_term: None,
            leaderless_since: None,
            started_at,
        }
    }

    fn poll(&mut self, consensus: &Consensus, status: &Status) {
        let now = consensus.raft.now();
        self.count_elections(status, consensus);
        track_heartbeats(consensus, status, now);
        self.track_leaderless_time(consensus, status, now);
        consensus.update_raft_metrics(status);
        consensus.update_state_metrics();
        consensus.update_peer_metrics(status, now, self.committed_at_election);
        match self.leaderless_since {
            None => self.log_leader(consensus, status),
            Some(leaderless_since) => {
                self.warn_leaderless(consensus, status, now.saturating_sub(leaderless_since));
            }
        }
        let context = consensus.raft.context();
        let received = consensus.raft.heartbeats_received();
        context.transcript.tick(status, received, now);
        if !context.is_starting() {
            context.transcript.warn_about_outages(status, now);
        }
    }

    /// Counts the elections that this node has won or lost since the last check, and records the
    /// time and the commit index at which its leadership started.
    fn count_elections(&mut self, status: &Status, consensus: &Consensus) {
        let context = consensus.raft.context();
        let metrics = &context.metrics.raft;
        let leader_term = (status.role == Role::Leader).then_some(status.term);
        let candidate_term = match status.role {
            Role::Candidate => consensus.raft.candidate_term(),
            Role::Leader | Role::Follower | Role::Learner => None,
        };

        let has_candidacy_ended =
            self.candidate_term.is_some() && self.candidate_term != candidate_term;
        if has_candidacy_ended && self.candidate_term != leader_term {
            metrics.elections.increment(ElectionResult::Lost);
        }
        if self.leader_term != leader_term {
            if self.leader_term.is_some() {
                metrics.leader_start.set(0);
            }
            if leader_term.is_some() {
                self.committed_at_election = status.committed;
                metrics.elections.increment(ElectionResult::Won);
                metrics
                    .leader_start
                    .set_unix_ms(context.os.clock.wall_unix_ms());
            }
        }
        self.leader_term = leader_term;
        self.candidate_term = candidate_term;
    }

    /// Measures the time without a leader. openraft reports the last leader until it knows another
    /// candidate, even after hours of silence. Here a leader is lost when it is silent for longer
    /// than the longest election timeout.
    fn track_leaderless_time(&mut self, consensus: &Consensus, status: &Status, now: Duration) {
        let metrics = &consensus.raft.context().metrics.raft;
        // Also checked on a leader: a leader without a majority keeps its role, but leads nobody.
        let has_leader = consensus.raft.active_leader(status).is_some();
        metrics.has_leader.set_bool(has_leader);
        if !has_leader {
            let last_contact = consensus.raft.last_leader_contact();
            let leaderless_since = *self
                .leaderless_since
                .get_or_insert(last_contact.unwrap_or(self.started_at));
            metrics
                .leaderless
                .set_duration(now.saturating_sub(leaderless_since));
            return;
        }
        metrics.leaderless.set(0);
        // The time from the start of this process to its first leader counts too.
        let startup = self.leader.is_none().then_some(self.started_at);
        if let Some(leaderless_since) = self.leaderless_since.take().or(startup) {
            metrics
                .election_duration
                .observe(now.saturating_sub(leaderless_since));
        }
    }

    /// Logs one line for each change of the leader, and when a lost leader is back.
    fn log_leader(&mut self, consensus: &Consensus, status: &Status) {
        let context = consensus.raft.context();
        let term = status.term;
        let Some(leader) = status.leader() else {
            return;
        };
        let peer = leader.into();
        let is_me = leader.node == context.me.node;
        let was_lost = self.warned_at.take().is_some();
        let before = self.leader.replace((term, leader.node));
        if before != self.leader {
            // The first leader that this process sees is not a change.
            context
                .metrics
                .raft
                .leader_changes
                .add(u64::from(before.is_some()));
            context
                .transcript
                .log(&Event::LeaderElected { peer, term, is_me });
        } else if was_lost {
            context.transcript.log(&Event::LeaderBack { peer, is_me });
        }
    }

    /// Warns if there has been no leader with a majority for longer than an election takes.
    fn warn_leaderless(&mut self, consensus: &Consensus, status: &Status, since: Duration) {
        let raft = &consensus.raft;
        let now = consensus.raft.now();
        // After a start, the other nodes may still be starting.
        let has_known_a_leader = self.leader.is_some();
        let grace = if has_known_a_leader {
            raft.leader_lease()
        } else {
            raft.leader_lease() * STARTUP_GRACE_LEASES
        };
        let has_warned_recently = self
            .warned_at
            .is_some_and(|at| now < at + REMINDER_INTERVAL);
        if since < grace || has_warned_recently {
            return;
        }
        self.warned_at = Some(now);

        // An empty node learns the members, and so the leader, from its snapshot.
        if let Some(snapshot) = raft.incoming_snapshot()
            && status.members.is_empty()
        {
            tracing::info!(
                event = "catching_up",
                received_bytes = snapshot.received,
                total_bytes = snapshot.total,
                "receiving a snapshot from the leader"
            );
            return;
        }

        let event = if status.role == Role::Leader {
            Event::MajorityLost { since }
        } else {
            let last = self.leader.and_then(|(_, leader)| status.member(leader));
            Event::LeaderLost {
                last: last.map(Into::into),
                since,
            }
        };
        raft.context().transcript.log(&event);
    }
}

/// Counts the heartbeats that this node has missed. A leader expects none, and records its last
/// contact with a majority instead.
fn track_heartbeats(consensus: &Consensus, status: &Status, now: Duration) {
    let raft = &consensus.raft;
    if status.role != Role::Leader {
        let missed = raft.take_missed_heartbeats(now);
        raft.context().metrics.follower.heartbeat_misses.add(missed);
        return;
    }
    let last_contact = if status.voter_count() == 1 {
        Some(now)
    } else {
        status.quorum_age.map(|age| now.saturating_sub(age))
    };
    raft.record_quorum_contact(now, last_contact);
}
