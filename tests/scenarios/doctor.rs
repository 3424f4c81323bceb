//! Tests `doctor`, `status` and the list of members: they report problems and the next step, and
//! the exit code shows the severity.

use std::io::{Read, Write};
use std::net::TcpListener;

use serde_json::{Value as Json, json};

use crate::fixtures::doctor::{doctor, has_finding, run_cli};
use crate::support;
use support::cluster::Cluster;
use support::http::{get, post};
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT, assert_when_timed, eventually};

fn status(cluster: &Cluster) -> Json {
    run_cli(&["status"], &[&cluster.nodes[cluster.leader()]]).1
}

/// Returns the member with this name from a status or a diagnosis.
fn find_node<'a>(report: &'a Json, name: &str) -> &'a Json {
    report["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .find(|node| node["name"] == *name)
        .unwrap()
}

#[test]
fn doctor_reports_missing_nodes_and_exits_by_severity() {
    let mut cluster = Cluster::start_with_fast_elections();
    let follower = cluster.followers()[0];
    let name = cluster.nodes[follower].name.clone();
    cluster.nodes[follower].pause();
    let (code, report, _) = eventually("doctor reports the hung node", WAIT_TIMEOUT, || {
        let result = doctor(&cluster);
        has_finding(&result.1, "unreachable", Some(&name)).then_some(result)
    });
    assert_eq!(
        (code, has_finding(&report, "no_fault_tolerance", None)),
        (1, true),
        "{report}"
    );
    // The node that hangs takes only a part of the time that the client has.
    let hurried = get("/v1/cluster/doctor?timeout=400ms").timeout(WAIT_TIMEOUT);
    let report = cluster.nodes[cluster.leader()]
        .send(&hurried)
        .expect_status(200)
        .json();
    let waited = find_node(&report, &name)["round_trip_ms"].as_f64().unwrap();
    assert_when_timed!(waited < 900.0, "{report}");
    cluster.nodes[follower].resume();

    let leader = cluster.leader();
    let others = cluster.followers();
    cluster.nodes[others[0]].kill();
    cluster.nodes[others[1]].kill();
    let (code, report, _) = doctor(&cluster);
    assert_eq!(
        (code, has_finding(&report, "no_quorum", None)),
        (2, true),
        "{report}"
    );
    for finding in report["findings"].as_array().unwrap() {
        assert!(!finding["action"].as_str().unwrap().is_empty(), "{finding}");
    }
    let dead_first = [&cluster.nodes[others[0]], &cluster.nodes[leader]];
    let (code, report, _) = run_cli(&["probe", "live"], &dead_first);
    assert_eq!(code, 0, "it tries the next node: {report}");
    cluster.nodes[leader].kill();
    let (code, report, stderr) = doctor(&cluster);
    assert_eq!(
        (code, &report["status"]),
        (2, &"critical".into()),
        "also then it is JSON"
    );
    assert!(has_finding(&report, "no_diagnosis", None), "{report}");
    assert!(stderr.contains("no node returned a diagnosis"), "{stderr}");
    assert!(
        stderr.contains(&format!("run `{BITACORA} up` again")),
        "{stderr}"
    );
    assert!(
        !stderr.contains("starts three"),
        "advice for each of them: {stderr}"
    );
    let (code, report, _) = run_cli(&["cluster", "members"], &[&cluster.nodes[leader]]);
    assert_eq!(
        (code, &report["code"]),
        (1, &"unreachable".into()),
        "{report}"
    );
}

#[test]
fn the_lag_of_a_hung_former_leader_is_unknown() {
    let mut cluster = Cluster::start_with_fast_elections();
    let old = cluster.leader();
    let name = cluster.nodes[old].name.clone();
    cluster.nodes[old].pause();
    let others: Vec<_> = cluster
        .nodes
        .iter()
        .filter(|node| node.name != name)
        .collect();
    let report = eventually("another node leads", WAIT_TIMEOUT, || {
        let (_, report, _) = run_cli(&["status"], &others);
        (report["leader"].is_string() && report["leader"] != *name).then_some(report)
    });
    assert_eq!(
        find_node(&report, &name)["lag_entries"],
        Json::Null,
        "{report}"
    );
}

