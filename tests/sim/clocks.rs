//! Ages like `at=30m` under a wrong clock, on a cluster of its own: the other workloads let all clocks
//! jump, so that no age has a right answer.

use std::sync::Arc;
use std::time::Duration;

use bitacora_os::fake::TearPolicy;
use bitacora_state::StateView;

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure, send};
use crate::plan::Plan;
use crate::run::Simulation;

const HOUR_MS: i64 = 3_600_000;
const WRITES_MAX: usize = 500;
/// A leader learns the clocks with one poll, and tells its followers with the next.
const TWO_POLLS: Duration = Duration::from_secs(3);

impl Simulation {
    pub async fn check_ages(&mut self) {
        let mut plan = self.plan.without_faults();
        plan.initial_members = 3;
        plan.snapshot_entries = 10;
        plan.history_max_bytes = 2000;
        let mut run = Self::new(Arc::new(plan));
        run.bootstrap().await;
        let result = run.read_with_wrong_clocks().await;
        self.finish_check("ages", run, result).await;
    }

    async fn read_with_wrong_clocks(&mut self) -> Checked {
        self.wait_until(SETUP_TIMEOUT, |run| run.converged_members().is_some())
            .await;
        let leader = self.leader().ok_or("no leader")?;
        let nodes = [0, 1, 2].map(|offset| (leader + offset) % 3);
        let follower = nodes[1];
        let status = send(
            &self.net,
            leader,
            "PUT",
            "/v1/kv/recent?acks=all",
            String::new(),
        )
        .await;
        ensure(status == 200, "the key was not written")?;
        self.wait_until(TWO_POLLS, |_| false).await;
        self.expect_reads(nodes, [200, 200, 200]).await?;

        self.hosts[follower].jump_clock(HOUR_MS);
        self.expect_reads(nodes, [200, 409, 200]).await?;
        self.wait_until(TWO_POLLS, |_| false).await;
        self.expect_reads(nodes, [200, 409, 200]).await?;
        self.restart_and_read(follower).await?;
        self.hosts[follower].jump_clock(-HOUR_MS);
        self.expect_reads(nodes, [200, 200, 200]).await?;
        self.wait_until(TWO_POLLS, |_| false).await;

        self.hosts[leader].jump_clock(HOUR_MS);
        self.wait_until(TWO_POLLS, |_| false).await;
        self.expect_reads(nodes, [409, 409, 409]).await?;
        self.hosts[leader].jump_clock(-HOUR_MS);
        self.wait_until(TWO_POLLS, |_| false).await;
        self.expect_reads(nodes, [200, 200, 200]).await?;
        self.cut_while_clocks_are_behind(leader).await?;
        self.elect_a_wrong_clock(leader, follower).await
    }

    /// The node is ready before the leader's first poll.
    async fn restart_and_read(&mut self, node: usize) -> Checked {
        self.kill_node(node, TearPolicy::Everything).await;
        self.start_node(node);
        self.wait_until(SETUP_TIMEOUT, |run| {
            run.status(node)
                .is_some_and(|status| status.leader.is_some())
        })
        .await;
        let status = send(&self.net, node, "GET", "/v1/kv/recent?at=1s", String::new()).await;
        ensure(
            status != 200,
            "a node with a wrong clock accepts an age after its start",
        )
    }

    async fn elect_a_wrong_clock(&mut self, leader: usize, follower: usize) -> Checked {
        self.hosts[follower].jump_clock(HOUR_MS);
        let to = format!(r#"{{"to":"{}"}}"#, Plan::name(follower));
        let status = send(&self.net, leader, "POST", "/v1/cluster/transfer", to).await;
        ensure(status == 200, &format!("the transfer gives {status}"))?;
        let status = send(
            &self.net,
            follower,
            "GET",
            "/v1/kv/recent?at=1s",
            String::new(),
        )
        .await;
        ensure(
            status == 409,
            &format!("a new leader with a wrong clock returns {status}"),
        )
    }

    /// The removed records have right times, which seem to be in the future during the cut.
    async fn cut_while_clocks_are_behind(&mut self, leader: usize) -> Checked {
        let consensus = self.consensus(leader).ok_or("the leader is down")?;
        let right_end = consensus.raft.with_state(StateView::next_index);
        self.hosts
            .iter()
            .for_each(|host| host.jump_clock(-2 * HOUR_MS));
        for _ in 0..WRITES_MAX {
            self.expect_write(&[leader], SETUP_TIMEOUT).await?;
            self.wait_until(Duration::from_millis(100), |_| false).await;
            if consensus.raft.with_state(StateView::cutoff).index > right_end {
                break;
            }
        }
        self.hosts
            .iter()
            .for_each(|host| host.jump_clock(2 * HOUR_MS));
        self.wait_until(TWO_POLLS, |_| false).await;
        let status = send(
            &self.net,
            leader,
            "GET",
            "/v1/kv/recent?at=30m",
            String::new(),
        )
        .await;
        ensure(
            status == 410,
            &format!("a time before the history gives {status}"),
        )
    }

    async fn expect_reads(&self, nodes: [usize; 3], statuses: [u16; 3]) -> Checked {
        for (node, expected) in nodes.into_iter().zip(statuses) {
            let status = send(&self.net, node, "GET", "/v1/kv/recent?at=1s", String::new()).await;
            ensure(
                status == expected,
                &format!("{node} returns {status}, not {expected}"),
            )?;
        }
        Ok(())
    }
}
