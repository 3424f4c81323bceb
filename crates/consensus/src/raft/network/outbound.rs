//! openraft's network over `bitacora_peer::Transport`: encodes messages, decodes responses, and
//! reports them to `followers`.
//!
//! openraft creates several clients for each follower. They share the metrics.

use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::lock;
use bitacora_peer::{Message, PeerError, Rpc, envelope};
use bitacora_telemetry::metrics::{AckResult, Label, MissReason, OkOrError, SnapshotOp};
use bitacora_telemetry::{PeerMetrics, Span};
use bitacora_types::{Index, NodeName, NodeUrl, Position, RaftId, Term};
use bytes::Bytes;
use futures_util::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};

use super::messages::AppendResponse;
use super::pacing::CatchUpPacing;
use super::{commit_notify, messages};
use crate::context::Context;
use crate::followers::{ProgressTracker, SnapshotProgress, VoteRecord};
use crate::raft::codec::{CodecError, estimated_entry_len};
use crate::raft::election::backoff::ElectionBackoff;
use crate::raft::election::heartbeat_stats::SentHeartbeats;
use crate::raft::membership::address_book::AddressBook;
use crate::raft::snapshot::files::SnapshotFiles;
use crate::raft::types::{Entry, LogId, MemberNode, TypeConfig, Vote, log_id, position};
use crate::transcript::{Event, Peer};

pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFiles>;
type AppendStreamItem = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
type AppendStream<'a> =
    BoxFuture<'a, Result<BoxStream<'a, AppendStreamItem>, RPCError<TypeConfig>>>;
type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;
type Call = bitacora_peer::BoxFuture<Result<Bytes, PeerError>>;

/// A voter syncs before it responds. Its vote counts until the next election, however late it is.
const VOTE_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_MAX_BYTES: usize = 4 << 10;

/// What all clients use.
#[derive(Clone)]
pub(crate) struct NetworkContext {
    pub(crate) context: Arc<Context>,
    /// Where responses are reported.
    pub(crate) followers: Arc<ProgressTracker>,
    /// The current addresses of the members. They may be newer than the log.
    pub(crate) addresses: Arc<AddressBook>,
    /// Checks whether heartbeats are sent in time.
    pub(crate) sent_heartbeats: Arc<SentHeartbeats>,
    pub(crate) backoff: Arc<ElectionBackoff>,
}

/// Creates clients.
pub(crate) struct Network(pub(crate) NetworkContext);

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &MemberNode) -> PeerClient {
        self.build_client(target, node, ClientKind::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberNode) -> PeerClient {
        self.build_client(target, node, ClientKind::Heartbeat)
    }
}

impl Network {
    fn build_client(&self, target: u64, node: &MemberNode, kind: ClientKind) -> PeerClient {
        PeerClient {
            metrics: self.0.context.metrics.peer(&node.name),
            shared: self.0.clone(),
            target: RaftId::new(target),
            url: node.url.clone(),
            kind,
            name: node.name.clone(),
            pacing: CatchUpPacing::default(),
            matched: None,
            failed_at: None,
        }
    }
}

/// What a client sends with `append_entries`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    Log,
    Heartbeat,
}

/// Sends messages to one other node.
pub(crate) struct PeerClient {
    pub(crate) shared: NetworkContext,
    pub(super) target: RaftId,
    /// Its address when this client was created.
    url: NodeUrl,
    kind: ClientKind,
    metrics: Arc<PeerMetrics>,
    name: NodeName,
    pacing: CatchUpPacing,
    /// The end of the last request that the follower has accepted.
    matched: Option<LogId>,
    /// The end of this node's log when a failure was last logged.
    failed_at: Option<Index>,
}

impl PeerClient {
    pub(super) fn now(&self) -> Duration {
        self.shared.context.os.clock.monotonic()
    }

    fn url(&self) -> NodeUrl {
        self.shared
            .addresses
            .resolve(self.target)
            .unwrap_or_else(|| self.url.clone())
    }

    pub(super) fn call(&self, rpc: Rpc, body: &[u8], timeout: Duration) -> Call {
        self.call_traced(&Span::none(), rpc, body, timeout)
    }

    /// Sends every message of openraft.
    pub(super) fn call_traced(
        &self,
        span: &Span,
        rpc: Rpc,
        body: &[u8],
        timeout: Duration,
    ) -> Call {
        if lock(&self.shared.followers.suspended).contains(&self.target) {
            let why = "it has not confirmed this node's log since this node started";
            return Box::pin(ready(Err(PeerError::unreachable(why))));
        }
        let body = envelope::seal(self.shared.context.me, self.target, body);
        let sealed = Message {
            rpc,
            body,
            trace: span.context(),
        };
        let transport = &self.shared.context.transport;
        transport.call(&self.url(), sealed, timeout)
    }

