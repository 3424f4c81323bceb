//! The path of a read in both APIs: the read barrier, long reads, metrics and freshness headers.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bitacora_admission::Budget;
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::{ReadConsistency, ReadResult};
use bitacora_types::whole_ms;
use bytes::Bytes;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::headers::INDEX;
use crate::api::forward::{self, Served};
use crate::store::{Consistency, ReadOutput, Store, StoreError};

const CONSISTENCY_HEADER: HeaderName = HeaderName::from_static("bitacora-consistency");
const STALENESS_HEADER: HeaderName = HeaderName::from_static("bitacora-staleness-ms");

/// Waits until this node may serve a read. The token may have become invalid before that.
///
/// # Errors
/// Those of [`Store::read_barrier`] and [`Access::revalidate`].
pub(crate) async fn barrier(
    app: &App,
    access: &Access,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(), StoreError> {
    app.store.read_barrier(consistency, deadline).await?;
    access.revalidate(app)
}

/// Calls `read` after a majority has confirmed that this node leads, or forwards the request.
///
/// # Errors
/// Those of [`forward::serve_or_forward`], of [`Access::revalidate`] and of `read`.
pub(crate) async fn read_or_forward<T>(
    app: &App,
    request: &forward::Request<'_>,
    access: &Access,
    read: impl Fn() -> Result<T, StoreError>,
) -> Result<Served<T>, ApiError> {
    let serve = async || {
        app.store.confirm_leadership(request.deadline).await?;
        access.revalidate(app)?;
        read()
    };
    forward::serve_or_forward(app, request, serve).await
}

/// Like [`Store::run_blocking`], for building the text of a response. The text is charged as soon
/// as it exists, because its request may have to wait for its turn to return it. `encode` should
/// reserve memory before it builds the text.
///
/// # Errors
/// Those of [`Store::run_blocking`] and of `encode`, or the tenant has no memory for the text.
pub(crate) async fn encode_blocking(
    app: &App,
    budget: &Budget,
    deadline: Instant,
    encode: impl FnOnce(&Store, &Budget) -> Result<String, StoreError> + Send + 'static,
) -> Result<Bytes, StoreError> {
    let charged = budget.clone();
    let encode = move |store: &Store| {
        charged.admit()?;
        let text = encode(store, &charged)?;
        Ok::<_, StoreError>((charged.acquire(text.len())?, text))
    };
    // The permit can end here: the caller returns the text in this turn, and the server charges it.
    let (_permit, text) = app.store.run_blocking(budget, deadline, encode).await??;
    Ok(text.into())
}

/// Counts and times a read.
pub(crate) fn record_read(
    app: &App,
    consistency: Consistency,
    result: ReadResult,
    trace: Option<TraceContext>,
    started: Instant,
) {
    let consistency = metric_label(consistency);
    app.metrics.api.reads.increment(consistency, result);
    let exemplar = app.traces.exemplar(trace);
    app.metrics
        .api
        .read_duration
        .observe_with_exemplar(consistency, started.elapsed(), exemplar);
}

pub(crate) fn metric_label(consistency: Consistency) -> ReadConsistency {
    match consistency {
        Consistency::Linearizable => ReadConsistency::Linearizable,
        Consistency::Stale => ReadConsistency::Stale,
    }
}

/// Adds the headers that say which state a read has seen, and how old that may be.
pub(crate) fn set_freshness_headers<T>(
    headers: &mut HeaderMap,
    read: &ReadOutput<T>,
    consistency: Consistency,
) {
    if let Some(index) = read.index {
        headers.insert(INDEX, index.get().into());
    }
    let name = match consistency {
        Consistency::Linearizable => "linearizable",
        Consistency::Stale => "stale",
    };
    headers.insert(CONSISTENCY_HEADER, HeaderValue::from_static(name));
    set_staleness_header(headers, read.staleness);
}

/// Adds the header with the maximum age of the response, if that is known.
pub(crate) fn set_staleness_header(headers: &mut HeaderMap, staleness: Option<Duration>) {
    if let Some(staleness) = staleness {
        headers.insert(STALENESS_HEADER, whole_ms(staleness).into());
    }
}
