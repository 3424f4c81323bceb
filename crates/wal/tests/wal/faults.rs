//! Failing disks, full queues, recycled files and the threads that run the log.

use std::path::Path;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};

use bitacora_os::clock::SystemClock;
use bitacora_os::disk::SystemDisk;
use bitacora_os::fake::{ManualClock, MemDisk, TearPolicy};
use bitacora_types::Index;
use bitacora_wal::thread::{Limits, spawn};
use bitacora_wal::{
    Driver as _, NoopObserver, OldFiles, Queue, Request, Slot, SpareLimit, SubmitError, WalError,
};
use bytes::Bytes;

use crate::support;
use support::{DIR, TestLog, Workload, check_allowed, ignore, note, options, run, segment_path};

fn entry(text: &str) -> Vec<Bytes> {
    vec![Bytes::copy_from_slice(text.as_bytes())]
}

#[test]
fn after_one_failed_call_everyone_gets_its_cause_and_nothing_is_written_w3() {
    let mut call = 0;
    loop {
        let disk = MemDisk::new();
        let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
        disk.fail_at_call(disk.mutating_call_count() + call);
        let limit = disk.mutating_call_count() + call;
        let results = Arc::new(Mutex::new(Vec::new()));
        let mut submitted = 0;
        for index in 0..8 {
            let payload = vec![Bytes::from(vec![1; 1500])];
            let before = rig
                .handle
                .append(Index::new(index), payload, note(&results));
            submitted += 1;
            let after = rig
                .handle
                .save_slot(Slot::Vote, Bytes::from_static(b"v"), note(&results));
            submitted += 1;
            assert_eq!(before.is_err(), after.is_err());
            rig.process();
        }
        let results = results.lock().unwrap();
        assert_eq!(results.len(), submitted, "w4 each is completed once");
        if disk.mutating_call_count() <= limit {
            assert!(results.iter().all(Result::is_ok));
            assert!(call > 20, "the workload is too small: {call} calls");
            return;
        }
        let first = results.iter().position(Result::is_err).unwrap();
        for response in &results[first..] {
            let text = response.as_ref().unwrap_err().to_string();
            assert!(text.contains("os error 5"), "{text}");
        }
        assert_eq!(
            disk.mutating_call_count(),
            limit + 1,
            "w3 nothing is written after the failure"
        );
        let refused = rig.handle.truncate_after(None, ignore()).unwrap_err();
        assert!(matches!(refused, WalError::Poisoned { .. }));
        rig.writer.write_idle_marker();
        assert!(rig.writer.close().is_err());
        assert_eq!(disk.mutating_call_count(), limit + 1);
        call += 1;
    }
}

#[test]
fn after_a_failed_call_and_a_power_loss_nothing_acknowledged_is_gone() {
    for seed in 100..104 {
        let workload = Workload::generate(seed, 80);
        let whole = MemDisk::new();
        assert!(run(&whole, &workload).is_complete);
        for call in 0..whole.mutating_call_count() {
            let disk = MemDisk::new();
            disk.fail_at_call(call);
            let run = run(&disk, &workload);
            assert_eq!(run.not_completed_once, 0);
            let left = disk.after_crash(TearPolicy::Sectors, call);
            let state = TestLog::open(&left, &workload.options)
                .unwrap()
                .state()
                .unwrap();
            check_allowed(&state, &workload, &run).unwrap();
        }
    }
}

