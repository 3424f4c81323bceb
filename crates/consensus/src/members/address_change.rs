//! How members find each other after their addresses have changed.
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
use bitacora_types::{Index, NodeUrl, RaftId};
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
    Response, send_control_request,
};
use crate::raft::{ChangeMembers, MemberAddress, MemberNode, position};
use crate::status::{Role, Status};

/// Timeout for finding out which node is at an address. The member that asked is waiting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of addresses from other members that are asked in the next round. No cluster has
/// more members.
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

impl Cluster {
    /// Where this node is reached. A guessed address is used only if the address in the membership
    /// does not lead to this node.
    async fn effective_address(&self, reconciler: &mut Reconciler) -> MemberAddress {
        let advertised = &self.inner.advertised;
        let identity = &self.inner.identity;
        // Until the first entries arrive, only the identity has the address.
        let first = identity
            .members
            .iter()
            .find(|member| member.node == identity.node);
        let recorded = self
            .recorded_address()
            .map(|it| it.url)
            .or_else(|| first.map(|it| it.url.clone()));
        let Some(recorded) =
            recorded.filter(|url| !advertised.is_explicit && *url != advertised.address.url)
        else {
            return advertised.address.clone();
        };
        if reconciler.verified_alias.as_ref() != Some(&recorded) {
            let there = self.identify_peer(&recorded).await;
            if !there.is_ok_and(|there| there.instance == Some(advertised.instance.get())) {
                return advertised.address.clone();
            }
            reconciler.verified_alias = Some(recorded.clone());
        }
        MemberAddress {
            url: recorded,
            client_url: advertised.address.client_url.clone(),
        }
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
            let met = identity
                .members
                .iter()
                .filter(|member| member.node != identity.node);
            others.extend(
                met.map(|member| &member.url)
                    .chain(&self.inner.advertised.peer_urls)
                    .cloned(),
            );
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
        let transport = &*self.inner.raft.context().transport;
        let request = &request;
        // All at the same time, so that a silent member does not delay the others.
        let mut pending: FuturesUnordered<_> = urls
            .iter()
            .map(|url| async move { (url, send_control_request(transport, url, request).await) })
            .collect();
        let mut found = BTreeMap::<RaftId, Vec<&NodeUrl>>::new();
        let mut confirmations = 0_usize;
        let mut objections = Vec::new();
        let mut silent = BTreeMap::new();
        while let Some((url, response)) = pending.next().await {
            let Response {
                responder,
                body: report,
            } = match response {
                Ok(response) => response,
                Err(error) => {
                    silent.insert(url, error);
                    continue;
                }
            };
            let node = responder
                .raft_id
                .map(RaftId::new)
                .filter(|node| *node != identity.node);
            if let Some(removal_reason) = self.removal_reason(url, &report, &address) {
                self.inner.removal.send_replace(Some(removal_reason));
                return;
            }
            let Some(node) = node else { continue };
            found.entry(node).or_default().push(url);
            match report.objection {
                Some(why) => objections.push(format!("{} says: {why}", responder.name)),
                None if report.membership == MembershipStatus::Member => confirmations += 1,
                None => {}
            }
            let gossiped = report
                .members
                .iter()
                .filter_map(|member| member.url.parse::<NodeUrl>().ok());
            let gossiped =
                gossiped.filter(|reported| !urls.contains(reported) && *reported != address.url);
            reconciler
                .gossiped_urls
                .extend(gossiped.take(GOSSIPED_URLS_MAX));
        }
        drop(pending);
        // The members respond in any order, and the same objections are logged once.
        objections.sort();
        let objections = (!objections.is_empty()).then(|| objections.join("; "));
        self.report_missing_voters(
            status,
            |node| found.contains_key(&node),
            &silent,
            objections.as_deref(),
        );
        for (node, urls) in &found {
            // A member that responds at its known address has not moved.
            let known = self.inner.raft.address_book().resolve(*node);
            let is_there = known.is_some_and(|known| urls.contains(&&known));
            // At an address of `join` there may be a load balancer, and another member each time.
            let own = urls
                .iter()
                .find(|url| !self.inner.advertised.join_urls.contains(url));
            if let Some(url) = own.filter(|_| !is_there) {
                self.observe_address(*node, url);
            }
        }
        let is_alone = status
            .members
            .iter()
            .all(|member| member.node == identity.node);
        self.record_address_check(
            address,
            confirmations > 0 || is_alone,
            objections,
            reconciler,
        );
    }

