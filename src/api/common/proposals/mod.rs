//! Forwards commands to the leader, in batches. `api/http/proposals.rs` receives them.
//!
//! `docs/adr/0032-followers-read-and-propose.md` has the reasons.

pub(crate) mod messages;
pub(crate) mod outbox;

use std::convert::Infallible;
use std::sync::Arc;

use axum::http::{HeaderMap, Method, StatusCode};
use bitacora_peer::{HttpRequest, PeerError};
use bitacora_state::command::txn::{Txn, TxnKind, TxnOp};
use bitacora_state::command::{Command, Outcome, encode_proposal};
use bitacora_tasks::OnError;
use bitacora_types::{Position, whole_ms};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::messages::{BATCH_LEN_MAX, Write, WriteResult};
use self::outbox::{PendingWrite, QueueKey};
use super::error::{ApiError, SendError};
use super::forward;
use super::paths::PROPOSE_PATH;
use crate::api::App;
use crate::store::{ErrorCode, Member, OutcomeCapture, Receipt, StoreError, WriteOptions};

/// A larger write has a request of its own.
const BATCHED_MAX_BYTES: usize = 32 << 10;
/// Timeouts are rounded down to this many significant bits, so that writes can share one.
const TIMEOUT_BITS: u32 = 6;

/// Has `leader` propose a command, and returns its receipt.
pub(super) async fn send(
    app: &App,
    leader: Arc<Member>,
    command: &Command,
    options: &WriteOptions,
) -> Result<Receipt, SendError> {
    let (command, capture) = tag_if_scanning(app, command);
    let is_batched =
        options.acks.is_none() && options.durable_on.is_none() && has_small_result(&command);
    let write = encode_write(app, command, options);
    let leader_name = leader.name.clone();
    let result = exchange(app, leader, (write, is_batched), options).await?;
    let receipt = result
        .into_receipt(options.trace.map(|it| it.trace))
        .ok_or_else(invalid)?;
    let receipt = receipt.map_err(|error| match error.code() {
        // An older release cannot decode the proposal.
        ErrorCode::BadPeerMessage => StoreError::NotUpgraded {
            old: vec![leader_name],
            unknown: Vec::new(),
        }
        .into(),
        _ => error,
    })?;
    match (&receipt.outcome, capture) {
        (Outcome::Txn(result), Some(capture)) if !result.is_complete() => {
            let outcome = own_outcome(app, capture, receipt.position, options.deadline).await?;
            Ok(Receipt { outcome, ..receipt })
        }
        _ => Ok(receipt),
    }
}

/// The leader cannot send the results of scans. This node takes them from its own state machine.
fn tag_if_scanning(app: &App, command: &Command) -> (Command, Option<OutcomeCapture>) {
    match command {
        Command::Txn(txn) if txn.has_op(|op| matches!(op, TxnOp::Scan { .. })) => {
            let capture = app.store.capture_outcome();
            (
                Command::Txn(Txn {
                    kind: TxnKind::Tagged(capture.tag()),
                    ..txn.clone()
                }),
                Some(capture),
            )
        }
        command => (command.clone(), None),
    }
}

async fn own_outcome(
    app: &App,
    capture: OutcomeCapture,
    Position { index, .. }: Position,
    deadline: Instant,
) -> Result<Outcome, StoreError> {
    let _ = app.store.wait_until_applied(index, deadline).await;
    capture.take().ok_or_else(|| StoreError::OutcomeUnknown {
        reason: format!("this node is behind, and cannot read the results of entry {index}"),
    })
}

/// Whether the result has no values, which could be megabytes.
fn has_small_result(command: &Command) -> bool {
    match command.without_write_id() {
        Command::Txn(_) => !command.returns_values(),
        command => matches!(command, Command::Put { .. } | Command::Delete { .. }),
    }
}

fn encode_write(app: &App, command: Command, options: &WriteOptions) -> Write {
    let proposal = app.store.build_proposal(
        options.principal.clone(),
        options.annotation.clone(),
        command,
    );
    let proposal = encode_proposal(&proposal);
    let durable_on = options.durable_on.map(bitacora_types::RaftId::get);
    Write {
        proposal,
        acks: options.acks.map(Into::into),
        durable_on,
        ..Write::default()
    }
}

