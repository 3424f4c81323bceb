//! Tests leases: keys that are removed when their client sends no more keep-alives.

use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::fixtures::leases::exists;
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{delete, get, post, put, send_request};
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT, consistently, eventually};

fn grant(node: &Node, ttl: &str) -> String {
    let granted = node
        .send(&post("/v1/leases", json!({"ttl": ttl}).to_string()))
        .expect_status(200);
    granted.field("lease").as_str().unwrap().to_owned()
}

/// The entry that removed the key.
fn removed_at(node: &Node, key: &str) -> u64 {
    let history = node
        .send(&get(format!("/v1/history/{key}")))
        .expect_status(200)
        .json();
    let newest = &history["changes"][0];
    assert_eq!(newest["op"], "delete", "{history}");
    newest["index"].as_u64().unwrap()
}

#[test]
fn the_keys_of_a_lease_live_while_it_is_renewed_and_expire_together() {
    let cluster = Cluster::start_three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let lease = grant(follower, "5s");
    for key in ["worker/1", "worker/2"] {
        follower
            .send(&put(format!("/v1/kv/{key}?lease={lease}"), "here"))
            .expect_status(200);
    }
    let info = follower
        .send(&get(format!("/v1/leases/{lease}")))
        .expect_status(200)
        .json();
    assert_eq!(
        info["keys"],
        json!([{"key": "worker/1"}, {"key": "worker/2"}])
    );
    let list = leader.send(&get("/v1/leases")).expect_status(200).json();
    assert_eq!(
        (&list["leases"][0]["lease"], &list["leases"][0]["ttl_ms"]),
        (&json!(lease), &json!(5000))
    );
    consistently("the client is alive", Duration::from_secs(7), || {
        let alive = follower
            .send(&post(format!("/v1/leases/{lease}/keepalive"), ""))
            .expect_status(200);
        alive.field("remaining_ms") == 5000 && exists(leader, "worker/1")
    });
    eventually("the client is gone", WAIT_TIMEOUT, || {
        (!exists(leader, "worker/2")).then_some(())
    });
    assert_eq!(
        removed_at(leader, "worker/1"),
        removed_at(leader, "worker/2")
    );
    for gone in [
        get(format!("/v1/leases/{lease}")),
        post(format!("/v1/leases/{lease}/keepalive"), ""),
        delete(format!("/v1/leases/{lease}")),
        put(format!("/v1/kv/late?lease={lease}"), "x"),
    ] {
        assert_eq!(
            follower.send(&gone).expect_status(404).code(),
            "lease_not_found"
        );
    }
}

#[test]
#[ignore = "slow"]
fn slow_writes_do_not_extend_leases_that_expire_together() {
    let cluster = Cluster::start(1, &["--enable-faults"]);
    let node = &cluster.nodes[0];
    let grant = |lease: u64| {
        let key = format!("worker/{lease}");
        let lease = format!("{lease:016x}");
        let put = json!({"op": "put", "key": key, "value": "", "lease": lease});
        [json!({"op": "grant", "lease": lease, "ttl": "10s"}), put]
    };
    let then: Vec<_> = (1..=600).flat_map(grant).collect();
    node.send(&post("/v1/txn", json!({ "then": then }).to_string()))
        .expect_status(200);
    let slow = json!({"kind": "slow-disk", "for": "2m", "delay": "1500ms"});
    node.send(&post("/v1/faults", slow.to_string()))
        .expect_status(200);
    eventually("all leases have expired", WAIT_TIMEOUT, || {
        let left = node.send(&get("/v1/leases")).expect_status(200).json();
        (left["leases"] == json!([])).then_some(())
    });
    let expired_ms = |lease: u64| {
        let history = node
            .send(&get(format!("/v1/history/worker/{lease}")))
            .expect_status(200)
            .json();
        history["changes"][0]["time_ms"].as_u64().unwrap()
    };
    let expired_ms: Vec<_> = (1..=600).step_by(50).map(expired_ms).collect();
    let first = expired_ms.iter().min().unwrap();
    let last = expired_ms.iter().max().unwrap();
    assert!(first < last, "they expired in one entry");
    assert!(
        last - first < 10_000,
        "the last ones got their TTL twice: {first} to {last}"
    );
}

