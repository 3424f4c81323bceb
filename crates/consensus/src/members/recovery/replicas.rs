//! Finds a state that is corrupt or differs from the others, and replaces it
//! (docs/adr/0038-replicas-are-compared.md).
//!
//! Each second, a node checks a part of its values against their digests, and compares its state
//! hash with those of the voters at the same index. Each node judges only itself.
//!
//! # Invariants
//! - A hash fences a node only if a majority of all voters has one other hash, and the node's
//!   build.
//! - A fenced node quarantines its data only while a majority of all voters agrees without it and
//!   has every committed entry, no other node rejoins, and it has quarantined nothing before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_state::StateView;
use bitacora_tasks::OnError;
use bitacora_types::{Index, RaftId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::control::{
    RejoinReservation, ReplicaHash, ReserveRejoin, Retry, StateHash, granted, send_control_request,
};
use crate::integrity::DiskIntegrity;
use crate::members::change::AUTOMATIC_CHANGE_TIMEOUT;
use crate::members::{Cluster, RejoiningMember};
use crate::status::{Member, Role, Status};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes of keys and values that are checked in each interval.
const SCRUB_BYTES: u64 = 16 << 20;
/// How long a request for a hash waits until its index is applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// A node withdraws for at most this many election timeouts, because a majority may need it again.
const WITHDRAWAL_LEASES: u32 = 4;
/// How long a leader waits for a node to rejoin, before another one may.
const RESERVATION_TIMEOUT: Duration = Duration::from_mins(1);

/// The hashes at one index, of the nodes that have reported one.
type Hashes = BTreeMap<RaftId, ReplicaHash>;

/// What the hashes of the voters say about this node's state.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// A majority has this node's hash.
    Confirmed,
    /// A majority with this node's build has another one.
    Outvoted,
    /// Hashes differ, but that does not show which one is wrong.
    Disputed,
    /// Too few hashes are known.
    Unknown,
}

/// Compares this node's hash with those of the voters. `is_quorum` tells whether a predicate is
/// true of a majority of the voters.
fn judge(
    own: &ReplicaHash,
    hashes: &Hashes,
    is_quorum: impl Fn(&dyn Fn(RaftId) -> bool) -> bool,
) -> Verdict {
    let agrees = |node| {
        hashes
            .get(&node)
            .is_some_and(|other| other.hash == own.hash)
    };
    if is_quorum(&agrees) {
        return Verdict::Confirmed;
    }

    // Only a majority with the same build can outvote this node. A difference from another build
    // leaves the state disputed.
    let has_majority = |hash: &ReplicaHash| is_quorum(&|node| hashes.get(&node) == Some(hash));
    let mut same_build = hashes.values().filter(|other| other.build == own.build);
    if same_build.any(has_majority) {
        return Verdict::Outvoted;
    }

    if hashes.values().any(|other| other.hash != own.hash) {
        Verdict::Disputed
    } else {
        Verdict::Unknown
    }
}

/// The version and the revision of this binary.
fn build() -> String {
    format!(
        "{} {}",
        env!("CARGO_PKG_VERSION"),
        bitacora_telemetry::revision()
    )
}

impl Cluster {
    /// Spawns the task that checks this node's state. `has_quarantined` tells whether the node has
    /// quarantined data before, in which case it does not do so again.
    pub fn spawn_replica_checker(&self, has_quarantined: impl Fn() -> bool + Send + 'static) {
        let this = self.clone();
        let tasks = &self.inner.raft.context().tasks;
        tasks.spawn_until_stopped("replica-check", OnError::StopNode, async move {
            // Cancel-safe: the node stops.
            tokio::select! {
                () = this.scrub() => {}
                () = this.compare_and_heal(has_quarantined) => {}
            }
        });
    }

