//! Handles control requests from other nodes: identification, admission, promotion and membership
//! checks.

use std::sync::Arc;

use bitacora_peer::{Refusal, RefusalReason};
use bitacora_state::command::Format;
use bitacora_types::{Index, NodeName, NodeUrl, RaftId};
use bytes::Bytes;
use tokio::time::Instant;

use super::Cluster;
use super::bootstrap::new_cluster;
use super::change::{ChangeError, RETRIED_WITHIN};
use super::plan::Change;
use crate::control::{self, ControlRequest, ControlResponse, MembershipStatus};
use crate::identity::{DRAWN_FROM, InitialMember, MemberRecord};
use crate::leadership::hand_over::HandOverError;
use crate::raft::{MemberNode, POLL_INTERVAL};
use crate::status::Member;

impl Cluster {
    /// Whether `node` is a member, as far as this node knows. `joined_at` is the index of a
    /// membership that contained it.
    pub(super) fn standing(&self, node: RaftId, joined_at: Index) -> MembershipStatus {
        let members = self.inner.raft.committed_membership();
        if members.membership().get_node(&node.get()).is_some() {
            return MembershipStatus::Member;
        }
        match members.log_id() {
            Some(at) if at.index >= joined_at.get() => MembershipStatus::Removed,
            _ => MembershipStatus::Unknown,
        }
    }

    /// Handles a control request. These have no envelope.
    pub(crate) async fn answer(&self, body: Bytes) -> Result<Bytes, Refusal> {
        let (identity, known) = (&self.inner.identity, self.own_response());
        let cluster = identity.cluster.to_string();
        let answer = match control::parse(&body)? {
            ControlRequest::Hello => ControlResponse { members: self.written_members(), ..known },
            ControlRequest::Join { cluster_id, .. } => new_cluster::rejoin(identity, &cluster_id)?,
            ControlRequest::Invite { .. } => {
                let why = format!("this node belongs to cluster {cluster} already");
                return Err(Refusal::new(RefusalReason::WrongCluster, why));
            }
            ControlRequest::Admit { cluster_id, .. }
            | ControlRequest::Promote { cluster_id, .. }
            | ControlRequest::HandOver { cluster_id, .. }
            | ControlRequest::Standing { cluster_id, .. }
            | ControlRequest::Room { cluster_id }
            | ControlRequest::Acknowledged { cluster_id, .. }
            | ControlRequest::GoOnWithout { cluster_id, .. }
                if cluster_id != cluster =>
            {
                let why = format!("this node belongs to cluster {cluster}, not {cluster_id}");
                return Err(Refusal::new(RefusalReason::WrongCluster, why));
            }
            ControlRequest::Admit { raft_id, node, url, .. } => {
                let malformed = |why| Refusal::new(RefusalReason::Malformed, why);
                let name: NodeName = node.parse().map_err(malformed)?;
                let url: NodeUrl = url.parse().map_err(malformed)?;
                if raft_id < DRAWN_FROM {
                    let why = format!("{raft_id} is not an id for a node that joins");
                    return Err(Refusal::new(RefusalReason::Malformed, why));
                }
                self.admit(RaftId::new(raft_id), &name, &url, known).await
            }
            ControlRequest::Promote { raft_id, .. } => {
                self.let_vote(RaftId::new(raft_id), known).await
            }
            ControlRequest::HandOver { raft_id, .. } => {
                self.hand_over(RaftId::new(raft_id), known).await
            }
            ControlRequest::Standing { raft_id, joined_at, at, .. } => {
                let (node, joined_at) = (RaftId::new(raft_id), Index::new(joined_at));
                self.answer_standing(node, joined_at, at, known).await
            }
            ControlRequest::Room { .. } => {
                let wall_unix_ms = Some(self.inner.raft.context().os.clock.wall_unix_ms());
                ControlResponse { disk: Some(self.inner.disks.own()), wall_unix_ms, ..known }
            }
            ControlRequest::Acknowledged { known: told, .. } => {
                self.hear(&told).await;
                ControlResponse { known: Some(self.told()), ..known }
            }
            ControlRequest::GoOnWithout { raft_id, term, index, .. } => {
                let wait = self.goes_on_without(RaftId::new(raft_id), term, index).await.err();
                ControlResponse {
                    wait,
                    leader: self.other_leader(),
                    standing: Some(self.standing(RaftId::new(raft_id), Index::default())),
                    known: Some(self.told()),
                    members: self.written_members(),
                    ..known
                }
            }
        };
        control::encode(&answer)
    }

