//! The watch channel between openraft's tasks.
//!
//! It works like `tokio::sync::watch`. That channel is made for many receivers on many threads, so
//! each new value visits eight lists of waiting tasks. openraft sends many values for each entry,
//! each to few receivers, so this channel has one list.
//!
//! # Invariants
//! - WA1 A receiver learns of each change that it has not seen, also after the last sender is gone.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard};

use bitacora_os::panic::AbortOnPanicGuard;
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

/// openraft's `Watch`, with a single wait list.
pub struct Channel;

struct Shared<T> {
    value: RwLock<T>,
    /// Counts the changes. It grows only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified after each change, and when the last sender is gone.
    notify: Notify,
}

impl<T> Shared<T> {
    fn read(&self) -> AbortOnPanicGuard<RwLockReadGuard<'_, T>> {
        AbortOnPanicGuard::new(self.value.read())
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }
}

impl Watch for Channel {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = AbortOnPanicGuard<RwLockReadGuard<'a, T>>;

    fn channel<T: Send + Sync>(first: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(Arc::new(Shared {
            value: RwLock::new(first),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            notify: Notify::new(),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

/// Changes the value.
pub struct Sender<T>(Arc<Shared<T>>);

impl<T: Send + Sync> WatchSender<Channel, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::SeqCst) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped without the lock.
        self.send_if_modified(|old| {
            std::mem::swap(old, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = AbortOnPanicGuard::new(self.0.value.write());
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.notify.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> AbortOnPanicGuard<RwLockReadGuard<'_, T>> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.notify.notify_waiters();
        }
    }
}

/// Reads the value, and waits for changes.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::SeqCst);
        Self { shared: shared.clone(), seen }
    }
}

impl<T: Send + Sync> WatchReceiver<Channel, T> for Receiver<T> {
    /// Cancel-safe.
    async fn changed(&mut self) -> Result<(), RecvError> {
        // A task that always finds a change must let other tasks run too.
        cooperative(async {
            loop {
                // In this order, no change and no end is missed (WA1).
                let notify = self.shared.notify.notified();
                let is_closed = self.shared.senders.load(Ordering::SeqCst) == 0;
                let version = self.shared.version();
                if std::mem::replace(&mut self.seen, version) != version {
                    return Ok(());
                }
                if is_closed {
                    return Err(RecvError(()));
                }
                notify.await;
            }
        })
        .await
    }

    fn borrow_watched(&self) -> AbortOnPanicGuard<RwLockReadGuard<'_, T>> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> AbortOnPanicGuard<RwLockReadGuard<'_, T>> {
        let value = self.shared.read();
        self.seen = self.shared.version();
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use openraft::rt::testing::Suite;
    use tokio::time::timeout;

    use super::super::runtime::Runtime;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_channel_passes_the_tests_of_openraft() {
        Suite::<Runtime>::test_watch_init_value().await;
        Suite::<Runtime>::test_watch_overwrite_init_value().await;
        Suite::<Runtime>::test_watch_send_error_no_receiver().await;
        Suite::<Runtime>::test_watch_send_if_modified().await;
        Suite::<Runtime>::test_watch_wait_until().await;
        Suite::<Runtime>::test_watch_changed_marks_as_seen().await;
        Suite::<Runtime>::test_watch_borrow_and_update_marks_seen().await;
        Suite::<Runtime>::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::<Runtime>::test_watch_multiple_borrow_then_changed().await;
        Suite::<Runtime>::test_watch_wait_loop_pattern().await;
        Suite::<Runtime>::test_watch_multiple_receivers().await;
        Suite::<Runtime>::test_watch_subscribe().await;
        Suite::<Runtime>::test_watch_wait_until_ge().await;
        Suite::<Runtime>::test_watch_send_if_different().await;
        Suite::<Runtime>::test_watch_send_if_greater().await;
    }

    #[tokio::test]
    async fn a_task_that_always_finds_a_change_lets_other_tasks_run() {
        let (sender, mut receiver) = Channel::channel(0);
        let must_yield = |value| {
            sender.send(value).unwrap();
            receiver.changed().now_or_never().is_none()
        };
        assert!((0..10_000).any(must_yield));
    }

    #[tokio::test]
    async fn the_last_change_comes_before_the_end_wa1() {
        let (first, mut receiver) = Channel::channel(0);
        let second = first.clone();
        drop(first);
        assert_eq!(receiver.changed().now_or_never(), None, "one sender is left");
        second.send(1).unwrap();
        drop(second);
        assert_eq!(receiver.changed().await, Ok(()));
        assert_eq!(receiver.changed().await, Err(RecvError(())));
    }

    #[tokio::test]
    async fn no_change_and_no_end_from_another_thread_is_missed_wa1() {
        const ROUNDS: u64 = 20_000;
        let (sender, mut receiver) = Channel::channel(0);
        let (request, requests) = std::sync::mpsc::channel();
        let send = move || requests.iter().try_for_each(|round| sender.send(round));
        let thread = std::thread::Builder::new().spawn(send).unwrap();
        let mut changed = async || timeout(Duration::from_secs(30), receiver.changed()).await;
        for round in 0..ROUNDS {
            request.send(round).unwrap();
            assert_eq!(changed().await, Ok(Ok(())), "round {round}");
        }
        drop(request);
        assert_eq!(changed().await, Ok(Err(RecvError(()))));
        thread.join().unwrap().unwrap();
    }
}
