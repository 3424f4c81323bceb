//! `DELETE /v1/log`: discards the older records on all nodes.

use axum::response::{IntoResponse, Response};
use bitacora_state::command::{Command, Cutoff};
use bitacora_types::Index;

use crate::api::common::error::ApiError;
use crate::api::http::extract::{Context, WriteRequest};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::service::read;
use crate::store::{BlockedApply, Consistency, StoreError};

/// Parameters of `DELETE /v1/log`.
pub(crate) const DISCARD_PARAMS: &[Param] = &[
    Param {
        is_required: true,
        ..Param::new(
            "until",
            ParamKind::Number {
                min: 0,
                max: u64::MAX,
                default: None,
            },
            "The index of the last record to discard.",
        )
    },
    params::ACKS,
    params::TIMEOUT,
    params::FORWARD,
];

/// `DELETE /v1/log`.
pub(crate) async fn discard(mut write: WriteRequest) -> Result<Response, ApiError> {
    let Some(until) = write.context.params.number("until", 0, u64::MAX)? else {
        let reason = "must be the index of the last record to discard";
        return Err(params::bad_parameter("until", reason));
    };
    let cutoff = cutoff_after(&write.context, Index::new(until)).await?;
    let written = write.submit(Command::Discard(cutoff)).await?;
    Ok(written.into_response())
}

/// The cutoff that discards the records up to `last`, which this node may not have applied yet.
async fn cutoff_after(context: &Context, last: Index) -> Result<Cutoff, StoreError> {
    let Context {
        app,
        access,
        budget,
        deadline,
        ..
    } = context;
    if last >= app.store.next_index() {
        // On a full disk, applying may wait for this discard, and so would a barrier.
        if let Some(BlockedApply::Flush(_)) = app.store.blocked_apply() {
            let is_committed = Some(last) <= app.store.status().committed;
            if !is_committed {
                return Err(StoreError::RecordNotFound(last));
            }
            return Ok(Cutoff {
                index: last.next(),
                unix_ms: 0,
            });
        }
        read::barrier(app, access, Consistency::Linearizable, *deadline).await?;
    }
    app.store.cutoff_after(budget, *deadline, last).await
}
