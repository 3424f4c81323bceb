//! `bitacora up`: starts a cluster on this machine and reports what happens in it.
//!
//! Each node is a process of its own (`bitacora serve`), so `kill -9` has its real effect. The
//! reports come from the heartbeats of the nodes, over HTTP.

pub mod children;
pub mod plan;
pub mod watch;

use std::path::PathBuf;
use std::time::Duration;

use bitacora_cli::curl::quoted;
use bitacora_cli::exit::Exit;
use bitacora_cli::failure::Failure;
use bitacora_cli::output;
use bitacora_client::Client;
use bitacora_client::answers::Heartbeat;
use bitacora_config::legacy_env;
use bitacora_os::clock::{Clock, SystemClock};
use tokio::time::MissedTickBehavior;

use children::{ANSWER_TIMEOUT, Children, stop_signal};
use plan::{Plan, TopologyOptions};
use watch::{View, events};

/// The interval between two rounds of heartbeats.
const ROUND: Duration = Duration::from_millis(200);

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
    shape: TopologyOptions,
    /// Directory for the data and the logs of all nodes
    #[arg(long, value_name = "DIR", default_value = "./bitacora-data")]
    data_dir: PathBuf,
    /// Do not restart nodes that exit. By default they are restarted after 3 seconds
    #[arg(long)]
    no_restart: bool,
    /// Arguments passed to `bitacora serve` on each node
    #[arg(last = true, value_name = "SERVE ARGUMENTS")]
    serve: Vec<String>,
}

/// Runs a cluster until Ctrl-C or SIGTERM.
pub async fn up(args: UpArgs) -> Result<Exit, Failure> {
    let mut stop = stop_signal().await;
    let again = std::env::args_os().skip(1).map(|word| quoted(&word.to_string_lossy()));
    let again = again.collect::<Vec<_>>().join(" ");
    let plan = Plan::make(&args.data_dir, args.shape, args.serve)?;
    note_ignored_variables();
    refuse_taken_ports(&plan).await?;
    let children = Children::start(&plan, !args.no_restart)?;
    let mut cluster = Cluster {
        clock: SystemClock::new(),
        view: View::new(plan.nodes.iter().map(|node| node.name.as_str())),
        restarts: !args.no_restart,
        again,
        plan,
        children,
    };
    cluster.tell(&cluster.first_words());

    let mut rounds = tokio::time::interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            stopped = &mut stop => {
                stopped.map_err(|error| Failure::machine("cannot wait for signals", error))?;
                return Ok(cluster.stop().await);
            }
            _ = rounds.tick() => cluster.round().await,
        }
        if !cluster.children.any_left() {
            return Err(Failure::Failed("no node is left running".to_owned()));
        }
    }
}

fn note_ignored_variables() {
    let names = legacy_env::VARIABLES.map(|(name, _)| name).into_iter();
    let set: Vec<_> = names.filter(|name| std::env::var_os(name).is_some()).collect();
    if !set.is_empty() {
        let set = set.join(", ");
        output::note(&format!(
            "bitacora: `up` ignores {set}; `bitacora serve` uses these variables"
        ));
    }
}

/// The cluster and what is known about it.
struct Cluster {
    clock: SystemClock,
    plan: Plan,
    children: Children,
    view: View,
    restarts: bool,
    /// The arguments that start the cluster again.
    again: String,
}

impl Cluster {
    async fn round(&mut self) {
        for line in self.children.look_after() {
            self.tell(&line);
        }
        let next = self.view.observe(&self.children.heartbeats().await);
        let before = std::mem::replace(&mut self.view, next);
        for event in events(&before, &self.view, &self.plan.addresses()) {
            self.tell(&event);
        }
        if self.view.ready && !before.ready {
            let hints = hints(&self.plan, self.view.leader.as_ref(), self.restarts);
            output::say(&format!("{hints}\n"));
        }
    }

    fn first_words(&self) -> String {
        let (count, dir) = (self.plan.nodes.len(), self.plan.dir.display());
        let verb = if self.plan.resumes { "resuming" } else { "starting" };
        let nodes = if count == 1 { "node" } else { "nodes" };
        format!(
            "{verb} {count} {nodes} in {dir}; commands to try follow in a moment (times are UTC)"
        )
    }

