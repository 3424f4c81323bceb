//! Tests leases: keys that are removed when their client sends no more keep-alives.

use std::time::Duration;

use bitacora_os::process::{Termination, send};
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{Request, Response, ask, delete, get, post, put};
use support::process::{Process, command};
use support::{BITACORA, SOON, eventually, throughout};

fn grant(node: &Node, ttl: &str) -> String {
    let granted = node.ask(&post("/v1/leases", json!({"ttl": ttl}).to_string())).expect(200);
    granted.member("lease").as_str().unwrap().to_owned()
}

fn exists(node: &Node, key: &str) -> bool {
    match node.ask(&get(format!("/v1/kv/{key}"))).status {
        200 => true,
        404 => false,
        other => panic!("status {other}"),
    }
}

/// The entry that removed the key.
fn removed_at(node: &Node, key: &str) -> u64 {
    let history = node.ask(&get(format!("/v1/history/{key}"))).expect(200).json();
    let newest = &history["changes"][0];
    assert_eq!(newest["op"], "delete", "{history}");
    newest["index"].as_u64().unwrap()
}

#[test]
fn the_keys_of_a_lease_live_as_long_as_its_client_and_end_together() {
    let cluster = Cluster::three();
    let [leader, follower] =
        [cluster.leader(), cluster.followers()[0]].map(|at| &cluster.nodes[at]);
    let lease = grant(follower, "2s");
    for key in ["worker/1", "worker/2"] {
        follower.ask(&put(format!("/v1/kv/{key}?lease={lease}"), "here")).expect(200);
    }
    let told = follower.ask(&get(format!("/v1/leases/{lease}"))).expect(200).json();
    assert_eq!(told["keys"], json!([{"key": "worker/1"}, {"key": "worker/2"}]));
    let list = leader.ask(&get("/v1/leases")).expect(200).json();
    assert_eq!(
        (&list["leases"][0]["lease"], &list["leases"][0]["ttl_ms"]),
        (&json!(lease), &json!(2000))
    );
    throughout("the client is alive", Duration::from_secs(5), || {
        let alive = follower.ask(&post(format!("/v1/leases/{lease}/keepalive"), "")).expect(200);
        alive.member("left_ms") == 2000 && exists(leader, "worker/1")
    });
    eventually("the client is gone", SOON, || (!exists(leader, "worker/2")).then_some(()));
    assert_eq!(removed_at(leader, "worker/1"), removed_at(leader, "worker/2"));
    for gone in [
        get(format!("/v1/leases/{lease}")),
        post(format!("/v1/leases/{lease}/keepalive"), ""),
        delete(format!("/v1/leases/{lease}")),
        put(format!("/v1/kv/late?lease={lease}"), "x"),
    ] {
        assert_eq!(follower.ask(&gone).expect(404).code(), "lease_not_found");
    }
}

#[test]
fn leases_that_end_together_get_no_more_time_when_each_write_takes_more_than_a_second() {
    let cluster = Cluster::start(1, &["--enable-faults"]);
    let node = &cluster.nodes[0];
    let grant = |lease: u64| {
        let (lease, key) = (format!("{lease:016x}"), format!("worker/{lease}"));
        let put = json!({"op": "put", "key": key, "value": "", "lease": lease});
        [json!({"op": "grant", "lease": lease, "ttl": "10s"}), put]
    };
    let then: Vec<_> = (1..=600).flat_map(grant).collect();
    node.ask(&post("/v1/txn", json!({ "then": then }).to_string())).expect(200);
    let slow = json!({"kind": "slow-disk", "for": "2m", "delay": "1500ms"});
    node.ask(&post("/v1/faults", slow.to_string())).expect(200);
    eventually("all leases have expired", SOON, || {
        let left = node.ask(&get("/v1/leases")).expect(200).json();
        (left["leases"] == json!([])).then_some(())
    });
    let ended_ms = |lease: u64| {
        let history = node.ask(&get(format!("/v1/history/worker/{lease}"))).expect(200).json();
        history["changes"][0]["time_ms"].as_u64().unwrap()
    };
    let ended_ms: Vec<_> = (1..=600).step_by(50).map(ended_ms).collect();
    let (first, last) = (ended_ms.iter().min().unwrap(), ended_ms.iter().max().unwrap());
    assert!(first < last, "they expired in one entry");
    assert!(last - first < 10_000, "the last ones got their TTL twice: {first} to {last}");
}

