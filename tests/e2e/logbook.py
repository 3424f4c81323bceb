"""Checks for test_soak.py: each record after the cutoff is readable and equal on all nodes."""

import hashlib
import json
import re
import urllib.error
import urllib.request
from collections.abc import Iterator

from cluster import Node, eventually
from limited import LimitedCluster

# Parsing all values would take minutes.
INDEX = re.compile(rb'{"index":(\d+),')


def read_records(cluster: LimitedCluster, node: Node, query: str) -> Iterator[bytes]:
    """The lines of all pages."""
    headers = {"Authorization": f"Bearer {cluster.admin}"}
    position = ""

    def read_page():
        request = urllib.request.Request(f"{node.url}/v1/log?{query}{position}", headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.headers, response.read()
        except urllib.error.HTTPError as error:
            if error.code in (503, 504):
                return None
            raise AssertionError(f"{node.name}: {error.code} {error.read()!r}") from error

    while True:
        page, body = eventually("a page of the log", read_page, 120)
        yield from body.splitlines()
        if page["Bitacora-Has-More"] != "true":
            return
        position = f"&from={page['Bitacora-Next-Index']}"


def cutoff(cluster: LimitedCluster, node: Node) -> int:
    """The first index that the newest retention on this node has kept."""
    for line in read_records(cluster, node, "reverse=true&author=system:cluster&summary=true"):
        record = json.loads(line)
        if record["kind"] == "retention":
            return record["until"] + 1
    return 0


def check_beginnings(cluster: LimitedCluster) -> None:
    """No node has removed a record that no retention covers. Works under load."""
    firsts = [next(read_records(cluster, node, "limit=1&summary=true")) for node in cluster.nodes]
    highest = max(cutoff(cluster, node) for node in cluster.nodes)
    for node, first in zip(cluster.nodes, firsts, strict=True):
        assert json.loads(first)["index"] <= highest, f"{node.name} begins after {highest}: {first}"


def compare(cluster: LimitedCluster) -> int:
    """Reads all records with their values on all nodes, after the load. Returns their number."""
    last = cluster.call("DELETE", "/v1/kv/none")["index"]
    for node in cluster.nodes:
        cluster.call("GET", f"/v1/kv/counter?min_index={last}&timeout=30s", node=node)
    first = max(cutoff(cluster, node) for node in cluster.nodes)
    assert first > 0, "the load has proved too little: no retention"

    def digests(node: Node) -> Iterator[tuple[int, bytes]]:
        for line in read_records(cluster, node, f"since={first}&until={last}&limit=1000"):
            assert b'"damaged":true' not in line, f"{node.name}: {line[:500]!r}"
            yield int(INDEX.match(line)[1]), hashlib.sha256(line).digest()

    logs = [list(digests(node)) for node in cluster.nodes]
    for node, log in zip(cluster.nodes, logs, strict=True):
        assert [index for index, _ in log] == list(range(first, last + 1)), f"{node.name} has a gap"
        assert log == logs[0], f"{node.name} has other records"
    return len(logs[0])
