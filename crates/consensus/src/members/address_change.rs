//! How members find each other after their addresses have changed.
//!
//! A member asks all other members that it can find whether it is still a member, and tells them
//! its address. It does so when it starts, when it has no contact with a leader, and when its address is not the
//! one in the membership. Each member that is asked checks the address: it is right if the same
//! process responds there. From then on, messages go to the new address. So a leader can be elected
//! even if all members have moved. When every member that responds agrees, the leader writes the
//! address into the membership.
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
use super::change::RETRIED_WITHIN;
use super::reconcile::Reconciler;
use super::recovery::rejoin::is_replaced;
use crate::control::{ControlRequest, ControlResponse, MembershipStatus, ReportedAddress, ask};
use crate::raft::{ChangeMembers, MemberAddress};
use crate::status::{Role, Status};

/// Timeout for finding out which node is at an address. The member that asked is waiting.
const LOOK_WITHIN: Duration = Duration::from_secs(1);
/// Maximum number of addresses from other members that are asked in the next round. No cluster has
/// more members.
const RUMOURS_MAX: usize = 64;
const NOT_FOUND: &str = "other members do not find this node at its address; correct its own entry \
                         in --peers, its --advertise, or the network";

/// Why the address that a member has reported is not used.
enum AddressRejection {
    /// The member is not found there.
    NotThere(String),
    /// Another process with the same id is known, at this address.
    Copied(NodeUrl),
}

impl Cluster {
    /// Where this node is reached. A guessed address is used only if the address in the membership
    /// does not lead to this node.
    async fn place(&self, tending: &mut Reconciler) -> MemberAddress {
        let (home, identity) = (&self.inner.home, &self.inner.identity);
        // Until the first entries arrive, only the identity has the address.
        let first = identity.members.iter().find(|member| member.node == identity.node);
        let recorded = self.recorded().map(|it| it.url).or_else(|| first.map(|it| it.url.clone()));
        let Some(recorded) = recorded.filter(|url| !home.is_given && *url != home.place.url) else {
            return home.place.clone();
        };
        if tending.leads_here.as_ref() != Some(&recorded) {
            let there = self.who_is_at(&recorded).await;
            if !there.is_ok_and(|there| there.instance == Some(home.instance.get())) {
                return home.place.clone();
            }
            tending.leads_here = Some(recorded.clone());
        }
        MemberAddress { url: recorded, client_url: home.place.client_url.clone() }
    }

    /// This node's addresses in the newest membership.
    fn recorded(&self) -> Option<MemberAddress> {
        let members = self.inner.raft.newest_membership();
        let node = members.membership().get_node(&self.inner.identity.node.get())?;
        Some(MemberAddress { url: node.url.clone(), client_url: node.client_url.clone() })
    }

    /// Whether this node's addresses are not those in the membership.
    pub(super) async fn is_elsewhere(&self, tending: &mut Reconciler) -> bool {
        let Some(recorded) = self.recorded() else { return false };
        recorded != self.inner.home.place && recorded != self.place(tending).await
    }

    pub(crate) async fn who_is_at(&self, url: &NodeUrl) -> Result<ControlResponse, PeerError> {
        let asked = ask(&*self.inner.raft.context().transport, url, &ControlRequest::Hello);
        let answer = tokio::time::timeout(LOOK_WITHIN, asked).await;
        answer.unwrap_or(Err(PeerError::Timeout(LOOK_WITHIN)))
    }

    /// The addresses at which this node looks for the other members. A leader uses only the
    /// addresses in the membership. A follower may have an old membership. So it also uses the
    /// addresses in its options, those of the members that it met when it joined, and those at
    /// which it has seen members. A leader that knows no other member, or that has lost entries,
    /// does the same.
    pub(super) fn others(&self) -> BTreeSet<NodeUrl> {
        let (status, identity) = (self.inner.raft.status(), &self.inner.identity);
        let members = status.members.iter().filter(|member| member.node != identity.node);
        let mut others: BTreeSet<_> = members.map(|member| member.url.clone()).collect();
        if status.role != Role::Leader || others.is_empty() || self.lost_entries().is_some() {
            let met = identity.members.iter().filter(|member| member.node != identity.node);
            others.extend(met.map(|member| &member.url).chain(&self.inner.home.others).cloned());
            others.extend(self.inner.raft.addresses().seen());
        }
        others
    }

