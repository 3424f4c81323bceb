//! Decides when the clients send their next request.
//!
//! In a closed loop, a client sends as soon as it has its response. Slow responses then mean fewer
//! requests, so the latencies are those at the load that was reached.
//!
//! In an open loop, requests are due on a schedule, however slow the responses are, as with real
//! users. All clients share the schedule: a free client takes the request that has waited longest.
//! Its latency counts from the scheduled time, so it contains the wait for a free client. (Leaving
//! out this wait is known as coordinated omission.)
//!
//! # Invariants
//! - No request is sent before it is due, or later than the timeout after that.
//! - Waiting requests take no memory: they are only counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bitacora_os::process::{minimize_timer_slack, sleep_blocking};
use bitacora_tasks::Tasks;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::options::BenchArgs;

/// The shortest tick of the scheduler. Requests within one tick become due together, because each
/// tick costs two wake-ups.
const TICK_MIN: Duration = Duration::from_micros(100);

/// Tells the clients when to send.
pub struct Pacer {
    /// The start of the run.
    pub start: Instant,
    /// The end of the warm-up.
    pub measured_from: Instant,
    /// The time from which on no request is due.
    pub end: Instant,
    /// `None` in a closed loop.
    schedule: Option<OpenLoopSchedule>,
}

/// A part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Before the measurement.
    WarmUp,
    /// The measurement.
    Measured,
    /// After the measurement: only outstanding responses come in.
    Drain,
}

/// The schedule of an open loop.
struct OpenLoopSchedule {
    rate: u32,
    interval: Duration,
    queue_timeout: Duration,
    /// One permit for each request that is due and not taken yet.
    due: Semaphore,
    /// The number of requests that were taken.
    taken: AtomicU64,
    /// How many of them belonged to the measurement and had waited too long.
    expired: AtomicU64,
}

/// How well an open loop followed its schedule during the measurement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct ScheduleStats {
    /// The requested number of requests per second.
    pub rate: u32,
    /// The number of requests that were due.
    pub due: u64,
    /// How many of them were never sent, because no client was free in time.
    pub never_sent: u64,
}

impl ScheduleStats {
    /// Whether at least 99 % of the requests were sent. If not, the queue grew during the
    /// measurement, and a longer run would show longer latencies.
    pub fn reached_target_rate(&self) -> bool {
        self.never_sent.saturating_mul(100) <= self.due
    }
}

impl Pacer {
    /// Starts now.
    pub fn new(args: &BenchArgs) -> Self {
        let start = Instant::now();
        let measured_from = start + args.warmup;
        let schedule = args.rate.map(|rate| OpenLoopSchedule {
            rate,
            interval: Duration::from_secs(1) / rate.max(1),
            queue_timeout: args.timeout,
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
            expired: AtomicU64::new(0),
        });
        Self {
            start,
            measured_from,
            end: measured_from + args.duration,
            schedule,
        }
    }

    /// The part of the run that this time belongs to.
    pub fn phase(&self, at: Instant) -> Phase {
        if at < self.measured_from {
            Phase::WarmUp
        } else if at <= self.end {
            Phase::Measured
        } else {
            Phase::Drain
        }
    }

    /// Whether this is an open loop.
    pub const fn is_open_loop(&self) -> bool {
        self.schedule.is_some()
    }

    /// Whether the run is over.
    pub fn is_finished(&self) -> bool {
        Instant::now() >= self.end
    }

    /// Makes requests due until the end of the run. Does nothing in a closed loop. This needs a
    /// thread, because the timers of the runtime have a resolution of one millisecond.
    pub fn spawn_scheduler(self: &Arc<Self>) {
        let pacer = Arc::clone(self);
        drop(Tasks::new().spawn_blocking("bench-schedule", move || pacer.run_scheduler()));
    }

    fn run_scheduler(&self) {
        let Some(schedule) = &self.schedule else {
            return;
        };
        minimize_timer_slack();
        let tick = schedule.interval.max(TICK_MIN);
        let mut issued = 0;
        while !self.is_finished() {
            // Stays in step with the schedule, even if this thread is late.
            let since_tick = self.start.elapsed().as_nanos() % tick.as_nanos().max(1);
            sleep_blocking(tick.saturating_sub(nanoseconds(since_tick)));
            let due = schedule.due_between(self.start, Instant::now().min(self.end));
            let more = usize::try_from(due.saturating_sub(issued)).unwrap_or(usize::MAX);
            schedule
                .due
                .add_permits(more.min(Semaphore::MAX_PERMITS / 2));
            issued = due;
        }
        schedule.due.close();
    }

