//! Finds out whether this node's disk has lost entries, and brings the node back if it has.
//!
//! A disk loses entries when an older copy of it is restored, or when the end of the log is corrupt: the log cannot distinguish such corruption from a torn write. The node would then
//! vote as if it had never had the lost entries, and committed entries might be lost. The other
//! members know what this node had acknowledged, so a node that starts asks them:
//! - Until enough members have responded, it votes for no node, and takes entries only from a leader
//!   that has responded. Enough means: with this node they are a majority.
//! - If its disk lacks what it had acknowledged, it no longer takes part. It asks whether the
//!   cluster works without it, and joins again (`rejoin`).
//!
//! # Invariants
//! - A node may lose entries that it had not acknowledged, or that a later leader replaced.
//!   Only committed entries count, and those are never replaced.
//! - There is a pause between two rounds of requests, and it grows.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bitacora_peer::{Refusal, RefusalReason, Rpc};
use bitacora_tasks::OnError;
use bitacora_types::{NodeUrl, Position, RaftId};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};

use super::disk_state::{LostEntries, OwnDisk, Voters};
use crate::control::{
    Acknowledgement, ControlRequest, ControlResponse, DurabilityReport, Elected, ask,
};
use crate::members::Cluster;
use crate::members::addresses::RemovalReason;
use crate::raft::checked_position;
use crate::raft::error::StartError;
use crate::status::Role;

/// Interval between a leader's durability reports.
const TELL_EVERY: Duration = Duration::from_millis(500);
/// The initial backoff between rounds, the initial timeout of a round, and the maximum of both.
/// They double with each round.
const FIRST: Duration = Duration::from_millis(20);
const SILENCE: Duration = Duration::from_millis(250);
const LONGEST: Duration = Duration::from_secs(1);
/// How long an RPC waits for this node's disk to be confirmed.
const HOLD: Duration = Duration::from_millis(500);

impl Cluster {
    /// What this node's disk has lost, if anything.
    pub fn lost_entries(&self) -> Option<LostEntries> {
        match &*self.inner.own_disk.borrow() {
            OwnDisk::Lost(lost) => Some(*lost),
            OwnDisk::Unconfirmed(_) | OwnDisk::Whole => None,
        }
    }

    /// Waits until the disk's integrity is known, or `deadline`. True if nothing is lost.
    pub(crate) async fn turns_out_whole(&self, deadline: Instant) -> bool {
        let mut disk = self.inner.own_disk.subscribe();
        let is_known = |disk: &OwnDisk| !matches!(disk, OwnDisk::Unconfirmed(_));
        let known = timeout_at(deadline, disk.wait_for(is_known)).await;
        matches!(known, Ok(Ok(disk)) if *disk == OwnDisk::Whole)
    }

    /// Waits until this node may respond to a message. Refuses the message if it may not.
    pub(crate) async fn may_answer(&self, from: RaftId, rpc: Rpc) -> Result<(), Refusal> {
        if self.inner.may_vote_alone.load(Ordering::Relaxed) {
            if self.inner.raft.votes_alone().await {
                // This node elects itself. But the sender shows that other members have joined, so
                // this node's disk is an older copy. Until the sender tells this node what it had
                // acknowledged, this node must not mix its entries with those of others.
                let why = "this node knows no other voter";
                return Err(Refusal::new(RefusalReason::NotReady, why));
            }
            self.inner.may_vote_alone.store(false, Ordering::Relaxed);
        }
        if self.inner.own_disk.borrow().may_answer(from, rpc) {
            return Ok(());
        }
        let mut disk = self.inner.own_disk.subscribe();
        let is_decided =
            |disk: &OwnDisk| disk.may_answer(from, rpc) || matches!(disk, OwnDisk::Lost(_));
        let why = match timeout(HOLD, disk.wait_for(is_decided)).await {
            Ok(Ok(disk)) => match &*disk {
                OwnDisk::Lost(lost) => lost.to_string(),
                OwnDisk::Unconfirmed(_) | OwnDisk::Whole => return Ok(()),
            },
            _ => "this node has just started and does not know yet what it had acknowledged".into(),
        };
        Err(Refusal::new(RefusalReason::NotReady, why))
    }

