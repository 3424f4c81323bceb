//! The options of `bitacora-verify`.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bitacora_cli::options::{parse_duration_within, parse_timeout};
use bitacora_cli::output::OutputFormat;

const AFTER_HELP: &str = "\
Examples:
  bitacora-verify                        30 seconds of traffic on dedicated keys
  bitacora-verify --for 5m --history run.jsonl
  bitacora-verify --faults               also partition and pause nodes
  bitacora-verify --faults=crash         also kill a node, which must be restarted
  bitacora-verify --check run.jsonl      check a saved history

Exit codes:
  0   all checks passed
  1   error, or inconclusive: too little traffic, or a
      fault did not happen
  2   a guarantee was violated; see the history";

/// Send test traffic to a cluster, and check that the responses are linearizable
#[derive(Debug, clap::Parser)]
#[command(version, after_help = AFTER_HELP)]
pub(super) struct VerifyArgs {
    /// Check a history saved by an earlier run
    #[arg(long, value_name = "FILE", conflicts_with_all = ["faults", "history", "keep"])]
    pub(super) check: Option<PathBuf>,
    /// Duration of the workload, from 1s to 60m. Extended up to four times for a slow cluster
    #[arg(long = "for", value_name = "DURATION", default_value = "30s")]
    #[arg(value_parser = parse_run_duration)]
    pub(super) duration: Duration,
    /// Number of concurrent clients, each sending sequential requests to random nodes
    #[arg(long, value_name = "NUMBER", default_value = "10",
          value_parser = clap::value_parser!(u16).range(1..=100))]
    pub(super) clients: u16,
    /// Number of keys in use at the same time. At most five clients share a key, and new keys
    /// replace old ones
    #[arg(long, value_name = "NUMBER", default_value = "20",
          value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) keys: u16,
    /// Maximum total requests per second
    #[arg(long, value_name = "NUMBER", default_value = "1000",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(super) rate: u32,
    /// Key prefix; the run id is appended
    #[arg(long, value_name = "TEXT", default_value = "bitacora-verify/")]
    pub(super) prefix: String,
    /// Keep the test keys instead of deleting them
    #[arg(long)]
    pub(super) keep: bool,
    /// Save the history to this file [default: a file in the current directory, only on failure]
    #[arg(long, value_name = "FILE")]
    pub(super) history: Option<PathBuf>,
    /// Inject faults during the run: disconnect, pause, crash. All nodes need --enable-faults
    /// [without KINDS: disconnect,pause]
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true,
          default_missing_value = "disconnect,pause")]
    pub(super) faults: Option<FaultKinds>,
    /// Comma-separated URLs of the nodes to test. With one URL or none, all members are tested
    #[arg(
        long = "url",
        env = "BITACORA_URL",
        value_name = "URL",
        value_delimiter = ','
    )]
    pub(super) urls: Vec<String>,
    /// Request timeout, from 1ms to 60s
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_timeout)]
    pub(super) timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub(super) output: OutputFormat,
}

fn parse_run_duration(text: &str) -> Result<Duration, String> {
    parse_duration_within(text, Duration::from_secs(1)..=Duration::from_hours(1))
}

/// The kinds of faults to inject. A crash comes last, because the node may not come back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FaultKinds(pub Vec<FaultKind>);

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultKind {
    Disconnect,
    Pause,
    Crash,
}

impl FaultKind {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Disconnect => "disconnect",
            Self::Pause => "pause",
            Self::Crash => "crash",
        }
    }
}

impl FromStr for FaultKinds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut kinds = Vec::new();
        for word in text.split(',') {
            kinds.push(match word {
                "disconnect" => FaultKind::Disconnect,
                "pause" => FaultKind::Pause,
                "crash" => FaultKind::Crash,
                _ => {
                    return Err(format!(
                        "expected disconnect, pause or crash, found {word:?}"
                    ));
                }
            });
        }
        kinds.sort_unstable();
        kinds.dedup();
        Ok(Self(kinds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_read_once_each_and_a_crash_comes_last() {
        let kinds: FaultKinds = "crash,pause,crash,disconnect".parse().unwrap();
        assert_eq!(
            kinds.0,
            [FaultKind::Disconnect, FaultKind::Pause, FaultKind::Crash]
        );
        assert!(
            "pause,slow"
                .parse::<FaultKinds>()
                .unwrap_err()
                .contains("\"slow\"")
        );
    }
}
