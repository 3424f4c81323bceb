//! The Spanish routes of the legacy Python program that bitacora grew from: `/escribir` and
//! `/replicar`.
//!
//! They use the same handlers as the English routes. Only this file of the API has Spanish texts.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bitacora_peer::Rpc;
use bitacora_state::command::Command;
use schemars::JsonSchema;
use serde::Serialize;

use super::data::put::{self, WriteEndpoint};
use super::peers;
use crate::api::App;
use crate::api::common::error::{self, ApiError};
use crate::api::common::params::Params;
use crate::store::{Acks, ErrorCode, Event, Role};

const WRITTEN_MESSAGE: &str = "Datos escritos y replicados exitosamente.";
const NOT_LEADER_MESSAGE: &str = "Este nodo no es un líder.";
const NO_QUORUM_MESSAGE: &str = "No hay suficientes confirmaciones de seguidores.";
const IS_LEADER_MESSAGE: &str = "Este nodo es el líder y no puede replicarse.";

#[derive(Serialize, JsonSchema)]
pub(crate) struct LegacySuccess {
    success: &'static str,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct LegacyError<'a> {
    error: &'a str,
}

fn failure(status: StatusCode, error: &str) -> Response {
    (status, axum::Json(LegacyError { error })).into_response()
}

/// `POST /escribir`: responds like the legacy program's leader and followers.
pub(crate) async fn write(State(app): State<App>, request: Request) -> Response {
    // Without a known leader the request continues, and fails with the legacy error "not enough
    // confirmations".
    let status = app.store.status();
    if status.role != Role::Leader && status.leader.is_some() {
        app.store.log_event(&Event::NotLeader(status.leader().map(Into::into)));
        return failure(StatusCode::FORBIDDEN, NOT_LEADER_MESSAGE);
    }
    let confirmations = app.config.legacy_min_acks;
    let acks = confirmations.map(|followers| Acks::Followers(u64::from(followers)));
    let kind = WriteEndpoint { acks, may_forward: Some(false), ..WriteEndpoint::default() };
    let build = |_: &Parts, body, _: &mut Params| put::parse_pairs(&body).map(Command::put_all);
    match put::perform_write(&app, kind, request, build).await {
        Ok(_) => axum::Json(LegacySuccess { success: WRITTEN_MESSAGE }).into_response(),
        Err(error) => error_response(&error),
    }
}

/// Uses the legacy text for errors that the legacy API had. Other errors keep their English text.
pub(crate) fn error_response(error: &ApiError) -> Response {
    match error.code() {
        ErrorCode::Timeout
        | ErrorCode::NoLeader
        | ErrorCode::NoQuorum
        | ErrorCode::NotReady
        | ErrorCode::BadAcks
        | ErrorCode::Overloaded => failure(StatusCode::INTERNAL_SERVER_ERROR, NO_QUORUM_MESSAGE),
        ErrorCode::NotLeader => failure(StatusCode::FORBIDDEN, NOT_LEADER_MESSAGE),
        _ => as_json(error),
    }
}

fn as_json(error: &ApiError) -> Response {
    failure(error::http_status(error.code()), error.detail())
}

/// `POST /replicar`: a message between nodes, as on `/replicate`. If the message is not valid, a
/// leader responds with the legacy text.
pub(crate) async fn replicate(State(app): State<App>, request: Request) -> Response {
    match peers::handle_message(app.peer_context(), Rpc::Replicate, request).await {
        Ok(response) => response.into_response(),
        Err(_) if app.store.status().role == Role::Leader => {
            failure(StatusCode::FORBIDDEN, IS_LEADER_MESSAGE)
        }
        Err(error) => as_json(&error),
    }
}
