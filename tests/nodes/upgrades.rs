//! Data directories in a format that this release cannot read. The simulator tests that a leader
//! does not upgrade the format before all members read it.

use crate::support;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use support::cluster::Cluster;
use support::http::{get, put};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT};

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
