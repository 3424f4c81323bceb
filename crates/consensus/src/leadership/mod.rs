//! When a leader transfers leadership, and when a follower campaigns at once.
//! A leader transfers leadership when it stops, when an operator asks for it, when its disk is
//! slow or low on space, when its links are broken, and when the preferred leader returns. A
//! follower campaigns at once when its leader's process is gone.
//!
//! `slow_disk` and `low_space` are pure policies. One loop below collects observations for both and
//! executes their decisions.

mod broken_links;
mod crash_detection;
mod disk_observations;
mod low_space;
mod preferred;
mod slow_disk;
pub mod transfer;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_tasks::OnError;
use tokio::time::Instant;

use self::disk_observations::{DiskAction, DiskObservations};
use self::low_space::LowSpacePolicy;
use self::slow_disk::SlowDiskPolicy;
use super::disk_space::DiskSpaceMonitor;
use super::followers::{Liveness, MemberStatus, SpaceLevel};
use super::raft::Raft;
use super::raft::error::StartError;
use super::status::{Member, Role, Status};

/// How often a leader checks whether its disk is a reason to let another node lead.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a leader with a slow disk tries to transfer leadership.
const SLOW_DISK_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leader that is low on disk space tries this with each voter.
const LOW_SPACE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The leadership of this node. Clones share state.
#[derive(Clone)]
pub struct Leadership {
    raft: Raft,
    disks: DiskSpaceMonitor,
    /// When this node last gave up leadership because of its links.
    stepped_down_at: Arc<Mutex<Option<Instant>>>,
}

impl Leadership {
    pub(super) fn new(raft: Raft, disks: DiskSpaceMonitor) -> Self {
        Self {
            raft,
            disks,
            stepped_down_at: Arc::default(),
        }
    }

    /// Starts to check whether this leader's disk is a reason to let another node lead.
    pub(super) fn spawn_disk_monitor(&self) {
        let this = self.clone();
        let stop = self.raft.context().tasks.stop_token();
        let watch = async move {
            let mut slow = SlowDiskPolicy::default();
            let mut low_space = LowSpacePolicy::default();
            let threshold = this.raft.context().timing.slow_disk_threshold;
            while stop.sleep(POLL_INTERVAL).await {
                let now = this.raft.now();
                let Some(observations) = this.observe_disks(now) else {
                    continue;
                };
                let action = slow.decide(&observations, threshold, now);
                if let Some(action) = action.or_else(|| low_space.decide(&observations, now)) {
                    this.execute(action).await;
                }
            }
            Ok::<(), StartError>(())
        };
        self.raft
            .context()
            .tasks
            .spawn("leadership", OnError::StopNode, watch);
    }

    /// `None` if this node does not lead.
    fn observe_disks(&self, now: Duration) -> Option<DiskObservations> {
        let status = self.raft.status();
        let me = self.raft.context().me.node;
        if status.role != Role::Leader {
            return None;
        }
        let followers = self.raft.followers();
        // A disk that hangs completes nothing that could be measured. Then the oldest entry that
        // waits for it counts.
        let waits = self.raft.sync_pending();
        let others = status
            .members
            .iter()
            .filter(|it| it.is_voter && it.node != me);
        let space_level = |node| self.disks.member_space(node).map(|space| space.level);
        let others =
            others.filter(|it| space_level(it.node).is_none_or(|it| it == SpaceLevel::Enough));
        let sync_latency =
            |it: &Arc<Member>| Some((it.node, followers.median_sync_latency(it.node, now)?));
        // A voter that was not asked yet may be low on space too.
        let with_level = |node| Some((node, space_level(node)?));
        let successors = self.ranked_successors(&status, None).unwrap_or_default();
        Some(DiskObservations {
            term: status.term,
            sync_latency: waits
                .max(followers.median_sync_latency(me, now))
                .unwrap_or_default(),
            peer_latencies: others.filter_map(sync_latency).collect(),
            space_level: self.disks.local_space().level,
            successors: successors.into_iter().filter_map(with_level).collect(),
        })
    }

