//! Tests `doctor`, `status` and the list of members: they report problems and the next step, and
//! the exit code shows the severity.

use crate::support;

use std::io::{Read, Write};
use std::net::TcpListener;

use serde_json::{Value as Json, json};
use support::cluster::{Cluster, Node};
use support::http::{get, post, put};
use support::process::{Process, command};
use support::{BITACORA, SOON, eventually};

/// Runs a command with JSON output. Returns its exit code, the JSON, and its messages.
fn verb(arguments: &[&str], nodes: &[&Node]) -> (i32, Json, String) {
    let urls: Vec<_> = nodes.iter().map(|node| node.url()).collect();
    let mut verb = command(BITACORA);
    verb.args(arguments).args(["-o", "json", "--url", &urls.join(",")]);
    let output = verb.output().unwrap();
    let said = serde_json::from_slice(&output.stdout).unwrap_or(Json::Null);
    (output.status.code().unwrap(), said, String::from_utf8(output.stderr).unwrap())
}

fn doctor(cluster: &Cluster) -> (i32, Json, String) {
    verb(&["doctor"], &cluster.nodes.iter().collect::<Vec<_>>())
}

fn status(cluster: &Cluster) -> Json {
    verb(&["status"], &[&cluster.nodes[cluster.leader()]]).1
}

/// Returns the member with this name from a status or a diagnosis.
fn node_in<'a>(said: &'a Json, name: &str) -> &'a Json {
    said["nodes"].as_array().unwrap().iter().find(|node| node["name"] == *name).unwrap()
}

/// Returns the code of each finding, with the node that it is about.
fn findings(said: &Json) -> Vec<(String, Option<String>)> {
    let text = |value: &Json| value.as_str().map(str::to_owned);
    let all = said["findings"].as_array().cloned().unwrap_or_default();
    all.iter().map(|one| (text(&one["code"]).unwrap(), text(&one["node"]))).collect()
}

fn has(said: &Json, code: &str, node: Option<&str>) -> bool {
    findings(said).contains(&(code.to_owned(), node.map(str::to_owned)))
}

#[test]
fn the_doctor_says_what_may_fail_and_who_is_missing_and_its_exit_code_how_bad_it_is() {
    let mut cluster = Cluster::brisk();
    cluster.nodes[0].ask(&put("/v1/kv/k", "v")).expect(200);
    let (code, said, _) = doctor(&cluster);
    assert!(has(&said, "fault_tolerance", None), "{said}");
    // On a busy machine the CPU or the disk may cause a warning, but nothing worse.
    let expected = if said["status"] == "ok" { 0 } else { 1 };
    assert_eq!(code, expected, "{said}");
    assert_eq!(said["nodes"].as_array().unwrap().len(), 3);
    for node in said["nodes"].as_array().unwrap() {
        let free = &node["report"]["disk_free_bytes"];
        assert!(node["answers"] == true && free.as_u64() > Some(0), "{node}");
    }

    let follower = cluster.followers()[0];
    let name = cluster.nodes[follower].name.clone();
    cluster.nodes[follower].pause();
    let (code, said, _) = eventually("doctor reports the hung node", SOON, || {
        let told = doctor(&cluster);
        has(&told.1, "silent", Some(&name)).then_some(told)
    });
    assert_eq!((code, has(&said, "no_fault_tolerance", None)), (1, true), "{said}");
    // The node that hangs takes only a part of the time that the client has.
    let hurried = get("/v1/cluster/doctor?timeout=400ms").within(SOON);
    let said = cluster.nodes[cluster.leader()].ask(&hurried).expect(200).json();
    let waited = node_in(&said, &name)["round_trip_ms"].as_f64().unwrap();
    assert!(waited < 900.0, "{said}");
    cluster.nodes[follower].resume();

    let leader = cluster.leader();
    let others = cluster.followers();
    cluster.nodes[others[0]].kill();
    cluster.nodes[others[1]].kill();
    let (code, said, _) = doctor(&cluster);
    assert_eq!((code, has(&said, "no_majority", None)), (2, true), "{said}");
    for finding in said["findings"].as_array().unwrap() {
        assert!(!finding["next"].as_str().unwrap().is_empty(), "{finding}");
    }
    let dead_first = [&cluster.nodes[others[0]], &cluster.nodes[leader]];
    let (code, said, _) = verb(&["probe", "live"], &dead_first);
    assert_eq!(code, 0, "it tries the next node: {said}");
    cluster.nodes[leader].kill();
    let (code, said, complaint) = doctor(&cluster);
    assert_eq!((code, &said["status"]), (2, &"critical".into()), "also then it is JSON");
    assert!(has(&said, "no_diagnosis", None), "{said}");
    assert!(complaint.contains("no node returned a diagnosis"), "{complaint}");
    assert!(complaint.contains(&format!("run `{BITACORA} up` again")), "{complaint}");
    assert!(!complaint.contains("starts three"), "advice for each of them: {complaint}");
    let (code, said, _) = verb(&["cluster", "members"], &[&cluster.nodes[leader]]);
    assert_eq!((code, &said["code"]), (1, &"unreachable".into()), "{said}");
}

