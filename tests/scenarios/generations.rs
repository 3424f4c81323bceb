//! Continuous backup on real nodes: when a generation begins, and what a restore gets.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use bitacora_backups::{RunName, SegmentName};
use serde_json::json;

use crate::fixtures::backup::{EXIT_CORRUPT, wait_until_saved};
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually};

/// One node that restores from its own folder `saved`.
pub(crate) fn start(interval: &str, kept: &str) -> Cluster {
    let flags = [
        "--backup-dir",
        "saved",
        "--backup-interval",
        interval,
        "--backups-kept",
        kept,
    ];
    let mut cluster = Cluster::start(1, &flags);
    cluster.nodes[0].set_flag("--restore-from", "saved");
    wait_until_saved(&cluster, 0);
    cluster
}

fn write(node: &Node, value: &str) -> u64 {
    node.send(&put("/v1/kv/key", value))
        .expect_status(200)
        .field("index")
        .as_u64()
        .unwrap()
}

pub(crate) fn save(cluster: &Cluster, value: &str) -> u64 {
    let index = write(&cluster.nodes[0], value);
    wait_until_saved(cluster, index);
    index
}

pub(crate) fn lose_disk(node: &mut Node) {
    if node.is_live() {
        node.kill();
    }
    node.wipe();
    node.start();
}

/// Returns the value of the key after the restore.
pub(crate) fn restore(cluster: &mut Cluster) -> String {
    lose_disk(&mut cluster.nodes[0]);
    cluster.wait_until_ready();
    cluster.nodes[0].send(&get("/v1/kv/key")).text()
}

pub(crate) fn wait_for_log(node: &Node, text: &str) {
    eventually(text, WAIT_TIMEOUT, || {
        node.log_text().contains(text).then_some(())
    });
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    files
}

fn name(file: &Path) -> &str {
    file.file_name().unwrap().to_str().unwrap()
}

fn generations(cluster: &Cluster) -> Vec<RunName> {
    let files = files(&cluster.path().join("saved"));
    files
        .iter()
        .filter_map(|file| RunName::of_full(name(file)))
        .collect()
}

fn last_folder(cluster: &Cluster) -> PathBuf {
    cluster
        .path()
        .join("saved")
        .join(generations(cluster).pop().unwrap().folder())
}

fn segment_with(cluster: &Cluster, index: u64) -> PathBuf {
    let has_index = |file: &PathBuf| {
        SegmentName::parse(name(file))
            .is_some_and(|segment| (segment.first.get()..=segment.last.get()).contains(&index))
    };
    files(&last_folder(cluster))
        .into_iter()
        .find(has_index)
        .unwrap()
}

#[test]
fn a_leader_that_stops_saves_its_last_writes() {
    let mut cluster = start("1h", "2");
    // Over a slow link, reading the last segment again would take the time for the upload.
    let is_segment = |file: &PathBuf| SegmentName::parse(name(file)).is_some();
    let segment = files(&last_folder(&cluster))
        .into_iter()
        .rfind(is_segment)
        .unwrap();
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, "must not be read").unwrap();
    write(&cluster.nodes[0], "last");
    assert_eq!(cluster.nodes[0].stop(), 0);
    fs::write(&segment, bytes).unwrap();
    assert_eq!(restore(&mut cluster), "last");
}

#[test]
fn a_restart_continues_the_generation_and_a_discard_replaces_it() {
    let mut cluster = start("1s", "1");
    let secret = save(&cluster, "secret");
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let replaced = save(&cluster, "public");
    assert_eq!(generations(&cluster).len(), 1);
    assert!(generations(&cluster)[0].index.get() < secret);

    cluster.nodes[0].shell(&format!("bitacora discard --until {replaced}"), 0);
    wait_for_log(&cluster.nodes[0], "deleted old backups");
    let mut left = files(&cluster.path().join("saved"));
    left.retain(|file| {
        !["lineage", "mark"]
            .map(OsStr::new)
            .contains(&file.extension().unwrap())
    });
    assert_eq!(left.len(), 2, "a full backup and its folder: {left:?}");
    assert_eq!(restore(&mut cluster), "public");
    cluster.nodes[0]
        .send(&get(format!("/v1/kv/key?at={secret}")))
        .expect_status(410);
}

#[test]
fn the_next_leader_saves_the_entries_of_a_missing_segment_again() {
    let mut cluster = start("1s", "2");
    let missing = save(&cluster, "first");
    save(&cluster, "second");
    cluster.nodes[0].kill();
    fs::remove_file(segment_with(&cluster, missing)).unwrap();
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    save(&cluster, "third");
    assert_eq!(generations(&cluster).len(), 1);
    assert_eq!(restore(&mut cluster), "third");
}

#[test]
fn a_leader_replaces_a_full_backup_that_was_truncated() {
    let mut cluster = start("1s", "2");
    save(&cluster, "value");
    let full = cluster
        .path()
        .join("saved")
        .join(generations(&cluster)[0].full());
    let bytes = fs::read(&full).unwrap();
    fs::write(&full, &bytes[..bytes.len() - 1]).unwrap();
    eventually("the second generation", WAIT_TIMEOUT, || {
        (generations(&cluster).len() == 2).then_some(())
    });
    assert_eq!(restore(&mut cluster), "value");
}

