//! When a leader transfers leadership, and when a follower campaigns at once.
//! A leader transfers leadership when it stops, when an operator asks for it, when its disk is
//! slow or low on space, and when the preferred leader returns. A follower campaigns at
//! once when its leader's process is gone.
//!
//! `slow_disk` and `low_space` are pure policies. One loop below collects observations for both and
//! executes their decisions.

mod absence;
mod disk_observations;
pub mod hand_over;
mod preferred;
mod short_disk;
mod slow_disk;

use std::sync::Arc;
use std::time::Duration;

use bitacora_tasks::OnError;
use tokio::time::Instant;

use self::disk_observations::{Action, DiskObservations};
use self::short_disk::ShortDisk;
use self::slow_disk::SlowDisk;
use super::disk_space::Disks;
use super::followers::{Liveness, MemberStatus, SpaceLevel};
use super::raft::Raft;
use super::raft::error::StartError;
use super::status::{Member, Role, Status};

/// How often a leader checks whether its disk is a reason to let another node lead.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long a leader with a slow disk tries to transfer leadership.
const SLOW_HAND_OVER: Duration = Duration::from_secs(2);
/// How long a leader that is low on disk space tries this with each voter.
const SHORT_HAND_OVER: Duration = Duration::from_secs(1);

/// The leadership of this node. Clones share state.
#[derive(Clone)]
pub struct Leadership {
    raft: Raft,
    disks: Disks,
}

impl Leadership {
    pub(super) fn new(raft: Raft, disks: Disks) -> Self {
        Self { raft, disks }
    }

    /// Starts to check whether this leader's disk is a reason to let another node lead.
    pub(super) fn watch(&self) {
        let this = self.clone();
        let stop = self.raft.context().tasks.stop();
        let watch = async move {
            let (mut slow, mut short) = (SlowDisk::default(), ShortDisk::default());
            let bound = this.raft.context().timing.slow_disk;
            while stop.pause(LOOK_EVERY).await {
                let now = this.raft.now();
                let Some(facts) = this.facts(now) else { continue };
                let action = slow.decide(&facts, bound, now);
                if let Some(action) = action.or_else(|| short.decide(&facts, now)) {
                    this.act(action).await;
                }
            }
            Ok::<(), StartError>(())
        };
        self.raft.context().tasks.spawn("leadership", OnError::StopNode, watch);
    }

    /// `None` if this node does not lead.
    fn facts(&self, now: Duration) -> Option<DiskObservations> {
        let (status, me) = (self.raft.status(), self.raft.context().me.node);
        if status.role != Role::Leader {
            return None;
        }
        let followers = self.raft.followers();
        // A disk that hangs completes nothing that could be measured. Then the oldest entry that
        // waits for it counts.
        let waits = followers.appended.behind(self.raft.wal().synced()).since;
        let waits = waits.map(|since| now.saturating_sub(since));
        let others = status.members.iter().filter(|it| it.is_voter && it.node != me);
        let room_of = |node| self.disks.of(node).map(|space| space.room);
        let others = others.filter(|it| room_of(it.node).is_none_or(|it| it == SpaceLevel::Enough));
        let took = |it: &Arc<Member>| Some((it.node, followers.pace(it.node, now)?));
        // A voter that was not asked yet may be low on space too.
        let room = |node| Some((node, room_of(node)?));
        let successors = self.successors(&status, None).unwrap_or_default();
        Some(DiskObservations {
            term: status.term,
            took: waits.max(followers.pace(me, now)).unwrap_or_default(),
            others_took: others.filter_map(took).collect(),
            room: self.disks.own().room,
            successors: successors.into_iter().filter_map(room).collect(),
        })
    }

    async fn act(&self, action: Action) {
        match action {
            Action::LeaveSlowDisk { to, took } => {
                let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
                tracing::warn!(
                    event = "disk_slow",
                    took_ms,
                    "this leader's disk is slow, and another voter's is not"
                );
                let deadline = Instant::now() + SLOW_HAND_OVER;
                if let Err(error) = self.hand_over(Some(to), deadline).await {
                    tracing::warn!(
                        event = "hand_over_failed",
                        %error,
                        "still leading with a slow disk"
                    );
                }
            }
            Action::LeaveShortDisk { to } => {
                for to in to {
                    tracing::warn!(
                        event = "disk_hand_over",
                        "another voter's disk has more space than that of this leader"
                    );
                    let deadline = Instant::now() + SHORT_HAND_OVER;
                    match self.hand_over(Some(to), deadline).await {
                        Ok(_) => return,
                        Err(error) => tracing::warn!(
                            event = "hand_over_failed",
                            %error,
                            "still leading with a disk that is low on space"
                        ),
                    }
                }
            }
        }
    }

    /// How long a member may be silent before it counts as gone.
    pub(super) fn patience(&self) -> Duration {
        self.raft.lease().saturating_mul(2).max(Duration::from_secs(1))
    }

    /// The members as this leader sees them. Members that responded to a message sent less than
    /// `recent` ago count as responsive now.
    pub fn seen(&self, status: &Status, recent: Duration) -> Vec<MemberStatus> {
        let (followers, me) = (self.raft.followers(), self.raft.context().me.node);
        let (matched, now) = (self.raft.matched(), self.raft.now());
        let last = status.last.map_or(0, |last| last.next().get());
        let tenure = followers.tenure(status.term, now);
        let seen = |member: &Arc<Member>| {
            let is_me = member.node == me;
            let matched = if is_me { status.last } else { matched.get(&member.node).copied() };
            let answered = followers.last_answer(member.node, status.term);
            let answered = if is_me { Some(now) } else { answered };
            let silence = answered.map(|asked| now.saturating_sub(asked));
            let lacks_since = followers.appended.behind(matched).since;
            let heard = match silence {
                _ if is_me => Liveness::Alive,
                Some(silence) if silence < recent => Liveness::Alive,
                silence if silence.unwrap_or(tenure) >= self.patience() => Liveness::Dead,
                _ => Liveness::Suspect,
            };
            MemberStatus {
                node: member.node,
                name: member.name.clone(),
                is_voter: member.is_voter,
                is_leader: is_me,
                heard,
                silence,
                room: self.disks.of(member.node).map_or(SpaceLevel::Enough, |space| space.room),
                matched,
                lag_entries: last.saturating_sub(matched.map_or(0, |has| has.next().get())),
                lag: lacks_since.map_or(Duration::ZERO, |since| now.saturating_sub(since)),
            }
        };
        status.members.iter().map(seen).collect()
    }
}
