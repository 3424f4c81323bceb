//! Writes a state as a snapshot that etcd restores.

use std::io::{self, Write};

use aws_lc_rs::digest;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::{ReadError, StateView};
use bitacora_types::{Index, IndexEntry, Key, LeaseId};
use itertools::{Either, Itertools};
use prost::Message;

use crate::bbolt::{Layout, Record, Writer, write_header};
use crate::schema::{self, HASH_BYTES, KeyValue, Lease, Revision};

const PAGE_SIZE: usize = 4096;
/// The memory for the open pages, which may hold two of the largest values, and for their encoding.
const BUFFERS_BYTES: usize = 8 << 20;

/// A state that is to be written. etcd sees it as compacted at [`Export::revision`].
pub struct Export {
    view: StateView,
    revision: Index,
    /// The keys that `revision` has deleted. They are exported because a watch may still start at
    /// that revision.
    deleted: Vec<Key>,
}

/// The keys that the entry `revision` has deleted.
fn deleted_keys(view: &StateView, revision: Index) -> Result<Vec<Key>, ReadError> {
    let page = view.change_page(revision, &KeyRange::all(), 0, 0)?;
    let changes = match page.large {
        Some(index) => Either::Left(view.record_changes(index)),
        None => Either::Right(page.changes.into_iter().map(Ok)),
    };
    changes
        .filter_ok(|change| change.after.is_none())
        .map_ok(|change| change.key)
        .collect()
}

impl Export {
    /// Prepares an export of `view`. Blocks while it reads the changes of the newest revision.
    pub fn new(view: StateView) -> Self {
        let view = view.blocking();
        let newest = view.revision().max(Index::new(1));
        let (revision, deleted) = match deleted_keys(&view, newest) {
            Ok(deleted) => (newest, deleted),
            // The changes are no longer kept, or are unreadable. If etcd is compacted one revision
            // later, it refuses a watch that would miss them.
            Err(_) => (newest.next(), Vec::new()),
        };
        Self {
            view: view.without_history(),
            revision,
            deleted,
        }
    }

    /// The revision at which etcd continues.
    pub const fn revision(&self) -> Index {
        self.revision
    }

    /// The memory that [`Self::write`] needs: buffers, and 16 bytes to sort each key.
    pub fn memory_bytes(&self) -> usize {
        BUFFERS_BYTES + self.view.len() * size_of::<(&Key, &IndexEntry)>()
    }

    /// Writes the snapshot. `open` gets its length in bytes, and returns the writer for it. Blocks.
    ///
    /// # Errors
    /// Those of the writer, or a key or a value is damaged.
    pub fn write<W: Write>(&self, open: impl FnOnce(u64) -> W) -> io::Result<()> {
        self.write_with_page_size(PAGE_SIZE, open)
    }

    pub(crate) fn write_with_page_size<W: Write>(
        &self,
        page_size: usize,
        open: impl FnOnce(u64) -> W,
    ) -> io::Result<()> {
        // etcd's format has no checksum from the time when a key was written, so damage that is
        // exported could not be noticed later.
        self.view.check_all().map_err(io::Error::other)?;
        let mut keys = Vec::with_capacity(self.view.len());
        keys.extend(self.view.iter());
        keys.sort_unstable_by_key(|&(key, entry)| (entry.metadata().modify_index, key));

        // The header names the last page, so a first pass only counts the pages.
        let blank = |_: &Key, entry: &IndexEntry| Ok(vec![0; entry.stored_len()]);
        let layout = self.write_buckets(&keys, &blank, Writer::new(io::sink(), page_size))?;

        let out = open(layout.page_count * page_size as u64 + HASH_BYTES);
        let mut hashed = HashingWriter {
            out,
            hash: digest::Context::new(&digest::SHA256),
        };
        write_header(&mut hashed, layout)?;
        let load = |key: &Key, entry: &IndexEntry| self.load_value(key, entry);
        self.write_buckets(&keys, &load, Writer::new(&mut hashed, page_size))?;
        hashed.out.write_all(hashed.hash.finish().as_ref())?;
        hashed.out.flush()
    }

    /// The value, and then its content type.
    fn load_value(&self, key: &Key, entry: &IndexEntry) -> io::Result<Vec<u8>> {
        let values = self.view.values();
        let loaded = values.load(key, entry).map_err(io::Error::other)?;
        Ok(loaded.value().stored_bytes().to_vec())
    }