#[test]
fn a_damaged_last_segment_is_not_reported_as_saved() {
    let mut cluster = start("1s", "2");
    let damaged = save(&cluster, "first");
    cluster.nodes[0].kill();
    let segment = segment_with(&cluster, damaged);
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, &bytes[..bytes.len() - 1]).unwrap();
    assert!(saved_with_a_full_disk(&mut cluster.nodes[0]) < Some(damaged));

    cluster.nodes[0].start();
    cluster.wait_until_ready();
    save(&cluster, "second");
    assert_eq!(restore(&mut cluster), "second");
}

/// What a leader reports as saved, if it cannot write to the folder. Leaves the node stopped.
fn saved_with_a_full_disk(node: &mut Node) -> Option<u64> {
    node.set_flag("--disk-reserve-bytes", "1000000GiB");
    node.start();
    // The advice shows that it has listed the folder.
    let report = eventually("a failed upload", WAIT_TIMEOUT, || {
        let report = node.try_send(&get("/v1/node")).ok()?.json();
        let error = report["backup_error"].as_str()?;
        error
            .contains("No value of backups_kept fits")
            .then_some(report)
    });
    node.kill();
    node.set_flag("--disk-reserve-bytes", "64MiB");
    report["backup_index"].as_u64()
}

#[test]
fn a_loss_must_be_accepted_and_that_applies_to_no_later_restore() {
    let mut cluster = start("1s", "2");
    write(&cluster.nodes[0], "too early");
    let kept = save(&cluster, "kept");
    let missing = save(&cluster, "missing");
    save(&cluster, "after the gap");
    cluster.nodes[0].kill();
    fs::remove_file(segment_with(&cluster, missing)).unwrap();
    let node = &mut cluster.nodes[0];
    let (_, error) = node.shell("bitacora restore saved --data-dir other", EXIT_CORRUPT);
    assert!(error.contains(&format!("--to {kept}")), "{error}");
    node.shell(
        &format!("bitacora restore saved --data-dir other --to {kept}"),
        0,
    );

    node.shell("bitacora backup verify saved", EXIT_CORRUPT);
    node.shell(&format!("bitacora backup verify saved --to {kept}"), 0);

    let point = offered_point(node, "the later entries, set");
    assert!(point.starts_with(&format!("{kept}:")), "{point}");
    let too_early = format!("{}:{}", kept - 1, point.split_once(':').unwrap().1);
    node.set_flag("--restore-to", &too_early);
    assert_eq!(restore(&mut cluster), "too early");
    save(&cluster, "of the first attempt");

    let node = &mut cluster.nodes[0];
    node.set_flag("--restore-to", &point);
    let corrected = offered_point(node, &format!("For index {kept} of the superseded head"));
    node.set_flag("--restore-to", &corrected);
    assert_eq!(restore(&mut cluster), "kept");

    save(&cluster, "later");
    assert_eq!(restore(&mut cluster), "later");
    wait_for_log(&cluster.nodes[0], "was for an earlier restore");
}

/// Starts the node with an empty disk. Returns the value of `restore_to` that it logs after `text`.
fn offered_point(node: &mut Node, text: &str) -> String {
    lose_disk(node);
    eventually(text, WAIT_TIMEOUT, || {
        let log = node.log_text();
        let (_, advice) = log.split_once(text)?.1.split_once("restore_to to ")?;
        Some(advice.split_once('.')?.0.to_owned())
    })
}

#[test]
fn a_lower_count_deletes_generations_although_the_folder_is_full() {
    let mut cluster = start("1s", "5");
    let last = save(&cluster, "value");
    cluster.nodes[0].shell(&format!("bitacora discard --until {last}"), 0);
    eventually("the second generation", WAIT_TIMEOUT, || {
        (cluster.nodes[0]
            .log_text()
            .matches("backup_written")
            .count()
            == 2)
            .then_some(())
    });
    let node = &mut cluster.nodes[0];
    node.stop();
    node.set_flag("--backups-kept", "1");
    node.set_flag("--disk-reserve-bytes", "1000000GiB");
    node.start();
    wait_for_log(node, "deleted old backups");
    node.set_flag("--disk-reserve-bytes", "64MiB");
    assert_eq!(generations(&cluster).len(), 1);
    assert_eq!(restore(&mut cluster), "value");
}

#[test]
fn the_transaction_with_the_most_operations_is_restored() {
    let mut cluster = start("1s", "2");
    let delete = json!({"request_delete_range": {"key": "a2V5", "prev_kv": true}});
    let nested = json!({"request_txn": {"success": vec![delete; 64]}});
    let txn = |count| {
        post(
            "/v3/kv/txn",
            json!({"success": vec![&nested; count]}).to_string(),
        )
    };
    cluster.nodes[0].send(&txn(64)).expect_status(400);
    cluster.nodes[0].send(&txn(63)).expect_status(200);
    save(&cluster, "after it");
    assert_eq!(restore(&mut cluster), "after it");
}
