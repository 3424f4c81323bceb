//! Access to the operating system: clock, disk, processes, randomness and signals.
//!
//! Clock, disk and randomness are values that are passed as arguments, never globals. So two nodes
//! can run in one process, and tests can replace the machine (`fake`).

pub mod clock;
pub mod disk;
#[cfg(any(test, feature = "test-util"))]
pub mod fake;
pub mod file_access;
pub mod panic;
pub mod process;
pub mod random;
pub mod scope;
pub mod signal;
pub mod socket;

use std::sync::{Arc, Mutex, MutexGuard};

use clock::{Clock, SystemClock};
use disk::{Disk, SystemDisk};
use panic::AbortOnPanicGuard;
use random::Random;

/// The guard that [`lock`] returns.
pub type LockGuard<'a, T> = AbortOnPanicGuard<MutexGuard<'a, T>>;

/// Locks a mutex. A panic while the guard exists aborts a node.
pub fn lock<T>(mutex: &Mutex<T>) -> LockGuard<'_, T> {
    AbortOnPanicGuard::new(mutex.lock())
}

/// The machine that a node uses.
#[derive(Clone)]
pub struct Os {
    /// Monotonic time for durations, wall time for display.
    pub clock: Arc<dyn Clock>,
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Random numbers for ids and jitter.
    pub random: Random,
}

impl Os {
    /// The real machine.
    pub fn system() -> Self {
        Self {
            clock: Arc::new(SystemClock::new()),
            disk: Arc::new(SystemDisk),
            random: Random::from_system(),
        }
    }
}
