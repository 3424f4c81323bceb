//! Tests `GET /metrics` of real nodes: every documented row, and what changes when a node dies.

use crate::fixtures::metrics::{
    exported_names, per_peer_names, send_all_request_kinds, text, value, wait_until_above,
};
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::put;
use support::{WAIT_TIMEOUT, eventually};

fn has_peers(node: &Node) -> bool {
    text(node).contains("peer=\"")
}

#[test]
fn requests_are_counted_on_the_node_that_receives_them() {
    let cluster = Cluster::start_three();
    send_all_request_kinds(&cluster, 1);
    let leader = &cluster.nodes[cluster.leader()];
    // The value is current at each scrape: the previous scrape used CPU time, too.
    let cpu: Vec<f64> = (0..5)
        .map(|_| leader.metric("process_cpu_seconds_total", ""))
        .collect();
    assert!(cpu.is_sorted_by(|one, next| one < next), "{cpu:?}");
    let metric = |name, label| value(leader, name, label);
    for node in &cluster.nodes {
        let metric = |name, label| value(node, name, label);
        assert_eq!(metric("writes_total", "op=\"put\",result=\"ok\""), 1.0);
        assert_eq!(
            metric("writes_total", "op=\"put\",result=\"rejected\""),
            1.0
        );
        assert_eq!(metric("writes_total", "op=\"delete\",result=\"ok\""), 1.0);
        assert_eq!(
            metric(
                "reads_total",
                "consistency=\"linearizable\",result=\"not_found\""
            ),
            1.0
        );
        assert!(metric("read_barrier_duration_seconds_count", "") >= 3.0);
    }
    assert_eq!(metric("proposals_pending", ""), 0.0);
    assert!(metric("http_received_bytes_total", "") > 1000.0);
    assert!(metric("http_sent_bytes_total", "") > 1000.0);
    assert_eq!(metric("cluster_members", "role=\"voter\""), 3.0);
    assert_eq!(metric("cluster_quorum_size", ""), 2.0);
    let me = format!("node_id=\"{}\"", leader.name);
    assert_eq!(value(leader, "cluster_info", &me), 1.0);
    assert!(metric("applied_entries_total", "") >= 9.0);
    wait_until_above(leader, "storage_size_bytes", "component=\"log\"", 0.0);
    assert!(metric("disk_free_bytes", "") > 0.0);
    assert_eq!(metric("raft_state", "state=\"leader\""), 1.0);
    assert_eq!(metric("raft_state", ""), 1.0, "one state at a time");
    assert_eq!(metric("raft_elections_total", "result=\"won\""), 1.0);
    assert!(metric("raft_leader_start_timestamp_seconds", "") > 1.6e9);
    assert_eq!(metric("raft_leaderless_seconds", ""), 0.0);
    assert_eq!(metric("config_heartbeat_interval_seconds", ""), 0.1);
    assert!(metric("log_events_total", "level=\"info\"") >= 1.0);
    for position in cluster.followers() {
        let node = &cluster.nodes[position];
        assert!(value(node, "forwarded_requests_total", "result=\"ok\"") >= 4.0);
        assert!(value(node, "read_staleness_seconds_count", "") >= 1.0);
    }

    let mut tail = support::http::JsonStream::follow_log(leader.port, 1, false).unwrap();
    let _first = tail.next(WAIT_TIMEOUT).unwrap();
    assert_eq!(metric("log_tails", ""), 1.0);
    drop(tail);
    let ended = || {
        // The node notices the closed connection only when it sends the next entry.
        leader.send(&put("/v1/kv/more", "x")).expect_status(200);
        (metric("log_tails", "") == 0.0).then_some(())
    };
    eventually("the tail has ended", WAIT_TIMEOUT, ended);
}

#[test]
#[ignore = "slow"]
fn write_phases_add_up_to_the_write_duration() {
    let cluster = Cluster::start_three();
    let leader = &cluster.nodes[cluster.leader()];
    for n in 0..200 {
        leader
            .send(&put(format!("/v1/kv/k{}", n % 10), "value"))
            .expect_status(200);
    }
    let phases = ["queue", "log", "replicate", "apply", "respond"];
    for phase in phases {
        let label = format!("phase=\"{phase}\"");
        assert_eq!(
            value(leader, "write_phase_duration_seconds_count", &label),
            200.0,
            "{phase}"
        );
    }
    let sum = value(leader, "write_phase_duration_seconds_sum", "");
    let whole = value(leader, "write_duration_seconds_sum", "op=\"put\"");
    // The time between two phases is short, but the machine may pause in that moment.
    let between = whole - sum;
    assert!(
        sum <= whole && between < (whole * 0.2).max(0.1),
        "phases {sum} s, writes {whole} s"
    );
    let log = value(leader, "write_phase_duration_seconds_sum", "phase=\"log\"");
    assert!(log > 0.0, "a disk takes time");
}

