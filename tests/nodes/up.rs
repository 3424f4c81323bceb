//! Tests `bitacora up` and the other commands as a user runs them.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use bitacora_os::process::{Termination, send};
use serde_json::{Value as Json, json};

use crate::support;
use support::cluster::{BRISK, CALM, Cluster, Node};
use support::http::{Connection, ask, get, post, put};
use support::ports::{Ports, is_free};
use support::process::{Process, Signal, command};
use support::{BITACORA, SOON, eventually};

struct Up {
    process: Process,
    log: PathBuf,
    base: u16,
}

impl Up {
    fn start(dir: &Path, base: u16) -> Self {
        let up = Self::begin(dir, base);
        up.wait_for("curl -X POST");
        up.wait_for("`up` ignores ES_LIDER, ARCHIVO_LOG");
        up
    }

    fn begin(dir: &Path, base: u16) -> Self {
        let log = dir.join("up.out");
        let _ = std::fs::remove_file(&log);
        let mut up = command(BITACORA);
        up.args(["up", "--nodes", "3", "--base-port", &base.to_string(), "--data-dir"]);
        up.arg(dir.join("data")).arg("--").args(CALM);
        up.envs([("ES_LIDER", "0"), ("ARCHIVO_LOG", "")]);
        Self { process: Process::start(up, &log), log, base }
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    fn wait_for(&self, text: &str) {
        eventually(&format!("up prints {text:?}, not only: {}", self.said()), SOON, || {
            self.said().contains(text).then_some(())
        });
    }

    fn heartbeats(&self) -> Option<Vec<Json>> {
        let beat = |port| ask(port, &get("/heartbeat").within(Duration::from_secs(2))).ok();
        (self.base..self.base + 3).map(|port| Some(beat(port)?.json())).collect()
    }

    /// Returns the name and process id of the leader.
    fn leader(&self) -> (String, u32) {
        eventually("there is a leader", SOON, || {
            let beats = self.heartbeats()?;
            let leader = beats.iter().find(|beat| beat["role"] == "leader")?;
            let pid = u32::try_from(leader["pid"].as_u64()?).unwrap();
            Some((leader["node"].as_str()?.to_owned(), pid))
        })
    }

    fn stop(mut self) -> String {
        self.process.signal(Signal::INT);
        let status = self.process.wait(SOON);
        assert_eq!(status.code(), Some(0), "{}", self.said());
        for port in self.base..self.base + 3 {
            assert!(is_free(port), "a node still listens on {port}");
        }
        self.said()
    }

    /// Runs a command against this cluster. Returns the exit code, standard output and standard
    /// error.
    fn verb(&self, arguments: &[&str]) -> (i32, String, String) {
        let urls: Vec<_> = (0..3).map(|at| format!("127.0.0.1:{}", self.base + at)).collect();
        let mut verb = command(BITACORA);
        let output = verb.args(arguments).args(["--url", &urls.join(",")]).output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    #[track_caller]
    fn done(&self, arguments: &[&str]) -> String {
        let (code, out, err) = self.verb(arguments);
        assert_eq!(code, 0, "{arguments:?}: {out}{err}");
        out
    }

    #[track_caller]
    fn fails(&self, arguments: &[&str], expected: i32) -> String {
        let (code, out, err) = self.verb(arguments);
        assert_eq!(code, expected, "{arguments:?}: {out}{err}");
        format!("{out}{err}")
    }
}

#[test]
fn up_starts_a_cluster_restarts_a_killed_leader_stops_on_ctrl_c_and_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let up = Up::start(dir.path(), ports.at(0));
    up.done(&["put", "colour", "blue", "--acks", "all"]);
    let (name, pid) = up.leader();
    send(pid, Termination::Kill).unwrap();
    up.wait_for(&format!("{name} is back"));
    let beats = eventually("all three respond again", SOON, || {
        up.heartbeats().filter(|beats| beats.iter().all(|beat| !beat["leader"].is_null()))
    });
    let again = beats.iter().find(|beat| beat["node"] == name.as_str()).unwrap();
    assert_ne!(again["pid"].as_u64(), Some(u64::from(pid)), "the fault did not happen");
    let said = up.said();
    let mentions = said.lines().filter(|line| line.contains(&name)).count();
    assert!(mentions >= 3, "up reports the exit, the restart and the return of {name}: {said}");
    assert!(said.contains("signal: 9") || said.contains("killed"), "{said}");
    assert_eq!(up.done(&["get", "colour"]), "blue");
    let said = up.stop();
    // A command in a message works as printed.
    assert!(said.contains(&format!("stopped; `{BITACORA} up --nodes 3 ")), "{said}");

    let up = Up::start(dir.path(), ports.at(0));
    assert!(up.said().contains("resuming 3 nodes"), "{}", up.said());
    assert_eq!(up.done(&["get", "colour"]), "blue");
    up.stop();
}

#[test]
fn a_node_that_was_restored_as_node1_grows_to_a_cluster_with_up() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let file = dir.path().join("state.bitacora");
    let up = Up::start(dir.path(), ports.at(0));
    up.done(&["put", "colour", "blue"]);
    up.done(&["backup", file.to_str().unwrap()]);
    up.stop();

