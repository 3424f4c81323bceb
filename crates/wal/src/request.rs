//! The requests to the writer. Each is completed exactly once.
//!
//! Keeps invariant W4, listed in `lib.rs`: [`Callback`] runs after the bytes are durable, or with
//! an error. It also runs if the request is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bitacora_types::Index;
use bytes::Bytes;

use super::error::WalError;

/// Called once with the result of a request: `Ok` only after its bytes are durable. Runs on the
/// writer's thread, or on the caller's thread if the request is refused. It must return quickly.
pub type Callback = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// The two values that the log keeps in addition to its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    /// The vote. Durable when its request is done.
    Vote,
    /// The committed index, a hint. Written with the next batch and durable with the next sync
    /// after that.
    Committed,
}

/// What the writer should do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Operation {
    Append { first: Index, payloads: Vec<Bytes> },
    TruncateFrom(Index),
    Save(Slot, Bytes),
    Purge { upto: Index, note: Bytes },
    Rotate,
}

/// The state that the caller saw. With it, the writer's report about an old request is not mistaken
/// for one about current entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ViewStamp {
    /// Increases when entries are removed from the end.
    pub(crate) generation: u64,
    /// The last entry, or the purge frontier, after this request.
    pub(crate) last: Option<Index>,
}

/// One request to the writer. A [`Queue`] only transports it.
pub struct Request {
    pub(crate) operation: Operation,
    pub(crate) stamp: ViewStamp,
    pub(crate) completion: Completion,
}

impl Request {
    /// Number of payload bytes, for the limits of queues and batches.
    pub fn payload_bytes(&self) -> u64 {
        let bytes = match &self.operation {
            Operation::Append { payloads, .. } => payloads.iter().map(Bytes::len).sum(),
            Operation::TruncateFrom(_) | Operation::Rotate => 0,
            Operation::Save(_, bytes) | Operation::Purge { note: bytes, .. } => bytes.len(),
        };
        bytes as u64
    }

    /// Whether it may complete before a sync.
    pub(crate) fn is_commit_hint(&self) -> bool {
        matches!(self.operation, Operation::Save(Slot::Committed, _))
    }
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request")
            .field("work", &self.operation)
            .finish_non_exhaustive()
    }
}

/// Holds a [`Callback`]. If it is dropped without a result, it reports [`WalError::Closed`].
pub(crate) struct Completion {
    done: Option<Callback>,
    /// The completions of the requests that this one replaces. They get the same result.
    older: Vec<Completion>,
}

impl Completion {
    pub(crate) fn new(done: Callback) -> Self {
        Self {
            done: Some(done),
            older: Vec::new(),
        }
    }

    pub(crate) fn finish(mut self, result: Result<(), WalError>) {
        for older in self.older.drain(..) {
            older.finish(result.clone());
        }
        if let Some(done) = self.done.take() {
            done(result);
        }
    }

    /// Completes another request together with this one.
    fn join(&mut self, mut older: Self) {
        self.older.append(&mut older.older);
        self.older.push(older);
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(WalError::Closed));
        }
    }
}

/// Delays hints on their way to the writer, so that a hint is written together with the next
/// request and costs no write of its own. A newer hint replaces an older one, and at most one is in
/// the queue. Implementations of [`Queue`] call it with their lock held.
#[derive(Debug, Default)]
pub struct CommitHintBuffer {
    waiting: Option<Request>,
    /// A hint is in the queue or is being written.
    is_queued: Arc<AtomicBool>,
    writer_is_idle: bool,
}

impl CommitHintBuffer {
    /// Returns the request if it must be queued now. Hints are kept, unless the writer is idle:
    /// then there may be no next request for a long time.
    pub fn defer(&mut self, mut request: Request) -> Option<Request> {
        if !request.is_commit_hint() {
            return Some(request);
        }
        if let Some(older) = self.waiting.take() {
            request.completion.join(older.completion);
        }
        self.waiting = Some(request);
        if self.writer_is_idle {
            self.take()
        } else {
            None
        }
    }

    /// Returns the hint that must be queued before the next request.
    pub fn take(&mut self) -> Option<Request> {
        if self.is_queued.load(Ordering::Relaxed) {
            return None;
        }
        let mut hint = self.waiting.take()?;
        self.is_queued.store(true, Ordering::Relaxed);
        let is_queued = self.is_queued.clone();
        let written = Box::new(move |_| is_queued.store(false, Ordering::Relaxed));
        hint.completion.join(Completion::new(written));
        Some(hint)
    }

