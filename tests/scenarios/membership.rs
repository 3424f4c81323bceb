//! Tests membership changes with real processes: nodes join, leave, fail and return. No
//! acknowledged write is lost, no node votes under an id that belonged to another disk, and an
//! operator is told what a change would do.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use serde_json::{Value as Json, json};

use crate::fixtures::membership::{
    EXIT_REMOVED, change, members, raft_id, removal, wait_for_voters,
};
use crate::support;
use support::cluster::{Cluster, Node};
use support::history::check_history;
use support::http::{Connection, get, post, put};
use support::load::WriteLoad;
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT, eventually};

const CLIENTS: usize = 32;

/// The number of writes that must be acknowledged between two steps.
const WRITES_BETWEEN_STEPS: u64 = 300;

/// Keeps the whole log, because the test reads all of it at the end.
const KEEP_ALL: [&str; 2] = ["--log-keep-bytes", "1000000000"];

fn voters(cluster: &Cluster) -> Vec<String> {
    let voters = members(cluster)
        .into_iter()
        .filter(|(_, role, _)| role == "voter");
    voters.map(|(name, ..)| name).collect()
}

/// Waits for acknowledged writes under load.
fn wait_for_traffic(load: &WriteLoad, what: &str) {
    load.wait_for_acks(WRITES_BETWEEN_STEPS, what);
}

fn ports(nodes: usize, cluster: &Cluster) -> Vec<u16> {
    (0..nodes)
        .map(|position| cluster.ports.at(position))
        .collect()
}

#[test]
fn a_node_joins_however_the_addresses_are_spelled_also_its_own() {
    let mut cluster = Cluster::start(1, &[]);
    let member = cluster.nodes[0].port;
    let mut names = vec!["node1".to_owned()];
    for (theirs, own) in [
        ("http://localhost:PORT/", "http://127.0.0.1:PORT"),
        ("http://127.0.0.1:PORT", "http://LocalHost:PORT"),
        ("http://LOCALHOST:PORT", "http://127.0.0.1:PORT/"),
    ] {
        let port = cluster.ports.at(cluster.nodes.len());
        let urls = [(own, port), (theirs, member)]
            .map(|(url, port)| url.replace("PORT", &port.to_string()))
            .join(",");
        let new = cluster
            .add_joiner_with_urls(&urls, &["--advertise", &format!("http://localhost:{port}")]);
        cluster.nodes[new].start();
        names.push(cluster.nodes[new].name.clone());
        wait_for_voters(
            &cluster,
            &names.iter().map(String::as_str).collect::<Vec<_>>(),
        );
    }
}

#[test]
fn a_foreign_cluster_at_the_join_address_is_reported_and_not_joined() {
    let foreign = Cluster::start(1, &[]);
    let id = foreign.nodes[0].heartbeat()["cluster_id"]
        .as_str()
        .unwrap()
        .to_owned();
    let url = foreign.nodes[0].url();
    // A member of another cluster stays in that cluster, and reports this.
    let mut cluster = Cluster::start(1, &[]);
    let own = cluster.nodes[0].heartbeat()["cluster_id"].clone();
    assert_eq!(cluster.nodes[0].stop(), 0);
    let serve = |name: &str, data_dir: &Path, more: &[&str]| {
        let mut serve = command(BITACORA);
        let listen = format!("127.0.0.1:{}", cluster.nodes[0].port);
        serve
            .args([
                "serve",
                "--node-id",
                name,
                "--listen",
                &listen,
                "--join",
                &url,
            ])
            .args(more);
        serve.arg("--data-dir").arg(data_dir);
        Process::start(serve, &cluster.path().join("serve.log"))
    };
    let member = serve(&cluster.nodes[0].name, &cluster.nodes[0].data_dir, &[]);
    eventually("it warns of the other cluster", WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(cluster.path().join("serve.log")).ok()?;
        (log.contains("join_elsewhere") && log.contains(&id)).then_some(())
    });
    assert_eq!(cluster.nodes[0].heartbeat()["cluster_id"], own);
    member.kill();

    // A bootstrapping node waits if it finds a cluster that has none of its initial members.
    let peers = format!("lone={}", cluster.nodes[0].url());
    let _lone = serve("lone", &cluster.path().join("lone"), &["--peers", &peers]);
    eventually("it waits and reports why", WAIT_TIMEOUT, || {
        let waiting_for = cluster.nodes[0].try_heartbeat()?["waiting_for"]
            .as_str()?
            .to_owned();
        (waiting_for.contains(&id) && waiting_for.contains("none of them is in this node's peers"))
            .then_some(())
    });
    let members = foreign.nodes[0]
        .send(&get("/v1/cluster"))
        .expect_status(200)
        .json();
    assert_eq!(members["members"].as_array().unwrap().len(), 1, "{members}");
}

