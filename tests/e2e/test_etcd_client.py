"""Runs the integration tests of etcd's Go client against three nodes: those for keys, transactions,
watches, leases, locks and elections.

The tests are not changed. The package that starts their clusters is replaced with etcd_client/.
"""

import logging
import os
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import golang
from cluster import BINARY

INTEGRATION = "go.etcd.io/etcd/tests/integration"
# The slowest tests come first.
GO_PACKAGES = ["clientv3/lease", "clientv3", "clientv3/concurrency"]
# The other test files of clientv3 are left out: users, members, maintenance, client-side wrappers.
CLIENTV3_FILES = {"kv_test.go", "txn_test.go", "watch_test.go", "watch_fragment_test.go"}
PARALLEL_TESTS = 4
LOGS = golang.DIRECTORY / "etcd-client-logs"

# These tests expect that the first write has revision 2. See etcd_client/revisions.go.
SHIFTED = {
    "TestKVCompact",
    "TestKVCompactError",
    "TestKVDelete",
    "TestKVGetRetry",
    "TestKVRange",
    "TestWatchCompactRevision",
    "TestWatchRequestProgress",
    "TestWatchResumeCompacted",
    "TestWatchResumeInitRev",
    "TestWatchWithProgressNotify",
}

# The tests that do not pass, by reason. Each one runs, and must stop with this message.
LISTED = {
    "is disabled in etcd": {
        "TestLeaseKeepAliveHandleFailure": "test it when we have a cluster client",
        "TestTxnReadRetry": "skipping txn read retry test",
    },
    "ends by reading a metric of etcd": {
        "TestKVPutWithRequireLeader": "no such metric",
        "TestWatchWithRequireLeader": "no such metric",
    },
    "sets etcd's interval of progress notifications; ours is 5 s": {
        "TestConfigurableWatchProgressNotifyInterval": "timed out waiting for watch progress",
        "TestWatchWithProgressNotifyNoEvent": "watch response expected in 3s",
    },
    "ends by exceeding a quota of 2 MB; our smallest is 16 MiB": {
        "TestKVPutError": "database space exceeded, got <nil>",
    },
    "puts a value of 5 MiB; our limit is 1.5 MiB": {
        "TestKVLargeRequests": "#1: expected <nil>, got etcdserver: request is too large",
    },
    "expects revisions without gaps; granting a lease leaves one": {
        "TestLeasingTxnOwnerIf": "#1: expected succeeded true, got false",
    },
    "expects 10 revisions of 1 MiB in one watch response; ours are smaller": {
        "TestWatchFragmentDisable": "expected 10 events",
        "TestWatchFragmentDisableWithGRPCLimit": "expected 0 events",
        "TestWatchFragmentEnable": "expected 10 events",
        "TestWatchFragmentEnableWithGRPCLimit": "expected 10 events",
    },
    "expects that a learner refuses calls; ours serves them": {
        "TestBalancerSupportLearner": "expect Get request to learner to fail",
        "TestKVForLearner": "expect error, got nil",
    },
}

# Two tests skip themselves with these messages if they lose a race with the nodes.
LOST_RACE = re.compile("waited too long for server stop and restart|drop not fast enough")


@pytest.fixture(scope="module")
def go_tests():
    """Builds the test binaries, and maps the name of each test to its binary."""
    golang.unpack()
    theirs, ours = golang.SOURCES / INTEGRATION, Path(__file__).parent / "etcd_client"
    overlay = dict.fromkeys(theirs.glob("*.go"))
    overlay |= {theirs / file.name: file for file in ours.glob("*.go")}
    for file in theirs.glob("clientv3/*_test.go"):
        if file.name not in CLIENTV3_FILES:
            overlay[file] = None
    tests = {}
    for package in GO_PACKAGES:
        binary = golang.build_tests(f"{INTEGRATION}/{package}", overlay)
        names = subprocess.check_output([binary, "-test.list=."], text=True).split()
        assert names, f"{package} has no tests"
        tests |= dict.fromkeys(names, binary)
    return tests


def run_go_test(name, binary, workdir):
    """Returns whether the test passed, and its output. A panic or a hang affects no other test."""
    command = [binary, "-test.v", "-test.timeout=5m", f"-test.run=^{name}$"]
    env = os.environ | {
        "BITACORA_TEST_PROGRAM": BINARY,
        "BITACORA_SHIFT_REVISIONS": "1" if name in SHIFTED else "",
        "TMPDIR": str(workdir),
    }
    log = LOGS / f"{name}.log"
    with log.open("wb") as file:
        code = subprocess.call(command, env=env, stdout=file, stderr=file)
    output = log.read_text(errors="replace")
    return code == 0 and f"--- PASS: {name} " in output, output


def test_client_tests_pass(go_tests, workdir):
    listed = {name: reason for reason, tests in LISTED.items() for name in tests}
    assert not (listed.keys() | SHIFTED) - go_tests.keys(), "these tests do not exist"
    LOGS.mkdir(exist_ok=True)
    with ThreadPoolExecutor(PARALLEL_TESTS) as pool:
        results = list(pool.map(lambda test: run_go_test(*test, workdir), go_tests.items()))

    counts, failures = Counter(), []
    for name, (passed, output) in zip(go_tests, results, strict=True):
        reason = listed.get(name)
        if passed and not reason:
            counts["passed"] += 1
        elif not passed and reason and LISTED[reason][name] in output:
            counts[f"listed: {reason}"] += 1
        elif f"--- SKIP: {name} " in output and LOST_RACE.search(output):
            counts["skipped: lost a race"] += 1
        else:
            counts["failed"] += 1
            messages = re.findall(r"\w+\.go:\d+: .*|^panic.*", output, re.M)
            failures.append(f"{name}: {'is listed, but passed' if passed else messages[:3]}")
    for outcome, count in counts.most_common():
        logging.info(f"{count} of {len(go_tests)} tests {outcome}")
    assert not failures, "\n".join([*failures, f"the full output: {LOGS}"])
