//! Followers have a health problem, and their leader restarts. Afterwards a node that can serve
//! leads, and writes succeed within the bound of an ordinary failover.
//!
//! Each run has one of these cases, on a new cluster.

use std::sync::Arc;
use std::time::Duration;

use bitacora_api_types::HealthProblem;
use bitacora_config::MEMORY_MIN_BYTES;
use bitacora_os::fake::TearPolicy;
use serde_json::json;

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure, send};
use crate::net::LinkFault;
use crate::run::{ScheduledEvent, Simulation};

const SNAPSHOT_ENTRIES: u64 = 25;
/// The longest time for which the simulator leaves a node stopped.
const DOWNTIME: Duration = Duration::from_secs(2);
/// A leader polls its followers once a second, and checks its own health four times as often.
const POLL_DELAY: Duration = Duration::from_secs(3);

/// Which followers have the problem.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    One,
    All,
}

/// How the leader ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restart {
    /// It transfers leadership, as in a rolling upgrade.
    Stop,
    /// The followers elect the next leader.
    Crash,
}

pub struct Case {
    /// The name of its counter.
    pub name: &'static str,
    problem: HealthProblem,
    scope: Scope,
}

const fn case(name: &'static str, problem: HealthProblem, scope: Scope) -> Case {
    Case {
        name,
        problem,
        scope,
    }
}

/// Their number is odd, so that each case meets both kinds of restart.
#[rustfmt::skip]
pub const CASES: [Case; 17] = [
    case("illness: apply needs repair", HealthProblem::ApplyNeedsRepair, Scope::One),
    case("illness: apply needs repair on all", HealthProblem::ApplyNeedsRepair, Scope::All),
    case("illness: apply needs space", HealthProblem::ApplyNeedsSpace, Scope::One),
    case("illness: state diverged", HealthProblem::StateDiverged, Scope::One),
    case("illness: rejoining", HealthProblem::Rejoining, Scope::One),
    case("illness: entries lost", HealthProblem::EntriesLost, Scope::One),
    case("illness: disk unconfirmed", HealthProblem::DiskUnconfirmed, Scope::One),
    case("illness: disk failed", HealthProblem::DiskFailed, Scope::One),
    case("illness: disk full", HealthProblem::DiskFull, Scope::One),
    case("illness: disk full on all", HealthProblem::DiskFull, Scope::All),
    case("illness: disk low", HealthProblem::DiskLow, Scope::One),
    case("illness: disk low on all", HealthProblem::DiskLow, Scope::All),
    case("illness: leader unreachable", HealthProblem::LeaderUnreachable, Scope::One),
    case("illness: memory high", HealthProblem::MemoryHigh, Scope::One),
    case("illness: memory high on all", HealthProblem::MemoryHigh, Scope::All),
    case("illness: stopping", HealthProblem::Stopping, Scope::One),
    case("illness: stopping on all", HealthProblem::Stopping, Scope::All),
];

impl Simulation {
    pub async fn check_illness(&mut self) {
        let seed = self.plan.seed;
        let case = &CASES[seed as usize % CASES.len()];
        let restart = if seed.is_multiple_of(2) {
            Restart::Stop
        } else {
            Restart::Crash
        };
        let mut plan = self.plan.without_faults();
        plan.snapshot_entries = SNAPSHOT_ENTRIES;
        plan.keep_bytes = 0;
        let mut run = Self::new(Arc::new(plan));
        run.bootstrap().await;
        let result = run.restart_leader_beside_illness(case, restart).await;
        self.finish_check(case.name, run, result).await;
    }

