//! Supervised background tasks, each with a name and an error policy. No other module spawns tasks.
//!
//! A [`Tasks`] belongs to one node and is passed down. `node` awaits [`Tasks::wait_for_failure`],
//! and calls [`Tasks::shutdown`] at the end.
//!
//! # Invariants
//! - If a task fails or panics, this is logged once, with the name of the task. The same is
//!   true for blocking closures. In a running node, only the tasks of
//!   [`Tasks::with_panics_isolated`] survive a panic (`os::panic`).
//! - With [`OnError::StopNode`], the first failure reaches [`Tasks::wait_for_failure`] and
//!   stays there.
//! - After [`Tasks::shutdown`] no spawned future runs: it has ended or was aborted. A blocking
//!   closure cannot be aborted. [`Tasks::shutdown`] waits for it until the deadline and then leaves
//!   it running.

mod worker;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bitacora_os::panic::PanicPolicy;
use bitacora_os::{lock, scope};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::worker::Worker;

/// Maximum time to drop aborted tasks.
const ABORT_GRACE: Duration = Duration::from_secs(1);

/// What happens when a task fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnError {
    /// The failure is logged, and the node continues.
    Log,
    /// The node needs this task, so it stops.
    StopNode,
}

/// A task that failed, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("task {task}: {cause}")]
pub struct TaskFailure {
    /// The task's name.
    pub task: &'static str,
    /// The error, or the message of the panic.
    pub cause: String,
}

/// What a task returns: `()` if it cannot fail, or else a `Result`.
pub trait TaskOutput: Send + 'static {
    /// The error as text, if the task has failed.
    fn into_failure(self) -> Option<String>;
}

impl TaskOutput for () {
    fn into_failure(self) -> Option<String> {
        None
    }
}

impl<E: fmt::Display + Send + 'static> TaskOutput for Result<(), E> {
    fn into_failure(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}

/// The tasks of one node. Clones share the same tasks.
#[derive(Clone)]
pub struct Tasks {
    shared: Arc<Shared>,
    on_panic: PanicPolicy,
}

struct Shared {
    /// The runtime of the first task: a node's main thread. The threads of clients may end first.
    main_runtime: OnceLock<Handle>,
    /// Cancels its token also when the last clone of `Tasks` is dropped.
    stop: DropGuard,
    failed: watch::Sender<Option<TaskFailure>>,
    /// Whether no task runs.
    is_idle: watch::Sender<bool>,
    running: Mutex<Running>,
}

#[derive(Default)]
struct Running {
    /// Set when the tasks that were late are aborted. Later tasks are aborted at once.
    is_aborted: bool,
    next_id: u64,
    tasks: BTreeMap<u64, RunningTask>,
}

struct RunningTask {
    name: &'static str,
    /// `None` for a blocking closure, and for a task that is just being spawned.
    abort: Option<AbortHandle>,
}

impl Tasks {
    /// Starts without any task.
    pub fn new() -> Self {
        let shared = Shared {
            main_runtime: OnceLock::new(),
            stop: CancellationToken::new().drop_guard(),
            failed: watch::Sender::new(None),
            is_idle: watch::Sender::new(true),
            running: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            on_panic: PanicPolicy::Abort,
        }
    }

