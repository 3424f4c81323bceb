"""Sends random sequences of calls, with odd values in every field, to etcd and to bitacora.

After revisions are renumbered, all responses, errors and watch events must be equal. Ids of
members, terms, remaining TTLs and the batching of events may differ, and so may the calls that
`is_listed_refusal` names. Hypothesis shrinks a failure to a short sequence.

BITACORA_SEQUENCES is the number of sequences. `--hypothesis-seed` repeats a run.
"""

import collections
import contextlib
import os
import queue
from dataclasses import dataclass

import grpc
import pytest
from google.protobuf.message import Message
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from cluster import Cluster, eventually
from etcd_grpc import Client, Etcd, Stream

SEQUENCES = int(os.environ.get("BITACORA_SEQUENCES", 250))
MAX, MIN = 2**63 - 1, -(2**63)
LEASES = [1, 2, -3, MAX, MIN]
# A key that only the test itself writes, and the id of its watch.
MARKER, MARKER_WATCH = b"marker", 1000
# The fields of responses that have a revision, and those that may differ.
REVISION_FIELDS = {"revision", "create_revision", "mod_revision", "compact_revision"}
IGNORED_FIELDS = {"cluster_id", "member_id", "raft_term"}


@dataclass(frozen=True)
class Revision:
    """The revision that is this many writes old. -1 is the number after the newest one."""

    age: int


def message(**fields):
    """Each field may be missing."""
    return st.fixed_dictionaries({}, optional=fields)


def mostly(usual, *odd):
    """One value in ten is odd."""
    choices = st.sampled_from([None] * (9 * len(odd)) + list(odd))
    return st.builds(lambda odd, usual: usual if odd is None else odd, choices, usual)


flag, rare_flag = st.booleans(), mostly(st.just(False), True)
number = mostly(st.integers(0, 3), -1, MAX, MIN)
revision = mostly(st.builds(Revision, st.integers(-1, 5)), 0, -1, MAX, MIN)
key = mostly(st.sampled_from([b"a", b"b", b"c", b"a\0"]), b"", b"\0", b"\xff", b"k" * 4096)
range_end = st.sampled_from([b"", b"\0", b"c", b"b", b"a", b"\xff\xff"])
value = st.sampled_from([b"", b"1", b"2", b"\xff\0"])
lease = st.sampled_from([0, *LEASES])


def keyed(**fields):
    return st.fixed_dictionaries({"key": key}, optional=fields)


# etcd 3.5 panics at an unknown sort target.
range_request = keyed(
    range_end=range_end,
    limit=number,
    revision=revision,
    sort_order=mostly(st.integers(0, 2), 3),
    sort_target=st.integers(0, 4),
    keys_only=flag,
    count_only=rare_flag,
    **{
        f"{bound}_{field}_revision": st.just(0) | revision
        for bound in ("min", "max")
        for field in ("mod", "create")
    },
)
put_request = keyed(
    value=value,
    lease=mostly(st.just(0), *LEASES),
    prev_kv=flag,
    ignore_value=rare_flag,
    ignore_lease=rare_flag,
)
delete_request = keyed(range_end=range_end, prev_kv=flag)
operands = [
    ("version", number),
    ("create_revision", revision),
    ("mod_revision", revision),
    ("value", value),
    ("lease", lease),
]
compare = st.one_of(
    st.fixed_dictionaries(
        {"key": key, "target": mostly(st.just(target), 0, 5), name: operand},
        optional={"range_end": range_end, "result": mostly(st.integers(0, 3), 4)},
    )
    for target, (name, operand) in enumerate(operands)
)


def txn_request(depth):
    """A list has at most one nested transaction. With two, etcd lets one delete what the other one
    has put, which is a revision there and none here."""
    # After a compaction, etcd refuses a negative revision here, against its own documentation.
    ranges = range_request.filter(lambda it: it.get("revision") not in (-1, MIN))
    requests = {"range": ranges, "put": put_request, "delete_range": delete_request}
    simple = st.one_of(st.fixed_dictionaries({f"request_{k}": v}) for k, v in requests.items())
    operations = st.lists(mostly(simple, {}), max_size=3)
    if depth:
        nested = st.lists(
            st.fixed_dictionaries({"request_txn": txn_request(depth - 1)}), max_size=1
        )
        operations = st.builds(lambda a, b: a[:1] + b + a[1:], operations, nested)
    return message(compare=st.lists(compare, max_size=2), success=operations, failure=operations)


