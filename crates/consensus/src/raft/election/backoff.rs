//! Gives an election the time that it needs on slow machines.
//!
//! openraft starts the next election after a fixed timeout, even if the voters are still syncing
//! their votes. Each such election begins with a pre-vote, so a node that backs off sends none. It
//! still votes, and accepts a transfer of leadership.

use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;

use crate::context::Context;

/// The delay doubles with each failed election, at most this many times.
const STEPS_MAX: u32 = 6;

#[derive(Default)]
pub(crate) struct ElectionBackoff(Mutex<State>);

#[derive(Default)]
struct State {
    /// Elections since the last leader, at most [`STEPS_MAX`].
    steps: u32,
    /// The end of the backoff that the election of a leader cancels.
    until: Duration,
    /// The end of the backoff that holds whoever leads.
    paused_until: Duration,
}

impl ElectionBackoff {
    pub(crate) fn is_active(&self, now: Duration) -> bool {
        let state = lock(&self.0);
        now < state.until.max(state.paused_until)
    }

    /// Backs off until this time, whoever leads. Two nodes behind one broken link must not take
    /// turns.
    pub(crate) fn pause(&self, until: Duration) {
        lock(&self.0).paused_until = until;
    }

    /// Backs off until this time, or until a leader is elected.
    pub(crate) fn extend(&self, until: Duration) {
        let mut state = lock(&self.0);
        state.until = state.until.max(until);
    }

    /// Records that this node has saved a vote, which took `sync`, and backs off so that the other
    /// voters can save theirs. `is_elected`: whether the vote is for a node that has won.
    pub(crate) fn record_vote(&self, context: &Context, is_elected: bool, sync: Duration) {
        let mut state = lock(&self.0);
        if is_elected {
            state.steps = 0;
            state.until = Duration::ZERO;
        }

        let factor: u32 = 1 << state.steps;
        // The other disks are probably as slow as this one, unless this one has hung.
        let expected_sync = sync.min(context.stall_timeout() * factor);
        let delay = expected_sync * 2 + context.timing.heartbeat_interval * (factor - 1);
        let [random_byte, ..] = context.os.random.next_u64().to_le_bytes();
        let jitter = delay * random_byte.into() / 256;
        let until = context.os.clock.monotonic() + delay + jitter;

        state.until = state.until.max(until);
        if !is_elected {
            state.steps = STEPS_MAX.min(state.steps + 1);
        }
    }
}
