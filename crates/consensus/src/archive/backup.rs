//! A backup: the state at one applied index, after a header that describes it.
//!
//! Any node can create a backup, even without a leader: a view of the state is always consistent.
//! The header says how old the state was, as far as the node knew.
//!
//! ```text
//! one line of JSON, the header          for people and programs
//! its CRC-32C as eight hex digits
//! a snapshot (`state::snapshot`)        with its own checksum at its end
//! ```
//!
//! # Invariants
//! - A backup with a flipped, missing or additional byte is refused.
//! - The header and the snapshot have the same index, term and number of keys.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::time::Duration;

use bitacora_os::{Os, process};
use bitacora_state::command::{Format, UnsupportedFormat};
use bitacora_state::snapshot::{self, Form};
use bitacora_state::{State, StateView, ValueSink};
use bitacora_types::{Position, Term};
use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::raft::error::StartError;
use crate::raft::{
    Raft, Salvage, SnapshotMeta, decode_snapshot_meta, encode_snapshot_meta, replay_files,
};
use crate::status::{Role, Status};
pub use bitacora_state::snapshot::SnapshotError;

const FORMAT: &str = "bitacora-backup";
/// Maximum length of a line of the header.
const HEADER_MAX_BYTES: u64 = 1 << 20;
/// Size of the buffer for reading.
const READ_BYTES: usize = 64 << 10;

/// The header of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupHeader {
    format: String,
    version: u8,
    /// The cluster it was taken from, as in the API.
    pub cluster_id: String,
    /// The node it was taken from.
    pub node: String,
    /// The last index in the backup.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Number of keys.
    pub keys: u64,
    /// Length of the snapshot that follows.
    pub snapshot_bytes: u64,
    /// The node's wall clock at that time.
    pub created_unix_ms: u64,
    /// Whether the node was in contact with a majority at that time, itself or through its leader.
    pub current: bool,
    /// Maximum age of the state at that time. `None`: the node did not know it.
    pub staleness_ms: Option<u64>,
    /// Names of the cluster's members.
    pub members: Vec<String>,
}

/// The fields with which the header starts in every version.
#[derive(Deserialize)]
struct VersionHeader {
    format: String,
    version: u64,
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// It cannot be read.
    #[error("the backup cannot be read: {0}")]
    Read(#[from] io::Error),
    /// It is not a backup.
    #[error("this is not a backup made by bitacora")]
    NotABackup,
    /// The header is not valid.
    #[error("the backup is corrupt: {0}")]
    InvalidHeader(String),
    /// This release cannot read its format.
    #[error("the backup has {0}")]
    Format(#[from] UnsupportedFormat),
    /// The snapshot is invalid, or was written by a newer release.
    #[error("the backup cannot be read: {0}")]
    Snapshot(#[from] SnapshotError),
    /// The header and the snapshot are valid, but do not belong together.
    #[error("the backup is corrupt: the {0} in its header does not match its content")]
    Mismatch(&'static str),
}

impl BackupError {
    /// Whether the content is corrupt, as opposed to unreadable or in an unsupported format.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Read(_) | Self::Format(_) => false,
            Self::Snapshot(error) => !matches!(
                error,
                SnapshotError::Read(_) | SnapshotError::Store(_) | SnapshotError::Format(_)
            ),
            Self::NotABackup | Self::InvalidHeader(_) | Self::Mismatch(_) => true,
        }
    }
}

/// A backup that is to be written.
pub struct Backup {
    pub header: BackupHeader,
    header_lines: Bytes,
    view: StateView,
    extra: Bytes,
}

impl Backup {
    fn new(mut header: BackupHeader, view: StateView, meta: &SnapshotMeta) -> io::Result<Self> {
        let (view, extra) = (view.without_history().blocking(), encode_snapshot_meta(meta));
        header.snapshot_bytes = snapshot::encoded_len(&view, &extra, Form::Backup);
        let line = serde_json::to_string(&header).map_err(io::Error::other)?;
        let header_lines = format!("{line}\n{:08x}\n", crc32c::crc32c(line.as_bytes())).into();
        Ok(Self { header, header_lines, view, extra })
    }

    /// Its length in bytes.
    pub fn encoded_len(&self) -> u64 {
        self.header.snapshot_bytes.saturating_add(self.header_lines.len() as u64)
    }

    /// Its bytes, in chunks. Later writes do not change them. Blocks.
    pub fn chunks(&self) -> impl Iterator<Item = io::Result<Bytes>> + Send + '_ {
        let state = snapshot::encode(&self.view, &self.extra, Form::Backup);
        std::iter::once(Ok(self.header_lines.clone()))
            .chain(state.map(|it| it.map_err(io::Error::other)))
    }
}

impl Backup {
    /// A backup of this node's current state. `None` before the first entry is applied.
    ///
    /// # Errors
    /// Returns an error if the header cannot be serialized.
    pub fn create(raft: &Raft) -> io::Result<Option<Self>> {
        // Read the staleness first, so that it is an upper bound for the view.
        let (status, staleness) = (raft.status(), raft.staleness());
        let ((view, meta), context) = (raft.view_with_snapshot_meta(), raft.context());
        let Some(Position { term, index }) = view.applied() else { return Ok(None) };
        let ms = |age: Duration| u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let header = BackupHeader {
            format: FORMAT.to_owned(),
            version: view.format().get(),
            cluster_id: context.me.cluster.to_string(),
            node: context.name.to_string(),
            index: index.get(),
            term: term.get(),
            keys: view.len() as u64,
            snapshot_bytes: 0,
            created_unix_ms: context.os.clock.wall_unix_ms(),
            current: is_current(&status, term, staleness, raft.leader_lease())
                && !raft.divergence().is_suspect(),
            staleness_ms: staleness.map(ms),
            members: status.members.iter().map(|member| member.name.to_string()).collect(),
        };
        Self::new(header, view, &meta).map(Some)
    }

