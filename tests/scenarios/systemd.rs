//! What a node tells systemd.

use std::os::unix::net::UnixDatagram;

use crate::support;
use support::WAIT_TIMEOUT;
use support::cluster::Cluster;

/// Starts the first node, and returns the notification with which it counts as started.
fn started_notification(cluster: &mut Cluster) -> String {
    let path = cluster.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    cluster.set_environment(&[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    cluster.nodes[0].start();
    let receive = |_| {
        let mut buffer = [0; 4096];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    (0..200)
        .map(receive)
        .find(|text| text.contains("READY=1"))
        .unwrap()
}

#[test]
fn a_node_has_started_when_it_is_ready() {
    let mut cluster = Cluster::unstarted(1, &[]);
    let text = started_notification(&mut cluster);
    assert!(
        text.starts_with("STATUS=ready: leader") && cluster.nodes[0].is_ready(),
        "{text}"
    );
}

#[test]
#[ignore = "slow"]
fn a_node_that_waits_for_others_has_started_too_and_says_so() {
    let text = started_notification(&mut Cluster::unstarted(3, &[]));
    assert!(text.contains("waiting for"), "{text}");
}
