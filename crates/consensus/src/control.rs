//! Control RPCs between nodes, outside of raft: identity, membership, disk space and acknowledged
//! entries.
//!
//! They are JSON messages of the kind [`Rpc::Control`], without an envelope: a node that joins has
//! no identity yet. A receiver ignores fields that it does not know, so a release may add optional
//! ones.

use std::collections::BTreeSet;
use std::time::Duration;

use bitacora_peer::{Message, PeerError, Refusal, RefusalReason, Rpc, Transport};
use bitacora_state::command::Format;
use bitacora_types::{NodeName, NodeUrl};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::followers::{DiskSpace, HistoryLimits, LeaderClock};
use super::identity::MemberRecord;

/// Timeout of a request.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a periodic request.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a request that needs a quorum round trip.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A control request.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum ControlRequest {
    /// Which node are you, and which cluster do you belong to?
    Hello,
    /// From a bootstrap node to a node without an identity: this is your identity.
    Join {
        cluster_id: String,
        bootstrap_node: String,
        members: Vec<MemberRecord>,
        assigned_id: u64,
    },
    /// From a node without an identity: admit me as a learner with this id.
    Admit {
        cluster_id: String,
        raft_id: u64,
        node: String,
        url: String,
    },
    /// From a learner that has caught up: make me a voter.
    Promote { cluster_id: String, raft_id: u64 },
    /// From the preferred leader, which has caught up: transfer leadership to me.
    TransferLeadership { cluster_id: String, raft_id: u64 },
    /// Am I still a member? Asked by a node that has just started, has no contact with a leader, is
    /// being removed, or has a new address. `joined_at` is the index of a membership that contains
    /// it, `address` is its address.
    CheckMembership {
        cluster_id: String,
        raft_id: u64,
        joined_at: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        address: Option<ReportedAddress>,
    },
    /// From a leader: how much space does your disk have? The history before the index `cutoff` may
    /// be removed.
    DiskSpace {
        cluster_id: String,
        #[serde(default)]
        cutoff: u64,
        #[serde(default)]
        clock: Option<LeaderClock>,
    },
    /// From a new leader: if you led in this term, what was left of the leases from this id on?
    RemainingLeases {
        cluster_id: String,
        term: u64,
        from: u64,
    },
    /// This is what I know about all disks. What do you know? Asked by a node that has just
    /// started, and regularly by a leader.
    Acknowledged {
        cluster_id: String,
        durability: DurabilityReport,
    },
    /// From a node whose disk has lost entries; the node had acknowledged all entries up to this
    /// one. Does the cluster work without me, and does it have this entry? Zeros: the node's data
    /// is corrupt, and it does not know what it had acknowledged.
    CheckRejoin {
        cluster_id: String,
        raft_id: u64,
        term: u64,
        index: u64,
    },
    /// What was the hash of your state after this entry?
    StateHash { cluster_id: String, index: u64 },
    /// From a fenced node to the leader: may I withdraw, and then send `CheckRejoin`?
    ReserveRejoin {
        cluster_id: String,
        raft_id: u64,
        build: String,
    },
}

/// The response to [`ControlRequest::StateHash`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaHash {
    pub(crate) hash: String,
    /// The version and the revision of the binary.
    pub(crate) build: String,
}

/// The id of a lease, the index of its grant, and its remaining TTL in milliseconds.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaseRecord(pub(crate) u64, pub(crate) u64, pub(crate) u64);

/// What a node knows about the disks of all members.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DurabilityReport {
    pub(crate) raft_id: u64,
    pub(crate) url: String,
    /// The voters in its log: one set, or two while the voters change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The term and the index of the newest membership that it has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) membership: Option<(u64, u64)>,
    /// The newest leader that the node has followed. It may be the node itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leader: Option<TermLeader>,
    /// The newest committed entry that each member has acknowledged.
    pub(crate) acknowledged: Vec<Acknowledgement>,
}

/// The leader of a term.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TermLeader {
    pub(crate) term: u64,
    pub(crate) raft_id: u64,
}

/// A committed entry that a member has on its disk, with all entries before it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Acknowledgement {
    pub(crate) raft_id: u64,
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// The addresses that a member advertises.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReportedAddress {
    /// Its URL for other nodes.
    pub(crate) url: String,
    /// Its URL for clients, if it is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client_url: Option<String>,
    /// The process that responds there.
    pub(crate) instance: u64,
    /// Whether all responding members have verified the address. Then the leader may record it.
    #[serde(default)]
    pub(crate) is_agreed: bool,
}

/// How a node without a cluster is configured to enter one. Reported to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BootstrapMode {
    /// `peers`: bootstraps a cluster together with the nodes of these names.
    Peers(Vec<String>),
    /// `ES_LIDER=1`: bootstraps a cluster with the nodes at the URLs of `SEGUIDORES`.
    Lead,
    /// `URL_LIDER`: waits until the node at this URL bootstraps a cluster.
    Follow(String),
    /// `join`: joins an existing cluster.
    Join,
}

