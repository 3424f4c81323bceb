//! Compatibility with the legacy program: its three environments, started in any order, and its
//! curl command.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::fixtures::legacy::{
    LOCALHOST, WRITTEN, assert_legacy_contract, curl, environments, legacy_cluster,
    legacy_cluster_at, start_in_order,
};
use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{delete, post, put};
use support::ports::{self, Ports};
use support::process::command;
use support::{BITACORA, WAIT_TIMEOUT, assert_when_timed, consistently, eventually};

const NOT_ENOUGH: &str = r#"{"error":"No hay suficientes confirmaciones de seguidores."}"#;

/// `/escribir` uses the default timeout of 5 s. The rest is reserve for a busy machine.
const ESCRIBIR_TIME_MAX: Duration = Duration::from_secs(12);

const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

#[test]
fn legacy_nodes_form_a_cluster_in_any_start_order_and_the_curl_command_works() {
    for order in ORDERS {
        let mut cluster = legacy_cluster(&[]);
        start_in_order(order, &mut cluster);
        assert_legacy_contract(&cluster);
        let log = cluster.nodes[0].log_text();
        assert!(
            log.contains("Nodo listo en") && !log.contains("URL_LIDER"),
            "{log}"
        );
        for log in cluster.nodes.iter().map(Node::log_text) {
            let english = [
                "start the nodes",
                "starting:",
                "the log is open",
                "waiting for a leader",
            ];
            assert!(!english.iter().any(|phrase| log.contains(phrase)), "{log}");
        }
        assert!(
            !log.contains("miembro responde"),
            "followers keep the URLs of SEGUIDORES: {log}"
        );
    }
}

#[test]
fn legacy_nodes_form_a_cluster_with_any_spelling_of_localhost() {
    let number = "http://127.0.0.1";
    let capitals = "HTTP://LocalHost";
    for hosts in [[number; 2], [number, capitals], ["http://[::1]", number]] {
        let mut cluster = legacy_cluster_at(hosts, &[]);
        start_in_order([1, 2, 0], &mut cluster);
        assert_legacy_contract(&cluster);
    }
}

#[test]
fn another_server_on_the_ipv6_loopback_port_is_not_mistaken_for_the_leader() {
    // macOS has such a program at port 5000. The test is useful only where `localhost` resolves to
    // `::1` first, as on most systems.
    let mut cluster = legacy_cluster(&[]);
    let Ok(other) = TcpListener::bind(("::1", cluster.nodes[0].port)) else {
        println!("this machine has no IPv6: not tried");
        return;
    };
    std::thread::spawn(move || {
        for stream in other.incoming().flatten() {
            let response =
                b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            // The client may have closed the connection.
            let _ = (&stream)
                .read(&mut [0; 1024])
                .and_then(|_| (&stream).write_all(response));
        }
    });
    start_in_order([0, 1, 2], &mut cluster);
    assert_legacy_contract(&cluster);
}