    let data = dir.path().join("data");
    std::fs::remove_dir_all(&data).unwrap();
    let mut restore = command(BITACORA);
    restore.arg("restore").arg(file).arg("--data-dir").arg(data.join("node1"));
    let restored = restore.args(["--advertise", &format!("127.0.0.1:{}", ports.at(0))]).output();
    assert!(restored.unwrap().status.success());
    let up = Up::start(dir.path(), ports.at(0));
    eventually("all three are members", SOON, || {
        up.heartbeats().filter(|beats| beats.iter().all(|beat| beat["cluster_id"].is_string()))
    });
    assert_eq!(up.done(&["get", "colour"]), "blue");
    up.stop();
}

#[test]
fn up_tells_that_a_node_has_lost_its_data_and_where_the_rest_is() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let up = Up::start(dir.path(), ports.at(0));
    up.done(&["put", "colour", "blue", "--acks", "all"]);
    up.stop();
    let lost = dir.path().join("data/node2");
    std::fs::remove_dir_all(lost.join("log")).unwrap();
    let up = Up::start(dir.path(), ports.at(0));
    up.wait_for(&format!("The old data is in {}. ", lost.join("set-aside").display()));
    up.stop();
}

#[test]
fn nodes_end_with_up_even_if_it_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let Up { process, base, .. } = Up::start(dir.path(), ports.at(0));
    process.kill();
    for port in base..base + 3 {
        eventually("the node has exited", SOON, || is_free(port).then_some(()));
    }
}

#[test]
fn up_shows_why_a_node_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("data")).unwrap();
    std::fs::write(dir.path().join("data/node2"), "").unwrap();
    let ports = Ports::take();
    let up = Up::begin(dir.path(), ports.at(0));
    up.wait_for("cannot use the data directory");
}

#[test]
fn a_second_up_on_the_same_ports_is_told_who_has_them() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let up = Up::start(dir.path(), ports.at(0));
    let other = tempfile::tempdir().unwrap();
    let mut second = command(BITACORA);
    second.args(["up", "--base-port", &ports.at(0).to_string(), "--data-dir"]).arg(other.path());
    let log = other.path().join("out");
    let status = Process::start(second, &log).wait(SOON);
    let said = std::fs::read_to_string(&log).unwrap();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("is `up` running already?"), "{said}");
    up.stop();
}

