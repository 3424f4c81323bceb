//! Updates metrics, logs changes of the leader, and starts a snapshot when it is due.
//!
//! The monitor handles each change of role, term or leader immediately, and polls everything else
//! every 200 ms.

use std::time::Duration;

use bitacora_config::LogConfig;
use bitacora_tasks::OnError;
use bitacora_telemetry::metrics::{ElectionResult, MemberRole, RaftState};
use bitacora_types::{Index, RaftId, Term};

use super::Consensus;
use super::error::StartError;
use super::followers::ClusterHealth;
use super::status::{Role, Status};
use super::transcript::{Event, REMINDER_INTERVAL};

/// Maximum interval between two checks if no change is announced.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// A node that has known no leader since its start warns after this many election timeouts.
const START_LEASES: u32 = 5;

impl Consensus {
    pub(super) fn keep_watch(&self, log: LogConfig) {
        let (this, context) = (self.clone(), self.raft.context());
        let stop = context.tasks.stop();
        let mut changes = self.raft.changes();
        context.metrics.follower.show_timing(&context.timing);
        context.metrics.show_cluster(context.me.cluster, &context.name);
        let mut watch = Watch::new(self.raft.now());
        // Between two checks, a leader's last contact with a majority must not get too old.
        let interval = WATCH_INTERVAL.min(self.raft.lease() / 5);
        let watch = async move {
            while !stop.is_requested() {
                let status = this.raft.status();
                this.raft.note_acknowledged();
                watch.look(&this, &status);
                this.raft.forget_parts(status.applied).await;
                if this.raft.is_snapshot_due(&log, this.disks.own()) {
                    this.raft.make_snapshot().await;
                }
                // All branches are cancel-safe, and after each of them it is time for the next
                // check. The loop's condition checks for a stop. If no more changes are announced,
                // only the interval counts.
                tokio::select! {
                    true = changes.next() => {}
                    () = tokio::time::sleep(interval) => {}
                    () = stop.requested() => {}
                }
            }
            Ok::<(), StartError>(())
        };
        context.tasks.spawn("consensus-watch", OnError::StopNode, watch);
    }

    fn show(&self, status: &Status, now: Duration, floor: Option<Index>) {
        let metrics = &self.raft.context().metrics;
        let (raft, state) = (&metrics.raft, &metrics.state);
        let index = |index: Option<Index>| index.map_or(0, Index::get);
        raft.is_leader.set_bool(status.role == Role::Leader);
        raft.state.set_only(match status.role {
            Role::Leader => RaftState::Leader,
            Role::Follower => RaftState::Follower,
            Role::Candidate => RaftState::Candidate,
            Role::Learner => RaftState::Learner,
        });
        raft.term.set(status.term.get());
        raft.commit_index.set(index(status.committed));
        raft.applied_index.set(index(status.applied));
        raft.first_log_index.set(self.raft.log_start().get());
        raft.last_log_index.set(index(status.last));
        raft.snapshot_index.set(index(status.snapshot));
        let voters = status.voters();
        raft.members.set(MemberRole::Voter, voters as u64);
        raft.members.set(MemberRole::Learner, status.members.len().saturating_sub(voters) as u64);
        raft.quorum_size.set(if voters == 0 { 0 } else { status.quorum as u64 });
        let view = self.raft.view();
        state.keys.set(view.len() as u64);
        state.key_value_bytes.set(view.key_bytes().saturating_add(view.value_bytes()));
        state.size.set(self.raft.state_bytes());
        let incoming = self.raft.incoming_snapshot().unwrap_or_default();
        state.incoming_size.set(incoming.total);
        state.incoming_received.set(incoming.received);
        state.incoming_decoded.set(incoming.decoded);
        self.show_peers(status, now, floor);
    }

    /// Exports what this leader knows about its followers. On any other node these series are
    /// removed.
    fn show_peers(&self, status: &Status, now: Duration, floor: Option<Index>) {
        let (metrics, followers) = (&self.raft.context().metrics, self.raft.followers());
        if status.role != Role::Leader {
            metrics.show_peers(&[]);
            metrics.raft.voters_well.set(0);
            return;
        }
        let seen = self.leadership.seen(status, self.raft.lease());
        metrics.raft.voters_well.set(ClusterHealth::of(&seen).well as u64);
        let others = seen.iter().filter(|member| !member.is_leader);
        let index = |index: Option<Index>| index.map_or(0, Index::get);
        for member in others.clone() {
            let peer = metrics.peer(&member.name);
            // If a follower has not responded to this leader yet, it is assumed to have what was
            // committed when this leadership started.
            let at_least = member.matched.or(floor);
            let behind = followers.appended.behind(at_least);
            let age = behind.since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
            peer.match_index.set(index(member.matched));
            peer.lag_entries.set(index(status.last).saturating_sub(index(at_least)));
            peer.lag_bytes.set(behind.bytes);
            peer.lag_seconds.set_duration(age);
            let snapshot = followers.snapshot_to(member.node).unwrap_or_default();
            peer.snapshot_size.set(snapshot.total);
            peer.snapshot_received.set(snapshot.received);
            peer.snapshot_decoded.set(snapshot.decoded);
        }
        let names: Vec<_> = others.map(|member| &member.name).collect();
        metrics.show_peers(&names);
    }
}