#[test]
fn a_foreign_node_at_a_member_address_is_detected() {
    let mut cluster = Cluster::start_three();
    let at = cluster.followers()[0];
    let name = cluster.nodes[at].name.clone();
    cluster.nodes[at].kill();
    // A node of another cluster takes over the address.
    let mut foreign = command(BITACORA);
    let listen = format!("127.0.0.1:{}", cluster.nodes[at].port);
    foreign.args([
        "serve",
        "--node-id",
        "foreign",
        // With the URL of the member, it would take itself for that member.
        "--advertise",
        "http://foreign.invalid:5000",
        "--listen",
        &listen,
        "--data-dir",
    ]);
    foreign.arg(cluster.path().join("foreign"));
    let log = cluster.path().join("foreign.log");
    let _foreign = Process::start(foreign, &log);
    eventually("the foreign node is ready", WAIT_TIMEOUT, || {
        cluster.nodes[at].is_ready().then_some(())
    });
    let others: Vec<_> = cluster
        .nodes
        .iter()
        .filter(|node| node.name != name)
        .collect();
    let (code, report, _) = run_cli(&["doctor"], &others);
    assert_eq!(
        (code, has_finding(&report, "wrong_node", Some(&name))),
        (2, true),
        "{report}"
    );
    // The other cluster's node is not a voter here: one voter is missing.
    assert!(has_finding(&report, "no_fault_tolerance", None), "{report}");
    let leader = eventually("another node leads", WAIT_TIMEOUT, || {
        others.iter().find(|node| {
            node.try_heartbeat()
                .is_some_and(|beat| beat["role"] == "leader")
        })
    });
    let (_, result, _) = run_cli(&["status"], &[leader]);
    assert_eq!(
        (&result["writable"], &result["fault_tolerance"]),
        (&true.into(), &0.into()),
        "{result}"
    );
    let member = find_node(&result, &name);
    assert!(
        member["reachable"] == false && member["report"]["node"] == "foreign",
        "{member}"
    );
}

#[test]
fn a_wiped_voter_is_not_reported_as_a_foreign_node() {
    let mut cluster = Cluster::start_three();
    let at = cluster.followers()[0];
    let name = cluster.nodes[at].name.clone();
    cluster.nodes[at].kill();
    let mut waiting = command(BITACORA);
    let listen = format!("127.0.0.1:{}", cluster.nodes[at].port);
    waiting.args([
        "serve",
        "--node-id",
        &name,
        "--listen",
        &listen,
        "--join",
        "http://127.0.0.1:1",
    ]);
    waiting.arg("--data-dir").arg(cluster.path().join("empty"));
    let _waiting = Process::start(waiting, &cluster.path().join("waiting.log"));
    eventually("it waits for a cluster", WAIT_TIMEOUT, || {
        let waits = cluster.nodes[at].try_heartbeat()?["waiting_for"]
            .as_str()?
            .to_owned();
        waits.contains("for a cluster").then_some(())
    });
    let others: Vec<_> = cluster
        .nodes
        .iter()
        .filter(|node| node.name != name)
        .collect();
    let (code, report, _) = run_cli(&["doctor"], &others);
    assert_eq!(
        (code, has_finding(&report, "empty_disk", Some(&name))),
        (1, true),
        "{report}"
    );
    assert!(has_finding(&report, "no_fault_tolerance", None), "{report}");
    let member = find_node(&report, &name);
    assert_eq!(
        (&member["reachable"], &member["lag_entries"]),
        (&Json::Bool(false), &Json::Null)
    );
    // The waiting node has no cluster to examine, but says what it waits for.
    let (code, report, _) = run_cli(&["doctor"], &[&cluster.nodes[at]]);
    let what = report["findings"][0]["message"].as_str().unwrap();
    assert!(code == 2 && what.contains("for a cluster"), "{report}");
}