    /// Takes a hint back that the queue refused.
    pub(crate) fn put_back(&mut self, hint: Request) {
        debug_assert!(hint.is_commit_hint(), "only hints are delayed");
        debug_assert!(self.waiting.is_none(), "no newer hint is overwritten");
        self.is_queued.store(false, Ordering::Relaxed);
        self.waiting = Some(hint);
    }

    /// Returns the remaining hint when the queue closes.
    pub fn take_remaining(&mut self) -> Option<Request> {
        self.waiting.take()
    }

    /// Called when the writer has had no requests for a while. Returns the hint that it should
    /// write now.
    pub fn on_writer_idle(&mut self) -> Option<Request> {
        self.writer_is_idle = true;
        self.take()
    }

    /// Called when the writer has requests again.
    pub fn on_writer_busy(&mut self) {
        self.writer_is_idle = false;
    }
}

/// Why a queue refused a request. It contains the request.
#[derive(Debug)]
pub enum SubmitError {
    /// Too many requests are waiting.
    Full(Request),
    /// The writer has stopped.
    Closed(Request),
}

/// Transports requests to the writer, in the order of submission.
pub trait Queue: Send + Sync + 'static {
    /// Takes a request. Must not block or process it, because the view is locked during the call.
    ///
    /// # Errors
    /// Returns the request if the queue is full or closed.
    fn submit(&self, request: Request) -> Result<(), SubmitError>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn a_dropped_request_completes_with_an_error_w4() {
        let results = Arc::new(Mutex::new(Vec::new()));
        let recorded = results.clone();
        let done: Callback = Box::new(move |result| recorded.lock().unwrap().push(result.is_ok()));
        let operation = Operation::TruncateFrom(Index::new(0));
        let stamp = ViewStamp::default();
        drop(Request {
            operation,
            stamp,
            completion: Completion::new(done),
        });
        assert_eq!(*results.lock().unwrap(), [false]);
    }

    fn request(
        operation: Operation,
        name: &'static str,
        results: &Arc<Mutex<Vec<String>>>,
    ) -> Request {
        let recorded = results.clone();
        let done: Callback = Box::new(move |result| {
            recorded
                .lock()
                .unwrap()
                .push(format!("{name} {}", result.is_ok()));
        });
        Request {
            operation,
            stamp: ViewStamp::default(),
            completion: Completion::new(done),
        }
    }

    #[test]
    fn the_newest_hint_waits_for_the_next_request_and_stands_for_those_before() {
        let results = Arc::default();
        let hint = |name: &'static str| {
            let operation = Operation::Save(Slot::Committed, Bytes::from_static(name.as_bytes()));
            request(operation, name, &results)
        };
        let mut hints = CommitHintBuffer::default();
        for name in ["1", "2", "3"] {
            assert!(hints.defer(hint(name)).is_none());
        }
        assert!(
            hints
                .defer(request(
                    Operation::TruncateFrom(Index::new(0)),
                    "cut",
                    &results
                ))
                .is_some()
        );
        let newest = hints.take().unwrap();
        assert_eq!(
            newest.operation,
            Operation::Save(Slot::Committed, Bytes::from_static(b"3"))
        );
        assert!(hints.defer(hint("4")).is_none());
        assert!(hints.take().is_none(), "one is in the queue");
        newest.completion.finish(Ok(()));
        assert_eq!(
            *results.lock().unwrap(),
            ["cut false", "1 true", "2 true", "3 true"]
        );
        assert!(hints.take().is_some());
    }

    #[test]
    fn a_hint_does_not_wait_when_the_writer_has_nothing_to_do() {
        let results = Arc::default();
        let hint = |name| {
            request(
                Operation::Save(Slot::Committed, Bytes::new()),
                name,
                &results,
            )
        };
        let mut hints = CommitHintBuffer::default();
        assert!(hints.defer(hint("1")).is_none());
        drop(hints.on_writer_idle().unwrap());
        drop(hints.defer(hint("2")).unwrap());
        hints.on_writer_busy();
        assert!(hints.defer(hint("3")).is_none());
    }
}
