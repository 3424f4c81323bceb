//! The standard `OTEL_*` variables, which configure the traces.
//!
//! Their meaning:
//! <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>. As
//! specified there, an invalid value is reported and ignored, so that a node always starts. The
//! library reads the address of the collector, its headers and its timeouts.

use std::time::Duration;

use opentelemetry::TraceId;
use opentelemetry::trace::SpanKind;
use opentelemetry_sdk::trace::{Sampler as SdkSampler, SamplingDecision, ShouldSample};

use crate::context::TraceContext;

const ENDPOINTS: [&str; 2] = [
    "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
    "OTEL_EXPORTER_OTLP_ENDPOINT",
];
const PROTOCOLS: [&str; 2] = [
    "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL",
    "OTEL_EXPORTER_OTLP_PROTOCOL",
];
const PROTOCOL: &str = "http/protobuf";
/// Maximum number of spans that wait for the exporter. The library allocates the memory for them at
/// the start.
const QUEUE_SPANS: NumericVariable = NumericVariable {
    name: "OTEL_BSP_MAX_QUEUE_SIZE",
    min: 1,
    default: 8192,
    max: 65_536,
};
/// Maximum number of spans in one export.
const BATCH_SPANS: NumericVariable = NumericVariable {
    name: "OTEL_BSP_MAX_EXPORT_BATCH_SIZE",
    min: 1,
    default: 512,
    max: 8192,
};
/// Milliseconds between two exports. Short enough that a trace is visible when a person looks for
/// it, and never 0.
const DELAY_MS: NumericVariable = NumericVariable {
    name: "OTEL_BSP_SCHEDULE_DELAY",
    min: 10,
    default: 1000,
    max: 3_600_000,
};

/// A variable whose value is a whole number within limits.
struct NumericVariable {
    name: &'static str,
    min: usize,
    default: usize,
    max: usize,
}

impl NumericVariable {
    /// Reads the variable with `get`. An invalid value adds a warning, and gives the default.
    fn read(self, get: impl Fn(&str) -> Option<String>, warnings: &mut Vec<String>) -> usize {
        let Self {
            name,
            min,
            default,
            max,
        } = self;
        let Some(text) = get(name) else {
            return default;
        };
        match text.trim().parse::<usize>() {
            Ok(number) if (min..=max).contains(&number) => number,
            _ => {
                let problem = format!("{name} must be {min} to {max}, found {text:?}");
                warnings.push(format!("{problem}; using {default}"));
                default
            }
        }
    }
}

/// The settings from the environment.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// Whether spans are recorded: a collector is configured and traces are not disabled.
    pub is_enabled: bool,
    /// Decides which requests are recorded.
    pub sampler: Sampler,
    /// Maximum number of spans that wait for the exporter.
    pub queue_spans: usize,
    /// Maximum number of spans in one export.
    pub batch_spans: usize,
    /// Time between two exports.
    pub delay: Duration,
    /// Messages about invalid values, for the log.
    pub warnings: Vec<String>,
}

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

impl Settings {
    /// Reads the variables with the function `lookup`.
    pub fn from_env(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let get = |name: &str| lookup(name).filter(|value| !value.trim().is_empty());
        let mut warnings = Vec::new();
        let name = get("OTEL_TRACES_SAMPLER");
        let arg = get("OTEL_TRACES_SAMPLER_ARG");
        let sampler = sampler(name.as_deref(), arg.as_deref(), &mut warnings);
        let queue_spans = QUEUE_SPANS.read(get, &mut warnings);
        let batch_spans = BATCH_SPANS.read(get, &mut warnings).min(queue_spans);
        let delay = Duration::from_millis(DELAY_MS.read(get, &mut warnings) as u64);

        let is_disabled = get("OTEL_SDK_DISABLED")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
            || get("OTEL_TRACES_EXPORTER").is_some_and(|value| value == "none");
        // With `always_off`, traces that other nodes record are not recorded here either.
        let is_off = name.as_deref() == Some("always_off");
        let is_enabled = !is_disabled && !is_off && has_usable_collector(get, &mut warnings);
        Self {
            is_enabled,
            sampler,
            queue_spans,
            batch_spans,
            delay,
            warnings,
        }
    }
}

