//! `bitacora serve`: runs one node until it receives a stop signal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_config::load::{self, ServeArgs};
use bitacora_config::{Config, legacy_env};
use bitacora_os::{Os, disk, process, signal};
use bitacora_telemetry::traces::{Exporter, Settings};
use bitacora_telemetry::{Metrics, Telemetry, Traces, logging};
use bitacora_types::NodeName;

use super::check::CORRUPTION_ADVICE;
use crate::node::environment::{Supervisor, SystemEnvironment};
use crate::node::{self, NodeError};

/// With a lower limit on open files, the node warns.
const OPEN_FILES_MIN: u64 = 4096;
/// The default of `memory_max_bytes` on a machine is a multiple of this. Equal machines differ by
/// some pages, and must have equal limits.
const MEMORY_STEP_BYTES: u64 = 256 << 20;
/// The memory that a machine is assumed to have if the system does not tell.
const MACHINE_DEFAULT_BYTES: u64 = 16 << 30;
/// How long a node that stops waits for its last trace spans to be sent.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// `bitacora serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = variables_help())]
pub struct ServeCommand {
    #[command(flatten)]
    options: ServeArgs,
    /// Exit when the process with this id exits. Set by `bitacora up`
    #[arg(long, value_name = "PID", hide = true)]
    exit_with_parent: Option<u32>,
}

fn variables_help() -> String {
    let lines = legacy_env::VARIABLES
        .map(|legacy_env::Variable { name, help }| format!("  {name:<18}  {help}"))
        .join("\n");
    format!(
        "Variables of the original Python program (guía en español: docs/es/README.md):\n{lines}"
    )
}

/// Runs a node in the foreground.
///
/// # Errors
/// [`CliError::Usage`] if the options are not valid or the log output cannot be set up, and
/// [`CliError::Io`] if the parent process cannot be watched. A failure of the node itself is
/// logged, and returned as an exit code.
pub async fn serve(command: ServeCommand) -> Result<Exit, CliError> {
    if let Some(parent) = command.exit_with_parent {
        let watched = process::exit_with_parent(parent);
        watched.map_err(|error| CliError::io("cannot watch the parent process", error))?;
    }
    let environment: BTreeMap<_, _> = load::environment().into_iter().collect();
    let config = load::load(&command.options, environment.clone());
    let mut config = config.map_err(|error| CliError::Usage(error.to_string()))?;

    // The default limit of 1024 open files is too low for many connections.
    let files = process::raise_open_files_limit();
    process::disable_huge_pages();
    disk::make_new_files_private();

    let metrics = Arc::new(Metrics::new());
    let os = Os::system();
    let Tracing {
        traces,
        exporter,
        warnings,
    } = start_tracing(&environment, &config.node.name, &os, &metrics);
    let name = Some(&config.node.name);
    let layer = exporter.as_ref().map(Exporter::layer);
    let guard = logging::start(&config.telemetry, name, &metrics, layer);
    let _guard = guard.map_err(|error| CliError::Usage(error.to_string()))?;
    for warning in warnings {
        tracing::warn!(event = "traces_config", "{warning}");
    }
    if files < OPEN_FILES_MIN {
        tracing::warn!(
            event = "few_files",
            "the system allows only {files} open files, which limits the connections of this node. \
             Raise the limit (`ulimit -n`, `LimitNOFILE=`)"
        );
    }
    divide_memory(&mut config);

    let supervisor = if environment.contains_key("NOTIFY_SOCKET") {
        Supervisor::Systemd
    } else {
        Supervisor::None
    };
    let system = Arc::new(SystemEnvironment::new(supervisor));
    let stop = wait_for_stop_signal();
    let result = node::run(config, os, system, Telemetry { metrics, traces }, stop).await;
    // The node has ended, so this delays no request.
    if let Some(exporter) = exporter {
        exporter.shutdown(TRACE_FLUSH_TIMEOUT);
    }
    match result {
        Ok(()) => Ok(Exit::Ok),
        Err(error) => Ok(report_node_error(&error)),
    }
}