    /// A backup from the files of a stopped node, with all entries of its log. `None` if it has no
    /// entry. With `salvage`, it leaves out the keys whose values are damaged.
    ///
    /// # Errors
    /// The files are unreadable, corrupt or in an unsupported format.
    pub fn from_files(
        os: &Os,
        identity: &Identity,
        data_dir: &Path,
        log_dir: &Path,
        salvage: Option<&mut Salvage>,
    ) -> Result<Option<Self>, StartError> {
        let (meta, state) = replay_files(os, (data_dir, log_dir), salvage)?;
        let view = state.view();
        let Some(Position { term, index }) = view.applied() else { return Ok(None) };
        let header = BackupHeader {
            format: FORMAT.to_owned(),
            version: view.format().get(),
            cluster_id: identity.cluster.to_string(),
            node: identity.name.to_string(),
            index: index.get(),
            term: term.get(),
            keys: view.len() as u64,
            snapshot_bytes: 0,
            created_unix_ms: os.clock.wall_unix_ms(),
            current: false,
            staleness_ms: None,
            members: meta.last_membership.nodes().map(|(_, node)| node.name.to_string()).collect(),
        };
        Ok(Some(Self::new(header, view, &meta)?))
    }
}

/// Whether the state is as new as this node can know.
fn is_current(
    status: &Status,
    applied: Term,
    staleness: Option<Duration>,
    lease: Duration,
) -> bool {
    // The only voter leads at once after its start, before it has applied its whole log.
    let is_single_voter = status.role == Role::Leader && status.voter_count() == 1;
    (is_single_voter && applied == status.term)
        || staleness.is_some_and(|age| age <= lease.saturating_mul(2))
}

/// A backup that was read and verified.
pub struct VerifiedBackup {
    pub header: BackupHeader,
    pub state: State,
}

/// A backup that was verified without loading its state.
pub struct BackupSummary {
    pub header: BackupHeader,
    /// What its state contains.
    pub state: snapshot::Summary,
    /// Its length in bytes.
    pub bytes: u64,
}

impl BackupHeader {
    fn check_content(&self, applied: Option<Position>, keys: u64) -> Result<(), BackupError> {
        if applied.map(|at| (at.term.get(), at.index.get())) != Some((self.term, self.index)) {
            return Err(BackupError::Mismatch("index"));
        }
        if keys == self.keys { Ok(()) } else { Err(BackupError::Mismatch("number of keys")) }
    }
}

/// Verifies a whole backup without the memory for the state: see [`snapshot::verify`].
pub fn verify(reader: impl Read) -> Result<BackupSummary, BackupError> {
    let mut reader = BufReader::with_capacity(READ_BYTES, reader);
    let (header, header_bytes) = read_header(&mut reader)?;
    let (state, _) = snapshot::verify(reader, Form::Backup)?;
    header.check_content(state.applied, state.keys)?;
    Ok(BackupSummary { bytes: header.snapshot_bytes.saturating_add(header_bytes), header, state })
}

/// Like [`verify`], for the chunks of a backup.
pub fn verify_chunks(chunks: impl Iterator<Item = io::Result<Bytes>>) -> Result<(), BackupError> {
    struct ChunkReader<I>(Bytes, I);

    impl<I: Iterator<Item = io::Result<Bytes>>> Read for ChunkReader<I> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            while self.0.is_empty()
                && let Some(chunk) = self.1.next()
            {
                self.0 = chunk?;
            }
            (&mut self.0).reader().read(buffer)
        }
    }

    verify(ChunkReader(Bytes::new(), chunks)).map(drop)
}

