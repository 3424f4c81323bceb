//! Post-processes the exporter's text to add what it lacks: a stable order, hidden series, a
//! floating-point counter, and OpenMetrics with exemplars.
//!
//! Formats: <https://prometheus.io/docs/instrumenting/exposition_formats/> and
//! <https://prometheus.io/docs/specs/om/open_metrics_spec/>.

use std::fmt::{self, Write as _};

use super::context::Exemplar;
use super::recorder::Recorder;

/// The exposition format. Only Prometheus allows empty lines between metrics.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Prometheus,
    OpenMetrics,
}

/// Renders all series, except those whose line contains one of `hidden`.
pub(super) fn render(recorder: &Recorder, format: Format, hidden: &[String]) -> String {
    let text = recorder.render();
    let mut families: Vec<&str> = text.split("\n\n").collect();
    families.sort_unstable();
    let mut out = String::with_capacity(text.len());
    for family in families {
        let (comments, mut series): (Vec<_>, Vec<_>) =
            family.lines().partition(|line| line.starts_with('#'));
        series.retain(|line| !hidden.iter().any(|label| line.contains(label)));
        if series.is_empty() {
            continue;
        }
        // The buckets of a histogram must keep their order.
        if !comments.iter().any(|line| line.ends_with(" histogram")) {
            series.sort_unstable();
        }
        if format == Format::Prometheus && !out.is_empty() {
            out.push('\n');
        }
        // Writing to a String does not fail.
        for line in comments {
            let _ = write_comment(&mut out, line, format);
        }
        for line in series {
            let _ = write_series(&mut out, line, recorder, format);
        }
    }
    if format == Format::OpenMetrics {
        out.push_str("# EOF\n");
    }
    out
}

/// Writes a line like `# TYPE name counter`. Only the names of counters end in `_total`.
fn write_comment(out: &mut String, line: &str, format: Format) -> fmt::Result {
    let mut words = line.splitn(4, ' ').skip(1);
    let keyword = words.next().unwrap_or_default();
    let name = words.next().unwrap_or_default();
    let text = words.next().unwrap_or_default();
    let counter = name.strip_suffix("_total");
    let text = if keyword == "TYPE" && counter.is_some() {
        "counter"
    } else {
        text
    };
    match format {
        Format::Prometheus => writeln!(out, "# {keyword} {name} {text}"),
        Format::OpenMetrics => {
            writeln!(
                out,
                "# {keyword} {} {}",
                counter.unwrap_or(name),
                text.replace('"', "\\\"")
            )
        }
    }
}

fn write_series(out: &mut String, line: &str, recorder: &Recorder, format: Format) -> fmt::Result {
    out.push_str(line);
    if format == Format::OpenMetrics
        && let Some((value, Exemplar { trace, unix })) = recorder.exemplars.find_for_line(line)
    {
        write!(
            out,
            " # {{trace_id=\"{trace}\"}} {value} {:.3}",
            unix.as_secs_f64()
        )?;
    }
    writeln!(out)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::recorder::{
        Buckets, Counter, Histogram, MetricKind, MetricSpec, Series as _,
    };
    use super::super::traces::TraceId;
    use super::*;

    const PROMETHEUS: &str = r#"# HELP a_total All "of" them.
# TYPE a_total counter
a_total{of="\"x\"\n"} 2

# HELP b Times.
# TYPE b histogram
b_bucket{le="0.001"} 0
b_bucket{le="0.01"} 2
b_bucket{le="0.05"} 3
b_bucket{le="0.1"} 3
b_bucket{le="0.25"} 3
b_bucket{le="1"} 3
b_bucket{le="2.5"} 3
b_bucket{le="10"} 3
b_bucket{le="60"} 3
b_bucket{le="+Inf"} 4
b_sum 100.024000001
b_count 4
"#;
    const OPEN_METRICS: &str = r#"# HELP a All \"of\" them.
# TYPE a counter
a_total{of="\"x\"\n"} 2
# HELP b Times.
# TYPE b histogram
b_bucket{le="0.001"} 0
b_bucket{le="0.01"} 2 # {trace_id="000000000000000000000000000000ab"} 0.01 1700000000.125
b_bucket{le="0.05"} 3 # {trace_id="000000000000000000000000000000ac"} 0.010000001 1700000000.125
b_bucket{le="0.1"} 3
b_bucket{le="0.25"} 3
b_bucket{le="1"} 3
b_bucket{le="2.5"} 3
b_bucket{le="10"} 3
b_bucket{le="60"} 3
b_bucket{le="+Inf"} 4
b_sum 100.024000001
b_count 4
# EOF
"#;

    #[test]
    fn both_formats_escape_labels_and_show_values_and_exemplars_in_their_buckets() {
        let kind = MetricKind::Histogram(Buckets::Long);
        let times = MetricSpec {
            name: "b",
            kind,
            labels: &[],
            help: "Times.",
        };
        let kind = MetricKind::Counter;
        let help = "All \"of\" them.";
        let all = MetricSpec {
            name: "a_total",
            kind,
            labels: &["of"],
            help,
        };
        let recorder = Recorder::new(&[times, all]);
        let histogram = Histogram::new(&recorder, &times, &[]);
        let unix = Duration::from_millis(1_700_000_000_125);
        for (trace, nanos) in [(0xaa, 4_000_000), (0xab, 10_000_000), (0xac, 10_000_001)] {
            let exemplar = Exemplar {
                trace: TraceId::from(trace),
                unix,
            };
            histogram.observe_with_exemplar(Duration::from_nanos(nanos), Some(exemplar));
        }
        histogram.observe(Duration::from_secs(100));
        let counter = |of| Counter::new(&recorder, &all, &[("of", of)]);
        counter("\"x\"\n").increment();
        counter("\"x\"\n").increment();
        counter("hidden").increment();
        let hidden = ["of=\"hidden\"".to_owned()];
        assert_eq!(render(&recorder, Format::Prometheus, &hidden), PROMETHEUS);
        assert_eq!(
            render(&recorder, Format::OpenMetrics, &hidden),
            OPEN_METRICS
        );
    }
}
