//! Elections, and what a node knows about its leader.

pub(super) mod backoff;
pub(crate) mod heartbeat_stats;
pub(crate) mod leader_contact;