/// Sends a write, together with others if `is_batched`, and waits for its result.
#[tracing::instrument(
    name = "forward",
    skip_all,
    fields(otel.kind = "client", server.address = %leader.url)
)]
async fn exchange(
    app: &App,
    leader: Arc<Member>,
    (write, is_batched): (Write, bool),
    WriteOptions {
        budget,
        trace,
        deadline,
        ..
    }: &WriteOptions,
) -> Result<WriteResult, SendError> {
    let encoded = messages::encode(&[Write {
        traceparent: forward::traceparent(*trace),
        ..write
    }]);
    let timeout_ms = shared_timeout_ms(*deadline);
    let started = Instant::now();
    let is_batched = is_batched && encoded.len() <= BATCHED_MAX_BYTES;
    let (result, response) = oneshot::channel();
    let pending = PendingWrite {
        encoded,
        budget: budget.clone(),
        deadline: *deadline,
        result,
    };
    if is_batched {
        enqueue(app, leader, timeout_ms, pending);
    } else {
        send_batch(app, &leader, timeout_ms, vec![pending]).await;
    }
    let result = match timeout_at(*deadline, response).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(SendError::Peer(PeerError::Broken(
            "this node is stopping".to_owned(),
        ))),
        Err(_) => Err(SendError::Peer(PeerError::Timeout(started.elapsed()))),
    };
    result.inspect_err(SendError::annotate_span)
}

fn shared_timeout_ms(deadline: Instant) -> u64 {
    let timeout_ms = whole_ms(forward::leader_timeout(deadline));
    let shift = (u64::BITS - timeout_ms.leading_zeros()).saturating_sub(TIMEOUT_BITS);
    timeout_ms >> shift << shift
}

/// A batch has a task of its own: the request that begins it may be throttled or cancelled.
fn enqueue(app: &App, leader: Arc<Member>, timeout_ms: u64, write: PendingWrite) {
    let tenant = write.budget.tenant().clone();
    let class = write.budget.class();
    let key = QueueKey {
        leader: leader.node,
        tenant,
        class,
        timeout_ms,
    };
    if !app.caches.outbox.push(key.clone(), write) {
        return;
    }
    let owned = app.clone();
    app.tasks.spawn("proposals", OnError::Log, async move {
        let send = |writes| send_all(&owned, &leader, timeout_ms, writes);
        owned.caches.outbox.flush(&key, send).await;
        Ok::<(), Infallible>(())
    });
}

async fn send_all(app: &App, leader: &Member, timeout_ms: u64, mut writes: Vec<PendingWrite>) {
    writes.retain(|write| !write.result.is_closed());
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let batch = writes.drain(..writes.len().min(BATCH_LEN_MAX)).collect();
        batches.push(send_batch(app, leader, timeout_ms, batch));
    }
    join_all(batches).await;
}

/// Sends one request, and gives each write its result. Ends early if nobody waits any more.
async fn send_batch(app: &App, leader: &Member, timeout_ms: u64, mut writes: Vec<PendingWrite>) {
    let Some(last) = writes.iter().max_by_key(|write| write.deadline) else {
        return;
    };
    let budget = last.budget.clone();
    let deadline = last.deadline;
    let parts: Vec<_> = writes
        .iter_mut()
        .map(|it| std::mem::take(&mut it.encoded))
        .collect();
    let request = HttpRequest {
        method: Method::POST,
        path_and_query: format!("{PROPOSE_PATH}?timeout={timeout_ms}ms"),
        headers: HeaderMap::new(),
        body: <[_; 1]>::try_from(parts).map_or_else(|parts| parts.concat().into(), |[only]| only),
    };
    let count = writes.len();
    let sending = async {
        let response = forward::send_as_tenant(app, leader, (request, &budget), deadline).await?;
        if response.status != StatusCode::OK {
            return Err(ApiError::from_problem_json(&response.body)
                .ok_or_else(invalid)?
                .into());
        }
        messages::decode(response.body)
            .filter(|it| it.len() == count)
            .ok_or_else(invalid)
    };
    let abandoned = async {
        for write in &mut writes {
            write.result.closed().await;
        }
    };
    // Both branches are cancel-safe.
    let results = tokio::select! {
        biased;
        results = sending => results,
        () = abandoned => return,
    };
    match results {
        Ok(results) => {
            writes
                .into_iter()
                .zip(results)
                .for_each(|(to, it)| drop(to.result.send(Ok(it))));
        }
        Err(error) => writes
            .into_iter()
            .for_each(|to| drop(to.result.send(Err(error.clone())))),
    }
}

fn invalid() -> SendError {
    SendError::Peer(PeerError::Broken(
        "the results of the writes cannot be decoded".to_owned(),
    ))
}
