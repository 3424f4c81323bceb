//! Applies the segments that follow a full backup.

use std::io;
use std::ops::ControlFlow;

use bitacora_consensus::archive::decode_entry;
use bitacora_state::{EntryContent, State};
use bitacora_storage::Storage;
use bitacora_types::{Index, Position};
use bytes::Bytes;
use itertools::Itertools;

use super::Progress;
use super::plan::{Plan, Target};
use crate::Error;
use crate::catalog::SegmentFile;
use crate::format::Segment;

/// At most this many segments are downloaded at a time.
const BATCH_SEGMENTS: usize = 16;
/// A batch of downloads ends with the segment that reaches this size.
const BATCH_BYTES: u64 = 4 << 20;

/// The segments and entries that a restore has read after the full backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replayed {
    /// The number of the generation that has the full backup.
    pub generation: u32,
    pub segments: u64,
    pub entries: u64,
    /// The last entry, which may be that of the full backup.
    pub last: Index,
    /// Its time by the leader's clock, if a segment has it.
    pub last_unix_ms: Option<u64>,
}

/// A state, and the files to which it flushes.
pub(super) struct Replica<'a> {
    pub(super) state: &'a mut State,
    pub(super) storage: &'a Storage,
}

impl Replica<'_> {
    fn apply(&mut self, at: Position, content: EntryContent) -> io::Result<()> {
        self.state
            .apply_blocking(at, content)
            .map_err(io::Error::other)?;
        if self.storage.is_flush_due(self.state.current()) {
            self.storage.flush(self.state.current())?;
            self.storage.attach(self.state);
        }
        Ok(())
    }
}

impl Plan {
    /// Reads the segments up to the target. Without a replica, it only decodes their entries.
    pub(super) fn replay(
        &self,
        replica: Option<Replica<'_>>,
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Replayed, Error> {
        let last = self.base.index;
        let mut replay = Replay {
            plan: self,
            replica,
            done: Replayed {
                generation: self.base.number,
                segments: 0,
                entries: 0,
                last,
                last_unix_ms: None,
            },
            checked: last,
            end: last,
            damage: None,
            mismatch: None,
        };
        for generation in &self.chain {
            if replay.is_at_target() {
                return replay.result();
            }
            let segments = self.folder.contents(generation)?.segments;
            if replay.add_generation(&segments, progress)?.is_break() {
                return replay.result();
            }
        }
        replay.finish()
    }
}

/// A replay in progress.
struct Replay<'a, 'b> {
    plan: &'a Plan,
    replica: Option<Replica<'b>>,
    done: Replayed,
    /// The last entry after which the state has had the expected hash.
    checked: Index,
    /// The highest index in the name of a segment.
    end: Index,
    /// Why the segment with the next entry cannot be used. Another one may have that entry too.
    damage: Option<String>,
    /// The first segment after `checked` with another hash than the state. A later segment with the
    /// right hash shows that the fault was in the memory of that segment's leader.
    mismatch: Option<String>,
}

impl Replay<'_, '_> {
    fn is_at_target(&self) -> bool {
        self.plan.target == Target::Index(self.done.last)
    }

