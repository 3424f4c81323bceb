//! A forgotten option, a missing URL or an invalid token never opens anything.

use crate::fixtures::backup::path;
use crate::fixtures::credentials::{
    WEB, generate, start, wait_until_valid, write_file, write_status,
};
use crate::support;
use support::cluster::Cluster;
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually};

const EXIT_USAGE: i32 = 64;

#[test]
fn data_that_has_required_tokens_is_opened_only_on_purpose() {
    let cluster = Cluster::unstarted(1, &[]);
    let node = &cluster.nodes[0];
    let port = node.port;
    let serve = format!("bitacora serve --listen 127.0.0.1:{port} --data-dir data");
    let run = |flags: &str| {
        let wait = "for _ in $(seq 600); do bitacora probe ready && break; sleep 0.1; done";
        node.shell(&format!("{serve} {flags} & {wait}; kill $! && wait $!"), 0);
    };
    node.shell("bitacora secret new --file secret", 0);
    run("--cluster-secret-file secret");
    run("--cluster-secret-file secret --insecure clients");
    let (error, _) = node.shell(&format!("{serve} 2>&1"), EXIT_USAGE);
    assert!(error.contains("--insecure all"), "{error}");
    run("--insecure all");
    run("");
}

#[test]
fn an_open_cluster_refuses_a_write_with_an_invalid_token() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let (token, _) = node.shell("bitacora token create ana --write ''", 0);
    let token = token.trim();
    node.send(&put("/v1/kv/k", "1").token(token))
        .expect_status(200);
    node.shell("bitacora token revoke ana", 0);

    for invalid in [token, &token[..20]] {
        let refused = node.send(&put("/v1/kv/k", "2").token(invalid));
        assert_eq!(refused.expect_status(401).outcome(), "not_applied");
        let etcd = |method| post(format!("/v3/kv/{method}"), r#"{"key":"aw=="}"#).token(invalid);
        node.send(&etcd("put")).expect_status(401);
        node.send(&etcd("range")).expect_status(200);
        assert_eq!(node.send(&get("/v1/kv/k").token(invalid)).text(), "1");
    }
    let for_a_proxy = put("/v1/kv/k", "3").header("Authorization", "Basic YTpi");
    node.send(&for_a_proxy).expect_status(200);
}

#[test]
fn a_token_goes_only_to_an_address_that_a_variable_names() {
    let (cluster, _) = start(1, WEB);
    let node = &cluster.nodes[0];
    for command in ["list", "probe ready"] {
        let script = format!("unset BITACORA_URL; XDG_CONFIG_HOME=$PWD bitacora {command}");
        let (_, error) = node.shell(&format!("{script} --curl"), EXIT_USAGE);
        assert!(error.contains("there is a token, but no URL"), "{error}");
        let listen = format!("export BITACORA_LISTEN=0.0.0.0:{}", node.port);
        node.shell(&format!("{listen}; {script}"), 0);
    }
}

#[test]
fn a_token_that_the_file_lacks_is_suspended_until_its_own_lines_return() {
    let (cluster, token) = start(1, WEB);
    let node = &cluster.nodes[0];
    let suspend = || {
        write_file(&cluster, "credentials.toml", "");
        eventually("a refusal", WAIT_TIMEOUT, || {
            (write_status(node, &token) == 401).then_some(())
        });
    };
    suspend();
    node.shell("bitacora token list | grep 'web.*suspended'", 0);
    write_file(&cluster, "credentials.toml", WEB);
    wait_until_valid(node, &token);
    node.shell(
        "bitacora log --kind token | grep 'system:cluster.*resume token web'",
        0,
    );

    // The name returns for another program.
    suspend();
    let other = generate(&cluster);
    write_file(&cluster, "credentials.toml", WEB);
    wait_until_valid(node, &other);
    assert_eq!(write_status(node, &token), 401);
}

#[test]
fn a_backup_has_the_records_that_its_token_may_see_and_no_others() {
    let (cluster, token) = start(1, &format!("{WEB}read = ['']"));
    let node = &cluster.nodes[0];
    node.shell(
        "bitacora put price 3 -m opening && bitacora token create gone --admin -m private \
         && bitacora token revoke gone",
        0,
    );
    node.shell(
        &format!("BITACORA_TOKEN={token} bitacora backup state.bitacora"),
        0,
    );

    let file = cluster.path().join("state.bitacora");
    let restored = Cluster::start(1, &["--restore-from", path(&file)]);
    let (log, _) = restored.nodes[0].shell("bitacora log --from 0 -o json", 0);
    assert!(log.contains("opening") && log.contains("withheld"), "{log}");
    assert!(!log.contains("gone") && !log.contains("private"), "{log}");
}
