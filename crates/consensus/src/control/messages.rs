//! The control requests. Each is followed by the body of its response.

use std::collections::BTreeSet;

use bitacora_api_types::{ErasureProgress, NodeHealth};
use bitacora_types::Index;
use serde::{Deserialize, Serialize};

use crate::followers::{DeclaredTokens, DiskSpace, HistoryLimits, LeaderClock};
use crate::identity::MemberRecord;

/// Asks which node responds, and which cluster it belongs to.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Hello {}

/// The response to [`Hello`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Introduction {
    /// The members of the node's cluster, if it knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) members: Vec<MemberRecord>,
    /// The bootstrap mode of a node without a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap_mode: Option<BootstrapMode>,
    /// From a node that waits for its bootstrap node: the process that responded at the bootstrap
    /// node's URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bootstrap_node: Option<u64>,
    /// From a node without a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consent: Option<Consent>,
}

/// Whether a node takes part in a cluster that starts empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consent {
    /// It does not know yet.
    Pending,
    Given,
    /// With the reason, and the ways on.
    Refused(String),
}

/// From a bootstrap node: gives an identity to a node that has none.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) cluster_id: String,
    /// The sender's URL.
    pub(crate) bootstrap_node: String,
    /// All initial members.
    pub(crate) members: Vec<MemberRecord>,
    /// The receiver's raft id.
    pub(crate) assigned_id: u64,
}

/// A response that only confirms the request.
#[derive(Serialize, Deserialize)]
pub(crate) struct Done {}

/// From a node without an identity: asks to be admitted as a learner with this id.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Admit {
    pub(crate) cluster_id: String,
    pub(crate) raft_id: u64,
    /// The sender's name.
    pub(crate) node: String,
    pub(crate) url: String,
}

/// Grants [`Admit`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Admission {
    /// The index of a committed membership that contains the new member.
    pub(crate) joined_at: u64,
    pub(crate) members: Vec<MemberRecord>,
}

/// From a learner that has caught up: asks to become a voter.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Promote {
    pub(crate) cluster_id: String,
    pub(crate) raft_id: u64,
}

/// From the preferred leader, which has caught up: asks for leadership. It is declined only if the
/// attempt has not disturbed any client, so that it may be repeated.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TransferLeadership {
    pub(crate) cluster_id: String,
    pub(crate) raft_id: u64,
}

/// Asks whether the sender is still a member. A node sends it when it has just started, has no
/// contact with a leader, is being removed, or has a new address.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CheckMembership {
    pub(crate) cluster_id: String,
    pub(crate) raft_id: u64,
    /// The index of a membership that contains the sender.
    pub(crate) joined_at: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<ReportedAddress>,
}

/// The URLs of the sender and of the member that it means, for a receiver that may have lost its
/// disk. A member without a leader sends it periodically, and a leader as a part of each [`Poll`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) from: String,
    pub(crate) to: String,
}

/// The response to [`CheckMembership`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MembershipReport {
    pub(crate) membership: MembershipStatus,
    #[serde(default)]
    pub(crate) members: Vec<MemberRecord>,
    /// Why the reported address is not used. With [`MembershipStatus::Duplicate`], it is the URL of
    /// the other process.
    #[serde(
        rename = "retry_reason",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub(crate) objection: Option<String>,
}

/// From a leader, periodically: asks a member for its health, its disk space and its links.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) cluster_id: String,
    /// All history before this index may be removed.
    #[serde(default)]
    pub(crate) cutoff: u64,
    /// The history before this index may be removed, unless it is spared.
    #[serde(default)]
    pub(crate) records_cutoff: u64,
    #[serde(default)]
    pub(crate) clock: Option<LeaderClock>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) call: Option<Call>,
    /// Whether the leader is in contact with a majority.
    pub(crate) has_majority: bool,
    /// The sender's `backup_dir`, if a majority shares that folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared_backup_dir: Option<String>,
    /// The other followers, to which the receiver tests its links.
    pub(crate) peers: Vec<u64>,
    /// The last entry that the backup folder and the followers no longer need in any log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) released: Option<Index>,
}

