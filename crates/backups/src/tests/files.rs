//! Single files: their formats, their history, and their upload.

use std::io;

use bitacora_consensus::archive::RestoreTarget;
use bitacora_consensus::identity;
use bitacora_os::disk::Disk;
use bitacora_state::{Action, ReadError};
use bitacora_types::{Removals, RestoreRecord, Timeline, TimelineEnd, TimelineOrigin};

use super::*;
use crate::format::{self, Choice, Closed, LineageNote, Note, SegmentReader, decompress_all};
use crate::{Archive, BackupError};

const OF_0_2_0: &[u8] = include_bytes!("../../../../tests/data/formats/backup.bin");
const SEGMENT_OF_0_3_0: &[u8] = include_bytes!("../../../../tests/data/formats/backup-segment.bin");

pub(super) fn golden(name: &str, create: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/data/formats")
        .join(name);
    if !path.exists() && std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(&path, create()).unwrap();
    }
    std::fs::read(path).unwrap()
}

fn golden_with_history() -> Vec<u8> {
    golden("backup-history.bin", || {
        Cluster::with_writes(12).backup(Content::KeysAndHistory)
    })
}

fn segment_times(bytes: &[u8]) -> Result<Vec<u64>, BackupError> {
    SegmentReader::new(bytes, u64::MAX)?.read_times()
}

fn sample_restore() -> Timeline {
    Timeline {
        id: id(2),
        first: Index::new(100),
        parent: Some(id(1)),
        origin: TimelineOrigin::Restore(RestoreRecord {
            later: Removals::default(),
            last: Index::new(2),
            unix_ms: unix_ms(100),
            drops_tokens: true,
            check: Some(7),
        }),
        superseded: vec![TimelineEnd {
            id: id(1),
            end: Index::new(9),
        }],
    }
}

#[test]
fn the_ancestry_and_the_notes_match_their_golden_files() {
    let mut cluster = Cluster::with_leader(3);
    apply_restore(&mut cluster.state, sample_restore());
    let backup = cluster.backup(Content::Keys);
    assert_eq!(golden("backup-ancestry.bin", || backup.clone()), backup);
    let restored = Store::with_file(&backup).restore(Target::Latest).unwrap();
    let timelines = cluster.state.current().ancestry().to_vec();
    assert_eq!(restored.state.current().ancestry(), timelines);

    let lineage = LineageNote {
        cluster_id: cluster_id().to_string(),
        timelines,
        ends: sample_restore().superseded,
    };
    let choice = Choice {
        head: id(1),
        rejected: vec![id(2)],
        replaces: vec!["0123456789abcdef.choice".to_owned()],
    };
    let closed = Closed {
        end: Index::new(9),
        is_continued: true,
    };
    for (name, note) in [
        ("lineage", Note::Lineage(lineage)),
        ("contest", Note::Contest(vec![id(3)])),
        ("choice", Note::Choice(choice)),
        ("closed", Note::Closed(closed)),
    ] {
        let bytes = golden(&format!("backup-{name}.txt"), || {
            note.encode().unwrap().into()
        });
        assert_eq!(Note::decode(&*bytes).unwrap(), note);
        assert_each_change_is_corruption(&bytes, |bytes| Note::decode(bytes).err());
    }
}

#[test]
fn a_backup_without_history_has_the_bytes_of_0_2_0() {
    let mut cluster = Cluster::new();
    for index in 0..5 {
        let key = Key::new(format!("key{}", index % 3)).unwrap();
        let value = Value::new(format!("value {index}")).unwrap();
        cluster.apply_at(7, Command::put_all(vec![(key, value)]));
    }
    assert_eq!(
        encode_backup(cluster.state.view(), Content::Keys, 1_767_225_600_000),
        OF_0_2_0
    );
    assert_eq!(
        format::verify(OF_0_2_0).unwrap().bytes,
        OF_0_2_0.len() as u64
    );
}