    /// Writes all buckets. `keys` must be in the order of their revisions.
    fn write_buckets(
        &self,
        keys: &[(&Key, &IndexEntry)],
        stored_bytes: &impl Fn(&Key, &IndexEntry) -> io::Result<Vec<u8>>,
        mut writer: Writer<impl Write>,
    ) -> io::Result<Layout> {
        let puts = keys.iter().map(|(key, entry)| {
            stored_bytes(key, entry).map(|stored| to_key_value(key, entry, stored))
        });
        itertools::process_results(puts, |puts| {
            writer.bucket(schema::KEYS, self.changes(keys, puts))
        })??;

        let has_type = |(_, entry): &&(&Key, &IndexEntry)| entry.stored_len() > entry.value_len();
        let mut typed = keys.iter().filter(has_type).peekable();
        if typed.peek().is_some() {
            let types = typed.map(|(key, entry)| {
                let change =
                    schema::typed_change(entry.metadata().modify_index.get(), key.as_bytes());
                stored_bytes(key, entry)
                    .map(|mut stored| (change, stored.split_off(entry.value_len())))
            });
            itertools::process_results(types, |types| {
                writer.bucket(schema::CONTENT_TYPES, types)
            })??;
        }

        let leases = self.view.leases(None);
        let leases = leases.map(|(id, lease)| lease_record(id, lease.ttl_ms));
        writer.bucket(schema::LEASES, leases)?;

        let compacted = Revision {
            main: self.revision.get(),
            sub: 0,
            is_deletion: false,
        };
        let compactions = schema::COMPACTIONS.map(|name| (name.into(), compacted.encode()));
        writer.bucket(schema::META, compactions)?;

        for name in schema::EMPTY_BUCKETS {
            writer.bucket(name, [])?;
        }
        writer.finish()
    }

    /// The records of the bucket [`schema::KEYS`]: the last change of each key, and then the
    /// deletions of the newest revision.
    fn changes(
        &self,
        keys: &[(&Key, &IndexEntry)],
        puts: impl Iterator<Item = KeyValue>,
    ) -> impl Iterator<Item = Record> {
        // `etcdutl snapshot status` reports the revision of the last change, so the newest revision
        // needs one. If it has none, the empty key is deleted. etcd also marks revisions with that
        // key, which no client can see.
        let has_newest_put = keys
            .last()
            .is_some_and(|(_, entry)| entry.metadata().modify_index == self.revision);
        let needs_marker = self.deleted.is_empty() && !has_newest_put;
        let deleted = self
            .deleted
            .iter()
            .map(|key| key.as_bytes().to_vec())
            .chain(needs_marker.then(Vec::new));

        let newest = self.revision.get();
        let deletions = deleted.map(move |key| {
            let deletion = KeyValue {
                key,
                ..KeyValue::default()
            };
            (newest, deletion)
        });
        let puts = puts.map(|put| (put.mod_revision, put));

        let mut previous: Option<Revision> = None;
        puts.chain(deletions).map(move |(main, change)| {
            let sub = match previous {
                Some(previous) if previous.main == main => previous.sub + 1,
                _ => 0,
            };
            let revision = Revision {
                main,
                sub,
                // A key that exists has at least version 1.
                is_deletion: change.version == 0,
            };
            previous = Some(revision);
            (revision.encode(), change.encode_to_vec())
        })
    }
}

fn lease_record(id: LeaseId, ttl_ms: u64) -> Record {
    let lease = Lease {
        id: id.get(),
        ttl_s: i64::try_from(ttl_ms.div_ceil(1000)).unwrap_or(i64::MAX),
    };
    (id.get().to_be_bytes().into(), lease.encode_to_vec())
}

fn to_key_value(key: &Key, entry: &IndexEntry, mut stored: Vec<u8>) -> KeyValue {
    stored.truncate(entry.value_len());
    let metadata = entry.metadata();
    KeyValue {
        key: key.as_bytes().to_vec(),
        create_revision: metadata.create_index.get(),
        mod_revision: metadata.modify_index.get(),
        version: metadata.version,
        value: stored,
        lease: metadata.lease.map_or(0, LeaseId::get),
    }
}

struct HashingWriter<W> {
    out: W,
    hash: digest::Context,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hash.update(bytes);
        self.out.write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
