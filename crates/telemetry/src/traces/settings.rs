//! The settings of the traces, from the standard `OTEL_*` variables.
//!
//! # Invariants
//! - Unless traces are switched off on purpose, each variable takes effect or is named in a warning.

use std::collections::BTreeMap;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_sdk::trace::SpanLimits;

use super::collector::{Collector, ENDPOINT_NAMES};
use super::sampler::Sampler;
use super::variables::Variables;

const QUEUE_SPANS_DEFAULT: usize = 8192;
/// The library allocates the memory of the queue at the start.
const QUEUE_SPANS_MAX: usize = 65_536;
const BATCH_SPANS_DEFAULT: usize = 512;
const BATCH_SPANS_MAX: usize = 8192;
/// Short enough that a trace is visible when a person looks for it.
const DELAY_DEFAULT_MS: u64 = 1000;
const DELAY_MIN_MS: u64 = 10;
const DELAY_MAX_MS: u64 = 3_600_000;

/// What is recorded, and where it is sent.
pub struct Settings {
    pub(super) sampler: Sampler,
    pub(super) collector: Collector,
    /// Describes the sender. Of two attributes with one name, the later one counts.
    pub(super) attributes: Vec<KeyValue>,
    pub(super) span_limits: SpanLimits,
    /// Maximum number of spans that wait for the exporter.
    pub(super) queue_spans: usize,
    /// Maximum number of spans in one export.
    pub(super) batch_spans: usize,
    /// Time between two exports.
    pub(super) delay: Duration,
}

impl Settings {
    /// Returns the settings, or `None` if traces are off, and the warnings for the log.
    pub fn from_env(environment: &BTreeMap<String, String>) -> (Option<Self>, Vec<String>) {
        let mut variables = Variables::new(environment);
        let settings = Self::read(&mut variables);
        (settings, variables.into_warnings())
    }

    fn read(variables: &mut Variables) -> Option<Self> {
        if variables.choice(&["OTEL_SDK_DISABLED"], &["true", "false"]) == Some("true") {
            return None;
        }
        // A node exports neither of them with OpenTelemetry.
        variables.choices("OTEL_METRICS_EXPORTER", &["none"]);
        variables.choices("OTEL_LOGS_EXPORTER", &["none"]);
        let exporters = variables.choices("OTEL_TRACES_EXPORTER", &["otlp", "none"]);
        if exporters.contains(&"none") {
            return None;
        }
        // The chart names each node, also one without a collector, so these need no warning.
        let attributes = read_attributes(variables);
        // Unlike the specification's default, a node sends nothing unless it is asked to.
        if exporters.is_empty() && !variables.has_any(ENDPOINT_NAMES) {
            variables.warn_of_unread("traces are off without OTEL_EXPORTER_OTLP_ENDPOINT");
            return None;
        }
        let sampler = Sampler::read(variables);
        if sampler.is_off() {
            return None;
        }
        let collector = match Collector::read(variables) {
            Ok(collector) => collector,
            Err(error) => {
                variables.warn(format!("traces are off: {error}"));
                return None;
            }
        };
        variables.choices("OTEL_PROPAGATORS", &["tracecontext"]);
        let queue_spans = variables
            .number(&["OTEL_BSP_MAX_QUEUE_SIZE"], 1..=QUEUE_SPANS_MAX)
            .unwrap_or(QUEUE_SPANS_DEFAULT);
        let batch_spans = variables
            .number(&["OTEL_BSP_MAX_EXPORT_BATCH_SIZE"], 1..=BATCH_SPANS_MAX)
            .unwrap_or(BATCH_SPANS_DEFAULT);
        let delay_ms = variables
            .number(&["OTEL_BSP_SCHEDULE_DELAY"], DELAY_MIN_MS..=DELAY_MAX_MS)
            .unwrap_or(DELAY_DEFAULT_MS);
        let span_limits = read_span_limits(variables);
        variables.warn_of_unread("not supported, or not with this endpoint and sampler");
        Some(Self {
            sampler,
            collector,
            attributes,
            span_limits,
            queue_spans,
            batch_spans: batch_spans.min(queue_spans),
            delay: Duration::from_millis(delay_ms),
        })
    }
}

/// The library's reader does not decode the values, and lets the list override the service's name.
fn read_attributes(variables: &mut Variables) -> Vec<KeyValue> {
    let mut pairs = variables.pairs(&["OTEL_RESOURCE_ATTRIBUTES"], |_, _| true);
    if let Some(service) = variables.text(&["OTEL_SERVICE_NAME"]) {
        pairs.push(("service.name".to_owned(), service.value));
    }
    let to_attribute = |(name, value)| KeyValue::new(name, value);
    pairs.into_iter().map(to_attribute).collect()
}

