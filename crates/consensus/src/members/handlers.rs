//! Handles control requests from other nodes: identification, admission, promotion and membership
//! checks.

use std::fmt;
use std::time::Duration;

use bitacora_peer::{Refusal, RefusalReason};
use bitacora_types::{Index, NodeName, NodeUrl, RaftId};
use bytes::Bytes;
use tokio::time::Instant;

use super::Cluster;
use super::bootstrap::new_cluster;
use super::change::AUTOMATIC_CHANGE_TIMEOUT;
use super::plan::{Force, MembershipChange};
use crate::control::{
    self, Admission, Admit, Call, CheckMembership, CheckRejoin, ControlRequest, Done,
    DurabilityResponse, ExchangeDurability, HashReport, Hello, Introduction, Join, LeasePage,
    MembershipStatus, Poll, PollReport, Promote, RemainingLeases, ReserveRejoin, Responder, Retry,
    StateHash, TransferLeadership,
};
use crate::identity::{MemberRecord, RANDOM_ID_MIN};
use crate::leadership::transfer::TransferError;
use crate::lease_handover::remaining_leases;
use crate::raft::{MemberNode, POLL_INTERVAL};

/// How long the response to a poll waits until this node's disk is confirmed.
const CONFIRMATION_GRACE: Duration = Duration::from_millis(250);

/// A node that asks to be admitted.
struct Joiner {
    node: RaftId,
    name: NodeName,
    url: NodeUrl,
}

impl Joiner {
    fn parse(request: &Admit) -> Result<Self, Refusal> {
        let malformed = |why| Refusal::new(RefusalReason::Malformed, why);
        let name = request.node.parse().map_err(malformed)?;
        let url = request.url.parse().map_err(malformed)?;
        if request.raft_id < RANDOM_ID_MIN {
            let why = format!("{} is not an id for a node that joins", request.raft_id);
            return Err(Refusal::new(RefusalReason::Malformed, why));
        }
        let node = RaftId::new(request.raft_id);
        Ok(Self { node, name, url })
    }
}

