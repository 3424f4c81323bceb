//! Whether this node can serve clients.

use std::time::Duration;

use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::store::ErrorCode;

/// Why a node is not ready, for a client without a token.
pub(crate) const REDACTED_REASON: &str = "this node is not ready; send a token to see the reason";

/// Checks that this node can serve clients.
///
/// # Errors
/// `shutting_down`, or `not_ready` with a reason that is hidden from anonymous clients.
pub(crate) fn check(app: &App, access: &Access) -> Result<(), ApiError> {
    if app.tasks.stop_token().is_requested() {
        let detail = "this node is shutting down; send requests to another node";
        return Err(ApiError::new(ErrorCode::ShuttingDown, detail));
    }
    let not_ready = |reason: String| {
        let reason = if access.is_anonymous() {
            REDACTED_REASON.to_owned()
        } else {
            reason
        };
        ApiError::new(ErrorCode::NotReady, reason).with_retry_after(Duration::from_secs(1))
    };
    app.store.readiness().map_err(not_ready)
}
