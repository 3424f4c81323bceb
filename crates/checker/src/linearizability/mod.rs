//! The linearizability checker: searches for an order of operations that explains every response.
//!
//! Each key is treated as a register with put, delete, compare-and-set and read. A history is
//! linearizable if the history of each key is (Herlihy and Wing, "Linearizability: a correctness
//! condition for concurrent objects", 1990). The search is that of Wing and Gong ("Testing and
//! verifying concurrent objects", 1993) with Lowe's memoization of configurations ("Testing for
//! linearizability", 2017). In each step, the next operation is one that was called before any of
//! the remaining operations returned. If the same set of operations leads to the same value again,
//! it is not tried again.
//!
//! Each value identifies its write. This allows four shortcuts that miss no order:
//! - a read that fits is taken at once, because it changes nothing;
//! - a value is not overwritten while an operation must still see it, because it never comes back;
//! - an unknown write that an operation saw happened before that operation returned, so it is
//!   treated like any other write;
//! - an unknown write that no operation saw is tried only if it can explain a response that does
//!   not fit.
//!
//! Stale reads are left out, because they need not fit.
//!
//! # Invariants
//! - Indexes only identify writes (for an `If-Match`). They never decide the order.
//! - After the maximum number of steps the result is [`SearchResult::Inconclusive`], never a guess.
//! - A set of operations is memoized as a 128-bit hash. A collision would hide an order. Among a
//!   million sets the probability is below 10^-26.

mod register;
mod search;

use std::collections::{BTreeMap, BTreeSet};

use super::violation::Violation;
use super::write_map::WriteMap;

use register::Register;
use search::Search;

/// Whether there is an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SearchResult {
    /// An order exists.
    Linearizable,
    /// No order exists.
    Violated(Violation),
    /// Not decided within the maximum number of steps.
    Inconclusive,
}

/// Searches for an order for each key, with at most `steps_max` steps per key.
pub(super) fn check<'a>(writes: &WriteMap<'a>, steps_max: u64) -> BTreeMap<&'a str, SearchResult> {
    let mut by_key: BTreeMap<&str, BTreeSet<usize>> = BTreeMap::new();
    for (number, operation) in writes.operations.iter().enumerate() {
        for key in operation.keys() {
            by_key.entry(key).or_default().insert(number);
        }
    }
    let mut results = BTreeMap::new();
    for (key, numbers) in by_key {
        let register = Register::new(writes, key, &numbers);
        results.insert(key, Search::new(&register).run(steps_max));
    }
    results
}
