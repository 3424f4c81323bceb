//! The path of a write in both APIs: admits it, proposes or forwards it, and counts its result.

use axum::http::Uri;
use bitacora_admission::{Budget, Exhausted, Permit};
use bitacora_state::command::Command;
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::{WriteOp, WriteResult};
use futures_util::TryFutureExt;
use tokio::time::Instant;

use super::error::ApiError;
use super::on_drop::OnDrop;
use super::proposals;
use super::route::{self, Retry, Routing};
use crate::api::App;
use crate::store::{ErrorCode, Event, Receipt, WriteOptions, WriteOutcome};

/// Memory of a condition or an operation, in all its copies and without its key and value.
const ELEMENT_BYTES: usize = 512;

/// Performs the command of a client's request, whose body has `bytes` bytes. With `redirect`, only
/// if this node leads.
pub(crate) async fn submit(
    app: &App,
    (command, bytes): (&Command, usize),
    options: &WriteOptions,
    redirect: Option<&Uri>,
) -> Result<Receipt, ApiError> {
    let id = if let Command::Idempotent { id, .. } = command { Some(id) } else { None };
    let routing = Routing::new(options.deadline, &options.budget, bytes);
    let retry = if id.is_some() { Retry::IdempotentWrite } else { routing.retry };
    let written = propose(app, command, options, &Routing { redirect, retry, ..routing }).await;
    let written = written.map_err(|error| error.with_status_link(id));
    written.inspect_err(|error| log_failure(app, command, error.code()))
}

/// Has the leader propose a command, whether it is this node or another one.
pub(crate) async fn propose(
    app: &App,
    command: &Command,
    options: &WriteOptions,
    routing: &Routing<'_>,
) -> Result<Receipt, ApiError> {
    // Near the memory limit of the process, only deletes pass.
    if !command.is_delete() {
        options.budget.check_process_memory()?;
    }
    let _permit = charge_elements(&options.budget, command)?;
    let _pending = app.metrics.api.proposals_pending.increment_scoped();
    let results = app.store.expected_result_bytes(options.principal.as_ref(), command);
    let routing = Routing { bytes: routing.bytes.map(|it| it + results), ..*routing };
    let send = |leader| proposals::send(app, leader, command, options);
    route::run_on_leader(app, &routing, || app.store.write(command, options), send).await
}

/// Charges the conditions and operations of a transaction, which take more memory than their text.
pub(crate) fn charge_elements(budget: &Budget, command: &Command) -> Result<Permit, Exhausted> {
    let count =
        if let Command::Txn(txn) = command.without_write_id() { txn.element_count() } else { 0 };
    budget.acquire(count.saturating_mul(ELEMENT_BYTES))
}

fn log_failure(app: &App, command: &Command, code: ErrorCode) {
    let lacks_confirmations =
        matches!(code, ErrorCode::Timeout | ErrorCode::NoLeader | ErrorCode::NoQuorum);
    app.store.log_event(&Event::WriteFailed { command, code: code.as_str(), lacks_confirmations });
}

/// Starts timing a write. The closure counts its result. If the closure is dropped, the client has
/// disconnected before the response, and the outcome counts as unknown.
pub(crate) fn start_outcome_recorder(
    app: &App,
    op: WriteOp,
    trace: Option<TraceContext>,
) -> impl FnOnce(Result<Receipt, ApiError>) -> Result<Receipt, ApiError> {
    let started = Instant::now();
    let abandoned = OnDrop::new(move || {
        app.metrics.api.writes.increment(op, WriteResult::Unknown);
        app.metrics.api.write_duration.observe(op, started.elapsed());
    });
    move |written| {
        abandoned.disarm();
        let result = written.as_ref().map_or_else(result_label, |_| WriteResult::Ok);
        app.metrics.api.writes.increment(op, result);
        let exemplar = app.traces.exemplar(trace);
        app.metrics.api.write_duration.observe_with_exemplar(op, started.elapsed(), exemplar);
        written
    }
}

fn result_label(error: &ApiError) -> WriteResult {
    use ErrorCode::{
        BadAcks, BadFault, BadJson, BadKey, BadParameter, BadPeerMessage, BadRequest, BodyTimeout,
        BodyTooLarge, ChangeInProgress, ChangeRefused, Compacted, CrossOrigin, DiskFull,
        FaultsDisabled, IdempotencyKeyReused, Internal, KeyNotFound, KeyTooLarge, LeaseNotFound,
        LockHeld, LogTrimmed, MemberNotFound, MethodNotAllowed, NoLeader, NoQuorum, NotAnObject,
        NotFollower, NotLeader, NotReady, NotUpgraded, Overloaded, PermissionDenied,
        PreconditionFailed, RouteNotFound, ShuttingDown, StateFull, Timeout, TlsRequired,
        TokenExists, TokenNotFound, TxnFailed, Unauthenticated, UnknownHost, UnsupportedEncoding,
        ValueTooLarge, WriteCancelled, WriteNotFound, WrongCluster, WrongNode,
    };
    match error.code() {
        PreconditionFailed | TxnFailed | WriteCancelled => WriteResult::Rejected,
        NotLeader => WriteResult::NotLeader,
        NoLeader | NotReady | NotUpgraded => WriteResult::NoLeader,
        NoQuorum => WriteResult::NoQuorum,
        Overloaded | ShuttingDown | DiskFull | StateFull => WriteResult::Overloaded,
        Internal => WriteResult::Internal,
        Timeout => match error.write_outcome() {
            Some(WriteOutcome::Applied) => WriteResult::Timeout,
            _ => WriteResult::Unknown,
        },
        BadAcks | BadFault | BadJson | BadKey | BadParameter | BadPeerMessage | BadRequest
        | UnsupportedEncoding | BodyTimeout | BodyTooLarge | ChangeInProgress | ChangeRefused
        | Compacted | CrossOrigin | FaultsDisabled | KeyNotFound | KeyTooLarge | LeaseNotFound
        | LockHeld | LogTrimmed | MethodNotAllowed | MemberNotFound | RouteNotFound
        | PermissionDenied | NotAnObject | NotFollower | IdempotencyKeyReused | TlsRequired
        | TokenExists | Unauthenticated | TokenNotFound | UnknownHost | ValueTooLarge
        | WriteNotFound | WrongCluster | WrongNode => WriteResult::Invalid,
    }
}
