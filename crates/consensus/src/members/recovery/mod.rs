//! Detects that a disk has lost acknowledged entries, and lets its node rejoin.

mod lost_entries;
pub(crate) mod rejoin;
mod replicas;
