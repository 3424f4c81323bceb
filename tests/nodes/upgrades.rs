//! Upgrades from earlier releases, and data directories in a format that this release cannot read.
//! The simulator tests that a leader does not upgrade the format before all members read it.

use crate::support;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use support::cluster::{Cluster, SLOW_ELECTIONS};
use support::http::{get, put};
use support::load::WriteLoad;
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, eventually};

/// The checksum of each file below `dir`.
fn checksums(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(checksums(&path));
        } else {
            files.insert(path.clone(), crc32c::crc32c(&fs::read(path).unwrap()));
        }
    }
    files
}

#[test]
fn a_directory_in_an_unsupported_format_is_refused_and_left_untouched() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &mut cluster.nodes[0];
    node.send(&put("/v1/kv/colour", "blue")).expect_status(200);
    node.stop();
    let identity = node.data_dir.join("identity");
    let original = fs::read(&identity).unwrap();
    for (version, advice) in [(2, "Use the build that wrote it"), (200, "Use a newer release")] {
        let line = format!(r#"{{"version":{version},"unknown":true}}"#);
        fs::write(&identity, format!("{line}\n{:08x}\n", crc32c::crc32c(line.as_bytes()))).unwrap();
        let before = checksums(&node.data_dir);
        node.start();
        assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), 1);
        let check = command(BITACORA).arg("check").arg(&node.data_dir).output().unwrap();
        assert_eq!(check.status.code(), Some(1));
        for output in [node.log_text(), String::from_utf8(check.stderr).unwrap()] {
            let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(output.contains(advice) && !output.contains("corrupt"), "{output}");
        }
        assert_eq!(checksums(&node.data_dir), before);
    }
    fs::write(&identity, original).unwrap();
    node.start();
    cluster.wait_until_ready();
    assert_eq!(cluster.nodes[0].send(&get("/v1/kv/colour")).expect_status(200).text(), "blue");
}

/// Only its export can be read.
fn check_format_9(mut cluster: Cluster, release: &Path) {
    let node = &mut cluster.nodes[0];
    let before = checksums(&node.data_dir);
    node.start();
    assert_eq!((node.wait_for_exit(WAIT_TIMEOUT), checksums(&node.data_dir)), (1, before));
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
    let releases = fs::read_dir("tests/data/releases").unwrap().map(|it| it.unwrap().path());
    let releases: Vec<_> = releases.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    for release in releases {
        let mut cluster = Cluster::unstarted(1, &[]);
        let (node, release) = (&mut cluster.nodes[0], release.canonicalize().unwrap());
        let (from, to) = (release.display(), node.data_dir.display());
        node.shell(&format!("mkdir -p '{to}' && tar -xzf '{from}/node1.tar.gz' -C '{to}'"), 0);
        if release.ends_with("0.1.0") {
            check_format_9(cluster, &release);
            continue;
        }
        node.shell(&format!("bitacora backup verify '{from}/backup.bitacora'"), 0);
        let url = node.url();
        node.move_to(node.port, &["--advertise", &url]);
        node.start();
        cluster.wait_until_ready();
        let joined = cluster.add_joiner(&[0], &[]);
        cluster.nodes[joined].start();
        let node = &cluster.nodes[joined];
        eventually("the new node is ready", WAIT_TIMEOUT, || node.is_ready().then_some(()));
        let expected = fs::read_to_string(release.join("export.ndjson")).unwrap();
        let (exported, _) = node.shell("bitacora export", 0);
        assert!(exported.lines().skip(1).eq(expected.lines().skip(1)), "{exported}");
        node.shell("bitacora history colour | grep 'it was red'", 0);
        cluster.wait_all_caught_up();
    }
}

/// `scripts/test-upgrade` names the binary of the previous release. Without one, this is a rolling
/// restart.
#[test]
#[ignore = "slow: run .ci/night slow"]
fn no_write_is_lost_in_a_rolling_upgrade_or_its_rollback() {
    let previous = std::env::var("BITACORA_TEST_PREVIOUS").unwrap_or_else(|_| BITACORA.into());
    let run_previous = ["sh", "-c", "shift; exec \"$0\" \"$@\"", &previous];
    // Each build reads checkpoints of the other one.
    let flags = [&SLOW_ELECTIONS[..], &["--snapshot-entries", "40"]].concat();
    let mut cluster = Cluster::unstarted(3, &flags);
    cluster.nodes.iter_mut().for_each(|node| node.start_with_wrapper(&run_previous));
    cluster.wait_until_ready();
    let ports: Vec<_> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = WriteLoad::start("load", &ports, 3);
    for (wrapper, binary) in [(&[][..], BITACORA), (&run_previous, &previous)] {
        let version = command(binary).arg("--version").output().unwrap().stdout;
        let version = String::from_utf8(version).unwrap();
        let version = format!("version=\"{}\"", version.split_whitespace().nth(1).unwrap());
        for node in 0..3 {
            load.wait_for_acks(50, "between two restarts");
            assert_eq!(cluster.nodes[node].stop(), 0);
            cluster.nodes[node].start_with_wrapper(wrapper);
            cluster.wait_until_ready();
            assert!(cluster.nodes[node].metric("bitacora_build_info", &version) > 0.0, "{version}");
        }
    }
    load.wait_for_acks(50, "after the rollback");
    support::history::check_history(&cluster, load.finish());
}