    async fn execute(&self, action: DiskAction) {
        match action {
            DiskAction::TransferForSlowDisk { to, sync_latency } => {
                let took_ms = u64::try_from(sync_latency.as_millis()).unwrap_or(u64::MAX);
                tracing::warn!(
                    event = "disk_slow",
                    took_ms,
                    "this leader's disk is slow, and another voter's is not"
                );
                let deadline = Instant::now() + SLOW_DISK_TRANSFER_TIMEOUT;
                if let Err(error) = self.transfer(Some(to), deadline).await {
                    tracing::warn!(
                        event = "transfer_failed",
                        %error,
                        "still leading with a slow disk"
                    );
                }
            }
            DiskAction::TransferForLowSpace { to } => {
                for to in to {
                    tracing::warn!(
                        event = "slow_disk_transfer",
                        "another voter's disk has more space than that of this leader"
                    );
                    let deadline = Instant::now() + LOW_SPACE_TRANSFER_TIMEOUT;
                    match self.transfer(Some(to), deadline).await {
                        Ok(_) => return,
                        Err(error) => tracing::warn!(
                            event = "transfer_failed",
                            %error,
                            "still leading with a disk that is low on space"
                        ),
                    }
                }
            }
        }
    }

    /// How long a member may be silent before it counts as gone.
    pub(super) fn dead_member_timeout(&self) -> Duration {
        self.raft
            .leader_lease()
            .saturating_mul(2)
            .max(Duration::from_secs(1))
    }

    /// The members as this leader sees them. Members that responded to a message sent less than
    /// `recent` ago count as responsive now.
    pub fn member_statuses(&self, status: &Status, recent: Duration) -> Vec<MemberStatus> {
        let followers = self.raft.followers();
        let me = self.raft.context().me.node;
        let matched = self.raft.match_indexes();
        let now = self.raft.now();
        let last = status.last.map_or(0, |last| last.next().get());
        let tenure = followers.time_as_leader(status.term, now);
        let member_status = |member: &Arc<Member>| {
            let is_me = member.node == me;
            let matched = if is_me {
                status.last
            } else {
                matched.get(&member.node).copied()
            };
            let last_contact = followers.last_contact(member.node, status.term);
            let last_contact = if is_me { Some(now) } else { last_contact };
            let silence = last_contact.map(|sent_at| now.saturating_sub(sent_at));
            let lacks_since = followers.appended.backlog_after(matched).since;
            let liveness = match silence {
                _ if is_me => Liveness::Alive,
                Some(silence) if silence < recent => Liveness::Alive,
                silence if silence.unwrap_or(tenure) >= self.dead_member_timeout() => {
                    Liveness::Dead
                }
                _ => Liveness::Suspect,
            };
            let seen = MemberStatus {
                node: member.node,
                name: member.name.clone(),
                is_voter: member.is_voter,
                is_leader: is_me,
                liveness,
                since_last_contact: silence,
                space_level: self
                    .disks
                    .member_space(member.node)
                    .map_or(SpaceLevel::Enough, |space| space.level),
                matched,
                lag_entries: last.saturating_sub(matched.map_or(0, |has| has.next().get())),
                lag: lacks_since.map_or(Duration::ZERO, |since| now.saturating_sub(since)),
                lag_bytes: followers.appended.bytes_between(matched, status.committed),
                is_blocked: followers
                    .links
                    .is_blocked(member.node, now.saturating_sub(self.raft.leader_lease())),
                catch_up: None,
            };
            let is_behind = seen.is_alive() && seen.lag_entries > 0 && !seen.is_ready_to_vote();
            let lag = is_behind.then_some(seen.lag_entries);
            MemberStatus {
                catch_up: followers.observe_catch_up(member.node, lag, now),
                ..seen
            }
        };
        status.members.iter().map(member_status).collect()
    }
}