impl Cluster {
    /// Whether `node` is a member, as far as this node knows. `joined_at` is the index of a
    /// membership that contained it.
    pub(super) fn membership_status(&self, node: RaftId, joined_at: Index) -> MembershipStatus {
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
    ///
    /// # Errors
    /// [`RefusalReason::Malformed`] if the request is not valid, [`RefusalReason::WrongCluster`] if
    /// it is for another cluster, [`RefusalReason::NotReady`] if the response cannot be encoded.
    pub(crate) async fn handle_control_request(&self, body: Bytes) -> Result<Bytes, Refusal> {
        let request = control::decode_request(&body)?;
        if let ControlRequest::Poll(poll) = &request {
            self.check_claim(poll);
        }
        self.check_cluster(&request)?;
        let me = self.responder();
        match request {
            ControlRequest::Hello(_) => me.respond::<Hello>(Introduction {
                members: self.member_records(),
                ..Introduction::default()
            }),
            ControlRequest::Join(request) => {
                new_cluster::check_repeated_join(&self.inner.identity, &request)?;
                me.respond::<Join>(Done {})
            }
            ControlRequest::Admit(request) => {
                let joiner = Joiner::parse(&request)?;
                me.respond::<Admit>(self.handle_admit(joiner).await.into())
            }
            ControlRequest::Promote(request) => {
                let promoted = self.handle_promote(RaftId::new(request.raft_id)).await;
                me.respond::<Promote>(promoted.into())
            }
            ControlRequest::TransferLeadership(request) => {
                let attempted = self.handle_transfer(RaftId::new(request.raft_id)).await;
                me.respond::<TransferLeadership>(attempted.into())
            }
            ControlRequest::CheckMembership(request) => {
                me.respond::<CheckMembership>(self.handle_membership_check(request).await)
            }
            ControlRequest::Call(_) => me.respond::<Call>(Done {}),
            ControlRequest::Poll(request) => me.respond::<Poll>(self.handle_poll(&request).await),
            ControlRequest::RemainingLeases(request) => {
                let leases = remaining_leases(&self.inner.raft, request.term, request.from);
                me.respond::<RemainingLeases>(LeasePage { leases })
            }
            ControlRequest::ExchangeDurability(request) => {
                self.handle_durability_report(&request.durability).await;
                let durability = self.durability_report();
                me.respond::<ExchangeDurability>(DurabilityResponse { durability })
            }
            ControlRequest::StateHash(request) => {
                let replica = self.replica_hash(Index::new(request.index)).await;
                me.respond::<StateHash>(HashReport { replica })
            }
            ControlRequest::ReserveRejoin(request) => {
                me.respond::<ReserveRejoin>(self.reserve_rejoin(&request).await.into())
            }
            ControlRequest::CheckRejoin(request) => {
                me.respond::<CheckRejoin>(self.handle_rejoin_check(&request).await.into())
            }
        }
    }

    fn check_cluster(&self, request: &ControlRequest) -> Result<(), Refusal> {
        let cluster = self.inner.identity.cluster.to_string();
        match request.required_cluster() {
            Some(other) if other != cluster => {
                let why = format!("this node belongs to cluster {cluster}, not {other}");
                Err(Refusal::new(RefusalReason::WrongCluster, why))
            }
            _ => Ok(()),
        }
    }

    /// This node, as it describes itself in every response.
    fn responder(&self) -> Responder {
        // Only the log tells reliably whether the cluster is initialized: the status is empty until
        // openraft's first report.
        let bounds = self.inner.raft.wal().bounds();
        let identity = &self.inner.identity;
        Responder {
            cluster_id: Some(identity.cluster.to_string()),
            is_initialized: bounds.last.or(bounds.purged).is_some(),
            raft_id: Some(identity.node.get()),
            instance: Some(self.inner.advertised.instance.get()),
            ..Responder::new(&identity.name)
        }
    }

    async fn handle_poll(&self, poll: &Poll) -> PollReport {
        // Without this wait, the leader would count a node that has just started as unhealthy until
        // the next poll.
        self.wait_until_disk_confirmed(Instant::now() + CONFIRMATION_GRACE)
            .await;
        let health = self.inner.leadership.announced_health();
        self.inner.poller.handle_poll(poll, health)
    }

    /// Admits a node as a learner, unless it is a member already, and waits until the admission is
    /// applied here.
    async fn handle_admit(&self, joiner: Joiner) -> Result<Admission, Retry> {
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        let Joiner { node, name, url } = joiner;
        if self.admitted_at(node).is_none() {
            self.check_joiner(&name, &url)
                .await
                .map_err(Retry::because)?;
            self.admit_learner(node, MemberNode::new(name, url), deadline)
                .await
                .map_err(|error| self.retry_at_leader(&error))?;
        }

        // The leader has committed the admission, but this node may not have applied it yet.
        loop {
            if let Some(joined_at) = self.admitted_at(node) {
                let members = self.member_records();
                return Ok(Admission { joined_at, members });
            }
            if Instant::now() >= deadline {
                return Err(Retry::because("the admission is not applied yet"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The index of the committed membership, if it contains `node`.
    fn admitted_at(&self, node: RaftId) -> Option<u64> {
        let committed = self.inner.raft.committed_membership();
        committed.membership().get_node(&node.get())?;
        committed.log_id().map(|log_id| log_id.index)
    }

    /// Checks the address of a node that wants to join. The error says why it cannot be admitted.
    async fn check_joiner(&self, name: &NodeName, url: &NodeUrl) -> Result<(), String> {
        if let Some(conflict) = self.loopback_conflict(url) {
            return Err(conflict);
        }
        self.probe_joining_node(name, url).await?;
        let members = self.inner.raft.members();
        let occupant = members
            .iter()
            .find(|member| member.url == *url && member.name != *name);
        if let Some(occupant) = occupant {
            let other = &occupant.name;
            return Err(format!(
                "{url} is the address of {other}; remove {other} first"
            ));
        }
        Ok(())
    }

    /// Why a node at `url` could not reach all members: one advertises a loopback address.
    fn loopback_conflict(&self, url: &NodeUrl) -> Option<String> {
        if url.is_loopback() {
            return None;
        }
        let members = self.inner.raft.members();
        let loopback = members.iter().find(|member| member.url.is_loopback())?;
        let name = &loopback.name;
        let member_url = &loopback.url;
        Some(format!(
            "the other members know {name} as {member_url}, which leads to their own machine; \
             start {name} again with --advertise and a URL that all nodes reach"
        ))
    }

    /// Asks the node that wants to join at the address that it gives. Fails if another node
    /// responds there, or none.
    async fn probe_joining_node(&self, name: &NodeName, url: &NodeUrl) -> Result<(), String> {
        let advice = format!(
            "start {name} with --advertise and a URL at which the other nodes reach it, not {url}"
        );
        match self.identify_peer(url).await {
            Ok(peer) if peer.name == name.as_str() && peer.cluster_id.is_none() => Ok(()),
            Ok(peer) => Err(format!(
                "{} responds at {url}, not {name}; {advice}",
                peer.name
            )),
            Err(error) => Err(format!("no response from {url}: {error}; {advice}")),
        }
    }

    async fn handle_promote(&self, node: RaftId) -> Result<Done, Retry> {
        let status = self.inner.raft.status();
        let Some(member) = status.member(node) else {
            return Err(Retry::because(
                "the leader does not know this node as a member",
            ));
        };
        if member.is_voter {
            return Ok(Done {});
        }

        let change = MembershipChange::Promote {
            name: member.name.clone(),
        };
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        match self.change_membership(&change, Force::No, deadline).await {
            Ok(_) => Ok(Done {}),
            Err(error) => Err(self.retry_at_leader(&error)),
        }
    }

    async fn handle_transfer(&self, to: RaftId) -> Result<Done, Retry> {
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        match self.inner.leadership.transfer(Some(to), deadline).await {
            // These attempts have disturbed clients, so the requester must not repeat them.
            Ok(_) | Err(TransferError::Timeout | TransferError::Reelected) => Ok(Done {}),
            Err(error) => Err(Retry::because(error.to_string())),
        }
    }

    /// Declines a request, and names the leader if that is another node.
    pub(super) fn retry_at_leader(&self, reason: &dyn fmt::Display) -> Retry {
        let status = self.inner.raft.status();
        let leader = status
            .leader()
            .filter(|leader| leader.node != self.inner.identity.node);
        Retry {
            reason: reason.to_string(),
            leader: leader.map(|leader| leader.url.to_string()),
        }
    }

    /// The members of the newest membership, as they are sent to other nodes.
    pub(super) fn member_records(&self) -> Vec<MemberRecord> {
        let members = self.inner.raft.members();
        members
            .iter()
            .map(|member| MemberRecord {
                raft_id: member.node.get(),
                name: member.name.to_string(),
                url: member.url.to_string(),
            })
            .collect()
    }
}
