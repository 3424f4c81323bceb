//! Creates a new cluster of one node from a backup.
//!
//! The new cluster has an id of its own, so its node and the nodes of the old cluster refuse each
//! other's messages. Keys keep their indexes, and new entries continue far above them.
//!
//! # Invariants
//! - The identity is written last, and no node starts with a log or a snapshot but without an
//!   identity ([`identity::ensure_no_orphaned_files`]). So an incomplete directory is never used.
//! - No index of the lost cluster, or of an earlier restore, is used again. Revisions, fencing
//!   tokens and lease ids derive from indexes. This holds if clocks are roughly right, and no
//!   cluster writes a million entries a second: `docs/adr/0031-indexes-after-a-restore.md`.

use std::path::Path;

use bitacora_config::LogConfig;
use bitacora_os::Os;
use bitacora_peer::envelope::NodeIdentity;
use bitacora_state::State;
use bitacora_storage::{Import, Storage};
use bitacora_types::{ClusterId, Index, NodeName, NodeUrl, Position, RaftId, Term};

use crate::identity::{self, Identity, InitialMember};
use crate::raft::error::StartError;
use crate::raft::{FirstNode, MemberNode, write_initial_files};

/// The id of the new cluster's first node.
const FIRST_NODE_ID: RaftId = RaftId::new(1);
/// 2026-01-01, before the first release. A restore continues at the microseconds since then.
const EPOCH_UNIX_MS: u64 = 1_767_225_600_000;
/// Below this, an index is exact in JavaScript, and its lease ids fit into 63 bits. The clock
/// reaches it in 2097.
const INDEX_LIMIT: u64 = 1 << 51;
/// How far the clock may be behind that of the node that made the backup.
const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// This machine's clock is wrong, so indexes of the lost cluster could be used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the clock of this machine is {0}. New indexes derive from it, and must be above all that the \
     lost cluster has used: correct the clock, and restore again"
)]
pub struct WrongClock(&'static str);

/// The index after which the new cluster continues, for a backup that ends at `last`.
///
/// # Errors
/// The clock is before the backup, or too far in the future.
pub fn restored_index(
    last: Index,
    created_unix_ms: u64,
    now_unix_ms: u64,
) -> Result<Index, WrongClock> {
    let created = created_unix_ms.max(EPOCH_UNIX_MS);
    if now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS) < created {
        return Err(WrongClock("behind the time of the backup"));
    }
    let [age_ms, clock_ms] = [created, EPOCH_UNIX_MS].map(|it| now_unix_ms.saturating_sub(it));
    // The backup is ahead of the clock if it descends from a restore with a fast clock.
    let continued = last.get().saturating_add(age_ms.saturating_mul(1000));
    let index = continued.max(clock_ms.saturating_mul(1000)).saturating_add(1);
    if index < INDEX_LIMIT { Ok(Index::new(index)) } else { Err(WrongClock("decades ahead")) }
}

/// The node of the new cluster.
#[derive(Debug, Clone)]
pub struct RestoreTarget<'a> {
    /// Its data directory, which is empty.
    pub data_dir: &'a Path,
    /// The directory of its log.
    pub log_dir: &'a Path,
    pub name: NodeName,
    /// Its URL for other nodes.
    pub url: NodeUrl,
    /// From [`restored_index`].
    pub index: Index,
}

/// Prepares an empty data directory for the large values of a backup: see [`Storage::import`].
pub fn create_storage(os: &Os, data_dir: &Path) -> std::io::Result<Storage> {
    let storage = Storage::open(os, data_dir, LogConfig::default().table_bytes)?;
    storage.recover().map(|()| storage)
}

