//! Evaluates the responses of a new cluster's nodes: which ones are missing, and which options
//! conflict. No I/O.
//!
//! Used by `new_cluster`. A node is identified by its name and by the [`InstanceId`] that responds,
//! never by its address: `localhost`, `127.0.0.1` and the name of the machine may all lead to the
//! same node.

use bitacora_config::{Bootstrap, Peer};
use bitacora_peer::PeerError;
use bitacora_types::{InstanceId, NodeName, NodeUrl};

use crate::control::{BootstrapMode, Consent, Introduction, Response};
use crate::identity::MemberRecord;

/// Continues a sentence, before the advice to correct an option.
const DNS_CACHE_HINT: &str =
    ". DNS may cache an old answer for a minute; only if this lasts longer,";

impl From<&Bootstrap> for BootstrapMode {
    fn from(bootstrap: &Bootstrap) -> Self {
        match bootstrap {
            Bootstrap::Static { members, .. } => {
                let mut names: Vec<_> = members.iter().map(|peer| peer.name.to_string()).collect();
                names.sort();
                Self::Peers(names)
            }
            Bootstrap::SingleNode | Bootstrap::LegacyLeader(_) => Self::Lead,
            Bootstrap::LegacyFollower(url) => Self::Follow(url.to_string()),
            Bootstrap::Join(_) => Self::Join,
        }
    }
}

impl BootstrapMode {
    /// The option with the addresses of the other nodes.
    pub(crate) const fn option_name(&self) -> &'static str {
        match self {
            Self::Peers(_) => "peers",
            Self::Lead => "SEGUIDORES",
            Self::Follow(_) => "URL_LIDER",
            Self::Join => "join",
        }
    }

    /// Why nodes in this mode and in mode `other` cannot bootstrap together, and what to change.
    /// `None` if they can.
    fn conflict_with(&self, other: &Self) -> Option<String> {
        Some(match (self, other) {
            (Self::Peers(here), Self::Peers(there)) if here != there => format!(
                "was started with the peers {}, and this node with {}: give every node the same \
                 peers",
                there.join(", "),
                here.join(", ")
            ),
            (Self::Peers(_), Self::Join) => {
                "was started with join and without peers, and waits for an existing cluster: start \
                 it with the same peers as this node"
                    .to_owned()
            }
            (Self::Lead, Self::Lead) => {
                "was started with ES_LIDER=1, as this node was: start one of them with ES_LIDER=0, \
                 and set its URL_LIDER to the URL of the other one"
                    .to_owned()
            }
            (Self::Lead | Self::Follow(_), Self::Join) => {
                "was started with join, and waits for an existing cluster: remove it from \
                 SEGUIDORES and URL_LIDER"
                    .to_owned()
            }
            (Self::Follow(_), Self::Follow(_)) => {
                "is also waiting for a leader: set URL_LIDER to the URL of the node that was \
                 started with ES_LIDER=1"
                    .to_owned()
            }
            (Self::Lead, Self::Peers(_)) | (Self::Peers(_), Self::Lead) => {
                "was started in another way than this node: start all of them with peers, or all \
                 of them with ES_LIDER"
                    .to_owned()
            }
            (Self::Peers(_), Self::Peers(_) | Self::Follow(_))
            | (Self::Lead, Self::Follow(_))
            | (Self::Follow(_), Self::Peers(_) | Self::Lead)
            | (Self::Join, _) => return None,
        })
    }
}

/// This node, as the others see it.
pub(crate) struct LocalNode {
    pub(crate) name: NodeName,
    pub(crate) url: NodeUrl,
    pub(crate) instance: InstanceId,
    pub(super) mode: BootstrapMode,
    /// Whether this node bootstraps the cluster.
    pub(super) is_bootstrap_node: bool,
}

/// Another node that should take part.
pub(super) struct ExpectedPeer {
    pub(crate) url: NodeUrl,
    /// Its name, if that is known.
    pub(crate) name: Option<NodeName>,
}

impl From<&Peer> for ExpectedPeer {
    fn from(peer: &Peer) -> Self {
        Self {
            url: peer.url.clone(),
            name: Some(peer.name.clone()),
        }
    }
}

