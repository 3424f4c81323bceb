"""The `asyncio` client. Its methods mirror those of `Client`."""

import asyncio
import contextlib
import copy
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import httpx

from . import _http
from ._cluster import Cluster, Page, Reply, Request, Steps, log_query, value_or_default
from ._errors import Conflict, Error
from ._http import Options, Token
from ._sessions import Blocks, Draft, Feed, Lease, Lock, Log, Watch, apply
from ._values import At, Change, Item, Receipt, Record, Value, Version

T = TypeVar("T")
L = TypeVar("L", bound=Lease)


def connect_async(
    urls: str | list[str] | None = None,
    timeout: float = 10.0,
    *,
    token: Token | None = None,
    ca_file: str | None = None,
) -> "AsyncClient":
    """Return a client for `async with`. The arguments are those of `connect`."""
    return AsyncClient(*_http.prepare(urls, timeout, token, ca_file))


class AsyncClient:
    """The keys of a cluster. Tasks can share a client."""

    def __init__(self, cluster: Cluster, options: Options) -> None:
        self._cluster = cluster
        self._http = httpx.AsyncClient(**options)

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections."""
        await self._http.aclose()

    async def get(
        self, key: str, default: Any = None, *, stale: bool = False, at: At | None = None
    ) -> Any:
        """Return the value of a key, or the default."""
        return value_or_default(await self.item(key, stale=stale, at=at), default)

    async def item(self, key: str, *, stale: bool = False, at: At | None = None) -> Item:
        """Return a key with the index of its last change."""
        return (await self._run(self._cluster.read(key, at, stale)))[0]

    async def put(
        self,
        key: str,
        value: Value,
        *,
        ttl: float | None = None,
        lease: Lease | None = None,
        if_index: int | None = None,
    ) -> Receipt:
        """Set a key, and return the receipt."""
        lease_id = lease.id if lease else None
        return await self._run(self._cluster.put(key, value, ttl, if_index, lease_id))

    async def delete(self, key: str) -> bool:
        """Delete a key. Return whether there was one."""
        return await self._run(self._cluster.delete(key))

    async def delete_prefix(self, prefix: str) -> int:
        """Delete all keys with a prefix, atomically. Return how many there were."""
        return await self._run(self._cluster.delete_prefix(prefix))

    async def add(self, key: str, amount: int = 1) -> int:
        """Add to an integer, and return the new one."""
        return await self._run(self._cluster.add(key, amount))

    async def cancel(self, write: str) -> bool:
        """Make sure that a write does not happen later. Return whether it has changed nothing."""
        return await self._run(self._cluster.cancel(write))

    async def keys(
        self, prefix: str = "", *, stale: bool = False, at: At | None = None
    ) -> AsyncIterator[str]:
        """Return all keys with a prefix, in order."""
        page = partial(self._cluster.items, prefix, stale=stale, at=at, keys_only=True)
        async for found in self._pages(page):
            yield found.key

    async def items(
        self, prefix: str = "", *, stale: bool = False, at: At | None = None
    ) -> AsyncIterator[tuple[str, Any]]:
        """Return all keys with a prefix and their values at one index, in order."""
        async for found in self._pages(partial(self._cluster.items, prefix, stale=stale, at=at)):
            yield found.key, found.value

    def history(self, key: str) -> AsyncIterator[Version]:
        """Return the changes of a key that the nodes still keep, the newest first."""
        return self._pages(partial(self._cluster.history, key))

    async def watch(
        self, prefix: str = "", *, from_index: int | None = None
    ) -> AsyncIterator[Item]:
        """Return the current keys with a prefix, then each change, forever.

        With `from_index`, return only the changes from this index on.
        """
        async for _, items in self._follow(Watch(self._cluster, prefix, from_index)):
            for changed in items:
                yield changed

    def log(self, prefix: str = "", *, from_index: int | None = None) -> AsyncIterator[Record]:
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
    ) -> AsyncIterator[Record]:
        """Return the records so far, the oldest first. With a prefix, only those that have it."""
        return self._pages(partial(self._cluster.records, log_query(prefix, author, since, until)))

    def with_message(self, message: str) -> "AsyncClient":
        """Return a client whose writes have this reason. Closing either client closes both."""
        client = copy.copy(self)
        client._cluster = self._cluster.with_message(message)
        return client

    async def plan_undo(self, index: int) -> tuple[Change, ...]:
        """Return what `undo` would change, and change nothing."""
        return await self._run(self._cluster.plan_undo(index))

    async def undo(self, index: int) -> Receipt:
        """Revert the write with this index. `Conflict` if one of its keys has changed since."""
        return await self._run(self._cluster.undo(index))

    async def mirror(self, prefix: str = "") -> AsyncIterator[dict[str, Any]]:
        """Return all keys with a prefix and their values, now and after each write, forever."""
        keys: dict[str, Any] = {}
        async for group in self._follow(Watch(self._cluster, prefix, restarts=True)):
            apply(group, keys)
            yield keys.copy()

    def lease(self, ttl: float = 10.0) -> contextlib.AbstractAsyncContextManager[Lease]:
        """Keep a lease alive during an `async with` block, and revoke it at the end.

        If this program dies, the lease expires after `ttl` seconds.
        """
        return self._hold(partial(Lease, self._cluster, ttl))

    def lock(
        self, name: str, *, ttl: float = 10.0, wait: float | None = None
    ) -> contextlib.AbstractAsyncContextManager[Lock]:
        """Let only one client or task at a time into an `async with` block."""
        block = partial(self._hold, partial(Lock, self._cluster, name, ttl, wait))
        return AsyncLockBlocks(block, asyncio.current_task)

    @contextlib.asynccontextmanager
    async def _hold(self, create: Callable[[], L]) -> AsyncIterator[L]:
        lease = create()
        try:
            await self._run(lease._take())
            keep_alive = asyncio.create_task(self._run(lease._keep()))
            try:
                yield lease
            finally:
                keep_alive.cancel()
        except BaseException as error:
            # A task that is cancelled must end soon. The lease expires anyway.
            limit = 1 if isinstance(error, asyncio.CancelledError) else None
            with contextlib.suppress(Error, asyncio.TimeoutError):
                await asyncio.wait_for(self._run(lease._leave()), limit)
            raise
        await self._run(lease._leave())

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator["AsyncTransaction"]:
        """Commit all writes of an `async with` block at its end, or none."""
        transaction = AsyncTransaction(self)
        yield transaction
        await self._run(transaction._commit())

    async def transact(self, change: Callable[["AsyncTransaction"], Awaitable[T]]) -> T:
        """Call `change` with a transaction, again after each conflict, and return its result."""
        deadline = time.monotonic() + self._cluster.timeout
        while True:
            try:
                async with self.transaction() as transaction:
                    return await change(transaction)
            except Conflict:
                if time.monotonic() >= deadline:
                    raise
            await asyncio.sleep(random.uniform(0, 0.05))

    async def _pages(self, page: Callable[[Any], Steps[Page[T]]]) -> AsyncIterator[T]:
        cursor = None
        while True:
            items, cursor = await self._run(page(cursor))
            for found in items:
                yield found
            if cursor is None:
                return

    async def _follow(self, feed: Feed[T]) -> AsyncIterator[T]:
        while True:
            request = await self._run(feed.open())
            reply = Reply(why="the node closed the stream")
            try:
                async with self._http.stream(**_http.arguments(request)) as response:
                    if _http.is_stream(response):
                        feed.opened(response.headers)
                        async for chunk in response.aiter_raw():
                            for group in feed.read(chunk):
                                yield group
                    else:
                        await response.aread()
                        reply = _http.reply(response)
            except httpx.HTTPError as error:
                reply = _http.no_reply(error)
            feed.ended(reply)

    async def _run(self, steps: Steps[T]) -> T:
        try:
            request = next(steps)
            while True:
                await asyncio.sleep(request.delay)
                request = steps.send(await self._send(request))
        except StopIteration as end:
            result: T = end.value
            return result

    async def _send(self, request: Request) -> Reply:
        try:
            return _http.reply(await self._http.request(**_http.arguments(request)))
        except httpx.HTTPError as error:
            return _http.no_reply(error)


class AsyncLockBlocks(Blocks[contextlib.AbstractAsyncContextManager[Lock]]):
    """A lock for any number of `async with` blocks."""

    async def __aenter__(self) -> Lock:
        block = self._begin()
        lock = await block.__aenter__()
        self._add(block)
        return lock

    async def __aexit__(self, *error: Any) -> bool | None:
        return await self._end().__aexit__(*error)


class AsyncTransaction(Draft):
    """Reads and writes that take effect atomically."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__(client._cluster)
        self._client = client

    async def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or the default."""
        return value_or_default(await self._client._run(self._item(key)), default)
