//! Receives messages: opens the envelope and passes the body on.

use std::pin::pin;
use std::sync::{Arc, Once};
use std::time::Duration;

use bitacora_faults::{MessageDirection, PeerRef};
use bitacora_os::panic::PanicPolicy;
use bytes::Bytes;

use super::envelope::{self, NodeIdentity};
use super::fault_injection::LinkFaults;
use super::{BoxFuture, Handler, Message, Refusal, RefusalReason, Rpc};

/// How long the sender of a lost message gets no response. The sender gives up earlier.
const DROPPED_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Receives the messages for this node, over HTTP or in a simulation.
#[derive(Clone)]
pub struct Inbox {
    /// `None` until this node belongs to a cluster.
    me: Option<NodeIdentity>,
    handler: Arc<dyn Handler>,
    link_faults: LinkFaults,
    /// Logs the first message of an incompatible release.
    other_release: Arc<Once>,
}

impl Inbox {
    /// Creates an inbox for the node with the address `me`.
    pub fn new(me: Option<NodeIdentity>, handler: Arc<dyn Handler>) -> Self {
        Self {
            me,
            handler,
            link_faults: LinkFaults::default(),
            other_release: Arc::new(Once::new()),
        }
    }

    /// Enables fault injection.
    #[must_use]
    pub fn with_faults(mut self, link_faults: LinkFaults) -> Self {
        self.link_faults = link_faults;
        self
    }

    /// Call this whenever more bytes of a message have arrived.
    pub fn record_progress(&self, rpc: Rpc) {
        if matches!(rpc, Rpc::Append | Rpc::Snapshot) {
            self.handler.record_transfer_progress();
        }
    }

    /// Handles a message. A refused message changes nothing.
    ///
    /// # Errors
    /// This node belongs to no cluster yet, the envelope is malformed or for another node, the
    /// handler refuses the message, or fault injection drops it or its response.
    pub async fn receive(&self, sealed: Message) -> Result<Bytes, Refusal> {
        if sealed.rpc == Rpc::Control {
            return self
                .dispatch(PeerRef::Unknown, || {
                    self.handler.handle_control(sealed.body)
                })
                .await;
        }
        let Some(me) = self.me else {
            let why = "this node belongs to no cluster yet";
            return Err(Refusal::new(RefusalReason::NotReady, why));
        };
        self.check_release(&sealed.body)?;
        let (from, body) = envelope::open(me, &sealed.body)?;
        let message = Message { body, ..sealed };
        self.dispatch(PeerRef::Id(from), || self.handler.handle(from, message))
            .await
    }

    /// Checks the body of a request that opens a stream.
    ///
    /// # Errors
    /// It is not the version of this node's protocol.
    pub fn check_stream_version(&self, body: &[u8]) -> Result<(), Refusal> {
        self.check_release(body)?;
        if body != envelope::MAGIC {
            let why = "nodes open a stream here; clients write with POST /write or /escribir";
            return Err(Refusal::new(RefusalReason::Malformed, why));
        }
        Ok(())
    }

    fn check_release(&self, sealed: &[u8]) -> Result<(), Refusal> {
        if !envelope::is_of_other_release(sealed) {
            return Ok(());
        }
        self.other_release.call_once(|| {
            tracing::error!(
                event = "release_mismatch",
                "refusing the messages of a node: {}",
                envelope::OTHER_RELEASE
            );
        });
        Err(Refusal::new(
            RefusalReason::Malformed,
            envelope::OTHER_RELEASE,
        ))
    }

    /// Handles a message. Fault injection may delay or lose the message or its response. A lost
    /// message is not handled.
    async fn dispatch(
        &self,
        from: PeerRef<'_>,
        handle: impl FnOnce() -> BoxFuture<Result<Bytes, Refusal>>,
    ) -> Result<Bytes, Refusal> {
        let handling = pin!(async {
            self.link_faults.panic_if_injected();
            handle().await
        });
        // The message comes as a request, but its handler is a part of consensus.
        let handling = PanicPolicy::Abort.scope(handling);
        let exchange = self
            .link_faults
            .exchange_with_faults(MessageDirection::In, from, handling);
        if !self.link_faults.is_enabled() {
            return exchange.await;
        }
        // The exchange of a lost message never completes, so a timeout ends it.
        let lost = |_| {
            Refusal::new(
                RefusalReason::NotReady,
                "fault injection dropped this message",
            )
        };
        tokio::time::timeout(DROPPED_MESSAGE_TIMEOUT, exchange)
            .await
            .map_err(lost)?
    }
}