#[test]
fn the_verbs_do_what_they_say_and_end_with_their_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let up = Up::start(dir.path(), ports.at(0));

    let receipt = up.done(&["put", "app/colour", "blue", "--acks", "all"]);
    for node in ["node1", "node2", "node3"] {
        assert!(receipt.contains(node), "{receipt}");
    }
    let receipt = up.done(&["put", "app/size", "-5", "-o", "json"]);
    let receipt: Json = serde_json::from_str(&receipt).unwrap();
    assert!(receipt["index"].is_u64(), "{receipt}");
    up.done(&["put", "app/none", ""]);
    up.done(&["write", "{\"from\":\"10\",\"to\":\"20\"}"]);

    assert_eq!(up.done(&["get", "app/colour"]), "blue");
    assert_eq!(up.done(&["get", "app/size"]), "-5");
    assert_eq!(up.done(&["get", "app/none"]), "");
    let said = up.fails(&["get", "missing"], 3);
    assert!(said.contains("no such key"), "{said}");

    let list = up.done(&["list", "app/", "--keys-only"]);
    let at = |key: &str| list.find(key).unwrap_or_else(|| panic!("{key} is not in {list}"));
    assert!(at("app/colour") < at("app/size") && !list.contains("from"), "{list}");
    let lines = up.done(&["list", "-o", "json"]);
    assert!(lines.contains("\"key\":\"to\""), "{lines}");

    let index = receipt["index"].to_string();
    up.done(&["put", "app/size", "6", "--if-match", &index]);
    let said = up.fails(&["put", "app/size", "7", "--if-match", &index], 1);
    assert!(said.contains("precondition") || said.contains("last change"), "{said}");
    up.fails(&["put", "app/size", "7", "--if-absent"], 1);
    assert_eq!(up.done(&["get", "app/size"]), "6");
    up.done(&["del", "app/size"]);
    up.fails(&["get", "app/size"], 3);
    up.fails(&["put", "k", "v", "--acks", "most"], 64);
    up.fails(&["put", "k", "v", "--acks", "9"], 1);
    up.fails(&["put", "k", "v", "--no-such-flag"], 64);

    let log = up.done(&["log", "-o", "json"]);
    let entries: Vec<Json> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(entries.iter().any(|entry| entry["key"] == "app/colour"), "{log}");
    let indexes: Vec<_> = entries.iter().map(|entry| entry["index"].as_u64().unwrap()).collect();
    assert_eq!(indexes, (0..entries.len() as u64).collect::<Vec<_>>());

    let status = up.done(&["status"]);
    for word in ["node1", "node2", "node3", "leader", "follower"] {
        assert!(status.contains(word), "{status}");
    }
    up.done(&["probe", "ready"]);
    up.done(&["probe", "live"]);
    let asked = Instant::now();
    up.done(&["cluster", "transfer", "--if-leader", "--linger", "300ms"]);
    assert!(asked.elapsed() >= Duration::from_millis(300), "it did not linger");
    let curl = up.done(&["get", "app/colour", "--curl"]);
    assert!(curl.starts_with("curl") && curl.contains("/v1/kv/app/colour"), "{curl}");
    let closed = ports.at(7).to_string();
    let mut nobody = command(BITACORA);
    let nobody = nobody.args(["put", "k", "v", "--url", &format!("127.0.0.1:{closed}")]);
    assert_eq!(nobody.output().unwrap().status.code(), Some(1), "nothing was sent");
    up.stop();
}

#[test]
fn bench_measures_a_cluster_and_reports_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let up = Up::start(dir.path(), ports.at(0));
    let saved = dir.path().join("saved.json");
    let short =
        ["bench", "--duration", "1s", "--warmup", "100ms", "--clients", "8", "--keys", "50"];
    for op in ["put", "get", "write", "mixed"] {
        let text = up.done(&[&short[..], &["--op", op, "--json"]].concat());
        std::fs::write(&saved, &text).unwrap();
        let report: Json = serde_json::from_str(&text).unwrap();
        assert!(report["ops_per_second"].as_f64() > Some(10.0), "{report}");
        assert!(report["latency_ms"]["p50"].as_f64() > Some(0.0), "{report}");
        assert_eq!(report["errors"], serde_json::json!({}), "{report}");
        assert_eq!(report["parameters"]["op"], op);
        for node in ["node1", "node2", "node3"] {
            assert!(report["cpu"]["nodes_s"][node].as_f64() > Some(0.0), "{report}");
        }
    }
    let saved = saved.to_str().unwrap();
    let text =
        up.done(&[&short[..], &["--op", "mixed", "--rate", "100", "--compare", saved]].concat());
    for told in ["100 requests/s were due", "NEW/OLD", "put p99.9 ms", "rate not set, now 100"] {
        assert!(text.contains(told), "{told} is not in: {text}");
    }
    up.stop();
}

