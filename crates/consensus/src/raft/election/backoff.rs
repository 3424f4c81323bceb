//! Gives an election the time that it needs on slow machines.
//!
//! openraft starts the next election after a fixed timeout, even if the voters are still syncing
//! their votes. Each such election begins with a pre-vote, so a node that backs off sends none. It
//! still votes, and accepts a transfer of leadership.

use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::lock;

use crate::context::Context;

/// The delay doubles with each failed election, at most this often.
const STEPS_MAX: u32 = 6;

#[derive(Default)]
pub(crate) struct ElectionBackoff(Mutex<State>);

#[derive(Default)]
struct State {
    /// Elections since the last leader.
    steps: u32,
    until: Duration,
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

    /// Records that this node has saved a vote, which took `sync`.
    pub(crate) fn record_vote(&self, context: &Context, is_elected: bool, sync: Duration) {
        let mut state = lock(&self.0);
        if is_elected {
            state.steps = 0;
            state.until = Duration::ZERO;
        }
        // The other disks are probably as slow, unless this one has hung.
        let delay = sync.min(context.stall_timeout() * (1 << state.steps)) * 2
            + context.timing.heartbeat_interval * ((1 << state.steps) - 1);
        let [random, ..] = context.os.random.next_u64().to_le_bytes();
        let jitter = delay * random.into() / 256;
        state.until = state
            .until
            .max(context.os.clock.monotonic() + delay + jitter);
        state.steps = STEPS_MAX.min(state.steps + u32::from(!is_elected));
    }
}
