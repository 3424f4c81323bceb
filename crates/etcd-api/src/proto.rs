//! The messages of etcd's v3 API. `build.rs` generates them from the files in `proto/`.

#![allow(
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
#![allow(clippy::allow_attributes_without_reason, reason = "generated")]

include!(concat!(env!("OUT_DIR"), "/etcd.rs"));
include!(concat!(env!("OUT_DIR"), "/etcd.serde.rs"));

/// The details of a gRPC error.
pub mod rpc {
    include!(concat!(env!("OUT_DIR"), "/rpc.rs"));
}
