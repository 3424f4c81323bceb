//! Sends a snapshot to a follower that lacks entries which are no longer in the log.
//!
//! # Invariants
//! - At first and after each error, an empty chunk asks where to continue. The follower may have
//!   the next chunk already, and on a thin link it takes long.
//! - If the follower never responds, the attempt ends at once, so that nothing is kept for a
//!   follower that is down.
//! - Without progress, the pauses between two messages grow, unless the follower is installing: it
//!   gets no entries until the sender learns of the end. After [`STALL_TIMEOUT`] without progress
//!   the attempt ends, and openraft starts the next one with the newest snapshot.
//! - While a snapshot is being sent, the log keeps the entries after it (`disk_space`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bitacora_peer::{BoxFuture, PeerError, Rpc};
use bitacora_tasks::{TaskFailure, Tasks};
use bitacora_telemetry::Span;
use bytes::Bytes;

use super::messages::{self, ChunkResponse, SnapshotChunk};
use super::outbound::{PeerClient, STATUS_NOT_READY, Snapshot, broken_rpc_error, decode_response};
use super::pacing::{self, SnapshotPacing};
use crate::followers::SnapshotTransferGuard;
use crate::raft::types::{Vote, position};

/// Bytes of a snapshot in one message.
const CHUNK_BYTES: u64 = 512 << 10;
/// How long an attempt continues without progress.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// How often the receiver may lose the chunks that it had.
const RESTARTS_MAX: u32 = 8;
/// Pause between two messages while the receiver decodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest pause between two messages without progress.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Reads the next chunk while the previous one is in transit.
struct ChunkReader<'a> {
    tasks: &'a Tasks,
    files: Arc<bitacora_tables::Snapshot>,
    next_offset: u64,
    next: BoxFuture<Result<io::Result<Bytes>, TaskFailure>>,
}

impl<'a> ChunkReader<'a> {
    fn start(tasks: &'a Tasks, files: Arc<bitacora_tables::Snapshot>, offset: u64) -> Self {
        let source = Arc::clone(&files);
        let read = move || source.read_stream(offset, CHUNK_BYTES);
        let next = Box::pin(tasks.spawn_blocking("snapshot-read", read));
        Self {
            tasks,
            files,
            next_offset: offset,
            next,
        }
    }

    async fn read(&mut self, offset: u64) -> Result<Bytes, PeerError> {
        if offset != self.next_offset {
            self.seek(offset);
        }
        let bytes = (&mut self.next)
            .await
            .map_err(broken_rpc_error)?
            .map_err(broken_rpc_error)?;
        self.seek(offset + bytes.len() as u64);
        Ok(bytes)
    }

    fn seek(&mut self, offset: u64) {
        *self = Self::start(self.tasks, Arc::clone(&self.files), offset);
    }
}

/// Where an attempt to send a snapshot stands.
struct Attempt {
    /// Where the next chunk starts.
    offset: u64,
    /// The length of the last chunk that was not a probe. A later probe may acknowledge it.
    chunk_bytes: u64,
    /// Whether the next message is an empty chunk that asks where to continue.
    is_probe: bool,
    has_responded: bool,
    /// How often the receiver has asked for an earlier offset.
    restarts: u32,
    /// The next pause after a message without progress.
    backoff: Duration,
    progressed_at: Duration,
}

impl Attempt {
    const fn new(now: Duration) -> Self {
        Self {
            offset: 0,
            chunk_bytes: 0,
            is_probe: true,
            has_responded: false,
            restarts: 0,
            backoff: POLL_INTERVAL,
            progressed_at: now,
        }
    }

    /// Moves to the offset that the receiver asks for. Returns how many bytes of the last chunk
    /// that acknowledges.
    fn continue_at(&mut self, next: u64) -> u64 {
        let acknowledged = next.saturating_sub(self.offset).min(self.chunk_bytes);
        if next < self.offset {
            self.restarts += 1;
        }
        self.offset = next;
        acknowledged
    }

    const fn record_progress(&mut self, now: Duration) {
        self.progressed_at = now;
        self.backoff = POLL_INTERVAL;
    }

    fn has_stalled(&self, now: Duration) -> bool {
        now.saturating_sub(self.progressed_at) >= STALL_TIMEOUT || self.restarts > RESTARTS_MAX
    }

    /// Returns the next pause, and doubles the one after it.
    fn next_backoff(&mut self) -> Duration {
        let pause = self.backoff;
        self.backoff = pause.saturating_mul(2).min(BACKOFF_MAX);
        pause
    }
}

