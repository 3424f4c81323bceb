//! `POST /propose`: the leader takes a batch of writes from another node.
//!
//! The sender has authenticated the clients. This node admits each write as one of their tenant,
//! and checks the rights of its principal, as for its own clients.

use axum::extract::{Request, State};
use bitacora_admission::Budget;
use bitacora_peer::MESSAGE_MAX_BYTES;
use bitacora_state::command::{Command, Proposal, decode_proposal};
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::traces::request_span;
use bitacora_types::RaftId;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::Instrument;

use super::peers;
use crate::api::App;
use crate::api::common::budget::request_budget;
use crate::api::common::error::ApiError;
use crate::api::common::proposals::messages::{self, Write, WriteResult};
use crate::api::common::route::Routing;
use crate::api::common::{body, write};
use crate::api::http::params::Params;
use crate::store::{ErrorCode, Receipt, WriteOptions};

/// The memory of a write while it waits, without its command.
const WRITE_BYTES: usize = 4 << 10;

/// `POST /propose`. An error of the whole request means that no write was proposed.
pub(crate) async fn receive(State(app): State<App>, request: Request) -> Result<Bytes, ApiError> {
    let (head, incoming) = request.into_parts();
    peers::require_node(&app.auth, &head)?;
    let timeout = Params::parse(&head.uri)?.timeout(app.config.limits.request_timeout)?;
    let deadline = Instant::now() + timeout;
    let budget = request_budget(&head.extensions);
    let body = body::read_up_to(incoming, &head, MESSAGE_MAX_BYTES, deadline).await?;
    let is_complete = |writes: &Vec<Write>| {
        !writes.is_empty() && writes.iter().all(|write| !write.proposal.is_empty())
    };
    let writes = messages::decode(body.clone())
        .filter(is_complete)
        .ok_or_else(malformed)?;
    let _permit = budget.acquire(writes.len() * WRITE_BYTES)?;

    let proposals = writes.into_iter().map(|write| {
        let trace = write.traceparent.as_deref().and_then(TraceContext::parse);
        let span = write_span(&app, trace);
        propose(&app, write, trace, &budget, deadline).instrument(span)
    });
    let receipts = join_all(proposals).await;
    let results: Vec<WriteResult> = receipts.into_iter().map(Into::into).collect();
    Ok(messages::encode(&results))
}

/// The span of one write. The node that the client contacted has decided whether it is recorded.
fn write_span(app: &App, trace: Option<TraceContext>) -> tracing::Span {
    if app.traces.is_enabled() && trace.is_some_and(|trace| trace.is_sampled) {
        request_span("POST /propose", trace)
    } else {
        tracing::Span::none()
    }
}

async fn propose(
    app: &App,
    write: Write,
    trace: Option<TraceContext>,
    budget: &Budget,
    deadline: Instant,
) -> Result<Receipt, ApiError> {
    let Proposal {
        command,
        principal,
        annotation,
        ..
    } = decode_proposal(&write.proposal).map_err(|_| malformed())?;
    // Only a leader makes these.
    if matches!(command, Command::Upgrade { .. } | Command::Token(_)) {
        return Err(malformed());
    }
    let acks = write.acks.map(Into::into);
    let durable_on = write.durable_on.map(RaftId::new);
    let options = WriteOptions {
        budget: budget.clone(),
        principal,
        annotation,
        acks,
        durable_on,
        trace,
        deadline,
    };
    let routing = Routing {
        is_forwarded: true,
        ..Routing::new(deadline, budget, 0)
    };
    write::propose(app, &command, &options, &routing).await
}

fn malformed() -> ApiError {
    let detail = "the body is not a batch of writes from another node; clients use /v1/kv";
    ApiError::new(ErrorCode::BadPeerMessage, detail)
}