    async fn restart_leader_beside_illness(&mut self, case: &Case, restart: Restart) -> Checked {
        self.wait_until(POLL_DELAY, |_| false).await;
        self.converge().await?;
        let leader = self.leader().unwrap();
        let nodes: Vec<_> = (0..self.plan.initial_members).collect();
        let followers: Vec<_> = nodes.iter().copied().filter(|at| *at != leader).collect();
        // Among equals, a leader prefers the first follower, and that one campaigns first.
        let victims = match case.scope {
            Scope::One => &followers[..1],
            Scope::All => &followers[..],
        };
        self.cause(case.problem, victims, leader).await?;

        let term = self.status(leader).unwrap().term;
        match restart {
            Restart::Stop => self.hosts[leader].process.as_mut().unwrap().request_stop(),
            Restart::Crash => {
                self.kill_node(leader, TearPolicy::Everything).await;
                self.schedule(DOWNTIME, ScheduledEvent::Start(leader));
            }
        }
        let bound = DOWNTIME + POLL_DELAY + self.failover_bound();
        let new_leader = |run: &Self| {
            run.leader()
                .filter(|at| run.status(*at).unwrap().term > term)
        };
        ensure(
            self.wait_until(bound, |run| new_leader(run).is_some())
                .await,
            "no node leads",
        )?;
        if restart == Restart::Stop && case.scope == Scope::One {
            let successor = new_leader(self).unwrap();
            ensure(
                !self.has_problem(successor, case.problem),
                "the leader has transferred leadership to the one unwell voter",
            )?;
        }

        let lacks_space = matches!(
            case.problem,
            HealthProblem::DiskFull | HealthProblem::DiskLow
        );
        if lacks_space && case.scope == Scope::All {
            return self.expect_ready(&nodes, bound).await;
        }
        self.expect_write(&nodes, bound).await
    }

    async fn converge(&mut self) -> Checked {
        let has_converged = |run: &Self| run.converged_members().is_some();
        ensure(
            self.wait_until(SETUP_TIMEOUT, has_converged).await,
            "no convergence",
        )
    }

    async fn expect_ready(&mut self, nodes: &[usize], bound: Duration) -> Checked {
        let is_ready = |run: &Self, at: usize| {
            let process = run.hosts[at].process.as_ref();
            let store = process.and_then(|process| process.internals.lock().unwrap().store.clone());
            store.is_some_and(|store| store.readiness().is_ok())
        };
        let are_ready = |run: &Self| nodes.iter().all(|at| is_ready(run, *at));
        ensure(
            self.wait_until(bound, are_ready).await,
            "a full disk keeps a node from being ready",
        )
    }

    fn has_problem(&self, at: usize, problem: HealthProblem) -> bool {
        self.consensus(at)
            .is_some_and(|consensus| consensus.health().has(problem))
    }

    /// Gives the victims a problem, and waits until they report it.
    async fn cause(&mut self, problem: HealthProblem, victims: &[usize], leader: usize) -> Checked {
        let victim = victims[0];
        match problem {
            HealthProblem::ApplyNeedsRepair => self.block_on_damaged_value(victims, leader).await?,
            HealthProblem::ApplyNeedsSpace => self.block_on_snapshot(victim, leader).await?,
            HealthProblem::StateDiverged | HealthProblem::Rejoining => {
                self.write(leader, "account", "1000").await?;
                self.converge().await?;
                self.tamper_with_account(victims, 9000);
            }
            HealthProblem::EntriesLost => self.roll_disk_back(victim, leader).await?,
            HealthProblem::DiskUnconfirmed => {
                let others = (0..self.hosts.len()).filter(|at| *at != victim);
                let links = others.flat_map(|at| [(at, victim), (victim, at)]);
                self.net.degrade_links(links, LinkFault::NoRequests);
                self.kill_node(victim, TearPolicy::Everything).await;
                self.start_node(victim);
            }
            HealthProblem::DiskFailed => {
                let disk = &self.hosts[victim].disk;
                disk.fail_at_call(disk.mutating_call_count());
                // The node exits at once, so it does not report the problem for long.
                return self.write(leader, "key", "1").await;
            }
            HealthProblem::DiskFull => self.leave_free(victims, 0),
            HealthProblem::DiskLow => self.leave_free(victims, 75),
            HealthProblem::LeaderUnreachable => {
                self.net
                    .degrade_links([(victim, leader)], LinkFault::NoRequests);
            }
            HealthProblem::MemoryHigh => {
                for at in victims {
                    let internals = &self.hosts[*at].process.as_ref().unwrap().internals;
                    internals.lock().unwrap().memory_bytes = MEMORY_MIN_BYTES / 100 * 77;
                }
            }
            HealthProblem::Stopping => {
                // Without a request to finish, the node is gone at once.
                for at in victims {
                    self.hosts[*at].process.as_mut().unwrap().request_stop();
                }
                return Ok(());
            }
            HealthProblem::DiskStalled | HealthProblem::Unknown => unreachable!("no case has it"),
        }
        let is_reported = |run: &Self| victims.iter().all(|at| run.has_problem(*at, problem));
        ensure(
            self.wait_until(SETUP_TIMEOUT, is_reported).await,
            "the problem is not reported",
        )
    }

