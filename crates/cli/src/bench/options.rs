//! The options of `bitacora bench`.

use std::time::Duration;

use bitacora_types::{parse_duration, parse_size};
use serde_json::{Value as Json, json};

use crate::kv::Consistency;
use crate::options::parse_acks;
use crate::output::OutputFormat;

/// The limit of `--value-size`.
const VALUE_MAX_BYTES: u32 = 512 << 10;

const EXAMPLES: &str = "\
Examples:
  bitacora bench                                 puts per second, 64 clients
  bitacora bench --clients 1                     latency of a single put
  bitacora bench --rate 5000                     latency at 5,000 puts per second
  bitacora bench --op get --consistency stale    possibly stale reads
  bitacora bench --op mixed --reads 90           nine reads for each write
  bitacora bench --op txn --pairs 16             16 keys in each request

Without --rate, each client waits for a response before it sends its next request
(closed loop). This shows the maximum throughput. With --rate, requests are sent on
a schedule, as users send them, and latency counts from the scheduled time (open loop).
This shows how long users wait. If the bench runs on the same machine as the nodes, it
takes CPU time from them. The report shows how much.";

/// `bitacora bench`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct BenchArgs {
    /// Comma-separated node URLs [default: from `bitacora login`, else the nodes of `bitacora up`]
    #[arg(
        long = "url",
        env = "BITACORA_URL",
        value_name = "URL",
        value_delimiter = ','
    )]
    pub urls: Vec<String>,
    /// Distribute clients over all nodes instead of sending all requests to the leader
    #[arg(long)]
    pub any_node: bool,
    /// Operation to benchmark
    #[arg(long, value_enum, default_value = "put")]
    pub op: Op,
    /// Number of concurrent clients, each with one connection
    #[arg(long, default_value = "64", value_parser = clap::value_parser!(u16).range(1..))]
    pub clients: u16,
    /// Total requests per second, sent on schedule even if responses are slow
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// Size of each value, e.g. 256 or 16KiB
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = parse_value_size)]
    pub value_size: u32,
    /// Number of distinct keys
    #[arg(long, default_value = "10000", value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// For --op mixed: percentage of requests that are reads
    #[arg(long, value_name = "PERCENT", default_value = "90",
          value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: u8,
    /// For --op write and txn: number of keys in each request
    #[arg(long, value_name = "KEYS", default_value = "1",
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub pairs: u32,
    /// Duration of the measurement, e.g. 500ms, 30s or 5m
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Duration of the warm-up before the measurement
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Response timeout, after which the connection is closed. With --rate, also limits the wait
    /// for a free client
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// For writes: number of nodes that must persist a write before the response: quorum (a
    /// majority), all, or a number of at least a majority
    #[arg(long, value_parser = parse_acks)]
    pub acks: Option<String>,
    /// For reads: consistency level
    #[arg(long, value_enum)]
    pub consistency: Option<Consistency>,
    /// For reads: skip writing all keys before the run
    #[arg(long)]
    pub no_fill: bool,
    /// Output format. JSON also has all parameters
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: OutputFormat,
}

fn parse_value_size(text: &str) -> Result<u32, String> {
    match u32::try_from(parse_size(text)?) {
        Ok(bytes) if bytes <= VALUE_MAX_BYTES => Ok(bytes),
        _ => Err("expected at most 512KiB".to_owned()),
    }
}

impl BenchArgs {
    /// The number of keys in one request.
    pub const fn keys_per_request(&self) -> u32 {
        match self.op {
            Op::Write | Op::Txn => self.pairs,
            Op::Put | Op::Get | Op::Mixed => 1,
        }
    }

    /// Whether all keys are written before the run.
    pub fn needs_prefill(&self) -> bool {
        matches!(self.op, Op::Get | Op::Mixed) && !self.no_fill
    }

    /// The run in one line.
    pub fn title(&self) -> String {
        let details = match self.op {
            Op::Write | Op::Txn => format!(" of {} keys", self.pairs),
            Op::Mixed => format!(" ({} % reads)", self.reads),
            Op::Put | Op::Get => String::new(),
        };
        let op = self.op.as_str();
        let clients = self.clients;
        let size = self.value_size;
        format!("{op}{details}, {clients} clients, {size} bytes")
    }

    /// All parameters that decide what is measured.
    pub fn parameters(&self) -> Json {
        let consistency = self.consistency.map_or("linearizable", Consistency::as_str);
        json!({
            "version": env!("CARGO_PKG_VERSION"), "urls": self.urls, "any_node": self.any_node,
            "op": self.op.as_str(), "clients": self.clients, "rate": self.rate,
            "value_size": self.value_size, "keys": self.keys, "reads": self.reads,
            "pairs": self.pairs,
            "duration_s": self.duration.as_secs_f64(), "warmup_s": self.warmup.as_secs_f64(),
            "timeout_s": self.timeout.as_secs_f64(), "filled": self.needs_prefill(),
            "acks": self.acks.as_deref().unwrap_or("quorum"), "consistency": consistency,
        })
    }
}

/// The kind of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Op {
    /// Write one key per request: PUT /v1/kv/KEY
    Put,
    /// Read one key per request: GET /v1/kv/KEY
    Get,
    /// Read or write one key at random; see --reads
    Mixed,
    /// Set several keys with one JSON object: POST /write; see --pairs
    Write,
    /// Set several keys in a transaction: POST /v1/txn; see --pairs
    Txn,
}

impl Op {
    /// The name in options and reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Mixed => "mixed",
            Self::Write => "write",
            Self::Txn => "txn",
        }
    }
}
