//! Lets a member rejoin after its disk has lost or corrupted acknowledged entries.
//!
//! Such a member takes part in nothing. It asks whether the cluster works without it. If so, its
//! data is quarantined (`node`), and it joins again under a new id, as with an empty disk.
//!
//! # Invariants
//! - Data is quarantined only while a majority without this member has all committed entries.
//! - The data of a member that was removed is not quarantined, and the member exits.

use std::collections::BTreeSet;
use std::time::Duration;

use bitacora_api_types::StartupPhase;
use bitacora_config::JoinAs;
use bitacora_types::{Index, NodeUrl, Position, RaftId};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::control::{
    CheckRejoin, MembershipStatus, RejoinPermit, Retry, granted, send_control_request,
};
use crate::identity::{Identity, MemberRecord};
use crate::members::Cluster;
use crate::members::addresses::{RejoinPlan, RemovalReason, configured_peer_urls};
use crate::members::bootstrap::new_cluster::Bootstrapper;
use crate::raft::checked_position;
use crate::status::Role;

/// The first and the longest pause between two rounds of requests. The pause doubles each time.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

impl Bootstrapper {
    /// For a member that cannot start because its data is corrupt. Waits until the cluster works
    /// without it, and returns whether it rejoins or was removed. `None` if it knows no other
    /// member.
    pub fn wait_for_rejoin<'a>(
        &'a self,
        identity: &'a Identity,
        corruption: &'a str,
    ) -> BoxFuture<'a, Option<RemovalReason>> {
        Box::pin(async move {
            let urls = self.known_peer_urls(identity);
            if urls.is_empty() {
                return None;
            }
            tracing::error!(event = "corrupt", "{corruption}");

            // Nobody can tell from a corrupt log what the member had acknowledged.
            let request = rejoin_request(identity, None);
            let mut pause = BACKOFF_MIN;
            loop {
                let mut reasons = Vec::new();
                for url in self.probe_peer_urls(&urls).await {
                    match self.request_rejoin_permit(&url, &request).await {
                        Ok(permit) => {
                            return Some(self.use_permit(identity, corruption, &url, &permit));
                        }
                        Err(reason) => reasons.push(format!("{}: {reason}", url.authority())),
                    }
                }

                let text = format!(
                    "the data of this node is corrupt. It joins again by itself with an empty disk \
                     when the cluster works without it: {}",
                    reasons.join("; ")
                );
                if self.set_progress(StartupPhase::DataCorrupt, &text) {
                    tracing::info!(event = "waiting", "{text}");
                }
                tokio::time::sleep(pause).await;
                pause = pause.saturating_mul(2).min(BACKOFF_MAX);
            }
        })
    }

    /// The addresses of other members in the identity and in the options, without duplicates.
    fn known_peer_urls(&self, identity: &Identity) -> Vec<NodeUrl> {
        let urls: BTreeSet<_> = identity
            .other_members()
            .map(|member| member.url.clone())
            .chain(configured_peer_urls(&self.config))
            .collect();
        urls.into_iter().collect()
    }

    /// Asks the leader, through the member at `url`. The error says why there is no permit.
    async fn request_rejoin_permit(
        &self,
        url: &NodeUrl,
        request: &CheckRejoin,
    ) -> Result<RejoinPermit, String> {
        let response = self.send_to_leader(url, request).await;
        let is_uninitialized = response
            .as_ref()
            .is_ok_and(|response| !response.responder.is_initialized);
        match granted(response) {
            Err(_) if is_uninitialized => Err(
                "it has no entry of the cluster. If the cluster has never begun, move the data \
                 directory of this node away"
                    .to_owned(),
            ),
            decision => decision,
        }
    }

    /// Decides between a rejoin and an exit. `url` is the member that has sent the permit.
    fn use_permit(
        &self,
        identity: &Identity,
        corruption: &str,
        url: &NodeUrl,
        permit: &RejoinPermit,
    ) -> RemovalReason {
        let has_rejoined =
            is_superseded_by_rejoin(identity, &permit.members, &self.config.advertise);
        if permit.membership == MembershipStatus::Removed && !has_rejoined {
            let cluster = format!("{} (as {url} says)", identity.cluster);
            return RemovalReason::Removed { cluster };
        }
        plan_rejoin(
            identity,
            corruption.to_owned(),
            &permit.members,
            permit.is_voter,
        )
    }
}

impl Cluster {
    /// Asks whether the cluster works without this node and has the entries up to `upto`. If so,
    /// ends this run of the node.
    pub(super) async fn rejoin_if_safe(&self, why: &str, upto: Option<Position>) {
        let raft = &self.inner.raft;
        let identity = &self.inner.identity;
        let request = &rejoin_request(identity, upto);
        let others = self.peer_urls();
        let mut responses: FuturesUnordered<_> = others
            .iter()
            .map(|url| async move {
                send_control_request(&*raft.context().transport, url, request).await
            })
            .collect();
        while let Some(response) = responses.next().await {
            // Only the leader grants this, and the caller asks again.
            let Ok(permit) = granted(response) else {
                continue;
            };
            // A node that was removed learns this from `address_change`.
            if permit.membership != MembershipStatus::Removed {
                let reason = self.plan_rejoin(why.to_owned(), &permit.members);
                self.inner.removal.send_replace(Some(reason));
                return;
            }
        }
    }

