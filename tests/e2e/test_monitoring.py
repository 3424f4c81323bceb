"""Tests dashboards and alert rules with three real nodes and a real Prometheus.

Starts three nodes and a Prometheus with the project's rule files. Writes, reads, sends invalid
requests and follows the log. Kills the leader under load and lets it catch up. Injects a fault on a
follower. Restarts a node until an alert fires.

Then every query of every panel, variable, annotation and rule must return data other than NaN.
EMPTY lists the exceptions and their reasons. Also measures the number of samples and the duration
of a scrape, and checks for exemplars. The scenario runs once, in a fixture.
"""

import contextlib
import http.server
import json
import logging
import re
import subprocess
import threading
import time
import urllib.request

import pytest

import observability
from cluster import BINARY, Cluster, Node, eventually
from prometheus import Prometheus

pytestmark = pytest.mark.timeout(600)

NODES = ["node1", "node2", "node3"]
SCRAPE_INTERVAL_S = 1
SCRAPE_DURATION_MAX_S = 0.030
# Instant queries accept data of this age, because a scrape may be late.
INSTANT_WINDOW_S = 15
VARIABLES = {
    "$__rate_interval": f"{4 * SCRAPE_INTERVAL_S}s",
    "$__interval": f"{SCRAPE_INTERVAL_S}s",
    "$cluster": "bitacora",
    "$instance": ".+",
}
EXEMPLARS = [
    "bitacora_write_duration_seconds",
    "bitacora_replication_ack_duration_seconds",
    "bitacora_read_duration_seconds",
]
# Small limits, so that log segments fill up and a node that was down needs a snapshot.
SETTINGS = {
    "BITACORA_BODY_MAX_BYTES": "262144",
    "BITACORA_SEGMENT_SIZE_BYTES": "1048576",
    "BITACORA_SNAPSHOT_ENTRIES": "2000",
    "BITACORA_LOG_KEEP_BYTES": "100000",
    "BITACORA_MEMORY_MAX_BYTES": "268435456",
    # Without fault injection, its two annotations on the dashboards would have no data.
    "BITACORA_ENABLE_FAULTS": "true",
}
# Queries without data in a successful run, and the reason. Key: panel title and query letter.
EMPTY = {
    "Time without a leader B": "an election is shorter than the time between two scrapes",
    "annotation Critical alert": "the cluster is never degraded for long enough",
    "Heartbeats missed or sent late B": "only if a leader was stalled for some heartbeats and stayed leader",
    "Tenants over their share A": "nothing is scarce here; tests/scenarios/tenants.rs checks the counter",
    "Telemetry exported and dropped B": "the collector keeps up",
    "Telemetry exported and dropped C": "standard error is a file",
}


class TraceSink:
    """Receives the nodes' traces and drops them: the test only needs successful exports."""

    def __init__(self):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                self.send_response(200)
                self.send_header("Content-Type", "application/x-protobuf")
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()


def converged(nodes):
    """Whether all nodes have applied the same entries."""
    heartbeats = [node.heartbeat() for node in nodes]
    return (
        all(heartbeats)
        and len({(one["applied_index"], one["state_hash"]) for one in heartbeats}) == 1
    )


