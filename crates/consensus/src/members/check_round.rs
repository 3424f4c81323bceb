//! What the other members have said in one round of the membership check.

use std::collections::BTreeMap;

use bitacora_peer::PeerError;
use bitacora_types::{NodeUrl, RaftId};

use crate::control::{MembershipReport, MembershipStatus};

/// Advice for a node to whose address other members object.
pub(super) const UNREACHABLE_HINT: &str = "other members do not find this node at its address. DNS may cache \
                                an old answer for a minute; if this lasts longer, correct its own \
                                entry in --peers, its --advertise, or the network";

/// The result of one round of `CheckMembership` requests.
#[derive(Default)]
pub(super) struct CheckRound<'a> {
    /// The other members that have responded, each with the addresses at which it did.
    pub(super) found: BTreeMap<RaftId, Vec<&'a NodeUrl>>,
    /// The addresses from which no response came.
    pub(super) silent: BTreeMap<&'a NodeUrl, PeerError>,
    /// Whether a member has confirmed this node's membership without an objection.
    pub(super) is_confirmed: bool,
    /// Why members do not use the address that this node has reported.
    objections: Vec<String>,
}

impl<'a> CheckRound<'a> {
    /// Records the response of the member `node`, which is called `name`.
    pub(super) fn record(
        &mut self,
        node: RaftId,
        name: &str,
        url: &'a NodeUrl,
        report: &MembershipReport,
    ) {
        self.found.entry(node).or_default().push(url);
        if let Some(why) = &report.objection {
            self.objections.push(format!("{name} says: {why}"));
        } else if report.membership == MembershipStatus::Member {
            self.is_confirmed = true;
        }
    }

    /// All objections in one text, or `None` if there are none.
    pub(super) fn describe_objections(&mut self) -> Option<String> {
        if self.objections.is_empty() {
            return None;
        }
        // The members respond in any order. The same objections must give the same text, so that
        // they are logged only once.
        self.objections.sort();
        Some(self.objections.join("; "))
    }
}
