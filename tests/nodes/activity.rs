//! The web UI.

use crate::support;
use support::cluster::Cluster;
use support::http::get;
use support::{WAIT_TIMEOUT, eventually};

#[test]
fn a_browser_gets_the_web_ui_even_from_an_unready_node_and_curl_gets_json() {
    let member = Cluster::start(1, &[]);
    let mut waiting = Cluster::unstarted(3, &[]);
    waiting.nodes[0].start();
    eventually("the node listens", WAIT_TIMEOUT, || {
        waiting.nodes[0].is_live().then_some(())
    });
    for node in [&member.nodes[0], &waiting.nodes[0]] {
        let page = node
            .send(&get("/").header("Accept", "text/html,*/*;q=0.8"))
            .expect_status(200);
        assert!(page.text().starts_with("<!doctype html>"), "{page}");
        let policy = page.header("content-security-policy").unwrap();
        assert!(
            policy.starts_with("default-src 'none'") && !policy.contains("unsafe"),
            "{policy}"
        );
        let scripts = policy
            .split("; ")
            .find_map(|it| it.strip_prefix("script-src "));
        let mut sources = scripts.unwrap().split(' ');
        assert!(sources.all(|it| it.starts_with("'sha256-")), "{policy}");
    }
    let curl_request = get("/").header("Accept", "*/*");
    assert_eq!(
        member.nodes[0]
            .send(&curl_request)
            .expect_status(200)
            .field("name"),
        "bitacora"
    );
    assert_eq!(
        waiting.nodes[0]
            .send(&curl_request)
            .expect_status(503)
            .code(),
        "not_ready"
    );
}
