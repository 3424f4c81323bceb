"""State that spans requests: transactions, leases, locks and watches. No I/O happens here."""

import json
import logging
import math
import os
import random
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, TypeAlias, TypeVar
from urllib.parse import urlencode

from ._cluster import (
    BACKOFF_SECS,
    PATIENCE,
    Cluster,
    Reply,
    Request,
    Steps,
    boot_time,
    index_condition,
    milliseconds,
    quote_key,
)
from ._errors import Conflict, Error, LockLost, NotApplied
from ._values import Item, Json, Record, Value, item, key_bytes, key_fields, put, record

E = TypeVar("E")
LOGGER = logging.getLogger(__package__)
FORGOTTEN = "compacted"
"""The error code if a node no longer keeps the changes that are needed."""
OTHER_HISTORY = "other_history"
"""The error code if a node belongs to another cluster than an index."""
LOCK_POLL_SECS = 2.0
"""Seconds that one request waits for a lock."""
KEEP_ALIVE_MAX_SECS = 3.0
"""Maximum seconds between two keep-alives of a lease."""
WATCH_IDLE_TIMEOUT_SECS = 7.0
"""A watch fails over after this long without a line. A node sends one every 5 s."""

Block = TypeVar("Block")
Group: TypeAlias = tuple[bool, list[Item]]
"""All changes of one write; or, if the first element is true, the full current state."""


