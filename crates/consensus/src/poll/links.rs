//! A follower tests its links to the other followers. They carry no entries, so a leader does not
//! notice that they are down, but its successor needs them.
//!
//! A poll starts the tests that are due, and gets the results of earlier ones. It names only the
//! members that respond to the leader, so a node that was away does not return with broken links.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_tasks::OnError;
use bitacora_types::RaftId;

use super::Poller;
use crate::control::{Hello, Request as _, Response, send_control_request};

/// The least time between two tests of a link that works. A test costs a TLS handshake.
const TEST_INTERVAL: Duration = Duration::from_millis(2500);
/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A result is older than this only if no leader has polled this node for a while.
const RESULT_AGE_MAX: Duration = Duration::from_secs(10);
/// After so many failures in a row, a link is down. One proves little: a packet may be lost, or this
/// node may still have the former address of a node that has just been restarted.
const FAILURES_MAX: u32 = 2;

/// The tests of this node's links, by the member at the other end.
#[derive(Default)]
pub(super) struct LinkTests(BTreeMap<RaftId, LinkTest>);

#[derive(Default)]
struct LinkTest {
    /// When the last test began.
    started_at: Duration,
    is_running: bool,
    failures: u32,
    /// `None` until the link has worked, or is down.
    is_up: Option<bool>,
}

impl LinkTests {
    /// Forgets all links but those to `peers`, and returns the peers whose test must begin now.
    fn start_due(&mut self, peers: &BTreeSet<RaftId>, now: Duration) -> Vec<RaftId> {
        self.0
            .retain(|node, test| peers.contains(node) && now < test.started_at + RESULT_AGE_MAX);
        let mut due = Vec::new();
        for node in peers {
            if self.0.get(node).is_none_or(|test| test.is_due(now)) {
                let test = self.0.entry(*node).or_default();
                test.started_at = now;
                test.is_running = true;
                due.push(*node);
            }
        }
        due
    }

    /// Records the result of a test, unless its link was forgotten meanwhile.
    fn record(&mut self, node: RaftId, started_at: Duration, works: bool) {
        let test = self.0.get_mut(&node);
        let Some(test) = test.filter(|test| test.started_at == started_at) else {
            return;
        };
        test.is_running = false;
        test.failures = if works {
            0
        } else {
            test.failures.saturating_add(1)
        };
        if works || test.failures >= FAILURES_MAX {
            test.is_up = Some(works);
        }
    }

    fn results(&self) -> Vec<(u64, bool)> {
        let tests = self.0.iter();
        tests
            .filter_map(|(node, test)| Some((node.get(), test.is_up?)))
            .collect()
    }
}

impl LinkTest {
    fn is_due(&self, now: Duration) -> bool {
        let interval = if self.failures == 0 {
            TEST_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        !self.is_running && now >= self.started_at + interval
    }
}

impl Poller {
    /// Starts the tests of the links to `peers` that are due. Returns what is known about them.
    pub(super) fn test_links(&self, peers: &[u64]) -> Vec<(u64, bool)> {
        let status = self.raft.status();
        let members = status.members.iter().map(|member| member.node);
        let peers = members.filter(|node| peers.contains(&node.get())).collect();
        let now = self.raft.now();
        let due = lock(&self.inner.links).start_due(&peers, now);
        for node in due {
            let this = self.clone();
            // Cancel-safe: a test changes nothing on the other node.
            let test = async move {
                let works = this.can_reach(node).await;
                lock(&this.inner.links).record(node, now, works);
            };
            let tasks = &self.raft.context().tasks;
            tasks.spawn_until_stopped("link-test", OnError::Log, test);
        }
        lock(&self.inner.links).results()
    }

    /// Whether this node could lead the member `node`: votes need a call, and entries a new stream.
    async fn can_reach(&self, node: RaftId) -> bool {
        let status = self.raft.status();
        let Some(member) = status.member(node) else {
            return false;
        };
        let context = self.raft.context();
        let transport = &*context.transport;
        let (response, accepts_streams) = tokio::join!(
            biased;
            send_control_request(transport, &member.url, &Hello {}),
            transport.accepts_streams(&member.url, Hello::TIMEOUT),
        );
        let Ok(Response { responder, .. }) = response else {
            return false;
        };
        let cluster = context.me.cluster.to_string();
        accepts_streams && responder.is_member(node) && responder.cluster_id == Some(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: RaftId = RaftId::new(2);

    /// Runs the test that is due at `second`, and returns what the next poll learns.
    fn test_at(tests: &mut LinkTests, second: u64, works: bool) -> Vec<(u64, bool)> {
        let now = Duration::from_secs(second);
        let peers = BTreeSet::from([PEER]);
        assert_eq!(tests.start_due(&peers, now), [PEER]);
        assert_eq!(tests.start_due(&peers, now + TEST_INTERVAL), []);
        tests.record(PEER, now, works);
        tests.results()
    }

    #[test]
    fn one_lost_probe_changes_nothing() {
        let mut tests = LinkTests::default();
        assert_eq!(test_at(&mut tests, 1, false), []);
        assert_eq!(test_at(&mut tests, 2, true), [(2, true)]);
        assert_eq!(test_at(&mut tests, 5, false), [(2, true)]);
        assert_eq!(test_at(&mut tests, 6, true), [(2, true)]);
        assert_eq!(test_at(&mut tests, 9, false), [(2, true)]);
        assert_eq!(test_at(&mut tests, 10, false), [(2, false)]);
        assert_eq!(test_at(&mut tests, 11, true), [(2, true)]);
    }

    #[test]
    fn a_result_is_forgotten_if_it_is_old_or_its_member_was_away() {
        let mut tests = LinkTests::default();
        assert_eq!(test_at(&mut tests, 1, true), [(2, true)]);
        assert_eq!(test_at(&mut tests, 60, false), []);
        assert_eq!(test_at(&mut tests, 61, false), [(2, false)]);
        tests.start_due(&BTreeSet::new(), Duration::from_secs(62));
        assert_eq!(test_at(&mut tests, 63, false), []);
    }
}
