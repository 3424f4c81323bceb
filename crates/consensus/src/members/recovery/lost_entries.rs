//! Finds out whether this node's disk has lost entries, and brings the node back if it has.
//!
//! A disk loses entries when an older copy of it is restored, or when the end of the log is
//! corrupt: the log cannot distinguish such corruption from a torn write. The node would then vote
//! as if it had never had the lost entries, and committed entries might be lost. The other members
//! know what this node had acknowledged, so a node that starts asks them:
//! - Until enough members have responded, it votes for no node, and takes entries only from a
//!   leader that has responded. Enough means: with this node they are a majority.
//! - If its disk lacks what it had acknowledged, it no longer takes part. It asks whether the
//!   cluster works without it, and joins again (`rejoin`).
//! - A single voter needs no response to lead, so an old copy of it forks the log, perhaps in a
//!   term that it has used before. It sends nothing to a learner until that one has responded, and
//!   it recognizes the fork by a committed membership that it does not have.
//!
//! # Invariants
//! - A node may lose entries that it had not acknowledged, or that a later leader replaced.
//!   Only committed entries count, and those are never replaced.
//! - There is a pause between two rounds of requests, and it grows.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_peer::{Refusal, RefusalReason, Rpc};
use bitacora_tasks::OnError;
use bitacora_types::{Index, NodeUrl, Position, RaftId, Term};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::control::{
    Acknowledgement, DurabilityReport, ExchangeDurability, PositionRecord, TermLeader,
    send_control_request,
};
use crate::integrity::{DiskIntegrity, LostEntries, VoterSets};
use crate::members::Cluster;
use crate::members::addresses::RemovalReason;
use crate::raft::{StoredMembership, checked_position};
use crate::status::Role;

/// Interval between a leader's durability reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The first and the longest pause between two rounds. The pause doubles with each round.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The first and the longest timeout of a round. The timeout doubles with each round.
const ROUND_TIMEOUT_MIN: Duration = Duration::from_millis(250);
const ROUND_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// How long an RPC waits for this node's disk to be confirmed.
const RPC_HOLD_TIMEOUT: Duration = Duration::from_millis(500);

impl Cluster {
    /// What this node's disk has lost, if anything.
    pub fn lost_entries(&self) -> Option<LostEntries> {
        match &*self.disk_integrity().borrow() {
            DiskIntegrity::Lost(lost) => Some(*lost),
            DiskIntegrity::Unconfirmed(_) | DiskIntegrity::Intact | DiskIntegrity::Withdrawn => {
                None
            }
        }
    }

    /// Waits until the disk's integrity is known, or `deadline`. True if nothing is lost.
    pub(crate) async fn wait_until_disk_confirmed(&self, deadline: Instant) -> bool {
        let mut disk = self.disk_integrity().subscribe();
        let is_known = |disk: &DiskIntegrity| !matches!(disk, DiskIntegrity::Unconfirmed(_));
        let known = timeout_at(deadline, disk.wait_for(is_known)).await;
        matches!(known, Ok(Ok(disk)) if *disk == DiskIntegrity::Intact)
    }

