//! The first node of a cluster has neither `peers` nor `join`, and loses its disk. It joins its cluster
//! if that calls it in time. Otherwise it acknowledges nothing after the call.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use bitacora::node::NodeError;
use bitacora_os::disk::Disk;
use bitacora_os::fake::TearPolicy;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure, send};
use crate::plan::Plan;
use crate::run::Simulation;

const NODES: [usize; 3] = [0, 1, 2];
/// Long enough for an empty node to found a cluster, or for a leader to call it.
const PATIENCE: Duration = Duration::from_secs(5);

impl Simulation {
    pub async fn check_founder(&mut self) {
        let mut run = Self::new(Arc::new(Plan {
            initial_members: 1,
            has_lone_founder: true,
            ..self.plan.without_faults()
        }));
        let result = run.lose_disk_of_founder().await;
        self.finish_check("founders", run, result).await;
    }

    async fn lose_disk_of_founder(&mut self) -> Checked {
        self.bootstrap().await;
        let written = self.send(Request::put("/v1/kv/old")).await;
        ensure(written.status == 200, "the founder accepts no write")?;
        NODES.into_iter().for_each(|at| self.start_node(at));
        self.expect_three_voters().await?;

        self.wipe_disk(0).await;
        if self.random.random() {
            self.found_second_cluster().await?;
            self.wipe_disk(0).await;
        }
        // By then the others call it, also if they have no leader yet.
        self.wait_until(2 * self.plan.election, |_| false).await;
        if self.random.random() {
            // A member that hangs must not keep the last one from calling.
            self.net.cut_links([(0, 2), (1, 2), (2, 0), (2, 1)]);
            let pause = self.random_duration(0, 3000);
            self.wait_until(2 * self.plan.election + pause, |_| false)
                .await;
            self.start_node(0);
            let has_founded = self
                .wait_until(PATIENCE, |run| run.hosts[0].has_identity())
                .await;
            ensure(!has_founded, "a node that is called founds a cluster")?;
            self.net.heal();
        }
        self.start_node(0);
        self.expect_three_voters().await?;
        let read = self.send(Request::get("/v1/kv/old")).await;
        ensure(
            read.status == 200,
            "the founder lacks the keys of its cluster",
        )
    }

    async fn expect_three_voters(&mut self) -> Checked {
        let is_complete = |run: &Self| {
            let has_all = |at| {
                run.status(at)
                    .is_some_and(|status| status.voter_count() == 3)
            };
            run.converged_members().is_some() && NODES.into_iter().all(has_all)
        };
        let is_complete = self.wait_until(SETUP_TIMEOUT, is_complete).await;
        ensure(is_complete, "there are no three voters")
    }

    /// The invariants are not told about the second cluster, so no tick may run meanwhile.
    async fn found_second_cluster(&mut self) -> Checked {
        self.expect_write(&[1, 2], SETUP_TIMEOUT).await?;
        self.net.cut_links([(0, 1), (0, 2), (1, 0), (2, 0)]);
        self.hosts[0].start(false, &self.backups.store);
        sleep(PATIENCE).await;
        self.checks.set_outsider(Some(0));
        let result = self.write_until_claimed().await;
        self.checks.set_outsider(None);
        self.hosts[0].kill(TearPolicy::Everything).await;
        result?;

        self.net.cut_links([(0, 1), (0, 2), (1, 0), (2, 0)]);
        self.hosts[0].start(false, &self.backups.store);
        sleep(PATIENCE).await;
        let exit = self.exit_of_founder();
        self.hosts[0].kill(TearPolicy::Everything).await;
        self.net.heal();
        ensure(
            matches!(exit, Some(Err(NodeError::Claimed { .. }))),
            &format!("a claimed node starts again: {exit:?}"),
        )
    }

    async fn write_until_claimed(&mut self) -> Checked {
        let net = self.net.clone();
        let write = || send(&net, 0, "PUT", "/v1/kv/new?timeout=1s", String::new());
        ensure(
            write().await == 200,
            "a node that nobody calls founds no cluster",
        )?;
        self.net.heal();
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let status = write().await;
            let claim = self.hosts[0].disk.metadata(Path::new("/data/claimed"));
            if claim.is_ok() && write().await == 200 {
                return Err("a write is acknowledged after the call".to_owned());
            }
            match self.exit_of_founder() {
                Some(Err(NodeError::Claimed { .. })) => return Ok(()),
                Some(exit) => {
                    return Err(format!("the founder exits with {exit:?}, after {status}"));
                }
                None => sleep(Duration::from_millis(5)).await,
            }
        }
        Err("a second cluster goes on while the first one calls it".to_owned())
    }

    fn exit_of_founder(&self) -> Option<Result<(), NodeError>> {
        self.hosts[0].process.as_ref()?.exit()
    }
}
