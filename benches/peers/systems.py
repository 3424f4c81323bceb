"""The compared systems: how to start three nodes of each, find the leader and count the keys.

All nodes listen on loopback, with their own ports and directories. `run` measures them.
"""

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.request
from http.client import HTTPException
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/e2e"))

from cluster import Node, Process, free_ports, peers_option

NODES = 3
START_TIMEOUT_S = 60
STOP_TIMEOUT_S = 60
BUCKET = "peers"  # Also in load/src/nats.rs.


class MeasurementError(Exception):
    """A system failed. Its measurement does not count."""


class NodeExited(Exception):
    """A node has exited, so the rest of this turn cannot be measured."""


def http(method, port, path, body=None, ca_file=None, authorization=None):
    """With `ca_file`, the request uses TLS."""
    data = None if body is None else json.dumps(body).encode()
    url = f"{'https' if ca_file else 'http'}://127.0.0.1:{port}{path}"
    headers = {"Authorization": authorization} if authorization else {}
    request = urllib.request.Request(url, data, headers, method=method)
    context = ssl.create_default_context(cafile=ca_file) if ca_file else None
    with urllib.request.urlopen(request, timeout=5, context=context) as response:
        return response.read().decode()


def wait_for(what, condition, timeout_s=START_TIMEOUT_S):
    """Waits until `condition` is true. Errors because a node is not ready yet count as false."""
    deadline, last = time.monotonic() + timeout_s, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (OSError, HTTPException, KeyError, ValueError) as error:
            last = repr(error)
        time.sleep(0.02)
    raise MeasurementError(
        f"{what}: not within {timeout_s} s" + (f"; last: {last}" if last else "")
    )


def memory_mib(pid, which="VmRSS"):
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{which}:")) / 1024


class System:
    """Three nodes. A subclass defines their arguments and how to query them."""

    name = ""
    nodes = NODES
    # Ports of each node: one for clients, and one for other nodes if that is separate.
    ports_per_node = 2
    scheme = "http"

    @property
    def protocol(self):
        """The protocol that the load generator uses."""
        return self.name

    def __init__(self, command, directory):
        self.command = command
        self.directory = Path(directory)
        shutil.rmtree(self.directory, ignore_errors=True)
        ports = free_ports(self.nodes * self.ports_per_node)
        self.ports, self.peer_ports = ports[: self.nodes], ports[self.nodes :]
        self.processes = []

    def data(self, node):
        return self.directory / f"node{node + 1}"

    def start(self):
        self.processes = []
        for node in range(self.nodes):
            self.start_node(node)

    def start_node(self, node):
        self.data(node).mkdir(parents=True, exist_ok=True)
        self.processes.append(self.spawn(node).process)

    def announce_node(self):
        """Prepares for one more node, which `start_node` can then start."""
        port, peer_port = free_ports(2)
        self.ports.append(port)
        self.peer_ports.append(peer_port)

    def remove_announced_node(self):
        wait_for("the removal of a member", lambda: self.remove_member() or True)
        process = self.processes.pop()
        process.kill()
        process.wait()
        del self.ports[-1], self.peer_ports[-1]
        shutil.rmtree(self.data(self.nodes))

    def spawn(self, node):
        log = self.directory / f"node{node + 1}.log"
        return Process([*self.command, *self.arguments(node)], log, os.environ)

    def stop(self):
        """Stops the nodes with SIGTERM. Keeps their data."""
        for process in self.processes:
            process.send_signal(signal.SIGTERM)
        for process in self.processes:
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
                raise MeasurementError(
                    f"{self.name} did not stop within {STOP_TIMEOUT_S} s of SIGTERM"
                ) from None

    def remove(self):
        """Kills the nodes and removes their data. Also called after a failure."""
        for process in self.processes:
            process.kill()
            process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def check_alive(self):
        for node, process in enumerate(self.processes, 1):
            if process.poll() is not None:
                log = (self.directory / f"node{node}.log").read_text(errors="replace").splitlines()
                raise NodeExited(
                    "\n".join(
                        [
                            f"node {node} exited with {process.returncode}; its last lines:",
                            *log[-5:],
                        ]
                    )
                )

    def prepare(self):
        """Creates what the first put needs."""

    def http(self, method, port, path, body=None):
        """Sends a request as an administrator."""
        return http(method, port, path, body)

    def load_options(self):
        """The options that the load generator needs to be served."""
        return []

    def leader(self):
        """The port of the node that receives the requests."""
        return wait_for(f"a leader of {self.name}", self.find_leader)

    def await_keys(self, count):
        """Waits until every node has this many keys.

        Checks the acknowledged puts, and lets replication finish first.
        """
        wait_for(f"{count} keys on every node of {self.name}", lambda: self.has_keys(count))

    def memory_mib(self, which="VmRSS"):
        """Mean resident memory of the nodes. With `VmHWM`: its maximum so far."""
        return sum(memory_mib(process.pid, which) for process in self.processes) / len(
            self.processes
        )

    def disk_mib(self):
        """Mean disk usage of the nodes, in allocated blocks.

        Ignores files that are removed meanwhile.
        """
        blocks = 0
        for node in range(self.nodes):
            for directory, _, files in os.walk(self.data(node)):
                for file in files:
                    try:
                        blocks += os.lstat(Path(directory) / file).st_blocks
                    except FileNotFoundError:
                        continue
        return blocks * 512 / self.nodes / (1 << 20)


