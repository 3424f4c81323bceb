//! The receipt of a write.

use std::time::Duration;

use bitacora_consensus::raft::Ack;
use bitacora_state::command::Outcome;
use bitacora_telemetry::traces::TraceId;
use bitacora_types::{Index, NodeName, Position};

/// An applied write, and which nodes have it on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// Its index and term.
    pub position: Position,
    /// What the write did.
    pub outcome: Outcome,
    /// The write was applied before, and this request is a retry.
    pub is_duplicate: bool,
    /// One for each voter, ordered by name.
    pub acks: Vec<VoterAck>,
    /// The size of a majority.
    pub quorum: usize,
    /// The trace of the request.
    pub trace: Option<TraceId>,
    /// The revision after the write. It is the index of the write if that has changed a key.
    pub revision: Index,
    /// For a transaction, the revision before it. Otherwise the same as `revision`.
    pub previous_revision: Index,
}

/// Whether a voter has a write on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterAck {
    /// The voter.
    pub name: NodeName,
    /// Whether it leads.
    pub is_leader: bool,
    /// Time from the proposal until the write was on its disk. `None`: not known yet.
    pub latency: Option<Duration>,
}

impl From<Ack> for VoterAck {
    fn from(ack: Ack) -> Self {
        Self {
            name: ack.member.name.clone(),
            is_leader: ack.is_leader,
            latency: ack.latency,
        }
    }
}
