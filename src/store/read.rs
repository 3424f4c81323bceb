//! Reads of keys and of the log, with the consistency that the client requests.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bitacora_admission::{Budget, Permit};
use bitacora_consensus::error::BarrierError;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::command::{Cutoff, Outcome};
use bitacora_state::{
    ChangePage, Coverage, HistoryItem, ItemVerdict, KeyChange, Load, Owner, RangeItem, ReadError,
    RecordPage, RecordPiece, RecordScan, Sequence, StateView, borrowed,
};
use bitacora_types::{Index, IndexEntry, Key, LeaseId, Position, Term, WriteId, whole_ms};
use futures_util::{Stream, stream};
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::error::StoreError;
use super::{Member, Route, STREAM_READ_TIMEOUT, Store};

/// A page ends after this many bytes of values, even below its limit. As JSON they may be six times
/// as large.
const PAGE_MAX_BYTES: usize = 1 << 20;
/// About the most memory that the items of a page take. It is charged while one is read from disk.
const PAGE_MEMORY_BYTES: usize = 4 << 20;
/// The records of more entries are scanned on another thread.
const INLINE_ENTRIES_MAX: u64 = 256;

/// Pauses before a read barrier is tried again.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(64);

/// How many changes a watch scans before others may run.
const CHANGES_SCAN_MAX: usize = 4096;

/// Changes with at most this many bytes are sent also while their tenant is short of memory.
const SMALL_CHANGES_BYTES: usize = 16 << 10;

/// How fresh the response must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The response includes everything that was acknowledged before the request arrived.
    #[default]
    Linearizable,
    /// This node responds from its own state. The response says how old that may be.
    Stale,
}

/// A response and how fresh it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOutput<T> {
    /// The response.
    pub value: T,
    /// The applied index of the state; `None` before the first entry.
    pub index: Option<Index>,
    /// Maximum age of the state. `None` for a linearizable read, and if this node was never up to
    /// date.
    pub staleness: Option<Duration>,
}

impl<T> ReadOutput<T> {
    /// Converts the value, and keeps its index and staleness.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> ReadOutput<U> {
        ReadOutput {
            value: convert(self.value),
            index: self.index,
            staleness: self.staleness,
        }
    }
}

/// Which keys to list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListQuery {
    pub keys: KeyRange,
    /// The maximum number of keys and folders.
    pub limit: usize,
    /// Keys with a slash after so many bytes are counted in folders, and not listed. This scans
    /// all of them.
    pub folders_after: Option<usize>,
    /// Lists only the keys that match. This may scan all of them.
    pub search: Option<KeySearch>,
    /// Lists the keys as they were after this entry, which must be applied here.
    pub at: Option<Index>,
}

impl ListQuery {
    /// The prefix of the folder of a key, with its slash.
    fn folder<'a>(&self, key: &'a Key) -> Option<&'a [u8]> {
        let start = self.folders_after?;
        let slash = memchr::memchr(b'/', key.as_bytes().get(start..)?)?;
        key.as_bytes().get(..=start + slash)
    }
}

/// Finds a text in keys. Letters of ASCII match in either case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySearch {
    lowercase_text: Vec<u8>,
    prefix_len: usize,
}

impl KeySearch {
    /// A search that ignores the first `prefix_len` bytes of each key.
    pub fn new(text: &[u8], prefix_len: usize) -> Self {
        Self {
            lowercase_text: text.to_ascii_lowercase(),
            prefix_len,
        }
    }

    fn matches(&self, key: &Key) -> bool {
        let name = key.as_bytes().get(self.prefix_len..).unwrap_or_default();
        // `find` reads the whole text first, which a client can make far longer than any key.
        name.len() >= self.lowercase_text.len()
            && memchr::memmem::find(&name.to_ascii_lowercase(), &self.lowercase_text).is_some()
    }
}

