//! Raft: openraft over this project's log, state and network. Only this directory uses openraft.
//! `node` has the entry points for proposals and reads.

mod acks;
mod activity;
mod barrier;
mod codec;
mod election;
pub mod error;
mod gate;
mod membership;
mod network;
mod node;
mod phases;
mod runtime;
pub mod snapshot;
mod start;
mod storage;
mod types;
mod watch;

#[cfg(any(test, feature = "test-util"))]
pub(crate) mod fuzzing;

pub use self::acks::Ack;
pub use self::activity::{Activity, WriteTimeline};
pub(crate) use self::codec::{checked_position, decode_snapshot_meta, encode_snapshot_meta};
pub(crate) use self::election::campaign::would_elect;
pub(crate) use self::membership::addresses::MemberAddress;
pub(crate) use self::membership::change::{NotChanged, is_joint};
pub(crate) use self::node::POLL_INTERVAL;
pub use self::node::{Backlog, Committed, Raft};
pub use self::phases::Phases;
pub(crate) use self::storage::initial_files::{FirstNode, write_files};
pub use self::storage::log_reader::{EntryKind, LogEntry};
#[cfg(test)]
pub(crate) use self::types::Membership;
#[cfg(any(test, feature = "test-util"))]
pub(crate) use self::types::log_id;
pub(crate) use self::types::{
    ChangeMembers, Entry, MemberNode, SnapshotMeta, StoredMembership, is_write, position,
};
