"""The drill: stops and starts nodes, and compares the tiles and timelines with the truth.

The truth is what the API says and what this test has counted itself. Prometheus has the intervals of
the Compose stack. The steps run in order on one cluster. After each, all tiles must become true
together. In between, no total may fall.

BITACORA_DRILL_PICTURES  a directory for a picture of the first screen after each step, and
                         of the timelines after a stopped node and a lost quorum
"""

import collections
import dataclasses
import json
import logging
import math
import os
import re
import shutil
import time

import pytest

from cluster import ROOT, Cluster, Node, eventually
from prometheus import (
    Prometheus,
    dashboard_panel,
    draw_dashboards,
    draw_timelines,
    overview_panel,
    with_default_variables,
)

pytestmark = pytest.mark.timeout(300)

QUORUM = 2
# Prometheus shows a change after a scrape and an evaluation: within 10 s on an idle machine.
SETTLE_TIMEOUT_S = 60
# One comparison takes about twenty queries, which must not become a load on the machine.
POLL_INTERVAL_S = 0.5
# The window of the tiles Write latency and Failed writes.
WINDOW_S = 300
# A follower that is down misses up to 50 heartbeats between two scrapes. Prometheus never sees those
# of a leader that steps down in between.
MISSES_PER_SCRAPE = 55
# The lag of the backups grows between two scrapes too.
BACKUP_LAG_TOLERANCE_S = 7
# A shorter state has no room for its name in a picture.
READABLE_STATE_S = 20
WARNING_COLOURS = {"orange", "red", "dark-red"}
MISSES = re.compile(r'^bitacora_heartbeat_misses_total\{peer="(\w+)".* (\d+)$', re.M)


@dataclasses.dataclass
class Write:
    ended: float
    duration_s: float
    is_ok: bool


@dataclasses.dataclass
class Row:
    """One number of a panel."""

    labels: dict
    value: float
    colour: str


def wait_until(what, poll):
    eventually(what, poll, SETTLE_TIMEOUT_S, POLL_INTERVAL_S)


def colour_of(panel, name, value):
    """The colour that thresholds and overrides give to a series."""
    config = panel["fieldConfig"]
    steps = config["defaults"]["thresholds"]["steps"]
    colour = [step["color"] for step in steps if step["value"] is None or step["value"] <= value][
        -1
    ]
    for override in config["overrides"]:
        pattern = override["matcher"]["options"]
        is_regexp = override["matcher"]["id"] == "byRegexp"
        if re.search(pattern.strip("/"), name) if is_regexp else pattern == name:
            properties = {item["id"]: item["value"] for item in override["properties"]}
            colour = properties.get("color", {}).get("fixedColor", colour)
    return colour


class Screen:
    """The overview at one moment."""

    def __init__(self, prometheus):
        self.prometheus, self.time = prometheus, time.time()

    def rows(self, title, query=0):
        panel = overview_panel(title)
        target = panel["targets"][query]
        expr = with_default_variables(target["expr"])
        rows = []
        for series in self.prometheus.api("query", query=expr, time=self.time)["result"]:
            labels, value = series["metric"], float(series["value"][1])
            name = re.sub(
                r"\{\{(\w+)\}\}",
                lambda found, labels=labels: labels[found[1]],
                target["legendFormat"],
            )
            rows.append(Row(labels, value, colour_of(panel, name, value)))
        return rows

    def values(self, title, label, query=0):
        return {row.labels.get(label): row.value for row in self.rows(title, query)}

    def states(self, dashboard, title):
        """The name of each node's current state in a timeline."""
        panel = dashboard_panel(dashboard, title)
        (mapping,) = panel["fieldConfig"]["defaults"]["mappings"]
        expr = with_default_variables(panel["targets"][0]["expr"])
        return {
            series["metric"]["instance"]: mapping["options"][series["value"][1]]["text"]
            for series in self.prometheus.api("query", query=expr, time=self.time)["result"]
        }

    def value(self, title):
        """The only number of a tile, or None."""
        (value,) = [row.value for row in self.rows(title)] or [None]
        return value


def get(node, path):
    status, body = node.request(path)
    if status != 200:
        raise OSError(f"{node.name} has responded to {path} with {status}")
    return body


def get_json(node, path):
    return json.loads(get(node, path))


