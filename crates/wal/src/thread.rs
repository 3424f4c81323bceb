//! Runs the writer in production: the thread `wal` takes requests from a bounded queue and writes
//! them, and the thread `wal-spare` fills spare segments with zeros.
//!
//! While one batch is being synced, the requests for the next batch gather in the queue.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{
    Receiver, RecvTimeoutError, SendError, Sender, SyncSender, channel, sync_channel,
};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use bitacora_os::lock;

use super::error::WalError;
use super::recovery::OpenedLog;
use super::request::{CommitHintBuffer, Queue, Request, SubmitError};
use super::segment::SparePool;
use super::view::Handle;
use super::{Driver, Observer, Writer};

/// Limits of the queue and of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of waiting requests. Further ones are refused with `Full`.
    pub queue_requests: usize,
    /// A batch takes no more requests when it has this many payload bytes.
    pub batch_bytes: u64,
    /// After this time without requests, a marker is written.
    pub idle_after: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_requests: 16_384,
            batch_bytes: 4 << 20,
            idle_after: Duration::from_millis(50),
        }
    }
}

/// The running threads. Dropping it processes the queued requests and closes the log.
pub struct LogThread {
    queue: Arc<ThreadQueue>,
    writer: Option<JoinHandle<Result<(), WalError>>>,
    spare: Option<JoinHandle<()>>,
    spares: Arc<SparePool>,
}

/// Starts the threads for an opened log.
///
/// # Errors
/// The operating system cannot start a thread.
pub fn spawn(opened: OpenedLog, limits: Limits) -> io::Result<(Handle, LogThread)> {
    let OpenedLog { writer, log, .. } = opened;
    let (sender, receiver) = channel();
    let queue = Arc::new(ThreadQueue::new(sender, limits.queue_requests));
    let handle = log.handle(queue.clone());

    let (wake, woken) = sync_channel(1);
    let spares = writer.spare_pool();
    let observer = writer.observer();
    spares.enable_waiting_for_space();
    let spare_pool = spares.clone();
    let spare = Builder::new()
        .name("wal-spare".to_owned())
        .spawn(move || prepare_spares(&woken, &spares, &*observer))?;
    let writer = Builder::new().name("wal".to_owned()).spawn({
        let queue = queue.clone();
        move || run_writer(writer, &receiver, &queue, &wake, limits)
    })?;
    let threads = LogThread {
        queue,
        writer: Some(writer),
        spare: Some(spare),
        spares: spare_pool,
    };
    Ok((handle, threads))
}

impl Driver for LogThread {
    fn stop_waiting_for_space(&self) {
        self.spares.stop_waiting_for_space();
    }

    fn close(self: Box<Self>) -> Result<(), WalError> {
        (*self).close()
    }
}

impl LogThread {
    /// Processes the queued requests, closes the log and waits for the threads.
    ///
    /// # Errors
    /// The first disk failure, even if it happened earlier.
    pub fn close(mut self) -> Result<(), WalError> {
        self.stop()
    }

    fn stop(&mut self) -> Result<(), WalError> {
        self.spares.stop_waiting_for_space();
        self.queue.close();
        let result = match self.writer.take().map(JoinHandle::join) {
            Some(Ok(result)) => result,
            // The thread has panicked, which the panic hook has reported.
            Some(Err(_)) => Err(WalError::Closed),
            None => Ok(()),
        };
        if let Some(spare) = self.spare.take() {
            // This fails only after a panic, and the log does not depend on that thread.
            let _ended = spare.join();
        }
        result
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        // Callers that need the result call `close`. The observer was notified of a failure.
        let _closed = self.stop();
    }
}

/// The sending side of the queue. It enforces the limit itself: a bounded channel allocates all its
/// slots at once, which took an eighth of an idle node's memory.
struct ThreadQueue {
    send_state: Mutex<SendState>,
    /// Requests that the writer has not taken yet.
    waiting: AtomicUsize,
    capacity: usize,
}

struct SendState {
    /// `None` when the log is closed.
    sender: Option<Sender<Queued>>,
    hints: CommitHintBuffer,
}

