//! How members find each other after their addresses have changed. A node starts with a new address
//! only if its operator has confirmed the move.
//!
//! A member asks all other members that it can find whether it is still a member, and tells them
//! its address. It does so when it starts, when it has no contact with a leader, and when its
//! address is not the one in the membership. Each member that is asked checks the address: it is
//! right if the same process responds there. From then on, messages go to the new address. So a
//! leader can be elected even if all members have moved. When every member that responds agrees,
//! the leader writes the address into the membership.
//!
//! # Invariants
//! - An address counts only if the member with that id responds there.
//! - If two processes have the same id, the known one continues and the other one exits.
//!   Otherwise a copy of a data directory could vote a second time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bitacora_peer::PeerError;
use bitacora_types::{Index, NodeName, NodeUrl, RaftId};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::Cluster;
use super::addresses::RemovalReason;
use super::change::AUTOMATIC_CHANGE_TIMEOUT;
use super::reconcile::Reconciler;
use super::recovery::rejoin::is_superseded_by_rejoin;
use crate::control::{
    CheckMembership, Hello, MembershipReport, MembershipStatus, ReportedAddress, Responder,
    send_control_request,
};
use crate::raft::{ChangeMembers, MemberAddress, MemberNode, StoredMembership, position};
use crate::status::{Role, Status};

/// Timeout for finding out which node is at an address. The member that asked is waiting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of new addresses that are taken from one response, and asked in the next round.
/// No cluster has more members.
const GOSSIPED_URLS_MAX: usize = 64;
const UNREACHABLE_HINT: &str = "other members do not find this node at its address. DNS may cache \
                                an old answer for a minute; if this lasts longer, correct its own \
                                entry in --peers, its --advertise, or the network";

/// Why the address that a member has reported is not used.
enum AddressRejection {
    /// The member is not found there.
    Unreachable(String),
    /// Another process with the same id is known, at this address.
    DuplicateIdentity(NodeUrl),
}

/// The result of one round of [`CheckMembership`] requests.
#[derive(Default)]
struct CheckRound<'a> {
    /// The other members that have responded, each with the addresses at which it did.
    found: BTreeMap<RaftId, Vec<&'a NodeUrl>>,
    /// The addresses from which no response came.
    silent: BTreeMap<&'a NodeUrl, PeerError>,
    /// Whether a member has confirmed this node's membership without an objection.
    is_confirmed: bool,
    /// Why members do not use the address that this node has reported.
    objections: Vec<String>,
}

impl<'a> CheckRound<'a> {
    /// Records the response of the member `node`, which is called `name`.
    fn record(&mut self, node: RaftId, name: &str, url: &'a NodeUrl, report: &MembershipReport) {
        self.found.entry(node).or_default().push(url);
        if let Some(why) = &report.objection {
            self.objections.push(format!("{name} says: {why}"));
        } else if report.membership == MembershipStatus::Member {
            self.is_confirmed = true;
        }
    }

    /// All objections in one text, or `None` if there are none.
    fn describe_objections(&mut self) -> Option<String> {
        if self.objections.is_empty() {
            return None;
        }
        // The members respond in any order. The same objections must give the same text, so that
        // they are logged only once.
        self.objections.sort();
        Some(self.objections.join("; "))
    }

    /// Names a voter that was not found, with the error if its address was silent.
    fn describe_missing(&self, voter: &Voter<'_>) -> String {
        let Voter { name, url, .. } = voter;
        let address = url.authority();
        match self.silent.get(url) {
            Some(error) => format!("{name} at {address} ({error})"),
            None => format!("{name} at {address}"),
        }
    }
}

/// A voter, from the membership or from this node's identity.
struct Voter<'a> {
    node: RaftId,
    name: &'a NodeName,
    url: &'a NodeUrl,
}