impl From<&NodeUrl> for ExpectedPeer {
    fn from(url: &NodeUrl) -> Self {
        Self {
            url: url.clone(),
            name: None,
        }
    }
}

/// A node without a cluster that is ready for the bootstrap node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadyPeer {
    pub(crate) name: NodeName,
    pub(crate) url: NodeUrl,
    instance: Option<u64>,
    pub(super) consent: Consent,
}

/// A node that has reported that it belongs to a cluster.
pub(super) struct ClusterMember {
    pub(super) url: NodeUrl,
    /// The id of the cluster.
    pub(super) cluster: String,
}

/// The responses of one round of requests.
#[derive(Default)]
pub(super) struct DiscoveryRound {
    pub(super) ready: Vec<ReadyPeer>,
    /// Nodes that are missing, each with the reason.
    pub(super) absent: Vec<String>,
    /// The absent nodes that have not responded at all.
    pub(super) silent: Vec<NodeUrl>,
    /// The absent nodes that do not find this bootstrap node, or have not looked for it yet.
    pub(super) misdirected: Vec<NodeUrl>,
    /// Whether DNS may be why nodes are missing.
    pub(super) uses_dns: bool,
    /// Nodes that respond but cannot take part, each with the reason and what to change.
    pub(super) misconfigured: Vec<String>,
    /// Addresses that lead to this node itself.
    pub(crate) own_urls: Vec<NodeUrl>,
    /// A node of a cluster whose bootstrap was never completed.
    pub(super) orphan: Option<ClusterMember>,
    /// Nodes of existing clusters.
    initialized: Vec<ClusterMember>,
    /// What is wrong with an existing cluster that knows none of the initial members.
    foreign_cluster: Option<String>,
}

