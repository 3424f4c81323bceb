//! Crashes at every disk call of generated workloads, with every way in which a write can tear.
//! Also failures of every disk call, after which the process restarts on the same machine.
//!
//! A log is one ordered stream of records. After a crash, the log must therefore equal one of the
//! states that the workload passed through, and not one older than the newest acknowledged state.
//! This comparison finds lost and invented entries, votes that go back, and truncations or purges
//! that are undone.

use bitacora_os::fake::{MemDisk, TearPolicy};
use bitacora_types::Index;
use bitacora_wal::Slot;
use bytes::Bytes;

use crate::support;
use support::{RunResult, State, TestLog, Workload, check_allowed, ignore, run};

/// How many workloads `cargo test` runs. The planted-bug check runs [`ALL_WORKLOADS`], optimised.
const WORKLOADS: u64 = 6;
const ALL_WORKLOADS: u64 = 24;
const OPS: usize = 150;

#[derive(Debug, Default)]
struct Stats {
    crashes: u64,
    double_crashes: u64,
    failures: u64,
    torn: u64,
    seals_finished: u64,
    violations: Vec<String>,
}

/// Opens the log that a crash left and checks everything that must hold.
fn check_image(
    image: &MemDisk,
    workload: &Workload,
    run: &RunResult,
    count: &mut Stats,
) -> Result<(), String> {
    let open = |disk: &MemDisk| TestLog::open(disk, &workload.options).map_err(|e| e.to_string());
    let rig = open(image)?;
    let state = rig.state().map_err(|e| e.to_string())?;
    check_allowed(&state, workload, run)?;
    count.torn += u64::from(rig.recovered.torn.is_some());
    count.seals_finished += u64::from(rig.recovered.seal_finished);
    drop(rig);
    // A second recovery must not change a single byte.
    let bytes = image.all_file_contents();
    let again = open(image)?;
    if again.recovered.torn.is_some() || again.recovered.seal_finished {
        return Err(format!(
            "the second recovery still repairs: {:?}",
            again.recovered
        ));
    }
    if again.state().map_err(|e| e.to_string())? != state || image.all_file_contents() != bytes {
        return Err("the second recovery differs from the first".to_owned());
    }
    drop(again);
    // W10: the state that recovery returned survives a power loss.
    let after_power_loss = image.after_crash(TearPolicy::Nothing, 0);
    if open(&after_power_loss)?
        .state()
        .map_err(|e| e.to_string())?
        != state
    {
        return Err("a power loss after recovery loses what it has shown".to_owned());
    }
    check_accepts_appends(image, workload, state)
}

/// The recovered log accepts more entries, and the remains of the crash do not come back.
fn check_accepts_appends(disk: &MemDisk, workload: &Workload, state: State) -> Result<(), String> {
    let mut rig = TestLog::open(disk, &workload.options).map_err(|e| e.to_string())?;
    let bounds = rig.handle.bounds();
    let next = bounds
        .last
        .or(bounds.purged)
        .map_or(Index::new(5), Index::next);
    let mut wanted = state;
    for (step, length) in [30_usize, 90, 700].into_iter().enumerate() {
        let payload = Bytes::from(vec![b'+'; length]);
        let index = Index::new(next.get() + step as u64);
        let appended = rig.handle.append(index, vec![payload.clone()], ignore());
        appended.map_err(|e| e.to_string())?;
        rig.process();
        wanted.entries.push(payload);
        wanted.first.get_or_insert(next.get());
        let image = disk.after_crash(TearPolicy::Nothing, 0);
        let rig = TestLog::open(&image, &workload.options).map_err(|e| format!("resuming: {e}"))?;
        if rig.state().map_err(|e| e.to_string())? != wanted {
            return Err(format!("after resuming for {step}: {:?}", rig.state()));
        }
    }
    Ok(())
}

/// Crashes at each disk call of the recovery itself.
fn check_crash_during_recovery(
    image: &dyn Fn() -> MemDisk,
    workload: &Workload,
    run: &RunResult,
    count: &mut Stats,
) -> Result<(), String> {
    let whole = image();
    TestLog::open(&whole, &workload.options).map_err(|e| e.to_string())?;
    for call in 0..whole.mutating_call_count() {
        let disk = image();
        disk.crash_at_call(call);
        if TestLog::open(&disk, &workload.options).is_ok() {
            return Err(format!(
                "recovery did not notice the crash at its call {call}"
            ));
        }
        let tear = TearPolicy::ALL[usize::try_from(call).unwrap() % TearPolicy::ALL.len()];
        let left = disk.after_crash(tear, call);
        let rig = TestLog::open(&left, &workload.options)
            .map_err(|e| format!("after a crash at recovery's call {call}, {tear:?}: {e}"))?;
        let state = rig.state().map_err(|e| e.to_string())?;
        check_allowed(&state, workload, run).map_err(|e| format!("recovery {call}: {e}"))?;
        count.double_crashes += 1;
    }
    Ok(())
}

