//! This node's advertised addresses, its configured peers, and the reasons for its removal.

use bitacora_config::{Bootstrap, JoinAs, NodeConfig};
use bitacora_types::{InstanceId, NodeUrl};

use crate::raft::MemberAddress;

/// What a node knows about addresses from its options.
pub struct AdvertisedAddresses {
    /// The process of this node.
    pub(super) instance: InstanceId,
    /// Where this node is reached.
    pub(super) address: MemberAddress,
    /// Whether an option gave this address. Otherwise it is a guess.
    pub(super) is_explicit: bool,
    /// Possible addresses of the other members: `peers` and `join`.
    pub(super) peer_urls: Vec<NodeUrl>,
    /// The addresses that only `join` has.
    pub(super) join_urls: Vec<NodeUrl>,
}

impl AdvertisedAddresses {
    /// Takes the addresses from the options. `instance` identifies this process.
    pub fn new(config: &NodeConfig, instance: InstanceId) -> Self {
        let address = MemberAddress {
            url: config.advertise.clone(),
            client_url: config.advertise_client.clone(),
        };
        let join_urls = match &config.bootstrap {
            Bootstrap::Join(urls) => urls.clone(),
            Bootstrap::Static { members, join_urls } => {
                let is_in_peers = |url: &NodeUrl| members.iter().any(|member| member.url == *url);
                join_urls
                    .iter()
                    .filter(|url| !is_in_peers(url))
                    .cloned()
                    .collect()
            }
            Bootstrap::LegacyLeader(_) | Bootstrap::LegacyFollower(_) | Bootstrap::SingleNode => {
                Vec::new()
            }
        };
        Self {
            instance,
            address,
            is_explicit: config.is_advertised,
            peer_urls: configured_peer_urls(config),
            join_urls,
        }
    }

    /// This node's URL for other nodes, as far as it knows.
    pub(super) const fn url(&self) -> &NodeUrl {
        &self.address.url
    }
}

/// The addresses of other members in the options.
pub fn configured_peer_urls(config: &NodeConfig) -> Vec<NodeUrl> {
    match &config.bootstrap {
        Bootstrap::Static { members, join_urls } => {
            let others = members.iter().filter(|member| member.name != config.name);
            others
                .map(|member| &member.url)
                .chain(join_urls)
                .cloned()
                .collect()
        }
        Bootstrap::LegacyLeader(urls) | Bootstrap::Join(urls) => urls.clone(),
        Bootstrap::LegacyFollower(url) => vec![url.clone()],
        Bootstrap::SingleNode => Vec::new(),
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
    DuplicateIdentity {
        /// The address of that process, and the node that said so.
        at: String,
        /// That address, if it is the one with which this node became a member. Then this process
        /// is the copy.
        original_url: Option<NodeUrl>,
    },
    /// It has founded a cluster at the address of a member of another one.
    Claimed {
        /// The leader of that other cluster.
        leader: NodeUrl,
    },
    /// Its data must be quarantined, and it joins again.
    Rejoin(RejoinPlan),
    /// It was elected although its disk has lost entries, so it must restart.
    ElectedWithLostEntries,
}

/// How a node joins again after its data was quarantined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejoinPlan {
    /// What is wrong with its data.
    pub reason: String,
    /// The members that may admit it.
    pub urls: Vec<NodeUrl>,
    /// Whether it is to vote.
    pub join_as: JoinAs,
}
