//! The messages of etcd's v3 API. `tests/proto.rs` generates them from the `.proto` files here.

#![allow(missing_docs, unused_qualifications, clippy::all, clippy::pedantic, reason = "generated")]
#![allow(clippy::allow_attributes_without_reason, reason = "generated")]

include!("generated/etcd.rs");
include!("generated/etcd.serde.rs");

/// The details of a gRPC error.
pub mod rpc {
    include!("generated/rpc.rs");
}