    /// A handle whose tasks serve clients: a panic ends only the task.
    #[must_use]
    pub fn with_panics_isolated(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            on_panic: PanicPolicy::Unwind,
        }
    }

    /// The token that signals shutdown to a task.
    pub fn stop_token(&self) -> StopToken {
        StopToken(self.shared.stop.token().clone())
    }

    /// Starts a task on the main thread, whichever thread calls this. The task should end soon
    /// after [`StopToken::wait_until_requested`]. A task that ends without an error has not failed.
    pub fn spawn<F>(&self, name: &'static str, on_error: OnError, future: F)
    where
        F: Future<Output: TaskOutput> + Send + 'static,
    {
        self.start(
            name,
            on_error,
            future,
            |run| match scope::SimulatedProcess::current() {
                Some(process) => process.spawn(run).abort_handle(),
                None => self.main_runtime().spawn(run).abort_handle(),
            },
        );
    }

    /// Like [`Self::spawn`], but drops the future when shutdown is requested, and does not poll it
    /// again. So it must be harmless to drop the future at any await point, or before its first
    /// poll. A task that must finish its work, or clean up, uses [`Self::stop_token`] instead.
    ///
    /// A closure that the future has passed to [`Self::spawn_blocking`] still runs to its end, and
    /// [`Self::shutdown`] waits for it, but its result is lost.
    pub fn spawn_until_stopped<F>(&self, name: &'static str, on_error: OnError, future: F)
    where
        F: Future<Output: TaskOutput> + Send + 'static,
    {
        let stop = self.stop_token();
        self.spawn(name, on_error, async move {
            // The caller guarantees that `future` is cancel-safe.
            tokio::select! {
                biased;
                () = stop.wait_until_requested() => Ok(()),
                output = future => output.into_failure().map_or(Ok(()), Err),
            }
        });
    }

    /// Like [`Self::spawn`], but on another thread. Objects that belong to a runtime, such as
    /// sockets, must be created inside the task.
    pub fn spawn_on<F>(&self, worker: &Worker, name: &'static str, on_error: OnError, future: F)
    where
        F: Future<Output: TaskOutput> + Send + 'static,
    {
        self.start(name, on_error, future, |run| worker.spawn(run));
    }

    /// Counts a task as running, and reports its failure.
    fn start<F>(
        &self,
        name: &'static str,
        on_error: OnError,
        future: F,
        start: impl FnOnce(BoxFuture<'static, ()>) -> AbortHandle,
    ) where
        F: Future<Output: TaskOutput> + Send + 'static,
    {
        let guard = self.register(name);
        let tasks = self.clone();
        let id = guard.id;
        // An async block would reserve space for two copies of `future`.
        let run = AssertUnwindSafe(future).catch_unwind().map(move |result| {
            // Dropped last, also if the task is aborted. Then the task no longer counts as running.
            let _guard = guard;
            let failure = match result {
                Ok(output) => output.into_failure(),
                Err(panic) => Some(panic_message(&*panic)),
            };
            if let Some(cause) = failure {
                tasks.report(TaskFailure { task: name, cause }, on_error);
            }
        });
        let handle = start(self.on_panic.scope(run.boxed()).boxed());
        let mut running = lock(&self.shared.running);
        if running.is_aborted {
            handle.abort();
        }
        // If the task has already ended, there is nothing to abort.
        if let Some(task) = running.tasks.get_mut(&id) {
            task.abort = Some(handle);
        }
    }

    /// Runs a closure that blocks or computes for long on another thread, in the current span. The
    /// closure runs to its end, even if the returned future is dropped.
    ///
    /// # Errors
    /// The closure has panicked, or the runtime has shut down before it ran.
    pub fn spawn_blocking<T, F>(
        &self,
        name: &'static str,
        closure: F,
    ) -> impl Future<Output = Result<T, TaskFailure>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let guard = self.register(name);
        let tasks = self.clone();
        let (sender, receiver) = oneshot::channel();
        let span = tracing::Span::current();
        // Boxed, so that tokio's code for a task is compiled once for all closures.
        let run: Box<dyn FnOnce() + Send> = Box::new(move || {
            let _guard = guard;
            let closure = AssertUnwindSafe(|| tasks.on_panic.call(|| span.in_scope(closure)));
            let result = std::panic::catch_unwind(closure).map_err(|panic| {
                let failure = TaskFailure {
                    task: name,
                    cause: panic_message(&*panic),
                };
                tasks.report(failure.clone(), OnError::Log);
                failure
            });
            // Fails if the future was dropped.
            let _ = sender.send(result);
        });
        match scope::SimulatedProcess::current() {
            Some(process) => process.spawn_blocking(name, run),
            None => drop(self.main_runtime().spawn_blocking(run)),
        }
        let lost = move |_| {
            Err(TaskFailure {
                task: name,
                cause: "the runtime has shut down".to_owned(),
            })
        };
        async move { receiver.await.unwrap_or_else(lost) }
    }

    /// Waits for the first failure of a task that the node needs.
    pub fn wait_for_failure(&self) -> impl Future<Output = TaskFailure> + Send + 'static {
        let tasks = self.clone();
        let mut failed = self.shared.failed.subscribe();
        async move {
            let failure = failed
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|failure| failure.clone());
            // Until here `tasks` keeps the sender alive, so there is a failure.
            drop(tasks);
            match failure {
                Some(failure) => failure,
                None => std::future::pending().await,
            }
        }
    }

    /// Signals all tasks to stop, waits until the deadline, and aborts the rest. Returns the
    /// names of the tasks that did not end by themselves.
    pub async fn shutdown(&self, timeout: Duration) -> Vec<&'static str> {
        self.shared.stop.token().cancel();
        if tokio::time::timeout(timeout, self.wait_idle())
            .await
            .is_ok()
        {
            return Vec::new();
        }
        let overdue = self.abort_all();
        // A closure that blocks still counts, and may run longer than this.
        let _ = tokio::time::timeout(ABORT_GRACE, self.wait_idle()).await;
        overdue
    }

    /// Aborts the running tasks and all later ones. Returns the names of the running ones.
    fn abort_all(&self) -> Vec<&'static str> {
        let mut running = lock(&self.shared.running);
        running.is_aborted = true;
        let mut names = Vec::new();
        for task in running.tasks.values() {
            names.push(task.name);
            if let Some(abort) = &task.abort {
                abort.abort();
            }
        }
        names
    }

    async fn wait_idle(&self) {
        let mut is_idle = self.shared.is_idle.subscribe();
        // The sender lives in `self`, so this does not fail.
        let _ = is_idle.wait_for(|is_idle| *is_idle).await;
    }

    fn main_runtime(&self) -> &Handle {
        self.shared.main_runtime.get_or_init(Handle::current)
    }

    fn register(&self, name: &'static str) -> TaskGuard {
        let mut running = lock(&self.shared.running);
        let id = running.next_id;
        running.next_id = id.wrapping_add(1);
        if running.tasks.is_empty() {
            self.shared.is_idle.send_replace(false);
        }
        running.tasks.insert(id, RunningTask { name, abort: None });
        drop(running);
        TaskGuard {
            id,
            shared: Arc::clone(&self.shared),
        }
    }

    fn report(&self, failure: TaskFailure, on_error: OnError) {
        match on_error {
            OnError::Log => {
                tracing::warn!(task = failure.task, error = failure.cause, "a task failed");
            }
            OnError::StopNode => {
                let TaskFailure { task, cause } = &failure;
                tracing::error!(task, error = cause, "a task failed, so the node stops");
                self.shared.failed.send_if_modified(|first| {
                    let is_first = first.is_none();
                    first.get_or_insert(failure);
                    is_first
                });
            }
        }
    }
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

