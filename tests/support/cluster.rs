//! Starts and controls nodes as real processes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value as Json;
use tempfile::TempDir;

use super::http::{self, Request, Response, TransportError, get};
use super::netns::Network;
use super::ports::Ports;
use super::process::{self, Process, Signal};
use super::{BITACORA, WAIT_TIMEOUT, eventually};

/// Long election timeouts: followers do not start an election while the leader runs, even on a busy
/// machine. Every test cluster uses these timeouts unless its flags set others.
pub const SLOW_ELECTIONS: [&str; 4] = [
    "--election-timeout-min",
    "3s",
    "--election-timeout-max",
    "6s",
];
/// The least memory: 16 MiB for the state, 12.8 MiB for requests, and 8 MiB for the history.
pub const LEAST_MEMORY: [&str; 2] = ["--memory-max-bytes", "67108864"];
/// The default election timeouts, for tests in which the leader hangs, is partitioned or loses its
/// majority, and the cluster must notice soon. If the machine pauses for a second, an election may
/// start.
pub const FAST_ELECTIONS: [&str; 4] = [
    "--election-timeout-min",
    "500ms",
    "--election-timeout-max",
    "1s",
];

/// A node's paths and address, and its process while it runs.
pub struct Node {
    pub name: String,
    pub port: u16,
    pub data_dir: PathBuf,
    pub log_file: PathBuf,
    pub process: Option<Process>,
    /// The bearer token for requests that have none of their own.
    pub token: Option<String>,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    /// The program and arguments that start the node, if the node is not started directly.
    wrapper: Vec<String>,
}

/// A history of about 2 MiB.
pub const SHORT_HISTORY: [&str; 2] = ["--history-max-bytes=2MiB", "--snapshot-log-bytes=1MiB"];

/// A value that takes its length on disk, because it cannot be compressed.
pub fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::fill(&mut bytes[..]);
    bytes
}

/// A write of long keys that take 1 MiB of the index. Large values would take almost none.
pub fn index_filler(prefix: impl std::fmt::Display) -> Request {
    let pair = |number| (format!("{:x<3904}", format!("{prefix}/{number}")), "");
    http::post(
        "/write",
        (0..256)
            .map(pair)
            .collect::<serde_json::Value>()
            .to_string(),
    )
}

impl Node {
    /// With [`SHORT_HISTORY`]: overwrites the key `hot` until the entry `index` is pruned.
    /// Returns the indexes of these writes.
    pub fn prune_history(&self, index: u64) -> Vec<u64> {
        let mut written = Vec::new();
        eventually("the history is pruned", WAIT_TIMEOUT, || {
            let request = http::put("/v1/kv/hot", random_bytes(1 << 20));
            let receipt = self.send(&request).expect_status(200);
            written.push(receipt.field("index").as_u64().unwrap());
            (self
                .send(&get("/v1/history/none"))
                .field("complete_from")
                .as_u64()?
                > index)
                .then_some(())
        });
        written
    }

    pub fn start(&mut self) {
        assert!(self.process.is_none(), "{} is already running", self.name);
        // Tests can also run another build of the binary, such as a release.
        let program =
            std::env::var("BITACORA_TEST_PROGRAM").unwrap_or_else(|_| BITACORA.to_owned());
        let mut words = self
            .wrapper
            .iter()
            .map(String::as_str)
            .chain([program.as_str()]);
        let mut command = process::command(words.next().unwrap());
        command.args(words);
        command.current_dir(self.log_file.parent().unwrap());
        command.arg("serve").args(&self.arguments);
        command.args(["--exit-with-parent", &std::process::id().to_string()]);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        self.process = Some(Process::start(command, &self.log_file));
    }

    /// Starts the node through a program that replaces itself with the node.
    pub fn start_with_wrapper(&mut self, wrapper: &[&str]) {
        self.wrapper = wrapper.iter().map(|word| (*word).to_owned()).collect();
        self.start();
    }

    /// Sets the data directory. Call this before the node starts.
    pub fn set_data_dir(&mut self, dir: &Path) {
        self.set_flag("--data-dir", dir.to_str().unwrap());
        self.data_dir = dir.to_owned();
    }

    /// Gives an option another value than on the other nodes. Call this before the node starts.
    pub fn set_flag(&mut self, flag: &str, value: &str) {
        match self.arguments.iter().position(|argument| argument == flag) {
            Some(position) => value.clone_into(&mut self.arguments[position + 1]),
            None => self.arguments.extend([flag.to_owned(), value.to_owned()]),
        }
    }

