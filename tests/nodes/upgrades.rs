//! The files of earlier releases.

use std::fs;
use std::path::{Path, PathBuf};

use crate::fixtures::backup::{path, wait_until_saved};
use crate::fixtures::upgrades::wait_for_newest_format;
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::put;
use support::{WAIT_TIMEOUT, eventually};

/// The directories of all releases. `scripts/release/freeze` writes them.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir("tests/data/releases").unwrap();
    let paths = entries.map(|entry| entry.unwrap().path().canonicalize().unwrap());
    let releases: Vec<_> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

fn extract(node: &Node, archive: &Path, to: &Path) {
    let archive = archive.display();
    let to = to.display();
    node.shell(
        &format!("mkdir -p '{to}' && tar -xzf '{archive}' -C '{to}'"),
        0,
    );
}

/// Checks that `node` has the keys that `release` has exported.
fn check_keys(node: &Node, release: &Path) {
    let expected = fs::read_to_string(release.join("export.ndjson")).unwrap();
    let (mut exported, _) = node.shell("bitacora export", 0);
    if release.ends_with("0.2.0") {
        // It has not marked the leases of `ttl=`.
        exported = exported.replace(r#","implicit":true"#, "");
    }
    assert!(
        exported.lines().skip(1).eq(expected.lines().skip(1)),
        "{exported}"
    );
    if expected.contains(r#""key":"quiet""#) {
        check_spared_and_erased(node);
    }
}

/// For the files of 0.4.0 and later.
fn check_spared_and_erased(node: &Node) {
    node.shell("bitacora log --from 0", 1);
    node.shell("bitacora log quiet | grep -F 'quiet = 2 (was 1)'", 0);
    node.shell("bitacora log password | grep -F '(was <erased>)'", 0);
}

#[test]
fn the_data_of_each_release_is_served() {
    for release in releases() {
        let mut cluster = Cluster::unstarted(1, &[]);
        let node = &mut cluster.nodes[0];
        extract(node, &release.join("node1.tar.gz"), &node.data_dir);
        let url = node.url();
        node.move_to(node.port, &["--advertise", &url]);
        node.start();
        cluster.wait_until_ready();
        let joined = cluster.add_joiner(&[0], &[]);
        cluster.nodes[joined].start();
        let node = &cluster.nodes[joined];
        eventually("the new node is ready", WAIT_TIMEOUT, || {
            node.is_ready().then_some(())
        });
        check_keys(node, &release);
        node.shell("bitacora log colour | grep 'was red'", 0);
        cluster.wait_all_caught_up();
        cluster.nodes.iter().for_each(wait_for_newest_format);
    }
}

/// Starts a node from a backup of `release`, and checks its keys.
fn restore(mut cluster: Cluster, backup: &Path, release: &Path) {
    let node = &mut cluster.nodes[0];
    node.shell(&format!("bitacora backup verify '{}'", backup.display()), 0);
    node.set_flag("--restore-from", backup.to_str().unwrap());
    node.start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    check_keys(node, release);
    // The backups of 0.2.0 have no history.
    if !release.ends_with("0.2.0") {
        node.shell("bitacora log colour | grep 'was red.*paint it blue'", 0);
    }
}

#[test]
fn the_backups_of_each_release_are_restored() {
    for release in releases() {
        let file = release.join("backup.bitacora");
        restore(Cluster::unstarted(1, &[]), &file, &release);
        // Generations are newer than 0.2.0.
        if release.ends_with("0.2.0") {
            continue;
        }
        let cluster = Cluster::unstarted(1, &[]);
        let folder = cluster.path().join("backups");
        extract(&cluster.nodes[0], &release.join("backups.tar.gz"), &folder);
        restore(cluster, &folder, &release);
    }
}

#[test]
fn an_upgraded_cluster_continues_the_folder_of_0_3_0() {
    let release = Path::new("tests/data/releases/0.3.0")
        .canonicalize()
        .unwrap();
    let mut cluster = Cluster::unstarted(1, &["--backup-interval", "1s"]);
    let folder = cluster.path().join("backups");
    let node = &mut cluster.nodes[0];
    extract(node, &release.join("node1.tar.gz"), &node.data_dir);
    extract(node, &release.join("backups.tar.gz"), &folder);
    node.set_flag("--backup-dir", path(&folder));
    node.start();
    cluster.wait_until_ready();
    let written = cluster.nodes[0]
        .send(&put("/v1/kv/upgraded", "yes"))
        .expect_status(200);
    wait_until_saved(&cluster, written.field("index").as_u64().unwrap());
    cluster.nodes[0].kill();

    let restored = Cluster::start(1, &["--restore-from", path(&folder)]);
    restored.nodes[0].shell(
        "bitacora get upgraded && bitacora log colour | grep 'was red'",
        0,
    );
}
