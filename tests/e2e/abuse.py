"""Abuses the endpoints of a cluster while a victim uses it.

The targets come from `GET /openapi.json`, so a new endpoint or etcd method is covered by itself.
Uses only the standard library, so that the benchmark runs without a virtualenv.
"""

import base64
import contextlib
import functools
import http.client
import json
import resource
import selectors
import socket
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from cluster import (
    TIMEOUT_S,
    Node,
    eventually,
)
from limited import LimitedCluster

MEMORY_MAX_BYTES = 512 << 20
BODY_MAX_BYTES = 3 << 20
# The tokens of the attacker, the weakest first. None of them may administer the cluster.
RIGHTS = {
    "metrics": {"metrics": True},
    "read": {"read": ["evil/"]},
    "write": {"read": ["evil/"], "write": ["evil/"]},
    "read-all": {"read": [""]},
}
# The attacker's keys: a large value, and many keys with small ones.
LARGE, MANY, MANY_END = "evil/large", "evil/many/", "evil/many0"
GRPC, JSON = "application/grpc", "application/json"


def field(number: int, value: int | str | bytes) -> bytes:
    """One field of a protobuf message."""

    def varint(n: int) -> bytes:
        return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)

    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def grpc_message(message: bytes) -> bytes:
    return struct.pack(">BI", 0, len(message)) + message


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


# Valid requests that cause much work. Other endpoints get no body, and other methods an empty one.
PATH_VALUES = {"{key}": LARGE, "{lease}": "1000", "{id}": "evil-1", "{name}": "node9"}
QUERIES = {
    "GET /v1/kv": "prefix=evil/&limit=1000",
    "GET /v1/watch": "prefix=evil/&state=true",
    "GET /v1/log": "from=1&follow=true",
    "POST /v1/kv/{key}": "op=add",
}
FAILING_DELETE = [{"op": "delete", "prefix": MANY}, {"op": "update", "key": "evil/none"}]
BODIES = {
    "PUT /v1/kv/{key}": "v",
    "POST /write": '{"evil/a":1}',
    "POST /escribir": '{"evil/a":1}',
    "POST /replicar": '{"evil/a":1}',
    "POST /replicate": '{"evil/a":1}',
    "POST /v1/txn": json.dumps({"then": FAILING_DELETE}),
    "POST /v1/leases": '{"ttl":"1s"}',
}
EVIL_RANGE = field(1, "evil/") + field(2, "evil0")
JSON_RANGE = {"key": b64("evil/"), "range_end": b64("evil0")}
LOCK = field(1, "evil/lock"), {"name": b64("evil/lock")}
LEADER_KEY = field(1, field(2, "evil/lock/1")), {"leader": {"key": b64("evil/lock/1")}}
# In protobuf and in JSON.
MESSAGES = {
    "kv/range": (EVIL_RANGE, JSON_RANGE),
    "kv/put": (field(1, "evil/a"), {"key": b64("evil/a")}),
    "kv/deleterange": (field(1, "evil/a"), {"key": b64("evil/a")}),
    "kv/txn": (field(2, field(1, EVIL_RANGE)), {"success": [{"request_range": JSON_RANGE}]}),
    "watch": (field(1, EVIL_RANGE + field(3, 1)), {"create_request": JSON_RANGE}),
    "lease/grant": (field(1, 1), {"TTL": 1}),
    "lock/lock": LOCK,
    "lock/unlock": (field(1, "evil/lock/1"), {"key": b64("evil/lock/1")}),
    "election/campaign": LOCK,
    "election/leader": LOCK,
    "election/observe": LOCK,
    "election/proclaim": LEADER_KEY,
    "election/resign": LEADER_KEY,
}


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    body: bytes = b""
    content_type: str = JSON
    token: str = ""
    padding: str = ""

    def headers(self, length: int | None) -> list[tuple[str, str]]:
        headers = {
            "content-type": self.content_type,
            "content-length": str(len(self.body) if length is None else length),
            "authorization": self.token and f"Bearer {self.token}",
            "x-padding": self.padding,
        }
        return [(name, value) for name, value in headers.items() if value]

    def http1(self, length: int | None = None) -> bytes:
        """The request. With `length`, it announces a body of that size."""
        lines = [f"{self.method} {self.target} HTTP/1.1", "host: localhost"]
        lines += [f"{name}: {value}" for name, value in self.headers(length)]
        return "\r\n".join([*lines, "", ""]).encode() + self.body

    def http2(self, count: int, window: int, length: int | None = None, reset=False) -> bytes:
        """A connection with `count` copies, whose responses may take `window` bytes each."""

        def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
            return struct.pack(">IBBI", len(payload), kind, flags, stream)[1:] + payload

        pseudo = {":method": self.method, ":scheme": "http", ":authority": "localhost"}
        fields = [*pseudo.items(), (":path", self.target), *self.headers(length)]
        # HPACK literals, all shorter than 127 bytes.
        head = b"".join(b"\0%c%s%c%s" % (len(n), n.encode(), len(v), v.encode()) for n, v in fields)
        frames = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            frame(4, 0, 0, struct.pack(">HI", 4, window)),
        ]
        frames.append(frame(8, 0, 0, struct.pack(">I", 2**30)))
        for stream in range(1, 2 * count, 2):
            frames += [frame(1, 4, stream, head), frame(0, length is None, stream, self.body)]
            if reset and stream > 200:
                frames.append(frame(3, 0, stream - 200, struct.pack(">I", 8)))
        return b"".join(frames)


