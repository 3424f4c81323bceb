//! The tasks of one simulated process, which can be paused and killed together.
//!
//! The simulator runs many nodes on one runtime. Every task that a node spawns, directly or through
//! openraft, belongs to the [`SimulatedProcess`] in which it was spawned. So a simulated crash
//! kills all of them, as in a real process.
//!
//! # Invariants
//! - After [`SimulatedProcess::kill`], no code of the scope's tasks runs, except destructors.
//! - While a scope is paused, none of its tasks is polled, and no wake-up is lost.
//! - Random numbers in a scope depend only on its seed and on the order of the calls.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::{AbortHandle, JoinHandle};

use super::lock;
use super::random::Random;

const RUNNING: u8 = 0;
const PAUSED: u8 = 1;
const KILLED: u8 = 2;
/// When there are this many task handles, those of finished tasks are removed.
const HANDLES_MAX: usize = 512;

thread_local! {
    /// The scope of the task that is being polled on this thread.
    static CURRENT: RefCell<Option<SimulatedProcess>> = const { RefCell::new(None) };
}

/// The random number generator for openraft.
pub type TaskRandom = SmallRng;

/// A simulated process. Clones refer to the same process.
#[derive(Clone)]
pub struct SimulatedProcess(Arc<Inner>);

struct Inner {
    state: AtomicU8,
    /// Number of tasks that have not been dropped.
    live_tasks: AtomicUsize,
    /// Tasks that were woken while the scope was paused.
    deferred_wakers: Mutex<Vec<Waker>>,
    tasks: Mutex<Vec<AbortHandle>>,
    random: Random,
    /// Duration of simulated background work, by name.
    blocking_durations: Mutex<BTreeMap<&'static str, Duration>>,
}

impl SimulatedProcess {
    /// Creates a process without tasks.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Inner {
            state: AtomicU8::new(RUNNING),
            live_tasks: AtomicUsize::new(0),
            deferred_wakers: Mutex::default(),
            tasks: Mutex::default(),
            random: Random::from_seed(seed),
            blocking_durations: Mutex::default(),
        }))
    }

    /// From now on, background work with this name takes this long.
    pub fn set_blocking_duration(&self, name: &'static str, duration: Duration) {
        lock(&self.0.blocking_durations).insert(name, duration);
    }

    /// Runs work that has its own thread in production. The simulator has only one thread, so it
    /// runs as a task.
    pub fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        let duration = lock(&self.0.blocking_durations).get(name).copied();
        let _task = self.spawn(async move {
            if let Some(duration) = duration {
                tokio::time::sleep(duration).await;
            }
            work();
        });
    }

    /// The process whose task is being polled.
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Starts a task that belongs to this process.
    #[expect(
        clippy::disallowed_methods,
        reason = "simulated processes start their tasks here"
    )]
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.0.live_tasks.fetch_add(1, Ordering::Relaxed);
        let task = ProcessFuture {
            scope: self.clone(),
            future: Box::pin(future),
        };
        let handle = tokio::spawn(task);
        let mut tasks = lock(&self.0.tasks);
        if tasks.len() >= HANDLES_MAX {
            tasks.retain(|task| !task.is_finished());
        }
        tasks.push(handle.abort_handle());
        handle
    }

    /// Pauses all tasks, like SIGSTOP.
    pub fn pause(&self) {
        self.change_state(RUNNING, PAUSED);
    }

    /// Resumes after [`SimulatedProcess::pause`].
    pub fn resume(&self) {
        self.change_state(PAUSED, RUNNING);
        for waker in lock(&self.0.deferred_wakers).drain(..) {
            waker.wake();
        }
    }

    /// Does nothing unless the state is `from`, so that a killed process stays killed.
    fn change_state(&self, from: u8, to: u8) {
        let state = &self.0.state;
        let _ = state.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Kills all tasks, like SIGKILL.
    pub fn kill(&self) {
        self.0.state.store(KILLED, Ordering::Relaxed);
        lock(&self.0.deferred_wakers).clear();
        for task in lock(&self.0.tasks).drain(..) {
            task.abort();
        }
    }

    /// Number of tasks that have not been dropped.
    pub fn live_tasks(&self) -> usize {
        self.0.live_tasks.load(Ordering::Relaxed)
    }
}

/// A random number generator. Inside a simulated process it depends on the seed.
pub fn random() -> TaskRandom {
    match SimulatedProcess::current() {
        Some(scope) => SmallRng::seed_from_u64(scope.0.random.next_u64()),
        None => rand::make_rng(),
    }
}

/// Starts a task, which belongs to the current simulated process, if there is one.
#[expect(
    clippy::disallowed_methods,
    reason = "the wrapper that all other code uses"
)]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    // Boxed: otherwise tokio's task code is compiled four times for each type of future.
    let future: BoxFuture<'static, F::Output> = Box::pin(future);
    match SimulatedProcess::current() {
        Some(scope) => scope.spawn(future),
        None => tokio::spawn(future),
    }
}

struct ProcessFuture<T> {
    scope: SimulatedProcess,
    future: BoxFuture<'static, T>,
}

impl<T> Drop for ProcessFuture<T> {
    fn drop(&mut self) {
        self.scope.0.live_tasks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<T> Future for ProcessFuture<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let scope = self.scope.clone();
        match scope.0.state.load(Ordering::Relaxed) {
            RUNNING => {}
            PAUSED => {
                lock(&scope.0.deferred_wakers).push(context.waker().clone());
                return Poll::Pending;
            }
            // The task was aborted. The runtime will drop it.
            _ => return Poll::Pending,
        }
        let _entered = CurrentProcessGuard(CURRENT.replace(Some(scope)));
        self.future.as_mut().poll(context)
    }
}

/// Restores the previous scope of the thread when dropped.
struct CurrentProcessGuard(Option<SimulatedProcess>);

impl Drop for CurrentProcessGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Increments a counter every second, in a task that another task has started.
    fn count(scope: &SimulatedProcess) -> Arc<AtomicUsize> {
        let counted = Arc::new(AtomicUsize::new(0));
        let inner = counted.clone();
        let _task = scope.spawn(async move {
            let _child = spawn(async move {
                loop {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    inner.fetch_add(1, Ordering::Relaxed);
                }
            });
        });
        counted
    }

    async fn seconds(count: u64) {
        tokio::time::sleep(Duration::from_millis(count * 1000 + 1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn kill_stops_all_tasks_of_a_scope() {
        let one = SimulatedProcess::new(1);
        let other = SimulatedProcess::new(2);
        let counted = count(&one);
        let others = count(&other);
        seconds(3).await;
        assert_eq!((counted.load(Ordering::Relaxed), one.live_tasks()), (3, 1));
        one.kill();
        seconds(3).await;
        assert_eq!((counted.load(Ordering::Relaxed), one.live_tasks()), (3, 0));
        assert_eq!((others.load(Ordering::Relaxed), other.live_tasks()), (6, 1));
        assert!(SimulatedProcess::current().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_scope_runs_nothing_and_loses_no_wakeup() {
        let scope = SimulatedProcess::new(1);
        let counted = count(&scope);
        seconds(2).await;
        scope.pause();
        seconds(5).await;
        assert_eq!(counted.load(Ordering::Relaxed), 2);
        scope.resume();
        seconds(1).await;
        assert_eq!(
            counted.load(Ordering::Relaxed),
            4,
            "the overdue one and one more"
        );
    }
}
