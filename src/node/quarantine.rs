//! Quarantines the data of a node that has lost acknowledged entries, or whose state has diverged.
//!
//! The node then restarts without data. A marker file records how it rejoins its cluster. Unless
//! its state was suspect, it then takes its tables back. The rest of the old data is never deleted.
//!
//! ```text
//! data directory
//!   return                    how the node rejoins; exists until the node has a new identity
//!   quarantine/raft-id-3/      the old data
//!   quarantine/raft-id-3.txt   explains this directory to the operator
//! ```
//!
//! # Invariants
//! - The file `return` is durable before any data is moved, and each start resumes the move. A
//!   crash at any moment loses nothing.

use std::io;
use std::path::{Path, PathBuf};

use bitacora_config::{Bootstrap, JoinAs, NodeConfig};
use bitacora_consensus::identity::{self, Identity, IdentityError};
use bitacora_consensus::members::addresses::{RejoinPlan, configured_peer_urls};
use bitacora_os::Os;
use bitacora_os::disk::{self, Disk};
use bitacora_tables::{STATE_DIR, Storage};
use bitacora_types::{ClusterId, NodeUrl};
use serde::{Deserialize, Serialize};

use super::LOG_DIR;

/// The subdirectory of the data directory for quarantined data.
pub const DIRECTORY: &str = "quarantine";
/// The file that records how the node rejoins.
const MARKER_FILE: &str = "return";
const VERSION: u8 = 1;
/// Suffix of the file that explains the directory with the same name.
const NOTE_SUFFIX: &str = ".txt";

/// The content of [`MARKER_FILE`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RejoinMarker {
    version: u8,
    /// The cluster that the node rejoins.
    cluster_id: String,
    /// The raft id that the data belongs to.
    raft_id: u64,
    /// The directory for the data, inside [`DIRECTORY`].
    folder: String,
    /// Members that can admit the node.
    urls: Vec<String>,
    learner: bool,
    #[serde(default)]
    tables: Tables,
}

/// What becomes of the tables of the old data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Tables {
    /// They stay in quarantine, because the state that has written them may be wrong.
    #[default]
    Suspect,
    /// The node takes them back, because only the log or the checkpoint is lost.
    Reused,
}

/// Records that the data of `identity` must be quarantined; [`run_if_scheduled`] does it.
pub(super) fn schedule(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: &Identity,
    plan: &RejoinPlan,
    tables: Tables,
) -> Result<(), IdentityError> {
    let quarantine_dir = data_dir.join(DIRECTORY);
    disk.create_dir_all(&quarantine_dir)?;
    let folder = unused_name(disk, &quarantine_dir, &format!("raft-id-{}", identity.node))?;

    let note = note_text(&folder, identity, plan, tables);
    let note_name = format!("{folder}{NOTE_SUFFIX}");
    disk::replace_file(disk, &quarantine_dir, &note_name, note.as_bytes())?;

    let marker = RejoinMarker {
        version: VERSION,
        cluster_id: identity.cluster.to_string(),
        raft_id: identity.node.get(),
        folder,
        urls: plan.urls.iter().map(ToString::to_string).collect(),
        learner: plan.join_as == JoinAs::Learner,
        tables,
    };
    let line = serde_json::to_string(&marker).map_err(io::Error::other)?;
    identity::save_checksummed_line(disk, data_dir, MARKER_FILE, &line)
}

/// The text that explains the directory `folder` to the operator.
fn note_text(folder: &str, identity: &Identity, plan: &RejoinPlan, tables: Tables) -> String {
    let how = match tables {
        Tables::Suspect => "with an empty disk",
        Tables::Reused => "with only its tables, which it has moved out again",
    };
    format!(
        "The directory {folder} has the old data of node {}, which was raft id {} of cluster {}.\n\
         The data was quarantined because of this: {}.\n\
         The node has rejoined its cluster {how}. It does not use this directory.\n\
         Check the disk and the memory. When you do not need the data any more, delete the \
         directory and this file.\n",
        identity.name, identity.node, identity.cluster, plan.reason,
    )
}