    /// Moves the node to another port and adds these flags, which tell the node its new address.
    /// Call this before the node starts.
    pub fn move_to(&mut self, port: u16, flags: &[&str]) {
        assert!(self.process.is_none(), "{} runs", self.name);
        for removed in ["--peers", "--advertise"] {
            if let Some(position) = self.arguments.iter().position(|flag| flag == removed) {
                self.arguments.drain(position..position + 2);
            }
        }
        let listen = self
            .arguments
            .iter()
            .position(|flag| flag == "--listen")
            .unwrap();
        self.arguments[listen + 1] = format!("127.0.0.1:{port}");
        self.arguments
            .extend(flags.iter().map(|flag| (*flag).to_owned()));
        self.port = port;
    }

    fn process(&mut self) -> &mut Process {
        self.process
            .as_mut()
            .unwrap_or_else(|| panic!("{} is not running", self.name))
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().pid()
    }

    pub fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    pub fn pause(&mut self) {
        self.process().pause();
    }

    pub fn resume(&mut self) {
        self.process().resume();
    }

    /// Sends SIGTERM, and does not wait.
    pub fn request_stop(&mut self) {
        self.process().signal(Signal::TERM);
    }

    /// Sends SIGTERM, waits for the process to exit and returns the exit code.
    pub fn stop(&mut self) -> i32 {
        self.request_stop();
        self.wait_for_exit(WAIT_TIMEOUT)
    }

    /// Waits until the process exits by itself and returns the exit code.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> i32 {
        let status = self.process().wait(timeout);
        self.process = None;
        status.code().unwrap_or(-1)
    }

    pub fn send(&self, request: &Request) -> Response {
        self.try_send(request).unwrap_or_else(|error| {
            panic!(
                "{} {} on {}: {error:?}",
                request.method, request.target, self.name
            )
        })
    }

    pub fn try_send(&self, request: &Request) -> Result<Response, TransportError> {
        match &self.token {
            Some(token) if !request.has_header("Authorization") => {
                http::send_request(self.port, &request.clone().token(token))
            }
            _ => http::send_request(self.port, request),
        }
    }

    /// The response to `GET /heartbeat`. The node may take as long as for any request.
    pub fn heartbeat(&self) -> Json {
        self.send(&get("/heartbeat")).expect_status(200).json()
    }

    /// The same with a short timeout, for loops that also poll hung nodes.
    pub fn try_heartbeat(&self) -> Option<Json> {
        let request = get("/heartbeat").timeout(Duration::from_secs(2));
        let response = self.try_send(&request).ok()?;
        (response.status == 200).then(|| response.json())
    }

    pub fn is_live(&self) -> bool {
        self.try_send(&get("/livez").timeout(Duration::from_secs(5)))
            .is_ok_and(|r| r.status == 200)
    }

    pub fn is_ready(&self) -> bool {
        let request = get("/readyz").timeout(Duration::from_secs(2));
        self.try_send(&request)
            .is_ok_and(|response| response.status == 200)
    }

    /// A counter or gauge of `GET /metrics`: the sum of all series whose labels contain `label`.
    pub fn metric(&self, name: &str, label: &str) -> f64 {
        let text = self.send(&get("/metrics")).text();
        let line = |line: &&str| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(['{', ' ']))
                && line.contains(label)
        };
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        text.lines().filter(line).map(value).sum()
    }

    /// The index at which the write-ahead log begins. The metric follows with a short delay.
    pub fn first_log_index(&self) -> u64 {
        self.metric("bitacora_raft_first_log_index", "") as u64
    }

    /// All records from `from` on, read page by page. The node must not prune them during the read.
    pub fn read_log(&self, from: u64) -> Vec<Json> {
        self.try_read_log(from)
            .unwrap_or_else(|trimmed| panic!("{trimmed:?}"))
    }

    /// All records that the node still has. The node may prune its history during the read.
    pub fn read_retained_log(&self) -> Vec<Json> {
        let mut from = 0;
        loop {
            let trimmed = match self.try_read_log(from) {
                Ok(entries) => return entries,
                Err(trimmed) => trimmed,
            };
            let first = trimmed.field("first_index").as_u64().unwrap();
            assert!(
                first > from,
                "read from {from} on, and the response is {trimmed:?}"
            );
            from = first;
        }
    }

    /// All records from `from` on, or the response that says that they were pruned.
    fn try_read_log(&self, from: u64) -> Result<Vec<Json>, Response> {
        let mut entries = Vec::new();
        let mut next = from;
        loop {
            let page = self.send(&get(format!("/v1/log?from={next}&limit=1000")));
            if page.status == 410 {
                return Err(page);
            }
            let page = page.expect_status(200);
            let before = entries.len();
            entries.extend(
                page.body
                    .split(|byte| *byte == b'\n')
                    .filter(|l| !l.is_empty())
                    .map(|line| serde_json::from_slice::<Json>(line).unwrap()),
            );
            if entries.len() == before {
                return Ok(entries);
            }
            next = entries.last().unwrap()["index"].as_u64().unwrap() + 1;
        }
    }

    /// All keys of this node, read page by page.
    pub fn scan_keys(&self) -> Vec<Json> {
        let mut items = Vec::new();
        let mut cursor = String::new();
        loop {
            let target = format!("/v1/kv?consistency=stale&limit=1000&cursor={cursor}");
            let page = self.send(&get(target)).expect_status(200);
            items.extend(page.field("items").as_array().unwrap().iter().cloned());
            match page.field("next_cursor").as_str() {
                Some(next) => next.clone_into(&mut cursor),
                None => return items,
            }
        }
    }

    /// Deletes the data of the node. The other nodes are not notified.
    pub fn wipe(&mut self) {
        assert!(self.process.is_none(), "{} runs", self.name);
        std::fs::remove_dir_all(&self.data_dir).unwrap();
    }

    /// Runs a shell command in which `bitacora` talks to this node, with its token. Returns stdout
    /// and stderr.
    #[track_caller]
    pub fn shell(&self, script: &str, expected_code: i32) -> (String, String) {
        let programs = Path::new(BITACORA).parent().unwrap().display();
        let mut shell = process::command("sh");
        shell.args(["-c", &format!("PATH='{programs}':$PATH; {script}")]);
        shell
            .current_dir(self.log_file.parent().unwrap())
            .env("BITACORA_URL", self.url());
        let output = shell
            .envs(self.token.iter().map(|token| ("BITACORA_TOKEN", token)))
            .output()
            .unwrap();
        let [out, err] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(
            output.status.code(),
            Some(expected_code),
            "{script}\n{out}{err}"
        );
        (out, err)
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn log_text(&self) -> String {
        std::fs::read_to_string(&self.log_file).unwrap_or_default()
    }
}

