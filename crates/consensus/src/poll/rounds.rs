//! A leader's rounds of polls.
//!
//! # Invariants
//! - Each member has at most one poll in flight, however many callers request a round.
//! - A member that hangs delays no poll of another one. An empty node listens for that poll.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bitacora_api_types::HealthProblem;
use bitacora_os::lock;
use bitacora_peer::PeerError;
use bitacora_tasks::OnError;
use bitacora_types::{RaftId, whole_ms};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use super::{Poller, ROUND_INTERVAL};
use crate::control::{Call, Poll, send_control_request};
use crate::followers::{PollFailure, PollResult};
use crate::status::{Member, Role, Status};

impl Poller {
    /// Begins the next round at once.
    pub(crate) fn request_round(&self) {
        self.inner.round_requested.notify_one();
    }

    /// Begins the next round at once, and waits until it has ended for `nodes`, or for `wait_max`.
    /// Returns the time of the request.
    pub(crate) async fn await_round(&self, nodes: &[RaftId], wait_max: Duration) -> Duration {
        let requested_at = self.raft.now();
        self.request_round();
        let followers = self.raft.followers();
        let has_ended = |node: &RaftId| followers.poll_outcome(*node, requested_at).is_some();
        let mut polls = self.inner.poll_ended.subscribe();
        // The caller sees which polls have not ended.
        let _ = timeout(wait_max, polls.wait_for(|()| nodes.iter().all(has_ended))).await;
        requested_at
    }

    pub(crate) fn spawn_rounds(&self) {
        let tasks = &self.raft.context().tasks;
        tasks.spawn_until_stopped("poll", OnError::StopNode, self.clone().run_rounds());
    }

    /// Cancel-safe: the results are only kept in memory.
    async fn run_rounds(self) {
        let mut polls = FuturesUnordered::new();
        let mut in_flight = BTreeSet::new();
        loop {
            let status = self.raft.status();
            let mut due = self.members_to_poll(&status);
            let mut next_round = pin!(self.wait_for_next_round(&status));
            loop {
                let is_idle = |member: &mut Arc<Member>| in_flight.insert(member.node);
                for member in due.extract_if(.., is_idle) {
                    polls.push(self.poll_member(member));
                }
                // Both branches are cancel-safe.
                tokio::select! {
                    biased;
                    Some(node) = polls.next() => in_flight.remove(&node),
                    () = &mut next_round => break,
                };
            }
        }
    }

    fn members_to_poll(&self, status: &Status) -> Vec<Arc<Member>> {
        if status.role != Role::Leader {
            self.raft.followers().clear_poll_results();
            return Vec::new();
        }
        let me = self.raft.context().me.node;
        let others = status.members.iter().filter(|member| member.node != me);
        others.cloned().collect()
    }

    /// Waits until the round after the one that has begun with `status` is due.
    async fn wait_for_next_round(&self, status: &Status) {
        // A new leader polls at once: until then, it would take all members for healthy.
        let polled_term = (status.role == Role::Leader).then_some(status.term);
        let is_elected = |now: &Status| now.role == Role::Leader && Some(now.term) != polled_term;
        let deadline = Instant::now() + self.round_interval(status);
        // Both branches are cancel-safe.
        tokio::select! {
            biased;
            () = self.inner.round_requested.notified() => {}
            _ = self.raft.wait_for_leader(deadline, is_elected) => {}
        }
    }

    /// A member that stops may be back in a moment, and must not count as stopping then.
    fn round_interval(&self, status: &Status) -> Duration {
        let is_any_stopping = status
            .members
            .iter()
            .filter_map(|member| self.raft.followers().health(member.node))
            .any(|health| health.has(HealthProblem::Stopping));
        if is_any_stopping {
            self.raft.timing().heartbeat_interval.min(ROUND_INTERVAL)
        } else {
            ROUND_INTERVAL
        }
    }

    /// Polls a member, and records the result. Returns its id.
    async fn poll_member(&self, member: Arc<Member>) -> RaftId {
        let followers = self.raft.followers();
        let sent_at = self.raft.now();
        let result = self.request_report(&member, sent_at).await;
        // Until its silence shows that it has stopped, a member must not look healthy again.
        let silence = self.raft.since_last_contact(member.node);
        if result.is_err() && silence.is_none_or(|silence| silence >= self.raft.leader_lease()) {
            followers.forget_stopping(member.node);
        }
        let result = result.map_err(|error| PollFailure {
            sent_at,
            // A timeout, a refusal or a broken connection does not prove that the process is gone.
            is_absent: matches!(error, PeerError::Unreachable(_)),
        });
        followers.record_poll(member.node, result);
        self.inner.poll_ended.send_replace(());
        member.node
    }

    /// # Errors
    /// The member has not responded. If another node has responded at its address, the error is
    /// [`PeerError::Unreachable`].
    async fn request_report(
        &self,
        member: &Member,
        sent_at: Duration,
    ) -> Result<PollResult, PeerError> {
        let context = self.raft.context();
        let request = self.poll_for(member);
        let response = send_control_request(&*context.transport, &member.url, &request).await?;
        if !response.responder.is_member(member.node) {
            return Err(PeerError::unreachable("another node has its address"));
        }
        let report = response.body;
        self.record_announcement(report.shared_backup_dir);
        let now_ms = whole_ms(context.os.clock.monotonic());
        let links = report.links.into_iter();
        Ok(PollResult {
            sent_at,
            health: report.health,
            links: links.map(|(to, is_up)| (RaftId::new(to), is_up)).collect(),
            disk: report.disk,
            awaited: report.awaited,
            erasure: report.erasure,
            history_limits: report.history_limits,
            declared_tokens: report.declared_tokens.map(Arc::new),
            // What the member's wall clock showed when this node's monotonic clock was zero.
            clock_origin_unix_ms: report
                .wall_unix_ms
                .map(|theirs| theirs.saturating_sub(now_ms)),
        })
    }

    fn poll_for(&self, member: &Member) -> Poll {
        let status = self.raft.status();
        let me = self.raft.context().me;
        let cutoffs = self.raft.storage().cutoffs();
        let others = status.members.iter().map(|other| other.node);
        let peers = others
            .filter(|other| ![me.node, member.node].contains(other))
            .filter(|other| !self.raft.followers().has_missed_poll(*other));
        Poll {
            cluster_id: me.cluster.to_string(),
            cutoff: cutoffs.spared.last_changes.get(),
            records_cutoff: cutoffs.records.get(),
            clock: Some(self.leader_clock(&status)),
            call: Call::new(&status, me.node, member),
            has_majority: status.is_leader_with_quorum(self.raft.leader_lease()),
            shared_backup_dir: lock(&self.inner.shared_backup_dir).clone(),
            released: self.log_cleaning.released(),
            peers: peers.map(RaftId::get).collect(),
        }
    }
}
