//! Corruption of a log at rest: every byte flipped, every file cut to every length, and files that
//! are missing, swapped or from another log.
//!
//! Either opening fails, or the log returns exactly the right data. There is one exception, which
//! no log can tell from a torn write. It has its own test.

use std::path::Path;

use bitacora_os::fake::{MemDisk, TearPolicy};
use bitacora_types::{ClusterId, Index, RaftId};
use bitacora_wal::{Corruption, Options, Slot, Verdict, WalError, inspect};
use bytes::Bytes;

use crate::support;
use support::{DIR, State, TestLog, ignore, options, segment_path};

const SEGMENT: u64 = 16 * 1024;

/// Two segments with everything that a log can contain. The writer is not closed.
fn filled(disk: &MemDisk) -> TestLog {
    let mut rig = TestLog::open(disk, &options(SEGMENT)).unwrap();
    rig.handle
        .save_slot(Slot::Vote, Bytes::from_static(b"vote 1"), ignore())
        .unwrap();
    rig.process();
    for index in 0..30_u8 {
        let length = 200 + 17 * usize::from(index);
        let payload = Bytes::from(vec![index; length]);
        rig.handle
            .append(Index::new(index.into()), vec![payload], ignore())
            .unwrap();
        if index % 3 == 2 {
            rig.process();
        }
        if index % 10 == 9 {
            let committed = Bytes::from(format!("committed {index}"));
            rig.handle
                .save_slot(Slot::Committed, committed, ignore())
                .unwrap();
        }
    }
    rig.handle
        .truncate_after(Some(Index::new(27)), ignore())
        .unwrap();
    rig.process();
    rig.handle
        .purge(Index::new(2), Bytes::from_static(b"two"), ignore())
        .unwrap();
    rig.process();
    rig.handle
        .save_slot(Slot::Vote, Bytes::from_static(b"vote 2"), ignore())
        .unwrap();
    rig.handle
        .append(Index::new(28), vec![Bytes::from_static(b"last")], ignore())
        .unwrap();
    rig.process();
    rig
}

fn closed() -> (MemDisk, State) {
    let disk = MemDisk::new();
    let rig = filled(&disk);
    let state = rig.state().unwrap();
    rig.writer.close().unwrap();
    (disk.after_crash(TearPolicy::Nothing, 0), state)
}

fn segments(disk: &MemDisk) -> u64 {
    let segments = disk
        .all_file_contents()
        .into_keys()
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .count();
    segments as u64
}

fn reopen(disk: &MemDisk) -> Result<State, WalError> {
    TestLog::open(disk, &options(SEGMENT)).and_then(|rig| rig.state())
}

/// A copy of the disk with one byte changed.
fn flipped(disk: &MemDisk, id: u64, at: u64, mask: u8) -> MemDisk {
    let copy = disk.after_crash(TearPolicy::Everything, 0);
    copy.flip_bits(&segment_path(id), at, mask).unwrap();
    copy
}

#[test]
#[ignore = "slow: run .ci/night sweeps"]
fn any_flipped_byte_of_a_closed_log_is_refused_or_harmless() {
    let (disk, wanted) = closed();
    assert_eq!(segments(&disk), 2);
    let mut refused = 0;
    let mut harmless = 0;
    for id in 1..=2 {
        for at in 0..SEGMENT {
            for mask in [1 << (at % 8), 0xFF] {
                let corrupted = flipped(&disk, id, at, mask);
                let before = corrupted.all_file_contents();
                let report = inspect(&corrupted, Path::new(DIR), None).unwrap();
                assert_eq!(
                    corrupted.all_file_contents(),
                    before,
                    "inspection changes nothing"
                );
                let opened = reopen(&corrupted);
                let is_refused = matches!(report.verdict, Verdict::Refused(_));
                assert_eq!(is_refused, opened.is_err(), "segment {id} byte {at}");
                if let Ok(state) = opened {
                    assert_eq!(state, wanted, "segment {id} byte {at}");
                    harmless += 1;
                } else {
                    refused += 1;
                }
            }
        }
    }
    println!("{refused} refused, {harmless} harmless");
    assert_eq!(refused + harmless, 4 * SEGMENT);
    assert!(refused > SEGMENT, "only {refused} were noticed");
}

/// Opens a log as a node does whose snapshot ends at `covered`. Returns the vote and the later
/// entries, which must be the same at the next start.
fn reopen_covered(disk: &MemDisk, covered: u64) -> Result<(Option<Bytes>, Vec<Bytes>), WalError> {
    let options = Options {
        covered: Some(Index::new(covered)),
        ..options(SEGMENT)
    };
    let mut rig = TestLog::open(disk, &options)?;
    if rig.handle.has_unreadable_entries() {
        rig.handle
            .purge(Index::new(covered), Bytes::new(), ignore())
            .unwrap();
        rig.process();
    }
    let mut state = rig.state().unwrap();
    let again = TestLog::open(&disk.after_crash(TearPolicy::Nothing, 0), &options).unwrap();
    assert_eq!(again.state().unwrap(), state);
    let skipped = state.first.map_or(0, |first| covered + 1 - first);
    Ok((
        state.vote,
        state.entries.split_off(skipped.try_into().unwrap()),
    ))
}