/// Returns `base`, with a number appended if that name is taken. An older copy of the same disk may
/// have been quarantined before.
fn unused_name(disk: &dyn Disk, quarantine_dir: &Path, base: &str) -> io::Result<String> {
    let taken = list_in(disk, quarantine_dir)?;
    let mut name = base.to_owned();
    let mut number = 1_u32;
    while taken.contains(&name) {
        number += 1;
        name = format!("{base}-{number}");
    }
    Ok(name)
}

/// The names of the quarantined directories. When the operator deletes the text file beside one, it
/// no longer counts.
pub fn dir_names(disk: &dyn Disk, data_dir: &Path) -> Vec<String> {
    // The directory does not exist if the node has never quarantined anything.
    list_in(disk, &data_dir.join(DIRECTORY)).unwrap_or_default()
}

/// The names of all directories that have a text file.
fn list_in(disk: &dyn Disk, quarantine_dir: &Path) -> io::Result<Vec<String>> {
    let notes = disk.list(quarantine_dir)?;
    Ok(notes
        .iter()
        .filter_map(|note| note.strip_suffix(NOTE_SUFFIX).map(str::to_owned))
        .collect())
}

/// The quarantined log and snapshot directories, relative to the data directory. The operator may
/// have deleted some of them.
pub(super) fn data_dirs(disk: &dyn Disk, data_dir: &Path) -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    for name in dir_names(disk, data_dir) {
        let folder = Path::new(DIRECTORY).join(name);
        dirs.push(folder.join(LOG_DIR));
        dirs.push(folder.join(STATE_DIR));
    }
    dirs
}

/// Quarantines the data if that is scheduled, and configures the node to rejoin. To be called
/// before anything else uses the data directory. Returns the cluster to join.
pub(super) fn run_if_scheduled(
    disk: &dyn Disk,
    config: &mut NodeConfig,
) -> Result<Option<ClusterId>, IdentityError> {
    let data_dir = &config.data_dir;
    let Some(marker) = load_marker(disk, data_dir)? else {
        return Ok(None);
    };

    let stored_identity = identity::load(disk, data_dir)?;
    let has_rejoined = stored_identity.is_some_and(|stored| stored.node.get() != marker.raft_id);
    if has_rejoined {
        remove_marker(disk, data_dir)?;
        return Ok(None);
    }

    move_data(
        disk,
        data_dir,
        &data_dir.join(DIRECTORY).join(&marker.folder),
    )?;
    configure_rejoin(config, &marker)?;
    let cluster = marker.cluster_id.parse().map_err(|error| corrupt(&error))?;
    Ok(Some(cluster))
}

