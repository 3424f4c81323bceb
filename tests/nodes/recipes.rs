//! Runs the programs of docs/recipes.md while leaders are killed. Needs `python3`.

use crate::support;

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::{Value as Json, json};
use support::cluster::{Cluster, Node};
use support::http::{get, post};
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT, eventually};

const RECIPES_DOC: &str = include_str!("../../docs/recipes.md");

struct Recipes {
    cluster: Cluster,
    urls: String,
}

impl Recipes {
    /// Writes the programs into files, as a reader would.
    fn new() -> Self {
        let cluster = Cluster::start_three();
        for program in RECIPES_DOC.split("\n```").skip(1) {
            let (head, rest) = program.split_once('\n').unwrap();
            let Some((_, name)) = head.split_once(' ') else { continue };
            let text = rest.split("\n```").next().unwrap();
            std::fs::write(cluster.path().join(name), format!("{text}\n")).unwrap();
        }
        let urls = cluster.nodes.iter().map(Node::url).collect::<Vec<_>>().join(",");
        Self { cluster, urls }
    }

    fn program(&self, name: &str, arguments: &[&str]) -> Command {
        let mut python = command("python3");
        python.arg(name).args(arguments).current_dir(self.cluster.path());
        python.env("BITACORA_URL", &self.urls).env("PYTHONDONTWRITEBYTECODE", "1");
        python
    }

    fn start(&self, name: &str, arguments: &[&str]) -> Process {
        let log = self.cluster.path().join(format!("{name}{}.out", arguments.join("")));
        Process::start(self.program(name, arguments), &log)
    }

    /// What a program has printed.
    fn output(&self, name: &str, arguments: &[&str]) -> String {
        let log = self.cluster.path().join(format!("{name}{}.out", arguments.join("")));
        std::fs::read_to_string(log).unwrap_or_default()
    }

    fn kill_leader(&mut self) {
        let leader = self.cluster.leader();
        self.cluster.nodes[leader].kill();
        self.cluster.leader();
        self.cluster.nodes[leader].start();
        self.cluster.wait_until_ready();
    }

    fn items(&self, prefix: &str) -> Vec<Json> {
        let list =
            self.cluster.nodes[0].send(&get(format!("/v1/kv?prefix={prefix}"))).expect_status(200);
        list.field("items").as_array().unwrap().clone()
    }
}

