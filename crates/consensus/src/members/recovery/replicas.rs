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
use crate::members::Cluster;
use crate::members::change::AUTOMATIC_CHANGE_TIMEOUT;
use crate::status::{Member, Role, Status};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Keys and values that are checked in each interval.
const SCRUB_BYTES: u64 = 16 << 20;
/// How long a request for a hash waits until its index is applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// A node withdraws for at most this many election timeouts, because a majority may need it again.
const WITHDRAWAL_LEASES: u32 = 4;
/// How long a leader waits for a node to rejoin, before another one may.
const RESERVATION_TIMEOUT: Duration = Duration::from_mins(1);

/// The hashes at one index, of the nodes that have reported one.
type Hashes = BTreeMap<RaftId, ReplicaHash>;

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

fn judge(
    own: &ReplicaHash,
    hashes: &Hashes,
    is_quorum: impl Fn(&dyn Fn(RaftId) -> bool) -> bool,
) -> Verdict {
    if is_quorum(&|node| hashes.get(&node).is_some_and(|it| it.hash == own.hash)) {
        return Verdict::Confirmed;
    }
    let mut same_build = hashes.values().filter(|it| it.build == own.build);
    if same_build.any(|other| is_quorum(&|node| hashes.get(&node) == Some(other))) {
        return Verdict::Outvoted;
    }
    if hashes.values().any(|it| it.hash != own.hash) {
        Verdict::Disputed
    } else {
        Verdict::Unknown
    }
}

fn build() -> String {
    format!(
        "{} {}",
        env!("CARGO_PKG_VERSION"),
        bitacora_telemetry::revision()
    )
}

impl Cluster {
    /// Starts to check this node's state. `is_repeat`: the node has quarantined data before.
    pub fn spawn_replica_checker(&self, is_repeat: impl Fn() -> bool + Send + 'static) {
        let this = self.clone();
        let tasks = &self.inner.raft.context().tasks;
        tasks.spawn_until_stopped("replica-check", OnError::StopNode, async move {
            // Cancel-safe: the node stops.
            tokio::select! {
                () = this.scrub() => {}
                () = this.compare_and_heal(is_repeat) => {}
            }
        });
    }

