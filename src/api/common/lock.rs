//! What both APIs need for a client that waits for a lock: limits, and its removal from the queue.

use std::time::Duration;

use bitacora_admission::{Budget, Class, Exhausted, Permit};
use bitacora_state::command::{Annotation, Command, Principal};
use bitacora_types::TokenId;
use tokio::time::Instant;

use super::annotation::author_only;
use super::auth::access::Access;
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
///
/// # Errors
/// The tenant has no memory left.
pub(crate) fn acquire_waiter_permit(budget: &Budget, bytes: usize) -> Result<Permit, Exhausted> {
    budget.acquire(WAITER_BYTES + 4 * bytes)
}

/// The deadline of one attempt to remove a waiter.
pub(crate) fn cleanup_deadline(app: &App) -> Instant {
    let is_stopping = app.tasks.stop_token().is_requested();
    let timeout = if is_stopping {
        SHUTDOWN_GRACE
    } else {
        app.config.limits.request_timeout
    };
    Instant::now() + timeout
}

/// The client for which a node removes a waiter. It is the author of these commands, which need
/// none of its rights: its token may have expired.
#[derive(Clone)]
pub(crate) struct CleanupAuthor {
    principal: Option<Principal>,
    annotation: Annotation,
}

impl CleanupAuthor {
    pub(crate) fn new(access: &Access, optional_token: Option<&Principal>) -> Self {
        let principal = access.principal().map(|principal| Principal {
            token: TokenId::ADMIN,
            ..principal
        });
        Self {
            principal,
            annotation: author_only(optional_token),
        }
    }
}

/// Proposes an idempotent command that removes a waiter.
///
/// # Errors
/// Those of [`write::propose`].
pub(crate) async fn propose_cleanup(
    app: &App,
    budget: &Budget,
    command: &Command,
    author: CleanupAuthor,
    deadline: Instant,
) -> Result<Receipt, ApiError> {
    let budget = budget.with_class(Class::Critical);
    let options = WriteOptions {
        budget,
        principal: author.principal,
        annotation: author.annotation,
        acks: None,
        durable_on: None,
        trace: None,
        deadline,
    };
    let routing = Routing {
        retry: Retry::Idempotent,
        ..Routing::new(deadline, &options.budget, 0)
    };
    write::propose(app, command, &options, &routing).await
}

/// Repeats a failed attempt to remove a waiter, until it succeeds, the node stops or
/// [`CLEANUP_TIMEOUT`] has passed. The waiter may not expire by itself, because its client may
/// still renew its lease.
pub(crate) async fn retry_cleanup<T, F>(app: &App, attempt: impl Fn() -> F)
where
    F: Future<Output = Result<T, ApiError>>,
{
    let stop = app.tasks.stop_token();
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    while Instant::now() < deadline && stop.sleep(CLEANUP_RETRY_DELAY).await {
        // Both branches are cancel-safe: the attempt is idempotent.
        tokio::select! {
            result = attempt() => if result.is_ok() { return },
            () = stop.wait_until_requested() => return,
        }
    }
}
