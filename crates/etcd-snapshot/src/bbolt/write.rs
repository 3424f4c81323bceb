//! Writes a database from sorted records, front to back, with one open page for each level of a
//! tree. A parent follows its children, so the root bucket is the last page.

use std::io::{self, Write};

use super::{
    BRANCH_PAGE, BUCKET_ELEMENT, ELEMENT_BYTES, FREELIST_PAGE, LEAF_PAGE, MAGIC, META_PAGE,
    PAGE_HEADER_BYTES, VERSION, meta_checksum,
};

/// It follows the two meta pages.
const FREELIST_ID: u64 = 2;

/// A key and its value. In a branch page, the value is the id of a child.
pub(crate) type Record = (Vec<u8>, Vec<u8>);

/// Where the trees of a database end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) page_size: usize,
    pub(crate) page_count: u64,
    root: u64,
}

/// Writes the pages that follow the header.
pub(crate) struct Writer<W> {
    out: W,
    page_size: usize,
    next_id: u64,
    buckets: Vec<Record>,
}

/// The records of a page that is not written yet.
#[derive(Default)]
struct OpenPage {
    records: Vec<Record>,
    /// At least their length in the page.
    bytes: usize,
}

fn record_bytes((key, value): &Record) -> usize {
    ELEMENT_BYTES + key.len() + value.len()
}

impl<W: Write> Writer<W> {
    pub(crate) const fn new(out: W, page_size: usize) -> Self {
        Self {
            out,
            page_size,
            next_id: FREELIST_ID + 1,
            buckets: Vec::new(),
        }
    }

    /// Writes a bucket. Its keys must be in ascending order.
    pub(crate) fn bucket(
        &mut self,
        name: &str,
        records: impl IntoIterator<Item = Record>,
    ) -> io::Result<()> {
        let root = self.tree(records, 0)?;
        self.buckets
            .push((name.into(), [root, 0].map(u64::to_le_bytes).concat()));
        Ok(())
    }

    /// Writes the root bucket.
    pub(crate) fn finish(mut self) -> io::Result<Layout> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort();
        let root = self.tree(buckets, BUCKET_ELEMENT)?;
        Ok(Layout {
            page_size: self.page_size,
            page_count: self.next_id,
            root,
        })
    }

    /// Returns the id of the root page. `flags` are those of the leaf elements.
    fn tree(&mut self, records: impl IntoIterator<Item = Record>, flags: u32) -> io::Result<u64> {
        let mut levels = vec![OpenPage::default()];
        for record in records {
            self.push(&mut levels, 0, record, flags)?;
        }
        let mut level = 0;
        loop {
            let open = levels
                .get_mut(level)
                .map(std::mem::take)
                .unwrap_or_default();
            let id = self.next_id;
            let child = self.page(&open.records, (level == 0).then_some(flags))?;
            level += 1;
            if level == levels.len() {
                return Ok(id);
            }
            self.push(&mut levels, level, child, flags)?;
        }
    }

    fn push(
        &mut self,
        levels: &mut Vec<OpenPage>,
        level: usize,
        record: Record,
        flags: u32,
    ) -> io::Result<()> {
        levels.resize_with(levels.len().max(level + 1), OpenPage::default);
        let Some(open) = levels.get_mut(level) else {
            return Ok(());
        };
        open.bytes += record_bytes(&record);
        open.records.push(record);
        // bbolt panics if a branch has only one child. So the next page starts with two.
        let records_min = if level == 0 { 1 } else { 2 };
        if PAGE_HEADER_BYTES + open.bytes <= self.page_size || open.records.len() < 2 * records_min
        {
            return Ok(());
        }
        let records = open.records.split_off(open.records.len() - records_min);
        let next = OpenPage {
            bytes: records.iter().map(record_bytes).sum(),
            records,
        };
        let full = std::mem::replace(open, next);
        let child = self.page(&full.records, (level == 0).then_some(flags))?;
        self.push(levels, level + 1, child, flags)
    }

    /// Writes a leaf page with these flags of its elements, or else a branch page. Returns the
    /// record for its parent.
    fn page(&mut self, records: &[Record], leaf_flags: Option<u32>) -> io::Result<Record> {
        let length = |bytes: usize| {
            u32::try_from(bytes)
                .map(u32::to_le_bytes)
                .map_err(io::Error::other)
        };
        let mut elements = Vec::new();
        let mut data = Vec::new();
        for (number, (key, value)) in records.iter().enumerate() {
            let offset = length((records.len() - number) * ELEMENT_BYTES + data.len())?;
            data.extend_from_slice(key);
            if let Some(flags) = leaf_flags {
                let fields = [
                    flags.to_le_bytes(),
                    offset,
                    length(key.len())?,
                    length(value.len())?,
                ];
                elements.extend_from_slice(fields.as_flattened());
                data.extend_from_slice(value);
            } else {
                elements.extend_from_slice([offset, length(key.len())?].as_flattened());
                elements.extend_from_slice(value);
            }
        }
        let id = self.next_id;
        let kind = if leaf_flags.is_some() {
            LEAF_PAGE
        } else {
            BRANCH_PAGE
        };
        let page = Page {
            id,
            kind,
            count: records.len(),
            body: [&elements, &data],
        };
        self.next_id += page.write(&mut self.out, self.page_size)?;
        let first_key = records
            .first()
            .map(|(key, _)| key.clone())
            .unwrap_or_default();
        Ok((first_key, id.to_le_bytes().into()))
    }
}

struct Page<'a> {
    id: u64,
    kind: u16,
    count: usize,
    body: [&'a [u8]; 2],
}

impl Page<'_> {
    /// Returns how many pages it takes.
    fn write(&self, out: &mut impl Write, page_size: usize) -> io::Result<u64> {
        let bytes = PAGE_HEADER_BYTES + self.body.iter().map(|part| part.len()).sum::<usize>();
        let pages = bytes.div_ceil(page_size);
        out.write_all(&self.id.to_le_bytes())?;
        out.write_all(&self.kind.to_le_bytes())?;
        out.write_all(
            &u16::try_from(self.count)
                .map_err(io::Error::other)?
                .to_le_bytes(),
        )?;
        out.write_all(
            &u32::try_from(pages - 1)
                .map_err(io::Error::other)?
                .to_le_bytes(),
        )?;
        self.body.iter().try_for_each(|part| out.write_all(part))?;
        out.write_all(&vec![0; pages * page_size - bytes])?;
        Ok(pages as u64)
    }
}

/// Writes the meta pages and an empty freelist, with which a database starts.
pub(crate) fn write_header(out: &mut impl Write, layout: Layout) -> io::Result<()> {
    let page_size = u32::try_from(layout.page_size).map_err(io::Error::other)?;
    for id in 0..FREELIST_ID {
        let mut meta = [MAGIC, VERSION, page_size, 0]
            .map(u32::to_le_bytes)
            .concat();
        let numbers = [layout.root, 0, FREELIST_ID, layout.page_count, id];
        meta.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        let body = [&meta[..], &meta_checksum(&meta).to_le_bytes()];
        Page {
            id,
            kind: META_PAGE,
            count: 0,
            body,
        }
        .write(out, layout.page_size)?;
    }
    let freelist = Page {
        id: FREELIST_ID,
        kind: FREELIST_PAGE,
        count: 0,
        body: [&[], &[]],
    };
    freelist.write(out, layout.page_size).map(drop)
}
