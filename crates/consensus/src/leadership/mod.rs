//! When a leader gives up leadership, and when a follower campaigns.
//!
//! A leader transfers leadership when it stops, when an operator asks for it, when the preferred
//! leader returns, and when `policy` decides so. A follower campaigns at once when its leader's
//! process is gone, and last if it cannot lead.

mod crash_detection;
mod policy;
mod preferred;
mod supervisor;
pub mod transfer;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_api::NodeHealth;
use tokio::time::Instant;

use super::disk_space::DiskSpaceMonitor;
use super::followers::{Liveness, MemberStatus};
use super::health::local_health;
use super::raft::Raft;
use super::status::{Member, Status};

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

    fn health(&self) -> NodeHealth {
        local_health(&self.raft, &self.disks)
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
            let health = if is_me {
                self.health()
            } else {
                followers.health(member.node).unwrap_or_default()
            };
            let seen = MemberStatus {
                node: member.node,
                name: member.name.clone(),
                is_voter: member.is_voter,
                is_leader: is_me,
                liveness,
                since_last_contact: silence,
                health,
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
