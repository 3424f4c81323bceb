//! How much space this node's disk has, and what a leader may accept with it.
//!
//! The log allocates its files before it needs them, and a snapshot needs space of its own. A node
//! that refuses writes while both still fit never meets a full disk in the middle of a write, and
//! can free the space of its own log.
//!
//! # Invariants
//! - Writes are refused while less than the reserve is free. They are accepted again when one
//!   log file more than the reserve is free, so that the node does not switch back and forth.
//! - Near the reserve, a leader paces large writes, so that at most about one of them takes from
//!   it.
//! - Internal entries (votes, a new leader's first entry, memberships, writes
//!   that were accepted before) are never refused: the reserve is for them.
//! - Deletes may use the upper half of the reserve. A discard then frees their space, and is never
//!   refused.
//! - A snapshot that adds to the data leaves room for deletes.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bitacora_config::LogConfig;
use bitacora_os::disk::{Disk, DiskHealth};
use bitacora_os::lock;

use bitacora_telemetry::Metrics;
use bitacora_types::NodeName;
use bitacora_wal::SpareLimit;

use crate::followers::{DiskSpace, SpaceLevel};

/// Log files that must fit beside a snapshot: the next one, and one for entries that were already
/// accepted.
const RESERVE_SEGMENTS: u64 = 2;
/// Log files that must be free beyond the reserve before the log may keep many spare files.
const SEGMENTS_FOR_SPARES: u64 = 16;
/// The disk space that is assumed for each byte of a write. A write takes space in the log and in a
/// table, and a check may miss the writes that are in flight.
const SPACE_PER_WRITTEN_BYTE: u64 = 4;
/// The bytes of writes that each check allows at least, so that writes do not stall just above the
/// reserve.
const ALLOWANCE_MIN_BYTES: u64 = 256 << 10;

/// What a leader accepts, and which voters are low on space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteCapacity {
    /// What may be proposed.
    pub level: SpaceLevel,
    /// The voters that do not have space for all writes, as far as this node knows.
    pub low_space_voters: Arc<[(NodeName, DiskSpace)]>,
}

/// The results of two consecutive checks of this node's disk.
#[derive(Clone, Copy)]
pub(super) struct SpaceChange {
    pub(super) before: DiskSpace,
    pub(super) now: DiskSpace,
}

/// What this node knows about the space on its disk.
pub(super) struct SpaceTracker {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    health: DiskHealth,
    /// `disk_reserve_bytes`.
    reserve_min_bytes: u64,
    pub(super) segment_size_bytes: u64,
    /// Bytes of the log that are kept although a snapshot covers them.
    pub(super) keep_bytes: u64,
    latest: Mutex<DiskSpace>,
    volume_bytes: AtomicU64,
    write_capacity: Mutex<WriteCapacity>,
    /// The free space that the entries need which this follower refused last. The reserve is at
    /// least this large. Reset to 0 when entries are accepted or there is enough space again.
    pub(super) bytes_needed_after_refusal: AtomicU64,
    /// Bytes of the entries that were accepted while applying has waited for space.
    pub(super) bytes_accepted_while_blocked: AtomicU64,
    /// Bytes of writes that may be admitted until the next check. Later checks repay an overdraft.
    admissible_bytes: Mutex<i64>,
}

