"""Runs docs/configuration.md with the real git, nginx and clients, and copies real trees."""

import os
import pty
import re
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from cluster import BINARY, ROOT, TIMEOUT_S, Cluster, Up, bitacora, free_ports, wait_until_ready
from test_tour import follow, line_timeout, print_terminals, reader_environment  # noqa: F401

ESCAPE = re.compile(r"\x1b\[\d+m")


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield ",".join(cluster.urls)


def test_the_guide(tmp_path, monkeypatch):
    subprocess.check_call(["npm", "install", "--silent", "--prefix", tmp_path, "etcd3@1.1.2"])
    base_port = free_ports(4)[0]
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "clients/python"))
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    for role in ("AUTHOR", "COMMITTER"):
        monkeypatch.setenv(f"GIT_{role}_NAME", "Ana")
        monkeypatch.setenv(f"GIT_{role}_EMAIL", "ana@example.com")
    with Up(tmp_path, base_port) as cluster:
        monkeypatch.setenv("BITACORA_URL", ",".join(cluster.urls))
        follow(["docs/configuration.md"], base_port, tmp_path, cluster)
        wait_until_ready(*cluster.urls)


@pytest.mark.parametrize("tree", ["/usr/share/zoneinfo", "/etc/nginx"])
def test_a_real_tree_comes_back_byte_for_byte(tree, urls, tmp_path):
    prefix = f"{Path(tree).name}/"
    imported = subprocess.run(
        [BINARY, "import", tree, "--prefix", prefix, "--url", urls],
        capture_output=True,
        check=False,
        text=True,
    )
    skips_visible_files = re.search(r"skipped, because (?!it is hidden)", imported.stderr)
    assert imported.returncode == (6 if skips_visible_files else 0), imported.stderr
    bitacora("export", prefix, "--dir", tmp_path, "--url", urls)

    def files(root):
        walk = os.walk(root, followlinks=True)
        paths = (Path(directory, name) for directory, _, names in walk for name in names)
        return {path.relative_to(root): path for path in paths}

    copies = files(tmp_path)
    del copies[Path(".bitacora-export.json")]
    assert len(copies) > 10
    for name, original in files(tree).items():
        if f"{original}: skipped" not in imported.stderr:
            assert copies.pop(name).read_bytes() == original.read_bytes(), name
    assert not copies


def in_terminal(arguments, columns, **variables):
    """The output of a command in a terminal of this width."""
    controller, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, columns))
    environment = {"TERM": "xterm", **variables}
    subprocess.run(
        [BINARY, *arguments], stdout=terminal, env=environment, check=True, timeout=TIMEOUT_S
    )
    os.write(terminal, b"\0")
    printed = b""
    while not printed.endswith(b"\0"):
        printed += os.read(controller, 4096)
    os.close(terminal)
    os.close(controller)
    return printed[:-1].decode().replace("\r\n", "\n")


def test_only_a_terminal_gets_colours_and_cuts(urls):
    for value in ("old", "\x1b[2J" + "x" * 200):
        bitacora("put", "terminal/k", value, "-m", "the reason", "--url", urls)

    diff = ["log", "terminal/k", "--diff", "--url", urls]
    coloured = in_terminal(diff, 300)
    assert "\x1b[31m-old" in coloured
    assert ESCAPE.sub("", coloured) == in_terminal(diff, 300, NO_COLOR="1") == bitacora(*diff)

    for command in ("list", "log"):
        rows = in_terminal([command, "--prefix", "terminal/", "--url", urls], 60, NO_COLOR="1")
        assert max(map(len, rows.splitlines())) == 60
    assert "# the reason" in rows
    assert in_terminal(["get", "terminal/k", "--url", urls], 60).endswith("x\n")
