//! The spans of replication: which recorded writes a batch, a message or a sync belongs to.
//!
//! Between a write and its effects there are queues that batch entries: openraft's queue, the log's
//! queue, and those of each follower. So this module remembers each recorded write by its index.
//! Code that has handled a range of indexes gets the recorded writes of that range here.
//!
//! The span of a batch is a child of the first recorded write in the batch. So one sampled write
//! shows everything that it caused as one tree. The span links all recorded writes of the batch,
//! and each further write links the batch (docs/adr/0017-spans-of-requests.md).
//!
//! # Invariants
//! - Memory is bounded: the last 4096 recorded writes are remembered.
//! - While nothing is recorded, a query costs one atomic load.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_telemetry::traces::Kind;
use bitacora_telemetry::{Exemplar, Span, TraceContext, Traces};
use bitacora_types::{Index, NodeName};
use bitacora_wal::SyncEvent;

/// Number of recorded writes that are remembered.
const TRACED_ENTRIES_MAX: usize = 4096;
/// A message that carries an older write is a retry, and not part of that write's trace.
const RETRY_AGE_THRESHOLD: Duration = Duration::from_secs(2);

/// Creates the spans of replication. Clones share state.
#[derive(Clone)]
pub struct ReplicationSpans {
    traces: Traces,
    traced: Arc<TracedEntries>,
}

#[derive(Default)]
struct TracedEntries {
    /// The highest index in `ring` plus one; 0 if it is empty. Lets most queries skip the lock.
    end: AtomicU64,
    /// In ascending order of the indexes.
    ring: Mutex<VecDeque<TracedEntry>>,
}

/// A recorded write, or the last entry of a recorded message from the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TracedEntry {
    index: Index,
    context: TraceContext,
    /// When this node appended the entry or received the message.
    at: Duration,
    /// The span of the batch that wrote the entry, if it is a child of another write.
    batch: Option<TraceContext>,
}

impl ReplicationSpans {
    /// Creates spans in `traces`.
    pub fn new(traces: Traces) -> Self {
        Self {
            traces,
            traced: Arc::default(),
        }
    }

    /// See [`Traces::exemplar`].
    pub(super) fn exemplar(&self, span: &Span) -> Option<Exemplar> {
        self.traces.exemplar(span.context())
    }

    /// The span of a received message with entries. `trace` is the trace context that the leader
    /// has sent. The envelope was checked before, so a foreign message gets no span.
    pub(super) fn receive_span(&self, trace: Option<TraceContext>) -> Span {
        self.traces
            .child_span(trace, "POST /append", Kind::Server, None)
    }

    /// Remembers the trace of the entry at `index`, and that the entry came at `at`.
    pub(super) fn remember_entry_trace(&self, index: Index, context: TraceContext, at: Duration) {
        if !context.is_sampled || !self.traces.is_enabled() {
            return;
        }
        let entry = TracedEntry {
            index,
            context,
            at,
            batch: None,
        };
        let mut ring = self.traced.lock();
        let position = ring.partition_point(|known| known.index < index);
        match ring.get_mut(position) {
            Some(known) if known.index == index => *known = entry,
            // A message that was sent again may carry entries that are older than the newest one.
            _ => ring.insert(position, entry),
        }
        if ring.len() > TRACED_ENTRIES_MAX {
            ring.pop_front();
        }
        self.traced.set_end(&ring);
    }

    /// Forgets the entry at `index`: this node has refused it.
    pub(super) fn forget_entry_trace(&self, index: Index, context: TraceContext) {
        let mut ring = self.traced.lock();
        ring.retain(|entry| entry.index != index || entry.context != context);
        self.traced.set_end(&ring);
    }

    /// Forgets the entries from `first` on: they were truncated.
    pub(super) fn truncate_from(&self, first: Index) {
        if self.traced.end.load(Ordering::Relaxed) > first.get() {
            let mut ring = self.traced.lock();
            ring.retain(|entry| entry.index < first);
            self.traced.set_end(&ring);
        }
    }

    /// Records a batch that the log has made durable.
    pub fn record_sync(&self, synced: &SyncEvent) {
        let Some(upto) = synced.upto else { return };
        let Some(entries_before_last) = (synced.entries as u64).checked_sub(1) else {
            return;
        };
        let first = Index::new(upto.get().saturating_sub(entries_before_last));
        let entries = self.traced.within(first, upto);

        // The span includes the time that its oldest write has waited in the log's queue.
        let queued = entries
            .iter()
            .map(|entry| entry.at)
            .min()
            .unwrap_or(synced.started);
        let written = synced.started.saturating_add(synced.write);
        let ended = written.saturating_add(synced.sync);
        let started = Some(queued.min(synced.started));
        let span = self
            .traces
            .child_span(parent(&entries), "raft.append", Kind::Internal, started);
        let Some(context) = span.context() else {
            return;
        };
        self.traced.set_batch(&entries, context);
        annotate(&span, &entries, first, upto);
        span.set_attribute("bitacora.wal.bytes", synced.bytes);

        self.record_step(context, "wal.append", synced.started..written);
        self.record_step(context, "wal.fsync", written..ended);
        self.traces.end_span_at(&span, ended);
    }

