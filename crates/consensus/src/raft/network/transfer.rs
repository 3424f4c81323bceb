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
/// The HTTP status of a refusal by a node that is not the addressee.
const STATUS_MISDIRECTED: u16 = 421;

impl PeerClient {
    /// Sends a message, and waits for its response unless it stalls. Only a message that
    /// `has_data` shows that the link works.
    ///
    /// # Errors
    /// Returns [`PeerError::Timeout`] if the transfer stalls, and otherwise the error of the call.
    /// Sends nothing while another node responds to the heartbeats, and returns its refusal.
    pub(crate) async fn transfer(
        &self,
        span: &Span,
        rpc: Rpc,
        body: Bytes,
        has_data: bool,
    ) -> Result<Bytes, PeerError> {
        let links = &self.shared.followers.links;
        // That node would report these bytes as progress, and so hide a stall of its own transfer.
        // It is usually the same machine, which has rejoined under a new id.
        if let Some(refusal) = links.with(self.target, |link| link.wrong_node.clone()) {
            return Err(refusal);
        }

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
            let response = call.await;
            let wrong_node = response
                .as_ref()
                .err()
                .filter(|error| is_misdirected(error));
            followers
                .links
                .with(target, |link| link.wrong_node = wrong_node.cloned());

            let response = response?;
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

fn is_misdirected(error: &PeerError) -> bool {
    matches!(error, PeerError::Refused { status, .. } if *status == STATUS_MISDIRECTED)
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
    pub(crate) fn progress(&self) -> u64 {
        if Arc::strong_count(&self.storing) > 1 {
            self.record_progress();
        }
        self.progress.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Mutex;

    use bitacora_peer::{BoxFuture, Message, Transport};
    use bitacora_types::NodeUrl;
    use openraft::network::RaftNetworkFactory;

    use super::*;
    use crate::context::Context;
    use crate::context::tests::context;
    use crate::raft::election::heartbeat_stats::SentHeartbeats;
    use crate::raft::network::outbound::{Network, NetworkContext};
    use crate::raft::types::MemberNode;

    pub(crate) const FOLLOWER: u64 = 2;

    /// A leader's client for [`FOLLOWER`].
    pub(crate) async fn peer_client(context: Context) -> PeerClient {
        let shared = NetworkContext {
            context: Arc::new(context),
            followers: Arc::default(),
            addresses: Arc::default(),
            sent_heartbeats: Arc::new(SentHeartbeats::new(Duration::from_millis(100))),
            backoff: Arc::default(),
        };
        Network(shared)
            .new_client(FOLLOWER, &MemberNode::default())
            .await
    }

    /// Whatever is at the follower's address.
    struct Address {
        response: Mutex<Result<Bytes, PeerError>>,
        received: Mutex<Vec<Rpc>>,
    }

    impl Transport for Address {
        fn call(
            &self,
            _: &NodeUrl,
            message: Message,
            _: Duration,
        ) -> BoxFuture<Result<Bytes, PeerError>> {
            self.received.lock().unwrap().push(message.rpc);
            Box::pin(std::future::ready(self.response.lock().unwrap().clone()))
        }

        fn refuses_connections(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
    }

    #[tokio::test]
    async fn another_node_at_the_address_gets_only_heartbeats() {
        let refused = Err(PeerError::Refused {
            status: STATUS_MISDIRECTED,
            code: "wrong_node".to_owned(),
            detail: "this node has another raft id".to_owned(),
        });
        let address = Arc::new(Address {
            response: Mutex::new(refused.clone()),
            received: Mutex::default(),
        });
        let client = peer_client(Context {
            transport: address.clone(),
            ..context()
        })
        .await;
        let span = Span::none();
        let append = || client.transfer(&span, Rpc::Append, Bytes::new(), true);

        assert_eq!(client.send_heartbeat(&[]).await, refused);
        assert_eq!(append().await, refused);

        *address.response.lock().unwrap() = Ok(Bytes::new());
        client.send_heartbeat(&[]).await.unwrap();
        append().await.unwrap();
        assert_eq!(
            *address.received.lock().unwrap(),
            [Rpc::Heartbeat, Rpc::Heartbeat, Rpc::Append]
        );
    }
}
