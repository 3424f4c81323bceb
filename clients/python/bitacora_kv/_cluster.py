"""The sans-I/O protocol layer: builds requests and interprets responses.

An operation is a generator: it yields requests, is sent the replies, and returns the result.
`_sync` and `_async` send the requests.
"""

import copy
import itertools
import json
import operator
import random
import re
import time
import uuid
from collections.abc import Generator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

from ._errors import Conflict, Error, NotAllowed, NotApplied, Unknown
from ._values import (
    At,
    Change,
    Item,
    Json,
    Receipt,
    Record,
    Value,
    Version,
    change,
    encode,
    item,
    key_bytes,
    key_fields,
    moment,
    prefix_fields,
    put,
    read_query,
    receipt,
    record,
    version,
)

LOCAL = ["http://127.0.0.1:5000", "http://127.0.0.1:5001", "http://127.0.0.1:5002"]
"""The nodes that `bitacora up` starts."""
PATIENCE = 0.5
"""Timeout of the first attempt in seconds, before failing over. It grows if the cluster is slow,
because each retried write adds load."""
TIMEOUT_HALF_LIFE_SECS = 30.0
"""Half-life of an increased attempt timeout."""
BACKOFF_SECS = 0.1
"""Initial backoff after all nodes have been tried. Doubles up to `BACKOFF_MAX_SECS`."""
BACKOFF_MAX_SECS = 1.0
ERROR_TYPES = {
    "unauthenticated": NotAllowed,
    "permission_denied": NotAllowed,
    "precondition_failed": Conflict,
    "undo_refused": Conflict,
}
"""Subclasses of `NotApplied`, by error code."""
SETTLING_STATUSES = (404, 409, 412, 422)
"""An error with one of these holds for all attempts of a write, because it comes from the log."""
EVICTED = "idempotency_key_evicted"
"""The error code if the cluster may have forgotten an earlier attempt."""
AGE_HEADER = "Bitacora-Write-Age-Ms"
WRITE_PATH = re.compile(r"/v1/writes/[0-9a-f]{32}\.(?P<unix_ms>[0-9]+)")
PAGE_SIZE = 1000
"""Keys per response."""
MESSAGE_MAX_BYTES = 255
CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")
MISSING: Any = object()

T = TypeVar("T")


@dataclass(frozen=True)
class Request:
    """An HTTP request to one node."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | None
    timeout: float
    """Inactivity timeout in seconds."""
    delay: float
    """How many seconds to wait before sending it."""


@dataclass(frozen=True)
class Reply:
    """A node's response, or why there is none."""

    status: int = 0
    body: bytes = b""
    is_from_node: bool = False
    """It has a header that only bitacora sends."""
    why: str = ""
    was_sent: bool = True
    """The node may have received the request."""
    page: Json | None = None
    """Of a page of the log: `index`, `next_index` and `has_more`."""

    def document(self) -> Json | None:
        """Return the JSON object of a node. A proxy or another program gives None."""
        try:
            if self.page is not None:
                return self.page | {"lines": [json.loads(it) for it in self.body.splitlines()]}
            document = json.loads(self.body)
        except (ValueError, RecursionError):
            return None
        if not isinstance(document, dict):
            return None
        # A node that belongs to no cluster yet sends no header.
        is_error = str(document.get("type")).startswith("urn:bitacora:error:")
        return document if self.is_from_node or is_error else None

    def reason(self) -> str:
        """Describe why the request failed."""
        document = self.document() or {}
        foreign = f"the response {self.status} is not from bitacora: {self.body[:80]!r}"
        # If the outcome is unknown, `detail` explains how to retry, which the client does itself.
        text = "title" if document.get("outcome") == "unknown" else "detail"
        return self.why or str(document.get(text, foreign))