impl PeerClient {
    /// Sends a snapshot and waits until it is installed. Returns the receiver's vote. Cancel-safe:
    /// the next attempt continues where this one ended.
    ///
    /// # Errors
    /// Fails if this node's state has diverged or its files cannot be read, if the first message
    /// fails, if the receiver refuses the snapshot for good, or if it makes no progress.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        sending: &SnapshotTransferGuard<'_>,
    ) -> Result<Vote, PeerError> {
        let meta = snapshot.meta;
        let files = snapshot.snapshot.files;
        let context = &self.shared.context;
        let clock = &context.os.clock;
        let total = files.stream_bytes();
        let fingerprint = files.fingerprint();
        let upto = meta.last_log_id.map(|id| position(id).index);
        let mut attempt = Attempt::new(clock.monotonic());
        let mut pacing = SnapshotPacing::default();
        let mut chunks = ChunkReader::start(&context.tasks, files, 0);
        loop {
            if !context.divergence.may_send_snapshot(upto) {
                return Err(broken_rpc_error("the state of this node has diverged"));
            }
            let has_data = !attempt.is_probe;
            let mut bytes = Bytes::new();
            if has_data {
                bytes = chunks.read(attempt.offset).await?;
                attempt.chunk_bytes = bytes.len() as u64;
            }
            let chunk = SnapshotChunk {
                vote,
                meta: meta.clone(),
                offset: attempt.offset,
                total,
                fingerprint,
                bytes,
            };

            let sent_at = clock.monotonic();
            let body = messages::encode_chunk(&chunk);
            let reply = self
                .transfer(&Span::none(), Rpc::Snapshot, body, has_data)
                .await;
            let response = decode_response(reply, messages::decode_chunk_response);
            let now = clock.monotonic();

            let sent_bytes = &context.metrics.state.snapshot_sent_bytes;
            let has_advanced = match &response {
                // This leader was deposed. openraft learns that from the returned vote.
                Ok((follower_vote, _)) if *follower_vote > vote => return Ok(*follower_vote),
                Ok((follower_vote, ChunkResponse::Next(next))) => {
                    sent_bytes.add(attempt.continue_at(*next));
                    if *next >= total {
                        return Ok(*follower_vote);
                    }
                    sending.advance(*next, 0)
                }
                Ok((_, ChunkResponse::Decoding(decoded))) => {
                    sent_bytes.add(attempt.continue_at(total));
                    sending.advance(total, *decoded)
                }
                Err(error) if !attempt.has_responded || is_permanent(error) => {
                    return Err(error.clone());
                }
                // A temporary failure: the next message is a probe.
                Err(_) => false,
            };
            attempt.has_responded = true;
            if has_advanced {
                attempt.record_progress(now);
            } else if attempt.has_stalled(now) {
                let stalled = || broken_rpc_error("the receiver makes no progress");
                return Err(response.err().unwrap_or_else(stalled));
            }

            // A successful probe has told where to continue, so no backoff is needed after it.
            let may_continue = has_advanced || (attempt.is_probe && response.is_ok());
            attempt.is_probe = response.is_err();
            if may_continue && attempt.offset < total {
                let log_end = self.shared.followers.appended.last_index();
                let delay = pacing.delay_after_chunk(log_end, now.saturating_sub(sent_at));
                pacing::pause(delay).await;
            } else {
                let backoff = attempt.next_backoff();
                let is_installing = matches!(response, Ok((_, ChunkResponse::Decoding(_))));
                tokio::time::sleep(if is_installing {
                    POLL_INTERVAL
                } else {
                    backoff
                })
                .await;
            }
        }
    }
}

