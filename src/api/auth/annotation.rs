//! What the record of a write says about who has made it, and why.

use axum::http::HeaderMap;
use bitacora_state::command::{Annotation, Principal};
use bitacora_types::{Message, ValidationError};

use crate::api::common::error::ApiError;
use crate::api::common::headers::MESSAGE;
use crate::api::common::params::bad_parameter;

/// The annotation of a request. `optional_token` is that of its [`super::caller::Caller`].
///
/// # Errors
/// `Bitacora-Message` is given more than once, or is not a valid message.
pub(crate) fn annotation(
    headers: &HeaderMap,
    optional_token: Option<&Principal>,
) -> Result<Annotation, ApiError> {
    Ok(Annotation {
        message: message(headers)?,
        ..author_only(optional_token)
    })
}

/// The annotation of a write that a node makes for a client.
pub(crate) fn author_only(optional_token: Option<&Principal>) -> Annotation {
    Annotation {
        author: optional_token.map(|token| token.name.clone()),
        message: None,
    }
}

/// The value of `Bitacora-Message`. An empty header counts as absent.
fn message(headers: &HeaderMap) -> Result<Option<Message>, ApiError> {
    let mut all = headers
        .get_all(MESSAGE)
        .iter()
        .filter(|value| !value.is_empty());
    let Some(value) = all.next() else {
        return Ok(None);
    };
    if all.next().is_some() {
        return Err(bad_parameter(MESSAGE.as_str(), "given more than once"));
    }
    let text = str::from_utf8(value.as_bytes()).map_err(|_| ValidationError::Message)?;
    Ok(Some(text.parse()?))
}
