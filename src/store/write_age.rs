//! The age of a write's first attempt, and whether the cluster would still know that attempt
//! (`docs/adr/0055-the-age-of-a-write.md`).

use std::time::Duration;

use bitacora_os::lock;
use bitacora_state::Owner;
use bitacora_state::command::{Command, Timing};
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::{Term, whole_ms};
use tokio::time::Instant;

use super::{Role, Store, StoreError};

/// What no clock measures: the time for a connection, and for the way to the node and its leader.
const TRANSIT_MAX: Duration = Duration::from_secs(2);
/// The clocks of a client and a leader differ in speed by less than one part in so many.
const DRIFT_DIVISOR: u32 = 100;
/// How long one wait for another leader lasts.
const LEADER_WAIT: Duration = Duration::from_hours(1);

/// When a client has first sent a write, as far as this node knows.
#[derive(Debug, Clone, Copy)]
pub struct FirstAttempt {
    /// The age that the request has named.
    pub age: Duration,
    /// This node's monotonic clock when the request arrived.
    pub received_at: Duration,
}

impl FirstAttempt {
    /// The age when this node's monotonic clock shows `now`.
    pub const fn age_at(self, now: Duration) -> Duration {
        self.age
            .saturating_add(now.saturating_sub(self.received_at))
    }

    /// The same in milliseconds, with all that it may lack.
    fn age_max_ms(self, now: Duration) -> u64 {
        let age = self.age_at(now).saturating_add(TRANSIT_MAX);
        whole_ms(age.saturating_add(age / DRIFT_DIVISOR))
    }
}

/// The newest term that this node has noticed, and its monotonic clock at that moment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TermStart {
    term: Term,
    at: Duration,
}

impl Store {
    /// Notes when each term begins, so that the time before its first write counts too.
    pub fn spawn_term_start_task(&self, tasks: &Tasks) {
        let store = self.clone();
        // It holds nothing between two waits, so it may end at any time.
        tasks.spawn_until_stopped("term-start", OnError::Log, store.note_term_starts());
    }

    async fn note_term_starts(self) {
        loop {
            let leadership = self.leadership();
            self.term_start();
            let deadline = Instant::now() + LEADER_WAIT;
            self.wait_for_leader_change(&leadership, deadline).await;
        }
    }

    fn term_start(&self) -> TermStart {
        let term = self.term();
        let mut start = lock(&self.inner.term_start);
        if start.term < term {
            let at = self.monotonic_now();
            *start = TermStart { term, at };
        }
        *start
    }

    fn write_timing(&self, first_attempt: Option<FirstAttempt>) -> Timing {
        let start = self.term_start();
        let now = self.monotonic_now();
        Timing {
            term: start.term,
            term_ms: whole_ms(now.saturating_sub(start.at)),
            age_ms: first_attempt.map(|attempt| attempt.age_max_ms(now)),
        }
    }

    /// A command as this leader proposes it now: with a timing, if it has an id.
    pub(super) fn with_timing(
        &self,
        mut command: Command,
        first_attempt: Option<FirstAttempt>,
    ) -> Command {
        if let Command::Idempotent { timing, .. } | Command::Cancel { timing, .. } = &mut command {
            *timing = Some(self.write_timing(first_attempt));
        }
        command
    }

    /// For how many milliseconds back this node's state has all writes of an owner. `None` if it
    /// has never evicted one.
    ///
    /// # Errors
    /// [`StoreError::WriteIdEvicted`] if the first attempt may be older.
    pub fn check_writes_known(
        &self,
        owner: Owner,
        first_attempt: Option<FirstAttempt>,
    ) -> Result<Option<u64>, StoreError> {
        // Only the clock of the leader continues that of the state.
        let status = self.status();
        let timing = Some(self.write_timing(None))
            .filter(|timing| status.role == Role::Leader && status.term == timing.term);
        let known_ms = self.with_state(|state| state.writes_known_for_ms(owner, timing));
        if let Some(known_ms) = known_ms
            && let Some(attempt) = first_attempt
            && attempt.age_max_ms(self.monotonic_now()) >= known_ms
        {
            return Err(StoreError::WriteIdEvicted);
        }
        Ok(known_ms)
    }
}
