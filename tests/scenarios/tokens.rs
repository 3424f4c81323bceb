//! The life of a token: the warning before it expires, renewal, rotation and restore.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bitacora_consensus::archive::{RestoreTarget, write_new_cluster};
use bitacora_os::Os;
use bitacora_state::command::{Annotation, Command, NewToken, Proposal, TokenChange, TokenExpiry};
use bitacora_types::{Index, Position, Rights, Term, TokenId};
use serde_json::{Value as Json, json};

use crate::fixtures::followers::inject;
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::{WAIT_TIMEOUT, eventually, secret};

fn issue(node: &Node, arguments: &str) -> String {
    node.shell(&format!("bitacora token {arguments}"), 0)
        .0
        .trim()
        .to_owned()
}

fn write_status(node: &Node, token: &str) -> u16 {
    node.send(&put("/v1/kv/app/a", "1").token(token)).status
}

/// The last index that `leader` knows to be on the disk of `member`.
fn match_index(leader: &Node, member: &Node) -> Option<u64> {
    let members = leader.send(&get("/v1/cluster")).field("members");
    let is_member = |found: &&Json| found["name"] == member.name;
    members.as_array()?.iter().find(is_member)?["match_index"].as_u64()
}

/// Creates a token whose entry `unaware` has, without learning that it is committed.
fn create_token_behind(leader: &Node, follower: &Node, unaware: &Node) -> String {
    let before = match_index(leader, unaware);
    for node in [leader, follower] {
        inject(
            node,
            &json!({"kind": "slow-disk", "delay": "400ms", "for": "5m"}),
        );
    }
    std::thread::scope(|scope| {
        let created = scope.spawn(|| secret::create_token(leader, "web", r#""write":["app/"]"#));
        eventually("the entry has arrived", WAIT_TIMEOUT, || {
            (match_index(leader, unaware) > before).then_some(())
        });
        inject(
            unaware,
            &json!({"kind": "disconnect", "peer": leader.name, "for": "5m"}),
        );
        created.join().unwrap()
    })
}

/// The write goes through a follower that knows the token. The leader itself would catch up while
/// it authenticates the client.
#[test]
#[ignore = "slow"]
fn a_new_leader_accepts_a_token_that_it_has_not_applied_yet() {
    let mut cluster = Cluster::start_secured(3, &["--enable-faults"], &secret::new());
    let leader = cluster.leader();
    let successor = (leader + 1) % 3;
    let follower = (leader + 2) % 3;
    let node = &mut cluster.nodes[successor];
    assert_eq!(node.stop(), 0);
    node.set_flag("--election-timeout-min", "1s");
    node.set_flag("--election-timeout-max", "2s");
    node.start();
    cluster.wait_until_ready();
    cluster.wait_all_caught_up();

    let nodes = &cluster.nodes;
    let token = create_token_behind(&nodes[leader], &nodes[follower], &nodes[successor]);
    nodes[follower]
        .send(&get("/v1/token").token(&token))
        .expect_status(200);
    // After a kill, the follower would campaign at once.
    cluster.nodes[leader].pause();

    let former = &cluster.nodes[leader].name;
    let follower = &cluster.nodes[follower];
    eventually("the follower knows a new leader", WAIT_TIMEOUT, || {
        (follower.heartbeat()["leader"].as_str()? != former).then_some(())
    });
    let write = put("/v1/kv/app/a?timeout=15s", "1").token(&token);
    follower.send(&write).expect_status(200);
}

#[test]
fn both_tokens_work_after_a_rotation_until_the_grace_period_or_a_revocation_ends_them() {
    let cluster = Cluster::start_secured(3, &[], &secret::new());
    let node = &cluster.nodes[cluster.followers()[0]];
    let first = issue(node, "create web --write app/ --ttl 30d");
    let grant = node
        .send(&post("/v1/leases", r#"{"ttl":"1h"}"#).token(&first))
        .field("lease");
    let second = issue(node, "rotate web");
    assert_eq!(
        [&first, &second].map(|token| write_status(node, token)),
        [200; 2]
    );
    let keep_alive = post(
        format!("/v1/leases/{}/keepalive", grant.as_str().unwrap()),
        "",
    );
    node.send(&keep_alive.token(&second)).expect_status(200);

    let third = issue(node, "rotate web --grace 0s");
    for old in [&first, &second] {
        let has_expired = || (write_status(node, old) != 200).then_some(());
        eventually(
            "the grace period ends for all old tokens",
            WAIT_TIMEOUT,
            has_expired,
        );
    }
    let fourth = issue(node, "rotate web");
    assert_eq!(
        [&third, &fourth].map(|token| write_status(node, token)),
        [200; 2]
    );
    node.send(&post("/v1/tokens/web/rotate", "").token(&third))
        .expect_status(403);
    node.shell("bitacora token revoke web", 0);
    assert!(
        [&third, &fourth]
            .iter()
            .all(|token| matches!(write_status(node, token), 401 | 403))
    );
    assert_eq!(
        node.send(&post("/v1/tokens/web/renew", "")).code(),
        "token_not_found"
    );
    let (status, _) = node.shell("bitacora status", 0);
    assert_eq!(status.matches("  https://").count(), 3, "{status}");
}

#[test]
fn doctor_and_a_metric_warn_before_a_token_expires_and_the_printed_command_renews_it() {
    const DAY_MS: u64 = 86_400_000;
    let now_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_millis() as u64;
    // A token that was created 87 days ago.
    let mut state = bitacora_state::State::new();
    let expiry = TokenExpiry {
        ttl_ms: 90 * DAY_MS,
        unix_ms: now_ms + 3 * DAY_MS,
    };
    let id = TokenId::new(7);
    let name = "web".parse().unwrap();
    let new = NewToken {
        id,
        name,
        hash: [7; 32],
        rights: Rights::ADMIN,
        expiry,
        maker: None,
    };
    let origin = "a".parse().unwrap();
    let command = Command::Token(TokenChange::Create(new));
    let proposal = Proposal {
        wall_unix_ms: 0,
        origin,
        principal: None,
        annotation: Annotation::default(),
        command,
    };
    state
        .apply(
            Position {
                term: Term::new(3),
                index: Index::new(5),
            },
            Some(proposal),
        )
        .unwrap();
    let mut cluster = Cluster::unstarted(1, &[]);
    let node = &mut cluster.nodes[0];
    let data_dir = &node.data_dir;
    let log_dir = &node.data_dir.join("log");
    let name = node.name.parse().unwrap();
    let url = node.url().parse().unwrap();
    std::fs::create_dir_all(data_dir).unwrap();
    let os = Os::system();
    let storage = bitacora_backups::create_storage(&os, data_dir, 1 << 20).unwrap();
    let target = RestoreTarget { log_dir, name, url };
    let identity = write_new_cluster(&os, &storage, state.current(), &target).unwrap();
    bitacora_consensus::identity::save(&*os.disk, data_dir, &identity).unwrap();
    node.start();
    cluster.wait_until_ready();

    let node = &cluster.nodes[0];
    issue(node, "create short --admin --ttl 1h");
    let expires_after = |days: u64| {
        let seconds = node.metric("bitacora_token_expires_seconds", "");
        let left = Duration::from_secs_f64(seconds)
            .as_millis()
            .saturating_sub(now_ms.into());
        ((left as u64 + 1000) / DAY_MS == days).then_some(())
    };
    eventually("the metric shows the expiry", WAIT_TIMEOUT, || {
        expires_after(3)
    });
    let finding = || {
        let findings = node.send(&get("/v1/cluster/doctor")).field("findings");
        findings
            .as_array()
            .unwrap()
            .iter()
            .find(|finding| finding["code"] == "token_expires")
            .cloned()
    };
    let found = finding().unwrap();
    assert!(
        found["message"]
            .as_str()
            .unwrap()
            .ends_with("refused: web in 2 days"),
        "{found}"
    );
    node.shell(
        found["action"].as_str().unwrap().split('`').nth(1).unwrap(),
        0,
    );
    assert_eq!(finding(), None);
    eventually("the metric shows the renewal", WAIT_TIMEOUT, || {
        expires_after(90)
    });
}

#[test]
fn a_lost_majority_is_recovered_from_a_stopped_node_and_clients_keep_their_tokens() {
    let text = secret::new();
    let mut cluster = Cluster::start_secured(3, &["--snapshot-entries", "20"], &text);
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    let token = issue(node, "create web --read app/ --write app/");
    for number in 0..50 {
        node.send(&put("/v1/kv/app/n", number.to_string()).token(&token))
            .expect_status(200);
    }
    let dir = node.data_dir.display().to_string();
    let backup = format!("bitacora backup saved --data-dir '{dir}'");
    assert!(node.shell(&backup, 1).1.contains("stop it first"));
    cluster.nodes.iter_mut().for_each(Node::kill);

    let node = &mut cluster.nodes[leader];
    node.shell(&backup, 0);
    node.shell(
        &format!("bitacora backup '{dir}/identity' --force --data-dir '{dir}'"),
        64,
    );
    node.shell(&format!("cp -a '{dir}' copy && rm copy/log/*"), 0);
    node.shell("bitacora check copy", 74);
    node.shell("bitacora backup other --data-dir copy", 74);
    let restore = format!(
        "bitacora restore saved --node-id {} --advertise {}",
        node.name,
        node.url()
    );
    let (printed, _) = node.shell(&format!("{restore} --data-dir 'new dir'"), 0);
    assert!(
        printed.contains("\nweb ") && printed.contains("valid again"),
        "{printed}"
    );
    // The printed commands start the node.
    std::fs::write(node.log_file.with_file_name("cluster.secret"), &text).unwrap();
    let commands: Vec<_> = printed
        .lines()
        .filter(|line| line.starts_with("  bitacora"))
        .collect();
    let read = format!("BITACORA_TOKEN={token} bitacora get app/n");
    let script = format!(
        "{} --exit-with-parent $$ >&2 &
         for _ in $(seq 300); do {read} && break; sleep 0.1; done; kill $!; wait",
        commands[0]
    );
    let (printed, log) = node.shell(&script, 0);
    assert!(printed.ends_with("49"), "{printed}\n{log}");

    node.wipe();
    let (printed, _) = node.shell(&format!("{restore} --data-dir '{dir}' --drop-tokens"), 0);
    assert!(printed.contains("left out"), "{printed}");
    node.start();
    eventually("the node is ready", WAIT_TIMEOUT, || {
        node.is_ready().then_some(())
    });
    assert_eq!(write_status(node, &token), 401);
    assert_eq!(node.metric("bitacora_backup_timestamp_seconds", ""), 0.0);
    node.send(&get("/v1/backup")).expect_status(200);
    let is_recorded = || (node.metric("bitacora_backup_timestamp_seconds", "") > 1e9).then_some(());
    eventually("the metric shows the backup", WAIT_TIMEOUT, is_recorded);
}

#[test]
fn a_token_that_was_made_anonymously_is_refused_until_an_administrator_keeps_it() {
    let mut cluster = Cluster::start_secured(1, &["--insecure", "clients"], &secret::new());
    let node = &mut cluster.nodes[0];
    let port = node.port;
    let send = |path: &str, body: Json, token: Option<&str>| {
        let request = post(format!("/v1/tokens{path}"), body.to_string());
        let request = match token {
            Some(token) => request.token(token),
            None => request,
        };
        support::http::send_request(port, &request).unwrap()
    };
    let make = |path: &str, body: Json, token: Option<&str>| {
        let created = send(path, body, token).expect_status(200).field("token");
        created.as_str().unwrap().to_owned()
    };
    let admin = |name: &str| json!({"name": name, "admin": true});

    let ana = secret::create_token(node, "ana", r#""admin":true"#);
    let web = make("", json!({"name": "web", "write": ["app/"]}), Some(&ana));
    let by_application = make("", admin("escalated"), Some(&web));
    let anonymous = make("", admin("anonymous"), None);
    let by_anonymous = make("", admin("indirect"), Some(&anonymous));
    let rotated = make("/web/rotate", json!({}), None);
    for token in [None, Some(anonymous.as_str())] {
        send("/anonymous/keep", json!({}), token).expect_status(403);
    }

    // The name of a token passes to a real administrator while its request is on the way.
    let body = admin("late").to_string();
    let head = format!(
        "POST /v1/tokens HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
         expect: 100-continue\r\ncontent-length: {}\r\n\r\n",
        make("", admin("ops"), None),
        body.len()
    );
    let mut held = support::http::Connection::open(port).unwrap();
    held.send(head.as_bytes()).unwrap();
    assert_eq!(held.read_head().unwrap().status, 100);
    node.send(&support::http::delete("/v1/tokens/ops"))
        .expect_status(200);
    secret::create_token(node, "ops", r#""admin":true"#);
    held.send(body.as_bytes()).unwrap();
    held.read_response("POST").unwrap().expect_status(200);

    node.stop();
    node.set_flag("--insecure", "");
    node.start();
    cluster.wait_until_ready();
    let node = &cluster.nodes[0];
    for token in [&by_application, &anonymous, &by_anonymous, &rotated] {
        assert_eq!(write_status(node, token), 401);
    }
    assert_eq!(
        [write_status(node, &ana), write_status(node, &web)],
        [200; 2]
    );
    let (findings, _) = node.shell("bitacora doctor", 1);
    assert!(
        findings.contains("anonymous, escalated, indirect, late, web"),
        "{findings}"
    );

    send("/web/keep", json!({}), Some(&ana)).expect_status(409);
    issue(node, "keep anonymous");
    assert_eq!(
        [
            write_status(node, &anonymous),
            write_status(node, &by_anonymous)
        ],
        [200, 401]
    );
    let list = issue(node, "list");
    assert!(list.contains("system:anonymous, kept by admin"), "{list}");

    send("/web/rotate", json!({}), Some(&ana)).expect_status(200);
    let (findings, _) = node.shell("bitacora doctor", 1);
    assert!(findings.contains("escalated, indirect, late"), "{findings}");
    assert!(!findings.contains("late, web"), "{findings}");
}
