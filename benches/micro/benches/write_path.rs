//! Benchmarks of the parts of a write: encoding it, writing it to the log with an `fdatasync`, and
//! applying it. Also benchmarks snapshots.
//!
//! Values have 256 bytes. The log is written to the disk of the target directory, because a sync in
//! memory costs nothing.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bitacora_os::Os;
use bitacora_state::command::{
    Command, Expiry, Precondition, Proposal, decode_proposal, encode_proposal,
};
use bitacora_state::{State, snapshot};
use bitacora_types::{ClusterId, Index, Key, Position, RaftId, Term, Value};
use bitacora_wal::thread::{Limits, LogThread};
use bitacora_wal::{CreatePolicy, Handle, NoopObserver, Options};
use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};

/// Number of keys in the state.
const KEYS: u64 = 100_000;
/// The log is purged after this many entries.
const PURGED_EVERY: u64 = 20_000;

fn put(number: u64) -> Proposal {
    let key = Key::new(format!("key-{:08}", number % KEYS)).expect("a key");
    let value = Value::new([b'v'; 256]).expect("a value");
    let command =
        Command::Put { key, value, precondition: Precondition::None, expiry: Expiry::Never };
    let origin = "node1".parse().expect("a name");
    Proposal { wall_unix_ms: 1_700_000_000_000, origin, principal: None, command }
}

fn at(index: u64) -> Position {
    Position { term: Term::new(1), index: Index::new(index) }
}

fn full_state() -> State {
    let mut state = State::new();
    for number in 0..KEYS {
        state.apply(at(number), Some(put(number)));
    }
    state
}

fn codec(criterion: &mut Criterion) {
    let proposal = put(1);
    let bytes = encode_proposal(&proposal);
    criterion.bench_function("encode a put", |bench| bench.iter(|| encode_proposal(&proposal)));
    criterion.bench_function("decode a put", |bench| bench.iter(|| decode_proposal(&bytes)));
}

fn apply(criterion: &mut Criterion) {
    let (mut state, mut index, mut number) = (full_state(), KEYS, 0_u64);
    criterion.bench_function("apply a put to 100,000 keys", |bench| {
        bench.iter_batched(
            || {
                // A large step, so that consecutive keys are seldom neighbours in the map.
                number += 7_919;
                put(number)
            },
            |proposal| {
                index += 1;
                state.apply(at(index), Some(proposal))
            },
            BatchSize::SmallInput,
        );
    });
}

struct Log {
    handle: Handle,
    next: u64,
    _thread: LogThread,
    _dir: tempfile::TempDir,
}

impl Log {
    fn new() -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let Os { disk, clock, .. } = Os::system();
        let options = Options {
            segment_size_bytes: 32 << 20,
            cache_bytes: 1 << 20,
            cluster: ClusterId::from_bytes([1; 16]),
            node: RaftId::new(1),
            salt_seed: 1,
            create_policy: CreatePolicy::CreateIfMissing,
            covered: None,
        };
        let opened = bitacora_wal::open(disk, clock, dir.path(), &options, Arc::new(NoopObserver));
        let opened = opened.expect("a log");
        let (handle, thread) =
            bitacora_wal::thread::spawn(opened, Limits::default()).expect("threads");
        Self { handle, next: 1, _thread: thread, _dir: dir }
    }

    /// Appends entries and waits until they are on disk.
    fn append(&mut self, entries: Vec<Bytes>) {
        let (done, synced) = sync_channel(1);
        let first = Index::new(self.next);
        self.next += entries.len() as u64;
        let tell = Box::new(move |result| drop(done.send(result)));
        self.handle.append(first, entries, tell).expect("room in the queue");
        synced.recv().expect("an answer").expect("a disk that works");
        // Purge from time to time, so that log files are reused as on a node.
        if self.next / PURGED_EVERY != first.get() / PURGED_EVERY {
            let upto = Index::new(self.next - 1);
            self.handle.purge(upto, Bytes::from_static(b"note"), Box::new(drop)).expect("room");
        }
    }
}

fn log(criterion: &mut Criterion) {
    let entry = encode_proposal(&put(1));
    let mut group = criterion.benchmark_group("log, until it is on disk");
    for together in [1_usize, 16, 256] {
        let mut log = Log::new();
        group.throughput(Throughput::Elements(together as u64));
        group.bench_function(format!("{together} entries"), |bench| {
            bench.iter(|| log.append(vec![entry.clone(); together]));
        });
    }
}

fn snapshots(criterion: &mut Criterion) {
    let state = full_state();
    let encode = || snapshot::encode(state.current(), b"members").collect::<Vec<_>>();
    let bytes = encode().concat();
    let mut group = criterion.benchmark_group("snapshot of 100,000 keys");
    group.sample_size(10).throughput(Throughput::Bytes(bytes.len() as u64));
    group.bench_function("encode", |bench| bench.iter(encode));
    group.bench_function("decode", |bench| bench.iter(|| snapshot::decode(&bytes[..], u64::MAX)));
}

criterion_group!(write_path, codec, apply, log, snapshots);
criterion_main!(write_path);
