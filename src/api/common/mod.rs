//! What the HTTP API and etcd's API share: state, errors, parsing, and the paths to the store.

pub(crate) mod annotation;
pub(crate) mod app;
pub(crate) mod auth;
pub(crate) mod body;
pub(crate) mod caller;
pub(crate) mod error;
pub(crate) mod feed;
pub(crate) mod fields;
pub(crate) mod forward;
pub(crate) mod headers;
pub(crate) mod json_schema;
pub(crate) mod lock;
pub(crate) mod membership;
pub(crate) mod on_drop;
pub(crate) mod params;
pub(crate) mod paths;
pub(crate) mod plan;
pub(crate) mod proposals;
pub(crate) mod read;
pub(crate) mod readiness;
pub(crate) mod receipt;
pub(crate) mod replay;
pub(crate) mod request_trace;
pub(crate) mod route;
pub(crate) mod transfer;
pub(crate) mod write;
