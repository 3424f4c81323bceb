//! Clients with certificates.

use crate::fixtures::client_certificates::{Setup, send, wait_for_line};
use crate::support::http::{Request, delete, get, post, put};
use crate::support::{WAIT_TIMEOUT, eventually};

#[test]
fn a_certificate_reads_and_writes_all_keys_at_any_node_under_its_own_name() {
    let setup = Setup::start(3);
    let tls = setup.client("admin");
    for node in &setup.cluster.nodes {
        let send = |request: Request| send(node, &tls, &request).unwrap();
        let lease = send(post("/v1/leases", r#"{"ttl":"1m"}"#))
            .expect_status(200)
            .field("lease");
        let lease = lease.as_str().unwrap();
        let written = send(put(format!("/v1/kv/k?lease={lease}"), "v")).expect_status(200);
        send(post(format!("/v1/leases/{lease}/keepalive"), "")).expect_status(200);
        let locked = send(post(format!("/v1/locks/l?lease={lease}"), "")).expect_status(200);
        assert_eq!(send(get("/v1/kv/k")).text(), "v");
        for index in [written.field("index"), locked.field("token")] {
            let index = index.as_u64().unwrap();
            let entry = eventually("the entry", WAIT_TIMEOUT, || {
                node.read_log(index).into_iter().next()
            });
            assert_eq!(entry["author"], "cert:admin", "{entry}");
        }
        send(delete(format!("/v1/leases/{lease}"))).expect_status(200);
        let members = send(post("/v3/cluster/member/list", "")).field("members");
        assert!(
            members[0]["clientURLs"][0]
                .as_str()
                .unwrap()
                .starts_with("https://")
        );
        send(post("/v3/maintenance/snapshot", "")).expect_status(200);
        send(get("/v1/backup")).expect_status(200);
        for request in [
            post("/v1/tokens", r#"{"name":"x","admin":true}"#),
            post("/v1/cluster/transfer", ""),
            post("/v3/cluster/member/remove", r#"{"ID":1}"#),
        ] {
            send(request).expect_status(403);
        }
        wait_for_line(node, r#""token":"cert:admin""#);
    }
}
