//! Finds damaged tables, and writes them again with records from other nodes.
//!
//! A number means the same record on every node, so a repair does not depend on their files. This
//! follows Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bitacora_os::lock;
use bitacora_state::{LargeValue, StateView};
use bitacora_types::VALUE_MAX_BYTES;
use bytes::Bytes;
use itertools::Itertools;
use prost::Message;
use roaring::RoaringTreemap;

use crate::Storage;
use crate::collector::Collector;
use crate::directory::FileKind;
use crate::history_repair::{HistoryRepair, ItemsRequest, ItemsResponse, read_items};
use crate::records::{decode_value, encode_value};
use crate::span::find;
use crate::table::{Table, TableWriter, numbered_key};
use crate::version::TableSet;

/// A request has at most this many numbers.
const REQUEST_NUMBERS_MAX: usize = 1024;
/// A response ends with the record that reaches this many bytes.
const RESPONSE_BYTES: usize = 512 << 10;

/// Asks a node for values, or for the items of a history table.
#[derive(Clone, PartialEq, Message)]
pub struct RecordsRequest {
    // 0.3.0 has used the tag 1.
    #[prost(uint64, repeated, tag = "2")]
    value_ids: Vec<u64>,
    #[prost(message, optional, tag = "3")]
    items: Option<ItemsRequest>,
}

/// The response to a [`RecordsRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct RecordsResponse {
    /// For the first ids of the request; empty where the node has no readable value.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    values: Vec<Bytes>,
    /// The CRC-32C of the request, and of the values and the items.
    #[prost(fixed32, tag = "2")]
    crc: u32,
    /// The index after the last entry that the node has applied.
    #[prost(uint64, tag = "3")]
    pub next_index: u64,
    // 0.3.0 has used the tags 4 and 5.
    #[prost(message, optional, tag = "6")]
    items: Option<ItemsResponse>,
}

impl RecordsResponse {
    /// The largest encoded response: the last record may be the largest value. The rest allows for
    /// its content type and for the lengths of all records.
    pub const MAX_BYTES: usize = RESPONSE_BYTES + VALUE_MAX_BYTES + 8 * REQUEST_NUMBERS_MAX;

    fn checksum(&self, request: &RecordsRequest) -> u32 {
        let items = self.items.as_ref().map(Message::encode_to_vec);
        let parts = self
            .values
            .iter()
            .map(Bytes::as_ref)
            .chain(items.as_deref());
        parts.fold(
            crc32c::crc32c(&request.encode_to_vec()),
            crc32c::crc32c_append,
        )
    }
}

/// The records of one damaged table, while they are gathered.
pub struct Repair {
    table: Arc<Table>,
    gathered: Gathered,
}

enum Gathered {
    Values(ValueRepair),
    History(HistoryRepair),
}

struct ValueRepair {
    /// The node that is being asked has answered for the ids before this one.
    next_id: u64,
    /// The records that the table still gives. They are read again for the new one.
    readable: RoaringTreemap,
    /// The records that were found in the cache or on other nodes.
    fetched: BTreeMap<u64, Bytes>,
    /// The records that may be needed, and are neither readable nor fetched.
    missing: RoaringTreemap,
    /// While one of these records is missing, the damaged table is kept, because a later read of it
    /// may succeed. The other records are values that only this node's history may still need.
    required: RoaringTreemap,
    /// Whether another node has given a record.
    has_gained: bool,
}

/// Which records of a damaged table its replacement should have.
struct NeededRecords {
    /// Those that may be needed.
    wanted: RoaringTreemap,
    /// See [`ValueRepair::required`].
    required: RoaringTreemap,
}

/// The file that [`Storage::scrub`] has verified.
#[derive(Debug, Clone, Copy)]
pub struct ScrubbedFile {
    pub number: u64,
    /// Its length.
    pub bytes: u64,
}

impl Repair {
    /// Whether the table is one of the history. Its own node is then worth asking too: a node gives
    /// the items up to its next damage, so ask all in turn while one of them gives any.
    pub const fn is_history(&self) -> bool {
        matches!(self.gathered, Gathered::History(_))
    }

    /// The first request for a node, unless no record is missing.
    pub fn first_request(&mut self) -> Option<RecordsRequest> {
        if let Gathered::Values(values) = &mut self.gathered {
            values.next_id = 0;
        }
        self.next_request()
    }

    /// The next request for the same node, after its response was added.
    pub fn next_request(&self) -> Option<RecordsRequest> {
        let request = match &self.gathered {
            Gathered::Values(values) => RecordsRequest {
                value_ids: values.next_ids(),
                items: None,
            },
            Gathered::History(history) => RecordsRequest {
                value_ids: Vec::new(),
                items: history.request(),
            },
        };
        (request != RecordsRequest::default()).then_some(request)
    }

    /// Takes the records of a response. False if the node can give no more, or the response is not
    /// valid.
    pub fn add(&mut self, request: &RecordsRequest, response: RecordsResponse) -> bool {
        if response.checksum(request) != response.crc {
            return false;
        }
        match &mut self.gathered {
            Gathered::Values(values) => values.add(&request.value_ids, response.values),
            Gathered::History(history) => response.items.is_some_and(|items| history.add(items)),
        }
    }
}

