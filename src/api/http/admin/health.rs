//! Health checks and metrics.

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bitacora_os::process;
use bitacora_telemetry::Metrics;

use crate::api::App;
use crate::api::common::error::ApiError;
use crate::api::common::{params, readiness};

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// `GET /livez`: succeeds while the process serves requests. Does not check for a majority: a
/// restart of this node would not bring other nodes back.
pub(crate) async fn livez() -> &'static str {
    "ok\n"
}

/// `GET /readyz`: succeeds when this node can serve clients.
pub(crate) async fn readyz(State(app): State<App>, head: Parts) -> Result<&'static str, ApiError> {
    readiness::check(&app, &head).map(|()| "ok\n")
}

/// `GET /metrics`: Prometheus text, or OpenMetrics with exemplars if the client accepts it.
pub(crate) async fn metrics(State(app): State<App>, headers: HeaderMap) -> Response {
    app.metrics.api.proposals_pending.set(app.store.pending_writes() as u64);
    app.metrics.api.proposals_pending_bytes.set(app.store.pending_bytes() as u64);
    // Updated for each scrape, so that two scrapes show exactly the CPU time between them.
    app.metrics.machine.cpu.set(process::cpu_time());
    if let Some(injector) = &app.fault_injector {
        injector.update_metrics();
    }
    let metrics = app.metrics.clone();
    // Rendering takes milliseconds, which is too long for the runtime's thread.
    let (media, render): (_, fn(&Metrics) -> String) =
        if params::accepts(&headers, "application/openmetrics-text") {
            (OPEN_METRICS, Metrics::render_open_metrics)
        } else {
            (PROMETHEUS, Metrics::render)
        };
    let rendered = app.tasks.spawn_blocking("metrics-render", move || render(&metrics)).await;
    let rendered = rendered.unwrap_or_else(|_| render(&app.metrics));
    let media = HeaderValue::from_static(media);
    ([(header::CONTENT_TYPE, media)], rendered).into_response()
}
