//! Compares a run with a saved one. A single comparison does not show whether a difference is only
//! chance. To find out, run both versions several times in turns.

use std::path::Path;

use bitacora_os::disk::read_file;
use serde_json::{Map, Value as Json};

use super::report::{Report, Summary};
use crate::error::CliError;
use crate::output;

/// A row of the table: its name, and its value for a column.
type Row = (&'static str, fn(&Summary) -> Option<f64>);

const ROWS: [Row; 5] = [
    ("ops/s", |f| Some(f.ops_per_second)),
    ("p50 ms", |f| Some(f.latency_ms?.p50)),
    ("p99 ms", |f| Some(f.latency_ms?.p99)),
    ("p99.9 ms", |f| Some(f.latency_ms?.p99_9)),
    ("max ms", |f| Some(f.latency_ms?.max)),
];

/// Reads a report that `-o json` printed.
pub fn read_report(path: &Path) -> Result<Report, CliError> {
    let file = path.display();
    let bytes =
        read_file(path).map_err(|error| CliError::io(format!("cannot read {file}"), error))?;
    let report = serde_json::from_slice::<Report>(&bytes).ok().filter(|old| old.measured_s > 0.0);
    let why = || format!("{file} is not a report; `bitacora bench -o json > FILE` saves one");
    report.ok_or_else(|| CliError::Usage(why()))
}

/// A table of both runs, with a warning before it if their options differ.
pub fn format_comparison(old: &Report, new: &Report) -> String {
    let both = new.by_op.iter().filter_map(|(op, new)| {
        let old = old.by_op.get(op)?;
        Some((format!("{op} "), old, new))
    });
    let mut rows = Vec::new();
    for (prefix, old, new) in [(String::new(), &old.all, &new.all)].into_iter().chain(both) {
        rows.extend(
            ROWS.iter()
                .map(|(name, metric)| row(format!("{prefix}{name}"), metric(old), metric(new))),
        );
    }
    let cpu = |report: &Report| report.server_cpu_ms_per_1000_ops;
    rows.push(row("server CPU ms/1,000 ops".to_owned(), cpu(old), cpu(new)));
    let table = output::format_table(&["", "OLD", "NEW", "NEW/OLD"], &rows);
    let differences = differences(&old.parameters, &new.parameters);
    if differences.is_empty() {
        return table;
    }
    format!("warning: the two runs had different options: {}\n{table}", differences.join("; "))
}

fn row(name: String, old: Option<f64>, new: Option<f64>) -> Vec<String> {
    let ratio = old.zip(new).filter(|(old, _)| *old > 0.0).map(|(old, new)| new / old);
    // Large values without a fraction, small ones with three digits of it.
    let format_value =
        |value: f64| if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.3}") };
    let [old, new] = [old, new].map(|value| output::or_dash(value.map(format_value)));
    vec![name, old, new, output::or_dash(ratio.map(|ratio| format!("{ratio:.2}")))]
}

/// The parameters that are not the same. Often two versions are compared.
fn differences(old: &Json, new: &Json) -> Vec<String> {
    let describe =
        |value: &Json| if value.is_null() { "not set".into() } else { value.to_string() };
    let names = new.as_object().into_iter().flat_map(Map::keys);
    let changed = names.filter(|name| *name != "version" && old[*name] != new[*name]);
    changed
        .map(|name| format!("{name} {}, now {}", describe(&old[name]), describe(&new[name])))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::Latencies;

    fn report(ops_per_second: f64, p50: f64, clients: u64) -> Report {
        let latency_ms = Some(Latencies { p50, ..Latencies::default() });
        let all = Summary { ops_per_second, latency_ms, ..Summary::default() };
        let parameters = serde_json::json!({"clients": clients, "version": ops_per_second});
        Report { parameters, all, ..Report::default() }
    }

    fn find_row<'a>(table: &'a str, name: &str) -> Vec<&'a str> {
        let row = table.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        row.split_whitespace().collect()
    }

    #[test]
    fn a_comparison_has_old_new_and_ratio() {
        let mut new = report(30_000.0, 1.0, 64);
        new.server_cpu_ms_per_1000_ops = Some(70.0);
        let table = format_comparison(&report(20_000.0, 2.0, 64), &new);
        assert_eq!(find_row(&table, "ops/s "), ["20000", "30000", "1.50"]);
        assert_eq!(find_row(&table, "p50 ms "), ["2.000", "1.000", "0.50"]);
        assert_eq!(find_row(&table, "server CPU ms/1,000 ops "), ["-", "70.000", "-"]);
        assert!(!table.contains("warning"), "{table}");
    }

    #[test]
    fn warns_if_parameters_differ() {
        let table = format_comparison(&report(1.0, 1.0, 64), &report(1.0, 1.0, 256));
        assert!(table.starts_with("warning: ") && table.contains("clients 64, now 256"), "{table}");
        assert!(!table.contains("version"));
    }

    #[test]
    fn invalid_report_file_is_refused_with_hint() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        assert!(read_report(&path).unwrap_err().to_string().contains("cannot read"));
        for wrong in ["not JSON", "{}", "[]"] {
            std::fs::write(&path, wrong).unwrap();
            assert!(
                read_report(&path).unwrap_err().to_string().contains("-o json > FILE"),
                "{wrong}"
            );
        }
    }
}
