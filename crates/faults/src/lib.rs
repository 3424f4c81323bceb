//! Fault injection: the active faults of this node, the peers they affect, and their deadlines.
//!
//! Exists only if the node was started with `enable_faults`. The transport and the inbox of `peer`
//! call [`Faults::decide_delivery`] for each message. The log's disk ([`disk`]) calls
//! [`Faults::disk_delay`] for each sync. Each fault has a deadline, so it expires even if no one
//! can reach the node.
//!
//! # Invariants
//! - A fault is active until its deadline, and never longer.
//! - At most one fault of each kind is active. A new one replaces the old one.
//! - Without an active fault, no message is delayed or lost, and no sync takes longer.

pub mod disk;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::clock::Clock;
use bitacora_os::lock;
use bitacora_os::random::Random;
use bitacora_types::{NodeName, NodeUrl, RaftId, names};

names! {
    /// The kinds of faults.
    FaultKind {
        /// Messages to and from other nodes are lost.
        Disconnect = "disconnect",
        /// The whole process is suspended.
        Pause = "pause",
        /// Each sync of the log takes longer.
        SlowDisk = "slow-disk",
        /// Messages take longer.
        SlowPeer = "slow-peer",
        /// Some of the messages are lost.
        Drop = "drop",
        /// The process exits as after `kill -9`.
        Crash = "crash",
        /// A part of the node panics.
        Panic = "panic",
    }
}

names! {
    /// Where an injected panic happens.
    PanicSite {
        /// In each read or write of a client.
        Request = "request",
        /// The same, while the request holds a shared lock.
        Lock = "lock",
        /// In the next sync of the log.
        Log = "log",
        /// In the next message to or from another node.
        Consensus = "consensus",
    }
}

/// The direction of a message or a response, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageDirection {
    /// From another node to this one.
    In,
    /// From this node to another.
    Out,
}

impl MessageDirection {
    /// The direction of the response to a message in this direction.
    #[must_use]
    pub const fn opposite(self) -> Self {
        match self {
            Self::In => Self::Out,
            Self::Out => Self::In,
        }
    }
}

names! {
    /// The directions that a fault affects.
    Direction {
        /// From other nodes.
        In = "in",
        /// To other nodes.
        Out = "out",
        /// Both directions.
        Both = "both",
    }
}

impl Direction {
    const fn covers(self, direction: MessageDirection) -> bool {
        matches!(
            (self, direction),
            (Self::Both, _) | (Self::In, MessageDirection::In) | (Self::Out, MessageDirection::Out)
        )
    }
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub name: NodeName,
    pub node: RaftId,
    pub url: NodeUrl,
}

/// Another node, identified by what the caller knows of it.
#[derive(Debug, Clone, Copy)]
pub enum PeerRef<'a> {
    /// The node sent a message.
    Id(RaftId),
    /// The node is going to receive a message.
    Url(&'a NodeUrl),
    /// The node forwarded a client's request.
    Name(&'a str),
    /// Nothing is known of the node.
    Unknown,
}

/// The messages that a fault affects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Only messages of this node; `None`: of all nodes.
    pub peer: Option<Peer>,
    /// The direction of the messages.
    pub direction: Direction,
}

impl Link {
    fn covers(&self, direction: MessageDirection, other: PeerRef<'_>) -> bool {
        let matches_peer = self.peer.as_ref().is_none_or(|peer| match other {
            PeerRef::Id(id) => peer.node == id,
            PeerRef::Url(url) => peer.url == *url,
            PeerRef::Name(name) => peer.name.as_str() == name,
            PeerRef::Unknown => false,
        });
        matches_peer && self.direction.covers(direction)
    }
}

/// What a fault does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// All messages over the link are lost.
    Disconnect(Link),
    /// The process is suspended.
    Pause,
    /// Each sync of the log takes this much longer.
    SlowDisk(Duration),
    /// Messages over the link take this much longer.
    SlowPeer(Link, Duration),
    /// This percentage of the messages over the link is lost.
    Drop(Link, u8),
    /// The process exits immediately.
    Crash,
    /// The code at this site panics.
    Panic(PanicSite),
}

impl Effect {
    pub const fn kind(&self) -> FaultKind {
        match self {
            Self::Disconnect(_) => FaultKind::Disconnect,
            Self::Pause => FaultKind::Pause,
            Self::SlowDisk(_) => FaultKind::SlowDisk,
            Self::SlowPeer(..) => FaultKind::SlowPeer,
            Self::Drop(..) => FaultKind::Drop,
            Self::Crash => FaultKind::Crash,
            Self::Panic(_) => FaultKind::Panic,
        }
    }