/// Moves the log, the state and the identity to `target`. Resumes a move that was interrupted.
fn move_data(disk: &dyn Disk, data_dir: &Path, target: &Path) -> io::Result<()> {
    create_dir_durably(disk, data_dir, target)?;
    for subdir in [LOG_DIR, STATE_DIR] {
        let from = data_dir.join(subdir);
        let to = target.join(subdir);
        let names = match disk.list(&from) {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        create_dir_durably(disk, data_dir, &to)?;
        move_all(disk, &names, &from, &to)?;
    }

    // The identity is moved last: without it, nothing would say whose data the rest is.
    let identity_file = identity::FILE_NAME.to_owned();
    if disk.list(data_dir)?.contains(&identity_file) {
        move_all(disk, &[identity_file], data_dir, target)?;
    }
    Ok(())
}

/// Changes the options so that the node joins its cluster as `marker` says.
fn configure_rejoin(config: &mut NodeConfig, marker: &RejoinMarker) -> Result<(), IdentityError> {
    let mut urls = Vec::new();
    for url in &marker.urls {
        urls.push(url.parse::<NodeUrl>().map_err(|error| corrupt(&error))?);
    }
    // The members may have moved since, so the configured addresses are added.
    for url in configured_peer_urls(config) {
        if !marker.urls.contains(&url.to_string()) {
            urls.push(url);
        }
    }

    config.bootstrap = Bootstrap::Join(urls);
    config.join_as = if marker.learner {
        JoinAs::Learner
    } else {
        JoinAs::Voter
    };
    Ok(())
}

fn corrupt(error: &dyn std::fmt::Display) -> IdentityError {
    IdentityError::Corrupt(format!("the file {MARKER_FILE} cannot be read: {error}"))
}

fn load_marker(disk: &dyn Disk, dir: &Path) -> Result<Option<RejoinMarker>, IdentityError> {
    let Some(line) = identity::load_checksummed_line(disk, dir, MARKER_FILE)? else {
        return Ok(None);
    };
    let marker: RejoinMarker = serde_json::from_str(&line).map_err(|error| corrupt(&error))?;
    if marker.version != VERSION {
        return Err(corrupt(&format!(
            "version {} is not supported",
            marker.version
        )));
    }
    Ok(Some(marker))
}

/// Takes the tables back if they are reused, and removes the file `return`. To be called when the
/// node has its new identity. If it crashes before this call, it gets all tables from the leader.
pub(super) fn finish(os: &Os, dir: &Path) -> Result<(), IdentityError> {
    let Some(marker) = load_marker(&*os.disk, dir)? else {
        return Ok(());
    };
    if marker.tables == Tables::Reused {
        match Storage::move_tables(os, &dir.join(DIRECTORY).join(&marker.folder), dir) {
            Ok(()) => {}
            // Reusing the tables is optional: the leader sends those that are missing.
            Err(error) if disk::is_full(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    remove_marker(&*os.disk, dir)
}

fn remove_marker(disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
    match disk.remove(&dir.join(MARKER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(disk.sync_dir(dir)?),
    }
}

/// Creates a directory, and makes its name durable before anything is moved into it. If a crash
/// lost the name, it would lose everything in the directory.
fn create_dir_durably(disk: &dyn Disk, data_dir: &Path, dir: &Path) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    for parent in dir.ancestors().skip(1) {
        if !parent.starts_with(data_dir) {
            break;
        }
        disk.sync_dir(parent)?;
    }
    Ok(())
}

/// Moves the files with these names to another directory, and syncs both directories.
fn move_all(disk: &dyn Disk, names: &[String], from: &Path, to: &Path) -> io::Result<()> {
    for name in names {
        disk.rename(&from.join(name), &to.join(name))?;
    }
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}

#[cfg(test)]
mod tests {
    use bitacora_os::disk::OpenMode;
    use bitacora_os::fake::{MemDisk, TearPolicy};
    use bitacora_state::command::Format;
    use bitacora_types::RaftId;

    use super::*;

    const DIR: &str = "/data";

    fn identity(node: u64) -> Identity {
        Identity {
            cluster: ClusterId::from_bytes([7; 16]),
            name: "node3".parse().unwrap(),
            node: RaftId::new(node),
            is_bootstrap_node: false,
            has_log: true,
            joined: None,
            members: Vec::new(),
            format: Format::NEWEST,
        }
    }

    fn config() -> NodeConfig {
        NodeConfig {
            name: "node3".parse().unwrap(),
            listen: "127.0.0.1:5000".parse().unwrap(),
            advertise: "http://host3:5000".parse().unwrap(),
            is_advertised: false,
            advertise_client: None,
            data_dir: DIR.into(),
            bootstrap: Bootstrap::SingleNode,
            join_as: JoinAs::Learner,
        }
    }

    fn plan() -> RejoinPlan {
        let urls = vec!["http://host1:5000".parse().unwrap()];
        RejoinPlan {
            reason: "it lost something".to_owned(),
            urls,
            join_as: JoinAs::Voter,
        }
    }

    /// The disk of a node: two files of a log, and a snapshot.
    fn disk() -> MemDisk {
        let disk = MemDisk::new();
        identity::save(&disk, Path::new(DIR), &identity(3)).unwrap();
        for file in ["log/1.wal", "log/2.wal", "state/manifest"] {
            disk.put(&Path::new(DIR).join(file), file.as_bytes());
        }
        disk
    }

    fn kept(disk: &MemDisk, folder: &str) -> Vec<String> {
        let target = Path::new(DIR).join(DIRECTORY).join(folder);
        let inside = |path: &PathBuf| Some(path.strip_prefix(&target).ok()?.display().to_string());
        disk.all_file_contents().keys().filter_map(inside).collect()
    }

    const ALL: [&str; 4] = ["identity", "log/1.wal", "log/2.wal", "state/manifest"];

    #[test]
    fn a_crash_at_any_moment_loses_nothing_and_the_next_start_resumes() {
        let quarantine = |disk: &MemDisk| {
            schedule(disk, Path::new(DIR), &identity(3), &plan(), Tables::Suspect)?;
            run_if_scheduled(disk, &mut config())
        };
        let whole = disk();
        let before = whole.mutating_call_count();
        quarantine(&whole).unwrap();
        assert_eq!(kept(&whole, "raft-id-3"), ALL);
        let mut decided = 0;
        for call in before..whole.mutating_call_count() {
            for tear in [
                TearPolicy::Nothing,
                TearPolicy::Prefix,
                TearPolicy::Sectors,
                TearPolicy::Everything,
            ] {
                let broken = disk();
                broken.crash_at_call(call);
                assert!(quarantine(&broken).is_err());
                let left = broken.after_crash(tear, call);
                let mut config = config();
                run_if_scheduled(&left, &mut config).unwrap();
                if config.bootstrap == Bootstrap::SingleNode {
                    let all = ALL.map(|file| left.open(&Path::new(DIR).join(file), OpenMode::Read));
                    assert!(
                        all.iter().all(Result::is_ok),
                        "nothing was recorded yet: call {call}"
                    );
                    continue;
                }
                decided += 1;
                assert_eq!(kept(&left, "raft-id-3"), ALL, "call {call}, {tear:?}");
                assert_eq!(config.bootstrap, Bootstrap::Join(plan().urls));
                assert_eq!(config.join_as, JoinAs::Voter);
            }
        }
        assert!(decided > 10, "{decided}");
    }

    #[test]
    fn a_rejoined_node_keeps_its_new_data_and_the_same_id_gets_another_directory() {
        let disk = disk();
        schedule(
            &disk,
            Path::new(DIR),
            &identity(3),
            &plan(),
            Tables::Suspect,
        )
        .unwrap();
        run_if_scheduled(&disk, &mut config()).unwrap();
        // The node joined again, and crashed before it removed the file.
        identity::save(&disk, Path::new(DIR), &identity(1 << 40)).unwrap();
        disk.put(&Path::new(DIR).join("log/1.wal"), b"new");
        let mut again = config();
        run_if_scheduled(&disk, &mut again).unwrap();
        assert_eq!(again, config(), "the node has joined already");
        assert_eq!(
            disk.file_content(&Path::new(DIR).join("log/1.wal"))
                .unwrap(),
            b"new"
        );
        // An operator puts back an older copy of the disk.
        identity::save(&disk, Path::new(DIR), &identity(3)).unwrap();
        schedule(
            &disk,
            Path::new(DIR),
            &identity(3),
            &plan(),
            Tables::Suspect,
        )
        .unwrap();
        run_if_scheduled(&disk, &mut config()).unwrap();
        assert_eq!(kept(&disk, "raft-id-3"), ALL);
        assert_eq!(kept(&disk, "raft-id-3-2"), ["identity", "log/1.wal"]);
    }
}
