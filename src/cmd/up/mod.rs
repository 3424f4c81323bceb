//! `bitacora up`: starts a cluster on this machine and reports what happens in it.
//!
//! Each node is a process of its own (`bitacora serve`), so `kill -9` has its real effect. The
//! reports come from the heartbeats of the nodes, over HTTP.

pub mod monitor;
pub mod plan;
pub mod supervisor;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use bitacora_api_types::Heartbeat;
use bitacora_cli::bench::UNOPTIMISED_NOTE;
use bitacora_cli::error::CliError;
use bitacora_cli::exit::Exit;
use bitacora_cli::output;
use bitacora_client::Client;
use bitacora_config::legacy_env;
use bitacora_os::clock::{Clock, SystemClock};
use bitacora_types::{ShellCommand, parse_path};
use tokio::time::MissedTickBehavior;

use monitor::{ClusterView, describe_changes};
use plan::{ClusterPlan, TopologyOptions};
use supervisor::{RESPONSE_TIMEOUT, Supervisor, stop_signal};

/// The interval between two rounds of heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  bitacora up                             start three nodes on ports 5000 to 5002
  bitacora up                             run again to resume with the same data
  bitacora up --nodes 5 --base-port 7000 --data-dir /tmp/five
  bitacora up -- --log-level debug        options after -- go to `bitacora serve`
  bitacora up -- --enable-faults          allow `bitacora fault`";

/// `bitacora up`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct UpArgs {
    #[command(flatten)]
    topology: TopologyOptions,
    /// Directory for the data and the logs of all nodes
    #[arg(long, value_name = "DIR", default_value = "./bitacora-data", value_parser = parse_path)]
    data_dir: PathBuf,
    /// Arguments passed to `bitacora serve` on each node
    #[arg(last = true, value_name = "SERVE ARGUMENTS")]
    serve: Vec<String>,
}

/// Runs a cluster until Ctrl-C or SIGTERM.
///
/// # Errors
/// Fails if the cluster cannot be planned ([`ClusterPlan::load`]), if a port is in use,
/// if the nodes cannot be started, if no node is left running, or if signals cannot be received.
pub async fn up(args: UpArgs) -> Result<Exit, CliError> {
    let mut stop = stop_signal().await;
    let words = std::env::args_os()
        .skip(2)
        .map(OsString::into_encoded_bytes);
    let restart = words.fold(ShellCommand::new("bitacora up"), ShellCommand::arg);
    let plan =
        ClusterPlan::load(&args.data_dir, args.topology, args.serve)?.with_first_node_as_leader();
    warn_ignored_variables();
    check_ports_free(&plan).await?;
    let supervisor = Supervisor::start(&plan)?;
    let mut cluster = LocalCluster {
        clock: SystemClock::new(),
        view: ClusterView::new(plan.nodes.iter().map(|node| node.name.as_str())),
        restart,
        plan,
        supervisor,
    };
    cluster.print_timestamped(&cluster.startup_message());
    // The nodes run this binary.
    if bitacora_telemetry::is_debug_build() {
        cluster.print_timestamped(&format!("the nodes are {UNOPTIMISED_NOTE}"));
    }

    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            stopped = &mut stop => {
                stopped.map_err(|error| CliError::io("cannot wait for signals", error))?;
                return Ok(cluster.stop().await);
            }
            _ = ticks.tick() => cluster.poll().await,
        }
        if !cluster.supervisor.any_active() {
            return Err(CliError::Other("no node is left running".to_owned()));
        }
    }
}

fn warn_ignored_variables() {
    let names = legacy_env::VARIABLES
        .map(|variable| variable.name)
        .into_iter();
    let set: Vec<_> = names
        .filter(|name| std::env::var_os(name).is_some())
        .collect();
    if !set.is_empty() {
        let set = set.join(", ");
        output::print_stderr(&format!(
            "bitacora: `up` ignores {set}; `bitacora serve` uses these variables"
        ));
    }
}

/// The cluster and what is known about it.
struct LocalCluster {
    clock: SystemClock,
    plan: ClusterPlan,
    supervisor: Supervisor,
    view: ClusterView,
    /// The arguments that start the cluster again.
    restart: ShellCommand,
}

impl LocalCluster {
    async fn poll(&mut self) {
        for line in self.supervisor.supervise() {
            self.print_timestamped(&line);
        }
        let next = self.view.observe(&self.supervisor.fetch_heartbeats().await);
        let before = std::mem::replace(&mut self.view, next);
        for event in describe_changes(&before, &self.view, &self.plan.addresses()) {
            self.print_timestamped(&event);
        }
        if self.view.ready && !before.ready {
            let hints = hints(&self.plan, self.view.leader.as_ref());
            output::print_message(&format!("{hints}\n"));
        }
    }