def records(node):
    """The log of a node: one record for each entry."""
    return [json.loads(line) for line in get(node, "/v1/log?from=0&limit=1000").splitlines()]


def backup_lag_s(leader):
    """NaN until a new leader has measured it."""
    lag_ms = get_json(leader, "/v1/node")["backup_lag_ms"]
    return math.nan if lag_ms is None else lag_ms / 1000


class Drill:
    """The cluster, and what this test knows about it."""

    def __init__(self, cluster, prometheus, directory):
        self.cluster, self.prometheus, self.directory = cluster, prometheus, directory
        self.writes = []
        # The number of entries that each stopped node had.
        self.stopped = {}
        # What each process has last reported, by its id and the follower.
        self.misses = {}
        # The highest value that each total has shown.
        self.highest = {}
        # The tiles with a total for each follower that must not fall.
        self.follower_totals = ["Replication acks", "Heartbeat misses"]

    def running(self):
        return [node for node in self.cluster.nodes if node.name not in self.stopped]

    def follower(self):
        leader = self.cluster.leader()
        return next(node for node in self.running() if node is not leader)

    def write(self, node, query=""):
        """Returns the status of the response."""
        started = time.time()
        status, _ = node.request(f"/v1/kv/drill{query}", "PUT", b"1", timeout_s=30)
        ended = time.time()
        self.writes.append(Write(ended, ended - started, status == 200))
        return status

    def write_through_each_node(self):
        for node in self.running():
            assert self.write(node, "?timeout=20s") == 200

    def stop(self, node, how=Node.stop):
        self.stopped[node.name] = len(records(node))
        how(node)

    def start_all(self):
        for node in self.cluster.nodes:
            if node.name in self.stopped:
                node.start()
        self.stopped.clear()
        self.cluster.wait_until_ready()

    def compare(self):
        """Returns {tile: (shown, true)} for each tile that is wrong now."""
        screen = Screen(self.prometheus)
        self.check_totals(screen)
        leader = self.cluster.leader()
        comparisons = [
            self.compare_leadership(screen, leader),
            self.compare_timelines(screen, leader),
            self.compare_acks(screen, leader),
            self.compare_misses(screen, leader),
            self.compare_writes(screen),
            self.compare_alerts(screen),
            self.compare_backups(screen, leader),
        ]
        return {
            tile: (shown, true)
            for comparison in comparisons
            for tile, shown, true in comparison
            if shown != true
        }

    def check_totals(self, screen):
        """No total ever falls."""
        totals = {"Writes": screen.value("Writes") or 0}
        for title in self.follower_totals:
            for peer, value in screen.values(title, "peer").items():
                totals[f"{title} of {peer}"] = value
        for name, value in totals.items():
            assert value >= self.highest.get(name, 0), f"{name} has fallen"
            self.highest[name] = value

    def compare_leadership(self, screen, leader):
        spare = len(self.running()) - QUORUM
        cluster = get_json(leader, "/v1/cluster")
        yield "the API's quorum", bool(cluster["writable"]), spare >= 0
        yield "Quorum", screen.value("Quorum"), spare
        leaders = [leader.name] if spare >= 0 else ["none"]
        yield "Leader", list(screen.values("Leader", "instance")), leaders

    def compare_timelines(self, screen, leader):
        def each_node(if_running):
            return {node.name: if_running for node in self.running()} | down

        down = dict.fromkeys(self.stopped, "down")
        roles = each_node("follower") | {leader.name: "leader"}
        ready = roles if len(self.running()) >= QUORUM else each_node("no leader")
        yield "Nodes", screen.states("overview", "Nodes"), each_node("up")
        yield "Role of each node", screen.states("replication", "Role of each node"), roles
        yield "Ready to serve", screen.states("node", "Ready to serve"), ready

    def compare_acks(self, screen, leader):
        entries = {node.name: len(records(node)) for node in self.running()} | self.stopped
        committed = entries.pop(leader.name)
        yield "Replication acks", screen.values("Replication acks", "peer"), entries
        # Without a quorum, the leader's log may have an entry that is not committed.
        if len(self.running()) >= QUORUM:
            missing = {peer: committed - count for peer, count in entries.items()}
            yield "Missing", screen.values("Followers (leader view)", "peer", query=1), missing

    def record_misses(self):
        reported = collections.Counter()
        for node in self.running():
            for peer, count in MISSES.findall(get(node, "/metrics").decode()):
                reported[node.process.pid, peer] += int(count)
        self.misses.update(reported)

    def compare_misses(self, screen, leader):
        self.record_misses()
        totals = {node.name: 0 for node in self.cluster.nodes}
        for (_, peer), count in self.misses.items():
            totals[peer] += count
        del totals[leader.name]

        rows = screen.rows("Heartbeat misses")
        shown = {row.labels["peer"]: row.value for row in rows}
        # A rising number is also one evaluation of the rules behind.
        true = {
            peer: pytest.approx(count, abs=MISSES_PER_SCRAPE * (3 if peer in self.stopped else 1))
            for peer, count in totals.items()
        }
        yield "Heartbeat misses", shown, true
        warned = {
            row.labels["peer"] for row in rows if row.colour in WARNING_COLOURS and row.value > 0
        }
        yield "the colour of Heartbeat misses", warned, set(self.stopped)

    def compare_writes(self, screen):
        yield "Writes", screen.value("Writes"), sum(write.is_ok for write in self.writes)
        recent = [write for write in self.writes if write.ended > screen.time - WINDOW_S]
        if not recent:
            yield "Write latency", screen.value("Write latency"), None
            return
        durations = sorted(write.duration_s for write in recent)
        p99 = durations[math.ceil(0.99 * len(durations)) - 1]
        yield "Write latency", screen.value("Write latency"), pytest.approx(p99, rel=0.3)
        failed = sum(not write.is_ok for write in recent) / len(recent)
        yield "Failed writes", screen.value("Failed writes"), pytest.approx(failed, rel=0.3)

    def compare_alerts(self, screen):
        alerts = self.prometheus.api("alerts")["alerts"]
        states = collections.Counter(alert["state"] for alert in alerts)
        yield "Alerts", screen.values("Alerts", "alertstate"), dict(states)
        down = {
            alert["labels"]["instance"]
            for alert in alerts
            if alert["labels"]["alertname"] == "BitacoraMemberDown"
        }
        yield "the alerts about stopped nodes", down, set(self.stopped)

    def compare_backups(self, screen, leader):
        lag_s = backup_lag_s(leader)
        yield (
            "Backup lag",
            screen.value("Backup lag"),
            pytest.approx(lag_s, abs=BACKUP_LAG_TOLERANCE_S),
        )
        oldest = records(leader)[0]["time_ms"] / 1000
        yield "History", screen.value("History"), pytest.approx(screen.time - oldest, abs=2)

    def check(self, step):
        """Waits until all tiles are true."""
        wrong = {}

        def is_true():
            nonlocal wrong
            try:
                wrong = self.compare()
            except OSError as error:
                wrong = {"the API": (error, "a response")}
            return not wrong

        try:
            wait_until("all tiles are true", is_true)
        finally:
            for tile, (shown, true) in wrong.items():
                logging.error(f"{tile}: {shown}, but the truth is {true}")
            if directory := os.environ.get("BITACORA_DRILL_PICTURES"):
                draw_dashboards(self.prometheus.url, ROOT / directory, step)

    def draw_timelines(self, step):
        if not (directory := os.environ.get("BITACORA_DRILL_PICTURES")):
            return
        long_down = f"count(max_over_time(up[{READABLE_STATE_S}s]) == 0)"
        wait_until(
            "the states are readable",
            lambda: self.prometheus.value(long_down) == len(self.stopped),
        )
        draw_timelines(self.prometheus.url, ROOT / directory, step)

    def check_statuses(self, *statuses):
        """Waits until the graph of the requests has a line for each of these statuses."""

        def is_shown():
            shown = Screen(self.prometheus).values("Requests by status", "code")
            return {str(status) for status in statuses} <= shown.keys()

        wait_until(f"the statuses {statuses} are shown", is_shown)


