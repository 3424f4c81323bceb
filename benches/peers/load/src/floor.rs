//! The baseline: the cost of HTTP alone. This server stores nothing. It reads the body of a put,
//! and answers each get with the same value.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::put;
use tokio::net::TcpListener;

pub(crate) async fn serve(address: SocketAddr, value: Bytes) -> Result<()> {
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    // With `Bytes`, axum reads the whole body before it responds.
    let key = put(async |_: Bytes| StatusCode::OK).get(async move || value);
    let routes = Router::new().route("/v1/kv/{key}", key);
    axum::serve(listener, routes).await?;
    Ok(())
}
