//! Clients with certificates from `client_ca`, and TLS as other people's clients use it.

use std::process::Command;
use std::time::{Duration, SystemTime};

use rcgen::{CertifiedIssuer, IsCa, KeyPair};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection};

use crate::fixtures::client_certificates::{Authority, HOUR, Setup, YEAR, send, wait_for_line};
use crate::support::cluster::{Cluster, Node};
use crate::support::http::{Connection, JsonStream, Request, StreamItem, connect, get, post, put};
use crate::support::{BITACORA, WAIT_TIMEOUT, eventually, secret};

#[test]
fn a_certificate_is_refused_until_its_declared_rights_are_applied_and_then_has_only_these() {
    let mut setup = Setup::start(3);
    let tls = setup.client("my app");
    // Only the leader applies its file.
    let rights = "[certificates.'my app']\nread = ['app/']\nwrite = ['app/']\n\
                  [certificates.'*']\nread = ['']\nwrite = ['']";
    let early = setup.write("early.toml", rights);
    let follower = setup.cluster.followers()[0];
    setup.cluster.nodes[follower].kill();
    setup.cluster.nodes[follower].set_flag("--credentials-file", early.to_str().unwrap());
    setup.cluster.nodes[follower].start();
    setup.cluster.wait_until_ready();
    let read_secret = |node| send(node, &tls, &get("/v1/kv/secret")).unwrap();
    assert_eq!(
        read_secret(&setup.cluster.nodes[follower]).code(),
        "not_ready"
    );
    setup.write("credentials.toml", rights);
    for node in &setup.cluster.nodes {
        let is_limited = || (read_secret(node).status == 403).then_some(());
        eventually("the rights are applied", WAIT_TIMEOUT, is_limited);
    }

    let grant = || post("/v1/leases", r#"{"ttl":"1m"}"#);
    let foreign = setup.cluster.nodes[0].send(&grant()).field("lease");
    let foreign = format!("/v1/leases/{}", foreign.as_str().unwrap());
    for node in &setup.cluster.nodes {
        send(node, &setup.client("other"), &put("/v1/kv/secret", "1"))
            .unwrap()
            .expect_status(200);
        let send = |request: Request| send(node, &tls, &request).unwrap();
        send(put("/v1/kv/app/a", "1")).expect_status(200);
        let own = send(grant()).field("lease");
        send(post(
            format!(
                "/v1/locks/app/{}?lease={}",
                node.port,
                own.as_str().unwrap()
            ),
            "",
        ))
        .expect_status(200);
        assert!(
            !send(get("/v1/log"))
                .expect_status(200)
                .text()
                .contains("secret")
        );
        for request in [
            get("/v1/kv/secret"),
            put("/v1/kv/secret", "2"),
            post("/v3/kv/range", r#"{"key":"c2VjcmV0"}"#),
            post(
                format!("/v1/locks/secret?lease={}", own.as_str().unwrap()),
                "",
            ),
            get(&foreign),
            post(format!("{foreign}/keepalive"), ""),
            get("/v1/backup"),
            get("/metrics"),
        ] {
            send(request).expect_status(403);
        }
    }
}

#[test]
fn the_rights_of_a_star_apply_to_each_undeclared_name_by_itself() {
    let setup = Setup::start(2);
    let node = &setup.cluster.nodes[setup.cluster.followers()[0]];
    let send = |name, request: Request| send(node, &setup.client(name), &request).unwrap();
    setup.write(
        "credentials.toml",
        "certificates = {'*'.write = ['a'], own.write = ['b']}",
    );
    let statuses = |name| ["/v1/kv/a", "/v1/kv/b"].map(|key| send(name, put(key, "")).status);
    eventually("the limit", WAIT_TIMEOUT, || {
        (statuses("own") == [403, 200]).then_some(())
    });
    eventually("the limit", WAIT_TIMEOUT, || {
        (statuses("one") == [200, 403]).then_some(())
    });
    let lease = send("one", post("/v1/leases", r#"{"ttl":"1m"}"#)).field("lease");
    let keep_alive = || {
        post(
            format!("/v1/leases/{}/keepalive", lease.as_str().unwrap()),
            "",
        )
    };
    assert_eq!(
        ["one", "two"].map(|name| send(name, keep_alive()).status),
        [200, 403]
    );
}

#[test]
fn a_star_is_applied_after_the_names_that_it_must_not_affect() {
    let mut setup = Setup::start(1);
    let names: Vec<_> = (0..12)
        .map(|at| format!("[certificates.app{at}]"))
        .collect();
    let file = setup.write(
        "all.toml",
        &format!("[certificates.'*']\n{}", names.join("\n")),
    );
    let node = &mut setup.cluster.nodes[0];
    node.kill();
    node.set_flag("--credentials-file", file.to_str().unwrap());
    node.start();
    let position = eventually("`*` is applied", WAIT_TIMEOUT, || {
        let log = node.log_text();
        let mut applied = log
            .lines()
            .filter(|line| line.contains("applied a declaration"));
        applied.position(|line| line.contains("cert:*"))
    });
    assert_eq!(position, names.len());
}

#[test]
fn a_declaration_that_only_a_follower_has_keeps_no_watch_open() {
    let mut setup = Setup::start(2);
    for at in 0..2 {
        let file = setup.write(&format!("{at}.toml"), "");
        let node = &mut setup.cluster.nodes[at];
        node.kill();
        node.set_flag("--credentials-file", file.to_str().unwrap());
        node.start();
    }
    setup.cluster.wait_until_ready();
    let leader = setup.cluster.leader();
    let follower = setup.cluster.followers()[0];
    let node = &setup.cluster.nodes[follower];
    let connection = Connection::open_tls(node.port, &setup.client("app")).unwrap();
    let watch = get("/v1/watch?prefix=a");
    let mut watch = JsonStream::from_connection(connection, watch, false).unwrap();
    for (at, text, name, status) in [
        (
            follower,
            "certificates.'*' = {read = [''], write = [''], metrics = true}",
            "app",
            503,
        ),
        (leader, "[certificates.'*']", "other", 403),
    ] {
        setup.write(&format!("{at}.toml"), text);
        let read = || {
            send(node, &setup.client(name), &get("/v1/kv/a"))
                .unwrap()
                .status
        };
        eventually(text, WAIT_TIMEOUT, || (read() == status).then_some(()));
    }
    node.send(&put("/v1/kv/a", "news")).expect_status(200);
    while let StreamItem::Entry(item) = watch.next(WAIT_TIMEOUT).unwrap() {
        assert!(!item.to_string().contains("news"), "{item}");
    }
}

#[test]
fn a_client_certificate_never_authenticates_a_node() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let tls = setup.client("node.bitacora.internal");
    for route in ["/propose", "/append", "/control"] {
        let request = post(route, "").header("Bitacora-Forwarded", "node2");
        send(node, &tls, &request).unwrap().expect_status(404);
    }
    let claim = get("/v1/token").header("Bitacora-Forwarded", "node2");
    let claim = claim.header("Bitacora-Forwarded-For", "cert:other");
    assert_eq!(
        send(node, &tls, &claim).unwrap().field("name"),
        "cert:node.bitacora.internal"
    );
    send(node, &setup.tls(&TLS13, None), &claim)
        .unwrap()
        .expect_status(401);
}

#[test]
fn foreign_and_expired_certificates_are_refused_with_the_reason() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let now = SystemTime::now();
    for version in [&TLS12, &TLS13] {
        let read = |client| {
            send(node, &setup.tls(version, client), &get("/v1/kv")).map(|response| response.status)
        };
        assert_eq!(
            read(Some(setup.authority.issue("a", now + HOUR))),
            Some(200)
        );
        assert_eq!(read(None), Some(401));
        assert_eq!(
            read(Some(Authority::new("ca").issue("a", now + HOUR))),
            None
        );
        assert_eq!(read(Some(setup.authority.issue("a", now - HOUR))), None);
    }
    wait_for_line(node, "not from an authority in client_ca");
    wait_for_line(node, "certificate expired");
}

#[test]
#[ignore = "slow"]
fn a_connection_ends_when_its_certificate_expires_or_its_authority_is_removed() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let open = |tls| {
        let mut connection = Connection::open_tls(node.port, &tls).unwrap();
        connection
            .exchange(&get("/v1/kv"))
            .unwrap()
            .expect_status(200);
        connection
    };
    let await_end = |connection: &mut Connection| {
        eventually("it ends", WAIT_TIMEOUT, || {
            connection.exchange(&get("/v1/kv")).err()
        });
    };
    let brief = setup
        .authority
        .issue("brief", SystemTime::now() + Duration::from_secs(5));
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

fn wait_for_finding(node: &Node, words: &str) {
    let diagnosis = || {
        node.send(&get("/v1/cluster/doctor"))
            .field("findings")
            .to_string()
    };
    eventually(words, WAIT_TIMEOUT, || {
        diagnosis().contains(words).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn an_authority_counts_only_while_it_is_valid_also_for_open_connections() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let now = SystemTime::now();
    let [expired, brief] = [
        ("expired", now - HOUR),
        ("brief", now + Duration::from_secs(10)),
    ]
    .map(|(name, expires)| Authority::root(name, expires, &rcgen::PKCS_ECDSA_P256_SHA256));
    setup.write(
        "ca.pem",
        &[&expired, &brief, &setup.authority]
            .map(|authority| authority.0.pem())
            .concat(),
    );
    wait_for_finding(node, "an authority in client_ca has expired");
    let [expired, brief] =
        [expired, brief].map(|authority| setup.tls(&TLS13, Some(authority.issue("a", now + HOUR))));
    let mut connection = Connection::open_tls(node.port, &brief).unwrap();
    connection
        .exchange(&get("/v1/kv"))
        .unwrap()
        .expect_status(200);
    assert!(send(node, &expired, &get("/v1/kv")).is_none());
    wait_for_line(node, "its authority in client_ca has expired");
    eventually("it ends", WAIT_TIMEOUT, || {
        connection.exchange(&get("/v1/kv")).err()
    });
    send(node, &setup.client("a"), &get("/v1/kv"))
        .unwrap()
        .expect_status(200);
}

#[test]
fn a_listed_certificate_that_is_no_authority_issues_no_others() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let expires = SystemTime::now() + YEAR;
    let mut params = Authority::params("client", expires);
    params.is_ca = IsCa::ExplicitNoCa;
    let listed = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    setup.write("ca.pem", &listed.pem());
    wait_for_line(node, "new_keys");
    let forged = setup.tls(&TLS13, Some(Authority(listed).issue("forged", expires)));
    assert!(send(node, &forged, &get("/v1/kv")).is_none());
    wait_for_line(node, "may not issue certificates");
}

#[test]
fn the_whole_chain_is_checked_and_an_expired_one_never_replaces_a_valid_one() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let now = SystemTime::now();
    for (expires, finding) in [
        (now - HOUR, "server.pem has expired"),
        (
            now + HOUR * 80,
            "a certificate in tls_cert expires in 3 days",
        ),
    ] {
        let intermediate = setup.authority.intermediate(expires);
        let (leaf, key) = intermediate.issue("server", now + YEAR);
        setup.write("server.key", &key.serialize_pem());
        setup.write("server.pem", &(leaf.pem() + &intermediate.0.pem()));
        wait_for_finding(node, finding);
        send(node, &setup.client("a"), &get("/v1/kv"))
            .unwrap()
            .expect_status(200);
    }
}

#[test]
fn a_missing_file_is_reported_and_the_others_are_still_reloaded() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    std::fs::remove_file(setup.cluster.path().join("server.key")).unwrap();
    node.write_secret("no secret");
    setup.write("ca.pem", &Authority::new("next").0.pem());
    wait_for_line(node, "new_keys");
    assert!(send(node, &setup.client("a"), &get("/v1/kv")).is_none());
    wait_for_finding(node, "server.key");
    wait_for_finding(node, "the cluster secret in");
}

#[test]
fn p521_and_a_self_signed_certificate_are_accepted_as_by_etcd() {
    let setup = Setup::start(1);
    let node = &setup.cluster.nodes[0];
    let expires = SystemTime::now() + YEAR;
    let p521 = Authority::root("p521", expires, &rcgen::PKCS_ECDSA_P521_SHA512);
    let [listed, unlisted] = [(); 2].map(|()| {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
        (
            Authority::params("self", expires)
                .self_signed(&key)
                .unwrap(),
            key,
        )
    });
    setup.write("ca.pem", &(p521.0.pem() + &listed.0.pem()));
    wait_for_line(node, "new_keys");
    let read = |certificate| {
        send(node, &setup.tls(&TLS13, Some(certificate)), &get("/v1/kv"))
            .map(|response| response.status)
    };
    let statuses = [p521.issue("a", expires), listed, unlisted].map(read);
    assert_eq!(statuses, [Some(200), Some(200), None]);
    wait_for_line(node, "One with CA:TRUE must itself be in client_ca");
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
    login.args([
        "login",
        &format!("https://127.0.0.1:{}", node.port),
        "--secret",
    ]);
    login.arg(setup.write("cluster.secret", &setup.secret));
    let output = login
        .env_clear()
        .env("HOME", setup.cluster.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn curl_gets_an_early_error_over_http2() {
    let setup = Setup::start(1);
    let url = format!("https://localhost:{}/v1/kv/k", setup.cluster.nodes[0].port);
    let body = format!("@{}", setup.write("body", &"x".repeat(1 << 20)).display());
    for _ in 0..10 {
        let mut curl = Command::new("curl");
        curl.args([
            "-sSk",
            "--noproxy",
            "*",
            "--http2",
            "-XPUT",
            "--data-binary",
            &body,
            &url,
        ]);
        let output = curl.output().unwrap();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("unauthenticated"),
            "{output:?}"
        );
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