fn read_span_limits(variables: &mut Variables) -> SpanLimits {
    let default = SpanLimits::default();
    let mut count = |name| variables.number(&[name], 0..=u32::MAX);
    let attributes = count("OTEL_ATTRIBUTE_COUNT_LIMIT");
    SpanLimits {
        max_events_per_span: count("OTEL_SPAN_EVENT_COUNT_LIMIT")
            .unwrap_or(default.max_events_per_span),
        max_links_per_span: count("OTEL_SPAN_LINK_COUNT_LIMIT")
            .unwrap_or(default.max_links_per_span),
        max_attributes_per_span: count("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT")
            .or(attributes)
            .unwrap_or(default.max_attributes_per_span),
        max_attributes_per_event: count("OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT")
            .or(attributes)
            .unwrap_or(default.max_attributes_per_event),
        max_attributes_per_link: count("OTEL_LINK_ATTRIBUTE_COUNT_LIMIT")
            .or(attributes)
            .unwrap_or(default.max_attributes_per_link),
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::TraceId;
    use opentelemetry_otlp::Compression;

    use super::*;

    const ON: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://localhost:4318");
    const TLS: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://localhost:4318");

    fn read(variables: &[(&str, &str)]) -> (Option<Settings>, Vec<String>) {
        let environment = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Settings::from_env(&environment.collect())
    }

    fn read_without_warning(variables: &[(&str, &str)]) -> Option<Settings> {
        let (settings, warnings) = read(variables);
        assert_eq!(warnings, [] as [&str; 0], "{variables:?}");
        settings
    }

    /// The only warning must name the last variable.
    fn read_with_warning(variables: &[(&str, &str)]) -> Option<Settings> {
        let (settings, warnings) = read(variables);
        let (name, _) = variables.last().unwrap();
        assert_eq!(warnings.len(), 1, "{variables:?}: {warnings:?}");
        assert!(warnings[0].contains(name), "{name}: {warnings:?}");
        settings
    }

    #[test]
    fn an_endpoint_or_the_exporter_enables_traces() {
        for variable in [
            ON,
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "HTTP://c/v1/traces"),
            ("OTEL_TRACES_EXPORTER", "OTLP"),
        ] {
            assert!(read_without_warning(&[variable]).is_some(), "{variable:?}");
        }
        for variable in [
            ("PATH", "/bin"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "  "),
            ("OTEL_SERVICE_NAME", "logbook"),
            ("OTEL_METRICS_EXPORTER", "none"),
        ] {
            assert!(read_without_warning(&[variable]).is_none(), "{variable:?}");
        }
    }

    #[test]
    fn choices_ignore_letter_case() {
        for variable in [
            ("OTEL_SDK_DISABLED", "TRUE"),
            ("OTEL_TRACES_EXPORTER", "NONE"),
            ("OTEL_TRACES_SAMPLER", "ALWAYS_OFF"),
            ("OTEL_TRACES_SAMPLER", "always_off\r"),
        ] {
            let settings = read_without_warning(&[ON, variable]);
            assert!(settings.is_none(), "{variable:?}");
        }
        let settings = read_without_warning(&[
            ON,
            ("OTEL_SDK_DISABLED", "False"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "HTTP/Protobuf"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "GZIP"),
            ("OTEL_PROPAGATORS", "TraceContext"),
            ("OTEL_TRACES_SAMPLER", "ParentBased_Always_Off"),
        ]);
        let settings = settings.unwrap();
        assert_eq!(settings.collector.compression, Some(Compression::Gzip));
        assert!(!settings.sampler.is_sampled(None, TraceId::from(1)));
    }

    #[test]
    fn an_impossible_connection_turns_traces_off_and_names_its_variable() {
        for variables in [
            [ON, ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")],
            [ON, ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/json")],
            [ON, ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "collector:4318")],
            [TLS, ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "key.pem")],
            [TLS, ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "node.pem")],
        ] {
            assert!(read_with_warning(&variables).is_none(), "{variables:?}");
        }
        assert!(read_with_warning(&[("OTEL_TRACES_SAMPLER", "always_on")]).is_none());
    }

    #[test]
    fn a_variable_without_effect_is_named_and_the_defaults_hold() {
        for variable in [
            ("OTEL_SDK_DISABLED", "1"),
            ("OTEL_TRACES_EXPORTER", "otlp,zipkin"),
            ("OTEL_METRICS_EXPORTER", "otlp"),
            ("OTEL_PROPAGATORS", "tracecontext,b3"),
            ("OTEL_TRACES_SAMPLER", "jaeger_remote"),
            ("OTEL_TRACES_SAMPLER_ARG", "0"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "99999999999"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "many"),
            ("OTEL_BSP_SCHEDULE_DELAY", "0"),
            ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "0"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "ca.pem"),
            ("OTEL_EXPORTER_OTLP_INSECURE", "true"),
            ("OTEL_RESOURCE_ATTRIBUTES", "no-value"),
            ("OTEL_SPAN_LINK_COUNT_LIMIT", "-1"),
            ("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", "100"),
            ("OTEL_CONFIG_FILE", "otel.yaml"),
        ] {
            let settings = read_with_warning(&[ON, variable]).unwrap();
            assert_eq!(settings.sampler, Sampler::default());
            assert_eq!((settings.queue_spans, settings.batch_spans), (8192, 512));
            assert_eq!(settings.delay, Duration::from_secs(1));
            assert_eq!(settings.collector.compression, None);
            assert_eq!(settings.collector.timeout, Duration::from_secs(10));
        }
        for ratio in ["2", "x", "NaN"] {
            let sampler = ("OTEL_TRACES_SAMPLER", "traceidratio");
            let settings = read_with_warning(&[ON, sampler, ("OTEL_TRACES_SAMPLER_ARG", ratio)]);
            assert!(settings.unwrap().sampler.is_sampled(None, TraceId::from(1)));
        }
    }

    #[test]
    fn the_variable_for_traces_overrides_the_general_one_unless_it_is_empty() {
        let settings = read_without_warning(&[
            ON,
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "none"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "api-key = two%20words,"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", ""),
        ]);
        let collector = settings.unwrap().collector;
        assert_eq!(collector.compression, None);
        assert_eq!(collector.headers["api-key"], "two words");
    }

    #[test]
    fn a_warning_does_not_repeat_a_header() {
        let headers = "a=1,Authorization: Bearer hunter2,b c=hunter2,d=hunter2%0A";
        let (settings, warnings) = read(&[ON, ("OTEL_EXPORTER_OTLP_HEADERS", headers)]);
        assert_eq!(settings.unwrap().collector.headers.len(), 1);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        assert!(!warnings.concat().contains("hunter2"), "{warnings:?}");
    }

    #[test]
    fn only_the_general_endpoint_gets_the_path_for_traces() {
        let general = "OTEL_EXPORTER_OTLP_ENDPOINT";
        for (name, value, url) in [
            (general, " http://c:4318\r", "http://c:4318/v1/traces"),
            (general, "https://c/otlp/", "https://c/otlp/v1/traces"),
            (
                "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
                "http://c",
                "http://c/",
            ),
            (
                "OTEL_TRACES_EXPORTER",
                "otlp",
                "http://localhost:4318/v1/traces",
            ),
        ] {
            let settings = read_without_warning(&[(name, value)]).unwrap();
            assert_eq!(settings.collector.url.as_str(), url);
        }
    }

    #[test]
    fn a_password_in_the_endpoint_is_neither_used_nor_repeated() {
        for endpoint in ["http://me:hunter2^x@c", "http://me:hunter2@c:port"] {
            let (settings, warnings) = read(&[("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint)]);
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            assert!(!warnings[0].contains("hunter2"), "{warnings:?}");
            if let Some(settings) = settings {
                assert_eq!(settings.collector.url.as_str(), "http://c/v1/traces");
            }
        }
    }

    #[test]
    fn the_shorter_timeout_counts_and_zero_means_none() {
        let timeout = |exporter, processor| {
            let settings = read_without_warning(&[
                ON,
                ("OTEL_EXPORTER_OTLP_TIMEOUT", exporter),
                ("OTEL_BSP_EXPORT_TIMEOUT", processor),
            ]);
            settings.unwrap().collector.timeout
        };
        assert_eq!(timeout("60000", ""), Duration::from_mins(1));
        assert_eq!(timeout("", "500"), Duration::from_millis(500));
        assert_eq!(timeout("500", "0"), Duration::from_millis(500));
        assert!(timeout("0", "") > Duration::from_hours(24));
    }

    #[test]
    fn limits_apply_to_spans_and_batches() {
        let settings = read_without_warning(&[
            ON,
            ("OTEL_BSP_MAX_QUEUE_SIZE", "100"),
            ("OTEL_ATTRIBUTE_COUNT_LIMIT", "5"),
            ("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "7"),
        ]);
        let settings = settings.unwrap();
        assert_eq!((settings.queue_spans, settings.batch_spans), (100, 100));
        assert_eq!(settings.span_limits.max_attributes_per_span, 7);
        assert_eq!(settings.span_limits.max_attributes_per_event, 5);
    }

    #[test]
    fn a_file_that_is_no_certificate_is_named_by_its_variable() {
        let text_file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
        let authorities = "OTEL_EXPORTER_OTLP_CERTIFICATE";
        let certificate = ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", text_file);
        let key = "OTEL_EXPORTER_OTLP_CLIENT_KEY";
        for variables in [
            vec![TLS, (authorities, "/no/such/file")],
            vec![TLS, (authorities, text_file)],
            vec![TLS, certificate, (key, text_file)],
            vec![TLS, certificate, (key, "-----BEGIN hunter2")],
        ] {
            let settings = read_without_warning(&variables).unwrap();
            let error = settings.collector.client().unwrap_err().to_string();
            let (name, _) = variables.last().unwrap();
            assert!(error.contains(name), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