@dataclass(frozen=True)
class Target:
    """An endpoint, or a method of etcd's API in JSON and in gRPC."""

    name: str
    http1: Request
    http2: Request

    def with_token(self, token: str) -> "Target":
        return Target(self.name, replace(self.http1, token=token), replace(self.http2, token=token))


def find_targets(node: Node) -> list[Target]:
    document = json.loads(node.request("/openapi.json")[1])
    targets = []
    calls = ["auth/authenticate", *document["components"]["schemas"]["EtcdCall"]["enum"]]
    for call in calls:
        message, as_json = MESSAGES.get(call, (b"", {}))
        request = Request("POST", f"/v3/{call}", json.dumps(as_json).encode())
        as_grpc = replace(request, body=grpc_message(message), content_type=GRPC)
        targets.append(Target(f"etcd {call}", request, as_grpc))
    for path, methods in document["paths"].items():
        for method in map(str.upper, [] if path.startswith("/v3/") else methods):
            name, target = f"{method} {path}", path
            for placeholder, value in PATH_VALUES.items():
                # Writes must leave the large value to the reads.
                value = "evil/a" if value == LARGE and method != "GET" else value
                target = target.replace(placeholder, value)
            target += f"?{QUERIES[name]}" if name in QUERIES else ""
            request = Request(method, target, BODIES.get(name, "").encode())
            targets.append(Target(name, request, request))
    return targets


# What a connection sends, and whether it reads.
Script = tuple[bytes, bool]


def never_send(target: Target) -> list[Script]:
    """Announces a large body, and sends nothing or a part of it."""
    silent, partial = replace(target.http2, body=b""), replace(target.http1, body=b" " * 1_000_000)
    return (
        [(silent.http2(5000, 65535, BODY_MAX_BYTES), True)] * 4
        + [(partial.http1(BODY_MAX_BYTES), True)] * 150
        + [(target.http1.http1()[:20], True)] * 150
    )


def never_read(target: Target) -> list[Script]:
    return [(target.http2.http2(5000, 0), False)] * 4 + [(target.http1.http1() * 200, False)] * 150


def flood(target: Target) -> list[Script]:
    """Sends requests without waiting for responses, and cancels some."""
    streams = [target.http2.http2(10_000, 2**30, reset=reset) for reset in (False, True)]
    return [(it, True) for it in streams] * 2 + [(target.http1.http1() * 1000, True)] * 64