/// Whether a collector is configured to which spans can be sent. Adds a warning if one is
/// configured with a protocol or an address that is not supported.
fn has_usable_collector(get: impl Fn(&str) -> Option<String>, warnings: &mut Vec<String>) -> bool {
    let Some(endpoint) = ENDPOINTS.into_iter().find_map(&get) else {
        return false;
    };
    if let Some(protocol) = PROTOCOLS.into_iter().find_map(&get)
        && protocol != PROTOCOL
    {
        warnings.push(format!(
            "traces are off: OTEL_EXPORTER_OTLP_PROTOCOL is {protocol}, but bitacora only \
             supports {PROTOCOL}. Set it to that, and the endpoint to the collector's HTTP \
             port (4318 by default)"
        ));
        return false;
    }
    let endpoint = endpoint.to_ascii_lowercase();
    if !endpoint.starts_with("http://") && !endpoint.starts_with("https://") {
        warnings.push(
            "traces are off: the address of the collector must begin with http:// or https://"
                .to_owned(),
        );
        return false;
    }
    true
}

fn sampler(name: Option<&str>, arg: Option<&str>, warnings: &mut Vec<String>) -> Sampler {
    let name = name.unwrap_or("parentbased_always_on");
    let without_prefix = name.strip_prefix("parentbased_");
    let ratio = match without_prefix.unwrap_or(name) {
        "always_on" => 1.0,
        "always_off" => 0.0,
        "traceidratio" => match arg.unwrap_or("1").parse::<f64>() {
            Ok(ratio) if (0.0..=1.0).contains(&ratio) => ratio,
            _ => {
                let arg = arg.unwrap_or_default();
                warnings.push(format!(
                    "OTEL_TRACES_SAMPLER_ARG must be a number from 0 to 1, found {arg:?}; every \
                     trace is recorded"
                ));
                1.0
            }
        },
        _ => {
            warnings.push(format!(
                "unknown OTEL_TRACES_SAMPLER {name:?}; using parentbased_always_on. Possible \
                 values: always_on, always_off, traceidratio, and each of them with the prefix \
                 parentbased_"
            ));
            return Sampler::default();
        }
    };
    Sampler {
        is_parent_based: without_prefix.is_some(),
        ratio,
    }
}

impl Sampler {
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

    fn read(variables: &[(&str, &str)]) -> Settings {
        Settings::from_env(|name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    const ON: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://localhost:4318");

    #[test]
    fn an_endpoint_enables_traces_unless_disabled() {
        assert!(!read(&[]).is_enabled);
        assert!(read(&[ON]).is_enabled);
        assert!(read(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://c/v1/traces")]).is_enabled);
        assert!(!read(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "  ")]).is_enabled);
        assert!(!read(&[ON, ("OTEL_SDK_DISABLED", "TRUE")]).is_enabled);
        assert!(!read(&[ON, ("OTEL_TRACES_EXPORTER", "none")]).is_enabled);
        assert!(
            read(&[ON, ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")])
                .warnings
                .is_empty()
        );
    }

    #[test]
    fn unsupported_settings_only_warn() {
        for variables in [
            vec![ON, ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")],
            vec![("OTEL_EXPORTER_OTLP_ENDPOINT", "collector:4318")],
        ] {
            let settings = read(&variables);
            assert!(!settings.is_enabled);
            assert!(
                settings.warnings[0].starts_with("traces are off"),
                "{settings:?}"
            );
        }
        for (name, arg) in [
            ("traceidratio", "2"),
            ("traceidratio", "x"),
            ("jaeger_remote", "1"),
        ] {
            let variables = [
                ON,
                ("OTEL_TRACES_SAMPLER", name),
                ("OTEL_TRACES_SAMPLER_ARG", arg),
            ];
            let settings = read(&variables);
            assert!(
                settings.is_enabled && settings.warnings.len() == 1,
                "{settings:?}"
            );
            assert!(settings.sampler.is_sampled(None, TraceId::from(1)));
        }
    }

    #[test]
    fn out_of_range_values_warn_and_use_the_default() {
        for (name, value) in [
            ("OTEL_BSP_MAX_QUEUE_SIZE", "99999999999"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "many"),
            ("OTEL_BSP_SCHEDULE_DELAY", "0"),
            ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "0"),
        ] {
            let settings = read(&[ON, (name, value)]);
            assert_eq!(settings.warnings.len(), 1, "{settings:?}");
            assert_eq!((settings.queue_spans, settings.batch_spans), (8192, 512));
            assert_eq!(settings.delay, Duration::from_secs(1));
        }
        let settings = read(&[ON, ("OTEL_BSP_MAX_QUEUE_SIZE", "100")]);
        assert_eq!((settings.queue_spans, settings.batch_spans), (100, 100));
        assert!(!read(&[ON, ("OTEL_TRACES_SAMPLER", "always_off")]).is_enabled);
    }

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
            let sampler = read(&[
                ("OTEL_TRACES_SAMPLER", name),
                ("OTEL_TRACES_SAMPLER_ARG", arg),
            ])
            .sampler;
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
