//! Leases and locks.

use serde_json::{Value as Json, json};

use crate::fixtures::leases::{exists, lock_until_timed_out};
use crate::support;
use support::cluster::Cluster;
use support::http::{Response, delete, get, post, put};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, eventually};

#[test]
fn a_key_with_a_ttl_expires_unless_it_is_overwritten() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.send(&put("/v1/kv/kept?ttl=1s", "for now"))
        .expect_status(200);
    node.send(&put("/v1/kv/kept", "for ever"))
        .expect_status(200);
    let index = node
        .send(&put("/v1/kv/session?ttl=1s", "open"))
        .expect_status(200)
        .field("index");
    let item = |key: &str| -> Json {
        let list = node.send(&get(format!("/v1/kv?key={key}&at={index}")));
        list.expect_status(200).json()["items"][0].clone()
    };
    assert!(item("session")["lease"].is_string() && item("kept")["lease"].is_null());
    eventually("the key has expired", WAIT_TIMEOUT, || {
        (!exists(node, "session")).then_some(())
    });
    assert!(exists(node, "kept"));
    let leases = node.send(&get("/v1/leases")).expect_status(200).json();
    assert_eq!(
        leases["leases"],
        json!([]),
        "a lease of a single key ends with the key"
    );
}

#[test]
fn a_request_queues_for_a_lock_and_a_lock_can_have_several_slots() {
    let cluster = Cluster::start_three();
    let [one, two, three] = &cluster.nodes[..] else {
        panic!("three nodes")
    };
    let lock = |more: &str| post(format!("/v1/locks/print/jobs?{more}"), "ana");
    let text = |response: &Response, name: &str| response.field(name).as_str().unwrap().to_owned();
    let token = |response: &Response| response.field("token").as_u64().unwrap();
    let first = one.send(&lock("ttl=10m")).expect_status(200);
    let again = two
        .send(&lock(&format!("lease={}", text(&first, "lease"))))
        .expect_status(200);
    assert_eq!(
        token(&again),
        token(&first),
        "the same lease has the same queue position"
    );
    let retry = lock(&format!("lease={}", text(&first, "lease"))).header("Idempotency-Key", "a");
    assert_eq!(token(&three.send(&retry).expect_status(200)), token(&first));
    let late = lock_until_timed_out(two, &lock("timeout=3s"));
    assert_eq!(late.code(), "lock_held");
    assert!(late.text().contains(&text(&first, "key")), "{late}");
    let second = three.send(&lock("slots=2&ttl=10m")).expect_status(200);
    let queue = || {
        two.send(&get("/v1/locks/print/jobs"))
            .expect_status(200)
            .field("queue")
    };
    let owners = json!([token(&first), token(&second)]);
    eventually("the one that gave up has left", WAIT_TIMEOUT, || {
        let queue = queue();
        let tokens = queue
            .as_array()
            .unwrap()
            .iter()
            .map(|owner| owner["token"].clone());
        (tokens.collect::<Json>() == owners).then_some(())
    });
    assert_eq!(queue()[0]["value"], "ana");
    let code = |slots: &str, wait: &str| {
        let mut lock = command(BITACORA);
        lock.args(["lock", "print/jobs", "--slots", slots, "--wait", wait]);
        lock.args(["--url", &one.url(), "--", "true"])
            .status()
            .unwrap()
            .code()
    };
    assert_eq!(code("2", "0s"), Some(69), "both slots are taken");
    assert_eq!(code("3", "30s"), Some(0), "a third slot is free");

    std::thread::scope(|scope| {
        let third = scope.spawn(|| {
            two.send(&lock("timeout=30s&ttl=10m").timeout(WAIT_TIMEOUT))
                .expect_status(200)
        });
        eventually("it waits", WAIT_TIMEOUT, || {
            (queue().as_array().unwrap().len() == 3).then_some(())
        });
        for owner in [&first, &second] {
            one.send(&delete(format!("/v1/leases/{}", text(owner, "lease"))))
                .expect_status(200);
        }
        assert!(token(&third.join().unwrap()) > token(&second));
    });
    one.send(&lock("lease=77")).expect_status(404);
}
