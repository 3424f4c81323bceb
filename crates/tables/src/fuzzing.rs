//! The fuzz target of the readers. It computes the checksums itself, which a fuzzer cannot guess.

#![expect(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a panic reports a bug"
)]

use std::path::Path;
use std::sync::Arc;

use bitacora_os::Os;
use bitacora_os::fake::MemDisk;
use bitacora_state::command::txn::KeyRange;
use bitacora_state::command::{Annotation, Command, Cutoffs, Proposal};
use bitacora_state::{Load, State, StateView};
use bitacora_types::{Index, Key, Position, Term, Value};
use bytes::Bytes;
use prost::Message;

use crate::block::{Block, put_record};
use crate::manifest::{Manifest, TableMeta};
use crate::table::{Table, TableWriter};
use crate::{Goals, RecordsRequest, Storage};

/// The part of the files that an input replaces.
#[derive(Clone, Copy)]
enum Target {
    /// The records of the table at this position: 0 for the values, 1 for the history.
    Records(usize),
    /// The index of the table at this position.
    Index(usize),
    Manifest,
}

impl Target {
    const fn from_byte(byte: u8) -> Self {
        match byte % 5 {
            0 => Self::Records(0),
            1 => Self::Records(1),
            2 => Self::Index(0),
            3 => Self::Index(1),
            _ => Self::Manifest,
        }
    }
}

/// A storage with one table of each kind.
fn sample() -> (Os, Storage) {
    let os = Os {
        disk: Arc::new(MemDisk::new()),
        ..Os::system()
    };
    let storage = Storage::open(&os, Path::new("data"), 4096).unwrap();
    let mut state = State::new();
    storage.recover().unwrap();
    for (index, (key, length)) in (0..).zip([("a", 260), ("b", 3), ("a", 257), ("b", 0)]) {
        let command = Command::put_all(vec![(
            Key::new(key).unwrap(),
            Value::new(vec![7; length]).unwrap(),
        )]);
        let proposal = Proposal {
            wall_unix_ms: index,
            origin: "a".parse().unwrap(),
            principal: None,
            annotation: Annotation::default(),
            command,
        };
        let position = Position {
            term: Term::new(1),
            index: Index::new(index),
        };
        state.apply(position, Some(proposal)).unwrap();
    }
    storage.checkpoint(&state.view(), Bytes::new()).unwrap();
    (os, storage)
}

/// Valid inputs for each first byte.
pub fn seeds() -> Vec<Vec<u8>> {
    let (_, storage) = sample();
    let snapshot = storage.snapshot().unwrap();
    let mut seeds = Vec::new();
    for (kind, table) in (0..).zip(snapshot.tables.iter()) {
        let mut records = vec![kind];
        for (key, value) in table.scan(Bytes::new()).flatten() {
            put_record(&mut records, &key, &[&value]).unwrap();
        }
        let TableMeta {
            file, index_offset, ..
        } = table.meta;
        let index = storage
            .dir
            .read(&table.file, index_offset, file.bytes - index_offset)
            .unwrap();
        seeds.extend([records, [vec![2 + kind], index].concat()]);
    }
    let manifest = Manifest::from_bytes(&snapshot.manifest).unwrap();
    seeds.push([vec![4], manifest.encode_to_vec()].concat());
    seeds
}

/// The first byte selects what the rest replaces: the records or the index of either table, or the
/// manifest. No read may panic, and a large value is right or unreadable.
pub fn fuzz_tables(input: &[u8]) {
    let Some((selector, bytes)) = input.split_first() else {
        return;
    };
    let (os, storage) = sample();
    let Some(manifest) = replace_part(&storage, Target::from_byte(*selector), bytes) else {
        return;
    };
    storage.dir.write_manifest(&manifest.to_bytes()).unwrap();

    let Ok(storage) = Storage::open(&os, Path::new("data"), 4096) else {
        return;
    };
    let Ok(state) = storage.load() else { return };
    let view = state.view().blocking();
    read_everything(&view);
    storage.read_records(&view, &RecordsRequest::decode(bytes).unwrap_or_default());
    storage.recover().unwrap();
    repair_and_maintain(&storage, &view);
}

/// Runs each kind of read. Errors are expected; only a panic or a wrong value is a bug.
fn read_everything(view: &StateView) {
    let key = Key::new("a").unwrap();
    if let Some(Ok(found)) = view.get(&key).map(|entry| view.values().load(&key, entry)) {
        assert_eq!(found.value().as_bytes(), [7; 257]);
    }
    let ranges = [KeyRange::all(), (&key).into()];
    for (index, keys) in (0..4).map(Index::new).zip(ranges.iter().cycle()) {
        if let Ok(page) = view.change_page(index, keys, 9, 999) {
            let _ = page.changes.load(view.values());
        }
        if let Ok(found) = view.range_at(index, keys) {
            found.take(99).for_each(drop);
        }
        view.key_history(&key, index).take(99).for_each(drop);
        let _ = view.index_at(index.get(), 0);
    }
}

/// Runs each kind of rewrite. Errors are expected; only a panic is a bug.
fn repair_and_maintain(storage: &Storage, view: &StateView) {
    for file_number in storage.damaged_tables() {
        let Some(mut repair) = storage.start_repair(file_number) else {
            continue;
        };
        if let Some(request) = repair.first_request() {
            repair.add(&request, storage.read_records(view, &request));
        }
        let _ = storage.finish_repair(&repair);
    }
    let _ = storage.cutoff_for_size(0, &(0..9));
    for cutoff in (0..4).map(Index::new) {
        for cutoffs in [Cutoffs::of_records(cutoff.next()), Cutoffs::all(cutoff)] {
            storage.raise_cutoffs(cutoffs);
            let _ = storage.maintain(&Goals::default(), Some(view));
            let _ = storage.spared_step_for_size(0, view, &|| false);
        }
    }
}

/// The manifest after the replacement; `None` if the bytes cannot be put there.
fn replace_part(storage: &Storage, target: Target, bytes: &[u8]) -> Option<Manifest> {
    let (Target::Records(position) | Target::Index(position)) = target else {
        return Manifest::decode(bytes).ok();
    };
    let snapshot = storage.snapshot()?;
    let mut manifest = Manifest::from_bytes(&snapshot.manifest).ok()?;
    let old = snapshot.tables.iter().nth(position)?;
    let meta = manifest
        .values
        .iter_mut()
        .chain(&mut manifest.history)
        .nth(position)?;
    *meta = if matches!(target, Target::Records(_)) {
        with_records(storage, old, bytes)?
    } else {
        with_index(storage, old, bytes)?
    };
    Some(manifest)
}

fn with_records(storage: &Storage, old: &Table, records: &[u8]) -> Option<TableMeta> {
    let block = Block::decode(&lz4_flex::block::compress_prepend_size(records)).ok()?;
    let mut out = TableWriter::create(&storage.dir, old.file.kind, 0).ok()?;
    for (key, value) in (0..).map_while(|position| block.get(position)) {
        out.add(&key, &[&value]).ok()?;
    }
    out.meta.history = old.meta.history;
    Some(out.finish(old.meta.span()).ok()?.meta)
}

fn with_index(storage: &Storage, old: &Table, index: &[u8]) -> Option<TableMeta> {
    let mut out = storage.dir.create(old.file.kind, 0).ok()?;
    let blocks = storage.dir.read(&old.file, 0, old.meta.index_offset).ok()?;
    out.append(&blocks).ok()?;
    out.append(index).ok()?;
    let (_, file) = out.finish().ok()?;
    Some(TableMeta {
        file,
        index_crc: crc32c::crc32c(index),
        ..old.meta
    })
}
