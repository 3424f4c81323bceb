//! A history checker: verifies linearizability, and that the logs agree with the responses.
//!
//! Used by `bitacora-verify`, by the simulator, and by the tests with real processes. There is no
//! I/O, no clock and no thread: the same history always has the same verdict.
//!
//! # How to use it
//! 1. Collect a [`History`]. Add an [`Operation`] for each request, with the time just before it
//!    was sent and the time just after its response arrived. Both times come from one monotonic
//!    clock of the observer. Each value may be written only once in a history, so that it
//!    identifies its write. At the start no key exists.
//! 2. At the end, add the log ([`NodeLog`]) and the keys ([`Scan`]) of each node, as far as they
//!    are about the keys of this history. Any other entry of a log has `change: None`. So does an
//!    entry that was denied because its token had expired or was revoked.
//! 3. [`check_history`] returns a [`Verdict`]. [`Verdict::holds`] is true only if all checks were
//!    completed and found nothing. [`Verdict::to_string`](ToString::to_string) explains the result.
//!
//! [`History::to_lines`] and [`History::parse`] write and read a history as JSON, one document per
//! line.
//!
//! # Invariants
//! - The history of a correct store is never rejected. If a response is missing, the checks decide
//!   in favour of the store.
//! - An inconclusive check is not a pass: the verdict reports it and does not hold.
//! - `linearizability` orders operations only by their results and by the observer's clock. It
//!   finds errors of a store even if its indexes are consistently wrong.

pub mod history;
mod http;
mod linearizability;
mod log;
mod order;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod violation;
mod write_map;

pub use history::{
    Action, Change, Condition, Consistency, Entry, Event, History, NodeLog, Operation, Outcome,
    RunInfo, Scan, ScannedKey, VersionedValue,
};
pub use verdict::{Verdict, check_history};
pub use violation::{Rule, Violation};