impl SpaceTracker {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        log: &LogConfig,
        health: DiskHealth,
    ) -> Self {
        // Until the first check, the space counts as unlimited.
        let latest = DiskSpace {
            level: SpaceLevel::Enough,
            free: u64::MAX,
            reserve: 0,
            enough: 0,
        };
        Self {
            disk,
            dir,
            health,
            reserve_min_bytes: log.disk_reserve_bytes,
            segment_size_bytes: log.segment_size_bytes,
            keep_bytes: log.keep_bytes,
            latest: Mutex::new(latest),
            volume_bytes: AtomicU64::new(u64::MAX),
            write_capacity: Mutex::new(WriteCapacity {
                level: SpaceLevel::Enough,
                low_space_voters: Arc::default(),
            }),
            bytes_needed_after_refusal: AtomicU64::new(0),
            bytes_accepted_while_blocked: AtomicU64::new(0),
            admissible_bytes: Mutex::new(i64::MAX),
        }
    }

    /// The size of the file system at the last check. Unlimited if it does not say.
    pub(super) fn volume_bytes(&self) -> u64 {
        self.volume_bytes.load(Ordering::Relaxed)
    }

    /// The result of the last check.
    pub(super) fn current(&self) -> DiskSpace {
        *lock(&self.latest)
    }

    pub(super) fn write_capacity(&self) -> WriteCapacity {
        lock(&self.write_capacity).clone()
    }

    /// Sets the write capacity, and returns the previous one. `spare_bytes` is how much space
    /// writes may take until the next check.
    pub(super) fn replace_write_capacity(
        &self,
        capacity: WriteCapacity,
        spare_bytes: u64,
    ) -> WriteCapacity {
        let allowance = (spare_bytes / SPACE_PER_WRITTEN_BYTE).max(ALLOWANCE_MIN_BYTES);
        let before = std::mem::replace(&mut *lock(&self.write_capacity), capacity);
        let mut left = lock(&self.admissible_bytes);
        // An unused allowance expires, but an overdraft is carried over.
        let overdraft = (*left).min(0);
        *left = overdraft.saturating_add_unsigned(allowance);
        before
    }

    /// Charges a write to the allowance. Returns false if it must wait for the next check.
    pub(super) fn try_admit(&self, bytes: u64) -> bool {
        let mut left = lock(&self.admissible_bytes);
        let is_admitted = *left > 0;
        if is_admitted {
            *left = left.saturating_sub_unsigned(bytes);
        }
        is_admitted
    }

    /// Checks the disk, and returns the previous and the new result. If the disk does not report
    /// its free space, the previous result stays. Blocks.
    pub(super) fn poll(
        &self,
        storage_reserve_bytes: u64,
        metrics: &Metrics,
        wal: &bitacora_wal::Handle,
    ) -> SpaceChange {
        let needed = self
            .segment_size_bytes
            .saturating_mul(RESERVE_SEGMENTS)
            .saturating_add(storage_reserve_bytes);
        let reserve = self
            .reserve_min_bytes
            .max(needed)
            .max(self.bytes_needed_after_refusal.load(Ordering::Relaxed));
        let found = self.free_bytes(reserve.saturating_add(self.segment_size_bytes), wal);

        let mut latest = lock(&self.latest);
        let before = *latest;
        if let Ok(free) = found {
            *latest = classify_space(before.level, free, reserve, self.segment_size_bytes);
            // While the log waits for space, the disk counts as full, whatever it reports.
            if self.health.is_full() {
                latest.level = SpaceLevel::Reserve;
            }
            if latest.level == SpaceLevel::Enough {
                self.bytes_needed_after_refusal.store(0, Ordering::Relaxed);
            }
            metrics.machine.disk_reserve.set(reserve);
            metrics
                .machine
                .disk_short
                .set_bool(latest.level != SpaceLevel::Enough);
        }
        SpaceChange {
            before,
            now: *latest,
        }
    }

    /// The disk's space if it is too small for an entry of `bytes` bytes. An entry that is longer
    /// than this node's log files needs a file of its own. Other nodes may have longer log files,
    /// and accept it.
    pub(super) fn shortage_for_entry(&self, bytes: u64) -> Option<DiskSpace> {
        if bytes <= self.segment_size_bytes {
            return None;
        }
        let enough = bytes.saturating_add(self.segment_size_bytes);
        let space = self.current();
        (space.free < enough).then_some(DiskSpace {
            enough: enough.max(space.enough),
            ..space
        })
    }

    /// Free bytes. If less than one log file is free beyond `enough`, the log deletes spare files.
    fn free_bytes(&self, enough: u64, wal: &bitacora_wal::Handle) -> io::Result<u64> {
        let volume = self.disk.space(&self.dir)?;
        self.volume_bytes.store(volume.size, Ordering::Relaxed);
        let free = volume.free;
        let beyond = free.saturating_sub(enough);
        let has_deleted_spares = if beyond < self.segment_size_bytes {
            wal.limit_spares(SpareLimit::Few)
        } else if beyond >= self.segment_size_bytes.saturating_mul(SEGMENTS_FOR_SPARES) {
            wal.limit_spares(SpareLimit::Many)
        } else {
            // Left as it is, so that files are not created and deleted in turn.
            return Ok(free);
        };
        match has_deleted_spares {
            Ok(false) => Ok(free),
            Ok(true) => Ok(self.disk.space(&self.dir)?.free),
            Err(error) => {
                tracing::warn!(event = "spare_failed", %error, "cannot delete a spare log file");
                Ok(free)
            }
        }
    }
}

/// The space of a disk with `free` bytes. A disk that was low on space `before` needs one log file
/// more than the reserve to have enough again.
fn classify_space(
    before: SpaceLevel,
    free: u64,
    reserve: u64,
    segment_size_bytes: u64,
) -> DiskSpace {
    let enough = reserve.saturating_add(segment_size_bytes);
    let wanted = if before == SpaceLevel::Enough {
        reserve
    } else {
        enough
    };
    let level = match free {
        free if free >= wanted => SpaceLevel::Enough,
        free if free >= reserve / 2 => SpaceLevel::Deletes,
        _ => SpaceLevel::Reserve,
    };
    DiskSpace {
        level,
        free,
        reserve,
        enough,
    }
}

/// What a leader may accept: what fits on its own disk, and on the disks of enough other voters for
/// a majority. `None` is a voter that does not respond: it accepts nothing. If too few voters
/// respond, that does not count as a lack of space.
pub(super) fn quorum_space<T: Ord + Copy>(own: T, mut others: Vec<Option<T>>) -> T {
    let others_needed = others.len().div_ceil(2);
    if others_needed == 0 {
        return own;
    }
    // The most space comes first, and voters that do not respond come last.
    others.sort_unstable_by(|a, b| b.cmp(a));
    match others.get(others_needed - 1).copied().flatten() {
        Some(least_of_majority) => least_of_majority.min(own),
        None => own,
    }
}

