//! The share with the backups vanishes and returns, while leaders change and a disk is replaced. Each
//! tick checks that the share has all that a leader has reported as saved.

use std::sync::Arc;
use std::time::Duration;

use bitacora_os::fake::TearPolicy;
use rand::RngExt;

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure};
use crate::plan::Plan;
use crate::run::Simulation;

const NODES: [usize; 3] = [0, 1, 2];

impl Simulation {
    pub async fn check_unmounted_share(&mut self) {
        let mut run = Self::new(Arc::new(Plan {
            initial_members: NODES.len(),
            has_backups: true,
            ..self.plan.without_faults()
        }));
        run.backups.heal();
        let result = run.unmount_and_mount().await;
        self.finish_check("unmounted shares", run, result).await;
    }

    async fn unmount_and_mount(&mut self) -> Checked {
        self.bootstrap().await;
        self.expect_write(&NODES, SETUP_TIMEOUT).await?;
        self.check_backups_catch_up().await;
        // The nodes need two polls to learn that they share the folder.
        let pause = self.random_duration(3000, 5000);
        self.wait_until(pause, |_| false).await;

        self.backups.store.set_mounted(false);
        for round in 0..3 {
            let at = self.leader().unwrap_or_default();
            if round == 1 {
                self.wipe_disk(at).await;
            } else if self.random.random() {
                self.kill_node(at, TearPolicy::Everything).await;
            }
            self.start_node(at);
            self.expect_write(&NODES, SETUP_TIMEOUT).await?;
            let all_refuse = |run: &Self| {
                let members = run.converged_members().unwrap_or_default();
                let has_voters = run
                    .status(at)
                    .is_some_and(|status| status.voter_count() == 3);
                let leader = run.leader().unwrap_or(at);
                members.len() == 3
                    && has_voters
                    && [at, leader].iter().all(|at| run.refuses_folder(*at))
            };
            let all_refuse = self.wait_until(SETUP_TIMEOUT, all_refuse).await;
            ensure(all_refuse, "a node takes the mount point for its folder")?;
        }

        self.backups.store.set_mounted(true);
        self.check_backups_catch_up().await;
        let is_healthy = |run: &Self| NODES.iter().all(|at| !run.refuses_folder(*at));
        let is_healthy = self.wait_until(Duration::from_secs(10), is_healthy).await;
        ensure(is_healthy, "a node does not recognise its folder again")
    }

    fn refuses_folder(&self, at: usize) -> bool {
        let error = self.backup_status(at).and_then(|status| status.error);
        error.is_some_and(|error| error.contains("is not the backup folder"))
    }
}
