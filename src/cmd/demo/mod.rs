//! `bitacora demo`: shows on a cluster of three nodes what happens when a leader is cut off, and
//! when a leader dies.
//!
//! Each step is checked and has a deadline. If a step fails, the demo exits with code 1.

mod cluster;
mod scenario;

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::options::parse_duration_within;
use bitacora_cli::output;
use bitacora_types::{ShellCommand, parse_path};

use super::up::plan::{ClusterPlan, TopologyOptions};
use super::up::supervisor::stop_signal;
use cluster::DemoCluster;

/// The number of nodes.
const NODES: u16 = 3;
/// The base port that is tried first.
const FIRST_PORT: u16 = 5000;
/// The distance between the base ports that are tried.
const PORT_STRIDE: usize = 10;

const EXAMPLES: &str = "\
Examples:
  bitacora demo                      takes half a minute, leaves nothing behind
  bitacora demo --pace 5s            more time to read and to try commands yourself
  bitacora demo --pace 0ms           without pauses
  bitacora demo --data-dir ./demo    keep the data and the logs of the nodes";

/// `bitacora demo`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct DemoArgs {
    /// Pause after each step, from 0ms to 1m
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_pace)]
    pace: Duration,
    /// Empty or new directory for the data and the logs, which are kept [default: a temporary
    /// directory that is removed at the end]
    #[arg(long, value_name = "DIR", value_parser = parse_path)]
    data_dir: Option<PathBuf>,
    /// Port of the first node; the others use the next ports [default: 5000, or the next free
    /// ports]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..65_533))]
    base_port: Option<u16>,
}

/// Runs the demo. The exit code is 0 if every step was as expected.
///
/// # Errors
/// Fails if the directory is not empty, the ports are not free, the nodes cannot be started, a step
/// does not go as expected, a signal stops the demo, or the temporary directory cannot be removed.
pub async fn demo(args: DemoArgs) -> Result<Exit, CliError> {
    let stop = stop_signal().await;
    let work_dir = WorkDir::choose(args.data_dir.clone())?;
    let result = run_scenario(&work_dir.dir, &args, stop).await;
    if result.is_err() && work_dir.is_temporary {
        output::print_stderr("to keep the logs of the nodes, use --data-dir DIR");
    }
    let cleanup = work_dir.clean_up();
    result.and(cleanup).map(|()| Exit::Ok)
}

async fn run_scenario(dir: &Path, args: &DemoArgs, stop: impl Future) -> Result<(), CliError> {
    let requested = TopologyOptions {
        nodes: Some(NODES),
        base_port: Some(find_free_ports(args.base_port)?),
    };
    let plan = ClusterPlan::load(dir, requested, vec!["--enable-faults".to_owned()])?;
    let mut cluster = DemoCluster::start(plan, args.pace)?;
    // Cancel-safe: everything that the scenario started ends with the nodes.
    let result = tokio::select! {
        result = scenario::run(&mut cluster) => result,
        _ = stop => Err(CliError::Other("the demo was stopped before it finished".to_owned())),
    };
    for line in cluster.supervisor.stop().await {
        output::print_stderr(&line);
    }
    result
}

/// The directory for the data and the logs.
struct WorkDir {
    dir: PathBuf,
    is_temporary: bool,
}

impl WorkDir {
    fn choose(requested: Option<PathBuf>) -> Result<Self, CliError> {
        let Some(dir) = requested else {
            let name = format!("bitacora-demo-{}", std::process::id());
            return Ok(Self {
                dir: std::env::temp_dir().join(name),
                is_temporary: true,
            });
        };
        if std::fs::read_dir(&dir).is_ok_and(|mut files| files.next().is_some()) {
            let dir = dir.display();
            let why = format!("{dir} is not empty: the demo needs an empty or a new directory");
            return Err(CliError::Usage(why));
        }
        Ok(Self {
            dir,
            is_temporary: false,
        })
    }

    fn clean_up(&self) -> Result<(), CliError> {
        let dir = self.dir.display();
        if !self.is_temporary {
            let up = ShellCommand::new("bitacora up").option("--data-dir", dir.to_string());
            output::print_message(&format!("\nThe data is in {dir}; `{up}` continues with it"));
            return Ok(());
        }
        match std::fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(CliError::io(format!("cannot remove {dir}"), error))
            }
            _ => Ok(()),
        }
    }
}

fn parse_pace(text: &str) -> Result<Duration, String> {
    parse_duration_within(text, Duration::ZERO..=Duration::from_mins(1))
}

/// The first of three consecutive free ports. If a port is requested, only that one is tried.
fn find_free_ports(requested: Option<u16>) -> Result<u16, CliError> {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let are_free = |base: &u16| (*base..base.saturating_add(NODES)).all(is_free);
    if let Some(base) = requested {
        if are_free(&base) {
            return Ok(base);
        }
        let last = base.saturating_add(NODES - 1);
        return Err(CliError::Other(format!(
            "not all ports from {base} to {last} are free"
        )));
    }
    let no_free_ports = || CliError::Other(format!("no {NODES} ports in a row are free"));
    (FIRST_PORT..u16::MAX - NODES)
        .step_by(PORT_STRIDE)
        .find(are_free)
        .ok_or_else(no_free_ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_in_use_are_skipped_unless_requested() {
        let chosen = find_free_ports(None).unwrap();
        let _holder = TcpListener::bind((Ipv4Addr::LOCALHOST, chosen + 1)).unwrap();
        assert_ne!(find_free_ports(None).unwrap(), chosen);
        assert!(
            find_free_ports(Some(chosen))
                .unwrap_err()
                .to_string()
                .contains("are free")
        );
    }

    #[test]
    fn non_empty_directory_is_refused_and_temporary_one_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            !WorkDir::choose(Some(dir.path().to_owned()))
                .unwrap()
                .is_temporary
        );
        std::fs::write(dir.path().join("file"), b"mine").unwrap();
        assert!(matches!(
            WorkDir::choose(Some(dir.path().to_owned())),
            Err(CliError::Usage(_))
        ));
        let work_dir = WorkDir {
            dir: dir.path().join("ours"),
            is_temporary: true,
        };
        std::fs::create_dir_all(&work_dir.dir).unwrap();
        work_dir.clean_up().unwrap();
        assert!(!work_dir.dir.exists());
        work_dir.clean_up().unwrap();
    }

    #[test]
    fn pace_needs_a_unit_and_is_bounded() {
        assert_eq!(parse_pace("0ms"), Ok(Duration::ZERO));
        for wrong in ["2", "61s", "fast"] {
            assert!(parse_pace(wrong).is_err(), "{wrong}");
        }
    }
}