class Bitacora(System):
    name = "bitacora"
    ports_per_node = 1
    options = ()

    def spawn(self, node):
        (binary,) = self.command
        return Node(
            self.directory,
            *self.membership_options(node),
            *self.options,
            name=f"node{node + 1}",
            port=self.ports[node],
            env=os.environ,
            binary=binary,
        )

    def membership_options(self, node):
        """The options with which a node finds its cluster."""
        if node < self.nodes:
            return peers_option(self.ports, self.scheme)
        first, own = (f"{self.scheme}://127.0.0.1:{self.ports[number]}" for number in (0, node))
        return "--join", first, "--advertise", own

    def metric(self, name):
        """The sum of the series of the first node that match this pattern."""
        metrics = self.http("GET", self.ports[0], "/metrics")
        return sum(map(float, re.findall(rf"^bitacora_{name} (\S+)$", metrics, re.M)))

    def remove_member(self):
        self.http("DELETE", self.ports[0], f"/v1/cluster/members/node{self.nodes + 1}")

    def find_leader(self):
        return next(
            (
                port
                for port in self.ports
                if json.loads(self.http("GET", port, "/heartbeat"))["role"] == "leader"
            ),
            None,
        )

    def has_keys(self, count):
        return all(
            f"\nbitacora_keys {count}\n" in self.http("GET", port, "/metrics")
            for port in self.ports
        )


class Etcd(System):
    name = "etcd"

    def arguments(self, node):
        client, peer = (
            f"{self.scheme}://127.0.0.1:{ports[node]}" for ports in (self.ports, self.peer_ports)
        )
        members = ",".join(
            f"node{number}={self.scheme}://127.0.0.1:{port}"
            for number, port in enumerate(self.peer_ports, 1)
        )
        return [
            "--name",
            f"node{node + 1}",
            "--data-dir",
            self.data(node),
            "--listen-client-urls",
            client,
            "--advertise-client-urls",
            client,
            "--listen-peer-urls",
            peer,
            "--initial-advertise-peer-urls",
            peer,
            "--initial-cluster",
            members,
            "--initial-cluster-state",
            "new" if node < self.nodes else "existing",
            # The default of 2 GiB is too small for the large state.
            "--quota-backend-bytes",
            str(8 << 30),
        ]

    def announce_node(self):
        super().announce_node()
        member = {"peerURLs": [f"{self.scheme}://127.0.0.1:{self.peer_ports[-1]}"]}
        # etcd refuses this in the first seconds after a start.
        added = wait_for(
            "a new member of etcd",
            lambda: self.http("POST", self.ports[0], "/v3/cluster/member/add", member),
        )
        self.added_id = json.loads(added)["member"]["ID"]

    def remove_member(self):
        self.http("POST", self.ports[0], "/v3/cluster/member/remove", {"ID": self.added_id})

    def find_leader(self):
        for port in self.ports:
            status = json.loads(self.http("POST", port, "/v3/maintenance/status", {}))
            if status["leader"] == status["header"]["member_id"]:
                return port
        return None

    def has_keys(self, count):
        # A range from a zero byte to a zero byte means all keys. `serializable` counts the keys of
        # this node.
        every = {"key": "AA==", "range_end": "AA==", "count_only": True, "serializable": True}
        return all(
            int(json.loads(self.http("POST", port, "/v3/kv/range", every))["count"]) == count
            for port in self.ports
        )


