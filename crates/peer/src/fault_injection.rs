//! Fault injection for peer messages: delays and drops.
//!
//! Used only when fault injection is enabled: by `node` around the real transport, by the inbox and
//! by the proxy. As in a real network, the sender gets no error for a lost message and waits until
//! its deadline. A message and its response travel in opposite directions. A fault in one direction
//! therefore loses the messages of one node and the responses of the other.
//! [`Faults::decide_delivery`] selects the messages.

use std::sync::Arc;
use std::time::Duration;

use bitacora_faults::{Delivery, Faults, MessageDirection, PanicSite, PeerRef};
use bitacora_types::NodeUrl;
use bytes::Bytes;

use super::{BoxFuture, Message, PeerError, Transport, with_timeout};

/// The faults between this node and other nodes, if fault injection is enabled.
#[derive(Clone, Default)]
pub struct LinkFaults(Option<Faults>);

impl LinkFaults {
    /// Without `faults`, messages are neither delayed nor lost.
    pub fn new(faults: Option<Faults>) -> Self {
        Self(faults)
    }

    /// Whether fault injection is enabled.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Panics if a fault for [`PanicSite::Consensus`] is active.
    pub(super) fn panic_if_injected(&self) {
        if let Some(faults) = &self.0 {
            faults.panic_if_injected(PanicSite::Consensus);
        }
    }

    /// Passes a message on and its response back. Fault injection may delay or lose both. The
    /// message goes in `direction`, and `work` handles it.
    pub async fn exchange_with_faults<T>(
        &self,
        direction: MessageDirection,
        other: PeerRef<'_>,
        work: impl Future<Output = T>,
    ) -> T {
        self.delay_or_drop(direction, other).await;
        let response = work.await;
        self.delay_or_drop(direction.opposite(), other).await;
        response
    }

    /// Waits as long as fault injection delays a message; without end if the message is lost.
    async fn delay_or_drop(&self, direction: MessageDirection, other: PeerRef<'_>) {
        let Some(faults) = &self.0 else { return };
        match faults.decide_delivery(direction, other) {
            Delivery::Lost => std::future::pending().await,
            Delivery::After(Duration::ZERO) => {}
            Delivery::After(delay) => tokio::time::sleep(delay).await,
        }
    }
}

/// A transport with injected faults.
pub struct FaultyTransport {
    inner: Arc<dyn Transport>,
    link_faults: LinkFaults,
}

impl FaultyTransport {
    /// Adds the faults to `inner`.
    pub fn new(inner: Arc<dyn Transport>, faults: Faults) -> Self {
        Self {
            inner,
            link_faults: LinkFaults::new(Some(faults)),
        }
    }
}

impl Transport for FaultyTransport {
    fn call(
        &self,
        to: &NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> BoxFuture<Result<Bytes, PeerError>> {
        let inner = self.inner.clone();
        let link_faults = self.link_faults.clone();
        let to = to.clone();
        Box::pin(async move {
            link_faults.panic_if_injected();
            let call = async { inner.call(&to, message, timeout).await };
            with_timeout(
                timeout,
                link_faults.exchange_with_faults(MessageDirection::Out, PeerRef::Url(&to), call),
            )
            .await
        })
    }

    fn accepts_streams(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool> {
        // Injected faults affect messages, and this sends none.
        self.inner.accepts_streams(to, timeout)
    }

    fn refresh_addresses(&self, nodes: &[NodeUrl]) {
        self.inner.refresh_addresses(nodes);
    }

    fn refuses_connections(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool> {
        let inner = self.inner.clone();
        let link_faults = self.link_faults.clone();
        let to = to.clone();
        Box::pin(async move {
            let probe = async { inner.refuses_connections(&to, timeout).await };
            let probe =
                link_faults.exchange_with_faults(MessageDirection::Out, PeerRef::Url(&to), probe);
            tokio::time::timeout(timeout, probe).await.unwrap_or(false)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bitacora_faults::{Direction, Effect, Link};
    use bitacora_os::fake::ManualClock;
    use bitacora_os::random::Random;

    use super::*;
    use crate::Rpc;

    const SECOND: Duration = Duration::from_secs(1);

    /// Handles every message at once and counts them.
    #[derive(Default)]
    struct EchoTransport(AtomicUsize);

    impl Transport for EchoTransport {
        fn call(
            &self,
            _: &NodeUrl,
            message: Message,
            _: Duration,
        ) -> BoxFuture<Result<Bytes, PeerError>> {
            self.0.fetch_add(1, Ordering::SeqCst);
            Box::pin(std::future::ready(Ok(message.body)))
        }

        fn refuses_connections(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(true))
        }
    }

    struct Rig {
        remote: Arc<EchoTransport>,
        faults: Faults,
        transport: FaultyTransport,
    }

    fn rig() -> Rig {
        let faults = Faults::new(Arc::new(ManualClock::default()), Random::from_seed(3));
        let remote = Arc::new(EchoTransport::default());
        let transport = FaultyTransport::new(remote.clone(), faults.clone());
        Rig {
            remote,
            faults,
            transport,
        }
    }

    impl Rig {
        async fn call(&self) -> (Result<Bytes, PeerError>, Duration, usize) {
            let to = "http://node2:5000".parse().unwrap();
            let before = tokio::time::Instant::now();
            let message = Message::new(Rpc::Heartbeat, Bytes::from_static(b"hi"));
            let response = self.transport.call(&to, message, SECOND).await;
            (
                response,
                before.elapsed(),
                self.remote.0.load(Ordering::SeqCst),
            )
        }
    }

    fn link(direction: Direction) -> Link {
        Link {
            peer: None,
            direction,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_fault_a_call_goes_through_at_once() {
        let (response, elapsed, arrived) = rig().call().await;
        assert_eq!(
            (response, elapsed, arrived),
            (Ok(Bytes::from_static(b"hi")), Duration::ZERO, 1)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_cannot_go_out_arrives_nowhere_and_times_out() {
        let rig = rig();
        rig.faults
            .inject(Effect::Disconnect(link(Direction::Out)), SECOND * 60);
        assert_eq!(
            rig.call().await,
            (Err(PeerError::Timeout(SECOND)), SECOND, 0)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_response_times_out_although_the_request_arrived() {
        let rig = rig();
        rig.faults
            .inject(Effect::Disconnect(link(Direction::In)), SECOND * 60);
        assert_eq!(
            rig.call().await,
            (Err(PeerError::Timeout(SECOND)), SECOND, 1)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn request_and_response_are_each_delayed() {
        let rig = rig();
        let delay = Duration::from_millis(300);
        rig.faults
            .inject(Effect::SlowPeer(link(Direction::Both), delay), SECOND * 60);
        let (response, elapsed, _) = rig.call().await;
        assert_eq!((response.is_ok(), elapsed), (true, delay * 2));
        let delay = Duration::from_millis(600);
        rig.faults
            .inject(Effect::SlowPeer(link(Direction::Both), delay), SECOND * 60);
        assert_eq!(rig.call().await.0, Err(PeerError::Timeout(SECOND)));
        let odd = PeerError::Timeout(Duration::from_nanos(748_883_937));
        assert_eq!(odd.to_string(), "no response within 748 ms");
    }
}
