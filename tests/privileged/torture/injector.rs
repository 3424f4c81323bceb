//! Runs three nodes, injects each fault, and checks that it takes effect.

use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::clients::Clients;
use super::plan::{Fault, Partition, Role};
use crate::support::cluster::{Cluster, Node};
use crate::support::disk::{
    self, EXIT_DISK_FAILED, LoopDisk, MIB, PowerLoss, RESERVE_BYTES, Strace,
};
use crate::support::http::get;
use crate::support::netns::{Network, assert_packets_dropped};
use crate::support::{WAIT_TIMEOUT, eventually};

/// The time limit for the next acknowledged write, and for full recovery after the end of a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node hangs or is cut off: twice the longest wait for an election.
const FAULT_DURATION: Duration = Duration::from_secs(4);
/// The extra time of each sync. Longer than `slow_disk_threshold`.
const SLOW_SYNC: &str = "fdatasync:delay_enter=300000";
/// Short logs: nodes make snapshots all the time, and a node that was away for long gets one. The
/// logs keep some seconds of traffic, in case a reader of the log is delayed.
pub const SHORT_LOGS: [&str; 4] = ["--snapshot-entries", "500", "--log-keep-bytes", "300000"];

/// The fields are dropped in this order: processes, disks, network.
pub struct Injector {
    pub cluster: Cluster,
    disks: Vec<LoopDisk>,
    network: Network,
    _dir: TempDir,
}

/// How long a fault had an effect.
#[derive(Debug, Clone, Copy)]
pub struct RecoveryTimes {
    /// The time from the fault to the next acknowledged write. If no write can succeed during the
    /// fault, the time begins when the nodes are started again or the disks have space.
    pub next_ack: Duration,
    /// The time from the end of the fault until all nodes follow one leader and have all committed
    /// entries.
    pub recovered: Duration,
}