    /// Waits until a request is due and takes it. `None` when the run is over. Cancel-safe.
    pub async fn next_due(&self) -> Option<Instant> {
        let Some(schedule) = &self.schedule else {
            return self.try_next_due();
        };
        loop {
            // The scheduler closes the semaphore when the run is over.
            schedule.due.acquire().await.ok()?.forget();
            if let Some(due) = self.take(schedule) {
                return Some(due);
            }
        }
    }

    /// Takes a request that is already due. `None` if there is none, or if the run is over.
    pub fn try_next_due(&self) -> Option<Instant> {
        let Some(schedule) = &self.schedule else {
            let now = Instant::now();
            return (now < self.end).then_some(now);
        };
        loop {
            schedule.due.try_acquire().ok()?.forget();
            if let Some(due) = self.take(schedule) {
                return Some(due);
            }
        }
    }

    /// The time at which the next request was due. `None` if it has waited too long.
    fn take(&self, schedule: &OpenLoopSchedule) -> Option<Instant> {
        let number = schedule
            .taken
            .fetch_add(1, Ordering::Relaxed)
            .saturating_add(1);
        let due = self.start + nanoseconds(schedule.interval.as_nanos() * u128::from(number));
        if due.elapsed() <= schedule.queue_timeout {
            return Some(due);
        }
        if due >= self.measured_from {
            schedule.expired.fetch_add(1, Ordering::Relaxed);
        }
        None
    }

    /// How well the schedule was followed until `end`; `None` in a closed loop.
    pub fn schedule_stats(&self, end: Instant) -> Option<ScheduleStats> {
        let schedule = self.schedule.as_ref()?;
        let before = schedule.due_between(self.start, self.measured_from);
        let all = schedule.due_between(self.start, end).max(before);
        // What was never taken was still waiting at the end.
        let left = all.saturating_sub(schedule.taken.load(Ordering::Relaxed).max(before));
        Some(ScheduleStats {
            rate: schedule.rate,
            due: all.saturating_sub(before),
            never_sent: left.saturating_add(schedule.expired.load(Ordering::Relaxed)),
        })
    }
}

impl OpenLoopSchedule {
    /// The number of requests that become due between `start` and `at`.
    fn due_between(&self, start: Instant, at: Instant) -> u64 {
        let since = at.saturating_duration_since(start).as_nanos();
        u64::try_from(since / self.interval.as_nanos().max(1)).unwrap_or(u64::MAX)
    }
}

fn nanoseconds(count: u128) -> Duration {
    Duration::from_nanos(u64::try_from(count).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::tests::args;

    const MS: Duration = Duration::from_millis(1);

    fn begin(options: &str) -> Arc<Pacer> {
        Arc::new(Pacer::new(&args(&format!(
            "--warmup 20ms --duration 80ms {options}"
        ))))
    }

    #[tokio::test]
    async fn an_open_loop_makes_every_request_due_once_at_its_time() {
        let pacer = begin("--rate 1000");
        pacer.spawn_scheduler();
        let mut all = Vec::new();
        while let Some(due) = pacer.next_due().await {
            assert!(due <= Instant::now(), "early");
            all.push(due);
        }
        assert!(all.windows(2).all(|two| two[1] - two[0] == MS), "{all:?}");
        assert_eq!(all[0] - pacer.start, MS);
        let stats = pacer.schedule_stats(pacer.end).unwrap();
        assert_eq!((stats.rate, stats.due), (1_000, 80));
        let taken = all.len() as u64;
        assert_eq!(
            stats.never_sent,
            100_u64.saturating_sub(taken.max(20)),
            "{taken} taken"
        );
    }

    #[tokio::test]
    async fn untaken_and_expired_requests_count_as_never_sent() {
        let pacer = begin("--rate 1000 --timeout 60ms");
        pacer.spawn_scheduler();
        // The schedule is 100 ms long. After 85 ms, the requests of the first 25 ms have waited too
        // long.
        tokio::time::sleep_until(pacer.start + 85 * MS).await;
        let first = pacer.try_next_due();
        // If the machine stalls for longer, no request is left to take.
        assert!(first.is_none_or(|due| due >= pacer.start + 25 * MS));
        let stats = pacer.schedule_stats(pacer.end).unwrap();
        assert!(
            stats.never_sent >= 79 && stats.never_sent <= stats.due,
            "{stats:?}"
        );
        assert!(!stats.reached_target_rate());
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_sends_immediately_until_the_end() {
        let pacer = begin("");
        assert!(pacer.next_due().await.is_some() && pacer.try_next_due().is_some());
        assert_eq!(pacer.schedule_stats(pacer.end), None);
        let phases = [pacer.start, pacer.measured_from, pacer.end + MS].map(|at| pacer.phase(at));
        assert_eq!(phases, [Phase::WarmUp, Phase::Measured, Phase::Drain]);
        tokio::time::sleep_until(pacer.end).await;
        assert_eq!(pacer.next_due().await, None);
    }
}
