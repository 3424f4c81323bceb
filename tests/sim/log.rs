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
use bitacora_os::scope::Scope;
use bitacora_wal::{
    Driver, Handle, Hints, Opened, Queue, Refused, Request, Slot, WalError, Writer,
};
use tokio::sync::Notify;

const QUEUE_MAX: usize = 4096;
const BATCH_BYTES: u64 = 64 << 10;
const IDLE_AFTER: Duration = Duration::from_millis(50);
/// Pause before the log checks again whether a full disk has space.
const LOOK_FOR_ROOM: Duration = Duration::from_millis(100);
/// Maximum size of a request without its payload: frames, and the header of a new file.
const FRAMES_BYTES: u64 = 1 << 10;

/// The disk of the log. In production, the writer's thread waits until the disk has space. A task
/// must wait before it calls the writer.
pub struct Disk {
    pub files: MemDisk,
    pub segment_bytes: u64,
    /// No vote of a later term is on this disk.
    pub synced_term: Arc<AtomicU64>,
}

/// The term of an encoded vote, or of the response to a candidate. It follows one byte of version.
pub fn term_of(vote: &[u8]) -> u64 {
    u64::from_le_bytes(vote[1..9].try_into().unwrap())
}

impl Disk {
    fn note_vote(&self, log: &Handle) {
        let term = log.saved(Slot::Vote).map_or(0, |vote| term_of(&vote));
        self.synced_term.store(term, Ordering::Relaxed);
    }

    /// Whether the disk has space for new files with this many bytes.
    fn has_room(&self, bytes: u64) -> bool {
        let files = bytes / (self.segment_bytes / 2) + 2;
        let free = self.files.space(Path::new("")).map_or(0, |space| space.free);
        free / self.segment_bytes >= files
    }
}

/// A log that is written by a task.
pub struct LogTask(Arc<Shared>);

struct Shared {
    queue: Mutex<Waiting>,
    more: Notify,
    /// `None` when the log is closed.
    writer: Mutex<Option<Writer>>,
    disk: Disk,
}

#[derive(Default)]
struct Waiting {
    requests: VecDeque<Request>,
    hints: Hints,
    is_closed: bool,
}

/// Starts the task in `process`. Each batch takes the time that `latency` returns, and is written and
/// durable at the end of that time.
pub fn spawn(
    opened: Opened,
    process: &Scope,
    disk: Disk,
    pace: impl FnMut() -> Duration + Send + 'static,
) -> (Handle, LogTask) {
    let Opened { writer, log, .. } = opened;
    let (queue, more) = (Mutex::default(), Notify::new());
    let shared = Arc::new(Shared { queue, more, writer: Mutex::new(Some(writer)), disk });
    let handle = log.handle(Arc::new(TaskQueue(shared.clone())));
    shared.disk.note_vote(&handle);
    let (driven, log) = (shared.clone(), handle.clone());
    let _task = process.spawn(async move { driven.drive(&log, pace).await });
    (handle, LogTask(shared))
}

impl Shared {
    async fn drive(&self, log: &Handle, mut pace: impl FnMut() -> Duration) {
        let mut is_idle = false;
        while !self.queue.lock().unwrap().is_closed {
            if self.queue.lock().unwrap().requests.is_empty() {
                let more = self.more.notified();
                if is_idle {
                    more.await;
                } else if tokio::time::timeout(IDLE_AFTER, more).await.is_err() {
                    let mut waiting = self.queue.lock().unwrap();
                    let hint = waiting.hints.idle();
                    is_idle = hint.is_none();
                    waiting.requests.extend(hint);
                    drop(waiting);
                    if is_idle {
                        self.write(Writer::idle);
                    }
                }
                continue;
            }
            is_idle = false;
            self.queue.lock().unwrap().hints.busy();
            tokio::time::sleep(pace()).await;
            let Some(batch_bytes) = self.room(log) else {
                tokio::time::sleep(LOOK_FOR_ROOM).await;
                continue;
            };
            self.write(|writer| writer.process(&mut self.gather(batch_bytes)));
            self.disk.note_vote(log);
        }
    }

    fn write(&self, work: impl FnOnce(&mut Writer)) {
        if let Some(writer) = self.writer.lock().unwrap().as_mut() {
            work(writer);
        }
    }

    /// Maximum size of the next batch. On a nearly full disk, requests are written one at a time.
    /// `None` if the next request does not fit.
    fn room(&self, log: &Handle) -> Option<u64> {
        let waiting = self.queue.lock().unwrap();
        // Records have headers, and do not fill a file to its end.
        let mut bytes = waiting.requests.iter().map(|request| request.payload_bytes() * 2);
        // The last request of a batch may be of any size.
        if self.disk.has_room(BATCH_BYTES + bytes.clone().sum::<u64>()) {
            return Some(BATCH_BYTES);
        }
        let next = bytes.next().unwrap_or(0) + FRAMES_BYTES;
        drop(waiting);
        (log.room() >= next || self.disk.has_room(next)).then_some(1)
    }

    fn gather(&self, batch_bytes: u64) -> Vec<Request> {
        let mut waiting = self.queue.lock().unwrap();
        let (mut batch, mut bytes) = (Vec::new(), 0);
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
    fn stop_waiting(&self) {}

    fn close(self: Box<Self>) -> Result<(), WalError> {
        let mut rest: Vec<_> = {
            let mut waiting = self.0.queue.lock().unwrap();
            waiting.is_closed = true;
            let hint = waiting.hints.last();
            waiting.requests.drain(..).chain(hint).collect()
        };
        self.0.more.notify_one();
        let Some(mut writer) = self.0.writer.lock().unwrap().take() else { return Ok(()) };
        writer.process(&mut rest);
        writer.close()
    }
}

struct TaskQueue(Arc<Shared>);

impl Queue for TaskQueue {
    fn submit(&self, request: Request) -> Result<(), Refused> {
        let mut waiting = self.0.queue.lock().unwrap();
        if waiting.is_closed {
            return Err(Refused::Closed(request));
        }
        if waiting.requests.len() >= QUEUE_MAX {
            return Err(Refused::Full(request));
        }
        let Some(request) = waiting.hints.keep(request) else { return Ok(()) };
        let hint = waiting.hints.take();
        waiting.requests.extend(hint.into_iter().chain([request]));
        drop(waiting);
        self.0.more.notify_one();
        Ok(())
    }
}
