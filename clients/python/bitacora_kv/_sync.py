"""The blocking client."""

import contextlib
import copy
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeVar

import httpx

from . import _http
from ._cluster import MISSING, Cluster, Page, Reply, Request, Steps, log_query, value_or_default
from ._errors import Conflict, Error
from ._http import Options, Token
from ._sessions import Blocks, Draft, Feed, Lease, Lock, Log, Watch, apply
from ._values import At, Change, Item, Receipt, Record, Value, Version

T = TypeVar("T")
L = TypeVar("L", bound=Lease)


def connect(
    urls: str | list[str] | None = None,
    timeout: float = 10.0,
    *,
    token: Token | None = None,
    ca_file: str | None = None,
) -> "Client":
    """Return a client for the nodes at `urls`.

    By default, these are the nodes in the variable BITACORA_URL, separated by commas, or those of
    `bitacora login`, or those of `bitacora up`. Each call takes at most about `timeout` seconds,
    except waiting for a lock.

    A secure cluster needs a `token`, or a function that returns the current one, and `ca_file`, the
    file with its CA certificate. By default, they come from BITACORA_TOKEN or the file that
    BITACORA_TOKEN_FILE names, and from BITACORA_CA_FILE, or else from `bitacora login`.
    """
    return Client(*_http.prepare(urls, timeout, token, ca_file))


