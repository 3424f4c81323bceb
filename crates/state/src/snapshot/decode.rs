//! Decodes a snapshot. Keeps invariants SN2 and SN3, listed in `mod.rs`.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::mpsc::{self, Sender};

use bitacora_types::{
    Index, IndexEntry, Key, LeaseId, Position, Term, TokenId, ValidationError, Value, WriteId,
};

use super::{ENTRY_FIXED, Form, SnapshotError};
use crate::ancestry::Ancestry;
use crate::changes::ChangeHistory;
use crate::command::{Cutoffs, Format, Retention, TokenOutcome, decode_outcome, decode_token};
use crate::dedup::{WriteRecord, record_digest};
use crate::entry_codec::EntryHeader;
use crate::entry_times::{EntryTimes, SAMPLES_MAX, Sample};
use crate::erasures::Erasure;
use crate::kv::{StateHash, StateView, entry_digest, insert_ascending};
use crate::leases::{Lease, lease_digest};
use crate::machine::State;
use crate::owner::Owner;
use crate::pasts::{Life, Past, Pasts};
use crate::recent_lives::RecentLives;
use crate::tables::Frontier;
use crate::tokens::Tokens;
use crate::values::{DiscardValues, ValueSink};
use crate::write_clock::WriteClock;

/// At most this much memory is allocated in advance because of a length in the input (SN3).
const PREALLOCATE_MAX_BYTES: u64 = 64 << 10;
/// Keys go from the reader to the map in groups of this size.
const GROUP_ENTRIES: usize = 1024;
const INVALID_ENTRY: SnapshotError = SnapshotError::Corrupt("the metadata of a key is not valid");
const INVALID_LEASE: SnapshotError = SnapshotError::Corrupt("a lease is not valid");
const INVALID_WRITE: SnapshotError = SnapshotError::Corrupt("a write with an id is not valid");
const INVALID_TOKEN: SnapshotError = SnapshotError::Corrupt("a token is not valid");

/// Runs two closures to completion, either concurrently or in order.
pub type JoinFn = fn(&mut dyn FnMut(), &mut (dyn FnMut() + Send));

/// Decodes and verifies a checkpoint. Returns the state and the caller's `extra` bytes. Makes many
/// small reads, so `reader` should be buffered. `join` runs the two largest parts: one reads the
/// keys, and one builds the map.
///
/// # Errors
/// [`SnapshotError::Read`] if the reader fails, and [`SnapshotError::Format`] if this release
/// cannot read the format. The other errors mean that the input is not an intact checkpoint.
pub fn decode(reader: impl Read, join: JoinFn) -> Result<(State, Vec<u8>), SnapshotError> {
    decode_state(reader, None, join)
}

/// Like [`decode`] for [`Form::Backup`]. Its large values get new ids, so the state is no replica
/// of the old cluster: it must end in [`State::start_new_cluster`].
///
/// # Errors
/// Those of [`decode`], and [`SnapshotError::Store`] if the sink fails.
pub fn import(
    reader: impl Read,
    sink: &mut dyn ValueSink,
    join: JoinFn,
) -> Result<(State, Vec<u8>), SnapshotError> {
    decode_state(reader, Some(sink), join)
}

fn decode_state(
    reader: impl Read,
    sink: Option<&mut dyn ValueSink>,
    join: JoinFn,
) -> Result<(State, Vec<u8>), SnapshotError> {
    let mut input = Decoder::new(reader, sink);
    let mut view = input.header()?;
    let extra = input.extra()?;
    let applied = view.applied();

    input.build_map(&mut view, join)?;
    input.writes(applied, view.format(), |owner, id, record| {
        if view.writes.get(owner, &id).is_some() {
            return Err(INVALID_WRITE);
        }
        view.writes.insert(owner, id, record);
        Ok(())
    })?;
    input.leases(applied, |id, lease| {
        let is_new = view.leases.grant(id, lease);
        debug_assert!(is_new, "the ids are ascending, so none is taken");
    })?;
    if !view.leases.is_consistent() {
        return Err(INVALID_LEASE);
    }
    input.remaining_fields(&mut view)?;
    input.check_hash(view.hash())?;
    input.finish()?;
    Ok((State { current: view }, extra))
}

