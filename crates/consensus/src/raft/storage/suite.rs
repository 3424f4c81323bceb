//! openraft's storage tests, run on this project's log and state machine, with a real and a
//! simulated disk. Also tests of log and state machine together.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::{Disk, SystemDisk};
use bitacora_os::fake::MemDisk;
use bitacora_tasks::Tasks;
use bitacora_types::{ClusterId, RaftId};
use bitacora_wal::thread::{Limits, LogThread, spawn};
use bitacora_wal::{CreatePolicy, NoopObserver, Options, open};
use futures_util::stream;
use openraft::storage::{RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine, StorageHelper};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};

use super::log_storage::LogStorage;
use super::state_machine::StateMachine;
use crate::context::Context;
use crate::context::tests::context;
use crate::followers::ProgressTracker;
use crate::raft::snapshot::files::recover_on;
use crate::raft::types::{Entry, TypeConfig, log_id};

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
    let clock = context.os.clock.clone();
    let observer = Arc::new(NoopObserver);
    let opened = open(disk.clone(), clock, &dir.join("log"), &options, observer).unwrap();
    let (wal, thread) = spawn(opened, Limits::default()).unwrap();
    let followers = Arc::new(ProgressTracker::default());
    let log = LogStorage {
        hides_commit_hint: false,
        own_timeline: Arc::default(),
        backoff: Arc::default(),
        wal,
        followers,
        context: context.clone(),
    };
    let restored = recover_on(disk, dir).unwrap();
    let machine = StateMachine::new(restored, context);
    (thread, log, machine.tolerating_gaps())
}

struct OnRealDisk;

impl StoreBuilder<TypeConfig, LogStorage, StateMachine, StoreGuard> for OnRealDisk {
    async fn build(
        &self,
    ) -> Result<(StoreGuard, LogStorage, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let (thread, log, machine) = store(Arc::new(SystemDisk), dir.path());
        Ok((
            StoreGuard {
                _thread: thread,
                _dir: Some(dir),
            },
            log,
            machine,
        ))
    }
}

struct OnSimulatedDisk;

impl StoreBuilder<TypeConfig, LogStorage, StateMachine, StoreGuard> for OnSimulatedDisk {
    async fn build(
        &self,
    ) -> Result<(StoreGuard, LogStorage, StateMachine), StorageError<TypeConfig>> {
        let dir = PathBuf::from("/data");
        let (thread, log, machine) = store(Arc::new(MemDisk::new()), &dir);
        Ok((
            StoreGuard {
                _thread: thread,
                _dir: None,
            },
            log,
            machine,
        ))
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
    let state = StorageHelper::new(&mut log, &mut machine)
        .with_id(1)
        .get_initial_state()
        .await;
    assert_eq!(state.unwrap().local_committed(), None);
}

fn blank(index: u64) -> Entry {
    Entry {
        log_id: log_id(1, index),
        payload: EntryPayload::Blank,
        stamp: None,
    }
}

async fn apply(machine: &mut StateMachine, index: u64) {
    machine
        .apply(stream::iter([Ok((blank(index), None))]))
        .await
        .unwrap();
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
