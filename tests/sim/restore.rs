//! Checks at the end of a run that no index is used again after a restore. The backup is
//! older than the end of the lost cluster, and is restored twice.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use bitacora::node::LOG_DIR;
use bitacora_consensus::archive::backup::{self, Backup};
use bitacora_consensus::archive::restore::{
    RestoreTarget, create_storage, restore, restored_index,
};
use bitacora_os::Os;
use bitacora_os::fake::TearPolicy;
use bitacora_os::random::Random;
use bytes::Bytes;
use tokio::time::Instant;

use crate::net::{EXTERNAL, NetworkConditions, SimResponse};
use crate::plan::Plan;
use crate::run::Simulation;

/// The least time that an operator needs to start a restore.
const OPERATOR_DELAY: Duration = Duration::from_secs(1);

/// A backup, and when it was taken.
pub struct TakenBackup(Vec<u8>, Instant);

impl Simulation {
    pub fn take_backup(&self) -> Option<TakenBackup> {
        let backup = Backup::create(&self.consensus(self.leader()?)?.raft).unwrap()?;
        // The leader may have a damaged table.
        let chunks: Vec<_> = backup.chunks().collect::<Result<_, _>>().ok()?;
        Some(TakenBackup(chunks.concat(), Instant::now()))
    }

    pub async fn check_restores(&mut self, backup: &TakenBackup) {
        let mut used = self.checks.applied();
        for _ in 0..2 {
            tokio::time::sleep(OPERATOR_DELAY).await;
            let mut restored = self.restore(backup).await;
            let put = restored.send(Request::put("/v1/kv/restored")).await;
            let index = put.headers.get("bitacora-index").map(|it| it.to_str().unwrap().parse());
            let index: u64 = index.unwrap_or(Ok(0)).unwrap();
            if index <= used {
                self.report_violation(format!("a restore uses index {index} again: {put:?}"));
            }
            let watch = restored.send(Request::get(format!("/v1/watch?from={used}"))).await;
            if watch.status != 410 {
                self.report_violation(format!("a watch resumes across a restore: {watch:?}"));
            }
            restored.kill_node(0, TearPolicy::Everything).await;
            restored.violations().into_iter().for_each(|it| self.report_violation(it));
            self.net.count("restores");
            used = index;
        }
    }

    /// Starts a new cluster of one node. Its clock agrees with that of the backup.
    async fn restore(&self, TakenBackup(bytes, taken_at): &TakenBackup) -> Self {
        let mut run = Self::new(Arc::new(Plan {
            initial_members: 1,
            has_secret: false,
            is_legacy_mode: false,
            state_max_bytes: 0,
            network: NetworkConditions { loss_per_mille: 0, ..self.plan.network },
            ..Plan::clone(&self.plan)
        }));
        let host = &run.hosts[0];
        let mut bytes = bytes.as_slice();
        let (header, _) = backup::read_header(&mut bytes).unwrap();
        let now = Duration::from_millis(header.created_unix_ms) + taken_at.elapsed();
        let clock = host.clock();
        host.jump_clock(now.as_millis() as i64 - clock.wall_unix_ms() as i64);
        let data_dir = Path::new("/data");
        let target = RestoreTarget {
            data_dir,
            log_dir: &data_dir.join(LOG_DIR),
            name: Plan::name(0),
            url: Plan::url(0),
            index: restored_index(
                bitacora_types::Index::new(header.index),
                header.created_unix_ms,
                clock.wall_unix_ms(),
            )
            .unwrap(),
        };
        let random = Random::from_seed(clock.wall_unix_ms());
        let os = Os { clock, disk: Arc::new(host.disk.clone()), random };
        let storage = create_storage(&os, data_dir).unwrap();
        let mut values = storage.import();
        let state = backup::read_state(bytes, header, &mut values).unwrap().state;
        restore(&os, (&state, values), &target).unwrap();
        run.bootstrap().await;
        run
    }

    async fn send(&self, request: axum::http::request::Builder) -> SimResponse {
        let request = request.header("content-length", 0).body(Bytes::new()).unwrap();
        self.net.exchange((EXTERNAL, 0), request).await.unwrap()
    }
}