#[test]
fn skipping_damage_never_loses_the_vote_or_an_entry_after_the_snapshot() {
    let (disk, _) = closed();
    for covered in [4, 20, 26, 28] {
        let wanted = reopen_covered(&disk, covered).unwrap();
        for (id, at) in (0..SEGMENT).step_by(13).flat_map(|at| [(1, at), (2, at)]) {
            if let Ok(found) = reopen_covered(&flipped(&disk, id, at, 0x10), covered) {
                assert_eq!(found, wanted, "segment {id} byte {at}, covered {covered}");
            }
        }
    }
}

#[test]
fn any_damage_before_the_repeated_vote_is_skipped_except_in_the_header_of_its_file() {
    let disk = MemDisk::new();
    let mut rig = filled(&disk);
    let end = inspect(&disk, Path::new(DIR), None).unwrap().segments[1].used_bytes;
    rig.handle.repeat_vote().unwrap();
    rig.handle
        .append(Index::new(29), vec!["needed".into()], ignore())
        .unwrap();
    rig.process();
    rig.writer.close().unwrap();
    let wanted = (Some("vote 2".into()), vec!["needed".into()]);
    let bytes = (0..SEGMENT)
        .map(|at| (1, at))
        .chain((4096..end).map(|at| (2, at)));
    for (id, at) in bytes.step_by(13) {
        let found = reopen_covered(&flipped(&disk, id, at, 0x10), 28);
        assert_eq!(
            found.as_ref().ok(),
            Some(&wanted),
            "segment {id} byte {at}: {found:?}"
        );
    }
    disk.truncate(&segment_path(1), 5000).unwrap();
    assert_eq!(reopen_covered(&disk, 28).unwrap(), wanted);
}

#[test]
fn any_shortened_file_is_refused() {
    let (disk, _) = closed();
    for id in 1..=2 {
        for length in 0..SEGMENT {
            let copy = disk.after_crash(TearPolicy::Nothing, 0);
            copy.truncate(&segment_path(id), length).unwrap();
            assert!(reopen(&copy).is_err(), "segment {id} cut to {length} bytes");
        }
    }
}

/// If the last durable batch is corrupted before a marker is written after it, this looks like
/// a torn write. Recovery removes the batch, and inspection reports this. Nothing else is ever
/// lost.
#[test]
#[ignore = "slow: run .ci/night sweeps"]
fn only_corruption_of_the_last_batch_before_its_marker_is_taken_for_a_torn_write() {
    let disk = MemDisk::new();
    let mut rig = filled(&disk);
    let before = rig.state().unwrap();
    let newest = segments(&disk);
    let begin = inspect(&disk, Path::new(DIR), None)
        .unwrap()
        .segments
        .last()
        .unwrap()
        .used_bytes;
    rig.handle
        .append(
            Index::new(29),
            vec![Bytes::from_static(b"the last batch")],
            ignore(),
        )
        .unwrap();
    rig.process();
    let after = rig.state().unwrap();
    let end = inspect(&disk, Path::new(DIR), None)
        .unwrap()
        .segments
        .last()
        .unwrap()
        .used_bytes;
    let unmarked = disk.after_crash(TearPolicy::Nothing, 0);
    rig.writer.write_idle_marker();
    let marked = disk.after_crash(TearPolicy::Everything, 0);
    let mut lost = 0;
    for at in 0..SEGMENT {
        match reopen(&flipped(&unmarked, newest, at, 0x40)) {
            Ok(state) if state == before => {
                assert!(
                    (begin..end).contains(&at),
                    "byte {at} is not in the last batch"
                );
                lost += 1;
            }
            Ok(state) => assert_eq!(state, after, "byte {at}"),
            Err(_) => assert!(at < begin, "byte {at}"),
        }
        if let Ok(state) = reopen(&flipped(&marked, newest, at, 0x40)) {
            assert_eq!(state, after, "byte {at}, with a marker");
        }
    }
    assert_eq!(lost, end - begin);
}