    /// Spawns the task that exchanges durability reports with the other members.
    pub(crate) fn watch_own_disk(&self) {
        let context = self.inner.raft.context();
        let (this, stop) = (self.clone(), context.tasks.stop());
        let mut disk = self.inner.own_disk.subscribe();
        context.metrics.wal.lost_entries.set(0);
        let watch = async move {
            let (mut pause, mut silence) = (FIRST, SILENCE);
            while !stop.is_requested() {
                let began = Instant::now();
                // Cancel-safe: every step of a round is idempotent.
                tokio::select! {
                    () = this.look_at_own_disk(silence) => {}
                    () = stop.requested() => {}
                }
                let is_whole = *disk.borrow_and_update() == OwnDisk::Whole;
                let wait =
                    if is_whole { TELL_EVERY.saturating_sub(began.elapsed()) } else { pause };
                (pause, silence) = ((pause * 2).min(LONGEST), (silence * 2).min(LONGEST));
                if is_whole {
                    silence = SILENCE;
                }
                // Cancel-safe. A change means that another member has just started: ask it now.
                tokio::select! {
                    () = tokio::time::sleep(wait) => {}
                    Ok(()) = disk.changed() => {}
                    () = stop.requested() => {}
                }
            }
            Ok::<(), StartError>(())
        };
        context.tasks.spawn("own-disk", OnError::StopNode, watch);
    }

    async fn look_at_own_disk(&self, silence: Duration) {
        let (disk, raft) = (self.inner.own_disk.borrow().clone(), &self.inner.raft);
        let status = raft.status();
        // Without a leader that tells it, a member would not learn that its disk is an old copy.
        let is_told = status.role != Role::Leader && raft.leader_now(&status).is_some();
        match disk {
            OwnDisk::Whole if is_told => {}
            OwnDisk::Whole => self.exchange(silence).await,
            OwnDisk::Unconfirmed(_) => {
                self.exchange(silence).await;
                self.confirm().await;
            }
            OwnDisk::Lost(lost) => self.ask_to_return(lost).await,
        }
    }