    /// Replays the segments of one generation, up to the first gap. Breaks at the target.
    fn add_generation(
        &mut self,
        segments: &[SegmentFile],
        progress: &mut dyn FnMut(Progress<'_>),
    ) -> Result<ControlFlow<()>, Error> {
        for file in segments {
            self.end = self.end.max(file.name.last);
        }
        let start = self.done.last;
        let wanted = segments.iter().filter(|file| file.name.last > start);
        for batch in batches(wanted) {
            let objects = batch.iter().map(|file| &file.object).collect_vec();
            for (file, bytes) in batch.iter().zip(self.plan.folder.read_all(&objects)) {
                if file.name.first > self.done.last.next() {
                    // There is a gap. The next generation may have the missing entries.
                    return Ok(ControlFlow::Continue(()));
                }
                if file.name.last <= self.done.last {
                    // Overlapping segments have had all of its entries.
                    continue;
                }
                if self.add_segment(file, &bytes?)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                progress(Progress::Replayed(&self.done));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Replays the new entries of a segment, or notes that it is damaged. Breaks at the target.
    fn add_segment(&mut self, file: &SegmentFile, bytes: &[u8]) -> Result<ControlFlow<()>, Error> {
        let name = self.plan.folder.describe(&file.object.path);
        let segment = match self.decode(file, &name, bytes) {
            Err(error @ Error::Corrupt { .. }) => {
                self.damage = Some(error.to_string());
                return Ok(ControlFlow::Continue(()));
            }
            decoded => decoded?,
        };
        self.damage = None;
        self.done.segments += 1;

        // Earlier segments may have had the first entries of this one.
        let overlap = self.done.last.next().get() - file.name.first.get();
        let overlap = usize::try_from(overlap).unwrap_or(usize::MAX);
        for entry in segment.entries.into_iter().skip(overlap) {
            if self.is_at_target() || self.add_entry(&name, entry)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if let Some(expected) = segment.header.state_hash {
            self.record_hash_comparison(&name, &expected);
        }
        if self.is_at_target() {
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    fn decode(&self, file: &SegmentFile, name: &str, bytes: &[u8]) -> Result<Segment, Error> {
        let segment =
            Segment::decode(bytes).map_err(|error| Error::decoding(name.to_owned(), error))?;
        let header = &segment.header;
        if header.cluster_id != self.plan.base.cluster_id
            || header.first_index != file.name.first.get()
            || header.last_index != file.name.last.get()
        {
            let reason = "its content does not match its name".to_owned();
            return Err(Error::Corrupt {
                name: name.to_owned(),
                reason,
            });
        }
        Ok(segment)
    }

    /// Replays the next entry. Breaks instead if the entry is later than the target.
    fn add_entry(&mut self, name: &str, entry: Bytes) -> Result<ControlFlow<()>, Error> {
        let index = self.done.last.next();
        let (at, content) = match decode_entry_at(index, entry) {
            Ok(decoded) => decoded,
            Err(error) => {
                let reason = format!("{name}: entry {index} is not valid: {error}");
                return Err(self.incomplete(reason, self.result()?.last));
            }
        };
        let entry_unix_ms = content.wall_unix_ms();
        if let Target::Time { unix_ms } = self.plan.target
            && entry_unix_ms > unix_ms
        {
            return Ok(ControlFlow::Break(()));
        }
        if let Some(replica) = &mut self.replica {
            replica.apply(at, content).map_err(Error::data_dir)?;
        }
        self.done.entries += 1;
        self.done.last = index;
        self.done.last_unix_ms = Some(entry_unix_ms);
        Ok(ControlFlow::Continue(()))
    }

    /// Compares the state with the hash in the segment `name`, and notes the result.
    fn record_hash_comparison(&mut self, name: &str, expected: &str) {
        let Some(replica) = &self.replica else { return };
        if replica.state.current().hash().to_string() == expected {
            self.checked = self.done.last;
            self.mismatch = None;
        } else if self.mismatch.is_none() {
            self.mismatch = Some(name.to_owned());
        }
    }

    /// What was replayed, unless the last hash was wrong.
    fn result(&self) -> Result<Replayed, Error> {
        let Some(name) = &self.mismatch else {
            return Ok(self.done);
        };
        let reason = format!("after {name}, the state differs from that of the leader");
        Err(self.incomplete(reason, self.checked))
    }

    /// Decides, after the last segment, whether the replay has got far enough.
    fn finish(self) -> Result<Replayed, Error> {
        let last = self.result()?.last;
        let target = self.plan.target;
        if self.is_at_target() {
            return Ok(self.done);
        }
        if last < self.end {
            let reason = match &self.damage {
                Some(damage) => damage.clone(),
                None => format!("the segment with index {} is missing", last.next()),
            };
            return Err(self.incomplete(reason, last));
        }
        match target {
            Target::Latest => Ok(self.done),
            Target::Time { .. } if !self.plan.is_superseded => Ok(self.done),
            Target::Index(_) | Target::Time { .. } => {
                Err(self.incomplete(format!("the segments end before {target}"), last))
            }
        }
    }

    fn incomplete(&self, reason: String, last: Index) -> Error {
        Error::Incomplete {
            name: self.plan.folder.location.to_string(),
            reason,
            last,
        }
    }
}

/// Decodes an entry, which must have this index.
fn decode_entry_at(index: Index, entry: Bytes) -> io::Result<(Position, EntryContent)> {
    let (at, content) = decode_entry(entry)?;
    if at.index != index {
        return Err(io::Error::other("wrong index"));
    }
    Ok((at, content))
}

/// Groups segments into batches that are downloaded together.
fn batches<'a>(
    mut files: impl Iterator<Item = &'a SegmentFile>,
) -> impl Iterator<Item = Vec<&'a SegmentFile>> {
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_SEGMENTS
            && bytes < BATCH_BYTES
            && let Some(file) = files.next()
        {
            bytes += file.object.size_bytes;
            batch.push(file);
        }
        (!batch.is_empty()).then_some(batch)
    })
}