impl DiscoveryRound {
    /// Records the response of a node that must take part in the bootstrap.
    pub(crate) fn record_response(
        &mut self,
        me: &LocalNode,
        other: &ExpectedPeer,
        response: Result<Response<Introduction>, PeerError>,
    ) {
        let url = &other.url;
        self.uses_dns |= url.has_host_name();
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                self.silent.push(url.clone());
                self.absent.push(format!("{} ({error})", url.authority()));
                return;
            }
        };

        let peer = &response.responder;
        let is_me = peer.instance == Some(me.instance.get());
        // Another node may have this address now, maybe one of another cluster.
        if let Some(name) = &other.name
            && name.as_str() != peer.name
        {
            let found = if is_me {
                "this node itself"
            } else {
                &peer.name
            };
            self.absent
                .push(format!("{url} (it is {found}, not {name})"));
            return;
        }
        if is_me {
            self.own_urls.push(url.clone());
            return;
        }

        if let Some(cluster) = &peer.cluster_id {
            let member = ClusterMember {
                url: url.clone(),
                cluster: cluster.clone(),
            };
            if peer.is_initialized {
                self.initialized.push(member);
            } else {
                self.orphan = Some(member);
            }
            return;
        }
        match peer.name.parse() {
            Ok(name) => self.record_peer_without_cluster(me, name, url, &response),
            Err(error) => self.absent.push(format!("{} ({error})", url.authority())),
        }
    }

    /// Records a node that belongs to no cluster: as ready, or with the reason why it is not.
    fn record_peer_without_cluster(
        &mut self,
        me: &LocalNode,
        name: NodeName,
        url: &NodeUrl,
        response: &Response<Introduction>,
    ) {
        let instance = response.responder.instance;
        if let Some(mode) = &response.body.bootstrap_mode {
            if let Some(why) = me.mode.conflict_with(mode) {
                self.misconfigured.push(format!("{name} at {url} {why}"));
                return;
            }
            // The node would refuse this bootstrap node, because it does not find it at the address
            // that it knows.
            if me.is_bootstrap_node && response.body.bootstrap_node != Some(me.instance.get()) {
                let expected = match mode {
                    BootstrapMode::Follow(url) => format!("its URL_LIDER, {url}"),
                    _ => format!("the URL of {} in its peers", me.name),
                };
                self.misdirected.push(url.clone());
                self.absent.push(format!(
                    "{url} ({name} does not find this node at {expected})"
                ));
                return;
            }
        }

        // Several addresses may lead to the same node.
        let is_same = |other: &ReadyPeer| other.instance.is_some() && other.instance == instance;
        if !self.ready.iter().any(is_same) {
            self.ready.push(ReadyPeer {
                name,
                url: url.clone(),
                instance,
                consent: response.body.consent.clone().unwrap_or(Consent::Given),
            });
        }
    }

    /// Takes the response of a node that need not take part. An existing cluster counts only if it
    /// knows one of the initial members by name or address. Otherwise a wrong address could make
    /// this node join a foreign cluster and give its data to it. This does not help if the foreign
    /// cluster uses the same names.
    pub(super) fn record_optional_peer(
        &mut self,
        url: &NodeUrl,
        response: Result<Response<Introduction>, PeerError>,
        others: &[ExpectedPeer],
        me: &LocalNode,
    ) {
        // An optional node need not respond.
        let Ok(Response { responder, body }) = response else {
            return;
        };
        let Some(cluster) = responder.initialized_cluster() else {
            return;
        };

        let members = body.members;
        let knows_other = others
            .iter()
            .any(|other| contains_node(&members, other.name.as_ref(), &other.url));
        if knows_other || contains_node(&members, Some(&me.name), &me.url) {
            self.initialized.push(ClusterMember {
                url: url.clone(),
                cluster: cluster.to_owned(),
            });
            return;
        }

        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        self.foreign_cluster = Some(match names.as_slice() {
            [] => format!("{url} belongs to cluster {cluster}, but does not know its members yet"),
            names => format!(
                "{url} belongs to cluster {cluster} with the members {}, and none of them is in \
                 this node's peers; this node waits. If it belongs to that cluster, start it \
                 without peers. If it does not, correct join",
                names.join(", ")
            ),
        });
    }

    /// The id of the existing cluster, if there is one.
    ///
    /// # Errors
    /// A message for the operator, if the nodes belong to two clusters, or if the only cluster that
    /// was found knows none of the initial members.
    pub(crate) fn existing_cluster(&self) -> Result<Option<String>, String> {
        let Some(first) = self.initialized.first() else {
            return match &self.foreign_cluster {
                Some(problem) => Err(problem.clone()),
                None => Ok(None),
            };
        };
        match self
            .initialized
            .iter()
            .find(|other| other.cluster != first.cluster)
        {
            None => Ok(Some(first.cluster.clone())),
            Some(other) => Err(format!(
                "{} belongs to cluster {} and {} to cluster {}; this node waits until all \
                 addresses that it was given belong to the same cluster",
                first.url, first.cluster, other.url, other.cluster
            )),
        }
    }

    /// Whether no node has shown a sign of an existing cluster.
    pub(super) const fn has_found_no_cluster(&self) -> bool {
        self.initialized.is_empty() && self.foreign_cluster.is_none() && self.orphan.is_none()
    }

    /// Why the cluster cannot be bootstrapped yet, and which option to correct. `None` if it can.
    pub(crate) fn blockers(&self, mode: &BootstrapMode) -> Option<String> {
        // Wrong options come first, because only an operator can correct them.
        let mut blockers = self.misconfigured.clone();
        if !self.absent.is_empty() {
            let conjunction = if self.uses_dns {
                DNS_CACHE_HINT
            } else {
                ", or"
            };
            blockers.push(format!(
                "waiting for {}; start the nodes that do not run{conjunction} correct {}",
                self.absent.join(", "),
                mode.option_name()
            ));
        }
        (!blockers.is_empty()).then(|| blockers.join("; "))
    }
}

