//! What a cluster says about itself is true, also with slow links and links that work one way: the
//! age of a stale read, and the failure tolerance.

use std::time::Duration;

use axum::http::Request;
use bitacora_os::fake::TearPolicy;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::gray_failures::{Checked, ensure, send};
use crate::net::{EXTERNAL, LinkFault, Net, SimResponse};
use crate::run::Simulation;

const WRITES: usize = 60;
const PAUSE: Duration = Duration::from_millis(50);
/// Two tests of a link with their pauses and timeouts, and the rounds of the poll between them.
const SOME_ROUNDS: Duration = Duration::from_secs(12);

async fn get(net: &Net, at: usize, target: &str) -> Option<SimResponse> {
    let exchange = net.exchange(
        (EXTERNAL, at),
        Request::get(target).body(Bytes::new()).unwrap(),
    );
    let response = timeout(Duration::from_secs(1), exchange).await.ok()?.ok()?;
    (response.status == 200).then_some(response)
}

/// The counter that a node has, and the moment at which it claims that this was the newest value.
async fn read_stale(net: &Net, at: usize) -> Option<(usize, Instant)> {
    let asked = Instant::now();
    let response = get(net, at, "/v1/kv/n?consistency=stale").await?;
    let age = response.headers.get("bitacora-staleness-ms")?;
    let age = Duration::from_millis(age.to_str().unwrap().parse().unwrap());
    // The header is rounded down, and the clock of a node may be slow.
    let age = age + age / 1000 + Duration::from_millis(1);
    let value = str::from_utf8(&response.body).unwrap().parse().unwrap();
    Some((value, asked.checked_sub(age)?))
}

impl Simulation {
    pub async fn check_stale_reads(&mut self) {
        let (mut run, leader, others) = self.start_healthy_cluster().await;
        let result = run.read_behind_slow_links(leader, &others).await;
        let checked = run.net.counts().get("stale_ages_checked").copied();
        self.net
            .count_many("stale_ages_checked", checked.unwrap_or_default());
        self.finish_check("stale reads", run, result).await;
    }

    async fn read_behind_slow_links(&mut self, leader: usize, others: &[usize]) -> Checked {
        let nodes = [others, &[leader]].concat();
        let step = self.random_duration(5, 60);
        let is_leader_deposed: bool = self.random.random();
        // When the first write of each value or a higher one was acknowledged.
        let mut acknowledged = Vec::new();
        for value in 0..WRITES {
            // The delay grows, so that messages keep arriving.
            let delay = LinkFault::Delay(step * u32::try_from(value).unwrap());
            self.net.degrade_links([(leader, others[0])], delay);
            if is_leader_deposed && value == WRITES / 2 {
                let links = others[1..].iter().map(|at| (leader, *at));
                self.net.degrade_links(links, LinkFault::NoRequests);
            }
            let target = "/v1/kv/n?timeout=500ms";
            if send(&self.net, others[1], "PUT", target, value.to_string()).await == 200 {
                acknowledged.resize(value + 1, Instant::now());
            }
            sleep(PAUSE).await;
            for at in &nodes {
                let Some((read, fresh_at)) = read_stale(&self.net, *at).await else {
                    continue;
                };
                self.net.count("stale_ages_checked");
                let replaced_at = acknowledged.get(read + 1);
                ensure(
                    replaced_at.is_none_or(|replaced_at| *replaced_at >= fresh_at),
                    &format!("a stale read is older than it says: {read} at node {at}"),
                )?;
            }
        }
        Ok(())
    }

    pub async fn check_tolerance(&mut self) {
        let (mut run, leader, others) = self.start_healthy_cluster().await;
        let nodes = [others.as_slice(), &[leader]].concat();
        for _ in 0..run.random.random_range(1..=others.len()) {
            let ends: Vec<_> = nodes.sample(&mut run.random, 2).copied().collect();
            let link = [(ends[0], ends[1])];
            match run.random.random_range(0..3) {
                0 => run.net.cut_links(link),
                1 => run.net.degrade_links(link, LinkFault::NoRequests),
                _ => {
                    let delay = LinkFault::Delay(run.plan.election / 4);
                    run.net.degrade_links(link, delay);
                }
            }
        }
        let mut result = Ok(());
        if let Some(leader) = run.leader_with_lasting_tolerance().await {
            self.net.count("tolerances_tried");
            let victim = if run.random.random() {
                leader
            } else {
                *nodes.choose(&mut run.random).unwrap()
            };
            run.kill_node(victim, TearPolicy::Everything).await;
            let survived = run.expect_write(&nodes, run.failover_bound() * 2).await;
            result = survived.map_err(|why| format!("a tolerated failure stops the writes: {why}"));
        } else {
            self.net.count("tolerances_denied");
        }
        self.finish_check("tolerances", run, result).await;
    }

    /// The leader, if it reports for some rounds that a failure is tolerated.
    async fn leader_with_lasting_tolerance(&mut self) -> Option<usize> {
        // The faults may cause an election first.
        self.wait_until(self.failover_bound(), |_| false).await;
        let leader = self.leader()?;
        let deadline = Instant::now() + SOME_ROUNDS;
        while Instant::now() < deadline {
            self.wait_until(Duration::from_secs(1), |_| false).await;
            let view = get(&self.net, leader, "/v1/cluster").await?;
            let view: Value = serde_json::from_slice(&view.body).unwrap();
            if view["fault_tolerance"].as_u64()? == 0 || self.leader() != Some(leader) {
                return None;
            }
        }
        Some(leader)
    }
}
