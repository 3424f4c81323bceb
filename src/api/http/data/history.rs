//! `GET /v1/history/{key}`: the recent changes of a key.

use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use bitacora_admission::Budget;
use bitacora_api::{self as api, History};
use bitacora_types::Index;

use super::get;
use super::watch::change_json;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::fields::{json_len, to_json};
use crate::api::common::names::HISTORY_PREFIX;
use crate::api::common::params::{self, Param, ParamKind};
use crate::api::common::{read, receipt};
use crate::store::{KeyChange, Store};

/// Parameters of `GET /v1/history/{key}`.
pub(crate) const HISTORY_PARAMS: &[Param] = &[
    params::LIMIT,
    Param::new(
        "before",
        ParamKind::Number(0, u64::MAX, None),
        "The `next_before` of the previous page.",
    ),
    params::CONSISTENCY,
    get::MAX_STALENESS,
    get::MIN_INDEX,
    params::TIMEOUT,
    params::FORWARD,
];

/// `GET /v1/history/{key}`: the newest changes first.
pub(crate) async fn history(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let key = params::path_key(&head.uri, HISTORY_PREFIX)?
        .authorize_read(&Access::from_extensions(&app, &head.extensions))?;
    let (mut params, options) = get::ReadOptions::parse(&app, &head)?;
    let limit = params.limit()?;
    let before = params.number("before", 0, u64::MAX)?.map(Index::new);
    params.refuse_unknown(HISTORY_PARAMS)?;
    get::wait_until_fresh(&app, &head, options).await?;
    if options.at.is_some() {
        return Err(params::bad_parameter("at", "not possible for a history; use before="));
    }
    let read = move |store: &Store, budget: &Budget| {
        let history = store.history(&key, before, limit);
        let values = history.changes.iter().flat_map(|it| it.before.iter().chain(&it.after));
        let _permit = budget.acquire(values.map(|it| json_len(it.value().as_bytes())).sum())?;
        Ok(to_json(&History {
            changes: history.changes.iter().map(entry).collect(),
            next_before: history.next_before.map(Index::get),
            complete_from: history.complete_from.get(),
        }))
    };
    let budget = request_budget(&head.extensions);
    Ok(receipt::json_response(read::encode_blocking(&app, &budget, options.deadline, read).await?))
}

fn entry(change: &KeyChange) -> api::KeyChange {
    let (index, time_ms) = (Some(change.index.get()), Some(change.wall_unix_ms));
    api::KeyChange { index, time_ms, ..change_json(change, true) }
}
