"""Starts real nodes, for the end-to-end tests, the Python client's tests and the benchmarks.

Uses only the standard library, so that the benchmarks run without a virtualenv.
"""

import contextlib
import http.client
import json
import os
import random
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[2]
BINARY = os.path.abspath(os.environ.get("BITACORA_TEST_PROGRAM", ROOT / "target/release/bitacora"))
TIMEOUT_S = 30.0
"""The default limit of a wait. Tests never wait for a fixed time."""


def eventually(
    what: str,
    poll: Callable[[], T | None],
    timeout_s: float = TIMEOUT_S,
    interval_s: float = 0.02,
) -> T:
    """Calls `poll` until its result is true, and returns the result."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        if result := poll():
            return result
        time.sleep(interval_s)
    raise AssertionError(f"not within {timeout_s:g} s: {what}")


def free_ports(count: int) -> list[int]:
    """Consecutive unused ports, below the ephemeral range: a node gets its port back on restart."""
    for _ in range(100):
        first = random.randrange(10_000, 30_000)
        ports = list(range(first, first + count))
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in ports:
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return ports
    raise OSError(f"found no {count} free ports")


def fetch(
    url: str,
    method: str = "GET",
    body: bytes | None = None,
    timeout_s: float = 10,
    headers: Mapping[str, str] | None = None,
) -> tuple[int, bytes]:
    """Returns status and body. The status is 0 if there is no response."""
    request = urllib.request.Request(url, body, dict(headers or {}), method=method)
    try:
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except (OSError, http.client.HTTPException):
        return 0, b""


def heartbeat(url: str) -> Any:
    """A node's response at /heartbeat, or {} without one."""
    status, body = fetch(f"{url}/heartbeat", timeout_s=2)
    return json.loads(body) if status == 200 else {}


def wait_until_ready(*urls: str) -> None:
    """Waits until all these nodes serve."""
    eventually(
        f"ready: {', '.join(urls)}",
        lambda: all(fetch(f"{url}/readyz", timeout_s=1)[0] == 200 for url in urls),
    )


def bitacora(*arguments: str | Path) -> str:
    """Runs a subcommand, which must succeed, and returns its output."""
    return subprocess.check_output([BINARY, *arguments], text=True)


class Process:
    """A server that runs in the directory of its log. It is killed after a `with` block.

    It inherits only PATH, so that the caller's variables do not configure it.
    """

    def __init__(
        self, command: Sequence[str | Path], log: Path, env: Mapping[str, str] | None = None
    ) -> None:
        self._command, self._log = command, log
        self._env = {"PATH": os.environ["PATH"], **(env or {})}
        self.start()

    def __enter__(self: T) -> T:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Starts the process, with the same arguments each time."""
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                self._command,
                cwd=self._log.parent,
                env=self._env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def stop(self) -> None:
        """Sends SIGINT, as Ctrl-C does. Fails if the process does not exit."""
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.wait(TIMEOUT_S)
        finally:
            self.kill()

    def kill(self) -> None:
        """Sends SIGKILL, which also terminates a frozen process."""
        self.process.kill()
        self.process.wait(TIMEOUT_S)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Pauses the process: it accepts connections and never responds."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


class Node(Process):
    """`bitacora serve`. Without `--peers` or `--join` in the options, it is a cluster of one."""

    def __init__(
        self,
        directory: Path,
        *options: str | Path,
        name: str = "node1",
        port: int | None = None,
        env: Mapping[str, str] | None = None,
        binary: str | Path = BINARY,
    ) -> None:
        self.name, self.port = name, port or free_ports(1)[0]
        self.url = f"http://127.0.0.1:{self.port}"
        command = [binary, "serve", "--node-id", name, "--listen", f"127.0.0.1:{self.port}"]
        command += ["--data-dir", directory / name, "--exit-with-parent", str(os.getpid())]
        super().__init__([*command, *options], directory / f"{name}.log", env)

    def request(self, path: str, *arguments: Any, **options: Any) -> tuple[int, bytes]:
        """Like `fetch`, for a path of this node."""
        return fetch(self.url + path, *arguments, **options)

    def metric(self, name: str) -> float:
        """The value of a metric without labels."""
        lines = self.request("/metrics")[1].decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def heartbeat(self) -> Any:
        return heartbeat(self.url)

    def is_leader(self) -> bool:
        """Whether the node considers itself the leader."""
        return bool(self.heartbeat().get("role") == "leader")


def peers_option(ports: Sequence[int], scheme: str = "http") -> tuple[str, str]:
    """The option that makes node1, node2… at these ports the initial members."""
    return "--peers", ",".join(
        f"node{n}={scheme}://127.0.0.1:{port}" for n, port in enumerate(ports, 1)
    )


class Cluster:
    """Three nodes. They are ready within a `with` block, and killed after it."""

    def __init__(self, directory: Path, env: Mapping[str, str] | None = None) -> None:
        ports = free_ports(3)
        with contextlib.ExitStack() as stack:
            self.nodes = [
                stack.enter_context(
                    Node(directory, *peers_option(ports), name=f"node{n}", port=port, env=env)
                )
                for n, port in enumerate(ports, 1)
            ]
            self.urls = [node.url for node in self.nodes]
            self.wait_until_ready()
            self._stack = stack.pop_all()

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def leader(self, other_than: Node | None = None) -> Node:
        """Waits until there is a leader."""
        nodes = [node for node in self.nodes if node is not other_than]
        return eventually("a leader", lambda: next(filter(Node.is_leader, nodes), None))

    def wait_until_ready(self) -> None:
        wait_until_ready(*self.urls)

    def kill_leader(self) -> None:
        """Kills the leader, waits for the next one, and restarts the old one."""
        leader = self.leader()
        leader.kill()
        self.leader()
        leader.start()
        self.wait_until_ready()

    def kill_leaders(self, progress: Callable[[], int]) -> None:
        """Kills two leaders while clients work. `progress` must grow before and after each."""

        def wait_for_progress() -> None:
            target = progress() + 5
            eventually("the clients make progress", lambda: progress() >= target)

        wait_for_progress()
        for _ in range(2):
            self.kill_leader()
            wait_for_progress()


class Up(Process):
    """`bitacora up`: three supervised nodes on the ports from `base_port`, as users start them."""

    def __init__(
        self, directory: Path, base_port: int, *options: str, binary: str | Path = BINARY
    ) -> None:
        self.urls = [f"http://127.0.0.1:{base_port + n}" for n in range(3)]
        super().__init__(
            [binary, "up", "--base-port", str(base_port), *options], directory / "up.log"
        )
        with contextlib.ExitStack() as stack:
            stack.callback(self.stop)
            wait_until_ready(*self.urls)
            stack.pop_all()

    def __exit__(self, *_: object) -> None:
        self.stop()
