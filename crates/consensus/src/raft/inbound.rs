//! Handles raft messages from other nodes: entries, heartbeats, votes, and transfers of leadership.
//! For snapshots see `install_snapshot`.

use bitacora_peer::{Refusal, RefusalReason, Rpc};
use bitacora_telemetry::TraceContext;
use bitacora_telemetry::metrics::{AppendResult, Label};
use bitacora_types::{Index, RaftId, Term};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::{AppendError, VoteResponse};

use super::election::leader_contact::CommitReport;
use super::network::messages::{self, AppendMessage, AppendResponse, StampedResponse};
use super::node::Raft;
use super::types::{Entry, Vote};
use crate::followers::links::LinkReport;
use crate::followers::stamps::{Confirmation, ResponseStamp};
use crate::transcript::Event;

pub(crate) fn malformed_refusal(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalReason::Malformed, why)
}

pub(crate) fn stopped_refusal(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalReason::NotReady, why)
}

/// The role in which a node sends a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SenderRole {
    Leader,
    Candidate,
}

/// Checks that the vote in a message is the sender's own. openraft would accept any vote.
///
/// # Errors
/// Refuses a vote in the name of another node, and a vote that does not fit `role`: only a leader's
/// vote is committed.
pub(crate) fn check_sender(from: RaftId, vote: &Vote, role: SenderRole) -> Result<(), Refusal> {
    if vote.leader_id.voted_for != from.get() {
        return Err(malformed_refusal(format_args!(
            "node {from} has sent a vote in the name of another node"
        )));
    }
    if vote.committed != (role == SenderRole::Leader) {
        return Err(malformed_refusal(format_args!(
            "a {role:?} does not send such a vote"
        )));
    }
    Ok(())
}

