#!/usr/bin/env python3
"""Tests dashboards and alert rules with three real nodes and a real Prometheus.

usage: .ci/live path/to/bitacora

Starts three nodes and a Prometheus with the project's rule files. Writes, reads, sends invalid
requests and follows the log. Kills the leader under load and lets it catch up. Injects a fault on a
follower. Restarts a node until an alert fires.

Then every query of every panel, variable, annotation and rule must return data other than NaN.
EMPTY lists the exceptions and their reasons. Also measures the number of samples and the duration
of a scrape, and checks for exemplars. Stops only the processes that it started.
"""

import concurrent.futures
import contextlib
import http.server
import json
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import observability as ours  # noqa: E402

ours.need("yaml")
import yaml  # noqa: E402

NODES = ["node1", "node2", "node3"]
SCRAPE_SECONDS = 1
SCRAPE_SECONDS_MAX = 0.030
WAIT_SECONDS_MAX = 30
ALL_SECONDS_MAX = 600
# Instant queries accept data of this age, because a scrape may be late.
NOW_SECONDS = 15
VARIABLES = {
    "$__rate_interval": f"{4 * SCRAPE_SECONDS}s",
    "$__interval": f"{SCRAPE_SECONDS}s",
    "$cluster": "bitacora",
    "$instance": ".+",
}
EXEMPLARS = [
    "bitacora_http_request_duration_seconds",
    "bitacora_write_duration_seconds",
    "bitacora_replication_ack_duration_seconds",
    "bitacora_read_duration_seconds",
]
# Small limits, so that log segments fill up and a node that was down needs a snapshot.
SETTINGS = {
    "BITACORA_BODY_MAX_BYTES": "262144",
    "BITACORA_SEGMENT_SIZE_BYTES": "1048576",
    "BITACORA_SNAPSHOT_ENTRIES": "2000",
    "BITACORA_LOG_KEEP_ENTRIES": "500",
    "BITACORA_LOG_CACHE_BYTES": "65536",
    # Without fault injection, its two annotations on the dashboards would have no data.
    "BITACORA_ENABLE_FAULTS": "true",
}
# Queries without data in a successful run, and the reason. Key: panel title and query letter.
EMPTY = {
    "Errors of the disk A": "no disk fails here",
    "Time without a leader B": "an election is shorter than the time between two scrapes",
    "Passed on to the leader B": "only if a request was on its way to the leader that was killed",
    "mark Critical alert": "the cluster is never in need for long enough",
    "Heartbeats missed or sent late B": "only if a leader was held up for some heartbeats and went on leading",
    "Log truncations A": "only if the killed leader had entries that nobody else had",
    "Traces sent and data lost B": "the collector keeps up",
    "Traces sent and data lost C": "standard error is a file",
}