impl ControlRequest {
    /// The cluster that the receiver must belong to.
    pub(crate) fn required_cluster(&self) -> Option<&str> {
        match self {
            Self::Hello | Self::Join { .. } => None,
            Self::DiskSpace { cluster_id, .. }
            | Self::Admit { cluster_id, .. }
            | Self::Promote { cluster_id, .. }
            | Self::TransferLeadership { cluster_id, .. }
            | Self::CheckMembership { cluster_id, .. }
            | Self::RemainingLeases { cluster_id, .. }
            | Self::Acknowledged { cluster_id, .. }
            | Self::CheckRejoin { cluster_id, .. }
            | Self::StateHash { cluster_id, .. }
            | Self::ReserveRejoin { cluster_id, .. } => Some(cluster_id),
        }
    }

    fn timeout(&self) -> Duration {
        match self {
            Self::Hello
            | Self::Join { .. }
            | Self::RemainingLeases { .. }
            | Self::Acknowledged { .. }
            | Self::StateHash { .. }
            | Self::CheckMembership { .. } => CALL_TIMEOUT,
            Self::DiskSpace { .. } => POLL_TIMEOUT,
            Self::Admit { .. }
            | Self::Promote { .. }
            | Self::TransferLeadership { .. }
            | Self::ReserveRejoin { .. }
            | Self::CheckRejoin { .. } => CHANGE_TIMEOUT,
        }
    }
}

/// A response. It has only the fields that the request needs.
#[derive(Serialize, Deserialize)]
pub(crate) struct ControlResponse {
    /// The responding node.
    pub(crate) node: String,
    /// Its cluster, if it belongs to one.
    pub(crate) cluster_id: Option<String>,
    /// Whether that cluster is initialized: its log is not empty.
    pub(crate) is_initialized: bool,
    /// Its id in that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) raft_id: Option<u64>,
    /// The process that responds. A node that gets its own instance has asked itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<u64>,
    /// The bootstrap mode of a node without a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap_mode: Option<BootstrapMode>,
    /// From a node that waits for its bootstrap node: the process that responded at the bootstrap
    /// node's URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap_node: Option<u64>,
    /// The leader's URL, if only the leader can do what was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leader: Option<String>,
    /// Index of a committed membership that contains the requesting node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) joined_at: Option<u64>,
    /// The members: for a node that was admitted, and for requests about the members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) members: Vec<MemberRecord>,
    /// Whether the requesting node is a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) membership: Option<MembershipStatus>,
    /// The disk space of the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) disk: Option<DiskSpace>,
    /// How much history the responding node wants to keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history_limits: Option<HistoryLimits>,
    /// The leases that the responding node had as a leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) leases: Vec<LeaseRecord>,
    /// The newest format that the responding node reads.
    pub(crate) format: u8,
    /// What the responding node knows about the disks of all members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) durability: Option<DurabilityReport>,
    /// Whether the responding node must not use its state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_fenced: bool,
    /// Absent if the responding node is fenced, or does not know its hash at that index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replica: Option<ReplicaHash>,
    /// The wall clock of the responding node, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wall_unix_ms: Option<u64>,
    /// Why the request cannot be met yet. With [`MembershipStatus::Duplicate`]: where the other
    /// process is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry_reason: Option<String>,
}

impl ControlResponse {
    pub(crate) fn format(&self) -> Format {
        Format::new(self.format)
    }

    /// A response with only the responder's name and cluster.
    pub(crate) fn new(node: &NodeName, cluster_id: Option<String>, is_initialized: bool) -> Self {
        Self {
            node: node.to_string(),
            cluster_id,
            is_initialized,
            raft_id: None,
            instance: None,
            bootstrap_mode: None,
            bootstrap_node: None,
            leader: None,
            joined_at: None,
            members: Vec::new(),
            membership: None,
            disk: None,
            history_limits: None,
            leases: Vec::new(),
            format: Format::NEWEST.get(),
            durability: None,
            is_fenced: false,
            replica: None,
            wall_unix_ms: None,
            retry_reason: None,
        }
    }
}

/// Whether a node is a member, as far as the responding node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MembershipStatus {
    /// It is a member.
    Member,
    /// It was a member and was removed.
    Removed,
    /// The responding node does not know yet.
    Unknown,
    /// Another process has the same id.
    Duplicate,
}

/// Sends a request and waits for the response.
pub(crate) async fn send_control_request(
    transport: &dyn Transport,
    url: &NodeUrl,
    request: &ControlRequest,
) -> Result<ControlResponse, PeerError> {
    let broken = |error: serde_json::Error| PeerError::Broken(error.to_string());
    let body = Bytes::from(serde_json::to_vec(request).map_err(broken)?);
    let message = Message::new(Rpc::Control, body);
    let response = transport.call(url, message, request.timeout()).await?;
    let response: ControlResponse = serde_json::from_slice(&response).map_err(broken)?;
    if response.format() < Format::OLDEST {
        let reason = "it runs a build with an older data format; run the same release on all nodes";
        return Err(PeerError::Broken(reason.to_owned()));
    }
    Ok(response)
}

/// Decodes a request.
pub(crate) fn decode_request(body: &Bytes) -> Result<ControlRequest, Refusal> {
    serde_json::from_slice(body).map_err(|error| Refusal::new(RefusalReason::Malformed, error))
}

/// Encodes a response.
pub(crate) fn encode_response(response: &ControlResponse) -> Result<Bytes, Refusal> {
    let bytes = serde_json::to_vec(response);
    bytes
        .map(Bytes::from)
        .map_err(|error| Refusal::new(RefusalReason::NotReady, error))
}
