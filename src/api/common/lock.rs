//! Limits for clients that wait for a lock, in both APIs.

use std::time::Duration;

use bitacora_admission::{Budget, Exhausted, Permit};

/// Memory of the task of a waiter.
const WAITER_BYTES: usize = 8 << 10;
/// How long a client stays queued after its node was asked to stop, and how long it may then take
/// to leave.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Charges a waiter, which may outlive its request, and the copies of its name and value.
pub(crate) fn acquire_waiter_permit(budget: &Budget, bytes: usize) -> Result<Permit, Exhausted> {
    budget.acquire(WAITER_BYTES + 4 * bytes)
}
