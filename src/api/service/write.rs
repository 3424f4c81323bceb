//! The path of a write in both APIs: admits it, proposes or forwards it, and counts its result.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::Uri;
use bitacora_admission::{Budget, Exhausted, Permit};
use bitacora_peer::PeerError;
use bitacora_state::command::Command;
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::{WriteOp, WriteResult};
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::common::error::{ApiError, SendError};
use crate::api::forward::proposals;
use crate::api::forward::route::{self, Retry, Routing};
use crate::store::{
    ErrorCode, Event, FirstAttempt, Member, Receipt, StoreError, WriteOptions, WriteOutcome,
};

/// Memory of a condition or an operation, in all its copies and without its key and value.
const ELEMENT_BYTES: usize = 512;

/// Performs the command of a client's request. With `redirect`, only if this node leads.
///
/// # Errors
/// Those of [`propose`]. If the outcome is unknown and the write has an id, the error says where to
/// query it.
pub(crate) async fn submit(
    app: &App,
    command: &Command,
    body_bytes: usize,
    options: &WriteOptions,
    redirect: Option<&Uri>,
    meter: &mut WriteMeter,
) -> Result<Receipt, ApiError> {
    meter.set_submitted();
    let mut routing = Routing::new(options.deadline, &options.budget, body_bytes);
    routing.redirect = redirect;
    let mut write_id = None;
    if let Command::Idempotent { id, .. } = command {
        write_id = Some(id);
        routing.retry = Retry::IdempotentWrite;
    }

    // Boxed: otherwise the future of each caller would hold a copy of this large future.
    let written = Box::pin(propose(app, command, options, &routing)).await;
    meter.set_result(&written);
    let written = written.map_err(|error| error.with_status_link(write_id));
    written.inspect_err(|error| log_failure(app, command, error.code()))
}

/// Has the leader propose a command, whether it is this node or another one.
///
/// # Errors
/// The process or the tenant has no memory for the command, the leader refuses or rejects it, or
/// [`route::run_on_leader`] fails.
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
    let result_bytes = app
        .store
        .expected_result_bytes(options.principal.as_ref(), command);
    let routing = Routing {
        bytes: routing.bytes + result_bytes,
        ..*routing
    };
    let write = RoutedWrite {
        app,
        command,
        options,
        received_at: app.store.monotonic_now(),
        is_in_doubt: AtomicBool::new(false),
    };
    route::run_on_leader(app, &routing, || write.serve(), |leader| write.send(leader)).await
}

/// A write that this node may send to several leaders. Like a client, it then names the age of its
/// first attempt.
struct RoutedWrite<'a> {
    app: &'a App,
    command: &'a Command,
    options: &'a WriteOptions,
    received_at: Duration,
    /// Whether a leader may have applied an attempt of this node.
    is_in_doubt: AtomicBool,
}

impl RoutedWrite<'_> {
    fn options(&self) -> Cow<'_, WriteOptions> {
        let mut options = Cow::Borrowed(self.options);
        if options.first_attempt.is_none() && self.is_in_doubt.load(Ordering::Relaxed) {
            options.to_mut().first_attempt = Some(FirstAttempt {
                age: Duration::ZERO,
                received_at: self.received_at,
            });
        }
        options
    }

    async fn serve(&self) -> Result<Receipt, StoreError> {
        let options = self.options();
        self.app.store.write(self.command, &options).await
    }

    async fn send(&self, leader: Arc<Member>) -> Result<Receipt, SendError> {
        let options = self.options();
        // Set first, because this future is dropped if the leader changes.
        let was_in_doubt = self.is_in_doubt.swap(true, Ordering::Relaxed);
        let sent = proposals::send(self.app, leader, self.command, &options).await;
        let is_refused = match &sent {
            Err(SendError::Peer(error)) => matches!(error, PeerError::Unreachable(_)),
            Err(SendError::Api(error)) => error.write_outcome() != Some(WriteOutcome::Unknown),
            Ok(_) => false,
        };
        if is_refused {
            self.is_in_doubt.store(was_in_doubt, Ordering::Relaxed);
        }
        sent
    }
}

/// Charges the conditions and operations of a transaction, which take more memory than their text.
///
/// # Errors
/// The tenant has no memory for them.
pub(crate) fn charge_elements(budget: &Budget, command: &Command) -> Result<Permit, Exhausted> {
    let count = if let Command::Txn(txn) = command.without_write_id() {
        txn.element_count()
    } else {
        0
    };
    budget.acquire(count.saturating_mul(ELEMENT_BYTES))
}

fn log_failure(app: &App, command: &Command, code: ErrorCode) {
    let lacks_confirmations = matches!(
        code,
        ErrorCode::Timeout | ErrorCode::NoLeader | ErrorCode::NoQuorum
    );
    app.store.log_event(&Event::WriteFailed {
        command,
        code: code.as_str(),
        lacks_confirmations,
    });
}

/// Counts and times a write when it is dropped. A write that was never submitted counts as invalid.
pub(crate) struct WriteMeter {
    app: App,
    op: WriteOp,
    trace: Option<TraceContext>,
    started: Instant,
    /// `None` if the request is no write.
    result: Option<WriteResult>,
}

impl WriteMeter {
    pub(crate) fn start(app: &App, op: WriteOp, trace: Option<TraceContext>) -> Self {
        Self {
            app: app.clone(),
            op,
            trace,
            started: Instant::now(),
            result: Some(WriteResult::Invalid),
        }
    }

    /// From now on, the outcome is unknown if the client disconnects.
    pub(crate) fn set_submitted(&mut self) {
        self.result = Some(WriteResult::Unknown);
    }

    /// Counts nothing for this request.
    pub(crate) fn skip(&mut self) {
        self.result = None;
    }

    pub(crate) fn set_result<T>(&mut self, result: &Result<T, ApiError>) {
        self.result = Some(match result {
            Ok(_) => WriteResult::Ok,
            Err(error) => result_label(error),
        });
    }
}

impl Drop for WriteMeter {
    fn drop(&mut self) {
        let Some(result) = self.result else { return };
        let metrics = &self.app.metrics.api;
        let exemplar = self.app.traces.exemplar(self.trace);
        metrics.writes.increment(self.op, result);
        metrics
            .write_duration
            .observe_with_exemplar(self.op, self.started.elapsed(), exemplar);
    }
}

fn result_label(error: &ApiError) -> WriteResult {
    use ErrorCode::{
        DiskFull, NoLeader, NoQuorum, NotLeader, NotReady, Overloaded, PreconditionFailed,
        ShuttingDown, StateFull, Timeout, TxnFailed, WriteCancelled,
    };
    match error.code() {
        PreconditionFailed | TxnFailed | WriteCancelled => WriteResult::Rejected,
        ErrorCode::IdempotencyKeyEvicted => WriteResult::Unknown,
        NotLeader => WriteResult::NotLeader,
        NoLeader | NotReady => WriteResult::NoLeader,
        NoQuorum => WriteResult::NoQuorum,
        Overloaded | ShuttingDown | DiskFull | StateFull => WriteResult::Overloaded,
        Timeout => match error.write_outcome() {
            Some(WriteOutcome::Applied) => WriteResult::Timeout,
            _ => WriteResult::Unknown,
        },
        code if code.status() >= 500 => WriteResult::Internal,
        _ => WriteResult::Invalid,
    }
}
