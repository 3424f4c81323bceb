//! openraft's log, stored in the write-ahead log.
//!
//! # Invariants
//! - `append` returns when the entries can be read. Its callback runs after their fdatasync.
//! - A vote for another node or term, a truncation, and a purge beyond the synced entries return
//!   after their own fdatasync. They use the same queue as the entries, so nothing overtakes a
//!   vote. Nothing else waits for the disk, because openraft handles no heartbeat meanwhile.
//! - A reader gets at most [`READ_MAX_BYTES`] at a time, where openraft allows it.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex};

use bitacora_os::lock;
use bitacora_state::command::Format;
use bitacora_tasks::Tasks;
use bitacora_types::{Index, Term, TimelineId};
use bitacora_wal::{Slot, WalError};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::oneshot;

use super::commit_hint::{self, CommitHint};
use crate::context::Context;
use crate::followers::ProgressTracker;
use crate::raft::codec;
use crate::raft::election::backoff::ElectionBackoff;
use crate::raft::error::ReadLogError;
use crate::raft::types::{Entry, LogId, Stamp, TypeConfig, Vote, is_write, position};

/// Maximum bytes that a reader gets at a time: as much as a message to a follower has.
pub(super) const READ_MAX_BYTES: u64 = 1 << 20;

/// The raft log of one node. Clones are the same log.
#[derive(Clone)]
pub(crate) struct LogStorage {
    /// Set if the replay at the start was blocked. If openraft saw the commit hint then, it would
    /// apply the remaining entries before it starts, and be blocked too.
    pub(crate) hides_commit_hint: bool,
    pub(crate) wal: bitacora_wal::Handle,
    /// Where this node's own fdatasyncs are reported.
    pub(crate) followers: Arc<ProgressTracker>,
    pub(crate) backoff: Arc<ElectionBackoff>,
    pub(crate) context: Arc<Context>,
    /// The last timeline that this node has begun since its start.
    pub(crate) own_timeline: Arc<Mutex<Option<TimelineId>>>,
}

impl LogStorage {
    async fn read(&self, from: u64, end: u64, max_bytes: u64) -> io::Result<Vec<Bytes>> {
        let range = Index::new(from)..Index::new(end);
        let read = read_encoded(&self.wal, &self.context.tasks, range, max_bytes).await;
        read.map_err(|error| {
            // openraft stops at this error and reports only its own text. So the cause is recorded
            // here.
            let health = &self.context.disk_health;
            match &error {
                ReadLogError::Wal(failure @ WalError::Io { .. }) => health.report_failure(failure),
                ReadLogError::Wal(corruption @ WalError::Corrupt { index, .. }) => {
                    health.report_corruption(corruption, *index);
                }
                _ => {}
            }
            io::Error::other(error)
        })
    }

    /// The part of `range` that is in the log.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let bounds = self.wal.bounds();
        let first = bounds.first.map_or(0, Index::get);
        let after_last = bounds.last.map_or(0, |last| last.next().get());
        let from = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        from.max(first)..end.min(after_last)
    }

    fn last_purged(&self) -> io::Result<Option<LogId>> {
        let Some((_, encoded)) = self.wal.purge_frontier() else {
            return Ok(None);
        };
        Ok(Some(codec::decode_log_id(encoded)?))
    }

    /// The stamp for an entry without a proposal that this node has created.
    fn new_stamp(&self, entry: &Entry) -> Stamp {
        let os = &self.context.os;
        let mut stamp = Stamp {
            node: self.context.name.clone(),
            wall_unix_ms: os.clock.wall_unix_ms(),
            format: (entry.log_id.index == 0).then_some(Format::NEWEST),
            timeline: None,
        };
        if entry.payload == EntryPayload::Blank {
            stamp.format = Some(Format::NEWEST);
            stamp.timeline = Some(TimelineId::from_bytes(os.random.next_bytes16()));
            *lock(&self.own_timeline) = stamp.timeline;
        }
        stamp
    }
}

/// The encoded entries of `range`: at least one if there is one, then up to `max_bytes`. Entries
/// that are not in memory are read on another thread.
pub(crate) async fn read_encoded(
    wal: &bitacora_wal::Handle,
    tasks: &Tasks,
    range: Range<Index>,
    max_bytes: u64,
) -> Result<Vec<Bytes>, ReadLogError> {
    if wal.is_cached(range.start) {
        return Ok(wal.read(range.start, range.end, max_bytes)?);
    }
    let wal = wal.clone();
    let read = move || wal.read(range.start, range.end, max_bytes);
    let read = tasks.spawn_blocking("log-read", read).await;
    Ok(read.map_err(|_| ReadLogError::Stopping)??)
}

fn to_io(error: WalError) -> io::Error {
    io::Error::other(error)
}

/// A callback for the log, and a future that waits for its call.
fn completion() -> (bitacora_wal::Callback, impl Future<Output = io::Result<()>>) {
    let (sender, receiver) = oneshot::channel();
    // If the receiver is gone, the caller no longer waits.
    let done: bitacora_wal::Callback = Box::new(move |result| drop(sender.send(result)));
    let wait = async move {
        match receiver.await {
            Ok(result) => result.map_err(to_io),
            Err(_) => Err(io::Error::other("the log's thread has ended")),
        }
    };
    (done, wait)
}

