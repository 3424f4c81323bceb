"""Tests the compose stack from this checkout, as a user starts it, while nodes fail.

Builds the image and starts the stack with its own project name and ports. Writes, and checks that
Prometheus, Alertmanager, Grafana and Jaeger show it. Restarts the stack. Stops the leader's
container and starts it again. Disconnects the leader from the other nodes and connects it again.
Starts the stack from an image in a registry. Then adds
deploy/compose/secure.yml, so that clients need TLS and a token. Every wait has a condition and a time
limit. After a failure, prints the logs of all containers. Removes everything at the end except the
image, whose layers are the cache for the next run.

BITACORA_COMPOSE_PROJECT  name of the project (bitacora-ci)
BITACORA_COMPOSE_PORT     first of seven ports (5480)
BITACORA_IMAGE            an existing image to use instead of building one
BITACORA_COMPOSE_PICTURES a directory for pictures of the dashboards
BITACORA_COMPOSE_KEEP=1   leaves the stack running
"""

import base64
import contextlib
import json
import logging
import os
import pathlib
import re
import secrets
import shlex
import ssl
import statistics
import subprocess
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

import pytest
import yaml

from cluster import ROOT
from prometheus import draw_dashboards, overview_panel, with_default_variables
from readme import blocks
from registry import registry
from test_compose_traces import SPANS_PER_TRACE
from test_tour import follow_text, line_timeout  # noqa: F401

PROJECT = os.environ.get("BITACORA_COMPOSE_PROJECT", "bitacora-ci")
PORT = int(os.environ.get("BITACORA_COMPOSE_PORT", "5480"))
IMAGE = os.environ.get("BITACORA_IMAGE", "bitacora:dev")

START_PAGE = "docs/start.md"
DEPLOY_PAGE = "docs/deploy.md"

NODES = {f"node{n}": f"http://127.0.0.1:{PORT + n - 1}" for n in (1, 2, 3)}
PROMETHEUS, ALERTMANAGER, GRAFANA, JAEGER = (f"http://127.0.0.1:{PORT + n}" for n in (3, 4, 5, 6))

# Ends a build that hangs. Its speed is not under test.
BUILD_TIMEOUT_S = 3600
# The documents promise it.
VISIBLE_TIMEOUT_S = 15
START_TIMEOUT_S = 180
STOP_TIMEOUT_S = 30
ELECTION_TIMEOUT_S = 30
SCRAPE_TIMEOUT_S = 30
CATCH_UP_TIMEOUT_S = 60
# These are the users' alert rules, with a `for` of two minutes. The time starts again if the leader
# changes.
ALERT_TIMEOUT_S = 300
ALERTMANAGER_TIMEOUT_S = 60
TRACE_TIMEOUT_S = 30
REQUEST_TIMEOUT_S = 10

JSON_BODY = {"Content-Type": "application/json"}

# The disk is that of the host.
CRITICAL_ALERTS = 'max_over_time(ALERTS{severity="critical",alertstate="firing",alertname!="BitacoraDiskLow"}[1h])'


def wait_for(what, timeout_s, poll):
    """Calls `poll` until the result is true, and returns the result. An error counts as false."""
    started, last = time.monotonic(), None
    while True:
        try:
            last = poll()
            if last:
                logging.info(f"{what} ({time.monotonic() - started:.1f} s)")
                return last
        except (OSError, ValueError, KeyError, IndexError) as error:
            last = error
        assert time.monotonic() - started <= timeout_s, (
            f"not within {timeout_s} s: {what}; last seen: {last!r}"
        )
        time.sleep(0.3)


def retry(timeout_s, poll):
    """Calls `poll` again for a while if it fails: after a start, a node may be late."""
    started = time.monotonic()
    while True:
        try:
            return poll()
        except (AssertionError, OSError, ValueError, subprocess.SubprocessError) as failed:
            if time.monotonic() - started > timeout_s:
                raise
            logging.info(f"not yet: {failed}")
        time.sleep(1)


# ---- the environment -----------------------------------------------------------------------------


