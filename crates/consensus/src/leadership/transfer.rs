//! Transfers leadership to a given voter, or to the best one.
//! First the gate closes: this node accepts no new proposals, and those in flight get their
//! outcomes. Then openraft asks the successor to campaign, and all others to vote for it
//! although the leader is alive. New requests go to the successor, which refuses them until it
//! leads. They are sent again, so no request fails.
//!
//! # Invariants
//! - A proposal that was accepted before the gate closed still gets its outcome. A proposal that
//!   was refused is not in the log.
//! - The gate stays closed as long as openraft refuses proposals: until another node leads.
//! - A transfer ends with a response, at the latest at its deadline.

use std::cmp::Reverse;
use std::time::Duration;

use bitacora_peer::PeerError;
use bitacora_telemetry::metrics::OkOrError;
use bitacora_types::RaftId;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::Leadership;
use crate::control::{Hello, send_control_request};
use crate::followers::{MemberStatus, SpaceLevel};
use crate::status::{Role, Status};
use crate::transcript::Event;

/// How long proposals in flight may take before leadership is transferred anyway. A write that
/// takes longer gets its outcome from the successor.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout of the liveness probe, if another voter can lead instead.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// If a voter has missed this many more heartbeats than another one, it is asked last. It may have
/// just stopped, and the transfer would wait for it.
const MISSED_HEARTBEATS_MAX: u32 = 3;

/// Why leadership was not transferred.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader.
    #[error("this node does not lead")]
    NotLeader,
    /// No other voter has this id.
    #[error("node {0} is not another voter of this cluster")]
    NotAVoter(RaftId),
    /// No suitable voter responds and is nearly up to date.
    #[error(
        "no other voter responds and is up to date; GET /v1/cluster shows how far each one is \
         behind"
    )]
    NoEligibleVoter,
    /// Another transfer is in progress.
    #[error("leadership is already being transferred")]
    InProgress,
    /// The successor did not become the leader in time.
    #[error("the successor did not take over in time")]
    Timeout,
    /// There was an election, and this node won it.
    #[error("the successor did not take over, and this node was elected again")]
    Reelected,
}

/// The voters that can lead next, the best one first. They respond and are nearly up to date.
/// `tolerance`: how much longer than another one a voter may be silent.
fn rank_successors(mut voters: Vec<MemberStatus>, tolerance: Duration) -> Vec<RaftId> {
    voters.retain(|it| it.is_alive() && it.is_caught_up());
    // Compared with the newest response, not with the clock: if this node was suspended, all
    // responses seem to be late.
    let freshest = voters.iter().filter_map(|it| it.since_last_contact).min();
    let latest = freshest.unwrap_or_default().saturating_add(tolerance);
    voters.sort_by_key(|it| {
        (
            it.space_level != SpaceLevel::Enough,
            it.since_last_contact > Some(latest),
            Reverse(it.matched),
        )
    });
    voters.into_iter().map(|it| it.node).collect()
}

impl Leadership {
    /// Transfers leadership to `to`, or to the best voter. Waits until it leads, at most until
    /// `deadline`, and returns the new leader.
    ///
    /// # Errors
    /// After [`TransferError::Timeout`] this node accepts no proposals until there is an election,
    /// which the other nodes start by themselves. After any other error nothing has changed.
    pub async fn transfer(
        &self,
        to: Option<RaftId>,
        deadline: Instant,
    ) -> Result<RaftId, TransferError> {
        let status = self.raft.status();
        let now = Instant::now();
        if status.role == Role::Leader {
            let early = now + deadline.saturating_duration_since(now) / 4;
            self.raft
                .wait_for_inherited_leases(status.term, early)
                .await;
        }
        let status = self.raft.status();
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        let eligible = self.ranked_successors(&status, to)?;
        // This leader keeps serving while it waits for the responses.
        let half = deadline.saturating_duration_since(Instant::now()) / 2;
        let wait_max = if to.is_some() {
            half
        } else {
            PROBE_TIMEOUT.min(half)
        };
        let mut running = self.probe_successors(&status, eligible, wait_max).await;
        // If the caller names no successor, a slow one is better than none.
        running.retain(|(_, is_late)| to.is_none() || !is_late);
        running.sort_by_key(|(_, is_late)| *is_late);
        let successors: Vec<RaftId> = running.into_iter().map(|(node, _)| node).collect();
        let Some(first) = successors.first() else {
            return Err(TransferError::NoEligibleVoter);
        };
        if !self.raft.proposal_gate().close(*first) {
            return Err(TransferError::InProgress);
        }
        // In a task of its own: if the caller is cancelled, the gate must still open again.
        let this = self.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.raft
            .context()
            .tasks
            .spawn("hand-over", bitacora_tasks::OnError::Log, async move {
                let done = this.run_transfer(&status, &successors, deadline).await;
                let result = if done.is_ok() {
                    OkOrError::Ok
                } else {
                    OkOrError::Error
                };
                this.raft.context().metrics.raft.transfers.increment(result);
                // The caller may be gone.
                drop(sender.send(done));
                this.reopen_gate(&status).await;
                Ok::<(), std::convert::Infallible>(())
            });
        receiver.await.unwrap_or(Err(TransferError::Timeout))
    }

    /// The node that would lead next if [`Leadership::transfer`] were called now.
    ///
    /// # Errors
    /// The same as for [`Leadership::transfer`].
    pub fn successor(&self, to: Option<RaftId>) -> Result<RaftId, TransferError> {
        let status = self.raft.status();
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        if self.raft.proposal_gate().successor().is_some() {
            return Err(TransferError::InProgress);
        }
        let eligible = self.ranked_successors(&status, to)?;
        eligible
            .first()
            .copied()
            .ok_or(TransferError::NoEligibleVoter)
    }