/// What [`verify`] has found.
#[derive(Debug, Clone, Copy)]
pub struct Summary {
    /// The position of the last entry.
    pub applied: Option<Position>,
    /// Number of keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub key_value_bytes: u64,
    pub hash: StateHash,
    pub frontier: Frontier,
}

/// Decodes a snapshot and checks its state hash and its checksum, without the memory for its state.
/// The hash was computed when each key was written, so this also finds values that have changed in
/// memory since. `reader` should be buffered. Also returns the extra bytes.
///
/// # Errors
/// Those of [`decode`].
pub fn verify(reader: impl Read, form: Form) -> Result<(Summary, Vec<u8>), SnapshotError> {
    let sink: &mut dyn ValueSink = &mut DiscardValues::default();
    let mut input = Decoder::new(reader, (form == Form::Backup).then_some(sink));
    let mut view = input.header()?;
    let extra = input.extra()?;
    let applied = view.applied();

    // The keys, writes and leases are not put into the view. Only their digests are added up.
    let mut digest_sum = 0_u128;
    let mut add = |digest| digest_sum = digest_sum.wrapping_add(digest);
    let keys = input.key_count()?;
    let key_value_bytes =
        input.entries(keys, applied, |key, entry| add(entry_digest(&key, &entry)))?;
    input.writes(applied, view.format(), |owner, id, record| {
        add(record_digest(owner, &id, &record));
        Ok(())
    })?;
    input.leases(applied, |id, lease| add(lease_digest(id, lease)))?;
    input.remaining_fields(&mut view)?;
    let hash = view.hash().with_digests(digest_sum);
    input.check_hash(hash)?;
    input.finish()?;

    let summary = Summary {
        applied,
        keys,
        key_value_bytes,
        hash,
        frontier: view.frontier(),
    };
    Ok((summary, extra))
}

struct Decoder<'a, R> {
    /// Stores the large values of a [`Form::Backup`]. `None` for a checkpoint.
    sink: Option<&'a mut dyn ValueSink>,
    reader: R,
    crc: u32,
    /// What [`Decoder::bytes`] has read.
    buffer: Vec<u8>,
}

impl<'a, R: Read> Decoder<'a, R> {
    fn new(reader: R, sink: Option<&'a mut dyn ValueSink>) -> Self {
        Self {
            sink,
            reader,
            crc: 0,
            buffer: Vec::new(),
        }
    }

    /// Reads the header. Returns an empty state with its format and its position.
    fn header(&mut self) -> Result<StateView, SnapshotError> {
        let form = if self.sink.is_some() {
            Form::Backup
        } else {
            Form::Checkpoint
        };
        if self.array::<8>("header")? != form.magic() {
            return Err(SnapshotError::NotASnapshot);
        }
        let mut view = StateView::default();
        match Format::supported(u8::from_le_bytes(self.array("format")?)) {
            Ok(format) => view.upgrade_format(format),
            Err(error) => return Err(self.unsupported_or_corrupt(SnapshotError::Format(error))),
        }
        if let Some(applied) = self.applied()? {
            view.advance_applied(applied);
        }
        Ok(view)
    }

    /// Reads the bytes that the caller of [`super::encode`] has added.
    fn extra(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let length = self.u64("header")?;
        Ok(self.bytes(length, "extra bytes")?.to_vec())
    }