def boot_time() -> float:
    """Return monotonic seconds, including time suspended if the platform supports it."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


class WritePath(str):
    """The path of a write. Its id ends with the time at which it began, for other processes."""

    started: float
    """The same time by `boot_time`, which nobody can set back."""

    @classmethod
    def begin(cls) -> "WritePath":
        """Return the path of a new write."""
        path = cls(f"/v1/writes/{uuid.uuid4().hex}.{int(time.time() * 1000)}")
        path.started = boot_time()
        return path


def write_age_ms(write: str, delay: float = 0.0) -> int | None:
    """Return how old a write is in `delay` seconds. None if no clock can say."""
    ages = []
    if found := WRITE_PATH.fullmatch(write):
        ages.append(time.time() - int(found["unix_ms"]) / 1000)
    if isinstance(write, WritePath):
        ages.append(boot_time() - write.started)
    age = max(ages, default=-1.0)
    return None if age < 0 else int((age + delay) * 1000)


Steps: TypeAlias = Generator[Request, Reply, T]
Page: TypeAlias = tuple[list[T], Any]
"""Some elements, and where the next page begins. None: there is no next page."""


class Cluster:
    """The nodes of a cluster, and the operations on them."""

    def __init__(self, urls: list[str], timeout: float) -> None:
        self.urls = urls
        self.timeout = timeout
        self._message: str | None = None
        self._first = random.randrange(len(urls))
        self._attempt_timeout, self._adapted_at = PATIENCE, 0.0

    @property
    def url(self) -> str:
        """The node that is tried first: the last one that has served a request."""
        return self.urls[self._first]

    def with_message(self, message: str) -> "Cluster":
        """Return a copy whose writes have this message."""
        if len(message.encode()) > MESSAGE_MAX_BYTES or CONTROL_CHARACTER.search(message):
            raise ValueError(f"a message is one line of at most {MESSAGE_MAX_BYTES} bytes in UTF-8")
        cluster = copy.copy(self)
        cluster._message = message.strip()
        return cluster

    def skip(self, url: str) -> None:
        """Try another node first from now on."""
        if url == self.url:
            self._first = (self._first + 1) % len(self.urls)

    def _adapt_timeout(self, latency: float) -> float:
        """Adapt the attempt timeout to a latency in seconds, and return it."""
        now = time.monotonic()
        decayed = self._attempt_timeout * 0.5 ** ((now - self._adapted_at) / TIMEOUT_HALF_LIFE_SECS)
        # If a node hangs, there must be time to try the others.
        needed = min(2 * latency, self.timeout / len(self.urls))
        self._attempt_timeout, self._adapted_at = max(PATIENCE, decayed, needed), now
        return self._attempt_timeout

    def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, Any] | None = None,
        body: bytes | None = None,
        *,
        headers: Mapping[str, str] | None = None,
        is_write: bool = False,
        cancels: str | None = None,
        attempt_timeout: float | None = None,
        delay: float = 0.0,
    ) -> Steps[Json]:
        """Try each node in turn until one serves the request.

        All attempts of a write have the same `Idempotency-Key`, so it is applied only once.
        `cancels` is the path of the write that the request cancels.
        """
        deadline = time.monotonic() + delay + self.timeout
        write = cancels or WritePath.begin()
        headers = dict(headers or {})
        if is_write:
            headers["Idempotency-Key"] = write.rpartition("/")[2]
        if self._message and method != "GET":
            headers["Bitacora-Message"] = self._message
        is_adaptive, attempt_timeout = (
            attempt_timeout is None,
            attempt_timeout or self._adapt_timeout(0),
        )
        failures: dict[str, str] = {}
        retry_at: dict[str, float] = {}  # When to retry each node.
        may_be_applied, was_reached, backoff = False, False, BACKOFF_SECS
        for attempt in itertools.count(1):
            remaining = deadline - time.monotonic() - delay
            if failures and remaining < BACKOFF_SECS:
                break
            url, wait = self.url, min(attempt_timeout, max(remaining, BACKOFF_SECS), 60)
            # The node gets less time than the client waits, so that its response can arrive.
            limits = {"timeout": f"{int(wait * 900)}ms"}
            target = f"{url}{path}?{urlencode({**(query or {}), **limits})}"
            started = time.monotonic() + delay
            age_ms = write_age_ms(write, delay) if may_be_applied or cancels else None
            if age_ms is not None:
                headers = headers | {AGE_HEADER: str(age_ms)}
            reply = yield Request(method, target, headers, body, wait, delay)
            now, response = time.monotonic(), reply.document()
            if response is not None and is_adaptive:
                self._adapt_timeout(now - started)
            if response is not None and 200 <= reply.status < 300:
                return response
            failures[url] = reply.reason()
            was_reached |= reply.was_sent
            if response is None:
                # A proxy may have sent the request on, unless it says that the request is wrong.
                is_refused = 400 <= reply.status < 500
                may_be_applied |= is_write and reply.was_sent and not is_refused
            elif is_write and response.get("outcome") == "applied":
                return dict(response["receipt"])
            elif response.get("code") == EVICTED:
                raise Unknown(str(response.get("detail")), write)
            else:
                outcome = response.get(
                    "outcome", "not_applied" if reply.status < 500 else "unknown"
                )
                may_be_applied |= is_write and outcome != "not_applied"
                is_decided = reply.status in SETTLING_STATUSES
                is_final = (reply.status < 500 and reply.status != 408) or reply.status == 507
                kind = ERROR_TYPES.get(str(response.get("code")), NotApplied)
                if is_decided or (is_final and not may_be_applied):
                    raise kind(str(response.get("detail")), str(response.get("code")))
                if kind is NotAllowed:
                    break  # An earlier attempt may have been applied, but the client cannot check.
            self.skip(url)
            if reply.was_sent and reply.status in (0, 408, 504):
                attempt_timeout *= 2
            problem = response or {}
            # An overloaded leader gets the request from whichever node is tried.
            throttled = self.urls if problem.get("code") == "overloaded" else [url]
            retry_at |= dict.fromkeys(throttled, now + problem.get("retry_after_ms", 0) / 1000)
            delay = max(0.0, retry_at.get(self.url, 0.0) - now)
            if attempt % len(self.urls) == 0:
                delay, backoff = max(delay, backoff), min(backoff * 2, BACKOFF_MAX_SECS)
            delay *= random.uniform(1, 1.5)  # Jitter, to avoid a thundering herd.
        reasons = "".join(f"\n- {url}: {why}" for url, why in failures.items())
        late = f"within {self.timeout:g} s"
        if not may_be_applied:
            result = ", so nothing was changed" if is_write else ""
            advice = "Check that a majority of the nodes runs and that the URLs are right"
            if self.urls == LOCAL and not was_reached:
                advice = "Start three nodes with `bitacora up`"
            raise NotApplied(f"no node could serve the request {late}{result}. {advice}.{reasons}")
        raise Unknown(
            f"the write may have been applied, or may still be: no confirmation {late}. Before "
            f"you write it again, call kv.cancel({write!r}). If this returns True, the write was "
            f"not applied and never will be.{reasons}",
            write,
        )

    def _page(self, query: Json) -> Steps[Json]:
        response = yield from self.request("GET", "/v1/kv", query)
        if "items" not in response:
            raise Error(f"the response of {self.url} is not a page of keys; check that URL")
        return response

    def read(self, key: str, at: At | None = None, stale: bool = False) -> Steps[tuple[Item, int]]:
        """Read a key. Also return the index of what was read."""
        query = {"key": key_bytes(key)} | read_query(stale, at)
        response = yield from self._page(query)
        found = (
            item(response["items"][0]) if response["items"] else Item(key, None, 0, exists=False)
        )
        return found, response["index"]

    def items(
        self,
        prefix: str,
        cursor: tuple[str, At | None] | None,
        *,
        stale: bool,
        at: At | None,
        keys_only: bool = False,
    ) -> Steps[Page[Item]]:
        """Read some of the keys with a prefix. All pages have the index of the first."""
        start, at = cursor or ("", at)
        query = {"prefix": key_bytes(prefix), "limit": PAGE_SIZE, "cursor": start}
        query |= {"keys_only": str(keys_only).lower(), **read_query(stale, at)}
        response = yield from self._page(query)
        start, at = response["next_cursor"], response["index"]
        return [item(found) for found in response["items"]], None if start is None else (start, at)

    def history(self, key: str, before: int | None) -> Steps[Page[Version]]:
        """Read some of the changes of a key, the newest first."""
        query = {"limit": PAGE_SIZE} if before is None else {"limit": PAGE_SIZE, "before": before}
        response = yield from self.request("GET", f"/v1/history/{quote_key(key)}", query)
        return [version(it) for it in response["changes"]], response["next_before"]

    def records(self, query: Json, cursor: tuple[int, int] | None) -> Steps[Page[Record]]:
        """Read some of the records that `query` selects, up to the index of the first page."""
        query = query | {"limit": PAGE_SIZE, "consistency": "linearizable"}
        if cursor is not None:
            # As an age, `since` would move on, and skip records.
            query.pop("since", None)
            query["from"] = cursor[0]
        response = yield from self.request("GET", "/v1/log", query)
        last = response["index"] if cursor is None else cursor[1]
        records = [record(line) for line in response["lines"] if line["index"] <= last]
        has_more = response["has_more"] and response["next_index"] <= last
        return records, (response["next_index"], last) if has_more else None

    def commit(self, conditions: list[Json], operations: list[Json]) -> Steps[Json]:
        """Apply all operations if all conditions hold. Return the receipt."""
        transaction = json.dumps({"if": conditions, "then": operations}).encode()
        response = yield from self.request("POST", "/v1/txn", body=transaction, is_write=True)
        if not response["succeeded"]:
            keys = ", ".join(str(condition.get("key")) for condition in conditions)
            raise Conflict(
                f"another client has changed what this write depends on ({keys}), so nothing was "
                "written. Read again, then write again: kv.transact(function) does so for "
                f"{self.timeout:g} s"
            )
        return response

    def put(
        self, key: str, value: Value, ttl: float | None, if_index: int | None, lease: str | None
    ) -> Steps[Receipt]:
        """Set a key."""
        kind, data = encode(key, value)
        headers = {"Content-Type": kind} if kind else {}
        if if_index is not None:
            headers |= {"If-Match": str(if_index)} if if_index else {"If-None-Match": "*"}
        query = {} if ttl is None else {"ttl": milliseconds(ttl)}
        query |= {} if lease is None else {"lease": lease}
        path = f"/v1/kv/{quote_key(key)}"
        response = yield from self.request("PUT", path, query, data, headers=headers, is_write=True)
        return receipt(response)

    def delete(self, key: str) -> Steps[bool]:
        """Delete a key. Return whether there was one."""
        response = yield from self.commit([], [{"op": "delete", **key_fields(key)}])
        return bool(response["results"][0]["deleted"])

    def delete_prefix(self, prefix: str) -> Steps[int]:
        """Delete the keys with a prefix. Return how many there were."""
        if prefix == "":
            raise ValueError("the empty prefix matches all keys; for that: bitacora del --all")
        response = yield from self.commit([], [{"op": "delete", **prefix_fields(prefix)}])
        return int(response["results"][0]["deleted"])

    def add(self, key: str, amount: int) -> Steps[int]:
        """Add to a number. Return the new one."""
        add = {"op": "add", **key_fields(key), "amount": operator.index(amount)}
        # `add` keeps the content type, so that the number is read as one.
        create = {"if": [index_condition(key, 0)], "then": [put(key, 0)]}
        response = yield from self.commit([], [{"op": "txn", "txn": create}, add])
        return int(response["results"][1]["value"])

    def undo(self, index: int) -> Steps[Receipt]:
        """Revert one write."""
        path = f"/v1/log/{operator.index(index)}/undo"
        return receipt((yield from self.request("POST", path, is_write=True)))

    def plan_undo(self, index: int) -> Steps[tuple[Change, ...]]:
        """Return what an undo would change."""
        path = f"/v1/log/{operator.index(index)}/undo"
        response = yield from self.request("POST", path, {"dry_run": "true"})
        return tuple(change(it, 0) for it in response["changes"])

    def cancel(self, write: str) -> Steps[bool]:
        """Make sure that a write does not happen later. Return whether it has changed nothing."""
        if not re.fullmatch(r"/v1/writes/[^/?#\s]+", write):
            raise ValueError(f"expected the `write` of an error, like /v1/writes/ID, not {write!r}")
        try:
            response = yield from self.request("POST", f"{write}/cancel", cancels=write)
        except NotApplied as error:
            raise Unknown(f"the write may still have been applied: {error}", write) from error
        # Only now does the age include the time that the request was on its way.
        age_ms, certain_ms = write_age_ms(write), response.get("certain_within_ms")
        if certain_ms is not None and (age_ms is None or age_ms >= certain_ms):
            raise Unknown(
                "the write will not be applied from now on, but may have been applied more than "
                f"{certain_ms} ms ago: the cluster has forgotten older writes. Read its keys or "
                "the log to find out",
                write,
            )
        # A transaction is `applied` also if its conditions were false. Then it changed nothing.
        return response["state"] != "applied" or response.get("succeeded") is False


def log_query(prefix: str, author: str | None, since: At | None, until: At | None) -> Json:
    """Return the parameters that select records."""
    bounds = {
        name: moment(at) for name, at in [("since", since), ("until", until)] if at is not None
    }
    return {"prefix": key_bytes(prefix)} | bounds | ({} if author is None else {"author": author})


def value_or_default(found: Item, default: Any) -> Any:
    """Return the value of a key, or the default. Without a default, a missing key is an error."""
    if found.exists:
        return found.value
    if default is MISSING:
        raise KeyError(found.key)
    return default


def index_condition(key: str, index: int) -> Json:
    """Return the condition that the last change of a key has this index."""
    return {**key_fields(key), "modify_index": index}


def quote_key(key: str) -> str:
    """Encode a key so that it is one path segment, whatever it contains."""
    return quote(key_bytes(key), safe="").replace(".", "%2E")


def milliseconds(seconds: float) -> str:
    """Format a duration for the API."""
    return f"{int(seconds * 1000)}ms"
