//! The floor: the cost of HTTP and gRPC alone, on the libraries that bitacora uses. This server
//! stores nothing. It reads the body of a put, and responds to each get with the same value.

use std::future::ready;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use axum::routing::{post, put};
use axum::serve::ListenerExt;
use http_body_util::{BodyExt, Full};
use tokio::net::TcpListener;

use crate::etcd::{KeyValue, RangeResponse, framed};

pub(crate) async fn serve(address: SocketAddr, value: Bytes) -> Result<()> {
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let range = framed(&RangeResponse {
        kvs: vec![KeyValue {
            value: value.clone(),
        }],
    })?;
    // With `Bytes`, axum reads the whole body before it responds.
    let key = put(async |_: Bytes| StatusCode::OK).get(async move || value);
    let method = |frame| post(async move |_: Bytes| grpc_response(frame));
    let routes = Router::new()
        .route("/v1/kv/{key}", key)
        .route("/etcdserverpb.KV/Put", method(framed(&())?))
        .route("/etcdserverpb.KV/Range", method(range));
    axum::serve(
        listener.tap_io(|stream| drop(stream.set_nodelay(true))),
        routes,
    )
    .await?;
    Ok(())
}

fn grpc_response(frame: Bytes) -> impl IntoResponse {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let body = Full::new(frame).with_trailers(ready(Some(Ok(trailers))));
    ([("content-type", "application/grpc")], Body::new(body))
}