    /// The fields that every response of this node has.
    fn own_response(&self) -> ControlResponse {
        // From the log itself: the status is empty until openraft's first report.
        let bounds = self.inner.raft.wal().bounds();
        let begun = bounds.last.or(bounds.purged).is_some();
        let identity = &self.inner.identity;
        let cluster = identity.cluster.to_string();
        ControlResponse {
            raft_id: Some(identity.node.get()),
            instance: Some(self.inner.home.instance.get()),
            ..ControlResponse::of(&identity.name, Some(cluster), begun)
        }
    }

    async fn admit(
        &self,
        node: RaftId,
        name: &NodeName,
        url: &NodeUrl,
        known: ControlResponse,
    ) -> ControlResponse {
        let deadline = Instant::now() + RETRIED_WITHIN;
        if self.standing(node, Index::new(u64::MAX)) != MembershipStatus::Member {
            if let Some(wait) = self.hidden_from(url) {
                return ControlResponse { wait: Some(wait), ..known };
            }
            let format = match self.visit(name, url).await {
                Ok(format) => format,
                Err(wait) => return ControlResponse { wait: Some(wait), ..known },
            };
            let is_taken = |m: &&Arc<Member>| m.url == *url && m.name != *name;
            if let Some(other) = self.inner.raft.members().iter().find(is_taken) {
                let (url, name) = (&other.url, &other.name);
                let wait = Some(format!("{url} is the address of {name}; remove {name} first"));
                return ControlResponse { wait, ..known };
            }
            let member = MemberNode::new(name.clone(), url.clone());
            if let Err(error) = self.admit_learner(node, member, format, deadline).await {
                return self.not_yet(&error, known);
            }
        }
        // The leader has committed the admission, but this node may not have applied it yet.
        while self.standing(node, Index::new(u64::MAX)) != MembershipStatus::Member {
            if Instant::now() >= deadline {
                return ControlResponse {
                    wait: Some("the admission is not applied yet".to_owned()),
                    ..known
                };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let joined_at = self.inner.raft.committed_membership().log_id().map(|at| at.index);
        ControlResponse { joined_at, members: self.written_members(), ..known }
    }

    /// Why a node at `url` could not reach all members: one advertises a loopback address.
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
    /// that it knows, or why it cannot be admitted: another node responds there, or none.
    async fn visit(&self, name: &NodeName, url: &NodeUrl) -> Result<Format, String> {
        let next = format!(
            "start {name} with --advertise and a URL at which the other nodes reach it, not {url}"
        );
        match self.who_is_at(url).await {
            Ok(there) if there.node == name.as_str() && there.cluster_id.is_none() => {
                Ok(there.format())
            }
            Ok(there) => Err(format!("{} responds at {url}, not {name}; {next}", there.node)),
            Err(error) => Err(format!("no response from {url}: {error}; {next}")),
        }
    }

    async fn let_vote(&self, node: RaftId, known: ControlResponse) -> ControlResponse {
        let status = self.inner.raft.status();
        let Some(member) = status.member(node) else {
            let wait = Some("the leader does not know this node as a member".to_owned());
            return ControlResponse { wait, ..known };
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
    async fn hand_over(&self, to: RaftId, known: ControlResponse) -> ControlResponse {
        match self.inner.leadership.hand_over(Some(to), Instant::now() + RETRIED_WITHIN).await {
            Ok(_) | Err(HandOverError::Late | HandOverError::ElectedAgain) => known,
            Err(error) => ControlResponse { wait: Some(error.to_string()), ..known },
        }
    }

    fn not_yet(&self, error: &ChangeError, known: ControlResponse) -> ControlResponse {
        ControlResponse { leader: self.other_leader(), wait: Some(error.to_string()), ..known }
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
            MemberRecord::from(&InitialMember { node, name, url })
        });
        written.collect()
    }
}