    /// Asks all other members whether this node is still a member, tells them its address, and
    /// learns their addresses.
    pub(super) async fn look_around(&self, status: &Status, tending: &mut Reconciler) {
        let identity = &self.inner.identity;
        let place = self.place(tending).await;
        let question = ControlRequest::Standing {
            cluster_id: identity.cluster.to_string(),
            raft_id: identity.node.get(),
            joined_at: identity.joined.map_or(0, |joined| joined.at.get()),
            at: Some(ReportedAddress {
                url: place.url.to_string(),
                client_url: place.client_url.as_ref().map(ToString::to_string),
                instance: self.inner.home.instance.get(),
                is_agreed: tending.agreed.as_ref() == Some(&place),
            }),
        };
        let mut urls = self.others();
        urls.append(&mut tending.rumours);
        let (transport, question) = (&*self.inner.raft.context().transport, &question);
        // All at the same time, so that a silent member does not delay the others.
        let mut asked: FuturesUnordered<_> = urls
            .iter()
            .map(|url| async move { (url, ask(transport, url, question).await) })
            .collect();
        let mut found = BTreeMap::<RaftId, Vec<&NodeUrl>>::new();
        let (mut believers, mut doubts) = (0_usize, Vec::new());
        let mut silent = BTreeMap::new();
        while let Some((url, answer)) = asked.next().await {
            let answer = match answer {
                Ok(answer) => answer,
                Err(error) => {
                    silent.insert(url, error);
                    continue;
                }
            };
            let node = answer.raft_id.map(RaftId::new).filter(|node| *node != identity.node);
            if let Some(dismissal) = self.dismissal(url, &answer, &place) {
                self.inner.dismissed.send_replace(Some(dismissal));
                return;
            }
            let Some(node) = node else { continue };
            found.entry(node).or_default().push(url);
            match answer.wait {
                Some(why) => doubts.push(format!("{} says: {why}", answer.node)),
                None if answer.standing == Some(MembershipStatus::Member) => believers += 1,
                None => {}
            }
            let rumours =
                answer.members.iter().filter_map(|member| member.url.parse::<NodeUrl>().ok());
            let rumours = rumours.filter(|told| !urls.contains(told) && *told != place.url);
            tending.rumours.extend(rumours.take(RUMOURS_MAX));
        }
        drop(asked);
        // The members respond in any order, and the same objections are logged once.
        doubts.sort();
        let doubts = (!doubts.is_empty()).then(|| doubts.join("; "));
        self.note_missing(status, |node| found.contains_key(&node), &silent, doubts.as_deref());
        for (node, urls) in &found {
            // A member that responds at its known address has not moved.
            let known = self.inner.raft.addresses().of(*node);
            let is_there = known.is_some_and(|known| urls.contains(&&known));
            // At an address of `join` there may be a load balancer, and another member each time.
            let own = urls.iter().find(|url| !self.inner.home.joins_at.contains(url));
            if let Some(url) = own.filter(|_| !is_there) {
                self.see(*node, url);
            }
        }
        let is_alone = status.members.iter().all(|member| member.node == identity.node);
        self.settle(place, believers > 0 || is_alone, doubts, tending);
    }