    fn startup_message(&self) -> String {
        let count = self.plan.nodes.len();
        let dir = self.plan.dir.display();
        let verb = if self.plan.resumes {
            "resuming"
        } else {
            "starting"
        };
        let nodes = if count == 1 { "node" } else { "nodes" };
        format!(
            "{verb} {count} {nodes} in {dir}; commands to try follow in a moment (times are UTC)"
        )
    }

    async fn stop(&mut self) -> Exit {
        self.print_timestamped("stopping the nodes; Ctrl-C again kills them");
        for line in self.supervisor.stop().await {
            self.print_timestamped(&line);
        }
        self.print_timestamped(&format!(
            "stopped; `{}` starts the cluster again",
            self.restart
        ));
        Exit::Ok
    }

    fn print_timestamped(&self, text: &str) {
        let now = output::format_utc(self.clock.wall_unix_ms());
        // The cluster keeps running if stdout is closed.
        output::print_message(&format!("{now}  {text}"));
    }
}

async fn check_ports_free(plan: &ClusterPlan) -> Result<(), CliError> {
    let client = Client::new(Vec::<String>::new(), RESPONSE_TIMEOUT)?;
    let mut lines = Vec::new();
    for node in plan.nodes_with_port_in_use() {
        let port = node.listen.port();
        let owner = match client.heartbeat(&node.url, RESPONSE_TIMEOUT).await {
            Ok(heartbeat) => {
                let pid = heartbeat.pid;
                format!(
                    "the bitacora node {} (pid {pid}) uses it; is `up` running already?",
                    heartbeat.node
                )
            }
            // Some other program has the port.
            Err(_) => port_owner_hint(port),
        };
        lines.push(format!("port {port} for {} is in use: {owner}", node.name));
    }
    if lines.is_empty() {
        return Ok(());
    }
    let advice = if plan.resumes {
        "to use other ports, choose a new --data-dir and set --base-port"
    } else {
        "to use other ports, set --base-port"
    };
    lines.push(advice.to_owned());
    Err(CliError::Other(lines.join("\n")))
}

fn port_owner_hint(port: u16) -> String {
    if cfg!(target_os = "macos") {
        return format!(
            "`lsof -nP -iTCP:{port} -sTCP:LISTEN` shows which process uses it. On a Mac, AirPlay \
             Receiver uses the ports 5000 and 7000 until you turn it off in System Settings"
        );
    }
    format!("`ss -ltnp 'sport = :{port}'` shows which process uses it")
}

/// What is running, and commands that can be pasted: to try, to look, and to kill the leader.
fn hints(plan: &ClusterPlan, leader: Option<&Heartbeat>) -> String {
    let urls: Vec<&str> = plan.nodes.iter().map(|node| node.url.as_str()).collect();
    let first = urls.first().copied().unwrap_or_default();
    let last = urls.last().copied().unwrap_or_default();
    let running = urls.join("  ");
    let all = plan.addresses();
    let dir = plan.dir.display();
    let kill = match leader {
        Some(Heartbeat { node, pid, .. }) => {
            let then = " (`up` restarts it after 3 s)";
            format!("\n  kill -9 {pid}\n      {node} leads: kill it and watch this terminal{then}")
        }
        None => String::new(),
    };
    format!(
        "
Running: {running}
Open {first} in a browser to watch the cluster and to try it.
Or try these commands in another terminal, in the same directory:

  curl -X POST {first}/write -d '{{\"greeting\":\"hello\"}}'; echo
      write a key; the receipt shows which nodes have it on disk
  curl {last}/v1/kv/greeting; echo
      read it; every node accepts every request
  bitacora status --url {all}
      see which node leads, and which nodes are missing
  etcdctl --endpoints={all} get greeting
      the same data for etcd's clients{kill}

Data and logs are in {dir}. Ctrl-C stops the nodes."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(dir: &tempfile::TempDir, nodes: u16) -> ClusterPlan {
        let options = TopologyOptions {
            nodes: Some(nodes),
            base_port: Some(6000),
        };
        ClusterPlan::load(dir.path(), options, Vec::new()).unwrap()
    }

    #[test]
    fn the_hints_have_this_clusters_urls_and_the_leaders_process() {
        let dir = tempfile::tempdir().unwrap();
        let leader = Heartbeat {
            node: "node2".into(),
            pid: 4711,
            ..Heartbeat::default()
        };
        let text = hints(&plan(&dir, 3), Some(&leader));
        assert!(text.contains("curl -X POST http://127.0.0.1:6000/write -d '{\"greeting\""));
        assert!(text.contains("curl http://127.0.0.1:6002/v1/kv/greeting"));
        let all = "127.0.0.1:6000,127.0.0.1:6001,127.0.0.1:6002";
        assert!(
            text.contains(&format!("bitacora status --url {all}\n")),
            "{text}"
        );
        assert!(text.contains("kill -9 4711\n      node2 leads"));
    }

    #[test]
    fn the_hints_of_a_single_node_all_point_to_it() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(hints(&plan(&dir, 1), None).matches(":6000").count(), 6);
    }
}
