//! The files of earlier releases.

use std::fs;
use std::path::Path;

use crate::fixtures::upgrades::checksums;
use crate::support;
use support::cluster::Cluster;
use support::{WAIT_TIMEOUT, eventually};

/// Only its export can be read.
fn check_format_9(mut cluster: Cluster, release: &Path) {
    let node = &mut cluster.nodes[0];
    let before = checksums(&node.data_dir);
    node.start();
    assert_eq!(
        (node.wait_for_exit(WAIT_TIMEOUT), checksums(&node.data_dir)),
        (1, before)
    );
    fs::remove_dir_all(&node.data_dir).unwrap();
    node.start();
    cluster.wait_until_ready();
    let script = format!(
        "bitacora import '{}/export.ndjson' && bitacora get colour | grep blue",
        release.display()
    );
    cluster.nodes[0].shell(&script, 0);
}

/// `scripts/release/freeze` writes these files.
#[test]
fn the_data_of_each_release_is_served_or_imported() {
    let releases = fs::read_dir("tests/data/releases")
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let releases: Vec<_> = releases.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    for release in releases {
        let mut cluster = Cluster::unstarted(1, &[]);
        let node = &mut cluster.nodes[0];
        let release = release.canonicalize().unwrap();
        let from = release.display();
        let to = node.data_dir.display();
        node.shell(
            &format!("mkdir -p '{to}' && tar -xzf '{from}/node1.tar.gz' -C '{to}'"),
            0,
        );
        if release.ends_with("0.1.0") {
            check_format_9(cluster, &release);
            continue;
        }
        node.shell(
            &format!("bitacora backup verify '{from}/backup.bitacora'"),
            0,
        );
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
        let expected = fs::read_to_string(release.join("export.ndjson")).unwrap();
        let (exported, _) = node.shell("bitacora export", 0);
        // 0.2.0 has not marked the leases of `ttl=`.
        let exported = exported.replace(r#","implicit":true"#, "");
        assert!(
            exported.lines().skip(1).eq(expected.lines().skip(1)),
            "{exported}"
        );
        node.shell("bitacora log colour | grep 'was red'", 0);
        cluster.wait_all_caught_up();
    }
}