#[test]
fn a_schema_error_is_not_reported_as_a_json_syntax_error() {
    let cluster = Cluster::start(1, &[]);
    let send = |body: &str| {
        cluster.nodes[0]
            .send(&post("/v1/cluster/members/node1/replace", body))
            .expect_status(400)
    };
    for (body, code, expected) in [
        ("{}", "bad_json", "missing field"),
        ("{\"with\":7}", "bad_json", "must look like"),
        ("{", "bad_json", "is not JSON"),
        ("[]", "not_an_object", "not an object"),
    ] {
        let refused = send(body);
        assert_eq!(refused.code(), code, "{refused}");
        let text = |name| refused.field(name).as_str().unwrap().to_owned();
        assert!(text("detail").contains(expected), "{refused}");
        assert_ne!(text("title"), "The body is not JSON");
    }
}

#[test]
#[ignore = "slow"]
fn a_follower_that_serves_http_but_acknowledges_nothing_adds_no_fault_tolerance() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let node = &cluster.nodes[cluster.followers()[0]];
    let cut_off = json!({ "kind": "disconnect", "for": "10m" }).to_string();
    node.send(&post("/v1/faults", cut_off)).expect_status(200);
    let (code, report) = eventually("the doctor notices", WAIT_TIMEOUT, || {
        let (code, report, _) = doctor(&cluster);
        has_finding(&report, "not_replicating", Some(&node.name)).then_some((code, report))
    });
    assert_eq!(
        (code, has_finding(&report, "no_fault_tolerance", None)),
        (1, true),
        "{report}"
    );
    let seen = find_node(&report, &node.name);
    assert!(
        seen["reachable"] == true && seen["replicating"] == false,
        "{seen}"
    );
    let fault = report["findings"]
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["code"] == "fault_active");
    let next = fault.unwrap()["action"].as_str().unwrap();
    assert!(
        next.contains(&format!("bitacora fault heal {}", node.name)),
        "{next}"
    );
    // All commands and routes report the same number, because they share one rule.
    assert_eq!(status(&cluster)["fault_tolerance"], 0);
    let leader = &cluster.nodes[cluster.leader()];
    eventually(
        "the leader no longer counts the follower",
        WAIT_TIMEOUT,
        || {
            (leader
                .send(&get("/v1/cluster"))
                .expect_status(200)
                .field("fault_tolerance")
                == 0)
                .then_some(())
        },
    );

    // A node that is cut off still reports its own state, but gets no response from the others.
    let own = node
        .send(&get("/v1/cluster/doctor?forward=false"))
        .expect_status(200)
        .json();
    for one in own["nodes"].as_array().unwrap() {
        assert_eq!(one["reachable"] == true, one["name"] == *node.name, "{own}");
    }
    assert!(
        has_finding(&own, "no_quorum", None) && !own.to_string().contains("empty"),
        "{own}"
    );
    // Of several views the leader's view counts, in any order of the nodes.
    let (_, report, _) = run_cli(&["doctor"], &[node, leader]);
    assert_eq!(
        (&report["served_by"], report["term"].is_u64()),
        (&leader.name.clone().into(), true)
    );
    // The list of members names the node whose view it shows.
    let (code, report, stderr) = run_cli(&["cluster", "members"], &[node]);
    assert_eq!((code, &report["view"]), (1, &"own".into()), "{report}");
    assert!(
        stderr.contains(&format!("the view of {} alone", node.name)),
        "{stderr}"
    );
    let (code, report, stderr) = run_cli(&["cluster", "members"], &[leader]);
    assert_eq!(
        (code, &report["view"], stderr.as_str()),
        (0, &"leader".into(), ""),
        "{report}"
    );
}

/// Serves `GET /heartbeat` like an older version without `GET /v1/node`. Returns 404 for all other
/// requests.
fn serve_as_older_version(listener: &TcpListener, heartbeat: &str) {
    for stream in listener.incoming() {
        let Ok(mut stream) = stream else { return };
        let mut head = Vec::new();
        let mut byte = [0];
        while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).is_ok_and(|read| read == 1) {
            head.push(byte[0]);
        }
        let is_heartbeat = head.starts_with(b"GET /heartbeat ");
        let (status, body) = if is_heartbeat {
            ("200 OK", heartbeat)
        } else {
            ("404 No", "{}")
        };
        let length = body.len();
        let head = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close");
        // The client may have closed the connection.
        let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
    }
}

