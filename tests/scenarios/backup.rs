//! Tests backups from the outside: taken from a follower under load, verified, and restored into a
//! new cluster that other nodes join. Corrupt backups are refused. Two clusters stay separate.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use bitacora_checker::{Action, Operation, Outcome};
use serde_json::Value as Json;

use crate::fixtures::backup::{EXIT_CORRUPT, expect_exit, path, run};
use crate::support;
use support::cluster::{Cluster, Node};
use support::history::scan_keys;
use support::http::{get, post, put};
use support::load::WriteLoad;
use support::{BITACORA, WAIT_TIMEOUT, consistently, eventually, process};

#[test]
fn a_backup_that_is_interrupted_leaves_no_file() {
    // A node that sends only the beginning.
    let node = TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut backup = process::command(BITACORA);
    backup.args(["backup", "--url", &node.local_addr().unwrap().to_string()]);
    let out = dir.path().join("output");
    backup.arg(dir.path().join("state"));
    let mut backup = process::Process::start(backup, &out);
    let (mut connection, _) = node.accept().unwrap();
    connection.read_exact(&mut [0]).unwrap();
    let head = "HTTP/1.1 200 OK\r\nBitacora-Node: node1\r\nContent-Length: 1000000";
    let start = &include_bytes!("../data/formats/backup.bin")[..400];
    connection
        .write_all(&[format!("{head}\r\n\r\n").as_bytes(), start].concat())
        .unwrap();
    let files = || fs::read_dir(dir.path()).unwrap().count();
    eventually("it writes", WAIT_TIMEOUT, || (files() == 2).then_some(()));
    backup.signal(process::Signal::TERM);
    assert_eq!(backup.wait(WAIT_TIMEOUT).code(), Some(143));
    assert_eq!(files(), 1, "only its output is left");
}

#[test]
fn a_reader_of_all_keys_takes_a_backup_from_which_an_empty_node_starts() {
    let mut cluster = Cluster::start_secured(1, &[], &support::secret::new());
    let node = &mut cluster.nodes[0];
    let back_up = |token: &str, file: &str| {
        format!("BITACORA_TOKEN=$(bitacora token create {token}) bitacora backup saved/{file}")
    };
    node.shell(
        "mkdir saved && bitacora put a old && bitacora backup saved/z && bitacora put a new",
        0,
    );
    node.shell(&back_up("app --read a", "refused"), 77);
    node.shell(&back_up("job --read ''", "a"), 0);
    node.kill();
    // As after a crash during a restore.
    fs::rename(
        node.data_dir.join("identity"),
        node.data_dir.join("restoring"),
    )
    .unwrap();
    node.set_flag("--restore-from", "saved");
    for expected in ["new", "later"] {
        node.start();
        eventually("the node is ready", WAIT_TIMEOUT, || {
            node.is_ready().then_some(())
        });
        assert_eq!(node.send(&get("/v1/kv/a")).text(), expected);
        node.send(&put("/v1/kv/a", "later")).expect_status(200);
        node.kill();
        assert!(!node.data_dir.join("restoring").exists());
    }
}

#[test]
fn no_empty_cluster_starts_beside_a_backup_that_a_listing_does_not_show() {
    for (setup, dirs, reason) in [
        (
            "ln -s /unmounted/backup saved/newest",
            ["saved"; 2],
            "this link has no target",
        ),
        ("touch 'saved/backup#1'", ["saved"; 2], "has no good backup"),
        (
            "mkdir own && touch saved/.probe-node2+member",
            ["saved", "own"],
            "node2 does not share the directory",
        ),
        (
            "mkdir own && ln -s saved link",
            ["link", "own"],
            "node2 does not share the directory",
        ),
        ("ln -s link link", ["link", "saved"], "cannot stat link"),
    ] {
        let mut cluster = Cluster::unstarted(2, &[]);
        cluster.nodes[0].shell(&format!("mkdir saved && {setup}"), 0);
        for (node, dir) in cluster.nodes.iter_mut().zip(dirs) {
            node.set_flag("--backup-dir", dir);
            node.set_flag("--restore-from", if dir == "link" { "saved" } else { dir });
            node.start();
        }
        let first = &cluster.nodes[0];
        eventually(reason, WAIT_TIMEOUT, || {
            first.log_text().contains(reason).then_some(())
        });
        assert!(!first.data_dir.join("identity").exists());
    }
}