#[test]
fn the_demo_tells_only_what_it_saw_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let mut demo = command(BITACORA);
    demo.args(["demo", "--pace", "0ms", "--base-port", &ports.at(0).to_string()]);
    demo.env("TMPDIR", dir.path());
    let log = dir.path().join("demo.out");
    let mut process = Process::start(demo, &log);
    let status = process.wait(SOON * 3);
    let said = std::fs::read_to_string(&log).unwrap();
    assert_eq!(status.code(), Some(0), "{said}");
    for told in [
        "leads in term",
        "\"outcome\":\"not_applied\"",
        "from the cut until another node leads",
        "was killed by signal 9",
        "is back with every entry",
        "done: every acknowledged write is there",
        "up -- --enable-faults` starts a cluster that keeps running",
    ] {
        assert!(said.contains(told), "{told} is not in: {said}");
    }
    let left: Vec<_> =
        std::fs::read_dir(dir.path()).unwrap().map(|it| it.unwrap().path()).collect();
    assert_eq!(left, [log], "the temporary directory is gone");
    for at in 0..3 {
        assert!(is_free(ports.at(at)), "a node still listens on {}", ports.at(at));
    }
}

#[test]
fn a_demo_whose_story_does_not_come_true_says_so_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let mut demo = command(BITACORA);
    demo.args(["demo", "--pace", "4s", "--base-port", &ports.at(0).to_string(), "--data-dir"]);
    demo.arg(dir.path().join("data"));
    let log = dir.path().join("demo.out");
    let mut process = Process::start(demo, &log);
    let said = || std::fs::read_to_string(&log).unwrap();
    // The pause before the first write leaves time to disconnect all nodes, which the demo does not
    // expect.
    eventually("the nodes run", SOON, || said().contains("leads in term").then_some(()));
    for at in 0..3 {
        let cut = post("/v1/faults", "{\"kind\":\"disconnect\",\"for\":\"2m\"}");
        ask(ports.at(at), &cut).unwrap().expect(200);
    }
    let status = process.wait(SOON * 3);
    assert_eq!(status.code(), Some(1), "{}", said());
    assert!(!said().contains("done:"), "{}", said());
    assert!(said().contains("bitacora: "), "{}", said());
    for at in 0..3 {
        assert!(is_free(ports.at(at)), "a node still listens on {}", ports.at(at));
    }
    assert!(dir.path().join("data/node1.log").exists(), "a directory that was named is kept");
}

#[test]
fn a_demo_that_is_stopped_ends_its_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::take();
    let mut demo = command(BITACORA);
    demo.args(["demo", "--base-port", &ports.at(0).to_string()]).env("TMPDIR", dir.path());
    let log = dir.path().join("demo.out");
    let mut process = Process::start(demo, &log);
    let said = || std::fs::read_to_string(&log).unwrap();
    eventually("the nodes run", SOON, || said().contains("leads in term").then_some(()));
    process.signal(Signal::INT);
    assert_eq!(process.wait(SOON).code(), Some(1), "{}", said());
    assert!(said().contains("stopped before it finished"), "{}", said());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "only its output is left");
    for at in 0..3 {
        assert!(is_free(ports.at(at)), "a node still listens on {}", ports.at(at));
    }
}

/// Builds a command that tries these nodes in this order.
fn verb(arguments: &[&str], nodes: &[&Node]) -> std::process::Command {
    let urls: Vec<_> = nodes.iter().map(|node| node.url()).collect();
    let mut verb = command(BITACORA);
    verb.args(arguments).args(["--url", &urls.join(",")]);
    verb
}

