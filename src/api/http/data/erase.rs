//! `DELETE /v1/history/{key}`: erases the former values of a key on all nodes.

use axum::response::{IntoResponse, Response};
use bitacora_state::command::Command;
use bitacora_types::Key;

use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::http::extract::WriteRequest;
use crate::api::http::params::{self, Param};

/// Parameters of `DELETE /v1/history/{key}`.
pub(crate) const ERASE_PARAMS: &[Param] = &[params::ACKS, params::TIMEOUT, params::FORWARD];

/// `DELETE /v1/history/{key}`. It also succeeds if the history shows no value of the key, because
/// files may still have one.
pub(crate) async fn erase(
    key: RequestedKeys<Key>,
    mut write: WriteRequest,
) -> Result<Response, ApiError> {
    let key = key.authorize_read(&write.context.access)?;
    Ok(write.submit(Command::Erase(key)).await?.into_response())
}