class Node:
    """A node process. It restarts with the same port and directory."""

    def __init__(self, binary, name, ports, place, traces):
        self.binary, self.name, self.place = binary, name, place
        self.port = ports[NODES.index(name)]
        self.url = f"http://127.0.0.1:{self.port}"
        peers = ",".join(f"{one}=http://127.0.0.1:{port}" for one, port in zip(NODES, ports))
        self.environment = {
            "PATH": "/usr/bin:/bin",
            "BITACORA_NODE_ID": name,
            "BITACORA_PEERS": peers,
            "BITACORA_LISTEN": f"127.0.0.1:{self.port}",
            "BITACORA_DATA_DIR": f"{place}/{name}",
            "OTEL_EXPORTER_OTLP_ENDPOINT": traces,
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
            **SETTINGS,
        }
        self.process = None

    def start(self):
        with open(f"{self.place}/{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(
                [self.binary, "serve"], env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def ask(self, path, method="GET", body=None, timeout=10, **headers):
        """Returns status and body. The status is 0 if there is no answer."""
        request = urllib.request.Request(self.url + path, data=body, method=method, headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=timeout) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()
        except OSError:
            return 0, b""

    def standing(self):
        """The node's answer at /heartbeat, or {} without one."""
        status, body = self.ask("/heartbeat", timeout=2)
        return json.loads(body) if status == 200 else {}


class TraceSink:
    """Receives the nodes' traces and drops them: the test only needs successful exports."""

    def __init__(self):
        class Taker(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                self.send_response(200)
                self.send_header("Content-Type", "application/x-protobuf")
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Taker)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()


class Prometheus:
    """A Prometheus with this project's rules and the nodes as targets."""

    def __init__(self, environment, nodes, place, port):
        self.url = f"http://127.0.0.1:{port}"
        config = yaml.safe_load((ours.ROOT / "prometheus.yml").read_text())
        config["global"].update(
            scrape_interval=f"{SCRAPE_SECONDS}s",
            scrape_timeout=f"{SCRAPE_SECONDS}s",
            evaluation_interval=f"{SCRAPE_SECONDS}s",
        )
        config["rule_files"] = [f"{ours.RULES}/*.yml"]
        del config["alerting"]
        job = next(one for one in config["scrape_configs"] if one["job_name"] == "bitacora")
        # All nodes have the same address here, so the instance name cannot come from it.
        job["static_configs"] = [
            {"targets": [f"127.0.0.1:{node.port}"], "labels": {"cluster": "bitacora", "instance": node.name}}
            for node in nodes
        ]
        del job["relabel_configs"]
        config["scrape_configs"] = [job]
        pathlib.Path(f"{place}/prometheus.yml").write_text(yaml.safe_dump(config))
        program = shutil.which("prometheus", path=environment["PATH"])
        with open(f"{place}/prometheus.log", "wb") as log:
            self.process = subprocess.Popen(
                [
                    program,
                    f"--config.file={place}/prometheus.yml",
                    f"--storage.tsdb.path={place}/tsdb",
                    f"--web.listen-address={self.url[7:]}",
                    "--enable-feature=exemplar-storage",
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def api(self, path, **query):
        """Returns the data of an API answer. Raises an exception for an error."""
        body = urllib.parse.urlencode(query, doseq=True).encode()
        url = f"{self.url}/api/v1/{path}"
        request = (
            urllib.request.Request(f"{url}?{body.decode()}")
            if path.startswith("label/")
            else urllib.request.Request(url, data=body)
        )
        try:
            with urllib.request.urlopen(request, timeout=20) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            raise ValueError(json.load(error).get("error")) from None

    def value(self, query):
        """The value of an instant query, or None."""
        try:
            result = self.api("query", query=query)["result"]
        except (OSError, ValueError):
            return None
        return float(result[0]["value"][1]) if result else None


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]


def wait(what, condition, seconds=WAIT_SECONDS_MAX):
    """Waits until the condition is true and returns its result."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise SystemExit(f"live: not within {seconds} s: {what}")
        time.sleep(0.05)
    return result


def leader(nodes):
    return next((node for node in nodes if node.standing().get("role") == "leader"), None)


def agree(nodes):
    """Whether all nodes have applied the same entries."""
    standings = [node.standing() for node in nodes]
    return all(standings) and len({(one["applied_index"], one["state_hash"]) for one in standings}) == 1


class Scenario:
    """The sequence of events in the cluster."""

    def __init__(self, binary, nodes, prometheus):
        self.binary, self.nodes, self.prometheus = binary, nodes, prometheus
        self.began = time.monotonic()
        self.benches = []

    def end(self):
        """Kills every `bench` that still runs."""
        for bench in self.benches:
            if bench.poll() is None:
                bench.kill()
            bench.wait()

    def say(self, text):
        print(f"{time.monotonic() - self.began:6.1f} s  {text}", flush=True)

    def bench(self, *arguments, seconds=5):
        """Starts `bench` with the URLs of all nodes."""
        urls = ",".join(node.url for node in self.nodes)
        running = subprocess.Popen(
            [
                self.binary,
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
                "--json",
                *arguments,
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.benches.append(running)
        return running

    def tallied(self, bench):
        """Waits for `bench`. Some requests must succeed; others may fail when a leader dies."""
        out, told = bench.communicate(timeout=60)
        try:
            report = json.loads(out)
        except ValueError:
            raise SystemExit(f"live: bench ended with {bench.returncode}: {out[-500:]} {told[-500:]}") from None
        op = report["parameters"]["op"]
        self.say(f"bench {op}: {report['ops']} done, errors {report['errors']}")
        if report["ops"] == 0:
            raise SystemExit("live: bench got nothing done")

    def run(self):
        lead = wait("a leader", lambda: leader(self.nodes))
        wait("all nodes ready", lambda: all(node.ask("/readyz")[0] == 200 for node in self.nodes))
        wait("Prometheus sees all nodes", lambda: self.prometheus.value('sum(up{job="bitacora"})') == 3)
        self.say(f"{lead.name} leads, Prometheus sees all")
        self.follow_the_log()
        for arguments in (
            ["--op", "put"],
            ["--op", "write", "--pairs", "3", "--any-node"],
            ["--op", "get", "--any-node"],
            ["--op", "get", "--consistency", "stale", "--no-fill", "--any-node"],
        ):
            self.tallied(self.bench(*arguments, seconds=5))
        self.say("written and read")
        self.odd_requests(lead)
        self.lose_the_leader()
        self.pause_the_leader()
        self.hand_over()
        self.play_a_fault()
        self.restart_often()
        self.tallied(self.bench("--op", "put", seconds=4))
        self.odd_requests(wait("a leader", lambda: leader(self.nodes)))
        last = self.prometheus.value("vector(time())")
        wait(
            "two more scrapes and an evaluation",
            lambda: (
                (self.prometheus.value("min(timestamp(cluster:bitacora_spare_voters:count))") or 0)
                > last + 2 * SCRAPE_SECONDS
            ),
        )

    def follow_the_log(self):
        """Keeps a reader of the log connected to every node."""

        def read(node):
            with contextlib.suppress(OSError, ValueError):
                with urllib.request.urlopen(f"{node.url}/v1/log?follow=true", timeout=10) as answer:
                    while answer.readline():
                        pass

        for node in self.nodes:
            threading.Thread(target=read, args=(node,), daemon=True).start()

    def odd_requests(self, lead):
        """Sends requests that are refused, rejected, late, forwarded or rare."""
        other = next(node for node in self.nodes if node is not lead)
        for node in (lead, other):
            for _ in range(3):
                node.ask("/v1/kv/odd", "PUT", b"1")
                node.ask("/v1/kv/odd", "PUT", b"2", **{"If-Match": '"0"'})
                node.ask("/v1/kv/odd?acks=all", "PUT", b"3")
                node.ask("/v1/kv/odd?acks=9", "PUT", b"4")
                node.ask("/v1/kv/odd?timeout=1ms", "PUT", b"5")
                node.ask("/v1/kv/odd?forward=false", "PUT", b"6")
                node.ask("/v1/kv/odd", "DELETE")
                node.ask("/v1/kv/none")
                node.ask("/v1/kv/none?consistency=stale")
                node.ask("/v1/kv?limit=10")
                node.ask("/v1/log?limit=10")
                node.ask("/v1/cluster")
                node.ask("/write", "POST", b"no json")
                node.ask("/nowhere")
                node.ask("/replicate", "POST", b"no message")

    def under_load(self, seconds):
        """Starts `bench` and waits until its writes succeed."""
        count = 'sum(bitacora_writes_total{result="ok"})'
        before = self.prometheus.value(count) or 0
        load = self.bench("--op", "put", seconds=seconds)
        wait("load", lambda: (self.prometheus.value(count) or 0) > before + 100)
        return load

    def lose_the_leader(self):
        """Kills the leader under load, lets the others go on without it, and starts it again."""
        load = self.under_load(seconds=12)
        lost = wait("a leader", lambda: leader(self.nodes))
        known = wait("its log is known", lambda: lost.standing().get("applied_index"))
        lost.kill()
        others = [node for node in self.nodes if node is not lost]
        lead = wait("another leader", lambda: leader(others))
        self.say(f"{lost.name} killed, {lead.name} leads")
        lead.ask("/v1/kv/odd?acks=all&timeout=300ms", "PUT", b"7")
        wait(
            "no spare node is seen", lambda: self.prometheus.value("cluster:bitacora_spare_voters:count") == 0
        )
        self.say("no spare node: seen")
        self.tallied(load)
        # Until the others no longer have the entries that the lost node needs. It then gets a
        # snapshot.
        while json.loads(lead.ask("/v1/log?limit=1")[1])["index"] <= known + 1:
            self.tallied(self.bench("--op", "put", seconds=2))
        lost.start()
        wait("it caught up", lambda: agree(self.nodes), seconds=60)
        wait(
            "a spare node is seen", lambda: self.prometheus.value("cluster:bitacora_spare_voters:count") == 1
        )
        self.say(f"{lost.name} caught up; one spare node: seen")

    def pause_the_leader(self):
        """Pauses the leader, like a hanging disk, until another node leads. Then resumes it."""
        load = self.under_load(seconds=4)
        paused = wait("a leader", lambda: leader(self.nodes))
        paused.process.send_signal(signal.SIGSTOP)
        try:
            others = [node for node in self.nodes if node is not paused]
            lead = wait("another leader", lambda: leader(others))
        finally:
            paused.process.send_signal(signal.SIGCONT)
        wait("it follows", lambda: paused.standing().get("role") == "follower")
        self.tallied(load)
        wait("all agree", lambda: agree(self.nodes))
        self.say(f"{paused.name} paused, {lead.name} leads")

    def hand_over(self):
        """Transfers leadership. The old leader keeps running, so Prometheus sees its counters."""

        def handed():
            lead = leader(self.nodes)
            return lead and lead.ask("/v1/cluster/transfer", "POST", b"")[0] == 200 and lead

        handed = wait("leadership is handed over", handed)
        self.say(f"{handed.name} handed over")

    def play_a_fault(self):
        """Injects a slow disk on a follower. The fault ends by itself."""
        lead = wait("a leader", lambda: leader(self.nodes))
        node = next(node for node in self.nodes if node is not lead)
        status, answer = node.ask("/v1/faults", "POST", b'{"kind":"slow-disk","for":"10s","delay":"20ms"}')
        if status != 200:
            raise SystemExit(f"live: no fault: {status} {answer}")
        active = f'bitacora_fault_active{{instance="{node.name}",kind="slow-disk"}}'
        wait("the fault is seen", lambda: self.prometheus.value(active) == 1)
        wait("its end is seen", lambda: self.prometheus.value(active) == 0)
        self.say(f"{node.name} had a slow disk for a while: seen")

    def restart_often(self):
        """Restarts a follower under load until the alert fires."""
        load = self.under_load(seconds=4)
        lead = wait("a leader", lambda: leader(self.nodes))
        node = next(node for node in self.nodes if node is not lead)
        started = f'process_start_time_seconds{{instance="{node.name}"}}'
        alert = f'ALERTS{{alertname="BitacoraNodeRestarting",alertstate="firing",instance="{node.name}"}}'
        for _ in range(3):
            before = wait("its start is known", lambda: self.prometheus.value(started))
            node.kill()
            node.start()
            wait(
                "its restart is seen",
                lambda before=before: (self.prometheus.value(started) or before) != before,
            )
        self.tallied(load)
        wait("the alert fires", lambda: self.prometheus.value(alert))
        wait("all agree", lambda: agree(self.nodes))
        self.say(f"{node.name} restarted three times, and the alert fires")


class Judge:
    """Runs every query of the dashboards and rules."""

    def __init__(self, prometheus, start, end):
        self.prometheus, self.start, self.end = prometheus, start, end
        self.asked, self.faults, self.empty = 0, [], []

    def substituted(self, expr):
        for name, value in VARIABLES.items():
            expr = expr.replace(name, value)
        return expr

    def has_data(self, expr, instant=False):
        """Whether the result contains a number."""
        self.asked += 1
        expr = self.substituted(expr)
        start = self.end - NOW_SECONDS if instant else self.start
        result = self.prometheus.api(
            "query_range", query=expr, start=start, end=self.end, step=SCRAPE_SECONDS
        )["result"]
        return any(value[1] != "NaN" for one in result for value in one["values"])

    def look(self, what, key, expr, instant=False):
        """Checks that a query has data or is in EMPTY. Without a key, it only has to be valid."""
        try:
            found = self.has_data(expr, instant)
        except (ValueError, OSError) as error:
            self.faults.append(f"{what}: {error}: {expr}")
            return
        if found or key is None:
            return
        if key in EMPTY:
            self.empty.append(f"{what}: {EMPTY[key]}")
        else:
            self.faults.append(f"{what}: no data: {self.substituted(expr)}")

    def everything(self):
        jobs = [*self.of_boards(), *self.of_rules()]
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda job: self.look(*job), jobs))
        self.variables()
        self.pages()

    def of_boards(self):
        for path in sorted(ours.DASHBOARDS.glob("*.json")):
            board = json.loads(path.read_text())
            for panel in board["panels"]:
                for target in panel.get("targets", []):
                    yield (
                        f"{board['title']} / {panel['title']} {target['refId']}",
                        f"{panel['title']} {target['refId']}",
                        target["expr"],
                        target["instant"],
                    )
            for mark in board["annotations"]["list"]:
                if "expr" in mark:
                    yield f"{board['title']} / mark {mark['name']}", f"mark {mark['name']}", mark["expr"]

    def of_rules(self):
        """The recorded series, the alert expressions, and every series that the rules read."""
        seen = set()
        for rule in ours.rules():
            if "record" in rule:
                yield f"recorded {rule['record']}", rule["record"], rule["record"]
            else:
                yield f"alert {rule['alert']}", None, rule["expr"], True
            for name, matchers in ours.SELECTOR.findall(rule["expr"]):
                selector = f"{name}{{{matchers}}}"
                if selector not in seen:
                    seen.add(selector)
                    yield f"{rule.get('alert') or rule['record']} looks at", selector, selector

    def variables(self):
        for path in sorted(ours.DASHBOARDS.glob("*.json")):
            for one in json.loads(path.read_text())["templating"]["list"]:
                if one["type"] == "query":
                    self.asked += 1
                    match = re.fullmatch(r"label_values\((.+), (\w+)\)", one["query"])
                    values = self.prometheus.api(
                        f"label/{match[2]}/values", **{"match[]": self.substituted(match[1])}
                    )
                    expected = {"cluster": ["bitacora"], "instance": NODES}[one["name"]]
                    if values != expected:
                        self.faults.append(f"{path.name}: variable {one['name']}: {values}")

    def pages(self):
        """Checks that Prometheus accepts the queries in the runbooks."""
        for path in sorted(ours.RUNBOOKS.glob("*.md")):
            for block in re.findall(r"```promql\n(.*?)```", path.read_text(), re.S):
                for expr in filter(None, (part.strip() for part in block.split("\n\n"))):
                    try:
                        self.has_data(expr, instant=True)
                    except (ValueError, OSError) as error:
                        self.faults.append(f"{path.name}: {error}: {expr}")

    def measured(self):
        """Checks the samples and duration of scrapes, and the exemplars."""
        span = f"{int(self.end - self.start)}s"
        for node in NODES:
            selector = f'{{job="bitacora",instance="{node}"}}'
            samples = self.prometheus.value(f"max_over_time(scrape_samples_scraped{selector}[{span}])")
            fastest, middle, worst = (
                self.prometheus.value(f"quantile_over_time({q}, scrape_duration_seconds{selector}[{span}])")
                for q in (0, 0.5, 1)
            )
            print(
                f"{node}: at most {samples:.0f} samples a scrape; a scrape takes {1000 * fastest:.1f} ms at least, "
                f"{1000 * middle:.1f} ms (half), {1000 * worst:.1f} ms (all)"
            )
            # The others may have waited for a busy machine.
            if fastest > SCRAPE_SECONDS_MAX:
                self.faults.append(
                    f"{node}: a scrape takes {1000 * fastest:.1f} ms, more than {1000 * SCRAPE_SECONDS_MAX:.0f} ms"
                )
        for metric in EXEMPLARS:
            found = self.prometheus.api(
                "query_exemplars", query=f"{metric}_bucket", start=self.start, end=self.end
            )
            traces = {one["labels"].get("trace_id", "") for series in found for one in series["exemplars"]}
            print(f"{metric}: {len(traces)} exemplars")
            if not traces or not all(re.fullmatch(r"[0-9a-f]{32}", one) for one in traces):
                self.faults.append(
                    f"{metric}: no exemplars with a trace_id of 32 hexadecimal digits: {sorted(traces)[:3]}"
                )

    def names(self, nodes):
        """Checks that docs/metrics.md and the nodes have the same metrics."""
        table = ours.Table()
        types = {}
        for node in nodes:
            text = node.ask("/metrics")[1].decode()
            types.update(re.findall(r"^# TYPE (\w+) (\w+)", text, re.M))
        self.faults += [
            f"{name} is in {table.path.name}, and no node serves it"
            for name in sorted(set(table.kinds) - set(types))
        ]
        self.faults += [
            f"{name} is served, and not in {table.path.name}"
            for name in sorted(set(types) - set(table.kinds))
        ]
        self.faults += [
            f"{name} is a {kind}, not a {table.kinds[name][0]}"
            for name, kind in sorted(types.items())
            if name in table.kinds and table.kinds[name][0] != kind
        ]


def live(binary, place):
    environment = ours.tools()
    sink = TraceSink()
    *ports, port = free_ports(len(NODES) + 1)
    nodes = [Node(binary, name, ports, place, sink.url) for name in NODES]
    processes = contextlib.ExitStack()
    with processes:
        for node in nodes:
            processes.callback(lambda node=node: node.process and node.kill())
            node.start()
        prometheus = Prometheus(environment, nodes, place, port)
        processes.callback(prometheus.process.wait)
        processes.callback(prometheus.process.terminate)
        began = time.time()
        scenario = Scenario(binary, nodes, prometheus)
        processes.callback(scenario.end)
        scenario.run()
        judge = Judge(prometheus, began, prometheus.value("vector(time())"))
        judge.everything()
        judge.measured()
        judge.names(nodes)
        scenario.say(f"{judge.asked} queries asked, {len(judge.empty)} without data as expected")
        for one in sorted(judge.empty):
            print(f"          {one}")
        return ours.report("live", sorted(judge.faults))


def main():
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    signal.signal(signal.SIGALRM, too_late)
    for end in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        # A signal that the caller has ignored, as nohup does, stays ignored.
        if signal.getsignal(end) != signal.SIG_IGN:
            signal.signal(end, told_to_end)
    signal.alarm(ALL_SECONDS_MAX)
    with tempfile.TemporaryDirectory(prefix="bitacora-live-") as place:
        try:
            return live(str(pathlib.Path(sys.argv[1]).resolve()), place)
        except SystemExit:
            for log in sorted(pathlib.Path(place).glob("*.log")):
                print(f"--- the end of {log.name}\n{log.read_text()[-2000:]}", file=sys.stderr)
            raise


def told_to_end(number, _):
    """Ends the program through every `with` block. Ignores further signals."""
    for other in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(other, signal.SIG_IGN)
    signal.alarm(0)
    raise SystemExit(f"live: ended by {signal.Signals(number).name}")


def too_late(*_):
    raise SystemExit(f"live: not done within {ALL_SECONDS_MAX} s")


if __name__ == "__main__":
    sys.exit(main())