class Client:
    """The keys of a cluster, much like a dictionary. Threads can share a client."""

    def __init__(self, cluster: Cluster, options: Options) -> None:
        self._cluster, self._options = cluster, options
        self._owner, self._connections = os.getpid(), httpx.Client(**options)

    @property
    def _http(self) -> httpx.Client:
        """The connections of this process. A forked process must not share those of its parent."""
        if self._owner != os.getpid():
            self._connections = httpx.Client(**self._options)
            self._owner = os.getpid()
        return self._connections

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections."""
        self._http.close()

    def __getitem__(self, key: str) -> Any:
        return self.get(key, MISSING)

    def __setitem__(self, key: str, value: Value) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: str) -> bool:
        return self.item(key).exists

    def __iter__(self) -> Iterator[str]:
        return self.keys()

    def get(
        self, key: str, default: Any = None, *, stale: bool = False, at: At | None = None
    ) -> Any:
        """Return the value of a key, or the default.

        With `stale`, one node responds from its own state, even without a leader. `at` reads an
        earlier state: after an index, at a `datetime`, or a `timedelta` ago.
        """
        return value_or_default(self.item(key, stale=stale, at=at), default)

    def item(self, key: str, *, stale: bool = False, at: At | None = None) -> Item:
        """Return a key with the index of its last change."""
        return (self._run(self._cluster.read(key, at, stale)))[0]

    def put(
        self,
        key: str,
        value: Value,
        *,
        ttl: float | None = None,
        lease: Lease | None = None,
        if_index: int | None = None,
    ) -> Receipt:
        """Set a key, and return the receipt.

        With `ttl`, the key expires after that many seconds unless overwritten. With `lease`, it is
        deleted when that ends. With `if_index`, the last change of the key must have this index
        (0: there must be no such key), else `Conflict`.
        """
        lease_id = lease.id if lease else None
        return self._run(self._cluster.put(key, value, ttl, if_index, lease_id))

    def delete(self, key: str) -> bool:
        """Delete a key. Return whether there was one."""
        return self._run(self._cluster.delete(key))

    def delete_prefix(self, prefix: str) -> int:
        """Delete all keys with a prefix, atomically. Return how many there were."""
        return self._run(self._cluster.delete_prefix(prefix))

    def add(self, key: str, amount: int = 1) -> int:
        """Add to an integer, and return the new one. A missing key counts as 0."""
        return self._run(self._cluster.add(key, amount))

    def cancel(self, write: str) -> bool:
        """Make sure that a write does not happen later. Return whether it has changed nothing.

        `write` comes from `Unknown.write`. The error is `Unknown` again if the cluster may have
        forgotten the write.
        """
        return self._run(self._cluster.cancel(write))

    def keys(self, prefix: str = "", *, stale: bool = False, at: At | None = None) -> Iterator[str]:
        """Return all keys with a prefix, in order."""
        page = partial(self._cluster.items, prefix, stale=stale, at=at, keys_only=True)
        return (found.key for found in self._pages(page))

    def items(
        self, prefix: str = "", *, stale: bool = False, at: At | None = None
    ) -> Iterator[tuple[str, Any]]:
        """Return all keys with a prefix and their values at one index, in order."""
        found = self._pages(partial(self._cluster.items, prefix, stale=stale, at=at))
        return ((item.key, item.value) for item in found)

    def history(self, key: str) -> Iterator[Version]:
        """Return the changes of a key that the nodes still keep, the newest first."""
        return self._pages(partial(self._cluster.history, key))

    def watch(self, prefix: str = "", *, from_index: int | None = None) -> Iterator[Item]:
        """Return the current keys with a prefix, then each change, forever.

        With `from_index`, return only the changes from this index on.
        """
        for _, items in self._follow(Watch(self._cluster, prefix, from_index)):
            yield from items

    def log(self, prefix: str = "", *, from_index: int | None = None) -> Iterator[Record]:
        """Return whole records with changes of a prefix, and bookmarks, forever.

        They begin at `from_index`, or else with the oldest record. A consumer stores the index of
        each together with its effect, and continues after it.
        """
        return self._follow(Log(self._cluster, prefix, from_index))

    def records(
        self,
        prefix: str = "",
        *,
        author: str | None = None,
        since: At | None = None,
        until: At | None = None,
    ) -> Iterator[Record]:
        """Return the records so far, the oldest first. With a prefix, only those that have it."""
        return self._pages(partial(self._cluster.records, log_query(prefix, author, since, until)))

    def with_message(self, message: str) -> "Client":
        """Return a client whose writes have this reason. Closing either client closes both."""
        client = copy.copy(self)
        client._cluster = self._cluster.with_message(message)
        return client

    def plan_undo(self, index: int) -> tuple[Change, ...]:
        """Return what `undo` would change, and change nothing."""
        return self._run(self._cluster.plan_undo(index))

    def undo(self, index: int) -> Receipt:
        """Revert the write with this index. `Conflict` if one of its keys has changed since."""
        return self._run(self._cluster.undo(index))

    def mirror(self, prefix: str = "") -> Iterator[dict[str, Any]]:
        """Return all keys with a prefix and their values, now and after each write, forever."""
        keys: dict[str, Any] = {}
        for group in self._follow(Watch(self._cluster, prefix, restarts=True)):
            apply(group, keys)
            yield keys.copy()

    def lease(self, ttl: float = 10.0) -> contextlib.AbstractContextManager[Lease]:
        """Keep a lease alive during a `with` block, and revoke it at the end.

        If this program dies, the lease expires after `ttl` seconds.
        """
        return self._hold(partial(Lease, self._cluster, ttl))

    def lock(
        self, name: str, *, ttl: float = 10.0, wait: float | None = None
    ) -> contextlib.AbstractContextManager[Lock]:
        """Let only one client or thread at a time into a `with` block.

        `wait` is how many seconds to wait for others; then the error is `Conflict`. If this program
        dies, the lock expires after `ttl` seconds.
        """
        block = partial(self._hold, partial(Lock, self._cluster, name, ttl, wait))
        return LockBlocks(block, threading.get_ident)

    @contextlib.contextmanager
    def _hold(self, create: Callable[[], L]) -> Iterator[L]:
        lease, done = create(), threading.Event()
        keep_alive = threading.Thread(target=self._keep, args=(lease, done), daemon=True)
        try:
            self._run(lease._take())
            keep_alive.start()
            yield lease
        except BaseException:
            done.set()
            with contextlib.suppress(Error):
                self._run(lease._leave())
            raise
        done.set()
        self._run(lease._leave())

    @contextlib.contextmanager
    def transaction(self) -> Iterator["Transaction"]:
        """Commit all writes of a `with` block at its end, or none.

        If another client has changed a key that the block has read, the error is `Conflict`.
        """
        transaction = Transaction(self)
        yield transaction
        self._run(transaction._commit())

    def transact(self, change: Callable[["Transaction"], T]) -> T:
        """Call `change` with a transaction, again after each conflict, and return its result."""
        deadline = time.monotonic() + self._cluster.timeout
        while True:
            try:
                with self.transaction() as transaction:
                    return change(transaction)
            except Conflict:
                if time.monotonic() >= deadline:
                    raise
            time.sleep(random.uniform(0, 0.05))

    def _pages(self, page: Callable[[Any], Steps[Page[T]]]) -> Iterator[T]:
        cursor = None
        while True:
            items, cursor = self._run(page(cursor))
            yield from items
            if cursor is None:
                return

    def _follow(self, feed: Feed[T]) -> Iterator[T]:
        while True:
            request = self._run(feed.open())
            reply = Reply(why="the node closed the stream")
            try:
                with self._http.stream(**_http.arguments(request)) as response:
                    if _http.is_stream(response):
                        feed.opened(response.headers)
                        for chunk in response.iter_raw():
                            yield from feed.read(chunk)
                    else:
                        response.read()
                        reply = _http.reply(response)
            except httpx.HTTPError as error:
                reply = _http.no_reply(error)
            feed.ended(reply)

    def _keep(self, lease: Lease, done: threading.Event) -> None:
        steps = lease._keep()
        with contextlib.suppress(StopIteration):
            request = next(steps)
            while not done.wait(request.delay):
                request = steps.send(self._send(request))

    def _run(self, steps: Steps[T]) -> T:
        try:
            request = next(steps)
            while True:
                time.sleep(request.delay)
                request = steps.send(self._send(request))
        except StopIteration as end:
            result: T = end.value
            return result

    def _send(self, request: Request) -> Reply:
        try:
            return _http.reply(self._http.request(**_http.arguments(request)))
        except httpx.HTTPError as error:
            return _http.no_reply(error)


class LockBlocks(Blocks[contextlib.AbstractContextManager[Lock]]):
    """A lock for any number of `with` blocks."""

    def __enter__(self) -> Lock:
        block = self._begin()
        lock = block.__enter__()
        self._add(block)
        return lock

    def __exit__(self, *error: Any) -> bool | None:
        return self._end().__exit__(*error)


class Transaction(Draft):
    """Reads and writes that take effect atomically."""

    def __init__(self, client: Client) -> None:
        super().__init__(client._cluster)
        self._client = client

    def __getitem__(self, key: str) -> Any:
        return self.get(key, MISSING)

    def __contains__(self, key: str) -> bool:
        return self._client._run(self._item(key)).exists

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or the default."""
        return value_or_default(self._client._run(self._item(key)), default)