/// A page of keys, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListPage {
    /// The keys and their entries.
    pub items: Vec<(Key, IndexEntry)>,
    /// The TTL in milliseconds of each lease of these keys.
    pub ttls_ms: BTreeMap<LeaseId, u64>,
    /// Those of these leases that `ttl=` has created.
    pub implicit_leases: Vec<LeaseId>,
    /// The prefix of each folder, and the number of its keys.
    pub folders: Vec<(Vec<u8>, u64)>,
    /// The first key of the next page; `None` on the last page.
    pub next: Option<Key>,
    /// The state's revision, if it is the current state.
    pub revision: Option<Index>,
}

/// The changes of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The newest first.
    pub changes: Vec<KeyChange>,
    /// If there are older changes: they are before this index.
    pub next_before: Option<Index>,
    /// Before this index, changes may be missing.
    pub complete_from: Index,
}

/// The revision and the end of the applied log, read from the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateHead {
    /// The index of the last entry that has changed a key.
    pub revision: Index,
    /// The index after the last applied entry.
    pub next_index: Index,
}

/// Which piece of a large record a stream reads next.
enum NextPiece {
    First,
    From(Sequence),
    /// The last piece was read.
    End,
}

/// Converts the result of a request for a read index that had a deadline.
fn read_index(result: Result<Result<Index, BarrierError>, Elapsed>) -> Result<Index, StoreError> {
    match result {
        Ok(Ok(index)) => Ok(index),
        Ok(Err(BarrierError::NotLeader)) => Err(StoreError::NotLeader),
        Ok(Err(BarrierError::NoQuorum)) => Err(StoreError::NoQuorum),
        Ok(Err(BarrierError::Stopped(reason))) => Err(StoreError::Internal { reason }),
        Err(_elapsed) => Err(StoreError::ReadTimeout {
            reason: "no majority confirmed the leader within the timeout".to_owned(),
        }),
    }
}

/// Takes keys until the page is full, and groups them into folders if the query asks for that.
fn build_page<'a>(
    view: &StateView,
    keys: impl Iterator<Item = Result<RangeItem<'a>, ReadError>>,
    query: &ListQuery,
) -> Result<ListPage, ReadError> {
    let mut page = ListPage::default();
    let mut bytes = 0_usize;
    for found in keys {
        let (key, entry) = found?;
        if query.search.as_ref().is_some_and(|it| !it.matches(&key)) {
            continue;
        }
        let folder = query.folder(&key);
        if let Some((prefix, count)) = page.folders.last_mut()
            && folder == Some(prefix.as_slice())
        {
            *count += 1;
            continue;
        }

        let is_full =
            page.items.len() + page.folders.len() >= query.limit || bytes >= PAGE_MAX_BYTES;
        if is_full {
            page.next = Some(key.into_owned());
            break;
        }

        if let Some(prefix) = folder {
            page.folders.push((prefix.to_vec(), 1));
        } else {
            bytes += entry.value_len();
            let ttl_ms = view.lease_ttl_ms(&key, &entry, query.at.unwrap_or_default())?;
            page.ttls_ms.extend(entry.metadata().lease.zip(ttl_ms));
            if view.has_implicit_lease(&key, &entry)? {
                page.implicit_leases.extend(entry.metadata().lease);
            }
            page.items.push((key.into_owned(), entry.into_owned()));
        }
    }
    Ok(page)
}

impl Store {
    /// Waits until this node may serve a read with this consistency, whichever node leads.
    ///
    /// # Errors
    /// [`StoreError::NoLeader`], [`StoreError::NoQuorum`] or [`StoreError::ReadTimeout`] at the
    /// deadline. [`StoreError::Lagging`] if this node is too far behind the leader. For a stale
    /// read, only [`StoreError::NoData`].
    pub async fn read_barrier(
        &self,
        wanted: Consistency,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        if wanted == Consistency::Stale {
            return self.check_has_data();
        }
        let mut pause = RETRY_DELAY_MIN;
        loop {
            let route = match self.try_route() {
                Some(route) => route,
                // Boxed: keeps the future of a request small.
                None => Box::pin(self.route(deadline)).await?,
            };
            let result = match route {
                Route::Local => self.confirm_leadership(deadline).await,
                Route::Forward(leader) => Box::pin(self.apply_read_index(&leader, deadline)).await,
            };
            // The leader may be changing. Try again while there is time for a pause and an attempt.
            let is_retryable = matches!(result, Err(StoreError::NotLeader | StoreError::NoQuorum));
            if !is_retryable || Instant::now() + 2 * pause >= deadline {
                return result;
            }
            tokio::time::sleep(pause).await;
            pause = RETRY_DELAY_MAX.min(2 * pause);
        }
    }

