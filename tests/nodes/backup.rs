//! Backups and restores.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value as Json;

use crate::fixtures::backup::{EXIT_CORRUPT, expect_exit, path, run, wait_until_saved};
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::{BITACORA, process};

#[test]
fn a_restore_has_the_writes_and_the_records_of_two_leaders() {
    let dir = tempfile::tempdir().unwrap();
    let folder = path(dir.path());
    let mut cluster = Cluster::start(3, &["--backup-dir", folder, "--backup-interval", "1s"]);
    let write = |node: &Node, value: &str| {
        let written = node
            .send(&put("/v1/kv/colour?timeout=20s", value))
            .expect_status(200);
        written.field("index").as_u64().unwrap()
    };
    let leader = cluster.leader();
    wait_until_saved(&cluster, write(&cluster.nodes[leader], "blue"));
    cluster.nodes[leader].kill();
    let mistake = write(&cluster.nodes[(leader + 1) % 3], "wrong");
    wait_until_saved(&cluster, mistake);
    for other in [1, 2] {
        cluster.nodes[(leader + other) % 3].kill();
    }

    let listed = expect_exit(&run(&["backup", "list", folder, "-o", "json"]), 0).0;
    let newest: Json = serde_json::from_str(listed.lines().last().unwrap()).unwrap();
    assert!(newest["last_index"].as_u64() >= Some(mistake), "{listed}");
    let full = dir.path().join(newest["file"].as_str().unwrap());
    assert_eq!(
        fs::metadata(full).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let restored = Cluster::start(1, &["--restore-from", folder]);
    let node = &restored.nodes[0];
    assert_eq!(node.send(&get("/v1/kv/colour")).text(), "wrong");
    node.shell(&format!("bitacora undo {mistake}"), 0);
    assert_eq!(node.send(&get("/v1/kv/colour")).text(), "blue");
    let (log, _) = node.shell("bitacora log --kind restore", 0);
    assert!(log.contains("restore of a backup that ends at"), "{log}");
    let lost = mistake + 1000;
    for target in ["/v1/watch?from=", "/v1/log?from=", "/v1/kv/colour?at="] {
        let refused = node
            .send(&get(format!("{target}{lost}")))
            .expect_status(410);
        assert!(refused.text().contains("were lost"), "{refused}");
    }
    let old_revision = format!(r#"{{"key":"Y29sb3Vy","revision":{mistake}}}"#);
    assert!(
        node.send(&post("/v3/kv/range", old_revision))
            .text()
            .contains("compacted")
    );
}

#[test]
fn a_backup_is_verified_and_restored_from_stdin_with_json_output() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.send(&put("/v1/kv/a", "1")).expect_status(200);
    let file = cluster.path().join("file");
    let url = node.url();
    let json = |text: &str| serde_json::from_str::<Json>(text).unwrap();
    let summary = json(
        &expect_exit(
            &run(&["backup", path(&file), "--url", &url, "-o", "json"]),
            0,
        )
        .0,
    );
    let piped = |arguments: &[&str]| {
        let mut command = process::command(BITACORA);
        command
            .args(arguments)
            .stdin(fs::File::open(&file).unwrap())
            .output()
            .unwrap()
    };
    let verified = json(&expect_exit(&piped(&["backup", "verify", "-", "-o", "json"]), 0).0);
    assert_eq!(verified["file"], "stdin");
    assert_eq!(
        (&verified["keys"], &verified["state_hash"]),
        (&summary["keys"], &summary["state_hash"])
    );
    let to = cluster.path().join("restored");
    let arguments = [
        "restore",
        "-",
        "--data-dir",
        path(&to),
        "--advertise",
        &url,
        "-o",
        "json",
    ];
    let restored = json(&expect_exit(&piped(&arguments), 0).0);
    assert_eq!(
        (&restored["keys"], &restored["node"]),
        (&1.into(), &"node1".into()),
        "{restored}"
    );
    assert_eq!(restored["from_cluster_id"], summary["cluster_id"]);
    // The second restore fails because the directory is in use. This error is JSON, too.
    let refused = json(&expect_exit(&piped(&arguments), 1).0);
    assert!(
        refused["detail"].as_str().unwrap().contains("not empty"),
        "{refused}"
    );
    let checked = json(&expect_exit(&run(&["check", path(&to), "-o", "json"]), 0).0);
    assert_eq!(checked["code"], "ok", "{checked}");
    assert_eq!(
        checked["identity"]["cluster_id"], restored["cluster_id"],
        "{checked}"
    );
    assert_eq!(checked["snapshot"]["keys"], 1, "{checked}");

    let good = fs::read(&file).unwrap();
    fs::write(&file, &good[..good.len() - 1]).unwrap();
    let refused = json(
        &expect_exit(
            &piped(&["backup", "verify", "-", "-o", "json"]),
            EXIT_CORRUPT,
        )
        .0,
    );
    assert_eq!(refused["code"], "corrupt");
    let again = cluster.path().join("again");
    let arguments = ["restore", "-", "--data-dir", path(&again), "-o", "json"];
    assert_eq!(
        json(&expect_exit(&piped(&arguments), EXIT_CORRUPT).0)["code"],
        "corrupt"
    );
    assert!(!again.exists());
    cluster.nodes[0].kill();
}
