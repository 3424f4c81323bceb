//! The status of a node in consensus: its role, its log, the members.

use std::sync::Arc;
use std::time::Duration;

use bitacora_api_types::NodeRole;
use bitacora_types::{Index, NodeName, NodeUrl, RaftId, Term, json_string};

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Orders the proposals.
    Leader,
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes.
    Candidate,
    /// Receives the log but does not vote.
    Learner,
}

json_string!(Role, {"type": "string", "enum": ["leader", "follower", "candidate", "learner"]});

impl Role {
    /// The role's name in the API and in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

impl From<Role> for NodeRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Leader => Self::Leader,
            Role::Follower => Self::Follower,
            Role::Candidate => Self::Candidate,
            Role::Learner => Self::Learner,
        }
    }
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: RaftId,
    pub name: NodeName,
    /// The URL at which other nodes reach it now.
    pub url: NodeUrl,
    /// The URL at which clients reach it.
    pub client_url: NodeUrl,
    /// Whether it votes.
    pub is_voter: bool,
}

/// The members of one membership, ordered by name. Shared: every request reads a status.
pub type Members = Arc<[Arc<Member>]>;

/// The status of a node.
#[derive(Debug, Clone)]
pub struct Status {
    pub term: Term,
    pub role: Role,
    /// The leader, as far as the node knows.
    pub leader: Option<RaftId>,
    /// The last index in its log.
    pub last: Option<Index>,
    /// The last index that the node knows to be committed and has in its log.
    pub committed: Option<Index>,
    /// The last index committed by a majority, as the leader last reported it.
    pub cluster_committed: Option<Index>,
    /// The last index that the node has applied.
    pub applied: Option<Index>,
    /// The last index in its newest snapshot.
    pub snapshot: Option<Index>,
    /// On a leader: how long ago a majority last responded.
    pub quorum_age: Option<Duration>,
    /// On a leader that transfers leadership and accepts no proposals: the node that is to lead.
    pub successor: Option<RaftId>,
    pub members: Members,
    /// Number of voters that are a majority. While the voters change: the larger number of both
    /// sets.
    pub quorum: usize,
}

impl Status {
    /// The member with this id.
    pub fn member(&self, node: RaftId) -> Option<&Arc<Member>> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The leader, if it is known.
    pub fn leader(&self) -> Option<&Arc<Member>> {
        self.member(self.leader?)
    }

    /// Whether this node leads, and a majority has responded to it less than `lease` ago.
    pub fn is_leader_with_quorum(&self, lease: Duration) -> bool {
        let has_quorum = || self.quorum_age.is_some_and(|age| age < lease);
        self.role == Role::Leader && (self.voter_count() == 1 || has_quorum())
    }

    /// Number of voters.
    pub fn voter_count(&self) -> usize {
        self.members.iter().filter(|member| member.is_voter).count()
    }
}
