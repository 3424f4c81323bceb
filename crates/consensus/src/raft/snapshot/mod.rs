//! Snapshot files.

pub(crate) mod files;
pub mod inspect;