#[test]
fn what_a_failed_sync_has_lost_is_written_again_before_a_restart_counts_it() {
    let mut lost = 0;
    for round in 0..10 {
        let disk = MemDisk::new();
        let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
        for index in 0..round {
            rig.handle
                .append(Index::new(index), entry("durable"), ignore())
                .unwrap();
            rig.process();
        }
        rig.handle
            .save_slot(Slot::Vote, Bytes::from_static(b"term 4"), ignore())
            .unwrap();
        rig.handle
            .append(Index::new(round), entry("in memory"), ignore())
            .unwrap();
        // The sync after the write of these records fails.
        disk.fail_at_call(disk.mutating_call_count() + 1);
        rig.process();
        assert!(rig.writer.close().is_err());
        let on_disk =
            TestLog::open(&disk.after_crash(TearPolicy::Nothing, 0), &options(8192)).unwrap();
        lost += u32::from(on_disk.handle.saved_slot(Slot::Vote).is_none());

        // The process restarts, but the machine does not. Then the power fails.
        let disk = disk.after_crash(TearPolicy::Everything, 0);
        let shown = TestLog::open(&disk, &options(8192))
            .unwrap()
            .state()
            .unwrap();
        assert_eq!(
            (shown.entries.len() as u64, shown.vote.is_some()),
            (round + 1, true)
        );
        let disk = disk.after_crash(TearPolicy::Nothing, 0);
        assert_eq!(
            TestLog::open(&disk, &options(8192))
                .unwrap()
                .state()
                .unwrap(),
            shown
        );
    }
    assert!(
        lost > 3,
        "only {lost} of the failed syncs have lost anything"
    );
}

/// Fills and purges a log. Returns how many files the log keeps for reuse.
fn spares_after_a_purge(limit: SpareLimit) -> (MemDisk, TestLog, usize) {
    let disk = MemDisk::new();
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    rig.handle.limit_spares(limit).unwrap();
    for index in 0..100 {
        let entry = vec![Bytes::from(vec![3; 500])];
        rig.handle
            .append(Index::new(index), entry, ignore())
            .unwrap();
        rig.process();
    }
    rig.handle
        .purge(Index::new(99), Bytes::new(), ignore())
        .unwrap();
    rig.process();
    let spares = spares(&disk);
    (disk, rig, spares)
}

fn spares(disk: &MemDisk) -> usize {
    disk.all_file_contents()
        .keys()
        .filter(|path| path.to_string_lossy().contains("spare"))
        .count()
}

#[test]
fn after_a_rotation_and_a_purge_no_file_has_an_earlier_entry() {
    let (disk, mut rig, kept) = spares_after_a_purge(SpareLimit::Many);
    assert!(kept > 0);
    let has_old_bytes = || {
        let mut files = disk.all_file_contents().into_values();
        files.any(|bytes| bytes.windows(100).any(|window| window == [3; 100]))
    };
    let old = vec![Bytes::from(vec![3; 500])];
    rig.handle.append(Index::new(100), old, ignore()).unwrap();
    let rotation = rig.handle.rotate(ignore()).unwrap();
    let new = entry("new");
    rig.handle.append(Index::new(101), new, ignore()).unwrap();
    rig.process();
    let last = Some(Index::new(100));
    assert_eq!(rig.handle.old_files(rotation), OldFiles::Remain { last });
    assert!(has_old_bytes());

    rig.handle
        .purge(Index::new(100), Bytes::new(), ignore())
        .unwrap();
    rig.process();
    assert_eq!(rig.handle.old_files(rotation), OldFiles::Removed);
    assert!(!has_old_bytes());
    assert_eq!(rig.state().unwrap().entries, entry("new"));
}

#[test]
fn purged_files_are_kept_as_spares_unless_the_disk_is_low_on_space() {
    let (disk, rig, kept) = spares_after_a_purge(SpareLimit::Many);
    assert_eq!(kept, 8, "more are not");
    assert!(rig.handle.limit_spares(SpareLimit::Few).unwrap());
    assert_eq!(spares(&disk), 2);
    assert!(
        !rig.handle.limit_spares(SpareLimit::Few).unwrap(),
        "there is nothing more to give"
    );
    let (.., kept) = spares_after_a_purge(SpareLimit::Few);
    assert_eq!(kept, 2);
}

