//! Reads the buckets of a database, and trusts none of its numbers.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;

use super::{
    BRANCH_PAGE, BUCKET_BYTES, ELEMENT_BYTES, LEAF_PAGE, MAGIC, META_BYTES, PAGE_HEADER_BYTES,
    VERSION, meta_checksum,
};
use crate::Error;

/// The page sizes that are accepted. bbolt uses that of the machine which created the file.
const PAGE_SIZES: RangeInclusive<u64> = 128..=1 << 20;
const INVALID_PAGE: Error = Error::Corrupt("a page is not valid");
const INVALID_HEADER: Error = Error::Corrupt("its header is not that of a bbolt database");

/// A little-endian number at a fixed offset in a page, an element or a bucket.
#[derive(Clone, Copy)]
struct Field {
    offset: usize,
    length: usize,
}

const PAGE_ID: Field = Field::u64_at(0);
const PAGE_FLAGS: Field = Field::u16_at(8);
const PAGE_ELEMENT_COUNT: Field = Field::u16_at(10);
const PAGE_FURTHER_PAGES: Field = Field::u32_at(12);

const BRANCH_CHILD: Field = Field::u64_at(8);

const LEAF_DATA_OFFSET: Field = Field::u32_at(4);
const LEAF_KEY_LENGTH: Field = Field::u32_at(8);
const LEAF_VALUE_LENGTH: Field = Field::u32_at(12);

const META_MAGIC: Field = Field::u32_at(0);
const META_VERSION: Field = Field::u32_at(4);
const META_PAGE_SIZE: Field = Field::u32_at(8);
const META_ROOT: Field = Field::u64_at(16);
const META_PAGE_COUNT: Field = Field::u64_at(40);
const META_TRANSACTION: Field = Field::u64_at(48);

const BUCKET_ROOT: Field = Field::u64_at(0);

impl Field {
    const fn u16_at(offset: usize) -> Self {
        Self { offset, length: 2 }
    }

    const fn u32_at(offset: usize) -> Self {
        Self { offset, length: 4 }
    }

    const fn u64_at(offset: usize) -> Self {
        Self { offset, length: 8 }
    }

    /// Reads this field of the structure with which `bytes` begins.
    fn read(self, bytes: &[u8]) -> Result<u64, Error> {
        let field = bytes
            .get(self.offset..self.offset + self.length)
            .ok_or(INVALID_PAGE)?;
        let mut number = 0;
        for byte in field.iter().rev() {
            number = number << 8 | u64::from(*byte);
        }
        Ok(number)
    }

    fn read_usize(self, bytes: &[u8]) -> Result<usize, Error> {
        usize::try_from(self.read(bytes)?).map_err(|_| INVALID_PAGE)
    }
}

/// Is called with each key and its value.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>;

/// An open database. Each bucket can be read once.
pub(crate) struct Database<R> {
    file: R,
    page_size: u64,
    page_count: u64,
    /// How many more pages may be read. A valid database has each page in at most one place, so
    /// this limit only ends cycles.
    unread_pages: u64,
    /// The buckets that were not read yet, by name.
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
}

struct Meta {
    page_size: u64,
    root: u64,
    page_count: u64,
    transaction: u64,
}

impl<R: Read + Seek> Database<R> {
    /// Opens the database in the first `length` bytes of `file`.
    pub(crate) fn open(mut file: R, length: u64) -> Result<Self, Error> {
        let first = read_meta(&mut file, 0, length)?.ok_or(INVALID_HEADER)?;
        let page_size = first.page_size;
        // There are two meta pages. The one with the later transaction is current.
        let meta = match read_meta(&mut file, page_size, length)? {
            Some(second) if second.transaction > first.transaction => second,
            _ => first,
        };
        if meta.page_count > length / page_size {
            return Err(Error::Corrupt("it is truncated"));
        }

        let mut database = Self {
            file,
            page_size,
            page_count: meta.page_count,
            unread_pages: meta.page_count,
            buckets: BTreeMap::new(),
        };
        let mut buckets = BTreeMap::new();
        database.visit_tree(meta.root, &mut |name, bucket| {
            buckets.insert(name.to_vec(), bucket.to_vec());
            Ok(())
        })?;
        database.buckets = buckets;
        Ok(database)
    }

    /// Whether the bucket exists, and was not read yet.
    pub(crate) fn has_bucket(&self, name: &str) -> bool {
        self.buckets.contains_key(name.as_bytes())
    }