#[test]
fn doctor_falls_back_to_the_heartbeat_of_an_older_version() {
    let mut cluster = Cluster::start_with_fast_elections();
    let at = cluster.followers()[0];
    let name = cluster.nodes[at].name.clone();
    let port = cluster.nodes[at].port;
    let mut heartbeat = cluster.nodes[at].heartbeat();
    heartbeat["version"] = "0.0.1".into();
    heartbeat.as_object_mut().unwrap().remove("raft_id");
    cluster.nodes[at].kill();
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    std::thread::spawn(move || serve_as_older_version(&listener, &heartbeat.to_string()));
    let leader = &cluster.nodes[cluster.leader()];
    let report = eventually("it is known by its heartbeat", WAIT_TIMEOUT, || {
        let (_, report, _) = run_cli(&["doctor"], &[leader]);
        // The node responds, but acknowledges no entries.
        let lacks_tolerance = has_finding(&report, "no_fault_tolerance", None);
        (has_finding(&report, "missing_measurement", Some(&name)) && lacks_tolerance)
            .then_some(report)
    });
    assert!(
        has_finding(&report, "version_skew", None)
            && !has_finding(&report, "unreachable", Some(&name)),
        "{report}"
    );
}

#[test]
fn the_root_endpoint_links_to_existing_routes() {
    let cluster = Cluster::start(1, &[]);
    let links = cluster.nodes[0]
        .send(&get("/"))
        .expect_status(200)
        .field("links");
    for name in ["write", "replicate", "heartbeat", "metrics"] {
        assert_eq!(links[name], format!("/{name}"));
    }
    for (name, route) in links.as_object().unwrap() {
        let expected = if ["write", "replicate"].contains(&name.as_str()) {
            405
        } else {
            200
        };
        cluster.nodes[0]
            .send(&get(route.as_str().unwrap()))
            .expect_status(expected);
    }
}

#[test]
#[ignore = "slow"]
fn a_transfer_dry_run_reports_whether_the_target_is_eligible() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let followers = cluster.followers();
    let name = |at: usize| cluster.nodes[at].name.clone();
    let eligible = name(followers[0]);
    let hung = name(followers[1]);
    let dry_run = |cluster: &Cluster, to: &str| {
        run_cli(
            &["cluster", "transfer", to, "--dry-run"],
            &[&cluster.nodes[leader]],
        )
    };
    let (code, plan, _) = eventually("a responsive follower is eligible", WAIT_TIMEOUT, || {
        let result = dry_run(&cluster, &eligible);
        (result.1["allowed"] == true).then_some(result)
    });
    assert_eq!(
        (code, &plan["done"], &plan["dry_run"]),
        (0, &false.into(), &true.into()),
        "{plan}"
    );
    assert!(
        plan["change"]
            .as_str()
            .unwrap()
            .ends_with(&format!("leadership to {eligible}")),
        "{plan}"
    );
    for shape in ["before", "after"] {
        assert_eq!(plan[shape]["voters"].as_array().unwrap().len(), 3, "{plan}");
    }
    assert!(
        plan["notes"][0]
            .as_str()
            .unwrap()
            .contains("ms ago and lacks"),
        "{plan}"
    );

    cluster.nodes[followers[1]].pause();
    let (code, plan, _) = eventually("one that hangs is not", WAIT_TIMEOUT, || {
        let result = dry_run(&cluster, &hung);
        (result.1["allowed"] == false).then_some(result)
    });
    assert_eq!(
        (code, plan["objections"].as_array().unwrap().len()),
        (1, 1),
        "{plan}"
    );
    assert_eq!(cluster.leader(), leader, "nothing happened");
    cluster.nodes[followers[1]].resume();

    let if_leader = ["cluster", "transfer", "--if-leader"];
    let (code, report, _) = run_cli(&if_leader, &[&cluster.nodes[followers[0]]]);
    assert_eq!(
        (code, &report["done"]),
        (0, &false.into()),
        "nothing to do is JSON, too: {report}"
    );
}
