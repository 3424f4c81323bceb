//! Evaluates the responses of a new cluster's nodes: which ones are missing, and which
//! options conflict. No I/O.
//! Used by `new_cluster`. A node is identified by its name and by the [`Instance`] that responds, never
//! by its address: `localhost`, `127.0.0.1` and the name of the machine may all lead to the same
//! node.

use bitacora_config::{Bootstrap, Peer};
use bitacora_peer::PeerError;
use bitacora_types::{Instance, NodeName, NodeUrl};

use crate::control::{BootstrapMode, ControlResponse};
use crate::identity::MemberRecord;

impl From<&Bootstrap> for BootstrapMode {
    fn from(founding: &Bootstrap) -> Self {
        match founding {
            Bootstrap::Static { members, .. } => {
                let mut names: Vec<_> = members.iter().map(|one| one.name.to_string()).collect();
                names.sort();
                Self::Peers(names)
            }
            Bootstrap::Alone | Bootstrap::Leader(_) => Self::Lead,
            Bootstrap::Follower(url) => Self::Follow(url.to_string()),
            Bootstrap::Join(_) => Self::Join,
        }
    }
}

impl BootstrapMode {
    /// The option with the addresses of the other nodes.
    pub(crate) const fn option(&self) -> &'static str {
        match self {
            Self::Peers(_) => "peers",
            Self::Lead => "SEGUIDORES",
            Self::Follow(_) => "URL_LIDER",
            Self::Join => "join",
        }
    }

    /// Why nodes in this mode and in mode `other` cannot bootstrap together, and what to change.
    /// `None` if they can.
    fn against(&self, other: &Self) -> Option<String> {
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
    pub(crate) instance: Instance,
    pub(super) aim: BootstrapMode,
    /// Whether this node bootstraps the cluster.
    pub(super) founds: bool,
}

/// Another node that should take part.
pub(super) struct ExpectedPeer {
    pub(crate) url: NodeUrl,
    /// Its name, if that is known.
    pub(crate) name: Option<NodeName>,
}

impl From<&Peer> for ExpectedPeer {
    fn from(peer: &Peer) -> Self {
        Self { url: peer.url.clone(), name: Some(peer.name.clone()) }
    }
}

impl From<&NodeUrl> for ExpectedPeer {
    fn from(url: &NodeUrl) -> Self {
        Self { url: url.clone(), name: None }
    }
}

/// A node without a cluster that is ready for the bootstrap node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadyPeer {
    pub(crate) name: NodeName,
    pub(crate) url: NodeUrl,
    instance: Option<u64>,
}

/// The responses of one round of requests.
#[derive(Default)]
pub(super) struct Round {
    pub(super) free: Vec<ReadyPeer>,
    /// Nodes that are missing, each with the reason.
    pub(super) absent: Vec<String>,
    /// Nodes that respond but cannot take part, each with the reason and what to change.
    pub(super) unfit: Vec<String>,
    /// Addresses that lead to this node itself.
    pub(crate) own: Vec<NodeUrl>,
    /// A node of a cluster whose bootstrap was never completed, and that cluster.
    pub(super) orphan: Option<(NodeUrl, String)>,
    /// Nodes of existing clusters, and these clusters.
    begun: Vec<(NodeUrl, String)>,
    /// What is wrong with an existing cluster that knows none of the initial members.
    strange: Option<String>,
}