#[test]
fn each_job_is_finished_once_and_no_money_is_lost_while_leaders_and_a_worker_are_killed() {
    let mut recipes = Recipes::new();
    let jobs: Json = (0..20).map(|n| (format!("jobs/{n}"), json!(format!("job {n}")))).collect();
    recipes.cluster.nodes[0].send(&post("/write", jobs.to_string())).expect_status(200);
    recipes.cluster.nodes[0].send(&post("/write", r#"{"ana":100,"luis":100}"#)).expect_status(200);
    let mut workers = ["1", "2", "3"].map(|name| recipes.start("worker.py", &[name]));
    let mut transfers: Vec<Process> = Vec::new();
    for (round, (from, to)) in
        [("ana", "luis"), ("luis", "ana"), ("ana", "luis")].iter().enumerate()
    {
        transfers
            .extend(["7", "11", "13"].map(|sum| recipes.start("transfer.py", &[from, to, sum])));
        recipes.kill_leader();
        if round == 0 {
            workers[0].start_kill();
        }
    }
    for program in transfers.iter_mut().chain(&mut workers[1..]) {
        assert_eq!(program.wait(WAIT_TIMEOUT).code(), Some(0));
    }
    let done = recipes.items("done/");
    assert_eq!(done.len(), 20);
    for job in done {
        let number = job["key"].as_str().unwrap().replace("done/", "");
        assert_eq!((&job["value"], &job["version"]), (&json!(format!("JOB {number}")), &json!(1)));
    }
    assert_eq!(recipes.items("taken/"), Vec::<Json>::new());
    let money = ["ana", "luis"].map(|name| recipes.items(name)[0]["value"].clone());
    assert_eq!(money, ["69", "131"]);
    let overdraft = recipes.program("transfer.py", &["ana", "luis", "70"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&overdraft.stderr), "ana does not have 70\n");
}

#[test]
fn a_service_follows_its_configuration_and_one_of_two_leads_while_leaders_are_killed() {
    let mut recipes = Recipes::new();
    let set = |recipes: &Recipes, value: &str| {
        let add = format!(r#"{{"then":[{{"key":"config/colour","value":"{value}"}}]}}"#);
        let mut put = command(BITACORA);
        put.args(["txn", &add, "--url", &recipes.urls, "--timeout", "30s"]);
        assert!(put.output().unwrap().status.success());
    };
    set(&recipes, "red");
    let _follow = recipes.start("follow.py", &[]);
    let mut first = recipes.start("lead.py", &["ana"]);
    let wait_for_output = |recipes: &Recipes, name: &str, arguments: &[&str], text: &str| {
        eventually(text, WAIT_TIMEOUT, || {
            recipes.output(name, arguments).contains(text).then_some(())
        });
    };
    wait_for_output(&recipes, "lead.py", &["ana"], "ana leads");
    let _second = recipes.start("lead.py", &["luis"]);
    for colour in ["green", "blue"] {
        recipes.kill_leader();
        set(&recipes, colour);
        wait_for_output(&recipes, "follow.py", &[], colour);
    }
    assert_eq!(recipes.output("lead.py", &["luis"]), "", "one leads");
    first.start_kill();
    wait_for_output(&recipes, "lead.py", &["luis"], "luis leads");
}

#[test]
#[ignore = "slow: run .ci/night slow"]
fn a_rate_limit_lets_ten_pass_in_a_minute_and_a_counter_counts_while_a_leader_is_killed() {
    let mut recipes = Recipes::new();
    // The minute may change meanwhile, and the key of a minute expires.
    let (mut passed, mut counts) = (0, BTreeMap::new());
    for number in 1..=22 {
        if number == 5 {
            recipes.kill_leader();
        }
        let allow = recipes.program("allow.py", &["ana"]).status().unwrap();
        passed += usize::from(allow.success());
        for minute in recipes.items("rate/ana/") {
            let count: usize = minute["value"].as_str().unwrap().parse().unwrap();
            counts.insert(minute["key"].to_string(), count);
        }
        let count = recipes.program("count.py", &[]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&count.stdout), format!("{number}\n"));
    }
    assert_eq!(counts.values().sum::<usize>(), 22);
    assert_eq!(passed, counts.values().map(|count| count.min(&10)).sum::<usize>());
    // The commands on the page, with the address of a node of this test.
    let (_, commands) = RECIPES_DOC.split_once("\n## Counter\n\n").unwrap();
    let (commands, _) = commands.split_once("\n\n").unwrap();
    let commands = commands.replace("localhost:5000", &recipes.cluster.nodes[0].url());
    let mut shell = command("sh");
    shell.args(["-ec", &commands.replace("bitacora", BITACORA)]).env("BITACORA_URL", &recipes.urls);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(recipes.items("visits")[0]["value"], "24", "{output:?}");
}

#[test]
fn the_shell_lock_recipe_serializes_commands() {
    let mut recipes = Recipes::new();
    // A client that waits at the leader when it dies loses its queue position.
    let leader = recipes.cluster.leader();
    let mut nodes: Vec<_> = recipes.cluster.nodes.iter().map(Node::url).collect();
    nodes.rotate_left(leader + 1);
    let work = "echo in >>log; sleep 0.5; echo out >>log; exit 3";
    let mut locks = [(); 4].map(|()| {
        let mut lock = command("sh");
        lock.args(["lock.sh", "deploy", "sh", "-c", work]).current_dir(recipes.cluster.path());
        lock.env("BITACORA_URL", nodes.join(","));
        Process::start(lock, &recipes.cluster.path().join("lock.out"))
    });
    recipes.kill_leader();
    for lock in &mut locks {
        assert_eq!(lock.wait(WAIT_TIMEOUT).code(), Some(3));
    }
    let log = std::fs::read_to_string(recipes.cluster.path().join("log")).unwrap();
    assert_eq!(log, "in\nout\n".repeat(4));
}
