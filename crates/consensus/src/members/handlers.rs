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
use super::change::{AUTOMATIC_CHANGE_TIMEOUT, ChangeError};
use super::plan::MembershipChange;
use crate::control::{self, ControlRequest, ControlResponse, MembershipStatus};
use crate::identity::{InitialMember, MemberRecord, RANDOM_ID_MIN};
use crate::leadership::transfer::TransferError;
use crate::lease_handover::remaining_leases;
use crate::raft::{MemberNode, POLL_INTERVAL};
use crate::status::Member;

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
    pub(crate) async fn handle_control_request(&self, body: Bytes) -> Result<Bytes, Refusal> {
        let identity = &self.inner.identity;
        let base = self.base_response();
        let cluster = identity.cluster.to_string();
        let request = control::decode_request(&body)?;
        if let Some(other) = request.required_cluster().filter(|id| *id != cluster) {
            let why = format!("this node belongs to cluster {cluster}, not {other}");
            return Err(Refusal::new(RefusalReason::WrongCluster, why));
        }
        let response = match request {
            ControlRequest::Hello => ControlResponse {
                members: self.member_records(),
                ..base
            },
            ControlRequest::Join { cluster_id, .. } => {
                new_cluster::handle_repeated_join(identity, &cluster_id)?
            }
            ControlRequest::Admit {
                raft_id, node, url, ..
            } => {
                let malformed = |why| Refusal::new(RefusalReason::Malformed, why);
                let name: NodeName = node.parse().map_err(malformed)?;
                let url: NodeUrl = url.parse().map_err(malformed)?;
                if raft_id < RANDOM_ID_MIN {
                    let why = format!("{raft_id} is not an id for a node that joins");
                    return Err(Refusal::new(RefusalReason::Malformed, why));
                }
                self.handle_admit(RaftId::new(raft_id), &name, &url, base)
                    .await
            }
            ControlRequest::Promote { raft_id, .. } => {
                self.handle_promote(RaftId::new(raft_id), base).await
            }
            ControlRequest::TransferLeadership { raft_id, .. } => {
                self.handle_transfer(RaftId::new(raft_id), base).await
            }
            ControlRequest::CheckMembership {
                raft_id,
                joined_at,
                address: at,
                ..
            } => {
                let node = RaftId::new(raft_id);
                let joined_at = Index::new(joined_at);
                self.handle_membership_check(node, joined_at, at, base)
                    .await
            }
            ControlRequest::DiskSpace { cutoff, clock, .. } => {
                self.inner
                    .disks
                    .handle_poll(Index::new(cutoff), clock, base)
            }
            ControlRequest::RemainingLeases { term, from, .. } => ControlResponse {
                leases: remaining_leases(&self.inner.raft, term, from),
                ..base
            },
            ControlRequest::Acknowledged {
                durability: report, ..
            } => {
                self.handle_durability_report(&report).await;
                ControlResponse {
                    durability: Some(self.durability_report()),
                    ..base
                }
            }
            ControlRequest::StateHash { index, .. } => ControlResponse {
                replica: self.replica_hash(Index::new(index)).await,
                ..base
            },
            ControlRequest::ReserveRejoin { raft_id, build, .. } => {
                let retry_reason = self
                    .reserve_rejoin(RaftId::new(raft_id), &build)
                    .await
                    .err();
                ControlResponse {
                    retry_reason,
                    ..base
                }
            }
            ControlRequest::CheckRejoin {
                raft_id,
                term,
                index,
                ..
            } => {
                let node = RaftId::new(raft_id);
                ControlResponse {
                    retry_reason: self
                        .check_quorum_without_node(node, term, index)
                        .await
                        .err(),
                    leader: self.remote_leader_url(),
                    membership: Some(self.membership_status(node, Index::default())),
                    durability: Some(self.durability_report()),
                    members: self.member_records(),
                    ..base
                }
            }
        };
        control::encode_response(&response)
    }

    /// The fields that every response of this node has.
    fn base_response(&self) -> ControlResponse {
        // From the log itself: the status is empty until openraft's first report.
        let bounds = self.inner.raft.wal().bounds();
        let begun = bounds.last.or(bounds.purged).is_some();
        let identity = &self.inner.identity;
        let cluster = identity.cluster.to_string();
        ControlResponse {
            raft_id: Some(identity.node.get()),
            is_fenced: self.inner.raft.divergence().is_fenced(),
            instance: Some(self.inner.advertised.instance.get()),
            ..ControlResponse::new(&identity.name, Some(cluster), begun)
        }
    }

    async fn handle_admit(
        &self,
        node: RaftId,
        name: &NodeName,
        url: &NodeUrl,
        base: ControlResponse,
    ) -> ControlResponse {
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        if self.membership_status(node, Index::new(u64::MAX)) != MembershipStatus::Member {
            if let Some(wait) = self.loopback_conflict(url) {
                return ControlResponse {
                    retry_reason: Some(wait),
                    ..base
                };
            }
            let format = match self.probe_joining_node(name, url).await {
                Ok(format) => format,
                Err(wait) => {
                    return ControlResponse {
                        retry_reason: Some(wait),
                        ..base
                    };
                }
            };
            let is_taken = |m: &&Arc<Member>| m.url == *url && m.name != *name;
            if let Some(other) = self.inner.raft.members().iter().find(is_taken) {
                let url = &other.url;
                let name = &other.name;
                let wait = Some(format!(
                    "{url} is the address of {name}; remove {name} first"
                ));
                return ControlResponse {
                    retry_reason: wait,
                    ..base
                };
            }
            let member = MemberNode::new(name.clone(), url.clone());
            if let Err(error) = self.admit_learner(node, member, format, deadline).await {
                return self.retry_response(&error, base);
            }
        }
        // The leader has committed the admission, but this node may not have applied it yet.
        while self.membership_status(node, Index::new(u64::MAX)) != MembershipStatus::Member {
            if Instant::now() >= deadline {
                return ControlResponse {
                    retry_reason: Some("the admission is not applied yet".to_owned()),
                    ..base
                };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let joined_at = self
            .inner
            .raft
            .committed_membership()
            .log_id()
            .map(|at| at.index);
        ControlResponse {
            joined_at,
            members: self.member_records(),
            ..base
        }
    }

    /// Why a node at `url` could not reach all members: one advertises a loopback address.
    fn loopback_conflict(&self, url: &NodeUrl) -> Option<String> {
        let members = self.inner.raft.members();
        let loopback = members.iter().find(|member| member.url.is_loopback());
        let Member {
            name,
            url: member_url,
            ..
        } = &**loopback.filter(|_| !url.is_loopback())?;
        Some(format!(
            "the other members know {name} as {member_url}, which leads to their own machine; \
             start {name} again with --advertise and a URL that all nodes reach"
        ))
    }

    /// Asks the node that wants to join at the address that it gives. Returns the newest format
    /// that it knows, or why it cannot be admitted: another node responds there, or none.
    async fn probe_joining_node(&self, name: &NodeName, url: &NodeUrl) -> Result<Format, String> {
        let next = format!(
            "start {name} with --advertise and a URL at which the other nodes reach it, not {url}"
        );
        match self.identify_peer(url).await {
            Ok(there) if there.node == name.as_str() && there.cluster_id.is_none() => {
                Ok(there.format())
            }
            Ok(there) => Err(format!(
                "{} responds at {url}, not {name}; {next}",
                there.node
            )),
            Err(error) => Err(format!("no response from {url}: {error}; {next}")),
        }
    }

    async fn handle_promote(&self, node: RaftId, base: ControlResponse) -> ControlResponse {
        let status = self.inner.raft.status();
        let Some(member) = status.member(node) else {
            let wait = Some("the leader does not know this node as a member".to_owned());
            return ControlResponse {
                retry_reason: wait,
                ..base
            };
        };
        if member.is_voter {
            return base;
        }
        let change = MembershipChange::Promote {
            name: member.name.clone(),
        };
        match self
            .change_membership(&change, false, Instant::now() + AUTOMATIC_CHANGE_TIMEOUT)
            .await
        {
            Ok(_) => base,
            Err(error) => self.retry_response(&error, base),
        }
    }

    /// Sets `wait` only if the attempt has not disturbed any client, so that it may be repeated.
    async fn handle_transfer(&self, to: RaftId, base: ControlResponse) -> ControlResponse {
        match self
            .inner
            .leadership
            .transfer(Some(to), Instant::now() + AUTOMATIC_CHANGE_TIMEOUT)
            .await
        {
            Ok(_) | Err(TransferError::Timeout | TransferError::Reelected) => base,
            Err(error) => ControlResponse {
                retry_reason: Some(error.to_string()),
                ..base
            },
        }
    }

    fn retry_response(&self, error: &ChangeError, base: ControlResponse) -> ControlResponse {
        ControlResponse {
            leader: self.remote_leader_url(),
            retry_reason: Some(error.to_string()),
            ..base
        }
    }

    /// The leader's URL, if another node leads.
    fn remote_leader_url(&self) -> Option<String> {
        let status = self.inner.raft.status();
        let leader = status
            .leader()
            .filter(|leader| leader.node != self.inner.identity.node);
        leader.map(|leader| leader.url.to_string())
    }

    pub(super) fn member_records(&self) -> Vec<MemberRecord> {
        let members = self.inner.raft.members();
        let records = members.iter().map(|member| {
            let node = member.node;
            let name = member.name.clone();
            let url = member.url.clone();
            MemberRecord::from(&InitialMember { node, name, url })
        });
        records.collect()
    }
}
