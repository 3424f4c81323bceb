//! Raft: openraft over this project's log, state and network. Only this directory uses openraft.
//! `node` has the entry points for proposals, and `read_index` those for reads.
//!
//! The subdirectories have the parts of [`Raft`]. They do not import it, so none of its methods is
//! defined there.

mod acks;
mod activity;
mod campaign;
mod change_members;
mod codec;
mod election;
pub mod error;
mod inbound;
mod install_snapshot;
mod log_reader;
mod membership;
mod network;
mod node;
mod proposal_gate;
mod read_barrier;
mod read_index;
mod runtime;
pub mod snapshot;
mod start;
mod storage;
mod types;
mod write_phases;

#[cfg(any(test, feature = "test-util"))]
pub(crate) mod fuzzing;

pub use self::acks::{Ack, VoterAcks};
pub use self::activity::{Activity, TimelineAck, WriteTimeline};
pub(crate) use self::campaign::{Campaign, encode_pre_vote_probe};
pub(crate) use self::change_members::{ChangeMembersError, is_joint};
pub(crate) use self::codec::{
    checked_position, decode_entry, decode_snapshot_meta, encode_snapshot_meta,
};
pub(crate) use self::membership::address_book::MemberAddress;
pub(crate) use self::node::POLL_INTERVAL;
pub use self::node::{CommittedProposal, DiskBacklog, Raft};
pub(crate) use self::storage::initial_files::{FirstNode, write_initial_files};
pub use self::storage::outcome_capture::OutcomeCapture;
pub use self::storage::replay::Salvage;
pub(crate) use self::storage::replay::replay_files;
pub use self::storage::state_machine::BlockedApply;

#[cfg(any(test, feature = "test-util"))]
pub(crate) use self::types::log_id;
pub(crate) use self::types::{
    ChangeMembers, Entry, MemberNode, SnapshotMeta, StoredMembership, is_write, position,
};
pub use self::write_phases::WritePhases;