    /// Records which members do not respond: without a leader, this node is waiting for them.
    fn note_missing(
        &self,
        status: &Status,
        is_found: impl Fn(RaftId) -> bool,
        silent: &BTreeMap<&NodeUrl, PeerError>,
        doubts: Option<&str>,
    ) {
        let identity = &self.inner.identity;
        let members = status.members.iter().filter(|member| member.is_voter);
        let mut voters: Vec<_> = members.map(|one| (one.node, &one.name, &one.url)).collect();
        let has_begun = !voters.is_empty();
        if !has_begun {
            if identity.founder {
                // The bootstrap node reports more exactly what is missing.
                return;
            }
            voters.extend(identity.members.iter().map(|one| (one.node, &one.name, &one.url)));
        }
        let is_missing = |(node, ..): &&(RaftId, _, _)| *node != identity.node && !is_found(*node);
        let missing =
            voters.iter().filter(is_missing).map(|(_, name, url)| match silent.get(url) {
                Some(error) => format!("{name} at {url} ({error})"),
                None => format!("{name} at {url}"),
            });
        let missing: Vec<_> = missing.collect();
        let (all, majority) = (voters.len(), voters.len() / 2 + 1);
        let answer = all.saturating_sub(missing.len());
        if let Some(doubts) = doubts.filter(|_| has_begun && answer >= majority) {
            return self.wait_for_others(&format!("{NOT_FOUND}. {doubts}"));
        }
        self.wait_for_others(&match missing.as_slice() {
            [] if has_begun => format!(
                "all {all} voters respond. An election takes a few seconds; if there is still no \
                 leader then, run bitacora doctor"
            ),
            [] => "this node has no entry of the cluster yet. If this lasts, either the bootstrap node still waits for other members, or the leader cannot reach this node at the URL \
                   in its option advertise"
                .to_owned(),
            missing => format!(
                "{answer} of {all} voters respond, and {majority} are a majority; missing: {}. \
                 Check that they run, and the network. A node with a new address finds the others \
                 by its peers or its join",
                missing.join(", ")
            ),
        });
    }

    /// Sets what this node waits for while it has no leader.
    pub(super) fn wait_for_others(&self, what: &str) {
        let news = self.inner.waits_for.send_if_modified(|known| {
            let news = known != what;
            what.clone_into(known);
            news
        });
        if news && self.inner.raft.leader_now(&self.inner.raft.status()).is_none() {
            tracing::info!(event = "waiting", "waiting for a leader: {what}");
        }
    }

    /// What this node waits for while it has no leader, as text.
    pub fn waits_for(&self) -> String {
        self.inner.waits_for.borrow().clone()
    }

    fn dismissal(
        &self,
        url: &NodeUrl,
        answer: &ControlResponse,
        place: &MemberAddress,
    ) -> Option<RemovalReason> {
        let wait = || answer.wait.clone().unwrap_or_default();
        match answer.standing? {
            MembershipStatus::Removed
                if is_replaced(&self.inner.identity, &answer.members, &place.url) =>
            {
                let why = "this is an older copy of its data: since then the node has joined under \
                           another raft id";
                Some(self.anew(why.to_owned(), &answer.members))
            }
            MembershipStatus::Removed => {
                let cluster = format!("{} (as {url} says)", self.inner.identity.cluster);
                Some(RemovalReason::Removed { cluster })
            }
            MembershipStatus::Copied => {
                Some(RemovalReason::Copied { at: format!("{} (as {url} says)", wait()) })
            }
            MembershipStatus::Member | MembershipStatus::Unknown => None,
        }
    }

    /// Records whether the others found this node at its address.
    fn settle(
        &self,
        place: MemberAddress,
        is_seen: bool,
        doubts: Option<String>,
        tending: &mut Reconciler,
    ) {
        if let Some(why) = doubts {
            if tending.doubts.as_ref() != Some(&why) {
                let url = &place.url;
                tracing::warn!(event = "not_found", %url, %why, "{NOT_FOUND}");
                tending.doubts = Some(why);
            }
            tending.agreed = None;
        } else if is_seen {
            self.inner.raft.addresses().tell(self.inner.identity.node, place.clone());
            if tending.agreed.as_ref() != Some(&place) && self.recorded().as_ref() != Some(&place) {
                // The others must learn soon that the leader may record the address.
                tending.asked = None;
            }
            tending.agreed = Some(place);
        }
    }