/// A task counts as running while this exists.
struct TaskGuard {
    id: u64,
    shared: Arc<Shared>,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        let mut running = lock(&self.shared.running);
        running.tasks.remove(&self.id);
        if running.tasks.is_empty() {
            self.shared.is_idle.send_replace(true);
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("it panicked: {}", text.unwrap_or("no message"))
}

/// Signals shutdown to a task. Clones share the same signal.
#[derive(Debug, Clone)]
pub struct StopToken(CancellationToken);

impl StopToken {
    /// Waits until shutdown is requested. Cancel-safe.
    pub async fn wait_until_requested(&self) {
        self.0.cancelled().await;
    }

    /// Sleeps for this time, or until shutdown. Returns whether the task should continue.
    pub async fn sleep(&self, time: Duration) -> bool {
        tokio::time::timeout(time, self.wait_until_requested())
            .await
            .is_err()
    }

    /// Whether shutdown was requested.
    pub fn is_requested(&self) -> bool {
        self.0.is_cancelled()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn a_cooperative_task_is_not_aborted() {
        let tasks = Tasks::new();
        let ended = Arc::new(AtomicBool::new(false));
        let stop = tasks.stop_token();
        let flag = Arc::clone(&ended);
        tasks.spawn("listener", OnError::StopNode, async move {
            stop.wait_until_requested().await;
            tokio::time::sleep(MINUTE / 2).await;
            flag.store(true, Ordering::SeqCst);
        });
        assert!(!tasks.stop_token().is_requested());
        assert_eq!(tasks.shutdown(MINUTE).await, Vec::<&str>::new());
        assert!(ended.load(Ordering::SeqCst));
        assert!(tasks.stop_token().is_requested());
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_runs_until_stopped_is_dropped_at_shutdown() {
        let tasks = Tasks::new();
        let (alive, dropped) = oneshot::channel::<()>();
        let (started_tx, started_rx) = oneshot::channel();
        tasks.spawn_until_stopped("endless", OnError::StopNode, async move {
            let _alive = alive;
            started_tx.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        started_rx.await.unwrap();

        let before = tokio::time::Instant::now();
        assert_eq!(tasks.shutdown(MINUTE).await, Vec::<&str>::new());
        assert_eq!(before.elapsed(), Duration::ZERO);
        assert!(dropped.await.is_err(), "the future was dropped");
        assert_eq!(tasks.wait_for_failure().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_runs_until_stopped_is_not_polled_after_the_request() {
        let tasks = Tasks::new();
        tasks.shutdown(MINUTE).await;
        let (polled_tx, polled_rx) = oneshot::channel();
        tasks.spawn_until_stopped("late", OnError::Log, async move {
            polled_tx.send(()).unwrap();
        });
        assert!(polled_rx.await.is_err(), "the future was never polled");
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_runs_until_stopped_can_fail() {
        let tasks = Tasks::new();
        tasks.spawn_until_stopped("harmless", OnError::Log, async { Err("not so bad") });
        tasks.spawn_until_stopped("vital", OnError::StopNode, async { Err("disk is gone") });
        let expected = TaskFailure {
            task: "vital",
            cause: "disk is gone".to_owned(),
        };
        assert_eq!(tasks.wait_for_failure().await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_does_not_end_in_time_is_aborted_and_named() {
        let tasks = Tasks::new();
        let (alive, dropped) = oneshot::channel::<()>();
        tasks.spawn("deaf", OnError::Log, async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        let before = tokio::time::Instant::now();
        assert_eq!(tasks.shutdown(MINUTE).await, ["deaf"]);
        assert_eq!(before.elapsed(), MINUTE);
        assert!(dropped.await.is_err(), "the future was dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_failure_under_stop_node_is_reported_with_its_name() {
        let tasks = Tasks::new();
        tasks.spawn("harmless", OnError::Log, async { Err("not so bad") });
        let early = tasks.wait_for_failure();
        tasks.spawn("vital", OnError::StopNode, async {
            tokio::time::sleep(MINUTE).await;
            Err("disk is gone")
        });
        let expected = TaskFailure {
            task: "vital",
            cause: "disk is gone".to_owned(),
        };
        assert_eq!(early.await, expected);
        tasks.spawn("second", OnError::StopNode, async { Err("too late") });
        assert_eq!(tasks.shutdown(MINUTE).await, Vec::<&str>::new());
        assert_eq!(tasks.wait_for_failure().await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_is_a_failure_with_its_text() {
        let tasks = Tasks::new();
        tasks.spawn("vital", OnError::StopNode, async {
            "not a number, by design".parse::<u8>().expect("by design");
        });
        let failure = tasks.wait_for_failure().await;
        assert_eq!(failure.task, "vital");
        assert!(failure.cause.contains("by design"), "{failure}");
    }

    #[tokio::test]
    async fn a_blocking_closure_returns_its_result_or_failure() {
        let tasks = Tasks::new();
        assert_eq!(tasks.spawn_blocking("sum", || 1 + 1).await, Ok(2));
        let failure = tasks
            .spawn_blocking("broken", || -> u8 { panic!("by design") })
            .await;
        assert_eq!(failure.unwrap_err().task, "broken");
        assert_eq!(tasks.shutdown(MINUTE).await, Vec::<&str>::new());
    }

    #[tokio::test]
    async fn a_blocking_closure_belongs_to_the_span_that_starts_it() {
        let registry = tracing::Dispatch::new(tracing_subscriber::registry());
        let current = |registry: &tracing::Dispatch| {
            tracing::dispatcher::with_default(registry, || tracing::Span::current().id())
        };
        let (span, found) = tracing::dispatcher::with_default(&registry, || {
            let span = tracing::info_span!("request");
            let registry = registry.clone();
            let probe = move || current(&registry);
            (
                span.id(),
                span.in_scope(|| Tasks::new().spawn_blocking("look", probe)),
            )
        });
        assert!(span.is_some());
        assert_eq!(found.await, Ok(span));
    }

    #[tokio::test]
    async fn a_task_on_another_thread_is_counted_and_ended_like_any_other() {
        let tasks = Tasks::new();
        let worker = Worker::start("test-worker".to_owned()).unwrap();
        let (alive, dropped) = oneshot::channel::<()>();
        let (name_tx, name_rx) = oneshot::channel();
        tasks.spawn_on(&worker, "deaf", OnError::Log, async move {
            let _alive = alive;
            let thread = std::thread::current();
            name_tx.send(thread.name().map(str::to_owned)).unwrap();
            std::future::pending::<()>().await;
        });
        assert_eq!(name_rx.await.unwrap().as_deref(), Some("test-worker"));
        assert_eq!(tasks.shutdown(Duration::from_millis(1)).await, ["deaf"]);
        assert!(dropped.await.is_err(), "the future was dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_failure_failed_waits() {
        let tasks = Tasks::new();
        tasks.spawn("fine", OnError::StopNode, async {});
        assert!(
            tokio::time::timeout(MINUTE, tasks.wait_for_failure())
                .await
                .is_err()
        );
    }
}