impl ValueRepair {
    fn next_ids(&self) -> Vec<u64> {
        let unasked = self.missing.iter().skip_while(|id| *id < self.next_id);
        unasked.take(REQUEST_NUMBERS_MAX).collect()
    }

    fn add(&mut self, ids: &[u64], records: Vec<Bytes>) -> bool {
        let has_records = !records.is_empty();
        for (id, record) in ids.iter().zip(records) {
            self.has_gained |= self.insert(*id, record);
            self.next_id = id.saturating_add(1);
        }
        has_records
    }

    /// Keeps a record if it is valid and was missing. Returns whether it was kept.
    fn insert(&mut self, id: u64, record: Bytes) -> bool {
        let is_new = decode_value(&record).is_some() && self.missing.remove(id);
        if is_new {
            debug_assert!(
                !self.readable.contains(id),
                "a record is either readable or fetched"
            );
            self.fetched.insert(id, record);
        }
        is_new
    }

    /// The readable and the fetched records, in the order of their ids. Unreadable blocks are
    /// skipped, so some records are absent if the damage has spread since the repair began.
    fn records(&self, table: &Table) -> impl Iterator<Item = (u64, Bytes)> {
        let own = table.numbered(table.meta.start).flatten();
        let fetched = self
            .fetched
            .iter()
            .map(|(id, record)| (*id, record.clone()));
        own.filter(|(id, _)| self.readable.contains(*id))
            .merge_by(fetched, |(own, _), (fetched, _)| own < fetched)
    }
}

impl Storage {
    /// Verifies the first file whose number is at least `from`; `None` if there is none. Blocks.
    pub fn scrub(&self, from: u64) -> Option<ScrubbedFile> {
        let version = self.version();
        let durable = self.snapshot();
        let next_table = version
            .tables
            .iter()
            .filter(|table| table.file.number >= from)
            .min_by_key(|table| table.file.number);
        let before_table = from..next_table.map_or(u64::MAX, |table| table.file.number);
        let next_snapshot =
            durable.filter(|snapshot| before_table.contains(&snapshot.checkpoint.file.number));

        let file = if let Some(snapshot) = next_snapshot {
            snapshot.scrub_checkpoint();
            snapshot.checkpoint.meta.file
        } else {
            let table = next_table?;
            // The table records its damage.
            let _ = table.verify();
            table.meta.file
        };
        Some(ScrubbedFile {
            number: file.number,
            bytes: file.bytes,
        })
    }

    /// The number of the newest file, at which a pass of [`Self::scrub`] may end.
    pub fn last_file_number(&self) -> u64 {
        let checkpoint = self
            .snapshot()
            .map(|durable| durable.checkpoint.file.number);
        self.version()
            .tables
            .iter()
            .map(|table| table.file.number)
            .chain(checkpoint)
            .max()
            .unwrap_or_default()
    }

    /// The file numbers of the damaged tables. History is first: it shows which values are needed.
    pub fn damaged_tables(&self) -> Vec<u64> {
        self.version()
            .tables
            .iter()
            .rev()
            .filter(|table| table.is_damaged())
            .map(|table| table.file.number)
            .collect()
    }

    /// Reads what is left of a damaged table; `None` if it is gone or not damaged. Blocks.
    pub fn start_repair(&self, file_number: u64) -> Option<Repair> {
        let table = self
            .version()
            .tables
            .iter()
            .find(|table| table.file.number == file_number)?
            .clone();
        let wrong_ids = lock(&table.damage).clone()?;
        let gathered = if table.file.kind == FileKind::History {
            Gathered::History(self.start_history_repair(&table))
        } else {
            Gathered::Values(self.start_value_repair(&table, &wrong_ids))
        };
        Some(Repair { table, gathered })
    }

    fn start_value_repair(&self, table: &Table, wrong_ids: &RoaringTreemap) -> ValueRepair {
        let needed = self.needed_records(table);
        debug_assert!(
            needed.required.is_subset(&needed.wanted),
            "a repair asks for each required record"
        );
        let mut repair = ValueRepair {
            next_id: 0,
            readable: RoaringTreemap::new(),
            fetched: BTreeMap::new(),
            missing: needed.wanted,
            required: needed.required,
            has_gained: false,
        };

        // The records of unreadable blocks stay missing.
        for (id, record) in table.numbered(table.meta.start).flatten() {
            if table.meta.span().contains(&id)
                && !wrong_ids.contains(id)
                && decode_value(&record).is_some()
            {
                repair.readable.insert(id);
            }
        }
        repair.missing -= &repair.readable;

        // The cache may still have values that the file has lost.
        for id in repair.missing.clone() {
            if let Some(record) = self.dir.cache.value(id).as_ref().and_then(intact_record) {
                repair.insert(id, record);
            }
        }
        repair
    }

