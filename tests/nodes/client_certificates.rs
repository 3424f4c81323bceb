//! Clients with certificates from `client_ca`, and TLS as other people's clients use it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bitacora_security::crypto_provider;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

use crate::support::cluster::{Cluster, Node};
use crate::support::http::{Connection, Request, Response, connect, delete, get, post, put};
use crate::support::{BITACORA, WAIT_TIMEOUT, eventually, secret};

const HOUR: Duration = Duration::from_hours(1);

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn issue(&self, name: &str, expires: SystemTime) -> (rcgen::Certificate, KeyPair) {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = expires.into();
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap(), key)
    }
}

/// Nodes whose own certificate and whose clients come from one authority, as with etcd.
struct Setup {
    cluster: Cluster,
    authority: Authority,
    secret: String,
}

impl Setup {
    fn start(count: usize) -> Self {
        let (authority, secret) = (Authority::new("ca"), secret::new());
        let mut setup = Self { cluster: Cluster::unstarted(count, &[]), authority, secret };
        let (certificate, key) = setup.authority.issue("server", SystemTime::now() + HOUR);
        let files = [
            ("--tls-cert", setup.write("server.pem", &certificate.pem())),
            ("--tls-key", setup.write("server.key", &key.serialize_pem())),
            ("--client-ca", setup.write("ca.pem", &setup.authority.0.pem())),
        ];
        for node in &mut setup.cluster.nodes {
            node.enable_security(&setup.secret);
            files.iter().for_each(|(flag, path)| node.set_flag(flag, path.to_str().unwrap()));
            node.start();
        }
        setup.cluster.wait_until_ready();
        setup
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let (part, path) = (self.cluster.path().join("part"), self.cluster.path().join(name));
        std::fs::write(&part, text).unwrap();
        std::fs::rename(part, &path).unwrap();
        path
    }

    fn tls(
        &self,
        version: &'static SupportedProtocolVersion,
        client: Option<(rcgen::Certificate, KeyPair)>,
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.0.der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(crypto_provider());
        let builder = builder.with_protocol_versions(&[version]).unwrap();
        let builder = builder.with_root_certificates(roots);
        Arc::new(match client {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
                builder.with_client_auth_cert(vec![certificate.der().clone()], key).unwrap()
            }
        })
    }

    fn client(&self, name: &str) -> Arc<ClientConfig> {
        self.tls(&TLS13, Some(self.authority.issue(name, SystemTime::now() + HOUR)))
    }
}

fn send(node: &Node, tls: &Arc<ClientConfig>, request: &Request) -> Option<Response> {
    Connection::open_tls(node.port, tls).and_then(|mut it| it.exchange(request)).ok()
}

fn wait_for_line(node: &Node, words: &str) {
    eventually(words, WAIT_TIMEOUT, || node.log_text().contains(words).then_some(()));
}