    /// The voters that can lead next, the best one first: they respond and are nearly up to date.
    /// Voters that have not responded just now come later, and voters that are low on space come
    /// last.
    pub(super) fn ranked_successors(
        &self,
        status: &Status,
        to: Option<RaftId>,
    ) -> Result<Vec<RaftId>, TransferError> {
        let mut voters = self.member_statuses(status, self.raft.leader_lease());
        voters.retain(|it| it.is_voter && !it.is_leader && to.is_none_or(|to| it.node == to));
        if let Some(to) = to.filter(|_| voters.is_empty()) {
            return Err(TransferError::NotAVoter(to));
        }
        let tolerance = self
            .raft
            .context()
            .timing
            .heartbeat_interval
            .saturating_mul(MISSED_HEARTBEATS_MAX);
        Ok(rank_successors(voters, tolerance))
    }

    /// Probes each eligible voter. Returns the voters that run and are not fenced, and for each
    /// one whether its response was late. A slow voter can still lead.
    async fn probe_successors(
        &self,
        status: &Status,
        eligible: Vec<RaftId>,
        wait_max: Duration,
    ) -> Vec<(RaftId, bool)> {
        let probe = |node: RaftId| async move {
            let member = status.member(node)?;
            let request =
                send_control_request(&*self.raft.context().transport, &member.url, &Hello {});
            let response = timeout(wait_max, request).await;
            let runs = match &response {
                Ok(Ok(response)) => !response.body.is_fenced,
                Ok(Err(PeerError::Unreachable(_))) => false,
                Ok(Err(_)) | Err(_) => true,
            };
            runs.then_some((node, !matches!(response, Ok(Ok(_)))))
        };
        join_all(eligible.into_iter().map(probe))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn run_transfer(
        &self,
        before: &Status,
        successors: &[RaftId],
        deadline: Instant,
    ) -> Result<RaftId, TransferError> {
        self.raft
            .proposal_gate()
            .drain(deadline.min(Instant::now() + DRAIN_TIMEOUT))
            .await;
        let me = self.raft.context().me.node;
        // Any leader in a later term ends the transfer, also this node: the gate was closed for
        // this term only.
        let is_over = |status: &Status| status.term > before.term && status.leader.is_some();
        for to in successors {
            self.raft.proposal_gate().set_successor(*to);
            if let Some(successor) = before.member(*to) {
                self.raft
                    .context()
                    .transcript
                    .log(&Event::LeadershipTransfer(successor.into()));
            }
            // The successor first syncs the entries that it lacks, and its vote. If it has not
            // started an election after this time, the next one is asked.
            let sync = self.raft.followers().last_sync_latency(*to);
            let wait_max = self.raft.timing().election_timeout_min * 2 + sync * 3;
            if self
                .raft
                .transfer_leadership(*to, wait_max * 2)
                .await
                .is_err()
            {
                break;
            }
            let status = self
                .raft
                .wait_for_status(deadline.min(Instant::now() + wait_max), is_over)
                .await;
            if status.term > before.term || Instant::now() >= deadline {
                break;
            }
        }
        let status = self.raft.wait_for_status(deadline, is_over).await;
        match status.leader.filter(|_| is_over(&status)) {
            Some(leader) if leader == me => Err(TransferError::Reelected),
            Some(leader) => Ok(leader),
            None => Err(TransferError::Timeout),
        }
    }

    /// Opens the gate as soon as openraft accepts proposals again. It never does in a term in which
    /// it was asked to transfer leadership.
    async fn reopen_gate(&self, before: &Status) {
        let stop = self.raft.context().tasks.stop_token();
        let still_leads =
            |status: &Status| status.role == Role::Leader && status.term == before.term;
        while still_leads(&self.raft.status()) && !stop.is_requested() {
            let later = Instant::now() + self.raft.leader_lease();
            // Both branches are cancel-safe. The loop's condition checks for a stop.
            tokio::select! {
                _ = self.raft.wait_for_status(later, |status| !still_leads(status)) => {}
                () = stop.wait_until_requested() => {}
            }
        }
        self.raft.proposal_gate().open();
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::Index;

    use super::*;
    use crate::followers::Liveness;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn successors_are_ranked_by_space_liveness_and_log() {
        let voter = |node, silence, lag_entries: u64| MemberStatus {
            node: RaftId::new(node),
            since_last_contact: Some(ms(silence)),
            matched: Some(Index::new(20_000 - lag_entries)),
            lag_entries,
            ..MemberStatus::parse_shorthand_list("n1").remove(0)
        };
        let rank_successors = |voters: &[&MemberStatus]| {
            let best = rank_successors(voters.iter().copied().cloned().collect(), ms(300));
            best.into_iter().map(RaftId::get).collect::<Vec<_>>()
        };
        let behind = voter(2, 10, 1000);
        let caught_up = voter(3, 200, 0);
        assert_eq!(rank_successors(&[&behind, &caught_up]), [3, 2]);
        let late = voter(4, 900, 0);
        assert_eq!(rank_successors(&[&late, &behind]), [2, 4]);
        let short = MemberStatus {
            space_level: SpaceLevel::Deletes,
            ..voter(5, 0, 0)
        };
        assert_eq!(rank_successors(&[&short, &late, &behind]), [2, 4, 5]);
        assert_eq!(
            rank_successors(&[&voter(2, 800, 1000), &late]),
            [4, 2],
            "this node was suspended"
        );
        let silent = MemberStatus {
            liveness: Liveness::Suspect,
            ..caught_up
        };
        let stuck = MemberStatus {
            lag: Duration::from_mins(1),
            ..voter(7, 10, 5)
        };
        assert_eq!(
            rank_successors(&[&silent, &voter(6, 10, 10_001), &stuck]),
            [0; 0]
        );
    }
}