    fn encode(&self, request: &AppendEntriesRequest<TypeConfig>, now: Duration) -> Bytes {
        let term = Term::new(request.vote.leader_id.term);
        // Until a leader has committed an entry of its own term, it does not know everything that
        // is committed. Its messages must not make a follower look up to date.
        let commit = request
            .leader_commit
            .filter(|id| id.leader_id.term == term.get());
        let age = commit.and_then(|_| self.shared.followers.time_since_quorum_contact(term, now));
        messages::encode_append(request, age)
    }

    async fn append(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let sent = self.now();
        let body = self.encode(&request, sent);
        let span = self.span(&request, sent);
        let reply = self
            .transfer(&span, Rpc::Append, body, !request.entries.is_empty())
            .await;
        let now = self.now();
        let decoded = decode_response(reply, messages::decode_append_response);
        let result = decoded
            .as_ref()
            .map_or_else(ack_result_from_error, ack_result_from_response);
        // An append without entries only tells the commit index, and is acknowledged without the
        // disk.
        if !request.entries.is_empty() {
            self.metrics.acks.increment(result);
        }
        self.log_response(&request, decoded.as_ref(), now.saturating_sub(sent));
        span.set_attribute("bitacora.replication.result", result.as_str());
        let response = decoded.map_err(|error| {
            span.set_error(error.to_string());
            rpc_error(&error)
        })?;
        let response = self.validate_response(&request, response)?;
        self.record_contact(&request, &response, sent);
        if let Some(elapsed) = self.report_durable(&request, &response, sent, now) {
            let exemplar = self.shared.context.spans.exemplar(&span);
            self.metrics
                .ack_duration
                .observe_with_exemplar(elapsed, exemplar);
        }
        Ok(response)
    }

    /// Logs a response to entries. Logs a failure only if the log has grown, not for each retry.
    fn log_response(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: Result<&AppendResponse, &PeerError>,
        elapsed: Duration,
    ) {
        let transcript = &self.shared.context.transcript;
        if !transcript.is_detailed() {
            return;
        }
        let peer = Peer {
            node: self.target,
            name: &self.name,
            url: &self.url(),
        };
        match (response, request.entries.last()) {
            // A new leader probes with old entries, which would look as if newer ones were lost.
            (Ok(response), Some(last))
                if last.log_id.leader_id.term == request.vote.leader_id.term =>
            {
                let last = Index::new(last.log_id.index);
                let result = ack_result_from_response(response);
                transcript.log(&Event::Response {
                    peer,
                    last,
                    result,
                    elapsed,
                });
            }
            (Ok(_), _) => {}
            (Err(error), _) => {
                let end = self.shared.followers.appended.last_index();
                if std::mem::replace(&mut self.failed_at, end) != end {
                    transcript.log(&Event::ReplicationFailed { peer, error });
                }
            }
        }
    }

    /// openraft relies on a follower having the entries that it has acknowledged. It asserts this
    /// in a debug build, and panics at a conflict without a previous entry. So those responses
    /// become errors, after which it backs off.
    fn validate_response(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: AppendResponse,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let before = request.prev_log_id;
        let is_acknowledged = || {
            let term = Term::new(request.vote.leader_id.term);
            let reached = |index| {
                let upto = Position {
                    term,
                    index: Index::new(index),
                };
                self.shared
                    .followers
                    .durable_at(self.target, upto)
                    .is_some()
            };
            before.is_none_or(|id| reached(id.index))
        };
        if response == AppendResponse::Conflict && is_acknowledged() {
            let why = "it lacks entries that it had acknowledged";
            return Err(rpc_error(&PeerError::unreachable(why)));
        }
        Ok(response)
    }

    fn span(&self, request: &AppendEntriesRequest<TypeConfig>, now: Duration) -> Span {
        let (Some(first), Some(last)) = (request.entries.first(), request.entries.last()) else {
            return Span::none();
        };
        let first = Index::new(first.log_id.index);
        let last = Index::new(last.log_id.index);
        self.shared
            .context
            .spans
            .send_span(first, last, &self.name, now)
    }

