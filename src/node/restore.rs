//! `restore_from`: a new cluster starts from a backup instead of empty.
//!
//! # Invariants
//! - The marker file exists from before the first file of a restore until before the node uses
//!   them. Only files under a marker, and without an identity, are ever removed.

use std::error::Error as StdError;
use std::io::{self, BufRead};
use std::path::Path;

use bitacora_backups::{Archive, Error, Folder, HashCheck, PROBE_PREFIX, Source};
use bitacora_config::{Config, Location};
use bitacora_consensus::archive::backup::{self, BackupError, VerifiedBackup};
use bitacora_consensus::archive::restore::{self, RestoreTarget};
use bitacora_consensus::identity::{self, Identity, IdentityError, InitialMember};
use bitacora_consensus::members::bootstrap::new_cluster::Restore;
use bitacora_os::Os;
use bitacora_os::disk::{self, Disk};
use bitacora_peer::BoxFuture;
use bitacora_state::ValueSink;
use bitacora_storage::STATE_DIR;
use bitacora_tasks::StopToken;
use bitacora_types::NodeName;

use super::{LOG_DIR, Node};

const MARKER_FILE: &str = "restoring";

impl Restore for Node {
    fn write_files(
        &self,
        members: &[InitialMember],
    ) -> BoxFuture<Result<Option<Identity>, String>> {
        let members: Vec<_> = members.iter().map(|member| member.name.clone()).collect();
        let (config, os, stop) = (self.config.clone(), self.os.clone(), self.tasks.stop_token());
        let done = self.tasks.spawn_blocking("restore", move || {
            check_shared(&*os.disk, &config, &members).map_err(|error| describe(&error))?;
            let source = find_source(&config, &stop).map_err(|error| describe(&error))?;
            source.map(|it| write_files(it, &config, &os).map_err(|it| describe(&it))).transpose()
        });
        Box::pin(async { done.await.map_err(|failure| describe(&failure))? })
    }

    fn finish(&self) -> Result<(), IdentityError> {
        finish(&*self.os.disk, &self.config.node.data_dir)
    }
}

fn describe(error: &dyn std::fmt::Display) -> String {
    format!(
        "the cluster does not start, because restore_from has failed: {error}. The node tries \
         again. For an empty cluster, remove that option"
    )
}

/// Ends a restore: keeps its files if it is complete, and otherwise removes them.
pub(super) fn finish(disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
    match disk.metadata(&data_dir.join(MARKER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        marker => marker?,
    };
    if identity::load(disk, data_dir)?.is_none() {
        for dir in [LOG_DIR, STATE_DIR].map(|name| data_dir.join(name)) {
            let names = match disk.list(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                names => names?,
            };
            names.iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
            disk.sync_dir(&dir)?;
        }
    }
    // The identity may not be durable yet, if the process was killed right after its rename.
    disk.sync_dir(data_dir)?;
    disk.remove(&data_dir.join(MARKER_FILE))?;
    Ok(disk.sync_dir(data_dir)?)
}

/// `restore_from`, if it is the directory to which this cluster writes its backups.
fn own_directory(config: &Config) -> Option<&Path> {
    match config.backups.restore_from.as_ref()? {
        from @ Location::Local(dir) if config.backups.dir.as_ref() == Some(from) => Some(dir),
        _ => None,
    }
}

fn member_file(node: &NodeName) -> String {
    format!("{PROBE_PREFIX}{node}+member")
}

/// Shows the restoring node that this empty node has the same directory.
pub(super) fn announce(disk: &dyn Disk, config: &Config) {
    let Some(dir) = own_directory(config) else { return };
    if let Err(error) = disk::replace_file(disk, dir, &member_file(&config.node.name), b"") {
        tracing::error!(event = "restore_failed", %error, "cannot write to {}", dir.display());
    }
}

/// Only a leader writes backups. So if each host has its own directory, that of the first node may
/// be empty or old.
fn check_shared(disk: &dyn Disk, config: &Config, members: &[NodeName]) -> Result<(), String> {
    let Some(dir) = own_directory(config) else { return Ok(()) };
    let mut others = members.iter().filter(|name| **name != config.node.name);
    match others.find(|name| disk.metadata(&dir.join(member_file(name))).is_err()) {
        None => Ok(()),
        Some(other) => Err(format!(
            "{other} does not share the directory {}, and may have newer backups. Restart the \
             nodes with a shared directory or a URL, or name the backup in restore_from",
            dir.display()
        )),
    }
}

/// `None` if the cluster may start empty. Only its own folder is empty before its first start. Any
/// other empty location is a mistake, and so is a missing directory: its volume may not be mounted.
fn find_source(config: &Config, stop: &StopToken) -> Result<Option<Source>, Error> {
    let Some(from) = &config.backups.restore_from else { return Ok(None) };
    let report = |line: &str| tracing::warn!(event = "restoring", "{line}");
    if config.backups.dir.as_ref() != Some(from) {
        return Source::open(from, stop, &report).map(Some);
    }
    let folder = Folder::open(from, stop)?;
    let listing = match folder.list()? {
        // Any page with the status 200 looks like an empty listing.
        listing if listing.is_empty() => folder.probe(&config.node.name)?,
        listing => listing,
    };
    if listing.is_empty() {
        tracing::warn!(
            event = "nothing_to_restore",
            "{from} is empty, so a new cluster starts empty"
        );
        return Ok(None);
    }
    Source::open_newest(&folder, listing, &report).map(Some)
}

fn write_files(source: Source, config: &Config, os: &Os) -> Result<Identity, Box<dyn StdError>> {
    let (data_dir, file) = (config.node.data_dir.as_path(), source.name.clone());
    tracing::info!(event = "restoring", bytes = source.length, "restoring {file}");
    disk::replace_file(&*os.disk, data_dir, MARKER_FILE, b"")?;
    let storage = restore::create_storage(os, data_dir)?;
    let mut values = storage.import();
    let sink: &mut dyn ValueSink = &mut values;
    let archive = Archive::read(source, HashCheck::Required, (sink, data_dir), load_backup)?;
    let target = RestoreTarget {
        data_dir,
        log_dir: &data_dir.join(LOG_DIR),
        name: config.node.name.clone(),
        url: config.node.advertise.clone(),
        index: archive.restored_index(os.clock.wall_unix_ms())?,
    };
    tracing::info!(event = "restoring", keys = archive.state().current().len(), "{file} is good");
    Ok(restore::write_files(os, (archive.state(), values), &target)?)
}

fn load_backup(
    mut reader: &mut dyn BufRead,
    values: &mut dyn ValueSink,
) -> Result<VerifiedBackup, BackupError> {
    let (header, _) = backup::read_header(&mut reader)?;
    backup::read_state(reader, header, values)
}