impl RaftLogReader<TypeConfig> for LogStorage {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.entries_stream(range).await.try_collect().await
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = self.clamp(&range);
        let log = &*self;
        let chunks = stream::try_unfold(start, move |next| async move {
            if next >= end {
                return Ok::<_, io::Error>(None);
            }
            let chunk = log.read(next, end, READ_MAX_BYTES).await?;
            if chunk.is_empty() {
                let why =
                    format!("the log has no entry {next}, but entries up to {end} were requested");
                return Err(io::Error::other(why));
            }
            let next = next.saturating_add(chunk.len() as u64);
            Ok(Some((chunk, next)))
        });
        let decode = |bytes| codec::decode_entry(bytes).map_err(io::Error::from);
        chunks
            .map_ok(move |chunk| stream::iter(chunk).map(decode))
            .try_flatten()
            .boxed()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let entries = self.read(start, end, READ_MAX_BYTES).await?;
        let decode = |bytes| codec::decode_entry(bytes).map_err(io::Error::from);
        entries.into_iter().map(decode).collect()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let decode = |bytes| codec::decode_vote(bytes).map_err(io::Error::from);
        self.wal.saved_slot(Slot::Vote).map(decode).transpose()
    }
}

impl RaftLogStorage<TypeConfig> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_purged_log_id = self.last_purged()?;
        let bounds = self.wal.bounds();
        let last_log_id = match (bounds.first, bounds.last) {
            (Some(_), Some(last)) => {
                let entries = self.read(last.get(), last.next().get(), 1).await?;
                let last = entries.into_iter().next();
                last.map(codec::decode_entry)
                    .transpose()?
                    .map(|entry| entry.log_id)
            }
            _ => last_purged_log_id,
        };
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.followers.record_vote(Term::new(vote.leader_id.term));
        // A vote that only confirms that the candidate has won is no new promise. A crash may lose
        // it, so it does not wait for the disk.
        let uncommitted = Vote {
            committed: false,
            ..*vote
        };
        let has_voted = vote.committed && self.read_vote().await? == Some(uncommitted);

        let started = self.context.os.clock.monotonic();
        let (done, saved) = completion();
        self.wal
            .save_slot(Slot::Vote, codec::encode_vote(vote), done)
            .map_err(to_io)?;
        if !has_voted {
            saved.await?;
        }
        let sync = self.context.os.clock.monotonic().saturating_sub(started);
        self.backoff
            .record_vote(&self.context, vote.committed, sync);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else {
            return Ok(());
        };
        self.followers.record_committed(position(committed));
        // Only a hint that shortens recovery. Nothing waits for it, and the log may leave it out.
        let ignore: bitacora_wal::Callback = Box::new(|_| ());
        let hint = commit_hint::encode(committed, &self.followers.last_acked_entries());
        match self.wal.save_slot(Slot::Committed, hint, ignore) {
            Ok(()) | Err(WalError::QueueFull) => Ok(()),
            Err(error) => Err(to_io(error)),
        }
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let Some(saved) = self.wal.saved_slot(Slot::Committed) else {
            return Ok(None);
        };
        let CommitHint {
            committed,
            acknowledged,
        } = commit_hint::decode(saved)?;
        self.followers.merge_acknowledged(acknowledged);

        // Without its entry the hint is useless, and openraft would refuse to start with it.
        let index = committed.index;
        let entry = self.try_get_log_entries(index..=index).await?.pop();
        let has_entry = entry.is_some_and(|entry| entry.log_id == committed);
        Ok((has_entry && !self.hides_commit_hint).then_some(committed))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut first = None;
        let mut last = None;
        let mut payloads = Vec::new();
        for mut entry in entries {
            if !is_write(&entry) && entry.stamp.is_none() {
                // This node has created it. Replication and applying read it from the log.
                entry.stamp = Some(Box::new(self.new_stamp(&entry)));
            }
            first.get_or_insert(entry.log_id);
            last = Some(entry.log_id);
            payloads.push(codec::encode_entry(&entry));
            if let EntryPayload::Normal(payload) = entry.payload
                && let Some(trace) = payload.trace
            {
                let index = Index::new(entry.log_id.index);
                let now = self.context.os.clock.monotonic();
                self.context.spans.remember_entry_trace(index, *trace, now);
            }
        }
        let (Some(first), Some(last)) = (first, last) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };

        let last = position(last);
        let followers = self.followers.clone();
        let context = self.context.clone();
        let appended_at = self.context.os.clock.monotonic();
        let done: bitacora_wal::Callback = Box::new(move |result| {
            if result.is_ok() {
                let synced_at = context.os.clock.monotonic();
                followers.record_durable(context.me.node, last, appended_at, synced_at);
            }
            callback.io_completed(result.map_err(to_io));
        });

        let first = Index::new(first.index);
        let bytes = payloads.iter().map(Bytes::len).sum::<usize>();
        self.followers
            .appended
            .record_append(first, last.index, appended_at, bytes as u64);
        self.wal.append(first, payloads, done).map_err(to_io)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let (done, truncated) = completion();
        let after = last_log_id.map(|id| Index::new(id.index));
        self.context
            .spans
            .truncate_from(after.map_or(Index::default(), Index::next));
        self.wal.truncate_after(after, done).map_err(to_io)?;
        self.context.metrics.follower.truncations.increment();
        truncated.await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let (done, purged) = completion();
        let upto = Index::new(log_id.index);
        let only_frees_space = self.wal.synced_index() >= Some(upto);
        self.wal
            .purge(upto, codec::encode_log_id(log_id), done)
            .map_err(to_io)?;
        if only_frees_space {
            Ok(())
        } else {
            purged.await
        }
    }
}
