//! A separate network for each test: nodes in network namespaces, connected by a switch. Tests can
//! cut the connections.
//!
//! Nothing is visible outside: the machine's own namespace gets no name, address, bridge or rule. A
//! namespace exists as long as a thread of this process or a node runs in it, and the nodes exit
//! with this process. The kernel therefore removes everything at the end, even after a panic or
//! `kill -9`. Suites can run at the same time.
//!
//! Clients connect to the loopback interface of a node's namespace, which no cut affects. A cut
//! drops packets at the receiver, so both sides see silence, never a reset.
//!
//! Needs root, `unshare` and `nsenter` (util-linux), `ip` (iproute2) and `iptables`.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};

use super::{WAIT_TIMEOUT, eventually, http};

const REQUIREMENTS: &str = "needs root, unshare (util-linux), ip (iproute2) and iptables";

type Job = Box<dyn FnOnce() + Send>;

/// A network namespace, and a thread that runs in the namespace.
pub struct Namespace {
    jobs: Mutex<Sender<Job>>,
    /// The path that other programs use to enter the namespace.
    path: PathBuf,
    /// The thread id, for `ip link set … netns`.
    thread: String,
}

impl Namespace {
    pub fn new() -> Self {
        let (jobs, job_receiver) = channel::<Job>();
        let (entered, inside) = channel();
        let run = move || {
            enter_new_namespace();
            let thread = std::fs::read_link("/proc/thread-self").unwrap();
            entered.send(thread).unwrap();
            job_receiver.into_iter().for_each(|job| job());
        };
        std::thread::Builder::new()
            .name("namespace".to_owned())
            .spawn(run)
            .unwrap();
        let thread = inside
            .recv()
            .unwrap_or_else(|_| panic!("no network namespace: {REQUIREMENTS}"));
        let path = Path::new("/proc").join(&thread).join("ns/net");
        let thread = thread.file_name().unwrap().to_str().unwrap().to_owned();
        let namespace = Self {
            jobs: Mutex::new(jobs),
            path,
            thread,
        };
        namespace.run("ip link set lo up");
        namespace
    }

