//! A copy of a node's disk starts at another address while the original is down. It must stay out
//! of the cluster, which cannot tell it from a node that has moved.

use std::sync::Arc;
use std::time::Duration;

use bitacora::node::NodeError;
use bitacora_os::fake::TearPolicy;
use rand::RngExt;

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure};
use crate::run::Simulation;

const MEMBERS: usize = 3;
/// Long enough for the other members to accept a new address.
const COPY_RUN_TIME: Duration = Duration::from_secs(10);

impl Simulation {
    pub async fn check_copies(&mut self) {
        let mut plan = self.plan.without_faults();
        plan.initial_members = MEMBERS;
        let mut run = Self::new(Arc::new(plan));
        run.bootstrap().await;
        let result = run.start_copy().await;
        self.finish_check("copies", run, result).await;
    }

    async fn start_copy(&mut self) -> Checked {
        let has_converged = |run: &Self| run.converged_members().is_some();
        self.wait_until(SETUP_TIMEOUT, has_converged).await;
        let original = self.random.random_range(0..MEMBERS);
        let disk = self.hosts[original]
            .disk
            .after_crash(TearPolicy::Nothing, 1);
        self.kill_node(original, TearPolicy::Everything).await;

        // The invariants are not told about the copy, and a tick would take its exit for a failure.
        let copy = &mut self.hosts[MEMBERS];
        copy.disk = disk;
        copy.copy_of = Some(original);
        copy.start(true, &self.backups.store);
        tokio::time::sleep(COPY_RUN_TIME).await;
        let exit = copy.process.as_ref().and_then(|process| process.exit());
        copy.kill(TearPolicy::Everything).await;
        ensure(
            matches!(exit, Some(Err(NodeError::AddressChanged { .. }))),
            &format!("a copy at another address is not refused: {exit:?}"),
        )?;

        self.start_node(original);
        self.wait_until(SETUP_TIMEOUT, has_converged).await;
        self.expect_write(&[original], SETUP_TIMEOUT).await
    }
}
