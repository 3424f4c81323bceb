//! A full backup: a header, the state after one entry, and perhaps the history up to it.
//!
//! Any node can create one, even without a leader: a view of the state is always consistent. The
//! header says how old the state was, as far as the node knew.

use std::io::{self, BufRead, BufReader, Read};

use bitacora_consensus::archive::{self, StateCopy};
use bitacora_os::process;
use bitacora_state::snapshot::{self, Form, History, HistoryDecoder, HistorySink, HistorySummary};
use bitacora_state::{DiscardValues, State, StateHash, StateView};
use bitacora_types::{Position, TimelineId, whole_ms};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    BackupError, ChunkReader, blocks, decode_header, encode_header, expect_end, read_header_lines,
};

pub(super) const FORMAT: &str = "bitacora-backup";
/// Size of the buffer for reading.
const READ_BYTES: usize = 64 << 10;
/// A part of the history has at most one value, so no block of it is longer.
const HISTORY_BLOCK_MAX_BYTES: u64 = 8 << 20;

/// The header of a full backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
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
    /// The timeline of the last entry. `None` before format 15.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<TimelineId>,
    /// `None` if no history follows the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryHeader>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryHeader {
    estimated_bytes: u64,
    #[serde(flatten)]
    pub(crate) basis: Basis,
}

/// The circumstances under which a full backup was written. When one of them changes, the schedule
/// begins a new generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    /// The version of the node.
    release: String,
    /// The format of the cluster.
    state_format: u8,
    /// An administrator has discarded the records before this index.
    pub(crate) discarded_before: u64,
    /// The index after the last erasure.
    #[serde(default)]
    pub(crate) erased_before: u64,
}

impl Basis {
    pub(crate) fn of(view: &StateView) -> Self {
        Self {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            state_format: view.format().get(),
            discarded_before: view.discarded_before().get(),
            erased_before: view.erasures_end().get(),
        }
    }
}

impl BackupHeader {
    pub const fn has_history(&self) -> bool {
        self.history.is_some()
    }

    /// The approximate length of the backup.
    pub fn estimated_bytes(&self) -> u64 {
        let history_bytes = self
            .history
            .as_ref()
            .map_or(0, |history| history.estimated_bytes);
        self.snapshot_bytes.saturating_add(history_bytes)
    }

    /// Checks that the state and the snapshot meta in the file are those that this header
    /// describes.
    fn check_content(
        &self,
        applied: Option<Position>,
        keys: u64,
        meta: Bytes,
    ) -> Result<(), BackupError> {
        self.check_position(applied)?;
        if keys != self.keys {
            return Err(BackupError::Mismatch("number of keys"));
        }
        let meta_position = archive::decode_meta(meta).map_err(BackupError::corrupt)?;
        self.check_position(meta_position)
    }

    fn check_position(&self, position: Option<Position>) -> Result<(), BackupError> {
        match position {
            Some(at) if at.term.get() == self.term && at.index.get() == self.index => Ok(()),
            _ => Err(BackupError::Mismatch("index")),
        }
    }
}

/// What a full backup contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// The keys, leases and tokens.
    Keys,
    KeysAndHistory,
    /// Without the records that only an administrator may see.
    KeysAndPublicHistory,
}

/// A full backup that is to be written.
pub struct Backup {
    pub header: BackupHeader,
    header_lines: Bytes,
    view: StateView,
    meta: Bytes,
    history: Option<History>,
}

impl Backup {
    /// Prepares a backup of `copy`. Only its header is encoded now.
    ///
    /// # Errors
    /// The header cannot be serialized.
    pub fn new(copy: StateCopy, content: Content, now_unix_ms: u64) -> io::Result<Self> {
        let history = match content {
            Content::Keys => None,
            Content::KeysAndHistory => Some(History::new(copy.view.clone())),
            Content::KeysAndPublicHistory => {
                Some(History::new(copy.view.clone()).without_admin_records())
            }
        };
        let has_history = history.is_some();
        let view = copy.view.without_history().blocking();
        let header = BackupHeader {
            cluster_id: copy.cluster.to_string(),
            node: copy.node.to_string(),
            index: copy.applied.index.get(),
            term: copy.applied.term.get(),
            keys: view.len() as u64,
            snapshot_bytes: snapshot::encoded_len(&view, &copy.meta, Form::Backup),
            created_unix_ms: now_unix_ms,
            current: copy.is_current,
            staleness_ms: copy.staleness.map(whole_ms),
            members: copy.members.iter().map(ToString::to_string).collect(),
            timeline: view.ancestry().last().map(|timeline| timeline.id),
            history: has_history.then(|| HistoryHeader {
                estimated_bytes: copy.history_bytes,
                basis: Basis::of(&view),
            }),
        };
        let header_lines = encode_header(FORMAT, view.format(), &header)?;
        Ok(Self {
            header,
            header_lines,
            view,
            meta: copy.meta,
            history,
        })
    }

    /// Encodes the backup, one chunk at a time. Later writes to the state do not change the bytes.
    /// The iterator blocks.
    ///
    /// # Errors
    /// An item is an error if the state cannot be encoded, for example because a value is
    /// unreadable.
    pub fn chunks(&self) -> impl Iterator<Item = io::Result<Bytes>> {
        let state = snapshot::encode(&self.view, &self.meta, Form::Backup);
        let history = self
            .history
            .iter()
            .flat_map(|history| blocks::encode(history.parts()));
        std::iter::once(Ok(self.header_lines.clone()))
            .chain(state.map(|chunk| chunk.map_err(io::Error::other)))
            .chain(history)
    }
}

