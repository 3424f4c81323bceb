//! The record of a node's own address, which tells a copy of its data directory from the original
//! (`docs/adr/0049-a-move-needs-an-option.md`).
//!
//! # Invariants
//! - A node whose address differs from the record contacts nobody, unless `moved_from` names the
//!   recorded one.
//! - Only a node with peers keeps a record.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bitacora_consensus::identity::{self, IdentityError};
use bitacora_consensus::members::addresses::configured_peer_urls;
use bitacora_consensus::members::bootstrap::new_cluster::BootstrapError;
use bitacora_consensus::raft::Raft;
use bitacora_os::{Os, disk};
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::NodeUrl;

use super::{Node, NodeError};

const FILE_NAME: &str = "address";
/// How often a node without peers in its options looks for other members.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The file in one data directory.
#[derive(Clone)]
struct AddressFile {
    os: Os,
    data_dir: PathBuf,
}

impl AddressFile {
    /// A corrupt file counts as missing, because one bit must not keep the original from starting.
    fn load(&self) -> Result<Option<NodeUrl>, IdentityError> {
        match identity::load_checksummed_line(&*self.os.disk, &self.data_dir, FILE_NAME) {
            Ok(line) => Ok(line.and_then(|line| line.parse().ok())),
            Err(IdentityError::Corrupt(reason)) => {
                tracing::warn!(
                    event = "address_not_recorded",
                    reason,
                    "the file {FILE_NAME} is corrupt, and is replaced; check the disk"
                );
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Records `url`, or removes the record.
    fn store(&self, url: Option<&NodeUrl>) -> Result<(), IdentityError> {
        let disk = &*self.os.disk;
        let Some(url) = url else {
            return match disk.remove(&self.data_dir.join(FILE_NAME)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
                _ => Ok(()),
            };
        };
        identity::save_checksummed_line(disk, &self.data_dir, FILE_NAME, url.as_str())
    }

    /// Records `url` whenever the cluster gains a second member, and removes it with that member.
    async fn follow_members(self, url: NodeUrl, raft: Raft, tasks: Tasks) {
        let mut had_peers = None;
        loop {
            let members = raft.status().members.len();
            let has_peers = members > 1;
            if members > 0 && had_peers != Some(has_peers) {
                had_peers = Some(has_peers);
                let file = self.clone();
                let url = has_peers.then(|| url.clone());
                let store = tasks.spawn_blocking("address", move || file.store(url.as_ref()));
                if let Ok(Err(error)) = store.await {
                    log_unrecorded(&error);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Node {
    fn address_file(&self) -> AddressFile {
        AddressFile {
            os: self.os.clone(),
            data_dir: self.config.node.data_dir.clone(),
        }
    }

    pub(super) fn load_address(&self) -> Result<Option<NodeUrl>, BootstrapError> {
        Ok(self.address_file().load()?)
    }

    /// Refuses data that belongs to a node at another address. Call it before this node sends or
    /// serves anything.
    pub(super) fn check_address(&self, recorded: &NodeUrl) -> Result<(), NodeError> {
        let node = &self.config.node;
        if recorded.is_same_address(&node.advertise) {
            return Ok(());
        }
        let moved_from = self.config.moved_from.as_ref();
        if moved_from.is_some_and(|url| url.is_same_address(recorded)) {
            tracing::info!(
                event = "moving",
                from = %recorded,
                to = %node.advertise,
                "this node has a new address"
            );
            return Ok(());
        }
        Err(NodeError::AddressChanged {
            dir: node.data_dir.display().to_string(),
            name: node.name.clone(),
            recorded: recorded.clone(),
            configured: node.advertise.clone(),
        })
    }

    /// Brings the record up to date at the start. A node that has no peers in its options gets its
    /// first record from [`Self::spawn_address_recorder`].
    pub(super) fn record_address(&self, recorded: Option<&NodeUrl>) -> Result<(), NodeError> {
        let node = &self.config.node;
        let is_needed = recorded.is_some() || !configured_peer_urls(node).is_empty();
        if !is_needed || recorded == Some(&node.advertise) {
            return Ok(());
        }
        match self.address_file().store(Some(&node.advertise)) {
            // A full disk must not keep a node from starting.
            Err(IdentityError::Io(error)) if disk::is_full(&error) => {
                log_unrecorded(&error);
                Ok(())
            }
            stored => Ok(stored.map_err(BootstrapError::from)?),
        }
    }

    /// Records that the member with this node's id runs at `url`, so that this copy stays out while
    /// that member restarts. A copy from before 0.4.0 has recorded its own address.
    pub(super) fn record_address_of_original(&self, url: &NodeUrl) {
        if let Err(error) = self.address_file().store(Some(url)) {
            log_unrecorded(&error);
        }
    }

    /// If the options name no peers, keeps the record for as long as the cluster has other members.
    pub(super) fn spawn_address_recorder(&self, raft: &Raft) {
        let node = &self.config.node;
        if !configured_peer_urls(node).is_empty() {
            return;
        }
        let url = node.advertise.clone();
        let record = self
            .address_file()
            .follow_members(url, raft.clone(), self.tasks.clone());
        // Cancel-safe: the file is replaced atomically, and the next start looks again.
        self.tasks
            .spawn_until_stopped("address-recorder", OnError::Log, record);
    }
}

fn log_unrecorded(error: &dyn std::fmt::Display) {
    tracing::warn!(
        event = "address_not_recorded",
        %error,
        "cannot write the file {FILE_NAME}, so a copy of this data directory may pass for this node"
    );
}
