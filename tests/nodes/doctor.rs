//! `bitacora doctor`.

use crate::fixtures::doctor::{has_finding, run_cli};
use crate::support;
use support::cluster::Cluster;
use support::http::put;

#[test]
fn doctor_reports_the_fault_tolerance_of_a_healthy_cluster() {
    let cluster = Cluster::start_three();
    cluster.nodes[0]
        .send(&put("/v1/kv/k", "v"))
        .expect_status(200);
    let nodes: Vec<_> = cluster.nodes.iter().collect();
    let (code, report, _) = run_cli(&["doctor", "--timeout", "30s"], &nodes);
    assert!(has_finding(&report, "fault_tolerance", None), "{report}");
    // On a busy machine the CPU or the disk may cause a warning, but nothing worse.
    let expected = if report["status"] == "ok" { 0 } else { 1 };
    assert_eq!(code, expected, "{report}");
    assert_eq!(report["nodes"].as_array().unwrap().len(), 3);
    for node in report["nodes"].as_array().unwrap() {
        let free = &node["report"]["disk_free_bytes"];
        assert!(
            node["reachable"] == true && free.as_u64() > Some(0),
            "{node}"
        );
    }
}
