//! Estimates when a member that is behind will have caught up, from its progress so far.

use std::time::Duration;

use bitacora_api::{CatchUp, CatchUpPhase};
use bitacora_types::whole_ms;

/// When a phase began, and how much work was left then.
#[derive(Debug, Default)]
pub(super) struct CatchUpEstimator(Option<(CatchUpPhase, Duration, u64)>);

impl CatchUpEstimator {
    /// `left`: the phase and its remaining work in any unit; `None` if the member has caught up.
    pub(super) fn observe(
        &mut self,
        left: Option<(CatchUpPhase, u64)>,
        now: Duration,
    ) -> Option<CatchUp> {
        let start = self.0.take();
        let (phase, left) = left?;
        let start = start.filter(|(earlier, _, total)| *earlier == phase && *total > left);
        let (_, started, total) = *self.0.insert(start.unwrap_or((phase, now, left)));
        let done = total - left;
        let elapsed_ms = whole_ms(now.saturating_sub(started));
        Some(CatchUp {
            phase,
            percent: done
                .saturating_mul(100)
                .checked_div(total)
                .unwrap_or_default(),
            remaining_ms: elapsed_ms.saturating_mul(left).checked_div(done),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::CatchUpPhase::{Log, Snapshot};
    use super::*;

    #[test]
    fn the_estimate_follows_the_rate_and_restarts_with_each_phase() {
        let mut estimator = CatchUpEstimator::default();
        let mut observe = |left, seconds| {
            let progress = estimator.observe(left, Duration::from_secs(seconds));
            progress.map(|progress| (progress.percent, progress.remaining_ms))
        };
        assert_eq!(observe(Some((Snapshot, 800)), 10), Some((0, None)));
        assert_eq!(observe(Some((Snapshot, 600)), 12), Some((25, Some(6000))));
        assert_eq!(observe(Some((Log, 100)), 13), Some((0, None)));
        assert_eq!(
            observe(Some((Log, 200)), 14),
            Some((0, None)),
            "writes are faster"
        );
        assert_eq!(observe(Some((Log, 100)), 15), Some((50, Some(1000))));
        assert_eq!(observe(None, 16), None);
        assert_eq!(observe(Some((Log, 50)), 17), Some((0, None)));
    }
}