    async fn write(&self, via: usize, key: &str, value: &str) -> Checked {
        let status = send(
            &self.net,
            via,
            "PUT",
            &format!("/v1/kv/{key}"),
            value.to_owned(),
        )
        .await;
        ensure(status == 200, "a write failed")
    }

    /// Writes until each node has made a snapshot, and has purged its log.
    async fn write_snapshots(&mut self, via: usize) -> Checked {
        for _ in 0..3 {
            for _ in 0..SNAPSHOT_ENTRIES * 2 {
                self.write(via, "filler", &"x".repeat(1000)).await?;
            }
            self.wait_until(Duration::from_secs(1), |_| false).await;
        }
        Ok(())
    }

    /// Leaves this many percent of their reserve free on the disks of the victims.
    fn leave_free(&self, victims: &[usize], percent: u64) {
        for at in victims {
            let reserve = self.consensus(*at).unwrap().disks.local_space().reserve;
            let disk = &self.hosts[*at].disk;
            disk.set_capacity(disk.used_bytes() + reserve / 100 * percent);
        }
    }

    /// An entry reads a value that is damaged on the victims, which cannot fetch it from a peer.
    async fn block_on_damaged_value(&mut self, victims: &[usize], leader: usize) -> Checked {
        self.write(leader, "damaged", &"x".repeat(1000)).await?;
        self.write_snapshots(leader).await?;
        for victim in victims {
            let links = (0..self.hosts.len()).map(|at| (*victim, at));
            self.net.degrade_links(links, LinkFault::NoRecords);
            let disk = &self.hosts[*victim].disk;
            for (path, length) in disk.file_lengths() {
                if path
                    .extension()
                    .is_some_and(|extension| extension == "values")
                {
                    for offset in (0..length).step_by(16) {
                        disk.flip_bits(&path, offset, 1).unwrap();
                    }
                }
            }
            self.consensus(*victim)
                .unwrap()
                .raft
                .storage()
                .set_cache_bytes(0);
        }
        let txn = json!({"then": [{"op": "get", "key": "damaged"}, {"op": "add", "key": "n"}]});
        let status = send(&self.net, leader, "POST", "/v1/txn", txn.to_string()).await;
        ensure(status == 200, "the transaction failed")
    }

    /// The victim needs a snapshot, and has no space for it.
    async fn block_on_snapshot(&mut self, victim: usize, leader: usize) -> Checked {
        self.net
            .degrade_links([(leader, victim)], LinkFault::NoRequests);
        self.write_snapshots(leader).await?;
        self.leave_free(&[victim], 0);
        self.net.heal();
        Ok(())
    }

    async fn roll_disk_back(&mut self, victim: usize, leader: usize) -> Checked {
        let old_copy = self.hosts[victim].disk.after_crash(TearPolicy::Nothing, 1);
        self.write(leader, "key", "1").await?;
        // The leader learns what the victim has acknowledged, and tells the others.
        self.wait_until(POLL_DELAY, |_| false).await;
        self.rolled_back = self.raft_id(victim);
        self.kill_node(victim, TearPolicy::Everything).await;
        self.checks.on_process_exit(victim, false);
        self.hosts[victim].disk = old_copy;
        self.start_node(victim);
        Ok(())
    }
}
