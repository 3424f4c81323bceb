//! The messages of etcd's v3 API, and what they mean here.
//!
//! A request becomes a command or a range of keys, and what came of it becomes an answer. Nothing
//! is decided here: `api/etcd` brings the messages and asks the store. A revision is the index of
//! the last log entry that changed a key.

mod encoding;
pub mod errors;
mod locks;
pub mod messages;
pub mod range;
pub mod txn;

pub use self::encoding::{Part, decode, parse};
pub use self::errors::Refusal;

/// The release of etcd whose API this is. Clients look at it to choose what they may ask.
/// Kubernetes trusts the progress of watches from 3.5.13 on.
pub const VERSION: &str = "3.5.30";
/// The same without its last number, as etcd names the version of a cluster.
pub const CLUSTER_VERSION: &str = "3.5.0";
