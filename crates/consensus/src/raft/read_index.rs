//! The read index: the leader confirms it, and the other nodes request it from the leader.

use bitacora_peer::{Message, Refusal, Rpc, envelope};
use bitacora_types::Index;
use bytes::Bytes;
use openraft::ReadPolicy;
use tokio::time::{Instant, timeout};

use super::error::BarrierError;
use super::inbound::malformed_refusal;
use super::network::messages;
use super::node::Raft;
use super::read_barrier::BarrierResult;
use crate::status::{Member, Role, Status};

impl Raft {
    /// Waits until a majority has confirmed that this node leads, and everything that was
    /// acknowledged anywhere before this call is applied. Returns the read index.
    ///
    /// # Errors
    /// Returns an error if this node is not the leader, no majority confirms it, or consensus has
    /// stopped.
    pub async fn confirm_leadership(&self) -> Result<Index, BarrierError> {
        let confirm = || {
            let raft = self.inner.openraft.clone();
            async move {
                let barrier = raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
                let index = Index::new(barrier.read_log_id().index());
                let ready = barrier.await_ready(&raft).await;
                match ready {
                    Ok(_) => Ok(index),
                    Err(fatal) => Err(BarrierError::Stopped(fatal.to_string())),
                }
            }
        };
        self.inner
            .confirmations
            .join_next_round(&self.inner.context.tasks, confirm)
            .await
    }

    /// Asks `leader` for an index that covers everything acknowledged anywhere before this call.
    /// The caller must wait until this node has applied it.
    ///
    /// # Errors
    /// [`BarrierError::NoQuorum`] if the leader has no majority. [`BarrierError::NotLeader`] if
    /// that node does not lead or does not respond, or another node leads by now.
    pub async fn request_read_index(&self, leader: &Member) -> Result<Index, BarrierError> {
        let request = || {
            let raft = self.clone();
            let leader = leader.clone();
            async move { raft.send_read_index_request(&leader).await }
        };
        self.inner
            .read_index_requests
            .join_next_round(&self.inner.context.tasks, request)
            .await
    }

    async fn send_read_index_request(&self, leader: &Member) -> BarrierResult {
        let context = self.context();
        let timeout = context.stall_timeout();
        let body = envelope::seal(context.me, leader.node, &[]);
        let call = context
            .transport
            .call(&leader.url, Message::new(Rpc::ReadIndex, body), timeout);
        let is_replaced = |status: &Status| {
            status
                .successor
                .or(status.leader)
                .is_some_and(|current| current != leader.node)
        };

        // Both branches are cancel-safe. A leader that hangs must not delay reads at the next one.
        let response = tokio::select! {
            biased;
            response = call => response.ok(),
            _ = self.wait_for_leader(Instant::now() + timeout, is_replaced) => None,
        };
        // The reason for a failure does not matter: without a valid response, the caller must look
        // for the leader again.
        let Some(body) = response else {
            return Err(BarrierError::NotLeader);
        };
        messages::decode_read_index_response(body).unwrap_or(Err(BarrierError::NotLeader))
    }

    /// Handles the request of another node for a read index.
    ///
    /// # Errors
    /// Refuses a request that cannot be decoded. That this node does not lead, or lacks a majority,
    /// is part of the response.
    pub(crate) async fn handle_read_index(&self, body: Bytes) -> Result<Bytes, Refusal> {
        messages::decode_read_index_request(body).map_err(malformed_refusal)?;
        let status = self.status();
        let lease = self.leader_lease();
        let result = if status.role != Role::Leader {
            Err(BarrierError::NotLeader)
        } else if status.is_leader_with_quorum(lease) {
            timeout(lease, self.confirm_leadership())
                .await
                .unwrap_or(Err(BarrierError::NoQuorum))
        } else {
            Err(BarrierError::NoQuorum)
        };
        Ok(messages::encode_read_index_response(&result))
    }
}