#[test]
fn stale_bytes_of_a_recycled_file_are_never_recovered() {
    let disk = MemDisk::new();
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    let mut index = 0;
    let mut fill = |rig: &mut TestLog, count: u64| {
        for _ in 0..count {
            rig.handle
                .append(Index::new(index), vec![Bytes::from(vec![3; 500])], ignore())
                .unwrap();
            rig.process();
            index += 1;
        }
        index - 1
    };
    let last = fill(&mut rig, 30);
    rig.handle
        .purge(Index::new(last - 1), Bytes::new(), ignore())
        .unwrap();
    rig.process();
    assert_eq!(spares(&disk), 4, "the purged files are kept");
    fill(&mut rig, 7);
    assert!(spares(&disk) < 4, "one is in use again");
    let wanted = rig.state().unwrap();
    let newest = disk
        .all_file_contents()
        .into_keys()
        .rfind(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let bytes = disk.file_content(&newest.clone().unwrap()).unwrap();
    let stale = bytes.windows(4).filter(|window| window == b"BTCH").count();
    drop(rig);
    let rig = TestLog::open(&disk, &options(8192)).unwrap();
    assert_eq!(
        rig.recovered.torn, None,
        "the end is known though {stale} batches lie there"
    );
    assert_eq!(rig.state().unwrap(), wanted);
    // A valid batch of another segment does not come back either, even at the end of this segment
    // and at the batch's own offset.
    let report = bitacora_wal::inspect(&disk, Path::new(DIR), None).unwrap();
    let active = &report.segments[report.segments.len() - 1];
    let older = &report.segments[0];
    let mut bytes = disk.file_content(&newest.clone().unwrap()).unwrap();
    let other = disk.file_content(&segment_path(older.id)).unwrap();
    let at = usize::try_from(active.used_bytes).unwrap();
    bytes[at..].copy_from_slice(&other[at..]);
    disk.put(&newest.unwrap(), &bytes);
    assert_eq!(
        TestLog::open(&disk, &options(8192))
            .unwrap()
            .state()
            .unwrap(),
        wanted
    );
}

#[test]
fn a_batch_behind_a_cut_does_not_come_back_when_the_cut_bytes_are_written_again() {
    let disk = MemDisk::new();
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    rig.handle
        .append(Index::new(0), entry("kept"), ignore())
        .unwrap();
    rig.process();
    let used = |disk: &MemDisk| {
        bitacora_wal::inspect(disk, Path::new(DIR), None)
            .unwrap()
            .segments
            .last()
            .unwrap()
            .used_bytes
    };
    let cut_at = used(&disk);
    rig.handle
        .save_slot(Slot::Committed, Bytes::from_static(b"hint"), ignore())
        .unwrap();
    rig.process();
    // The hint is not synced. A crash may corrupt the hint and still keep the batch after it.
    rig.handle
        .append(Index::new(1), entry("never acknowledged"), ignore())
        .unwrap();
    rig.process();
    let image = disk.after_crash(TearPolicy::Everything, 0);
    image.flip_bits(&segment_path(1), cut_at + 50, 1).unwrap();
    let mut rig = TestLog::open(&image, &options(8192)).unwrap();
    assert_eq!(rig.recovered.torn.unwrap().offset, cut_at);
    rig.handle
        .save_slot(Slot::Committed, Bytes::from_static(b"hint"), ignore())
        .unwrap();
    rig.process();
    drop(rig);
    let rig = TestLog::open(&image, &options(8192)).unwrap();
    assert_eq!(rig.handle.saved_slot(Slot::Committed).unwrap(), "hint");
    assert_eq!(rig.handle.bounds().last, Some(Index::new(0)));
}

#[test]
fn a_gap_and_an_oversized_entry_are_refused_before_anything_is_queued() {
    let disk = MemDisk::new();
    let rig = TestLog::open(&disk, &options(8192)).unwrap();
    rig.handle
        .append(Index::new(4), entry("any first index"), ignore())
        .unwrap();
    let results = Arc::new(Mutex::new(Vec::new()));
    let gap = rig
        .handle
        .append(Index::new(6), entry("x"), note(&results))
        .unwrap_err();
    assert!(matches!(gap, WalError::Gap { expected, .. } if expected == Index::new(5)));
    let most = usize::try_from(bitacora_wal::ENTRY_MAX_BYTES).unwrap();
    let giant = vec![Bytes::from(vec![0; most + 1])];
    let giant = rig
        .handle
        .append(Index::new(5), giant, note(&results))
        .unwrap_err();
    assert!(matches!(giant, WalError::TooLarge { .. }));
    assert_eq!(
        results.lock().unwrap().len(),
        2,
        "w4 refused requests are completed too"
    );
    assert_eq!(rig.handle.bounds().last, Some(Index::new(4)));
}

#[test]
fn an_entry_that_is_longer_than_a_file_gets_one_of_its_own() {
    let disk = MemDisk::new();
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    // First an entry that is longer than a file, while the log is still blank. Later all lengths
    // near the size of a file.
    let lengths = [100_000, 10, 3000, 3000, 9000]
        .into_iter()
        .chain((2300..4200).step_by(8));
    for (index, length) in lengths.enumerate() {
        let entry = vec![Bytes::from(vec![
            u8::try_from(index % 251).unwrap();
            length
        ])];
        rig.handle
            .append(Index::new(index as u64), entry, ignore())
            .unwrap();
        rig.process();
    }
    let wanted = rig.state().unwrap();
    drop(rig);
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    assert_eq!(rig.state().unwrap(), wanted);
    let lengths = || disk.file_lengths().into_iter().map(|(_, length)| length);
    assert!(lengths().any(|length| (100_000..110_000).contains(&length)));
    let last = rig.handle.bounds().last.unwrap();
    rig.handle.purge(last, Bytes::new(), ignore()).unwrap();
    rig.process();
    let longer = lengths().filter(|length| *length != 8192).count();
    assert!(
        longer <= 1,
        "only the newest is left: longer files are not used again"
    );
}

#[test]
fn a_request_that_a_full_queue_refuses_is_not_visible_w8() {
    struct FullQueue;
    impl Queue for FullQueue {
        fn submit(&self, request: Request) -> Result<(), SubmitError> {
            Err(SubmitError::Full(request))
        }
    }
    let disk = Arc::new(MemDisk::new());
    let clock = Arc::new(ManualClock::default());
    let opened = bitacora_wal::open(
        disk,
        clock,
        Path::new(DIR),
        &options(8192),
        Arc::new(NoopObserver),
    )
    .unwrap();
    let handle = opened.log.handle(Arc::new(FullQueue));
    let results = Arc::new(Mutex::new(Vec::new()));
    let refused = handle
        .append(Index::new(0), entry("x"), note(&results))
        .unwrap_err();
    assert!(matches!(refused, WalError::QueueFull));
    assert!(matches!(
        results.lock().unwrap()[..],
        [Err(WalError::QueueFull)]
    ));
    assert_eq!(handle.bounds(), bitacora_wal::Bounds::default());
}

#[test]
fn entries_stay_in_memory_until_they_are_durable_and_are_then_read_from_the_file_w7() {
    let disk = MemDisk::new();
    let no_cache = bitacora_wal::Options {
        cache_bytes: 0,
        ..options(8192)
    };
    let mut rig = TestLog::open(&disk, &no_cache).unwrap();
    rig.handle
        .append(Index::new(0), entry("one"), ignore())
        .unwrap();
    assert!(rig.handle.is_cached(Index::new(0)));
    assert_eq!(rig.handle.synced_index(), None);
    rig.process();
    assert!(!rig.handle.is_cached(Index::new(0)));
    assert_eq!(rig.handle.synced_index(), Some(Index::new(0)));
    // The truncation is not written yet. The log must still not return the old entry as the new
    // one.
    rig.handle.truncate_after(None, ignore()).unwrap();
    rig.handle
        .append(Index::new(0), entry("new"), ignore())
        .unwrap();
    assert_eq!(rig.handle.synced_index(), None);
    assert_eq!(
        rig.handle.read(Index::new(0), Index::new(1), 9).unwrap(),
        entry("new")
    );
    rig.process();
    assert_eq!(
        rig.handle.read(Index::new(0), Index::new(1), 9).unwrap(),
        entry("new")
    );
}

#[test]
fn a_read_that_starts_in_the_file_returns_no_truncated_entries() {
    let disk = MemDisk::new();
    let no_cache = bitacora_wal::Options {
        cache_bytes: 0,
        ..options(8192)
    };
    let mut rig = TestLog::open(&disk, &no_cache).unwrap();
    let old = vec![Bytes::from_static(b"kept"), Bytes::from_static(b"old")];
    rig.handle.append(Index::new(0), old, ignore()).unwrap();
    rig.process();
    rig.handle
        .truncate_after(Some(Index::new(0)), ignore())
        .unwrap();
    rig.handle
        .append(Index::new(1), entry("new"), ignore())
        .unwrap();
    let read = rig.handle.read(Index::new(0), Index::new(2), 1000).unwrap();
    assert_eq!(read, ["kept", "new"]);
}

#[test]
fn a_log_that_began_late_and_was_emptied_opens_after_its_oldest_segment_is_gone() {
    let disk = MemDisk::new();
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    for index in 7..11 {
        let payload = vec![Bytes::from(vec![1; 1000])];
        rig.handle
            .append(Index::new(index), payload, ignore())
            .unwrap();
    }
    rig.process();
    // Truncate before the first entry. The log is then empty and accepts any index again.
    rig.handle
        .truncate_after(Some(Index::new(3)), ignore())
        .unwrap();
    let payloads = [entry("seven"), entry("eight")].concat();
    rig.handle
        .append(Index::new(7), payloads, ignore())
        .unwrap();
    rig.process();
    rig.handle
        .purge(Index::new(7), Bytes::new(), ignore())
        .unwrap();
    rig.process();
    assert!(disk.file_content(&segment_path(1)).is_err(), "it is purged");
    let wanted = rig.state().unwrap();
    drop(rig);
    let rig = TestLog::open(&disk, &options(8192)).unwrap();
    assert_eq!(rig.state().unwrap(), wanted);
}

#[test]
fn the_threads_write_what_four_callers_append_and_a_reopen_finds_it() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("log");
    let open = || {
        let disk = Arc::new(SystemDisk);
        let clock = Arc::new(SystemClock::new());
        let options = options(1 << 20);
        bitacora_wal::open(disk, clock, &dir, &options, Arc::new(NoopObserver)).unwrap()
    };
    let (handle, thread) = spawn(open(), Limits::default()).unwrap();
    let (sender, receiver) = channel();
    let turn = Mutex::new(0_u64);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..500 {
                    let sender = sender.clone();
                    let mut turn = turn.lock().unwrap();
                    let payload = vec![Bytes::from(vec![8; 1000])];
                    let done = Box::new(move |result: Result<(), _>| {
                        sender.send(result.is_ok()).unwrap();
                    });
                    handle.append(Index::new(*turn), payload, done).unwrap();
                    *turn += 1;
                }
            });
        }
    });
    assert!((0..2000).all(|_| receiver.recv().unwrap()));
    assert_eq!(handle.synced_index(), Some(Index::new(1999)));
    thread.close().unwrap();
    let refused = handle
        .append(Index::new(2000), entry("late"), ignore())
        .unwrap_err();
    assert!(matches!(refused, WalError::Closed), "{refused}");
    let opened = open();
    assert_eq!(
        (opened.recovered.entries, opened.recovered.torn),
        (2000, None)
    );
    let (handle, thread) = spawn(opened, Limits::default()).unwrap();
    assert_eq!(
        handle
            .read(Index::new(1500), Index::new(1502), 5000)
            .unwrap()
            .len(),
        2
    );
    thread.close().unwrap();
}

