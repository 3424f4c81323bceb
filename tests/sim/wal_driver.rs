//! Drives a simulated log: one task replaces the threads, and a write takes a simulated time. The
//! writer is the one of production, and all requests that wait when the disk is free are written
//! together.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::disk::Disk as _;
use bitacora_os::fake::MemDisk;
use bitacora_os::scope::SimulatedProcess;
use bitacora_wal::{
    CommitHintBuffer, Driver, Handle, OpenedLog, Queue, Request, Slot, SubmitError, WalError,
    Writer,
};
use tokio::sync::Notify;

const QUEUE_MAX: usize = 4096;
const BATCH_BYTES: u64 = 64 << 10;
const IDLE_AFTER: Duration = Duration::from_millis(50);
/// Pause before the log checks again whether a full disk has space.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a request without its payload: frames, and the header of a new file.
const FRAMING_BYTES: u64 = 1 << 10;

/// The disk of the log. In production, the writer's thread waits until the disk has space. A task
/// must wait before it calls the writer.
pub struct WalDisk {
    pub files: MemDisk,
    pub segment_bytes: u64,
    /// No vote of a later term is on this disk.
    pub synced_term: Arc<AtomicU64>,
}

/// The term of an encoded vote. It follows one byte of version.
fn decode_term(vote: &[u8]) -> u64 {
    u64::from_le_bytes(vote[1..9].try_into().unwrap())
}

impl WalDisk {
    fn record_synced_term(&self, log: &Handle) {
        let term = log
            .saved_slot(Slot::Vote)
            .map_or(0, |vote| decode_term(&vote));
        self.synced_term.store(term, Ordering::Relaxed);
    }

    /// Whether the disk has space for new files with this many bytes.
    fn has_space(&self, bytes: u64) -> bool {
        let files = bytes / (self.segment_bytes / 2) + 2;
        let free = self
            .files
            .space(Path::new(""))
            .map_or(0, |space| space.free);
        free / self.segment_bytes >= files
    }
}

/// A log that is written by a task.
pub struct LogTask(Arc<Shared>);

struct Shared {
    queue: Mutex<QueueState>,
    wakeup: Notify,
    /// `None` when the log is closed.
    writer: Mutex<Option<Writer>>,
    disk: WalDisk,
}

#[derive(Default)]
struct QueueState {
    requests: VecDeque<Request>,
    hints: CommitHintBuffer,
    is_closed: bool,
}

/// Starts the task in `process`. Each batch takes the time that `latency` returns, and is written
/// and durable at the end of that time.
pub fn spawn(
    opened: OpenedLog,
    process: &SimulatedProcess,
    disk: WalDisk,
    latency: impl FnMut() -> Duration + Send + 'static,
) -> (Handle, LogTask) {
    let OpenedLog { writer, log, .. } = opened;
    let queue = Mutex::default();
    let wakeup = Notify::new();
    let shared = Arc::new(Shared {
        queue,
        wakeup,
        writer: Mutex::new(Some(writer)),
        disk,
    });
    let handle = log.handle(Arc::new(TaskQueue(shared.clone())));
    shared.disk.record_synced_term(&handle);
    let driven = shared.clone();
    let log = handle.clone();
    let _task = process.spawn(async move { driven.drive(&log, latency).await });
    (handle, LogTask(shared))
}

impl Shared {
    async fn drive(&self, log: &Handle, mut latency: impl FnMut() -> Duration) {
        let mut is_idle = false;
        while !self.queue.lock().unwrap().is_closed {
            if self.queue.lock().unwrap().requests.is_empty() {
                let wakeup = self.wakeup.notified();
                if is_idle {
                    wakeup.await;
                } else if tokio::time::timeout(IDLE_AFTER, wakeup).await.is_err() {
                    let mut waiting = self.queue.lock().unwrap();
                    let hint = waiting.hints.on_writer_idle();
                    is_idle = hint.is_none();
                    waiting.requests.extend(hint);
                    drop(waiting);
                    if is_idle {
                        self.write(Writer::write_idle_marker);
                    }
                }
                continue;
            }
            is_idle = false;
            self.queue.lock().unwrap().hints.on_writer_busy();
            tokio::time::sleep(latency()).await;
            let Some(batch_bytes) = self.batch_limit(log) else {
                tokio::time::sleep(SPACE_POLL_INTERVAL).await;
                continue;
            };
            self.write(|writer| writer.process(&mut self.take_batch(batch_bytes)));
            self.disk.record_synced_term(log);
        }
    }

    fn write(&self, work: impl FnOnce(&mut Writer)) {
        if let Some(writer) = self.writer.lock().unwrap().as_mut() {
            work(writer);
        }
    }

    /// Maximum size of the next batch. On a nearly full disk, requests are written one at a time.
    /// `None` if the next request does not fit.
    fn batch_limit(&self, log: &Handle) -> Option<u64> {
        let waiting = self.queue.lock().unwrap();
        // Records have headers, and do not fill a file to its end.
        let mut bytes = waiting
            .requests
            .iter()
            .map(|request| request.payload_bytes() * 2);
        // The last request of a batch may be of any size.
        if self
            .disk
            .has_space(BATCH_BYTES + bytes.clone().sum::<u64>())
        {
            return Some(BATCH_BYTES);
        }
        let next = bytes.next().unwrap_or(0) + FRAMING_BYTES;
        drop(waiting);
        (log.preallocated_bytes() >= next || self.disk.has_space(next)).then_some(1)
    }

    fn take_batch(&self, batch_bytes: u64) -> Vec<Request> {
        let mut waiting = self.queue.lock().unwrap();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < batch_bytes
            && let Some(request) = waiting.requests.pop_front()
        {
            bytes += request.payload_bytes();
            batch.push(request);
        }
        batch
    }
}

impl Driver for LogTask {
    fn stop_waiting_for_space(&self) {}

    fn close(self: Box<Self>) -> Result<(), WalError> {
        let mut rest: Vec<_> = {
            let mut waiting = self.0.queue.lock().unwrap();
            waiting.is_closed = true;
            let hint = waiting.hints.take_remaining();
            waiting.requests.drain(..).chain(hint).collect()
        };
        self.0.wakeup.notify_one();
        let Some(mut writer) = self.0.writer.lock().unwrap().take() else {
            return Ok(());
        };
        writer.process(&mut rest);
        writer.close()
    }
}

struct TaskQueue(Arc<Shared>);

impl Queue for TaskQueue {
    fn submit(&self, request: Request) -> Result<(), SubmitError> {
        let mut waiting = self.0.queue.lock().unwrap();
        if waiting.is_closed {
            return Err(SubmitError::Closed(request));
        }
        if waiting.requests.len() >= QUEUE_MAX {
            return Err(SubmitError::Full(request));
        }
        let Some(request) = waiting.hints.defer(request) else {
            return Ok(());
        };
        let hint = waiting.hints.take();
        waiting.requests.extend(hint.into_iter().chain([request]));
        drop(waiting);
        self.0.wakeup.notify_one();
        Ok(())
    }
}