    /// Records a finished step of a batch as a child of the batch's span.
    fn record_step(&self, batch: TraceContext, name: &'static str, time: Range<Duration>) {
        let span = self
            .traces
            .child_span(Some(batch), name, Kind::Internal, Some(time.start));
        self.traces.end_span_at(&span, time.end);
    }

    /// The span of a message with the entries `first..=last` that is about to be sent to `peer`.
    /// Old entries do not count ([`RETRY_AGE_THRESHOLD`]): while a follower is down, its leader
    /// sends them again and again.
    pub(super) fn send_span(
        &self,
        first: Index,
        last: Index,
        peer: &NodeName,
        now: Duration,
    ) -> Span {
        let mut entries = self.traced.within(first, last);
        entries.retain(|entry| now.saturating_sub(entry.at) <= RETRY_AGE_THRESHOLD);
        let span = self
            .traces
            .child_span(parent(&entries), "POST /append", Kind::Client, None);
        annotate(&span, &entries, first, last);
        span.set_attribute("bitacora.peer", peer.as_str());
        span
    }

    /// Records that this node has applied the entries `first..=last` since `started`.
    pub(super) fn record_apply(&self, first: Index, last: Index, started: Duration) {
        let entries = self.traced.within(first, last);
        let span = self.traces.child_span(
            parent(&entries),
            "raft.apply",
            Kind::Internal,
            Some(started),
        );
        annotate(&span, &entries, first, last);
    }

    /// The span of the batch that wrote the entry, if that span is in another write's trace.
    pub(super) fn batch_span(&self, index: Index) -> Option<TraceContext> {
        self.traced.within(index, index).first()?.batch
    }
}

/// The span of a batch is a child of its first recorded write.
fn parent(entries: &[TracedEntry]) -> Option<TraceContext> {
    entries.first().map(|entry| entry.context)
}

/// Links the recorded writes of a batch, and says which entries it has.
fn annotate(span: &Span, entries: &[TracedEntry], first: Index, last: Index) {
    for entry in entries {
        span.add_link(entry.context);
    }
    span.set_attribute("bitacora.raft.first_index", first.get());
    span.set_attribute(
        "bitacora.raft.entries",
        last.next().get().saturating_sub(first.get()),
    );
}

