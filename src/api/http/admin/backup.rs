//! `GET /v1/backup`: the state of this node at one index, as a file.
//!
//! Unless the client asks for `consistency=stale`, the backup has everything that was acknowledged
//! before the request. It has the records that the client may see in the log.

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bitacora_types::Index;

use crate::api::auth::access::Permission;
use crate::api::common::error::ApiError;
use crate::api::common::headers::INDEX;
use crate::api::http::extract::Context;
use crate::api::http::params::{self, Param};
use crate::api::service::read;
use crate::api::service::transfer::{SlowReader, Transfer, send_verified};
use crate::store::{Consistency, Content};

/// Parameters of `GET /v1/backup`.
pub(crate) const BACKUP_PARAMS: &[Param] = &[params::CONSISTENCY, params::TIMEOUT];

/// `GET /v1/backup`.
pub(crate) async fn backup(context: Context) -> Result<Response, ApiError> {
    let Context {
        app,
        access,
        budget,
        mut params,
        deadline,
        ..
    } = context;
    let consistency = params.consistency()?;
    let transfer = Transfer::admit(&app, &access, &budget).await?;
    if consistency != Consistency::Stale {
        app.store.check_undisputed()?;
        read::barrier(&app, &access, Consistency::Linearizable, deadline).await?;
    }
    let is_admin = access.check(Permission::Admin).is_ok();
    let content = if is_admin {
        Content::KeysAndHistory
    } else {
        Content::KeysAndPublicHistory
    };
    let backup = app.store.backup(content)?;
    let head = backup.header.clone();
    let chunks = transfer.start(
        Index::new(head.index),
        head.estimated_bytes(),
        head.current,
        move |sender| send_verified(backup.chunks(), |chunk| sender.send(chunk)),
    );

    let mut response = Body::from_stream(chunks).into_response();
    response.extensions_mut().insert(SlowReader);
    let headers = response.headers_mut();
    let media = HeaderValue::from_static("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, media);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(INDEX, head.index.into());
    let flag = |is_set| HeaderValue::from_static(if is_set { "true" } else { "false" });
    headers.insert("bitacora-current", flag(head.current));
    headers.insert("bitacora-history", flag(head.has_history()));
    let disposition = format!(
        "attachment; filename=\"{}-{}.bitacora\"",
        head.node, head.index
    );
    if let Ok(disposition) = HeaderValue::from_str(&disposition) {
        headers.insert(header::CONTENT_DISPOSITION, disposition);
    }
    Ok(response)
}
