//! Sends a snapshot to a follower that lacks entries which are no longer in the log.
//!
//! # Invariants
//! - OU1 After the first response, a message without a response is sent again, but not the whole
//!   snapshot. If the follower never responds, the attempt ends at once, so that nothing is kept for
//!   a follower that is down.
//! - OU2 Without progress, the pauses between two messages grow. After [`STALLED`] without progress
//!   the attempt ends, and openraft starts the next one with the newest snapshot.
//! - While a snapshot is being sent, the log keeps the entries after it (`disk_space`).

use std::time::Duration;

use bitacora_peer::{PeerError, Rpc};

use crate::followers::TransferGuard;
use crate::raft::network::messages::{self, SnapshotChunk, SnapshotProgress};
use crate::raft::network::outbound::{PeerClient, Snapshot, broken, read};
use crate::raft::network::pacing::SnapshotPacing;
use crate::raft::types::Vote;

/// Bytes of a snapshot in one message.
const PART_BYTES: u64 = 512 << 10;
/// How long an attempt continues without progress.
const STALLED: Duration = Duration::from_mins(1);
/// How often the receiver may lose the chunks that it had.
const RESTARTS_MAX: u32 = 8;
/// Pause between two messages while the receiver decodes.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest pause between two messages without progress.
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl PeerClient {
    /// Sends a snapshot and waits until it is installed. Returns the receiver's vote. Cancel-safe:
    /// the next attempt continues where this one ended.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        sending: &TransferGuard<'_>,
    ) -> Result<Vote, PeerError> {
        let (meta, file) = (snapshot.meta, snapshot.snapshot);
        let (shared, total) = (&self.shared, file.length());
        let (clock, tasks) = (&shared.context.os.clock, &shared.context.tasks);
        let mut offset = 0;
        let (mut is_there, mut restarts, mut pause) = (false, 0, PAUSE);
        let mut pacing = SnapshotPacing::default();
        let mut progressed = clock.monotonic();
        loop {
            let of_thread = file.clone();
            let part = move || of_thread.read(offset, PART_BYTES);
            let part = tasks.spawn_blocking("snapshot-read", part).await;
            let bytes = part.map_err(broken)?.map_err(broken)?;
            let length = bytes.len() as u64;
            let chunk = SnapshotChunk { vote, meta: meta.clone(), offset, total, bytes };
            let sent = clock.monotonic();
            let timeout = shared.append_timeout;
            let answer = self.call(Rpc::Snapshot, &messages::encode_chunk(&chunk), timeout).await;
            let answer = read(answer, messages::decode_arrival);
            let now = clock.monotonic();
            let is_further = match &answer {
                Ok((theirs, _)) if *theirs > vote => return Ok(*theirs),
                Ok((theirs, arrival)) => {
                    let (next, decoded) = match arrival {
                        SnapshotProgress::Next(next) => (*next, 0),
                        SnapshotProgress::Decoding(decoded) => (total, *decoded),
                    };
                    let taken = next.saturating_sub(offset).min(length);
                    shared.context.metrics.state.snapshot_sent_bytes.add(taken);
                    if matches!(arrival, SnapshotProgress::Next(next) if *next >= total) {
                        return Ok(*theirs);
                    }
                    restarts += u32::from(next < offset);
                    offset = next;
                    sending.advance(offset, decoded)
                }
                Err(error) if !is_there || is_final(error) => return Err(error.clone()),
                Err(_) => false,
            };
            is_there = true;
            if is_further {
                (progressed, pause) = (now, PAUSE);
            } else if now.saturating_sub(progressed) >= STALLED || restarts > RESTARTS_MAX {
                return Err(answer
                    .err()
                    .unwrap_or_else(|| broken("the receiver makes no progress")));
            }
            if is_further && offset < total {
                let last = shared.followers.appended.last();
                tokio::time::sleep(pacing.after_chunk(last, now.saturating_sub(sent))).await;
            } else {
                tokio::time::sleep(pause).await;
                pause = pause.saturating_mul(2).min(PAUSE_MAX);
            }
        }
    }
}

