//! Finds damaged tables, and writes them again with records from other nodes.
//!
//! A number means the same record on every node, so a repair does not depend on their files. This
//! follows Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bitacora_os::lock;
use bitacora_state::{HistoryItem, HistoryStart, LargeValue, StateView};
use bitacora_types::{Index, VALUE_MAX_BYTES};
use bytes::Bytes;
use itertools::Itertools;
use prost::Message;
use roaring::RoaringTreemap;

use crate::Storage;
use crate::collector::Collector;
use crate::directory::FileKind;
use crate::records::{HistoryWriter, decode_value, encode_value};
use crate::table::{Table, TableWriter, numbered_key};
use crate::version::{TableSet, find};

/// A request has at most this many numbers.
const REQUEST_NUMBERS_MAX: usize = 1024;
/// A response ends with the record that reaches this many bytes.
const RESPONSE_BYTES: usize = 512 << 10;

/// Asks another node for values or changes.
#[derive(Clone, PartialEq, Message)]
pub struct RecordsRequest {
    /// Whether the numbers are sequence numbers, and not value ids.
    #[prost(bool, tag = "1")]
    is_history: bool,
    #[prost(uint64, repeated, tag = "2")]
    numbers: Vec<u64>,
}

/// The response to a [`RecordsRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct RecordsResponse {
    /// For the first numbers of the request; empty where the node has no readable record.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    records: Vec<Bytes>,
    /// The CRC-32C of the request and of these records.
    #[prost(fixed32, tag = "2")]
    crc: u32,
    /// The index after the last entry that the node has applied.
    #[prost(uint64, tag = "3")]
    pub next_index: u64,
    /// The sequence number of the node's oldest history item, and the index of its entry.
    #[prost(uint64, tag = "4")]
    first_sequence: u64,
    #[prost(uint64, tag = "5")]
    first_index: u64,
}

impl RecordsResponse {
    /// The largest encoded response: the last record may be the largest value. The rest allows for
    /// its content type and for the lengths of all records.
    pub const MAX_BYTES: usize = RESPONSE_BYTES + VALUE_MAX_BYTES + 8 * REQUEST_NUMBERS_MAX;
}

fn checksum(request: &RecordsRequest, records: &[Bytes]) -> u32 {
    records
        .iter()
        .fold(crc32c::crc32c(&request.encode_to_vec()), |crc, record| {
            crc32c::crc32c_append(crc, record)
        })
}

/// The records of one damaged table, while they are gathered.
pub struct Repair {
    table: Arc<Table>,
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
    /// Where a new history table begins. Other nodes may have removed what is before the cutoff.
    start: HistoryStart,
    cutoff: Index,
}

/// Which records of a damaged table its replacement should have.
struct NeededRecords {
    /// Those that may be needed.
    wanted: RoaringTreemap,
    /// See [`Repair::required`].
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
    fn is_history(&self) -> bool {
        self.table.file.kind == FileKind::History
    }

    /// The request for the missing records from this number on, if there are any.
    pub fn request(&self, from: u64) -> Option<RecordsRequest> {
        let numbers: Vec<_> = self
            .missing
            .iter()
            .skip_while(|number| *number < from)
            .take(REQUEST_NUMBERS_MAX)
            .collect();
        (!numbers.is_empty()).then(|| RecordsRequest {
            is_history: self.is_history(),
            numbers,
        })
    }

    /// Takes the records of a response. Returns the number to continue at; `None` if it is not
    /// valid.
    pub fn add(&mut self, request: &RecordsRequest, response: RecordsResponse) -> Option<u64> {
        if checksum(request, &response.records) != response.crc {
            return None;
        }
        self.skip_to(response.first_sequence, Index::new(response.first_index));
        let mut next = None;
        for (number, record) in request.numbers.iter().zip(response.records) {
            self.has_gained |= self.insert(*number, record);
            next = number.checked_add(1);
        }
        next
    }

    /// Gives up the items before another node's first one, if they are all before the cutoff.
    fn skip_to(&mut self, sequence: u64, index: Index) {
        let is_inside = self.start.sequence < sequence && sequence < self.table.meta.end;
        if !self.is_history() || !is_inside || index > self.cutoff {
            return;
        }
        self.start = HistoryStart {
            sequence,
            index,
            earlier_changes_end: index,
        };
        self.missing.remove_range(..sequence);
        self.readable.remove_range(..sequence);
        self.fetched = self.fetched.split_off(&sequence);
    }

    /// Whether the record can be decoded and, for an item, belongs to an entry of this table.
    fn is_valid(&self, record: &[u8]) -> bool {
        if !self.is_history() {
            return decode_value(record).is_some();
        }
        let history = self.table.meta.history;
        let indexes = history.start_index..history.end_index;
        HistoryItem::decode(record).is_some_and(|item| indexes.contains(&item.index().get()))
    }

    /// Keeps a record if it is valid and was missing. Returns whether it was kept.
    fn insert(&mut self, number: u64, record: Bytes) -> bool {
        let is_new = self.is_valid(&record) && self.missing.remove(number);
        if is_new {
            debug_assert!(
                !self.readable.contains(number),
                "a record is either readable or fetched"
            );
            self.fetched.insert(number, record);
        }
        is_new
    }