    /// Waits until a majority has confirmed that this node leads, and all that was acknowledged
    /// before is applied. Call this only if [`Store::route`] has returned [`Route::Local`].
    ///
    /// # Errors
    /// After [`StoreError::NotLeader`] the caller must route again, because leadership has changed.
    #[tracing::instrument(name = "raft.read_barrier", skip_all)]
    pub async fn confirm_leadership(&self, deadline: Instant) -> Result<(), StoreError> {
        let started = Instant::now();
        read_index(timeout_at(deadline, self.inner.consensus.raft.confirm_leadership()).await)?;
        self.inner
            .metrics
            .api
            .read_barrier_duration
            .observe(started.elapsed());
        Ok(())
    }

    /// Gets a read index from the leader, and waits until it is applied here.
    #[tracing::instrument(name = "raft.read_barrier", skip_all)]
    async fn apply_read_index(&self, leader: &Member, deadline: Instant) -> Result<(), StoreError> {
        let started = Instant::now();
        let raft = &self.inner.consensus.raft;
        let index = read_index(timeout_at(deadline, raft.request_read_index(leader)).await)?;
        // The client should keep enough time to try another node.
        let deadline = deadline.min(Instant::now() + self.leader_lease());
        self.wait_until_applied(index, deadline)
            .await
            .map_err(|_| StoreError::Lagging {
                entries: index.next().get().saturating_sub(self.next_index().get()),
                read_index: index,
            })?;
        self.inner
            .metrics
            .api
            .read_barrier_duration
            .observe(started.elapsed());
        Ok(())
    }

    /// Maximum age of this node's state; `None` if it was never up to date.
    pub fn staleness(&self) -> Option<Duration> {
        self.inner.consensus.raft.staleness()
    }

    /// Waits for at most one leader lease until [`Self::staleness`] is known. A healthy node learns
    /// it a moment after its start.
    pub async fn wait_for_known_staleness(&self) {
        let deadline = Instant::now() + self.leader_lease();
        let raft = &self.inner.consensus.raft;
        raft.wait_for_status(deadline, |_| raft.staleness().is_some())
            .await;
    }

    /// Whether this node's state is at most this old. Without a limit, always true.
    pub fn is_fresh(&self, max_staleness: Option<Duration>) -> bool {
        let Some(max) = max_staleness else {
            return true;
        };
        self.staleness().is_some_and(|staleness| staleness <= max)
    }

    /// Waits until `index` is applied here.
    ///
    /// # Errors
    /// [`StoreError::Behind`] at the deadline.
    pub async fn wait_until_applied(
        &self,
        index: Index,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let mut applied = self.watch_applied();
        let reached = applied.wait_for(|applied| *applied >= Some(index));
        if matches!(timeout_at(deadline, reached).await, Ok(Ok(_))) {
            return Ok(());
        }
        Err(StoreError::Behind {
            wanted: index,
            applied: *self.watch_applied().borrow(),
        })
    }

    /// Reads a key. Call [`Store::read_barrier`] first.
    pub fn get(&self, key: &Key, consistency: Consistency) -> ReadOutput<Option<IndexEntry>> {
        let staleness = self.observe_staleness(consistency);
        let read = |state: &StateView| {
            let index = state.applied().map(|at| at.index);
            ReadOutput {
                value: state.get(key).cloned(),
                index,
                staleness,
            }
        };
        self.inner.consensus.raft.with_state(read)
    }