#[test]
fn a_restore_recognises_the_backup_directory_under_another_path() {
    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().join("saved");
    let link = dir.path().join("link");
    fs::create_dir(&saved).unwrap();
    std::os::unix::fs::symlink(&saved, &link).unwrap();
    let back_up = format!("bitacora put a 1 && bitacora backup {}/old", path(&saved));
    Cluster::start(1, &[]).nodes[0].shell(&back_up, 0);

    for (from, warns) in [(saved.clone(), false), (saved.join("old"), true)] {
        let flags = ["--backup-dir", path(&link), "--restore-from", path(&from)];
        let cluster = Cluster::start(2, &flags);
        assert_eq!(cluster.nodes[1].send(&get("/v1/kv/a")).text(), "1");
        assert_eq!(
            cluster.nodes[0]
                .log_text()
                .contains("ignores any newer backup"),
            warns
        );
    }
    let file = saved.join("old");
    let broken = saved.join("old/directory");
    let cluster = Cluster::start(
        1,
        &["--backup-dir", path(&broken), "--restore-from", path(&file)],
    );
    assert_eq!(cluster.nodes[0].send(&get("/v1/kv/a")).text(), "1");
}

#[test]
fn an_empty_directory_that_all_nodes_share_permits_an_empty_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().join("backups");
    let link = dir.path().join("link");
    fs::create_dir(&backups).unwrap();
    std::os::unix::fs::symlink(&backups, &link).unwrap();
    let flags = [
        "--backup-dir",
        path(&backups),
        "--restore-from",
        path(&link),
    ];
    let cluster = Cluster::start(2, &flags);
    assert!(cluster.nodes[0].log_text().contains("nothing_to_restore"));
}

/// Returns the keys after these writes, up to an index.
fn state_at(writes: &[Operation], upto: u64) -> BTreeMap<String, (String, u64)> {
    let mut state = BTreeMap::new();
    for write in writes {
        let Outcome::Changed { index, .. } = write.outcome else {
            assert_eq!(
                write.outcome,
                Outcome::NotApplied,
                "no fault was injected: {write:?}"
            );
            continue;
        };
        let Action::Change(change) = &write.action else {
            panic!("a read: {write:?}")
        };
        if index > upto {
            continue;
        }
        for (key, value) in change.effects() {
            let newest = state.entry(key.to_owned()).or_insert((String::new(), 0));
            if newest.1 < index {
                *newest = (value.unwrap().to_owned(), index);
            }
        }
    }
    state
}

fn read_state(node: &Node) -> BTreeMap<String, (String, u64)> {
    let items = scan_keys(node, 0).items.into_iter();
    items
        .map(|item| (item.key, (item.value, item.modify_index)))
        .collect()
}

fn cluster_id(node: &Node) -> String {
    let parse_id = |beat: Json| Some(beat["cluster_id"].as_str()?.to_owned());
    eventually("the node reports its cluster id", WAIT_TIMEOUT, || {
        node.try_heartbeat().and_then(parse_id)
    })
}

fn restore(file: &Path, to: &Path, node: &Node) -> Output {
    let url = node.url();
    let to = [
        "--data-dir",
        path(to),
        "--node-id",
        &node.name,
        "--advertise",
        &url,
    ];
    run(&[&["restore", path(file)], &to[..]].concat())
}

