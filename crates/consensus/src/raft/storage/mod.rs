//! openraft's log and state machine, on top of `wal` and `state`.

pub(crate) mod commit_hint;
mod hashes;
pub(crate) mod initial_files;
pub(crate) mod log_storage;
pub(crate) mod outcome_capture;
pub(crate) mod replay;
pub(crate) mod state_machine;
#[cfg(test)]
mod suite;