    /// Reads all between the leases and the state hash into `view`.
    fn remaining_fields(&mut self, view: &mut StateView) -> Result<(), SnapshotError> {
        view.tokens = self.tokens(view.applied())?;
        if view.format() >= Format::DECLARATIONS {
            self.tombstones(&mut view.tokens)?;
        }
        if view.format() >= Format::SUSPENSIONS {
            self.suspensions(&mut view.tokens)?;
        }
        view.compacted_index = Index::new(self.u64("compacted index")?);
        view.discarded.index = Index::new(self.u64("discarded index")?);
        view.discarded.unix_ms = self.u64("discarded time")?;
        if view.format() >= Format::RETENTION {
            let bytes = self.array("retention")?;
            view.retention = Retention::from_bytes(&bytes);
            if view.retention.is_none() && bytes != [0; Retention::BYTES] {
                return Err(SnapshotError::Corrupt("its retention is not valid"));
            }
        }
        if view.format() >= Format::RESTORES {
            view.lost = self.lost(view.next_index())?.into();
        }
        if view.format() >= Format::TIMELINES {
            let length = self.u64("ancestry")?;
            view.ancestry = Ancestry::from_bytes(self.bytes(length, "ancestry")?)
                .ok_or(SnapshotError::Corrupt("its ancestry is not valid"))?;
        }
        if view.format() >= Format::KEY_HISTORY {
            self.key_history(view)?;
        } else {
            view.spared = Cutoffs::all(view.cutoff().index).spared;
        }
        if view.format() >= Format::WRITE_TIMINGS {
            view.write_clock = self.write_clock()?;
        }
        if view.format() >= Format::PASTS {
            view.entry_times = self.entry_times()?;
            view.pasts = self.pasts(view.next_index())?;
            view.recent_lives = self.recent_lives()?;
        }
        self.counters(view)
    }

    fn entry_times(&mut self) -> Result<EntryTimes, SnapshotError> {
        let last_unix_ms = self.u64("times")?;
        let mut samples = Vec::<Sample>::new();
        for _ in 0..self.u64("times")? {
            let index = Index::new(self.u64("time")?);
            let seconds = self.u64("time")?;
            let is_later = |last: &Sample| last.index < index && last.seconds <= seconds;
            if samples.len() == SAMPLES_MAX || !samples.last().is_none_or(is_later) {
                return Err(SnapshotError::Corrupt("the time of an entry is not valid"));
            }
            samples.push(Sample { index, seconds });
        }
        Ok(EntryTimes::new(samples, last_unix_ms))
    }

    /// Reads the pasts of keys. All their lives must end before the entry `next`.
    fn pasts(&mut self, next: Index) -> Result<Pasts, SnapshotError> {
        let mut pasts = Pasts::default();
        let mut last = None;
        for _ in 0..self.u64("pasts")? {
            let key_len = u16::from_le_bytes(self.array("past")?);
            let key = Key::new(self.bytes(key_len.into(), "past")?).map_err(invalid("key"))?;
            let start = Index::new(self.u64("past")?);
            let longest_seconds = self.u64("past")?;
            let [flag, count] = self.array("past")?;
            let mut lives = Vec::new();
            for _ in 0..count {
                lives.push(Life {
                    created: Index::new(self.u64("past")?),
                    versions: self.u64("past")?,
                    ended: Index::new(self.u64("past")?),
                });
            }
            let is_valid = |life: &Life| life.created < life.ended && life.ended < next;
            if last.as_ref() >= Some(&key) || flag > 1 || !lives.iter().all(is_valid) {
                return Err(SnapshotError::Corrupt("the past of a key is not valid"));
            }
            last = Some(key.clone());
            let past = Past {
                lives: lives.into(),
                start,
                longest_seconds,
                is_deleted: flag == 1,
            };
            pasts.insert(key, past);
        }
        Ok(pasts)
    }

    fn recent_lives(&mut self) -> Result<RecentLives, SnapshotError> {
        let mut lives = RecentLives::after(Index::new(self.u64("recent lives")?));
        let mut last = None;
        for _ in 0..self.u64("recent lives")? {
            let hash = self.u64("recent life")?;
            let created = Index::new(self.u64("recent life")?);
            if Some(hash) <= last || created <= lives.horizon() {
                return Err(SnapshotError::Corrupt("a recent life is not valid"));
            }
            lives.insert(hash, created);
            last = Some(hash);
        }
        Ok(lives)
    }

