//! Writes a database from sorted records, front to back, with one open page for each level of a
//! tree. A parent follows its children, so the root bucket is the last page.

use std::io::{self, Write};

use super::{
    BRANCH_PAGE, BUCKET_ELEMENT, ELEMENT_BYTES, FREELIST_PAGE, LEAF_PAGE, MAGIC, META_PAGE,
    PAGE_HEADER_BYTES, VERSION, meta_checksum,
};

/// The page of the freelist, which follows the two meta pages.
const FREELIST_ID: u64 = 2;
/// The flags of a leaf element with an ordinary value.
const VALUE_ELEMENT: u32 = 0;
/// The sequence number of a bucket, which etcd does not use.
const BUCKET_SEQUENCE: u64 = 0;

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
    /// An upper bound for their length in the page.
    bytes: usize,
}

/// The kind of a page in a tree.
#[derive(Clone, Copy)]
enum TreePage {
    Leaf { element_flags: u32 },
    Branch,
}

impl TreePage {
    /// The kind of the pages that are `level` levels above the leaves.
    const fn at_level(level: usize, element_flags: u32) -> Self {
        if level == 0 {
            Self::Leaf { element_flags }
        } else {
            Self::Branch
        }
    }

    /// The fewest records that a page may have. bbolt panics if a branch has only one child.
    const fn records_min(self) -> usize {
        match self {
            Self::Leaf { .. } => 1,
            Self::Branch => 2,
        }
    }

    const fn page_flags(self) -> u16 {
        match self {
            Self::Leaf { .. } => LEAF_PAGE,
            Self::Branch => BRANCH_PAGE,
        }
    }
}

fn length_field(length: usize) -> io::Result<[u8; 4]> {
    let length = u32::try_from(length).map_err(io::Error::other)?;
    Ok(length.to_le_bytes())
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
        let root = self.tree(records, VALUE_ELEMENT)?;
        let bucket = [root, BUCKET_SEQUENCE].map(u64::to_le_bytes).concat();
        self.buckets.push((name.into(), bucket));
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

    /// Writes a tree, and returns the id of its root page. `flags` are those of the leaf elements.
    fn tree(&mut self, records: impl IntoIterator<Item = Record>, flags: u32) -> io::Result<u64> {
        let mut levels = vec![OpenPage::default()];
        for record in records {
            self.push(&mut levels, 0, record, flags)?;
        }

        // The open pages are written from the leaf upwards. The highest one is the root.
        let mut level = 0;
        loop {
            let open = levels
                .get_mut(level)
                .map(std::mem::take)
                .unwrap_or_default();
            let id = self.next_id;
            let child = self.page(&open.records, TreePage::at_level(level, flags))?;
            level += 1;
            if level == levels.len() {
                return Ok(id);
            }
            self.push(&mut levels, level, child, flags)?;
        }
    }

    /// Adds a record to the open page of `level`. If that page overflows, it is written without its
    /// last records, and added to the level above.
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

        let kind = TreePage::at_level(level, flags);
        let records_min = kind.records_min();
        let overflows = PAGE_HEADER_BYTES + open.bytes > self.page_size;
        // Both the full page and the next one need the minimum.
        let can_split = open.records.len() >= 2 * records_min;
        if !overflows || !can_split {
            return Ok(());
        }
        let records = open.records.split_off(open.records.len() - records_min);
        let next = OpenPage {
            bytes: records.iter().map(record_bytes).sum(),
            records,
        };
        let full = std::mem::replace(open, next);
        let child = self.page(&full.records, kind)?;
        self.push(levels, level + 1, child, flags)
    }

    /// Writes a page of a tree. Returns the record that its parent needs for it.
    fn page(&mut self, records: &[Record], kind: TreePage) -> io::Result<Record> {
        let mut elements = Vec::new();
        let mut data = Vec::new();
        for (number, (key, value)) in records.iter().enumerate() {
            // The offset counts from this element, and the data follows the last element.
            let offset = length_field((records.len() - number) * ELEMENT_BYTES + data.len())?;
            let key_len = length_field(key.len())?;
            data.extend_from_slice(key);
            match kind {
                TreePage::Leaf { element_flags } => {
                    let value_len = length_field(value.len())?;
                    let fields = [element_flags.to_le_bytes(), offset, key_len, value_len];
                    elements.extend_from_slice(fields.as_flattened());
                    data.extend_from_slice(value);
                }
                TreePage::Branch => {
                    elements.extend_from_slice([offset, key_len].as_flattened());
                    elements.extend_from_slice(value);
                }
            }
        }

        let id = self.next_id;
        let page = Page {
            id,
            kind: kind.page_flags(),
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
    /// Writes the page, padded to a multiple of `page_size`. Returns how many pages that takes.
    fn write(&self, out: &mut impl Write, page_size: usize) -> io::Result<u64> {
        let bytes = PAGE_HEADER_BYTES + self.body.iter().map(|part| part.len()).sum::<usize>();
        let pages = bytes.div_ceil(page_size);
        out.write_all(&self.id.to_le_bytes())?;
        out.write_all(&self.kind.to_le_bytes())?;
        let count = u16::try_from(self.count).map_err(io::Error::other)?;
        out.write_all(&count.to_le_bytes())?;
        let further_pages = u32::try_from(pages - 1).map_err(io::Error::other)?;
        out.write_all(&further_pages.to_le_bytes())?;
        for part in self.body {
            out.write_all(part)?;
        }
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
        let transaction = id;
        let numbers = [
            layout.root,
            BUCKET_SEQUENCE,
            FREELIST_ID,
            layout.page_count,
            transaction,
        ];
        meta.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        let body = [&meta[..], &meta_checksum(&meta).to_le_bytes()];
        let page = Page {
            id,
            kind: META_PAGE,
            count: 0,
            body,
        };
        page.write(out, layout.page_size)?;
    }
    let freelist = Page {
        id: FREELIST_ID,
        kind: FREELIST_PAGE,
        count: 0,
        body: [&[], &[]],
    };
    freelist.write(out, layout.page_size)?;
    Ok(())
}
