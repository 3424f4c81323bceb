//! The identity of a data directory: a small file that is written before the node's first vote.
//!
//! A node with an empty disk has no identity, so it never votes under an old id. The file has one
//! line of JSON, which people can read, and one line with its CRC32C.

use std::fmt;
use std::io;
use std::path::Path;

use bitacora_config::JoinAs;
use bitacora_os::disk::{self, Disk, OpenMode};
use bitacora_os::random::Random;
use bitacora_state::command::{Format, UnsupportedFormat};
use bitacora_tables::STATE_DIR;
use bitacora_types::{ClusterId, Index, NodeName, NodeUrl, RaftId};
use serde::{Deserialize, Serialize};

/// The file's name inside the data directory.
pub const FILE_NAME: &str = "identity";
/// File name suffix of an incomplete file.
const TEMP_SUFFIX: &str = ".tmp";
/// Maximum size of the file: enough for 1,000 members.
const MAX_BYTES: u64 = 1 << 20;

/// The smallest random id. The ids of initial members are smaller.
pub(crate) const RANDOM_ID_MIN: u64 = 1 << 32;
/// Random bits of an id. JSON numbers represent such an id exactly.
const RANDOM_ID_MASK: u64 = (1 << 52) - 1;

/// A random id, which no node has had before.
pub(crate) fn random_raft_id(random: &Random) -> RaftId {
    RaftId::new(RANDOM_ID_MIN + (random.next_u64() & RANDOM_ID_MASK))
}

/// The identity of a node in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    /// This node's name.
    pub name: NodeName,
    /// This node's raft id. It is never given to another disk.
    pub node: RaftId,
    /// Whether this node bootstraps the cluster. If the bootstrap is interrupted, this node
    /// completes it.
    pub is_bootstrap_node: bool,
    /// Whether its log has been created. If the log is missing after that, it is lost.
    pub has_log: bool,
    /// How it joined an existing cluster; `None` for an initial member.
    pub joined: Option<JoinInfo>,
    /// The initial members, with this node. For a node that joined later: the members at that
    /// time.
    pub members: Vec<InitialMember>,
    /// A release that cannot read this format refuses the directory. Otherwise it could take newer
    /// files for corrupt.
    pub format: Format,
}

impl Identity {
    /// This node's entry in [`Self::members`].
    pub(crate) fn own_member(&self) -> Option<&InitialMember> {
        self.members.iter().find(|member| member.node == self.node)
    }

    /// All of [`Self::members`] except this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = &InitialMember> {
        self.members
            .iter()
            .filter(|member| member.node != self.node)
    }
}

/// How a node joined an existing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JoinInfo {
    /// Index of a committed membership that contains the node.
    pub at: Index,
    /// The role that it wants.
    pub join_as: JoinAs,
}

/// An initial member and its id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    pub node: RaftId,
    pub name: NodeName,
    /// Its URL for other nodes.
    pub url: NodeUrl,
}

/// Why an identity cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The disk failed.
    #[error("cannot read or write the identity file: {0}")]
    Io(#[from] io::Error),
    /// There is an identity already, and it is never replaced.
    #[error("this node has an identity already")]
    AlreadyExists,
    /// This release cannot read the data directory.
    #[error("the data directory has {0}. Nothing was changed")]
    Format(#[from] UnsupportedFormat),
    /// The file is corrupt.
    #[error("the identity file is corrupt: {0}")]
    Corrupt(String),
    /// There is no identity, but there are files of a node or of an interrupted restore.
    #[error(
        "{0} exists, but the file {FILE_NAME} does not: a restore was interrupted, or the identity \
         is lost. Nothing was changed. After a restore, empty the data directory and restore \
         again. Otherwise move the data directory away: with an empty one, the node joins the \
         cluster again and gets the data from the other members"
    )]
    OrphanedFile(String),
}

impl IdentityError {
    /// An error of the disk is not wrapped, so that the caller can recognize a full one.
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Io(error) => error,
            error => io::Error::other(error),
        }
    }
}

impl IdentityError {
    fn corrupt(reason: impl fmt::Display) -> Self {
        Self::Corrupt(reason.to_string())
    }
}

/// The JSON in the first line of the file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    version: u8,
    cluster_id: String,
    node: String,
    raft_id: u64,
    #[serde(rename = "founder")]
    bootstrap_node: bool,
    has_log: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    joined_at: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    join_as: Option<JoinAs>,
    members: Vec<MemberRecord>,
}

