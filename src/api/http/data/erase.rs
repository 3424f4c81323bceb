//! `DELETE /v1/history/{key}`: erases the former values of a key on all nodes.

use axum::response::{IntoResponse, Response};
use bitacora_state::command::Command;
use bitacora_types::Key;

use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::common::fields::to_json;
use crate::api::http::extract::{Context, WriteRequest};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response;
use crate::api::service::read;
use crate::store::Consistency;

/// Parameters of `DELETE /v1/history/{key}`.
pub(crate) const ERASE_PARAMS: &[Param] = &[
    Param::new(
        "dry_run",
        ParamKind::Flag(false),
        "Only returns the keys whose current value equals one that would be erased.",
    ),
    params::ACKS,
    params::TIMEOUT,
    params::FORWARD,
];

/// `DELETE /v1/history/{key}`. It also succeeds if the history shows no value of the key, because
/// files may still have one.
pub(crate) async fn erase(
    key: RequestedKeys<Key>,
    mut write: WriteRequest,
) -> Result<Response, ApiError> {
    let key = key.authorize_read(&write.context.access)?;
    if write.context.params.flag("dry_run", false)? {
        // A dry run refuses what the erasure would.
        params::idempotency_key(&write.context.head.headers)?;
        write.skip_metrics();
        return dry_run(&write.context, key).await;
    }
    Ok(write.submit(Command::Erase(key)).await?.into_response())
}

async fn dry_run(context: &Context, key: Key) -> Result<Response, ApiError> {
    let Context {
        app,
        access,
        budget,
        deadline,
        ..
    } = context;
    read::barrier(app, access, Consistency::Linearizable, *deadline).await?;
    let plan = app.store.plan_erasure(budget, *deadline, key).await?;
    Ok(response::json_response(to_json(&plan)))
}