impl TracedEntries {
    fn lock(&self) -> LockGuard<'_, VecDeque<TracedEntry>> {
        lock(&self.ring)
    }

    fn set_end(&self, ring: &VecDeque<TracedEntry>) {
        let end = ring.back().map_or(0, |entry| entry.index.next().get());
        self.end.store(end, Ordering::Relaxed);
    }

    /// The recorded writes among the entries `first..=last`.
    fn within(&self, first: Index, last: Index) -> Vec<TracedEntry> {
        if self.end.load(Ordering::Relaxed) <= first.get() {
            return Vec::new();
        }
        let ring = self.lock();
        let from = ring.partition_point(|entry| entry.index < first);
        ring.range(from..)
            .take_while(|entry| entry.index <= last)
            .copied()
            .collect()
    }

    /// Remembers that the span `batch` has written these entries.
    fn set_batch(&self, entries: &[TracedEntry], batch: TraceContext) {
        // The first write is the parent of the batch, so it needs no link.
        let Some(second) = entries.get(1) else { return };
        let mut ring = self.lock();
        let from = ring.partition_point(|entry| entry.index < second.index);
        for (stored, written) in ring.range_mut(from..).zip(entries.iter().skip(1)) {
            if stored.index == written.index {
                stored.batch = Some(batch);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_telemetry::traces::testing::{FinishedSpan, collecting_traces};
    use bitacora_telemetry::traces::{Sampler, TraceId};

    use super::*;

    fn write(trace: u128) -> TraceContext {
        TraceContext {
            trace: TraceId::from(trace),
            span: 1,
            is_sampled: true,
        }
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn synced(upto: u64, entries: usize) -> SyncEvent {
        SyncEvent {
            started: ms(20),
            write: ms(1),
            sync: ms(4),
            upto: Some(Index::new(upto)),
            bytes: 100,
            requests: 1,
            entries,
        }
    }

    fn named<'a>(spans: &'a [FinishedSpan], name: &str) -> &'a FinishedSpan {
        spans.iter().find(|span| span.name == name).unwrap()
    }

    #[test]
    fn a_batch_is_a_child_of_its_first_write_and_links_all_its_writes() {
        let (traces, kept) = collecting_traces(Sampler::default());
        let spans = ReplicationSpans::new(traces);
        for (index, trace) in [(10, 1), (12, 2), (20, 3)] {
            spans.remember_entry_trace(Index::new(index), write(trace), ms(index));
        }
        spans.record_sync(&synced(15, 6));
        let finished = kept.take();
        let batch = named(&finished, "raft.append");
        assert_eq!(batch.parent, write(1));
        assert_eq!(batch.links, vec![write(1), write(2)]);
        assert_eq!(
            (batch.started, batch.ended),
            (ms(10), ms(25)),
            "from the queue to the disk"
        );
        let append = named(&finished, "wal.append");
        let fsync = named(&finished, "wal.fsync");
        assert_eq!(
            (append.parent, fsync.parent),
            (batch.context, batch.context)
        );
        assert_eq!((fsync.started, fsync.ended), (ms(21), ms(25)));
        assert_eq!(
            spans.batch_span(Index::new(10)),
            None,
            "the batch is in the trace of this write"
        );
        assert_eq!(spans.batch_span(Index::new(12)), Some(batch.context));
        assert_eq!(spans.batch_span(Index::new(20)), None);
    }

    #[test]
    fn a_range_without_recorded_writes_makes_no_span() {
        let (traces, kept) = collecting_traces(Sampler::default());
        let spans = ReplicationSpans::new(traces);
        spans.record_sync(&synced(5, 5));
        spans.remember_entry_trace(Index::new(7), write(1), ms(1));
        spans.remember_entry_trace(
            Index::new(8),
            TraceContext {
                is_sampled: false,
                ..write(2)
            },
            ms(1),
        );
        spans.record_sync(&synced(6, 6));
        spans.record_sync(&synced(9, 2));
        drop(send_span(&spans, 8, 9));
        assert!(kept.take().is_empty());
    }

    fn send_span(spans: &ReplicationSpans, first: u64, last: u64) -> Span {
        spans.send_span(
            Index::new(first),
            Index::new(last),
            &"node2".parse().unwrap(),
            ms(2),
        )
    }

    #[test]
    fn a_message_that_is_sent_again_much_later_belongs_to_no_write() {
        let (traces, kept) = collecting_traces(Sampler::default());
        let spans = ReplicationSpans::new(traces);
        spans.remember_entry_trace(Index::new(5), write(1), ms(0));
        for at in [ms(10), ms(1500), ms(2500), ms(60_000)] {
            let node2 = "node2".parse().unwrap();
            drop(spans.send_span(Index::new(5), Index::new(5), &node2, at));
        }
        assert_eq!(kept.take().len(), 2);
    }

    #[test]
    fn a_refused_message_leaves_no_mark_and_other_marks_stay() {
        let (traces, kept) = collecting_traces(Sampler::default());
        let spans = ReplicationSpans::new(traces);
        spans.remember_entry_trace(Index::new(9), write(9), ms(1));
        spans.remember_entry_trace(Index::new(7), write(7), ms(1));
        spans.forget_entry_trace(Index::new(7), write(70));
        drop(send_span(&spans, 7, 9));
        assert_eq!(kept.take()[0].links, vec![write(7), write(9)]);
        spans.forget_entry_trace(Index::new(7), write(7));
        spans.remember_entry_trace(Index::new(9), write(90), ms(1));
        drop(send_span(&spans, 7, 9));
        assert_eq!(kept.take()[0].links, vec![write(90)]);
    }

    #[test]
    fn truncated_entries_belong_to_no_write() {
        let (traces, kept) = collecting_traces(Sampler::default());
        let spans = ReplicationSpans::new(traces);
        for index in 5..=9 {
            spans.remember_entry_trace(Index::new(index), write(u128::from(index)), ms(1));
        }
        spans.truncate_from(Index::new(8));
        drop(send_span(&spans, 8, 9));
        assert!(kept.take().is_empty());
        spans.truncate_from(Index::new(6));
        spans.remember_entry_trace(Index::new(6), write(66), ms(1));
        drop(send_span(&spans, 6, 9));
        let finished = kept.take();
        assert_eq!(
            finished[0].links,
            vec![write(66)],
            "an overwritten index counts once"
        );
    }

    #[test]
    fn memory_is_bounded() {
        let (traces, _kept) = collecting_traces(Sampler::default());
        let spans = ReplicationSpans::new(traces);
        for index in 1..=2 * TRACED_ENTRIES_MAX as u64 {
            spans.remember_entry_trace(Index::new(index), write(1), ms(1));
        }
        assert_eq!(spans.traced.lock().len(), TRACED_ENTRIES_MAX);
    }
}