@pytest.fixture(scope="module")
def drill(tools_env, workdir):
    backups = workdir / "backups"
    backups.mkdir()
    options = {
        "BITACORA_BACKUP_DIR": str(backups),
        "BITACORA_RESTORE_FROM": str(backups),
        "BITACORA_ENABLE_FAULTS": "true",
    }
    with (
        Cluster(workdir, options) as cluster,
        Prometheus(tools_env, cluster.nodes, workdir) as prometheus,
    ):
        yield Drill(cluster, prometheus, workdir)


def test_start(drill):
    drill.check("0-start")


def test_write(drill):
    # The slowest write must be much slower than the client's own overhead.
    slow = drill.follower()
    fault = b'{"kind":"slow-disk","for":"1m","delay":"110ms"}'
    assert slow.request("/v1/faults", "POST", fault)[0] == 200
    assert drill.write(slow, "?acks=all") == 200
    assert slow.request("/v1/faults", "DELETE")[0] == 200
    for _ in range(3):
        drill.write_through_each_node()
    drill.check("1-write")


def test_send_bad_requests(drill):
    node = drill.follower()
    statuses = [
        node.request("/v1/kv/drill?consistency=none")[0],
        node.request("/v1/kv/none")[0],
        node.request("/v1/log", "PUT")[0],
    ]
    assert statuses == [400, 404, 405]
    drill.check_statuses(*statuses)


