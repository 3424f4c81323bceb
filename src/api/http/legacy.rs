//! The Spanish routes of the legacy Python program that bitacora grew from: `/escribir` and
//! `/replicar`.
//!
//! They use the same handlers as the English routes. Only this file of the API has Spanish texts.

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bitacora_config::LogLanguage;
use bitacora_state::command::Command;
use bitacora_types::{Key, Value};
use schemars::JsonSchema;
use serde::Serialize;

use super::data::put;
use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::http::extract::{Follower, WriteRequest};
use crate::api::service::body::json_text;
use crate::store::{Acks, ErrorCode, Event, Role};

pub(crate) const PATHS: [&str; 2] = ["/escribir", "/replicar"];
/// The key for a body without fields. The legacy program has a variable with this name.
const BODY_KEY: &str = "datos";
const NOT_LEADER_MESSAGE: &str = "Este nodo no es un líder.";
const NO_QUORUM_MESSAGE: &str = "No hay suficientes confirmaciones de seguidores.";

#[derive(Serialize, JsonSchema)]
pub(crate) struct LegacySuccess {
    success: &'static str,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct LegacyError {
    error: &'static str,
    /// The URL of the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    lider: Option<String>,
}

/// A follower refuses the request, as in the legacy program.
pub(crate) struct Leader;

impl FromRequestParts<Caller> for Leader {
    type Rejection = (StatusCode, Json<LegacyError>);

    async fn from_request_parts(_: &mut Parts, caller: &Caller) -> Result<Self, Self::Rejection> {
        let app = &caller.app;
        // Without a known leader the request continues, and fails with the legacy error "not enough
        // confirmations".
        let status = app.store.status();
        if status.role != Role::Leader && status.leader.is_some() {
            app.store
                .log_event(&Event::NotLeader(status.leader().map(Into::into)));
            // With `ES_LIDER` the body is exactly the legacy program's, and the terminal names the
            // leader.
            let lider = if app.config.telemetry.language == LogLanguage::English {
                status
                    .leader()
                    .map(|leader| app.auth.client_url(&leader.client_url))
            } else {
                None
            };
            let body = Json(LegacyError {
                error: NOT_LEADER_MESSAGE,
                lider,
            });
            return Err((StatusCode::FORBIDDEN, body));
        }
        Ok(Self)
    }
}

/// `POST /escribir`.
pub(crate) async fn write(
    _: Leader,
    mut write: WriteRequest,
) -> Result<Json<LegacySuccess>, ApiError> {
    if let Some(followers) = write.context.app.config.legacy_min_acks {
        write.options.acks = Some(Acks::Followers(followers.into()));
    }
    write.context.may_forward = false;
    let command = Command::put_all(write.parse_body(parse_body).await?);
    write.submit(command).await?;
    Ok(Json(LegacySuccess {
        success: "Datos escritos y replicados exitosamente.",
    }))
}

/// `POST /replicar`: `POST /replicate` with the legacy program's responses.
pub(crate) async fn replicate(
    follower: Follower,
    mut write: WriteRequest,
) -> Result<Json<LegacySuccess>, ApiError> {
    let command = Command::put_all(write.parse_body(parse_body).await?);
    write.replicate(follower, command).await?;
    Ok(Json(LegacySuccess {
        success: "Datos replicados exitosamente.",
    }))
}

/// Parses the fields of a JSON object. The legacy program accepts any JSON, so other JSON becomes
/// the value of [`BODY_KEY`].
fn parse_body(body: &[u8]) -> Result<Vec<(Key, Value)>, ApiError> {
    match put::parse_pairs(body) {
        Err(error) if error.code() == ErrorCode::NotAnObject => {
            let text = json_text(body)?;
            let json = serde_json::from_str(&text).map_err(|error| put::bad_json(&error, &text))?;
            Ok(vec![(Key::new(BODY_KEY)?, put::parse_field_value(json)?)])
        }
        pairs => pairs,
    }
}

/// Replaces a problem document by a short Spanish error. The headers keep its code.
pub(crate) fn to_legacy_error(mut response: Response) -> Response {
    let Some(cause) = response.extensions_mut().remove::<ApiError>() else {
        return response;
    };
    let (status, error) = match cause.code() {
        ErrorCode::Timeout
        | ErrorCode::NoLeader
        | ErrorCode::NoQuorum
        | ErrorCode::NotReady
        | ErrorCode::BadAcks
        | ErrorCode::Overloaded => (StatusCode::INTERNAL_SERVER_ERROR, NO_QUORUM_MESSAGE),
        ErrorCode::NotLeader => (StatusCode::FORBIDDEN, NOT_LEADER_MESSAGE),
        code => (response.status(), message(code)),
    };
    let mut headers = std::mem::take(response.headers_mut());
    headers.remove(header::CONTENT_TYPE);
    (status, headers, Json(LegacyError { error, lider: None })).into_response()
}

/// The text of an error that keeps its status.
const fn message(code: ErrorCode) -> &'static str {
    use ErrorCode as Code;
    match code {
        Code::NotFollower => "Este nodo es el líder y no puede replicarse.",
        Code::BadJson => {
            "El cuerpo no es JSON válido: usa UTF-8, sin comentarios ni comas finales."
        }
        Code::BadKey | Code::KeyTooLarge => "Una clave está vacía o es demasiado larga.",
        Code::BodyTooLarge | Code::ValueTooLarge => "Los datos son demasiado grandes.",
        Code::BodyTimeout => "El cuerpo no llegó a tiempo.",
        Code::UnsupportedEncoding => "Envía el cuerpo sin comprimir.",
        Code::BadParameter | Code::BadRequest => "Un parámetro o una cabecera no es válido.",
        Code::MethodNotAllowed => "Usa el método POST.",
        Code::TlsRequired => "Usa https://.",
        Code::Unauthenticated => "Falta un token válido.",
        Code::PermissionDenied => "El token no permite escribir estas claves.",
        Code::CrossOrigin | Code::UnknownHost => "Esta página web no puede escribir aquí.",
        Code::DiskFull | Code::StateFull => "No queda espacio: borra algunas claves.",
        Code::ShuttingDown => "Este nodo se está deteniendo.",
        _ => "La escritura falló: mira la cabecera Bitacora-Error-Code.",
    }
}