/// Whether the receiver would refuse the next attempt too: it is another node, or it has found the
/// snapshot corrupt.
fn is_final(error: &PeerError) -> bool {
    matches!(error, PeerError::Refused { status, .. } if *status != 503)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::{Arc, Mutex};

    use bitacora_os::Os;
    use bitacora_os::clock::Clock;
    use bitacora_os::fake::MemDisk;
    use bitacora_peer::envelope::{self, Address};
    use bitacora_peer::{BoxFuture, Message, Transport};
    use bitacora_state::State;
    use bitacora_state::command::{Command, Precondition, Proposal};
    use bitacora_types::{ClusterId, Index, Key, NodeUrl, Position, RaftId, Term, Value};
    use bytes::Bytes;
    use openraft::network::RaftNetworkFactory;
    use tokio::time::Instant;

    use super::*;
    use crate::context::Context;
    use crate::context::tests::context;
    use crate::followers::{Followers, Transfer};
    use crate::raft::election::heartbeat_stats::SentHeartbeats;
    use crate::raft::network::outbound::{Network, Shared};
    use crate::raft::snapshot::files::Snapshots;
    use crate::raft::types::{MemberNode, SnapshotMeta, log_id};

    const FOLLOWER: u64 = 2;

    fn address(node: u64) -> Address {
        Address { cluster: ClusterId::from_bytes([1; 16]), node: RaftId::new(node) }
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
        F: FnMut(SnapshotChunk) -> Result<SnapshotProgress, PeerError> + Send + 'static,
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
            let answer = self.0.lock().unwrap()(chunk);
            let answer = answer.map(|arrival| messages::encode_arrival(&vote, arrival));
            Box::pin(std::future::ready(answer))
        }

        fn is_refused(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
    }

    /// A snapshot of a little more than two chunks.
    fn snapshot() -> Snapshot {
        let mut state = State::new();
        for (index, name) in ["a", "b"].into_iter().enumerate() {
            let command = Command::Put {
                ends: bitacora_state::command::Expiry::Never,
                key: Key::new(name).unwrap(),
                value: Value::new(vec![7; 512 << 10]).unwrap(),
                precondition: Precondition::None,
            };
            let origin = "node1".parse().unwrap();
            let at = Position { term: Term::new(1), index: Index::new(index as u64) };
            state.apply(at, Some(Proposal { wall_unix_ms: 0, origin, by: None, command }));
        }
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1)), ..SnapshotMeta::default() };
        let disk = Arc::new(MemDisk::new());
        let (snapshots, _) = Snapshots::open(disk, Path::new("/data"), u64::MAX).unwrap();
        let snapshot = snapshots.build(&state.view(), &meta).unwrap();
        Snapshot { meta, snapshot }
    }

    /// Sends a snapshot to a follower that responds with the given function. Also returns how long that took.
    async fn send<F>(answer: F) -> (Result<Vote, PeerError>, Duration)
    where
        F: FnMut(SnapshotChunk) -> Result<SnapshotProgress, PeerError> + Send + 'static,
    {
        let began = Instant::now();
        let context = Context {
            transport: Arc::new(Follower(Mutex::new(answer))),
            os: Os { clock: Arc::new(Paused(began)), ..Os::system() },
            ..context()
        };
        let followers = Arc::new(Followers::default());
        let metrics = context.metrics.clone();
        let shared = Shared {
            context: Arc::new(context),
            followers: followers.clone(),
            addresses: Arc::default(),
            own_beat: Arc::new(SentHeartbeats::new(Duration::from_millis(100))),
            append_timeout: Duration::from_secs(1),
        };
        let client = Network(shared).new_client(FOLLOWER, &MemberNode::default()).await;
        let snapshot = snapshot();
        let transfer = Transfer::new(1, snapshot.snapshot.length());
        let sending = followers.send(RaftId::new(FOLLOWER), transfer);
        let total = snapshot.snapshot.length();
        let sent = client.send_snapshot(Vote::new_committed(1, 1), snapshot, &sending).await;
        if sent.is_ok() {
            let counted = format!("bitacora_snapshot_sent_bytes_total {total}");
            assert!(metrics.render().contains(&counted), "all parts count, also the last one");
        }
        (sent, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_without_an_answer_is_sent_again_but_not_the_whole_snapshot_ou1() {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let (heard, mut turn) = (asked.clone(), 0);
        let (sent, _) = send(move |chunk| {
            heard.lock().unwrap().push(chunk.offset);
            turn += 1;
            if turn % 2 == 0 {
                return Err(PeerError::Timeout(Duration::from_secs(1)));
            }
            Ok(SnapshotProgress::Next(chunk.offset + chunk.bytes.len() as u64))
        })
        .await;
        assert!(sent.is_ok(), "{sent:?}");
        let part = PART_BYTES;
        assert_eq!(*asked.lock().unwrap(), [0, part, part, 2 * part, 2 * part]);
    }

    #[tokio::test(start_paused = true)]
    async fn decoding_may_take_long_while_it_makes_progress() {
        let mut decoded = 0;
        let (sent, took) = send(move |chunk| {
            let end = chunk.offset + chunk.bytes.len() as u64;
            if end < chunk.total {
                return Ok(SnapshotProgress::Next(end));
            }
            decoded += 1;
            Ok(if decoded < 10_000 {
                SnapshotProgress::Decoding(decoded)
            } else {
                SnapshotProgress::Next(end)
            })
        })
        .await;
        assert!(sent.is_ok(), "{sent:?}");
        assert!(took > Duration::from_mins(15), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn without_progress_a_sender_asks_less_and_less_often_and_gives_up_ou2() {
        type Behaviour = fn(&SnapshotChunk) -> Result<SnapshotProgress, PeerError>;
        let stuck: [Behaviour; 4] = [
            |_| Ok(SnapshotProgress::Next(0)),
            |_| Ok(SnapshotProgress::Decoding(7)),
            // The follower is gone after the first chunk.
            |chunk| match chunk.offset {
                0 => Ok(SnapshotProgress::Next(PART_BYTES)),
                _ => Err(PeerError::Unreachable("connection refused".to_owned())),
            },
            // The follower takes the first chunk, and has lost it when the second one comes.
            |chunk| Ok(SnapshotProgress::Next(if chunk.offset == 0 { PART_BYTES } else { 0 })),
        ];
        for (case, answer) in stuck.into_iter().enumerate() {
            let asked = Arc::new(Mutex::new(0));
            let count = asked.clone();
            let (sent, took) = send(move |chunk| {
                *count.lock().unwrap() += 1;
                answer(&chunk)
            })
            .await;
            let asked = *asked.lock().unwrap();
            assert!(sent.is_err(), "{case}");
            assert!(asked < 50, "{case}: asked {asked} times in {took:?}");
            assert!(took < STALLED * 2, "{case}: {took:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_ends_at_once_if_nobody_answers_or_the_snapshot_is_damaged() {
        let gone = PeerError::Unreachable("connection refused".to_owned());
        let (code, detail) = ("bad_peer_message".to_owned(), "its checksum".to_owned());
        let damaged = PeerError::Refused { status: 400, code, detail };
        for (error, at) in [(gone, 0), (damaged, PART_BYTES)] {
            let expected = Err(error.clone());
            let (sent, took) = send(move |chunk| {
                if chunk.offset == at { Err(error.clone()) } else { Ok(SnapshotProgress::Next(at)) }
            })
            .await;
            assert_eq!(sent, expected);
            assert!(took < PAUSE, "{took:?}");
        }
    }
}
