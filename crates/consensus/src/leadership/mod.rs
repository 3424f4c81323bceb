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

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_api_types::{HealthProblem, NodeHealth};
use bitacora_types::Index;
use tokio::time::Instant;

use super::disk_space::DiskSpaceMonitor;
use super::followers::{Liveness, MemberStatus};
use super::health::local_health;
use super::poll::Poller;
use super::raft::Raft;
use super::status::{Member, Status};

/// The leadership of this node. Clones share state.
#[derive(Clone)]
pub struct Leadership {
    raft: Raft,
    disks: DiskSpaceMonitor,
    poller: Poller,
    /// When this node last gave up leadership because of its links.
    stepped_down_at: Arc<Mutex<Option<Instant>>>,
    /// Whether this node stops as soon as it has transferred leadership.
    is_leaving: Arc<AtomicBool>,
}

impl Leadership {
    pub(super) fn new(raft: Raft, disks: DiskSpaceMonitor, poller: Poller) -> Self {
        Self {
            raft,
            disks,
            poller,
            stepped_down_at: Arc::default(),
            is_leaving: Arc::default(),
        }
    }

    fn health(&self) -> NodeHealth {
        local_health(&self.raft, &self.disks)
    }

    /// Reports this node as stopping from now on, so that no check counts on it. Its own decisions
    /// do not change yet: it still serves, and needs a successor as fit as itself.
    pub fn announce_stop(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// The health that this node shows as a member.
    pub(super) fn announced_health(&self) -> NodeHealth {
        let mut health = self.health();
        if self.is_leaving.load(Ordering::Relaxed) {
            health.extend([HealthProblem::Stopping]);
        }
        health
    }

    /// Starts no election for `duration`, because this node is about to stop. It still votes.
    pub fn pause_campaigns(&self, duration: Duration) {
        self.raft.pause_campaigns(duration);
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
        let match_indexes = self.raft.match_indexes();
        let now = self.raft.now();
        let survey = Survey {
            status,
            now,
            tenure: self.raft.followers().time_as_leader(status.term, now),
            recent,
        };
        status
            .members
            .iter()
            .map(|member| {
                let matched = if member.node == self.raft.context().me.node {
                    status.last
                } else {
                    match_indexes.get(&member.node).copied()
                };
                self.member_status(member, matched, &survey)
            })
            .collect()
    }

    /// The status of a member that has the entries up to `matched`. Also updates the estimate of
    /// when it will have caught up.
    fn member_status(
        &self,
        member: &Member,
        matched: Option<Index>,
        survey: &Survey<'_>,
    ) -> MemberStatus {
        let &Survey { status, now, .. } = survey;
        let followers = self.raft.followers();
        let is_me = member.node == self.raft.context().me.node;

        let silence = if is_me {
            Some(Duration::ZERO)
        } else {
            let last_contact = followers.last_contact(member.node, status.term);
            last_contact.map(|sent_at| now.saturating_sub(sent_at))
        };
        // A member that has never responded to this leader has been silent for its whole tenure.
        let liveness = if is_me || silence.is_some_and(|silence| silence < survey.recent) {
            Liveness::Alive
        } else if silence.unwrap_or(survey.tenure) >= self.dead_member_timeout() {
            Liveness::Dead
        } else {
            Liveness::Suspect
        };

        let oldest_missing_entry_at = followers.appended.backlog_after(matched).since;
        let health = if is_me {
            self.announced_health()
        } else {
            followers.health(member.node).unwrap_or_default()
        };
        let polled_at = if is_me {
            Some(now)
        } else {
            followers.polled_at(member.node)
        };
        let one_lease_ago = now.saturating_sub(self.raft.leader_lease());
        let mut seen = MemberStatus {
            node: member.node,
            name: member.name.clone(),
            is_voter: member.is_voter,
            is_leader: is_me,
            liveness,
            since_last_contact: silence,
            health,
            health_age: polled_at.map(|sent_at| now.saturating_sub(sent_at)),
            links: followers.reported_links(member.node).unwrap_or_default(),
            matched,
            lag_entries: entry_count(status.last).saturating_sub(entry_count(matched)),
            lag: oldest_missing_entry_at.map_or(Duration::ZERO, |since| now.saturating_sub(since)),
            lag_bytes: followers.appended.bytes_between(matched, status.committed),
            is_blocked: followers.links.is_blocked(member.node, one_lease_ago),
            is_unpollable: followers.is_unpollable(member.node),
            catch_up: None,
        };

        let is_behind = seen.is_alive() && seen.lag_entries > 0 && !seen.is_ready_to_vote();
        let lag_entries = is_behind.then_some(seen.lag_entries);
        seen.catch_up = followers.observe_catch_up(member.node, lag_entries, now);
        seen
    }
}

/// What is the same for all members in one call of [`Leadership::member_statuses`].
struct Survey<'a> {
    status: &'a Status,
    now: Duration,
    /// How long this node has led. A member that has never responded has been silent for so long.
    tenure: Duration,
    /// A member that has been silent for less than this is alive.
    recent: Duration,
}

/// The number of entries in a log that ends at `last`.
fn entry_count(last: Option<Index>) -> u64 {
    last.map_or(0, |last| last.next().get())
}
