//! Raft messages to and from other nodes.

mod commit_notify;
pub(crate) mod inbound;
pub(crate) mod messages;
pub(crate) mod outbound;
pub(crate) mod pacing;
mod proto;
pub(super) mod transfer;