/// What the last check found.
struct Watch {
    /// The last known leader and its term.
    leader: Option<(Term, RaftId)>,
    /// When the lack of a leader was last logged; `None` while there is one.
    warned_at: Option<Duration>,
    /// The term in which this node leads.
    leads: Option<Term>,
    /// The commit index when that leadership started.
    floor: Option<Index>,
    /// The term in which this node requests votes.
    asks: Option<Term>,
    /// While there is no leader: when one was last heard.
    lost: Option<Duration>,
    /// When this monitor started.
    began: Duration,
}

impl Watch {
    fn new(began: Duration) -> Self {
        let (leader, leads, floor, asks, lost) = (None, None, None, None, None);
        Self { leader, warned_at: None, leads, floor, asks, lost, began }
    }

    fn look(&mut self, consensus: &Consensus, status: &Status) {
        let now = consensus.raft.now();
        self.count_elections(status, consensus);
        self.count_silence(consensus, status, now);
        consensus.show(status, now, self.floor);
        match self.lost {
            None => self.log_leader(consensus, status),
            Some(lost) => self.warn_leaderless(consensus, status, now.saturating_sub(lost)),
        }
        let raft = &consensus.raft;
        raft.context().transcript.tick(status, raft.heartbeats_received(), now);
    }

    fn count_elections(&mut self, status: &Status, consensus: &Consensus) {
        let context = consensus.raft.context();
        let raft = &context.metrics.raft;
        let leads = (status.role == Role::Leader).then_some(status.term);
        let asks = consensus.raft.stands_in().filter(|_| status.role == Role::Candidate);
        if self.asks.is_some() && self.asks != asks && self.asks != leads {
            raft.elections.increment(ElectionResult::Lost);
        }
        if self.leads.is_some() && self.leads != leads {
            raft.stepdowns.increment();
            raft.leader_start.set(0);
        }
        if leads.is_some() && self.leads != leads {
            self.floor = status.committed;
            raft.elections.increment(ElectionResult::Won);
            raft.leader_start.set_unix_ms(context.os.clock.wall_unix_ms());
        }
        (self.leads, self.asks) = (leads, asks);
    }

    /// Measures the time without a leader, and counts missed heartbeats. openraft reports the last
    /// leader until it knows another candidate, even after hours of silence. Here a leader is lost
    /// when it is silent for longer than the longest election timeout.
    fn count_silence(&mut self, consensus: &Consensus, status: &Status, now: Duration) {
        let context = consensus.raft.context();
        let (raft, follower) = (&context.metrics.raft, &context.metrics.follower);
        let leads = status.role == Role::Leader;
        if leads {
            let is_alone = status.voters() == 1;
            let age = if is_alone { Some(Duration::ZERO) } else { status.quorum_age };
            consensus.raft.leads(now, age.map(|age| now.saturating_sub(age)));
        } else {
            follower.heartbeat_misses.add(consensus.raft.newly_missed(now));
        }
        // Also checked on a leader: a leader without a majority keeps its role, but leads nobody.
        let has_leader = consensus.raft.leader_now(status).is_some();
        raft.has_leader.set_bool(has_leader);
        if !has_leader {
            let sign = consensus.raft.last_sign();
            let lost = *self.lost.get_or_insert(sign.unwrap_or(self.began));
            raft.leaderless.set_duration(now.saturating_sub(lost));
            return;
        }
        raft.leaderless.set(0);
        // The time from the start of this process to its first leader counts too.
        let first = self.leader.is_none().then_some(self.began);
        if let Some(lost) = self.lost.take().or(first) {
            raft.election_duration.observe(now.saturating_sub(lost));
        }
    }

    /// Logs one line for each change of the leader, and when a lost leader is back.
    fn log_leader(&mut self, consensus: &Consensus, status: &Status) {
        let (context, term) = (consensus.raft.context(), status.term);
        let Some(leader) = status.leader() else { return };
        let (peer, is_me) = (leader.into(), leader.node == context.me.node);
        let was_lost = self.warned_at.take().is_some();
        let before = self.leader.replace((term, leader.node));
        if before != self.leader {
            // The first leader that this process sees is not a change.
            context.metrics.raft.leader_changes.add(u64::from(before.is_some()));
            context.transcript.log(&Event::LeaderElected { peer, term, is_me });
        } else if was_lost {
            context.transcript.log(&Event::LeaderBack { peer, is_me });
        }
    }

    /// Warns if there has been no leader with a majority for longer than an election takes.
    fn warn_leaderless(&mut self, consensus: &Consensus, status: &Status, since: Duration) {
        let (raft, now) = (&consensus.raft, consensus.raft.now());
        // After a start, the other nodes may still be starting.
        let grace = if self.leader.is_some() { raft.lease() } else { raft.lease() * START_LEASES };
        if since < grace || self.warned_at.is_some_and(|at| now < at + REMINDER_INTERVAL) {
            return;
        }
        self.warned_at = Some(now);
        let last = self.leader.and_then(|(_, leader)| status.member(leader));
        raft.context().transcript.log(&match status.role {
            Role::Leader => Event::MajorityLost { since },
            _ => Event::LeaderLost { last: last.map(Into::into), since },
        });
    }
}
