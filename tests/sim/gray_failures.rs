//! Liveness: under a fault that never heals, writes succeed within a bound that follows from the
//! injected delays, as long as a majority can work together.
//!
//! Each run ends with one such fault, on a new cluster. Among other faults, no bound would hold.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use bitacora_os::fake::TearPolicy;

use bitacora_types::{Key, Value};
use bytes::Bytes;
use futures_util::future::select_all;
use rand::RngExt;
use rand::seq::SliceRandom;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::net::{EXTERNAL, LinkFault, Net};
use crate::run::Simulation;

const VALUE_BYTES: usize = 1000;
/// Two failed probes of the leader, or some comparisons of hashes.
const DETECTION: Duration = Duration::from_secs(10);
pub const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

pub type Checked = Result<(), String>;

pub fn ensure(holds: bool, violation: &str) -> Checked {
    if holds {
        Ok(())
    } else {
        Err(violation.to_owned())
    }
}

/// The status of the response; 0 if there is none.
pub async fn send(net: &Net, at: usize, method: &str, target: &str, body: String) -> u16 {
    let request = Request::builder()
        .method(method)
        .uri(target)
        .header("content-length", body.len());
    let exchange = net.exchange((EXTERNAL, at), request.body(Bytes::from(body)).unwrap());
    timeout(Duration::from_mins(1), exchange)
        .await
        .ok()
        .and_then(Result::ok)
        .map_or(0, |response| response.status)
}

impl Simulation {
    /// A new cluster without faults, its leader and its followers.
    pub async fn start_healthy_cluster(&self) -> (Self, usize, Vec<usize>) {
        let mut plan = self.plan.without_faults();
        // The seed chooses the fault, and must not choose this with it.
        plan.is_legacy_mode = plan.seed.is_multiple_of(3);
        if plan.seed % 5 == 4 {
            plan.snapshot_entries = 25;
            plan.keep_bytes = 0;
        }
        let mut run = Self::new(Arc::new(plan));
        run.bootstrap().await;
        run.wait_until(Duration::from_secs(3), |_| false).await;
        run.wait_until(SETUP_TIMEOUT, |run| run.converged_members().is_some())
            .await;
        let leader = run.leader().unwrap_or_default();
        let mut others: Vec<_> = (0..run.plan.initial_members)
            .filter(|at| *at != leader)
            .collect();
        others.shuffle(&mut run.random);
        (run, leader, others)
    }

    /// A follower that hears late from its leader serves no stale read, also while an earlier read
    /// waits for its read index.
    pub async fn check_overlapping_reads(&mut self) {
        let (mut run, leader, others) = self.start_healthy_cluster().await;
        let net = run.net.clone();
        let follower = others[0];
        let delay = self.plan.election / 4;
        net.degrade_links([(leader, follower)], LinkFault::Delay(delay));
        for round in 1..=4 {
            let key = format!("/v1/kv/overlap{round}");
            let write_and_read = async {
                sleep(delay * round / 8).await;
                let written = send(&net, leader, "PUT", &key, "1".to_owned()).await;
                (written, run.get(follower, &key).await)
            };
            match tokio::join!(run.get(follower, &key), write_and_read).1 {
                (200, 200) => self.net.count("overlapping reads"),
                (200, 404) => self.report_violation("a read misses an acknowledged write".into()),
                _ => {}
            }
        }
        run.kill_nodes(&[&others[..], &[leader]].concat()).await;
        self.net
            .record_event(&format!("overlapping reads: {:?}", net.digest()));
        run.violations()
            .into_iter()
            .for_each(|violation| self.report_violation(violation));
    }

    pub async fn check_gray_failure(&mut self) {
        let (mut run, leader, others) = self.start_healthy_cluster().await;
        let (name, result) = match self.plan.seed % 5 {
            0 => (
                "liveness: slow disks",
                run.slow_disks(leader, &others).await,
            ),
            1 => ("liveness: thin link", run.thin_link(leader, &others).await),
            2 => (
                "liveness: one way links",
                run.one_way_links(leader, &others).await,
            ),
            3 => (
                "liveness: loss by size",
                run.loss_by_size(leader, &others).await,
            ),
            _ => (
                "liveness: corrupt state",
                run.corrupt_state(leader, &others).await,
            ),
        };
        self.finish_check(name, run, result).await;
    }

    /// Stops the cluster of a check, and reports its violations.
    pub async fn finish_check(&mut self, name: &'static str, mut run: Self, result: Checked) {
        run.kill_nodes(&Vec::from_iter(0..run.hosts.len())).await;
        self.net.count(name);
        self.net
            .record_event(&format!("{name}: {:?}", run.net.digest()));
        for violation in result.err().into_iter().chain(run.violations()) {
            self.report_violation(format!("{name}: {violation}"));
        }
    }

