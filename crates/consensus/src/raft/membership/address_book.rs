//! The current addresses of the members, which may be newer than those in the log.
//!
//! The membership in the log has an address for each member. Only a leader can change it, and a
//! leader can be elected only if the members reach each other. So when a member responds at a new
//! address, the other nodes use this address at once, and the log follows later (`address_change`).
//! New addresses are only in memory: after a start, a node learns them again.
//!
//! # Invariants
//! - An address in a newer membership replaces an address that was seen before.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bitacora_os::{LockGuard, lock};
use bitacora_types::{NodeUrl, RaftId};

use crate::raft::types::{MemberNode, StoredMembership};

/// The addresses that a member reports for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberAddress {
    /// For other nodes.
    pub(crate) url: NodeUrl,
    /// For clients, if that differs from `url`.
    pub(crate) client_url: Option<NodeUrl>,
}

/// The current addresses of all members.
#[derive(Default)]
pub(crate) struct AddressBook(Mutex<KnownAddresses>);

#[derive(Default)]
struct KnownAddresses {
    /// The members of the newest membership, with the addresses there.
    recorded: BTreeMap<u64, MemberNode>,
    /// The addresses at which members have responded since then.
    observed: BTreeMap<u64, NodeUrl>,
    /// The addresses that members have reported since then, and that were verified.
    reported: BTreeMap<u64, MemberAddress>,
}

impl AddressBook {
    fn known(&self) -> LockGuard<'_, KnownAddresses> {
        lock(&self.0)
    }

    /// The URL at which a member is reached now. `None` if no address of it is known.
    pub(crate) fn resolve(&self, member: RaftId) -> Option<NodeUrl> {
        let known = self.known();
        let recorded = || known.recorded.get(&member.get()).map(|node| &node.url);
        known.observed.get(&member.get()).or_else(recorded).cloned()
    }

    /// Updates the addresses after a membership change.
    pub(crate) fn update_from_membership(&self, membership: &StoredMembership) {
        let mut known = self.known();
        let newest: BTreeMap<_, _> = membership
            .nodes()
            .map(|(id, node)| (*id, node.clone()))
            .collect();
        let KnownAddresses {
            recorded,
            observed,
            reported,
        } = &mut *known;
        let has_changed = |id: &u64| {
            recorded
                .get(id)
                .is_some_and(|before| newest.get(id) != Some(before))
        };
        observed.retain(|id, _| !has_changed(id));
        reported.retain(|id, _| !has_changed(id));
        *recorded = newest;
    }

    /// All addresses at which members were seen.
    pub(crate) fn observed_urls(&self) -> Vec<NodeUrl> {
        self.known().observed.values().cloned().collect()
    }

    /// Records that a member has responded at `url`. True if that is a new address.
    pub(crate) fn record_observed(&self, member: RaftId, url: &NodeUrl) -> bool {
        let is_new = self.resolve(member).as_ref() != Some(url);
        if is_new {
            self.known().observed.insert(member.get(), url.clone());
        }
        is_new
    }

    /// Records the addresses that a member has reported, after they were verified.
    pub(crate) fn record_reported(&self, member: RaftId, address: MemberAddress) {
        self.known().reported.insert(member.get(), address);
    }

    /// The reported addresses that the newest membership does not have yet.
    pub(crate) fn pending_changes(&self) -> BTreeMap<u64, MemberNode> {
        let known = self.known();
        let mut changes = BTreeMap::new();
        for (id, address) in &known.reported {
            let Some(recorded) = known.recorded.get(id) else {
                continue;
            };
            let reported = MemberNode {
                name: recorded.name.clone(),
                url: address.url.clone(),
                client_url: address.client_url.clone(),
            };
            if reported != *recorded {
                changes.insert(*id, reported);
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::raft::types::Membership;

    fn url(port: u16) -> NodeUrl {
        format!("http://127.0.0.1:{port}").parse().unwrap()
    }

    /// A membership of nodes 1 and 2 at these ports.
    fn members(ports: [u16; 2]) -> StoredMembership {
        let node = |port| MemberNode {
            url: url(port),
            ..MemberNode::default()
        };
        let nodes = BTreeMap::from([(1, node(ports[0])), (2, node(ports[1]))]);
        StoredMembership::new(
            None,
            Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap(),
        )
    }

    #[test]
    fn a_seen_address_counts_until_a_newer_membership_changes_it() {
        let addresses = AddressBook::default();
        let two = RaftId::new(2);
        assert_eq!(addresses.resolve(two), None);
        assert!(addresses.record_observed(two, &url(7)));
        addresses.update_from_membership(&members([1, 2]));
        assert_eq!(
            addresses.resolve(two),
            Some(url(7)),
            "after a start, the log may be old"
        );
        addresses.update_from_membership(&members([9, 2]));
        assert_eq!(
            addresses.resolve(two),
            Some(url(7)),
            "another member's address has changed"
        );
        assert!(
            !addresses.record_observed(two, &url(7)),
            "not a new address"
        );
        addresses.update_from_membership(&members([9, 8]));
        assert_eq!(addresses.resolve(two), Some(url(8)));
    }

    #[test]
    fn reported_addresses_are_unrecorded_until_the_membership_has_them() {
        let addresses = AddressBook::default();
        addresses.update_from_membership(&members([1, 2]));
        let address = |port, client_url| MemberAddress {
            url: url(port),
            client_url,
        };
        addresses.record_reported(RaftId::new(1), address(1, None));
        addresses.record_reported(RaftId::new(3), address(3, None));
        assert!(
            addresses.pending_changes().is_empty(),
            "unchanged, and not a member"
        );
        addresses.record_reported(RaftId::new(1), address(1, Some(url(80))));
        addresses.record_reported(RaftId::new(2), address(7, None));
        let changed = addresses.pending_changes();
        assert_eq!(
            (changed.len(), &changed[&1].client_url),
            (2, &Some(url(80)))
        );
        addresses.update_from_membership(&members([1, 7]));
        assert_eq!(addresses.pending_changes().keys().collect::<Vec<_>>(), [&1]);
    }
}
