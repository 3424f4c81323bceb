//! The data directory of a node: its lock, its identity and its log.

use std::io;
use std::sync::Arc;

use bitacora_consensus::error::StartError;
use bitacora_consensus::identity::{self, Identity};
use bitacora_consensus::members::bootstrap::new_cluster::BootstrapError;
use bitacora_consensus::raft::Raft;
use bitacora_consensus::raft::snapshot::inspect::newest_snapshot_index;
use bitacora_consensus::spans::ReplicationSpans;
use bitacora_faults::disk::SlowSyncDisk;
use bitacora_os::disk::Disk;
use bitacora_state::StateView;
use bitacora_state::command::Format;
use bitacora_tasks::OnError;
use bitacora_types::{Index, whole_ms};
use bitacora_wal::CreatePolicy;

use super::observer::LogObserver;
use super::{LOCK_FILE, LOG_DIR, Node, NodeError};

/// The database file in a data directory of etcd.
const ETCD_DATABASE: &str = "member/snap/db";

impl Node {
    /// Creates the data directory if necessary, and locks it until the returned guard is dropped.
    pub(super) fn lock_data_dir(&self) -> Result<Box<dyn Send + Sync>, NodeError> {
        let dir = &self.config.node.data_dir;
        let to_node_error = |source: io::Error| {
            let dir = dir.display().to_string();
            if source.kind() == io::ErrorKind::WouldBlock {
                return NodeError::Locked(dir);
            }
            NodeError::DataDir { dir, source }
        };

        let exists = |name| self.os.disk.metadata(&dir.join(name)).is_ok();
        if exists(ETCD_DATABASE) && !exists(LOCK_FILE) {
            return Err(NodeError::EtcdDataDir(dir.display().to_string()));
        }
        self.os.disk.create_dir_all(dir).map_err(to_node_error)?;
        self.os
            .disk
            .lock(&dir.join(LOCK_FILE))
            .map_err(to_node_error)
    }

    /// The identity in the data directory; `None` if the directory is empty, or had only an
    /// interrupted restore of this node.
    pub(super) fn load_identity(&self) -> Result<Option<Identity>, NodeError> {
        let disk = &*self.os.disk;
        let dir = &self.config.node.data_dir;
        super::restore::finish(disk, dir).map_err(BootstrapError::from)?;

        let Some(stored) = identity::load(disk, dir).map_err(BootstrapError::from)? else {
            identity::ensure_no_orphaned_files(disk, dir, &dir.join(LOG_DIR))
                .map_err(BootstrapError::from)?;
            return Ok(None);
        };
        if stored.name != self.config.node.name {
            return Err(NodeError::WrongOwner {
                dir: dir.display().to_string(),
                owner: stored.name.to_string(),
                name: self.config.node.name.to_string(),
            });
        }
        Ok(Some(stored))
    }

    /// The last entry of the newest snapshot.
    pub(super) fn covered_index(&self) -> Option<Index> {
        newest_snapshot_index(&self.os, &self.config.node.data_dir)
    }

    /// Recovers or creates the log, and starts its writer.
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
        self.report_recovery(&opened);

        if !identity.has_log {
            self.record_that_log_exists(identity)?;
        }
        let writer = self.environment.start_log_writer(opened);
        Ok(writer.map_err(StartError::from)?)
    }

    /// The disk for the log. Fault injection can make it slow.
    fn log_disk(&self) -> Arc<dyn Disk> {
        let disk = self.os.disk.clone();
        match &self.faults {
            None => disk,
            Some(faults) => Arc::new(SlowSyncDisk::new(disk, faults.clone())),
        }
    }

    /// Reports what was found in the log, as metrics and log events.
    fn report_recovery(&self, opened: &bitacora_wal::OpenedLog) {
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
    }

    /// Records in the identity that the node has a log, so that a later start takes a missing log
    /// for lost data. This must be durable before the first vote; see [`identity`].
    fn record_that_log_exists(&self, identity: &Identity) -> Result<(), BootstrapError> {
        let identity = Identity {
            has_log: true,
            ..identity.clone()
        };
        identity::save(&*self.os.disk, &self.config.node.data_dir, &identity)?;
        Ok(())
    }

    /// Records the newest format in the identity as soon as the cluster has it. Until then, the
    /// node can return to its earlier release. Call it when the log is open.
    pub(super) fn spawn_format_recorder(&self, identity: &Identity, raft: &Raft) {
        if identity.format == Format::NEWEST {
            return;
        }
        let upgraded = Identity {
            format: Format::NEWEST,
            has_log: true,
            ..identity.clone()
        };
        let disk = self.os.disk.clone();
        let dir = self.config.node.data_dir.clone();
        let save = move || identity::save(&*disk, &dir, &upgraded);

        let raft = raft.clone();
        let tasks = self.tasks.clone();
        let record = async move {
            let mut applied = raft.watch_applied();
            while raft.with_state(StateView::format) < Format::NEWEST {
                if applied.changed().await.is_err() {
                    return;
                }
            }
            if let Ok(Err(error)) = tasks.spawn_blocking("identity", save).await {
                tracing::warn!(
                    event = "format_not_recorded",
                    %error,
                    "until the next start, an older release may take this data directory for corrupt"
                );
            }
        };
        // Cancel-safe: the file is replaced atomically, and the next start looks again.
        self.tasks
            .spawn_until_stopped("format-recorder", OnError::Log, record);
    }
}
