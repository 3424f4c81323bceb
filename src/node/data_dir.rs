//! The data directory of a node: its lock, its identity and its log.

use std::io;
use std::sync::Arc;

use bitacora_consensus::error::StartError;
use bitacora_consensus::identity::{self, Identity};
use bitacora_consensus::members::bootstrap::new_cluster::BootstrapError;
use bitacora_consensus::raft::snapshot::inspect::newest_snapshot_index;
use bitacora_consensus::spans::ReplicationSpans;
use bitacora_types::{Index, whole_ms};
use bitacora_wal::CreatePolicy;

use super::observer::LogObserver;
use super::{LOCK_FILE, LOG_DIR, Node, NodeError};

impl Node {
    pub(super) fn lock_data_dir(&self) -> Result<Box<dyn Send + Sync>, NodeError> {
        let dir = &self.config.node.data_dir;
        let failed = |source: io::Error| {
            let dir = dir.display().to_string();
            if source.kind() == io::ErrorKind::WouldBlock {
                return NodeError::Locked(dir);
            }
            NodeError::DataDir { dir, source }
        };
        let has = |name| self.os.disk.metadata(&dir.join(name)).is_ok();
        if has("member/snap/db") && !has(LOCK_FILE) {
            return Err(NodeError::EtcdDataDir(dir.display().to_string()));
        }
        self.os.disk.create_dir_all(dir).map_err(failed)?;
        self.os.disk.lock(&dir.join(LOCK_FILE)).map_err(failed)
    }

    /// The identity in the data directory; `None` if the directory is empty, or had only an
    /// interrupted restore of this node.
    pub(super) fn load_identity(&self) -> Result<Option<Identity>, NodeError> {
        let dir = &self.config.node.data_dir;
        super::restore::finish(&*self.os.disk, dir).map_err(BootstrapError::from)?;
        let known = identity::load(&*self.os.disk, dir).map_err(BootstrapError::from)?;
        let Some(known) = known else {
            let unused =
                identity::ensure_no_orphaned_files(&*self.os.disk, dir, &dir.join(LOG_DIR));
            unused.map_err(BootstrapError::from)?;
            return Ok(None);
        };
        if known.name != self.config.node.name {
            return Err(NodeError::WrongOwner {
                dir: dir.display().to_string(),
                owner: known.name.to_string(),
                name: self.config.node.name.to_string(),
            });
        }
        Ok(Some(known))
    }

    /// The last entry of the newest snapshot.
    pub(super) fn covered_index(&self) -> Option<Index> {
        newest_snapshot_index(&self.os, &self.config.node.data_dir)
    }

    pub(super) async fn open_log(
        &self,
        identity: &Identity,
        spans: ReplicationSpans,
    ) -> Result<(bitacora_wal::Handle, Box<dyn bitacora_wal::Driver>), NodeError> {
        let options = bitacora_wal::Options {
            segment_size_bytes: self.config.log.segment_size_bytes,
            cache_bytes: self.config.log.cache_bytes,
            cluster: identity.cluster,
            node: identity.node,
            salt_seed: self.os.random.next_u64(),
            covered: self.covered_index(),
            create_policy: if identity.has_log {
                CreatePolicy::MustExist
            } else {
                CreatePolicy::CreateIfMissing
            },
        };
        let dir = self.config.node.data_dir.join(LOG_DIR);
        let observer = Arc::new(LogObserver {
            metrics: self.metrics.clone(),
            clock: self.os.clock.clone(),
            spans,
            health: self.health.clone(),
            stop: self.tasks.stop_token(),
        });
        let disk = self.log_disk();
        let clock = self.os.clock.clone();
        // Not on the runtime: while the node reads a long log, it must still serve requests.
        let open = move || bitacora_wal::open(disk, clock, &dir, &options, observer);
        let opened = self.tasks.spawn_blocking("log-open", open).await;
        let opened = opened.map_err(NodeError::Task)?.map_err(StartError::from)?;
        let recovered = &opened.recovered;
        let metrics = &self.metrics.wal;
        metrics.segments.set(recovered.segments as u64);
        metrics.recovery_duration.set_duration(recovered.duration);
        metrics.torn_tail.set_bool(recovered.torn.is_some());
        tracing::info!(
            event = "log_opened",
            entries = recovered.entries,
            torn_bytes = recovered.torn.as_ref().map(|torn| torn.bytes),
            duration_ms = whole_ms(recovered.duration),
            "the log is open"
        );
        if let Some(error) = &recovered.damage {
            tracing::warn!(
                event = "log_damage_skipped",
                %error,
                "the snapshot covers the damaged part of the log: no data is lost; check the disk"
            );
        }
        if !identity.has_log {
            // If the log is missing from now on, data was lost. Saved before the first vote; see
            // `identity`.
            let identity = Identity {
                has_log: true,
                ..identity.clone()
            };
            let saved = identity::save(&*self.os.disk, &self.config.node.data_dir, &identity);
            saved.map_err(BootstrapError::from)?;
        }
        let driven = self
            .environment
            .start_log_writer(opened)
            .map_err(StartError::from)?;
        Ok(driven)
    }
}
