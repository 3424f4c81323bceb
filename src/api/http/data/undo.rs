//! `POST /v1/log/{index}/undo`: reverts one write.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::response::{IntoResponse, Response};
use bitacora_api_types::{self as api, UndoPlan};
use bitacora_state::HistoryItem;
use bitacora_types::{Index, Key, KeyEntry, Right};

use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{self, key_item, to_json, with_value};
use crate::api::http::extract::{Context, WriteRequest};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response;
use crate::api::service::read;
use crate::store::{Consistency, ErrorCode, Revert, StoreError, Undo, UndoError};

/// Parameters of `POST /v1/log/{index}/undo`.
pub(crate) const UNDO_PARAMS: &[Param] = &[
    Param::new(
        "dry_run",
        ParamKind::Flag(false),
        "Only returns the changes that it would make.",
    ),
    params::ACKS,
    params::TIMEOUT,
    params::FORWARD,
];

/// `POST /v1/log/{index}/undo`.
pub(crate) async fn undo(
    index: Result<Path<u64>, PathRejection>,
    mut write: WriteRequest,
) -> Result<Response, ApiError> {
    let not_an_index = |_| params::bad_parameter("path", "must have the index of a record");
    let index = Index::new(*index.map_err(not_an_index)?);
    let has_id = params::idempotency_key(&write.context.head.headers)?.is_some();
    if write.context.params.flag("dry_run", false)? {
        write.skip_metrics();
        return dry_run(&write.context, index).await;
    }

    let (undo, refusal) = match plan(&write.context, index).await {
        Ok(undo) => (undo, None),
        // This may be a retry: an earlier attempt may have caused the refusal, or may still arrive.
        // So an empty undo is proposed with the same id. It gets the result of the earlier attempt
        // if there was one. Otherwise it is rejected, and the client gets this refusal.
        Err(error)
            if has_id && matches!(error.code(), ErrorCode::UndoRefused | ErrorCode::Compacted) =>
        {
            (Undo::refused(index), Some(error))
        }
        Err(error) => return Err(error),
    };
    let written = write
        .submit_with_len(undo.command(), undo.content_bytes())
        .await;
    match written {
        Err(error) if error.code() == ErrorCode::PreconditionFailed => Err(match refusal {
            Some(refusal) => refusal,
            None => explain_rejection(&write.context, index).await,
        }),
        written => Ok(written?.into_response()),
    }
}

/// The error for an undo that was rejected, because another write came between its plan and its
/// entry. A new plan may say why.
async fn explain_rejection(context: &Context, index: Index) -> ApiError {
    match plan(context, index).await {
        Err(refusal) if refusal.code() == ErrorCode::UndoRefused => refusal,
        _ => StoreError::Undo(index, UndoError::Rejected).into(),
    }
}

/// The client's right on an item of a record. `None` if it may not even see the item.
fn right_on(access: &Access, item: &HistoryItem) -> Option<Right> {
    if !access.may_see(item) {
        return None;
    }
    let may_write = |key: &Key| access.check_keys(Right::Write, &key.into()).is_ok();
    if item.key().is_none_or(may_write) {
        Some(Right::Write)
    } else {
        Some(Right::Read)
    }
}

async fn plan(context: &Context, index: Index) -> Result<Undo, ApiError> {
    let Context {
        app,
        access,
        budget,
        deadline,
        ..
    } = context;
    read::barrier(app, access, Consistency::Linearizable, *deadline).await?;
    let access = access.clone();
    let right = move |item: &HistoryItem| right_on(&access, item);
    Ok(app
        .store
        .plan_undo(
            budget,
            *deadline,
            index,
            app.config.limits.body_max_bytes,
            right,
        )
        .await?)
}

async fn dry_run(context: &Context, index: Index) -> Result<Response, ApiError> {
    let Context {
        app,
        budget,
        deadline,
        ..
    } = context;
    let undo = plan(context, index).await?;
    let current = |revert: &Revert| Some((revert.key.clone(), revert.current.clone()?));
    let current: Vec<_> = undo.reverts.iter().filter_map(current).collect();
    let loaded = app.store.load(budget, *deadline, current).await?;
    let current: BTreeMap<_, _> = loaded.into_iter().collect();
    let changes = undo
        .reverts
        .iter()
        .map(|revert| change_json(revert, current.get(&revert.key)))
        .collect();
    Ok(response::json_response(to_json(&UndoPlan {
        undoes: index.get(),
        changes,
    })))
}

/// The change that a revert would make. The new entry has no metadata yet, except for its expiry.
fn change_json(revert: &Revert, current: Option<&KeyEntry>) -> api::KeyChange {
    let item = with_value(key_item(revert.key.as_bytes()), revert.value());
    let op = if revert.value().is_some() {
        api::ChangeOp::Put
    } else {
        api::ChangeOp::Delete
    };
    api::KeyChange {
        item: api::Item {
            lease: revert.lease().map(|lease| lease.to_string()),
            ..item
        },
        ttl_ms: revert.ttl_ms(),
        op,
        prev: current.map(|entry| fields::item(&revert.key, entry)),
        ..api::KeyChange::default()
    }
}