    async fn stop(&mut self) -> Exit {
        self.tell("stopping the nodes; Ctrl-C again kills them");
        for line in self.children.stop().await {
            self.tell(&line);
        }
        self.tell(&format!("stopped; `bitacora {}` starts the cluster again", self.again));
        Exit::Ok
    }

    fn tell(&self, text: &str) {
        let now = output::time_of_day(self.clock.wall_unix_ms());
        // The cluster keeps running if stdout is closed.
        output::say(&format!("{now}  {text}"));
    }
}

async fn refuse_taken_ports(plan: &Plan) -> Result<(), Failure> {
    let client = Client::new(Vec::<String>::new(), ANSWER_TIMEOUT)?;
    let mut lines = Vec::new();
    for node in plan.taken_ports() {
        let port = node.listen.port();
        let who = match client.heartbeat(&node.url, ANSWER_TIMEOUT).await {
            Ok(heard) => {
                let pid = output::or_dash(heard.pid);
                format!(
                    "the bitacora node {} (pid {pid}) uses it; is `up` running already?",
                    heard.node
                )
            }
            Err(_) => somebody_has(port),
        };
        lines.push(format!("port {port} for {} is in use: {who}", node.name));
    }
    if lines.is_empty() {
        return Ok(());
    }
    lines.push("to use other ports, choose a new --data-dir and set --base-port".to_owned());
    Err(Failure::Failed(lines.join("\n")))
}

fn somebody_has(port: u16) -> String {
    if cfg!(target_os = "macos") {
        return format!(
            "`lsof -nP -iTCP:{port} -sTCP:LISTEN` shows which process uses it. On a Mac, AirPlay \
             Receiver uses the ports 5000 and 7000 until you turn it off in System Settings"
        );
    }
    format!("`ss -ltnp 'sport = :{port}'` shows which process uses it")
}

/// What is running, and commands that can be pasted: to try, to look, and to kill the leader.
fn hints(plan: &Plan, leader: Option<&Heartbeat>, restarts: bool) -> String {
    let urls: Vec<&str> = plan.nodes.iter().map(|node| node.url.as_str()).collect();
    let one = urls.first().copied().unwrap_or_default();
    let other = urls.last().copied().unwrap_or_default();
    let (running, all, dir) = (urls.join("  "), plan.addresses(), plan.dir.display());
    let kill = match leader {
        Some(Heartbeat { node, pid: Some(pid), .. }) => {
            let then = if restarts { " (`up` restarts it after 3 s)" } else { "" };
            format!("\n  kill -9 {pid}\n      {node} leads: kill it and watch this terminal{then}")
        }
        _ => String::new(),
    };
    format!(
        "
Running: {running}
Open {one} in a browser to watch the cluster and to try it.
Or try these commands in another terminal, in the same directory:

  curl -X POST {one}/write -d '{{\"greeting\":\"hello\"}}'; echo
      write a key; the receipt shows which nodes have it on disk
  curl {other}/v1/kv/greeting; echo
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

    fn plan(dir: &tempfile::TempDir, nodes: u16) -> Plan {
        let asked = TopologyOptions { nodes: Some(nodes), base_port: Some(6000) };
        Plan::make(dir.path(), asked, Vec::new()).unwrap()
    }

    #[test]
    fn the_hints_have_this_clusters_urls_and_the_leaders_process() {
        let dir = tempfile::tempdir().unwrap();
        let leader = Heartbeat { node: "node2".into(), pid: Some(4711), ..Heartbeat::default() };
        let text = hints(&plan(&dir, 3), Some(&leader), true);
        assert!(text.contains("curl -X POST http://127.0.0.1:6000/write -d '{\"greeting\""));
        assert!(text.contains("curl http://127.0.0.1:6002/v1/kv/greeting"));
        let all = "127.0.0.1:6000,127.0.0.1:6001,127.0.0.1:6002";
        assert!(text.contains(&format!("bitacora status --url {all}\n")), "{text}");
        assert!(text.contains("kill -9 4711\n      node2 leads"));
    }

    #[test]
    fn the_hints_of_a_single_node_all_point_to_it() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(hints(&plan(&dir, 1), None, true).matches(":6000").count(), 6);
    }
}