/// Durably restores a state, whose large values are in the data directory already.
///
/// # Errors
/// Returns an error if the log, the snapshot or the identity cannot be written.
pub fn restore(
    os: &Os,
    content: (&State, Import<'_>),
    target: &RestoreTarget<'_>,
) -> Result<Identity, StartError> {
    let identity = write_files(os, content, target)?;
    identity::save(&*os.disk, target.data_dir, &identity)?;
    Ok(identity)
}

/// Like [`restore`], but the caller saves the identity.
pub fn write_files(
    os: &Os,
    (state, values): (&State, Import<'_>),
    target: &RestoreTarget<'_>,
) -> Result<Identity, StartError> {
    let identity = Identity {
        cluster: ClusterId::from_bytes(os.random.next_bytes16()),
        name: target.name.clone(),
        node: FIRST_NODE_ID,
        is_bootstrap_node: true,
        has_log: true,
        joined: None,
        members: vec![InitialMember {
            node: FIRST_NODE_ID,
            name: target.name.clone(),
            url: target.url.clone(),
        }],
    };
    let node = FirstNode {
        log_dir: target.log_dir,
        address: NodeIdentity { cluster: identity.cluster, node: FIRST_NODE_ID },
        member: MemberNode::new(target.name.clone(), target.url.clone()),
    };
    let term = state.current().applied().map_or(Term::new(1), |applied| applied.term);
    let (last, mut state) = (Position { term, index: target.index }, state.clone());
    state.start_new_cluster(last);
    write_initial_files(os, node, last, (&state.view(), values))?;
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bitacora_os::disk::Disk;
    use bitacora_os::fake::MemDisk;

    use super::super::backup::{self, VerifiedBackup};
    use super::*;

    const SAMPLE: &[u8] = include_bytes!("../../../../tests/data/formats/backup.bin");

    fn restore_on(disk: &MemDisk, contents: &VerifiedBackup) -> Result<Identity, StartError> {
        let os = Os { disk: Arc::new(disk.clone()), ..Os::system() };
        let target = RestoreTarget {
            data_dir: Path::new("/data"),
            log_dir: Path::new("/data/log"),
            name: "node1".parse().unwrap(),
            url: "http://127.0.0.1:5000".parse().unwrap(),
            index: Index::new(1 << 40),
        };
        restore(&os, (&contents.state, create_storage(&os, target.data_dir)?.import()), &target)
    }

    fn snapshots(disk: &MemDisk) -> usize {
        let names = disk.list(Path::new("/data/state")).unwrap();
        names.iter().filter(|name| name.ends_with("checkpoint")).count()
    }

    fn is_refused(disk: &MemDisk) -> bool {
        let (dir, log) = (Path::new("/data"), Path::new("/data/log"));
        assert_eq!(identity::load(disk, dir).unwrap(), None);
        identity::ensure_no_orphaned_files(disk, dir, log).is_err()
    }

    #[test]
    fn a_later_restore_continues_above_all_that_earlier_clusters_can_have_reached() {
        const HOUR_MS: u64 = 3_600_000;
        let at = |hours: u64| EPOCH_UNIX_MS + hours * HOUR_MS;
        let restored =
            |index, made, now| restored_index(Index::new(index), at(made), at(now)).map(Index::get);
        let an_hour_later = |index: u64| index + HOUR_MS * 999;
        let first = restored(5000, 10, 11).unwrap();
        assert!(first > an_hour_later(5000));
        for (index, made) in [(5000, 10), (10, 1), (first + 1, 11)] {
            assert!(restored(index, made, 12).unwrap() > an_hour_later(first));
        }
        assert_eq!(restored(first, 11, 11), Ok(first + 1), "no lineage gets ahead of the clock");
        assert!(restored(1 << 50, 10, 11).unwrap() > an_hour_later(1 << 50));
        assert!(restored(5000, 10, 9).is_err() && restored(5000, 10, 72 * 8766).is_err());
    }

    #[test]
    fn no_node_starts_from_an_interrupted_restore() {
        let contents = backup::read_and_verify(SAMPLE).unwrap();
        // There is no space for the log, so there is no snapshot either.
        let full = MemDisk::new();
        full.set_capacity(1 << 20);
        restore_on(&full, &contents).unwrap_err();
        assert_eq!(snapshots(&full), 0);

        let complete = MemDisk::new();
        restore_on(&complete, &contents).unwrap();
        assert_eq!(snapshots(&complete), 1);
        // The files that exist after each step that follows the log.
        let kinds: [&[&str]; 3] = [&["identity"], &["identity", "state"], &["identity", "segment"]];
        for gone in kinds {
            let disk = MemDisk::new();
            for (path, _) in complete.all_file_contents() {
                let name = path.to_string_lossy();
                if !gone.iter().any(|kind| name.contains(kind)) {
                    disk.put(&path, b"");
                }
            }
            assert!(is_refused(&disk), "without {gone:?}");
        }
        // A lock and incomplete files do not count.
        let disk = MemDisk::new();
        for path in ["/data/lock", "/data/log/1.tmp", "/data/state/manifest.tmp"] {
            disk.put(Path::new(path), b"");
        }
        assert!(!is_refused(&disk));
    }
}