#[test]
fn a_new_leader_resets_each_lease_to_its_full_ttl() {
    let mut cluster = Cluster::start_three();
    let before = cluster.leader();
    let lease = grant(&cluster.nodes[before], "20s");
    cluster.nodes[before]
        .send(&put(format!("/v1/kv/k?lease={lease}"), "v"))
        .expect_status(200);
    let left = |node: &Node| {
        let info = node.try_send(&get(format!("/v1/leases/{lease}"))).ok()?;
        (info.status == 200).then(|| info.field("remaining_ms").as_u64().unwrap())
    };
    eventually("some time has passed", WAIT_TIMEOUT, || {
        left(&cluster.nodes[before]).filter(|left| *left < 17_000)
    });
    cluster.nodes[before].kill();
    let next = cluster
        .followers()
        .into_iter()
        .chain([0, 1, 2])
        .find(|at| *at != before)
        .unwrap();
    let now = eventually("another node leads", WAIT_TIMEOUT, || {
        left(&cluster.nodes[next])
    });
    assert!(now > 17_000, "{now} ms are left");
    cluster.nodes[next]
        .send(&delete(format!("/v1/leases/{lease}")))
        .expect_status(200);
    assert!(!exists(&cluster.nodes[next], "k"));
}

#[test]
fn a_lease_survives_quorum_loss() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let lease = grant(&cluster.nodes[leader], "2s");
    let keep_alive = |timeout: &str| {
        post(
            format!("/v1/leases/{lease}/keepalive?timeout={timeout}"),
            "",
        )
        .timeout(WAIT_TIMEOUT)
    };
    for follower in &followers {
        cluster.nodes[*follower].pause();
    }
    // The leader waits for a majority during this time, which is longer than that of the lease.
    let unconfirmed = cluster.nodes[leader].send(&keep_alive("3s"));
    assert_ne!(unconfirmed.status, 200, "{unconfirmed}");
    for follower in &followers {
        cluster.nodes[*follower].resume();
    }
    cluster.nodes[leader]
        .send(&keep_alive("20s"))
        .expect_status(200);
}

#[test]
fn a_lock_has_one_owner_at_a_time_and_is_released_when_the_owner_dies() {
    let cluster = Cluster::start_three();
    let urls = cluster
        .nodes
        .iter()
        .map(Node::url)
        .collect::<Vec<_>>()
        .join(",");
    let log = cluster.path().join("owners");
    let lock = |script: &str| {
        let mut lock = command(BITACORA);
        lock.args([
            "lock", "deploy", "--ttl", "5s", "--url", &urls, "--", "sh", "-c", script,
        ]);
        lock.env("OWNERS", &log);
        Process::start(lock, &cluster.path().join("lock.out"))
    };
    let owners = || std::fs::read_to_string(&log).unwrap_or_default();
    let first = lock("echo $BITACORA_LOCK_TOKEN >>$OWNERS; exec sleep 100");
    eventually("the first one owns it", WAIT_TIMEOUT, || {
        owners().ends_with('\n').then_some(())
    });
    // A key of somebody else below the name does not count.
    cluster.nodes[0]
        .send(&put("/v1/kv/deploy/notes", "not a client in line"))
        .expect_status(200);
    let mut others = [3, 4].map(|code| {
        lock(&format!(
            "echo $BITACORA_LOCK_TOKEN >>$OWNERS; sleep 0.2; echo {code} >>$OWNERS; exit {code}"
        ))
    });
    eventually("both wait", WAIT_TIMEOUT, || {
        let line = cluster.nodes[0]
            .send(&get("/v1/kv?prefix=deploy/"))
            .expect_status(200);
        (line.field("count") == 4).then_some(())
    });
    assert_eq!(owners().lines().count(), 1);
    let no_wait = [
        "lock", "deploy", "--wait", "0s", "--url", &urls, "--", "true",
    ];
    assert_eq!(
        command(BITACORA).args(no_wait).status().unwrap().code(),
        Some(69)
    );
    first.kill();
    let codes = others
        .each_mut()
        .map(|other| other.wait(WAIT_TIMEOUT).code());
    assert_eq!(codes, [Some(3), Some(4)]);
    let output: Vec<u64> = owners().lines().map(|line| line.parse().unwrap()).collect();
    let [first, second, one, third, other] = output[..] else {
        panic!("{output:?}")
    };
    assert!(
        first < second && second < third,
        "the tokens grow: {output:?}"
    );
    assert!(
        one != other && one < 5 && other < 5,
        "one after the other: {output:?}"
    );
    assert_eq!(
        cluster.nodes[0]
            .send(&get("/v1/leases"))
            .expect_status(200)
            .json()["leases"],
        json!([])
    );
}

