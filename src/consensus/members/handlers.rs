//! Answers questions from other nodes: who this node is, whether a node may join or vote, and
//! whether it was removed.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Cluster;
use super::bootstrap::new_cluster;
use super::change::{ChangeError, RETRIED_WITHIN};
use super::plan::Change;
use crate::command::Format;
use crate::consensus::identity::{DRAWN_FROM, FoundingMember, MemberRecord};
use crate::consensus::leadership::hand_over::HandOverError;
use crate::consensus::questions::{self, PeerAnswer, Question, Standing};
use crate::consensus::raft::{LOOK_AGAIN, MemberNode};
use crate::consensus::status::Member;
use crate::peer::{Refusal, RefusalReason};
use crate::types::{Index, NodeName, NodeUrl, RaftId};

impl Cluster {
    /// Whether `node` is a member, as far as this node knows. `joined_at` is the index of a
    /// membership that contained it.
    pub(super) fn standing(&self, node: RaftId, joined_at: Index) -> Standing {
        let members = self.inner.raft.committed_membership();
        if members.membership().get_node(&node.get()).is_some() {
            return Standing::Member;
        }
        match members.log_id() {
            Some(at) if at.index >= joined_at.get() => Standing::Removed,
            _ => Standing::Unknown,
        }
    }

    /// Answers a question. Questions have no envelope.
    pub(crate) async fn answer(&self, body: Bytes) -> Result<Bytes, Refusal> {
        // From the log itself: the status is empty until openraft's first report.
        let bounds = self.inner.raft.wal().bounds();
        let begun = bounds.last.or(bounds.purged).is_some();
        let identity = &self.inner.identity;
        let cluster = identity.cluster.to_string();
        let known = PeerAnswer {
            raft_id: Some(identity.node.get()),
            instance: Some(self.inner.home.instance.get()),
            ..PeerAnswer::of(&identity.name, Some(cluster.clone()), begun)
        };
        let answer = match questions::parse(&body)? {
            Question::Hello => PeerAnswer { members: self.written_members(), ..known },
            Question::Join { cluster_id, .. } => new_cluster::rejoin(identity, &cluster_id)?,
            Question::Invite { .. } => {
                let why = format!("this node belongs to cluster {cluster} already");
                return Err(Refusal::new(RefusalReason::WrongCluster, why));
            }
            Question::Admit { cluster_id, .. }
            | Question::Promote { cluster_id, .. }
            | Question::HandOver { cluster_id, .. }
            | Question::Standing { cluster_id, .. }
            | Question::Room { cluster_id }
            | Question::Acknowledged { cluster_id, .. }
            | Question::GoOnWithout { cluster_id, .. }
                if cluster_id != cluster =>
            {
                let why = format!("this node belongs to cluster {cluster}, not {cluster_id}");
                return Err(Refusal::new(RefusalReason::WrongCluster, why));
            }
            Question::Admit { raft_id, node, url, .. } => {
                let malformed = |why| Refusal::new(RefusalReason::Malformed, why);
                let name: NodeName = node.parse().map_err(malformed)?;
                let url: NodeUrl = url.parse().map_err(malformed)?;
                if raft_id < DRAWN_FROM {
                    let why = format!("{raft_id} is not an id for a node that joins");
                    return Err(Refusal::new(RefusalReason::Malformed, why));
                }
                self.admit(RaftId::new(raft_id), &name, &url, known).await
            }
            Question::Promote { raft_id, .. } => self.let_vote(RaftId::new(raft_id), known).await,
            Question::HandOver { raft_id, .. } => self.hand_over(RaftId::new(raft_id), known).await,
            Question::Standing { raft_id, joined_at, at, .. } => {
                let (node, joined_at) = (RaftId::new(raft_id), Index::new(joined_at));
                self.answer_standing(node, joined_at, at, known).await
            }
            Question::Room { .. } => {
                let wall_unix_ms = Some(self.inner.raft.context().os.clock.wall_unix_ms());
                PeerAnswer { disk: Some(self.inner.disks.own()), wall_unix_ms, ..known }
            }
            Question::Acknowledged { known: told, .. } => {
                self.hear(&told).await;
                PeerAnswer { known: Some(self.told()), ..known }
            }
            Question::GoOnWithout { raft_id, term, index, .. } => {
                let wait = self.goes_on_without(RaftId::new(raft_id), term, index).await.err();
                PeerAnswer {
                    wait,
                    leader: self.other_leader(),
                    standing: Some(self.standing(RaftId::new(raft_id), Index::default())),
                    known: Some(self.told()),
                    members: self.written_members(),
                    ..known
                }
            }
        };
        questions::encode(&answer)
    }