    /// Reports which entries the follower has on disk, and returns how long it took. A response to
    /// an append without entries says nothing about the disk.
    fn report_durable(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: &AppendResponse,
        sent: Duration,
        now: Duration,
    ) -> Option<Duration> {
        let durable = request
            .entries
            .last()
            .filter(|_| *response == AppendResponse::Success)?
            .log_id;
        let term = Term::new(request.vote.leader_id.term);
        let upto = Position {
            term,
            index: Index::new(durable.index),
        };
        self.shared
            .followers
            .record_durable(self.target, upto, sent, now);
        self.metrics.acked_entries.add(request.entries.len() as u64);
        Some(now.saturating_sub(sent))
    }

    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let sent = self.now();
        self.metrics.heartbeats_sent.increment();
        if self
            .shared
            .sent_heartbeats
            .record_and_check_late(Term::new(request.vote.leader_id.term), sent)
        {
            self.shared
                .context
                .metrics
                .raft
                .heartbeat_send_delays
                .increment();
        }
        let reply = self.send_heartbeat(&self.encode(&request, sent)).await;
        let now = self.now();
        let response = decode_response(reply, messages::decode_append_response);
        let peer = Peer {
            node: self.target,
            name: &self.name,
            url: &self.url(),
        };
        self.shared
            .context
            .transcript
            .record_heartbeat_sent(peer, response.as_ref().err(), now);
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                self.metrics.heartbeat_misses.increment(miss_reason(&error));
                return Err(rpc_error(&error));
            }
        };
        let response = self.validate_response(&request, response)?;
        self.metrics.heartbeat_rtt.observe(now.saturating_sub(sent));
        if matches!(response, AppendResponse::HigherVote(_)) {
            self.metrics
                .heartbeat_misses
                .increment(MissReason::HigherVote);
        }
        self.record_contact(&request, &response, sent);
        Ok(response)
    }

    /// openraft counts each of these responses as a sign that this node still leads.
    fn record_contact(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: &AppendResponse,
        sent: Duration,
    ) {
        if !matches!(response, AppendResponse::HigherVote(_)) {
            let term = Term::new(request.vote.leader_id.term);
            self.shared
                .followers
                .record_contact(self.target, term, sent);
        }
    }

    async fn request_vote(
        &self,
        rpc: Rpc,
        request: &VoteRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let record = VoteRecord {
            term: Term::new(request.vote.leader_id.term),
            is_pre_vote: rpc == Rpc::PreVote,
            voter: self.name.clone(),
            requested_at: self.now(),
            response: None,
        };
        let history = &self.shared.followers.votes;
        history.record_request(record.clone());
        let response = self
            .call(rpc, &messages::encode_vote_request(request), timeout)
            .await;
        let &VoteRecord {
            term, is_pre_vote, ..
        } = &record;
        let transcript = &self.shared.context.transcript;
        let peer = Peer {
            node: self.target,
            name: &self.name,
            url: &self.url(),
        };
        let response =
            decode_response(response, messages::decode_vote_response).map_err(|error| {
                // A node without a majority repeats its pre-votes for as long as that lasts.
                if !is_pre_vote {
                    transcript.log(&Event::VoteFailed {
                        peer,
                        error: &error,
                    });
                }
                rpc_error(&error)
            })?;
        let is_granted = response.vote_granted;
        transcript.log(&Event::VoteReceived {
            peer,
            term,
            is_pre_vote,
            is_granted,
        });
        history.record_response(&record, is_granted, self.now());
        Ok(response)
    }
}

/// While openraft searches for the end of a follower's log, the follower refuses the entries or has
/// them already. Full messages would waste a thin link.
fn shorten_probe(entries: &mut Vec<Entry>) {
    let mut bytes = 0;
    entries.retain(|entry| {
        bytes += estimated_entry_len(entry);
        bytes <= PROBE_MAX_BYTES
    });
}

pub(crate) fn broken_rpc_error(why: impl std::fmt::Display) -> PeerError {
    PeerError::Broken(why.to_string())
}

pub(crate) fn decode_response<T>(
    response: Result<Bytes, PeerError>,
    decode: impl FnOnce(Bytes) -> Result<T, CodecError>,
) -> Result<T, PeerError> {
    let bytes = response?;
    decode(bytes)
        .map_err(|error| broken_rpc_error(format_args!("its response cannot be decoded: {error}")))
}

/// After `Unreachable` openraft pauses before it tries again. After any other error it tries again
/// at once.
fn rpc_error(error: &PeerError) -> RPCError<TypeConfig> {
    match error {
        PeerError::Unreachable(_) | PeerError::Refused { .. } | PeerError::Timeout(_) => {
            RPCError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        }
        PeerError::Broken(_) => RPCError::Network(NetworkError::from_string(error)),
    }
}

