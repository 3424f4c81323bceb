//! Converts openraft's membership to this crate's types: names, addresses and voters.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;
use bitacora_types::{Index, RaftId, Term};
use openraft::{Instant, RaftMetrics, ServerState};

use super::address_book::AddressBook;
use crate::raft::types::{LogId, MemberNode, StoredMembership, TypeConfig};
use crate::status::{Member, Members, Role, Status};

/// How many voters are a majority. While the voters change, the larger of the two numbers.
fn quorum(membership: &StoredMembership) -> usize {
    let sets = membership.membership().get_joint_config();
    sets.iter()
        .map(|voters| voters.len() / 2 + 1)
        .max()
        .unwrap_or(1)
}

/// The newest membership, committed or not, and the one before it.
pub(crate) struct MembershipCache {
    known: Mutex<VecDeque<QuorumSet>>,
    pub(crate) addresses: Arc<AddressBook>,
}

/// The members of one membership, and how many voters are a majority.
#[derive(Clone)]
pub(crate) struct QuorumSet {
    membership: Arc<StoredMembership>,
    pub(crate) members: Members,
    pub(crate) quorum: usize,
}

impl QuorumSet {
    fn new(membership: &Arc<StoredMembership>, addresses: &AddressBook) -> Self {
        Self {
            membership: membership.clone(),
            members: members(membership, addresses),
            quorum: quorum(membership),
        }
    }

    /// Whether `includes` is true of a majority of the voters; of both sets while they change.
    fn has_majority(&self, includes: impl Fn(RaftId) -> bool) -> bool {
        let sets = self.membership.membership().get_joint_config();
        sets.iter().all(|voters| {
            let included = voters.iter().filter(|id| includes(RaftId::new(**id)));
            included.count() > voters.len() / 2
        })
    }
}

impl MembershipCache {
    pub(crate) const fn new(addresses: Arc<AddressBook>) -> Self {
        Self {
            known: Mutex::new(VecDeque::new()),
            addresses,
        }
    }

    /// Updates the members after their addresses have changed.
    pub(crate) fn refresh(&self) {
        let mut known = lock(&self.known);
        for set in known.iter_mut() {
            set.members = members(&set.membership, &self.addresses);
        }
    }

    /// The members of `membership`. Cached, because every request reads a status.
    pub(crate) fn members(&self, membership: &Arc<StoredMembership>) -> Members {
        self.quorum_set(membership).members
    }

    pub(crate) fn node_status(&self, metrics: &RaftMetrics<TypeConfig>) -> Status {
        let members = self.members(&metrics.membership_config);
        let role = match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Follower | ServerState::Shutdown => Role::Follower,
        };
        let index = |id: &Option<LogId>| id.map(|id| Index::new(id.index));
        Status {
            term: Term::new(metrics.current_term),
            role,
            leader: metrics.current_leader.map(RaftId::new),
            last: metrics.last_log_index.map(Index::new),
            committed: index(&metrics.local_committed),
            cluster_committed: index(&metrics.cluster_committed),
            applied: index(&metrics.last_applied),
            snapshot: index(&metrics.snapshot),
            quorum_age: metrics.last_quorum_acked.map(|at| at.elapsed()),
            successor: None,
            members,
            quorum: quorum(&metrics.membership_config),
        }
    }

    /// The cached members of `membership`. If it is not the newest one in the cache, it becomes
    /// that, and updates the address book.
    fn quorum_set(&self, membership: &Arc<StoredMembership>) -> QuorumSet {
        let mut known = lock(&self.known);
        if let Some(newest) = known.back()
            && Arc::ptr_eq(&newest.membership, membership)
        {
            return newest.clone();
        }

        self.addresses.update_from_membership(membership);
        let newest = QuorumSet::new(membership, &self.addresses);
        known.push_back(newest.clone());
        if known.len() > 2 {
            known.pop_front();
        }
        newest
    }

    /// The members that committed an entry: those of `membership`, or of the previous membership if
    /// a majority has the entry only there. A membership change takes effect when it is proposed,
    /// which may be between the commit of an entry and its receipt.
    pub(crate) fn committing_quorum(
        &self,
        membership: &Arc<StoredMembership>,
        has_entry: impl Fn(RaftId) -> bool,
    ) -> QuorumSet {
        let newest = self.quorum_set(membership);
        if newest.has_majority(&has_entry) {
            return newest;
        }
        let known = lock(&self.known);
        match known.front() {
            Some(previous) if previous.has_majority(&has_entry) => previous.clone(),
            _ => newest,
        }
    }
}

/// The members with their current addresses, ordered by name.
fn members(membership: &StoredMembership, addresses: &AddressBook) -> Members {
    let voters: Vec<u64> = membership.voter_ids().collect();
    let member = |(id, node): (&u64, &MemberNode)| {
        let url = addresses
            .resolve(RaftId::new(*id))
            .unwrap_or_else(|| node.url.clone());
        Arc::new(Member {
            node: RaftId::new(*id),
            name: node.name.clone(),
            client_url: node.client_url.clone().unwrap_or_else(|| url.clone()),
            url,
            is_voter: voters.contains(id),
        })
    };
    let mut members: Vec<_> = membership.nodes().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members.into()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::Membership;

    use super::*;

    fn membership(sets: &[&[u64]]) -> Arc<StoredMembership> {
        let sets: Vec<BTreeSet<u64>> = sets
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect();
        let all = sets.iter().flatten().copied();
        let nodes = all.map(|id| {
            let url = format!("http://127.0.0.1:{id}").parse().unwrap();
            let name = format!("node{id}").parse().unwrap();
            (id, MemberNode::new(name, url))
        });
        let nodes: BTreeMap<_, _> = nodes.collect();
        Arc::new(StoredMembership::new(
            None,
            Membership::new(sets, nodes).unwrap(),
        ))
    }

    #[test]
    fn a_receipt_names_the_voters_that_committed_the_entry() {
        let memberships = MembershipCache::new(Arc::default());
        let voters = |now: &Arc<StoredMembership>, have: &[u64]| {
            let by = memberships.committing_quorum(now, |id| have.contains(&id.get()));
            (by.members.len(), by.quorum)
        };
        let three = membership(&[&[1, 2, 3]]);
        assert_eq!(voters(&three, &[1, 2]), (3, 2));
        let joint = membership(&[&[1, 2, 3], &[1, 2, 3, 4]]);
        assert_eq!(
            voters(&joint, &[1, 2]),
            (3, 2),
            "committed before the change"
        );
        assert_eq!(voters(&joint, &[1, 2, 4]), (4, 3));
        assert_eq!(voters(&joint, &[1]), (4, 3), "not known to be committed");
        let four = membership(&[&[1, 2, 3, 4]]);
        assert_eq!(voters(&four, &[1, 2, 4]), (4, 3));
        assert_eq!(
            voters(&four, &[1, 2]),
            (4, 3),
            "the previous membership needs three too"
        );
    }
}