#[test]
fn a_new_leader_gives_each_lease_its_full_time_again() {
    let mut cluster = Cluster::three();
    let before = cluster.leader();
    let lease = grant(&cluster.nodes[before], "20s");
    cluster.nodes[before].ask(&put(format!("/v1/kv/k?lease={lease}"), "v")).expect(200);
    let left = |node: &Node| {
        let told = node.try_ask(&get(format!("/v1/leases/{lease}"))).ok()?;
        (told.status == 200).then(|| told.member("left_ms").as_u64().unwrap())
    };
    eventually("some time has passed", SOON, || {
        left(&cluster.nodes[before]).filter(|left| *left < 17_000)
    });
    cluster.nodes[before].kill();
    let next = cluster.followers().into_iter().chain([0, 1, 2]).find(|at| *at != before).unwrap();
    let now = eventually("another node leads", SOON, || left(&cluster.nodes[next]));
    assert!(now > 17_000, "{now} ms are left");
    cluster.nodes[next].ask(&delete(format!("/v1/leases/{lease}"))).expect(200);
    assert!(!exists(&cluster.nodes[next], "k"));
}

#[test]
fn a_lease_outlives_a_time_without_a_majority() {
    let mut cluster = Cluster::three();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let lease = grant(&cluster.nodes[leader], "2s");
    let keep_alive = |timeout: &str| {
        post(format!("/v1/leases/{lease}/keepalive?timeout={timeout}"), "").within(SOON)
    };
    for follower in &followers {
        cluster.nodes[*follower].pause();
    }
    // The leader waits for a majority during this time, which is longer than that of the lease.
    let unheard = cluster.nodes[leader].ask(&keep_alive("3s"));
    assert_ne!(unheard.status, 200, "{unheard}");
    for follower in &followers {
        cluster.nodes[*follower].resume();
    }
    cluster.nodes[leader].ask(&keep_alive("20s")).expect(200);
}

#[test]
fn a_key_with_a_ttl_ends_unless_it_is_set_again() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    node.ask(&put("/v1/kv/session?ttl=1s", "open")).expect(200);
    node.ask(&put("/v1/kv/kept?ttl=1s", "for now")).expect(200);
    node.ask(&put("/v1/kv/kept", "for ever")).expect(200);
    let item = |key: &str| -> Json {
        node.ask(&get(format!("/v1/kv?key={key}"))).expect(200).json()["items"][0].clone()
    };
    assert!(item("session")["lease"].is_string() && item("kept")["lease"].is_null());
    eventually("the key has expired", SOON, || (!exists(node, "session")).then_some(()));
    assert!(exists(node, "kept"));
    let leases = node.ask(&get("/v1/leases")).expect(200).json();
    assert_eq!(leases["leases"], json!([]), "a lease of a single key ends with the key");
}

