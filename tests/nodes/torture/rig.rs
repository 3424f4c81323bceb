//! Runs three nodes, injects each fault, and checks that it takes effect.

use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::clients::Clients;
use super::plan::{Cut, Fault, Role};
use crate::support::cluster::{Cluster, Node};
use crate::support::disk::{self, DISK_FAILED, LoopDisk, MIB, PowerLoss, RESERVE, Strace};
use crate::support::http::get;
use crate::support::netns::{Network, assert_felt};
use crate::support::{SOON, eventually};

/// The time limit for the next acknowledged write, and for full recovery after the end of a fault.
const BOUND: Duration = Duration::from_secs(10);
/// How long a node hangs or is cut off: twice the longest wait for an election.
const LASTS: Duration = Duration::from_secs(4);
/// The extra time of each sync. Longer than `slow_disk_handover_ms`.
const SLOW: &str = "fdatasync:delay_enter=300000";
/// Short logs: nodes make snapshots all the time, and a node that was away for long gets one. The
/// logs keep some seconds of traffic, in case a reader of the log is delayed.
pub const SHORT_LOGS: [&str; 4] = ["--snapshot-entries", "500", "--log-keep-entries", "2000"];

/// The fields are dropped in this order: processes, disks, network.
pub struct Rig {
    pub cluster: Cluster,
    disks: Vec<LoopDisk>,
    network: Network,
    _dir: TempDir,
}

/// How long a fault had an effect.
#[derive(Debug, Clone, Copy)]
pub struct Felt {
    /// The time from the fault to the next acknowledged write. If no write can succeed during the
    /// fault, the time begins when the nodes are started again or the disks have space.
    pub next_ack: Duration,
    /// The time from the end of the fault until all nodes follow one leader and have all committed
    /// entries.
    pub whole: Duration,
}

