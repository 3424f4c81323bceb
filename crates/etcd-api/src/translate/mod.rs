//! Translates etcd's requests to commands and key ranges, and their results to responses. No I/O.
//!
//! A revision is the index of the last log entry that changed a key.

pub mod locks;
pub mod range;
pub mod txn;
