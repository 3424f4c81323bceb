"""Checks the manifests of the crates and of the Python client."""

import subprocess
import tomllib

from cluster import ROOT

# They have lock files of their own, and their dependencies would double the time of `.ci/run`.
OUTSIDE_THE_WORKSPACE = {"benches/peers/load", "fuzz"}


def manifest(path):
    return tomllib.loads((ROOT / path).read_text())


def test_the_python_client_has_the_version_of_the_program():
    version = manifest("Cargo.toml")["workspace"]["package"]["version"]
    assert manifest("clients/python/pyproject.toml")["project"]["version"] == version


def test_every_crate_is_linted_with_the_workspace():
    patterns = manifest("Cargo.toml")["workspace"]["members"]
    members = {ROOT} | {path for pattern in patterns for path in ROOT.glob(pattern)}
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*Cargo.toml"]
    paths = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    assert "Cargo.toml" in paths
    for path in paths:
        if path.removesuffix("/Cargo.toml") not in OUTSIDE_THE_WORKSPACE:
            assert (ROOT / path).parent in members, f"{path}: add it to workspace.members"
            assert manifest(path).get("lints") == {"workspace": True}, path
