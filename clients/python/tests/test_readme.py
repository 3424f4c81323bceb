"""Runs the programs of README.md and of the recipes as a reader would, while nodes fail."""

import ast
import contextlib
import random
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from cluster import TIMEOUT_S, Cluster, eventually

import bitacora_kv
from bitacora_kv import Client, Conflict, Unknown

PAGE = (Path(__file__).parents[1] / "README.md").read_text()
RECIPES = (Path(__file__).parents[3] / "docs" / "guides" / "recipes.md").read_text()
BLOCKS = re.findall(r"^```python\n(.*?)^```", PAGE + RECIPES, re.MULTILINE | re.DOTALL)
QUEUE = "".join(block for block in BLOCKS if re.search("def (work|tolerate_failure)", block))
CONSUMER = "".join(block for block in BLOCKS if re.search("def (consume|tolerate_failure)", block))


class Over(Exception):
    """Stops a recipe that runs forever."""


@pytest.fixture
def page(kv: Client, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """Run all blocks in order. Check each `# -> result`. Return the names that they define."""
    monkeypatch.setenv("BITACORA_URL", ",".join(cluster.urls))
    names: dict[str, Any] = {}
    for block in BLOCKS:
        lines = block.splitlines()
        for statement in ast.parse(block).body:
            code = ast.unparse(statement)
            _, arrow, expected = lines[(statement.end_lineno or 0) - 1].partition("  # -> ")
            if arrow:
                assert repr(eval(code, names)) == expected, code
            else:
                exec(code, names)
    yield names
    names["kv"].close()


def test_the_page_fits_and_each_recipe_has_less_than_15_lines() -> None:
    assert len(PAGE.splitlines()) <= 120
    assert max(len(block.splitlines()) for block in BLOCKS[1:]) < 15


def test_one_client_at_a_time_deploys(page: dict[str, Any], cluster: Cluster) -> None:
    deployed: list[tuple[int, int]] = []
    is_over = threading.Event()

    def client() -> None:
        while not is_over.is_set():
            page["deploy"](lambda number, token: deployed.append((number, token)))

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(client) for _ in range(3)]
        cluster.kill_leaders(lambda: len(deployed))
        is_over.set()
        for one in clients:
            one.result(TIMEOUT_S)
    assert [number for number, _ in deployed] == list(range(1, len(deployed) + 1))
    assert deployed == sorted(deployed)


def test_a_client_that_has_lost_the_lock_overwrites_no_deploy(
    page: dict[str, Any], kv: Client
) -> None:
    deployed: list[int] = []

    def run(number: int, _: int) -> None:
        deployed.append(number)
        if len(deployed) == 1:
            # The others take the lock while this client does nothing.
            [lock_key] = kv.keys("deploy/")
            del kv[lock_key]
            page["deploy"](run)
            page["deploy"](run)

    with pytest.raises(Conflict):
        page["deploy"](run)
    assert (deployed, kv["deploys"]) == ([1, 1, 2], 2)


def test_a_consumer_that_is_killed_at_random_misses_and_repeats_nothing(
    page: dict[str, Any], kv: Client, cluster: Cluster, tmp_path: Path
) -> None:
    def has_seen(count: int) -> bool:
        return len(kv.get("seen", [])) >= count

    program = tmp_path / "consumer.py"
    program.write_text(
        f"import bitacora_kv\nkv = bitacora_kv.connect()\n{CONSUMER}\n"
        "def note(t, change):\n    t['seen'] = [*t.get('seen', []), change.after.value]\n"
        "consume(note)\n"
    )
    consumers = [subprocess.Popen([sys.executable, str(program)]) for _ in range(2)]
    try:
        for first in range(0, 400, 40):
            for number in range(first, first + 40, 2):
                with kv.transaction() as t:
                    t["orders/a"], t["orders/b"] = number, number + 1
            eventually("some orders are seen", partial(has_seen, first + random.randrange(40)))
            victim = consumers.pop(random.randrange(2))
            victim.kill()
            victim.wait()
            consumers.append(subprocess.Popen([sys.executable, str(program)]))
            if first == 200:
                cluster.kill_leader()
        eventually("all orders are seen", partial(has_seen, 400))
        assert kv["seen"] == list(range(400))
    finally:
        for consumer in consumers:
            consumer.kill()
            consumer.wait()


