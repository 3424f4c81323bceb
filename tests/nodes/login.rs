//! Tests the command line with nodes that have a cluster secret.

use crate::support;

use std::fs;
use std::io::Write;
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
        let variables = variables.iter().map(|(name, value)| (*name, (*value).to_owned()));
        Self { home: tempfile::tempdir().unwrap(), variables: variables.collect() }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Runs a command. Returns standard output and standard error.
    #[track_caller]
    fn runs(&self, line: &str, stdin: &str, expected: i32) -> (String, String) {
        let mut verb = command(BITACORA);
        verb.args(line.split(' ')).current_dir(self.home.path());
        verb.env("XDG_CONFIG_HOME", self.home.path());
        verb.envs(self.variables.iter().map(|(name, value)| (name, value)));
        verb.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = verb.spawn().unwrap();
        // Not every command reads it.
        let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        let (out, err) = (text(output.stdout), text(output.stderr));
        assert_eq!(output.status.code(), Some(expected), "{line}: {out}{err}");
        (out, err)
    }

    #[track_caller]
    fn done(&self, line: &str) -> String {
        self.runs(line, "", 0).0
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: i32) -> String {
        self.runs(line, "", expected).1
    }
}

/// Starts nodes with the secret in this file.
fn closed(count: usize, secret: &Path) -> Cluster {
    Cluster::start(count, &["--cluster-secret-file", secret.to_str().unwrap()])
}

fn addresses(cluster: &Cluster) -> String {
    let address = |node: &Node| format!("127.0.0.1:{}", node.port);
    cluster.nodes.iter().map(address).collect::<Vec<_>>().join(",")
}

#[test]
fn an_administrator_gives_a_token_to_a_user_and_takes_it_back() {
    let admin = User::new(&[]);
    admin.done("secret new --file cluster.secret");
    let secret = fs::read(admin.file("cluster.secret")).unwrap();
    admin.done("secret new --file cluster.secret");
    assert_eq!(fs::read(admin.file("cluster.secret")).unwrap(), secret);
    let cluster = closed(3, &admin.file("cluster.secret"));
    let nodes = addresses(&cluster);

    let said = admin.done(&format!("login {nodes} --secret cluster.secret"));
    assert!(said.contains("admin may do everything"), "{said}");
    let login = fs::metadata(admin.file("bitacora/login.json")).unwrap();
    assert_eq!(login.permissions().mode() & 0o777, 0o600);
    admin.done("put app/colour blue");
    assert_eq!(admin.done("get app/colour"), "blue");
    let token = admin.done("token create ana --read app/ --ttl 1d");
    assert!(admin.done("token list").contains("app/*"));

    let ana = User::new(&[]);
    fs::write(ana.file("ca.pem"), admin.done("secret ca")).unwrap();
    ana.runs(&format!("login {nodes} --ca ca.pem"), &token, 0);
    assert_eq!(ana.done("get app/colour"), "blue");
    assert!(ana.done("token whoami").starts_with("ana may read app/* until"));
    for line in ["put app/colour red", "get other", "token list", "status"] {
        assert!(ana.fails(line, 77).contains("not_allowed"), "{line}");
    }
    // On the machine of the nodes, a token is enough.
    let program = User::new(&[("BITACORA_TOKEN", token.trim()), ("BITACORA_URL", nodes.as_str())]);
    assert_eq!(program.done("get app/colour"), "blue");

    admin.done("token revoke ana");
    for user in [&ana, &program] {
        assert!(user.fails("get app/colour", 77).contains("token_needed"));
    }
    ana.done("logout");
    assert!(!ana.file("bitacora/login.json").exists());
    let log = admin.done("log");
    assert!(log.contains("ana created  (token admin)"), "{log}");
}

#[test]
fn beside_a_node_commands_use_its_secret_with_and_without_tls() {
    let admin = User::new(&[]);
    admin.done("secret new --file cluster.secret");
    let secret = admin.file("cluster.secret");
    let cluster = closed(3, &secret);
    let nodes = addresses(&cluster);
    let plain = nodes.split(',').map(|node| format!("http://{node}")).collect::<Vec<_>>().join(",");
    for urls in [&nodes, &plain] {
        let secret = secret.to_str().unwrap();
        let beside =
            User::new(&[("BITACORA_CLUSTER_SECRET_FILE", secret), ("BITACORA_URL", urls.as_str())]);
        beside.done("probe ready");
        assert!(beside.done("status").contains("follower"));
        let (_, note) = beside.runs("cluster remove node3 --dry-run", "", 0);
        assert!(note.contains("secret add"), "{note}");
    }
    let bench = "bench --duration 1s --warmup 0ms --clients 2 --keys 10 --url";
    let beside = User::new(&[("BITACORA_CLUSTER_SECRET_FILE", secret.to_str().unwrap())]);
    for urls in [&plain, &nodes] {
        beside.done(&format!("{bench} {urls}"));
        beside.done(&format!("{bench} {urls} --op stream"));
    }
    beside.done(&format!("cluster transfer --if-leader --url {nodes}"));
}

#[test]
fn a_failure_of_tls_says_what_to_do() {
    let admin = User::new(&[]);
    admin.done("secret new --file cluster.secret");
    admin.done("secret new --file other.secret");
    let ca = admin.done("secret ca other.secret");
    let wrong = User::new(&[("BITACORA_CA_FILE", "ca.pem")]);
    fs::write(wrong.file("ca.pem"), ca).unwrap();
    let closed = closed(1, &admin.file("cluster.secret"));
    let said = wrong.fails(&format!("get k --url {}", addresses(&closed)), 1);
    assert!(said.contains("secret ca") && !said.contains("is a node running"), "{said}");
    let open = Cluster::start(1, &[]);
    let said = wrong.fails(&format!("get k --url https://{}", addresses(&open)), 1);
    assert!(said.contains("use http://"), "{said}");
}
