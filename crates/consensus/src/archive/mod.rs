//! Backups of a node's state, and new clusters from a backup.

pub mod backup;
pub mod restore;