    /// Visits the keys of a bucket in order. A missing bucket is empty.
    pub(crate) fn read_bucket(
        &mut self,
        name: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(bucket) = self.buckets.remove(name.as_bytes()) else {
            return Ok(());
        };
        match BUCKET_ROOT.read(&bucket)? {
            // A small bucket has its only page inline.
            0 => visit_leaf(bucket.get(BUCKET_BYTES..).ok_or(INVALID_PAGE)?, &mut visit),
            root => self.visit_tree(root, &mut visit),
        }
    }

    fn visit_tree(&mut self, root: u64, visit: Visitor<'_>) -> Result<(), Error> {
        let mut stack = vec![root];
        while let Some(id) = stack.pop() {
            let page = self.read_page(id)?;
            if PAGE_FLAGS.read(&page)? != u64::from(BRANCH_PAGE) {
                visit_leaf(&page, visit)?;
                continue;
            }
            for offset in element_offsets(&page)?.rev() {
                let element = page.get(offset..).ok_or(INVALID_PAGE)?;
                stack.push(BRANCH_CHILD.read(element)?);
            }
        }
        Ok(())
    }

    /// Reads a page, together with the further pages into which its data extends.
    fn read_page(&mut self, id: u64) -> Result<Vec<u8>, Error> {
        if id >= self.page_count {
            return Err(INVALID_PAGE);
        }
        let mut page = vec![0; PAGE_HEADER_BYTES];
        self.file.seek(SeekFrom::Start(id * self.page_size))?;
        self.file.read_exact(&mut page)?;
        let count = PAGE_FURTHER_PAGES.read(&page)? + 1;
        if PAGE_ID.read(&page)? != id || id + count > self.page_count {
            return Err(INVALID_PAGE);
        }
        self.unread_pages = self.unread_pages.checked_sub(count).ok_or(INVALID_PAGE)?;

        let length = usize::try_from(count * self.page_size).map_err(|_| INVALID_PAGE)?;
        page.resize(length, 0);
        let body = page.get_mut(PAGE_HEADER_BYTES..).unwrap_or_default();
        self.file.read_exact(body)?;
        Ok(page)
    }
}

/// `None` if there is no valid meta page at `offset`.
fn read_meta(
    file: &mut (impl Read + Seek),
    offset: u64,
    length: u64,
) -> Result<Option<Meta>, Error> {
    let mut page = [0; PAGE_HEADER_BYTES + META_BYTES + size_of::<u64>()];
    if offset + page.len() as u64 > length {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut page)?;
    let (_header, body) = page.split_at(PAGE_HEADER_BYTES);
    let (meta, checksum) = body.split_at(META_BYTES);

    let page_size = META_PAGE_SIZE.read(meta)?;
    let is_bbolt = META_MAGIC.read(meta)? == u64::from(MAGIC)
        && META_VERSION.read(meta)? == u64::from(VERSION);
    let is_intact = checksum == meta_checksum(meta).to_le_bytes();
    if !is_bbolt || !is_intact || !PAGE_SIZES.contains(&page_size) {
        return Ok(None);
    }
    Ok(Some(Meta {
        page_size,
        root: META_ROOT.read(meta)?,
        page_count: META_PAGE_COUNT.read(meta)?,
        transaction: META_TRANSACTION.read(meta)?,
    }))
}

fn visit_leaf(page: &[u8], visit: Visitor<'_>) -> Result<(), Error> {
    if PAGE_FLAGS.read(page)? != u64::from(LEAF_PAGE) {
        return Err(INVALID_PAGE);
    }
    let mut previous_end = 0;
    for offset in element_offsets(page)? {
        let element = page.get(offset..).ok_or(INVALID_PAGE)?;
        let key_len = LEAF_KEY_LENGTH.read_usize(element)?;
        let value_len = LEAF_VALUE_LENGTH.read_usize(element)?;
        let start = offset.saturating_add(LEAF_DATA_OFFSET.read_usize(element)?);
        let end = start.saturating_add(key_len).saturating_add(value_len);
        // Elements that overlap could make a small page seem huge.
        if start < previous_end {
            return Err(INVALID_PAGE);
        }
        previous_end = end;

        let data = page.get(start..end).ok_or(INVALID_PAGE)?;
        let (key, value) = data.split_at_checked(key_len).ok_or(INVALID_PAGE)?;
        visit(key, value)?;
    }
    Ok(())
}

fn element_offsets(page: &[u8]) -> Result<impl DoubleEndedIterator<Item = usize>, Error> {
    let count = PAGE_ELEMENT_COUNT.read_usize(page)?;
    Ok((0..count).map(|element| PAGE_HEADER_BYTES + element * ELEMENT_BYTES))
}
