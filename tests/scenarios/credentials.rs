//! Tokens from a credentials file. `client_certificates` tests the rights of certificates.

use crate::fixtures::credentials::{WEB, start, wait_for_finding, write_file, write_status};
use crate::support::http::{JsonStream, StreamItem, get, put};
use crate::support::{WAIT_TIMEOUT, eventually};

#[test]
fn a_watch_ends_when_its_token_loses_a_right_and_not_when_it_gains_one() {
    let (cluster, token) = start(1, &format!("{WEB}read = ['app/']"));
    let node = &cluster.nodes[0];
    let watch = get("/v1/watch?prefix=app/watched").token(&token);
    let mut watch = JsonStream::from_request(node.port, watch, false).unwrap();
    for (rights, status, is_open) in [("read = ['']", 404, true), ("", 403, false)] {
        write_file(&cluster, "credentials.toml", &format!("{WEB}{rights}"));
        let read = || node.send(&get("/v1/kv/other").token(&token)).status;
        eventually("the new rights", WAIT_TIMEOUT, || {
            (read() == status).then_some(())
        });
        node.send(&put("/v1/kv/app/watched", "news"))
            .expect_status(200);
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
    write_file(
        &cluster,
        "credentials.toml",
        "[tokens.web]\ntoken_file = 'gone'\nread = ['']",
    );
    eventually("a refusal", WAIT_TIMEOUT, || {
        (write_status(node, &token) == 403).then_some(())
    });
    node.send(&get("/v1/kv/app/a").token(&token))
        .expect_status(403);
}

#[test]
fn a_mistake_in_the_files_is_reported_and_changes_no_token() {
    let (mut cluster, token) = start(1, &format!("{WEB}[tokens.late]\ntoken_file = 'late.token'"));
    let node = &cluster.nodes[0];
    wait_for_finding(node, "late: cannot read");
    let (issued, _) = node.shell("bitacora token create issued --admin", 0);
    for (file, text, finding) in [
        ("late.token", issued, "late: expected the output of"),
        (
            "late.token",
            token.clone(),
            "late: another name has the same token",
        ),
        (
            "credentials.toml",
            "[certificates.patroni]".to_owned(),
            "must say what all others may do",
        ),
        (
            "credentials.toml",
            format!("[tokens]\nweb = '{token}'"),
            "it contains a token",
        ),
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