#[test]
fn initial_members_stop_joining_a_cluster_whose_last_member_was_wiped_too() {
    let mut cluster = Cluster::start_three();
    let old = cluster.nodes[0].heartbeat()["cluster_id"].clone();
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[..2].iter_mut().for_each(Node::wipe);
    cluster.nodes.iter_mut().for_each(Node::start);
    eventually(
        "both empty nodes join the old cluster",
        WAIT_TIMEOUT,
        || {
            let joins = |node: &Node| {
                let waiting_for = node.try_heartbeat()?["waiting_for"].as_str()?.to_owned();
                waiting_for.contains("joining cluster").then_some(())
            };
            joins(&cluster.nodes[0]).and(joins(&cluster.nodes[1]))
        },
    );
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    cluster.nodes[2].start();
    cluster.wait_until_ready();
    assert_ne!(cluster.nodes[0].heartbeat()["cluster_id"], old);
}

#[test]
fn a_member_with_a_loopback_address_must_get_another_one_before_other_machines_join() {
    let mut cluster = Cluster::start(1, &[]);
    let late = cluster.add_joiner(&[0], &["--advertise", "http://other-machine:5000"]);
    cluster.nodes[late].start();
    eventually(
        "the new node names the member and the option",
        WAIT_TIMEOUT,
        || {
            let waiting_for = cluster.nodes[late].try_heartbeat()?["waiting_for"]
                .as_str()?
                .to_owned();
            waiting_for
                .contains("start node1 again with --advertise")
                .then_some(())
        },
    );
}

#[test]
fn a_node_that_advertises_another_nodes_address_is_refused_with_the_reason() {
    let mut cluster = Cluster::start(1, &[]);
    let name = cluster.nodes[0].name.clone();
    let url = cluster.nodes[0].url();
    let late = cluster.add_joiner(&[0], &["--advertise", &url]);
    cluster.nodes[late].start();
    eventually("the new node names the option to set", WAIT_TIMEOUT, || {
        let waiting_for = cluster.nodes[late].try_heartbeat()?["waiting_for"]
            .as_str()?
            .to_owned();
        let expected = format!("{name} responds at {url}, not node2; start node2 with --advertise");
        waiting_for.contains(&expected).then_some(())
    });
    assert_eq!(members(&cluster).len(), 1);
}

#[test]
#[ignore = "the load needs an optimised binary"]
fn a_wiped_initial_member_rejoins_under_a_new_id() {
    let mut cluster = Cluster::start(3, &KEEP_ALL);
    let load = WriteLoad::start("wiped", &ports(3, &cluster), CLIENTS);
    for lost in [cluster.followers()[0], cluster.leader()] {
        let name = cluster.nodes[lost].name.clone();
        let before = raft_id(&cluster, &name);
        wait_for_traffic(&load, "before a disk is lost");
        cluster.nodes[lost].kill();
        cluster.nodes[lost].wipe();
        wait_for_traffic(&load, "with a disk lost");
        cluster.nodes[lost].start();
        eventually("the new disk votes", WAIT_TIMEOUT, || {
            let leader = cluster.find_leader()?;
            let view = cluster.nodes[leader]
                .try_send(&get("/v1/cluster"))
                .ok()?
                .json();
            let named: Vec<_> = view["members"].as_array()?.clone();
            let named: Vec<_> = named
                .iter()
                .filter(|m| m["name"] == name.as_str())
                .collect();
            (named.len() == 1 && named[0]["raft_id"] != before && named[0]["role"] == "voter")
                .then_some(())
        });
        wait_for_voters(&cluster, &["node1", "node2", "node3"]);
        assert_ne!(
            raft_id(&cluster, &name),
            before,
            "an empty disk never votes under an old id"
        );
        wait_for_traffic(&load, "with the new disk");
    }
    check_history(&cluster, load.finish());
}