#[test]
fn a_corruption_error_names_its_position() {
    let (disk, _) = closed();
    let error = reopen(&flipped(&disk, 2, 4096 + 60, 1)).err().unwrap();
    let text = error.to_string();
    for part in ["segment 2", "byte 4096", "entries from index"] {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
    assert!(matches!(
        error,
        WalError::Corrupt {
            corruption: Corruption::CorruptDurableBatch { .. },
            ..
        }
    ));
}

fn expect_corruption(result: Result<State, WalError>) -> (u64, Corruption) {
    match result {
        Err(WalError::Corrupt {
            segment,
            corruption,
            ..
        }) => (segment, corruption),
        other => panic!("expected corruption, found {other:?}"),
    }
}

/// Four segments, without a purge.
fn long() -> MemDisk {
    let disk = MemDisk::new();
    let mut rig = TestLog::open(&disk, &options(8192)).unwrap();
    for index in 0..12 {
        let payload = Bytes::from(vec![1; 1100]);
        rig.handle
            .append(Index::new(index), vec![payload], ignore())
            .unwrap();
        rig.process();
    }
    rig.writer.close().unwrap();
    assert!(segments(&disk) >= 4);
    disk
}

#[test]
fn a_missing_segment_is_named() {
    let newest = segments(&long());
    for missing in 1..=newest {
        let disk = long();
        disk.erase(&segment_path(missing));
        let (named, corruption) = expect_corruption(reopen(&disk));
        assert_eq!(named, missing, "{corruption}");
        assert!(
            matches!(
                corruption,
                Corruption::MissingFile | Corruption::MissingEntry
            ),
            "{corruption}"
        );
    }
}

#[test]
fn duplicated_and_swapped_segments_are_named() {
    let disk = long();
    let newest = segments(&disk);
    let second = disk.file_content(&segment_path(2)).unwrap();
    let third = disk.file_content(&segment_path(3)).unwrap();
    disk.put(&segment_path(newest + 1), &second);
    let named = expect_corruption(reopen(&disk));
    assert!(
        named == (newest + 1, Corruption::WrongSegmentNumber(2))
            || named == (newest, Corruption::Unsealed)
    );
    disk.erase(&segment_path(newest + 1));
    disk.put(&segment_path(2), &third);
    disk.put(&segment_path(3), &second);
    assert_eq!(
        expect_corruption(reopen(&disk)),
        (2, Corruption::WrongSegmentNumber(3))
    );
}

#[test]
fn a_segment_of_the_same_node_from_another_history_is_named() {
    let disk = long();
    let other = MemDisk::new();
    let mut rig = TestLog::open(
        &other,
        &Options {
            salt_seed: 1,
            ..options(8192)
        },
    )
    .unwrap();
    for index in 0..12 {
        rig.handle
            .append(
                Index::new(index),
                vec![Bytes::from(vec![2; 1100])],
                ignore(),
            )
            .unwrap();
        rig.process();
    }
    disk.put(
        &segment_path(2),
        &other.file_content(&segment_path(2)).unwrap(),
    );
    assert_eq!(
        expect_corruption(reopen(&disk)),
        (2, Corruption::BrokenSegmentChain)
    );
}

#[test]
fn a_foreign_log_is_refused_and_named() {
    let disk = long();
    let foreign = [
        Options {
            cluster: ClusterId::from_bytes([9; 16]),
            ..options(8192)
        },
        Options {
            node: RaftId::new(4),
            ..options(8192)
        },
    ];
    for options in foreign {
        let error = TestLog::open(&disk, &options).err().unwrap();
        assert!(
            matches!(error, WalError::IdentityMismatch { .. }),
            "{error}"
        );
        assert!(error.to_string().contains("00000000000000000001.wal"));
    }
}

#[test]
fn an_unknown_file_is_refused_and_a_temporary_one_removed() {
    let disk = long();
    disk.put(&Path::new(DIR).join("spare.7.tmp"), b"half");
    reopen(&disk).unwrap();
    assert!(
        disk.file_content(&Path::new(DIR).join("spare.7.tmp"))
            .is_err()
    );
    disk.put(&Path::new(DIR).join("notes.txt"), b"mine");
    let error = reopen(&disk).err().unwrap();
    assert!(
        matches!(&error, WalError::UnknownFile(name) if name == "notes.txt"),
        "{error}"
    );
}

#[test]
fn a_newer_version_is_refused_as_such() {
    let disk = long();
    let mut bytes = disk.file_content(&segment_path(1)).unwrap();
    bytes[8] = 2;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..4096]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    disk.put(&segment_path(1), &bytes);
    let error = reopen(&disk).err().unwrap();
    assert!(
        matches!(
            error,
            WalError::UnsupportedVersion {
                found: 2,
                known: 1,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn a_node_that_has_run_before_does_not_start_without_its_log() {
    let must_exist = Options {
        create_policy: bitacora_wal::CreatePolicy::MustExist,
        ..options(8192)
    };
    let error = TestLog::open(&MemDisk::new(), &must_exist).err().unwrap();
    assert!(matches!(error, WalError::Missing(_)), "{error}");
    assert!(TestLog::open(&long(), &must_exist).is_ok());
}

#[test]
fn an_entry_corrupted_while_the_node_runs_is_detected_on_read() {
    let disk = long();
    let rig = TestLog::open(&disk, &options(8192)).unwrap();
    let file =
        bitacora_os::disk::Disk::open(&disk, &segment_path(1), bitacora_os::disk::OpenMode::Write);
    file.unwrap().write_all_at(b"rot", 4096 + 100).unwrap();
    let error = rig
        .handle
        .read(Index::new(0), Index::new(1), 1000)
        .err()
        .unwrap();
    assert!(matches!(
        error,
        WalError::Corrupt {
            segment: 1,
            corruption: Corruption::EntryChecksum,
            ..
        }
    ));
}
