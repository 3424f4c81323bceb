//! What a node does first: a bootstrap node initializes its cluster, a former leader campaigns at
//! once.

use std::collections::BTreeMap;
use std::time::Duration;

use bitacora_peer::{Message, Rpc, Transport, envelope};
use bitacora_tasks::OnError;
use bitacora_types::{NodeUrl, Term};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::new_cluster::RETRY_DELAY;
use crate::control::{Hello, Join, send_control_request};
use crate::identity::{Identity, MemberRecord};
use crate::members::Cluster;
use crate::raft::error::StartError;
use crate::raft::{Campaign, MemberNode, POLL_INTERVAL, encode_pre_vote_probe};
use crate::status::Status;

/// How long a bootstrap node waits until the other members can vote. On a busy disk, they need
/// seconds to create their logs.
const VOTERS_READY_TIMEOUT: Duration = Duration::from_secs(10);
/// For how many leader leases after its start a former leader tries to be elected again.
const REELECTION_LEASES: u32 = 2;
/// How often a former leader requests votes during the shortest election timeout.
const CAMPAIGNS_PER_ELECTION_TIMEOUT: u32 = 8;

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
        let tasks = &self.inner.raft.context().tasks;
        let check = self.clone().warn_of_other_clusters(urls.to_vec());
        tasks.spawn_until_stopped("look-at-join", OnError::Log, check);
    }

    /// Cancel-safe: the requests change nothing on any node.
    async fn warn_of_other_clusters(self, urls: Vec<NodeUrl>) {
        let cluster = self.inner.identity.cluster;
        let transport = &*self.inner.raft.context().transport;
        let hello = |url: NodeUrl| async move {
            let response = send_control_request(transport, &url, &Hello {}).await;
            (response, url)
        };
        let responses = join_all(urls.into_iter().map(hello)).await;
        for (response, url) in responses {
            // This is only advice, so an address that does not respond is skipped.
            if let Ok(response) = response
                && let Some(other) = response.responder.cluster_id
                && other != cluster.to_string()
            {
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
    }

    /// Completes a bootstrap: gives every member its identity, then initializes the cluster. Does
    /// neither if the cluster is initialized, or if another node bootstraps it.
    ///
    /// # Errors
    /// [`StartError::Raft`] if openraft has stopped or refuses the initial membership.
    pub(crate) async fn initialize(&self) -> Result<(), StartError> {
        let raft = &self.inner.raft;
        let identity = &self.inner.identity;
        let is_initialized = raft.is_initialized().await.map_err(StartError::Raft)?;
        if is_initialized {
            self.campaign_if_former_leader();
            return Ok(());
        }
        if !identity.is_bootstrap_node {
            return Ok(());
        }

        let report = |reason: &str| self.set_leaderless_reason(reason);
        distribute_identities(identity, &*raft.context().transport, report).await;
        self.wait_for_voters().await;

        let members = identity.members.iter().map(|member| {
            let name = member.name.clone();
            let url = member.url.clone();
            (member.node.get(), MemberNode::new(name, url))
        });
        raft.initialize(members.collect::<BTreeMap<_, _>>())
            .await
            .map_err(StartError::Raft)
    }

    /// A node that led when it stopped campaigns at once. So if all nodes were stopped,
    /// there is a leader before the first election timeout. If the other members hear another
    /// leader, they refuse this node, and nothing changes. A single voter always campaigns, because
    /// no other node can lead.
    fn campaign_if_former_leader(&self) {
        let raft = &self.inner.raft;
        let me = self.inner.identity.node;
        let status = raft.status();
        let voters = status.members.iter().filter(|member| member.is_voter);
        let is_single_voter = voters.map(|voter| voter.node).eq([me]);
        let term_led = raft.term_led_before_restart();
        if !is_single_voter && term_led.is_none() {
            return;
        }

        let this = self.clone();
        let campaign = async move {
            let timeout = this
                .inner
                .raft
                .leader_lease()
                .saturating_mul(REELECTION_LEASES);
            let deadline = Instant::now() + timeout;
            if !this.wait_until_disk_confirmed(deadline).await {
                return;
            }
            if is_single_voter {
                // An error means that consensus has stopped, which `wait_for_failure` reports.
                let _ = this.inner.raft.campaign(Campaign::WithoutPreVote).await;
            } else if let Some(term) = term_led {
                this.campaign_until_leader_known(term, deadline).await;
            }
        };
        // Cancel-safe: a node that stops need not lead.
        let tasks = &raft.context().tasks;
        tasks.spawn_until_stopped("lead-again", OnError::Log, campaign);
    }

    /// Requests votes repeatedly, because the other members may still be starting.
    async fn campaign_until_leader_known(&self, term: Term, deadline: Instant) {
        let raft = &self.inner.raft;
        let timing = &raft.context().timing;
        // The pause is long enough for the responses to arrive.
        let pause = timing.election_timeout_min / CAMPAIGNS_PER_ELECTION_TIMEOUT;
        let is_decided = |status: &Status| status.leader.is_some() || status.term != term;

        while Instant::now() < deadline {
            // A newer term means that an election is in progress, which must not start again.
            if raft
                .query_term()
                .await
                .is_some_and(|current| current != term)
            {
                return;
            }
            // An error means that consensus has stopped, which `wait_for_failure` reports.
            if raft.campaign(Campaign::WithPreVote).await.is_err() {
                return;
            }
            let status = raft
                .wait_for_status(Instant::now() + pause, is_decided)
                .await;
            if is_decided(&status) {
                return;
            }
        }
    }

    /// Waits until every member responds to a pre-vote. The first election starts immediately, and
    /// would miss the vote of a member that is still opening its log.
    async fn wait_for_voters(&self) {
        let context = self.inner.raft.context();
        let identity = &self.inner.identity;
        let request = encode_pre_vote_probe(identity.node);
        let deadline = Instant::now() + VOTERS_READY_TIMEOUT;
        for member in identity.other_members() {
            loop {
                let sealed = envelope::seal(context.me, member.node, &request);
                let message = Message::new(Rpc::PreVote, sealed);
                let response = context
                    .transport
                    .call(&member.url, message, context.timing.election_timeout_max)
                    .await;
                if response.is_ok() || Instant::now() >= deadline {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Gives every other initial member its identity. Returns when all of them have it on disk. That
/// needs one round without any error, because a member may lose its disk while this node waits for
/// another one.
pub(super) async fn distribute_identities(
    identity: &Identity,
    transport: &dyn Transport,
    report: impl Fn(&str),
) {
    let me = identity.own_member();
    let bootstrap_node = me.map(|me| me.url.to_string()).unwrap_or_default();
    loop {
        let mut last_failure = None;
        for member in identity.other_members() {
            let request = Join {
                cluster_id: identity.cluster.to_string(),
                bootstrap_node: bootstrap_node.clone(),
                members: identity.members.iter().map(MemberRecord::from).collect(),
                assigned_id: member.node.get(),
            };
            if let Err(error) = send_control_request(transport, &member.url, &request).await {
                last_failure = Some((member, error));
            }
        }

        let Some((member, error)) = last_failure else {
            return;
        };
        let name = &member.name;
        let address = member.url.authority();
        report(&format!(
            "the cluster is not initialized: {name} at {address} has no identity yet ({error})"
        ));
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
