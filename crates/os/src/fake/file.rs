//! A file of the in-memory disk: its bytes, its pending writes, and what remains of them after a
//! crash or a failed sync.

use std::io;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::{CallOutcome, MemDisk, eio};
use crate::disk::DiskFile;

/// A write can be torn between units of this size.
pub const SECTOR_BYTES: u64 = 512;

/// What a crash leaves of the writes and names that were not synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TearPolicy {
    /// Nothing remains.
    Nothing,
    /// The first few remain, in order. The last of them may be incomplete.
    Prefix,
    /// A random choice of sectors and names remains.
    Sectors,
    /// A random choice of sectors remains. In the others, the changed bytes are zero.
    Zeroed,
    /// A random choice of sectors remains. In the others, the changed bytes are garbage.
    Garbage,
    /// Everything remains, as after `kill -9`. The writes stay pending, so that a later power loss
    /// can still lose them.
    Everything,
}

impl TearPolicy {
    /// All policies.
    pub const ALL: [Self; 6] = [
        Self::Nothing,
        Self::Prefix,
        Self::Sectors,
        Self::Zeroed,
        Self::Garbage,
        Self::Everything,
    ];
}

#[derive(Debug, Clone, Default)]
pub(super) struct Inode {
    /// The content as programs see it.
    pub(super) bytes: Vec<u8>,
    /// Pending writes, oldest first.
    pending: Vec<PendingWrite>,
    /// The content on the disk, if it differs after a failed sync: the writes of that sync count as
    /// written but are not on the disk.
    on_disk: Option<Vec<u8>>,
    /// Cloned by everyone who has the file open.
    pub(super) open: Arc<()>,
}

/// A write that was not synced. It stores the old bytes, so that a successful sync has nothing to
/// copy.
#[derive(Debug, Clone)]
pub(super) struct PendingWrite {
    offset: usize,
    length: usize,
    /// The old bytes, up to the end of the file.
    before: Vec<u8>,
    /// Length of the file before the write.
    file_length: usize,
}

impl Inode {
    pub(super) fn is_open(&self) -> bool {
        Arc::strong_count(&self.open) > 1
    }

    pub(super) fn durable(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }

    /// Whether the disk has the same bytes that programs see.
    pub(super) fn is_durable(&self) -> bool {
        self.pending.is_empty() && self.on_disk.is_none()
    }

    /// Flips bits of one byte, also on the disk. Returns the old byte.
    pub(super) fn flip_bits(&mut self, at: usize, mask: u8) -> Option<u8> {
        if let Some(byte) = self.on_disk.as_mut().and_then(|disk| disk.get_mut(at)) {
            *byte ^= mask;
        }
        let byte = self.bytes.get_mut(at)?;
        let old = *byte;
        *byte ^= mask;
        Some(old)
    }

    /// Makes the pending writes durable, and nothing else.
    pub(super) fn sync(&mut self) {
        for write in self.pending.drain(..) {
            let end = write.offset.saturating_add(write.length);
            if let (Some(disk), Some(new)) = (&mut self.on_disk, self.bytes.get(write.offset..end))
            {
                overlay(disk, write.offset as u64, new);
            }
        }
    }

    /// A failed sync: some of the pending sectors reach the disk, or none. Programs still see the
    /// others, but no later sync saves them.
    pub(super) fn fail_sync(&mut self, random: &mut StdRng) {
        let tear = if random.random() {
            TearPolicy::Nothing
        } else {
            TearPolicy::Sectors
        };
        self.on_disk = Some(tear_inode(self, tear, random));
        self.pending.clear();
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let file_length = self.bytes.len();
        let end = start.saturating_add(bytes.len()).min(file_length);
        let before = self.bytes.get(start..end).unwrap_or_default().to_vec();
        self.pending.push(PendingWrite {
            offset: start,
            length: bytes.len(),
            before,
            file_length,
        });
        overlay(&mut self.bytes, offset, bytes);
    }

    /// Returns the bytes that certainly survive a crash, and the data of the pending writes.
    fn split_durable_and_pending(&self) -> (Vec<u8>, Vec<(u64, Vec<u8>)>) {
        let mut bytes = self.bytes.clone();
        let mut written = Vec::new();
        for write in self.pending.iter().rev() {
            let end = write.offset.saturating_add(write.length);
            let new = bytes.get(write.offset..end).unwrap_or_default().to_vec();
            written.push((write.offset as u64, new));
            overlay(&mut bytes, write.offset as u64, &write.before);
            bytes.truncate(write.file_length);
        }
        written.reverse();
        (self.on_disk.clone().unwrap_or(bytes), written)
    }
}

