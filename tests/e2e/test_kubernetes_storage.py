"""Runs the storage tests of Kubernetes' API server: against one node, and against three nodes whose
leader is killed between the calls of a test.

Each Go test starts its own cluster, in kubernetes_storage/test_server.go.
"""

import logging
import os
import re
import subprocess
from pathlib import Path

import pytest

import golang
from cluster import BINARY

GO_PACKAGE = "k8s.io/apiserver/pkg/storage/etcd3"
# It fails with etcd 3.5.30 too: it expects progress for a watch that starts in the future.
SKIPPED = "TestProgressNotify"


@pytest.fixture(scope="module")
def go_tests():
    """Builds the test binary of the Go package, with bitacora in place of etcd."""
    golang.unpack()
    theirs = golang.SOURCES / GO_PACKAGE / "testserver/test_server.go"
    ours = Path(__file__).parent / "kubernetes_storage/test_server.go"
    return golang.build_tests(GO_PACKAGE, {theirs: ours})


@pytest.mark.parametrize("nodes", [1, 3], ids=["one_node", "three_nodes"])
def test_storage_tests_pass(go_tests, nodes):
    log = golang.DIRECTORY / f"{nodes}-nodes.log"
    command = [go_tests, "-test.v", "-test.parallel=1", f"-test.skip=^{SKIPPED}$"]
    env = os.environ | {"BITACORA_TEST_PROGRAM": BINARY, "BITACORA_NODES": str(nodes)}
    with log.open("wb") as file:
        code = subprocess.call(command, env=env, stdout=file, stderr=file)
    output = log.read_text(errors="replace")
    failures = re.findall(r"--- FAIL.*|^panic.*", output, re.M)
    assert code == 0, "\n".join([*failures, f"the full output: {log}"])
    passed, kills = output.count("\n--- PASS"), output.count("the leader was killed")
    logging.info(f"{passed} tests passed, {kills} leaders killed")
    assert passed > 0
    assert (kills > 0) == (nodes > 1)
