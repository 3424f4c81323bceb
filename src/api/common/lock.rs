//! Limits for clients that wait for a lock, in both APIs.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use crate::api::App;
use crate::store::StoreError;

/// How long a client stays queued after its node was asked to stop, and how long it may then take
/// to leave.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Acquires a permit for a client that waits for a lock.
pub(crate) fn acquire_waiter_permit(app: &App) -> Result<OwnedSemaphorePermit, StoreError> {
    let permit = app.limits.lock_waiters.clone().try_acquire_owned();
    permit.map_err(|_| StoreError::Overloaded { what: "too many clients wait for locks" })
}
