//! Checks restores at the end of a run, from a backup that is older than the end of the lost
//! cluster. No index is used again, and `restore_from` replaces only a bootstrap.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use bitacora_backups::{Backup, BackupHeader, Content};
use bitacora_config::Location;
use bitacora_consensus::archive::StateCopy;
use bytes::Bytes;
use rand::RngExt;
use tokio::time::Instant;

use crate::gray_failures::{Checked, SETUP_TIMEOUT, ensure};
use crate::host::Host;
use crate::net::{EXTERNAL, SimResponse};
use crate::plan::Plan;
use crate::run::Simulation;

/// The least time that an operator needs to start a restore.
const OPERATOR_DELAY: Duration = Duration::from_secs(1);
/// A restore needs two rounds of discovery, and each waits for the absent spare nodes.
const OBSERVATION: Duration = Duration::from_secs(8);
/// About the number of disk calls until a restored node serves.
const RESTORE_CALLS: u64 = 60;

pub struct TakenBackup {
    bytes: Vec<u8>,
    header: BackupHeader,
    taken_at: Instant,
    /// Keys that cannot expire.
    permanent_keys: usize,
}

impl Simulation {
    pub fn take_backup(&self) -> Option<TakenBackup> {
        let leader = self.leader()?;
        let copy = StateCopy::of_running(&self.consensus(leader)?.raft)?;
        let now_unix_ms = self.hosts[leader].clock().wall_unix_ms();
        let backup = Backup::new(copy, Content::KeysAndHistory, now_unix_ms).unwrap();
        // The leader may have a damaged table.
        let bytes = backup
            .chunks()
            .collect::<Result<Vec<_>, _>>()
            .ok()?
            .concat();
        let header = backup.header.clone();
        let permanent_keys = self.permanent_keys(leader);
        Some(TakenBackup {
            bytes,
            header,
            taken_at: Instant::now(),
            permanent_keys,
        })
    }

    fn permanent_keys(&self, at: usize) -> usize {
        self.views(&[at])[0]
            .iter()
            .filter(|(_, item)| item.metadata().lease.is_none())
            .count()
    }

    pub async fn check_restores(&mut self, backup: &TakenBackup) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backup");
        let mut used = self.checks.applied();
        if self.plan.seed.is_multiple_of(3) {
            let mut run = self.new_cluster(3, backup, &file);
            let result = run.restore_with_faults(backup, &file).await;
            self.finish_check("restore_from", run, result).await;
        }
        fs::write(&file, &backup.bytes).unwrap();
        for _ in 0..2 {
            tokio::time::sleep(OPERATOR_DELAY).await;
            let mut run = self.new_cluster(1, backup, &file);
            let result = run.restore_above(used).await.map(|index| used = index);
            self.finish_check("restores", run, result).await;
        }
    }

    /// Empty nodes with `restore_from`. Their clocks agree with that of the backup.
    fn new_cluster(&self, initial_members: usize, backup: &TakenBackup, file: &Path) -> Self {
        let restore_from = Some(Location::Local(file.to_owned()));
        let plan = Plan {
            initial_members,
            restore_from,
            ..self.plan.without_faults()
        };
        let run = Self::new(Arc::new(plan));
        let now = Duration::from_millis(backup.header.created_unix_ms) + backup.taken_at.elapsed();
        for host in &run.hosts {
            host.jump_clock(now.as_millis() as i64 - host.clock().wall_unix_ms() as i64);
        }
        run
    }

    /// Returns the index of the first write.
    async fn restore_above(&mut self, used: u64) -> Result<u64, String> {
        self.bootstrap().await;
        let put = self.send(Request::put("/v1/kv/restored")).await;
        let index = put
            .headers
            .get("bitacora-index")
            .map(|header| header.to_str().unwrap().parse());
        let index: u64 = index.unwrap_or(Ok(0)).unwrap();
        ensure(
            index > used,
            &format!("a restore uses index {index} again: {put:?}"),
        )?;
        let watch = self
            .send(Request::get(format!("/v1/watch?from={used}")))
            .await;
        ensure(
            watch.status == 410,
            &format!("a watch resumes across a restore: {watch:?}"),
        )?;
        Ok(index)
    }

    /// The file is missing at first, the first node loses power while it restores, and later loses
    /// its disk while it is cut off.
    async fn restore_with_faults(&mut self, backup: &TakenBackup, file: &Path) -> Checked {
        (0..3).for_each(|at| self.start_node(at));
        let has_cluster = |run: &Self| run.hosts.iter().any(Host::has_identity);
        let has_started = self.wait_until(OBSERVATION, has_cluster).await;
        ensure(!has_started, "a cluster has started without its backup")?;

        fs::write(file, &backup.bytes).unwrap();
        self.wipe_disk(0).await;
        self.hosts[0]
            .disk
            .crash_at_call(self.random.random_range(0..RESTORE_CALLS));
        self.start_node(0);
        self.wait_until(OBSERVATION, |run| run.hosts[0].disk.has_crashed())
            .await;
        let tear = self.random_tear();
        self.kill_node(0, tear).await;
        self.start_node(0);
        self.expect_keys(backup.permanent_keys).await?;

        self.expect_write(&[0], SETUP_TIMEOUT).await?;
        self.wipe_disk(0).await;
        self.net.cut_links([(0, 1), (0, 2), (1, 0), (2, 0)]);
        self.start_node(0);
        let has_restored = self
            .wait_until(OBSERVATION, |run| run.hosts[0].has_identity())
            .await;
        ensure(!has_restored, "a node has restored beside its cluster")?;
        self.net.heal();
        self.expect_keys(backup.permanent_keys + 1).await
    }

    async fn expect_keys(&mut self, count: usize) -> Checked {
        let is_complete = |run: &Self| {
            let has_all_voters = |at| {
                run.status(at)
                    .is_some_and(|status| status.voter_count() == 3)
            };
            run.converged_members().is_some() && (0..3).all(has_all_voters)
        };
        ensure(
            self.wait_until(SETUP_TIMEOUT, is_complete).await,
            "there are no three voters",
        )?;
        ensure(
            (0..3).all(|at| self.permanent_keys(at) == count),
            "keys are missing",
        )
    }

    /// Sends a request without a body to the first node.
    pub async fn send(&self, request: axum::http::request::Builder) -> SimResponse {
        let request = request
            .header("content-length", 0)
            .body(Bytes::new())
            .unwrap();
        self.net.exchange((EXTERNAL, 0), request).await.unwrap()
    }
}
