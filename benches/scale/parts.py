"""The parts of the benchmark. Each one measures bitacora with a large amount of something."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException

from clients import Connections, Tails, fill, grant_leases
from nodes import Bench, Nodes, Pair
from results import WITH, WITHOUT
from systems import MeasurementError, NodeExited, http, memory_mib, wait_for

CLIENTS = 64
VALUE_SIZE = 256
WARM_UP_S = 1
IDLE_S = 2
MIB = 1 << 20
# Only for the estimated duration.
START_S, FILLED_PER_S = 2, 100_000
RESTART_TIMEOUT_S = 300
JOIN_TIMEOUT_S = 1800


class Part:
    """One part of the benchmark.

    A subclass defines the title of its table, its estimated duration and what it runs.
    """

    name = ""
    nodes = Nodes

    def __init__(self, binary, options, results, log_progress):
        self.binary, self.options, self.results, self.log_progress = (
            binary,
            options,
            results,
            log_progress,
        )
        results.titles[self.name] = self.title()

    def rounds(self):
        return range(1, self.options.rounds + 1)

    def seconds(self):
        """How long each measurement takes."""
        return self.options.seconds

    def bench_s(self):
        return WARM_UP_S + self.seconds()

    def on_new_nodes(self, measure, *turn, **limits):
        """Starts nodes for this turn and removes them afterwards.

        An error makes only this turn invalid.
        """
        # Write earlier data to disk now, not during this measurement.
        os.sync()
        nodes = self.nodes(self.binary, self.options.data / self.name, limits)
        try:
            nodes.start()
            nodes.await_put()
            measure(nodes, *turn)
        except (MeasurementError, NodeExited, OSError, HTTPException) as error:
            what, text = (
                ", ".join(str(part) for part in (self.name, *turn)),
                str(error) or repr(error),
            )
            self.results.failures.append(f"{what}: {text}")
            self.log_progress(f"{what}: FAILED: {text}")
        finally:
            nodes.remove()

    def timing(self):
        return "--warmup", f"{WARM_UP_S}s", "--duration", f"{self.seconds()}s"

    def add(self, measure, column, value, number=1):
        self.results.add(self.name, measure, column, number, value)
        self.log_progress(f"{self.name}, round {number}, {column}: {measure} {value:,.2f}")

    def add_all(self, column, figures, number=1):
        for measure, value in figures.items():
            self.add(measure, column, value, number)


class Keys(Part):
    name = "keys"

    def title(self):
        size = self.options.value_size
        return f"Many keys, with values of {size:,} bytes; puts of {CLIENTS} clients when all are there:"

    def estimate_s(self):
        once = START_S + IDLE_S + self.bench_s()
        return sum(once + 2 * count / FILLED_PER_S for count in self.options.keys)

    def run(self):
        for count in self.options.keys:
            self.on_new_nodes(self.measure, count)

    def measure(self, nodes, count):
        column = f"{count:,} keys"
        time.sleep(IDLE_S)
        empty_mib = nodes.memory_mib()
        started = time.monotonic()
        fill(nodes.leader(), count, self.options.value_size)
        self.add("filled_keys_per_s", column, count / (time.monotonic() - started))
        nodes.await_keys(count)
        self.measure_size(nodes, count, column, empty_mib)
        self.add_all(
            column,
            nodes.measure(
                "--clients",
                CLIENTS,
                "--keys",
                count,
                "--value-size",
                self.options.value_size,
                *self.timing(),
            ),
        )
        self.restart(nodes, count, column)

    def measure_size(self, nodes, count, column, empty_mib):
        memory_mib, disk_mib = nodes.memory_mib(), nodes.disk_mib()
        self.add("memory_mib", column, memory_mib)
        self.add("memory_bytes_per_key", column, (memory_mib - empty_mib) * MIB / count)
        self.add("disk_mib", column, disk_mib)
        self.add("disk_bytes_per_key", column, disk_mib * MIB / count)

    def restart(self, nodes, count, column):
        nodes.stop()
        started = time.monotonic()
        nodes.start()
        nodes.await_put(RESTART_TIMEOUT_S)
        self.add("restart_s", column, time.monotonic() - started)
        nodes.await_keys(count)
        self.add("start_memory_mib", column, nodes.memory_mib("VmHWM"))


class Values(Part):
    """Uses new nodes in each round, because their logs keep all values and would fill the disk."""

    name = "values"
    size, count, clients = 64 << 10, 1000, 16

    def title(self):
        return (
            f"Large values, {self.size >> 10} KiB, of {self.count:,} keys; {self.clients} clients:"
        )

    def estimate_s(self):
        return self.options.rounds * (START_S + 2 * self.bench_s())

    def run(self):
        for number in self.rounds():
            self.on_new_nodes(self.measure, number)

    def measure(self, nodes, number):
        fill(nodes.leader(), self.count, self.size)
        for column, operation in (("puts", ["put"]), ("gets", ["get", "--no-fill"])):
            figures = nodes.measure(
                "--op",
                *operation,
                "--clients",
                self.clients,
                "--keys",
                self.count,
                "--value-size",
                self.size,
                *self.timing(),
            )
            self.add_all(column, figures, number)
            self.add("mib_per_s", column, figures["per_s"] * self.size / MIB, number)


class IdleConnections(Part):
    name = "connections"

    def title(self):
        return f"{self.options.connections:,} idle connections at the leader; puts of {CLIENTS} clients:"

    def estimate_s(self):
        return START_S + (self.options.rounds * 2 + 1) * (
            self.bench_s() + self.options.connections / 10_000
        )

    def run(self):
        # By default, a node closes new connections that send nothing for 10 s.
        self.on_new_nodes(self.measure, header_timeout="1h")

    def measure(self, nodes):
        leader = nodes.leader()
        # A first run that does not count: new nodes are slower at first, which would favour the
        # second measurement.
        self.puts(nodes)
        for number in self.rounds():
            self.add_all(WITHOUT, self.puts(nodes), number)
            before_mib = nodes.leader_memory_mib()
            with Connections(leader, self.options.connections) as connections:
                # Only in the first round: later connections reuse the memory of the first ones.
                if number == 1:
                    each_kib = (
                        (nodes.leader_memory_mib() - before_mib) * 1024 / self.options.connections
                    )
                    self.add("memory_kib_per_connection", WITH, each_kib)
                self.add_all(WITH, self.puts(nodes), number)
                connections.check_open()
            nodes.expect_leader(leader)

    def puts(self, nodes):
        return nodes.measure("--clients", CLIENTS, *self.timing())


class ScheduledPuts(Part):
    """Measures puts that are due on a schedule, without and with something else.

    A subclass describes in `meanwhile` what that is.
    """

    def title(self):
        return f"{self.meanwhile()}, while {self.options.rate:,} puts/s are due:"

    def puts(self):
        return "--clients", CLIENTS, "--rate", self.options.rate, *self.timing()


class LogTails(ScheduledPuts):
    name = "tails"
    path = "/v1/log?follow=true"

    def meanwhile(self):
        return f"{self.options.tails:,} clients that follow the leader's log"

    def estimate_s(self):
        return START_S + (self.options.rounds * 2 + 1) * self.bench_s()

    def run(self):
        self.on_new_nodes(self.measure)

    def measure(self, nodes):
        leader = nodes.leader()
        # A first run that does not count, as for idle connections.
        nodes.measure(*self.puts())
        for number in self.rounds():
            self.add("p99_ms", WITHOUT, nodes.measure(*self.puts())["p99_ms"], number)
            self.follow(nodes, leader, number)
            nodes.expect_leader(leader)

    def follow(self, nodes, leader, number):
        first = applied(leader) + 1
        with Tails(leader, self.options.tails, self.path, first) as tails:
            with Bench(nodes, *self.puts()) as bench:
                with ThreadPoolExecutor() as threads:
                    threads.submit(read_while, tails, bench.is_running).result()
                self.add("p99_ms", WITH, bench.figures()["p99_ms"], number)
            last = applied(leader)
            tails.read_until(last)
            # Both times come from the same clock, because everything runs on one machine.
            entry = json.loads(http("GET", leader, f"/v1/log?from={last}&limit=1"))
            self.add("behind_ms", WITH, tails.received_at() * 1000 - entry["time_ms"], number)


class Watchers(LogTails):
    name = "watchers"
    path = "/v1/watch?prefix=bench-"

    def meanwhile(self):
        return f"{self.options.tails:,} clients that watch the same keys at the leader"


class Leases(ScheduledPuts):
    """Leases that all expire during the measurement, one after the other."""

    name = "leases"
    # Longer than it takes to grant all of them.
    granted_s = 20

    def meanwhile(self):
        return f"{self.options.leases:,} leases that expire within {self.seconds()} s"

    def seconds(self):
        return 60

    def estimate_s(self):
        return START_S + self.granted_s + 2 * self.bench_s()

    def run(self):
        self.on_new_nodes(self.measure)

    def measure(self, nodes):
        self.add_all(WITHOUT, nodes.measure(*self.puts()))
        leader, started = nodes.leader(), time.monotonic()
        grant_leases(leader, self.options.leases, self.granted_s, self.granted_s + self.seconds())
        granting_s = time.monotonic() - started
        if granting_s > self.granted_s or not is_held(leader, self.options.leases):
            raise MeasurementError(
                f"the first leases expired before all were granted, which took {granting_s:.0f} s"
            )
        time.sleep(self.granted_s - granting_s)
        self.add_all(WITH, nodes.measure(*self.puts()))
        # The last leases may have been granted later than the first ones by `granting_s`.
        wait_for(
            "the expiry of the last lease",
            lambda: not is_held(leader, self.options.leases),
            self.granted_s,
        )
        nodes.expect_leader(leader)


def read_while(tails, is_running):
    """Reads only while the processors have nothing else to do, as if the clients had their own."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    while is_running():
        tails.read()


