//! The age of a write's first attempt, and whether the cluster would still know that attempt
//! (`docs/adr/0055-the-age-of-a-write.md`).

use std::time::Duration;

use bitacora_state::Owner;
use bitacora_state::command::{Command, Timing};
use bitacora_types::whole_ms;

use super::{Role, Status, Store, StoreError};

/// What no clock measures: the time for a connection, and for the way to the node and its leader.
const TRANSIT_MAX: Duration = Duration::from_secs(2);
/// The clocks of a client and a leader differ in speed by less than one part in so many.
const DRIFT_DIVISOR: u32 = 100;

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

impl Store {
    fn write_timing(&self, status: &Status, first_attempt: Option<FirstAttempt>) -> Timing {
        Timing {
            term: status.term,
            term_ms: whole_ms(self.inner.consensus.raft.time_as_leader(status)),
            age_ms: first_attempt.map(|attempt| attempt.age_max_ms(self.monotonic_now())),
        }
    }

    /// A command as this leader proposes it now: with a timing, if it has an id.
    pub(super) fn with_timing(
        &self,
        mut command: Command,
        first_attempt: Option<FirstAttempt>,
    ) -> Command {
        if let Command::Idempotent { timing, .. } | Command::Cancel { timing, .. } = &mut command {
            *timing = Some(self.write_timing(&self.status(), first_attempt));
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
        let timing = (status.role == Role::Leader).then(|| self.write_timing(&status, None));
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
