//! Tokens from a credentials file. `client_certificates` tests the rights of certificates.

use std::fs;

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{JsonStream, StreamItem, get, post, put};
use crate::support::{WAIT_TIMEOUT, eventually, secret};

const WEB: &str = "[tokens.web]\ntoken_file = 'web.token'\nwrite = ['app/']\n";

fn write_file(cluster: &Cluster, name: &str, text: &str) {
    fs::write(cluster.path().join("part"), text).unwrap();
    fs::rename(cluster.path().join("part"), cluster.path().join(name)).unwrap();
}

fn generate(cluster: &Cluster) -> String {
    let (output, _) = cluster.nodes[0].shell("bitacora token generate", 0);
    write_file(cluster, "web.token", &output);
    output.trim().to_owned()
}

fn start(count: usize, credentials: &str) -> (Cluster, String) {
    let (mut cluster, secret) = (Cluster::unstarted(count, &[]), secret::new());
    let (token, file) = (generate(&cluster), cluster.path().join("credentials.toml"));
    write_file(&cluster, "credentials.toml", credentials);
    for node in &mut cluster.nodes {
        node.enable_security(&secret);
        node.set_flag("--credentials-file", file.to_str().unwrap());
        node.start();
    }
    cluster.wait_until_ready();
    wait_until_valid(&cluster.nodes[0], &token);
    (cluster, token)
}

fn write_status(node: &Node, token: &str) -> u16 {
    node.send(&put("/v1/kv/app/a", "1").token(token)).status
}

fn wait_until_valid(node: &Node, token: &str) {
    eventually("a write", WAIT_TIMEOUT, || (write_status(node, token) == 200).then_some(()));
}

fn wait_for_finding(node: &Node, words: &str) {
    let is_found = || node.send(&get("/v1/cluster/doctor")).text().contains(words);
    eventually(words, WAIT_TIMEOUT, || is_found().then_some(()));
}

#[test]
fn a_declared_token_is_rotated_by_its_file_and_no_restart_revives_it() {
    let (mut cluster, first) = start(3, WEB);
    let node = &cluster.nodes[cluster.followers()[0]];
    node.send(&put("/v1/kv/other", "1").token(&first)).expect_status(403);
    assert!(node.send(&get("/v1/token").token(&first)).json().get("expires_ms").is_none());
    for action in ["renew", "rotate"] {
        assert_eq!(
            node.send(&post(format!("/v1/tokens/web/{action}"), "")).code(),
            "change_refused"
        );
    }
    let second = generate(&cluster);
    wait_until_valid(node, &second);
    assert!(node.send(&get("/v1/token").token(&first)).field("expires_ms").is_u64());

    node.shell("bitacora token revoke web", 0);
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_until_ready();
    let node = &cluster.nodes[cluster.leader()];
    wait_for_finding(node, "web: its token was revoked");
    let third = generate(&cluster);
    wait_until_valid(node, &third);
    assert_eq!([&first, &second].map(|token| write_status(node, token)), [401; 2]);
    let records = node.read_retained_log();
    let declared = records.iter().filter(|it| it["action"] == "declare");
    assert_eq!(declared.count(), 3, "{records:?}");

    write_file(&cluster, "web.token", &first);
    write_file(&cluster, "credentials.toml", &WEB.replace("write", "read"));
    eventually("fewer rights", WAIT_TIMEOUT, || (write_status(node, &third) == 403).then_some(()));
    assert!(!node.log_text().contains("bita_"));
}

#[test]
fn a_watch_ends_when_its_token_loses_a_right_and_not_when_it_gains_one() {
    let (cluster, token) = start(1, &format!("{WEB}read = ['app/']"));
    let node = &cluster.nodes[0];
    let watch = get("/v1/watch?prefix=app/watched").token(&token);
    let mut watch = JsonStream::from_request(node.port, watch, false).unwrap();
    for (rights, status, is_open) in [("read = ['']", 404, true), ("", 403, false)] {
        write_file(&cluster, "credentials.toml", &format!("{WEB}{rights}"));
        let read = || node.send(&get("/v1/kv/other").token(&token)).status;
        eventually("the new rights", WAIT_TIMEOUT, || (read() == status).then_some(()));
        node.send(&put("/v1/kv/app/watched", "news")).expect_status(200);
        let mut items = std::iter::from_fn(|| match watch.next(WAIT_TIMEOUT).unwrap() {
            StreamItem::Entry(item) => Some(item.to_string()),
            StreamItem::End => None,
        });
        assert_eq!(items.any(|item| item.contains("news")), is_open);
    }
}

#[test]
fn a_token_whose_file_is_missing_loses_rights_and_gains_none() {
    let (cluster, token) = start(1, WEB);
    let node = &cluster.nodes[0];
    write_file(&cluster, "credentials.toml", "[tokens.web]\ntoken_file = 'gone'\nread = ['']");
    eventually("a refusal", WAIT_TIMEOUT, || (write_status(node, &token) == 403).then_some(()));
    node.send(&get("/v1/kv/app/a").token(&token)).expect_status(403);
}

#[test]
fn a_mistake_in_the_files_is_reported_and_changes_no_token() {
    let (mut cluster, token) = start(1, &format!("{WEB}[tokens.late]\ntoken_file = 'late.token'"));
    let node = &cluster.nodes[0];
    wait_for_finding(node, "late: cannot read");
    let (issued, _) = node.shell("bitacora token create issued --admin", 0);
    for (file, text, finding) in [
        ("late.token", issued, "late: expected the output of"),
        ("late.token", token.clone(), "late: another name has the same token"),
        ("credentials.toml", String::new(), "valid until `bitacora token revoke web`"),
        ("credentials.toml", format!("[tokens]\nweb = '{token}'"), "it contains a token"),
    ] {
        write_file(&cluster, file, &text);
        wait_for_finding(node, finding);
        assert_eq!(write_status(node, &token), 200);
    }
    let node = &mut cluster.nodes[0];
    node.stop();
    node.start();
    assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), 1);
    assert!(!node.log_text().contains("bita_"));
}
