//! The production log on a disk in memory: power losses at every call, corruption, failing calls,
//! and a comparison with a model.

#![cfg(test)]
#![allow(unreachable_pub, reason = "modules of one program")]

mod corruption;
mod crash_recovery;
mod faults;
mod log_format;
mod model;
mod support;
