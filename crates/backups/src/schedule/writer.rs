//! The steps of a leader that use the folder. All of them block.

use std::fmt;
use std::io;

use bitacora_consensus::archive::{decode_entry, read_entries, trusted_hash};
use bitacora_consensus::raft::Raft;
use bitacora_state::StateHash;
use bitacora_types::{Index, Position};
use bytes::Bytes;

use super::survey::{Base, DAY_MS, Survey, Tip, verify_segment};
use crate::catalog::Marker;
use crate::format::{Basis, GenerationName, Segment, SegmentHeader, SegmentName, entry_digest};
use crate::restore::CLOCK_SKEW_MAX_MS;
use crate::{BackupHeader, Error, Folder, Object};

/// A segment has about this many bytes of entries, or one larger entry.
const SEGMENT_BYTES: u64 = 4 << 20;
/// Segments that are larger than their full backup cause a new generation, but only if together
/// they also exceed this size.
const OUTGROWN_MIN_BYTES: u64 = 64 << 20;

/// An applied entry, up to which a leader uploads.
#[derive(Debug, Clone, Copy)]
pub(super) struct UploadEnd {
    pub(super) position: Position,
    /// The hash of the state after that entry. `None` if the state is suspect.
    pub(super) hash: Option<StateHash>,
}

impl UploadEnd {
    /// Whether the state of this node may be corrupt, or differ from that of the others.
    pub(super) const fn is_suspect(&self) -> bool {
        self.hash.is_none()
    }
}

/// How the log of this node relates to the segments in the folder.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Continuity {
    /// The log has the last entry of the segments, so new segments can continue them.
    Proved(Tip),
    /// There are no segments, or the log or the folder lacks what a proof needs.
    Unknown,
    /// The last segment is unreadable, damaged or has a wrong state hash, so a restore would fail.
    Damaged,
    /// The segments have entries that the cluster does not have, as after a rollback of all
    /// volumes.
    Forked,
}

/// Why a new generation is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    First,
    NoContinuity,
    Incomplete,
    FromFuture,
    Daily,
    Discard,
    Upgrade,
    Outgrown,
}

impl Reason {
    /// Whether a restore may lack new writes until the generation is complete.
    pub(super) const fn is_repair(self) -> bool {
        matches!(
            self,
            Self::First | Self::NoContinuity | Self::Incomplete | Self::FromFuture
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "the folder has none",
            Self::NoContinuity => "the log does not continue the last segment",
            Self::Incomplete => "the newest one is incomplete, or is from another cluster",
            Self::FromFuture => {
                "a restore would refuse the newest one, whose time is in the future"
            }
            Self::Daily => "a day has passed",
            Self::Discard => "history was discarded",
            Self::Upgrade => "the release or the format has changed",
            Self::Outgrown => "the segments are larger than the full backup",
        })
    }
}

/// What a leader knows about the folder.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) folder: Folder,
    raft: Raft,
    cluster_id: String,
    /// The highest generation of any cluster. `None` if the folder has none.
    highest: Option<GenerationName>,
    continuity: Continuity,
    /// `None` if a restore would get nothing of this cluster.
    pub(super) base: Option<Base>,
}

impl Writer {
    /// Creates a writer, and finds out whether the log continues the segments in the folder.
    ///
    /// The node must have applied all that was committed when `survey` ended. `known` is the
    /// [`Self::tip`] of its previous writer, which needs no further proof.
    pub(super) fn new(
        folder: Folder,
        raft: Raft,
        cluster_id: String,
        survey: Survey,
        known: Option<&Tip>,
    ) -> Self {
        let continuity = match survey.tip {
            None => Continuity::Unknown,
            Some((tip, _)) if Some(&tip) == known => Continuity::Proved(tip),
            Some((tip, segment)) => prove(&folder, &raft, tip, &segment),
        };
        let base = match continuity {
            Continuity::Proved(_) | Continuity::Unknown => survey.base,
            Continuity::Damaged | Continuity::Forked => None,
        };
        Self {
            folder,
            raft,
            cluster_id,
            highest: survey.highest,
            continuity,
            base,
        }
    }

