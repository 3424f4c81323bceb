//! End-to-end tests with real processes, networks and disks.
//!
//! All suites are one binary, because each binary is linked separately and rebuilds `support`.
//! `cargo test --test nodes failover::` runs one suite.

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

mod activity;
mod availability;
mod backup;
mod bad_input;
mod catch_up;
mod cli;
mod client_certificates;
mod connections;
mod covered_log;
mod credentials;
mod disk_full;
#[cfg(target_os = "linux")]
mod divergence;
mod doctor;
mod etcd;
mod etcd_options;
mod etcd_watches;
mod failover;
mod false_backups;
mod faults;
mod followers;
mod freshness;
mod grpc;
mod keys;
mod leadership_transfer;
mod leases;
mod legacy;
mod limits;
mod locks;
mod logbook;
mod login;
mod lost_entries;
mod membership;
#[cfg(target_os = "linux")]
mod memory;
mod metrics;
mod openapi;
mod panics;
mod partitions;
mod recipes;
mod regressions;
mod repeated_messages;
mod replicate;
mod restart;
mod retries;
mod rust_client;
mod secrets;
mod security;
mod slow_disk;
#[path = "../support/mod.rs"]
mod support;
mod systemd;
mod tables;
mod tenants;
mod tokens;
mod torture;
mod traces;
mod txns;
mod undo;
mod upgrades;
mod verify;
mod watches;
