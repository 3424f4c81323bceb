"""A gRPC client for etcd's API, and etcd itself, for the differential test and the benchmarks."""

import functools
import queue
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, message_factory

from cluster import ROOT, TIMEOUT_S, Process, eventually, fetch, free_ports

PROTO_DIRECTORY = ROOT / "crates/etcd-api/proto"
# The types of the request and the response of each method.
METHODS = {
    "KV/Range": ("RangeRequest", "RangeResponse"),
    "KV/Put": ("PutRequest", "PutResponse"),
    "KV/DeleteRange": ("DeleteRangeRequest", "DeleteRangeResponse"),
    "KV/Txn": ("TxnRequest", "TxnResponse"),
    "KV/Compact": ("CompactionRequest", "HeaderResponse"),
    "Watch/Watch": ("WatchRequest", "WatchResponse"),
    "Lease/LeaseGrant": ("LeaseGrantRequest", "LeaseGrantResponse"),
    "Lease/LeaseRevoke": ("LeaseRequest", "HeaderResponse"),
    "Lease/LeaseKeepAlive": ("LeaseRequest", "LeaseGrantResponse"),
    "Lease/LeaseTimeToLive": ("LeaseRequest", "LeaseTimeToLiveResponse"),
    "Lease/LeaseLeases": ("Empty", "LeaseLeasesResponse"),
}


@functools.cache
def message_types() -> dict[str, Any]:
    with tempfile.NamedTemporaryFile() as out:
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO_DIRECTORY}"]
        files = ["kv.proto", "watch.proto", "lease.proto"]
        subprocess.check_call([*protoc, "--include_imports", f"-o{out.name}", *files])
        return message_factory.GetMessages(
            descriptor_pb2.FileDescriptorSet.FromString(out.read()).file
        )


class Etcd(Process):
    """One etcd member, which is healthy within a `with` block."""

    def __init__(self, directory: Path, env: Mapping[str, str]) -> None:
        self.url, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        command = [
            shutil.which("etcd", path=env["PATH"]),
            f"--data-dir={directory}/etcd",
            f"--initial-cluster=default={peer}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
        ]
        super().__init__(command, directory / "etcd.log")

    def __enter__(self) -> "Etcd":
        try:
            eventually("etcd is healthy", lambda: fetch(f"{self.url}/health")[0] == 200)
        except BaseException:
            self.kill()
            raise
        return self


class Client:
    """A connection. Requests are the fields of a message."""

    def __init__(self, url: str) -> None:
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
        self._channel = grpc.insecure_channel(url.removeprefix("http://"), options)

    def method(self, name: str, is_stream: bool = False) -> Any:
        request, response = (message_types()[f"etcd.{it}"] for it in METHODS[name])
        kind = self._channel.stream_stream if is_stream else self._channel.unary_unary
        return kind(
            f"/etcdserverpb.{name}",
            lambda fields: request(**fields).SerializeToString(),
            response.FromString,
        )

    def call(self, name: str, **fields: Any) -> Any:
        """Raises `grpc.RpcError`."""
        return self.method(name)(fields, timeout=TIMEOUT_S)


class Stream:
    """A call with many requests and many responses."""

    def __init__(self, client: Client, name: str) -> None:
        self._requests, self._responses = queue.SimpleQueue(), queue.SimpleQueue()
        self._call = client.method(name, is_stream=True)(iter(self._requests.get, None))
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._responses.put(response)
        except grpc.RpcError as error:
            self._responses.put(error)

    def send(self, **fields: Any) -> None:
        self._requests.put(fields)

    def receive(self, timeout_s: float = TIMEOUT_S) -> Any:
        """Raises `queue.Empty` or `grpc.RpcError`."""
        response = self._responses.get(timeout=timeout_s)
        if isinstance(response, grpc.RpcError):
            raise response
        return response

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()