    /// How this node joins again through `members`.
    pub(crate) fn plan_rejoin(&self, why: String, members: &[MemberRecord]) -> RemovalReason {
        let status = self.inner.raft.status();
        let identity = &self.inner.identity;
        let is_voter = status.member(identity.node).is_some_and(|me| me.is_voter);
        plan_rejoin(identity, why, members, is_voter)
    }

    /// On the leader: permits a member to rejoin if the cluster works without it.
    ///
    /// # Errors
    /// Declines if this node does not lead, if a process with the id of the requester still
    /// responds, or if the entries would not be safe on a majority without the requester.
    pub(crate) async fn handle_rejoin_check(
        &self,
        request: &CheckRejoin,
    ) -> Result<RejoinPermit, Retry> {
        let node = RaftId::new(request.raft_id);
        self.check_quorum_without_requester(request)
            .await
            .map_err(|reason| self.retry_at_leader(&reason))?;
        let voter_sets = self.inner.raft.voter_sets();
        Ok(RejoinPermit {
            granted_to: request.raft_id,
            membership: self.membership_status(node, Index::default()),
            is_voter: voter_sets.iter().any(|voters| voters.contains(&node)),
            members: self.member_records(),
        })
    }

    /// On the leader: checks that a majority without the requester follows this leader and has all
    /// committed entries, among them the one in `request`, which the requester has lost.
    async fn check_quorum_without_requester(&self, request: &CheckRejoin) -> Result<(), String> {
        let raft = &self.inner.raft;
        let requester = RaftId::new(request.raft_id);
        let me = self.inner.identity.node;
        if raft.status().role != Role::Leader {
            return Err("this node does not lead".to_owned());
        }

        let is_responsive = raft
            .since_last_contact(requester)
            .is_some_and(|silence| silence < raft.leader_lease());
        if requester == me || is_responsive {
            return Err(
                "a process with the id of this node responded to the leader a moment ago. If \
                 this lasts, the data is a copy: stop one of the two processes"
                    .to_owned(),
            );
        }

        raft.confirm_leadership()
            .await
            .map_err(|error| error.to_string())?;
        let has_entry = match checked_position(request.term, request.index) {
            Some(upto) => !raft.is_entry_missing(upto).await,
            None => false,
        };
        if !has_entry {
            return Err("the leader does not have that entry".to_owned());
        }

        let committed = raft.committed().map(|position| position.index);
        let matched = raft.match_indexes();
        let has_all_committed = |node| node == me || matched.get(&node).copied() >= committed;
        if !raft.is_quorum(|node| node != requester && has_all_committed(node)) {
            let why = "without the requesting node, no majority has all committed entries";
            return Err(why.to_owned());
        }
        Ok(())
    }
}

/// The request that asks whether the cluster works without this member. `upto` is the last entry
/// that the member had acknowledged, if that is known.
fn rejoin_request(identity: &Identity, upto: Option<Position>) -> CheckRejoin {
    CheckRejoin {
        cluster_id: identity.cluster.to_string(),
        raft_id: identity.node.get(),
        term: upto.map_or(0, |upto| upto.term.get()),
        index: upto.map_or(0, |upto| upto.index.get()),
    }
}

/// Plans how a member joins again through `members` after its data is quarantined. A voter becomes
/// a voter again, and any other member asks for the role that it wanted before.
fn plan_rejoin(
    identity: &Identity,
    why: String,
    members: &[MemberRecord],
    is_voter: bool,
) -> RemovalReason {
    let others = members
        .iter()
        .filter(|member| member.raft_id != identity.node.get());
    // A URL that is not valid cannot be asked, so it is skipped.
    let urls = others
        .filter_map(|member| member.url.parse::<NodeUrl>().ok())
        .collect();
    let wanted = identity
        .joined
        .map_or(JoinAs::Voter, |joined| joined.join_as);
    RemovalReason::Rejoin(RejoinPlan {
        reason: why,
        urls,
        join_as: if is_voter { JoinAs::Voter } else { wanted },
    })
}

/// Whether a member with this node's name has this node's address. Then the node had joined again,
/// and an older copy of its data was restored after that.
pub(crate) fn is_superseded_by_rejoin(
    identity: &Identity,
    members: &[MemberRecord],
    own_url: &NodeUrl,
) -> bool {
    let has_same_name = |member: &MemberRecord| member.name == identity.name.as_str();
    members
        .iter()
        .any(|member| has_same_name(member) && member.url == own_url.as_str())
}