    /// Lists keys in order. Call [`Store::read_barrier`] first.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] or [`ReadError::Lost`] if the history does not have the state at
    /// `query.at`. A past state needs old changes: [`ReadError::NotCached`] if they are on disk and
    /// this store may not block, and another [`ReadError`] if they cannot be read.
    pub fn list(
        &self,
        query: &ListQuery,
        consistency: Consistency,
    ) -> Result<ReadOutput<ListPage>, ReadError> {
        let Some(at) = query.at else {
            let read = self.state_view(consistency);
            let keys = read.value.range(&query.keys).map(borrowed).map(Ok);
            let page = build_page(&read.value, keys, query)?;
            return Ok(read.map(|view| ListPage {
                revision: Some(view.revision()),
                ..page
            }));
        };
        let view = self.view();
        let single_key = query.keys.single_key().and_then(|key| Key::new(key).ok());
        let value = match (view.range_at(at, &query.keys), single_key) {
            (Err(ReadError::Compacted { .. }), Some(key)) => {
                let entry = view.spared_entry_at(at, &key)?;
                let item = entry.map(|entry| Ok((Cow::Owned(key), Cow::Owned(entry))));
                build_page(&view, item.into_iter(), query)?
            }
            (keys, _) => build_page(&view, keys?, query)?,
        };
        Ok(ReadOutput {
            value,
            index: Some(at),
            staleness: None,
        })
    }

    /// The time that was this long ago, in milliseconds since 1970.
    ///
    /// # Errors
    /// [`StoreError::AmbiguousAge`] if this node's clock or the leader's is wrong, and
    /// [`StoreError::ReadTimeout`] if the clocks have not been compared by the deadline.
    pub async fn unix_ms_ago(&self, age: Duration, deadline: Instant) -> Result<u64, StoreError> {
        let skew = timeout_at(deadline, self.inner.consensus.poller.clock_skew()).await;
        match skew {
            Ok(None) => Ok(self.wall_unix_ms().saturating_sub(whole_ms(age))),
            Ok(Some(skew)) => Err(StoreError::AmbiguousAge(skew)),
            Err(_elapsed) => Err(StoreError::ReadTimeout {
                reason: "this node has not compared its clock with the leader's yet".to_owned(),
            }),
        }
    }

    /// An index at which the keys were as at this time. Call [`Store::read_barrier`] first.
    ///
    /// # Errors
    /// Those of [`Self::index_after`].
    pub fn index_at(&self, unix_ms: u64) -> Result<Index, ReadError> {
        self.view().index_at(unix_ms, self.wall_unix_ms())
    }

    /// The first entry that is not before this time, or else the next one.
    ///
    /// # Errors
    /// Those of [`Self::index_after`].
    pub fn index_from(&self, unix_ms: u64) -> Result<Index, ReadError> {
        self.view().index_from(unix_ms, self.wall_unix_ms())
    }

    /// The first entry after this time, or else the next one.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if the time may be before the history, and
    /// [`ReadError::AmbiguousTime`] if a wrong clock has left more than one answer. The search
    /// reads records: [`ReadError::NotCached`] if they are on disk and this store may not block,
    /// and another [`ReadError`] if they cannot be read.
    pub fn index_after(&self, unix_ms: u64) -> Result<Index, ReadError> {
        self.view().index_after(unix_ms, self.wall_unix_ms())
    }

    /// The current state, which later writes do not change. Call [`Store::read_barrier`] first.
    pub fn state_view(&self, consistency: Consistency) -> ReadOutput<StateView> {
        let staleness = self.observe_staleness(consistency);
        let view = self.view();
        ReadOutput {
            index: view.applied().map(|at| at.index),
            value: view,
            staleness,
        }
    }

    /// Runs a short closure on the current state. Blocks writes meanwhile.
    pub fn with_state<T>(&self, read: impl FnOnce(&StateView) -> T) -> T {
        self.inner.consensus.raft.with_state(read)
    }

    /// The index before which clients have compacted the history, if they have.
    pub fn compacted_index(&self) -> Option<Index> {
        let compacted = self
            .inner
            .consensus
            .raft
            .with_state(StateView::compacted_index);
        (compacted != Index::default()).then_some(compacted)
    }

    /// The index of the last entry that has changed a key.
    pub fn revision(&self) -> Index {
        self.with_state(StateView::revision)
    }

