"""Real nodes that can be killed and frozen."""

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

REPOSITORY = Path(__file__).parents[3]
PROGRAM = os.environ.get("BITACORA_PROGRAM", str(REPOSITORY / "target/debug/bitacora"))
SOON = 30.0
"""Seconds after which a test fails. Tests never wait for a fixed time."""


def eventually(what: str, look: Callable[[], T | None]) -> T:
    """Call `look` until it returns something that counts as true."""
    until = time.monotonic() + SOON
    while time.monotonic() < until:
        if found := look():
            return found
        time.sleep(0.02)
    raise AssertionError(f"not within {SOON:g} s: {what}")


class Node:
    """A process of the program."""

    def __init__(self, name: str, port: int, peers: str, directory: Path, *more: str) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self._log = directory / f"{name}.log"
        self._arguments = [PROGRAM, "serve", "--node-id", name, "--listen", f"127.0.0.1:{port}"]
        self._arguments += ["--peers", peers, "--data-dir", str(directory / name)]
        self._arguments += ["--exit-with-parent", str(os.getpid()), *more]
        self.start()

    def start(self) -> None:
        # BITACORA_URL and BITACORA_PROGRAM are not for the nodes.
        environment = {name: it for name, it in os.environ.items() if "BITACORA" not in name}
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._arguments, stdout=log, stderr=log, env=environment
            )

    def kill(self) -> None:
        """End the process like a power loss, also if it is frozen."""
        self._process.kill()
        self._process.wait(SOON)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Let the process hang: it accepts connections and answers nothing."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def ask(self, path: str) -> bytes:
        """Return the body of an answer; empty if the node does not serve."""
        try:
            with urllib.request.urlopen(self.url + path, timeout=1) as answer:
                return bytes(answer.read())
        except (OSError, http.client.HTTPException):
            return b""

    def leads(self) -> bool:
        """Whether the node thinks that it leads."""
        return b'"role":"leader"' in self.ask("/heartbeat")


class Nodes:
    """A cluster of three nodes."""

    def __init__(self, directory: Path) -> None:
        ports = free_ports(3)
        peers = ",".join(f"node{at}=http://127.0.0.1:{port}" for at, port in enumerate(ports))
        self.nodes = [Node(f"node{at}", port, peers, directory) for at, port in enumerate(ports)]
        self.urls = [node.url for node in self.nodes]
        self.wait_until_ready()

    def leader(self) -> Node:
        """Wait until there is a leader."""
        return eventually("a leader", lambda: next(filter(Node.leads, self.nodes), None))

    def wait_until_ready(self) -> None:
        """Wait until all nodes serve."""
        eventually("all nodes are ready", lambda: all(node.ask("/readyz") for node in self.nodes))

    def kill_leader(self) -> None:
        """Kill the leader, wait for the next one, and start the old one again."""
        leader = self.leader()
        leader.kill()
        self.leader()
        leader.start()
        self.wait_until_ready()

    def kill_leaders(self, done: Callable[[], int]) -> None:
        """Kill two leaders while clients work: what they have done grows before and after each."""

        def go_on() -> None:
            enough = done() + 5
            eventually("the clients go on", lambda: done() >= enough)

        go_on()
        for _ in range(2):
            self.kill_leader()
            go_on()


def free_ports(count: int) -> list[int]:
    """Return ports that no program uses now."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]
