//! What the record of a write says about who has made it, and why.

use axum::http::request::Parts;
use bitacora_state::command::{Annotation, Principal};
use bitacora_types::{Message, ValidationError};

use super::error::ApiError;
use super::headers::MESSAGE;
use super::params::bad_parameter;

/// An extension of a request: its valid token, on a node that requires none.
#[derive(Debug, Clone)]
pub(crate) struct OptionalToken(pub Principal);

/// The annotation of a request.
///
/// # Errors
/// `Bitacora-Message` is given more than once, or is not a valid message.
pub(crate) fn annotation(head: &Parts) -> Result<Annotation, ApiError> {
    Ok(Annotation {
        message: message(head)?,
        ..author_only(head)
    })
}

/// The annotation of a write that a node makes for this client.
pub(crate) fn author_only(head: &Parts) -> Annotation {
    let author = head
        .extensions
        .get()
        .map(|OptionalToken(token)| token.name.clone());
    Annotation {
        author,
        message: None,
    }
}

/// The value of `Bitacora-Message`. An empty header counts as absent.
fn message(head: &Parts) -> Result<Option<Message>, ApiError> {
    let mut all = head
        .headers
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