    /// Runs a function on the thread in the namespace.
    pub fn execute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (response, done) = channel();
        let job = Box::new(move || drop(response.send(job())));
        self.jobs.lock().unwrap().send(job).unwrap();
        done.recv().unwrap()
    }

    /// Runs a command in the namespace and returns its output.
    pub fn run(&self, line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let output = self.execute(move || Command::new(&words[0]).args(&words[1..]).output());
        let output = output.unwrap_or_else(|error| panic!("{line}: {error}: {REQUIREMENTS}"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {stderr}: {REQUIREMENTS}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn connect(&self, port: u16) -> std::io::Result<TcpStream> {
        self.execute(move || http::connect(port))
    }
}

/// Moves the calling thread into a new namespace. `unshare` creates the namespace, and this process
/// only enters it.
fn enter_new_namespace() {
    let mut unshare = Command::new("unshare");
    // `cat` exits when its input is closed: at the end of this function, or with this process.
    unshare
        .args(["--net", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null());
    let mut unshare = unshare
        .spawn()
        .unwrap_or_else(|error| panic!("unshare: {error}: {REQUIREMENTS}"));
    let theirs = format!("/proc/{}/ns/net", unshare.id());
    let ours = std::fs::read_link("/proc/self/ns/net").unwrap();
    let namespace = eventually("unshare creates a network namespace", WAIT_TIMEOUT, || {
        let exit_status = unshare.try_wait().unwrap();
        assert!(
            exit_status.is_none(),
            "unshare --net: {}: {REQUIREMENTS}",
            exit_status.unwrap()
        );
        let new = std::fs::read_link(&theirs).ok()? != ours;
        new.then(|| File::open(&theirs).unwrap())
    });
    enter(&namespace);
    drop(unshare.stdin.take());
    unshare.wait().unwrap();
}

#[cfg(target_os = "linux")]
fn enter(namespace: &File) {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::os::fd::AsFd;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

#[cfg(not(target_os = "linux"))]
fn enter(_: &File) {
    panic!("only Linux has network namespaces");
}

/// Number of packets from one node to another that a cut has dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DroppedPackets {
    pub from: usize,
    pub to: usize,
    pub packets: u64,
}

/// Shows in one line what each cut dropped.
pub fn format_dropped(dropped: &[DroppedPackets]) -> String {
    let one = |cut: &DroppedPackets| format!("{}->{} {}", cut.from + 1, cut.to + 1, cut.packets);
    dropped.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Panics if there was no cut, or if a cut dropped nothing. If two nodes are cut in both
/// directions, one direction is enough, because one of the nodes may have sent nothing.
pub fn assert_packets_dropped(dropped: &[DroppedPackets]) {
    assert!(!dropped.is_empty(), "nothing was cut");
    for cut in dropped {
        let back = dropped
            .iter()
            .find(|back| (back.to, back.from) == (cut.from, cut.to));
        assert!(
            cut.packets + back.map_or(0, |back| back.packets) > 0,
            "{}",
            format_dropped(dropped)
        );
    }
}

/// Namespaces that are all connected to the same switch.
pub struct Network {
    nodes: Vec<Arc<Namespace>>,
    _switch: Namespace,
    expose: Mutex<Vec<u16>>,
}

impl Network {
    pub fn new(count: usize) -> Self {
        let switch = Namespace::new();
        // Without a spanning tree, a port forwards packets at once.
        switch.run("ip link add br0 type bridge stp_state 0 forward_delay 0");
        switch.run("ip link set br0 up");
        let nodes = (0..count).map(|node_index| {
            let node = Namespace::new();
            let veth = format!("node{node_index}");
            let address = address(node_index);
            let theirs = format!("peer name eth0 netns {}", node.thread);
            switch.run(&format!("ip link add {veth} type veth {theirs}"));
            switch.run(&format!("ip link set {veth} master br0 up"));
            node.run(&format!("ip addr add {address}/24 dev eth0"));
            node.run("ip link set eth0 up");
            // Run `iptables` now and not at the first cut, to see at once what the machine lacks.
            node.run("iptables -w -L INPUT -n");
            Arc::new(node)
        });
        Self {
            nodes: nodes.collect(),
            _switch: switch,
            expose: Mutex::default(),
        }
    }

    pub fn addresses(&self) -> Vec<String> {
        (0..self.nodes.len()).map(address).collect()
    }

    /// Lets the clients of this test connect to a port of a node.
    pub fn expose(&self, node_index: usize, port: u16) {
        let node = self.nodes[node_index].clone();
        http::set_connector(port, Some(Arc::new(move |port| node.connect(port))));
        self.expose.lock().unwrap().push(port);
    }

    /// Lets the clients of this test connect to an open port of a node over the network, from the
    /// namespace of the node `other`.
    pub fn expose_from(&self, other: usize, node_index: usize, port: u16) {
        let other = self.nodes[other].clone();
        let connect = move |port: u16| {
            let node = (address(node_index), port);
            other.execute(move || TcpStream::connect(node))
        };
        http::set_connector(port, Some(Arc::new(connect)));
    }

    /// The command prefix that runs a program in the node's namespace.
    pub fn wrapper(&self, node_index: usize) -> Vec<String> {
        vec![
            "nsenter".to_owned(),
            format!("--net={}", self.nodes[node_index].path.display()),
        ]
    }

    /// Drops everything that node `from` sends to node `to` from now on.
    pub fn cut(&self, from: usize, to: usize) {
        let from = address(from);
        self.nodes[to].run(&format!("iptables -w -A INPUT -s {from} -j DROP"));
    }

    /// Drops the attempts of node `from` to connect to node `to`. Open connections continue.
    pub fn drop_new_connections(&self, from: usize, to: usize) {
        let from = address(from);
        let rule = format!("iptables -w -A INPUT -s {from} -p tcp --syn -j DROP");
        self.nodes[to].run(&rule);
    }

    pub fn cut_both(&self, one: usize, other: usize) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Cuts both directions between this node and all others.
    pub fn isolate(&self, node: usize) {
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        others.for_each(|other| self.cut_both(node, other));
    }

    /// Removes all cuts and returns what each cut dropped.
    pub fn heal(&self) -> Vec<DroppedPackets> {
        let mut all = Vec::new();
        for (to, node) in self.nodes.iter().enumerate() {
            let rules = node.run("iptables -w -L INPUT -n -v -x");
            node.run("iptables -w -F INPUT");
            for from in 0..self.nodes.len() {
                let source = address(from);
                let words = |rule: &str| rule.split_whitespace().map(str::to_owned).collect();
                let rules = rules.lines().map(words).filter(|rule: &Vec<String>| {
                    rule.get(2).is_some_and(|target| target == "DROP") && rule.contains(&source)
                });
                let dropped = |rule: Vec<String>| DroppedPackets {
                    from,
                    to,
                    packets: rule[0].parse().unwrap(),
                };
                all.extend(rules.map(dropped));
            }
        }
        all
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.expose
            .lock()
            .unwrap()
            .iter()
            .for_each(|port| http::set_connector(*port, None));
    }
}

fn address(node_index: usize) -> String {
    format!("10.77.0.{}", node_index + 1)
}