#[test]
fn wiped_initial_members_do_not_bootstrap_again_while_other_members_exist() {
    let mut cluster = Cluster::start_with_fast_elections();
    for _ in 0..2 {
        let new = cluster.add_joiner(&[0, 1, 2], &[]);
        cluster.nodes[new].start();
    }
    wait_for_voters(&cluster, &["node1", "node2", "node3", "node4", "node5"]);
    let id = cluster.nodes[4].heartbeat()["cluster_id"]
        .as_str()
        .unwrap()
        .to_owned();
    let others = format!("{},{}", cluster.nodes[3].url(), cluster.nodes[4].url());
    cluster.set_environment(&[("BITACORA_JOIN", &others)]);
    for initial_member in &mut cluster.nodes[..3] {
        initial_member.kill();
        initial_member.wipe();
    }
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    for initial_member in &cluster.nodes[..3] {
        eventually(
            "it knows of the cluster and waits for its majority",
            WAIT_TIMEOUT,
            || {
                let beat = initial_member.try_heartbeat()?;
                let waiting_for = beat["waiting_for"].as_str()?.contains(&id);
                (waiting_for && beat["cluster_id"].is_null()).then_some(())
            },
        );
    }
}

#[test]
#[ignore = "the load needs an optimised binary"]
fn a_cluster_grows_to_five_and_shrinks_to_three_under_load_with_a_crash_in_each_step() {
    let mut cluster = Cluster::start(3, &KEEP_ALL);
    let load = WriteLoad::start("grow", &ports(5, &cluster), CLIENTS);
    let all = ["node1", "node2", "node3", "node4", "node5"];
    for count in [4, 5] {
        wait_for_traffic(&load, "before a node joins");
        let victim = cluster.followers()[0];
        let new = cluster.add_joiner(&[0, 1, 2], &KEEP_ALL);
        cluster.nodes[new].start();
        // While the new node joins, an existing node dies and returns.
        cluster.nodes[victim].kill();
        wait_for_traffic(&load, "with a node missing");
        cluster.nodes[victim].start();
        wait_for_voters(&cluster, &all[..count]);
    }
    // Remove the leader, then its successor, each while another node is down.
    for left in [4, 3] {
        wait_for_traffic(&load, "before a node goes");
        let leader = cluster.leader();
        let name = cluster.nodes[leader].name.clone();
        let running = |at: &usize| cluster.nodes[*at].process.is_some();
        let others: Vec<_> = (0..5).filter(running).filter(|at| *at != leader).collect();
        let victim = others[0];
        cluster.nodes[victim].kill();
        let gone = change(&cluster.nodes[others[1]], &removal(&name, "?timeout=20s"));
        assert_eq!(gone.status, 200, "{gone}");
        wait_for_traffic(&load, "with the leader removed and a node dead");
        assert_eq!(
            cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT),
            EXIT_REMOVED
        );
        cluster.nodes[victim].start();
        eventually("one voter less", WAIT_TIMEOUT, || {
            cluster.find_leader()?;
            (voters(&cluster).len() == left).then_some(())
        });
    }
    wait_for_traffic(&load, "at the end");
    assert_eq!(cluster.running().count(), 3);
    assert!(
        load.acked_by(3) > 0 && load.acked_by(4) > 0,
        "the new nodes took part in the traffic"
    );
    check_history(&cluster, load.finish());
}

