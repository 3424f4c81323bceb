//! Finds the budget that `server/admit.rs` has given to a request.

use axum::http::Extensions;
use bitacora_admission::Budget;

/// The budget of a request. A request that this node makes for itself has an unlimited one.
pub(crate) fn request_budget(extensions: &Extensions) -> Budget {
    extensions.get().cloned().unwrap_or_default()
}