#[test]
fn the_lag_of_a_leader_that_hangs_and_was_replaced_is_not_made_up() {
    let mut cluster = Cluster::brisk();
    let old = cluster.leader();
    let name = cluster.nodes[old].name.clone();
    cluster.nodes[old].pause();
    let others: Vec<_> = cluster.nodes.iter().filter(|node| node.name != name).collect();
    let said = eventually("another node leads", SOON, || {
        let (_, said, _) = verb(&["status"], &others);
        (said["leader"].is_string() && said["leader"] != *name).then_some(said)
    });
    assert_eq!(node_in(&said, &name)["lag_entries"], Json::Null, "{said}");
}

#[test]
fn a_node_that_is_not_who_it_should_be_is_noticed() {
    let mut cluster = Cluster::brisk();
    let at = cluster.followers()[0];
    let name = cluster.nodes[at].name.clone();
    cluster.nodes[at].kill();
    // A node of another cluster takes over the address.
    let mut stranger = command(BITACORA);
    let listen = format!("127.0.0.1:{}", cluster.nodes[at].port);
    stranger.args(["serve", "--node-id", "stranger", "--listen", &listen, "--data-dir"]);
    stranger.arg(cluster.path().join("stranger"));
    let log = cluster.path().join("stranger.log");
    let _stranger = Process::start(stranger, &log);
    eventually("the foreign node is ready", SOON, || cluster.nodes[at].is_ready().then_some(()));
    let others: Vec<_> = cluster.nodes.iter().filter(|node| node.name != name).collect();
    let (code, said, _) = verb(&["doctor"], &others);
    assert_eq!((code, has(&said, "wrong_node", Some(&name))), (2, true), "{said}");
    // The other cluster's node is not a voter here: one voter is missing.
    assert!(has(&said, "no_fault_tolerance", None), "{said}");
    let leader = eventually("another node leads", SOON, || {
        others.iter().find(|node| node.heartbeat().is_some_and(|beat| beat["role"] == "leader"))
    });
    let (_, told, _) = verb(&["status"], &[leader]);
    assert_eq!((&told["takes_writes"], &told["may_fail"]), (&true.into(), &0.into()), "{told}");
    let member = node_in(&told, &name);
    assert!(member["answers"] == false && member["report"]["node"] == "stranger", "{member}");
}

#[test]
fn a_voter_whose_disk_is_empty_and_that_waits_is_not_called_a_stranger() {
    let mut cluster = Cluster::brisk();
    let at = cluster.followers()[0];
    let name = cluster.nodes[at].name.clone();
    cluster.nodes[at].kill();
    let mut waiting = command(BITACORA);
    let listen = format!("127.0.0.1:{}", cluster.nodes[at].port);
    waiting.args(["serve", "--node-id", &name, "--listen", &listen, "--join", "wait"]);
    waiting.arg("--data-dir").arg(cluster.path().join("empty"));
    let _waiting = Process::start(waiting, &cluster.path().join("waiting.log"));
    eventually("it waits for an invitation", SOON, || {
        let waits = cluster.nodes[at].heartbeat()?["waiting_for"].as_str()?.to_owned();
        waits.contains("for an invitation").then_some(())
    });
    let others: Vec<_> = cluster.nodes.iter().filter(|node| node.name != name).collect();
    let (code, said, _) = verb(&["doctor"], &others);
    assert_eq!((code, has(&said, "empty_disk", Some(&name))), (1, true), "{said}");
    assert!(has(&said, "no_fault_tolerance", None), "{said}");
    let member = node_in(&said, &name);
    assert_eq!((&member["answers"], &member["lag_entries"]), (&Json::Bool(false), &Json::Null));
    // The waiting node has no cluster to examine, but says what it waits for.
    let (code, said, _) = verb(&["doctor"], &[&cluster.nodes[at]]);
    let what = said["findings"][0]["what"].as_str().unwrap();
    assert!(code == 2 && what.contains("for an invitation"), "{said}");
}