    /// Checks all values against their digests, a part in each interval, again and again. Fences
    /// this node if one is corrupt.
    async fn scrub(&self) {
        let raft = &self.inner.raft;
        let tasks = &raft.context().tasks;
        let mut next_key = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let view = raft.view();
            let first_key = next_key.take();
            let check = move || view.check_values(first_key.as_ref(), SCRUB_BYTES);
            match tasks.spawn_blocking("state-scrub", check).await {
                Ok(Ok(key)) => next_key = key,
                Ok(Err(corruption)) => raft.divergence().fence_for_corruption(&corruption),
                // The task fails only when the node stops.
                Err(_) => {}
            }
        }
    }

    /// Compares the hashes in each interval, and tries to rejoin while this node is fenced.
    async fn compare_and_heal(&self, has_quarantined: impl Fn() -> bool) {
        let divergence = self.inner.raft.divergence();
        loop {
            sleep(CHECK_INTERVAL).await;
            self.compare().await;
            if divergence.is_fenced()
                && let Err(why) = self.heal(has_quarantined()).await
            {
                divergence.set_unresolved(Some(format!(
                    "the node cannot repair itself, because {why}"
                )));
            }
        }
    }

    /// This node's hash after the entry `index`, if others can rely on it.
    pub(crate) async fn replica_hash(&self, index: Index) -> Option<ReplicaHash> {
        let raft = &self.inner.raft;
        let mut applied = raft.watch_applied();
        let reached = applied.wait_for(|applied| *applied >= Some(index));
        // After a timeout, `hash_at` finds no hash.
        drop(timeout(APPLY_TIMEOUT, reached).await);

        let is_intact = *self.disk_integrity().borrow() == DiskIntegrity::Intact;
        let hash = raft.hash_at(index)?;
        if !is_intact || raft.divergence().is_fenced() {
            return None;
        }
        Some(ReplicaHash {
            hash: hash.to_string(),
            build: build(),
        })
    }

    fn applied_index(&self) -> Index {
        self.inner
            .raft
            .with_state(StateView::applied)
            .map(|applied| applied.index)
            .unwrap_or_default()
    }

    /// A member's hash after the entry `index`. `None` if it does not respond or reports none.
    async fn request_hash(&self, member: &Member, index: Index) -> Option<ReplicaHash> {
        let context = self.inner.raft.context();
        if member.node == context.me.node {
            return self.replica_hash(index).await;
        }

        let request = StateHash {
            cluster_id: context.me.cluster.to_string(),
            index: index.get(),
        };
        // A member that does not respond is asked again in the next interval.
        let response = send_control_request(&*context.transport, &member.url, &request)
            .await
            .ok()?;
        // Another node may have this address by now.
        if !response.responder.is_member(member.node) {
            return None;
        }
        response.body.replica
    }

    /// Asks all voters at the same time for their hashes after the entry `index`.
    async fn voter_hashes(&self, index: Index) -> Hashes {
        let members = self.inner.raft.members();
        let request = async |voter: &Arc<Member>| {
            let hash = self.request_hash(voter, index).await?;
            Some((voter.node, hash))
        };
        let requests: Vec<_> = members
            .iter()
            .filter(|member| member.is_voter)
            .map(request)
            .collect();
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Compares this node's newest hash with those of the voters, and acts on the verdict.
    async fn compare(&self) {
        let raft = &self.inner.raft;
        let divergence = raft.divergence();
        let index = self.applied_index();
        let Some(own) = self.replica_hash(index).await else {
            return;
        };
        let hashes = self.voter_hashes(index).await;

        let members = raft.members();
        let differs = |node| {
            hashes
                .get(&node)
                .is_some_and(|other| other.hash != own.hash)
        };
        let others: Vec<_> = members
            .iter()
            .filter(|member| differs(member.node))
            .map(|member| member.name.as_str())
            .collect();
        let difference = format!(
            "this node's state hash differs from that of {}",
            others.join(", ")
        );

        match judge(&own, &hashes, |includes| raft.is_quorum(includes)) {
            Verdict::Confirmed => divergence.confirm(index),
            Verdict::Outvoted => divergence.fence(&format!("{difference} at index {index}"), None),
            Verdict::Disputed => divergence.set_unresolved(Some(format!(
                "{difference}, and no majority with the same build shows which one is right"
            ))),
            Verdict::Unknown => {}
        }
    }

    /// Takes the next step of a fenced node. The error says why it does not rejoin.
    async fn heal(&self, has_quarantined: bool) -> Result<(), String> {
        let raft = &self.inner.raft;
        // A fenced leader transfers leadership by itself (`leadership::policy`).
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        let follows = |status: &Status| status.role != Role::Leader && status.leader.is_some();
        let status = raft.wait_for_leader(deadline, follows).await;
        if status.role == Role::Leader {
            return Err("no intact voter has taken over".to_owned());
        }
        if has_quarantined {
            return Err("it has data in quarantine/ already".to_owned());
        }

        let leader = raft.active_leader(&status).ok_or("there is no leader")?;
        let me = raft.context().me;
        let request = ReserveRejoin {
            cluster_id: me.cluster.to_string(),
            raft_id: me.node.get(),
            build: build(),
        };
        granted(send_control_request(&*raft.context().transport, &leader.url, &request).await)?;
        self.withdraw_and_rejoin().await
    }

    /// Stops taking part in raft, and asks for a permit to rejoin. If none is granted in time,
    /// takes part again.
    ///
    /// The node must withdraw first: while it acknowledges entries, the leader cannot know that a
    /// majority has all of them without it.
    async fn withdraw_and_rejoin(&self) -> Result<(), String> {
        let raft = &self.inner.raft;
        if !self.change_integrity(&DiskIntegrity::Intact, DiskIntegrity::Withdrawn) {
            return Ok(());
        }
        raft.divergence().set_unresolved(None);
        let why = raft.divergence().describe().unwrap_or_default();

        for _ in 0..WITHDRAWAL_LEASES {
            sleep(raft.leader_lease()).await;
            self.rejoin_if_safe(&why, raft.committed()).await;
            if self.inner.removal.borrow().is_some() {
                return Ok(());
            }
        }

        self.change_integrity(&DiskIntegrity::Withdrawn, DiskIntegrity::Intact);
        Err("no majority has all committed entries without it".to_owned())
    }

    /// Sets the integrity of the disk to `to` if it is `from`, and returns whether it did.
    fn change_integrity(&self, from: &DiskIntegrity, to: DiskIntegrity) -> bool {
        self.disk_integrity().send_if_modified(|disk| {
            let is_expected = disk == from;
            if is_expected {
                self.inner.raft.allow_elections(to == DiskIntegrity::Intact);
                *disk = to;
            }
            is_expected
        })
    }

    /// On the leader: lets the requesting node, and no other fenced node, rejoin.
    ///
    /// # Errors
    /// Declines if the nodes run different builds, if this node does not lead, if no majority
    /// without the requester has the hash of this node, or if another node is rejoining.
    pub(crate) async fn reserve_rejoin(
        &self,
        request: &ReserveRejoin,
    ) -> Result<RejoinReservation, Retry> {
        let requester = RaftId::new(request.raft_id);
        let raft = &self.inner.raft;
        let hashes = self.voter_hashes(self.applied_index()).await;
        if hashes.values().any(|hash| hash.build != request.build) {
            return Err(Retry::because("the nodes run different builds"));
        }

        let status = raft.status();
        let majority_agrees = status.role == Role::Leader
            && hashes.get(&self.inner.identity.node).is_some_and(|own| {
                raft.is_quorum(|node| node != requester && hashes.get(&node) == Some(own))
            });
        if !majority_agrees {
            return Err(Retry::because(
                "no majority of the voters agrees on the state without it",
            ));
        }

        // A node that rejoins is a member under two ids until it votes again.
        let names: BTreeSet<_> = status.members.iter().map(|member| &member.name).collect();
        let has_duplicate_name = names.len() < status.members.len();
        let mut rejoining = lock(&self.inner.rejoining);
        let is_reserved = rejoining.as_ref().is_some_and(|holder| {
            holder.node != requester
                && status.member(holder.node).is_some()
                && holder.reserved_at.elapsed() < RESERVATION_TIMEOUT
        });
        if is_reserved || has_duplicate_name {
            return Err(Retry::because("another node is rejoining"));
        }

        *rejoining = Some(RejoiningMember {
            node: requester,
            reserved_at: Instant::now(),
        });
        Ok(RejoinReservation {
            granted_to: request.raft_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is the hash and the build of a voter, or `-`. The first one is judged.
    fn verdict(voters: &str) -> Verdict {
        let words: Vec<_> = (0..).map(RaftId::new).zip(voters.split(' ')).collect();
        let parse = |word: &str| ReplicaHash {
            hash: word[..1].into(),
            build: word[1..].into(),
        };
        let hashes = words
            .iter()
            .filter(|(_, word)| *word != "-")
            .map(|(node, word)| (*node, parse(word)))
            .collect();
        let (_, own) = words[0];
        judge(&parse(own), &hashes, |includes| {
            words.iter().filter(|(node, _)| includes(*node)).count() > words.len() / 2
        })
    }

    #[test]
    fn only_a_majority_of_all_voters_with_the_same_build_outvotes_a_node() {
        for (expected, clusters) in [
            (Verdict::Confirmed, &["a1", "a1 a1 b1", "a1 a2 -"][..]),
            (Verdict::Outvoted, &["a1 b1 b1", "a1 a1 b1 b1 b1"]),
            (
                Verdict::Disputed,
                &["a1 b1", "a1 b1 -", "a1 b1 c1", "a1 b1 b1 - -"],
            ),
            (Verdict::Disputed, &["a1 b2 b2", "a1 b1 b2"]),
            (Verdict::Unknown, &["a1 - -"]),
        ] {
            for voters in clusters {
                assert_eq!(verdict(voters), expected, "{voters}");
            }
        }
    }
}