/// Returns the header, and its length in bytes.
pub fn read_header(mut reader: impl BufRead) -> Result<(BackupHeader, u64), BackupError> {
    let line = read_line(&mut reader)?;
    if !line.starts_with(format!("{{\"format\":\"{FORMAT}\"").as_bytes()) {
        return Err(BackupError::NotABackup);
    }
    let checksum = read_line(&mut reader)?;
    let length = (line.len() as u64).saturating_add(checksum.len() as u64).saturating_add(2);
    if checksum != format!("{:08x}", crc32c::crc32c(&line)).into_bytes() {
        return Err(BackupError::InvalidHeader(
            "the checksum of its header does not match".to_owned(),
        ));
    }
    let corrupt = |error: serde_json::Error| BackupError::InvalidHeader(error.to_string());
    // The header of a newer version may have unknown fields.
    let versioned: VersionHeader = serde_json::from_slice(&line).map_err(corrupt)?;
    if versioned.format != FORMAT {
        return Err(BackupError::NotABackup);
    }
    Format::supported(versioned.version)?;
    Ok((serde_json::from_slice(&line).map_err(corrupt)?, length))
}

/// Reads and verifies what follows the header.
pub fn read_state(
    reader: impl BufRead,
    header: BackupHeader,
    values: &mut dyn ValueSink,
) -> Result<VerifiedBackup, BackupError> {
    let (state, extra) = snapshot::import(reader, values, process::run_in_parallel)?;
    let meta = decode_snapshot_meta(extra.clone().into());
    let meta = meta.map_err(|error| BackupError::InvalidHeader(error.to_string()))?;
    let view = state.current();
    header.check_content(view.applied(), view.len() as u64)?;
    if meta.last_log_id.map(|id| (id.leader_id.term, id.index)) != Some((header.term, header.index))
    {
        return Err(BackupError::Mismatch("index"));
    }
    if snapshot::encoded_len(view, &extra, Form::Backup) != header.snapshot_bytes {
        return Err(BackupError::Mismatch("length"));
    }
    Ok(VerifiedBackup { header, state })
}

#[cfg(any(test, feature = "test-util"))]
pub(crate) fn read_and_verify(mut reader: impl BufRead) -> Result<VerifiedBackup, BackupError> {
    let (header, _) = read_header(&mut reader)?;
    read_state(reader, header, &mut bitacora_state::DiscardValues::default())
}

