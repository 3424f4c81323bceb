//! `bitacora demo`: shows on a cluster of three nodes what happens when a leader is cut off, and
//! when a leader dies.
//!
//! Each step is checked and has a deadline. If a step fails, the demo exits with code 1.

mod stage;
mod story;

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_cli::exit::Exit;
use bitacora_cli::failure::Failure;
use bitacora_cli::options::parse_within;
use bitacora_cli::output;

use super::up::children::stop_signal;
use super::up::plan::{Plan, TopologyOptions};
use stage::DemoCluster;

/// The number of nodes.
const NODES: u16 = 3;
/// The port that is tried first, and the distance to the next one.
const FIRST_PORT: u16 = 5000;
const NEXT_PORT: usize = 10;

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
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Port of the first node; the others use the next ports [default: 5000, or the next free
    /// ports]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..65_533))]
    base_port: Option<u16>,
}

/// Runs the demo. The exit code is 0 if every step was as expected.
pub async fn demo(args: DemoArgs) -> Result<Exit, Failure> {
    let stop = stop_signal().await;
    let place = WorkDir::take(args.data_dir.clone())?;
    let played = on_stage(&place.dir, &args, stop).await;
    if played.is_err() && place.is_ours {
        output::note("to keep the logs of the nodes, use --data-dir DIR");
    }
    let left = place.leave();
    played.and(left).map(|()| Exit::Ok)
}

async fn on_stage(dir: &Path, args: &DemoArgs, stop: impl Future) -> Result<(), Failure> {
    let asked =
        TopologyOptions { nodes: Some(NODES), base_port: Some(free_ports(args.base_port)?) };
    let plan = Plan::make(dir, asked, vec!["--enable-faults".to_owned()])?;
    let mut stage = DemoCluster::open(plan, args.pace)?;
    // Cancel-safe: everything that the scenario started ends with the nodes.
    let played = tokio::select! {
        played = story::play(&mut stage) => played,
        _ = stop => Err(Failure::Failed("the demo was stopped before it finished".to_owned())),
    };
    for line in stage.children.stop().await {
        output::note(&line);
    }
    played
}

/// The directory for the data and the logs.
struct WorkDir {
    dir: PathBuf,
    is_ours: bool,
}

impl WorkDir {
    fn take(asked: Option<PathBuf>) -> Result<Self, Failure> {
        let Some(dir) = asked else {
            let name = format!("bitacora-demo-{}", std::process::id());
            return Ok(Self { dir: std::env::temp_dir().join(name), is_ours: true });
        };
        if std::fs::read_dir(&dir).is_ok_and(|mut files| files.next().is_some()) {
            let dir = dir.display();
            let why = format!("{dir} is not empty: the demo needs an empty or a new directory");
            return Err(Failure::Usage(why));
        }
        Ok(Self { dir, is_ours: false })
    }

    fn leave(&self) -> Result<(), Failure> {
        let dir = self.dir.display();
        if !self.is_ours {
            output::say(&format!(
                "\nThe data is in {dir}; `bitacora up --data-dir {dir}` continues with it"
            ));
            return Ok(());
        }
        match std::fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Failure::machine(format!("cannot remove {dir}"), error))
            }
            _ => Ok(()),
        }
    }
}

fn parse_pace(text: &str) -> Result<Duration, String> {
    parse_within(text, Duration::ZERO..=Duration::from_mins(1))
}

/// The first of three consecutive free ports. If a port is requested, only that one is tried.
fn free_ports(asked: Option<u16>) -> Result<u16, Failure> {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let are_free = |base: &u16| (*base..base.saturating_add(NODES)).all(is_free);
    if let Some(base) = asked {
        let last = base.saturating_add(NODES - 1);
        let taken = || Failure::Failed(format!("not all ports from {base} to {last} are free"));
        return Some(base).filter(are_free).ok_or_else(taken);
    }
    let nowhere = || Failure::Failed(format!("no {NODES} ports in a row are free"));
    (FIRST_PORT..u16::MAX - NODES).step_by(NEXT_PORT).find(are_free).ok_or_else(nowhere)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taken_ports_are_passed_over_unless_they_were_asked_for() {
        let chosen = free_ports(None).unwrap();
        let _holder = TcpListener::bind((Ipv4Addr::LOCALHOST, chosen + 1)).unwrap();
        assert_ne!(free_ports(None).unwrap(), chosen);
        assert!(free_ports(Some(chosen)).unwrap_err().to_string().contains("are free"));
    }

    #[test]
    fn a_directory_with_something_in_it_is_refused_and_a_temporary_one_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!WorkDir::take(Some(dir.path().to_owned())).unwrap().is_ours);
        std::fs::write(dir.path().join("file"), b"mine").unwrap();
        assert!(matches!(WorkDir::take(Some(dir.path().to_owned())), Err(Failure::Usage(_))));
        let place = WorkDir { dir: dir.path().join("ours"), is_ours: true };
        std::fs::create_dir_all(&place.dir).unwrap();
        place.leave().unwrap();
        assert!(!place.dir.exists());
        place.leave().unwrap();
    }

    #[test]
    fn a_pace_has_a_unit_and_an_end() {
        assert_eq!(parse_pace("0ms"), Ok(Duration::ZERO));
        for wrong in ["2", "61s", "fast"] {
            assert!(parse_pace(wrong).is_err(), "{wrong}");
        }
    }
}
