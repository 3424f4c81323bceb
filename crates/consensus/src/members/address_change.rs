//! How members find each other after their addresses have changed. A node starts with a new address
//! only if its operator has confirmed the move.
//!
//! A member reports its address with each `membership_check`. Each member that is asked checks the
//! address: it is right if the same process responds there. From then on, messages go to the new
//! address. So a leader can be elected even if all members have moved. When every member that
//! responds agrees, the leader writes the address into the membership.
//!
//! # Invariants
//! - An address counts only if the member with that id responds there.
//! - If two processes have the same id, the known one continues and the other one exits.
//!   Otherwise a copy of a data directory could vote a second time.

use std::time::Duration;

use bitacora_peer::PeerError;
use bitacora_types::{NodeUrl, RaftId};
use tokio::time::Instant;

use super::Cluster;
use super::change::AUTOMATIC_CHANGE_TIMEOUT;
use super::reconcile::Reconciler;
use crate::control::{Hello, ReportedAddress, Responder, send_control_request};
use crate::raft::{ChangeMembers, MemberAddress, MemberNode, StoredMembership, position};
use crate::status::Status;

/// Timeout for finding out which node is at an address. The member that asked is waiting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the address that a member has reported is not used.
pub(super) enum AddressRejection {
    /// The member is not found there.
    Unreachable(String),
    /// Another process with the same id is known, at this address.
    DuplicateIdentity(NodeUrl),
}

impl Cluster {
    /// Where this node is reached. A guessed address is used only if the address in the membership
    /// does not lead to this node.
    pub(super) async fn effective_address(&self, reconciler: &mut Reconciler) -> MemberAddress {
        let advertised = &self.inner.advertised;
        let Some(recorded) = self.recorded_url() else {
            return advertised.address.clone();
        };
        if advertised.is_explicit || recorded == advertised.address.url {
            return advertised.address.clone();
        }

        if reconciler.verified_alias.as_ref() != Some(&recorded) {
            let leads_to_this_node = self
                .identify_peer(&recorded)
                .await
                .is_ok_and(|peer| peer.instance == Some(advertised.instance.get()));
            if !leads_to_this_node {
                return advertised.address.clone();
            }
            reconciler.verified_alias = Some(recorded.clone());
        }
        MemberAddress {
            url: recorded,
            client_url: advertised.address.client_url.clone(),
        }
    }

    /// The URL under which the cluster knows this node.
    fn recorded_url(&self) -> Option<NodeUrl> {
        if let Some(address) = self.recorded_address() {
            return Some(address.url);
        }
        // Until the first entries arrive, only the identity has the address.
        let member = self.inner.identity.own_member()?;
        Some(member.url.clone())
    }

    /// This node's addresses in the newest membership.
    fn recorded_address(&self) -> Option<MemberAddress> {
        let members = self.inner.raft.effective_membership();
        let node = members
            .membership()
            .get_node(&self.inner.identity.node.get())?;
        Some(MemberAddress {
            url: node.url.clone(),
            client_url: node.client_url.clone(),
        })
    }

    /// Whether this node's addresses are not those in the membership.
    pub(super) async fn has_address_changed(&self, reconciler: &mut Reconciler) -> bool {
        let Some(recorded) = self.recorded_address() else {
            return false;
        };
        recorded != self.inner.advertised.address
            && recorded != self.effective_address(reconciler).await
    }

    /// Asks which node responds at `url`.
    ///
    /// # Errors
    /// [`PeerError::Timeout`] after [`PROBE_TIMEOUT`], and those of [`send_control_request`].
    pub(crate) async fn identify_peer(&self, url: &NodeUrl) -> Result<Responder, PeerError> {
        let pending = send_control_request(&*self.inner.raft.context().transport, url, &Hello {});
        match tokio::time::timeout(PROBE_TIMEOUT, pending).await {
            Ok(response) => Ok(response?.responder),
            Err(_elapsed) => Err(PeerError::Timeout(PROBE_TIMEOUT)),
        }
    }

    /// Records that all members that respond have found this node at `address`.
    pub(super) fn record_agreed_address(
        &self,
        address: MemberAddress,
        reconciler: &mut Reconciler,
    ) {
        let address_book = self.inner.raft.address_book();
        address_book.record_reported(self.inner.identity.node, address.clone());

        let is_newly_agreed = reconciler.agreed_address.as_ref() != Some(&address);
        if is_newly_agreed && self.recorded_address().as_ref() != Some(&address) {
            // Check again in the next round, which tells the leader that it may record the address.
            reconciler.checked_at = None;
        }
        reconciler.agreed_address = Some(address);
    }