@functools.cache
def large_bodies() -> list[tuple[bytes, str]]:
    """With their content types. Some are valid for a write, and some are hard to parse."""
    size = BODY_MAX_BYTES - 1000
    value = "v" * (size // 2 - 1000)
    operations = [{"op": "get", "key": LARGE}] * 4000
    bodies = [
        value,
        json.dumps({"evil/a": value}),
        json.dumps({"key": "evil/a", "value": value}) + "\n",
        json.dumps({"key": b64("evil/a"), "value": b64(value)}),
        json.dumps({"evil/a": [0] * (size // 6)}),
        json.dumps({f"evil/{n}": 0 for n in range(size // 20)}),
        json.dumps({"then": operations}),
        json.dumps({"success": [{}] * (size // 4)}),
        "[" * size,
        "{}\n" * (size // 3),
    ]
    messages = [
        field(1, "evil/a") + field(2, value),
        field(2, field(1, EVIL_RANGE)) * 4000,
        field(2, b"") * (size // 2),
        field(1, b"") * (size // 2),
    ]
    as_json = [(body.encode(), JSON) for body in bodies]
    return as_json + [(grpc_message(message), GRPC) for message in messages]


def largest_input(target: Target) -> list[Script]:
    request, path = target.http1, target.http1.target.partition("?")[0]
    requests = [replace(request, body=body, content_type=kind) for body, kind in large_bodies()]
    requests += [
        replace(request, target=path + "?" + "&".join(map(str, range(10_000)))),
        replace(request, target=path + "/x" * 30_000),
        replace(request, padding="x" * 60_000),
    ]
    return [(request.http1() * 2, True) for request in requests] * 4


ABUSES: dict[str, Callable[[Target], list[Script]]] = {
    abuse.__name__: abuse for abuse in (never_send, never_read, flood, largest_input)
}


def attack(port: int, scripts: list[Script], duration_s: float) -> None:
    """Runs each script on a connection of its own, again whenever the node closes it."""
    selector, buffer = selectors.DefaultSelector(), bytearray(1 << 20)

    def connect(script: Script) -> None:
        connection = socket.socket()
        connection.setblocking(False)
        # No TIME_WAIT, which would use up the local ports.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.connect_ex(("127.0.0.1", port))
        events = selectors.EVENT_WRITE | (selectors.EVENT_READ if script[1] else 0)
        selector.register(connection, events, (script, memoryview(script[0])))

    def advance(key: selectors.SelectorKey, events: int) -> None:
        connection, (script, unsent) = key.fileobj, key.data
        if events & key.events & selectors.EVENT_READ and not connection.recv_into(buffer):
            raise ConnectionResetError
        if events & key.events & selectors.EVENT_WRITE:
            unsent = unsent[connection.send(unsent[: 1 << 18]) :]
            wanted = key.events if unsent else key.events & selectors.EVENT_READ
            if wanted:
                selector.modify(connection, wanted, (script, unsent))
            else:
                silent.append(selector.unregister(connection).fileobj)

    silent: list[socket.socket] = []
    for script in scripts:
        connect(script)
    deadline = time.monotonic() + duration_s
    while (remaining_s := deadline - time.monotonic()) > 0:
        for key, events in selector.select(remaining_s):
            try:
                advance(key, events)
            except BlockingIOError:
                continue
            except OSError:
                selector.unregister(key.fileobj).fileobj.close()
                connect(key.data[0])
    for connection in [*silent, *(key.fileobj for key in selector.get_map().values())]:
        connection.close()
    selector.close()


class Arena(LimitedCluster):
    """Three nodes with the tokens and the attacker's keys."""

    def __init__(self, directory: Path) -> None:
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
        super().__init__(directory, MEMORY_MAX_BYTES)

    def prepare(self) -> None:
        self.victim_token = self._create_token("app", {"read": ["app/"], "write": ["app/"]})
        self.tokens = [self._create_token(f"evil-{name}", it) for name, it in RIGHTS.items()]
        # The start of the log is then only on disk, and the history has large values.
        for _ in range(30):
            self.call("PUT", f"/v1/kv/{LARGE}", b"\1" * 1_000_000)
        for batch in range(25):
            self.call("POST", "/write", {f"{MANY}{batch}/{n}": "" for n in range(4000)})

    def _create_token(self, name: str, rights: dict) -> str:
        return self.call("POST", "/v1/tokens", {"name": name, **rights})["token"]

    def weakest_token(self, target: Target) -> str:
        """The first token that the target accepts; the last one if it needs an administrator."""
        for token in self.tokens:
            with socket.create_connection(("127.0.0.1", self.nodes[0].port), TIMEOUT_S) as probe:
                probe.sendall(target.with_token(token).http1.http1())
                probe.settimeout(1)
                # A lock is not answered while others hold it.
                with contextlib.suppress(TimeoutError):
                    if probe.recv(12).endswith(b"403"):
                        continue
                return token
        return self.tokens[-1]

    def scripts(self, target: Target, abuse: str) -> list[Script]:
        """The abuse without a token, and at the same time with the weakest one."""
        with_token = target.with_token(self.weakest_token(target))
        return ABUSES[abuse](target) + ABUSES[abuse](with_token)


class Client:
    """A well-behaved client on one connection. It retries what may be retried."""

    def __init__(self, port: int, token: str) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        self.headers = {"Authorization": f"Bearer {token}"}
        self.retries = 0

    def open(self, method: str, path: str, body=None, headers=()) -> http.client.HTTPResponse:
        def attempt() -> http.client.HTTPResponse | None:
            try:
                self.connection.request(method, path, body, {**self.headers, **dict(headers)})
                response = self.connection.getresponse()
                if response.status == 200:
                    return response
                text = response.read()
                assert response.status in (503, 504), f"{method} {path}: {text!r}"
            except (OSError, http.client.HTTPException):
                self.connection.close()
            self.retries += 1
            return None

        return eventually(f"the victim's {method} {path}", attempt)

    def call(self, method: str, path: str, body=None, headers=()):
        return json.loads(self.open(method, path, body, headers).read())


class Victim:
    """Holds a lock, counts up a key, reads it and watches it, until the end of a `with` block."""

    def __init__(self, port: int, token: str, key: str) -> None:
        self.client, self._watcher = Client(port, token), Client(port, token)
        self.key, self.count, self._watched = key, 0, 0
        self.latencies_s: list[float] = []
        self._lease = self.client.call("POST", "/v1/leases", '{"ttl":"10s"}')["lease"]
        self._lock = self._acquire_lock()
        self._next_index = self.client.call("PUT", f"/v1/kv/{key}", "0")["index"] + 1
        self._failure: BaseException | None = None
        self._is_done = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(step,), daemon=True)
            for step in (self._write_and_read, self._watch)
        ]

    def __enter__(self) -> "Victim":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._is_done.set()
        self._threads[0].join(TIMEOUT_S)
        if failure is None:
            self.check()
            eventually("the watch is complete", lambda: self._watched == self.count or self.check())
            assert self._acquire_lock() == self._lock, "the victim has lost its lock"
            self.client.call("DELETE", f"/v1/leases/{self._lease}")
            # Ends the watch.
            self.client.call("DELETE", f"/v1/kv/{self.key}")
            self._threads[1].join(TIMEOUT_S)

    def check(self) -> None:
        if self._failure:
            raise self._failure

    def _acquire_lock(self) -> int:
        path = f"/v1/locks/{self.key}-lock?lease={self._lease}"
        return self.client.call("POST", path)["token"]

    def _run(self, step: Callable[[], bool]) -> None:
        try:
            while step():
                pass
        except Exception as failure:
            self._failure = failure

    def _timed(self, *request):
        started = time.monotonic()
        response = self.client.call(*request)
        self.latencies_s.append(time.monotonic() - started)
        return response

    def _write_and_read(self) -> bool:
        headers = {"Idempotency-Key": f"{self._lease}-{self.count}"}
        written = self._timed("POST", f"/v1/kv/{self.key}?op=add", "1", headers)["value"]
        self.count += 1
        read = self._timed("GET", f"/v1/kv/{self.key}")
        assert written == read == self.count, f"write {self.count} gave {written}, read {read}"
        self._timed("POST", f"/v1/leases/{self._lease}/keepalive")
        return not self._is_done.wait(0.005)

    def _watch(self) -> bool:
        """Resumes after a broken connection or a retryable error."""
        response = self._watcher.open("GET", f"/v1/watch?key={self.key}&from={self._next_index}")
        with contextlib.suppress(OSError, http.client.HTTPException):
            for line in map(json.loads, response):
                if "error" in line:
                    assert line["error"] in ("not_ready", "overloaded"), (
                        f"the watch has ended: {line}"
                    )
                    break
                self._next_index = line.get("index", self._next_index - 1) + 1
                for change in line.get("changes", []):
                    if change["op"] == "delete":
                        return False
                    self._watched += 1
                    assert int(change["value"]) == self._watched, f"the watch has a gap: {line}"
        self._watcher.connection.close()
        return True