#[test]
fn a_dead_follower_is_visible_in_the_leaders_metrics() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    cluster.nodes[leader]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    let peer = format!("peer=\"{}\"", cluster.nodes[follower].name);
    let failed = |node: &Node| {
        let all = value(node, "replication_acks_total", &peer);
        all - value(
            node,
            "replication_acks_total",
            &format!("{peer},result=\"success\""),
        )
    };
    let metric = |node: &Node, name| value(node, name, &peer);
    let (missed, before) = {
        let node = &cluster.nodes[leader];
        (metric(node, "heartbeat_misses_total"), failed(node))
    };
    cluster.nodes[follower].kill();
    let node = &cluster.nodes[leader];
    node.send(&put("/v1/kv/k", vec![b'x'; 10_000]))
        .expect_status(200);
    wait_until_above(node, "heartbeat_misses_total", &peer, missed);
    eventually("an acknowledgement fails", WAIT_TIMEOUT, || {
        (failed(node) > before).then_some(())
    });
    wait_until_above(node, "replication_lag_entries", &peer, 0.0);
    wait_until_above(node, "replication_lag_seconds", &peer, 0.5);
    cluster.nodes[follower].start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[leader];
    eventually("it has caught up", WAIT_TIMEOUT, || {
        (metric(node, "replication_lag_entries") == 0.0).then_some(())
    });
    assert_eq!(metric(node, "replication_lag_seconds"), 0.0);
}

/// Waits until the leader counts as many entries for each follower as that one has applied.
fn wait_for_true_acks(cluster: &Cluster) {
    eventually("the acks are the entries", WAIT_TIMEOUT, || {
        let leader = &cluster.nodes[cluster.leader()];
        let is_true = |position: usize| {
            let follower = &cluster.nodes[position];
            let peer = format!("peer=\"{}\"", follower.name);
            let entries = value(follower, "raft_applied_index", "") + 1.0;
            value(leader, "replication_acked_entries_total", &peer) == entries
        };
        cluster.followers().into_iter().all(is_true).then_some(())
    });
}

#[test]
fn the_acks_of_a_follower_are_its_entries_whichever_node_has_led() {
    let mut cluster = Cluster::start_three();
    let write = |cluster: &Cluster, count| {
        for _ in 0..count {
            cluster.nodes[cluster.leader()]
                .send(&put("/v1/kv/k?timeout=20s", "v").timeout(WAIT_TIMEOUT))
                .expect_status(200);
        }
        cluster.wait_all_caught_up();
    };
    write(&cluster, 40);
    wait_for_true_acks(&cluster);

    let old = cluster.leader();
    cluster.nodes[old].kill();
    write(&cluster, 3);
    cluster.nodes[old].start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();
    wait_for_true_acks(&cluster);

    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    cluster.wait_until_ready();
    write(&cluster, 1);
    wait_for_true_acks(&cluster);
}

#[test]
fn followers_count_missed_heartbeats_and_a_resumed_leader_exports_no_peers() {
    let mut cluster = Cluster::start_with_fast_elections();
    let old = cluster.leader();
    let followers = cluster.followers();
    eventually("the leader shows its peers", WAIT_TIMEOUT, || {
        has_peers(&cluster.nodes[old]).then_some(())
    });
    let missed = |position: usize| {
        value(
            &cluster.nodes[position],
            "leader_heartbeat_misses_total",
            "",
        )
    };
    let before: Vec<f64> = followers.iter().map(|&position| missed(position)).collect();
    for &position in &followers {
        let node = &cluster.nodes[position];
        wait_until_above(node, "leader_heartbeats_received_total", "", 3.0);
        wait_until_above(node, "leader_heartbeat_gap_seconds_count", "", 2.0);
        assert!(!has_peers(node), "{} follows", node.name);
    }
    cluster.nodes[old].pause();
    let new = cluster.leader();
    for (&position, before) in followers.iter().zip(before) {
        wait_until_above(
            &cluster.nodes[position],
            "leader_heartbeat_misses_total",
            "",
            before,
        );
        // The first period without a leader was at the start of the cluster.
        wait_until_above(
            &cluster.nodes[position],
            "raft_election_duration_seconds_count",
            "",
            1.0,
        );
        let lost = value(
            &cluster.nodes[position],
            "raft_election_duration_seconds_sum",
            "",
        );
        assert!(lost > 1.0, "an election waits at least 1.5 s, not {lost} s");
    }
    eventually("the new one shows its peers", WAIT_TIMEOUT, || {
        let exported_names = exported_names(&text(&cluster.nodes[new]));
        exported_names
            .is_superset(&per_peer_names(true))
            .then_some(())
    });
    assert_eq!(value(&cluster.nodes[new], "raft_is_leader", ""), 1.0);
    cluster.nodes[old].resume();
    eventually("it follows now", WAIT_TIMEOUT, || {
        (!has_peers(&cluster.nodes[old])).then_some(())
    });
    cluster.wait_until_ready();
}

