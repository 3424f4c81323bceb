"""Clients while nodes are killed or hang."""

import asyncio
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import TIMEOUT_S, Cluster, eventually

import bitacora_kv
from bitacora_kv import Client, NotApplied, Unknown


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor() as pool:
        yield pool


def test_nothing_is_lost_or_done_twice_while_leaders_are_killed(
    kv: Client, cluster: Cluster, pool: ThreadPoolExecutor
) -> None:
    done = False

    def count() -> int:
        number = 0
        while not done:
            number += 1
            kv.add("sum")
        return number

    def change() -> list[int]:
        """Return what a watch shows of the sum until it is deleted."""
        return [it.value for it in itertools.takewhile(lambda it: it.exists, kv.watch("sum"))]

    async def count_too() -> int:
        async with bitacora_kv.connect_async(cluster.urls, timeout=TIMEOUT_S) as other:
            number = 0
            while not done:
                number += 1
                await other.add("sum")
                async with other.lock("lock"):
                    await other.put("locked", await other.get("locked", 0) + 1)
            return number

    counts = [pool.submit(count), pool.submit(count), pool.submit(asyncio.run, count_too())]
    seen = pool.submit(change)
    cluster.kill_leaders(lambda: int(kv.get("locked", 0)))
    done = True
    numbers = [one.result(TIMEOUT_S) for one in counts]
    assert kv["sum"] == sum(numbers)
    assert kv["locked"] == numbers[2]
    del kv["sum"]
    values = seen.result(TIMEOUT_S)
    assert values == list(range(values[0], sum(numbers) + 1))


def test_a_node_that_hangs_blocks_no_client(kv: Client, cluster: Cluster) -> None:
    kv["a"] = 1
    copies = kv.mirror("a")
    copy = next(copies)
    for node in cluster.nodes:
        with node.frozen():
            started = time.monotonic()
            kv.add("a")
            assert kv["a"] == copy["a"] + 1
            assert time.monotonic() - started < 5
            copy = next(copies)
            assert kv["a"] == copy["a"]
        cluster.wait_until_ready()


def test_a_lock_survives_its_node_and_is_lost_without_a_majority(
    kv: Client, cluster: Cluster
) -> None:
    with kv.lock("lock", ttl=3) as lock:
        cluster.kill_leader()
        assert not lock.lost
        short_timeout = bitacora_kv.connect(cluster.urls, timeout=1)
        with cluster.nodes[0].frozen(), cluster.nodes[1].frozen():
            eventually("the client no longer trusts its lock", lambda: lock.lost)
            with pytest.raises(NotApplied, match="no node could serve"):
                short_timeout.get("a")
            with pytest.raises(Unknown, match="may still be") as unknown:
                short_timeout["a"] = 1
        eventually("the lease was kept meanwhile", lambda: not lock.lost)
    is_cancelled = kv.cancel(unknown.value.write)
    assert is_cancelled == ("a" not in kv)