#[test]
fn a_lock_has_one_owner_at_a_time_and_goes_on_when_the_owner_dies() {
    let cluster = Cluster::three();
    let (urls, log) = (
        cluster.nodes.iter().map(Node::url).collect::<Vec<_>>().join(","),
        cluster.path().join("owners"),
    );
    let lock = |script: &str| {
        let mut lock = command(BITACORA);
        lock.args(["lock", "deploy", "--ttl", "5s", "--url", &urls, "--", "sh", "-c", script]);
        lock.env("OWNERS", &log);
        Process::start(lock, &cluster.path().join("lock.out"))
    };
    let owners = || std::fs::read_to_string(&log).unwrap_or_default();
    let first = lock("echo $BITACORA_LOCK_TOKEN >>$OWNERS; echo $$ >$OWNERS.pid; exec sleep 100");
    let pid = eventually("the first one owns it", SOON, || {
        std::fs::read_to_string(log.with_extension("pid")).ok()?.trim().parse().ok()
    });
    // A key of somebody else below the name does not count.
    cluster.nodes[0].ask(&put("/v1/kv/deploy/notes", "not a client in line")).expect(200);
    let mut others = [3, 4].map(|code| {
        lock(&format!(
            "echo $BITACORA_LOCK_TOKEN >>$OWNERS; sleep 0.2; echo {code} >>$OWNERS; exit {code}"
        ))
    });
    eventually("both wait", SOON, || {
        let line = cluster.nodes[0].ask(&get("/v1/kv?prefix=deploy/")).expect(200);
        (line.member("count") == 4).then_some(())
    });
    assert_eq!(owners().lines().count(), 1);
    let hurried = ["lock", "deploy", "--wait", "0s", "--url", &urls, "--", "true"];
    assert_eq!(command(BITACORA).args(hurried).status().unwrap().code(), Some(69));
    // The machine dies.
    first.kill();
    send(pid, Termination::Kill).unwrap();
    let codes = others.each_mut().map(|other| other.wait(SOON).code());
    assert_eq!(codes, [Some(3), Some(4)]);
    let said: Vec<u64> = owners().lines().map(|line| line.parse().unwrap()).collect();
    let [first, second, one, third, other] = said[..] else { panic!("{said:?}") };
    assert!(first < second && second < third, "the tokens grow: {said:?}");
    assert!(one != other && one < 5 && other < 5, "one after the other: {said:?}");
    assert_eq!(cluster.nodes[0].ask(&get("/v1/leases")).expect(200).json()["leases"], json!([]));
}

#[test]
fn a_command_is_killed_when_its_lock_is_lost() {
    let mut cluster = Cluster::start(1, &[]);
    let log = cluster.path().join("lock.out");
    let mut lock = command(BITACORA);
    lock.args(["lock", "deploy", "--ttl", "2s", "--url", &cluster.nodes[0].url(), "--"]);
    lock.args(["sh", "-c", "echo it runs; exec sleep 100"]);
    let mut lock = Process::start(lock, &log);
    let said = || std::fs::read_to_string(&log).unwrap();
    eventually("the command runs", SOON, || said().contains("it runs").then_some(()));
    cluster.nodes[0].pause();
    assert_eq!(lock.wait(SOON).code(), Some(69));
    assert!(said().contains("the lock is lost, so the command was killed"), "{}", said());
}

#[test]
fn a_command_that_ends_after_its_lock_is_no_success() {
    let cluster = Cluster::start(1, &[]);
    let (node, log, end) =
        (&cluster.nodes[0], cluster.path().join("lock.out"), cluster.path().join("end"));
    let mut lock = command(BITACORA);
    lock.args(["lock", "deploy", "--ttl", "60s", "--url", &node.url(), "--", "sh", "-c"]);
    lock.arg("echo it runs; until [ -e \"$END\" ]; do sleep 0.1; done").env("END", &end);
    let mut lock = Process::start(lock, &log);
    let said = || std::fs::read_to_string(&log).unwrap();
    eventually("the command runs", SOON, || said().contains("it runs").then_some(()));
    let leases = node.ask(&get("/v1/leases")).expect(200).member("leases");
    let lease = leases[0]["lease"].as_str().unwrap();
    node.ask(&delete(format!("/v1/leases/{lease}"))).expect(200);
    std::fs::write(&end, "").unwrap();
    assert_eq!(lock.wait(SOON).code(), Some(69), "{}", said());
}

