"""The clients of test_soak.py: ordinary use of both APIs, with a record of what was acknowledged.

Keys are written in groups. A group is a folder whose keys get the same value in one write.
"""

import collections
import contextlib
import http.client
import itertools
import json
import random
import sys
import time
import urllib.request
from dataclasses import dataclass, field

import grpc

from etcd_grpc import Client

VALUE_MIN_BYTES, VALUE_MAX_BYTES = 10, 3 << 19
TXN_KEYS_MAX = 128
RETRY_DELAY_S = 0.05
# What a client may get while nodes fail or are full. 0: no response.
RETRYABLE_STATUSES = (0, 408, 503, 504, 507)
RETRYABLE_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "CANCELLED")

HANGING = set()


class UnavailableError(Exception):
    """A request has failed in a way that a client must expect."""

    def __init__(self, reason: str, may_be_applied: bool) -> None:
        super().__init__(reason)
        self.may_be_applied = may_be_applied


def key_range(folder: str) -> dict:
    return {"key": f"{folder}/".encode(), "range_end": f"{folder}0".encode()}


def value(version: int, size_bytes: int) -> str:
    return f"{version:010}{random.Random(version).randbytes(size_bytes // 2).hex()}"[:size_bytes]


class Session:
    """Sends each request to a random node, and counts the results."""

    def __init__(self, nodes: list, token: str, seed: str) -> None:
        self.chance, self.counts = random.Random(seed), collections.Counter()
        self.nodes, self.channels = nodes, [Client(node.url) for node in nodes]
        self.headers, self.metadata = {"Authorization": f"Bearer {token}"}, [("token", token)]

    def pick(self) -> int:
        """The position of a node. Like a load balancer, it avoids one that hangs."""
        return self.chance.choice([at for at, it in enumerate(self.nodes) if it not in HANGING])

    def http(self, method: str, path: str, body: dict | None = None, **headers: str) -> bytes:
        data = None if body is None else json.dumps(body).encode()
        node = self.nodes[self.pick()]
        status, text = node.request(path, method, data, headers=self.headers | headers)
        if status == 200:
            return text
        assert status in RETRYABLE_STATUSES, f"{method} {path}: {status} {text[:500]!r}"
        problem = json.loads(text or "{}")
        is_refused = problem.get("outcome") == "not_applied"
        raise UnavailableError(problem.get("code", "no response"), not is_refused)

    def grpc(self, method: str, **fields):
        try:
            call = self.channels[self.pick()].method(method)
            return call(fields, metadata=self.metadata, timeout=10)
        except grpc.RpcError as error:
            if error.code().name not in RETRYABLE_CODES:
                raise
            details = dict(error.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
            reason = "state_full" if b"state_full" in details else error.code().name
            raise UnavailableError(reason, b"not_applied" not in details) from None

    def attempt(self, action, *arguments) -> str | None:
        """Returns why the action has failed."""
        try:
            action(*arguments)
        except UnavailableError as error:
            self.counts[str(error)] += 1
            time.sleep(RETRY_DELAY_S)
            return str(error)
        self.counts[action.__name__] += 1
        return None

    def retry(self, action, *arguments) -> None:
        deadline = time.monotonic() + 120
        while reason := self.attempt(action, *arguments):
            assert time.monotonic() < deadline, f"{action.__name__} keeps failing: {reason}"


@dataclass
class Group:
    folder: str
    keys: int
    size_bytes: int
    # The version of its value; None: it has no keys.
    acknowledged: int | None = None
    # Writes with an unknown outcome, which may be applied at any later time.
    possible: set = field(default_factory=set)

    @contextlib.contextmanager
    def becoming(self, version: int | None):
        try:
            yield
        except UnavailableError as error:
            if error.may_be_applied:
                self.possible.add(version)
            raise
        self.acknowledged = version

    def check(self, session: Session) -> None:
        values = [kv.value for kv in session.grpc("KV/Range", **key_range(self.folder)).kvs]
        version = int(values[0][:10]) if values else None
        assert version in {self.acknowledged, *self.possible}, f"{self} has version {version}"
        is_intact = not values or values == [value(version, self.size_bytes).encode()] * self.keys
        assert is_intact, f"{self} has other keys or values"


class Writer(Session):
    """Writes values whose size drifts. Deletes keys at `max_bytes`, or when the index is full."""

    key_padding = ""

    def __init__(self, *arguments, max_bytes: int) -> None:
        super().__init__(*arguments)
        self.max_bytes = max_bytes
        self.folder, self.versions = f"data/{self.chance.getrandbits(32)}", itertools.count()
        self.groups, self.live = [], []
        self.size_bytes = VALUE_MIN_BYTES << self.chance.randrange(17)

    def step(self) -> None:
        self.size_bytes *= self.chance.uniform(0.99, 1.03)
        if not VALUE_MIN_BYTES <= self.size_bytes < 2 * VALUE_MAX_BYTES:
            self.size_bytes = VALUE_MIN_BYTES
        is_overwrite = self.live and self.chance.random() < 0.3
        group = self.chance.choice(self.live) if is_overwrite else self.new_group()
        if self.attempt(self.write, group) == "state_full":
            self.chance.shuffle(self.live)
            for _ in range(len(self.live) * self.chance.choice([1, 5, 9, 10]) // 10):
                self.retry(self.delete, self.live.pop())
        while self.held_bytes() > self.max_bytes:
            self.retry(self.delete, self.live.pop(self.chance.randrange(len(self.live))))
        if self.chance.random() < 0.2:
            self.attempt(self.chance.choice(self.groups).check, self)

    def held_bytes(self) -> int:
        return sum(it.keys * it.size_bytes for it in self.live if it.acknowledged is not None)

    def new_group(self) -> Group:
        size_bytes = min(int(self.size_bytes), VALUE_MAX_BYTES)
        keys = self.chance.randint(1, max(1, min(500, 500_000 // size_bytes)))
        group = Group(f"{self.folder}/{len(self.groups)}", keys, size_bytes)
        self.groups.append(group)
        self.live.append(group)
        return group

    def write(self, group: Group) -> None:
        version = next(self.versions)
        keys = [f"{group.folder}/{n}{self.key_padding}" for n in range(group.keys)]
        text = value(version, group.size_bytes)
        with group.becoming(version):
            if group.keys > TXN_KEYS_MAX or self.chance.random() < 0.5:
                self.http("POST", "/write", dict.fromkeys(keys, text))
            else:
                puts = [
                    {"key": it.encode(), "value": text.encode(), "prev_kv": True} for it in keys
                ]
                self.grpc("KV/Txn", success=[{"request_put": put} for put in puts])

    def delete(self, group: Group) -> None:
        with group.becoming(None):
            if self.chance.random() < 0.5:
                self.grpc("KV/DeleteRange", **key_range(group.folder))
            else:
                delete = {"op": "delete", "prefix": f"{group.folder}/"}
                self.http("POST", "/v1/txn", {"then": [delete]})


class IndexFiller(Writer):
    """Writes long keys with small values, until the index is full."""

    key_padding = "x" * 2000

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments, max_bytes=sys.maxsize)

    def new_group(self) -> Group:
        self.size_bytes = self.chance.randint(VALUE_MIN_BYTES, 300)
        return super().new_group()


class Counter(Session):
    """Increments a number, and sends each write at least twice. It must be applied once."""

    total = 0

    def step(self) -> None:
        self.total += 1
        for _ in range(2):
            # After a failure, the next step sends the same write.
            if self.attempt(self.increment):
                self.total -= 1
                return
        time.sleep(0.01)

    def increment(self) -> None:
        txn = {
            "then": [{"op": "add", "key": "counter"}, {"op": "list", "prefix": "data/", "limit": 1}]
        }
        text = self.http("POST", "/v1/txn", txn, **{"Idempotency-Key": f"add-{self.total}"})
        found = json.loads(text)["results"][0]
        assert found in ({"value": self.total}, {"evicted": True}), f"{found} after {self.total}"


class Reader(Session):
    """Reads ranges, watches and the log."""

    def step(self) -> None:
        self.attempt(self.chance.choice([self.ranges, self.pages, self.stream, self.etcd_watch]))
        time.sleep(0.2)

    def start_key(self) -> str:
        return f"data/{self.chance.getrandbits(32)}"

    def ranges(self) -> None:
        for _ in range(10):
            self.grpc("KV/Range", key=self.start_key().encode(), range_end=b"data0", limit=4)

    def pages(self) -> None:
        self.http("GET", f"/v1/kv?start={self.start_key()}&limit=1000")

    def stream(self) -> None:
        paths = ["/v1/watch?state=true", "/v1/watch?prev=true", "/v1/log?follow=true"]
        url = self.nodes[self.pick()].url + self.chance.choice(paths)
        try:
            request = urllib.request.Request(url, headers=self.headers)
            with urllib.request.urlopen(request, timeout=2) as response:
                response.read(8 << 20)
        except (OSError, http.client.HTTPException) as error:
            raise UnavailableError("stream ended", False) from error

    def etcd_watch(self) -> None:
        call = self.channels[self.pick()].method("Watch/Watch", is_stream=True)
        create = {"create_request": {**key_range("data"), "prev_kv": True}}
        revisions = []
        with contextlib.suppress(grpc.RpcError):
            for response in call(iter([create]), metadata=self.metadata, timeout=1):
                revisions += [event.kv.mod_revision for event in response.events]
        assert revisions == sorted(revisions)
        if not revisions:
            raise UnavailableError("no events", False)
