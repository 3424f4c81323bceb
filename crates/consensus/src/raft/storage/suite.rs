//! openraft's storage tests, run on this project's log and state machine, with a real and a
//! simulated disk. Also tests of log and state machine together.

use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::disk::{Disk, SystemDisk};
use bitacora_os::fake::MemDisk;
use bitacora_state::command::txn::TxnOp;
use bitacora_state::command::{Annotation, Command, Proposal, encode_proposal};
use bitacora_tasks::Tasks;
use bitacora_types::{ClusterId, Key, RaftId};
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

/// An entry with a transaction that adds 1 to so many keys.
fn transaction(index: u64, keys: usize) -> Entry {
    let add = |number| TxnOp::Add {
        key: Key::new(format!("{number}")).unwrap(),
        amount: 1,
    };
    let proposal = Proposal {
        wall_unix_ms: 0,
        origin: "node1".parse().unwrap(),
        principal: None,
        annotation: Annotation::default(),
        command: Command::Txn((0..keys).map(add).collect::<Vec<_>>().into()),
    };
    Entry {
        payload: EntryPayload::Normal(encode_proposal(&proposal).into()),
        ..blank(index)
    }
}

#[tokio::test]
async fn applying_yields_by_the_cost_of_transactions_and_not_after_each() {
    for (keys, expected_yields) in [(1, 0), (128, 4), (256, 8)] {
        let (_thread, _, mut machine) = store(Arc::new(MemDisk::new()), Path::new("/data"));
        let entries = (0..8).map(|index| Ok((transaction(index, keys), None)));
        let mut applying = pin!(machine.apply(stream::iter(entries)));
        let mut yields = 0;
        let counting = poll_fn(|context| {
            let poll = applying.as_mut().poll(context);
            yields += usize::from(poll.is_pending());
            poll
        });
        counting.await.unwrap();
        assert_eq!(yields, expected_yields, "{keys} keys");
    }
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