    /// Waits until this node may respond to a message, at most [`RPC_HOLD_TIMEOUT`].
    ///
    /// # Errors
    /// [`RefusalReason::NotReady`] if the disk has lost entries or is still not confirmed, if the
    /// node has withdrawn in order to rejoin, or if it knows no other voter.
    pub(crate) async fn wait_until_rpc_allowed(
        &self,
        from: RaftId,
        rpc: Rpc,
    ) -> Result<(), Refusal> {
        // Reads skip the checks below: a learner may send them to the only voter, and only a node
        // that leads gives a read index.
        if matches!(rpc, Rpc::ReadIndex | Rpc::Records) && self.lost_entries().is_none() {
            return Ok(());
        }

        // The flag saves the query of the membership once this node is known not to be the only
        // voter.
        let may_be_single_voter = &self.inner.may_be_single_voter;
        if may_be_single_voter.load(Ordering::Relaxed) {
            let membership = self.inner.raft.query_membership().await;
            if membership.is_some_and(|membership| self.is_single_voter(&membership)) {
                // This node elects itself. But the sender shows that other members have joined, so
                // this node's disk is an older copy. Until the sender tells this node what it had
                // acknowledged, this node must not mix its entries with those of others.
                let why = "this node knows no other voter";
                return Err(Refusal::new(RefusalReason::NotReady, why));
            }
            may_be_single_voter.store(false, Ordering::Relaxed);
        }

        if self.disk_integrity().borrow().allows_rpc(from, rpc) {
            return Ok(());
        }

        let mut disk = self.disk_integrity().subscribe();
        let is_decided = |disk: &DiskIntegrity| {
            disk.allows_rpc(from, rpc) || !matches!(disk, DiskIntegrity::Unconfirmed(_))
        };
        let why = match timeout(RPC_HOLD_TIMEOUT, disk.wait_for(is_decided)).await {
            Ok(Ok(disk)) => match &*disk {
                DiskIntegrity::Lost(lost) => lost.to_string(),
                DiskIntegrity::Withdrawn => "its state has diverged, and it rejoins".to_owned(),
                DiskIntegrity::Unconfirmed(_) | DiskIntegrity::Intact => return Ok(()),
            },
            _ => "this node has just started and does not know yet what it had acknowledged".into(),
        };
        Err(Refusal::new(RefusalReason::NotReady, why))
    }

    /// Spawns the task that exchanges durability reports with the other members.
    pub(crate) fn spawn_integrity_checker(&self) {
        let context = self.inner.raft.context();
        let disk = self.disk_integrity().subscribe();
        context.metrics.wal.lost_entries.set(0);
        let check = self.clone().run_integrity_checker(disk);
        context
            .tasks
            .spawn_until_stopped("own-disk", OnError::StopNode, check);
    }

