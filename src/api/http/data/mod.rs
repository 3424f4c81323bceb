//! Endpoints for keys, transactions, watches, the log, leases and locks.

pub(crate) mod discard;
pub(crate) mod erase;
pub(crate) mod framing;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod log;
mod moment;
mod parse;
pub(crate) mod put;
mod records;
pub(crate) mod txn;
pub(crate) mod txn_json;
mod txn_size;
pub(crate) mod undo;
pub(crate) mod watch;
pub(crate) mod write_status;
