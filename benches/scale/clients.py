"""Many clients: batches that fill the store, idle connections, streams, and leases.

Uses one thread, because several would not make Python faster.
"""

import re
import select
import socket
import struct
import time
from http.client import HTTPConnection

from systems import MeasurementError, http

# The node's default limits for the body of a request and for its number of operations.
BODY_MAX_BYTES, OPERATIONS_MAX = 1 << 20, 4096
BATCHES_IN_FLIGHT = 8
LEASES_IN_TXN = 1000
# Number of connections that are opened and used at the same time.
GROUP = 100
RESPONSE_TIMEOUT_S = 60
# A line of a log or a watch. A bookmark has other fields.
ENTRY = re.compile(rb'^\{"index":(\d+),"(?!staleness)', re.MULTILINE)


def fill(port, keys, value_size):
    """Sets each key once, with several requests in progress.

    `bitacora bench --keys` uses the same key names.
    """
    connections = [
        HTTPConnection("127.0.0.1", port, timeout=RESPONSE_TIMEOUT_S)
        for _ in range(BATCHES_IN_FLIGHT)
    ]
    waiting = []
    for number, body in enumerate(batches(keys, value_size)):
        if len(waiting) == BATCHES_IN_FLIGHT:
            expect_success(waiting.pop(0))
        connection = connections[number % BATCHES_IN_FLIGHT]
        connection.request("POST", "/v1/txn?timeout=60s", body, {"Prefer": "return=minimal"})
        waiting.append(connection)
    for connection in waiting:
        expect_success(connection)
    for connection in connections:
        connection.close()


def batches(keys, value_size):
    line = b'{"key":"bench-%08d","value":"' + b"x" * value_size + b'"}'
    size = min(OPERATIONS_MAX, BODY_MAX_BYTES // (len(line % 0) + 1))
    for first in range(0, keys, size):
        puts = [line % key for key in range(first, min(first + size, keys))]
        yield b'{"then":[%s]}' % b",".join(puts)


def grant_leases(port, count, first_s, last_s):
    """Grants leases that expire one after the other, each with one key."""
    for first in range(0, count, LEASES_IN_TXN):
        ops = []
        for number in range(first, min(first + LEASES_IN_TXN, count)):
            lease = f"{number + 1:016x}"
            ttl_ms = 1000 * first_s + 1000 * (last_s - first_s) * number // count
            ops.append({"op": "grant", "lease": lease, "ttl": f"{ttl_ms}ms"})
            ops.append({"op": "put", "key": f"worker-{number:08d}", "value": "", "lease": lease})
        http("POST", port, "/v1/txn", {"then": ops})


def expect_success(connection):
    response = connection.getresponse()
    text = response.read()
    if response.status not in (200, 204):
        raise MeasurementError(f"a batch failed with {response.status}: {text.decode()}")


class ClientGroup:
    """Many clients.

    They are opened in groups, and closed also after an error. A subclass defines how.
    """

    def __init__(self, port, count):
        try:
            for opened in range(0, count, GROUP):
                self.open(port, min(GROUP, count - opened))
        except BaseException:
            self.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class Connections(ClientGroup):
    """Idle connections. Each one stays open after one put."""

    def __init__(self, port, count):
        self.sockets = []
        super().__init__(port, count)

    def open(self, port, count):
        opened = [
            socket.create_connection(("127.0.0.1", port), timeout=RESPONSE_TIMEOUT_S)
            for _ in range(count)
        ]
        self.sockets += opened
        for connection in opened:
            connection.sendall(
                b"PUT /v1/kv/idle HTTP/1.1\r\nHost: node\r\nContent-Length: 256\r\n\r\n"
                + b"x" * 256
            )
        for connection in opened:
            response = connection.recv(4096)
            if not response.startswith(b"HTTP/1.1 200 "):
                raise MeasurementError(f"a put failed with {response[:200]}")

    def check_open(self):
        """Checks that no connection was closed.

        Only closed ones are readable, because all responses were read.
        """
        poll = select.poll()
        for connection in self.sockets:
            poll.register(connection, select.POLLIN)
        if closed := poll.poll(0):
            raise MeasurementError(
                f"{len(closed)} of {len(self.sockets)} idle connections were closed"
            )

    def close(self):
        for connection in self.sockets:
            # Close with a reset. Otherwise the port stays in use for a minute, and there are not
            # enough ports.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.close()


class Tail:
    """One client that follows the log or watches keys."""

    def __init__(self, port, path, first):
        self.next = first
        self.rest = b""
        self.received_at = 0.0
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=RESPONSE_TIMEOUT_S)
        # With HTTP/1.0, the entries arrive without chunked encoding.
        self.socket.sendall(f"GET {path}&from={first} HTTP/1.0\r\nHost: node\r\n\r\n".encode())

    def read_head(self):
        head = b""
        while b"\r\n\r\n" not in head:
            more = self.socket.recv(1 << 14)
            if not more:
                break
            head += more
        if not head.startswith((b"HTTP/1.0 200 ", b"HTTP/1.1 200 ")):
            raise MeasurementError(f"a tail failed with {head[:500]}")
        self.consume(head.partition(b"\r\n\r\n")[2])

    def read(self):
        data = self.socket.recv(1 << 14)
        if not data:
            raise MeasurementError(f"a tail ended before entry {self.next}: {self.rest[-500:]}")
        self.consume(data)

    def consume(self, data):
        self.received_at = time.time()
        text = self.rest + data
        end = text.rfind(b"\n") + 1
        self.rest = text[end:]
        for index in ENTRY.findall(text, 0, end):
            if int(index) != self.next:
                raise MeasurementError(f"a tail got entry {int(index)} when {self.next} was due")
            self.next += 1


class Tails(ClientGroup):
    """Clients that follow `path` from the entry `first` on. Each must get every entry, in order."""

    def __init__(self, port, count, path, first):
        self.path, self.first = path, first
        self.epoll = select.epoll()
        self.by_file = {}
        super().__init__(port, count)

    def open(self, port, count):
        opened = [Tail(port, self.path, self.first) for _ in range(count)]
        self.by_file |= {tail.socket.fileno(): tail for tail in opened}
        for tail in opened:
            tail.read_head()
            self.epoll.register(tail.socket, select.EPOLLIN)

    def read(self):
        """Reads what has arrived. Waits a moment if there is nothing."""
        for file, _ in self.epoll.poll(0.01):
            self.by_file[file].read()

    def read_until(self, last):
        deadline = time.monotonic() + RESPONSE_TIMEOUT_S
        while missing := sum(tail.next <= last for tail in self.by_file.values()):
            if time.monotonic() > deadline:
                raise MeasurementError(
                    f"{missing} tails lack entries up to {last} after {RESPONSE_TIMEOUT_S} s"
                )
            self.read()

    def received_at(self):
        """When the slowest client received its last entry, by the clock that dates the entries."""
        return max(tail.received_at for tail in self.by_file.values())

    def close(self):
        for tail in self.by_file.values():
            tail.socket.close()
        self.epoll.close()