    /// The readable and the fetched records, in the order of their numbers. Unreadable blocks are
    /// skipped, so some records are absent if the damage has spread since the repair began.
    fn records(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let own = self.table.numbered(self.table.meta.start).flatten();
        let fetched = self
            .fetched
            .iter()
            .map(|(number, record)| (*number, record.clone()));
        own.filter(|(number, _)| self.readable.contains(*number))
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
        let needed = self.needed_records(&table);
        debug_assert!(
            needed.required.is_subset(&needed.wanted),
            "a repair asks for each required record"
        );
        let mut repair = Repair {
            table: table.clone(),
            readable: RoaringTreemap::new(),
            fetched: BTreeMap::new(),
            missing: needed.wanted,
            required: needed.required,
            has_gained: false,
            start: table.meta.history_start(),
            cutoff: self.cutoff(),
        };

        // The records of unreadable blocks stay missing.
        for (number, record) in table.numbered(table.meta.start).flatten() {
            if table.meta.span().contains(&number)
                && !wrong_ids.contains(number)
                && repair.is_valid(&record)
            {
                repair.readable.insert(number);
            }
        }
        repair.missing -= &repair.readable;

        // The cache may still have values that the file has lost.
        if !repair.is_history() {
            for id in repair.missing.clone() {
                if let Some(record) = self.dir.cache.value(id).as_ref().and_then(intact_record) {
                    repair.insert(id, record);
                }
            }
        }
        Some(repair)
    }

    /// Only a value table that the checkpoint covers can have garbage. Of any other table, all
    /// records are required.
    fn needed_records(&self, table: &Table) -> NeededRecords {
        let writer = lock(&self.writer);
        let span = table.meta.span();
        let all: RoaringTreemap = span.clone().collect();
        let covering_snapshot = self.snapshot().filter(|durable| {
            table.file.kind == FileKind::Values && span.end <= durable.tables.end.value_id
        });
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
        let is_complete = repair.missing.is_empty();
        let writer = &mut lock(&self.writer);
        let is_better =
            is_complete || (repair.has_gained && repair.missing.is_disjoint(&repair.required));
        if !is_better || !self.version().tables.contains(old) {
            return Ok(false);
        }
        let is_replaced = self.with_sweep(|| self.replace_damaged(writer, repair))?;
        if !is_replaced {
            return Ok(false);
        }
        let file = old.file.path.display();
        let missing_records = repair.missing.len();
        tracing::info!(event = "table_repaired", %file, missing_records, "replaced a damaged file");
        Ok(is_complete)
    }

    /// Writes the new table and commits it. False if it could not be written completely.
    fn replace_damaged(&self, writer: &mut Collector, repair: &Repair) -> io::Result<bool> {
        let written = if repair.is_history() {
            self.write_repaired_history(repair)?
        } else {
            self.write_repaired_values(repair)?
        };
        let Some(new) = written else {
            return Ok(false);
        };
        let old = &repair.table;
        let replace =
            |tables: &mut TableSet| tables.replace(old.file.kind, &old.meta.span(), Some(&new));
        if let Some(durable) = self.snapshot() {
            self.commit(writer, durable.checkpoint.clone(), replace)?;
        } else {
            self.edit(replace);
        }
        Ok(true)
    }

    /// `None` if a record that was readable no longer is.
    fn write_repaired_values(&self, repair: &Repair) -> io::Result<Option<Arc<Table>>> {
        let meta = &repair.table.meta;
        let mut out = TableWriter::create(&self.dir, FileKind::Values, meta.file.bytes)?;
        out.meta.is_damaged = !repair.missing.is_empty();
        for (id, record) in repair.records() {
            out.add(&numbered_key(id), &[&record])?;
        }
        let expected_records = repair.readable.len() + repair.fetched.len() as u64;
        if out.meta.records != expected_records {
            return Ok(None);
        }
        out.finish(meta.span()).map(Some)
    }

    /// `None` if the new table would leave a gap in the history.
    fn write_repaired_history(&self, repair: &Repair) -> io::Result<Option<Arc<Table>>> {
        debug_assert!(
            repair.start.sequence == repair.table.meta.start || repair.start.index <= repair.cutoff,
            "a repair gives up only history before the cutoff"
        );
        let tables = &self.version().tables;
        let is_oldest = tables
            .history
            .first()
            .is_some_and(|oldest| Arc::ptr_eq(oldest, &repair.table));
        if repair.start.sequence != repair.table.meta.start && !is_oldest {
            // The new table begins later than the old one, so the older tables must be pruned
            // first.
            return Ok(None);
        }
        let mut writer = HistoryWriter::create(&self.dir, repair.start, &tables.values)?;
        let items = repair
            .records()
            .filter_map(|(_, record)| HistoryItem::decode(&record));
        for item in items {
            writer.add(&item)?;
        }
        let new = writer.finish()?.table;
        Ok((new.meta.end == repair.table.meta.end).then_some(new))
    }

    /// Serves another node's repair from a blocking view. Blocks.
    pub fn read_records(&self, view: &StateView, request: &RecordsRequest) -> RecordsResponse {
        let mut records = Vec::new();
        let mut bytes = 0;
        for number in request.numbers.iter().take(REQUEST_NUMBERS_MAX) {
            let record = if request.is_history {
                change_record(view, *number)
            } else {
                self.value_record(view, *number)
            };
            bytes += record.as_ref().map_or(0, Bytes::len);
            // An empty record says that this node cannot supply it.
            records.push(record.unwrap_or_default());
            if bytes >= RESPONSE_BYTES {
                break;
            }
        }

        let tables = &self.version().tables;
        let oldest = tables
            .history
            .first()
            .map(|table| table.meta.history_start());
        RecordsResponse {
            crc: checksum(request, &records),
            records,
            next_index: view.next_index().get(),
            first_sequence: oldest.map_or(tables.end.sequence, |start| start.sequence),
            first_index: oldest.map_or(tables.end.index, |start| start.index).get(),
        }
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

/// `None` if this node has no intact item with this number. The other node then asks elsewhere.
fn change_record(view: &StateView, sequence: u64) -> Option<Bytes> {
    let item = view.history_item(sequence).ok()?;
    item.check().ok()?;
    let mut record = Vec::new();
    item.encode(&mut record);
    Some(record.into())
}