#[test]
fn one_request_waits_in_line_for_a_lock_and_some_locks_have_several_places() {
    let cluster = Cluster::three();
    let [one, two, three] = &cluster.nodes[..] else { panic!("three nodes") };
    let lock = |more: &str| post(format!("/v1/locks/print/jobs?{more}"), "ana");
    let text = |response: &Response, name: &str| response.member(name).as_str().unwrap().to_owned();
    let token = |response: &Response| response.member("token").as_u64().unwrap();
    let first = one.ask(&lock("ttl=30s")).expect(200);
    let again = two.ask(&lock(&format!("lease={}", text(&first, "lease")))).expect(200);
    assert_eq!(token(&again), token(&first), "the same lease has the same queue position");
    let retry = lock(&format!("lease={}", text(&first, "lease"))).header("Idempotency-Key", "a");
    assert_eq!(token(&three.ask(&retry).expect(200)), token(&first));
    let late = in_vain(two, &lock("timeout=3s"));
    assert_eq!(late.code(), "lock_taken");
    assert!(late.text().contains(&text(&first, "key")), "{late}");
    let second = three.ask(&lock("slots=2&ttl=30s")).expect(200);
    let line = || two.ask(&get("/v1/locks/print/jobs")).expect(200).member("line");
    let owners = json!([token(&first), token(&second)]);
    eventually("the one that gave up has left", SOON, || {
        let line = line();
        let tokens = line.as_array().unwrap().iter().map(|it| it["token"].clone());
        (tokens.collect::<Json>() == owners).then_some(())
    });
    assert_eq!(line()[0]["value"], "ana");
    let code = |slots: &str, wait: &str| {
        let mut lock = command(BITACORA);
        lock.args(["lock", "print/jobs", "--slots", slots, "--wait", wait]);
        lock.args(["--url", &one.url(), "--", "true"]).status().unwrap().code()
    };
    assert_eq!(code("2", "0s"), Some(69), "both slots are taken");
    assert_eq!(code("3", "30s"), Some(0), "a third slot is free");

    std::thread::scope(|scope| {
        let third = scope.spawn(|| two.ask(&lock("timeout=30s&ttl=30s").within(SOON)).expect(200));
        eventually("it waits", SOON, || (line().as_array().unwrap().len() == 3).then_some(()));
        for owner in [&first, &second] {
            one.ask(&delete(format!("/v1/leases/{}", text(owner, "lease")))).expect(200);
        }
        assert!(token(&third.join().unwrap()) > token(&second));
    });
    one.ask(&lock("lease=77")).expect(404);
}

/// Waits until `count` clients are queued. The first of them holds the lock.
fn stand_in_line(node: &Node, count: usize) {
    eventually("the queue has the expected length", SOON, || {
        let line = node.try_ask(&get("/v1/locks/deploy")).ok()?;
        let line = (line.status == 200).then(|| line.member("line"))?;
        (line.as_array()?.len() == count).then_some(())
    });
}

/// Retries a lock request until it times out in the queue. On a busy machine, it may time out
/// before it is queued.
fn in_vain(node: &Node, wish: &Request) -> Response {
    let ask = || Some(node.ask(wish)).filter(|answer| answer.status == 409);
    eventually("the request times out in the queue", SOON, ask)
}

#[test]
fn a_client_in_line_does_not_hold_up_a_node_that_stops() {
    let mut cluster = Cluster::three();
    let [other, follower] = cluster.followers()[..] else { panic!("two followers") };
    cluster.nodes[other].ask(&post("/v1/locks/deploy?ttl=60s", "first")).expect(200);
    for stopping in [follower, cluster.leader()] {
        let port = cluster.nodes[stopping].port;
        let wish = post("/v1/locks/deploy?ttl=60s&timeout=60s", "second").within(SOON);
        let second = std::thread::spawn(move || ask(port, &wish).unwrap());
        stand_in_line(&cluster.nodes[other], 2);
        assert_eq!(cluster.nodes[stopping].stop(), 0);
        let answer = second.join().unwrap();
        assert_eq!((answer.status, answer.code().as_str()), (503, "shutting_down"), "{answer}");
        stand_in_line(&cluster.nodes[other], 1);
        cluster.nodes[stopping].start();
        cluster.wait_all_caught_up();
    }
}

