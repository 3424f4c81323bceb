//! The load generator of `benches/peers/run`: clients in a closed loop, with the same cost for
//! every system.
//!
//! Uses one thread. Each client has one request in progress. Prints one line of JSON. The first
//! response that is not a success ends the program with an error, because refusals must not count
//! as fast responses.

mod closed_loop;
mod etcd;
mod floor;
mod http1;
mod nats;
mod redis;
mod usage;
mod wire;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::{Parser, ValueEnum};
use http::HeaderValue;
use tokio::task::LocalSet;
use tokio_rustls::TlsConnector;

use crate::closed_loop::{Plan, measure};
use crate::usage::Servers;

#[derive(Parser)]
#[command(about = "Puts or gets in a closed loop, for benches/peers/run")]
struct Arguments {
    /// The protocol to use; `floor` starts a server instead, which stores nothing
    system: System,
    /// The server to measure; for `floor`, the address to listen on
    address: SocketAddr,
    /// More servers, among which the connections are divided; only for etcd
    others: Vec<SocketAddr>,
    #[arg(long, value_enum, default_value_t = Operation::Put)]
    operation: Operation,
    /// Number of clients
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Time before the measurement, in milliseconds
    #[arg(long, default_value_t = 0)]
    warm_up_ms: u64,
    /// Duration of the measurement, in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    measured_ms: u64,
    /// End after this many requests instead; with the number of keys, each key is set once
    #[arg(long, conflicts_with_all = ["warm_up_ms", "measured_ms"])]
    requests: Option<u64>,
    /// Number of different keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    #[arg(long, default_value_t = 256)]
    value_size_bytes: usize,
    /// Gives each key another value, so that not even neighbours can be compressed; only for etcd
    #[arg(long)]
    distinct_values: bool,
    /// A response that takes longer is an error
    #[arg(long, default_value_t = 10_000)]
    timeout_ms: u64,
    /// Processes whose CPU time is measured, the leader first
    #[arg(long, value_delimiter = ',')]
    server_pids: Vec<u32>,
    /// Disk whose writes are measured, by its device number: 254:0
    #[arg(long)]
    disk: Option<String>,
    /// Number of connections that the clients share; only for etcd
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Uses TLS, and trusts the certificate in this PEM file; only for etcd
    #[arg(long)]
    ca_file: Option<PathBuf>,
    /// Sent with each call; only for etcd
    #[arg(long)]
    token: Option<HeaderValue>,
}

#[derive(Clone, Copy, ValueEnum)]
enum System {
    Bitacora,
    Etcd,
    Nats,
    Redis,
    Floor,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Operation {
    Put,
    Get,
    /// A comparison and a put of a key that exists; only for etcd
    Txn,
    /// One more client sets a key, and waits until the others have the change; only for etcd
    Watch,
}

/// The settings that all protocols need.
#[derive(Clone)]
struct Request {
    operation: Operation,
    /// The same for every key and every process, so that a get knows which value to expect.
    value: Bytes,
    /// With `--distinct-values`, each value is a part of this.
    pool: Option<Bytes>,
    tls: Option<TlsConnector>,
    token: Option<HeaderValue>,
}

/// The number of offsets in [`Request::pool`].
const POOL_OFFSETS: usize = 4 << 20;

impl Request {
    fn value_of(&self, key: &str) -> Bytes {
        let Some(pool) = &self.pool else {
            return self.value.clone();
        };
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(key);
        let start = usize::try_from(hash % POOL_OFFSETS as u64).unwrap_or_default();
        pool.slice(start..start + self.value.len())
    }
}

fn main() -> ExitCode {
    match start(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start(arguments: Arguments) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, run(arguments))
}

async fn run(arguments: Arguments) -> Result<()> {
    let address = arguments.address;
    let clients = arguments.clients;
    let addresses = [vec![address], arguments.others].concat();
    let request = Request {
        operation: arguments.operation,
        value: incompressible(arguments.value_size_bytes),
        pool: (arguments.distinct_values)
            .then(|| incompressible(POOL_OFFSETS + arguments.value_size_bytes)),
        tls: arguments.ca_file.as_deref().map(etcd::tls).transpose()?,
        token: arguments.token,
    };
    let plan = Plan {
        warm_up: Duration::from_millis(arguments.warm_up_ms),
        measured: Duration::from_millis(arguments.measured_ms),
        requests: arguments.requests,
        keys: arguments.keys,
        timeout: Duration::from_millis(arguments.timeout_ms),
        servers: Servers {
            pids: arguments.server_pids,
            disk: arguments.disk,
        },
    };
    let report = match (arguments.system, arguments.operation) {
        (System::Floor, _) => return floor::serve(address, request.value).await,
        (System::Etcd, Operation::Watch) => {
            let writer = etcd::connect(&addresses, 1, 1, &request).await?.pop();
            let watchers =
                etcd::connect(&addresses, clients, arguments.connections, &request).await?;
            measure(
                vec![etcd::watch(writer.context("no writer")?, watchers).await?],
                plan,
            )
            .await?
        }
        (System::Etcd, _) => {
            let connections = arguments.connections;
            measure(
                etcd::connect(&addresses, clients, connections, &request).await?,
                plan,
            )
            .await?
        }
        (_, Operation::Watch | Operation::Txn) => {
            bail!("only the protocol of etcd has watches and transactions here")
        }
        (System::Bitacora, _) => {
            measure(http1::connect(address, clients, &request).await?, plan).await?
        }
        (System::Nats, Operation::Put) => {
            measure(nats::connect(address, clients, &request).await?, plan).await?
        }
        (System::Redis, Operation::Put) => {
            measure(redis::connect(address, clients, &request).await?, plan).await?
        }
        (System::Nats | System::Redis, Operation::Get) => {
            bail!("only bitacora and etcd have linearizable gets; leave out `--operation get`")
        }
    };
    println!("{report}");
    Ok(())
}

/// Random letters, so that no system is faster because it compresses values.
fn incompressible(size_bytes: usize) -> Bytes {
    let mut state = 1_u64;
    let letter = || {
        // Knuth's linear congruential generator. Its upper bits are the most random.
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        b'0' + u8::try_from(state >> 58).unwrap_or_default()
    };
    std::iter::repeat_with(letter).take(size_bytes).collect()
}