    async fn kill_nodes(&mut self, nodes: &[usize]) {
        for at in nodes {
            self.kill_node(*at, TearPolicy::Everything).await;
        }
    }

    fn election_timeout_max(&self) -> Duration {
        self.plan.election * 2
    }

    /// The old leader's lease, an election timeout, and two split votes or refused candidates.
    pub fn failover_bound(&self) -> Duration {
        self.election_timeout_max() * 7
    }

    async fn put(&self, at: usize, value: &str) -> u16 {
        send(&self.net, at, "PUT", "/v1/kv/account", value.to_owned()).await
    }

    async fn get(&self, at: usize, target: &str) -> u16 {
        send(&self.net, at, "GET", target, String::new()).await
    }

    /// Writes through all these nodes, until one succeeds.
    pub async fn expect_write(&mut self, nodes: &[usize], bound: Duration) -> Checked {
        let target = format!("/v1/kv/alive?timeout={}ms", (bound / 4).as_millis());
        let write = |&at: &usize| {
            let net = self.net.clone();
            let target = target.clone();
            Box::pin(async move {
                while send(&net, at, "PUT", &target, "1".to_owned()).await != 200 {
                    sleep(Duration::from_millis(100)).await;
                }
            })
        };
        // Both branches are cancel-safe: no event is scheduled.
        tokio::select! {
            _ = select_all(nodes.iter().map(write)) => Ok(()),
            _ = self.wait_until(bound, |_| false) => Err(format!("no write within {bound:?}")),
        }
    }

    async fn slow_disks(&mut self, leader: usize, others: &[usize]) -> Checked {
        let sync_us = self.random.random_range(300_000..4_000_000);
        let min_us = if self.random.random() {
            sync_us
        } else {
            sync_us / 4
        };
        self.hosts
            .iter()
            .for_each(|host| host.disk_latency.set((min_us, sync_us)));
        let tear = if self.random.random() {
            TearPolicy::Everything
        } else {
            TearPolicy::Nothing
        };
        self.kill_node(leader, tear).await;
        // Three elections with two syncs and a backoff of four each.
        self.expect_write(
            others,
            self.failover_bound() + Duration::from_micros(sync_us) * 18,
        )
        .await
    }

    /// The majority needs a follower that is behind a thin link, and lacks many entries.
    async fn thin_link(&mut self, leader: usize, others: &[usize]) -> Checked {
        const VALUES: usize = 300;
        let behind = others[0];
        let rate = self.random.random_range(10_000..20_000);
        self.kill_nodes(&[behind]).await;
        for _ in 0..VALUES {
            ensure(
                self.put(leader, &"x".repeat(VALUE_BYTES)).await == 200,
                "a write failed",
            )?;
        }
        self.net.degrade_links(
            (0..self.hosts.len()).map(|at| (at, behind)),
            LinkFault::Thin(rate),
        );
        self.start_node(behind);
        self.kill_nodes(&others[others.len() / 2..]).await;
        let transfer = Duration::from_secs((VALUES * VALUE_BYTES) as u64) / rate;
        self.expect_write(&[leader], self.failover_bound() + transfer * 3 / 2)
            .await
    }

    async fn one_way_links(&mut self, leader: usize, others: &[usize]) -> Checked {
        self.net
            .degrade_links([(others[0], leader)], LinkFault::NoRequests);
        self.wait_until(DETECTION + self.election_timeout_max(), |_| false)
            .await;
        ensure(
            self.get(others[0], "/readyz").await == 503,
            "a node that cannot serve is ready",
        )?;
        ensure(
            self.get(others[1], "/readyz").await == 200,
            "a node that serves is not ready",
        )?;
        ensure(
            self.leader() == Some(leader),
            "one follower has deposed the leader",
        )?;
        self.net
            .degrade_links(others.iter().map(|at| (*at, leader)), LinkFault::NoRequests);
        self.expect_write(others, DETECTION + self.failover_bound())
            .await
    }

