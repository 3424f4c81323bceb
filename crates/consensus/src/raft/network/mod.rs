//! Raft messages and snapshots, on their way to and from other nodes.

mod commit_notify;
pub(crate) mod messages;
pub(crate) mod outbound;
pub(crate) mod pacing;
mod proto;
pub(super) mod receive_snapshot;
mod send_snapshot;
pub(super) mod transfer;