/// The response to [`Poll`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PollReport {
    pub(crate) disk: DiskSpace,
    pub(crate) health: NodeHealth,
    /// For each of [`Poll::peers`] that is tested: whether the member can call it.
    pub(crate) links: Vec<(u64, bool)>,
    /// How much history the member wants to keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history_limits: Option<HistoryLimits>,
    /// `None` if the member has no credentials file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) declared_tokens: Option<DeclaredTokens>,
    /// As in the [`Poll`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared_backup_dir: Option<String>,
    /// The last entry that the member waits to remove from its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) awaited: Option<Index>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) erasure: Option<ErasureProgress>,
    /// The member's wall clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wall_unix_ms: Option<u64>,
}

/// From a new leader: asks the leader of `term` for the remaining TTLs of its leases.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RemainingLeases {
    pub(crate) cluster_id: String,
    pub(crate) term: u64,
    /// The lowest id of a lease in the response.
    pub(crate) from: u64,
}

/// The response to [`RemainingLeases`]. It is empty if the node did not lead in that term.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LeasePage {
    #[serde(default)]
    pub(crate) leases: Vec<LeaseRecord>,
}

/// The remaining TTL of a lease. In JSON, it is an array of the three fields.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "[u64; 3]", into = "[u64; 3]")]
pub(crate) struct LeaseRecord {
    pub(crate) id: u64,
    /// The index of the entry that has granted the lease.
    pub(crate) granted: u64,
    pub(crate) remaining_ms: u64,
}

impl From<[u64; 3]> for LeaseRecord {
    fn from([id, granted, remaining_ms]: [u64; 3]) -> Self {
        Self {
            id,
            granted,
            remaining_ms,
        }
    }
}

impl From<LeaseRecord> for [u64; 3] {
    fn from(lease: LeaseRecord) -> Self {
        [lease.id, lease.granted, lease.remaining_ms]
    }
}

/// Sends what this node knows about all disks, and asks what the receiver knows. A node sends it
/// when it has just started, and regularly while it leads.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ExchangeDurability {
    pub(crate) cluster_id: String,
    pub(crate) durability: DurabilityReport,
}

/// The response to [`ExchangeDurability`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DurabilityResponse {
    pub(crate) durability: DurabilityReport,
}

/// Asks for the hash of the receiver's state after the entry `index`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StateHash {
    pub(crate) cluster_id: String,
    pub(crate) index: u64,
}

/// The response to [`StateHash`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct HashReport {
    /// `None` if the node is fenced, or does not know its hash at that index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replica: Option<ReplicaHash>,
}

/// The hash of a state, and the build that has computed it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaHash {
    pub(crate) hash: String,
    /// The version and the revision of the binary.
    pub(crate) build: String,
}

/// From a fenced node to the leader: asks whether it may withdraw, and then send [`CheckRejoin`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReserveRejoin {
    pub(crate) cluster_id: String,
    pub(crate) raft_id: u64,
    pub(crate) build: String,
}

/// Grants [`ReserveRejoin`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RejoinReservation {
    /// The id in the request. It is required, so that an empty response grants nothing.
    pub(crate) granted_to: u64,
}

/// From a node whose data is lost or corrupt: asks whether the cluster works without it, and has
/// the last entry that the node had acknowledged.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CheckRejoin {
    pub(crate) cluster_id: String,
    pub(crate) raft_id: u64,
    /// The term of that entry. It and `index` are 0 if the node does not know the entry.
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// Grants [`CheckRejoin`]: the node may quarantine its data, unless it was removed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RejoinPermit {
    /// The id in the request. It is required, so that an empty response grants nothing.
    pub(crate) granted_to: u64,
    pub(crate) membership: MembershipStatus,
    /// Whether the node votes in the leader's membership.
    pub(crate) is_voter: bool,
    pub(crate) members: Vec<MemberRecord>,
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

/// What a node knows about the disks of all members.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DurabilityReport {
    pub(crate) raft_id: u64,
    pub(crate) url: String,
    /// The voters in its log: one set, or two while the voters change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The position of the newest membership that it has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) membership: Option<PositionRecord>,
    /// The newest leader that the node has followed. It may be the node itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leader: Option<TermLeader>,
    /// The newest committed entry that each member has acknowledged.
    pub(crate) acknowledged: Vec<Acknowledgement>,
}

/// The position of an entry, not yet validated. In JSON, it is the array `[term, index]`.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(crate) struct PositionRecord {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl From<(u64, u64)> for PositionRecord {
    fn from((term, index): (u64, u64)) -> Self {
        Self { term, index }
    }
}

impl From<PositionRecord> for (u64, u64) {
    fn from(position: PositionRecord) -> Self {
        (position.term, position.index)
    }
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
#[derive(Clone, Serialize, Deserialize)]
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