#[test]
fn work_that_is_queued_when_the_log_is_dropped_is_finished() {
    let home = tempfile::tempdir().unwrap();
    let disk = Arc::new(SystemDisk);
    let clock = Arc::new(SystemClock::new());
    let opened = bitacora_wal::open(
        disk,
        clock,
        home.path(),
        &options(1 << 20),
        Arc::new(NoopObserver),
    )
    .unwrap();
    let (handle, thread) = spawn(opened, Limits::default()).unwrap();
    let results = Arc::new(Mutex::new(Vec::new()));
    for index in 0..50 {
        handle
            .append(Index::new(index), entry("queued"), note(&results))
            .unwrap();
    }
    drop(thread);
    assert_eq!(
        results
            .lock()
            .unwrap()
            .iter()
            .filter(|result| result.is_ok())
            .count(),
        50
    );
}

/// Appends entries of 2 KB until the log needs its second segment. Returns the result of each
/// append.
fn fill_a_segment(handle: &bitacora_wal::Handle) -> Arc<Mutex<Vec<Result<(), WalError>>>> {
    let results = Arc::new(Mutex::new(Vec::new()));
    for index in 0..8 {
        handle
            .append(
                Index::new(index),
                vec![Bytes::from(vec![1; 2000])],
                note(&results),
            )
            .unwrap();
    }
    results
}