/// Whether one of `members` has this name or this URL.
fn contains_node(members: &[MemberRecord], name: Option<&NodeName>, url: &NodeUrl) -> bool {
    members.iter().any(|member| {
        name.is_some_and(|name| name.as_str() == member.name) || member.url == url.as_str()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Responder;

    fn url(node: u16) -> NodeUrl {
        format!("http://localhost:{}", 5000 + node).parse().unwrap()
    }

    fn me() -> LocalNode {
        LocalNode {
            name: "node2".parse().unwrap(),
            url: url(2),
            instance: InstanceId::new(2),
            mode: BootstrapMode::Peers(vec!["node1".to_owned(), "node2".to_owned()]),
            is_bootstrap_node: true,
        }
    }

    fn other(node: u16) -> ExpectedPeer {
        ExpectedPeer::from(&url(node))
    }

    fn response(cluster: Option<&str>, is_initialized: bool) -> Response<Introduction> {
        let responder = Responder {
            cluster_id: cluster.map(str::to_owned),
            is_initialized,
            ..Responder::new(&"node1".parse().unwrap())
        };
        Response {
            responder,
            body: Introduction::default(),
        }
    }

    fn response_of_instance(instance: u64) -> Response<Introduction> {
        let mut response = response(None, false);
        response.responder.instance = Some(instance);
        response
    }

    #[test]
    fn existing_cluster_takes_precedence_over_an_uninitialized_one() {
        let mut round = DiscoveryRound::default();
        round.record_response(&me(), &other(1), Ok(response(Some("a"), false)));
        round.record_response(&me(), &other(2), Err(PeerError::unreachable("gone")));
        round.record_response(&me(), &other(3), Ok(response(Some("b"), true)));
        round.record_response(&me(), &other(4), Ok(response(None, false)));
        assert_eq!(round.existing_cluster().unwrap().as_deref(), Some("b"));
        assert_eq!((round.absent.len(), round.ready.len()), (1, 1));
        record_optional_peer(&mut round, "b", &["node2"]);
        assert!(round.existing_cluster().is_ok());
        record_optional_peer(&mut round, "c", &["node2"]);
        assert!(round.existing_cluster().is_err(), "there are two clusters");
    }

    /// A response from an address in `join`, of a cluster with these members.
    fn record_optional_peer(round: &mut DiscoveryRound, cluster: &str, members: &[&str]) {
        let member = |name: &&str| MemberRecord {
            raft_id: 9,
            name: (*name).to_owned(),
            url: "http://localhost:7000".to_owned(),
        };
        let mut response = response(Some(cluster), true);
        response.body.members = members.iter().map(member).collect();
        round.record_optional_peer(&url(5), Ok(response), &[other(1)], &me());
    }

    #[test]
    fn foreign_cluster_is_not_joined_and_blocks_bootstrap() {
        for foreign_cluster in [&["a", "b"][..], &[]] {
            let mut round = DiscoveryRound::default();
            round.record_response(&me(), &other(1), Ok(response(None, false)));
            record_optional_peer(&mut round, "c", foreign_cluster);
            let why = round.existing_cluster().unwrap_err();
            assert!(
                why.contains("http://localhost:5005 belongs to cluster c"),
                "{why}"
            );
            round.record_response(&me(), &other(1), Ok(response(Some("b"), true)));
            assert_eq!(
                round.existing_cluster().unwrap().as_deref(),
                Some("b"),
                "an initial member belongs to it"
            );
        }
    }

    #[test]
    fn a_node_with_the_address_of_a_member_but_another_name_is_not_that_member() {
        let mut round = DiscoveryRound::default();
        let expected = ExpectedPeer {
            name: Some("node3".parse().unwrap()),
            ..other(3)
        };
        round.record_response(&me(), &expected, Ok(response(Some("b"), true)));
        assert_eq!(round.existing_cluster().unwrap(), None);
        assert!(
            round.absent[0].contains("it is node1, not node3"),
            "{:?}",
            round.absent
        );
        let itself = response_of_instance(2);
        round.record_response(&me(), &expected, Ok(itself));
        assert!(
            round.absent[1].contains("it is this node itself"),
            "{:?}",
            round.absent
        );
    }

    #[test]
    fn two_addresses_of_one_node_are_one_node() {
        let mut round = DiscoveryRound::default();
        for at in [1, 3, 4] {
            let instance = if at == 4 { 4 } else { 1 };
            round.record_response(&me(), &other(at), Ok(response_of_instance(instance)));
        }
        assert_eq!(round.ready.len(), 2);
    }
}
