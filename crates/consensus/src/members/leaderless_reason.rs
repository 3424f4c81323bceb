//! What a node says while it has no leader.

use bitacora_types::{NodeName, NodeUrl, RaftId};

use super::Cluster;
use super::check_round::{CheckRound, UNREACHABLE_HINT};
use crate::status::Status;

/// A voter, from the membership or from this node's identity.
struct Voter<'a> {
    node: RaftId,
    name: &'a NodeName,
    url: &'a NodeUrl,
}

impl Voter<'_> {
    /// Names a voter that was not found, with the error if its address was silent.
    fn describe_missing(&self, round: &CheckRound<'_>) -> String {
        let Self { name, url, .. } = self;
        let address = url.authority();
        match round.silent.get(url) {
            Some(error) => format!("{name} at {address} ({error})"),
            None => format!("{name} at {address}"),
        }
    }
}

impl Cluster {
    /// Records the explanation that this node gives while it has no leader: usually, which voters
    /// did not respond in `round`.
    pub(super) fn update_leaderless_reason(
        &self,
        status: &Status,
        round: &CheckRound<'_>,
        objections: Option<&str>,
    ) {
        let identity = &self.inner.identity;
        let mut voters: Vec<_> = status
            .members
            .iter()
            .filter(|member| member.is_voter)
            .map(|member| Voter {
                node: member.node,
                name: &member.name,
                url: &member.url,
            })
            .collect();
        let is_initialized = !voters.is_empty();
        if !is_initialized {
            if identity.is_bootstrap_node {
                // The bootstrap node reports more exactly what is missing.
                return;
            }
            voters.extend(identity.members.iter().map(|member| Voter {
                node: member.node,
                name: &member.name,
                url: &member.url,
            }));
        }

        let missing: Vec<_> = voters
            .iter()
            .filter(|voter| voter.node != identity.node && !round.found.contains_key(&voter.node))
            .map(|voter| voter.describe_missing(round))
            .collect();
        let total = voters.len();
        let majority = total / 2 + 1;
        let responding = total.saturating_sub(missing.len());

        let reason = if let Some(objections) = objections
            && is_initialized
            && responding >= majority
        {
            format!("{UNREACHABLE_HINT}. {objections}")
        } else if !missing.is_empty() {
            format!(
                "{responding} of {total} voters respond, and {majority} are a majority; missing: \
                 {}. Check that they run, and the network. A node with a new address finds the \
                 others by its peers or its join",
                missing.join(", ")
            )
        } else if is_initialized {
            format!(
                "all {total} voters respond. An election takes a few seconds; if there is still no \
                 leader then, run bitacora doctor"
            )
        } else {
            "this node has no entry of the cluster yet. If this lasts, either the bootstrap node \
             still waits for other members, or the leader cannot reach this node at the URL in its \
             option advertise"
                .to_owned()
        };
        self.set_leaderless_reason(&reason);
    }

    /// Sets what this node waits for while it has no leader.
    pub(super) fn set_leaderless_reason(&self, reason: &str) {
        self.inner.wait_reason.send_replace(reason.to_owned());
        let raft = &self.inner.raft;
        if raft.context().is_starting() {
            return;
        }
        if self.inner.wait_log.is_new(reason) && raft.active_leader(&raft.status()).is_none() {
            tracing::info!(
                event = "waiting_for_leader",
                "waiting for a leader: {reason}"
            );
        }
    }

    /// What this node waits for while it has no leader, as text.
    pub fn leaderless_reason(&self) -> String {
        self.inner.wait_reason.borrow().clone()
    }
}