#[test]
fn a_change_has_a_dry_run_and_is_refused_if_it_would_lose_quorum() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let dry = change(
        &cluster.nodes[followers[0]],
        &removal(&names[followers[1]], "?dry_run"),
    );
    let dry = dry.expect_status(200).json();
    assert_eq!(
        (&dry["dry_run"], &dry["done"]),
        (&json!(true), &json!(false)),
        "{dry}"
    );
    assert_eq!(
        (&dry["allowed"], &dry["after"]["quorum"]),
        (&json!(true), &json!(2)),
        "{dry}"
    );
    assert_eq!(voters(&cluster).len(), 3, "a dry run changes nothing");

    let unknown = change(&cluster.nodes[leader], &removal("node9", ""));
    assert_eq!(
        (unknown.status, unknown.code().as_str()),
        (404, "member_not_found")
    );
    assert!(unknown.text().contains("node1, node2, node3"), "{unknown}");
    let again = post(format!("/v1/cluster/members/{}/promote", names[0]), "");
    let again = change(&cluster.nodes[leader], &again);
    assert_eq!(
        (again.status, again.code().as_str()),
        (409, "change_refused"),
        "{again}"
    );

    cluster.nodes[followers[1]].kill();
    eventually("the leader misses the node that died", WAIT_TIMEOUT, || {
        let dry_run = removal(&names[followers[0]], "?dry_run");
        (change(&cluster.nodes[leader], &dry_run).field("allowed") == false).then_some(())
    });
    let risky = change(&cluster.nodes[leader], &removal(&names[followers[0]], ""));
    assert_eq!(
        (risky.status, risky.code().as_str()),
        (409, "change_refused"),
        "{risky}"
    );
    assert!(risky.text().contains("writes could stop"), "{risky}");
    assert_eq!(risky.json()["outcome"], json!("not_applied"));
    assert_eq!(voters(&cluster).len(), 3);
    // The dead node may be removed: the two remaining nodes are a majority of two.
    change(&cluster.nodes[leader], &removal(&names[followers[1]], "")).expect_status(200);
    assert_eq!(voters(&cluster).len(), 2);
    let risky = change(&cluster.nodes[leader], &removal(&names[leader], "?dry_run")).json();
    assert!(
        risky["notes"]
            .to_string()
            .contains("transfers leadership first"),
        "{risky}"
    );
}

#[test]
fn a_node_joins_as_a_learner_and_replaces_a_voter_in_one_step() {
    let mut cluster = Cluster::start_three();
    cluster.nodes[0]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    let new = cluster.add_joiner(&[0], &["--join-as", "learner"]);
    cluster.nodes[new].start();
    let leader = cluster.leader();
    eventually("it is a learner and has caught up", WAIT_TIMEOUT, || {
        let learner = members(&cluster)
            .into_iter()
            .find(|member| member.0 == "node4")?;
        let has = cluster.nodes[new].send(&get("/v1/kv/k?consistency=stale"));
        (learner.1 == "learner" && has.status == 200).then_some(())
    });
    assert_eq!(
        voters(&cluster).len(),
        3,
        "an explicit learner is not promoted"
    );

    let old = cluster.nodes[leader].name.clone();
    let replace = format!("/v1/cluster/members/{old}/replace");
    let replace = post(replace, json!({"with": "node4"}).to_string());
    let replaced = change(&cluster.nodes[cluster.followers()[0]], &replace)
        .expect_status(200)
        .json();
    assert_eq!(replaced["done"], json!(true), "{replaced}");
    assert_eq!(
        cluster.nodes[leader].wait_for_exit(WAIT_TIMEOUT),
        EXIT_REMOVED
    );
    assert_eq!(voters(&cluster).len(), 3);
    assert!(voters(&cluster).contains(&"node4".to_owned()) && !voters(&cluster).contains(&old));
}

