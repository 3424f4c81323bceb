//! Reads and writes the files of `etcdctl snapshot save`, so that data can move from etcd and back.
//!
//! A snapshot is a bbolt database (`bbolt`) with etcd's buckets (`schema`), followed by its
//! SHA-256 hash. `docs/adr/0033-etcd-snapshots.md` has the reasons.
//!
//! # Invariants
//! - Keys keep their values, revisions, versions and leases in both directions.
//! - A damaged file is an error. Reading takes memory for the keys, but not for large values.
//! - etcd continues at the revision of the state or above, and refuses a watch that would miss
//!   an event.

mod bbolt;
mod export;
#[cfg(any(test, feature = "test-util"))]
pub mod fuzzing;
mod import;
mod schema;
#[cfg(test)]
mod tests;

use std::io;

use bitacora_types::ValidationError;

pub use self::bbolt::{SIGNATURE_BYTES, has_signature};
pub use self::export::Export;
pub use self::import::{Import, import, import_unverified};

/// Why a snapshot cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// A value cannot be written.
    #[error(transparent)]
    Store(io::Error),
    /// The file is damaged.
    #[error("the etcd snapshot is corrupt: {0}")]
    Corrupt(&'static str),
    /// The file does not end with a hash.
    #[error(
        "the file has no hash at its end. If it is member/snap/db of a stopped etcd, use `bitacora \
         restore --skip-hash-check`. Otherwise it is truncated"
    )]
    NoHash,
    /// etcd has a key or a value that bitacora cannot store.
    #[error("cannot import the key {key:?}: {reason}. Delete it in etcd, and save a new snapshot")]
    Unsupported {
        /// The first characters of the key.
        key: String,
        /// The limit that it exceeds.
        reason: ValidationError,
    },
}