class Scenario:
    """The sequence of events in the cluster."""

    def __init__(self, cluster, prometheus):
        self.cluster, self.nodes, self.prometheus = cluster, cluster.nodes, prometheus
        self.benches = []

    def close(self):
        """Kills every `bench` that still runs."""
        for bench in self.benches:
            if bench.poll() is None:
                bench.kill()
            bench.wait()

    def bench(self, *arguments, seconds=5):
        """Starts `bench` with the URLs of all nodes."""
        urls = ",".join(node.url for node in self.nodes)
        running = subprocess.Popen(
            [
                BINARY,
                "bench",
                "--url",
                urls,
                "--duration",
                f"{seconds}s",
                "--warmup",
                "1s",
                "--clients",
                "8",
                "--keys",
                "500",
                "--output=json",
                *arguments,
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.benches.append(running)
        return running

    def finish(self, bench):
        """Waits for `bench`. Some requests must succeed; others may fail when a leader dies."""
        out, errors = bench.communicate(timeout=60)
        try:
            report = json.loads(out)
        except ValueError:
            raise AssertionError(
                f"bench exited with {bench.returncode}: {out[-500:]} {errors[-500:]}"
            ) from None
        op = report["parameters"]["op"]
        logging.info(f"bench {op}: {report['ops']} done, errors {report['errors']}")
        assert report["ops"] != 0, "no request of bench succeeded"

    def run(self):
        leader = self.cluster.leader()
        eventually(
            "Prometheus sees all nodes",
            lambda: self.prometheus.value('sum(up{job="bitacora"})') == 3,
        )
        logging.info(f"{leader.name} leads, Prometheus sees all")
        self.follow_log()
        for arguments in (
            ["--op", "put"],
            ["--op", "write", "--pairs", "3", "--any-node"],
            ["--op", "get", "--any-node"],
            ["--op", "get", "--consistency", "stale", "--no-fill", "--any-node"],
        ):
            self.finish(self.bench(*arguments, seconds=5))
        logging.info("written and read")
        self.force_flush(leader)
        self.send_unusual_requests(leader)
        self.kill_leader()
        self.pause_leader()
        self.transfer_leadership()
        self.inject_fault()
        self.restart_repeatedly()
        self.finish(self.bench("--op", "put", seconds=4))
        self.send_unusual_requests(self.cluster.leader())
        last = self.prometheus.value("vector(time())")
        eventually(
            "two more scrapes and an evaluation",
            lambda: (
                (self.prometheus.value("min(timestamp(cluster:bitacora_spare_voters:count))") or 0)
                > last + 2 * SCRAPE_INTERVAL_S
            ),
        )

    def follow_log(self):
        """Keeps a reader of the log connected to every node."""

        def read(node):
            with (
                contextlib.suppress(OSError, ValueError),
                urllib.request.urlopen(f"{node.url}/v1/log?follow=true", timeout=10) as response,
            ):
                while response.readline():
                    pass

        for node in self.nodes:
            threading.Thread(target=read, args=(node,), daemon=True).start()

    def force_flush(self, leader):
        """Small writes reach the tables with the next snapshot, before a flush is due."""

        def write_and_count_flushes():
            leader.request("/v1/kv/large", "PUT", bytes(200_000))
            return leader.metric("bitacora_flush_duration_seconds_count")

        eventually("a flush", write_and_count_flushes)

    def send_unusual_requests(self, leader):
        """Sends requests that are refused, rejected, late, forwarded or rare."""
        other = next(node for node in self.nodes if node is not leader)
        for node in (leader, other):
            for _ in range(3):
                node.request("/v1/kv/odd", "PUT", b"1")
                node.request("/v1/kv/odd", "PUT", b"2", headers={"If-Match": '"0"'})
                node.request("/v1/kv/odd?acks=all", "PUT", b"3")
                node.request("/v1/kv/odd?acks=9", "PUT", b"4")
                node.request("/v1/kv/odd?timeout=1ms", "PUT", b"5")
                node.request("/v1/kv/odd?forward=false", "PUT", b"6")
                node.request("/v1/kv/odd", "DELETE")
                node.request("/v1/kv/none")
                node.request("/v1/kv/none?consistency=stale")
                node.request("/v1/kv?limit=10")
                node.request("/v1/log?limit=10")
                node.request("/v1/cluster")
                node.request("/write", "POST", b"no json")
                node.request("/nowhere")
                node.request("/append", "POST", b"no message")

    def start_load(self, seconds):
        """Starts `bench` and waits until its writes succeed."""
        count = 'sum(bitacora_writes_total{result="ok"})'
        before = self.prometheus.value(count) or 0
        load = self.bench("--op", "put", seconds=seconds)
        eventually("load", lambda: (self.prometheus.value(count) or 0) > before + 100)
        return load

    def kill_leader(self):
        """Kills the leader under load, lets the others continue without it, and starts it again."""
        load = self.start_load(seconds=12)
        lost = self.cluster.leader()
        known = eventually("its log is known", lambda: lost.heartbeat().get("applied_index"))
        lost.kill()
        leader = self.cluster.leader(other_than=lost)
        logging.info(f"{lost.name} killed, {leader.name} leads")
        leader.request("/v1/kv/odd?acks=all&timeout=300ms", "PUT", b"7")
        eventually(
            "no spare node is seen",
            lambda: self.prometheus.value("cluster:bitacora_spare_voters:count") == 0,
        )
        logging.info("no spare node: seen")
        self.finish(load)
        # Until the others no longer have the entries that the lost node needs. It then gets a
        # snapshot.
        while leader.metric("bitacora_raft_first_log_index") <= known + 1:
            self.finish(self.bench("--op", "put", seconds=2))
        lost.start()
        eventually("it caught up", lambda: converged(self.nodes), timeout_s=60)
        eventually(
            "a spare node is seen",
            lambda: self.prometheus.value("cluster:bitacora_spare_voters:count") == 1,
        )
        logging.info(f"{lost.name} caught up; one spare node: seen")

    def pause_leader(self):
        """Pauses the leader, like a hanging disk, until another node leads. Then resumes it."""
        load = self.start_load(seconds=4)
        paused = self.cluster.leader()
        with paused.frozen():
            leader = self.cluster.leader(other_than=paused)
        eventually("it follows", lambda: paused.heartbeat().get("role") == "follower")
        self.finish(load)
        eventually("all agree", lambda: converged(self.nodes))
        logging.info(f"{paused.name} paused, {leader.name} leads")

    def transfer_leadership(self):
        """Transfers leadership. The old leader keeps running, so Prometheus sees its counters."""

        def transfer():
            leader = next(filter(Node.is_leader, self.nodes), None)
            return (
                leader and leader.request("/v1/cluster/transfer", "POST", b"")[0] == 200 and leader
            )

        previous = eventually("leadership is transferred", transfer)
        logging.info(f"{previous.name} transferred leadership")

    def inject_fault(self):
        """Injects a slow disk on a follower. The fault expires by itself."""
        leader = self.cluster.leader()
        node = next(node for node in self.nodes if node is not leader)
        status, response = node.request(
            "/v1/faults", "POST", b'{"kind":"slow-disk","for":"10s","delay":"20ms"}'
        )
        assert status == 200, f"no fault: {status} {response}"
        active = f'bitacora_fault_active{{instance="{node.name}",kind="slow-disk"}}'
        eventually("the fault is seen", lambda: self.prometheus.value(active) == 1)
        eventually("its end is seen", lambda: self.prometheus.value(active) == 0)
        logging.info(f"{node.name} had a slow disk for a while: seen")

    def restart_repeatedly(self):
        """Restarts a follower under load until the alert fires."""
        load = self.start_load(seconds=4)
        leader = self.cluster.leader()
        node = next(node for node in self.nodes if node is not leader)
        started = f'process_start_time_seconds{{instance="{node.name}"}}'
        alert = f'ALERTS{{alertname="BitacoraNodeRestarting",alertstate="firing",instance="{node.name}"}}'
        for _ in range(3):
            before = eventually("its start is known", lambda: self.prometheus.value(started))
            node.kill()
            node.start()
            eventually(
                "its restart is seen",
                lambda before=before: (self.prometheus.value(started) or before) != before,
            )
        self.finish(load)
        eventually("the alert fires", lambda: self.prometheus.value(alert))
        eventually("all agree", lambda: converged(self.nodes))
        logging.info(f"{node.name} restarted three times, and the alert fires")


def substitute(expr):
    for name, value in VARIABLES.items():
        expr = expr.replace(name, value)
    return expr


class Recording:
    """What Prometheus has recorded during the scenario."""

    def __init__(self, prometheus, start, end):
        self.prometheus, self.start, self.end = prometheus, start, end

    def has_data(self, expr, instant=False):
        """Whether the result contains a number. Raises an exception for an invalid query."""
        start = self.end - INSTANT_WINDOW_S if instant else self.start
        result = self.prometheus.api(
            "query_range", query=substitute(expr), start=start, end=self.end, step=SCRAPE_INTERVAL_S
        )["result"]
        return any(value[1] != "NaN" for series in result for value in series["values"])


@pytest.fixture(scope="module")
def cluster(workdir):
    sink = TraceSink()
    traces = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": sink.url,
        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
    }
    with Cluster(workdir, SETTINGS | traces) as cluster:
        yield cluster
    sink.server.shutdown()


@pytest.fixture(scope="module")
def prometheus(tools_env, cluster, workdir):
    with Prometheus(tools_env, cluster.nodes, workdir, SCRAPE_INTERVAL_S) as prometheus:
        yield prometheus


@pytest.fixture(scope="module", autouse=True)
def recording(prometheus, cluster):
    start = time.time()
    with contextlib.closing(Scenario(cluster, prometheus)) as scenario:
        scenario.run()
    return Recording(prometheus, start, prometheus.value("vector(time())"))


def dashboard_queries():
    for name, dashboard in observability.dashboards().items():
        for panel in dashboard["panels"]:
            for target in panel.get("targets", []):
                key = f"{panel['title']} {target['refId']}"
                yield pytest.param(key, target["expr"], target["instant"], id=f"{name}: {key}")
        for annotation in dashboard["annotations"]["list"]:
            if "expr" in annotation:
                key = f"annotation {annotation['name']}"
                yield pytest.param(key, annotation["expr"], False, id=f"{name}: {key}")


@pytest.mark.parametrize(("key", "expr", "instant"), list(dashboard_queries()))
def test_dashboard_query_has_data(recording, key, expr, instant):
    assert recording.has_data(expr, instant) or key in EMPTY, substitute(expr)


def rule_series():
    """The recorded series, and every series that the rules read."""
    for rule in observability.rules():
        if "record" in rule:
            yield rule["record"]
        for name, matchers in observability.SELECTOR.findall(rule["expr"]):
            yield f"{name}{{{matchers}}}"


@pytest.mark.parametrize("series", sorted(set(rule_series())))
def test_rule_series_has_data(recording, series):
    assert recording.has_data(series)


def alert_and_runbook_queries():
    for rule in observability.rules():
        if "alert" in rule:
            yield pytest.param(rule["expr"], id=rule["alert"])
    for path in sorted(observability.RUNBOOKS.glob("*.md")):
        for block in re.findall(r"```promql\n(.*?)```", path.read_text(), re.S):
            for expr in filter(None, (part.strip() for part in block.split("\n\n"))):
                yield pytest.param(expr, id=path.name)


@pytest.mark.parametrize("expr", list(alert_and_runbook_queries()))
def test_prometheus_accepts_query(recording, expr):
    recording.has_data(expr, instant=True)


@pytest.mark.parametrize("name", observability.dashboards())
def test_dashboard_variables_list_the_cluster_and_its_nodes(prometheus, name):
    for variable in observability.dashboards()[name]["templating"]["list"]:
        if variable["type"] == "query":
            match = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"])
            values = prometheus.api(f"label/{match[2]}/values", **{"match[]": substitute(match[1])})
            assert values == {"cluster": ["bitacora"], "instance": NODES}[variable["name"]]


@pytest.mark.parametrize("node", NODES)
def test_scrape_is_fast(prometheus, recording, node):
    selector = f'{{job="bitacora",instance="{node}"}}[{int(recording.end - recording.start)}s]'
    samples = prometheus.value(f"max_over_time(scrape_samples_scraped{selector})")
    fastest, median, slowest = (
        prometheus.value(f"quantile_over_time({q}, scrape_duration_seconds{selector})")
        for q in (0, 0.5, 1)
    )
    logging.info(
        f"at most {samples:.0f} samples per scrape; duration: min {1000 * fastest:.1f} ms, "
        f"median {1000 * median:.1f} ms, max {1000 * slowest:.1f} ms"
    )
    assert samples < 1200, "prometheus.yml says so"
    # The others may have waited for a busy machine.
    assert fastest <= SCRAPE_DURATION_MAX_S


@pytest.mark.parametrize("metric", EXEMPLARS)
def test_exemplars_have_trace_ids(prometheus, recording, metric):
    result = prometheus.api(
        "query_exemplars", query=f"{metric}_bucket", start=recording.start, end=recording.end
    )
    exemplars = [exemplar for series in result for exemplar in series["exemplars"]]
    assert exemplars
    for exemplar in exemplars:
        assert re.fullmatch(r"[0-9a-f]{32}", exemplar["labels"]["trace_id"])


def test_nodes_serve_exactly_the_documented_metrics(cluster):
    served = {}
    for node in cluster.nodes:
        text = node.request("/metrics")[1].decode()
        served.update(re.findall(r"^# TYPE (\w+) (\w+)", text, re.M))
    assert served == {name: kind for name, (kind, _) in observability.Metrics().kinds.items()}