/// The field that the file has in every format.
#[derive(Deserialize)]
struct Versioned {
    version: u64,
}

/// A member in JSON, in the identity file and in control messages. Its fields are not validated.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) raft_id: u64,
    pub(crate) name: String,
    pub(crate) url: String,
}

impl From<&InitialMember> for MemberRecord {
    fn from(member: &InitialMember) -> Self {
        Self {
            raft_id: member.node.get(),
            name: member.name.to_string(),
            url: member.url.to_string(),
        }
    }
}

impl TryFrom<MemberRecord> for InitialMember {
    type Error = bitacora_types::ValidationError;

    fn try_from(member: MemberRecord) -> Result<Self, Self::Error> {
        Ok(Self {
            node: RaftId::new(member.raft_id),
            name: member.name.parse()?,
            url: member.url.parse()?,
        })
    }
}

/// Reads the identity of a data directory. `None` if there is none.
///
/// # Errors
/// Returns an error if the file is unreadable, corrupt or in an unsupported format.
pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, IdentityError> {
    load_checksummed_line(disk, dir, FILE_NAME)?
        .map(|line| decode(&line))
        .transpose()
}

/// Reads a file of one line and its checksum. `None` if there is no such file.
///
/// # Errors
/// Returns an error if the file is unreadable, too large or corrupt.
pub fn load_checksummed_line(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
) -> Result<Option<String>, IdentityError> {
    let file = match disk.open(&dir.join(name), OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let length = file.len()?;
    if length > MAX_BYTES {
        return Err(IdentityError::Corrupt(format!(
            "it has {length} bytes, which are too many"
        )));
    }

    // The conversion cannot fail after the check above.
    let length = usize::try_from(length).unwrap_or_default();
    let bytes = disk::read_exact_at(&*file, 0, length)?;
    verify_checksum(&bytes).map(Some)
}

/// Refuses a data directory that has a log or a snapshot, but no identity. A node that started with
/// them would have other data than the other nodes.
///
/// # Errors
/// [`IdentityError::OrphanedFile`] if such a file exists, [`IdentityError::Io`] if a directory
/// cannot be listed.
pub fn ensure_no_orphaned_files(
    disk: &dyn Disk,
    data_dir: &Path,
    log_dir: &Path,
) -> Result<(), IdentityError> {
    for dir in [log_dir, &data_dir.join(STATE_DIR)] {
        let names = match disk.list(dir) {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error.into()),
        };
        // Incomplete files do not count: they are removed when the directory is opened.
        if let Some(name) = names.into_iter().find(|name| !name.ends_with(TEMP_SUFFIX)) {
            return Err(IdentityError::OrphanedFile(
                dir.join(name).display().to_string(),
            ));
        }
    }
    Ok(())
}

/// Writes the identity durably, before the node does anything under it. The data directory and its
/// parents may be new, so their names are synced too.
///
/// # Errors
/// Returns an error if a write or a sync fails.
pub fn save(disk: &dyn Disk, dir: &Path, identity: &Identity) -> Result<(), IdentityError> {
    disk::sync_ancestors(disk, dir)?;
    save_checksummed_line(disk, dir, FILE_NAME, &encode(identity)?)
}

/// Writes a file of one line and its checksum durably.
///
/// # Errors
/// Returns an error if the file cannot be written, synced or renamed.
pub fn save_checksummed_line(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    line: &str,
) -> Result<(), IdentityError> {
    Ok(disk::replace_file(disk, dir, name, &append_checksum(line))?)
}

fn append_checksum(line: &str) -> Vec<u8> {
    format!("{line}\n{:08x}\n", crc32c::crc32c(line.as_bytes())).into_bytes()
}

/// Checks the content of a file that [`append_checksum`] has produced, and returns its first line.
fn verify_checksum(bytes: &[u8]) -> Result<String, IdentityError> {
    let text = std::str::from_utf8(bytes).map_err(IdentityError::corrupt)?;
    let Some((line, checksum)) = text.split_once('\n') else {
        return Err(IdentityError::corrupt(
            "its second line, the checksum, is missing",
        ));
    };
    if checksum != format!("{:08x}\n", crc32c::crc32c(line.as_bytes())) {
        return Err(IdentityError::corrupt("its checksum does not match"));
    }
    Ok(line.to_owned())
}