impl Rig {
    pub fn start(more: &[&str]) -> Self {
        let dir = disk::folder();
        disk::assert_power_loss_is_real(dir.path());
        let network = Network::of(3);
        let common = disk::flags();
        let flags: Vec<&str> =
            common.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let mut cluster = Cluster::planned_on(&network, &flags);
        let mut disks = Vec::new();
        for node in &mut cluster.nodes {
            let disk = LoopDisk::create(dir.path(), &node.name);
            node.set_data_dir(&disk.data_dir());
            disks.push(disk);
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        Self { cluster, disks, network, _dir: dir }
    }

    fn place(&self, role: Role) -> usize {
        role.place(self.cluster.leader())
    }

    /// Injects the fault, and waits for full recovery.
    pub fn play(&mut self, fault: Fault, clients: &Clients) -> Felt {
        let (began, ended) = match fault {
            Fault::PowerLoss(how) => self.lose_power(how, None, clients),
            Fault::PowerLossTwice(after) => {
                self.lose_power(PowerLoss::Sudden, Some(after), clients)
            }
            Fault::Kill(role) => self.kill(role, clients),
            Fault::LongAbsence => self.miss_too_much(clients),
            Fault::Pause(role) => self.pause(role, clients),
            Fault::Cut(cut) => self.cut(cut, clients),
            Fault::FailingSync(role) => self.fail_sync(role, clients),
            Fault::SlowSync => self.slow_syncs(clients),
            Fault::FullDisks => self.fill_disks(clients),
        };
        let next_ack = next_ack(clients, began);
        self.cluster.wait_until_all_follow(BOUND.saturating_sub(ended.elapsed()));
        Felt { next_ack, whole: ended.elapsed() }
    }

    /// Makes all disks report successful syncs without writing the data.
    pub fn let_disks_lie(&self) -> Vec<Strace> {
        let leader = self.cluster.leader();
        let lie = |after| {
            let node = &self.cluster.nodes[Role::Follower(after).place(leader)];
            let lie = Strace::inject(node, "fdatasync:retval=0");
            lie.wait_until_felt();
            lie
        };
        // Change the leader last: no follower may know of more commits than the leader has on disk.
        [1, 2, 3].map(lie).into()
    }

    /// Cuts the power of all nodes. If `again` is set, cuts it again this long after the restart.
    fn lose_power(
        &mut self,
        how: PowerLoss,
        again: Option<Duration>,
        clients: &Clients,
    ) -> (Instant, Instant) {
        clients.hurry(true);
        disk::cut_power(&mut self.disks, how);
        clients.hurry(false);
        let start = self.power_on(how);
        let Some(again) = again else { return (start, start) };
        std::thread::sleep(again);
        disk::cut_power(&mut self.disks, how);
        let start = self.power_on(how);
        (start, start)
    }

    /// Starts all nodes with the data that is left on their disks. Returns the start time.
    fn power_on(&mut self, after: PowerLoss) -> Instant {
        // Dropping a process kills it.
        self.cluster.nodes.iter_mut().for_each(|node| node.process = None);
        self.disks.iter().for_each(|disk| disk.power_on(after));
        let start = Instant::now();
        self.cluster.nodes.iter_mut().for_each(Node::start);
        start
    }

    fn kill(&mut self, role: Role, clients: &Clients) -> (Instant, Instant) {
        let place = self.place(role);
        self.cluster.nodes[place].kill();
        let killed = Instant::now();
        next_ack(clients, killed);
        assert!(!self.cluster.nodes[place].is_live(), "it responds after kill -9");
        let start = Instant::now();
        self.cluster.nodes[place].start();
        (killed, start)
    }

    fn miss_too_much(&mut self, clients: &Clients) -> (Instant, Instant) {
        let place = self.place(Role::Follower(1));
        let last = self.cluster.nodes[place].beat()["commit_index"].as_u64().unwrap();
        let before = snapshots(&self.cluster.nodes[place]);
        self.cluster.nodes[place].kill();
        let killed = Instant::now();
        next_ack(clients, killed);
        // Entries that were in flight when the node died may have arrived.
        let next = get(format!("/v1/log?from={}&limit=1", last + 100));
        let other = &self.cluster.nodes[self.place(Role::Leader)];
        eventually("the leader trims its log", SOON, || {
            (other.ask(&next).status == 410).then_some(())
        });
        let start = Instant::now();
        self.cluster.nodes[place].start();
        let node = &self.cluster.nodes[place];
        eventually("it gets a snapshot", BOUND, || (snapshots(node) > before).then_some(()));
        (killed, start)
    }

    fn pause(&mut self, role: Role, clients: &Clients) -> (Instant, Instant) {
        let place = self.place(role);
        self.cluster.nodes[place].pause();
        let paused = Instant::now();
        next_ack(clients, paused);
        last(paused);
        let question = get("/livez").within(Duration::from_millis(200));
        let answer = self.cluster.nodes[place].try_ask(&question);
        assert!(answer.is_err(), "it responds while it is stopped");
        self.cluster.nodes[place].resume();
        (paused, Instant::now())
    }

    fn cut(&mut self, cut: Cut, clients: &Clients) -> (Instant, Instant) {
        let leader = self.place(Role::Leader);
        let followers = [1, 2].map(|after| Role::Follower(after).place(leader));
        match cut {
            Cut::Off(role) => self.network.isolate(role.place(leader)),
            Cut::LeaderIsDeaf => followers.iter().for_each(|at| self.network.cut(*at, leader)),
            Cut::LeaderIsMute => followers.iter().for_each(|at| self.network.cut(leader, *at)),
            Cut::Bridge => self.network.cut_both(leader, followers[0]),
        }
        let cut = Instant::now();
        next_ack(clients, cut);
        last(cut);
        assert_felt(&self.network.heal());
        (cut, Instant::now())
    }

    fn fail_sync(&mut self, role: Role, clients: &Clients) -> (Instant, Instant) {
        let place = self.place(role);
        let node = &mut self.cluster.nodes[place];
        let strace = Strace::inject(node, "fdatasync:error=EIO:when=3");
        assert_eq!(node.wait_for_end(BOUND), DISK_FAILED, "the exit code after a failed sync");
        let ended = Instant::now();
        strace.wait_until_felt();
        strace.end();
        next_ack(clients, ended);
        let start = Instant::now();
        self.cluster.nodes[place].start();
        (ended, start)
    }

    fn slow_syncs(&mut self, clients: &Clients) -> (Instant, Instant) {
        let place = self.place(Role::Leader);
        let strace = Strace::inject(&self.cluster.nodes[place], SLOW);
        strace.wait_until_felt();
        let slow = Instant::now();
        next_ack(clients, slow);
        last(slow);
        strace.end();
        (slow, Instant::now())
    }

    fn fill_disks(&mut self, clients: &Clients) -> (Instant, Instant) {
        let refused = || clients.shared.reasons().get("disk_full").copied().unwrap_or(0);
        let before = refused();
        self.disks.iter().for_each(|disk| disk.fill(RESERVE - 4 * MIB));
        eventually("writes are refused with 507", BOUND, || {
            (refused() > before + 50).then_some(())
        });
        self.disks.iter().for_each(LoopDisk::make_room);
        let room = Instant::now();
        (room, room)
    }
}

/// Returns how many snapshots from other nodes this node has installed.
fn snapshots(node: &Node) -> usize {
    node.log_text().matches("snapshot_installed").count()
}

fn next_ack(clients: &Clients, since: Instant) -> Duration {
    eventually("writes continue", BOUND, || clients.shared.next_ack(since))
}

/// Sleeps until the fault has lasted long enough.
fn last(began: Instant) {
    std::thread::sleep(LASTS.saturating_sub(began.elapsed()));
}