#[test]
fn a_late_copy_of_a_request_takes_no_client_out_of_the_line() {
    let cluster = Cluster::three();
    let leader = &cluster.nodes[cluster.leader()];
    let lock = |more: &str| post(format!("/v1/locks/deploy?{more}"), "x").within(SOON);
    let first = leader.ask(&lock("ttl=60s")).expect(200).member("lease");
    // A follower sends the lease that it has chosen for its client.
    let forwarded = |timeout: &str| {
        let request = lock(&format!("lease=77&ttl=60s&timeout={timeout}"));
        request.header("Bitacora-Forwarded", "node9")
    };
    std::thread::scope(|scope| {
        let second = scope.spawn(|| leader.ask(&forwarded("60s")));
        stand_in_line(leader, 2);
        assert_eq!(in_vain(leader, &forwarded("300ms")).code(), "lock_taken");
        let first = first.as_str().unwrap();
        leader.ask(&delete(format!("/v1/leases/{first}"))).expect(200);
        assert_eq!(second.join().unwrap().expect(200).member("lease"), "0000000000000077");
    });
}

#[test]
fn a_client_leaves_the_line_when_its_node_dies_or_its_key_is_deleted() {
    let mut cluster = Cluster::three();
    let leader = cluster.leader();
    let dying = cluster.followers()[0];
    cluster.nodes[leader].ask(&post("/v1/locks/deploy?ttl=1h", "first")).expect(200);
    let wish = post("/v1/locks/deploy?ttl=1h&timeout=60s", "second").within(SOON);
    let port = cluster.nodes[leader].port;
    let second = std::thread::spawn({
        let wish = wish.clone();
        move || ask(port, &wish).unwrap()
    });
    stand_in_line(&cluster.nodes[leader], 2);
    let line = cluster.nodes[leader].ask(&get("/v1/locks/deploy")).expect(200).member("line");
    let key = line[1]["key"].as_str().unwrap();
    cluster.nodes[leader].ask(&delete(format!("/v1/kv/{key}"))).expect(200);
    assert_eq!(second.join().unwrap().expect(404).code(), "lease_not_found");

    let port = cluster.nodes[dying].port;
    let third = std::thread::spawn(move || ask(port, &wish));
    stand_in_line(&cluster.nodes[leader], 2);
    cluster.nodes[dying].kill();
    assert!(third.join().unwrap().is_err());
    stand_in_line(&cluster.nodes[leader], 1);
}

#[test]
fn what_is_no_lease_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let keys_and_leases = || {
        let read = |path: &str| node.ask(&get(path)).expect(200);
        [read("/v1/kv").member("items"), read("/v1/leases").member("leases")]
    };
    let before = keys_and_leases();
    for (request, why) in [
        (put("/v1/kv/k?ttl=10ms", "v"), "ttl: must be from 1s to 365 days"),
        (put("/v1/kv/k?ttl=1s&lease=1", "v"), "use lease or ttl, not both"),
        (put("/v1/kv/k?lease=0", "v"), "is not the id of a lease"),
        (post("/v1/leases", r#"{"ttl":10}"#), "the body must look like"),
        (get("/v1/leases/x"), "is not the id of a lease"),
    ] {
        let said = node.ask(&request).expect(400);
        assert!(said.text().contains(why), "{said}");
    }
    assert_eq!(keys_and_leases(), before);
    let known = r#"{"ttl":"10s","lease":"a"}"#;
    assert_eq!(
        node.ask(&post("/v1/leases", known)).expect(200).member("lease"),
        "000000000000000a"
    );
    node.ask(&post("/v1/leases", known)).expect(409);
    node.ask(&get("/v1/leases/%61")).expect(200);
    node.ask(&delete("/v1/leases/%61")).expect(200);
    assert_eq!(node.ask(&delete("/v1/leases/%61")).expect(404).code(), "lease_not_found");
}
