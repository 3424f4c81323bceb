//! Several clusters in one backup folder, and folders with a key, on real nodes.

use std::fs;

use crate::fixtures::backup::{path, wait_until_saved};
use crate::generations::{lose_disk, restore, save, start, wait_for_log};
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::get;
use support::{WAIT_TIMEOUT, eventually};

/// Waits for the finding and the metric of a conflict, and returns the command that chooses this
/// cluster.
fn wait_for_conflict(node: &Node) -> String {
    let command = eventually("doctor reports a conflict", WAIT_TIMEOUT, || {
        let diagnosis = node.send(&get("/v1/cluster/doctor")).text();
        let command = diagnosis
            .split('`')
            .find(|part| part.starts_with("bitacora backup choose"))?;
        Some(command.to_owned())
    });
    assert_eq!(node.metric("bitacora_backup_heads", ""), 2.0);
    command
}

/// An empty node would wait there, so it gets the folder only at its second start.
fn start_empty_beside_the_backups(cluster: &mut Cluster) {
    cluster.nodes[0].set_flag("--backup-dir", "elsewhere");
    lose_disk(&mut cluster.nodes[0]);
    cluster.wait_until_ready();
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.nodes[0].set_flag("--backup-dir", "saved");
    restart(cluster);
}

fn restart(cluster: &mut Cluster) {
    cluster.nodes[0].start();
    cluster.wait_until_ready();
}

#[test]
fn an_idle_cluster_contests_its_restored_copy_and_one_command_settles_it() {
    let mut production = start("1s", "1");
    save(&production, "production");
    let folder = production.path().join("saved");
    let folder = path(&folder);
    let staging = Cluster::start(
        1,
        &[
            "--backup-dir",
            folder,
            "--restore-from",
            folder,
            "--backup-interval",
            "1s",
        ],
    );
    save(&staging, "staging");
    wait_for_conflict(&staging.nodes[0]);
    let node = &production.nodes[0];
    let choose = wait_for_conflict(node);
    node.shell("bitacora backup verify saved", 1);

    node.shell(&choose, 0);
    eventually("the conflict ends", WAIT_TIMEOUT, || {
        (node.metric("bitacora_backup_heads", "") == 1.0).then_some(())
    });
    save(&staging, "still staging");
    wait_for_conflict(&staging.nodes[0]);
    assert_eq!(restore(&mut production), "production");
}

#[test]
fn after_an_empty_start_the_refusal_has_the_command_that_restores_the_data() {
    let mut cluster = Cluster::start(1, &["--backup-dir", "saved", "--backup-interval", "1s"]);
    let last = save(&cluster, "data");
    start_empty_beside_the_backups(&mut cluster);
    wait_until_saved(&cluster, 0);
    let node = &mut cluster.nodes[0];
    wait_for_conflict(node);
    node.kill();
    node.wipe();

    let (_, error) = node.shell("bitacora restore saved --data-dir other", 1);
    let mut lines = error
        .lines()
        .skip_while(|line| !line.contains(&format!("last write {last} ")));
    let options = format!(
        "'{}' --node-id {} --advertise {}",
        node.data_dir.display(),
        node.name,
        node.url()
    );
    let (result, _) = node.shell(&lines.nth(1).unwrap().replace("DIRECTORY", &options), 0);
    assert!(result.contains("\nlast write 20"), "{result}");
    restart(&mut cluster);
    assert_eq!(cluster.nodes[0].send(&get("/v1/kv/key")).text(), "data");
    save(&cluster, "restored");
    cluster.nodes[0].shell("bitacora backup verify saved", 0);
}

