//! Snapshot files, and their transfer from a leader to a follower.

pub(crate) mod files;
pub mod inspect;
mod install;
pub(crate) mod receive;
mod send;