#[test]
#[ignore = "slow"]
fn a_change_whose_leader_is_killed_in_the_middle_is_finished_by_the_next() {
    let mut cluster = Cluster::start(3, &KEEP_ALL);
    let load = WriteLoad::start("interrupted", &ports(4, &cluster), CLIENTS);
    wait_for_traffic(&load, "before the change");
    let new = cluster.add_joiner(
        &[0, 1, 2],
        &[KEEP_ALL[0], KEEP_ALL[1], "--join-as", "learner"],
    );
    cluster.nodes[new].start();
    eventually(
        "the learner is there and has caught up",
        WAIT_TIMEOUT,
        || {
            let leader = cluster.find_leader()?;
            let view = cluster.nodes[leader]
                .try_send(&get("/v1/cluster"))
                .ok()?
                .json();
            let last = view["members"].as_array()?.last()?.clone();
            (last["role"] == "learner" && last["lag_entries"].as_u64()? < 1000).then_some(())
        },
    );
    let leader = cluster.leader();
    let witness = cluster.followers()[0];
    let paused = cluster.followers()[1];
    // Only a replacement has two steps. Of its new voters, only the leader is reachable.
    cluster.nodes[paused].pause();
    cluster.nodes[new].pause();
    let old = cluster.nodes[witness].name.clone();
    let replace = post(
        format!("/v1/cluster/members/{old}/replace?force&timeout=1s"),
        r#"{"with":"node4"}"#,
    );
    let view = change(&cluster.nodes[leader], &replace);
    assert_eq!(
        (view.status, view.outcome().as_str()),
        (504, "unknown"),
        "{view}"
    );
    eventually("the witness has the joint membership", WAIT_TIMEOUT, || {
        let own = get("/v1/cluster?forward=false");
        let view = cluster.nodes[witness].try_send(&own).ok()?.json();
        let voters = view["members"]
            .as_array()?
            .iter()
            .filter(|m| m["role"] == "voter")
            .count();
        (voters == 4).then_some(())
    });
    cluster.nodes[leader].kill();
    cluster.nodes[paused].resume();
    cluster.nodes[new].resume();
    assert_eq!(
        cluster.nodes[witness].wait_for_exit(WAIT_TIMEOUT),
        EXIT_REMOVED
    );
    assert!(
        cluster
            .nodes
            .iter()
            .any(|node| node.log_text().contains("change_resumed"))
    );
    let names = cluster.nodes.iter().map(|node| node.name.as_str());
    wait_for_voters(
        &cluster,
        &names.filter(|name| *name != old).collect::<Vec<_>>(),
    );
    cluster.nodes[leader].start();
    wait_for_traffic(&load, "after the change");
    check_history(&cluster, load.finish());
}

/// Returns the addresses of the members that the leader gives to clients.
fn urls(cluster: &Cluster) -> Option<Vec<String>> {
    let leader = cluster.find_leader()?;
    let view = cluster.nodes[leader]
        .try_send(&get("/v1/cluster"))
        .ok()?
        .json();
    let url = |member: &Json| member["url"].as_str().map(str::to_owned);
    view["members"].as_array()?.iter().map(url).collect()
}

fn wait_for_updated_addresses(cluster: &Cluster) {
    let expected: Vec<_> = cluster.nodes.iter().map(Node::url).collect();
    eventually("the membership has the new addresses", WAIT_TIMEOUT, || {
        (urls(cluster)? == expected).then_some(())
    });
    cluster.wait_until_ready();
}

#[test]
#[ignore = "slow"]
fn members_restart_at_new_addresses_one_or_all_at_once() {
    let mut cluster = Cluster::start_three();
    cluster.nodes[0]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    let ids = members(&cluster);
    // The first node is started with its new address. The second only listens on a new port.
    for (position, advertises) in [(3, true), (4, false)] {
        let at = cluster.leader();
        let port = cluster.ports.at(position);
        cluster.nodes[at].kill();
        let url = format!("http://127.0.0.1:{port}");
        let flags = ["--advertise", &url];
        let old = cluster.nodes[at].url();
        cluster.nodes[at].move_to(port, if advertises { &flags } else { &[] });
        cluster.nodes[at].set_flag("--moved-from", &old);
        cluster.nodes[at].start();
        wait_for_updated_addresses(&cluster);
    }
    // Restart all nodes with new peers, which are their only way to find each other.
    cluster.nodes.iter_mut().for_each(Node::kill);
    let port = |position: usize| cluster.ports.at(position + 5);
    let peer = |(position, name)| format!("{name}=http://127.0.0.1:{}", port(position));
    let names = ["node1", "node2", "node3"];
    let peers = names
        .into_iter()
        .enumerate()
        .map(peer)
        .collect::<Vec<_>>()
        .join(",");
    let ports: Vec<_> = (0..3).map(port).collect();
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        node.set_flag("--moved-from", &node.url());
        node.move_to(port, &["--peers", &peers]);
        node.start();
    }
    wait_for_updated_addresses(&cluster);
    assert_eq!(
        cluster.nodes[0]
            .send(&get("/v1/kv/k"))
            .expect_status(200)
            .text(),
        "v"
    );
    assert_eq!(members(&cluster), ids, "the ids are unchanged");
}

#[test]
fn a_member_with_a_wrong_advertised_address_suggests_a_fix() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let port = cluster.ports.at(3);
    let node = &mut cluster.nodes[(leader + 1) % 3];
    let old = node.url();
    node.kill();
    node.move_to(port, &["--advertise", &old]);
    node.start();
    for route in ["/readyz", "/v1/cluster/doctor"] {
        eventually(&format!("{route} names the option"), WAIT_TIMEOUT, || {
            let text = node.try_send(&get(route)).ok()?.text();
            text.contains("its own entry in --peers").then_some(())
        });
    }
}