#[test]
fn after_a_rollback_of_all_volumes_a_restore_waits_for_a_choice() {
    let mut cluster = start("1s", "5");
    let data_dir = cluster.nodes[0].data_dir.display().to_string();
    // A copy of a running leader must not resume its timeline.
    cluster.nodes[0].pause();
    cluster.nodes[0].shell(&format!("cp -a '{data_dir}' snapshot"), 0);
    cluster.nodes[0].resume();
    save(&cluster, "abandoned");
    cluster.nodes[0].kill();
    cluster.nodes[0].shell(
        &format!("rm -r '{data_dir}' && mv snapshot '{data_dir}'"),
        0,
    );
    restart(&mut cluster);
    save(&cluster, "current");

    let node = &mut cluster.nodes[0];
    let choose = wait_for_conflict(node);
    lose_disk(node);
    wait_for_log(node, "the folder has 2 heads");
    node.shell(&choose, 0);
    cluster.wait_until_ready();
    assert_eq!(cluster.nodes[0].send(&get("/v1/kv/key")).text(), "current");
}

#[test]
fn a_key_continues_the_head_and_a_restore_waits_without_it() {
    let mut cluster = start("1s", "2");
    save(&cluster, "in plain text");
    fs::write(cluster.path().join("key"), "ab".repeat(32)).unwrap();
    cluster.nodes[0].stop();
    cluster.nodes[0].set_flag("--backup-key-file", "key");
    restart(&mut cluster);
    save(&cluster, "confidential");

    let node = &mut cluster.nodes[0];
    node.shell("bitacora backup --backup-key-file key file && bitacora backup --backup-key-file key - >piped", 0);
    node.kill();
    node.shell(
        "grep -r 'in plain text' saved && ! grep -r confidential saved file piped",
        0,
    );
    for source in ["saved", "file", "piped", "- <file"] {
        node.shell(
            &format!("bitacora backup verify --backup-key-file key {source}"),
            0,
        );
        let (_, error) = node.shell(&format!("bitacora backup verify {source}"), 1);
        assert!(error.contains("is encrypted with the key"), "{error}");
    }
    node.set_flag("--backup-key-file", "");
    lose_disk(node);
    wait_for_log(node, "is encrypted with the key");
    node.set_flag("--backup-key-file", "key");
    assert_eq!(restore(&mut cluster), "confidential");
}

#[test]
fn the_heads_stay_settled_without_the_old_key() {
    let old = "ab".repeat(32);
    let new = "cd".repeat(32);
    let mut cluster = Cluster::unstarted(
        1,
        &[
            "--backup-dir",
            "saved",
            "--backup-interval",
            "1s",
            "--backup-key-file",
            "key",
        ],
    );
    let key_file = cluster.path().join("key");
    fs::write(&key_file, &old).unwrap();
    restart(&mut cluster);
    save(&cluster, "rejected");
    start_empty_beside_the_backups(&mut cluster);
    save(&cluster, "chosen");
    let choose = wait_for_conflict(&cluster.nodes[0]);
    cluster.nodes[0].shell(&format!("{choose} --backup-key-file key"), 0);
    cluster.nodes[0].set_flag("--restore-from", "saved");
    assert_eq!(restore(&mut cluster), "chosen");
    save(&cluster, "with the old key");

    cluster.nodes[0].stop();
    fs::write(&key_file, format!("{new}\n{old}")).unwrap();
    let log_bytes = cluster.nodes[0].log_text().len();
    restart(&mut cluster);
    eventually("a generation with the new key", WAIT_TIMEOUT, || {
        cluster.nodes[0].log_text()[log_bytes..]
            .contains("backup_written")
            .then_some(())
    });
    save(&cluster, "with the new key");
    fs::write(&key_file, new).unwrap();
    assert_eq!(restore(&mut cluster), "with the new key");
}

#[test]
fn a_forged_name_is_reported_and_does_not_count_as_saved() {
    let cluster = start("1s", "2");
    let last = save(&cluster, "value");
    let name = format!("{:020}-{:020}.segment", last + 1, 1_000_000);
    let node = &cluster.nodes[0];
    // The second file makes the leader list the segments at once.
    node.shell(
        &format!("cd saved/*.segments && touch {name} ../0000000000000000.choice"),
        0,
    );
    let report = eventually("a warning", WAIT_TIMEOUT, || {
        let report = node.send(&get("/v1/node")).json();
        report["backup_warning"].is_string().then_some(report)
    });
    assert_eq!(report["backup_index"], last);
}