    fn write_clock(&mut self) -> Result<WriteClock, SnapshotError> {
        let mut numbers = [0; 4];
        for number in &mut numbers {
            *number = self.u64("clock")?;
        }
        let mut clock = WriteClock::from_numbers(numbers);

        let mut last = None;
        for _ in 0..self.u64("evictions")? {
            let owner = Owner(self.u64("eviction")?);
            let clock_ms = self.u64("eviction")?;
            if Some(owner) <= last || clock_ms == 0 {
                return Err(SnapshotError::Corrupt("an eviction is not valid"));
            }
            clock.note_eviction(owner, clock_ms);
            last = Some(owner);
        }
        Ok(clock)
    }

    /// Reads the cutoffs of the spared changes, and the erasures.
    fn key_history(&mut self, view: &mut StateView) -> Result<(), SnapshotError> {
        view.spared.earlier_changes = Index::new(self.u64("cutoffs")?);
        view.spared.last_changes = Index::new(self.u64("cutoffs")?);
        view.purges_end = Index::new(self.u64("last purge")?);
        view.erasures_end = Index::new(self.u64("last erasure")?);
        let next = view.next_index();
        if view.cutoffs().clamped(next) != view.cutoffs() || view.purges_end > next {
            return Err(SnapshotError::Corrupt("its cutoffs are not valid"));
        }

        let mut last = None;
        for _ in 0..self.u64("erasures")? {
            let key_len = u16::from_le_bytes(self.array("erasure")?);
            let key = Key::new(self.bytes(key_len.into(), "erasure")?).map_err(invalid("key"))?;
            let erasure = Erasure {
                index: Index::new(self.u64("erasure")?),
                values_end: Index::new(self.u64("erasure")?),
            };
            let is_in_order = last.as_ref() < Some(&key);
            if !is_in_order || erasure.values_end > erasure.index || erasure.index >= next {
                return Err(SnapshotError::Corrupt("an erasure is not valid"));
            }
            last = Some(key.clone());
            view.values.erasures.insert(key, erasure);
        }
        Ok(())
    }

    /// Reads the frontier and the revision into `view`.
    fn counters(&mut self, view: &mut StateView) -> Result<(), SnapshotError> {
        let sequence = self.u64("frontier")?;
        let value_id = self.u64("frontier")?;
        let changes_end = Index::new(self.u64("revision")?);
        let index = view.next_index();
        let is_ahead_of_log = changes_end.max(view.cutoff().index) > index;
        let may_overflow = i64::try_from(sequence.max(value_id)).is_err();
        if is_ahead_of_log || may_overflow {
            return Err(SnapshotError::Corrupt("its counters are not valid"));
        }
        let frontier = Frontier {
            sequence,
            value_id,
            index,
        };
        view.changes = ChangeHistory::new(frontier, changes_end);
        view.values.first_id = value_id;
        Ok(())
    }

    /// Reads the state hash, and compares it with the hash of what was decoded.
    fn check_hash(&mut self, computed: StateHash) -> Result<(), SnapshotError> {
        if self.array::<16>("state hash")? != computed.to_bytes() {
            return Err(SnapshotError::Corrupt(
                "its entries do not match its state hash",
            ));
        }
        Ok(())
    }

