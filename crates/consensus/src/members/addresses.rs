//! This node's advertised addresses, its configured peers, and the reasons for its removal.

use bitacora_config::{Bootstrap, JoinAs, NodeConfig};
use bitacora_types::{Instance, NodeUrl};

use crate::raft::MemberAddress;

/// What a node knows about addresses from its options.
pub struct AdvertisedAddresses {
    /// The process of this node.
    pub(super) instance: Instance,
    /// Where this node is reached.
    pub(super) place: MemberAddress,
    /// Whether an option gave this address. Otherwise it is a guess.
    pub(super) is_given: bool,
    /// Possible addresses of the other members: `peers` and `join`.
    pub(super) others: Vec<NodeUrl>,
    /// The addresses that only `join` has.
    pub(super) joins_at: Vec<NodeUrl>,
}

impl AdvertisedAddresses {
    /// From the options.
    pub fn new(config: &NodeConfig, instance: Instance) -> Self {
        let others = others_of(config);
        let (url, client_url) = (config.advertise.clone(), config.advertise_client.clone());
        let place = MemberAddress { url, client_url };
        let joins_at = match &config.founding {
            Bootstrap::Join(urls) => urls.clone(),
            Bootstrap::Static { members, ask } => {
                let is_peers = |url: &&NodeUrl| members.iter().any(|member| member.url == **url);
                ask.iter().filter(|url| !is_peers(url)).cloned().collect()
            }
            Bootstrap::Leader(_) | Bootstrap::Follower(_) | Bootstrap::Alone => Vec::new(),
        };
        Self { instance, place, is_given: config.is_advertised, others, joins_at }
    }

    /// This node's URL for other nodes, as far as it knows.
    pub(super) const fn url(&self) -> &NodeUrl {
        &self.place.url
    }
}

/// The addresses of other members in the options.
pub fn others_of(config: &NodeConfig) -> Vec<NodeUrl> {
    match &config.founding {
        Bootstrap::Static { members, ask } => {
            let others = members.iter().filter(|member| member.name != config.name);
            others.map(|member| &member.url).chain(ask).cloned().collect()
        }
        Bootstrap::Leader(urls) | Bootstrap::Join(urls) => urls.clone(),
        Bootstrap::Follower(url) => vec![url.clone()],
        Bootstrap::Alone => Vec::new(),
    }
}

/// Why this node no longer takes part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemovalReason {
    /// It is no longer a member.
    Removed {
        /// The cluster, and the node that said so.
        cluster: String,
    },
    /// Another process has its id.
    Copied {
        /// The address of that process, and the node that said so.
        at: String,
    },
    /// Its data must be quarantined, and it joins again.
    Anew(RejoinPlan),
    /// It was elected although its disk has lost entries, so it must restart.
    Elected,
}

/// How a node joins again after its data was quarantined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejoinPlan {
    /// What is wrong with its data.
    pub why: String,
    /// The members that may admit it.
    pub urls: Vec<NodeUrl>,
    /// Whether it is to vote.
    pub join_as: JoinAs,
}
