"""Starts each example as a reader does, and kills what its output names."""

import contextlib
import json
import math
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeAlias

import httpx
import pytest
import run
from cluster import BINARY, TIMEOUT_S, eventually, fetch, free_ports, wait_until_ready

import bitacora_kv

EXAMPLES = Path(__file__).parents[1]


class Example:
    """An example that runs."""

    def __init__(self, name: str, directory: Path) -> None:
        port = free_ports(6)[0]
        urls = [f"http://127.0.0.1:{port + at}" for at in range(6)]
        self.nodes, self.pages = urls[:3], urls[3:]
        self._environment = os.environ | {
            "BITACORA_PROGRAM": BINARY,
            "BITACORA_URL": ",".join(self.nodes),
        }
        self._killed: set[str] = set()
        self._output = directory / "output"
        self._processes: list[subprocess.Popen[bytes]] = []
        self.run("run.py", name, str(port), output=self._output)

    def run(self, script: str, *arguments: str, output: Path) -> subprocess.Popen[bytes]:
        """Start a program of the examples."""
        command = [sys.executable, str(EXAMPLES / script), *arguments]
        with output.open("wb") as file:
            process = subprocess.Popen(command, stdout=file, stderr=file, env=self._environment)
        self._processes.append(process)
        return process

    def stop(self) -> None:
        """Press Ctrl-C. Nothing may keep running."""
        for process in self._processes:
            process.send_signal(signal.SIGINT)
        codes = [process.wait(TIMEOUT_S) for process in self._processes]
        assert codes[0] == 0, self._output.read_text()
        assert not any(map(fetch_text, self.nodes + self.pages))

    def kill(self, what: str) -> None:
        """Kill a process as the output shows."""

        def last() -> str:
            """Return the last process in the output, unless it is dead."""
            pids = re.findall(rf"kill -9 (\d+)  # .*{what}", self._output.read_text())
            return "" if set(pids[-1:]) <= self._killed else str(pids[-1])

        pid = eventually(f"the output shows how to kill a {what}", last)
        self._killed.add(pid)
        os.kill(int(pid), signal.SIGKILL)

    @contextlib.contextmanager
    def without_majority(self) -> Iterator[None]:
        """Let two nodes hang."""
        pids = [json.loads(fetch_text(f"{node}/heartbeat"))["pid"] for node in self.nodes[:2]]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def wait_until_ready(self) -> None:
        """Wait until all nodes serve."""
        wait_until_ready(*self.nodes)


def fetch_text(url: str, body: bytes | None = None) -> str:
    """Return a response, which is empty if there is none."""
    status, response = fetch(url, "GET" if body is None else "POST", body, TIMEOUT_S)
    return response.decode() if 200 <= status < 300 else ""


Start: TypeAlias = Callable[[str], Example]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts an example."""
    with contextlib.ExitStack() as stack:

        def start(name: str) -> Example:
            example = Example(name, tmp_path)
            stack.callback(example.stop)
            return example

        yield start


def test_another_program_that_responds_is_no_node(monkeypatch: pytest.MonkeyPatch) -> None:
    program = httpx.MockTransport(lambda _: httpx.Response(200, json={"status": "UP"}))
    monkeypatch.setattr(run, "HTTP", httpx.Client(transport=program))
    assert run.heartbeats(["http://a"]) == []


def test_web_processes_follow_their_settings_while_leaders_are_killed(start: Start) -> None:
    example = start("configuration")

    def all_show(text: str) -> None:
        eventually(text, lambda: all(text in fetch_text(page) for page in example.pages))

    def age() -> float:
        return float(re.findall(r"checked (\S+) s ago", fetch_text(example.pages[0]))[0])

    all_show("Hello! At most 3")
    processes = [fetch_text(page).split()[-1] for page in example.pages]
    for limit in (4, 5):
        example.wait_until_ready()
        example.kill("leader")
        assert fetch_text(example.pages[0], json.dumps({"limit": limit}).encode()) == "changed\n"
        all_show(f"Hello! At most {limit}")
    assert [fetch_text(page).split()[-1] for page in example.pages] == processes

    example.wait_until_ready()
    with example.without_majority():
        eventually("the page shows that its settings may be old", lambda: age() > 3)
        all_show("Hello! At most 5")
    eventually("the page has checked its settings", lambda: age() < 2)

    example.kill(example.pages[0])
    eventually("there is another process", lambda: processes[0] not in fetch_text(example.pages[0]))
    all_show("Hello! At most 5")


def test_each_job_is_done_once_while_workers_and_leaders_are_killed(
    start: Start, tmp_path: Path
) -> None:
    example = start("jobs")
    numbers = [99_999_999_999_973, *range(1_000_000, 1_000_020)]
    page = tmp_path / "page"
    example.run("jobs/show.py", output=page)
    with bitacora_kv.connect(example.nodes, timeout=TIMEOUT_S) as kv, kv.lock("jobs/taken/0"):
        kv["jobs/taken/0/next"] = "a queued worker"
        kv["jobs/waiting/0"] = 1
        me = f"pid {os.getpid()}: finds the factors of 1\n"
        eventually("the owner of a lock is shown", lambda: me in page.read_text())
        del kv["jobs/waiting/0"], kv["jobs/taken/0/next"]
    assert "a queued worker" not in page.read_text()

    add = example.run("jobs/add.py", *map(str, numbers), output=tmp_path / "add")
    assert add.wait(TIMEOUT_S) == 0

    first = re.compile(rf"pid (\d+): .* {numbers[0]}\n")
    worker = eventually("a worker has the first job", lambda: first.search(page.read_text()))
    os.kill(int(worker[1]), signal.SIGKILL)
    example.kill("leader")
    end = f"0 to do, {len(numbers)} done\n"
    eventually("all jobs are done", lambda: page.read_text().endswith(end))
    with bitacora_kv.connect(example.nodes, timeout=TIMEOUT_S) as kv:
        results = [list(kv.history(key)) for key in kv.keys("jobs/done/")]
    assert [[math.prod(item.value) for item in items] for items in results] == [
        [n] for n in numbers
    ]
