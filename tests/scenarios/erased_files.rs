//! An erased value leaves the files of all nodes, and does not return with a restore.

use std::fs;
use std::path::Path;
use std::process::Command;

use rand::distr::{Alphanumeric, SampleString};
use serde_json::Value as Json;

use crate::fixtures::backup::wait_until_saved;
use crate::fixtures::logbook::write;
use crate::generations::wait_for_log;
use crate::support::cluster::{Cluster, Node};
use crate::support::http::{delete, get, post, put};
use crate::support::secret::{self, create_token};
use crate::support::{WAIT_TIMEOUT, eventually};

/// Sets the key `password` and replaces it. Returns the index and the text of the first value,
/// which no compression changes.
fn leak(node: &Node) -> (u64, String) {
    let leaked = Alphanumeric.sample_string(&mut rand::rng(), 40);
    let index = write(node, &put("/v1/kv/password", leaked.clone()));
    write(node, &put("/v1/kv/password", "rotated"));
    (index, leaked)
}

/// The files of the log are too large for a search without optimisation.
fn has_text(dir: &Path, text: &str) -> bool {
    let grep = Command::new("grep").args(["-rqsF", text]).arg(dir).status();
    grep.unwrap().success()
}

#[test]
fn no_node_keeps_an_erased_value_also_if_it_was_down_or_joins_later() {
    let mut cluster = Cluster::start(3, &["--backup-dir=saved"]);
    wait_until_saved(&cluster, 0);
    let [leader, absent] = [cluster.leader(), cluster.followers()[0]];
    let (index, leaked) = leak(&cluster.nodes[leader]);
    write(&cluster.nodes[leader], &put("/v1/kv/copy", leaked.clone()));
    cluster.wait_all_caught_up();
    wait_until_saved(&cluster, index);
    cluster.nodes[absent].kill();
    assert!(has_text(&cluster.nodes[absent].data_dir, &leaked));

    let node = &cluster.nodes[leader];
    let (_, notes) = node.shell("bitacora erase password --yes", 0);
    assert!(notes.contains("current value of \"copy\""), "{notes}");
    let unfinished = format!("not finished: {}.", cluster.nodes[absent].name);
    assert!(notes.contains(&unfinished), "{notes}");
    write(node, &delete("/v1/kv/copy"));
    node.shell("bitacora erase copy --yes", 0);
    assert!(!has_text(&node.data_dir, &leaked));

    cluster.nodes[absent].start();
    let joiner = cluster.add_joiner(&[leader], &[]);
    cluster.nodes[joiner].start();
    for node in [absent, joiner].map(|at| &cluster.nodes[at]) {
        wait_for_log(node, "values_erased");
    }
    for node in cluster.running() {
        assert!(!has_text(&node.data_dir, &leaked), "{}", node.name);
    }

    let node = &cluster.nodes[cluster.leader()];
    let last = write(node, &put("/v1/kv/last", "1"));
    wait_until_saved(&cluster, last);
    let saved = cluster.path().join("saved");
    for to in index..=last {
        let verify = format!("bitacora backup verify {} --to {to}", saved.display());
        node.shell(&verify, 0);
    }
}

#[test]
fn a_late_retry_gets_its_receipt_and_brings_no_erased_value_into_the_log() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let leaked = Alphanumeric.sample_string(&mut rand::rng(), 40);
    let request = put("/v1/kv/password", leaked.clone()).header("Idempotency-Key", "first");
    let index = write(node, &request);
    write(node, &delete("/v1/kv/password"));
    node.shell("bitacora erase password --yes", 0);

    assert_eq!(write(node, &request), index);
    assert!(!has_text(&node.data_dir, &leaked));
}

#[test]
fn a_dry_run_refuses_an_invalid_idempotency_key_as_its_write_does() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let index = write(node, &put("/v1/kv/k", "1"));
    let undo = post(format!("/v1/log/{index}/undo?dry_run=true"), "");
    for request in [delete("/v1/history/k?dry_run=true"), undo] {
        node.send(&request).expect_status(200);
        node.send(&request.header("Idempotency-Key", "a b"))
            .expect_status(400);
    }
}

