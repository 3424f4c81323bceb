//! Finds tables by a number in their span: the id of a value, or the number of an item.

use std::sync::Arc;

use bitacora_state::ReadError;
use bitacora_types::ValueRef;

use crate::table::Table;

/// The tables that end after this number.
pub(crate) fn from_number(tables: &[Arc<Table>], number: u64) -> &[Arc<Table>] {
    let (_, later) = tables.split_at(tables.partition_point(|table| table.meta.end <= number));
    later
}

/// The table whose span has this number.
pub(crate) fn find(tables: &[Arc<Table>], number: u64) -> Result<&Table, ReadError> {
    match from_number(tables, number).first() {
        Some(table) if table.meta.start <= number => Ok(table),
        _ => Err(ReadError::Removed),
    }
}

/// Estimates the disk space of a value from the compression ratio of its table.
pub(crate) fn stored_bytes(tables: &[Arc<Table>], value: ValueRef) -> u64 {
    let raw_bytes = u64::from(value.value_len);
    let Ok(table) = find(tables, value.id) else {
        return raw_bytes;
    };
    raw_bytes
        .saturating_mul(table.meta.file.bytes)
        .div_ceil(table.meta.raw_bytes.max(raw_bytes).max(1))
}