#[test]
fn a_command_is_killed_when_its_lock_is_lost() {
    let mut cluster = Cluster::start(1, &[]);
    let log = cluster.path().join("lock.out");
    let mut lock = command(BITACORA);
    lock.args([
        "lock",
        "deploy",
        "--ttl",
        "2s",
        "--url",
        &cluster.nodes[0].url(),
        "--",
    ]);
    lock.args(["sh", "-c", "echo it runs; exec sleep 100"]);
    let mut lock = Process::start(lock, &log);
    let output = || std::fs::read_to_string(&log).unwrap();
    eventually("the command runs", WAIT_TIMEOUT, || {
        output().contains("it runs").then_some(())
    });
    cluster.nodes[0].pause();
    assert_eq!(lock.wait(WAIT_TIMEOUT).code(), Some(69));
    assert!(
        output().contains("the lock is lost, so the command was killed"),
        "{}",
        output()
    );
}

#[test]
fn a_command_that_outlives_its_lock_fails() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let log = cluster.path().join("lock.out");
    let end = cluster.path().join("end");
    let mut lock = command(BITACORA);
    lock.args([
        "lock",
        "deploy",
        "--ttl",
        "60s",
        "--url",
        &node.url(),
        "--",
        "sh",
        "-c",
    ]);
    lock.arg("echo it runs; until [ -e \"$END\" ]; do sleep 0.1; done")
        .env("END", &end);
    let mut lock = Process::start(lock, &log);
    let output = || std::fs::read_to_string(&log).unwrap();
    eventually("the command runs", WAIT_TIMEOUT, || {
        output().contains("it runs").then_some(())
    });
    let leases = node
        .send(&get("/v1/leases"))
        .expect_status(200)
        .field("leases");
    let lease = leases[0]["lease"].as_str().unwrap();
    node.send(&delete(format!("/v1/leases/{lease}")))
        .expect_status(200);
    std::fs::write(&end, "").unwrap();
    assert_eq!(lock.wait(WAIT_TIMEOUT).code(), Some(69), "{}", output());
}

/// Waits until `count` clients are queued. The first of them holds the lock.
fn wait_for_queue_length(node: &Node, count: usize) {
    eventually("the queue has the expected length", WAIT_TIMEOUT, || {
        let queue = node.try_send(&get("/v1/locks/deploy")).ok()?;
        let queue = (queue.status == 200).then(|| queue.field("queue"))?;
        (queue.as_array()?.len() == count).then_some(())
    });
}

fn lease_path(client: &Json) -> String {
    format!("/v1/leases/{}", client["lease"].as_str().unwrap())
}

