//! `GET /v1/history/{key}`: the changes of a key.

use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_api_types::{self as api, History};
use bitacora_state::{HistoryItem, ReadError, Salvage, Salvaged};
use bitacora_types::{Index, Key};

use super::get;
use super::records::{change_json, salvaged_item, values_len};
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{json_len, to_json};
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response;
use crate::api::service::read;
use crate::store::{KeyChange, Store};

/// Parameters of `GET /v1/history/{key}`.
pub(crate) const HISTORY_PARAMS: &[Param] = &[
    params::LIMIT,
    Param::new(
        "before",
        ParamKind::Number {
            min: 0,
            max: u64::MAX,
            default: None,
        },
        "The `next_before` of the previous page.",
    ),
    params::CONSISTENCY,
    get::MAX_STALENESS,
    get::MIN_INDEX,
    params::TIMEOUT,
    params::FORWARD,
];

/// `GET /v1/history/{key}`: the newest changes first.
pub(crate) async fn history(
    key: RequestedKeys<Key>,
    mut context: Context,
) -> Result<Response, ApiError> {
    let key = key.authorize_read(&context.access)?;
    let options = get::ReadOptions::take(&mut context)?;
    let limit = context.params.limit()?;
    let before = context
        .params
        .number("before", 0, u64::MAX)?
        .map(Index::new);
    get::wait_until_fresh(&context, options).await?;

    let encode = move |store: &Store, budget: &Budget| {
        let history = store.history(&key, before, limit)?;
        let items = history.changes.into_iter().map(HistoryItem::Change);
        let items = store.try_load(&items.map(Salvage).collect::<Vec<_>>())?;
        let _permit = budget.acquire(values_len(&items, json_len))?;
        let changes = items.iter().filter_map(HistoryItem::as_change);
        Ok(to_json(&History {
            changes: changes.map(change_with_header).collect::<Result<_, _>>()?,
            next_before: history.next_before.map(Index::get),
            complete_from: history.complete_from.get(),
        }))
    };
    let Context {
        app,
        budget,
        deadline,
        ..
    } = context;
    let text = read::encode_blocking(&app, &budget, deadline, encode).await?;
    Ok(response::json_response(text))
}

/// A change with the index, the time and the author of its record. Fails if a value is damaged, so
/// that the client asks another node.
fn change_with_header(change: &KeyChange<Salvaged>) -> Result<api::KeyChange, ReadError> {
    let mut entries = change.before.iter().chain(&change.after);
    if entries.any(|entry| matches!(entry, Salvaged::Damaged(_))) {
        return Err(ReadError::Damaged(Some(change.key.clone())));
    }
    Ok(api::KeyChange {
        index: Some(change.index.get()),
        time_ms: Some(change.header.wall_unix_ms),
        author: Some(change.header.author.as_str().to_owned()),
        ..change_json(change, salvaged_item)
    })
}
