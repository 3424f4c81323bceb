//! Estimates when a member that is behind will have caught up, from its progress so far.

use std::time::Duration;

use bitacora_api_types::{CatchUp, CatchUpPhase};
use bitacora_types::whole_ms;

/// What a member must still do in its current phase.
#[derive(Debug, Clone, Copy)]
pub(super) struct RemainingWork {
    pub(super) phase: CatchUpPhase,
    /// In any unit, which must not change during a phase.
    pub(super) amount: u64,
}

/// The observation from which progress is measured.
#[derive(Debug, Clone, Copy)]
struct Baseline {
    at: Duration,
    work: RemainingWork,
}

/// Estimates the progress of one member.
#[derive(Debug, Default)]
pub(super) struct CatchUpEstimator {
    baseline: Option<Baseline>,
}

impl CatchUpEstimator {
    /// Records the remaining work, `None` if the member has caught up, and returns the estimate.
    pub(super) fn observe(
        &mut self,
        work: Option<RemainingWork>,
        now: Duration,
    ) -> Option<CatchUp> {
        let Some(work) = work else {
            self.baseline = None;
            return None;
        };
        // The measurement starts again with each phase, and whenever the member has gained nothing.
        let baseline = match self.baseline {
            Some(old) if old.work.phase == work.phase && old.work.amount > work.amount => old,
            _ => Baseline { at: now, work },
        };
        self.baseline = Some(baseline);

        let total = baseline.work.amount;
        let done = total - work.amount;
        let elapsed_ms = whole_ms(now.saturating_sub(baseline.at));
        Some(CatchUp {
            phase: work.phase,
            percent: done
                .saturating_mul(100)
                .checked_div(total)
                .unwrap_or_default(),
            // Extrapolates the rate so far. There is no estimate before the first progress.
            remaining_ms: elapsed_ms.saturating_mul(work.amount).checked_div(done),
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
        let mut observe = |left: Option<(CatchUpPhase, u64)>, seconds| {
            let work = left.map(|(phase, amount)| RemainingWork { phase, amount });
            let progress = estimator.observe(work, Duration::from_secs(seconds));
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
