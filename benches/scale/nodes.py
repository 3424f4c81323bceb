"""Starts bitacora nodes with options, reads their metrics, and runs `bitacora bench`."""

import json
import subprocess

from systems import START_TIMEOUT_S, Bitacora, MeasurementError, http, memory_mib, wait_for


class Nodes(Bitacora):
    def __init__(self, binary, directory, options):
        super().__init__([binary], directory)
        self.options = [
            text
            for name, value in options.items()
            for text in (f"--{name.replace('_', '-')}", str(value))
        ]

    def await_put(self, timeout_s=START_TIMEOUT_S):
        wait_for("an acknowledged put", self.is_served, timeout_s)

    def is_served(self):
        self.check_alive()
        port = self.find_leader()
        # A key that `fill` and the benchmark also set, so that the number of keys does not change.
        return port and http("PUT", port, "/v1/kv/bench-00000000?timeout=500ms", "")

    def expect_leader(self, port):
        """Checks that the leader has not changed, because the connections are to the old one."""
        if self.leader() != port:
            raise MeasurementError("another node leads now")

    def leader_memory_mib(self):
        return memory_mib(self.processes[self.ports.index(self.leader())].pid)

    def count(self, series, ports=None):
        """The sum of a metric over all nodes, or over those at `ports`."""
        texts = [http("GET", port, "/metrics") for port in ports or self.ports]
        found = [
            line.split()[-1]
            for text in texts
            for line in text.splitlines()
            if line.startswith(f"{series} ")
        ]
        return sum(int(value) for value in found)

    def measure(self, *options):
        with Bench(self, *options) as bench:
            return bench.figures()


class Pair(Nodes):
    """One node, and a second one that joins it later."""

    nodes = 2

    def membership_options(self, node):
        first, own = (f"http://127.0.0.1:{self.ports[number]}" for number in (0, node))
        return ("--join", first, "--advertise", own) if node else ("--peers", f"node1={own}")

    def start(self):
        self.processes = []
        self.start_node(0)

    def join(self):
        self.start_node(1)


class Bench:
    """A running `bitacora bench` against the leader. It is killed after the `with` block."""

    def __init__(self, nodes, *options):
        self.nodes = nodes
        command = [
            *nodes.command,
            "bench",
            "--url",
            f"http://127.0.0.1:{nodes.leader()}",
            "--output=json",
            *options,
        ]
        self.process = subprocess.Popen(
            [str(part) for part in command],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()

    def is_running(self):
        return self.process.poll() is None

    def figures(self):
        """Waits for the end and returns the results.

        Failed or unsent requests make the measurement invalid.
        """
        report, stderr = self.process.communicate()
        # If a node has exited, the other two still respond, but faster: such a measurement does not
        # count.
        self.nodes.check_alive()
        if self.process.returncode:
            raise MeasurementError(f"bitacora bench: {stderr.strip() or report}")
        report = json.loads(report)
        lost = {
            name: report[name] for name in ("connections_lost", "connects_failed") if report[name]
        }
        wrong = report["errors"] | lost
        if wrong:
            raise MeasurementError(f"not every request succeeded: {wrong}")
        schedule = report.get("schedule")
        # Allow 1 % and one more, because the last request may be due when the time is over.
        if schedule and schedule["never_sent"] > 1 + schedule["due"] / 100:
            raise MeasurementError(
                f"{schedule['never_sent']} of {schedule['due']} requests could not be sent on schedule"
            )
        latency = report["latency_ms"]
        return {
            "per_s": report["requests_per_second"],
            "p99_ms": latency["p99"],
            "p999_ms": latency["p99.9"],
        }
