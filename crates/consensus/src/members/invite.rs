//! Invites a node to join this cluster.

use std::collections::BTreeSet;

use bitacora_peer::PeerError;
use bitacora_tasks::OnError;
use bitacora_types::{Index, NodeName, NodeUrl, RaftId};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::Cluster;
use crate::control::{ControlRequest, send_control_request};
use crate::raft::error::StartError;
use crate::raft::{MemberNode, POLL_INTERVAL};

/// A node that belongs to no cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnjoinedNode {
    /// Its name.
    pub name: NodeName,
    /// Its URL.
    pub url: NodeUrl,
}

/// Why a node cannot be invited.
#[derive(Debug, thiserror::Error)]
pub enum InviteError {
    /// It does not respond.
    #[error("{url} does not respond: {error}; start the node with --join wait, then try again")]
    Unreachable {
        /// Its URL.
        url: NodeUrl,
        /// The error.
        error: PeerError,
    },
    /// It is a member already.
    #[error("{0} is a member of this cluster already")]
    AlreadyMember(NodeName),
    /// It belongs to another cluster.
    #[error(
        "{name} belongs to cluster {cluster}; a node joins with an empty data directory and \
         --join wait"
    )]
    OtherCluster {
        /// The node.
        name: String,
        /// Its cluster.
        cluster: String,
    },
    /// It refused the invitation.
    #[error("{url} refused the invitation: {error}")]
    Declined {
        /// Its URL.
        url: NodeUrl,
        /// Its response.
        error: PeerError,
    },
    /// A member advertises a loopback URL, at which the node could not reach it.
    #[error("{0}")]
    LoopbackMember(String),
    /// It did not become a member in time.
    #[error("{0} was invited, but is not a member yet; GET /v1/cluster/members shows when it is")]
    Timeout(NodeName),
}

impl Cluster {
    /// Asks a node that is not a member for its name.
    ///
    /// # Errors
    /// Returns an error if the node is unreachable, or already belongs to this or another cluster.
    pub async fn identify_unjoined_node(&self, url: &NodeUrl) -> Result<UnjoinedNode, InviteError> {
        let response = send_control_request(
            &*self.inner.raft.context().transport,
            url,
            &ControlRequest::Hello,
        )
        .await;
        let unreachable = |error| InviteError::Unreachable { url: url.clone(), error };
        let response = response.map_err(unreachable)?;
        let name = response.node.parse::<NodeName>();
        let name = name.map_err(|why| unreachable(PeerError::Broken(why.to_string())))?;
        match response.cluster_id {
            None => Ok(UnjoinedNode { name, url: url.clone() }),
            Some(cluster) if cluster == self.inner.identity.cluster.to_string() => {
                Err(InviteError::AlreadyMember(name))
            }
            Some(cluster) => Err(InviteError::OtherCluster { name: name.to_string(), cluster }),
        }
    }

    /// Invites a node that waits for an invitation, and waits until it is a member. Returns the
    /// index of a membership that contains it.
    ///
    /// # Errors
    /// Returns an error if the node could not reach a member's loopback URL, or declines. After
    /// [`InviteError::Timeout`] it may still join.
    pub async fn invite(
        &self,
        invitee: &UnjoinedNode,
        is_learner: bool,
        deadline: Instant,
    ) -> Result<Index, InviteError> {
        if let Some(why) = self.loopback_conflict(&invitee.url) {
            return Err(InviteError::LoopbackMember(why));
        }
        let members = self.inner.raft.members();
        let known: BTreeSet<RaftId> = members.iter().map(|member| member.node).collect();
        let request = ControlRequest::Invite {
            cluster_id: self.inner.identity.cluster.to_string(),
            urls: members.iter().map(|member| member.url.to_string()).collect(),
            learner: is_learner,
        };
        let result =
            send_control_request(&*self.inner.raft.context().transport, &invitee.url, &request)
                .await;
        result.map_err(|error| InviteError::Declined { url: invitee.url.clone(), error })?;
        // A lost member of the same name may still be in the membership, so only a new id counts.
        let is_invitee = |(id, node): (&u64, &MemberNode)| {
            !known.contains(&RaftId::new(*id)) && node.name == invitee.name
        };
        loop {
            let committed = self.inner.raft.committed_membership();
            let has_joined = committed.membership().nodes().any(is_invitee);
            if let (true, Some(at)) = (has_joined, committed.log_id()) {
                return Ok(Index::new(at.index));
            }
            if Instant::now() + POLL_INTERVAL >= deadline {
                return Err(InviteError::Timeout(invitee.name.clone()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Cluster {
    /// For a node that was started with `join` although it has an identity: logs that `join` is
    /// ignored, and warns if one of these addresses belongs to another cluster.
    pub fn warn_join_ignored(&self, urls: &[NodeUrl]) {
        let cluster = self.inner.identity.cluster;
        tracing::info!(
            event = "join_ignored",
            cluster_id = %cluster,
            "this node already belongs to a cluster: --join is only for empty data directories"
        );
        let (this, stop, urls) =
            (self.clone(), self.inner.raft.context().tasks.stop_token(), urls.to_vec());
        let check = async move {
            let hello = |url: &NodeUrl| {
                let (this, url) = (this.clone(), url.clone());
                async move {
                    (
                        send_control_request(
                            &*this.inner.raft.context().transport,
                            &url,
                            &ControlRequest::Hello,
                        )
                        .await,
                        url,
                    )
                }
            };
            // Cancel-safe: the requests change nothing on any node.
            let responses = tokio::select! {
                responses = join_all(urls.iter().map(hello)) => responses,
                () = stop.wait_until_requested() => return Ok::<(), StartError>(()),
            };
            for (response, url) in responses {
                let other = response.ok().and_then(|response| response.cluster_id);
                if let Some(other) = other.filter(|other| *other != cluster.to_string()) {
                    tracing::warn!(
                        event = "join_elsewhere",
                        cluster_id = %cluster,
                        %url,
                        other_cluster_id = %other,
                        "--join has the address of a member of another cluster; to move this node \
                         there, start it with an empty data directory"
                    );
                }
            }
            Ok(())
        };
        self.inner.raft.context().tasks.spawn("look-at-join", OnError::Log, check);
    }
}
