//! Tests the command line with nodes that have a cluster secret.

use crate::support;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use support::BITACORA;
use support::cluster::{Cluster, Node};
use support::process::command;
use tempfile::TempDir;

/// A user with a directory and environment variables.
struct User {
    home: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl User {
    fn new(variables: &[(&'static str, &str)]) -> Self {
        let variables = variables
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()));
        Self {
            home: tempfile::tempdir().unwrap(),
            variables: variables.collect(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Runs a command. Returns standard output and standard error.
    #[track_caller]
    fn run(&self, line: &str, stdin: &str, expected: i32) -> (String, String) {
        let mut cli = command(BITACORA);
        cli.args(line.split(' ')).current_dir(self.home.path());
        cli.env("XDG_CONFIG_HOME", self.home.path());
        cli.envs(self.variables.iter().map(|(name, value)| (name, value)));
        cli.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = cli.spawn().unwrap();
        // Not every command reads it.
        let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        let out = text(output.stdout);
        let err = text(output.stderr);
        assert_eq!(output.status.code(), Some(expected), "{line}: {out}{err}");
        (out, err)
    }

    #[track_caller]
    fn run_ok(&self, line: &str) -> String {
        self.run(line, "", 0).0
    }

    #[track_caller]
    fn run_failing(&self, line: &str, expected: i32) -> String {
        self.run(line, "", expected).1
    }
}

/// Starts nodes with the secret in this file.
fn secured_cluster(count: usize, secret: &Path) -> Cluster {
    Cluster::start(count, &["--cluster-secret-file", secret.to_str().unwrap()])
}

fn addresses(cluster: &Cluster) -> String {
    let address = |node: &Node| format!("127.0.0.1:{}", node.port);
    cluster
        .nodes
        .iter()
        .map(address)
        .collect::<Vec<_>>()
        .join(",")
}

#[test]
fn login_waits_for_a_node_that_has_not_started_yet() {
    let admin = User::new(&[]);
    admin.run_ok("secret new --file cluster.secret");
    let mut cluster = secured_cluster(1, &admin.file("cluster.secret"));
    cluster.nodes[0].kill();

    let mut login = command(BITACORA)
        .args(["login", &addresses(&cluster), "--secret", "cluster.secret"])
        .current_dir(admin.home.path())
        .env("XDG_CONFIG_HOME", admin.home.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut progress = BufReader::new(login.stderr.take().unwrap()).lines();
    let line = progress.next().unwrap().unwrap();
    assert!(line.starts_with("waiting up to"), "{line}");

    cluster.nodes[0].start();
    assert!(login.wait().unwrap().success());
}

#[test]
fn an_administrator_issues_and_revokes_a_token() {
    let admin = User::new(&[]);
    admin.run_ok("secret new --file cluster.secret");
    let secret = fs::read(admin.file("cluster.secret")).unwrap();
    admin.run_ok("secret new --file cluster.secret");
    assert_eq!(fs::read(admin.file("cluster.secret")).unwrap(), secret);
    let cluster = secured_cluster(3, &admin.file("cluster.secret"));
    let nodes = addresses(&cluster);

    let output = admin.run_ok(&format!("login {nodes} --secret cluster.secret"));
    assert!(output.contains("admin may do everything"), "{output}");
    let login = fs::metadata(admin.file("bitacora/login.json")).unwrap();
    assert_eq!(login.permissions().mode() & 0o777, 0o600);
    admin.run_ok("put app/colour blue");
    assert_eq!(admin.run_ok("get app/colour"), "blue");
    let token = admin.run_ok("token create ana --read app/ --ttl 1d");
    assert!(admin.run_ok("token list").contains("app/*"));

    let ana = User::new(&[]);
    fs::write(ana.file("ca.pem"), admin.run_ok("secret ca")).unwrap();
    ana.run(&format!("login {nodes} --ca ca.pem"), &token, 0);
    assert_eq!(ana.run_ok("get app/colour"), "blue");
    assert!(
        ana.run_ok("token whoami")
            .starts_with("ana may read app/* until")
    );
    for line in ["put app/colour red", "get other", "token list", "status"] {
        assert!(
            ana.run_failing(line, 77).contains("permission_denied"),
            "{line}"
        );
    }
    // On the machine of the nodes, a token is enough.
    let program = User::new(&[
        ("BITACORA_TOKEN", token.trim()),
        ("BITACORA_URL", nodes.as_str()),
    ]);
    assert_eq!(program.run_ok("get app/colour"), "blue");

    admin.run_ok("token revoke ana");
    for user in [&ana, &program] {
        assert!(
            user.run_failing("get app/colour", 77)
                .contains("unauthenticated")
        );
    }
    ana.run_ok("logout");
    assert!(!ana.file("bitacora/login.json").exists());
    let log = admin.run_ok("log");
    assert!(log.contains("admin             create token ana"), "{log}");

    let error = admin.run_failing("token create star --write app/*", 64);
    assert!(error.contains("write 'app/'"), "{error}");
}

#[test]
fn commands_on_the_node_host_use_its_secret_with_and_without_tls() {
    let admin = User::new(&[]);
    admin.run_ok("secret new --file cluster.secret");
    let secret = admin.file("cluster.secret");
    let cluster = secured_cluster(3, &secret);
    let nodes = addresses(&cluster);
    let plain = nodes
        .split(',')
        .map(|node| format!("http://{node}"))
        .collect::<Vec<_>>()
        .join(",");
    for urls in [&nodes, &plain] {
        let secret = secret.to_str().unwrap();
        let local_user = User::new(&[
            ("BITACORA_CLUSTER_SECRET_FILE", secret),
            ("BITACORA_URL", urls.as_str()),
        ]);
        local_user.run_ok("probe ready");
        assert!(local_user.run_ok("status").contains("follower"));
        let (_, note) = local_user.run("cluster remove node3 --dry-run", "", 0);
        assert!(note.contains("secret add"), "{note}");
    }
    let bench = "bench --duration 1s --warmup 0ms --clients 2 --keys 10 --url";
    let local_user = User::new(&[("BITACORA_CLUSTER_SECRET_FILE", secret.to_str().unwrap())]);
    for urls in [&plain, &nodes] {
        local_user.run_ok(&format!("{bench} {urls}"));
        local_user.run_ok(&format!("{bench} {urls} --op txn"));
    }
    local_user.run_ok(&format!("cluster transfer --if-leader --url {nodes}"));
}

#[test]
fn a_tls_error_suggests_a_fix() {
    let admin = User::new(&[]);
    admin.run_ok("secret new --file cluster.secret");
    admin.run_ok("secret new --file other.secret");
    let ca = admin.run_ok("secret ca other.secret");
    let wrong = User::new(&[("BITACORA_CA_FILE", "ca.pem")]);
    fs::write(wrong.file("ca.pem"), ca).unwrap();
    let secured_cluster = secured_cluster(1, &admin.file("cluster.secret"));
    let output = wrong.run_failing(&format!("get k --url {}", addresses(&secured_cluster)), 1);
    assert!(
        output.contains("secret ca") && !output.contains("is a node running"),
        "{output}"
    );
    let open = Cluster::start(1, &[]);
    let output = wrong.run_failing(&format!("get k --url https://{}", addresses(&open)), 1);
    assert!(output.contains("use http://"), "{output}");
}