#[test]
fn the_golden_files_are_read() {
    let restored = Store::with_file(&golden_with_history())
        .restore(Target::Latest)
        .unwrap();
    assert_same(&restored, Cluster::with_writes(12).view(11));
    assert_eq!(
        segment_times(SEGMENT_OF_0_3_0).unwrap(),
        [0, 1, 2].map(unix_ms)
    );
}

#[test]
fn an_unsupported_format_is_not_reported_as_corruption() {
    for (version, advice) in [
        (300, "Use a newer release"),
        (2, "Use the build that wrote"),
    ] {
        let line =
            format!("{{\"format\":\"bitacora-backup\",\"version\":{version},\"later\":[1]}}");
        let bytes = format!(
            "{line}\n{:08x}\nwhat comes then",
            crc32c::crc32c(line.as_bytes())
        );
        let error = format::verify(bytes.as_bytes()).unwrap_err();
        assert!(
            matches!(error, BackupError::Format(_)) && !error.is_corruption(),
            "{error}"
        );
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[track_caller]
fn assert_each_change_is_corruption(good: &[u8], read: impl Fn(&[u8]) -> Option<BackupError>) {
    let is_corrupt = |bytes: &[u8]| read(bytes).is_some_and(|error| error.is_corruption());
    assert!(read(good).is_none() && is_corrupt(&[good, b"\n"].concat()));
    for at in 0..good.len() {
        assert!(is_corrupt(&good[..at]), "cut at {at}");
        let mut bad = good.to_vec();
        bad[at] ^= 1 << (at % 8);
        assert!(is_corrupt(&bad), "byte {at}");
    }
}

#[test]
fn bit_flips_truncation_and_trailing_bytes_are_corruption() {
    for good in [OF_0_2_0, &golden_with_history()] {
        assert_each_change_is_corruption(good, |bytes| format::verify(bytes).err());
        assert_each_change_is_corruption(good, |bytes| {
            format::import(
                bytes,
                &mut bitacora_state::DiscardValues::default(),
                u64::MAX,
                |_| {},
            )
            .err()
        });
    }
    assert_each_change_is_corruption(SEGMENT_OF_0_3_0, |bytes| segment_times(bytes).err());
}

#[test]
fn the_history_comes_back_from_tables_and_from_memory() {
    let cluster = Cluster::with_writes(120);
    for view in &cluster.views {
        let backup = encode_backup(view.clone(), Content::KeysAndHistory, START_UNIX_MS);
        assert_same(
            &Store::with_file(&backup).restore(Target::Latest).unwrap(),
            view,
        );
    }
}

#[test]
fn no_discarded_value_is_in_a_backup_even_after_decompression() {
    let mut cluster = Cluster::with_writes(30);
    for secret in ["small-secret", &large("large-secret")] {
        cluster.apply(put("password", secret));
    }
    cluster.apply(delete("password"));
    let has = |cluster: &Cluster, text: &str| {
        let backup = cluster.backup(Content::KeysAndHistory);
        let mut rest = backup.as_slice();
        let header = format::read_header(&mut rest).unwrap();
        let (keys, history) = rest.split_at(header.snapshot_bytes.try_into().unwrap());
        String::from_utf8_lossy(&[keys, &decompress_all(history)].concat()).contains(text)
    };
    assert!(has(&cluster, "small-secret") && has(&cluster, "large-secret"));
    cluster.discard_all();
    // Now the records are in memory, and then in a table that also has later ones.
    for number in 0..10 {
        assert!(!has(&cluster, "secret") && !has(&cluster, "password"));
        cluster.apply(put("key2", &large(&number.to_string())));
    }
    let restored =
        Store::with_file(&cluster.backup(Content::KeysAndHistory)).restore(Target::Latest);
    assert_same(&restored.unwrap(), cluster.state.current());
}

#[test]
fn damaged_history_is_reported_and_the_keys_and_later_records_are_saved() {
    for extension in ["history", "values"] {
        let cluster = Cluster::with_writes(120);
        let files = cluster.disk.file_lengths();
        let mut tables = files
            .iter()
            .filter(|(path, _)| path.to_str().unwrap().ends_with(extension));
        let (third_table, _) = tables.nth(2).unwrap();
        cluster.disk.flip_bits(third_table, 20, 1).unwrap();
        cluster.storage.set_cache_bytes(0);
        let backup = cluster.backup(Content::KeysAndHistory);
        let restored = Store::with_file(&backup).restore(Target::Latest).unwrap();
        let Archive::Backup(summary) = &restored.archive else {
            panic!("not a backup")
        };
        let history = summary.history.unwrap();
        let start = history.first_index.unwrap();
        assert!(
            history.is_damaged && (5..60).contains(&start.get()),
            "{extension}: {history:?}"
        );
        assert_eq!(history.records, 120 - start.get());
        let view = restored.state.current();
        assert_eq!(
            (view.hash(), view.records_start()),
            (cluster.view(119).hash(), start)
        );
        assert_eq!(records(view, start), records(cluster.view(119), start));
    }
}

fn write_new_cluster(store: &Store, disk: &MemDisk, index: u64) -> Result<StateView, String> {
    let loaded = store
        .restore_on(disk, &Selection::LATEST)
        .map_err(|error| error.to_string())?;
    let target = RestoreTarget {
        log_dir: Path::new("/data/log"),
        name: "node1".parse().unwrap(),
        url: "http://127.0.0.1:5000".parse().unwrap(),
    };
    let os = os_with(disk);
    loaded
        .write_files(&os, Index::new(index), &target)
        .map_err(|error| error.to_string())?;
    let storage = Storage::open(&os, Path::new("/data"), TABLE_BYTES).unwrap();
    Ok(storage.load().unwrap().view().blocking())
}

#[test]
fn the_history_reaches_across_two_restores_but_not_into_what_they_have_skipped() {
    let cluster = Cluster::with_writes(40);
    let mut view = cluster.state.view();
    for index in [1000, 2000] {
        let store = Store::with_file(&encode_backup(view, Content::KeysAndHistory, START_UNIX_MS));
        view = write_new_cluster(&store, &MemDisk::new(), index).unwrap();
    }
    let mut all = records(&view, Index::default());
    let restores = all.split_off(40);
    assert_eq!(all, records(cluster.view(39), Index::default()));
    let restores: Vec<_> = restores
        .iter()
        .map(|item| item.header().action.clone())
        .collect();
    assert_eq!(
        restores,
        [39, 1000].map(|last| Action::Restore {
            last: Index::new(last)
        })
    );

    let is_lost = |from| {
        matches!(
            view.check_retained(Index::new(from)),
            Err(ReadError::Lost { .. })
        )
    };
    assert!([41, 999, 1002, 1999].into_iter().all(is_lost));
    assert!(![0, 40, 1000, 1001, 2000, 2001].into_iter().any(is_lost));
    assert_eq!(view.revision().get(), 2000);
    assert!(view.check_not_compacted(Index::new(39)).is_err());
    assert_eq!(view.index_at(unix_ms(20), u64::MAX), Ok(Index::new(20)));
}

#[test]
fn a_time_between_the_last_record_and_the_restore_has_the_restored_keys() {
    let cluster = Cluster::with_writes(40);
    let store = Store::with_file(&cluster.backup(Content::KeysAndHistory));
    let mut state = store.restore(Target::Latest).unwrap().state;
    state.start_new_cluster(
        Position {
            term: Term::new(TERM),
            index: Index::new(1000),
        },
        unix_ms(90),
        &Removals::default(),
    );
    let view = state.view().blocking();
    assert_eq!(view.index_at(unix_ms(60), unix_ms(99)), Ok(Index::new(39)));
    assert_eq!(
        view.index_after(unix_ms(60), unix_ms(99)),
        Ok(Index::new(1000))
    );
    assert_eq!(
        view.index_at(unix_ms(95), unix_ms(99)),
        Ok(Index::new(1000))
    );
}

#[test]
fn no_node_starts_from_an_interrupted_restore() {
    let store = Store::with_file(&golden_with_history());
    let disk = MemDisk::new();
    write_new_cluster(&store, &disk, 1 << 40).unwrap();
    let dir = Path::new("/data");
    assert_eq!(identity::load(&disk, dir).unwrap(), None);
    identity::ensure_no_orphaned_files(&disk, dir, &dir.join("log")).unwrap_err();

    // There is no space for the log, so there is no checkpoint either.
    let full = MemDisk::new();
    full.set_capacity(1 << 20);
    write_new_cluster(&store, &full, 1 << 40).unwrap_err();
    let files = full.list(Path::new("/data/state")).unwrap();
    assert!(
        !files.iter().any(|name| name.ends_with("checkpoint")),
        "{files:?}"
    );
}

#[test]
fn input_that_is_incomplete_or_fails_replaces_nothing_and_leaves_no_file() {
    let Store { disk, folder, .. } = &Store::new();
    let chunk = |bytes| Ok(Bytes::from_static(bytes));
    assert!(folder.probe(&"node1".parse().unwrap()).unwrap().is_empty());
    folder.upload("a", OF_0_2_0.chunks(7).map(chunk)).unwrap();
    let truncated = vec![chunk(&OF_0_2_0[..OF_0_2_0.len() - 1])];
    for chunks in [
        truncated,
        vec![chunk(OF_0_2_0), Err(io::Error::other("reset"))],
    ] {
        assert!(matches!(
            folder.upload("a", chunks.into_iter()),
            Err(Error::Input(_))
        ));
        assert_eq!(disk.list(Path::new("/backups")).unwrap(), ["a"]);
        assert!(folder.verify(&folder.find("a").unwrap().unwrap()).is_ok());
    }
}

#[test]
fn a_damaged_copy_is_deleted_only_if_it_has_replaced_nothing() {
    let store = Store::new();
    store.put("old", OF_0_2_0);
    for name in ["old", "new"] {
        let uploaded = store
            .folder
            .upload(name, [Ok(OF_0_2_0.into())].into_iter())
            .unwrap();
        store.put(name, &OF_0_2_0[1..]);
        assert!(matches!(uploaded.read_back(), Err(Error::Corrupt { .. })));
        assert_eq!(store.folder.find(name).unwrap().is_some(), name == "old");
    }
}

#[test]
fn a_directory_keeps_its_reserve_free() {
    let Store { disk, folder, .. } = &Store::with_reserve(8000);
    disk.set_capacity(10_000);
    // Its estimate fits.
    let backup = Cluster::with_writes(1000).backup(Content::KeysAndHistory);
    let error = folder
        .upload("a", [Ok(backup.into())].into_iter())
        .err()
        .unwrap();
    assert!(error.to_string().contains("8000 stay free"), "{error}");
    folder.put("b", &[0; 2000]).unwrap();
    assert!(folder.put("c", &[0]).is_err());
    assert_eq!(disk.used_bytes(), 2000);
}

#[test]
fn a_folder_is_empty_only_without_entries_and_a_damaged_file_is_skipped() {
    let store = Store::new();
    store.folder.create_folder("lost+found").unwrap();
    assert!(matches!(
        store.restore(Target::Latest),
        Err(Error::Empty { .. })
    ));
    store.folder.create_folder("prod").unwrap();
    assert!(matches!(
        store.restore(Target::Latest),
        Err(Error::Corrupt { .. })
    ));
    store.put("a", &golden_with_history()[..600]);
    store.put("b", OF_0_2_0);
    store.put("c", b"notes");
    assert_eq!(store.restore(Target::Latest).unwrap().last().index.get(), 4);
    assert!(matches!(
        store.restore(Target::Index(Index::new(4))),
        Err(Error::Unsupported { .. })
    ));
}