/// Whether the writer waits for disk space.
#[derive(Default)]
struct SpaceWaitObserver(std::sync::atomic::AtomicBool);

impl bitacora_wal::Observer for SpaceWaitObserver {
    fn waiting_for_space(&self, error: &WalError) {
        assert!(error.is_disk_full(), "{error}");
        self.0.store(true, std::sync::atomic::Ordering::SeqCst);
    }
}

#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "conditions of the log's real threads are waited for"
)]
fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while !holds() {
        assert!(std::time::Instant::now() < deadline, "{what}");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

/// A log on a disk with space for the first segment and half of another.
fn open_on_a_small_disk() -> (MemDisk, Arc<SpaceWaitObserver>, bitacora_wal::OpenedLog) {
    let disk = MemDisk::new();
    disk.set_capacity(12 * 1024);
    let observer = Arc::new(SpaceWaitObserver::default());
    let files = Arc::new(disk.clone());
    let clock = Arc::new(SystemClock::new());
    let opened = bitacora_wal::open(
        files,
        clock,
        Path::new(DIR),
        &options(8192),
        observer.clone(),
    )
    .unwrap();
    (disk, observer, opened)
}

#[test]
fn a_log_without_space_for_its_next_segment_waits_and_resumes() {
    let (disk, observer, opened) = open_on_a_small_disk();
    let (handle, thread) = spawn(opened, Limits::default()).unwrap();
    let results = fill_a_segment(&handle);
    wait_until("it waits", || {
        observer.0.load(std::sync::atomic::Ordering::SeqCst)
    });
    assert!(
        results.lock().unwrap().iter().all(Result::is_ok),
        "nothing has failed"
    );
    assert!(results.lock().unwrap().len() < 8, "and not all is durable");
    assert_eq!(
        disk.used_bytes(),
        8192,
        "no half of a segment takes the space that is left"
    );
    assert!(
        handle.preallocated_bytes() < 2000,
        "{} bytes are preallocated",
        handle.preallocated_bytes()
    );
    disk.set_capacity(1 << 20);
    wait_until("it resumes", || results.lock().unwrap().len() == 8);
    assert!(results.lock().unwrap().iter().all(Result::is_ok));
    wait_until("there is a spare", || handle.preallocated_bytes() > 8192);
    let preallocated = handle.preallocated_bytes();
    thread.close().unwrap();
    let rig = TestLog::open(&disk, &options(8192)).unwrap();
    assert_eq!(rig.handle.bounds().last, Some(Index::new(7)));
    // The last marker takes a few bytes.
    assert!(
        rig.handle.preallocated_bytes() > 8192 && rig.handle.preallocated_bytes() <= preallocated,
        "{}",
        rig.handle.preallocated_bytes()
    );
}

#[test]
fn a_log_that_waits_for_space_can_be_stopped_without_loss() {
    let (disk, observer, opened) = open_on_a_small_disk();
    let (handle, thread) = spawn(opened, Limits::default()).unwrap();
    let results = fill_a_segment(&handle);
    wait_until("it waits", || {
        observer.0.load(std::sync::atomic::Ordering::SeqCst)
    });
    thread.stop_waiting_for_space();
    wait_until("all are completed", || results.lock().unwrap().len() == 8);
    assert!(thread.close().unwrap_err().is_disk_full());
    let acknowledged = results
        .lock()
        .unwrap()
        .iter()
        .filter(|response| response.is_ok())
        .count();
    let rig = TestLog::open(&disk, &options(8192)).unwrap();
    let kept = rig.handle.bounds().last.map_or(0, |last| last.next().get());
    assert!(
        kept >= acknowledged as u64,
        "{acknowledged} were acknowledged, {kept} are there"
    );
}

#[test]
fn a_manually_driven_log_does_not_wait_for_space() {
    let disk = MemDisk::new();
    disk.set_capacity(12 * 1024);
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    let results = fill_a_segment(&rig.handle);
    rig.process();
    let results = results.lock().unwrap();
    assert!(results.last().unwrap().as_ref().unwrap_err().is_disk_full());
}
