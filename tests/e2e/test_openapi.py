"""Compares the HTTP API with `GET /openapi.json`. Takes five minutes.

schemathesis sends valid and invalid requests, and fails if the document does not describe a
response. openapi/hooks.py has more checks. BITACORA_OPENAPI_OPTIONS adds options of
`schemathesis run`: with `--seed 7`, it sends other requests.
"""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from cluster import Node, Up, bitacora, eventually, free_ports, heartbeat, wait_until_ready

CONFIG = Path(__file__).with_name("openapi")
OPTIONS = shlex.split(os.environ.get("BITACORA_OPENAPI_OPTIONS", ""))


@pytest.fixture(scope="module")
def schemathesis(pypi_tool, workdir):
    """Runs schemathesis against a node, and returns its exit code."""
    command = [pypi_tool("schemathesis", "4.32.5"), "--config-file", CONFIG / "schemathesis.toml"]
    env = os.environ | {"PYTHONPATH": str(CONFIG), "SCHEMATHESIS_HOOKS": "hooks"}

    def run(url, *options, timeout_s):
        arguments = ["run", "--seed", "1", *options, f"{url}/openapi.json"]
        return subprocess.call([*command, *arguments], cwd=workdir, env=env, timeout=timeout_s)

    return run


@pytest.fixture(scope="module")
def urls(workdir):
    with Up(workdir, free_ports(3)[0], "--", "--enable-faults") as up:
        yield up.urls


# Followers forward requests, so their responses take another path.
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_document_describes_every_response(schemathesis, urls, role):
    url, *_ = eventually(
        f"a {role}", lambda: [url for url in urls if heartbeat(url).get("role") == role]
    )
    assert schemathesis(url, "--max-time", "120", *OPTIONS, timeout_s=290) == 0


def test_no_endpoint_accepts_a_missing_or_wrong_token(schemathesis, workdir):
    secret = workdir / "cluster.secret"
    bitacora("secret", "new", "--file", secret)
    token = bitacora("secret", "admin-token", secret).strip()
    options = [
        "--max-time=60",
        "--phases=coverage",
        # The data of a single node is never stale, so a watch would not terminate.
        "--exclude-path=/v1/watch",
        "--checks=ignored_auth,not_a_server_error",
        f"--header=Authorization: Bearer {token}",
    ]
    with Node(workdir, "--cluster-secret-file", secret) as node:
        wait_until_ready(node.url)
        assert schemathesis(node.url, *options, timeout_s=120) == 0