impl Round {
    pub(crate) fn note(
        &mut self,
        me: &LocalNode,
        other: &ExpectedPeer,
        answer: Result<ControlResponse, PeerError>,
    ) {
        let url = &other.url;
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => return self.absent.push(format!("{url} ({error})")),
        };
        let is_me = answer.instance == Some(me.instance.get());
        // Another node may have this address now, maybe one of another cluster.
        if let Some(name) = other.name.as_ref().filter(|name| name.as_str() != answer.node) {
            let found = if is_me { "this node itself" } else { &answer.node };
            return self.absent.push(format!("{url} (it is {found}, not {name})"));
        }
        if is_me {
            return self.own.push(url.clone());
        }
        match (&answer.cluster_id, answer.node.parse()) {
            (Some(cluster), _) if answer.begun => self.begun.push((url.clone(), cluster.clone())),
            (Some(cluster), _) => self.orphan = Some((url.clone(), cluster.clone())),
            (None, Ok(name)) => self.note_free(me, name, url, &answer),
            (None, Err(error)) => self.absent.push(format!("{url} ({error})")),
        }
    }

    fn note_free(
        &mut self,
        me: &LocalNode,
        name: NodeName,
        url: &NodeUrl,
        answer: &ControlResponse,
    ) {
        if let Some(aim) = &answer.aim {
            if let Some(why) = me.aim.against(aim) {
                return self.unfit.push(format!("{name} at {url} {why}"));
            }
            // The node would refuse this bootstrap node, because it does not find it at the address that
            // it knows.
            if me.founds && answer.founder != Some(me.instance.get()) {
                let at = match aim {
                    BootstrapMode::Follow(url) => format!("its URL_LIDER, {url}"),
                    _ => format!("the URL of {} in its peers", me.name),
                };
                return self.absent.push(format!("{url} ({name} does not find this node at {at})"));
            }
        }
        // Several addresses may lead to the same node.
        let is_it =
            |other: &ReadyPeer| other.instance.is_some() && other.instance == answer.instance;
        if !self.free.iter().any(is_it) {
            self.free.push(ReadyPeer { name, url: url.clone(), instance: answer.instance });
        }
    }

    /// Takes the response of a node that need not take part. An existing cluster counts only if it
    /// knows one of the initial members by name or address. Otherwise a wrong address could make this node
    /// join a foreign cluster and give its data to it. This does not help if the foreign cluster
    /// uses the same names.
    pub(super) fn note_begun(
        &mut self,
        url: &NodeUrl,
        answer: Result<ControlResponse, PeerError>,
        others: &[ExpectedPeer],
        me: &LocalNode,
    ) {
        let Ok(ControlResponse { begun: true, cluster_id: Some(cluster), members, .. }) = answer
        else {
            return;
        };
        let founders = others.iter().map(|other| (other.name.as_ref(), &other.url));
        let mut founders = founders.chain([(Some(&me.name), &me.url)]);
        let knows = |(name, at): (Option<&NodeName>, &NodeUrl)| {
            let is_name =
                |member: &MemberRecord| name.is_some_and(|name| name.as_str() == member.name);
            members.iter().any(|member| is_name(member) || member.url == at.as_str())
        };
        if founders.any(knows) {
            return self.begun.push((url.clone(), cluster));
        }
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        self.strange = Some(match names.as_slice() {
            [] => format!("{url} belongs to cluster {cluster}, but does not know its members yet"),
            names => format!(
                "{url} belongs to cluster {cluster} with the members {}, and none of them is in \
                 this node's peers; this node waits. If it belongs to that cluster, start it \
                 without peers. If it does not, correct join",
                names.join(", ")
            ),
        });
    }

    /// The existing cluster, if there is one. An error says what is wrong: there are two, or it
    /// knows none of the initial members.
    pub(crate) fn cluster(&self) -> Result<Option<String>, String> {
        let Some((at, cluster)) = self.begun.first() else {
            return self.strange.clone().map_or(Ok(None), Err);
        };
        match self.begun.iter().find(|other| other.1 != *cluster) {
            None => Ok(Some(cluster.clone())),
            Some((elsewhere, other)) => Err(format!(
                "{at} belongs to cluster {cluster} and {elsewhere} to cluster {other}; this node \
                 waits until all addresses that it was given belong to the same cluster"
            )),
        }
    }

    /// Why the cluster cannot be bootstrapped yet, and which option to correct. `None` if it can.
    pub(crate) fn lacks(&self, aim: &BootstrapMode) -> Option<String> {
        let absent = match self.absent.as_slice() {
            [] => None,
            absent => Some(format!(
                "waiting for {}; start the nodes that do not run, or correct {}",
                absent.join(", "),
                aim.option()
            )),
        };
        // First, what an operator must change.
        let lacks: Vec<_> = self.unfit.iter().cloned().chain(absent).collect();
        (!lacks.is_empty()).then(|| lacks.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(node: u16) -> NodeUrl {
        format!("http://localhost:{}", 5000 + node).parse().unwrap()
    }

    fn me() -> LocalNode {
        LocalNode {
            name: "node2".parse().unwrap(),
            url: url(2),
            instance: Instance::new(2),
            aim: BootstrapMode::Peers(vec!["node1".to_owned(), "node2".to_owned()]),
            founds: true,
        }
    }

    fn other(node: u16) -> ExpectedPeer {
        ExpectedPeer::from(&url(node))
    }

    fn answer(cluster: Option<&str>, begun: bool) -> ControlResponse {
        let cluster_id = cluster.map(str::to_owned);
        ControlResponse::of(&"node1".parse().unwrap(), cluster_id, begun)
    }

    #[test]
    fn an_existing_cluster_counts_more_than_one_that_never_began_fo3() {
        let mut round = Round::default();
        round.note(&me(), &other(1), Ok(answer(Some("a"), false)));
        round.note(&me(), &other(2), Err(PeerError::Unreachable("gone".to_owned())));
        round.note(&me(), &other(3), Ok(answer(Some("b"), true)));
        round.note(&me(), &other(4), Ok(answer(None, false)));
        assert_eq!(round.cluster().unwrap().as_deref(), Some("b"));
        assert_eq!((round.absent.len(), round.free.len()), (1, 1));
        note_begun(&mut round, "b", &["node2"]);
        assert!(round.cluster().is_ok());
        note_begun(&mut round, "c", &["node2"]);
        assert!(round.cluster().is_err(), "there are two clusters");
    }

    /// A response from an address in `join`, of a cluster with these members.
    fn note_begun(round: &mut Round, cluster: &str, members: &[&str]) {
        let member = |name: &&str| MemberRecord {
            raft_id: 9,
            name: (*name).to_owned(),
            url: "http://localhost:7000".to_owned(),
        };
        let members = members.iter().map(member).collect();
        let answer = ControlResponse { members, ..answer(Some(cluster), true) };
        round.note_begun(&url(5), Ok(answer), &[other(1)], &me());
    }

    #[test]
    fn a_cluster_that_knows_none_of_the_founders_is_not_joined_and_prevents_a_founding() {
        for strange in [&["a", "b"][..], &[]] {
            let mut round = Round::default();
            round.note(&me(), &other(1), Ok(answer(None, false)));
            note_begun(&mut round, "c", strange);
            let why = round.cluster().unwrap_err();
            assert!(why.contains("http://localhost:5005 belongs to cluster c"), "{why}");
            round.note(&me(), &other(1), Ok(answer(Some("b"), true)));
            assert_eq!(round.cluster().unwrap().as_deref(), Some("b"), "an initial member belongs to it");
        }
    }

    #[test]
    fn a_node_with_the_address_of_a_member_but_another_name_is_not_that_member() {
        let mut round = Round::default();
        let expected = ExpectedPeer { name: Some("node3".parse().unwrap()), ..other(3) };
        round.note(&me(), &expected, Ok(answer(Some("b"), true)));
        assert_eq!(round.cluster().unwrap(), None);
        assert!(round.absent[0].contains("it is node1, not node3"), "{:?}", round.absent);
        let itself = ControlResponse { instance: Some(2), ..answer(None, false) };
        round.note(&me(), &expected, Ok(itself));
        assert!(round.absent[1].contains("it is this node itself"), "{:?}", round.absent);
    }

    #[test]
    fn two_addresses_of_one_node_are_one_node() {
        let mut round = Round::default();
        for at in [1, 3, 4] {
            let instance = Some(if at == 4 { 4 } else { 1 });
            round.note(&me(), &other(at), Ok(ControlResponse { instance, ..answer(None, false) }));
        }
        assert_eq!(round.free.len(), 2);
    }
}
