"""Upgrades from each release whose files must stay readable, with the commands of docs/deploy.md.

Needs root, Docker and the history of the repository. The old releases are debug builds, which
compile in a third of the time. They stay in target/releases.
"""

import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

import test_compose as compose
import test_kubernetes as kubernetes
from cluster import BINARY, ROOT
from test_kubernetes import cluster as cluster

COMMITS = {
    "0.2.0": "c26605b5e4895f3ecf6fa3d1a1fd22742ef661e0",
    "0.3.0": "f7930ce162b5b36bcd127327f2ffb95475309d74",
    "0.4.0": "8e1c3f67e059283dbbbb2050f0cb494352d089bb",
}


@dataclass
class Release:
    version: str
    checkout: Path
    binary: Path
    image: str


def build_binary(commit, checkout):
    checkout.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    # With the present time, so that Cargo does not take the crates of another release for these.
    subprocess.run(["tar", "--extract", "--touch"], input=archive, cwd=checkout, check=True)
    target = checkout.parent / "target"
    command = ["cargo", "build", "--locked", "--target-dir", target, "--bin", "bitacora"]
    subprocess.check_call(command, cwd=checkout, env=os.environ | {"CARGO_INCREMENTAL": "0"})
    shutil.copy(target / "debug/bitacora", checkout)


def build_image(release, context, env):
    """Builds the last stage of the release's Dockerfile, with its binary and this machine's libraries."""
    root = context / "root"
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", release.binary], text=True))
    files = {library: library for library in libraries}
    files["/usr/local/bin/bitacora"] = release.binary
    for path, source in files.items():
        target = root / path.removeprefix("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
    (root / "image/var/lib/bitacora").mkdir(parents=True)
    last_stage = re.split(r"(?m)^FROM .*\n", (release.checkout / "Dockerfile").read_text())[-1]
    dockerfile = f"FROM scratch AS build\nCOPY root /\nFROM build\n{last_stage}"
    (context / "Dockerfile").write_text(dockerfile)
    subprocess.check_call(["docker", "build", "--quiet", "--tag", release.image, context], env=env)


@pytest.fixture(scope="module", params=COMMITS)
def release(request, tmp_path_factory, tools_env):
    version = request.param
    checkout = ROOT / "target/releases" / version
    release = Release(version, checkout, checkout / "bitacora", f"bitacora:{version}")
    if not release.binary.exists():
        build_binary(COMMITS[version], checkout)
    build_image(release, tmp_path_factory.mktemp("image"), tools_env)
    return release


def assert_versions(status, version):
    """Checks the output of `bitacora status -o json`."""
    assert re.findall(r'"version":"([^"]*)"', status) == [version] * 3, status


def current_version():
    return subprocess.check_output([BINARY, "--version"], text=True).split()[1]


def test_processes(release):
    """Runs the tests of tests/scenarios/upgrades.rs."""
    command = ["cargo", "test", "--locked", "--test=scenarios", "upgrades::"]
    env = os.environ | {
        "BITACORA_TEST_PREVIOUS": str(release.binary),
        "BITACORA_TEST_PROGRAM": str(BINARY),
    }
    subprocess.check_call([*command, "--", "--include-ignored"], cwd=ROOT, env=env)


@pytest.fixture
def stack(tools_env):
    stack = compose.Stack(tools_env)
    stack.remove()
    yield stack
    stack.print_logs()
    stack.remove()


def wait_for_versions(stack, version):
    """While the rest of the stack starts, a node may respond too late for `status`."""

    def check():
        assert_versions(stack.output("node1", "status", "-o", "json"), version)

    compose.retry(compose.ELECTION_TIMEOUT_S, check)


def test_compose(release, stack, tmp_path):
    old_files = {"COMPOSE_FILE": str(release.checkout / "docker-compose.yml")}
    old = compose.Stack(stack.environment | old_files | {"BITACORA_IMAGE": release.image})
    old.compose("up", "-d", "--wait", "--no-build", timeout_s=compose.START_TIMEOUT_S)
    wait_for_versions(old, release.version)
    old.output("node1", "put", "price", "3")
    old.output("node1", "put", "price", "300")
    backup = compose.command_block(compose.DEPLOY_PAGE, "- >before-upgrade.bitacora")
    old.run("bash", "-ec", f"cd {tmp_path}; {backup}")

    upgrade = compose.command_block(compose.DEPLOY_PAGE, "docker compose build &&")
    stack.run("bash", "-ec", upgrade, timeout_s=compose.BUILD_TIMEOUT_S)
    wait_for_versions(stack, current_version())
    compose.retry(compose.ELECTION_TIMEOUT_S, lambda: compose.check_nodes(stack))
    assert "price = 3 (was 300)" in stack.output("node1", "undo", "--key", "price")
    stack.run(BINARY, "backup", "verify", str(tmp_path / "before-upgrade.bitacora"))

    # The backups continue in the folder of the old release, and have its history.
    compose.run_readme(stack, "docker volume rm", page=compose.DEPLOY_PAGE)
    compose.run_readme(stack, "--kind restore", page=compose.DEPLOY_PAGE)
    log = stack.output("node1", "log", "price")
    assert "price = 300 (was 3)" in log and "price = 3 (was 300)" in log, log


def check_out_chart(cluster, checkout):
    shutil.rmtree(cluster.directory / "deploy")
    shutil.copytree(checkout / "deploy", cluster.directory / "deploy")


def test_chart(release, cluster):
    cluster.load_image(release.image)
    installation = kubernetes.Installation(cluster, "from-" + release.version.replace(".", "-"))
    check_out_chart(cluster, release.checkout)
    installation.values["image"] = kubernetes.IMAGE | {"tag": release.version}
    installation.install()
    assert_versions(installation.sh("b status -o json"), release.version)
    installation.sh("b put price 3 && b put price 300")
    installation.sh("b cluster ok-to-stop")

    check_out_chart(cluster, ROOT)
    installation.values["image"] = kubernetes.IMAGE
    with installation.under_writes(fault_tolerance=True):
        installation.sh(compose.command_block(compose.DEPLOY_PAGE, "k delete statefulset"))
        installation.wait_for_voters(3)
    installation.wait("b doctor")
    assert_versions(installation.sh("b status -o json"), current_version())
    assert "price = 300 (was 3)" in installation.sh("b log price")
    cluster.sh(f"kubectl delete namespace {installation.namespace}")
