//! The path of a read in both APIs: the read barrier, long reads, metrics and freshness headers.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::{ReadConsistency, ReadResult};
use bitacora_types::whole_ms;
use tokio::time::{Instant, timeout_at};

use super::auth::access::Access;
use super::error::ApiError;
use super::forward::{self, Served};
use super::names::INDEX;
use crate::api::App;
use crate::store::{Consistency, Read, Store, StoreError};
const FRESHNESS: HeaderName = HeaderName::from_static("bitacora-consistency");
const STALENESS: HeaderName = HeaderName::from_static("bitacora-staleness-ms");

/// Calls `read` after a majority has confirmed that this node leads, or forwards the request.
pub(crate) async fn on_leader<T>(
    app: &App,
    request: &forward::Request<'_>,
    access: &Access,
    read: impl Fn() -> Result<T, StoreError>,
) -> Result<Served<T>, ApiError> {
    let serve = async || {
        app.store.read_barrier(Consistency::Linearizable, request.deadline).await?;
        access.check_again(app)?;
        read()
    };
    forward::on_leader(app, request, serve).await
}

/// Runs a long read outside of the runtime's thread, a few at a time.
pub(crate) async fn blocking<T: Send + 'static>(
    app: &App,
    deadline: Instant,
    read: impl FnOnce(&Store) -> T + Send + 'static,
) -> Result<T, StoreError> {
    let late = |why: &str| StoreError::ReadTimeout { why: why.to_owned() };
    let place = timeout_at(deadline, app.limits.past.clone().acquire_owned());
    let Ok(Ok(place)) = place.await else {
        return Err(late("other historical reads are still running"));
    };
    let store = app.store.clone();
    let task = move || {
        // Kept to the end of the read, also if the client has gone.
        let _place = place;
        read(&store)
    };
    let done = timeout_at(deadline, app.tasks.spawn_blocking("read-past", task)).await;
    let done = done.map_err(|_| late("there are many changes to scan"))?;
    done.map_err(|failure| StoreError::Internal { why: failure.to_string() })
}

pub(crate) fn count_read(
    app: &App,
    consistency: Consistency,
    result: ReadResult,
    trace: Option<TraceContext>,
    started: Instant,
) {
    let consistency = metric_label(consistency);
    app.metrics.api.reads.increment(consistency, result);
    let exemplar = app.traces.exemplar(trace);
    app.metrics.api.read_duration.observe_in(consistency, started.elapsed(), exemplar);
}

pub(crate) fn metric_label(consistency: Consistency) -> ReadConsistency {
    match consistency {
        Consistency::Linearizable | Consistency::Lease => ReadConsistency::Linearizable,
        Consistency::Stale => ReadConsistency::Stale,
    }
}

pub(crate) fn freshness_headers<T>(
    headers: &mut HeaderMap,
    read: &Read<T>,
    consistency: Consistency,
) {
    if let Some(index) = read.index {
        headers.insert(INDEX, index.get().into());
    }
    let name = match consistency {
        Consistency::Linearizable => "linearizable",
        Consistency::Lease => "lease",
        Consistency::Stale => "stale",
    };
    headers.insert(FRESHNESS, HeaderValue::from_static(name));
    staleness_header(headers, read.staleness);
}

/// Adds the header with the maximum age of the response, if that is known.
pub(crate) fn staleness_header(headers: &mut HeaderMap, staleness: Option<Duration>) {
    if let Some(staleness) = staleness {
        headers.insert(STALENESS, whole_ms(staleness).into());
    }
}
