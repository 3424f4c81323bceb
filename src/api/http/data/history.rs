//! Reads of the past: the keys at an old index, and `GET /v1/history/{key}`, the changes of a key.

use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use serde_json::{Value, json};

use super::get;
use super::watch::document;
use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::forward::Served;
use crate::api::common::names::HISTORY;
use crate::api::common::params::{self, Kind, Param};
use crate::api::common::{read, receipt};
use crate::store::{KeyChange, Store};
use crate::types::Index;

/// Parameters of `GET /v1/history/{key}`.
pub(crate) const CHANGES: &[Param] = &[
    params::LIMIT,
    Param::new("before", Kind::Number(0, u64::MAX, None), "The `next_before` of the page before."),
    params::CONSISTENCY,
    get::MAX_STALENESS,
    get::MIN_INDEX,
    params::TIMEOUT,
    params::FORWARD,
];

/// `GET /v1/history/{key}`: the newest changes first.
pub(crate) async fn history(State(app): State<App>, head: Parts) -> Result<Response, ApiError> {
    let key = params::key(&head.uri, HISTORY)?.for_reader(&Access::of(&app, &head.extensions))?;
    let (mut params, wanted) = get::Wanted::of(&app, &head)?;
    let limit = params.limit()?;
    let before = params.number("before", 0, u64::MAX)?.map(Index::new);
    params.finish(CHANGES)?;
    if let Served::Elsewhere(response) = get::prepare(&app, &head, wanted).await? {
        return Ok(response);
    }
    if wanted.at.is_some() {
        return Err(params::bad("at", "not possible for a history; use before="));
    }
    let read = move |store: &Store| {
        let history = store.history(&key, before, limit);
        json!({
            "changes": history.changes.iter().map(entry).collect::<Value>(),
            "next_before": history.next_before.map(Index::get),
            "complete_from": history.complete_from.get(),
        })
        .to_string()
    };
    Ok(receipt::json(read::blocking(&app, wanted.until, read).await?))
}

fn entry(change: &KeyChange) -> Value {
    let mut entry = document(change, true);
    entry.insert("index".to_owned(), json!(change.index.get()));
    entry.insert("time_ms".to_owned(), json!(change.wall_unix_ms));
    Value::Object(entry)
}