#[test]
fn the_legacy_ports_work_when_they_are_free() {
    let own = [5000, 5001, 5002];
    let Some(_held) = ports::try_reserve(own[0], 3) else {
        println!("one of the ports {own:?} is taken: not tried");
        return;
    };
    let mut cluster =
        Cluster::from_environments(Ports::reserve(), environments(own, LOCALHOST, &[]));
    start_in_order([0, 1, 2], &mut cluster);
    assert_legacy_contract(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_write_without_confirmations_fails_in_time_and_succeeds_once_followers_return() {
    let mut cluster = legacy_cluster(&[]);
    start_in_order([0, 1, 2], &mut cluster);
    let leader = cluster.leader();
    let followers = cluster.followers();
    for position in &followers {
        cluster.nodes[*position].kill();
    }
    let started = Instant::now();
    let result = curl(cluster.nodes[leader].port);
    let elapsed = started.elapsed();
    assert_eq!(result, ("500".to_owned(), NOT_ENOUGH.to_owned()));
    assert_when_timed!(elapsed < ESCRIBIR_TIME_MAX, "{elapsed:?}");
    // The response stays the same after the leader has noticed the missing followers.
    let result = curl(cluster.nodes[leader].port);
    assert_eq!(result, ("500".to_owned(), NOT_ENOUGH.to_owned()));
    for position in &followers {
        cluster.nodes[*position].start();
    }
    assert_first_node_accepts_writes(&cluster);
}

#[test]
fn a_write_before_the_first_start_of_the_followers_lacks_confirmations() {
    let mut cluster = legacy_cluster(&[]);
    cluster.nodes[0].start();
    eventually("the node responds", WAIT_TIMEOUT, || {
        cluster.nodes[0].is_live().then_some(())
    });
    let (status, body) = curl(cluster.nodes[0].port);
    assert_eq!(status, "500");
    assert_eq!(
        body,
        r#"{"error":"No hay suficientes confirmaciones de seguidores."}"#
    );
}

#[test]
fn two_required_confirmations_need_both_followers() {
    let mut cluster = legacy_cluster(&[("MIN_CONFIRMACIONES_REQUERIDAS", "2")]);
    start_in_order([0, 1, 2], &mut cluster);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    assert_eq!(
        curl(cluster.nodes[leader].port),
        ("200".to_owned(), WRITTEN.to_owned())
    );
    cluster.nodes[follower].kill();
    let started = Instant::now();
    let result = curl(cluster.nodes[leader].port);
    let elapsed = started.elapsed();
    assert_eq!(result, ("500".to_owned(), NOT_ENOUGH.to_owned()));
    assert_when_timed!(elapsed < ESCRIBIR_TIME_MAX, "{elapsed:?}");
    // The English route needs only one confirmation, which makes a majority.
    cluster.nodes[leader]
        .send(&post("/write", r#"{"clave":"otro"}"#))
        .expect_status(200);
    cluster.nodes[follower].start();
    cluster.wait_until_ready();
    let leader = cluster.leader();
    assert_eq!(
        curl(cluster.nodes[leader].port),
        ("200".to_owned(), WRITTEN.to_owned())
    );
}

#[test]
fn one_required_confirmation_is_no_more_than_the_majority() {
    let mut cluster = legacy_cluster(&[("MIN_CONFIRMACIONES_REQUERIDAS", "1")]);
    start_in_order([2, 0, 1], &mut cluster);
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    cluster.nodes[follower].kill();
    assert_eq!(
        curl(cluster.nodes[leader].port),
        ("200".to_owned(), WRITTEN.to_owned())
    );
}

fn assert_first_node_accepts_writes(cluster: &Cluster) {
    eventually("node_1 leads", WAIT_TIMEOUT, || {
        (cluster.find_leader() == Some(0)).then_some(())
    });
    assert_eq!(
        curl(cluster.nodes[0].port),
        ("200".to_owned(), WRITTEN.to_owned())
    );
}

fn wait_for_log(node: &Node, text: &str) {
    let what = format!("{} prints {text}", node.name);
    eventually(&what, WAIT_TIMEOUT, || {
        node.log_text().contains(text).then_some(())
    });
}

#[test]
fn the_terminals_show_the_messages_in_spanish_with_keys_and_without_values() {
    let mut cluster = legacy_cluster(&[]);
    start_in_order([0, 1, 2], &mut cluster);
    assert_first_node_accepts_writes(&cluster);
    let url = |at: usize| format!("http://localhost:{}", cluster.nodes[at].port);
    let second = url(1);
    let third = url(2);
    wait_for_log(&cluster.nodes[0], r#"Escritura recibida: guardar "clave""#);
    wait_for_log(&cluster.nodes[0], "(mínimo requerido: 1)");
    for (at, url) in [(1, &second), (2, &third)] {
        wait_for_log(&cluster.nodes[0], &format!("Respuesta de {url}: 200"));
        wait_for_log(
            &cluster.nodes[at],
            r#"replicada desde node_1: guardar "clave""#,
        );
    }
    wait_for_log(&cluster.nodes[0], "Heartbeats respondidos");
    wait_for_log(&cluster.nodes[1], "Heartbeats recibidos");

    cluster.nodes[2].kill();
    assert_first_node_accepts_writes(&cluster);
    wait_for_log(&cluster.nodes[0], &format!("Error al replicar a {third}: "));
    let address = format!("localhost:{}", cluster.nodes[2].port);
    wait_for_log(
        &cluster.nodes[0],
        &format!("node_3 ({address}) no responde"),
    );
    cluster.nodes[2].start();
    wait_for_log(
        &cluster.nodes[0],
        &format!("node_3 ({address}) responde de nuevo"),
    );

    cluster.nodes[0].kill();
    let leader = &cluster.nodes[cluster.leader()];
    wait_for_log(leader, &format!("Nuevo líder: {} (este nodo)", leader.name));
    wait_for_log(leader, "Voto de node_");
    for node in &cluster.nodes {
        let text = node.log_text();
        assert!(!text.contains("valor") && !text.contains(" { "), "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn the_first_node_leads_again_after_each_return_but_does_not_undo_a_transfer() {
    let mut cluster = legacy_cluster(&[]);
    start_in_order([0, 1, 2], &mut cluster);
    let another_leads = |cluster: &Cluster| {
        let leads = |node: &Node| {
            node.try_heartbeat()
                .is_some_and(|beat| beat["role"] == "leader")
        };
        eventually("another node leads", WAIT_TIMEOUT, || {
            cluster.nodes[1..].iter().any(leads).then_some(())
        });
    };
    cluster.nodes[0].kill();
    another_leads(&cluster);
    cluster.nodes[0].start();
    assert_first_node_accepts_writes(&cluster);
    cluster.nodes[0].pause();
    another_leads(&cluster);
    cluster.nodes[0].resume();
    assert_first_node_accepts_writes(&cluster);

    cluster.wait_until_all_follow(WAIT_TIMEOUT);
    let transfer = [
        "cluster",
        "transfer",
        "node_2",
        "--url",
        &cluster.nodes[0].url(),
    ];
    assert!(
        command(BITACORA)
            .args(transfer)
            .output()
            .unwrap()
            .status
            .success()
    );
    consistently("node_1 follows", Duration::from_secs(3), || {
        cluster.nodes[0].heartbeat()["role"] != "leader"
    });
}

fn journal(cluster: &Cluster, name: &str) -> String {
    std::fs::read_to_string(cluster.path().join(name)).unwrap_or_default()
}

/// Waits until the file ends with a line for this key.
fn journal_up_to(cluster: &Cluster, name: &str, key: &str) -> Vec<serde_json::Value> {
    let text = eventually(&format!("{name} has {key}"), WAIT_TIMEOUT, || {
        let has_key = |text: &String| text.contains(&format!("\"{key}\":")) && text.ends_with('\n');
        Some(journal(cluster, name)).filter(has_key)
    });
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
#[ignore = "slow"]
fn the_journals_have_each_write_once_and_agree_after_kills() {
    use std::os::unix::fs::PermissionsExt;
    let mut cluster = legacy_cluster(&[("BITACORA_ELECTION_TIMEOUT_MAX", "6s")]);
    start_in_order([0, 1, 2], &mut cluster);
    let mut expected = Vec::new();
    for round in 0..6 {
        let leader = &cluster.nodes[0];
        for number in 0..20 {
            let key = format!("k{round}-{number}");
            leader
                .send(&put(format!("/v1/kv/{key}"), "v"))
                .expect_status(200);
            leader
                .send(&put(format!("/v1/kv/{key}"), "no").header("If-None-Match", "*"))
                .expect_status(412);
            expected.push(serde_json::json!({ key: "v" }));
        }
        cluster.nodes[round % 3].kill();
        // As if the kill had come in the middle of a line.
        let path = cluster
            .path()
            .join(format!("registro_node_{}.log", round % 3 + 1));
        let file = std::fs::OpenOptions::new().append(true).open(path);
        file.unwrap().write_all(b"{\"index\":99").unwrap();
        cluster.nodes[round % 3].start();
        eventually("node_1 leads", WAIT_TIMEOUT, || {
            (cluster.find_leader() == Some(0)).then_some(())
        });
    }
    cluster.nodes[0]
        .send(&delete("/v1/kv/k0-0"))
        .expect_status(200);
    cluster.nodes[0]
        .send(&put("/v1/kv/end", "v"))
        .expect_status(200);
    expected.extend([serde_json::json!({}), serde_json::json!({"end": "v"})]);
    for name in [
        "registro_node_1.log",
        "registro_node_2.log",
        "registro_node_3.log",
    ] {
        let lines = journal_up_to(&cluster, name, "end");
        assert_eq!(
            lines
                .iter()
                .map(|line| line["data"].clone())
                .collect::<Vec<_>>(),
            expected
        );
        assert_eq!(
            journal(&cluster, name),
            journal(&cluster, "registro_node_1.log")
        );
        let mode = std::fs::metadata(cluster.path().join(name))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}

#[test]
fn a_journal_that_cannot_be_written_is_completed_later_and_no_two_nodes_share_one() {
    let mut cluster = legacy_cluster(&[("ARCHIVO_LOG", "logs/registro.log")]);
    start_in_order([0, 1, 2], &mut cluster);
    assert_first_node_accepts_writes(&cluster);
    cluster
        .nodes
        .iter()
        .for_each(|node| wait_for_log(node, "cannot write ARCHIVO_LOG"));
    std::fs::create_dir(cluster.path().join("logs")).unwrap();
    assert_eq!(
        journal_up_to(&cluster, "logs/registro.log", "clave").len(),
        1
    );
    let owner = journal(&cluster, "logs/.registro.log.owner");
    for node in cluster
        .nodes
        .iter()
        .filter(|node| !owner.contains(&node.name))
    {
        let own = format!("logs/registro_{}.log", node.name);
        assert_eq!(journal_up_to(&cluster, &own, "clave").len(), 1);
    }
}

#[test]
#[ignore = "slow"]
fn the_journal_records_the_range_that_a_snapshot_skipped() {
    let mut cluster = legacy_cluster(&[
        ("BITACORA_SNAPSHOT_ENTRIES", "100"),
        ("BITACORA_LOG_KEEP_BYTES", "0"),
        ("BITACORA_HISTORY_MAX_BYTES", "2MiB"),
        ("BITACORA_SNAPSHOT_LOG_BYTES", "1MiB"),
    ]);
    start_in_order([0, 1, 2], &mut cluster);
    assert_first_node_accepts_writes(&cluster);
    journal_up_to(&cluster, "registro_node_3.log", "clave");
    cluster.nodes[2].kill();
    let leader = &cluster.nodes[0];
    let number = |value: &serde_json::Value| value.as_u64().unwrap();
    let write = |path| {
        let receipt = leader.send(&put(path, "v")).expect_status(200);
        number(&receipt.field("index"))
    };
    let mut written = leader.prune_history(20);
    eventually("the log is trimmed", WAIT_TIMEOUT, || {
        written.push(write("/v1/kv/small"));
        (leader.first_log_index() > 20).then_some(())
    });
    written.push(write("/v1/kv/end"));
    cluster.nodes[2].start();
    let lines = journal_up_to(&cluster, "registro_node_3.log", "end");
    assert_eq!(
        number(&lines[1]["skipped"]["from"]),
        number(&lines[0]["index"]) + 1
    );
    // Each write has a line, unless it is in a skipped range. Retention may add a second range.
    let mut journaled = Vec::new();
    for line in &lines[1..] {
        let Some(range) = line.get("skipped") else {
            journaled.push(number(&line["index"]));
            continue;
        };
        let skipped = number(&range["from"])..=number(&range["to"]);
        written.retain(|index| !skipped.contains(index));
    }
    assert_eq!(journaled, written);
}

#[test]
fn the_help_of_serve_names_the_variables() {
    let help = command(BITACORA)
        .args(["serve", "--help"])
        .output()
        .unwrap()
        .stdout;
    let help = String::from_utf8(help).unwrap();
    for variable in bitacora_config::legacy_env::VARIABLES {
        let name = variable.name;
        assert!(help.contains(name), "{name}");
    }
}

#[test]
fn the_journal_shows_what_was_sent() {
    let mut cluster = legacy_cluster(&[]);
    start_in_order([0, 1, 2], &mut cluster);
    let follower = &cluster.nodes[cluster.followers()[0]];
    let typed = r#"{"z":30,"a":"30","m":true,"n":null,"o":{"y":1.10,"x":[]}}"#;
    let fields: Vec<_> = (0..300)
        .rev()
        .map(|number| format!(r#""k{number}":0"#))
        .collect();
    let long = format!("{{{}}}", fields.join(","));
    let json = |body| put("/v1/kv/j?exact=true", body).header("Content-Type", "application/json");
    let writes = [
        (post("/replicar", typed), typed),
        (post("/replicar", long.clone()), &long),
        (post("/replicar", "[1, 2]"), r#"{"datos":[1,2]}"#),
        (post("/replicar", "{}"), r#"{"datos":{}}"#),
        (json("[1,\n2]\n"), r#"{"j":[1, 2]}"#),
        (json("1}}\n{"), r#"{"j":"1}}\n{"}"#),
        (json(r#""\ud800""#), r#"{"j":"\"\\ud800\""}"#),
        (delete("/v1/kv/n"), r#"{},"deleted":["n"]"#),
        (put("/v1/kv/last", "30"), r#"{"last":"30"}"#),
    ];
    for (request, _) in &writes {
        follower.send(request).expect_status(200);
    }
    assert_eq!(
        journal_up_to(&cluster, "registro_node_1.log", "last").len(),
        writes.len()
    );
    for (line, (_, data)) in journal(&cluster, "registro_node_1.log").lines().zip(writes) {
        assert!(line.ends_with(&format!(r#""data":{data}}}"#)), "{line}");
    }
}