#[test]
#[ignore = "slow"]
fn a_backup_of_a_follower_under_load_becomes_a_new_cluster_that_never_mixes_with_the_old_one() {
    let mut cluster = Cluster::start_three();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let load = WriteLoad::start("load", &ports, 4);
    load.wait_for_acks(300, "before the backup");

    // Every write acknowledged before this one has a smaller index.
    let leader = &cluster.nodes[cluster.leader()];
    let mark = leader
        .send(&put("/v1/kv/mark", "x"))
        .expect_status(200)
        .header_u64("bitacora-index")
        .unwrap();
    let follower = &cluster.nodes[cluster.followers()[0]];
    let file = cluster.path().join("backup.bitacora");
    let summary = run(&[
        "backup",
        path(&file),
        "--url",
        &follower.url(),
        "-o",
        "json",
    ]);
    let summary: Json = serde_json::from_str(&expect_exit(&summary, 0).0).unwrap();
    let upto = summary["index"].as_u64().unwrap();
    assert_eq!(summary["node"], follower.name.as_str());
    assert!(upto >= mark, "it ends at {upto}, before {mark}: {summary}");
    assert!(
        summary["current"] == true && summary["staleness_ms"].is_u64(),
        "{summary}"
    );
    load.wait_for_acks(301, "after the backup");
    let writes = load.finish();
    let mut expected = state_at(&writes, upto);
    expected.insert("mark".to_owned(), ("x".to_owned(), mark));
    let is_later =
        |outcome: &Outcome| matches!(outcome, Outcome::Changed { index, .. } if *index > upto);
    let later = writes.iter().filter(|write| is_later(&write.outcome));
    assert!(later.count() >= 300, "writes came after the backup");

    let (stdout, _) = expect_exit(&run(&["backup", "verify", path(&file)]), 0);
    assert!(stdout.contains(&format!("as of index {upto} ")), "{stdout}");

    let new = restore_alongside_old_cluster(&mut cluster, &file, &expected);
    let new_id = cluster_id(&cluster.nodes[0]);

    // The other nodes start with empty disks.
    for node in &mut cluster.nodes[1..] {
        node.kill();
        node.wipe();
    }
    cluster.nodes.truncate(1);
    for _ in 0..2 {
        let position = cluster.add_joiner(&[0], &[]);
        cluster.nodes[position].start();
    }
    // Wait until all nodes are voters before one is stopped: one voter of two is no majority.
    for node in &cluster.nodes[1..] {
        eventually(&format!("{} votes", node.name), WAIT_TIMEOUT, || {
            node.log_text()
                .contains("\"event\":\"promoted\"")
                .then_some(())
        });
    }
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    expected.insert("whose".to_owned(), ("new".to_owned(), new));
    for node in &cluster.nodes {
        assert_eq!(cluster_id(node), new_id);
        assert_eq!(read_state(node), expected, "{}", node.name);
    }
    // The new cluster works without its first node.
    cluster.nodes[0].kill();
    cluster.nodes[1]
        .send(&put("/v1/kv/after?timeout=20s", "all"))
        .expect_status(200);
}

/// Replaces the first machine after it died. A node restored from `file` takes its place, name and
/// URL, while the rest of the old cluster still runs and still expects node1 there. Returns the
/// index of the write to the new cluster.
fn restore_alongside_old_cluster(
    cluster: &mut Cluster,
    file: &Path,
    expected: &BTreeMap<String, (String, u64)>,
) -> u64 {
    let old_id = cluster_id(&cluster.nodes[1]);
    let restored = cluster.path().join("restored");
    cluster.nodes[0].kill();
    let (stdout, _) = expect_exit(&restore(file, &restored, &cluster.nodes[0]), 0);
    assert!(
        stdout.contains(&old_id) && stdout.contains("bitacora serve"),
        "{stdout}"
    );
    cluster.nodes[0].set_data_dir(&restored);
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    eventually("the restored node leads alone", WAIT_TIMEOUT, || {
        let beat = node.try_heartbeat()?;
        (beat["role"] == "leader" && node.is_ready()).then_some(())
    });
    let new_id = cluster_id(node);
    assert_ne!(old_id, new_id);
    assert_eq!(
        read_state(node),
        *expected,
        "what was acknowledged until then, and nothing later"
    );

    // Each cluster continues on its own.
    let new = node.send(&put("/v1/kv/whose", "new")).expect_status(200);
    cluster.nodes[1]
        .send(&put("/v1/kv/whose?timeout=20s", "old"))
        .expect_status(200);
    consistently("the clusters stay apart", Duration::from_secs(2), || {
        let whose = |node: &Node| node.send(&get("/v1/kv/whose?consistency=stale")).text() == "new";
        whose(&cluster.nodes[0])
            && !cluster.nodes[1..].iter().any(whose)
            && cluster_id(&cluster.nodes[0]) == new_id
            && cluster.nodes[1..]
                .iter()
                .all(|node| cluster_id(node) == old_id)
    });
    let refused = cluster.nodes[0].metric("bitacora_peer_messages_refused_total", "wrong_cluster");
    assert!(
        refused > 0.0,
        "the old cluster's messages came and were refused"
    );
    let index = new.header_u64("bitacora-index").unwrap();
    assert!(
        expected.values().all(|(_, old)| *old < index),
        "indexes continue: {new}"
    );
    index
}