#[test]
fn a_lease_is_granted_kept_and_ended_and_a_watch_and_a_history_show_what_it_does_to_a_key() {
    let cluster = Cluster::start(1, &[]);
    let node = [&cluster.nodes[0]];
    let done = |arguments: &[&str]| {
        let output = verb(arguments, &node).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for stream in [&["watch", "--curl"][..], &["log", "--follow", "--curl"]] {
        let curl = done(stream);
        assert!(curl.starts_with("curl -N "), "this would hold lines back in a pipe: {curl}");
    }
    let watched = [("table", "lamp/1 deleted; it was off"), ("json", "\"prev\":{")];
    let watched = watched.map(|(format, end)| {
        let watch = ["watch", "lamp/", "--from", "0", "--prev", "--output", format];
        let out = cluster.path().join(format);
        (Process::start(verb(&watch, &node), &out), out, end)
    });
    let lease = done(&["lease", "grant", "1h"]).trim().to_owned();
    assert_eq!(done(&["lease", "keep", &lease]).trim(), lease);
    assert!(done(&["lease", "list"]).contains(&lease));
    done(&["put", "lamp/1", "on"]);
    let put = json!({"then": [{"key": "lamp/1", "value": "off", "lease": lease}]});
    done(&["txn", &put.to_string()]);
    assert!(done(&["history", "lamp/1"]).contains("lamp/1 = off; it was on"));
    done(&["lease", "revoke", &lease]);
    assert!(!done(&["lease", "list"]).contains(&lease));
    for (mut watch, out, end) in watched {
        eventually("the watch shows what the key was", SOON, || {
            std::fs::read_to_string(&out).unwrap().contains(end).then_some(())
        });
        watch.signal(Signal::INT);
        assert_eq!(watch.wait(SOON).code(), Some(130));
    }
}

#[test]
fn a_node_that_hangs_keeps_no_verb_from_the_others() {
    let mut cluster = Cluster::three();
    let hangs = cluster.followers()[0];
    cluster.nodes[hangs].pause();
    let others = cluster.nodes.iter().filter(|node| node.name != cluster.nodes[hangs].name);
    let nodes: Vec<&Node> = std::iter::once(&cluster.nodes[hangs]).chain(others).collect();
    for arguments in [
        &["put", "colour", "blue"][..],
        &["get", "colour"],
        &["list"],
        &["log"],
        &["status"],
        &["probe"],
        &["cluster", "members"],
        &["backup", "-"],
    ] {
        let asked = Instant::now();
        let output = verb(arguments, &nodes).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {said}");
        assert!(asked.elapsed() < Duration::from_secs(5), "{arguments:?}: {:?}", asked.elapsed());
    }
}

#[test]
fn a_write_is_done_once_although_its_leader_hangs_or_dies_while_it_has_it() {
    let mut cluster = Cluster::brisk();
    for round in 0..4 {
        let leader = cluster.leader();
        let nodes = [leader, (leader + 1) % 3, (leader + 2) % 3].map(|at| &cluster.nodes[at]);
        let add = r#"{"then":[{"op":"add","key":"count"}]}"#;
        let add = verb(&["txn", add, "--timeout", "30s"], &nodes);
        cluster.nodes[leader].pause();
        let mut adding = Process::start(add, &cluster.path().join("adding"));
        if round % 2 == 0 {
            cluster.nodes[leader].kill();
        }
        assert_eq!(adding.wait(SOON).code(), Some(0));
        if round % 2 == 0 {
            cluster.nodes[leader].start();
        } else {
            cluster.nodes[leader].resume();
        }
        cluster.wait_until_ready();
        let count = cluster.nodes[leader].ask(&get("/v1/kv/count")).expect(200).text();
        assert_eq!(count, (round + 1).to_string());
    }
}

#[test]
fn a_leader_that_is_cut_off_keeps_no_verb_from_the_new_one() {
    let cluster = Cluster::start(3, &[&BRISK[..], &["--enable-faults"]].concat());
    let old = &cluster.nodes[cluster.leader()];
    let others: Vec<&Node> = cluster.nodes.iter().filter(|node| node.name != old.name).collect();
    old.ask(&post("/v1/faults", r#"{"kind":"disconnect","for":"5m"}"#)).expect(200);
    eventually("another one leads", SOON, || {
        let told = others[0].try_ask(&get("/v1/cluster")).ok()?.json();
        (told["view"] == "leader" && told["leader"] != old.name.as_str()).then_some(())
    });
    let nodes = [old, others[0], others[1]];
    let members = verb(&["cluster", "members", "-o", "json"], &nodes).output().unwrap();
    let members: Json = serde_json::from_slice(&members.stdout).unwrap();
    assert_eq!(members["view"], "leader", "{members}");
    let bench = verb(&["bench", "--duration", "1s", "--clients", "1"], &nodes).output().unwrap();
    let said = String::from_utf8_lossy(&bench.stderr);
    assert_eq!(bench.status.code(), Some(0), "{said}");
}

#[test]
fn a_log_that_is_followed_at_one_url_goes_on_when_its_node_is_gone() {
    let mut cluster = Cluster::three();
    let follower = cluster.followers()[0];
    let out = cluster.path().join("followed");
    let follow = verb(&["log", "--follow"], &[&cluster.nodes[follower]]);
    let mut followed = Process::start(follow, &out);
    let shows = |text: &str| {
        let said = || std::fs::read_to_string(&out).unwrap_or_default();
        eventually("it shows the entry", SOON, || said().contains(text).then_some(()));
    };
    cluster.nodes[cluster.leader()].ask(&put("/v1/kv/k", "before")).expect(200);
    shows("before");
    cluster.nodes[follower].kill();
    cluster.nodes[cluster.leader()].ask(&put("/v1/kv/k", "after")).expect(200);
    shows("after");
    followed.signal(Signal::INT);
    assert_eq!(followed.wait(SOON).code(), Some(130));
}

// macOS has no `/dev/full`.
#[cfg(target_os = "linux")]
#[test]
fn an_answer_that_does_not_fit_is_no_success_and_a_reader_that_has_enough_is() {
    let cluster = Cluster::start(1, &[]);
    let nodes = [&cluster.nodes[0]];
    cluster.nodes[0].ask(&put("/v1/kv/photo", vec![b'x'; 400_000])).expect(200);
    let all: [&[&str]; 8] = [
        &["get", "photo"],
        &["get", "photo", "-o", "json"],
        &["list"],
        &["log"],
        &["status"],
        // The write was applied. Exit code 1 would mean that it was not.
        &["put", "k", "v"],
        &["backup", "-"],
        &["get", "photo", "--curl"],
    ];
    for arguments in all {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let output = verb(arguments, &nodes).stdout(full).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(75), "{arguments:?}: {said}");
        assert!(said.contains("No space left"), "{arguments:?}: {said}");
    }
    let help = std::fs::File::options().write(true).open("/dev/full").unwrap();
    assert_eq!(command(BITACORA).arg("--help").stdout(help).status().unwrap().code(), Some(75));
    // Close the pipe early, as `| head` does.
    for arguments in &all[..6] {
        let mut child = verb(arguments, &nodes);
        let mut child = child.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), said.as_ref()), (Some(0), ""), "{arguments:?}");
    }
}

