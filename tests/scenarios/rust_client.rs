//! Tests the Rust client as other programs use it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use bitacora_api_types::Outcome;
use bitacora_client::Client;
use serde_json::json;

use crate::fixtures::rust_client::run;
use crate::support;
use support::cluster::{Cluster, Node};
use support::{WAIT_TIMEOUT, eventually};

/// How many writes are done before the leader is killed, and after it.
const WRITES: u64 = 20;

#[test]
fn no_write_is_duplicated_and_no_change_is_missed_when_the_leader_is_killed() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let mut urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
    // The client tries this node first, and watches the keys there.
    urls.rotate_left(leader);
    let written = AtomicU64::new(0);
    let is_killed = AtomicBool::new(false);
    let program = async {
        let kv = Client::new(urls, WAIT_TIMEOUT).unwrap();
        kv.put("ship/name", "Pequod").await.unwrap();
        let mut changes = kv.watch("ship/");
        let name = changes.next().await.unwrap();
        assert_eq!(
            (name.item.key.as_str(), name.item.value.as_deref()),
            ("ship/name", Some("Pequod"))
        );
        let sail = json!({"then": [{"op": "add", "key": "ship/miles"}]});
        let mut left = WRITES;
        while left > 0 {
            left -= u64::from(is_killed.load(Ordering::Relaxed));
            kv.txn(&sail).await.unwrap();
            written.fetch_add(1, Ordering::Relaxed);
        }
        let miles = written.load(Ordering::Relaxed);
        assert_eq!(
            kv.get("ship/miles").await.unwrap(),
            Some(miles.to_string().into())
        );
        for mile in 1..=miles {
            let change = changes.next().await.unwrap();
            assert_eq!(
                (change.op.as_str(), change.item.value),
                ("put", Some(mile.to_string()))
            );
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            eventually("the program writes", WAIT_TIMEOUT, || {
                (written.load(Ordering::Relaxed) >= WRITES).then_some(())
            });
            cluster.nodes[leader].kill();
            is_killed.store(true, Ordering::Relaxed);
        });
        run(program);
    });
}

#[test]
fn an_error_reports_whether_the_write_may_have_been_applied() {
    let mut cluster = Cluster::start(1, &[]);
    let kv = Client::new([cluster.nodes[0].url()], Duration::from_secs(1)).unwrap();
    run(async {
        cluster.nodes[0].pause();
        let error = kv.put("a", "1").await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert!(
            error.to_string().contains("/v1/writes/"),
            "what to do next: {error}"
        );
        cluster.nodes[0].kill();
        let error = kv.put("a", "1").await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
        assert!(
            error.to_string().contains("is a node running there?"),
            "{error}"
        );
    });
}

#[test]
fn a_watch_continues_after_a_restore_and_fails_in_an_unrelated_cluster() {
    let mut cluster = Cluster::start(1, &[]);
    let kv = Client::new([cluster.nodes[0].url()], WAIT_TIMEOUT).unwrap();
    run(async {
        kv.put("k", "first").await.unwrap();
        let mut changes = kv.watch("k");
        changes.next().await.unwrap();

        let node = &mut cluster.nodes[0];
        node.shell("bitacora backup saved", 0);
        node.stop();
        node.wipe();
        let restore = format!(
            "bitacora restore saved --node-id {} --advertise {} --data-dir {}",
            node.name,
            node.url(),
            node.data_dir.display()
        );
        node.shell(&restore, 0);
        node.start();
        cluster.wait_until_ready();
        kv.put("k", "restored").await.unwrap();
        let change = changes.next().await.unwrap();
        assert_eq!(change.item.value.as_deref(), Some("restored"));

        let node = &mut cluster.nodes[0];
        node.stop();
        node.wipe();
        node.start();
        cluster.wait_until_ready();
        let error = changes.next().await.unwrap_err();
        assert!(error.to_string().contains("other_history"), "{error}");
    });
}