def test_stop_a_follower(drill):
    drill.stop(drill.follower())
    drill.write_through_each_node()
    drill.check("2-follower-stopped")
    drill.draw_timelines("2-follower-stopped")


def test_start_the_follower(drill):
    drill.start_all()
    drill.check("3-follower-back")


def test_kill_the_leader(drill):
    drill.stop(drill.cluster.leader(), Node.kill)
    drill.cluster.leader()
    drill.write_through_each_node()
    drill.check("4-leader-killed")


def test_stop_a_second_node(drill):
    drill.stop(drill.follower())
    (leader,) = drill.running()
    status = drill.write(leader)
    assert status in (503, 504)
    drill.check_statuses(status)
    drill.check("5-no-quorum")
    drill.draw_timelines("5-no-quorum")


def test_start_all(drill):
    drill.start_all()
    drill.write_through_each_node()
    drill.check("6-healed")


def test_restart_everything(drill):
    drill.prometheus.stop()
    for node in drill.running():
        drill.stop(node)
    drill.prometheus.start()
    drill.start_all()
    drill.write_through_each_node()
    drill.check("7-restarted")


def test_cut_off_the_leader(drill):
    old = drill.cluster.leader()
    assert old.request("/v1/faults", "POST", b'{"kind":"disconnect","for":"2m"}')[0] == 200
    new = drill.cluster.leader(other_than=old)

    def is_shown():
        drill.record_misses()
        screen = Screen(drill.prometheus)
        # The old leader misses the healthy follower, and the new leader misses the old one.
        colours = [row.colour for row in screen.rows("Heartbeat misses")]
        return (
            list(screen.values("Leader", "instance")) == [new.name]
            and screen.value("Quorum") == 0
            and colours == ["orange", "orange"]
        )

    wait_until("the new leader and the rising misses are shown", is_shown)
    assert old.request("/v1/faults", "DELETE")[0] == 200
    wait_until("the old leader follows", lambda: not old.is_leader())
    drill.check("8-reconnected")


def test_break_the_backups(drill):
    backups = drill.directory / "backups"
    aside = backups.rename(drill.directory / "aside")
    backups.touch()
    drill.write_through_each_node()
    wait_until(
        "the lag is far above the tolerance",
        lambda: backup_lag_s(drill.cluster.leader()) > 20,
    )
    drill.check("9-backups-fail")
    backups.unlink()
    aside.rename(backups)


def test_lose_all_disks(drill):
    def is_saved():
        leader = drill.cluster.leader()
        return get_json(leader, "/v1/node").get("backup_index") == records(leader)[-1]["index"]

    wait_until("the backups have all entries", is_saved)
    for node in drill.running():
        drill.stop(node, Node.kill)
        shutil.rmtree(drill.directory / node.name)
    # The followers begin with empty disks, so their acks may fall.
    drill.follower_totals.remove("Replication acks")
    drill.start_all()
    drill.write_through_each_node()
    assert records(drill.cluster.leader())[-1]["index"] > 10**12, "the index has not jumped"
    drill.check("10-restored")


def test_start_a_second_cluster_in_the_backup_folder(drill):
    alert = 'ALERTS{alertname="BitacoraBackupConflict",alertstate="firing"}'
    assert not drill.prometheus.value(f"max_over_time({alert}[1h])"), "an earlier step has fired it"
    folder = drill.directory / "backups"
    with Node(drill.directory, "--backup-dir", folder, "--restore-from", folder, name="staging"):
        eventually("the alert fires", lambda: drill.prometheus.value(alert), 60, interval_s=0.5)