#[test]
fn no_restore_reuses_an_index_or_a_lease_of_an_earlier_cluster() {
    let mut cluster = Cluster::start(1, &[]);
    let file = cluster.path().join("backup");
    let directory = cluster.path().to_owned();
    cluster.nodes[0]
        .send(&put("/v1/kv/a", "1"))
        .expect_status(200);
    expect_exit(
        &run(&["backup", path(&file), "--url", &cluster.nodes[0].url()]),
        0,
    );
    let acquire = |node: &Node| {
        let lease = node
            .send(&post("/v1/leases", r#"{"ttl":"60s"}"#))
            .field("lease");
        let lease = lease.as_str().unwrap().to_owned();
        let lock = node
            .send(&post(format!("/v1/locks/job?lease={lease}"), ""))
            .expect_status(200);
        (lease, lock.field("token").as_u64().unwrap())
    };
    let (mut lease, mut token) = acquire(&cluster.nodes[0]);
    for name in ["first", "second"] {
        cluster.nodes[0].kill();
        expect_exit(&restore(&file, &directory.join(name), &cluster.nodes[0]), 0);
        cluster.nodes[0].set_data_dir(&directory.join(name));
        cluster.nodes[0].start();
        cluster.wait_until_ready();
        let node = &cluster.nodes[0];
        let next = acquire(node);
        assert!(
            next.0 > lease && (token + 10_000..1 << 51).contains(&next.1),
            "{next:?}"
        );
        node.send(&post(format!("/v1/leases/{lease}/keepalive"), ""))
            .expect_status(404);
        node.send(&get(format!("/v1/watch?from={}", token + 1)))
            .expect_status(410);
        node.send(&get(format!("/v1/kv/a?at={token}")))
            .expect_status(410);
        (lease, token) = next;
    }
}

#[test]
fn a_restored_node_restarts_and_creates_its_own_snapshots_and_backups() {
    let mut cluster = Cluster::start(1, &[]);
    let first = cluster.path().join("first");
    cluster.nodes[0]
        .send(&put("/v1/kv/a", "1"))
        .expect_status(200);
    expect_exit(
        &run(&["backup", path(&first), "--url", &cluster.nodes[0].url()]),
        0,
    );
    assert_eq!(cluster.nodes[0].stop(), 0);
    let restored = cluster.path().join("restored");
    expect_exit(&restore(&first, &restored, &cluster.nodes[0]), 0);
    expect_exit(&run(&["check", path(&restored)]), 0);
    cluster.nodes[0].set_data_dir(&restored);
    let identity = fs::read(restored.join("identity")).unwrap();
    for round in 2..4 {
        cluster.nodes[0].start();
        cluster.wait_until_ready();
        cluster.nodes[0]
            .send(&put(format!("/v1/kv/round{round}"), "x"))
            .expect_status(200);
        let file = cluster.path().join(format!("round{round}"));
        let summary = run(&[
            "backup",
            path(&file),
            "--url",
            &cluster.nodes[0].url(),
            "-o",
            "json",
        ]);
        let summary: Json = serde_json::from_str(&expect_exit(&summary, 0).0).unwrap();
        assert_eq!(summary["keys"], round, "{summary}");
        cluster.nodes[0].kill();
    }
    expect_exit(&run(&["check", path(&restored)]), 0);

    // A restore writes the identity last. After an interrupted restore the node does not start.
    fs::remove_file(restored.join("identity")).unwrap();
    cluster.nodes[0].start();
    assert_eq!(cluster.nodes[0].wait_for_exit(WAIT_TIMEOUT), EXIT_CORRUPT);
    assert_ne!(fs::read(restored.join("identity")).ok(), Some(identity));
    // A node with only a snapshot does not start either: no other node of a new cluster would have
    // that state.
    fs::remove_dir_all(restored.join("log")).unwrap();
    cluster.nodes[0].start();
    assert_eq!(cluster.nodes[0].wait_for_exit(WAIT_TIMEOUT), EXIT_CORRUPT);
    assert!(
        cluster.nodes[0]
            .log_text()
            .contains("a restore was interrupted")
    );
    assert!(!restored.join("identity").exists() && !restored.join("log").exists());
}

#[test]
#[ignore = "slow"]
fn a_corrupt_backup_is_refused_and_restore_never_touches_a_non_empty_directory() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for key in 0..50 {
        node.send(&put(format!("/v1/kv/key{key}"), format!("value {key}")))
            .expect_status(200);
    }
    let file = cluster.path().join("good");
    expect_exit(&run(&["backup", path(&file), "--url", &node.url()]), 0);
    let good = fs::read(&file).unwrap();
    let bad = cluster.path().join("bad");
    let to = cluster.path().join("restored");
    let refused = |bytes: &[u8], what: &str| {
        fs::write(&bad, bytes).unwrap();
        let (out, err) = expect_exit(&run(&["backup", "verify", path(&bad)]), EXIT_CORRUPT);
        assert!(
            out.is_empty() && err.contains("backup"),
            "{what}: {out}{err}"
        );
        expect_exit(&restore(&bad, &to, node), EXIT_CORRUPT);
        assert!(!to.exists(), "{what}: nothing is left behind");
    };
    for at in (0..good.len()).step_by(good.len() / 23) {
        let mut flipped = good.clone();
        flipped[at] ^= 0x10;
        refused(&flipped, &format!("byte {at} is flipped"));
        refused(&good[..at], &format!("it ends after {at} bytes"));
    }
    refused(&good[..good.len() - 1], "the last byte is missing");
    refused(&[good.as_slice(), b"x"].concat(), "a byte too many");
    refused(b"{\"some\":\"json\"}\n", "something else");
    let (_, err) = expect_exit(
        &run(&["backup", "verify", path(&cluster.path().join("absent"))]),
        1,
    );
    assert!(err.contains("absent"), "{err}");

    // A restore refuses a directory in use, and any directory that is not empty.
    let before = fs::read(node.data_dir.join("identity")).unwrap();
    let (_, err) = expect_exit(&restore(&file, &node.data_dir, node), 1);
    assert!(err.contains("not empty"), "{err}");
    assert_eq!(fs::read(node.data_dir.join("identity")).unwrap(), before);
    fs::create_dir(&to).unwrap();
    fs::write(to.join("notes.txt"), "mine").unwrap();
    expect_exit(&restore(&file, &to, node), 1);
    assert_eq!(fs::read_dir(&to).unwrap().count(), 1, "nothing was added");
    // A backup replaces an existing file only with `--force`.
    let (_, err) = expect_exit(&run(&["backup", path(&bad), "--url", &node.url()]), 1);
    assert!(err.contains("--force"), "{err}");
    expect_exit(
        &run(&["backup", path(&bad), "--force", "--url", &node.url()]),
        0,
    );
    expect_exit(&run(&["backup", "verify", path(&bad)]), 0);
    cluster.nodes[0].kill();
}

#[test]
#[ignore = "slow"]
fn a_backup_that_is_not_read_is_aborted_before_its_old_keys_exceed_the_budget() {
    let cluster = Cluster::start(1, &["--memory-max-bytes", "134217728"]);
    let node = &cluster.nodes[0];
    for prefix in 0..30 {
        node.send(&support::cluster::index_filler(prefix))
            .expect_status(200);
    }
    let mut stream = TcpStream::connect(("127.0.0.1", node.port)).unwrap();
    stream.write_all(&get("/v1/backup").encode()).unwrap();
    stream.read_exact(&mut [0; 1]).unwrap();
    // Large writes would be refused while the backup holds most of this client's share.
    for prefix in 0..30 {
        let delete = format!(r#"{{"then":[{{"op":"delete","prefix":"{prefix}/"}}]}}"#);
        node.send(&post("/v1/txn", delete)).expect_status(200);
    }
    eventually("the backup is aborted", WAIT_TIMEOUT, || {
        node.log_text().contains("backup_aborted").then_some(())
    });
}

#[test]
fn a_backup_ends_when_its_token_is_revoked() {
    let cluster = Cluster::start_secured(1, &[], &support::secret::new());
    let node = &cluster.nodes[0];
    for key in 0..40 {
        node.send(&put(format!("/v1/kv/{key}"), vec![b'v'; 1 << 20]))
            .expect_status(200);
    }
    let token = node
        .send(&post("/v1/tokens", r#"{"name":"a","admin":true}"#))
        .field("token");
    let mut stream = TcpStream::connect(("127.0.0.1", node.port)).unwrap();
    let request = get("/v1/backup")
        .token(token.as_str().unwrap())
        .header("Connection", "close");
    stream.write_all(&request.encode()).unwrap();
    stream.read_exact(&mut [0; 1]).unwrap();
    node.send(&support::http::delete("/v1/tokens/a"))
        .expect_status(200);
    // A poll reads at most 64 KiB, so the whole backup would take longer than ten seconds.
    let mut received = 0;
    eventually("the backup ends", WAIT_TIMEOUT, || {
        let length = stream.read(&mut vec![0; 64 << 10]).unwrap_or_default();
        received += length;
        (length == 0).then_some(())
    });
    assert!(received < 40 << 20, "{received}");
}

#[test]
fn a_truncated_download_fails_verification_and_leaves_no_file() {
    let mut cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    for key in 0..20 {
        node.send(&put(format!("/v1/kv/large{key}"), vec![b'v'; 512 << 10]))
            .expect_status(200);
    }
    let file = cluster.path().join("cut");
    expect_exit(&run(&["backup", path(&file), "--url", &node.url()]), 0);
    let whole = fs::read(&file).unwrap();
    assert!(whole.len() > 10 << 20, "{}", whole.len());
    for part in 0..=10 {
        fs::write(&file, &whole[..(whole.len() - 1) * part / 10]).unwrap();
        expect_exit(&run(&["backup", "verify", path(&file)]), EXIT_CORRUPT);
    }

    // The command fails if the node dies during the backup, even while the output is not being
    // read.
    let url = node.url();
    let mut command = process::command(BITACORA);
    command
        .args(["backup", "-", "--url", &url])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; 64])
        .unwrap();
    cluster.nodes[0].kill();
    expect_exit(&child.wait_with_output().unwrap(), 1);
    // Without any node the command leaves no file, not even a partial one.
    let named = cluster.path().join("named");
    let output = run(&["backup", path(&named), "--url", &url]);
    expect_exit(&output, 1);
    assert!(!named.exists());
    let left = fs::read_dir(cluster.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let left: Vec<_> = left
        .filter(|name| name.to_string_lossy().contains("named"))
        .collect();
    assert_eq!(left, Vec::<std::ffi::OsString>::new());
}

#[test]
fn a_node_without_quorum_serves_only_a_stale_backup_and_marks_it() {
    let mut cluster = Cluster::start_with_fast_elections();
    cluster.nodes[0]
        .send(&put("/v1/kv/a", "1"))
        .expect_status(200);
    cluster.wait_all_caught_up();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let url = cluster.nodes[0].url();
    let file = cluster.path().join("alone");
    let (_, err) = expect_exit(
        &run(&["backup", path(&file), "--url", &url, "--timeout", "5s"]),
        1,
    );
    assert!(err.contains("--stale"), "{err}");
    assert!(!file.exists());
    // The node's last contact counts as current for a while.
    eventually("the node reports the lost contact", WAIT_TIMEOUT, || {
        let summary = run(&[
            "backup",
            path(&file),
            "--force",
            "--stale",
            "--url",
            &url,
            "-o",
            "json",
        ]);
        let (out, err) = expect_exit(&summary, 0);
        let summary: Json = serde_json::from_str(&out).unwrap();
        assert_eq!(summary["keys"], 1, "{summary}");
        (summary["current"] == false && err.contains("no contact")).then_some(())
    });
}