/// Flags for every node, from `BITACORA_TEST_FLAGS`. They run a whole suite with another option.
fn global_flags() -> Vec<String> {
    let flags = std::env::var("BITACORA_TEST_FLAGS").unwrap_or_default();
    flags.split_whitespace().map(str::to_owned).collect()
}

/// Adds [`SLOW_ELECTIONS`] to the flags of `count` nodes, unless they set the election timeouts.
pub fn with_slow_elections<'a>(count: usize, flags: &[&'a str]) -> Vec<&'a str> {
    let sets_timers = flags
        .iter()
        .any(|flag| flag.starts_with("--election-timeout"));
    // A single node has no rival. With long timeouts, the node would only wait after each start.
    if sets_timers || count == 1 {
        return flags.to_vec();
    }
    [flags, &SLOW_ELECTIONS].concat()
}

/// The leader and the term that all nodes agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub leader: usize,
    pub term: u64,
}

/// Nodes in a temporary directory, which is deleted with the cluster.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub ports: Ports,
    dir: TempDir,
}

impl Cluster {
    /// Starts three nodes and waits until they are ready. No election begins unless the leader is
    /// gone for seconds ([`SLOW_ELECTIONS`]).
    pub fn start_three() -> Self {
        Self::start(3, &[])
    }

    /// Starts three nodes that soon notice the loss of a leader ([`FAST_ELECTIONS`]), and waits
    /// until they are ready.
    pub fn start_with_fast_elections() -> Self {
        Self::start(3, &FAST_ELECTIONS)
    }

    /// Starts nodes with these flags and waits until they are ready. Uses [`SLOW_ELECTIONS`] unless
    /// the flags set the election timeouts.
    pub fn start(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted(count, &with_slow_elections(count, flags));
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        cluster
    }

    /// Starts nodes whose limit on open files leaves them this many sockets, a multiple of seven
    /// less 256.
    pub fn start_with_sockets(count: usize, sockets: usize) -> Self {
        let script = format!("ulimit -n {} && exec \"$@\"", (sockets + 256) / 7 * 8);
        // Only the limit may close idle connections, however slowly the node accepts them.
        let mut cluster = Self::unstarted(count, &["--header-timeout", "60s"]);
        for node in &mut cluster.nodes {
            node.start_with_wrapper(&["sh", "-c", &script, "sh"]);
        }
        cluster.wait_until_ready();
        cluster
    }

