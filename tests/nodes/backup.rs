//! Backups and restores.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value as Json;

use crate::fixtures::backup::{EXIT_CORRUPT, expect_exit, path, run};
use crate::support;
use support::cluster::Cluster;
use support::http::put;
use support::{BITACORA, WAIT_TIMEOUT, eventually, process};

/// The index in the name of a scheduled backup.
fn backup_index(file: &Path) -> Option<u64> {
    file.file_stem()?.to_str()?.split('-').nth(1)?.parse().ok()
}

#[test]
fn the_leader_writes_backups_on_a_schedule_and_keeps_the_newest_ones() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--backup-dir", path(dir.path()), "--backup-interval", "1s"];
    let mut cluster = Cluster::start(3, &[&flags[..], &["--backups-kept", "2"]].concat());
    let files = || {
        let names = fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        let mut names: Vec<_> =
            names.filter(|name| name.extension() == Some("bitacora".as_ref())).collect();
        names.sort();
        names
    };
    let mut seen = Vec::new();
    for round in 0..3 {
        let leader = &cluster.nodes[cluster.leader()];
        let written = leader.send(&put("/v1/kv/round", round.to_string())).expect_status(200);
        let newest = eventually("a backup has the write", WAIT_TIMEOUT, || {
            files().pop().filter(|newest| backup_index(newest) >= written.field("index").as_u64())
        });
        expect_exit(&run(&["backup", "verify", path(&newest)]), 0);
        assert_eq!(fs::metadata(&newest).unwrap().permissions().mode() & 0o777, 0o600);
        seen.push(newest);
        if round == 1 {
            // The next leader continues the schedule.
            let leader = cluster.leader();
            cluster.nodes[leader].stop();
        }
    }
    // The first entry of the next leader may have a backup of its own.
    let left =
        eventually("two are left", WAIT_TIMEOUT, || Some(files()).filter(|left| left.len() == 2));
    assert!(left[0] >= seen[1] && left[1] == seen[2], "{left:?} of {seen:?}");
}

#[test]
fn a_backup_is_verified_and_restored_from_stdin_with_json_output() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.send(&put("/v1/kv/a", "1")).expect_status(200);
    let (file, url) = (cluster.path().join("file"), node.url());
    let json = |text: &str| serde_json::from_str::<Json>(text).unwrap();
    let summary =
        json(&expect_exit(&run(&["backup", path(&file), "--url", &url, "-o", "json"]), 0).0);
    let piped = |arguments: &[&str]| {
        let mut command = process::command(BITACORA);
        command.args(arguments).stdin(fs::File::open(&file).unwrap()).output().unwrap()
    };
    let verified = json(&expect_exit(&piped(&["backup", "verify", "-", "-o", "json"]), 0).0);
    assert_eq!(verified["file"], "stdin");
    assert_eq!(
        (&verified["keys"], &verified["state_hash"]),
        (&summary["keys"], &summary["state_hash"])
    );
    let to = cluster.path().join("restored");
    let arguments = ["restore", "-", "--data-dir", path(&to), "--advertise", &url, "-o", "json"];
    let restored = json(&expect_exit(&piped(&arguments), 0).0);
    assert_eq!((&restored["keys"], &restored["node"]), (&1.into(), &"node1".into()), "{restored}");
    assert_eq!(restored["from_cluster_id"], summary["cluster_id"]);
    // The second restore fails because the directory is in use. This error is JSON, too.
    let refused = json(&expect_exit(&piped(&arguments), 1).0);
    assert!(refused["detail"].as_str().unwrap().contains("not empty"), "{refused}");
    let checked = json(&expect_exit(&run(&["check", path(&to), "-o", "json"]), 0).0);
    assert_eq!(checked["code"], "ok", "{checked}");
    assert_eq!(checked["identity"]["cluster_id"], restored["cluster_id"], "{checked}");
    assert_eq!(checked["snapshot"]["keys"], 1, "{checked}");

    let good = fs::read(&file).unwrap();
    fs::write(&file, &good[..good.len() - 1]).unwrap();
    let refused =
        json(&expect_exit(&piped(&["backup", "verify", "-", "-o", "json"]), EXIT_CORRUPT).0);
    assert_eq!(refused["code"], "corrupt");
    let again = cluster.path().join("again");
    let arguments = ["restore", "-", "--data-dir", path(&again), "-o", "json"];
    assert_eq!(json(&expect_exit(&piped(&arguments), EXIT_CORRUPT).0)["code"], "corrupt");
    assert!(!again.exists());
    cluster.nodes[0].kill();
}