def is_held(port, number):
    """Whether the key of this lease is there. The last lease expires last."""
    return bool(json.loads(http("GET", port, f"/v1/kv?prefix=worker-{number - 1:08d}"))["items"])


class Snapshots(Part):
    """Uses small log files with and without snapshots, so that only the snapshots differ."""

    name = "snapshots"
    clients, keys = 256, 100_000
    log_bytes, never = 32 << 20, 10**12
    counted = {
        "snapshots": 'bitacora_snapshots_total{op="create",result="ok"}',
        "log_files_removed": "bitacora_wal_segments_retired_total",
    }

    def title(self):
        return (
            f"A snapshot of {self.keys:,} keys after each {self.log_bytes >> 20} MiB of log, which then goes, "
            f"against none; puts of {self.clients} clients. The goal is a p99.9 of at most 3 times:"
        )

    def estimate_s(self):
        return self.options.rounds * 2 * (START_S + self.keys / FILLED_PER_S + self.bench_s())

    def run(self):
        for number in self.rounds():
            for column, log_bytes in ((WITHOUT, self.never), (WITH, self.log_bytes)):
                self.on_new_nodes(
                    self.measure,
                    number,
                    column,
                    segment_size_bytes=self.log_bytes,
                    snapshot_log_bytes=log_bytes,
                    snapshot_entries=self.never,
                    log_keep_bytes=300_000,
                )

    def measure(self, nodes, number, column):
        fill(nodes.leader(), self.keys, VALUE_SIZE)
        with Bench(nodes, "--clients", self.clients, "--keys", self.keys, *self.timing()) as bench:
            # Slightly longer than the warm-up, so that earlier snapshots are not counted.
            time.sleep(WARM_UP_S + 0.2)
            before = self.counts(nodes)
            figures = bench.figures()
        meanwhile = {name: count - before[name] for name, count in self.counts(nodes).items()}
        if any((count > 0) != (column == WITH) for count in meanwhile.values()):
            raise MeasurementError(f"{meanwhile} meanwhile, which is not what was to be measured")
        self.add_all(column, figures | meanwhile, number)

    def counts(self, nodes):
        return {name: nodes.count(series) for name, series in self.counted.items()}


