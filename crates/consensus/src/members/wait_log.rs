//! Decides when the reason for which a node waits is worth a log line.

use std::sync::Mutex;

use bitacora_os::lock;

/// Remembers the last reason that was logged.
#[derive(Default)]
pub(super) struct WaitLog {
    logged: Mutex<String>,
}

impl WaitLog {
    /// Whether `reason` differs from the last one. The caller then logs it.
    pub(super) fn is_new(&self, reason: &str) -> bool {
        let mut logged = lock(&self.logged);
        let is_new = *logged != reason;
        reason.clone_into(&mut logged);
        is_new
    }
}
