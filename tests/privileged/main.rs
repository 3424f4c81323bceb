//! Real nodes on networks and disks that fail: network namespaces, iptables, loop devices and strace.
//!
//! They need root, and run one at a time: `cargo test --test privileged -- --test-threads=1`.

#![allow(
    clippy::pedantic,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unreachable_pub,
    reason = "a test stops at the first surprise; real time"
)]

mod disk_full;
mod partitions;
#[path = "../support/mod.rs"]
mod support;
mod torture;