class State(Part):
    """A large state for a node that joins.

    The node receives the state as one snapshot and must decode all of it.
    """

    name = "state"
    nodes = Pair
    value_size = 500_000
    # Short timeouts: decoding takes longer than four election timeouts, the longest wait for one
    # response.
    timers = {"election_timeout_min": "400ms", "election_timeout_max": "500ms"}

    def title(self):
        return f"A state of {self.options.state_mib:,} MiB, and a second node that joins:"

    def estimate_s(self):
        return START_S + self.options.state_mib / 20

    def run(self):
        # The default depends on the memory of the machine.
        limit = 8 * self.options.state_mib * MIB
        self.on_new_nodes(self.measure, log_keep_bytes=0, memory_max_bytes=limit, **self.timers)

    def measure(self, nodes):
        column, leader = f"{self.options.state_mib:,} MiB", nodes.leader()
        keys = self.options.state_mib * MIB // self.value_size
        # A snapshot is taken after writes of its own size. Write all keys again until one contains
        # all of them.
        for _ in range(3):
            fill(leader, keys, self.value_size)
            if nodes.count("bitacora_snapshot_size_bytes", [leader]) >= keys * self.value_size:
                break
        started = time.monotonic()
        nodes.join()
        wait_for(
            "every key on both nodes",
            lambda: self.log_snapshot_progress(leader) or nodes.has_keys(keys),
            JOIN_TIMEOUT_S,
        )
        self.add("joined_s", column, time.monotonic() - started)
        self.add(
            "attempts_failed",
            column,
            nodes.count('bitacora_snapshots_total{op="send",result="error"}'),
        )
        for measure, process in zip(
            ("leader_most_mib", "joined_most_mib"), nodes.processes, strict=True
        ):
            self.add(measure, column, memory_mib(process.pid, "VmHWM"))

    def log_snapshot_progress(self, leader):
        """Prints the progress of the snapshot once a second."""
        time.sleep(1)
        for member in json.loads(http("GET", leader, "/v1/cluster"))["members"]:
            if member["snapshot"]:
                self.log_progress(
                    ", ".join(f"{name} {value:,}" for name, value in member["snapshot"].items())
                )


def applied(port):
    return json.loads(http("GET", port, "/heartbeat"))["applied_index"]


PARTS = {
    part.name: part
    for part in (Keys, Values, IdleConnections, LogTails, Watchers, Leases, Snapshots, State)
}