    /// Creates nodes without starting them.
    pub fn unstarted(count: usize, flags: &[&str]) -> Self {
        Self::unstarted_at(&vec!["127.0.0.1".to_owned(); count], flags)
    }

    /// Starts nodes, each in its own namespace of this network, and waits until they are ready.
    pub fn start_on(network: &Network, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted_on(network, flags);
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        cluster
    }

    /// Like `start_on`, but does not start the nodes.
    pub fn unstarted_on(network: &Network, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted_at(&network.addresses(), flags);
        for (position, node) in cluster.nodes.iter_mut().enumerate() {
            network.expose(position, node.port);
            node.wrapper = network.wrapper(position);
            // The other nodes connect to the node's address. This test connects to the loopback
            // interface of the node's namespace.
            let listen = node
                .arguments
                .iter()
                .position(|argument| argument == "--listen");
            node.arguments[listen.unwrap() + 1] = format!("0.0.0.0:{}", node.port);
            // Nobody else is on this network.
            node.set_flag("--insecure", "all");
        }
        cluster
    }

    fn unstarted_at(addresses: &[String], flags: &[&str]) -> Self {
        let count = addresses.len();
        let ports = Ports::reserve();
        let name = |position: usize| format!("node{}", position + 1);
        let url =
            |position: usize| format!("http://{}:{}", addresses[position], ports.at(position));
        let peers: Vec<_> = (0..count)
            .map(|i| format!("{}={}", name(i), url(i)))
            .collect();
        let peers = peers.join(",");
        let dir = tempfile::tempdir().unwrap();
        let node = |position: usize| {
            let data_dir = dir.path().join(name(position));
            let mut arguments: Vec<String> = [
                "--node-id",
                &name(position),
                "--listen",
                &format!("127.0.0.1:{}", ports.at(position)),
                "--peers",
                &peers,
                "--data-dir",
                data_dir.to_str().unwrap(),
            ]
            .map(str::to_owned)
            .to_vec();
            arguments.extend(
                flags
                    .iter()
                    .map(|flag| (*flag).to_owned())
                    .chain(global_flags()),
            );
            Node {
                name: name(position),
                port: ports.at(position),
                log_file: dir.path().join(format!("{}.log", name(position))),
                data_dir,
                process: None,
                token: None,
                arguments,
                environment: Vec::new(),
                wrapper: Vec::new(),
            }
        };
        Self {
            nodes: (0..count).map(node).collect(),
            ports,
            dir,
        }
    }

    /// Adds a node with an empty disk after the last node, without starting it. The node looks for
    /// the cluster at the nodes in `via`.
    pub fn add_joiner(&mut self, via: &[usize], flags: &[&str]) -> usize {
        let urls: Vec<_> = via
            .iter()
            .map(|at| format!("http://127.0.0.1:{}", self.nodes[*at].port))
            .collect();
        self.add_joiner_with_urls(&urls.join(","), flags)
    }

    /// Like `add_joiner`, but takes the value of `--join`.
    pub fn add_joiner_with_urls(&mut self, urls: &str, flags: &[&str]) -> usize {
        let position = self.nodes.len();
        let name = format!("node{}", position + 1);
        let port = self.ports.at(position);
        let data_dir = self.dir.path().join(&name);
        let mut arguments: Vec<String> = [
            "--node-id",
            &name,
            "--listen",
            &format!("127.0.0.1:{port}"),
            "--join",
            urls,
            "--data-dir",
            data_dir.to_str().unwrap(),
        ]
        .map(str::to_owned)
        .to_vec();
        arguments.extend(
            flags
                .iter()
                .map(|flag| (*flag).to_owned())
                .chain(global_flags()),
        );
        self.nodes.push(Node {
            log_file: self.dir.path().join(format!("{name}.log")),
            name,
            port,
            data_dir,
            process: None,
            token: None,
            arguments,
            environment: Vec::new(),
            wrapper: Vec::new(),
        });
        position
    }

    /// Creates nodes that get all their settings from these variables, like the nodes of the
    /// legacy Python program. Does not start the nodes.
    pub fn from_environments(ports: Ports, nodes: Vec<(u16, Vec<(String, String)>)>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let nodes = nodes.into_iter().map(|(port, environment)| {
            let name = environment
                .iter()
                .find(|(name, _)| name == "NODE_ID")
                .unwrap()
                .1
                .clone();
            Node {
                port,
                data_dir: dir.path().join("bitacora-data").join(&name),
                log_file: dir.path().join(format!("{name}.log")),
                process: None,
                token: None,
                arguments: Vec::new(),
                environment,
                wrapper: Vec::new(),
                name,
            }
        });
        Self {
            nodes: nodes.collect(),
            ports,
            dir,
        }
    }

