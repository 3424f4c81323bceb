//! openraft's storage tests, run on this project's log and state machine, with a real and a
//! simulated disk. Also tests of log and state machine together.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::{Disk, SystemDisk};
use bitacora_os::fake::MemDisk;
use bitacora_state::State;
use bitacora_tasks::Tasks;
use bitacora_types::{ClusterId, Index, Position, RaftId, Term};
use bitacora_wal::thread::{Limits, LogThread, spawn};
use bitacora_wal::{CreatePolicy, NoopObserver, Options, open};
use futures_util::stream;
use openraft::storage::{
    RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine, StorageHelper,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};

use super::log_reader::readable_range;
use super::log_storage::LogStorage;
use super::state_machine::StateMachine;
use crate::context::Context;
use crate::context::tests::context;
use crate::followers::ProgressTracker;
use crate::raft::encode_snapshot_meta;
use crate::raft::error::ReadLogError;
use crate::raft::snapshot::files::recover_on;
use crate::raft::types::{Entry, SnapshotMeta, TypeConfig, log_id};

/// What a store needs while it is in use: the thread of its log, and its directory.
struct StoreGuard {
    _thread: LogThread,
    _dir: Option<tempfile::TempDir>,
}

fn store(disk: Arc<dyn Disk>, dir: &Path) -> (LogThread, LogStorage, StateMachine) {
    store_with(disk, dir, Tasks::new())
}

fn store_with(
    disk: Arc<dyn Disk>,
    dir: &Path,
    tasks: Tasks,
) -> (LogThread, LogStorage, StateMachine) {
    let options = Options {
        segment_size_bytes: 64 << 10,
        cache_bytes: 4 << 10,
        cluster: ClusterId::from_bytes([1; 16]),
        node: RaftId::new(1),
        salt_seed: 7,
        create_policy: CreatePolicy::CreateIfMissing,
        covered: None,
    };
    let context = Arc::new(Context { tasks, ..context() });
    let (clock, observer) = (context.os.clock.clone(), Arc::new(NoopObserver));
    let opened = open(disk.clone(), clock, &dir.join("log"), &options, observer).unwrap();
    let (wal, thread) = spawn(opened, Limits::default()).unwrap();
    let followers = Arc::new(ProgressTracker::default());
    let log = LogStorage {
        hides_commit_hint: false,
        backoff: Arc::default(),
        wal,
        followers,
        context: context.clone(),
    };
    let (snapshots, restored) = recover_on(disk, dir).unwrap();
    let machine = StateMachine::new(snapshots, restored, context);
    (thread, log, machine.tolerating_gaps())
}

struct OnRealDisk;

impl StoreBuilder<TypeConfig, LogStorage, StateMachine, StoreGuard> for OnRealDisk {
    async fn build(
        &self,
    ) -> Result<(StoreGuard, LogStorage, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let (thread, log, machine) = store(Arc::new(SystemDisk), dir.path());
        Ok((StoreGuard { _thread: thread, _dir: Some(dir) }, log, machine))
    }
}

struct OnSimulatedDisk;

impl StoreBuilder<TypeConfig, LogStorage, StateMachine, StoreGuard> for OnSimulatedDisk {
    async fn build(
        &self,
    ) -> Result<(StoreGuard, LogStorage, StateMachine), StorageError<TypeConfig>> {
        let dir = PathBuf::from("/data");
        let (thread, log, machine) = store(Arc::new(MemDisk::new()), &dir);
        Ok((StoreGuard { _thread: thread, _dir: None }, log, machine))
    }
}

#[tokio::test]
async fn openrafts_storage_suite_passes_on_the_real_disk() {
    Suite::test_all(OnRealDisk).await.unwrap();
}

#[tokio::test]
async fn openrafts_storage_suite_passes_on_the_simulated_disk() {
    Suite::test_all(OnSimulatedDisk).await.unwrap();
}

