//! The messages and errors of etcd's v3 API, and their translation to commands. No I/O.

pub mod errors;
pub mod proto;
pub mod translate;
