"""Installs bitacora as users without a clone do: from a git URL, or from a copy of the Python client.

The commands with a URL are those of docs/start.md. They install the last commit.
"""

import os
import shutil
import subprocess
import sys

import pytest

import readme
from cluster import ROOT, Up, free_ports

URL_PLACEHOLDER = "URL"


@pytest.fixture(scope="module")
def git_url(workdir):
    """A repository outside the checkout, so that no tool finds a configuration file above it."""
    repository = workdir / "bitacora.git"
    subprocess.run(["git", "clone", "--quiet", "--bare", ROOT, repository], check=True)
    return repository.as_uri()


@pytest.fixture
def venv(tmp_path):
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    return tmp_path / "venv/bin"


def run_documented(marker, git_url, directory, **variables):
    """Runs the one command of the installation guide that has this text."""
    lines = "".join(readme.blocks((ROOT / "docs/start.md").read_text())).splitlines()
    [command] = [line for line in lines if marker in line]
    command = command.replace(URL_PLACEHOLDER, git_url)
    subprocess.run(["sh", "-c", command], cwd=directory, env=os.environ | variables, check=True)


def check_python_client(venv, directory):
    script = "import bitacora_kv; print(bitacora_kv.__file__)"
    path = subprocess.check_output([venv / "python", "-c", script], cwd=directory, text=True)
    assert path.startswith(str(venv.parent))


def test_a_copy_of_the_python_client_installs_by_itself(venv, tmp_path):
    copy = shutil.copytree(ROOT / "clients/python", tmp_path / "copy")
    subprocess.run([venv / "pip", "install", "--quiet", copy], check=True)
    check_python_client(venv, tmp_path)


def test_the_python_client_installs_from_a_git_url(git_url, venv, tmp_path):
    run_documented("git+", git_url, tmp_path, PATH=f"{venv}:{os.environ['PATH']}")
    check_python_client(venv, tmp_path)


def test_the_binary_from_a_git_url_has_the_allocators_options_and_stores_a_key(git_url, tmp_path):
    run_documented(" --git ", git_url, tmp_path, CARGO_INSTALL_ROOT=str(tmp_path))
    binary = tmp_path / "bin/bitacora"

    env = {"_RJEM_MALLOC_CONF": "stats_print:true"}
    version = subprocess.run([binary, "--version"], env=env, capture_output=True, text=True)
    assert "opt.narenas: 1\n" in version.stderr
    assert "opt.dirty_decay_ms: 1000 " in version.stderr
    assert "opt.lg_extent_max_active_fit: 32\n" in version.stderr

    with Up(tmp_path, free_ports(3)[0], binary=binary) as cluster:
        subprocess.run([binary, "put", "colour", "blue", "--url", cluster.urls[0]], check=True)
        value = subprocess.check_output([binary, "get", "colour", "--url", cluster.urls[1]])
        assert value.strip() == b"blue"
