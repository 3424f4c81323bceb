"""Runs the same command lines of etcdctl against etcd and against bitacora, and compares the JSON,
the exit codes and the errors. Only ids, terms and gaps between revisions may differ.

Each line depends on the earlier ones, so a fixture runs them all, and each test compares one.
"""

import base64
import json
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import Node, eventually, fetch
from etcd_grpc import Etcd

# One command line each. `NAME=` before a line keeps the revision of its response, or the id of its
# lease, for `$NAME` in later lines. What follows `<` is the standard input, with `;` for line ends;
# `@N` stands for N bytes.
# A line that starts with `~` does not exit by itself: its output of the first second is compared.
LINES = r"""
get nothing
get ''
put '' x
first=put a 1
put a 2
put a 3 --prev-kv
put b 1 --prev-kv
put c ''
put d 'two words'
put dir/one 1
put dir/two 2
put dir/three 3
put 'ñandú/日本' 'ß'
get a
get a -w simple
get a --print-value-only
get a b
get a d
get a --from-key
get '' --from-key
get dir/ --prefix
get dir/ --prefix -w simple
get dir/ --prefix --keys-only
get dir/ --prefix --keys-only -w simple
get dir/ --prefix --count-only
get dir/ --prefix --count-only -w fields
get dir/ --prefix --limit 2
get dir/ --prefix --limit 3
get dir/ --prefix --limit 2 --count-only
get dir/ --prefix --order DESCEND
get dir/ --prefix --order ASCEND
get dir/ --prefix --sort-by VALUE
get dir/ --prefix --sort-by VALUE --order DESCEND
get dir/ --prefix --sort-by CREATE --order DESCEND
get dir/ --prefix --sort-by MODIFY --order ASCEND
get dir/ --prefix --sort-by VERSION
get dir/ --prefix --sort-by KEY --order DESCEND --limit 1
get dir/ --prefix --sort-by WRONG
get dir/ --prefix --order WRONG
get a --consistency=s
get a --consistency=l
get a --consistency=x
get a --rev $first
get a --rev 1000000
get a d --rev $first
get '' --prefix --rev $first --count-only
get a --hex -w simple
get z a
get
put
put a
put a < '4'
get a --print-value-only
del nothing
del c --prev-kv
del c
del b c
del dir/t --prefix --prev-kv
del dir/ --prefix
del z --from-key
del
put k1 v1
put k2 v2
put k3 v3
put k1 --ignore-value
put k1 x --ignore-value
put k1 new --ignore-lease
put none --ignore-value
put none x --ignore-lease
get k1
lease=lease grant 100
lease grant 0
lease grant -5
lease grant 9000000001
lease grant x
lease grant
put leased/1 x --lease=$lease
put leased/2 y --lease=$lease
put leased/3 y --lease=ffff
put leased/1 --ignore-value --lease=$lease
put leased/2 z --ignore-lease
put leased/2 z --ignore-lease --lease=$lease
get leased/ --prefix
lease timetolive $lease
lease timetolive $lease --keys
lease timetolive ffff
lease timetolive ffff -w simple
lease keep-alive --once $lease
lease keep-alive --once ffff
lease keep-alive --once ffff -w simple
put leased/2 unleased
lease timetolive $lease --keys
lease revoke $lease
lease revoke $lease
lease revoke ffff
get leased/ --prefix
txn < 'mod("k1") > "0";;put k1 "one";get k1;;put k1 "two";;'
txn < 'value("k1") = "no";;put k1 "one";;get k1;del k2;;'
txn < 'version("k2") = "0";;put k2 "again";;get k2;;'
txn < 'create("k2") = "0";;put k2 "again";;get k2;;'
txn < 'c("k2") != "0";;get k2;;;'
txn < 'val("k3") = "v3";ver("k3") = "1";;del k3;put k4 "v4";;;'
txn < 'value("none") != "x";;get k1;;get k2;;'
txn < ';;put k5 "1";get k5;;;'
txn < ';;put k5 "1";put k5 "2";;;'
txn < ';;put k5 "1";del k5;;;'
txn < ';;del k5;;;'
txn < ';;get k --prefix;get k1 --count-only;;;'
txn < ';;del k --prefix --prev-kv;;;'
txn < ';;;;'
order=txn < ';;put z/2 "x";put z/1 "x";;;'
~watch z/ --prefix --rev $order
txn < ';;put z/1 "y";get a --rev $first;;;'
txn < ';;get z/1;get a --rev 1000000;;;'
txn < ';;get z/ --prefix --limit 1;get a --rev $first;;;'
txn < 'wrong;;;;'
txn < ';;wrong;;;'
txn < 'mod("k1") > "x";;get a;;;'
txn -w simple < 'mod("a") > "0";;get a;;;'
txn -w simple < 'mod("a") < "0";;get a;;put b "1";;'
old=put h 1
middle=put h 2
put h 3
last=del h
put h 4
get h --rev $old
get h --rev $middle
get h --rev $last
~watch h --rev $old
~watch h --rev $middle --prev-kv
~watch h --rev $middle -w simple
~watch h --prefix --rev $last
~watch nothing --rev $old
~watch a z --rev $last
~watch z a
~watch h --rev 1000000
~watch '' --prefix --rev $last
~watch h --rev $old --progress-notify -w simple
compaction
compaction x
compaction 1000000
compaction $middle
compaction $middle
compaction $old
compaction 0
get h --rev $old
get h --rev $middle
get h --rev $last
~watch h --rev $old
~watch h --rev $middle
~watch h --rev $middle --prev-kv
compaction $last --physical
~watch h --rev $last
get h
compaction $last -w simple
member list
endpoint health
endpoint health -w simple
endpoint health --cluster
endpoint status
endpoint hashkv
alarm list
alarm disarm
auth status
defrag
version
put big/1 < @100000
get big/1 --keys-only
get big/1
put big/2 < @1400000
get big/2 --keys-only
put big/3 < @1600000
put big/4 < @1400000
put big/5 < @1400000
put big/6 < @1400000
get big/ --prefix
get big/ --prefix --keys-only
del big/ --prefix
lock jobs -- echo held
lock jobs -- false
lock jobs --ttl 5 -- echo held
lock
~lock other
elect
~elect leaders me
elect -l nobody-there --command-timeout 1s
get jobs --prefix
get '' --prefix --keys-only
del '' --prefix --prev-kv
get '' --prefix
put after all
get after
wrong
get a b c
put a b c
del a b c
get a --wrong
get --help
""".strip().splitlines()

