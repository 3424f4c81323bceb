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
        .fold(crc32c::crc32c(&request.encode_to_vec()), |crc, it| {
            crc32c::crc32c_append(crc, it)
        })
}

/// The records of one damaged table, while they are gathered.
pub struct Repair {
    table: Arc<Table>,
    /// The records that the table still gives. They are read again for the new one.
    readable: RoaringTreemap,
    /// Those from the cache or from other nodes.
    fetched: BTreeMap<u64, Bytes>,
    missing: RoaringTreemap,
    /// The records without which the table stays, because a later read of it may succeed. The
    /// others are values that only this node's history may still need.
    required: RoaringTreemap,
    /// Whether another node has given a record.
    has_gained: bool,
    /// Where a new history table begins. Other nodes may have removed what is before the cutoff.
    start: HistoryStart,
    cutoff: Index,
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
            .skip_while(|it| *it < from)
            .take(REQUEST_NUMBERS_MAX)
            .collect();
        (!numbers.is_empty()).then(|| RecordsRequest {
            is_history: self.is_history(),
            numbers,
        })
    }

    /// Takes the records of a response. Returns the number to continue at; `None` if it is not valid.
    pub fn add(&mut self, request: &RecordsRequest, response: RecordsResponse) -> Option<u64> {
        let mut next = None;
        (checksum(request, &response.records) == response.crc).then_some(())?;
        self.skip_to(response.first_sequence, Index::new(response.first_index));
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

    fn is_valid(&self, record: &[u8]) -> bool {
        let history = self.table.meta.history;
        let is_within =
            |it: HistoryItem| (history.start_index..history.end_index).contains(&it.index().get());
        if self.is_history() {
            HistoryItem::decode(record).is_some_and(is_within)
        } else {
            decode_value(record).is_some()
        }
    }

    fn insert(&mut self, number: u64, record: Bytes) -> bool {
        let is_new = self.is_valid(&record) && self.missing.remove(number);
        self.fetched.extend(is_new.then_some((number, record)));
        is_new
    }

    /// In the order of their numbers. Some lack if the damage has spread.
    fn records(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let own = self.table.numbered(self.table.meta.start).flatten();
        let fetched = self
            .fetched
            .iter()
            .map(|(number, record)| (*number, record.clone()));
        own.filter(|(number, _)| self.readable.contains(*number))
            .merge_by(fetched, |own, fetched| own.0 < fetched.0)
    }
}

impl Storage {
    /// Verifies the first file whose number is at least `from`. Returns its number and its length in
    /// bytes; `None` after the last one. Blocks.
    pub fn scrub(&self, from: u64) -> Option<(u64, u64)> {
        let version = self.version();
        let durable = self.snapshot();
        let table = version
            .tables
            .iter()
            .filter(|it| it.file.number >= from)
            .min_by_key(|it| it.file.number);
        let before_table = from..table.map_or(u64::MAX, |table| table.file.number);
        let file = if let Some(it) =
            durable.filter(|it| before_table.contains(&it.checkpoint.file.number))
        {
            it.scrub_checkpoint();
            it.checkpoint.meta.file
        } else {
            // The table records its damage.
            let _ = table?.verify();
            table?.meta.file
        };
        Some((file.number, file.bytes))
    }

    /// The number of the newest file, at which a pass of [`Self::scrub`] may end.
    pub fn last_file_number(&self) -> u64 {
        let checkpoint = self.snapshot().map(|it| it.checkpoint.file.number);
        self.version()
            .tables
            .iter()
            .map(|it| it.file.number)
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
            .filter(|it| it.is_damaged())
            .map(|it| it.file.number)
            .collect()
    }

    /// Reads what is left of a damaged table; `None` if it is gone. Blocks.
    pub fn start_repair(&self, file_number: u64) -> Option<Repair> {
        let table = self
            .version()
            .tables
            .iter()
            .find(|it| it.file.number == file_number)?
            .clone();
        let wrong = lock(&table.damage).clone()?;
        let (missing, required) = self.needed_numbers(&table);
        let mut repair = Repair {
            table: table.clone(),
            readable: RoaringTreemap::new(),
            fetched: BTreeMap::new(),
            missing,
            required,
            has_gained: false,
            start: table.meta.history_start(),
            cutoff: self.cutoff(),
        };
        for (number, record) in table.numbered(table.meta.start).flatten() {
            if table.meta.span().contains(&number)
                && !wrong.contains(number)
                && repair.is_valid(&record)
            {
                repair.readable.insert(number);
            }
        }
        repair.missing -= &repair.readable;
        if !repair.is_history() {
            for id in repair.missing.clone() {
                if let Some(record) = self.dir.cache.value(id).as_ref().and_then(intact_record) {
                    repair.insert(id, record);
                }
            }
        }
        Some(repair)
    }