/// A line without its newline. An error if there is no newline.
fn read_line(reader: &mut impl BufRead) -> Result<Vec<u8>, BackupError> {
    let mut line = Vec::new();
    reader.by_ref().take(HEADER_MAX_BYTES).read_until(b'\n', &mut line)?;
    match line.pop() {
        Some(b'\n') => Ok(line),
        _ if line.starts_with(b"{") => {
            Err(BackupError::InvalidHeader("its header is truncated".to_owned()))
        }
        _ => Err(BackupError::NotABackup),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use bitacora_state::command::{Annotation, Command, Proposal};
    use bitacora_types::{Index, Key, Value};

    use super::*;
    use crate::raft::{MemberNode, Membership, StoredMembership, log_id};

    fn sample() -> Vec<u8> {
        let mut state = State::new();
        for index in 0..5_u64 {
            let pairs = [(format!("key{}", index % 3), format!("value {index}"))];
            let pair = |(key, value): (String, String)| {
                (Key::new(key).unwrap(), Value::new(value).unwrap())
            };
            let proposal = Proposal {
                wall_unix_ms: 7,
                origin: "node1".parse().unwrap(),
                principal: None,
                annotation: Annotation::default(),
                command: Command::put_all(pairs.into_iter().map(pair).collect()),
            };
            let at = Position { term: Term::new(3), index: Index::new(index) };
            state.apply(at, Some(proposal)).unwrap();
        }
        let url = "http://127.0.0.1:5000".parse().unwrap();
        let node = MemberNode::new("node1".parse().unwrap(), url);
        let members = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)]));
        let last = Some(log_id(3, 4));
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: StoredMembership::new(Some(log_id(1, 0)), members.unwrap()),
        };
        let header = BackupHeader {
            format: FORMAT.to_owned(),
            version: Format::OLDEST.get(),
            cluster_id: "ab".repeat(16),
            node: "node1".to_owned(),
            index: 4,
            term: 3,
            keys: 3,
            snapshot_bytes: 0,
            created_unix_ms: 1_767_225_600_000,
            current: true,
            staleness_ms: Some(12),
            members: vec!["node1".to_owned()],
        };
        let backup = Backup::new(header, state.view(), &meta).unwrap();
        let bytes: Vec<u8> = backup.chunks().flat_map(|chunk| chunk.unwrap()).collect();
        assert_eq!(bytes.len() as u64, backup.encoded_len());
        bytes
    }

    #[test]
    fn a_backup_is_the_golden_file_and_is_read_back() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/formats/backup.bin");
        let path = Path::new(path);
        if !path.exists() && std::env::var_os("UPDATE_GENERATED").is_some() {
            std::fs::write(path, sample()).unwrap();
        }
        let golden = std::fs::read(path).unwrap();
        assert_eq!(sample(), golden);
        let contents = read_and_verify(&golden[..]).unwrap();
        assert_eq!((contents.header.index, contents.header.keys), (4, 3));
        assert_eq!(verify(&golden[..]).unwrap().bytes, golden.len() as u64);
    }

    #[test]
    fn unsupported_format_is_not_reported_as_corruption() {
        for (version, advice) in [(300, "Use a newer release"), (2, "Use the build that wrote")] {
            let line = format!("{{\"format\":\"{FORMAT}\",\"version\":{version},\"later\":[1]}}");
            let bytes = format!("{line}\n{:08x}\nwhat comes then", crc32c::crc32c(line.as_bytes()));
            let error = read_and_verify(bytes.as_bytes()).err().unwrap();
            assert!(matches!(error, BackupError::Format(_)) && !error.is_corruption(), "{error}");
            assert!(error.to_string().contains(advice), "{error}");
        }
    }

    #[test]
    fn bit_flips_truncation_and_trailing_bytes_are_corruption() {
        let good = sample();
        for length in 0..good.len() {
            let error = read_and_verify(&good[..length]).err().unwrap();
            assert!(error.is_corruption(), "cut at {length}: {error}");
        }
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                let error = read_and_verify(&bad[..]).err();
                assert!(error.is_some_and(|e| e.is_corruption()), "bit {bit} of byte {at}");
                assert!(verify(&bad[..]).is_err(), "bit {bit} of byte {at}");
            }
        }
        let more = [good.as_slice(), b"\n"].concat();
        assert!(read_and_verify(&more[..]).err().unwrap().is_corruption());
    }
}