/// Lets each disk call of the recovery itself fail, and then starts the process again.
fn check_failing_recovery(
    image: &dyn Fn() -> MemDisk,
    workload: &Workload,
    run: &RunResult,
    count: &mut Stats,
) -> Result<(), String> {
    let whole = image();
    TestLog::open(&whole, &workload.options).map_err(|e| e.to_string())?;
    for call in 0..whole.mutating_call_count() {
        let disk = image();
        disk.fail_at_call(call);
        if TestLog::open(&disk, &workload.options).is_ok() {
            return Err(format!(
                "recovery did not notice that its call {call} failed"
            ));
        }
        let restarted = disk.after_crash(TearPolicy::Everything, 0);
        let checked = check_image(&restarted, workload, run, count);
        checked.map_err(|e| format!("after recovery's call {call} failed: {e}"))?;
        count.failures += 1;
    }
    Ok(())
}

fn enumerate(seeds: std::ops::Range<u64>, prepare: impl Fn(&MemDisk)) -> Stats {
    let mut count = Stats::default();
    for seed in seeds {
        let workload = Workload::generate(seed, OPS);
        let disk = MemDisk::new();
        prepare(&disk);
        let whole = run(&disk, &workload);
        assert!(
            whole.is_complete,
            "workload {seed} does not run without a crash"
        );
        assert_eq!(
            whole.not_completed_once, 0,
            "w4 every request is completed once"
        );
        for call in 0..disk.mutating_call_count() {
            let run_with = |inject: fn(&MemDisk, u64)| {
                let disk = MemDisk::new();
                prepare(&disk);
                inject(&disk, call);
                let run = run(&disk, &workload);
                assert!(!run.is_complete);
                assert_eq!(
                    run.not_completed_once, 0,
                    "w4 every request is completed once"
                );
                (disk, run)
            };
            let (failed, run) = run_with(MemDisk::fail_at_call);
            let image = || failed.after_crash(TearPolicy::Everything, 0);
            let mut result = check_image(&image(), &workload, &run, &mut count);
            count.failures += 1;
            if result.is_ok() && call.is_multiple_of(9) {
                result = check_failing_recovery(&image, &workload, &run, &mut count);
            }
            if let Err(reason) = result {
                count
                    .violations
                    .push(format!("seed {seed} call {call} fails: {reason}"));
            }
            let (crashed, run) = run_with(MemDisk::crash_at_call);
            for (number, tear) in TearPolicy::ALL.into_iter().enumerate() {
                let image_seed = seed * 1_000_003 + call * 7 + number as u64;
                let image = || crashed.after_crash(tear, image_seed);
                let mut result = check_image(&image(), &workload, &run, &mut count);
                count.crashes += 1;
                if result.is_ok() && (call + number as u64).is_multiple_of(3) {
                    result = check_crash_during_recovery(&image, &workload, &run, &mut count);
                }
                if let Err(reason) = result {
                    count
                        .violations
                        .push(format!("seed {seed} call {call} {tear:?}: {reason}"));
                }
            }
        }
    }
    count
}

/// Runs one half of the workloads.
fn check(half: u64) {
    let runs_all = std::env::var_os("BITACORA_TEST_ALL_WORKLOADS").is_some();
    let half_of_them = if runs_all {
        ALL_WORKLOADS / 2
    } else {
        WORKLOADS / 2
    };
    let count = enumerate(half * half_of_them..(half + 1) * half_of_them, |_| ());
    println!(
        "{} crash points, {} in recovery, {} failed calls, {} torn tails, {} seals finished",
        count.crashes, count.double_crashes, count.failures, count.torn, count.seals_finished
    );
    let some: Vec<_> = count.violations.iter().take(3).collect();
    assert!(
        some.is_empty(),
        "{} violations, such as {some:#?}",
        count.violations.len()
    );
    // All workloads together must cover the promised 10,000 crashes, and every kind of crash must
    // occur.
    let required = |of_all: u64| of_all * half_of_them / ALL_WORKLOADS;
    assert!(
        count.crashes >= required(10_000),
        "only {} crash points",
        count.crashes
    );
    assert!(
        count.double_crashes >= required(10_000),
        "only {} double crashes",
        count.double_crashes
    );
    assert!(
        count.torn >= required(1_000) && count.seals_finished >= required(100),
        "{count:?}"
    );
}