/// Whether the receiver would refuse the next attempt too: it is another node, or it has found the
/// snapshot corrupt.
fn is_permanent(error: &PeerError) -> bool {
    matches!(error, PeerError::Refused { status, .. } if *status != STATUS_NOT_READY)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Mutex;

    use bitacora_os::Os;
    use bitacora_os::clock::Clock;
    use bitacora_os::fake::MemDisk;
    use bitacora_peer::envelope::{self, NodeIdentity};
    use bitacora_peer::{Message, Transport};
    use bitacora_state::State;
    use bitacora_state::command::{Annotation, Command, Precondition, Proposal, Typing};
    use bitacora_types::{ClusterId, Index, Key, NodeUrl, Position, RaftId, Term, Value};
    use tokio::time::Instant;

    use super::*;
    use crate::context::Context;
    use crate::context::tests::context;
    use crate::followers::SnapshotProgress;
    use crate::raft::network::transfer::tests::{FOLLOWER, peer_client};
    use crate::raft::snapshot::files::recover_on;
    use crate::raft::types::{SnapshotMeta, log_id};

    fn address(node: u64) -> NodeIdentity {
        NodeIdentity {
            cluster: ClusterId::from_bytes([1; 16]),
            node: RaftId::new(node),
        }
    }

    /// The runtime's clock, which the test has paused.
    struct Paused(Instant);

    impl Clock for Paused {
        fn monotonic(&self) -> Duration {
            self.0.elapsed()
        }

        fn wall_unix(&self) -> Duration {
            self.0.elapsed()
        }
    }

    /// A follower that responds to each chunk with a function of the test.
    struct Follower<F>(Mutex<F>);

    impl<F> Transport for Follower<F>
    where
        F: FnMut(SnapshotChunk) -> Result<ChunkResponse, PeerError> + Send + 'static,
    {
        fn call(
            &self,
            _: &NodeUrl,
            message: Message,
            _: Duration,
        ) -> BoxFuture<Result<Bytes, PeerError>> {
            let (_, body) = envelope::open(address(FOLLOWER), &message.body).unwrap();
            let chunk = messages::decode_chunk(body).unwrap();
            let vote = chunk.vote;
            let response = self.0.lock().unwrap()(chunk);
            let response =
                response.map(|progress| messages::encode_chunk_response(&vote, progress));
            Box::pin(std::future::ready(response))
        }

        fn refuses_connections(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
    }

    /// A snapshot of a little more than two chunks.
    fn snapshot() -> Snapshot {
        let mut state = State::new();
        for (index, name) in ["a", "b"].into_iter().enumerate() {
            let command = Command::Put {
                expiry: bitacora_state::command::Expiry::Never,
                key: Key::new(name).unwrap(),
                value: Value::new(
                    (0..128_u32 << 10)
                        .flat_map(|number| crc32c::crc32c(&number.to_le_bytes()).to_le_bytes())
                        .collect::<Vec<_>>(),
                )
                .unwrap(),
                typing: Typing::Exact,
                precondition: Precondition::None,
            };
            let origin = "node1".parse().unwrap();
            let at = Position {
                term: Term::new(1),
                index: Index::new(index as u64),
            };
            state
                .apply(
                    at,
                    Some(Proposal {
                        wall_unix_ms: 0,
                        origin,
                        principal: None,
                        annotation: Annotation::default(),
                        command,
                    }),
                )
                .unwrap();
        }
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(1, 1)),
            ..SnapshotMeta::default()
        };
        let disk = Arc::new(MemDisk::new());
        let storage = recover_on(disk, Path::new("/data")).unwrap().storage;
        let snapshot = storage
            .checkpoint(&state.view(), Bytes::new())
            .unwrap()
            .into();
        Snapshot { meta, snapshot }
    }

    /// Sends a snapshot to a follower that responds with the given function. Also returns how long
    /// that took.
    async fn send<F>(response: F) -> (Result<Vote, PeerError>, Duration)
    where
        F: FnMut(SnapshotChunk) -> Result<ChunkResponse, PeerError> + Send + 'static,
    {
        let started = Instant::now();
        let context = Context {
            transport: Arc::new(Follower(Mutex::new(response))),
            os: Os {
                clock: Arc::new(Paused(started)),
                ..Os::system()
            },
            ..context()
        };
        let metrics = context.metrics.clone();
        let client = peer_client(context).await;
        let followers = &client.shared.followers;
        let snapshot = snapshot();
        let transfer = SnapshotProgress::new(1, snapshot.snapshot.files.stream_bytes());
        let sending = followers.start_snapshot_transfer(RaftId::new(FOLLOWER), transfer);
        let total = snapshot.snapshot.files.stream_bytes();
        let sent = client
            .send_snapshot(Vote::new_committed(1, 1), snapshot, &sending)
            .await;
        if sent.is_ok() {
            let counted = format!("bitacora_snapshot_sent_bytes_total {total}");
            assert!(
                metrics.render().contains(&counted),
                "all parts count, also the last one"
            );
        }
        (sent, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_unacknowledged_chunk_is_resent() {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = requests.clone();
        let mut turn = 0;
        let (sent, _) = send(move |chunk| {
            if chunk.bytes.is_empty() {
                return Ok(ChunkResponse::Next(chunk.offset));
            }
            recorded.lock().unwrap().push(chunk.offset);
            turn += 1;
            if turn % 2 == 0 {
                return Err(PeerError::Timeout(Duration::from_secs(1)));
            }
            Ok(ChunkResponse::Next(chunk.offset + chunk.bytes.len() as u64))
        })
        .await;
        assert!(sent.is_ok(), "{sent:?}");
        let part = CHUNK_BYTES;
        assert_eq!(
            *requests.lock().unwrap(),
            [0, part, part, 2 * part, 2 * part]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_chunk_whose_response_was_lost_is_not_resent() {
        let mut received = 0;
        let (sent, _) = send(move |chunk| {
            if chunk.bytes.is_empty() {
                return Ok(ChunkResponse::Next(received));
            }
            assert_eq!(chunk.offset, received);
            received += chunk.bytes.len() as u64;
            Err(PeerError::Timeout(Duration::from_secs(1)))
        })
        .await;
        assert!(sent.is_ok(), "{sent:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn decoding_may_take_long_while_it_makes_progress() {
        let mut decoded = 0;
        let (sent, elapsed) = send(move |chunk| {
            let end = chunk.offset + chunk.bytes.len() as u64;
            if end < chunk.total {
                return Ok(ChunkResponse::Next(end));
            }
            decoded += 1;
            Ok(if decoded < 10_000 {
                ChunkResponse::Decoding(decoded)
            } else {
                ChunkResponse::Next(end)
            })
        })
        .await;
        assert!(sent.is_ok(), "{sent:?}");
        assert!(elapsed > Duration::from_mins(15), "{elapsed:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_an_installation_is_noticed_at_once_unless_it_stalls() {
        for (duration, is_installed) in [(STALL_TIMEOUT / 6, true), (STALL_TIMEOUT * 2, false)] {
            let end = Instant::now() + duration;
            let (sent, elapsed) =
                send(move |chunk| match chunk.offset + chunk.bytes.len() as u64 {
                    next if next < chunk.total || Instant::now() >= end => {
                        Ok(ChunkResponse::Next(next))
                    }
                    _ => Ok(ChunkResponse::Decoding(7)),
                })
                .await;
            assert_eq!(sent.is_ok(), is_installed, "{sent:?}");
            assert!(
                elapsed <= duration.min(STALL_TIMEOUT) + POLL_INTERVAL * 2,
                "{elapsed:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_sender_backs_off_and_gives_up() {
        type Behaviour = fn(&SnapshotChunk) -> Result<ChunkResponse, PeerError>;
        let stuck: [Behaviour; 3] = [
            |_| Ok(ChunkResponse::Next(0)),
            // The follower is gone after the first chunk.
            |chunk| match chunk.offset {
                0 => Ok(ChunkResponse::Next(CHUNK_BYTES)),
                _ => Err(PeerError::unreachable("connection refused")),
            },
            // The follower takes the first chunk, and has lost it when the second one comes.
            |chunk| {
                Ok(ChunkResponse::Next(if chunk.offset == 0 {
                    CHUNK_BYTES
                } else {
                    0
                }))
            },
        ];
        for (case, response) in stuck.into_iter().enumerate() {
            let requests = Arc::new(Mutex::new(0));
            let count = requests.clone();
            let (sent, elapsed) = send(move |chunk| {
                *count.lock().unwrap() += 1;
                response(&chunk)
            })
            .await;
            let requests = *requests.lock().unwrap();
            assert!(sent.is_err(), "{case}");
            assert!(
                requests < 50,
                "{case}: asked {requests} times in {elapsed:?}"
            );
            assert!(elapsed < STALL_TIMEOUT * 2, "{case}: {elapsed:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_fails_fast_if_unreachable_or_corrupt() {
        let gone = PeerError::unreachable("connection refused");
        let code = "bad_peer_message".to_owned();
        let detail = "its checksum".to_owned();
        let corrupt = PeerError::Refused {
            status: 400,
            code,
            detail,
        };
        for (error, at) in [(gone, 0), (corrupt, CHUNK_BYTES)] {
            let expected = Err(error.clone());
            let (sent, elapsed) = send(move |chunk| {
                if chunk.offset == at {
                    Err(error.clone())
                } else {
                    Ok(ChunkResponse::Next(at))
                }
            })
            .await;
            assert_eq!(sent, expected);
            assert!(elapsed < POLL_INTERVAL, "{elapsed:?}");
        }
    }
}
