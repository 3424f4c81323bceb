"""Runs the storage tests of Kubernetes' API server: against one node, and against three nodes whose
leader is killed between the calls of a test.

Go and the tests are packages of a newer Debian suite. They are unpacked in target/kubernetes, not
installed: 1.5 GB. Each Go test starts its own cluster, in kubernetes_storage/test_server.go.
"""

import logging
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from cluster import BINARY, ROOT

DIRECTORY = ROOT / "target/kubernetes"
DEBIAN_PACKAGES = ["golang-etcd-server-dev", "golang-k8s-apiserver-dev", "golang-go"]
GO_PACKAGE = "k8s.io/apiserver/pkg/storage/etcd3"
# It fails with etcd 3.5.30 too: it expects progress for a watch that starts in the future.
SKIPPED = "TestProgressNotify"


@pytest.fixture(scope="module")
def go_tests():
    """Builds the test binary of the Go package, with bitacora in place of etcd."""
    if not (DIRECTORY / ".unpacked").exists():
        subprocess.check_call([ROOT / ".ci/unpack", DIRECTORY, "--with=^golang-", *DEBIAN_PACKAGES])
        (DIRECTORY / ".unpacked").touch()
    goroot = max(DIRECTORY.glob("root/usr/lib/go-1.*"), key=lambda path: int(path.suffix[1:]))
    gopath = DIRECTORY / "root/usr/share/gocode"
    env = os.environ | {
        "GOROOT": str(goroot),
        "GOPATH": str(gopath),
        "GOCACHE": str(DIRECTORY / "cache"),
        "GO111MODULE": "off",
        "GOTOOLCHAIN": "local",
        "GOPROXY": "off",
        "CGO_ENABLED": "0",
        "GOFLAGS": "",
    }
    server = Path(__file__).parent / "kubernetes_storage/test_server.go"
    shutil.copy(server, gopath / "src" / GO_PACKAGE / "testserver")
    # Without optimisation, the build takes half the time.
    build = [goroot / "bin/go", "test", "-vet=off", "-gcflags=all=-N -l", "-c"]
    subprocess.check_call([*build, "-o", DIRECTORY / "tests", GO_PACKAGE], env=env)
    return DIRECTORY / "tests"


@pytest.mark.parametrize("nodes", [1, 3], ids=["one_node", "three_nodes"])
def test_storage_tests_pass(go_tests, nodes):
    log = DIRECTORY / f"{nodes}-nodes.log"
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
