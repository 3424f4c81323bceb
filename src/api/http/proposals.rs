//! The leader takes a batch of writes from the stream of another node.
//!
//! The sender has authenticated the clients. This node admits each write as one of their tenant,
//! and checks the rights of its principal, as for its own clients.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use bitacora_admission::{Account, Budget, Class, OnShortage, Tenant};
use bitacora_peer::MESSAGE_MAX_BYTES;
use bitacora_peer::stream::IncomingBody;
use bitacora_state::command::{Command, Proposal, decode_proposal};
use bitacora_tasks::OnError;
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::traces::request_span;
use bitacora_types::RaftId;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::admin::faults;
use super::peers;
use crate::api::app::App;
use crate::api::common::error::ApiError;
use crate::api::common::params::TIMEOUT_MAX;
use crate::api::common::proposal_messages::{self, BatchHead, Write, WriteResult};
use crate::api::forward;
use crate::api::forward::route::Routing;
use crate::api::service::{body, write};
use crate::store::{
    ErrorCode, FirstAttempt, Receipt, UNKNOWN_OUTCOME_ADVICE, WriteOptions, WriteOutcome,
};

/// The memory of a batch while it waits, without its writes.
const BATCH_BYTES: usize = 8 << 10;
/// The memory of a write while it waits, without its command.
const WRITE_BYTES: usize = 4 << 10;
/// A longer response may have to wait for the link.
const SMALL_RESPONSE_BYTES: usize = 32 << 10;

/// Charges a batch that begins to arrive to its tenant, and returns its handler. A batch that names
/// no client is the `sender`'s own.
///
/// Each batch has an account of its own: evicting a tenant must not end the stream of all others.
pub(crate) fn admit<'a>(
    app: &'a App,
    sender: &Tenant,
    connection: Option<&'a Account>,
    head: Bytes,
    body: IncomingBody,
) -> Result<impl Future<Output = Result<Bytes, ApiError>> + use<'a>, ApiError> {
    let head = BatchHead::decode(head).map_err(|_| malformed())?;
    forward::check_addressee(app, head.addressee.as_bytes())?;
    body::check_length(body.length() as u64, MESSAGE_MAX_BYTES)?;
    let class = Class::from_name(&head.class).ok_or_else(malformed)?;
    let tenant = Tenant::parse_client(&head.tenant).unwrap_or_else(|| sender.clone());
    let deadline = Instant::now() + Duration::from_millis(head.timeout_ms).min(TIMEOUT_MAX);

    let account = app.admission.open_account(tenant.clone());
    let request_permit = account.begin_request(BATCH_BYTES, OnShortage::Refuse)?;
    let budget = account.budget(tenant, class);
    // The writes may only delete, so `write::propose` checks the memory of the process.
    budget.check_share()?;
    let connection_permits = forward::charge_connection(&budget)?;
    let body_permit = budget.acquire(body::charged_bytes(body.length()))?;

    let sender_name = head.sender;
    Ok(async move {
        let _permits = (request_permit, connection_permits);
        let handling = pin!(async {
            let body = timeout_at(deadline, body.read()).await;
            let body = body.map_err(|_| body::slow_link_error())?;
            let body = body.ok_or_else(peers::stream_closed_error)?;
            propose_all(app, body_permit.attach(body), &budget, deadline).await
        });
        let handling = budget.schedule(handling);
        let exchange = async {
            match &app.fault_injector {
                Some(injector) => {
                    faults::receive_with_faults(injector, &sender_name, handling).await?
                }
                None => handling.await,
            }
        };
        // Both branches are cancel-safe, as when the sender cancels the batch.
        let results = tokio::select! {
            biased;
            results = exchange => results?,
            () = account.evicted() => return Err(dropped("other clients need its memory")),
        };
        Ok(match connection {
            Some(connection) if results.len() > SMALL_RESPONSE_BYTES => {
                close_if_evicted(app, results, account.clone(), connection.clone())
            }
            _ => results,
        })
    })
}

/// Ends the `connection` if the `account` of a response is evicted before that is written. Nothing
/// else would free its memory.
fn close_if_evicted(app: &App, response: Bytes, account: Account, connection: Account) -> Bytes {
    struct Unwritten {
        response: Bytes,
        _on_drop: oneshot::Sender<Infallible>,
    }

    impl AsRef<[u8]> for Unwritten {
        fn as_ref(&self) -> &[u8] {
            &self.response
        }
    }

    let (sender, written) = oneshot::channel();
    app.tasks
        .spawn_until_stopped("large-response", OnError::Log, async move {
            // Both branches are cancel-safe.
            tokio::select! {
                biased;
                _ = written => {}
                () = account.evicted() => connection.evict(),
            }
        });
    Bytes::from_owner(Unwritten {
        response,
        _on_drop: sender,
    })
}

/// Returns the encoded results. Unless an error says otherwise, no write was proposed.
async fn propose_all(
    app: &App,
    body: Bytes,
    budget: &Budget,
    deadline: Instant,
) -> Result<Bytes, ApiError> {
    let is_complete = |writes: &Vec<Write>| {
        !writes.is_empty() && writes.iter().all(|write| !write.proposal.is_empty())
    };
    let writes = proposal_messages::decode(body.clone())
        .filter(is_complete)
        .ok_or_else(malformed)?;
    let mut permit = budget.acquire(writes.len() * WRITE_BYTES)?;

    let proposals = writes.into_iter().map(|write| {
        let trace = write.traceparent.as_deref().and_then(TraceContext::parse);
        let span = write_span(app, trace);
        propose(app, write, trace, budget, deadline).instrument(span)
    });
    let receipts = join_all(proposals).await;
    let results: Vec<WriteResult> = receipts.into_iter().map(Into::into).collect();
    let encoded = proposal_messages::encode(&results);
    permit.resize(encoded.len()).map_err(dropped)?;
    Ok(permit.attach(encoded))
}

/// The error for a batch whose writes may have been proposed.
fn dropped(why: impl std::fmt::Display) -> ApiError {
    let detail = format!("the leader has dropped the response: {why}. {UNKNOWN_OUTCOME_ADVICE}");
    ApiError::new(ErrorCode::Timeout, detail).with_outcome(WriteOutcome::Unknown)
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
    let first_attempt = write.age_ms.map(|age_ms| FirstAttempt {
        age: Duration::from_millis(age_ms),
        received_at: app.store.monotonic_now(),
    });
    let options = WriteOptions {
        budget: budget.clone(),
        principal,
        annotation,
        acks,
        durable_on,
        first_attempt,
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
    let detail = "the message is not a batch of writes";
    ApiError::new(ErrorCode::BadPeerMessage, detail)
}