/// A request, and the hint that is written before it. They travel together, so that the writer
/// wakes once and has both in one batch.
struct Queued {
    hint: Option<Request>,
    request: Request,
}

impl ThreadQueue {
    fn new(sender: Sender<Queued>, capacity: usize) -> Self {
        let send_state = SendState {
            sender: Some(sender),
            hints: CommitHintBuffer::default(),
        };
        Self {
            send_state: Mutex::new(send_state),
            waiting: AtomicUsize::new(0),
            capacity,
        }
    }

    /// The hint to write now, because no requests arrive. `None` while requests are queued: a hint
    /// must not be on disk before the entry that it refers to.
    fn take_idle_hint(&self) -> Option<Request> {
        let mut send_state = lock(&self.send_state);
        if self.waiting.load(Ordering::Relaxed) > 0 {
            None
        } else {
            send_state.hints.on_writer_idle()
        }
    }

    /// The writer took this many requests from the queue.
    fn release(&self, requests: usize) {
        let waiting = self.waiting.fetch_sub(requests, Ordering::Relaxed);
        debug_assert!(
            waiting >= requests,
            "a request is counted before it is sent"
        );
    }

    fn close(&self) {
        let mut send_state = lock(&self.send_state);
        let sender = send_state.sender.take();
        let hint = send_state.hints.take_remaining();
        // Callbacks run without the lock.
        drop(send_state);
        if let (Some(sender), Some(hint)) = (sender, hint) {
            self.waiting.fetch_add(1, Ordering::Relaxed);
            // If this hint is lost, a restart only takes a little longer.
            let _sent = sender.send(Queued {
                hint: None,
                request: hint,
            });
        }
    }
}

