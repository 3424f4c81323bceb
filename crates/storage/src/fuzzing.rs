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
use bitacora_state::command::{Annotation, Command, Proposal};
use bitacora_state::{Load, State};
use bitacora_types::{Index, Key, Position, Term, Value};
use bytes::Bytes;
use prost::Message;

use crate::block::{Block, put_record};
use crate::manifest::{Manifest, TableMeta};
use crate::table::{Table, TableWriter};
use crate::{Goals, RecordsRequest, Storage};

/// One table of each kind.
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
        state
            .apply(
                Position {
                    term: Term::new(1),
                    index: Index::new(index),
                },
                Some(proposal),
            )
            .unwrap();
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
    seeds.push(
        [
            vec![4],
            Manifest::from_bytes(&snapshot.manifest)
                .unwrap()
                .encode_to_vec(),
        ]
        .concat(),
    );
    seeds
}

/// The first byte selects what the rest replaces: the records or the index of either table, or the
/// manifest. No read may panic, and a large value is right or unreadable.
pub fn fuzz_tables(input: &[u8]) {
    let (Some((kind, bytes)), (os, storage)) = (input.split_first(), sample()) else {
        return;
    };
    let Some(manifest) = replace_part(&storage, kind % 5, bytes) else {
        return;
    };
    storage.dir.write_manifest(&manifest.to_bytes()).unwrap();
    let Ok(storage) = Storage::open(&os, Path::new("data"), 4096) else {
        return;
    };
    let Ok(state) = storage.load() else { return };
    let view = state.view().blocking();
    let key = Key::new("a").unwrap();
    if let Some(Ok(found)) = view.get(&key).map(|entry| view.values().load(&key, entry)) {
        assert_eq!(found.value().as_bytes(), [7; 257]);
    }
    for (index, keys) in (0..4)
        .map(Index::new)
        .zip([KeyRange::all(), (&key).into()].iter().cycle())
    {
        let _ = view
            .change_page(index, keys, 9, 999)
            .map(|page| page.changes.load(view.values()));
        let _ = view
            .range_at(index, keys)
            .map(|found| found.take(99).count());
        let _ = (
            view.key_history(&key, index).take(99).count(),
            view.index_at(index.get(), 0),
        );
    }
    storage.read_records(&view, &RecordsRequest::decode(bytes).unwrap_or_default());
    storage.recover().unwrap();
    for repair in storage
        .damaged_tables()
        .into_iter()
        .filter_map(|it| storage.start_repair(it))
    {
        let _ = storage.finish_repair(&repair);
    }
    let _ = storage.cutoff_for_size(0, &(0..9));
    for cutoff in 0..4 {
        storage.raise_cutoff(Index::new(cutoff));
        let _ = storage.maintain(&Goals::default());
    }
}

fn replace_part(storage: &Storage, kind: u8, bytes: &[u8]) -> Option<Manifest> {
    if kind == 4 {
        return Manifest::decode(bytes).ok();
    }
    let snapshot = storage.snapshot()?;
    let mut manifest = Manifest::from_bytes(&snapshot.manifest).ok()?;
    let old = snapshot.tables.iter().nth(usize::from(kind % 2))?;
    let meta = manifest
        .values
        .iter_mut()
        .chain(&mut manifest.history)
        .nth(usize::from(kind % 2))?;
    *meta = if kind < 2 {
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
    out.append(&storage.dir.read(&old.file, 0, old.meta.index_offset).ok()?)
        .ok()?;
    out.append(index).ok()?;
    Some(TableMeta {
        file: out.finish().ok()?.1,
        index_crc: crc32c::crc32c(index),
        ..old.meta
    })
}