    /// The link that it affects, if any.
    pub const fn link(&self) -> Option<&Link> {
        match self {
            Self::Disconnect(link) | Self::SlowPeer(link, _) | Self::Drop(link, _) => Some(link),
            Self::Pause | Self::SlowDisk(_) | Self::Crash | Self::Panic(_) => None,
        }
    }

    /// The delay that it causes, if any.
    pub const fn delay(&self) -> Option<Duration> {
        match self {
            Self::SlowDisk(delay) | Self::SlowPeer(_, delay) => Some(*delay),
            Self::Disconnect(_) | Self::Pause | Self::Drop(..) | Self::Crash | Self::Panic(_) => {
                None
            }
        }
    }

    /// Where it panics, if it is of kind [`FaultKind::Panic`].
    pub const fn panic_site(&self) -> Option<PanicSite> {
        if let Self::Panic(site) = self {
            Some(*site)
        } else {
            None
        }
    }

    /// The percentage of lost messages, if it is of kind [`FaultKind::Drop`].
    pub const fn drop_percent(&self) -> Option<u8> {
        if let Self::Drop(_, percent) = self {
            Some(*percent)
        } else {
            None
        }
    }
}

/// An active fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveFault {
    /// What it does.
    pub effect: Effect,
    /// How long it is still active.
    pub remaining: Duration,
}

/// What happens to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// It never arrives, and the sender gets no error.
    Lost,
    /// It arrives after this time.
    After(Duration),
}

/// The faults of one node. Clones share the same faults.
#[derive(Clone)]
pub struct Faults(Arc<FaultTable>);

struct FaultTable {
    clock: Arc<dyn Clock>,
    random: Random,
    by_kind: Mutex<BTreeMap<FaultKind, ScheduledFault>>,
    next_number: AtomicU64,
}

struct ScheduledFault {
    number: u64,
    effect: Effect,
    /// On the monotonic clock.
    deadline: Duration,
}

impl Faults {
    /// Starts without any fault.
    pub fn new(clock: Arc<dyn Clock>, random: Random) -> Self {
        Self(Arc::new(FaultTable {
            clock,
            random,
            by_kind: Mutex::default(),
            next_number: AtomicU64::new(0),
        }))
    }

    /// Starts a fault and replaces an active one of the same kind. Returns its number, for
    /// [`Faults::time_remaining`].
    pub fn inject(&self, effect: Effect, duration: Duration) -> u64 {
        let deadline = self.0.clock.monotonic().saturating_add(duration);
        let number = self.0.next_number.fetch_add(1, Ordering::Relaxed);
        lock(&self.0.by_kind).insert(
            effect.kind(),
            ScheduledFault {
                number,
                effect,
                deadline,
            },
        );
        number
    }

    /// How long the fault with this number is still active; `None` if it has ended or was replaced.
    pub fn time_remaining(&self, number: u64) -> Option<Duration> {
        let now = self.0.clock.monotonic();
        let by_kind = lock(&self.0.by_kind);
        let fault = by_kind.values().find(|fault| fault.number == number)?;
        fault
            .deadline
            .checked_sub(now)
            .filter(|remaining| !remaining.is_zero())
    }

    /// Clears all faults and returns those that were active.
    pub fn clear(&self) -> Vec<ActiveFault> {
        let cleared = self.active();
        lock(&self.0.by_kind).clear();
        cleared
    }

    /// The active faults, ordered by kind.
    pub fn active(&self) -> Vec<ActiveFault> {
        let now = self.0.clock.monotonic();
        let mut by_kind = lock(&self.0.by_kind);
        by_kind.retain(|_, fault| fault.deadline > now);
        let active = |fault: &ScheduledFault| ActiveFault {
            effect: fault.effect.clone(),
            remaining: fault.deadline.saturating_sub(now),
        };
        by_kind.values().map(active).collect()
    }

    /// Decides whether a message or a response is lost or delayed.
    pub fn decide_delivery(&self, direction: MessageDirection, other: PeerRef<'_>) -> Delivery {
        let mut delay = Duration::ZERO;
        for ActiveFault { effect, .. } in self.active() {
            let is_affected = effect
                .link()
                .is_some_and(|link| link.covers(direction, other));
            if !is_affected {
                continue;
            }
            match effect {
                Effect::Disconnect(_) => return Delivery::Lost,
                Effect::Drop(_, percent) if self.is_lost(percent) => return Delivery::Lost,
                Effect::SlowPeer(_, latency) => delay = delay.saturating_add(latency),
                Effect::Drop(..)
                | Effect::Pause
                | Effect::SlowDisk(_)
                | Effect::Crash
                | Effect::Panic(_) => {}
            }
        }
        Delivery::After(delay)
    }