/// A full backup that was read and verified.
#[derive(Debug, Clone)]
pub struct BackupSummary {
    pub header: BackupHeader,
    /// The length of its keys and their values.
    pub key_value_bytes: u64,
    pub state_hash: StateHash,
    pub history: Option<HistorySummary>,
    /// Its length in bytes.
    pub bytes: u64,
}

/// Reads only the header of a full backup.
///
/// # Errors
/// The reader fails, or the header is corrupt, is not that of a backup, or has an unsupported
/// version.
pub fn read_header(mut reader: impl BufRead) -> Result<BackupHeader, BackupError> {
    decode_header(FORMAT, &read_header_lines(&mut reader)?)
}

/// Verifies a whole backup without holding its state in memory: see [`snapshot::verify`].
///
/// # Errors
/// The reader fails, the format is unsupported, or the backup is corrupt.
/// [`BackupError::is_corruption`] tells the last case from the others.
pub fn verify(reader: impl Read) -> Result<BackupSummary, BackupError> {
    let mut reader = counted(reader);
    let header = read_header(&mut reader)?;
    let (state, meta) = read_snapshot(&mut reader, &header, |snapshot| {
        snapshot::verify(snapshot, Form::Backup)
    })?;
    header.check_content(state.applied, state.keys, meta.into())?;

    let mut sink = DiscardValues::default();
    let decoder = HistoryDecoder::new(None, state.frontier, &mut sink);
    let history = read_history(&mut reader, &header, decoder, u64::MAX)?;
    Ok(BackupSummary {
        header,
        key_value_bytes: state.key_value_bytes,
        state_hash: state.hash,
        history,
        bytes: bytes_read(&reader),
    })
}

/// Like [`verify`], for the chunks of a backup.
///
/// # Errors
/// Those of [`verify`]. A chunk that is an error counts as a failed read.
pub fn verify_chunks(
    chunks: impl Iterator<Item = io::Result<Bytes>>,
) -> Result<BackupSummary, BackupError> {
    verify(ChunkReader::new(chunks))
}

/// Like [`verify`], and loads the state. `sink` gets its large values and its history, of which
/// at most `held_max_bytes` may be in memory.
pub(crate) fn import(
    reader: impl Read,
    sink: &mut dyn HistorySink,
    held_max_bytes: u64,
    on_header: impl FnOnce(&BackupHeader),
) -> Result<(BackupSummary, State), BackupError> {
    let mut reader = counted(reader);
    let header = read_header(&mut reader)?;
    on_header(&header);
    let (state, meta) = read_snapshot(&mut reader, &header, |snapshot| {
        snapshot::import(snapshot, sink, process::run_in_parallel)
    })?;
    let view = state.current();
    header.check_content(view.applied(), view.len() as u64, meta.into())?;

    let decoder = HistoryDecoder::new(Some(view), view.frontier(), sink);
    let history = read_history(&mut reader, &header, decoder, held_max_bytes)?;
    let summary = BackupSummary {
        header,
        key_value_bytes: view.key_bytes() + view.value_bytes(),
        state_hash: view.hash(),
        history,
        bytes: bytes_read(&reader),
    };
    Ok((summary, state))
}

/// Buffers `reader`, and counts its bytes for [`bytes_read`].
fn counted<R: Read>(reader: R) -> BufReader<io::Take<R>> {
    BufReader::with_capacity(READ_BYTES, reader.take(u64::MAX))
}

/// How many bytes a [`counted`] reader has read: each one has lowered its limit.
fn bytes_read<R>(reader: &BufReader<io::Take<R>>) -> u64 {
    u64::MAX - reader.get_ref().limit()
}

/// Passes the snapshot that follows the header to `decode`, which must consume all of it.
fn read_snapshot<R: Read, T>(
    reader: R,
    header: &BackupHeader,
    decode: impl FnOnce(&mut io::Take<R>) -> Result<T, snapshot::SnapshotError>,
) -> Result<T, BackupError> {
    let mut snapshot = reader.take(header.snapshot_bytes);
    let decoded = decode(&mut snapshot)?;
    if snapshot.limit() > 0 {
        return Err(BackupError::Mismatch("length"));
    }
    Ok(decoded)
}

/// Reads the history, if the header announces one, and checks that the file ends there.
fn read_history(
    mut reader: impl BufRead,
    header: &BackupHeader,
    mut decoder: HistoryDecoder<'_>,
    held_max_bytes: u64,
) -> Result<Option<HistorySummary>, BackupError> {
    if !header.has_history() {
        expect_end(reader)?;
        return Ok(None);
    }
    let mut parts = blocks::Decoder::new(&mut reader, HISTORY_BLOCK_MAX_BYTES);
    while let Some(part) = parts.next()? {
        decoder.add(&part)?;
        if decoder.held_bytes() > held_max_bytes {
            return Err(BackupError::TooLarge);
        }
    }
    expect_end(reader)?;
    Ok(Some(decoder.finish()?))
}
