//! The Rust client.

use std::time::Duration;

use bitacora_api_types::{ErrorCode, LogEvent};
use bitacora_client::{Client, Error};
use serde_json::json;

use crate::fixtures::rust_client::run;
use crate::support;
use support::WAIT_TIMEOUT;
use support::cluster::Cluster;

#[test]
fn a_lock_has_one_owner_until_its_work_is_done() {
    let cluster = Cluster::start(1, &[]);
    let kv = Client::new([cluster.nodes[0].url()], WAIT_TIMEOUT).unwrap();
    let lock = || kv.lock("deploy").unwrap().wait(Duration::ZERO);
    run(async {
        let first = lock().run(async |token| {
            let other = lock().run(async |_| ()).await;
            assert!(
                matches!(&other, Err(Error::Refused { problem, .. }) if problem.code == ErrorCode::LockHeld),
                "{other:?}"
            );
            token
        });
        let first = first.await.unwrap();
        let second = lock().run(async |token| token).await.unwrap();
        assert!(first < second, "the tokens grow: {first}, {second}");
    });
}

#[test]
fn the_log_yields_whole_records_and_a_write_is_undone_once() {
    let cluster = Cluster::start(1, &[]);
    run(async {
        let kv = Client::new([cluster.nodes[0].url()], WAIT_TIMEOUT).unwrap();
        let both =
            json!({"then": [{"key": "app/a", "value": "1"}, {"key": "app/b", "value": "2"}]});
        let wrong = kv.txn(&both).await.unwrap().index;
        kv.put("other", "").await.unwrap();
        let undone = kv.undo(wrong).await.unwrap().index;
        let mut log = kv.log("app/", wrong);
        let mut seen = Vec::new();
        loop {
            match log.next().await.unwrap() {
                LogEvent::Record(it) => seen.push((it.index, it.undoes, it.changes.len())),
                LogEvent::Bookmark(bookmark) if bookmark.index >= undone => break,
                LogEvent::Bookmark(_) => {}
            }
        }
        assert_eq!(seen, [(wrong, None, 2), (undone, Some(wrong), 2)]);
        assert_eq!(kv.get("app/a").await.unwrap(), None);
        let again = kv.undo(wrong).await.unwrap_err();
        assert!(
            matches!(&again, Error::Refused { problem, .. } if problem.code == ErrorCode::UndoRefused),
            "{again}"
        );
    });
}
