//! Reads the buckets of a database, and trusts none of its numbers.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;

use super::{
    BRANCH_PAGE, BUCKET_BYTES, ELEMENT_BYTES, LEAF_PAGE, MAGIC, META_BYTES, PAGE_HEADER_BYTES,
    VERSION, meta_checksum,
};
use crate::Error;

/// bbolt uses the page size of the machine that created the file.
const PAGE_SIZES: RangeInclusive<u64> = 128..=1 << 20;
const INVALID_PAGE: Error = Error::Corrupt("a page is not valid");
const INVALID_HEADER: Error = Error::Corrupt("its header is not that of a bbolt database");

/// Gets each key and its value.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>;

/// An open database. Each bucket can be read once.
pub(crate) struct Database<R> {
    file: R,
    page_size: u64,
    page_count: u64,
    /// No page belongs to two trees, so a cycle exhausts this.
    unread_pages: u64,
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
        let second = read_meta(&mut file, first.page_size, length)?;
        let meta = second
            .filter(|it| it.transaction > first.transaction)
            .unwrap_or(first);
        let Meta {
            root, page_count, ..
        } = meta;
        if page_count > length / page_size {
            return Err(Error::Corrupt("it is truncated"));
        }
        let buckets = BTreeMap::new();
        let mut database = Self {
            file,
            page_size,
            page_count,
            unread_pages: page_count,
            buckets,
        };
        let mut buckets = BTreeMap::new();
        database.visit_tree(root, &mut |name, bucket| {
            buckets.insert(name.to_vec(), bucket.to_vec());
            Ok(())
        })?;
        Ok(Self {
            buckets,
            ..database
        })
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
        match number::<8>(&bucket, 0)? {
            0 => visit_leaf(bucket.get(BUCKET_BYTES..).ok_or(INVALID_PAGE)?, &mut visit),
            root => self.visit_tree(root, &mut visit),
        }
    }

    fn visit_tree(&mut self, root: u64, visit: Visitor<'_>) -> Result<(), Error> {
        let mut stack = vec![root];
        while let Some(id) = stack.pop() {
            let page = self.read_page(id)?;
            if number::<2>(&page, 8)? != u64::from(BRANCH_PAGE) {
                visit_leaf(&page, visit)?;
                continue;
            }
            for element in element_offsets(&page)?.rev() {
                stack.push(number::<8>(&page, element + 8)?);
            }
        }
        Ok(())
    }

    /// A page with its further pages.
    fn read_page(&mut self, id: u64) -> Result<Vec<u8>, Error> {
        if id >= self.page_count {
            return Err(INVALID_PAGE);
        }
        let mut page = vec![0; PAGE_HEADER_BYTES];
        self.file.seek(SeekFrom::Start(id * self.page_size))?;
        self.file.read_exact(&mut page)?;
        let count = number::<4>(&page, 12)? + 1;
        if number::<8>(&page, 0)? != id || id + count > self.page_count {
            return Err(INVALID_PAGE);
        }
        self.unread_pages = self.unread_pages.checked_sub(count).ok_or(INVALID_PAGE)?;
        page.resize(
            usize::try_from(count * self.page_size).map_err(|_| INVALID_PAGE)?,
            0,
        );
        self.file
            .read_exact(page.get_mut(PAGE_HEADER_BYTES..).unwrap_or_default())?;
        Ok(page)
    }
}

/// `None` if there is no valid meta page at `offset`.
fn read_meta(
    file: &mut (impl Read + Seek),
    offset: u64,
    length: u64,
) -> Result<Option<Meta>, Error> {
    let mut page = [0; PAGE_HEADER_BYTES + META_BYTES + 8];
    if offset + page.len() as u64 > length {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(&mut page)?;
    let (meta, checksum) = page.split_at(PAGE_HEADER_BYTES).1.split_at(META_BYTES);
    let page_size = number::<4>(meta, 8)?;
    let is_valid = [number::<4>(meta, 0)?, number::<4>(meta, 4)?]
        == [MAGIC, VERSION].map(u64::from)
        && PAGE_SIZES.contains(&page_size)
        && checksum == meta_checksum(meta).to_le_bytes();
    let root = number::<8>(meta, 16)?;
    let page_count = number::<8>(meta, 40)?;
    Ok(is_valid.then_some(Meta {
        page_size,
        root,
        page_count,
        transaction: number::<8>(meta, 48)?,
    }))
}

fn visit_leaf(page: &[u8], visit: Visitor<'_>) -> Result<(), Error> {
    if number::<2>(page, 8)? != u64::from(LEAF_PAGE) {
        return Err(INVALID_PAGE);
    }
    // Elements that overlap could make a small page seem huge.
    let mut end = 0;
    for element in element_offsets(page)? {
        let field =
            |at| usize::try_from(number::<4>(page, element + at)?).map_err(|_| INVALID_PAGE);
        let start = element.saturating_add(field(4)?);
        let key_len = field(8)?;
        let previous_end = end;
        end = start.saturating_add(key_len).saturating_add(field(12)?);
        let data = page
            .get(start..end)
            .filter(|_| start >= previous_end)
            .ok_or(INVALID_PAGE)?;
        let (key, value) = data.split_at_checked(key_len).ok_or(INVALID_PAGE)?;
        visit(key, value)?;
    }
    Ok(())
}

fn element_offsets(page: &[u8]) -> Result<impl DoubleEndedIterator<Item = usize>, Error> {
    let count = usize::try_from(number::<2>(page, 10)?).map_err(|_| INVALID_PAGE)?;
    Ok((0..count).map(|element| PAGE_HEADER_BYTES + element * ELEMENT_BYTES))
}

/// The number of `N` bytes at `offset`.
fn number<const N: usize>(bytes: &[u8], offset: usize) -> Result<u64, Error> {
    let field = bytes
        .get(offset..)
        .and_then(<[u8]>::first_chunk::<N>)
        .ok_or(INVALID_PAGE)?;
    Ok(field
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u64::from(*byte)))
}
