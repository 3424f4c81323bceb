//! Tokens from a credentials file.

use crate::fixtures::credentials::{
    WEB, generate, start, wait_for_finding, wait_until_valid, write_file, write_status,
};
use crate::support::cluster::Node;
use crate::support::http::{get, post, put};
use crate::support::{WAIT_TIMEOUT, eventually};

#[test]
fn a_declared_token_is_rotated_by_its_file_and_no_restart_revives_it() {
    let (mut cluster, first) = start(3, WEB);
    let node = &cluster.nodes[cluster.followers()[0]];
    node.send(&put("/v1/kv/other", "1").token(&first))
        .expect_status(403);
    assert!(
        node.send(&get("/v1/token").token(&first))
            .json()
            .get("expires_ms")
            .is_none()
    );
    for action in ["renew", "rotate"] {
        assert_eq!(
            node.send(&post(format!("/v1/tokens/web/{action}"), ""))
                .code(),
            "change_refused"
        );
    }
    let second = generate(&cluster);
    wait_until_valid(node, &second);
    assert!(
        node.send(&get("/v1/token").token(&first))
            .field("expires_ms")
            .is_u64()
    );

    node.shell("bitacora token revoke web", 0);
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let node = &cluster.nodes[cluster.leader()];
    wait_for_finding(node, "web: its token was revoked");
    let third = generate(&cluster);
    wait_until_valid(node, &third);
    assert_eq!(
        [&first, &second].map(|token| write_status(node, token)),
        [401; 2]
    );
    let records = node.read_retained_log();
    let declared = records
        .iter()
        .filter(|record| record["action"] == "declare");
    assert_eq!(declared.count(), 3, "{records:?}");

    write_file(&cluster, "web.token", &first);
    write_file(&cluster, "credentials.toml", &WEB.replace("write", "read"));
    eventually("fewer rights", WAIT_TIMEOUT, || {
        (write_status(node, &third) == 403).then_some(())
    });
    assert!(!node.log_text().contains("bita_"));
}