# A watch that starts two or more numbers ahead would depend on the gaps between revisions.
watch_request = keyed(
    range_end=range_end,
    start_revision=revision.filter(lambda it: it != MAX),
    filters=st.lists(mostly(st.integers(0, 1), 2), max_size=2),
    prev_kv=flag,
    watch_id=mostly(st.integers(0, 3), -2, MAX),
    fragment=flag,
)
REQUESTS = {
    "KV/Put": put_request,
    "KV/Range": range_request,
    "KV/DeleteRange": delete_request,
    "KV/Txn": txn_request(2),
    "KV/Compact": message(revision=revision, physical=flag),
    # Short TTLs would expire at different calls.
    "Lease/LeaseGrant": st.fixed_dictionaries(
        {"ID": st.sampled_from(LEASES), "TTL": mostly(st.just(600), 9 * 10**9, 9 * 10**9 + 1, MAX)}
    ),
    "Lease/LeaseRevoke": message(ID=lease),
    "Lease/LeaseKeepAlive": message(ID=lease),
    "Lease/LeaseTimeToLive": message(ID=lease, keys=flag),
    "Lease/LeaseLeases": message(),
    "watch": watch_request,
    "cancel": message(watch_id=number),
}
methods = st.sampled_from([*["KV/Put"] * 5, *["KV/Txn", "KV/Range"] * 2, *REQUESTS])
calls = methods.flatmap(lambda method: st.tuples(st.just(method), REQUESTS[method]))


class Session:
    """One sequence on one server. It starts without keys, leases and history."""

    def __init__(self, client):
        self.client = client
        client.call("KV/DeleteRange", key=b"\0", range_end=b"\0")
        for old in client.call("Lease/LeaseLeases").leases:
            client.call("Lease/LeaseRevoke", ID=old.ID)
        self.revisions = [client.call("KV/Put", key=MARKER).header.revision]
        client.call("KV/Compact", revision=self.revisions[0], physical=True)
        self.events = collections.defaultdict(list)
        self.compacted_watches = set()
        self.watches = Stream(client, "Watch/Watch")
        self.keep_alives = Stream(client, "Lease/LeaseKeepAlive")
        self.run("watch", {"key": MARKER, "watch_id": MARKER_WATCH})

    def close(self):
        self.watches.close()
        self.keep_alives.close()

    def run(self, method, request):
        """The response or the error, renumbered."""
        request = self.resolve(request)
        try:
            response = self.send(method, request)
        except grpc.RpcError as error:
            return error.code().name, error.details()
        if response and response.header.revision > self.revisions[-1]:
            self.revisions.append(response.header.revision)
        if method == "Lease/LeaseTimeToLive":
            response.TTL = min(response.TTL, 1)
            response.keys.sort()
        if method == "Lease/LeaseLeases":
            response.leases.sort(key=lambda it: it.ID)
        return self.renumber(response)

    def send(self, method, request):
        if method == "watch":
            self.watches.send(create_request=request)
            created = self.receive_until(lambda response: response.created)
            self.compacted_watches.discard(created.watch_id)
            return created
        if method == "cancel":
            return self.watches.send(cancel_request=request)
        if method == "Lease/LeaseKeepAlive":
            self.keep_alives.send(**request)
            return self.keep_alives.receive()
        return self.client.call(method, **request)

    def receive_until(self, is_last, **timeout):
        while not is_last(response := self.watches.receive(**timeout)):
            if response.compact_revision:
                # As Go's client does. Until then, etcd keeps the watch and reports no progress.
                self.watches.send(cancel_request={"watch_id": response.watch_id})
                self.compacted_watches.add(response.watch_id)
                # Only bitacora gives one, as docs/reference/etcd.md says.
                response.ClearField("cancel_reason")
            elif response.canceled and response.watch_id in self.compacted_watches:
                continue
            events = self.events[response.watch_id]
            events += response.events
            if response.canceled:
                response.ClearField("header")
                events.append(response)
        return response

    def drain_watches(self):
        """What each watch has got since the last call."""
        self.run("KV/Put", {"key": MARKER})

        def is_progress(response):
            return response.watch_id == -1 and response.header.revision >= self.revisions[-1]

        def request_progress():
            # etcd ignores the request while a watch is behind.
            self.watches.send(progress_request={})
            with contextlib.suppress(queue.Empty):
                return self.receive_until(is_progress, timeout_s=0.02)

        eventually("the watches have caught up", request_progress)
        events, self.events = self.events, collections.defaultdict(list)
        return {watch: self.renumber(found) for watch, found in events.items() if found}

    def resolve(self, field):
        if isinstance(field, dict):
            return {name: self.resolve(inner) for name, inner in field.items()}
        if isinstance(field, list):
            return [self.resolve(inner) for inner in field]
        if not isinstance(field, Revision):
            return field
        if field.age < 0:
            return self.revisions[-1] + 1
        return self.revisions[max(-1 - field.age, -len(self.revisions))]

    def renumber(self, field, name=""):
        if isinstance(field, Message):
            fields = ((it.name, inner) for it, inner in field.ListFields())
            return {k: self.renumber(v, k) for k, v in fields if k not in IGNORED_FIELDS}
        if name in REVISION_FIELDS and field in self.revisions:
            return f"#{self.revisions.index(field)}"
        if name in REVISION_FIELDS and 0 < field < self.revisions[0]:
            return "before #0"
        if field is None or isinstance(field, int | str | bytes):
            return field
        return [self.renumber(inner) for inner in field]


