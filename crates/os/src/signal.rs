//! Signals: those that request a shutdown, and SIGXFSZ, which must not kill the process.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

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

/// Receives SIGINT and SIGTERM.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
}

impl StopSignals {
    /// From now on, these signals no longer terminate the process.
    ///
    /// # Errors
    /// A signal handler cannot be installed.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for the next signal. Cancel-safe.
    pub async fn recv(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }
}

/// Waits for the first of the [`StopSignals`].
///
/// # Errors
/// A signal handler cannot be installed.
pub async fn wait_for_stop_signal() -> io::Result<StopSignal> {
    Ok(StopSignals::listen()?.recv().await)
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
