//! A human-readable log of peer traffic: writes, responses, votes, heartbeats, lost peers.
//!
//! With `ES_LIDER` the lines are in Spanish, at `info`. Otherwise they are in English, and most are
//! at `debug`. `event` has the texts.
//!
//! # Invariants
//! - A line names keys, never values.
//! - At most `LINES_MAX` lines about writes are logged in a second. Under more load, one
//!   summary per second replaces them.
//! - A peer that stops responding causes one warning, a reminder every `REMINDER_INTERVAL`,
//!   and one line when it responds again.

mod command_summary;
mod event;

use std::collections::BTreeMap;
use std::mem::replace;
use std::sync::Mutex;
use std::time::Duration;

use bitacora_config::LogLanguage;
use bitacora_os::lock;
use bitacora_peer::PeerError;
use bitacora_types::{NodeName, RaftId, Term};
use tracing::Level;
use tracing::level_filters::LevelFilter;

pub use self::event::{Event, EventTotals, Heartbeats, Peer};

use super::status::{Role, Status};

/// The most lines about writes in one second: about ten writes on a leader of three nodes.
const LINES_MAX: u64 = 40;
const SUMMARY_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_LINE_INTERVAL: Duration = Duration::from_secs(5);
/// A peer is lost when a heartbeat to it has failed, and none has succeeded for this long since.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// Time between two warnings about the same outage.
pub(super) const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// The transcript of one node. Times are on its monotonic clock.
pub struct Transcript {
    language: LogLanguage,
    writes: Mutex<Throttle>,
    heartbeats: Mutex<HeartbeatCounts>,
    outages: Mutex<BTreeMap<RaftId, Outage>>,
}

impl Transcript {
    /// Creates a transcript that logs with `tracing`.
    pub fn new(language: LogLanguage) -> Self {
        Self {
            language,
            writes: Mutex::default(),
            heartbeats: Mutex::default(),
            outages: Mutex::default(),
        }
    }

    /// Whether single messages may be logged. If not, the caller need not prepare their events.
    pub fn is_detailed(&self) -> bool {
        self.language == LogLanguage::Spanish || LevelFilter::current() >= Level::DEBUG
    }

    /// Logs an event, or counts it for the next summary.
    pub fn log(&self, event: &Event<'_>) {
        let level = event.level();
        if level == Level::DEBUG {
            let is_admitted = self.is_detailed() && lock(&self.writes).admit(event);
            if !is_admitted {
                return;
            }
        }
        let name = event.name();
        let peer = event.peer().map(NodeName::as_str);
        let term = event.term().map(Term::get);
        match (self.language, level) {
            (LogLanguage::Spanish, Level::WARN) => tracing::warn!("{}", event.spanish()),
            (LogLanguage::Spanish, _) => tracing::info!("{}", event.spanish()),
            (_, Level::WARN) => tracing::warn!(event = name, peer, term, "{}", event.english()),
            (_, Level::INFO) => tracing::info!(event = name, peer, term, "{}", event.english()),
            // A target of its own, so that a log filter can show the writes without these lines.
            _ if event.is_about_heartbeats() => {
                let text = event.english();
                tracing::debug!(target: "bitacora_consensus::heartbeats", event = name, "{text}");
            }
            _ => tracing::debug!(event = name, peer, term, "{}", event.english()),
        }
    }

    /// Records the result of a heartbeat that this node has sent as the leader.
    pub(crate) fn record_heartbeat_sent(
        &self,
        peer: Peer<'_>,
        error: Option<&PeerError>,
        now: Duration,
    ) {
        if self.is_detailed() {
            let mut heartbeats = lock(&self.heartbeats);
            let counts = heartbeats.sent.entry(peer.name.clone()).or_default();
            counts.sent += 1;
            counts.acknowledged += u64::from(error.is_none());
        }
        if let Some(error) = error {
            let mut outages = lock(&self.outages);
            let outage = outages.entry(peer.node).or_insert_with(|| Outage {
                since: now,
                warned_at: None,
                error: error.clone(),
            });
            outage.error = error.clone();
            return;
        }
        // The end of an outage is logged only if the outage itself was.
        let ended = lock(&self.outages).remove(&peer.node);
        if let Some(outage) = ended.filter(|outage| outage.warned_at.is_some()) {
            self.log(&Event::PeerBack {
                peer,
                after: now.saturating_sub(outage.since),
            });
        }
    }

    /// Logs the summaries that are due. `received` counts all heartbeats that this node has got.
    pub(crate) fn tick(&self, status: &Status, received: u64, now: Duration) {
        let totals = lock(&self.writes).end_interval(now);
        if let Some(totals) = totals {
            self.log(&Event::Summary(totals));
        }
        self.log_heartbeats(status, received, now);
    }

    /// Warns about lost followers, and forgets the outages of nodes that this one no longer leads.
    pub(crate) fn warn_about_outages(&self, status: &Status, now: Duration) {
        lock(&self.outages).retain(|node, outage| {
            if status.role != Role::Leader {
                return false;
            }
            let Some(follower) = status.member(*node) else {
                return false;
            };
            if let Some(warning) = outage.warning(follower.into(), now) {
                self.log(&warning);
            }
            true
        });
    }

