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
use super::pacing::{self, CatchUpPacing};
use super::{commit_notify, messages};
use crate::context::Context;
use crate::followers::{ProgressTracker, SnapshotProgress, VoteRecord};
use crate::raft::codec::{CodecError, estimated_entry_len};
use crate::raft::election::backoff::ElectionBackoff;
use crate::raft::election::heartbeat_stats::SentHeartbeats;
use crate::raft::membership::address_book::AddressBook;
use crate::raft::snapshot::files::SnapshotFiles;
use crate::raft::types::{Entry, LogId, MemberNode, TypeConfig, Vote, log_id};
use crate::transcript::{Event, Peer};

pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFiles>;
type AppendStreamItem = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
type AppendStream<'a> =
    BoxFuture<'a, Result<BoxStream<'a, AppendStreamItem>, RPCError<TypeConfig>>>;
type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;
type Call = bitacora_peer::BoxFuture<Result<Bytes, PeerError>>;

/// A voter syncs before it responds. Its vote counts until the next election, however late it is.
const VOTE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most bytes of entries in a message that probes for the end of a follower's log.
const PROBE_MAX_BYTES: usize = 4 << 10;
/// The status with which a node refuses a message or a snapshot that is not valid.
const STATUS_MALFORMED: u16 = 400;
/// The status with which a node refuses a message that it may accept later.
pub(crate) const STATUS_NOT_READY: u16 = 503;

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
            log_end_at_failure: None,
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
    log_end_at_failure: Option<Index>,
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

    /// Sends a message, unless the target is suspended. All of openraft's messages pass through
    /// here.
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

    fn encode(&self, request: &AppendEntriesRequest<TypeConfig>) -> Bytes {
        let followers = &self.shared.followers;
        let confirmation = followers.confirmation(self.target, term_of(&request.vote));
        messages::encode_append(request, confirmation)
    }

    /// Decodes the response to entries or a heartbeat, and keeps its stamp.
    fn decode(&self, reply: Result<Bytes, PeerError>) -> Result<AppendResponse, PeerError> {
        let stamped = decode_response(reply, messages::decode_append_response)?;
        if let Some(stamp) = stamped.stamp {
            let now = self.now();
            let links = &self.shared.followers.links;
            links.with(self.target, |link| link.stamps.record(stamp, now));
        }
        Ok(stamped.response)
    }

    /// Sends entries, and pauses afterwards if the follower is catching up (`pacing`).
    async fn append_paced(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let sent = self.now();
        let last = request.entries.last().map(|entry| entry.log_id.index);
        let count = request.entries.len() as u64;
        let committed = request.leader_commit.map(|id| id.index);
        let response = self.append(request).await?;

        if let (Some(last), Some(committed)) = (last, committed) {
            let elapsed = self.now().saturating_sub(sent);
            let delay = self
                .pacing
                .delay_after_entries(last, count, committed, elapsed);
            pacing::pause(delay).await;
        }
        Ok(response)
    }

    async fn append(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let sent = self.now();
        let body = self.encode(&request);
        let span = self.span(&request, sent);
        let has_entries = !request.entries.is_empty();
        let reply = self.transfer(&span, Rpc::Append, body, has_entries).await;
        let now = self.now();

        let decoded = self.decode(reply);
        let result = match &decoded {
            Ok(response) => ack_result_from_response(response),
            Err(error) => ack_result_from_error(error),
        };
        // An append without entries only tells the commit index, and is acknowledged without the
        // disk.
        if has_entries {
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
                if self.log_end_at_failure != end && !self.shared.context.is_starting() {
                    self.log_end_at_failure = end;
                    transcript.log(&Event::ReplicationFailed { peer, error });
                }
            }
        }
    }

    /// Turns two kinds of conflict into errors, after which openraft backs off: a conflict at an
    /// entry that the follower has acknowledged, and one without a previous entry. openraft asserts
    /// in a debug build that the first does not happen, and panics at the second.
    fn validate_response(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: AppendResponse,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        if response != AppendResponse::Conflict {
            return Ok(response);
        }
        let is_acknowledged = |previous: LogId| {
            let upto = Position {
                term: term_of(&request.vote),
                index: Index::new(previous.index),
            };
            self.shared
                .followers
                .durable_at(self.target, upto)
                .is_some()
        };
        if request.prev_log_id.is_none_or(is_acknowledged) {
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
        if *response != AppendResponse::Success {
            return None;
        }
        let last = request.entries.last()?;
        let upto = Position {
            term: term_of(&request.vote),
            index: Index::new(last.log_id.index),
        };
        self.shared
            .followers
            .record_durable(self.target, upto, sent, now);
        Some(now.saturating_sub(sent))
    }

    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let sent = self.now();
        let context = &self.shared.context;
        self.metrics.heartbeats_sent.increment();
        let sent_heartbeats = &self.shared.sent_heartbeats;
        if sent_heartbeats.record_and_check_late(term_of(&request.vote), sent) {
            context.metrics.raft.heartbeat_send_delays.increment();
        }

        let reply = self.send_heartbeat(&self.encode(&request)).await;
        let now = self.now();
        let response = self.decode(reply);
        let peer = Peer {
            node: self.target,
            name: &self.name,
            url: &self.url(),
        };
        context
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

    /// Records that the follower has accepted this node as its leader. As in openraft, a conflict
    /// counts too.
    fn record_contact(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: &AppendResponse,
        sent: Duration,
    ) {
        if !matches!(response, AppendResponse::HigherVote(_)) {
            let term = term_of(&request.vote);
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
        let term = term_of(&request.vote);
        let is_pre_vote = rpc == Rpc::PreVote;
        let record = VoteRecord {
            term,
            is_pre_vote,
            voter: self.name.clone(),
            requested_at: self.now(),
            response: None,
        };
        let history = &self.shared.followers.votes;
        history.record_request(record.clone());

        let body = messages::encode_vote_request(request);
        let reply = self.call(rpc, &body, timeout).await;

        let transcript = &self.shared.context.transcript;
        let peer = Peer {
            node: self.target,
            name: &self.name,
            url: &self.url(),
        };
        let response = match decode_response(reply, messages::decode_vote_response) {
            Ok(response) => response,
            Err(error) => {
                // Failed pre-votes are not logged: a node without a majority repeats them forever.
                if !is_pre_vote && !self.shared.context.is_starting() {
                    transcript.log(&Event::VoteFailed {
                        peer,
                        error: &error,
                    });
                }
                return Err(rpc_error(&error));
            }
        };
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

fn term_of(vote: &Vote) -> Term {
    Term::new(vote.leader_id.term)
}

/// Keeps the first entries, up to [`PROBE_MAX_BYTES`]. While openraft searches for the end of a
/// follower's log, the follower refuses the entries or has them already, so full messages would
/// waste a slow link.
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

/// Decodes the response to a call.
///
/// # Errors
/// Passes on the error of the call, and returns [`PeerError::Broken`] if `decode` fails.
pub(crate) fn decode_response<T>(
    response: Result<Bytes, PeerError>,
    decode: impl FnOnce(Bytes) -> Result<T, CodecError>,
) -> Result<T, PeerError> {
    let bytes = response?;
    decode(bytes)
        .map_err(|error| broken_rpc_error(format_args!("its response cannot be decoded: {error}")))
}

/// Converts an error for openraft. After `Unreachable` it pauses before it tries again. After any
/// other error it tries again at once.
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
        // A request that does not continue after the last accepted one searches for the end of the
        // follower's log.
        let is_probe = previous != self.matched;
        if is_probe {
            shorten_probe(&mut request.entries);
        }
        let end = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(previous);
        let response = match self.kind {
            ClientKind::Log => self.append_paced(request).await?,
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
        let followers = &self.shared.followers;
        let context = &self.shared.context;
        let files = snapshot.snapshot.files.clone();
        let last_index = snapshot.meta.last_log_id.map(|id| Index::new(id.index));
        let progress =
            SnapshotProgress::new(last_index.map_or(0, Index::get), files.stream_bytes());
        let sending = followers.start_snapshot_transfer(self.target, progress);

        // Cancel-safe: the next attempt continues where this one ended.
        let sent = tokio::select! {
            sent = self.send_snapshot(vote, snapshot, &sending) => sent,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };

        let now = self.now();
        // A follower with a higher vote has rejected this leader instead of installing.
        if let (Ok(follower_vote), Some(index)) = (&sent, last_index)
            && *follower_vote <= vote
        {
            let upto = Position {
                term: term_of(&vote),
                index,
            };
            followers.record_snapshot_installed(self.target, upto, started, now);
        }
        let result = OkOrError::from_result(&sent);
        let elapsed = now.saturating_sub(started);
        let metrics = &context.metrics.state;
        metrics.snapshots.increment(SnapshotOp::Send, result);
        metrics.snapshot_duration.observe(SnapshotOp::Send, elapsed);

        // The receiver has found the snapshot corrupt. Other refusals say nothing about it.
        if let Err(PeerError::Refused {
            status: STATUS_MALFORMED,
            ..
        }) = &sent
        {
            // If the file on this node is corrupt, the next attempt would send the same bytes. The
            // scrub reports the damage itself. A panic in it is reported elsewhere.
            let scrub = move || files.scrub_checkpoint();
            let _ = context.tasks.spawn_blocking("snapshot-look", scrub).await;
        }

        match sent {
            Ok(vote) => Ok(SnapshotResponse { vote }),
            Err(error) => {
                let cause = AnyError::error(error.to_string());
                Err(StreamingError::Unreachable(Unreachable::new(&cause)))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferResponse, RPCError<TypeConfig>> {
        let body = messages::encode_transfer_leader(&request);
        let call = self.call(Rpc::TransferLeader, &body, option.hard_ttl());
        match call.await {
            Ok(_) => Ok(Ok(())),
            Err(error) => Err(rpc_error(&error)),
        }
    }
}
