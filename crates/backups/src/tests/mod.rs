//! Tests without a running node. The simulator tests the schedule, and
//! `tests/e2e/test_object_storage.py` uses an S3 server.

mod encryption;
mod ends;
mod files;
mod generations;
mod heads;
mod legacy;
mod memory;
mod pruning;
mod removals;
mod store;

use std::path::Path;
use std::sync::Arc;

use bitacora_consensus::archive::{StateCopy, decode_entry};
use bitacora_os::Os;
use bitacora_os::fake::MemDisk;
use bitacora_state::command::{
    Annotation, Command, Cutoff, Expiry, Precondition, Proposal, Typing, encode_proposal,
};
use bitacora_state::{
    Coverage, Detail, HistoryItem, Load, RecordScan, Salvage, Salvaged, State, StateView,
};
use bitacora_tables::Storage;
use bitacora_types::{ClusterId, Index, Key, Position, Term, TimelineId, Value};
use bytes::{BufMut, Bytes};

use self::store::Store;
use crate::restore::apply_restore;
use crate::{Backup, Content, Error, Loaded, Selection, Target, create_storage};

const TABLE_BYTES: u64 = 4000;
const TERM: u64 = 3;
/// 2027-01-01. Each entry is a second later than the one before.
const START_UNIX_MS: u64 = 1_798_761_600_000;

fn os_with(disk: &MemDisk) -> Os {
    Os {
        disk: Arc::new(disk.clone()),
        ..Os::system()
    }
}

fn unix_ms(index: u64) -> u64 {
    START_UNIX_MS + index * 1000
}

fn proposal(wall_unix_ms: u64, command: Command) -> Proposal {
    Proposal {
        wall_unix_ms,
        origin: "node1".parse().unwrap(),
        principal: None,
        annotation: Annotation::default(),
        command,
    }
}

fn put(key: &str, value: &str) -> Command {
    Command::Put {
        key: Key::new(key).unwrap(),
        value: Value::new(value).unwrap(),
        typing: Typing::Exact,
        precondition: Precondition::None,
        expiry: Expiry::Never,
    }
}

fn delete(key: &str) -> Command {
    Command::Delete {
        key: Key::new(key).unwrap(),
        precondition: Precondition::None,
    }
}

/// A value that is not in the index.
fn large(text: &str) -> String {
    format!("{text:-<400}")
}

/// A state with tables, and the entries that it has applied.
struct Cluster {
    disk: MemDisk,
    storage: Storage,
    state: State,
    /// As the log has them, from index 0 on.
    entries: Vec<Bytes>,
    /// The state after each entry.
    views: Vec<StateView>,
}

impl Cluster {
    fn new() -> Self {
        let disk = MemDisk::new();
        let storage = create_storage(&os_with(&disk), Path::new("/data"), TABLE_BYTES).unwrap();
        Self {
            disk,
            storage,
            state: State::new(),
            entries: Vec::new(),
            views: Vec::new(),
        }
    }

    /// Its restore has this index.
    fn restored(loaded: Loaded, index: usize) -> Self {
        let restore = loaded.timeline(&Os::system(), Index::new(index as u64));
        let mut cluster = Self {
            state: loaded.state,
            storage: loaded.storage,
            ..Self::new()
        };
        apply_restore(&mut cluster.state, restore);
        cluster.entries.resize(index + 1, Bytes::new());
        cluster
            .views
            .resize(index + 1, cluster.state.view().blocking());
        cluster
    }

    fn with_writes(count: u64) -> Self {
        Self::new().until(count)
    }

    /// Has the timeline 1, and so many entries.
    fn with_leader(count: u64) -> Self {
        Self::new().elect(1).until(count)
    }

    /// Creates, replaces and deletes large and small values, until there are so many entries.
    fn until(mut self, count: u64) -> Self {
        for number in self.entries.len() as u64..count {
            let key = format!("key{}", number % 7);
            self.apply(match number % 5 {
                0 => delete(&key),
                1 => put(&key, &number.to_string()),
                _ => put(&key, &large(&number.to_string())),
            });
        }
        self
    }

    /// Applies the first entry of a leader, as `docs/internals/formats.md` specifies it.
    fn elect(mut self, timeline: u8) -> Self {
        let mut stamp = Vec::new();
        stamp.put_u64_le(unix_ms(self.entries.len() as u64));
        stamp.put_slice(b"\x05\0node1\x0f");
        stamp.put_slice(&id(timeline).to_bytes());
        self.append(0, &stamp);
        self
    }