    /// Sets environment variables for all nodes. Call this before the nodes start.
    pub fn set_environment(&mut self, variables: &[(&str, &str)]) {
        for node in &mut self.nodes {
            let owned = variables.iter().map(|(name, value)| (*name, *value));
            let owned = owned.map(|(name, value)| (name.to_owned(), value.to_owned()));
            node.environment.extend(owned);
        }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.process.is_some())
    }

    /// The node that leads a majority now, if there is one.
    pub fn find_leader(&self) -> Option<usize> {
        let leader_term = |node: &Node| {
            let heartbeat = node.try_heartbeat()?;
            (heartbeat["role"] == "leader" && node.is_ready())
                .then(|| heartbeat["term"].as_u64().unwrap())
        };
        let runs = |position: &usize| self.nodes[*position].process.is_some();
        let terms = (0..self.nodes.len())
            .filter(runs)
            .map(|at| (leader_term(&self.nodes[at]), at));
        terms
            .filter_map(|(term, at)| Some((term?, at)))
            .max()
            .map(|(_, at)| at)
    }

    pub fn leader(&self) -> usize {
        eventually("a node leads a majority", WAIT_TIMEOUT, || {
            self.find_leader()
        })
    }

    pub fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        (0..self.nodes.len())
            .filter(|position| *position != leader)
            .collect()
    }

    pub fn wait_until_ready(&self) {
        for node in self.running() {
            eventually(&format!("{} is ready", node.name), WAIT_TIMEOUT, || {
                node.is_ready().then_some(())
            });
        }
    }

    /// Waits until all running nodes have applied the same entries. Returns the index and the state
    /// hash.
    pub fn wait_all_caught_up(&self) -> (u64, String) {
        eventually("all nodes have the same state", WAIT_TIMEOUT, || {
            let beats: Option<Vec<Json>> = self.running().map(Node::try_heartbeat).collect();
            let states = beats?.into_iter().map(|beat| {
                let index = beat["applied_index"].as_u64()?;
                let same = beat["commit_index"].as_u64() == Some(index);
                same.then(|| (index, beat["state_hash"].as_str().unwrap().to_owned()))
            });
            let states: Vec<_> = states.collect::<Option<_>>()?;
            let first = states.first()?.clone();
            states.iter().all(|state| *state == first).then_some(first)
        })
    }

    /// The leader and the term, if all nodes report the same.
    pub fn agreed_leadership(&self) -> Option<Leadership> {
        let beats: Option<Vec<_>> = self.nodes.iter().map(Node::try_heartbeat).collect();
        let beats = beats?;
        let term = beats[0]["term"].as_u64()?;
        let leader = beats[0]["leader"].as_str()?;
        let same = |beat: &Json| beat["term"] == term && beat["leader"] == leader;
        let leader = self.nodes.iter().position(|node| node.name == leader)?;
        (beats.iter().all(same) && beats[leader]["role"] == "leader").then_some(())?;
        Some(Leadership { leader, term })
    }

    /// Waits until all nodes report the same leader and have applied every entry that was committed
    /// at the time of this call.
    pub fn wait_until_all_follow(&self, timeout: Duration) -> Leadership {
        let index = |node: &Node, name: &str| node.try_heartbeat()?[name].as_u64();
        let goal = eventually("a node responds", timeout, || {
            self.nodes
                .iter()
                .filter_map(|node| index(node, "commit_index"))
                .max()
        });
        eventually(
            "all nodes follow one leader and have caught up",
            timeout,
            || {
                let is_caught_up = |node: &Node| index(node, "applied_index") >= Some(goal);
                let leadership = self.agreed_leadership()?;
                if self.nodes.iter().all(is_caught_up) {
                    Some(leadership)
                } else {
                    None
                }
            },
        )
    }

    pub fn wait_for_majority(&self) {
        self.leader();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            let text = node.log_text();
            let lines: Vec<_> = text.lines().collect();
            eprintln!(
                "--- the last lines of {} (port {}) ---",
                node.name, node.port
            );
            for line in lines.iter().skip(lines.len().saturating_sub(25)) {
                eprintln!("{line}");
            }
        }
    }
}
