//! Transfers leadership to a given voter, or to the best one.
//!
//! First the gate closes: this node accepts no new proposals, and those in flight get their
//! outcomes. Then openraft asks the successor to campaign, and all others to vote for it
//! although the leader is alive. New requests go to the successor, which refuses them until it
//! leads. They are sent again, so no request fails.
//!
//! # Invariants
//! - A proposal that was accepted before the gate closed still gets its outcome. A proposal that
//!   was refused is not in the log.
//! - The gate stays closed as long as openraft refuses proposals: until another node leads.
//! - A leader that can lead never transfers leadership to a voter that has reported that it cannot.
//! - A transfer ends with a response, at the latest at its deadline.

use std::cmp::Reverse;
use std::time::Duration;

use bitacora_api_types::{Fitness, HealthProblem, NodeHealth};
use bitacora_tasks::OnError;
use bitacora_telemetry::metrics::OkOrError;
use bitacora_types::{NodeName, RaftId};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Leadership;
use crate::followers::MemberStatus;
use crate::status::{Role, Status};
use crate::transcript::Event;

/// How long proposals in flight may take before leadership is transferred anyway. A write that
/// takes longer gets its outcome from the successor.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a transfer waits for the report of a voter, if another one can lead instead.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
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
    /// The best voter that responds would serve less than this leader.
    #[error("{name} {problem}, so it would serve less than this leader; run bitacora doctor")]
    Unfit {
        /// That voter.
        name: NodeName,
        /// Its worst problem.
        problem: HealthProblem,
    },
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

/// The voters other than the leader that respond and are nearly up to date, the best successor
/// first. `tolerance` is how much longer than another one a voter may be silent.
fn rank_successors(mut members: Vec<MemberStatus>, tolerance: Duration) -> Vec<MemberStatus> {
    members.retain(|member| {
        member.is_voter && !member.is_leader && member.is_alive() && member.is_caught_up()
    });
    // Compared with the newest response, not with the clock: if this node was suspended, all
    // responses seem to be late.
    let freshest = members
        .iter()
        .filter_map(|voter| voter.since_last_contact)
        .min();
    let latest = freshest.unwrap_or_default().saturating_add(tolerance);
    members.sort_by_key(|voter| {
        (
            Reverse(voter.health.fitness()),
            voter.since_last_contact > Some(latest),
            voter.health.worst_problem().is_some(),
            voter.links.values().filter(|is_up| !**is_up).count(),
            Reverse(voter.matched),
        )
    });
    members
}

/// The least fitness that a successor of this leader must have. `to` is the voter that the caller
/// has named, if any.
fn fitness_min(leader: &NodeHealth, to: Option<RaftId>) -> Fitness {
    let wanted = match to {
        // A voter that is less fit would give leadership back at once.
        Some(_) => leader.fitness(),
        // The leader may be about to leave, so a voter with a full disk is better than none.
        None => leader.fitness().min(Fitness::ReadsOnly),
    };
    wanted.max(Fitness::Fenced)
}

