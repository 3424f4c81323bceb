//! Forwards commands to the leader, in batches. `api/http/proposals.rs` receives them.
//!
//! `docs/adr/0032-followers-read-and-propose.md` has the reasons.

use std::sync::Arc;

use bitacora_peer::PeerError;
use bitacora_peer::stream::{self, Sharing};
use bitacora_state::command::txn::{Txn, TxnKind, TxnOp};
use bitacora_state::command::{Command, Outcome, encode_proposal};
use bitacora_tasks::OnError;
use bitacora_types::{Index, whole_ms};
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::api::app::App;
use crate::api::app::outbox::{PendingWrite, QueueKey};
use crate::api::common::error::{ApiError, SendError};
use crate::api::common::proposal_messages::{self, BATCH_LEN_MAX, BatchHead, Write, WriteResult};
use crate::api::forward;
use crate::store::{Member, OutcomeCapture, Receipt, StoreError, WriteOptions};

/// A larger write has a request of its own.
const BATCHED_MAX_BYTES: usize = 32 << 10;
/// Timeouts are rounded down to this many significant bits, so that writes can share one.
const TIMEOUT_BITS: u32 = 6;

/// Has `leader` propose a command, and returns its receipt. The results of scans do not travel back:
/// a tag lets this node capture them when it applies the entry
/// (`docs/adr/0032-followers-read-and-propose.md`).
pub(crate) async fn send(
    app: &App,
    leader: Arc<Member>,
    command: &Command,
    options: &WriteOptions,
) -> Result<Receipt, SendError> {
    let (command, capture) = tag_if_scanning(app, command);
    let result_size = ResultSize::of(&command);
    let write = encode_write(app, command, options);
    let result = exchange(app, leader, write, result_size, options).await?;
    let receipt = result
        .into_receipt(options.trace.map(|context| context.trace))
        .ok_or_else(undecodable_error)??;
    match (&receipt.outcome, capture) {
        (Outcome::Txn(result), Some(capture)) if !result.is_complete() => {
            let outcome =
                own_outcome(app, capture, receipt.position.index, options.deadline).await?;
            Ok(Receipt { outcome, ..receipt })
        }
        _ => Ok(receipt),
    }
}

/// Tags a transaction that scans, and starts to capture its outcome. The leader cannot send the
/// results of scans, so this node takes them from its own state machine.
fn tag_if_scanning(app: &App, command: &Command) -> (Command, Option<OutcomeCapture>) {
    match command {
        Command::Txn(txn) if txn.has_op(|op| matches!(op, TxnOp::Scan { .. })) => {
            let capture = app.store.capture_outcome();
            let tagged = Txn {
                kind: TxnKind::Tagged(capture.tag()),
                ..txn.clone()
            };
            (Command::Txn(tagged), Some(capture))
        }
        command => (command.clone(), None),
    }
}

/// Waits until this node has applied the entry at `index`, and returns the captured outcome.
async fn own_outcome(
    app: &App,
    capture: OutcomeCapture,
    index: Index,
    deadline: Instant,
) -> Result<Outcome, StoreError> {
    // If the wait fails, nothing was captured, which is reported below.
    let _ = app.store.wait_until_applied(index, deadline).await;
    capture.take().ok_or_else(|| StoreError::OutcomeUnknown {
        reason: format!("this node is behind, and cannot read the results of entry {index}"),
    })
}

/// How large the result of a write may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResultSize {
    Small,
    /// It may have values, which could be megabytes.
    Large,
}

impl ResultSize {
    fn of(command: &Command) -> Self {
        match command.without_write_id() {
            Command::Txn(_) if !command.returns_values() => Self::Small,
            Command::Put { .. } | Command::Delete { .. } => Self::Small,
            _ => Self::Large,
        }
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
    let age = options
        .first_attempt
        .map(|attempt| attempt.age_at(app.store.monotonic_now()));
    Write {
        proposal,
        acks: options.acks.map(Into::into),
        durable_on,
        age_ms: age.map(whole_ms),
        ..Write::default()
    }
}

#[tracing::instrument(
    name = "forward",
    skip_all,
    fields(otel.kind = "client", server.address = %leader.url)
)]
/// Sends a write to the leader, and waits for its result until the deadline. The writes of a batch
/// share one response, so one that is large, returns values or waits for further nodes is sent alone.
async fn exchange(
    app: &App,
    leader: Arc<Member>,
    write: Write,
    result_size: ResultSize,
    options: &WriteOptions,
) -> Result<WriteResult, SendError> {
    let encoded = proposal_messages::encode(&[Write {
        traceparent: forward::traceparent(options.trace),
        ..write
    }]);
    let deadline = options.deadline;
    let timeout_ms = shared_timeout_ms(deadline);
    let started = Instant::now();
    let waits_for_nodes = options.acks.is_some() || options.durable_on.is_some();
    let is_batched =
        result_size == ResultSize::Small && !waits_for_nodes && encoded.len() <= BATCHED_MAX_BYTES;
    let (sender, receiver) = oneshot::channel();
    let pending = PendingWrite {
        encoded,
        budget: options.budget.clone(),
        deadline,
        result: sender,
    };
    if is_batched {
        enqueue(app, leader, timeout_ms, pending);
    } else {
        send_batch(app, &leader, timeout_ms, result_size, vec![pending]).await;
    }

    let result = match timeout_at(deadline, receiver).await {
        Ok(Ok(result)) => result,
        // The task of the batch was aborted.
        Ok(Err(_)) => Err(SendError::Peer(PeerError::Broken(
            "this node is stopping".to_owned(),
        ))),
        Err(_) => Err(SendError::Peer(PeerError::Timeout(started.elapsed()))),
    };
    result.inspect_err(SendError::annotate_span)
}

