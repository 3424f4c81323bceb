//! `GET /v1/backup`: the state of this node at one index, as a file.
//!
//! Unless the client asks for `consistency=stale`, the backup has everything that was acknowledged
//! before the request.

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bitacora_types::Index;

use crate::api::common::error::ApiError;
use crate::api::common::headers::INDEX;
use crate::api::common::read;
use crate::api::common::transfer::{Transfer, send_verified};
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param};
use crate::store::Consistency;

/// Parameters of `GET /v1/backup`.
pub(crate) const BACKUP_PARAMS: &[Param] = &[params::CONSISTENCY, params::TIMEOUT];

/// `GET /v1/backup`.
pub(crate) async fn backup(context: Context) -> Result<Response, ApiError> {
    let Context { app, access, budget, mut params, deadline, .. } = context;
    let consistency = params.consistency()?;
    let transfer = Transfer::admit(&app, &access, &budget).await?;
    if consistency != Consistency::Stale {
        app.store.check_undisputed()?;
        read::barrier(&app, &access, Consistency::Linearizable, deadline).await?;
    }
    let backup = app.store.backup()?;
    let (length, head) = (backup.encoded_len(), backup.header.clone());
    let chunks = transfer.start((Index::new(head.index), length), head.current, move |sender| {
        send_verified(backup.chunks(), |chunk| sender.send(chunk))
    });
    let mut response = Body::from_stream(chunks).into_response();
    let headers = response.headers_mut();
    let media = HeaderValue::from_static("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, media);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Lets the client notice that a file is incomplete.
    headers.insert(header::CONTENT_LENGTH, length.into());
    headers.insert(INDEX, head.index.into());
    let current = HeaderValue::from_static(if head.current { "true" } else { "false" });
    headers.insert("bitacora-current", current);
    let name = format!("attachment; filename=\"{}-{}.bitacora\"", head.node, head.index);
    if let Ok(name) = HeaderValue::from_str(&name) {
        headers.insert(header::CONTENT_DISPOSITION, name);
    }
    Ok(response)
}