    fn see(&self, node: RaftId, url: &NodeUrl) {
        let was_known = self.inner.raft.addresses().of(node).is_some();
        if self.inner.raft.addresses().see(node, url) {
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
    pub(super) async fn answer_standing(
        &self,
        node: RaftId,
        joined_at: Index,
        at: Option<ReportedAddress>,
        known: ControlResponse,
    ) -> ControlResponse {
        let standing = self.standing(node, joined_at);
        let known =
            ControlResponse { standing: Some(standing), members: self.written_members(), ..known };
        // In the newest membership: without a leader, a node may not know which one is committed.
        let is_member = self.inner.raft.status().member(node).is_some();
        let Some(at) = at.filter(|_| is_member && standing != MembershipStatus::Removed) else {
            return known;
        };
        match self.believe(node, &at).await {
            Ok(()) => ControlResponse { standing: Some(MembershipStatus::Member), ..known },
            Err(AddressRejection::NotThere(why)) => ControlResponse {
                standing: Some(MembershipStatus::Member),
                wait: Some(why),
                ..known
            },
            Err(AddressRejection::Copied(url)) => ControlResponse {
                standing: Some(MembershipStatus::Copied),
                wait: Some(url.to_string()),
                ..known
            },
        }
    }

    async fn believe(&self, node: RaftId, at: &ReportedAddress) -> Result<(), AddressRejection> {
        if node == self.inner.identity.node {
            let is_me = at.instance == self.inner.home.instance.get();
            let copied = || AddressRejection::Copied(self.inner.home.place.url.clone());
            return if is_me { Ok(()) } else { Err(copied()) };
        }
        let parse = |url: &str| {
            url.parse::<NodeUrl>().map_err(|why| AddressRejection::NotThere(why.to_string()))
        };
        let url = parse(&at.url)?;
        let client_url = at.client_url.as_deref().map(parse).transpose()?;
        let before = self.inner.raft.addresses().of(node).filter(|before| *before != url);
        let look_back = async {
            match &before {
                Some(before) => self.who_is_at(before).await.ok(),
                None => None,
            }
        };
        let (there, back) = tokio::join!(self.who_is_at(&url), look_back);
        let cluster = self.inner.identity.cluster.to_string();
        let is_it = |answer: &ControlResponse| {
            answer.raft_id == Some(node.get()) && answer.cluster_id.as_ref() == Some(&cluster)
        };
        let is_other =
            |answer: &ControlResponse| is_it(answer) && answer.instance != Some(at.instance);
        if let Some(before) = before.filter(|_| back.as_ref().is_some_and(is_other)) {
            return Err(AddressRejection::Copied(before));
        }
        match there {
            Ok(there) if is_other(&there) => Err(AddressRejection::Copied(url)),
            Ok(there) if is_it(&there) => {
                self.see(node, &url);
                if at.is_agreed {
                    self.inner.raft.addresses().tell(node, MemberAddress { url, client_url });
                }
                Ok(())
            }
            Ok(there) => {
                Err(AddressRejection::NotThere(format!("{} responds at {url}", there.node)))
            }
            Err(error) => Err(AddressRejection::NotThere(format!("{url}: {error}"))),
        }
    }

    /// On a leader with a majority: writes the addresses that members have reported into the
    /// membership. This changes no vote. Messages are addressed to an id, so another node at an old
    /// address refuses them.
    pub(super) async fn record_places(&self, status: &Status) {
        let changed = self.inner.raft.addresses().unrecorded();
        let has_majority = status.leads_majority(self.inner.raft.lease());
        if changed.is_empty() || !has_majority || self.is_changing() {
            return;
        }
        let Ok(_alone) = self.inner.changing.try_lock() else { return };
        let members = self.inner.raft.newest_membership();
        let told: Vec<_> = changed.values().cloned().collect();
        let deadline = Instant::now() + RETRIED_WITHIN;
        match self.apply_change(ChangeMembers::SetNodes(changed), &members, deadline).await {
            Ok(_) => {
                for member in told {
                    let (name, url) = (member.name, member.url);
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
    pub async fn dismissed(&self) -> RemovalReason {
        let mut dismissed = self.inner.dismissed.subscribe();
        // `self` owns the sender, so this cannot happen. Waiting would do no harm.
        match dismissed.wait_for(Option::is_some).await.map(|dismissal| dismissal.clone()) {
            Ok(Some(dismissal)) => dismissal,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
}