    /// Only a table that the checkpoint covers can have garbage. Of any other table, all
    /// records are required.
    fn needed_records(&self, table: &Table) -> NeededRecords {
        let writer = lock(&self.writer);
        let span = table.meta.span();
        let all: RoaringTreemap = span.clone().collect();
        let covering_snapshot = self
            .snapshot()
            .filter(|durable| span.end <= durable.tables.end.value_id);
        let Some(durable) = covering_snapshot else {
            return NeededRecords {
                wanted: all.clone(),
                required: all,
            };
        };

        let needed = writer.needed_ids(&durable.tables);
        let required = writer.live.as_ref().unwrap_or(&all) & &all;
        let wanted = if span.start < needed.unknown_end {
            all
        } else {
            all & needed.known
        };
        NeededRecords { wanted, required }
    }

    /// Replaces the table if that makes more records readable. Returns whether it is complete now.
    /// Blocks.
    ///
    /// # Errors
    /// The storage is closed, or the new table or the manifest cannot be written.
    pub fn finish_repair(&self, repair: &Repair) -> io::Result<bool> {
        let old = &repair.table;
        let writer = &mut lock(&self.writer);
        let version = self.version();
        let (missing_records, is_better) = match &repair.gathered {
            Gathered::History(history) => (0, history.request().is_none()),
            Gathered::Values(values) => {
                let has_required = values.missing.is_disjoint(&values.required);
                let is_complete = values.missing.is_empty();
                // The others may have collected values that only garbage in sparse tables has.
                if !is_complete && writer.swept_for_files.insert(old.file.number) {
                    writer.sweep.add_credit(&version.tables.history, u64::MAX);
                }
                (
                    values.missing.len(),
                    is_complete || (values.has_gained && has_required),
                )
            }
        };
        if !is_better || !version.tables.contains(old) {
            return Ok(false);
        }
        drop(version);
        let is_replaced = self.with_sweep(|| self.replace_damaged(writer, repair))?;
        if !is_replaced {
            return Ok(false);
        }
        let file = old.file.path.display();
        tracing::info!(event = "table_repaired", %file, missing_records, "replaced a damaged file");
        Ok(missing_records == 0)
    }

    /// Writes the new tables and commits them. False if they could not be written completely.
    fn replace_damaged(&self, writer: &mut Collector, repair: &Repair) -> io::Result<bool> {
        let old = &repair.table;
        let written = match &repair.gathered {
            Gathered::History(history) => self.write_repaired_history(old, history)?,
            Gathered::Values(values) => self
                .write_repaired_values(old, values)?
                .map(|new| vec![new]),
        };
        let Some(new) = written else {
            return Ok(false);
        };
        let replace = |tables: &mut TableSet| tables.replace(old.file.kind, &old.meta.span(), &new);
        if let Some(durable) = self.snapshot() {
            self.commit(writer, durable.checkpoint.clone(), replace)?;
        } else {
            self.edit(replace);
        }
        Ok(true)
    }

    /// `None` if a record that was readable no longer is.
    fn write_repaired_values(
        &self,
        old: &Table,
        repair: &ValueRepair,
    ) -> io::Result<Option<Arc<Table>>> {
        let mut out = TableWriter::create(&self.dir, FileKind::Values, old.meta.file.bytes)?;
        out.meta.is_damaged = !repair.missing.is_empty();
        for (id, record) in repair.records(old) {
            out.add(&numbered_key(id), &[&record])?;
        }
        let expected_records = repair.readable.len() + repair.fetched.len() as u64;
        if out.meta.records != expected_records {
            return Ok(None);
        }
        out.finish(old.meta.span()).map(Some)
    }

    /// Serves a repair from a blocking view. Blocks.
    pub fn read_records(&self, view: &StateView, request: &RecordsRequest) -> RecordsResponse {
        let mut response = RecordsResponse {
            next_index: view.next_index().get(),
            ..RecordsResponse::default()
        };
        match request.items {
            Some(items) => response.items = Some(read_items(view, items, RESPONSE_BYTES)),
            None => response.values = self.value_records(view, &request.value_ids),
        }
        response.crc = response.checksum(request);
        response
    }

    fn value_records(&self, view: &StateView, ids: &[u64]) -> Vec<Bytes> {
        let mut records = Vec::new();
        let mut bytes = 0;
        for id in ids.iter().take(REQUEST_NUMBERS_MAX) {
            // An empty record says that this node cannot supply it.
            let record = self.value_record(view, *id).unwrap_or_default();
            bytes += record.len();
            records.push(record);
            if bytes >= RESPONSE_BYTES {
                break;
            }
        }
        records
    }

    /// `None` if this node has no intact value with this id. The other node then asks elsewhere.
    fn value_record(&self, view: &StateView, id: u64) -> Option<Bytes> {
        if let Some(value) = view.values().unflushed(id) {
            return intact_record(value);
        }
        let version = self.version();
        let table = find(&version.tables.values, id).ok()?;
        let is_wrong = lock(&table.damage)
            .as_ref()
            .is_some_and(|wrong| wrong.contains(id));
        let record = table.get(id).ok()?;
        (!is_wrong).then_some(record)
    }
}

fn intact_record(value: &LargeValue) -> Option<Bytes> {
    value.is_intact().then(|| encode_value(value.entry.value()))
}
