//! Files and folders with a key.

use std::io::{Cursor, Read};

use super::files::golden;
use super::*;
use crate::format::ExpectedName;
use crate::{BackupError, Keys};

pub(super) const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
/// From `sha256sum`.
const KEY_ID: &str = "6c86c6aac5fb24bc";
const NEW_KEY: &str = "ffeeddccbbaa99887766554433221100ffeeddccbbaa99887766554433221100";
const CHUNK_BYTES: usize = 64 << 10;

fn encrypt(content: &[u8]) -> Vec<u8> {
    KEY.parse::<Keys>()
        .unwrap()
        .encrypt("name", content)
        .unwrap()
        .into()
}

fn decrypt(file: &[u8], name: &str) -> Result<Vec<u8>, BackupError> {
    let keys: Keys = KEY.parse().unwrap();
    let mut plain = keys.decrypt(Cursor::new(file.to_vec()), ExpectedName::Listed(name))?;
    let mut content = Vec::new();
    plain
        .reader
        .read_to_end(&mut content)
        .map_err(BackupError::of_reader)?;
    Ok(content)
}

#[test]
fn a_file_opens_only_unchanged_and_under_its_name() {
    let good = golden("backup-encrypted.bin", || encrypt(b"content"));
    assert_eq!(decrypt(&good, "name").unwrap(), b"content");
    assert!(matches!(decrypt(&good, "other"), Err(BackupError::Key(_))));
    assert!(
        decrypt(&[&good[..], b"x"].concat(), "name")
            .unwrap_err()
            .is_corruption()
    );
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        assert!(
            decrypt(&bad, "name").is_err() && decrypt(&good[..at], "name").is_err(),
            "{at}"
        );
    }

    let [line, _, body] = *good.splitn(3, |byte| *byte == b'\n').collect::<Vec<_>>() else {
        panic!()
    };
    let line = String::from_utf8_lossy(line).replace(r#":"name""#, r#":"other""#);
    let header = format!("{line}\n{:08x}\n", crc32c::crc32c(line.as_bytes()));
    let renamed = [header.as_bytes(), body].concat();
    assert!(decrypt(&renamed, "other").unwrap_err().is_corruption());
}

#[test]
fn a_file_without_its_last_chunk_is_corrupt() {
    for length in [0, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
        let content = vec![7; length];
        let file = encrypt(&content);
        assert_eq!(decrypt(&file, "name").unwrap(), content);
        let cut = file.len() - length % CHUNK_BYTES - 16;
        assert!(decrypt(&file[..cut], "name").unwrap_err().is_corruption());
    }
}

#[test]
fn a_key_file_that_is_not_valid_is_refused_without_its_content() {
    for text in ["", "unencrypted", &KEY[1..], &format!("{KEY}\n{KEY}x")] {
        let error = text.parse::<Keys>().err().unwrap();
        assert!(
            error.contains("openssl") && !error.contains("0a0b"),
            "{error}"
        );
    }
}

#[test]
fn a_missing_key_is_named_and_its_files_are_not_pruned() {
    let cluster = Cluster::with_leader(20);
    let mut store = Store::new();
    store.set_keys(&[KEY]);
    store.generation(&cluster, 5..=19);
    for keys in [&[][..], &[NEW_KEY]] {
        store.set_keys(keys);
        let error = store.restore(Target::Latest).err().unwrap();
        assert!(
            matches!(error, Error::Key { .. }) && error.to_string().contains(KEY_ID),
            "{error}"
        );
    }

    let cluster = cluster.elect(2).until(30);
    store.generation(&cluster, 20..=25);
    store.generation(&cluster, 25..=29);
    assert_eq!(store.prune(&cluster, 1).unwrap(), [5, 25]);
    assert_same(&store.restore(Target::Latest).unwrap(), cluster.view(29));
    store.set_keys(&[KEY]);
    assert_eq!(store.offers(Target::Latest), [19]);
    store.set_keys(&[NEW_KEY, KEY]);
    assert_same(&store.restore(index(10)).unwrap(), cluster.view(10));
    assert_eq!(store.prune(&cluster, 1).unwrap(), [25]);
}

#[test]
fn plain_files_are_not_restored_unless_the_key_file_says_so() {
    let cluster = Cluster::with_leader(30);
    let mut store = Store::new();
    store.set_keys(&[KEY]);
    let run = store.generation(&cluster, 5..=19);
    store.set_keys(&[]);
    store.segment(&cluster, &run, 20..=25);
    store.generation(&cluster, 25..=29);
    store.set_keys(&[KEY]);
    assert_eq!(store.last_reachable(Target::Latest), 19);

    store.set_keys(&[]);
    let forged = cluster.elect(2);
    store.generation(&forged, 30..=30);
    store.choose(2);
    store.set_keys(&[KEY]);
    assert_eq!(store.offers(Target::Latest), [29]);
    store.set_keys(&[KEY, "unencrypted"]);
    assert_same(&store.restore(Target::Latest).unwrap(), forged.view(30));
}

#[test]
fn a_leader_contests_a_copy_whose_key_it_lacks() {
    let mut store = Store::new();
    store.generation(&Cluster::with_leader(20), 5..=19);
    store.set_keys(&[KEY, "unencrypted"]);
    store.generation(&store.start_restored(&Selection::LATEST, 100, 2), 101..=101);
    store.set_keys(&[]);
    assert_eq!(
        store.folder.catalog().unwrap().lineage.uncontested(id(1)),
        [id(2)]
    );
    store.contest(1, 2);
    assert_eq!(
        store.folder.catalog().unwrap().lineage.uncontested(id(1)),
        []
    );
    store.set_keys(&[KEY, "unencrypted"]);
    assert_eq!(store.offers(Target::Latest), [19, 101]);
}

#[test]
fn a_first_key_does_not_revive_the_timelines_that_a_restore_has_dropped() {
    let mut store = Store::new();
    store.generation(&Cluster::with_leader(20), 5..=19);
    store.generation(&Cluster::with_leader(20).elect(2), 20..=20);
    let restored = store.start_restored(&Selection::Only(index(10)), 100, 3);
    store.set_keys(&[KEY]);
    store.generation(&restored, 101..=101);
    assert_same(&store.restore(Target::Latest).unwrap(), restored.view(101));
}

#[test]
fn a_contest_counts_for_a_reader_without_its_key() {
    let mut store = Store::new();
    store.set_keys(&[KEY]);
    store.generation(&Cluster::with_leader(20), 5..=19);
    store.contest(1, 2);
    store.set_keys(&[]);
    let copy = Cluster::with_leader(20).elect(2);
    store.generation(&copy, 20..=20);
    assert_eq!(store.offers(Target::Latest), [19, 20]);

    store.start_restored(&store::head(id(2), Target::Latest), 100, 3);
    assert_same(&store.restore(Target::Latest).unwrap(), copy.view(20));
}

#[test]
fn pruning_spares_what_a_head_under_another_key_may_share() {
    let cluster = Cluster::with_leader(30);
    let mut store = Store::new();
    for indexes in [1..=10, 10..=20, 21..=25, 25..=29] {
        store.generation(&cluster, indexes);
    }
    store.set_keys(&[KEY, "unencrypted"]);
    store.generation(&Cluster::with_leader(15).elect(2), 15..=15);
    store.set_keys(&[]);
    assert_eq!(store.prune(&cluster, 1).unwrap(), [1, 10, 15, 25]);
}
