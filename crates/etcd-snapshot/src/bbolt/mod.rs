//! The file format of bbolt, version 2: B+trees of pages, with little-endian numbers.
//!
//! Source: `internal/common` in <https://github.com/etcd-io/bbolt>.
//!
//! ```text
//! page            u64 id, u16 flags, u16 count, u32 further pages; the elements; their data
//! branch element  u32 offset, u32 key length, u64 page of the child
//! leaf element    u32 flags, u32 offset, u32 key length, u32 value length
//! meta page       u32 magic, u32 version, u32 page size, u32 flags, the root bucket,
//!                 u64 page of the freelist, u64 number of pages, u64 transaction, u64 FNV-1a
//! bucket          u64 root page, u64 sequence; if the root is 0, its only page follows
//! ```
//!
//! An offset counts from its element. The values of the root bucket are buckets.

mod read;
mod write;

use std::hash::Hasher;

pub(crate) use self::read::Database;
pub(crate) use self::write::{Layout, Record, Writer, write_header};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
/// The fields of a meta page before its checksum.
const META_BYTES: usize = 56;

const BRANCH_PAGE: u16 = 0x01;
const LEAF_PAGE: u16 = 0x02;
const META_PAGE: u16 = 0x04;
const FREELIST_PAGE: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
const BUCKET_ELEMENT: u32 = 0x01;

/// How many bytes [`has_signature`] needs.
pub const SIGNATURE_BYTES: usize = PAGE_HEADER_BYTES + 4;

/// Whether a file that starts with these bytes is a database of etcd.
pub fn has_signature(start: &[u8]) -> bool {
    start.get(PAGE_HEADER_BYTES..SIGNATURE_BYTES) == Some(&MAGIC.to_le_bytes())
}

fn meta_checksum(meta: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(meta);
    hasher.finish()
}