    /// The revision and the next index, without a write between them.
    pub fn state_head(&self) -> StateHead {
        self.with_state(|state| StateHead {
            revision: state.revision(),
            next_index: state.next_index(),
        })
    }

    /// The revision after the entry `at`, which must be applied. If that is no longer known, `at`.
    pub fn revision_at(&self, at: Index) -> Index {
        self.inner
            .consensus
            .raft
            .with_state(|state| state.revision_at(at))
    }

    /// The entry of a write that has this id, and its outcome.
    pub fn find_write(&self, owner: Owner, id: &WriteId) -> Option<(Position, Outcome)> {
        let view = self.view();
        view.find_write(owner, id)
            .map(|known| (known.position, known.outcome()))
    }

    /// Whether `member` is known to have the applied entry at `index` on disk. This node must be
    /// the leader of `term`.
    pub fn is_durable_on(&self, member: &Member, index: Index, term: Term) -> bool {
        // With an acknowledgement to this leader, a member has all earlier entries too, also those
        // of earlier leaders.
        let position = Position { term, index };
        self.inner
            .consensus
            .raft
            .followers()
            .durable_at(member.node, position)
            .is_some()
    }

    /// Whether a write with this id is in the log of this node and not applied yet.
    pub async fn is_write_in_flight(&self, owner: Owner, id: &WriteId) -> bool {
        let max_bytes = self.inner.backlog_max_bytes;
        self.inner
            .consensus
            .raft
            .is_write_pending(owner, id, max_bytes)
            .await
    }

    /// The index after the last applied entry.
    pub fn next_index(&self) -> Index {
        self.inner.consensus.raft.with_state(StateView::next_index)
    }

    /// The changes of a range of keys from the entry `from` on. An empty page does not mean that
    /// there are no more.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] or [`ReadError::Lost`] if the history does not have the changes
    /// from `from` on. [`ReadError::NotCached`] if they are on disk and this store may not block,
    /// and another [`ReadError`] if they cannot be read.
    pub fn changes(&self, from: Index, keys: &KeyRange) -> Result<ChangePage, ReadError> {
        self.view()
            .change_page(from, keys, CHANGES_SCAN_MAX, PAGE_MAX_BYTES)
    }

    /// Like [`Self::changes`], for a stream that may be so far behind that its changes are on disk.
    /// A page from disk comes with the permit for its memory. While the tenant has no memory, such
    /// a page is empty and continues at `from`.
    ///
    /// # Errors
    /// Those of [`Self::changes`], except that the disk is read, and those of
    /// [`Self::run_blocking`].
    pub async fn read_changes(
        &self,
        budget: &Budget,
        from: Index,
        keys: &KeyRange,
    ) -> Result<(ChangePage, Option<Permit>), StoreError> {
        match self.changes(from, keys) {
            Err(ReadError::NotCached) => {}
            found => return Ok((found?, None)),
        }
        let keys = keys.clone();
        let charged = budget.clone();
        let read = move |store: &Self| {
            if !charged.has_memory() {
                let empty = ChangePage {
                    next: from,
                    ..ChangePage::default()
                };
                return Ok((empty, None));
            }
            let _reading = charged.overdraw(PAGE_MEMORY_BYTES);
            let page = store.changes(from, &keys)?;
            let permit = charged.overdraw(page.changes.iter().map(KeyChange::memory_len).sum());
            Ok((page, Some(permit)))
        };
        Box::pin(self.run_blocking(budget, Instant::now() + STREAM_READ_TIMEOUT, read)).await?
    }

    /// Checks that no value of these changes is erased.
    ///
    /// # Errors
    /// [`StoreError::Erased`], with an index after the first such change.
    pub fn check_not_erased(&self, changes: &[KeyChange]) -> Result<(), StoreError> {
        let check = |state: &StateView, change: &KeyChange| {
            let mut entries = change.entries();
            match entries.try_for_each(|entry| state.values().check_not_erased(&change.key, entry))
            {
                Err(ReadError::Erased { key, values_end }) => Err(StoreError::Erased {
                    key,
                    first: values_end.max(change.index.next()),
                }),
                checked => Ok(checked?),
            }
        };
        self.with_state(|state| changes.iter().try_for_each(|change| check(state, change)))
    }

