//! `bitacora serve`: runs one node until it receives a stop signal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_config::legacy_env;
use bitacora_config::load::{self, ServeArgs};
use bitacora_os::{Os, process, signal};
use bitacora_telemetry::traces::{Exporter, Settings};
use bitacora_telemetry::{Metrics, Telemetry, Traces, diagnostics};
use bitacora_types::NodeName;

use super::check::CORRUPTION_ADVICE;
use crate::node::{self, NodeError};

/// Open files that are not connections of clients: the log, snapshots, connections to other nodes.
const RESERVED_FILE_DESCRIPTORS: u64 = 256;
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
    let lines =
        legacy_env::VARIABLES.map(|(name, text)| format!("  {name:<18}  {text}")).join("\n");
    format!(
        "Variables of the original Python program (guía en español: docs/es/README.md):\n{lines}"
    )
}

/// Runs a node in the foreground.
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
    let metrics = Arc::new(Metrics::new());
    let os = Os::system();
    let ((traces, exporter), warnings) =
        start_tracing(&environment, &config.node.name, &os, &metrics);
    let name = Some(&config.node.name);
    let layer = exporter.as_ref().map(Exporter::layer);
    let guard = diagnostics::start(&config.telemetry, name, &metrics, layer);
    let _guard = guard.map_err(|error| CliError::Usage(error.to_string()))?;
    for warning in warnings {
        tracing::warn!(event = "traces_config", "{warning}");
    }
    config.limits.connections_max = connection_limit(config.limits.connections_max, files);
    let stop = async {
        match signal::wait_for_stop_signal().await {
            Ok(received) => {
                tracing::info!(event = "signal", signal = received.as_str(), "shutdown requested");
            }
            Err(error) => {
                // Without signals the node cannot be stopped cleanly, but it can serve.
                tracing::error!(event = "signal", %error, "cannot wait for signals");
                std::future::pending::<()>().await;
            }
        }
    };
    let result = node::run(config, os, Telemetry { metrics, traces }, stop).await;
    // The node has ended, so this delays no request.
    if let Some(exporter) = exporter {
        exporter.shutdown(TRACE_FLUSH_TIMEOUT);
    }
    match result {
        Ok(()) => Ok(Exit::Ok),
        Err(error) => Ok(report_node_error(&error)),
    }
}

/// Limits the number of connections to the open files that the system allows. Without this limit,
/// the log might fail to open its next file, which ends the node.
fn connection_limit(wanted: u64, files: u64) -> u64 {
    // Half as many requests may be forwarded, each over another connection.
    let limit = (files.saturating_sub(RESERVED_FILE_DESCRIPTORS) / 8 * 5).max(1);
    if wanted > limit {
        tracing::warn!(
            event = "few_files",
            connections_max = limit,
            "the system allows {files} open files, which is enough for {limit} connections instead \
             of {wanted}. Raise the limit (`ulimit -n`, `LimitNOFILE=`)"
        );
    }
    wanted.min(limit)
}

/// Starts tracing as configured by the standard `OTEL_*` variables; without them it is off. Invalid
/// variables never stop a node: they are returned as warnings.
fn start_tracing(
    environment: &BTreeMap<String, String>,
    node: &NodeName,
    os: &Os,
    metrics: &Metrics,
) -> ((Traces, Option<Exporter>), Vec<String>) {
    let mut settings = Settings::from_env(|name| environment.get(name).cloned());
    let mut warnings = std::mem::take(&mut settings.warnings);
    let started = Traces::start(&settings, node, os, metrics).unwrap_or_else(|error| {
        warnings.push(format!("traces are off: {error}"));
        (Traces::disabled(), None)
    });
    (started, warnings)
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
        return Exit::Corrupt;
    }
    if matches!(error, NodeError::Removed { .. }) {
        return Exit::Removed;
    }
    if error.is_disk_failure() { Exit::Disk } else { Exit::Error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_log() {
        assert_eq!(connection_limit(1024, u64::MAX), 1024);
        assert_eq!(connection_limit(1024, 1024), 480);
        assert_eq!(connection_limit(1024, 20), 1);
    }
}
