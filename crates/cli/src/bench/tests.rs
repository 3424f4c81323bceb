//! Tests the bench against a server that follows the API and can be slow on purpose.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use clap::Parser;
use serde_json::json;
use tokio::net::TcpListener;

use super::options::BenchArgs;
use super::report::{Latencies, Report, Summary};
use super::workload::Workload;

const MS: Duration = Duration::from_millis(1);

#[derive(Parser)]
struct TestCli {
    #[command(flatten)]
    args: BenchArgs,
}

pub(super) fn args(options: &str) -> BenchArgs {
    let line = ["bench"].into_iter().chain(options.split_whitespace());
    TestCli::try_parse_from(line).unwrap().args
}

/// A server with one node, which records what it receives.
#[derive(Default)]
struct MockNode {
    address: String,
    /// The URL of a member that is listed but does not exist.
    missing: Option<String>,
    /// The duration of each write.
    delay: Duration,
    /// The duration of the 21st write.
    stall: Duration,
    writes: AtomicU64,
    scrapes: AtomicU64,
}

impl MockNode {
    async fn write(&self) {
        let is_stalled = self.writes.fetch_add(1, Relaxed) == 20;
        let delay = if is_stalled { self.stall } else { self.delay };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}

async fn cluster(State(node): State<Arc<MockNode>>) -> String {
    let mut members = vec![json!({"name": "node1", "url": format!("http://{}", node.address)})];
    members.extend(
        node.missing
            .iter()
            .map(|url| json!({"name": "node2", "url": url})),
    );
    json!({"leader": "node1", "members": members}).to_string()
}

/// Reports one more second of CPU time each time.
async fn metrics(State(node): State<Arc<MockNode>>) -> String {
    let scrapes = node.scrapes.fetch_add(1, Relaxed);
    format!("# TYPE x counter\nprocess_cpu_seconds_total {scrapes}.25\n")
}

async fn set(State(node): State<Arc<MockNode>>, _body: Bytes) -> &'static str {
    node.write().await;
    r#"{"index":1}"#
}

async fn read(Path(key): Path<String>) -> String {
    format!("fill:{key}")
}

/// Adds the header by which a node is known.
async fn add_node_header(response: Response) -> impl IntoResponse {
    ([("bitacora-node", "node1")], response)
}

/// Runs the bench with these options against a node.
async fn run(mut node: MockNode, options: &str) -> (Report, Arc<MockNode>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    node.address = listener.local_addr().unwrap().to_string();
    let node = Arc::new(node);
    let router = Router::new()
        .route("/v1/cluster", get(cluster))
        .route("/metrics", get(metrics))
        .route("/v1/kv/{key}", put(set).get(read))
        .route("/write", post(set))
        .route("/v1/txn", post(set))
        .layer(map_response(add_node_header))
        .with_state(Arc::clone(&node));
    let duration = if options.contains("--duration") {
        ""
    } else {
        "--duration 300ms"
    };
    let mut args = args(&format!(
        "--url http://{} {duration} {options}",
        node.address
    ));
    if !options.contains("--warmup") {
        args.warmup = Duration::ZERO;
    }
    let report = tokio::select! {
        _ = async { axum::serve(listener, router).await } => panic!("the server ended"),
        report = super::measure(&args, |_| {}) => report.unwrap(),
    };
    (report, node)
}

fn latency(summary: &Summary) -> Latencies {
    summary.latency_ms.unwrap()
}

#[tokio::test]
async fn a_transaction_counts_for_each_of_its_writes() {
    let (report, _) = run(
        MockNode::default(),
        "--op txn --pairs 16 --clients 4 --keys 20",
    )
    .await;
    assert!(
        report.all.requests > 0 && report.errors.is_empty(),
        "{report:?}"
    );
    assert_eq!(report.all.ops, 16 * report.all.requests);
}

#[tokio::test]
async fn mixed_reads_and_writes_are_reported_separately() {
    let stalls = MockNode {
        delay: 5 * MS,
        ..MockNode::default()
    };
    let (report, _) = run(stalls, "--op mixed --reads 50 --clients 4 --keys 20").await;
    assert!(report.errors.is_empty(), "{report:?}");
    let reads = report.by_op["get"];
    let writes = report.by_op["put"];
    assert_eq!(reads.ops + writes.ops, report.all.ops);
    assert!(latency(&reads).p50 < latency(&writes).p50, "{report:?}");
    assert!(latency(&writes).p50 >= 5.0, "{report:?}");
}

/// The server stalls once for 150 ms. Meanwhile a closed loop sends nothing, so it has only one
/// slow response. At the same rate, real users would have had 150 slow responses.
#[tokio::test]
async fn an_open_loop_counts_the_wait_that_a_closed_loop_leaves_out() {
    let stalls = || MockNode {
        stall: 150 * MS,
        ..MockNode::default()
    };
    let (closed, _) = run(stalls(), "--clients 1 --duration 2s").await;
    assert!(latency(&closed.all).max >= 150.0, "{closed:?}");
    assert!(latency(&closed.all).p90 < 50.0, "{closed:?}");
    let (open, _) = run(stalls(), "--clients 1 --rate 1000").await;
    // If the machine stalled until the end, the remaining requests were never sent.
    let never_sent = open.schedule.unwrap().never_sent;
    assert!(
        latency(&open.all).p90 >= 50.0 || never_sent >= 250,
        "{open:?}"
    );
}

#[tokio::test]
async fn unreachable_rate_is_reported() {
    let slow = MockNode {
        delay: 20 * MS,
        ..MockNode::default()
    };
    let (report, node) = run(slow, "--clients 2 --rate 1000").await;
    let schedule = report.schedule.unwrap();
    assert_eq!(schedule.due, 300);
    assert_eq!(schedule.never_sent, 300 - node.writes.load(Relaxed));
    assert!(report.to_text("put").contains("NOT reached"));
}

/// These requests were due during the warm-up and answered during the measurement: their latency is
/// the whole wait.
#[tokio::test]
async fn a_queue_of_the_warm_up_shows_in_the_latencies() {
    let slow = MockNode {
        delay: 20 * MS,
        ..MockNode::default()
    };
    let (report, _) = run(slow, "--clients 1 --rate 5000 --warmup 200ms").await;
    assert!(latency(&report.all).p50 > 150.0, "{report:?}");
}

#[tokio::test]
async fn cpu_time_is_per_node_and_lists_unreachable_nodes() {
    let (report, _) = run(MockNode::default(), "--clients 1").await;
    assert_eq!(
        report.cpu.as_ref().unwrap().nodes_s,
        [("node1".to_owned(), 1.0)].into()
    );
    let each = report.server_cpu_ms_per_1000_ops.unwrap();
    #[expect(clippy::cast_precision_loss, reason = "a small count")]
    let expected = 1_000_000.0 / report.all.ops as f64;
    assert!((each - expected).abs() < 0.001, "{report:?}");
    // The port was bound and released, so nothing listens on it during the test.
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let missing = Some(format!("http://127.0.0.1:{port}"));
    let (report, _) = run(
        MockNode {
            missing,
            ..MockNode::default()
        },
        "--clients 1",
    )
    .await;
    assert!(report.cpu.unwrap().not_known.contains_key("node2"));
    assert_eq!(report.server_cpu_ms_per_1000_ops, None);
}

#[test]
fn a_request_of_more_keys_than_there_are_is_refused() {
    for line in [
        "--op txn --pairs 5 --keys 4",
        "--op write --pairs 5 --keys 4",
    ] {
        assert!(
            Workload::new(&args(line))
                .unwrap_err()
                .to_string()
                .contains("raise --keys")
        );
    }
}