/// Replaces the bytes that a write would change with `junk`. Bytes that are written with their old
/// value stay the same.
fn corrupt(target: &mut Vec<u8>, offset: u64, written: &[u8], junk: &[u8]) {
    let start = usize::try_from(offset).unwrap_or(usize::MAX);
    let end = start.saturating_add(written.len());
    if target.len() < end {
        target.resize(end, 0);
    }
    let range = target.get_mut(start..end).unwrap_or_default();
    for ((dest, written), junk) in range.iter_mut().zip(written).zip(junk) {
        if dest != written {
            *dest = *junk;
        }
    }
}

/// Writes `bytes` at `offset`, and extends `target` with zeros if it is too short.
fn overlay(target: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let start = usize::try_from(offset).unwrap_or(usize::MAX);
    let end = start.saturating_add(bytes.len());
    if target.len() < end {
        target.resize(end, 0);
    }
    if let Some(dest) = target.get_mut(start..end) {
        dest.copy_from_slice(bytes);
    }
}

/// The content of a file after a power loss, in which `tear` decides the fate of its pending
/// writes.
pub(super) fn tear_inode(inode: &Inode, tear: TearPolicy, random: &mut StdRng) -> Vec<u8> {
    let (mut bytes, pending) = inode.split_durable_and_pending();
    let prefix = random.random_range(0..=pending.len());
    for (at, (offset, written)) in pending.iter().enumerate() {
        match tear {
            TearPolicy::Everything => overlay(&mut bytes, *offset, written),
            TearPolicy::Prefix if at < prefix => overlay(&mut bytes, *offset, written),
            TearPolicy::Prefix if at == prefix => {
                let sectors = split_into_sectors(*offset, written);
                let keep = random.random_range(0..=sectors.len());
                for (offset, part) in sectors.into_iter().take(keep) {
                    overlay(&mut bytes, offset, part);
                }
            }
            TearPolicy::Nothing | TearPolicy::Prefix => {}
            TearPolicy::Sectors | TearPolicy::Zeroed | TearPolicy::Garbage => {
                for (offset, part) in split_into_sectors(*offset, written) {
                    let survives: bool = random.random();
                    if survives {
                        overlay(&mut bytes, offset, part);
                    } else if tear == TearPolicy::Zeroed {
                        corrupt(&mut bytes, offset, part, &vec![0; part.len()]);
                    } else if tear == TearPolicy::Garbage {
                        let mut garbage = vec![0; part.len()];
                        random.fill_bytes(&mut garbage);
                        corrupt(&mut bytes, offset, part, &garbage);
                    }
                }
            }
        }
    }
    bytes
}

/// Splits a write at the sector boundaries.
fn split_into_sectors(offset: u64, mut bytes: &[u8]) -> Vec<(u64, &[u8])> {
    let mut parts = Vec::new();
    let mut at = offset;
    while !bytes.is_empty() {
        let length = SECTOR_BYTES.saturating_sub(at % SECTOR_BYTES);
        let length = usize::try_from(length)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        let (part, rest) = bytes.split_at(length);
        parts.push((at, part));
        at += length as u64;
        bytes = rest;
    }
    parts
}

pub(super) struct MemFile {
    pub(super) disk: MemDisk,
    pub(super) inode: u64,
    pub(super) is_writable: bool,
    pub(super) _open: Arc<()>,
}

impl DiskFile for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.state();
        if state.has_crashed() {
            return Err(eio());
        }
        let inode = state.inodes.get(&self.inode).ok_or_else(eio)?;
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = inode.bytes.get(start..).unwrap_or_default();
        let length = rest.len().min(buffer.len());
        if let (Some(to), Some(from)) = (buffer.get_mut(..length), rest.get(..length)) {
            to.copy_from_slice(from);
        }
        Ok(length)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if !self.is_writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut state = self.disk.state();
        let CallOutcome {
            takes_effect,
            result,
        } = state.count_call();
        if takes_effect {
            let old = state.inodes.get(&self.inode).ok_or_else(eio)?.bytes.len();
            if !state.can_grow(old, offset.saturating_add(bytes.len() as u64)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.inode_mut(self.inode)?.write(offset, bytes);
        }
        result
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        let call = state.calls;
        let does_nothing = state.ignores_syncs;
        let result = state.count_call().result;
        let has_crashed = state.has_crashed();
        let inode = state.inode_mut(self.inode)?;
        match result {
            Ok(()) if does_nothing => {}
            Ok(()) => inode.sync(),
            // `after_crash` decides later what the crash leaves.
            Err(_) if has_crashed => {}
            Err(_) => inode.fail_sync(&mut StdRng::seed_from_u64(call)),
        }
        result
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        // Simpler than a real disk: syncs first, and the new length is durable at once.
        self.sync_data()?;
        let mut state = self.disk.state();
        let inode = state.inode_mut(self.inode)?;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        inode.bytes.truncate(length);
        if let Some(on_disk) = &mut inode.on_disk {
            on_disk.truncate(length);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.disk.state();
        let inode = state.inodes.get(&self.inode).ok_or_else(eio)?;
        Ok(inode.bytes.len() as u64)
    }
}
