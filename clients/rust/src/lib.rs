//! The Rust client of bitacora.
#![doc = include_str!("../README.md")]

mod access;
pub mod answers;
mod client;
mod error;
mod feed;
mod keys;
pub mod lease;
mod lock;
mod race;
mod request;

pub use access::Access;
pub use client::{Answer, Client, Method};
pub use error::{Asked, Error, NoReply};
pub use feed::Feed;
pub use lock::Lock;
pub use request::Request;

/// Low-level items for the `bitacora` binary: raw streams and API helpers.
pub mod tools {
    pub use crate::client::{Download, LOCAL_NODES, Reply, are_chosen, authority};
    pub use crate::error::by_cause;
    pub use crate::feed::{Line, Lines};
    pub use crate::request::key_path;
}
