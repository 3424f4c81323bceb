//! The wall clocks that a leader and its followers exchange with each poll.

use std::sync::Arc;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_types::whole_ms;
use tokio::time::{Instant, sleep};

use super::{Poller, ROUND_INTERVAL};
use crate::followers::{ClockSkew, LeaderClock};
use crate::status::{Member, Role, Status};

/// The clock in the last poll of a leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolledClock {
    pub(super) clock: LeaderClock,
    /// When the poll arrived, on this node's monotonic clock.
    pub(super) received: Duration,
}

impl Poller {
    /// The voters' wall clocks that this leader knows, in milliseconds since 1970.
    pub fn voter_clocks(&self, status: &Status) -> Vec<u64> {
        let context = self.raft.context();
        let now_ms = whole_ms(context.os.clock.monotonic());
        let clock_of = |voter: &Arc<Member>| {
            if voter.node == context.me.node {
                return Some(context.os.clock.wall_unix_ms());
            }
            let origin_unix_ms = self.raft.followers().clock_origin_unix_ms(voter.node)?;
            Some(origin_unix_ms.saturating_add(now_ms))
        };
        status
            .members
            .iter()
            .filter(|member| member.is_voter)
            .filter_map(clock_of)
            .collect()
    }

    /// Why this node's wall clock cannot tell the age of a record; `None` if it can.
    ///
    /// After a start, this waits for the first poll of the leader. Without a leader or a poll, the
    /// clock is trusted.
    pub async fn clock_skew(&self) -> Option<ClockSkew> {
        let deadline = Instant::now() + 2 * ROUND_INTERVAL;
        loop {
            let status = self.raft.status();
            if let Some(clock) = self.known_leader_clock(&status) {
                return clock.skew(self.raft.context().os.clock.wall_unix_ms());
            }
            if status.leader.is_none() || Instant::now() >= deadline {
                return None;
            }
            sleep(ROUND_INTERVAL / 5).await;
        }
    }

    /// The leader's clock now, extrapolated from its last poll if another node leads.
    fn known_leader_clock(&self, status: &Status) -> Option<LeaderClock> {
        // A new leader knows no other clock yet, except that of the previous leader.
        if status.role == Role::Leader && self.voter_clocks(status).len() >= status.quorum {
            return Some(self.leader_clock(status));
        }
        let PolledClock { clock, received } = (*lock(&self.inner.polled_clock))?;
        let now = self.raft.context().os.clock.monotonic();
        let elapsed = now.saturating_sub(received);
        Some(LeaderClock {
            unix_ms: clock.unix_ms.saturating_add(whole_ms(elapsed)),
            ..clock
        })
    }

    /// This node's clock, as it reports it while it leads.
    pub(super) fn leader_clock(&self, status: &Status) -> LeaderClock {
        LeaderClock::new(
            self.raft.context().os.clock.wall_unix_ms(),
            &self.voter_clocks(status),
        )
    }
}