    /// Tells the other members what this node knows about all disks, and learns what they know.
    /// Waits at most `round_timeout` for the responses.
    async fn exchange(&self, silence: Duration) {
        let (cluster_id, known) = (self.inner.identity.cluster.to_string(), self.told());
        let question = &ControlRequest::Acknowledged { cluster_id, known };
        let ask =
            async |url: NodeUrl| ask(&*self.inner.raft.context().transport, &url, question).await;
        let mut answers: FuturesUnordered<_> = self.others().into_iter().map(ask).collect();
        let deadline = Instant::now() + silence;
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            if let Ok(ControlResponse { known: Some(known), .. }) = answer {
                self.hear(&known).await;
            }
        }
    }

    fn has_heard(&self, node: RaftId, voters: Voters) {
        self.inner.own_disk.send_if_modified(|disk| match disk {
            OwnDisk::Unconfirmed(heard) => heard.insert(node, voters).is_none(),
            OwnDisk::Whole | OwnDisk::Lost(_) => false,
        });
    }

    /// What this node knows about all disks.
    pub(crate) fn told(&self) -> DurabilityReport {
        let raft = &self.inner.raft;
        let ids = |voters: BTreeSet<RaftId>| voters.into_iter().map(RaftId::get).collect();
        let elected = |(term, node): (bitacora_types::Term, RaftId)| Elected {
            term: term.get(),
            raft_id: node.get(),
        };
        let acknowledged = |(node, upto): (RaftId, Position)| Acknowledgement {
            raft_id: node.get(),
            term: upto.term.get(),
            index: upto.index.get(),
        };
        DurabilityReport {
            raft_id: self.inner.identity.node.get(),
            url: self.inner.home.url().to_string(),
            voters: raft.voter_sets().into_iter().map(ids).collect(),
            leader: raft.elected().map(elected),
            acknowledged: raft.followers().acknowledged().into_iter().map(acknowledged).collect(),
        }
    }

    /// Records what another member knows, and checks this node's disk against it.
    pub(crate) async fn hear(&self, told: &DurabilityReport) {
        let (raft, me) = (&self.inner.raft, self.inner.identity.node);
        let committed = raft.committed();
        let acknowledged = told.acknowledged.iter().filter_map(|it| {
            let upto = checked_position(it.term, it.index)?;
            Some((RaftId::new(it.raft_id), upto))
        });
        let (mine, others): (Vec<_>, Vec<_>) = acknowledged.partition(|(node, _)| *node == me);
        // This node passes on only what it knows to be committed.
        let known = |(node, upto): (RaftId, Position)| Some((node, upto.min(committed?)));
        raft.followers().learn(others.into_iter().filter_map(known));
        for (_, upto) in mine {
            if raft.lacks(upto).await {
                return self.has_lost(upto, told);
            }
        }
        // A disk that lost entries may have lost votes too. This node votes again for the leader
        // that was elected then, and so for no other node in that term.
        if let Some(leader) = told.leader
            && let Some(newest) = checked_position(leader.term, 0)
            && matches!(&*self.inner.own_disk.borrow(), OwnDisk::Unconfirmed(_))
        {
            raft.vote_again(newest.term, RaftId::new(leader.raft_id)).await;
        }
        let ids = |voters: &BTreeSet<u64>| voters.iter().map(|id| RaftId::new(*id)).collect();
        // A learner may still be reading entries from before it joined.
        let is_outdated = told.voters.iter().all(|voters| !voters.contains(&told.raft_id));
        let voters = told.voters.iter().filter(|_| !is_outdated).map(ids).collect();
        self.has_heard(RaftId::new(told.raft_id), voters);
    }

    /// Lets this node vote if enough members have responded: with this node they must be a majority,
    /// and during a change a majority of both sets of voters. The voters in this node's log may be
    /// outdated, so a majority of the voters that another member knows is enough too.
    async fn confirm(&self) {
        let Some(mut sets) = self.inner.raft.voters_now().await else { return };
        if sets.is_empty() {
            // The log contains no membership yet.
            let members = self.inner.identity.members.iter().map(|member| member.node);
            sets.push(members.collect());
        }
        let me = self.inner.identity.node;
        self.inner.own_disk.send_if_modified(|disk| {
            let OwnDisk::Unconfirmed(heard) = disk else { return false };
            let is_heard = |id: &&RaftId| **id == me || heard.contains_key(id);
            let is_majority = |voters: &BTreeSet<RaftId>| {
                voters.iter().filter(is_heard).count() > voters.len() / 2
            };
            let known = std::iter::once(&sets).chain(heard.values().filter(|it| !it.is_empty()));
            let is_enough = known.into_iter().any(|sets| sets.iter().all(is_majority));
            if is_enough {
                *disk = OwnDisk::Whole;
                // Under the lock: if a loss is found at the same time, the loss wins.
                self.inner.raft.allow_elections(true);
            }
            is_enough
        });
    }

    fn has_lost(&self, upto: Position, told: &DurabilityReport) {
        let raft = &self.inner.raft;
        raft.followers().learn([(self.inner.identity.node, upto)]);
        // An old copy may be from a time when this node was the only member: then it knows no other
        // address.
        if self.others().is_empty()
            && let Ok(url) = told.url.parse()
        {
            raft.addresses().see(RaftId::new(told.raft_id), &url);
        }
        let lost = LostEntries {
            acknowledged: upto.index,
            last: raft.wal().bounds().last.or(raft.view().applied().map(|at| at.index)),
        };
        let is_news = self.inner.own_disk.send_if_modified(|disk| {
            let is_news = !matches!(disk, OwnDisk::Lost(_));
            if is_news {
                *disk = OwnDisk::Lost(lost);
                raft.allow_elections(false);
            }
            is_news
        });
        if !is_news {
            return;
        }
        let status = raft.status();
        if matches!(status.role, Role::Leader | Role::Candidate) && status.members.len() > 1 {
            // Members that lost the same entries elected it. It must send nothing more. After a
            // restart it takes part only as far as this module allows.
            self.inner.dismissed.send_replace(Some(RemovalReason::Elected));
        }
        raft.context().metrics.wal.lost_entries.set(lost.count());
        tracing::error!(
            event = "entries_lost",
            acknowledged = lost.acknowledged.get(),
            last = lost.last.map(bitacora_types::Index::get),
            "{lost}. It takes no part in the cluster until it has joined again with an empty disk. \
             It does so by itself as soon as the cluster works without it"
        );
    }
}
