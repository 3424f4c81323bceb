//! What both APIs need for a client that waits for a lock: limits, and its removal from the queue.

use std::time::Duration;

use bitacora_admission::{Budget, Class, Exhausted, Permit};
use bitacora_state::command::{Command, Principal};
use bitacora_types::TokenId;
use tokio::time::Instant;

use super::error::ApiError;
use super::route::{Retry, Routing};
use super::write;
use crate::api::App;
use crate::store::{Receipt, WriteOptions};

/// Memory of the task of a waiter.
const WAITER_BYTES: usize = 8 << 10;
/// How long a client stays queued after its node was asked to stop, and how long it may then take
/// to leave.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// How long a node tries to remove a waiter, while it cannot write.
const CLEANUP_TIMEOUT: Duration = Duration::from_hours(1);
const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Charges a waiter, which may outlive its request, and the copies of its name and value.
pub(crate) fn acquire_waiter_permit(budget: &Budget, bytes: usize) -> Result<Permit, Exhausted> {
    budget.acquire(WAITER_BYTES + 4 * bytes)
}

/// The deadline of one attempt to remove a waiter.
pub(crate) fn cleanup_deadline(app: &App) -> Instant {
    let is_stopping = app.tasks.stop_token().is_requested();
    Instant::now() + if is_stopping { SHUTDOWN_GRACE } else { app.config.limits.request_timeout }
}

/// Proposes an idempotent command that removes a waiter. The command has the name of `waiter` as its
/// author, but needs none of its rights: its token may have expired.
pub(crate) async fn propose_cleanup(
    app: &App,
    budget: &Budget,
    command: &Command,
    waiter: Option<Principal>,
    deadline: Instant,
) -> Result<Receipt, ApiError> {
    let budget = budget.with_class(Class::Critical);
    let principal = waiter.map(|waiter| Principal { token: TokenId::ADMIN, ..waiter });
    let options =
        WriteOptions { budget, principal, acks: None, durable_on: None, trace: None, deadline };
    let routing =
        Routing { retry: Retry::Idempotent, ..Routing::new(deadline, &options.budget, 0) };
    write::propose(app, command, &options, &routing).await
}

/// Repeats an attempt to remove a waiter, which has failed. Its client may still renew its lease.
pub(crate) async fn retry_cleanup<T, F>(app: &App, attempt: impl Fn() -> F)
where
    F: Future<Output = Result<T, ApiError>>,
{
    let (stop, deadline) = (app.tasks.stop_token(), Instant::now() + CLEANUP_TIMEOUT);
    while Instant::now() < deadline && stop.sleep(CLEANUP_RETRY_DELAY).await {
        // Both branches are cancel-safe: the attempt is idempotent.
        tokio::select! {
            result = attempt() => if result.is_ok() { return },
            () = stop.wait_until_requested() => return,
        }
    }
}