#[test]
fn a_discard_cleans_the_log() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let (_, leaked) = leak(node);
    assert!(has_text(&node.data_dir, &leaked));
    let last = write(node, &put("/v1/kv/other", "1"));
    write(node, &delete(format!("/v1/log?until={last}")));
    eventually("no file has the value", WAIT_TIMEOUT, || {
        (!has_text(&node.data_dir, &leaked)).then_some(())
    });
}

#[test]
fn the_journal_loses_only_the_erased_values() {
    let mut cluster = Cluster::unstarted(1, &[]);
    let journal = cluster.path().join("registro.log");
    cluster.set_environment(&[("ARCHIVO_LOG", journal.to_str().unwrap())]);
    cluster.nodes[0].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    write(node, &put("/v1/kv/other", "kept"));
    let (_, leaked) = leak(node);
    let read = || fs::read_to_string(&journal).unwrap_or_default();
    let before = eventually("the journal has all lines", WAIT_TIMEOUT, || {
        Some(read()).filter(|text| text.contains("rotated"))
    });

    node.shell("bitacora erase password --yes", 0);
    write(node, &put("/v1/kv/other", "later"));
    let after = eventually("the journal goes on", WAIT_TIMEOUT, || {
        Some(read()).filter(|text| text.contains("later"))
    });
    assert!(before.contains(&leaked) && !after.contains(&leaked));
    assert_eq!(after.lines().count(), before.lines().count() + 1);
    for (old, new) in before.lines().zip(after.lines()) {
        assert!(old == new || old.contains(&leaked), "{old}\n{new}");
    }
}

#[test]
fn a_restore_repeats_later_removals_unless_it_is_told_not_to() {
    let cluster = Cluster::start_secured(1, &["--backup-dir=saved"], &secret::new());
    let node = &cluster.nodes[0];
    wait_until_saved(&cluster, 0);
    for name in ["revoked", "rotated", "shortened"] {
        create_token(node, name, r#""read":[""],"ttl":"10h""#);
    }
    let (index, _) = leak(node);
    for request in [
        delete("/v1/tokens/revoked"),
        post("/v1/tokens/rotated/rotate", ""),
        post("/v1/tokens/shortened/renew", r#"{"ttl":"1h"}"#),
    ] {
        node.send(&request).expect_status(200);
    }
    let erased = write(node, &delete("/v1/history/password"));
    wait_until_saved(&cluster, erased);

    let saved = cluster.path().join("saved");
    let restore = |dir: &str, options: &str| -> Json {
        let command = format!(
            "bitacora restore {} --to {index} --data-dir {} -o json {options}",
            saved.display(),
            cluster.path().join(dir).display(),
        );
        serde_json::from_str(&node.shell(&command, 0).0).unwrap()
    };
    let repeated = restore("repeated", "");
    assert_eq!(repeated["later"]["left_out"][0], "password");
    assert_eq!(repeated["tokens"], serde_json::json!(["shortened"]));
    let ignored = restore("ignored", "--ignore-later-removals");
    assert_eq!(ignored["keys"], 1);
    assert_eq!(ignored["tokens"].as_array().unwrap().len(), 3);

    let erase = format!("bitacora backup erase {}", saved.display());
    node.shell(&erase, 64);
    eventually("a full backup follows the erasure", WAIT_TIMEOUT, || {
        let (status, _) = node.shell(&format!("{erase} --yes >&2; echo $?"), 0);
        (status.trim() == "0").then_some(())
    });
    eventually("the leader counts no generation", WAIT_TIMEOUT, || {
        let cluster = node.send(&get("/v1/cluster"));
        (cluster.field("generations_before_erasure") == 0).then_some(())
    });
}
