//! Support for tests with real nodes: processes, ports, a small HTTP client, a write load, and
//! histories for the checker.
//!
//! # Rules
//! - Tests wait for conditions ([`eventually`]), never for a fixed time.
//! - Tests use only 127.0.0.1 or their own network namespaces. They signal only processes that they
//!   started, by process id.
//! - Nothing is retried silently: the test sees the result of every request.

#![allow(
    dead_code,
    clippy::pedantic,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::missing_panics_doc,
    unreachable_pub,
    missing_docs,
    reason = "each test binary uses its part; a test stops at the first surprise; real time"
)]

pub mod cluster;
pub mod collector;
pub mod contract;
pub mod disk;
pub mod grpc;
pub mod history;
pub mod http;
pub mod load;
pub mod netns;
pub mod peer_messages;
pub mod peer_stream;
pub mod ports;
pub mod process;
pub mod secret;

use std::time::{Duration, Instant};

/// The binary under test.
pub const BITACORA: &str = env!("CARGO_BIN_EXE_bitacora");
/// Default timeout when waiting for a condition. It is long enough for busy machines.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until the closure returns a value. Panics on timeout.
pub fn eventually<T>(what: &str, timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {timeout:?}: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Polls `holds` for the given duration, and panics as soon as it is false. Use this for events
/// that must not happen.
pub fn consistently(what: &str, duration: Duration, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        assert!(holds(), "did not hold: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Asserts an upper bound on a duration, or a lower bound on traffic, if `BITACORA_TEST_TIMING` is
/// set. Such a bound holds only for an optimised binary on an idle machine.
#[allow(unused_macros, reason = "each test binary uses its part")]
macro_rules! assert_when_timed {
    ($($assertion:tt)+) => {
        if std::env::var_os("BITACORA_TEST_TIMING").is_some() {
            assert!($($assertion)+);
        }
    };
}
#[allow(unused_imports, reason = "each test binary uses its part")]
pub(crate) use assert_when_timed;

/// Reads a number from the environment, for suites that have a long version.
pub fn count_from_environment(name: &str, default: usize) -> usize {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

pub fn median(times: &mut [Duration]) -> Duration {
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}
