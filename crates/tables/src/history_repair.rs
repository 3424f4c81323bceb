//! Gathers the items of a damaged history table again, from this node and from the others.
//!
//! Which numbers a sparse table had is lost with it. So a request names a range, and a response has
//! all items that are shown in the beginning of it. A number that it skips was removed.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bitacora_state::command::Cutoffs;
use bitacora_state::{HistoryItem, HistoryStart, NumberedItem, ReadError, StateView};
use bitacora_types::Index;
use bytes::Bytes;
use prost::Message;

use crate::Storage;
use crate::history::{Replacement, sparse_end};
use crate::table::Table;

/// A response ends after so many items were read, shown or not.
const SCANNED_ITEMS_MAX: usize = if cfg!(test) { 20 } else { 100_000 };

/// How far the items were gathered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Cursor {
    /// No item before this number is missing.
    #[prost(uint64, tag = "1")]
    sequence: u64,
    /// Reading begins at this number, because a spared item needs all of its record.
    #[prost(uint64, tag = "2")]
    read_from: u64,
}

impl Cursor {
    const fn at(sequence: u64) -> Self {
        Self {
            sequence,
            read_from: sequence,
        }
    }

    fn after(found: &NumberedItem) -> Self {
        let sequence = found.sequence.saturating_add(1);
        match &found.item.header().record {
            Some(record) if sequence < record.end => Self {
                sequence,
                read_from: record.start,
            },
            Some(_) | None => Self::at(sequence),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ItemsRequest {
    #[prost(message, required, tag = "1")]
    from: Cursor,
    /// The number and the index at which the table ends.
    #[prost(uint64, tag = "2")]
    end_sequence: u64,
    #[prost(uint64, tag = "3")]
    end_index: u64,
    /// A committed cutoff. Before it, only the spared items are wanted.
    #[prost(uint64, tag = "4")]
    cutoff: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ItemsResponse {
    #[prost(message, repeated, tag = "1")]
    items: Vec<EncodedItem>,
    /// Where the next request begins. The node can give no more if it is where this one began.
    #[prost(message, required, tag = "2")]
    next: Cursor,
}

#[derive(Clone, PartialEq, Message)]
struct EncodedItem {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(bytes = "bytes", tag = "2")]
    bytes: Bytes,
}

impl EncodedItem {
    fn to_item(&self) -> Result<NumberedItem, ReadError> {
        Ok(NumberedItem {
            sequence: self.sequence,
            item: HistoryItem::decode(&self.bytes).ok_or(ReadError::Damaged(None))?,
        })
    }
}

/// The items of a table so far.
pub(crate) struct HistoryRepair {
    request: ItemsRequest,
    items: Vec<EncodedItem>,
}

impl HistoryRepair {
    /// The request for the items that are missing, if there are any.
    pub(crate) fn request(&self) -> Option<ItemsRequest> {
        (self.request.from.sequence < self.request.end_sequence).then_some(self.request)
    }

    /// Takes the items of a response. False if it has brought the repair no further.
    pub(crate) fn add(&mut self, response: ItemsResponse) -> bool {
        let ItemsResponse { items, next } = response;
        let covered = self.request.from.sequence..next.sequence;
        let is_valid = next.sequence <= self.request.end_sequence
            && items.is_sorted_by(|item, later| item.sequence < later.sequence)
            && items.iter().all(|item| covered.contains(&item.sequence));
        if covered.is_empty() || !is_valid {
            return false;
        }
        self.items.extend(items);
        self.request.from = next;
        true
    }
}

impl Storage {
    pub(crate) fn start_history_repair(&self, table: &Table) -> HistoryRepair {
        let thinned_end = sparse_end(&self.version().tables.history);
        HistoryRepair {
            request: ItemsRequest {
                from: Cursor::at(table.meta.start),
                end_sequence: table.meta.end,
                end_index: table.meta.history.end_index,
                cutoff: self.cutoffs().records.max(thinned_end).get(),
            },
            items: Vec::new(),
        }
    }

    /// The tables that replace `old`. `None` if items are missing, or do not fit together.
    pub(crate) fn write_repaired_history(
        &self,
        old: &Arc<Table>,
        repair: &HistoryRepair,
    ) -> io::Result<Option<Vec<Arc<Table>>>> {
        let tables = &self.version().tables;
        let cutoff = Index::new(repair.request.cutoff);
        let replacement = Replacement {
            start: old.meta.history_start(),
            end: old.meta.history_end(),
            // The other nodes may be behind this one, so their items follow nothing else.
            cutoffs: Cutoffs::of_records(cutoff),
            purged_before: Index::default(),
            is_oldest: tables.is_oldest_history(old),
            changes_end: &Cell::new(cutoff),
        };
        let items = repair.items.iter().map(EncodedItem::to_item);
        self.write_replacement(&replacement, items, &tables.values)
    }
}

/// Serves a request from a blocking view. The response ends with the item that reaches `max_bytes`.
pub(crate) fn read_items(
    view: &StateView,
    request: ItemsRequest,
    max_bytes: usize,
) -> ItemsResponse {
    let mut response = ItemsResponse {
        items: Vec::new(),
        next: request.from,
    };
    let complete = view.complete_start();
    let has_what_is_wanted = complete.index.get() <= request.cutoff
        || complete.sequence <= request.from.sequence
        || request.end_index <= request.cutoff;
    if !has_what_is_wanted {
        return response;
    }

    let mut rule = view.history_rule();
    rule.cutoffs.records = Index::new(request.cutoff);
    let end = request.end_sequence.min(view.frontier().sequence);
    let record_start = Cell::new(0);
    let mut bytes = 0;
    for read in rule.apply(scan(view, request.from.read_from..end, &record_start)) {
        let Ok(found) = read else {
            response.next = response.next.max(Cursor::at(record_start.get()));
            return response;
        };
        if found.sequence < request.from.sequence {
            continue;
        }
        let mut encoded = Vec::new();
        found.item.encode(&mut encoded);
        bytes += encoded.len();
        response.items.push(EncodedItem {
            sequence: found.sequence,
            bytes: encoded.into(),
        });
        response.next = Cursor::after(&found);
        if bytes >= max_bytes {
            return response;
        }
    }
    response.next = response.next.max(Cursor::at(end));
    response
}

/// The items with these numbers, or an error instead of the rest. `record_start` follows the first
/// number of the record that is being read.
fn scan<'a>(
    view: &'a StateView,
    sequences: Range<u64>,
    record_start: &'a Cell<u64>,
) -> impl Iterator<Item = Result<NumberedItem, ReadError>> {
    let mut index = None;
    let mut records = 0_u64;
    view.items(sequences)
        .enumerate()
        .map(move |(scanned, read)| {
            // The first record is always read to its end, so that each request makes progress.
            if scanned >= SCANNED_ITEMS_MAX && records > 1 {
                return Err(ReadError::NotCached);
            }
            let found = read?;
            found.item.check().map_err(|_| ReadError::Damaged(None))?;
            if index.replace(found.item.index()) != Some(found.item.index()) {
                records += 1;
                record_start.set(HistoryStart::of_spared(&found).sequence);
            }
            Ok(found)
        })
}
