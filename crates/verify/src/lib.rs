//! Checks what clients saw of a cluster: was every answer correct?
//!
//! Used by `bitacora verify`, by the simulator, and by the tests with real processes. There is no
//! I/O, no clock and no thread: the same history always has the same verdict.
//!
//! # How to use it
//! 1. Collect a [`History`]. Add an [`Operation`] for each request, with the time just before it
//!    was sent and the time just after its answer arrived. Both times come from one monotonic clock
//!    of the observer. Each value may be written only once in a history, so that it identifies its
//!    write. At the start no key exists.
//! 2. At the end, add the log ([`NodeLog`]) and the keys ([`Scan`]) of each node, as far as they
//!    are about the keys of this history. Any other entry of a log has `change: None`. So does an
//!    entry that was denied because its token had ended.
//! 3. [`judge`] returns a [`Verdict`]. [`Verdict::holds`] is true only if all checks were completed
//!    and found nothing. [`Verdict::to_string`](ToString::to_string) explains the result.
//!
//! [`History::to_lines`] and [`History::parse`] write and read a history as JSON, one document per
//! line.
//!
//! # Invariants
//! - V1 The history of a correct store is never rejected. If an answer is missing, the checks
//!   decide in favour of the store.
//! - V2 A check that was given up is not a pass: the verdict says so and does not hold.
//! - V3 `linear` orders operations only by what they say about keys, and by the observer's clock.
//!   It finds errors of a store even if its indexes are wrong in a consistent way.

mod facts;
pub mod history;
mod linear;
mod log;
mod order;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod violation;

pub use history::{
    Action, Change, Condition, Consistency, Entry, Event, Found, Head, History, Item, NodeLog,
    Operation, Outcome, Scan,
};
pub use verdict::{Verdict, judge};
pub use violation::{Rule, Violation};
