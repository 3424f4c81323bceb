//! Sends entries and snapshot chunks for as long as they make progress (`followers::links`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bitacora_peer::{PeerError, Refusal, RefusalReason, Rpc};
use bitacora_tasks::OnError;
use bitacora_telemetry::Span;
use bytes::Bytes;
use tokio::time::timeout;

use super::messages;
use super::outbound::{PeerClient, STATUS_NOT_READY};
use crate::followers::links::{Link, Transfer};

/// The deadline of a transfer that never stalls.
const TRANSFER_TIMEOUT: Duration = Duration::from_hours(6);
/// How long a follower's wait for its disk counts as progress. The leader cannot purge the entries
/// meanwhile.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Missed heartbeats to one follower whose responses are still awaited.
const LATE_HEARTBEATS_MAX: u32 = 20;
/// How often a transfer is checked for a stall within one stall timeout.
const STALL_CHECKS: u32 = 8;

impl PeerClient {
    /// Sends a message, and waits for its response unless it stalls. Only a message that
    /// `has_data` shows that the link works.
    ///
    /// # Errors
    /// Returns [`PeerError::Timeout`] if the transfer stalls, and otherwise the error of the call.
    pub(crate) async fn transfer(
        &self,
        span: &Span,
        rpc: Rpc,
        body: Bytes,
        has_data: bool,
    ) -> Result<Bytes, PeerError> {
        let links = &self.shared.followers.links;
        let stall_timeout = self.shared.context.stall_timeout();
        let transfer = Transfer {
            started_at: self.now(),
            bytes: body.len() as u64,
            stall_timeout,
        };

        let mut call = self.call_traced(span, rpc, &body, TRANSFER_TIMEOUT);
        drop(body);
        let response = loop {
            // Cancel-safe: `call` is polled again.
            if let Ok(response) = timeout(stall_timeout / STALL_CHECKS, &mut call).await {
                break response;
            }
            if links.with(self.target, |link| link.has_stalled(transfer, self.now())) {
                let elapsed = self.now().saturating_sub(transfer.started_at);
                break Err(PeerError::Timeout(elapsed));
            }
        };

        match &response {
            // A refusal as not ready also shows that the link works. It means that the follower's
            // disk is full or slow, which another leader would not change.
            Ok(_)
            | Err(PeerError::Refused {
                status: STATUS_NOT_READY,
                ..
            }) => {
                if has_data {
                    links.with(self.target, Link::record_delivery);
                }
            }
            Err(_) => {
                let record = |link: &mut Link| link.record_failure(transfer, self.now());
                links.with(self.target, record);
            }
        }
        response
    }

    /// Sends a heartbeat. If it is missed, its late response still counts as a report: on a thin
    /// link, it waits behind the transfer that it reports on.
    pub(super) async fn send_heartbeat(&self, body: &[u8]) -> Result<Bytes, PeerError> {
        let context = self.shared.context.clone();
        let followers = self.shared.followers.clone();
        let target = self.target;
        let sent_at = self.now();
        let limit = context.timing.election_timeout_min;
        let call = self.call(Rpc::Heartbeat, body, limit * LATE_HEARTBEATS_MAX);
        let mut call = Box::pin(async move {
            let response = call.await?;
            // The caller decodes the same bytes, and reports a response that is not valid.
            if let Ok(report) = messages::decode_link_report(response.clone()) {
                let now = context.os.clock.monotonic();
                let record = |link: &mut Link| {
                    link.record_report(report, sent_at, now, context.stall_timeout());
                };
                followers.links.with(target, record);
            }
            Ok(response)
        });
        // Cancel-safe: `call` is polled again.
        if let Ok(response) = timeout(limit, &mut call).await {
            return response;
        }
        // Cancel-safe: a node that stops does not need the late response.
        let tasks = &self.shared.context.tasks;
        tasks.spawn_until_stopped("late-heartbeat", OnError::Log, async move {
            // The caller has already got a timeout.
            let _ = call.await;
        });
        Err(PeerError::Timeout(limit))
    }
}

/// The progress of the transfers to this node.
#[derive(Default)]
pub(crate) struct IncomingTransfers {
    progress: AtomicU64,
    /// Has a clone for each message that is being stored.
    storing: Arc<()>,
}

impl IncomingTransfers {
    pub(crate) fn record_progress(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs the handler of a message that has arrived in full.
    ///
    /// # Errors
    /// Returns the handler's refusal, or refuses the message if the handler takes longer than
    /// [`STORE_TIMEOUT`].
    pub(crate) async fn store(
        &self,
        handle: impl Future<Output = Result<Bytes, Refusal>>,
    ) -> Result<Bytes, Refusal> {
        let _storing = self.storing.clone();
        let late = |_| Refusal::new(RefusalReason::NotReady, "its disk has not stored them yet");
        timeout(STORE_TIMEOUT, handle).await.map_err(late)?
    }

    /// A counter for the next report to the leader. It grows while data arrives, and while a
    /// message waits for the disk.
    pub(super) fn progress(&self) -> u64 {
        if Arc::strong_count(&self.storing) > 1 {
            self.record_progress();
        }
        self.progress.load(Ordering::Relaxed)
    }
}