class Draft:
    """The reads and writes of a transaction.

    All reads see the same snapshot. The writes apply if no key that was read has changed since.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._read_index: int | None = None
        self._read: dict[str, Item] = {}
        self._written: dict[str, Json] = {}

    def __setitem__(self, key: str, value: Value) -> None:
        self._written[key] = put(key, value)

    def __delitem__(self, key: str) -> None:
        self._written[key] = {"op": "delete", **key_fields(key)}

    def _item(self, key: str) -> Steps[Item]:
        if key in self._written:
            return item(self._written[key])
        if key not in self._read:
            try:
                found, index = yield from self._cluster.read(key, self._read_index)
            except NotApplied as error:
                if error.code != FORGOTTEN:
                    raise
                raise Conflict(f"the transaction took too long, so run it again: {error}") from None
            self._read[key] = found
            self._read_index = index if self._read_index is None else self._read_index
        return self._read[key]

    def _commit(self) -> Steps[None]:
        if self._written:
            conditions = [index_condition(key, found.index) for key, found in self._read.items()]
            yield from self._cluster.commit(conditions, list(self._written.values()))


class Lease:
    """A lease. Its keys are deleted when it is revoked, or gets no keep-alive within its TTL."""

    def __init__(self, cluster: Cluster, ttl: float) -> None:
        self.id = ""
        """Its id in the HTTP API."""
        self._cluster, self._ttl = cluster, ttl
        self._owner = os.getpid()
        self._valid_until = 0.0

    @property
    def lost(self) -> bool:
        """Whether it may have expired. Then another client may hold its lock."""
        return boot_time() >= self._valid_until

    def _take(self) -> Steps[None]:
        sent_at, body = boot_time(), json.dumps({"ttl": milliseconds(self._ttl)}).encode()
        self.id = (yield from self._cluster.request("POST", "/v1/leases", body=body))["lease"]
        self._renewed(sent_at)

    def _renewed(self, sent_at: float) -> None:
        # The TTL counts from the request. A tenth of it is a margin for clock drift.
        self._valid_until = sent_at + self._ttl * 0.9

    def _keep_alive(self, delay: float = 0.0) -> Steps[None]:
        sent_at, path = boot_time() + delay, f"/v1/leases/{self.id}/keepalive"
        # Always a short timeout: the lease may expire while one node hangs.
        yield from self._cluster.request("POST", path, attempt_timeout=PATIENCE, delay=delay)
        self._renewed(sent_at)

    def _keep(self) -> Steps[None]:
        """Send keep-alives until the lease is gone."""
        delay = min(self._ttl / 3, KEEP_ALIVE_MAX_SECS)
        while True:
            try:
                yield from self._keep_alive(delay)
            except NotApplied as error:
                if error.code == "lease_not_found":
                    self._valid_until = 0.0
                    return

    def _revoke(self) -> Steps[int | None]:
        """Return the number of deleted keys. None: the lease is left to expire."""
        lease, self._valid_until = self.id, 0.0
        if not lease or self._owner != os.getpid():  # A forked process leaves it to its parent.
            return None
        try:
            response = yield from self._cluster.commit([], [{"op": "revoke", "lease": lease}])
        except Error:
            return None
        return int(response["results"][0]["deleted"] or 0)

    def _leave(self) -> Steps[None]:
        yield from self._revoke()


class Lock(Lease):
    """A lock, or a position in its queue. It is a key of a lease."""

    def __init__(self, cluster: Cluster, name: str, ttl: float, wait: float | None) -> None:
        super().__init__(cluster, ttl)
        self.token = 0
        """Fencing token: increases with each owner. Other systems can refuse a smaller one."""
        self._name, self._wait = name, wait

    def _take(self) -> Steps[None]:
        path, holder = (
            f"/v1/locks/{quote_key(self._name)}",
            f"{socket.gethostname()}, pid {self._owner}",
        )
        deadline = math.inf if self._wait is None else time.monotonic() + self._wait
        taken = f"another client has the lock {self._name}: try again later, or wait longer"
        # Read the queue first, because a request for a held lock blocks for a while.
        if self._wait == 0 and (yield from self._cluster.request("GET", path))["queue"]:
            raise Conflict(taken)
        while True:
            if not self.id:
                yield from super()._take()
            query, remaining = {"lease": self.id}, deadline - time.monotonic()
            attempt_timeout = min(max(remaining, BACKOFF_SECS), LOCK_POLL_SECS)
            try:
                # With the same lease, a client can retry and keeps its queue position.
                lock = yield from self._cluster.request(
                    "POST", path, query, holder.encode(), attempt_timeout=attempt_timeout
                )
                self.token = lock["token"]
                return (yield from self._keep_alive())
            except NotApplied as error:
                if error.code == "lease_not_found":
                    self.id = ""
                elif error.code != "lock_held":
                    raise  # The client may hold the lock anyway, so `_leave` releases it.
                elif remaining <= attempt_timeout:
                    raise Conflict(taken) from None

    def _leave(self) -> Steps[None]:
        """Release the lock. Fails if it was lost before."""
        was_held = not self.lost
        deleted = yield from self._revoke()
        if self.id and not (was_held if deleted is None else deleted):
            raise LockLost(
                f"the lock {self._name} expired inside its block, because no node could be "
                "reached in time or this program was paused. Another client may have had the lock "
                "meanwhile: check what both have changed"
            )


class Blocks(Generic[Block]):
    """The blocks of one lock object, which threads or tasks can share. Each has its own lease."""

    def __init__(self, begin: Callable[[], Block], owner: Callable[[], object]) -> None:
        self._begin, self._current_owner = begin, owner
        self._open: list[tuple[object, Block]] = []

    def _add(self, block: Block) -> None:
        self._open.append((self._current_owner(), block))

    def _end(self) -> Block:
        """Return the block that ends: the last one that began in this thread or task."""
        owner = self._current_owner()
        # A web framework may end a block in another thread.
        last = ([it for it in self._open if it[0] == owner] or self._open)[-1]
        self._open.remove(last)
        return last[1]


class Feed(Generic[E]):
    """A stream about the keys with a prefix, which resumes on any node."""

    def __init__(
        self,
        cluster: Cluster,
        prefix: str,
        from_index: int | None = None,
        *,
        restarts: bool = False,
    ) -> None:
        self._cluster, self._prefix, self._restarts = cluster, prefix, restarts
        self._next = from_index
        # The history to which that index belongs, once a node has named it.
        self._history_id: str | None = None
        # The part of a line, and of the first state of a watch, that this stream has sent.
        self._buffer = bytearray()
        self._state: list[Item] = []
        # The error with which the node has ended this stream.
        self._error: Json | None = None
        self._url, self._delay = "", 0.0
        # Since the last line: how often a node had compacted changes, and when to warn.
        self._forgotten = 0
        self._warn_at: float | None = None

    def open(self) -> Steps[Request]:
        """Wait for a node that responds. Return the request for its stream."""
        query: Json = {"prefix": key_bytes(self._prefix)}
        while True:
            delay, self._delay = self._delay, BACKOFF_SECS * random.uniform(1, 2)
            try:
                yield from self._cluster.request(
                    "GET", "/v1/kv", {**query, "limit": 1}, delay=delay
                )
                break
            except NotApplied as error:
                if error.code:  # A node has refused the request, so waiting does not help.
                    raise
                LOGGER.warning("retrying a watch: %s", error)
        self._url, self._state, self._buffer = self._cluster.url, [], bytearray()
        if self._next is not None and self._history_id:
            query["history_id"] = self._history_id
        return Request(
            "GET",
            self._url + self._target(query),
            {},
            None,
            WATCH_IDLE_TIMEOUT_SECS,
            0.0,
        )

    def opened(self, headers: Mapping[str, str]) -> None:
        """Take the headers of the stream."""
        self._history_id = headers.get("bitacora-history-id")

    def read(self, chunk: bytes) -> Iterator[E]:
        """Parse a chunk of the stream."""
        self._buffer += chunk
        if b"\n" not in chunk:  # A long line would be searched again for each chunk.
            return
        *lines, self._buffer = self._buffer.split(b"\n")
        for line in map(json.loads, lines):
            if "error" in line and "index" not in line:
                self._error = line
                return
            events = self._parse(line)
            if "index" in line:
                self._next, self._forgotten, self._warn_at = line["index"] + 1, 0, None
            yield from events

    def _target(self, query: Json) -> str:
        raise NotImplementedError

    def _parse(self, line: Json) -> list[E]:
        raise NotImplementedError

    def ended(self, reply: Reply) -> None:
        """Prepare to resume on another node, unless none retains the next change."""
        now, problem = time.monotonic(), reply.document() or {}
        if self._error is not None:
            problem, reply = {"code": self._error["error"]}, Reply(why=self._error["detail"])
            self._error = None
        self._cluster.skip(self._url)
        self._warn_at = self._warn_at or now + self._cluster.timeout
        if problem.get("code") == OTHER_HISTORY:
            if not self._restarts:
                raise NotApplied(reply.reason(), OTHER_HISTORY)
            LOGGER.warning("%s belongs to another cluster: reading the keys again", self._url)
            self._next = None
        elif problem.get("code") == FORGOTTEN:
            self._forgotten += 1
            if self._restarts:
                self._next = None
            elif self._forgotten >= len(self._cluster.urls):
                raise NotApplied(
                    f"the changes from index {self._next} on are no longer kept: {reply.reason()}. "
                    "In Python, a watch without from_index starts with the current keys",
                    FORGOTTEN,
                )
        elif problem.get("code") == "bad_parameter":
            raise NotApplied(reply.reason(), "bad_parameter")
        elif now >= self._warn_at:
            LOGGER.warning("retrying a watch: %s: %s", self._url, reply.reason())
            self._warn_at = None


class Watch(Feed[Group]):
    """The current state of the keys, then each change."""

    def _target(self, query: Json) -> str:
        start = {"state": "true"} if self._next is None else {"from": self._next}
        return f"/v1/watch?{urlencode(query | start)}"

    def _parse(self, line: Json) -> list[Group]:
        self._state += map(item, line.get("state", []))
        groups = [(True, self._state)] if self._next is None and "index" in line else []
        changes = [item(change, line["index"]) for change in line.get("changes", [])]
        return [*groups, (False, changes)] if changes else groups


class Log(Feed[Record]):
    """Whole records, and bookmarks."""

    def _target(self, query: Json) -> str:
        start = {} if self._next is None else {"from": self._next}
        return f"/v1/log?{urlencode(query | start)}&follow=true"

    def _parse(self, line: Json) -> list[Record]:
        return [record(line)] if "index" in line else []


def apply(group: Group, keys: dict[str, Any]) -> None:
    """Bring a copy of the keys up to date."""
    is_all, items = group
    if is_all:
        keys.clear()
    for changed in items:
        if changed.exists:
            keys[changed.key] = changed.value
        else:
            keys.pop(changed.key, None)