    /// The records that may be needed, and those that are required.
    fn needed_numbers(&self, table: &Table) -> (RoaringTreemap, RoaringTreemap) {
        let writer = lock(&self.writer);
        let span = table.meta.span();
        let all: RoaringTreemap = span.clone().collect();
        let is_covered = |end| table.file.kind == FileKind::Values && span.end <= end;
        let Some(durable) = self
            .snapshot()
            .filter(|it| is_covered(it.tables.end.value_id))
        else {
            return (all.clone(), all);
        };
        let (needed, unknown_end) = writer.needed_ids(&durable.tables);
        let required = writer.live.as_ref().unwrap_or(&all) & &all;
        (
            if span.start < unknown_end {
                all
            } else {
                all & needed
            },
            required,
        )
    }

    /// Replaces the table if that makes more records readable. Returns whether it is complete now.
    /// Blocks.
    pub fn finish_repair(&self, repair: &Repair) -> io::Result<bool> {
        let old = &repair.table;
        let is_complete = repair.missing.is_empty();
        let writer = &mut lock(&self.writer);
        let is_better =
            is_complete || (repair.has_gained && repair.missing.is_disjoint(&repair.required));
        if !is_better || !self.version().tables.contains(old) {
            return Ok(false);
        }
        let is_replaced = self.with_sweep(|| {
            let Some(new) = self.write_repaired(repair)? else {
                return Ok(false);
            };
            let replace =
                |tables: &mut TableSet| tables.replace(old.file.kind, &old.meta.span(), Some(&new));
            match self.snapshot() {
                Some(durable) => drop(self.commit(writer, durable.checkpoint.clone(), replace)?),
                None => self.edit(replace),
            }
            Ok(true)
        })?;
        if !is_replaced {
            return Ok(false);
        }
        let file = old.file.path.display();
        let missing_records = repair.missing.len();
        tracing::info!(event = "table_repaired", %file, missing_records, "replaced a damaged file");
        Ok(is_complete)
    }

    /// `None` if a record that was readable no longer is.
    fn write_repaired(&self, repair: &Repair) -> io::Result<Option<Arc<Table>>> {
        let meta = &repair.table.meta;
        let count = repair.readable.len() + repair.fetched.len() as u64;
        if repair.is_history() {
            return self.write_repaired_history(repair);
        }
        let mut out = TableWriter::create(&self.dir, FileKind::Values, meta.file.bytes)?;
        out.meta.is_damaged = !repair.missing.is_empty();
        repair
            .records()
            .try_for_each(|(id, record)| out.add(&numbered_key(id), &[&record]))?;
        (out.meta.records == count)
            .then(|| out.finish(meta.span()))
            .transpose()
    }

    fn write_repaired_history(&self, repair: &Repair) -> io::Result<Option<Arc<Table>>> {
        let tables = &self.version().tables;
        let is_oldest = tables
            .history
            .first()
            .is_some_and(|it| Arc::ptr_eq(it, &repair.table));
        if repair.start.sequence != repair.table.meta.start && !is_oldest {
            // It would leave a gap until the older tables are pruned.
            return Ok(None);
        }
        let mut writer = HistoryWriter::create(&self.dir, repair.start, &tables.values)?;
        for item in repair
            .records()
            .filter_map(|(_, record)| HistoryItem::decode(&record))
        {
            writer.add(&item)?;
        }
        let (new, _) = writer.finish()?;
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

    fn value_record(&self, view: &StateView, id: u64) -> Option<Bytes> {
        if let Some(value) = view.values().unflushed(id) {
            return intact_record(value);
        }
        let version = self.version();
        let table = find(&version.tables.values, id).ok()?;
        let is_wrong = lock(&table.damage)
            .as_ref()
            .is_some_and(|wrong| wrong.contains(id));
        table.get(id).ok().filter(|_| !is_wrong)
    }
}

fn intact_record(value: &LargeValue) -> Option<Bytes> {
    value.is_intact().then(|| encode_value(value.entry.value()))
}

fn change_record(view: &StateView, sequence: u64) -> Option<Bytes> {
    let mut record = Vec::new();
    view.history_item(sequence)
        .ok()
        .filter(|item| item.check().is_ok())?
        .encode(&mut record);
    Some(record.into())
}
