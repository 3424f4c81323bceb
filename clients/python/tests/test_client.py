"""Every public function, with real nodes that all work."""

import asyncio
import json
import os
import urllib.request
from datetime import datetime, timedelta
from itertools import islice
from pathlib import Path

import pytest
from cluster import TIMEOUT_S, Cluster, eventually

import bitacora_kv
from bitacora_kv import Client, Conflict, InvalidValue, Item, LockLost, NotApplied, Value


@pytest.mark.parametrize(
    "value",
    [
        "text",
        "",
        "10",
        "ñ \u2028\n\x00",
        b"\xff\x00",
        b"text",
        b"",
        {"n": [1, None]},
        1.5,
        10,
        None,
    ],
)
def test_a_value_comes_back_with_its_type(kv: Client, value: Value) -> None:
    kv["key"] = value
    assert kv["key"] == value
    assert type(kv["key"]) is type(value)
    assert dict(kv.items()) == {"key": value}


def test_json_that_does_not_parse_is_an_error_only_where_it_is_read(
    kv: Client, cluster: Cluster
) -> None:
    url = f"{cluster.urls[0]}/v1/kv/flag?exact=true"
    put = urllib.request.Request(url, b"False", {"Content-Type": "application/json"}, method="PUT")
    urllib.request.urlopen(put, timeout=5).close()
    for read in (lambda: kv.get("flag", True), lambda: dict(kv.items()), lambda: next(kv.mirror())):
        with pytest.raises(InvalidValue, match=r"'flag'.*line 1 column 1"):
            read()

    kv["flag"] = False
    new, old = kv.history("flag")
    assert new.value is False
    with pytest.raises(InvalidValue):
        _ = old.value


def test_a_value_that_was_stored_without_a_type_is_text_or_bytes(
    kv: Client, cluster: Cluster
) -> None:
    def curl(value: bytes) -> object:
        put = urllib.request.Request(f"{cluster.urls[0]}/v1/kv/key", value, method="PUT")
        urllib.request.urlopen(put, timeout=5).close()
        return kv["key"]

    for text in ('{"a": 1}', "10115", "01067", "true", "blue", ""):
        assert curl(text.encode()) == text
    assert curl(b"\xff") == b"\xff"


def test_keys_are_those_of_a_dictionary(kv: Client) -> None:
    with pytest.raises(KeyError, match="missing"):
        kv["missing"]
    with pytest.raises(KeyError, match="missing"):
        del kv["missing"]
    assert kv.get("missing") is None
    assert kv.get("missing", 5) == 5
    assert not kv.delete("missing")
    assert "missing" not in kv
    kv["a/ñ?&=%/../b"] = 1
    assert "a/ñ?&=%/../b" in kv
    assert [found.value for found in kv.history("a/ñ?&=%/../b")] == [1]
    assert kv.delete("a/ñ?&=%/../b")


def test_lists_have_all_pages(kv: Client) -> None:
    with kv.transaction() as t:
        for number in range(1500):
            t[f"many/{number:04}"] = number
    kv["other"] = "x"
    assert list(kv.items("many/")) == [(f"many/{number:04}", number) for number in range(1500)]
    assert len(list(kv.keys("many/"))) == 1500
    assert len(list(kv)) == 1501


def test_a_write_can_depend_on_the_last_change(kv: Client) -> None:
    assert kv.item("a") == Item("a", None, 0, exists=False)
    first = kv.put("a", 1, if_index=0).index
    assert kv.item("a") == Item("a", 1, first)
    with pytest.raises(Conflict, match="read the key before you try again"):
        kv.put("a", 2, if_index=0)
    second = kv.put("a", 2, if_index=first).index
    assert kv.add("a", 5) == 7
    assert [found.value for found in kv.history("a")][:3] == [7, 2, 1]
    assert [found.index for found in kv.history("a")][1:3] == [second, first]


def test_a_receipt_names_a_majority(kv: Client) -> None:
    receipt = kv.put("a", 1)
    durable = [ack for ack in receipt.acks if ack.state == "durable" and ack.ms is not None]
    assert (len(receipt.acks), receipt.quorum) == (3, 2)
    assert len(durable) >= 2