#[test]
fn a_deposed_leader_hides_its_peers() {
    let mut cluster = Cluster::start_with_fast_elections();
    let old = cluster.leader();
    eventually("the leader shows its peers", WAIT_TIMEOUT, || {
        has_peers(&cluster.nodes[old]).then_some(())
    });
    cluster.nodes[old].pause();
    let others = |position: &usize| *position != old;
    eventually("another one leads", WAIT_TIMEOUT, || {
        let leads =
            |position: &usize| value(&cluster.nodes[*position], "raft_is_leader", "") == 1.0;
        (0..3).filter(others).find(leads)
    });
    cluster.nodes[old].resume();
    eventually("it steps down", WAIT_TIMEOUT, || {
        (value(&cluster.nodes[old], "raft_is_leader", "") == 0.0).then_some(())
    });
    let node = &cluster.nodes[old];
    eventually("its peers are hidden", WAIT_TIMEOUT, || {
        (!has_peers(node)).then_some(())
    });
    assert_eq!(value(node, "raft_leader_start_timestamp_seconds", ""), 0.0);
}

#[test]
fn a_node_without_quorum_reports_its_leaderless_time() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let followers = cluster.followers();
    cluster.nodes[leader].kill();
    cluster.nodes[followers[0]].kill();
    let left = &cluster.nodes[followers[1]];
    eventually("it has no leader", WAIT_TIMEOUT, || {
        (value(left, "raft_has_leader", "") == 0.0).then_some(())
    });
    wait_until_above(left, "raft_leaderless_seconds", "", 0.5);
}

#[test]
fn a_snapshot_is_counted_measured_and_dated() {
    let cluster = Cluster::start(1, &["--snapshot-entries", "100"]);
    let node = &cluster.nodes[0];
    assert_eq!(value(node, "snapshot_timestamp_seconds", ""), 0.0);
    for n in 0..150 {
        node.send(&put(format!("/v1/kv/k{n}"), "value"))
            .expect_status(200);
    }
    wait_until_above(node, "snapshots_total", "op=\"create\",result=\"ok\"", 0.0);
    wait_until_above(
        node,
        "snapshot_duration_seconds_count",
        "op=\"create\"",
        0.0,
    );
    wait_until_above(node, "snapshot_size_bytes", "", 0.0);
    wait_until_above(node, "snapshot_timestamp_seconds", "", 1.6e9);
    wait_until_above(node, "storage_size_bytes", "component=\"checkpoint\"", 0.0);
}

#[test]
fn a_leader_without_quorum_reports_no_leader() {
    let mut cluster = Cluster::start_with_fast_elections();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let has_leader = |node: &Node| value(node, "raft_has_leader", "") > 0.0;
    eventually("the leader has a quorum", WAIT_TIMEOUT, || {
        has_leader(&cluster.nodes[leader]).then_some(())
    });
    for follower in &followers {
        cluster.nodes[*follower].pause();
    }
    let alone = &cluster.nodes[leader];
    eventually("it has lost its quorum", WAIT_TIMEOUT, || {
        (!has_leader(alone)).then_some(())
    });
    eventually("its time without a leader grows", WAIT_TIMEOUT, || {
        (value(alone, "raft_leaderless_seconds", "") > 0.5).then_some(())
    });
    for follower in &followers {
        cluster.nodes[*follower].resume();
    }
    for node in &cluster.nodes {
        eventually("all have a leader again", WAIT_TIMEOUT, || {
            let alone = value(node, "raft_leaderless_seconds", "");
            (has_leader(node) && alone == 0.0).then_some(())
        });
    }
}

#[test]
fn only_messages_with_entries_count_as_replication() {
    let cluster = Cluster::start_three();
    let leads = cluster.leader();
    let leader = &cluster.nodes[leads];
    let counts = |position: usize| {
        let follower = &cluster.nodes[position];
        let peer = format!("peer=\"{}\"", follower.name);
        [
            value(leader, "replication_acked_entries_total", &peer),
            value(leader, "replication_acks_total", &peer),
            value(leader, "replication_ack_duration_seconds_count", &peer),
            value(follower, "append_requests_total", ""),
        ]
    };
    // While the cluster starts, messages may fail. Those have no duration.
    let before = cluster
        .followers()
        .into_iter()
        .map(counts)
        .collect::<Vec<_>>();
    for key in 0..50 {
        leader
            .send(&put(format!("/v1/kv/{key}"), "v"))
            .expect_status(200);
    }
    cluster.wait_all_caught_up();
    assert_eq!(
        cluster.leader(),
        leads,
        "the leader changed: each has a part of the counts"
    );
    for (position, before) in cluster.followers().into_iter().zip(before) {
        // The leader counts a response after it has arrived. The follower has the entries before.
        let new = || {
            let now = counts(position);
            std::array::from_fn(|at| now[at] - before[at])
        };
        let [entries, acks, durations, received] =
            eventually("the last response is counted", WAIT_TIMEOUT, || {
                Some(new()).filter(|counts| counts[0] >= 50.0)
            });
        assert!(
            (50.0..=60.0).contains(&entries) && acks <= entries,
            "{acks} of {entries}"
        );
        assert_eq!(durations, acks);
        assert_eq!(received, acks);
    }
}
