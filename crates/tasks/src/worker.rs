//! Threads with a runtime of their own.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bitacora_os::scope::SimulatedProcess;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

/// A thread with its own runtime, for work that must not wait for other threads. It exits when all
/// clones of this are dropped and its last task has ended.
#[derive(Clone)]
pub struct Worker {
    runtime: Handle,
    /// Each task of the thread has a clone. `None` for a thread that ends by itself.
    alive: Option<Arc<oneshot::Sender<Infallible>>>,
}

impl Worker {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn start(name: String) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        // Nothing is ever sent. The thread notices when the last sender is dropped.
        let (alive, dropped) = oneshot::channel();
        let run = move || runtime.block_on(dropped);
        std::thread::Builder::new().name(name).spawn(run)?;
        Ok(Self {
            runtime: handle,
            alive: Some(Arc::new(alive)),
        })
    }

    /// The thread of the caller, which runs a runtime.
    pub fn current() -> Self {
        Self {
            runtime: Handle::current(),
            alive: None,
        }
    }

    /// Starts a task on this thread.
    pub(super) fn spawn(&self, future: BoxFuture<'static, ()>) -> AbortHandle {
        let alive = self.alive.clone();
        let task = async move {
            future.await;
            drop(alive);
        };
        self.runtime.spawn(task).abort_handle()
    }

    /// Starts a task on this thread that no [`crate::Tasks`] supervises: a connection, which the
    /// node still needs while its tasks stop. The task must end by itself.
    pub fn spawn_detached(&self, future: BoxFuture<'static, ()>) {
        match SimulatedProcess::current() {
            Some(process) => drop(process.spawn(future)),
            None => drop(self.spawn(future)),
        }
    }

    /// Runs a future on this thread. `None` if it panics, or if the thread ends first.
    pub async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if Handle::current().id() == self.runtime.id() {
            return Some(future.await);
        }
        // A `JoinSet` aborts its tasks on drop, so the work is cancelled with its caller.
        let mut work = JoinSet::new();
        work.spawn_on(future, &self.runtime);
        work.join_next().await?.ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn no_cross_thread_wakeup_is_lost() {
        let worker = Worker::start("test-worker".to_owned()).unwrap();
        let (done_tx, mut done_rx) = mpsc::unbounded_channel();
        let senders: Vec<_> = (0..1000)
            .map(|number| {
                let (sender, receiver) = oneshot::channel();
                let done_tx = done_tx.clone();
                worker.spawn(Box::pin(async move {
                    receiver.await.unwrap();
                    // Woken by its own thread.
                    tokio::task::yield_now().await;
                    done_tx.send(number).unwrap();
                }));
                sender
            })
            .collect();
        for sender in senders {
            sender.send(()).unwrap();
        }
        let mut numbers = Vec::new();
        done_rx.recv_many(&mut numbers, 1).await;
        while numbers.len() < 1000 {
            done_rx.recv_many(&mut numbers, 1000).await;
        }
        numbers.sort_unstable();
        assert_eq!(numbers, (0..1000).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn run_is_cancelled_with_its_caller() {
        let worker = Worker::start("test-worker".to_owned()).unwrap();
        assert_eq!(worker.run(async { 7 }).await, Some(7));
        let (alive, dropped) = oneshot::channel::<()>();
        let work = worker.run(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        assert!(
            tokio::time::timeout(std::time::Duration::from_millis(1), work)
                .await
                .is_err()
        );
        assert!(dropped.await.is_err());
    }
}