    fn is_lost(&self, percent: u8) -> bool {
        self.0.random.next_u64() % 100 < u64::from(percent)
    }

    /// The delay to add to a sync of the log that ends now. During a pause, the sync ends when the
    /// pause ends, because the whole process is suspended.
    pub fn disk_delay(&self) -> Duration {
        let delay = |active: ActiveFault| match active.effect {
            Effect::SlowDisk(latency) => latency.min(active.remaining),
            Effect::Pause => active.remaining,
            Effect::Disconnect(_)
            | Effect::SlowPeer(..)
            | Effect::Drop(..)
            | Effect::Crash
            | Effect::Panic(_) => Duration::ZERO,
        };
        self.active()
            .into_iter()
            .map(delay)
            .max()
            .unwrap_or_default()
    }

    /// Called at each [`PanicSite`].
    ///
    /// # Panics
    /// If a fault for this site is active.
    #[expect(clippy::panic, reason = "the panic is the fault")]
    pub fn panic_if_injected(&self, site: PanicSite) {
        let is_injected = self
            .active()
            .iter()
            .any(|active| active.effect == Effect::Panic(site));
        if is_injected {
            let _locked = (site == PanicSite::Lock).then(|| lock(&self.0.by_kind));
            panic!("injected panic in: {}", site.as_str());
        }
    }

    /// How long the process is still suspended.
    pub fn pause_remaining(&self) -> Duration {
        let pause = self
            .active()
            .into_iter()
            .find(|active| active.effect == Effect::Pause);
        pause.map_or(Duration::ZERO, |active| active.remaining)
    }
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::ManualClock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const NOW: Delivery = Delivery::After(Duration::ZERO);

    fn setup() -> (Arc<ManualClock>, Faults) {
        let clock = Arc::new(ManualClock::default());
        (clock.clone(), Faults::new(clock, Random::from_seed(7)))
    }

    fn peer(number: u64) -> Peer {
        Peer {
            name: format!("node{number}").parse().unwrap(),
            node: RaftId::new(number),
            url: format!("http://node{number}:5000").parse().unwrap(),
        }
    }

    fn link(peer: Option<Peer>, direction: Direction) -> Link {
        Link { peer, direction }
    }

    fn all_peers() -> Link {
        link(None, Direction::Both)
    }

    #[test]
    fn nothing_is_delayed_without_a_fault() {
        let (_, faults) = setup();
        assert_eq!(faults.active(), []);
        assert_eq!(
            faults.decide_delivery(MessageDirection::In, PeerRef::Unknown),
            NOW
        );
        assert_eq!(
            (faults.disk_delay(), faults.pause_remaining()),
            (Duration::ZERO, Duration::ZERO)
        );
    }

    #[test]
    fn a_fault_expires_at_its_deadline() {
        let (clock, faults) = setup();
        faults.inject(Effect::Disconnect(all_peers()), SECOND * 10);
        clock.advance(SECOND * 9);
        assert_eq!(
            faults.decide_delivery(MessageDirection::Out, PeerRef::Id(RaftId::new(2))),
            Delivery::Lost
        );
        let remaining: Vec<_> = faults
            .active()
            .into_iter()
            .map(|active| active.remaining)
            .collect();
        assert_eq!(remaining, [SECOND]);
        clock.advance(SECOND);
        assert_eq!(
            faults.decide_delivery(MessageDirection::Out, PeerRef::Id(RaftId::new(2))),
            NOW
        );
        assert_eq!(faults.active(), []);
    }

    #[test]
    fn a_fault_replaces_only_one_of_the_same_kind() {
        let (clock, faults) = setup();
        let former = faults.inject(Effect::Disconnect(all_peers()), SECOND * 60);
        let slow = faults.inject(Effect::SlowDisk(SECOND), SECOND * 60);
        faults.inject(
            Effect::Disconnect(link(Some(peer(2)), Direction::Both)),
            SECOND,
        );
        assert_eq!(faults.active().len(), 2);
        assert_eq!(
            (faults.time_remaining(former), faults.time_remaining(slow)),
            (None, Some(SECOND * 60))
        );
        assert_eq!(
            faults.decide_delivery(MessageDirection::Out, PeerRef::Name("node3")),
            NOW
        );
        assert_eq!(
            faults.decide_delivery(MessageDirection::Out, PeerRef::Name("node2")),
            Delivery::Lost
        );
        clock.advance(SECOND);
        let kinds: Vec<_> = faults
            .active()
            .iter()
            .map(|active| active.effect.kind())
            .collect();
        assert_eq!(kinds, [FaultKind::SlowDisk]);
    }