    /// Whether the next page of changes is in memory, and small.
    pub fn has_small_changes(&self, from: Index, keys: &KeyRange) -> bool {
        self.changes(from, keys).is_ok_and(|page| {
            page.large.is_none() && page.changes.content_bytes() <= SMALL_CHANGES_BYTES
        })
    }

    /// The page of [`Self::read_changes`] that has covered these entries, once more. It may have
    /// moved to several tables since. The caller must charge it before it awaits anything.
    ///
    /// # Errors
    /// Those of [`Self::read_changes`], and [`StoreError::Exhausted`] near the memory limit.
    pub async fn reread_changes(
        &self,
        budget: &Budget,
        indexes: Range<Index>,
        keys: &KeyRange,
    ) -> Result<ChangePage, StoreError> {
        let mut whole = ChangePage {
            next: indexes.start,
            ..ChangePage::default()
        };
        while whole.next < indexes.end {
            budget.wait_for_memory().await?;
            let (page, _permit) = self.read_changes(budget, whole.next, keys).await?;
            if page.large.is_some_and(|index| indexes.contains(&index)) {
                if whole.changes.is_empty() && page.next == indexes.end {
                    return Ok(page);
                }
                let reason = "a large record was in a page with others".to_owned();
                return Err(StoreError::Internal { reason });
            }
            let changes = page.changes.into_iter();
            whole
                .changes
                .extend(changes.take_while(|change| change.index < indexes.end));
            whole.next = page.next.min(indexes.end);
        }
        Ok(whole)
    }

    /// The items of a large record that `is_wanted` accepts. Reads each piece when the stream is
    /// polled for it, so a slow client keeps no view. Each piece waits for memory, so the caller
    /// must charge it before it awaits anything, and hold nothing when it polls for the next one.
    pub fn record_pieces<F>(
        &self,
        budget: &Budget,
        index: Index,
        coverage: Coverage,
        is_wanted: F,
    ) -> impl Stream<Item = Result<Vec<HistoryItem>, StoreError>> + use<F>
    where
        F: Fn(&HistoryItem) -> bool + Clone + Send + 'static,
    {
        let store = self.clone();
        let budget = budget.clone();
        stream::try_unfold(NextPiece::First, move |next| {
            let store = store.clone();
            let budget = budget.clone();
            let is_wanted = is_wanted.clone();
            async move {
                let from = match next {
                    NextPiece::First => None,
                    NextPiece::From(sequence) => Some(sequence),
                    NextPiece::End => return Ok(None),
                };
                let piece = store
                    .read_piece(&budget, index, from, coverage, is_wanted)
                    .await?;
                let next = piece.next.map_or(NextPiece::End, NextPiece::From);
                Ok(Some((piece.items, next)))
            }
        })
    }

    async fn read_piece(
        &self,
        budget: &Budget,
        index: Index,
        from: Option<Sequence>,
        coverage: Coverage,
        is_wanted: impl Fn(&HistoryItem) -> bool + Clone + Send + 'static,
    ) -> Result<RecordPiece, StoreError> {
        loop {
            // A piece that is in memory is read without waiting, so let other requests run.
            tokio::task::yield_now().await;
            budget.wait_for_memory().await?;
            let is_wanted = is_wanted.clone();
            let read =
                move |store: &Self| store.view().record_piece(index, from, coverage, &is_wanted);
            let deadline = Instant::now() + STREAM_READ_TIMEOUT;
            let piece = self.run_cached_first(budget, deadline, read).await?;
            // Other streams may have taken the memory during a read from disk.
            if budget.has_memory() {
                return Ok(piece);
            }
        }
    }

