//! The largest messages between nodes, on a cluster of its own: the other workloads keep their
//! values small, so that tables and snapshots are frequent.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::Disk;
use bitacora_os::fake::TearPolicy;
use bitacora_types::{BODY_MAX_BYTES, VALUE_MAX_BYTES};
use rand::distr::{Alphanumeric, SampleString};

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure, send};
use crate::run::Simulation;

const SNAPSHOT_ENTRIES: u64 = 25;

impl Simulation {
    pub async fn check_large_messages(&mut self) {
        let mut plan = self.plan.without_faults();
        plan.initial_members = 3;
        plan.body_max_bytes = BODY_MAX_BYTES;
        plan.snapshot_entries = SNAPSHOT_ENTRIES;
        let mut run = Self::new(Arc::new(plan));
        run.bootstrap().await;
        let result = run.repair_largest_value().await;
        self.finish_check("large messages", run, result).await;
    }

    /// A follower repairs a value of the largest allowed length from its peers.
    async fn repair_largest_value(&mut self) -> Checked {
        self.wait_until(SETUP_TIMEOUT, |run| run.converged_members().is_some())
            .await;
        let leader = self.leader().ok_or("no leader")?;
        let follower = (leader + 1) % self.plan.initial_members;
        let value = Alphanumeric.sample_string(&mut self.random, VALUE_MAX_BYTES);
        let status = send(&self.net, leader, "PUT", "/v1/kv/large?acks=all", value).await;
        ensure(status == 200, "the largest value was not written")?;
        for _ in 0..2 * SNAPSHOT_ENTRIES {
            self.expect_write(&[leader], SETUP_TIMEOUT).await?;
        }
        self.wait_until(Duration::from_secs(5), |_| false).await;
        let table = self
            .table_with_largest_value(follower)
            .ok_or("the value is in no table")?;

        self.kill_node(follower, TearPolicy::Everything).await;
        self.hosts[follower]
            .disk
            .flip_bits(&table, VALUE_MAX_BYTES as u64 / 2, 1)
            .unwrap();
        self.start_node(follower);
        self.wait_for_repairs().await;
        let is_replaced = |run: &Self| run.hosts[follower].disk.metadata(&table).is_err();
        self.wait_until(SETUP_TIMEOUT, is_replaced).await;
        ensure(is_replaced(self), "the damaged table was not replaced")
    }

    fn table_with_largest_value(&self, at: usize) -> Option<PathBuf> {
        let mut files = self.hosts[at].disk.file_lengths().into_iter();
        let (path, _) = files.find(|(path, length)| {
            path.extension()
                .is_some_and(|extension| extension == "values")
                && *length > VALUE_MAX_BYTES as u64
        })?;
        Some(path)
    }
}