    /// Records which members do not respond: without a leader, this node is waiting for them.
    fn report_missing_voters(
        &self,
        status: &Status,
        is_found: impl Fn(RaftId) -> bool,
        silent: &BTreeMap<&NodeUrl, PeerError>,
        objections: Option<&str>,
    ) {
        let identity = &self.inner.identity;
        let members = status.members.iter().filter(|member| member.is_voter);
        let mut voters: Vec<_> = members.map(|one| (one.node, &one.name, &one.url)).collect();
        let is_initialized = !voters.is_empty();
        if !is_initialized {
            if identity.is_bootstrap_node {
                // The bootstrap node reports more exactly what is missing.
                return;
            }
            voters.extend(
                identity
                    .members
                    .iter()
                    .map(|one| (one.node, &one.name, &one.url)),
            );
        }
        let is_missing = |(node, ..): &&(RaftId, _, _)| *node != identity.node && !is_found(*node);
        let missing =
            voters
                .iter()
                .filter(is_missing)
                .map(|(_, name, url)| match silent.get(url) {
                    Some(error) => format!("{name} at {url} ({error})"),
                    None => format!("{name} at {url}"),
                });
        let missing: Vec<_> = missing.collect();
        let all = voters.len();
        let majority = voters.len() / 2 + 1;
        let responding = all.saturating_sub(missing.len());
        if let Some(objections) = objections.filter(|_| is_initialized && responding >= majority) {
            return self.set_leaderless_reason(&format!("{UNREACHABLE_HINT}. {objections}"));
        }
        self.set_leaderless_reason(&match missing.as_slice() {
            [] if is_initialized => format!(
                "all {all} voters respond. An election takes a few seconds; if there is still no \
                 leader then, run bitacora doctor"
            ),
            [] => "this node has no entry of the cluster yet. If this lasts, either the bootstrap \
                   node still waits for other members, or the leader cannot reach this node at the \
                   URL in its option advertise"
                .to_owned(),
            missing => format!(
                "{responding} of {all} voters respond, and {majority} are a majority; missing: {}. \
                 Check that they run, and the network. A node with a new address finds the others \
                 by its peers or its join",
                missing.join(", ")
            ),
        });
    }

    /// Sets what this node waits for while it has no leader.
    pub(super) fn set_leaderless_reason(&self, what: &str) {
        let is_changed = self.inner.wait_reason.send_if_modified(|known| {
            let is_changed = known != what;
            what.clone_into(known);
            is_changed
        });
        if is_changed
            && self
                .inner
                .raft
                .active_leader(&self.inner.raft.status())
                .is_none()
        {
            tracing::info!(event = "waiting_for_leader", "waiting for a leader: {what}");
        }
    }