    fn timeline(&self) -> TimelineId {
        self.state.current().ancestry().last().unwrap().id
    }

    fn apply(&mut self, command: Command) {
        self.apply_at(unix_ms(self.entries.len() as u64), command);
    }

    fn apply_at(&mut self, wall_unix_ms: u64, command: Command) {
        self.append(1, &encode_proposal(&proposal(wall_unix_ms, command)));
    }

    fn append(&mut self, kind: u8, payload: &[u8]) {
        let mut entry = vec![1, kind];
        entry.put_u64_le(TERM);
        entry.put_u64_le(self.entries.len() as u64);
        entry.put_slice(payload);
        let entry = Bytes::from(entry);
        self.entries.push(entry.clone());
        let (at, content) = decode_entry(entry).unwrap();
        self.state.apply_blocking(at, content).unwrap();
        if self.storage.is_flush_due(self.state.current()) {
            self.storage.flush(self.state.current()).unwrap();
            self.storage.attach(&mut self.state);
        }
        self.views.push(self.state.view().blocking());
    }

    fn discard_all(&mut self) {
        let index = self.entries.len() as u64;
        self.apply(Command::Discard(Cutoff {
            index: Index::new(index),
            unix_ms: unix_ms(index),
        }));
    }

    fn view(&self, index: u64) -> &StateView {
        &self.views[usize::try_from(index).unwrap()]
    }

    fn backup(&self, content: Content) -> Vec<u8> {
        encode_backup(self.state.view(), content, START_UNIX_MS)
    }
}

fn cluster_id() -> ClusterId {
    ClusterId::from_bytes([0xab; 16])
}

fn encode_backup(view: StateView, content: Content, created_unix_ms: u64) -> Vec<u8> {
    let applied = view.applied().unwrap();
    let copy = StateCopy {
        cluster: cluster_id(),
        node: "node1".parse().unwrap(),
        view,
        applied,
        meta: snapshot_meta(applied),
        members: vec!["node1".parse().unwrap()],
        history_bytes: 0,
        is_current: true,
        staleness: Some(std::time::Duration::from_millis(12)),
    };
    let backup = Backup::new(copy, content, created_unix_ms).unwrap();
    backup.chunks().flat_map(Result::unwrap).collect()
}

/// With the single member `node1`, as `docs/internals/formats.md` specifies it.
fn snapshot_meta(last: Position) -> Bytes {
    let mut meta = vec![1];
    for (term, index) in [(last.term.get(), last.index.get()), (1, 0)] {
        meta.put_u8(1);
        meta.put_u64_le(term);
        meta.put_u64_le(index);
    }
    meta.put_u8(1);
    for _ in ["voters", "nodes"] {
        meta.put_u16_le(1);
        meta.put_u64_le(1);
    }
    for text in ["node1", "http://127.0.0.1:5000", ""] {
        meta.put_u16_le(text.len().try_into().unwrap());
        meta.put_slice(text.as_bytes());
    }
    meta.into()
}

fn index(index: u64) -> Target {
    Target::Index(Index::new(index))
}

fn id(number: u8) -> TimelineId {
    TimelineId::from_bytes([number; 16])
}

/// The records from `start` on, with their values.
fn records(view: &StateView, start: Index) -> Vec<HistoryItem<Salvaged>> {
    let view = view.clone().blocking();
    let mut scan = RecordScan {
        indexes: start..view.next_index(),
        is_reverse: false,
        keys: None,
        limit: usize::MAX,
        detail: Detail::Whole,
        coverage: Coverage::Complete,
    };
    let mut items = Vec::new();
    while !scan.indexes.is_empty() {
        let page = view.records(&scan, |_| true).unwrap();
        items.extend(
            page.items
                .into_iter()
                .map(|item| Salvage(item).load(view.values()).unwrap()),
        );
        scan.indexes = page.rest;
    }
    items
}

#[track_caller]
fn assert_same(restored: &Loaded, expected: &StateView) {
    let view = restored.state.current();
    assert_eq!(
        (view.applied(), view.hash()),
        (expected.applied(), expected.hash())
    );
    assert_eq!(view.records_start(), expected.records_start());
    assert_eq!(
        records(view, view.records_start()),
        records(expected, expected.records_start())
    );
}
