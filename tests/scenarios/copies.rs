//! Copies of a data directory that start at another address.

use crate::support;
use support::cluster::{Cluster, Node};
use support::http::{get, put};
use support::{WAIT_TIMEOUT, eventually};

const EXIT_USAGE: i32 = 64;

/// Runs a node on the directory `copy` until it exits with this code, and returns its output.
fn run_copy(original: &Node, port: u16, expected_code: i32) -> String {
    let name = &original.name;
    let serve =
        format!("bitacora serve --node-id {name} --listen 127.0.0.1:{port} --data-dir copy");
    original.shell(&format!("{serve} 2>&1"), expected_code).0
}

fn stop_and_copy(node: &mut Node) {
    assert_eq!(node.stop(), 0);
    node.shell(&format!("cp -a '{}' copy", node.data_dir.display()), 0);
}

fn has_recorded_address(node: &Node) -> bool {
    node.data_dir.join("address").exists()
}

#[test]
fn a_copy_stays_out_while_its_original_is_down_and_its_error_has_both_ways_on() {
    let mut cluster = Cluster::start_three();
    let port = cluster.ports.at(7);
    let at = cluster.followers()[0];
    let node = &mut cluster.nodes[at];
    node.send(&put("/v1/kv/k?acks=all", "v")).expect_status(200);
    stop_and_copy(node);
    let error = run_copy(node, port, EXIT_USAGE);

    for command in error
        .split('`')
        .filter(|part| part.starts_with("bitacora "))
    {
        node.shell(command, 0);
    }
    let (summary, _) = node.shell(
        "bitacora backup - --data-dir NEW_DIRECTORY | bitacora backup verify -",
        0,
    );
    assert!(summary.contains("1 key"), "{summary}");

    let old = node.url();
    assert!(error.contains(&format!("--moved-from {old}")), "{error}");
    node.move_to(port, &["--moved-from", "http://127.0.0.1:1"]);
    node.start();
    assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), EXIT_USAGE);
    node.set_flag("--moved-from", &old);
    node.start();
    cluster.wait_until_ready();

    // The option does not cover a copy that is made after the move.
    let other_port = cluster.ports.at(6);
    let node = &mut cluster.nodes[at];
    node.kill();
    node.move_to(other_port, &[]);
    node.start();
    assert_eq!(node.wait_for_exit(WAIT_TIMEOUT), EXIT_USAGE);
}

#[test]
fn a_copy_without_a_record_stays_out_once_it_has_been_refused() {
    let mut cluster = Cluster::start_three();
    let port = cluster.ports.at(7);
    let at = cluster.followers()[0];
    stop_and_copy(&mut cluster.nodes[at]);
    cluster.nodes[at].start();
    cluster.wait_until_ready();

    let node = &mut cluster.nodes[at];
    node.shell("rm copy/address", 0);
    let error = run_copy(node, port, 1);
    let refusal = format!("the identity of this node runs at {}", node.url());
    assert!(error.contains(&refusal), "{error}");
    node.kill();
    run_copy(node, port, EXIT_USAGE);
}

#[test]
fn localhost_is_the_same_address_as_its_number() {
    let mut cluster = Cluster::start_three();
    let node = &mut cluster.nodes[0];
    node.kill();
    node.set_flag("--advertise", &format!("http://localhost:{}", node.port));
    node.start();
    cluster.wait_until_ready();
}

#[test]
fn a_single_node_moves_freely_unless_it_has_other_members() {
    let mut cluster = Cluster::start(1, &[]);
    let ports = [5, 6].map(|position| cluster.ports.at(position));
    let joiner = cluster.add_joiner(&[0], &["--join-as", "learner"]);
    cluster.nodes[joiner].start();
    eventually("the first node has a record", WAIT_TIMEOUT, || {
        has_recorded_address(&cluster.nodes[0]).then_some(())
    });
    cluster.wait_until_ready();
    let learner = cluster.nodes[joiner].name.clone();
    cluster.nodes[joiner].kill();

    let node = &mut cluster.nodes[0];
    stop_and_copy(node);
    run_copy(node, ports[0], EXIT_USAGE);
    node.start();
    eventually("the node is ready", WAIT_TIMEOUT, || {
        node.is_ready().then_some(())
    });
    node.shell(&format!("bitacora cluster remove {learner}"), 0);
    eventually("the record is gone", WAIT_TIMEOUT, || {
        (!has_recorded_address(node)).then_some(())
    });
    node.kill();
    node.move_to(ports[1], &[]);
    node.start();
    eventually("the node serves at its new address", WAIT_TIMEOUT, || {
        (node.try_send(&get("/v1/kv")).ok()?.status == 200).then_some(())
    });
}