impl Cluster {
    /// Where this node is reached. A guessed address is used only if the address in the membership
    /// does not lead to this node.
    async fn effective_address(&self, reconciler: &mut Reconciler) -> MemberAddress {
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

    /// The addresses at which this node looks for the other members. A leader uses only the
    /// addresses in the membership. A follower may have an old membership. So it also uses the
    /// addresses in its options, those of the members that it met when it joined, and those at
    /// which it has seen members. A leader that knows no other member, or that has lost entries,
    /// does the same.
    pub(super) fn peer_urls(&self) -> BTreeSet<NodeUrl> {
        let status = self.inner.raft.status();
        let identity = &self.inner.identity;
        let members = status
            .members
            .iter()
            .filter(|member| member.node != identity.node);
        let mut others: BTreeSet<_> = members.map(|member| member.url.clone()).collect();

        if status.role != Role::Leader || others.is_empty() || self.lost_entries().is_some() {
            others.extend(identity.other_members().map(|member| member.url.clone()));
            others.extend(self.inner.advertised.peer_urls.iter().cloned());
            others.extend(self.inner.raft.address_book().observed_urls());
        }
        others
    }

    /// Asks all other members whether this node is still a member, tells them its address, and
    /// learns their addresses.
    pub(super) async fn ask_peers_if_still_member(
        &self,
        status: &Status,
        reconciler: &mut Reconciler,
    ) {
        let identity = &self.inner.identity;
        let address = self.effective_address(reconciler).await;
        let request = CheckMembership {
            cluster_id: identity.cluster.to_string(),
            raft_id: identity.node.get(),
            // An initial member has not joined: it is in the first membership, at index 0.
            joined_at: identity.joined.map_or(0, |joined| joined.at.get()),
            address: Some(ReportedAddress {
                url: address.url.to_string(),
                client_url: address.client_url.as_ref().map(ToString::to_string),
                instance: self.inner.advertised.instance.get(),
                is_agreed: reconciler.agreed_address.as_ref() == Some(&address),
            }),
        };
        let mut urls = self.peer_urls();
        urls.append(&mut reconciler.gossiped_urls);

        let round = self
            .run_check_round(&urls, &request, &address, reconciler)
            .await;
        let Some(mut round) = round else {
            return;
        };

        let objections = round.describe_objections();
        self.update_leaderless_reason(status, &round, objections.as_deref());
        self.observe_found_members(&round);

        let is_alone = status
            .members
            .iter()
            .all(|member| member.node == identity.node);
        if let Some(objections) = objections {
            record_objections(&address, objections, reconciler);
        } else if round.is_confirmed || is_alone {
            self.record_agreed_address(address, reconciler);
        }
    }

    /// Sends `request`, which reports `address`, to all `urls`, and collects the responses.
    ///
    /// If a response says that this node can no longer take part, signals its removal and returns
    /// `None` at once.
    async fn run_check_round<'a>(
        &self,
        urls: &'a BTreeSet<NodeUrl>,
        request: &CheckMembership,
        address: &MemberAddress,
        reconciler: &mut Reconciler,
    ) -> Option<CheckRound<'a>> {
        let transport = &*self.inner.raft.context().transport;
        // All at the same time, so that a silent member does not delay the others.
        let mut pending: FuturesUnordered<_> = urls
            .iter()
            .map(|url| async move { (url, send_control_request(transport, url, request).await) })
            .collect();