def test_a_new_counter_is_read_as_a_number(kv: Client) -> None:
    assert (kv.add("a"), kv["a"]) == (1, 1)


def test_a_deleted_prefix_is_read_as_it_was(kv: Client) -> None:
    with kv.transaction() as t:
        for number in range(1500):
            t[f"app/{number:04}"] = number
    index, before = kv.put("apple", 1).index, datetime.now()
    eventually("the clock advances", lambda: datetime.now() > before + timedelta(milliseconds=2))
    assert kv.delete_prefix("app/") == 1500
    assert list(kv) == ["apple"]
    assert len(list(kv.keys("app/", at=index))) == len(dict(kv.items("app/", at=before))) == 1500
    assert kv.get("app/0001", at=timedelta(0)) is None
    changes = kv.watch("app", from_index=index)
    assert (next(changes).key, next(changes).exists) == ("apple", False)
    with pytest.raises(ValueError, match="all keys"):
        kv.delete_prefix("")


def test_a_stale_read_needs_no_majority(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster, bitacora_kv.connect(cluster.urls[:1], 1) as kv:
        with bitacora_kv.connect(cluster.urls[:1], TIMEOUT_S) as patient:
            patient["a"] = 1
            assert patient["a"] == 1
        for node in cluster.nodes[1:]:
            node.kill()
        with pytest.raises(NotApplied):
            kv["a"]
        assert (kv.get("a", stale=True), list(kv.keys(stale=True))) == (1, ["a"])


def test_a_lease_lasts_as_long_as_its_block(kv: Client) -> None:
    with kv.lease(ttl=3) as lease:
        changes = kv.watch(from_index=kv.put("own", 1, lease=lease).index + 1)
        kv.put("later", 1, ttl=4)
        assert [(found.key, found.exists) for found in islice(changes, 2)] == [
            ("later", True),
            ("later", False),
        ]
        assert "own" in kv
    assert lease.lost
    assert "own" not in kv


def test_a_key_with_a_ttl_expires(kv: Client) -> None:
    changes = kv.watch("session/")
    index = kv.put("session/ana", "here", ttl=1).index
    assert next(changes) == Item("session/ana", "here", index)
    ended = next(changes)
    assert (ended.key, ended.exists) == ("session/ana", False)


def test_a_key_that_is_set_again_and_again_has_one_lease(kv: Client, cluster: Cluster) -> None:
    def leases() -> int:
        url = f"{cluster.urls[0]}/v1/leases?limit=1000"
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:
            return sum(lease["ttl_ms"] == 1234000 for lease in json.load(response)["leases"])

    for number in range(50):
        kv.put("session/ana", number, ttl=1234)
    assert leases() == 1
    del kv["session/ana"]
    assert leases() == 0


def test_a_watch_and_a_mirror_start_with_the_keys_and_show_each_change(kv: Client) -> None:
    kv["app/a"] = 1
    with kv.transaction() as t:
        t["app/b"], t["other"], t["app/c"] = 2, 0, 3
    changes = kv.watch("app/")
    assert [next(changes).value for _ in range(3)] == [1, 2, 3]
    del kv["app/a"]
    assert not next(changes).exists
    copies = kv.mirror("app/")
    assert next(copies) == {"app/b": 2, "app/c": 3}
    with kv.transaction() as t:
        t["app/a"], t["app/b"] = 4, 5
    assert next(copies) == {"app/a": 4, "app/b": 5, "app/c": 3}
    del kv["app/b"]
    assert next(copies) == {"app/a": 4, "app/c": 3}


def test_a_transaction_sees_one_moment_and_its_own_writes(kv: Client) -> None:
    kv["a"], kv["b"] = 1, 1
    with pytest.raises(Conflict), kv.transaction() as t:
        assert t["a"] == 1
        kv["a"], kv["b"] = 2, 2
        assert t["b"] == 1
        t["c"] = 1
    assert "c" not in kv
    with pytest.raises(ZeroDivisionError), kv.transaction() as t:
        t["c"] = 1 / 0
    with kv.transaction() as t:
        t["c"] = (t["a"], t.get("missing", 7))
        del t["a"]
        assert t["c"] == [2, 7]
        assert "a" not in t
        assert "b" in t
        with pytest.raises(KeyError):
            t["a"]
    assert dict(kv.items()) == {"b": 2, "c": [2, 7]}


def test_a_function_runs_again_after_a_conflict(kv: Client) -> None:
    kv["a"] = 0
    runs = []

    def change(t: bitacora_kv.Transaction) -> str:
        runs.append(t["a"])
        if len(runs) == 1:
            kv["a"] = 10
        t["a"] += 1
        return "done"

    assert kv.transact(change) == "done"
    assert (runs, kv["a"]) == ([0, 10], 11)


def test_a_lock_lets_one_client_in_and_is_released_with_its_block(kv: Client) -> None:
    with pytest.raises(KeyboardInterrupt), kv.lock("a/lock") as first:
        assert not first.lost
        for wait in (0, 0.2):
            with pytest.raises(Conflict, match="try again later"), kv.lock("a/lock", wait=wait):
                pytest.fail("two clients have the lock")
        raise KeyboardInterrupt
    with kv.lock("a/lock", wait=0) as second:
        assert second.token > first.token
    assert list(kv) == []


def test_a_lock_that_was_revoked_reports_its_loss(kv: Client) -> None:
    with pytest.raises(LockLost, match="check what both have changed"), kv.lock("lock"):
        [lock_key] = kv.keys("lock/")
        del kv[lock_key]
        with kv.lock("lock", wait=0):
            pass


def test_an_error_explains_what_is_wrong_and_a_bad_url_is_one(kv: Client) -> None:
    with pytest.raises(NotApplied, match="4096 bytes") as refused:
        kv["k" * 5000] = 1
    assert refused.value.code == "key_too_large"
    kv["text"] = "x"
    with pytest.raises(NotApplied, match="not a whole number"):
        kv.add("text")
    for url in ("http://", "http://a:b"):
        with pytest.raises(ValueError, match="is not the URL of a node"):
            bitacora_kv.connect(url)


def test_a_forked_process_gets_no_responses_of_its_parent(kv: Client) -> None:
    kv["parent"], kv["child"] = "parent", "child"
    child = os.fork()
    name, is_right = ("parent" if child else "child"), False
    try:
        is_right = all(kv[name] == name for _ in range(100))
    finally:
        if not child:
            os._exit(0 if is_right else 1)
    assert is_right
    assert os.waitpid(child, 0)[1] == 0


def test_the_log_yields_whole_records_and_a_write_can_be_undone(kv: Client) -> None:
    first = kv.put("price", 10).index
    wrong = kv.put("price", 9999).index
    with pytest.raises(Conflict, match="has changed"):
        kv.undo(first)
    kv.undo(wrong)
    records = (it for it in kv.log("price", from_index=wrong) if it.outcome == "applied")
    record, undo = next(records), next(records)
    assert (record.index, record.author, record.outcome) == (wrong, "system:anonymous", "applied")
    assert [(it.before.value, it.after.value) for it in record.changes] == [(10, 9999)]
    assert (undo.kind, undo.undoes, kv["price"]) == ("undo", wrong, 10)


def test_the_records_say_who_has_changed_a_key_and_why(
    kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bitacora_kv._cluster.PAGE_SIZE", 2)
    first = kv.put("tea", 10).index
    kv.with_message("¿más caro?")["tea"] = 11
    wrong = kv.put("tea", 12).index
    records = list(kv.records("tea", since=first, author="system:anonymous"))
    assert [it.message for it in records] == [None, "¿más caro?", None]
    assert not list(kv.records("tea", since=first, author="ana"))
    newest = next(kv.history("tea"))
    assert (newest.value, newest.author, newest.time) == (12, "system:anonymous", records[2].time)
    assert [(it.before.value, it.after.value) for it in kv.plan_undo(wrong)] == [(12, 11)]
    assert kv["tea"] == 12
    with pytest.raises(ValueError, match="one line"):
        kv.with_message("a\nb")


def test_all_pages_are_at_the_index_of_the_first(
    kv: Client, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bitacora_kv._cluster.PAGE_SIZE", 1)
    first = kv.put("account/a", 10).index
    last = kv.put("account/b", 10).index
    items, records = kv.items("account/"), kv.records("account/", since=first)
    assert (next(items), next(records).index) == (("account/a", 10), first)
    kv["account/b"] = 20
    assert list(items) == [("account/b", 10)]
    assert [it.index for it in records if it.outcome == "applied"] == [last]

    async def read_while_it_changes() -> list[Value]:
        values = []
        async with bitacora_kv.connect_async(cluster.urls, timeout=TIMEOUT_S) as other:
            async for _, value in other.items("account/"):
                values.append(value)
                await other.put("account/b", 30)
        return values

    assert asyncio.run(read_while_it_changes()) == [10, 20]


def test_the_asynchronous_client_does_the_same(kv: Client, cluster: Cluster) -> None:
    async def change(t: bitacora_kv.AsyncTransaction) -> str:
        t["a"] = await t.get("a") + 1
        return "done"

    async def use(other: bitacora_kv.AsyncClient) -> None:
        first = (await other.put("a", 1, if_index=0)).index
        assert await other.item("a") == Item("a", 1, first)
        assert await other.add("a") == 2
        assert await other.transact(change) == "done"
        with pytest.raises(Conflict):
            async with other.transaction() as t:
                t["a"] = await t.get("a") + await other.add("a")
        assert await other.get("a") == 4
        assert [found.value async for found in other.history("a")][:4] == [4, 3, 2, 1]
        assert [key async for key in other.keys("a")] == ["a"]
        assert [pair async for pair in other.items("a")] == [("a", 4)]
        changes, copies = other.watch("a"), other.mirror("a")
        assert ((await anext(changes)).value, await anext(copies)) == (4, {"a": 4})
        assert await other.delete("a")
        assert ((await anext(changes)).exists, await anext(copies)) == (False, {})
        assert await other.get("a", at=first) == 1
        assert (await anext(other.watch("a", from_index=first))).value == 1
        async with other.lease() as lease:
            await other.put("b/1", 1, lease=lease)
            await other.put("b/2", 2)
        assert await other.delete_prefix("b/") == 1
        async with other.lock("lock") as lock:
            assert not lock.lost
            with pytest.raises(Conflict):
                async with other.lock("lock", wait=0):
                    pytest.fail("two clients have the lock")
        with pytest.raises(LockLost):
            async with other.lock("lock"):
                await other.delete(await anext(other.keys("lock/")))

    async def main() -> None:
        async with bitacora_kv.connect_async(cluster.urls) as other:
            await use(other)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("content_type", "data"),
    [("application/yaml", b"a: 1"), ("application/json", b'"on"'), ("image/png", b"\xff")],
)
def test_a_value_that_is_copied_keeps_its_type(
    cluster: Cluster, content_type: str, data: bytes
) -> None:
    url = f"{cluster.urls[0]}/v1/kv/typed"
    write = urllib.request.Request(url, data, {"Content-Type": content_type}, method="PUT")
    urllib.request.urlopen(write).close()
    with bitacora_kv.connect(f"{cluster.urls[0].upper()}/#keys, ") as kv:
        kv["typed/copy"] = kv["typed"]
    with urllib.request.urlopen(f"{url}/copy") as copy:
        assert (copy.headers["Content-Type"], copy.read()) == (content_type, data)


def test_a_changed_document_keeps_its_type(cluster: Cluster, kv: Client) -> None:
    url = f"{cluster.urls[0]}/v1/kv/app.yaml"
    headers = {"Content-Type": "application/yaml"}
    urllib.request.urlopen(urllib.request.Request(url, b"a: 1", headers, method="PUT")).close()
    kv["app.yaml"] = kv["app.yaml"].replace("1", "2")
    with urllib.request.urlopen(url) as changed:
        assert (changed.headers["Content-Type"], changed.read()) == ("application/yaml", b"a: 2")
