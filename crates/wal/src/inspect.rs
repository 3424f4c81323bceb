//! Reads the log of a stopped node for `bitacora check` and `backup`. Changes nothing.
//!
//! It takes the owner from the headers of the files, and checks them with the code that
//! [`super::open`] uses.

use std::path::Path;

use bitacora_os::disk::{Disk, OpenMode};
use bitacora_types::{ClusterId, Index, RaftId};
use bytes::Bytes;

use super::error::{Corruption, WalError};
use super::log_state::LogState;
use super::scan::{DirListing, LoadedSegment, LogScanner, TornTail, find_torn_tail};
use super::segment::{OffsetIndex, Segment};
use super::view::View;

/// What a log contains, and whether it is corrupt.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The cluster and the node that own the log, from its oldest segment.
    pub owner: Option<(ClusterId, RaftId)>,
    /// The segments that could be read, oldest first.
    pub segments: Vec<SegmentReport>,
    /// The result for the whole log.
    pub verdict: Verdict,
    /// Last purged index.
    pub purged: Option<Index>,
    /// First entry.
    pub first: Option<Index>,
    /// Last entry.
    pub last: Option<Index>,
    /// Whether a vote is saved.
    pub has_vote: bool,
    /// Whether a committed hint is saved.
    pub has_committed: bool,
    /// Number of spare files.
    pub spares: usize,
}

/// One segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    /// Segment number.
    pub id: u64,
    /// Lowest index that was appended in this segment. The entry may have been truncated or purged
    /// since.
    pub first: Option<Index>,
    /// Index that was appended last in this segment.
    pub last: Option<Index>,
    /// Number of valid batches, not counting the seal.
    pub batches: u64,
    /// Offset of the end of the last valid batch.
    pub used_bytes: u64,
    /// Size of the file.
    pub size_bytes: u64,
    /// Whether the segment was closed because the log continues in the next one.
    pub sealed: bool,
}

/// What would happen if the log were opened.
#[derive(Debug, Clone, Default)]
pub enum Verdict {
    /// It opens without repairs.
    #[default]
    Clean,
    /// It opens after the incomplete last write is cut off.
    TornTail(TornTail),
    /// It does not open.
    Refused(WalError),
}

/// Reads the whole log of a stopped node.
///
/// # Errors
/// The directory cannot be listed, or contains an unknown file. Corruption is not an error here: it
/// is in the report.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<Report, WalError> {
    let listing = DirListing::read(disk, dir)?;
    let mut report = Report { spares: listing.spares.len(), ..Report::default() };
    let read = read_all(disk, dir, &listing, &mut report);
    if let Err(error) = read {
        report.verdict = Verdict::Refused(error);
    }
    Ok(report)
}

/// The entries of a stopped node.
pub struct ReadOnlyLog {
    /// What the log contains.
    pub report: Report,
    view: View,
}

impl ReadOnlyLog {
    /// Verifies the log. Ignores an incomplete last write.
    ///
    /// # Errors
    /// Those of [`super::open`].
    pub fn open(disk: &dyn Disk, dir: &Path) -> Result<Self, WalError> {
        let mut report = Report::default();
        let (content, map) = read_all(disk, dir, &DirListing::read(disk, dir)?, &mut report)?;
        if report.segments.is_empty() {
            return Err(WalError::Missing(dir.to_owned()));
        }
        Ok(Self { report, view: View::new(content, map, 0) })
    }

    /// About `max_bytes` of entries from this index on; none if the log does not have the index.
    ///
    /// # Errors
    /// `Purged`, `Io` or `Corrupt`.
    pub fn read(&self, from: Index, max_bytes: u64) -> Result<Vec<Bytes>, WalError> {
        self.view.read_uncached(from, max_bytes)
    }
}

fn read_all(
    disk: &dyn Disk,
    dir: &Path,
    listing: &DirListing,
    report: &mut Report,
) -> Result<(LogState, OffsetIndex), WalError> {
    let mut scanner: Option<LogScanner> = None;
    let mut map = OffsetIndex::default();
    for id in &listing.segments {
        let loaded = LoadedSegment::read(disk, dir, *id, OpenMode::Read, Vec::new())?;
        let owner = (loaded.header.cluster, loaded.header.node);
        report.owner.get_or_insert(owner);
        let scanner = scanner.get_or_insert_with(|| LogScanner::new(owner.0, owner.1));
        let is_last = Some(id) == listing.segments.last();
        let stepped = scanner.scan_segment(&loaded, is_last);
        report.purged = scanner.content.purged_upto();
        report.first = scanner.content.range.map(|(first, _)| first);
        report.last = scanner.content.range.map(|(_, last)| last);
        report.has_vote = scanner.content.vote.is_some();
        report.has_committed = scanner.content.committed.is_some();
        let scan = stepped?;
        map.push_segment(Segment::new(*id, loaded.file.clone(), loaded.header.size));
        scanner.changes.drain(..).for_each(|change| map.apply(change));
        report.segments.push(SegmentReport {
            id: scan.id,
            first: scan.first,
            last: scan.last,
            batches: scan.batches,
            used_bytes: scan.end,
            size_bytes: loaded.header.size,
            sealed: scan.sealed,
        });
        if is_last && let (_, Some(torn)) = find_torn_tail(&loaded, &scan) {
            report.verdict = Verdict::TornTail(torn);
        }
    }
    match &scanner {
        Some(scanner) => scanner.check_complete(map.first_missing(scanner.content.range))?,
        None if listing.spares.is_empty() => {}
        None => {
            let corruption = Corruption::MissingFile;
            return Err(WalError::Corrupt { segment: 1, offset: 0, index: None, corruption });
        }
    }
    Ok((scanner.map(|scanner| scanner.content).unwrap_or_default(), map))
}
