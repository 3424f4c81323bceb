//! The path of a write in both APIs: admits it, proposes or forwards it, and counts its result.

use bitacora_admission::{Budget, Exhausted, Permit};
use bitacora_state::command::Command;
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::{WriteOp, WriteResult};
use tokio::time::Instant;

use super::auth::access::Access;
use super::error::ApiError;
use super::forward::{self, Served};
use super::on_drop::OnDrop;
use super::params;
use crate::api::App;
use crate::store::{Acks, ErrorCode, Event, Receipt, WriteOptions, WriteOutcome};

/// Memory of a condition or an operation, in all its copies and without its key and value.
const ELEMENT_BYTES: usize = 512;

/// The receipt of a write, the response of the leader, or an error.
pub(crate) type ServedWrite = Result<Served<Receipt>, ApiError>;

/// Performs the command of a request, or forwards the request to the leader.
pub(crate) async fn submit(
    app: &App,
    request: &forward::Request<'_>,
    access: &Access,
    command: &Command,
    acks: Option<Acks>,
) -> ServedWrite {
    let id = params::idempotency_key(request.headers)?;
    let command = if id.is_some() { &command.clone().with_write_id(id.clone()) } else { command };
    let bytes = request.body.len();
    let _permit = charge_elements(&request.budget, command)?;
    let _pending = app.metrics.api.proposals_pending.increment_scoped();
    let options = WriteOptions {
        budget: request.budget.clone(),
        principal: access.principal(),
        acks,
        trace: request.trace,
        deadline: request.deadline,
    };
    let write = || app.store.write(command, &options);
    let served = forward::serve_or_forward(app, request, write).await;
    let served = served.map_err(|error| error.with_status_link(id.as_ref()));
    let served = served.inspect_err(|error| log_failure(app, command, error.code()))?;
    if matches!(served, Served::Local(_)) {
        app.metrics.api.write_bytes.add(bytes as u64);
    }
    Ok(served)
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
) -> impl FnOnce(ServedWrite) -> ServedWrite {
    let started = Instant::now();
    let abandoned = OnDrop::new(move || {
        app.metrics.api.writes.increment(op, WriteResult::Unknown);
        app.metrics.api.write_duration.observe(op, started.elapsed());
    });
    move |served| {
        abandoned.disarm();
        let result = match &served {
            // The leader counts a forwarded write.
            Ok(Served::Forwarded(_)) => return served,
            Ok(Served::Local(_)) => WriteResult::Ok,
            Err(error) => result_label(error),
        };
        app.metrics.api.writes.increment(op, result);
        let exemplar = app.traces.exemplar(trace);
        app.metrics.api.write_duration.observe_with_exemplar(op, started.elapsed(), exemplar);
        served
    }
}

pub(crate) fn result_label(error: &ApiError) -> WriteResult {
    use ErrorCode::{
        BadAcks, BadFault, BadJson, BadKey, BadParameter, BadPeerMessage, BadRequest, BodyEncoded,
        BodyTimeout, BodyTooLarge, ChangeInProgress, ChangeRefused, ChangesForgotten, CrossOrigin,
        DiskFull, FaultsDisabled, Internal, KeyNotFound, KeyTooLarge, LeaseNotFound, LockTaken,
        LogTrimmed, MethodNotAllowed, NoLeader, NoQuorum, NoSuchMember, NoSuchRoute, NotAllowed,
        NotAnObject, NotLeader, NotReady, NotUpgraded, OtherWrite, Overloaded, PreconditionFailed,
        ShuttingDown, StateFull, Timeout, TlsNeeded, TokenExists, TokenNeeded, TokenNotFound,
        TxnFailed, UnknownHost, ValueTooLarge, WriteCancelled, WriteNotFound, WrongCluster,
        WrongNode,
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
        | BodyEncoded | BodyTimeout | BodyTooLarge | ChangeInProgress | ChangeRefused
        | ChangesForgotten | CrossOrigin | FaultsDisabled | KeyNotFound | KeyTooLarge
        | LeaseNotFound | LockTaken | LogTrimmed | MethodNotAllowed | NoSuchMember
        | NoSuchRoute | NotAllowed | NotAnObject | OtherWrite | TlsNeeded | TokenExists
        | TokenNeeded | TokenNotFound | UnknownHost | ValueTooLarge | WriteNotFound
        | WrongCluster | WrongNode => WriteResult::Invalid,
    }
}