#[test]
fn a_body_of_the_wrong_shape_is_not_called_no_json() {
    let cluster = Cluster::start(1, &[]);
    let ask = |body: &str| cluster.nodes[0].ask(&post("/v1/cluster/members", body)).expect(400);
    for (body, code, said) in [
        ("{}", "bad_json", "missing field"),
        ("{\"url\":7}", "bad_json", "must look like"),
        ("{", "bad_json", "is not JSON"),
        ("[]", "not_an_object", "not an object"),
    ] {
        let refused = ask(body);
        assert_eq!(refused.code(), code, "{refused}");
        let text = |name| refused.member(name).as_str().unwrap().to_owned();
        assert!(text("detail").contains(said), "{refused}");
        assert_ne!(text("title"), "The body is not JSON");
    }
}

#[test]
fn a_follower_that_answers_http_and_acknowledges_nothing_is_no_spare() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let node = &cluster.nodes[cluster.followers()[0]];
    let cut_off = json!({ "kind": "disconnect", "for": "10m" }).to_string();
    node.ask(&post("/v1/faults", cut_off)).expect(200);
    let (code, said) = eventually("the doctor notices", SOON, || {
        let (code, said, _) = doctor(&cluster);
        has(&said, "unheard", Some(&node.name)).then_some((code, said))
    });
    assert_eq!((code, has(&said, "no_fault_tolerance", None)), (1, true), "{said}");
    let seen = node_in(&said, &node.name);
    assert!(seen["answers"] == true && seen["acknowledges"] == false, "{seen}");
    let fault = said["findings"].as_array().unwrap().iter().find(|one| one["code"] == "fault");
    let next = fault.unwrap()["next"].as_str().unwrap();
    assert!(next.contains(&format!("bitacora fault heal {}", node.name)), "{next}");
    // All commands and routes report the same number, because they share one rule.
    assert_eq!(status(&cluster)["may_fail"], 0);
    let leader = &cluster.nodes[cluster.leader()];
    eventually("the leader no longer counts the follower", SOON, || {
        (leader.ask(&get("/v1/cluster")).expect(200).member("may_fail") == 0).then_some(())
    });

    // A node that is cut off still reports its own state, but gets no response from the others.
    let own = node.ask(&get("/v1/cluster/doctor?forward=false")).expect(200).json();
    for one in own["nodes"].as_array().unwrap() {
        assert_eq!(one["answers"] == true, one["name"] == *node.name, "{own}");
    }
    assert!(has(&own, "no_majority", None) && !own.to_string().contains("empty"), "{own}");
    // Of several views the leader's view counts, in any order of the nodes.
    let (_, said, _) = verb(&["doctor"], &[node, leader]);
    assert_eq!((&said["asked"], said["term"].is_u64()), (&leader.name.clone().into(), true));
    // The list of members names the node whose view it shows.
    let (code, said, complaint) = verb(&["cluster", "members"], &[node]);
    assert_eq!((code, &said["view"]), (1, &"own".into()), "{said}");
    assert!(complaint.contains(&format!("the view of {} alone", node.name)), "{complaint}");
    let (code, said, complaint) = verb(&["cluster", "members"], &[leader]);
    assert_eq!((code, &said["view"], complaint.as_str()), (0, &"leader".into(), ""), "{said}");
}