    async fn loss_by_size(&mut self, leader: usize, others: &[usize]) -> Checked {
        // A minority may still get the entries.
        let blocked = &others[self.random.random_range(0..others.len() / 2)..];
        let fault = LinkFault::MaxSize(VALUE_BYTES);
        self.net
            .degrade_links(blocked.iter().map(|at| (leader, *at)), fault);
        ensure(
            self.put(leader, &"x".repeat(VALUE_BYTES)).await != 200,
            "the fault has no effect",
        )?;
        // Two transfers stall first.
        self.expect_write(
            others,
            self.election_timeout_max() * 5 + self.failover_bound(),
        )
        .await?;
        let leads_again = self
            .wait_until(DETECTION, |run| run.leader() == Some(leader))
            .await;
        ensure(!leads_again, "the leader that could not commit leads again")
    }

    pub fn tamper_with_account(&self, victims: &[usize], value: i64) {
        for at in victims {
            self.checks.on_state_corrupted(*at);
            let key = Key::new("account").unwrap();
            let raft = self.consensus(*at).unwrap().raft;
            raft.tamper(|state| state.corrupt_value(&key, Value::from(value)));
        }
    }

    /// Changes a value in memory. In half of the cases the fault is transient, but has decided a
    /// transaction on another key. Only the hashes show that.
    async fn corrupt(&mut self, victims: &[usize], via: usize) -> Checked {
        ensure(self.put(via, "1000").await == 200, "a write failed")?;
        self.wait_until(Duration::from_secs(1), |_| false).await;
        self.tamper_with_account(victims, 9000);
        if self.random.random() {
            let set = |key, value| json!([{"key": key, "value": value}]);
            let then = set("audit", "passed");
            let otherwise = set("audit", "failed");
            let txn = json!({"if": set("account", "1000"), "then": then, "else": otherwise});
            let status = send(&self.net, via, "POST", "/v1/txn", txn.to_string()).await;
            ensure(status != 400, "the transaction is not valid")?;
            let next = |run: &Self, at| run.consensus(at).unwrap().raft.view().next_index();
            let end = next(self, via).max(next(self, self.leader().unwrap_or(via)));
            self.wait_until(DETECTION, |run| {
                victims.iter().all(|at| next(run, *at) >= end)
            })
            .await;
            self.tamper_with_account(victims, 1000);
        }
        for at in victims {
            let knows = |run: &Self| {
                run.consensus(*at)
                    .unwrap()
                    .raft
                    .divergence()
                    .describe()
                    .is_some()
            };
            ensure(
                self.wait_until(DETECTION, knows).await,
                "the corruption was not noticed",
            )?;
        }
        Ok(())
    }

    async fn expect_data_kept(&mut self, at: usize, why: &str) -> Checked {
        let id = self.raft_id(at);
        let has_rejoined = self
            .wait_until(DETECTION * 2, |run| run.raft_id(at) != id)
            .await;
        ensure(
            !has_rejoined,
            &format!("a node has discarded its data {why}"),
        )
    }

    async fn corrupt_state(&mut self, leader: usize, others: &[usize]) -> Checked {
        let (majority, minority) = others.split_at(others.len() / 2);
        let mut victims = [majority, &[leader]].concat();
        victims.shuffle(&mut self.random);
        let intact = victims.pop().unwrap();
        victims.truncate(2);
        let old_ids: Vec<_> = victims
            .iter()
            .map(|at| self.raft_id(*at).unwrap())
            .collect();
        self.kill_nodes(minority).await;
        self.corrupt(&victims, intact).await?;
        self.expect_data_kept(victims[0], "without a majority")
            .await?;
        // The returning nodes may now get a snapshot, which must not have the wrong state.
        for _ in 0..self.plan.snapshot_entries * 2 {
            self.expect_write(&[intact], self.failover_bound()).await?;
        }
        self.wait_until(Duration::from_secs(1), |_| false).await;

        minority.iter().for_each(|at| self.start_node(*at));
        let deadline = Instant::now() + SETUP_TIMEOUT * 2;
        loop {
            self.tick().await;
            let status = self.status(intact).unwrap();
            let voting = victims
                .iter()
                .zip(&old_ids)
                .filter(|victim| status.member(*victim.1).is_some());
            let away = voting
                .clone()
                .filter(|(at, id)| self.raft_id(**at) != Some(**id));
            ensure(away.count() <= 1, "two nodes rejoin at once")?;
            if voting.count() == 0 && self.converged_members().is_some() {
                break;
            }
            ensure(Instant::now() < deadline, "a corrupt node has not rejoined")?;
        }

        self.corrupt(&victims[..1], intact).await?;
        self.expect_data_kept(victims[0], "for the second time")
            .await?;
        let read = self
            .get(victims[0], "/v1/kv/account?consistency=stale")
            .await;
        ensure(read == 503, "a corrupt node serves its data")?;
        self.expect_write(&[intact], self.failover_bound()).await
    }
}