#[tokio::test]
async fn a_node_starts_although_its_log_lacks_the_entry_of_the_commit_hint() {
    let (_thread, mut log, mut machine) = store(Arc::new(MemDisk::new()), Path::new("/data"));
    log.save_committed(Some(log_id(1, 5))).await.unwrap();
    let state = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await;
    assert_eq!(state.unwrap().local_committed(), None);
}

fn blank(index: u64) -> Entry {
    Entry { log_id: log_id(1, index), payload: EntryPayload::Blank }
}

async fn apply(machine: &mut StateMachine, index: u64) {
    machine.apply(stream::iter([Ok((blank(index), None))])).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_that_waited_for_space_has_the_newest_state() {
    let disk = MemDisk::new();
    let tasks = Tasks::new();
    let (_thread, _, mut machine) =
        store_with(Arc::new(disk.clone()), Path::new("/data"), tasks.clone());
    apply(&mut machine, 0).await;
    disk.set_capacity(1);
    let mut builder = machine.get_snapshot_builder().await;
    let mut building = Box::pin(builder.build_snapshot());
    let early = tokio::time::timeout(Duration::from_millis(200), building.as_mut()).await;
    assert!(early.is_err(), "there is no space");
    apply(&mut machine, 1).await;
    disk.set_capacity(1 << 30);
    let built = building.await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(log_id(1, 1)));

    // If the node stops while a snapshot waits for space, the wait does not end with an error.
    disk.set_capacity(1);
    let mut builder = machine.get_snapshot_builder().await;
    let building = builder.build_snapshot();
    let stopping = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        tasks.shutdown(Duration::from_secs(5)).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    tokio::select! {
        _ = building => panic!("the wait ended"),
        () = stopping => {}
    }
}

/// The end of the range that a reader may read from `from` on. An error has the first index that
/// can be read.
fn readable_end(log: &LogStorage, machine: &StateMachine, from: u64) -> Result<u64, u64> {
    match readable_range(machine, &log.wal, Index::new(from)) {
        Ok(range) => Ok(range.end.get().max(from)),
        Err(ReadLogError::Trimmed { first }) => Err(first.get()),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn uncommitted_entries_below_an_installed_snapshot_are_never_read() {
    let (disk, dir) = (Arc::new(MemDisk::new()), Path::new("/data"));
    let (thread, mut log, mut machine) = store(disk.clone(), dir);
    log.blocking_append((0..=5).map(blank)).await.unwrap();
    for committed in 0..=2 {
        apply(&mut machine, committed).await;
    }
    assert_eq!([0, 3].map(|from| readable_end(&log, &machine, from)), [Ok(3), Ok(3)]);

    // The next leader has other entries at indexes 3 to 5, and a snapshot that covers them.
    let meta = SnapshotMeta { last_log_id: Some(log_id(2, 9)), ..SnapshotMeta::default() };
    let mut state = State::new();
    state.apply(Position { term: Term::new(2), index: Index::new(9) }, None).unwrap();
    let (other, _) = recover_on(disk.clone(), Path::new("/other")).unwrap();
    let sent = other.checkpoint(&state.view(), encode_snapshot_meta(&meta)).unwrap();
    let mut incoming = bitacora_storage::IncomingSnapshot::new(
        machine.storage().clone(),
        sent.stream_bytes(),
        true,
    );
    let snapshot =
        Arc::new(incoming.append(&sent.read_stream(0, u64::MAX).unwrap()).unwrap().unwrap()).into();
    machine.install_snapshot(&meta, snapshot).await.unwrap();
    // openraft purges the log only after this, so a reader may come before.
    let is_safe = |log: &LogStorage, machine: &StateMachine| {
        let early = (0..=9).all(|from| readable_end(log, machine, from) == Err(10));
        early && readable_end(log, machine, 10) == Ok(10)
    };
    assert!(is_safe(&log, &machine));

    // The node stops before the log is purged, and starts again.
    drop((log, machine));
    thread.close().unwrap();
    let (_thread, mut log, mut machine) = store(disk, dir);
    let mut start = StorageHelper::new(&mut log, &mut machine).with_id(1);
    start.get_initial_state().await.unwrap();
    assert!(is_safe(&log, &machine));
}