/// Those of the ranked `voters` that have at least this fitness.
///
/// # Errors
/// [`TransferError::Unfit`] if none of the voters has, and [`TransferError::NoEligibleVoter`] if
/// there are none.
fn fit_successors(
    voters: &[MemberStatus],
    fitness_min: Fitness,
) -> Result<Vec<RaftId>, TransferError> {
    let fit: Vec<_> = voters
        .iter()
        .filter(|voter| voter.health.fitness() >= fitness_min)
        .map(|voter| voter.node)
        .collect();
    if !fit.is_empty() {
        return Ok(fit);
    }
    if let Some(best) = voters.first()
        && let Some(problem) = best.health.worst_problem()
    {
        let name = best.name.clone();
        return Err(TransferError::Unfit { name, problem });
    }
    Err(TransferError::NoEligibleVoter)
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
            let lease_deadline = now + deadline.saturating_duration_since(now) / 4;
            self.raft
                .wait_for_inherited_leases(status.term, lease_deadline)
                .await;
        }

        let status = self.raft.status();
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        let successors = self.choose_successors(&status, to, deadline).await?;
        let Some(first) = successors.first() else {
            return Err(TransferError::NoEligibleVoter);
        };
        if !self.raft.proposal_gate().close(*first) {
            return Err(TransferError::InProgress);
        }
        let result = self.spawn_transfer(status, successors, deadline).await;
        // The task is dropped without a result only when the node stops.
        result.unwrap_or(Err(TransferError::Timeout))
    }

    /// Runs the transfer in a task of its own, so that the gate opens again even if the caller is
    /// cancelled. The gate must be closed.
    fn spawn_transfer(
        &self,
        status: Status,
        successors: Vec<RaftId>,
        deadline: Instant,
    ) -> oneshot::Receiver<Result<RaftId, TransferError>> {
        let this = self.clone();
        let (sender, receiver) = oneshot::channel();
        let tasks = &self.raft.context().tasks;
        tasks.spawn("hand-over", OnError::Log, async move {
            let result = this.run_transfer(&status, &successors, deadline).await;
            let label = if result.is_ok() {
                OkOrError::Ok
            } else {
                OkOrError::Error
            };
            this.raft.context().metrics.raft.transfers.increment(label);
            // The caller may be gone.
            drop(sender.send(result));
            this.reopen_gate(&status).await;
        });
        receiver
    }

    /// The node that would lead next if [`Leadership::transfer`] were called now.
    ///
    /// # Errors
    /// This node does not lead, a transfer is in progress, `to` is not another voter, or no
    /// candidate responds, is up to date and may lead.
    pub fn successor(&self, to: Option<RaftId>) -> Result<RaftId, TransferError> {
        let status = self.raft.status();
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        if self.raft.proposal_gate().successor().is_some() {
            return Err(TransferError::InProgress);
        }
        let candidates = self.candidates(&status, to)?;
        let successors = fit_successors(&candidates, fitness_min(&self.health(), to))?;
        successors
            .first()
            .copied()
            .ok_or(TransferError::NoEligibleVoter)
    }

    /// See [`rank_successors`].
    pub(super) fn rank_successors(&self, members: Vec<MemberStatus>) -> Vec<MemberStatus> {
        let heartbeat_interval = self.raft.timing().heartbeat_interval;
        rank_successors(
            members,
            heartbeat_interval.saturating_mul(MISSED_HEARTBEATS_MAX),
        )
    }

    /// The ranked successors, whatever their health. With `to`, only that one.
    fn candidates(
        &self,
        status: &Status,
        to: Option<RaftId>,
    ) -> Result<Vec<MemberStatus>, TransferError> {
        let mut members = self.member_statuses(status, self.raft.leader_lease());
        if let Some(to) = to {
            members.retain(|member| member.node == to && member.is_voter && !member.is_leader);
            if members.is_empty() {
                return Err(TransferError::NotAVoter(to));
            }
        }
        Ok(self.rank_successors(members))
    }

    /// Waits for the next round of the poll, because the last reports may be a second old. Returns
    /// the voters that may take over, in the order in which to ask them. This leader keeps serving
    /// meanwhile.
    async fn choose_successors(
        &self,
        status: &Status,
        to: Option<RaftId>,
        deadline: Instant,
    ) -> Result<Vec<RaftId>, TransferError> {
        let candidates = self.candidates(status, to)?;
        let half_remaining = deadline.saturating_duration_since(Instant::now()) / 2;
        let wait_max = match to {
            Some(_) => half_remaining,
            None => REPORT_TIMEOUT.min(half_remaining),
        };
        let nodes: Vec<_> = candidates.iter().map(|voter| voter.node).collect();
        let requested_at = self.poller.await_round(&nodes, wait_max).await;

        let followers = self.raft.followers();
        let mut responsive = Vec::new();
        let mut late = Vec::new();
        for mut voter in candidates {
            voter.health = followers.health(voter.node).unwrap_or_default();
            match followers.poll_outcome(voter.node, requested_at) {
                Some(Ok(())) => responsive.push(voter),
                Some(Err(failure)) if failure.is_absent => {}
                // If the caller names no successor, a slow one is better than none.
                _ if to.is_none() => late.push(voter),
                _ => {}
            }
        }
        let ranked = [self.rank_successors(responsive), self.rank_successors(late)].concat();
        fit_successors(&ranked, fitness_min(&self.health(), to))
    }

    /// Lets the proposals in flight finish, and then asks one successor after the other, until an
    /// election begins. Returns the new leader.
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
            let sync_latency = self.raft.followers().last_sync_latency(*to);
            let wait_max = self.raft.timing().election_timeout_min * 2 + sync_latency * 3;
            let requested = self.raft.transfer_leadership(*to, wait_max * 2).await;
            if requested.is_err() {
                // openraft has stopped.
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
        if !is_over(&status) {
            return Err(TransferError::Timeout);
        }
        match status.leader {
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
    fn successors_are_ranked_by_health_liveness_and_log() {
        let voter = |node, silence, lag_entries: u64| MemberStatus {
            node: RaftId::new(node),
            since_last_contact: Some(ms(silence)),
            matched: Some(Index::new(20_000 - lag_entries)),
            lag_entries,
            ..MemberStatus::parse_shorthand_list("n1").remove(0)
        };
        let rank_successors = |voters: &[&MemberStatus]| {
            let best = rank_successors(voters.iter().copied().cloned().collect(), ms(300));
            best.iter()
                .map(|voter| voter.node.get())
                .collect::<Vec<_>>()
        };
        let behind = voter(2, 10, 1000);
        let caught_up = voter(3, 200, 0);
        assert_eq!(rank_successors(&[&behind, &caught_up]), [3, 2]);
        let late = voter(4, 900, 0);
        assert_eq!(rank_successors(&[&late, &behind]), [2, 4]);
        let short = MemberStatus {
            health: NodeHealth::from_iter([HealthProblem::DiskLow]),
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

    /// The leader `n1` stops. `n2` has this problem, and the longest log.
    fn successors_at_a_restart(
        n1: &[HealthProblem],
        n2: HealthProblem,
        n3: &[HealthProblem],
    ) -> Vec<u64> {
        let mut members = MemberStatus::parse_shorthand_list("n1* n2 n3");
        members[1].health.extend([n2]);
        members[1].matched = Some(Index::new(2));
        members[2].health.extend(n3.iter().copied());
        members[2].matched = Some(Index::new(1));
        let leader = n1.iter().copied().collect();
        let successors = fit_successors(
            &rank_successors(members, ms(300)),
            fitness_min(&leader, None),
        );
        successors
            .unwrap_or_default()
            .into_iter()
            .map(RaftId::get)
            .collect()
    }

    #[test]
    fn a_leader_that_restarts_prefers_a_well_voter_and_never_one_that_serves_less() {
        use HealthProblem::*;
        // The successors if only n2 has the problem, if both followers have it, and if all do.
        let table: [(HealthProblem, [&[u64]; 3]); 12] = [
            (DiskFailed, [&[3], &[], &[]]),
            (EntriesLost, [&[3], &[], &[]]),
            (Rejoining, [&[3], &[], &[]]),
            (DiskUnconfirmed, [&[3], &[], &[]]),
            (Stopping, [&[3], &[], &[]]),
            (StateDiverged, [&[3], &[], &[2, 3]]),
            (ApplyNeedsRepair, [&[3], &[], &[2, 3]]),
            (ApplyNeedsSpace, [&[3], &[], &[2, 3]]),
            (DiskFull, [&[3, 2], &[2, 3], &[2, 3]]),
            (DiskLow, [&[3, 2], &[2, 3], &[2, 3]]),
            (LeaderUnreachable, [&[3, 2], &[2, 3], &[2, 3]]),
            (MemoryHigh, [&[3, 2], &[2, 3], &[2, 3]]),
        ];
        for (problem, expected) in table {
            let found = [
                successors_at_a_restart(&[], problem, &[]),
                successors_at_a_restart(&[], problem, &[problem]),
                successors_at_a_restart(&[problem], problem, &[problem]),
            ];
            assert_eq!(found, expected, "{problem:?}");
        }
    }

    #[test]
    fn a_named_successor_that_is_less_fit_is_refused_with_its_problem() {
        let mut voters = MemberStatus::parse_shorthand_list("n2");
        voters[0].health.extend([HealthProblem::DiskLow]);
        let wanted = fitness_min(&NodeHealth::default(), Some(voters[0].node));
        let refusal = fit_successors(&voters, wanted).unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "n2 is low on disk space, so it would serve less than this leader; run bitacora doctor"
        );
    }
}