fn ack_result_from_response(response: &AppendResponse) -> AckResult {
    match response {
        AppendResponse::Success => AckResult::Success,
        AppendResponse::Conflict => AckResult::Conflict,
        AppendResponse::HigherVote(_) => AckResult::HigherVote,
    }
}

fn ack_result_from_error(error: &PeerError) -> AckResult {
    match error {
        PeerError::Timeout(_) => AckResult::Timeout,
        PeerError::Unreachable(_) | PeerError::Refused { .. } | PeerError::Broken(_) => {
            AckResult::Error
        }
    }
}

fn miss_reason(error: &PeerError) -> MissReason {
    match error {
        PeerError::Timeout(_) => MissReason::Timeout,
        PeerError::Unreachable(_) => MissReason::Connect,
        PeerError::Refused { .. } | PeerError::Broken(_) => MissReason::Http,
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFiles;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> AppendStreamItem {
        let previous = request.prev_log_id;
        if previous != self.matched {
            shorten_probe(&mut request.entries);
        }
        let end = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(previous);
        let response = match self.kind {
            ClientKind::Log => {
                let sent = self.now();
                let last = request.entries.last().map(|entry| entry.log_id.index);
                let count = request.entries.len() as u64;
                let committed = request.leader_commit;
                let response = self.append(request).await?;
                if let (Some(last), Some(committed)) = (last, committed) {
                    let elapsed = self.now().saturating_sub(sent);
                    let pause =
                        self.pacing
                            .delay_after_entries(last, count, committed.index, elapsed);
                    super::pacing::pause(pause).await;
                }
                response
            }
            ClientKind::Heartbeat => self.heartbeat(request).await?,
        };
        Ok(match response {
            AppendResponse::Success => {
                self.matched = end;
                Ok(end)
            }
            // `validate_response` has refused a conflict without a previous entry.
            AppendResponse::Conflict => Err(AppendError::Conflict {
                log_id: previous.unwrap_or(log_id(0, 0)),
                hint: None,
            }),
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    fn stream_append<S>(&mut self, messages: S, option: RPCOption) -> AppendStream<'_>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // One after the other, because a follower must get them in order.
        stream_append_sequential(
            self,
            commit_notify::coalesce_commit_notifications(messages),
            option,
        )
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(Rpc::Vote, &request, VOTE_TIMEOUT).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.shared.backoff.is_active(self.now()) {
            return Err(rpc_error(&PeerError::unreachable("this node backs off")));
        }
        self.request_vote(Rpc::PreVote, &request, self.shared.context.stall_timeout())
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let started = self.now();
        let shared = self.shared.clone();
        let file = snapshot.snapshot.files.clone();
        let upto = snapshot.meta.last_log_id.map(position);
        let transfer =
            SnapshotProgress::new(upto.map_or(0, |upto| upto.index.get()), file.stream_bytes());
        let sending = shared
            .followers
            .start_snapshot_transfer(self.target, transfer);
        // Cancel-safe: the next attempt continues where this one ended.
        let sent = tokio::select! {
            sent = self.send_snapshot(vote, snapshot, &sending) => sent,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let result = OkOrError::from_result(&sent);
        let now = self.now();
        let elapsed = now.saturating_sub(started);
        if let (Ok(theirs), Some(upto)) = (&sent, upto)
            && *theirs <= vote
        {
            let upto = Position {
                term: Term::new(vote.leader_id.term),
                ..upto
            };
            shared
                .followers
                .record_snapshot_installed(self.target, upto, started, now);
        }
        let metrics = &shared.context.metrics.state;
        metrics.snapshots.increment(SnapshotOp::Send, result);
        metrics.snapshot_duration.observe(SnapshotOp::Send, elapsed);
        // With status 400, the receiver reports a corrupt snapshot. Other refusals say nothing
        // about it.
        if matches!(sent, Err(PeerError::Refused { status: 400, .. })) {
            // If the file on this node is corrupt, the next attempt would send the same bytes.
            let verify = move || file.scrub_checkpoint();
            let _ = shared
                .context
                .tasks
                .spawn_blocking("snapshot-look", verify)
                .await;
        }
        sent.map(|vote| SnapshotResponse { vote }).map_err(|error| {
            StreamingError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        })
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferResponse, RPCError<TypeConfig>> {
        let body = messages::encode_transfer_leader(&request);
        match self
            .call(Rpc::TransferLeader, &body, option.hard_ttl())
            .await
        {
            Ok(_) => Ok(Ok(())),
            Err(error) => Err(rpc_error(&error)),
        }
    }
}