#[test]
fn members_that_advertise_old_addresses_still_elect_a_leader_by_their_peers() {
    let mut cluster = Cluster::start_three();
    let old: Vec<_> = cluster.nodes.iter().map(Node::url).collect();
    cluster.nodes.iter_mut().for_each(Node::kill);
    let ports: Vec<_> = (0..3)
        .map(|position| cluster.ports.at(position + 5))
        .collect();
    let peers: Vec<_> = (1..)
        .zip(&ports)
        .map(|(id, port)| format!("node{id}=http://127.0.0.1:{port}"))
        .collect();
    for ((node, port), old) in cluster.nodes.iter_mut().zip(ports).zip(&old) {
        node.move_to(port, &["--peers", &peers.join(","), "--advertise", old]);
        node.start();
    }
    let write = put("/v1/kv/k?timeout=1s", "v");
    eventually("a leader accepts a write", WAIT_TIMEOUT, || {
        let mut responses = cluster
            .nodes
            .iter()
            .filter_map(|node| node.try_send(&write).ok());
        responses
            .any(|response| response.status == 200)
            .then_some(())
    });
}

#[test]
fn clients_get_the_advertised_client_address() {
    let cluster = Cluster::start(1, &["--advertise-client", "http://public.example"]);
    eventually("the membership has it", WAIT_TIMEOUT, || {
        (urls(&cluster)? == ["http://public.example:80"]).then_some(())
    });
    let view = cluster.nodes[0]
        .send(&get("/v1/cluster"))
        .expect_status(200)
        .json();
    assert_eq!(
        view["members"][0]["peer_url"],
        json!(cluster.nodes[0].url())
    );
}

/// Returns the port of a load balancer. Each connection goes to the port that `target` has then.
fn start_load_balancer(target: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let node = TcpStream::connect(("127.0.0.1", target.load(Ordering::SeqCst)));
            let Ok(node) = node else { continue };
            let halves = [(&client, &node), (&node, &client)];
            for (from, to) in halves.map(|(a, b)| (a.try_clone().unwrap(), b.try_clone().unwrap()))
            {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut &from, &mut &to);
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
        }
    });
    port
}

