//! `GET /metrics`.

use bitacora_telemetry::metrics::METRICS;

use crate::fixtures::metrics::{
    exported_names, per_peer_names, send_all_request_kinds, text, wait_until_above,
};
use crate::support;
use support::cluster::Cluster;
use support::load::WriteLoad;

#[test]
fn a_leader_exports_every_metric_and_a_follower_all_but_the_per_peer_ones() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    send_all_request_kinds(&cluster, 1);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    // On a busy machine, a write may need more than the usual 2 s.
    let load = WriteLoad::with_timeout("10s", "metrics", &ports, 16);
    load.wait_for_all_nodes();
    load.finish();
    send_all_request_kinds(&cluster, 2);
    let leader = &cluster.nodes[cluster.leader()];
    wait_until_above(leader, "runtime_loop_lag_seconds_count", "", 0.0);
    let every = METRICS.iter().map(|row| row.name).collect();
    let leader_text = text(leader);
    assert_eq!(exported_names(&leader_text), every);
    assert!(!leader_text.contains(" summary"));
    for position in cluster.followers() {
        let follower_text = text(&cluster.nodes[position]);
        assert_eq!(exported_names(&follower_text), per_peer_names(false));
    }
}