#[test]
fn a_lock_waiter_does_not_delay_shutdown() {
    let mut cluster = Cluster::start_three();
    let [other, follower] = cluster.followers()[..] else {
        panic!("two followers")
    };
    cluster.nodes[other]
        .send(&post("/v1/locks/deploy?ttl=60s", "first"))
        .expect_status(200);
    for stopping in [follower, cluster.leader()] {
        let port = cluster.nodes[stopping].port;
        let lock_request =
            post("/v1/locks/deploy?ttl=60s&timeout=60s", "second").timeout(WAIT_TIMEOUT);
        let second = std::thread::spawn(move || send_request(port, &lock_request).unwrap());
        wait_for_queue_length(&cluster.nodes[other], 2);
        assert_eq!(cluster.nodes[stopping].stop(), 0);
        let response = second.join().unwrap();
        assert_eq!(
            (response.status, response.code().as_str()),
            (503, "shutting_down"),
            "{response}"
        );
        wait_for_queue_length(&cluster.nodes[other], 1);
        cluster.nodes[stopping].start();
        cluster.wait_all_caught_up();
    }
}

#[test]
fn a_waiter_keeps_the_ttl_that_it_has_asked_for() {
    let cluster = Cluster::start_three();
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    let first = leader.send(&post("/v1/locks/deploy?ttl=1h", "first"));
    let first = lease_path(&first.expect_status(200).json());
    let lock = post("/v1/locks/deploy?ttl=20s&timeout=60s", "second").timeout(WAIT_TIMEOUT);

    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| follower.send(&lock));
        wait_for_queue_length(leader, 2);
        let queue = leader.send(&get("/v1/locks/deploy")).field("queue");
        let second = get(lease_path(&queue[1]));
        let mut before_ms = u64::MAX;
        eventually("a keep-alive restores the TTL", WAIT_TIMEOUT, || {
            let lease = leader.send(&second).expect_status(200);
            let remaining_ms = lease.field("remaining_ms").as_u64().unwrap();
            let is_restored = remaining_ms > before_ms.max(15_000);
            before_ms = remaining_ms;
            is_restored.then_some(())
        });

        leader.send(&delete(first)).expect_status(200);
        waiter.join().unwrap().expect_status(200);
    });
}

#[test]
#[ignore = "slow"]
fn a_follower_that_lags_keeps_the_lease_of_its_waiter_alive() {
    // A read gives up after the longest election timeout, which is less than the delay.
    let timers = [
        "--election-timeout-min",
        "2s",
        "--election-timeout-max",
        "4s",
    ];
    let cluster = Cluster::start(3, &[&timers[..], &["--enable-faults"]].concat());
    let leader = &cluster.nodes[cluster.leader()];
    let follower = &cluster.nodes[cluster.followers()[0]];
    let fault = r#"{"kind":"slow-disk","delay":"5s","for":"5m"}"#;
    follower.send(&post("/v1/faults", fault)).expect_status(200);
    let lock = post("/v1/locks/deploy?ttl=3s&timeout=60s", "x").timeout(WAIT_TIMEOUT);
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| follower.send(&lock));
        wait_for_queue_length(leader, 1);
        // The follower is still behind this write when it confirms the client's turn.
        leader.send(&put("/v1/kv/later", "")).expect_status(200);
        waiter.join().unwrap().expect_status(200);
    });
}

#[test]
fn a_waiter_keeps_its_position_when_the_leader_dies() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let lock = post("/v1/locks/deploy?ttl=1h&timeout=60s", "x").timeout(WAIT_TIMEOUT);
    let first = cluster.nodes[leader].send(&lock).expect_status(200);
    let port = cluster.nodes[follower].port;
    let waiter = std::thread::spawn(move || send_request(port, &lock).unwrap());
    wait_for_queue_length(&cluster.nodes[follower], 2);
    let queue = cluster.nodes[follower]
        .send(&get("/v1/locks/deploy"))
        .field("queue");

    cluster.nodes[leader].kill();
    let leader = &cluster.nodes[cluster.leader()];
    let release = format!("/v1/leases/{}", first.field("lease").as_str().unwrap());
    leader.send(&delete(release)).expect_status(200);
    let second = waiter.join().unwrap().expect_status(200);
    assert_eq!(second.field("token"), queue[1]["token"]);
}

