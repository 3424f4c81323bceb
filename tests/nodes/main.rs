//! The main path of each feature, on real nodes: the only tests of `cargo test` that start any.
//!
//! They must pass on a busy machine of any user. So none of them asserts a duration or an amount of
//! traffic, or races a timer of a node. All other tests with real nodes are in `tests/scenarios`.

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
mod cli;
mod client_certificates;
mod configuration;
mod credentials;
mod doctor;
mod etcd;
mod failover;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod followers;
mod freshness;
mod grpc;
mod input;
mod keys;
mod leases;
mod legacy;
mod logbook;
mod login;
mod membership;
mod metrics;
mod recipes;
mod replicate;
mod retries;
mod rust_client;
#[path = "../support/mod.rs"]
mod support;
mod traces;
mod txns;
mod upgrades;
mod watches;
mod web_ui;