    /// Runs rounds for as long as the node runs: regularly while the disk is intact, and otherwise
    /// with a growing pause. Cancel-safe: every step of a round is idempotent.
    async fn run_integrity_checker(self, mut disk: watch::Receiver<DiskIntegrity>) {
        let mut pause = BACKOFF_MIN;
        let mut round_timeout = ROUND_TIMEOUT_MIN;
        loop {
            let started = Instant::now();
            self.run_integrity_round(round_timeout).await;

            let is_intact = *disk.borrow_and_update() == DiskIntegrity::Intact;
            let wait = if is_intact {
                REPORT_INTERVAL.saturating_sub(started.elapsed())
            } else {
                pause
            };
            // The timeout keeps growing while this node still needs responses: to confirm its disk,
            // to rejoin, or to resume sending to a suspended member.
            pause = (pause * 2).min(BACKOFF_MAX);
            round_timeout = (round_timeout * 2).min(ROUND_TIMEOUT_MAX);
            if is_intact && !self.has_suspended_members() {
                round_timeout = ROUND_TIMEOUT_MIN;
            }

            // Cancel-safe. A change means that another member has just started: ask it now.
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                Ok(()) = disk.changed() => {}
            }
        }
    }

    /// Runs one round: exchanges reports with the other members, and confirms the disk if enough
    /// have responded. If the disk has lost entries, tries to rejoin instead.
    async fn run_integrity_round(&self, round_timeout: Duration) {
        let disk = self.disk_integrity().borrow().clone();
        let raft = &self.inner.raft;
        let status = raft.status();
        // A member that follows a leader gets its reports. Any other member must ask, or it would
        // not learn that its disk is an old copy.
        let has_leader = status.role != Role::Leader && raft.active_leader(&status).is_some();
        match disk {
            DiskIntegrity::Intact if has_leader => {}
            DiskIntegrity::Intact | DiskIntegrity::Withdrawn => {
                self.exchange_reports(round_timeout).await;
            }
            DiskIntegrity::Unconfirmed(_) => {
                self.exchange_reports(round_timeout).await;
                self.confirm_disk_if_quorum().await;
            }
            DiskIntegrity::Lost(lost) => {
                self.rejoin_if_safe(&lost.to_string(), Some(lost.acknowledged))
                    .await;
            }
        }
    }

    /// Tells the other members what this node knows about all disks, and learns what they know.
    /// Waits at most `round_timeout` for the responses.
    async fn exchange_reports(&self, round_timeout: Duration) {
        let request = &ExchangeDurability {
            cluster_id: self.inner.identity.cluster.to_string(),
            durability: self.durability_report(),
        };
        let ask = async |url: NodeUrl| {
            send_control_request(&*self.inner.raft.context().transport, &url, request).await
        };
        let mut responses: FuturesUnordered<_> = self.peer_urls().into_iter().map(ask).collect();

        let deadline = Instant::now() + round_timeout;
        while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
            // A member that does not respond is asked again in the next round.
            if let Ok(response) = response {
                self.handle_durability_report(&response.body.durability)
                    .await;
            }
        }
    }

    /// Records that `node` has sent a report. While the disk is unconfirmed, the report counts
    /// towards a majority. Later, it ends the suspension of that member.
    fn record_reporter(&self, node: RaftId, voters: VoterSets) {
        self.disk_integrity().send_if_modified(|disk| match disk {
            DiskIntegrity::Unconfirmed(reports) => reports.insert(node, voters).is_none(),
            DiskIntegrity::Intact => {
                lock(&self.inner.raft.followers().suspended).remove(&node);
                false
            }
            DiskIntegrity::Withdrawn | DiskIntegrity::Lost(_) => false,
        });
    }

    fn has_suspended_members(&self) -> bool {
        let raft = &self.inner.raft;
        let status = raft.status();
        lock(&raft.followers().suspended)
            .iter()
            .any(|node| status.member(*node).is_some())
    }

    /// Stops sending Raft messages to the other members, except to those that have reported.
    fn suspend_members(&self, members: &StoredMembership, has_reported: impl Fn(&RaftId) -> bool) {
        let all = members.nodes().map(|(id, _)| RaftId::new(*id));
        let others = all.filter(|node| *node != self.inner.identity.node && !has_reported(node));
        lock(&self.inner.raft.followers().suspended).extend(others);
    }

    fn is_single_voter(&self, membership: &StoredMembership) -> bool {
        membership.voter_ids().eq([self.inner.identity.node.get()])
    }

    /// The reporter's committed membership, if this node is a single voter and lacks it. Nothing
    /// is committed without a single voter, so this node had acknowledged it.
    async fn lost_membership(&self, report: &DurabilityReport) -> Option<Position> {
        let PositionRecord { term, index } = report.membership?;
        let is_older = |own: &StoredMembership| own.log_id().is_none_or(|own| own.index < index);
        // The status may lag, but checking it first avoids the query for nearly every report.
        if !is_older(&self.inner.raft.effective_membership()) {
            return None;
        }
        let own = self.inner.raft.query_membership().await?;
        if !self.is_single_voter(&own) || !is_older(&own) {
            return None;
        }
        checked_position(term, index)
    }

    /// What this node knows about all disks.
    pub(crate) fn durability_report(&self) -> DurabilityReport {
        let raft = &self.inner.raft;
        let voters = raft
            .voter_sets()
            .into_iter()
            .map(|voters| voters.into_iter().map(RaftId::get).collect())
            .collect();
        let membership = raft
            .committed_membership()
            .log_id()
            .map(|log_id| PositionRecord {
                term: log_id.leader_id.term,
                index: log_id.index,
            });
        let leader = raft.last_known_leader().map(|(term, node)| TermLeader {
            term: term.get(),
            raft_id: node.get(),
        });
        let acknowledged = raft
            .followers()
            .last_acked_entries()
            .into_iter()
            .map(|(node, upto)| Acknowledgement {
                raft_id: node.get(),
                term: upto.term.get(),
                index: upto.index.get(),
            })
            .collect();

        DurabilityReport {
            raft_id: self.inner.identity.node.get(),
            url: self.inner.advertised.url().to_string(),
            voters,
            membership,
            leader,
            acknowledged,
        }
    }

    /// Records what another member knows, and checks this node's disk against it.
    pub(crate) async fn handle_durability_report(&self, report: &DurabilityReport) {
        let raft = &self.inner.raft;
        let me = self.inner.identity.node;
        if let Some(upto) = self.lost_membership(report).await {
            self.mark_entries_lost(upto, report);
            return;
        }

        let mut acknowledged_by_others = Vec::new();
        for acknowledgement in &report.acknowledged {
            let Some(upto) = checked_position(acknowledgement.term, acknowledgement.index) else {
                continue;
            };
            let node = RaftId::new(acknowledgement.raft_id);
            if node != me {
                acknowledged_by_others.push((node, upto));
            } else if raft.is_entry_missing(upto).await {
                self.mark_entries_lost(upto, report);
                return;
            }
        }
        self.merge_committed(acknowledged_by_others, report.leader);

        // A disk that lost entries may have lost votes too. This node votes again for the leader
        // that was elected then, and so for no other node in that term.
        if let Some(leader) = report.leader
            && let Some(Position { term, .. }) = checked_position(leader.term, 0)
            && self.is_disk_unconfirmed()
        {
            raft.restore_vote(term, RaftId::new(leader.raft_id)).await;
        }

        self.record_reporter(RaftId::new(report.raft_id), reported_voters(report));
    }

    fn is_disk_unconfirmed(&self) -> bool {
        matches!(
            *self.disk_integrity().borrow(),
            DiskIntegrity::Unconfirmed(_)
        )
    }

    /// Records what other members have acknowledged, as far as this node knows it to be committed.
    /// `leader` is that of the reporter.
    fn merge_committed(&self, acknowledged: Vec<(RaftId, Position)>, leader: Option<TermLeader>) {
        let raft = &self.inner.raft;
        let Some(committed) = raft.committed() else {
            return;
        };

        // Old copies of disks may have elected a leader of their own. A member that is ahead then
        // lacks this node's last entry, and must not be told that it has lost that entry.
        let leader = leader.map(|leader| (Term::new(leader.term), RaftId::new(leader.raft_id)));
        let is_same_log = leader.is_some() && leader == raft.last_known_leader();
        let is_older = |at: &Position| at.term <= committed.term && at.index <= committed.index;
        let known = acknowledged
            .into_iter()
            .filter(|(_, upto)| is_same_log || is_older(upto));
        raft.followers()
            .merge_acknowledged(known.map(|(node, upto)| (node, upto.min(committed))));
    }

    /// Lets this node vote if enough members have responded: with this node they must be a
    /// majority, and during a change a majority of both sets of voters. The voters in this node's
    /// log may be outdated, so a majority of the voters that another member knows is enough too.
    async fn confirm_disk_if_quorum(&self) {
        let Some(membership) = self.inner.raft.query_membership().await else {
            return;
        };
        let own_sets = self.voter_sets_or_initial(&membership);
        let me = self.inner.identity.node;

        self.disk_integrity().send_if_modified(|disk| {
            let DiskIntegrity::Unconfirmed(reports) = disk else {
                return false;
            };
            let has_reported = |node: &RaftId| *node == me || reports.contains_key(node);
            let is_confirmed = is_majority_of_all(&own_sets, has_reported)
                || reports
                    .values()
                    .any(|sets| is_majority_of_all(sets, has_reported));
            if !is_confirmed {
                return false;
            }

            // A single voter is confirmed without any response, so its disk may still be an old
            // copy. It sends nothing to a learner until that one has reported.
            if self.is_single_voter(&membership) {
                self.suspend_members(&membership, has_reported);
            }
            *disk = DiskIntegrity::Intact;
            // This happens under the channel's lock, so that it cannot undo the effect of a loss
            // that is found at the same time.
            self.inner.raft.allow_elections(true);
            true
        });
    }

    /// The voters of `membership`, or the members in the identity if the log has no membership yet.
    fn voter_sets_or_initial(&self, membership: &StoredMembership) -> VoterSets {
        let sets = membership.membership().get_joint_config();
        if sets.is_empty() {
            let members = self.inner.identity.members.iter();
            return vec![members.map(|member| member.node).collect()];
        }
        sets.iter().map(raft_ids).collect()
    }

    /// Stops this node from taking part, because `report` shows that it had acknowledged the entry
    /// at `upto`, which its disk lacks.
    fn mark_entries_lost(&self, upto: Position, report: &DurabilityReport) {
        let raft = &self.inner.raft;
        raft.followers()
            .merge_acknowledged([(self.inner.identity.node, upto)]);

        // An old copy may be from a time when this node was the only member: then it knows no other
        // address. It keeps that of every reporter, because only the leader lets it rejoin.
        let reporter = RaftId::new(report.raft_id);
        if raft.address_book().resolve(reporter).is_none()
            && let Ok(url) = report.url.parse()
        {
            raft.address_book().record_observed(reporter, &url);
        }

        let last_in_log = raft.wal().bounds().last;
        let last_applied = raft.view().applied().map(|applied| applied.index);
        let lost = LostEntries {
            acknowledged: upto,
            last: last_in_log.or(last_applied),
        };
        let membership = raft.effective_membership();
        let is_new = self.disk_integrity().send_if_modified(|disk| {
            if let DiskIntegrity::Lost(known) = disk {
                known.acknowledged = known.acknowledged.max(upto);
                return false;
            }
            *disk = DiskIntegrity::Lost(lost);
            raft.allow_elections(false);
            self.suspend_members(&membership, |_| false);
            true
        });
        if !is_new {
            return;
        }

        let is_active = matches!(raft.status().role, Role::Leader | Role::Candidate);
        if is_active && !self.is_single_voter(&membership) {
            // Members that lost the same entries may have elected this node, so it must restart.
            // Then it takes part only as far as this module allows. A restart does not help a
            // single voter, which would elect itself again.
            self.inner
                .removal
                .send_replace(Some(RemovalReason::ElectedWithLostEntries));
        }

        raft.context().metrics.wal.lost_entries.set(lost.count());
        tracing::error!(
            event = "entries_lost",
            acknowledged = upto.index.get(),
            last = lost.last.map(Index::get),
            "{lost}. It takes no part in the cluster until it has joined again with an empty disk. \
             It does so by itself as soon as the cluster works without it"
        );
    }
}

/// The voters that the sender of `report` knows. Empty if it is not among them: as a learner, it
/// may still be reading entries from before it joined.
fn reported_voters(report: &DurabilityReport) -> VoterSets {
    let is_voter = report
        .voters
        .iter()
        .any(|voters| voters.contains(&report.raft_id));
    if !is_voter {
        return VoterSets::new();
    }
    report.voters.iter().map(raft_ids).collect()
}

/// Whether `includes` is true of a majority of each set of voters. False if there is no set.
fn is_majority_of_all(sets: &[BTreeSet<RaftId>], includes: impl Fn(&RaftId) -> bool) -> bool {
    let is_majority = |voters: &BTreeSet<RaftId>| {
        voters.iter().filter(|node| includes(node)).count() > voters.len() / 2
    };
    !sets.is_empty() && sets.iter().all(is_majority)
}

fn raft_ids(ids: &BTreeSet<u64>) -> BTreeSet<RaftId> {
    ids.iter().copied().map(RaftId::new).collect()
}