# A number that orders the changes.
REVISIONS = {
    "revision", "mod_revision", "create_revision", "compact_revision", "hash_revision",
    "Revision", "CompactRevision",
}  # fmt: skip
LEASES = {"ID", "id", "lease"}
# Fields that are specific to a server.
IGNORED = {
    "cluster_id", "member_id", "raft_term", "raftTerm", "raftIndex", "raftAppliedIndex", "leader",
    "dbSize", "dbSizeInUse", "dbSizeQuota", "version", "storageVersion", "took", "Endpoint", "endpoint",
    "hash", "name", "clientURLs", "peerURLs", "downgradeInfo",
}  # fmt: skip
STREAM_DURATION_S = 1.0


class Server:
    """A server that gets command lines."""

    def __init__(self, environment, endpoint):
        self.environment, self.endpoint = environment | {"ETCDCTL_API": "3"}, endpoint
        self.names, self.revisions, self.leases = {}, set(), {}

    def run(self, line):
        """Runs a line. Returns its exit code, what it printed, and its error."""
        is_streaming, line = line.startswith("~"), line.lstrip("~")
        name, _, rest = line.partition("=")
        name, line = (name, rest) if re.fullmatch("[a-z]+", name) else (None, line)
        line = re.sub(r"\$([a-z]+)", lambda found: str(self.names.get(found[1], "0")), line)
        line, _, stdin = line.partition(" < ")
        stdin = shlex.split(stdin)[0].replace(";", "\n") if stdin else ""
        stdin = re.sub(r"^@(\d+)$", lambda length: "x" * int(length[1]), stdin)
        words = shlex.split(line)
        if "-w" not in words:
            # After `--` follows the command of `lock`.
            at = words.index("--") if "--" in words else len(words)
            words[at:at] = ["-w", "json"]
        command = ["etcdctl", "--endpoints", self.endpoint, *words]
        process = subprocess.Popen(
            command, env=self.environment, text=True, errors="replace",
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip
        try:
            out, error = process.communicate(
                stdin, timeout=STREAM_DURATION_S if is_streaming else 30
            )
            code = process.returncode
        except subprocess.TimeoutExpired:
            process.kill()
            out, error = process.communicate()
            code = "still running" if is_streaming else "hangs"
        output = [self.parse(line) for line in out.splitlines()]
        if name and output and isinstance(output[0], dict):
            lease = output[0].get("ID")
            self.names[name] = f"{lease:x}" if lease else output[0]["header"]["revision"]
        errors = [line for line in error.splitlines() if not line.startswith("{")]
        return code, output, self.mask("\n".join(errors))

    def parse(self, line):
        try:
            response = json.loads(line)
        except ValueError:
            return self.mask(line)
        self.collect(response)
        return response

    def mask(self, text):
        """Hides the endpoint, ids, times and revisions in a text."""
        text = text.replace(self.endpoint, "ENDPOINT")
        text = re.sub(r"\b[0-9a-f]{14,16}\b", "ID", text)
        text = re.sub(
            r'("ClusterID"|"MemberID"|"RaftTerm"|compacted revision)( :)? \d+', r"\1", text
        )
        return re.sub(r"took = [0-9.µm]+s", "took", text)

    def collect(self, response):
        if isinstance(response, list):
            [self.collect(one) for one in response]
        elif isinstance(response, dict):
            for name, value in response.items():
                if name in REVISIONS and value > 0:
                    self.revisions.add(value)
                elif name in LEASES and isinstance(value, int):
                    self.leases.setdefault(value, len(self.leases))
                self.collect(value)

    def normalize(self, response):
        """The response, with the rank of each revision among all, and without what may differ."""
        if isinstance(response, list):
            return [self.normalize(one) for one in response]
        if not isinstance(response, dict):
            return response
        ranks = {revision: rank for rank, revision in enumerate(sorted(self.revisions))}
        fields = {}
        for name, value in response.items():
            if name in REVISIONS:
                fields[name] = ranks.get(value, value)
            elif name in LEASES and isinstance(value, int):
                fields[name] = self.leases[value]
            elif name == "key":
                # Clients of locks queue with keys that end with their lease.
                key = base64.b64decode(value).decode(errors="replace")
                fields[name] = re.sub("(jobs|other|leaders)/[0-9a-f]+$", r"\1/LEASE", key)
            elif name == "ttl" and value > 0:
                # A second may have passed.
                fields[name] = value <= response["granted-ttl"]
            elif name == "keys":
                # Those of a lease are in any order.
                fields[name] = sorted(value or [])
            elif name not in IGNORED:
                fields[name] = self.normalize(value)
        return fields


def wait_until_healthy(url):
    eventually(f"{url} is healthy", lambda: fetch(f"{url}/health")[0] == 200)


@pytest.fixture(scope="module")
def etcd(tools_env, workdir):
    with Etcd(workdir, tools_env) as member:
        yield Server(tools_env, member.url)


@pytest.fixture(scope="module")
def bitacora(tools_env, workdir):
    with Node(workdir) as node:
        wait_until_healthy(node.url)
        yield Server(tools_env, node.url)


@pytest.fixture(scope="module")
def results(etcd, bitacora):
    """For each line, the results of etcd and of bitacora."""
    with ThreadPoolExecutor() as pool:
        return [list(pool.map(Server.run, (etcd, bitacora), (line, line))) for line in LINES]


@pytest.mark.parametrize("number", range(len(LINES)), ids=lambda n: f"{n} {LINES[n]}")
def test_same_result_as_etcd(etcd, bitacora, results, number):
    expected, actual = results[number]
    assert bitacora.normalize(list(actual)) == etcd.normalize(list(expected))
