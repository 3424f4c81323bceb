#!/usr/bin/env python3
"""Tests the compose stack from this checkout, as a user starts it, while nodes fail.

usage: .ci/compose [--without NAME]...

Builds the image and starts the stack with its own project name and ports. Writes, and checks that
Prometheus, Alertmanager, Grafana and Jaeger show it. Stops the leader's container and starts it
again. Disconnects the leader from the other nodes and connects it again. Then adds
compose.secure.yml, so that clients need TLS and a token. Every wait has a condition and a time
limit. After a failure, prints the logs of all containers. Removes everything at the end except the
image, whose layers are the cache for the next run.

BITACORA_COMPOSE_PROJECT  name of the project (bitacora-ci)
BITACORA_COMPOSE_PORT     first of seven ports (5480)
BITACORA_COMPOSE_IMAGE    an existing image to use instead of building one
BITACORA_COMPOSE_KEEP=1   leaves the stack running
--without traces          skips the check of traces, and says so
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import secrets
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parent.parent
PROJECT = os.environ.get("BITACORA_COMPOSE_PROJECT", "bitacora-ci")
PORT = int(os.environ.get("BITACORA_COMPOSE_PORT", "5480"))
TOOLS = os.environ.get("BITACORA_TOOLS", "target/tools")

NODES = {f"node{n}": f"http://127.0.0.1:{PORT + n - 1}" for n in (1, 2, 3)}
PROMETHEUS, ALERTMANAGER, GRAFANA, JAEGER = (f"http://127.0.0.1:{PORT + n}" for n in (3, 4, 5, 6))

BUILD_SECONDS_MAX = 1200
START_SECONDS_MAX = 180
STOP_SECONDS_MAX = 30
ELECTION_SECONDS_MAX = 30
SCRAPE_SECONDS_MAX = 30
CATCH_UP_SECONDS_MAX = 60
# These are the users' alert rules, with a `for` of two minutes. The time starts again if the leader
# changes.
ALERT_SECONDS_MAX = 300
ALERTMANAGER_SECONDS_MAX = 60
TRACE_SECONDS_MAX = 30
REQUEST_SECONDS_MAX = 10


class Failed(Exception):
    """A check failed."""


def say(text):
    print(f"{time.monotonic() - BEGAN:6.1f} s  {text}", flush=True)


def check(holds, why):
    if not holds:
        raise Failed(why)


def wait_for(what, seconds_max, look):
    """Calls `look` until the result is true, and returns the result. An error counts as false."""
    began, last = time.monotonic(), None
    while True:
        try:
            last = look()
            if last:
                say(f"{what} ({time.monotonic() - began:.1f} s)")
                return last
        except (OSError, ValueError, KeyError, IndexError) as error:
            last = error
        if time.monotonic() - began > seconds_max:
            raise Failed(f"not within {seconds_max} s: {what}; last seen: {last!r}")
        time.sleep(0.3)


def in_the_end(seconds_max, look):
    """Calls `look` again for a while if it fails: after a start, a node may be late."""
    began = time.monotonic()
    while True:
        try:
            return look()
        except (Failed, OSError, ValueError, subprocess.SubprocessError) as failed:
            if time.monotonic() - began > seconds_max:
                raise
            say(f"not yet: {failed}")
        time.sleep(1)


# ---- the environment -----------------------------------------------------------------------------


class Stack:
    """The containers of this run."""

    def __init__(self):
        self.began = False
        made = subprocess.run(
            ["bash", "-c", 'tools=$(.ci/tools "$1") && eval "$tools" && env -0', "bash", TOOLS],
            cwd=ROOT, check=True, stdout=subprocess.PIPE)
        self.environment = dict(
            item.split("=", 1) for item in made.stdout.decode().split("\0") if "=" in item)
        ports = ["BITACORA_NODE1_PORT", "BITACORA_NODE2_PORT", "BITACORA_NODE3_PORT", "PROMETHEUS_PORT",
                 "ALERTMANAGER_PORT", "GRAFANA_PORT", "JAEGER_PORT"]
        self.environment.update({name: str(PORT + n) for n, name in enumerate(ports)})
        self.environment.update({
            "COMPOSE_PROJECT_NAME": PROJECT,
            "BITACORA_IMAGE": os.environ.get("BITACORA_COMPOSE_IMAGE", "bitacora:ci"),
            "OTEL_TRACES_SAMPLER_ARG": "1.0",
        })

    def run(self, *command, seconds_max=120, quiet=True):
        """Runs a command, which must succeed, and returns its output."""
        done = subprocess.run(
            command, cwd=ROOT, env=self.environment, timeout=seconds_max, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        if done.returncode != 0 or not quiet:
            print(done.stdout, end="", flush=True)
        check(done.returncode == 0, f"exit code {done.returncode}: {shlex.join(command)}")
        return done.stdout

    def compose(self, *command, **how):
        return self.run("docker", "compose", *command, **how)

    def container(self, service):
        return self.compose("ps", "--all", "--quiet", service).strip()

    def inspect(self, service, template):
        return self.run("docker", "inspect", "--format", template, self.container(service)).strip()

    def exec(self, service, *command):
        """Runs a command in a node's container and returns (exit code, output)."""
        done = subprocess.run(
            ["docker", "exec", self.container(service), *command], env=self.environment, text=True,
            timeout=REQUEST_SECONDS_MAX * 2, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return done.returncode, done.stdout

    def output(self, service, *command):
        """What a command of bitacora prints in a node's container, without its messages."""
        done = subprocess.run(
            ["docker", "exec", self.container(service), "bitacora", *command], env=self.environment, text=True,
            timeout=REQUEST_SECONDS_MAX * 2, stdout=subprocess.PIPE)
        check(done.returncode == 0, f"exit code {done.returncode}: bitacora {shlex.join(command)}")
        return done.stdout.strip()

    def remove(self):
        self.compose("down", "--volumes", "--remove-orphans", "--timeout", "10", seconds_max=180)


def get(url, body=None, method=None, headers=None, trust=None):
    """Returns (status, headers, body), also for an error status. `trust`: for https."""
    data = body.encode() if isinstance(body, str) else body
    request = urllib.request.Request(url, data=data, method=method, headers=headers or {})
    try:
        with urllib.request.urlopen(request, timeout=REQUEST_SECONDS_MAX, context=trust) as answer:
            return answer.status, answer.headers, answer.read().decode()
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
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        self.thread.join(REQUEST_SECONDS_MAX * 2)

    def write(self):
        number = 0
        while not self.ended.wait(0.1):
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


# ---- the checks ----------------------------------------------------------------------------------


def start(stack):
    # Two generations of compose must accept the file. Neither command needs the engine.
    stack.compose("config", "--quiet")
    # The machine's own docker-compose. `.ci/tools` unpacks a program with the same name, but that
    # is not the first generation.
    old = shutil.which("docker-compose")
    check(old, "missing: docker-compose; .ci/engine installs it")
    stack.run(old, "config", "--quiet")
    version = stack.run(old, "version", "--short").strip()
    say(f"docker compose and docker-compose {version} accept the file")
    if not version.startswith("1."):
        say("NOT CHECKED: docker-compose 1, which this machine does not have")
    # Removes what an earlier run left, including volumes.
    stack.remove()
    stack.began = True
    if "BITACORA_COMPOSE_IMAGE" in os.environ:
        say(f"image given: {stack.environment['BITACORA_IMAGE']}")
        stack.compose("up", "-d", "--wait", seconds_max=START_SECONDS_MAX)
    else:
        stack.environment["BITACORA_REVISION"] = stack.run("git", "describe", "--always", "--dirty").strip()
        # The same command as in docs/docker.md.
        stack.compose("up", "-d", "--build", "--wait", seconds_max=BUILD_SECONDS_MAX + START_SECONDS_MAX)
    say("up --wait: the image is there, and everything is healthy")
    size = stack.run("docker", "image", "inspect", "--format", "{{.Size}}", stack.environment["BITACORA_IMAGE"])
    say(f"image: {int(size) / 1e6:.1f} MB with its base")
    for image in sorted(set(stack.compose("config", "--images").split())):
        label = stack.run(
            "docker", "image", "inspect", "--format", '{{index .Config.Labels "bitacora.stand-in"}}', image)
        if label.strip() not in ("", "<no value>"):
            ours = image == stack.environment["BITACORA_IMAGE"]
            say(f"a stand-in, not the real one: {'the base of ' if ours else ''}{image}")


def three_nodes(stack):
    for node in NODES:
        check(stack.inspect(node, "{{.State.Health.Status}}") == "healthy", f"{node} is not healthy")
        check(stack.inspect(node, "{{.Config.User}}") == "65532:65532", f"{node} does not run as 65532")
        check(stack.inspect(node, "{{.HostConfig.ReadonlyRootfs}}") == "true", f"{node} can write its root")
    status, printed = stack.exec("node2", "bitacora", "status")
    check(status == 0 and "1 of 3 voters may fail" in printed, f"status says: {printed}")
    say("bitacora status in a container: 1 of 3 voters may fail")


def writes_and_reads():
    status, _, body = put("node1", "compose", "written", "?acks=all")
    check(status == 200, f"a write was answered {status}: {body}")
    states = {ack["node"]: ack["state"] for ack in json.loads(body)["acks"]}
    check(states == dict.fromkeys(NODES, "durable"), f"acks=all, and the receipt says {states}")
    for node, url in NODES.items():
        status, _, body = get(f"{url}/v1/kv/compose")
        check((status, body) == (200, "written"), f"read at {node}: {status} {body}")
    say("a write with acks=all is durable on three nodes and read on each")


def the_seed_s_curl():
    """Runs the seed's curl command with another port. Followers refuse with the seed's message."""
    line = """curl --location 'http://127.0.0.1:5000/escribir' \\
--header 'Content-Type: application/json' \\
--data '{"clave":"valor"}'"""
    answers = {}
    for node, url in NODES.items():
        done = subprocess.run(
            ["bash", "-c", line.replace("http://127.0.0.1:5000", url)], check=True, timeout=30,
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        answers[node] = json.loads(done.stdout)
    success = {"success": "Datos escritos y replicados exitosamente."}
    refused = {"error": "Este nodo no es un líder."}
    check(sorted(answers.values(), key=str) == sorted([success, refused, refused], key=str),
          f"/escribir was answered {answers}")
    say("the seed's curl: one node writes, two say that they do not lead")


def leader(known_to=None):
    """(name, term) of the leader in the newest term, as Prometheus sees it."""
    term = {labels["instance"]: value for labels, value in query('bitacora_raft_term{job="bitacora"}')}
    leads = [labels["instance"] for labels, _ in query('bitacora_raft_is_leader{job="bitacora"} == 1')]
    leads = [name for name in leads if known_to is None or name in known_to]
    newest = max(leads, key=lambda name: term[name])
    return newest, term[newest]


def leading():
    """(name, term) of the leader in the newest term, as the nodes report it."""
    beats = []
    for url in NODES.values():
        with contextlib.suppress(OSError, ValueError):
            beats.append(get_json(f"{url}/heartbeat"))
    return max(((beat["node"], beat["term"]) for beat in beats if beat["role"] == "leader"),
               key=lambda found: found[1], default=None)


def watched():
    targets = 'count(up{job="bitacora"} == 1)'
    wait_for("Prometheus scrapes three nodes", SCRAPE_SECONDS_MAX, lambda: total(targets) == 3)
    name, term = wait_for("Prometheus knows the leader", SCRAPE_SECONDS_MAX, leader)
    say(f"{name} leads in term {term:.0f}")
    groups = get_json(f"{PROMETHEUS}/api/v1/rules")["data"]["groups"]
    rules = [rule for group in groups for rule in group["rules"]]
    check(any(rule["type"] == "alerting" for rule in rules), "Prometheus has no alerts")
    # `lastError` is set only after a failed evaluation, not before the first one.
    bad = {rule["name"]: rule["lastError"] for rule in rules if rule.get("lastError")}
    check(not bad, f"rules that cannot be evaluated: {bad}")
    say(f"Prometheus evaluates {len(rules)} rules without an error")
    wait_for("Prometheus found Alertmanager", SCRAPE_SECONDS_MAX, lambda: get_json(
        f"{PROMETHEUS}/api/v1/alertmanagers")["data"]["activeAlertmanagers"])


def grafana():
    check(get_json(f"{GRAFANA}/api/health")["database"] == "ok", "Grafana is not well")
    wanted = {json.loads(path.read_text())["uid"] for path in ROOT.glob("grafana/dashboards/**/*.json")}
    check(wanted, "no dashboards in grafana/dashboards")
    found = {item["uid"] for item in get_json(f"{GRAFANA}/api/search?type=dash-db")}
    check(found == wanted, f"Grafana has the dashboards {found} and not {wanted}")
    check(get_json(f"{GRAFANA}/api/dashboards/home")["dashboard"], "Grafana has no home dashboard")
    provisioned = "".join(path.read_text() for path in ROOT.glob("grafana/provisioning/datasources/*.y*ml"))
    sources = re.split(r"^\s*- name:", provisioned, flags=re.MULTILINE)
    source = next(source for source in sources if re.search(r"type: prometheus\b", source))
    uid = re.search(r"\buid: *([\w-]+)", source)[1]
    asked = f"{GRAFANA}/api/datasources/proxy/uid/{uid}/api/v1/query?query=up"
    check(get_json(asked)["data"]["result"], "Grafana does not reach Prometheus")
    status, _, _ = get(f"{GRAFANA}/api/org", headers={"Authorization": "Basic YWRtaW46YWRtaW4="})
    check(status != 200, "Grafana takes a password")
    login = json.dumps({"user": "admin", "password": "admin"})
    status, _, _ = get(f"{GRAFANA}/login", login, "POST", {"Content-Type": "application/json"})
    check(status != 200, "Grafana lets an admin in by password")
    say(f"Grafana: {len(found)} dashboards for visitors, its data source answers, no password is taken")


def traces():
    """Checks that the spans of one write on three nodes form one trace below the client's span."""
    trace_id, parent = secrets.token_hex(16), secrets.token_hex(8)
    headers = {"traceparent": f"00-{trace_id}-{parent}-01"}
    status, _, body = put("node2", "traced", "yes", "?acks=all", headers)
    check(status == 200, f"a traced write was answered {status}: {body}")

    def missing_of(trace):
        """What the trace still lacks. Spans are sent when they end, so parents arrive last."""
        nodes = {item["value"] for process in trace["processes"].values()
                 for item in process["tags"] if item["key"] == "service.instance.id"}
        ids = {span["spanID"] for span in trace["spans"]} | {parent}
        parents = {span["spanID"]: [item["spanID"] for item in span["references"]
                                    if item["refType"] == "CHILD_OF"] for span in trace["spans"]}
        lost = {span["operationName"] for span in trace["spans"]
                if not any(item in ids for item in parents[span["spanID"]])}
        return {"nodes": set(NODES) - nodes, "parents of": lost,
                "a child of the client's": set() if [parent] in parents.values() else {"all"}}

    def arrived():
        trace = get_json(f"{JAEGER}/api/traces/{trace_id}")["data"][0]
        lacks = {what: names for what, names in missing_of(trace).items() if names}
        if lacks:
            raise ValueError(f"the trace lacks {lacks}")
        return trace["spans"]

    spans = wait_for("the trace of one write has spans of three nodes", TRACE_SECONDS_MAX, arrived)
    names = sorted({span["operationName"] for span in spans})
    say(f"{len(spans)} spans, each with its parent: {', '.join(names)}")
    services = get_json(f"{JAEGER}/api/services")["data"]
    check("bitacora" in services, f"Jaeger knows the services {services}")


def fires(node, names):
    """The name of an alert in `names` that fires in Prometheus for this node."""
    for alert in get_json(f"{PROMETHEUS}/api/v1/alerts")["data"]["alerts"]:
        labels = alert["labels"]
        about = node in (labels.get("instance"), labels.get("peer"))
        if about and alert["state"] == "firing" and labels["alertname"] in names:
            return labels["alertname"]
    return None


def alerted(node, names):
    name = wait_for(f"an alert about {node} fires", ALERT_SECONDS_MAX, lambda: fires(node, names))
    say(f"it is {name}")
    # The API lists inhibited alerts too.
    asked = f"{ALERTMANAGER}/api/v2/alerts?{urllib.parse.urlencode({'filter': f'alertname={name}'})}"
    wait_for(f"Alertmanager has {name} about {node}", ALERTMANAGER_SECONDS_MAX, lambda: [
        alert for alert in get_json(asked) if node in (alert["labels"].get("instance"), alert["labels"].get("peer"))])


def missing(writer, gone, before):
    """Checks that a new leader is elected and counts failed messages to the lost node."""
    others = [node for node in NODES if node != gone]
    writer.nodes = others

    def new_leader():
        name, term = leader(others)
        return (name, term) if term > before else None

    name, term = wait_for("Prometheus sees a new leader", ELECTION_SECONDS_MAX, new_leader)
    say(f"{name} leads in term {term:.0f}")
    # Counts for every node, not only for this leader: on a busy machine, leadership may change
    # again.
    of = f'instance!="{gone}",peer="{gone}"'
    counters = {
        "heartbeat misses": f"bitacora_heartbeat_misses_total{{{of}}}",
        "acknowledgements that failed": f'bitacora_replication_acks_total{{{of},result!="success"}}',
    }
    for what, series in counters.items():
        seen = [wait_for(f"{what} of {gone} are counted", SCRAPE_SECONDS_MAX, lambda: total(series))]

        def rises():
            seen.append(total(series))
            return seen[-1] > seen[-2]
        wait_for(f"{what} of {gone} rise", SCRAPE_SECONDS_MAX, rises)
        by = ", ".join(f"{labels.get('reason') or labels.get('result')} {value:.0f}"
                       for labels, value in query(series) if value)
        say(f"{what}: {seen[0]:.0f}, then {seen[-1]:.0f}: {by}")
    acknowledged = len(writer.acknowledged)
    check(acknowledged > 0, "nothing is acknowledged any more")
    status, _, body = put(others[0], "while-one-is-gone", gone)
    check(status == 200, f"a write with one node gone was answered {status}: {body}")


def whole_again(stack, writer, back):
    """Checks that the returned node has the same data as the others."""
    wait_for(f"{back} is healthy", CATCH_UP_SECONDS_MAX,
             lambda: stack.inspect(back, "{{.State.Health.Status}}") == "healthy")
    wait_for(f"{back} has what it missed", CATCH_UP_SECONDS_MAX, lambda: get(
        f"{NODES[back]}/v1/kv/while-one-is-gone?consistency=stale")[2] == back)

    # Without new writes, the lag must become exactly zero.
    writer.nodes = []

    def caught_up():
        name, _ = leader()
        if name == back:
            return f"{back} leads itself"
        of = f'instance="{name}",peer="{back}"'
        lag, match, last = (query(expression)[0][1] for expression in (
            f"bitacora_replication_lag_entries{{{of}}}", f"bitacora_replication_match_index{{{of}}}",
            f'bitacora_raft_last_log_index{{instance="{name}"}}'))
        return lag == 0 and match == last and f"lag 0, match index {match:.0f}, as {name} has"
    say(wait_for(f"Prometheus sees no lag of {back}", CATCH_UP_SECONDS_MAX, caught_up))
    wait_for("Prometheus scrapes three nodes", SCRAPE_SECONDS_MAX,
             lambda: total('count(up{job="bitacora"} == 1)') == 3)
    writer.nodes = list(NODES)


def leader_stopped(stack, writer):
    gone, term = wait_for("a node says that it leads", ELECTION_SECONDS_MAX, leading)
    began = time.monotonic()
    stack.compose("stop", gone)
    check(time.monotonic() - began < STOP_SECONDS_MAX, f"{gone} took too long to stop")
    code = stack.inspect(gone, "{{.State.ExitCode}}")
    say(f"{gone}, the leader, is stopped: {time.monotonic() - began:.1f} s, exit code {code}")
    check(code == "0", f"{gone} ended with {code}")
    logs = stack.compose("logs", "--no-color", gone)
    handed = '"event":"hand_over"' in logs and '"event":"hand_over_failed"' not in logs
    check(handed, f"{gone} did not hand over its leadership")
    missing(writer, gone, term)
    alerted(gone, {"BitacoraReplicationStalled", "BitacoraMemberDown"})
    stack.compose("start", gone)
    whole_again(stack, writer, gone)


def leader_cut_off(stack, writer):
    gone, term = wait_for("a node says that it leads", ELECTION_SECONDS_MAX, leading)
    container = stack.container(gone)
    stack.run("docker", "network", "disconnect", f"{PROJECT}_peers", container)
    say(f"{gone}, the leader, is cut off from the other nodes")
    missing(writer, gone, term)
    url = NODES[gone]
    status, _, body = get(f"{url}/v1/kv/compose?timeout=2s")
    check(status == 503, f"a node that is cut off answered a linearizable read: {status} {body}")
    say(f"{gone} refuses a linearizable read: {json.loads(body)['code']}")
    status, headers, body = get(f"{url}/v1/kv/compose?consistency=stale")
    check((status, body) == (200, "written"), f"a stale read was answered {status} {body}")
    say(f"{gone} answers a stale read, {headers['Bitacora-Staleness-Ms']} ms old")
    status, _, body = put(gone, "cut-off", "never", "?timeout=2s")
    check(status >= 500, f"a node that is cut off took a write: {status} {body}")
    say(f"{gone} takes no write: {json.loads(body)['code']}, {json.loads(body)['outcome']}")
    wait_for(f"{gone} is unhealthy", SCRAPE_SECONDS_MAX,
             lambda: stack.inspect(gone, "{{.State.Health.Status}}") == "unhealthy")
    # Prometheus still reaches the node: only the network between the nodes is disconnected.
    alerted(gone, {"BitacoraMemberHasNoLeader", "BitacoraReplicationStalled", "BitacoraHeartbeatMisses"})
    stack.run("docker", "network", "connect", "--alias", f"{gone}.peers", f"{PROJECT}_peers", container)
    whole_again(stack, writer, gone)


def nothing_is_lost(writer):
    """Checks that every node has the last acknowledged value of every key, or a later one."""
    seconds = CATCH_UP_SECONDS_MAX
    for node, url in NODES.items():
        for key, number in writer.acknowledged.items():
            status, _, body = get(f"{url}/v1/kv/{key}")
            check(status == 200 and int(body) >= number, f"{node} has {body} for {key}, acknowledged was {number}")
    wait_for("all nodes have the same state", seconds, lambda: len({
        (beat["applied_index"], beat["state_hash"])
        for beat in (get_json(f"{url}/heartbeat") for url in NODES.values())}) == 1)
    say(f"nothing that was acknowledged is lost; {writer.refused} writes were not acknowledged")


def with_tls_and_tokens(stack, place):
    """Follows docs/docker.md: makes two files, and adds compose.secure.yml."""
    authority = stack.output("node1", "secret", "ca")
    token = stack.output("node1", "token", "create", "prometheus", "--metrics")
    for variable, text in (("BITACORA_CA_FILE", authority), ("PROMETHEUS_TOKEN_FILE", token)):
        stack.environment[variable] = f"{place}/{variable}"
        pathlib.Path(stack.environment[variable]).write_text(f"{text}\n")
    stack.environment["COMPOSE_FILE"] = "docker-compose.yml:compose.secure.yml"
    stack.compose("up", "-d", "--wait", seconds_max=START_SECONDS_MAX)
    say("up --wait with compose.secure.yml: everything is healthy again")
    in_the_end(ELECTION_SECONDS_MAX, lambda: three_nodes(stack))

    trust, path = ssl.create_default_context(cadata=authority), "/v1/kv/compose"
    admin = stack.output("node1", "secret", "admin-token")
    for node, url in NODES.items():
        status, _, body = get(url + path)
        check(status == 400 and json.loads(body)["code"] == "tls_needed", f"{node} without TLS: {status} {body}")
        url = url.replace("http://", "https://")
        for shown, wanted in ((None, 401), (token, 403), (admin, 200)):
            headers = {"Authorization": f"Bearer {shown}"} if shown else {}
            status, _, body = get(url + path, headers=headers, trust=trust)
            check(status == wanted, f"{node}: expected {wanted}, found {status} {body}")
    say("clients need TLS and a token with the right for their key")

    def scraped():
        targets = get_json(f"{PROMETHEUS}/api/v1/targets")["data"]["activeTargets"]
        found = [one["health"] for one in targets if one["scrapeUrl"].startswith("https://")]
        return found == ["up"] * len(NODES)
    wait_for("Prometheus scrapes three nodes with TLS and its token", SCRAPE_SECONDS_MAX, scraped)


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--without", action="append", default=[], choices=["traces"])
    without = parser.parse_args().without
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    stack = Stack()
    try:
        start(stack)
        for look in (lambda: three_nodes(stack), writes_and_reads, the_seed_s_curl):
            in_the_end(ELECTION_SECONDS_MAX, look)
        watched()
        grafana()
        if "traces" in without:
            say("NOT ASKED FOR: traces")
        else:
            in_the_end(2 * TRACE_SECONDS_MAX, traces)
        with Writer() as writer:
            leader_stopped(stack, writer)
            leader_cut_off(stack, writer)
        nothing_is_lost(writer)
        with tempfile.TemporaryDirectory(prefix="bitacora-compose-") as place:
            with_tls_and_tokens(stack, place)
        say("the stack does what it should")
    except BaseException as error:
        if stack.began:
            with contextlib.suppress(Exception):
                stack.compose("ps", "--all", quiet=False)
                stack.compose("logs", "--no-color", "--timestamps", "--tail", "60", quiet=False)
        if isinstance(error, (Failed, subprocess.SubprocessError)):
            sys.exit(f"compose: {error}")
        raise
    finally:
        if stack.began and os.environ.get("BITACORA_COMPOSE_KEEP") != "1":
            stack.remove()


if __name__ == "__main__":
    BEGAN = time.monotonic()
    main()