    async fn scrub(&self) {
        let raft = &self.inner.raft;
        let mut next = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let view = raft.view();
            let first = next.take();
            let check = move || view.check_values(first.as_ref(), SCRUB_BYTES);
            match raft
                .context()
                .tasks
                .spawn_blocking("state-scrub", check)
                .await
            {
                Ok(Err(corruption)) => raft.divergence().fence_for_corruption(&corruption),
                Ok(Ok(key)) => next = key,
                // The node stops.
                Err(_) => {}
            }
        }
    }

    async fn compare_and_heal(&self, is_repeat: impl Fn() -> bool) {
        let divergence = self.inner.raft.divergence();
        loop {
            sleep(CHECK_INTERVAL).await;
            self.compare().await;
            if divergence.is_fenced()
                && let Err(why) = self.heal(is_repeat()).await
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
        let mut applied = self.inner.raft.watch_applied();
        drop(
            timeout(
                APPLY_TIMEOUT,
                applied.wait_for(|applied| *applied >= Some(index)),
            )
            .await,
        );
        let is_intact = *self.disk_integrity().borrow() == DiskIntegrity::Intact;
        let hash = raft
            .hash_at(index)
            .filter(|_| is_intact && !raft.divergence().is_fenced())?;
        Some(ReplicaHash {
            hash: hash.to_string(),
            build: build(),
        })
    }

    fn applied_index(&self) -> Index {
        self.inner
            .raft
            .with_state(StateView::applied)
            .map(|at| at.index)
            .unwrap_or_default()
    }

    async fn request_hash(&self, member: &Member, index: Index) -> Option<ReplicaHash> {
        let context = self.inner.raft.context();
        if member.node == context.me.node {
            return self.replica_hash(index).await;
        }
        let cluster_id = context.me.cluster.to_string();
        let request = StateHash {
            cluster_id,
            index: index.get(),
        };
        let response = send_control_request(&*context.transport, &member.url, &request)
            .await
            .ok()?;
        // Another node may have this address by now.
        if !response.responder.is_member(member.node) {
            return None;
        }
        response.body.replica
    }

    async fn voter_hashes(&self, index: Index) -> Hashes {
        let members = self.inner.raft.members();
        let request = async |it: &Arc<Member>| Some((it.node, self.request_hash(it, index).await?));
        let requests: Vec<_> = members
            .iter()
            .filter(|it| it.is_voter)
            .map(request)
            .collect();
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn compare(&self) {
        let raft = &self.inner.raft;
        let divergence = self.inner.raft.divergence();
        let index = self.applied_index();
        let Some(own) = self.replica_hash(index).await else {
            return;
        };
        let hashes = self.voter_hashes(index).await;
        let members = raft.members();
        let differs =
            |it: &&Arc<Member>| hashes.get(&it.node).is_some_and(|it| it.hash != own.hash);
        let others: Vec<_> = members
            .iter()
            .filter(differs)
            .map(|it| it.name.as_str())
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
    async fn heal(&self, is_repeat: bool) -> Result<(), String> {
        let raft = &self.inner.raft;
        // A fenced leader transfers leadership by itself (`leadership::policy`).
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        let follows = |status: &Status| status.role != Role::Leader && status.leader.is_some();
        let status = raft.wait_for_leader(deadline, follows).await;
        if status.role == Role::Leader {
            return Err("no intact voter has taken over".to_owned());
        }
        if is_repeat {
            return Err("it has data in quarantine/ already".to_owned());
        }
        let leader = raft.active_leader(&status).ok_or("there is no leader")?;
        let me = raft.context().me;
        let cluster_id = me.cluster.to_string();
        let raft_id = me.node.get();
        let request = ReserveRejoin {
            cluster_id,
            raft_id,
            build: build(),
        };
        granted(send_control_request(&*raft.context().transport, &leader.url, &request).await)?;
        self.withdraw_and_rejoin().await
    }

    /// While this node acknowledges entries, the leader cannot know that a majority has all of them
    /// without it.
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
    pub(crate) async fn reserve_rejoin(
        &self,
        request: &ReserveRejoin,
    ) -> Result<RejoinReservation, Retry> {
        let requester = RaftId::new(request.raft_id);
        let raft = &self.inner.raft;
        let hashes = self.voter_hashes(self.applied_index()).await;
        if hashes.values().any(|it| it.build != request.build) {
            return Err(Retry::because("the nodes run different builds"));
        }
        let status = raft.status();
        let own = hashes
            .get(&self.inner.identity.node)
            .filter(|_| status.role == Role::Leader);
        if own.is_none() || !raft.is_quorum(|node| node != requester && hashes.get(&node) == own) {
            return Err(Retry::because(
                "no majority of the voters agrees on the state without it",
            ));
        }
        // A node that rejoins has two ids until it votes again.
        let names: BTreeSet<_> = status.members.iter().map(|it| &it.name).collect();
        let mut rejoining = lock(&self.inner.rejoining);
        let is_reserved = rejoining.is_some_and(|(node, at)| {
            node != requester && status.member(node).is_some() && at.elapsed() < RESERVATION_TIMEOUT
        });
        if is_reserved || names.len() < status.members.len() {
            return Err(Retry::because("another node is rejoining"));
        }
        *rejoining = Some((requester, Instant::now()));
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
            .filter(|it| it.1 != "-")
            .map(|it| (it.0, parse(it.1)))
            .collect();
        judge(&parse(words[0].1), &hashes, |includes| {
            words.iter().filter(|it| includes(it.0)).count() > words.len() / 2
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
