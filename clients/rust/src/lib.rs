//! The Rust client of bitacora.
#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod ca_verifier;
mod client;
mod credentials;
mod error;
mod feed;
mod hedge;
mod keys;
pub mod lease;
mod lock;
mod node_url;
mod request;

pub use bitacora_api_types as api;
pub use client::{Client, Method, Response};
pub use credentials::Credentials;
pub use error::{Error, RequestKind, TlsFailure, TransportError};
pub use feed::Feed;
pub use lock::Lock;
pub use request::Request;

/// Low-level items for the `bitacora` binary: raw streams and API helpers.
pub mod tools {
    pub use crate::client::{
        Download, LOCAL_NODES, RawResponse, authority, default_urls, is_explicit_node_list,
        own_node,
    };
    pub use crate::error::group_by_cause;
    pub use crate::feed::{HISTORY_ID_HEADER, ResumableStream, StreamEvent};
    pub use crate::request::key_path;
}
