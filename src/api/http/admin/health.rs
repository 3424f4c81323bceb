//! Health checks and metrics.

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bitacora_os::process;
use bitacora_telemetry::Metrics;
use tokio::time::Instant;

use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::http::params;
use crate::api::service::readiness;

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// `GET /livez`: succeeds while the process serves requests. Does not check for a majority: a
/// restart of this node would not bring other nodes back.
pub(crate) async fn livez() -> &'static str {
    "ok\n"
}

/// `GET /readyz`: succeeds when this node can serve clients.
pub(crate) async fn readyz(State(caller): State<Caller>) -> Result<&'static str, ApiError> {
    readiness::check(&caller.app, &caller.access)?;
    Ok("ok\n")
}

/// `GET /metrics`: Prometheus text, or OpenMetrics with exemplars if the client accepts it.
pub(crate) async fn metrics(
    State(caller): State<Caller>,
    head: Parts,
) -> Result<Response, ApiError> {
    let Caller { app, budget, .. } = caller;
    app.admission.update_metrics();
    app.store.update_metrics();
    // Updated for each scrape, so that two scrapes show exactly the CPU time between them.
    app.metrics.machine.cpu.set(process::cpu_time());
    if let Some(injector) = &app.fault_injector {
        injector.update_metrics();
    }
    let metrics = app.metrics.clone();
    let (media, render): (_, fn(&Metrics) -> String) =
        if params::accepts(&head.headers, "application/openmetrics-text") {
            (OPEN_METRICS, Metrics::render_open_metrics)
        } else {
            (PROMETHEUS, Metrics::render)
        };
    let deadline = Instant::now() + app.config.limits.request_timeout;
    // Rendering takes milliseconds, which is too long for the runtime's thread.
    let rendered = app
        .store
        .run_blocking(&budget, deadline, move |_| render(&metrics))
        .await?;
    let media = HeaderValue::from_static(media);
    Ok(([(header::CONTENT_TYPE, media)], rendered).into_response())
}
