//! Reads on followers and learners.

use crate::fixtures::followers::add_learner;
use crate::support;
use support::cluster::Cluster;
use support::http::{get, post, put};

#[test]
fn followers_and_learners_serve_linearizable_reads_from_their_own_state() {
    let mut cluster = Cluster::start_three();
    let leader = cluster.leader();
    let follower = cluster.followers()[0];
    let learner = add_learner(&mut cluster);
    let leader = &cluster.nodes[leader];
    for node in [follower, learner]
        .repeat(10)
        .into_iter()
        .map(|at| &cluster.nodes[at])
    {
        let index = leader
            .send(&put("/v1/kv/a", "v"))
            .expect_status(200)
            .field("index");
        let read = node.send(&get("/v1/kv/a")).expect_status(200);
        assert_eq!(read.header("etag"), Some(&*format!("\"{index}\"")));
        let index = leader
            .send(&put("/v1/kv/a", "v"))
            .expect_status(200)
            .field("index");
        let range = node
            .send(&post("/v3/kv/range", r#"{"key":"YQ=="}"#))
            .expect_status(200);
        assert_eq!(range.json()["kvs"][0]["mod_revision"], index.to_string());
    }
    assert_eq!(leader.metric("bitacora_reads_total", ""), 0.0);
}