class Nats(System):
    name = "nats"

    def arguments(self, node):
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in self.peer_ports)
        file = self.directory / f"node{node + 1}.conf"
        file.write_text(
            f'server_name: "node{node + 1}"\n'
            f'listen: "127.0.0.1:{self.ports[node]}"\n'
            f'jetstream {{ store_dir: "{self.data(node)}", sync_interval: always }}\n'
            f'cluster {{ name: "peers", listen: "127.0.0.1:{self.peer_ports[node]}", routes: [{routes}] }}\n'
        )
        return ["--config", file]

    def prepare(self):
        """Creates the same stream as `nats kv add --replicas 3`."""
        stream = {
            "name": f"KV_{BUCKET}",
            "subjects": [f"$KV.{BUCKET}.>"],
            "storage": "file",
            "num_replicas": NODES,
            "max_msgs_per_subject": 1,
            "discard": "new",
            "allow_rollup_hdrs": True,
            "deny_delete": True,
            "allow_direct": True,
        }
        wait_for("NATS's bucket", lambda: "error" not in self.request("CREATE", stream))

    def find_leader(self):
        leader = self.request("INFO", {})["cluster"]["leader"]
        return self.ports[int(leader.removeprefix("node")) - 1]

    def has_keys(self, count):
        response = self.request("INFO", {})
        replicas = response["cluster"].get("replicas") or []
        are_current = len(replicas) == NODES - 1 and all(replica["current"] for replica in replicas)
        return are_current and response["state"]["messages"] == count

    def request(self, what, body):
        """Sends one request to the API of JetStream.

        Implements only the necessary part of the NATS protocol.
        """
        payload = json.dumps(body).encode()
        with (
            socket.create_connection(("127.0.0.1", self.ports[0]), timeout=5) as connection,
            connection.makefile("rwb") as wire,
        ):
            wire.write(b'CONNECT {"verbose":false,"pedantic":false}\r\nSUB _INBOX.run 1\r\n')
            wire.write(
                f"PUB $JS.API.STREAM.{what}.KV_{BUCKET} _INBOX.run {len(payload)}\r\n".encode()
                + payload
                + b"\r\n"
            )
            wire.flush()
            for line in wire:
                if line.startswith(b"MSG "):
                    return json.loads(wire.read(int(line.split()[-1])))
        raise ConnectionError("NATS closed the connection")


class Redis(System):
    name = "redis"
    ports_per_node = 1

    def arguments(self, node):
        replica = [] if node == 0 else ["--replicaof", f"127.0.0.1 {self.ports[0]}"]
        # `save ""` disables dumps, because the log contains all data. By default, a primary waits 5
        # s before it sends its data to a returning replica, in case other replicas need it too.
        return [
            "--port",
            str(self.ports[node]),
            "--bind",
            "127.0.0.1",
            "--dir",
            self.data(node),
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
            "--save",
            "",
            "--repl-diskless-sync-delay",
            "0",
            *replica,
        ]

    def find_leader(self):
        return self.ports[0]

    def has_keys(self, count):
        return all(self.request(port, "DBSIZE") == f":{count}" for port in self.ports)

    @staticmethod
    def request(port, command):
        with (
            socket.create_connection(("127.0.0.1", port), timeout=5) as connection,
            connection.makefile("rwb") as wire,
        ):
            wire.write(f"{command}\r\n".encode())
            wire.flush()
            return wire.readline().decode().strip()


class Floor(System):
    """A single process that reads bodies and stores nothing: the cost of HTTP or gRPC alone."""

    name = "floor"
    protocol = "bitacora"
    nodes = 1
    ports_per_node = 1

    def arguments(self, node):
        return ["floor", f"127.0.0.1:{self.ports[node]}"]

    def find_leader(self):
        return self.ports[0]


SYSTEMS = {system.name: system for system in (Bitacora, Etcd, Nats, Redis, Floor)}