class Stack:
    """The containers of this run."""

    def __init__(self, environment):
        self.environment = dict(environment)
        ports = [
            "BITACORA_NODE1_PORT",
            "BITACORA_NODE2_PORT",
            "BITACORA_NODE3_PORT",
            "PROMETHEUS_PORT",
            "ALERTMANAGER_PORT",
            "GRAFANA_PORT",
            "JAEGER_PORT",
        ]
        self.environment.update({name: str(PORT + n) for n, name in enumerate(ports)})
        self.environment.update(
            {
                "COMPOSE_PROJECT_NAME": PROJECT,
                "OTEL_TRACES_SAMPLER_ARG": "1.0",
            }
        )

    def run(self, *command, timeout_s=120, quiet=True):
        """Runs a command, which must succeed, and returns its output."""
        done = subprocess.run(
            command,
            cwd=ROOT,
            env=self.environment,
            timeout=timeout_s,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        if done.returncode != 0 or not quiet:
            print(done.stdout, end="", flush=True)
        assert done.returncode == 0, f"exit code {done.returncode}: {shlex.join(command)}"
        return done.stdout

    def compose(self, *command, **options):
        return self.run("docker", "compose", *command, **options)

    def container(self, service):
        return self.compose("ps", "--all", "--quiet", service).strip()

    def inspect(self, service, template):
        return self.run("docker", "inspect", "--format", template, self.container(service)).strip()

    def exec(self, service, *command):
        """Runs a command in a node's container and returns (exit code, output)."""
        done = subprocess.run(
            ["docker", "exec", self.container(service), *command],
            env=self.environment,
            text=True,
            timeout=REQUEST_TIMEOUT_S * 2,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        return done.returncode, done.stdout

    def output(self, service, *command):
        """What a command of bitacora prints in a node's container, without its messages."""
        done = subprocess.run(
            ["docker", "exec", self.container(service), "bitacora", *command],
            env=self.environment,
            text=True,
            timeout=REQUEST_TIMEOUT_S * 2,
            stdout=subprocess.PIPE,
        )
        assert done.returncode == 0, f"exit code {done.returncode}: bitacora {shlex.join(command)}"
        return done.stdout.strip()

    def print_logs(self):
        with contextlib.suppress(Exception):
            self.compose("ps", "--all", quiet=False)
            self.compose("logs", "--no-color", "--timestamps", "--tail", "60", quiet=False)

    def remove(self):
        self.compose(
            "--profile",
            "load",
            "down",
            "--volumes",
            "--remove-orphans",
            "--timeout",
            "10",
            timeout_s=180,
        )


def get(url, body=None, method=None, headers=None, trust=None):
    """Returns (status, headers, body), also for an error status. `trust`: for https."""
    data = body.encode() if isinstance(body, str) else body
    request = urllib.request.Request(url, data=data, method=method, headers=headers or {})
    try:
        with urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S, context=trust) as response:
            return response.status, response.headers, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read().decode()


def put(node, key, value, query="", headers=None):
    url = f"{NODES[node]}/v1/kv/{key}{query}"
    return get(url, value, "PUT", {"Content-Type": "application/octet-stream", **(headers or {})})


def get_json(url):
    status, _, body = get(url)
    if status != 200:
        raise ValueError(f"{status} from {url}: {body[:300]}")
    return json.loads(body)


def query(expression):
    """The current result of a Prometheus query: [({label: value}, number)]."""
    url = f"{PROMETHEUS}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
    result = get_json(url)["data"]["result"]
    return [(item["metric"], float(item["value"][1])) for item in result]


def total(expression):
    return sum(value for _, value in query(expression))


class Writer:
    """Writes through `nodes` until the end, if there are any. Records acknowledged writes."""

    def __init__(self):
        self.nodes = list(NODES)
        self.acknowledged, self.refused = {}, 0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join(REQUEST_TIMEOUT_S * 2)

    def write(self):
        number = 0
        while not self.stopped.wait(0.1):
            number += 1
            nodes = self.nodes
            if not nodes:
                continue
            try:
                status, _, _ = put(nodes[number % len(nodes)], f"writer/{number % 50}", str(number))
            except OSError:
                status = 0
            if status in (200, 201):
                self.acknowledged[f"writer/{number % 50}"] = number
            else:
                self.refused += 1


# ---- the tests -----------------------------------------------------------------------------------


def test_only_a_stack_without_an_image_builds_one(tools_env):
    """Needs no engine."""
    stack = Stack(tools_env)
    for image, expected in (("", ["secret"]), ("example/bitacora:1", [])):
        stack.environment["BITACORA_IMAGE"] = image
        services = json.loads(stack.compose("config", "--format=json"))["services"]
        assert [name for name, service in services.items() if "build" in service] == expected


def test_the_documented_lines_of_dot_env_apply_to_later_commands(tools_env, tmp_path):
    """Needs no engine."""
    for name in ("docker-compose.yml", "deploy"):
        (tmp_path / name).symlink_to(ROOT / name)
    stack = Stack(tools_env)
    del stack.environment["BITACORA_NODE1_PORT"]
    script = [
        f"cd {tmp_path}",
        command_block(START_PAGE, "BITACORA_NODE1_PORT"),
        command_block(DEPLOY_PAGE, "COMPOSE_FILE"),
        "docker compose config --format=json",
    ]
    services = json.loads(stack.run("bash", "-ec", "\n".join(script)))["services"]
    assert [port["published"] for port in services["node1"]["ports"]] == ["5100"]
    assert {services[node]["environment"]["BITACORA_INSECURE"] for node in NODES} == {""}


def start(stack):
    # Removes what an earlier run left, including volumes.
    stack.remove()
    if "BITACORA_IMAGE" in os.environ:
        logging.info(f"image given: {IMAGE}")
    else:
        stack.environment["BITACORA_REVISION"] = stack.run(
            "git", "describe", "--always", "--dirty"
        ).strip()
        # Without the image, a plain `up` builds it. Its layers stay in the cache.
        stack.run("docker", "image", "rm", "--force", "--no-prune", IMAGE)
    printed = stack.compose("up", "-d", "--wait", timeout_s=BUILD_TIMEOUT_S + START_TIMEOUT_S)
    assert not re.search(r"(secret|node\d|bitacora:\w+) +(Pulling|Warning|Error)", printed), printed
    logging.info("up --wait: the image is there, and everything is healthy")
    size = stack.run("docker", "image", "inspect", "--format", "{{.Size}}", IMAGE)
    logging.info(f"image: {int(size) / 1e6:.1f} MB with its base")
    for image in sorted(set(stack.compose("config", "--images").split())):
        label = stack.run(
            "docker",
            "image",
            "inspect",
            "--format",
            '{{index .Config.Labels "bitacora.stand-in"}}',
            image,
        )
        if label.strip() not in ("", "<no value>"):
            ours = image == IMAGE
            logging.info(f"a stand-in, not the real one: {'the base of ' if ours else ''}{image}")


@pytest.fixture(scope="module")
def running_stack(tools_env):
    stack = Stack(tools_env)
    try:
        start(stack)
        yield stack
    except BaseException:
        stack.print_logs()
        raise
    finally:
        if os.environ.get("BITACORA_COMPOSE_KEEP") != "1":
            stack.remove()


@pytest.fixture
def stack(running_stack, request):
    """The stack that all tests share. Prints its logs if the test fails."""
    failures = request.session.testsfailed
    yield running_stack
    if request.session.testsfailed > failures:
        running_stack.print_logs()


@pytest.fixture
def written_key(stack):
    """The key `compose` is on all nodes."""
    retry(ELECTION_TIMEOUT_S, check_write_and_reads)


def panel(title):
    """What the first query of a panel of the overview shows now: {node, or None: value}."""
    result = query(with_default_variables(overview_panel(title)["targets"][0]["expr"]))
    return {labels.get("peer", labels.get("instance")): value for labels, value in result}


def draw(name=None, after_s=30):
    """Draws the first screen as `name`, or all dashboards. Lets the graphs advance before."""
    if not (directory := os.environ.get("BITACORA_COMPOSE_PICTURES")):
        return
    time.sleep(after_s)
    draw_dashboards(PROMETHEUS, ROOT / directory, name)


def command_block(page, words):
    """The first block of commands on a page that has these words, for this stack."""
    script = next(block for block in blocks((ROOT / page).read_text()) if words in block)
    script = script.replace(" bitacora_", f" {PROJECT}_")
    return re.sub(r":500(\d)", lambda port: f":{PORT + int(port[1])}", script)


def run_readme(stack, words, page="README.md"):
    """Runs a block of a page, in a shell that has the README's function `bitacora`."""
    script = command_block(page, words)
    function = command_block("README.md", "bitacora() { docker")
    return stack.run("bash", "-ec", function + script, timeout_s=START_TIMEOUT_S)


def check_readme_lines(stack):
    """Runs the writes, the reads, the undo and the delete of the README."""
    assert run_readme(stack, "/replicate").count('"quorum":2') == 3
    printed = run_readme(stack, "/heartbeat")
    assert "Quito" in printed and '"role":"leader"' in printed, printed
    check_readme_undo(stack)
    printed = run_readme(stack, "DELETE")
    assert '{"key":"price","value":"3",' in printed and '"deleted":true' in printed, printed


def check_readme_undo(stack):
    log = run_readme(stack, "bitacora log")
    assert re.search(r"admin +price = 300", log), log
    printed = run_readme(stack, "bitacora undo")
    assert "price = 3 (was 300)" in printed, printed


def check_start_is_clean(stack, since="24h"):
    """The only warning is that clients need no token, and no line reports an error."""
    alarming = re.compile("ERROR|WARN|has moved|does not find|refused|cannot|network")
    for line in stack.compose("logs", "--since", since, "secret", *NODES).splitlines():
        assert "clients need no token" in line or not alarming.search(line), line


# The tests of the first use come first and in this order: they need a new stack.
def test_first_use_starts_cleanly_and_ends_with_a_curl_line(stack):
    lines = stack.compose("logs", "--no-log-prefix", "--timestamps").splitlines()
    assert f"curl {NODES['node1']}/write" in max(lines), sorted(lines)[-15:]
    check_start_is_clean(stack)
    # An alert that would fire hours later is pending now. The disk is that of the host.
    wait_for(
        "no alert is pending",
        SCRAPE_TIMEOUT_S,
        lambda: not query('ALERTS{alertname!="BitacoraDiskLow"}'),
    )


def test_first_use_idle_dashboard(stack):
    assert panel("Leader") == {"node1": 1}
    assert panel("Writes") == {None: 0}
    assert (
        panel("Replication acks").keys() == panel("Heartbeat misses").keys() == {"node2", "node3"}
    )
    assert panel("Write latency") == panel("Requests by status") == {}
    assert total("bitacora_http_requests_total") == 0
    draw("idle")


def test_first_use_three_curls_show_on_the_dashboard(stack):
    acks = panel("Replication acks")
    assert run_readme(stack, "/replicate").count('"quorum":2') == 3
    rates = ["Writes per second", "Acks per second", "Write latency", "Write latency over time"]

    def is_shown():
        return (
            panel("Writes") == {None: 3}
            and all(panel("Replication acks")[node] >= before + 3 for node, before in acks.items())
            and all(min(panel(title).values()) > 0 for title in rates)
        )

    wait_for("the dashboard shows three writes", VISIBLE_TIMEOUT_S, is_shown)
    assert '"colour"' in stack.compose("logs", "node3")
    printed = run_readme(stack, "/heartbeat")
    assert '"role":"leader"' in printed and 'acked_entries_total{peer="node2"}' in printed
    draw("three-writes")


def test_first_use_a_stopped_follower_shows_as_rising_misses(stack):
    run_readme(stack, "compose stop")
    for _ in range(2):
        before = panel("Heartbeat misses")["node3"]
        wait_for(
            "the misses rise",
            VISIBLE_TIMEOUT_S,
            lambda before=before: panel("Heartbeat misses")["node3"] > before,
        )
    wait_for("no node is spare", SCRAPE_TIMEOUT_S, lambda: panel("Quorum") == {None: 0})
    assert panel("Misses per second")["node3"] > 0
    assert panel("Writes") == {None: 3}
    draw("follower-stopped")
    run_readme(stack, "compose start")
    is_reset = 'sum(bitacora_writes_total{instance="node3"}) == 0'
    wait_for(
        "the total survives the restart",
        SCRAPE_TIMEOUT_S,
        lambda: query(is_reset) and panel("Writes") == {None: 3},
    )


# Before the load, as on the page: one step prints the whole log.
def test_the_tour_works_with_compose(stack, monkeypatch):
    for name, value in stack.environment.items():
        monkeypatch.setenv(name, value)
    # The shell reads its commands from stdin, so Compose must not get it.
    function = command_block("README.md", "bitacora() { docker").replace("; }", " </dev/null; }")
    # The page's second tour checks the files of `bitacora up`.
    tour, _, _ = (ROOT / START_PAGE).read_text().partition("<!-- tour: end -->")
    follow_text(
        f"<!-- tour: begin -->\n```sh\n{function}```\n<!-- tour: end -->\n{tour}", PORT, ROOT
    )
    retry(ELECTION_TIMEOUT_S, lambda: check_nodes(stack))


def check_exemplars_lead_to_traces(since):
    parameters = urllib.parse.urlencode({"query": '{job="bitacora"}', "start": since})

    def linked_ids():
        found = get_json(f"{PROMETHEUS}/api/v1/query_exemplars?{parameters}")["data"]
        return {one["labels"]["trace_id"] for series in found for one in series["exemplars"]}

    ids = wait_for("Prometheus has exemplars", SCRAPE_TIMEOUT_S, linked_ids)
    traces = wait_for(
        "Jaeger has their traces", TRACE_TIMEOUT_S, lambda: list(map(find_trace, ids))
    )
    # Not the largest one: a message that is sent again adds spans.
    assert statistics.median(map(len, traces)) <= SPANS_PER_TRACE


def test_first_use_load_makes_steady_traffic_and_leaves_the_nodes_alone(stack):
    def started():
        return [stack.inspect(name, "{{.Id}} {{.State.StartedAt}}") for name in ("secret", *NODES)]

    before = started()
    load_started = time.time()
    run_readme(stack, "up -d --no-deps load", page=START_PAGE)
    # `secret` is the service that builds the image. It would have run again.
    assert started() == before
    wait_for("there are writes", CATCH_UP_TIMEOUT_S, lambda: panel("Writes per second")[None] > 10)
    draw(after_s=60)
    check_exemplars_lead_to_traces(since=load_started)
    printed = run_readme(stack, "slow-disk", page=START_PAGE)
    assert printed.count('"state":"durable"') == 3, printed
    stack.output("node1", "fault", "heal", "node3")
    run_readme(stack, "rm -sfv load", page=START_PAGE)


def test_first_use_undo_brings_the_former_value_back(stack):
    check_readme_lines(stack)


def test_the_readmes_function_works_while_the_leader_is_stopped(stack):
    stack.compose("stop", "node1")
    check_readme_undo(stack)
    stack.compose("up", "-d", "--wait", timeout_s=START_TIMEOUT_S)


def test_the_stack_returns_from_its_backups(stack):
    assert put("node1", "colour", "white")[0] == 200
    run_readme(stack, "docker volume rm", page=DEPLOY_PAGE)
    printed = run_readme(stack, "--kind restore", page=DEPLOY_PAGE)
    assert printed.startswith("white\n") and "restore of a backup" in printed, printed
    assert "ERROR" not in stack.compose("logs", *NODES)
    assert "price = 300 (was 3)" in stack.compose("run", "--rm", "cli", "log", "price")
    stack.compose("run", "--rm", "cli", "backup", "verify", "/var/backups/bitacora")
    retry(ELECTION_TIMEOUT_S, lambda: check_nodes(stack))


def check_restarted_stack(stack, stopped_at):
    check_start_is_clean(stack, since=stopped_at)
    assert "node1 is the leader" in stack.compose("logs", "--since", stopped_at, "ready")
    check_readme_lines(stack)
    # Longer than the `for` of the alerts about two leaders and about no leader.
    started = time.monotonic()
    while time.monotonic() < started + 45:
        assert panel("Leader") == {"node1": 1}
        assert not query(CRITICAL_ALERTS)
        time.sleep(1)


@pytest.mark.parametrize("last_leader", NODES)
def test_a_restarted_stack_is_as_good_as_a_new_one(stack, last_leader):
    stack.output("node1", "cluster", "transfer", last_leader)
    wait_for("the leader is shown", SCRAPE_TIMEOUT_S, lambda: panel("Leader") == {last_leader: 1})
    stack.compose("stop")
    stopped_at = str(time.time())
    stack.compose("up", "-d", "--wait", timeout_s=START_TIMEOUT_S)
    check_restarted_stack(stack, stopped_at)


def test_redirects_and_member_lists_work_from_the_host(stack):
    members = get_json(f"{NODES['node2']}/v1/cluster")["members"]
    assert {member["name"]: member["url"] for member in members} == NODES
    for url in NODES.values():
        stack.run("curl", "-fsSL", f"{url}/write?forward=false", "-d", '{"redirected":1}')


def check_nodes(stack):
    for node in NODES:
        assert stack.inspect(node, "{{.State.Health.Status}}") == "healthy", (
            f"{node} is not healthy"
        )
        assert stack.inspect(node, "{{.Config.User}}") == "65532:65532", (
            f"{node} does not run as 65532"
        )
        assert stack.inspect(node, "{{.HostConfig.ReadonlyRootfs}}") == "true", (
            f"{node} can write its root"
        )
    status, printed = stack.exec("node2", "bitacora", "status")
    assert status == 0 and "can tolerate the failure of 1 of 3 voters" in printed, (
        f"status prints: {printed}"
    )
    logging.info("bitacora status in a container: can tolerate the failure of 1 of 3 voters")


def test_nodes_are_healthy_and_confined(stack):
    retry(ELECTION_TIMEOUT_S, lambda: check_nodes(stack))


def check_write_and_reads():
    status, _, body = put("node1", "compose", "written", "?acks=all")
    assert status == 200, f"a write returned {status}: {body}"
    states = {ack["node"]: ack["state"] for ack in json.loads(body)["acks"]}
    assert states == dict.fromkeys(NODES, "durable"), f"acks=all, and the receipt has {states}"
    for node, url in NODES.items():
        status, _, body = get(f"{url}/v1/kv/compose")
        assert (status, body) == (200, "written"), f"read at {node}: {status} {body}"
    logging.info("a write with acks=all is durable on three nodes and read on each")


def test_write_is_durable_and_readable_on_every_node(stack):
    retry(ELECTION_TIMEOUT_S, check_write_and_reads)


def check_legacy_curl():
    """Runs the legacy curl command with another port. Followers refuse with the legacy message."""
    line = """curl --location 'http://127.0.0.1:5000/escribir' \\
--header 'Content-Type: application/json' \\
--data '{"clave":"valor"}'"""
    responses = {}
    for node, url in NODES.items():
        done = subprocess.run(
            ["bash", "-c", line.replace("http://127.0.0.1:5000", url)],
            check=True,
            timeout=30,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        responses[node] = json.loads(done.stdout)
    success = {"success": "Datos escritos y replicados exitosamente."}
    refused = {"error": "Este nodo no es un líder.", "lider": NODES[reported_leader()[0]]}
    assert sorted(responses.values(), key=str) == sorted([success, refused, refused], key=str), (
        f"/escribir returned {responses}"
    )
    logging.info("the legacy curl: one node writes, two report that they do not lead")


def test_only_the_leader_accepts_a_legacy_write(stack):
    retry(ELECTION_TIMEOUT_S, check_legacy_curl)


def leader(known_to=None):
    """(name, term) of the leader in the newest term, as Prometheus sees it."""
    term = {
        labels["instance"]: value for labels, value in query('bitacora_raft_term{job="bitacora"}')
    }
    leads = [
        labels["instance"] for labels, _ in query('bitacora_raft_is_leader{job="bitacora"} == 1')
    ]
    leads = [name for name in leads if known_to is None or name in known_to]
    newest = max(leads, key=lambda name: term[name])
    return newest, term[newest]


def reported_leader():
    """(name, term) of the leader in the newest term, as the nodes report it."""
    beats = []
    for url in NODES.values():
        with contextlib.suppress(OSError, ValueError):
            beats.append(get_json(f"{url}/heartbeat"))
    return max(
        ((beat["node"], beat["term"]) for beat in beats if beat["role"] == "leader"),
        key=lambda found: found[1],
        default=None,
    )


def test_prometheus_scrapes_nodes_and_evaluates_rules(stack):
    targets = 'count(up{job="bitacora"} == 1)'
    wait_for("Prometheus scrapes three nodes", SCRAPE_TIMEOUT_S, lambda: total(targets) == 3)
    name, term = wait_for("Prometheus knows the leader", SCRAPE_TIMEOUT_S, leader)
    logging.info(f"{name} leads in term {term:.0f}")
    groups = get_json(f"{PROMETHEUS}/api/v1/rules")["data"]["groups"]
    rules = [rule for group in groups for rule in group["rules"]]
    assert any(rule["type"] == "alerting" for rule in rules), "Prometheus has no alerts"
    # `lastError` is set only after a failed evaluation, not before the first one.
    bad = {rule["name"]: rule["lastError"] for rule in rules if rule.get("lastError")}
    assert not bad, f"rules that cannot be evaluated: {bad}"
    logging.info(f"Prometheus evaluates {len(rules)} rules without an error")
    wait_for(
        "Prometheus found Alertmanager",
        SCRAPE_TIMEOUT_S,
        lambda: get_json(f"{PROMETHEUS}/api/v1/alertmanagers")["data"]["activeAlertmanagers"],
    )


def test_grafana_serves_dashboards_without_login(stack):
    assert get_json(f"{GRAFANA}/api/health")["database"] == "ok", "Grafana is not healthy"
    wanted = {
        json.loads(path.read_text())["uid"] for path in ROOT.glob("grafana/dashboards/**/*.json")
    }
    assert wanted, "no dashboards in grafana/dashboards"

    def found():
        return {item["uid"] for item in get_json(f"{GRAFANA}/api/search?type=dash-db")}

    wait_for(f"Grafana lists the dashboards {wanted}", SCRAPE_TIMEOUT_S, lambda: found() == wanted)


def test_grafana_opens_with_the_overview(stack):
    # The redirect is /d/NAME/SLUG. NAME is Grafana's own, and not the uid in the file.
    name = get_json(f"{GRAFANA}/api/dashboards/home")["redirectUri"].split("/")[2]
    home = get_json(f"{GRAFANA}/apis/dashboard.grafana.app/v1/namespaces/default/dashboards/{name}")
    overview = json.loads((ROOT / "grafana/dashboards/overview.json").read_text())
    assert home["spec"]["title"] == overview["title"]


def test_grafana_queries_prometheus_for_a_visitor(stack):
    """Sends what a panel sends. Unlike Grafana's proxy, this needs the data source's plugin."""
    sources = yaml.safe_load(
        (ROOT / "grafana/provisioning/datasources/datasources.yml").read_text()
    )
    (uid,) = (source["uid"] for source in sources["datasources"] if source["type"] == "prometheus")
    target = {
        "refId": "A",
        "datasource": {"type": "prometheus", "uid": uid},
        "expr": 'count(up{job="bitacora"})',
        "instant": True,
    }
    request = json.dumps({"from": "now-5m", "to": "now", "queries": [target]})

    def counts_the_nodes():
        status, _, body = get(f"{GRAFANA}/api/ds/query", request, "POST", JSON_BODY)
        if status != 200:
            raise ValueError(f"{status} from Grafana: {body[:300]}")
        _times, values = json.loads(body)["results"]["A"]["frames"][0]["data"]["values"]
        return values == [len(NODES)]

    wait_for("Grafana reaches Prometheus", SCRAPE_TIMEOUT_S, counts_the_nodes)


def test_grafana_has_no_administrator(stack):
    # Grafana ignores the password and takes the request for a viewer's. So only an endpoint that
    # viewers may not read shows the difference.
    basic = {"Authorization": f"Basic {base64.b64encode(b'admin:admin').decode()}"}
    status, _, _ = get(f"{GRAFANA}/api/admin/settings", headers=basic)
    assert status in (401, 403), "Grafana accepts the default password"
    login = json.dumps({"user": "admin", "password": "admin"})
    status, _, _ = get(f"{GRAFANA}/login", login, "POST", JSON_BODY)
    assert status in (400, 401), "Grafana's login form accepts the default password"


def find_trace(trace_id):
    """The spans of a trace in Jaeger, as OTLP's JSON. Each has its sender in the field `node`."""
    spans = []
    for sender in get_json(f"{JAEGER}/api/v3/traces/{trace_id}")["result"]["resourceSpans"]:
        attributes = {item["key"]: item["value"] for item in sender["resource"]["attributes"]}
        node = attributes["service.instance.id"]["stringValue"]
        for scoped in sender["scopeSpans"]:
            spans += [span | {"node": node} for span in scoped["spans"]]
    return spans


def check_trace():
    """Checks that the spans of one write on three nodes form one trace below the client's span."""
    trace_id, parent = secrets.token_hex(16), secrets.token_hex(8)
    headers = {"traceparent": f"00-{trace_id}-{parent}-01"}
    status, _, body = put("node2", "traced", "yes", "?acks=all", headers)
    assert status == 200, f"a traced write returned {status}: {body}"

    def find_missing(spans):
        """What the trace still lacks. Spans are sent when they end, so parents arrive last."""
        ids = {span["spanId"] for span in spans} | {parent}
        parents = {span.get("parentSpanId") for span in spans}
        return {
            "nodes": set(NODES) - {span["node"] for span in spans},
            "parents of": {span["name"] for span in spans if span.get("parentSpanId") not in ids},
            "a child of the client's": set() if parent in parents else {"all"},
        }

    def arrived():
        spans = find_trace(trace_id)
        lacks = {what: names for what, names in find_missing(spans).items() if names}
        if lacks:
            raise ValueError(f"the trace lacks {lacks}")
        return spans

    spans = wait_for("the trace of one write has spans of three nodes", TRACE_TIMEOUT_S, arrived)
    names = sorted({span["name"] for span in spans})
    logging.info(f"{len(spans)} spans, each with its parent: {', '.join(names)}")
    services = get_json(f"{JAEGER}/api/v3/services")["services"]
    assert "bitacora" in services, f"Jaeger knows the services {services}"


def test_write_has_one_trace_across_all_nodes(stack):
    retry(2 * TRACE_TIMEOUT_S, check_trace)


def fires(node, names):
    """The name of an alert in `names` that fires in Prometheus for this node."""
    for alert in get_json(f"{PROMETHEUS}/api/v1/alerts")["data"]["alerts"]:
        labels = alert["labels"]
        about = node in (labels.get("instance"), labels.get("peer"))
        if about and alert["state"] == "firing" and labels["alertname"] in names:
            return labels["alertname"]
    return None


def wait_for_alert(node, names):
    name = wait_for(f"an alert about {node} fires", ALERT_TIMEOUT_S, lambda: fires(node, names))
    logging.info(f"it is {name}")
    # The API lists inhibited alerts too.
    url = f"{ALERTMANAGER}/api/v2/alerts?{urllib.parse.urlencode({'filter': f'alertname={name}'})}"
    wait_for(
        f"Alertmanager has {name} about {node}",
        ALERTMANAGER_TIMEOUT_S,
        lambda: [
            alert
            for alert in get_json(url)
            if node in (alert["labels"].get("instance"), alert["labels"].get("peer"))
        ],
    )


def check_failover(writer, gone, before):
    """Checks that a new leader is elected and counts failed messages to the lost node."""
    others = [node for node in NODES if node != gone]
    writer.nodes = others

    def new_leader():
        name, term = leader(others)
        return (name, term) if term > before else None

    name, term = wait_for("Prometheus sees a new leader", ELECTION_TIMEOUT_S, new_leader)
    logging.info(f"{name} leads in term {term:.0f}")
    # Counts for every node, not only for this leader: on a busy machine, leadership may change
    # again.
    matchers = f'instance!="{gone}",peer="{gone}"'
    counters = {
        "heartbeat misses": f"bitacora_heartbeat_misses_total{{{matchers}}}",
        "acknowledgements that failed": f'bitacora_replication_acks_total{{{matchers},result!="success"}}',
    }
    for what, series in counters.items():
        seen = [
            wait_for(
                f"{what} of {gone} are counted",
                SCRAPE_TIMEOUT_S,
                lambda series=series: total(series),
            )
        ]

        def rises(seen=seen, series=series):
            seen.append(total(series))
            return seen[-1] > seen[-2]

        wait_for(f"{what} of {gone} rise", SCRAPE_TIMEOUT_S, rises)
        breakdown = ", ".join(
            f"{labels.get('reason') or labels.get('result')} {value:.0f}"
            for labels, value in query(series)
            if value
        )
        logging.info(f"{what}: {seen[0]:.0f}, then {seen[-1]:.0f}: {breakdown}")
    acknowledged = len(writer.acknowledged)
    assert acknowledged > 0, "nothing is acknowledged any more"
    status, _, body = put(others[0], "while-one-is-gone", gone)
    assert status == 200, f"a write with one node gone returned {status}: {body}"


def check_recovery(stack, writer, back):
    """Checks that the returned node has the same data as the others."""
    wait_for(
        f"{back} is healthy",
        CATCH_UP_TIMEOUT_S,
        lambda: stack.inspect(back, "{{.State.Health.Status}}") == "healthy",
    )
    wait_for(
        f"{back} has what it missed",
        CATCH_UP_TIMEOUT_S,
        lambda: get(f"{NODES[back]}/v1/kv/while-one-is-gone?consistency=stale")[2] == back,
    )

    # Without new writes, the lag must become exactly zero.
    writer.nodes = []

    def caught_up():
        name, _ = leader()
        if name == back:
            return f"{back} leads itself"
        matchers = f'instance="{name}",peer="{back}"'
        lag, match, last = (
            query(expression)[0][1]
            for expression in (
                f"bitacora_replication_lag_entries{{{matchers}}}",
                f"bitacora_replication_match_index{{{matchers}}}",
                f'bitacora_raft_last_log_index{{instance="{name}"}}',
            )
        )
        return lag == 0 and match == last and f"lag 0, match index {match:.0f}, as {name} has"

    logging.info(wait_for(f"Prometheus sees no lag of {back}", CATCH_UP_TIMEOUT_S, caught_up))
    wait_for(
        "Prometheus scrapes three nodes",
        SCRAPE_TIMEOUT_S,
        lambda: total('count(up{job="bitacora"} == 1)') == 3,
    )
    writer.nodes = list(NODES)


def stop_leader(stack, writer):
    gone, term = wait_for("a node reports that it leads", ELECTION_TIMEOUT_S, reported_leader)
    started = time.monotonic()
    since = str(time.time())
    stack.compose("stop", gone)
    assert time.monotonic() - started < STOP_TIMEOUT_S, f"{gone} took too long to stop"
    code = stack.inspect(gone, "{{.State.ExitCode}}")
    logging.info(
        f"{gone}, the leader, is stopped: {time.monotonic() - started:.1f} s, exit code {code}"
    )
    assert code == "0", f"{gone} exited with {code}"
    logs = stack.compose("logs", "--no-color", "--since", since, gone)
    transferred = 'event="leadership_transfer"' in logs and 'event="transfer_failed"' not in logs
    assert transferred, f"{gone} did not transfer its leadership"
    check_failover(writer, gone, term)
    wait_for_alert(gone, {"BitacoraReplicationStalled", "BitacoraMemberDown"})
    stack.compose("start", gone)
    check_recovery(stack, writer, gone)


def partition_leader(stack, writer):
    gone, term = wait_for("a node reports that it leads", ELECTION_TIMEOUT_S, reported_leader)
    container = stack.container(gone)
    stack.run("docker", "network", "disconnect", f"{PROJECT}_peers", container)
    logging.info(f"{gone}, the leader, is cut off from the other nodes")
    check_failover(writer, gone, term)
    url = NODES[gone]
    status, _, body = get(f"{url}/v1/kv/compose?timeout=2s")
    assert status == 503, f"a node that is cut off served a linearizable read: {status} {body}"
    logging.info(f"{gone} refuses a linearizable read: {json.loads(body)['code']}")
    status, headers, body = get(f"{url}/v1/kv/compose?consistency=stale")
    assert (status, body) == (200, "written"), f"a stale read returned {status} {body}"
    logging.info(f"{gone} serves a stale read, {headers['Bitacora-Staleness-Ms']} ms old")
    status, _, body = put(gone, "cut-off", "never", "?timeout=2s")
    assert status >= 500, f"a node that is cut off accepted a write: {status} {body}"
    logging.info(
        f"{gone} accepts no write: {json.loads(body)['code']}, {json.loads(body)['outcome']}"
    )
    wait_for(
        f"{gone} is unhealthy",
        SCRAPE_TIMEOUT_S,
        lambda: stack.inspect(gone, "{{.State.Health.Status}}") == "unhealthy",
    )
    # Prometheus still reaches the node: only the network between the nodes is disconnected.
    wait_for_alert(
        gone, {"BitacoraMemberHasNoLeader", "BitacoraReplicationStalled", "BitacoraHeartbeatMisses"}
    )
    stack.run(
        "docker", "network", "connect", "--alias", f"{gone}.peers", f"{PROJECT}_peers", container
    )
    check_recovery(stack, writer, gone)


def check_acknowledged_writes(writer):
    """Checks that every node has the last acknowledged value of every key, or a later one."""
    seconds = CATCH_UP_TIMEOUT_S
    for node, url in NODES.items():
        for key, number in writer.acknowledged.items():
            status, _, body = get(f"{url}/v1/kv/{key}")
            assert status == 200 and int(body) >= number, (
                f"{node} has {body} for {key}, acknowledged was {number}"
            )
    wait_for(
        "all nodes have the same state",
        seconds,
        lambda: (
            len(
                {
                    (beat["applied_index"], beat["state_hash"])
                    for beat in (get_json(f"{url}/heartbeat") for url in NODES.values())
                }
            )
            == 1
        ),
    )
    logging.info(
        f"nothing that was acknowledged is lost; {writer.refused} writes were not acknowledged"
    )


@pytest.mark.usefixtures("written_key")
def test_no_write_is_lost_when_the_leader_is_stopped_or_partitioned(stack):
    with Writer() as writer:
        stop_leader(stack, writer)
        partition_leader(stack, writer)
    check_acknowledged_writes(writer)


def test_an_image_from_a_registry_is_pulled_and_nothing_is_built(stack, tmp_path):
    with registry(tmp_path) as address:
        published = f"{address}/bitacora:1.2.3"
        stack.run("docker", "tag", IMAGE, published)
        stack.run("docker", "push", published)
        stack.run("docker", "image", "rm", published)
        pulling = Stack(stack.environment | {"BITACORA_IMAGE": published})
        stack.remove()
        printed = pulling.compose("up", "-d", "--wait", timeout_s=START_TIMEOUT_S)
    assert "Pulled" in printed and not re.search("Buil[dt]", printed), printed
    assert [pulling.inspect(node, "{{.Config.Image}}") for node in NODES] == [published] * 3
    check_readme_lines(pulling)
    stack.compose("up", "-d", "--wait", timeout_s=START_TIMEOUT_S)
    stack.run("docker", "image", "rm", published)


# The last test: it leaves the stack with TLS.
@pytest.mark.usefixtures("written_key")
def test_secure_stack_requires_tls_and_tokens(stack, tmp_path):
    """Follows docs/deploy.md: creates two files, and adds deploy/compose/secure.yml."""
    ca = stack.output("node1", "secret", "ca")
    token = stack.output("node1", "token", "create", "prometheus", "--metrics")
    for variable, text in (("BITACORA_CA_FILE", ca), ("PROMETHEUS_TOKEN_FILE", token)):
        stack.environment[variable] = f"{tmp_path}/{variable}"
        pathlib.Path(stack.environment[variable]).write_text(f"{text}\n")
    stack.environment["COMPOSE_FILE"] = "docker-compose.yml:deploy/compose/secure.yml"
    run_readme(stack, "stop && docker compose up -d", page=DEPLOY_PAGE)
    logging.info("up --wait with deploy/compose/secure.yml: everything is healthy again")
    retry(ELECTION_TIMEOUT_S, lambda: check_nodes(stack))

    trust, path = ssl.create_default_context(cadata=ca), "/v1/kv/compose"
    admin = stack.output("node1", "secret", "admin-token")
    for node, url in NODES.items():
        status, _, body = get(url + path)
        assert status == 400 and json.loads(body)["code"] == "tls_required", (
            f"{node} without TLS: {status} {body}"
        )
        url = url.replace("http://", "https://")
        for bearer, wanted in ((None, 401), (token, 403), (admin, 200)):
            headers = {"Authorization": f"Bearer {bearer}"} if bearer else {}
            status, _, body = get(url + path, headers=headers, trust=trust)
            assert status == wanted, f"{node}: expected {wanted}, found {status} {body}"
    logging.info("clients need TLS and a token with the right for their key")

    def scraped():
        targets = get_json(f"{PROMETHEUS}/api/v1/targets")["data"]["activeTargets"]
        found = [one["health"] for one in targets if one["scrapeUrl"].startswith("https://")]
        return found == ["up"] * len(NODES)

    wait_for("Prometheus scrapes three nodes with TLS and its token", SCRAPE_TIMEOUT_S, scraped)