/// The timeout for the leader, rounded down to [`TIMEOUT_BITS`] significant bits.
fn shared_timeout_ms(deadline: Instant) -> u64 {
    let timeout_ms = whole_ms(forward::leader_timeout(deadline));
    let shift = (u64::BITS - timeout_ms.leading_zeros()).saturating_sub(TIMEOUT_BITS);
    timeout_ms >> shift << shift
}

/// Adds a write to a batch. A new batch gets a task of its own, because the request that begins it
/// may be throttled or cancelled.
fn enqueue(app: &App, leader: Arc<Member>, timeout_ms: u64, write: PendingWrite) {
    let tenant = write.budget.tenant().clone();
    let class = write.budget.class();
    let key = QueueKey {
        leader: leader.node,
        tenant,
        class,
        timeout_ms,
    };
    let begins_batch = app.caches.outbox.push(key.clone(), write);
    if !begins_batch {
        return;
    }
    let owned = app.clone();
    app.tasks.spawn("proposals", OnError::Log, async move {
        let send = |writes| send_all(&owned, &leader, timeout_ms, writes);
        owned.caches.outbox.flush(&key, send).await;
    });
}

/// Sends the writes whose clients still wait, in concurrent requests of limited length.
async fn send_all(app: &App, leader: &Member, timeout_ms: u64, mut writes: Vec<PendingWrite>) {
    writes.retain(|write| !write.result.is_closed());
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let batch = writes.drain(..writes.len().min(BATCH_LEN_MAX)).collect();
        batches.push(send_batch(
            app,
            leader,
            timeout_ms,
            ResultSize::Small,
            batch,
        ));
    }
    join_all(batches).await;
}

/// Sends one request, and gives each write its result. Ends early if nobody waits any more.
async fn send_batch(
    app: &App,
    leader: &Member,
    timeout_ms: u64,
    result_size: ResultSize,
    mut writes: Vec<PendingWrite>,
) {
    // The request lasts as long as any write waits, so it has the latest deadline, and the budget
    // of that write.
    let Some(last) = writes.iter().max_by_key(|write| write.deadline) else {
        return;
    };
    let budget = last.budget.clone();
    let timeout = last.deadline.saturating_duration_since(Instant::now());
    let body = take_body(&mut writes);
    let head = BatchHead {
        addressee: forward::addressee(app, leader.node),
        sender: app.node_info.name.to_string(),
        tenant: budget.tenant().to_string(),
        class: budget.class().as_str().to_owned(),
        timeout_ms,
    };
    let request = stream::Request {
        head: head.encode_to_vec().into(),
        body,
        sharing: match result_size {
            ResultSize::Small => Sharing::Shared,
            ResultSize::Large => Sharing::Exclusive,
        },
    };
    let count = writes.len();
    let sending = async {
        let _permits = forward::charge_connection(&budget)?;
        let response = app.proxy.propose(&leader.url, request, timeout).await;
        decode_results(response.map_err(SendError::Peer)?, count)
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

    // A send fails only if the client of that write no longer waits.
    match results {
        Ok(results) => {
            for (write, result) in writes.into_iter().zip(results) {
                let _ = write.result.send(Ok(result));
            }
        }
        Err(error) => {
            for write in writes {
                let _ = write.result.send(Err(error.clone()));
            }
        }
    }
}

/// Moves the encoded writes into one body. A single write is not copied.
fn take_body(writes: &mut [PendingWrite]) -> Bytes {
    if let [only] = writes {
        return std::mem::take(&mut only.encoded);
    }
    let parts: Vec<Bytes> = writes
        .iter_mut()
        .map(|write| std::mem::take(&mut write.encoded))
        .collect();
    parts.concat().into()
}

/// The results of `count` writes, or the error with which the leader has refused them all.
fn decode_results(response: stream::Response, count: usize) -> Result<Vec<WriteResult>, SendError> {
    if !response.is_ok() {
        let error = ApiError::from_problem_json(&response.body).ok_or_else(undecodable_error)?;
        return Err(error.into());
    }
    match proposal_messages::decode(response.body) {
        Some(results) if results.len() == count => Ok(results),
        _ => Err(undecodable_error()),
    }
}

fn undecodable_error() -> SendError {
    SendError::Peer(PeerError::Broken(
        "the results of the writes cannot be decoded".to_owned(),
    ))
}
