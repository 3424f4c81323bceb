//! The wall clocks that a leader and its followers exchange with each poll of the disk space.

use std::sync::Arc;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_types::whole_ms;

use super::DiskSpaceMonitor;
use crate::followers::{ClockSkew, LeaderClock};
use crate::status::{Member, Role, Status};

/// The clock in the last poll of a leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct PolledClock {
    pub(super) clock: LeaderClock,
    /// This node's monotonic time.
    pub(super) received: Duration,
}

impl DiskSpaceMonitor {
    /// The voters' wall clocks that this leader knows, in milliseconds since 1970.
    pub fn voter_clocks(&self, status: &Status) -> Vec<u64> {
        let context = self.raft.context();
        let now_ms = whole_ms(context.os.clock.monotonic());
        let clock = |voter: &Arc<Member>| {
            if voter.node == context.me.node {
                return Some(context.os.clock.wall_unix_ms());
            }
            Some(self.raft.followers().clock_origin_unix_ms(voter.node)?.saturating_add(now_ms))
        };
        status.members.iter().filter(|member| member.is_voter).filter_map(clock).collect()
    }

    /// Why this node's wall clock cannot tell the age of a record. `None` also until the first poll.
    pub fn clock_skew(&self) -> Option<ClockSkew> {
        let status = self.raft.status();
        let own = &self.raft.context().os.clock;
        // A new leader knows no other clock yet, except that of the previous leader.
        if status.role == Role::Leader && self.voter_clocks(&status).len() >= status.quorum {
            return self.leader_clock(&status).skew(own.wall_unix_ms());
        }
        let PolledClock { clock, received } = (*lock(&self.polled_clock))?;
        let elapsed_ms = whole_ms(own.monotonic().saturating_sub(received));
        clock.skew(own.wall_unix_ms().saturating_sub(elapsed_ms))
    }

    pub(super) fn leader_clock(&self, status: &Status) -> LeaderClock {
        LeaderClock::new(self.raft.context().os.clock.wall_unix_ms(), &self.voter_clocks(status))
    }
}
