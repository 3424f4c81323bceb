//! A member asks all other members that it can find whether it is still a member, and tells them
//! its address. It does so when it starts, when it has no contact with a leader, and when its
//! address is not the one in the membership.

use std::collections::BTreeSet;

use bitacora_types::{Index, NodeUrl, RaftId};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::Cluster;
use super::address_change::AddressRejection;
use super::addresses::RemovalReason;
use super::check_round::{CheckRound, UNREACHABLE_HINT};
use super::reconcile::Reconciler;
use super::recovery::rejoin::is_superseded_by_rejoin;
use crate::control::{
    CheckMembership, MembershipReport, MembershipStatus, ReportedAddress, send_control_request,
};
use crate::raft::MemberAddress;
use crate::status::{Role, Status};

/// Maximum number of new addresses that are taken from one response, and asked in the next round.
/// No cluster has more members.
const GOSSIPED_URLS_MAX: usize = 64;

impl Cluster {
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