#[test]
fn a_certificate_reads_and_writes_all_keys_at_any_node_under_its_own_name() {
    let setup = Setup::start(3);
    let tls = setup.client("admin");
    for node in &setup.cluster.nodes {
        let send = |request: Request| send(node, &tls, &request).unwrap();
        let lease = send(post("/v1/leases", r#"{"ttl":"1m"}"#)).expect_status(200).field("lease");
        let lease = lease.as_str().unwrap();
        let written = send(put(format!("/v1/kv/k?lease={lease}"), "v")).expect_status(200);
        send(post(format!("/v1/leases/{lease}/keepalive"), "")).expect_status(200);
        let locked = send(post(format!("/v1/locks/l?lease={lease}"), "")).expect_status(200);
        assert_eq!(send(get("/v1/kv/k")).text(), "v");
        for index in [written.field("index"), locked.field("token")] {
            let index = index.as_u64().unwrap();
            let entry =
                eventually("the entry", WAIT_TIMEOUT, || node.read_log(index).into_iter().next());
            assert_eq!(entry["token"], "cert:admin", "{entry}");
        }
        send(delete(format!("/v1/leases/{lease}"))).expect_status(200);
        let members = send(post("/v3/cluster/member/list", "")).field("members");
        assert!(members[0]["clientURLs"][0].as_str().unwrap().starts_with("https://"));
        send(post("/v3/maintenance/snapshot", "")).expect_status(200);
        for request in [
            post("/v1/tokens", r#"{"name":"x","admin":true}"#),
            post("/v1/cluster/transfer", ""),
            post("/v3/cluster/member/remove", r#"{"ID":1}"#),
            get("/v1/backup"),
        ] {
            send(request).expect_status(403);
        }
        wait_for_line(node, r#""token":"cert:admin""#);
    }
}

#[test]
fn a_client_certificate_never_authenticates_a_node_sc4() {
    let setup = Setup::start(1);
    let (node, tls) = (&setup.cluster.nodes[0], setup.client("node.bitacora.internal"));
    for route in ["/propose", "/replicate", "/control"] {
        let request = post(route, "").header("Bitacora-Forwarded", "node2");
        send(node, &tls, &request).unwrap().expect_status(404);
    }
    let claim = get("/v1/token").header("Bitacora-Forwarded", "node2");
    let claim = claim.header("Bitacora-Forwarded-For", "cert:other");
    assert_eq!(send(node, &tls, &claim).unwrap().field("name"), "cert:node.bitacora.internal");
    send(node, &setup.tls(&TLS13, None), &claim).unwrap().expect_status(401);
}

#[test]
fn foreign_and_expired_certificates_are_refused_with_the_reason() {
    let setup = Setup::start(1);
    let (node, now) = (&setup.cluster.nodes[0], SystemTime::now());
    for version in [&TLS12, &TLS13] {
        let read =
            |client| send(node, &setup.tls(version, client), &get("/v1/kv")).map(|it| it.status);
        assert_eq!(read(Some(setup.authority.issue("a", now + HOUR))), Some(200));
        assert_eq!(read(None), Some(401));
        assert_eq!(read(Some(Authority::new("ca").issue("a", now + HOUR))), None);
        assert_eq!(read(Some(setup.authority.issue("a", now - HOUR))), None);
    }
    wait_for_line(node, "not from an authority in client_ca");
    wait_for_line(node, "certificate expired");
}

#[test]
fn a_connection_ends_when_its_certificate_expires_or_its_authority_is_removed() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let open = |tls| {
        let mut connection = Connection::open_tls(node.port, &tls).unwrap();
        connection.exchange(&get("/v1/kv")).unwrap().expect_status(200);
        connection
    };
    let await_end = |connection: &mut Connection| {
        eventually("it ends", WAIT_TIMEOUT, || connection.exchange(&get("/v1/kv")).err());
    };
    let brief = setup.authority.issue("brief", SystemTime::now() + Duration::from_secs(5));
    let [mut brief, mut lasting] = [setup.tls(&TLS13, Some(brief)), setup.client("a")].map(open);
    await_end(&mut brief);
    wait_for_line(node, "cert:brief");
    setup.write("ca.pem", "no certificate");
    wait_for_line(node, "client_ca has no valid certificate");
    lasting.exchange(&get("/v1/kv")).unwrap().expect_status(200);
    let next = Authority::new("next");
    setup.write("ca.pem", &next.0.pem());
    await_end(&mut lasting);
    open(setup.tls(&TLS13, Some(next.issue("a", SystemTime::now() + HOUR))));
}

#[test]
fn http2_is_preferred_and_the_command_line_still_gets_the_clusters_certificate() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let mut tls = ClientConfig::clone(&setup.tls(&TLS13, None));
    tls.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    let mut tls = ClientConnection::new(tls.into(), "localhost".try_into().unwrap()).unwrap();
    tls.complete_io(&mut connect(node.port).unwrap()).unwrap();
    assert_eq!(tls.alpn_protocol(), Some(&b"h2"[..]));

    let mut login = Command::new(BITACORA);
    login.args(["login", &format!("https://127.0.0.1:{}", node.port), "--secret"]);
    login.arg(setup.write("cluster.secret", &setup.secret));
    let output = login.env_clear().env("HOME", setup.cluster.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn curl_gets_an_early_error_over_http2() {
    let setup = Setup::start(1);
    let url = format!("https://localhost:{}/v1/kv/k", setup.cluster.nodes[0].port);
    let body = format!("@{}", setup.write("body", &"x".repeat(1 << 20)).display());
    for _ in 0..10 {
        let mut curl = Command::new("curl");
        curl.args(["-sSk", "--noproxy", "*", "--http2", "-XPUT", "--data-binary", &body, &url]);
        let output = curl.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("token_needed"), "{output:?}");
    }
}

#[test]
fn a_probe_that_offers_http2_gets_a_response_before_the_cluster_has_started() {
    let mut cluster = Cluster::unstarted(3, &[]);
    let node = &mut cluster.nodes[0];
    node.enable_security(&secret::new());
    node.start();
    let url = format!("https://localhost:{}/livez", node.port);
    eventually("the probe succeeds", WAIT_TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["-sfk", "-m", "2", "--noproxy", "*", "--http2", &url]);
        curl.output().unwrap().status.success().then_some(())
    });
}