impl Injector {
    pub fn start(more: &[&str]) -> Self {
        let dir = disk::image_dir();
        disk::assert_power_loss_is_real(dir.path());
        let network = Network::new(3);
        let common = disk::flags();
        let flags: Vec<&str> = common
            .iter()
            .map(String::as_str)
            .chain(more.iter().copied())
            .collect();
        let mut cluster = Cluster::unstarted_on(&network, &flags);
        let mut disks = Vec::new();
        for node in &mut cluster.nodes {
            let disk = LoopDisk::create(dir.path(), &node.name);
            node.set_data_dir(&disk.data_dir());
            disks.push(disk);
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        Self {
            cluster,
            disks,
            network,
            _dir: dir,
        }
    }

    fn node_index(&self, role: Role) -> usize {
        role.node_index(self.cluster.leader())
    }

    /// Injects the fault, and waits for full recovery.
    pub fn inject(&mut self, fault: Fault, clients: &Clients) -> RecoveryTimes {
        let (started, ended) = match fault {
            Fault::PowerLoss(mode) => self.lose_power(mode, None, clients),
            Fault::PowerLossTwice(after) => {
                self.lose_power(PowerLoss::Sudden, Some(after), clients)
            }
            Fault::Kill(role) => self.kill(role, clients),
            Fault::LongOutage => self.long_outage(clients),
            Fault::Pause(role) => self.pause(role, clients),
            Fault::Partition(cut) => self.partition(cut, clients),
            Fault::FailingSync(role) => self.fail_sync(role, clients),
            Fault::SlowSync => self.slow_syncs(clients),
            Fault::FullDisks => self.fill_disks(clients),
        };
        let next_ack = next_ack(clients, started);
        self.cluster
            .wait_until_all_follow(RECOVERY_TIMEOUT.saturating_sub(ended.elapsed()));
        RecoveryTimes {
            next_ack,
            recovered: ended.elapsed(),
        }
    }

    /// Makes all disks report successful syncs without writing the data.
    pub fn fake_syncs(&self) -> Vec<Strace> {
        let leader = self.cluster.leader();
        let lie = |after| {
            let node = &self.cluster.nodes[Role::Follower(after).node_index(leader)];
            let lie = Strace::inject(node, "fdatasync:retval=0");
            lie.wait_until_injected();
            lie
        };
        // Change the leader last: no follower may know of more commits than the leader has on disk.
        [1, 2, 3].map(lie).into()
    }

    /// Cuts the power of all nodes. If `again` is set, cuts it again this long after the restart.
    fn lose_power(
        &mut self,
        mode: PowerLoss,
        again: Option<Duration>,
        clients: &Clients,
    ) -> (Instant, Instant) {
        clients.set_burst(true);
        disk::cut_power(&mut self.disks, mode);
        clients.set_burst(false);
        let start = self.power_on(mode);
        let Some(again) = again else {
            return (start, start);
        };
        std::thread::sleep(again);
        disk::cut_power(&mut self.disks, mode);
        let start = self.power_on(mode);
        (start, start)
    }

    /// Starts all nodes with the data that is left on their disks. Returns the start time.
    fn power_on(&mut self, after: PowerLoss) -> Instant {
        // Dropping a process kills it.
        self.cluster
            .nodes
            .iter_mut()
            .for_each(|node| node.process = None);
        self.disks.iter().for_each(|disk| disk.power_on(after));
        let start = Instant::now();
        self.cluster.nodes.iter_mut().for_each(Node::start);
        start
    }

    fn kill(&mut self, role: Role, clients: &Clients) -> (Instant, Instant) {
        let node_index = self.node_index(role);
        self.cluster.nodes[node_index].kill();
        let killed = Instant::now();
        next_ack(clients, killed);
        assert!(
            !self.cluster.nodes[node_index].is_live(),
            "it responds after kill -9"
        );
        let start = Instant::now();
        self.cluster.nodes[node_index].start();
        (killed, start)
    }

    fn long_outage(&mut self, clients: &Clients) -> (Instant, Instant) {
        let node_index = self.node_index(Role::Follower(1));
        let commit_index = self.cluster.nodes[node_index].heartbeat()["commit_index"]
            .as_u64()
            .unwrap();
        let before = installed_snapshots(&self.cluster.nodes[node_index]);
        self.cluster.nodes[node_index].kill();
        let killed = Instant::now();
        next_ack(clients, killed);
        // Entries that were in flight when the node died may have arrived.
        let other = &self.cluster.nodes[self.node_index(Role::Leader)];
        eventually("the leader trims its log", WAIT_TIMEOUT, || {
            (other.first_log_index() > commit_index + 100).then_some(())
        });
        let start = Instant::now();
        self.cluster.nodes[node_index].start();
        let node = &self.cluster.nodes[node_index];
        eventually("it gets a snapshot", RECOVERY_TIMEOUT, || {
            (installed_snapshots(node) > before).then_some(())
        });
        (killed, start)
    }

    fn pause(&mut self, role: Role, clients: &Clients) -> (Instant, Instant) {
        let node_index = self.node_index(role);
        self.cluster.nodes[node_index].pause();
        let paused = Instant::now();
        next_ack(clients, paused);
        wait_out_fault(paused);
        let probe = get("/livez").timeout(Duration::from_millis(200));
        let response = self.cluster.nodes[node_index].try_send(&probe);
        assert!(response.is_err(), "it responds while it is stopped");
        self.cluster.nodes[node_index].resume();
        (paused, Instant::now())
    }

    fn partition(&mut self, cut: Partition, clients: &Clients) -> (Instant, Instant) {
        let leader = self.node_index(Role::Leader);
        let followers = [1, 2].map(|after| Role::Follower(after).node_index(leader));
        match cut {
            Partition::Isolate(role) => self.network.isolate(role.node_index(leader)),
            Partition::LeaderInbound => followers
                .iter()
                .for_each(|at| self.network.cut(*at, leader)),
            Partition::LeaderOutbound => followers
                .iter()
                .for_each(|at| self.network.cut(leader, *at)),
            Partition::Bridge => self.network.cut_both(leader, followers[0]),
        }
        let cut = Instant::now();
        next_ack(clients, cut);
        wait_out_fault(cut);
        assert_packets_dropped(&self.network.heal());
        (cut, Instant::now())
    }

    fn fail_sync(&mut self, role: Role, clients: &Clients) -> (Instant, Instant) {
        let node_index = self.node_index(role);
        let node = &mut self.cluster.nodes[node_index];
        let strace = Strace::inject(node, "fdatasync:error=EIO:when=3");
        assert_eq!(
            node.wait_for_exit(RECOVERY_TIMEOUT),
            EXIT_DISK_FAILED,
            "the exit code after a failed sync"
        );
        let ended = Instant::now();
        strace.wait_until_injected();
        strace.detach();
        next_ack(clients, ended);
        let start = Instant::now();
        self.cluster.nodes[node_index].start();
        (ended, start)
    }

    fn slow_syncs(&mut self, clients: &Clients) -> (Instant, Instant) {
        let node_index = self.node_index(Role::Leader);
        let strace = Strace::inject(&self.cluster.nodes[node_index], SLOW_SYNC);
        strace.wait_until_injected();
        let slow = Instant::now();
        next_ack(clients, slow);
        wait_out_fault(slow);
        strace.detach();
        (slow, Instant::now())
    }

    fn fill_disks(&mut self, clients: &Clients) -> (Instant, Instant) {
        let refused = || {
            clients
                .shared
                .reasons()
                .get("disk_full")
                .copied()
                .unwrap_or(0)
        };
        let before = refused();
        self.disks
            .iter()
            .for_each(|disk| disk.fill(RESERVE_BYTES - 4 * MIB));
        eventually("writes are refused with 507", RECOVERY_TIMEOUT, || {
            (refused() > before + 50).then_some(())
        });
        self.disks.iter().for_each(LoopDisk::remove_ballast);
        let freed = Instant::now();
        (freed, freed)
    }
}

/// Returns how many snapshots from other nodes this node has installed.
fn installed_snapshots(node: &Node) -> usize {
    node.log_text().matches("snapshot_installed").count()
}

fn next_ack(clients: &Clients, since: Instant) -> Duration {
    eventually("writes continue", RECOVERY_TIMEOUT, || {
        clients.shared.next_ack(since)
    })
}

/// Sleeps until the fault has lasted long enough.
fn wait_out_fault(started: Instant) {
    std::thread::sleep(FAULT_DURATION.saturating_sub(started.elapsed()));
}