def has_write(txn):
    operations = txn.get("success", []) + txn.get("failure", [])
    writes = ("request_put", "request_delete_range")
    return any(
        any(name in it for name in writes) or has_write(it.get("request_txn", {}))
        for it in operations
    )


def is_listed_refusal(method, request, result):
    """Whether bitacora has refused a call for a reason that docs/reference/etcd.md lists as a difference."""
    error = result[1] if isinstance(result, tuple) else (result or {}).get("cancel_reason", "")
    is_bad_revision = method == "KV/Txn" and has_write(request) and "required revision" in error
    has_open_range = "'range_end': b'\\x00'" in repr(request)
    is_overlooked_duplicate = has_open_range and "duplicate key" in error
    may_lack_both = method == "KV/Put" and request.get("lease") and "key not found" in error
    return "unknown option" in error or is_bad_revision or is_overlooked_duplicate or may_lack_both


@pytest.fixture(scope="module")
def clients(tools_env, workdir):
    with Etcd(workdir, tools_env) as etcd, Cluster(workdir) as cluster:
        follower = next(node for node in cluster.nodes if node is not cluster.leader())
        yield Client(etcd.url), Client(follower.url)


@pytest.mark.timeout(20 * 60)
@settings(
    max_examples=SEQUENCES, deadline=None, database=None, suppress_health_check=list(HealthCheck)
)
@example(
    sequence=[
        *[("KV/Put", {"key": b"a"})] * 2,
        ("KV/Compact", {"revision": Revision(age=0), "physical": True}),
        ("watch", {"key": b"a", "start_revision": Revision(age=3)}),
    ]
)
@given(sequence=st.lists(calls, min_size=1, max_size=10) | st.lists(calls, min_size=25))
def test_responses_errors_and_events_are_those_of_etcd(clients, sequence):
    with contextlib.ExitStack() as stack:
        etcd, bitacora = (stack.enter_context(contextlib.closing(Session(it))) for it in clients)
        for method, request in sequence:
            # Otherwise these would race with the events of earlier calls.
            if method in ("KV/Compact", "cancel", "watch"):
                assert bitacora.drain_watches() == etcd.drain_watches()
            actual = bitacora.run(method, request)
            if not is_listed_refusal(method, request, actual):
                assert actual == etcd.run(method, request), (method, request)
        assert bitacora.drain_watches() == etcd.drain_watches()
        everything = {"key": b"\0", "range_end": b"\0"}
        assert bitacora.run("KV/Range", everything) == etcd.run("KV/Range", everything)
