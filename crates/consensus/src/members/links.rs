//! Tests the links between followers. They carry no entries, so a leader does not notice that they
//! are down, but its successor needs them.

use std::collections::BTreeSet;

use bitacora_types::RaftId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::Cluster;
use super::change::ChangeError;
use super::plan::{self, Link};
use crate::control::{Hello, ProbeLink, Request as _, Response, send_control_request};

impl Cluster {
    /// Links between the voting followers that work now. Returns as soon as they suffice for a
    /// successor among the members that have responded since `started`. Leaves time before
    /// `deadline` for the final poll.
    ///
    /// # Errors
    /// [`ChangeError::NotLeader`] if this node no longer leads, [`ChangeError::TooManyChecks`] if
    /// other tests have taken half of the time.
    pub(super) async fn probe_links(
        &self,
        started: Instant,
        deadline: Instant,
    ) -> Result<BTreeSet<Link>, ChangeError> {
        let half_remaining = || deadline.saturating_duration_since(Instant::now()) / 2;
        let _guard = tokio::time::timeout(half_remaining(), self.inner.link_test_lock.lock())
            .await
            .map_err(|_elapsed| ChangeError::TooManyChecks)?;
        let timeout = half_remaining().min(self.inner.leadership.dead_member_timeout());
        let probe_deadline = Instant::now() + timeout;

        let members = self.statuses_since(started)?;
        let followers = members
            .iter()
            .filter(|member| member.is_voter && !member.is_leader)
            .map(|member| member.node);
        let mut probes = FuturesUnordered::new();
        for from in followers.clone() {
            for to in followers.clone().filter(|to| *to != from) {
                probes.push(self.wait_for_link(Link { from, to }));
            }
        }

        let mut links = BTreeSet::new();
        // A slow member may respond only now, and the successor may need it.
        while !plan::has_successor(&self.statuses_since(started)?, &links) {
            let Ok(Some(link)) = tokio::time::timeout_at(probe_deadline, probes.next()).await
            else {
                break;
            };
            links.insert(link);
        }
        Ok(links)
    }

    /// Probes `link` until it works. One failure proves little: a follower may still have the
    /// former address of a node that has just been restarted. Cancel-safe.
    async fn wait_for_link(&self, link: Link) -> Link {
        while !self.probe_link(link).await {
            tokio::time::sleep(self.inner.raft.timing().heartbeat_interval).await;
        }
        link
    }

    async fn probe_link(&self, link: Link) -> bool {
        let status = self.inner.raft.status();
        let Some(from) = status.member(link.from) else {
            return false;
        };
        let request = ProbeLink {
            cluster_id: self.inner.identity.cluster.to_string(),
            to: link.to.get(),
        };
        let transport = &*self.inner.raft.context().transport;
        let response = send_control_request(transport, &from.url, &request).await;
        response
            .is_ok_and(|response| response.responder.is_member(link.from) && response.body.is_up)
    }

    /// Whether this node could lead the member `node`: votes need a call, and entries a new stream.
    pub(super) async fn can_reach(&self, node: RaftId) -> bool {
        let status = self.inner.raft.status();
        let Some(member) = status.member(node) else {
            return false;
        };
        let transport = &*self.inner.raft.context().transport;
        let (response, accepts_streams) = tokio::join!(
            biased;
            send_control_request(transport, &member.url, &Hello {}),
            transport.accepts_streams(&member.url, Hello::TIMEOUT),
        );
        let Ok(Response { responder, .. }) = response else {
            return false;
        };
        let cluster = self.inner.identity.cluster.to_string();
        accepts_streams && responder.is_member(node) && responder.cluster_id == Some(cluster)
    }
}