/// Serves `GET /heartbeat` like an older version without `GET /v1/node`. Returns 404 for all other
/// requests.
fn answer_as_an_older_version(listener: &TcpListener, heartbeat: &str) {
    for stream in listener.incoming() {
        let Ok(mut stream) = stream else { return };
        let mut head = Vec::new();
        let mut byte = [0];
        while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).is_ok_and(|read| read == 1) {
            head.push(byte[0]);
        }
        let is_heartbeat = head.starts_with(b"GET /heartbeat ");
        let (status, body) = if is_heartbeat { ("200 OK", heartbeat) } else { ("404 No", "{}") };
        let length = body.len();
        let head = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close");
        // The client may have closed the connection.
        let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
    }
}

#[test]
fn a_node_of_a_version_that_does_not_say_how_it_fares_is_known_by_its_heartbeat() {
    let mut cluster = Cluster::brisk();
    let at = cluster.followers()[0];
    let (name, port) = (cluster.nodes[at].name.clone(), cluster.nodes[at].port);
    let mut heartbeat = cluster.nodes[at].beat();
    heartbeat["version"] = "0.0.1".into();
    heartbeat.as_object_mut().unwrap().remove("raft_id");
    cluster.nodes[at].kill();
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    std::thread::spawn(move || answer_as_an_older_version(&listener, &heartbeat.to_string()));
    let leader = &cluster.nodes[cluster.leader()];
    let said = eventually("it is known by its heartbeat", SOON, || {
        let (_, said, _) = verb(&["doctor"], &[leader]);
        // The node responds, but acknowledges no entries.
        let is_no_spare = has(&said, "no_fault_tolerance", None);
        (has(&said, "unexamined", Some(&name)) && is_no_spare).then_some(said)
    });
    assert!(has(&said, "versions", None) && !has(&said, "silent", Some(&name)), "{said}");
}

#[test]
fn the_signpost_leads_to_routes_that_there_are() {
    let cluster = Cluster::start(1, &[]);
    let links = cluster.nodes[0].ask(&get("/")).expect(200).member("links");
    for name in ["doctor", "node", "members", "faults"] {
        let route = links[name].as_str().unwrap_or_else(|| panic!("{name}: {links}"));
        // Fault injection is disabled, so its route returns 403.
        let expected = if name == "faults" { 403 } else { 200 };
        cluster.nodes[0].ask(&get(route)).expect(expected);
    }
}

#[test]
fn a_look_at_a_hand_over_says_whether_the_candidate_is_fit() {
    let mut cluster = Cluster::three();
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let name = |at: usize| cluster.nodes[at].name.clone();
    let (fit, hung) = (name(followers[0]), name(followers[1]));
    let look = |cluster: &Cluster, to: &str| {
        verb(&["cluster", "transfer", to, "--dry-run"], &[&cluster.nodes[leader]])
    };
    let (code, plan, _) = eventually("a responsive follower is eligible", SOON, || {
        let told = look(&cluster, &fit);
        (told.1["allowed"] == true).then_some(told)
    });
    assert_eq!((code, &plan["done"], &plan["dry_run"]), (0, &false.into(), &true.into()), "{plan}");
    assert!(plan["change"].as_str().unwrap().ends_with(&format!("leadership to {fit}")), "{plan}");
    for shape in ["before", "after"] {
        assert_eq!(plan[shape]["voters"].as_array().unwrap().len(), 3, "{plan}");
    }
    assert!(plan["notes"][0].as_str().unwrap().contains("ms ago and lacks"), "{plan}");

    cluster.nodes[followers[1]].pause();
    let (code, plan, _) = eventually("one that hangs is not", SOON, || {
        let told = look(&cluster, &hung);
        (told.1["allowed"] == false).then_some(told)
    });
    assert_eq!((code, plan["objections"].as_array().unwrap().len()), (1, 1), "{plan}");
    assert_eq!(cluster.leader(), leader, "nothing happened");
    cluster.nodes[followers[1]].resume();

    let if_leader = ["cluster", "transfer", "--if-leader"];
    let (code, said, _) = verb(&if_leader, &[&cluster.nodes[followers[0]]]);
    assert_eq!((code, &said["done"]), (0, &false.into()), "nothing to do is JSON, too: {said}");
}