    /// Sends the messages for `node` to `url` from now on, because it has responded there.
    pub(super) fn observe_address(&self, node: RaftId, url: &NodeUrl) {
        let raft = &self.inner.raft;
        let was_known = raft.address_book().resolve(node).is_some();
        let is_new_address = raft.address_book().record_observed(node, url);
        if !is_new_address {
            return;
        }
        raft.refresh_members();
        if was_known {
            tracing::info!(
                event = "member_found",
                raft_id = node.get(),
                address = url.authority(),
                "a member responds at a new address"
            );
        }
    }

    /// Checks that the process that has reported an address responds there, and that no other
    /// process has its id. If so, messages for `node` go to that address from now on.
    pub(super) async fn verify_and_record_address(
        &self,
        node: RaftId,
        reported: &ReportedAddress,
    ) -> Result<(), AddressRejection> {
        let advertised = &self.inner.advertised;
        // The sender has this node's id: it is either this very process or a duplicate.
        if node == self.inner.identity.node {
            if reported.instance == advertised.instance.get() {
                return Ok(());
            }
            return Err(AddressRejection::DuplicateIdentity(
                advertised.url().clone(),
            ));
        }

        let parse = |url: &str| {
            url.parse::<NodeUrl>()
                .map_err(|why| AddressRejection::Unreachable(why.to_string()))
        };
        let url = parse(&reported.url)?;
        let client_url = reported.client_url.as_deref().map(parse).transpose()?;

        let address_book = self.inner.raft.address_book();
        let old_url = address_book.resolve(node).filter(|known| *known != url);
        let probe_old_url = async {
            // An error is the normal case: the member has left that address.
            self.identify_peer(old_url.as_ref()?).await.ok()
        };
        let (at_new_url, at_old_url) = tokio::join!(self.identify_peer(&url), probe_old_url);

        let cluster = self.inner.identity.cluster.to_string();
        let has_same_id =
            |peer: &Responder| peer.is_member(node) && peer.cluster_id.as_ref() == Some(&cluster);
        let is_duplicate =
            |peer: &Responder| has_same_id(peer) && peer.instance != Some(reported.instance);
        if let Some(old_url) = old_url
            && at_old_url.as_ref().is_some_and(is_duplicate)
        {
            return Err(AddressRejection::DuplicateIdentity(old_url));
        }

        let peer = at_new_url.map_err(|error| {
            AddressRejection::Unreachable(format!("{}: {error}", url.authority()))
        })?;
        if is_duplicate(&peer) {
            return Err(AddressRejection::DuplicateIdentity(url));
        }
        if !has_same_id(&peer) {
            let why = format!("{} responds at {}", peer.name, url.authority());
            return Err(AddressRejection::Unreachable(why));
        }

        self.observe_address(node, &url);
        if reported.is_agreed {
            address_book.record_reported(node, MemberAddress { url, client_url });
        }
        Ok(())
    }

    /// On a leader with a majority: writes the addresses that members have reported into the
    /// membership. This changes no vote. Messages are addressed to an id, so another node at an old
    /// address refuses them.
    pub(super) async fn commit_address_changes(&self, status: &Status) {
        let changed = self.inner.raft.address_book().pending_changes();
        let has_majority = status.is_leader_with_quorum(self.inner.raft.leader_lease());
        if changed.is_empty() || !has_majority || self.is_in_joint_config() {
            return;
        }
        // If another change is running, the addresses stay pending until a later round.
        let Ok(_guard) = self.inner.change_lock.try_lock() else {
            return;
        };

        // Wait until the newest membership and an entry of this term are committed. Before that,
        // openraft refuses a change, and logs the refusal as an error.
        let members = self.inner.raft.effective_membership();
        let committed = self.inner.raft.committed();
        let committed_in_term = committed.filter(|entry| entry.term == status.term);
        if members.log_id().map(position) > committed_in_term {
            return;
        }

        let moved: Vec<_> = changed
            .iter()
            .filter(|(id, member)| has_moved(&members, **id, member))
            .map(|(_, member)| member.clone())
            .collect();
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        match self
            .propose_change(ChangeMembers::SetNodes(changed), &members, deadline)
            .await
        {
            Ok(_) => {
                for member in moved {
                    let name = member.name;
                    let address = member.url.authority();
                    let client_url = member.client_url.map(|url| url.to_string());
                    tracing::info!(event = "moved", %name, address, client_url, "a member has moved");
                }
            }
            Err(error) => {
                tracing::warn!(event = "moved", %error, "the new addresses are not recorded yet");
            }
        }
    }
}

/// Whether the change of a member's addresses to `after` is a move. A member that only reports its
/// client URL for the first time has not moved.
fn has_moved(members: &StoredMembership, id: u64, after: &MemberNode) -> bool {
    let before = members.membership().get_node(&id);
    before.is_none_or(|before| before.url != after.url || before.client_url.is_some())
}