def test_each_job_gets_one_result_although_a_worker_dies(
    page: dict[str, Any], kv: Client, cluster: Cluster, tmp_path: Path
) -> None:
    program = tmp_path / "worker.py"
    program.write_text(
        f"import sys, bitacora_kv\nkv = bitacora_kv.connect()\n{QUEUE}\n"
        "work(lambda job: job.upper() if sys.argv[1] == 'works' else time.sleep(1000))\n"
    )

    def start(how: str) -> "subprocess.Popen[bytes]":
        return subprocess.Popen([sys.executable, str(program), how])

    workers = [start("hangs")]
    try:
        kv["jobs/0"] = "job 0"
        eventually("a worker has the job", lambda: list(kv.keys("busy/")))
        workers[0].kill()
        workers += [start("works"), start("works")]
        for number in range(1, 20):
            kv[f"jobs/{number}"] = f"job {number}"
        cluster.kill_leader()
        eventually("all jobs are done", lambda: not list(kv.keys("jobs/")))
        assert dict(kv.items("done/")) == {f"done/jobs/{n}": f"JOB {n}" for n in range(20)}
        assert all(len(list(kv.history(key))) == 1 for key in kv.keys("done/"))
        assert [worker.poll() for worker in workers[1:]] == [None, None]
    finally:
        for worker in workers:
            worker.kill()
            worker.wait(TIMEOUT_S)


def test_a_worker_resumes_after_an_outage() -> None:
    outage = Unknown("no majority")
    keys = Mock(side_effect=[outage, ["jobs/0", "jobs/1"], Over])
    kv = Mock(keys=keys, lock=Mock(side_effect=outage))
    names: dict[str, Any] = {"kv": kv, "bitacora_kv": bitacora_kv}
    exec(QUEUE, names)
    with pytest.raises(Over):
        names["work"](str.upper)
    assert kv.lock.call_count == 2
    keys.side_effect = bitacora_kv.NotAllowed("no right to read jobs/")
    with pytest.raises(bitacora_kv.NotAllowed):
        names["work"](str.upper)


def test_a_service_follows_its_configuration(
    page: dict[str, Any], kv: Client, cluster: Cluster
) -> None:
    seen: list[dict[str, str]] = []

    def use(config: dict[str, str]) -> None:
        seen.append(config)
        if config.get("config/colour") == "over":
            raise Over

    def follow(follow: Callable[..., None]) -> None:
        with pytest.raises(Over):
            follow(use)

    with ThreadPoolExecutor() as pool:
        service = pool.submit(follow, page["follow"])
        for colour in ("red", "green", "over"):
            kv["config/colour"] = colour
            eventually(colour, partial(seen.__contains__, {"config/colour": colour}))
            if colour != "over":
                cluster.kill_leader()
        service.result(TIMEOUT_S)
    assert seen[-3:] == [{"config/colour": colour} for colour in ("red", "green", "over")]


def test_no_money_is_created_or_lost(page: dict[str, Any], kv: Client, cluster: Cluster) -> None:
    kv["ana"], kv["luis"] = 100, 100
    moved: list[int] = []
    is_over = threading.Event()

    def client(source: str, target: str) -> None:
        while not is_over.is_set():
            amount = random.randrange(1, 60)
            with contextlib.suppress(ValueError):
                page["transfer"](source, target, amount)
                moved.append(amount if source == "ana" else -amount)

    with ThreadPoolExecutor() as pool:
        pairs = [("ana", "luis"), ("ana", "luis"), ("luis", "ana")]
        clients = [pool.submit(client, *pair) for pair in pairs]
        cluster.kill_leaders(lambda: len(moved))
        is_over.set()
        for one in clients:
            one.result(TIMEOUT_S)
    assert (kv["ana"], kv["luis"]) == (100 - sum(moved), 100 + sum(moved))
    with pytest.raises(ValueError, match="ana does not have 1000"):
        page["transfer"]("ana", "luis", 1000)


def test_one_program_leads_until_it_ends(page: dict[str, Any], cluster: Cluster) -> None:
    steps: list[tuple[int, str]] = []
    ended: set[str] = set()

    def program(name: str) -> None:
        def step(token: int) -> None:
            if name in ended:
                raise Over
            steps.append((token, name))
            time.sleep(0.01)

        with pytest.raises(Over):
            page["lead"](step)

    with ThreadPoolExecutor() as pool:
        programs = [pool.submit(program, name) for name in ("ana", "luis")]
        try:
            cluster.kill_leaders(lambda: len(steps))
            ended.add(steps[-1][1])
            eventually("the other one leads", lambda: steps[-1][1] not in ended)
        finally:
            ended |= {"ana", "luis"}
        for one in programs:
            one.result(TIMEOUT_S)
    assert steps == sorted(steps)
    assert len(set(steps)) == len(dict(steps)), "a token has one owner"


def test_a_service_is_registered_while_it_runs(
    page: dict[str, Any], kv: Client, cluster: Cluster
) -> None:
    def serve() -> None:
        cluster.kill_leader()
        assert dict(kv.items("services/")) == {"services/web": "host1:80"}

    page["register"]("web", "host1:80", serve)
    assert list(kv.keys("services/")) == []


def test_ten_requests_pass_in_a_minute(page: dict[str, Any], cluster: Cluster) -> None:
    page["time"] = Mock(time=lambda: 600)
    passed = [page["allow"]("ana") for _ in range(5)]
    cluster.kill_leader()
    passed += [page["allow"]("ana") for _ in range(7)]
    assert passed == [True] * 10 + [False] * 2