    /// Where the next segment belongs. `None` unless the log is proved to continue the segments.
    pub(super) const fn tip(&self) -> Option<&Tip> {
        match &self.continuity {
            Continuity::Proved(tip) => Some(tip),
            Continuity::Unknown | Continuity::Damaged | Continuity::Forked => None,
        }
    }

    /// The index that a restore would at least reach.
    pub(super) fn saved(&self) -> Option<Index> {
        let base = self.base.as_ref()?;
        match self.tip() {
            // A late full backup of the tip's generation would hide older generations.
            Some(tip) if tip.generation.shares_timeline(&base.name) => {
                Some(base.reach.last.min(tip.last))
            }
            Some(_) | None => Some(base.reach.last),
        }
    }

    /// Why a new generation is due, if it is. `basis` is that of the current state.
    pub(super) fn reason_for_generation(&self, basis: &Basis, now_unix_ms: u64) -> Option<Reason> {
        let Some(highest) = &self.highest else {
            return Some(Reason::First);
        };
        let Some(tip) = self.tip() else {
            return Some(Reason::NoContinuity);
        };
        let Some(base) = &self.base else {
            return Some(Reason::Incomplete);
        };
        if base.name != *highest || base.reach.last < tip.last {
            return Some(Reason::Incomplete);
        }

        if base.name.created_unix_ms > now_unix_ms.saturating_add(CLOCK_SKEW_MAX_MS) {
            Some(Reason::FromFuture)
        } else if basis.discarded_before != base.basis.discarded_before {
            Some(Reason::Discard)
        } else if *basis != base.basis {
            Some(Reason::Upgrade)
        } else if now_unix_ms.saturating_sub(base.name.created_unix_ms) >= DAY_MS {
            Some(Reason::Daily)
        } else if base.segment_bytes > base.full_bytes.max(OUTGROWN_MIN_BYTES) {
            Some(Reason::Outgrown)
        } else {
            None
        }
    }

    /// Uploads the entries up to `end`. If the log lacks one, the continuity ends.
    pub(super) fn append(&mut self, end: UploadEnd) -> Result<(), Error> {
        while let Some(tip) = self.tip()
            && tip.last < end.position.index
        {
            let tip = tip.clone();
            match self.read_segment(tip.last.next(), end) {
                Ok(segment) => self.put_segment(tip, &segment)?,
                Err(error) => {
                    tracing::warn!(
                        event = "backup_gap",
                        %error,
                        saved_index = tip.last.get(),
                        "the log no longer has the next entries, so a new full backup is needed"
                    );
                    self.continuity = Continuity::Unknown;
                }
            }
        }
        Ok(())
    }

    /// Reads the segment that begins at `first` from the log. It stops at `end`, or when it is
    /// full.
    fn read_segment(&self, first: Index, end: UploadEnd) -> io::Result<Segment> {
        // After a snapshot, the log may still have entries of a deposed leader. It has the committed
        // ones if it has the entry that the state has applied last.
        self.read_applied(end.position)?;
        let entries = read_entries(&self.raft, first..end.position.index.next(), SEGMENT_BYTES)?;
        let last = Index::new(first.get() + entries.len() as u64 - 1);
        let hash = if last == end.position.index {
            end.hash
        } else {
            trusted_hash(&self.raft, last)
        };
        let header = SegmentHeader {
            cluster_id: self.cluster_id.clone(),
            first_index: first.get(),
            last_index: last.get(),
            last_entry_digest: entries.last().map(|entry| entry_digest(entry)),
            state_hash: hash.map(|hash| hash.to_string()),
        };
        Ok(Segment { header, entries })
    }

    /// Reads the entry at `position`. Fails if the log has one of another term at that index.
    fn read_applied(&self, position: Position) -> io::Result<Bytes> {
        let entry = read_entry(&self.raft, position.index)?;
        let (found, _) = decode_entry(entry.clone())?;
        if found != position {
            return Err(io::Error::other(format!(
                "the log has another entry {}",
                position.index
            )));
        }
        Ok(entry)
    }

