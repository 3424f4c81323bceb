//! Faults, limits and bad input, on real nodes.
//!
//! `cargo test --test scenarios` runs them, and `… failover::` one subject. The slow ones are
//! ignored: `scripts/test-scenarios` runs those too.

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
mod backup_folder;
mod bad_input;
mod catch_up;
mod cli;
mod client_certificates;
mod closed_access;
mod connections;
mod copies;
mod covered_log;
mod credentials;
#[cfg(target_os = "linux")]
mod divergence;
mod doctor;
mod empty_nodes;
mod erased_files;
mod etcd_options;
mod etcd_watches;
mod failover;
mod false_backups;
mod faults;
mod files;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod followers;
mod freshness;
mod generations;
mod grpc;
mod health_poll;
mod key_history;
mod leadership_transfer;
mod leases;
mod legacy;
mod limits;
mod lineage;
mod lock_command;
mod locks;
mod logbook;
mod lost_entries;
mod membership;
#[cfg(target_os = "linux")]
mod memory;
mod messages;
mod metrics;
mod openapi;
mod panics;
mod regressions;
mod repeated_messages;
mod restart;
mod retention;
mod retries;
mod rust_client;
mod secrets;
mod security;
mod slow_disk;
mod streams;
#[path = "../support/mod.rs"]
mod support;
mod systemd;
mod tables;
mod tenants;
mod tokens;
mod traces;
mod undo;
mod upgrades;
mod verify;
mod watches;