    /// Reads the checksum, and the end of the input.
    fn finish(mut self) -> Result<(), SnapshotError> {
        let found = self.crc;
        let expected = u32::from_le_bytes(self.array("checksum")?);
        if expected != found {
            return Err(SnapshotError::Checksum { expected, found });
        }
        match self.bytes(1, "end") {
            Err(SnapshotError::Truncated(_)) => Ok(()),
            Ok(_) => Err(SnapshotError::TrailingBytes),
            Err(error) => Err(error),
        }
    }

    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], SnapshotError> {
        let mut array = [0; N];
        read_exact(&mut self.reader, &mut array, what)?;
        self.crc = crc32c::crc32c_append(self.crc, &array);
        Ok(array)
    }

    fn u64(&mut self, what: &'static str) -> Result<u64, SnapshotError> {
        Ok(u64::from_le_bytes(self.array(what)?))
    }

    /// Reads `length` bytes. The next call overwrites them.
    fn bytes(&mut self, length: u64, what: &'static str) -> Result<&[u8], SnapshotError> {
        self.buffer.clear();
        let mut left = length;
        while left > 0 {
            let next = left.min(PREALLOCATE_MAX_BYTES);
            let start = self.buffer.len();
            let end = start.saturating_add(usize::try_from(next).unwrap_or_default());
            self.buffer.resize(end, 0);
            read_exact(
                &mut self.reader,
                self.buffer.get_mut(start..).unwrap_or_default(),
                what,
            )?;
            left = left.saturating_sub(next);
        }
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer);
        Ok(&self.buffer)
    }

    /// The error for a snapshot whose format is not supported. Every format ends with a checksum,
    /// so this reads the rest of the input to tell another format from a corrupt byte.
    fn unsupported_or_corrupt(&mut self, unsupported: SnapshotError) -> SnapshotError {
        // The bytes that are not in `self.crc` yet, because they may be the checksum.
        let mut tail = Vec::new();
        loop {
            let mut chunk = self.reader.by_ref().take(PREALLOCATE_MAX_BYTES);
            match chunk.read_to_end(&mut tail) {
                Err(error) => return SnapshotError::Read(error),
                Ok(0) if tail == self.crc.to_le_bytes() => return unsupported,
                Ok(0) => return SnapshotError::Corrupt("its version is not valid"),
                Ok(_) => {}
            }
            let last_bytes = tail.split_off(tail.len().saturating_sub(size_of::<u32>()));
            self.crc = crc32c::crc32c_append(self.crc, &tail);
            tail = last_bytes;
        }
    }

    fn applied(&mut self) -> Result<Option<Position>, SnapshotError> {
        let [flag] = self.array("header")?;
        let term = Term::new(self.u64("header")?);
        let index = Index::new(self.u64("header")?);
        match (flag, term.get(), index.get()) {
            (1, _, _) => Ok(Some(Position { term, index })),
            (0, 0, 0) => Ok(None),
            _ => Err(SnapshotError::Corrupt(
                "its position in the log is not valid",
            )),
        }
    }

    /// Reads the keys in one closure of `join`, and inserts them into `view` in the other.
    fn build_map(&mut self, view: &mut StateView, join: JoinFn) -> Result<(), SnapshotError> {
        // The channel has no bound, because that would block the closures if they run in turn. A
        // waiting key takes less memory than it will take in the map.
        let (sender, groups) = mpsc::channel();
        let mut sender = Some(sender);
        let mut result = Ok(());
        let applied = view.applied();
        let mut read = || {
            // Dropping the sender tells the other closure that the map is complete.
            if let Some(sender) = sender.take() {
                result = self.send_entries(applied, &sender);
            }
        };
        let mut insert = move || insert_ascending(view, groups.iter().flatten());
        join(&mut read, &mut insert);
        result
    }

    fn send_entries(
        &mut self,
        applied: Option<Position>,
        sender: &Sender<Vec<(Key, IndexEntry)>>,
    ) -> Result<(), SnapshotError> {
        let mut group = Vec::new();
        // Sending cannot fail, because the receiver lives longer than this function.
        let send = |group| drop(sender.send(group));
        let count = self.key_count()?;
        self.entries(count, applied, |key, entry| {
            group.push((key, entry));
            if group.len() == GROUP_ENTRIES {
                send(std::mem::take(&mut group));
            }
        })?;
        send(group);
        Ok(())
    }

    fn key_count(&mut self) -> Result<u64, SnapshotError> {
        self.u64("number of entries")
    }

    /// Reads and checks the keys. Returns the bytes of keys and values.
    fn entries(
        &mut self,
        count: u64,
        applied: Option<Position>,
        mut visit: impl FnMut(Key, IndexEntry),
    ) -> Result<u64, SnapshotError> {
        // The empty start value is smaller than every key.
        let mut last = Vec::new();
        let mut bytes = 0;
        for _ in 0..count {
            let (key, entry) = self.entry()?;
            if applied.is_none_or(|applied| entry.metadata().modify_index > applied.index) {
                return Err(INVALID_ENTRY);
            }
            if last.as_slice() >= key.as_bytes() {
                return Err(SnapshotError::Corrupt(
                    "its keys are not in ascending order",
                ));
            }
            last.clear();
            last.extend_from_slice(key.as_bytes());
            bytes += (last.len() + entry.stored_len()) as u64;
            visit(key, entry);
        }
        Ok(bytes)
    }

    /// Reads and checks the writes with an id.
    fn writes(
        &mut self,
        applied: Option<Position>,
        format: Format,
        mut visit: impl FnMut(Owner, WriteId, WriteRecord) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let mut last = None;
        for _ in 0..self.u64("writes")? {
            let owner = Owner(self.u64("write")?);
            let (id, record) = self.write(format)?;
            let order = Some((owner, record.position.index));
            // The order of positions is not enough: it ignores the index if the terms differ.
            let is_applied = applied.is_some_and(|applied| {
                record.position.term <= applied.term && record.position.index <= applied.index
            });
            if order <= last || !is_applied || decode_outcome(&record.outcome).is_err() {
                return Err(INVALID_WRITE);
            }
            visit(owner, id, record)?;
            last = order;
        }
        Ok(())
    }

    /// Reads one write, after its owner.
    fn write(&mut self, format: Format) -> Result<(WriteId, WriteRecord), SnapshotError> {
        let position = Position {
            term: Term::new(self.u64("write")?),
            index: Index::new(self.u64("write")?),
        };
        let wall_unix_ms = self.u64("write")?;
        let command_hash = u128::from_le_bytes(self.array("write")?);

        let [id_len] = self.array("write")?;
        let id = self.bytes(u64::from(id_len), "write")?;
        let id = String::from_utf8_lossy(id)
            .parse()
            .map_err(invalid("write id"))?;

        let outcome_len = u32::from_le_bytes(self.array("write")?);
        let outcome = self.bytes(u64::from(outcome_len), "outcome")?.into();
        let clock_ms = if format >= Format::WRITE_TIMINGS {
            self.u64("write")?
        } else {
            0
        };
        let record = WriteRecord {
            position,
            wall_unix_ms,
            clock_ms,
            command_hash,
            outcome,
        };
        Ok((id, record))
    }

    fn leases(
        &mut self,
        applied: Option<Position>,
        mut visit: impl FnMut(LeaseId, Lease),
    ) -> Result<(), SnapshotError> {
        let mut last = None;
        for _ in 0..self.u64("leases")? {
            let id = LeaseId::new(self.u64("lease")?);
            let ttl_ms = self.u64("lease")?;
            let granted = Index::new(self.u64("lease")?);
            let owner = Owner(self.u64("lease")?);
            let [flag] = self.array("lease")?;
            let id = id.ok_or(INVALID_LEASE)?;
            let is_applied = applied.is_some_and(|applied| granted <= applied.index);
            if Some(id) <= last || !is_applied || flag > 1 {
                return Err(INVALID_LEASE);
            }
            let lease = Lease {
                ttl_ms,
                granted,
                is_implicit: flag == 1,
                key_count: 0,
                owner,
            };
            visit(id, lease);
            last = Some(id);
        }
        Ok(())
    }

    fn tokens(&mut self, applied: Option<Position>) -> Result<Tokens, SnapshotError> {
        let applied = applied.map(|applied| applied.index);
        let mut tokens = Tokens::default();
        let mut last = None;
        for _ in 0..self.u64("tokens")? {
            let created = Index::new(self.u64("token")?);
            let length = u32::from_le_bytes(self.array("token")?);
            let bytes = self.bytes(u64::from(length), "token")?;
            let (token, makers) = decode_token(bytes).map_err(|_| INVALID_TOKEN)?;
            let order = Some((token.name.clone(), created));
            if order <= last || Some(created) > applied {
                return Err(INVALID_TOKEN);
            }
            last = order;
            if tokens.create(created, token, makers) != TokenOutcome::Applied {
                return Err(INVALID_TOKEN);
            }
        }
        Ok(tokens)
    }

    fn tombstones(&mut self, tokens: &mut Tokens) -> Result<(), SnapshotError> {
        for _ in 0..self.u64("tombstones")? {
            let id = TokenId::new(self.u64("tombstone")?);
            if tokens.tombstones.get_max() >= Some(&id) || tokens.by_id.contains_key(&id) {
                return Err(SnapshotError::Corrupt(
                    "the tombstone of a token is not valid",
                ));
            }
            tokens.add_tombstone(id);
        }
        Ok(())
    }

    fn suspensions(&mut self, tokens: &mut Tokens) -> Result<(), SnapshotError> {
        for _ in 0..self.u64("suspensions")? {
            let id = TokenId::new(self.u64("suspension")?);
            let is_in_order = tokens.suspended.get_max() < Some(&id);
            if !is_in_order || tokens.suspend(id) != TokenOutcome::Applied {
                return Err(SnapshotError::Corrupt(
                    "the suspension of a token is not valid",
                ));
            }
        }
        Ok(())
    }

    /// Reads the indexes that restores have skipped. All must end before the entry `next`.
    fn lost(&mut self, next: Index) -> Result<Vec<Range<Index>>, SnapshotError> {
        let mut ranges = Vec::<Range<Index>>::new();
        for _ in 0..self.u64("restores")? {
            let lost = Index::new(self.u64("restore")?)..Index::new(self.u64("restore")?);
            let is_in_order = ranges.last().is_none_or(|earlier| earlier.end < lost.start);
            if !is_in_order || lost.start > lost.end || lost.end >= next {
                return Err(SnapshotError::Corrupt(
                    "the indexes of a restore are not valid",
                ));
            }
            ranges.push(lost);
        }
        Ok(ranges)
    }

    fn entry(&mut self) -> Result<(Key, IndexEntry), SnapshotError> {
        // Read in one piece, because computing a checksum over many small pieces takes longer than
        // everything else here.
        let [low, high, header @ ..] = self.array::<ENTRY_FIXED>("entry")?;
        let header = EntryHeader::decode(&mut header.as_slice())
            .filter(|header| !header.is_erased)
            .ok_or(INVALID_ENTRY)?;
        let key = self.bytes(u16::from_le_bytes([low, high]).into(), "key")?;
        let key = Key::new(key).map_err(invalid("key"))?;
        let length = if self.sink.is_some() {
            header.stored_len()
        } else {
            header.content_len()
        };
        self.bytes(length as u64, "value")?;
        let Some(sink) = &mut self.sink else {
            return Ok((key, header.with_content(&self.buffer).ok_or(INVALID_ENTRY)?));
        };
        let value = Value::from_stored_bytes(&self.buffer, header.content_type_len.into())
            .map_err(invalid("value"))?;
        let entry = sink
            .index_entry(value, header.metadata)
            .map_err(SnapshotError::Store)?;
        Ok((key, entry))
    }
}

fn invalid(what: &'static str) -> impl FnOnce(ValidationError) -> SnapshotError {
    move |source| SnapshotError::Invalid { what, source }
}

fn read_exact(
    reader: &mut impl Read,
    buffer: &mut [u8],
    what: &'static str,
) -> Result<(), SnapshotError> {
    reader
        .read_exact(buffer)
        .map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => SnapshotError::Truncated(what),
            _ => SnapshotError::Read(error),
        })
}

/// A [`JoinFn`] without a second thread.
#[cfg(any(test, feature = "test-util"))]
pub fn in_turn(first: &mut dyn FnMut(), second: &mut (dyn FnMut() + Send)) {
    first();
    second();
}