    /// What this node waits for while it has no leader, as text.
    pub fn leaderless_reason(&self) -> String {
        self.inner.wait_reason.borrow().clone()
    }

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
            MembershipStatus::Duplicate => Some(RemovalReason::DuplicateIdentity {
                at: format!(
                    "{} (as {url} says)",
                    report.objection.as_deref().unwrap_or_default()
                ),
            }),
            MembershipStatus::Member | MembershipStatus::Unknown => None,
        }
    }

    /// Records whether the others found this node at its address.
    fn record_address_check(
        &self,
        address: MemberAddress,
        is_seen: bool,
        objections: Option<String>,
        reconciler: &mut Reconciler,
    ) {
        if let Some(why) = objections {
            if reconciler.objections.as_ref() != Some(&why) {
                let url = &address.url;
                tracing::warn!(event = "not_found", %url, %why, "{UNREACHABLE_HINT}");
                reconciler.objections = Some(why);
            }
            reconciler.agreed_address = None;
        } else if is_seen {
            self.inner
                .raft
                .address_book()
                .record_reported(self.inner.identity.node, address.clone());
            if reconciler.agreed_address.as_ref() != Some(&address)
                && self.recorded_address().as_ref() != Some(&address)
            {
                // The others must learn soon that the leader may record the address.
                reconciler.checked_at = None;
            }
            reconciler.agreed_address = Some(address);
        }
    }

    fn observe_address(&self, node: RaftId, url: &NodeUrl) {
        let was_known = self.inner.raft.address_book().resolve(node).is_some();
        if self.inner.raft.address_book().record_observed(node, url) {
            self.inner.raft.refresh_members();
            if !was_known {
                return;
            }
            tracing::info!(
                event = "member_found",
                raft_id = node.get(),
                %url,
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
        // In the newest membership: without a leader, a node may not know which one is committed.
        let is_member = self.inner.raft.status().member(node).is_some();
        if !is_member || report.membership == MembershipStatus::Removed {
            return report;
        }
        let Some(address) = request.address else {
            return report;
        };
        report.membership = MembershipStatus::Member;
        match self.verify_reported_address(node, &address).await {
            Ok(()) => {}
            Err(AddressRejection::Unreachable(why)) => report.objection = Some(why),
            Err(AddressRejection::DuplicateIdentity(url)) => {
                report.membership = MembershipStatus::Duplicate;
                report.objection = Some(url.to_string());
            }
        }
        report
    }

    async fn verify_reported_address(
        &self,
        node: RaftId,
        at: &ReportedAddress,
    ) -> Result<(), AddressRejection> {
        if node == self.inner.identity.node {
            let is_me = at.instance == self.inner.advertised.instance.get();
            let copied =
                || AddressRejection::DuplicateIdentity(self.inner.advertised.address.url.clone());
            return if is_me { Ok(()) } else { Err(copied()) };
        }
        let parse = |url: &str| {
            url.parse::<NodeUrl>()
                .map_err(|why| AddressRejection::Unreachable(why.to_string()))
        };
        let url = parse(&at.url)?;
        let client_url = at.client_url.as_deref().map(parse).transpose()?;
        let before = self
            .inner
            .raft
            .address_book()
            .resolve(node)
            .filter(|before| *before != url);
        let probe_previous = async {
            match &before {
                Some(before) => self.identify_peer(before).await.ok(),
                None => None,
            }
        };
        let (there, previous) = tokio::join!(self.identify_peer(&url), probe_previous);
        let cluster = self.inner.identity.cluster.to_string();
        let is_expected =
            |peer: &Responder| peer.is_member(node) && peer.cluster_id.as_ref() == Some(&cluster);
        let is_other = |peer: &Responder| is_expected(peer) && peer.instance != Some(at.instance);
        if let Some(before) = before.filter(|_| previous.as_ref().is_some_and(is_other)) {
            return Err(AddressRejection::DuplicateIdentity(before));
        }
        match there {
            Ok(there) if is_other(&there) => Err(AddressRejection::DuplicateIdentity(url)),
            Ok(there) if is_expected(&there) => {
                self.observe_address(node, &url);
                if at.is_agreed {
                    self.inner
                        .raft
                        .address_book()
                        .record_reported(node, MemberAddress { url, client_url });
                }
                Ok(())
            }
            Ok(there) => Err(AddressRejection::Unreachable(format!(
                "{} responds at {url}",
                there.name
            ))),
            Err(error) => Err(AddressRejection::Unreachable(format!("{url}: {error}"))),
        }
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
        let Ok(_guard) = self.inner.change_lock.try_lock() else {
            return;
        };
        let members = self.inner.raft.effective_membership();
        // openraft refuses an earlier change, and logs that as an error.
        let committed = self
            .inner
            .raft
            .committed()
            .filter(|it| it.term == status.term);
        if members.log_id().map(position) > committed {
            return;
        }
        // A member that reports its client URL for the first time has not moved.
        let is_first = |(id, after): &(&u64, &MemberNode)| {
            let before = members.membership().get_node(id);
            before.is_some_and(|it| it.url == after.url && it.client_url.is_none())
        };
        let reported: Vec<_> = changed
            .iter()
            .filter(|it| !is_first(it))
            .map(|it| it.1.clone())
            .collect();
        let deadline = Instant::now() + AUTOMATIC_CHANGE_TIMEOUT;
        match self
            .propose_change(ChangeMembers::SetNodes(changed), &members, deadline)
            .await
        {
            Ok(_) => {
                for member in reported {
                    let name = member.name;
                    let url = member.url;
                    let client_url = member.client_url.map(|url| url.to_string());
                    tracing::info!(event = "moved", %name, %url, client_url, "a member has moved");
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
        // `self` owns the sender, so this cannot happen. Waiting would do no harm.
        match removal
            .wait_for(Option::is_some)
            .await
            .map(|removal_reason| removal_reason.clone())
        {
            Ok(Some(removal_reason)) => removal_reason,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
}