fn encode(identity: &Identity) -> Result<String, IdentityError> {
    let file = IdentityFile {
        version: identity.format.get(),
        cluster_id: identity.cluster.to_string(),
        node: identity.name.to_string(),
        raft_id: identity.node.get(),
        bootstrap_node: identity.is_bootstrap_node,
        has_log: identity.has_log,
        joined_at: identity.joined.map(|joined| joined.at.get()),
        join_as: identity.joined.map(|joined| joined.join_as),
        members: identity.members.iter().map(MemberRecord::from).collect(),
    };
    Ok(serde_json::to_string(&file).map_err(io::Error::other)?)
}

fn decode(line: &str) -> Result<Identity, IdentityError> {
    let Versioned { version } = serde_json::from_str(line).map_err(IdentityError::corrupt)?;
    let format = Format::supported(version)?;

    let file: IdentityFile = serde_json::from_str(line).map_err(IdentityError::corrupt)?;
    let joined = match (file.joined_at, file.join_as) {
        (None, None) => None,
        (Some(at), Some(join_as)) => Some(JoinInfo {
            at: Index::new(at),
            join_as,
        }),
        _ => {
            return Err(IdentityError::corrupt(
                "it has only one of joined_at and join_as",
            ));
        }
    };
    let members = file.members.into_iter().map(InitialMember::try_from);
    let members: Result<_, _> = members.collect();

    Ok(Identity {
        cluster: file.cluster_id.parse().map_err(IdentityError::corrupt)?,
        name: file.node.parse().map_err(IdentityError::corrupt)?,
        node: RaftId::new(file.raft_id),
        is_bootstrap_node: file.bootstrap_node,
        has_log: file.has_log,
        joined,
        members: members.map_err(IdentityError::corrupt)?,
        format,
    })
}

#[cfg(test)]
mod tests {
    use bitacora_os::disk::SystemDisk;
    use bitacora_os::fake::{MemDisk, TearPolicy};

    use super::*;

    fn identity() -> Identity {
        let member = |node, name: &str, port: u16| InitialMember {
            node: RaftId::new(node),
            name: name.parse().unwrap(),
            url: format!("http://localhost:{port}").parse().unwrap(),
        };
        Identity {
            cluster: ClusterId::from_bytes([0xab; 16]),
            name: "node2".parse().unwrap(),
            node: RaftId::new(2),
            is_bootstrap_node: false,
            has_log: true,
            joined: None,
            members: vec![member(1, "node1", 5000), member(2, "node2", 5001)],
            format: Format::NEWEST,
        }
    }

    #[test]
    fn an_identity_is_read_back_and_an_empty_directory_has_none() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(&SystemDisk, dir.path()).unwrap(), None);
        save(&SystemDisk, dir.path(), &identity()).unwrap();
        assert_eq!(load(&SystemDisk, dir.path()).unwrap(), Some(identity()));
        for join_as in [JoinAs::Voter, JoinAs::Learner] {
            let joined = Some(JoinInfo {
                at: Index::new(7),
                join_as,
            });
            let later = Identity {
                joined,
                ..identity()
            };
            assert_eq!(decode(&encode(&later).unwrap()).unwrap(), later);
        }
    }

    #[test]
    fn the_file_keeps_the_field_name_that_earlier_releases_require() {
        assert!(encode(&identity()).unwrap().contains("\"founder\""));
    }

    #[test]
    fn an_identity_in_new_directories_survives_a_power_loss() {
        let disk = MemDisk::new();
        let dir = Path::new("/made/data");
        disk.create_dir_all(Path::new("/made")).unwrap();
        disk.create_dir_all(dir).unwrap();
        save(&disk, dir, &identity()).unwrap();
        assert_eq!(
            load(&disk.after_crash(TearPolicy::Nothing, 0), dir).unwrap(),
            Some(identity())
        );
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let good = append_checksum(&encode(&identity()).unwrap());
        for length in 0..good.len() {
            assert!(verify_checksum(&good[..length]).is_err(), "cut at {length}");
        }
        for position in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[position] ^= 1 << bit;
                assert!(
                    verify_checksum(&bad).is_err(),
                    "bit {bit} of byte {position}"
                );
            }
        }
    }
}