    #[test]
    fn clear_returns_the_active_faults() {
        let (_, faults) = setup();
        faults.inject(Effect::Pause, SECOND);
        faults.inject(Effect::SlowDisk(SECOND), SECOND);
        let kinds: Vec<_> = faults
            .clear()
            .iter()
            .map(|active| active.effect.kind())
            .collect();
        assert_eq!(kinds, [FaultKind::Pause, FaultKind::SlowDisk]);
        assert_eq!(faults.clear(), []);
    }

    #[test]
    fn disconnect_matches_a_peer_by_id_url_or_name() {
        let (_, faults) = setup();
        faults.inject(
            Effect::Disconnect(link(Some(peer(2)), Direction::Both)),
            SECOND,
        );
        let two = peer(2);
        let three = peer(3);
        for other in [
            PeerRef::Id(two.node),
            PeerRef::Url(&two.url),
            PeerRef::Name(two.name.as_str()),
        ] {
            assert_eq!(
                faults.decide_delivery(MessageDirection::In, other),
                Delivery::Lost,
                "{other:?}"
            );
        }
        for other in [
            PeerRef::Id(three.node),
            PeerRef::Url(&three.url),
            PeerRef::Unknown,
        ] {
            assert_eq!(
                faults.decide_delivery(MessageDirection::In, other),
                NOW,
                "{other:?}"
            );
        }
    }

    #[test]
    fn one_way_disconnect_leaves_the_other_direction_open() {
        let (_, faults) = setup();
        faults.inject(Effect::Disconnect(link(None, Direction::Out)), SECOND);
        assert_eq!(
            faults.decide_delivery(MessageDirection::Out, PeerRef::Unknown),
            Delivery::Lost
        );
        assert_eq!(
            faults.decide_delivery(MessageDirection::In, PeerRef::Unknown),
            NOW
        );
        faults.inject(Effect::Disconnect(link(None, Direction::In)), SECOND);
        assert_eq!(
            faults.decide_delivery(MessageDirection::Out, PeerRef::Unknown),
            NOW
        );
        assert_eq!(
            faults.decide_delivery(MessageDirection::In, PeerRef::Unknown),
            Delivery::Lost
        );
    }

    #[test]
    fn drop_loses_the_given_percentage_of_messages() {
        let (_, faults) = setup();
        let lost = |percent| {
            faults.inject(Effect::Drop(all_peers(), percent), SECOND);
            let deliveries =
                (0..10_000).map(|_| faults.decide_delivery(MessageDirection::In, PeerRef::Unknown));
            deliveries
                .filter(|delivery| *delivery == Delivery::Lost)
                .count()
        };
        assert!((2_700..3_300).contains(&lost(30)), "{}", lost(30));
        assert_eq!((lost(0), lost(100)), (0, 10_000));
    }

    #[test]
    fn slow_peer_delays_messages_and_drop_takes_precedence() {
        let (_, faults) = setup();
        faults.inject(Effect::SlowPeer(all_peers(), SECOND), SECOND * 9);
        assert_eq!(
            faults.decide_delivery(MessageDirection::In, PeerRef::Unknown),
            Delivery::After(SECOND)
        );
        faults.inject(Effect::Drop(all_peers(), 100), SECOND * 9);
        assert_eq!(
            faults.decide_delivery(MessageDirection::In, PeerRef::Unknown),
            Delivery::Lost
        );
    }

    #[test]
    fn disk_delay_is_capped_by_the_deadline_and_includes_pauses() {
        let (clock, faults) = setup();
        faults.inject(Effect::SlowDisk(SECOND * 2), SECOND * 3);
        assert_eq!(faults.disk_delay(), SECOND * 2);
        clock.advance(SECOND * 2);
        assert_eq!(faults.disk_delay(), SECOND);
        faults.inject(Effect::Pause, SECOND * 5);
        assert_eq!(
            (faults.disk_delay(), faults.pause_remaining()),
            (SECOND * 5, SECOND * 5)
        );
    }
}
