//! A table: an immutable file of sorted records, like the `SSTable` of Bigtable (OSDI 2006, §4).
//!
//! ```text
//! data blocks | index block
//! index record: the last key of a block -> u64 offset | u32 length | u32 CRC-32C | u32 records
//! ```
//!
//! The manifest has the checksum of the index, and the index those of the blocks. So a block at a
//! wrong place, or from another file, is noticed too.

use std::borrow::Borrow;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bitacora_os::lock;
use bitacora_state::ReadError;
use bytes::{Buf, BufMut, Bytes};
use itertools::Itertools;
use roaring::RoaringTreemap;

use crate::block::{Block, put_record};
use crate::cache::BlockId;
use crate::directory::{Directory, File, FileKind, FileWriter};
use crate::manifest::{TableMeta, invalid};
use crate::weight::Weight;

/// The length of a block before compression. Only one with a single record or long keys is longer.
const BLOCK_BYTES: usize = 8 << 10;
/// A block may be this many times as long as its last key. That keeps the index small, which has
/// the last key of each block and is read as a whole.
const BLOCK_BYTES_PER_KEY_BYTE: usize = 64;
/// The first byte of the key of a value or a change. Its number follows in big endian.
const NUMBERED: u8 = 0;

pub(crate) fn numbered_key(number: u64) -> [u8; 9] {
    let mut key = [NUMBERED; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

fn key_number(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&[NUMBERED])?;
    Some(u64::from_be_bytes(number.try_into().ok()?))
}

/// The keys and values of a block from the key `first` on.
fn records_from<B: Borrow<Block>>(
    block: B,
    first: &[u8],
) -> impl Iterator<Item = (Bytes, Bytes)> + use<B> {
    let start = block.borrow().seek(first);
    (start..).map_while(move |position| block.borrow().get(position))
}

/// The value of an index record.
struct BlockHandle {
    offset: u64,
    length: u64,
    crc: u32,
    records: u64,
}

impl BlockHandle {
    fn decode(mut bytes: Bytes) -> io::Result<Self> {
        Ok(Self {
            offset: bytes.try_get_u64_le()?,
            length: bytes.try_get_u32_le()?.into(),
            crc: bytes.try_get_u32_le()?,
            records: bytes.try_get_u32_le()?.into(),
        })
    }
}

pub(crate) struct Table {
    dir: Arc<Directory>,
    pub(crate) file: Arc<File>,
    pub(crate) meta: TableMeta,
    /// `Some` if the table needs a repair. It then has the ids of the values whose hash is wrong
    /// although the checksum of their block is right.
    pub(crate) damage: Mutex<Option<RoaringTreemap>>,
    pub(crate) weight: Mutex<Option<Weight>>,
}

impl Table {
    pub(crate) fn new(dir: &Arc<Directory>, file: Arc<File>, meta: &TableMeta) -> Arc<Self> {
        debug_assert_ne!(file.kind, FileKind::Checkpoint, "the file is a table");
        debug_assert_eq!(file.number, meta.file.number, "`meta` describes this file");
        debug_assert!(
            meta.index_offset < meta.file.bytes,
            "the index is inside of the file"
        );
        let damage = Mutex::new(meta.is_damaged.then(RoaringTreemap::new));
        Arc::new(Self {
            dir: dir.clone(),
            file,
            meta: *meta,
            damage,
            weight: Mutex::default(),
        })
    }

    /// A table on the same file, with the same damage.
    pub(crate) fn with_meta(&self, meta: &TableMeta) -> Arc<Self> {
        let table = Self::new(&self.dir, self.file.clone(), meta);
        lock(&table.damage).clone_from(&lock(&self.damage));
        table
    }

    pub(crate) fn is_damaged(&self) -> bool {
        lock(&self.damage).is_some()
    }

    /// Records a failed read, so that the table is repaired.
    pub(crate) fn report(&self, error: &io::Error) -> ReadError {
        if self.file.is_removed() {
            return ReadError::Removed;
        }
        lock(&self.damage).get_or_insert_with(|| {
            tracing::error!(
                event = "table_damaged",
                file = %self.file.path.display(),
                %error,
                "a file is damaged; the node repairs it from the other members. Check the disk"
            );
            RoaringTreemap::new()
        });
        ReadError::Damaged(None)
    }

    /// Compares the whole file with its checksum, and records any damage.
    pub(crate) fn verify(&self) -> Result<(), ReadError> {
        self.dir
            .verify(&self.file, &self.meta.file)
            .map_err(|error| self.report(&error))
    }

    fn read_block(&self, offset: u64, length: u64, crc: u32) -> io::Result<Block> {
        if offset.saturating_add(length) > self.meta.file.bytes {
            return Err(invalid("a block is outside of the file"));
        }
        let stored = self.dir.read(&self.file, offset, length)?;
        if crc32c::crc32c(&stored) != crc {
            return Err(invalid(format_args!(
                "the block at byte {offset} has a wrong checksum"
            )));
        }
        Block::decode(&stored)
    }

    fn index(&self) -> io::Result<Arc<Block>> {
        let TableMeta {
            file,
            index_offset,
            index_crc,
            ..
        } = self.meta;
        self.dir.cache.index(file.number, || {
            self.read_block(index_offset, file.bytes - index_offset, index_crc)
        })
    }

    /// The records from the key `first` on. After an error, it continues with the next block.
    pub(crate) fn scan(
        &self,
        first: Bytes,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), ReadError>> {
        let index_records = self.index().map(|index| records_from(index, &first));
        let blocks = std::iter::once(index_records)
            .flatten_ok()
            .map(move |index_record| {
                let (_, handle) = index_record?;
                let handle = BlockHandle::decode(handle)?;
                let block = self.read_block(handle.offset, handle.length, handle.crc)?;
                Ok(records_from(block, &first))
            });
        blocks
            .map(|block| block.map_err(|error| self.report(&error)))
            .flatten_ok()
    }

    /// The values or the changes from this number on.
    pub(crate) fn numbered(
        &self,
        from: u64,
    ) -> impl Iterator<Item = Result<(u64, Bytes), ReadError>> {
        let records = self.scan(Bytes::copy_from_slice(&numbered_key(from)));
        records
            .map_ok(|(key, value)| Some((key_number(&key)?, value)))
            .map_while(Result::transpose)
    }

    /// The value or the change with this number.
    pub(crate) fn get(&self, number: u64) -> Result<Bytes, ReadError> {
        match self.numbered(number).next().transpose()? {
            Some((found, record)) if found == number => Ok(record),
            _ if self.is_damaged() => Err(ReadError::Damaged(None)),
            _ => Err(ReadError::Removed),
        }
    }

    /// The history items from this number back to the first one of the file.
    pub(crate) fn numbered_back(
        &self,
        from: u64,
    ) -> impl Iterator<Item = Result<(u64, Bytes), ReadError>> {
        let handles = self.index().map(|index| {
            let positions = (0..=index.seek(&numbered_key(from))).rev();
            positions.filter_map(move |position| index.get(position))
        });
        let blocks = std::iter::once(handles)
            .flatten_ok()
            .map(move |index_record| {
                let (_, handle) = index_record?;
                let handle = BlockHandle::decode(handle)?;
                let block = self.read_block(handle.offset, handle.length, handle.crc)?;
                let numbered = records_from(block, &[])
                    .map_while(|(key, item)| Some((key_number(&key)?, item)));
                let wanted = numbered.take_while(|(number, _)| *number <= from);
                Ok(wanted.collect_vec().into_iter().rev())
            });
        blocks
            .map(|block| block.map_err(|error| self.report(&error)))
            .flatten_ok()
    }

    /// The first history item from this number on, with its number. Its block is cached: searches
    /// probe the same blocks, and so do the watches that resume after an outage.
    pub(crate) fn item_record(&self, number: u64) -> io::Result<Option<(u64, Bytes)>> {
        let key = numbered_key(number);
        let Some((_, handle)) = records_from(self.index()?, &key).next() else {
            return Ok(None);
        };
        let handle = BlockHandle::decode(handle)?;
        let id = BlockId {
            file: self.file.number,
            offset: handle.offset,
        };
        let read = || self.read_block(handle.offset, handle.length, handle.crc);
        let block = self.dir.cache.history_block(id, read)?;
        let record = records_from(block, &key).next();
        Ok(record.and_then(|(found, item)| Some((key_number(&found)?, item))))
    }

    /// Estimates the disk space of the values that are not in `needed`. Reads only the index, and
    /// assumes that the values of a block have equal lengths.
    pub(crate) fn garbage_bytes(&self, needed: &RoaringTreemap) -> io::Result<u64> {
        debug_assert_eq!(
            self.file.kind,
            FileKind::Values,
            "only values become garbage"
        );
        let index = self.index()?;
        let mut start = self.meta.start;
        let mut garbage = 0;
        for (last_key, handle) in (0..).map_while(|position| index.get(position)) {
            let block = BlockHandle::decode(handle)?;
            let last_id = key_number(&last_key).unwrap_or_default();
            let end = last_id.saturating_add(1).max(start);
            let unneeded = block
                .records
                .saturating_sub(needed.range_cardinality(start..end));
            garbage += (block.length * unneeded).div_ceil(block.records.max(1));
            start = end;
        }
        Ok(garbage.min(self.meta.file.bytes))
    }
}

/// Writes a table from records in ascending order. The order is not asserted, because a rewrite
/// copies the records of a file that may be wrong.
pub(crate) struct TableWriter {
    dir: Arc<Directory>,
    out: FileWriter,
    /// The caller sets what only history tables have.
    pub(crate) meta: TableMeta,
    index: Vec<u8>,
    block: Vec<u8>,
    block_records: u32,
    last_key: Vec<u8>,
}

impl TableWriter {
    pub(crate) fn create(
        dir: &Arc<Directory>,
        kind: FileKind,
        expected_bytes: u64,
    ) -> io::Result<Self> {
        Ok(Self {
            dir: dir.clone(),
            out: dir.create(kind, expected_bytes)?,
            meta: TableMeta::default(),
            index: Vec::new(),
            block: Vec::new(),
            block_records: 0,
            last_key: Vec::new(),
        })
    }

    /// Adds a record whose value has these parts.
    pub(crate) fn add(&mut self, key: &[u8], value: &[&[u8]]) -> io::Result<()> {
        let length = key.len() + value.iter().map(|part| part.len()).sum::<usize>();
        let block_max_bytes = BLOCK_BYTES.max(BLOCK_BYTES_PER_KEY_BYTE * self.last_key.len());
        if self.block.len() + length > block_max_bytes {
            self.finish_block()?;
        }
        self.block_records += 1;
        self.meta.records += 1;
        self.meta.raw_bytes += length as u64;
        key.clone_into(&mut self.last_key);
        put_record(&mut self.block, key, value)
    }

    /// The length of the records so far on disk. Ends the current block.
    pub(crate) fn stored_bytes(&mut self) -> io::Result<u64> {
        self.finish_block()?;
        Ok(self.out.meta.bytes)
    }

    fn finish_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let stored = lz4_flex::block::compress_prepend_size(&self.block);
        let mut handle = Vec::new();
        handle.put_u64_le(self.out.meta.bytes);
        handle.put_u32_le(stored.len().try_into().map_err(io::Error::other)?);
        handle.put_u32_le(crc32c::crc32c(&stored));
        handle.put_u32_le(std::mem::take(&mut self.block_records));
        put_record(&mut self.index, &self.last_key, &[&handle])?;
        self.block.clear();
        self.out.append(&stored)
    }

    /// Writes the index and syncs the file. `span` has the ids or sequence numbers that it covers.
    pub(crate) fn finish(mut self, span: Range<u64>) -> io::Result<Arc<Table>> {
        self.finish_block()?;
        let index = lz4_flex::block::compress_prepend_size(&self.index);
        let index_offset = self.out.meta.bytes;
        let index_crc = crc32c::crc32c(&index);
        self.out.append(&index)?;
        let (file, file_meta) = self.out.finish()?;
        let meta = TableMeta {
            file: file_meta,
            index_offset,
            index_crc,
            start: span.start,
            end: span.end,
            ..self.meta
        };
        Ok(Table::new(&self.dir, file, &meta))
    }
}