#[cfg(test)]
mod tests {
    use bitacora_os::fake::MemDisk;

    use super::*;

    #[test]
    fn oversized_entry_needs_space_for_its_own_segment() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let log = LogConfig {
            segment_size_bytes: 1000,
            ..LogConfig::default()
        };
        let space = SpaceTracker::new(disk, PathBuf::new(), &log, DiskHealth::default());
        assert_eq!(
            space.shortage_for_entry(u64::MAX / 2),
            None,
            "the disk was not checked yet"
        );
        *space.latest.lock().unwrap() = classify_space(SpaceLevel::Enough, 5000, 100, 1000);
        assert_eq!(
            space.shortage_for_entry(1000),
            None,
            "it fits into a normal log file"
        );
        assert_eq!(space.shortage_for_entry(4000), None);
        assert_eq!(space.shortage_for_entry(4500).unwrap().bytes_to_free(), 500);
    }

    #[test]
    fn near_the_reserve_a_large_write_is_repaid_before_the_next_one() {
        let disk = Arc::new(MemDisk::new());
        let log = LogConfig::default();
        let space = SpaceTracker::new(disk, PathBuf::new(), &log, DiskHealth::default());
        let admitted_after_check = |spare_mib: u64| {
            space.replace_write_capacity(space.write_capacity(), spare_mib << 20);
            (0..100).filter(|_| space.try_admit(1 << 20)).count()
        };
        assert_eq!(
            [40, 40, 0, 0, 0, 0, 0].map(admitted_after_check),
            [10, 10, 1, 0, 0, 0, 1]
        );
        space.write_capacity.lock().unwrap().level = SpaceLevel::Deletes;
        assert_eq!(
            [0; 4].map(admitted_after_check),
            [0, 0, 0, 1],
            "a delete may be large too"
        );
    }

    #[test]
    fn writes_stop_at_the_reserve_and_resume_a_segment_above_it() {
        let level = |before, free| classify_space(before, free, 100, 10).level;
        assert_eq!(level(SpaceLevel::Enough, 100), SpaceLevel::Enough);
        assert_eq!(level(SpaceLevel::Enough, 99), SpaceLevel::Deletes);
        assert_eq!(level(SpaceLevel::Deletes, 109), SpaceLevel::Deletes);
        assert_eq!(level(SpaceLevel::Deletes, 110), SpaceLevel::Enough);
        assert_eq!(level(SpaceLevel::Deletes, 50), SpaceLevel::Deletes);
        assert_eq!(level(SpaceLevel::Deletes, 49), SpaceLevel::Reserve);
        assert_eq!(level(SpaceLevel::Reserve, 60), SpaceLevel::Deletes);
        assert_eq!(
            classify_space(SpaceLevel::Deletes, 70, 100, 10).bytes_to_free(),
            40
        );
        assert_eq!(
            classify_space(SpaceLevel::Enough, 500, 100, 10).bytes_to_free(),
            0
        );
    }

    #[test]
    fn a_leader_accepts_what_fits_on_the_disks_of_a_majority() {
        use SpaceLevel::{Deletes, Enough, Reserve};
        assert_eq!(quorum_space(Enough, vec![]), Enough);
        assert_eq!(quorum_space(Deletes, vec![]), Deletes);
        let spare = vec![Some((Enough, 2)), Some((Enough, 5))];
        assert_eq!(
            quorum_space((Enough, 900), spare),
            (Enough, 5),
            "the better follower limits it"
        );
        assert_eq!(
            quorum_space(Enough, vec![Some(Enough), Some(Reserve)]),
            Enough,
            "one voter may be full"
        );
        assert_eq!(
            quorum_space(Enough, vec![Some(Deletes), Some(Reserve)]),
            Deletes
        );
        assert_eq!(
            quorum_space(Enough, vec![None, Some(Reserve)]),
            Reserve,
            "this voter is needed"
        );
        assert_eq!(
            quorum_space(Enough, vec![None, None]),
            Enough,
            "too few voters answer"
        );
        assert_eq!(
            quorum_space(Reserve, vec![Some(Enough), Some(Enough)]),
            Reserve
        );
        assert_eq!(
            quorum_space(Deletes, vec![Some(Enough), Some(Enough)]),
            Deletes
        );
        assert_eq!(
            quorum_space(Deletes, vec![Some(Reserve), Some(Reserve)]),
            Reserve
        );
        let five = |two: SpaceLevel, three: SpaceLevel| {
            vec![Some(Reserve), Some(Enough), Some(two), Some(three)]
        };
        assert_eq!(quorum_space(Enough, five(Enough, Reserve)), Enough);
        assert_eq!(quorum_space(Enough, five(Deletes, Reserve)), Deletes);
        assert_eq!(
            quorum_space(Enough, vec![Some(Reserve)]),
            Reserve,
            "two voters need both"
        );
    }
}
