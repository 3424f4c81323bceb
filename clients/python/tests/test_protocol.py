"""What the client concludes from responses that real nodes rarely give. Nothing is sent."""

import asyncio
import json
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bitacora_kv import (
    AsyncClient,
    Client,
    Conflict,
    NotAllowed,
    NotApplied,
    Unknown,
    Unreadable,
    _cluster,
    _sessions,
    connect,
    connect_async,
)
from bitacora_kv._cluster import AGE_HEADER, Cluster, Reply, Request, Steps
from bitacora_kv._values import item, record

URLS = ["http://a", "http://b", "http://c"]
SILENT = Reply(why="no answer in time")
UNREACHABLE = Reply(why="connection refused", was_sent=False)


def response(status: int, **fields: Any) -> Reply:
    return Reply(status, json.dumps(fields).encode(), is_from_node=True)


DONE = response(200, succeeded=True, index=7, results=[{"deleted": 1}])
NO_LEADER = response(503, code="no_leader", outcome="not_applied", detail="no leader was found")


class Run:
    """Runs an operation with replies instead of nodes. Each silence takes its whole time."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.suspended = 0.0
        self.epoch = 1_800_000_000.0
        self.requests: list[Request] = []
        clocks = SimpleNamespace(
            monotonic=lambda: self.now,
            time=lambda: self.epoch + self.now,
            CLOCK_BOOTTIME=7,
            clock_gettime=lambda _: self.now + self.suspended,
        )
        for module in (_cluster, _sessions):
            monkeypatch.setattr(module, "time", clocks)

    def __call__(self, steps: Steps[Any], reply: Callable[[int], Reply]) -> Any:
        try:
            request = next(steps)
            while True:
                self.requests.append(request)
                found = reply(len(self.requests))
                self.now += request.delay + (request.timeout if found is SILENT else 0.001)
                request = steps.send(found)
        except StopIteration as end:
            return end.value


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Run:
    return Run(monkeypatch)


def test_a_write_goes_to_the_next_node_with_the_same_key(run: Run) -> None:
    cluster = Cluster(URLS, 10)
    assert run(cluster.delete("k"), lambda turn: SILENT if turn < 3 else DONE) is True
    assert len({request.headers["Idempotency-Key"] for request in run.requests}) == 1
    assert {request.url.partition("/v1")[0] for request in run.requests} == set(URLS)
    assert run.now < 2
    run(cluster.delete("k"), lambda _: DONE)
    assert run.requests[-1].url.partition("/v1")[0] == run.requests[-2].url.partition("/v1")[0]


def test_a_write_that_no_node_received_is_not_applied(run: Run) -> None:
    with pytest.raises(NotApplied, match=r"(?s)nothing was changed.*a: connection refused"):
        run(Cluster(URLS, 10).delete("k"), lambda _: UNREACHABLE)
    assert 8 < run.now < 11


def test_an_error_explains_how_to_start_nodes_only_if_the_usual_ones_are_not_there(
    run: Run,
) -> None:
    def message(urls: list[str], reply: Callable[[int], Reply]) -> str:
        run.requests.clear()
        with pytest.raises(NotApplied) as error:
            run(Cluster(urls, 10).read("k"), reply)
        return str(error.value)

    local = message(_cluster.LOCAL, lambda _: UNREACHABLE)
    assert "Start three nodes with `bitacora up`" in local
    assert "nothing was changed" not in local
    assert "a majority" in message(URLS, lambda _: UNREACHABLE)
    one = message(_cluster.LOCAL, lambda turn: NO_LEADER if turn == 1 else UNREACHABLE)
    assert "a majority" in one


def test_a_write_that_one_silent_node_received_stays_unknown(run: Run) -> None:
    with pytest.raises(Unknown, match="may still be") as unknown:
        run(Cluster(URLS, 10).delete("k"), lambda turn: SILENT if turn == 2 else NO_LEADER)
    assert unknown.value.write == "/v1/writes/" + run.requests[0].headers["Idempotency-Key"]
    assert run.now < 11


def test_an_unknown_write_comes_with_the_advice_of_the_client_alone(run: Run) -> None:
    late = response(504, outcome="unknown", title="No answer in time", detail="Send it again")
    with pytest.raises(Unknown, match=r"(?s)call kv\.cancel.*a: No answer in time") as unknown:
        run(Cluster(URLS, 10).delete("k"), lambda _: late)
    assert f"kv.cancel({unknown.value.write!r})" in str(unknown.value)
    assert "Send it again" not in str(unknown.value)


def test_a_write_can_be_cancelled_and_stays_unknown_if_no_node_responds(run: Run) -> None:
    def cancel(reply: Reply) -> bool:
        return bool(run(Cluster(URLS, 10).cancel("/v1/writes/w"), lambda _: reply))

    assert cancel(response(200, state="cancelled"))
    assert run.requests[0].url.partition("?")[0].endswith("/v1/writes/w/cancel")
    assert cancel(response(200, state="rejected"))
    assert cancel(response(200, state="applied", succeeded=False))
    assert not cancel(response(200, state="applied"))
    with pytest.raises(Unknown, match="may still have been applied") as unknown:
        cancel(UNREACHABLE)
    assert unknown.value.write == "/v1/writes/w"


TABLE = json.loads((Path(__file__).parents[3] / "tests/data/write-outcome-cases.json").read_text())


def table_reply(described: dict[str, Any]) -> Reply:
    body = described.get("problem") or described.get("receipt")
    return response(described["status"], **body) if body else Reply(described["status"], b"<html>")


@pytest.mark.parametrize("column", ["alone", "after_doubt"])
@pytest.mark.parametrize("case", TABLE["cases"], ids=lambda case: case["name"])
def test_a_write_has_the_outcomes_of_the_shared_cases(
    run: Run, case: dict[str, Any], column: str
) -> None:
    attempts = [case["response"]] if column == "alone" else [TABLE["doubt"], case["response"]]
    replies = [table_reply(it) for it in [*attempts, TABLE["end"]]]
    try:
        run(Cluster(URLS, 10).put("k", 1, None, None, None), lambda turn: replies[turn - 1])
        outcome = "applied"
    except NotApplied:
        outcome = "not_applied"
    except Unknown:
        outcome = "unknown"
    assert outcome == case[column]
    first, *retries = [AGE_HEADER in request.headers for request in run.requests]
    is_in_doubt = column == "after_doubt" or case["alone"] == "unknown"
    assert (first, retries) == (False, [is_in_doubt] * len(retries))
    if case["ends_retries"]:
        assert len(run.requests) == len(attempts)


def lost_write(run: Run) -> str:
    """Return the path of a write that began a minute ago."""
    with pytest.raises(Unknown) as unknown:
        run(Cluster(URLS, 10).delete("k"), lambda _: SILENT)
    assert run.requests[1].headers[AGE_HEADER] == "500"
    run.now = 60
    return unknown.value.write


def test_a_cancel_names_the_age_of_its_write_by_the_clock_that_shows_more(run: Run) -> None:
    def age(write: str) -> str | None:
        run(Cluster(URLS, 10).cancel(write), lambda _: response(200, state="cancelled"))
        run.now = 60
        return run.requests[-1].headers.get(AGE_HEADER)

    write = lost_write(run)
    stored = json.loads(json.dumps(write))
    assert (age(write), age(stored), age("/v1/writes/other")) == ("60000", "60000", None)
    run.epoch -= 3600
    run.suspended = 5
    assert (age(write), age(stored)) == ("65000", None)


def test_a_cancel_is_unknown_if_the_cluster_may_have_forgotten_the_write(run: Run) -> None:
    def cancel(write: str, reply: Reply, delay: float = 0.0) -> bool:
        def late(_: int) -> Reply:
            run.now += delay
            return reply

        return bool(run(Cluster(URLS, 10).cancel(write), late))

    write = lost_write(run)
    certain = response(200, state="cancelled", certain_within_ms=65_000)
    assert cancel(write, certain)
    with pytest.raises(Unknown, match="more than 65000 ms ago"):
        cancel("/v1/writes/other", certain)
    with pytest.raises(Unknown, match="more than 65000 ms ago"):
        cancel(write, certain, delay=6)
    evicted = response(410, code="idempotency_key_evicted", outcome="unknown", detail="evicted")
    with pytest.raises(Unknown, match="evicted"):
        cancel(write, evicted)


def test_an_erased_or_damaged_value_is_not_null_and_cannot_be_written(run: Run) -> None:
    assert item({"key": "k", "damaged": True}).value is Unreadable.DAMAGED
    erased = item({"key": "k", "erased": True})
    assert (erased.value, erased.exists) == (Unreadable.ERASED, True)
    with pytest.raises(TypeError, match="Unreadable"):
        run(Cluster(URLS, 10).put("k", erased.value, None, None, None), lambda _: DONE)


def test_a_watch_fails_if_its_stream_ends_at_an_erased_value() -> None:
    watch = _sessions.Watch(Cluster(["http://a"], 10), "", 9)
    assert not list(watch.read(b'{"error":"compacted","detail":"a value was erased"}\n'))
    with pytest.raises(NotApplied, match="a value was erased"):
        watch.ended(Reply(why="the node closed the stream"))


@pytest.mark.parametrize("write", ["", "payment-71", "/v1/writes/w\n", "@host/v1/writes/w"])
def test_only_the_path_of_a_write_is_cancelled(write: str) -> None:
    with pytest.raises(ValueError, match="/v1/writes/ID"):
        next(Cluster(URLS, 10).cancel(write))


def test_the_log_explains_a_restore() -> None:
    log = _sessions.Log(Cluster(["http://a"], 10), "", 9)
    with pytest.raises(NotApplied, match="the cluster was restored without them"):
        log.ended(response(410, code="compacted", detail="the cluster was restored without them"))
    header = {"index": 1000, "time_ms": 1, "author": "system:cluster", "outcome": "applied"}
    assert record(header | {"kind": "restore", "until": 7}).until == 7


def test_a_key_that_is_no_text_and_an_amount_that_is_not_whole_are_type_errors() -> None:
    kv: Any = connect(URLS)
    with pytest.raises(TypeError, match="a key must be text, not 5"):
        kv.put(5, 1)
    with pytest.raises(TypeError, match="a key must be text"), kv.transaction() as t:
        list(t)
    with pytest.raises(TypeError, match="a key must be text"), kv.transaction() as t:
        t[5] = 1
    with pytest.raises(TypeError, match="float"):
        kv.add("k", 0.5)


def test_the_conflict_of_a_transaction_names_the_function_that_tries_again(run: Run) -> None:
    draft = _sessions.Draft(Cluster(URLS, 10))
    draft["k"] = 1
    with pytest.raises(Conflict, match=r"kv\.transact\(function\)"):
        run(draft._commit(), lambda _: response(200, succeeded=False, results=[]))


def test_a_refusal_counts_only_if_no_earlier_attempt_may_be_done(run: Run) -> None:
    full = response(507, code="disk_full", outcome="not_applied", detail="not enough disk space")
    with pytest.raises(NotApplied, match="disk space") as refused:
        run(Cluster(URLS, 10).delete("k"), lambda _: full)
    assert (refused.value.code, len(run.requests)) == ("disk_full", 1)
    with pytest.raises(Unknown, match="disk space"):
        run(Cluster(URLS, 10).delete("k"), lambda turn: SILENT if turn == 2 else full)


def test_what_a_token_does_not_allow_is_not_tried_again(run: Run) -> None:
    ended = response(
        401, code="unauthenticated", outcome="not_applied", detail="the token has ended"
    )
    with pytest.raises(NotAllowed, match="has ended") as refused:
        run(Cluster(URLS, 10).delete("k"), lambda _: ended)
    assert (refused.value.code, len(run.requests)) == ("unauthenticated", 1)
    run.requests.clear()
    with pytest.raises(Unknown, match="has ended"):
        run(Cluster(URLS, 10).delete("k"), lambda turn: SILENT if turn == 1 else ended)
    assert len(run.requests) == 2


def test_a_token_goes_to_other_machines_only_with_tls() -> None:
    urls = "a:5000, http://b/, https://127.0.0.1:5000, http://127.0.0.1:5001"
    with connect(urls, token="bita_") as kv:
        assert kv._cluster.urls == [
            "https://a:5000",
            "https://b",
            "https://127.0.0.1:5000",
            "http://127.0.0.1:5001",
        ]
    with connect("a:5000,http://b") as kv:
        assert kv._cluster.urls == ["http://a:5000", "http://b"]


def test_a_token_goes_to_no_address_that_is_only_guessed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("BITACORA_URL", "BITACORA_LISTEN"):
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(ValueError, match="a token, but no URL"):
        connect(token="bita_")
    monkeypatch.setenv("BITACORA_LISTEN", "0.0.0.0:5007")
    with connect(token="bita_") as kv:
        assert kv._cluster.urls == ["http://127.0.0.1:5007"]


def test_the_page_of_a_proxy_is_no_response(run: Run) -> None:
    page = Reply(200, b"<html>It works!</html>")
    with pytest.raises(NotApplied, match=r"200 is not from bitacora: b'<html>It works!"):
        run(Cluster(URLS, 10).read("k"), lambda _: page)
    run.requests.clear()
    late = Reply(504, b'{"code":"upstream_timeout"}')
    with pytest.raises(Unknown, match="may still be"):
        run(Cluster(URLS, 10).delete("k"), lambda turn: late if turn == 1 else UNREACHABLE)
    young = {"type": "urn:bitacora:error:not_ready", "detail": "waits", "outcome": "not_applied"}
    with pytest.raises(NotApplied, match="a: waits"):
        run(Cluster(URLS, 10).delete("k"), lambda _: Reply(503, json.dumps(young).encode()))


def test_a_slow_cluster_gets_more_time_with_each_attempt(run: Run) -> None:
    found = response(200, items=[], index=1)
    slow = run(Cluster(URLS, 10).read("k"), lambda _: found if run_time(run) > 3 else SILENT)
    assert slow[1] == 1


def run_time(run: Run) -> float:
    return run.requests[-1].timeout


def test_a_slow_cluster_does_not_get_each_write_twice(run: Run) -> None:
    def in_600_ms(_: int) -> Reply:
        if run_time(run) < 0.7:
            return SILENT
        run.now += 0.6
        return DONE

    cluster = Cluster(URLS, 10)
    for _ in range(20):
        run(cluster.delete("k"), in_600_ms)
    assert len(run.requests) == 21
    run.now += 60
    run(cluster.delete("k"), lambda _: DONE)
    assert run_time(run) == _cluster.PATIENCE


def test_a_node_is_retried_after_its_delay_and_not_by_all_clients_at_once(run: Run) -> None:
    def pauses(code: str) -> list[float]:
        busy = response(503, code=code, outcome="not_applied", detail="", retry_after_ms=800)
        run.requests.clear()
        run(Cluster(URLS, 10).delete("k"), lambda turn: busy if turn < 4 else DONE)
        return [request.delay for request in run.requests]

    assert all(pause >= 0.8 for pause in pauses("overloaded")[1:])
    first, second = pauses("shutting_down"), pauses("shutting_down")
    assert first[:3] == [0, 0, 0]
    assert 0.79 < first[3] != second[3]


def test_a_lock_is_lost_without_keep_alives_and_taken_again_if_its_lease_has_expired(
    run: Run,
) -> None:
    gone = response(404, code="lease_not_found", detail="no such lease")
    replies = {
        "/v1/leases?": response(200, lease="1"),
        "/v1/locks/": response(200, token=5),
        "/keepalive": response(200),
    }

    def reply(turn: int) -> Reply:
        url = run.requests[-1].url
        return gone if turn == 2 else next(it for part, it in replies.items() if part in url)

    lock = _sessions.Lock(Cluster(URLS, 10), "lock", ttl=10, wait=None)
    run(lock._take(), reply)
    assert ["/v1/leases?" in request.url for request in run.requests].count(True) == 2
    assert (lock.token, lock.lost) == (5, False)
    run.now += 8.9
    assert not lock.lost
    run.now += 0.2
    assert lock.lost
    run(lock._keep(), lambda _: gone)
    assert lock.lost


def test_a_lock_is_lost_at_once_after_a_suspend(run: Run) -> None:
    lock = _sessions.Lock(Cluster(URLS, 10), "lock", ttl=10, wait=None)
    run(lock._take(), lambda _: response(200, lease="1", token=5))
    assert not lock.lost
    run.suspended = 10
    assert lock.lost


def test_a_lock_is_released_if_the_response_that_grants_it_is_lost(run: Run) -> None:
    lock = _sessions.Lock(Cluster(URLS, 10), "lock", ttl=10, wait=None)
    with pytest.raises(NotApplied):
        run(lock._take(), lambda turn: response(200, lease="1") if turn == 1 else SILENT)
    run.requests.clear()
    run(lock._leave(), lambda _: DONE)
    [request] = run.requests
    assert json.loads(request.body or b"")["then"] == [{"op": "revoke", "lease": "1"}]


class Leases:
    """Grants every lock at once, and records which leases were revoked."""

    def __init__(self) -> None:
        self.granted = 0
        self.revoked: list[str] = []

    def reply(self, request: Request) -> Reply:
        if "/v1/leases?" in request.url:
            self.granted += 1
        if "/v1/txn" in request.url:
            self.revoked.append(json.loads(request.body or b"")["then"][0]["lease"])
        return response(200, **json.loads(DONE.body), lease=str(self.granted), token=self.granted)


def test_threads_can_use_one_lock_object_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    leases = Leases()
    monkeypatch.setattr(Client, "_send", lambda _, request: leases.reply(request))
    lock = connect(URLS).lock("lock")
    for number in (1, 2):
        with lock as held:
            assert held.token == number
    assert leases.revoked == ["1", "2"]

    # As if the first block had lost the lock: a block revokes its own lease, not that of the other.
    begun, over = threading.Event(), threading.Event()

    def use() -> None:
        with lock:
            begun.set()
            over.wait()

    other = threading.Thread(target=use, daemon=True)
    with lock:
        other.start()
        assert begun.wait(30)
    assert leases.revoked == ["1", "2", "3"]
    over.set()
    other.join()
    assert leases.revoked == ["1", "2", "3", "4"]

    other = threading.Thread(target=lock.__enter__)
    other.start()
    other.join()
    lock.__exit__(None, None, None)
    assert leases.revoked[4:] == ["5"]


def test_tasks_can_use_one_lock_object_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    leases = Leases()

    async def send(_: AsyncClient, request: Request) -> Reply:
        return leases.reply(request)

    async def main() -> None:
        async with connect_async(URLS) as kv:
            lock, begun, over = kv.lock("lock"), asyncio.Event(), asyncio.Event()

            async def use() -> None:
                async with lock:
                    begun.set()
                    await over.wait()

            async with lock:
                other = asyncio.create_task(use())
                await begun.wait()
            assert leases.revoked == ["1"]
            over.set()
            await other
            async with lock as held:
                assert held.token == 3
        assert leases.revoked == ["1", "2", "3"]

    monkeypatch.setattr(AsyncClient, "_send", send)
    asyncio.run(main())


def test_a_task_that_waits_for_a_lock_exits_soon_when_it_is_cancelled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def send(_: AsyncClient, request: Request) -> Reply:
        if "/v1/leases?" in request.url:
            return response(200, lease="1")
        await asyncio.sleep(request.timeout)
        return SILENT

    async def wait() -> None:
        async with connect_async(URLS) as kv:
            await asyncio.wait_for(kv.lock("lock").__aenter__(), 0.1)

    monkeypatch.setattr(AsyncClient, "_send", send)
    started = time.monotonic()
    with pytest.raises(asyncio.TimeoutError):
        asyncio.run(wait())
    assert time.monotonic() - started < 5


def test_a_forked_process_does_not_release_the_lock_of_its_parent(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = _sessions.Lock(Cluster(URLS, 10), "lock", ttl=10, wait=None)
    run(lock._take(), lambda _: response(200, lease="1", token=5))
    run.requests.clear()
    parent = os.getpid()
    monkeypatch.setattr(os, "getpid", lambda: parent + 1)
    run(lock._leave(), lambda _: DONE)
    assert run.requests == []


def test_a_watch_resumes_after_any_outage_and_fails_if_a_node_refuses_it(
    run: Run, caplog: pytest.LogCaptureFixture
) -> None:
    alive = response(200, items=[], index=1, next_cursor=None)
    watch = _sessions.Watch(Cluster(URLS, 10), "app/")
    run(watch.open(), lambda _: alive if run.now > 100 else UNREACHABLE)
    assert 8 <= len(caplog.messages) <= 12
    assert "a majority" in caplog.text
    assert len(run.requests) < 500
    caplog.clear()
    while run.now < 200:
        watch.ended(NO_LEADER)
        run(watch.open(), lambda _: alive)
    assert 8 <= len(caplog.messages) <= 12
    assert "no leader was found" in caplog.text
    with pytest.raises(NotApplied, match="too long"):
        run(watch.open(), lambda _: response(413, code="key_too_large", detail="too long"))


def test_forgotten_changes_fail_a_watch_and_restart_a_mirror(run: Run) -> None:
    alive = response(200, items=[], index=1, next_cursor=None)
    gone = response(410, code="compacted", detail="changes are kept from 100 on")
    watch = _sessions.Watch(Cluster(URLS, 10), "app/")
    assert list(watch.read(b'{"index":5,"staleness_ms":1}\n')) == [(True, [])]
    with pytest.raises(NotApplied, match="from index 6 on are no longer kept"):
        for _ in URLS:
            assert "from=6" in run(watch.open(), lambda _: alive).url
            watch.ended(gone)
    mirror, keys = _sessions.Watch(Cluster(URLS, 10), "", restarts=True), {"old": "1"}
    for text in (b'{"state":[{"key":"a","value":"1"}]}\n{"ind', b'ex":9}\n'):
        for group in mirror.read(text):
            _sessions.apply(group, keys)
    assert keys == {"a": "1"}
    assert "from=10" in run(mirror.open(), lambda _: alive).url
    mirror.ended(gone)
    assert "state=true" in run(mirror.open(), lambda _: alive).url


def test_another_cluster_fails_a_watch_and_restarts_a_mirror(run: Run) -> None:
    alive = response(200, items=[], index=1, next_cursor=None)
    other = response(410, code="other_history", detail="the stream began in another cluster")
    watch = _sessions.Watch(Cluster(URLS, 10), "")
    mirror = _sessions.Watch(Cluster(URLS, 10), "", restarts=True)
    for feed in (watch, mirror):
        feed.opened({"bitacora-history-id": "abc"})
        list(feed.read(b'{"index":5,"staleness_ms":1}\n'))
        assert "history_id=abc" in run(feed.open(), lambda _: alive).url
    with pytest.raises(NotApplied, match="another cluster"):
        watch.ended(other)
    mirror.ended(other)
    assert run(mirror.open(), lambda _: alive).url.endswith("prefix=&state=true")


def test_a_transaction_that_took_too_long_is_a_conflict(run: Run) -> None:
    draft = _sessions.Draft(Cluster(URLS, 10))
    run(draft._item("a"), lambda _: response(200, items=[], index=1))
    gone = response(410, code="compacted", detail="changes are kept from 100 on")
    with pytest.raises(Conflict, match="run it again"):
        run(draft._item("b"), lambda _: gone)