    /// The newest changes of a key, or the newest ones before the entry `before`.
    ///
    /// # Errors
    /// Older changes are in tables: [`ReadError::NotCached`] if they are on disk and this store may
    /// not block, and another [`ReadError`] if they cannot be read.
    pub fn history(
        &self,
        key: &Key,
        before: Option<Index>,
        limit: usize,
    ) -> Result<History, ReadError> {
        let view = self.view();
        let end = before.unwrap_or(Index::new(u64::MAX));
        let complete_from = view.history_start();
        let mut history = History {
            changes: Vec::new(),
            next_before: None,
            complete_from,
        };
        let mut bytes = 0_usize;
        for change in view.key_history(key, end) {
            if history.changes.len() >= limit || bytes >= PAGE_MAX_BYTES {
                history.next_before = history.changes.last().map(|last| last.index);
                break;
            }
            let change = change?;
            bytes = bytes.saturating_add(change.content_bytes());
            history.changes.push(change);
        }
        Ok(history)
    }

    /// The staleness to report for a read, which is also recorded as a metric. Call this before the
    /// state is read, so that the state is at least as new as reported.
    fn observe_staleness(&self, consistency: Consistency) -> Option<Duration> {
        let staleness = match consistency {
            Consistency::Linearizable => None,
            Consistency::Stale => self.inner.consensus.raft.staleness(),
        };
        if let Some(staleness) = staleness {
            self.inner.metrics.api.read_staleness.observe(staleness);
        }
        staleness
    }

    /// Reads a page of records, as [`StateView::select_records`] does. The caller must charge the
    /// page before it awaits anything.
    ///
    /// # Errors
    /// [`StoreError::Exhausted`] if the tenant gets no memory, [`StoreError::Compacted`] if the
    /// scan begins before the history, [`StoreError::Damaged`] if a table is damaged, and those of
    /// [`Self::run_blocking`].
    pub async fn read_records(
        &self,
        budget: &Budget,
        scan: RecordScan,
        judge: impl Fn(&HistoryItem) -> ItemVerdict + Send + 'static,
    ) -> Result<RecordPage, StoreError> {
        budget.wait_for_memory().await?;
        let entries_to_end = self
            .next_index()
            .get()
            .saturating_sub(scan.indexes.start.get());
        // A short scan runs on this thread, unless it needs the disk.
        if entries_to_end <= INLINE_ENTRIES_MAX {
            match self.view().select_records(&scan, &judge) {
                Err(ReadError::NotCached) => {}
                page => return Ok(page?),
            }
        }

        let charged = budget.clone();
        let read = move |store: &Self| {
            // Other pages may have taken the memory while this one has waited for its turn.
            charged.admit()?;
            let _reading = charged.overdraw(PAGE_MEMORY_BYTES);
            let page = store.view().select_records(&scan, judge)?;
            let permit = charged.overdraw(page.items.iter().map(HistoryItem::memory_len).sum());
            Ok::<_, StoreError>((page, permit))
        };
        let deadline = Instant::now() + STREAM_READ_TIMEOUT;
        let (page, _permit) = Box::pin(self.run_blocking(budget, deadline, read)).await??;
        Ok(page)
    }

    /// The cutoff that discards the record `last` and all records before it.
    ///
    /// # Errors
    /// [`StoreError::RecordNotFound`] if `last` is not applied here, and those of
    /// [`Self::run_blocking`].
    pub async fn cutoff_after(
        &self,
        budget: &Budget,
        deadline: Instant,
        last: Index,
    ) -> Result<Cutoff, StoreError> {
        if last >= self.next_index() {
            return Err(StoreError::RecordNotFound(last));
        }
        let index = last.next();
        let find = move |store: &Self| match store.view().record_unix_ms(index) {
            Ok(found) => found.unwrap_or_else(|| store.wall_unix_ms()),
            // The time is only a hint for readers. A record that is pruned or damaged here must not
            // prevent the discard on other nodes.
            Err(_) => 0,
        };
        Ok(Cutoff {
            index,
            unix_ms: self.run_blocking(budget, deadline, find).await?,
        })
    }

    /// A receiver that has the last applied index.
    pub fn watch_applied(&self) -> watch::Receiver<Option<Index>> {
        self.inner.consensus.raft.watch_applied()
    }

    /// The applied index and the hash of the state. Nodes with the same applied index have the same
    /// hash.
    pub fn state_hash(&self) -> (Option<Index>, String) {
        let view = self.view();
        (view.applied().map(|at| at.index), view.hash().to_string())
    }
}
