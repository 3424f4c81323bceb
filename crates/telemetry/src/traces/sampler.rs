//! Decides which requests have a trace, as `OTEL_TRACES_SAMPLER` says.

use opentelemetry::TraceId;
use opentelemetry::trace::SpanKind;
use opentelemetry_sdk::trace::{Sampler as SdkSampler, SamplingDecision, ShouldSample};

use super::variables::Variables;
use crate::context::TraceContext;

const SAMPLERS: &[&str] = &[
    "always_on",
    "always_off",
    "traceidratio",
    "parentbased_always_on",
    "parentbased_always_off",
    "parentbased_traceidratio",
];

/// Decides which traces are recorded.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sampler {
    /// Whether the decision of the sender is used.
    is_parent_based: bool,
    /// The share of the other traces that is recorded, from 0 to 1.
    ratio: f64,
}

impl Default for Sampler {
    fn default() -> Self {
        Self {
            is_parent_based: true,
            ratio: 1.0,
        }
    }
}

impl Sampler {
    pub(super) fn read(variables: &mut Variables) -> Self {
        let Some(name) = variables.choice(&["OTEL_TRACES_SAMPLER"], SAMPLERS) else {
            return Self::default();
        };
        let without_prefix = name.strip_prefix("parentbased_");
        let ratio = match without_prefix.unwrap_or(name) {
            "always_on" => Some(1.0),
            "always_off" => Some(0.0),
            _ => variables.number(&["OTEL_TRACES_SAMPLER_ARG"], 0.0..=1.0),
        };
        Self {
            is_parent_based: without_prefix.is_some(),
            ratio: ratio.unwrap_or(1.0),
        }
    }

    /// Whether it records nothing, not even the traces that other nodes record.
    pub(super) fn is_off(self) -> bool {
        !self.is_parent_based && self.ratio <= 0.0
    }

    /// Whether to record the trace of a request that arrived with the context `incoming`.
    pub(super) fn is_sampled(self, incoming: Option<TraceContext>, trace: TraceId) -> bool {
        match incoming {
            Some(incoming) if self.is_parent_based => incoming.is_sampled,
            _ if self.ratio <= 0.0 => false,
            // The trace id decides, so that all nodes and programs decide the same for one trace.
            _ => {
                let sampler = SdkSampler::TraceIdRatioBased(self.ratio);
                let result = sampler.should_sample(None, trace, "", &SpanKind::Server, &[], &[]);
                result.decision == SamplingDecision::RecordAndSample
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standard_samplers_decide_as_they_are_named() {
        let parent = |is_sampled| {
            Some(TraceContext {
                trace: TraceId::from(1),
                span: 1,
                is_sampled,
            })
        };
        for (name, arg, alone, sampled, unsampled) in [
            ("always_on", "", true, true, true),
            ("always_off", "", false, false, false),
            ("parentbased_always_on", "", true, true, false),
            ("parentbased_always_off", "", false, true, false),
            ("traceidratio", "0", false, false, false),
            ("traceidratio", "1", true, true, true),
            ("parentbased_traceidratio", "0", false, true, false),
        ] {
            let environment = [
                ("OTEL_TRACES_SAMPLER".to_owned(), name.to_owned()),
                ("OTEL_TRACES_SAMPLER_ARG".to_owned(), arg.to_owned()),
            ];
            let sampler = Sampler::read(&mut Variables::new(&environment.into()));
            let decisions = [None, parent(true), parent(false)];
            let decisions =
                decisions.map(|incoming| sampler.is_sampled(incoming, TraceId::from(1)));
            assert_eq!(decisions, [alone, sampled, unsampled], "{name} {arg}");
        }
    }

    #[test]
    fn a_ratio_records_about_that_share_of_traces() {
        let sampler = Sampler {
            is_parent_based: true,
            ratio: 0.01,
        };
        let random = bitacora_os::random::Random::from_seed(3);
        let trace = || TraceId::from_bytes(random.next_bytes16());
        let recorded = (0..100_000)
            .filter(|_| sampler.is_sampled(None, trace()))
            .count();
        assert!((800..1200).contains(&recorded), "{recorded}");
    }
}