    async fn admit(
        &self,
        node: RaftId,
        name: &NodeName,
        url: &NodeUrl,
        known: PeerAnswer,
    ) -> PeerAnswer {
        let until = Instant::now() + RETRIED_WITHIN;
        if self.standing(node, Index::new(u64::MAX)) != Standing::Member {
            if let Some(wait) = self.hidden_from(url) {
                return PeerAnswer { wait: Some(wait), ..known };
            }
            let format = match self.visit(name, url).await {
                Ok(format) => format,
                Err(wait) => return PeerAnswer { wait: Some(wait), ..known },
            };
            let is_taken = |m: &&Arc<Member>| m.url == *url && m.name != *name;
            if let Some(other) = self.inner.raft.members().iter().find(is_taken) {
                let (url, name) = (&other.url, &other.name);
                let wait = Some(format!("{url} is the address of {name}; remove {name} first"));
                return PeerAnswer { wait, ..known };
            }
            let member = MemberNode::new(name.clone(), url.clone());
            if let Err(error) = self.admit_learner(node, member, format, until).await {
                return self.not_yet(&error, known);
            }
        }
        // The leader has committed the admission, but this node may not have applied it yet.
        while self.standing(node, Index::new(u64::MAX)) != Standing::Member {
            if Instant::now() >= until {
                return PeerAnswer {
                    wait: Some("the admission is not applied yet".to_owned()),
                    ..known
                };
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        let joined_at = self.inner.raft.committed_membership().log_id().map(|at| at.index);
        PeerAnswer { joined_at, members: self.written_members(), ..known }
    }

    /// Why a node at `url` would not find all members: one has an address that leads to the machine
    /// that uses it.
    pub(super) fn hidden_from(&self, url: &NodeUrl) -> Option<String> {
        let members = self.inner.raft.members();
        let hidden = members.iter().find(|member| member.url.is_loopback());
        let Member { name, url: known, .. } = &**hidden.filter(|_| !url.is_loopback())?;
        Some(format!(
            "the other members know {name} as {known}, which leads to their own machine; start \
             {name} again with --advertise and a URL that all nodes reach"
        ))
    }

    /// Asks the node that wants to join at the address that it gives. Returns the newest format
    /// that it knows, or why it cannot be admitted: another node answers there, or none.
    async fn visit(&self, name: &NodeName, url: &NodeUrl) -> Result<Format, String> {
        let next = format!(
            "start {name} with --advertise and a URL at which the other nodes reach it, not {url}"
        );
        match self.who_is_at(url).await {
            Ok(there) if there.node == name.as_str() && there.cluster_id.is_none() => {
                Ok(there.format())
            }
            Ok(there) => Err(format!("{} answers at {url}, not {name}; {next}", there.node)),
            Err(error) => Err(format!("no answer from {url}: {error}; {next}")),
        }
    }

    async fn let_vote(&self, node: RaftId, known: PeerAnswer) -> PeerAnswer {
        let status = self.inner.raft.status();
        let Some(member) = status.member(node) else {
            let wait = Some("the leader does not know this node as a member".to_owned());
            return PeerAnswer { wait, ..known };
        };
        if member.is_voter {
            return known;
        }
        let change = Change::Promote { name: member.name.clone() };
        match self.change(&change, false, Instant::now() + RETRIED_WITHIN).await {
            Ok(_) => known,
            Err(error) => self.not_yet(&error, known),
        }
    }

    /// Sets `wait` only if the attempt has not disturbed any client, so that it may be repeated.
    async fn hand_over(&self, to: RaftId, known: PeerAnswer) -> PeerAnswer {
        match self.inner.leadership.hand_over(Some(to), Instant::now() + RETRIED_WITHIN).await {
            Ok(_) | Err(HandOverError::Late | HandOverError::ElectedAgain) => known,
            Err(error) => PeerAnswer { wait: Some(error.to_string()), ..known },
        }
    }

    fn not_yet(&self, error: &ChangeError, known: PeerAnswer) -> PeerAnswer {
        PeerAnswer { leader: self.other_leader(), wait: Some(error.to_string()), ..known }
    }

    /// The leader's URL, if another node leads.
    fn other_leader(&self) -> Option<String> {
        let status = self.inner.raft.status();
        let leader = status.leader().filter(|leader| leader.node != self.inner.identity.node);
        leader.map(|leader| leader.url.to_string())
    }

    pub(super) fn written_members(&self) -> Vec<MemberRecord> {
        let members = self.inner.raft.members();
        let written = members.iter().map(|member| {
            let (node, name, url) = (member.node, member.name.clone(), member.url.clone());
            MemberRecord::from(&FoundingMember { node, name, url })
        });
        written.collect()
    }
}