#[test]
fn a_crash_at_any_disk_call_loses_and_invents_nothing_first_half() {
    check(0);
}

#[test]
fn a_crash_at_any_disk_call_loses_and_invents_nothing_second_half() {
    check(1);
}

/// Shows that the suite can fail. If the disk ignores syncs, the log acknowledges writes before
/// they are durable.
#[test]
fn an_acknowledgement_before_the_sync_is_caught() {
    let count = enumerate(0..2, MemDisk::ignore_syncs);
    let share = count.violations.len() as u64 * 100 / count.crashes;
    println!("{share} % of {} crash points show the lie", count.crashes);
    assert!(
        share >= 20,
        "only {share} % of the crash points show a sync that does nothing"
    );
}

#[test]
fn a_vote_that_was_acknowledged_survives_the_purge_of_its_segment() {
    let disk = MemDisk::new();
    let options = support::options(8192);
    let mut rig = TestLog::open(&disk, &options).unwrap();
    rig.handle
        .save_slot(Slot::Vote, Bytes::from_static(b"term 4"), ignore())
        .unwrap();
    for index in 0..20 {
        let payload = Bytes::from(vec![7; 1000]);
        rig.handle
            .append(Index::new(index), vec![payload], ignore())
            .unwrap();
        rig.process();
    }
    rig.handle
        .purge(Index::new(17), Bytes::from_static(b"17"), ignore())
        .unwrap();
    rig.process();
    drop(rig);
    let image = disk.after_crash(TearPolicy::Nothing, 0);
    assert!(
        !image
            .all_file_contents()
            .contains_key(&support::segment_path(1)),
        "it is purged"
    );
    let rig = TestLog::open(&image, &options).unwrap();
    assert_eq!(rig.handle.saved_slot(Slot::Vote).unwrap(), "term 4");
    assert_eq!(
        rig.handle.purge_frontier(),
        Some((Index::new(17), Bytes::from_static(b"17")))
    );
    assert_eq!(rig.state().unwrap().entries.len(), 2);
}

/// A purge removes files one after the other, so each file is the oldest for a moment. This
/// includes a file that was too small for the entry that should have been its first.
#[test]
fn a_long_entry_that_meets_a_blank_file_leaves_a_log_that_opens_after_any_crash() {
    let options = support::options(8192);
    let fill = |disk: &MemDisk| {
        let Ok(mut rig) = TestLog::open(disk, &options) else {
            return;
        };
        for index in 0..8 {
            let payload = Bytes::from(vec![7; 1000]);
            if rig
                .handle
                .append(Index::new(index), vec![payload], ignore())
                .is_err()
            {
                return;
            }
            rig.process();
        }
    };
    let resume = |disk: &MemDisk| {
        let mut rig = TestLog::open(disk, &options).ok()?;
        let next = rig.handle.bounds().last?.next();
        let long = Bytes::from(vec![8; 20_000]);
        rig.handle.append(next, vec![long], ignore()).ok()?;
        rig.process();
        rig.handle
            .purge(next, Bytes::from_static(b"note"), ignore())
            .ok()?;
        rig.process();
        if disk.has_crashed() {
            return None;
        }
        rig.handle.purge_frontier()
    };
    let mut crashes = 0;
    for call in 0..1000 {
        let disk = MemDisk::new();
        disk.crash_at_call(call);
        fill(&disk);
        if !disk.has_crashed() {
            break;
        }
        let between = || disk.after_crash(TearPolicy::Everything, call);
        if !TestLog::open(&between(), &options).is_ok_and(|rig| rig.recovered.seal_finished) {
            continue;
        }
        for call in 0..1000 {
            let disk = between();
            disk.crash_at_call(call);
            if resume(&disk).is_some() {
                break;
            }
            for tear in TearPolicy::ALL {
                let opened = TestLog::open(&disk.after_crash(tear, call), &options);
                assert!(opened.is_ok(), "call {call}, {tear:?}: {:?}", opened.err());
                crashes += 1;
            }
        }
    }
    assert!(crashes > 50, "only {crashes} crashes");
}