impl Raft {
    /// Handles a message with entries. `admit` gets the entries and the length of the
    /// message, and refuses them if this node's disk has too little space.
    ///
    /// # Errors
    /// Refuses a message that cannot be decoded or whose vote is not the sender's, and any message
    /// after openraft has stopped. Passes on the refusal of `admit`.
    pub(crate) async fn handle_append_entries(
        &self,
        from: RaftId,
        body: Bytes,
        trace: Option<TraceContext>,
        admit: impl Fn(&[Entry], u64) -> Result<(), Refusal>,
    ) -> Result<Bytes, Refusal> {
        let context = &self.inner.context;
        let spans = &context.spans;
        let metrics = &context.metrics.follower;
        let received = self.now();
        let span = spans.receive_span(trace);
        let bytes = body.len() as u64;

        let decoded = messages::decode_append(body).map_err(malformed_refusal);
        let last = decoded.as_ref().ok().and_then(AppendMessage::last_index);
        if let (Some(last), Some(trace)) = (last, span.context()) {
            spans.remember_entry_trace(last, trace, received);
        }
        let admitted = decoded.and_then(|append| {
            admit(&append.request.entries, bytes)?;
            Ok(append)
        });
        let response = match admitted {
            Ok(append) => self.append(from, append).await,
            Err(refusal) => Err(refusal),
        };

        let result = match response.as_ref().map(|stamped| stamped.response) {
            Ok(AppendResponse::Success) => {
                self.inner.leader.heartbeats.record_contact(received);
                AppendResult::Success
            }
            Ok(AppendResponse::Conflict) => AppendResult::Conflict,
            Ok(AppendResponse::HigherVote(_)) => AppendResult::HigherVote,
            Err(_) => AppendResult::Error,
        };
        span.set_attribute("bitacora.replication.result", result.as_str());
        if result != AppendResult::Success
            && let (Some(last), Some(trace)) = (last, span.context())
        {
            spans.forget_entry_trace(last, trace);
        }
        // A message without entries only tells the commit index, and does not use the disk.
        if last.is_some() || response.is_err() {
            metrics.append_requests.increment(result);
            let elapsed = self.now().saturating_sub(received);
            metrics.append_duration.observe(elapsed);
        }
        Ok(messages::encode_append_response(&response?))
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// Refuses a message that cannot be decoded or whose vote is not the sender's, and any message
    /// after openraft has stopped.
    pub(crate) async fn handle_heartbeat(
        &self,
        from: RaftId,
        body: Bytes,
    ) -> Result<Bytes, Refusal> {
        let context = &self.inner.context;
        let received = self.now();
        let metrics = &context.metrics.follower;
        let append = messages::decode_append(body).map_err(malformed_refusal)?;
        let response = self.append(from, append).await?;

        // A heartbeat of a deposed leader does not count.
        if response.stamp.is_some() {
            metrics.heartbeats.increment();
            let interval = context.timing.heartbeat_interval;
            let heartbeats = &self.inner.leader.heartbeats;
            let arrival = heartbeats.record_heartbeat(received, interval);
            metrics.heartbeat_misses.add(arrival.newly_missed);
            if let Some(gap) = arrival.gap {
                metrics.heartbeat_gap.observe(gap);
            }
        }

        let report = LinkReport {
            progress: self.inner.transfers.progress(),
            cannot_call_leader: self.call_error(from).is_some(),
        };
        Ok(messages::encode_heartbeat_response(&response, report))
    }

    async fn append(
        &self,
        from: RaftId,
        append: AppendMessage,
    ) -> Result<StampedResponse, Refusal> {
        check_sender(from, &append.request.vote, SenderRole::Leader)?;
        let stamp = ResponseStamp {
            process: self.inner.leader.process,
            at: self.now(),
        };
        let transcript_entries = self.entries_for_transcript(&append.request.entries);
        let response = self
            .inner
            .openraft
            .append_entries(append.request)
            .await
            .map_err(stopped_refusal)?;
        let response = match response {
            Ok(_) => {
                if let Some(confirmation) = append.confirmation {
                    self.update_freshness(confirmation);
                }
                self.log_replicated(from, &transcript_entries);
                AppendResponse::Success
            }
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        };
        let has_accepted = !matches!(response, AppendResponse::HigherVote(_));
        Ok(StampedResponse {
            response,
            stamp: has_accepted.then_some(stamp),
        })
    }

    /// The entries that a detailed transcript shows. It omits those that this node has applied,
    /// which a new leader may send again.
    fn entries_for_transcript(&self, entries: &[Entry]) -> Vec<Entry> {
        if entries.is_empty() || !self.inner.context.transcript.is_detailed() {
            return Vec::new();
        }
        let status = self.status();
        let is_new = |entry: &&Entry| Some(Index::new(entry.log_id.index)) > status.applied;
        entries.iter().filter(is_new).cloned().collect()
    }

    fn log_replicated(&self, from: RaftId, entries: &[Entry]) {
        if entries.is_empty() {
            return;
        }
        let status = self.status();
        let leader = status.member(from).map(|leader| &leader.name);
        for entry in entries {
            let proposal = match &entry.payload {
                EntryPayload::Normal(payload) => Some(&payload.bytes),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            };
            let index = Index::new(entry.log_id.index);
            let is_membership = matches!(entry.payload, EntryPayload::Membership(_));
            self.inner.context.transcript.log(&Event::Replicated {
                index,
                leader,
                proposal,
                is_membership,
            });
        }
    }

    fn update_freshness(&self, confirmation: Confirmation) {
        let leader = &self.inner.leader;
        if confirmation.stamp.process != leader.process {
            return;
        }
        let report = CommitReport {
            committed: Some(confirmation.committed),
            as_of: confirmation.stamp.at,
        };
        let applied = self.status().applied;
        leader.freshness.record_leader_commit(report, applied);
    }

    /// The vote whose lease this node enforces although openraft does not: this node presumed its
    /// leader dead, and has heard from it again.
    fn reinstated_vote(&self) -> Option<Vote> {
        let vote = self.metrics().vote;
        let last_contact = self.last_leader_contact()?;
        let leader = &self.inner.leader;
        leader
            .expired_lease
            .is_reinstated(&vote, last_contact, self.now(), self.leader_lease())
            .then_some(vote)
    }

    /// Handles a vote or pre-vote request.
    ///
    /// # Errors
    /// Refuses a message that cannot be decoded or whose vote is not the sender's, and fails if
    /// openraft has stopped. A vote that is denied is not an error.
    pub(crate) async fn handle_vote(
        &self,
        from: RaftId,
        rpc: Rpc,
        body: Bytes,
    ) -> Result<Bytes, Refusal> {
        let request = messages::decode_vote_request(body).map_err(malformed_refusal)?;
        check_sender(from, &request.vote, SenderRole::Candidate)?;
        let term = Term::new(request.vote.leader_id.term);
        let is_pre_vote = rpc == Rpc::PreVote;

        // After a start, openraft grants the last leader a new lease, although it may have stopped
        // too. If it asks for votes itself, it no longer leads.
        if self.last_leader_contact().is_none()
            && let Some((leader_term, leader)) = self.last_known_leader()
            && leader == from
            && leader_term < term
        {
            self.expire_leader_lease(leader_term, leader).await;
        }

        let openraft = &self.inner.openraft;
        // If a leader that was presumed dead is back, its lease forbids other votes again. openraft
        // still regards that lease as expired, so the request is denied here.
        let response = if let Some(vote) = self.reinstated_vote() {
            VoteResponse {
                vote,
                vote_granted: false,
                last_log_id: None,
            }
        } else if is_pre_vote {
            openraft.pre_vote(request).await.map_err(stopped_refusal)?
        } else {
            openraft.vote(request).await.map_err(stopped_refusal)?
        };

        if let Some(candidate) = self.status().member(from) {
            self.inner.context.transcript.log(&Event::VoteCast {
                peer: candidate.into(),
                term,
                is_pre_vote,
                is_granted: response.vote_granted,
            });
        }
        Ok(messages::encode_vote_response(&response))
    }

    /// Handles a transfer of leadership: the successor campaigns, and the other nodes may vote for
    /// it.
    ///
    /// # Errors
    /// Refuses a message that cannot be decoded or whose vote is not the sender's, and any message
    /// after openraft has stopped. Also refuses a transfer that openraft rejects.
    pub(crate) async fn handle_transfer_leader(
        &self,
        from: RaftId,
        body: Bytes,
    ) -> Result<Bytes, Refusal> {
        let request = messages::decode_transfer_leader(body).map_err(malformed_refusal)?;
        check_sender(from, request.from_leader(), SenderRole::Leader)?;
        // The leader asks to be replaced, so this node may vote for another node at once.
        self.inner.leader.expired_lease.clear();
        let response = self.inner.openraft.handle_transfer_leader(request).await;
        match response.map_err(stopped_refusal)? {
            Ok(()) => Ok(Bytes::new()),
            Err(refused) => Err(Refusal::new(RefusalReason::NotReady, refused)),
        }
    }
}
