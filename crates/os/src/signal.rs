//! Signals: those that request a shutdown, and SIGXFSZ, which must not kill the process.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// The signal that requested the shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGINT, from Ctrl-C.
    Interrupt,
    /// SIGTERM, for example from `kill`, `docker stop` or Kubernetes.
    Terminate,
}

impl StopSignal {
    /// The name of the signal.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        }
    }
}

/// Waits for SIGINT or SIGTERM. After the first call, these signals no longer terminate the
/// process.
///
/// # Errors
/// A signal handler cannot be installed.
pub async fn wait_for_stop_signal() -> io::Result<StopSignal> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Cancel-safe: `recv` does not lose a signal if the other branch completes first.
    tokio::select! {
        _ = interrupt.recv() => Ok(StopSignal::Interrupt),
        _ = terminate.recv() => Ok(StopSignal::Terminate),
    }
}

/// From now on, a write beyond the maximum file size of this process (`ulimit -f`) returns an
/// error, as on a full disk. By default the system kills the process with SIGXFSZ.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn ignore_sigxfsz() -> io::Result<()> {
    // The signal stays handled after the receiver is dropped.
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}