    /// Adds a segment that continues `tip`.
    fn put_segment(&mut self, tip: Tip, segment: &Segment) -> Result<(), Error> {
        let name = SegmentName {
            first: tip.last.next(),
            last: Index::new(segment.header.last_index),
        };
        let path = format!("{}/{name}", tip.generation.folder());
        let bytes = segment
            .encode()
            .map_err(|error| Error::io("encode", &path, error))?;
        let length = bytes.len() as u64;
        self.folder.put(&path, bytes)?;

        // The segment extends what a restore reaches only if there is no gap before it.
        if let Some(base) = &mut self.base
            && tip.generation.shares_timeline(&base.name)
            && base.reach.last >= tip.last
        {
            base.reach.last = base.reach.last.max(name.last);
            base.segment_bytes += length;
        }
        self.continuity = Continuity::Proved(Tip {
            last: name.last,
            ..tip
        });
        Ok(())
    }

    /// Claims a generation for the full backup at `end`, by writing an empty first segment. Further
    /// segments go to that generation. Call [`Self::append`] first.
    pub(super) fn claim(
        &mut self,
        backup: &BackupHeader,
        end: UploadEnd,
    ) -> Result<GenerationName, Error> {
        let highest = self.folder.catalog()?.generations.pop();
        let number = highest.map_or(0, |generation| generation.name.number) + 1;
        let index = end.position.index;
        // The timeline continues only if its segments reach the full backup.
        let continued = self.tip().filter(|tip| tip.last >= index);
        let name = GenerationName {
            number,
            created_unix_ms: backup.created_unix_ms.next_multiple_of(1000),
            cluster_id: self.cluster_id.clone(),
            timeline: continued.map_or(number, |tip| tip.generation.timeline),
            index,
        };
        let is_forked =
            self.continuity == Continuity::Forked || continued.is_some_and(|tip| tip.is_forked);

        self.folder.create_folder(&name.folder())?;
        if is_forked {
            self.folder.put_marker(&name, Marker::Forked)?;
        }
        if self.continuity == Continuity::Damaged {
            self.folder.put_marker(&name, Marker::AfterDamage)?;
        }

        let tip = Tip {
            generation: name.clone(),
            last: index,
            is_forked,
        };
        let segment = self.empty_segment(end);
        self.put_segment(tip, &segment)?;
        self.highest = Some(name.clone());
        Ok(name)
    }

    /// A segment without entries that ends at `end`.
    fn empty_segment(&self, end: UploadEnd) -> Segment {
        let index = end.position.index;
        // The log may not have the entry. Without its digest, the next leader merely begins another
        // timeline.
        let last_entry = self.read_applied(end.position).ok();
        let header = SegmentHeader {
            cluster_id: self.cluster_id.clone(),
            first_index: index.next().get(),
            last_index: index.get(),
            last_entry_digest: last_entry.map(|entry| entry_digest(&entry)),
            state_hash: end.hash.map(|hash| hash.to_string()),
        };
        Segment {
            header,
            entries: Vec::new(),
        }
    }
}

fn read_entry(raft: &Raft, index: Index) -> io::Result<Bytes> {
    Ok(read_entries(raft, index..index.next(), 1)?.swap_remove(0))
}

/// Compares the last segment with the log and the state of this node.
fn prove(folder: &Folder, raft: &Raft, tip: Tip, segment: &Object) -> Continuity {
    if tip.last >= raft.view().next_index() {
        return Continuity::Forked;
    }
    let Some(header) = verify_segment(folder, segment) else {
        return Continuity::Damaged;
    };
    // The log may be purged beyond that entry. Then there is nothing to compare.
    let Ok(entry) = read_entry(raft, tip.last) else {
        return Continuity::Unknown;
    };
    let Some(digest) = header.last_entry_digest else {
        return Continuity::Unknown;
    };
    if digest != entry_digest(&entry) {
        return Continuity::Forked;
    }
    // A different hash is from a leader with faulty memory. No restore would arrive at it.
    match (header.state_hash, trusted_hash(raft, tip.last)) {
        (Some(saved), Some(own)) if saved != own.to_string() => Continuity::Damaged,
        _ => Continuity::Proved(tip),
    }
}
