//! The fuzz target of the reader, and its first inputs.

#![expect(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a panic reports a bug"
)]

use std::collections::BTreeMap;
use std::io::Cursor;

use bitacora_state::snapshot::{self, Form};
use bitacora_state::{DiscardValues, State};
use bitacora_types::{Index, IndexEntry, Key, KeyMetadata, LeaseId, Value};

use crate::Export;
use crate::import::import_database;

/// Small pages give deep trees in small files.
const PAGE_SIZE: usize = 128;

/// Reads a database without checking its hash. What is accepted must be a valid state, and survive
/// an export.
pub fn fuzz_database(bytes: &[u8]) {
    let read = |bytes: &[u8]| {
        import_database(
            Cursor::new(bytes),
            bytes.len() as u64,
            &mut DiscardValues::default(),
        )
    };
    let Ok(imported) = read(bytes) else { return };
    let view = imported.state.view();
    let encoded: Vec<_> = snapshot::encode(&view, &[], Form::Checkpoint)
        .flat_map(Result::unwrap)
        .collect();
    snapshot::decode(&encoded[..], |read, insert| {
        read();
        insert();
    })
    .unwrap();
    if view.frontier().value_id > 0 {
        // Its large values were discarded.
        return;
    }
    // The export may raise the revision to its limit.
    if let Ok(again) = read(&export(&imported.state)) {
        assert!(again.state.current().iter().eq(view.iter()));
    } else {
        assert!(imported.revision.get() >= 1 << 50);
    }
}

/// A database with this many keys, some of which share a revision or have a lease.
pub fn seed(keys: u64) -> Vec<u8> {
    export(&sample(keys))
}

pub(crate) fn sample(keys: u64) -> State {
    let lease = LeaseId::new(u64::MAX - 6).unwrap();
    let entry = |number: u64| {
        let metadata = KeyMetadata {
            create_index: Index::new(2),
            modify_index: Index::new(2 + (keys - number) / 2),
            version: 1 + number,
            lease: number.is_multiple_of(3).then_some(lease),
        };
        let value = Value::new("v".repeat(usize::try_from(number * 29 % 150).unwrap())).unwrap();
        (
            Key::new(format!("key/{number:05}")).unwrap(),
            IndexEntry::inline(value, metadata),
        )
    };
    let leases = BTreeMap::from([(lease, 60_000)]);
    State::import(
        Index::new(5 + keys),
        (0..keys).map(entry).collect(),
        &leases,
    )
}

fn export(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    Export::new(state.view())
        .write_with_page_size(PAGE_SIZE, |_| &mut bytes)
        .unwrap();
    bytes
}