#[test]
fn the_address_of_a_load_balancer_is_never_taken_for_that_of_a_member() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let ports = [leader, follower].map(|at| cluster.nodes[at].port);
    let target = Arc::new(AtomicU16::new(ports[0]));
    let service = format!("http://127.0.0.1:{}", start_load_balancer(target.clone()));
    // Chance decides which address responds first: try with three new nodes.
    for _ in 0..3 {
        target.store(ports[0], Ordering::SeqCst);
        let new = cluster.add_joiner_with_urls(&service, &["--join-as", "learner"]);
        cluster.nodes[new].start();
        cluster.wait_until_ready();
        target.store(ports[1], Ordering::SeqCst);
        for number in 0..5 {
            let write = put(format!("/v1/kv/{new}/{number}?timeout=5s"), "v");
            cluster.nodes[new].send(&write).expect_status(200);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_restarted_node_does_not_warn_about_its_own_address() {
    let mut cluster = Cluster::start_three();
    let follower = cluster.followers()[0];
    for _ in 0..20 {
        cluster.nodes[follower].kill();
        cluster.nodes[follower].start();
        cluster.wait_until_ready();
    }
    let log = cluster.nodes[follower].log_text();
    assert!(!log.contains("do not find this node"), "{log}");
}

/// The command that checks whether `node` may stop. With slow elections, the leader waits for a
/// silent member longer than the default timeout, and its verdict would race with that timeout.
fn ok_to_stop(node: &Node) -> String {
    format!("bitacora cluster ok-to-stop {} --timeout 60s", node.name)
}

#[test]
fn the_check_before_a_stop_does_not_count_on_a_node_that_has_just_stopped() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let check = ok_to_stop(&cluster.nodes[followers[1]]);
    cluster.nodes[followers[0]].kill();
    let (stdout, _) = cluster.nodes[leader].shell(&check, 1);
    assert!(stdout.starts_with("not ok"), "{stdout}");
}

/// Three nodes that wait long for an unfinished request when they stop.
fn slowly_draining_cluster() -> Cluster {
    Cluster::start(3, &["--drain-timeout", "60s"])
}

/// Returns when the node has begun to stop. It acknowledges entries until the returned request ends.
fn begin_to_stop(node: &mut Node) -> TcpStream {
    let mut unfinished = support::http::connect(node.port).unwrap();
    let request = "PUT /v1/kv/x?timeout=60s HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\nexpect: 100-continue\r\n\r\n";
    std::io::Write::write_all(&mut unfinished, request.as_bytes()).unwrap();
    std::io::Read::read_exact(&mut unfinished, &mut [0; "HTTP/1.1 100".len()]).unwrap();
    node.request_stop();
    eventually("the node is stopping", WAIT_TIMEOUT, || {
        (node.send(&get("/readyz")).status == 503).then_some(())
    });
    unfinished
}

#[test]
fn a_removal_does_not_count_on_a_node_that_is_shutting_down() {
    let mut cluster = slowly_draining_cluster();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let request = removal(&cluster.nodes[followers[1]].name, "");
    let _unfinished = begin_to_stop(&mut cluster.nodes[followers[0]]);
    cluster.nodes[leader].send(&request).expect_status(409);
}

#[test]
fn a_node_that_is_shutting_down_lets_another_one_lead() {
    let mut cluster = slowly_draining_cluster();
    let leader = cluster.leader();
    let followers = cluster.followers();
    // This follower would win: it campaigns first, and has the same log as the other one.
    let hasty = &mut cluster.nodes[followers[0]];
    assert_eq!(hasty.stop(), 0);
    hasty.set_flag("--election-timeout-min", "500ms");
    hasty.set_flag("--election-timeout-max", "1s");
    hasty.start();
    cluster.wait_until_ready();
    let write = put("/v1/kv/k?acks=all", "v");
    cluster.nodes[leader].send(&write).expect_status(200);
    let mut unfinished = begin_to_stop(&mut cluster.nodes[followers[0]]);
    cluster.nodes[leader].pause();
    // From now on, the request waits for a leader.
    std::io::Write::write_all(&mut unfinished, b"its value").unwrap();
    let other = &cluster.nodes[followers[1]];
    eventually("the other follower leads", WAIT_TIMEOUT, || {
        (other.heartbeat()["role"] == "leader").then_some(())
    });
}

#[test]
fn the_check_before_a_stop_does_not_count_on_a_node_that_is_shutting_down() {
    let mut cluster = slowly_draining_cluster();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let check = ok_to_stop(&cluster.nodes[followers[1]]);
    let _unfinished = begin_to_stop(&mut cluster.nodes[followers[0]]);
    let (stdout, _) = cluster.nodes[leader].shell(&check, 1);
    assert!(stdout.starts_with("not ok"), "{stdout}");
}

/// Asks `leader` whether `node` may stop, and does not wait for the verdict.
fn begin_check(leader: &Node, node: &Node) -> Connection {
    let name = &node.name;
    let request = get(format!("/v1/cluster/ok-to-stop?node={name}&timeout=60s"));
    let mut check = Connection::open(leader.port).unwrap();
    check.set_timeout(WAIT_TIMEOUT);
    check.send(&request.encode()).unwrap();
    check
}

#[test]
fn the_check_before_a_stop_does_not_count_on_a_node_that_exits_during_the_check() {
    let mut cluster = Cluster::start(5, &["--drain-timeout", "60s"]);
    let leader = cluster.leader();
    let followers = cluster.followers();
    let unfinished = begin_to_stop(&mut cluster.nodes[followers[0]]);
    // The check waits for this node.
    cluster.nodes[followers[1]].pause();
    let mut check = begin_check(&cluster.nodes[leader], &cluster.nodes[followers[2]]);
    // The stopping node responds once more after the check has begun.
    let write = put("/v1/kv/k?acks=4&timeout=30s", "v");
    cluster.nodes[leader].send(&write).expect_status(200);
    drop(unfinished);
    let verdict = check.read_response("GET").unwrap().expect_status(200);
    assert_eq!(verdict.field("ok"), false, "{verdict}");
}

#[test]
fn a_node_that_hangs_does_not_use_up_the_timeout_of_the_check_before_a_stop() {
    let flags = [
        "--enable-faults",
        "--heartbeat-interval=2s",
        "--election-timeout-min=6s",
        "--election-timeout-max=8s",
    ];
    let mut cluster = Cluster::start(3, &flags);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    // A round of the poll takes time.
    let fault = r#"{"kind":"slow-peer","for":"5m","delay":"20ms"}"#;
    cluster.nodes[leader]
        .send(&post("/v1/faults", fault))
        .expect_status(200);
    cluster.nodes[follower].pause();
    let name = &cluster.nodes[follower].name;
    // Less than the three heartbeats for which a check otherwise waits for all members.
    let check = get(format!("/v1/cluster/ok-to-stop?node={name}&timeout=5s"));
    let verdict = cluster.nodes[leader].send(&check).expect_status(200);
    assert_eq!(verdict.field("ok"), true, "{verdict}");
}

#[test]
fn the_check_before_a_stop_waits_for_a_slow_follower_that_the_successor_needs() {
    let cluster = Cluster::start(5, &["--enable-faults"]);
    let leader = &cluster.nodes[cluster.leader()];
    let followers = cluster.followers();
    let follower = |position: usize| &cluster.nodes[followers[position]];
    let cut = json!({ "kind": "disconnect", "for": "10m", "peer": follower(1).name });
    follower(0)
        .send(&post("/v1/faults", cut.to_string()))
        .expect_status(200);
    // A round trip takes longer than the three heartbeats for which a check waits for all members.
    let slow = json!({ "kind": "slow-peer", "for": "10m", "peer": leader.name, "delay": "200ms" });
    follower(2)
        .send(&post("/v1/faults", slow.to_string()))
        .expect_status(200);
    leader.shell(&ok_to_stop(leader), 0);
}

#[test]
fn the_check_before_a_stop_does_not_count_on_a_leader_that_is_shutting_down() {
    let mut cluster = Cluster::start(5, &[]);
    let leader = cluster.leader();
    let followers = cluster.followers();
    // The leader waits for this node before it chooses a successor.
    cluster.nodes[followers[0]].pause();
    cluster.nodes[leader].request_stop();
    eventually("the leader is stopping", WAIT_TIMEOUT, || {
        let log = cluster.nodes[leader].log_text();
        log.contains("the node is stopping").then_some(())
    });
    let other = &cluster.nodes[followers[1]];
    let view = other.send(&get("/v1/cluster")).json();
    if view["view"] == "leader" && view["leader"] == cluster.nodes[leader].name.as_str() {
        assert!(view.to_string().contains("stopping"), "{view}");
    }
    let (stdout, _) = other.shell(&ok_to_stop(other), 1);
    assert!(stdout.starts_with("not ok"), "{stdout}");
}

/// The chart runs this check with the new secret, before the upgrade that gives it to the nodes.
#[test]
fn the_check_for_scaling_does_not_block_the_upgrade_that_secures_a_cluster() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let script = format!(
        "bitacora secret new --file new.secret && bitacora secret ca new.secret > new.ca && \
         BITACORA_CA_FILE=new.ca bitacora cluster ok-to-scale node1 --url https://127.0.0.1:{}",
        node.port
    );
    let (_, stderr) = node.shell(&script, 0);
    assert!(stderr.contains("plain HTTP"), "{stderr}");
}

#[test]
fn the_checks_for_deployments_refuse_to_lose_a_voter_also_with_a_wrong_secret() {
    let cluster = Cluster::start_secured(1, &[], &support::secret::new());
    let node = &cluster.nodes[0];
    node.shell("bitacora cluster ok-to-scale node1 node2", 0);
    assert!(
        node.shell("bitacora cluster ok-to-scale node2", 1)
            .0
            .contains("missing: node1")
    );
    assert!(
        node.shell("bitacora cluster ok-to-stop", 1)
            .0
            .contains("0 of 1 voters")
    );
    node.shell("bitacora secret new --file other", 0);
    let check = format!(
        "bitacora cluster ok-to-scale node2 --url https://127.0.0.1:{}",
        node.port
    );
    node.shell(&format!("BITACORA_CLUSTER_SECRET_FILE=other {check}"), 1);
}