async fn wait_for_stop_signal() {
    match signal::wait_for_stop_signal().await {
        Ok(received) => {
            tracing::info!(
                event = "signal",
                signal = received.as_str(),
                "shutdown requested"
            );
        }
        Err(error) => {
            // Without signals the node cannot be stopped cleanly, but it can serve.
            tracing::error!(event = "signal", %error, "cannot wait for signals");
            std::future::pending::<()>().await;
        }
    }
}

/// Sets the memory limits of the node, and warns if the process cannot get that much memory.
fn divide_memory(config: &mut Config) {
    let cgroup = process::cgroup_memory_limit_bytes();
    let machine = process::machine_memory_bytes();
    let max_bytes = memory_max_bytes(config.limits.memory_max_bytes, cgroup, machine);
    config.divide_memory(max_bytes);

    if let Some(available) = cgroup.or(machine)
        && available < config.limits.memory_max_bytes
    {
        tracing::warn!(
            event = "little_memory",
            "memory_max_bytes is {} MiB, but this process can get only {} MiB. Under load it may \
             be killed. Lower the option, or give the node more memory",
            config.limits.memory_max_bytes >> 20,
            available >> 20,
        );
    }
}

/// The memory limit of a node: the option unless it is 0, or else the limit of the cgroup, or else
/// 30 % of the machine, which leaves room for three nodes.
pub(super) fn memory_max_bytes(option: u64, cgroup: Option<u64>, machine: Option<u64>) -> u64 {
    if option != 0 {
        return option;
    }
    let mut share = machine.unwrap_or(MACHINE_DEFAULT_BYTES) / 10 * 3;
    if share >= MEMORY_STEP_BYTES {
        share -= share % MEMORY_STEP_BYTES;
    }
    cgroup
        .unwrap_or(share)
        .max(bitacora_config::MEMORY_MIN_BYTES)
}

/// The result of [`start_tracing`].
struct Tracing {
    traces: Traces,
    exporter: Option<Exporter>,
    /// What is wrong with the variables. It is logged when the log output has started.
    warnings: Vec<String>,
}

/// Starts tracing as configured by the standard `OTEL_*` variables; without them it is off. Invalid
/// variables never stop a node: they are returned as warnings.
fn start_tracing(
    environment: &BTreeMap<String, String>,
    node: &NodeName,
    os: &Os,
    metrics: &Metrics,
) -> Tracing {
    let (settings, warnings) = Settings::from_env(environment);
    let mut tracing = Tracing {
        traces: Traces::disabled(),
        exporter: None,
        warnings,
    };
    let Some(settings) = settings else {
        return tracing;
    };
    match Traces::start(&settings, node, os, metrics) {
        Ok((traces, exporter)) => {
            tracing.traces = traces;
            tracing.exporter = Some(exporter);
        }
        Err(error) => tracing.warnings.push(format!("traces are off: {error}")),
    }
    tracing
}

fn report_node_error(error: &NodeError) -> Exit {
    tracing::error!(event = "node_failed", %error, "the node failed and is shutting down");
    if error.is_corruption() && !error.includes_advice() {
        tracing::error!(
            event = "corrupt",
            "this node's copy of the data is corrupt. {CORRUPTION_ADVICE}"
        );
    }
    if error.is_corruption() {
        Exit::Corrupt
    } else if matches!(error, NodeError::Removed { .. }) {
        Exit::Removed
    } else if matches!(
        error,
        NodeError::AddressChanged { .. } | NodeError::Claimed { .. } | NodeError::SecretMissing(_)
    ) {
        Exit::Usage
    } else if error.is_disk_failure() {
        Exit::Disk
    } else {
        Exit::Error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_comes_from_the_option_or_the_cgroup_and_equal_machines_have_the_same() {
        let mib = |option: u64, cgroup: Option<u64>, machine: u64| {
            memory_max_bytes(
                option << 20,
                cgroup.map(|mib| mib << 20),
                Some(machine << 20),
            ) >> 20
        };
        assert_eq!(mib(100, Some(1000), 8000), 100);
        assert_eq!(mib(0, Some(1000), 8000), 1000);
        assert_eq!([mib(0, None, 8000), mib(0, None, 7990)], [2304; 2]);
        assert_eq!(mib(0, None, 500), 150);
    }
}