    /// Logs the heartbeats of the current period when it ends. A new leader starts a new period,
    /// and the counts of the unfinished one are dropped. `received` is the running total of the
    /// heartbeats that this node has received.
    fn log_heartbeats(&self, status: &Status, received: u64, now: Duration) {
        let mut heartbeats = lock(&self.heartbeats);
        let period = now.saturating_sub(heartbeats.since);
        let is_same_leader = heartbeats.leader == status.leader;
        if is_same_leader && period < HEARTBEAT_LINE_INTERVAL {
            return;
        }
        let next = HeartbeatCounts {
            since: now,
            leader: status.leader,
            sent: BTreeMap::new(),
            received,
        };
        let ended = replace(&mut *heartbeats, next);
        if !is_same_leader {
            return;
        }
        let Some(leader) = status.leader() else {
            return;
        };

        if !ended.sent.is_empty() {
            self.log(&Event::HeartbeatsSent {
                peers: &ended.sent,
                period,
            });
        } else if received > ended.received {
            self.log(&Event::HeartbeatsReceived {
                leader: &leader.name,
                count: received - ended.received,
                period,
            });
        }
    }
}

/// The heartbeats of the period that began at `since`.
#[derive(Default)]
struct HeartbeatCounts {
    since: Duration,
    /// The counts start again when it changes.
    leader: Option<RaftId>,
    sent: BTreeMap<NodeName, Heartbeats>,
    /// The node's count of received heartbeats at `since`.
    received: u64,
}

/// Heartbeats to one peer that have failed one after the other.
struct Outage {
    since: Duration,
    warned_at: Option<Duration>,
    /// The newest error.
    error: PeerError,
}

impl Outage {
    /// The warning or reminder that is due now, if any. It then counts as logged.
    fn warning<'a>(&'a mut self, peer: Peer<'a>, now: Duration) -> Option<Event<'a>> {
        let due = self
            .warned_at
            .map_or(self.since + LOST_AFTER, |at| at + REMINDER_INTERVAL);
        if now < due {
            return None;
        }
        let is_reminder = self.warned_at.replace(now).is_some();
        Some(Event::PeerLost {
            peer,
            error: &self.error,
            since: now.saturating_sub(self.since),
            is_reminder,
        })
    }
}

/// Limits the lines about writes.
#[derive(Default)]
struct Throttle {
    since: Duration,
    /// Events in this interval, logged or not.
    events: u64,
    /// Whether the last interval had too many events. Then this one logs none.
    is_busy: bool,
    omitted: EventTotals,
}

impl Throttle {
    /// Whether the event gets a line of its own.
    fn admit(&mut self, event: &Event<'_>) -> bool {
        let omitted = match event {
            Event::WriteReceived(_) => &mut self.omitted.writes,
            Event::Confirmations { .. } => &mut self.omitted.committed,
            Event::WriteFailed { .. } | Event::NotLeader(_) => &mut self.omitted.failed,
            Event::Response { .. } => &mut self.omitted.responses,
            Event::ReplicationFailed { .. } => &mut self.omitted.errors,
            Event::Replicated { .. } => &mut self.omitted.replicated,
            _ => return true,
        };
        self.events += 1;
        let is_logged = !self.is_busy && self.events <= LINES_MAX;
        if !is_logged {
            *omitted += 1;
        }
        is_logged
    }

    /// If the interval is over, starts the next one, and returns what was omitted.
    fn end_interval(&mut self, now: Duration) -> Option<EventTotals> {
        if now.saturating_sub(self.since) < SUMMARY_INTERVAL {
            return None;
        }
        let next = Self {
            since: now,
            is_busy: self.events > LINES_MAX,
            ..Self::default()
        };
        let omitted = replace(self, next).omitted;
        (omitted != EventTotals::default()).then_some(omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn under_load_one_summary_per_second_replaces_the_lines_until_the_load_ends() {
        let mut throttle = Throttle::default();
        let mut second = |number, events| {
            let logged = (0..events)
                .filter(|_| throttle.admit(&Event::NotLeader(None)))
                .count();
            (
                logged as u64,
                throttle
                    .end_interval(seconds(number))
                    .map(|totals| totals.failed),
            )
        };
        assert_eq!(second(1, LINES_MAX), (LINES_MAX, None));
        assert_eq!(second(2, 1000), (LINES_MAX, Some(1000 - LINES_MAX)));
        assert_eq!(second(3, 1000), (0, Some(1000)));
        assert_eq!(second(4, 2), (0, Some(2)));
        assert_eq!(second(5, 2), (2, None));
    }

    #[test]
    fn an_outage_has_one_warning_and_then_reminders() {
        let name = "node2".parse().unwrap();
        let url = "http://node2:5000".parse().unwrap();
        let peer = Peer {
            node: RaftId::new(2),
            name: &name,
            url: &url,
        };
        let error = PeerError::Timeout(seconds(1));
        let mut outage = Outage {
            since: seconds(0),
            warned_at: None,
            error,
        };
        let warning = |at| Some((at, outage.warning(peer, seconds(at))?.name()));
        let warnings: Vec<_> = (0..70).filter_map(warning).collect();
        assert_eq!(
            warnings,
            [
                (1, "peer_lost"),
                (31, "peer_still_lost"),
                (61, "peer_still_lost")
            ]
        );
    }
}