impl Queue for ThreadQueue {
    fn submit(&self, request: Request) -> Result<(), SubmitError> {
        let mut send_state = lock(&self.send_state);
        let SendState {
            sender: Some(sender),
            hints,
        } = &mut *send_state
        else {
            return Err(SubmitError::Closed(request));
        };
        // A commit hint is usually held back, and is sent along with the next request.
        let Some(request) = hints.defer(request) else {
            return Ok(());
        };
        // Checked with the lock held, so that two callers cannot take the last slot.
        if self.waiting.load(Ordering::Relaxed) >= self.capacity {
            return Err(SubmitError::Full(request));
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let hint = hints.take();
        if let Err(SendError(unsent)) = sender.send(Queued { hint, request }) {
            if let Some(hint) = unsent.hint {
                hints.put_back(hint);
            }
            return Err(SubmitError::Closed(unsent.request));
        }
        Ok(())
    }
}

/// Processes requests until the queue is closed and empty.
fn run_writer(
    mut writer: Writer,
    requests: &Receiver<Queued>,
    queue: &ThreadQueue,
    wake: &SyncSender<()>,
    limits: Limits,
) -> Result<(), WalError> {
    let mut batch = Vec::new();
    let mut is_idle = false;
    loop {
        if writer.needs_spare() {
            // If the channel is full, the thread is already notified. If it is disconnected, the
            // thread has ended.
            let _notified = wake.try_send(());
        }
        // The timeout starts the work below that is done once when the writer becomes idle.
        let first = if is_idle {
            requests.recv().map_err(|_| RecvTimeoutError::Disconnected)
        } else {
            requests.recv_timeout(limits.idle_after)
        };
        match first {
            Ok(first) => {
                if is_idle {
                    is_idle = false;
                    lock(&queue.send_state).hints.on_writer_busy();
                }
                let taken = collect_batch(first, requests, &mut batch, limits);
                queue.release(taken);
                writer.process(&mut batch);
            }
            Err(RecvTimeoutError::Timeout) => {
                if let Some(hint) = queue.take_idle_hint() {
                    batch.push(hint);
                    writer.process(&mut batch);
                }
                writer.write_idle_marker();
                is_idle = true;
            }
            Err(RecvTimeoutError::Disconnected) => return writer.close(),
        }
    }
}

/// Adds the requests that are already waiting, up to a size that does not delay the next batch for
/// long. Never waits for more requests. Returns how many slots of the queue are free again.
fn collect_batch(
    first: Queued,
    more: &Receiver<Queued>,
    batch: &mut Vec<Request>,
    limits: Limits,
) -> usize {
    let mut bytes = 0_u64;
    let mut slots = 0_usize;
    for Queued { hint, request } in std::iter::once(first).chain(more.try_iter()) {
        bytes += request.payload_bytes();
        slots += 1;
        batch.extend(hint);
        batch.push(request);
        if bytes >= limits.batch_bytes {
            break;
        }
    }
    slots
}

/// Prepares a spare at each notification. After a failure because of a full disk it tries again,
/// because there may be space later. Any other failure ends this thread. That breaks no promise:
/// the writer then creates its own segments, and its failures are final.
fn prepare_spares(woken: &Receiver<()>, spares: &SparePool, observer: &dyn Observer) {
    let mut is_reported = false;
    while woken.recv().is_ok() {
        match spares.prepare_throttled() {
            Ok(()) => is_reported = false,
            Err(error) => {
                if !is_reported {
                    is_reported = true;
                    observer.spare_failed(&error);
                }
                if !error.is_disk_full() {
                    return;
                }
                spares.wait_for_space();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::Index;
    use bytes::Bytes;

    use super::super::request::{Completion, Operation, Slot, ViewStamp};
    use super::*;

    fn queue(capacity: usize) -> (ThreadQueue, Receiver<Queued>) {
        let (sender, requests) = channel();
        (ThreadQueue::new(sender, capacity), requests)
    }

    fn submit(queue: &ThreadQueue, operation: Operation) -> Result<(), SubmitError> {
        let completion = Completion::new(Box::new(|_| ()));
        queue.submit(Request {
            operation,
            stamp: ViewStamp::default(),
            completion,
        })
    }

    #[test]
    fn a_full_queue_gives_requests_back_until_the_writer_has_taken_some() {
        let (queue, requests) = queue(2);
        let submit = || submit(&queue, Operation::TruncateFrom(Index::new(0)));
        assert!(submit().is_ok() && submit().is_ok());
        assert!(matches!(submit(), Err(SubmitError::Full(_))));
        let mut batch = Vec::new();
        queue.release(collect_batch(
            requests.recv().unwrap(),
            &requests,
            &mut batch,
            Limits::default(),
        ));
        assert!(submit().is_ok() && submit().is_ok());
        drop(requests);
        queue.release(2);
        assert!(matches!(submit(), Err(SubmitError::Closed(_))));
    }

    #[test]
    fn a_hint_comes_with_the_next_request_and_stays_if_that_is_refused() {
        let (queue, requests) = queue(1);
        let submit_next = || submit(&queue, Operation::TruncateFrom(Index::new(0)));
        submit_next().unwrap();
        submit(
            &queue,
            Operation::Save(Slot::Committed, Bytes::from_static(b"7")),
        )
        .unwrap();
        assert!(matches!(submit_next(), Err(SubmitError::Full(_))));
        assert!(requests.try_recv().unwrap().hint.is_none());
        queue.release(1);
        submit_next().unwrap();
        let mut batch = Vec::new();
        collect_batch(
            requests.try_recv().unwrap(),
            &requests,
            &mut batch,
            Limits::default(),
        );
        assert_eq!(
            batch
                .iter()
                .map(Request::is_commit_hint)
                .collect::<Vec<_>>(),
            [true, false]
        );
    }

    #[test]
    fn a_hint_does_not_overtake_the_entry_that_comes_when_the_writer_has_stopped_waiting() {
        let (queue, _requests) = queue(9);
        let payloads = vec![Bytes::from_static(b"entry")];
        submit(
            &queue,
            Operation::Append {
                first: Index::new(7),
                payloads,
            },
        )
        .unwrap();
        submit(
            &queue,
            Operation::Save(Slot::Committed, Bytes::from_static(b"7")),
        )
        .unwrap();
        assert!(
            queue.take_idle_hint().is_none(),
            "the entry is not written yet"
        );
        queue.release(1);
        assert!(queue.take_idle_hint().is_some());
    }
}
