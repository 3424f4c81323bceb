//! Tests with a directory. `tests/e2e/test_object_storage.py` uses an S3 server.

use std::cell::RefCell;
use std::{fs, io};

use bitacora_config::Location;
use bitacora_tasks::Tasks;
use bytes::Bytes;

use crate::{Error, Folder, Source};

const GOOD: &[u8] = include_bytes!("../../../tests/data/formats/backup.bin");

fn with_folder(test: impl FnOnce(&Folder, &std::path::Path)) {
    let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
    let location = Location::Local(dir.path().to_owned());
    test(&Folder::open(&location, &tasks.stop_token()).unwrap(), dir.path());
}

#[test]
fn input_that_is_incomplete_or_fails_replaces_nothing_and_leaves_no_file() {
    with_folder(|folder, dir| {
        let chunk = |bytes| Ok(Bytes::from_static(bytes));
        assert!(folder.probe(&"node1".parse().unwrap()).unwrap().is_empty());
        folder.upload("a", 0, GOOD.chunks(7).map(chunk)).unwrap();
        let broken = Err(io::Error::other("reset"));
        for chunks in [vec![chunk(&GOOD[..GOOD.len() - 1])], vec![chunk(GOOD), broken]] {
            assert!(matches!(folder.upload("a", 0, chunks.into_iter()), Err(Error::Input(_))));
            assert_eq!(fs::read(dir.join("a")).unwrap(), GOOD);
            assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
        }
    });
}

#[test]
fn only_incomplete_files_with_the_prefix_are_removed() {
    with_folder(|folder, dir| {
        folder.upload("ours-1", 0, [Ok(Bytes::from_static(GOOD))].into_iter()).unwrap();
        let remove_during_upload = |prefix| {
            let chunk =
                || folder.remove_incomplete(prefix).map(|()| GOOD.into()).map_err(io::Error::other);
            folder.upload("ours-2", 0, std::iter::once_with(chunk))
        };
        assert!(remove_during_upload("ours-").is_err());
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
        assert!(remove_during_upload("theirs-").is_ok());
    });
}

#[test]
fn a_folder_is_empty_only_without_entries_and_skipped_files_are_named() {
    with_folder(|folder, dir| {
        let lines = RefCell::new(String::new());
        let open = || {
            Source::open_newest(folder, folder.list()?, &|line| lines.borrow_mut().push_str(line))
        };
        fs::create_dir(dir.join("lost+found")).unwrap();
        assert!(matches!(open(), Err(Error::Empty { .. })));
        fs::create_dir(dir.join("prod")).unwrap();
        assert!(matches!(open(), Err(Error::Corrupt { .. })));
        fs::write(dir.join("a"), &GOOD[..GOOD.len() - 1]).unwrap();
        fs::write(dir.join("b"), GOOD).unwrap();
        fs::write(dir.join("c"), "notes").unwrap();
        assert_eq!(open().unwrap().name, folder.describe("b"));
        for name in ["a", "c"] {
            assert!(lines.borrow().contains(&format!("skipping {}", folder.describe(name))));
        }
    });
}

#[test]
fn a_damaged_copy_is_deleted_only_if_it_has_replaced_nothing() {
    with_folder(|folder, dir| {
        fs::write(dir.join("old"), GOOD).unwrap();
        for name in ["old", "new"] {
            let uploaded = folder.upload(name, 0, [Ok(GOOD.into())].into_iter()).unwrap();
            fs::write(dir.join(name), &GOOD[1..]).unwrap();
            assert!(matches!(uploaded.read_back(), Err(Error::Corrupt { .. })));
            assert_eq!(dir.join(name).exists(), name == "old");
        }
    });
}

#[test]
fn an_error_shows_no_credentials() {
    let text = "GET http://me:secret@host/b?sig=secret: 400 <Error><Code>ExpiredToken</Code>\
                <Message>Too late.</Message><Token-0>secret</Token-0></Error>";
    let shown = crate::folder::without_credentials(text);
    assert_eq!(shown, "GET http://host/b 400 ExpiredToken Too late.");
}
