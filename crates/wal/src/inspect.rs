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
use super::scan::{DirListing, LogScanner, TornTail, find_torn_tail};
use super::segment::OffsetIndex;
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
    /// Damage that does not keep the log from opening, because the snapshot covers it.
    pub damage: Option<WalError>,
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

/// Reads the whole log of a stopped node. `covered`: see [`super::Options::covered`].
///
/// # Errors
/// The directory cannot be listed, or contains an unknown file. Corruption is not an error here: it
/// is in the report.
pub fn inspect(disk: &dyn Disk, dir: &Path, covered: Option<Index>) -> Result<Report, WalError> {
    let listing = DirListing::read(disk, dir)?;
    let mut report = Report {
        spares: listing.spares.len(),
        ..Report::default()
    };
    let read = read_all(disk, dir, &listing, covered, &mut report);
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
    /// Verifies the log. Ignores an incomplete last write, and damage up to the entry `covered`.
    ///
    /// # Errors
    /// Those of [`super::open`].
    pub fn open(disk: &dyn Disk, dir: &Path, covered: Option<Index>) -> Result<Self, WalError> {
        let mut report = Report::default();
        let listing = DirListing::read(disk, dir)?;
        let (content, positions) = read_all(disk, dir, &listing, covered, &mut report)?;
        // If the damage has taken the last entry of the snapshot, the log counts as purged up to
        // it.
        if report.damage.is_some()
            && let Some(last) = covered
            && positions.find(last).is_none()
        {
            report.purged = report.purged.max(Some(last));
        }
        if report.segments.is_empty() {
            return Err(WalError::Missing(dir.to_owned()));
        }
        Ok(Self {
            report,
            view: View::new(content, positions, 0),
        })
    }

    /// About `max_bytes` of entries from this index on; none if the log does not have the index.
    ///
    /// # Errors
    /// `Purged`, `Io` or `Corrupt`.
    pub fn read(&self, from: Index, max_bytes: u64) -> Result<Vec<Bytes>, WalError> {
        self.view.read_uncached(from, max_bytes)
    }
}

/// Scans all segments. After an error, `report` describes the part that was read.
fn read_all(
    disk: &dyn Disk,
    dir: &Path,
    listing: &DirListing,
    covered: Option<Index>,
    report: &mut Report,
) -> Result<(LogState, OffsetIndex), WalError> {
    if listing.segments.is_empty() && !listing.spares.is_empty() {
        let corruption = Corruption::MissingFile;
        return Err(WalError::Corrupt {
            segment: 1,
            offset: 0,
            index: None,
            corruption,
        });
    }
    let mut scanner = LogScanner::new(None, covered);
    let ids = &listing.segments;
    let read = scanner.read_segments(disk, dir, ids, OpenMode::Read, |loaded, scan| {
        report.segments.push(SegmentReport {
            id: scan.id,
            first: scan.first,
            last: scan.last,
            batches: scan.batches,
            used_bytes: scan.end,
            size_bytes: loaded.header.size,
            sealed: scan.sealed,
        });
        if Some(&scan.id) == ids.last()
            && let Some(torn) = find_torn_tail(loaded, scan).torn
        {
            report.verdict = Verdict::TornTail(torn);
        }
    });
    let LogScanner {
        owner,
        content,
        positions,
        damage,
        ..
    } = scanner;
    report.owner = owner;
    report.purged = content.purged_upto();
    report.first = content.first();
    report.last = content.last();
    report.has_vote = content.vote.is_some();
    report.has_committed = content.committed.is_some();
    read?;
    report.damage = damage;
    Ok((content, positions))
}