#[test]
#[ignore = "slow"]
fn a_waiter_leaves_the_queue_when_its_node_dies_or_its_key_is_deleted() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let dying = cluster.followers()[0];
    cluster.nodes[leader]
        .send(&post("/v1/locks/deploy?ttl=1h", "first"))
        .expect_status(200);
    let lock_request = post("/v1/locks/deploy?ttl=10s&timeout=60s", "second").timeout(WAIT_TIMEOUT);
    let port = cluster.nodes[leader].port;
    let second = std::thread::spawn({
        let lock_request = lock_request.clone();
        move || send_request(port, &lock_request).unwrap()
    });
    wait_for_queue_length(&cluster.nodes[leader], 2);
    let queue = cluster.nodes[leader]
        .send(&get("/v1/locks/deploy"))
        .expect_status(200)
        .field("queue");
    let key = queue[1]["key"].as_str().unwrap();
    cluster.nodes[leader]
        .send(&delete(format!("/v1/kv/{key}")))
        .expect_status(200);
    assert_eq!(
        second.join().unwrap().expect_status(404).code(),
        "lease_not_found"
    );

    let port = cluster.nodes[dying].port;
    let third = std::thread::spawn(move || send_request(port, &lock_request));
    wait_for_queue_length(&cluster.nodes[leader], 2);
    cluster.nodes[dying].kill();
    assert!(third.join().unwrap().is_err());
    wait_for_queue_length(&cluster.nodes[leader], 1);
}

#[test]
fn invalid_lease_requests_are_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let keys_and_leases = || {
        let read = |path: &str| node.send(&get(path)).expect_status(200);
        [
            read("/v1/kv").field("items"),
            read("/v1/leases").field("leases"),
        ]
    };
    let before = keys_and_leases();
    for (request, reason) in [
        (
            put("/v1/kv/k?ttl=10ms", "v"),
            "ttl: must be from 1s to 365 days",
        ),
        (
            put("/v1/kv/k?ttl=1s&lease=1", "v"),
            "use lease or ttl, not both",
        ),
        (put("/v1/kv/k?lease=0", "v"), "is not the id of a lease"),
        (
            post("/v1/leases", r#"{"ttl":10}"#),
            "the body must look like",
        ),
        (get("/v1/leases/x"), "is not the id of a lease"),
    ] {
        let response = node.send(&request).expect_status(400);
        assert!(response.text().contains(reason), "{response}");
    }
    assert_eq!(keys_and_leases(), before);
    let known = r#"{"ttl":"10s","lease":"a"}"#;
    assert_eq!(
        node.send(&post("/v1/leases", known))
            .expect_status(200)
            .field("lease"),
        "000000000000000a"
    );
    node.send(&post("/v1/leases", known)).expect_status(409);
    node.send(&get("/v1/leases/%61")).expect_status(200);
    node.send(&delete("/v1/leases/%61")).expect_status(200);
    assert_eq!(
        node.send(&delete("/v1/leases/%61"))
            .expect_status(404)
            .code(),
        "lease_not_found"
    );
}

#[test]
fn a_lease_expires_although_leadership_moves_more_often_than_its_ttl() {
    let cluster = Cluster::start_three();
    let node = &cluster.nodes[0];
    let [abandoned, renewed] = ["abandoned", "renewed"].map(|key| {
        let lease = grant(node, "5s");
        node.send(&put(format!("/v1/kv/{key}?lease={lease}"), ""))
            .expect_status(200);
        lease
    });
    // One leader stays for a fifth of the TTL, and the next one hands over at once.
    for transfers in 0.. {
        assert!(transfers < 20, "each leader has reset the TTL");
        if node.send(&get(format!("/v1/leases/{abandoned}"))).status == 404 {
            break;
        }
        consistently("the other lease lives", Duration::from_secs(1), || {
            node.send(&post(format!("/v1/leases/{renewed}/keepalive"), ""))
                .status
                == 200
        });
        for _ in 0..2 {
            node.send(&post("/v1/cluster/transfer", ""))
                .expect_status(200);
        }
    }
    assert!(!exists(node, "abandoned") && exists(node, "renewed"));
}
