//! Runs the shell commands of docs/guides/recipes.md. The tests of the Python client run its
//! functions.

use crate::support;

use support::cluster::{Cluster, Node};
use support::http::get;
use support::process::{Process, command};
use support::{BITACORA, WAIT_TIMEOUT};

const RECIPES_DOC: &str = include_str!("../../docs/guides/recipes.md");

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
            let Some((_, name)) = head.split_once(' ') else {
                continue;
            };
            let text = rest.split("\n```").next().unwrap();
            std::fs::write(cluster.path().join(name), format!("{text}\n")).unwrap();
        }
        let urls = cluster
            .nodes
            .iter()
            .map(Node::url)
            .collect::<Vec<_>>()
            .join(",");
        Self { cluster, urls }
    }

    fn kill_leader(&mut self) {
        let leader = self.cluster.leader();
        self.cluster.nodes[leader].kill();
        self.cluster.leader();
        self.cluster.nodes[leader].start();
        self.cluster.wait_until_ready();
    }
}

#[test]
fn the_counter_counts() {
    let recipes = Recipes::new();
    // The commands on the page, with the address of a node of this test.
    let (_, commands) = RECIPES_DOC.split_once("\n## Counter\n\n").unwrap();
    let (commands, _) = commands.split_once("\n\n").unwrap();
    let commands = commands.replace("localhost:5000", &recipes.cluster.nodes[0].url());
    let mut shell = command("sh");
    shell
        .args(["-ec", &commands.replace("bitacora", BITACORA)])
        .env("BITACORA_URL", &recipes.urls);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(
        recipes.cluster.nodes[0].send(&get("/v1/kv/visits")).text(),
        "2",
        "{output:?}"
    );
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
        lock.args(["lock.sh", "deploy", "sh", "-c", work])
            .current_dir(recipes.cluster.path());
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