#[test]
fn a_log_that_is_followed_at_a_node_that_is_cut_off_goes_on_at_another_one() {
    let cluster = Cluster::start(3, &["--enable-faults"]);
    let cut_off = &cluster.nodes[cluster.followers()[0]];
    let leader = &cluster.nodes[cluster.leader()];
    leader.ask(&put("/v1/kv/k?acks=all", "before")).expect(200);
    let out = cluster.path().join("followed");
    let follow = ["log", "--follow", "-o", "json"];
    let mut followed = Process::start(verb(&follow, &[cut_off, leader]), &out);
    let said = || std::fs::read_to_string(&out).unwrap();
    eventually("it follows", SOON, || said().contains("before").then_some(()));

    let events = "/v1/log?follow=true&max_staleness=2s";
    let mut told = Connection::open(cut_off.port).unwrap();
    told.send(&get(events).header("Accept", "text/event-stream").bytes()).unwrap();
    cut_off.ask(&post("/v1/faults", r#"{"kind":"disconnect","for":"5m"}"#)).expect(200);
    let index = leader.ask(&put("/v1/kv/k", "meanwhile")).expect(200).member("index");
    // A client of the disconnected node is told why no entries arrive.
    let mut text = String::new();
    told.patience(SOON);
    told.read_head().unwrap();
    while let Some(chunk) = told.chunk().unwrap() {
        text.push_str(std::str::from_utf8(&chunk).unwrap());
    }
    let last = text.trim_end().rsplit("\n\n").next().unwrap();
    assert!(last.starts_with("event: error\ndata: {"), "{text}");
    assert!(
        last.contains("\"not_ready\"") && last.contains("ms old: the node is cut off"),
        "{last}"
    );
    assert!(!text.contains("meanwhile"), "the fault did not happen: {text}");

    eventually("it resumes on another node", SOON, || said().contains("meanwhile").then_some(()));
    assert!(followed.has_ended().is_none());
    let lines = said();
    let entries = lines.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    let indexes: Vec<_> = entries.map(|entry| entry["index"].as_u64().unwrap()).collect();
    let expected: Vec<_> = (0..=index.as_u64().unwrap()).collect();
    assert_eq!(indexes[..expected.len()], expected, "no gap and nothing twice: {lines}");
    assert!(lines.contains(&format!("-- {}: ", cut_off.url())), "{lines}");
}
