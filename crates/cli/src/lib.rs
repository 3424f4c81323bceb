//! The commands that talk to a cluster over HTTP, with the client in `clients/rust/`. There is one
//! file for each command. This crate cannot use the code of a node.

pub mod bench;
pub mod cluster;
mod command;
pub mod confirm;
mod credentials;
pub mod curl;
pub mod del;
mod diff;
pub mod discard;
pub mod doctor;
pub mod edit;
pub mod entry;
pub mod erase;
pub mod error;
pub mod exit;
pub mod export;
pub mod fault;
pub mod import;
mod job;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod log;
pub mod login;
pub mod members;
pub mod options;
pub mod output;
pub mod progress;
mod reconcile;
pub mod rollback;
pub mod secret;
mod spool;
pub mod status;
mod syntax;
pub mod token;
pub mod watch;

pub use self::command::ClientCommand;