        let mut round = CheckRound::default();
        while let Some((url, response)) = pending.next().await {
            let response = match response {
                Ok(response) => response,
                Err(error) => {
                    round.silent.insert(url, error);
                    continue;
                }
            };
            let report = &response.body;
            if let Some(reason) = self.removal_reason(url, report, address) {
                self.inner.removal.send_replace(Some(reason));
                return None;
            }

            // A node without an id has no identity yet, so it is no member.
            let Some(node) = response.responder.raft_id.map(RaftId::new) else {
                continue;
            };
            if node == self.inner.identity.node {
                continue;
            }
            round.record(node, &response.responder.name, url, report);

            // A URL that is not valid cannot be asked, so it is skipped.
            let new_urls = report
                .members
                .iter()
                .filter_map(|member| member.url.parse::<NodeUrl>().ok())
                .filter(|reported| !urls.contains(reported) && *reported != address.url);
            reconciler
                .gossiped_urls
                .extend(new_urls.take(GOSSIPED_URLS_MAX));
        }
        Some(round)
    }

    /// Records the new address of each member that has not responded at its known address.
    fn observe_found_members(&self, round: &CheckRound<'_>) {
        for (node, urls) in &round.found {
            let known = self.inner.raft.address_book().resolve(*node);
            if known.is_some_and(|known| urls.contains(&&known)) {
                continue;
            }
            // At an address of `join` there may be a load balancer, and another member each time.
            let join_urls = &self.inner.advertised.join_urls;
            if let Some(url) = urls.iter().find(|url| !join_urls.contains(url)) {
                self.observe_address(*node, url);
            }
        }
    }

    /// Records the explanation that this node gives while it has no leader: usually, which voters
    /// did not respond in `round`.
    fn update_leaderless_reason(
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
            .map(|voter| round.describe_missing(voter))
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

    /// Why this node can no longer take part, if the report from `url` says so. `address` is this
    /// node's own.
    fn removal_reason(
        &self,
        url: &NodeUrl,
        report: &MembershipReport,
        address: &MemberAddress,
    ) -> Option<RemovalReason> {
        match report.membership {
            MembershipStatus::Removed
                if is_superseded_by_rejoin(&self.inner.identity, &report.members, &address.url) =>
            {
                let why = "this is an older copy of its data: since then the node has joined under \
                           another raft id";
                Some(self.plan_rejoin(why.to_owned(), &report.members))
            }
            MembershipStatus::Removed => {
                let cluster = format!("{} (as {url} says)", self.inner.identity.cluster);
                Some(RemovalReason::Removed { cluster })
            }
            MembershipStatus::Duplicate => {
                let other = report.objection.as_deref().unwrap_or_default();
                // An original is refused too, if its copy has been accepted first.
                let first_url = self.inner.identity.own_member().map(|member| &member.url);
                let is_first =
                    |url: &NodeUrl| first_url.is_some_and(|first| first.is_same_address(url));
                Some(RemovalReason::DuplicateIdentity {
                    at: format!("{other} (as {url} says)"),
                    original_url: other.parse().ok().filter(is_first),
                })
            }
            MembershipStatus::Member | MembershipStatus::Unknown => None,
        }
    }

    /// Records that all members that respond have found this node at `address`.
    fn record_agreed_address(&self, address: MemberAddress, reconciler: &mut Reconciler) {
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
    fn observe_address(&self, node: RaftId, url: &NodeUrl) {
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

    /// Tells a member whether it is still one, and checks the address that it has reported.
    pub(super) async fn handle_membership_check(
        &self,
        request: CheckMembership,
    ) -> MembershipReport {
        let node = RaftId::new(request.raft_id);
        let mut report = MembershipReport {
            membership: self.membership_status(node, Index::new(request.joined_at)),
            members: self.member_records(),
            objection: None,
        };

        // This uses the newest membership, because a node without a leader may not know which one
        // is committed.
        let is_member = self.inner.raft.status().member(node).is_some();
        if !is_member || report.membership == MembershipStatus::Removed {
            return report;
        }
        let Some(address) = request.address else {
            return report;
        };

        report.membership = MembershipStatus::Member;
        match self.verify_and_record_address(node, &address).await {
            Ok(()) => {}
            Err(AddressRejection::Unreachable(why)) => report.objection = Some(why),
            Err(AddressRejection::DuplicateIdentity(url)) => {
                report.membership = MembershipStatus::Duplicate;
                report.objection = Some(url.to_string());
            }
        }
        report
    }

    /// Checks that the process that has reported an address responds there, and that no other
    /// process has its id. If so, messages for `node` go to that address from now on.
    async fn verify_and_record_address(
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

    /// Waits until this node learns that it can no longer take part, and returns the reason.
    pub async fn wait_for_removal(&self) -> RemovalReason {
        let mut removal = self.inner.removal.subscribe();
        if let Ok(current) = removal.wait_for(Option::is_some).await
            && let Some(reason) = &*current
        {
            return reason.clone();
        }
        // Not reached: `self` owns the sender, so the channel stays open.
        std::future::pending().await
    }
}

/// Records that some members do not find this node at `address`, and logs new objections.
fn record_objections(address: &MemberAddress, why: String, reconciler: &mut Reconciler) {
    if reconciler.objections.as_ref() != Some(&why) {
        let address = address.url.authority();
        tracing::warn!(event = "not_found", address, %why, "{UNREACHABLE_HINT}");
        reconciler.objections = Some(why);
    }
    reconciler.agreed_address = None;
}

/// Whether the change of a member's addresses to `after` is a move. A member that only reports its
/// client URL for the first time has not moved.
fn has_moved(members: &StoredMembership, id: u64, after: &MemberNode) -> bool {
    let before = members.membership().get_node(&id);
    before.is_none_or(|before| before.url != after.url || before.client_url.is_some())
}
